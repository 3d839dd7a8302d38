//! The operator has a group take some of its records again, as a replay of dead letters does.
//!
//! The broker does not ask for the letters, so any record that the group has had will do. Each is named by the
//! partition of its first delivery, which may have split since.

use broker::Reply;
use wire::redelivery::{Letter, Purpose, Redeliver, Verdict};
use wire::{Payload, Request};

use super::super::commands::{Target, text};
use super::super::{AUDITOR, state};
use super::{Checked, EARLY_GROUPS, QueueId, id_of, is_consumable, is_progress_visible, queues};
use crate::cluster::records::topic_name;
use crate::cluster::world::World;
use crate::driver::WALL_MS;
use crate::invariants::queues::{Outcome, Redelivery};

/// Where the stories have a redelivery.
struct Entry {
    record: usize,
    redelivery: usize,
}

pub(super) fn redeliver(world: &mut World, to: Target) -> Checked {
    let id = QueueId { group: world.pick(&EARLY_GROUPS), topic: to.topic };
    redeliver_in(world, id, to)
}

fn redeliver_in(world: &mut World, id: QueueId, to: Target) -> Checked {
    let Some(topic) = state(world).model.topics[to.topic].stored.as_ref().map(|stored| stored.id) else {
        return Ok(());
    };
    let sent_at = world.clock.now;
    let mut letters = Vec::new();
    let mut entries = Vec::new();
    for record in world.choose_redelivered(id) {
        let queue = world.queues_mut().queue(id);
        let slot = queue.slots[&record];
        letters.push(Letter {
            partition: slot.partition.number.cast_unsigned(),
            offset: slot.offset.cast_unsigned(),
            topic: Some(topic),
            written_at_ms: WALL_MS + sent_at / 1000,
        });
        let all = &mut queue.stories.entry(record).or_default().redeliveries;
        entries.push(Entry { record, redelivery: all.len() });
        all.push(Redelivery { sent_at, answered_at: u64::MAX, outcome: Outcome::Unknown });
    }
    if letters.is_empty() {
        return Ok(());
    }
    let request = Redeliver {
        topic: text(&topic_name(to.topic)),
        group: Some(id_of(id.group).0.into_bytes()),
        purpose: Purpose::Deliver,
        dry_run: false,
        key: None,
        letters,
    };
    world.issue_then(to, Request::Redeliver(Box::new(request)), move |world, reply| {
        if let Reply::Ok(Payload::Redelivered(verdicts)) = reply
            && is_progress_visible(world, id.topic)
        {
            world.on_redelivered(id, &entries, verdicts);
        }
        Ok(())
    })
}

impl World {
    /// After the faults, no new leader makes up for a redelivery that the present one has missed.
    pub(super) fn redeliver_everywhere(&mut self) -> Checked {
        for topic in state(self).model.topics_where(is_consumable) {
            for group in EARLY_GROUPS {
                let to = Target { client: AUDITOR, node: self.pick(&self.ids()), topic };
                redeliver_in(self, QueueId { group, topic }, to)?;
                self.wait(|world| world.is_waiting(AUDITOR).then(|| "a redelivery has no reply".to_owned()))?;
            }
        }
        Ok(())
    }

    /// Favours the records that it has chosen before.
    fn choose_redelivered(&mut self, id: QueueId) -> Vec<usize> {
        let Some(queue) = queues(self).by_id.get(&id) else { return Vec::new() };
        let all = Vec::from_iter(queue.slots.keys().copied());
        let repeated = Vec::from_iter(queue.redelivered());
        let mut chosen = Vec::new();
        for _ in 0..self.pick(&[1, 4, 12]).min(all.len()) {
            let repeats = !repeated.is_empty() && self.chance(0.3);
            chosen.push(self.pick(if repeats { &repeated } else { &all }));
        }
        chosen
    }

    /// There are verdicts for the first entries.
    fn on_redelivered(&mut self, id: QueueId, entries: &[Entry], verdicts: &[Verdict]) {
        let now = self.clock.now;
        for (index, entry) in entries.iter().enumerate() {
            let verdict = verdicts.get(index);
            let outcome = match verdict {
                Some(Verdict::Sent) => Outcome::Sent,
                Some(Verdict::Repeated) => Outcome::Unknown,
                Some(Verdict::Removed) => Outcome::Removed,
                _ => Outcome::Refused,
            };
            self.summary.redeliveries_sent += u64::from(outcome == Outcome::Sent);
            self.summary.redeliveries_repeated += u64::from(outcome == Outcome::Unknown);
            self.summary.redeliveries_removed += u64::from(outcome == Outcome::Removed);
            let story = self.queues_mut().queue(id).stories.entry(entry.record).or_default();
            story.redeliveries[entry.redelivery].answered_at = now;
            story.redeliveries[entry.redelivery].outcome = outcome;
        }
    }
}
