//! Forwards a console's reshard or rebalance to the leader of the cluster Raft group.
//!
//! The CLI reconnects to the leader instead. A browser cannot, because its session exists on one node only.
//! Both requests are idempotent, and neither is forwarded twice.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use peer::Message;
use peer::message::{Forward, ForwardReply};
use types::NodeId;
use wire::request::Envelope;
use wire::{ApiKey, Payload, Reason, Request, Response, VectoredBuf};

use super::{FORWARDED_MAX, RPC_TIMEOUT};
use crate::api::action::{Action, Reply};
use crate::api::event::{CallId, ClusterRequest, RequestId};
use crate::metadata::CLUSTER;
use crate::node::Node;

/// First byte of the forwarded body, followed by a request frame of the client protocol.
pub(super) const TAG: u8 = 0x81;
/// Size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;

/// A request that awaits the leader's reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderCall {
    pub(super) id: RequestId,
    pub(super) to: NodeId,
    key: ApiKey,
}

impl Node {
    /// Forwards an authorized request that only the leader accepts. Returns false if this node must answer.
    pub(crate) fn forward_to_leader(&mut self, id: RequestId, request: &ClusterRequest) -> bool {
        let request = match *request {
            ClusterRequest::Reshard { to, dry_run } => Request::Reshard { to, dry_run },
            ClusterRequest::Rebalance { dry_run } => Request::Rebalance { dry_run },
            _ => return false,
        };
        let is_reachable_peer =
            |node: &NodeId| *node != self.ctx.config.node && self.ctx.liveness.is_up(*node);
        let Some(to) = self.ctx.meta.leader(CLUSTER).filter(is_reachable_peer) else { return false };
        if self.explains.leader_calls.len() >= FORWARDED_MAX {
            self.ctx.reply(id, Reply::Failed(Reason::Overloaded));
            return true;
        }
        let mut body = BytesMut::new();
        body.put_u8(TAG);
        request.encode(0, &mut body);
        let rpc = self.ctx.meta.allocate_rpc_id();
        self.explains.leader_calls.insert(rpc, LeaderCall { id, to, key: request.api_key() });
        let message =
            Message::Forward(Forward { session: 0, user: Bytes::new(), revision: 0, body: body.freeze() });
        self.ctx.out.push(Action::SendRequest { to, rpc, message, timeout: RPC_TIMEOUT });
        true
    }

    pub(super) fn handle_leader_call(&mut self, node: NodeId, call: CallId, body: &Bytes) {
        let result = match decode_request(body) {
            _ if !self.is_serving() => Err(Reason::Unavailable),
            Some(Request::Reshard { to, dry_run }) => self.reshard(to, dry_run),
            Some(Request::Rebalance { dry_run }) => self.rebalance(dry_run),
            _ => Err(Reason::Unsupported),
        };
        let response = match result {
            Ok(Reply::Resharding(plan)) => Response::Ok(Payload::Resharding(plan)),
            Ok(Reply::Rebalancing(plan)) => Response::Ok(Payload::Rebalancing(plan)),
            Ok(_) => Response::Error(Reason::InternalError),
            Err(reason) => Response::Error(reason),
        };
        let mut frame = VectoredBuf::new();
        response.encode(0, &mut frame);
        frame.advance(LENGTH_BYTES);
        let message = Message::ForwardReply(ForwardReply::Response(frame.copy_to_bytes(frame.remaining())));
        self.ctx.out.push(Action::SendResponse { to: node, call, message });
    }

    /// Relays the leader's reply. `None` means that the RPC failed, so the outcome is unknown.
    pub(super) fn on_leader_reply(&mut self, call: LeaderCall, reply: Option<ForwardReply>) {
        let reply = match reply {
            Some(ForwardReply::Response(body)) => {
                match wire::response::Reply::split(body).and_then(|reply| reply.decode(call.key)) {
                    Ok(Response::Ok(Payload::Resharding(plan))) => Reply::Resharding(plan),
                    Ok(Response::Ok(Payload::Rebalancing(plan))) => Reply::Rebalancing(plan),
                    Ok(Response::Error(reason)) => Reply::Failed(reason),
                    _ => Reply::Failed(Reason::InternalError),
                }
            }
            // The leader runs an older release.
            Some(ForwardReply::NotServed { .. }) => Reply::Failed(Reason::NotLeaseHolder),
            Some(ForwardReply::Overloaded) => Reply::Failed(Reason::Overloaded),
            None => Reply::Failed(Reason::Timeout),
        };
        self.ctx.reply(call.id, reply);
    }
}

fn decode_request(body: &Bytes) -> Option<Request> {
    let (envelope, payload) = Envelope::split(body.slice_ref(body.get(1 + LENGTH_BYTES..)?))?;
    Request::decode(ApiKey::from_number(envelope.api_key)?, payload).ok()
}
