//! Finds the cursor for a timestamp, like Kafka's `offsetsForTimes`.
//!
//! Append times never decrease along a key's chain of ranges. The search therefore skips entire segments and
//! ranges by their seal times and queries only the segment that contains the timestamp. Segments that a wrong
//! clock dated in the future are skipped by the opening times of their successors.
//!
//! It sends one replica request at a time. For a range with a remote primary, it first fetches the high
//! watermark.

use std::collections::BTreeMap;

use bytes::Bytes;
use metadata::vnode::Segment;
use storage::store;
use types::cursor::{Cursor, SpanPosition};
use types::{NodeId, Offset, RangeId, SegmentId, TopicId, WallTime, limits};
use wire::Reason;

use crate::api::action::{LogEvent, Reply};
use crate::api::event::RequestId;
use crate::auth::{Operation, Role, Session};
use crate::node::{Node, StoreWaiter};
use crate::read::positions;
use crate::read::reader::Location;
use crate::replica::{ReplicaResponse, storage_error};

/// A timestamp lookup in progress.
#[derive(Debug)]
pub(crate) struct Seek {
    topic: TopicId,
    at: WallTime,
    /// Final positions.
    found: Vec<SpanPosition>,
    /// Positions from which the search must continue.
    pending: Vec<SpanPosition>,
    /// The search must see every record acknowledged before this ticket was issued.
    ticket: u64,
    /// Replicas that have failed the current request.
    tried: Vec<NodeId>,
}

pub(crate) type Seeks = BTreeMap<RequestId, Seek>;

/// The next step for one position.
enum SeekStep {
    Found(SpanPosition),
    /// The timestamp may be in this segment.
    QueryReplica(SpanPosition, SegmentId),
    /// The range's high watermark must be fetched from its primary first.
    AwaitWatermark(SpanPosition, RangeId),
    /// All of the range's records are older. Continue in its children.
    Descend(Vec<SpanPosition>),
}

impl Node {
    /// Replies with a cursor at the first record appended at or after `at_ms`.
    pub(crate) fn seek_time(&mut self, id: RequestId, session: &Session, topic: Option<&Bytes>, at_ms: u64) {
        let name = topic.map(|topic| &topic[..]).unwrap_or_default();
        if !self.is_authorized(session, Operation::Consume, name) && !self.has_role(session, Role::Operator) {
            return self.ctx.reply(id, Reply::Failed(Reason::PermissionDenied));
        }
        let Some(topic) = topic.and_then(|name| self.topic(name)) else {
            return self.ctx.reply(id, Reply::Failed(Reason::NoSuchTopic));
        };
        // Any seek but one to the beginning may stop at the end of a range.
        if at_ms > 0 && self.must_confirm_end() {
            return self.seek_after_barrier(id, topic, at_ms);
        }
        self.start_seek(id, topic, at_ms);
    }

    pub(super) fn start_seek(&mut self, id: RequestId, topic: TopicId, at_ms: u64) {
        if self.ctx.meta.state_for(topic).topic(topic).is_none() {
            return self.ctx.reply(id, Reply::Failed(Reason::NoSuchTopic));
        }
        let full_span = self.ctx.meta.state_for(topic).full_span_of(topic);
        let beginning = positions::resolve(&[], &[], full_span.as_slice());
        let (at, ticket) = (WallTime(at_ms), self.watermarks.next_ticket());
        let mut seek = Seek { topic, at, found: Vec::new(), pending: Vec::new(), ticket, tried: Vec::new() };
        match at_ms {
            0 => seek.found = beginning,
            u64::MAX => seek.pending = self.leaf_positions(topic),
            _ => seek.pending = beginning,
        }
        self.continue_seek(id, seek);
    }

    /// One position for each range that has no children.
    fn leaf_positions(&self, topic: TopicId) -> Vec<SpanPosition> {
        let leaves = self.ctx.meta.state_for(topic).leaf_ranges_of(topic);
        leaves
            .map(|(id, range)| SpanPosition { range: id.seq, span: range.span, next: Offset::ZERO })
            .collect()
    }

    fn continue_seek(&mut self, id: RequestId, mut seek: Seek) {
        while let Some(position) = seek.pending.pop() {
            match self.seek_step(&seek, position) {
                SeekStep::Found(position) => seek.found.push(position),
                SeekStep::Descend(positions) => seek.pending.extend(positions),
                SeekStep::QueryReplica(position, segment) => {
                    let local = self.ctx.config.node;
                    let node = self.next_read_replica(segment, position.next, &[]).unwrap_or(local);
                    seek.pending.push(position);
                    return self.send_seek(id, seek, node, segment);
                }
                SeekStep::AwaitWatermark(position, range) => {
                    seek.pending.push(position);
                    if !self.await_watermark_for_seek(id, range) {
                        return self.ctx.reply(id, Reply::Failed(Reason::Unavailable));
                    }
                    self.seeks.insert(id, seek);
                    return;
                }
            }
        }
        let mut positions = seek.found;
        positions.sort_unstable_by_key(|position| position.span.start());
        let positions = positions::coalesce(positions);
        let reply = if positions.len() <= limits::CURSOR_POSITIONS_MAX {
            Reply::Cursor(Cursor { topic: seek.topic, member: None, positions }.encode())
        } else {
            Reply::Failed(Reason::InternalError)
        };
        self.ctx.reply(id, reply);
    }

    fn send_seek(&mut self, id: RequestId, seek: Seek, node: NodeId, segment: SegmentId) {
        let at = seek.at;
        self.seeks.insert(id, seek);
        self.request_replica(
            node,
            StoreWaiter::Seek { id, segment },
            store::Request::SeekTime { segment, at },
        );
    }

