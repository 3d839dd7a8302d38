//! Keeps one user's open or aborted transactions from locking the others out of a range.
//!
//! The log names no users, so a primary knows only those of the transactions that it has admitted.
//!
//! Near the limit on aborts, each one takes time from its user's allowance. Beyond the limit that price keeps
//! doubling, which bounds the ledger without ever refusing a user who does not abort.

use std::sync::Arc;
use std::time::Duration;

use peer::message::transaction::Marker;
use types::collections::SortedMap;
use types::transaction::OpenTransaction;
use types::{Instant, ProducerId, limits};

use crate::budget::{Table, has_slot};

/// A user who owes this much begins no transaction.
const DEBT_MAX: Duration = Duration::from_secs(3600);
/// The price of an abort up to the limit.
const ABORT_PRICE: Duration = Duration::from_secs(DEBT_MAX.as_secs() / 16);
const ABORTS_PER_DOUBLING: usize = limits::ABORTS_PER_TOPIC_MAX / 16;
const DOUBLINGS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Shares {
    /// The user of each open transaction, and of some that have ended elsewhere.
    users: SortedMap<ProducerId, Arc<str>>,
    /// When each user will have paid for its aborts. Empty unless the topic is near its limit.
    paid_at: SortedMap<Arc<str>, Instant>,
}

/// How full the tables are.
#[derive(Clone, Copy)]
pub(super) struct Load<'a> {
    /// The open transactions of the range.
    pub(super) open: &'a SortedMap<ProducerId, OpenTransaction>,
    /// The aborted transactions that the topic retains.
    pub(super) aborts: usize,
}

/// Whether a topic that retains this many aborted transactions rations further ones.
pub(crate) fn rations_aborts(aborts: usize) -> bool {
    aborts >= limits::ABORTS_PER_TOPIC_MAX / 4 * 3
}

impl Shares {
    /// Admits a new transaction, or names the table that has no room for it.
    pub(super) fn admit(
        &mut self,
        load: Load<'_>,
        producer: ProducerId,
        user: &Arc<str>,
        now: Instant,
    ) -> Result<(), Table> {
        if !rations_aborts(load.aborts) {
            self.paid_at.clear();
        }
        if self.paid_at.get(user).is_some_and(|at| *at >= now.plus(DEBT_MAX)) {
            return Err(Table::AbortedTransactions);
        }
        if self.users.len() > 2 * load.open.len() {
            self.users.retain(|producer, _| load.open.contains_key(producer));
        }
        let held = || self.users.values().filter(|owner| *owner == user).count();
        if !has_slot(limits::TRANSACTIONS_PER_RANGE_MAX, load.open.len(), held) {
            return Err(Table::OpenTransactions);
        }
        self.users.insert(producer, user.clone());
        Ok(())
    }

    /// A marker is never refused, so an abort counts against the user's later transactions.
    pub(super) fn on_end(&mut self, load: Load<'_>, marker: &Marker, now: Instant) {
        let Some(user) = self.users.remove(&marker.producer) else { return };
        if !marker.is_commit && rations_aborts(load.aborts) {
            let doublings = load.aborts.saturating_sub(limits::ABORTS_PER_TOPIC_MAX) / ABORTS_PER_DOUBLING;
            let price = ABORT_PRICE * (1_u32 << doublings.min(DOUBLINGS_MAX));
            self.paid_at.retain(|_, at| *at > now);
            let paid_at = self.paid_at.entry(user).or_insert(now);
            *paid_at = paid_at.plus(price);
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{Offset, ProducerEpoch, WallTime};

    use super::*;

    const NOW: Instant = Instant(0);
    const EPOCH: ProducerEpoch = ProducerEpoch(0);

    #[test]
    fn one_users_open_transactions_leave_room_for_another() {
        let mut shares = Shares::default();
        let mut open = SortedMap::new();
        let mut begin = |user: &str| {
            let producer = ProducerId(open.len() as u64);
            shares.admit(Load { open: &open, aborts: 0 }, producer, &user.into(), NOW)?;
            open.insert(
                producer,
                OpenTransaction { producer, epoch: EPOCH, number: 1, first: Offset(0), since: WallTime(0) },
            );
            Ok(())
        };
        for _ in 0..limits::TRANSACTIONS_PER_RANGE_MAX / 8 * 7 {
            assert_eq!(begin("greedy"), Ok(()));
        }
        assert_eq!(begin("greedy"), Err(Table::OpenTransactions));
        assert_eq!(begin("modest"), Ok(()));
    }

    #[test]
    fn a_full_ledger_refuses_only_the_user_who_aborts() {
        let mut shares = Shares::default();
        let open = SortedMap::new();
        let mut completed = |user: &str, is_commit, aborts| {
            let load = Load { open: &open, aborts };
            let producer = ProducerId(1);
            for number in 0..100 {
                if shares.admit(load, producer, &user.into(), NOW).is_err() {
                    return number;
                }
                shares.on_end(load, &Marker { producer, epoch: EPOCH, number, is_commit }, NOW);
            }
            100
        };
        let limit = limits::ABORTS_PER_TOPIC_MAX;
        assert_eq!(completed("failing", false, limit - 1000), 16);
        assert_eq!(completed("healthy", true, limit - 1000), 100);
        assert_eq!(completed("healthy", true, 2 * limit), 100);
        assert_eq!(completed("failing", true, limit), 0);
        assert_eq!(completed("second", false, limit), 16);
        assert_eq!(completed("third", false, limit + limit / 4), 1);
        assert_eq!(completed("failing", false, limit / 2), 100);
    }
}
