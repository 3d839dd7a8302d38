//! Reconciles transactions with the logs, after the metadata has lost its latest changes.
//!
//! A COMMIT marker follows a stored decision, so one in any replica proves that its whole transaction commits.
//! Only a producer's latest transaction can be unfinished.

use kafka::batch::is_commit_marker;
use metadata::vnode::{Coordinator, Vnode};
use storage::format::batch::Batch;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, GroupName, Offset, ProducerId, RangeId, SegmentId, TopicName, WallTime, limits};

use super::transaction_row::{Row, State};
use crate::payload::transaction_of;

/// Beyond this, the half of the producers that have been idle longest are forgotten.
const PRODUCERS_MAX: usize = 1 << 17;

/// What some batches, read in any order, show of their transactions.
#[derive(Clone, Debug, Default, Codec)]
pub struct Evidence {
    /// The first transactional record of each range.
    pub(crate) ranges: SortedMap<RangeId, Offset>,
    producers: SortedMap<ProducerId, Seen>,
}

/// The highest transaction numbers of a producer's frames, markers and COMMIT markers. No transaction has 0.
#[derive(Clone, Copy, Debug, Default, Codec)]
struct Seen {
    begun: u64,
    ended: u64,
    committed: u64,
}

impl Evidence {
    pub fn add(&mut self, range: RangeId, batch: &Batch) {
        let Some((it, is_marker)) = transaction_of(batch) else { return };
        let [ended, committed] =
            [is_marker, is_commit_marker(&batch.payload)].map(|holds| if holds { it.number } else { 0 });
        self.add_producer(it.producer, Seen { begun: it.number, ended, committed });
        if !is_marker {
            self.add_record(range, it.first);
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.ranges.iter().for_each(|(range, first)| self.add_record(*range, *first));
        other.producers.iter().for_each(|(producer, seen)| self.add_producer(*producer, *seen));
    }

    fn add_record(&mut self, range: RangeId, at: Offset) {
        self.ranges.entry(range).and_modify(|first| *first = at.min(*first)).or_insert(at);
    }

    fn add_producer(&mut self, producer: ProducerId, new: Seen) {
        let seen = self.producers.entry(producer).or_default();
        seen.begun = seen.begun.max(new.begun);
        seen.ended = seen.ended.max(new.ended);
        seen.committed = seen.committed.max(new.committed);
        if self.producers.len() > PRODUCERS_MAX {
            // Numbers follow the clock.
            let mut numbers = Vec::from_iter(self.producers.values().map(|it| it.begun));
            let median = *numbers.select_nth_unstable(PRODUCERS_MAX / 2).1;
            self.producers.retain(|_, it| it.begun > median);
        }
    }

    /// Ends the transactions of the coordinator topics that `is_stale` selects, and fences their producers.
    /// Returns what the operator must know.
    pub(crate) fn recover_coordinators(
        &self,
        vnode: &mut Vnode,
        is_stale: impl Fn(&Vnode, &TopicName) -> bool,
        now: WallTime,
    ) -> Vec<String> {
        let mut in_doubt = Vec::new();
        let mut fenced = 0;
        let topics = u64::from(limits::COORDINATOR_TOPICS);
        for index in 0..topics {
            let name = TopicName::transactions(ProducerId(index));
            if !is_stale(vnode, &name) {
                continue;
            }
            let own = self.producers.iter().filter(|(id, _)| id.0 % topics == index);
            let mut seen: SortedMap<_, _> = own.map(|(id, it)| (*id, *it)).collect();
            let committed = seen.iter().filter(|(_, it)| it.committed > 0);
            let mut commits: SortedSet<_> = committed.map(|(id, it)| (*id, it.committed)).collect();
            let mut changed = Vec::new();
            for (id, mut row) in vnode.coordinator(&name).into_iter().flat_map(|(_, it)| rows_of(it)) {
                let producer = row.producer.id;
                let number = row.number;
                let Seen { begun, ended, committed } = seen.remove(&producer).unwrap_or_default();
                if begun.max(number) > ended && (begun > number || row.state == State::Open) {
                    let id = types::name::escape(id.as_bytes());
                    in_doubt.push(format!("transactional id {id} (producer {})", producer.0));
                }
                // The row is about to forget this, and its markers may have been on the lost nodes.
                commits.extend(row.has_committed(producer, number).then_some((producer, number)));
                row.recover(committed == number, now);
                changed.push((id.clone(), row.to_bytes()));
            }
            let unnamed = seen.iter().filter(|(_, it)| it.begun > it.ended);
            in_doubt
                .extend(unnamed.map(|(id, _)| format!("producer {} (its transactional id is lost)", id.0)));
            fenced += changed.len();
            vnode.recover_coordinator(name, changed, commits, now);
        }
        let aborted = in_doubt.into_iter().map(|who| {
            format!("{who}: its last transaction is aborted, though its commit may have been acknowledged")
        });
        let restart = format!("the epochs of {fenced} transactional id(s), whose producers must restart");
        aborted.chain((fenced > 0).then_some(restart)).collect()
    }
}

fn rows_of(topic: &Coordinator) -> impl Iterator<Item = (&GroupName, Row)> {
    topic.groups().filter_map(|(id, stored)| Some((id, Row::from_bytes(stored.header.clone()).ok()?)))
}

/// Tells the committed batches of a stopped node from the others, for `malachi data export`.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// By range, producer and number. Those with a COMMIT marker take no memory.
    others: SortedMap<(RangeId, ProducerId, u64), Outcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Committed,
    Aborted,
    /// The transaction that starts here is open, or its marker is in a gap.
    Unknown(SegmentId, Offset),
}

