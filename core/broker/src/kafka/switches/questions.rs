//! Answers the barriers of other nodes.
//!
//! An answer waits first until the user's connections have handed over what had arrived, and then for the results of
//! the range's batches. Meanwhile the sender hears once a second that the wait goes on, and asks again.

use std::time::Duration;

use peer::Message;
use peer::message::primary::{BarrierState, SwitchBarrier};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Instant, NodeId, RangeId, RangeSeq, TopicId, UserTag, VnodeId, WallTime};

use super::settling::{Settling, TURN};
use super::{BARRIER_TIME_MAX, BARRIERS_MAX, Barrier, Flow, GRACE, RPC_TIMEOUT, Switches};
use crate::api::action::Action;
use crate::api::event::{CallId, ConnectionId};
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::tags;
use crate::runtime::tags::write::SwitchTimer;
use crate::write::placement::preferred_primary;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How soon the sender hears that it has to wait. That tells a slow node from a dead one.
const ANSWER_DELAY_MAX: Duration = Duration::from_secs(1);
/// A connection with held batches counts as blocked by them once it has had no batch and no result for this long.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);
/// A node that has had no batch of a range for this long grants no [`GRACE`].
const IN_USE_TIME: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Question {
    node: NodeId,
    barrier: SwitchBarrier,
    /// `None` from an answer that says to wait until the sender asks again.
    call: Option<CallId>,
    /// When `call` last changed.
    called_at: Instant,
    /// The producer's earlier batches have reached this machine before this time.
    arrived_before: Instant,
    settling: Settling,
    /// `None` while they may still be unread.
    read: Option<Read>,
    metadata: Metadata,
}

/// Whether this node knows of every move that the producer knew of. Ranks depend on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metadata {
    Unchecked,
    /// A read barrier of this vnode has started since the question came.
    Refreshing(VnodeId),
    Fresh,
    /// The read barrier has failed, so the question waits for the batches behind all of this node's barriers.
    Doubtful,
}

/// The end of the wait for unread input.
#[derive(Clone, Copy, Debug)]
struct Read {
    at: Instant,
    /// `false` if a connection was given up.
    is_complete: bool,
}

/// A barrier waits for the batches behind those of a lower rank. Producers switch to leaders, so theirs come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_leader: bool,
    started_at: WallTime,
    node: NodeId,
}

/// The connections that may have earlier batches unread, by user. Those that are furthest behind come first.
type Lagging = SortedMap<UserTag, Vec<(Instant, ConnectionId)>>;

/// This node's batches of one flow that have no result.
#[derive(Default)]
struct Unfinished {
    /// When the node got the oldest one that is behind no barrier.
    oldest: Option<Instant>,
    /// The same for each barrier.
    held: Vec<(Rank, Instant)>,
}

impl Rank {
    /// By the present leader, because `node` may not have known of a move when it started the barrier.
    fn of(ctx: &Context, node: NodeId, SwitchBarrier { range, started_at, .. }: SwitchBarrier) -> Self {
        let is_leader = ctx.meta.is_range_active(range) && preferred_primary(ctx, range) == node;
        Self { is_leader, started_at, node }
    }

    fn of_own(ctx: &Context, barrier: &Barrier) -> Self {
        Self::of(ctx, ctx.rt.config.node, barrier.message)
    }
}

impl Question {
    /// Whether it waits for the input of the connections that the node knows by now.
    fn is_reading(&self, now: Instant) -> bool {
        self.read.is_none() && self.settling.is_over() && now >= self.arrived_before
    }

    /// Ranks matter only if this node holds batches of the flow behind a barrier of its own.
    fn awaits_metadata(&self, unfinished: &SortedMap<Flow, Unfinished>) -> bool {
        let has_barrier = unfinished.get(&Flow::of(self.barrier)).is_some_and(|it| !it.held.is_empty());
        has_barrier && matches!(self.metadata, Metadata::Unchecked | Metadata::Refreshing(_))
    }

    fn refreshed_vnode(&self) -> Option<VnodeId> {
        if let Metadata::Refreshing(vnode) = self.metadata { Some(vnode) } else { None }
    }
}

impl Unfinished {
    fn holds_up(&self, rank: Rank, read: Read) -> bool {
        self.oldest.is_some_and(|received_at| received_at <= read.at)
            || self.held.iter().any(|(own, held_since)| *own < rank && *held_since <= read.at)
    }
}

