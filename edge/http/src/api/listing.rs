//! What the lists of topics and of consumer groups share: searching, sorting and paging the whole cluster's rows.
//!
//! A page in name order asks the vnodes for just its rows, so it reflects every acknowledged change. Any other
//! order needs all rows. Those, and the nodes' figures, are the same for every viewer without deny rules, and are
//! briefly reused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use broker::api::overview::{Listing, Poll, Report, Request, Subject};
use bytes::Bytes;
use serde::Deserialize;
use types::Codec;
use types::codec::Reader;
use types::collections::SharedSort;
use types::limits::{KAFKA_ID_BYTES_MAX, TOPIC_NAME_BYTES_MAX};
use utoipa::{IntoParams, ToSchema};
use views::{Missing, SortedPage};
use wire::Reason;

use super::{ApiError, Caller};

/// A report is reused for a millisecond per this many bytes, so a small cluster shows changes at once.
const REUSE_BYTES_PER_MS: usize = 100;
const REUSE_MAX: Duration = Duration::from_secs(5);
/// No row's key is longer.
const KEY_BYTES_MAX: usize = TOPIC_NAME_BYTES_MAX + 1 + KAFKA_ID_BYTES_MAX;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Selection {
    /// List only the names that contain this text, in any case.
    search: Option<String>,
    /// By default, names ascend and figures start with the highest or worst. Unknown figures come last.
    #[param(inline)]
    order: Option<Order>,
    /// If a vnode does not answer, list the rest and name it in `missing`, instead of failing with 503.
    #[serde(default)]
    pub(super) partial: bool,
}

#[derive(Clone, Copy, PartialEq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Order {
    Asc,
    Desc,
}

/// One request for a page.
pub(super) struct Lister {
    pub(super) listing: Listing,
    order: Order,
    /// Whether the vnodes can pick the page's rows.
    is_paged: bool,
    is_by_name: bool,
    /// The place of the previous page's last row.
    after: Option<(u128, Bytes)>,
    limit: usize,
    accepts_partial: bool,
}

/// What a list is sorted by.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum SortKey {
    Name,
    /// With the order that is the default.
    Figure(Order),
}

impl Lister {
    /// `key_of` turns the name in a page's `next` back into a row's key. Without `may_page`, all rows are fetched.
    pub(super) fn new(
        (subject, prefix, may_page): (Subject, &str, bool),
        selection: &Selection,
        sort: SortKey,
        paging: &super::params::Paging,
        key_of: impl Fn(&str) -> Bytes,
    ) -> Result<Self, ApiError> {
        let shorten = |text: &[u8]| Bytes::copy_from_slice(&text[..text.len().min(KEY_BYTES_MAX + 1)]);
        let limit = paging.limit()?;
        let is_by_name = sort == SortKey::Name;
        let order =
            selection.order.unwrap_or(if let SortKey::Figure(order) = sort { order } else { Order::Asc });
        let after = paging.start(|after| {
            let (rank, name) = if is_by_name { ("0", after) } else { after.split_once(':')? };
            Some(Some((rank.parse().ok()?, shorten(&key_of(name)))))
        })?;
        let search = shorten(selection.search.as_deref().unwrap_or_default().as_bytes());
        let mut listing = Listing { prefix: shorten(prefix.as_bytes()), search, ..Listing::all(subject) };
        let is_paged = may_page && is_by_name && order == Order::Asc;
        if is_paged {
            listing.after = after.as_ref().map(|(_, key)| key.clone()).unwrap_or_default();
            listing.max = limit + 1;
        }
        let limit = limit as usize;
        let accepts_partial = selection.partial;
        Ok(Self { listing, order, is_paged, is_by_name, after, limit, accepts_partial })
    }

    /// A superset of the page's rows, and the nodes' figures for them.
    pub(super) async fn gather(&self, caller: &mut Caller) -> Result<[Arc<Report>; 2], ApiError> {
        let cache =
            if caller.has_deny_rules().await? { Arc::default() } else { caller.shared.reports.clone() };
        let subject = &self.listing.subject;
        let (all, figures, poll) = match subject {
            Subject::Topics => (&cache.topics, &cache.loads, Poll::Loads),
            Subject::Groups(_) => (&cache.groups, &cache.progress, Poll::Groups),
        };
        let rows = if self.is_paged || matches!(subject, Subject::Groups(Some(_))) {
            Arc::new(caller.overview(Request::List(self.listing.clone())).await?)
        } else {
            all.get(caller, Request::List(Listing::all(subject.clone()))).await?
        };
        Ok([rows, figures.get(caller, Request::Poll(poll)).await?])
    }

