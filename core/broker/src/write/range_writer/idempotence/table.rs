//! The deduplication table of one range.
//!
//! - A request that is not in the table and was first sent after the *horizon* has never been appended.
//! - The numbers of producers and requests are bounded. The least recently active producers are evicted
//!   first, which raises the horizon to their last append time.

use std::collections::VecDeque;

use types::collections::SortedMap;
use types::{KeySpan, Offset, ProducerEpoch, ProducerId, ProducerSequence, WallTime, limits};

use crate::api::append::StoredBatch;

/// Whether a request has been seen before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestStatus {
    /// None of its records has been appended.
    New,
    /// All of its records are in an ancestor or an earlier segment.
    Stored(StoredBatch),
    /// All of its records were appended, but may not be committed yet.
    Appended(StoredBatch),
    /// Exactly the records with keys in these spans are stored.
    PartlyStored(Vec<KeySpan>),
    /// The producer has already declared the request resolved.
    Resolved,
    /// The producer has a newer epoch.
    Fenced,
    /// The table cannot tell whether the request was appended.
    Forgotten,
}

/// Where a request was found.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FoundIn {
    /// Among this primary's own appends.
    ThisRange(StoredBatch),
    /// In an ancestor or earlier segment that covers all of this range's keys.
    CoveringAncestor(StoredBatch),
    /// In an ancestor that covers only this span.
    PartialAncestor(KeySpan, StoredBatch),
}

/// The recent requests of each idempotent producer.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerTable {
    producers: SortedMap<ProducerId, ProducerEntry>,
    /// Total number of tracked requests.
    requests: usize,
    /// Every evicted request was appended at or before this time.
    horizon: WallTime,
    /// A lower bound on every producer's `used_at`, which makes repeated eviction checks on idle ranges
    /// cheap.
    oldest_use: WallTime,
}

#[derive(Debug, PartialEq, Eq)]
struct ProducerEntry {
    epoch: ProducerEpoch,
    /// Requests with a lower sequence number are no longer tracked.
    from: u32,
    used_at: WallTime,
    /// Sorted by sequence number.
    requests: VecDeque<Request>,
}

#[derive(Debug, PartialEq, Eq)]
struct Request {
    first: u32,
    /// Set once all records were appended.
    batch: Option<StoredBatch>,
    /// `batch` was read from a sealed segment, possibly of another range.
    is_recovered: bool,
    /// The key spans whose records are stored in ancestors, and where.
    spans: Vec<(KeySpan, StoredBatch)>,
}

impl ProducerEntry {
    /// Whether the request has this epoch and follows all tracked and resolved requests.
    fn is_next(&self, sequence: &ProducerSequence) -> bool {
        let is_last = self.requests.back().is_none_or(|last| last.first < sequence.first);
        sequence.epoch == self.epoch && sequence.first >= self.from && is_last
    }

    /// Gets or inserts the request with sequence number `first`.
    fn request(&mut self, first: u32) -> &mut Request {
        let index = self.requests.partition_point(|request| request.first < first);
        if self.requests.get(index).is_none_or(|request| request.first != first) {
            self.requests
                .insert(index, Request { first, batch: None, is_recovered: false, spans: Vec::new() });
        }
        &mut self.requests[index]
    }

    /// Drops the requests that `sequence` declares resolved and returns how many there were.
    fn prune_resolved(&mut self, sequence: &ProducerSequence) -> usize {
        if self.epoch != sequence.epoch || self.from >= sequence.resolved_below {
            return 0;
        }
        self.from = sequence.resolved_below;
        let count =
            self.requests.iter().take_while(|request| request.first < sequence.resolved_below).count();
        self.requests.drain(..count);
        count
    }
}

impl ProducerTable {
    /// The numbers of tracked producers and requests.
    pub(crate) fn len(&self) -> (usize, usize) {
        (self.producers.len(), self.requests)
    }

    pub(super) fn horizon(&self) -> WallTime {
        self.horizon
    }

    /// Notes that requests which were appended until `at` may be missing from the log.
    pub(crate) fn forget_until(&mut self, at: WallTime) {
        self.horizon = self.horizon.max(at);
    }

