//! The requests and background tasks that need a [`Census`](super::census::Census): what each asks, and what
//! it does with the answer.

use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::PolicyName;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, TopicName, VnodeId, limits};
use wire::backup::{Request as Step, Response};
use wire::request::{NodeChange, Subject};
use wire::response::TopicSummaries;
use wire::{Payload, Reason, Request as R, Str};

use super::census::{Barriers, Question, Tally, sources};
use super::raft_status::PartialReply;
use super::{
    Admin, Deps, Outcome, PENDING, cluster, finish, inspect, page, policies, preview, ready, resolve_topic,
    ring, settings, trash, upgrade,
};
use crate::api::event::RequestId;
use crate::api::request::Request;
use crate::api::session::Session;
use crate::context::Context;
use crate::metadata::CLUSTER;
use crate::metadata::Catalog;
use crate::needs;
use crate::runtime::tags::admin::AdminTimer;

/// A node asks one peer for summaries at this interval, so its traffic does not grow with the cluster.
pub(super) const SUMMARY_INTERVAL: Duration = Duration::from_secs(5);
const SUMMARY_AGE_MIN: Duration = Duration::from_millis(100);
/// A request for more ranges than this waits for new summaries, by which it is admitted.
const RANGES_ON_OLD_SUMMARIES_MAX: u32 = 16;

#[derive(Debug)]
pub(super) enum Waiter {
    Client(RequestId, Box<Call>),
    Offsets(RequestId, Box<super::group_offsets::Pending>),
    GroupTopics(Box<super::group_offsets::TopicSearch>),
    Listing(RequestId),
    Unsettled(RequestId),
    PolicyPurge,
    Summaries,
    Capacity,
    Directory,
    /// The requests of this user.
    TopicIds(std::sync::Arc<str>),
}

#[derive(Debug)]
pub(super) struct Call {
    session: Session,
    request: R,
    /// The earlier pages of a backup's list of topics.
    names: Vec<Bytes>,
    /// The vnodes that those pages lack.
    missing: SortedSet<VnodeId>,
}

/// When each vnode was last asked for its summary.
pub(super) type SummariesAsked = SortedMap<VnodeId, Instant>;

/// The arguments of a census.
type Inquiry = (Question, Barriers, Option<Vec<VnodeId>>);

