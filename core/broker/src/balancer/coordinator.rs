//! The rounds, as the leader of the cluster Raft group runs them.
//!
//! The vnodes plan one after another, each from the loads that the moves of those before it will give. At once, they
//! would all choose the same empty node.

use std::time::Duration;

use placement::load::{DiskUse, NodeLoad};
use placement::plan::{Cluster, Node, Standing, Tolerance};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, VnodeId, WallTime};

use super::calls::TIMEOUT;
use super::meter::Rate;
use super::plan::{Outcome, PROPOSALS_TIME_MAX, Plan, Planned};
use super::survey::{Answer, OtherWork, Survey};
use super::tally::{self, Loads, Tally};
use super::{Env, Job, coordinates, interval, is_supported, round_period};
use crate::context::Context;
use crate::metadata::{Catalog, nodes};

/// How many rounds the other vnodes wait for one whose load is unknown. A new leader needs three.
const INCOMPLETE_ROUNDS_MAX: usize = 8;
/// For this many rounds after a split or a merge, the reports of the topics that have moved may not have followed them.
const REROUTING_ROUNDS: usize = 2;

/// What the latest round has found, for `explain balance`.
#[derive(Debug)]
pub(crate) struct LastRound {
    /// With the lasting loads, after the round's moves.
    pub(crate) cluster: Cluster,
    /// Empty if balancing is off, or there is only one node.
    pub(crate) vnodes: SortedMap<VnodeId, Progress>,
    /// The settled nodes on which much of the load has not lasted a delay yet.
    pub(crate) newly_loaded: Vec<NodeId>,
    /// The nodes that have lately stopped or restarted, and taken their measurements with them.
    pub(crate) unmeasured: SortedSet<NodeId>,
    pub(crate) other_work: OtherWork,
}

#[derive(Debug)]
pub(crate) enum Progress {
    /// No leader has answered.
    Silent,
    /// Its leader, or that of a vnode whose load is unknown, waits for the nodes' reports.
    Measuring,
    Planned(Outcome),
}

/// What a coordinator keeps from one round to the next. A node or a vnode that does not answer counts as last seen.
#[derive(Default)]
struct Coordinator {
    nodes: SortedMap<NodeId, OwnFigures>,
    tallies: SortedMap<VnodeId, Tally>,
    leaders: SortedMap<VnodeId, NodeId>,
    interval_ended_at: Option<Instant>,
    /// When the latest survey was sent. Its tallies all count as of then, whatever their nodes' clocks say.
    surveyed_at: WallTime,
    /// The vnodes take turns to be first, because the first one takes the moves that any of them could make.
    rounds: usize,
    /// For how many rounds in a row some vnode's load has been unknown. Each split or merge starts the count again.
    incomplete_rounds: usize,
    /// As of the previous round.
    ring: Option<RingState>,
    rerouting_rounds_left: usize,
}

/// Changes when a split or a merge begins or ends.
#[derive(PartialEq, Eq)]
struct RingState {
    vnodes: Vec<VnodeId>,
    pending_since: Option<u64>,
}

impl RingState {
    fn of(meta: &Catalog) -> Self {
        let pending = meta.cluster().topology().and_then(|topology| topology.pending.as_ref());
        Self { vnodes: meta.all_vnodes(), pending_since: pending.map(|intent| intent.start_version) }
    }
}

/// What a node says about itself.
#[derive(Clone, Copy, Default)]
struct OwnFigures {
    disk: Option<DiskUse>,
    immovable: Rate,
}

struct Round {
    found: LastRound,
    /// The vnodes that may plan, with their leaders.
    planners: Vec<(VnodeId, NodeId)>,
    /// How long each of them may scan.
    time_ms: u32,
}

/// Runs rounds for as long as this node leads the cluster Raft group.
pub(super) async fn run(job: Job) {
    let mut coordinator = Coordinator::default();
    while job.with_env(goes_on).await {
        let next_at = job.with(|ctx| ctx.rt.now.plus(round_period(ctx))).await;
        if job.with(|ctx| is_supported(&ctx.meta)).await {
            coordinator = run_round(&job, coordinator).await;
        }
        let now = job.with(|ctx| ctx.rt.now).await;
        job.sleep(next_at.since(now)).await;
    }
}

fn goes_on(env: &mut Env<'_>) -> bool {
    env.balancer.is_coordinating = coordinates(env.ctx);
    if !env.balancer.is_coordinating {
        env.balancer.last_round = None;
    }
    env.balancer.is_coordinating
}

