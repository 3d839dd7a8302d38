//! The handlers that may need a census: what each asks, and what it does with the answer.

use bytes::Bytes;
use metadata::cluster::PolicyName;
use types::collections::SortedSet;
use types::{NodeId, TopicId, TopicName, VnodeId, limits};
use wire::backup::{Request as Step, Response};
use wire::request::{ConfigScope, NodeChange, PreviewRetention, SettingChanges};
use wire::response::TopicSummaries;
use wire::{Payload, Reason, Str};

use super::census::topics::{
    BoundPolicies, CountGroups, ExportTopic, ListGroups, ListTopics, Lowered, Summarize,
};
use super::census::usage::{HostedBy, NeedsRunning};
use super::census::{Answers, Barriers, Question};
use super::job::Job;
use super::raft_status::PartialReply;
use super::summaries::summarized_vnodes;
use super::topics::{self, Growth, Setup};
use super::{
    Admin, Deps, Outcome, backup, cluster, inspect, page, policies, preview, ready, resolve_topic, ring,
    settings, trash, upgrade,
};
use crate::api::event::RequestId;
use crate::api::request::Request;
use crate::api::session::Session;
use crate::context::Context;
use crate::metadata::{CLUSTER, Catalog};
use crate::needs;

/// A request for more ranges than this waits for new summaries, by which it is admitted.
const RANGES_ON_OLD_SUMMARIES_MAX: u32 = 16;

/// A client's request. Its needs are checked again after each census.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) id: RequestId,
    pub(crate) session: Session,
    request: Request,
}

impl Caller {
    pub(crate) fn new(id: RequestId, session: &Session, request: &wire::Request) -> Self {
        Self { id, session: session.clone(), request: Request::Wire(request.clone()) }
    }

    pub(crate) fn check(&self, ctx: &Context) -> Result<(), Reason> {
        needs::check(ctx, &self.session, &self.request.needs())
    }

    /// Asks `vnodes`, or the whole ring for `None`, and continues with `resume` if the request is still allowed.
    pub(crate) fn ask<Q: Question>(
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
}

impl Admin {
    pub(crate) fn list_topics(&mut self, caller: Caller, prefix: &Str, after: &Str, max: u32) -> Outcome {
        let session = caller.session.clone();
        let question = ListTopics { session, prefix: shorten(prefix), after: shorten(after), max };
        caller.ask(self, question, Barriers::Peers, None, move |_, _, answers| {
            let (topics, more) = page::take(answers.complete()?.into_values(), max);
            ready(Payload::Topics(TopicSummaries { topics, more }))
        })
    }

    pub(crate) fn find_trash(
        &mut self,
        meta: &Catalog,
        caller: Caller,
        topic: &Str,
        after: Option<&(Bytes, TopicId)>,
        max: u32,
    ) -> Outcome {
        let id = caller.id;
        let parse = |name: &Bytes| TopicName::new(name).map_err(|_| Reason::InvalidTopicName);
        let name = topic.as_ref().map(parse).transpose()?;
        let after = after.map(|(name, id)| parse(name).map(|name| (name, *id))).transpose()?;
        // During a ring change, the name's topics can be in two vnodes.
        let is_settled = meta.cluster().topology().is_some_and(|ring| ring.pending.is_none());
        let vnodes = name.as_ref().filter(|_| is_settled).map(|name| vec![meta.vnode_for_name(name)]);
        let barriers = if name.is_some() { Barriers::All } else { Barriers::Peers };
        let question = trash::Query { session: caller.session.clone(), name, after, max };
        caller.ask(self, question.clone(), barriers, vnodes, move |admin, deps, answers| {
            admin.list_trash(deps.ctx, id, question, answers.complete()?)
        })
    }

    /// `setup` is an error if the settings are invalid, which is reported after any wait for summaries.
    pub(crate) fn create_topic(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        topic: Str,
        ranges: u32,
        setup: Result<Setup, Reason>,
    ) -> Outcome {
        let id = caller.id;
        let session = caller.session.clone();
        self.with_summaries_for(ctx, caller, ranges, move |admin, ctx| {
            let setup = setup?;
            // The limit on topics must notice a vnode that is filling up.
            let name = TopicName::new(topic.as_deref().unwrap_or_default());
            let owner = name.ok().map(|name| ctx.meta.vnode_for_name(&name));
            admin.refresh_summaries(ctx, |vnode| Some(vnode) == owner);
            topics::create(ctx, &mut admin.capacity, id, &session, &topic, setup)
        })
    }

