//! Admits the requests that add topics or ranges.
//!
//! The last quarter of both limits is rationed, except to operators, so that no user can take everything.
//!
//! A vnode knows only its own topics. Nodes that add to different vnodes at once could together exceed the limits, so
//! they take turns, which the leader of the cluster Raft group hands out.
//!
//! In its turn, a node counts all vnodes behind read barriers, and proposes every request that it has queued. Small
//! requests in a half-empty cluster need no turn. A node that cannot ask the leader may use only its share of the room
//! that is left, so an outage of that Raft group delays only large requests.

use std::sync::Arc;
use std::time::Duration;

use metadata::vnode::{Command, Footprint, Refusal, Scope};
use types::{Codec, Incarnation, Instant, NodeId, limits};
use wire::Reason;

use super::census::Barriers;
use super::census::topics::Summarize;
use super::job::{Job, NODE_TIMEOUT};
use super::{Admin, Outcome, PENDING, finish, propose};
use crate::api::event::RequestId;
use crate::api::session::{Role, Session};
use crate::auth;
use crate::budget::{Reserve, Table};
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::metadata::leader_calls::Retry;
use crate::metadata::{CLUSTER, admission};
use crate::runtime::InternalEvent;
use crate::runtime::tags::admin::TopicChange;

/// After this long, the leader assumes that the node whose turn it is has failed, although it is connected. This
/// outlasts a count and a proposal that both time out.
const TURN_MAX: Duration = Duration::from_secs(30);
/// How long a request waits for the turns of other nodes.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Without turns, all nodes together have at most one in this many of the limits in flight.
const UNCOORDINATED_SHARE: u64 = 64;

#[derive(Debug, Default)]
pub(crate) struct Capacity {
    pub(super) mutations: super::quotas::Mutations,
    /// Whether [`take_turns`] is running.
    is_taking_turns: bool,
    queue: Vec<Queued>,
    reserve: Reserve<String>,
    /// On the leader, the turn that it has handed out.
    turn: Option<Turn>,
}

#[derive(Clone, Copy, Debug)]
struct Turn {
    node: NodeId,
    /// A node that has restarted no longer knows of its turn.
    incarnation: Option<Incarnation>,
    until: Instant,
}

/// Takes the turn for `node`, or releases it.
#[derive(Clone, Copy, Debug, Codec)]
pub(crate) struct TurnRequest {
    node: NodeId,
    releases: bool,
}

impl Call for TurnRequest {
    const KIND: u8 = 191;
    const RETRY: Retry = Retry::Idempotent;
    type Host = Admin;
    /// Whether it is that node's turn.
    type Reply = bool;

    async fn serve(self, job: &Job) -> bool {
        job.with_env(move |env| env.admin.capacity.hand_out(env.deps.ctx, self)).await
    }
}

#[derive(Debug)]
struct Queued {
    id: RequestId,
    user: Arc<str>,
    is_operator: bool,
    command: Command,
    change: TopicChange,
    deadline: Instant,
}

impl Capacity {
    pub(super) fn propose(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        command: Command,
        change: TopicChange,
    ) -> Outcome {
        let is_operator = auth::has_role(&ctx.meta, session, Role::Operator);
        let deadline = ctx.rt.now.plus(WAIT_MAX);
        let request = Queued { id, user: session.user.clone(), is_operator, command, change, deadline };
        if !self.is_taking_turns && !needs_turn(ctx, &request.command) {
            return self.submit(ctx, request);
        }
        if self.queue.len() >= limits::RAFT_PROPOSALS_MAX {
            return Err(Reason::Overloaded);
        }
        self.queue.push(request);
        if !self.is_taking_turns {
            self.is_taking_turns = true;
            ctx.emit(InternalEvent::TurnWanted);
        }
        PENDING
    }

    fn submit(&mut self, ctx: &mut Context, request: Queued) -> Outcome {
        let Err(refusal) = self.admit(ctx, &request) else {
            return propose(ctx, request.id, &request.command, request.change);
        };
        let is_topics = refusal == Refusal::TopicLimit;
        ctx.rt.refuse_entry(if is_topics { Table::Topics } else { Table::Ranges }, &request.user);
        Err(if is_topics { Reason::TooManyTopics } else { Reason::RangeLimit })
    }

    fn admit(&mut self, ctx: &Context, request: &Queued) -> Result<(), Refusal> {
        let growth = admission::growth_of(&ctx.meta, &request.command);
        let limit = admission::limit(&ctx.rt.config);
        let used = ctx.summaries.cluster_footprint(&ctx.meta).plus(ctx.proposals.expected_growth());
        used.admit(growth, limit)?;
        let unrationed = used.admit(growth, limit.minus(limit.divided_by(4)));
        if unrationed.is_ok() || request.is_operator {
            return Ok(());
        }
        // Clients that create topics on demand repeat their request, which counts once.
        let key = match request.command.scope() {
            Scope::Creates(name, _) => {
                let deleted =
                    ctx.meta.vnode_state(ctx.meta.vnode_for_name(&name)).topics_named(&name).count();
                format!("{} {deleted} {}", name.as_str(), growth.ranges)
            }
            _ => format!("{:?}", request.id),
        };
        let count = growth.ranges.div_ceil(admission::RANGES_PER_TOPIC).max(1) as usize;
        if self.reserve.take_several(&request.user, &key, count, ctx.rt.now) { Ok(()) } else { unrationed }
    }

