//! Counts the requests, records and errors of a run.

use std::collections::BTreeMap;
use std::time::Duration;

/// Counters for one connection, or summed over all.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Successful requests or received pushes.
    pub(super) operations: u64,
    /// Records produced or consumed.
    pub(super) records: u64,
    /// Total size of the record values.
    pub(super) bytes: u64,
    /// Connections that failed during the run.
    pub(super) lost_connections: u64,
    /// Time from the deadline to the last counted response.
    pub(super) overtime: Duration,
    /// Error counts by message.
    pub(super) errors: BTreeMap<String, u64>,
}

impl Tally {
    pub(super) fn add(&mut self, other: Self) {
        self.operations += other.operations;
        self.records += other.records;
        self.bytes += other.bytes;
        self.lost_connections += other.lost_connections;
        self.overtime = self.overtime.max(other.overtime);
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }

    pub(super) fn record_error(&mut self, error: String) {
        *self.errors.entry(error).or_default() += 1;
    }

    pub(super) fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_message() {
        let mut one = Tally::default();
        let mut other = Tally::default();
        one.record_error("overloaded".to_owned());
        other.record_error("overloaded".to_owned());
        other.record_error("timeout".to_owned());
        one.add(other);
        assert_eq!((one.errors["overloaded"], one.error_count()), (2, 3));
    }
}
