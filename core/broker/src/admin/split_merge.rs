//! Splits and merges ranges, and retires ranges that no longer accept writes.
//!
//! A parent range is fenced in two stages. First the metadata replaces it, so no new records are routed to
//! it. Then its active segment is drained and sealed. Only after that may a child open a segment, so a child
//! never accepts a record while an ancestor still could (INV-11).
//!
//! Invariants:
//! - A queued request without offsets is rerouted to the children, ahead of any later request.
//! - Only descendants of the replaced range pause. The rest of the topic is unaffected.

use bytes::Bytes;
use metadata::vnode::RangeState;
use types::{RangeId, RangeSeq};
use wire::Reason;

use crate::api::action::{LogEvent, Reply, SealCause};
use crate::api::event::RequestId;
use crate::auth::Session;
use crate::metadata::MetadataError;
use crate::mutants::Mutant;
use crate::node::Node;
use crate::write::produce;
use crate::write::range_writer::WriterState;
use crate::write::sealer::{SealStep, Sealer};

impl Node {
    /// Proposes a split. The reply follows when the proposal completes.
    pub(crate) fn split_range(
        &mut self,
        id: RequestId,
        session: &Session,
        topic: Option<&Bytes>,
        range: u64,
    ) {
        match self.admin_topic(session, topic) {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok(topic) => self.ctx.split_range(id, RangeId { topic, seq: RangeSeq(range) }),
        }
    }

    /// Proposes a merge. The reply follows when the proposal completes.
    pub(crate) fn merge_ranges(
        &mut self,
        id: RequestId,
        session: &Session,
        topic: Option<&Bytes>,
        ranges: [u64; 2],
    ) {
        match self.admin_topic(session, topic) {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok(topic) => {
                let ranges = ranges.map(|seq| RangeId { topic, seq: RangeSeq(seq) });
                self.ctx.merge_ranges(id, ranges);
            }
        }
    }

    pub(crate) fn on_range_split(
        &mut self,
        id: RequestId,
        range: RangeId,
        result: Result<(RangeId, RangeId), MetadataError>,
    ) {
        match result {
            Err(error) => self.ctx.reply(id, Reply::Failed(reason(error))),
            Ok((left, right)) => {
                self.ctx.reply(id, Reply::Split { left: left.seq.0, right: right.seq.0 });
                self.ctx.log(LogEvent::RangeReplaced { range });
                self.retire_range(range);
                self.on_ranges_changed(range);
            }
        }
    }

    pub(crate) fn on_ranges_merged(
        &mut self,
        id: RequestId,
        ranges: [RangeId; 2],
        result: Result<RangeId, MetadataError>,
    ) {
        match result {
            Err(error) => self.ctx.reply(id, Reply::Failed(reason(error))),
            Ok(child) => {
                self.ctx.reply(id, Reply::Merged { child: child.seq.0 });
                for range in ranges {
                    self.ctx.log(LogEvent::RangeReplaced { range });
                    self.retire_range(range);
                }
                self.on_ranges_changed(child);
            }
        }
    }

    /// Rebalances the topic's consumer groups and wakes its readers.
    pub(crate) fn on_ranges_changed(&mut self, range: RangeId) {
        self.reassign_topic(range.topic);
        if let Some(name) = self.topic_name(range.topic).filter(|_| !self.mutate_skip_wake()) {
            self.wake_readers(&name, None);
        }
    }

    /// Stops writes to a range, and reroutes or fails its queued requests.
    pub(crate) fn retire_range(&mut self, id: RangeId) {
        self.seal_retired_range(id);
        let Some(range) = self.ranges.get_mut(&id) else { return };
        if matches!(range.state, WriterState::Blocked) {
            range.state = WriterState::Idle;
            self.blocked.remove(&id);
        }
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let orders = self.forwarders.reserve_front_orders(range.waiting.len());
        let any_rerouted = !orders.is_empty();
        for (order, request) in orders.zip(std::mem::take(&mut range.waiting)) {
            if self.ctx.config.has_mutant(Mutant::ForgetWaiting) {
                continue;
            }
            self.reroute_sub_batch(id, request, order);
        }
        if any_rerouted {
            self.drive_topic_forwarders(id.topic);
        }
    }

