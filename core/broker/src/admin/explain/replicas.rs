//! Lists segments and inspects the health of their replicas.
//!
//! Nothing is repaired here, but a replica that fails verification is quarantined so that the repair loop
//! notices it.
//!
//! - Concurrent inspections, and the requests in flight for each, are bounded.
//! - Every replica request gets a reply or a failure, so an inspection always finishes.

use std::collections::VecDeque;

use bytes::Bytes;
use metadata::vnode::Segment;
use storage::store::{self, Damage, Extent, FailReason, Report, State};
use types::{NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};
use wire::Reason;
use wire::request::Depth;
use wire::response::{Explanation, ReplicaHealth, ReplicaInfo, SegmentInfo, SegmentPage};

use crate::api::action::Reply;
use crate::api::event::{ConnectionId, RequestId};
use crate::control::take_page;
use crate::node::{Node, StoreWaiter};
use crate::replica::ReplicaResponse;

const INSPECTIONS_MAX: usize = 8;
/// Maximum number of concurrent replica requests per inspection.
const REQUESTS_IN_FLIGHT_MAX: usize = 32;
/// Maximum page size when replicas are verified, so that the reply arrives in reasonable time.
const VERIFIED_MAX: u32 = 4;
/// Maximum length of one replica's detail text.
const DETAIL_BYTES_MAX: usize = 120;
/// Size of a page, excluding its segments.
const PAGE_OVERHEAD_BYTES: usize = 6 + 4 + 1;

/// An inspection of the replicas of one page of segments.
#[derive(Debug)]
pub(super) struct Inspection {
    id: RequestId,
    topic: TopicId,
    page: SegmentPage,
    /// The exclusive end that each segment's replicas should have reached, if known. Parallel to
    /// `page.segments`.
    expected_ends: Vec<Option<Offset>>,
    /// Replicas not yet queried.
    queue: VecDeque<ReplicaSlot>,
    in_flight: usize,
    depth: Depth,
    /// The explanation to attach the result to, for `explain range`.
    explanation: Option<Box<Explanation>>,
}

/// The index of one replica within a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaSlot {
    segment: usize,
    replica: usize,
}

impl Inspection {
    pub(super) fn belongs_to(&self, connection: ConnectionId) -> bool {
        self.id.connection == connection
    }

    fn segment(&self, slot: ReplicaSlot) -> Option<SegmentId> {
        let segment = self.page.segments.get(slot.segment)?;
        let range = RangeId { topic: self.topic, seq: RangeSeq(segment.range) };
        Some(SegmentId { range, seq: SegmentSeq(segment.segment) })
    }

    fn replica(&mut self, slot: ReplicaSlot) -> Option<&mut ReplicaInfo> {
        self.page.segments.get_mut(slot.segment)?.replicas.get_mut(slot.replica)
    }
}

impl Node {
    /// Lists a page of a topic's segments. Returns `None` if the reply is deferred while replicas are
    /// inspected.
    pub(crate) fn list_segments(
        &mut self,
        id: RequestId,
        topic: Option<&Bytes>,
        from: (u64, u64),
        max: u32,
        depth: Depth,
    ) -> Result<Option<Reply>, Reason> {
        let topic = topic.and_then(|topic| self.topic(topic)).ok_or(Reason::NoSuchTopic)?;
        let vnode = self.ctx.meta.state_for(topic);
        let is_in_page = |segment: &SegmentId| (segment.range.seq.0, segment.seq.0) >= from;
        let ranges = vnode.ranges_of(topic).map(|(range, _)| range).filter(|range| range.seq.0 >= from.0);
        let entries = ranges
            .flat_map(|range| {
                let mut segments = vnode.segments_of(range);
                let last = segments.next_back();
                segments.take(if depth == Depth::Bounds { 1 } else { usize::MAX }).chain(last)
            })
            .filter(|(id, _)| is_in_page(id));
        let infos = entries.map(|(id, segment)| info(id, segment));
        let max = if depth == Depth::Verify { max.clamp(1, VERIFIED_MAX) } else { max };
        let budget = self.ctx.config.frame_bytes_max.saturating_sub(PAGE_OVERHEAD_BYTES);
        let (segments, more) = take_page(infos, max, budget, max_encoded_len)?;
        self.start_replica_inspection(id, topic, SegmentPage { segments, more }, depth, None)
    }

    /// Inspects the replicas of the range's active segment and attaches them to `explanation`.
    pub(super) fn reply_with_replica_health(
        &mut self,
        id: RequestId,
        range: RangeId,
        explanation: Explanation,
    ) -> Result<Option<Reply>, Reason> {
        let active = self.ctx.meta.state_for(range.topic).active_segment(range);
        let segments = active.map(|(id, segment)| info(id, segment)).into_iter().collect();
        let page = SegmentPage { segments, more: false };
        self.start_replica_inspection(id, range.topic, page, Depth::Replicas, Some(Box::new(explanation)))
    }

