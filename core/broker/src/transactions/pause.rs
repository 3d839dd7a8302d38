//! Delays the decisions to commit while a backup reads positions and ends, so that its cut splits no transaction.
//!
//! Safety does not rest on the pause, which ends by itself. The backup compares what [`Transactions::settled_commits`]
//! returns before and after its cut.

use std::time::Duration;

use types::collections::SortedMap;
use types::{GroupName, Instant, VnodeId};

use super::requests::PATIENCE;
use super::{Entry, Transactions, wake};
use crate::context::Context;
use crate::metadata::Catalog;

/// Backups that can pause the commits at once.
const PAUSES_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// By the nonce of each backup's attempt.
    until: SortedMap<u128, Instant>,
    /// The commits that this process has decided or taken over.
    pub(super) commits: u64,
}

impl Entry {
    pub(super) fn is_committing(&self) -> bool {
        self.row.marker().is_some_and(|marker| marker.is_commit)
    }
}

impl Transactions {
    /// Refuses if a commit has been unfinished for as long as the pause would last, which then is of no use.
    pub(crate) fn pause_commits(&mut self, now: Instant, nonce: u128, length: Duration) -> bool {
        self.pauses.until.retain(|_, until| now < *until);
        let committing = self.ids.values().filter(|entry| entry.is_committing());
        let oldest = committing.filter_map(|entry| Some(entry.ending.as_ref()?.since)).min();
        if self.pauses.until.len() >= PAUSES_MAX || oldest.is_some_and(|since| now.since(since) >= length) {
            return false;
        }
        self.pauses.until.insert(nonce, now.plus(length));
        true
    }

    pub(crate) fn resume_commits(&mut self, ctx: &mut Context, nonce: u128) {
        self.pauses.until.remove(&nonce);
        for (id, _) in self.ids.iter().filter(|(_, entry)| !entry.parked.is_empty()) {
            wake(ctx, id, ctx.rt.now);
        }
    }

    /// A count that rises with each commit. `None` while one in these vnodes may lack a marker.
    pub(crate) fn settled_commits(&self, meta: &Catalog, vnodes: &[VnodeId]) -> Option<u64> {
        let stored = vnodes.iter().flat_map(|vnode| meta.vnode_state(*vnode).coordinators());
        let mut used =
            stored.filter(|(name, rows)| name.stores_transactions() && rows.groups().next().is_some());
        let knows_all = used.all(|(name, rows)| self.has_epoch(name, rows.epoch()));
        (knows_all && !self.ids.values().any(Entry::is_committing)).then_some(self.pauses.commits)
    }

    /// Whether the commit of this open transaction has to wait. The wait does not make it time out.
    pub(super) fn delay_commit(&mut self, ctx: &mut Context, id: &GroupName) -> bool {
        let until = self.pauses.until.values().copied().max();
        let Some(until) = until.filter(|until| ctx.rt.now < *until) else { return false };
        let entry = self.ids.get_mut(id).expect("its transaction is open");
        entry.deadline = entry.deadline.max(until.plus(PATIENCE));
        wake(ctx, id, until);
        true
    }
}
