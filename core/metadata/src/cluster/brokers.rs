//! How Kafka clients know the nodes: by a broker id, and by one address per listener.
//!
//! Every node has an id, because it can be a replica without having a listener. It keeps the id that it
//! asks for when it is added, which may be that of a removed node. Otherwise it gets the next free number of a
//! counter that starts at 1.
//!
//! Addresses may collide here: a node can take over that of a dead one.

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
        self.by_node.values().all(|(id, _)| ids.insert(*id))
    }

    fn node_of(&self, id: u32) -> Option<NodeId> {
        self.by_node.iter().find(|(_, (own, _))| *own == id).map(|(node, _)| *node)
    }

    /// Gives a new node its id. A refusal changes nothing.
    pub(super) fn add(&mut self, node: NodeId, wanted: Option<u32>) -> Result<(), Refusal> {
        let id = match wanted {
            Some(id) if i32::try_from(id).is_err() => return Err(Refusal::InvalidNode),
            Some(id) if self.node_of(id).is_some() => return Err(Refusal::BrokerIdTaken),
            Some(id) => id,
            None => {
                let mut ids = self.last_id.saturating_add(1)..=i32::MAX.cast_unsigned();
                self.last_id = ids.find(|id| self.node_of(*id).is_none()).ok_or(Refusal::TooManyNodes)?;
                self.last_id
            }
        };
        self.by_node.insert(node, (id, KafkaAddresses::new()));
        Ok(())
    }
}

impl Cluster {
    /// `None` for an unknown or removed node.
    #[must_use]
    pub fn broker_id(&self, node: NodeId) -> Option<i32> {
        self.brokers.by_node.get(&node)?.0.try_into().ok()
    }

    /// The current node with this broker id. O(nodes).
    #[must_use]
    pub fn node_of_broker(&self, id: i32) -> Option<NodeId> {
        self.brokers.node_of(id.try_into().ok()?)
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

    /// Follows the removal of nodes.
    pub(super) fn release_broker_ids(&mut self) {
        self.brokers.by_node.retain(|node, _| self.nodes.by_id.contains_key(node));
    }
}
