//! The assertions on a transactional id.
//!
//! A row comes from the Raft log and may hold anything, so they concern only how this node changes it, and what this
//! node keeps beside it.

use super::{Entry, Transactions};
use crate::metadata::transaction_row::{Row, State, Step};

/// Checks one change of a row, which was in the state `before` and had the transaction `number`.
pub(super) fn assert_transition(before: State, number: u64, row: &Row, step: &Step) {
    assert!(row.number >= number, "the numbers of an id's transactions only grow");
    if let State::Ending(marker) = before {
        let finished = State::Ended { is_commit: marker.is_commit };
        assert!(row.state == before || row.state == finished, "a transaction is decided once");
        assert_eq!(row.number, number, "a transaction begins only after the markers of the previous one");
    } else if let State::Ending(marker) = row.state {
        assert_eq!(before, State::Open, "only an open transaction is decided");
        assert_eq!(marker.number, number, "a decision is for the open transaction");
        assert!(step.has_changed, "a decision is stored");
    }
}

impl Entry {
    pub(super) fn assert_consistent(&self) {
        assert!(self.stored <= self.proposed, "a change is proposed before it is stored");
        assert!(self.proposed <= self.changed, "a change is made before it is proposed");
        assert!(self.ending.is_none() || self.row.marker().is_some(), "markers follow a decision");
    }
}

impl Transactions {
    /// Visits every id, which only tests can afford.
    pub(super) fn check_invariants(&self) {
        for entry in self.ids.values() {
            entry.assert_consistent();
            let is_open = self.topics.get(&entry.topic).is_some_and(|topic| topic.epoch.is_some());
            assert!(is_open, "only an open topic has ids");
            for (change, _) in &entry.held {
                assert!(
                    entry.stored < *change && *change <= entry.changed,
                    "a reply is held only for a change that is yet to be stored"
                );
            }
        }
        for id in self.by_producer.values() {
            assert!(self.ids.contains_key(id), "a producer leads to a loaded id");
        }
    }
}
