//! The ranges that have changed recently, in the topics that Kafka clients fetch. With this journal, a fetch can pass
//! over its idle partitions, although the node keeps nothing of the fetch before.
//!
//! A journal may name too much, but never too little. Whatever it cannot describe removes it, and without a journal
//! every range counts as changed.
//!
//! All idle partitions are read again, behind a read barrier, before a response without records, because the client
//! would take that for the end. They are also read when a redirect may be due.

use std::collections::VecDeque;

use types::collections::SortedMap;
use types::{RangeId, RangeSeq, TopicId};

/// A reader that misses more changes of a topic visits all its partitions, many of which then have records.
const ENTRIES_MAX: usize = 256;

/// Has at most one journal for each loaded topic.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    last: u64,
    journals: SortedMap<TopicId, Journal>,
}

#[derive(Debug)]
struct Journal {
    /// `entries` covers every change with a higher number.
    complete_after: u64,
    /// With their numbers, oldest first.
    entries: VecDeque<(u64, RangeSeq)>,
}

impl Changes {
    /// The number of the latest change. It says nothing about a topic that is not tracked by now.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn track(&mut self, topic: TopicId) {
        let complete_after = self.last;
        self.journals.entry(topic).or_insert_with(|| Journal { complete_after, entries: VecDeque::new() });
    }

    pub(crate) fn on_range_changed(&mut self, range: RangeId) {
        let Some(journal) = self.journals.get_mut(&range.topic) else { return };
        self.last += 1;
        if journal.entries.back().is_some_and(|(_, seq)| *seq == range.seq) {
            journal.entries.pop_back();
        } else if journal.entries.len() == ENTRIES_MAX
            && let Some((number, _)) = journal.entries.pop_front()
        {
            journal.complete_after = number;
        }
        journal.entries.push_back((self.last, range.seq));
    }

    pub(crate) fn on_topic_changed(&mut self, topic: TopicId) {
        self.last += 1;
        self.journals.remove(&topic);
    }

    pub(crate) fn on_all_changed(&mut self) {
        self.last += 1;
        self.journals.clear();
    }

    /// The ranges that have changed after the change `seen`, perhaps with repeats. `None` if any may have.
    pub(crate) fn since(&self, topic: TopicId, seen: u64) -> Option<impl Iterator<Item = RangeSeq>> {
        let journal = self.journals.get(&topic).filter(|journal| journal.complete_after <= seen)?;
        let newer = journal.entries.iter().rev().take_while(move |(number, _)| *number > seen);
        Some(newer.map(|(_, seq)| *seq))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: TopicId = TopicId(1);

    fn change(changes: &mut Changes, seq: u64) {
        changes.on_range_changed(RangeId { topic: TOPIC, seq: RangeSeq(seq) });
    }

    fn since(changes: &Changes, seen: u64) -> Option<Vec<u64>> {
        Some(changes.since(TOPIC, seen)?.map(|seq| seq.0).collect())
    }

    #[test]
    fn one_busy_range_never_fills_the_journal() {
        let mut changes = Changes::default();
        changes.track(TOPIC);
        change(&mut changes, 3);
        for _ in 0..2 * ENTRIES_MAX {
            let seen = changes.last();
            assert_eq!(since(&changes, seen), Some(Vec::new()));
            change(&mut changes, 7);
            assert_eq!(since(&changes, seen), Some(vec![7]));
        }
        assert_eq!(since(&changes, 0), Some(vec![7, 3]));
    }

    #[test]
    fn reader_that_has_missed_an_entry_gets_no_list() {
        let mut changes = Changes::default();
        changes.track(TOPIC);
        for seq in 0..=ENTRIES_MAX as u64 {
            change(&mut changes, seq);
        }
        assert_eq!(since(&changes, 0), None);
        assert_eq!(since(&changes, 1).unwrap().len(), ENTRIES_MAX);
    }

    #[test]
    fn new_journal_does_not_cover_the_time_before_it() {
        let mut changes = Changes::default();
        changes.track(TOPIC);
        let seen = changes.last();
        changes.on_topic_changed(TOPIC);
        changes.track(TOPIC);
        assert_eq!(since(&changes, seen), None);

        let seen = changes.last();
        changes.on_all_changed();
        changes.track(TOPIC);
        assert_eq!(since(&changes, seen), None);
    }
}
