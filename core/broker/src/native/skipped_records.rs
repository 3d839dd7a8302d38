//! Where a reader without a position starts, and which expired records it has passed by then.

use metadata::vnode::Live;
use types::cursor::SpanPosition;
use types::{GroupName, Offset, TopicId};

use super::positions;
use crate::api::maintenance_config::SkipOrigin;
use crate::context::Context;
use crate::read::Gap;
use crate::skips::SkipTracker;

/// Counts the expired records that a reader without a position passed by starting at the earliest
/// positions.
pub(crate) fn count_skips_at_start(
    tracker: &mut SkipTracker,
    ctx: &mut Context,
    topic: TopicId,
    group: Option<GroupName>,
) {
    let Ok(live) = ctx.meta.resolve(topic) else { return };
    let start = positions::resolve(&[], &[], &[live.full_span()]);
    let removed = live.row().unread_removed(&start);
    let expired = |from: SpanPosition, to: Offset| {
        (from, Gap::expired(live.vnode(), live.range_id(from.range), from.next..to))
    };
    let mut skips = Vec::from_iter(removed.map(|(from, to)| expired(from, to)));
    for (id, range) in live.ranges() {
        let first = live.start_of(id.seq);
        if first > Offset::ZERO {
            let from = SpanPosition { range: id.seq, span: range.span, next: Offset::ZERO };
            skips.push((from, Gap::absent(live.vnode(), id, Offset::ZERO..first)));
        }
        // Some keys may have expired in the rest of the range, because a descendant has lost records.
        for span in range.expired_keys.divide(range.span) {
            let to = live.start_of_keys(id.seq, span);
            if to > first {
                skips.push(expired(SpanPosition { range: id.seq, span, next: first }, to));
            }
        }
    }
    for (from, gap) in skips {
        tracker.log_skip(ctx, (topic, group.clone(), None), SkipOrigin::Start, from, gap);
    }
}

/// The start of a topic's retained records. A new reader that starts here has missed nothing.
pub(crate) fn earliest_positions(topic: Live<'_>) -> Vec<SpanPosition> {
    let start_of = |position: SpanPosition| {
        let range = position.range;
        let trimmed = topic.range(range)?.start;
        let start = topic.start_of(range);
        let is_empty = topic.segments_of(range).next().is_none();
        // Lost records are reported even to a new reader.
        (!Gap::absent(topic.vnode(), topic.range_id(range), trimmed..start).is_loss())
            .then_some((start, is_empty))
    };
    let is_gone = |position| start_of(position).is_some_and(|(_, is_empty)| is_empty);
    let mut all: Vec<_> = topic.roots_in(topic.full_span()).collect();
    let mut index = 0;
    while index < all.len() {
        positions::separate_expired(topic, &mut all, index);
        if has_expired(topic, all[index]) {
            // These keys start in a later range, so they do not wait for the other parent of a merge.
            let mut children = vec![all[index]];
            if positions::advance_to_children(topic, &mut children, 0, |_| true).is_some() {
                all.splice(index..=index, children);
                continue;
            }
        }
        let position = all[index];
        all[index].next = start_of(position).map_or(Offset::ZERO, |(start, _)| start);
        let children = if is_gone(position) {
            positions::advance_to_children(topic, &mut all, index, is_gone)
        } else {
            None
        };
        index = children.map_or(index + 1, |children| children.start);
    }
    positions::coalesce(all)
}

fn has_expired(topic: Live<'_>, position: SpanPosition) -> bool {
    topic.range(position.range).is_some_and(|range| range.expired_keys.covers(position.span))
}
