//! What differs in the lag of a share group, whose position is only the start of its unfinished records.
//!
//! - Its lag is the distance from that start to the end, less the finished offsets and the records that wait for
//!   their time.
//! - It progresses whenever it finishes a record, even while the start stays.
//! - It is not stalled by records that are locked or backing off, or while its members work on long jobs, unless a
//!   bound keeps the other records from them. [`stuck`](super::stuck) has what else stalls it.

use std::time::Duration;

use metadata::vnode::Live;
use peer::message::group::{GroupKey, ShareOutcomes};
use types::KeySpan;
use types::collections::SortedMap;

use super::backlog::RangeBacklog;
use crate::context::Context;

/// A lock that is older than this no longer shows that its holder works.
const JOB_DURATION_MAX: Duration = Duration::from_secs(30 * 60);

/// What a backlog needs beside a share group's positions.
#[derive(Debug)]
pub(in crate::groups) struct ShareBasis {
    pub(super) outcomes: ShareOutcomes,
    /// With `read_uncommitted`, it gets the records of open and aborted transactions.
    pub(super) is_uncommitted: bool,
    /// The number of records that wait for their time, by the start of their partition's span.
    delayed: SortedMap<u64, u64>,
}

impl ShareBasis {
    /// `None` for an ordinary group.
    pub(in crate::groups) fn of(ctx: &Context, key: &GroupKey, delayed: SortedMap<u64, u64>) -> Option<Self> {
        let outcomes = ctx.positions.share_outcomes(&ctx.meta, key)?;
        Some(Self { outcomes, is_uncommitted: !ctx.meta.share_config(&key.group).is_committed, delayed })
    }

    /// Gives each partition's delayed records to its newest ranges. `ranges` must be sorted.
    pub(super) fn add_delayed(&self, topic: Live<'_>, ranges: &mut [RangeBacklog]) {
        if self.delayed.is_empty() {
            return;
        }
        for chain in (0..topic.partition_count() as u32).filter_map(|partition| topic.chain(partition)) {
            let Some(mut left) = self.delayed.get(&chain.span().start()).copied() else { continue };
            for link in Vec::from_iter(chain.links()).into_iter().rev() {
                let Ok(index) = ranges.binary_search_by_key(&link.range.seq, |it| it.range) else { continue };
                let range = &mut ranges[index];
                let part = left.min(range.less_finished(range.upper_bound()));
                range.delayed += part;
                left -= part;
            }
        }
    }
}

pub(super) fn is_uncommitted(share: Option<&ShareBasis>) -> bool {
    share.is_some_and(|share| share.is_uncommitted)
}

/// Whether a share group has a good reason to finish none of the `lag` records of the range with this `span`.
pub(super) fn is_occupied(ctx: &Context, key: &GroupKey, span: KeySpan, lag: u64) -> bool {
    let Some(in_flight) = ctx.positions.in_flight.get(key) else { return false };
    let offsets: u64 = in_flight.offsets.range(span.start()..span.end()).map(|(_, count)| *count).sum();
    let config = ctx.meta.share_config(&key.group);
    let is_bounded = in_flight.bounded.range(span.start()..span.end()).next().is_some()
        || !config.is_ordered && (in_flight.is_topic_full || offsets >= config.locks_max);
    if lag <= offsets || is_bounded {
        return lag <= offsets;
    }
    // Members that keep getting records of other partitions are not too busy for these.
    let long_job = ctx.rt.config.lag.stall_after / 5..JOB_DURATION_MAX;
    in_flight.delivered_at.is_some_and(|at| long_job.contains(&ctx.rt.now.since(at)))
}
