//! Returns a range to its preferred primary, like Kafka's preferred leader election. Rolls keep the primary, so
//! a node that has restarted or joined would otherwise get no busy range.
//!
//! The primary seals its segment, and briefly declines to open the next. Requests then reach the preferred node
//! in order, as when a node is drained. All nodes rank a range's candidates alike, so it does not move back.
//!
//! For a range with an automatic assignment, [`moves`](super::moves) decides when that happens.

use std::time::Duration;

use types::{Instant, NodeId, RangeId};

use super::replication::MOVES_PER_CHECK;
use super::{RangeWriter, Ranges, placement};
use crate::api::action::SealCause;
use crate::context::Context;
use crate::metadata::{assignments, placement_rules};
use crate::probe::probe;
use crate::write::placement::ReturnRule;

/// How long the preferred node has to open the next segment. The producers' nodes may be unable to reach it.
const YIELD_DURATION: Duration = Duration::from_secs(1);
/// The delay before a range follows the leader of its assignment, whose election has had its own.
const ELECTED_DELAY: Duration = Duration::from_millis(250);
/// A range that keeps coming back waits twice as long each time, up to this many delays.
const BACKOFF_MAX: u32 = 64;

/// One range's progress toward its preferred primary.
#[derive(Debug, Default)]
pub(super) struct Balance {
    /// The other node that every check has preferred, and since when.
    preferred: Option<(NodeId, Instant)>,
    /// When this node last gave the range up, and how many delays the next move waits.
    last_move: Option<(Instant, u32)>,
    is_sealing: bool,
    yields_until: Instant,
}

impl Balance {
    pub(super) fn on_sealed(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_sealing) {
            self.yields_until = now.plus(YIELD_DURATION);
        }
    }

    fn backoff(&self, now: Instant, delay: Duration) -> u32 {
        let recent = self.last_move.filter(|(at, _)| now.since(*at) < delay * 2 * BACKOFF_MAX);
        recent.map_or(1, |(_, backoff)| backoff)
    }

    /// Notes the preferred node, and returns whether it has been that for long enough.
    pub(super) fn is_due(&mut self, now: Instant, delay: Duration, node: Option<NodeId>) -> bool {
        self.preferred =
            node.map(|node| self.preferred.filter(|(known, _)| *known == node).unwrap_or((node, now)));
        self.preferred.is_some_and(|(_, since)| now.since(since) >= delay * self.backoff(now, delay))
    }

    pub(super) fn on_move(&mut self, now: Instant, delay: Duration) {
        self.last_move = Some((now, BACKOFF_MAX.min(2 * self.backoff(now, delay))));
        self.yield_after_seal();
    }

    pub(super) fn yield_after_seal(&mut self) {
        self.preferred = None;
        self.is_sealing = true;
    }
}

impl RangeWriter {
    /// Whether this node leaves the next segment to the preferred primary.
    pub(in crate::write) fn is_yielding(&self, ctx: &Context) -> bool {
        ctx.rt.now < self.balance.yields_until
            && placement::preferred_primary(ctx, self.id) != ctx.rt.config.node
    }
}

impl Ranges {
    /// Moves those of `ids` that are due. `eligible` is the number of nodes that can take replicas.
    pub(super) fn balance_primaries(&mut self, ctx: &mut Context, ids: &[RangeId], eligible: usize) {
        let now = ctx.rt.now;
        for &id in ids {
            if assignments::automatic(&ctx.meta, id).is_some() {
                self.update(ctx, id, RangeWriter::queue_move_if_due);
                continue;
            }
            let range = self.writers.get_mut(&id).expect("the range was listed in this step");
            let width = range.replica_set.as_ref().map_or(0, |set| set.replicas.len());
            let Some(ReturnRule { delay, moves_max, keeps_replicas }) = return_rule(ctx, id, width, eligible)
            else {
                continue;
            };
            let is_primary = range.is_writing() || range.segment().is_some();
            let preferred = is_primary.then(|| placement::preferred_primary(ctx, id));
            let other = preferred.filter(|node| *node != ctx.rt.config.node);
            // The move takes a second visit, and an operator is waiting for it.
            if other.is_some() && delay <= ELECTED_DELAY {
                self.placement_pass.pace.wake();
            }
            if range.balance.is_due(now, delay, other)
                && keeps_replicas
                && range.open().is_some()
                && self.moved < moves_max
                && self.shared.pacer.has_free_slot()
                && !ctx.raft.is_topic_in_doubt(&ctx.meta, id.topic)
            {
                probe!("write: a range returns to its preferred primary");
                range.balance.on_move(now, delay);
                self.moved += 1;
                self.roll(ctx, id, SealCause::Moved);
            }
        }
    }
}

/// `width` is the number of replicas in the range's segment.
fn return_rule(ctx: &Context, id: RangeId, width: usize, eligible: usize) -> Option<ReturnRule> {
    if placement::assigned_primary(ctx, id).is_none() {
        return placement::legacy::return_rule(ctx, width, eligible);
    }
    let keeps_replicas = width.min(placement_rules::replication_factor(&ctx.meta, id)) <= eligible;
    Some(ReturnRule { delay: ELECTED_DELAY, moves_max: MOVES_PER_CHECK, keeps_replicas })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which a range moves, if it always comes back at once.
    fn moves(is_up: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut balance = Balance::default();
        let delay = Duration::from_secs(1);
        let is_move = |second: &u64| {
            let now = Instant(second * 1_000_000);
            let is_due = balance.is_due(now, delay, is_up(*second).then_some(NodeId(2)));
            if is_due {
                balance.on_move(now, delay);
            }
            is_due
        };
        (0..200).filter(is_move).collect()
    }

    #[test]
    fn flapping_node_gets_no_range_and_futile_moves_back_off() {
        assert!(moves(|second| second.is_multiple_of(2)).is_empty());
        assert_eq!(moves(|_| true), [1, 4, 9, 18, 35, 68, 133, 198]);
        assert_eq!(moves(|second| !(10..195).contains(&second)), [1, 4, 9, 196, 199]);
    }
}
