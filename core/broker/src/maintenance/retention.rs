//! Retention: deletes sealed segments that exceed an age or size limit, or end below their range's start.
//!
//! The leader of each vnode proposes the deletions. Every node removes its own replica when it applies the
//! entry.
//!
//! Invariants:
//! - Only the oldest sealed segments of a range expire, so the remaining log has no holes. The vnode expires the
//!   range's keys in its ancestors with the first of them.
//! - Every sweep starts with a read barrier. If the policies and the cluster's settings cannot be confirmed, only
//!   topics without a policy expire, and only by their own limits.
//! - An undefined policy does not mean "no policy". Its topics retain all data, up to a dedicated fallback
//!   limit.
//! - A policy may keep unconsumed segments longer, but only up to its own limit. A topic without consumer
//!   groups counts as unconsumed.
//! - The vnode refuses a deletion if the limits of the topic, the cluster or any policy have changed since it was
//!   decided.
//! - A folded row expires only if all its segments have. Otherwise it becomes the oldest row, and is unfolded.
//! - A replica is removed only after the segment's deletion has committed.
//! - Ages count only the time that the driver has confirmed (see `cluster_clock`). Size limits always apply.

use metadata::vnode::{Command, ExpiryBasis, Refusal, Reply, Sealed, Segment, SegmentState, Topic, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::settings::{Binding, Defaults, RETENTION_TOPIC_BYTES, Settings, is_retention_limit};
use types::{Instant, Offset, RangeId, SegmentId, TopicId, VnodeId, WallTime};

use super::byte_budgets::Budgets;
use super::consumed::consumed_by_all;
use super::minimum_size::ChainSizes;
use crate::api::maintenance_config::{ExpiryRefusal, LogEvent};
use crate::context::Context;
use crate::metadata::retention_rules::{Bounds, retention_bounds};
use crate::metadata::{CLUSTER, Catalog, MetadataError};
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::maintenance::{MaintenanceProposal, MaintenanceTimer};
use crate::runtime::tags::{Barrier, Proposal};
use crate::runtime::{ProposalError, VnodeResult};

/// Ranges scanned per step, so that a large sweep does not block the event loop.
const RANGES_PER_STEP: usize = 500;
/// A step ends after the range that brings the consumer groups and segments examined to this limit.
const ITEMS_PER_STEP: usize = 2_000;
/// The oldest segments of a range that one step examines. If all of them expire, the proposals reach their
/// limit, so the sweep returns to the range.
const WINDOW: usize = 2 * EXPIRING_MAX;
/// Limit on in-flight deletion proposals.
const EXPIRING_MAX: usize = 256;

/// Progress of the retention sweep.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    started_at: Instant,
    /// `None` between sweeps, and during the read barrier.
    stage: Option<Stage>,
    /// Segments with a deletion proposal in flight, and their sizes in bytes.
    expiring: SortedMap<SegmentId, u64>,
    /// Ranges in which a deletion was refused. They are skipped until the next sweep.
    refused: SortedSet<RangeId>,
    /// Topics whose policy was undefined at the last check.
    unresolved: SortedSet<TopicId>,
    /// When a sweep first saw each segment that is dated in the future.
    future_since: SortedMap<SegmentId, Instant>,
    /// The sweep's read barrier leaves out the cluster Raft group, which did not answer.
    without_policies: bool,
    /// The policy epoch of each vnode when the sweep's read barrier began.
    policy_epochs: SortedMap<VnodeId, u64>,
    /// The limits in the nodes' environment, when the cluster's metadata last changed.
    agreed_limits: Settings,
    /// Whether a topic of a led vnode has its own size limit.
    has_own_budgets: bool,
    budgets: Budgets,
    /// Of the last topic with a minimum size that this sweep has visited.
    chain_sizes: Option<ChainSizes>,
}

#[derive(Debug)]
enum Stage {
    /// Adding up segment sizes for the budgets.
    Measuring(Scan<(VnodeId, SegmentId)>),
    /// Checking the ranges of the vnodes that this node leads.
    Expiring(Scan<(VnodeId, RangeId)>),
}

