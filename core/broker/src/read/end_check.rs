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

use std::time::Duration;

use bytes::Bytes;
use types::collections::SortedMap;
use types::{RangeId, RangeSeq, TopicId, TopicName, VnodeId, limits};

use super::range_reader::Answer;
use super::{Reader, complete};
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::read::{ReadError, ReadOutcome, ReadTag, ReadTimer};

/// How long a reader waits for a high watermark that trails the acknowledged records.
pub(super) const WATERMARK_WAIT: Duration = Duration::from_secs(1);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Barriers tried for a topic that is moving between vnodes.
const ATTEMPTS_MAX: u8 = 4;

/// The requests that wait for a barrier.
#[derive(Debug, Default)]
pub(crate) struct EndChecks {
    /// A vnode has an entry exactly while its barrier is in progress.
    rounds: SortedMap<VnodeId, Round>,
    waiter_count: usize,
}

#[derive(Debug, Default)]
struct Round {
    waiting: Vec<EndWaiter>,
    /// How many requests had arrived when the barrier started. It proves nothing to a later one.
    started_with: usize,
    /// Arrived after the barrier started, and need the next one.
    queued: Vec<EndWaiter>,
    /// Topics whose waiting polls and streams fail with the barrier.
    idle_topics: Vec<Bytes>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct EndWaiter {
    tag: ReadTag,
    topic: TopicId,
    /// Whether this is a suspended read, whose offset seems to be beyond the end.
    is_read: bool,
    attempts: u8,
}

impl Round {
    /// Assigns the requests to a barrier that has just started.
    fn cover(&mut self, waiting: Vec<EndWaiter>) {
        assert!(self.waiting.is_empty(), "a barrier gets its requests once");
        self.started_with = waiting.len();
        self.waiting = waiting;
    }
}

impl EndWaiter {
    pub(super) fn new(tag: ReadTag, topic: TopicId) -> Self {
        Self { tag, topic, is_read: false, attempts: 0 }
    }

    pub(super) fn read(tag: ReadTag, topic: TopicId) -> Self {
        Self { tag, topic, is_read: true, attempts: 0 }
    }
}

impl EndChecks {
    pub(super) fn start(&mut self, ctx: &mut Context, waiter: EndWaiter) -> Result<(), ReadError> {
        let topic = waiter.topic;
        // For a deleted topic, the barrier shows whether its name has been reused.
        let by_name = || Some(ctx.meta.vnode_for_name(&ctx.meta.stored(topic)?.name));
        let vnode = ctx.meta.owner_of(topic).or_else(by_name).ok_or(ReadError::Unavailable)?;
        if self.waiter_count >= limits::PENDING_FETCHES_MAX {
            return Err(ReadError::Overloaded);
        }
        self.waiter_count += 1;
        probe!("read: a request waits for the next end barrier", self.rounds.contains_key(&vnode));
        match self.rounds.get_mut(&vnode) {
            Some(round) => round.queued.push(waiter),
            None => self.round(ctx, vnode).cover(vec![waiter]),
        }
        Ok(())
    }

    /// The vnode's current round, which starts now if there is none.
    fn round(&mut self, ctx: &mut Context, vnode: VnodeId) -> &mut Round {
        self.rounds.entry(vnode).or_insert_with(|| {
            ctx.barriers.start(&mut ctx.rt, Barrier::TopicEnd(vnode), [vnode]);
            Round::default()
        })
    }

