//! The heal phase of the record workload: every request gets a reply, every record is readable from every
//! node, and every sealed segment is fully replicated.
//!
//! The time limit of three minutes per stage is the simulator's own choice.

use types::collections::SortedSet;

use super::consume::Reader;
use super::model::record_label;
use crate::cluster::client::Op;
use crate::cluster::world::{SimEvent, World};
use crate::invariants::{Violation, ensure};

/// Time limit for each stage, in microseconds.
const TIMEOUT: u64 = 180_000_000;
const STEP: u64 = 500_000;

impl World {
    /// Runs the final record checks once faults have stopped.
    pub(in crate::cluster) fn heal_records(&mut self) -> Result<(), Violation> {
        if self.records.settings.is_none() {
            return Ok(());
        }
        self.records.is_draining = true;
        // Unpin the readers, because their node may have been removed.
        self.records.readers.iter_mut().for_each(|reader| reader.pinned_node = None);
        if self.is_scenario {
            self.clock.schedule_in(1, SimEvent::RecordsTick);
        }
        self.create_missing_topics()?;
        if self.records.kafka.compaction.is_some() {
            return self.heal_compaction();
        }
        self.heal_kafka_producers()?;
        self.check_nodes_accept_writes()?;
        self.wait_for(|world| {
            let request = world.records.pending.values().next();
            Ok(request
                .filter(|_| !world.producers_are_idle())
                .map(|request| format!("{request:?} is still pending")))
        })?;
        let mut factor = self.records.settings.map_or(1, |settings| settings.replication_factor);
        if self.records.constraints.is_some() {
            // This checks the policy's own factor. It comes first, so that the new readers read moved
            // replicas.
            self.wait_for(|world| Ok(world.constraint_blocker()))?;
            (factor, self.records.slowdown) = (1, 1);
        }
        if self.options.is_tiered {
            self.await_tiering(Self::find_backlog)?;
        }
        // In addition to the existing readers, read each topic from the start on every node.
        for topic in 0..self.records.topics.len() {
            for id in self.ids() {
                self.records.readers.push(Reader::pinned_to(topic, id));
            }
        }
        // A page from the location may be one tiny block, so the time limit is for every thousand records.
        let read =
            |world: &Self| world.records.readers.iter().map(|it| it.progress.seen.len()).sum::<usize>();
        while self.options.is_tiered && self.find_unread().is_some() {
            let goal = read(self) + 1000;
            self.wait_for(|world| Ok(world.find_unread().filter(|_| read(world) < goal)))?;
        }
        self.wait_for(|world| Ok(world.find_unread()))?;
        self.wait_for(|world| Ok(world.find_unreported_loss()))?;
        self.heal_groups()?;
        self.heal_kafka_consumers()?;
        self.wait_for(|world| world.replication_blocker(factor))?;
        if self.run_sick_node()? {
            self.check_nodes_accept_writes()?;
            self.wait_for(|world| Ok(world.find_unread()))?;
            self.wait_for(|world| world.replication_blocker(factor))?;
        }
        if self.run_lasting_partition()? {
            self.check_nodes_accept_writes()?;
            self.wait_for(|world| Ok(world.find_unread()))?;
            self.wait_for(|world| world.replication_blocker(factor))?;
        }
        if self.run_scattered_damage()? {
            self.check_nodes_accept_writes()?;
            self.wait_for(|world| Ok(world.find_unread()))?;
            self.wait_for(|world| Ok(world.find_unreported_loss()))?;
            self.wait_for(|world| world.replication_blocker(factor))?;
        }
        if self.run_clock_jump()? {
            self.check_nodes_accept_writes()?;
            self.wait_for(|world| Ok(world.find_unread()))?;
            self.wait_for(|world| Ok(world.find_unreported_loss()))?;
        }
        self.records.is_closed = true;
        self.wait_for(|world| {
            let request = world.records.pending.values().next();
            Ok(request.map(|request| format!("{request:?} is still pending")))
        })?;
        self.summary.records_required += u64::try_from(self.records.model.required_count()).unwrap_or(0);
        Ok(())
    }

    /// Advances time until `blocker` returns `None`, for at most `TIMEOUT`.
    pub(super) fn wait_for(
        &mut self,
        blocker: impl Fn(&Self) -> Result<Option<String>, Violation>,
    ) -> Result<(), Violation> {
        let deadline = self.clock.now + TIMEOUT;
        while let Some(reason) = blocker(self)? {
            ensure(self.clock.now < deadline, "LIVENESS", || reason.clone())?;
            let until = self.clock.now + STEP;
            self.run_until(until)?;
        }
        Ok(())
    }

    fn producers_are_idle(&self) -> bool {
        self.records.producers.iter().all(|producer| producer.is_idle())
    }

    /// Creates the topics that could not be created during the fault phase.
    pub(super) fn create_missing_topics(&mut self) -> Result<(), Violation> {
        for topic in self.records.topics.clone() {
            let deadline = self.clock.now + TIMEOUT;
            while self.latest_state_of(&topic).is_none() {
                ensure(self.clock.now < deadline, "LIVENESS", || format!("{topic} cannot be created"))?;
                if let Some(id) = self.random_serving_node() {
                    self.request(id, Op::Create(topic.clone()))?;
                }
                let until = self.clock.now + 2_000_000;
                self.run_until(until)?;
            }
        }
        Ok(())
    }

    /// Checks that every producer gets an acknowledgement through every node.
    fn check_nodes_accept_writes(&mut self) -> Result<(), Violation> {
        for id in self.ids() {
            for index in 0..self.records.producers.len() {
                let started_at = self.clock.now;
                while self.nodes.contains_key(&id) {
                    let before = self.summary.records_acknowledged;
                    if self.records.producers[index].is_idle() {
                        self.produce_on(id, index)?;
                    }
                    let until = self.clock.now + STEP / 5;
                    self.run_until(until)?;
                    if self.records.producers[index].is_idle() && self.summary.records_acknowledged > before {
                        break;
                    }
                    ensure(self.clock.now < started_at + TIMEOUT / 3, "LIVENESS", || {
                        format!(
                            "node {id} accepts no writes from client {index}; last reply: {}",
                            self.records.producers[index].last_reply
                        )
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Describes a required record that some reader has not received, if any.
    pub(super) fn find_unread(&self) -> Option<String> {
        let records = &self.records;
        records.readers.iter().enumerate().find_map(|(index, reader)| {
            let required: &SortedSet<_> = records.model.required(reader.topic);
            let missing = required.difference(&reader.progress.seen).next()?;
            let last = &reader.last_reply;
            let topic = &records.topics[reader.topic];
            Some(format!(
                "reader {index} of {topic} (pinned to {:?}) has not received {}; read {} of {}; last \
                 reply: {last}",
                reader.pinned_node,
                record_label(*missing),
                reader.progress.seen.len(),
                required.len()
            ))
        })
    }
}
