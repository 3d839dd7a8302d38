//! Retention: deletes sealed segments that exceed an age or size limit.
//!
//! The leader of each vnode proposes the deletions. Every node removes its own replica when it applies the
//! entry.
//!
//! Invariants:
//! - Only the oldest sealed segments of a range expire, so the remaining log has no holes.
//! - Every sweep starts with a read barrier. If the policies cannot be confirmed, only topics without a
//!   policy expire.
//! - An undefined policy does not mean "no policy". Its topics retain all data, up to a dedicated fallback
//!   limit.
//! - A policy may keep unconsumed segments longer, but only up to its own limit. A topic without consumer
//!   groups counts as unconsumed.
//! - A replica is removed only after the segment's deletion has committed.
//! - Ages count only the time that the driver has confirmed (see `cluster_clock`). Size limits always apply.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use metadata::cluster::{Cluster, Policy, Setting};
use metadata::vnode::{Sealed, Segment, SegmentState, Topic};
use types::{Instant, NodeId, Offset, RangeId, SegmentId, TopicId, VnodeId, WallTime};

use super::byte_budgets::{Budgets, Limits};
use super::policy_purge::PolicyPurge;
use crate::api::maintenance_config::{self, ExpiryRefusal, LogEvent};
use crate::groups::lag::RetentionLimits;
use crate::groups::progress;
use crate::metadata::{BarrierPurpose, CLUSTER, MetadataError};
use crate::mutants::Mutant;
use crate::node::Node;

/// Ranges scanned per step, so that a large sweep does not block the event loop.
const RANGES_PER_STEP: usize = 500;
/// A step ends after the range that brings the number of consumer groups examined to this limit.
const GROUPS_PER_STEP: usize = 10_000;
/// Limit on in-flight deletion proposals.
const EXPIRING_MAX: usize = 256;
/// A segment is sealed when it has used this fraction of its topic's age limit or size budget.
const ROLL_DIVISOR: u64 = 4;
/// The limit for consumed records is often zero, so it seals segments no more often than this.
const READ_ROLL_MS_MIN: u64 = 60_000;
/// Pause between two steps of a sweep.
pub(crate) const STEP_PAUSE: Duration = Duration::from_millis(types::limits::SCAN_STEP_PAUSE_MS);

/// Progress of the retention sweep.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// When the next sweep starts. `None` until the node is serving.
    due: Option<Instant>,
    sweep: SweepState,
    /// End of the pause after a full step. Other events do not trigger the next step early.
    pause_until: Instant,
    /// Segments with a deletion proposal in flight, and their sizes in bytes.
    expiring: BTreeMap<SegmentId, u64>,
    /// Ranges in which a deletion was refused. They are skipped until the next sweep.
    refused: BTreeSet<RangeId>,
    /// Topics whose policy was undefined at the last check.
    unresolved: BTreeSet<TopicId>,
    /// When a sweep first saw each segment that is dated in the future.
    future_since: BTreeMap<SegmentId, Instant>,
    /// The sweep's read barrier leaves out the cluster Raft group, which did not answer.
    without_policies: bool,
    budgets: Budgets,
    pub(super) policy_purge: PolicyPurge,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SweepState {
    #[default]
    Idle,
    AwaitingBarrier {
        since: Instant,
    },
    /// Adding up segment sizes for the budgets, resuming past `after`.
    Measuring {
        since: Instant,
        after: Option<(VnodeId, SegmentId)>,
    },
    /// Scanning the ranges of the vnodes that this node leads, resuming past `after`.
    Scanning {
        since: Instant,
        vnode: VnodeId,
        after: Option<RangeId>,
    },
}

/// The effective retention limits of one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// Age limit in milliseconds for segments that some group has not consumed, or if there are no groups.
    age_max: Option<u64>,
    /// Age limit for segments that every group has consumed. Never above `age_max`.
    read_age_max: Option<u64>,
    bytes_max: Option<u64>,
    budgets: Limits,
    /// False if the topic is bound to an undefined policy.
    resolved: bool,
}

