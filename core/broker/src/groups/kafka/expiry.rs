//! Deletes the offsets of abandoned Kafka groups, because applications generate group names.
//!
//! The leader of each topic's vnode decides for that topic, so no census is needed. Offsets go once their last
//! commit, and the departure of the group's last member, are both older than the retention time. A position
//! that the native protocol has ever written stays.

use std::time::Duration;

use bytes::Bytes;
use metadata::vnode::{Command, ExpireGroup};
use peer::message::group::GroupKey;
use types::{GroupName, TopicId, VnodeId, WallTime};

use super::{query_kafka_group, serves_kafka};
use crate::api::action::LogEvent;
use crate::context::Context;
use crate::groups::coordinator::Coordinator;
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::Proposal;
use crate::runtime::tags::groups::{GroupsTimer, KafkaAnswer, KafkaQuery};

const GROUPS_PER_STEP: usize = 256;
const STEP_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(in crate::groups) struct Expiry {
    scan: Scan<(VnodeId, (GroupName, TopicId))>,
    queries_in_flight: usize,
}

impl Expiry {
    pub(in crate::groups) fn step(&mut self, ctx: &mut Context) {
        let mut idle = Vec::new();
        let mut budget = GROUPS_PER_STEP - self.queries_in_flight;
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
                idle.extend(Some(GroupKey { topic, group }).filter(|key| expired_commit(ctx, key).is_some()));
                Visit::Cost(1)
            });
        self.queries_in_flight += idle.len();
        idle.into_iter().for_each(|key| query_kafka_group(ctx, key, KafkaQuery::Expiry));
        ctx.rt.after(if is_done { expiry_interval(ctx) } else { STEP_INTERVAL }, GroupsTimer::KafkaExpiry);
    }

    pub(super) fn on_answer(
        &mut self,
        ctx: &mut Context,
        native: &Coordinator,
        key: &GroupKey,
        kafka: KafkaAnswer,
    ) {
        self.queries_in_flight -= 1;
        // The coordinator forgets a group once it has been empty for as long.
        let is_abandoned = kafka == Ok(None) && !native.has_members(key);
        if let Some(at) = expired_commit(ctx, key).filter(|_| is_abandoned) {
            let topic = key.topic;
            let group = Bytes::copy_from_slice(key.group.as_bytes());
            let name = ctx.meta.topic_display_name(topic);
            ctx.log(LogEvent::OffsetsExpired { topic: name, group: types::name::escape(&group) });
            let expire = ExpireGroup { topic, group, idle_since: WallTime(at.0.saturating_add(1)) };
            ctx.propose_as_leader(&Command::ExpireGroup(expire), Proposal::Ignore);
        }
    }
}

fn expired_commit(ctx: &Context, key: &GroupKey) -> Option<WallTime> {
    let topic = ctx.meta.resolve(key.topic).ok()?;
    topic.vnode().expirable_since(key.topic, &key.group).filter(|at| has_expired(ctx, *at))
}

/// Whether the retention time of groups has certainly passed since `at`. A node that is cut off
/// would not learn of a longer one.
pub(crate) fn has_expired(ctx: &Context, at: WallTime) -> bool {
    ctx.has_period_passed(at, ctx.rt.config.kafka.group_retention)
}

/// The pause between two searches for expired groups.
pub(crate) fn expiry_interval(ctx: &Context) -> Duration {
    (ctx.rt.config.kafka.group_retention / 10).clamp(STEP_INTERVAL, Duration::from_secs(600))
}
