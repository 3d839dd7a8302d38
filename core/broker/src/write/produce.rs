//! The start of the write path: authorizes, partitions and admits produce requests, and routes each sub-batch
//! to the local range or to the forwarder. Every record is routed before any is appended.

use bytes::Bytes;
use metadata::vnode::{RangeState, TopicState};
use peer::message::primary::{Append, Outcome, Refusal, SubBatch as ForwardedSubBatch};
use types::{NodeId, RangeId, TopicId, WallTime};
use wire::Payload;

use super::forwarder::{Queued, Released};
use super::partitioner::{SubBatch, repartition_records};
use super::range_writer::PendingAppend;
use super::records::Records;
use super::{Error, PrimaryLocation, Writer, placement};
use crate::api::event::{CallId, RequestId};
use crate::api::reply::Reply;
use crate::api::request::Produce;
use crate::api::session::{Operation, Session};
use crate::api::trace::Requester;
use crate::auth::is_authorized;
use crate::context::Context;
use crate::probe::probe;

impl Writer {
    /// Handles a produce request. The reply follows once the records are durable, or immediately on refusal.
    pub(crate) fn produce(&mut self, ctx: &mut Context, id: RequestId, session: &Session, request: Produce) {
        if let Err(error) = self.accept_produce(ctx, id, session, request) {
            ctx.reply(id, Reply::Failed(error.reason()));
        }
        self.drain(ctx);
    }

    fn accept_produce(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        request: Produce,
    ) -> Result<(), Error> {
        let Produce { topic, records, compression, count, crc, sequence } = request;
        let (topic, only_range) = writable_topic(ctx, session, &topic.unwrap_or_default())?;
        if count == 0 {
            ctx.reply(id, Reply::Ok(Payload::Stored(0)));
            return Ok(());
        }
        let records = Records { records, compression, count, crc, sequence };
        let (requester, bytes) = (Requester::Client(id), records.uncompressed_len());
        if let Some(range) = only_range {
            self.admission.admit(requester, count, bytes)?;
            self.route_sub_batch(ctx, range, PendingAppend { requester, records });
            return Ok(());
        }
        let sub_batches = self.partitioner.partition_records(ctx.meta.state_for(topic), topic, records)?;
        self.admission.admit(requester, count, bytes)?;
        self.admission.split(requester, count, sub_batches.len());
        for SubBatch { range, records } in sub_batches {
            self.route_sub_batch(ctx, range, PendingAppend { requester, records });
        }
        Ok(())
    }

