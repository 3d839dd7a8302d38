//! The part of `explain group` that is about share groups.

use std::time::Duration;

use types::limits::UNFINISHED_OFFSETS_PER_TOPIC_MAX;
use types::settings::{DEAD_LETTER_TOPIC, DELIVERY_DELAY_MS, KEY_ORDER, RETRY_BACKOFF_MS, SHARE_LOCKS};
use wire::response::{DeadLetterTopic, GroupType, RecordLock, ShareDetails, ShareGroup};

use super::cause::{Cause, Facts};
use super::key_order;

/// Only for those who may see the group's configs.
pub(super) const DEAD_LETTER_TOPIC_FACT: &str = "dead_letter_topic";
/// A member that has held a record for this long is working on it, and not merely between two polls.
const BUSY_AFTER: Duration = Duration::from_secs(5);
const CHECK_HOLDER: &str = "if this lasts, check that member. Its lock ends at its timeout unless it is renewed, \
     or when the member stops";

/// `share` is `None` if the locks could not be read.
pub(super) fn facts(share: Option<&ShareGroup>, is_ordered: bool) -> Facts {
    let mut facts = vec![("type", GroupType::of_share_group(is_ordered).name().to_owned())];
    let Some(share) = share else {
        facts.push(("locked_records", "unknown: the leader of the vnode did not report them".to_owned()));
        return facts;
    };
    facts.push(("locked_records", share.locked.to_string()));
    facts.push(("redeliveries", share.redeliveries.to_string()));
    facts.push(("backing_off_records", share.backing_off.to_string()));
    facts.push(("dead_records_waiting", share.dead.to_string()));
    if let Some(delayed) = share.delayed {
        facts.push(("delayed_records", delayed.waiting.to_string()));
        facts.extend(delayed.next_due_ms.map(|left| ("next_due_ms", left.to_string())));
    }
    facts.extend(share.details.iter().flat_map(dead_letter_facts));
    facts.extend(share.oldest_lock.as_ref().map(|lock| ("oldest_lock", describe_lock(lock))));
    facts.extend(share.key_order().into_iter().flat_map(key_order::facts));
    facts
}

fn dead_letter_facts(details: &ShareDetails) -> Facts {
    let mut facts = vec![("dead_records_total", details.dead_total.to_string())];
    match &details.dead_letter_topic {
        DeadLetterTopic::Named(topic) => facts.push((DEAD_LETTER_TOPIC_FACT, topic.clone())),
        DeadLetterTopic::Unset => {
            let kept =
                if details.key_order.is_some() { ", so only a reject or a skip ends a record" } else { "" };
            facts.push(("discards_dead_records", format!("true: `{DEAD_LETTER_TOPIC}` is not set{kept}")));
        }
        DeadLetterTopic::Hidden => {}
    }
    facts
}

fn describe_lock(RecordLock { member, partition, offset, held_ms }: &RecordLock) -> String {
    let member = types::name::escape(member.as_bytes());
    format!(
        "member {member} has held offset {offset} of partition {partition} for {}",
        types::readable::millis(*held_ms)
    )
}

/// Empty if no record is held.
fn oldest_holder(share: &ShareGroup) -> String {
    share.oldest_lock.as_ref().map(|lock| format!("; {}", describe_lock(lock))).unwrap_or_default()
}

/// The stuck key of an ordered group, or else the oldest holder.
fn culprit(share: &ShareGroup) -> String {
    key_order::mention_stuck_key(share).unwrap_or_else(|| oldest_holder(share))
}

fn holder_advice(share: &ShareGroup) -> &'static str {
    if share.key_order().is_some() { key_order::CHECK_HOLDER } else { CHECK_HOLDER }
}

fn longest_hold(share: &ShareGroup) -> Option<Duration> {
    share.oldest_lock.as_ref().map(|lock| Duration::from_millis(lock.held_ms))
}

/// This needs an operator even while the other records flow.
pub(super) fn failing_dead_letters(share: &ShareGroup) -> Option<Cause> {
    let failure = share.dead_letter_failure.as_ref().filter(|_| share.dead > 0)?;
    let key = key_order::mention_stuck_key(share).unwrap_or_default();
    let text = format!("{} dead record(s) wait for their dead letters, because {failure}{key}", share.dead);
    let next = format!(
        "remove that cause, or change the group's `{DEAD_LETTER_TOPIC}`. No record is lost meanwhile, unless \
         retention deletes it"
    );
    Some(Cause::stalled("dead_letters_failing", text, next))
}

