//! One measurement of a consumer group's lag.
//!
//! It gets high watermarks from remote primaries, reads the records that it needs, in several ranges at once, and
//! reports the result. Where a step fails, it reports an estimate.

use std::time::Duration;

use metadata::vnode::Live;
use peer::message::group::GroupKey;
use storage::format::batch::Batch;
use storage::store;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::cursor::SpanPosition;
use types::{Offset, RangeId, RangeSeq, ResetEpoch, SegmentId, WallTime, limits};
use wire::response::{GroupLag, LagOffsets, RangeLag};
use wire::{Payload, Reason};

use super::backlog::RangeBacklog;
use super::count::{KeyLayout, count_unread};
use super::progress::{Movement, Observation, Owner, RangeObservation, Rates, Unread, scale};
use super::retention_headroom::{
    Consumer, RetentionLimits, retention_headroom_ms, sealed_record_bytes, time_to_outgrow_ms,
};
use super::{LagTracker, ShareBasis, backlog_of, share};
use crate::api::overview::LagSample;
use crate::api::reply::Reply;
use crate::context::Context;
use crate::groups::Deps;
use crate::groups::bounds_check::is_past_end;
use crate::groups::coordinator::Coordinator;
use crate::groups::kafka::{forecast_expiry, may_lose_lag, query_kafka_group};
use crate::groups::skip::overlap;
use crate::metadata::{Catalog, retention_rules};
use crate::native::positions;
use crate::payload;
use crate::read::high_watermark::locate::Location;
use crate::read::{Stable, Withheld};
use crate::replica::Source;
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::groups::{
    Assessment, GroupEvidence, GroupsIo, GroupsTimer, KafkaQuery, LagReport, LagRequester, Measured,
};
use crate::runtime::tags::read::{GroupsRead, ReadTag};

/// Shorter than the RPC timeout of a peer that requested the measurement.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Reads for each group of a survey. They settle the few records that a split leaves before an idle position.
const SURVEY_READS_MAX: usize = 4;
/// A query reads in a further range only while fewer reads than this are in flight for all measurements.
const CONCURRENT_READS_MAX: usize = 32;

/// What only the group's coordinator knows, for a measurement on any node.
#[derive(Debug)]
pub(crate) struct Reported {
    pub(crate) commit_rate: Option<u64>,
    /// The number of records that wait for their time, by the start of their partition's span.
    pub(crate) delayed: SortedMap<u64, u64>,
}

/// A measurement in progress.
#[derive(Debug)]
pub(crate) struct Measurement {
    key: GroupKey,
    /// The positions at the start, in case this node stops knowing them.
    positions: Vec<SpanPosition>,
    requester: LagRequester,
    reported: Option<Reported>,
    /// The result includes every record acknowledged before this round.
    watermark_round: u64,
    /// Number of primaries that have not yet replied.
    pending_watermarks: usize,
    /// Ranges whose high watermark could not be obtained.
    unknown_watermarks: SortedSet<RangeId>,
    /// Whether the deadline passed before all primaries replied.
    timed_out: bool,
    rows: Vec<RangeRow>,
    /// What was true when the rows were made.
    seen: Observation,
    has_native_members: bool,
    /// Whether only a read can tell that unread offsets have a record.
    is_sparse: bool,
    /// Whether the group gets the records of aborted transactions, as a share group can.
    is_uncommitted: bool,
    owners: SortedMap<RangeSeq, Owner>,
    record_bytes: Option<u64>,
    /// The first row whose reads have not started.
    next_row: usize,
    /// The row of each range that has a read in flight.
    reading: SortedMap<RangeSeq, usize>,
    reads_left: usize,
    /// The reset epoch of the group's previous observation.
    last_epoch: Option<ResetEpoch>,
}

/// Progress in one range.
#[derive(Debug)]
struct RangeRow {
    backlog: RangeBacklog,
    /// Exclusive end of the counted part of `backlog.partial`.
    scanned_to: Offset,
    counted: u64,
    oldest: Option<WallTime>,
    abandoned: bool,
    /// Replicas on which the current read has failed.
    tried: Vec<Source>,
}

/// The next read that a range needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextRead {
    /// Count unread records from this offset.
    Count(Offset),
    /// Get the append time of the first record from this offset on.
    AppendTime(Offset),
    Done,
}

