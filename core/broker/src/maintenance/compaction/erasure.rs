//! Decides when a pass rewrites the segments that hold both deleted and retained records, in any topic.
//!
//! The metadata has no time of a deletion. But it came after the range's oldest segment opened, and after the last
//! such pass began. Counting from the later of the two keeps the period through restarts. It also spares a range that
//! is trimmed all the time, whose segments go whole while they are young.

use metadata::vnode::Erased;
use types::{Offset, RangeId};

use crate::context::Context;
use crate::metadata::retention_rules::rewrite_delay;
use crate::payload::Deleted;

/// What an erasing pass does.
#[derive(Clone, Debug)]
pub(crate) struct Erasure {
    pub(super) deleted: Deleted,
    /// The pass covers the segments that start below this.
    pub(super) end: Offset,
    pub(super) result: Erased,
}

/// `None` unless a pass is due.
pub(super) fn plan(ctx: &Context, id: RangeId) -> Option<Erasure> {
    let topic = ctx.meta.state_for(id.topic).resolve(id.topic).ok()?;
    let range = topic.range(id.seq)?;
    let state = range.compaction();
    if range.start <= state.erased.start && !range.has_unerased_keys() {
        return None;
    }
    let (_, oldest) = topic.segments_of(id.seq).next()?;
    let result = range.erasable(ctx.rt.wall);
    let end = if range.has_unerased_keys() { range.sealed_end } else { result.start };
    // Retention first deletes the segments that have no retained record.
    if oldest.start >= end || oldest.next_start()? <= range.start {
        return None;
    }
    // A time that a wrong clock has put far ahead must not postpone the pass until then.
    let since = oldest.opened_at.max(state.erased.at);
    if u128::from(since.0.abs_diff(ctx.rt.wall.0)) < rewrite_delay(&ctx.rt.config).as_millis() {
        return None;
    }
    let stable_end = topic.vnode().settled_transactions(id).map(|(end, _)| end);
    for (_, row) in topic.segments_of(id.seq).take_while(|(_, row)| row.start < end) {
        let row_end = row.next_start()?;
        let is_unstable = stable_end.is_some_and(|stable| row_end > stable);
        if row.is_folded() || is_unstable || topic.vnode().awaits_producers(id, row_end) {
            return None;
        }
    }
    let keys = range.expired_keys.clone();
    let deleted = Deleted { below: result.start, keys, span: range.span, hash: topic.key_hash };
    Some(Erasure { deleted, end, result })
}