    pub(super) fn check_invariants(&self) {
        let waiters = self.rounds.values().map(|round| round.waiting.len() + round.queued.len());
        assert_eq!(self.waiter_count, waiters.sum::<usize>(), "every waiting request is counted once");
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = TopicId> {
        self.rounds
            .values()
            .flat_map(|round| round.waiting.iter().chain(&round.queued))
            .map(|waiter| waiter.topic)
    }
}

impl Reader {
    /// Completes with `Confirmed` once the topic's metadata is newer than this call. Meanwhile it queries all
    /// watermarks of `ranges` that are older than `ticket`, which the caller will need next.
    pub(crate) fn confirm_end(
        &mut self,
        ctx: &mut Context,
        topic: TopicId,
        ranges: impl IntoIterator<Item = RangeSeq>,
        ticket: u64,
        tag: ReadTag,
    ) {
        for range in ranges.into_iter().map(|seq| RangeId { topic, seq }) {
            if self.is_watermark_stale(ctx, range, ticket) {
                self.ranges.watermarks.query_watermark(ctx, range);
            }
        }
        self.await_end_barrier(ctx, EndWaiter::new(tag, topic));
    }

    pub(super) fn await_end_barrier(&mut self, ctx: &mut Context, waiter: EndWaiter) {
        if let Err(error) = self.ranges.end_checks.start(ctx, waiter) {
            self.finish_end_check(ctx, waiter, Err(error));
        }
    }

    pub(super) fn on_end_barrier(&mut self, ctx: &mut Context, vnode: VnodeId, confirmed: bool) {
        let checks = &mut self.ranges.end_checks;
        let round = checks.rounds.remove(&vnode).expect("a barrier has a round");
        assert_eq!(round.waiting.len(), round.started_with, "no request joins a barrier in progress");
        checks.waiter_count -= round.waiting.len();
        if !round.queued.is_empty() {
            checks.round(ctx, vnode).cover(round.queued);
        }
        for waiter in round.waiting {
            let has_moved = ctx.meta.owner_of(waiter.topic) != Some(vnode);
            probe!("read: an end barrier fails", !confirmed);
            if confirmed && !has_moved {
                self.finish_end_check(ctx, waiter, Ok(()));
            } else if confirmed && waiter.attempts + 1 < ATTEMPTS_MAX {
                self.await_end_barrier(ctx, EndWaiter { attempts: waiter.attempts + 1, ..waiter });
            } else {
                self.finish_end_check(ctx, waiter, Err(ReadError::Unavailable));
            }
        }
        if !confirmed {
            for topic in &round.idle_topics {
                self.fail_idle_readers(ctx, topic);
            }
        }
    }

    fn finish_end_check(&mut self, ctx: &mut Context, waiter: EndWaiter, result: Result<(), ReadError>) {
        if let Some(outcome) = self.searches.on_barrier(&ctx.meta, waiter.tag, result) {
            return complete(ctx, waiter.tag, outcome);
        }
        match waiter.is_read {
            true => self.ranges.answer(ctx, waiter.tag, Answer::Barrier { confirmed: result.is_ok() }),
            false => complete(ctx, waiter.tag, ReadOutcome::Confirmed(result)),
        }
    }

    /// Starts barriers for the waiting polls and streams. Idle topics cost nothing while all peers are up.
    pub(super) fn check_idle_readers(&mut self, ctx: &mut Context) {
        ctx.rt.after(IDLE_CHECK_INTERVAL, ReadTimer::IdleCheck);
        if ctx.meta.cluster().nodes().all(|(node, _)| ctx.rt.liveness.is_up(node)) {
            return;
        }
        let checks = &mut self.ranges.end_checks;
        for round in checks.rounds.values_mut() {
            round.idle_topics.clear();
        }
        for topic in self.long_polls.topics() {
            let Ok(name) = TopicName::new(&topic) else { continue };
            let vnode = ctx.meta.vnode_for_name(&name);
            checks.round(ctx, vnode).idle_topics.push(topic);
        }
    }

    pub(super) fn fail_idle_readers(&mut self, ctx: &mut Context, topic: &[u8]) {
        let tags = self.long_polls.of_topic(topic);
        probe!("read: an idle reader fails on a cut-off node", !tags.is_empty());
        self.end_waits(ctx, tags, ReadOutcome::CutOff);
    }
}
