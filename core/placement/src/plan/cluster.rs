//! The nodes as the planner sees them, and what it has planned for them so far.

use types::collections::SortedMap;
use types::{Codec, NodeId};

use super::RangeLoad;
use crate::load::{DiskUse, NodeLoad};

/// From this many thousandths on, a node gets no work that can stay where it is. The distance to
/// [`DiskUse::NEARLY_FULL`] keeps ranges from returning as soon as it has deleted a segment.
const ROOM_BELOW: u64 = 850;

/// Disks within this many thousandths count as equally full.
const SAME_FRACTION: u64 = 10;

/// What a node may keep and get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Standing {
    /// Healthy for the balance delay. Only such nodes take part in [`balance`](super::balance()).
    Settled = 0,
    /// Healthy for some seconds. It also gets replicas that improve zones and soft rules.
    Steady = 1,
    /// Healthy just now. It gets new ranges, and replicas that must go somewhere.
    Up = 2,
    /// Its disk is slow. It gets replicas only if no healthy node can.
    Slow = 3,
    /// An operator's reassignment has lately removed it. It is the last resort among the nodes that are up.
    Held = 4,
    /// Unreachable, or still joining. It keeps its places.
    Down = 5,
    /// Dead for so long that it is replaced.
    Lost = 6,
    /// Draining or removed.
    Leaving = 7,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Node {
    pub load: NodeLoad,
    pub standing: Standing,
    /// It refuses records for lack of space.
    pub is_full: bool,
}

/// How suitable a node is for a replica that must go somewhere. The best is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    Healthy,
    Slow,
    NearlyFull,
    Held,
    Full,
    Down,
    Lost,
    Leaving,
}

impl Node {
    pub(super) fn is_nearly_full(&self) -> bool {
        self.is_full || self.load.disk.is_some_and(DiskUse::is_nearly_full)
    }

    pub(super) fn fitness(&self) -> Fitness {
        match self.standing {
            Standing::Leaving => Fitness::Leaving,
            Standing::Lost => Fitness::Lost,
            Standing::Down => Fitness::Down,
            _ if self.is_full => Fitness::Full,
            Standing::Held => Fitness::Held,
            _ if self.is_nearly_full() => Fitness::NearlyFull,
            Standing::Slow => Fitness::Slow,
            Standing::Settled | Standing::Steady | Standing::Up => Fitness::Healthy,
        }
    }
}

/// All registered nodes. Any other node counts as [`Standing::Leaving`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    nodes: SortedMap<NodeId, Node>,
    /// The used thousandths of the emptiest disk that stays.
    emptiest: u64,
}

impl Cluster {
    #[must_use]
    pub fn new(nodes: impl IntoIterator<Item = (NodeId, Node)>) -> Self {
        let nodes: SortedMap<NodeId, Node> = nodes.into_iter().collect();
        let staying = nodes.values().filter(|node| node.fitness() < Fitness::Lost);
        let emptiest = staying.filter_map(|node| node.load.disk).map(DiskUse::thousandths).min();
        Self { nodes, emptiest: emptiest.unwrap_or(0) }
    }

    /// Sorted, with the loads that they will have after the planned changes.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.nodes.iter().map(|(id, node)| (*id, node))
    }

    #[must_use]
    pub fn node(&self, id: NodeId) -> Node {
        let removed = Node { load: NodeLoad::default(), standing: Standing::Leaving, is_full: false };
        self.nodes.get(&id).copied().unwrap_or(removed)
    }

    pub(super) fn is_registered(&self, id: NodeId) -> bool {
        self.nodes.contains_key(&id)
    }

    /// Books a range's change from the replicas `old` to `new`. Either may be empty.
    pub fn shift(&mut self, old: &[NodeId], new: &[NodeId], load: RangeLoad) {
        self.book(old, load, u64::saturating_sub);
        self.book(new, load, u64::saturating_add);
    }

    fn book(&mut self, replicas: &[NodeId], load: RangeLoad, apply: fn(u64, u64) -> u64) {
        for (position, id) in replicas.iter().enumerate() {
            let Some(Node { load: total, .. }) = self.nodes.get_mut(id) else { continue };
            total.replicas = apply(total.replicas, 1);
            total.filling = apply(total.filling, load.fills_disks().into());
            total.load = apply(total.load, load.appended);
            if position == 0 {
                total.leaders = apply(total.leaders, 1);
                total.load = apply(total.load, load.served);
                total.leader_load = apply(total.leader_load, load.of_leader());
            }
        }
    }

    /// Whether the node has space for work that could also stay where it is.
    pub(super) fn has_room(&self, node: &Node) -> bool {
        let used = node.load.disk.map_or(0, DiskUse::thousandths);
        !node.is_nearly_full() && (used < ROOM_BELOW || used <= self.emptiest + SAME_FRACTION)
    }
}

/// How many of one topic's ranges each node has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    nodes: SortedMap<NodeId, Count>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    leaders: u64,
    replicas: u64,
}

impl Counts {
    /// Counts the given replica lists.
    #[must_use]
    pub fn of<'a>(lists: impl IntoIterator<Item = &'a [NodeId]>) -> Self {
        let mut counts = Self::default();
        for replicas in lists {
            counts.add(replicas);
        }
        counts
    }

    /// Counts one more range. Its preferred leader is first.
    pub fn add(&mut self, replicas: &[NodeId]) {
        self.book(replicas, u64::saturating_add);
    }

    pub fn remove(&mut self, replicas: &[NodeId]) {
        self.book(replicas, u64::saturating_sub);
    }

    fn book(&mut self, replicas: &[NodeId], apply: fn(u64, u64) -> u64) {
        for (position, node) in replicas.iter().enumerate() {
            let count = self.nodes.entry(*node).or_default();
            count.replicas = apply(count.replicas, 1);
            count.leaders = apply(count.leaders, u64::from(position == 0));
        }
    }

    #[must_use]
    pub fn leaders(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |count| count.leaders)
    }

    /// As the leader or a follower.
    #[must_use]
    pub fn replicas(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |count| count.replicas)
    }
}
