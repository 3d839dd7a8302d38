//! The parameters of a read: validates them, finds where the read starts, and runs it in the chosen order.

use std::time::Duration;

use broker::Scan;
use bytes::Bytes;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use types::cursor::{Cursor, SpanPosition};
use types::{GroupName, KeySpan, Offset, limits};
use utoipa::{IntoParams, ToSchema};
use views::partition::OffsetInput;
use wire::Reason;
use wire::scan::Layout;

use super::frontier::{self, Frontier, Progress};
use super::in_log_order::{self, Start};
use super::page::{Filter, PageBuilder, RecordPage};
use super::topic::{EARLIEST, LATEST, Topic};
use super::{ApiError, Caller, in_time_order};

/// The filter parses a value once for each name in the path of `field`.
const FIELD_NAMES_MAX: usize = 8;
const FIELD_BYTES_MAX: usize = 256;

/// Which records to read.
#[derive(Debug, Default, Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct RecordQuery {
    /// `log` (the default) is a consumer's order: each key's records are in order, and ranges take turns.
    /// `newest` and `oldest` merge the ranges by append time.
    #[param(inline)]
    pub(super) order: Option<RecordOrder>,
    /// `earliest`, `latest`, or an append time in Unix milliseconds or RFC 3339. `newest` reads what is
    /// before it and defaults to `latest`. The other orders read what is at or after it and default to
    /// `earliest`.
    pub(super) from: Option<String>,
    /// Starts at the record with this id instead of `from`, and at its append time in other ranges. `newest` reads
    /// what is before the record.
    pub(super) from_id: Option<String>,
    /// Reads only this partition of a fixed topic.
    pub(super) partition: Option<u32>,
    /// Starts at this offset of `partition`, instead of `from`. `newest` reads what is before it.
    #[param(value_type = Option<String>)]
    #[schema(value_type = Option<String>)]
    pub(super) offset: Option<OffsetInput>,
    /// The cursor of the previous page. Takes precedence over `from` and over the group's position.
    pub(super) cursor: Option<String>,
    /// Starts at this consumer group's committed position. Needs `order=log`, and excludes `from` and `key`.
    pub(super) group: Option<String>,
    /// Returns only the records with this key, and reads only the ranges that can hold it.
    pub(super) key: Option<String>,
    /// The key in base64, instead of `key`.
    pub(super) key_base64: Option<String>,
    /// Returns only the records that have this text in the key, the value or a header. Case-sensitive.
    pub(super) contains: Option<String>,
    /// Returns only the records whose value is a JSON object with this field, other than null. Dots separate up
    /// to 8 nested names, as in `customer.id`.
    pub(super) field: Option<String>,
    /// What `field` must be: a string without its quotes, or other JSON exactly as the record has it.
    pub(super) equals: Option<String>,
    /// Adds the JSON of the keys and values that name a schema. `contains`, `field` and `equals` then apply to it.
    pub(super) decode: Option<bool>,
    /// Maximum number of records. Defaults to 100.
    #[param(minimum = 1, maximum = 1000)]
    #[schema(minimum = 1, maximum = 1000)]
    pub(super) limit: Option<u32>,
    /// How long to wait for the first record, in milliseconds. Needs `order=log`. Defaults to 0.
    #[param(maximum = 30000)]
    #[schema(maximum = 30000)]
    pub(super) wait_ms: Option<u32>,
}

/// The order of the records in a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum RecordOrder {
    #[default]
    Log,
    Newest,
    Oldest,
}

/// A validated [`RecordQuery`].
pub(super) struct Read {
    order: RecordOrder,
    from: u64,
    from_id: Option<String>,
    partition: Option<u32>,
    offset: Option<u64>,
    cursor: Option<Bytes>,
    group: Option<Bytes>,
    filter: Filter,
    decodes: bool,
    limit: u32,
    wait: Duration,
}

impl TryFrom<RecordQuery> for Read {
    type Error = ApiError;

