//! Forwards sub-batches to a range's remote primary, and queues them while the range has no primary.
//!
//! - A range's sub-batches are sent in acceptance order, and those that were definitely not stored are
//!   retried in that order. The primary [refuses](super::inbound) what was pipelined behind a refused one.
//! - Before machine version 6 it does not. Once a later one may be stored, an earlier one fails instead of being retried.
//! - A sub-batch that may have been stored is never resent.
//! - A sub-batch that its client may have given up fails when it is about to leave the queue. If the node is paused
//!   after that, the driver fails its RPC.
//! - After a split or merge, sub-batches for a child wait for those accepted for its parent.
//! - Queueing is limited to [`QUEUE_TIMEOUT`], or [`ISOLATED_QUEUE_TIMEOUT`] on an isolated node. Queued
//!   sub-batches count against the produce admission limits.
//! - A [stuck](super::stuck) range has no queue. Each sub-batch gets one attempt if the primary is reachable.

use std::collections::VecDeque;
use std::time::Duration;

use metadata::machine::Version;
use peer::Message;
use peer::message::primary::{self, Append, AppendReply, Outcome, Refusal, UnknownOutcome};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, RangeId, RangeSeq, TopicId, limits};

use super::admission::Admission;
use super::range_writer::{PendingAppend, PrimaryLocation, Ranges};
use super::stuck::StuckRanges;
use super::{Error, placement, topic_ranges};
use crate::api::action::Action;
use crate::api::append::Appended;
use crate::api::event::RpcId;
use crate::api::trace::TraceEvent;
use crate::arrival::PAUSE_THRESHOLD;
use crate::context::Context;
use crate::metadata::{Catalog, assignments};
use crate::payload::Records;
use crate::probe::probe;
use crate::runtime::Runtime;
use crate::runtime::abandonment::{Receipt, Stage};
use crate::runtime::awaited::Waiter;
use crate::runtime::tags::write::{WriteRpc, WriteTimer};

/// How long a sub-batch waits for a primary to accept it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// The queue timeout on a node that has been cut off from the leaders for longer than an election. Failing
/// fast lets the client try another node.
const ISOLATED_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// The queue timeout while the topic's vnode has no quorum, when no new primary can appear.
const NO_QUORUM_QUEUE_TIMEOUT: Duration = Duration::from_millis(100);
/// Generous, because the primary may have to open a segment first.
pub(super) const RPC_TIMEOUT: Duration = Duration::from_secs(15);
/// Backoff after a refusal, and the interval between checks of the queues.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The first backoff after a new leader has refused because it has yet to learn of its predecessor's seal.
const HANDOVER_RETRY_MIN: Duration = Duration::from_millis(2);
/// How long it may take to learn that, before another node gets the range.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(1);

/// The forwarding state of all ranges.
#[derive(Debug, Default)]
pub(super) struct Forwarders {
    ranges: SortedMap<RangeId, Forwarder>,
    /// RPCs to send at the end of the event batch.
    outgoing: SortedMap<RangeId, OutgoingRpc>,
    loads: SortedMap<NodeId, PeerLoad>,
    /// Ranges with a non-empty queue.
    waiting: SortedSet<RangeId>,
    /// Each topic's retired ranges that had a forwarder, and its next range number at that time. Kept for one
    /// event batch, so that a request to all ranges scans them once and not once for each.
    retired: SortedMap<TopicId, (Option<RangeSeq>, Vec<RangeId>)>,
    /// Number of order keys assigned above [`ORDER_ORIGIN`], to new sub-batches.
    accepted: u64,
    /// Number of order keys assigned below [`ORDER_ORIGIN`], to sub-batches taken back from local ranges.
    requeued: u64,
    /// When a primary last reported that this node's clock is ahead of its own, and by how many milliseconds.
    clock_skew: Option<(Instant, u64)>,
    pub(super) stuck: StuckRanges,
}

/// The data in flight to one peer.
#[derive(Clone, Copy, Debug, Default)]
struct PeerLoad {
    sub_batches: usize,
    bytes: usize,
}

/// An RPC that is still collecting sub-batches.
#[derive(Debug)]
struct OutgoingRpc {
    to: NodeId,
    rpc: RpcId,
    sub_batches: Vec<primary::SubBatch>,
    bytes: usize,
    /// Set once it has a sub-batch that must not be stored late.
    send_by: Option<Instant>,
}

