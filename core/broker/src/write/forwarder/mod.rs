//! Forwards sub-batches to a range's remote primary, and queues them while the range has no primary.
//!
//! - A range's sub-batches are sent in acceptance order, and those that were definitely not stored are
//!   retried in that order. Once a later one may be stored, an earlier one fails instead of being retried.
//! - A sub-batch that may have been stored is never resent.
//! - After a split or merge, sub-batches for a child wait for those accepted for its parent.
//! - Queueing is limited to [`QUEUE_TIMEOUT`], or [`ISOLATED_QUEUE_TIMEOUT`] on an isolated node. Queued
//!   sub-batches count against the produce admission limits.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use metadata::vnode::RangeState;
use peer::Message;
use peer::message::primary::{self, Append, AppendReply, Outcome, Refusal, UnknownOutcome};
use types::{Instant, NodeId, RangeId, RangeSeq, TopicId, limits};

use crate::api::action::Action;
use crate::api::event::RpcId;
use crate::api::trace::TraceEvent;
use crate::metadata::lookup::PrimaryLocation;
use crate::node::Node;
use crate::write::partitioner::SubBatch;
use crate::write::produce::{self, Requester};
use crate::write::range_writer::PendingAppend;
use crate::write::records::Records;

/// How long a sub-batch waits for a primary to accept it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// The queue timeout on a node that has been cut off from the leaders for longer than an election. Failing
/// fast lets the client try another node.
const ISOLATED_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// The queue timeout while the topic's vnode has no quorum, when no new primary can appear.
const NO_QUORUM_QUEUE_TIMEOUT: Duration = Duration::from_millis(100);
/// Generous, because the primary may have to open a segment first.
const RPC_TIMEOUT: Duration = Duration::from_secs(15);
/// Backoff after a refusal, and the interval between checks of the queues.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The forwarding state of all ranges.
#[derive(Debug, Default)]
pub(crate) struct Forwarders {
    ranges: BTreeMap<RangeId, Forwarder>,
    rpcs: BTreeMap<RpcId, PendingRpc>,
    /// RPCs to send at the end of the event batch.
    outgoing: BTreeMap<RangeId, OutgoingRpc>,
    loads: BTreeMap<NodeId, PeerLoad>,
    /// Ranges with a non-empty queue.
    waiting: BTreeSet<RangeId>,
    /// Number of order keys assigned above [`ORDER_ORIGIN`], to new sub-batches.
    accepted: u64,
    /// Number of order keys assigned below [`ORDER_ORIGIN`], to sub-batches taken back from local ranges.
    requeued: u64,
    retry_at: Instant,
    /// When a primary last reported that this node's clock is ahead of its own, and by how many milliseconds.
    clock_skew: Option<(Instant, u64)>,
}

/// The data in flight to one peer.
#[derive(Clone, Copy, Debug, Default)]
struct PeerLoad {
    sub_batches: usize,
    bytes: usize,
}

/// An outstanding forwarding RPC.
#[derive(Clone, Copy, Debug)]
struct PendingRpc {
    range: RangeId,
    /// Number of sub-batches without an outcome.
    sub_batches: usize,
}

/// An RPC that is still collecting sub-batches.
#[derive(Debug)]
struct OutgoingRpc {
    to: NodeId,
    rpc: RpcId,
    sub_batches: Vec<primary::SubBatch>,
    bytes: usize,
}

/// The forwarding state of one range.
#[derive(Debug, Default)]
struct Forwarder {
    /// Unsent sub-batches, in acceptance order.
    queue: VecDeque<Queued>,
    /// Sent sub-batches, also in acceptance order.
    sent: VecDeque<Sent>,
    sent_bytes: usize,
    /// The node that everything in `sent` went to.
    target: Option<NodeId>,
    /// Order key of the latest sub-batch that may be stored.
    last_stored: Option<u64>,
    /// A refused sub-batch awaits a retry. Nothing more is sent until all of `sent` has an outcome.
    refused: bool,
    /// End of the retry backoff.
    resume_at: Instant,
}

