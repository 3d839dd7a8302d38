//! Share groups: locks, redeliveries and dead records.

use serde::Serialize;
use utoipa::ToSchema;
use wire::response;

/// What a share group is doing with its unfinished records. They are all part of its lag.
#[derive(Debug, Serialize, ToSchema)]
pub struct ShareGroup {
    /// Records that members hold.
    pub locked_records: u64,
    /// Records that were released or timed out, and are unfinished. Some may be locked or backing off.
    pub redeliveries: u64,
    /// Records that wait for `malachi.retry.backoff.ms` to pass.
    pub backing_off_records: u64,
    /// Records that wait for their dead letters.
    pub dead_records: u64,
    /// Whether the limit on a partition's locks, or on the topic's unfinished offsets, is reached.
    pub at_lock_limit: bool,
    /// Absent if no record is held.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_lock: Option<RecordLock>,
    /// Why dead records cannot reach their dead-letter topic; null if nothing keeps them.
    #[schema(required)]
    pub dead_letter_failure: Option<String>,
}

/// A record that a member of a share group holds.
#[derive(Debug, Serialize, ToSchema)]
pub struct RecordLock {
    pub member: String,
    pub partition: u32,
    pub offset: String,
    /// Time since its delivery, whatever renewals there were.
    pub held_ms: u64,
}

impl From<response::ShareGroup> for ShareGroup {
    fn from(group: response::ShareGroup) -> Self {
        Self {
            locked_records: group.locked,
            redeliveries: group.redeliveries,
            backing_off_records: group.backing_off,
            dead_records: group.dead,
            at_lock_limit: group.full_partitions > 0 || group.is_topic_full,
            oldest_lock: group.oldest_lock.map(RecordLock::from),
            dead_letter_failure: group.dead_letter_failure,
        }
    }
}

impl From<response::RecordLock> for RecordLock {
    fn from(response::RecordLock { member, partition, offset, held_ms }: response::RecordLock) -> Self {
        Self { member, partition, offset: offset.to_string(), held_ms }
    }
}
