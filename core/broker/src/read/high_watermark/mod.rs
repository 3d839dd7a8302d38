//! Tracks the high watermarks of active segments whose primary is another node. `publisher` is the primary's
//! side.
//!
//! There are two kinds of request. A *query* awaits no new records, and serves readers that must see everything
//! acknowledged before they arrived. A *poll* returns when the watermark advances and serves long polls and
//! streams.
//!
//! - A segment's cached watermark never decreases.
//! - Each range has at most one query and one poll in flight. A poll is sent only when a reader reaches the
//!   end, so a range without readers causes no traffic.
//! - An unavailable range is retried shortly and is never treated as fully read.

mod publisher;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peer::Message;
use peer::message::primary::{WatermarkReply, WatermarkRequest};
use types::{Instant, NodeId, Offset, RangeId, SegmentId, TopicId, limits};

use crate::api::action::Action;
use crate::api::event::{RequestId, RpcId};
use crate::groups::lag;
use crate::node::Node;
use crate::read::reader::Reader;

pub(crate) use publisher::WatermarkSubscribers;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the primary holds a poll.
const POLL_WAIT_MS: u32 = 20_000;
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff before readers retry an unavailable range.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The high watermarks of remote ranges that have local readers.
#[derive(Debug, Default)]
pub(crate) struct RemoteWatermarks {
    ranges: BTreeMap<RangeId, RangeWatermark>,
    rpcs: BTreeMap<RpcId, PendingRpc>,
    /// Ranges that could not be read, with their retry times.
    unavailable: BTreeMap<RangeId, Instant>,
    /// The last freshness ticket issued.
    ticket: u64,
}

/// The cached watermark and in-flight requests for one range.
#[derive(Debug)]
struct RangeWatermark {
    segment: SegmentId,
    /// The exclusive watermark, and the last ticket issued before it was requested.
    end: Option<(Offset, u64)>,
    query: Option<RpcId>,
    poll: Option<RpcId>,
    /// Readers waiting for the query.
    readers: Vec<RequestId>,
    seekers: Vec<RequestId>,
}

#[derive(Clone, Copy, Debug)]
struct PendingRpc {
    to: NodeId,
    segment: SegmentId,
    ticket: u64,
}

impl RemoteWatermarks {
    /// Whether `rpc` is an outstanding watermark RPC.
    pub(crate) fn is_pending(&self, rpc: RpcId) -> bool {
        self.rpcs.contains_key(&rpc)
    }

    /// Issues a ticket for a reader that must see everything acknowledged so far. Only a watermark requested
    /// afterwards is fresh enough for it.
    pub(crate) fn next_ticket(&mut self) -> u64 {
        self.ticket += 1;
        self.ticket
    }

    /// The cached high watermark of a remote segment, exclusive.
    pub(crate) fn end_of(&self, segment: SegmentId) -> Option<Offset> {
        let watermark = self.ranges.get(&segment.range).filter(|watermark| watermark.segment == segment)?;
        watermark.end.map(|(end, _)| end)
    }

    /// Whether the cached watermark was requested after `ticket` was issued.
    pub(crate) fn is_fresh_for(&self, segment: SegmentId, ticket: u64) -> bool {
        let watermark = self.ranges.get(&segment.range).filter(|watermark| watermark.segment == segment);
        watermark.and_then(|watermark| watermark.end).is_some_and(|(_, fetched_at)| fetched_at >= ticket)
    }

    /// The topic's ranges that were unavailable on the last attempt.
    pub(crate) fn unreadable(&self, topic: TopicId) -> impl Iterator<Item = RangeId> {
        self.unavailable.keys().copied().filter(move |range| range.topic == topic)
    }

    pub(crate) fn next_retry(&self) -> Option<Instant> {
        self.unavailable.values().min().copied()
    }

    /// Cancels the backoffs after an event that may make ranges readable again.
    pub(crate) fn retry_soon(&mut self, now: Instant) {
        self.unavailable.values_mut().for_each(|at| *at = now);
    }

    fn entry_mut(&mut self, segment: SegmentId) -> &mut RangeWatermark {
        let new = || RangeWatermark {
            segment,
            end: None,
            query: None,
            poll: None,
            readers: Vec::new(),
            seekers: Vec::new(),
        };
        let watermark = self.ranges.entry(segment.range).or_insert_with(new);
        if watermark.segment != segment {
            // Carry the waiters over to the new segment. They locate their offset again when resumed.
            let (readers, seekers) =
                (std::mem::take(&mut watermark.readers), std::mem::take(&mut watermark.seekers));
            *watermark = RangeWatermark { readers, seekers, ..new() };
        }
        watermark
    }
}

