//! A keyed token-bucket rate limiter.
//!
//! A bucket holds `limit` tokens and refills evenly over `window`; each attempt takes one. Its only state is
//! the time at which it will be full again. A full bucket equals no bucket and is evicted, so the table holds
//! only the keys seen within one window.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use types::collections::SharedSort;

/// Maximum tracked keys. At the limit, new keys are rejected until some buckets refill.
const KEYS_MAX: usize = 65_536;
/// Maximum keys whose refusals are counted. At the limit, those with the fewest are evicted.
const REFUSED_KEYS_MAX: usize = 1024;

/// `limit` attempts per `window`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// At least 1.
    pub limit: u32,
    pub window: Duration,
}

impl Rate {
    /// The time to refill one token.
    fn interval(self) -> Duration {
        self.window / self.limit.max(1)
    }
}

/// One token bucket per key.
#[derive(Debug)]
pub struct RateLimiter<K> {
    rate: Rate,
    full_at: Mutex<HashMap<K, Instant>>,
    refusals: Mutex<HashMap<K, u64>>,
}

impl<K: Clone + Eq + Hash> RateLimiter<K> {
    pub(crate) fn new(rate: Rate) -> Self {
        Self { rate, full_at: Mutex::default(), refusals: Mutex::default() }
    }

    /// Takes a token, or returns the time until one is available.
    pub fn acquire<Q>(&self, key: &Q, now: Instant) -> Result<(), Duration>
    where
        K: Borrow<Q>,
        Q: ?Sized + Eq + Hash + ToOwned<Owned = K>,
    {
        let mut full_at = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
        let current = full_at.get(key).copied();
        self.check_deficit(current, now).inspect_err(|_| self.count_refusal(key.to_owned()))?;
        if current.is_none() && full_at.len() >= KEYS_MAX {
            full_at.retain(|_, full_at| *full_at > now);
            if full_at.len() >= KEYS_MAX {
                return Err(self.rate.interval());
            }
        }
        let next = current.unwrap_or(now).max(now) + self.rate.interval();
        match full_at.get_mut(key) {
            Some(at) => *at = next,
            None => drop(full_at.insert(key.to_owned(), next)),
        }
        Ok(())
    }

    /// Checks for a token without taking it, or returns the time until one is available.
    pub(crate) fn check<Q>(&self, key: &Q, now: Instant) -> Result<(), Duration>
    where
        K: Borrow<Q>,
        Q: ?Sized + Eq + Hash + ToOwned<Owned = K>,
    {
        self.delay(key, now).map_or(Ok(()), Err).inspect_err(|_| self.count_refusal(key.to_owned()))
    }

    /// The time until a token is available, if none is now. Does not count as a refusal.
    pub(crate) fn delay<Q>(&self, key: &Q, now: Instant) -> Option<Duration>
    where
        K: Borrow<Q>,
        Q: ?Sized + Eq + Hash,
    {
        let current = self.full_at.lock().unwrap_or_else(PoisonError::into_inner).get(key).copied();
        self.check_deficit(current, now).err()
    }

    /// The number of refusals per key, highest first.
    pub fn refusals(&self) -> Vec<(K, u64)> {
        let mut refusals =
            Vec::from_iter(self.refusals.lock().unwrap_or_else(PoisonError::into_inner).clone());
        refusals.shared_sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        refusals
    }

    fn count_refusal(&self, key: K) {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        if refusals.len() >= REFUSED_KEYS_MAX && !refusals.contains_key(&key) {
            let fewest = refusals.values().copied().min();
            refusals.retain(|_, count| Some(*count) != fewest);
        }
        *refusals.entry(key).or_default() += 1;
    }

    /// Evicts full buckets.
    pub(crate) fn sweep(&self, now: Instant) {
        let mut full_at = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
        full_at.retain(|_, full_at| *full_at > now);
    }

    fn check_deficit(&self, full_at: Option<Instant>, now: Instant) -> Result<(), Duration> {
        let deficit = full_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        // The largest deficit that still leaves one token.
        let deficit_max = self.rate.window.saturating_sub(self.rate.interval());
        if deficit <= deficit_max { Ok(()) } else { Err(deficit - deficit_max) }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn allows_a_full_burst_then_one_per_interval() {
        let limiter = RateLimiter::<String>::new(Rate { limit: 10, window: 60 * SECOND });
        let start = Instant::now();
        for _ in 0..10 {
            limiter.acquire("a", start).unwrap();
        }
        assert_eq!(limiter.acquire("a", start), Err(6 * SECOND));
        assert_eq!(limiter.acquire("b", start), Ok(()), "each key has its own bucket");
        assert_eq!(
            limiter.acquire("a", start + 4 * SECOND),
            Err(2 * SECOND),
            "a rejected attempt takes no token"
        );
        assert_eq!(limiter.acquire("a", start + 6 * SECOND), Ok(()));
        assert!(limiter.acquire("a", start + 6 * SECOND).is_err());
        let later = start + 3600 * SECOND;
        for _ in 0..10 {
            limiter.acquire("a", later).unwrap();
        }
        assert!(limiter.acquire("a", later).is_err(), "tokens do not accumulate beyond the limit");
    }

    #[test]
    fn check_consumes_no_token() {
        let limiter = RateLimiter::<String>::new(Rate { limit: 1, window: SECOND });
        let now = Instant::now();
        assert!(limiter.check("a", now).is_ok() && limiter.check("a", now).is_ok());
        limiter.acquire("a", now).unwrap();
        assert!(limiter.check("a", now).is_err());
    }

    #[test]
    fn table_is_bounded_and_full_buckets_are_evicted() {
        let limiter = RateLimiter::<u32>::new(Rate { limit: 2, window: SECOND });
        let now = Instant::now();
        for key in 0..u32::try_from(KEYS_MAX).unwrap() {
            limiter.acquire(&key, now).unwrap();
        }
        assert!(limiter.acquire(&u32::MAX, now).is_err());
        assert_eq!(limiter.acquire(&7, now), Ok(()), "a tracked key is still served");
        assert_eq!(limiter.acquire(&u32::MAX, now + SECOND), Ok(()));
        assert_eq!(limiter.full_at.lock().unwrap().len(), 1);
        limiter.sweep(now + 3 * SECOND);
        assert!(limiter.full_at.lock().unwrap().is_empty());
    }
}
