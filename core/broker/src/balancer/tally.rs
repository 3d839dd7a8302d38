//! Adds up what each node carries for a vnode.
//!
//! A range counts for the nodes of its assignment, wherever its segment is. A move therefore shows at once, and what a
//! stand-in carries counts for the node that it stands in for.

use metadata::vnode::Vnode;
use placement::load::NodeLoad;
use placement::plan::RangeLoad;
use types::collections::SortedMap;
use types::{Codec, NodeId, RangeId, TopicId, VnodeId, limits};

use super::holds::Named;
use super::meter::Rate;
use super::{Env, Job, leader_term};
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::scan::{Scan, Visit};

pub(super) type Loads = SortedMap<NodeId, NodeLoad>;
/// The lasting loads that are not zero.
pub(super) type BusyRanges = SortedMap<RangeId, RangeLoad>;

/// One vnode's part of the nodes' loads.
#[derive(Clone, Debug, Default, Codec)]
pub(super) struct Tally {
    /// What operators see.
    #[codec(len = ..=limits::NODES_MAX)]
    pub(super) measured: Loads,
    /// Without the load that has not lasted a delay. Moves are planned by this.
    #[codec(len = ..=limits::NODES_MAX)]
    pub(super) lasting: Loads,
    /// False until the nodes have had a round in which to report to this leader.
    pub(super) has_reports: bool,
    pub(super) named_by_hand: Named,
}

