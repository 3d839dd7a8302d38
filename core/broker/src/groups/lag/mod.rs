//! Consumer lag: how many records a group has not read, how old they are, and when retention will delete
//! them.
//!
//! `measurement` measures one group, and `sweep` periodically measures all groups coordinated by this node. From
//! successive measurements, `assessment` derives the state that `explain`, lists and metrics report.
//! This module only reports: it never changes a position or deletes data.
//!
//! - A measurement first gets current high watermarks from remote primaries. It then reads each range's first
//!   unread record for its append time, and counts unread records wherever the group has read only some of
//!   the keys.
//! - Concurrent measurements are limited, and each has a read budget and a timeout. Anything left unmeasured
//!   is reported as an upper bound.
//! - Only a bounded number of groups is reported by name.

mod assessment;
mod backlog;
mod charts;
mod count;
mod measurement;
mod progress;
mod retention_headroom;
mod share;
mod stuck;
mod sweep;

use std::collections::VecDeque;
use std::sync::Arc;

use metadata::vnode::{Absent, Live};
use peer::message::group::GroupKey;
use types::collections::{SortedMap, SortedSet};
use types::cursor::SpanPosition;
use types::{Offset, RangeId, TopicId, WallTime, limits};
use wire::Reason;
use wire::response::{GroupLag, GroupProgress, ResetEffect};

use super::members::positions_of;
use super::{Deps, Groups};
use crate::api::overview::LagSample;
use crate::context::Context;
use crate::native::positions::{self, overlapping};
use crate::read::Reader;
use crate::runtime::tags::groups::{KafkaAnswer, LagRequester};
use crate::write::Writer;

pub(super) use measurement::Reported;
pub(super) use share::ShareBasis;
pub use sweep::{GroupLags, LaggingGroup};

#[derive(Debug, Default)]
pub(crate) struct LagTracker {
    measurements: SortedMap<u64, measurement::Measurement>,
    next_id: u64,
    /// Cached append times of groups' first unread records.
    append_times: SortedMap<(RangeId, Offset), WallTime>,
    /// What reads from these offsets have found.
    empty_prefixes: SortedMap<(RangeId, Offset), backlog::EmptyPrefix>,
    tracked: assessment::TrackedGroups,
    charts: charts::Charts,
    sweep: sweep::Sweep,
    published: Arc<GroupLags>,
}

impl LagTracker {
    fn cache_append_time(&mut self, range: RangeId, offset: Offset, time: WallTime) {
        if self.append_times.len() >= limits::LAG_TIMESTAMPS_MAX {
            self.append_times.clear();
        }
        self.append_times.insert((range, offset), time);
    }

    fn cache_empty_prefix(&mut self, range: RangeId, backlog: &backlog::RangeBacklog) {
        if self.empty_prefixes.len() >= limits::LAG_TIMESTAMPS_MAX {
            self.empty_prefixes.clear();
        }
        if backlog.empty.offsets > 0 {
            self.empty_prefixes.insert((range, backlog.full.start), backlog.empty);
        }
    }

    fn skip_empty_prefixes(&self, topic: TopicId, backlog: &mut [backlog::RangeBacklog]) {
        for it in backlog {
            let known = self.empty_prefixes.get(&(RangeId { topic, seq: it.range }, it.full.start));
            it.empty = known.copied().unwrap_or(it.empty);
        }
    }

    pub(crate) fn remove_topic(&mut self, topic: TopicId) {
        self.charts.remove_topic(topic);
        self.append_times.retain(|(range, _), _| range.topic != topic);
        self.empty_prefixes.retain(|(range, _), _| range.topic != topic);
        self.tracked.retain(|key, _| key.topic != topic);
    }

    /// Notes which Kafka member reads which ranges.
    pub(super) fn on_kafka_group(&mut self, key: &GroupKey, answer: &KafkaAnswer, is_mixed: bool) {
        self.tracked.set_mixed(key, is_mixed);
        if let Ok(group) = answer {
            self.tracked.set_kafka_owners(key, group.as_ref().map_or(&[], |group| &group.members));
        }
    }

    /// Notes since when the group has had no members, or with `None` that it has some.
    pub(super) fn set_empty_since(&mut self, ctx: &Context, key: &GroupKey, empty_since: Option<WallTime>) {
        self.tracked.set_empty_since(ctx, key, empty_since);
    }

    /// The commit rate of a locally coordinated group, in thousandths of a record per second.
    pub(super) fn commit_rate_of(&self, key: &GroupKey) -> Option<u64> {
        self.tracked.get(key)?.latest.progress.commit_rate
    }
}

impl Groups {
    /// A group's lag from local state alone, without reads or RPCs.
    pub(crate) fn estimated_group_lag(
        &self,
        ctx: &Context,
        writer: &Writer,
        reader: &Reader,
        key: &GroupKey,
    ) -> Result<GroupLag, Absent> {
        let topic = ctx.meta.resolve(key.topic)?;
        let share = ShareBasis::of(ctx, key, ctx.positions.delayed(key));
        let mut backlog = backlog_of(ctx, writer, reader, topic, positions_of(ctx, key), share.as_ref());
        if !share::is_uncommitted(share.as_ref()) {
            self.lags.skip_empty_prefixes(key.topic, &mut backlog);
        }
        let (records, exact) = total_of(topic, &backlog);
        Ok(GroupLag { records, exact, commit_rate: self.lags.commit_rate_of(key), ..GroupLag::default() })
    }

