//! Lets the scans of a node with many segments wait while none is sealed, uploaded, evicted or deleted.

use super::JobContext;
use crate::runtime::pace::{Pace, Turn};

#[derive(Debug, Default)]
pub(super) struct Pacer {
    pub(super) pace: Pace,
    seen: Marks,
}

/// Uploads and evictions have no events, but they show in the totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Marks {
    events: u64,
    remote_rows: usize,
    local_bytes: u64,
}

impl Pacer {
    /// Whether to begin a pass now. Call it once in each scan interval.
    pub(super) async fn is_due(&mut self, job: &JobContext) -> bool {
        let reading = job.with_env(|env| {
            let mut marks = Marks { events: env.state.wake_ups, ..Marks::default() };
            for state in env.ctx.meta.vnodes() {
                let totals = state.all_tier_totals();
                marks.remote_rows += totals.remote_rows;
                marks.local_bytes = marks.local_bytes.wrapping_add(totals.local_bytes);
            }
            let config = &env.ctx.rt.config;
            (marks, Turn::new(config, config.tier.scan_interval))
        });
        let (marks, turn) = reading.await;
        if std::mem::replace(&mut self.seen, marks) != marks {
            self.pace.wake();
        }
        let is_due = self.pace.is_due(turn);
        #[cfg(test)]
        job.with_env(move |env| env.state.passes += usize::from(is_due)).await;
        is_due
    }
}