    fn try_from(query: RecordQuery) -> Result<Self, ApiError> {
        let order = query.order.unwrap_or_default();
        let limit = query.limit.unwrap_or(limits::FETCH_RECORDS_DEFAULT);
        let wait_ms = query.wait_ms.unwrap_or(0);
        let key = views::record::decode_field("key", query.key, query.key_base64)
            .map_err(|error| ApiError::invalid(error.to_string()))?;
        if !(1..=limits::FETCH_RECORDS_MAX).contains(&limit) {
            return Err(ApiError::invalid(format!("limit must be from 1 to {}", limits::FETCH_RECORDS_MAX)));
        }
        if wait_ms > limits::FETCH_WAIT_MS_MAX {
            return Err(ApiError::invalid(format!("wait_ms must be at most {}", limits::FETCH_WAIT_MS_MAX)));
        }
        if order != RecordOrder::Log && (wait_ms > 0 || query.group.is_some()) {
            return Err(ApiError::invalid("wait_ms and group need order=log"));
        }
        if query.equals.is_some() && query.field.is_none() {
            return Err(ApiError::invalid("equals needs field"));
        }
        if let Some(path) = &query.field
            && (!(1..=FIELD_BYTES_MAX).contains(&path.len()) || path.split('.').count() > FIELD_NAMES_MAX)
        {
            return Err(ApiError::invalid(format!(
                "field must have 1 to {FIELD_BYTES_MAX} bytes and at most {FIELD_NAMES_MAX} names"
            )));
        }
        if query.from_id.is_some() && (query.from.is_some() || query.group.is_some()) {
            return Err(ApiError::invalid("from_id cannot be combined with from or group"));
        }
        if query.offset.is_some()
            && (query.partition.is_none() || query.from.is_some() || query.from_id.is_some())
        {
            return Err(ApiError::invalid(
                "offset needs partition, and cannot be combined with from or from_id",
            ));
        }
        if let Some(group) = &query.group {
            GroupName::new(group.as_bytes()).map_err(|_| Reason::InvalidGroup)?;
            if key.is_some() || query.from.is_some() || query.partition.is_some() {
                return Err(ApiError::invalid("group cannot be combined with from, key or partition"));
            }
        }
        let from = match &query.from {
            Some(from) => parse_time(from).ok_or_else(|| {
                ApiError::invalid(
                    "from must be earliest, latest, Unix milliseconds or like 2026-01-31T08:00:00Z",
                )
            })?,
            None if order == RecordOrder::Newest => LATEST,
            None => EARLIEST,
        };
        Ok(Self {
            order,
            from,
            from_id: query.from_id,
            partition: query.partition,
            offset: query.offset.map(|offset| offset.0),
            cursor: query.cursor.map(Bytes::from),
            group: query.group.map(Bytes::from),
            filter: Filter::new(key, query.contains.as_deref(), query.field.map(|path| (path, query.equals))),
            decodes: query.decode.unwrap_or(false),
            limit,
            wait: Duration::from_millis(wait_ms.into()),
        })
    }
}

fn parse_time(text: &str) -> Option<u64> {
    match text {
        "earliest" => Some(EARLIEST),
        "latest" => Some(LATEST),
        _ => text.parse().ok().or_else(|| {
            let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
            u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()
        }),
    }
}

impl Read {
    pub(super) async fn run(self, caller: Caller, topic: String) -> Result<RecordPage, ApiError> {
        let mut topic = Topic::open(caller, topic).await?;
        // A long poll ends with its first match, so it collects nothing.
        let collects = self.wait.is_zero() || self.order != RecordOrder::Log;
        let _memory = if collects { Some(topic.reserve_page().await) } else { None };
        let mut page = if self.order == RecordOrder::Log {
            let start = self.start_in_log_order(&mut topic).await?;
            let page = self.page(&topic, self.wait)?;
            in_log_order::read(&mut topic, start, page).await?
        } else {
            self.run_in_time_order(&mut topic).await?
        };
        topic.add_partition_count(&mut page.records).await?;
        Ok(page)
    }

