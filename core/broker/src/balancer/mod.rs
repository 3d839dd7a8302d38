//! Measures load, and moves automatic assignments so that leaders, load and disks are even.
//!
//! The leader of the cluster Raft group is the *coordinator*, and runs a *round* every few seconds:
//!
//! 1. It surveys all nodes. Each learns the loads, and tallies the vnodes that it leads.
//! 2. It asks one vnode's leader after another to plan, and passes on the loads that the moves so far will give.
//! 3. Half a round later, each node reports its busy ranges to their vnodes' leaders, for the next survey.
//!
//! `placement::plan` chooses the moves.
//!
//! Invariants:
//! - Nothing is sent or proposed before the cluster has machine version 6.
//! - Nothing here is stored, and no rule of safety depends on it. A move takes effect only in its proposer's term, and
//!   only if the assignment is still the one that was read.
//! - An idle range costs nothing while neither the nodes nor its vnode's assignments change.
//!
//! A node that stops takes its measurements with it, and its ranges then look lighter than they are. So no vnode plans
//! for three delays after a busy node has stopped. One that was up for less than a delay does not count, or a node that
//! flaps would stop all moves. For the same reason, only a stand-in for the *primary* keeps a range from moving.

pub(crate) mod calls;
mod coordinator;
mod disk;
mod holds;
mod meter;
mod pass;
mod plan;
mod published;
mod recent;
mod reports;
mod survey;
mod sweep;
mod tally;
mod topic;

use std::time::Duration;

use metadata::cluster::{Policy, PolicyName};
use metadata::machine::Version;
use types::collections::SortedMap;
use types::{RangeId, Term, TopicId, VnodeId, WallTime};

use crate::context::Context;
use crate::jobs::{self, Host, Jobs};
use crate::metadata::{CLUSTER, Catalog};
use crate::runtime::InternalEvent;
use crate::runtime::tags::JobTag;
use meter::{Meter, MeterId};
use recent::Recent;

pub(crate) use coordinator::{LastRound, Progress};
pub(crate) use plan::{Finding, Outcome};

const ROUND_MIN: Duration = Duration::from_millis(250);
const ROUND_MAX: Duration = Duration::from_secs(5);
/// Loads are averaged over this while balancing is off.
const WINDOW_WHEN_OFF: Duration = Duration::from_secs(60);
/// The balance delays for which a range stays after it was moved for its load.
const REST_DELAYS: u32 = 10;
/// The balance delays for which nothing is planned after a busy meter was lost. The stand-ins need a little over two
/// to measure its load again, and the rest is for the failover.
const REMEASURE_DELAYS: u32 = 3;

type Job = jobs::Job<Balancer>;

#[derive(Debug, Default)]
pub(crate) struct Balancer {
    pub(crate) jobs: Jobs<Balancer>,
    meter: Meter,
    stored: disk::Stored,
    reports: reports::Reports,
    holds: holds::Holds,
    /// When each range was last moved for its load.
    moved: Recent<RangeId>,
    /// When each meter was last seen busy.
    busy_meters: Recent<MeterId>,
    led: SortedMap<VnodeId, Led>,
    /// Counts the changes that may alter a topic's rules, or whether it may move.
    generation: u64,
    /// As of the latest survey.
    policies: SortedMap<PolicyName, Policy>,
    is_coordinating: bool,
    last_round: Option<LastRound>,
    published: published::Published,
}

/// What this node keeps for a vnode during one term as its leader.
#[derive(Debug)]
struct Led {
    term: Term,
    /// Whether the latest survey has told all nodes to report to this one.
    is_announced: bool,
    corrections: Option<tally::Corrections>,
    busy: tally::BusyRanges,
    sweeps: sweep::Sweeps,
    stock: plan::Stock,
}

pub(crate) struct Env<'a> {
    balancer: &'a mut Balancer,
    ctx: &'a mut Context,
    maintenance: &'a crate::maintenance::Maintenance,
}

impl AsMut<Context> for Env<'_> {
    fn as_mut(&mut self) -> &mut Context {
        self.ctx
    }
}

