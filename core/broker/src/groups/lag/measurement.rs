//! One measurement of a consumer group's lag.
//!
//! It gets high watermarks from remote primaries, reads the records that it needs, one read at a time, and
//! reports the result. Where a step fails, it reports an upper bound.

use std::collections::BTreeSet;
use std::time::Duration;

use peer::message::group::GroupKey;
use storage::format::batch::Batch;
use storage::store;
use types::cursor::SpanPosition;
use types::{NodeId, Offset, RangeId, SegmentId, WallTime, limits};
use wire::response::{GroupLag, RangeLag};
use wire::{Payload, Reason};

use super::backlog::RangeBacklog;
use super::count::{KeyLayout, count_unread};
use super::retention_headroom::{Consumer, RetentionLimits, retention_headroom_ms};
use super::{LagTracker, backlog_of};
use crate::api::reply::Reply;
use crate::context::Context;
use crate::groups::Deps;
use crate::groups::bounds_check::is_past_end;
use crate::groups::kafka::query_kafka_group;
use crate::metadata::{Catalog, retention_rules};
use crate::read::Reader;
use crate::read::high_watermark::locate::Location;
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::groups::{GroupsIo, GroupsTimer, KafkaQuery, LagRequester};
use crate::runtime::tags::read::{GroupsRead, ReadTag};
use crate::write::Writer;

/// Shorter than the RPC timeout of a peer that requested the measurement.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A measurement in progress.
#[derive(Debug)]
pub(crate) struct Measurement {
    key: GroupKey,
    /// The positions at the start, in case this node stops knowing them.
    positions: Vec<SpanPosition>,
    requester: LagRequester,
    commit_rate: Option<u64>,
    /// The result includes every record acknowledged before this round.
    watermark_round: u64,
    /// Number of primaries that have not yet replied.
    pending_watermarks: usize,
    /// Ranges whose high watermark could not be obtained.
    unknown_watermarks: BTreeSet<RangeId>,
    /// Whether the deadline passed before all primaries replied.
    timed_out: bool,
    rows: Vec<RangeRow>,
    current_row: usize,
    reads_left: usize,
    /// Replicas on which the current read has failed.
    tried: Vec<NodeId>,
}

/// Progress in one range.
#[derive(Debug)]
struct RangeRow {
    backlog: RangeBacklog,
    /// Exclusive end of the counted part of `backlog.partial`.
    scanned_to: Offset,
    counted: u64,
    exact: bool,
    oldest: Option<WallTime>,
    abandoned: bool,
}

/// The next read that a range needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextRead {
    /// Count unread records from this offset.
    Count(Offset),
    /// Get the append time of the record at this offset.
    AppendTime(Offset),
    Done,
}

impl RangeRow {
    fn new(backlog: RangeBacklog) -> Self {
        let scanned_to = backlog.partial.start;
        Self { backlog, scanned_to, counted: 0, exact: true, oldest: None, abandoned: false }
    }

    fn next(&self) -> NextRead {
        if self.abandoned {
            NextRead::Done
        } else if self.scanned_to < self.backlog.partial.end {
            NextRead::Count(self.scanned_to)
        } else if self.oldest.is_none() && !self.backlog.full.is_empty() {
            NextRead::AppendTime(self.backlog.full.start)
        } else {
            NextRead::Done
        }
    }

    /// Stops reading this range and counts the remainder as unread.
    fn abandon(&mut self) {
        let left = self.backlog.partial.end.since(self.scanned_to.min(self.backlog.partial.end));
        self.counted += left;
        self.exact &= left == 0;
        self.scanned_to = self.backlog.partial.end;
        self.abandoned = true;
    }

    fn records(&self) -> u64 {
        let left = self.backlog.partial.end.since(self.scanned_to.min(self.backlog.partial.end));
        (self.counted + left + self.backlog.full_records()).min(self.backlog.upper_bound())
    }

