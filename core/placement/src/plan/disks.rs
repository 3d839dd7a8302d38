//! Rule 4: a busy range's next segment goes to an emptier follower.
//!
//! A node's *level* is the fraction of its [usable space](DiskUse::usable_bytes) that its replicas take. A follower
//! only ever moves to a lower level, so moves end while the levels stand still.

use std::slice;

use types::NodeId;

use super::Reason;
use super::board::{Board, Handover, Sweep, ranked};
use super::choice::Role;
use super::effect::{Effect, Measure};
use crate::load::{DiskUse, FULL_LEVEL, level};

/// Levels that differ by this much always count as unequal. On emptier disks, closer ones do.
const MARGIN_MAX: u128 = FULL_LEVEL * 3 / 100;

/// A difference of fewer bytes never counts.
const DIFFERENCE_BYTES_MIN: u64 = 64 << 10;

pub(super) fn even_out(board: &mut Board<'_>) {
    let busy: Vec<usize> = board.awake().filter(|index| board.ranges[*index].load.fills_disks()).collect();
    let rule = Sweep { role: Role::Follower, reason: Reason::Disk, takers: &emptier, approves: &is_harmless };
    board.sweep(&busy, &rule);
}

fn emptier(board: &Board<'_>, giver: NodeId) -> Vec<NodeId> {
    let Some(disk) = board.load(giver).disk else { return Vec::new() };
    let is_emptier = |node: NodeId| board.load(node).disk.is_some_and(|other| is_fuller(board, disk, other));
    ranked(&board.takers, is_emptier, |node| board.load(node).disk.map(DiskUse::level))
}

fn is_harmless(board: &Board<'_>, handover: &Handover) -> bool {
    let effect = Effect::of(board, Measure::Load, slice::from_ref(&handover.change));
    effect.trades_places() || (effect.is_harmless(board) && effect.keeps_margin(board))
}

/// Whether a busy replica can go from `giver` to `taker` without working against this rule, as it can to a new node.
///
/// Close levels overtake each other with every segment. A move between them would only undo this rule's last one.
pub(super) fn is_much_emptier(board: &Board<'_>, taker: NodeId, giver: NodeId) -> bool {
    let disks = board.load(taker).disk.zip(board.load(giver).disk);
    disks.is_none_or(|(taker, giver)| 2 * taker.level() <= giver.level())
}

/// The margin is below that at which sealed segments are copied, so that new segments even the disks out first.
fn is_fuller(board: &Board<'_>, disk: DiskUse, other: DiskUse) -> bool {
    // A follower takes whole segments, so it cannot close a smaller gap.
    let half_segment = level(board.topic.segment_bytes / 2, disk.usable_bytes());
    let margin = (other.level() / 16).max(half_segment).min(MARGIN_MAX);
    let margin = margin.max(level(DIFFERENCE_BYTES_MIN, disk.usable_bytes()));
    disk.level().saturating_sub(other.level()) > margin
}