    fn start_replica_inspection(
        &mut self,
        id: RequestId,
        topic: TopicId,
        page: SegmentPage,
        depth: Depth,
        explanation: Option<Box<Explanation>>,
    ) -> Result<Option<Reply>, Reason> {
        let slots = page.segments.iter().enumerate().flat_map(|(segment, info)| {
            let queried = match depth {
                Depth::Metadata => 0,
                Depth::Bounds => usize::from(info.end.is_none()),
                Depth::Replicas | Depth::Verify => info.replicas.len(),
            };
            (0..queried).map(move |replica| ReplicaSlot { segment, replica })
        });
        let queue: VecDeque<ReplicaSlot> = slots.collect();
        let expected_end = |info: &SegmentInfo| match info.end {
            Some(end) => Some(Offset(end)),
            None => self.high_watermark(RangeId { topic, seq: RangeSeq(info.range) }),
        };
        let expected_ends = page.segments.iter().map(expected_end).collect();
        let inspection =
            Inspection { id, topic, page, expected_ends, queue, in_flight: 0, depth, explanation };
        if inspection.queue.is_empty() {
            return Ok(Some(into_reply(inspection)));
        }
        if self.explains.inspections.len() >= INSPECTIONS_MAX {
            return Err(Reason::Overloaded);
        }
        self.explains.next += 1;
        let number = self.explains.next;
        self.explains.inspections.insert(number, inspection);
        self.advance_replica_inspection(number);
        Ok(None)
    }

    /// Sends requests up to the in-flight limit, and replies once all have finished.
    fn advance_replica_inspection(&mut self, number: u64) {
        while let Some(inspection) = self
            .explains
            .inspections
            .get_mut(&number)
            .filter(|inspection| inspection.in_flight < REQUESTS_IN_FLIGHT_MAX)
            && let Some(slot) = inspection.queue.pop_front()
        {
            let Some(segment) = inspection.segment(slot) else { continue };
            let Some(node) = inspection.replica(slot).map(|replica| replica.node) else { continue };
            inspection.in_flight += 1;
            self.request_replica(
                node,
                StoreWaiter::Diagnose { number, spot: slot },
                store::Request::Inspect { segment },
            );
        }
        let is_done = |inspection: &mut Inspection| inspection.in_flight == 0 && inspection.queue.is_empty();
        if self.explains.inspections.get_mut(&number).is_some_and(is_done)
            && let Some(inspection) = self.explains.inspections.remove(&number)
        {
            let id = inspection.id;
            self.ctx.reply(id, into_reply(inspection));
        }
    }

    pub(crate) fn on_inspection_reply(
        &mut self,
        node: NodeId,
        number: u64,
        slot: ReplicaSlot,
        reply: ReplicaResponse,
    ) {
        let Some(inspection) = self.explains.inspections.get_mut(&number) else { return };
        inspection.in_flight -= 1;
        let expected_end = inspection.expected_ends.get(slot.segment).copied().flatten();
        let Some(segment) = inspection.segment(slot) else { return };
        let Some(info) = inspection.page.segments.get(slot.segment) else { return };
        let (is_sealed, bytes, start) = (info.end.is_some(), info.bytes, info.start);
        let has_other_replicas = info.replicas.len() > 1;
        let should_verify = inspection.depth == Depth::Verify;
        let Some(replica) = inspection.replica(slot) else { return };
        match reply {
            ReplicaResponse::Store(store::Reply::Inspected(extent)) => {
                let expected = expected_end.map(|end| (end, is_sealed.then_some(bytes)));
                apply_extent(replica, &extent, expected);
                if should_verify && is_readable(replica.health) {
                    inspection.in_flight += 1;
                    let request = store::Request::Verify { segment };
                    self.request_replica(node, StoreWaiter::Diagnose { number, spot: slot }, request);
                }
            }
            ReplicaResponse::Store(store::Reply::Verified(report)) => {
                apply_verification(replica, start, &report);
                if report.damage.is_some() && has_other_replicas {
                    self.quarantine_replica(node, segment);
                }
            }
            ReplicaResponse::Store(store::Reply::Failed(error)) => apply_error(replica, &error),
            ReplicaResponse::Store(_) => {
                set_health(replica, ReplicaHealth::Unreachable, "unexpected reply type")
            }
            ReplicaResponse::Unreachable => {
                set_health(replica, ReplicaHealth::Unreachable, "the node is unreachable")
            }
            ReplicaResponse::NoReply => {
                set_health(replica, ReplicaHealth::Unreachable, "the node did not respond")
            }
        }
        self.advance_replica_inspection(number);
    }
}

fn into_reply(inspection: Inspection) -> Reply {
    match inspection.explanation {
        Some(mut explanation) => {
            explanation.segment = inspection.page.segments.into_iter().next();
            Reply::Explained(explanation)
        }
        None => Reply::Segments(inspection.page),
    }
}