impl Switches {
    pub(crate) fn on_barrier(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        call: CallId,
        barrier: SwitchBarrier,
    ) {
        let now = ctx.rt.now;
        let is_repeated = |it: &&mut Question| it.call.is_none() && it.node == node && it.barrier == barrier;
        if let Some(question) = self.questions.iter_mut().find(is_repeated) {
            question.call = Some(call);
            question.called_at = now;
            return;
        }
        let mut arrived_before = now;
        let usage = self.ranges.get_mut(&barrier.range);
        if let Some(usage) = usage.filter(|usage| now.since(usage.used_at) < IN_USE_TIME) {
            usage.asked_at.get_or_insert((now, self.last_step.advance()));
            arrived_before = now.plus(GRACE);
        } else {
            // The next batch here then starts a barrier, which the sender relies on.
            self.ranges.remove(&barrier.range);
        }
        let question = Question {
            node,
            barrier,
            call: Some(call),
            called_at: now,
            arrived_before,
            settling: Settling::new(now),
            read: None,
            metadata: Metadata::Unchecked,
        };
        // Only the barriers that their senders have given up can fill the table.
        if self.questions.len() >= BARRIERS_MAX * ctx.meta.cluster().nodes().count() {
            return self.finish(ctx, &question, BarrierState::Waiting);
        }
        self.questions.push(question);
        ctx.rt.timers.set_earliest(SwitchTimer::Answer, now.plus(TURN));
    }

    /// The node has all the batches that reached this machine over `connection` before that time. With `None`,
    /// some of them still wait for metadata, and the connection is asked again.
    pub(crate) fn on_flushed(&mut self, connection: ConnectionId, before: Option<Instant>) {
        if let Some(client) = self.clients.get_mut(&connection) {
            client.read_before = client.read_before.max(before.unwrap_or_default());
            client.flushing_since = None;
        }
    }

    pub(super) fn answer_due(&mut self, ctx: &mut Context, oldest_login: Option<Instant>) {
        let now = ctx.rt.now;
        for question in &mut self.questions {
            question.settling.take_turn(now, oldest_login);
        }
        let lagging = self.flush_connections(ctx);
        let unfinished = self.unfinished(ctx);
        self.refresh_metadata(ctx, &unfinished);
        for mut question in std::mem::take(&mut self.questions) {
            let mut rank = Rank::of(ctx, question.node, question.barrier);
            // The sender may lead by a move that this node has missed.
            if question.metadata == Metadata::Doubtful {
                rank = Rank { is_leader: true, started_at: WallTime(u64::MAX), ..rank };
            }
            let can_rank = !question.awaits_metadata(&unfinished);
            if can_rank && question.is_reading(now) {
                question.read = self.end_of_reading(ctx, &question, rank, &lagging);
            }
            let batches = unfinished.get(&Flow::of(question.barrier));
            let is_held_up = |read: Read| batches.is_some_and(|it| it.holds_up(rank, read));
            let finished = question.read.filter(|read| can_rank && !is_held_up(*read));
            let silence = now.since(question.called_at);
            match (question.call, finished) {
                (Some(_), Some(Read { is_complete, .. })) => {
                    probe!("kafka: a barrier has waited for a node's earlier batches", is_complete);
                    let state = match (is_complete, self.ranges.contains_key(&question.barrier.range)) {
                        (false, _) => BarrierState::Unconfirmed,
                        (true, true) => BarrierState::Clear,
                        // The batches that were unread were for other ranges.
                        (true, false) => BarrierState::Unused,
                    };
                    self.finish(ctx, &question, state);
                }
                (Some(call), None) if silence >= ANSWER_DELAY_MAX => {
                    ctx.rt.respond(question.node, call, Message::SwitchBarrierReply(BarrierState::Waiting));
                    self.questions.push(Question { call: None, called_at: now, ..question });
                }
                // The sender has given up.
                (None, _) if silence >= RPC_TIMEOUT => self.finish(ctx, &question, BarrierState::Unconfirmed),
                _ => self.questions.push(question),
            }
        }
        if !self.questions.is_empty() {
            // A flush of idle connections takes no longer than a turn.
            let is_new =
                |it: &Question| !it.settling.is_over() || now.since(it.called_at) < 2 * POLL_INTERVAL;
            let interval = if self.questions.iter().any(is_new) { TURN } else { POLL_INTERVAL };
            ctx.rt.after(interval, SwitchTimer::Answer);
        }
    }

    /// A leader that has missed its range's move would rank its own barrier above that of the new one.
    fn refresh_metadata(&mut self, ctx: &mut Context, unfinished: &SortedMap<Flow, Unfinished>) {
        let refreshing: SortedSet<VnodeId> =
            self.questions.iter().filter_map(Question::refreshed_vnode).collect();
        let mut due = SortedSet::new();
        for question in &mut self.questions {
            if question.metadata != Metadata::Unchecked || !question.awaits_metadata(unfinished) {
                continue;
            }
            match ctx.meta.owner_of(question.barrier.range.topic) {
                // That read barrier may be older than the question, which waits for the next one.
                Some(vnode) if refreshing.contains(&vnode) => {}
                Some(vnode) => {
                    question.metadata = Metadata::Refreshing(vnode);
                    due.insert(vnode);
                }
                None => question.metadata = Metadata::Doubtful,
            }
        }
        for vnode in due {
            ctx.barriers.start(&mut ctx.rt, tags::Barrier::Switch(vnode), [vnode]);
        }
    }