/// The forwarding state of one range.
#[derive(Debug, Default)]
struct Forwarder {
    /// Unsent sub-batches, in acceptance order.
    queue: VecDeque<Queued>,
    /// Sent sub-batches, oldest first.
    sent: VecDeque<Sent>,
    last_number: u64,
    sent_bytes: usize,
    /// The node that everything in `sent` went to.
    target: Option<NodeId>,
    /// Number of the latest sub-batch that `target` may have stored.
    last_stored: Option<u64>,
    /// A refused sub-batch awaits a retry. Nothing more is sent until all of `sent` has an outcome.
    refused: bool,
    /// End of the retry backoff.
    resume_at: Instant,
    /// When the range last had no primary to send to, or one that refused.
    unrouted_at: Option<Instant>,
    handover: Option<Handover>,
}

/// A node that should open a range's next segment, but says that another node has one open.
#[derive(Clone, Copy, Debug)]
struct Handover {
    to: NodeId,
    since: Instant,
}

#[derive(Debug)]
pub(super) struct Queued {
    order: u64,
    deadline: Instant,
    pub(super) request: PendingAppend,
}

#[derive(Debug)]
struct Sent {
    /// Rises with each send. Order keys may not: a merge's second parent hands back lower ones than the first.
    number: u64,
    rpc: RpcId,
    refused: bool,
    queued: Queued,
}

/// Sub-batches that have left a range's queue without being sent, in order.
pub(super) enum Released {
    /// This node is, or will become, the primary.
    Local(VecDeque<Queued>),
    /// The range was split, merged, sealed or deleted.
    Retired(VecDeque<Queued>),
}

/// What happens next to a range's queue.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// It is empty, or waits for a backoff, for responses or for room in the window.
    Wait,
    /// No primary can take it now. What is in it will be carried to a new one.
    AwaitPrimary,
    Retire,
    AppendLocally,
    SendFirst {
        to: NodeId,
    },
}

impl Queued {
    pub(super) fn new(now: Instant, order: u64, request: PendingAppend) -> Self {
        Self { order, deadline: now.plus(QUEUE_TIMEOUT), request }
    }

    /// A part of this sub-batch, with the same place in the order.
    pub(super) fn with_records(&self, records: Records) -> Self {
        Self { request: PendingAppend { records, ..self.request }, ..*self }
    }

    pub(super) fn complete(
        self,
        ctx: &mut Context,
        admission: &mut Admission,
        result: Result<Appended, Error>,
    ) {
        admission.complete_sub_batch(ctx, self.request.requester, self.bytes(), result);
    }

    fn bytes(&self) -> usize {
        self.request.records.uncompressed_len()
    }
}

/// Order keys grow in both directions from this value.
const ORDER_ORIGIN: u64 = u64::MAX / 2;

impl Forwarders {
    pub(super) fn has_records_of(&self, topic: types::TopicId) -> bool {
        self.ranges
            .range(super::topic_ranges(topic))
            .any(|(_, forwarder)| !forwarder.queue.is_empty() || !forwarder.sent.is_empty())
    }

    /// Milliseconds by which this node's clock was recently found to be ahead of a primary's.
    pub(super) fn clock_ahead(&self, now: Instant) -> u64 {
        let ttl = Duration::from_millis(limits::CLOCK_CORRECTION_TTL_MS);
        self.clock_skew.filter(|(at, _)| now.since(*at) < ttl).map_or(0, |(_, by_ms)| by_ms)
    }

    fn record_clock_skew(&mut self, now: Instant, by_ms: u64) {
        self.clock_skew = Some((now, by_ms.max(self.clock_ahead(now))));
    }

    fn range_mut(&mut self, id: RangeId) -> &mut Forwarder {
        self.ranges.get_mut(&id).expect("a range with sub-batches has a forwarder")
    }

    /// The topic's ranges that have a forwarder.
    pub(super) fn ranges_of(&self, topic: TopicId) -> impl Iterator<Item = RangeId> {
        self.ranges.range(topic_ranges(topic)).map(|(id, _)| *id)
    }

