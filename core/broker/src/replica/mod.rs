//! Sends store requests to local or remote replicas through one interface, and serves such requests from
//! peers.
//!
//! - Each request's waiter gets exactly one response.
//! - Requests for one segment with the same priority arrive in order.
//! - Data from peers is validated first, including both checksums of every batch.
//! - Peers are served only after recovery, because until then an existing replica could be reported missing.

pub(crate) mod append_batcher;
mod delete_precondition;
pub(crate) mod disk_health;
mod guard;
pub(crate) mod selector;
mod translate;

use std::collections::BTreeMap;
use std::time::Duration;

use peer::Message;
use peer::message::replica::{self, ReplicaRequest};
use storage::store;
use types::{NodeId, SegmentId, limits};

use crate::admin::backup;
use crate::api::action::Action;
use crate::api::event::{CallId, RpcId};
use crate::node::{Context, Node, StoreWaiter};

pub(crate) use translate::storage_error;

/// Timeout for a request that needs at most one write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a read or a timestamp lookup.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a request that reads the entire replica.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(120);

/// The outcome of a request to a local or remote replica.
#[derive(Clone, Debug)]
pub(crate) enum ReplicaResponse {
    /// The store's reply.
    Store(store::Reply),
    /// The request had no effect: it was never sent, or the node declined to serve it.
    Unreachable,
    /// The request was sent, but its outcome is unknown.
    NoReply,
}

impl ReplicaResponse {
    /// Converts transport failures into store errors, for callers that try another replica on any failure.
    pub(crate) fn into_store_reply(self) -> store::Reply {
        match self {
            Self::Store(reply) => reply,
            Self::Unreachable => store::Reply::Failed(storage_error("the node cannot be reached".to_owned())),
            Self::NoReply => store::Reply::Failed(storage_error("the node did not reply".to_owned())),
        }
    }
}

/// Outgoing replica RPCs and admission control for incoming ones.
#[derive(Debug, Default)]
pub(crate) struct ReplicaClient {
    pending: BTreeMap<RpcId, PendingRpc>,
    /// Responses awaiting dispatch, in arrival order.
    responses: Vec<(NodeId, StoreWaiter, ReplicaResponse)>,
    inbound: BTreeMap<NodeId, InboundLoad>,
    delete_precondition: delete_precondition::DeletePrecondition,
}

#[derive(Debug)]
struct PendingRpc {
    node: NodeId,
    segment: SegmentId,
    waiter: StoreWaiter,
    /// A bulk read, kept to be resent at normal priority if its response is too large.
    retry: Option<store::Request>,
}

/// One peer's in-flight requests to this node.
#[derive(Clone, Copy, Debug, Default)]
struct InboundLoad {
    calls: usize,
    bytes: usize,
}

impl ReplicaClient {
    /// Takes the responses that are awaiting dispatch.
    pub(crate) fn take_responses(&mut self) -> Vec<(NodeId, StoreWaiter, ReplicaResponse)> {
        std::mem::take(&mut self.responses)
    }

    pub(crate) fn has_responses(&self) -> bool {
        !self.responses.is_empty()
    }

    /// Whether `rpc` is an outstanding replica RPC.
    pub(crate) fn is_pending(&self, rpc: RpcId) -> bool {
        self.pending.contains_key(&rpc)
    }

    fn admit(&mut self, node: NodeId, bytes: usize, bytes_max: usize) -> bool {
        let inbound = self.inbound.entry(node).or_default();
        let fits = inbound.calls < limits::REPLICA_CALLS_PER_NODE_MAX
            && inbound.bytes.saturating_add(bytes) <= bytes_max;
        // Admit an oversized request if it is the only one.
        let admitted = fits || inbound.calls == 0;
        if admitted {
            inbound.calls += 1;
            inbound.bytes += bytes;
        }
        admitted
    }

    fn release(&mut self, node: NodeId, bytes: usize) {
        let Some(inbound) = self.inbound.get_mut(&node) else { return };
        assert!(inbound.calls > 0 && inbound.bytes >= bytes, "released a call that was not admitted");
        inbound.calls -= 1;
        inbound.bytes -= bytes;
        if inbound.calls == 0 {
            self.inbound.remove(&node);
        }
    }
}