#[derive(Debug)]
struct Queued {
    order: u64,
    deadline: Instant,
    request: PendingAppend,
}

#[derive(Debug)]
struct Sent {
    rpc: RpcId,
    refused: bool,
    queued: Queued,
}

/// What a range's forwarder does next.
enum ForwardStep {
    Wait,
    /// This node is, or will become, the primary.
    AppendLocally,
    Send(NodeId),
    /// The range was split, merged, sealed or deleted.
    Repartition,
}

impl Queued {
    fn bytes(&self) -> usize {
        self.request.records.uncompressed_len()
    }
}

/// Order keys grow in both directions from this value.
const ORDER_ORIGIN: u64 = u64::MAX / 2;

impl Forwarders {
    /// Milliseconds by which this node's clock was recently found to be ahead of a primary's.
    pub(crate) fn clock_ahead(&self, now: Instant) -> u64 {
        let ttl = Duration::from_millis(limits::CLOCK_CORRECTION_TTL_MS);
        self.clock_skew.filter(|(at, _)| now.since(*at) < ttl).map_or(0, |(_, by_ms)| by_ms)
    }

    fn record_clock_skew(&mut self, now: Instant, by_ms: u64) {
        self.clock_skew = Some((now, by_ms.max(self.clock_ahead(now))));
    }

