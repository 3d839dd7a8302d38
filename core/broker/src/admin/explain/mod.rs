//! Diagnostics: why a range, consumer group or node is or is not making progress.
//!
//! The node responsible for the subject answers, from the same state that drives its behaviour, so the
//! explanation cannot drift from reality.
//!
//! - Only the node that a client asks forwards the request. For a group, it follows redirects to the coordinator.
//! - If the responsible node does not reply, the result names it and gives the local view instead.
//! - The node that a client asks leaves out the facts that the client may not see.
//! - The number of concurrent requests is bounded.

mod assignment;
mod cause;
mod clock;
mod closing;
mod compaction;
mod faults;
mod gaps;
mod group;
mod group_cause;
mod kafka_group;
mod mirror;
mod node;
mod range;
mod range_facts;
mod tier;
mod transaction;
mod view;

use std::time::Duration;

use bytes::Bytes;
use peer::Message;
use peer::message::ForwardReply;
use types::collections::SortedMap;
use types::{Codec, NodeId, RangeId, RangeSeq, TopicId, VnodeId};
use wire::request::Subject;
use wire::response::Explanation;
use wire::{Payload, Reason, Str};

use super::census::Tally;
use super::segments::Inspections;
use super::{
    Deps, Outcome, PENDING, finish, forward, group_key, ready, resolve_topic, respond, response_body,
};
use crate::api::event::{CallId, ConnectionId, RequestId};
use crate::api::session::{Operation, Resource, Session};
use crate::auth;
use crate::context::Context;
use crate::groups::GroupKey;
use crate::metadata::leader_calls::{Retry, Target};
use crate::metadata::{Catalog, group_name};
use crate::runtime::CallResult;
use crate::runtime::tags::admin::{AdminCall, AdminRpc};
use crate::runtime::tags::groups::{KafkaAnswer, LagReport, LagRequester};
use view::View;

pub(crate) use view::Observations;

/// Maximum number of forwarded requests in flight.
const FORWARDED_MAX: usize = 64;
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// Every explanation can have these, but they are not about its subject. An object store's error names the bucket,
/// and often the account and another topic's object.
const CLUSTER_FACTS: [&str; 5] =
    ["object_store_error", "last_backup", "upload_backlog", "full_in", "foreign_cluster"];
/// The driver fills this fact with the node's settings, which the core does not know.
const SETTINGS_FACT: &str = "join_settings";

#[derive(Debug, Default)]
pub(super) struct Explainer {
    /// The requests that another node is answering.
    forwarded: SortedMap<RequestId, Asked>,
    pub(super) observations: Observations,
}

#[derive(Debug)]
pub(super) struct Asked {
    pub(super) session: Session,
    pub(super) subject: Subject,
    /// Counts the segments of a subject that is a node.
    pub(super) tally: Option<Tally>,
}

impl Asked {
    fn redact(&self, ctx: &Context, mut explanation: Explanation) -> Explanation {
        explanation.facts.retain(|(name, value)| match &self.subject {
            _ if name == transaction::ID_FACT => {
                auth::monitors(ctx, &self.session, Resource::TransactionalId(value))
            }
            _ if name == SETTINGS_FACT => {
                auth::authorize(ctx, &self.session, Operation::DescribeConfigs, Resource::Cluster)
            }
            _ if CLUSTER_FACTS.iter().any(|fact| name == fact) => {
                auth::authorize(ctx, &self.session, Operation::Describe, Resource::Cluster)
            }
            Subject::Range { topic: Some(topic), .. } if name == range_facts::LIMITS_FACT => {
                auth::authorize(ctx, &self.session, Operation::DescribeConfigs, Resource::Topic(topic))
            }
            _ => true,
        });
        explanation
    }
}

impl Explainer {
    pub(super) fn in_progress(&self) -> usize {
        self.forwarded.len()
    }

