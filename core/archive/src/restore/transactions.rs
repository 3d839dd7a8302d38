//! Keeps transactions whole in a restore to a point in time, which can fall between the markers of one.
//!
//! One COMMIT marker before that time proves the decision, so the transaction commits in its other partitions too.
//! A producer's transactions have rising numbers, and each begins after the previous one has all its markers.

use kafka::batch::is_commit_marker;
use metadata::vnode::TransactionKey;
use storage::format::batch::{Batch, Flags, Header};
use types::collections::{SortedMap, SortedSet};
use types::{ProducerId, RangeId, WallTime};

use super::{Reader, unfold};
use crate::exports::{Content, Topic};
use crate::{Result, Store};

/// How to restore the topics with transactions.
#[derive(Debug)]
pub struct TimeCut {
    /// Earlier than the chosen time only if the nodes' clocks differed.
    pub until: WallTime,
    /// The transactions that commit where the cut leaves them open.
    pub commits: SortedSet<TransactionKey>,
    /// Whether the backup has a later commit. Its group offsets then do not match this cut.
    pub omits_commits: bool,
}

/// What the ranges show of one producer, by transaction number.
#[derive(Default)]
struct Producer {
    /// The latest COMMIT marker within the cut, and a time at which the cut would include it.
    committed: Option<(u64, WallTime)>,
    /// The earliest with records beyond the cut, and with anything there.
    first_cut_short: Option<u64>,
    first_beyond: Option<u64>,
    /// The latest COMMIT marker beyond the cut.
    last_beyond: Option<u64>,
}

#[derive(Default)]
struct Scan {
    producers: SortedMap<ProducerId, Producer>,
    /// The latest append time so far in each range. Nothing follows a cut, even if a clock went backwards.
    times: SortedMap<RangeId, WallTime>,
    /// The producers that have had a marker beyond the cut. Only the first can end a transaction from within it.
    ended: SortedSet<(RangeId, ProducerId)>,
    candidates: SortedSet<TransactionKey>,
}

/// The transaction of a batch or a marker.
#[must_use]
pub fn transaction_of(header: &Header) -> Option<TransactionKey> {
    let producer = ProducerId(header.producer.id);
    let number = u64::from(header.producer.epoch) << 32 | u64::from(header.producer.first_sequence);
    (header.flags.has(Flags::KAFKA) && producer.is_transactional())
        .then_some(TransactionKey { producer, number })
}

/// Reads the `topics` that have transactional records, and passes all batches to `progress`.
pub async fn cut_at(
    store: &impl Store,
    topics: &[&Topic],
    mut until: WallTime,
    progress: &impl AsyncFn(&[Batch]),
) -> Result<TimeCut> {
    loop {
        let mut scan = Scan::default();
        for topic in topics.iter().filter(|topic| !topic.export.topic().1.ledgers.is_empty()) {
            scan.add_topic(store, topic, until, progress).await?;
        }
        match scan.producers.values().filter_map(Producer::early_marker).min() {
            Some(WallTime(time @ 1..)) => until = WallTime(time - 1),
            _ => return Ok(scan.finish(until)),
        }
    }
}

impl Producer {
    /// The time of a marker that a slow clock has put before some of its records.
    fn early_marker(&self) -> Option<WallTime> {
        let (number, time) = self.committed?;
        (self.first_cut_short? <= number).then_some(time)
    }

    fn is_within(&self, number: u64) -> bool {
        self.committed.is_some_and(|(committed, _)| number <= committed)
            || self.first_beyond.is_none_or(|first| number < first)
    }
}

impl Scan {
    async fn add_topic(
        &mut self,
        store: &impl Store,
        topic: &Topic,
        until: WallTime,
        progress: &impl AsyncFn(&[Batch]),
    ) -> Result<()> {
        // These stand for the markers that a deleted topic did not accept.
        let outcomes = &topic.export.topic().1.deletions.outcomes;
        self.candidates.extend(outcomes.iter().filter(|(_, is_commit)| **is_commit).map(|(key, _)| *key));
        for (id, row, mut content) in topic.segments() {
            if row.is_folded() && !content.is_cut {
                let leaves = unfold(store, id, row).await?;
                content.pieces = leaves.iter().flat_map(|(_, leaf)| Content::of_row(leaf).pieces).collect();
            }
            let mut reader = Reader::new(store, &content.pieces, row.start..content.end, id);
            while let Some(batches) = reader.read().await? {
                for batch in &batches {
                    self.add(id.range, batch, until);
                }
                progress(&batches).await;
            }
        }
        Ok(())
    }

    fn add(&mut self, range: RangeId, batch: &Batch, until: WallTime) {
        let time = self.times.entry(range).or_default();
        *time = batch.header.append_time.max(*time);
        let Some(key @ TransactionKey { number, .. }) = transaction_of(&batch.header) else { return };
        let producer = self.producers.entry(key.producer).or_default();
        let is_commit = is_commit_marker(&batch.payload);
        if *time <= until {
            producer.committed = producer.committed.max(is_commit.then_some((number, *time)));
            return;
        }
        let earliest = |known: Option<u64>| Some(known.unwrap_or(number).min(number));
        producer.first_beyond = earliest(producer.first_beyond);
        producer.last_beyond = producer.last_beyond.max(is_commit.then_some(number));
        if !kafka::batch::Header::of(&batch.payload).is_ok_and(|header| header.control) {
            producer.first_cut_short = earliest(producer.first_cut_short);
        } else if self.ended.insert((range, key.producer)) && is_commit {
            self.candidates.insert(key);
        }
    }

    fn finish(self, until: WallTime) -> TimeCut {
        let mut commits = self.candidates.clone();
        commits
            .retain(|key| self.producers.get(&key.producer).is_none_or(|known| known.is_within(key.number)));
        let has_later = |known: &Producer| known.last_beyond.is_some_and(|number| !known.is_within(number));
        let omits_commits = commits.len() < self.candidates.len() || self.producers.values().any(has_later);
        TimeCut { until, commits, omits_commits }
    }
}