    fn is_exact(&self) -> bool {
        self.exact && self.scanned_to >= self.backlog.partial.end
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
        key: GroupKey,
        requester: LagRequester,
        commit_rate: Option<u64>,
    ) -> Result<(), Reason> {
        if self.measurements.len() >= limits::LAG_QUERIES_MAX && requester != LagRequester::Sweep {
            return Err(Reason::Overloaded);
        }
        self.next_id += 1;
        let number = self.next_id;
        let measurement = Measurement {
            positions: super::positions_of(deps.ctx, &key).to_vec(),
            key,
            requester,
            commit_rate,
            watermark_round: deps.reader.next_ticket(),
            pending_watermarks: 0,
            unknown_watermarks: BTreeSet::new(),
            timed_out: false,
            rows: Vec::new(),
            current_row: 0,
            reads_left: limits::LAG_READS_MAX,
            tried: Vec::new(),
        };
        deps.ctx.rt.after(MEASUREMENT_TIMEOUT, GroupsTimer::Measurement(number));
        self.refresh_lag_watermarks(deps, number, measurement);
        Ok(())
    }

    /// Requests the remote high watermarks that predate this measurement, or starts reading if there are
    /// none.
    fn refresh_lag_watermarks(&mut self, deps: &mut Deps<'_>, number: u64, mut measurement: Measurement) {
        let vnode = deps.ctx.meta.state_for(measurement.key.topic);
        let ranges = vnode.ranges_of(measurement.key.topic).map(|(id, _)| id);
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
            measurement.rows = rows_of(deps.ctx, deps.writer, deps.reader, &measurement);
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
        while let Some(row) = measurement.rows.get_mut(measurement.current_row) {
            let range = RangeId { topic: measurement.key.topic, seq: row.backlog.range };
            let next = row.next();
            let (NextRead::Count(offset) | NextRead::AppendTime(offset)) = next else {
                measurement.current_row += 1;
                continue;
            };
            if next == NextRead::AppendTime(offset) && row.backlog.partial.is_empty() {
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
            measurement.reads_left -= 1;
            let local = deps.ctx.rt.config.node;
            let replica = deps.ctx.next_read_replica(segment, from, &[]).unwrap_or(local);
            self.measurements.insert(number, measurement);
            return send_lag_read(deps.ctx, number, replica, segment, from);
        }
        self.finish_lag_measurement(deps, number, measurement);
    }

    pub(crate) fn on_lag_read(
        &mut self,
        deps: &mut Deps<'_>,
        replica: NodeId,
        GroupsIo { number, segment, from }: GroupsIo,
        reply: ReplicaResponse,
    ) {
        let Some(mut measurement) = self.measurements.remove(&number) else { return };
        let layout = key_layout(&deps.ctx.meta, segment.range);
        let row = &mut measurement.rows[measurement.current_row];
        let batches = match reply.into_store_reply() {
            store::Reply::Read(batches) => batches,
            _ => Vec::new(),
        };
        let before = row.scanned_to;
        match (row.next(), batches.first(), layout) {
            (NextRead::Count(_), Some(_), Some(layout)) => row.count_batches(&batches, layout),
            (NextRead::AppendTime(at), Some(first), _) => {
                row.oldest = Some(first.header.append_time);
                self.cache_append_time(segment.range, at, first.header.append_time);
            }
            _ => {}
        }
        if row.scanned_to > before || row.oldest.is_some() && row.next() == NextRead::Done {
            measurement.tried.clear();
        } else {
            measurement.tried.push(replica);
            if let Some(other) = deps.ctx.next_read_replica(segment, from, &measurement.tried) {
                self.measurements.insert(number, measurement);
                return send_lag_read(deps.ctx, number, other, segment, from);
            }
            row.abandon();
            measurement.tried.clear();
        }
        self.continue_lag_reads(deps, number, measurement);
    }

    fn finish_lag_measurement(&mut self, deps: &mut Deps<'_>, number: u64, measurement: Measurement) {
        let (past_end, ctx) = (position_past_end(deps, &measurement), &mut *deps.ctx);
        ctx.rt.timers.cancel(GroupsTimer::Measurement(number));
        let Measurement { key, requester, commit_rate, unknown_watermarks, timed_out, mut rows, .. } =
            measurement;
        rows.sort_unstable_by_key(|row| row.backlog.range);
        let records = rows.iter().map(RangeRow::records).sum();
        let oldest = rows.iter().filter_map(|row| row.oldest).min();
        let commit_rate = commit_rate.or_else(|| self.commit_rate_of(ctx, &key));
        let ranges: Vec<RangeLag> =
            rows.iter().map(|row| range_lag(ctx, &key, row, records, commit_rate)).collect();
        let mut lag = GroupLag {
            records,
            exact: !timed_out && unknown_watermarks.is_empty() && rows.iter().all(RangeRow::is_exact),
            oldest_ms: oldest.map(|at| ctx.rt.wall.0.saturating_sub(at.0)),
            commit_rate,
            retention_headroom_ms: ranges.iter().filter_map(|range| range.retention_headroom_ms).min(),
            ranges,
            more: false,
        };
        match requester {
            LagRequester::Client { id, from_range, page_size } => {
                lag.ranges.retain(|range| range.range >= from_range);
                lag.more = lag.ranges.len() > page_size;
                lag.ranges.truncate(page_size);
                ctx.reply(id, Reply::Ok(Payload::GroupLag(lag)));
            }
            LagRequester::Explain(_) | LagRequester::ExplainForPeer(..) => {
                query_kafka_group(ctx, key, KafkaQuery::Explain { requester, lag, past_end });
            }
            LagRequester::Sweep => self.on_sweep_lag_measured(ctx, &key, lag),
        }
    }

    /// Finishes a measurement with its partial result.
    pub(crate) fn on_measurement_timeout(&mut self, deps: &mut Deps<'_>, number: u64) {
        let mut measurement = self.measurements.remove(&number).expect("its timer ends with it");
        if measurement.pending_watermarks > 0 {
            measurement.rows = rows_of(deps.ctx, deps.writer, deps.reader, &measurement);
            measurement.timed_out = true;
        }
        self.finish_lag_measurement(deps, number, measurement);
    }
}

/// A position that is beyond the end of its range. Only the positions from the start of the measurement
/// count, because a later commit may be ahead of the high watermarks that it got.
fn position_past_end(deps: &Deps<'_>, measurement: &Measurement) -> Option<SpanPosition> {
    let (topic, ticket) = (measurement.key.topic, measurement.watermark_round);
    measurement.positions.iter().copied().find(|at| is_past_end(deps, topic, at, ticket) == Some(true))
}

fn send_lag_read(ctx: &mut Context, number: u64, replica: NodeId, segment: SegmentId, from: Offset) {
    let request = store::Request::Read { segment, from, bytes_max: limits::LAG_READ_BYTES };
    ctx.request_replica(replica, GroupsIo { number, segment, from }, request);
}

fn key_layout(meta: &Catalog, range: RangeId) -> Option<KeyLayout> {
    let vnode = meta.state_for(range.topic);
    let topic = vnode.topic(range.topic)?;
    let span = vnode.range(range)?.span;
    Some(KeyLayout { span, keyspace: topic.keyspace, hash: topic.key_hash })
}

fn range_lag(
    ctx: &Context,
    key: &GroupKey,
    row: &RangeRow,
    total: u64,
    commit_rate: Option<u64>,
) -> RangeLag {
    let id = RangeId { topic: key.topic, seq: row.backlog.range };
    let records = row.records();
    // Assume that the group's commit rate is split across ranges in proportion to their backlog.
    let prorate = |commit_rate: u64| u128::from(commit_rate) * u128::from(records) / u128::from(total.max(1));
    let commit_rate = commit_rate.map(|commit_rate| u64::try_from(prorate(commit_rate)).unwrap_or(u64::MAX));
    let consumer = Consumer { next: row.backlog.first(), end: row.backlog.full.end, commit_rate };
    let bounds = retention_rules::retention_bounds(&ctx.meta, &ctx.rt.config, key.topic);
    let retention = RetentionLimits { age_max: bounds.age_max, bytes_max: bounds.bytes_max };
    let headroom =
        || retention_headroom_ms(ctx.meta.state_for(key.topic), id, consumer, retention, ctx.rt.wall);
    RangeLag {
        range: row.backlog.range.0,
        records,
        exact: row.is_exact(),
        oldest_ms: row.oldest.map(|at| ctx.rt.wall.0.saturating_sub(at.0)),
        retention_headroom_ms: (records > 0).then(headroom).flatten(),
    }
}

fn rows_of(ctx: &Context, writer: &Writer, reader: &Reader, measurement: &Measurement) -> Vec<RangeRow> {
    let key = &measurement.key;
    let positions = ctx.positions.committed(&ctx.meta, key).unwrap_or(&measurement.positions);
    backlog_of(ctx, writer, reader, key.topic, positions).into_iter().map(RangeRow::new).collect()
}
