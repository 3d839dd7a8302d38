//! What `malachi group describe` prints of a share group.

use client::GroupType;
use views::share_group::{BlockedKey, KeyOrder, ShareGroup};

use super::group::or_dash;
use crate::print::Table;
use crate::units;

/// A name, and a value unless the field is left out.
type Field = (&'static str, Option<String>);

pub(super) fn fields(share: &ShareGroup) -> Vec<Field> {
    let oldest_lock = share.oldest_lock.as_ref().map(|lock| {
        let held = units::duration_cell(lock.held_ms);
        format!("partition {}, offset {}, held by {} for {held}", lock.partition, lock.offset, lock.member)
    });
    let mut fields = vec![
        ("type", Some(GroupType::of_share_group(share.key_order.is_some()).name().to_owned())),
        ("locked_records", Some(share.locked_records.to_string())),
        ("redeliveries", Some(share.redeliveries.to_string())),
        ("backing_off_records", Some(share.backing_off_records.to_string())),
        ("dead_records_total", share.dead_records_total.map(|total| total.to_string())),
        ("dead_records_waiting", Some(share.dead_records_waiting.to_string())),
        ("dead_letter_topic", dead_letter_topic(share)),
        ("dead_letter_failure", share.dead_letter_failure.clone()),
        ("at_lock_limit", flag(share.at_lock_limit)),
        ("oldest_lock", oldest_lock),
    ];
    if let Some(delay) = &share.delay {
        fields.push(("delayed_records", Some(delay.delayed_records.to_string())));
        fields.push(("next_due_ms", delay.next_due_ms.map(|left| left.to_string())));
        fields.push(("holds_back_records", flag(delay.holds_back_records)));
    }
    fields.extend(share.key_order.iter().flat_map(order_fields));
    fields
}

/// No topic's name has parentheses.
fn dead_letter_topic(share: &ShareGroup) -> Option<String> {
    let absence = match (share.discards_dead_records?, &share.key_order) {
        (false, _) => "(hidden)",
        (true, None) => "(none: dead records are discarded)",
        (true, Some(_)) => "(none: a failing record holds its key until it is rejected or skipped)",
    };
    Some(share.dead_letter_topic.as_deref().unwrap_or(absence).to_owned())
}

fn order_fields(order: &KeyOrder) -> [Field; 4] {
    let unreadable = order.unreadable_record.as_ref();
    [
        ("records_waiting_for_key", Some(order.records_waiting_for_key.to_string())),
        ("ready_records", Some(order.ready_records.to_string())),
        ("lookahead_full", flag(order.lookahead_full)),
        (
            "unreadable_record",
            unreadable.map(|record| format!("partition {}, offset {}", record.partition, record.offset)),
        ),
    ]
}

fn flag(is_set: bool) -> Option<String> {
    is_set.then(|| "true".to_owned())
}

pub(super) fn print_blocked_keys(keys: &[BlockedKey]) -> std::io::Result<()> {
    let mut table = Table::new(&[
        "WAITING FOR KEY",
        "PARTITION",
        "BLOCKING OFFSET",
        "DELIVERIES",
        "STATE",
        "HOLDER",
        "HELD FOR",
        "STUCK",
    ]);
    for key in keys {
        table.row(vec![
            key.waiting_records.to_string(),
            key.partition.to_string(),
            key.offset.clone(),
            key.deliveries.to_string(),
            key.state.name().to_owned(),
            or_dash(key.member.clone()),
            or_dash(key.held_ms.map(units::duration_cell)),
            if key.stuck { "yes" } else { "no" }.to_owned(),
        ]);
    }
    table.print("")
}