async fn run_round(job: &Job, mut coordinator: Coordinator) -> Coordinator {
    let surveying = job.with_env(move |env| {
        let survey = coordinator.survey(env);
        (coordinator, survey)
    });
    let (mut coordinator, survey) = surveying.await;
    let answers = job.ask_nodes(survey, TIMEOUT).await.answers;
    let beginning = job.with_env(move |env| {
        let round = coordinator.begin_round(env, answers);
        (coordinator, round)
    });
    let (mut coordinator, Round { mut found, planners, time_ms }) = beginning.await;

    let timeout = Duration::from_millis(time_ms.into()) + PROPOSALS_TIME_MAX + TIMEOUT;
    let mut hanging = SortedSet::new();
    for (vnode, leader) in planners {
        if hanging.contains(&leader) || !job.with(|ctx| coordinates(ctx)).await {
            continue;
        }
        let nodes = found.cluster.nodes().map(|(id, node)| (id, *node)).collect();
        let Some(reply) = job.call(leader, Plan { vnode, nodes, time_ms }, timeout).await else {
            hanging.insert(leader);
            continue;
        };
        let Some(Planned { loads, resting, outcome }) = reply else { continue };
        found.cluster = coordinator.book(vnode, &found.cluster, &loads);
        found.vnodes.insert(vnode, Progress::Planned(outcome));
        job.with_env(move |env| {
            for range in resting {
                env.balancer.moved.note(range, env.ctx.rt.wall);
            }
        })
        .await;
    }
    job.with_env(move |env| env.balancer.last_round = Some(found)).await;
    coordinator
}

impl Coordinator {
    fn survey(&mut self, env: &mut Env<'_>) -> Survey {
        let Env { balancer, ctx, .. } = env;
        let now = ctx.rt.now;
        // A new coordinator does not know when the current interval began, and a short one would distort the averages.
        let ended_at = *self.interval_ended_at.get_or_insert(now);
        let ends_interval = now.since(ended_at) + round_period(ctx) / 2 > interval(ctx) && now > ended_at;
        if ends_interval {
            self.interval_ended_at = Some(now);
        }
        self.surveyed_at = ctx.rt.wall;
        balancer.holds.publish(ctx);
        Survey {
            loads: balancer.published.update(self.loads_to_publish(ctx)),
            reassigned: balancer.holds.sightings(),
            moved: balancer.moved.times().clone(),
            leaders: self.leaders.clone(),
            ends_interval,
            busy_meters: balancer.busy_meters.times().clone(),
        }
    }

    fn begin_round(&mut self, env: &mut Env<'_>, answers: Vec<(NodeId, Answer)>) -> Round {
        let Env { balancer, ctx, .. } = env;
        let answered: SortedSet<NodeId> = answers.iter().map(|(node, _)| *node).collect();
        if ctx
            .meta
            .cluster()
            .nodes()
            .any(|(node, _)| ctx.rt.liveness.is_up(node) && !answered.contains(&node))
        {
            balancer.published.forget();
        }
        let meters = SortedSet::from_iter(answers.iter().map(|(_, answer)| answer.meter));
        let mut vnodes: SortedMap<VnodeId, Progress> =
            ctx.meta.all_vnodes().into_iter().map(|vnode| (vnode, Progress::Silent)).collect();
        let mut planners = SortedMap::new();
        let mut other_work = OtherWork::default();
        for (node, answer) in answers {
            self.nodes.insert(node, OwnFigures { disk: answer.disk, immovable: answer.immovable });
            balancer.holds.merge(ctx, answer.reassigned);
            balancer.merge_busy_meters(ctx, answer.busy_meters);
            other_work.add(answer.other_work);
            for (vnode, tally) in answer.tallies {
                let Some(progress) = vnodes.get_mut(&vnode) else { continue };
                if tally.has_reports {
                    planners.insert(vnode, node);
                } else {
                    *progress = Progress::Measuring;
                }
                balancer.holds.note_tally(&tally.named_by_hand, self.surveyed_at);
                self.note_tally(vnode, node, tally);
            }
        }
        self.forget_removed(&ctx.meta, &vnodes);
        self.count_incomplete_round(RingState::of(&ctx.meta));
        let lost_meters = balancer.busy_meters.keys().filter(|meter| !meters.contains(meter));
        let unmeasured = SortedSet::from_iter(lost_meters.map(|meter| meter.node));
        // The nodes that carry the unknown load would look like the best targets.
        if !unmeasured.is_empty() || self.awaits_a_load() {
            for vnode in std::mem::take(&mut planners).into_keys() {
                vnodes.insert(vnode, Progress::Measuring);
            }
        }
        balancer.holds.publish(ctx);

        let lasting = self.lasting_loads();
        let cluster = cluster_to_plan(ctx, &lasting, &answered);
        let mut newly_loaded = newly_loaded(&self.measured_loads(), &lasting, ctx.rt.config.load_tolerance);
        newly_loaded.retain(|node| cluster.node(*node).standing == Standing::Settled);
        if ctx.rt.config.balance_delay().is_none() || cluster.nodes().count() < 2 {
            planners.clear();
            vnodes.clear();
        }
        let mut planners = Vec::from_iter(planners);
        let count = planners.len().max(1);
        self.rounds += 1;
        planners.rotate_left(self.rounds % count);
        let time_ms = (round_period(ctx).as_millis() as usize / 2 / count) as u32;
        Round {
            found: LastRound { cluster, vnodes, newly_loaded, unmeasured, other_work },
            planners,
            time_ms,
        }
    }

