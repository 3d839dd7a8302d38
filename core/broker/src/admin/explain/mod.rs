//! Diagnostics for operators: replica health, and why a range, consumer group or node is or is not making
//! progress.
//!
//! The node responsible for the subject answers, from the same state that drives its behaviour, so the
//! explanation cannot drift from reality.
//!
//! - A request is forwarded at most once.
//! - If the responsible node does not reply, the result names it and gives the local view instead.
//! - The number of concurrent requests is bounded.

mod cause;
mod clock;
mod gaps;
mod group;
mod leader;
mod node;
mod raft_status;
mod range;
mod range_facts;
mod replicas;
mod view;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use peer::Message;
use peer::message::{Forward, ForwardReply};
use types::{GroupName, Instant, NodeId, RangeId, RangeSeq, VnodeId};
use wire::Reason;
use wire::request::Subject;
use wire::response::{Explanation, GroupLag, RaftGroupReport};

use crate::api::action::{Action, Reply};
use crate::api::event::{CallId, ConnectionId, RequestId, RpcId};
use crate::groups;
use crate::groups::lag::LagRequester;
use crate::metadata::lookup::PrimaryLocation;
use crate::node::Node;

pub(crate) use cause::{Cause, join_names};
pub(crate) use raft_status::PartialReply;
use raft_status::RaftStatusQueries;
pub(crate) use replicas::ReplicaSlot;

/// Maximum number of forwarded requests in flight.
const FORWARDED_MAX: usize = 64;
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// Diagnostic requests in progress.
#[derive(Debug, Default)]
pub(crate) struct Diagnostics {
    inspections: BTreeMap<u64, replicas::Inspection>,
    forwarded: BTreeMap<RpcId, ForwardedExplain>,
    raft_queries: RaftStatusQueries,
    leader_calls: BTreeMap<RpcId, leader::LeaderCall>,
    /// The last measurement of each volume, indexed by `Volume`.
    pub(crate) space: [Option<crate::VolumeSpace>; 2],
    next: u64,
    /// Listed addresses that led to another cluster, and when each report expires.
    foreign_until: BTreeMap<String, Instant>,
    /// Peers whose latest connection runs through a third node.
    relayed: Vec<NodeId>,
}

/// An explain request forwarded to another node.
#[derive(Clone, Debug)]
struct ForwardedExplain {
    id: RequestId,
    to: NodeId,
    subject: Subject,
}

impl Diagnostics {
    pub(crate) fn owns_rpc(&self, rpc_id: RpcId) -> bool {
        self.forwarded.contains_key(&rpc_id)
            || self.leader_calls.contains_key(&rpc_id)
            || self.raft_queries.owns_rpc(rpc_id)
    }

    /// Drops the requests of a closed connection.
    pub(crate) fn on_connection_closed(&mut self, connection: ConnectionId) {
        self.forwarded.retain(|_, request| request.id.connection != connection);
        self.leader_calls.retain(|_, call| call.id.connection != connection);
        self.inspections.retain(|_, inspection| !inspection.belongs_to(connection));
        self.raft_queries.on_connection_closed(connection);
    }
}

/// The node that should answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Responder {
    Local,
    Remote(NodeId),
}

impl Node {
    /// Handles an explain request. Returns `None` if the reply is deferred.
    pub(crate) fn explain(&mut self, id: RequestId, subject: &Subject) -> Result<Option<Reply>, Reason> {
        if let Some(explanation) = self.explain_unknown_topic(subject) {
            return Ok(Some(Reply::Explained(Box::new(explanation))));
        }
        // A stale view cannot show that the subject does not exist.
        let responder = self.explain_responder(subject);
        match responder.map_err(|reason| if self.is_view_stale() { Reason::Unavailable } else { reason })? {
            Responder::Local => {
                if let Subject::Group { topic, group } = subject {
                    let key = self.resolve_explained_group(topic.as_ref(), group.as_ref())?;
                    self.measure_lag(key, LagRequester::Explain(id), None)?;
                    return Ok(None);
                }
                let explanation = self.explain_locally(subject)?;
                self.finish_explanation(id, subject, explanation)
            }
            Responder::Remote(to) if self.explains.forwarded.len() < FORWARDED_MAX => {
                let rpc = self.ctx.meta.allocate_rpc_id();
                self.explains.forwarded.insert(rpc, ForwardedExplain { id, to, subject: subject.clone() });
                let forward =
                    Forward { session: 0, user: Bytes::new(), revision: 0, body: subject.to_bytes() };
                let message = Message::Forward(forward);
                self.ctx.out.push(Action::SendRequest { to, rpc, message, timeout: RPC_TIMEOUT });
                Ok(None)
            }
            Responder::Remote(_) => Err(Reason::Overloaded),
        }
    }

