//! Connection limits, per client address and in total.
//!
//! A rejected client gets an error and a moment to read it, which holds a file descriptor. Concurrent
//! rejections are therefore capped, so a flood cannot exhaust the descriptors that segments need. Beyond the
//! cap, connections are closed silently.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum rejected connections that are being sent an error at once.
const REJECTIONS_MAX: usize = 1024;

/// The limit that rejected a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LimitExceeded {
    Address,
    Total,
}

/// Counts open connections and enforces the limits.
#[derive(Debug)]
pub(crate) struct ConnectionLimiter {
    per_address_max: Option<usize>,
    total_max: Option<usize>,
    /// The total and the count per address.
    counts: Mutex<(usize, HashMap<IpAddr, usize>)>,
    rejections: Arc<Semaphore>,
}

/// One counted connection. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
}

impl ConnectionLimiter {
    pub(crate) fn new(per_address_max: Option<usize>, total_max: Option<usize>) -> Arc<Self> {
        let rejections = Arc::new(Semaphore::new(REJECTIONS_MAX));
        Arc::new(Self { per_address_max, total_max, counts: Mutex::default(), rejections })
    }

    /// Returns a permit to send a rejection error, or `None` if too many are in progress.
    pub(crate) fn rejection_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.rejections).try_acquire_owned().ok()
    }

    /// Acquires a slot for a connection from `address`, which must be in canonical form.
    pub(crate) fn acquire(self: &Arc<Self>, address: IpAddr) -> Result<ConnectionSlot, LimitExceeded> {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let (total, by_address) = &mut *counts;
        let address_count = by_address.get(&address).copied().unwrap_or(0);
        if self.per_address_max.is_some_and(|max| address_count >= max) {
            return Err(LimitExceeded::Address);
        }
        if self.total_max.is_some_and(|max| *total >= max) {
            return Err(LimitExceeded::Total);
        }
        *total += 1;
        by_address.insert(address, address_count + 1);
        Ok(ConnectionSlot { limiter: Arc::clone(self), address })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut counts = self.limiter.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let (total, by_address) = &mut *counts;
        *total -= 1;
        if let Some(count) = by_address.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                by_address.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn per_address_limit_is_checked_first_and_drop_frees_a_slot() {
        let limiter = ConnectionLimiter::new(Some(2), Some(3));
        let (a, b): (IpAddr, IpAddr) = ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
        let first = limiter.acquire(a).unwrap();
        let _second = limiter.acquire(a).unwrap();
        let _third = limiter.acquire(b).unwrap();
        assert_eq!(limiter.acquire(a).unwrap_err(), LimitExceeded::Address);
        assert_eq!(limiter.acquire(b).unwrap_err(), LimitExceeded::Total);
        drop(first);
        assert!(limiter.acquire(b).is_ok());
    }

    #[test]
    fn concurrent_rejections_are_bounded() {
        let limiter = ConnectionLimiter::new(Some(0), None);
        let mut permits: Vec<_> = (0..REJECTIONS_MAX).map(|_| limiter.rejection_permit().unwrap()).collect();
        assert!(limiter.rejection_permit().is_none());
        permits.pop();
        assert!(limiter.rejection_permit().is_some());
    }

    #[test]
    fn unlimited_accepts_all_and_leaks_no_entries() {
        let limiter = ConnectionLimiter::new(None, None);
        let address: IpAddr = "::1".parse().unwrap();
        let all: Vec<ConnectionSlot> = (0..1000).map(|_| limiter.acquire(address).unwrap()).collect();
        drop(all);
        let counts = limiter.counts.lock().unwrap();
        assert!(counts.0 == 0 && counts.1.is_empty());
    }
}