/// Resolves a topic's limits from its policy and the defaults, or uses the fallback if the policy is
/// undefined.
fn bounds(defaults: &maintenance_config::RetentionConfig, cluster: &Cluster, topic: &Topic) -> Bounds {
    match topic.policy.as_ref().map(|name| cluster.policy(name.as_str())) {
        None => policy_bounds(defaults, Policy::inherit()),
        Some(Some(policy)) => policy_bounds(defaults, policy),
        Some(None) => {
            let age_max = defaults.unresolved_age_ms_max;
            Bounds { age_max, read_age_max: age_max, resolved: false, ..Bounds::NONE }
        }
    }
}

/// Applies a policy on top of the defaults.
fn policy_bounds(defaults: &maintenance_config::RetentionConfig, policy: &Policy) -> Bounds {
    let age_max = policy.age_ms_max.or(defaults.age_ms_max);
    let (read, unread) = (policy.read_age_ms_max.or(None), policy.unread_age_ms_max.or(None));
    Bounds {
        // The limit for unconsumed segments, if set, replaces the general one.
        age_max: unread.or(age_max),
        read_age_max: [read, unread, age_max].into_iter().flatten().min(),
        bytes_max: policy.bytes_max.or(defaults.bytes_max),
        budgets: Limits {
            topic: policy.topic_bytes_max.or(defaults.topic_bytes_max),
            node: defaults
                .node_bytes_max
                .filter(|_| ![&policy.bytes_max, &policy.topic_bytes_max].contains(&&Setting::Off)),
        },
        resolved: true,
    }
}

impl Bounds {
    const NONE: Self = Self {
        age_max: None,
        read_age_max: None,
        bytes_max: None,
        budgets: Limits { topic: None, node: None },
        resolved: true,
    };

    /// Whether consumer group progress affects what expires.
    fn depends_on_groups(&self) -> bool {
        self.age_max != self.read_age_max
    }
}

/// Counts how many of a range's oldest segments have expired.
///
/// `segments` lists all of them in order. Every group has consumed the offsets below `read`. `age_ms` takes a
/// segment's index and seal time.
fn count_expired<'a>(
    segments: impl DoubleEndedIterator<Item = &'a Segment> + Clone,
    bounds: Bounds,
    read: Offset,
    age_ms: impl Fn(usize, WallTime) -> u64,
) -> usize {
    let sealed_prefix = segments.map_while(|segment| match segment.state {
        SegmentState::Active => None,
        SegmentState::Sealed(sealed) => Some((segment.start, sealed)),
    });
    let is_old = |(index, (start, sealed)): &(usize, (Offset, Sealed))| {
        let is_read = start.0.checked_add(sealed.length).is_some_and(|end| end <= read.0);
        let age_max = if is_read { bounds.read_age_max } else { bounds.age_max };
        age_max.is_some_and(|age_max| age_ms(*index, sealed.at) > age_max)
    };
    let by_age = sealed_prefix.clone().enumerate().take_while(is_old).count();
    let sealed = sealed_prefix.map(|(_, sealed)| sealed);
    let by_size = bounds.bytes_max.map_or(0, |bytes_max| {
        let mut total: u128 = sealed.clone().map(|sealed| u128::from(sealed.byte_size)).sum();
        let excess = sealed.clone().take_while(|sealed| {
            let exceeds = total > u128::from(bytes_max);
            total -= u128::from(sealed.byte_size);
            exceeds
        });
        excess.count()
    });
    by_age.max(by_size)
}

impl Retention {
    /// Segments with a deletion proposal in flight.
    #[cfg(feature = "mutants")]
    pub(crate) fn expiring(&self) -> impl Iterator<Item = SegmentId> {
        self.expiring.keys().copied()
    }
}