impl RangeRow {
    fn new(backlog: RangeBacklog) -> Self {
        let scanned_to = backlog.partial.start;
        Self { backlog, scanned_to, counted: 0, oldest: None, abandoned: false, tried: Vec::new() }
    }

    fn next(&self) -> NextRead {
        if self.abandoned {
            NextRead::Done
        } else if self.scanned_to < self.backlog.partial.end {
            NextRead::Count(self.scanned_to)
        } else if self.oldest.is_none() && self.backlog.empty.end < self.backlog.full.end {
            NextRead::AppendTime(self.backlog.empty.end)
        } else {
            NextRead::Done
        }
    }

    /// Stops reading this range and counts the remainder as unread.
    fn abandon(&mut self) {
        self.abandoned = true;
    }

    fn records(&self) -> u64 {
        let left = self.backlog.partial.end.since(self.scanned_to.min(self.backlog.partial.end));
        let unread = self.counted + left + self.backlog.full_records();
        self.backlog.less_finished(unread.min(self.backlog.upper_bound()))
    }

    fn is_exact(&self) -> bool {
        self.scanned_to >= self.backlog.partial.end
    }

    fn unread(&self) -> Unread {
        match self.counted > 0 || self.backlog.full_records() > 0 {
            // A share group has finished them all.
            true if self.records() == 0 => Unread::No,
            true => Unread::Yes,
            false if self.is_exact() => Unread::No,
            false => Unread::Maybe,
        }
    }

    /// Passes the offsets without a record, and takes the append time of the first record.
    fn find_oldest(&mut self, batches: &[Batch], stable: Option<Stable>) {
        let RangeBacklog { empty, full, .. } = &mut self.backlog;
        for batch in batches {
            let from = empty.end.max(batch.header.base_offset);
            let end = batch.header.end_offset().min(full.end);
            let is_aborted = stable.as_ref().is_some_and(|stable| stable.is_aborted(batch));
            let found = payload::first_record(batch, from).filter(|at| *at < end && !is_aborted);
            empty.end = found.unwrap_or(end).max(empty.end);
            empty.offsets += empty.end.0.saturating_sub(from.0);
            self.oldest = found.map(|_| batch.header.append_time);
            if found.is_some() || end == full.end {
                return;
            }
        }
    }

    fn count_batches(&mut self, batches: &[Batch], layout: KeyLayout) {
        for batch in batches {
            let unread =
                count_unread(batch, self.scanned_to, self.backlog.partial.end, &self.backlog.starts, layout);
            self.counted += unread.records;
            if unread.records > 0 {
                self.oldest.get_or_insert(batch.header.append_time);
            }
            self.scanned_to = self.scanned_to.max(unread.scanned_to);
        }
    }
}

impl LagTracker {
    /// Starts measuring a group's lag. The result goes to `requester`.
    pub(crate) fn measure_lag(
        &mut self,
        deps: &mut Deps<'_>,
        coordinator: &Coordinator,
        key: GroupKey,
        requester: LagRequester,
        reported: Option<Reported>,
    ) -> Result<(), Reason> {
        let queries = || self.measurements.values().filter(|it| is_query(it.requester)).count();
        if is_query(requester) && queries() >= limits::LAG_QUERIES_MAX {
            return Err(Reason::Overloaded);
        }
        self.next_id += 1;
        let number = self.next_id;
        // The groups of a survey share their high watermarks.
        let shared_round = self.sweep.watermark_round.filter(|_| requester == LagRequester::Survey);
        let is_sparse = deps.ctx.meta.resolve(key.topic).is_ok_and(super::is_sparse);
        let measurement = Measurement {
            is_sparse,
            is_uncommitted: false,
            seen: Observation::default(),
            has_native_members: coordinator.has_members(&key),
            owners: self.owners(deps.ctx, coordinator, &key),
            record_bytes: self.tracked.get(&key).and_then(|tracked| tracked.record_bytes),
            last_epoch: self.tracked.get(&key).map(|tracked| tracked.epoch),
            positions: super::positions_of(deps.ctx, &key).to_vec(),
            key,
            requester,
            reported,
            watermark_round: shared_round.unwrap_or_else(|| deps.reader.next_ticket()),
            pending_watermarks: 0,
            unknown_watermarks: SortedSet::new(),
            timed_out: false,
            rows: Vec::new(),
            next_row: 0,
            reading: SortedMap::new(),
            reads_left: if (shared_round.is_some() || is_for_expiry(requester)) && !is_sparse {
                SURVEY_READS_MAX
            } else {
                limits::LAG_READS_MAX
            },
        };
        deps.ctx.rt.after(MEASUREMENT_TIMEOUT, GroupsTimer::Measurement(number));
        self.refresh_lag_watermarks(deps, number, measurement);
        Ok(())
    }

