//! Counts a topic's under-replicated and offline ranges, from its vnode's metadata and this node's connections.
//!
//! It applies the rule of [`redundancy`], which covers sealed segments without visiting them, and asks no other node.

use metadata::cluster::NodeState;
use metadata::vnode::{Range, Segment, Vnode};
use types::{NodeId, RangeId, TopicId, VnodeId, quorum};
use wire::response::{TopicHealth, TopicHealthStatus};

use crate::context::Context;
use crate::diagnosis::redundancy::{self, Redundancy};
use crate::metadata::nodes;
use crate::read::{recorded_gaps, stops_at_losses};

/// The check of one topic after another. A topic with many ranges takes several steps.
#[derive(Debug, Default)]
pub(super) struct HealthScan {
    /// The last range that `findings` include. `None` between two topics.
    last: Option<RangeId>,
    findings: Findings,
}

#[derive(Debug, Default)]
struct Findings {
    factor: usize,
    under_replicated: u32,
    offline: u32,
    /// A holder has started, and has yet to compare its files with the metadata.
    awaits_audit: bool,
}

/// What holds for all topics of a vnode during one step.
pub(super) struct Inspector<'a> {
    ctx: &'a Context,
    state: &'a Vnode,
    /// Otherwise the silence of a peer says nothing about it.
    is_in_touch: bool,
    /// Without a leader, the vnode records no lags.
    has_leader: bool,
}

impl<'a> Inspector<'a> {
    /// `None` until the upgrade to 0.6 is finalized: a node of 0.5 records no lags, and cannot decode the result.
    pub(super) fn new(ctx: &'a Context, vnode: VnodeId) -> Option<Self> {
        let state = ctx.meta.vnode_state(vnode);
        if !redundancy::is_known(&ctx.meta, state) {
            return None;
        }
        let is_observer = ctx.raft.group(vnode).is_none();
        let reaches_leader = ctx.raft.leader(vnode).is_some_and(|leader| ctx.rt.liveness.is_up(leader));
        Some(Self {
            ctx,
            state,
            is_in_touch: nodes::is_in_touch(&ctx.rt, &ctx.meta, &ctx.raft),
            has_leader: is_observer || reaches_leader,
        })
    }

    /// Checks ranges of `topic` until `budget` is used up. Returns `None` if some are left for the next step.
    pub(super) fn step(
        &self,
        scan: &mut HealthScan,
        topic: TopicId,
        budget: &mut usize,
    ) -> Option<TopicHealth> {
        if scan.last.is_some_and(|last| last.topic != topic) {
            *scan = HealthScan::default();
        }
        let ranges: &mut dyn Iterator<Item = (RangeId, &Range)> = match scan.last {
            Some(last) => &mut self.state.ranges_after(Some(last)).take_while(|(id, _)| id.topic == topic),
            None => &mut self.state.ranges_of(topic),
        };
        let meta = &self.ctx.meta;
        let gaps = if stops_at_losses(meta) { recorded_gaps(meta, topic) } else { Vec::new() };
        for (id, range) in ranges {
            if *budget == 0 {
                return None;
            }
            *budget -= 1;
            let has_gap = gaps.binary_search_by_key(&id.seq, |gap| gap.lost.range).is_ok();
            self.check(id, range, has_gap, &mut scan.findings, budget);
            scan.last = Some(id);
        }
        Some(self.conclude(&std::mem::take(scan).findings))
    }

    /// A gap that nobody has accepted stops consumers, and so counts as offline.
    fn check(&self, id: RangeId, range: &Range, has_gap: bool, findings: &mut Findings, budget: &mut usize) {
        let redundancy = Redundancy::of(self.ctx, self.state, id);
        let mut is_short = redundancy.is_under_replicated();
        if range.is_leaf() {
            findings.factor = findings.factor.max(redundancy.wanted);
            is_short |= self.assigned_nodes(id).iter().any(|node| self.is_missed(*node));
        }
        if has_gap {
            findings.offline += 1;
            return;
        }
        if let Some(holders) = self.state.holders(id) {
            let down = holders.nodes().filter(|node| !self.is_up(*node)).count();
            // A sealed segment can have lost all its replicas only if that many nodes are down.
            let may_lack_segment = holders.has_fewer_replicas_than(down + 1);
            if down > 0 && (self.is_stuck(id) || may_lack_segment && self.lacks_segment(id, budget)) {
                findings.offline += 1;
                return;
            }
            findings.awaits_audit |= holders.nodes().any(|node| !self.ctx.rt.liveness.is_audited(node));
        }
        if is_short {
            findings.under_replicated += 1;
        }
    }

    fn assigned_nodes(&self, id: RangeId) -> &[NodeId] {
        let automatic = self.state.auto_assignment(id).map(|assignment| &assignment.replicas[..]);
        let manual = || self.state.assignment(id).map(|assignment| &assignment.replicas[..]);
        automatic.or_else(manual).unwrap_or_default()
    }

    /// Whether too few replicas of the active segment are up to seal it, so that the range accepts no writes.
    fn is_stuck(&self, id: RangeId) -> bool {
        self.state.active_segment(id).is_some_and(|(_, segment)| {
            self.replicas_up(segment) < quorum::seal_count(segment.replicas.len())
        })
    }

    /// Whether nobody can read one of the range's newest segments. It looks at one step's worth of them.
    fn lacks_segment(&self, id: RangeId, budget: &mut usize) -> bool {
        for (_, segment) in self.state.segments_of(id).rev().take(self.ctx.rt.config.scan_batch_max) {
            *budget = budget.saturating_sub(1);
            if segment.has_local_records() && !segment.is_uploaded() && self.replicas_up(segment) == 0 {
                return true;
            }
        }
        false
    }

    fn replicas_up(&self, segment: &Segment) -> usize {
        segment.replicas.iter().filter(|node| self.is_up(**node)).count()
    }

    fn is_up(&self, node: NodeId) -> bool {
        !redundancy::is_down(self.ctx, node)
    }

    /// Whether the next segment would lack this assigned node. A manual assignment may name one that has left.
    fn is_missed(&self, node: NodeId) -> bool {
        let is_active = self.ctx.meta.cluster().node(node).is_some_and(|row| row.state == NodeState::Active);
        is_active && !self.is_up(node)
    }

    fn conclude(&self, findings: &Findings) -> TopicHealth {
        let mut health = TopicHealth {
            status: TopicHealthStatus::Unknown,
            replication_factor: u8::try_from(findings.factor).unwrap_or(u8::MAX),
            under_replicated_ranges: 0,
            offline_ranges: 0,
        };
        if !self.is_in_touch {
            return health;
        }
        health.under_replicated_ranges = findings.under_replicated;
        health.offline_ranges = findings.offline;
        if findings.offline > 0 {
            health.status = TopicHealthStatus::Offline;
        } else if findings.under_replicated > 0 {
            health.status = TopicHealthStatus::UnderReplicated;
        } else if self.has_leader && !findings.awaits_audit {
            health.status = TopicHealthStatus::Healthy;
        }
        health
    }
}