pub(super) fn delay_beyond_retention(delay_ms: u64, kept_ms: u64) -> Cause {
    let text = format!(
        "the group gets its records after {}, but the topic keeps them for only {}, so they may expire undelivered",
        types::readable::millis(delay_ms),
        types::readable::millis(kept_ms)
    );
    let next = format!(
        "lower `{DELIVERY_DELAY_MS}`, or extend the topic's retention. The records that are left are then delivered"
    );
    Cause::stalled("delay_beyond_retention", text, next)
}

/// This holds back due records even while others flow.
pub(super) fn delayed_fill_lookahead(share: &ShareGroup) -> Option<Cause> {
    let delayed = share.delayed.filter(|delayed| delayed.is_holding_back)?;
    let first =
        delayed.next_due_ms.map(|left| format!("; the first is due in {}", types::readable::millis(left)));
    let text = format!(
        "{} record(s) wait for their time and fill the look-ahead, so a partition's later records wait even if they \
         are due{}",
        delayed.waiting,
        first.unwrap_or_default()
    );
    let next = "write the jobs that wait long to a topic of their own. Any number can wait for \
         `malachi.delivery.delay.ms`, but not for the time in a header";
    Some(Cause::waiting("delay_limit", text, next))
}

/// Why an ordered group gets no record at all: a worker from before the change of its config may still run.
pub(super) fn unordered_locks(share: &ShareGroup) -> Option<Cause> {
    if share.locked == 0 || share.key_order().is_some() {
        return None;
    }
    let text = format!(
        "{} record(s) were locked before `{KEY_ORDER}` was set. Their keys are unknown, so all records wait{}",
        share.locked,
        oldest_holder(share)
    );
    let next = "stop that worker, or wait until its locks time out";
    Some(Cause::waiting("unordered_locks", text, next).since(longest_hold(share)))
}

/// Why a fetch would get none of the `readable` unfinished records.
pub(super) fn nothing_to_deliver(share: &ShareGroup, readable: u64) -> Option<Cause> {
    let ShareGroup { locked, backing_off, dead, .. } = *share;
    let order = share.key_order();
    let waiting = order.map_or(0, |order| order.waiting);
    if readable > [locked, backing_off, dead].into_iter().fold(waiting, u64::saturating_add) {
        return match order {
            Some(order) if order.is_lookahead_full => Some(key_order::full_lookahead(order)),
            // Keys that have been read are delivered whatever room the topic has.
            Some(order) if order.ready > 0 && share.full_partitions == 0 => None,
            _ => limit(share),
        };
    }
    if let Some(cause) = order.and_then(key_order::stuck_key) {
        return Some(cause);
    }
    if let Some(order) = order.filter(|order| order.waiting > 0) {
        return Some(key_order::busy_keys(order));
    }
    if locked > 0 {
        let others = if backing_off > 0 { format!(" or backing off ({backing_off})") } else { String::new() };
        let text = format!("all remaining records are locked ({locked}){others}{}", oldest_holder(share));
        return Some(Cause::waiting("all_locked", text, holder_advice(share)).since(longest_hold(share)));
    }
    let text = format!("the remaining {backing_off} record(s) have failed, and wait for their next delivery");
    let next = format!("find out why the members release them; `{RETRY_BACKOFF_MS}` sets the wait");
    (backing_off > 0).then(|| Cause::waiting("backing_off", text, next))
}

fn limit(share: &ShareGroup) -> Option<Cause> {
    let ShareGroup { locked, backing_off, dead, full_partitions, .. } = *share;
    let (limit, next) = if full_partitions > 0 {
        let limit = format!("{full_partitions} partition(s) have reached `{SHARE_LOCKS}`");
        (limit, "raise that setting of the group, or have the members finish their records sooner")
    } else if share.is_topic_full {
        let keys = if share.key_order().is_some() { ", or of the leader's memory for keys" } else { "" };
        let limit = format!(
            "its user has used up its part of the topic's {UNFINISHED_OFFSETS_PER_TOPIC_MAX} unfinished offsets{keys}"
        );
        (limit, "have the topic's share groups finish their records, or delete those that are abandoned")
    } else {
        return None;
    };
    let counted = match share.key_order() {
        // Only locks count toward the limit of an ordered group's partition.
        Some(_) if full_partitions > 0 => format!("{locked} are locked"),
        Some(order) => format!("{locked} are locked, and {} wait for their key", order.waiting),
        None => format!("{locked} are locked, {backing_off} backing off and {dead} dead"),
    };
    let text = format!("the group gets no new records where {limit}: {counted}{}", culprit(share));
    Some(Cause::waiting("lock_limit", text, next))
}

