//! Connection limits, per client address and in total.
//!
//! At a limit, a connection that has not logged in gives way to a new one, so that clients without
//! credentials cannot keep the others out.
//!
//! A rejected client gets an error and a moment to read it, which holds a file descriptor. Concurrent
//! rejections are therefore capped, so a flood cannot exhaust the descriptors that segments need. Beyond the
//! cap, connections are closed silently.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Maximum rejected connections that are being sent an error at once.
const REJECTIONS_MAX: usize = 1024;
/// How long a new connection is safe from eviction, except by an address with fewer pending logins.
const LOGIN_GRACE: Duration = Duration::from_secs(2);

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
    counts: Mutex<Counts>,
    rejections: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Counts {
    total: usize,
    by_address: HashMap<IpAddr, usize>,
    /// The connections that have not logged in, by address and slot number. No inner map is empty.
    pending: HashMap<IpAddr, BTreeMap<u64, Pending>>,
    last_number: u64,
}

#[derive(Debug)]
struct Pending {
    since: Instant,
    evict: oneshot::Sender<()>,
}

/// Resolves to `Ok` when the connection must close to make room, and to `Err` once that cannot happen.
pub(crate) type Eviction = oneshot::Receiver<()>;

/// One counted connection. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
    number: u64,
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
        let (slot, _) = self.acquire_evictable(address, Instant::now())?;
        slot.set_authenticated();
        Ok(slot)
    }

    /// Like [`acquire`](Self::acquire), for a connection that gives way until it has logged in.
    pub(crate) fn acquire_evictable(
        self: &Arc<Self>,
        address: IpAddr,
        now: Instant,
    ) -> Result<(ConnectionSlot, Eviction), LimitExceeded> {
        let mut counts = self.lock();
        let address_count = counts.by_address.get(&address).copied().unwrap_or(0);
        // An evicted connection stays counted for the moment that its task takes to close it.
        if self.per_address_max.is_some_and(|max| address_count >= max) {
            counts.evict_oldest(address, address, now).ok_or(LimitExceeded::Address)?;
        } else if self.total_max.is_some_and(|max| counts.total >= max) {
            let victim = counts.address_with_most_pending();
            victim
                .and_then(|victim| counts.evict_oldest(victim, address, now))
                .ok_or(LimitExceeded::Total)?;
        }
        counts.total += 1;
        counts.by_address.insert(address, address_count + 1);
        counts.last_number += 1;
        let (number, (evict, eviction)) = (counts.last_number, oneshot::channel());
        counts.pending.entry(address).or_default().insert(number, Pending { since: now, evict });
        Ok((ConnectionSlot { limiter: Arc::clone(self), address, number }, eviction))
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counts {
    /// A tie goes to the address with the oldest connection.
    fn address_with_most_pending(&self) -> Option<IpAddr> {
        let most = self.pending.iter().max_by_key(|&(_, slots)| (slots.len(), Reverse(slots.keys().next())));
        most.map(|(address, _)| *address)
    }

    /// Evicts the oldest pending connection of `victim` for one from `newcomer`, or returns `None`.
    fn evict_oldest(&mut self, victim: IpAddr, newcomer: IpAddr, now: Instant) -> Option<()> {
        let slots = self.pending.get(&victim)?;
        let (&number, oldest) = slots.first_key_value()?;
        let has_more = slots.len() > self.pending.get(&newcomer).map_or(0, BTreeMap::len);
        if !has_more && now < oldest.since + LOGIN_GRACE {
            return None;
        }
        // The connection may be closing already.
        let _ = self.remove_pending(victim, number)?.evict.send(());
        Some(())
    }

    fn remove_pending(&mut self, address: IpAddr, number: u64) -> Option<Pending> {
        let slots = self.pending.get_mut(&address)?;
        let removed = slots.remove(&number);
        if slots.is_empty() {
            self.pending.remove(&address);
        }
        removed
    }
}

impl ConnectionSlot {
    /// Protects the connection from eviction.
    pub(crate) fn set_authenticated(&self) {
        self.limiter.lock().remove_pending(self.address, self.number);
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut counts = self.limiter.lock();
        counts.remove_pending(self.address, self.number);
        counts.total -= 1;
        if let Some(count) = counts.by_address.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.by_address.remove(&self.address);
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
        let log_in = |address| limiter.acquire(address);
        let [first, _second, _third] = [a, a, b].map(|address| log_in(address).unwrap());
        assert_eq!(log_in(a).unwrap_err(), LimitExceeded::Address);
        assert_eq!(log_in(b).unwrap_err(), LimitExceeded::Total);
        drop(first);
        assert!(log_in(b).is_ok());
    }

    #[test]
    fn the_address_with_most_pending_logins_gives_way() {
        let (limiter, now) = (ConnectionLimiter::new(Some(3), Some(4)), Instant::now());
        let open = |host: u8, now| limiter.acquire_evictable([10, 0, 0, host].into(), now);
        let mut slots = [1, 2, 2, 2].map(|host| open(host, now).unwrap());
        assert_eq!(open(2, now).unwrap_err(), LimitExceeded::Address);
        assert!(open(3, now).is_ok() && open(2, now + LOGIN_GRACE).is_ok());
        assert_eq!(
            slots.each_mut().map(|(_, eviction)| eviction.try_recv().is_ok()),
            [false, true, true, false]
        );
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
        let all: Vec<_> =
            (0..1000).map(|_| limiter.acquire_evictable(address, Instant::now()).unwrap()).collect();
        drop(all);
        let counts = limiter.counts.lock().unwrap();
        assert!(counts.total == 0 && counts.by_address.is_empty() && counts.pending.is_empty());
    }
}