/// What the vnode's own counts of automatic assignments leave out or include wrongly. It takes a scan to find.
#[derive(Debug, Default)]
pub(super) struct Corrections {
    found_at: Revision,
    manual: Loads,
    trashed: Loads,
    named_by_hand: Named,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Revision {
    topics_digest: u128,
    trash_counts: (usize, usize),
}

/// What the reports say about one vnode.
#[derive(Default)]
struct Booked {
    tally: Tally,
    busy: BusyRanges,
}

/// Tallies the vnodes that this node leads, and keeps their busy ranges for the plans of this round.
pub(super) async fn tally(job: &Job) -> SortedMap<VnodeId, Tally> {
    let reported = job.with_env(|env| env.balancer.reports.rates()).await;
    let rates = fold_in_steps(job, reported, add_rate).await;
    let mut booked = fold_in_steps(job, rates.into_iter(), book_rate).await;
    let mut tallies = SortedMap::new();
    for vnode in job.with_env(|env| Vec::from_iter(env.balancer.led.keys().copied())).await {
        refresh_corrections(job, vnode).await;
        let booked = booked.remove(&vnode).unwrap_or_default();
        if let Some(tally) = job.with_env(move |env| complete(env, vnode, booked)).await {
            tallies.insert(vnode, tally);
        }
    }
    tallies
}

async fn fold_in_steps<I: Iterator + 'static, S: Default + 'static>(
    job: &Job,
    items: I,
    visit: fn(&Catalog, &mut S, I::Item),
) -> S {
    let folded = job.scan((items, S::default()), move |(items, sum), env| {
        for _ in 0..env.ctx.rt.config.scan_batch_max {
            let Some(item) = items.next() else { return true };
            visit(&env.ctx.meta, sum, item);
        }
        false
    });
    folded.await.1
}

fn add_rate(_: &Catalog, rates: &mut SortedMap<RangeId, Rate>, (range, rate): (RangeId, Rate)) {
    let sum = rates.entry(range).or_default();
    *sum = sum.plus(rate);
}

fn book_rate(meta: &Catalog, booked: &mut SortedMap<VnodeId, Booked>, (range, rate): (RangeId, Rate)) {
    let Some(vnode) = meta.owner_of(range.topic) else { return };
    let state = meta.vnode_state(vnode);
    let Some(replicas) = nodes_of(state, range).filter(|_| !state.is_trashed(range.topic)) else { return };
    let Booked { tally, busy } = booked.entry(vnode).or_default();
    add_load(&mut tally.measured, replicas, rate.average.into());
    let lasting = rate.lasting().into();
    add_load(&mut tally.lasting, replicas, lasting);
    if lasting != RangeLoad::default() {
        busy.insert(range, lasting);
    }
}

/// The preferred leader is first. A range from release 0.5 may have no assignment yet, and a replaced one has none.
fn nodes_of(state: &Vnode, range: RangeId) -> Option<&[NodeId]> {
    let automatic = state.auto_assignment(range).map(|assigned| &assigned.replicas[..]);
    let manual = || state.assignment(range).map(|assigned| &assigned.replicas[..]);
    let open = || state.active_segment(range).map(|(_, segment)| &segment.replicas[..]);
    automatic.or_else(manual).or_else(open)
}

fn add_load(loads: &mut Loads, replicas: &[NodeId], range: RangeLoad) {
    let follower =
        NodeLoad { filling: range.fills_disks().into(), load: range.appended, ..NodeLoad::default() };
    let leader = NodeLoad { load: range.of_leader(), leader_load: range.of_leader(), ..follower };
    for (position, node) in replicas.iter().enumerate() {
        add(loads, *node, if position == 0 { leader } else { follower });
    }
}

fn count(loads: &mut Loads, replicas: &[NodeId]) {
    for (position, node) in replicas.iter().enumerate() {
        add(loads, *node, NodeLoad { leaders: u64::from(position == 0), replicas: 1, ..NodeLoad::default() });
    }
}

pub(super) fn add(loads: &mut Loads, node: NodeId, part: NodeLoad) {
    apply(loads.entry(node).or_default(), part, u64::saturating_add);
}

pub(super) fn subtract(loads: &mut Loads, node: NodeId, part: NodeLoad) {
    apply(loads.entry(node).or_default(), part, u64::saturating_sub);
}

fn apply(sum: &mut NodeLoad, part: NodeLoad, operation: fn(u64, u64) -> u64) {
    sum.leaders = operation(sum.leaders, part.leaders);
    sum.replicas = operation(sum.replicas, part.replicas);
    sum.filling = operation(sum.filling, part.filling);
    sum.load = operation(sum.load, part.load);
    sum.leader_load = operation(sum.leader_load, part.leader_load);
}

/// Adds the numbers of ranges. `None` if this node no longer leads the vnode.
fn complete(env: &mut Env<'_>, vnode: VnodeId, Booked { mut tally, busy }: Booked) -> Option<Tally> {
    let term = leader_term(env.ctx, vnode)?;
    let led = env.balancer.led.get_mut(&vnode).filter(|led| led.term == term)?;
    let corrections = led.corrections.as_ref()?;
    let mut counts = corrections.manual.clone();
    for (node, assigned) in env.ctx.meta.vnode_state(vnode).assigned_counts() {
        let part = NodeLoad { leaders: assigned.leaders, replicas: assigned.replicas, ..NodeLoad::default() };
        add(&mut counts, node, part);
    }
    for (node, part) in &corrections.trashed {
        subtract(&mut counts, *node, *part);
    }
    for (node, part) in counts {
        add(&mut tally.measured, node, part);
        add(&mut tally.lasting, node, part);
    }
    tally.has_reports = led.is_announced;
    led.busy = busy;
    tally.named_by_hand = corrections.named_by_hand.of_current_nodes(&env.ctx.meta);
    Some(tally)
}

/// The search for a vnode's [`Corrections`].
struct Search {
    vnode: VnodeId,
    trash: Vec<TopicId>,
    manual: Scan<RangeId>,
    found: Corrections,
}

async fn refresh_corrections(job: &Job, vnode: VnodeId) {
    let Some(search) = job.with_env(move |env| Search::if_needed(env, vnode)).await else { return };
    let search = job.scan(search, |search, env| search.step(env.ctx)).await;
    job.with_env(move |env| {
        if let Some(led) = env.balancer.led_mut(env.ctx, vnode) {
            led.corrections = Some(search.found);
        }
    })
    .await;
}

impl Search {
    fn if_needed(env: &mut Env<'_>, vnode: VnodeId) -> Option<Self> {
        let known = env.balancer.led_mut(env.ctx, vnode)?.corrections.as_ref();
        let state = env.ctx.meta.vnode_state(vnode);
        let found_at = Revision { topics_digest: state.topics_digest(), trash_counts: state.trash_counts() };
        if known.is_some_and(|corrections| corrections.found_at == found_at) {
            return None;
        }
        let trash = state.trash().map(|(_, topic)| topic).collect();
        Some(Self {
            vnode,
            trash,
            manual: Scan::default(),
            found: Corrections { found_at, ..Default::default() },
        })
    }

    /// Returns whether the search has ended.
    fn step(&mut self, ctx: &Context) -> bool {
        let state = ctx.meta.vnode_state(self.vnode);
        let mut budget = ctx.rt.config.scan_batch_max;
        while let Some(topic) = self.trash.pop() {
            for (_, assigned) in state.auto_assignments_of(topic) {
                count(&mut self.found.trashed, &assigned.replicas);
                budget = budget.saturating_sub(1);
            }
            budget = budget.saturating_sub(1);
            if budget == 0 {
                return false;
            }
        }
        let found = &mut self.found;
        let assignments = |after| state.assignments_after(after);
        self.manual.step(&mut budget, assignments, |range, assigned| {
            if !state.is_trashed(range.topic) {
                count(&mut found.manual, &assigned.replicas);
                found.named_by_hand.add(assigned);
            }
            Visit::Cost(1)
        })
    }
}
