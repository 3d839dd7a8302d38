//! Forces the Raft groups that have permanently lost their quorum, for `malachi cluster recover`.
//!
//! ```text
//! survey all nodes ─▶ plan ─▶ remove the lost nodes ─▶ force each group here ─▶ survey until all nodes follow
//! ```
//!
//! This node becomes the only voter of each such group. The control loop, failover and repair do the rest.
//!
//! Invariants:
//! - Nothing changes unless every node that is not declared lost has reported, and none reaches a lost one.
//! - A node declines surveys while it runs a recovery, so two nodes cannot force the same group.
//! - Each step is atomic, and a new run after a crash derives the remaining ones.

mod fence;
mod log_search;
mod plan;
mod survey;

use std::time::Duration;

use metadata::cluster::{ChangeNode, Command, TierChange, TierState};
use peer::Message;
use types::collections::SortedSet;
use types::{Instant, NodeId, VnodeId};

use crate::api::event::RpcId;
use crate::context::Context;
use crate::metadata::{CLUSTER, Catalog, group_name};
use crate::runtime::tags::ClusterProposal;
use crate::runtime::tags::control::RecoveryTimer;
use plan::Plan;
use survey::{Reporter, Reports, Round};

const STEP_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for nodes that are starting, and for a leader without a quorum to step down.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(20);
const APPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// An operator's request to force every Raft group that has no quorum.
#[derive(Clone, Debug)]
pub struct Request {
    /// The names or ids of the nodes that will never return.
    pub lost: Vec<String>,
    pub dry_run: bool,
}

/// What a recovery did, or would do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// One description per forced Raft group.
    pub groups: Vec<String>,
    pub removed_nodes: Vec<String>,
    /// What may be lost: a stable identifier for scripts, and a description.
    pub risks: Vec<(&'static str, String)>,
}

/// The error is a message for the operator.
pub type Outcome = Result<Summary, String>;

#[derive(Debug, Default)]
pub(crate) struct Recovery {
    job: Option<RecoveryAttempt>,
    outcome: Option<Outcome>,
    reporter: Reporter,
    fence: fence::Fence,
}

#[derive(Debug)]
struct RecoveryAttempt {
    request: Request,
    deadline: Instant,
    /// The groups whose state the next survey collects.
    wanted: SortedSet<VnodeId>,
    round: Option<Round>,
    plan: Option<Plan>,
}

/// Why a step did not complete the job.
#[derive(Debug)]
enum Halt {
    /// A survey is in progress, or another one is needed.
    Surveying,
    /// The job fails for this reason if it persists.
    Waiting(String),
    Refused(String),
}

impl Recovery {
    /// Starts the `request`, if there is one. Returns its outcome once.
    pub(crate) fn poll(&mut self, ctx: &mut Context, request: Option<Request>) -> Option<Outcome> {
        let Some(request) = request else { return self.outcome.take() };
        if self.job.is_some() {
            return Some(Err("this node is already running a recovery".to_owned()));
        }
        let deadline = ctx.rt.now.plus(SURVEY_TIMEOUT);
        let wanted = [CLUSTER].into();
        (self.job, self.outcome) =
            (Some(RecoveryAttempt { request, deadline, wanted, round: None, plan: None }), None);
        ctx.rt.after(Duration::ZERO, RecoveryTimer::Step);
        None
    }

    pub(crate) fn on_timer(&mut self, ctx: &mut Context, timer: RecoveryTimer) {
        if timer == RecoveryTimer::DropReport {
            return self.reporter.clear();
        }
        let job = self.job.as_mut().expect("only a job sets the timer");
        self.outcome = match job.step(ctx, &mut self.reporter) {
            Ok(summary) => Some(Ok(summary)),
            Err(Halt::Surveying) => None,
            Err(Halt::Waiting(_)) if ctx.rt.now < job.deadline => None,
            Err(Halt::Waiting(reason) | Halt::Refused(reason)) => Some(Err(match job.plan {
                Some(_) => format!("the recovery has begun, but {reason}"),
                None => format!("{reason}; nothing was changed"),
            })),
        };
        match self.outcome {
            Some(_) => self.job = None,
            None => ctx.rt.after(STEP_INTERVAL, RecoveryTimer::Step),
        }
    }