impl Host for Balancer {
    type Env<'a> = Env<'a>;
    const FIRST_TAG: JobTag = JobTag(3 << 62);
    /// A round calls the leaders that its survey has found, and never searches.
    const LEADER_SEARCH: Duration = Duration::ZERO;
}

impl Balancer {
    /// `None` unless this node is the coordinator, and has finished a round.
    pub(crate) fn last_round(&self) -> Option<&LastRound> {
        self.last_round.as_ref()
    }

    #[cfg(test)]
    pub(crate) fn is_resting(&self, range: RangeId) -> bool {
        self.moved.contains(range)
    }

    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        use InternalEvent as E;
        match event {
            E::Serving | E::BecameLeader if !self.is_coordinating && coordinates(ctx) => {
                self.is_coordinating = true;
                self.published.forget();
                self.jobs.spawn(coordinator::run);
            }
            E::PeerConnection { .. } | E::PeerRecovered => self.published.forget(),
            E::Reassigned(topic) => self.hold_removed_nodes(ctx, *topic),
            E::NodeUndrained(node) => {
                self.holds.keep(*node, ctx.rt.wall);
                self.holds.publish(ctx);
            }
            E::ClusterChanged
            | E::TopicConfigured(_)
            | E::TopicCreated(_)
            | E::TopicTrashed(..)
            | E::OwnershipChanged => self.generation += 1,
            _ => {}
        }
    }

    pub(crate) fn run_jobs(&mut self, ctx: &mut Context, maintenance: &crate::maintenance::Maintenance) {
        let mut env = Env { balancer: self, ctx, maintenance };
        while let Some(step) = env.balancer.jobs.next_step() {
            step(&mut env);
        }
    }

    /// A reassignment may begin and end between two surveys.
    fn hold_removed_nodes(&mut self, ctx: &mut Context, topic: TopicId) {
        let state = ctx.meta.state_for(topic);
        if state.reassignment_count() == 0 || !is_supported(&ctx.meta) {
            return;
        }
        let assignments = state.leaf_ranges_of(topic).filter_map(|(_, range)| range.assignment.as_ref());
        let mut named = holds::Named::default();
        for assignment in assignments {
            named.add(assignment);
        }
        self.holds.note_change(&named, ctx.rt.wall);
        self.holds.publish(ctx);
    }

    fn merge_busy_meters(&mut self, ctx: &Context, times: SortedMap<MeterId, WallTime>) {
        self.busy_meters.merge(times, ctx.rt.wall);
        self.busy_meters.expire(ctx.rt.wall, window(ctx).saturating_mul(REMEASURE_DELAYS));
    }

    /// `None` if the term in which this node last tallied the vnode has ended.
    fn led_mut(&mut self, ctx: &Context, vnode: VnodeId) -> Option<&mut Led> {
        self.led.get_mut(&vnode).filter(|led| leader_term(ctx, vnode) == Some(led.term))
    }
}

/// Whether every node has a release that knows the balancer's calls.
pub(crate) fn is_supported(meta: &Catalog) -> bool {
    meta.cluster().version() >= Version::RELEASE_0_6
}

fn coordinates(ctx: &Context) -> bool {
    ctx.rt.is_serving() && ctx.raft.leads(CLUSTER)
}

/// The term in which this node leads `vnode`, once it has applied all earlier entries.
fn leader_term(ctx: &Context, vnode: VnodeId) -> Option<Term> {
    ctx.raft.serving_term(vnode).filter(|_| ctx.raft.is_ready_leader(vnode))
}

/// The time over which loads are averaged.
fn window(ctx: &Context) -> Duration {
    ctx.rt.config.balance_delay().unwrap_or(WINDOW_WHEN_OFF)
}

fn interval(ctx: &Context) -> Duration {
    window(ctx) / meter::INTERVALS as u32
}

/// The time from the start of one round to the start of the next.
fn round_period(ctx: &Context) -> Duration {
    interval(ctx).clamp(ROUND_MIN, ROUND_MAX)
}
