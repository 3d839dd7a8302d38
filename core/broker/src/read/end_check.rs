//! Confirms that this node is up to date before it reports the end of a topic.
//!
//! A node that is cut off cannot see that the others have sealed its segments and continued in new ones. New
//! segments are registered through Raft, so a read barrier on the topic's vnode reveals them all. An empty
//! fetch therefore passes a barrier and reads once more, and a seek passes one first. This needs no lease, so
//! it also holds before the node notices the partition, and after a pause.
//!
//! - Replies that carry records wait for a barrier only if a position seems to be beyond the end.
//! - Each vnode has one barrier in progress, shared by the requests that arrived before it started.
//! - While a peer is disconnected, waiting polls and streams are checked too, so that their clients can move.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use types::{RangeId, TopicId, TopicName, VnodeId, limits};
use wire::Reason;

use super::Reader;
use super::report::{Checkpoint, Report};
use super::state::{BoundsBarrier, Read, ReadPurpose};
use super::waiting::PendingFetch;
use crate::api::event::RequestId;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::read::ReadTimer;
use crate::write::Writer;

/// How long a reader waits for a high watermark that trails the acknowledged records.
pub(super) const WATERMARK_WAIT: Duration = Duration::from_secs(1);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Barriers tried for a topic that is moving between vnodes.
const ATTEMPTS_MAX: u8 = 4;

/// The requests that wait for a barrier.
#[derive(Debug, Default)]
pub(crate) struct EndChecks {
    /// A vnode has an entry exactly while its barrier is in progress.
    rounds: BTreeMap<VnodeId, Round>,
    waiter_count: usize,
}

#[derive(Debug, Default)]
struct Round {
    waiting: Vec<Waiter>,
    /// Arrived after the barrier started, and need the next one.
    queued: Vec<Waiter>,
    /// Topics whose waiting polls and streams fail with the barrier.
    idle_topics: Vec<Bytes>,
}

#[derive(Debug)]
struct Waiter {
    id: RequestId,
    topic: TopicId,
    /// The time that a seek looks for. `None` for a fetch, whose reader is suspended.
    seek_ms: Option<u64>,
    attempts: u8,
}

impl Reader {
    /// Completes a fetch that has no records and will not wait for new ones.
    pub(super) fn finish_empty_fetch(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        read: Read,
    ) {
        match (read.final_deadline, read.failed()) {
            (None, None) if ctx.meta.may_be_stale() && !read.hit_filter_limit() => {
                let topic = read.id;
                // The final pass would send these queries one at a time.
                for position in read.positions() {
                    let range = RangeId { topic, seq: position.range };
                    if self.collector.watermarks.is_watermark_stale(ctx, range, read.ticket) {
                        self.collector.watermarks.query_watermark(ctx, range);
                    }
                }
                self.collector.suspend(id, read);
                self.await_end_barrier(ctx, writer, Waiter { id, topic, seek_ms: None, attempts: 0 });
            }
            (Some(deadline), Some(Reason::Unavailable))
                if deadline > ctx.rt.now && self.long_polls.has_capacity() =>
            {
                probe!("read: a confirmed fetch waits for an unavailable range");
                self.start_long_poll(ctx, writer, id, deadline, read);
            }
            _ => self.reply_to_fetch(ctx, id, read),
        }
    }

    /// Continues a read whose current position seems to be beyond the end, once the metadata is confirmed.
    pub(super) fn resume_after_barrier(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        read: Read,
    ) {
        let waiter = Waiter { id, topic: read.id, seek_ms: None, attempts: 0 };
        self.collector.suspend(id, read);
        self.await_end_barrier(ctx, writer, waiter);
    }

    pub(super) fn seek_after_barrier(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        topic: TopicId,
        at_ms: u64,
    ) {
        self.await_end_barrier(ctx, writer, Waiter { id, topic, seek_ms: Some(at_ms), attempts: 0 });
    }

    fn await_end_barrier(&mut self, ctx: &mut Context, writer: &Writer, waiter: Waiter) {
        let meta = &ctx.meta;
        // For a deleted topic, the barrier shows whether its name has been reused.
        let by_name = || Some(meta.vnode_for_name(&meta.state_for(waiter.topic).topic(waiter.topic)?.name));
        let Some(vnode) = meta.owner_of(waiter.topic).or_else(by_name) else {
            return self.fail_end_waiter(ctx, writer, &waiter, Reason::Unavailable);
        };
        let checks = &mut self.end_checks;
        if checks.waiter_count >= limits::PENDING_FETCHES_MAX {
            return self.fail_end_waiter(ctx, writer, &waiter, Reason::Overloaded);
        }
        checks.waiter_count += 1;
        probe!("read: a request waits for the next end barrier", checks.rounds.contains_key(&vnode));
        match checks.rounds.get_mut(&vnode) {
            Some(round) => round.queued.push(waiter),
            None => self.end_round(ctx, vnode).waiting.push(waiter),
        }
    }