impl Node {
    /// The range's active segment and its primary, if the primary is another node.
    pub(crate) fn remote_active_segment(&self, range: RangeId) -> Option<(SegmentId, NodeId)> {
        let (segment, entry) = self.ctx.meta.state_for(range.topic).active_segment(range)?;
        let primary = entry.replicas.first().copied()?;
        (primary != self.ctx.config.node).then_some((segment, primary))
    }

    /// Whether the range has a remote primary whose watermark was not queried since `ticket` was issued.
    pub(crate) fn is_watermark_stale(&self, range: RangeId, ticket: u64) -> bool {
        let remote = self.remote_active_segment(range);
        remote.is_some_and(|(segment, _)| !self.watermarks.is_fresh_for(segment, ticket))
    }

    /// Suspends a reader until the range's watermark arrives. Returns the reader if the primary cannot be
    /// queried.
    pub(crate) fn await_watermark(
        &mut self,
        id: RequestId,
        range: RangeId,
        reader: Reader,
    ) -> Option<Reader> {
        let Some(segment) = self.query_watermark(range) else { return Some(reader) };
        self.watermarks.entry_mut(segment).readers.push(id);
        self.reads.suspend(id, reader);
        None
    }

    /// Suspends a seek until the range's watermark arrives. Returns `false` if the primary cannot be queried.
    pub(crate) fn await_watermark_for_seek(&mut self, id: RequestId, range: RangeId) -> bool {
        let Some(segment) = self.query_watermark(range) else { return false };
        self.watermarks.entry_mut(segment).seekers.push(id);
        true
    }

    /// Sends a query unless one is in flight. Returns `None` if the range has no reachable remote primary.
    pub(crate) fn query_watermark(&mut self, range: RangeId) -> Option<SegmentId> {
        let (segment, primary) = self.remote_active_segment(range)?;
        if !self.ctx.liveness.is_up(primary) {
            return None;
        }
        let watermark = self.watermarks.entry_mut(segment);
        if watermark.query.is_none() {
            let known_end = watermark.end.map_or(Offset::ZERO, |(end, _)| end);
            let rpc = self.send_watermark_rpc(
                primary,
                WatermarkRequest { segment, known_end, wait_ms: 0 },
                QUERY_TIMEOUT,
            );
            self.watermarks.entry_mut(segment).query = Some(rpc);
        }
        Some(segment)
    }

    /// Long-polls the primary after a waiting reader has reached the cached watermark.
    pub(crate) fn poll_watermark(&mut self, range: RangeId) {
        let Some((segment, primary)) = self.remote_active_segment(range) else { return };
        let watermark = self.watermarks.entry_mut(segment);
        let Some((known_end, _)) = watermark.end.filter(|_| watermark.poll.is_none()) else { return };
        if !self.ctx.liveness.is_up(primary) {
            return self.mark_range_unavailable(range);
        }
        let rpc = self.send_watermark_rpc(
            primary,
            WatermarkRequest { segment, known_end, wait_ms: POLL_WAIT_MS },
            POLL_TIMEOUT,
        );
        self.watermarks.entry_mut(segment).poll = Some(rpc);
    }

    fn send_watermark_rpc(&mut self, to: NodeId, request: WatermarkRequest, timeout: Duration) -> RpcId {
        let rpc = self.ctx.meta.allocate_rpc_id();
        self.watermarks
            .rpcs
            .insert(rpc, PendingRpc { to, segment: request.segment, ticket: self.watermarks.ticket });
        self.ctx.out.push(Action::SendRequest { to, rpc, message: Message::Watermark(request), timeout });
        rpc
    }

    /// Schedules a retry for the readers of a range that cannot be read now.
    pub(crate) fn mark_range_unavailable(&mut self, range: RangeId) {
        let at = self.ctx.now.plus(RETRY_AFTER);
        self.watermarks.unavailable.entry(range).or_insert(at);
    }