    /// Cancels the backoffs after an event that may unblock the queues.
    pub(super) fn retry_soon(&mut self, rt: &mut Runtime) {
        self.retry_within(rt, Duration::ZERO);
        for id in &self.waiting {
            if let Some(forwarder) = self.ranges.get_mut(id) {
                forwarder.resume_at = rt.now;
            }
        }
    }

    /// The numbers of queued and sent sub-batches for a range, or `None` if it has no forwarder.
    pub(super) fn queue_depths(&self, id: RangeId) -> Option<(usize, usize)> {
        self.ranges.get(&id).map(|forwarder| (forwarder.queue.len(), forwarder.sent.len()))
    }

    fn retry_within(&self, rt: &mut Runtime, delay: Duration) {
        if !self.waiting.is_empty() {
            rt.timers.set_earliest(WriteTimer::Forward, rt.now.plus(delay));
        }
    }

    /// The order key for a newly accepted sub-batch, which sorts after all others.
    pub(super) fn next_order(&mut self) -> u64 {
        self.accepted += 1;
        ORDER_ORIGIN + self.accepted
    }

    /// Order keys for `count` sub-batches taken back from a local range. They sort before all others, because
    /// anything queued here for the same keys was accepted later.
    pub(super) fn reserve_front_orders(&mut self, count: usize) -> std::ops::Range<u64> {
        let end = ORDER_ORIGIN - self.requeued;
        self.requeued += count as u64;
        ORDER_ORIGIN - self.requeued..end
    }

    pub(super) fn insert(&mut self, id: RangeId, queued: Queued) {
        let forwarder = self.ranges.entry(id).or_default();
        let index = forwarder.queue.partition_point(|other| other.order < queued.order);
        forwarder.queue.insert(index, queued);
        self.waiting.insert(id);
    }

    fn remove(&mut self, id: RangeId) -> VecDeque<Queued> {
        self.waiting.remove(&id);
        let Some(forwarder) = self.ranges.remove(&id) else { return VecDeque::new() };
        assert!(forwarder.sent.is_empty(), "a queue moves on only after all that was sent has an outcome");
        forwarder.queue
    }

    /// Removes an idle forwarder, and returns what may go on of its queue.
    fn release(&mut self, ctx: &mut Context, admission: &mut Admission, id: RangeId) -> VecDeque<Queued> {
        let wanted = self.range_mut(id).take_wanted(ctx, admission, id);
        self.remove(id);
        wanted
    }

