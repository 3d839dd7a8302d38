//! Tells producers which broker is the primary of each range, so that they can avoid a forwarding hop.
//!
//! Routes are only hints. A broker that receives records for another primary forwards them.

use bytes::Bytes;
use types::{NodeId, RangeId, limits};
use wire::Reason;
use wire::response::{Hello, Route, Routes};

use crate::api::action::Reply;
use crate::api::event::RequestId;
use crate::auth::{Operation, Role, Session};
use crate::metadata::lookup::PrimaryLocation;
use crate::node::Node;

impl Node {
    /// The client addresses of the nodes that follow this one in id order, for clients to fail over to.
    /// Unreachable nodes are included, because this node may be the one that is cut off.
    #[must_use]
    pub fn other_brokers(&self) -> Vec<Bytes> {
        let (cluster, local) = (self.ctx.meta.cluster(), self.ctx.config.node);
        let after = cluster.nodes().filter(|(id, _)| *id > local);
        let others = after.chain(cluster.nodes().filter(|(id, _)| *id < local));
        let addresses = others.filter_map(|(_, node)| node.client.as_ref()).take(Hello::BROKERS_MAX);
        addresses.map(|address| Bytes::copy_from_slice(address.as_str().as_bytes())).collect()
    }

    pub(crate) fn on_routes_request(&mut self, id: RequestId, session: &Session, topic: Option<&Bytes>) {
        let name = topic.cloned().unwrap_or_default();
        // An operator needs the topic's key hash to split a range by key.
        let reply = if self.is_authorized(session, Operation::Produce, &name)
            || self.has_role(session, Role::Operator)
        {
            self.routes_of(&name).map_or(Reply::Failed(Reason::NoSuchTopic), Reply::Routes)
        } else {
            Reply::Failed(Reason::PermissionDenied)
        };
        self.ctx.reply(id, reply);
    }

    fn routes_of(&mut self, name: &Bytes) -> Option<Routes> {
        let topic = self.topic(name)?;
        let vnode = self.ctx.meta.state_for(topic);
        let entry = vnode.topic(topic)?;
        let mut routes = Routes {
            keyspace_bits: entry.keyspace.bits(),
            key_hash: entry.key_hash.id(),
            ..Routes::default()
        };
        let mut nodes: Vec<NodeId> = Vec::new();
        for (range, entry) in vnode.active_ranges_of(topic).take(limits::ROUTES_MAX) {
            let broker = self.broker_of(range).map(|(node, address)| {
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
        Some(routes)
    }

    /// The primary of a range and its client address, or `None` if the client should use this node.
    fn broker_of(&self, range: RangeId) -> Option<(NodeId, Bytes)> {
        let node = match self.primary_of(range) {
            PrimaryLocation::Remote(node) if self.ctx.liveness.is_up(node) => node,
            PrimaryLocation::Remote(_) | PrimaryLocation::Local | PrimaryLocation::Unavailable => {
                return None;
            }
        };
        let address = self.ctx.meta.cluster().node(node)?.client.as_ref()?;
        Some((node, Bytes::copy_from_slice(address.as_str().as_bytes())))
    }
}
