//! The start of the write path: admits an append, and routes each sub-batch to the local range or to the
//! forwarder.

use metadata::vnode::Vnode;
use peer::message::transaction::Marker;
use types::Routing;
use types::{RangeId, TopicId, WallTime};

use super::forwarder::{Queued, Released};
use super::partitioner::repartition_records;
use super::range_writer::PendingAppend;
use super::{Error, PrimaryLocation, Writer};
use crate::api::trace::Requester;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::payload::{Partitioned, Records, Routes, SubBatch};
use crate::probe::probe;
use crate::runtime::Completion;
use crate::runtime::abandonment::{Receipt, Stage, Subject};

/// Who waits for an append.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    /// Comes back exactly once, in a [`Completion::Append`].
    pub(crate) requester: Requester,
    /// Set if the records must not be stored after their sender has given them up.
    pub(crate) receipt: Option<Receipt>,
}

impl From<Requester> for Origin {
    fn from(requester: Requester) -> Self {
        Self { requester, receipt: None }
    }
}

impl Origin {
    fn with(self, records: Records) -> PendingAppend {
        PendingAppend { requester: self.requester, records, receipt: self.receipt }
    }
}

impl Writer {
    /// Appends at least one record to a range that is active in the local metadata, wherever its primary is.
    ///
    /// The records of a key are stored in the order of the calls. If the range is split or merged while they
    /// wait, they move to its successors. A Kafka batch fails instead.
    pub(crate) fn append(&mut self, ctx: &mut Context, range: RangeId, records: Records, origin: Origin) {
        let request = origin.with(records);
        if request.is_abandoned(&mut ctx.rt, range, Stage::Routing) {
            return ctx.rt.complete(Completion::Append(origin.requester, Err(Error::Unavailable.into())));
        }
        if self.admit(ctx, origin.requester, request.records.count, request.bytes()) {
            self.route_sub_batch(ctx, range, request);
            self.drain(ctx);
        }
    }

    /// An [`append`](Self::append) that ends a transaction. After its success, the range takes no more batches of it.
    pub(crate) fn append_marker(
        &mut self,
        ctx: &mut Context,
        range: RangeId,
        marker: Marker,
        tag: Requester,
    ) {
        if !ctx.serves_topic(range.topic) || !ctx.meta.is_range_active(range) {
            return ctx.rt.complete(Completion::Append(tag, Err(Error::Unavailable.into())));
        }
        self.append(ctx, range, Records::marker(marker, ctx.rt.wall), tag.into());
    }

    /// One [`append`](Self::append) to several ranges of a topic. It is admitted as a whole, so that overload
    /// on this node never stores a part of it.
    pub(crate) fn append_all(&mut self, ctx: &mut Context, sub_batches: Vec<SubBatch>, origin: Origin) {
        let tag = origin.requester;
        if let Some(receipt) = origin.receipt {
            // Each range must learn of its refusal, or a later batch could overtake the retry there.
            let mut is_abandoned = false;
            for SubBatch { range, records } in &sub_batches {
                let batch = Subject { range: *range, crc: records.crc };
                is_abandoned |= ctx.rt.abandonment.refuses(ctx.rt.now, receipt, batch, Stage::Routing);
            }
            if is_abandoned {
                return ctx.rt.complete(Completion::Append(tag, Err(Error::Unavailable.into())));
            }
        }
        let count = sub_batches.iter().map(|sub_batch| sub_batch.records.count).sum();
        let bytes = sub_batches.iter().map(|sub_batch| sub_batch.records.uncompressed_len()).sum();
        if self.admit(ctx, tag, count, bytes) {
            self.admission.split(tag, sub_batches.len());
            for SubBatch { range, records, .. } in sub_batches {
                self.route_sub_batch(ctx, range, origin.with(records));
            }
            self.drain(ctx);
        }
    }

    /// Splits records by key into one sub-batch per active range. Uses `partitioned` unless it is stale.
    pub(crate) fn partition(
        &mut self,
        vnode: &Vnode,
        topic: TopicId,
        records: Records,
        routing: Routing,
        partitioned: Option<Partitioned>,
    ) -> Result<Vec<SubBatch>, Error> {
        self.partitioner.partition_records(vnode, topic, records, routing, partitioned)
    }

    /// The table with which a connection can partition its requests. `None` if the topic accepts no writes.
    pub(crate) fn routes(&mut self, meta: &Catalog, topic: TopicId) -> Option<Routes> {
        self.partitioner.routes(meta, topic)
    }

    /// Counts an append against the in-flight limits, or fails it and returns `false`.
    fn admit(&mut self, ctx: &mut Context, tag: Requester, count: u32, bytes: usize) -> bool {
        let Err(cause) = self.admission.admit(tag, count, bytes) else { return true };
        ctx.rt.complete(Completion::Append(tag, Err(cause.into())));
        false
    }

