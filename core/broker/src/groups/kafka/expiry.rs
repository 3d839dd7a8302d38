//! Deletes the offsets of abandoned Kafka groups, because applications generate group names.
//!
//! The leader of each topic's vnode decides for that topic. Offsets go once their last
//! commit, and the departure of the group's last member, are both older than the retention time. A position
//! that the native protocol has ever written stays.
//!
//! A consumer with `auto.offset.reset=latest` would then skip the group's lag. So the lag is measured first, and a
//! group that has one in any topic keeps its offsets in all of them, with two exceptions:
//! - The operator has chosen the retention time.
//! - The table of groups is *crowded*, which means half full. The offsets without a lag then go, and after them the
//!   oldest with one, one at a time, until it no longer is.
//!
//! In both cases, the time until the expiry is part of the group's headroom.
//!
//! `admin::group_backlog` looks at the other topics, for one group at a time. The search waits for it.

use std::time::Duration;

use bytes::Bytes;
use metadata::machine::Version;
use metadata::vnode::{Command, ExpireGroup};
use peer::message::group::GroupKey;
use types::collections::{SortedMap, SortedSet};
use types::settings::{KAFKA_GROUP_RETENTION_MS, Source};
use types::{GroupName, TopicId, VnodeId, WallTime, limits};
use wire::response::{GroupProgress, GroupState, Headroom};

use crate::api::action::LogEvent;
use crate::context::Context;
use crate::groups::lag::coordinates;
use crate::metadata::Catalog;
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::groups::{ExpiryProposal, GroupsTimer};
use crate::runtime::{InternalEvent, VnodeResult};

const GROUPS_PER_STEP: usize = 256;
/// An idle group is measured, and costs as much as this many others.
const IDLE_GROUP_COST: usize = 4;
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// The lagging groups that one search can evict from a crowded table. That takes less than the pause between two.
const EVICTIONS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(in crate::groups) struct Expiry {
    scan: Scan<(VnodeId, (GroupName, TopicId))>,
    queries_in_flight: usize,
    /// Whether the search has visited all groups, so that only its evictions are left.
    has_scanned: bool,
    /// The oldest lagging groups that the search has found in a crowded table, with the time of their last commit.
    evictable: SortedSet<(WallTime, GroupKey)>,
    /// The one whose turn it is.
    evicting: Option<GroupKey>,
    /// The topics without a lag that wait for a look at their group's other topics. They count as queries in flight.
    unchecked: SortedMap<GroupName, Vec<TopicId>>,
    /// Those whose group has no lag anywhere, during their last measurement.
    cleared: SortedSet<GroupKey>,
}

impl Expiry {
    /// Returns the groups whose last commit is old enough. Each must lead to [`Self::on_answer`].
    pub(super) fn step(&mut self, ctx: &mut Context) -> Vec<GroupKey> {
        let idle =
            if self.has_scanned { Vec::from_iter(self.next_eviction(ctx)) } else { self.find_idle(ctx) };
        self.queries_in_flight += idle.len();
        let is_done = self.has_scanned && self.queries_in_flight == 0 && self.evictable.is_empty();
        if is_done {
            self.has_scanned = false;
        }
        ctx.rt.after(if is_done { expiry_interval(ctx) } else { STEP_INTERVAL }, GroupsTimer::KafkaExpiry);
        idle
    }

    fn find_idle(&mut self, ctx: &Context) -> Vec<GroupKey> {
        let mut idle = Vec::new();
        let mut budget = GROUPS_PER_STEP.saturating_sub(self.queries_in_flight * IDLE_GROUP_COST);
        let groups = |after| {
            ctx.meta.rows_after(
                after,
                |vnode| ctx.raft.leads(vnode),
                |state, after| {
                    let from = after.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded);
                    state.groups_by_name(from).map(|key| (key.clone(), ()))
                },
            )
        };
        self.has_scanned = !(ctx.rt.is_serving() && ctx.meta.serves_kafka())
            || self.scan.step(&mut budget, groups, |(_, (group, topic)), ()| {
                let key = GroupKey { topic, group };
                if expired_commit(ctx, &key).is_none() {
                    return Visit::Cost(1);
                }
                idle.push(key);
                Visit::Cost(IDLE_GROUP_COST)
            });
        idle
    }

    /// The group is measured again, because it may have got members since the scan.
    fn next_eviction(&mut self, ctx: &Context) -> Option<GroupKey> {
        if self.queries_in_flight > 0 {
            return None;
        }
        let mut oldest_first = std::iter::from_fn(|| self.evictable.pop_first()).map(|(_, key)| key);
        self.evicting = oldest_first.find(|key| is_crowded(ctx, key));
        self.evicting.clone()
    }

    /// A group `is_abandoned` if it has no native members, and its Kafka coordinator has forgotten it. That happens
    /// once it has been empty for the retention time.
    pub(super) fn on_answer(
        &mut self,
        ctx: &mut Context,
        key: &GroupKey,
        is_abandoned: bool,
        lag: Option<u64>,
    ) {
        self.queries_in_flight -= 1;
        let has_its_turn = self.evicting.take().is_some_and(|evicting| evicting == *key);
        let is_cleared = self.cleared.remove(key);
        // The end of a range is unknown, as after a restart. The next search decides, so no lag goes unreported.
        let Some(lag) = lag else { return };
        let Some(at) = expired_commit(ctx, key).filter(|_| is_abandoned) else { return };
        let is_dispensable = lag == 0 && (is_cleared || is_crowded(ctx, key));
        if is_dispensable || has_its_turn || is_retention_chosen(ctx) {
            let topic = key.topic;
            let group = Bytes::copy_from_slice(key.group.as_bytes());
            let name = ctx.meta.topic_display_name(topic);
            let report = LogEvent::OffsetsExpired { topic: name, group: types::name::escape(&group), lag };
            let expire = ExpireGroup { topic, group, idle_since: WallTime(at.0.saturating_add(1)) };
            ctx.propose_as_leader(&Command::ExpireGroup(expire), ExpiryProposal(Box::new(report)));
        } else if lag == 0 {
            self.await_backlog_check(ctx, key);
        } else if is_crowded(ctx, key) {
            self.evictable.insert((at, key.clone()));
            if self.evictable.len() > EVICTIONS_MAX {
                self.evictable.pop_last();
            }
        }
    }

    fn await_backlog_check(&mut self, ctx: &mut Context, key: &GroupKey) {
        if self.unchecked.is_empty() {
            ctx.emit(InternalEvent::GroupBacklogWanted(key.group.clone()));
        }
        self.unchecked.entry(key.group.clone()).or_default().push(key.topic);
        self.queries_in_flight += 1;
    }

    /// Returns the groups to measure again, because records or members may have come meanwhile. Each must lead to
    /// [`Self::on_answer`].
    pub(super) fn on_backlog_checked(
        &mut self,
        ctx: &mut Context,
        group: &GroupName,
        is_caught_up: bool,
    ) -> Vec<GroupKey> {
        let topics = self.unchecked.remove(group).expect("a check ends once");
        if let Some(next) = self.unchecked.keys().next() {
            ctx.emit(InternalEvent::GroupBacklogWanted(next.clone()));
        }
        let mut keys = Vec::new();
        for topic in topics {
            if is_caught_up && coordinates(ctx, topic) {
                keys.push(GroupKey { topic, group: group.clone() });
            } else {
                self.queries_in_flight -= 1;
            }
        }
        self.cleared.extend(keys.iter().cloned());
        keys
    }
}

