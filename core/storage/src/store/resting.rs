//! Copies that nobody has appended to for a while record their durable end.
//!
//! That is two syncs for each, and nobody waits for it; but appends share the device with it. So those of a tick go a few
//! at a time, each group when the one before is done.
//! On a device so slow that this takes long, the rest go together: there it is the waiting that costs, not their number.

use std::collections::VecDeque;
use std::ops::Bound;
use std::time::Duration;

use types::{Instant, SegmentId, limits};

use super::Store;
use super::desk::Desk;

/// Ends recorded after each tick, at the most.
const PER_TICK: usize = 32;
/// Ends recorded side by side: an append finds no more before it at the device.
const PER_GROUP: usize = 4;
/// For how long after their tick they go in groups.
const WITHIN: Duration = Duration::from_millis(50);

/// What is left to do since the last tick.
#[derive(Debug, Default)]
pub(super) struct Resting {
    due: VecDeque<SegmentId>,
    ticked_at: Instant,
    /// The last of a tick that could not take all: those behind it come first with the next.
    last: Option<SegmentId>,
    /// Jobs under way.
    pub(super) recording: usize,
}

impl Desk {
    fn has_rested(&self, since: Instant) -> bool {
        self.now.since(since) >= Duration::from_millis(limits::IDLE_RECORD_MS)
    }
}

impl Store {
    /// Looks who is due, unless some of the last tick are still waiting, and begins.
    pub(super) fn record_ends(&mut self) {
        let desk = &mut self.desk;
        if !desk.resting.due.is_empty() {
            return;
        }
        // Whoever reads many copies would wait for each of these groups.
        let most = if desk.opening > 0 { PER_GROUP } else { PER_TICK };
        let last = desk.resting.last;
        let behind =
            desk.unrecorded.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let before = desk.unrecorded.iter().take_while(|(segment, _)| Some(**segment) <= last);
        let due = behind.chain(before).filter(|(_, since)| desk.has_rested(**since));
        let due: VecDeque<SegmentId> = due.map(|(segment, _)| *segment).take(most).collect();
        desk.resting.last = due.get(most - 1).copied();
        (desk.resting.due, desk.resting.ticked_at) = (due, desk.now);
        self.record_next();
    }

    /// Takes the completion of a record; one that failed changes nothing.
    pub(super) fn end_recorded(&mut self) {
        self.desk.resting.recording -= 1;
        self.record_next();
    }

    fn record_next(&mut self) {
        if self.desk.resting.recording > 0 {
            return;
        }
        let is_slow = self.desk.now.since(self.desk.resting.ticked_at) > WITHIN;
        while (is_slow || self.desk.resting.recording < PER_GROUP)
            && let Some(segment) = self.desk.resting.due.pop_front()
        {
            // It may be in use again.
            if self.desk.unrecorded.get(&segment).is_some_and(|since| self.desk.has_rested(*since)) {
                self.desk.unrecorded.remove(&segment);
                self.with(segment, |copy, desk| copy.record_end(desk));
            }
        }
    }
}
