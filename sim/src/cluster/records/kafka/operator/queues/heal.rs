//! The end of a run with queues: they drain, and then every record's story is checked.
//!
//! `QUEUE-LIVENESS`: while the dead-letter topic is unusable, `explain group` says so. Once it is back, every group
//! finishes every record.

use broker::Reply;
use wire::Payload;

use super::super::model::Visibility;
use super::super::{SECOND, state};
use super::{Checked, LATE, LOOSE, Queue, QueueId, STRICT, commands, is_consumable, queues};
use crate::cluster::records::TIMEOUT;
use crate::cluster::world::World;
use crate::invariants::queues::{Case, State, Story};
use crate::invariants::{Violation, ensure};

/// A new member may have to wait for an abandoned change of offsets, and the late group reads every topic whole.
const DRAIN_TIMEOUT: u64 = 3 * TIMEOUT;

impl World {
    /// The cluster has converged, and the writers have stopped.
    pub(in super::super) fn drain_queues(&mut self) -> Checked {
        if queues(self).groups.is_empty() {
            return Ok(());
        }
        self.queues_mut().is_draining = true;
        self.await_dead_letter_explanation()?;
        self.restore_dead_letter_topic()?;
        let deadline = self.clock.now + DRAIN_TIMEOUT;
        while let Some(unfinished) = self.find_unfinished_record() {
            ensure(self.clock.now < deadline, "QUEUE-LIVENESS", || {
                format!("{unfinished}; {:?}", queues(self).workers)
            })?;
            self.run_until(self.clock.now + SECOND / 2)?;
        }
        self.queues_mut().is_draining = false;
        self.seal_dead_letter_topic()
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
        for (number, write) in model.writes.iter().enumerate() {
            let is_owed =
                write.visibility == Visibility::Required && model.row(write.topic).is_some_and(is_consumable);
            let Some(place) = write.place.filter(|_| is_owed) else { continue };
            for group in [LATE, LOOSE, STRICT] {
                let id = QueueId { group, topic: write.topic };
                let queue = queues(self).by_id.get(&id);
                let newest = queue.map_or(State::NoRow, |queue| queue.newest_state(write, place));
                if !matches!(newest, State::Finished | State::Expired) {
                    return Some(format!("{} stays {newest:?} in {id:?}", model.describe(number)));
                }
            }
        }
        None
    }

    /// The topics have been read since the queues drained, so the model knows all records that exist.
    pub(in super::super) fn check_queues(&mut self) -> Checked {
        for id in Vec::from_iter(queues(self).by_id.keys().copied()) {
            self.summary.share_locks_certain += self.check_stories(id)?;
        }
        Ok(())
    }

    /// Returns how many deliveries were certainly locked when they arrived.
    fn check_stories(&self, id: QueueId) -> Result<u64, Violation> {
        let model = &state(self).model;
        let queue = &queues(self).by_id[&id];
        let rules = queues(self).rules(id.group);
        let mut letters = queue.letters.clone();
        let mut certain = 0;
        for (number, write) in model.writes.iter().enumerate().filter(|(_, write)| write.topic == id.topic) {
            let mut story: Story = queue.stories.get(&number).cloned().unwrap_or_default();
            for point in write.place.map(|place| queue.points(write, place)).unwrap_or_default() {
                story.add_point(point);
            }
            let case = Case {
                story: &story,
                rules,
                sent_at: write.sent_at,
                removable_from: model.removable_from(number),
                doubts: &queues(self).doubts,
            };
            if let Err(Violation { invariant, detail }) = case.check(&mut letters) {
                let record = model.describe(number);
                let topic = model.describe_topic(id.topic);
                let detail = format!("{record} in {id:?}: {detail}; {story:?}; {rules:?}; {topic}");
                return Err(Violation::new(invariant, detail));
            }
            certain +=
                story.deliveries.iter().filter(|it| it.received_at < case.held_until(**it)).count() as u64;
        }
        Ok(certain)
    }
}
