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
use types::collections::{Entry, SortedMap};
use types::{Codec, NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};
use wire::request::Depth;
use wire::response::{Explanation, RemoteInfo, ReplicaHealth, ReplicaInfo, SegmentInfo, SegmentPage};
use wire::{Payload, Reason, Str};

use super::{Deps, Outcome, PENDING, page, ready, resolve_topic};
use crate::api::event::{ConnectionId, RequestId};
use crate::context::Context;
use crate::maintenance;
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::admin::{AdminIo, ReplicaSlot};

pub(crate) const INSPECTIONS_MAX: usize = 8;
/// Maximum number of concurrent replica requests per inspection.
const REQUESTS_IN_FLIGHT_MAX: usize = 32;
/// Maximum page size when replicas are verified, so that the reply arrives in reasonable time.
const VERIFIED_MAX: u32 = 4;
/// Maximum length of one replica's detail text.
const DETAIL_BYTES_MAX: usize = 120;
/// Size of a page, excluding its segments.
const PAGE_OVERHEAD_BYTES: usize = 6 + 4 + 1;

#[derive(Debug, Default)]
pub(crate) struct Inspections(SortedMap<RequestId, Inspection>);

/// An inspection of the replicas of one page of segments.
#[derive(Debug)]
struct Inspection {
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

impl Inspections {
    pub(crate) fn in_progress(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn list_segments(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        topic: &Str,
        from: (u64, u64),
        max: u32,
        depth: Depth,
    ) -> Outcome {
        let topic = resolve_topic(&deps.ctx.meta, topic)?;
        let vnode = deps.ctx.meta.state_for(topic);
        let is_in_page = |segment: &SegmentId| (segment.range.seq.0, segment.seq.number()) >= from;
        let ranges = vnode.ranges_of(topic).map(|(range, _)| range).filter(|range| range.seq.0 >= from.0);
        let entries = ranges
            .flat_map(|range| {
                let resumes = range.seq.0 == from.0 && depth != Depth::Bounds;
                let seq = SegmentSeq(if resumes { from.1.min(u32::MAX.into()) } else { 0 });
                let mut segments = vnode.segments_of_from(SegmentId { range, seq });
                let last = segments.next_back();
                segments.take(if depth == Depth::Bounds { 1 } else { usize::MAX }).chain(last)
            })
            .filter(|(id, _)| is_in_page(id));
        let infos = entries.map(|(id, segment)| {
            let later = segment.start..Offset(u64::MAX);
            let shift = if depth == Depth::Bounds { vnode.jumped(id.range, later) } else { 0 };
            let info = info(id, segment);
            SegmentInfo { start: info.start + shift, end: info.end.map(|end| end + shift), ..info }
        });
        let max = if depth == Depth::Verify { max.clamp(1, VERIFIED_MAX) } else { max };
        let budget = deps.ctx.rt.config.frame_bytes_max.saturating_sub(PAGE_OVERHEAD_BYTES);
        let (segments, more) = page::take_fitting(infos, max, budget, max_encoded_len)?;
        self.start(deps.ctx, Inspection::new(deps, id, topic, SegmentPage { segments, more }, depth))
    }

    /// Inspects the replicas of the range's active segment and attaches them to `explanation`.
    pub(crate) fn attach_active_segment(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        range: RangeId,
        explanation: Explanation,
    ) -> Outcome {
        let active = deps.ctx.meta.state_for(range.topic).active_segment(range);
        let segments = active.map(|(id, segment)| info(id, segment)).into_iter().collect();
        let page = SegmentPage { segments, more: false };
        let inspection = Inspection::new(deps, id, range.topic, page, Depth::Replicas);
        self.start(deps.ctx, Inspection { explanation: Some(Box::new(explanation)), ..inspection })
    }

    fn start(&mut self, ctx: &mut Context, inspection: Inspection) -> Outcome {
        if inspection.queue.is_empty() {
            return ready(inspection.into_payload());
        }
        if self.0.len() >= INSPECTIONS_MAX {
            return Err(Reason::Overloaded);
        }
        self.0.entry(inspection.id).or_insert(inspection).send_requests(ctx);
        PENDING
    }

    pub(super) fn on_reply(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        slot: ReplicaSlot,
        response: ReplicaResponse,
    ) {
        let Entry::Occupied(mut entry) = self.0.entry(id) else { return };
        let inspection = entry.get_mut();
        inspection.record(ctx, slot, response);
        inspection.send_requests(ctx);
        if inspection.in_flight == 0 {
            ctx.reply(id, entry.remove().into_payload());
        }
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.0.retain(|id, _| id.connection != connection);
    }
}

impl Inspection {
    fn new(deps: &Deps<'_>, id: RequestId, topic: TopicId, page: SegmentPage, depth: Depth) -> Self {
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
            None => deps.reader.high_watermark(
                deps.ctx,
                deps.writer,
                RangeId { topic, seq: RangeSeq(info.range) },
            ),
        };
        let expected_ends = page.segments.iter().map(expected_end).collect();
        Self { id, topic, page, expected_ends, queue, in_flight: 0, depth, explanation: None }
    }