    fn can_send(&self, id: RangeId, to: NodeId, bytes: usize) -> bool {
        let forwarder = &self.ranges[&id];
        let sub_batches = forwarder.sent.len();
        let range_bytes = forwarder.sent_bytes;
        let load = self.loads.get(&to).copied().unwrap_or_default();
        // Send only one RPC until the target has accepted something, because a new primary often refuses the first.
        // Before machine version 6 it could then accept the second, which rules out retrying the first. Within one
        // RPC, nothing is accepted after a refusal.
        let oldest_rpc = forwarder.sent.front().map(|sent| sent.rpc);
        let window_open = forwarder.last_stored.is_some() || oldest_rpc == self.joinable_rpc(id, to, bytes);
        probe!(
            "write: a second RPC waits until the primary has stored something",
            !window_open && sub_batches > 0
        );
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
    fn stage(&mut self, now: Instant, version: Version, id: RangeId, to: NodeId, rpc: RpcId) {
        let forwarder = self.range_mut(id);
        if !forwarder.sent.is_empty() {
            assert_eq!(
                forwarder.target,
                Some(to),
                "a range's sub-batches are in flight to one node at a time"
            );
            assert!(!forwarder.refused, "nothing is sent while a refused sub-batch awaits its retry");
        }
        let queued = forwarder.queue.pop_front().expect("a sub-batch is queued");
        let bytes = queued.bytes();
        let send_by = queued.request.receipt.map(|_| now.plus(PAUSE_THRESHOLD));
        let Records { records, encoding, count, crc, sequence, user, transaction, import, acks, .. } =
            queued.request.records.clone();
        let is_pipelined = !forwarder.sent.is_empty() && version >= Version::RELEASE_0_6;
        if forwarder.target != Some(to) {
            forwarder.last_stored = None;
        }
        forwarder.target = Some(to);
        forwarder.sent_bytes += bytes;
        forwarder.last_number += 1;
        forwarder.sent.push_back(Sent { number: forwarder.last_number, rpc, refused: false, queued });
        if forwarder.queue.is_empty() {
            self.waiting.remove(&id);
        }
        let load = self.loads.entry(to).or_default();
        load.sub_batches += 1;
        load.bytes += bytes;
        let new = || OutgoingRpc { to, rpc, sub_batches: Vec::new(), bytes: 0, send_by: None };
        let outgoing = self.outgoing.entry(id).or_insert_with(new);
        assert!(outgoing.to == to && outgoing.rpc == rpc, "a range stages one RPC at a time");
        outgoing.sub_batches.push(primary::SubBatch {
            count,
            crc,
            records: records.into(),
            encoding,
            sequence,
            user,
            transaction,
            import,
            acks,
            is_pipelined,
        });
        outgoing.bytes += bytes;
        outgoing.send_by = outgoing.send_by.or(send_by);
    }

    /// Releases the next sub-batch of `rpc` and returns its index in `sent`.
    fn complete_next(&mut self, id: RangeId, rpc: RpcId) -> Option<usize> {
        let forwarder = self.ranges.get(&id)?;
        let index = forwarder.sent.iter().position(|sent| sent.rpc == rpc && !sent.refused)?;
        let bytes = forwarder.sent[index].queued.bytes();
        if let Some(to) = forwarder.target
            && let Some(load) = self.loads.get_mut(&to)
        {
            load.sub_batches -= 1;
            load.bytes -= bytes;
            if load.sub_batches == 0 {
                assert_eq!(load.bytes, 0, "a peer without sub-batches in flight has no load");
                self.loads.remove(&to);
            }
        }
        Some(index)
    }

    /// Removes the queued sub-batches for whose range and deadline `is_due` holds.
    fn take_due(&mut self, mut is_due: impl FnMut(RangeId, Instant) -> bool) -> Vec<Queued> {
        let mut due = Vec::new();
        let ids: Vec<RangeId> = self.waiting.iter().copied().collect();
        for id in ids {
            let forwarder = self.range_mut(id);
            for queued in std::mem::take(&mut forwarder.queue) {
                if is_due(id, queued.deadline) { due.push(queued) } else { forwarder.queue.push_back(queued) }
            }
            self.prune(id);
        }
        due
    }
}

impl Forwarder {
    /// Takes time in proportion to the window.
    #[cfg(any(test, feature = "test-hooks"))]
    fn check_invariants(&self) {
        let bytes: usize = self.sent.iter().map(|sent| sent.queued.bytes()).sum();
        assert_eq!(self.sent_bytes, bytes, "the window counts exactly the sub-batches in flight");
        assert!(
            self.sent.iter().is_sorted_by_key(|sent| sent.number),
            "sub-batches stay in the order of their sends"
        );
        for sent in self.sent.iter().filter(|sent| sent.refused) {
            assert!(self.refused, "a refusal stops the pipeline");
            assert!(
                self.last_stored < Some(sent.number),
                "no sub-batch is retried after a later one may be stored"
            );
        }
    }

