//! Tracks the high watermarks of active segments whose primary is another node. `publisher` is the primary's
//! side.
//!
//! There are two kinds of request. A *query* awaits no new records, and serves readers that must see
//! everything acknowledged before they arrived. A *poll* returns when the watermark advances and serves long
//! polls and streams.
//!
//! - A segment's cached watermark never decreases.
//! - Each range has at most one query and one poll in flight. A poll is sent only when a reader reaches the
//!   end, so a range without readers causes no traffic.
//! - An unavailable range is retried shortly and is never treated as fully read.
//! - A primary *disputes* a segment if it does not serve it as the active one. Either node's metadata lags, or
//!   a seal is in progress. That is part of every roll and planned move, so no request fails for it at once.

pub(crate) mod locate;
pub(crate) mod publisher;
pub(crate) mod stable;

use std::time::Duration;

use peer::Message;
use peer::message::primary::{WatermarkReply, WatermarkRequest};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, Offset, RangeId, SegmentId, TopicId, limits};

use crate::api::event::RpcId;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::awaited::Waiter;
use crate::runtime::tags::read::{ReadRpc, ReadTag, ReadTimer};

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the primary holds a poll.
const POLL_WAIT_MS: u32 = 20_000;
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff before readers retry an unavailable range.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The first backoff if a primary does not know its new segment yet. It doubles up to [`RETRY_AFTER`].
const NEW_SEGMENT_RETRY_AFTER: Duration = Duration::from_millis(5);

/// The high watermarks of remote ranges that have local readers.
#[derive(Debug, Default)]
pub(crate) struct Watermarks {
    ranges: SortedMap<RangeId, RangeWatermark>,
    /// Ranges that could not be read, with their retry times.
    unavailable: SortedMap<RangeId, Instant>,
    /// The last freshness ticket issued.
    ticket: u64,
}

/// The cached watermark and in-flight requests for one range.
#[derive(Debug)]
struct RangeWatermark {
    segment: SegmentId,
    cached: Option<Cached>,
    reported: Option<Box<stable::Reported>>,
    query: Option<RpcId>,
    poll: Option<RpcId>,
    retry_after: Duration,
    waiters: Vec<WatermarkWaiter>,
}

/// What the primary's replies have shown so far.
#[derive(Clone, Copy, Debug)]
struct Cached {
    /// Exclusive.
    end: Offset,
    /// The last ticket that was issued before an answered query was sent.
    fresh_for: u64,
}

impl RangeWatermark {
    fn end(&self) -> Option<Offset> {
        self.cached.map(|cached| cached.end)
    }

    /// Returns the watermark that a reply carries, and keeps what it says about transactions.
    fn take_in(&mut self, reply: Option<&Message>) -> Option<Offset> {
        match reply? {
            Message::WatermarkReply(WatermarkReply::Committed { end }) => Some(*end),
            Message::WatermarkReply(WatermarkReply::Transactional { end, oldest, aborted }) => {
                // A query and a poll can overtake each other.
                if self.end().is_none_or(|known| known <= *end) {
                    let reported = self.reported.get_or_insert_default();
                    reported.oldest = *oldest;
                    for abort in aborted {
                        reported.aborts.insert(*abort);
                    }
                }
                Some(*end)
            }
            _ => None,
        }
    }
}

/// Something that waits for a query.
#[derive(Clone, Copy, Debug)]
pub(super) enum WatermarkWaiter {
    Read(ReadTag),
    Search(ReadTag),
    Refresh(ReadTag),
}

/// What a change of a range's watermark releases.
#[derive(Debug)]
pub(super) struct Release {
    pub(super) waiters: Vec<WatermarkWaiter>,
    pub(super) succeeded: bool,
    /// Whether the request failed because the primary disputes the segment.
    pub(super) is_disputed: bool,
    pub(super) wakes_polls: bool,
}

impl Watermarks {
    /// Issues a ticket for a reader that must see everything acknowledged so far. Only a watermark requested
    /// afterwards is fresh enough for it.
    pub(crate) fn next_ticket(&mut self) -> u64 {
        self.ticket += 1;
        self.ticket
    }

    /// The cached high watermark of a remote segment, exclusive.
    pub(crate) fn end_of(&self, segment: SegmentId) -> Option<Offset> {
        let watermark = self.ranges.get(&segment.range).filter(|watermark| watermark.segment == segment)?;
        watermark.end()
    }

    /// Whether the cached watermark was requested after `ticket` was issued.
    pub(crate) fn is_fresh_for(&self, segment: SegmentId, ticket: u64) -> bool {
        let watermark = self.ranges.get(&segment.range).filter(|watermark| watermark.segment == segment);
        watermark.and_then(|watermark| watermark.cached).is_some_and(|cached| cached.fresh_for >= ticket)
    }

