//! Serves peers' requests for local replicas.
//!
//! - Data from peers is validated first, including both checksums of every batch.
//! - Peers are served only after recovery, because until then an existing replica could be reported missing.

use peer::Message;
use peer::message::replica::{Error, ReplicaRequest, Reply, Request};
use storage::store;
use types::{NodeId, limits};

use super::{Replicas, guard, translate};
use crate::api::event::CallId;
use crate::metadata::Catalog;
use crate::runtime::tags::replica::ReplicaIo;
use crate::runtime::{InternalEvent, Runtime};

/// One peer's in-flight requests to this node.
#[derive(Debug, Default)]
pub(super) struct InboundLoad {
    calls: usize,
    bytes: usize,
}

impl Replicas {
    pub(crate) fn on_peer_request(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        node: NodeId,
        call: CallId,
        message: ReplicaRequest,
    ) {
        let bytes = translate::request_bytes(&message.request);
        let tag = ReplicaIo { node, call, segment: message.segment, bulk: message.bulk, bytes };
        match self.admit(rt, meta, tag, message) {
            Ok(request) => self.submit_for_peer(rt, meta, tag, request),
            Err(refusal) => rt.respond(node, call, Message::ReplicaReply(refusal)),
        }
    }

    /// Whether the request needs no metadata. Repair probes random nodes for stray replicas, which would
    /// otherwise load every topic on every node.
    pub(crate) fn is_probe_of_nothing(&self, meta: &Catalog, message: &ReplicaRequest) -> bool {
        message.request == Request::Inspect && meta.is_fully_loaded() && self.local(message.segment).is_none()
    }

    fn admit(
        &mut self,
        rt: &Runtime,
        meta: &Catalog,
        tag: ReplicaIo,
        message: ReplicaRequest,
    ) -> Result<store::Request, Reply> {
        let is_loaded = meta.is_topic_loaded(tag.segment.range.topic);
        if !rt.is_serving() || !(is_loaded || self.is_probe_of_nothing(meta, &message)) {
            return Err(Reply::NotServed);
        }
        let request = translate::from_peer(message).map_err(|invalid| failed(&invalid.to_string()))?;
        guard::check(meta, &request)?;
        if !self.delete_precondition.check(tag.node, &request) {
            return Err(Reply::NotServed);
        }
        let load = self.inbound.entry(tag.node).or_default();
        let fits = load.calls < limits::REPLICA_CALLS_PER_NODE_MAX
            && load.bytes.saturating_add(tag.bytes) <= rt.config.budget.replica_bytes;
        // Admit an oversized request if it is the only one.
        if !fits && load.calls > 0 {
            return Err(Reply::Failed(Error::Overloaded));
        }
        load.calls += 1;
        load.bytes += tag.bytes;
        Ok(request)
    }

    /// Sends the store's reply to the peer that made the request.
    pub(crate) fn finish_peer_request(&mut self, rt: &mut Runtime, tag: ReplicaIo, reply: store::Reply) {
        let ReplicaIo { node, call, segment, bulk, bytes } = tag;
        let load = self.inbound.get_mut(&node).expect("the request was admitted");
        assert!(load.calls > 0 && load.bytes >= bytes, "a request releases only what it was charged");
        load.calls -= 1;
        load.bytes -= bytes;
        if load.calls == 0 {
            assert_eq!(load.bytes, 0, "a peer without requests is charged nothing");
            self.inbound.remove(&node);
        }
        match reply {
            // The peer will just try another replica, so this node must look into the failure itself.
            store::Reply::Failed(store::Error::Damaged(_) | store::Error::Storage(_)) => {
                rt.emit(InternalEvent::ReadFailed(segment));
            }
            store::Reply::Verified(store::Report { damage: Some(_), .. }) => {
                rt.emit(InternalEvent::VerificationFailed(segment));
            }
            store::Reply::Verified(report) => {
                rt.emit(InternalEvent::VerificationPassed(segment, report.records, report.bytes));
            }
            _ => {}
        }
        let reply = translate::reply_to_peer(segment, reply);
        let limit = if bulk { limits::REPLICA_BULK_BYTES_MAX } else { limits::REPLICA_FRAME_BYTES_MAX };
        let reply = match translate::reply_bytes(&reply) {
            bytes if bytes <= limit => reply,
            _ if bulk => Reply::TooLarge,
            _ => failed("the batch is too large to send"),
        };
        rt.respond(node, call, Message::ReplicaReply(reply));
    }
}

fn failed(detail: &str) -> Reply {
    Reply::Failed(Error::Storage { detail: translate::truncate_detail(detail) })
}