    /// Updates the watermark and resumes its waiters. `reply` is `None` if the RPC failed.
    pub(crate) fn on_watermark_response(&mut self, rpc: RpcId, reply: Option<WatermarkReply>) {
        let Some(PendingRpc { segment, ticket, .. }) = self.watermarks.rpcs.remove(&rpc) else { return };
        let range = segment.range;
        let watermark =
            self.watermarks.ranges.get_mut(&range).filter(|watermark| watermark.segment == segment);
        let Some(watermark) = watermark else { return };
        let (is_query, is_poll) = (watermark.query == Some(rpc), watermark.poll == Some(rpc));
        if !is_query && !is_poll {
            return;
        }
        let end = match reply {
            Some(WatermarkReply::Committed { end }) => Some(end),
            Some(WatermarkReply::Sealed | WatermarkReply::NotPrimary { .. } | WatermarkReply::Overloaded)
            | None => None,
        };
        let before = watermark.end;
        if let Some(end) = end {
            // Only the reply to a query is sure to cover every acknowledged record.
            let ticket = if is_query { ticket } else { 0 };
            let (highest, fetched_at) = before.unwrap_or((end, ticket));
            watermark.end = Some((highest.max(end), fetched_at.max(ticket)));
        }
        let advanced = watermark.end.map(|(end, _)| end) != before.map(|(end, _)| end);
        let (mut readers, mut seekers) = (Vec::new(), Vec::new());
        if is_query {
            watermark.query = None;
            readers = std::mem::take(&mut watermark.readers);
            seekers = std::mem::take(&mut watermark.seekers);
        } else {
            watermark.poll = None;
        }
        if end.is_none() {
            self.mark_range_unavailable(range);
        }
        self.resume_watermark_waiters(range, end.is_some(), readers, seekers);
        if end.is_some() && (is_poll || advanced) {
            self.wake_range(range);
        }
    }

    /// Resumes the requests that were waiting for a query. If it failed, readers skip the range for now.
    fn resume_watermark_waiters(
        &mut self,
        range: RangeId,
        succeeded: bool,
        readers: Vec<RequestId>,
        seekers: Vec<RequestId>,
    ) {
        for id in readers {
            let Some(mut reader) = self.reads.resume(id) else { continue };
            if !succeeded {
                self.skip_unavailable_range(range, &mut reader);
            }
            self.continue_read(id, reader);
        }
        for id in seekers {
            match id.connection {
                lag::LAG_CONNECTION => self.on_lag_watermark(id.number, range, succeeded),
                _ => self.on_seek_watermark(id, succeeded),
            }
        }
    }

    fn wake_range(&mut self, range: RangeId) {
        if let Some(name) = self.topic_name(range.topic) {
            self.wake_readers(&name, Some(range));
        }
    }

    /// Discards the cached watermark if the range's active segment has changed, and wakes the readers.
    pub(crate) fn on_active_segment_changed(&mut self, range: RangeId) {
        let active = self.remote_active_segment(range).map(|(segment, _)| segment);
        let outdated =
            self.watermarks.ranges.get(&range).is_some_and(|watermark| active != Some(watermark.segment));
        let was_unavailable = self.watermarks.unavailable.remove(&range).is_some();
        if outdated && let Some(watermark) = self.watermarks.ranges.remove(&range) {
            let RangeWatermark { readers, seekers, .. } = watermark;
            self.resume_watermark_waiters(range, true, readers, seekers);
        }
        if outdated || was_unavailable || active.is_some() {
            self.wake_range(range);
        }
    }

    /// Releases all requests that are waiting for a deleted topic's watermarks.
    pub(crate) fn drop_topic_watermarks(&mut self, topic: TopicId) {
        let known = self.watermarks.ranges.keys().chain(self.watermarks.unavailable.keys());
        let known: BTreeSet<RangeId> = known.copied().filter(|range| range.topic == topic).collect();
        known.into_iter().for_each(|range| self.on_active_segment_changed(range));
    }

    /// Checks every tracked range for a change of its active segment.
    pub(crate) fn revalidate_watermarks(&mut self) {
        let known = self.watermarks.ranges.keys().chain(self.watermarks.unavailable.keys());
        let known: BTreeSet<RangeId> = known.copied().collect();
        known.into_iter().for_each(|range| self.on_active_segment_changed(range));
    }

    /// Fails the RPCs to `node` and drops its polls after its connection closed or was replaced.
    pub(crate) fn fail_watermark_rpcs(&mut self, node: NodeId) {
        let lost = self.watermarks.rpcs.iter().filter(|(_, pending)| pending.to == node);
        let lost: Vec<RpcId> = lost.map(|(rpc, _)| *rpc).collect();
        for rpc in lost {
            self.on_watermark_response(rpc, None);
        }
        self.watermark_subscribers.remove_node(node);
    }

    /// Retries unavailable ranges and responds to peers' expired polls.
    pub(crate) fn tick_watermarks(&mut self) {
        let now = self.ctx.now;
        let due = self
            .watermarks
            .unavailable
            .iter()
            .filter(|(_, at)| **at <= now)
            .take(limits::UNREADABLE_RETRIES_MAX);
        let due: Vec<RangeId> = due.map(|(range, _)| *range).collect();
        for range in due {
            self.watermarks.unavailable.remove(&range);
            self.wake_range(range);
        }
        self.expire_watermark_polls();
    }
}