    /// The topic's ranges that were unavailable on the last attempt.
    pub(crate) fn unreadable(&self, topic: TopicId) -> impl Iterator<Item = RangeId> {
        self.unavailable.keys().copied().filter(move |range| range.topic == topic)
    }

    /// Whether the range has a remote primary whose watermark was not queried since `ticket` was issued.
    pub(super) fn is_watermark_stale(&self, ctx: &Context, range: RangeId, ticket: u64) -> bool {
        let remote = remote_active_segment(ctx, range);
        remote.is_some_and(|(segment, _)| !self.is_fresh_for(segment, ticket))
    }

    /// Queries the range's watermark for `waiter`. Returns `false` if the primary cannot be queried.
    pub(super) fn await_watermark(
        &mut self,
        ctx: &mut Context,
        range: RangeId,
        waiter: WatermarkWaiter,
    ) -> bool {
        let Some(segment) = self.query_watermark(ctx, range) else { return false };
        self.entry_mut(segment).waiters.push(waiter);
        true
    }

    /// Sends a query unless one is in flight. Returns `None` if the range has no reachable remote primary.
    pub(super) fn query_watermark(&mut self, ctx: &mut Context, range: RangeId) -> Option<SegmentId> {
        let (segment, primary) = remote_active_segment(ctx, range)?;
        if !ctx.rt.liveness.is_up(primary) {
            ctx.await_failover(range, Waiter::Consumer);
            return None;
        }
        let tag = ReadRpc { segment, ticket: self.ticket };
        let watermark = self.entry_mut(segment);
        if watermark.query.is_none() {
            let known_end = watermark.end().unwrap_or(Offset::ZERO);
            let message = Message::Watermark(WatermarkRequest { segment, known_end, wait_ms: 0 });
            watermark.query = Some(ctx.rt.call(primary, tag, message, QUERY_TIMEOUT));
        }
        Some(segment)
    }

    /// Long-polls the primary after a waiting reader has reached the cached watermark.
    pub(super) fn poll_watermark(&mut self, ctx: &mut Context, range: RangeId) {
        let Some((segment, primary)) = remote_active_segment(ctx, range) else { return };
        let tag = ReadRpc { segment, ticket: self.ticket };
        let watermark = self.entry_mut(segment);
        if watermark.poll.is_some() {
            return;
        }
        let Some(known_end) = watermark.end() else { return };
        if !ctx.rt.liveness.is_up(primary) {
            ctx.await_failover(range, Waiter::Consumer);
            return self.mark_range_unavailable(ctx, range);
        }
        let message = Message::Watermark(WatermarkRequest { segment, known_end, wait_ms: POLL_WAIT_MS });
        watermark.poll = Some(ctx.rt.call(primary, tag, message, POLL_TIMEOUT));
    }

    /// Schedules a retry for the readers of a range that cannot be read now.
    pub(super) fn mark_range_unavailable(&mut self, ctx: &mut Context, range: RangeId) {
        let at = *self.unavailable.entry(range).or_insert(ctx.rt.now.plus(RETRY_AFTER));
        ctx.rt.timers.set_earliest(ReadTimer::RetryRanges, at);
    }

    /// Updates the watermark. Returns `None` if the RPC is no longer awaited.
    pub(super) fn on_watermark_response(
        &mut self,
        ctx: &mut Context,
        rpc: RpcId,
        ReadRpc { segment, ticket }: ReadRpc,
        reply: Option<&Message>,
    ) -> Option<Release> {
        let watermark = self.ranges.get_mut(&segment.range)?;
        let is_query = watermark.query == Some(rpc);
        let is_poll = watermark.poll == Some(rpc);
        if !is_query && !is_poll {
            probe!("read: a watermark reply is for a replaced segment");
            return None;
        }
        assert_eq!(watermark.segment, segment, "a new segment forgets the requests for the last one");
        let end = watermark.take_in(reply);
        let before = watermark.cached;
        if let Some(end) = end {
            probe!("read: a watermark reply predates a waiting reader", is_query && ticket < self.ticket);
            // Only the reply to a query is sure to cover every acknowledged record.
            let fresh_for = if is_query { ticket } else { 0 };
            let known = before.unwrap_or(Cached { end, fresh_for });
            let cached = Cached { end: known.end.max(end), fresh_for: known.fresh_for.max(fresh_for) };
            assert!(cached.end >= known.end, "a segment's cached watermark never decreases");
            if cached.fresh_for > before.map_or(0, |before| before.fresh_for) {
                assert!(is_query, "only a query makes a watermark fresh");
                assert_eq!(cached.fresh_for, ticket, "a reply is as fresh as its request");
            }
            watermark.cached = Some(cached);
        }
        let advanced = watermark.end() != before.map(|cached| cached.end);
        let waiters = if is_query {
            watermark.query = None;
            std::mem::take(&mut watermark.waiters)
        } else {
            watermark.poll = None;
            Vec::new()
        };
        let is_disputed = matches!(
            reply,
            Some(Message::WatermarkReply(WatermarkReply::NotPrimary { .. } | WatermarkReply::Sealed))
        );
        // This node can apply a registration before the primary does, and no event says when that has followed.
        if before.is_none() && is_disputed {
            self.unavailable.entry(segment.range).or_insert(ctx.rt.now.plus(watermark.retry_after));
            watermark.retry_after = RETRY_AFTER.min(2 * watermark.retry_after);
        }
        if end.is_none() {
            self.mark_range_unavailable(ctx, segment.range);
        }
        Some(Release {
            waiters,
            succeeded: end.is_some(),
            is_disputed,
            wakes_polls: end.is_some() && (is_poll || advanced),
        })
    }