    /// Resumes or fails a seek that was waiting for a high watermark.
    pub(crate) fn on_seek_watermark(&mut self, id: RequestId, succeeded: bool) {
        let Some(seek) = self.seeks.remove(&id) else { return };
        if succeeded {
            self.continue_seek(id, seek);
        } else {
            self.ctx.reply(id, Reply::Failed(Reason::Unavailable));
        }
    }

    fn seek_step(&self, seek: &Seek, position: SpanPosition) -> SeekStep {
        let vnode = self.ctx.meta.state_for(seek.topic);
        let range = RangeId { topic: seek.topic, seq: position.range };
        if self.is_watermark_stale(range, seek.ticket) {
            return SeekStep::AwaitWatermark(position, range);
        }
        // Do not report the end of a range while its high watermark is unknown.
        let active = vnode.active_segment(range).map(|(_, active)| active.start.max(position.next));
        if active.is_some_and(|from| self.locate(range, from) == Location::Unknown) {
            return SeekStep::AwaitWatermark(position, range);
        }
        if seek.at == WallTime(u64::MAX) {
            return SeekStep::Found(SpanPosition { next: self.readable_end(range), ..position });
        }
        // Skip empty segments, whose replicas may never have been created.
        let has_records = |segment: &Segment| {
            let from = position.next.max(segment.start);
            segment.end().map_or_else(|| self.locate(range, from) != Location::End, |end| end > from)
        };
        // A segment's seal time is at least its last append time.
        let candidate = vnode.segments_of(range).find(|(id, segment)| {
            has_records(segment)
                && segment.sealed_at().is_none_or(|sealed| sealed >= seek.at)
                && !self.ended_before(*id, segment, seek.at)
        });
        if let Some((segment, entry)) = candidate {
            if !entry.is_active() && self.are_replicas_removed(entry) {
                // Stop before the lost segment, so that the reader learns of it.
                return SeekStep::Found(SpanPosition { next: position.next.max(entry.start), ..position });
            }
            return SeekStep::QueryReplica(
                SpanPosition { next: position.next.max(entry.start), ..position },
                segment,
            );
        }
        let end = SpanPosition { next: self.readable_end(range), ..position };
        let mut children = vec![end];
        // Each parent of a merge continues independently. Both find the same offset in the child.
        match positions::advance_to_children(vnode, seek.topic, &mut children, 0, |_| true) {
            Some(_) => SeekStep::Descend(children),
            None => SeekStep::Found(end),
        }
    }

    /// Continues the seek, or retries a failed request on the next replica.
    pub(crate) fn on_seek_reply(
        &mut self,
        node: NodeId,
        id: RequestId,
        segment: SegmentId,
        response: ReplicaResponse,
    ) {
        let error = match response.into_store_reply() {
            store::Reply::OffsetForTime(offset) => return self.on_seek_result(id, segment, Ok(offset)),
            store::Reply::Failed(error) => error,
            reply @ (store::Reply::Created
            | store::Reply::Appended { .. }
            | store::Reply::Read(_)
            | store::Reply::Fenced(_)
            | store::Reply::Sealed(_)
            | store::Reply::Rebuilt(_)
            | store::Reply::Quarantined
            | store::Reply::Verified(_)
            | store::Reply::Deleted
            | store::Reply::Inspected(_)) => storage_error(format!("unexpected reply to a seek: {reply:?}")),
        };
        let Some(mut seek) = self.seeks.remove(&id) else { return };
        seek.tried.push(node);
        let from = seek.pending.last().map_or(Offset::ZERO, |position| position.next);
        match self.next_read_replica(segment, from, &seek.tried) {
            Some(next) => self.send_seek(id, seek, next, segment),
            None => {
                self.seeks.insert(id, seek);
                self.on_seek_result(id, segment, Err(error));
            }
        }
    }

    fn on_seek_result(&mut self, id: RequestId, segment: SegmentId, result: Result<Offset, store::Error>) {
        let Some(mut seek) = self.seeks.remove(&id) else { return };
        seek.tried.clear();
        let Some(position) = seek.pending.pop() else { return };
        let offset = match result {
            Ok(offset) => offset,
            // The segment was sealed empty and deleted, or its topic was deleted. Search again without it.
            Err(store::Error::NoSuchSegment) if !self.ctx.meta.contains_segment(segment) => {
                seek.pending.push(position);
                return self.continue_seek(id, seek);
            }
            // This is backpressure, not a storage failure.
            Err(store::Error::Overloaded) => return self.ctx.reply(id, Reply::Failed(Reason::Overloaded)),
            Err(error) => {
                let (offset, detail) = (position.next, error.to_string());
                self.ctx.log(LogEvent::ReadFailed { segment, offset, detail });
                return self.ctx.reply(id, Reply::Failed(Reason::Storage));
            }
        };
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let end = entry.and_then(Segment::end);
        // The end of the active segment is a valid result, because future appends will be later.
        match end {
            Some(end) if offset >= end => seek.pending.push(SpanPosition { next: end, ..position }),
            Some(_) => seek.found.push(SpanPosition { next: offset, ..position }),
            // Clamp to the high watermark. Records beyond it may never commit.
            None => {
                let next = self
                    .high_watermark(segment.range)
                    .map_or(offset, |end| offset.min(end))
                    .max(position.next);
                seek.found.push(SpanPosition { next, ..position });
            }
        }
        self.continue_seek(id, seek);
    }
}
