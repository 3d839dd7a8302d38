//! The read path, from a fetch to a page of records.
//!
//! [`fetch`] resolves the starting position. The [`collector`] gathers records range by range, up to the
//! [`high_watermark`]. A fetch that finds none is parked by [`waiting`], and passes the [`end_check`] before
//! it returns empty. Nothing here knows who is in a consumer group: see [`report`].

mod batch_slice;
mod collector;
pub(crate) mod end_check;
pub(crate) mod fetch;
pub(crate) mod high_watermark;
mod long_poll;
mod partial_batch_cache;
pub(crate) mod positions;
mod readahead;
pub(crate) mod report;
mod revocation;
mod scan;
mod seek;
pub(crate) mod skipped_records;
pub(crate) mod state;
mod waiting;

use std::collections::VecDeque;
use std::time::Duration;

use peer::Message;
use peer::message::primary::WatermarkRequest;
use storage::format::batch::Batch;
use types::{GroupName, NodeId, Offset, RangeId, SegmentId, TopicId};

use self::collector::Collector;
use self::collector::fallback::ReadError;
use self::end_check::EndChecks;
use self::fetch::DeferredFetch;
use self::high_watermark::WatermarkWaiter;
use self::high_watermark::locate::Location;
use self::high_watermark::publisher::Publisher;
use self::long_poll::LongPolls;
use self::readahead::Key;
use self::report::Report;
use self::revocation::AuthorizedFetches;
use self::seek::Seeks;
use self::waiting::PendingFetch;
use crate::api::config::Config;
use crate::api::event::{CallId, ConnectionId, RequestId, RpcId};
use crate::api::session::Session;
use crate::budget::ReadGauges;
use crate::context::Context;
use crate::metadata::deferred::Deferred;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::read::{ReadIo, ReadRpc, ReadTimer};
use crate::runtime::{InternalEvent, ReplicaResponse};
use crate::write::Writer;

pub(crate) use scan::describe_layout;
pub(crate) use waiting::PollInfo;

const CACHE_TICK: Duration = Duration::from_millis(250);

/// Owns all reads in progress, and the high watermarks that bound them.
#[derive(Debug)]
pub(crate) struct Reader {
    collector: Collector,
    publisher: Publisher,
    seeks: Seeks,
    long_polls: LongPolls<PendingFetch>,
    end_checks: EndChecks,
    deferred: Deferred<DeferredFetch>,
    fetches: AuthorizedFetches,
    reports: VecDeque<Report>,
    /// Counts wake-ups, so that a reported read can tell that it has missed one.
    wakes: u64,
    rotation: usize,
}

