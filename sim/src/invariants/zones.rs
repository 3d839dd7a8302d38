//! The spread of Raft groups over zones.
//!
//! ZONES: once the faults have stopped, any one zone can be lost. No zone has half or more of a group's voters,
//! where the nodes allow that.

use types::NodeId;
use types::collections::SortedMap;

use super::control::rack;

/// The number of nodes in each zone. A node's zone is its rack.
#[derive(Debug)]
pub(crate) struct Zones(SortedMap<u128, usize>);

impl Zones {
    pub(crate) fn of(nodes: &[NodeId]) -> Self {
        let mut sizes = SortedMap::new();
        for node in nodes {
            *sizes.entry(rack(*node)).or_default() += 1;
        }
        Self(sizes)
    }

    /// Whether these nodes can seat so many voters, with fewer than half of them in each zone.
    pub(crate) fn can_spread(&self, voters: usize) -> bool {
        let share_max = voters.saturating_sub(1) / 2;
        let seats: usize = self.0.values().map(|size| share_max.min(*size)).sum();
        seats >= voters
    }

    /// A zone without which these nodes have no majority.
    pub(crate) fn indispensable(&self) -> Option<u128> {
        let total: usize = self.0.values().sum();
        self.0.iter().find(|(_, size)| 2 * **size >= total).map(|(zone, _)| *zone)
    }
}
