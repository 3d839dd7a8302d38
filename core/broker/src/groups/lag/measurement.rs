//! One measurement of a consumer group's lag.
//!
//! It gets high watermarks from remote primaries, reads the records that it needs, one read at a time, and
//! reports the result. Where a step fails, it reports an upper bound.

use std::collections::BTreeSet;
use std::time::Duration;

use storage::format::batch::Batch;
use storage::store;
use types::{Instant, NodeId, Offset, RangeId, SegmentId, WallTime, limits};
use wire::Reason;
use wire::response::{GroupLag, RangeLag};

use super::backlog::RangeBacklog;
use super::count::{KeyLayout, count_unread};
use super::retention_headroom::{self, Consumer};
use super::{LAG_CONNECTION, LagRequester};
use crate::api::action::Reply;
use crate::api::event::RequestId;
use crate::groups::GroupKey;
use crate::node::{Node, StoreWaiter};
use crate::read::reader::Location;
use crate::replica::ReplicaResponse;

/// Shorter than the RPC timeout of a peer that requested the measurement.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A measurement in progress.
#[derive(Debug)]
pub(crate) struct Measurement {
    key: GroupKey,
    requester: LagRequester,
    commit_rate: Option<u64>,
    /// The result includes every record acknowledged before this round.
    watermark_round: u64,
    deadline: Instant,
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

impl Measurement {
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }
}

impl Node {
    /// Starts measuring a group's lag. The result goes to `requester`.
    pub(crate) fn measure_lag(
        &mut self,
        key: GroupKey,
        requester: LagRequester,
        commit_rate: Option<u64>,
    ) -> Result<(), Reason> {
        if self.lags.measurements.len() >= limits::LAG_QUERIES_MAX && requester != LagRequester::Sweep {
            return Err(Reason::Overloaded);
        }
        self.lags.next_id += 1;
        let number = self.lags.next_id;
        let measurement = Measurement {
            key,
            requester,
            commit_rate,
            watermark_round: self.watermarks.next_ticket(),
            deadline: self.ctx.now.plus(MEASUREMENT_TIMEOUT),
            pending_watermarks: 0,
            unknown_watermarks: BTreeSet::new(),
            timed_out: false,
            rows: Vec::new(),
            current_row: 0,
            reads_left: limits::LAG_READS_MAX,
            tried: Vec::new(),
        };
        self.lags.measurements.insert(number, measurement);
        self.refresh_lag_watermarks(number);
        Ok(())
    }

    /// Requests the remote high watermarks that predate this measurement, or starts reading if there are
    /// none.
    fn refresh_lag_watermarks(&mut self, number: u64) {
        let Some(mut measurement) = self.lags.measurements.remove(&number) else { return };
        let vnode = self.ctx.meta.state_for(measurement.key.topic);
        let ranges = vnode.ranges_of(measurement.key.topic).map(|(id, _)| id);
        let needs_refresh = |id: &RangeId| {
            let remote = self.remote_active_segment(*id);
            remote.is_some_and(|(segment, _)| {
                !self.watermarks.is_fresh_for(segment, measurement.watermark_round)
            }) && !measurement.unknown_watermarks.contains(id)
        };
        let due: Vec<RangeId> = ranges.filter(needs_refresh).take(limits::LAG_WATERMARK_RPCS_MAX).collect();
        let id = RequestId { connection: LAG_CONNECTION, number };
        for range in due {
            if self.await_watermark_for_seek(id, range) {
                measurement.pending_watermarks += 1;
            } else {
                measurement.unknown_watermarks.insert(range);
            }
        }
        if measurement.pending_watermarks == 0 {
            let positions = self.ctx.committed_positions(&measurement.key.group, measurement.key.topic);
            measurement.rows =
                self.backlog_of(measurement.key.topic, &positions).into_iter().map(RangeRow::new).collect();
            if let LagRequester::Client { from_range, .. } = measurement.requester {
                // Spend the read budget on the requested page first.
                let page_start = measurement.rows.partition_point(|row| row.backlog.range.0 < from_range);
                measurement.rows.rotate_left(page_start);
            }
            self.lags.measurements.insert(number, measurement);
            return self.continue_lag_reads(number);
        }
        self.lags.measurements.insert(number, measurement);
    }