    pub(crate) fn add_partitions(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        topic: Str,
        growth: Growth,
        dry_run: bool,
    ) -> Outcome {
        let id = caller.id;
        let session = caller.session.clone();
        self.with_summaries_for(ctx, caller, growth.total, move |admin, ctx| {
            topics::add_partitions(ctx, &mut admin.capacity, id, &session, &topic, growth, dry_run)
        })
    }

    /// Runs `add` once the summaries are recent enough to admit so many ranges.
    fn with_summaries_for(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        ranges: u32,
        add: impl FnOnce(&mut Self, &mut Context) -> Outcome + 'static,
    ) -> Outcome {
        let will_be_refused = ranges as usize > limits::ACTIVE_RANGES_PER_TOPIC_MAX;
        if ranges <= RANGES_ON_OLD_SUMMARIES_MAX || will_be_refused || !ctx.meta.has_partial_views() {
            return add(self, ctx);
        }
        let vnodes = Some(summarized_vnodes(ctx));
        // The outage of one vnode must not stop the others from growing, so its last summary counts.
        caller.ask(self, Summarize {}, Barriers::None, vnodes, move |admin, deps, _| add(admin, deps.ctx))
    }

    pub(crate) fn describe_topic(
        &mut self,
        deps: &mut Deps<'_>,
        caller: Caller,
        name: Str,
        from_range: u64,
        max: u32,
    ) -> Outcome {
        let Some(Elsewhere { topic, vnode }) = positions_elsewhere(&deps.ctx.meta, &name)? else {
            return inspect::describe_topic(deps, &name, (from_range, max), None);
        };
        caller.ask(self, CountGroups { topic }, Barriers::None, Some(vec![vnode]), move |_, deps, answers| {
            resolve_topic(&deps.ctx.meta, &name)?;
            inspect::describe_topic(deps, &name, (from_range, max), answers.complete()?)
        })
    }

    pub(crate) fn list_groups(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        name: Str,
        after: &Str,
        max: u32,
    ) -> Outcome {
        let Some(Elsewhere { topic, vnode }) = positions_elsewhere(&ctx.meta, &name)? else {
            return inspect::list_groups(ctx, &caller.session, &name, after, max);
        };
        let question = ListGroups { session: caller.session.clone(), topic, after: shorten(after), max };
        caller.ask(self, question, Barriers::Peers, Some(vec![vnode]), move |_, deps, answers| {
            resolve_topic(&deps.ctx.meta, &name)?;
            inspect::group_page(answers.complete()?, max)
        })
    }

    pub(crate) fn delete_unused_policy(&mut self, meta: &Catalog, caller: Caller, name: Bytes) -> Outcome {
        let id = caller.id;
        policies::bindable_policy(meta, &name)?;
        caller.ask(self, BoundPolicies {}, Barriers::Peers, None, move |_, deps, answers| {
            if answers.found.live.contains(&name) {
                return Err(Reason::PolicyInUse);
            }
            answers.complete()?;
            policies::delete(deps.ctx, id, name)
        })
    }

    pub(crate) fn preview_retention(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        request: PreviewRetention,
    ) -> Outcome {
        let Some(Elsewhere { topic, vnode }) = positions_elsewhere(&ctx.meta, &request.topic)? else {
            return preview::of_topic(ctx, request, None);
        };
        caller.ask(self, ExportTopic { topic }, Barriers::All, Some(vec![vnode]), move |_, deps, answers| {
            preview::of_topic(deps.ctx, request, answers.complete()?)
        })
    }

    pub(crate) fn preview_policy(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        name: &Str,
        json: &Bytes,
    ) -> Outcome {
        let policy =
            PolicyName::new(name.as_deref().unwrap_or_default()).map_err(|_| Reason::InvalidPolicy)?;
        let new = settings::Shared::Policy(policy, policies::parse(json)?);
        self.preview(ctx, caller, new, name.clone())
    }

    pub(crate) fn preview_configure(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        scope: &ConfigScope,
        changes: &SettingChanges,
    ) -> Outcome {
        let changes = settings::parse(scope.kind(), changes)?;
        let new = settings::Shared::after(&ctx.meta, scope, changes)?;
        self.preview(ctx, caller, new, None)
    }

