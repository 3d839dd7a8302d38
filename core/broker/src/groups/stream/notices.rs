//! Tells a stream's client what has changed for it, in pushes that have no records and need no credit.

use metadata::vnode::Live;
use types::cursor::SpanPosition;
use types::{Generation, Instant, RangeId, TopicId, WallTime};
use wire::Reason;
use wire::response::{Assignment, Notices, Page};

use super::tombstones;
use crate::context::Context;
use crate::groups::members::MemberAssignment;
use crate::native::cursor_read::CursorRead;
use crate::write::Writer;

/// What the client of one stream knows.
#[derive(Debug, Default)]
pub(super) struct Notifier {
    /// When the client last sent an acknowledgement.
    pub(super) heard_at: Instant,
    /// Whether the end was reported after the last records.
    pub(super) knows_end: bool,
    /// The freshness ticket of the current assignment. The end includes all records acknowledged before it.
    pub(super) ticket: u64,
    assignment: Option<Assignment>,
    unsent: Option<Notices>,
    /// Since when a hand-over has been waiting for this member.
    awaited_since: Option<Instant>,
    /// Whether the client has dropped what it had read ahead since it last lost a range.
    pub(super) has_rewound: bool,
    /// The earliest time at which the client is known to have had records. It is `u64::MAX` once the client has
    /// been told of missed tombstones, because it must then rebuild its state anyway.
    pub(super) reading_since: WallTime,
}

impl Notifier {
    pub(super) fn new(now: Instant) -> Self {
        Self { heard_at: now, ..Self::default() }
    }

    pub(super) fn take_unsent(&mut self) -> Option<Notices> {
        self.unsent.take()
    }

    /// Queues a notice if compaction has removed tombstones that the client still needed.
    pub(super) fn note_missed_tombstones(
        &mut self,
        ctx: &Context,
        topic: TopicId,
        positions: &[SpanPosition],
    ) {
        if tombstones::may_have_missed(ctx, topic, positions, self.reading_since) {
            self.unsent.get_or_insert_default().expired = Page::LOST_UNKNOWN;
            self.reading_since = WallTime(u64::MAX);
        }
    }

    /// Queues a notice if the assignment has changed or the group was reset. Fails if the assignment has
    /// expired, because this node cannot reach the coordinator.
    pub(super) fn note_assignment(
        &mut self,
        ctx: &Context,
        topic: Live<'_>,
        share: Option<&MemberAssignment>,
        reset: bool,
    ) -> Result<(), Reason> {
        if share.is_some_and(|share| share.cursor.generation == Generation(0)) {
            return Err(Reason::NotOwner);
        }
        let ranges = topic.leaf_count();
        let is_awaited = share.is_some_and(|share| share.standing.must_release);
        let assignment = share.map(|share| Assignment {
            ranges: share.ranges.iter().map(|range| range.0).collect(),
            pending: share.standing.pending,
            members: share.standing.members,
            topic_ranges: u32::try_from(ranges).unwrap_or(u32::MAX),
        });
        self.awaited_since = is_awaited.then(|| self.awaited_since.unwrap_or(ctx.rt.now));
        if reset || self.assignment != assignment {
            if let Some((old, new)) = self.assignment.as_ref().zip(assignment.as_ref()) {
                self.has_rewound &= old.ranges.iter().all(|range| new.ranges.binary_search(range).is_ok());
            }
            let unsent = self.unsent.get_or_insert_default();
            unsent.reset |= reset;
            unsent.assignment.clone_from(&assignment);
            (self.assignment, self.knows_end) = (assignment, false);
        }
        Ok(())
    }

    /// Whether a read that found nothing has reached an end that the client does not know of.
    pub(super) fn owes_end(&self, writer: &Writer, read: &CursorRead) -> bool {
        let mut ranges = read.positions().iter().map(|at| RangeId { topic: read.topic, seq: at.range });
        !self.knows_end
            && self.assignment.as_ref().is_none_or(|assignment| assignment.pending == 0)
            && ranges.all(|range| writer.unpublished(range).is_none())
    }

    /// Whether a hand-over, which grants the member `extra` time, is about to give up on it. Its client must
    /// discard what it has read ahead before the new owner starts.
    ///
    /// One that has done so loses only the ranges that move. If it had to rejoin, it would start the next
    /// hand-over, and members that commit rarely would evict each other for ever.
    pub(super) fn is_overdue(&self, ctx: &Context, extra: std::time::Duration) -> bool {
        let now = ctx.rt.now;
        let timeout = ctx.rt.config.settings().group_session_timeout;
        // The margin is two intervals of this check.
        let limit = ctx.rt.config.settings().hand_over_limit().saturating_sub(timeout / 5) + extra;
        !self.has_rewound && self.awaited_since.is_some_and(|since| now.since(since) > limit)
    }
}