/// The census that a request needs, if any.
pub(super) fn inquiry(ctx: &mut Context, session: &Session, request: &R) -> Result<Option<Inquiry>, Reason> {
    // A backup leaves out a topic that is being deleted, whose replicas may be unreachable.
    if let R::Backup(Step::Export { topic }) = request
        && ctx.meta.resolve(topic).is_ok_and(|topic| topic.life.is_deleted())
    {
        return Err(Reason::NoSuchTopic);
    }
    let has_partial_views = ctx.meta.has_partial_views();
    let of_ring = |question, barriers| Some((question, barriers, None));
    // Only a vnode's members have its committed positions.
    let of_topic = |name: &Str, barriers, question: &dyn Fn(_) -> Question| {
        let topic = resolve_topic(&ctx.meta, name)?;
        let by_name = TopicName::new(name.as_deref().unwrap_or_default()).map_err(|_| Reason::NoSuchTopic)?;
        let vnode = ctx.meta.owner_of(topic).unwrap_or_else(|| ctx.meta.vnode_for_name(&by_name));
        Ok((!ctx.meta.holds_positions(topic)).then(|| (question(topic), barriers, Some(vec![vnode]))))
    };
    Ok(match request {
        R::ListTrash { topic, after, max } => {
            let parse = |name: &Bytes| TopicName::new(name).map_err(|_| Reason::InvalidTopicName);
            let name = topic.as_ref().map(parse).transpose()?;
            let after = after.as_ref().map(|(name, id)| parse(name).map(|name| (name, *id))).transpose()?;
            // During a ring change, the name's topics can be in two vnodes.
            let is_settled = ctx.meta.cluster().topology().is_some_and(|it| it.pending.is_none());
            let vnodes = name.as_ref().filter(|_| is_settled).map(|name| vec![ctx.meta.vnode_for_name(name)]);
            let barriers = if name.is_some() { Barriers::All } else { Barriers::Peers };
            Some((
                Question::Trash(trash::Query { session: session.clone(), name, after, max: *max }),
                barriers,
                vnodes,
            ))
        }
        R::ListTopics { prefix, after, max } => {
            let session = session.clone();
            let prefix = shorten(prefix);
            let after = shorten(after);
            of_ring(Question::Topics { session, prefix, after, max: *max }, Barriers::Peers)
        }
        R::Backup(step @ (Step::Topics | Step::ReachableTopics { .. })) => {
            Some(backup_page(session, step, None))
        }
        R::DeletePolicy { name, force: false } => {
            policies::bindable_policy(&ctx.meta, name.as_deref().unwrap_or_default())?;
            of_ring(Question::Policies, Barriers::Peers)
        }
        R::PreviewPolicy { name, json } => {
            let name =
                PolicyName::new(name.as_deref().unwrap_or_default()).map_err(|_| Reason::InvalidPolicy)?;
            lowered(&ctx.meta, settings::Shared::Policy(name, policies::parse(json)?))
        }
        R::PreviewConfigure { scope, settings: changes } => {
            let changes = settings::parse(scope.kind(), changes)?;
            lowered(&ctx.meta, settings::Shared::after(&ctx.meta, scope, changes)?)
        }
        R::PreviewRetention(preview) => {
            return of_topic(&preview.topic, Barriers::All, &|topic| Question::Export { topic });
        }
        R::ChangeNode { node, change: NodeChange::Remove, .. } => {
            of_ring(Question::Usage { node: *node }, Barriers::All)
        }
        R::ChangeNode { node, .. } | R::Explain(Subject::Node { node }) => {
            of_ring(Question::Usage { node: *node }, Barriers::None)
        }
        R::UpgradeStatus { stop: Some(node) } => {
            ctx.meta.cluster().node(*node).ok_or(Reason::NoSuchNode)?;
            of_ring(Question::Stop { node: *node }, Barriers::Peers)
        }
        R::CreateTopicWith { ranges: count, .. }
        | R::CreateFixedTopic { partitions: count, .. }
        | R::AddPartitions { total: count, .. }
            if *count > RANGES_ON_OLD_SUMMARIES_MAX && has_partial_views =>
        {
            Some(all_summaries(ctx))
        }
        R::DescribeRing { .. } => Some(all_summaries(ctx)),
        R::DescribeTopic { topic, .. } => {
            return of_topic(topic, Barriers::None, &|topic| Question::Topic { topic });
        }
        R::ListGroups { topic, after, max } => {
            let question = |topic| Question::Groups {
                session: session.clone(),
                topic,
                after: shorten(after),
                max: *max,
            };
            return of_topic(topic, Barriers::Peers, &question);
        }
        R::Backup(Step::Export { topic }) => {
            return of_topic(&Some(topic.clone()), Barriers::All, &|topic| Question::Export { topic });
        }
        _ => None,
    })
}

/// Drops the bytes that cannot affect a comparison with a valid name.
fn shorten(text: &Str) -> Str {
    let max = limits::TOPIC_NAME_BYTES_MAX.max(limits::KAFKA_ID_BYTES_MAX) + 1;
    text.as_ref().map(|text| Bytes::copy_from_slice(&text[..text.len().min(max)]))
}

fn all_summaries(ctx: &Context) -> Inquiry {
    let vnodes = ctx.summaries.summarized_vnodes(&ctx.meta).map(|(vnode, _)| vnode).collect();
    (Question::Summary, Barriers::None, Some(vnodes))
}

fn backup_page(session: &Session, step: &Step, after: Str) -> Inquiry {
    let accepts_stale = matches!(step, Step::ReachableTopics { needs_quorum: false });
    let barriers = if accepts_stale { Barriers::None } else { Barriers::All };
    let session = session.clone();
    let max = limits::LIST_ITEMS_MAX;
    (Question::Topics { session, prefix: None, after, max }, barriers, None)
}

impl Call {
    pub(super) fn new(session: &Session, request: R) -> Self {
        Self { session: session.clone(), request, names: Vec::new(), missing: SortedSet::new() }
    }
}