    pub(crate) fn on_metadata_refreshed(&mut self, vnode: VnodeId, confirmed: bool) {
        for question in self.questions.iter_mut().filter(|it| it.refreshed_vnode() == Some(vnode)) {
            question.metadata = if confirmed { Metadata::Fresh } else { Metadata::Doubtful };
        }
    }

    /// Asks the connections for the input that the questions wait for.
    fn flush_connections(&mut self, ctx: &mut Context) -> Lagging {
        let now = ctx.rt.now;
        let mut wanted: SortedMap<UserTag, Instant> = SortedMap::new();
        for question in self.questions.iter().filter(|it| it.is_reading(now)) {
            let before = wanted.entry(question.barrier.user).or_default();
            *before = question.arrived_before.max(*before);
        }
        let mut lagging = Lagging::new();
        for (&connection, client) in self.clients.iter_mut() {
            let Some(&before) = wanted.get(&client.user) else { continue };
            if client.read_before >= before {
                continue;
            }
            if client.flushing_since.is_none() {
                client.flushing_since = Some(now);
                ctx.rt.out.push(Action::FlushInput { connection, before });
            }
            lagging.entry(client.user).or_default().push((client.read_before, connection));
        }
        for connections in lagging.values_mut() {
            connections.shared_sort_by_key(|(read_before, _)| *read_before);
        }
        lagging
    }

    /// Returns `None` while the question has to wait for a connection's unread input.
    fn end_of_reading(
        &self,
        ctx: &Context,
        question: &Question,
        rank: Rank,
        lagging: &Lagging,
    ) -> Option<Read> {
        let now = ctx.rt.now;
        let SwitchBarrier { range, user, .. } = question.barrier;
        let connections = lagging.get(&user).into_iter().flatten();
        let mut is_complete = true;
        for (_, connection) in
            connections.take_while(|(read_before, _)| *read_before < question.arrived_before)
        {
            // Its batches for the range will go behind a barrier that waits for this one.
            if self.barriers.get(&(*connection, range)).is_some_and(|own| Rank::of_own(ctx, own) > rank) {
                continue;
            }
            let client = &self.clients[connection];
            let is_stuck = client.flushing_since.is_some_and(|since| now.since(since) >= BARRIER_TIME_MAX);
            // Producers that start on several nodes at once, and fill their memory there, would wait for themselves.
            let is_starting = !self.ranges.contains_key(&range)
                && now.since(client.active_at) >= BLOCKED_AFTER
                && self.is_held_above(ctx, *connection, rank);
            if !is_stuck && !is_starting {
                return None;
            }
            is_complete = false;
        }
        Some(Read { at: now, is_complete })
    }

    /// Whether the connection has batches, of any range, behind a barrier that ranks above `rank`.
    fn is_held_above(&self, ctx: &Context, connection: ConnectionId, rank: Rank) -> bool {
        let first_range = RangeId { topic: TopicId(0), seq: RangeSeq(0) };
        self.barriers
            .range((connection, first_range)..)
            .take_while(|((owner, _), _)| *owner == connection)
            .any(|(_, barrier)| !barrier.is_overdue && Rank::of_own(ctx, barrier) > rank)
    }

    fn unfinished(&self, ctx: &Context) -> SortedMap<Flow, Unfinished> {
        let mut flows: SortedMap<Flow, Unfinished> = SortedMap::new();
        for batch in self.in_flight.values() {
            let oldest = flows.entry(batch.flow).or_default().oldest.get_or_insert(batch.received_at);
            *oldest = batch.received_at.min(*oldest);
        }
        for barrier in self.barriers.values().filter(|barrier| !barrier.is_overdue) {
            let held = &mut flows.entry(Flow::of(barrier.message)).or_default().held;
            held.push((Rank::of_own(ctx, barrier), barrier.held_since));
        }
        flows
    }

    fn finish(&mut self, ctx: &mut Context, question: &Question, state: BarrierState) {
        if let Some(usage) = self.ranges.get_mut(&question.barrier.range) {
            usage.shared_at = self.last_step.advance();
            usage.asked_at = None;
        }
        if let Some(call) = question.call {
            ctx.rt.respond(question.node, call, Message::SwitchBarrierReply(state));
        }
    }
}