impl Outcomes {
    /// Whether the batch is committed whatever follows it.
    #[must_use]
    pub fn is_plain(batch: &Batch) -> bool {
        transaction_of(batch).is_none_or(|(_, is_marker)| is_marker)
    }

    /// Call in offset order.
    pub fn add(&mut self, segment: SegmentId, batch: &Batch) {
        let Some((it, is_marker)) = transaction_of(batch) else { return };
        let key = (segment.range, it.producer, it.number);
        match self.others.get_mut(&key) {
            None if !is_marker => _ = self.others.insert(key, Outcome::Unknown(segment, it.first)),
            Some(Outcome::Unknown(..)) if is_commit_marker(&batch.payload) => _ = self.others.remove(&key),
            Some(outcome) if is_marker => *outcome = Outcome::Aborted,
            _ => {}
        }
    }

    /// Takes the outcomes that no marker has shown from the vnode's ledgers and coordinator topics.
    pub(crate) fn complete_from(&mut self, vnode: &Vnode) {
        for (&(range, producer, number), outcome) in &mut self.others {
            let Outcome::Unknown(segment, first) = *outcome else { continue };
            let has_committed = |(_, topic): (_, &Coordinator)| {
                topic.has_recovered_commit(producer, number)
                    || rows_of(topic).any(|(_, row)| row.has_committed(producer, number))
            };
            let ledger =
                vnode.ledger(range).filter(|it| first < it.stable_end() && !it.aborts.is_unscanned(first));
            // A ledger forgets the aborts of an expired or replaced segment, whose replica may still be here.
            let is_listed = vnode.segment(segment).is_some();
            if ledger.is_some_and(|it| it.aborts.covers(producer, first)) {
                *outcome = Outcome::Aborted;
            } else if ledger.is_some() && is_listed
                || vnode.coordinator(&TopicName::transactions(producer)).is_some_and(has_committed)
            {
                *outcome = Outcome::Committed;
            }
        }
    }

    /// For a batch that was added, and is not plain.
    #[must_use]
    pub fn of(&self, range: RangeId, batch: &Batch) -> Outcome {
        let found =
            transaction_of(batch).and_then(|(it, _)| self.others.get(&(range, it.producer, it.number)));
        found.copied().unwrap_or(Outcome::Committed)
    }
}
