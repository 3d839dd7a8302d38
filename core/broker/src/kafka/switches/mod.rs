//! Keeps the order of a producer without idempotence that switches to another broker while batches are in flight.
//!
//! Such a batch does not say who sent it. So a connection's first batch for a range waits behind a *barrier*: every
//! other node confirms that the batches which it had received by then have their results.
//!
//! - A connection's batches for a range leave in the order of their arrival. Other connections do not wait for them.
//! - Every node that begins to get a range's batches tells the others by its barrier. A node that has found no other
//!   therefore needs no barrier until it has answered one. That barrier can be slower than the producer's next batch,
//!   so while clients may still know another leader, each connection needs one of its own.
//! - A barrier waits for batches behind other barriers only if those have a lower rank, so there is no cycle.
//! - A batch that cannot wait any longer is refused. It goes on unconfirmed only if a node is gone, or in the
//!   cases below.
//! - Only the connections of a barrier's own user can hold it up, and for [`BARRIER_TIME_MAX`] at most. Beyond
//!   [`BARRIERS_MAX`], it first waits for its turn behind those of all users.
//!
//! ```text
//! producer ── b1 ──▶ A
//! producer ── b2 ──────────────────▶ B     holds b2
//!                    A ◀─ barrier ── B
//!                    A ───── b1 ───▶ B     stores b1
//!                    A ◀── result ── B
//!                    A ─── answer ─▶ B     stores b2
//! ```
//!
//! librdkafka, Java and KafkaJS switch without waiting for their batches in flight, whenever they refresh their
//! metadata. So it would not help to name the new leader later.
//!
//! A allows `b1` a moment to arrive, has its connections of that user *flush* their unread input, and waits for the
//! results of the range's batches. Two barriers could wait for each other's batches, so each has a rank, and waits only
//! for the batches behind lower ones. A leader's barriers rank highest, since producers switch to leaders. A connection
//! that is flushed reads beyond its limit of requests in flight, because those may be behind a barrier themselves.
//!
//! If the wait is long, B refuses the held batches with a retriable error, because a retry is visible and overtaking is
//! not. The barrier outlasts those refusals, so a retry waits only for what A had at the first attempt.
//!
//! No broker can keep the order if the network or the client holds `b1` back, if a failed batch is retried after a
//! later one, or if A and B cannot reach each other. Nor do the nodes wait in these cases, because that would stall
//! producers that have not switched:
//!
//! - `b1` stays unread for [`BARRIER_TIME_MAX`].
//! - `b1` is A's first batch for the range. It stays unread for over a second, because the user's memory is full of
//!   batches that a higher barrier holds.
//! - The producer follows a second move while its batches from before the first are unread or held.

mod questions;
mod settling;

use std::collections::VecDeque;
use std::time::Duration;

use metadata::machine::Version;
use peer::Message;
use peer::message::primary::{BarrierState, SwitchBarrier};
use types::collections::SortedMap;
use types::{Instant, NodeId, Offset, RangeId, UserTag, limits};

use self::questions::Question;
use super::produce::{BatchId, Held};
use crate::api::event::ConnectionId;
use crate::api::session::Session;
use crate::api::stats::SwitchStats;
use crate::arrival::Arrival;
use crate::context::Context;
use crate::runtime::InternalEvent;
use crate::runtime::abandonment::ROUTING_TIME_MAX;
use crate::runtime::tags::write::{SwitchRpc, SwitchTimer};
use crate::write::placement::preferred_primary;

/// How much later than a barrier an earlier batch may reach a node.
const GRACE: Duration = Duration::from_millis(50);
/// The writer refuses the batches that have waited for this long, so a silent node lets none of them overtake.
const RPC_TIMEOUT: Duration = ROUTING_TIME_MAX;
/// The default request timeout of Java and librdkafka. By then, a producer has given its earlier batches up.
const BARRIER_TIME_MAX: Duration = Duration::from_secs(30);
/// After this time without a batch, a range costs another barrier. It is twice the age at which Java and librdkafka
/// refresh their metadata, so by then every client has also heard of a move.
const RETENTION: Duration = Duration::from_secs(10 * 60);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// The barriers that a node asks about at once. Further ones wait for their turn.
const BARRIERS_MAX: usize = 4096;
const RANGES_PER_CLIENT_MAX: usize = limits::ACTIVE_RANGES_PER_TOPIC_MAX;

