//! The part of `explain group` that is about share groups with `malachi.key.order`.
//!
//! A key's bytes never reach the vnode's leader, so a key goes by the record that blocks it.

use std::time::Duration;

use types::settings::SHARE_DELIVERY_LIMIT;
use wire::response::{BlockedKey, Blocker, KeyOrder, ShareGroup, UnreadableRecord};

use super::cause::{Cause, Facts};

pub(super) const CHECK_HOLDER: &str = "if this lasts, check that member. Its lock ends at its timeout unless it is \
     renewed, or when the member leaves the group. The lock outlives a crash";
pub(super) const SPEED_UP: &str = "speed up the consumers. More of them help only while `ready_records` is above \
     0, because a key has one record in flight; a longer retention buys time";

pub(super) fn facts(order: &KeyOrder) -> Facts {
    let mut facts = vec![("records_waiting_for_key", order.waiting.to_string())];
    facts.push(("ready_records", order.ready.to_string()));
    facts.extend(order.is_lookahead_full.then(|| ("lookahead_full", "true".to_owned())));
    facts.extend(order.unreadable.map(|record| ("unreadable_record", describe_unreadable(record))));
    for key in &order.blocked_keys {
        facts.push((if key.is_stuck { "stuck_key" } else { "blocked_key" }, describe_key(key)));
    }
    facts
}

fn describe_unreadable(UnreadableRecord { partition, offset }: UnreadableRecord) -> String {
    format!("offset {offset} of partition {partition}")
}

fn describe_key(BlockedKey { partition, offset, waiting, deliveries, state, .. }: &BlockedKey) -> String {
    let state = match state {
        Blocker::Held { member, held_ms } => {
            let held = types::readable::millis(*held_ms);
            format!("has been held by member {} for {held}", types::name::escape(member.as_bytes()))
        }
        Blocker::BackingOff => "is backing off".to_owned(),
        Blocker::Dead => "waits for its dead letter".to_owned(),
        Blocker::Ready => "waits for a fetch".to_owned(),
    };
    let record = format!("offset {offset} of partition {partition}");
    let subject = match waiting {
        0 => record,
        _ => format!("{waiting} record(s) of one key wait for {record}, which"),
    };
    format!("{subject} was delivered {deliveries} time(s) and {state}")
}

fn first_stuck(order: &KeyOrder) -> Option<&BlockedKey> {
    order.blocked_keys.iter().find(|key| key.is_stuck)
}

/// A clause for the end of another cause's text.
pub(super) fn mention_stuck_key(share: &ShareGroup) -> Option<String> {
    first_stuck(share.key_order()?).map(|key| format!("; {}", describe_key(key)))
}

/// Like [`mention_stuck_key`], but any key will do. Empty if no record waits.
fn mention_worst_key(order: &KeyOrder) -> String {
    let key = first_stuck(order).or(order.blocked_keys.first());
    key.map(|key| format!("; {}", describe_key(key))).unwrap_or_default()
}

/// This needs an operator even while the other partitions flow.
pub(super) fn unreadable_record(share: &ShareGroup) -> Option<Cause> {
    let (part, record) = match share.key_order() {
        Some(order) => ("key", order.unreadable?),
        None => ("time", share.delayed?.unreadable?),
    };
    let text = format!(
        "the {part} at {} cannot be read, so no later record of that partition is delivered",
        describe_unreadable(record)
    );
    let next = "the read is retried; if this lasts, run `malachi explain topic` and `malachi segment verify` on the \
         topic. If no replica can be restored, give those records up with `malachi topic accept-loss`";
    Some(Cause::stalled("key_unreadable", text, next))
}

/// This is the cause even while the other keys progress.
pub(super) fn stuck_key(order: &KeyOrder) -> Option<Cause> {
    let key = first_stuck(order)?;
    if order.is_lookahead_full {
        return Some(full_lookahead(order));
    }
    let others = match order.blocked_keys.iter().filter(|key| key.is_stuck).count() - 1 {
        0 => String::new(),
        count => format!("; at least {count} more key(s) are stuck"),
    };
    let held_for = match key.state {
        Blocker::Held { held_ms, .. } if key.deliveries <= 1 => Some(Duration::from_millis(held_ms)),
        _ => None,
    };
    Some(Cause::waiting("key_stuck", describe_key(key) + &others, advice(key)).since(held_for))
}

fn advice(key: &BlockedKey) -> String {
    match key.state {
        Blocker::Dead => "the key continues once that dead letter is written".to_owned(),
        Blocker::Held { .. } if key.deliveries <= 1 => CHECK_HOLDER.to_owned(),
        Blocker::Held { .. } | Blocker::BackingOff | Blocker::Ready => format!(
            "find out why the members do not finish that record. Its key continues once it is accepted or rejected, \
             or `malachi group skip` gives it up. Only with a dead-letter topic does it also die at \
             `{SHARE_DELIVERY_LIMIT}`"
        ),
    }
}

/// Why a partition delivers none of the records that follow its look-ahead.
pub(super) fn full_lookahead(order: &KeyOrder) -> Cause {
    let text = format!(
        "{} record(s) wait for their key and fill the look-ahead, so a partition's later records wait whatever their \
         keys are{}",
        order.waiting,
        mention_worst_key(order)
    );
    let next = first_stuck(order).map_or_else(|| SPEED_UP.to_owned(), advice);
    Cause::waiting("lookahead_full", text, next)
}

/// Why a group without a stuck key has nothing more to deliver.
pub(super) fn busy_keys(order: &KeyOrder) -> Cause {
    let text = format!(
        "every key with unfinished records has one in flight, and {} record(s) wait for those{}",
        order.waiting,
        mention_worst_key(order)
    );
    let next = "more members would get nothing. If the group is too slow, speed up its jobs or use more keys";
    Cause::waiting("keys_busy", text, next)
}
