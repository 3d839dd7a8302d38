//! Rule 4: a busy range's next segment goes to an emptier follower.
//!
//! A follower only ever moves to an emptier disk. So moves end while the fractions stand still, whatever fills the
//! disks.

use std::slice;

use types::NodeId;

use super::board::{Board, Handover, Sweep, ranked};
use super::choice::Role;
use super::effect::{Effect, Measure};
use super::{RangeLoad, Reason};
use crate::load::{DiskUse, NodeLoad};

const MILLION: u64 = 1_000_000;

/// A difference of this many millionths always counts. On emptier disks, a smaller one does.
const MARGIN_MAX: u64 = 30_000;

/// A difference of fewer bytes never counts.
const DIFFERENCE_BYTES_MIN: u64 = 64 << 10;

pub(super) fn even_out(board: &mut Board<'_>) {
    let fills_disks = |index: &usize| board.ranges[*index].load.appended >= RangeLoad::BUSY_MIN;
    let busy: Vec<usize> = board.awake().filter(fills_disks).collect();
    let rule = Sweep { role: Role::Follower, reason: Reason::Disk, takers: &emptier, approves: &is_harmless };
    board.sweep(&busy, &rule);
}

fn emptier(board: &Board<'_>, giver: NodeId) -> Vec<NodeId> {
    let Some(disk) = board.load(giver).disk else { return Vec::new() };
    let is_emptier = |node: NodeId| board.load(node).disk.is_some_and(|other| is_fuller(disk, other, 1));
    ranked(&board.takers, is_emptier, |node| board.load(node).disk.map(millionths))
}

fn is_harmless(board: &Board<'_>, handover: &Handover) -> bool {
    let effect = Effect::of(board, Measure::Load, slice::from_ref(&handover.change));
    effect.trades_places() || effect.is_harmless(board)
}

/// Whether a busy replica can go from `giver` to `taker` without working against this rule. The margin is a small part
/// of the rule's own, so that a few such moves do not add up to one that it would undo.
pub(super) fn is_no_fuller(taker: NodeLoad, giver: NodeLoad) -> bool {
    taker.disk.zip(giver.disk).is_none_or(|(taker, giver)| !is_fuller(taker, giver, 16))
}

/// The margin is below that at which sealed segments are copied, so that new segments even the disks out first.
fn is_fuller(disk: DiskUse, other: DiskUse, margin_divisor: u64) -> bool {
    let difference = millionths(disk).saturating_sub(millionths(other));
    let difference_bytes = u128::from(difference) * u128::from(disk.capacity_bytes) / u128::from(MILLION);
    let margin = (millionths(other) / 16).min(MARGIN_MAX);
    difference > margin / margin_divisor && difference_bytes >= (DIFFERENCE_BYTES_MIN / margin_divisor).into()
}

/// Thousandths are too coarse for large disks that are nearly empty.
fn millionths(disk: DiskUse) -> u64 {
    let used = u128::from(disk.used_bytes.min(disk.capacity_bytes));
    (used * u128::from(MILLION)).checked_div(disk.capacity_bytes.into()).map_or(MILLION, |part| part as u64)
}
