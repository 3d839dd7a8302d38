//! The nodes that get no automatic work, because an operator's reassignment has taken their last manual partition.
//!
//! Such a node may be about to be destroyed. One that only trades some partitions for others is not. An ordinary
//! reassignment does that to every node, and must not stop all balancing for an hour.
//!
//! The latest news about a node decides. It is held if it was *removed* from a partition later than it was *kept*,
//! by a manual assignment that lists it or by an undrain. So only a new reassignment can begin a hold.

use std::time::Duration;

use metadata::vnode::Assignment;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, NodeId, WallTime, limits};

use super::ROUND_MAX;
use super::recent::Recent;
use crate::context::Context;
use crate::metadata::Catalog;

/// How long a node is held after its reassignment has ended.
const HOLD: Duration = Duration::from_secs(3600);

/// The nodes that some manual assignments name.
#[derive(Clone, Debug, Default, Codec)]
pub(super) struct Named {
    /// By a running reassignment.
    #[codec(len = ..=limits::NODES_MAX)]
    pub(super) removed: SortedSet<NodeId>,
    #[codec(len = ..=limits::NODES_MAX)]
    pub(super) listed: SortedSet<NodeId>,
}

impl Named {
    pub(super) fn add(&mut self, assignment: &Assignment) {
        self.removed.extend(assignment.removing());
        self.listed.extend(assignment.replicas.iter().copied());
    }

    /// An assignment may name a node that has left the cluster.
    pub(super) fn of_current_nodes(&self, meta: &Catalog) -> Self {
        let is_current = |node: &NodeId| meta.cluster().node(*node).is_some();
        Self {
            removed: self.removed.iter().copied().filter(is_current).collect(),
            listed: self.listed.iter().copied().filter(is_current).collect(),
        }
    }
}

/// When each node was last removed and last kept, as one node tells another.
#[derive(Clone, Debug, Codec)]
pub(super) struct Sightings {
    #[codec(len = ..=limits::NODES_MAX)]
    pub(super) removed: SortedMap<NodeId, WallTime>,
    #[codec(len = ..=limits::NODES_MAX)]
    pub(super) kept: SortedMap<NodeId, WallTime>,
}

#[derive(Debug, Default)]
pub(super) struct Holds {
    removed: Recent<NodeId>,
    kept: Recent<NodeId>,
}

impl Holds {
    /// Notes a topic whose manual assignments have just changed.
    pub(super) fn note_change(&mut self, named: &Named, now: WallTime) {
        for node in &named.removed {
            self.removed.note(*node, now);
        }
        for node in &named.listed {
            self.keep(*node, now);
        }
    }

    /// Notes a vnode's tally. A reassignment that goes on prolongs a hold, but does not bring back one that has ended.
    pub(super) fn note_tally(&mut self, named: &Named, surveyed_at: WallTime) {
        // A change in the survey's own millisecond may be later than the tally.
        let at = WallTime(surveyed_at.0.saturating_sub(1));
        for node in &named.removed {
            if self.removed.contains(*node) && !self.is_held(*node) {
                self.keep(*node, at);
            }
        }
        self.note_change(named, at);
    }

    pub(super) fn keep(&mut self, node: NodeId, at: WallTime) {
        self.kept.note(node, at);
    }

    fn is_held(&self, node: NodeId) -> bool {
        self.removed.times().get(&node) > self.kept.times().get(&node)
    }

    pub(super) fn sightings(&self) -> Sightings {
        Sightings { removed: self.removed.times().clone(), kept: self.kept.times().clone() }
    }

    pub(super) fn merge(&mut self, ctx: &Context, Sightings { mut removed, mut kept }: Sightings) {
        removed.retain(|node, _| ctx.meta.cluster().node(*node).is_some());
        kept.retain(|node, _| ctx.meta.cluster().node(*node).is_some());
        self.removed.merge(removed, ctx.rt.wall);
        self.kept.merge(kept, ctx.rt.wall);
    }

    pub(super) fn publish(&mut self, ctx: &mut Context) {
        // The last sighting of a reassignment is up to a round before its end.
        self.removed.expire(ctx.rt.wall, HOLD + ROUND_MAX);
        self.kept.expire(ctx.rt.wall, HOLD + ROUND_MAX);
        ctx.rt.loads.held = self.removed.keys().filter(|node| self.is_held(*node)).collect();
    }
}
