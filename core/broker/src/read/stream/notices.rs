//! Tells a stream's client what has changed for it, in pushes that have no records and need no credit.

use types::{Generation, Instant, RangeId};
use wire::Reason;
use wire::response::{Assignment, Notices};

use super::StreamState;
use crate::api::action::Action;
use crate::api::event::RequestId;
use crate::groups::GroupKey;
use crate::node::Node;
use crate::read::reader::Reader;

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
}

impl Notifier {
    pub(super) fn new(now: Instant) -> Self {
        Self { heard_at: now, ..Self::default() }
    }

    pub(super) fn take_unsent(&mut self) -> Option<Notices> {
        self.unsent.take()
    }
}

impl Node {
    /// Queues a notice if the stream's assignment has changed or its group was reset. Ends the stream if its
    /// assignment has expired, because this node cannot reach the coordinator.
    pub(super) fn note_assignment(&mut self, id: RequestId, key: &GroupKey, reset: bool) {
        let Some(stream) = self.streams.streams.get(&id).filter(|stream| stream.notifier.is_some()) else {
            return;
        };
        let share = stream.member.as_ref().map(|member| self.member_assignment(key, member));
        if share.as_ref().is_some_and(|share| share.cursor.generation == Generation(0)) {
            return self.end_stream(id, Reason::NotOwner);
        }
        let ranges = self.ctx.meta.state_for(key.topic).leaf_ranges_of(key.topic).count();
        let is_awaited = share.as_ref().is_some_and(|share| share.standing.must_release);
        let assignment = share.map(|share| Assignment {
            ranges: share.ranges.iter().map(|range| range.0).collect(),
            pending: share.standing.pending,
            members: share.standing.members,
            topic_ranges: u32::try_from(ranges).unwrap_or(u32::MAX),
        });
        let Some(notifier) = self.streams.streams.get_mut(&id).and_then(|stream| stream.notifier.as_mut())
        else {
            return;
        };
        notifier.awaited_since = is_awaited.then(|| notifier.awaited_since.unwrap_or(self.ctx.now));
        notifier.ticket = self.watermarks.next_ticket();
        if reset || notifier.assignment != assignment {
            let unsent = notifier.unsent.get_or_insert_default();
            unsent.reset |= reset;
            unsent.assignment.clone_from(&assignment);
            (notifier.assignment, notifier.knows_end) = (assignment, false);
        }
    }

    /// Whether a reader that found nothing has reached an end that its client does not know of.
    pub(super) fn has_unreported_end(&self, id: RequestId, reader: &Reader) -> bool {
        let Some(notifier) = self.streams.streams.get(&id).and_then(|stream| stream.notifier.as_ref()) else {
            return false;
        };
        let mut ranges = reader.positions().iter().map(|at| RangeId { topic: reader.id(), seq: at.range });
        !notifier.knows_end
            && notifier.assignment.as_ref().is_none_or(|assignment| assignment.pending == 0)
            && reader.failed().is_none()
            && ranges.all(|range| self.unpublished(range).is_none())
    }

    /// Pushes `notices` with the cursor of `reader`, which has no records.
    pub(super) fn push_notices(&mut self, id: RequestId, reader: Reader, notices: Notices) {
        let Some((mut fetched, positions)) = reader.into_fetched() else {
            return self.end_stream(id, Reason::InternalError);
        };
        let Some(stream) = self.streams.streams.get_mut(&id) else { return };
        stream.set_state(StreamState::Pushing, self.ctx.now);
        if let (Some(progress), Some(notifier)) = (&mut stream.progress, &mut stream.notifier) {
            (progress.positions, notifier.knows_end) = (positions, notices.at_end);
        }
        fetched.notices = notices;
        self.ctx.out.push(Action::Push { stream: id, fetched });
    }

    /// Ends the streams that a hand-over is about to give up on, so that their clients discard what they have
    /// read ahead before the new owner starts.
    pub(crate) fn end_overdue_streams(&mut self) {
        let config = &self.ctx.config;
        // The margin is two intervals of this check.
        let limit = config.group_hand_over_timeout.saturating_sub(config.group_session_timeout / 5);
        let overdue = self.streams.streams.iter().filter_map(|(id, stream)| {
            (self.ctx.now.since(stream.notifier.as_ref()?.awaited_since?) > limit).then_some(*id)
        });
        for id in overdue.collect::<Vec<_>>() {
            self.end_stream(id, Reason::NotOwner);
        }
    }

    /// Ends the streams of members that promised heartbeats and sent none for the session timeout.
    pub(crate) fn end_silent_streams(&mut self) {
        let is_silent = |notifier: &Notifier| {
            self.ctx.now.since(notifier.heard_at) > self.ctx.config.group_session_timeout
        };
        let silent =
            self.streams.streams.iter().filter(|(_, stream)| {
                stream.member.is_some() && stream.notifier.as_ref().is_some_and(is_silent)
            });
        for id in silent.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.end_stream(id, Reason::NotOwner);
        }
    }
}