impl Context {
    /// Sends a request to the replica on `node`, which may be this node. `waiter` gets exactly one response,
    /// always after this call returns.
    pub(crate) fn request_replica(&mut self, node: NodeId, waiter: StoreWaiter, request: store::Request) {
        if node == self.config.node {
            if !self.replica_client.delete_precondition.check(node, &request) {
                return self.replica_client.responses.push((node, waiter, ReplicaResponse::Unreachable));
            }
            return self.submit_to_store(waiter, request);
        }
        if !self.append_batcher.is_empty() && request.is_mutating() {
            self.flush_appends_to(node, request.segment());
        }
        let bulk = self.is_bulk_request(waiter, &request);
        self.send_replica_rpc(node, waiter, request, bulk);
    }

    /// Whether to send the request at low priority.
    fn is_bulk_request(&self, waiter: StoreWaiter, request: &store::Request) -> bool {
        match request {
            store::Request::Append { batches, .. } => {
                let bytes: u64 = batches.iter().map(|batch| batch.header.frame_len()).sum();
                waiter.is_bulk() && bytes <= limits::REPLICA_BULK_READ_BYTES_MAX as u64
            }
            // Reads of sealed segments are catch-up traffic.
            store::Request::Read { segment, .. } => {
                let entry = self.meta.state_for(segment.range.topic).segment(*segment);
                waiter.is_bulk() || entry.is_none_or(|entry| !entry.is_active())
            }
            _ => false,
        }
    }

    fn send_replica_rpc(&mut self, node: NodeId, waiter: StoreWaiter, request: store::Request, bulk: bool) {
        if !self.liveness.is_up(node) {
            return self.replica_client.responses.push((node, waiter, ReplicaResponse::Unreachable));
        }
        let (segment, message, timeout) =
            (request.segment(), translate::to_peer(&request, bulk), timeout_for(&request));
        if translate::request_bytes(&message.request) > limits::REPLICA_FRAME_BYTES_MAX {
            let refused = storage_error("the batch is too large to send".to_owned());
            let response = ReplicaResponse::Store(store::Reply::Failed(refused));
            return self.replica_client.responses.push((node, waiter, response));
        }
        let retry = matches!(request, store::Request::Read { .. }).then_some(request).filter(|_| bulk);
        let rpc = self.meta.allocate_rpc_id();
        self.replica_client.pending.insert(rpc, PendingRpc { node, segment, waiter, retry });
        self.out.push(Action::SendRequest { to: node, rpc, message: Message::Replica(message), timeout });
    }

    /// Completes an RPC. `reply` is `None` if the RPC failed.
    pub(crate) fn on_replica_rpc_response(&mut self, rpc: RpcId, reply: Option<replica::Reply>) {
        let Some(PendingRpc { node, segment, waiter, retry }) = self.replica_client.pending.remove(&rpc)
        else {
            return;
        };
        if let (Some(replica::Reply::TooLarge), Some(request)) = (&reply, retry) {
            return self.send_replica_rpc(node, waiter, request, false);
        }
        let response = match reply.map(|reply| translate::reply_from_peer(segment, reply)) {
            Some(Some(reply)) => ReplicaResponse::Store(reply),
            Some(None) => ReplicaResponse::Unreachable,
            None => ReplicaResponse::NoReply,
        };
        self.replica_client.responses.push((node, waiter, response));
    }

    /// Fails all outstanding RPCs to `node` after its connection closed or was replaced.
    pub(crate) fn fail_replica_rpcs(&mut self, node: NodeId) {
        let lost = self.replica_client.pending.iter().filter(|(_, pending)| pending.node == node);
        let lost: Vec<RpcId> = lost.map(|(rpc, _)| *rpc).collect();
        for rpc in lost {
            self.on_replica_rpc_response(rpc, None);
        }
    }

    fn send_replica_response(&mut self, to: NodeId, call: CallId, reply: replica::Reply) {
        self.out.push(Action::SendResponse { to, call, message: Message::ReplicaReply(reply) });
    }
}

fn timeout_for(request: &store::Request) -> Duration {
    match request {
        store::Request::Read { .. } | store::Request::SeekTime { .. } => READ_TIMEOUT,
        store::Request::Verify { .. } => VERIFY_TIMEOUT,
        store::Request::Create { .. }
        | store::Request::Append { .. }
        | store::Request::Fence { .. }
        | store::Request::Seal { .. }
        | store::Request::Quarantine { .. }
        | store::Request::Delete { .. }
        | store::Request::Inspect { .. }
        | store::Request::Patch { .. }
        | store::Request::Rebuilt { .. } => WRITE_TIMEOUT,
    }
}

impl Node {
    /// See [`Context::request_replica`].
    pub(crate) fn request_replica(&mut self, node: NodeId, waiter: StoreWaiter, request: store::Request) {
        self.ctx.request_replica(node, waiter, request);
    }

