//! Counts and logs the dead records of groups that have no dead-letter topic.
//!
//! A group's first discard is logged at once. Those that follow within [`LOG_INTERVAL`] share one line for each
//! cause, so the lines' counts add up to all of them.

use std::time::Duration;

use metadata::vnode::{DeadCause, Run, RunState};
use peer::message::group::GroupKey;
use types::collections::SortedMap;

use super::log;
use crate::api::share_log::ShareEvent;
use crate::context::Context;
use crate::runtime::tags::share_groups::ShareTimer;

const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Discards {
    total: u64,
    /// The groups that were logged in this interval, with what they have discarded since.
    unlogged: SortedMap<GroupKey, Vec<Tally>>,
}

/// `partition` and `offset` are those of the first record.
#[derive(Clone, Copy, Debug)]
struct Tally {
    partition: u32,
    offset: u64,
    count: u64,
    cause: DeadCause,
}

impl Discards {
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn add(&mut self, ctx: &mut Context, key: &GroupKey, partition: u32, run: Run) {
        let RunState::Dead { cause, .. } = run.state else { return };
        let new = Tally { partition, offset: run.start, count: run.end - run.start, cause };
        self.total = self.total.saturating_add(new.count);
        let Some(tallies) = self.unlogged.get_mut(key) else {
            self.unlogged.insert(key.clone(), Vec::new());
            ctx.rt.timers.set_earliest(ShareTimer::Discards, ctx.rt.now.plus(LOG_INTERVAL));
            return new.log(ctx, key);
        };
        match tallies.iter_mut().find(|tally| tally.cause == cause) {
            Some(tally) => tally.count = tally.count.saturating_add(new.count),
            None => tallies.push(new),
        }
    }

    /// Ends the interval.
    pub(super) fn flush(&mut self, ctx: &mut Context) {
        for (key, tallies) in std::mem::take(&mut self.unlogged) {
            for tally in tallies {
                tally.log(ctx, &key);
            }
        }
    }
}

impl Tally {
    fn log(self, ctx: &mut Context, key: &GroupKey) {
        let Self { partition, offset, count, cause } = self;
        log(ctx, key, ShareEvent::Discarded { partition, offset, count, cause });
    }
}
