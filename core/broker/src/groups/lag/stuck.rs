//! Finds what stops a part of a share group until someone acts: a dead record without its letter, a stuck key, or a
//! delay that its records do not survive.
//!
//! The lag shows neither. On a quiet topic nothing else waits, and on a busy one the other records progress.

use std::time::Duration;

use metadata::vnode::SharePartition;
use peer::message::group::GroupKey;
use types::Instant;
use types::collections::{SortedMap, SortedSet};

use crate::context::Context;
use crate::share_groups::skip::{first_failed, retained};

/// Since when the first dead record of each partition, and the first that has failed, have been in that state.
#[derive(Debug, Default)]
pub(super) struct Watch {
    since: SortedMap<Suspect, Instant>,
    /// Since when any part has been stuck.
    stuck_since: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Suspect {
    partition: u32,
    offset: u64,
    is_dead: bool,
}

/// The stuck parts of a group.
#[derive(Debug, Default)]
pub(super) struct Stuck {
    pub(super) ranges: SortedSet<u64>,
    /// The longest time for which a record with deliveries left has failed.
    pub(super) failing_for: Option<Duration>,
    /// Whether there is more to do than to start a worker.
    pub(super) needs_operator: bool,
    /// For how long any part has been stuck, at least.
    pub(super) age: Duration,
}

impl Watch {
    /// Finds nothing in an ordinary group.
    pub(super) fn observe(&mut self, ctx: &Context, key: &GroupKey) -> Stuck {
        let before = std::mem::take(&mut self.since);
        let mut stuck = Stuck::default();
        let topic = ctx.meta.resolve(key.topic).ok().filter(|topic| topic.is_share_group(&key.group));
        let Some(topic) = topic else { return stuck };
        let config = ctx.meta.share_config(&key.group);
        let in_flight = ctx.positions.in_flight.get(key);
        let outlasts_records = config
            .delay
            .as_ref()
            .is_some_and(|delay| delay.outlasted_limit_ms(&ctx.meta.config(key.topic)).is_some());
        let mut overdue = |suspect: Suspect| {
            let since = before.get(&suspect).copied().unwrap_or(ctx.rt.now);
            self.since.insert(suspect, since);
            Some(ctx.rt.now.since(since)).filter(|age| *age >= ctx.rt.config.lag.stall_after)
        };
        for partition in 0..topic.partition_count() as u32 {
            let Some(chain) = topic.chain(partition) else { continue };
            let Some(stored) = retained(topic, &key.group, partition) else { continue };
            let dead = first_dead(stored).map(|offset| Suspect { partition, offset, is_dead: true });
            let lacks_letter = dead.and_then(&mut overdue).is_some();
            // Without the order, no other record waits for one that fails.
            let failed = if config.is_ordered { first_failed(stored) } else { None };
            let failing_for =
                failed.and_then(|it| overdue(Suspect { partition, offset: it.offset, is_dead: false }));
            let is_spent = failed.is_some_and(|it| it.deliveries >= config.delivery_limit);
            let is_hung = in_flight.is_some_and(|it| it.hung.contains(&chain.span().start()));
            let needs_operator = lacks_letter || is_spent || is_hung || outlasts_records;
            if needs_operator || failing_for.is_some() {
                stuck.ranges.insert(chain.leaf().seq.0);
            }
            stuck.needs_operator |= needs_operator;
            stuck.failing_for = stuck.failing_for.max(failing_for);
        }
        self.stuck_since = (!stuck.ranges.is_empty()).then(|| self.stuck_since.unwrap_or(ctx.rt.now));
        stuck.age = self.stuck_since.map_or(Duration::ZERO, |since| ctx.rt.now.since(since));
        stuck
    }
}

fn first_dead(stored: SharePartition<'_>) -> Option<u64> {
    stored.runs.dead().next().map(|run| run.start)
}