    fn owners(&self, ctx: &Context, coordinator: &Coordinator, key: &GroupKey) -> SortedMap<RangeSeq, Owner> {
        // Every member of a share group reads every range.
        if ctx.positions.is_share_group(&ctx.meta, key) {
            return SortedMap::new();
        }
        let members = coordinator.member_statuses(ctx.rt.now, key);
        if members.is_empty() {
            return self.tracked.get(key).map(|tracked| tracked.kafka_owners.clone()).unwrap_or_default();
        }
        let ranges = members.iter().enumerate().flat_map(|(index, member)| {
            let held_ms = member.client.held_ms.filter(|_| member.client.is_blocked);
            let blocked_for = held_ms.map(Duration::from_millis);
            // A member that keeps crashing is never connected for long.
            let may_be_working = member.client.held_ms.is_some()
                && !member.client.is_blocked
                && member.waiting_for >= Some(ctx.rt.config.lag.stall_after / 5);
            member.ranges.iter().map(move |range| (*range, Owner { index, blocked_for, may_be_working }))
        });
        ranges.collect()
    }

    /// Requests the remote high watermarks that predate this measurement, or starts reading if there are
    /// none.
    fn refresh_lag_watermarks(&mut self, deps: &mut Deps<'_>, number: u64, mut measurement: Measurement) {
        let Ok(topic) = deps.ctx.meta.resolve(measurement.key.topic) else {
            return self.abandon(deps.ctx, number, &measurement);
        };
        let ranges = topic.ranges().map(|(id, _)| id);
        let needs_refresh = |id: &RangeId| {
            deps.reader.is_watermark_stale(deps.ctx, *id, measurement.watermark_round)
                && !measurement.unknown_watermarks.contains(id)
        };
        let due: Vec<RangeId> = ranges.filter(needs_refresh).take(limits::LAG_WATERMARK_RPCS_MAX).collect();
        for range in due {
            if deps.reader.refresh_end(deps.ctx, range, ReadTag::Groups(GroupsRead::Lag(number, range))) {
                measurement.pending_watermarks += 1;
            } else {
                measurement.unknown_watermarks.insert(range);
            }
        }
        if measurement.pending_watermarks == 0 {
            let topic = deps.ctx.meta.resolve(measurement.key.topic).expect("resolved above");
            measurement.observe(deps, topic, self);
            if let LagRequester::Client { from_range, .. } = measurement.requester {
                // Spend the read budget on the requested page first.
                let page_start = measurement.rows.partition_point(|row| row.backlog.range.0 < from_range);
                measurement.rows.rotate_left(page_start);
            }
            return self.continue_lag_reads(deps, number, measurement);
        }
        self.measurements.insert(number, measurement);
    }

    /// Handles the outcome of a high watermark request.
    pub(crate) fn on_lag_watermark(
        &mut self,
        deps: &mut Deps<'_>,
        number: u64,
        range: RangeId,
        succeeded: bool,
    ) {
        let Some(measurement) = self.measurements.get_mut(&number) else { return };
        measurement.pending_watermarks = measurement.pending_watermarks.saturating_sub(1);
        if !succeeded {
            measurement.unknown_watermarks.insert(range);
        }
        if measurement.pending_watermarks == 0
            && let Some(measurement) = self.measurements.remove(&number)
        {
            self.refresh_lag_watermarks(deps, number, measurement);
        }
    }

    fn continue_lag_reads(&mut self, deps: &mut Deps<'_>, number: u64, mut measurement: Measurement) {
        let others: usize = self.measurements.values().map(|other| other.reading.len()).sum();
        let window =
            if is_query(measurement.requester) { CONCURRENT_READS_MAX.saturating_sub(others) } else { 1 };
        while measurement.reading.len() < window.max(1) && measurement.next_row < measurement.rows.len() {
            let index = measurement.next_row;
            measurement.next_row += 1;
            self.read_row(deps, number, &mut measurement, index);
        }
        if measurement.reading.is_empty() {
            return self.finish_lag_measurement(deps, number, measurement);
        }
        self.measurements.insert(number, measurement);
    }

