//! A member that commits the offsets that a scenario dictates, without fetching.

use types::NodeId;

use super::consumer::{Consumer, Group, Protocol};
use super::{Checked, Client};
use crate::cluster::records::TIMEOUT;
use crate::cluster::world::World;
use crate::invariants::ensure;

const MEMBER: usize = 0;

impl World {
    /// Adds the only member of the group `kafka-0`.
    pub(in crate::cluster::records) fn add_scripted_kafka_member(&mut self, is_classic: bool) {
        let protocol = if is_classic { Protocol::Classic } else { Protocol::Consumer };
        let member = Consumer::new(0, 0, protocol, &mut self.records.rng);
        self.kafka().consumers.push(member);
        self.kafka().groups.push(Group::default());
        self.kafka().has_long_sessions = true;
    }

    /// Joins if necessary, and commits each partition's offset. With `None` it keeps the offset that it has, and
    /// like a real client may commit that again.
    pub(in crate::cluster::records) fn commit_as_kafka_member(
        &mut self,
        via: NodeId,
        offsets: Vec<Option<u64>>,
    ) -> Checked {
        let deadline = self.clock.now + TIMEOUT;
        loop {
            let consumer = self.consumer(MEMBER);
            for (position, offset) in consumer.positions.values_mut().zip(&offsets) {
                *position = offset.map(|offset| offset as i64).or(*position);
            }
            match consumer.view.partitions {
                0 => self.run_kafka_consumer(MEMBER, via)?,
                _ => self.coordinate(MEMBER, via).unwrap_or(Ok(()))?,
            }
            while self.requests_in_flight(Client::Consumer(MEMBER)) > 0 {
                self.run_until(self.clock.now + 1000)?;
                self.check_kafka_sockets()?;
            }
            let consumer = self.consumer(MEMBER);
            let held = consumer.offsets();
            let has_all = held.len() == offsets.len()
                && held
                    .values()
                    .zip(&offsets)
                    .all(|(held, wanted)| wanted.is_none_or(|it| it as i64 == *held));
            if has_all && consumer.member.is_settled(&held) {
                return Ok(());
            }
            ensure(self.clock.now < deadline, "LIVENESS", || {
                format!("a Kafka member cannot commit {offsets:?}")
            })?;
            self.run_until(self.clock.now + 1000)?;
        }
    }
}
