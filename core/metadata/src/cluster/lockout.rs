//! Login lockouts, tracked per user name and client address.
//!
//! Unknown names are counted like real ones, so lockouts do not reveal which users exist. Unauthenticated
//! clients can add entries, so a full table evicts the oldest.
//!
//! ```text
//!   failure ×5   lock          failure   longer lock              idle for `retention_ms`
//!   ──┬┬┬┬┬──────────────┤─────┬────────────────────────┤────────────────────────────┤
//!      count 5           ends   count 6                  ends                         count 0
//! ```

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use types::codec::Codec;
use types::collections::SortedMap;
use types::{RaftIndex, WallTime, limits};

use super::{Attempt, Cluster, Refusal, Reply, UserName};

/// Lock duration multipliers, indexed by how many times the attempt limit has been reached.
const MULTIPLIERS: [u64; 5] = [1, 3, 9, 24, 72];

/// A client address as text: 1 to 64 printable bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(Arc<str>);

types::encode_as!(Address => blob, |address| address.0.as_bytes(), |bytes| Self::new(&bytes));

impl Address {
    /// Returns `None` if the address is invalid.
    #[must_use]
    pub fn new(address: &[u8]) -> Option<Self> {
        let valid_len = !address.is_empty() && address.len() <= limits::ADDRESS_BYTES_MAX;
        if !valid_len || !address.iter().all(u8::is_ascii_graphic) {
            return None;
        }
        std::str::from_utf8(address).ok().map(|address| Self(address.into()))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The lockout configuration, carried in every `RecordFailure` command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct LockoutRules {
    /// The number of failures that triggers a lock.
    pub attempts_max: NonZeroU32,
    /// Duration of the first lock.
    pub duration_ms: u64,
    /// Whether later locks are longer.
    pub progressive: bool,
    /// How long an entry is kept after its last failure, or after its lock ends.
    pub retention_ms: u64,
}

impl LockoutRules {
    /// The lock duration after the `count`-th failure, or `None` below the limit.
    #[must_use]
    pub fn lock_ms(&self, count: u32) -> Option<u64> {
        let times = count / self.attempts_max;
        let step = usize::try_from(times).unwrap_or(usize::MAX).checked_sub(1)?;
        let multiplier = if self.progressive { MULTIPLIERS[step.min(MULTIPLIERS.len() - 1)] } else { 1 };
        Some(self.duration_ms.saturating_mul(multiplier))
    }
}

/// The failed-login state of one user at one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Lockout {
    /// Number of failures.
    pub count: u32,
    /// Attempts before this time are refused without checking the password.
    pub locked_until: Option<WallTime>,
    /// From this time on, the entry is treated as absent.
    pub expires_at: WallTime,
    /// Log index of the last failure. The entry with the lowest index is evicted first.
    pub(super) last_failure_index: RaftIndex,
}

impl Lockout {
    fn active_until(&self, at: WallTime) -> Option<WallTime> {
        self.locked_until.filter(|until| *until > at)
    }
}

/// The lockout table, with a derived index for eviction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lockouts {
    by_user: SortedMap<UserName, SortedMap<Address, Lockout>>,
    by_age: SortedMap<RaftIndex, (UserName, Address)>,
}

impl Lockouts {
    pub(super) fn get(&self, user: &str, address: &Address) -> Option<&Lockout> {
        self.by_user.get(user).and_then(|addresses| addresses.get(address))
    }

