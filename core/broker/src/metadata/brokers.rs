//! The nodes as Kafka brokers.

use metadata::cluster::{KafkaAddresses, NodeAddress};
use types::NodeId;

use super::Catalog;
use crate::api::kafka::admin::Broker;
use crate::api::kafka::{Config, Listener};

/// How the clients of `listener` reach `node`, if it has registered an address.
pub(crate) fn broker(meta: &Catalog, node: NodeId, listener: u8) -> Option<Broker> {
    broker_at(meta, node, meta.cluster().kafka_addresses(node)?, listener)
}

/// A node that lacks `listener` is reached at its main address.
pub(crate) fn broker_at(
    meta: &Catalog,
    node: NodeId,
    addresses: &KafkaAddresses,
    listener: u8,
) -> Option<Broker> {
    let address = addresses.get(&listener).or(addresses.get(&(Listener::Main as u8)))?;
    let (host, port) = address.as_str().rsplit_once(':')?;
    Some(Broker {
        id: meta.cluster().broker_id(node)?,
        // Clients add the brackets of an IPv6 address themselves.
        host: host.trim_matches(['[', ']']).to_owned(),
        port: port.parse().ok()?,
        rack: rack(meta, node).map(str::to_owned),
    })
}

/// The node's zone, which Kafka calls its rack.
pub(crate) fn rack(meta: &Catalog, node: NodeId) -> Option<&str> {
    let key = meta.spread_by().unwrap_or("rack");
    meta.cluster().node(node)?.attributes.get(key).map(|value| &**value)
}

/// The addresses that a node registers.
pub(crate) fn addresses_of(config: &Config) -> KafkaAddresses {
    let all = [(Listener::Main, &config.address), (Listener::Internal, &config.internal_address)].into_iter();
    all.filter_map(|(listener, it)| Some((listener as u8, NodeAddress::new(it.as_ref()?.as_bytes()).ok()?)))
        .collect()
}
