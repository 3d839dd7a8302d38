//! Tells producers which broker is the primary of each range, so that they can avoid a forwarding hop.
//!
//! Routes are only hints. A broker that receives records for another primary forwards them.

use bytes::Bytes;
use types::{NodeId, RangeId, limits};
use wire::response::{Hello, Route, Routes};
use wire::{Reason, Str};

use crate::context::Context;
use crate::write::{PrimaryLocation, Writer};

/// The client addresses of the nodes that follow this one in id order, for clients to fail over to.
/// Unreachable nodes are included, because this node may be the one that is cut off.
pub(crate) fn other_brokers(ctx: &Context) -> Vec<Bytes> {
    let cluster = ctx.meta.cluster();
    let local = ctx.rt.config.node;
    let after = cluster.nodes().filter(|(id, _)| *id > local);
    let others = after.chain(cluster.nodes().filter(|(id, _)| *id < local));
    let addresses = others.filter_map(|(_, node)| node.client.as_ref()).take(Hello::BROKERS_MAX);
    addresses.map(|address| Bytes::copy_from_slice(address.as_str().as_bytes())).collect()
}

pub(crate) fn describe(ctx: &Context, writer: &Writer, name: &Str) -> Result<Routes, Reason> {
    let id = name.as_ref().and_then(|name| ctx.meta.topic(name)).ok_or(Reason::NoSuchTopic)?;
    let topic = ctx.meta.resolve(id).map_err(|_| Reason::NoSuchTopic)?;
    let entry = topic.row();
    let mut routes =
        Routes { keyspace_bits: entry.keyspace.bits(), key_hash: entry.key_hash.id(), ..Routes::default() };
    let mut nodes: Vec<NodeId> = Vec::new();
    let end = entry.keyspace.routed_size(entry.key_hash);
    for (range, entry) in topic.vnode().active_ranges_of(id).take(limits::ROUTES_MAX) {
        let broker = broker_of(ctx, writer, range).map(|(node, address)| {
            nodes.iter().position(|other| *other == node).unwrap_or_else(|| {
                nodes.push(node);
                routes.brokers.push(address);
                nodes.len() - 1
            })
        });
        // A broker whose index does not fit the wire format gets no direct route.
        let broker = broker.and_then(|index| u16::try_from(index).ok()).filter(|index| *index < u16::MAX);
        routes.routes.push(Route { key_end: entry.span.end(), broker });
    }
    // The client takes the modulus of the hash from the last route.
    if entry.is_fixed() && routes.routes.last().is_some_and(|last| last.key_end < end) {
        routes.routes.push(Route { key_end: end, broker: None });
    }
    Ok(routes)
}

/// The primary of a range and its client address, or `None` if the client should use this node.
fn broker_of(ctx: &Context, writer: &Writer, range: RangeId) -> Option<(NodeId, Bytes)> {
    let PrimaryLocation::Remote(node) = writer.primary_of(ctx, range) else { return None };
    let address = ctx.meta.cluster().node(node)?.client.as_ref()?;
    ctx.rt.liveness.is_up(node).then(|| (node, Bytes::copy_from_slice(address.as_str().as_bytes())))
}
