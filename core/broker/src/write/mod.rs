//! The write path, from [`Writer::append`] to its result. It knows no client protocol.
//!
//! 1. [`partitioner`] splits records by key into one sub-batch per range.
//! 2. [`append`] has [`admission`] count them against the in-flight limits, and routes each sub-batch.
//! 3. [`forwarder`] sends a sub-batch to the range's primary if that is another node, where [`inbound`]
//!    receives it.
//! 4. [`range_writer`] assigns offsets, replicates the batch and reports it once a quorum has fsynced it.
//! 5. [`admission`] returns the caller's tag and the offsets when the last sub-batch has completed.
//!
//! Wherever a sub-batch has waited, [`abandonment`](crate::runtime::abandonment) decides whether it may go on.

mod admission;
mod append;
mod forwarder;
mod inbound;
mod partitioner;
pub(crate) mod placement;
mod range_writer;
mod stuck;

use std::ops::{Range, RangeInclusive};

use peer::Message;
use peer::message::primary::Newcomer;
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, Offset, ProducerId, RangeId, RangeSeq, SegmentId, TopicId, WallTime};

use crate::api::action::SealCause;
use crate::api::append::Cause as Error;
use crate::api::config::Config;
use crate::api::event::{CallId, RpcId};
use crate::api::kafka::fetch::ActiveProducer;
use crate::api::stats::{Gauges, QuorumStats};
use crate::context::Context;
use crate::metadata::Catalog;
use crate::replica::Source;
use crate::runtime::scan::Scan;
use crate::runtime::tags::write::{ConfirmCall, NewcomerRpc, WriteIo, WriteProposal, WriteRpc, WriteTimer};
use crate::runtime::{CallResult, InternalEvent, ReplicaResponse, VnodeResult};

pub(crate) use append::Origin;
pub(crate) use inbound::ForwardedAppend;
pub(crate) use range_writer::transaction_shares::rations_aborts;
pub(crate) use range_writer::{
    Gaps, InFlightAppend, Meter, OpenSegment, PrimaryLocation, RangeWriter, Rate, ReplicaSet, SealStep,
    Sealer, WriterState, answer_of, ask_coordinator, ended_before, log_data_loss, replica_records_max,
};

#[derive(Debug)]
pub(crate) struct Writer {
    admission: admission::Admission,
    partitioner: partitioner::Partitioner,
    forwarders: forwarder::Forwarders,
    ranges: range_writer::Ranges,
    peer_calls: SortedMap<(NodeId, CallId), inbound::PeerCall>,
    stopped_pipelines: inbound::StoppedPipelines,
}

