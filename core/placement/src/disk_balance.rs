//! Chooses sealed replicas to move, so that the nodes fill equal fractions of their disks.
//!
//! A node's *level* is the fraction of its [usable space](DiskUse::usable_bytes) that its sealed replicas take.
//!
//! - A node is compared only with those that could take the replica, so unequal zones are balanced as they are.
//! - After a move, the source's level is still at least the target's. Nothing moves back, and balancing converges.
//! - A nearly full node gives whatever its level, and takes nothing until it has clearly more room.

use types::NodeId;
use types::collections::{SortedMap, SortedSet};

use crate::balance::Move;
use crate::load::{DiskUse, FULL_LEVEL, level};

/// Two levels may differ by this fraction of the higher one.
const TOLERANCE_DIVISOR: u128 = 10;
/// The slack is at most this fraction of a disk.
const SLACK_DIVISOR: u128 = 20;
/// No move fills a disk to this many thousandths.
const TAKES_BELOW: u64 = DiskUse::NEARLY_FULL - 50;
/// If no disk has a known size, all have this one, and so bytes are compared.
const ASSUMED_USABLE_BYTES: u64 = 1 << 40;

/// What is known of a node that takes part in balancing.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeSpace {
    /// The size of its sealed replicas.
    pub stored_bytes: u64,
    pub disk: Option<DiskUse>,
    /// The node must get no more work.
    pub is_held: bool,
}

/// The nodes' disks as they will be once the planned moves are done.
#[derive(Debug)]
pub struct DiskBalance {
    volumes: SortedMap<NodeId, Volume>,
    slack_bytes: u64,
    /// The nodes that would give to some other, if the placement rules allowed it.
    givers: SortedSet<NodeId>,
}

#[derive(Clone, Copy, Debug)]
struct Volume {
    space: NodeSpace,
    usable_bytes: u64,
}

impl DiskBalance {
    /// A difference of up to `slack_bytes` between two nodes is left for new writes to even out. A disk of unknown
    /// size counts as an average one.
    #[must_use]
    pub fn new(nodes: &SortedMap<NodeId, NodeSpace>, slack_bytes: u64) -> Self {
        let known: Vec<u128> =
            nodes.values().filter_map(|space| Some(space.disk?.usable_bytes().into())).collect();
        let average = known.iter().sum::<u128>().checked_div(known.len() as u128);
        let assumed = average.map_or(ASSUMED_USABLE_BYTES, |average| average as u64);
        let mut volumes = SortedMap::new();
        for (node, space) in nodes {
            let usable_bytes = space.disk.map_or(assumed, DiskUse::usable_bytes);
            volumes.insert(*node, Volume { space: *space, usable_bytes });
        }
        let mut balance = Self { volumes, slack_bytes, givers: SortedSet::new() };
        balance.find_givers();
        balance
    }

    /// Whether no node has a reason to give. With unequal zones, that may never be so.
    #[must_use]
    pub fn is_balanced(&self) -> bool {
        self.givers.is_empty()
    }

    /// Whether an offer of this replica set could lead to a move. This is much cheaper than the offer.
    #[must_use]
    pub fn has_giver(&self, set: &[NodeId]) -> bool {
        set.iter().any(|node| self.givers.contains(node))
    }

    /// Picks the most useful `allowed` move for a segment of `bytes` bytes, if any, and records it.
    pub fn offer(&mut self, set: &[NodeId], bytes: u64, allowed: impl Fn(Move) -> bool) -> Option<Move> {
        let givers = set.iter().filter(|node| bytes > 0 && self.givers.contains(node));
        let moves = givers.filter_map(|from| self.best_move_from(*from, set, bytes, &allowed));
        let best = moves.max_by_key(|candidate| {
            let from = self.volumes[&candidate.from];
            (from.is_nearly_full(), from.level().saturating_sub(self.volumes[&candidate.to].level()))
        })?;
        self.record(best, bytes);
        Some(best)
    }

    /// Counts a move as done.
    pub fn record(&mut self, planned: Move, bytes: u64) {
        if let Some(from) = self.volumes.get_mut(&planned.from) {
            *from = from.without(bytes);
        }
        if let Some(to) = self.volumes.get_mut(&planned.to) {
            *to = to.with(bytes);
        }
        self.find_givers();
    }

    fn best_move_from(
        &self,
        from: NodeId,
        set: &[NodeId],
        bytes: u64,
        allowed: impl Fn(Move) -> bool,
    ) -> Option<Move> {
        let giver = self.volumes[&from];
        let mut takers = Vec::new();
        let mut stored_bytes = giver.space.stored_bytes;
        let mut usable_bytes = giver.usable_bytes;
        for (to, volume) in &self.volumes {
            if !set.contains(to) && volume.with(bytes).has_room() && allowed(Move { from, to: *to }) {
                takers.push(*to);
                stored_bytes = stored_bytes.saturating_add(volume.space.stored_bytes);
                usable_bytes = usable_bytes.saturating_add(volume.usable_bytes);
            }
        }
        // A node below the mean would only have to be filled again.
        let is_above_mean = giver.level() > level(stored_bytes, usable_bytes);
        let narrows_gap = |taker: Volume| {
            self.is_far_above(giver, taker) && giver.without(bytes).level() >= taker.with(bytes).level()
        };
        takers.retain(|to| giver.is_nearly_full() || is_above_mean && narrows_gap(self.volumes[to]));
        let to = takers.into_iter().min_by_key(|to| self.volumes[to].level())?;
        Some(Move { from, to })
    }

    fn is_far_above(&self, giver: Volume, taker: Volume) -> bool {
        let smaller_bytes = giver.usable_bytes.min(taker.usable_bytes);
        let slack = level(self.slack_bytes, smaller_bytes).min(FULL_LEVEL / SLACK_DIVISOR);
        giver.level() > taker.level() + slack.max(giver.level() / TOLERANCE_DIVISOR)
    }

    fn find_givers(&mut self) {
        let takers: Vec<Volume> = self.volumes.values().copied().filter(|volume| volume.has_room()).collect();
        let would_give = |giver: Volume| {
            takers.iter().any(|taker| giver.is_nearly_full() || self.is_far_above(giver, *taker))
        };
        let givers = self.volumes.iter().filter(|(_, volume)| would_give(**volume));
        self.givers = givers.map(|(node, _)| *node).collect();
    }
}

impl Volume {
    fn level(self) -> u128 {
        level(self.space.stored_bytes, self.usable_bytes)
    }

    fn is_nearly_full(self) -> bool {
        self.space.disk.is_some_and(DiskUse::is_nearly_full)
    }

    fn has_room(self) -> bool {
        !self.space.is_held && self.space.disk.is_none_or(|disk| disk.thousandths() < TAKES_BELOW)
    }

    fn with(self, bytes: u64) -> Self {
        self.changed(|before| before.saturating_add(bytes))
    }

    fn without(self, bytes: u64) -> Self {
        self.changed(|before| before.saturating_sub(bytes))
    }

    fn changed(mut self, change: impl Fn(u64) -> u64) -> Self {
        self.space.stored_bytes = change(self.space.stored_bytes);
        if let Some(disk) = &mut self.space.disk {
            disk.used_bytes = change(disk.used_bytes);
        }
        self
    }
}

#[cfg(test)]
mod tests;
