//! The end of a run with queues: they drain, and then every record's story is checked.
//!
//! `QUEUE-LIVENESS`: while the dead-letter topic is unusable, `explain group` says so. Once it is back, every group
//! finishes every record that is due. Before that, the ordered group must finish all that no dead record holds back.

use broker::Reply;
use metadata::vnode::DeadCause;
use wire::Payload;

use super::super::model::{Visibility, Write};
use super::super::{SECOND, state};
use super::{Checked, ORDERED, Queue, QueueId, STRICT, commands, is_consumable, queues};
use crate::cluster::records::TIMEOUT;
use crate::cluster::world::World;
use crate::invariants::queues::{Case, Due, Letters, Outcome, Rules, State, Story, first_free};
use crate::invariants::{Violation, ensure};

/// A new member may have to wait for an abandoned change of offsets, and the late group reads every topic whole.
const DRAIN_TIMEOUT: u64 = 3 * TIMEOUT;

impl World {
    /// The cluster has converged, and the writers have stopped.
    pub(in super::super) fn drain_queues(&mut self) -> Checked {
        if queues(self).groups.is_empty() {
            return Ok(());
        }
        self.queues_mut().draining_since = Some(self.clock.now);
        if self.takes_dead_letters() && self.chance(0.5) {
            self.refuse_dead_letters()?;
        }
        self.drain_free_keys()?;
        self.await_dead_letter_explanation()?;
        self.restore_dead_letter_topic()?;
        self.finish_all_records()?;
        if queues(self).has_redeliveries {
            self.redeliver_everywhere()?;
            self.finish_all_records()?;
        }
        self.queues_mut().draining_since = None;
        self.seal_dead_letter_topic()
    }

    fn finish_all_records(&mut self) -> Checked {
        let deadline = self.clock.now + DRAIN_TIMEOUT;
        while let Some(unfinished) = self.find_unfinished_record() {
            ensure(self.clock.now < deadline, "QUEUE-LIVENESS", || {
                format!("{unfinished}; {:?}", queues(self).workers)
            })?;
            self.run_until(self.clock.now + SECOND / 2)?;
        }
        Ok(())
    }

    /// The failing keys stay stuck meanwhile, unless their dead letters can be written. No run reaches the bound of the
    /// look-ahead, so nothing else may stop a record.
    fn drain_free_keys(&mut self) -> Checked {
        if !queues(self).groups[ORDERED].is_ordered() {
            return Ok(());
        }
        let deadline = self.clock.now + DRAIN_TIMEOUT;
        while let Some(number) = self.find_free_record() {
            ensure(self.clock.now < deadline, "QUEUE-FREE-KEY", || {
                let write = &state(self).model.writes[number];
                let record = state(self).model.describe(number);
                let newest = self.newest_state(ORDERED, write);
                format!("{record} of topic {} stays {newest:?}; {:?}", write.topic, queues(self).workers)
            })?;
            self.run_until(self.clock.now + SECOND / 2)?;
        }
        let owed = state(self).model.writes.iter().filter(|write| self.is_owed(write));
        let stuck =
            owed.filter(|write| matches!(self.newest_state(ORDERED, write), Some(State::Available(_))));
        self.summary.ordered_records_stuck += stuck.count() as u64;
        Ok(())
    }

    /// A record of the ordered group that waits for no other of its key.
    fn find_free_record(&self) -> Option<usize> {
        let model = &state(self).model;
        for topic in model.topics_where(is_consumable) {
            let queue = queues(self).by_id.get(&QueueId { group: ORDERED, topic });
            let has_dead_records = queue.is_some_and(Queue::has_dead_records);
            let state_of = |number: &usize| match self.newest_state(ORDERED, &model.writes[*number]) {
                Some(newest @ State::Dead(..)) => newest,
                Some(newest) if self.is_owed(&model.writes[*number]) => newest,
                // Lost replies can use up the deliveries of a record that no client has ever seen.
                None if has_dead_records => State::Dead(0, DeadCause::DeliveryLimit),
                // It need not exist, and nobody may wait for it for good.
                Some(_) | None => State::Finished,
            };
            let redelivered = Vec::from_iter(queue.into_iter().flat_map(Queue::redelivered));
            for history in model.histories(topic).filter(|it| !self.may_outwait_run(ORDERED, it[0])) {
                let states = Vec::from_iter(history.iter().map(state_of));
                // A redelivered record also waits for the later ones of its key.
                let has_dead = states.iter().any(|state| matches!(state, State::Dead(..)));
                if has_dead && history.iter().any(|number| redelivered.contains(number)) {
                    continue;
                }
                if let Some(index) = first_free(&states) {
                    return Some(history[index]);
                }
            }
        }
        None
    }