impl Admin {
    pub(super) fn ask(&mut self, ctx: &mut Context, id: RequestId, call: Call, inquiry: Inquiry) -> Outcome {
        let (question, barriers, vnodes) = inquiry;
        self.census.start(ctx, Waiter::Client(id, Box::new(call)), question, barriers, vnodes);
        PENDING
    }

    /// Hands every finished census to its waiter.
    pub(super) fn drain_census(&mut self, deps: &mut Deps<'_>) {
        while let Some((waiter, tally)) = self.census.next_finished() {
            match waiter {
                Waiter::Client(id, call) => {
                    let outcome = self.resume(deps, id, *call, tally);
                    finish(deps.ctx, id, outcome);
                }
                Waiter::Offsets(id, pending) => {
                    let outcome = self.resume_offsets(deps.ctx, id, *pending, tally);
                    finish(deps.ctx, id, outcome);
                }
                Waiter::GroupTopics(search) => search.finish(deps.ctx, tally),
                Waiter::Listing(id) => finish(deps.ctx, id, super::overview::on_listed(tally)),
                Waiter::Unsettled(id) => {
                    finish(deps.ctx, id, super::kafka::reassignments::on_unsettled(tally))
                }
                Waiter::PolicyPurge => self.policy_purge.on_tally(deps.ctx, tally),
                Waiter::Summaries => {}
                Waiter::Capacity => self.capacity.on_counted(deps.ctx),
                Waiter::Directory => self.directory.on_tally(deps.ctx, &mut self.census, tally),
                Waiter::TopicIds(user) => self.topic_ids.on_tally(deps.ctx, &user, &tally),
            }
        }
    }

    fn resume(&mut self, deps: &mut Deps<'_>, id: RequestId, call: Call, mut tally: Tally) -> Outcome {
        let ctx = &mut *deps.ctx;
        let session = &call.session;
        needs::check(ctx, session, &Request::Wire(call.request.clone()).needs())?;
        match call.request {
            // The outage of one vnode must not stop the others from growing, so its last summary counts.
            request @ (R::CreateTopicWith { .. } | R::CreateFixedTopic { .. } | R::AddPartitions { .. }) => {
                self.run(deps, id, session, request)
            }
            R::ListTrash { max, .. } => trash::list(ctx, tally.complete()?.rows, max),
            R::ListTopics { max, .. } => {
                let (topics, more) = page::take(tally.complete()?.topics.into_values(), max);
                ready(Payload::Topics(TopicSummaries { topics, more }))
            }
            R::Backup(ref step @ (Step::Topics | Step::ReachableTopics { .. })) => {
                let step = step.clone();
                self.on_backup_page(ctx, id, call, &step, tally)
            }
            R::DeletePolicy { name, .. } => {
                let name = name.unwrap_or_default();
                if tally.found.names.contains(&name) {
                    return Err(Reason::PolicyInUse);
                }
                tally.complete().and_then(|_| policies::delete(ctx, id, name))
            }
            R::PreviewPolicy { name, .. } => {
                // Only a forced deletion leaves topics on an undefined name. An outage must not block new policies.
                let is_new = policies::bindable_policy(&ctx.meta, &name.unwrap_or_default()).is_err();
                let found = if is_new { tally.found } else { tally.complete()? };
                preview::list_lowered(ctx, session, &found.names, &found.rows)
            }
            R::PreviewConfigure { .. } => {
                let found = tally.complete()?;
                preview::list_lowered(ctx, session, &found.names, &found.rows)
            }
            R::PreviewRetention(preview) => preview::of_topic(ctx, preview, tally.complete()?.export),
            R::ChangeNode { node, change, dry_run } => {
                tally.found.demands.redact(ctx, session);
                let request = cluster::NodeChangeRequest::new(ctx, node, change, dry_run, &tally);
                // Only the members of the cluster Raft group know who else is one.
                if ctx.raft.group(CLUSTER).is_some() {
                    return cluster::change_node(ctx, id, request);
                }
                self.raft_queries.start(ctx, deps.health, id, PartialReply::NodeChange(request))
            }
            R::Explain(subject) => {
                tally.found.demands.redact(ctx, session);
                let asked = super::explain::Asked { session: session.clone(), subject, tally: Some(tally) };
                self.explainer.start(deps, &mut self.inspections, id, asked)
            }
            R::UpgradeStatus { stop: Some(_) } => upgrade::report(ctx, tally.complete()?.usage.at_risk),
            // A vnode that did not answer keeps its last known count. Its status shows the outage.
            R::DescribeRing { from_token, max } => {
                let page = ring::ring_page(ctx, from_token, max)?;
                self.raft_queries.start(ctx, deps.health, id, PartialReply::Ring(page))
            }
            R::DescribeTopic { topic, from_range, max } => {
                resolve_topic(&ctx.meta, &topic)?;
                let groups = tally.complete()?.topics.pop_first().map(|(_, summary)| summary.groups);
                inspect::describe_topic(deps, &topic, (from_range, max), groups)
            }
            R::ListGroups { topic, max, .. } => {
                resolve_topic(&ctx.meta, &topic)?;
                inspect::group_page(tally.complete()?.names, max)
            }
            R::Backup(Step::Export { .. }) => {
                ready(Payload::Backup(Response::Export(tally.complete()?.export.ok_or(Reason::Unavailable)?)))
            }
            other => unreachable!("{:?} needs no census", other.api_key()),
        }
    }

