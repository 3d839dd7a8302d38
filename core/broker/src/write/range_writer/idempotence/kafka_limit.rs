//! Bounds the Kafka producers that a node remembers, in its tables and in the snapshots of its metadata.
//!
//! A periodic pass over the ranges counts them by user, and forgets the idle ones. No producer makes way for
//! another: when a user's share is used up, that user's new producers are refused.
//!
//! Append times can be wrong by hours, as when all nodes restart with corrected clocks. So a producer is forgotten
//! only once this process has also seen it idle for 15 minutes, on the monotonic clock.

use std::collections::VecDeque;
use std::time::Duration;

use metadata::vnode::{Command, ForgetProducers, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, Offset, ProducerId, RangeId, UserTag, VnodeId, WallTime, limits};

use super::{RangeWriter, Ranges};
use crate::budget::{Table, has_slot};
use crate::context::Context;
use crate::runtime::pace::{Pace, Turn};
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::Proposal;
use crate::runtime::tags::write::WriteTimer;
use crate::write::range_writer::AGE_CHECK_INTERVAL;

/// A producer may stay longer by this fraction of its idle time, so that one Raft entry forgets many.
const SLACK_DIVISOR: u64 = 64;
/// Visiting this many producers counts like visiting one range.
const PRODUCERS_PER_VISIT: usize = 32;
/// The marks of a range within one idle time.
const MARKS_MAX: u32 = 16;

#[derive(Debug, Default)]
pub(crate) struct KafkaLimit {
    /// What the last pass has counted, and the producers that were admitted since.
    pub(crate) usage: Usage,
    /// What the current pass has counted so far.
    counted: Usage,
    pass: Scan<(VnodeId, RangeId)>,
    pub(crate) pace: Pace,
    #[cfg(test)]
    pub(crate) visits: usize,
    /// The names of the users who were refused since the last pass.
    refused: SortedMap<UserTag, String>,
    /// Only for the ranges that have producers.
    growth: SortedMap<RangeId, Growth>,
}

/// When this process saw a range reach which offsets.
#[derive(Debug, Default)]
struct Growth {
    /// The records below this offset are older than the idle time.
    idle_end: Offset,
    /// Oldest first.
    marks: VecDeque<Mark>,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    at: Instant,
    end: Offset,
}

