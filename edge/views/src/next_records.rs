//! The records that a consumer group reads next, and the result of skipping one.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;
use wire::response::{self, Preview};

use crate::group::Group;

/// The next uncommitted record of each lagging range.
#[derive(Debug, Serialize, ToSchema)]
pub struct NextRecords {
    /// Largest lag first. After a merge, a range has one for each parent that is not consumed.
    pub records: Vec<BlockingRecord>,
    /// The ranges whose next record is unavailable, or took too long to find.
    pub unknown_ranges: Vec<u64>,
    /// Whether `limit` may have left records out.
    pub more: bool,
}

/// A next uncommitted record, and what waits for it.
#[derive(Debug, Serialize, ToSchema)]
pub struct BlockingRecord {
    #[serde(flatten)]
    pub record: NextRecord,
    /// The group's lag in `range`, or in the ancestor that stores the record if that is larger.
    pub lag: u64,
    /// The member that `range` is assigned to; null if there is none, or the caller may not see assignments.
    #[schema(required)]
    pub member: Option<String>,
}

/// The first record that a consumer group has not committed for some keys.
#[derive(Debug, Serialize, ToSchema)]
pub struct NextRecord {
    pub id: String,
    /// The current range of the record's key.
    pub range: u64,
    /// When the broker stored the record, in Unix milliseconds.
    pub append_time: u64,
    /// Expired or lost records between the committed position and this one. A skip passes them too.
    pub missing_before: u64,
    /// Null unless the caller may consume the topic.
    #[schema(required)]
    pub preview: Option<RecordPreview>,
}

/// The first 256 bytes of a record's key and value, with U+FFFD for bytes that are not UTF-8.
#[derive(Debug, Serialize, ToSchema)]
pub struct RecordPreview {
    #[schema(required)]
    pub key: Option<String>,
    pub value: String,
    /// The size of the whole key.
    pub key_bytes: u64,
    /// The size of the whole value.
    pub value_bytes: u64,
}

/// The result of a skip.
#[derive(Debug, Serialize, ToSchema)]
pub struct RecordSkipped {
    /// False if the group had already passed the record, so that nothing changed.
    pub skipped: bool,
    /// Null unless `skipped`.
    #[schema(required)]
    pub record: Option<NextRecord>,
}

impl NextRecords {
    /// The ranges with the largest lag, at most `limit`.
    pub fn worst_ranges(group: &Group, limit: usize) -> Vec<u64> {
        let mut lagging: Vec<_> = group.ranges.iter().filter(|range| range.lag > 0).collect();
        lagging.sort_by_key(|range| std::cmp::Reverse((range.lag, range.oldest_age_ms)));
        lagging.into_iter().take(limit).map(|range| range.range).collect()
    }

    /// Keeps the first `limit` of the records that were `found`.
    pub fn new(group: &Group, found: response::NextRecords, limit: usize) -> Self {
        let lags: BTreeMap<_, _> = group.ranges.iter().map(|range| (range.range, range.lag)).collect();
        let mut members = BTreeMap::new();
        // Any member of a share group may get the record.
        for member in group.members.iter().filter(|_| group.share.is_none()) {
            members.extend(member.assignment.iter().flatten().map(|range| (range, &member.member)));
        }
        let blocking = |record: response::NextRecord| BlockingRecord {
            // The record may be newer than the measurement.
            lag: lags.get(&record.range).max(lags.get(&record.id.range.0)).map_or(1, |lag| 1.max(*lag)),
            member: members.get(&record.range).map(|member| (*member).clone()),
            record: record.into(),
        };
        let mut records: Vec<_> = found.records.into_iter().map(blocking).collect();
        records.sort_by_key(|it| (std::cmp::Reverse(it.lag), it.record.append_time));
        let lagging = group.ranges.iter().filter(|range| range.lag > 0).count();
        let more = found.next_range.is_some() || records.len().max(lagging) > limit;
        records.truncate(limit);
        Self { records, unknown_ranges: found.unknown, more }
    }
}

impl From<response::NextRecord> for NextRecord {
    fn from(response::NextRecord { id, range, append_time, missing, preview }: response::NextRecord) -> Self {
        let preview = preview.map(|Preview { key, value, key_bytes, value_bytes }| RecordPreview {
            key: key.as_deref().map(crate::lossy),
            value: crate::lossy(&value),
            key_bytes,
            value_bytes,
        });
        Self { id: id.to_string(), range, append_time, missing_before: missing, preview }
    }
}

impl From<Option<response::NextRecord>> for RecordSkipped {
    fn from(skipped: Option<response::NextRecord>) -> Self {
        Self { skipped: skipped.is_some(), record: skipped.map(Into::into) }
    }
}