    fn submit_queue(&mut self, ctx: &mut Context, has_turn: bool) {
        for request in std::mem::take(&mut self.queue) {
            let id = request.id;
            let must_retry = !has_turn && exceeds_share(ctx, &request.command);
            let outcome = if must_retry { Err(Reason::Unavailable) } else { self.submit(ctx, request) };
            finish(ctx, id, outcome);
        }
    }

    /// Fails the requests that have waited too long. Returns whether any are left for another round.
    fn end_round(&mut self, ctx: &mut Context) -> bool {
        let now = ctx.rt.now;
        for request in self.queue.extract_if(.., |request| request.deadline <= now) {
            finish(ctx, request.id, Err(Reason::Overloaded));
        }
        self.is_taking_turns = !self.queue.is_empty();
        self.is_taking_turns
    }

    /// The leader's side.
    fn hand_out(&mut self, ctx: &Context, TurnRequest { node, releases }: TurnRequest) -> bool {
        let incarnation_of = |node: NodeId| ctx.meta.cluster().node(node).map(|row| row.incarnation);
        let has_ended = |turn: Turn| {
            turn.until <= ctx.rt.now
                || !ctx.rt.liveness.is_up(turn.node)
                || incarnation_of(turn.node) != turn.incarnation
        };
        let is_its_turn = self.turn.is_none_or(|turn| turn.node == node || has_ended(turn));
        if is_its_turn {
            self.turn = (!releases).then_some(Turn {
                node,
                incarnation: incarnation_of(node),
                until: ctx.rt.now.plus(TURN_MAX),
            });
        }
        is_its_turn
    }
}

/// Runs until the queue is empty.
pub(super) async fn take_turns(job: Job) {
    let node = job.with(|ctx| ctx.rt.config.node).await;
    loop {
        let answer = job.call_leader(CLUSTER, TurnRequest { node, releases: false }, NODE_TIMEOUT).await;
        let is_refused = matches!(answer, Some((_, false)));
        if !is_refused {
            count_and_propose(&job, answer.is_some()).await;
            job.call_leader(CLUSTER, TurnRequest { node, releases: true }, NODE_TIMEOUT).await;
        }
        if !job.with_env(|env| env.admin.capacity.end_round(env.deps.ctx)).await {
            return;
        }
        // A node that has just had its turn lets the others ask first.
        job.sleep(if is_refused { POLL_INTERVAL } else { 2 * POLL_INTERVAL }).await;
    }
}

/// Returns once the proposals have ended. A vnode that does not answer counts as it was last seen.
async fn count_and_propose(job: &Job, has_turn: bool) {
    let vnodes = job.with(|ctx| ctx.meta.all_vnodes()).await;
    job.ask_vnodes(Summarize {}, Barriers::All, Some(vnodes)).await;
    job.with_env(move |env| env.admin.capacity.submit_queue(env.deps.ctx, has_turn)).await;
    while job.with(|ctx| ctx.proposals.expected_growth() != Footprint::default()).await {
        job.sleep(POLL_INTERVAL).await;
    }
}

/// Whether the command is large enough, or the cluster full enough, for other nodes' requests to matter.
fn needs_turn(ctx: &Context, command: &Command) -> bool {
    let nodes = ctx.meta.cluster().nodes().count() as u64;
    if nodes <= 1 {
        return false;
    }
    let growth = admission::growth_of(&ctx.meta, command);
    let limit = admission::limit(&ctx.rt.config);
    let is_small =
        ctx.proposals.expected_growth().admit(growth, limit.divided_by(UNCOORDINATED_SHARE * nodes)).is_ok();
    !is_small || ctx.summaries.cluster_footprint(&ctx.meta).admit(growth, limit.divided_by(2)).is_err()
}

/// Whether the command fits the limits, but would not if every node added as much at once.
fn exceeds_share(ctx: &Context, command: &Command) -> bool {
    let nodes = ctx.meta.cluster().nodes().count().max(1) as u64;
    let growth = admission::growth_of(&ctx.meta, command);
    let room = admission::limit(&ctx.rt.config).minus(ctx.summaries.cluster_footprint(&ctx.meta));
    let in_flight = ctx.proposals.expected_growth();
    in_flight.admit(growth, room).is_ok() && in_flight.admit(growth, room.divided_by(nodes)).is_err()
}
