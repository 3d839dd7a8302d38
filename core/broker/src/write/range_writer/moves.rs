//! Moves the open segments of ranges with an automatic assignment to the nodes that it names.
//!
//! A move is a seal. The next segment opens when a write needs it, so a quiet range gets none.
//!
//! | The assignment names | The segment is sealed |
//! |---|---|
//! | Another leader or follower, by an urgent change | At once |
//! | Another leader, otherwise | Once that node is settled, unless returns are off |
//! | A follower that the segment had to do without | Once that node is settled |
//! | Too few nodes, and a draining one could add a copy | Once that node has been healthy for as long |
//! | Another follower, otherwise | When it rolls anyway |
//!
//! An event reports each change. The periodic placement check finds those that came in a snapshot, and those that
//! become due with time.

use std::cmp::Reverse;
use std::time::Duration;

use types::collections::SortedSet;
use types::{Instant, NodeId, RangeId, SegmentId, SegmentSeq};

use super::{Env, RangeWriter, Ranges};
use crate::api::action::SealCause;
use crate::context::Context;
use crate::metadata::{assignments, nodes, placement_rules};
use crate::runtime::tags::write::WriteTimer;
use crate::write::placement::automatic::{self, Placed};
use crate::write::placement::{declines_primary, eligible_nodes};

/// The new primaries create these segments well within one interval, so no moved range waits for their pacers.
const MOVES_PER_STEP: usize = 16;
const STEP_INTERVAL: Duration = Duration::from_millis(50);

/// The ranges whose move is due. A range takes writes as usual until its turn.
#[derive(Debug, Default)]
pub(super) struct MoveQueue {
    /// By the bytes per second that each range had when it was added.
    busiest_first: SortedSet<(Reverse<u64>, RangeId)>,
    queued: SortedSet<RangeId>,
    next_step_at: Instant,
}

impl MoveQueue {
    fn push(&mut self, id: RangeId, rate: u64) {
        if self.queued.insert(id) {
            self.busiest_first.insert((Reverse(rate), id));
        }
    }

    fn pop(&mut self) -> Option<RangeId> {
        let (_, id) = self.busiest_first.pop_first()?;
        self.queued.remove(&id);
        Some(id)
    }

    fn schedule(&self, ctx: &mut Context) {
        if !self.queued.is_empty() {
            ctx.rt.timers.set_earliest(WriteTimer::Move, self.next_step_at.max(ctx.rt.now));
        }
    }
}

/// How the current segment differed from its assignment when it opened.
#[derive(Debug, Default)]
pub(super) struct Deviation {
    /// The listed nodes that it could not use. This tells their return from a change that can wait for the next roll.
    left_out: Vec<NodeId>,
    /// It is the first segment after an urgent change, and is here because some node had yet to learn of that.
    is_detour: bool,
}

#[derive(Clone, Copy, Debug)]
enum Move {
    /// The leader takes over because of an urgent change, or this node is full.
    GiveWay,
    /// The leader takes over because it has been healthy for this balance delay.
    Return(Duration),
    ChangeFollowers,
}

impl RangeWriter {
    /// Call when a segment has opened. Its assignment may have changed since it was registered.
    pub(super) fn compare_with_assignment(&mut self, env: &mut Env<'_>, segment: SegmentId) {
        self.deviation = Deviation::default();
        let Some(assignment) = assignments::automatic(&env.ctx.meta, self.id) else { return };
        let Some(set) = &self.replica_set else { return };
        let left_out =
            assignment.replicas.iter().copied().filter(|node| !set.replicas.contains(node)).collect();
        let is_first_after_change = segment.seq == assignment.moves_below && segment.seq > SegmentSeq(0);
        let is_detour = is_first_after_change && automatic::successor(env.ctx, self.id, assignment).is_some();
        self.deviation = Deviation { left_out, is_detour };
        self.queue_move_if_due(env);
    }

    /// Whether an urgent change has given the successor of `segment` to another node.
    pub(super) fn must_give_way(&self, ctx: &Context, segment: SegmentId) -> bool {
        let Some(assignment) = assignments::automatic(&ctx.meta, self.id) else { return false };
        let is_detour = self.deviation.is_detour && segment.seq == assignment.moves_below;
        (segment.seq < assignment.moves_below || is_detour)
            && automatic::successor(ctx, self.id, assignment).is_some()
    }

    pub(super) fn queue_move_if_due(&mut self, env: &mut Env<'_>) {
        if self.due_move(env.ctx).is_some() {
            let (_, bytes) = self.meter.recent_rate(env.ctx.rt.now);
            env.shared.moves.push(self.id, bytes);
            env.shared.moves.schedule(env.ctx);
        }
    }

    fn due_move(&mut self, ctx: &Context) -> Option<Move> {
        let assignment = assignments::automatic(&ctx.meta, self.id)?;
        let is_primary = self.is_writing() || self.segment().is_some();
        let successor = if is_primary { automatic::successor(ctx, self.id, assignment) } else { None };
        // The leader may be refusing segments for a reason that only it knows, so this node's own wait counts too.
        let return_delay = assignments::rebalance_delay(&ctx.rt, &ctx.meta);
        let has_waited = self.balance.is_due(ctx.rt.now, return_delay.unwrap_or_default(), successor);

        let segment = self.open()?.segment;
        let replicas = self.replica_set.as_ref()?.replicas();
        // Without a quorum, no segment could follow this one.
        if ctx.raft.is_topic_in_doubt(&ctx.meta, self.id.topic) {
            return None;
        }
        let is_out_of_space = automatic::lacks_space(ctx, ctx.rt.config.node);
        if self.must_give_way(ctx, segment) || (is_out_of_space && declines_primary(ctx, self.id)) {
            return Some(Move::GiveWay);
        }
        if let Some(delay) = return_delay
            && has_waited
            && nodes::is_settled(&ctx.rt, &ctx.meta, assignment.leader)
            && replicas.len().min(placement_rules::replication_factor(&ctx.meta, self.id))
                <= eligible_nodes(ctx).len()
        {
            return Some(Move::Return(delay));
        }
        let placed = Placed { segment, replicas, left_out: &self.deviation.left_out };
        automatic::should_roll(ctx, &placed, assignment).then_some(Move::ChangeFollowers)
    }

    fn move_if_due(&mut self, env: &mut Env<'_>) {
        match self.due_move(env.ctx) {
            None => return,
            Some(Move::GiveWay) => self.balance.yield_after_seal(),
            Some(Move::Return(delay)) => self.balance.on_move(env.ctx.rt.now, delay),
            Some(Move::ChangeFollowers) => {}
        }
        self.roll(env, SealCause::Moved);
    }
}

impl Ranges {
    /// Starts the next few moves, unless segments are waiting for the disks already.
    pub(super) fn step_moves(&mut self, ctx: &mut Context) {
        for _ in 0..MOVES_PER_STEP {
            if !self.shared.pacer.has_free_slot() {
                break;
            }
            let Some(id) = self.shared.moves.pop() else { break };
            self.update(ctx, id, RangeWriter::move_if_due);
        }
        self.shared.moves.next_step_at = ctx.rt.now.plus(STEP_INTERVAL);
        self.shared.moves.schedule(ctx);
    }
}
