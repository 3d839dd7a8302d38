//! The first step of a round, on each node: it learns the cluster's loads, and says what it knows.

use placement::load::{DiskUse, NodeLoad};
use types::collections::SortedMap;
use types::{Codec, NodeId, RangeId, VnodeId, WallTime, limits};

use super::holds::Sightings;
use super::meter::{MeterId, Rate};
use super::tally::{self, Tally};
use super::{Balancer, Env, Job, Led, REST_DELAYS, leader_term, window};
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::metadata::{CLUSTER, Catalog};
use crate::runtime::InternalEvent;

#[derive(Clone, Debug, Codec)]
pub(super) struct Survey {
    /// As of the previous round. Empty if it has not changed, or a new coordinator has no table yet.
    #[codec(len = ..=limits::NODES_MAX)]
    pub(super) loads: SortedMap<NodeId, NodeLoad>,
    pub(super) reassigned: Sightings,
    pub(super) moved: SortedMap<RangeId, WallTime>,
    /// Where the next reports go.
    #[codec(len = ..=limits::VNODES_MAX)]
    pub(super) leaders: SortedMap<VnodeId, NodeId>,
    pub(super) ends_interval: bool,
    pub(super) busy_meters: SortedMap<MeterId, WallTime>,
}

#[derive(Debug, Codec)]
pub(super) struct Answer {
    pub(super) disk: Option<DiskUse>,
    pub(super) immovable: Rate,
    pub(super) reassigned: Sightings,
    pub(super) other_work: OtherWork,
    /// Of the vnodes that the node leads.
    #[codec(len = ..=limits::VNODES_MAX)]
    pub(super) tallies: SortedMap<VnodeId, Tally>,
    pub(super) meter: MeterId,
    /// A coordinator that has just restarted has no table of its own.
    pub(super) busy_meters: SortedMap<MeterId, WallTime>,
}

/// What `maintenance` has yet to do in some vnodes. `explain balance` reports it.
#[derive(Clone, Copy, Debug, Default, Codec)]
pub(crate) struct OtherWork {
    /// At most so many assignments must follow a change of the nodes, the rules or the release.
    pub(crate) upkeep_ranges: u64,
    /// The vnodes in which a range should leave a node, but no other can take it.
    pub(crate) waiting_vnodes: u64,
    /// The sealed segments that need a copy for another reason than balance.
    pub(crate) sealed_repairs: u64,
    /// Those that are being copied to emptier disks.
    pub(crate) sealed_moves: u64,
}

impl OtherWork {
    fn of(env: &Env<'_>) -> Self {
        let repair = env.maintenance.repair();
        let upkeep = repair.upkeep.pending(&env.ctx.meta);
        let sealed = repair.sealed_work();
        Self {
            upkeep_ranges: upkeep.ranges as u64,
            waiting_vnodes: upkeep.waiting_vnodes as u64,
            sealed_repairs: sealed.repairing as u64,
            sealed_moves: sealed.moving as u64,
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.upkeep_ranges = self.upkeep_ranges.saturating_add(other.upkeep_ranges);
        self.waiting_vnodes = self.waiting_vnodes.saturating_add(other.waiting_vnodes);
        self.sealed_repairs = self.sealed_repairs.saturating_add(other.sealed_repairs);
        self.sealed_moves = self.sealed_moves.saturating_add(other.sealed_moves);
    }
}

impl Call for Survey {
    const KIND: u8 = 210;
    const CONCURRENT_MAX: usize = 1;
    type Host = Balancer;
    type Reply = Answer;

    async fn serve(self, job: &Job) -> Answer {
        job.with_env(|env| env.balancer.follow_leaderships(env.ctx)).await;
        let tallies = tally::tally(job).await;
        job.with_env(move |env| {
            self.take_in(env);
            let meter = env.balancer.note_own_meter(env.ctx);
            Answer {
                disk: env.balancer.measure_disk(env.ctx),
                immovable: env.balancer.meter.immovable(),
                reassigned: env.balancer.holds.sightings(),
                other_work: OtherWork::of(env),
                tallies,
                meter,
                busy_meters: env.balancer.busy_meters.times().clone(),
            }
        })
        .await
    }
}

impl Survey {
    fn take_in(self, env: &mut Env<'_>) {
        let Env { balancer, ctx, .. } = env;
        let is_nearly_full = |load: NodeLoad| load.disk.is_some_and(DiskUse::is_nearly_full);
        if self
            .loads
            .iter()
            .any(|(node, load)| is_nearly_full(*load) && !is_nearly_full(ctx.rt.loads.of(*node)))
        {
            ctx.emit(InternalEvent::NodeBecameNearlyFull);
        }
        if !self.loads.is_empty() {
            ctx.rt.loads.nodes = self.loads;
        }
        balancer.holds.merge(ctx, self.reassigned);
        balancer.holds.publish(ctx);
        balancer.moved.merge(self.moved, ctx.rt.wall);
        balancer.moved.expire(ctx.rt.wall, window(ctx).saturating_mul(REST_DELAYS));
        balancer.merge_busy_meters(ctx, self.busy_meters);
        if self.ends_interval {
            let traffic = std::mem::take(&mut ctx.rt.traffic);
            balancer.meter.end_interval(ctx.rt.now, ctx.rt.serving_since.unwrap_or_default(), traffic);
            balancer.reports.end_interval();
        }
        for (vnode, led) in &mut balancer.led {
            led.is_announced = self.leaders.get(vnode) == Some(&ctx.rt.config.node);
        }
        balancer.follow_policies(&ctx.meta);
        balancer.report_soon(self.leaders);
    }
}

impl Balancer {
    /// A meter counts only after a delay, or a node that flaps would stop all moves.
    fn note_own_meter(&mut self, ctx: &Context) -> MeterId {
        let id = self.meter.id(ctx.rt.config.node, ctx.rt.wall);
        let has_lasted = ctx.rt.serving_since.is_some_and(|since| ctx.rt.now.since(since) >= window(ctx));
        if has_lasted && self.meter.is_busy() {
            self.busy_meters.note(id, ctx.rt.wall);
        }
        id
    }

    /// No event announces a changed policy.
    fn follow_policies(&mut self, meta: &Catalog) {
        let policies = || meta.cluster().policies();
        if !policies().eq(&self.policies) {
            self.policies = policies().map(|(name, policy)| (name.clone(), policy.clone())).collect();
            self.generation += 1;
        }
    }

    fn follow_leaderships(&mut self, ctx: &Context) {
        self.led.retain(|vnode, led| leader_term(ctx, *vnode) == Some(led.term));
        for vnode in ctx.raft.led_groups().filter(|group| *group != CLUSTER) {
            let Some(term) = leader_term(ctx, vnode) else { continue };
            self.led.entry(vnode).or_insert_with(|| Led {
                term,
                is_announced: false,
                corrections: None,
                busy: SortedMap::new(),
                sweeps: Default::default(),
                stock: Default::default(),
            });
        }
    }
}
