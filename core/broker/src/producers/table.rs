//! What one range remembers of producers. Pure: it is told what was appended and says what a request is.
//!
//! - Whatever is not listed and was born after the horizon was never appended.
//! - Bounded: so many producers, so many requests of each; whoever was heard of longest ago goes first, and the horizon
//!   rises to where that was.

use std::collections::{BTreeMap, VecDeque};

use types::{KeySpan, Offset, ProducerEpoch, ProducerId, Stamp, WallTime, limits};

/// What a request is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing of it was ever appended.
    New,
    /// All of it is stored, in an ancestor or an earlier segment.
    Stored,
    /// All of it was appended, below this end.
    Below(Offset),
    /// Of its records those are stored whose keys lie in these slices, and no others.
    Partly(Vec<KeySpan>),
    /// Its producer has said that it has an outcome.
    Settled,
    /// Its producer has begun a later life.
    Fenced,
    /// It is not known whether it was appended.
    Forgotten,
}

/// Where a request was found.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Mark {
    /// In this range, below this end.
    Own(Offset),
    /// In an ancestor that has all keys of this range.
    Whole,
    /// In an ancestor that has these keys of this range.
    Part(KeySpan),
}

/// See the module.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    lives: BTreeMap<ProducerId, Life>,
    /// Requests of all of them.
    requests: usize,
    /// Everything that was dropped was appended at this time or earlier.
    dropped: WallTime,
    /// Nobody who is listed was heard of last before this: idle ranges are asked again and again what they can drop.
    used_since: WallTime,
}

#[derive(Debug, PartialEq, Eq)]
struct Life {
    epoch: ProducerEpoch,
    /// Requests below this are not listed.
    from: u32,
    used_at: WallTime,
    /// By number.
    requests: VecDeque<Request>,
}

#[derive(Debug, PartialEq, Eq)]
struct Request {
    first: u32,
    /// All of it, below this end.
    end: Option<Offset>,
    /// In ancestors.
    parts: Vec<KeySpan>,
}

impl Life {
    /// Whether a request is of this life, and behind all that are listed or settled.
    fn is_next(&self, stamp: &Stamp) -> bool {
        let is_last = self.requests.back().is_none_or(|last| last.first < stamp.first);
        stamp.epoch == self.epoch && stamp.first >= self.from && is_last
    }

    /// The one of that number, which is listed from now on.
    fn request(&mut self, first: u32) -> &mut Request {
        let place = self.requests.partition_point(|request| request.first < first);
        if self.requests.get(place).is_none_or(|request| request.first != first) {
            self.requests.insert(place, Request { first, end: None, parts: Vec::new() });
        }
        &mut self.requests[place]
    }

    /// Forgets the requests that a stamp says have an outcome; gives how many.
    fn settle(&mut self, stamp: &Stamp) -> usize {
        if self.epoch != stamp.epoch || self.from >= stamp.settled {
            return 0;
        }
        self.from = stamp.settled;
        let count = self.requests.iter().take_while(|request| request.first < stamp.settled).count();
        self.requests.drain(..count);
        count
    }
}

impl Table {
    /// Producers, and requests of them.
    pub(crate) fn len(&self) -> (usize, usize) {
        (self.lives.len(), self.requests)
    }

    /// What a request is, when nothing is listed of what was appended at `unread` or earlier and not read.
    pub(crate) fn judge(&self, stamp: &Stamp, unread: WallTime) -> Verdict {
        let unlisted = if stamp.born > self.dropped.max(unread) { Verdict::New } else { Verdict::Forgotten };
        let Some(life) = self.lives.get(&stamp.producer) else { return unlisted };
        if stamp.epoch < life.epoch {
            return Verdict::Fenced;
        }
        if stamp.epoch > life.epoch {
            return unlisted;
        }
        if stamp.first < life.from {
            return Verdict::Settled;
        }
        let at = life.requests.partition_point(|request| request.first < stamp.first);
        match life.requests.get(at).filter(|request| request.first == stamp.first) {
            None => unlisted,
            Some(Request { end: Some(Offset::ZERO), .. }) => Verdict::Stored,
            Some(Request { end: Some(end), .. }) => Verdict::Below(*end),
            // The rest may lie in what was not read, or was dropped with what was known of it.
            Some(_) if unlisted == Verdict::Forgotten => Verdict::Forgotten,
            Some(Request { parts, .. }) => Verdict::Partly(parts.clone()),
        }
    }

