//! Enters the impatient producers' records in the world's own model, whose other checks then apply to them too.
//!
//! In [`crate::cluster::records::model`], a producer has one key, and the readers establish the order of its records.
//! The `operator` world has its own model, and [`super::super::operator`] has the counterparts of these functions.

use bytes::Bytes;
use types::keyspace::KeyHash;
use types::record::Record;

use super::super::{Checked, FIXED_TOPIC};
use super::{Answer, Producer, Protocol};
use crate::cluster::model::Outcome;
use crate::cluster::records::model::value_of;
use crate::cluster::records::topic_name;
use crate::cluster::world::World;
use crate::driver::WALL_MS;
use crate::invariants::abandoned::{Position, Write};

impl World {
    pub(super) fn choose_impatient_topic(&mut self, index: usize) -> Option<usize> {
        let Producer { protocol, topic, .. } = self.impatient().producers[index];
        let needs_fixed = protocol == Protocol::Kafka;
        if self.kafka().careless.is_some() {
            return self.choose_careless_topic(topic, needs_fixed);
        }
        let topic = if needs_fixed { FIXED_TOPIC } else { 0 };
        self.latest_state_of(&topic_name(topic)).map(|_| topic)
    }

    /// Makes a record whose value ends with `tag`. Returns its number in the model too.
    pub(super) fn enter_impatient_record(&mut self, index: usize, topic: usize, tag: &str) -> (u64, Record) {
        if self.kafka().careless.is_some() {
            return self.enter_careless_record(topic, tag);
        }
        let request = self.next_number();
        let record = Record {
            key: Some(key_of(index)),
            value: [&value_of((request, 0), 0)[..], tag.as_bytes()].concat().into(),
            timestamp: WALL_MS + self.clock.now / 1000,
            headers: Vec::new(),
        };
        self.records.model.send(request, topic, vec![record.clone()], false, true);
        (request, record)
    }

    pub(super) fn settle_impatient_record(&mut self, record: u64, answer: Answer) -> Checked {
        let (outcome, reason) = match answer {
            Answer::Stored => (Outcome::Acked, None),
            Answer::Refused(reason) => (Outcome::Refused, Some(reason)),
            Answer::Unknown => (Outcome::Unknown, None),
        };
        if self.kafka().careless.is_some() {
            return self.settle_careless_record(record, outcome);
        }
        self.settle_produce(record, outcome, reason)
    }

    /// `None` unless the write was found.
    pub(super) fn position_of(&self, write: &Write) -> Option<Position> {
        if self.records.kafka.careless.is_some() {
            return self.careless_position(write.record);
        }
        let index = self.records.model.order_index((write.record, 0))?;
        Some(Position { log: 0, index: index as u64 })
    }
}

/// A key that stays in partition 0 while its topic grows to four partitions.
fn key_of(producer: usize) -> Bytes {
    let hash = KeyHash::murmur2(12).expect("the count is valid");
    let mut keys = (0..u32::MAX).map(|number| format!("i{producer}-{number}"));
    keys.find(|key| hash.of(key.as_bytes()) == 0).expect("there are enough keys").into()
}
