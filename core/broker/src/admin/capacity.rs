//! Admits the requests that add topics or ranges.
//!
//! The last quarter of both limits is rationed, except to operators, so that no user can take everything.
//!
//! A vnode knows only its own topics. Nodes that add to different vnodes at once could together exceed the limits, so
//! they take turns, which the leader of the cluster Raft group hands out:
//!
//! ```text
//! Idle ─▶ Asking ─▶ Counting ─▶ Proposing ─▶ Releasing ─▶ Idle
//! ```
//!
//! In its turn, a node counts all vnodes behind read barriers, and proposes every request that it has queued. Small
//! requests in a half-empty cluster need no turn. A node that cannot ask the leader may use only its share of the room
//! that is left, so an outage of that Raft group delays only large requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metadata::vnode::{Command, Footprint, Refusal, Scope};
use peer::Message;
use peer::message::ForwardReply;
use types::{Codec, Incarnation, Instant, NodeId, limits};
use wire::Reason;

use super::census::Barriers;
use super::census::topics::Summarize;
use super::{Admin, Outcome, PENDING, finish, forward, respond, response_body, topics};
use crate::api::event::{CallId, RequestId};
use crate::api::session::{Role, Session};
use crate::auth;
use crate::budget::{Reserve, Table};
use crate::context::Context;
use crate::jobs::Jobs;
use crate::metadata::leader_calls::{Retry, Target};
use crate::metadata::{CLUSTER, admission};
use crate::runtime::CallResult;
use crate::runtime::tags::admin::{AdminCall, AdminTimer, TopicChange};

/// First byte of the forwarded body.
pub(super) const TAG: u8 = 0x9c;
/// After this long, the leader assumes that the node whose turn it is has failed, although it is connected. This
/// outlasts a count and a proposal that both time out.
const TURN_MAX: Duration = Duration::from_secs(30);
/// How long a request waits for the turns of other nodes.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Without turns, all nodes together have at most one in this many of the limits in flight.
const UNCOORDINATED_SHARE: u64 = 64;

#[derive(Debug, Default)]
pub(super) struct Capacity {
    pub(super) mutations: super::quotas::Mutations,
    stage: Stage,
    /// Whether the leader has granted the turn in which this node counts and proposes.
    has_turn: bool,
    queue: Vec<Queued>,
    reserve: Reserve<String>,
    /// On the leader, the turn that it has handed out.
    turn: Option<Turn>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    Asking,
    Counting,
    Proposing,
    Releasing,
}

#[derive(Clone, Copy, Debug)]
struct Turn {
    node: NodeId,
    /// A node that has restarted no longer knows of its turn.
    incarnation: Option<Incarnation>,
    until: Instant,
}

/// A request to the leader, which answers whether it is the sender's turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
enum TurnRequest {
    Take = 0,
    Release = 1,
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
        if self.stage == Stage::Idle && !needs_turn(ctx, &request.command) {
            return self.submit(ctx, request);
        }
        if self.queue.len() >= limits::RAFT_PROPOSALS_MAX {
            return Err(Reason::Overloaded);
        }
        self.queue.push(request);
        if self.stage == Stage::Idle {
            self.stage = Stage::Asking;
            call_leader(ctx, TurnRequest::Take);
        }
        PENDING
    }

    fn submit(&mut self, ctx: &mut Context, request: Queued) -> Outcome {
        let Err(refusal) = self.admit(ctx, &request) else {
            return topics::propose(ctx, request.id, &request.command, request.change);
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

    pub(super) fn on_call(&mut self, ctx: &mut Context, jobs: &mut Jobs<Admin>, result: CallResult) {
        let body = result.ok().and_then(|(_, response)| response_body(response).ok());
        let is_granted = body.and_then(|body| bool::from_bytes(body).ok());
        if self.stage == Stage::Asking && is_granted != Some(false) {
            self.has_turn = is_granted.is_some();
            self.stage = Stage::Counting;
            let vnodes = ctx.meta.all_vnodes();
            return jobs.spawn(move |job| async move {
                job.ask_vnodes(Summarize {}, Barriers::All, Some(vnodes)).await;
                job.with_env(|env| env.admin.capacity.on_counted(env.deps.ctx)).await;
            });
        }
        let now = ctx.rt.now;
        for request in self.queue.extract_if(.., |request| request.deadline <= now) {
            finish(ctx, request.id, Err(Reason::Overloaded));
        }
        // A node that has just had its turn lets the others ask first.
        let pause = if self.stage == Stage::Releasing { 2 * POLL_INTERVAL } else { POLL_INTERVAL };
        if self.queue.is_empty() {
            self.stage = Stage::Idle;
        } else {
            self.stage = Stage::Asking;
            ctx.rt.after(pause, AdminTimer::Capacity);
        }
    }

    /// A vnode that did not answer counts as it was last seen.
    fn on_counted(&mut self, ctx: &mut Context) {
        self.stage = Stage::Proposing;
        for request in std::mem::take(&mut self.queue) {
            let id = request.id;
            let must_retry = !self.has_turn && exceeds_share(ctx, &request.command);
            let outcome = if must_retry { Err(Reason::Unavailable) } else { self.submit(ctx, request) };
            finish(ctx, id, outcome);
        }
        self.on_timer(ctx);
    }

    pub(super) fn on_timer(&mut self, ctx: &mut Context) {
        if self.stage == Stage::Asking {
            call_leader(ctx, TurnRequest::Take);
        } else if ctx.proposals.expected_growth() == Footprint::default() {
            self.stage = Stage::Releasing;
            call_leader(ctx, TurnRequest::Release);
        } else {
            ctx.rt.after(POLL_INTERVAL, AdminTimer::Capacity);
        }
    }

    /// The leader's side.
    pub(super) fn answer(&mut self, ctx: &mut Context, node: NodeId, call: CallId, body: Bytes) {
        let leader = ctx.raft.leader(CLUSTER);
        if leader != Some(ctx.rt.config.node) {
            return ctx.rt.respond(
                node,
                call,
                Message::ForwardReply(ForwardReply::NotServed { hint: leader }),
            );
        }
        let Ok((_, request)) = <(u8, TurnRequest)>::from_bytes(body) else {
            return respond(ctx, node, call, None);
        };
        let incarnation_of = |node: NodeId| ctx.meta.cluster().node(node).map(|row| row.incarnation);
        let has_ended = |turn: Turn| {
            turn.until <= ctx.rt.now
                || !ctx.rt.liveness.is_up(turn.node)
                || incarnation_of(turn.node) != turn.incarnation
        };
        let is_its_turn = self.turn.is_none_or(|turn| turn.node == node || has_ended(turn));
        if is_its_turn {
            self.turn = (request == TurnRequest::Take).then_some(Turn {
                node,
                incarnation: incarnation_of(node),
                until: ctx.rt.now.plus(TURN_MAX),
            });
        }
        respond(ctx, node, call, Some(is_its_turn.to_bytes()));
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

fn call_leader(ctx: &mut Context, request: TurnRequest) {
    ctx.call_leader(
        Target::Group(CLUSTER),
        forward((TAG, request).to_bytes()),
        Retry::Idempotent,
        AdminCall::Capacity,
    );
}