    pub(super) fn page(&self, topic: &Topic, wait: Duration) -> Result<PageBuilder<'_>, ApiError> {
        Ok(PageBuilder::new(&self.filter, topic.decoder(self.decodes)?, self.limit, wait))
    }

    pub(super) async fn start_in_log_order(&self, topic: &mut Topic) -> Result<Start, ApiError> {
        self.check_position(topic).await?;
        let layout = topic.layout().await?;
        let cursor = match &self.cursor {
            Some(token) => {
                let cursor = Cursor::decode(token).map_err(|_| invalid_cursor())?;
                self.select(&layout, &cursor, &[])?;
                Some(token.clone())
            }
            None if self.group.is_some() => None,
            None => Some(self.seek(topic).await?.encode()),
        };
        Ok(Start { cursor, group: self.group.clone(), span: self.span(&layout)? })
    }

    pub(super) async fn run_in_time_order(&self, topic: &mut Topic) -> Result<RecordPage, ApiError> {
        self.check_position(topic).await?;
        let is_newest_first = self.order == RecordOrder::Newest;
        // Seek before the snapshot, so that the layout has every range that the seek found.
        let start = match &self.cursor {
            Some(token) => Some(frontier::decode(token, is_newest_first).map_err(|_| invalid_cursor())?),
            None if self.from == LATEST && self.from_id.is_none() && self.offset.is_none() => None,
            None => Some((self.seek(topic).await?, Vec::new())),
        };
        let (latest, layout) = topic.snapshot().await?;
        let (mut cursor, mut times) = start.unwrap_or((latest, Vec::new()));
        let is_known =
            |at: &SpanPosition| layout.ranges.get(&at.range).is_some_and(|it| it.span.covers(at.span));
        if cursor.topic != layout.topic {
            return Err(invalid_cursor());
        }
        let mut page = self.page(topic, Duration::ZERO)?;
        if !cursor.positions.iter().all(is_known) {
            // Only the broker can tell a removed range from an invalid one, and what was unread in it.
            self.select(&layout, &cursor, &times)?;
            let scan = Scan { span: self.span(&layout)?, until: Some(Offset::ZERO) };
            let mut fetched = topic.fetch(topic.scan(Some(cursor.encode()), 1, scan)).await?;
            if is_newest_first {
                let removed = cursor.positions.iter().filter(|at| !layout.ranges.contains_key(&at.range));
                fetched.notices.expired = removed.fold(0, |sum, at| at.next.0.saturating_add(sum));
            }
            page.count(&fetched, &[]);
            cursor = Cursor::decode(&fetched.cursor).map_err(|_| ApiError::unexpected_reply())?;
            times.clear();
            if !cursor.positions.iter().all(is_known) {
                return Err(Reason::Unavailable.into());
            }
        }
        let frontier = Frontier::new(&layout, is_newest_first, self.select(&layout, &cursor, &times)?);
        in_time_order::read(topic, frontier, page).await
    }

    /// Only the first page is checked, because its offset may expire while the read goes on.
    async fn check_position(&self, topic: &mut Topic) -> Result<(), ApiError> {
        match self.partition {
            Some(partition) if self.cursor.is_none() => topic.check_position(partition, self.offset).await,
            _ => Ok(()),
        }
    }

    async fn seek(&self, topic: &mut Topic) -> Result<Cursor, ApiError> {
        if let Some((partition, offset)) = self.partition.zip(self.offset) {
            return topic.seek_offset(partition, offset).await;
        }
        let is_end = self.order == RecordOrder::Newest;
        match &self.from_id {
            Some(id) => topic.seek_record(id.clone(), is_end).await,
            None if is_end => topic.seek_end(self.from).await,
            None => topic.seek(self.from).await,
        }
    }

    /// The keys to read, unless they are all of the topic's.
    fn span(&self, layout: &Layout) -> Result<Option<KeySpan>, Reason> {
        match self.partition {
            Some(partition) => layout.span_of_partition(partition).map(Some).ok_or(Reason::NoSuchPartition),
            None => Ok(self.filter.key.as_ref().and_then(|key| layout.slot_of(key))),
        }
    }

    /// The cursor's positions for the keys of this read. Fails if some are missing, as after a change of
    /// `key`.
    fn select(
        &self,
        layout: &Layout,
        cursor: &Cursor,
        times: &[Option<u64>],
    ) -> Result<Vec<Progress>, ApiError> {
        let wanted = self.span(layout)?.unwrap_or(layout.keyspace.full_span());
        let narrow = |(index, position): (usize, &SpanPosition)| {
            let span = if position.span.covers(wanted) { wanted } else { position.span };
            let time = times.get(index).copied().flatten();
            wanted.covers(span).then_some(Progress { position: SpanPosition { span, ..*position }, time })
        };
        let mut selected: Vec<_> = cursor.positions.iter().enumerate().filter_map(narrow).collect();
        let covered: u64 = selected.iter().map(|progress| progress.position.span.size()).sum();
        let is_prefix = selected.last().is_some_and(|last| last.position.span.end() == covered);
        if covered < wanted.size() && !(layout.has_unrouted_keys && is_prefix) {
            return Err(invalid_cursor());
        }
        if covered < wanted.size() {
            // The topic is fixed, and may have more partitions by now.
            let end = selected.last().map_or(0, |last| last.position.span.end());
            selected.extend(layout.ranges.iter().filter(|(_, it)| it.span.start() >= end).map(
                |(&range, it)| Progress {
                    position: SpanPosition { range, span: it.span, next: Offset::ZERO },
                    time: None,
                },
            ));
        }
        Ok(selected)
    }
}

fn invalid_cursor() -> ApiError {
    ApiError::from(Reason::InvalidCursor).with_message(
        "The cursor does not come from a read of this topic with the same order, key and partition.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_need_a_zone_and_start_in_1970() {
        assert_eq!(parse_time("1970-01-01T01:00:01.5+01:00"), Some(1500));
        assert_eq!(parse_time("1500"), Some(1500));
        for text in ["", "-1", "yesterday", "1969-12-31T00:00:00Z", "2026-01-31T08:00:00"] {
            assert_eq!(parse_time(text), None, "{text}");
        }
    }
}