    /// Handles the outcome of a high watermark request.
    pub(crate) fn on_lag_watermark(&mut self, number: u64, range: RangeId, succeeded: bool) {
        let Some(measurement) = self.lags.measurements.get_mut(&number) else { return };
        measurement.pending_watermarks = measurement.pending_watermarks.saturating_sub(1);
        if !succeeded {
            measurement.unknown_watermarks.insert(range);
        }
        if measurement.pending_watermarks == 0 {
            self.refresh_lag_watermarks(number);
        }
    }

    fn continue_lag_reads(&mut self, number: u64) {
        let Some(mut measurement) = self.lags.measurements.remove(&number) else { return };
        while let Some(row) = measurement.rows.get_mut(measurement.current_row) {
            let range = RangeId { topic: measurement.key.topic, seq: row.backlog.range };
            let next = row.next();
            let (NextRead::Count(offset) | NextRead::AppendTime(offset)) = next else {
                measurement.current_row += 1;
                continue;
            };
            if next == NextRead::AppendTime(offset) && row.backlog.partial.is_empty() {
                row.oldest = self.lags.append_times.get(&(range, offset)).copied();
                if row.oldest.is_some() {
                    continue;
                }
            }
            let (segment, from) = match self.locate(range, offset) {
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
            let local = self.ctx.config.node;
            let replica = self.next_read_replica(segment, from, &[]).unwrap_or(local);
            self.lags.measurements.insert(number, measurement);
            return self.send_lag_read(number, replica, segment, from);
        }
        self.finish_lag_measurement(measurement);
    }

    fn send_lag_read(&mut self, number: u64, replica: NodeId, segment: SegmentId, from: Offset) {
        let request = store::Request::Read { segment, from, bytes_max: limits::LAG_READ_BYTES };
        self.ctx.request_replica(replica, StoreWaiter::Lag { number, segment, from }, request);
    }

    pub(crate) fn on_lag_read(
        &mut self,
        replica: NodeId,
        number: u64,
        (segment, from): (SegmentId, Offset),
        reply: ReplicaResponse,
    ) {
        let Some(mut measurement) = self.lags.measurements.remove(&number) else { return };
        let layout = self.key_layout(segment.range);
        let Some(row) = measurement.rows.get_mut(measurement.current_row) else {
            return self.finish_lag_measurement(measurement);
        };
        let batches = match reply.into_store_reply() {
            store::Reply::Read(batches) => batches,
            _ => Vec::new(),
        };
        let before = row.scanned_to;
        match (row.next(), batches.first(), layout) {
            (NextRead::Count(_), Some(_), Some(layout)) => row.count_batches(&batches, layout),
            (NextRead::AppendTime(at), Some(first), _) => {
                row.oldest = Some(first.header.append_time);
                self.lags.cache_append_time(segment.range, at, first.header.append_time);
            }
            (NextRead::Count(_) | NextRead::AppendTime(_), ..) | (NextRead::Done, ..) => {}
        }
        if row.scanned_to > before || row.oldest.is_some() && row.next() == NextRead::Done {
            measurement.tried.clear();
        } else {
            measurement.tried.push(replica);
            if let Some(other) = self.next_read_replica(segment, from, &measurement.tried) {
                self.lags.measurements.insert(number, measurement);
                return self.send_lag_read(number, other, segment, from);
            }
            row.abandon();
            measurement.tried.clear();
        }
        self.lags.measurements.insert(number, measurement);
        self.continue_lag_reads(number);
    }

    fn key_layout(&self, range: RangeId) -> Option<KeyLayout> {
        let vnode = self.ctx.meta.state_for(range.topic);
        let topic = vnode.topic(range.topic)?;
        let span = vnode.range(range)?.span;
        Some(KeyLayout { span, keyspace: topic.keyspace, hash: topic.key_hash })
    }

    /// Finishes timed-out measurements with their partial results.
    pub(super) fn expire_lag_measurements(&mut self) {
        let now = self.ctx.now;
        let expired = self.lags.measurements.iter().filter(|(_, measurement)| measurement.deadline <= now);
        for number in expired.map(|(number, _)| *number).collect::<Vec<_>>() {
            let Some(mut measurement) = self.lags.measurements.remove(&number) else { continue };
            if measurement.pending_watermarks > 0 {
                let positions = self.ctx.committed_positions(&measurement.key.group, measurement.key.topic);
                measurement.rows = self
                    .backlog_of(measurement.key.topic, &positions)
                    .into_iter()
                    .map(RangeRow::new)
                    .collect();
                measurement.timed_out = true;
            }
            self.finish_lag_measurement(measurement);
        }
    }

    fn finish_lag_measurement(&mut self, measurement: Measurement) {
        let Measurement { key, requester, commit_rate, unknown_watermarks, timed_out, mut rows, .. } =
            measurement;
        rows.sort_unstable_by_key(|row| row.backlog.range);
        let records = rows.iter().map(RangeRow::records).sum();
        let oldest = rows.iter().filter_map(|row| row.oldest).min();
        let commit_rate = commit_rate.or_else(|| self.commit_rate_of(&key));
        let ranges: Vec<RangeLag> =
            rows.iter().map(|row| self.range_lag(&key, row, records, commit_rate)).collect();
        let mut lag = GroupLag {
            records,
            exact: !timed_out && unknown_watermarks.is_empty() && rows.iter().all(RangeRow::is_exact),
            oldest_ms: oldest.map(|at| self.ctx.wall.0.saturating_sub(at.0)),
            commit_rate,
            retention_headroom_ms: ranges.iter().filter_map(|range| range.retention_headroom_ms).min(),
            ranges,
            more: false,
        };
        match requester {
            LagRequester::Client { id, from_range, max } => {
                lag.ranges.retain(|range| range.range >= from_range);
                let page_size = crate::admin::inspect::page_size(max);
                lag.more = lag.ranges.len() > page_size;
                lag.ranges.truncate(page_size);
                self.ctx.reply(id, Reply::GroupLag(Box::new(lag)));
            }
            LagRequester::Explain(_) | LagRequester::ExplainForPeer(..) => {
                self.finish_group_explanation(requester, &key, &lag)
            }
            LagRequester::Sweep => self.on_sweep_lag_measured(&key, lag),
        }
    }

    fn range_lag(&self, key: &GroupKey, row: &RangeRow, total: u64, commit_rate: Option<u64>) -> RangeLag {
        let id = RangeId { topic: key.topic, seq: row.backlog.range };
        let records = row.records();
        // Assume that the group's commit rate is split across ranges in proportion to their backlog.
        let prorate =
            |commit_rate: u64| u128::from(commit_rate) * u128::from(records) / u128::from(total.max(1));
        let commit_rate =
            commit_rate.map(|commit_rate| u64::try_from(prorate(commit_rate)).unwrap_or(u64::MAX));
        let reader = Consumer { next: row.backlog.first(), end: row.backlog.full.end, commit_rate };
        let segments: Vec<_> =
            self.ctx.meta.state_for(key.topic).segments_of(id).map(|(_, segment)| segment).collect();
        let retention = self.unread_retention(key.topic);
        let retention_headroom_ms = (records > 0)
            .then(|| {
                retention_headroom::retention_headroom_ms(
                    segments.iter().copied(),
                    reader,
                    retention,
                    self.ctx.wall,
                )
            })
            .flatten();
        RangeLag {
            range: row.backlog.range.0,
            records,
            exact: row.is_exact(),
            oldest_ms: row.oldest.map(|at| self.ctx.wall.0.saturating_sub(at.0)),
            retention_headroom_ms,
        }
    }
}