    /// Sorts the selected `rows`, each with its key and figure, and makes views of those on the page. `view` also
    /// returns the name that stands for the row in `next`.
    pub(super) fn page<Row, View>(
        &self,
        missing: Missing,
        rows: impl Iterator<Item = (Bytes, Option<u128>, Row)>,
        view: impl Fn(&[u8], Row) -> (String, View),
    ) -> Result<SortedPage<View>, ApiError> {
        if !missing.vnodes.is_empty() && !self.accepts_partial {
            let count = missing.vnodes.len();
            let message = format!("{count} of the vnodes did not answer. Retry, or pass `partial=true`.");
            return Err(ApiError::from(Reason::Unavailable).with_message(message));
        }
        let rank = |figure: Option<u128>| match (figure, self.order) {
            _ if self.is_by_name => 0,
            (None, _) => u128::MAX,
            (Some(figure), Order::Asc) => figure,
            (Some(figure), Order::Desc) => (u128::MAX - 1).saturating_sub(figure),
        };
        let compare = |a: &(u128, Bytes), b: &(u128, Bytes)| {
            if self.is_by_name && self.order == Order::Desc { b.cmp(a) } else { a.cmp(b) }
        };
        let mut rows = Vec::from_iter(rows.map(|(key, figure, row)| ((rank(figure), key), row)));
        let total = (!self.is_paged).then_some(rows.len());
        rows.retain(|(place, _)| self.after.as_ref().is_none_or(|after| compare(place, after).is_gt()));
        rows.sort_unstable_by(|a, b| compare(&a.0, &b.0));
        let more = rows.len() > self.limit;
        let mut last = None;
        let items = Vec::from_iter(rows.into_iter().take(self.limit).map(|((rank, key), row)| {
            let (name, item) = view(&key, row);
            last = Some(if self.is_by_name { name } else { format!("{rank}:{name}") });
            item
        }));
        Ok(SortedPage { items, next: last.filter(|_| more), total, missing })
    }
}

/// What any of the reports lacks.
pub(super) fn missing(reports: &[&Report]) -> Missing {
    let vnodes = reports.iter().flat_map(|it| &it.missing_vnodes).map(|vnode| vnode.0).collect();
    let mut nodes = Vec::from_iter(reports.iter().flat_map(|it| &it.missing_nodes).cloned());
    nodes.shared_sort();
    Missing { vnodes, nodes }
}

/// The items of one node's answer to a poll.
pub(super) fn decode<T: Codec>(answer: &Bytes) -> Result<Vec<T>, ApiError> {
    let items = Reader::read_all(answer.clone(), |reader| {
        std::iter::from_fn(|| (reader.remaining() > 0).then(|| T::decode_from(reader))).collect()
    });
    items.map_err(|_| ApiError::unexpected_reply())
}

/// Adds up the items of all answers to a poll, by `key`.
pub(super) fn merge<T: Codec, K: Ord, Sum: Default>(
    report: &Report,
    key: impl Fn(&T) -> K,
    add: impl Fn(&mut Sum, T),
) -> Result<BTreeMap<K, Sum>, ApiError> {
    let mut sums = BTreeMap::new();
    for answer in &report.answers {
        decode(answer)?.into_iter().for_each(|item| add(sums.entry(key(&item)).or_default(), item));
    }
    Ok(sums)
}

/// The latest reports that cover the whole cluster.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    topics: Cached,
    loads: Cached,
    groups: Cached,
    progress: Cached,
}

/// A report and when it expires. Locked during a request, so that the callers who wait share its result.
#[derive(Debug, Default)]
struct Cached(tokio::sync::Mutex<Option<(Arc<Report>, Instant)>>);

impl Cached {
    async fn get(&self, caller: &mut Caller, request: Request) -> Result<Arc<Report>, ApiError> {
        let asked_at = Instant::now();
        let mut slot = self.0.lock().await;
        if let Some((report, _)) = slot.as_ref().filter(|(_, expires_at)| asked_at < *expires_at) {
            return Ok(report.clone());
        }
        let report = Arc::new(caller.overview(request).await?);
        let bytes = report.rows.iter().map(|(key, row)| key.len() + row.len());
        let bytes: usize = bytes.chain(report.answers.iter().map(Bytes::len)).sum();
        let reuse = Duration::from_millis((bytes / REUSE_BYTES_PER_MS) as u64).min(REUSE_MAX);
        *slot = Some((report.clone(), Instant::now() + reuse));
        Ok(report)
    }
}