    pub(super) fn ranges_of(&self, topic: types::TopicId) -> Vec<RangeId> {
        self.ranges.range(crate::write::topic_ranges(topic)).map(|(id, _)| *id).collect()
    }

    /// Discards the cached watermark if the range's active segment has changed.
    pub(super) fn on_active_segment_changed(&mut self, ctx: &Context, range: RangeId) -> Release {
        let active = remote_active_segment(ctx, range).map(|(segment, _)| segment);
        let outdated = self.ranges.get(&range).is_some_and(|watermark| active != Some(watermark.segment));
        self.unavailable.remove(&range);
        let removed = if outdated { self.ranges.remove(&range) } else { None };
        let waiters = removed.map(|watermark| watermark.waiters).unwrap_or_default();
        // Even without an active segment: one batch of entries may both register and seal it.
        Release { waiters, succeeded: true, is_disputed: false, wakes_polls: true }
    }

    pub(super) fn is_querying(&self, range: RangeId) -> bool {
        self.ranges.get(&range).is_some_and(|watermark| watermark.query.is_some())
    }

    pub(super) fn is_polling(&self, range: RangeId) -> bool {
        self.ranges.get(&range).is_some_and(|watermark| watermark.poll.is_some())
    }

    pub(super) fn is_backing_off(&self, range: RangeId) -> bool {
        self.unavailable.contains_key(&range)
    }

    pub(super) fn tracked_ranges(&self) -> SortedSet<RangeId> {
        self.ranges.keys().chain(self.unavailable.keys()).copied().collect()
    }

    /// Cancels the backoffs after an event that may make ranges readable again.
    pub(super) fn retry_soon(&mut self, ctx: &mut Context) {
        for at in self.unavailable.values_mut() {
            *at = ctx.rt.now;
        }
        ctx.rt.timers.set_earliest(ReadTimer::RetryRanges, ctx.rt.now);
    }

    /// Returns a bounded number of the unavailable ranges whose backoff has ended.
    pub(super) fn take_due_retries(&mut self, ctx: &mut Context) -> Vec<RangeId> {
        let due = self.unavailable.iter().filter(|(_, at)| **at <= ctx.rt.now);
        let due: Vec<_> = due.map(|(range, _)| *range).take(limits::UNREADABLE_RETRIES_MAX).collect();
        self.unavailable.retain(|range, _| due.binary_search(range).is_err());
        if let Some(at) = self.unavailable.values().min() {
            ctx.rt.timers.set(ReadTimer::RetryRanges, *at);
        }
        due
    }

    fn entry_mut(&mut self, segment: SegmentId) -> &mut RangeWatermark {
        let new = |waiters| RangeWatermark {
            segment,
            cached: None,
            reported: None,
            query: None,
            poll: None,
            retry_after: NEW_SEGMENT_RETRY_AFTER,
            waiters,
        };
        let watermark = self.ranges.entry(segment.range).or_insert_with(|| new(Vec::new()));
        if watermark.segment != segment {
            // Carry the waiters over to the new segment. They locate their offset again when resumed.
            *watermark = new(std::mem::take(&mut watermark.waiters));
        }
        watermark
    }
}

/// The range's active segment and its primary, if the primary is another node.
fn remote_active_segment(ctx: &Context, range: RangeId) -> Option<(SegmentId, NodeId)> {
    let (segment, entry) = ctx.meta.state_for(range.topic).active_segment(range)?;
    let primary = entry.replicas.first().copied()?;
    (primary != ctx.rt.config.node).then_some((segment, primary))
}
