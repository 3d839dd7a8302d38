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
pub(crate) mod balance;
pub(crate) mod calls;
mod cause;
mod clock;
mod closing;
mod compaction;
mod drains;
mod faults;
mod gaps;
mod group;
mod group_cause;
mod kafka_group;
mod key_order;
mod mirror;
mod node;
mod range;
mod range_facts;
mod redundancy;
mod share_group;
mod tier;
mod transaction;
mod view;

use std::sync::{Arc, Weak};

use types::{NodeId, RangeId, RangeSeq, VnodeId};
use wire::request::Subject;
use wire::response::Explanation;
use wire::{Payload, Reason, Str};

use crate::admin::census::Barriers;
use crate::admin::census::usage::{HostedBy, Tally};
use crate::admin::cluster_wide::Caller;
use crate::admin::segments::{INSPECTIONS_MAX, Inspections};
use crate::admin::{Admin, Deps, Outcome, group_key, ready, resolve_topic};
use crate::api::event::RequestId;
use crate::api::session::{Operation, Resource, Role, Session};
use crate::auth;
use crate::context::Context;
use crate::diagnosis::share_status::shows_configs;
use crate::metadata::{Catalog, group_name};
use crate::runtime::tags::groups::LagReport;
use calls::Responder;
use view::View;

/// Maximum number of forwarded requests in flight.
const FORWARDED_MAX: usize = 64;
/// Every explanation can have these, but they are not about its subject. An object store's error names the bucket,
/// and often the account and another topic's object.
const CLUSTER_FACTS: [&str; 6] = [
    range_facts::HELD_FACT,
    "object_store_error",
    "last_backup",
    "upload_backlog",
    "full_in",
    "foreign_cluster",
];
/// The driver fills this fact with the node's settings, which the core does not know.
const SETTINGS_FACT: &str = "join_settings";

#[derive(Debug, Default)]
pub(crate) struct Explainer {
    /// Each job that waits for a responder holds a clone.
    forwarded: Arc<()>,
}

#[derive(Debug)]
struct Asked {
    session: Session,
    subject: Subject,
    /// Counts the segments of a subject that is a node.
    tally: Option<Tally>,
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
            Subject::Group { group, .. } if name == share_group::DEAD_LETTER_TOPIC_FACT => {
                shows_configs(ctx, &self.session, group.as_deref().unwrap_or_default())
            }
            _ => true,
        });
        explanation
    }
}

impl Explainer {
    pub(crate) fn explain_node(&self, admin: &mut Admin, caller: Caller, node: NodeId) -> Outcome {
        let id = caller.id;
        let session = caller.session.clone();
        let forwarded = Arc::downgrade(&self.forwarded);
        caller.ask(admin, HostedBy { node }, Barriers::None, None, move |admin, deps, mut tally| {
            tally.found.demands.redact(deps.ctx, &session);
            explain(
                &forwarded,
                admin,
                deps,
                id,
                Asked { session, subject: Subject::Node { node }, tally: Some(tally) },
            )
        })
    }

    /// Explains a range or a group, or fetches a node's dump.
    pub(crate) fn explain_in_topic(
        &self,
        admin: &mut Admin,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        subject: Subject,
    ) -> Outcome {
        self.check_room(admin, &deps.ctx.meta, session)?;
        explain(
            &Arc::downgrade(&self.forwarded),
            admin,
            deps,
            id,
            Asked { session: session.clone(), subject, tally: None },
        )
    }

    /// Tenants must not use up the few diagnoses that can run at once, just when an operator needs one.
    pub(crate) fn check_room(&self, admin: &Admin, meta: &Catalog, session: &Session) -> Result<(), Reason> {
        let running = admin.inspections.in_progress() + Arc::strong_count(&self.forwarded) - 1;
        let has_room = running < INSPECTIONS_MAX * 3 / 4 || auth::has_role(meta, session, Role::Viewer);
        if has_room { Ok(()) } else { Err(Reason::Overloaded) }
    }
}

/// `forwarded` is that of the [`Explainer`]. It is weak, so that a wait for a census does not count.
fn explain(
    forwarded: &Weak<()>,
    admin: &mut Admin,
    deps: &mut Deps<'_>,
    id: RequestId,
    asked: Asked,
) -> Outcome {
    if let Some(explanation) = View::of(deps).explain_unknown_topic(&asked.subject) {
        return ready(Payload::Explanation(Box::new(asked.redact(deps.ctx, explanation))));
    }
    let Some(responder) = responder(deps, &asked.subject)? else {
        let explanation = explain_locally(deps, &asked.subject)?;
        return complete(deps, &mut admin.inspections, id, &asked, explanation);
    };
    if forwarded.strong_count() > FORWARDED_MAX {
        return Err(Reason::Overloaded);
    }
    let counted = forwarded.upgrade();
    admin.serve_admitted(id, move |job| async move {
        let explanation = calls::ask(&job, responder, asked.subject.clone()).await?;
        drop(counted);
        job.with_env(move |env| complete(&mut env.deps, &mut env.admin.inspections, id, &asked, explanation))
            .await
    })
}

