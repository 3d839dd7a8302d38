//! Share groups: locks, redeliveries, dead records and the order of keys.

use serde::Serialize;
use utoipa::ToSchema;
use wire::response::{self, Blocker, DeadLetterTopic};

/// What a share group is doing with its unfinished records, and with its dead ones.
#[derive(Debug, Serialize, ToSchema)]
pub struct ShareGroup {
    /// Records that members hold.
    pub locked_records: u64,
    /// Records that were released or timed out, and are unfinished. Some may be locked or backing off.
    pub redeliveries: u64,
    /// Records that wait for `malachi.retry.backoff.ms` to pass.
    pub backing_off_records: u64,
    /// Dead records that wait for their dead letters.
    pub dead_records_waiting: u64,
    /// The name that release 0.5 has for `dead_records_waiting`.
    #[schema(deprecated)]
    pub dead_records: u64,
    /// Records that have died, whether they got a dead letter, wait for it or were discarded. The count begins when
    /// the upgrade to 0.6 is finalized, and is null until then.
    #[schema(required)]
    pub dead_records_total: Option<u64>,
    /// Whether the group has no dead-letter topic; null until the upgrade to 0.6 is finalized. In an ordered group
    /// without one, only a reject or a skip makes a record dead.
    #[schema(required)]
    pub discards_dead_records: Option<bool>,
    /// Null unless `discards_dead_records` is false and you may see the group's configs.
    #[schema(required)]
    pub dead_letter_topic: Option<String>,
    /// Whether the limit on a partition's locks, or on the topic's unfinished offsets, is reached.
    pub at_lock_limit: bool,
    /// Absent if no record is held.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_lock: Option<RecordLock>,
    /// Why dead records cannot reach their dead-letter topic; null if nothing keeps them.
    #[schema(required)]
    pub dead_letter_failure: Option<String>,
    /// Absent unless the group has `malachi.key.order`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_order: Option<KeyOrder>,
    /// Absent unless the group has `malachi.delivery.delay.ms` or `malachi.delivery.time.header`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<Delay>,
}

/// The records that wait for their time. They count as lag until a member has fetched and the broker has seen them.
#[derive(Debug, Serialize, ToSchema)]
pub struct Delay {
    /// Including those that wait for such a record of their key. They are no part of the lag.
    pub delayed_records: u64,
    /// Time until the first of them is due; null if none waits.
    #[schema(required)]
    pub next_due_ms: Option<u64>,
    /// Whether they fill the look-ahead, so that later records wait even if they are due.
    pub holds_back_records: bool,
}

/// What an ordered group knows of its look-ahead: the unfinished records whose keys it has read.
#[derive(Debug, Serialize, ToSchema)]
pub struct KeyOrder {
    /// Records that wait for an earlier one of their key.
    pub records_waiting_for_key: u64,
    /// Records that wait only for a fetch.
    pub ready_records: u64,
    /// Whether a partition has nothing ready, and no room in the look-ahead for further records.
    pub lookahead_full: bool,
    /// Absent unless a partition is stopped by a record whose key cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreadable_record: Option<UnreadableRecord>,
    /// Up to five keys with the most waiting records. If any key is stuck, one of them is.
    pub blocked_keys: Vec<BlockedKey>,
}

/// A record whose key cannot be read. No later record of its partition is delivered.
#[derive(Debug, Serialize, ToSchema)]
pub struct UnreadableRecord {
    pub partition: u32,
    pub offset: String,
}

/// A key with waiting records, or whose only record has failed. The other fields are of the record that they wait for.
#[derive(Debug, Serialize, ToSchema)]
pub struct BlockedKey {
    pub waiting_records: u64,
    pub partition: u32,
    pub offset: String,
    /// How often it has been delivered, including to its present holder.
    pub deliveries: u16,
    pub state: BlockerState,
    /// Its holder; null unless it is `held`, like `held_ms`.
    #[schema(required)]
    pub member: Option<String>,
    #[schema(required)]
    pub held_ms: Option<u64>,
    /// Whether it has been delivered more than once, is backing off or dead, or has been held for 5 s and for half
    /// of the lock duration.
    pub stuck: bool,
}

