//! Administrative requests: topics, users, policies, the cluster, backups and diagnostics.
//!
//! A request arrives with its needs checked, waits here for the fresh metadata that it declares, and
//! [`Admin::dispatch`] names its handler. A handler that changes something only proposes and replies: the effects
//! follow from the applied command, on every node.

mod accept_loss;
mod acls;
mod awaited_seals;
mod backup;
mod calls;
mod capacity;
mod census;
mod clients;
mod cluster;
mod cluster_wide;
mod credentials;
mod drain;
mod explain;
mod flags;
mod freshness;
mod group_offsets;
mod group_progress;
mod growth;
mod import;
mod inspect;
mod job;
mod kafka;
mod leader;
mod overview;
mod page;
mod policies;
mod policy_purge;
mod preview;
mod promotion;
mod quotas;
mod raft_status;
mod ring;
mod routes;
mod segments;
mod settings;
mod share_offsets;
mod tier;
mod topics;
mod transactions;
mod trash;
mod upgrade;
mod user_lists;
mod users;
mod violations;

use bytes::Bytes;
use metadata::cluster::{Command, Refusal, Reply as Applied};
use types::{GroupName, NodeId, TopicId, TopicName};
use wire::response::FlagEnabled;
use wire::{Payload, Reason, Str};

use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::api::request::Request;
use crate::api::session::{Role, Session};
use crate::auth;
use crate::budget::Pool;
use crate::context::Context;
use crate::control::Control;
use crate::deferred::Deferred;
use crate::groups::{self, GroupKey, Groups};
use crate::health::Health;
use crate::jobs::Jobs;
use crate::kafka_groups::KafkaGroups;
use crate::maintenance::Maintenance;
use crate::metadata::{Catalog, cluster_error_reason};
use crate::native::consume::{self, Consumers};
use crate::native::lookup::{Address, Lookup};
use crate::native::scan;
use crate::needs;
use crate::read::Reader;
use crate::runtime::tags::admin::{
    AdminCall, AdminClusterProposal, AdminIo, AdminProposal, AdminTimer, ClusterChange, Deletion,
};
use crate::runtime::tags::groups::KafkaQuery;
use crate::runtime::tags::{Barrier, Scope};
use crate::runtime::{CallResult, ClusterResult, InternalEvent, ProposalError, ReplicaResponse, VnodeResult};
use crate::write::Writer;
use raft_status::PartialReply;

pub(crate) use explain::calls::subject_to_explain;
pub(crate) use explain::raft_group_names;
pub use inspect::RangeOutline;
pub(crate) use inspect::topic_outline;
pub(crate) use routes::other_brokers;

/// What a handler returns: [`ready`], [`PENDING`] or a refusal.
type Outcome = Result<Option<Reply>, Reason>;
/// The reply follows when a proposal, a peer, a replica or another owner has finished.
const PENDING: Outcome = Ok(None);

#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) jobs: Jobs<Admin>,
    deferred: Deferred<(Session, Request)>,
    /// Like `deferred`, but these run even if their barrier fails.
    reports: Deferred<(Session, Request)>,
    capacity: capacity::Capacity,
    explainer: explain::Explainer,
    inspections: segments::Inspections,
    directory: kafka::directory::Directory,
    topic_ids: kafka::topic_ids::TopicIds,
    overview: overview::Overview,
    /// Each user's share of the jobs.
    job_shares: Pool,
    logged_rewinds: group_offsets::LoggedRewinds,
    summaries_asked: cluster_wide::SummariesAsked,
    violations: violations::Violations,
    /// The driver's latest measurement of this node's clients.
    clients: std::sync::Arc<Vec<wire::clients::Row>>,
}

