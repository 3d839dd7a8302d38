//! What balancing promises.
//!
//! - `BALANCE-SAFE`: no move lowers the copies or zones of a segment or an assignment, or the failures that a vnode
//!   tolerates. Every topic reaches its factor.
//! - `BALANCE-SETTLES`: with a steady load and no faults, moves stop. Zones, leaders, load and vnodes are then even, or
//!   `explain balance` names the obstacle.
//! - `BALANCE-SEAMLESS`: a planned move fails no write or fetch. The record model checks order and duplicates.
//! - `BALANCE-MANUAL`: the balancer changes no manual assignment.
//! - `BALANCE-RESTART`: a node that flaps gets no work, and a rolling restart changes no replica list, except by
//!   a move that evens out the true loads. No range moves while a restarted node's load is unknown.
//! - `BALANCE-ISR`: a full ISR means that every segment has its copies. A healthy cluster's ISRs become full, and
//!   planned moves keep them so.
//!
//! The checks count for themselves, and use nothing of the planner.

use std::fmt::Debug;

use types::NodeId;
use types::collections::{SortedMap, SortedSet};

use super::control::rack;
use super::zones::Zones;
use super::{Violation, ensure};

pub(crate) const SAFE: &str = "BALANCE-SAFE";
pub(crate) const SETTLES: &str = "BALANCE-SETTLES";
pub(crate) const SEAMLESS: &str = "BALANCE-SEAMLESS";
pub(crate) const MANUAL: &str = "BALANCE-MANUAL";
pub(crate) const RESTART: &str = "BALANCE-RESTART";
pub(crate) const ISR: &str = "BALANCE-ISR";

/// The factor of every topic.
pub(crate) const FACTOR: usize = 3;
/// The broker ignores a gap of 4 KiB per second. Its measurement of a short window may be off by two requests.
const LOAD_SLACK: u64 = 4096 + 1200;

/// A change of a list of nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    pub(crate) before: &'a [NodeId],
    pub(crate) after: &'a [NodeId],
}

fn zone_count(nodes: &[NodeId]) -> usize {
    SortedSet::from_iter(nodes.iter().copied().map(rack)).len()
}

impl Change<'_> {
    pub(crate) fn changes_members(self) -> bool {
        SortedSet::from_iter(self.before) != SortedSet::from_iter(self.after)
    }

    /// For a segment or an assignment. A move may add its new copy first, and remove the old one later.
    pub(crate) fn keeps_copies(self, subject: impl Debug) -> Result<(), Violation> {
        let keeps_number = self.after.len() >= self.before.len().min(FACTOR);
        let keeps_zones = zone_count(self.after) >= zone_count(self.before);
        ensure(keeps_number && keeps_zones, SAFE, || format!("{subject:?} loses a copy or a zone: {self:?}"))
    }

    /// For the members of a vnode.
    pub(crate) fn keeps_tolerance(self, subject: impl Debug) -> Result<(), Violation> {
        let survives_any_zone = |members| Zones::of(members).indispensable().is_none();
        let keeps_zones = survives_any_zone(self.after) || !survives_any_zone(self.before);
        // With a third zone, three members may survive a zone's loss where five cannot.
        let gains_zones = survives_any_zone(self.after) && !survives_any_zone(self.before);
        let keeps_number = self.after.len() >= self.before.len() || gains_zones && self.after.len() == 3;
        ensure(keeps_number && keeps_zones, SAFE, || {
            format!("{subject:?} tolerates fewer failures: {self:?}")
        })
    }

    /// For the members of a vnode, while some of them are `absent`. Taking the majority away from a zone is a repair
    /// too, and does not wait for them.
    pub(crate) fn replaces_only(self, absent: &[NodeId], subject: impl Debug) -> Result<(), Violation> {
        let mut dropped =
            self.before.iter().filter(|node| !absent.contains(node) && !self.after.contains(node));
        let keeps_others =
            dropped.next().is_none_or(|node| self.relieves_zone_of(*node)) && dropped.next().is_none();
        ensure(keeps_others && self.after.len() == self.before.len(), SAFE, || {
            format!("{subject:?} takes a step while {absent:?} are down: {self:?}")
        })
    }

    /// Whether the node's zone had half of the members or more, and the change lowers the largest zone's share.
    fn relieves_zone_of(self, node: NodeId) -> bool {
        let beside = |members: &[NodeId], node| members.iter().filter(|it| rack(**it) == rack(node)).count();
        let had = beside(self.before, node);
        2 * had >= self.before.len() && self.after.iter().all(|member| beside(self.after, *member) < had)
    }

    pub(crate) fn spares(self, flapping: NodeId, subject: impl Debug) -> Result<(), Violation> {
        ensure(self.before.contains(&flapping) || !self.after.contains(&flapping), RESTART, || {
            format!("node {flapping} flaps, and gets {subject:?}: {self:?}")
        })
    }
}

/// Says why an assignment does not have as many zones as `eligible` offers.
pub(crate) fn lacks_zones(replicas: &[NodeId], eligible: &[NodeId]) -> Option<String> {
    let possible = zone_count(eligible).min(replicas.len());
    (zone_count(replicas) < possible).then(|| format!("{replicas:?} could span {possible} zones"))
}

/// Says so if `holders`, which may repeat, name one of `peers` at least twice more than another.
pub(crate) fn uneven(holders: &[NodeId], peers: &[NodeId]) -> Option<String> {
    let count = |node: &NodeId| holders.iter().filter(|holder| *holder == node).count();
    let counts = SortedMap::from_iter(peers.iter().map(|node| (*node, count(node))));
    let gap = counts.values().max()? - counts.values().min()?;
    (gap > 1).then(|| format!("{counts:?}"))
}

/// Whether a node with the load `high` must give `moved` of it to one with `low`, whatever a measurement's error.
pub(crate) fn is_move_due(high: u64, low: u64, moved: u64) -> bool {
    high > low * 5 / 4 + LOAD_SLACK && high - low >= moved * 3 / 2
}

/// Falls when load passes from a busier node to a less busy one.
pub(crate) fn unevenness(loads: &SortedMap<NodeId, u64>) -> u64 {
    loads.values().map(|load| load * load).sum()
}

/// The members that a vnode should have among `nodes`, unless the operator has chosen their number.
pub(crate) fn vnode_size(nodes: &[NodeId]) -> usize {
    let zones = Zones::of(nodes);
    let holds_five = nodes.len() >= 5 && (zones.can_spread(5) || !zones.can_spread(3));
    if holds_five { 5 } else { nodes.len().min(3) }
}

/// Whether three `members` survive the loss of the larger of two zones, which no five of `nodes` would.
pub(crate) fn would_lose_its_zone_tolerance(members: &[NodeId], nodes: &[NodeId]) -> bool {
    let count = |set: &[NodeId], zone: u128| set.iter().filter(|node| rack(**node) == zone).count();
    let keeps_its_majority_in = |zone: u128| count(members, zone) == 2 && count(nodes, zone) == 2;
    let has_two_zones = (0..3).filter(|zone| count(nodes, *zone) > 0).count() == 2;
    members.len() == 3 && has_two_zones && (0..3).any(keeps_its_majority_in)
}