    /// Handles a request forwarded by a peer, which has already authorized the client.
    pub(crate) fn handle_forwarded_explain(&mut self, node: NodeId, call: CallId, forward: Forward) {
        if forward.body.first() == Some(&leader::TAG) {
            return self.handle_leader_call(node, call, &forward.body);
        }
        if let Some(groups) = RaftGroupReport::decode_query(forward.body.clone()) {
            return self.handle_raft_status_query(node, call, &groups);
        }
        let subject = Subject::from_bytes(forward.body).ok().filter(|_| self.is_serving());
        if let Some(asked @ Subject::Group { topic, group }) = &subject
            && self.explain_unknown_topic(asked).is_none()
            && let Ok(key) = self.resolve_explained_group(topic.as_ref(), group.as_ref())
            && self.measure_lag(key, LagRequester::ExplainForPeer(node, call), None).is_ok()
        {
            return;
        }
        let explanation = subject.and_then(|subject| self.explain_locally(&subject).ok());
        let reply = match explanation {
            Some(explanation) => ForwardReply::Response(explanation.to_bytes()),
            None => ForwardReply::NotServed { hint: None },
        };
        self.ctx.out.push(Action::SendResponse { to: node, call, message: Message::ForwardReply(reply) });
    }

    /// Relays a peer's explanation, or falls back to the local view if the RPC failed.
    pub(crate) fn on_explain_reply(&mut self, rpc_id: RpcId, reply: Option<ForwardReply>) {
        if let Some(call) = self.explains.leader_calls.remove(&rpc_id) {
            return self.on_leader_reply(call, reply);
        }
        let Some(ForwardedExplain { id, to, subject }) = self.explains.forwarded.remove(&rpc_id) else {
            return self.on_raft_status_reply(rpc_id, reply);
        };
        let report = match reply {
            Some(ForwardReply::Response(body)) => Explanation::from_bytes(body).ok(),
            Some(ForwardReply::NotServed { .. } | ForwardReply::Overloaded) | None => None,
        };
        let report = report.filter(|report| report.reported_by == to);
        let report = report.map_or_else(
            || {
                let note =
                    format!("{} did not respond, so this report may be incomplete", self.node_name(to));
                self.explain_locally(&subject).map(|explanation| cause::with_fact(explanation, "note", note))
            },
            Ok,
        );
        let reply = report.and_then(|explanation| self.finish_explanation(id, &subject, explanation));
        if let Some(reply) = reply.unwrap_or_else(|reason| Some(Reply::Failed(reason))) {
            self.ctx.reply(id, reply);
        }
    }

    /// Fails the RPCs in flight to `node` after its connection closed or was replaced.
    pub(crate) fn fail_explain_rpcs_to(&mut self, node: NodeId) {
        let failed = self.explains.forwarded.iter().filter(|(_, request)| request.to == node);
        let mut failed: Vec<RpcId> = failed.map(|(rpc_id, _)| *rpc_id).collect();
        failed.extend(self.explains.raft_queries.rpcs_to(node));
        failed.extend(
            self.explains.leader_calls.iter().filter(|(_, call)| call.to == node).map(|(rpc_id, _)| *rpc_id),
        );
        for rpc_id in failed {
            self.on_explain_reply(rpc_id, None);
        }
    }

    fn explain_responder(&mut self, subject: &Subject) -> Result<Responder, Reason> {
        let local = self.ctx.config.node;
        let responder = match subject {
            Subject::Range { topic, range } => {
                let id = self.resolve_explained_range(topic.as_ref(), *range)?;
                self.range_responder(id)
            }
            Subject::Node { node } if self.ctx.meta.cluster().node(*node).is_none() => {
                return Err(Reason::NoSuchNode);
            }
            Subject::Node { node } => Some(*node),
            // The leader of the topic's vnode is the group's coordinator.
            Subject::Group { topic, .. } => {
                let topic = topic.as_ref().and_then(|topic| self.topic(topic)).ok_or(Reason::NoSuchTopic)?;
                self.ctx.meta.owner_of(topic).and_then(|vnode| self.ctx.meta.leader(vnode))
            }
        };
        let other = responder.filter(|node| *node != local && self.ctx.liveness.is_up(*node));
        Ok(other.map_or(Responder::Local, Responder::Remote))
    }

    /// The range's primary, or the vnode leader that will fail it over if the primary is unreachable. `None`
    /// means this node.
    fn range_responder(&self, id: RangeId) -> Option<NodeId> {
        if self.ranges.get(&id).is_some_and(|range| range.segment().is_some()) {
            return None;
        }
        let leader = self.ctx.meta.owner_of(id.topic).and_then(|vnode| {
            let leader = self.ctx.meta.leader(vnode);
            leader.or_else(|| self.reachable_vnode_member(vnode))
        });
        let active = self.ctx.meta.state_for(id.topic).active_segment(id);
        match (active.and_then(|(_, entry)| entry.replicas.first().copied()), self.primary_of(id)) {
            (Some(primary), _) if self.ctx.liveness.is_up(primary) => Some(primary),
            (Some(_), _) => leader,
            (None, PrimaryLocation::Remote(node)) if self.ctx.liveness.is_up(node) => Some(node),
            (None, PrimaryLocation::Local | PrimaryLocation::Remote(_) | PrimaryLocation::Unavailable) => {
                None
            }
        }
    }

