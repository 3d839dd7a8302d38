//! Keeps a burst of opens or rolls from queueing at the disks, where it would time out and cause failovers.
//!
//! A registered segment waits here for a slot, as `Creating` without a replica set. It holds the slot until its
//! first append commits, because that append has an fsync of its own too.

use std::collections::VecDeque;
use std::ops::Bound::{Excluded, Unbounded};

use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, RangeId, SegmentId, TopicId};

use super::{Env, RangeWriter, WriterState};
use crate::runtime::concurrency::ConcurrencyLimit;

/// Limit on the unanswered requests to seal a replica after a roll, per node.
const REPLICA_SEALS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Pacer {
    limit: ConcurrencyLimit,
    /// The ranges that hold a slot, and since when.
    running: SortedMap<RangeId, Instant>,
    /// Topics take turns, so that one with many ranges does not hold up the others.
    queued: SortedMap<TopicId, VecDeque<RangeId>>,
    last_topic: Option<TopicId>,
    /// When a segment last opened.
    pub(super) opened_at: Instant,
    seals: SortedMap<NodeId, SortedSet<SegmentId>>,
}

impl Pacer {
    pub(super) fn has_free_slot(&self) -> bool {
        self.queued.is_empty() && self.limit.free(self.running.len()) > 0
    }

    pub(super) fn take_slot(&mut self, now: Instant, id: RangeId) {
        self.running.insert(id, now);
    }

    pub(super) fn release_slot(&mut self, now: Instant, id: RangeId) {
        if let Some(since) = self.running.remove(&id) {
            self.limit.on_finished(now.since(since), !self.queued.is_empty());
        }
    }

    pub(super) fn enqueue(&mut self, id: RangeId) {
        self.queued.entry(id.topic).or_default().push_back(id);
    }

    /// Includes ranges whose segment was sealed or deleted while it waited.
    pub(super) fn queued(&self) -> Vec<RangeId> {
        self.queued.values().flatten().copied().collect()
    }

    /// The range whose turn it is, if a slot is free.
    pub(super) fn dequeue(&mut self) -> Option<RangeId> {
        if self.queued.is_empty() || self.limit.free(self.running.len()) == 0 {
            return None;
        }
        let later = (self.last_topic.map_or(Unbounded, Excluded), Unbounded);
        let (&topic, _) = self.queued.range(later).chain(&self.queued).next()?;
        self.last_topic = Some(topic);
        let mut queue = self.queued.remove(&topic)?;
        let id = queue.pop_front();
        if !queue.is_empty() {
            self.queued.insert(topic, queue);
        }
        id
    }

    /// Counts a request to seal a replica, or returns `false` if the node has too many.
    pub(super) fn admit_seal(&mut self, node: NodeId, segment: SegmentId) -> bool {
        let seals = self.seals.entry(node).or_default();
        seals.len() < REPLICA_SEALS_MAX && seals.insert(segment)
    }

    pub(super) fn on_seal_answered(&mut self, node: NodeId, segment: SegmentId) {
        let Some(seals) = self.seals.get_mut(&node) else { return };
        if seals.remove(&segment) && seals.is_empty() {
            self.seals.remove(&node);
        }
    }
}

impl RangeWriter {
    pub(super) fn is_awaiting_slot(&self) -> bool {
        matches!(self.state, WriterState::Creating { .. }) && self.replica_set.is_none()
    }

    pub(super) fn on_slot_free(&mut self, env: &mut Env<'_>) {
        if let Some((segment, base)) = self.segment_and_base().filter(|_| self.is_awaiting_slot()) {
            self.create_segment_now(env, segment, base);
        }
    }

    /// No slot is held during a wait for the metadata, so a vnode's outage does not affect other topics.
    pub(super) fn release_slot_if_done(&self, env: &mut Env<'_>) {
        let needs_slot = match &self.state {
            WriterState::Creating { .. } => self.replica_set.is_some(),
            WriterState::Open(open) => {
                open.in_flight.front().is_some_and(|oldest| oldest.batch.base == open.base)
            }
            WriterState::Sealing(sealer) => {
                sealer.next.as_ref().is_some_and(|next| next.create_reply.is_none())
            }
            _ => false,
        };
        if !needs_slot {
            env.shared.pacer.release_slot(env.ctx.rt.now, self.id);
        }
    }
}