    pub(super) fn start(
        &mut self,
        deps: &mut Deps<'_>,
        inspections: &mut Inspections,
        id: RequestId,
        asked: Asked,
    ) -> Outcome {
        let subject = asked.subject.clone();
        if let Some(explanation) = self.view(deps).explain_unknown_topic(&subject) {
            return ready(Payload::Explanation(Box::new(asked.redact(deps.ctx, explanation))));
        }
        match (self.remote_responder(deps, &subject), &subject) {
            // A stale view cannot show that the subject does not exist.
            (Err(_), _) if self.view(deps).is_view_stale() => Err(Reason::Unavailable),
            (Err(reason), _) => Err(reason),
            (Ok(leader), Subject::Group { topic, group }) => {
                let GroupKey { topic, .. } = group_key(resolve_topic(&deps.ctx.meta, topic)?, group)?;
                if leader.is_none() && self.view(deps).vnode_outage_cause(topic).is_some() {
                    let explanation = self.explain_locally(deps, &subject)?;
                    return self.complete(deps, inspections, id, &asked, explanation);
                }
                if self.forwarded.len() >= FORWARDED_MAX {
                    return Err(Reason::Overloaded);
                }
                // A node outside the vnode may know a former leader, or none.
                let request = forward(subject.to_bytes());
                let tag = AdminCall::ExplainGroup(id);
                deps.ctx.call_leader(Target::Topic(topic), request, Retry::Idempotent, tag);
                self.forwarded.insert(id, asked);
                PENDING
            }
            (Ok(None), _) => {
                let explanation = self.explain_locally(deps, &subject)?;
                self.complete(deps, inspections, id, &asked, explanation)
            }
            (Ok(Some(_)), _) if self.forwarded.len() >= FORWARDED_MAX => Err(Reason::Overloaded),
            (Ok(Some(to)), _) => {
                deps.ctx.rt.call(to, AdminRpc::Explain(id), forward(subject.to_bytes()), RPC_TIMEOUT);
                self.forwarded.insert(id, asked);
                PENDING
            }
        }
    }

    pub(super) fn answer_peer(&self, deps: &mut Deps<'_>, node: NodeId, call: CallId, body: Bytes) {
        let subject = Subject::from_bytes(body).ok().filter(|_| deps.ctx.rt.is_serving());
        if let Some(asked @ Subject::Group { topic, group }) = &subject
            && self.view(deps).explain_unknown_topic(asked).is_none()
            && let Ok(key) = resolve_topic(&deps.ctx.meta, topic).and_then(|topic| group_key(topic, group))
        {
            let refusal = self.redirect(deps, key.topic).or_else(|| {
                let started =
                    deps.with_groups(|it, deps| it.measure_lag(deps, key, LagRequester::Explain(node, call)));
                started.is_err().then_some(ForwardReply::Overloaded)
            });
            if let Some(refusal) = refusal {
                deps.ctx.rt.respond(node, call, Message::ForwardReply(refusal));
            }
            return;
        }
        let explanation = subject.and_then(|subject| self.explain_locally(deps, &subject).ok());
        respond(deps.ctx, node, call, explanation.map(|explanation| explanation.to_bytes()));
    }

    /// The reply of a node that does not coordinate the topic's groups, unless it can tell why none does.
    fn redirect(&self, deps: &Deps<'_>, topic: TopicId) -> Option<ForwardReply> {
        let vnode = deps.ctx.meta.owner_of(topic).filter(|vnode| !deps.ctx.raft.leads(*vnode))?;
        let hint = deps.ctx.raft.leader_hint(&deps.ctx.meta, vnode);
        self.view(deps).vnode_outage_cause(topic).is_none().then_some(ForwardReply::NotServed { hint })
    }

    /// Relays the coordinator's explanation of a group, or falls back to the local view.
    pub(super) fn on_call(&mut self, deps: &mut Deps<'_>, id: RequestId, result: CallResult) {
        let Some(asked) = self.forwarded.remove(&id) else { return };
        let report = match result.map(|(_, reply)| response_body(reply).map(Explanation::from_bytes)) {
            Ok(Ok(Ok(report))) => Ok(report),
            Ok(Err(Reason::Overloaded)) => Err(Reason::Overloaded),
            _ => self.explain_locally(deps, &asked.subject),
        };
        let report = report.map(|report| asked.redact(deps.ctx, report));
        deps.ctx.reply(id, report.map(|report| Payload::Explanation(Box::new(report))));
    }

    /// Relays a peer's explanation, or falls back to the local view if the RPC failed.
    pub(super) fn on_reply(
        &mut self,
        deps: &mut Deps<'_>,
        inspections: &mut Inspections,
        id: RequestId,
        from: NodeId,
        body: Option<Bytes>,
    ) {
        let Some(asked) = self.forwarded.remove(&id) else { return };
        let report = match body.map(Explanation::from_bytes) {
            Some(Ok(report)) if report.reported_by == from => Ok(report),
            _ => {
                let name = self.view(deps).node_name(from);
                let note = format!("{name} did not respond, so this report may be incomplete");
                self.explain_locally(deps, &asked.subject)
                    .map(|report| cause::with_fact(report, "note", note))
            }
        };
        let outcome = report.and_then(|report| self.complete(deps, inspections, id, &asked, report));
        finish(deps.ctx, id, outcome);
    }

    pub(super) fn on_lag_measured(
        &self,
        deps: &mut Deps<'_>,
        requester: &LagRequester,
        key: &GroupKey,
        (measured, kafka): &(LagReport, KafkaAnswer),
    ) {
        let LagRequester::Explain(node, call) = *requester else { return };
        if deps.ctx.meta.resolve(key.topic).is_err() {
            return respond(deps.ctx, node, call, None);
        }
        // The leadership may have moved during the measurement.
        let reply = self.redirect(deps, key.topic).unwrap_or_else(|| {
            ForwardReply::Response(group::explain_group(&self.view(deps), key, measured, kafka).to_bytes())
        });
        deps.ctx.rt.respond(node, call, Message::ForwardReply(reply));
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.forwarded.retain(|id, _| id.connection != connection);
    }

