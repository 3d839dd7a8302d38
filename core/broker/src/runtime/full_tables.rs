//! Counts and logs the entries that full tables refuse.

use std::time::Duration;

use types::Instant;

use super::Runtime;
use crate::api::action::LogEvent;
use crate::budget::Table;

/// Clients retry a refusal, so each table logs only this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The refusals of one table since startup.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Refusals {
    total: u64,
    suppressed: u64,
    logged_at: Option<Instant>,
}

impl Runtime {
    /// Reports that `table` has no room for an entry of `user`. The caller answers the request.
    pub(crate) fn refuse_entry(&mut self, table: Table, user: &str) {
        let refusals = &mut self.refusals[table as usize];
        refusals.total += 1;
        if refusals.logged_at.is_some_and(|at| self.now.since(at) < LOG_INTERVAL) {
            refusals.suppressed += 1;
            return;
        }
        refusals.logged_at = Some(self.now);
        let suppressed = std::mem::take(&mut refusals.suppressed);
        self.log(LogEvent::TableFull { table, user: user.to_owned(), suppressed });
    }

    pub(crate) fn table_refusals(&self) -> [u64; Table::ALL.len()] {
        self.refusals.map(|refusals| refusals.total)
    }
}