    /// Looks up a request. Appends at or before `unrecovered` may be missing from the table.
    pub(crate) fn classify(&self, sequence: &ProducerSequence, unrecovered: WallTime) -> RequestStatus {
        let if_absent = if sequence.first_sent_at > self.horizon.max(unrecovered) {
            RequestStatus::New
        } else {
            RequestStatus::Forgotten
        };
        let Some(entry) = self.producers.get(&sequence.producer) else { return if_absent };
        if sequence.epoch < entry.epoch {
            return RequestStatus::Fenced;
        }
        if sequence.epoch > entry.epoch {
            return if_absent;
        }
        if sequence.first < entry.from {
            return RequestStatus::Resolved;
        }
        let at = entry.requests.partition_point(|request| request.first < sequence.first);
        match entry.requests.get(at).filter(|request| request.first == sequence.first) {
            None => if_absent,
            Some(Request { batch: Some(batch), is_recovered: true, .. }) => RequestStatus::Stored(*batch),
            Some(Request { batch: Some(batch), .. }) => RequestStatus::Appended(*batch),
            // The remaining records may be in unrecovered data, or their entry may have been evicted.
            Some(_) if if_absent == RequestStatus::Forgotten => RequestStatus::Forgotten,
            Some(Request { spans, .. }) => {
                RequestStatus::PartlyStored(spans.iter().map(|(span, _)| *span).collect())
            }
        }
    }

    /// The batches in which the parents of a merge store parts of the request.
    pub(crate) fn parts_of(&self, sequence: &ProducerSequence) -> Vec<StoredBatch> {
        let entry = self.producers.get(&sequence.producer).filter(|entry| entry.epoch == sequence.epoch);
        let request =
            entry.and_then(|entry| entry.requests.iter().find(|request| request.first == sequence.first));
        request.iter().flat_map(|request| &request.spans).map(|(_, batch)| *batch).collect()
    }

    /// The fast path: the request is [`RequestStatus::New`], has its producer's highest sequence number, and
    /// directly follows its predecessor if it names one. `false` is inconclusive.
    pub(crate) fn is_next(&self, sequence: &ProducerSequence, unrecovered: WallTime) -> bool {
        let Some(entry) = self.producers.get(&sequence.producer) else { return false };
        let follows =
            |after| entry.requests.back().is_some_and(|last| last.first == after && last.batch.is_some());
        sequence.first_sent_at > self.horizon.max(unrecovered)
            && entry.is_next(sequence)
            && sequence.after.is_none_or(follows)
    }

    /// Whether the request names a predecessor that is not known to be appended.
    pub(crate) fn is_out_of_order(&self, sequence: &ProducerSequence) -> bool {
        let Some(after) = sequence.after else { return false };
        // Sequence numbers restart with each epoch.
        let entry = self.producers.get(&sequence.producer).filter(|entry| entry.epoch == sequence.epoch);
        !entry.is_some_and(|entry| {
            let at = entry.requests.binary_search_by_key(&after, |request| request.first);
            at.is_ok_and(|at| entry.requests[at].batch.is_some())
        })
    }

    /// Records a newly appended or recovered request with append time `at`.
    pub(crate) fn record(&mut self, sequence: &ProducerSequence, found: FoundIn, at: WallTime) {
        if self.producers.len() >= limits::PRODUCERS_PER_RANGE_MAX
            && !self.producers.contains_key(&sequence.producer)
        {
            self.evict_oldest();
        }
        self.oldest_use = self.oldest_use.min(at);
        let fresh =
            || ProducerEntry { epoch: sequence.epoch, from: 0, used_at: at, requests: VecDeque::new() };
        let entry = self.producers.entry(sequence.producer).or_insert_with(fresh);
        if sequence.epoch < entry.epoch {
            return;
        }
        if sequence.epoch > entry.epoch {
            self.requests -= entry.requests.len();
            *entry = fresh();
        }
        entry.used_at = entry.used_at.max(at);
        if sequence.first < entry.from {
            return;
        }
        self.requests -= entry.requests.len();
        let request = entry.request(sequence.first);
        match found {
            FoundIn::ThisRange(batch) => request.batch = Some(batch),
            FoundIn::CoveringAncestor(batch) => {
                request.batch = Some(batch);
                request.is_recovered = true;
            }
            FoundIn::PartialAncestor(span, batch) => request.spans.push((span, batch)),
        }
        if entry.requests.len() > limits::PRODUCER_REQUESTS_MAX
            && let Some(evicted) = entry.requests.pop_front()
        {
            entry.from = evicted.first.saturating_add(1);
        }
        self.requests += entry.requests.len();
        if self.requests > limits::PRODUCER_REQUESTS_PER_RANGE_MAX {
            self.evict_oldest();
        }
    }