    /// Handles the outcome of the sub-batch at `index` in `sent`.
    fn on_outcome(&mut self, ctx: &mut Context, admission: &mut Admission, index: usize, outcome: &Outcome) {
        let sent = &mut self.sent[index];
        assert!(!sent.refused, "each send has one outcome");
        let result = match *outcome {
            Outcome::Stored { count, .. } if count != sent.queued.request.records.count => {
                Err(Error::Storage)
            }
            Outcome::Stored { count, ref batches } => Ok(Appended { count, batches: batches.clone() }),
            Outcome::Unknown(UnknownOutcome::Storage) => Err(Error::Storage),
            Outcome::Unknown(UnknownOutcome::Timeout) => Err(Error::Timeout),
            Outcome::Unknown(UnknownOutcome::NotEnoughReplicas) => Err(Error::NotEnoughReplicasAfterAppend),
            Outcome::NotStored(refusal) => Err(match refusal {
                Refusal::NotEnoughReplicas => Error::NotEnoughReplicas,
                Refusal::Overloaded => Error::Overloaded,
                Refusal::TableFull => Error::TableFull,
                Refusal::ProducerForgotten => Error::ProducerForgotten,
                Refusal::ClockAhead { now_ms } => Error::ClockAhead(now_ms),
                Refusal::OutOfOrder => Error::OutOfOrder,
                Refusal::WrongSequence => Error::WrongSequence,
                Refusal::Transaction(refusal) => Error::Transaction(refusal),
                Refusal::Fenced => Error::Fenced,
                Refusal::InsufficientDomains => Error::InsufficientDomains,
                _ if self.last_stored > Some(sent.number) => Error::Unavailable,
                Refusal::NotPrimary { .. }
                | Refusal::Sealed
                | Refusal::NoSuchTopic
                | Refusal::Unroutable
                | Refusal::Unavailable => {
                    assert!(refusal.is_retried(), "the primary stores nothing that could overtake a retry");
                    sent.refused = true;
                    self.refused = true;
                    self.unrouted_at = Some(ctx.rt.now);
                    return;
                }
            }),
        };
        let number = sent.number;
        let queued = self.take_sent(index).expect("the index is in range");
        if !matches!(outcome, Outcome::NotStored(_)) {
            for earlier in self.mark_stored(number) {
                probe!("write: a refused sub-batch fails because a later one may be stored");
                earlier.complete(ctx, admission, Err(Error::Unavailable));
            }
        }
        queued.complete(ctx, admission, result);
    }

    /// Fails the first queued sub-batch if its client may have given it up. Returns whether it did.
    fn fail_first_if_abandoned(&mut self, ctx: &mut Context, admission: &mut Admission, id: RangeId) -> bool {
        let Some(first) = self.queue.front() else { return false };
        if !first.request.is_abandoned(&mut ctx.rt, id, self.stage_of(first)) {
            return false;
        }
        let first = self.queue.pop_front().expect("the queue has a front");
        first.complete(ctx, admission, Err(Error::Unavailable));
        true
    }

    /// Takes the queue, and fails the sub-batches in it that their clients may have given up.
    fn take_wanted(&mut self, ctx: &mut Context, admission: &mut Admission, id: RangeId) -> VecDeque<Queued> {
        let mut wanted = VecDeque::new();
        while !self.queue.is_empty() {
            if !self.fail_first_if_abandoned(ctx, admission, id) {
                wanted.extend(self.queue.pop_front());
            }
        }
        wanted
    }

    fn stage_of(&self, queued: &Queued) -> Stage {
        let received_at = queued.request.receipt.map(Receipt::received_at);
        if received_at <= self.unrouted_at { Stage::Rerouting } else { Stage::Routing }
    }

    fn take_sent(&mut self, index: usize) -> Option<Queued> {
        let sent = self.sent.remove(index)?;
        self.sent_bytes -= sent.queued.bytes();
        Some(sent.queued)
    }

    /// Records that sub-batch `number` may be stored. Returns the earlier refused ones, which can no longer be
    /// retried in order.
    fn mark_stored(&mut self, number: u64) -> Vec<Queued> {
        self.last_stored = self.last_stored.max(Some(number));
        let mut overtaken = Vec::new();
        while let Some(index) = self.sent.iter().position(|sent| sent.refused && sent.number < number) {
            overtaken.extend(self.take_sent(index));
        }
        overtaken
    }

    /// The time since the target began to name another primary, which may be now.
    fn note_handover(&mut self, now: Instant, to: NodeId) -> Duration {
        let handover = self.handover.filter(|known| known.to == to).unwrap_or(Handover { to, since: now });
        self.handover = Some(handover);
        now.since(handover.since)
    }

    /// During a handover it starts short and doubles, because the target is usually one message behind.
    fn backoff(&self, now: Instant) -> Duration {
        match self.handover {
            Some(handover) => now.since(handover.since).clamp(HANDOVER_RETRY_MIN, RETRY_INTERVAL),
            None => RETRY_INTERVAL,
        }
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
        probe!("write: refused sub-batches are retried before queued ones", !self.queue.is_empty());
        while let Some(sent) = self.sent.pop_back() {
            self.queue.push_front(sent.queued);
        }
    }
}

impl Forwarders {
    /// Whether a new sub-batch for this range must queue after forwarded ones to preserve order.
    pub(super) fn must_queue(&mut self, meta: &Catalog, id: RangeId) -> bool {
        !self.ranges.is_empty() && (self.ranges.contains_key(&id) || self.has_retired(meta, id.topic))
    }