    /// The vnode's current round, which starts now if there is none.
    fn end_round(&mut self, ctx: &mut Context, vnode: VnodeId) -> &mut Round {
        self.end_checks.rounds.entry(vnode).or_insert_with(|| {
            ctx.meta.start_read_barrier(&mut ctx.rt, Barrier::TopicEnd(vnode), [vnode]);
            Round::default()
        })
    }

    pub(super) fn on_end_barrier(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        vnode: VnodeId,
        confirmed: bool,
    ) {
        let round = self.end_checks.rounds.remove(&vnode).expect("a barrier has a round");
        self.end_checks.waiter_count -= round.waiting.len();
        if !round.queued.is_empty() {
            self.end_round(ctx, vnode).waiting = round.queued;
        }
        for waiter in round.waiting {
            let has_moved = ctx.meta.owner_of(waiter.topic) != Some(vnode);
            probe!("read: an end barrier fails", !confirmed);
            if confirmed && !has_moved {
                self.resume_end_waiter(ctx, writer, &waiter);
            } else if confirmed && waiter.attempts + 1 < ATTEMPTS_MAX {
                self.await_end_barrier(ctx, writer, Waiter { attempts: waiter.attempts + 1, ..waiter });
            } else {
                self.fail_end_waiter(ctx, writer, &waiter, Reason::Unavailable);
            }
        }
        if !confirmed {
            round.idle_topics.iter().for_each(|topic| self.fail_idle_readers(ctx, topic));
        }
    }

    fn resume_end_waiter(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        &Waiter { id, topic, seek_ms, .. }: &Waiter,
    ) {
        if let Some(at_ms) = seek_ms {
            return self.seeks.start_seek(ctx, writer, &mut self.collector.watermarks, id, topic, at_ms);
        }
        let Some(mut read) = self.collector.resume(id) else { return };
        if read.bounds_barrier == BoundsBarrier::Needed {
            read.bounds_barrier = BoundsBarrier::Passed;
            return self.continue_read(ctx, writer, id, read);
        }
        self.checkpoint(ctx, writer, id, read, Checkpoint::EndConfirmed);
    }

    fn fail_end_waiter(&mut self, ctx: &mut Context, writer: &Writer, waiter: &Waiter, reason: Reason) {
        match self.collector.resume(waiter.id) {
            Some(mut read) if read.bounds_barrier == BoundsBarrier::Needed => {
                read.bounds_barrier = BoundsBarrier::Failed;
                self.continue_read(ctx, writer, waiter.id, read);
            }
            None if waiter.seek_ms.is_none() => {}
            _ => ctx.reply(waiter.id, Err(reason)),
        }
    }

    /// Starts barriers for the waiting polls and streams. Idle topics cost nothing while all peers are up.
    pub(super) fn check_idle_readers(&mut self, ctx: &mut Context) {
        ctx.rt.after(IDLE_CHECK_INTERVAL, ReadTimer::IdleCheck);
        let are_all_up = ctx.meta.cluster().nodes().all(|(node, _)| ctx.rt.liveness.is_up(node));
        if are_all_up || !ctx.meta.may_be_stale() {
            return;
        }
        self.end_checks.rounds.values_mut().for_each(|round| round.idle_topics.clear());
        for topic in self.long_polls.topics() {
            let Ok(name) = TopicName::new(&topic) else { continue };
            let vnode = ctx.meta.vnode_for_name(&name);
            self.end_round(ctx, vnode).idle_topics.push(topic);
        }
    }

    pub(super) fn fail_idle_readers(&mut self, ctx: &mut Context, topic: &[u8]) {
        for (id, pending) in self.long_polls.take_topic(topic) {
            probe!("read: an idle reader fails on a cut-off node");
            self.on_long_poll_ended(ctx, id, &pending);
            match pending {
                PendingFetch::StreamNoTopic
                | PendingFetch::AtEnd(Read { purpose: ReadPurpose::Stream { .. }, .. }) => {
                    self.report(ctx, Report::StreamUnavailable(id));
                }
                PendingFetch::NoTopic(..) | PendingFetch::AtEnd(_) => {
                    ctx.reply(id, Err(Reason::Unavailable));
                }
            }
        }
    }
}

/// Whether a barrier for the named topic would fail at once.
pub(crate) fn is_cut_off_from_topic(ctx: &Context, name: &[u8]) -> bool {
    let meta = &ctx.meta;
    ctx.meta.may_be_stale()
        && TopicName::new(name).is_ok_and(|name| meta.is_cut_off_from(meta.vnode_for_name(&name)))
}
