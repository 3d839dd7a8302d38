//! Log compaction: removes the records that a later one with the same key supersedes.
//!
//! The leader of each vnode scans its ranges, and runs a few *passes* at a time. As in repair, it reads from any
//! replica and writes to all new ones. All progress is in the metadata, so another leader can take over.
//!
//! Each search for work visits the ranges that have changed or were due. It visits the idle ones at a [`Pace`].
//!
//! Invariants:
//! - Passes that run at once share no range, not even an ancestor, because a range has one staged segment.
//! - A retained record goes only for a later one in a sealed segment, so each swap is valid by itself.
//! - A swap follows the seal and the verification of all its replicas, and precedes the deletion of the old ones.
//! - A range's clean offset advances only after a pass that left out no segment of it or its ancestors.
//! - A tombstone goes only when it has been below the clean offset for `delete.retention.ms`.
//!
//! A pass maps the keys from the range's *clean offset* on, as far as its memory allows. It applies the map to the
//! range's ancestors and then to the range, and rewrites only the segments that lose records or can be merged. It keeps
//! the headers of each producer's recent batches, so that retries are still recognized.
//!
//! A replacement needs as many replicas as the segments that it replaces. While a node is down and there is no spare, a
//! pass therefore covers only the segments that were written without that node.
//!
//! A segment that cannot be read could bring a deleted key back, so the clean offset stays before it. The range's row
//! records the cause, for `explain`. If a swap removes a segment that a backup still needs, the backup pauses the
//! topic's compaction and takes a later cut.
//!
//! In any topic, an *erasing* pass removes the records below a range's start and those of its expired keys.

mod erasure;
mod output;
mod pass;
mod plan;
mod work;

use metadata::vnode::{Command, CompactionStep, Range, Stall};
use types::collections::{SortedMap, SortedSet};
use types::{Backoff, Instant, NodeId, Offset, RangeId, SegmentId, VnodeId};

use self::pass::{Pass, Progress};
use super::is_led;
use crate::api::maintenance_config::LogEvent;
use crate::api::stats::CompactionGauges;
use crate::context::Context;
use crate::runtime::InternalEvent;
use crate::runtime::pace::{Pace, Turn};
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::Proposal;
use crate::runtime::tags::maintenance::MaintenanceTimer;

pub(crate) use pass::Input;
pub(crate) use plan::{Backlog, describe_stall};

/// A stalled range is retried after at most this many scan intervals.
const RETRY_INTERVALS_MAX: u32 = 64;
/// So many passes in a row may miss a node before the range counts as stalled. Their backoff outlasts a restart.
const UNREPORTED_FAILURES_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct Compactor {
    /// `None` between searches.
    search: Option<Search>,
    pace: Pace,
    /// The ranges that the next search visits in any case.
    watched: SortedSet<RangeId>,
    /// The totals of the last complete scan, and of the current one.
    gauges: CompactionGauges,
    counted: CompactionGauges,
    due: SortedSet<RangeId>,
    /// The due ranges take turns, starting after this one.
    last: Option<RangeId>,
    retries: SortedMap<RangeId, Retry>,
    /// The running passes by their numbers. Replies to earlier ones are dropped.
    passes: SortedMap<u64, Box<Pass>>,
    last_number: u64,
    /// When the rate limit allows the next step.
    paced_until: Instant,
}

#[derive(Debug)]
enum Search {
    All(Scan<(VnodeId, RangeId)>),
    /// The watched ranges that are left.
    Watched(SortedSet<RangeId>),
}

#[derive(Debug, Default)]
struct Retry {
    failures: u32,
    at: Instant,
    /// See [`Pass::resume_at`].
    resume: Option<Offset>,
}

impl Compactor {
    pub(crate) fn gauges(&self) -> CompactionGauges {
        self.gauges
    }

    #[cfg(test)]
    pub(crate) fn pass_count(&self) -> usize {
        self.passes.len()
    }

    pub(super) fn on_event(&mut self, ctx: &Context, event: &InternalEvent) {
        self.pace.on_event(event);
        let changed = match event {
            InternalEvent::SegmentSealed(SegmentId { range, .. }) | InternalEvent::LedgerChanged(range) => {
                std::slice::from_ref(range)
            }
            InternalEvent::RangesReplaced(parents) => parents.as_slice(),
            _ => return,
        };
        self.watched.extend(changed.iter().copied().filter(|range| is_led(ctx, range.topic)));
    }

    /// Starts or continues the search for work.
    pub(super) fn scan(&mut self, ctx: &mut Context) {
        let mut budget = ctx.rt.config.scan_batch_max;
        let mut abandoned = Vec::new();
        ctx.rt.compaction_pauses.retain(|_, until| *until > ctx.rt.now);
        let mut search = self.search.take().unwrap_or_else(|| self.begin_search(ctx));
        let is_finished = match &mut search {
            Search::All(scan) => {
                let ranges = |after| ctx.raft.led_ranges_after(&ctx.meta, after);
                scan.step(&mut budget, ranges, |(_, range), row| {
                    let cost = self.visit(ctx, range, row, &mut abandoned);
                    self.pace.count(cost);
                    Visit::Cost(cost)
                })
            }
            Search::Watched(ranges) => {
                while budget > 0
                    && let Some(range) = ranges.pop_first()
                {
                    let row =
                        ctx.meta.state_for(range.topic).range(range).filter(|_| is_led(ctx, range.topic));
                    let cost = row.map_or(1, |row| self.visit(ctx, range, row, &mut abandoned));
                    budget = budget.saturating_sub(cost);
                }
                ranges.is_empty()
            }
        };
        for SegmentId { range, seq } in abandoned {
            ctx.propose_as_leader(
                &Command::Compact { range, step: CompactionStep::Discard(seq) },
                Proposal::Ignore,
            );
        }
        if !is_finished {
            self.search = Some(search);
            return ctx.rt.after(STEP_PAUSE, MaintenanceTimer::CompactionScan);
        }
        ctx.rt.after(ctx.rt.config.compaction.interval, MaintenanceTimer::CompactionScan);
        self.gauges = std::mem::take(&mut self.counted);
        self.retries.retain(|range, _| ctx.meta.state_for(range.topic).range(*range).is_some());
        self.start_next(ctx);
    }