    /// Asks for the topics whose limits `new` lowers, unless there can be none. `policy` is the one that it defines.
    fn preview(&mut self, ctx: &mut Context, caller: Caller, new: settings::Shared, policy: Str) -> Outcome {
        let session = caller.session.clone();
        if !preview::may_lower(&ctx.meta, &new) {
            return preview::list_lowered(ctx, &session, &Default::default(), &Default::default());
        }
        caller.ask(self, Lowered { new }, Barriers::All, None, move |_, deps, answers| {
            // Only a forced deletion leaves topics on an undefined name. An outage must not block new policies.
            let is_new = policy.is_some_and(|name| policies::bindable_policy(&deps.ctx.meta, &name).is_err());
            let found = if is_new { answers.found } else { answers.complete()? };
            preview::list_lowered(deps.ctx, &session, &found.live, &found.trashed)
        })
    }

    pub(crate) fn change_node(
        &mut self,
        caller: Caller,
        node: NodeId,
        change: NodeChange,
        dry_run: bool,
    ) -> Outcome {
        let id = caller.id;
        let session = caller.session.clone();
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

    /// Reports the state of the upgrade, with the number of segments that need `node` to keep running.
    pub(crate) fn check_stop(&mut self, meta: &Catalog, caller: Caller, node: NodeId) -> Outcome {
        meta.cluster().node(node).ok_or(Reason::NoSuchNode)?;
        caller.ask(self, NeedsRunning { node }, Barriers::Peers, None, |_, deps, answers| {
            upgrade::report(deps.ctx, answers.complete()?.at_risk)
        })
    }

    pub(crate) fn describe_ring(
        &mut self,
        ctx: &Context,
        caller: Caller,
        from_token: u32,
        max: u32,
    ) -> Outcome {
        let id = caller.id;
        let vnodes = Some(summarized_vnodes(ctx));
        // A vnode that did not answer keeps its last known count. Its status shows the outage.
        caller.ask(self, Summarize {}, Barriers::None, vnodes, move |admin, deps, _| {
            let page = ring::ring_page(deps.ctx, from_token, max)?;
            admin.add_raft_status(deps.ctx, deps.health, id, PartialReply::Ring(page))
        })
    }

    pub(crate) fn list_for_backup(&mut self, caller: Caller, step: Step) -> Outcome {
        self.serve(caller.id, move |job| list_for_backup(job, caller, step))
    }

    pub(crate) fn export_topic(&mut self, deps: &mut Deps<'_>, caller: Caller, name: Bytes) -> Outcome {
        let meta = &deps.ctx.meta;
        // A backup leaves out a topic that is being deleted, whose replicas may be unreachable.
        if meta.resolve(&name).is_ok_and(|row| row.life.is_deleted()) {
            return Err(Reason::NoSuchTopic);
        }
        let Some(Elsewhere { topic, vnode }) = positions_elsewhere(meta, &Some(name.clone()))? else {
            let step = Step::Export { topic: name };
            return backup::serve(deps.ctx, deps.tier, &mut self.capacity, caller.id, &caller.session, step);
        };
        caller.ask(self, ExportTopic { topic }, Barriers::All, Some(vec![vnode]), |_, _, answers| {
            ready(Payload::Backup(Response::Export(answers.complete()?.ok_or(Reason::Unavailable)?)))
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

/// A topic whose committed positions this node lacks, because only the members of its vnode have them.
struct Elsewhere {
    topic: TopicId,
    vnode: VnodeId,
}

/// `None` if this node has the topic's committed positions.
fn positions_elsewhere(meta: &Catalog, name: &Str) -> Result<Option<Elsewhere>, Reason> {
    let topic = resolve_topic(meta, name)?;
    let name = TopicName::new(name.as_deref().unwrap_or_default()).map_err(|_| Reason::NoSuchTopic)?;
    let vnode = meta.owner_of(topic).unwrap_or_else(|| meta.vnode_for_name(&name));
    Ok((!meta.holds_positions(topic)).then_some(Elsewhere { topic, vnode }))
}

/// Drops the bytes that cannot affect a comparison with a valid name.
pub(crate) fn shorten(text: &Str) -> Str {
    let max = limits::TOPIC_NAME_BYTES_MAX.max(limits::KAFKA_ID_BYTES_MAX) + 1;
    text.as_ref().map(|text| Bytes::copy_from_slice(&text[..text.len().min(max)]))
}
