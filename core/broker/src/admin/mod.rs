//! Administrative requests: topics, users, policies, the cluster and backups.
//!
//! `node` checks a request's needs and calls its handler. A handler that changes something only proposes and replies:
//! the effects follow from the applied command, on every node.

pub(crate) mod accept_loss;
pub(crate) mod acls;
pub(crate) mod announcement;
pub(crate) mod awaited_failovers;
pub(crate) mod awaited_seals;
pub(crate) mod backup;
pub(crate) mod capacity;
pub(crate) mod census;
pub(crate) mod cluster;
pub(crate) mod cluster_wide;
pub(crate) mod credentials;
mod drain;
pub(crate) mod flags;
pub(crate) mod group_backlog;
pub(crate) mod group_offsets;
pub(crate) mod group_starts;
pub(crate) mod growth;
pub(crate) mod handover;
mod import;
pub(crate) mod inspect;
pub(crate) mod job;
pub(crate) mod kafka;
pub(crate) mod key_order;
pub(crate) mod leader;
pub(crate) mod page;
pub(crate) mod policies;
mod policy_purge;
mod preview;
pub(crate) mod promotion;
pub(crate) mod quotas;
pub(crate) mod raft_status;
pub(crate) mod redelivery;
mod ring;
pub(crate) mod segments;
pub(crate) mod settings;
pub(crate) mod share_assignment;
pub(crate) mod share_offsets;
mod summaries;
pub(crate) mod tier;
pub(crate) mod topics;
pub(crate) mod transactions;
pub(crate) mod trash;
pub(crate) mod ungrouped_readers;
pub(crate) mod upgrade;
pub(crate) mod user_lists;
pub(crate) mod users;
pub(crate) mod vnode_survey;

use bytes::Bytes;
use metadata::cluster::{Command, Refusal, Reply as Applied};
use metadata::vnode;
use types::{GroupName, NodeId, Term, TopicId};
use wire::response::FlagEnabled;
use wire::{Payload, Reason, Str};

use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::api::session::Session;
use crate::budget::Pool;
use crate::context::Context;
use crate::control::Control;
use crate::groups::{self, GroupKey, Groups};
use crate::health::Health;
use crate::jobs::Jobs;
use crate::kafka_groups::KafkaGroups;
use crate::maintenance::Maintenance;
use crate::metadata::{Catalog, cluster_error_reason};
use crate::observations::Observations;
use crate::read::Reader;
use crate::runtime::tags::admin::{
    AdminCall, AdminClusterProposal, AdminIo, AdminProposal, AdminTimer, ClusterChange, TopicChange,
};
use crate::runtime::{CallResult, ClusterResult, InternalEvent, ProposalError, ReplicaResponse, VnodeResult};
use crate::write::Writer;

pub use inspect::RangeOutline;
pub(crate) use inspect::topic_outline;

/// What a handler returns: [`ready`], [`PENDING`] or a refusal.
pub(crate) type Outcome = Result<Option<Reply>, Reason>;
/// The reply follows when a proposal, a peer, a replica or another owner has finished.
pub(crate) const PENDING: Outcome = Ok(None);

#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) jobs: Jobs<Admin>,
    decode_question: census::DecodeQuestion,
    pub(crate) capacity: capacity::Capacity,
    pub(crate) inspections: segments::Inspections,
    directory: kafka::directory::Directory,
    pub(crate) topic_ids: kafka::topic_ids::TopicIds,
    /// Each user's share of the jobs.
    job_shares: Pool,
    start_watches: group_starts::Watches,
    logged_rewinds: group_offsets::LoggedRewinds,
    summaries_asked: summaries::SummariesAsked,
    /// The last term in which this node has announced that it leads the cluster Raft group.
    announced_term: Option<Term>,
}

/// The owners below `Admin`.
pub(crate) struct Deps<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) writer: &'a Writer,
    pub(crate) reader: &'a mut Reader,
    pub(crate) ledgers: &'a crate::kafka::ledgers::Ledgers,
    pub(crate) health: &'a Health,
    pub(crate) observations: &'a Observations,
    pub(crate) groups: &'a mut Groups,
    pub(crate) control: &'a mut Control,
    pub(crate) maintenance: &'a Maintenance,
    pub(crate) kafka_groups: &'a KafkaGroups,
    pub(crate) transactions: &'a mut crate::transactions::Transactions,
    pub(crate) tier: &'a mut crate::tier::Tier,
    pub(crate) balancer: &'a crate::balancer::Balancer,
}

