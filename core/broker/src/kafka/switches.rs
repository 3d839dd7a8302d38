//! Keeps the order of a producer without idempotence that switches to another broker while batches are in flight.
//!
//! Such a batch does not say who sent it. So a connection's first batch for a range waits behind a *barrier*: every
//! other node confirms that the batches which it had received by then have their results.
//! `docs/internals/broker-switches.md` has the reasoning, and what remains impossible.
//!
//! - A connection's batches for a range leave in the order of their arrival. Other connections do not wait for them.
//! - Every node that begins to get a range's batches tells the others by its barrier. A node that has found no other
//!   therefore needs no barrier until it has answered one.
//! - A barrier waits for batches behind other barriers only if those have a lower rank, so there is no cycle.
//! - No batch fails here. It goes on if a node does not answer in time, or if a table is full.

use std::time::Duration;

use metadata::machine::Version;
use peer::Message;
use peer::message::primary::SwitchBarrier;
use types::collections::{SharedSort, SortedMap};
use types::{Instant, NodeId, Offset, RangeId, WallTime, limits};

use super::produce::{BatchId, Held};
use crate::api::event::{CallId, ConnectionId};
use crate::arrival::Arrival;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::InternalEvent;
use crate::runtime::tags::write::{SwitchRpc, SwitchTimer};
use crate::write::placement::preferred_primary;

/// How much later than a barrier an earlier batch may reach a node. Also how long a connection must be idle to show
/// that it has no unread requests.
const GRACE: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Leaves a batch half of the time that it has to find a primary.
const ANSWER_DELAY_MAX: Duration = Duration::from_secs(2);
const RPC_TIMEOUT: Duration = Duration::from_millis(2500);
/// A node that has had no batch of a range for this long answers at once.
const IN_USE_TIME: Duration = Duration::from_secs(60);
/// After this time without a batch, a range costs another barrier.
const RETENTION: Duration = Duration::from_secs(10 * 60);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// The limit on this node's barriers, and that on the ones it has yet to answer.
const BARRIERS_MAX: usize = 4096;
const PASSES_PER_CLIENT_MAX: usize = limits::ACTIVE_RANGES_PER_TOPIC_MAX;

#[derive(Debug, Default)]
pub(crate) struct Switches {
    ranges: SortedMap<RangeId, Usage>,
    clients: SortedMap<ConnectionId, Client>,
    /// When the batches arrived that are behind no barrier, and have no result yet.
    in_flight: SortedMap<BatchId, Instant>,
    barriers: SortedMap<(ConnectionId, RangeId), Barrier>,
    /// The barriers of other nodes that this one has yet to answer.
    questions: Vec<Question>,
    last_step: Step,
    /// When a peer last connected. Its barriers may have been lost before.
    connected_at: Step,
}

/// Orders this node's barriers and answers, several of which can have the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Step(u64);

#[derive(Debug)]
struct Usage {
    used_at: Instant,
    /// When a producer may last have left for another node.
    shared_at: Step,
    /// The same for the first barrier that this node has yet to answer. That counts only for the batches that arrived
    /// after it, or the last ones of the producer that has left would start a barrier of their own.
    asked_at: Option<(Instant, Step)>,
    /// The start of the last barrier that found no other node in use.
    alone_at: Step,
}

#[derive(Debug, Default)]
struct Client {
    unanswered: usize,
    /// When a batch last came or got its result.
    active_at: Instant,
    /// Its next batch has reached this machine no earlier.
    arrived_at: Instant,
    /// Only for the ranges whose batches other nodes get too.
    passes: SortedMap<RangeId, Pass>,
}

/// A connection's last barrier for a range.
#[derive(Clone, Copy, Debug)]
struct Pass {
    started_at: Step,
    leadership: Leadership,
}

/// Changes with each move of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leadership {
    leader: NodeId,
    sealed_end: Option<Offset>,
}

#[derive(Debug)]
struct Barrier {
    pass: Pass,
    started_at: WallTime,
    /// When the first of `batches` arrived.
    arrived_at: Instant,
    batches: Vec<Held>,
    unanswered: usize,
    /// Whether another node gets the range's batches too, or has not said.
    is_shared: bool,
}

/// A barrier waits for the batches behind those of a lower rank. Producers switch to leaders, so theirs come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_leader: bool,
    started_at: WallTime,
    node: NodeId,
}

#[derive(Debug)]
struct Question {
    node: NodeId,
    call: CallId,
    barrier: SwitchBarrier,
    asked_at: Instant,
}

impl Step {
    fn advance(&mut self) -> Self {
        self.0 += 1;
        *self
    }
}

impl Leadership {
    fn of(ctx: &Context, range: RangeId) -> Self {
        let sealed_end = ctx.meta.state_for(range.topic).sealed_end_of(range);
        Self { leader: preferred_primary(ctx, range), sealed_end }
    }
}