    /// Whether earlier sub-batches are still pending for a range of the topic that is no longer active.
    fn has_retired(&mut self, meta: &Catalog, topic: TopicId) -> bool {
        // Only active ranges get a forwarder. While a topic has any, only a split or merge retires one, and
        // both take a range number. An undelete voids what was found while the topic was closed.
        let row = meta.stored(topic);
        let next_seq = row.filter(|row| row.life.accepts_appends()).map(|row| row.next_range_seq);
        if self.retired.get(&topic).is_none_or(|(scanned_at, _)| *scanned_at != next_seq) {
            let retired = self.ranges_of(topic).filter(|id| !meta.is_range_active(*id)).collect();
            self.retired.insert(topic, (next_seq, retired));
        }
        self.retired[&topic].1.iter().any(|id| self.ranges.contains_key(id))
    }

    /// Sends a range's queue until it is empty or blocked, or returns it if it needs no forwarding.
    pub(super) fn drive(
        &mut self,
        ctx: &mut Context,
        ranges: &Ranges,
        admission: &mut Admission,
        id: RangeId,
    ) -> Option<Released> {
        loop {
            match self.next_step(ctx, ranges, id) {
                Step::Wait => return None,
                Step::AwaitPrimary => {
                    self.range_mut(id).unrouted_at = Some(ctx.rt.now);
                    ctx.await_failover(id, Waiter::Producer);
                    return None;
                }
                Step::Retire => return Some(Released::Retired(self.release(ctx, admission, id))),
                Step::AppendLocally => return Some(Released::Local(self.release(ctx, admission, id))),
                Step::SendFirst { to } => self.send_first(ctx, admission, id, to),
            }
        }
    }

    fn next_step(&mut self, ctx: &Context, ranges: &Ranges, id: RangeId) -> Step {
        let Some(forwarder) = self.ranges.get(&id) else { return Step::Wait };
        let Some(first) = forwarder.queue.front() else { return Step::Wait };
        let is_idle = forwarder.sent.is_empty();
        probe!("write: a refusal stops the pipeline", forwarder.refused && !is_idle);
        if forwarder.resume_at > ctx.rt.now || (forwarder.refused && !is_idle) {
            return Step::Wait;
        }
        if !ctx.meta.is_range_active(id) {
            // Requests in the local range are older, so they must reach its children first.
            let is_handed_back = ranges.get(id).is_none_or(|range| range.waiting.is_empty());
            probe!("write: a retired range's queue waits for its forwarded sub-batches", !is_idle);
            return if is_idle && is_handed_back { Step::Retire } else { Step::Wait };
        }
        let bytes = first.bytes();
        let target = forwarder.target;
        let to = match ranges.primary_of(ctx, id) {
            _ if self.has_retired(&ctx.meta, id.topic) => {
                probe!("write: a child's queue waits for a parent's sub-batches");
                return Step::Wait;
            }
            PrimaryLocation::Local if is_idle => return Step::AppendLocally,
            PrimaryLocation::Remote(node) if is_idle || target == Some(node) => node,
            PrimaryLocation::Local | PrimaryLocation::Remote(_) => {
                probe!("write: a queue waits for the previous primary's responses");
                return Step::AwaitPrimary;
            }
            PrimaryLocation::Unavailable => return Step::AwaitPrimary,
        };
        if !ctx.rt.liveness.is_up(to) {
            return Step::AwaitPrimary;
        }
        if self.can_send(id, to, bytes) { Step::SendFirst { to } } else { Step::Wait }
    }