    fn on_backup_page(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        mut call: Call,
        step: &Step,
        mut tally: Tally,
    ) -> Outcome {
        if *step != Step::Topics && tally.failure == Some(Reason::Unavailable) && !tally.missing.is_empty() {
            tally.failure = None;
            call.missing.append(&mut tally.missing);
        }
        let (names, more) = page::take(tally.complete()?.topics.into_keys(), limits::LIST_ITEMS_MAX);
        call.names.extend(names);
        if more {
            let next = backup_page(&call.session, step, call.names.last().cloned());
            return self.ask(ctx, id, call, next);
        }
        ready(Payload::Backup(match step {
            Step::Topics => Response::Topics(call.names),
            _ => Response::ReachableTopics { names: call.names, missing: call.missing.into_iter().collect() },
        }))
    }

    /// Asks a member of the vnode that has waited longest about all that member's vnodes.
    pub(super) fn refresh_oldest_summaries(&mut self, ctx: &mut Context) {
        ctx.rt.after(SUMMARY_INTERVAL, AdminTimer::Summaries);
        self.summaries_asked.retain(|vnode, _| !ctx.meta.is_removed(*vnode));
        let source = |(vnode, _)| Some((vnode, sources(ctx, vnode).pop()?));
        let vnodes: SortedMap<_, _> = ctx.summaries.summarized_vnodes(&ctx.meta).filter_map(source).collect();
        // Nodes start at different vnodes, so that they do not all ask the same peer.
        let salt = ctx.rt.config.node.0 as u64;
        let oldest = vnodes.iter().min_by_key(|(vnode, _)| (self.summaries_asked.get(vnode), vnode.0 ^ salt));
        let peer = oldest.map(|(_, node)| node);
        self.refresh_summaries(ctx, |vnode| peer.is_some() && vnodes.get(&vnode) == peer);
    }

    pub(super) fn refresh_summaries(&mut self, ctx: &mut Context, include: impl Fn(VnodeId) -> bool) {
        let now = ctx.rt.now;
        let is_due =
            |vnode| self.summaries_asked.get(&vnode).is_none_or(|at| now.since(*at) >= SUMMARY_AGE_MIN);
        let vnodes = ctx.summaries.summarized_vnodes(&ctx.meta).map(|(vnode, _)| vnode);
        let vnodes: Vec<VnodeId> = vnodes.filter(|vnode| include(*vnode) && is_due(*vnode)).collect();
        self.summaries_asked.extend(vnodes.iter().map(|vnode| (*vnode, now)));
        self.census.start(ctx, Waiter::Summaries, Question::Summary, Barriers::None, Some(vnodes));
    }
}

/// Asks for the topics whose limits `new` lowers, unless there can be none.
fn lowered(meta: &Catalog, new: settings::Shared) -> Option<Inquiry> {
    preview::may_lower(meta, &new).then_some((Question::Lowered(new), Barriers::All, None))
}