    /// Handles a peer's request for a local replica.
    pub(crate) fn on_replica_request(&mut self, node: NodeId, call: CallId, message: ReplicaRequest) {
        if !self.serves_topic(message.segment.range.topic) {
            return self.ctx.send_replica_response(node, call, replica::Reply::NotServed);
        }
        let (segment, bulk, bytes) =
            (message.segment, message.bulk, translate::request_bytes(&message.request));
        let request = match translate::from_peer(message) {
            Ok(request) => request,
            Err(invalid) => {
                let error =
                    replica::Error::Storage { detail: translate::truncate_detail(&invalid.to_string()) };
                return self.ctx.send_replica_response(node, call, replica::Reply::Failed(error));
            }
        };
        if let Some(refusal) = self.guard_replica_request(&request) {
            return self.ctx.send_replica_response(node, call, refusal);
        }
        if !self.ctx.replica_client.delete_precondition.check(node, &request) {
            return self.ctx.send_replica_response(node, call, replica::Reply::NotServed);
        }
        if !self.ctx.replica_client.admit(node, bytes, self.ctx.config.budget.replica_bytes) {
            return self.ctx.send_replica_response(
                node,
                call,
                replica::Reply::Failed(replica::Error::Overloaded),
            );
        }
        self.ctx.submit_to_store(StoreWaiter::Peer { node, call, segment, bulk, bytes }, request);
    }

    /// Sends the store's reply to the peer that made the request.
    pub(crate) fn finish_replica_request(&mut self, waiter: StoreWaiter, reply: store::Reply) {
        let StoreWaiter::Peer { node, call, segment, bulk, bytes } = waiter else { return };
        self.ctx.replica_client.release(node, bytes);
        if let store::Reply::Failed(store::Error::Damaged(_) | store::Error::Storage(_)) = reply {
            // The peer will just try another replica, so check this one now instead of waiting for the
            // rotation.
            self.prioritize_scrub(segment);
        }
        if let store::Reply::Verified(store::Report { damage: Some(_), .. }) = reply {
            self.patch_replica(segment);
        }
        let reply = translate::reply_to_peer(segment, reply);
        let limit = if bulk { limits::REPLICA_BULK_BYTES_MAX } else { limits::REPLICA_FRAME_BYTES_MAX };
        let reply = match translate::reply_bytes(&reply) {
            bytes if bytes <= limit => reply,
            _ if bulk => replica::Reply::TooLarge,
            _ => {
                let detail = translate::truncate_detail("the batch is too large to send");
                replica::Reply::Failed(replica::Error::Storage { detail })
            }
        };
        self.ctx.send_replica_response(node, call, reply);
    }

    /// Routes a local or remote replica's response to its waiter.
    pub(crate) fn on_replica_response(
        &mut self,
        node: NodeId,
        waiter: StoreWaiter,
        response: ReplicaResponse,
    ) {
        match waiter {
            StoreWaiter::Read { segment, from } => self.on_replica_read(node, segment, from, response),
            StoreWaiter::Seek { id, segment } => self.on_seek_reply(node, id, segment, response),
            StoreWaiter::Lag { number, segment, from } => {
                self.on_lag_read(node, number, (segment, from), response);
            }
            StoreWaiter::Backup { id, read } => backup::on_read(&mut self.ctx, id, node, read, response),
            StoreWaiter::Restore { id, segment } => {
                backup::on_staged(&mut self.ctx, id, node, segment, response)
            }
            StoreWaiter::Repair { step, .. } => self.on_repair_reply(step, response),
            StoreWaiter::Diagnose { number, spot } => self.on_inspection_reply(node, number, spot, response),
            StoreWaiter::ProducerRecovery { range, attempt } => {
                self.on_recovery_read(node, range, attempt, response)
            }
            StoreWaiter::Replicate { segment, follower, round, .. } => {
                self.on_follower_reply(segment, follower, round, response)
            }
            StoreWaiter::Append { .. }
            | StoreWaiter::CatchUpRead { .. }
            | StoreWaiter::Create(_)
            | StoreWaiter::Fence(_)
            | StoreWaiter::Inspect(_)
            | StoreWaiter::Seal(_)
            | StoreWaiter::VerifyLoss(_)
            | StoreWaiter::InspectUnused(_)
            | StoreWaiter::Delete(_)
            | StoreWaiter::Scrub(_)
            | StoreWaiter::Peer { .. } => unreachable!("{waiter:?} only makes local requests"),
        }
    }
}