impl Writer {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            admission: admission::Admission::new(config.records_in_flight_max),
            partitioner: Default::default(),
            forwarders: Default::default(),
            ranges: Default::default(),
            peer_calls: SortedMap::new(),
            stopped_pipelines: Default::default(),
        }
    }

    /// Whether the topic's metadata must stay loaded.
    pub(crate) fn uses_topic(&self, topic: TopicId) -> bool {
        !self.ranges.ids_of(topic).is_empty() || self.forwarders.has_records_of(topic)
    }

    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        match event {
            InternalEvent::SegmentSealed(segment) | InternalEvent::SegmentRegistered(segment) => {
                self.forwarders.stuck.on_progress(segment.range);
            }
            InternalEvent::PeerConnection { is_up: true, .. } => {
                self.forwarders.stuck.on_peer_connected();
                self.forwarders.retry_soon(&mut ctx.rt);
            }
            InternalEvent::MetadataAdvanced | InternalEvent::PeerConnection { .. } => {
                self.forwarders.retry_soon(&mut ctx.rt);
            }
            InternalEvent::TopicDeleted { topic, .. }
            | InternalEvent::TopicTrashed(topic, _)
            | InternalEvent::TopicEvicted(topic) => self.partitioner.forget(*topic),
            InternalEvent::TopicConfigured(topic)
            | InternalEvent::TopicMigrated(topic)
            | InternalEvent::TopicLoaded(topic) => self.partitioner.check_compression(&ctx.meta, *topic),
            InternalEvent::ClusterChanged | InternalEvent::SnapshotInstalled(_) => {
                self.partitioner.check_all_compressions(&ctx.meta);
            }
            _ => {}
        }
        self.ranges.on_event(ctx, event);
        self.drain(ctx);
    }

    pub(crate) fn on_timer(&mut self, ctx: &mut Context, timer: WriteTimer) {
        if timer == WriteTimer::Forward {
            for id in self.forwarders.expire(ctx, &mut self.admission) {
                self.drive_forwarder(ctx, id);
            }
        } else if !ctx.rt.is_suspended() {
            self.ranges.on_timer(ctx, timer);
        }
        self.drain(ctx);
    }

    pub(crate) fn on_rpc(
        &mut self,
        ctx: &mut Context,
        rpc: RpcId,
        WriteRpc(id): WriteRpc,
        response: Option<Message>,
    ) {
        self.forwarders.on_response(ctx, &mut self.admission, id, rpc, response);
        self.forwarders.resume_if_moved(ctx, &self.ranges, id);
        self.drive_forwarder(ctx, id);
        self.drain(ctx);
    }

    pub(crate) fn on_replica(
        &mut self,
        ctx: &mut Context,
        source: Source,
        tag: WriteIo,
        response: ReplicaResponse,
    ) {
        self.ranges.on_replica(ctx, source, tag, response);
        self.drain(ctx);
    }

    pub(crate) fn on_proposal(&mut self, ctx: &mut Context, tag: WriteProposal, result: VnodeResult) {
        self.ranges.on_proposal(ctx, tag, result.err().map(Into::into));
        self.drain(ctx);
    }

    pub(crate) fn on_call(&mut self, ctx: &mut Context, tag: ConfirmCall, result: CallResult) {
        self.ranges.on_confirmation(ctx, tag, answer_of(result));
        self.drain(ctx);
    }

    pub(crate) fn on_barrier(&mut self, ctx: &mut Context, id: RangeId, confirmed: bool) {
        self.ranges.on_barrier(ctx, id, confirmed);
        self.drain(ctx);
    }

    pub(crate) fn on_kafka_barrier(&mut self, ctx: &mut Context, id: RangeId, ticket: u64, confirmed: bool) {
        self.ranges.on_kafka_chunk_event(ctx, id, ticket, &range_writer::ChunkEvent::Barrier { confirmed });
        self.drain(ctx);
    }

    pub(crate) fn on_snapshot_proposal(&mut self, ctx: &mut Context, id: RangeId, succeeded: bool) {
        self.ranges.on_snapshot_proposal(ctx, id, succeeded);
    }

    pub(crate) fn on_producer_id_issued(&mut self, id: ProducerId) {
        self.ranges.newcomers_mut().on_issued(id);
    }

    pub(crate) fn confirm_newcomer(&mut self, question: Newcomer) -> Message {
        Message::NewcomerReply(self.ranges.newcomers_mut().confirm(question))
    }

    pub(crate) fn on_newcomer_rpc(
        &mut self,
        ctx: &mut Context,
        NewcomerRpc(question): NewcomerRpc,
        response: Option<Message>,
    ) {
        let is_new = matches!(response, Some(Message::NewcomerReply(true)));
        self.ranges.on_newcomer_answer(ctx, question, is_new);
        self.drain(ctx);
    }

    /// Sends the sub-batches forwarded during this batch of events.
    pub(crate) fn flush(&mut self, ctx: &mut Context) {
        self.forwarders.flush(&mut ctx.rt);
    }

    /// Seals open segments whose local replica is quarantined, without waiting for an append to fail.
    pub(crate) fn seal_quarantined_segments(&mut self, ctx: &mut Context, ids: &[RangeId]) {
        self.ranges.seal_quarantined(ctx, ids);
        self.drain(ctx);
    }

    pub(crate) fn roll_active_segment(&mut self, ctx: &mut Context, id: RangeId, cause: SealCause) {
        self.ranges.roll(ctx, id, cause);
        self.drain(ctx);
    }

    /// Unblocks everything that was waiting for `segment` to be sealed, including a local seal in progress.
    pub(crate) fn on_seal_observed(&mut self, ctx: &mut Context, segment: SegmentId) {
        self.on_event(ctx, &InternalEvent::SegmentSealed(segment));
    }

    /// The load meter of a range that has an open segment.
    pub(crate) fn open_meter_mut(&mut self, id: RangeId) -> Option<&mut Meter> {
        self.ranges.open_meter_mut(id)
    }
}