    fn is_owed(&self, write: &Write) -> bool {
        write.visibility == Visibility::Required
            && state(self).model.row(write.topic).is_some_and(is_consumable)
    }

    /// `None` if the record's offset is unknown.
    fn newest_state(&self, group: usize, write: &Write) -> Option<State> {
        let place = write.place?;
        let queue = queues(self).by_id.get(&QueueId { group, topic: write.topic });
        Some(queue.map_or(State::NoRow, |queue| queue.newest_state(write, place)))
    }

    fn await_dead_letter_explanation(&mut self) -> Checked {
        let deadline = self.clock.now + TIMEOUT;
        while let Some(id) = self.find_waiting_dead_records() {
            let reply = self.call_until_done(&commands::explanation(id).into())?;
            // A loss to retention outranks the cause, but quotes it.
            if let Reply::Ok(Payload::Explanation(said)) = &reply
                && String::from_utf8_lossy(&said.text).contains("dead letters")
            {
                self.summary.dead_letters_explained += 1;
                break;
            }
            ensure(self.clock.now < deadline, "QUEUE-LIVENESS", || {
                format!("dead records of {id:?} wait for their topic, but the explanation is {reply:?}")
            })?;
            self.run_until(self.clock.now + SECOND / 2)?;
        }
        Ok(())
    }

    fn find_waiting_dead_records(&self) -> Option<QueueId> {
        if self.takes_dead_letters() {
            return None;
        }
        let topics = state(self).model.topics_where(is_consumable);
        let mut ids = topics.into_iter().map(|topic| QueueId { group: STRICT, topic });
        ids.find(|id| queues(self).by_id.get(id).is_some_and(Queue::has_dead_records))
    }

    fn find_unfinished_record(&self) -> Option<String> {
        let model = &state(self).model;
        for (number, write) in model.writes.iter().enumerate().filter(|(_, write)| self.is_owed(write)) {
            for group in 0..queues(self).groups.len() {
                if let Some(newest) = self.newest_state(group, write).filter(|newest| !newest.is_over())
                    && !self.may_outwait_run(group, number)
                {
                    let id = QueueId { group, topic: write.topic };
                    return Some(format!("{} stays {newest:?} in {id:?}", model.describe(number)));
                }
            }
        }
        None
    }

    /// The topics have been read since the queues drained, so the model knows all records that exist.
    pub(in super::super) fn check_queues(&mut self) -> Checked {
        for id in Vec::from_iter(queues(self).by_id.keys().copied()) {
            let mut letters = queues(self).by_id[&id].letters.clone();
            let histories = Vec::from_iter(state(self).model.histories(id.topic).map(<[usize]>::to_vec));
            for history in histories {
                let coverage = self.check_key(id, history, &mut letters)?;
                self.summary.share_locks_certain += coverage.certain;
                self.summary.ordered_locks_renewed += coverage.renewed;
                self.summary.ordered_records_waited += coverage.waited;
                self.summary.ordered_retries_at_limit += coverage.retried_at_limit;
                self.summary.redeliveries_run += coverage.run_again;
                self.summary.delayed_deliveries += coverage.delayed;
                self.summary.delayed_records_invalid += coverage.invalid;
            }
        }
        // It comes last, so that a run reports the harm that a hidden lock has done.
        let hidden = queues(self).hidden_lock.clone();
        hidden.map_or(Ok(()), |detail| Err(Violation::new("QUEUE-HIDDEN", detail)))
    }