/// A commit, or the proposal of an earlier search, may have come first.
pub(crate) fn on_offsets_expired(
    ctx: &mut Context,
    ExpiryProposal(report): ExpiryProposal,
    result: &VnodeResult,
) {
    if result.is_ok() {
        ctx.log(*report);
    }
}

/// A node that was started with the default's value declares it like one that was started without, so the node's own
/// configuration counts too.
fn is_retention_chosen(ctx: &Context) -> bool {
    ctx.meta.defaults().get(KAFKA_GROUP_RETENTION_MS).source != Source::Default
        || ctx.rt.config.started_with().get(KAFKA_GROUP_RETENTION_MS).is_some()
}

/// Whether the groups use half of what the key's topic may have. New groups are rationed from three quarters on.
fn is_crowded(ctx: &Context, key: &GroupKey) -> bool {
    ctx.positions.position_load(&ctx.meta, key).is_some_and(|(groups, bytes)| {
        groups >= limits::GROUPS_PER_TOPIC_MAX as u64 / 2
            || bytes >= ctx.rt.config.position_bytes_max as u64 / 2
    })
}

fn expirable_since(meta: &Catalog, key: &GroupKey) -> Option<WallTime> {
    meta.resolve(key.topic).ok()?.vnode().expirable_since(key.topic, &key.group)
}

fn expired_commit(ctx: &Context, key: &GroupKey) -> Option<WallTime> {
    expirable_since(&ctx.meta, key).filter(|at| has_expired(ctx, *at))
}

/// Whether every node reads the messages that carry the time of an expiry.
pub(crate) fn forecasts_expiry(meta: &Catalog) -> bool {
    meta.cluster().version() >= Version::RELEASE_0_6
}

/// Whether the group loses its lag unless it has members, which only its Kafka coordinator knows. One that commits
/// keeps its offsets even without members.
pub(in crate::groups) fn may_lose_lag(ctx: &Context, key: &GroupKey, progress: &GroupProgress) -> bool {
    let meta = &ctx.meta;
    let is_committing = matches!(progress.state, GroupState::Progressing | GroupState::FallingBehind);
    progress.lag > 0
        && !is_committing
        && forecasts_expiry(meta)
        && expirable_since(meta, key).is_some()
        && meta.serves_kafka()
        && (is_retention_chosen(ctx) || is_crowded(ctx, key))
}

/// Sets the time until the offsets expire, for a group that has had no members of either protocol since
/// `empty_since`. With `None`, it removes that time.
pub(in crate::groups) fn forecast_expiry(
    ctx: &Context,
    key: &GroupKey,
    empty_since: Option<WallTime>,
    progress: &mut GroupProgress,
) {
    let empty_since = empty_since.filter(|_| may_lose_lag(ctx, key, progress));
    let offsets_ms = empty_since.zip(expirable_since(&ctx.meta, key)).map(|(empty_since, committed_at)| {
        let idle_ms = ctx.rt.wall.0.saturating_sub(empty_since.max(committed_at).0);
        (ctx.rt.config.settings().kafka_group_retention.as_millis() as u64).saturating_sub(idle_ms)
    });
    progress.headroom = Headroom::new(progress.headroom.retention_ms(), offsets_ms);
}

/// Whether the retention time of groups has certainly passed since `at`. A node that is cut off
/// would not learn of a longer one.
pub(crate) fn has_expired(ctx: &Context, at: WallTime) -> bool {
    ctx.has_period_passed(at, ctx.rt.config.settings().kafka_group_retention)
}

/// The pause between two searches for expired groups.
pub(crate) fn expiry_interval(ctx: &Context) -> Duration {
    (ctx.rt.config.settings().kafka_group_retention / 10).clamp(STEP_INTERVAL, Duration::from_secs(600))
}