    /// Records an append. An optimized [`record`](Self::record) followed by
    /// [`prune_resolved`](Self::prune_resolved).
    pub(crate) fn on_append(&mut self, sequence: &ProducerSequence, batch: StoredBatch) {
        let has_capacity = self.requests < limits::PRODUCER_REQUESTS_PER_RANGE_MAX;
        match self.producers.get_mut(&sequence.producer) {
            Some(entry)
                if has_capacity
                    && entry.is_next(sequence)
                    && entry.requests.len() < limits::PRODUCER_REQUESTS_MAX =>
            {
                entry.used_at = entry.used_at.max(batch.time);
                entry.requests.push_back(Request {
                    first: sequence.first,
                    batch: Some(batch),
                    is_recovered: false,
                    spans: Vec::new(),
                });
                self.requests += 1;
                let pruned = entry.prune_resolved(sequence);
                self.requests -= pruned;
            }
            Some(_) | None => {
                self.record(sequence, FoundIn::ThisRange(batch), batch.time);
                self.prune_resolved(sequence);
            }
        }
    }

    /// Drops the requests that `sequence` declares resolved.
    fn prune_resolved(&mut self, sequence: &ProducerSequence) {
        let Some(entry) = self.producers.get_mut(&sequence.producer) else { return };
        let pruned = entry.prune_resolved(sequence);
        self.requests -= pruned;
    }

    /// Forgets the appends beyond `end`, which were not stored.
    pub(crate) fn truncate(&mut self, end: Offset) {
        for entry in self.producers.values_mut() {
            let before = entry.requests.len();
            entry.requests.retain_mut(|request| {
                request.batch = request.batch.filter(|batch| request.is_recovered || batch.end() <= end);
                request.batch.is_some() || !request.spans.is_empty()
            });
            self.requests -= before - entry.requests.len();
        }
        #[cfg(any(test, feature = "test-hooks"))]
        self.check_invariants();
    }

    /// Visits every request, so only the operations that visit every producer call it.
    #[cfg(any(test, feature = "test-hooks"))]
    fn check_invariants(&self) {
        let mut requests = 0;
        for entry in self.producers.values() {
            requests += entry.requests.len();
            assert!(
                entry.requests.len() <= limits::PRODUCER_REQUESTS_MAX,
                "a producer's requests are bounded"
            );
            assert!(
                entry.requests.iter().is_sorted_by(|earlier, later| earlier.first < later.first),
                "requests are distinct and sorted by sequence number"
            );
            assert!(
                entry.requests.front().is_none_or(|oldest| oldest.first >= entry.from),
                "resolved requests are not tracked"
            );
            assert!(
                self.oldest_use <= entry.used_at,
                "no producer is older than the bound that eviction trusts"
            );
        }
        assert_eq!(self.requests, requests, "the total counts every producer's requests");
    }

    /// Evicts the least recently active quarter of the producers, which amortizes the cost of the search.
    pub(crate) fn evict_oldest(&mut self) {
        let mut used: Vec<WallTime> = self.producers.values().map(|entry| entry.used_at).collect();
        used.sort_unstable();
        let Some(limit) = used.get(used.len() / 4).copied() else { return };
        self.evict_until(limit);
    }

