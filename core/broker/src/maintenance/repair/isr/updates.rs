//! Proposes the changes of lags in batches, because a lost node can have a replica of every open segment.

use std::time::Duration;

use metadata::vnode::{Command, LagChange, LagStep, RangeReplica, Refusal};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, SegmentId, TopicId};

use crate::context::Context;
use crate::runtime::scan::{STEP_PAUSE, Scan};
use crate::runtime::tags::maintenance::{IsrTimer, MaintenanceProposal};
use crate::runtime::{ProposalError, VnodeResult};

/// Leaves most of the node's proposals to the failovers that the same loss causes.
const PROPOSALS_MAX: usize = 32;
/// Keeps a Raft entry small.
const CHANGES_PER_COMMAND: usize = 256;
const RETRY_AFTER: Duration = Duration::from_millis(500);

type Steps = SortedMap<RangeReplica, LagStep>;

/// Each collection has at most one entry for a range and a node that one of its segments has listed.
#[derive(Debug, Default)]
pub(super) struct Updates {
    /// No entry is empty.
    pending: SortedMap<TopicId, Steps>,
    /// Topics take turns, so that those of a vnode without a quorum hold up no others.
    turns: Scan<TopicId>,
    in_flight: SortedMap<TopicId, Steps>,
    failed: Steps,
}

impl Updates {
    /// Also voids a running check of the node, which may have passed this segment.
    pub(super) fn report(&mut self, ctx: &mut Context, segment: SegmentId, node: NodeId) {
        if let Some(from) = ctx.meta.state_for(segment.range.topic).lag_start(segment, node) {
            self.add(ctx, RangeReplica { range: segment.range, node }, LagStep::Report(from));
        }
    }

    pub(super) fn report_if_new(&mut self, ctx: &mut Context, segment: SegmentId, node: NodeId) {
        if ctx.meta.state_for(segment.range.topic).is_new_lag(segment, node) {
            self.report(ctx, segment, node);
        }
    }

    /// Reports those of `nodes` that the segment lists, if this node leads its vnode.
    pub(super) fn report_as_leader(
        &mut self,
        ctx: &mut Context,
        segment: SegmentId,
        nodes: &SortedSet<NodeId>,
    ) {
        if leads(ctx, segment.range.topic) {
            for node in nodes {
                self.report_if_new(ctx, segment, *node);
            }
        }
    }

    pub(super) fn add(&mut self, ctx: &mut Context, key: RangeReplica, step: LagStep) {
        merge(self.pending.entry(key.range.topic).or_default(), key, step);
        ctx.rt.timers.set_earliest(IsrTimer::Propose, ctx.rt.now);
    }

    /// Whether a report of `node` has yet to commit.
    pub(super) fn is_reporting(&self, node: NodeId) -> bool {
        let mut steps = self.pending.values().chain(self.in_flight.values()).flatten().chain(&self.failed);
        steps.any(|(key, step)| key.node == node && matches!(step, LagStep::Report(_)))
    }

    pub(super) fn propose_next(&mut self, ctx: &mut Context) {
        let free = PROPOSALS_MAX - self.in_flight.len();
        let (topics, _) =
            self.turns.next_keys(free, |rest| self.pending.range(rest).map(|(topic, _)| *topic));
        for topic in topics {
            if !self.in_flight.contains_key(&topic) {
                self.propose(ctx, topic);
            }
        }
        let has_more = self.pending.keys().any(|topic| !self.in_flight.contains_key(topic));
        if has_more && self.in_flight.len() < PROPOSALS_MAX {
            ctx.rt.after(STEP_PAUSE, IsrTimer::Propose);
        }
    }

    fn propose(&mut self, ctx: &mut Context, topic: TopicId) {
        let mut steps = self.pending.remove(&topic).expect("the topic has its turn");
        if let Some(first_left) = steps.keys().nth(CHANGES_PER_COMMAND).copied() {
            self.pending.insert(topic, steps.split_off(&first_left));
        }
        let is_leader = leads(ctx, topic);
        if !is_leader {
            steps.retain(|_, step| matches!(step, LagStep::Report(_)));
        }
        if steps.is_empty() {
            return;
        }
        let changes =
            steps.iter().map(|(key, step)| LagChange { range: key.range.seq, node: key.node, step: *step });
        let command = Command::ChangeLags { topic, changes: changes.collect() };
        self.in_flight.insert(topic, steps);
        if is_leader {
            ctx.propose_as_leader(&command, MaintenanceProposal::Lags(topic));
        } else {
            ctx.propose(&command, MaintenanceProposal::Lags(topic));
        }
    }

    pub(super) fn on_result(&mut self, ctx: &mut Context, topic: TopicId, result: &VnodeResult) {
        let steps = self.in_flight.remove(&topic).expect("a proposal has one result");
        if !self.pending.is_empty() {
            ctx.rt.timers.set_earliest(IsrTimer::Propose, ctx.rt.now);
        }
        if matches!(
            result,
            Ok(_) | Err(ProposalError::Refused(Refusal::StaleReplicaSet | Refusal::NoSuchTopic))
        ) {
            return;
        }
        // The next scan checks a node again whose lag was not cleared.
        for (key, step) in steps.into_iter().filter(|(_, step)| matches!(step, LagStep::Report(_))) {
            merge(&mut self.failed, key, step);
        }
        ctx.rt.timers.set_earliest(IsrTimer::Retry, ctx.rt.now.plus(RETRY_AFTER));
    }

    /// A deposed leader may have been the one that was cut off, so it drops what it has seen of others. A primary
    /// repeats its reports by itself.
    pub(super) fn retry(&mut self, ctx: &mut Context) {
        for (key, step) in std::mem::take(&mut self.failed) {
            let is_own = key.node == ctx.rt.config.node && ctx.meta.stored(key.range.topic).is_some();
            if is_own || leads(ctx, key.range.topic) {
                self.add(ctx, key, step);
            }
        }
    }
}

/// A report wins over a clearing, and over a report of a higher offset.
fn merge(steps: &mut Steps, key: RangeReplica, step: LagStep) {
    let merged = match (steps.get(&key), step) {
        (Some(LagStep::Report(earlier)), LagStep::Report(from)) => LagStep::Report(from.min(*earlier)),
        (Some(LagStep::Report(earlier)), LagStep::Clear(_)) => LagStep::Report(*earlier),
        (Some(LagStep::Clear(_)) | None, _) => step,
    };
    steps.insert(key, merged);
}

fn leads(ctx: &Context, topic: TopicId) -> bool {
    ctx.raft.topic_leadership(&ctx.meta, topic).is_some()
}
