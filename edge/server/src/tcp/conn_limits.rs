//! Connection limits, per client address and in total.
//!
//! At a limit, a connection that has not logged in gives way to a new one, so that clients without
//! credentials cannot keep the others out.
//!
//! Every socket counts against its port's share of the file descriptors, from before it is accepted. A
//! rejected client gets an error and a moment to read it. Concurrent rejections are capped, so that they
//! never stop the port from accepting. Beyond the cap, connections are closed silently.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use types::collections::SortedMap;

use crate::fd_limit::PortShare;

/// Maximum rejected connections that are being sent an error at once.
const REJECTIONS_MAX: usize = 1024;
/// How long a new connection is safe from eviction, except by an address with fewer pending logins.
const LOGIN_GRACE: Duration = Duration::from_secs(2);
/// After this many arrivals in a row within the grace of others, only a login that is being verified keeps
/// its grace. A flood could otherwise keep every slot young, and lock out the clients at its address.
const FLOOD_ARRIVALS: usize = 16;
/// Set in the number of a slot whose login is being verified, so that it is evicted last.
const VERIFYING: u64 = 1 << 63;
/// The number of a slot that cannot be evicted.
const PROTECTED: u64 = 0;

/// The limit that rejected a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitExceeded {
    Address,
    Total,
}

/// Counts open connections and enforces the limits.
#[derive(Debug)]
pub struct ConnectionLimiter {
    per_address_max: Option<usize>,
    total_max: usize,
    counts: Mutex<Counts>,
    descriptors: Arc<Semaphore>,
    rejections: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Counts {
    /// Replaces the limit that the node was started with.
    live_per_address_max: Option<usize>,
    total: usize,
    protected: usize,
    by_address: HashMap<IpAddr, usize>,
    /// The connections that have not logged in, by address and slot number. No inner map is empty.
    pending: HashMap<IpAddr, SortedMap<u64, Pending>>,
    last_number: u64,
    /// The arrivals that count toward `FLOOD_ARRIVALS`, and the time of the latest.
    flood: Option<(usize, Instant)>,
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
pub struct ConnectionSlot {
    limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
    /// Changes only under the limiter's lock.
    number: AtomicU64,
}

/// Counts a socket against its port's share until it is dropped.
pub(crate) type Descriptor = OwnedSemaphorePermit;

impl ConnectionLimiter {
    pub fn new(per_address_max: Option<usize>, total_max: Option<usize>, share: PortShare) -> Arc<Self> {
        let total_max = share.connections_max(total_max);
        let descriptors = Arc::new(Semaphore::new(share.0));
        let rejections = Arc::new(Semaphore::new(REJECTIONS_MAX.min((share.0 - total_max) / 2)));
        Arc::new(Self { per_address_max, total_max, counts: Mutex::default(), descriptors, rejections })
    }

    /// Applies to new connections. `None` returns to the limit that was given at the start.
    pub(crate) fn override_per_address(&self, max: Option<usize>) {
        self.lock().live_per_address_max = max;
    }

    /// Accepts a connection once the port has a descriptor for it. Cancel safe.
    pub async fn accept(
        &self,
        listener: &TcpListener,
    ) -> std::io::Result<(TcpStream, SocketAddr, Descriptor)> {
        let descriptor = Arc::clone(&self.descriptors).acquire_owned().await.expect("it is never closed");
        let (stream, address) = listener.accept().await?;
        Ok((stream, address, descriptor))
    }

    /// Returns a permit to send a rejection error, or `None` if too many are in progress.
    pub(crate) fn rejection_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.rejections).try_acquire_owned().ok()
    }

    /// Acquires a slot for a connection from `address`, which must be in canonical form.
    pub fn acquire(self: &Arc<Self>, address: IpAddr) -> Result<ConnectionSlot, LimitExceeded> {
        let (slot, _) = self.acquire_evictable(address, Instant::now())?;
        slot.set_authenticated();
        Ok(slot)
    }

    /// Like [`acquire`](Self::acquire), for a connection that gives way until it has logged in.
    pub fn acquire_evictable(
        self: &Arc<Self>,
        address: IpAddr,
        now: Instant,
    ) -> Result<(ConnectionSlot, Eviction), LimitExceeded> {
        let mut counts = self.lock();
        let address_count = counts.by_address.get(&address).copied().unwrap_or(0);
        // An evicted connection stays counted for the moment that its task takes to close it.
        if counts.live_per_address_max.or(self.per_address_max).is_some_and(|max| address_count >= max) {
            counts.evict_oldest(address, address, now).ok_or(LimitExceeded::Address)?;
        } else if counts.total >= self.total_max {
            let victim = counts.address_with_most_pending();
            victim
                .and_then(|victim| counts.evict_oldest(victim, address, now))
                .ok_or(LimitExceeded::Total)?;
        }
        counts.total += 1;
        counts.by_address.insert(address, address_count + 1);
        let (evict, eviction) = oneshot::channel();
        let number = counts.insert_pending(address, 0, Pending { since: now, evict }).into();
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
        let has_more = slots.len() > self.pending.get(&newcomer).map_or(0, SortedMap::len);
        if !has_more && now < oldest.since + LOGIN_GRACE {
            let earlier = self.flood.filter(|&(_, at)| now < at + LOGIN_GRACE).map_or(0, |(count, _)| count);
            self.flood = Some((earlier + 1, now));
            if earlier < FLOOD_ARRIVALS || number & VERIFYING != 0 {
                return None;
            }
        }
        // The connection may be closing already.
        let _ = self.remove_pending(victim, number)?.evict.send(());
        Some(())
    }