impl Node {
    /// Starts a sweep if one is due, or continues the current one.
    pub(crate) fn tick_retention(&mut self) {
        let (now, interval) = (self.ctx.now, self.ctx.config.retention.interval);
        if !self.is_serving() {
            return;
        }
        // Delay the first sweep, because the wall clock may be wrong right after boot.
        let due = *self.retention.due.get_or_insert(now.plus(interval));
        match self.retention.sweep {
            SweepState::Idle if due <= now => {
                self.retention.due = Some(now.plus(interval));
                self.start_retention_barrier(now, false);
                self.start_policy_purge();
            }
            SweepState::Scanning { since, vnode, after } if self.retention.pause_until <= now => {
                self.retention_step(since, vnode, after)
            }
            SweepState::Measuring { since, after } if self.retention.pause_until <= now => {
                self.measure_budgets(since, after)
            }
            SweepState::Idle
            | SweepState::Measuring { .. }
            | SweepState::AwaitingBarrier { .. }
            | SweepState::Scanning { .. } => {}
        }
    }

    /// The next timer deadline, or `None` while waiting for a barrier or for proposals.
    pub(crate) fn next_retention(&self) -> Option<Instant> {
        match self.retention.sweep {
            SweepState::Idle => self.retention.due,
            SweepState::AwaitingBarrier { .. } => None,
            SweepState::Measuring { .. } => Some(self.retention.pause_until),
            SweepState::Scanning { .. } if self.retention.expiring.len() >= EXPIRING_MAX => None,
            SweepState::Scanning { .. } if self.retention.pause_until > self.ctx.now => {
                Some(self.retention.pause_until)
            }
            SweepState::Scanning { .. } => Some(self.ctx.now.plus(STEP_PAUSE)),
        }
    }

    fn led_vnodes(&self) -> impl Iterator<Item = VnodeId> {
        self.ctx.meta.led_groups().filter(|group| *group != CLUSTER)
    }

    /// Starts scanning if the read barrier succeeded.
    pub(crate) fn on_retention_barrier(&mut self, confirmed: bool) {
        let SweepState::AwaitingBarrier { since } = self.retention.sweep else { return };
        self.retention.sweep = SweepState::Idle;
        self.retention.refused.clear();
        self.retention.future_since.retain(|segment, _| self.ctx.meta.contains_segment(*segment));
        if confirmed {
            self.retention.budgets = Budgets::default();
            self.measure_budgets(since, None);
        } else if !self.retention.without_policies {
            self.ctx.log_maintenance(LogEvent::RetentionSkipped);
            self.start_retention_barrier(since, true);
        }
    }

    fn start_retention_barrier(&mut self, since: Instant, without_policies: bool) {
        let led: Vec<VnodeId> = self.led_vnodes().collect();
        if !led.is_empty() {
            self.retention.sweep = SweepState::AwaitingBarrier { since };
            self.retention.without_policies = without_policies;
            let groups = led.into_iter().chain((!without_policies).then_some(CLUSTER));
            self.ctx.start_read_barrier(BarrierPurpose::Retention, groups);
        }
    }

    /// Whether the topic has a policy that this sweep could not confirm.
    fn awaits_policy(&self, topic: &Topic) -> bool {
        self.retention.without_policies && topic.policy.is_some()
    }

    /// Measures the next segments, and starts scanning when all are done.
    fn measure_budgets(&mut self, since: Instant, mut after: Option<(VnodeId, SegmentId)>) {
        let (meta, defaults) = (&self.ctx.meta, &self.ctx.config.retention);
        let has_topic_budgets = defaults.topic_bytes_max.is_some()
            || meta.cluster().policies().any(|(_, policy)| policy.topic_bytes_max.value().is_some());
        // Leaving out a vnode whose state may be stale can only keep more.
        let include = |vnode| match defaults.node_bytes_max {
            Some(_) => meta.is_loaded(vnode) && !meta.lacks_quorum(vnode),
            None => has_topic_budgets && meta.leads(vnode),
        };
        let mut left = self.ctx.config.scan_batch_max;
        for (key @ (_, id), segment) in meta.segments_after(after, include).take(left) {
            let topic = meta.state_for(id.range.topic).topic(id.range.topic);
            if let Some(topic) = topic.filter(|topic| !self.awaits_policy(topic)) {
                self.retention.budgets.measure(id, segment, bounds(defaults, meta.cluster(), topic).budgets);
            }
            (after, left) = (Some(key), left - 1);
        }
        self.retention.sweep = SweepState::Idle;
        if left == 0 {
            self.retention.sweep = SweepState::Measuring { since, after };
            self.retention.pause_until = self.ctx.now.plus(STEP_PAUSE);
        } else if let Some(vnode) = self.led_vnodes().min() {
            self.retention.sweep = SweepState::Scanning { since, vnode, after: None };
        }
    }