    /// Sends the next read that a row needs, if any.
    fn read_row(&self, deps: &mut Deps<'_>, number: u64, measurement: &mut Measurement, index: usize) {
        let row = &mut measurement.rows[index];
        let range = RangeId { topic: measurement.key.topic, seq: row.backlog.range };
        while let next @ (NextRead::Count(offset) | NextRead::AppendTime(offset)) = row.next() {
            // A survey wants no age, but one batch tells it the size of the records.
            if next == NextRead::AppendTime(offset)
                && measurement.requester == LagRequester::Survey
                && measurement.record_bytes.is_some()
                && !measurement.is_sparse
            {
                row.abandon();
                continue;
            }
            if next == NextRead::AppendTime(offset)
                && row.backlog.partial.is_empty()
                && !measurement.is_sparse
            {
                row.oldest = self.append_times.get(&(range, offset)).copied();
                if row.oldest.is_some() {
                    continue;
                }
            }
            let (segment, from) = match deps.reader.locate(deps.ctx, deps.writer, range, offset) {
                Location::Segment { segment, from, .. } if measurement.reads_left > 0 => (segment, from),
                Location::Segment { .. } | Location::End | Location::Unknown => {
                    row.abandon();
                    continue;
                }
            };
            if matches!(next, NextRead::Count(_)) && from > offset {
                // The records in between are no longer stored.
                row.scanned_to = from.min(row.backlog.partial.end);
                continue;
            }
            // Periodic surveys of an abandoned group must not keep downloading.
            if measurement.requester == LagRequester::Survey
                && next == NextRead::AppendTime(offset)
                && !measurement.is_sparse
                && deps.ctx.meta.segment(segment).is_some_and(|row| row.is_evicted())
            {
                row.abandon();
                continue;
            }
            measurement.reads_left -= 1;
            let source = deps.ctx.first_source(segment, from);
            measurement.reading.insert(range.seq, index);
            return send_lag_read(deps.ctx, number, source, segment, from);
        }
    }

    pub(crate) fn on_lag_read(
        &mut self,
        deps: &mut Deps<'_>,
        source: Source,
        GroupsIo { number, segment, from }: GroupsIo,
        reply: ReplicaResponse,
    ) {
        let Some(mut measurement) = self.measurements.remove(&number) else { return };
        let layout = key_layout(&deps.ctx.meta, segment.range);
        let index = measurement.reading[&segment.range.seq];
        let row = &mut measurement.rows[index];
        let batches = match reply.into_store_reply() {
            store::Reply::Read(batches) => batches,
            _ => Vec::new(),
        };
        let bytes: u64 = batches.iter().map(|batch| batch.header.frame_len()).sum();
        let records = batches.iter().map(|batch| u64::from(batch.header.record_count)).sum();
        measurement.record_bytes = bytes.checked_div(records).or(measurement.record_bytes);
        let before = (row.scanned_to, row.backlog.empty.end);
        match (row.next(), batches.first(), layout) {
            (NextRead::Count(_), Some(_), Some(layout)) => row.count_batches(&batches, layout),
            (NextRead::AppendTime(at), Some(_), _) => {
                let stable = deps.reader.stable(deps.ctx, deps.writer, segment.range);
                row.find_oldest(&batches, stable.filter(|_| !measurement.is_uncommitted));
                self.cache_empty_prefix(segment.range, &row.backlog);
                if let Some(oldest) = row.oldest {
                    self.cache_append_time(segment.range, at, oldest);
                }
            }
            _ => {}
        }
        if (row.scanned_to, row.backlog.empty.end) > before
            || row.oldest.is_some() && row.next() == NextRead::Done
            // The offset is in another row now.
            || !deps.ctx.meta.contains_segment(segment)
        {
            row.tried.clear();
        } else {
            row.tried.push(source);
            if let Some(other) = deps.ctx.next_source(segment, from, &row.tried) {
                self.measurements.insert(number, measurement);
                return send_lag_read(deps.ctx, number, other, segment, from);
            }
            row.abandon();
        }
        measurement.reading.remove(&segment.range.seq);
        self.read_row(deps, number, &mut measurement, index);
        self.continue_lag_reads(deps, number, measurement);
    }

