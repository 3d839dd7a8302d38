//! The nodes that get no automatic work, because an operator's reassignment has removed them.
//!
//! Such a node may be about to be destroyed. One that only trades some partitions for others is not. An ordinary
//! reassignment does that to every node, and must not stop all balancing for an hour.

use std::time::Duration;

use metadata::vnode::Assignment;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, NodeId, WallTime, limits};

use super::ROUND_MAX;
use super::recent::Recent;
use crate::context::Context;

/// How long a node is held after its reassignment has ended.
const HOLD: Duration = Duration::from_secs(3600);

/// The nodes that some running reassignments name.
#[derive(Debug, Default)]
pub(super) struct Named {
    removed: SortedSet<NodeId>,
    targets: SortedSet<NodeId>,
}

impl Named {
    pub(super) fn add(&mut self, assignment: &Assignment) {
        if assignment.reassignment.is_some() {
            self.removed.extend(assignment.removing());
            self.targets.extend(assignment.replicas.iter().copied());
        }
    }
}

/// When each node was last seen in a reassignment, as one node tells another.
#[derive(Clone, Debug, Codec)]
pub(super) struct Sightings {
    #[codec(len = ..=limits::NODES_MAX)]
    pub(super) removed: SortedMap<NodeId, WallTime>,
    #[codec(len = ..=limits::NODES_MAX)]
    pub(super) targets: SortedMap<NodeId, WallTime>,
}

#[derive(Debug, Default)]
pub(super) struct Holds {
    removed: Recent<NodeId>,
    targets: Recent<NodeId>,
    /// The nodes that some manual assignment lists, as of the latest round.
    pub(super) assigned_by_hand: SortedSet<NodeId>,
}

impl Holds {
    pub(super) fn note(&mut self, named: &Named, now: WallTime) {
        for node in &named.removed {
            self.removed.note(*node, now);
        }
        for node in &named.targets {
            self.targets.note(*node, now);
        }
    }

    pub(super) fn sightings(&self) -> Sightings {
        Sightings { removed: self.removed.times().clone(), targets: self.targets.times().clone() }
    }

    pub(super) fn merge(&mut self, ctx: &Context, Sightings { mut removed, mut targets }: Sightings) {
        removed.retain(|node, _| ctx.meta.cluster().node(*node).is_some());
        targets.retain(|node, _| ctx.meta.cluster().node(*node).is_some());
        self.removed.merge(removed, ctx.rt.wall);
        self.targets.merge(targets, ctx.rt.wall);
    }

    pub(super) fn publish(&mut self, ctx: &mut Context) {
        // The partitions that leave a node may take longer than those that come to it.
        for (node, removed_at) in self.removed.times() {
            if self.targets.contains(*node) {
                self.targets.note(*node, *removed_at);
            }
        }
        // The last sighting of a reassignment is up to a round before its end.
        self.removed.expire(ctx.rt.wall, HOLD + ROUND_MAX);
        self.targets.expire(ctx.rt.wall, HOLD + ROUND_MAX);
        let is_wanted = |node: &NodeId| self.targets.contains(*node) && self.assigned_by_hand.contains(node);
        ctx.rt.loads.held = self.removed.keys().filter(|node| !is_wanted(node)).collect();
    }
}
