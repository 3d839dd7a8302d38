//! Dispatches peer events.
//!
//! Messages about replicas, forwarded writes, high watermarks and consumer groups go to their modules.
//! Everything else goes to the metadata layer.

use peer::Message;
use types::NodeId;

use crate::api::event::{PeerEvent, RpcId};
use crate::node::Node;

impl Node {
    pub(crate) fn on_peer_event(&mut self, node: NodeId, event: PeerEvent) {
        match event {
            PeerEvent::Up | PeerEvent::Down => {
                let up = matches!(event, PeerEvent::Up);
                self.ctx.on_peer_event(node, event);
                self.on_peer_connection_reset(node);
                self.on_follower_connectivity(node, up);
                self.repair_on_connection_change(node, up);
            }
            PeerEvent::Request { call, message: Message::Replica(request) } => {
                self.on_replica_request(node, call, request)
            }
            PeerEvent::Request { call, message: Message::Append(append) } => {
                self.on_forwarded_append(node, call, append)
            }
            PeerEvent::Request { call, message: Message::Watermark(watch) } => {
                self.on_watermark_request(node, call, watch)
            }
            PeerEvent::Request { call, message: Message::Forward(forward) } => {
                self.handle_forwarded_explain(node, call, forward);
            }
            PeerEvent::Request { call, message: Message::MemberHeartbeats(members) } => {
                self.handle_member_heartbeats(node, call, members)
            }
            PeerEvent::Request { call, message: Message::MemberCommit(commit) } => {
                self.handle_forwarded_commit(node, call, commit)
            }
            PeerEvent::Request { call, message: Message::Members(key) } => {
                self.handle_members_query(node, call, &key)
            }
            PeerEvent::Request { call, message: Message::Readers(key) } => {
                self.handle_readers_query(node, call, &key)
            }
            PeerEvent::Message(Message::AssignmentChanged(assigned)) => {
                self.on_assignment_notification(node, &assigned)
            }
            PeerEvent::Message(Message::Loads(loads)) => self.on_load_report(loads),
            PeerEvent::Response { rpc, message } if self.remote_members.owns_rpc(rpc) => {
                self.on_group_rpc_reply(rpc, Some(message));
            }
            PeerEvent::RpcFailed { rpc } if self.remote_members.owns_rpc(rpc) => {
                self.on_group_rpc_reply(rpc, None)
            }
            PeerEvent::Response { rpc, message } if self.is_data_rpc(rpc) => {
                self.on_data_rpc_response(rpc, Some(message));
            }
            PeerEvent::RpcFailed { rpc } if self.is_data_rpc(rpc) => self.on_data_rpc_response(rpc, None),
            PeerEvent::Message(_)
            | PeerEvent::Request { .. }
            | PeerEvent::Response { .. }
            | PeerEvent::RpcFailed { .. }
            | PeerEvent::StatusChanged { .. } => self.ctx.on_peer_event(node, event),
        }
    }

    /// Fails the RPCs sent over the previous connection to `node`. Runs on both connect and disconnect.
    fn on_peer_connection_reset(&mut self, node: NodeId) {
        self.ctx.fail_replica_rpcs(node);
        self.fail_forward_rpcs(node);
        self.forwarders.retry_soon(self.ctx.now);
        self.fail_watermark_rpcs(node);
        self.fail_group_rpcs_to(node);
        self.fail_explain_rpcs_to(node);
        self.watermarks.retry_soon(self.ctx.now);
    }

    fn is_data_rpc(&self, rpc: RpcId) -> bool {
        self.ctx.replica_client.is_pending(rpc)
            || self.forwarders.is_pending(rpc)
            || self.watermarks.is_pending(rpc)
            || self.explains.owns_rpc(rpc)
    }

    /// Routes a response to the module that sent the RPC. A response of the wrong type counts as a failed
    /// RPC.
    fn on_data_rpc_response(&mut self, rpc: RpcId, message: Option<Message>) {
        if self.forwarders.is_pending(rpc) {
            let reply = match message {
                Some(Message::AppendReply(reply)) => Some(reply),
                Some(_) | None => None,
            };
            return self.on_forward_response(rpc, reply);
        }
        if self.watermarks.is_pending(rpc) {
            let reply = match message {
                Some(Message::WatermarkReply(reply)) => Some(reply),
                Some(_) | None => None,
            };
            return self.on_watermark_response(rpc, reply);
        }
        if self.explains.owns_rpc(rpc) {
            let reply = match message {
                Some(Message::ForwardReply(reply)) => Some(reply),
                Some(_) | None => None,
            };
            return self.on_explain_reply(rpc, reply);
        }
        let reply = match message {
            Some(Message::ReplicaReply(reply)) => Some(reply),
            Some(_) | None => None,
        };
        self.ctx.on_replica_rpc_response(rpc, reply);
    }
}