    /// Ends a measurement whose topic is absent. A lag of 0 would say that the group has read everything.
    fn abandon(&mut self, ctx: &mut Context, number: u64, measurement: &Measurement) {
        ctx.rt.timers.cancel(GroupsTimer::Measurement(number));
        match measurement.requester {
            LagRequester::Client { id, .. } => ctx.reply(id, Err(Reason::Unavailable)),
            LagRequester::Job(tag) => ctx.rt.complete_job(tag, Measured::Unavailable),
            LagRequester::Explain(tag) => ctx.rt.complete_job(tag, GroupEvidence::Err(Reason::Unavailable)),
            LagRequester::CaughtUp(tag) => ctx.rt.complete_job(tag, false),
            LagRequester::Survey => self.continue_survey(ctx),
            LagRequester::Sweep => ctx.rt.timers.set(GroupsTimer::LagSweep, ctx.rt.now),
            // Nothing expires on an absent topic, but the expiry waits for its answer.
            LagRequester::Expiry => {
                query_kafka_group(ctx, measurement.key.clone(), KafkaQuery::Expiry { lag: None })
            }
        }
    }

    fn finish_lag_measurement(&mut self, deps: &mut Deps<'_>, number: u64, mut measurement: Measurement) {
        let past_end = position_past_end(deps, &measurement);
        let ctx = &mut *deps.ctx;
        let Ok(topic) = ctx.meta.resolve(measurement.key.topic) else {
            return self.abandon(ctx, number, &measurement);
        };
        ctx.rt.timers.cancel(GroupsTimer::Measurement(number));
        measurement.rows.shared_sort_by_key(|row| row.backlog.range);
        measurement.settle_unread(ctx, topic);
        let (mut lag, assessment) = self.assess(ctx, &measurement, past_end);
        let Measurement { key, requester, seen, has_native_members, .. } = measurement;
        let may_expire = !has_native_members && may_lose_lag(ctx, &key, &assessment.progress);
        if requester == LagRequester::Survey
            && let Some(tracked) = self.tracked.get(&key)
            && (tracked.is_mixed
                || may_expire
                || topic.has_kafka_commit(&key.group) && (has_native_members || tracked.needs_owners()))
        {
            query_kafka_group(ctx, key.clone(), KafkaQuery::Owners);
        }
        // Without the ends of all ranges, a chart would show a lag that is too low.
        if seen.appended.is_some() && self.tracked.get(&key).is_some() {
            let oldest_ms = lag.oldest_ms.filter(|_| requester != LagRequester::Survey);
            let sample = LagSample { at: ctx.rt.wall, records: lag.records, oldest_ms };
            self.charts.add(&key, sample, ctx.rt.config.lag.interval);
        }
        match requester {
            LagRequester::Client { id, from_range, page_size } => {
                lag.ranges.retain(|range| range.range >= from_range);
                lag.more = lag.ranges.len() > page_size;
                lag.ranges.truncate(page_size);
                ctx.reply(id, Reply::Ok(Payload::GroupLag(lag)));
            }
            LagRequester::Explain(job) => {
                let report = Box::new(LagReport { lag, assessment, past_end });
                query_kafka_group(ctx, key, KafkaQuery::Explain { job, report });
            }
            LagRequester::Job(job) if may_expire => {
                let progress = Box::new(assessment.progress);
                query_kafka_group(ctx, key, KafkaQuery::Progress { job, progress });
            }
            LagRequester::Job(tag) => {
                ctx.rt.complete_job(tag, Measured::Progress(Box::new(assessment.progress)));
            }
            LagRequester::Survey => {
                self.on_group_surveyed(ctx, key, &assessment.progress, has_native_members);
            }
            LagRequester::Sweep => self.on_sweep_lag_measured(ctx, &key, lag, assessment),
            LagRequester::CaughtUp(tag) => {
                ctx.rt.complete_job(tag, lag.records == 0 && seen.appended.is_some())
            }
            LagRequester::Expiry => {
                let is_known = lag.records > 0 || seen.appended.is_some();
                query_kafka_group(ctx, key, KafkaQuery::Expiry { lag: is_known.then_some(lag.records) });
            }
        }
    }