fn info(id: SegmentId, segment: &Segment) -> SegmentInfo {
    let unchecked = |node: &NodeId| ReplicaInfo {
        node: *node,
        health: ReplicaHealth::NotChecked,
        end: None,
        bytes: 0,
        detail: Bytes::new(),
    };
    SegmentInfo {
        range: id.range.seq.0,
        segment: id.seq.0,
        start: segment.start.0,
        end: segment.end().map(|end| end.0),
        bytes: segment.sealed_bytes(),
        replicas: segment.replicas.iter().map(unchecked).collect(),
    }
}

/// The encoded size once every replica's end and detail text are filled in.
fn max_encoded_len(info: &SegmentInfo) -> usize {
    info.encoded_len() + info.replicas.len() * (8 + DETAIL_BYTES_MAX)
}

/// `expected` is the end that the replica should have reached, with its size if the segment is sealed.
fn apply_extent(replica: &mut ReplicaInfo, extent: &Extent, expected: Option<(Offset, Option<u64>)>) {
    replica.end = Some(extent.end.0);
    replica.bytes = extent.bytes;
    let is_lagging = expected.is_some_and(|(end, _)| extent.end < end);
    match extent.state {
        State::Quarantined(reason) => {
            set_health(replica, ReplicaHealth::Quarantined, describe_failure(reason))
        }
        State::Stopped(reason) => set_health(replica, ReplicaHealth::Stopped, describe_failure(reason)),
        State::Active if extent.rebuilding => set_health(replica, ReplicaHealth::Rebuilding, ""),
        State::Active if is_lagging => set_health(replica, ReplicaHealth::Lagging, ""),
        State::Active => set_health(replica, ReplicaHealth::InSync, ""),
        State::Sealed => match expected {
            Some((end, Some(bytes))) if (extent.end, extent.bytes) == (end, bytes) => {
                set_health(replica, ReplicaHealth::Complete, "");
            }
            Some((end, Some(_))) if extent.end < end => {
                set_health(replica, ReplicaHealth::Lagging, "sealed before the segment's end");
            }
            Some((_, Some(_))) => set_health(
                replica,
                ReplicaHealth::Damaged,
                "sealed, but its length or size differs from the metadata",
            ),
            Some((_, None)) | None => {
                set_health(replica, ReplicaHealth::InSync, "sealed on disk but not yet in the metadata")
            }
        },
    }
}

fn apply_verification(replica: &mut ReplicaInfo, start: u64, report: &Report) {
    let Report { records, bytes, damage } = *report;
    match damage {
        Some(damage) => set_health(replica, ReplicaHealth::Damaged, &describe_damage(&damage)),
        None if replica.end.is_some_and(|end| start.saturating_add(records) < end) => {
            set_health(replica, ReplicaHealth::Damaged, "holds fewer records than it reports");
        }
        None => {
            let health = replica.health;
            set_health(replica, health, &format!("{records} records, {bytes} bytes are intact"));
        }
    }
}

fn apply_error(replica: &mut ReplicaInfo, error: &store::Error) {
    use store::Error as E;
    match error {
        E::NoSuchSegment => set_health(replica, ReplicaHealth::Missing, ""),
        E::Quarantined(reason) => set_health(replica, ReplicaHealth::Quarantined, describe_failure(*reason)),
        E::Damaged(damage) => set_health(replica, ReplicaHealth::Damaged, &describe_damage(damage)),
        E::Exists
        | E::Sealed { .. }
        | E::Fenced { .. }
        | E::OutOfSync { .. }
        | E::OutOfRange { .. }
        | E::EndOfData { .. }
        | E::CannotSeal { .. }
        | E::Storage(_)
        | E::Overloaded => set_health(replica, ReplicaHealth::Unreachable, &error.to_string()),
    }
}

fn is_readable(health: ReplicaHealth) -> bool {
    match health {
        ReplicaHealth::Complete
        | ReplicaHealth::InSync
        | ReplicaHealth::Lagging
        | ReplicaHealth::Rebuilding
        | ReplicaHealth::Stopped
        | ReplicaHealth::Damaged => true,
        ReplicaHealth::NotChecked
        | ReplicaHealth::Quarantined
        | ReplicaHealth::Missing
        | ReplicaHealth::Unreachable => false,
    }
}

fn set_health(replica: &mut ReplicaInfo, health: ReplicaHealth, detail: &str) {
    replica.health = health;
    let limit = detail.len().min(DETAIL_BYTES_MAX);
    let end = (0..=limit).rev().find(|at| detail.is_char_boundary(*at)).unwrap_or(0);
    replica.detail = Bytes::copy_from_slice(&detail.as_bytes()[..end]);
}

fn describe_damage(damage: &Damage) -> String {
    format!("damaged at byte {}, offset {}: {:?}", damage.position, damage.offset, damage.class)
}

pub(super) fn describe_failure(reason: FailReason) -> &'static str {
    match reason {
        FailReason::Enospc => "the volume was full",
        FailReason::Eio => "disk I/O error",
        FailReason::Erofs => "the volume is read-only",
        FailReason::Other => "its files are corrupt or were removed",
    }
}
