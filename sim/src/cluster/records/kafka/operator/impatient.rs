//! The records of the [`impatient`] producers in this world's model.
//!
//! The model takes a key's records to be stored in the order of their numbers, which an abandoned write may rightly
//! break. So each of these has a key of its own, and their order is that of their offsets in a range. The model learns
//! those from the disks too, even if a record expires unread.
//!
//! [`impatient`]: super::super::impatient

use metadata::vnode::Topic;
use types::record::Record;

use super::model::Visibility;
use super::{Checked, is_open, state};
use crate::cluster::model::Outcome;
use crate::cluster::records::bytes;
use crate::cluster::world::World;
use crate::driver::WALL_MS;
use crate::invariants::abandoned::Position;
use crate::invariants::ensure;

impl World {
    /// Usually keeps the `current` one, because only the records of one topic have an order.
    pub(in super::super) fn choose_careless_topic(
        &mut self,
        current: Option<usize>,
        needs_fixed: bool,
    ) -> Option<usize> {
        let fits = |row: &Topic| is_open(row) && (row.is_fixed() || !needs_fixed);
        let current = current.filter(|topic| state(self).model.row(*topic).is_some_and(fits));
        if current.is_none() || self.chance(0.03) { self.pick_topic(fits) } else { current }
    }

    pub(in super::super) fn enter_careless_record(&mut self, topic: usize, value: &str) -> (u64, Record) {
        let now = self.clock.now;
        let model = &mut self.careless().model;
        let record = Record {
            key: Some(format!("i{}", model.writes.len()).into()),
            value: bytes(value),
            timestamp: WALL_MS + now / 1000,
            headers: Vec::new(),
        };
        let number = model.add(topic, record, now);
        (number as u64, model.writes[number].record.clone())
    }

    pub(in super::super) fn settle_careless_record(&mut self, record: u64, outcome: Outcome) -> Checked {
        let number = record as usize;
        let model = &mut self.careless().model;
        match outcome {
            Outcome::Acked => model.set_visibility(&[number], Visibility::Required),
            Outcome::Unknown => {}
            Outcome::Refused => {
                let was_read = model.writes[number].visibility == Visibility::Required;
                ensure(!was_read, "INV-3", || {
                    format!("{} is read, and then refused", model.describe(number))
                })?;
                model.set_visibility(&[number], Visibility::Forbidden);
            }
        }
        Ok(())
    }

    pub(in super::super) fn careless_position(&self, record: u64) -> Option<Position> {
        let place = state(self).model.writes[record as usize].place?;
        Some(Position { log: place.range.0, index: place.offset.0 })
    }
}
