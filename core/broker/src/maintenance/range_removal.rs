//! Proposes the removal of retired ranges that hold no records, once per retention interval.
//!
//! The vnode decides which rows go, so a stale leader can do no harm. A range stays for at least one interval
//! after its split or merge, for the requests that were in flight to it.

use metadata::vnode::{Command, Vnode};
use types::collections::SortedMap;
use types::{RangeId, RangeSeq, TopicId, VnodeId};

use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::maintenance::{MaintenanceProposal, MaintenanceTimer};

const PROPOSALS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct RangeRemoval {
    /// `None` between passes.
    scan: Option<Scan<(VnodeId, RangeId)>>,
    /// The `next_range_seq` of each topic in which this pass has found retired ranges.
    seen: SortedMap<TopicId, RangeSeq>,
    /// The same for the previous pass.
    due: SortedMap<TopicId, RangeSeq>,
    in_flight: usize,
}

impl RangeRemoval {
    pub(super) fn start_pass(&mut self, ctx: &mut Context) {
        if self.scan.is_none() {
            (self.scan, self.due) = (Some(Scan::default()), std::mem::take(&mut self.seen));
            self.step(ctx);
        }
    }

    pub(super) fn step(&mut self, ctx: &mut Context) {
        let Some(mut scan) = self.scan.take() else { return };
        let mut budget = ctx.rt.config.scan_batch_max;
        let mut commands = Vec::new();
        let ranges = |after| ctx.raft.wanted_ranges_after(&ctx.meta, after, has_retired_ranges);
        let is_finished = scan.step(&mut budget, ranges, |(group, id), range| {
            let vnode = ctx.meta.vnode_state(group);
            let topic = id.topic;
            if range.is_leaf() {
                return Visit::Cost(1);
            }
            if self.in_flight + commands.len() >= PROPOSALS_MAX {
                return Visit::Again;
            }
            let row = vnode.stored(topic).expect("a range's topic exists");
            if self.seen.insert(topic, row.next_range_seq).is_none() {
                commands.extend(self.removal(&ctx.meta, topic).map(|command| (command, Some(topic))));
            }
            // The node that sealed an empty segment may have failed before it deleted it.
            let empty = vnode.segments_of(id).next().filter(|(_, it)| it.next_start() == Some(it.start));
            commands.extend(empty.map(|(segment, _)| (Command::DeleteSegment { segment }, None)));
            Visit::Cost(1)
        });
        commands.into_iter().for_each(|(command, topic)| self.propose(ctx, &command, topic));
        self.scan = (!is_finished).then_some(scan);
        self.schedule_step(ctx);
    }

    /// `topic` has just had ranges removed, and may have more than one command takes.
    pub(super) fn on_result(&mut self, ctx: &mut Context, topic: Option<TopicId>) {
        self.in_flight -= 1;
        if let Some(command) = topic.and_then(|topic| self.removal(&ctx.meta, topic)) {
            self.propose(ctx, &command, topic);
        }
        self.schedule_step(ctx);
    }

    fn removal(&self, meta: &Catalog, topic: TopicId) -> Option<Command> {
        let below = *self.due.get(&topic)?;
        let is_due = meta.state_for(topic).has_removable_ranges(topic, below);
        is_due.then_some(Command::RemoveRanges { topic, below })
    }

    fn propose(&mut self, ctx: &mut Context, command: &Command, topic: Option<TopicId>) {
        self.in_flight += 1;
        ctx.propose_as_leader(command, MaintenanceProposal::RemoveRanges(topic));
    }

    /// At the limit of proposals, the next result resumes the pass.
    fn schedule_step(&self, ctx: &mut Context) {
        if self.scan.is_some() && self.in_flight < PROPOSALS_MAX {
            ctx.rt.timers.set_earliest(MaintenanceTimer::RangeRemoval, ctx.rt.now.plus(STEP_PAUSE));
        }
    }
}

fn has_retired_ranges(state: &Vnode, topic: TopicId) -> bool {
    state.stored(topic).is_some_and(|row| row.range_count() > state.leaf_count_of(topic) as u64)
}
