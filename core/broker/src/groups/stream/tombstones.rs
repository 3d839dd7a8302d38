//! Finds out whether compaction has removed tombstones ahead of a reader, which then keeps deleted keys.
//!
//! A reader that starts at the beginning also passes the offsets of removed tombstones, but has never had their keys.
//! Nothing stores when a tombstone went, so two ages tell the readers apart: the one at risk has had records for
//! `delete.retention.ms`, and had them before the tombstones ahead of it can have gone.

use metadata::vnode::Live;
use types::collections::SortedSet;
use types::cursor::SpanPosition;
use types::settings::DELETE_RETENTION_MS;
use types::{Offset, RangeSeq, TopicId, WallTime};

use crate::context::Context;

/// Whether a reader at `positions`, which has had records `since` then, may have missed a tombstone.
pub(super) fn may_have_missed(
    ctx: &Context,
    topic: TopicId,
    positions: &[SpanPosition],
    since: WallTime,
) -> bool {
    let Ok(topic) = ctx.meta.resolve(topic) else { return false };
    if !topic.row().settings.is_compacted() {
        return false;
    }
    let retention_ms: Option<u64> = ctx.meta.layers(topic.row()).parse(DELETE_RETENTION_MS).value;
    let Some(retention_ms) = retention_ms else { return false };
    if ctx.rt.wall.0.checked_sub(since.0).is_none_or(|age_ms| age_ms < retention_ms) {
        return false;
    }
    let is_missed = |range: RangeSeq, next: Offset| {
        sealing_of_expired(topic, range, next).is_some_and(|at| since.0 < at.0.saturating_add(retention_ms))
    };
    let mut later = Vec::new();
    for position in positions.iter().filter(|position| !is_at_beginning(topic, position)) {
        if is_missed(position.range, position.next) {
            return true;
        }
        later.extend_from_slice(topic.children_of(position.range));
    }
    let mut seen = SortedSet::new();
    while let Some(range) = later.pop() {
        if seen.insert(range) {
            if is_missed(range, Offset::ZERO) {
                return true;
            }
            later.extend_from_slice(topic.children_of(range));
        }
    }
    false
}

fn is_at_beginning(topic: Live<'_>, position: &SpanPosition) -> bool {
    let is_root = topic.range(position.range).is_none_or(|row| row.parents.is_empty());
    is_root && position.next <= topic.start_of(position.range)
}

/// If tombstones are gone from `next` on, when the segment of the last one was sealed. Its lifetime began later.
fn sealing_of_expired(topic: Live<'_>, range: RangeSeq, next: Offset) -> Option<WallTime> {
    let expired = topic.range(range)?.compaction().expired;
    if expired <= next.max(topic.start_of(range)) {
        return None;
    }
    let (_, segment) = topic.segment_at(range, Offset(expired.0 - 1))?;
    segment.sealed_at()
}