#[derive(Debug, Default)]
pub(crate) struct Switches {
    ranges: SortedMap<RangeId, Usage>,
    /// The connections that have sent such batches, or may be about to.
    clients: SortedMap<ConnectionId, Client>,
    /// The batches that are behind no barrier, and have no result yet.
    in_flight: SortedMap<BatchId, InFlight>,
    barriers: SortedMap<(ConnectionId, RangeId), Barrier>,
    /// Those that are beyond [`BARRIERS_MAX`], oldest first, with the nodes to ask.
    unsent: VecDeque<(SwitchRpc, Vec<NodeId>)>,
    /// The barriers of other nodes that this one has yet to answer.
    questions: Vec<Question>,
    last_step: Step,
    /// When a peer last connected. Its barriers may have been lost before.
    connected_at: Step,
    stats: SwitchStats,
}

/// What becomes of a new batch.
pub(super) enum Admission<'a> {
    Pass,
    /// It must be added to this queue.
    Hold(&'a mut Vec<Held>),
    Refuse,
}

/// The batches that leave a barrier, in order.
pub(super) struct Released {
    pub(super) batches: Vec<Held>,
    pub(super) is_refused: bool,
}

/// The batches that may be of one producer, and so have an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Flow {
    user: UserTag,
    range: RangeId,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    flow: Flow,
    /// When the node got the batch, or the first one behind the same barrier.
    received_at: Instant,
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
    tenure: Tenure,
}

/// A range's time under one leader, as far as this node has had batches in it.
#[derive(Clone, Copy, Debug)]
struct Tenure {
    leader: NodeId,
    since: Instant,
    first_step: Step,
}

#[derive(Debug, Default)]
struct Client {
    user: UserTag,
    has_sent: bool,
    /// The node has got all its batches that reached this machine before this time.
    read_before: Instant,
    /// Set while the node waits for the connection to say that of a later time.
    flushing_since: Option<Instant>,
    unanswered: usize,
    /// When a batch last came or got its result.
    active_at: Instant,
    /// Its next batch has reached this machine no earlier.
    arrived_at: Instant,
    passes: SortedMap<RangeId, Pass>,
}

/// A connection's last barrier for a range.
#[derive(Clone, Copy, Debug)]
struct Pass {
    started_at: Step,
    leadership: Leadership,
    /// Whether another node got the range's batches too, or did not say.
    is_shared: bool,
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
    message: SwitchBarrier,
    held_since: Instant,
    batches: Vec<Held>,
    unanswered: usize,
    is_confirmed: bool,
    /// Whether it has refused its batches. Later ones are then refused at once, or they would overtake the retries.
    is_overdue: bool,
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

impl Tenure {
    fn begin(ctx: &Context, range: RangeId, first_step: Step) -> Self {
        Self { leader: preferred_primary(ctx, range), since: ctx.rt.now, first_step }
    }
}

impl Flow {
    fn of(barrier: SwitchBarrier) -> Self {
        Self { user: barrier.user, range: barrier.range }
    }
}

impl Client {
    fn on_batch(&mut self, now: Instant, arrival: Arrival) {
        // Only the batch of a busy connection can have lain unread.
        let is_busy =
            self.unanswered > 0 || self.flushing_since.is_some() || now.since(self.active_at) < GRACE;
        let earliest = arrival.earliest.unwrap_or(arrival.received_at);
        self.arrived_at = self.arrived_at.max(if is_busy { earliest } else { arrival.received_at });
        self.read_before = self.read_before.max(earliest);
        self.active_at = now;
        self.unanswered += 1;
        self.has_sent = true;
    }
}

/// This node's own batches.
impl Switches {
    /// The connection has batches that this node has yet to get, so the barriers of other nodes must flush it.
    pub(crate) fn expect_batches(&mut self, ctx: &mut Context, connection: ConnectionId, user: UserTag) {
        let now = ctx.rt.now;
        self.clients.entry(connection).or_insert_with(|| {
            ctx.rt.timers.set_earliest(SwitchTimer::Expire, now.plus(EXPIRY_INTERVAL));
            Client { user, active_at: now, ..Client::default() }
        });
    }