    /// Whether a request is the usual one: [`Verdict::New`], behind all that are listed of its producer, and
    /// following the last of them if it names one. `false` says nothing.
    pub(crate) fn is_next(&self, stamp: &Stamp, unread: WallTime) -> bool {
        let Some(life) = self.lives.get(&stamp.producer) else { return false };
        let follows =
            |after| life.requests.back().is_some_and(|last| last.first == after && last.end.is_some());
        stamp.born > self.dropped.max(unread) && life.is_next(stamp) && stamp.after.is_none_or(follows)
    }

    /// Whether appending a request could put it before the one that it is to follow.
    pub(crate) fn would_overtake(&self, stamp: &Stamp) -> bool {
        let Some(after) = stamp.after else { return false };
        // Another epoch numbers anew.
        let life = self.lives.get(&stamp.producer).filter(|life| life.epoch == stamp.epoch);
        !life.is_some_and(|life| {
            let at = life.requests.binary_search_by_key(&after, |request| request.first);
            at.is_ok_and(|at| life.requests[at].end.is_some())
        })
    }

    /// A request was appended, or found where it was appended at `at`.
    pub(crate) fn note(&mut self, stamp: &Stamp, mark: Mark, at: WallTime) {
        if self.lives.len() >= limits::PRODUCERS_PER_RANGE_MAX && !self.lives.contains_key(&stamp.producer) {
            self.drop_oldest();
        }
        self.used_since = self.used_since.min(at);
        let fresh = || Life { epoch: stamp.epoch, from: 0, used_at: at, requests: VecDeque::new() };
        let life = self.lives.entry(stamp.producer).or_insert_with(fresh);
        if stamp.epoch < life.epoch {
            return;
        }
        if stamp.epoch > life.epoch {
            self.requests -= life.requests.len();
            *life = fresh();
        }
        life.used_at = life.used_at.max(at);
        if stamp.first < life.from {
            return;
        }
        self.requests -= life.requests.len();
        let request = life.request(stamp.first);
        match mark {
            Mark::Own(end) => request.end = Some(end),
            Mark::Whole => request.end = Some(Offset::ZERO),
            Mark::Part(span) => request.parts.push(span),
        }
        if life.requests.len() > limits::PRODUCER_REQUESTS_MAX
            && let Some(dropped) = life.requests.pop_front()
        {
            life.from = dropped.first.saturating_add(1);
        }
        self.requests += life.requests.len();
        if self.requests > limits::PRODUCER_REQUESTS_PER_RANGE_MAX {
            self.drop_oldest();
        }
    }

    /// A request was appended to this range, below `end`: [`note`](Self::note), then [`settled`](Self::settled).
    pub(crate) fn appended(&mut self, stamp: &Stamp, end: Offset, at: WallTime) {
        let has_room = self.requests < limits::PRODUCER_REQUESTS_PER_RANGE_MAX;
        match self.lives.get_mut(&stamp.producer) {
            Some(life)
                if has_room && life.is_next(stamp) && life.requests.len() < limits::PRODUCER_REQUESTS_MAX =>
            {
                life.used_at = life.used_at.max(at);
                life.requests.push_back(Request { first: stamp.first, end: Some(end), parts: Vec::new() });
                self.requests = self.requests + 1 - life.settle(stamp);
            }
            Some(_) | None => {
                self.note(stamp, Mark::Own(end), at);
                self.settled(stamp);
            }
        }
    }

    /// Its producer says which of its requests have an outcome.
    fn settled(&mut self, stamp: &Stamp) {
        self.requests -= self.lives.get_mut(&stamp.producer).map_or(0, |life| life.settle(stamp));
    }

    /// What this range was given past `end` was not stored.
    pub(crate) fn cut(&mut self, end: Offset) {
        for life in self.lives.values_mut() {
            let before = life.requests.len();
            life.requests.retain_mut(|request| {
                request.end = request.end.filter(|own| *own <= end);
                request.end.is_some() || !request.parts.is_empty()
            });
            self.requests -= before - life.requests.len();
        }
    }

    /// Drops a quarter of the producers, those that were heard of longest ago: a search for one each time would cost more.
    pub(crate) fn drop_oldest(&mut self) {
        let mut used: Vec<WallTime> = self.lives.values().map(|life| life.used_at).collect();
        used.sort_unstable();
        let Some(limit) = used.get(used.len() / 4).copied() else { return };
        self.drop_until(limit);
    }