    fn locate(&self, slot: ReplicaSlot) -> (SegmentId, NodeId) {
        let info = &self.page.segments[slot.segment];
        let range = RangeId { topic: self.topic, seq: RangeSeq(info.range) };
        (SegmentId { range, seq: SegmentSeq(info.segment) }, info.replicas[slot.replica].node)
    }

    fn send_requests(&mut self, ctx: &mut Context) {
        while self.in_flight < REQUESTS_IN_FLIGHT_MAX
            && let Some(slot) = self.queue.pop_front()
        {
            let (segment, node) = self.locate(slot);
            self.in_flight += 1;
            ctx.request_replica(node, AdminIo::Inspect(self.id, slot), store::Request::Inspect { segment });
        }
    }

    fn record(&mut self, ctx: &mut Context, slot: ReplicaSlot, reply: ReplicaResponse) {
        self.in_flight -= 1;
        let (segment, node) = self.locate(slot);
        let info = &mut self.page.segments[slot.segment];
        let replica = &mut info.replicas[slot.replica];
        match reply {
            ReplicaResponse::Store(store::Reply::Inspected(extent)) => {
                let expected =
                    self.expected_ends[slot.segment].map(|end| (end, info.end.map(|_| info.bytes)));
                apply_extent(replica, &extent, expected);
                if self.depth == Depth::Verify && is_readable(replica.health) {
                    self.in_flight += 1;
                    let request = store::Request::Verify { segment };
                    ctx.request_replica(node, AdminIo::Inspect(self.id, slot), request);
                }
            }
            ReplicaResponse::Store(store::Reply::Verified(report)) => {
                apply_verification(replica, info.start, &report);
                if report.damage.is_some() && ctx.meta.segment(segment).is_some_and(Segment::is_redundant) {
                    maintenance::quarantine_replica(ctx, node, segment);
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
    }

    fn into_payload(mut self) -> Payload {
        // Clients page by number, which is unique without the revision.
        self.page.segments.iter_mut().for_each(|info| info.segment = SegmentSeq(info.segment).number());
        match self.explanation {
            Some(mut explanation) => {
                explanation.segment = self.page.segments.into_iter().next();
                Payload::Explanation(explanation)
            }
            None => Payload::Segments(self.page),
        }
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
        remote: remote_info(segment),
    }
}

/// The copy in the location, as it was verified after its upload.
fn remote_info(segment: &Segment) -> Option<RemoteInfo> {
    let remote = segment.remote.as_ref()?;
    let name = archive::upload::path(remote.upload, remote.index.part);
    let (health, detail) = match (remote.has_gaps, segment.is_folded()) {
        (true, _) => (ReplicaHealth::Damaged, format!("{name} lacks corrupt batches")),
        (false, true) => (ReplicaHealth::Complete, format!("{name} lists many segments")),
        (false, false) => (ReplicaHealth::Complete, name),
    };
    Some(RemoteInfo { health, detail: detail.into() })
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
            set_health(
                replica,
                health,
                &format!("{records} records, {} are intact", types::readable::size(bytes)),
            );
        }
    }
}

fn apply_error(replica: &mut ReplicaInfo, error: &store::Error) {
    use store::Error as E;
    match error {
        E::NoSuchSegment => set_health(replica, ReplicaHealth::Missing, ""),
        E::Quarantined(reason) => set_health(replica, ReplicaHealth::Quarantined, describe_failure(*reason)),
        E::Damaged(damage) => set_health(replica, ReplicaHealth::Damaged, &describe_damage(damage)),
        _ => set_health(replica, ReplicaHealth::Unreachable, &error.to_string()),
    }
}

fn is_readable(health: ReplicaHealth) -> bool {
    use ReplicaHealth as H;
    !matches!(health, H::NotChecked | H::Quarantined | H::Missing | H::Unreachable)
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

pub(crate) fn describe_failure(reason: FailReason) -> &'static str {
    match reason {
        FailReason::Enospc => "the volume was full",
        FailReason::Eio => "disk I/O error",
        FailReason::Erofs => "the volume is read-only",
        FailReason::Other => "its files are corrupt or were removed",
    }
}
