//! Evens out numbers of ranges: each topic's followers, and the leaders and replicas of all topics together.
//!
//! Numbers have no noise, so their tolerance is small. Quiet ranges move first. A busy one moves only if no load
//! becomes measurably less even, and only to a much emptier disk.
//!
//! Rule 4 rotates some followers for as long as records are written. The other ranges would forever move the opposite
//! way, so a follower of theirs moves only if the numbers are also uneven without the rotating ones.

use std::slice;

use types::NodeId;

use super::board::{Board, Handover, Sweep, ranked};
use super::choice::{Role, outweighs};
use super::effect::{Effect, Measure};
use super::{Reason, disks};

pub(super) fn even_out(board: &mut Board<'_>) {
    let quiet_first: Vec<usize> = board.awake().rev().collect();
    let approves = &is_harmless;
    if board.topic.may_move_leaders {
        let leaders =
            Sweep { role: Role::Leader, reason: Reason::RangeCount, takers: &short_of_leaders, approves };
        board.sweep(&quiet_first, &leaders);
    }
    let role = Role::Follower;
    let approves = &|board: &Board<'_>, handover: &Handover| {
        is_due(board, handover, |node| (board.counts.replicas(node), board.filling.replicas(node)))
    };
    board.sweep(&quiet_first, &Sweep { role, reason: Reason::Followers, takers: &short_in_topic, approves });
    let approves = &|board: &Board<'_>, handover: &Handover| {
        is_due(board, handover, |node| (board.load(node).replicas, board.load(node).filling))
    };
    board.sweep(
        &quiet_first,
        &Sweep { role, reason: Reason::RangeCount, takers: &short_of_replicas, approves },
    );
}

/// Whether `high` is at least two more than `low`, and over 5% more.
fn outnumbers(high: u64, low: u64) -> bool {
    high.saturating_sub(low) > (low / 20).max(1)
}

fn short_in_topic(board: &Board<'_>, giver: NodeId) -> Vec<NodeId> {
    let has = board.counts.replicas(giver);
    let is_short = |node: NodeId| outnumbers(has, board.counts.replicas(node));
    ranked(&board.takers, is_short, |node| (board.counts.replicas(node), board.load(node).replicas))
}

fn short_of_leaders(board: &Board<'_>, giver: NodeId) -> Vec<NodeId> {
    if !board.can_lead(giver) {
        return Vec::new();
    }
    let total = board.load(giver);
    let is_short = |node: NodeId| {
        outnumbers(total.leaders, board.load(node).leaders)
            && board.counts.leaders(giver) > board.counts.leaders(node)
            && !outweighs(board.topic.tolerance, board.load(node), total)
    };
    ranked(&board.leaders, is_short, |node| board.load(node).leaders)
}

fn short_of_replicas(board: &Board<'_>, giver: NodeId) -> Vec<NodeId> {
    let total = board.load(giver);
    let is_short = |node: NodeId| {
        outnumbers(total.replicas, board.load(node).replicas)
            && board.counts.replicas(giver) > board.counts.replicas(node)
            && !outweighs(board.topic.tolerance, board.load(node), total)
    };
    ranked(&board.takers, is_short, |node| board.load(node).replicas)
}

/// Whether a follower should move. `counts` gives a node's replicas, and how many of them rotate.
fn is_due(board: &Board<'_>, handover: &Handover, counts: impl Fn(NodeId) -> (u64, u64)) -> bool {
    let (given, given_rotating) = counts(handover.giver);
    let (taken, taken_rotating) = counts(handover.taker);
    // A range at the threshold counts as rotating in one round, and not in the next.
    let doubtful = u64::from(given_rotating > 0);
    let staying = given.saturating_sub(given_rotating).saturating_sub(doubtful);
    let is_uneven = outnumbers(staying, taken.saturating_sub(taken_rotating));
    (is_uneven || board.ranges[handover.change.index].load.fills_disks()) && is_harmless(board, handover)
}

fn is_harmless(board: &Board<'_>, handover: &Handover) -> bool {
    let change = &handover.change;
    if !board.ranges[change.index].load.is_busy() {
        return true;
    }
    let effect = |measure: Measure| Effect::of(board, measure, slice::from_ref(change));
    let load = effect(Measure::Load);
    let leaver = board.replicas(change.index).iter().find(|node| !change.replicas.contains(node));
    let tolerance = board.topic.tolerance;
    load.is_even(tolerance)
        && load.is_harmless(board)
        && effect(Measure::LeaderLoad).is_even(tolerance)
        && leaver.is_none_or(|leaver| disks::is_much_emptier(board, handover.taker, *leaver))
}