/// Whom to ask. `None` if this node answers at once.
fn responder(deps: &mut Deps<'_>, subject: &Subject) -> Result<Option<Responder>, Reason> {
    let peer = match remote_responder(deps, subject) {
        // A stale view cannot show that the subject does not exist.
        Err(_) if View::of(deps).is_view_stale() => return Err(Reason::Unavailable),
        found => found?,
    };
    let Subject::Group { topic, group } = subject else { return Ok(peer.map(Responder::Node)) };
    let key = group_key(resolve_topic(&deps.ctx.meta, topic)?, group)?;
    // A node outside the vnode may know a former leader, or none, so the call searches for it.
    let may_have_leader = peer.is_some() || View::of(deps).vnode_outage_cause(key.topic).is_none();
    Ok(may_have_leader.then_some(Responder::Coordinator(key)))
}

/// The node that is responsible for the subject, if it is a reachable peer.
fn remote_responder(deps: &mut Deps<'_>, subject: &Subject) -> Result<Option<NodeId>, Reason> {
    let responder = match subject {
        Subject::Range { topic, range } => {
            let id = resolve_range(&deps.ctx.meta, topic, *range)?;
            range::range_responder(&View::of(deps), id)
        }
        Subject::Node { node } | Subject::NodeDump { node } => {
            deps.ctx.meta.cluster().node(*node).ok_or(Reason::NoSuchNode)?;
            Some(*node)
        }
        Subject::Balance => None,
        // The leader of the topic's vnode is the group's coordinator.
        Subject::Group { topic, .. } => {
            let topic = resolve_topic(&deps.ctx.meta, topic)?;
            View::of(deps).topic_leader(topic)
        }
    };
    Ok(responder.filter(|node| *node != deps.ctx.rt.config.node && deps.ctx.rt.liveness.is_up(*node)))
}

fn explain_locally(deps: &mut Deps<'_>, subject: &Subject) -> Result<Explanation, Reason> {
    if let Some(explanation) = View::of(deps).explain_unknown_topic(subject) {
        return Ok(explanation);
    }
    match subject {
        Subject::Range { topic, range } => {
            resolve_range(&deps.ctx.meta, topic, *range).map(|id| range::explain_range(&View::of(deps), id))
        }
        Subject::Balance => Ok(balance::without_coordinator(deps.ctx)),
        Subject::Node { node } => node::explain_node(&View::of(deps), *node).ok_or(Reason::NoSuchNode),
        Subject::NodeDump { node } => Ok(node::empty_dump(deps.ctx, *node)),
        Subject::Group { topic, group } => {
            let key = group_key(resolve_topic(&deps.ctx.meta, topic)?, group)?;
            let lag = deps.groups.estimated_group_lag(deps.ctx, deps.writer, deps.reader, &key);
            let lag = lag.map_err(|_| Reason::Unavailable)?;
            Ok(group::explain_group(
                &View::of(deps),
                &key,
                &LagReport { lag, ..LagReport::default() },
                &Ok(None),
                None,
            ))
        }
    }
}

/// For a range, adds the local forwarding queue and the active segment's replica health. For a node, adds
/// its segments.
fn complete(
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
    let view = View::of(deps);
    // The vnode leader answered for a primary that it reaches and this node does not.
    if explanation.cause == range::PRIMARY_NOT_RESPONDING
        && let Some(primary) = view.active_primary(range).filter(|node| !view.is_up(*node))
    {
        explanation = view.conclude(view.link_down_cause(primary), range_facts::facts_of_range(&view, range));
    }
    if let Some((waiting, sent)) = view.writer.queue_depths(range) {
        let name = view.local_name();
        let primary = view.terms(range.topic).primary;
        let text = format!("{waiting} requests queued on {name} for the {primary}, {sent} in flight to it");
        explanation = cause::with_fact(explanation, "forwarding", text);
    }
    let explanation = asked.redact(deps.ctx, explanation);
    inspections.attach_active_segment(deps, id, range, explanation)
}

fn resolve_range(meta: &Catalog, topic: &Str, range: u64) -> Result<RangeId, Reason> {
    let id = RangeId { topic: resolve_topic(meta, topic)?, seq: RangeSeq(range) };
    meta.state_for(id.topic).range(id).map(|_| id).ok_or(Reason::NoSuchRange)
}

/// Names the first few of `groups` and counts the rest.
pub(crate) fn raft_group_names(groups: impl Iterator<Item = VnodeId>) -> String {
    cause::join_names(&groups.map(group_name).collect::<Vec<_>>())
}