    /// Adds a measurement to the group's history, if this node is its coordinator.
    fn assess(
        &mut self,
        ctx: &Context,
        measurement: &Measurement,
        past_end: Option<SpanPosition>,
    ) -> (GroupLag, Assessment) {
        let Measurement { key, seen, .. } = measurement;
        let is_coordinator = super::coordinates(ctx, key.topic);
        let mut tracked = is_coordinator.then(|| self.tracked.admit(ctx, key, seen)).flatten();
        let movement = match &mut tracked {
            Some(tracked) => tracked.observe(seen),
            None => {
                let commit_rate = measurement.reported.as_ref().and_then(|it| it.commit_rate);
                Movement { commit_rate, ..Movement::default() }
            }
        };
        let lag = measurement.lag(ctx, &movement);
        let past_end = past_end.map(|at| at.range);
        let stall_after = ctx.rt.config.lag.stall_after;
        let mut assessment = Assessment::new(seen, &movement, &lag, past_end, stall_after);
        if let Some(tracked) = &mut tracked {
            assessment.add_stuck(tracked.watch.observe(ctx, key));
        }
        assessment.decide_state(
            measurement.has_native_members && tracked.as_ref().is_some_and(|tracked| tracked.is_mixed),
        );
        if let Some(tracked) = tracked {
            // The surveys ask the Kafka coordinator only about groups at risk, so its last answer would go stale.
            if measurement.has_native_members || !may_lose_lag(ctx, key, &assessment.progress) {
                tracked.empty_since = None;
            }
            forecast_expiry(ctx, key, tracked.empty_since, &mut assessment.progress);
            (tracked.latest, tracked.record_bytes) = (assessment.clone(), measurement.record_bytes);
        }
        // A measurement that another has overtaken reports the later one's result.
        let latest = self.tracked.get(key).filter(|_| is_coordinator);
        (lag, latest.map_or(assessment, |tracked| tracked.latest.clone()))
    }

    /// Finishes a measurement with its partial result.
    pub(crate) fn on_measurement_timeout(&mut self, deps: &mut Deps<'_>, number: u64) {
        let mut measurement = self.measurements.remove(&number).expect("its timer ends with it");
        if measurement.pending_watermarks > 0
            && let Ok(topic) = deps.ctx.meta.resolve(measurement.key.topic)
        {
            measurement.timed_out = true;
            measurement.observe(deps, topic, self);
        }
        self.finish_lag_measurement(deps, number, measurement);
    }
}

/// Whether someone waits for the result.
fn is_query(requester: LagRequester) -> bool {
    !matches!(requester, LagRequester::Survey | LagRequester::Sweep) && !is_for_expiry(requester)
}

fn is_for_expiry(requester: LagRequester) -> bool {
    matches!(requester, LagRequester::Expiry | LagRequester::CaughtUp(_))
}

/// A position that is beyond the end of its range. Only the positions from the start of the measurement
/// count, because a later commit may be ahead of the high watermarks that it got.
fn position_past_end(deps: &Deps<'_>, measurement: &Measurement) -> Option<SpanPosition> {
    let topic = measurement.key.topic;
    let ticket = measurement.watermark_round;
    measurement.positions.iter().copied().find(|at| is_past_end(deps, topic, at, ticket) == Some(true))
}

fn send_lag_read(ctx: &mut Context, number: u64, source: Source, segment: SegmentId, from: Offset) {
    let request = store::Request::Read { segment, from, bytes_max: limits::LAG_READ_BYTES };
    ctx.request_replica(source, GroupsIo { number, segment, from }, request);
}

fn key_layout(meta: &Catalog, range: RangeId) -> Option<KeyLayout> {
    let topic = meta.resolve(range.topic).ok()?;
    let span = topic.range(range.seq)?.span;
    Some(KeyLayout { span, keyspace: topic.keyspace, hash: topic.key_hash })
}