    /// Stages the first queued sub-batch for `to`, or fails it if it is abandoned or too large.
    fn send_first(&mut self, ctx: &mut Context, admission: &mut Admission, id: RangeId, to: NodeId) {
        let forwarder = self.range_mut(id);
        if forwarder.fail_first_if_abandoned(ctx, admission, id) {
            self.prune(id);
            return;
        }
        let first = forwarder.queue.front().expect("a sub-batch is queued");
        let bytes = first.bytes();
        let requester = first.request.requester;
        if bytes > limits::REPLICA_FRAME_BYTES_MAX {
            let too_large = forwarder.queue.pop_front().expect("a sub-batch is queued");
            too_large.complete(ctx, admission, Err(Error::TooLarge));
            self.prune(id);
            return;
        }
        let rpc = match self.joinable_rpc(id, to, bytes) {
            Some(rpc) => rpc,
            None => self.start_rpc(&mut ctx.rt, id, to),
        };
        self.stage(ctx.rt.now, ctx.meta.cluster().version(), id, to, rpc);
        ctx.rt.trace(|| TraceEvent::Forwarded { requester, rpc });
    }

    /// Sends the range's staged RPC, if it has one, and registers the next.
    fn start_rpc(&mut self, rt: &mut Runtime, id: RangeId, to: NodeId) -> RpcId {
        if let Some(staged) = self.outgoing.remove_entry(&id) {
            rt.out.push(send_request(staged));
        }
        rt.rpcs.register(to, WriteRpc(id).into())
    }

    /// Fails the queue of a stuck range, after [`drive`](Self::drive) has sent none of it.
    pub(super) fn refuse_if_stuck(
        &mut self,
        ctx: &mut Context,
        ranges: &Ranges,
        admission: &mut Admission,
        id: RangeId,
    ) {
        // The primary may reach replicas that this node does not, so its answer decides.
        let is_blocked = self.ranges.get(&id).is_some_and(|forwarder| forwarder.sent.is_empty());
        if !is_blocked || !self.stuck.is_stuck(ctx, ranges, id) {
            return;
        }
        self.stuck.on_refusal(ctx.rt.now, id);
        for queued in self.remove(id) {
            queued.complete(ctx, admission, Err(Error::Unavailable));
        }
    }

    /// Sends all staged RPCs, and schedules a retry for what is still queued.
    pub(super) fn flush(&mut self, rt: &mut Runtime) {
        while let Some(outgoing) = self.outgoing.pop_first() {
            rt.out.push(send_request(outgoing));
        }
        self.retired.clear();
        self.retry_within(rt, RETRY_INTERVAL);
    }

    /// Completes the sub-batches of an RPC, or marks them for a retry.
    pub(super) fn on_response(
        &mut self,
        ctx: &mut Context,
        admission: &mut Admission,
        id: RangeId,
        rpc: RpcId,
        response: Option<Message>,
    ) {
        // A disconnect also fails an RPC that is still staged.
        if self.outgoing.get(&id).is_some_and(|outgoing| outgoing.rpc == rpc) {
            probe!("write: an RPC fails before it is sent");
            self.outgoing.remove(&id);
        }
        probe!("write: forwarded sub-batches get no response", response.is_none());
        let outcomes =
            if let Some(Message::AppendReply(AppendReply(all))) = response { all } else { Vec::new() };
        let mut outcomes = outcomes.into_iter();
        while let Some(index) = self.complete_next(id, rpc) {
            let outcome = outcomes.next().unwrap_or(Outcome::Unknown(UnknownOutcome::Timeout));
            self.learn_from(ctx, id, &outcome);
            self.range_mut(id).on_outcome(ctx, admission, index, &outcome);
        }
        let backoff = self.range_mut(id).backoff(ctx.rt.now);
        self.range_mut(id).requeue_refused(ctx.rt.now.plus(backoff));
        if self.prune(id) {
            // Sub-batches for this range's children may now be sent.
            self.retry_soon(&mut ctx.rt);
        }
        self.retry_within(&mut ctx.rt, backoff);
    }

    /// Ends the backoff after a refusal if the range has moved on from the node that refused.
    pub(super) fn resume_if_moved(&mut self, ctx: &Context, ranges: &Ranges, id: RangeId) {
        let Some(forwarder) = self.ranges.get_mut(&id) else { return };
        if forwarder.resume_at > ctx.rt.now
            && forwarder.target.map(PrimaryLocation::Remote) != Some(ranges.primary_of(ctx, id))
        {
            forwarder.resume_at = ctx.rt.now;
        }
    }

