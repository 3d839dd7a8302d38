//! Reads by range and offset, for any client protocol.
//!
//! | Call | Result |
//! |---|---|
//! | [`Reader::read`] | Committed batches, a gap with its causes, or the end |
//! | [`Reader::bounds`] | The offsets that can be read, as far as this node knows |
//! | [`Reader::wait`] | A wake-up once a range of the given keys may have advanced |
//! | [`Reader::confirm_end`] | Proof that this node is up to date, which a reply needs to report the end |
//! | [`Reader::search`] | The offset for an append time |
//!
//! The caller leaves a [`ReadTag`], which `Node` returns with a [`ReadOutcome`]. A read or search that needs
//! no I/O returns its result at once, because in a topic with many ranges nearly all of them are such.
//!
//! A disk thread checksums the batches that it reads, and the connection writes slices of the same buffer. There is no
//! `sendfile`, because nothing could verify the bytes that the kernel sends. The tail cache and shared reads save that
//! work instead. A topic's only reader would fill the page cache for nothing, so its large reads use direct I/O.
//!
//! An active segment's high watermark covers what is both committed and on the primary's disk, so a slow primary disk
//! delays consumers but not producers. An unreadable range is never treated as consumed.

mod caller;
mod empty_intervals;
mod end_check;
mod gap;
pub(crate) mod high_watermark;
mod long_poll;
mod loss;
mod partial_batch_cache;
mod range_reader;
mod readahead;
mod search;
mod shared_reads;
mod waiting;

use std::time::Duration;

use peer::Message;
use peer::message::primary::WatermarkRequest;
use types::{NodeId, Offset, RangeId, TopicId};

use self::empty_intervals::EmptyIntervals;
use self::high_watermark::locate::Location;
use self::high_watermark::publisher::Publisher;
use self::long_poll::LongPolls;
use self::range_reader::RangeReader;
use self::search::Searches;
use crate::api::config::Config;
use crate::api::event::{CallId, RpcId};
use crate::budget::ReadGauges;
use crate::context::Context;
use crate::replica::Source;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::read::{ReadIo, ReadOutcome, ReadRpc, ReadTag, ReadTimer, Refresh};
use crate::runtime::{Completion, InternalEvent, ReplicaResponse};
use crate::write::Writer;

pub(crate) use caller::Caller;
pub(crate) use empty_intervals::EmptyInterval;
pub(crate) use gap::Gap;
pub(crate) use high_watermark::stable::{Stable, Withheld};
pub(crate) use long_poll::Keys;
pub(crate) use loss::{loss_token, may_remove_lost, recorded_gaps, stops_at_losses};
pub(crate) use range_reader::Found;
pub(crate) use range_reader::batches::Batches;
pub(crate) use range_reader::budget::Metering;
pub(crate) use range_reader::remote::location_error;
pub(crate) use search::Search;

const CACHE_TICK: Duration = Duration::from_millis(250);

/// Owns the reads, waits and searches in progress, and the high watermarks that bound them.
#[derive(Debug)]
pub(crate) struct Reader {
    ranges: RangeReader,
    pub(crate) empty_intervals: EmptyIntervals,
    publisher: Publisher,
    searches: Searches,
    long_polls: LongPolls<ReadTag>,
    /// Counts wake-ups, so that a caller whose wake-up was queued can tell that it has missed another.
    wakes: u64,
}

/// The readable offsets of a range: `start..committed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// The first retained offset.
    pub(crate) start: Offset,
    /// The high watermark. A remote primary's may trail until it is refreshed.
    pub(crate) committed: Offset,
}

