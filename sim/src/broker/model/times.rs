//! Checks append times and predicts the result of a seek by time.
//!
//! A record's append time is exact once a reader has seen it. Until then it lies between the arrival of its
//! request and the highest wall-clock time seen at the reply. The highest time is used because a range's
//! timestamps never decrease, even if the clock steps back.

use super::log::{Log, RecordId};
use super::position::{KeylessState, Position};
use crate::invariants::{Violation, ensure};

/// Lower bounds on the result of a seek, as known when the request arrived.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct SeekBounds {
    at_ms: u64,
    /// The lowest legal position, by key index.
    lower: Vec<usize>,
    /// Keyless records that certainly precede the target time.
    before: Vec<usize>,
}

impl Log {
    /// Checks a reported append time against its bounds and the key's other records, then stores it.
    pub(super) fn check_append_time(&mut self, id: RecordId, time: u64) -> Result<(), Violation> {
        let label = self.label(id);
        let (earliest, latest) = self.entry(id).time_bounds;
        ensure(earliest <= time && time <= latest, "TIME", || {
            format!("{label} has append time {time}, expected {earliest} to {latest}")
        })?;
        self.entry_mut(id).time_bounds = (time, time);
        let RecordId::Keyed { key, at } = id else { return Ok(()) };
        let exact = |entry: &super::log::Entry| {
            (entry.outcome.is_required() && entry.time_bounds.0 == entry.time_bounds.1)
                .then_some(entry.time_bounds.0)
        };
        let entries = &self.keys[key].entries;
        let before = entries[..at].iter().rev().find_map(exact);
        let after = entries[at + 1..].iter().find_map(exact);
        let between = before.is_none_or(|before| before <= time) && after.is_none_or(|after| time <= after);
        ensure(between, "TIME", || {
            format!(
                "{label} has append time {time}, but its key's previous record has {before:?} and its \
                 next has {after:?}"
            )
        })
    }

    /// Computes the bounds for a seek to `at_ms`. `ends_known` is whether the node knows every range's end
    /// offset.
    pub(in super::super) fn seek(&self, at_ms: u64, ends_known: bool) -> SeekBounds {
        let earlier = |entry: &super::log::Entry| entry.outcome.is_required() && entry.time_bounds.1 < at_ms;
        if !ends_known && at_ms == u64::MAX {
            return SeekBounds { at_ms, ..SeekBounds::default() };
        }
        let lower = |key: &super::log::Key| key.entries.iter().rposition(earlier).map_or(0, |last| last + 1);
        let before = (0..self.keyless.len()).filter(|at| earlier(&self.keyless[*at]));
        SeekBounds { at_ms, lower: self.keys.iter().map(lower).collect(), before: before.collect() }
    }

    /// Returns the possible positions of the cursor that a seek returned.
    pub(in super::super) fn seek_result(&self, seek_result: &SeekBounds) -> Position {
        let mut position = Position::beginning();
        if seek_result.at_ms == 0 {
            return position;
        }
        let later = |entry: &super::log::Entry| {
            entry.outcome.is_required() && entry.time_bounds.0 >= seek_result.at_ms
        };
        for (key, history) in self.keys.iter().enumerate() {
            let lower = seek_result.lower.get(key).copied().unwrap_or(0);
            let upper = history.entries.iter().position(later).unwrap_or(history.entries.len());
            position.set_candidates(key, (lower..=upper.max(lower)).collect());
        }
        for (at, entry) in self.keyless.iter().enumerate() {
            let state = match (seek_result.before.contains(&at), later(entry)) {
                (true, _) => KeylessState::Read,
                (false, true) => KeylessState::Unread,
                (false, false) => KeylessState::Either,
            };
            position.set_keyless(at, state);
        }
        position
    }
}