/// The owners below `Admin`.
pub(crate) struct Deps<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) writer: &'a Writer,
    pub(crate) reader: &'a mut Reader,
    pub(crate) consumers: &'a mut Consumers,
    pub(crate) ledgers: &'a crate::kafka::ledgers::Ledgers,
    pub(crate) health: &'a Health,
    pub(crate) groups: &'a mut Groups,
    pub(crate) control: &'a mut Control,
    pub(crate) maintenance: &'a Maintenance,
    pub(crate) kafka_groups: &'a KafkaGroups,
    pub(crate) transactions: &'a mut crate::transactions::Transactions,
    pub(crate) tier: &'a mut crate::tier::Tier,
}

impl Deps<'_> {
    fn with_groups<T>(&mut self, call: impl FnOnce(&mut Groups, &mut groups::Deps<'_>) -> T) -> T {
        call(self.groups, &mut groups::Deps { ctx: self.ctx, writer: self.writer, reader: self.reader })
    }

    /// Leaves the request, and its reply, to `Groups`.
    fn delegate(&mut self, call: impl FnOnce(&mut Groups, &mut groups::Deps<'_>)) -> Outcome {
        self.with_groups(call);
        PENDING
    }
}

impl Admin {
    pub(crate) fn new() -> Self {
        Self {
            jobs: Jobs::default(),
            deferred: Deferred::new(Barrier::DeferredAdmin),
            reports: Deferred::new(Barrier::Report),
            capacity: capacity::Capacity::default(),
            explainer: explain::Explainer::default(),
            inspections: segments::Inspections::default(),
            directory: kafka::directory::Directory::default(),
            topic_ids: kafka::topic_ids::TopicIds::default(),
            overview: overview::Overview::default(),
            job_shares: Pool::new(job::SHARED_REQUESTS_MAX),
            logged_rewinds: group_offsets::LoggedRewinds::new(),
            summaries_asked: cluster_wide::SummariesAsked::new(),
            violations: violations::Violations::default(),
            clients: std::sync::Arc::default(),
        }
    }

    pub(crate) fn observations(&self) -> &explain::Observations {
        &self.explainer.observations
    }

    pub(crate) fn observations_mut(&mut self) -> &mut explain::Observations {
        &mut self.explainer.observations
    }

    pub(crate) fn violations(&self) -> &violations::Violations {
        &self.violations
    }

    pub(crate) fn record_activity(&mut self, ctx: &Context, sample: Bytes) {
        self.overview.record_activity(ctx.rt.wall, sample);
    }

    /// Handles every request that is not for a lower owner.
    pub(crate) fn on_request(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) {
        let outcome = self.start(deps, id, session, request);
        finish(deps.ctx, id, outcome);
    }

    fn start(&mut self, deps: &mut Deps<'_>, id: RequestId, session: &Session, request: Request) -> Outcome {
        let (queue, barrier) = if let Some(barrier) = freshness::required(deps.ctx, &request) {
            (&mut self.deferred, barrier)
        } else if let Some(barrier) = freshness::reported(deps.ctx, &request) {
            (&mut self.reports, barrier)
        } else {
            return self.dispatch(deps, id, session, request);
        };
        let has_room = queue.defer(deps.ctx, id, barrier, (session.clone(), request.clone()));
        if has_room { PENDING } else { Err(Reason::Overloaded) }
    }

    pub(crate) fn on_barrier(&mut self, deps: &mut Deps<'_>, scope: Scope, confirmed: bool) {
        let waiting = self.deferred.on_barrier(deps.ctx, scope, confirmed);
        for (id, (session, request), is_fresh) in waiting {
            let checked = if is_fresh {
                needs::check(deps.ctx, &session, &request.needs())
            } else {
                Err(Reason::Unavailable)
            };
            let outcome = checked.and_then(|()| self.dispatch(deps, id, &session, request));
            finish(deps.ctx, id, outcome);
        }
    }

    pub(crate) fn on_report_barrier(&mut self, deps: &mut Deps<'_>, scope: Scope, confirmed: bool) {
        for (id, (session, request), is_fresh) in self.reports.on_barrier(deps.ctx, scope, confirmed) {
            let checked = needs::check(deps.ctx, &session, &request.needs());
            // During the wait, this node may have applied a deletion but not the creation after it.
            // Some handlers would send their own reply.
            let is_gone = freshness::reported(deps.ctx, &request).is_none();
            let checked = checked.and(if is_gone && !is_fresh { Err(Reason::NoSuchTopic) } else { Ok(()) });
            let outcome = match checked.and_then(|()| self.dispatch(deps, id, &session, request)) {
                Err(Reason::NoSuchTopic) if !is_fresh => Err(Reason::Unavailable),
                outcome => outcome,
            };
            finish(deps.ctx, id, outcome);
        }
    }

    pub(crate) fn on_proposal(&mut self, ctx: &mut Context, tag: AdminProposal, result: VnodeResult) {
        topics::on_proposal(ctx, &mut self.jobs, tag, result);
    }

    pub(crate) fn on_timer(&mut self, deps: &mut Deps<'_>, timer: AdminTimer) {
        match timer {
            _ if deps.ctx.rt.is_suspended() => {}
            AdminTimer::Summaries => self.refresh_oldest_summaries(deps.ctx),
            AdminTimer::Violations => self.violations.step(deps.ctx),
        }
    }

    fn dispatch(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) -> Outcome {
        let ctx = &mut *deps.ctx;
        let request = match request {
            Request::Wire(request) => request,
            Request::Kafka(request) => return self.dispatch_kafka(ctx, deps.health, id, session, *request),
            Request::Overview(request) => {
                return self.report_overview(ctx, id, session, *request);
            }
            Request::AtLeader(request) => return self.serve(id, move |job| leader::forward(job, request)),
            Request::CheckAdmin => return ready(Payload::Empty),
            Request::CheckDeleteGroup { .. } | Request::DeleteCheckedGroup { .. } => {
                return deps.delegate(|groups, deps| groups.on_request(deps, id, session, request));
            }
            Request::DefinePolicy { name, policy } => return policies::define(ctx, id, name, policy),
            Request::SetPassword { change, hash } => {
                return users::set_password(ctx, id, session, change, &hash);
            }
            _ => return Err(Reason::UnknownApiKey),
        };
        self.run_cluster_wide(deps, id, session, request)
    }

    /// Runs a request that needs no census, or has had it.
    fn run(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: wire::Request,
    ) -> Outcome {
        use wire::Request as R;
        let ctx = &mut *deps.ctx;
        match request {
            R::CreateTopic { ref topic, .. }
            | R::CreateTopicWith { ref topic, .. }
            | R::CreateFixedTopic { ref topic, .. } => {
                let setup = settings::initial(&request)?;
                // The limit on topics must notice a vnode that is filling up.
                let name = TopicName::new(topic.as_deref().unwrap_or_default());
                let owner = name.ok().map(|name| ctx.meta.vnode_for_name(&name));
                self.refresh_summaries(ctx, |vnode| Some(vnode) == owner);
                topics::create(ctx, &mut self.capacity, id, session, topic, setup)
            }
            R::AlterTopic { topic, settings } => {
                let scope = wire::request::ConfigScope::Topic(topic);
                settings::configure(ctx, id, session, &scope, &settings, false)
            }
            R::Configure { scope, settings, dry_run } => {
                settings::configure(ctx, id, session, &scope, &settings, dry_run)
            }
            R::DescribeConfig { scope } => settings::describe(&ctx.meta, &scope),
            R::SetQuota { entity, rates, dry_run } => quotas::set(ctx, id, *entity, &rates, dry_run),
            R::ListQuotas => quotas::list(ctx),
            R::ListClients(query) => self.list_clients(ctx, id, session, *query),
            R::AcceptLoss { topic, loss } => accept_loss::serve(ctx, id, &topic, loss),
            R::AddPartitions { topic, total, dry_run, assignments } => {
                let growth = topics::Growth { total, assignments };
                topics::add_partitions(ctx, &mut self.capacity, id, session, &topic, growth, dry_run)
            }
            R::PinTopic { topic, pinned } => topics::pin(ctx, id, session, &topic, pinned),
            R::MakeElastic { topic } => topics::make_elastic(ctx, id, &topic),
            R::ForceSplitRange { topic, range } => {
                topics::force_split(ctx, &mut self.capacity, id, session, &topic, range)
            }
            R::DescribeSetup { topic } => inspect::describe_setup(ctx, &topic),
            R::SealTopic { topic } => topics::seal(ctx, id, &topic),
            R::DeleteTopic { topic } => {
                topics::delete(ctx, &mut self.capacity, id, session, &topic, Deletion::default())
            }
            R::ForceDeleteTopic { topic } => topics::delete(
                ctx,
                &mut self.capacity,
                id,
                session,
                &topic,
                Deletion { forces: true, purges: false },
            ),
            R::PurgeTopic { topic, id: None, force } => topics::delete(
                ctx,
                &mut self.capacity,
                id,
                session,
                &topic,
                Deletion { forces: force, purges: true },
            ),
            R::PurgeTopic { topic, id: Some(trashed), .. } => trash::purge(ctx, id, &topic, trashed),
            R::UndeleteTopic { topic, id: wanted, force } => {
                trash::undelete(ctx, deps.tier, id, &topic, wanted, force)
            }
            R::SplitRange { topic, range } => {
                topics::split_range(ctx, &mut self.capacity, id, session, &topic, range)
            }
            R::MergeRanges { topic, a, b } => topics::merge_ranges(ctx, id, &topic, [a, b]),
            R::DescribeTopic { topic, from_range, max } => {
                inspect::describe_topic(deps, &topic, (from_range, max), None)
            }
            R::NewProducer { topic } => {
                crate::native::produce::new_producer(ctx, deps.writer, id, topic);
                PENDING
            }
            R::Routes { topic } => routes::describe(ctx, deps.writer, &topic),
            R::DescribeLayout { topic } => {
                scan::describe_layout(ctx, id, topic.as_ref());
                PENDING
            }
            R::NodeNames => {
                let nodes = ctx.meta.cluster().nodes();
                ready(Payload::NodeNames(
                    nodes.map(|(node, row)| (node, row.name.as_str().to_owned())).collect(),
                ))
            }
            R::ClusterTime => {
                ctx.reply(id, Ok(Payload::Time(ctx.rt.wall.0)));
                PENDING
            }
            R::ListPartitions { topic, from, max } => {
                let topic = resolve_topic(&ctx.meta, &topic)?;
                let page = kafka::partitions::list(ctx, session, topic, from, max)?;
                let lower = &mut consume::Deps { ctx, writer: deps.writer, reader: deps.reader };
                deps.consumers.find_ends(lower, id, topic, page);
                PENDING
            }
            R::FetchOffset { topic, partition, offset } => {
                let topic = topic.unwrap_or_default();
                let address = Address::Offset { partition, offset };
                let lower = &mut consume::Deps { ctx, writer: deps.writer, reader: deps.reader };
                deps.consumers.look_up(lower, id, session, (&topic, address), Lookup::Fetch)?;
                PENDING
            }
            R::SeekTime { topic, at_ms } => {
                let lower = &mut consume::Deps { ctx, writer: deps.writer, reader: deps.reader };
                deps.consumers.seek(lower, id, &topic.unwrap_or_default(), at_ms);
                PENDING
            }
            ref request @ (R::FetchRecord { ref topic, id: ref record }
            | R::SeekRecord { ref topic, id: ref record, .. }) => {
                let lookup = Lookup::of(request);
                let lower = &mut consume::Deps { ctx, writer: deps.writer, reader: deps.reader };
                deps.consumers.look_up(
                    lower,
                    id,
                    session,
                    (&topic.clone().unwrap_or_default(), Address::Id(record)),
                    lookup,
                )?;
                PENDING
            }

            R::ListGroups { topic, after, max } => inspect::list_groups(ctx, session, &topic, &after, max),
            R::ListGroupStates { topic, group, from } => {
                let question = overview::group_states::ListKeys::new(
                    &ctx.meta,
                    session,
                    &topic,
                    &group,
                    from.as_deref(),
                )?;
                self.serve_in_share(id, session, move |job| overview::group_states::list(job, question))
            }
            R::DescribeGroup { topic, group } => {
                let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
                deps.delegate(|groups, deps| groups.describe_group(deps, id, key))
            }
            R::DescribeKafkaGroup { topic, group } => {
                let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
                groups::kafka::query_kafka_group(ctx, key, KafkaQuery::Describe(id));
                PENDING
            }
            R::DescribeShareGroup { topic, group } => {
                let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
                self.serve_in_share(id, session, move |job| share_offsets::status::report(job, key))
            }
            R::GroupProgress { topic, group } => {
                let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
                self.serve_in_share(id, session, move |job| group_progress::report(job, key))
            }
            R::GroupLag { topic, group, from_range, max } => {
                let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
                deps.delegate(|groups, deps| {
                    groups.query_group_lag(deps, id, key, from_range, page::size(max))
                })
            }
            R::NextRecords { topic, group, ranges, from_range } => {
                let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
                let task = groups::SkipTask::List { ranges, from_range };
                deps.delegate(|groups, deps| groups.find_next(deps, id, session, key, task))
            }
            R::SkipRecord { topic, group, id: record } => {
                let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
                let record = types::RecordId::parse(record.as_deref().unwrap_or_default(), key.topic);
                let task = groups::SkipTask::Skip {
                    record: record.map_err(|_| Reason::InvalidRecordId)?,
                    attempt: 1,
                };
                deps.delegate(|groups, deps| groups.find_next(deps, id, session, key, task))
            }
            R::CreateGroup(_)
            | R::ResetGroup(_)
            | R::ResetPartition { .. }
            | R::DeleteGroup { .. }
            | R::EvictMember { .. } => {
                deps.delegate(|groups, deps| groups.on_request(deps, id, session, Request::Wire(request)))
            }

            R::ListTransactions { topic, id: wanted } => {
                self.list_transactions(&ctx.meta, id, session, &topic, wanted)
            }
            R::AbortTransaction { id: name, number } => {
                self.abort_transaction(&ctx.meta, id, session, &name, number)
            }
            R::DescribeWithheld { topic } => self.describe_withheld(ctx, id, session, &topic),

            R::DeleteUser { username } => users::delete(ctx, id, username),
            R::SetRole { username, role } => users::set_role(ctx, id, username, role),
            R::SetPermissions { username, permissions } => {
                users::set_permissions(ctx, id, username, &permissions)
            }
            R::UnlockUser { username, address } => users::unlock(ctx, id, username, address),
            R::GrantAcl(acl) => users::change_acl(ctx, id, Command::Grant, acl),
            R::RevokeAcl(acl) => users::change_acl(ctx, id, Command::Revoke, acl),
            R::CheckAccess(question) => {
                ready(Payload::Decision(Box::new(auth::check_access(ctx, &question)?)))
            }
            R::AddRules { rules } => acls::change(ctx, id, Command::AddRules, rules),
            R::RemoveRules { rules } => acls::change(ctx, id, Command::RemoveRules, rules),
            R::ListRules { filter, after } => ready(Payload::Rules(acls::list(
                &ctx.meta,
                &filter,
                after.as_deref(),
                ctx.rt.config.frame_bytes_max,
            )?)),
            R::ListUsers => user_lists::without_roles(ctx),
            R::ListUsersV2 => user_lists::with_roles(ctx),
            R::ListUsersPage { after, max } => user_lists::page(ctx, &after, max),
            R::DescribeUsers { from, max } => user_lists::details(ctx, &from, max),
            R::ListAcls { username } => user_lists::grants(ctx, &username),

            R::DeletePolicy { name, force: true } => {
                policies::force_delete(ctx, id, name.unwrap_or_default())
            }
            R::BindTopicPolicy { topic, name } => policies::bind(ctx, id, &topic, name),
            R::GetPolicy { topic } => policies::get(&ctx.meta, &topic),
            R::PreviewRetention(preview) => preview::of_topic(ctx, preview, None),
            R::PreviewPolicy { .. } | R::PreviewConfigure { .. } => {
                preview::list_lowered(ctx, session, &Default::default(), &Default::default())
            }
            R::ListPolicies => policies::list(ctx),

            R::ClusterStatus { after, max } => {
                let status = Box::new(cluster::status_page(ctx, after, max)?);
                self.add_raft_status(ctx, deps.health, id, PartialReply::Status(status))
            }
            R::Reshard { .. } | R::Rebalance { .. } => ready(leader::ChangeRing::of(&request)?.run(deps)?),
            R::Tier(step) => tier::serve(deps, id, session.clone(), step),
            R::TierStatus => {
                deps.tier.report_status(ctx, id);
                PENDING
            }
            R::ListFlags => flags::list(ctx),
            R::EnableFlag { flag, dry_run } => {
                flags::enable(ctx, &mut self.jobs, id, flag.unwrap_or_default(), dry_run)
            }
            R::UpgradeStatus { stop: None } => upgrade::report(ctx, 0),
            R::FinalizeUpgrade => upgrade::finalize(ctx, id),
            R::Backup(step) => backup::serve(ctx, deps.tier, &mut self.capacity, id, session, step),

            R::ListSegments { .. } | R::Explain(_) if !self.has_room_to_diagnose(&ctx.meta, session) => {
                Err(Reason::Overloaded)
            }
            R::ListSegments { topic, from_range, from_segment, max, depth } => {
                self.inspections.list_segments(deps, id, &topic, (from_range, from_segment), max, depth)
            }
            R::Explain(subject) => {
                let asked = explain::Asked { session: session.clone(), subject, tally: None };
                self.explain(deps, id, asked)
            }
            _ => Err(Reason::UnknownApiKey),
        }
    }

    /// Tenants must not use up the few diagnoses that can run at once, just when an operator needs one.
    fn has_room_to_diagnose(&self, meta: &Catalog, session: &Session) -> bool {
        self.inspections.in_progress() + self.explainer.in_progress() < segments::INSPECTIONS_MAX * 3 / 4
            || auth::has_role(meta, session, Role::Viewer)
    }

    pub(crate) fn on_event(&mut self, deps: &mut Deps<'_>, event: &InternalEvent) {
        match event {
            InternalEvent::ClientDisconnected(connection) => {
                self.deferred.forget(*connection);
                self.reports.forget(*connection);
                self.inspections.forget(*connection);
                self.directory.forget(*connection);
                self.jobs.cancel(*connection);
                self.topic_ids.forget(*connection);
            }
            InternalEvent::Serving => {
                self.jobs.spawn(policy_purge::run);
                deps.ctx.emit(InternalEvent::SummariesWanted);
            }
            InternalEvent::GroupTopicsWanted(group, user) => self.find_group_topics(deps, group, user),
            InternalEvent::RetriesRefused(segment) => {
                self.jobs.spawn(|job| awaited_seals::report(job, *segment))
            }
            InternalEvent::TurnWanted => self.jobs.spawn(capacity::take_turns),
            InternalEvent::SummariesWanted => self.refresh_summaries(deps.ctx, |_| true),
            InternalEvent::ClusterChanged => {
                let at = deps.ctx.rt.now.plus(cluster_wide::SUMMARY_INTERVAL);
                deps.ctx.rt.timers.set_earliest(AdminTimer::Summaries, at);
            }
            InternalEvent::MetadataAdvanced => violations::Violations::wake(deps.ctx),
            _ => {}
        }
    }

    pub(crate) fn on_call(&mut self, deps: &mut Deps<'_>, tag: AdminCall, result: CallResult) {
        match tag {
            AdminCall::ImportedGroup(id, commit) => import::on_group(deps.ctx, id, commit, result),
            AdminCall::ImportedOffsets(id) => deps.ctx.reply(id, import::outcome_of_offsets(result)),
        }
    }

    pub(crate) fn on_replica(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        tag: AdminIo,
        response: ReplicaResponse,
    ) {
        let (id, outcome) = match tag {
            AdminIo::Restore(id, segment) => (id, backup::on_staged(ctx, id, node, segment, response)),
            AdminIo::Inspect(id, slot) => return self.inspections.on_reply(ctx, id, slot, response),
        };
        finish(ctx, id, outcome);
    }
}

pub(crate) fn on_cluster_proposal(ctx: &mut Context, tag: AdminClusterProposal, result: ClusterResult) {
    use ClusterChange as C;
    let AdminClusterProposal(id, change) = tag;
    let outcome = match (change, result) {
        (C::Node(pending), Err(ProposalError::Refused(Refusal::StaleRevision))) if !pending.retried => {
            cluster::retry_node_change(ctx, id, pending)
        }
        (C::User | C::OwnPassword(_), Err(ProposalError::Lost(_))) => Err(Reason::PersistFailed),
        (_, Err(error)) => Err(cluster_error_reason(error)),
        (C::OwnPassword(user), Ok(Applied::PasswordChanged { revision, .. })) => {
            users::renew_session(ctx, id, Session::new(user, revision.0))
        }
        (C::Unlock, Ok(Applied::LockoutsCleared { addresses })) => ready(Payload::Unlocked(count(addresses))),
        (C::Node(pending), Ok(_)) => ready(Payload::NodeChanged(pending.usage)),
        (C::Flag, Ok(_)) => {
            ready(Payload::FlagEnabled(FlagEnabled { refusal: None, unsupported_by: Vec::new() }))
        }
        (C::Limits, Ok(_)) => policies::announce(ctx, id),
        (C::UpgradeBarrier, Ok(_)) => upgrade::raise_version(ctx, id),
        (_, Ok(_)) => ready(Payload::Empty),
    };
    finish(ctx, id, outcome);
}

fn propose_cluster(ctx: &mut Context, id: RequestId, command: &Command, change: ClusterChange) -> Outcome {
    ctx.propose_cluster(command, AdminClusterProposal(id, change));
    PENDING
}

fn ready(reply: impl Into<Reply>) -> Outcome {
    Ok(Some(reply.into()))
}

fn finish(ctx: &mut Context, id: RequestId, outcome: Outcome) {
    if let Some(result) = outcome.transpose() {
        ctx.reply(id, result.unwrap_or_else(Reply::Failed));
    }
}

fn resolve_topic(meta: &Catalog, name: &Str) -> Result<TopicId, Reason> {
    name.as_ref().and_then(|name| meta.topic(name)).ok_or(Reason::NoSuchTopic)
}

fn group_key(topic: TopicId, group: &Str) -> Result<GroupKey, Reason> {
    let group = group.as_ref().and_then(|group| GroupName::new(group).ok()).ok_or(Reason::InvalidGroup)?;
    Ok(GroupKey { topic, group })
}

/// A dry run reports a refusal in its reply, and a real run fails with it.
fn refusal(refused: Option<Reason>, dry_run: bool) -> Result<Str, Reason> {
    refused.map(|reason| if dry_run { Ok(reason.as_str().into()) } else { Err(reason) }).transpose()
}

fn count(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