impl Rank {
    /// By the present leader, because `node` may not have known of a move when it started the barrier.
    fn of(ctx: &Context, node: NodeId, SwitchBarrier { range, started_at }: SwitchBarrier) -> Self {
        let is_leader = ctx.meta.is_range_active(range) && preferred_primary(ctx, range) == node;
        Self { is_leader, started_at, node }
    }
}

impl Client {
    fn is_active(&self, now: Instant) -> bool {
        now.since(self.active_at) < GRACE
    }

    /// Returns when the batch arrived. Only that of a busy connection can have lain unread.
    fn on_batch(&mut self, now: Instant, arrival: Arrival) -> Instant {
        let is_busy = self.unanswered > 0 || self.is_active(now);
        let arrived_at = arrival.earliest.filter(|_| is_busy).unwrap_or(arrival.received_at);
        self.arrived_at = self.arrived_at.max(arrived_at);
        self.active_at = now;
        self.unanswered += 1;
        self.arrived_at
    }
}

/// This node's own batches.
impl Switches {
    /// Takes each valid batch without a sequence number. If that has to wait, returns the queue to add it to.
    pub(super) fn on_batch(
        &mut self,
        ctx: &mut Context,
        id: BatchId,
        range: RangeId,
        arrival: Arrival,
    ) -> Option<&mut Vec<Held>> {
        if ctx.meta.cluster().version() < Version::RELEASE_0_6 {
            return None;
        }
        let connection = id.0.connection;
        let key = (connection, range);
        let arrived_at = self.clients.entry(connection).or_default().on_batch(ctx.rt.now, arrival);
        let may_have_switched = self.may_have_switched(ctx, connection, range);
        self.note_use(ctx, range);
        if may_have_switched && !self.barriers.contains_key(&key) && self.barriers.len() < BARRIERS_MAX {
            self.start_barrier(ctx, key, arrived_at);
        }
        let barrier = self.barriers.get_mut(&key);
        if barrier.is_none() {
            self.in_flight.insert(id, arrived_at);
        }
        barrier.map(|barrier| &mut barrier.batches)
    }

    /// Whether the connection's producer may have sent the range's previous batch to another node.
    fn may_have_switched(&self, ctx: &Context, connection: ConnectionId, range: RangeId) -> bool {
        let Some(usage) = self.ranges.get(&range) else { return true };
        let client = &self.clients[&connection];
        let asked_at = usage.asked_at.filter(|(time, _)| *time <= client.arrived_at);
        let shared_at = asked_at.map_or(usage.shared_at, |(_, step)| step).max(self.connected_at);
        if usage.alone_at > shared_at {
            return false;
        }
        let Some(pass) = client.passes.get(&range) else { return true };
        // A producer comes back only after a move. Without that condition, two that stay on different nodes would
        // cause each other's barriers forever.
        pass.started_at < shared_at && pass.leadership != Leadership::of(ctx, range)
    }

    fn note_use(&mut self, ctx: &mut Context, range: RangeId) {
        let now = ctx.rt.now;
        let usage = self.ranges.entry(range).or_insert_with(|| {
            ctx.rt.timers.set_earliest(SwitchTimer::Expire, now.plus(EXPIRY_INTERVAL));
            Usage {
                used_at: now,
                shared_at: self.last_step.advance(),
                asked_at: None,
                alone_at: Step::default(),
            }
        });
        usage.used_at = now;
    }

    fn start_barrier(&mut self, ctx: &mut Context, key: (ConnectionId, RangeId), arrived_at: Instant) {
        let (connection, range) = key;
        let local = ctx.rt.config.node;
        let pass = Pass { started_at: self.last_step.advance(), leadership: Leadership::of(ctx, range) };
        let started_at = ctx.rt.wall;
        let nodes = ctx.meta.cluster().nodes().map(|(node, _)| node);
        let peers: Vec<NodeId> =
            nodes.filter(|node| *node != local && ctx.rt.liveness.is_up(*node)).collect();
        if peers.is_empty() {
            return self.note_alone(range, pass);
        }
        for peer in &peers {
            let message = Message::SwitchBarrier(SwitchBarrier { range, started_at });
            ctx.rt.call(*peer, SwitchRpc { connection, range }, message, RPC_TIMEOUT);
        }
        let unanswered = peers.len();
        let barrier =
            Barrier { pass, started_at, arrived_at, batches: Vec::new(), unanswered, is_shared: false };
        self.barriers.insert(key, barrier);
    }

    fn note_alone(&mut self, range: RangeId, pass: Pass) {
        if let Some(usage) = self.ranges.get_mut(&range) {
            usage.alone_at = usage.alone_at.max(pass.started_at);
        }
    }

