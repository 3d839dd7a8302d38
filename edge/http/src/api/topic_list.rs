//! Lists the topics of the whole cluster with their size, write rate and retention.

use broker::api::overview::{Load, Subject, TopicRow};
use bytes::Bytes;
use serde::Deserialize;
use types::{Codec, TopicId};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::SortedPage;
use views::group::per_second;
use views::topic::{ListedTopic, MeasuredTopic, Mirror, Retention, Topic};

use super::listing::{Lister, Order, Selection, SortKey, merge, missing};
use super::params::{Paging, Prefix};
use super::{ApiError, Caller, Json, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(list_topics))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Sorting {
    /// `rate` is in records. `mirror` puts stopped mirrors first, and then those furthest behind.
    /// Figures change, so a topic can move between two pages while they are read.
    #[serde(default)]
    #[param(inline)]
    sort: Sort,
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Sort {
    #[default]
    Name,
    Size,
    Rate,
    ByteRate,
    Mirror,
}

/// List topics
///
/// In a large cluster, the figures may be 5 s old. So may the set of topics, unless they are in name order.
#[utoipa::path(
    get, path = "/api/v1/topics", tag = "topics",
    params(Prefix, Sorting, Selection, Paging),
    responses((status = 200, description = "One page of topics", body = SortedPage<MeasuredTopic>)),
)]
async fn list_topics(
    mut caller: Caller,
    Query(Prefix { prefix }): Query<Prefix>,
    Query(Sorting { sort }): Query<Sorting>,
    Query(selection): Query<Selection>,
    Query(paging): Query<Paging>,
) -> Result<Json<SortedPage<MeasuredTopic>>, ApiError> {
    let sort_key = if sort == Sort::Name { SortKey::Name } else { SortKey::Figure(Order::Desc) };
    let scope = (Subject::Topics, prefix.as_deref().unwrap_or_default(), true);
    let lister = Lister::new(scope, &selection, sort_key, &paging, |name| name.to_owned().into())?;
    let [rows, loads] = lister.gather(&mut caller).await?;
    let missing = missing(&[&rows, &loads]);

    let listing = &lister.listing;

    let add = |sum: &mut Load, (_, load): (TopicId, Load)| {
        sum.active_bytes = sum.active_bytes.saturating_add(load.active_bytes);
        sum.record_rate = sum.record_rate.saturating_add(load.record_rate);
        sum.byte_rate = sum.byte_rate.saturating_add(load.byte_rate);
    };
    let loads = merge(&loads, |(topic, _): &(TopicId, Load)| *topic, add)?;
    let mut selected = Vec::new();
    for (key, row) in rows.rows.iter().filter(|(key, _)| listing.selects(key)) {
        let row = TopicRow::from_bytes(Bytes::clone(row)).map_err(|_| ApiError::unexpected_reply())?;
        let load = loads.get(&row.id).copied().unwrap_or_default();
        let figure = match sort {
            Sort::Name | Sort::Size => size(&row, &load),
            Sort::Rate => load.record_rate,
            Sort::ByteRate => load.byte_rate,
            Sort::Mirror => mirror_rank(&row),
        };
        selected.push((key.clone(), Some(figure.into()), (row, load)));
    }
    lister.page(missing, selected.into_iter(), |_, (row, load)| view(&row, &load)).map(Json)
}

fn size(row: &TopicRow, load: &Load) -> u64 {
    row.summary.bytes.saturating_add(load.active_bytes)
}

fn mirror_rank(row: &TopicRow) -> u64 {
    match &row.mirror {
        None => 0,
        Some(mirror) if mirror.progress.stop.is_some() => u64::MAX,
        Some(mirror) => mirror.progress.age_ms(mirror.now).unwrap_or(0).max(1),
    }
}

fn view(row: &TopicRow, load: &Load) -> (String, MeasuredTopic) {
    let mut topic = Topic { bytes: size(row, load), ..Topic::from(&row.summary) };
    topic.set_tiers(row.remote);
    let retention = Retention {
        max_age_ms: row.age_ms_max,
        max_bytes: row.bytes_max,
        max_range_bytes: row.range_bytes_max,
        min_partition_bytes: row.partition_bytes_min,
    };
    let name = topic.topic.clone();
    let view = MeasuredTopic {
        listed: ListedTopic { topic, kind: Some(row.kind.into()) },
        records_per_s: per_second(load.record_rate),
        bytes_per_s: per_second(load.byte_rate),
        retention,
        mirror: row.mirror.as_ref().map(Mirror::from),
    };
    (name, view)
}