impl Reader {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            collector: Collector::new(&config.budget),
            publisher: Publisher::default(),
            seeks: Seeks::default(),
            long_polls: LongPolls::new(config.long_polls_max),
            end_checks: EndChecks::default(),
            deferred: Deferred::new(Barrier::DeferredRead),
            fetches: AuthorizedFetches::default(),
            reports: VecDeque::new(),
            wakes: 0,
            rotation: 0,
        }
    }

    /// Postpones the eviction of the topics that are being read or waited for.
    pub(crate) fn want_topics(&self, ctx: &mut Context) {
        for name in self.long_polls.topics().iter().filter_map(|name| types::TopicName::new(name).ok()) {
            ctx.meta.want_name(&name);
        }
        self.collector.topics().chain(self.seeks.topics()).for_each(|topic| ctx.meta.want_topic(topic));
    }

    pub(crate) fn on_event(&mut self, ctx: &mut Context, writer: &Writer, event: &InternalEvent) {
        use InternalEvent as E;
        match event {
            E::Started => {
                ctx.rt.after(CACHE_TICK, ReadTimer::Caches);
                self.check_idle_readers(ctx);
            }
            E::Suspended => {
                self.long_polls.topics().iter().for_each(|topic| self.fail_idle_readers(ctx, topic))
            }
            E::ClientDisconnected(connection) => self.on_client_disconnected(ctx, *connection),
            E::PeerConnection { node, .. } => {
                self.publisher.remove_node(*node);
                self.collector.watermarks.retry_soon(ctx);
            }
            E::AccessChanged if ctx.rt.is_serving() => self.fail_denied_fetches(ctx),
            E::RangeAdvanced(range) => {
                self.seeks.resume_fsynced(ctx, writer, &mut self.collector.watermarks);
                self.wake_range(ctx, writer, *range);
            }
            E::SegmentRegistered(segment) | E::SegmentSealed(segment) => {
                self.seeks.resume_fsynced(ctx, writer, &mut self.collector.watermarks);
                self.revalidate_watermarks(ctx, writer, [segment.range]);
            }
            E::TopicCreated(name) => self.wake_readers(ctx, writer, name),
            E::TopicDeleted { topic, name, .. } => {
                let ranges = self
                    .collector
                    .watermarks
                    .tracked_ranges()
                    .into_iter()
                    .filter(|range| range.topic == *topic);
                self.revalidate_watermarks(ctx, writer, ranges);
                name.iter().for_each(|name| self.wake_readers(ctx, writer, name));
            }
            E::TopicEvicted(topic) => {
                self.revalidate_watermarks(ctx, writer, self.collector.watermarks.ranges_of(*topic));
            }
            E::TopicMigrated(topic) | E::TopicLoaded(topic) => self.wake_topic(ctx, writer, *topic),
            E::RangesReplaced(ranges) => self.wake_topic(ctx, writer, ranges[0].topic),
            E::OwnershipChanged => self.wake_all_readers(ctx, writer, None),
            E::SnapshotInstalled(vnode) => {
                self.revalidate_watermarks(ctx, writer, self.collector.watermarks.tracked_ranges());
                self.wake_all_readers(ctx, writer, Some(*vnode));
            }
            _ => {}
        }
    }

    fn on_client_disconnected(&mut self, ctx: &mut Context, connection: ConnectionId) {
        for (id, pending) in self.long_polls.take_connection(connection) {
            self.on_long_poll_ended(ctx, id, &pending);
        }
        self.collector.forget(connection);
        self.fetches.forget(connection);
        self.deferred.forget(connection);
    }

    pub(crate) fn on_timer(&mut self, ctx: &mut Context, writer: &Writer, timer: ReadTimer) {
        match timer {
            ReadTimer::Caches => {
                ctx.rt.after(CACHE_TICK, timer);
                self.collector.tick();
            }
            ReadTimer::LongPoll(id) => self.complete_long_poll(ctx, writer, id),
            ReadTimer::Seek(id) => self.seeks.on_fsync_timeout(ctx, id),
            ReadTimer::IdleCheck => self.check_idle_readers(ctx),
            ReadTimer::Admit => self.resume_queued_readers(ctx, writer),
            ReadTimer::RetryRanges => {
                for range in self.collector.watermarks.take_due_retries(ctx) {
                    self.wake_range(ctx, writer, range);
                }
            }
            ReadTimer::PeerPolls => self.publisher.expire_watermark_polls(ctx, writer),
        }
    }

    pub(crate) fn on_rpc(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        rpc: RpcId,
        tag: ReadRpc,
        response: Option<Message>,
    ) {
        if let Some(release) =
            self.collector.watermarks.on_watermark_response(ctx, rpc, tag, response.as_ref())
        {
            self.release(ctx, writer, tag.segment.range, release);
        }
    }

    pub(crate) fn on_replica(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        node: NodeId,
        tag: ReadIo,
        response: ReplicaResponse,
    ) {
        match tag {
            ReadIo::Read { segment, from } => {
                if let Some(result) = self.collector.on_replica_read(ctx, node, segment, from, response) {
                    self.on_read_completed(ctx, writer, (segment, from), result);
                }
            }
            ReadIo::Open(id) => match response.into_store_reply() {
                storage::store::Reply::Failed(_) => self.report(ctx, Report::EndUnreadable(id)),
                _ => self.report(ctx, Report::EndRefreshed { id, may_repeat: false }),
            },
            ReadIo::Seek { id, segment } => self.seeks.on_seek_reply(
                ctx,
                writer,
                &mut self.collector.watermarks,
                node,
                (id, segment),
                response,
            ),
        }
    }

    /// Resumes every reader that was waiting for this read.
    fn on_read_completed(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        key: Key,
        mut result: Result<Vec<Batch>, ReadError>,
    ) {
        for id in self.collector.finish_store_read(ctx, writer, key, &mut result) {
            let Some(mut read) = self.collector.resume(id) else { continue };
            self.collector.apply_store_read(ctx, writer, &mut read, key, &result);
            self.continue_read(ctx, writer, id, read);
        }
    }

    pub(crate) fn on_barrier(&mut self, ctx: &mut Context, writer: &Writer, tag: Barrier, confirmed: bool) {
        match tag {
            Barrier::DeferredRead(scope) => self.retry_deferred(ctx, writer, scope, confirmed),
            Barrier::TopicEnd(vnode) => self.on_end_barrier(ctx, writer, vnode, confirmed),
            Barrier::ReplicaLookup => {
                for key in self.collector.on_missing_replica_barrier(ctx, confirmed) {
                    self.on_read_completed(ctx, writer, key, Err(ReadError::Unavailable));
                }
            }
            _ => unreachable!("the reader did not start {tag:?}"),
        }
    }

    pub(crate) fn on_watermark_request(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        node: NodeId,
        call: CallId,
        request: WatermarkRequest,
    ) {
        self.publisher.on_watermark_request(ctx, writer, node, call, request);
    }

    /// Makes the session's user pay for the reads of a connection.
    pub(crate) fn register_user(&mut self, connection: ConnectionId, session: &Session) {
        self.collector.budget.register(connection, &session.user);
    }

    /// Rotates the range that reads start with, so that a busy range cannot starve the others.
    pub(crate) fn next_rotation(&mut self) -> usize {
        self.rotation = self.rotation.wrapping_add(1);
        self.rotation
    }

    pub(crate) fn next_ticket(&mut self) -> u64 {
        self.collector.watermarks.next_ticket()
    }

    /// Queries a watermark for a lag measurement. Returns `false` if the primary cannot be queried.
    pub(crate) fn refresh_watermark(&mut self, ctx: &mut Context, range: RangeId, number: u64) -> bool {
        self.collector.watermarks.await_watermark(ctx, range, WatermarkWaiter::Lag(number))
    }

    pub(crate) fn is_watermark_stale(&self, ctx: &Context, range: RangeId, ticket: u64) -> bool {
        self.collector.watermarks.is_watermark_stale(ctx, range, ticket)
    }

    pub(crate) fn locate(&self, ctx: &Context, writer: &Writer, range: RangeId, offset: Offset) -> Location {
        self.collector.watermarks.locate(ctx, writer, range, offset)
    }

    pub(crate) fn high_watermark(&self, ctx: &Context, writer: &Writer, range: RangeId) -> Option<Offset> {
        self.collector.watermarks.high_watermark(ctx, writer, range)
    }

    pub(crate) fn readable_end(&self, ctx: &Context, writer: &Writer, range: RangeId) -> Offset {
        self.collector.watermarks.readable_end(ctx, writer, range)
    }

    pub(crate) fn unreadable(&self, topic: TopicId) -> impl Iterator<Item = RangeId> {
        self.collector.watermarks.unreadable(topic)
    }

    pub(crate) fn count_skips_at_start(
        &mut self,
        ctx: &mut Context,
        topic: TopicId,
        group: Option<GroupName>,
    ) {
        self.collector.skips.count_skips_at_start(ctx, topic, group);
    }

    pub(crate) fn record_corruption(&mut self, segment: SegmentId, from: Offset, to: Offset) {
        self.collector.skips.record_corruption(segment, from, to);
    }

    pub(crate) fn corrupt_spans(
        &self,
        ctx: &Context,
        range: RangeId,
    ) -> impl Iterator<Item = (SegmentId, Offset, Offset)> {
        self.collector.skips.corrupt_spans(ctx, range)
    }

    pub(crate) fn pending_fetches(&self) -> usize {
        self.long_polls.len()
    }

    pub(crate) fn gauges(&self) -> ReadGauges {
        self.collector.gauges()
    }
}

/// All request ids of a connection.
pub(crate) fn requests_of(connection: ConnectionId) -> std::ops::RangeInclusive<RequestId> {
    RequestId { connection, number: 0 }..=RequestId { connection, number: u64::MAX }
}