    /// Scans the next ranges of `vnode`. Skips the vnode if this node no longer leads it.
    fn retention_step(&mut self, since: Instant, vnode: VnodeId, after: Option<RangeId>) {
        let capacity = EXPIRING_MAX.saturating_sub(self.retention.expiring.len());
        if capacity == 0 {
            return;
        }
        let meta = &self.ctx.meta;
        let ranges = meta.leads(vnode).then(|| meta.vnode_state(vnode).ranges_after(after));
        let ranges = ranges.into_iter().flatten().map(|(id, _)| id);
        let ranges: Vec<RangeId> = ranges.take(RANGES_PER_STEP).collect();
        let (mut done, mut to_expire, mut more) = (after, Vec::new(), ranges.len() == RANGES_PER_STEP);
        let mut groups = 0;
        for range in ranges {
            if done.is_none_or(|done| done.topic != range.topic) {
                self.log_unresolved_policy(range.topic);
            }
            groups += self.collect_expired(range, &mut to_expire);
            if to_expire.len() >= capacity {
                // This range may have more expired segments, so the next step revisits it.
                to_expire.truncate(capacity);
                more = true;
                break;
            }
            done = Some(range);
            if groups >= GROUPS_PER_STEP {
                more = true;
                break;
            }
        }
        if more {
            self.retention.pause_until = self.ctx.now.plus(STEP_PAUSE);
        }
        for (segment, bytes) in to_expire {
            if self.ctx.config.has_mutant(Mutant::RemoveFirst) {
                self.remove_replica(segment);
            }
            self.retention.expiring.insert(segment, bytes);
            self.ctx.expire_segment(segment);
        }
        self.retention.sweep = match self.led_vnodes().filter(|led| *led > vnode).min() {
            _ if more => SweepState::Scanning { since, vnode, after: done },
            Some(vnode) => SweepState::Scanning { since, vnode, after: None },
            None => {
                self.retention.budgets = Budgets::default();
                self.ctx.log_maintenance(LogEvent::RetentionSwept { elapsed: self.ctx.now.since(since) });
                SweepState::Idle
            }
        };
    }