    /// Takes the numbers of one key's records.
    fn check_key(
        &self,
        id: QueueId,
        mut numbers: Vec<usize>,
        letters: &mut Letters,
    ) -> Result<Coverage, Violation> {
        let model = &state(self).model;
        let rules = queues(self).rules(id.group);
        numbers.sort_by_key(|number| model.writes[*number].place);
        let stories = Vec::from_iter(numbers.iter().map(|number| self.whole_story(id, *number)));
        let describe = |index: usize| format!("{} has {:?}", model.describe(numbers[index]), stories[index]);
        let explain = |Violation { invariant, detail }, records: String| {
            let topic = model.describe_topic(id.topic);
            Violation::new(invariant, format!("in {id:?}: {detail}; {records}; {rules:?}; {topic}"))
        };
        let mut cases: Vec<Case<'_>> = Vec::new();
        for (index, &number) in numbers.iter().enumerate() {
            let case = Case {
                story: &stories[index],
                rules,
                sent_at: model.writes[number].sent_at,
                due: self.due_time(id.group, &model.writes[number]),
                removable_from: model.removable_from(number),
                may_compact: model.may_compact(id.topic),
                doubts: &queues(self).doubts,
                resets: &queues(self).by_id[&id].resets,
            };
            case.check(letters).map_err(|violation| explain(violation, describe(index)))?;
            for (other, earlier) in cases.iter().enumerate().filter(|_| rules.is_ordered) {
                let both = || format!("{}; the earlier {}", describe(index), describe(other));
                case.check_after(earlier).map_err(|violation| explain(violation, both()))?;
            }
            cases.push(case);
        }
        Ok(Coverage::of(&cases, rules))
    }

    fn whole_story(&self, id: QueueId, number: usize) -> Story {
        let queue = &queues(self).by_id[&id];
        let write = &state(self).model.writes[number];
        let mut story = queue.stories.get(&number).cloned().unwrap_or_default();
        if let Some(place) = write.place {
            queue.add_history(&mut story, write, place);
        }
        story
    }
}

/// How often the checks of one key had something to check.
#[derive(Default)]
struct Coverage {
    /// The deliveries that were certainly locked when they arrived.
    certain: u64,
    /// Those of an ordered group that renewals have certainly kept locked for longer.
    renewed: u64,
    /// The records of an ordered group that were sent before the previous one of their key was locked.
    waited: u64,
    /// The deliveries of an ordered group that have followed one at the limit.
    retried_at_limit: u64,
    /// The records that were delivered after a confirmed redelivery.
    run_again: u64,
    /// The deliveries that had a time to wait for.
    delayed: u64,
    /// The records with an invalid time.
    invalid: u64,
}

impl Coverage {
    fn of(cases: &[Case<'_>], rules: Rules) -> Self {
        let mut coverage = Self::default();
        for case in cases {
            let Story { deliveries, redeliveries, .. } = case.story;
            let at_limit =
                deliveries.iter().filter(|it| rules.keeps_exhausted && it.count >= rules.limit_max);
            coverage.retried_at_limit += (at_limit.count() as u64).saturating_sub(1);
            let mut sent = redeliveries.iter().filter(|it| it.outcome == Outcome::Sent);
            let last_delivery = deliveries.last().map_or(0, |it| it.received_at);
            coverage.run_again += u64::from(sent.any(|it| it.sent_at < last_delivery));
            match case.due {
                Due::At(at) if at > case.sent_at => coverage.delayed += deliveries.len() as u64,
                Due::At(_) => {}
                Due::Never(_) => coverage.invalid += 1,
            }
            for &delivery in &case.story.deliveries {
                let until = case.held_until(delivery);
                coverage.certain += u64::from(delivery.received_at < until);
                coverage.renewed += u64::from(rules.is_ordered && until > delivery.asked_at + rules.lock_min);
            }
        }
        for pair in cases.windows(2) {
            let was_behind = pair[0].story.locks.iter().any(|lock| pair[1].sent_at < lock.from);
            coverage.waited += u64::from(was_behind && !pair[1].story.deliveries.is_empty());
        }
        coverage
    }
}