/// Why a group that could get more records finishes none for now.
pub(super) fn busy_members(share: &ShareGroup) -> Option<Cause> {
    let held_for = longest_hold(share).filter(|held_for| *held_for >= BUSY_AFTER)?;
    let text =
        format!("the members hold {} record(s), and more are waiting{}", share.locked, oldest_holder(share));
    Some(Cause::waiting("members_busy", text, holder_advice(share)).since(Some(held_for)))
}

/// Why a stalled group finishes none of the records that it could get in `ranges`.
pub(super) fn stall(share: Option<&ShareGroup>, has_members: bool, ranges: &str, forecast: &str) -> Cause {
    let stall = format!("the group has available records in {ranges} and finishes none");
    if !has_members {
        let key = share.and_then(key_order::mention_stuck_key).unwrap_or_default();
        return Cause::stalled(
            "no_members",
            format!("{stall}: it has no members{key}{forecast}"),
            "start a consumer",
        );
    }
    let holder = share.map(culprit).unwrap_or_default();
    let next = "check whether the members are hung, have stopped polling, or release every record";
    Cause::stalled("not_committing", format!("{stall}, although it has members{holder}{forecast}"), next)
}

#[cfg(test)]
mod tests {
    use types::NodeId;
    use wire::response::{BlockedKey, Blocker, KeyOrder};

    use super::*;

    fn code(share: &ShareGroup, readable: u64) -> Option<bytes::Bytes> {
        nothing_to_deliver(share, readable).map(|cause| cause.into_explanation(NodeId(1), Facts::new()).cause)
    }

    #[test]
    fn limit_is_the_cause_only_while_it_withholds_records() {
        let busy = ShareGroup { locked: 100, ..ShareGroup::default() };
        assert_eq!(code(&busy, 101), None);
        for full in
            [ShareGroup { full_partitions: 1, ..busy.clone() }, ShareGroup { is_topic_full: true, ..busy }]
        {
            assert_eq!(code(&full, 101), Some("lock_limit".into()));
            assert_eq!(code(&full, 100), Some("all_locked".into()));
        }
    }

    /// One record is locked, and nine wait for it.
    fn ordered(change: impl FnOnce(&mut KeyOrder)) -> ShareGroup {
        let state = Blocker::Held { member: "a".into(), held_ms: 1 };
        let key = BlockedKey { partition: 0, offset: 0, waiting: 9, deliveries: 1, state, is_stuck: false };
        let mut order = KeyOrder { waiting: 9, blocked_keys: vec![key], ..KeyOrder::default() };
        change(&mut order);
        let details = ShareDetails { key_order: Some(order), ..ShareDetails::default() };
        ShareGroup { locked: 1, details: Some(details), ..ShareGroup::default() }
    }

    #[test]
    fn records_that_wait_for_their_key_are_not_available() {
        assert_eq!(code(&ordered(|_| {}), 10), Some("keys_busy".into()));
        assert_eq!(code(&ordered(|_| {}), 11), None);
        let stuck = ordered(|order| order.blocked_keys[0].is_stuck = true);
        assert_eq!(code(&stuck, 10), Some("key_stuck".into()));
    }

    #[test]
    fn full_lookahead_is_the_cause_only_while_it_withholds_records() {
        let full = ordered(|order| order.is_lookahead_full = true);
        assert_eq!(code(&full, 11), Some("lookahead_full".into()));
        assert_eq!(code(&full, 10), Some("keys_busy".into()));
    }

    #[test]
    fn ready_records_are_held_back_only_by_the_limit_on_locks() {
        let backlog = ShareGroup { is_topic_full: true, ..ordered(|order| order.ready = 1) };
        assert_eq!(code(&backlog, 1000), None);
        assert_eq!(code(&ShareGroup { full_partitions: 1, ..backlog }, 1000), Some("lock_limit".into()));
    }

    #[test]
    fn failure_without_dead_records_is_over() {
        let mut share = ShareGroup { dead_letter_failure: Some("x".into()), ..ShareGroup::default() };
        assert!(failing_dead_letters(&share).is_none());
        share.dead = 1;
        assert!(failing_dead_letters(&share).is_some());
    }
}
