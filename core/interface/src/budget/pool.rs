//! A fixed amount of a resource, shared fairly among users.
//!
//! A user may hold as much as remains free. One greedy user therefore gets half of the pool, two get a third
//! each, and a share is left for the next one. Network switches divide their buffers by the same rule
//! ("dynamic thresholds").
//!
//! A [`Charge`] travels with what it pays for and is returned on drop, so no error path can leak it. The
//! counters are atomic only because the server drops replies on its connection threads.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use types::collections::SortedMap;

/// The accounts of all users of one resource.
#[derive(Debug)]
pub struct Pool {
    capacity: usize,
    total: Arc<Counters>,
    accounts: SortedMap<Box<str>, Account>,
    /// The number of accounts at which the unused ones are removed.
    sweep_at: usize,
}

#[derive(Debug, Default)]
struct Counters {
    held: AtomicUsize,
    waiting: AtomicUsize,
}

/// How much of a pool is in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub capacity: usize,
    pub used: usize,
    /// The number of [`Waiting`] guards.
    pub waiting: usize,
}

impl Pool {
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { capacity, total: Arc::default(), accounts: SortedMap::new(), sweep_at: 0 }
    }

    /// The account of `user`, which is created on first use.
    pub fn account(&mut self, user: &str) -> Account {
        if let Some(account) = self.accounts.get(user) {
            return account.clone();
        }
        if self.accounts.len() >= self.sweep_at {
            self.accounts.retain(|_, account| Arc::strong_count(&account.0) > 1);
            self.sweep_at = 2 * self.accounts.len();
        }
        let share = Share { capacity: self.capacity, total: self.total.clone(), own: Counters::default() };
        self.accounts.entry(user.into()).or_insert(Account(Arc::new(share))).clone()
    }

    #[must_use]
    pub fn usage(&self) -> Usage {
        let Counters { held, waiting } = &*self.total;
        Usage { capacity: self.capacity, used: held.load(Relaxed), waiting: waiting.load(Relaxed) }
    }
}

/// One user's part of a [`Pool`]. Clones refer to the same account.
#[derive(Clone, Debug)]
pub struct Account(Arc<Share>);

#[derive(Debug)]
struct Share {
    capacity: usize,
    total: Arc<Counters>,
    own: Counters,
}

impl Account {
    /// The sum of this account's charges.
    #[must_use]
    #[inline]
    pub fn held(&self) -> usize {
        self.0.own.held.load(Relaxed)
    }

    /// The size of the whole pool.
    #[must_use]
    #[inline]
    pub fn capacity(&self) -> usize {
        self.0.capacity
    }

    fn free(&self) -> usize {
        self.0.capacity.saturating_sub(self.0.total.held.load(Relaxed))
    }

    /// How much more the user may take now.
    #[must_use]
    #[inline]
    pub fn room(&self) -> usize {
        self.free().saturating_sub(self.held()) / 2
    }

    /// Whether `amount` is within the user's share. So that a large amount does not wait forever, a user who
    /// holds nothing may take all but the last eighth of the pool, and anything from a pool that is half free.
    #[must_use]
    #[inline]
    pub fn can_take(&self, amount: usize) -> bool {
        let capacity = self.0.capacity;
        amount <= self.room()
            || (self.held() == 0 && (amount + capacity / 8).min(capacity / 2) <= self.free())
    }

    /// Takes `amount` if [`can_take`](Self::can_take) allows it. Threads that race may each succeed.
    #[must_use]
    pub fn try_take(&self, amount: usize) -> Option<Charge> {
        self.can_take(amount).then(|| self.take(amount))
    }

    /// Takes one entry of a table, such as a connection. See [`has_slot`].
    #[must_use]
    pub fn try_take_slot(&self) -> Option<Charge> {
        has_slot(self.0.capacity, self.0.total.held.load(Relaxed), || self.held()).then(|| self.take(1))
    }

    /// Takes `amount` even beyond the user's share, for memory that is already allocated.
    #[must_use]
    pub fn take(&self, amount: usize) -> Charge {
        let mut charge = Charge { account: Some(self.clone()), amount: 0 };
        charge.resize(amount);
        charge
    }