    /// Sorted by user and address.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&UserName, &Address, &Lockout)> {
        self.by_user.iter().flat_map(|(user, addresses)| {
            addresses.iter().map(move |(address, lockout)| (user, address, lockout))
        })
    }

    /// One user's entries, sorted by address.
    pub(super) fn for_user(&self, user: &str) -> impl Iterator<Item = (&Address, &Lockout)> {
        self.by_user.get(user).into_iter().flatten()
    }

    pub(super) fn len(&self) -> usize {
        self.by_age.len()
    }

    /// Inserts an entry, evicting the oldest if the table is full. Returns `false` and changes nothing if its
    /// log index is already in use.
    pub(super) fn insert(&mut self, user: UserName, address: Address, lockout: Lockout) -> bool {
        if self.by_age.contains_key(&lockout.last_failure_index) {
            return false;
        }
        self.remove(&user, &address);
        let full = self.len() >= limits::LOCKOUTS_MAX;
        if let Some((_, (user, address))) = full.then(|| self.by_age.pop_first()).flatten() {
            self.remove(&user, &address);
        }
        self.by_age.insert(lockout.last_failure_index, (user.clone(), address.clone()));
        self.by_user.entry(user).or_default().insert(address, lockout);
        true
    }

    fn remove(&mut self, user: &UserName, address: &Address) -> bool {
        let Some(addresses) = self.by_user.get_mut(user) else { return false };
        let Some(lockout) = addresses.remove(address) else { return false };
        if addresses.is_empty() {
            self.by_user.remove(user);
        }
        self.by_age.remove(&lockout.last_failure_index);
        true
    }

    /// Removes a user's entry for one address, or for all. Returns the number removed.
    pub(super) fn clear(&mut self, user: &UserName, address: Option<&Address>) -> usize {
        if let Some(address) = address {
            return usize::from(self.remove(user, address));
        }
        let addresses = self.by_user.remove(user).unwrap_or_default();
        for lockout in addresses.values() {
            self.by_age.remove(&lockout.last_failure_index);
        }
        addresses.len()
    }

    fn remove_expired(&mut self, at: WallTime) -> usize {
        let due = self.iter().filter(|(_, _, lockout)| lockout.expires_at <= at);
        let due: Vec<_> = due.map(|(user, address, _)| (user.clone(), address.clone())).collect();
        due.iter().filter(|(user, address)| self.remove(user, address)).count()
    }
}

impl Cluster {
    pub(super) fn record_failure(
        &mut self,
        attempt: &Attempt,
        rules: LockoutRules,
    ) -> Result<Reply, Refusal> {
        let (user, address) = parse_key(&attempt.user, &attempt.address)?;
        let at = attempt.at;
        let existing = self.lockouts.get(user.as_str(), &address).filter(|existing| existing.expires_at > at);
        // This attempt was admitted before the lock started, so it must not extend the lock.
        if let Some((existing, until)) =
            existing.and_then(|existing| Some((existing, existing.active_until(at)?)))
        {
            let count = existing.count;
            let locked_until = Some(until);
            return Ok(Reply::FailureRecorded { count, locked_until, locked_now: false });
        }
        let count = existing.map_or(0, |existing| existing.count).saturating_add(1);
        let after = |from: WallTime, ms: u64| WallTime(from.0.saturating_add(ms));
        let locked_until = rules.lock_ms(count).map(|ms| after(at, ms));
        let expires_at = after(locked_until.unwrap_or(at), rules.retention_ms);
        let lockout = Lockout { count, locked_until, expires_at, last_failure_index: self.applied };
        assert!(self.lockouts.insert(user, address, lockout), "each log index is applied once");
        Ok(Reply::FailureRecorded { count, locked_until, locked_now: locked_until.is_some() })
    }

    pub(super) fn record_success(&mut self, user: &Bytes, address: &Bytes) -> Result<Reply, Refusal> {
        let (user, address) = parse_key(user, address)?;
        Ok(Reply::LockoutsCleared { addresses: self.lockouts.clear(&user, Some(&address)) })
    }

    pub(super) fn unlock(&mut self, user: &Bytes, address: Option<&Bytes>) -> Result<Reply, Refusal> {
        let user = UserName::new(user).map_err(|_| Refusal::InvalidUserName)?;
        let address =
            address.map(|address| Address::new(address).ok_or(Refusal::InvalidAddress)).transpose()?;
        Ok(Reply::LockoutsCleared { addresses: self.lockouts.clear(&user, address.as_ref()) })
    }

    pub(super) fn expire_lockouts(&mut self, at: WallTime) -> Reply {
        Reply::LockoutsExpired { entries: self.lockouts.remove_expired(at) }
    }
}

fn parse_key(user: &Bytes, address: &Bytes) -> Result<(UserName, Address), Refusal> {
    let user = UserName::new(user).map_err(|_| Refusal::InvalidUserName)?;
    let address = Address::new(address).ok_or(Refusal::InvalidAddress)?;
    Ok((user, address))
}