/// Counts how many of a range's oldest segments have expired.
///
/// `segments` lists the oldest in order, and the others hold `later_bytes`. Every group has consumed the
/// offsets below `read`. `age_ms` takes a segment's index and seal time. `bounds.bytes_min` is the range's share.
pub(super) fn count_expired<'a>(
    segments: impl DoubleEndedIterator<Item = &'a Segment> + Clone,
    later_bytes: u64,
    bounds: Bounds,
    read: Offset,
    age_ms: impl Fn(usize, WallTime) -> u64,
) -> usize {
    let sealed_prefix = segments.clone().map_while(|segment| match segment.state {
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
    let mut total: u128 = sealed.clone().map(|sealed| u128::from(sealed.byte_size)).sum();
    total += u128::from(later_bytes);
    let mut by_size = 0;
    for (sealed, row) in sealed.zip(segments) {
        let rest = total - u128::from(sealed.byte_size);
        let exceeds_max = bounds
            .bytes_max
            .map(u128::from)
            .is_some_and(|max| total > max && (!row.is_folded() || rest >= max));
        let leaves_min = bounds.bytes_min.is_some_and(|min| rest >= u128::from(min));
        if !exceeds_max && !leaves_min {
            break;
        }
        total = rest;
        by_size += 1;
    }
    by_age.max(by_size)
}

impl Retention {
    /// Segments with a deletion proposal in flight.
    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn expiring(&self) -> impl Iterator<Item = SegmentId> {
        self.expiring.keys().copied()
    }

    pub(super) fn start_sweep(&mut self, ctx: &mut Context) {
        self.started_at = ctx.rt.now;
        self.start_barrier(ctx, false);
    }

    fn end_sweep(&mut self, ctx: &mut Context) {
        self.chain_sizes = None;
        let budgets = std::mem::take(&mut self.budgets);
        if !budgets.is_empty() {
            ctx.rt.discard(budgets);
        }
        ctx.rt
            .timers
            .set(MaintenanceTimer::RetentionSweep, self.started_at.plus(ctx.rt.config.retention.interval));
    }

    fn start_barrier(&mut self, ctx: &mut Context, without_policies: bool) {
        let mut groups: Vec<VnodeId> = ctx.raft.led_groups().filter(|group| *group != CLUSTER).collect();
        if groups.is_empty() {
            return self.end_sweep(ctx);
        }
        self.without_policies = without_policies;
        self.policy_epochs =
            groups.iter().map(|it| (*it, ctx.meta.vnode_state(*it).policy_epoch())).collect();
        groups.extend((!without_policies).then_some(CLUSTER));
        ctx.barriers.start(&mut ctx.rt, Barrier::Retention, groups);
    }

    pub(super) fn on_barrier(&mut self, ctx: &mut Context, confirmed: bool) {
        self.refused.clear();
        self.future_since.retain(|segment, _| ctx.meta.contains_segment(*segment));
        if confirmed {
            let has_budget = |(_, topic): (_, &Topic)| topic.settings.number(RETENTION_TOPIC_BYTES).is_some();
            self.has_own_budgets =
                self.policy_epochs.keys().any(|it| ctx.meta.vnode_state(*it).all_topics().any(has_budget));
            self.measure(ctx, Scan::default());
        } else if self.without_policies {
            self.end_sweep(ctx);
        } else {
            ctx.rt.log_maintenance(LogEvent::RetentionSkipped);
            self.start_barrier(ctx, true);
        }
    }

    pub(super) fn step(&mut self, ctx: &mut Context) {
        match self.stage.take().expect("the timer is set only during a stage") {
            Stage::Measuring(scan) => self.measure(ctx, scan),
            Stage::Expiring(scan) => self.expire(ctx, scan),
        }
    }

    /// The topic's limits that this sweep has confirmed.
    fn confirmed_bounds(&self, meta: &Catalog, topic: TopicId) -> Bounds {
        let bounds = retention_bounds(meta, topic);
        if !self.without_policies || bounds == Bounds::NONE {
            return bounds;
        }
        match meta.stored(topic) {
            Some(row) if row.policy.is_none() => {
                Bounds::of(&Defaults::default().layers(Binding::None, &row.settings).resolve())
            }
            _ => Bounds::NONE,
        }
    }

    fn measure(&mut self, ctx: &mut Context, mut scan: Scan<(VnodeId, SegmentId)>) {
        let meta = &ctx.meta;
        let defaults = ctx.rt.config.settings();
        let has_topic_budgets = defaults.topic_bytes_max.is_some()
            || self.has_own_budgets
            || meta.cluster().policies().any(|(_, policy)| policy.number(RETENTION_TOPIC_BYTES).is_some());
        // Leaving out a vnode whose state may be stale can only keep more.
        let include = |vnode| match defaults.node_bytes_max {
            Some(_) => meta.is_loaded(vnode) && !ctx.raft.lacks_quorum(vnode),
            None => has_topic_budgets && ctx.raft.leads(vnode),
        };
        let mut budget = ctx.rt.config.scan_batch_max;
        let segments = |after| meta.segments_after(after, include);
        let is_finished = scan.step(&mut budget, segments, |(_, id), segment| {
            let limits = self.confirmed_bounds(meta, id.range.topic).budgets;
            self.budgets.measure(id, segment, limits);
            Visit::Cost(1)
        });
        if !is_finished {
            self.stage = Some(Stage::Measuring(scan));
            ctx.rt.after(STEP_PAUSE, MaintenanceTimer::RetentionStep);
        } else if ctx.raft.led_groups().any(|group| group != CLUSTER) {
            self.stage = Some(Stage::Expiring(Scan::default()));
            ctx.rt.timers.set(MaintenanceTimer::RetentionStep, ctx.rt.now);
        } else {
            self.end_sweep(ctx);
        }
    }

    fn expire(&mut self, ctx: &mut Context, mut scan: Scan<(VnodeId, RangeId)>) {
        let capacity = EXPIRING_MAX - self.expiring.len();
        let mut budget = ITEMS_PER_STEP;
        let mut last_topic = scan.last().map(|(_, range)| range.topic);
        let mut topics = Vec::new();
        let mut to_expire = Vec::new();
        let ranges = |after| ctx.raft.wanted_ranges_after(&ctx.meta, after, Vnode::has_sealed_segments);
        let is_finished = scan.step(&mut budget, ranges, |(_, range), _| {
            if last_topic.replace(range.topic) != Some(range.topic) {
                topics.push(range.topic);
            }
            match self.collect_expired(ctx, range, &mut to_expire) {
                Some(items) if to_expire.len() < capacity => {
                    Visit::Cost(items.max(ITEMS_PER_STEP / RANGES_PER_STEP))
                }
                _ => Visit::Again,
            }
        });
        // A proposal may apply other entries, so the commands must record what the scan saw before the first.
        let to_expire = to_expire.into_iter().take(capacity);
        let to_expire: Vec<_> =
            to_expire.map(|(id, bytes)| (id, bytes, self.deletion(&ctx.meta, id))).collect();
        for (segment, bytes, command) in to_expire {
            // A migrating topic may appear in two vnodes.
            if self.expiring.insert(segment, bytes).is_none() {
                ctx.propose_as_leader(&command, MaintenanceProposal::Expire(segment));
            }
        }
        for topic in topics {
            self.log_unresolved_policy(ctx, topic);
        }
        if is_finished {
            ctx.rt.log_maintenance(LogEvent::RetentionSwept { elapsed: ctx.rt.now.since(self.started_at) });
            return self.end_sweep(ctx);
        }
        self.stage = Some(Stage::Expiring(scan));
        self.schedule_step(ctx);
    }

    fn deletion(&self, meta: &Catalog, segment: SegmentId) -> Command {
        let topic = segment.range.topic;
        let limits = meta.stored(topic).map_or(0, Topic::limits_digest);
        let epoch = meta.owner_of(topic).and_then(|vnode| self.policy_epochs.get(&vnode));
        let basis = ExpiryBasis { limits, policy_epoch: epoch.copied().unwrap_or(0) };
        Command::ExpireSegment { segment, basis }
    }

    /// Voids the pending expiries once the nodes have agreed on other limits in their environment. No request
    /// does that, and the node that completes the change has not seen the old limits. So each member does.
    pub(super) fn on_cluster_changed(&mut self, ctx: &mut Context) {
        let mut agreed = Settings::default();
        for (name, value) in ctx.meta.cluster().agreed_settings().filter(|(name, _)| is_retention_limit(name))
        {
            agreed = agreed.with(name, value);
        }
        let has_changed = self.agreed_limits != agreed && self.agreed_limits != Settings::default();
        self.agreed_limits = agreed;
        if has_changed && ctx.rt.is_serving() && ctx.raft.group(CLUSTER).is_some() {
            for vnode in ctx.meta.all_vnodes() {
                ctx.propose_to(vnode, &Command::PoliciesChanged, Proposal::Ignore);
            }
        }
    }

    /// At the limit of proposals, the next result resumes the sweep.
    fn schedule_step(&self, ctx: &mut Context) {
        if self.stage.is_some() && self.expiring.len() < EXPIRING_MAX {
            ctx.rt.timers.set_earliest(MaintenanceTimer::RetentionStep, ctx.rt.now.plus(STEP_PAUSE));
        }
    }

    /// Appends the range's expired segments that are not already being deleted. Returns the number of
    /// consumer groups and segments examined, or `None` if the range needs another step.
    fn collect_expired(
        &mut self,
        ctx: &Context,
        range: RangeId,
        to_expire: &mut Vec<(SegmentId, u64)>,
    ) -> Option<usize> {
        let vnode = ctx.meta.state_for(range.topic);
        let bounds = self.confirmed_bounds(&ctx.meta, range.topic);
        let start = vnode.range(range).map(|row| row.start).filter(|start| *start > Offset::ZERO);
        if (bounds == Bounds::NONE && start.is_none()) || self.refused.contains(&range) {
            return Some(0);
        }
        let evicted_end =
            self.budgets.evicted_end(vnode, range, bounds.budgets, ctx.rt.config.scan_batch_max)?;
        let segments: Vec<(SegmentId, &Segment)> = vnode.segments_of(range).take(WINDOW).collect();
        let sizes = segments.iter().map(|(_, segment)| segment.sealed_bytes());
        let later_bytes = sizes.fold(vnode.range_totals(range).1, u64::saturating_sub);
        let is_moving_back = ctx.positions.redelivering.contains_key(&range.topic);
        let row = vnode.range(range).filter(|_| bounds.depends_on_groups() && !is_moving_back);
        let read = row.and_then(|row| consumed_by_all(vnode, range, row)).unwrap_or(Offset::ZERO);
        // A segment that is dated in the future is at least as old as the next one that is not, and as the
        // first sweep that saw it.
        let mut next_seal = ctx.rt.wall;
        let mut least_ages = SortedMap::new();
        for (index, (id, segment)) in segments.iter().enumerate().rev() {
            let Some(at) = segment.sealed_at() else { continue };
            if ctx.rt.is_future(at) || self.future_since.contains_key(id) {
                let since = *self.future_since.entry(*id).or_insert(ctx.rt.now);
                let seen_ms = u64::try_from(ctx.rt.now.since(since).as_millis()).unwrap_or(u64::MAX);
                least_ages
                    .insert(index, ctx.rt.confirmed_age_ms(next_seal.min(at)).map(|ms| ms.max(seen_ms)));
            } else {
                next_seal = at;
            }
        }
        let age_ms = |index, at| {
            least_ages.get(&index).copied().unwrap_or_else(|| ctx.rt.confirmed_age_ms(at)).unwrap_or(0)
        };
        let bytes_min =
            bounds.bytes_min.and_then(|bytes| self.chain_sizes(vnode, range.topic).share_of(range, bytes));
        let bounds = Bounds { bytes_min, ..bounds };
        let rows = segments.iter().map(|(_, segment)| *segment);
        let mut count = count_expired(rows.clone(), later_bytes, bounds, read, age_ms);
        // A segment that a slow clock dated early must not take newer-looking ancestors with it.
        if count > 0
            && let Some(sealed_at) = vnode.last_ancestor_seal(range)
        {
            let ancestor_age = ctx.rt.confirmed_age_ms(sealed_at).unwrap_or(0);
            count = count_expired(rows, later_bytes, bounds, read, |index, at| {
                age_ms(index, at).min(ancestor_age)
            });
        }
        let count = count.max(segments.partition_point(|(id, _)| id.seq < evicted_end));
        let count =
            count.max(segments.partition_point(|(_, it)| !it.is_active() && it.next_start() <= start));
        let oldest = segments[..count].iter().map(|(id, segment)| (*id, segment.sealed_bytes()));
        to_expire.extend(oldest.filter(|(id, _)| !self.expiring.contains_key(id)));
        Some(segments.len() + row.map_or(0, |_| vnode.groups_of(range.topic).count()))
    }

    fn chain_sizes(&mut self, vnode: &Vnode, topic: TopicId) -> &ChainSizes {
        if self.chain_sizes.as_ref().is_some_and(|sizes| sizes.topic != topic) {
            self.chain_sizes = None;
        }
        self.chain_sizes
            .get_or_insert_with(|| ChainSizes::measure(vnode, topic, |range| vnode.range_totals(range).1))
    }

    fn log_unresolved_policy(&mut self, ctx: &mut Context, id: TopicId) {
        let Some(topic) = ctx.meta.stored(id) else { return };
        let policy = topic.policy.as_ref().filter(|name| ctx.meta.cluster().policy(name.as_str()).is_none());
        let Some(policy) = policy.map(ToString::to_string) else {
            self.unresolved.remove(&id);
            return;
        };
        let topic = topic.name.as_str().to_owned();
        let first = self.unresolved.insert(id);
        ctx.rt.log_maintenance(LogEvent::PolicyUnresolved { topic, policy, first });
    }

    pub(super) fn forget_topic(&mut self, topic: TopicId) {
        self.unresolved.remove(&topic);
    }

    pub(super) fn on_expired(&mut self, ctx: &mut Context, segment: SegmentId, result: VnodeResult) {
        let bytes = self.expiring.remove(&segment).expect("a deletion is proposed once at a time");
        self.schedule_step(ctx);
        // The next sweep decides again, under the new limits, or once what the vnode waits for has advanced.
        if let Err(ProposalError::Refused(
            Refusal::LimitsChanged
            | Refusal::UnknownCommand
            | Refusal::LedgerBehind
            | Refusal::ProducersBehind,
        )) = result
        {
            self.refused.insert(segment.range);
            return;
        }
        let replicas = match result.map_err(MetadataError::from) {
            Ok(Reply::SegmentDeleted(removed)) => removed.replicas,
            Ok(reply) => unreachable!("unexpected reply to a deletion: {reply:?}"),
            // The segment or its topic was already deleted.
            Err(MetadataError::NoSuchTopic) => return,
            Err(error) => {
                self.refused.insert(segment.range);
                let reason = match error {
                    MetadataError::Migrating | MetadataError::Unavailable => ExpiryRefusal::Migrating,
                    _ => ExpiryRefusal::Other,
                };
                return ctx.rt.log_maintenance(LogEvent::ExpiryRefused {
                    segment,
                    reason,
                    detail: error.to_string(),
                });
            }
        };
        let local = ctx.rt.config.node;
        let unreachable_replicas =
            replicas.iter().filter(|node| **node != local && !ctx.raft.is_connected(**node)).count();
        let topic = ctx.meta.topic_display_name(segment.range.topic);
        ctx.rt.log_maintenance(LogEvent::SegmentExpired { topic, segment, bytes, unreachable_replicas });
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use types::NodeId;
    use types::settings::{READ_RETENTION_MS, RETENTION_MS, UNREAD_RETENTION_MS};

    fn segments(rows: &[(u64, u64)], active: bool) -> Vec<Segment> {
        let segment = |state| Segment {
            start: Offset::ZERO,
            replicas: vec![NodeId(1)],
            opened_at: WallTime(0),
            state,
            remote: None,
        };
        let sealed = |&(at, byte_size): &(u64, u64)| {
            segment(SegmentState::Sealed(Sealed {
                length: 1,
                byte_size,
                lost: 0,
                at: WallTime(at),
                summary: None,
            }))
        };
        rows.iter().map(sealed).chain(active.then(|| segment(SegmentState::Active))).collect()
    }

    fn count(rows: &[(u64, u64)], age_max: Option<u64>, bytes_max: Option<u64>, now: u64) -> usize {
        let segments = segments(rows, true);
        let bounds = Bounds { age_max, read_age_max: age_max, bytes_max, ..Bounds::NONE };
        count_expired(segments.iter(), 0, bounds, Offset::ZERO, |_, at| u64::saturating_sub(now, at.0))
    }

    #[test]
    fn unread_segments_have_their_own_age_limit() {
        let defaults = Defaults { live: Settings::default().with(RETENTION_MS, 500), ..Defaults::default() };
        let ages = |age: Option<u64>, read, unread| {
            let limits = [(RETENTION_MS, age), (READ_RETENTION_MS, read), (UNREAD_RETENTION_MS, unread)];
            let mut policy = Settings::default();
            policy.merge(limits.map(|(name, limit)| (name.to_owned(), limit.map(|ms| ms.to_string()))));
            let bounds =
                Bounds::of(&defaults.layers(Binding::Defined(&policy), &Settings::default()).resolve());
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
                let sealed =
                    Sealed { length: 1, byte_size: 10, lost: 0, at: WallTime(100 * (at + 1)), summary: None };
                let state = SegmentState::Sealed(sealed);
                Segment {
                    start: Offset(at),
                    replicas: vec![NodeId(1)],
                    opened_at: WallTime(0),
                    state,
                    remote: None,
                }
            })
            .collect();
        let expired = |read: u64, bytes_max, now| {
            let bounds = Bounds { age_max: Some(600), read_age_max: Some(50), bytes_max, ..Bounds::NONE };
            count_expired(segments.iter(), 0, bounds, Offset(read), |_, at| u64::saturating_sub(now, at.0))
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
                let age_ms = |_, at: WallTime| u64::saturating_sub(now, at.0);
                count_expired(segments.iter(), 0, bounds, Offset(read.0), age_ms)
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