    /// The last measured progress of a group that this node coordinates. It is about one sweep old at most.
    pub(crate) fn group_progress(&self, key: &GroupKey) -> Option<&GroupProgress> {
        self.lags.tracked.get(key).map(|tracked| &tracked.latest.progress)
    }

    /// The lag that this node has measured for a group, oldest first.
    pub(crate) fn lag_samples(&self, key: &GroupKey) -> Option<&VecDeque<LagSample>> {
        self.lags.charts.get(key)
    }

    /// The most lagging groups coordinated by this node, as of the last sweep.
    pub(crate) fn group_lags(&self) -> Arc<GroupLags> {
        Arc::clone(&self.lags.published)
    }

    /// Up to `max` of the groups that this node knows of, as (topic, group).
    pub(crate) fn group_names(&self, ctx: &Context, max: usize) -> Vec<(String, String)> {
        let active = self.members.coordinator.with_members().chain(ctx.positions.fetched.keys().cloned());
        let stored = ctx.meta.vnodes().flat_map(|vnode| vnode.groups_after(None));
        let all = active.chain(stored.map(|(topic, group)| GroupKey { topic, group: group.clone() }));
        let mut seen = SortedSet::new();
        let names = |key: GroupKey| {
            (ctx.meta.topic_display_name(key.topic), types::name::escape(key.group.as_bytes()))
        };
        all.filter(|key| seen.insert(key.clone())).take(max).map(names).collect()
    }

    /// Starts measuring a group's lag. The result goes to `requester`.
    pub(crate) fn measure_lag(
        &mut self,
        deps: &mut Deps<'_>,
        key: GroupKey,
        requester: LagRequester,
    ) -> Result<(), Reason> {
        self.lags.measure_lag(deps, &self.members.coordinator, key, requester, None)
    }

    #[cfg(test)]
    pub(crate) fn cached_append_times(&self) -> usize {
        self.lags.append_times.len()
    }
}

/// The number of records at or after `positions` according to local state, and whether it is exact rather
/// than an upper bound.
pub(super) fn estimate_lag(
    ctx: &Context,
    writer: &Writer,
    reader: &Reader,
    topic: Live<'_>,
    positions: &[SpanPosition],
    share: Option<&ShareBasis>,
) -> (u64, bool) {
    total_of(topic, &backlog_of(ctx, writer, reader, topic, positions, share))
}

/// The records that a group skips and repeats when it moves from `before` to `after`, according to local state.
///
/// Both are counted from the earlier of each key's two positions, so that no partition offsets another.
pub(super) fn reset_effect(
    ctx: &Context,
    writer: &Writer,
    reader: &Reader,
    topic: Live<'_>,
    before: &[SpanPosition],
    after: &[SpanPosition],
) -> ResetEffect {
    let before = positions::complete(topic, before);
    let earlier = positions::earlier_of(&before, after);
    let [before, after, earlier] =
        [&before[..], after, &earlier[..]].map(|at| backlog_of(ctx, writer, reader, topic, at, None));
    let unread = |backlog: &[backlog::RangeBacklog]| -> u64 {
        backlog.iter().map(|range| range.estimate() + range.withheld_offsets()).sum()
    };
    ResetEffect {
        skipped: unread(&earlier).saturating_sub(unread(&after)),
        repeated: unread(&earlier).saturating_sub(unread(&before)),
        is_exact: [&before, &after, &earlier].iter().all(|backlog| total_of(topic, backlog).1),
    }
}

fn total_of(topic: Live<'_>, backlog: &[backlog::RangeBacklog]) -> (u64, bool) {
    let records =
        backlog.iter().map(|range| range.less_finished(range.upper_bound()) + range.withheld_offsets()).sum();
    let is_exact = backlog.iter().all(backlog::RangeBacklog::is_exact);
    (records, is_exact && (records == 0 || !is_sparse(topic)))
}

/// Whether some of the topic's stored offsets may have no record.
fn is_sparse(topic: Live<'_>) -> bool {
    topic.settings.is_compacted()
        || !topic.ledgers.is_empty()
        || topic.origin.is_some()
        || topic.ranges().any(|(_, range)| range.compaction().has_rewritten())
}

/// Whether this node is the coordinator of the topic's groups.
pub(crate) fn coordinates(ctx: &Context, topic: TopicId) -> bool {
    ctx.meta.owner_of(topic).is_some_and(|vnode| ctx.raft.leads(vnode)) && ctx.meta.holds_positions(topic)
}

fn backlog_of(
    ctx: &Context,
    writer: &Writer,
    reader: &Reader,
    topic: Live<'_>,
    positions: &[SpanPosition],
    share: Option<&ShareBasis>,
) -> Vec<backlog::RangeBacklog> {
    // A group that has committed inside an open transaction reads uncommitted records, so nothing holds it up.
    let withheld = |id: RangeId| {
        let withheld = reader.withheld(ctx, writer, id).filter(|_| !share::is_uncommitted(share))?;
        let own = &positions[overlapping(positions, topic.range(id.seq)?.span)];
        own.iter().all(|at| at.range != id.seq || at.next <= withheld.from).then_some(withheld)
    };
    let mut ranges = backlog::backlog(topic, positions, |id| {
        let bounds = reader.bounds(ctx, writer, id);
        bounds.start..withheld(id).map_or(bounds.committed, |withheld| withheld.from)
    });
    for range in &mut ranges {
        range.withheld = withheld(topic.range_id(range.range));
        let outcomes = share.and_then(|share| share.outcomes.get(&range.range));
        range.outcomes = outcomes.copied().unwrap_or_default();
    }
    if let Some(share) = share {
        share.add_delayed(topic, &mut ranges);
    }
    ranges
}