/// Queries.
impl Writer {
    pub(crate) fn range(&self, id: RangeId) -> Option<&RangeWriter> {
        self.ranges.get(id)
    }

    /// The ranges that this node has appended to or must seal a segment of.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (RangeId, &RangeWriter)> {
        self.ranges.iter()
    }

    /// Those of the [`ranges`](Self::ranges) that were written, opened or sealed in the last ten seconds or so.
    pub(crate) fn active_ranges(&self) -> &SortedSet<RangeId> {
        self.ranges.active()
    }

    #[cfg(test)]
    pub(crate) fn periodic_visits(&self) -> usize {
        self.ranges.visits()
    }

    /// The next step of a scan over [`ranges`](Self::ranges), and whether it is the last.
    pub(crate) fn next_range_ids(&self, ctx: &Context, scan: &mut Scan<RangeId>) -> (Vec<RangeId>, bool) {
        self.ranges.next_ids(ctx, scan)
    }

    /// A sealed segment for whose replicas this node has refused a retry in the last few seconds.
    pub(crate) fn awaited_seal(&self, ctx: &Context, id: RangeId) -> Option<range_writer::AwaitedSeal> {
        self.ranges.awaited_seal(ctx.rt.now, id)
    }

    pub(crate) fn primary_of(&self, ctx: &Context, id: RangeId) -> PrimaryLocation {
        self.ranges.primary_of(ctx, id)
    }

    pub(crate) fn committed_end(&self, id: RangeId) -> Option<Offset> {
        self.range(id)?.committed_end()
    }

    /// The high watermark, if the range's segment is open.
    pub(crate) fn open_end(&self, id: RangeId) -> Option<Offset> {
        Some(self.range(id)?.open()?.committed_end)
    }

    /// Offsets that were acknowledged on the followers' fsyncs, and that the local primary cannot read yet.
    pub(crate) fn unpublished(&self, id: RangeId) -> Option<Range<Offset>> {
        let range = self.range(id)?;
        let offsets = range.committed_end()?..range.answered_end()?;
        (!offsets.is_empty()).then_some(offsets)
    }

    /// The Kafka producers in the range's snapshot, and then those in the local table, which are more recent.
    pub(crate) fn kafka_producers(&self, meta: &Catalog, id: RangeId) -> Vec<ActiveProducer> {
        self.ranges.kafka_producers(meta, id)
    }

    pub(crate) fn is_stopped(&self, id: RangeId) -> bool {
        self.range(id).is_some_and(|range| matches!(range.state, WriterState::Stopped))
    }

    /// Whether a previous process left `segment` open, and its seal is queued or making progress.
    pub(crate) fn is_recovering(&self, segment: SegmentId) -> bool {
        self.range(segment.range).is_some_and(|range| match &range.state {
            WriterState::Stale { segment: stale, .. } => *stale == segment,
            WriterState::Sealing(sealer) => {
                sealer.segment == segment && sealer.cause == SealCause::Restart && !sealer.is_stuck()
            }
            _ => false,
        })
    }

    pub(crate) fn is_registering(&self, id: RangeId) -> bool {
        self.range(id).is_some_and(|range| matches!(range.state, WriterState::Registering))
    }

    pub(crate) fn open_meter(&self, id: RangeId) -> Option<&Meter> {
        self.range(id).filter(|range| range.open().is_some()).map(|range| &range.meter)
    }

    pub(crate) fn append_time_floor(&self, ctx: &Context, id: RangeId) -> WallTime {
        self.ranges.append_time_floor(ctx, id)
    }

    pub(crate) fn queue_depths(&self, id: RangeId) -> Option<(usize, usize)> {
        self.forwarders.queue_depths(id)
    }

    pub(crate) fn quorum_totals(&self) -> QuorumStats {
        self.ranges.quorum_totals()
    }

    /// The write path's gauges. The others are zero.
    pub(crate) fn gauges(&self) -> Gauges {
        Gauges { produces_in_flight: self.admission.in_flight(), ..self.ranges.gauges() }
    }
}

/// Every possible range id of a topic.
pub(crate) fn topic_ranges(topic: TopicId) -> RangeInclusive<RangeId> {
    RangeId { topic, seq: RangeSeq(0) }..=RangeId { topic, seq: RangeSeq(u64::MAX) }
}
