//! Publishes the high watermarks of local primaries to peers.
//!
//! - A published watermark never exceeds what a quorum has fsynced, and every poll gets one response.
//! - The number of pending polls is bounded across all peers. Further polls are rejected as overloaded.

use std::time::Duration;

use peer::Message;
use peer::message::primary::{WatermarkReply, WatermarkRequest};
use types::collections::SortedMap;
use types::{Instant, NodeId, Offset, RangeId, SegmentId, limits};

use crate::api::event::CallId;
use crate::context::Context;
use crate::probe::probe;
use crate::read::end_check::WATERMARK_WAIT;
use crate::runtime::tags::read::ReadTimer;
use crate::write::Writer;

/// Upper limit on the wait time that a peer may request.
const WAIT_MS_MAX: u32 = 30_000;

/// Peers' polls that are waiting for a watermark to advance.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    by_range: SortedMap<RangeId, Vec<Subscriber>>,
    count: usize,
}

#[derive(Clone, Copy, Debug)]
struct Subscriber {
    node: NodeId,
    call: CallId,
    segment: SegmentId,
    known: Offset,
    /// The peer has the aborts below this offset.
    known_end: Offset,
    deadline: Instant,
    /// A query that waits for the local fsync of acknowledged records.
    is_query: bool,
}

impl Publisher {
    fn take(&mut self, range: Option<RangeId>, predicate: impl Fn(&Subscriber) -> bool) -> Vec<Subscriber> {
        let mut taken = Vec::new();
        let ranges: Vec<RangeId> = match range {
            Some(range) => vec![range],
            None => self.by_range.keys().copied().collect(),
        };
        for range in ranges {
            let Some(subscribers) = self.by_range.get_mut(&range) else { continue };
            taken.extend(subscribers.extract_if(.., |subscriber| predicate(subscriber)));
            if subscribers.is_empty() {
                self.by_range.remove(&range);
            }
        }
        self.count -= taken.len();
        taken
    }

    pub(crate) fn check_invariants(&self) {
        let mut count = 0;
        for (range, subscribers) in &self.by_range {
            assert!(!subscribers.is_empty(), "a range without polls has no entry");
            assert!(
                subscribers.iter().all(|poll| poll.segment.range == *range),
                "a poll is filed under its range"
            );
            count += subscribers.len();
        }
        assert_eq!(self.count, count, "every pending poll is counted once");
        assert!(count <= limits::WATERMARK_SUBSCRIBERS_MAX, "the number of pending polls is bounded");
    }

    /// Drops the polls of a disconnected peer.
    pub(crate) fn remove_node(&mut self, node: NodeId) {
        self.take(None, |subscriber| subscriber.node == node);
    }

    /// Responds to a peer's watermark request, or holds it until the watermark advances.
    pub(crate) fn on_watermark_request(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        node: NodeId,
        call: CallId,
        request: WatermarkRequest,
    ) {
        let WatermarkRequest { segment, known_end, wait_ms } = request;
        let is_query = wait_ms == 0;
        let (known, wait) = match writer.unpublished(segment.range).filter(|_| is_query) {
            Some(offsets) => (Offset(offsets.end.0 - 1), WATERMARK_WAIT),
            None => (known_end, Duration::from_millis(u64::from(wait_ms.min(WAIT_MS_MAX)))),
        };
        let reply = match watermark_reply(ctx, writer, segment) {
            WatermarkReply::Committed { end } if end <= known && !wait.is_zero() => {
                if self.count < limits::WATERMARK_SUBSCRIBERS_MAX {
                    let deadline = ctx.rt.now.plus(wait);
                    probe!("read: a watermark query waits for the primary's fsync", is_query);
                    let subscriber = Subscriber { node, call, segment, known, known_end, deadline, is_query };
                    self.by_range.entry(segment.range).or_default().push(subscriber);
                    self.count += 1;
                    return ctx.rt.timers.set_earliest(ReadTimer::PeerPolls, deadline);
                }
                WatermarkReply::Overloaded
            }
            reply => reply,
        };
        ctx.rt.respond(node, call, with_transactions(writer, segment, known_end, reply));
    }

    /// Responds to the range's polls if the watermark advanced or the segment changed.
    pub(crate) fn publish_watermark(&mut self, ctx: &mut Context, writer: &Writer, range: RangeId) {
        let Some(subscribers) = self.by_range.get(&range) else { return };
        // A leftover poll of a sealed segment must not release a query that waits on the next one.
        let segments = subscribers.iter().map(|subscriber| subscriber.segment);
        let replies: SortedMap<_, _> =
            segments.map(|segment| (segment, watermark_reply(ctx, writer, segment))).collect();
        let has_update = |subscriber: &Subscriber| match replies[&subscriber.segment] {
            WatermarkReply::Committed { end } => end > subscriber.known,
            _ => true,
        };
        for Subscriber { node, call, segment, known_end, .. } in self.take(Some(range), has_update) {
            let reply = replies[&segment].clone();
            ctx.rt.respond(node, call, with_transactions(writer, segment, known_end, reply));
        }
    }

    /// Responds to expired polls with the current watermark.
    pub(crate) fn expire_watermark_polls(&mut self, ctx: &mut Context, writer: &Writer) {
        let due = self.take(None, |subscriber| subscriber.deadline <= ctx.rt.now);
        if let Some(at) = self.by_range.values().flatten().map(|subscriber| subscriber.deadline).min() {
            ctx.rt.timers.set(ReadTimer::PeerPolls, at);
        }
        for Subscriber { node, call, segment, known_end, is_query, .. } in due {
            let reply =
                if is_query { WatermarkReply::Overloaded } else { watermark_reply(ctx, writer, segment) };
            ctx.rt.respond(node, call, with_transactions(writer, segment, known_end, reply));
        }
    }
}

fn watermark_reply(ctx: &Context, writer: &Writer, segment: SegmentId) -> WatermarkReply {
    let unknown = WatermarkReply::NotPrimary { hint: None };
    if !ctx.serves_topic(segment.range.topic) {
        return unknown;
    }
    let vnode = ctx.meta.state_for(segment.range.topic);
    let Some(entry) = vnode.segment(segment) else { return unknown };
    if !entry.is_active() {
        return WatermarkReply::Sealed;
    }
    let hint = entry.replicas.first().copied();
    if hint != Some(ctx.rt.config.node) {
        return WatermarkReply::NotPrimary { hint };
    }
    let is_tracked =
        || writer.range(segment.range).is_some_and(|primary| primary.transactions.covers(segment));
    match writer.committed_end(segment.range) {
        Some(end) if end > entry.start && vnode.ledger(segment.range).is_some() && !is_tracked() => {
            WatermarkReply::Sealed
        }
        Some(end) => WatermarkReply::Committed { end },
        // A previous process opened this segment, and it is being sealed.
        None => WatermarkReply::Sealed,
    }
}

fn with_transactions(
    writer: &Writer,
    segment: SegmentId,
    known_end: Offset,
    mut reply: WatermarkReply,
) -> Message {
    if let WatermarkReply::Committed { end } = reply
        && let Some(local) = writer.range(segment.range).map(|primary| &primary.transactions)
        && local.covers(segment)
        && let Some(aborts) = local.aborts()
    {
        let aborted = aborts.iter().filter(|abort| (known_end..end).contains(&abort.marker)).collect();
        reply = WatermarkReply::Transactional {
            end,
            oldest: local.open_at(end).min_by_key(|open| open.first),
            aborted,
        };
    }
    Message::WatermarkReply(reply)
}
