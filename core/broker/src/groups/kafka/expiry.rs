//! Deletes the offsets of abandoned Kafka groups, because applications generate group names.
//!
//! The leader of each topic's vnode decides for that topic, so no census is needed. Offsets go once their last
//! commit, and the departure of the group's last member, are both older than the retention time. A position
//! that the native protocol has ever written stays.
//!
//! A consumer with `auto.offset.reset=latest` then skips the group's lag. So the lag is measured first, and the time
//! until the expiry is part of the group's headroom.

use std::time::Duration;

use bytes::Bytes;
use metadata::machine::Version;
use metadata::vnode::{Command, ExpireGroup};
use peer::message::group::GroupKey;
use types::{GroupName, TopicId, VnodeId, WallTime};
use wire::response::{GroupProgress, GroupState, Headroom};

use super::serves_kafka;
use crate::api::action::LogEvent;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::VnodeResult;
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::groups::{ExpiryProposal, GroupsTimer};

const GROUPS_PER_STEP: usize = 256;
/// An idle group is measured, and costs as much as this many others.
const IDLE_GROUP_COST: usize = 4;
const STEP_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(in crate::groups) struct Expiry {
    scan: Scan<(VnodeId, (GroupName, TopicId))>,
    queries_in_flight: usize,
}

impl Expiry {
    /// Returns the groups whose last commit is old enough. Each must lead to [`Self::on_answer`].
    pub(super) fn step(&mut self, ctx: &mut Context) -> Vec<GroupKey> {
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
        let is_done = !(ctx.rt.is_serving() && serves_kafka(&ctx.meta))
            || self.scan.step(&mut budget, groups, |(_, (group, topic)), ()| {
                let key = GroupKey { topic, group };
                if expired_commit(ctx, &key).is_none() {
                    return Visit::Cost(1);
                }
                idle.push(key);
                Visit::Cost(IDLE_GROUP_COST)
            });
        self.queries_in_flight += idle.len();
        ctx.rt.after(if is_done { expiry_interval(ctx) } else { STEP_INTERVAL }, GroupsTimer::KafkaExpiry);
        idle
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
        // The end of a range is unknown, as after a restart. The next search decides, so no lag goes unreported.
        let Some(lag) = lag else { return };
        if let Some(at) = expired_commit(ctx, key).filter(|_| is_abandoned) {
            let topic = key.topic;
            let group = Bytes::copy_from_slice(key.group.as_bytes());
            let name = ctx.meta.topic_display_name(topic);
            let report = LogEvent::OffsetsExpired { topic: name, group: types::name::escape(&group), lag };
            let expire = ExpireGroup { topic, group, idle_since: WallTime(at.0.saturating_add(1)) };
            ctx.propose_as_leader(&Command::ExpireGroup(expire), ExpiryProposal(Box::new(report)));
        }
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
pub(in crate::groups) fn may_lose_lag(meta: &Catalog, key: &GroupKey, progress: &GroupProgress) -> bool {
    let is_committing = matches!(progress.state, GroupState::Progressing | GroupState::FallingBehind);
    progress.lag > 0
        && !is_committing
        && forecasts_expiry(meta)
        && expirable_since(meta, key).is_some()
        && serves_kafka(meta)
}

/// Sets the time until the offsets expire, for a group that has had no members of either protocol since
/// `empty_since`. With `None`, it removes that time.
pub(in crate::groups) fn forecast_expiry(
    ctx: &Context,
    key: &GroupKey,
    empty_since: Option<WallTime>,
    progress: &mut GroupProgress,
) {
    let empty_since = empty_since.filter(|_| may_lose_lag(&ctx.meta, key, progress));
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