    /// Appends the range's expired segments that are not already being deleted. Returns the number of
    /// consumer groups examined.
    fn collect_expired(&mut self, range: RangeId, to_expire: &mut Vec<(SegmentId, u64)>) -> usize {
        let (vnode, defaults) = (self.ctx.meta.state_for(range.topic), &self.ctx.config.retention);
        let Some(topic) = vnode.topic(range.topic) else { return 0 };
        let mut bounds = bounds(defaults, self.ctx.meta.cluster(), topic);
        if !bounds.resolved && self.ctx.config.has_mutant(Mutant::ExpireUnresolved) {
            bounds = policy_bounds(defaults, &Policy::default());
        }
        if bounds == (Bounds { resolved: bounds.resolved, ..Bounds::NONE })
            || self.retention.refused.contains(&range)
            || self.awaits_policy(topic)
        {
            return 0;
        }
        let segments: Vec<(SegmentId, &Segment)> = vnode.segments_of(range).collect();
        let row = vnode.range(range).filter(|_| bounds.depends_on_groups());
        let read = row.and_then(|row| progress::consumed_by_all(vnode, range, row)).unwrap_or(Offset::ZERO);
        // A segment that is dated in the future is at least as old as the next one that is not, and as the
        // first sweep that saw it.
        let (mut next_seal, mut least_ages) = (self.ctx.wall, BTreeMap::new());
        for (index, (id, segment)) in segments.iter().enumerate().rev() {
            let Some(at) = segment.sealed_at() else { continue };
            if self.is_future(at) || self.retention.future_since.contains_key(id) {
                let since = *self.retention.future_since.entry(*id).or_insert(self.ctx.now);
                let seen_ms = u64::try_from(self.ctx.now.since(since).as_millis()).unwrap_or(u64::MAX);
                least_ages.insert(index, self.confirmed_age_ms(next_seal.min(at)).map(|ms| ms.max(seen_ms)));
            } else {
                next_seal = at;
            }
        }
        let age_ms = |index, at| {
            least_ages.get(&index).copied().unwrap_or_else(|| self.confirmed_age_ms(at)).unwrap_or(0)
        };
        let count = count_expired(segments.iter().map(|(_, segment)| *segment), bounds, read, age_ms);
        let count = count.max(self.retention.budgets.count_evicted(&segments, bounds.budgets));
        let oldest = segments[..count].iter().map(|(id, segment)| (*id, segment.sealed_bytes()));
        to_expire.extend(oldest.filter(|(id, _)| !self.retention.expiring.contains_key(id)));
        row.map_or(0, |_| vnode.groups_of(range.topic).count())
    }

    /// The time that has certainly passed since `at`, or `None` while retention is held.
    fn confirmed_age_ms(&self, at: WallTime) -> Option<u64> {
        let now = self.ctx.wall;
        let Some(clock) = &self.ctx.clock else { return Some(now.0.saturating_sub(at.0)) };
        if self.ctx.config.has_mutant(Mutant::TrustWallClock) {
            return Some(now.0.saturating_add_signed(clock.skew_ms).saturating_sub(at.0));
        }
        clock.is_confirmed.then(|| clock.history.age_ms(at, now))
    }

    /// The retention limits that apply to a topic's unconsumed records.
    pub(crate) fn unread_retention(&self, topic: TopicId) -> RetentionLimits {
        let entry = self.ctx.meta.state_for(topic).topic(topic);
        let bounds = entry.map(|entry| bounds(&self.ctx.config.retention, self.ctx.meta.cluster(), entry));
        let (age_max, bytes_max) = bounds.map_or((None, None), |bounds| (bounds.age_max, bounds.bytes_max));
        RetentionLimits { age_max, bytes_max }
    }

    /// The age and size at which an active segment must be sealed, so that retention can delete its records in
    /// time. `None` if segments do not roll by age.
    pub(crate) fn roll_limits(&self, topic: TopicId) -> Option<(Duration, u64)> {
        let vnode = self.ctx.meta.state_for(topic);
        let bounds = bounds(&self.ctx.config.retention, self.ctx.meta.cluster(), vnode.topic(topic)?);
        let share = |limit: Option<u64>| limit.map_or(u64::MAX, |limit| limit / ROLL_DIVISOR);
        let age = Duration::from_millis(
            share(bounds.age_max).min(share(bounds.read_age_max).max(READ_ROLL_MS_MIN)),
        );
        let budget = bounds.budgets.topic.into_iter().chain(bounds.budgets.node).min();
        let bytes = budget
            .map_or(u64::MAX, |budget| budget / ROLL_DIVISOR / vnode.leaf_count_of(topic).max(1) as u64);
        Some((self.ctx.config.segment_age?.min(age), bytes))
    }

    fn log_unresolved_policy(&mut self, id: TopicId) {
        let Some(topic) = self.ctx.meta.state_for(id).topic(id) else { return };
        let policy =
            topic.policy.as_ref().filter(|name| self.ctx.meta.cluster().policy(name.as_str()).is_none());
        let Some(policy) = policy.map(ToString::to_string) else {
            self.retention.unresolved.remove(&id);
            return;
        };
        let topic = topic.name.as_str().to_owned();
        let first = self.retention.unresolved.insert(id);
        self.ctx.log_maintenance(LogEvent::PolicyUnresolved { topic, policy, first });
    }