impl Growth {
    fn observe(&mut self, now: Mark, idle_time: Duration) {
        while let Some(&oldest) = self.marks.front()
            && now.at.since(oldest.at) >= idle_time
        {
            self.idle_end = oldest.end;
            self.marks.pop_front();
        }
        let is_due = match self.marks.back() {
            Some(last) => now.end > last.end && now.at.since(last.at) >= idle_time / MARKS_MAX,
            None => now.end > self.idle_end,
        };
        if is_due {
            self.marks.push_back(now);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Usage {
    pub(crate) total: usize,
    by_user: SortedMap<UserTag, usize>,
    /// The ranges whose snapshots wait for a scan by this node.
    pub(crate) snapshots_behind: usize,
}

impl Usage {
    fn add(&mut self, user: UserTag, count: usize) {
        self.total += count;
        *self.by_user.entry(user).or_default() += count;
    }
}

/// Which producers a step of the pass forgets.
#[derive(Clone, Copy)]
struct Expiry {
    /// Those that were last used at or before this time.
    until: WallTime,
    slack_ms: u64,
    /// Memory is short, so they go before their retention has ended.
    is_early: bool,
}

impl KafkaLimit {
    /// Counts a user's new producer, unless it must be refused.
    pub(super) fn admit(&mut self, ctx: &mut Context, user: UserTag) -> bool {
        let capacity = ctx.rt.config.budget.kafka_producers;
        let held = self.usage.by_user.get(&user).copied().unwrap_or(0);
        if has_slot(capacity, self.usage.total, || held) {
            self.usage.add(user, 1);
            return true;
        }
        let name = self.refused.entry(user).or_insert_with(|| {
            let known = ctx.meta.cluster().users().find(|(name, _)| UserTag::of(name.as_str()) == user);
            known.map_or_else(|| "(unknown)".to_owned(), |(name, _)| name.to_string())
        });
        ctx.rt.refuse_entry(Table::KafkaProducers, name);
        false
    }

    /// Notes where the range ends now, and returns the end of the records that are old enough to be forgotten.
    fn observe(&mut self, ctx: &Context, id: RangeId, writer: Option<&RangeWriter>) -> Offset {
        let vnode = ctx.meta.state_for(id.topic);
        let in_table = writer.map_or(0, |range| range.producers.kafka.table.len().0);
        if in_table + vnode.producer_rows(id).count() == 0 {
            self.growth.remove(&id);
            return Offset::ZERO;
        }
        let end =
            vnode.sealed_end_of(id).max(writer.and_then(RangeWriter::committed_end)).unwrap_or_default();
        let idle_ms = ctx.rt.config.settings().producer_retention_ms.min(limits::PRODUCER_IDLE_MS);
        let growth = self.growth.entry(id).or_default();
        growth.observe(Mark { at: ctx.rt.now, end }, Duration::from_millis(idle_ms));
        growth.idle_end
    }

    fn is_under_pressure(&self, ctx: &Context) -> bool {
        let capacity = ctx.rt.config.budget.kafka_producers;
        self.usage.total >= capacity - capacity / 4
    }

    fn expiry(&self, ctx: &Context) -> Expiry {
        let retention_ms = ctx.rt.config.settings().producer_retention_ms;
        let is_early = self.is_under_pressure(ctx) && limits::PRODUCER_IDLE_MS < retention_ms;
        let idle_ms = if is_early { limits::PRODUCER_IDLE_MS } else { retention_ms };
        let slack_ms = idle_ms / SLACK_DIVISOR;
        // Only confirmed time counts, so a clock that jumps ahead forgets nobody.
        let spans_ms =
            (0..16).map(|doublings| idle_ms.saturating_add(slack_ms.saturating_mul((1 << doublings) - 1)));
        let mut candidates = spans_ms.map(|span_ms| WallTime(ctx.rt.wall.0.saturating_sub(span_ms)));
        let until = candidates.find(|at| ctx.rt.confirmed_age_ms(*at) >= Some(idle_ms)).unwrap_or_default();
        Expiry { until, slack_ms, is_early }
    }
}

impl Ranges {
    /// One step of the pass.
    pub(in crate::write) fn check_kafka_producers(&mut self, ctx: &mut Context) {
        let limit = &mut self.shared.kafka_limit;
        if limit.pass.last().is_none() {
            // Only a pass forgets producers, or repeats the scan of a snapshot that has failed.
            let has_scanned = self.snapshot_scans.take_has_started();
            let expires_soon = ctx.rt.config.settings().producer_retention_ms < limits::PRODUCER_IDLE_MS;
            if has_scanned || expires_soon || limit.is_under_pressure(ctx) || !limit.refused.is_empty() {
                limit.pace.wake();
            }
            if !limit.pace.is_due(Turn::new(&ctx.rt.config, AGE_CHECK_INTERVAL)) {
                return;
            }
        }
        let expiry = limit.expiry(ctx);
        let mut ids = Vec::new();
        let mut budget = ctx.rt.config.scan_batch_max;
        let meta = &ctx.meta;
        let ranges = |after| meta.rows_after(after, |vnode| meta.is_loaded(vnode), Vnode::ranges_after);
        let mut visited = 0;
        let is_finished = limit.pass.step(&mut budget, ranges, |(vnode, id), row| {
            visited += 1;
            if row.was_never_written() && row.producer_rows().count() == 0 {
                return Visit::Cost(1);
            }
            // A migrating topic appears in two vnodes.
            if meta.owner_of(id.topic) == Some(vnode) {
                ids.push(id);
            }
            let in_table = self.writers.get(&id).map_or(0, |range| range.producers.kafka.table.len().0);
            Visit::Cost(1 + (in_table + row.producer_rows().count()) / PRODUCERS_PER_VISIT)
        });
        limit.pace.count(visited);
        #[cfg(test)]
        {
            limit.visits += visited;
        }
        for id in ids {
            let idle_end = limit.observe(ctx, id, self.writers.get(&id));
            let mut forgotten = expire_snapshot(ctx, id, expiry, idle_end);
            if let Some(range) = self.writers.get_mut(&id) {
                forgotten += range.expire_kafka_table(ctx, expiry, idle_end, &mut limit.counted);
            }
            if expiry.is_early {
                self.shared.dedup.forgotten_early += forgotten as u64;
            }
            for (user, count) in ctx.meta.state_for(id.topic).producer_rows(id).by_user() {
                limit.counted.add(*user, *count);
            }
            self.shared.newcomers.note_tail(&ctx.meta, id);
            if self.snapshot_scans.queue_if_due(ctx, id) {
                limit.counted.snapshots_behind += 1;
            }
        }
        if !is_finished {
            return ctx.rt.after(STEP_PAUSE, WriteTimer::CheckKafkaProducers);
        }
        if limit.counted.snapshots_behind > 0 {
            limit.pace.wake();
        }
        limit.usage = std::mem::take(&mut limit.counted);
        limit.refused.clear();
        self.shared.newcomers.forget_covered(&ctx.meta);
        limit.growth.retain(|id, _| ctx.meta.stored(id.topic).is_some());
    }
}

/// Proposes to forget a snapshot's idle producers, and returns their number.
fn expire_snapshot(ctx: &mut Context, id: RangeId, expiry: Expiry, idle_end: Offset) -> usize {
    let vnode = ctx.meta.state_for(id.topic);
    let rows = vnode.producer_rows(id);
    let is_overdue =
        rows.oldest_use().is_some_and(|at| at.0.saturating_add(expiry.slack_ms) <= expiry.until.0);
    let is_ahead = ctx.rt.is_future(rows.newest_use());
    // The leader may have more memory than this node.
    let is_responsible = expiry.is_early || ctx.raft.topic_leadership(&ctx.meta, id.topic).is_some();
    if !(is_responsible && (is_overdue || is_ahead)) {
        return 0;
    }
    let latest = if is_ahead { ctx.rt.wall } else { WallTime(u64::MAX) };
    let forget = ForgetProducers { range: id, until: expiry.until, idle_end, latest };
    let count = vnode.count_forgotten(forget);
    if count > 0 || is_ahead {
        ctx.propose(&Command::ForgetProducers(forget), Proposal::Ignore);
    }
    count
}

impl RangeWriter {
    /// Drops the idle producers from the table, and counts the others unless the snapshot has them. Returns the
    /// number of those that are thereby forgotten.
    fn expire_kafka_table(
        &mut self,
        ctx: &Context,
        expiry: Expiry,
        idle_end: Offset,
        usage: &mut Usage,
    ) -> usize {
        let vnode = ctx.meta.state_for(self.id.topic);
        let snapshot = vnode.producer_rows(self.id);
        let covered_end = vnode.producers_end(self.id);
        // Neither the tail nor the snapshot may bring a producer back with an outdated sequence number.
        let has_tail = vnode.sealed_end_of(self.id).is_some_and(|end| vnode.awaits_producers(self.id, end));
        let may_drop = !has_tail && self.sealer().is_none();
        let open = self.transactions.open_at(self.committed_end().unwrap_or_default());
        let in_transaction: SortedSet<ProducerId> = open.map(|open| open.producer).collect();
        let mut forgotten = 0;
        self.producers.kafka.table.retain(|key, known| {
            let has_expired = known.used_at <= expiry.until && known.end <= idle_end;
            if known.end <= covered_end {
                let is_idle =
                    has_expired || known.used_at.0.abs_diff(ctx.rt.wall.0) > limits::PRODUCER_IDLE_MS;
                return !(may_drop && is_idle);
            }
            if snapshot.get(key).is_some() {
                return true;
            }
            if may_drop && has_expired && !in_transaction.contains(&key.id) {
                forgotten += 1;
                return false;
            }
            usage.add(known.user, 1);
            true
        });
        forgotten
    }
}