    /// Notes what an outcome reveals about the range, the local clock or the target.
    fn learn_from(&mut self, ctx: &mut Context, id: RangeId, outcome: &Outcome) {
        match *outcome {
            Outcome::Stored { .. } => {
                self.stuck.on_progress(id);
                self.range_mut(id).handover = None;
            }
            Outcome::NotStored(Refusal::ClockAhead { now_ms }) => {
                self.record_clock_skew(ctx.rt.now, ctx.rt.wall.0.saturating_sub(now_ms));
            }
            Outcome::NotStored(Refusal::NotPrimary { hint })
                if ctx.meta.state_for(id.topic).active_segment(id).is_none() =>
            {
                let target = self.ranges[&id].target.expect("a sent sub-batch has a target");
                // It is no candidate anyway, and avoiding it would cost new segments a replica.
                if placement::should_hand_over(ctx, id.topic, target) {
                    return;
                }
                let is_automatic = assignments::automatic(&ctx.meta, id).is_some();
                // A refusal for a vnode without a quorum says nothing about the target's other topics.
                let is_in_doubt = ctx.raft.is_topic_in_doubt(&ctx.meta, id.topic);
                if is_automatic && is_in_doubt {
                    return;
                }
                if hint.is_none() {
                    placement::avoid_not_serving(ctx, target);
                    return;
                }
                // The target is probably healthy, and one of the two nodes about to learn more.
                let is_assigned = is_automatic || assignments::in_force(&ctx.meta, id).is_some();
                if is_assigned && self.range_mut(id).note_handover(ctx.rt.now, target) < HANDOVER_WAIT_MAX {
                    return;
                }
                if is_automatic {
                    placement::avoid_not_serving(ctx, target);
                } else if !is_in_doubt {
                    placement::avoid(ctx, target);
                }
            }
            _ => {}
        }
    }

    /// Keeps the `waiting` set up to date. Drops the forwarder and returns `true` if it is empty.
    fn prune(&mut self, id: RangeId) -> bool {
        let forwarder = &self.ranges[&id];
        #[cfg(any(test, feature = "test-hooks"))]
        forwarder.check_invariants();
        if !forwarder.queue.is_empty() {
            self.waiting.insert(id);
            return false;
        }
        self.waiting.remove(&id);
        let is_empty = forwarder.sent.is_empty();
        if is_empty {
            self.ranges.remove(&id);
        }
        is_empty
    }

    /// Fails the sub-batches that have been queued for too long, and returns the ranges that still have some.
    pub(super) fn expire(&mut self, ctx: &mut Context, admission: &mut Admission) -> Vec<RangeId> {
        let Context { rt, meta, raft, barriers, follower, .. } = ctx;
        let now = rt.now;
        let full_wait_max = rt.space.full_wait_max();
        let is_cut_off = rt.liveness.is_cut_off(now);
        for id in &self.waiting {
            if self.ranges[id].queue.front().is_some_and(|oldest| oldest.deadline <= now) {
                self.stuck.on_timeout(now, *id);
            }
        }
        let is_due = |id: RangeId, deadline: Instant| {
            let Some(vnode) = meta.owner_of(id.topic) else { return deadline <= now };
            let waited = now.plus(QUEUE_TIMEOUT).since(deadline);
            if waited >= ISOLATED_QUEUE_TIMEOUT {
                barriers.probe_quorum(rt, meta, raft, vnode);
            }
            deadline <= now
                || is_cut_off
                || full_wait_max.is_some_and(|max| waited >= max)
                || waited >= ISOLATED_QUEUE_TIMEOUT && follower.is_isolated_from(vnode)
                || waited >= NO_QUORUM_QUEUE_TIMEOUT && raft.lacks_quorum(vnode)
        };
        for queued in self.take_due(is_due) {
            queued.complete(ctx, admission, Err(Error::Unavailable));
        }
        self.waiting.iter().copied().collect()
    }
}

fn send_request((range, outgoing): (RangeId, OutgoingRpc)) -> Action {
    let OutgoingRpc { to, rpc, sub_batches, send_by, .. } = outgoing;
    Action::SendRequest {
        to,
        rpc,
        message: Message::Append(Append { range, sub_batches }),
        timeout: RPC_TIMEOUT,
        send_by,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
