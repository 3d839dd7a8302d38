//! Lets a new Kafka producer write although the tail of its range is unread, or unreachable.
//!
//! A producer has no batch in records that were sealed before it got its id. Only the node that issued the id knows
//! the order of those two events, so the primary asks all nodes. No clock is involved. A node that has forgotten
//! either event says no, and the producer then waits for the tail like any other.

use std::collections::VecDeque;
use std::time::Duration;

use peer::Message;
use peer::message::primary::Newcomer;
use types::collections::SortedMap;
use types::{Offset, ProducerId, RangeId};

use super::Ranges;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::tags::write::NewcomerRpc;

const IDS_MAX: usize = 16_384;
const SEALS_MAX: usize = 65_536;
const QUESTIONS_MAX: usize = 1024;
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Newcomers {
    /// The number of ids that this process has issued.
    issued: u64,
    /// The latest of those ids, oldest first.
    ids: VecDeque<ProducerId>,
    /// The value of `issued` before each of them.
    numbers: SortedMap<ProducerId, u64>,
    /// The value of `issued` when this process learned that a range is sealed up to an offset.
    seals: SortedMap<(RangeId, Offset), u64>,
    questions_in_flight: usize,
}

impl Newcomers {
    pub(crate) fn on_issued(&mut self, id: ProducerId) {
        if self.ids.len() == IDS_MAX
            && let Some(oldest) = self.ids.pop_front()
        {
            self.numbers.remove(&oldest);
        }
        self.ids.push_back(id);
        self.numbers.insert(id, self.issued);
        self.issued += 1;
    }

    /// Notes where the range's tail ends, if it has one.
    pub(crate) fn note_tail(&mut self, meta: &Catalog, id: RangeId) {
        let vnode = meta.state_for(id.topic);
        if let Some(end) = vnode.sealed_end_of(id).filter(|end| vnode.awaits_producers(id, *end)) {
            self.note_seal(id, end);
        }
    }

    /// Returns the number of ids that were issued before this process knew of the seal.
    fn note_seal(&mut self, id: RangeId, end: Offset) -> u64 {
        if let Some((_, issued)) = self.seals.range((id, end)..=(id, Offset(u64::MAX))).next() {
            return *issued;
        }
        if self.seals.len() == SEALS_MAX {
            self.seals.clear();
        }
        self.seals.insert((id, end), self.issued);
        self.issued
    }

    pub(super) fn forget_covered(&mut self, meta: &Catalog) {
        self.seals.retain(|(id, end), _| {
            !meta.has_tombstone(id.topic) && meta.state_for(id.topic).producers_end(*id) < *end
        });
    }

    /// Answers a primary. A node that does not hold the topic learns of the seal from the question.
    pub(crate) fn confirm(&mut self, question: Newcomer) -> bool {
        let issued_before = self.note_seal(question.range, question.sealed_end);
        self.numbers.get(&question.producer).is_some_and(|number| *number >= issued_before)
    }

    pub(super) fn ask_peers(&mut self, ctx: &mut Context, question: Newcomer) {
        if self.questions_in_flight >= QUESTIONS_MAX {
            return;
        }
        for (node, _) in ctx.meta.cluster().nodes() {
            if node != ctx.rt.config.node && ctx.rt.liveness.is_up(node) {
                self.questions_in_flight += 1;
                ctx.rt.call(node, NewcomerRpc(question), Message::Newcomer(question), QUESTION_TIMEOUT);
            }
        }
    }
}

impl Ranges {
    pub(in crate::write) fn newcomers_mut(&mut self) -> &mut Newcomers {
        &mut self.shared.newcomers
    }

    pub(in crate::write) fn on_newcomer_answer(
        &mut self,
        ctx: &mut Context,
        question: Newcomer,
        is_new: bool,
    ) {
        assert!(self.shared.newcomers.questions_in_flight > 0, "each question has one answer");
        self.shared.newcomers.questions_in_flight -= 1;
        if is_new {
            self.update(ctx, question.range, |range, env| {
                range.producers.kafka.on_newcomer(question);
                range.append_waiting(env);
            });
            self.run_follow_ups(ctx);
        }
    }
}