    fn insert_pending(&mut self, address: IpAddr, flags: u64, pending: Pending) -> u64 {
        self.last_number += 1;
        let number = self.last_number | flags;
        self.pending.entry(address).or_default().insert(number, pending);
        number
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
    /// Protects the connection from eviction. Returns `false` if it was evicted already.
    pub(crate) fn set_authenticated(&self) -> bool {
        self.protect(usize::MAX)
    }

    /// Like [`set_authenticated`](Self::set_authenticated), but a quarter of the port's slots stay evictable,
    /// so that users cannot keep out the probes, which never log in.
    pub fn set_authenticated_if_room(&self) {
        self.protect(self.limiter.total_max / 4 * 3);
    }

    fn protect(&self, protected_max: usize) -> bool {
        let mut counts = self.limiter.lock();
        if counts.protected < protected_max
            && counts.remove_pending(self.address, self.number.load(Relaxed)).is_some()
        {
            counts.protected += 1;
            self.number.store(PROTECTED, Relaxed);
        }
        self.number.load(Relaxed) == PROTECTED
    }

    /// Says whether the client waits for the broker to verify its login. Afterwards it counts as the newest
    /// connection, which gives it time to receive the result.
    pub fn set_verifying(&self, is_verifying: bool) {
        let mut counts = self.limiter.lock();
        if let Some(pending) = counts.remove_pending(self.address, self.number.load(Relaxed)) {
            let flags = if is_verifying { VERIFYING } else { 0 };
            self.number.store(counts.insert_pending(self.address, flags, pending), Relaxed);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut counts = self.limiter.lock();
        let number = self.number.load(Relaxed);
        counts.remove_pending(self.address, number);
        counts.protected -= usize::from(number == PROTECTED);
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
    use futures_util::FutureExt;

    use super::*;

    const AMPLE: PortShare = PortShare::UNLIMITED;
    const LOCAL: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn a_port_accepts_no_more_than_its_share_even_without_limits() {
        let limiter = ConnectionLimiter::new(None, None, PortShare(4));
        let listener = TcpListener::bind((LOCAL, 0)).await.unwrap();
        let _clients =
            [(); 5].map(|()| std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let mut accepted = Vec::new();
        for _ in 0..4 {
            accepted.push((limiter.accept(&listener).await.unwrap(), limiter.acquire(LOCAL)));
        }
        assert_eq!(accepted.iter().filter(|(_, slot)| slot.is_ok()).count(), 2);
        assert!(limiter.accept(&listener).now_or_never().is_none());
        accepted.pop();
        assert!(limiter.accept(&listener).await.is_ok());
    }

    #[test]
    fn a_flood_neither_locks_out_its_address_nor_evicts_a_login_in_progress() {
        let limiter = ConnectionLimiter::new(None, Some(2), AMPLE);
        let now = Instant::now();
        let open = |now| limiter.acquire_evictable(LOCAL, now).map(|(slot, _)| slot);
        let [verifying, idle] = [now; 2].map(|now| open(now).unwrap());
        verifying.set_verifying(true);
        assert_eq!((0..100).map(|_| open(now)).position(|slot| slot.is_ok()), Some(FLOOD_ARRIVALS));
        assert!(open(now).is_err());
        assert!(verifying.set_authenticated() && !idle.set_authenticated());
        drop(idle);
        let _next = open(now + LOGIN_GRACE).unwrap();
        assert!(open(now + LOGIN_GRACE).is_err(), "the flood is over, so the grace applies again");
    }

    #[test]
    fn users_cannot_protect_the_slots_that_probes_need() {
        let limiter = ConnectionLimiter::new(None, Some(4), AMPLE);
        let now = Instant::now();
        for _ in 0..2 {
            let mut users = [(); 4].map(|()| limiter.acquire_evictable(LOCAL, now).unwrap());
            users.iter().for_each(|(slot, _)| slot.set_authenticated_if_room());
            assert!(limiter.acquire_evictable([10, 0, 0, 1].into(), now).is_ok());
            assert!(users[3].1.try_recv().is_ok());
        }
    }

    #[test]
    fn per_address_limit_is_checked_first_and_drop_frees_a_slot() {
        let limiter = ConnectionLimiter::new(Some(2), Some(3), AMPLE);
        let a: IpAddr = "10.0.0.1".parse().unwrap();
        let b: IpAddr = "10.0.0.2".parse().unwrap();
        let log_in = |address| limiter.acquire(address);
        let [first, _second, _third] = [a, a, b].map(|address| log_in(address).unwrap());
        assert_eq!(log_in(a).unwrap_err(), LimitExceeded::Address);
        assert_eq!(log_in(b).unwrap_err(), LimitExceeded::Total);
        drop(first);
        assert!(log_in(b).is_ok());
    }

    #[test]
    fn the_address_with_most_pending_logins_gives_way() {
        let limiter = ConnectionLimiter::new(Some(3), Some(4), AMPLE);
        let now = Instant::now();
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
        let limiter = ConnectionLimiter::new(Some(0), None, AMPLE);
        let mut permits: Vec<_> = (0..REJECTIONS_MAX).map(|_| limiter.rejection_permit().unwrap()).collect();
        assert!(limiter.rejection_permit().is_none());
        permits.pop();
        assert!(limiter.rejection_permit().is_some());
    }

    #[test]
    fn unlimited_accepts_all_and_leaks_no_entries() {
        let limiter = ConnectionLimiter::new(None, None, AMPLE);
        let address: IpAddr = "::1".parse().unwrap();
        let all: Vec<_> =
            (0..1000).map(|_| limiter.acquire_evictable(address, Instant::now()).unwrap()).collect();
        drop(all);
        let counts = limiter.counts.lock().unwrap();
        assert!(counts.total == 0 && counts.by_address.is_empty() && counts.pending.is_empty());
    }
}