impl Reader {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            ranges: RangeReader::new(&config.budget),
            empty_intervals: EmptyIntervals::default(),
            publisher: Publisher::default(),
            searches: Searches::default(),
            long_polls: LongPolls::new(config.long_polls_max),
            wakes: 0,
        }
    }

    pub(crate) fn bounds(&self, ctx: &Context, writer: &Writer, range: RangeId) -> Bounds {
        let committed = self.ranges.watermarks.readable_end(ctx, writer, range);
        let start = ctx.meta.state_for(range.topic).start_of(range);
        Bounds { start, committed: committed.max(start) }
    }

    /// Keeps a remote primary's high watermark current, for a caller that reports it before reaching it.
    pub(crate) fn follow_end(&mut self, ctx: &mut Context, range: RangeId) {
        match self.is_watermark_stale(ctx, range, 0) {
            true => _ = self.ranges.watermarks.query_watermark(ctx, range),
            false => self.ranges.watermarks.poll_watermark(ctx, range),
        }
    }

    /// Drops the tag's read or wait. An outcome that is already queued still arrives, so only the tag of a wait
    /// may be used again.
    pub(crate) fn cancel(&mut self, ctx: &mut Context, tag: ReadTag) {
        self.ranges.cancel(tag);
        if self.long_polls.remove(tag) {
            ctx.rt.timers.cancel(ReadTimer::LongPoll(tag));
        }
    }

    /// Postpones the eviction of the topics that are being read or waited for.
    pub(crate) fn want_topics(&self, ctx: &mut Context) {
        for name in self.long_polls.topics().iter().filter_map(|name| types::TopicName::new(name).ok()) {
            ctx.follower.want_name(&ctx.meta, &name);
        }
        for topic in self.ranges.topics().chain(self.searches.topics()) {
            ctx.follower.want_topic(&ctx.meta, topic);
        }
    }

    pub(crate) fn on_event(&mut self, ctx: &mut Context, writer: &Writer, event: &InternalEvent) {
        use InternalEvent as E;
        match event {
            E::Started => {
                ctx.rt.after(CACHE_TICK, ReadTimer::Caches);
                self.check_idle_readers(ctx);
            }
            E::Suspended => {
                for topic in self.long_polls.topics() {
                    self.fail_idle_readers(ctx, &topic);
                }
            }
            E::PeerConnection { node, .. } => {
                self.publisher.remove_node(*node);
                self.ranges.watermarks.retry_soon(ctx);
            }
            E::RangeAdvanced(range) => {
                self.resume_fsynced_searches(ctx, writer);
                self.wake_range(ctx, writer, *range);
            }
            E::SegmentRegistered(segment) | E::SegmentSealed(segment) => {
                self.resume_fsynced_searches(ctx, writer);
                self.revalidate_watermarks(ctx, writer, [segment.range]);
            }
            E::LossesChanged(topic) => self.ranges.on_losses_changed(ctx, *topic),
            E::VerificationPassed(segment, records, _) => {
                if let Some(start) = ctx.meta.segment(*segment).map(|row| row.start) {
                    let end = Offset(start.0.saturating_add(*records));
                    self.ranges.losses.on_readable(ctx, *segment, start..end);
                }
            }
            E::LedgerChanged(range) => self.revalidate_watermarks(ctx, writer, [*range]),
            E::TopicCreated(name) | E::TopicTrashed(_, name) => self.wake_readers(ctx, name),
            E::TopicDeleted { topic, name, .. } => {
                let ranges = self.ranges.watermarks.tracked_ranges();
                self.revalidate_watermarks(
                    ctx,
                    writer,
                    ranges.into_iter().filter(|range| range.topic == *topic),
                );
                if let Some(name) = name {
                    self.wake_readers(ctx, name);
                }
            }
            E::TopicEvicted(topic) => {
                self.revalidate_watermarks(ctx, writer, self.ranges.watermarks.ranges_of(*topic));
            }
            E::TopicMigrated(topic) | E::TopicLoaded(topic) | E::PartitionsAdded(topic) => {
                self.wake_topic(ctx, *topic)
            }
            E::RangesReplaced(ranges) => self.wake_topic(ctx, ranges[0].topic),
            E::OwnershipChanged => self.wake_all_readers(ctx, None),
            E::SnapshotInstalled(vnode) => {
                self.revalidate_watermarks(ctx, writer, self.ranges.watermarks.tracked_ranges());
                self.wake_all_readers(ctx, Some(*vnode));
            }
            _ => {}
        }
    }

    pub(crate) fn on_timer(&mut self, ctx: &mut Context, writer: &Writer, timer: ReadTimer) {
        match timer {
            ReadTimer::Caches => {
                ctx.rt.after(CACHE_TICK, timer);
                if cfg!(any(test, feature = "test-hooks")) {
                    self.check_invariants();
                }
                self.ranges.tick();
                self.ranges.tick_losses(ctx);
            }
            ReadTimer::LongPoll(tag) => self.end_waits(ctx, vec![tag], ReadOutcome::TimedOut),
            ReadTimer::Search(tag) => self.resume_search(ctx, writer, tag, false),
            ReadTimer::RetrySearch(tag) => self.resume_search(ctx, writer, tag, true),
            ReadTimer::Download(topic) => self.wake_topic(ctx, topic),
            ReadTimer::IdleCheck => self.check_idle_readers(ctx),
            ReadTimer::Admit => self.ranges.admit_queued(ctx),
            ReadTimer::RetryRanges => {
                for range in self.ranges.watermarks.take_due_retries(ctx) {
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
        if let Some(release) = self.ranges.watermarks.on_watermark_response(ctx, rpc, tag, response.as_ref())
        {
            self.release(ctx, writer, tag.segment.range, release);
        }
    }

    pub(crate) fn on_replica(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        source: Source,
        tag: ReadIo,
        response: ReplicaResponse,
    ) {
        match tag {
            ReadIo::Read { segment, from } => {
                if let Some(result) = self.ranges.on_replica_read(ctx, source, segment, from, response) {
                    self.ranges.finish_store_read(ctx, writer, (segment, from), result);
                }
            }
            ReadIo::Downloaded(range) => self.wake_range(ctx, writer, range),
            ReadIo::Open(tag) => {
                let has_failed = matches!(response.into_store_reply(), storage::store::Reply::Failed(_));
                let refresh = if has_failed { Refresh::Unreadable } else { Refresh::Inconclusive };
                complete(ctx, tag, ReadOutcome::Refreshed(refresh));
            }
            ReadIo::Search(tag, segment) => self.on_search_reply(ctx, writer, tag, source, segment, response),
        }
    }

    pub(crate) fn on_barrier(&mut self, ctx: &mut Context, writer: &Writer, tag: Barrier, confirmed: bool) {
        match tag {
            Barrier::TopicEnd(vnode) => self.on_end_barrier(ctx, vnode, confirmed),
            Barrier::Download(number) => {
                ctx.replicas.remote.on_barrier(&mut ctx.rt, &ctx.meta, number, confirmed)
            }
            Barrier::ReplicaLookup => self.ranges.on_missing_replica_barrier(ctx, writer, confirmed),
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

    /// Issues a freshness ticket. A high watermark is fresh for it if it was requested afterwards.
    pub(crate) fn next_ticket(&mut self) -> u64 {
        self.ranges.watermarks.next_ticket()
    }

    pub(crate) fn is_watermark_stale(&self, ctx: &Context, range: RangeId, ticket: u64) -> bool {
        self.ranges.watermarks.is_watermark_stale(ctx, range, ticket)
    }

    pub(crate) fn locate(&self, ctx: &Context, writer: &Writer, range: RangeId, offset: Offset) -> Location {
        self.ranges.watermarks.locate(ctx, writer, range, offset)
    }

    pub(crate) fn high_watermark(&self, ctx: &Context, writer: &Writer, range: RangeId) -> Option<Offset> {
        self.ranges.watermarks.high_watermark(ctx, writer, range)
    }

    pub(crate) fn unreadable(&self, topic: TopicId) -> impl Iterator<Item = RangeId> {
        self.ranges.watermarks.unreadable(topic)
    }

    /// Visits every table, which only tests can afford.
    fn check_invariants(&self) {
        self.ranges.check_invariants();
        self.empty_intervals.check_invariants();
        self.publisher.check_invariants();
        self.searches.check_invariants();
        self.long_polls.check_invariants();
    }

    pub(crate) fn pending_fetches(&self) -> usize {
        self.long_polls.len()
    }

    pub(crate) fn gauges(&self) -> ReadGauges {
        self.ranges.gauges()
    }
}

fn complete(ctx: &mut Context, tag: ReadTag, outcome: ReadOutcome) {
    ctx.rt.complete(Completion::Read(tag, outcome));
}