    /// Whether `rpc` is an outstanding forwarding RPC.
    pub(crate) fn is_pending(&self, rpc: RpcId) -> bool {
        self.rpcs.contains_key(&rpc)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The topic's ranges that have a forwarder.
    fn ranges_of(&self, topic: TopicId) -> impl Iterator<Item = RangeId> {
        let all = RangeId { topic, seq: RangeSeq(0) }..=RangeId { topic, seq: RangeSeq(u64::MAX) };
        self.ranges.range(all).map(|(id, _)| *id)
    }

    /// Cancels the backoffs after an event that may unblock the queues.
    pub(crate) fn retry_soon(&mut self, now: Instant) {
        self.retry_at = self.retry_at.min(now);
        for id in &self.waiting {
            if let Some(forwarder) = self.ranges.get_mut(id) {
                forwarder.resume_at = now;
            }
        }
    }

    /// The numbers of queued and sent sub-batches for a range, or `None` if it has no forwarder.
    pub(crate) fn queue_depths(&self, id: RangeId) -> Option<(usize, usize)> {
        self.ranges.get(&id).map(|forwarder| (forwarder.queue.len(), forwarder.sent.len()))
    }

    pub(crate) fn next_retry(&self) -> Option<Instant> {
        (!self.waiting.is_empty()).then_some(self.retry_at)
    }

    /// The order key for a newly accepted sub-batch, which sorts after all others.
    fn next_order(&mut self) -> u64 {
        self.accepted += 1;
        ORDER_ORIGIN + self.accepted
    }

    /// Order keys for `count` sub-batches taken back from a local range. They sort before all others, because
    /// anything queued here for the same keys was accepted later.
    pub(crate) fn reserve_front_orders(&mut self, count: usize) -> std::ops::Range<u64> {
        let end = ORDER_ORIGIN - self.requeued;
        self.requeued += count as u64;
        ORDER_ORIGIN - self.requeued..end
    }

    fn insert(&mut self, id: RangeId, queued: Queued) {
        let forwarder = self.ranges.entry(id).or_default();
        let index = forwarder.queue.partition_point(|other| other.order < queued.order);
        forwarder.queue.insert(index, queued);
        self.waiting.insert(id);
    }

    fn remove(&mut self, id: RangeId) -> VecDeque<Queued> {
        self.waiting.remove(&id);
        self.ranges.remove(&id).map(|forwarder| forwarder.queue).unwrap_or_default()
    }

    fn can_send(&self, id: RangeId, to: NodeId, bytes: usize) -> bool {
        let Some(forwarder) = self.ranges.get(&id) else { return false };
        let (sub_batches, range_bytes) = (forwarder.sent.len(), forwarder.sent_bytes);
        let load = self.loads.get(&to).copied().unwrap_or_default();
        // Send only one RPC until the target has accepted something. It could otherwise refuse the first RPC
        // and accept the second, which rules out retrying the first. Within one RPC, nothing is accepted
        // after a refusal.
        let oldest_rpc = forwarder.sent.front().map(|sent| sent.rpc);
        let window_open = forwarder.last_stored.is_some()
            || oldest_rpc == self.outgoing.get(&id).map(|outgoing| outgoing.rpc);
        let window = if window_open { limits::FORWARD_SUB_BATCHES_MAX } else { 1 };
        let fits = sub_batches < window
            && range_bytes.saturating_add(bytes) <= limits::FORWARD_BYTES_MAX
            && load.bytes.saturating_add(bytes) <= limits::FORWARD_BYTES_PER_NODE_MAX;
        // Allow an oversized sub-batch if the range has nothing else in flight.
        fits || (sub_batches == 0 && load.bytes < limits::FORWARD_BYTES_PER_NODE_MAX)
    }

    /// The unsent RPC to `to` that can take another `bytes`, if there is one.
    fn joinable_rpc(&self, id: RangeId, to: NodeId, bytes: usize) -> Option<RpcId> {
        let outgoing = self.outgoing.get(&id)?;
        let fits = outgoing.sub_batches.len() < limits::FORWARD_SUB_BATCHES_MAX
            && outgoing.bytes.saturating_add(bytes) <= limits::FORWARD_GROUP_BYTES;
        (outgoing.to == to && fits).then_some(outgoing.rpc)
    }

    /// Moves the range's next sub-batch into `rpc`, which is sent at the end of the event batch.
    fn stage(&mut self, id: RangeId, to: NodeId, rpc: RpcId) -> Option<()> {
        let forwarder = self.ranges.get_mut(&id)?;
        let queued = forwarder.queue.pop_front()?;
        let bytes = queued.bytes();
        let Records { records, compression, count, crc, sequence } = queued.request.records.clone();
        forwarder.target = Some(to);
        forwarder.sent_bytes += bytes;
        forwarder.sent.push_back(Sent { rpc, refused: false, queued });
        if forwarder.queue.is_empty() {
            self.waiting.remove(&id);
        }
        let load = self.loads.entry(to).or_default();
        load.sub_batches += 1;
        load.bytes += bytes;
        self.rpcs.entry(rpc).or_insert(PendingRpc { range: id, sub_batches: 0 }).sub_batches += 1;
        let new = || OutgoingRpc { to, rpc, sub_batches: Vec::new(), bytes: 0 };
        let outgoing = self.outgoing.entry(id).or_insert_with(new);
        outgoing.sub_batches.push(primary::SubBatch { count, crc, records, compression, sequence });
        outgoing.bytes += bytes;
        Some(())
    }

    /// Whether any RPC is waiting for the end of the event batch.
    pub(crate) fn has_outgoing(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Releases the next sub-batch of `rpc` and returns its range and its index in `sent`.
    fn complete_next(&mut self, rpc: RpcId) -> Option<(RangeId, usize)> {
        let pending = self.rpcs.get_mut(&rpc)?;
        let id = pending.range;
        pending.sub_batches -= 1;
        if pending.sub_batches == 0 {
            self.rpcs.remove(&rpc);
        }
        let forwarder = self.ranges.get(&id)?;
        let index = forwarder.sent.iter().position(|sent| sent.rpc == rpc && !sent.refused)?;
        let bytes = forwarder.sent[index].queued.bytes();
        if let Some(to) = forwarder.target
            && let Some(load) = self.loads.get_mut(&to)
        {
            load.sub_batches -= 1;
            load.bytes -= bytes;
            if load.sub_batches == 0 {
                self.loads.remove(&to);
            }
        }
        Some((id, index))
    }

    /// Removes the queued sub-batches for whose range and deadline `is_due` holds.
    fn take_due(&mut self, mut is_due: impl FnMut(RangeId, Instant) -> bool) -> Vec<Queued> {
        let mut due = Vec::new();
        let ids: Vec<RangeId> = self.waiting.iter().copied().collect();
        for id in ids {
            let Some(forwarder) = self.ranges.get_mut(&id) else { continue };
            for queued in std::mem::take(&mut forwarder.queue) {
                if is_due(id, queued.deadline) { due.push(queued) } else { forwarder.queue.push_back(queued) }
            }
            if forwarder.queue.is_empty() {
                self.waiting.remove(&id);
                if forwarder.sent.is_empty() {
                    self.ranges.remove(&id);
                }
            }
        }
        due
    }
}

impl Forwarder {
    fn take_sent(&mut self, index: usize) -> Option<Queued> {
        let sent = self.sent.remove(index)?;
        self.sent_bytes -= sent.queued.bytes();
        Some(sent.queued)
    }

    /// Records that sub-batch `order` may be stored. Returns the earlier refused ones, which can no longer be
    /// retried in order.
    fn mark_stored(&mut self, order: u64) -> Vec<Queued> {
        self.last_stored = self.last_stored.max(Some(order));
        let mut overtaken = Vec::new();
        while let Some(index) = self.sent.iter().position(|sent| sent.refused && sent.queued.order < order) {
            overtaken.extend(self.take_sent(index));
        }
        overtaken
    }

    /// Moves refused sub-batches to the front of the queue once everything sent has an outcome.
    fn requeue_refused(&mut self, resume_at: Instant) {
        if !self.refused || self.sent.iter().any(|sent| !sent.refused) {
            return;
        }
        self.refused = false;
        // The next target has accepted nothing yet, and everything up to `last_stored` is resolved.
        self.last_stored = None;
        self.resume_at = resume_at;
        self.sent_bytes = 0;
        while let Some(sent) = self.sent.pop_back() {
            self.queue.push_front(sent.queued);
        }
    }
}

impl Node {
    /// Whether a new sub-batch for this range must queue after forwarded ones to preserve order.
    pub(crate) fn must_queue_in_forwarder(&self, id: RangeId) -> bool {
        !self.forwarders.is_empty()
            && (self.forwarders.ranges.contains_key(&id) || self.has_retired_forwarder(id))
    }

    /// Whether earlier sub-batches are still pending for another range of the topic that is no longer active.
    fn has_retired_forwarder(&self, id: RangeId) -> bool {
        let vnode = self.ctx.meta.state_for(id.topic);
        let is_active = |id: RangeId| vnode.range(id).is_some_and(|range| range.state == RangeState::Active);
        self.forwarders.ranges_of(id.topic).any(|other| other != id && !is_active(other))
    }

    /// Queues an admitted sub-batch for forwarding, at `order` if given and otherwise last.
    pub(crate) fn forward(&mut self, id: RangeId, request: PendingAppend, order: Option<u64>) {
        let is_last = order.is_none();
        let (order, deadline) =
            (order.unwrap_or_else(|| self.forwarders.next_order()), self.ctx.now.plus(QUEUE_TIMEOUT));
        self.forwarders.insert(id, Queued { order, deadline, request });
        // When requeueing, the caller drives the forwarder after inserting all of its sub-batches.
        if is_last {
            self.drive_forwarder(id);
        }
    }

    pub(crate) fn drive_topic_forwarders(&mut self, topic: TopicId) {
        for id in self.forwarders.ranges_of(topic).collect::<Vec<_>>() {
            self.drive_forwarder(id);
        }
    }

    /// Forwards a range's locally queued requests after another node turned out to be its primary.
    pub(crate) fn forward_waiting(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        for (order, request) in
            self.forwarders.reserve_front_orders(range.waiting.len()).zip(std::mem::take(&mut range.waiting))
        {
            match request.requester {
                Requester::Client(_) => self.forward(id, request, Some(order)),
                // Refuse it instead of forwarding twice. The sender finds the new primary itself.
                Requester::Peer { .. } => self.reroute_sub_batch(id, request, order),
            }
        }
        self.drive_forwarder(id);
    }

    /// Processes a range's queue until it is empty or blocked.
    fn drive_forwarder(&mut self, id: RangeId) {
        loop {
            match self.next_forward_step(id) {
                ForwardStep::Wait => return,
                ForwardStep::AppendLocally => {
                    self.ensure_range(id);
                    for queued in self.forwarders.remove(id) {
                        self.append_to_range(id, queued.request);
                    }
                    return;
                }
                ForwardStep::Repartition => return self.repartition_forwarder(id),
                ForwardStep::Send(to) => self.stage_forward(id, to),
            }
        }
    }

    fn next_forward_step(&self, id: RangeId) -> ForwardStep {
        let Some(forwarder) = self.forwarders.ranges.get(&id) else { return ForwardStep::Wait };
        let Some(first) = forwarder.queue.front() else { return ForwardStep::Wait };
        let is_idle = forwarder.sent.is_empty();
        if forwarder.resume_at > self.ctx.now || (forwarder.refused && !is_idle) {
            return ForwardStep::Wait;
        }
        let state = self.ctx.meta.state_for(id.topic).range(id).map(|range| range.state);
        match (state, self.primary_of(id)) {
            (None | Some(RangeState::Replaced | RangeState::Sealed), _) if is_idle => {
                ForwardStep::Repartition
            }
            (None | Some(RangeState::Replaced | RangeState::Sealed), _) => ForwardStep::Wait,
            (Some(RangeState::Active), _) if self.has_retired_forwarder(id) => ForwardStep::Wait,
            (Some(RangeState::Active), PrimaryLocation::Local) if is_idle => ForwardStep::AppendLocally,
            (Some(RangeState::Active), PrimaryLocation::Remote(node)) => {
                let same_target = is_idle || forwarder.target == Some(node);
                let can_send = same_target
                    && self.ctx.liveness.is_up(node)
                    && self.forwarders.can_send(id, node, first.bytes());
                if can_send { ForwardStep::Send(node) } else { ForwardStep::Wait }
            }
            (Some(RangeState::Active), PrimaryLocation::Local | PrimaryLocation::Unavailable) => {
                ForwardStep::Wait
            }
        }
    }

    fn stage_forward(&mut self, id: RangeId, to: NodeId) {
        let first = self.forwarders.ranges.get(&id).and_then(|forwarder| forwarder.queue.front());
        if first.is_some_and(|first| first.bytes() > limits::REPLICA_FRAME_BYTES_MAX) {
            let forwarder = self.forwarders.ranges.get_mut(&id);
            let too_large = forwarder.and_then(|forwarder| forwarder.queue.pop_front());
            self.prune_forwarder(id);
            return self.fail_forward(too_large, produce::Error::TooLarge);
        }
        let bytes = first.map_or(0, Queued::bytes);
        let requester = first.map(|first| first.request.requester);
        let rpc = self.forwarders.joinable_rpc(id, to, bytes).unwrap_or_else(|| {
            self.flush_forwarder(id);
            self.ctx.meta.allocate_rpc_id()
        });
        self.forwarders.stage(id, to, rpc);
        if let Some(requester) = requester {
            self.ctx.trace(|| TraceEvent::Forwarded { requester, rpc });
        }
    }

    /// Sends the staged RPC for one range.
    fn flush_forwarder(&mut self, id: RangeId) {
        if let Some(OutgoingRpc { to, rpc, sub_batches, .. }) = self.forwarders.outgoing.remove(&id) {
            let message = Message::Append(Append { range: id, sub_batches });
            self.ctx.out.push(Action::SendRequest { to, rpc, message, timeout: RPC_TIMEOUT });
        }
    }

    /// Sends all staged RPCs.
    pub(crate) fn flush_forwarders(&mut self) {
        while let Some(id) = self.forwarders.outgoing.keys().next().copied() {
            self.flush_forwarder(id);
        }
    }

    /// Reroutes the queue of a range that is no longer active and has nothing in flight.
    fn repartition_forwarder(&mut self, id: RangeId) {
        let mut ranges = BTreeSet::new();
        for Queued { order, deadline, request } in self.forwarders.remove(id) {
            let PendingAppend { requester, records } = request;
            let (bytes, count) = (records.uncompressed_len(), records.count);
            match self.repartition_records(id, records) {
                Ok(sub_batches) => {
                    self.admission.split(requester, count, sub_batches.len());
                    for SubBatch { range, records } in sub_batches {
                        let request = PendingAppend { requester, records };
                        self.forwarders.insert(range, Queued { order, deadline, request });
                        ranges.insert(range);
                    }
                }
                Err(error) => self.complete_sub_batch(requester, bytes, Err(error.into())),
            }
        }
        // This also unblocks the later sub-batches queued for the topic's other ranges.
        ranges.extend(self.forwarders.ranges_of(id.topic));
        for range in ranges {
            self.drive_forwarder(range);
        }
    }

    /// Completes a forwarding RPC. `reply` is `None` if the RPC failed.
    pub(crate) fn on_forward_response(&mut self, rpc: RpcId, reply: Option<AppendReply>) {
        let Some(PendingRpc { range, sub_batches }) = self.forwarders.rpcs.get(&rpc).copied() else { return };
        let mut outcomes = reply.map(|reply| reply.0).unwrap_or_default().into_iter();
        for _ in 0..sub_batches {
            self.on_forward_outcome(rpc, outcomes.next());
        }
        self.drive_forwarder(range);
    }

    /// Handles the outcome of the RPC's next sub-batch.
    fn on_forward_outcome(&mut self, rpc: RpcId, outcome: Option<Outcome>) {
        let Some((id, index)) = self.forwarders.complete_next(rpc) else { return };
        if let Some(Outcome::NotStored(Refusal::ClockAhead { now_ms })) = outcome {
            self.forwarders.record_clock_skew(self.ctx.now, self.ctx.wall.0.saturating_sub(now_ms));
        }
        let resume_at = self.ctx.now.plus(RETRY_INTERVAL);
        let declined = matches!(outcome, Some(Outcome::NotStored(Refusal::NotPrimary { hint: Some(_) })))
            && !self.ctx.meta.is_topic_in_doubt(id.topic)
            && self.ctx.meta.state_for(id.topic).active_segment(id).is_none();
        let Some(forwarder) = self.forwarders.ranges.get_mut(&id) else { return };
        if let Some(target) = forwarder.target.filter(|_| declined) {
            self.ctx.avoid(target);
        }
        let order = forwarder.sent[index].queued.order;
        let is_overtaken = forwarder.last_stored > Some(order);
        let mut overtaken = Vec::new();
        let outcome = match outcome {
            Some(Outcome::Stored { count }) => {
                let all = count == forwarder.sent[index].queued.request.records.count;
                overtaken = forwarder.mark_stored(order);
                Some(if all { Ok(count) } else { Err(produce::Error::Storage) })
            }
            // The sub-batch may be stored, so earlier ones must not be retried after it.
            Some(Outcome::Unknown(UnknownOutcome::Storage)) => {
                overtaken = forwarder.mark_stored(order);
                Some(Err(produce::Error::Storage))
            }
            Some(Outcome::Unknown(UnknownOutcome::Timeout)) | None => {
                overtaken = forwarder.mark_stored(order);
                Some(Err(produce::Error::Timeout))
            }
            Some(Outcome::NotStored(Refusal::Overloaded)) => Some(Err(produce::Error::Overloaded)),
            Some(Outcome::NotStored(Refusal::ProducerForgotten)) => {
                Some(Err(produce::Error::ProducerForgotten))
            }
            Some(Outcome::NotStored(Refusal::ClockAhead { now_ms })) => {
                Some(Err(produce::Error::ClockAhead(now_ms)))
            }
            Some(Outcome::NotStored(Refusal::OutOfOrder)) => Some(Err(produce::Error::OutOfOrder)),
            Some(Outcome::NotStored(Refusal::Fenced)) => Some(Err(produce::Error::Fenced)),
            Some(Outcome::NotStored(Refusal::InsufficientDomains)) => {
                Some(Err(produce::Error::InsufficientDomains))
            }
            Some(Outcome::NotStored(_)) if is_overtaken => Some(Err(produce::Error::Unavailable)),
            Some(Outcome::NotStored(
                Refusal::NotPrimary { .. }
                | Refusal::Sealed
                | Refusal::NoSuchTopic
                | Refusal::Unroutable
                | Refusal::Unavailable,
            )) => {
                forwarder.sent[index].refused = true;
                forwarder.refused = true;
                if matches!(outcome, Some(Outcome::NotStored(Refusal::NotPrimary { hint: None })))
                    && self.ctx.meta.state_for(id.topic).active_segment(id).is_none()
                    && let Some(target) = forwarder.target
                {
                    self.ctx.avoid_not_serving(target);
                }
                None
            }
        };
        // Removing the overtaken sub-batches shifted the index.
        let index = forwarder.sent.iter().position(|sent| sent.queued.order == order);
        let completed = outcome.and_then(|outcome| Some((forwarder.take_sent(index?)?, outcome)));
        forwarder.requeue_refused(resume_at);
        self.prune_forwarder(id);
        for earlier in overtaken {
            self.fail_forward(Some(earlier), produce::Error::Unavailable);
        }
        if let Some((queued, outcome)) = completed {
            self.complete_sub_batch(queued.request.requester, queued.bytes(), outcome);
        }
    }

    fn fail_forward(&mut self, queued: Option<Queued>, error: produce::Error) {
        if let Some(queued) = queued {
            self.complete_sub_batch(queued.request.requester, queued.bytes(), Err(error));
        }
    }

    /// Drops an empty forwarder and keeps the `waiting` set up to date.
    fn prune_forwarder(&mut self, id: RangeId) {
        let Some(forwarder) = self.forwarders.ranges.get(&id) else { return };
        if !forwarder.queue.is_empty() {
            self.forwarders.waiting.insert(id);
            return;
        }
        self.forwarders.waiting.remove(&id);
        if forwarder.sent.is_empty() {
            self.forwarders.ranges.remove(&id);
            // Sub-batches for this range's children may now be sent.
            self.forwarders.retry_soon(self.ctx.now);
        }
    }

    /// Fails all outstanding RPCs to `node` after its connection closed or was replaced.
    pub(crate) fn fail_forward_rpcs(&mut self, node: NodeId) {
        let targets_node =
            |id: &RangeId| self.forwarders.ranges.get(id).is_some_and(|o| o.target == Some(node));
        let lost = self.forwarders.rpcs.iter().filter(|(_, pending)| targets_node(&pending.range));
        let lost: Vec<RpcId> = lost.map(|(rpc, _)| *rpc).collect();
        // Staged RPCs can no longer be sent.
        self.forwarders.outgoing.retain(|_, outgoing| outgoing.to != node);
        for rpc in lost {
            self.on_forward_response(rpc, None);
        }
    }

    /// Expires and retries queued sub-batches.
    pub(crate) fn tick_forwarders(&mut self) {
        let now = self.ctx.now;
        if self.forwarders.waiting.is_empty() || self.forwarders.retry_at > now {
            return;
        }
        self.forwarders.retry_at = now.plus(RETRY_INTERVAL);
        let full_wait_max = self.full_wait_max();
        let meta = &mut self.ctx.meta;
        let is_due = |id: RangeId, deadline: Instant| {
            let Some(vnode) = meta.owner_of(id.topic) else { return deadline <= now };
            let waited = now.plus(QUEUE_TIMEOUT).since(deadline);
            if waited >= ISOLATED_QUEUE_TIMEOUT {
                meta.probe_quorum(vnode);
            }
            deadline <= now
                || full_wait_max.is_some_and(|max| waited >= max)
                || waited >= ISOLATED_QUEUE_TIMEOUT && meta.is_isolated_from(vnode)
                || waited >= NO_QUORUM_QUEUE_TIMEOUT && meta.lacks_quorum(vnode)
        };
        for queued in self.forwarders.take_due(is_due) {
            self.fail_forward(Some(queued), produce::Error::Unavailable);
        }
        for id in self.forwarders.waiting.iter().copied().collect::<Vec<_>>() {
            self.drive_forwarder(id);
        }
        // Flush before the other timers run, because one of them may fence the target.
        self.flush_forwarders();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
