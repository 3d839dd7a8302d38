//! The requests and background tasks that need a census: what each asks, and what
//! it does with the answer.

use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::PolicyName;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, TopicId, TopicName, VnodeId, limits};
use wire::backup::{Request as Step, Response};
use wire::request::{NodeChange, Subject};
use wire::response::TopicSummaries;
use wire::{Payload, Reason, Request as R, Str};

use super::census::topics::{
    BoundPolicies, CountGroups, ExportTopic, ListGroups, ListTopics, Lowered, Summarize,
};
use super::census::usage::{HostedBy, NeedsRunning};
use super::census::{Answers, Barriers, Question, sources};
use super::job::Job;
use super::raft_status::PartialReply;
use super::{
    Admin, Deps, Outcome, cluster, inspect, page, policies, preview, ready, resolve_topic, ring, settings,
    trash, upgrade,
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

/// When each vnode was last asked for its summary.
pub(super) type SummariesAsked = SortedMap<VnodeId, Instant>;

/// A client's request. Its needs are checked again after each census.
#[derive(Clone, Debug)]
struct Caller {
    id: RequestId,
    session: Session,
    request: R,
}

impl Caller {
    fn check(&self, ctx: &Context) -> Result<(), Reason> {
        needs::check(ctx, &self.session, &Request::Wire(self.request.clone()).needs())
    }

    fn ask<Q: Question>(
        self,
        admin: &mut Admin,
        question: Q,
        barriers: Barriers,
        vnodes: Option<Vec<VnodeId>>,
        resume: impl FnOnce(&mut Admin, &mut Deps<'_>, Answers<Q::Answer>) -> Outcome + 'static,
    ) -> Outcome {
        let slot = admin.take_job_slot(&self.session.user)?;
        admin.after_census(self.id, question, barriers, vnodes, move |admin, deps, answers| {
            drop(slot);
            self.check(deps.ctx)?;
            resume(admin, deps, answers)
        })
    }

    fn run(self, admin: &mut Admin, deps: &mut Deps<'_>) -> Outcome {
        admin.run(deps, self.id, &self.session, self.request)
    }
}

impl Admin {
    /// Runs a request, after a census if it needs one.
    pub(super) fn run_cluster_wide(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: R,
    ) -> Outcome {
        let caller = Caller { id, session: session.clone(), request: request.clone() };
        let session = session.clone();
        let meta = &deps.ctx.meta;
        match request {
            R::ListTrash { topic, after, max } => {
                let parse = |name: &Bytes| TopicName::new(name).map_err(|_| Reason::InvalidTopicName);
                let name = topic.as_ref().map(parse).transpose()?;
                let after =
                    after.as_ref().map(|(name, id)| parse(name).map(|name| (name, *id))).transpose()?;
                // During a ring change, the name's topics can be in two vnodes.
                let is_settled = meta.cluster().topology().is_some_and(|ring| ring.pending.is_none());
                let vnodes = name.as_ref().filter(|_| is_settled).map(|name| vec![meta.vnode_for_name(name)]);
                let barriers = if name.is_some() { Barriers::All } else { Barriers::Peers };
                let question = trash::Query { session, name, after, max };
                caller.ask(self, question.clone(), barriers, vnodes, move |admin, deps, answers| {
                    admin.list_trash(deps.ctx, id, question, answers.complete()?)
                })
            }
            R::ListTopics { prefix, after, max } => {
                let question = ListTopics { session, prefix: shorten(&prefix), after: shorten(&after), max };
                caller.ask(self, question, Barriers::Peers, None, move |_, _, answers| {
                    let (topics, more) = page::take(answers.complete()?.into_values(), max);
                    ready(Payload::Topics(TopicSummaries { topics, more }))
                })
            }
            R::Backup(step @ (Step::Topics | Step::ReachableTopics { .. })) => {
                self.serve(id, move |job| list_for_backup(job, caller, step))
            }
            R::DeletePolicy { name, force: false } => {
                let name = name.unwrap_or_default();
                policies::bindable_policy(meta, &name)?;
                caller.ask(self, BoundPolicies {}, Barriers::Peers, None, move |_, deps, answers| {
                    if answers.found.live.contains(&name) {
                        return Err(Reason::PolicyInUse);
                    }
                    answers.complete()?;
                    policies::delete(deps.ctx, id, name)
                })
            }
            R::PreviewPolicy { name, json } => {
                let name = PolicyName::new(name.as_deref().unwrap_or_default())
                    .map_err(|_| Reason::InvalidPolicy)?;
                self.preview(deps, caller, settings::Shared::Policy(name, policies::parse(&json)?))
            }
            R::PreviewConfigure { scope, settings: changes } => {
                let changes = settings::parse(scope.kind(), &changes)?;
                let new = settings::Shared::after(meta, &scope, changes)?;
                self.preview(deps, caller, new)
            }
            R::ChangeNode { node, change, dry_run } => {
                let barriers = if change == NodeChange::Remove { Barriers::All } else { Barriers::None };
                caller.ask(self, HostedBy { node }, barriers, None, move |admin, deps, mut tally| {
                    tally.found.demands.redact(deps.ctx, &session);
                    let request = cluster::NodeChangeRequest::new(deps.ctx, node, change, dry_run, &tally);
                    // Only the members of the cluster Raft group know who else is one.
                    if deps.ctx.raft.group(CLUSTER).is_some() {
                        return cluster::change_node(deps.ctx, id, request);
                    }
                    admin.add_raft_status(deps.ctx, deps.health, id, PartialReply::NodeChange(request))
                })
            }
            R::Explain(Subject::Node { node }) => {
                caller.ask(self, HostedBy { node }, Barriers::None, None, move |admin, deps, mut tally| {
                    tally.found.demands.redact(deps.ctx, &session);
                    let subject = Subject::Node { node };
                    let asked = super::explain::Asked { session, subject, tally: Some(tally) };
                    admin.explain(deps, id, asked)
                })
            }
            R::UpgradeStatus { stop: Some(node) } => {
                meta.cluster().node(node).ok_or(Reason::NoSuchNode)?;
                caller.ask(self, NeedsRunning { node }, Barriers::Peers, None, |_, deps, answers| {
                    upgrade::report(deps.ctx, answers.complete()?.at_risk)
                })
            }
            // The outage of one vnode must not stop the others from growing, so its last summary counts.
            R::CreateTopicWith { ranges: count, .. }
            | R::CreateFixedTopic { partitions: count, .. }
            | R::AddPartitions { total: count, .. }
                if count > RANGES_ON_OLD_SUMMARIES_MAX && meta.has_partial_views() =>
            {
                let vnodes = Some(summarized_vnodes(deps.ctx));
                let later = caller.clone();
                caller.ask(self, Summarize {}, Barriers::None, vnodes, move |admin, deps, _| {
                    later.run(admin, deps)
                })
            }
            // A vnode that did not answer keeps its last known count. Its status shows the outage.
            R::DescribeRing { from_token, max } => {
                let vnodes = Some(summarized_vnodes(deps.ctx));
                caller.ask(self, Summarize {}, Barriers::None, vnodes, move |admin, deps, _| {
                    let page = ring::ring_page(deps.ctx, from_token, max)?;
                    admin.add_raft_status(deps.ctx, deps.health, id, PartialReply::Ring(page))
                })
            }
            request => self.run_with_positions(deps, caller, request),
        }
    }

    /// Asks a member of the topic's vnode if the request needs committed positions, which only members have.
    fn run_with_positions(&mut self, deps: &mut Deps<'_>, caller: Caller, request: R) -> Outcome {
        let meta = &deps.ctx.meta;
        let name: Str = match &request {
            // A backup leaves out a topic that is being deleted, whose replicas may be unreachable.
            R::Backup(Step::Export { topic })
                if meta.resolve(topic).is_ok_and(|row| row.life.is_deleted()) =>
            {
                return Err(Reason::NoSuchTopic);
            }
            R::Backup(Step::Export { topic }) => Some(topic.clone()),
            R::PreviewRetention(preview) => preview.topic.clone(),
            R::DescribeTopic { topic, .. } | R::ListGroups { topic, .. } => topic.clone(),
            _ => return caller.run(self, deps),
        };
        let topic = resolve_topic(meta, &name)?;
        let vnodes = Some(vec![vnode_of(meta, topic, &name)?]);
        if meta.holds_positions(topic) {
            return caller.run(self, deps);
        }
        match request {
            R::PreviewRetention(request) => {
                caller.ask(self, ExportTopic { topic }, Barriers::All, vnodes, move |_, deps, answers| {
                    preview::of_topic(deps.ctx, request, answers.complete()?)
                })
            }
            R::DescribeTopic { from_range, max, .. } => {
                caller.ask(self, CountGroups { topic }, Barriers::None, vnodes, move |_, deps, answers| {
                    resolve_topic(&deps.ctx.meta, &name)?;
                    inspect::describe_topic(deps, &name, (from_range, max), answers.complete()?)
                })
            }
            R::ListGroups { after, max, .. } => {
                let question =
                    ListGroups { session: caller.session.clone(), topic, after: shorten(&after), max };
                caller.ask(self, question, Barriers::Peers, vnodes, move |_, deps, answers| {
                    resolve_topic(&deps.ctx.meta, &name)?;
                    inspect::group_page(answers.complete()?, max)
                })
            }
            _ => caller.ask(self, ExportTopic { topic }, Barriers::All, vnodes, |_, _, answers| {
                ready(Payload::Backup(Response::Export(answers.complete()?.ok_or(Reason::Unavailable)?)))
            }),
        }
    }

    /// Asks for the topics whose limits `new` lowers, unless there can be none.
    fn preview(&mut self, deps: &mut Deps<'_>, caller: Caller, new: settings::Shared) -> Outcome {
        if !preview::may_lower(&deps.ctx.meta, &new) {
            return caller.run(self, deps);
        }
        let policy = if let R::PreviewPolicy { name, .. } = &caller.request { name.clone() } else { None };
        let session = caller.session.clone();
        caller.ask(self, Lowered { new }, Barriers::All, None, move |_, deps, answers| {
            // Only a forced deletion leaves topics on an undefined name. An outage must not block new policies.
            let is_new = policy.is_some_and(|name| policies::bindable_policy(&deps.ctx.meta, &name).is_err());
            let found = if is_new { answers.found } else { answers.complete()? };
            preview::list_lowered(deps.ctx, &session, &found.live, &found.trashed)
        })
    }
}

async fn list_for_backup(job: Job, caller: Caller, step: Step) -> Outcome {
    let accepts_stale = matches!(step, Step::ReachableTopics { needs_quorum: false });
    let barriers = if accepts_stale { Barriers::None } else { Barriers::All };
    let max = limits::LIST_ITEMS_MAX;
    let mut names: Vec<Bytes> = Vec::new();
    let mut missing: SortedSet<VnodeId> = SortedSet::new();
    loop {
        let caller = caller.clone();
        let question =
            ListTopics { session: caller.session.clone(), prefix: None, after: names.last().cloned(), max };
        let mut answers = job.ask_vnodes(question, barriers, None).await;
        job.with(move |ctx| caller.check(ctx)).await?;
        if step != Step::Topics && answers.failure == Some(Reason::Unavailable) && !answers.missing.is_empty()
        {
            answers.failure = None;
            missing.append(&mut answers.missing);
        }
        let (page, more) = page::take(answers.complete()?.into_keys(), max);
        names.extend(page);
        if !more {
            break;
        }
    }
    ready(Payload::Backup(match step {
        Step::Topics => Response::Topics(names),
        _ => Response::ReachableTopics { names, missing: missing.into_iter().collect() },
    }))
}

fn vnode_of(meta: &Catalog, topic: TopicId, name: &Str) -> Result<VnodeId, Reason> {
    let name = TopicName::new(name.as_deref().unwrap_or_default()).map_err(|_| Reason::NoSuchTopic)?;
    Ok(meta.owner_of(topic).unwrap_or_else(|| meta.vnode_for_name(&name)))
}

/// Drops the bytes that cannot affect a comparison with a valid name.
fn shorten(text: &Str) -> Str {
    let max = limits::TOPIC_NAME_BYTES_MAX.max(limits::KAFKA_ID_BYTES_MAX) + 1;
    text.as_ref().map(|text| Bytes::copy_from_slice(&text[..text.len().min(max)]))
}

fn summarized_vnodes(ctx: &Context) -> Vec<VnodeId> {
    ctx.summaries.summarized_vnodes(&ctx.meta).map(|(vnode, _)| vnode).collect()
}

impl Admin {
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
        if !vnodes.is_empty() {
            self.jobs.spawn(move |job| async move {
                job.ask_vnodes(Summarize {}, Barriers::None, Some(vnodes)).await;
            });
        }
    }
}
