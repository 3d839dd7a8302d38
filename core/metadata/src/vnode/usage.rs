//! Shares a memory limit fairly between users.

use std::sync::Arc;

use types::collections::SortedMap;

/// The memory of a table, by user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    total: usize,
    by_user: SortedMap<Arc<str>, usize>,
}

impl Usage {
    #[must_use]
    pub fn total(&self) -> usize {
        self.total
    }

    /// A user may have as much as remains free, so no user can lock out the others.
    #[must_use]
    pub fn room(&self, user: &str, limit: usize) -> usize {
        limit.saturating_sub(self.total + self.by_user.get(user).unwrap_or(&0)) / 2
    }

    /// The room for a user's new entries, in a table that may hold twice its `budget`. A user alone gets half of the
    /// budget. The entries can then still double, by [`room_to_grow`](Self::room_to_grow).
    #[must_use]
    pub fn room_for_new(&self, user: &str, budget: usize) -> usize {
        let own = self.by_user.get(user).copied().unwrap_or(0);
        budget.saturating_mul(2).saturating_sub(self.total + 3 * own) / 4
    }

    /// The room for a user's existing entries, which must keep working when new ones are refused.
    #[must_use]
    pub fn room_to_grow(&self, user: &str, budget: usize) -> usize {
        self.room(user, budget.saturating_mul(2))
    }

    pub fn replace(&mut self, user: &Arc<str>, before: usize, after: usize) {
        self.total = self.total + after - before;
        let own = self.by_user.entry(user.clone()).or_default();
        *own = *own + after - before;
        if *own == 0 {
            self.by_user.remove(user);
        }
    }
}
