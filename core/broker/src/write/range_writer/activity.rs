//! Keeps the periodic checks to the ranges in which something happens.
//!
//! A range is *active* from the moment that it is not [quiet](RangeWriter::is_quiet), until it has been quiet for
//! [`ACTIVE_FOR`]. Every pass visits the active ranges. One that visits the idle ones too is a *round*.
//!
//! | What is due | How it is found |
//! |---|---|
//! | A roll by age | A timer for the range |
//! | A change of settings, nodes or assignments | Its event makes the next pass a round |
//! | A follower connects or disconnects | The idle ranges learn of it in batches, and a round follows once it lags |
//! | Anything else | The next round, which [`Pace`] allows within a minute |

use std::time::Duration;

use types::collections::{SortedMap, SortedSet};
use types::{NodeId, RangeId};

use super::{Env, RangeWriter, Ranges, WriterState};
use crate::context::Context;
use crate::metadata::retention_rules;
use crate::runtime::InternalEvent;
use crate::runtime::pace::{Pace, Turn};
use crate::runtime::scan::{STEP_PAUSE, Scan};
use crate::runtime::tags::write::WriteTimer;

const ACTIVE_FOR: Duration = Duration::from_secs(10);
/// Far enough ahead that some round sees each deadline within it.
const DEADLINE_HORIZON: Duration = Duration::from_secs(300);

/// Each of these idle ranges asks a follower that has returned for its state. All at once would overflow the RPC table.
const INFORMED_AT_ONCE: usize = 256;
const INFORM_INTERVAL: Duration = Duration::from_millis(40);

/// A periodic pass over the active ranges, and at times over all.
#[derive(Debug, Default)]
pub(super) struct Pass {
    scan: Scan<RangeId>,
    pub(super) pace: Pace,
    /// Whether the current or latest pass includes the idle ranges.
    pub(super) is_round: bool,
    #[cfg(test)]
    visits: usize,
}

impl Pass {
    /// The next ranges, and whether they are the last. Sets `timer` for what follows.
    pub(super) fn step(
        &mut self,
        ctx: &mut Context,
        all: &SortedMap<RangeId, RangeWriter>,
        active: &SortedSet<RangeId>,
        timer: WriteTimer,
        interval: Duration,
    ) -> (Vec<RangeId>, bool) {
        if self.scan.last().is_none() {
            self.is_round = self.pace.is_due(Turn::new(&ctx.rt.config, interval));
        }
        let max = ctx.rt.config.scan_batch_max;
        let (ids, is_last) = if self.is_round {
            self.scan.next_keys(max, |rest| all.range(rest).map(|(id, _)| *id))
        } else {
            self.scan.next_keys(max, |rest| active.range(rest).copied())
        };
        if self.is_round {
            self.pace.count(ids.len());
        }
        #[cfg(test)]
        {
            self.visits += ids.len();
        }
        ctx.rt.after(if is_last { interval } else { STEP_PAUSE }, timer);
        (ids, is_last)
    }
}

/// The ranges that have yet to learn of the last change of a peer's connection.
#[derive(Debug, Default)]
pub(super) struct Uninformed {
    ranges: SortedSet<RangeId>,
    /// Continues after the next change, or a flapping peer would starve the last ranges.
    scan: Scan<RangeId>,
}

impl RangeWriter {
    /// Whether nothing happens in the range until a request, an event or a deadline comes. A follower that is
    /// disconnected needs no retries, because its return is an event.
    pub(super) fn is_quiet(&self, ctx: &Context) -> bool {
        let is_settled = match (&self.state, &self.replica_set) {
            (WriterState::Idle | WriterState::Stopped, _) => true,
            (WriterState::Open(open), Some(set)) => {
                open.is_acknowledged()
                    && set.primary.is_idle_without(|follower| !ctx.rt.liveness.is_up(set.replicas[follower]))
            }
            _ => false,
        };
        is_settled && self.waiting.is_empty()
    }

    fn awaits_replicas(&self) -> bool {
        self.has_requests() || self.open().map_or(!self.is_failing_over(), |open| !open.is_acknowledged())
    }

    fn has_replica_on(&self, node: NodeId) -> bool {
        self.replica_set.as_ref().is_some_and(|set| set.replicas.contains(&node))
    }

    /// Call after each change.
    pub(super) fn note_activity(&mut self, env: &mut Env<'_>) {
        if !self.is_quiet(env.ctx) && self.active_at.replace(env.ctx.rt.now).is_none() {
            env.shared.active.insert(self.id);
        }
    }

