//! Rule 2: the numbers of a topic's leaders differ by at most one, after the fewest moves.

use types::NodeId;

use super::Reason;
use super::board::{Board, Handover, Sweep, ranked};
use super::choice::Role;

/// Which nodes give and take in a sweep, by their numbers of the topic's leaders.
#[derive(Clone, Copy)]
struct Bounds {
    givers_above: u64,
    takers_below: u64,
}

pub(super) fn even_out(board: &mut Board<'_>) {
    if !board.topic.may_move_leaders || board.leaders.is_empty() {
        return;
    }
    let leads = |node: &NodeId| board.counts.leaders(*node);
    let fewest = board.leaders.iter().map(leads).min().unwrap_or(0);
    let most = board.leaders.iter().map(leads).max().unwrap_or(0);
    let misplaced =
        board.movable.iter().filter(|index| board.is_penalized(board.replicas(**index)[0])).count();
    if most <= fewest + 1 && misplaced == 0 {
        return;
    }
    let total = board.leaders.iter().map(leads).sum::<u64>() + misplaced as u64;
    let share_min = total / board.leaders.len() as u64;
    let share_max = total.div_ceil(board.leaders.len() as u64);

    // A move from above the share to below it is never one too many. Busy ranges go while that evens out the load,
    // and quiet ones make up the number.
    let busy: Vec<usize> = board.awake().filter(|index| board.ranges[*index].load.is_busy()).collect();
    sweep(board, &busy, Bounds { givers_above: share_max, takers_below: share_min }, &keeps_order_of_loads);
    let mut quiet_first: Vec<usize> = board.awake().rev().collect();
    quiet_first.extend(board.movable.iter().rev().filter(|index| board.ranges[**index].is_resting));
    sweep(board, &quiet_first, Bounds { givers_above: share_max, takers_below: share_max }, &|_, _| true);
    while sweep(board, &quiet_first, Bounds { givers_above: 0, takers_below: u64::MAX }, &|_, _| true) {}
}

fn sweep(
    board: &mut Board<'_>,
    order: &[usize],
    bounds: Bounds,
    approves: &dyn Fn(&Board<'_>, &Handover) -> bool,
) -> bool {
    let takers = |board: &Board<'_>, giver: NodeId| takers(board, giver, bounds);
    board.sweep(order, &Sweep { role: Role::Leader, reason: Reason::Leaders, takers: &takers, approves })
}

fn takers(board: &Board<'_>, giver: NodeId, bounds: Bounds) -> Vec<NodeId> {
    let has = board.counts.leaders(giver);
    let takers_below = if board.is_penalized(giver) {
        bounds.takers_below
    } else if board.can_lead(giver) && has > bounds.givers_above {
        bounds.takers_below.min(has - 1)
    } else {
        return Vec::new();
    };
    let need = |node: NodeId| {
        let load = board.load(node);
        (board.counts.leaders(node), load.leader_load, load.leaders)
    };
    ranked(&board.leaders, |node| board.counts.leaders(node) < takers_below, need)
}

/// Whether the taker's leaders carry no more than the giver's afterwards.
fn keeps_order_of_loads(board: &Board<'_>, handover: &Handover) -> bool {
    let moved = board.ranges[handover.change.index].load.of_leader();
    let taker_after = board.load(handover.taker).leader_load.saturating_add(moved);
    taker_after <= board.load(handover.giver).leader_load.saturating_sub(moved)
}