    /// Appends a new sub-batch locally, or queues it last in the range's forwarder.
    fn route_sub_batch(&mut self, ctx: &mut Context, range: RangeId, request: PendingAppend) {
        if !self.forwarders.must_queue(&ctx.meta, range)
            && self.ranges.primary_of(ctx, range) == PrimaryLocation::Local
        {
            assert!(
                self.forwarders.queue_depths(range).is_none(),
                "an append never overtakes forwarded ones"
            );
            return self.ranges.append(ctx, range, request);
        }
        probe!(
            "write: a sub-batch for a local range queues behind forwarded ones",
            self.ranges.primary_of(ctx, range) == PrimaryLocation::Local
        );
        let order = self.forwarders.next_order();
        self.forwarders.insert(range, Queued::new(ctx.rt.now, order, request));
        self.drive_forwarder(ctx, range);
    }

    pub(super) fn drive_forwarder(&mut self, ctx: &mut Context, id: RangeId) {
        match self.forwarders.drive(ctx, &self.ranges, &mut self.admission, id) {
            Some(Released::Local(queue)) => {
                assert!(
                    self.forwarders.queue_depths(id).is_none(),
                    "a new primary waits for its predecessor's responses"
                );
                for queued in queue {
                    self.ranges.append(ctx, id, queued.request);
                }
            }
            Some(Released::Retired(queue)) => {
                for queued in queue {
                    self.repartition(ctx, id, queued);
                }
                // This also unblocks the later sub-batches queued for the topic's other ranges.
                self.drive_topic(ctx, id.topic);
            }
            None => self.forwarders.refuse_if_stuck(ctx, &self.ranges, &mut self.admission, id),
        }
    }

    fn drive_topic(&mut self, ctx: &mut Context, topic: TopicId) {
        for id in self.forwarders.ranges_of(topic).collect::<Vec<_>>() {
            self.drive_forwarder(ctx, id);
        }
    }

    /// Queues a sub-batch of a retired range for the ranges that replaced it.
    fn repartition(&mut self, ctx: &mut Context, id: RangeId, queued: Queued) {
        let PendingAppend { requester, records, .. } = &queued.request;
        match repartition_records(ctx.meta.state_for(id.topic), id, records.clone()) {
            Ok(sub_batches) => {
                self.admission.split(*requester, sub_batches.len());
                for SubBatch { range, records } in sub_batches {
                    probe!(
                        "write: a parent's sub-batch joins a child's queue",
                        self.forwarders.queue_depths(range).is_some()
                    );
                    self.forwarders.insert(range, queued.with_records(records));
                }
            }
            Err(error) => queued.complete(ctx, &mut self.admission, Err(error)),
        }
    }

    /// Handles the output of the ranges. Every entry point that can change a range ends with this.
    pub(super) fn drain(&mut self, ctx: &mut Context) {
        while let Some((id, requests)) = self.ranges.take_handed_back() {
            probe!(
                "write: a range hands requests back while later ones are queued",
                self.forwarders.ranges_of(id.topic).next().is_some()
            );
            for (order, request) in self.forwarders.reserve_front_orders(requests.len()).zip(requests) {
                let queued = Queued::new(ctx.rt.now, order, request);
                match queued.request.requester {
                    // The forwarding node reroutes it, because only that node knows its client's request
                    // order.
                    Requester::Peer { .. } => {
                        probe!("write: a forwarded sub-batch is handed back to its sender");
                        queued.complete(ctx, &mut self.admission, Err(Error::Unroutable))
                    }
                    _ if queued.request.is_abandoned(&mut ctx.rt, id, Stage::Rerouting) => {
                        queued.complete(ctx, &mut self.admission, Err(Error::Unavailable))
                    }
                    _ if ctx.meta.is_range_active(id) => {
                        probe!("write: an active range hands a request back for another primary");
                        self.forwarders.insert(id, queued)
                    }
                    _ => self.repartition(ctx, id, queued),
                }
            }
            self.drive_topic(ctx, id.topic);
        }
        for (requester, bytes, result) in self.ranges.take_results() {
            self.admission.complete_sub_batch(ctx, requester, bytes, result);
        }
    }

    /// The time from which a new producer dates its requests. No known append time in the topic is later.
    pub(crate) fn producer_time_base(&self, ctx: &Context, topic: TopicId) -> WallTime {
        let clock = WallTime(ctx.rt.wall.0.saturating_sub(self.forwarders.clock_ahead(ctx.rt.now)));
        let active = ctx.meta.state_for(topic).active_ranges_of(topic);
        let floor = self.ranges.time_floor_of_all(ctx, topic, active.map(|(range, _)| range.seq).collect());
        // Append times stay at the floor until the clock catches up. A request that is first sent at exactly
        // that time might be one of the forgotten ones, and would be refused on every attempt.
        if floor > clock { WallTime(floor.0.saturating_add(1)) } else { clock }
    }
}
