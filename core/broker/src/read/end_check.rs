//! Confirms that this node is up to date before it reports the end of a topic.
//!
//! A node that is cut off cannot see that the others have sealed its segments and continued in new ones. New
//! segments are registered through Raft, so a read barrier on the topic's vnode reveals them all. An empty
//! fetch therefore passes a barrier and reads once more, and a seek passes one first. This needs no lease, so
//! it also holds before the node notices the partition, and after a pause.
//!
//! - Replies that carry records never wait for a barrier.
//! - Each vnode has one barrier in progress, shared by the requests that arrived before it started.
//! - While a peer is disconnected, waiting polls and streams are checked too, so that their clients can move.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use types::{Instant, RangeId, TopicId, TopicName, VnodeId, limits};
use wire::Reason;

use crate::api::action::Reply;
use crate::api::event::RequestId;
use crate::metadata::BarrierPurpose;
use crate::mutants::Mutant;
use crate::node::Node;
use crate::read::fetch::{self, PendingFetch};
use crate::read::reader::{ReadPurpose, Reader};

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
    idle_check_at: Instant,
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

impl Node {
    pub(super) fn must_confirm_end(&self) -> bool {
        self.metadata_may_be_stale() && !self.ctx.config.has_mutant(Mutant::TrustLocalEnd)
    }

    /// Whether a barrier for the named topic would fail at once.
    pub(super) fn is_cut_off_from_topic(&self, name: &[u8]) -> bool {
        let meta = &self.ctx.meta;
        self.must_confirm_end()
            && TopicName::new(name).is_ok_and(|name| meta.is_cut_off_from(meta.vnode_for_name(&name)))
    }

    /// Completes a fetch that has no records and will not wait for new ones.
    pub(super) fn finish_empty_fetch(&mut self, id: RequestId, reader: Reader) {
        match (reader.final_deadline, reader.failed()) {
            (None, None) if self.must_confirm_end() && !reader.hit_filter_limit() => {
                let topic = reader.id();
                // The final pass would send these queries one at a time.
                for position in reader.positions() {
                    let range = RangeId { topic, seq: position.range };
                    if self.is_watermark_stale(range, reader.ticket) {
                        self.query_watermark(range);
                    }
                }
                self.reads.suspend(id, reader);
                self.await_end_barrier(Waiter { id, topic, seek_ms: None, attempts: 0 });
            }
            (Some(deadline), Some(fetch::Error::Unavailable))
                if deadline > self.ctx.now && self.long_polls.has_capacity() =>
            {
                self.start_long_poll(id, deadline, reader);
            }
            _ => self.reply_to_fetch(id, reader),
        }
    }

    pub(super) fn seek_after_barrier(&mut self, id: RequestId, topic: TopicId, at_ms: u64) {
        self.await_end_barrier(Waiter { id, topic, seek_ms: Some(at_ms), attempts: 0 });
    }

    fn await_end_barrier(&mut self, waiter: Waiter) {
        let meta = &self.ctx.meta;
        // A deletion is final, so it needs no confirmation.
        let Some(topic) = meta.state_for(waiter.topic).topic(waiter.topic) else {
            return self.resume_end_waiter(&waiter);
        };
        let vnode = meta.owner_of(waiter.topic).unwrap_or_else(|| meta.vnode_for_name(&topic.name));
        let checks = &mut self.reads.end_checks;
        if checks.waiter_count >= limits::PENDING_FETCHES_MAX {
            return self.fail_end_waiter(&waiter, Reason::Overloaded);
        }
        checks.waiter_count += 1;
        match checks.rounds.get_mut(&vnode) {
            Some(round) => round.queued.push(waiter),
            None => self.end_round(vnode).waiting.push(waiter),
        }
    }

    /// The vnode's current round, which starts now if there is none.
    fn end_round(&mut self, vnode: VnodeId) -> &mut Round {
        self.reads.end_checks.rounds.entry(vnode).or_insert_with(|| {
            self.ctx.start_read_barrier(BarrierPurpose::TopicEnd(vnode), [vnode]);
            Round::default()
        })
    }

    pub(crate) fn on_end_barrier(&mut self, vnode: VnodeId, confirmed: bool) {
        let Some(round) = self.reads.end_checks.rounds.remove(&vnode) else { return };
        self.reads.end_checks.waiter_count -= round.waiting.len();
        if !round.queued.is_empty() {
            self.end_round(vnode).waiting = round.queued;
        }
        for waiter in round.waiting {
            let has_moved = self.ctx.meta.owner_of(waiter.topic) != Some(vnode);
            if confirmed && !has_moved {
                self.resume_end_waiter(&waiter);
            } else if confirmed && waiter.attempts + 1 < ATTEMPTS_MAX {
                self.await_end_barrier(Waiter { attempts: waiter.attempts + 1, ..waiter });
            } else {
                self.fail_end_waiter(&waiter, Reason::Unavailable);
            }
        }
        if !confirmed {
            round.idle_topics.iter().for_each(|topic| self.fail_idle_readers(topic));
        }
    }

    fn resume_end_waiter(&mut self, &Waiter { id, topic, seek_ms, .. }: &Waiter) {
        if let Some(at_ms) = seek_ms {
            return self.start_seek(id, topic, at_ms);
        }
        let Some(mut reader) = self.reads.resume(id) else { return };
        if let ReadPurpose::Fetch { member: Some(member), deadline, .. } = &reader.purpose {
            if !self.has_member(&member.key, &member.cursor.member) {
                // The member left, so its ranges are no longer its to read.
                return self.reply_to_fetch(id, reader);
            }
            if self.assignment_changed(member) {
                return self.start_fetch(id, member.request.clone(), *deadline, false);
            }
        }
        reader.final_deadline = Some(self.ctx.now.plus(WATERMARK_WAIT));
        reader.rescan(None);
        self.continue_read(id, reader.without_waiting());
    }

    fn fail_end_waiter(&mut self, waiter: &Waiter, reason: Reason) {
        if waiter.seek_ms.is_some() || self.reads.resume(waiter.id).is_some() {
            self.ctx.reply(waiter.id, Reply::Failed(reason));
        }
    }

    /// Starts barriers for the waiting polls and streams. Idle topics cost nothing while all peers are up.
    pub(super) fn check_idle_readers(&mut self) {
        if self.ctx.now < self.reads.end_checks.idle_check_at {
            return;
        }
        self.reads.end_checks.idle_check_at = self.ctx.now.plus(IDLE_CHECK_INTERVAL);
        let are_all_up = self.ctx.meta.cluster().nodes().all(|(node, _)| self.ctx.liveness.is_up(node));
        if are_all_up || !self.must_confirm_end() {
            return;
        }
        self.reads.end_checks.rounds.values_mut().for_each(|round| round.idle_topics.clear());
        for topic in self.long_polls.topics() {
            let Ok(name) = TopicName::new(&topic) else { continue };
            self.end_round(self.ctx.meta.vnode_for_name(&name)).idle_topics.push(topic);
        }
    }

    fn fail_idle_readers(&mut self, topic: &[u8]) {
        for (id, pending) in self.long_polls.take_topic(topic) {
            self.on_long_poll_ended(&pending);
            match pending {
                PendingFetch::StreamNoTopic
                | PendingFetch::AtEnd(Reader { purpose: ReadPurpose::Stream { .. }, .. }) => {
                    self.end_stream(id, Reason::Unavailable);
                }
                PendingFetch::NoTopic(..) | PendingFetch::AtEnd(_) => {
                    self.ctx.reply(id, Reply::Failed(Reason::Unavailable));
                }
            }
        }
    }
}