    pub(crate) fn forget_retention(&mut self, topic: TopicId) {
        self.retention.unresolved.remove(&topic);
    }

    pub(crate) fn on_segment_expired(
        &mut self,
        segment: SegmentId,
        result: Result<Vec<NodeId>, MetadataError>,
    ) {
        let bytes = self.retention.expiring.remove(&segment).unwrap_or_default();
        let replicas = match result {
            Ok(replicas) => replicas,
            // The segment or its topic was already deleted.
            Err(MetadataError::NoSuchTopic) => return,
            Err(error) => {
                self.retention.refused.insert(segment.range);
                let reason = match error {
                    MetadataError::Migrating | MetadataError::Unavailable => ExpiryRefusal::Migrating,
                    _ => ExpiryRefusal::Other,
                };
                return self.ctx.log_maintenance(LogEvent::ExpiryRefused {
                    segment,
                    reason,
                    detail: error.to_string(),
                });
            }
        };
        let local = self.ctx.config.node;
        let unreachable =
            replicas.iter().filter(|node| **node != local && !self.ctx.meta.is_connected(**node)).count();
        let topic = self.topic_display_name(segment.range.topic);
        self.ctx.log_maintenance(LogEvent::SegmentExpired {
            topic,
            segment,
            bytes,
            unreachable_replicas: unreachable,
        });
        if replicas.contains(&local) {
            self.remove_replica(segment);
        }
    }