    /// Returns the batches that may go on now, in order.
    pub(super) fn on_answer(&mut self, rpc: SwitchRpc, response: Option<&Message>) -> Vec<Held> {
        let SwitchRpc { connection, range } = rpc;
        let key = (connection, range);
        let barrier = self.barriers.get_mut(&key).expect("a barrier stays until its last answer");
        barrier.is_shared |= !matches!(response, Some(Message::SwitchBarrierReply { is_in_use: false }));
        barrier.unanswered -= 1;
        if barrier.unanswered > 0 {
            return Vec::new();
        }
        let barrier = self.barriers.remove(&key).expect("it was just found");
        if !barrier.is_shared {
            self.note_alone(range, barrier.pass);
        } else if let Some(client) = self.clients.get_mut(&connection) {
            if client.passes.len() >= PASSES_PER_CLIENT_MAX {
                client.passes.pop_first();
            }
            client.passes.insert(range, barrier.pass);
        }
        self.in_flight.extend(barrier.batches.iter().map(|batch| (batch.id, barrier.arrived_at)));
        barrier.batches
    }

    /// Takes every batch that has got its result.
    pub(super) fn on_result(&mut self, now: Instant, id: BatchId) {
        if self.in_flight.remove(&id).is_some()
            && let Some(client) = self.clients.get_mut(&id.0.connection)
        {
            client.unanswered = client.unanswered.saturating_sub(1);
            client.active_at = now;
        }
    }

    pub(super) fn on_event(&mut self, event: &InternalEvent) {
        match event {
            InternalEvent::ClientDisconnected(connection) => _ = self.clients.remove(connection),
            InternalEvent::PeerConnection { is_up: true, .. } => self.connected_at = self.last_step.advance(),
            _ => {}
        }
    }

    pub(crate) fn on_timer(&mut self, ctx: &mut Context, timer: SwitchTimer) {
        match timer {
            SwitchTimer::Answer => self.answer_due(ctx),
            SwitchTimer::Expire => self.expire(ctx),
        }
    }

    fn expire(&mut self, ctx: &mut Context) {
        let now = ctx.rt.now;
        self.ranges.retain(|_, usage| now.since(usage.used_at) < RETENTION);
        self.clients.retain(|_, client| now.since(client.active_at) < RETENTION);
        if !self.ranges.is_empty() || !self.clients.is_empty() {
            ctx.rt.after(EXPIRY_INTERVAL, SwitchTimer::Expire);
        }
    }
}

/// The barriers of other nodes.
impl Switches {
    pub(crate) fn on_barrier(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        call: CallId,
        barrier: SwitchBarrier,
    ) {
        let now = ctx.rt.now;
        let question = Question { node, call, barrier, asked_at: now };
        let usage = self.ranges.get_mut(&barrier.range);
        let Some(usage) = usage.filter(|usage| now.since(usage.used_at) < IN_USE_TIME) else {
            // The next batch here then starts a barrier, which the sender relies on.
            self.ranges.remove(&barrier.range);
            return ctx.rt.respond(node, call, Message::SwitchBarrierReply { is_in_use: false });
        };
        usage.asked_at.get_or_insert((now, self.last_step.advance()));
        if self.questions.len() >= BARRIERS_MAX {
            return self.answer(ctx, &question);
        }
        self.questions.push(question);
        ctx.rt.timers.set_earliest(SwitchTimer::Answer, now.plus(GRACE));
    }

    fn answer_due(&mut self, ctx: &mut Context) {
        let now = ctx.rt.now;
        let mut questions = Vec::new();
        for question in self.questions.drain(..) {
            questions.push((Rank::of(ctx, question.node, question.barrier), question));
        }
        questions.shared_sort_by_key(|(rank, _)| *rank);
        let mut held = Vec::new();
        for (&(_, range), barrier) in self.barriers.iter() {
            let own = SwitchBarrier { range, started_at: barrier.started_at };
            held.push((Rank::of(ctx, ctx.rt.config.node, own), barrier.arrived_at));
        }
        held.shared_sort_by_key(|(rank, _)| *rank);
        let mut held = held.into_iter().peekable();
        let mut finished_before = self.finished_before(now);
        for (rank, question) in questions {
            while let Some((_, arrived_at)) = held.next_if(|(own, _)| *own < rank) {
                finished_before = finished_before.min(arrived_at);
            }
            let is_clear = finished_before >= question.asked_at.plus(GRACE);
            if is_clear || now.since(question.asked_at) >= ANSWER_DELAY_MAX {
                probe!("kafka: a barrier has waited for a node's earlier batches", is_clear);
                self.answer(ctx, &question);
            } else {
                self.questions.push(question);
            }
        }
        if !self.questions.is_empty() {
            ctx.rt.after(POLL_INTERVAL, SwitchTimer::Answer);
        }
    }

    /// Every batch that arrived before this time has its result, or is behind a barrier.
    ///
    /// It covers all ranges, because a batch can lie unread behind those of any other.
    fn finished_before(&self, now: Instant) -> Instant {
        let unread =
            self.clients.values().filter(|client| client.is_active(now)).map(|client| client.arrived_at);
        self.in_flight.values().copied().chain(unread).fold(now, Instant::min)
    }

    fn answer(&mut self, ctx: &mut Context, question: &Question) {
        if let Some(usage) = self.ranges.get_mut(&question.barrier.range) {
            usage.shared_at = self.last_step.advance();
            usage.asked_at = None;
        }
        ctx.rt.respond(question.node, question.call, Message::SwitchBarrierReply { is_in_use: true });
    }
}