    /// Takes each valid batch without a sequence number.
    pub(super) fn on_batch(
        &mut self,
        ctx: &mut Context,
        id: BatchId,
        session: &Session,
        range: RangeId,
        arrival: Arrival,
    ) -> Admission<'_> {
        if ctx.meta.cluster().version() < Version::RELEASE_0_6 {
            return Admission::Pass;
        }
        let connection = id.0.connection;
        let key = (connection, range);
        let new_client = || Client { user: UserTag::of(&session.user), ..Client::default() };
        let client = self.clients.entry(connection).or_insert_with(new_client);
        client.on_batch(ctx.rt.now, arrival);
        let flow = Flow { user: client.user, range };
        let may_have_switched = self.may_have_switched(ctx, connection, range);
        self.note_use(ctx, range);
        if may_have_switched && !self.barriers.contains_key(&key) {
            self.start_barrier(ctx, connection, flow);
        }
        let admission = match self.barriers.get_mut(&key) {
            None => Admission::Pass,
            Some(barrier) if barrier.is_overdue => {
                self.stats.refused_batches += 1;
                Admission::Refuse
            }
            Some(barrier) => return Admission::Hold(&mut barrier.batches),
        };
        self.in_flight.insert(id, InFlight { flow, received_at: ctx.rt.now });
        admission
    }

    /// Whether the connection's producer may have sent the range's previous batch to another node.
    fn may_have_switched(&self, ctx: &Context, connection: ConnectionId, range: RangeId) -> bool {
        let Some(usage) = self.ranges.get(&range) else { return true };
        let client = &self.clients[&connection];
        let asked_at = usage.asked_at.filter(|(time, _)| *time <= client.arrived_at);
        let shared_at = asked_at.map_or(usage.shared_at, |(_, step)| step).max(self.connected_at);
        if usage.alone_at > shared_at {
            let Tenure { since, first_step, .. } = usage.tenure;
            let has_passed = || client.passes.get(&range).is_some_and(|pass| pass.started_at > first_step);
            return ctx.rt.now.since(since) < RETENTION && !has_passed();
        }
        let Some(pass) = client.passes.get(&range).filter(|pass| pass.is_shared) else { return true };
        // A producer comes back only after a move. Without that condition, two that stay on different nodes would
        // cause each other's barriers forever.
        pass.started_at < shared_at && pass.leadership != Leadership::of(ctx, range)
    }

    fn note_use(&mut self, ctx: &mut Context, range: RangeId) {
        let now = ctx.rt.now;
        let usage = self.ranges.entry(range).or_insert_with(|| {
            ctx.rt.timers.set_earliest(SwitchTimer::Expire, now.plus(EXPIRY_INTERVAL));
            let step = self.last_step.advance();
            let tenure = Tenure::begin(ctx, range, step);
            Usage { used_at: now, shared_at: step, asked_at: None, alone_at: Step::default(), tenure }
        });
        usage.used_at = now;
    }

    fn start_barrier(&mut self, ctx: &mut Context, connection: ConnectionId, Flow { user, range }: Flow) {
        let local = ctx.rt.config.node;
        let leadership = Leadership::of(ctx, range);
        let pass = Pass { started_at: self.last_step.advance(), leadership, is_shared: false };
        let message = SwitchBarrier { range, started_at: ctx.rt.wall, user };
        let nodes = ctx.meta.cluster().nodes().map(|(node, _)| node);
        let peers: Vec<NodeId> =
            nodes.filter(|node| *node != local && ctx.rt.liveness.is_up(*node)).collect();
        if peers.is_empty() {
            return self.note_pass(connection, range, pass);
        }
        let barrier = Barrier {
            pass,
            message,
            held_since: ctx.rt.now,
            batches: Vec::new(),
            unanswered: peers.len(),
            is_confirmed: true,
            is_overdue: false,
        };
        self.barriers.insert((connection, range), barrier);
        self.unsent.push_back((SwitchRpc { connection, range }, peers));
        self.send_barriers(ctx);
    }

    fn send_barriers(&mut self, ctx: &mut Context) {
        while self.barriers.len() - self.unsent.len() < BARRIERS_MAX
            && let Some((rpc, peers)) = self.unsent.pop_front()
        {
            let message = self.barriers[&(rpc.connection, rpc.range)].message;
            for peer in peers {
                ctx.rt.call(peer, rpc, Message::SwitchBarrier(message), RPC_TIMEOUT);
            }
        }
    }