    /// Drops the producers that were not heard of after a time. The horizon rises to the last of them and no further:
    /// `limit` may come from a clock that is hours ahead of those by which requests are born.
    pub(crate) fn drop_until(&mut self, limit: WallTime) {
        if limit < self.used_since {
            return;
        }
        let used = || self.lives.values().map(|life| life.used_at);
        self.used_since = used().filter(|at| *at > limit).min().unwrap_or(WallTime(u64::MAX));
        let Some(last) = used().filter(|at| *at <= limit).max() else { return };
        self.dropped = self.dropped.max(last);
        let requests = &mut self.requests;
        self.lives.retain(|_, life| {
            let stays = life.used_at > limit;
            *requests -= if stays { 0 } else { life.requests.len() };
            stays
        });
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn stamp(producer: u64, first: u32, born: u64) -> Stamp {
        let (producer, epoch) = (ProducerId(producer), ProducerEpoch(1));
        Stamp { after: None, producer, epoch, first, settled: 0, born: WallTime(born) }
    }

    fn span(start: u64, end: u64) -> KeySpan {
        KeySpan::new(start, end).unwrap()
    }

    #[test]
    fn what_was_appended_is_known_and_what_was_not_is_new() {
        let mut table = Table::default();
        let known = stamp(1, 5, 10);
        assert_eq!(table.judge(&known, WallTime(9)), Verdict::New);
        assert_eq!(table.judge(&known, WallTime(10)), Verdict::Forgotten, "it may lie in what was not read");
        table.note(&known, Mark::Own(Offset(7)), WallTime(10));
        assert_eq!(table.judge(&known, WallTime(10)), Verdict::Below(Offset(7)));
        assert_eq!(table.judge(&stamp(1, 6, 11), WallTime(10)), Verdict::New);
        assert_eq!(table.judge(&stamp(1, 4, 10), WallTime(10)), Verdict::Forgotten);
        table.cut(Offset(6));
        assert_eq!(table.judge(&known, WallTime(9)), Verdict::New, "it was not stored after all");
        assert_eq!(table.len(), (1, 0));
    }

    #[test]
    fn a_later_life_fences_an_earlier_one() {
        let mut table = Table::default();
        table.note(&stamp(1, 5, 10), Mark::Own(Offset(7)), WallTime(10));
        let later = Stamp { epoch: ProducerEpoch(2), ..stamp(1, 0, 11) };
        assert_eq!(table.judge(&later, WallTime(0)), Verdict::New);
        table.note(&later, Mark::Own(Offset(8)), WallTime(11));
        assert_eq!(table.judge(&stamp(1, 5, 10), WallTime(0)), Verdict::Fenced);
        table.note(&stamp(1, 9, 10), Mark::Whole, WallTime(10));
        assert_eq!(table.len(), (1, 1), "what was read of an earlier life is of no use");
    }

    #[test]
    fn what_has_an_outcome_is_not_kept_and_not_appended() {
        let mut table = Table::default();
        for first in 0..10 {
            table.note(&stamp(1, first, 1), Mark::Own(Offset(first.into())), WallTime(1));
        }
        table.settled(&Stamp { settled: 8, ..stamp(1, 10, 1) });
        assert_eq!(table.len(), (1, 2));
        assert_eq!(table.judge(&stamp(1, 7, 1), WallTime(0)), Verdict::Settled);
        table.note(&stamp(1, 7, 1), Mark::Whole, WallTime(1));
        assert_eq!(table.len(), (1, 2));
    }

    #[test]
    fn ancestors_have_slices() {
        let mut table = Table::default();
        let request = stamp(1, 0, 10);
        table.note(&request, Mark::Part(span(0, 4)), WallTime(10));
        assert_eq!(table.judge(&request, WallTime(0)), Verdict::Partly(vec![span(0, 4)]));
        assert_eq!(table.judge(&request, WallTime(10)), Verdict::Forgotten, "the other side was not read");
        table.note(&request, Mark::Own(Offset(3)), WallTime(11));
        assert_eq!(table.judge(&request, WallTime(10)), Verdict::Below(Offset(3)));
        table.cut(Offset(2));
        assert_eq!(table.judge(&request, WallTime(0)), Verdict::Partly(vec![span(0, 4)]), "as before");
        table.note(&request, Mark::Whole, WallTime(12));
        assert_eq!(table.judge(&request, WallTime(0)), Verdict::Stored);
    }

    #[test]
    fn a_clock_that_leaps_ahead_locks_no_new_producer_out() {
        let mut table = Table::default();
        table.note(&stamp(1, 0, 10), Mark::Own(Offset(1)), WallTime(10));
        table.drop_until(WallTime(5_000_000));
        assert_eq!(table.judge(&stamp(1, 0, 10), WallTime(0)), Verdict::Forgotten);
        assert_eq!(table.judge(&stamp(2, 0, 11), WallTime(0)), Verdict::New);
    }

    #[test]
    fn whoever_comes_after_a_look_is_dropped_in_time_also_with_an_earlier_time() {
        let mut table = Table::default();
        table.note(&stamp(1, 0, 10), Mark::Own(Offset(1)), WallTime(100));
        table.drop_until(WallTime(50));
        table.note(&stamp(2, 0, 10), Mark::Whole, WallTime(60));
        for (limit, left) in [(59, 2), (60, 1), (99, 1), (100, 0)] {
            table.drop_until(WallTime(limit));
            assert_eq!(table.len(), (left, left), "until {limit}");
        }
    }

    #[test]
    fn the_table_is_bounded_and_says_what_it_does_not_know() {
        let mut table = Table::default();
        let many = u64::try_from(limits::PRODUCERS_PER_RANGE_MAX).unwrap() * 2;
        for producer in 1..=many {
            table.note(&stamp(producer, 0, producer), Mark::Own(Offset(producer)), WallTime(producer));
            assert!(table.len().0 <= limits::PRODUCERS_PER_RANGE_MAX);
        }
        assert_eq!(table.judge(&stamp(1, 0, 1), WallTime(0)), Verdict::Forgotten);
        assert_eq!(table.judge(&stamp(1, 1, many + 1), WallTime(0)), Verdict::New);
        assert_eq!(table.judge(&stamp(many, 0, many), WallTime(0)), Verdict::Below(Offset(many)));

        let mut table = Table::default();
        let many = u32::try_from(limits::PRODUCER_REQUESTS_MAX).unwrap() + 5;
        for first in 0..many {
            table.note(&stamp(1, first, 1), Mark::Own(Offset(1)), WallTime(1));
        }
        assert_eq!(table.len(), (1, limits::PRODUCER_REQUESTS_MAX));
        assert_eq!(table.judge(&stamp(1, 4, 1), WallTime(0)), Verdict::Settled);
    }

    proptest! {
        /// Against a model that never forgets: nothing that was appended is ever taken for new.
        #[test]
        fn nothing_appended_is_taken_for_new(
            steps in prop::collection::vec((1_u64..4, 0_u32..600, 0_u64..6, any::<bool>()), 1..900),
        ) {
            let (mut table, mut model, mut now) = (Table::default(), BTreeMap::new(), 1);
            let mut long_way = Table::default();
            for (producer, first, age, settles) in steps {
                now += 1;
                let born = *model.get(&(producer, first)).unwrap_or(&(now - age.min(now - 1)));
                let stamp = Stamp { settled: if settles { first / 2 } else { 0 }, ..stamp(producer, first, born) };
                let stamp = Stamp { after: first.checked_sub(1).filter(|_| age % 2 == 0), ..stamp };
                let is_new = table.judge(&stamp, WallTime(0)) == Verdict::New && !table.would_overtake(&stamp);
                prop_assert!(is_new || !table.is_next(&stamp, WallTime(0)), "{stamp:?} takes the short way");
                match table.judge(&stamp, WallTime(0)) {
                    Verdict::New => {
                        prop_assert!(!model.contains_key(&(producer, first)), "{stamp:?} is appended twice");
                        model.insert((producer, first), born);
                        table.appended(&stamp, Offset(now), WallTime(now));
                        long_way.note(&stamp, Mark::Own(Offset(now)), WallTime(now));
                        long_way.settled(&stamp);
                        prop_assert_eq!(&table, &long_way);
                    }
                    Verdict::Below(_) => prop_assert!(model.contains_key(&(producer, first))),
                    Verdict::Settled | Verdict::Forgotten => {}
                    Verdict::Stored | Verdict::Partly(_) | Verdict::Fenced => {
                        prop_assert!(false, "there are no ancestors and no later lives");
                    }
                }
            }
        }
    }
}