    /// Starts sealing the active segment of a range that no longer accepts writes. Idempotent.
    pub(crate) fn seal_retired_range(&mut self, id: RangeId) {
        let entry = self.ctx.meta.state_for(id.topic).range(id);
        if entry.is_none_or(|range| range.state == RangeState::Active) {
            return;
        }
        let Some(range) = self.ranges.get(&id) else { return };
        match &range.state {
            WriterState::Open(_) => {
                self.drain_segment(id, SealCause::Replaced);
                self.seal_if_drained(id);
            }
            WriterState::Stale { .. } => self.seal_stale_segment(id),
            WriterState::CreateFailed { segment, base, .. } => {
                let sealer = Sealer::new(*segment, *base, SealCause::Replaced, SealStep::Fencing);
                self.start_seal(id, sealer);
            }
            // A snapshot may have delivered a segment registration that this node never handled.
            WriterState::Idle => self.recover_stale_segment(id),
            // A segment that is still being created is sealed once it opens.
            WriterState::Blocked
            | WriterState::Registering
            | WriterState::Creating { .. }
            | WriterState::Sealing(_)
            | WriterState::Stopped => {}
        }
    }

    /// Whether the range has an active segment whose primary is another node.
    pub(crate) fn has_remote_primary(&self, id: RangeId) -> bool {
        let active = self.ctx.meta.state_for(id.topic).active_segment(id);
        active.is_some_and(|(_, entry)| entry.replicas.first() != Some(&self.ctx.config.node))
    }

    /// Whether the range's active segment cannot be sealed for now.
    pub(crate) fn is_seal_stuck(&self, id: RangeId) -> bool {
        self.ranges.get(&id).is_none_or(|range| match &range.state {
            WriterState::Stopped => true,
            WriterState::Sealing(sealer) => sealer.is_stuck(),
            _ => false,
        })
    }

    /// Retries the topic's blocked ranges after a segment of range `id` was sealed.
    pub(crate) fn on_ancestor_sealed(&mut self, id: RangeId) {
        for waiting in self.blocked_in_topic(id) {
            self.open_next_segment(waiting);
        }
    }

    /// Wakes readers at the end of a split or merged range once it is sealed, so that they can move to its
    /// children. This also unblocks readers of the other parent of a merge.
    pub(crate) fn wake_retired_range_readers(&mut self, id: RangeId) {
        let entry = self.ctx.meta.state_for(id.topic).range(id);
        if entry.is_some_and(|range| range.state == RangeState::Replaced)
            && !self.mutate_skip_wake()
            && let Some(topic) = self.ranges.get(&id).map(|range| range.topic.clone())
        {
            self.wake_readers(&topic, Some(id));
        }
    }

    /// Fails, with a retryable error, the writes to descendants of a range that cannot be sealed for now.
    pub(crate) fn on_ancestor_stuck(&mut self, id: RangeId) {
        for waiting in self.blocked_in_topic(id) {
            if self.ctx.meta.state_for(waiting.topic).open_ancestors_of(waiting).contains(&id) {
                self.fail_blocked_range(waiting, produce::Error::Storage);
            }
        }
    }

    fn blocked_in_topic(&self, id: RangeId) -> Vec<RangeId> {
        let all = RangeId { topic: id.topic, seq: RangeSeq(0) }..=RangeId {
            topic: id.topic,
            seq: RangeSeq(u64::MAX),
        };
        self.blocked.range(all).copied().collect()
    }

    /// Fails all requests queued on a blocked range and resets it to idle.
    pub(crate) fn fail_blocked_range(&mut self, id: RangeId, error: produce::Error) {
        self.blocked.remove(&id);
        if let Some(range) = self.ranges.get_mut(&id) {
            range.state = WriterState::Idle;
            range.paused_at = None;
        }
        self.fail_waiting(id, error);
    }
}

fn reason(error: MetadataError) -> Reason {
    match error {
        MetadataError::NoSuchTopic => Reason::NoSuchTopic,
        MetadataError::NoSuchRange => Reason::NoSuchRange,
        MetadataError::Sealed => Reason::Sealed,
        MetadataError::CannotSplit => Reason::CannotSplit,
        MetadataError::NotBuddies => Reason::NotBuddies,
        MetadataError::TooManyRanges => Reason::TooManyRanges,
        MetadataError::Unknown => Reason::Timeout,
        MetadataError::Unavailable => Reason::Unavailable,
        MetadataError::Migrating => Reason::Migrating,
        MetadataError::AlreadyExists
        | MetadataError::InvalidTopicName
        | MetadataError::TooManyGroups
        | MetadataError::InsufficientDomains
        | MetadataError::Refused => Reason::InternalError,
    }
}
