//! How Kafka clients know the nodes: by a small broker id, and by one address per listener.
//!
//! Every node has an id, because it can be a replica without having a listener. Ids
//! start at 1 and are never reused. Addresses may collide here: a node can take over that of a dead one.

use types::codec::Codec;
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, NodeId, limits};

use super::{Cluster, NodeAddress, Refusal, Reply};

const LOST_IDS_MAX: u32 = 1000;

/// A node's Kafka addresses, by the number of the listener.
pub type KafkaAddresses = SortedMap<u8, NodeAddress>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub(super) struct Brokers {
    last_id: u32,
    #[codec(len = ..=limits::NODES_MAX)]
    by_node: SortedMap<NodeId, (u32, KafkaAddresses)>,
}

impl Brokers {
    fn is_valid(&self) -> bool {
        let mut ids = SortedSet::new();
        self.by_node.values().all(|(id, _)| *id <= self.last_id && ids.insert(*id))
    }
}

impl Cluster {
    /// `None` for an unknown or removed node.
    #[must_use]
    pub fn broker_id(&self, node: NodeId) -> Option<i32> {
        self.brokers.by_node.get(&node)?.0.try_into().ok()
    }

    /// `None` if the node has no broker id.
    #[must_use]
    pub fn kafka_addresses(&self, node: NodeId) -> Option<&KafkaAddresses> {
        self.brokers.by_node.get(&node).map(|(_, addresses)| addresses)
    }

    /// Where the clients of `listener` reach the node.
    #[must_use]
    pub fn kafka_address(&self, node: NodeId, listener: u8) -> Option<&NodeAddress> {
        self.kafka_addresses(node)?.get(&listener)
    }

    pub(super) fn set_kafka_addresses(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        addresses: KafkaAddresses,
    ) -> Result<Reply, Refusal> {
        self.nodes.check_exists(node)?;
        if incarnation < self.nodes.by_id[&node].incarnation {
            return Err(Refusal::StaleIncarnation);
        }
        self.brokers.by_node.get_mut(&node).ok_or(Refusal::NoSuchNode)?.1 = addresses;
        Ok(Reply::NodesChanged(self.nodes.revision))
    }

    /// Passes the ids that lost entries may have assigned, and that clients may remember with another address.
    pub(super) fn skip_lost_broker_ids(&mut self) {
        self.brokers.last_id = self.brokers.last_id.saturating_add(LOST_IDS_MAX);
    }

    /// Follows a change of the node table.
    pub(super) fn assign_broker_ids(&mut self) {
        let Brokers { last_id, by_node } = &mut self.brokers;
        by_node.retain(|node, _| self.nodes.by_id.contains_key(node));
        for node in self.nodes.by_id.keys() {
            by_node.entry(*node).or_insert_with(|| {
                *last_id = last_id.saturating_add(1);
                (*last_id, KafkaAddresses::new())
            });
        }
    }
}
