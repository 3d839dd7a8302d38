//! Evens out numbers of ranges: each topic's followers, and the leaders and replicas of all topics together.
//!
//! Numbers have no noise, so their tolerance is small. Quiet ranges move first. A busy one moves only if no load
//! becomes measurably less even, and only to a much emptier disk.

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
    board.sweep(&quiet_first, &Sweep { role, reason: Reason::Followers, takers: &short_in_topic, approves });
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
