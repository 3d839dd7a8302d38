//! Which brokers take the records of a topic, for clients that spare this one passing them on.
//!
//! Owns nothing: the answer is what this node would do with the records itself (`route`), put as addresses. It is out of
//! date as soon as something changes, and does no harm then: whoever is sent records that are not its own passes them on.

use bytes::Bytes;
use types::{NodeId, RangeId, limits};
use wire::Reason;
use wire::response::{Route, Routes};

use crate::action::Reply;
use crate::auth::{Operation, Session};
use crate::event::RequestId;
use crate::node::Node;
use crate::route::Primary;

impl Node {
    /// Tells where the records of a topic go.
    pub(crate) fn routes(&mut self, id: RequestId, session: &Session, topic: Option<&Bytes>) {
        let name = topic.cloned().unwrap_or_default();
        let reply = if self.may(session, Operation::Produce, &name) {
            self.routes_of(&name).map_or(Reply::Failed(Reason::NoSuchTopic), Reply::Routes)
        } else {
            Reply::Failed(Reason::PermissionDenied)
        };
        self.core.reply(id, reply);
    }

    fn routes_of(&mut self, name: &Bytes) -> Option<Routes> {
        let topic = self.topic(name)?;
        let vnode = self.core.meta.of(topic);
        let listed = vnode.topic(topic)?;
        let mut routes = Routes {
            keyspace_bits: listed.keyspace.bits(),
            key_hash: listed.key_hash.id(),
            ..Routes::default()
        };
        let mut known: Vec<NodeId> = Vec::new();
        for (range, listed) in vnode.active_ranges_of(topic).take(limits::ROUTES_MAX) {
            let broker = self.broker_of(range).map(|(node, address)| {
                known.iter().position(|known| *known == node).unwrap_or_else(|| {
                    known.push(node);
                    routes.brokers.push(address);
                    known.len() - 1
                })
            });
            // More nodes than it can count share the rest.
            let broker = broker.and_then(|at| u16::try_from(at).ok()).filter(|at| *at < u16::MAX);
            routes.routes.push(Route { key_end: listed.span.end(), broker });
        }
        Some(routes)
    }

    /// The node that takes the records of a range, and where it takes clients; `None` when this one is as good.
    fn broker_of(&self, range: RangeId) -> Option<(NodeId, Bytes)> {
        let node = match self.primary_of(range) {
            Primary::At(node) if self.core.liveness.is_up(node) => node,
            Primary::At(_) | Primary::Here | Primary::Nobody => return None,
        };
        let address = self.core.meta.cluster().node(node)?.client.as_ref()?;
        Some((node, Bytes::copy_from_slice(address.as_str().as_bytes())))
    }
}
