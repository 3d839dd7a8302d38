//! A resumable scan of an ordered collection, in steps of bounded work, because appends wait while the core
//! thread is busy.
//!
//! Only the last key is kept between steps, so the collection may change. An item that exists throughout is
//! visited. One that is inserted behind the scan is left to the next scan.

use std::ops::Bound;
use std::time::Duration;

/// The usual pause between two steps.
pub(crate) const STEP_PAUSE: Duration = Duration::from_millis(types::limits::SCAN_STEP_PAUSE_MS);

#[derive(Debug)]
pub(crate) struct Scan<K> {
    last: Option<K>,
}

/// How a scan continues after an item.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Visit {
    /// The item is done, and used this much of the step's budget.
    Cost(usize),
    /// Ends the step. The next one starts with the same item.
    Again,
    /// Ends the scan.
    Finish,
}

impl<K> Default for Scan<K> {
    fn default() -> Self {
        Self { last: None }
    }
}

impl<K: Clone> Scan<K> {
    /// The key of the last item that is done.
    pub(crate) fn last(&self) -> Option<K> {
        self.last.clone()
    }

    /// The next `max` keys, for a caller that needs the collection mutably, and whether they end the scan.
    pub(crate) fn next_keys<I: Iterator<Item = K>>(
        &mut self,
        mut max: usize,
        keys_from: impl FnOnce((Bound<K>, Bound<K>)) -> I,
    ) -> (Vec<K>, bool) {
        let mut keys = Vec::new();
        let items = |last: Option<K>| {
            keys_from((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).map(|key| (key, ()))
        };
        let is_finished = self.step(&mut max, items, |key, ()| {
            keys.push(key);
            Visit::Cost(1)
        });
        (keys, is_finished)
    }

    /// Visits items until `budget` is used up. `items_after` lists those behind a key, in order. Returns
    /// whether the scan has finished, in which case the next step starts a new one.
    #[must_use]
    pub(crate) fn step<T, I: Iterator<Item = (K, T)>>(
        &mut self,
        budget: &mut usize,
        items_after: impl FnOnce(Option<K>) -> I,
        mut visit: impl FnMut(K, T) -> Visit,
    ) -> bool {
        for (key, item) in items_after(self.last()) {
            if *budget == 0 {
                return false;
            }
            #[cfg(test)]
            visits::add();
            match visit(key.clone(), item) {
                Visit::Cost(cost) => *budget = budget.saturating_sub(cost),
                Visit::Again => return false,
                Visit::Finish => break,
            }
            self.last = Some(key);
        }
        self.last = None;
        true
    }
}

/// Counts the items that all scans of a test have visited.
#[cfg(test)]
pub(crate) mod visits {
    thread_local! {
        static VISITS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
    }

    pub(super) fn add() {
        VISITS.set(total() + 1);
    }

    pub(crate) fn total() -> usize {
        VISITS.get()
    }
}

#[cfg(test)]
mod tests {
    use super::Visit::{Again, Cost, Finish};
    use super::*;

    /// Runs a step with a budget of 3. Returns the keys visited, the budget left and whether the scan
    /// finished.
    fn step(scan: &mut Scan<char>, items: &[(char, Visit)]) -> (String, usize, bool) {
        let mut seen = String::new();
        let mut budget = 3;
        let after = |last| items.iter().copied().filter(move |(key, _)| Some(*key) > last);
        let is_finished = scan.step(&mut budget, after, |key, visit| {
            seen.push(key);
            visit
        });
        (seen, budget, is_finished)
    }

    #[test]
    fn resumes_behind_the_last_key_of_a_changed_collection_and_then_restarts() {
        let mut scan = Scan::default();
        assert_eq!(
            step(&mut scan, &[('b', Cost(2)), ('c', Cost(9)), ('e', Cost(1))]),
            ("bc".into(), 0, false)
        );
        let changed = [('a', Cost(1)), ('d', Cost(1)), ('e', Cost(1))];
        assert_eq!(step(&mut scan, &changed), ("de".into(), 1, true));
        assert_eq!(step(&mut scan, &changed), ("ade".into(), 0, true));
    }

    #[test]
    fn visitor_can_repeat_an_item_or_finish_early() {
        let mut scan = Scan::default();
        assert_eq!(step(&mut scan, &[('a', Cost(1)), ('b', Again), ('c', Cost(1))]), ("ab".into(), 2, false));
        assert_eq!(step(&mut scan, &[('a', Cost(1)), ('b', Finish), ('c', Cost(1))]), ("b".into(), 3, true));
    }
}