/// What a record that blocks its key waits for: its holder, its backoff, its dead letter or a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BlockerState {
    Held,
    BackingOff,
    Dead,
    Ready,
}

impl BlockerState {
    /// The name in JSON and in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Held => "held",
            Self::BackingOff => "backing_off",
            Self::Dead => "dead",
            Self::Ready => "ready",
        }
    }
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
        let target = group.details.as_ref().map(|details| &details.dead_letter_topic);
        Self {
            locked_records: group.locked,
            redeliveries: group.redeliveries,
            backing_off_records: group.backing_off,
            dead_records_waiting: group.dead,
            dead_records: group.dead,
            dead_records_total: group.details.as_ref().map(|details| details.dead_total),
            discards_dead_records: target.map(|target| *target == DeadLetterTopic::Unset),
            dead_letter_topic: match target {
                Some(DeadLetterTopic::Named(topic)) => Some(topic.clone()),
                Some(DeadLetterTopic::Unset | DeadLetterTopic::Hidden) | None => None,
            },
            at_lock_limit: group.full_partitions > 0 || group.is_topic_full,
            oldest_lock: group.oldest_lock.map(RecordLock::from),
            dead_letter_failure: group.dead_letter_failure,
            key_order: group.details.and_then(|details| details.key_order).map(KeyOrder::from),
            delay: group.delayed.map(|delayed| Delay {
                delayed_records: delayed.waiting,
                next_due_ms: delayed.next_due_ms,
                holds_back_records: delayed.is_holding_back,
            }),
        }
    }
}

impl From<response::RecordLock> for RecordLock {
    fn from(response::RecordLock { member, partition, offset, held_ms }: response::RecordLock) -> Self {
        Self { member, partition, offset: offset.to_string(), held_ms }
    }
}

impl From<response::KeyOrder> for KeyOrder {
    fn from(order: response::KeyOrder) -> Self {
        let unreadable = |response::UnreadableRecord { partition, offset }| UnreadableRecord {
            partition,
            offset: offset.to_string(),
        };
        Self {
            records_waiting_for_key: order.waiting,
            ready_records: order.ready,
            lookahead_full: order.is_lookahead_full,
            unreadable_record: order.unreadable.map(unreadable),
            blocked_keys: order.blocked_keys.into_iter().map(BlockedKey::from).collect(),
        }
    }
}

impl From<response::BlockedKey> for BlockedKey {
    fn from(key: response::BlockedKey) -> Self {
        let in_state = |state| Self {
            waiting_records: key.waiting,
            partition: key.partition,
            offset: key.offset.to_string(),
            deliveries: key.deliveries,
            state,
            member: None,
            held_ms: None,
            stuck: key.is_stuck,
        };
        match key.state {
            Blocker::Held { member, held_ms } => {
                Self { member: Some(member), held_ms: Some(held_ms), ..in_state(BlockerState::Held) }
            }
            Blocker::BackingOff => in_state(BlockerState::BackingOff),
            Blocker::Dead => in_state(BlockerState::Dead),
            Blocker::Ready => in_state(BlockerState::Ready),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_target(target: Option<DeadLetterTopic>) -> ShareGroup {
        let details = target.map(|dead_letter_topic| response::ShareDetails {
            dead_total: 6,
            dead_letter_topic,
            key_order: None,
        });
        response::ShareGroup { dead: 1, details, ..response::ShareGroup::default() }.into()
    }

    #[test]
    fn hidden_or_unknown_dead_letter_topic_is_not_mistaken_for_none() {
        let named = with_target(Some(DeadLetterTopic::Named("dlq".into())));
        assert_eq!((named.dead_records_total, named.dead_records_waiting), (Some(6), 1));
        assert_eq!(
            (named.discards_dead_records, named.dead_letter_topic.as_deref()),
            (Some(false), Some("dlq"))
        );
        let hidden = with_target(Some(DeadLetterTopic::Hidden));
        assert_eq!((hidden.discards_dead_records, hidden.dead_letter_topic), (Some(false), None));
        assert_eq!(with_target(Some(DeadLetterTopic::Unset)).discards_dead_records, Some(true));
        let unknown = with_target(None);
        assert_eq!((unknown.discards_dead_records, unknown.dead_records_total), (None, None));
    }
}
