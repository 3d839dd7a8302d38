//! Publishes the high watermarks of local primaries to peers.
//!
//! - A published watermark never exceeds what a quorum has fsynced, and every poll gets one response.
//! - The number of pending polls is bounded across all peers. Further polls are rejected as overloaded.

use std::collections::BTreeMap;
use std::time::Duration;

use peer::Message;
use peer::message::primary::{WatermarkReply, WatermarkRequest};
use types::{Instant, NodeId, Offset, RangeId, SegmentId, limits};

use crate::api::action::Action;
use crate::api::event::CallId;
use crate::node::Node;
use crate::read::end_check::WATERMARK_WAIT;
use crate::write::range_writer::RangeWriter;

/// Upper limit on the wait time that a peer may request.
const WAIT_MS_MAX: u32 = 30_000;

/// Peers' polls that are waiting for a watermark to advance.
#[derive(Debug, Default)]
pub(crate) struct WatermarkSubscribers {
    by_range: BTreeMap<RangeId, Vec<Subscriber>>,
    count: usize,
    /// A lower bound on the earliest deadline.
    due_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Subscriber {
    node: NodeId,
    call: CallId,
    segment: SegmentId,
    known: Offset,
    deadline: Instant,
    /// A query that waits for the local fsync of acknowledged records.
    is_query: bool,
}

impl WatermarkSubscribers {
    fn insert(&mut self, subscriber: Subscriber) -> bool {
        if self.count >= limits::WATERMARK_SUBSCRIBERS_MAX {
            return false;
        }
        self.count += 1;
        self.due_at = Some(self.due_at.map_or(subscriber.deadline, |at| at.min(subscriber.deadline)));
        self.by_range.entry(subscriber.segment.range).or_default().push(subscriber);
        true
    }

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

    /// Drops the polls of a disconnected peer.
    pub(crate) fn remove_node(&mut self, node: NodeId) {
        self.take(None, |subscriber| subscriber.node == node);
    }

    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.due_at
    }

    fn take_due(&mut self, now: Instant) -> Vec<Subscriber> {
        if self.due_at.is_none_or(|at| at > now) {
            return Vec::new();
        }
        let due = self.take(None, |subscriber| subscriber.deadline <= now);
        self.due_at = self.by_range.values().flatten().map(|subscriber| subscriber.deadline).min();
        due
    }
}

impl Node {
    /// Responds to a peer's watermark request, or holds it until the watermark advances.
    pub(crate) fn on_watermark_request(&mut self, node: NodeId, call: CallId, request: WatermarkRequest) {
        let WatermarkRequest { segment, known_end, wait_ms } = request;
        let is_query = wait_ms == 0;
        let (known, wait) = match self.unpublished(segment.range).filter(|_| is_query) {
            Some(offsets) => (Offset(offsets.end.0 - 1), WATERMARK_WAIT),
            None => (known_end, Duration::from_millis(u64::from(wait_ms.min(WAIT_MS_MAX)))),
        };
        let reply = match self.watermark_reply(segment) {
            WatermarkReply::Committed { end } if end <= known && !wait.is_zero() => {
                let deadline = self.ctx.now.plus(wait);
                let subscriber = Subscriber { node, call, segment, known, deadline, is_query };
                let inserted = self.watermark_subscribers.insert(subscriber);
                (!inserted).then_some(WatermarkReply::Overloaded)
            }
            reply @ (WatermarkReply::Committed { .. }
            | WatermarkReply::Sealed
            | WatermarkReply::NotPrimary { .. }
            | WatermarkReply::Overloaded) => Some(reply),
        };
        if let Some(reply) = reply {
            self.send_watermark(node, call, reply);
        }
    }

    /// Offsets that were acknowledged on the followers' fsyncs, and that the local primary cannot read yet.
    pub(crate) fn unpublished(&self, range: RangeId) -> Option<std::ops::Range<Offset>> {
        let writer = self.ranges.get(&range)?;
        let offsets = writer.committed_end()?..writer.replica_set.as_ref()?.primary.committed()?;
        (!offsets.is_empty()).then_some(offsets)
    }

    fn watermark_reply(&self, segment: SegmentId) -> WatermarkReply {
        let unknown = WatermarkReply::NotPrimary { hint: None };
        if !self.serves_topic(segment.range.topic) {
            return unknown;
        }
        let vnode = self.ctx.meta.state_for(segment.range.topic);
        let Some(entry) = vnode.segment(segment) else { return unknown };
        if !entry.is_active() {
            return WatermarkReply::Sealed;
        }
        let hint = entry.replicas.first().copied();
        if hint != Some(self.ctx.config.node) {
            return WatermarkReply::NotPrimary { hint };
        }
        match self.ranges.get(&segment.range).and_then(RangeWriter::committed_end) {
            Some(end) => WatermarkReply::Committed { end },
            // A previous process opened this segment, and it is being sealed.
            None => WatermarkReply::Sealed,
        }
    }

    /// Responds to the range's polls if the watermark advanced or the segment changed.
    pub(crate) fn publish_watermark(&mut self, range: RangeId) {
        let Some(subscribers) = self.watermark_subscribers.by_range.get(&range) else { return };
        // A leftover poll of a sealed segment must not release a query that waits on the next one.
        let segments = subscribers.iter().map(|subscriber| subscriber.segment);
        let replies: BTreeMap<_, _> =
            segments.map(|segment| (segment, self.watermark_reply(segment))).collect();
        let has_update = |subscriber: &Subscriber| match replies[&subscriber.segment] {
            WatermarkReply::Committed { end } => end > subscriber.known,
            WatermarkReply::Sealed | WatermarkReply::NotPrimary { .. } | WatermarkReply::Overloaded => true,
        };
        for Subscriber { node, call, segment, .. } in self.watermark_subscribers.take(Some(range), has_update)
        {
            let reply = self.watermark_reply(segment);
            self.send_watermark(node, call, reply);
        }
    }

    /// Responds to expired polls with the current watermark.
    pub(super) fn expire_watermark_polls(&mut self) {
        let now = self.ctx.now;
        for Subscriber { node, call, segment, is_query, .. } in self.watermark_subscribers.take_due(now) {
            let reply = if is_query { WatermarkReply::Overloaded } else { self.watermark_reply(segment) };
            self.send_watermark(node, call, reply);
        }
    }

    fn send_watermark(&mut self, to: NodeId, call: CallId, reply: WatermarkReply) {
        self.ctx.out.push(Action::SendResponse { to, call, message: Message::WatermarkReply(reply) });
    }
}
