//! Delayed delivery. In some seeds, a group has a fixed delay, reads a header with each record's time, or both.
//!
//! Most times are seconds away. A few are invalid, and a few lie beyond the end of the run, which must stop no other
//! key. At most one node of such a seed has a wrong clock, so the cluster time is that of the simulator.

use bytes::Bytes;
use metadata::vnode::DeadCause;
use rand::RngExt;
use types::record::{Header, Record};
use types::settings::{DELIVERY_DELAY_MS, DELIVERY_TIME_HEADER};

use super::super::model::Write;
use super::super::settings::Changes;
use super::super::{SECOND, state};
use super::{Group, queues};
use crate::cluster::world::World;
use crate::driver::WALL_MS;
use crate::invariants::queues::Due;

const HEADER: &str = "deliver-at";
const HOUR_MS: u64 = 3_600_000;
/// A node with a wrong clock measures the cluster time to within half of a round trip, which may take twice this.
const CLOCK_ERROR: u64 = SECOND;

impl Group {
    pub(super) fn has_delay(&self) -> bool {
        !self.asked.was_unset(DELIVERY_DELAY_MS) || !self.asked.was_unset(DELIVERY_TIME_HEADER)
    }

    /// What the header says, if the group reads it.
    fn time_in(&self, record: &Record) -> Due {
        let found = record.headers.iter().find(|header| header.name == HEADER);
        let Some(header) = found.filter(|_| !self.asked.was_unset(DELIVERY_TIME_HEADER)) else {
            return Due::At(0);
        };
        match str::from_utf8(&header.value).ok().and_then(|text| text.parse::<u64>().ok()) {
            None => Due::Never(DeadCause::MalformedTime),
            Some(ms) if ms > WALL_MS + 24 * HOUR_MS => Due::Never(DeadCause::TimeTooLate),
            Some(ms) => Due::At(1000 * ms.saturating_sub(WALL_MS)),
        }
    }
}

impl World {
    pub(super) fn choose_delay(&mut self, changes: &mut Changes) {
        if queues(self).has_delays && self.chance(0.5) {
            changes.insert(DELIVERY_DELAY_MS, Some(self.pick(&["300", "3000"])));
        }
        if queues(self).has_delays && self.chance(0.6) {
            changes.insert(DELIVERY_TIME_HEADER, Some(HEADER));
        }
    }

    /// Sometimes gives a new record a time.
    pub(in super::super) fn schedule_record(&mut self, record: &mut Record) {
        if !queues(self).has_delays || record.is_tombstone() {
            return;
        }
        let now_ms = WALL_MS + self.clock.now / 1000;
        let time = match self.records.rng.random_range(0..400) {
            0..2 => "soon".to_owned(),
            2..4 => (1000 * now_ms).to_string(),
            4 => (now_ms + 2 * HOUR_MS).to_string(),
            5..15 => (now_ms - HOUR_MS).to_string(),
            15..50 => (now_ms + self.pick(&[200, 2000, 8000])).to_string(),
            _ => return,
        };
        record.headers.push(Header { name: Bytes::from_static(HEADER.as_bytes()), value: time.into() });
    }

    /// The earliest time that the clocks allow. A record is appended after it was sent.
    pub(super) fn due_time(&self, group: usize, write: &Write) -> Due {
        let group = &queues(self).groups[group];
        let delay_ms = group.asked.numbers(DELIVERY_DELAY_MS).min();
        let delayed = delay_ms.map_or(0, |delay_ms| 1000 * (write.sent_at / 1000 + delay_ms));
        let error = if state(self).model.has_clock_steps { CLOCK_ERROR } else { 0 };
        match group.time_in(&write.record) {
            Due::At(at) => Due::At(at.max(delayed).saturating_sub(error)),
            never @ Due::Never(_) => never,
        }
    }

    /// Whether the record, or in an ordered group one of its key, is due only after the run.
    pub(super) fn may_outwait_run(&self, group: usize, number: usize) -> bool {
        let model = &state(self).model;
        let group = &queues(self).groups[group];
        let numbers = if group.is_ordered() { model.history_of(number) } else { &[number] };
        let mut times = numbers.iter().map(|number| group.time_in(&model.writes[*number].record));
        times.any(|due| matches!(due, Due::At(at) if at > 1000 * HOUR_MS))
    }
}