impl Measurement {
    /// Makes the rows from the current positions and ends.
    fn observe(&mut self, deps: &Deps<'_>, topic: Live<'_>, tracker: &LagTracker) {
        let ctx = &*deps.ctx;
        let round = self.watermark_round;
        let positions = ctx.positions.committed(&ctx.meta, &self.key).unwrap_or(&self.positions);
        let reported = self.reported.as_ref().map(|it| it.delayed.clone());
        let basis =
            ShareBasis::of(ctx, &self.key, reported.unwrap_or_else(|| ctx.positions.delayed(&self.key)));
        let mut backlog = backlog_of(ctx, deps.writer, deps.reader, topic, positions, basis.as_ref());
        self.is_uncommitted = share::is_uncommitted(basis.as_ref());
        if !self.is_uncommitted {
            tracker.skip_empty_prefixes(topic.id(), &mut backlog);
        }
        let end_of = |id: RangeId| {
            let is_known = !topic.has_active_segment(id.seq)
                || !deps.reader.is_watermark_stale(ctx, id, round)
                    && deps.reader.high_watermark(ctx, deps.writer, id).is_some();
            let end = is_known.then(|| deps.reader.bounds(ctx, deps.writer, id).committed)?;
            Some(topic.vnode().used(id, Offset::ZERO..end))
        };
        let add = |sum: u64, (id, _)| Some(sum.saturating_add(end_of(id)?));
        let committed_at = ctx.positions.committed_at(&ctx.meta, &self.key);
        let withheld: u64 = backlog.iter().map(RangeBacklog::withheld_offsets).sum();
        self.seen = Observation {
            at: ctx.rt.now,
            since_commit: committed_at.map(|at| Duration::from_millis(ctx.rt.wall.0.saturating_sub(at.0))),
            appended: topic
                .ranges()
                .try_fold(topic.removed_offsets(), add)
                .map(|end| end.saturating_sub(withheld)),
            lost_records: topic.vnode().lost_records(topic.id(), &self.key.group, ctx.rt.wall),
            ranges: SortedMap::new(),
            epoch: topic.reset_epoch(),
            last_reset: ctx.meta.last_reset(&self.key),
            skipped: self.skipped_ranges(topic, positions),
            withheld,
            held_up: SortedMap::new(),
        };
        self.rows = backlog.into_iter().map(RangeRow::new).collect();
    }

    /// The ranges that a skip since the last observation may have moved, unless a consumer has gone on from there.
    fn skipped_ranges(&self, topic: Live<'_>, positions: &[SpanPosition]) -> SortedSet<RangeSeq> {
        let group = &self.key.group;
        let mut skipped = SortedSet::new();
        for (_, to) in self.last_epoch.into_iter().flat_map(|epoch| topic.skips_since(group, epoch)) {
            let now = &positions[positions::overlapping(positions, to.span)];
            if now.iter().any(|at| (at.range, at.next) == (to.range, to.next)) {
                let passed =
                    topic.ranges().filter(|(id, it)| id.seq <= to.range && overlap(it.span, to.span));
                skipped.extend(passed.map(|(id, _)| id.seq));
            }
        }
        skipped
    }

    /// Completes the observation with what the reads have found. Parents must precede their children.
    fn settle_unread(&mut self, ctx: &Context, topic: Live<'_>) {
        let now = ctx.rt.wall;
        let group = &self.key.group;
        let may_start_at_end =
            topic.has_kafka_commit(group) || self.positions.is_empty() && !self.has_native_members;
        // The ranges whose children the group cannot have reached.
        let mut unfinished = SortedSet::new();
        for row in &self.rows {
            let RangeBacklog { range: seq, position, .. } = row.backlog;
            let Some(range) = topic.range(seq) else { continue };
            let has_no_position = positions::overlapping(&self.positions, range.span).is_empty();
            // Only a fixed topic has marks, and there a range is the partition of its number.
            let is_marked = topic.vnode().is_marked(topic.id(), group, seq.0 as u32);
            let is_queued = range.parents.iter().any(|parent| unfinished.contains(parent));
            let unread = match row.unread() {
                Unread::Yes if may_start_at_end && has_no_position && !is_marked => Unread::IfAppended,
                Unread::Yes if is_queued => Unread::Maybe,
                Unread::Yes if share::is_occupied(ctx, &self.key, range.span, row.records()) => Unread::Maybe,
                unread => unread,
            };
            unfinished.extend((is_queued || unread == Unread::Yes).then_some(seq));
            if let Some(withheld) = row.backlog.withheld.filter(|_| unread == Unread::No) {
                self.seen
                    .held_up
                    .insert(seq, Duration::from_millis(now.0.saturating_sub(withheld.by.since.0)));
            }
            // To find that a new record must wait is all the progress that a group can make with it.
            let position =
                Offset(position.0.saturating_add(row.backlog.outcomes.finished + row.backlog.delayed));
            let end = row.backlog.full.end;
            let lag = row.backlog.estimate();
            let owner = self.owners.get(&seq).copied();
            self.seen.ranges.insert(seq, RangeObservation { position, end, lag, unread, owner });
        }
    }

