//! The response that describes a share group.

use types::codec::Codec;

use crate::formats::Present;

/// What a share group is doing with its unfinished records on one topic. The counts are of offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct ShareGroup {
    /// Held by members.
    pub locked: u64,
    /// Released or timed out before, and neither finished nor dead. Some may be locked or backing off.
    pub redeliveries: u64,
    pub backing_off: u64,
    /// Waiting for their dead letters.
    pub dead: u64,
    /// The partitions in which `share.partition.max.record.locks` leaves nothing to deliver.
    pub full_partitions: u32,
    /// Whether the topic's limit on unfinished offsets keeps the group from new ones.
    pub is_topic_full: bool,
    pub oldest_lock: Option<RecordLock>,
    /// Why dead records cannot reach their dead-letter topic.
    pub dead_letter_failure: Option<String>,
    /// `None` until the upgrade to 0.6 is finalized, and for a client without
    /// [`SHARE_DETAILS`](crate::features::SHARE_DETAILS).
    #[codec(trailing, with = Present)]
    pub details: Option<ShareDetails>,
    /// `None` unless the group has a delay and `details`, and for a client without
    /// [`DELAYED_RECORDS`](crate::features::DELAYED_RECORDS).
    #[codec(trailing, with = Present)]
    pub delayed: Option<DelayedRecords>,
}

/// The records of a share group that wait for their time. They are no part of its lag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct DelayedRecords {
    /// Including those that wait for such a record of their key.
    pub waiting: u64,
    /// Milliseconds until the first of them is due.
    pub next_due_ms: Option<u64>,
    /// Whether they fill the look-ahead, so that later records wait even if they are due.
    pub is_holding_back: bool,
    /// A record whose time cannot be read.
    pub unreadable: Option<UnreadableRecord>,
}

impl ShareGroup {
    /// `None` unless the group keeps each key in order.
    #[must_use]
    pub fn key_order(&self) -> Option<&KeyOrder> {
        self.details.as_ref()?.key_order.as_ref()
    }
}

/// A record that a member of a share group holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct RecordLock {
    pub member: String,
    pub partition: u32,
    pub offset: u64,
    /// Milliseconds since its delivery, whatever renewals there were.
    pub held_ms: u64,
}

/// What brokers report of a share group since release 0.6.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct ShareDetails {
    /// The records that have died since the upgrade was finalized, whether they got a dead letter, wait for it or
    /// were discarded.
    pub dead_total: u64,
    pub dead_letter_topic: DeadLetterTopic,
    /// `None` unless the group has `malachi.key.order`.
    pub key_order: Option<KeyOrder>,
}

/// Where a share group's dead records go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum DeadLetterTopic {
    /// They are discarded.
    #[default]
    Unset = 0,
    /// The group has a topic, but the user may not see the group's configs.
    Hidden = 1,
    Named(String) = 2,
}

/// What an ordered group knows of the records in its look-ahead, which are those whose keys it has read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct KeyOrder {
    /// The records that wait for an earlier one of their key.
    pub waiting: u64,
    /// The records that wait only for a fetch.
    pub ready: u64,
    /// Whether a partition has nothing ready, and no room in the look-ahead for further records.
    pub is_lookahead_full: bool,
    pub unreadable: Option<UnreadableRecord>,
    /// The few keys with the most waiting records. If any key is stuck, one of them is.
    pub blocked_keys: Vec<BlockedKey>,
}

/// A record whose key cannot be read. No later record of its partition is delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct UnreadableRecord {
    pub partition: u32,
    pub offset: u64,
}

/// A key with waiting records. All fields but `waiting` are of the record that they wait for.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct BlockedKey {
    pub partition: u32,
    pub offset: u64,
    pub waiting: u64,
    /// How often it has been delivered, including to its present holder.
    pub deliveries: u16,
    pub state: Blocker,
    /// Whether it has been delivered more than once, is backing off, is dead, or has been held for long.
    pub is_stuck: bool,
}

/// The state of a record that later ones of its key wait for.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Blocker {
    Held {
        member: String,
        /// See [`RecordLock::held_ms`].
        held_ms: u64,
    } = 0,
    BackingOff = 1,
    /// It waits for its dead letter.
    Dead = 2,
    /// It waits for a fetch.
    Ready = 3,
}
