//! The timer queue. A key has at most one deadline, so the queue is bounded by the things that have timers.
//!
//! Timers fire after each batch of events. One that is set for the present or the past therefore means "at
//! the end of this batch", or "a millisecond later" if another timer's handler sets it.

use types::Instant;
use types::collections::{SortedMap, SortedSet};

#[derive(Debug)]
pub(crate) struct Timers<K> {
    deadlines: SortedMap<K, Instant>,
    queue: SortedSet<(Instant, K)>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { deadlines: SortedMap::new(), queue: SortedSet::new() }
    }
}

impl<K: Ord + Clone> Timers<K> {
    /// Sets the timer, replacing its deadline if it has one.
    pub(crate) fn set(&mut self, key: impl Into<K>, at: Instant) {
        let key = key.into();
        match self.deadlines.insert(key.clone(), at) {
            Some(before) if before == at => return,
            Some(before) => drop(self.queue.remove(&(before, key.clone()))),
            None => {}
        }
        self.queue.insert((at, key));
    }

    /// Sets the timer unless it already fires by `at`.
    pub(crate) fn set_earliest(&mut self, key: impl Into<K>, at: Instant) {
        let key = key.into();
        if self.deadlines.get(&key).is_none_or(|before| at < *before) {
            self.set(key, at);
        }
    }

    pub(crate) fn cancel(&mut self, key: impl Into<K>) {
        if let Some((key, at)) = self.deadlines.remove_entry(&key.into()) {
            self.queue.remove(&(at, key));
        }
    }

    pub(crate) fn deadline(&self, key: impl Into<K>) -> Option<Instant> {
        self.deadlines.get(&key.into()).copied()
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// The timers that are due, earliest first. They stay set until [`claim`](Self::claim).
    pub(crate) fn due(&self, now: Instant) -> Vec<K> {
        self.queue.iter().take_while(|(at, _)| *at <= now).map(|(_, key)| key.clone()).collect()
    }

    /// Removes the timer if it is still due. An earlier handler may have cancelled or postponed it.
    pub(crate) fn claim(&mut self, key: &K, now: Instant) -> bool {
        let is_due = self.deadlines.get(key).is_some_and(|at| *at <= now);
        if is_due {
            self.cancel(key.clone());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_has_one_deadline() {
        let mut timers = Timers::<char>::default();
        timers.set('a', Instant(1));
        timers.set('a', Instant(7));
        timers.set_earliest('a', Instant(9));
        timers.set_earliest('b', Instant(8));
        timers.set_earliest('b', Instant(5));
        assert_eq!(timers.next_deadline(), Some(Instant(5)));
        assert_eq!(timers.due(Instant(6)), ['b']);
        assert_eq!(timers.due(Instant(7)), ['b', 'a']);
    }

    #[test]
    fn due_timer_can_still_be_cancelled_or_postponed() {
        let mut timers = Timers::<char>::default();
        let now = Instant(1);
        "abc".chars().for_each(|key| timers.set(key, now));
        let mut due = timers.due(now);
        timers.cancel('a');
        timers.set('b', Instant(2));
        due.retain(|key| timers.claim(key, now));
        assert_eq!((due, timers.due(Instant(2))), (vec!['c'], vec!['b']));
    }
}