    fn begin_search(&mut self, ctx: &Context) -> Search {
        let watched = std::mem::take(&mut self.watched);
        let config = &ctx.rt.config;
        if self.pace.is_due(Turn::new(config, config.compaction.interval)) {
            Search::All(Scan::default())
        } else {
            Search::Watched(watched)
        }
    }

    /// Returns the cost. A range that counts in the gauges stays watched, so both kinds of search give the same totals.
    fn visit(&mut self, ctx: &Context, range: RangeId, row: &Range, abandoned: &mut Vec<SegmentId>) -> usize {
        let state = row.compaction();
        if let Some(seq) = state.staged {
            let segment = SegmentId { range, seq };
            if self.passes.values().all(|pass| pass.staged() != Some(segment)) {
                abandoned.push(segment);
            }
            self.watched.insert(range);
        }
        let Some(backlog) = Backlog::of(ctx, range) else { return 1 };
        if state.stall.is_some() {
            self.counted.stalled_ranges += 1;
            self.watched.insert(range);
        }
        if backlog.is_due() {
            self.counted.ranges_due += 1;
            self.counted.backlog_bytes = self.counted.backlog_bytes.saturating_add(backlog.dirty_bytes);
            self.due.insert(range);
            self.watched.insert(range);
        }
        1 + backlog.rows_visited
    }

    fn start_next(&mut self, ctx: &mut Context) {
        while self.passes.len() < ctx.rt.config.compaction.passes_max {
            let later = self.last.and_then(|last| self.due.range(last..).find(|range| **range != last));
            let Some(&range) = later.or(self.due.first()) else { return };
            if self.is_backing_off(ctx, range) || self.passes.values().any(|pass| pass.range == range) {
                self.due.remove(&range);
                continue;
            }
            // The range keeps its turn. If others overtook it, a busy sibling could keep it waiting for ever.
            let lineage = plan::lineage(ctx.meta.state_for(range.topic), range);
            if self.passes.values().any(|pass| !pass.lineage.is_disjoint(&lineage)) {
                return;
            }
            self.due.remove(&range);
            self.last = Some(range);
            self.last_number += 1;
            let resume = self.retries.get_mut(&range).and_then(|retry| retry.resume.take());
            if let Some(pass) = Pass::start(ctx, self.last_number, range, resume) {
                self.passes.insert(self.last_number, Box::new(pass));
                self.paced_until = self.paced_until.max(ctx.rt.now);
            }
        }
    }

    fn is_backing_off(&self, ctx: &Context, range: RangeId) -> bool {
        let stall = ctx.meta.state_for(range.topic).range(range).and_then(|row| row.compaction().stall);
        let is_resolved = match stall {
            Some(Stall::Damaged { segment, offset }) => crate::read::may_remove_lost(
                &ctx.meta,
                segment,
                offset..types::Offset(offset.0.saturating_add(1)),
            ),
            _ => false,
        };
        !is_resolved && self.retries.get(&range).is_some_and(|retry| retry.at > ctx.rt.now)
    }

    pub(crate) fn advance(&mut self, ctx: &mut Context, number: u64, input: Input) {
        let Some(pass) = self.passes.get_mut(&number) else { return };
        let range = pass.range;
        let progress = pass.advance(ctx, input, &mut self.paced_until);
        let topic = || ctx.meta.topic_display_name(range.topic);
        match progress {
            Progress::Waiting => return,
            Progress::Interrupted => {}
            Progress::Complete { freed_bytes } => {
                // A backlog that did not fit the key map need not wait for the next scan.
                self.due.extend(pass.has_left_backlog().then_some(range));
                self.retries.remove(&range);
                ctx.rt.log_maintenance(LogEvent::Compacted { topic: topic(), range, freed_bytes });
            }
            Progress::Stalled(stall) | Progress::Unavailable(stall) => {
                let retry = self.retries.entry(range).or_default();
                let initial = ctx.rt.config.compaction.interval;
                let backoff = Backoff { initial, max: initial * RETRY_INTERVALS_MAX };
                retry.at = ctx.rt.now.plus(backoff.delay(retry.failures));
                retry.failures = retry.failures.saturating_add(1);
                if matches!(progress, Progress::Stalled(_)) || retry.failures > UNREPORTED_FAILURES_MAX {
                    let (detail, _) = describe_stall(&ctx.meta, stall);
                    ctx.rt.log_maintenance(LogEvent::CompactionStalled { topic: topic(), range, detail });
                    let step = CompactionStep::Stall(stall);
                    ctx.propose_as_leader(&Command::Compact { range, step }, Proposal::Ignore);
                }
            }
        }
        if let Some((retry, at)) = self.retries.get_mut(&range).zip(pass.resume_at()) {
            (retry.at, retry.resume) = (ctx.rt.now, Some(at));
        }
        // The key map may be large.
        ctx.rt.discard(self.passes.remove(&number));
        self.start_next(ctx);
    }
}

/// The node that the next pass should do without, if it can.
fn failed_node(stall: Stall) -> Option<NodeId> {
    match stall {
        Stall::DiskFull { node } | Stall::WriteFailed { node } => Some(node),
        Stall::Damaged { .. } | Stall::Unreachable { .. } | Stall::TooFewNodes => None,
    }
}