    /// A new leader knows no loads yet, so its predecessor's tally stays.
    fn note_tally(&mut self, vnode: VnodeId, leader: NodeId, tally: Tally) {
        self.leaders.insert(vnode, leader);
        let known = self.tallies.entry(vnode).or_default();
        if tally.has_reports || !known.has_reports {
            *known = tally;
        }
    }

    /// A topic that changes its vnode is in no tally for a moment, although both leaders have their reports.
    fn count_incomplete_round(&mut self, ring: RingState) {
        self.rerouting_rounds_left = self.rerouting_rounds_left.saturating_sub(1);
        if self.ring.as_ref().is_some_and(|earlier| *earlier != ring) {
            self.incomplete_rounds = 0;
            self.rerouting_rounds_left = REROUTING_ROUNDS;
        }
        let are_topics_moving = ring.pending_since.is_some() || self.rerouting_rounds_left > 0;
        let is_known = |vnode: &VnodeId| self.tallies.get(vnode).is_some_and(|tally| tally.has_reports);
        let is_complete = !are_topics_moving && ring.vnodes.iter().all(is_known);
        self.incomplete_rounds = if is_complete { 0 } else { self.incomplete_rounds + 1 };
        self.ring = Some(ring);
    }

    fn awaits_a_load(&self) -> bool {
        (1..=INCOMPLETE_ROUNDS_MAX).contains(&self.incomplete_rounds)
    }

    /// No node looks idle because its load is unknown. It would attract new topics, and copies of sealed segments.
    fn loads_to_publish(&self, ctx: &Context) -> Loads {
        let mut loads = self.measured_loads();
        if self.awaits_a_load() {
            for (node, load) in &mut loads {
                let last = ctx.rt.loads.of(*node);
                load.load = load.load.max(last.load);
                load.leader_load = load.leader_load.max(last.leader_load);
            }
        }
        loads
    }

    fn forget_removed(&mut self, meta: &Catalog, vnodes: &SortedMap<VnodeId, Progress>) {
        self.tallies.retain(|vnode, _| vnodes.contains_key(vnode));
        self.leaders.retain(|vnode, _| vnodes.contains_key(vnode));
        self.nodes.retain(|node, _| meta.cluster().node(*node).is_some());
        for (node, _) in meta.cluster().nodes() {
            self.nodes.entry(node).or_default();
        }
    }

    /// Returns the cluster with a vnode's moves, and adds them to its tally, which may be the last for a while.
    fn book(&mut self, vnode: VnodeId, before: &Cluster, after: &Loads) -> Cluster {
        let tally = self.tallies.entry(vnode).or_default();
        let mut nodes = Vec::new();
        for (id, node) in before.nodes() {
            let load = after.get(&id).copied().unwrap_or(node.load);
            for loads in [&mut tally.measured, &mut tally.lasting] {
                tally::add(loads, id, load);
                tally::subtract(loads, id, node.load);
            }
            nodes.push((id, Node { load, ..*node }));
        }
        Cluster::new(nodes)
    }

    fn measured_loads(&self) -> Loads {
        self.loads(|tally| &tally.measured, |rate| rate.average.total())
    }

    fn lasting_loads(&self) -> Loads {
        self.loads(|tally| &tally.lasting, |rate| rate.lasting().total())
    }

    fn loads(&self, of_vnode: fn(&Tally) -> &Loads, of_node: fn(Rate) -> u64) -> Loads {
        let mut loads = Loads::new();
        for (node, own) in &self.nodes {
            loads.insert(
                *node,
                NodeLoad { load: of_node(own.immovable), disk: own.disk, ..NodeLoad::default() },
            );
        }
        for (node, part) in self.tallies.values().flat_map(of_vnode) {
            if self.nodes.contains_key(node) {
                tally::add(&mut loads, *node, *part);
            }
        }
        loads
    }
}

/// A node that is connected but has not `answered` may hang, so it is not settled.
fn cluster_to_plan(ctx: &Context, loads: &Loads, answered: &SortedSet<NodeId>) -> Cluster {
    let cluster = nodes::plan_cluster(&ctx.rt, &ctx.meta);
    Cluster::new(cluster.nodes().map(|(id, node)| {
        let is_silent = node.standing == Standing::Settled && !answered.contains(&id);
        let standing = if is_silent { Standing::Up } else { node.standing };
        (id, Node { load: loads.get(&id).copied().unwrap_or_default(), standing, ..*node })
    }))
}

/// The nodes whose load will rise by more than a quarter of the mean, if it stays as it is.
fn newly_loaded(measured: &Loads, lasting: &Loads, tolerance: Tolerance) -> Vec<NodeId> {
    let total = measured.values().map(|node| node.load).fold(0, u64::saturating_add);
    let rise_max = (total / measured.len().max(1) as u64 / 4).max(tolerance.slack / 2);
    let pairs = measured.iter().zip(lasting.values());
    let risen =
        pairs.filter(|((_, measured), lasting)| measured.load.saturating_sub(lasting.load) > rise_max);
    risen.map(|((node, _), _)| *node).collect()
}