    /// A connected member of the vnode's Raft group, unless this node is a member itself.
    fn reachable_vnode_member(&self, vnode: VnodeId) -> Option<NodeId> {
        let topology = self.ctx.meta.cluster().topology().filter(|_| self.ctx.meta.group(vnode).is_none())?;
        let members = topology.placements.get(&vnode)?;
        members.iter().copied().find(|node| self.ctx.liveness.is_up(*node))
    }

    fn explain_locally(&mut self, subject: &Subject) -> Result<Explanation, Reason> {
        if let Some(explanation) = self.explain_unknown_topic(subject) {
            return Ok(explanation);
        }
        match subject {
            Subject::Range { topic, range } => {
                let id = self.resolve_explained_range(topic.as_ref(), *range)?;
                Ok(self.explain_range(id))
            }
            Subject::Node { node } => self.explain_node(*node).ok_or(Reason::NoSuchNode),
            Subject::Group { topic, group } => {
                let key = self.resolve_explained_group(topic.as_ref(), group.as_ref())?;
                Ok(self.explain_group(&key, &self.estimated_group_lag(&key)))
            }
        }
    }

    fn resolve_explained_group(
        &mut self,
        topic: Option<&Bytes>,
        group: Option<&Bytes>,
    ) -> Result<groups::GroupKey, Reason> {
        let topic = topic.and_then(|topic| self.topic(topic)).ok_or(Reason::NoSuchTopic)?;
        let group = group.and_then(|group| GroupName::new(group).ok()).ok_or(Reason::InvalidGroup)?;
        Ok(groups::GroupKey { topic, group })
    }

    /// Explains a group once its lag has been measured.
    pub(crate) fn finish_group_explanation(
        &mut self,
        requester: LagRequester,
        key: &groups::GroupKey,
        lag: &GroupLag,
    ) {
        let explanation = self.explain_group(key, lag);
        match requester {
            LagRequester::Explain(id) => self.ctx.reply(id, Reply::Explained(Box::new(explanation))),
            LagRequester::ExplainForPeer(node, call) => {
                let reply = ForwardReply::Response(explanation.to_bytes());
                self.ctx.out.push(Action::SendResponse {
                    to: node,
                    call,
                    message: Message::ForwardReply(reply),
                });
            }
            LagRequester::Client { .. } | LagRequester::Sweep => {}
        }
    }

    /// For a range, adds the local forwarding queue and the active segment's replica health. Returns `None`
    /// while replicas are being inspected.
    fn finish_explanation(
        &mut self,
        id: RequestId,
        subject: &Subject,
        mut explanation: Explanation,
    ) -> Result<Option<Reply>, Reason> {
        // Ignore a peer's segment details. This node collects them itself.
        explanation.segment = None;
        let Subject::Range { topic, range } = subject else {
            return Ok(Some(Reply::Explained(Box::new(explanation))));
        };
        let range = self.resolve_explained_range(topic.as_ref(), *range)?;
        // The vnode leader answered for a primary that it reaches and this node does not.
        if explanation.cause == range::PRIMARY_NOT_RESPONDING
            && let Some(primary) = self.active_primary(range).filter(|node| !self.ctx.liveness.is_up(*node))
        {
            explanation = self.conclude(self.link_down_cause(primary), self.facts_of_range(range));
        }
        if let Some((waiting, sent)) = self.forwarders.queue_depths(range) {
            let local_name = self.node_name(self.ctx.config.node);
            let text =
                format!("{waiting} requests queued on {local_name} for the primary, {sent} in flight to it");
            explanation = cause::with_fact(explanation, "forwarding", text);
        }
        self.reply_with_replica_health(id, range, explanation)
    }

    fn resolve_explained_range(&mut self, topic: Option<&Bytes>, range: u64) -> Result<RangeId, Reason> {
        let topic = topic.and_then(|topic| self.topic(topic)).ok_or(Reason::NoSuchTopic)?;
        let id = RangeId { topic, seq: RangeSeq(range) };
        self.ctx.meta.state_for(topic).range(id).map(|_| id).ok_or(Reason::NoSuchRange)
    }

    /// The node's name, or its id if it has none.
    fn node_name(&self, node: NodeId) -> String {
        let name = self.ctx.meta.cluster().node(node).map(|node| node.name.as_str());
        name.filter(|name| !name.is_empty()).map_or_else(|| node.to_string(), str::to_owned)
    }

    /// A comma-separated list of node names.
    fn node_names(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let names: Vec<String> = nodes.into_iter().map(|node| self.node_name(node)).collect();
        names.join(", ")
    }
}