    /// Appends a new sub-batch locally, or queues it last in the range's forwarder.
    fn route_sub_batch(&mut self, ctx: &mut Context, range: RangeId, request: PendingAppend) {
        if !self.forwarders.must_queue(ctx, range)
            && self.ranges.primary_of(ctx, range) == PrimaryLocation::Local
        {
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
                queue.into_iter().for_each(|queued| self.ranges.append(ctx, id, queued.request));
            }
            Some(Released::Retired(queue)) => {
                queue.into_iter().for_each(|queued| self.repartition(ctx, id, queued));
                // This also unblocks the later sub-batches queued for the topic's other ranges.
                self.drive_topic(ctx, id.topic);
            }
            None => {}
        }
    }

    fn drive_topic(&mut self, ctx: &mut Context, topic: TopicId) {
        for id in self.forwarders.ranges_of(topic).collect::<Vec<_>>() {
            self.drive_forwarder(ctx, id);
        }
    }

    /// Queues a sub-batch of a retired range for the ranges that replaced it.
    fn repartition(&mut self, ctx: &mut Context, id: RangeId, queued: Queued) {
        let PendingAppend { requester, records } = &queued.request;
        match repartition_records(ctx.meta.state_for(id.topic), id, records.clone()) {
            Ok(sub_batches) => {
                self.admission.split(*requester, records.count, sub_batches.len());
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
                    Requester::Client(_) if ctx.meta.is_range_active(id) => {
                        probe!("write: an active range hands a request back for another primary");
                        self.forwarders.insert(id, queued)
                    }
                    Requester::Client(_) => self.repartition(ctx, id, queued),
                }
            }
            self.drive_topic(ctx, id.topic);
        }
        for (requester, bytes, result) in self.ranges.take_results() {
            self.admission.complete_sub_batch(ctx, requester, bytes, result);
        }
    }

    /// Appends sub-batches that a peer forwarded to this primary.
    pub(crate) fn on_forwarded_append(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        call: CallId,
        append: Append,
    ) {
        let Append { range, sub_batches } = append;
        self.admission.open_peer_call((node, call), sub_batches.len());
        let mut refused = None;
        for (index, sub_batch) in (0..).zip(sub_batches) {
            let requester = Requester::Peer { node, call, index };
            probe!(
                "write: a forwarded sub-batch follows one that did not fit",
                refused == Some(Refusal::Overloaded)
            );
            // After one refusal, refuse the rest too, so that the sender can retry them in order.
            let accepted = refused
                .map_or(Ok(()), Err)
                .and_then(|()| self.accept_forwarded_sub_batch(ctx, requester, range, sub_batch));
            if let Err(refusal) = accepted {
                refused = Some(refusal);
                self.admission.record_outcome(ctx, (node, call), index, Outcome::NotStored(refusal));
            }
            self.drain(ctx);
        }
    }

    fn accept_forwarded_sub_batch(
        &mut self,
        ctx: &mut Context,
        requester: Requester,
        range: RangeId,
        sub_batch: ForwardedSubBatch,
    ) -> Result<(), Refusal> {
        let ForwardedSubBatch { count, crc, records, compression, sequence } = sub_batch;
        if !ctx.rt.is_serving() {
            return Err(Refusal::NotPrimary { hint: None });
        }
        if !ctx.serves_topic(range.topic) {
            return Err(Refusal::Unavailable);
        }
        let vnode = ctx.meta.state_for(range.topic);
        let missing = || if vnode.is_range_removed(range) { Refusal::Sealed } else { Refusal::NoSuchTopic };
        let entry = vnode.range(range).ok_or_else(missing)?;
        if entry.state != RangeState::Active {
            probe!("write: a sub-batch is forwarded to a retired range");
            return Err(Refusal::Sealed);
        }
        let primary = vnode.active_segment(range).and_then(|(_, active)| active.replicas.first().copied());
        if primary.is_some_and(|primary| primary != ctx.rt.config.node) {
            probe!("write: a sub-batch is forwarded to a former primary");
            return Err(Refusal::NotPrimary { hint: primary });
        }
        if primary.is_none() && placement::declines_primary(ctx, range.topic) {
            return Err(Refusal::NotPrimary { hint: Some(placement::preferred_primary(ctx, range)) });
        }
        // Replicas will store this checksum. A mismatch means that the records were corrupted after leaving
        // the client, or that `Closer` only asks whether the range is sealed.
        if crc32fast::hash(&records) != crc {
            return Err(Refusal::Unavailable);
        }
        let records = Records { records, compression, count, crc, sequence };
        self.admission
            .admit(requester, count, records.uncompressed_len())
            .map_err(|_| Refusal::Overloaded)?;
        self.ranges.append(ctx, range, PendingAppend { requester, records });
        Ok(())
    }

    /// Replies whether the session may produce to the topic.
    pub(crate) fn check_produce(ctx: &mut Context, id: RequestId, session: &Session, topic: Option<Bytes>) {
        let is_allowed = is_authorized(ctx, session, Operation::Produce, &topic.unwrap_or_default());
        ctx.reply(id, if is_allowed { Reply::DONE } else { Reply::Failed(Error::Denied.reason()) });
    }

    /// Allocates a producer id and a time base that is no earlier than any known append time in the topic.
    pub(crate) fn new_producer(
        &self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        topic: Option<Bytes>,
    ) {
        let topic = match writable_topic(ctx, session, &topic.unwrap_or_default()) {
            Ok((topic, _)) => topic,
            Err(error) => return ctx.reply(id, Reply::Failed(error.reason())),
        };
        let clock = WallTime(ctx.rt.wall.0.saturating_sub(self.forwarders.clock_ahead(ctx.rt.now)));
        let active = ctx.meta.state_for(topic).active_ranges_of(topic);
        let floor = self.ranges.time_floor_of_all(ctx, topic, active.map(|(range, _)| range.seq).collect());
        // Append times stay at the floor until the clock catches up. A request that is first sent at exactly
        // that time might be one of the forgotten ones, and would be refused on every attempt.
        let now = if floor > clock { WallTime(floor.0.saturating_add(1)) } else { clock };
        // Zero marks a batch without a producer.
        let producer = ((ctx.rt.random() >> 64) as u64).max(1);
        ctx.reply(id, Reply::Ok(Payload::Producer { id: producer, now_ms: now.0 }));
    }
}

/// Resolves a topic that the session may produce to, and its active range if it has exactly one.
fn writable_topic(
    ctx: &mut Context,
    session: &Session,
    name: &Bytes,
) -> Result<(TopicId, Option<RangeId>), Error> {
    if !is_authorized(ctx, session, Operation::Produce, name) {
        return Err(Error::Denied);
    }
    match ctx.meta.topic_and_only_range(name).ok_or(Error::NoSuchTopic)? {
        (topic, None) if ctx.meta.topic_state(topic) == Some(TopicState::Deleting) => Err(Error::Deleting),
        found => Ok(found),
    }
}