impl Deps<'_> {
    pub(crate) fn with_groups<T>(&mut self, call: impl FnOnce(&mut Groups, &mut groups::Deps<'_>) -> T) -> T {
        call(self.groups, &mut groups::Deps { ctx: self.ctx, writer: self.writer, reader: self.reader })
    }
}

impl Admin {
    pub(crate) fn new(decode_question: census::DecodeQuestion) -> Self {
        Self {
            jobs: Jobs::default(),
            decode_question,
            capacity: capacity::Capacity::default(),
            inspections: segments::Inspections::default(),
            directory: kafka::directory::Directory::default(),
            topic_ids: kafka::topic_ids::TopicIds::default(),
            job_shares: Pool::new(job::SHARED_REQUESTS_MAX),
            start_watches: group_starts::Watches::new(),
            logged_rewinds: group_offsets::LoggedRewinds::new(),
            summaries_asked: summaries::SummariesAsked::new(),
            announced_term: None,
        }
    }

    pub(crate) fn on_proposal(&mut self, ctx: &mut Context, tag: AdminProposal, result: VnodeResult) {
        topics::on_proposal(ctx, &mut self.jobs, tag, result);
    }

    pub(crate) fn on_timer(&mut self, deps: &mut Deps<'_>, timer: AdminTimer) {
        match timer {
            _ if deps.ctx.rt.is_suspended() => {}
            AdminTimer::AwaitedFailovers => self.report_awaited_failovers(deps.ctx),
            AdminTimer::Summaries => self.refresh_oldest_summaries(deps.ctx),
        }
    }

    pub(crate) fn on_event(&mut self, deps: &mut Deps<'_>, event: &InternalEvent) {
        match event {
            InternalEvent::ClientDisconnected(connection) => {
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
            InternalEvent::GroupBacklogWanted(group) => {
                self.jobs.spawn(|job| group_backlog::check(job, group.clone()))
            }
            InternalEvent::NewElasticReaders => self.jobs.spawn(ungrouped_readers::match_new_readers),
            InternalEvent::SplitWanted(topic) => {
                self.jobs.spawn(|job| ungrouped_readers::check_split(job, *topic))
            }
            InternalEvent::RetriesRefused(segment) => {
                self.jobs.spawn(|job| awaited_seals::report(job, *segment))
            }
            InternalEvent::VnodeSurveyWanted => self.jobs.spawn(vnode_survey::run),
            InternalEvent::HandoverWanted { vnode, kept } => {
                self.jobs.spawn(|job| handover::run(job, *vnode, *kept))
            }
            InternalEvent::BecameLeader => self.announce_leadership(deps.ctx),
            InternalEvent::TurnWanted => self.jobs.spawn(capacity::take_turns),
            InternalEvent::SummariesWanted => self.refresh_summaries(deps.ctx, |_| true),
            InternalEvent::ClusterChanged => {
                let at = deps.ctx.rt.now.plus(summaries::SUMMARY_INTERVAL);
                deps.ctx.rt.timers.set_earliest(AdminTimer::Summaries, at);
            }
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

/// Proposes to the vnode that owns the command's topic. [`topics::on_proposal`] replies.
fn propose(ctx: &mut Context, id: RequestId, command: &vnode::Command, change: TopicChange) -> Outcome {
    ctx.propose(command, AdminProposal(id, change));
    PENDING
}

fn propose_cluster(ctx: &mut Context, id: RequestId, command: &Command, change: ClusterChange) -> Outcome {
    ctx.propose_cluster(command, AdminClusterProposal(id, change));
    PENDING
}

pub(crate) fn ready(reply: impl Into<Reply>) -> Outcome {
    Ok(Some(reply.into()))
}

pub(crate) fn finish(ctx: &mut Context, id: RequestId, outcome: Outcome) {
    if let Some(result) = outcome.transpose() {
        ctx.reply(id, result.unwrap_or_else(Reply::Failed));
    }
}

pub(crate) fn resolve_topic(meta: &Catalog, name: &Str) -> Result<TopicId, Reason> {
    name.as_ref().and_then(|name| meta.topic(name)).ok_or(Reason::NoSuchTopic)
}

pub(crate) fn group_key(topic: TopicId, group: &Str) -> Result<GroupKey, Reason> {
    let group = group.as_ref().and_then(|group| GroupName::new(group).ok()).ok_or(Reason::InvalidGroup)?;
    Ok(GroupKey { topic, group })
}

/// A dry run reports a refusal in its reply, and a real run fails with it.
fn refusal(refused: Option<Reason>, dry_run: bool) -> Result<Str, Reason> {
    refused.map(|reason| if dry_run { Ok(reason.as_str().into()) } else { Err(reason) }).transpose()
}

pub(crate) fn count(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

pub(crate) fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