    /// Ends the range's activity if it has been quiet for long enough. An idle range gets a timer for its roll, unless
    /// another round comes first.
    pub(super) fn rest_if_quiet(&mut self, env: &mut Env<'_>) {
        let now = env.ctx.rt.now;
        if !self.is_quiet(env.ctx) || self.active_at.is_some_and(|at| now.since(at) < ACTIVE_FOR) {
            return;
        }
        if self.active_at.take().is_some() {
            env.shared.active.remove(&self.id);
            env.shared.idle_producer_requests += self.producers.native_requests();
        }
        if let Some(open) = self.open()
            && let Some(age) = self.roll_age(env.ctx)
            && age.saturating_sub(now.since(open.opened_at)) <= DEADLINE_HORIZON
        {
            env.ctx.rt.timers.set(WriteTimer::RollByAge(self.id), open.opened_at.plus(age));
        }
    }

    /// The age at which [`roll_if_aged`](Self::roll_if_aged) seals the open segment, if no record is added.
    fn roll_age(&self, ctx: &Context) -> Option<Duration> {
        let open = self.open().filter(|open| open.bytes > 0)?;
        let limit =
            retention_rules::roll_limits(&ctx.meta, &ctx.rt.config, self.id.topic).map(|(age, _)| age);
        let rewrite =
            open.has_deleted_records(&ctx.meta).then(|| retention_rules::rewrite_delay(&ctx.rt.config));
        limit.into_iter().chain(rewrite).min()
    }
}

impl Ranges {
    /// Asks for the rounds that may find work after the event.
    pub(super) fn wake_passes(&mut self, event: &InternalEvent) {
        use InternalEvent as E;
        for pace in
            [&mut self.placement_pass.pace, &mut self.age_pass.pace, &mut self.shared.kafka_limit.pace]
        {
            pace.on_event(event);
            if matches!(event, E::Serving | E::VnodeLoaded | E::TopicLoaded(_)) {
                pace.wake();
            }
        }
        match event {
            E::NodeBecameSlow | E::NodeBecameNearlyFull | E::LogVolumeFull => self.placement_pass.pace.wake(),
            E::TopicDeleted { .. } | E::ClockChecked => self.shared.kafka_limit.pace.wake(),
            _ => {}
        }
    }

    /// Tells the ranges that wait for their replicas at once, and the others in batches.
    pub(super) fn on_peer_connection(&mut self, ctx: &mut Context, node: NodeId, is_up: bool) {
        let affected = self.shared.replicated.iter().filter(|id| self.writers[id].has_replica_on(node));
        let (now, later): (SortedSet<RangeId>, _) =
            affected.partition(|id| self.writers[id].awaits_replicas());
        for id in now {
            self.update(ctx, id, |range, env| range.on_follower_connection(env, node, is_up));
        }
        self.uninformed.entry(node).or_default().ranges = later;
        self.inform_idle_ranges(ctx, node);
    }

    pub(super) fn inform_idle_ranges(&mut self, ctx: &mut Context, node: NodeId) {
        let Some(mut later) = self.uninformed.remove(&node) else { return };
        let is_up = ctx.rt.liveness.is_up(node);
        let (ids, _) = later.scan.next_keys(INFORMED_AT_ONCE, |rest| later.ranges.range(rest).copied());
        for id in ids {
            later.ranges.remove(&id);
            self.update(ctx, id, |range, env| range.on_follower_connection(env, node, is_up));
        }
        // A follower's lag counts from when its range learns of the loss.
        ctx.rt.after(ctx.rt.config.follower_lag_max, WriteTimer::FollowerLags);
        if !later.ranges.is_empty() {
            self.uninformed.insert(node, later);
            ctx.rt.after(INFORM_INTERVAL, WriteTimer::InformIdleRanges(node));
        }
    }

    /// Tells a range out of turn, so that a write does not judge its followers by connections that have changed.
    pub(super) fn inform_now(&mut self, ctx: &mut Context, id: RangeId) {
        let changed =
            self.uninformed.iter_mut().filter_map(|(node, later)| later.ranges.remove(&id).then_some(*node));
        for node in Vec::from_iter(changed) {
            let is_up = ctx.rt.liveness.is_up(node);
            self.update(ctx, id, |range, env| range.on_follower_connection(env, node, is_up));
        }
    }

    /// Leaves the ranges whose followers' state is out of date to the next round of the placement pass.
    pub(super) fn skip_uninformed(&mut self, ids: &mut Vec<RangeId>) {
        let count = ids.len();
        ids.retain(|id| self.uninformed.values().all(|later| !later.ranges.contains(id)));
        if ids.len() < count {
            self.placement_pass.pace.wake();
        }
    }

    pub(in crate::write) fn active(&self) -> &SortedSet<RangeId> {
        &self.shared.active
    }

    /// How many ranges the periodic checks have visited.
    #[cfg(test)]
    pub(in crate::write) fn visits(&self) -> usize {
        self.follower_checks
            + self.placement_pass.visits
            + self.age_pass.visits
            + self.shared.kafka_limit.visits
    }
}