    fn note_pass(&mut self, connection: ConnectionId, range: RangeId, pass: Pass) {
        if let Some(usage) = self.ranges.get_mut(&range).filter(|_| !pass.is_shared) {
            usage.alone_at = usage.alone_at.max(pass.started_at);
        }
        if let Some(client) = self.clients.get_mut(&connection) {
            if client.passes.len() >= RANGES_PER_CLIENT_MAX {
                client.passes.pop_first();
            }
            client.passes.insert(range, pass);
        }
    }

    /// Takes `node`'s answer to a barrier. `response` is `None` if the RPC failed.
    pub(super) fn on_answer(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        rpc: SwitchRpc,
        response: Option<&Message>,
    ) -> Option<Released> {
        let key = (rpc.connection, rpc.range);
        let barrier = self.barriers.get_mut(&key).expect("a barrier stays until its last answer");
        let state = match response {
            Some(Message::SwitchBarrierReply(state)) => *state,
            _ => BarrierState::Unconfirmed,
        };
        let waited = ctx.rt.now.since(barrier.held_since);
        if state == BarrierState::Waiting && waited < BARRIER_TIME_MAX {
            ctx.rt.call(node, rpc, Message::SwitchBarrier(barrier.message), RPC_TIMEOUT);
            barrier.is_overdue = waited >= ROUTING_TIME_MAX;
        } else {
            barrier.pass.is_shared |= state != BarrierState::Unused;
            barrier.is_confirmed &= matches!(state, BarrierState::Unused | BarrierState::Clear);
            barrier.unanswered -= 1;
        }
        let is_refused = barrier.unanswered > 0;
        if is_refused && !barrier.is_overdue {
            return None;
        }
        let batches = std::mem::take(&mut barrier.batches);
        let in_flight = InFlight { flow: Flow::of(barrier.message), received_at: barrier.held_since };
        self.in_flight.extend(batches.iter().map(|batch| (batch.id, in_flight)));
        if is_refused {
            self.stats.refused_batches += batches.len() as u64;
        } else {
            self.end_barrier(rpc, waited);
            self.send_barriers(ctx);
        }
        Some(Released { batches, is_refused })
    }

    fn end_barrier(&mut self, SwitchRpc { connection, range }: SwitchRpc, waited: Duration) {
        let barrier = self.barriers.remove(&(connection, range)).expect("it has just had its last answer");
        self.stats.confirmed += u64::from(barrier.is_confirmed);
        self.stats.unconfirmed += u64::from(!barrier.is_confirmed);
        self.stats.waited += waited;
        self.note_pass(connection, range, barrier.pass);
    }

    pub(crate) fn stats(&self) -> SwitchStats {
        self.stats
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

    pub(super) fn on_event(&mut self, ctx: &Context, event: &InternalEvent) {
        match event {
            InternalEvent::ClientDisconnected(connection) => drop(self.clients.remove(connection)),
            InternalEvent::SegmentSealed(segment) => self.on_sealed(ctx, segment.range),
            InternalEvent::PeerConnection { is_up: true, .. } => self.connected_at = self.last_step.advance(),
            _ => {}
        }
    }

    /// Every move of a range with an active segment seals that segment.
    fn on_sealed(&mut self, ctx: &Context, range: RangeId) {
        let Some(usage) = self.ranges.get_mut(&range).filter(|_| ctx.meta.is_range_active(range)) else {
            return;
        };
        if usage.tenure.leader != preferred_primary(ctx, range) {
            usage.tenure = Tenure::begin(ctx, range, self.last_step.advance());
        }
    }

    /// `oldest_login` is the arrival of the oldest login without SASL that is in progress.
    pub(crate) fn on_timer(&mut self, ctx: &mut Context, timer: SwitchTimer, oldest_login: Option<Instant>) {
        match timer {
            SwitchTimer::Answer => self.answer_due(ctx, oldest_login),
            SwitchTimer::Expire => self.expire(ctx),
        }
    }

    fn expire(&mut self, ctx: &mut Context) {
        let now = ctx.rt.now;
        self.ranges.retain(|_, usage| now.since(usage.used_at) < RETENTION);
        self.clients.retain(|_, client| {
            now.since(client.active_at) < if client.has_sent { RETENTION } else { BARRIER_TIME_MAX }
        });
        if !self.ranges.is_empty() || !self.clients.is_empty() {
            ctx.rt.after(EXPIRY_INTERVAL, SwitchTimer::Expire);
        }
    }
}