    /// Evicts the producers last active at or before `limit`.
    ///
    /// The horizon rises only to their latest append time, because `limit` may come from a clock that is
    /// hours ahead of the producers'.
    pub(crate) fn evict_until(&mut self, limit: WallTime) {
        if limit < self.oldest_use {
            return;
        }
        let used = || self.producers.values().map(|entry| entry.used_at);
        self.oldest_use = used().filter(|at| *at > limit).min().unwrap_or(WallTime(u64::MAX));
        let Some(last) = used().filter(|at| *at <= limit).max() else { return };
        self.horizon = self.horizon.max(last);
        let requests = &mut self.requests;
        self.producers.retain(|_, entry| {
            let keep = entry.used_at > limit;
            if !keep {
                *requests -= entry.requests.len();
            }
            keep
        });
        #[cfg(any(test, feature = "test-hooks"))]
        self.check_invariants();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {

    use proptest::prelude::*;
    use types::collections::SortedMap;

    use super::*;

    fn sequence(producer: u64, first: u32, first_sent_at: u64) -> ProducerSequence {
        let producer = ProducerId(producer);
        let epoch = ProducerEpoch(1);
        ProducerSequence {
            after: None,
            producer,
            epoch,
            first,
            resolved_below: 0,
            first_sent_at: WallTime(first_sent_at),
            is_retry: false,
        }
    }

    fn ending_at(end: u64) -> StoredBatch {
        StoredBatch { range: types::RangeSeq(0), base: Offset(end - 1), count: 1, time: WallTime(end) }
    }

    fn span(start: u64, end: u64) -> KeySpan {
        KeySpan::new(start, end).unwrap()
    }

    #[test]
    fn distinguishes_appended_from_new_requests() {
        let mut table = ProducerTable::default();
        let known = sequence(1, 5, 10);
        assert_eq!(table.classify(&known, WallTime(9)), RequestStatus::New);
        assert_eq!(
            table.classify(&known, WallTime(10)),
            RequestStatus::Forgotten,
            "the request may be in unrecovered data"
        );
        table.record(&known, FoundIn::ThisRange(ending_at(7)), WallTime(10));
        assert_eq!(table.classify(&known, WallTime(10)), RequestStatus::Appended(ending_at(7)));
        assert_eq!(table.classify(&sequence(1, 6, 11), WallTime(10)), RequestStatus::New);
        assert_eq!(table.classify(&sequence(1, 4, 10), WallTime(10)), RequestStatus::Forgotten);
        table.truncate(Offset(6));
        assert_eq!(
            table.classify(&known, WallTime(9)),
            RequestStatus::New,
            "a truncated request is new again"
        );
        assert_eq!(table.len(), (1, 0));
    }

    #[test]
    fn newer_epoch_fences_older() {
        let mut table = ProducerTable::default();
        table.record(&sequence(1, 5, 10), FoundIn::ThisRange(ending_at(7)), WallTime(10));
        let later = ProducerSequence { epoch: ProducerEpoch(2), ..sequence(1, 0, 11) };
        assert_eq!(table.classify(&later, WallTime(0)), RequestStatus::New);
        table.record(&later, FoundIn::ThisRange(ending_at(8)), WallTime(11));
        assert_eq!(table.classify(&sequence(1, 5, 10), WallTime(0)), RequestStatus::Fenced);
        table.record(&sequence(1, 9, 10), FoundIn::CoveringAncestor(ending_at(9)), WallTime(10));
        assert_eq!(table.len(), (1, 1), "recovered requests of an older epoch are ignored");
    }

    #[test]
    fn resolved_requests_are_pruned_and_refused() {
        let mut table = ProducerTable::default();
        for first in 0..10 {
            table.record(
                &sequence(1, first, 1),
                FoundIn::ThisRange(ending_at(u64::from(first) + 1)),
                WallTime(1),
            );
        }
        table.prune_resolved(&ProducerSequence { resolved_below: 8, ..sequence(1, 10, 1) });
        assert_eq!(table.len(), (1, 2));
        assert_eq!(table.classify(&sequence(1, 7, 1), WallTime(0)), RequestStatus::Resolved);
        table.record(&sequence(1, 7, 1), FoundIn::CoveringAncestor(ending_at(9)), WallTime(1));
        assert_eq!(table.len(), (1, 2));
    }

    #[test]
    fn ancestors_may_hold_part_of_a_request() {
        let mut table = ProducerTable::default();
        let request = sequence(1, 0, 10);
        table.record(&request, FoundIn::PartialAncestor(span(0, 4), ending_at(1)), WallTime(10));
        assert_eq!(table.classify(&request, WallTime(0)), RequestStatus::PartlyStored(vec![span(0, 4)]));
        assert_eq!(
            table.classify(&request, WallTime(10)),
            RequestStatus::Forgotten,
            "the other parent is not recovered yet"
        );
        table.record(&request, FoundIn::ThisRange(ending_at(3)), WallTime(11));
        assert_eq!(table.classify(&request, WallTime(10)), RequestStatus::Appended(ending_at(3)));
        table.truncate(Offset(2));
        assert_eq!(
            table.classify(&request, WallTime(0)),
            RequestStatus::PartlyStored(vec![span(0, 4)]),
            "truncation keeps the ancestor spans"
        );
        table.record(&request, FoundIn::CoveringAncestor(ending_at(9)), WallTime(12));
        // An ancestor's offsets say nothing about this range's end.
        table.truncate(Offset(2));
        assert_eq!(table.classify(&request, WallTime(0)), RequestStatus::Stored(ending_at(9)));
    }

    #[test]
    fn predecessor_must_be_stored_in_full_and_in_the_same_epoch() {
        let mut table = ProducerTable::default();
        let first = sequence(1, 0, 10);
        let next = ProducerSequence { after: Some(0), ..sequence(1, 1, 11) };
        table.record(&first, FoundIn::PartialAncestor(span(0, 4), ending_at(1)), WallTime(10));
        assert!(table.is_out_of_order(&next) && !table.is_next(&next, WallTime(0)));
        table.record(&first, FoundIn::ThisRange(ending_at(3)), WallTime(10));
        assert!(!table.is_out_of_order(&next) && table.is_next(&next, WallTime(0)));
        assert!(!table.is_next(&next, WallTime(11)), "the request may be in unrecovered data");
        assert!(table.is_out_of_order(&ProducerSequence { epoch: ProducerEpoch(2), ..next }));
    }

    #[test]
    fn clock_jump_does_not_lock_out_new_producers() {
        let mut table = ProducerTable::default();
        table.record(&sequence(1, 0, 10), FoundIn::ThisRange(ending_at(1)), WallTime(10));
        table.evict_until(WallTime(5_000_000));
        assert_eq!(table.classify(&sequence(1, 0, 10), WallTime(0)), RequestStatus::Forgotten);
        assert_eq!(table.classify(&sequence(2, 0, 11), WallTime(0)), RequestStatus::New);
    }

    #[test]
    fn entry_added_with_earlier_time_is_still_evicted() {
        let mut table = ProducerTable::default();
        table.record(&sequence(1, 0, 10), FoundIn::ThisRange(ending_at(1)), WallTime(100));
        table.evict_until(WallTime(50));
        table.record(&sequence(2, 0, 10), FoundIn::CoveringAncestor(ending_at(9)), WallTime(60));
        for (limit, remaining) in [(59, 2), (60, 1), (99, 1), (100, 0)] {
            table.evict_until(WallTime(limit));
            assert_eq!(table.len(), (remaining, remaining), "until {limit}");
        }
    }

    #[test]
    fn table_is_bounded_and_evicted_requests_are_not_new() {
        let mut table = ProducerTable::default();
        let many = u64::try_from(limits::PRODUCERS_PER_RANGE_MAX).unwrap() * 2;
        for producer in 1..=many {
            table.record(
                &sequence(producer, 0, producer),
                FoundIn::ThisRange(ending_at(producer)),
                WallTime(producer),
            );
            assert!(table.len().0 <= limits::PRODUCERS_PER_RANGE_MAX);
        }
        assert_eq!(table.classify(&sequence(1, 0, 1), WallTime(0)), RequestStatus::Forgotten);
        assert_eq!(table.classify(&sequence(1, 1, many + 1), WallTime(0)), RequestStatus::New);
        assert_eq!(
            table.classify(&sequence(many, 0, many), WallTime(0)),
            RequestStatus::Appended(ending_at(many))
        );

        let mut table = ProducerTable::default();
        let many = u32::try_from(limits::PRODUCER_REQUESTS_MAX).unwrap() + 5;
        for first in 0..many {
            table.record(&sequence(1, first, 1), FoundIn::ThisRange(ending_at(1)), WallTime(1));
        }
        assert_eq!(table.len(), (1, limits::PRODUCER_REQUESTS_MAX));
        assert_eq!(table.classify(&sequence(1, 4, 1), WallTime(0)), RequestStatus::Resolved);
    }

    proptest! {
        /// Compares the table with a model that never evicts.
        #[test]
        fn appended_request_is_never_classified_as_new(
            steps in prop::collection::vec((1_u64..4, 0_u32..600, 0_u64..6, any::<bool>()), 1..900),
        ) {
            let mut table = ProducerTable::default();
            let mut model = SortedMap::new();
            let mut now = 1;
            let mut slow_path = ProducerTable::default();
            for (producer, first, age, resolves) in steps {
                now += 1;
                let first_sent_at = *model.get(&(producer, first)).unwrap_or(&(now - age.min(now - 1)));
                let sequence = ProducerSequence { resolved_below: if resolves { first / 2 } else { 0 }, ..sequence(producer, first, first_sent_at) };
                let sequence = ProducerSequence { after: first.checked_sub(1).filter(|_| age % 2 == 0), ..sequence };
                let is_new = table.classify(&sequence, WallTime(0)) == RequestStatus::New && !table.is_out_of_order(&sequence);
                prop_assert!(is_new || !table.is_next(&sequence, WallTime(0)), "{sequence:?} wrongly takes the fast path");
                match table.classify(&sequence, WallTime(0)) {
                    RequestStatus::New => {
                        prop_assert!(!model.contains_key(&(producer, first)), "{sequence:?} is appended twice");
                        model.insert((producer, first), first_sent_at);
                        table.on_append(&sequence, ending_at(now));
                        slow_path.record(&sequence, FoundIn::ThisRange(ending_at(now)), WallTime(now));
                        slow_path.prune_resolved(&sequence);
                        prop_assert_eq!(&table, &slow_path);
                    }
                    RequestStatus::Appended(_) => prop_assert!(model.contains_key(&(producer, first))),
                    RequestStatus::Resolved | RequestStatus::Forgotten => {}
                    RequestStatus::Stored(_) | RequestStatus::PartlyStored(_) | RequestStatus::Fenced => {
                        prop_assert!(false, "the model has no ancestors or newer epochs");
                    }
                }
            }
        }
    }
}