    /// Records that the user is waiting for room, until the result is dropped.
    #[must_use]
    pub fn wait(&self) -> Waiting {
        for counters in self.counters() {
            counters.waiting.fetch_add(1, Relaxed);
        }
        Waiting(self.clone())
    }

    /// Whether what this user holds keeps somebody waiting: the user's own requests, or those of others while
    /// the user has more than half of a share.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        let [own, total] = self.counters().map(|counters| counters.waiting.load(Relaxed));
        own > 0 || (total > 0 && self.held() > self.free() / 2)
    }

    fn counters(&self) -> [&Counters; 2] {
        [&self.0.own, &self.0.total]
    }
}

/// Whether a table has an entry for a user who has `held` of the `used` ones. Clients cannot wait for those, and
/// many clusters have a single user, so only the last eighth is kept for users who are within their share.
pub fn has_slot(capacity: usize, used: usize, held: impl FnOnce() -> usize) -> bool {
    let free = capacity.saturating_sub(used);
    free > capacity / 8 || free > held()
}

/// An amount taken from an [`Account`], and returned on drop. The default belongs to no account.
#[derive(Debug, Default)]
pub struct Charge {
    account: Option<Account>,
    amount: usize,
}

impl Charge {
    #[must_use]
    #[inline]
    pub fn amount(&self) -> usize {
        self.amount
    }

    #[must_use]
    #[inline]
    pub fn account(&self) -> Option<&Account> {
        self.account.as_ref()
    }

    /// Changes the amount, even beyond the user's share.
    pub fn resize(&mut self, amount: usize) {
        let change = amount.wrapping_sub(std::mem::replace(&mut self.amount, amount));
        for counters in self.account.iter().filter(|_| change != 0).flat_map(Account::counters) {
            counters.held.fetch_add(change, Relaxed);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Clone for Charge {
    fn clone(&self) -> Self {
        self.account().map_or_else(Self::default, |account| account.take(self.amount))
    }
}

/// A charge is no part of the value that carries it, so all charges are equal.
impl PartialEq for Charge {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Charge {}

/// See [`Account::wait`].
#[derive(Debug)]
pub struct Waiting(Account);

impl Drop for Waiting {
    fn drop(&mut self) {
        for counters in self.0.counters() {
            counters.waiting.fetch_sub(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exhaust(take: impl FnMut() -> Option<Charge>) -> Vec<Charge> {
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn each_greedy_user_leaves_as_much_as_they_hold() {
        let mut pool = Pool::new(800);
        let held = ["a", "b", "c"].map(|user| exhaust(|| pool.account(user).try_take(10)));
        assert_eq!(held.each_ref().map(Vec::len), [40, 20, 10]);
        assert_eq!(pool.usage().used, 700);
        drop(held);
        assert_eq!(pool.usage().used, 0);
    }

    #[test]
    fn an_oversized_amount_is_granted_alone() {
        let mut pool = Pool::new(100);
        let first = pool.account("a").try_take(500);
        assert!(first.is_some() && !pool.account("a").can_take(1) && !pool.account("b").can_take(500));
    }

    #[test]
    fn the_last_slots_are_kept_for_other_users() {
        let mut pool = Pool::new(64);
        let held = ["a", "b", "c"].map(|user| exhaust(|| pool.account(user).try_take_slot()));
        assert_eq!(held.each_ref().map(Vec::len), [56, 4, 2]);
    }

    #[test]
    fn a_waiter_makes_only_its_own_and_large_accounts_contended() {
        let mut pool = Pool::new(100);
        let accounts = ["waiter", "large", "small"].map(|user| pool.account(user));
        let _held = (accounts[1].take(45), accounts[2].take(5));
        let waiting = accounts[0].wait();
        assert_eq!(accounts.each_ref().map(Account::is_contended), [true, true, false]);
        drop(waiting);
        assert!(!accounts.iter().any(Account::is_contended));
    }

    #[test]
    fn unused_accounts_are_removed() {
        let mut pool = Pool::new(100);
        let _held = pool.account("a").take(7);
        (0..1000).for_each(|user| drop(pool.account(&user.to_string())));
        assert!(pool.accounts.len() < 5 && pool.account("a").held() == 7);
    }
}
