//! Failure domains: sets of nodes that are likely to fail together.
//!
//! A configurable node attribute, such as the rack, partitions the nodes. Each value names a domain, and all
//! nodes without a value share one more.

use bytes::Bytes;
use types::NodeId;
use types::collections::{SharedSort, SortedMap, SortedSet};

/// A node's value of the attribute; `None` for a node that has none.
pub type Domain = Option<Bytes>;

/// The domain attribute of each node that has one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Domains {
    values: SortedMap<NodeId, Bytes>,
}

impl Domains {
    /// If a node appears twice, the last value wins.
    #[must_use]
    pub fn new(values: impl IntoIterator<Item = (NodeId, Bytes)>) -> Self {
        Self { values: values.into_iter().collect() }
    }

    /// The domain a node is in.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Domain {
        self.values.get(&node).cloned()
    }

    /// The number of distinct domains among `nodes`.
    #[must_use]
    pub fn count(&self, nodes: &[NodeId]) -> usize {
        nodes.iter().map(|node| self.of(*node)).collect::<SortedSet<_>>().len()
    }

    /// Reorders `nodes` round-robin across domains. Domains are ordered by their first node, and nodes keep
    /// their order within a domain.
    #[must_use]
    pub fn interleave(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let mut taken: SortedMap<Domain, usize> = SortedMap::new();
        let mut first_index: SortedMap<Domain, usize> = SortedMap::new();
        let mut order: Vec<(usize, usize, NodeId)> = Vec::with_capacity(nodes.len());
        for (index, node) in nodes.iter().enumerate() {
            let domain = self.of(*node);
            let first = *first_index.entry(domain.clone()).or_insert(index);
            let round = taken.entry(domain).or_insert(0);
            order.push((*round, first, *node));
            *round += 1;
        }
        order.shared_sort_by_key(|(round, first, _)| (*round, *first));
        order.into_iter().map(|(_, _, node)| node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleave_takes_one_node_per_domain_per_round() {
        let rack = |id, value: &'static str| (NodeId(id), Bytes::from_static(value.as_bytes()));
        let domains = Domains::new([rack(1, "a"), rack(2, "a"), rack(3, "b"), rack(5, "b")]);
        let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| node.0).collect::<Vec<_>>();
        let nodes = [1, 2, 4, 6, 3, 5].map(NodeId);
        // 4 and 6 have no value: together they are the second domain.
        assert_eq!(ids(domains.interleave(&nodes)), [1, 4, 3, 2, 6, 5]);
        assert_eq!((domains.count(&nodes), domains.count(&nodes[2..4]), domains.count(&[])), (3, 1, 0));
        assert_eq!(ids(Domains::default().interleave(&nodes)), [1, 2, 4, 6, 3, 5]);
    }
}