    /// The topic's name for log messages, or its id if the topic is unknown.
    pub(crate) fn topic_display_name(&self, id: TopicId) -> String {
        let topic = self.ctx.meta.state_for(id).topic(id);
        topic.map_or_else(|| id.to_string(), |topic| topic.name.as_str().to_owned())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn segments(rows: &[(u64, u64)], active: bool) -> Vec<Segment> {
        let segment =
            |state| Segment { start: Offset::ZERO, replicas: vec![NodeId(1)], opened_at: WallTime(0), state };
        let sealed = |&(at, byte_size): &(u64, u64)| {
            segment(SegmentState::Sealed(Sealed { length: 1, byte_size, lost: 0, at: WallTime(at) }))
        };
        rows.iter().map(sealed).chain(active.then(|| segment(SegmentState::Active))).collect()
    }

    fn count(rows: &[(u64, u64)], age_max: Option<u64>, bytes_max: Option<u64>, now: u64) -> usize {
        let segments = segments(rows, true);
        let bounds = Bounds { age_max, read_age_max: age_max, bytes_max, ..Bounds::NONE };
        count_expired(segments.iter(), bounds, Offset::ZERO, |_, at| u64::saturating_sub(now, at.0))
    }

    #[test]
    fn unread_segments_have_their_own_age_limit() {
        let policy = |age: Option<u64>, read: Option<u64>, unread: Option<u64>| {
            let setting = |value: Option<u64>| value.map_or(Setting::Inherit, Setting::Value);
            let (age_ms_max, read_age_ms_max) = (setting(age), setting(read));
            let unread_age_ms_max = setting(unread);
            Policy { age_ms_max, read_age_ms_max, unread_age_ms_max, ..Policy::default() }
        };
        let defaults = maintenance_config::RetentionConfig {
            age_ms_max: Some(500),
            ..maintenance_config::RetentionConfig::default()
        };
        let ages = |age, read, unread| {
            let bounds = policy_bounds(&defaults, &policy(age, read, unread));
            (bounds.read_age_max, bounds.age_max)
        };
        assert_eq!(ages(None, None, None), (Some(500), Some(500)));
        assert_eq!(ages(None, Some(0), Some(900)), (Some(0), Some(900)));
        assert_eq!(ages(None, None, Some(900)), (Some(500), Some(900)), "unread segments are kept longer");
        assert_eq!(
            ages(Some(700), Some(800), Some(900)),
            (Some(700), Some(900)),
            "the read limit is capped by the general limit"
        );
        assert_eq!(
            ages(None, Some(800), Some(100)),
            (Some(100), Some(100)),
            "the read limit is capped by the unread limit"
        );

        // Three segments of one record each, sealed at 100, 200 and 300.
        let segments: Vec<Segment> = (0..3)
            .map(|at| {
                let sealed = Sealed { length: 1, byte_size: 10, lost: 0, at: WallTime(100 * (at + 1)) };
                let state = SegmentState::Sealed(sealed);
                Segment { start: Offset(at), replicas: vec![NodeId(1)], opened_at: WallTime(0), state }
            })
            .collect();
        let expired = |read: u64, bytes_max, now| {
            let bounds = Bounds { age_max: Some(600), read_age_max: Some(50), bytes_max, ..Bounds::NONE };
            count_expired(segments.iter(), bounds, Offset(read), |_, at| u64::saturating_sub(now, at.0))
        };
        assert_eq!([0, 1, 2, 3, u64::MAX].map(|read| expired(read, None, 400)), [0, 1, 2, 3, 3]);
        assert_eq!(expired(3, None, 220), 1, "consumed segments expire once they are old enough");
        assert_eq!(
            [701, 801, 901].map(|now| expired(0, None, now)),
            [1, 2, 3],
            "unread segments expire eventually"
        );
        assert_eq!(expired(0, Some(10), 400), 2, "the size limit applies to unread segments too");
    }

    #[test]
    fn only_a_prefix_of_segments_expires() {
        // The third was sealed by a clock that was behind.
        let rows = [(100, 10), (900, 10), (100, 10)];
        assert_eq!(count(&rows, Some(500), None, 1000), 1);
        assert_eq!(count(&rows, Some(900), None, 1000), 0, "a segment exactly at the limit is kept");
        assert_eq!(count(&rows, Some(0), None, 50), 0, "a slow clock expires nothing");
        assert_eq!(count(&rows, None, Some(20), 0), 1);
        assert_eq!(count(&rows, None, Some(19), 0), 2);
        assert_eq!(
            count(&rows, Some(500), Some(0), 1000),
            3,
            "the stricter limit wins, but the active segment is kept"
        );
        assert_eq!(
            count(&[(0, u64::MAX), (0, u64::MAX)], None, Some(u64::MAX), 0),
            1,
            "sums do not overflow"
        );
    }

    proptest! {
        /// P-36: only a prefix of the sealed segments expires, and larger limits or an earlier clock never
        /// expire more.
        #[test]
        fn larger_bounds_never_remove_more(
            rows in prop::collection::vec((0..1000_u64, 0..100_u64), 0..12),
            active: bool,
            age in prop::option::of(0..1000_u64),
            read in (0..20_u64, prop::option::of(0..1000_u64)),
            bytes in prop::option::of(0..500_u64),
            more in (0..200_u64, 0..200_u64, 0..200_u64),
            now in 0..1500_u64,
        ) {
            let segments = segments(&rows, active);
            let count_with = |age_max, bytes_max, now| {
                let read_age_max = [read.1, age_max].into_iter().flatten().min();
                let bounds = Bounds { age_max, read_age_max, bytes_max, ..Bounds::NONE };
                count_expired(segments.iter(), bounds, Offset(read.0), |_, at| u64::saturating_sub(now, at.0))
            };
            let expired = count_with(age, bytes, now);
            prop_assert!(expired <= rows.len());
            prop_assert!(count_with(age.map(|age| age + more.0), bytes.map(|bytes| bytes + more.1), now) <= expired);
            prop_assert!(count_with(age, bytes, now.saturating_sub(more.2)) <= expired);
            prop_assert!(count_with(None, bytes, now) <= expired && count_with(age, None, now) <= expired);
            prop_assert!(read.1.is_some() || count_with(None, None, now) == 0);
            if age.is_none() && read.1.is_none() {
                let left: u64 = rows[expired..].iter().map(|(_, bytes)| bytes).sum();
                prop_assert!(bytes.is_none_or(|bytes| left <= bytes));
            }
        }
    }
}