    fn view<'a>(&'a self, deps: &'a Deps<'_>) -> View<'a> {
        let Deps { ctx, writer, reader, health, groups, maintenance, .. } = deps;
        View {
            ctx,
            writer,
            reader,
            ledgers: deps.ledgers,
            health,
            groups,
            maintenance,
            observations: &self.observations,
        }
    }

    /// The node that is responsible for the subject, if it is a reachable peer.
    fn remote_responder(&self, deps: &mut Deps<'_>, subject: &Subject) -> Result<Option<NodeId>, Reason> {
        let responder = match subject {
            Subject::Range { topic, range } => {
                let id = resolve_range(&deps.ctx.meta, topic, *range)?;
                range::range_responder(&self.view(deps), id)
            }
            Subject::Node { node } if deps.ctx.meta.cluster().node(*node).is_some() => Some(*node),
            Subject::Node { .. } => return Err(Reason::NoSuchNode),
            // The leader of the topic's vnode is the group's coordinator.
            Subject::Group { topic, .. } => {
                let topic = resolve_topic(&deps.ctx.meta, topic)?;
                self.view(deps).topic_leader(topic)
            }
        };
        Ok(responder.filter(|node| *node != deps.ctx.rt.config.node && deps.ctx.rt.liveness.is_up(*node)))
    }

    fn explain_locally(&self, deps: &mut Deps<'_>, subject: &Subject) -> Result<Explanation, Reason> {
        if let Some(explanation) = self.view(deps).explain_unknown_topic(subject) {
            return Ok(explanation);
        }
        match subject {
            Subject::Range { topic, range } => resolve_range(&deps.ctx.meta, topic, *range)
                .map(|id| range::explain_range(&self.view(deps), id)),
            Subject::Node { node } => node::explain_node(&self.view(deps), *node).ok_or(Reason::NoSuchNode),
            Subject::Group { topic, group } => {
                let key = group_key(resolve_topic(&deps.ctx.meta, topic)?, group)?;
                let lag = deps.groups.estimated_group_lag(deps.ctx, deps.writer, deps.reader, &key);
                let lag = lag.map_err(|_| Reason::Unavailable)?;
                Ok(group::explain_group(
                    &self.view(deps),
                    &key,
                    &LagReport { lag, ..LagReport::default() },
                    &Ok(None),
                ))
            }
        }
    }

    /// For a range, adds the local forwarding queue and the active segment's replica health. For a node, adds
    /// its segments.
    fn complete(
        &self,
        deps: &mut Deps<'_>,
        inspections: &mut Inspections,
        id: RequestId,
        asked: &Asked,
        mut explanation: Explanation,
    ) -> Outcome {
        let Asked { subject, tally, .. } = asked;
        // Ignore a peer's segment details. This node collects them itself.
        explanation.segment = None;
        if let (Subject::Node { node }, Some(tally)) = (subject, tally) {
            explanation = node::with_usage(deps.ctx, *node, tally, explanation);
        }
        let Subject::Range { topic, range } = subject else {
            return ready(Payload::Explanation(Box::new(asked.redact(deps.ctx, explanation))));
        };
        let range = resolve_range(&deps.ctx.meta, topic, *range)?;
        let view = self.view(deps);
        // The vnode leader answered for a primary that it reaches and this node does not.
        if explanation.cause == range::PRIMARY_NOT_RESPONDING
            && let Some(primary) = view.active_primary(range).filter(|node| !view.is_up(*node))
        {
            explanation =
                view.conclude(view.link_down_cause(primary), range_facts::facts_of_range(&view, range));
        }
        if let Some((waiting, sent)) = view.writer.queue_depths(range) {
            let name = view.local_name();
            let text = format!("{waiting} requests queued on {name} for the primary, {sent} in flight to it");
            explanation = cause::with_fact(explanation, "forwarding", text);
        }
        let explanation = asked.redact(deps.ctx, explanation);
        inspections.attach_active_segment(deps, id, range, explanation)
    }
}

fn resolve_range(meta: &Catalog, topic: &Str, range: u64) -> Result<RangeId, Reason> {
    let id = RangeId { topic: resolve_topic(meta, topic)?, seq: RangeSeq(range) };
    meta.state_for(id.topic).range(id).map(|_| id).ok_or(Reason::NoSuchRange)
}

/// Names the first few of `groups` and counts the rest.
pub(crate) fn raft_group_names(groups: impl Iterator<Item = VnodeId>) -> String {
    cause::join_names(&groups.map(group_name).collect::<Vec<_>>())
}