    pub(crate) fn on_rpc(&mut self, ctx: &mut Context, node: NodeId, rpc: RpcId, response: Option<Message>) {
        if let Some(round) = self.job.as_mut().and_then(|job| job.round.as_mut()) {
            round.on_reply(ctx, node, rpc, response);
        }
    }
}

impl RecoveryAttempt {
    fn step(&mut self, ctx: &mut Context, reporter: &mut Reporter) -> Result<Summary, Halt> {
        if let Some(plan) = &self.plan {
            apply(ctx, plan)?;
        }
        let round = self.round.get_or_insert_with(|| Round::start(ctx, reporter, &self.wanted));
        let reports = round.take_result().ok_or(Halt::Surveying)?;
        self.round = None;
        let reports = reports.map_err(Halt::Waiting)?;
        if let Some(plan) = &self.plan {
            return check_followed(&ctx.meta, plan, &reports).map(|()| plan.summary.clone());
        }
        let plan = Plan::new(ctx, &self.request.lost, &reports, &mut self.wanted)?;
        if self.request.dry_run {
            return Ok(plan.summary);
        }
        (self.plan, self.deadline) = (Some(plan), ctx.rt.now.plus(APPLY_TIMEOUT));
        self.wanted.clear();
        Err(Halt::Surveying)
    }
}

/// Takes the plan's next step. The removal comes first, because the fence depends on it.
fn apply(ctx: &mut Context, plan: &Plan) -> Result<(), Halt> {
    if let Some(node) = plan.gone.iter().find(|node| ctx.raft.is_connected(**node)) {
        return Err(Halt::Refused(format!("{} has returned", plan::name_of(ctx.meta.cluster(), *node))));
    }
    let registered = plan.gone.iter().copied().find(|node| ctx.meta.cluster().node(*node).is_some());
    // A forced state of the cluster Raft group includes the removal.
    if let Some(node) = registered.filter(|_| !plan.groups.contains_key(&CLUSTER)) {
        let change = ChangeNode { node, expected: ctx.meta.cluster().nodes_revision() };
        ctx.propose_cluster(&Command::RemoveNode { change, force: true }, ClusterProposal::Ignore);
        return Err(Halt::Waiting("the cluster Raft group has not removed the lost nodes".to_owned()));
    }
    // A forced vnode may have lost rows, whose uploads the sweep would delete.
    let tier = ctx.meta.cluster().tier();
    let may_sweep = matches!(tier.state, TierState::Owner | TierState::Closing | TierState::TakingOver);
    if may_sweep && !plan.groups.contains_key(&CLUSTER) {
        let fence = Command::ChangeTier { epoch: tier.epoch, change: TierChange::Fence };
        ctx.propose_cluster(&fence, ClusterProposal::Ignore);
        return Err(Halt::Waiting("the cluster Raft group has not stopped tiered storage".to_owned()));
    }
    let mut result = Ok(());
    for (group, (mark, state)) in &plan.groups {
        // An interrupted merge resumes at once, and can retire a vnode that has just been forced.
        if ctx.meta.is_removed(*group) {
            continue;
        }
        let may_force = *group == CLUSTER || registered.is_none();
        if !(may_force && ctx.dispatcher().force(*group, *mark, state)) {
            result = Err(Halt::Waiting(format!("this node could not store {}", group_name(*group))));
        }
    }
    result
}

fn check_followed(meta: &Catalog, plan: &Plan, reports: &Reports) -> Result<(), Halt> {
    for (node, report) in reports.iter().filter(|(node, _)| meta.cluster().node(**node).is_some()) {
        for (group, (mark, _)) in plan.groups.iter().filter(|(group, _)| !meta.is_removed(**group)) {
            if !report.groups.get(group).is_some_and(|it| it.is_available && it.applied >= mark.index) {
                let name = plan::name_of(meta.cluster(), *node);
                return Err(Halt::Waiting(format!("{name} has not loaded {} yet", group_name(*group))));
            }
        }
    }
    Ok(())
}