    fn lag(&self, ctx: &Context, movement: &Movement) -> GroupLag {
        let records: u64 = self.rows.iter().map(RangeRow::records).sum();
        let delay = ctx.meta.share_config(&self.key.group).delay;
        let delay = delay.filter(|_| ctx.positions.is_share_group(&ctx.meta, &self.key)).unwrap_or_default();
        let range_lag = |row: &RangeRow| {
            // Assume that the group's commit rate is split across ranges in proportion to their backlog.
            let share = movement.commit_rate.map(|rate| scale(rate, row.records(), records));
            let trend = movement.troubled.get(&row.backlog.range).copied();
            let withheld = row.backlog.withheld;
            let waiting_since = withheld.filter(|_| row.records() == 0).map(|withheld| withheld.by.since);
            // The first unfinished record may only be waiting for the time in its header.
            let is_behind = row.records() > 0 && (delay.header.is_none() || trend.is_some());
            let appended_at = row.oldest.filter(|_| is_behind);
            let oldest = appended_at.map(|at| WallTime(at.0.saturating_add(delay.after_append_ms)));
            let held_for = self.seen.held_up.get(&row.backlog.range);
            let is_blocked = held_for.is_some_and(|age| *age >= ctx.rt.config.lag.stall_after);
            RangeLag {
                range: row.backlog.range.0,
                records: row.records() + row.backlog.withheld_offsets(),
                exact: row.is_exact()
                    && !row.backlog.outcomes.is_estimate
                    && withheld.is_none()
                    && (!self.is_sparse || row.backlog.full_records() == 0),
                oldest_ms: oldest.or(waiting_since).map(|at| ctx.rt.wall.0.saturating_sub(at.0)),
                retention_headroom_ms: (is_behind || is_blocked)
                    .then(|| self.headroom(ctx, row, share, trend))
                    .flatten(),
                offsets: self.offsets(&ctx.meta, &row.backlog),
            }
        };
        let ranges: Vec<RangeLag> = self.rows.iter().map(range_lag).collect();
        GroupLag {
            records: records + self.seen.withheld,
            exact: !self.timed_out && self.unknown_watermarks.is_empty() && ranges.iter().all(|it| it.exact),
            oldest_ms: ranges.iter().filter_map(|range| range.oldest_ms).max(),
            commit_rate: movement.commit_rate,
            retention_headroom_ms: ranges.iter().filter_map(|range| range.retention_headroom_ms).min(),
            ranges,
            more: false,
        }
    }

    fn offsets(&self, meta: &Catalog, backlog: &RangeBacklog) -> Option<LagOffsets> {
        let topic = meta.resolve(self.key.topic).ok().filter(|topic| topic.row().is_fixed())?;
        let has_position =
            !positions::overlapping(&self.positions, topic.range(backlog.range)?.span).is_empty();
        let knows_end = !self.timed_out && !self.unknown_watermarks.contains(&topic.range_id(backlog.range));
        Some(LagOffsets {
            committed: has_position.then_some(backlog.position.0),
            end: knows_end.then_some(backlog.full.end.plus(backlog.withheld_offsets()).0),
        })
    }

    /// `trend` has the rates of a range that is stalled or falling behind.
    fn headroom(
        &self,
        ctx: &Context,
        row: &RangeRow,
        share: Option<u64>,
        trend: Option<Rates>,
    ) -> Option<u64> {
        let id = RangeId { topic: self.key.topic, seq: row.backlog.range };
        let topic = self.key.topic;
        let commit_rate = trend.map(|rates| rates.commit).or(share);
        let consumer = match row.backlog.withheld.filter(|_| row.records() == 0) {
            // Retention does not wait for an open transaction.
            Some(Withheld { from, offsets, .. }) => {
                Consumer { next: from, end: from.plus(offsets), commit_rate: None }
            }
            None => Consumer { next: row.backlog.first(), end: row.backlog.full.end, commit_rate },
        };
        let bounds = retention_rules::retention_bounds(&ctx.meta, topic);
        let retention = RetentionLimits { age_max: bounds.age_max, bytes_max: bounds.range_bytes() };
        let vnode = ctx.meta.resolve(topic).ok()?.vnode();
        retention_headroom_ms(vnode, id, consumer, retention, ctx.rt.wall).or_else(|| {
            let record_bytes = sealed_record_bytes(vnode, id).or(self.record_bytes);
            time_to_outgrow_ms(row.records(), trend?, retention, record_bytes)
        })
    }
}
