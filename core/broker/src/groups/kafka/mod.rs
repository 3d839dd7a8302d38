//! The side of a Kafka consumer group that its topics' vnodes see. The protocols share positions, but Kafka
//! members have a coordinator of their own.
//!
//! That coordinator sends its commits here, because only this node knows the native members and the room that
//! is left for positions. In turn, whatever depends on a group's members asks it for its own.

mod expiry;
mod guard;

use std::sync::Arc;

use metadata::vnode::{self, OffsetChanges};
use peer::Message;
use peer::message::group::{CommitReply, GroupKey, KafkaGroupReply, OffsetCommit, Refusal};
use types::collections::SharedSort;
use types::{Codec, GroupName, NodeId, TopicId, WallTime};
use wire::response::{GroupInfo, KafkaGroup, MemberClient, MemberInfo};
use wire::{Payload, Reason};

use super::commit::new_commit;
use super::{Deps, Groups};
use crate::api::event::CallId;
use crate::api::reply::Reply;
use crate::budget::Table;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::tags::groups::{
    GroupEvidence, GroupsCall, KafkaAnswer, KafkaQuery, LagRequester, Measured,
};
use crate::runtime::{CallResult, Completion};

pub(super) use expiry::{Expiry, forecast_expiry, may_lose_lag};
pub(crate) use expiry::{expiry_interval, forecasts_expiry, has_expired, on_offsets_expired};
pub(super) use guard::{Guard, Guarded};

/// Metadata up to this size is never refused for lack of room. Kafka Streams commits a few bytes of it.
const SMALL_METADATA_BYTES: usize = 64;

impl Groups {
    pub(super) fn on_offset_commit(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        call: CallId,
        commit: &OffsetCommit,
    ) {
        let accepted = match self.members.accept_call(ctx, &commit.key) {
            Ok(()) => self.admit_offsets(ctx, commit).map_err(CommitReply::Refused),
            Err(hint) => Err(CommitReply::NotCoordinator { hint }),
        };
        if let Err(reply) =
            accepted.and_then(|it| self.commits.propose_offsets(ctx, node, call, commit.key.clone(), it))
        {
            ctx.rt.respond(node, call, Message::OffsetCommitReply(reply));
        }
    }

    fn admit_offsets(&mut self, ctx: &mut Context, commit: &OffsetCommit) -> Result<vnode::Commit, Refusal> {
        let OffsetCommit { key, user, is_from_member, changes } = commit;
        let (changes, reset_epoch): (OffsetChanges, types::ResetEpoch) =
            Codec::from_bytes(changes.clone()).map_err(|_| Refusal::InvalidCursor)?;
        // Kafka's tools reset a group with such a commit, which running consumers would undo.
        if !is_from_member && self.members.coordinator.has_members(key) {
            return Err(Refusal::GroupActive);
        }
        if !changes.is_deletion() && self.commits.admit_group(ctx, user, key).is_err() {
            return Err(Refusal::TooManyGroups);
        }
        if lacks_room(ctx, key, &changes) {
            ctx.rt.refuse_entry(Table::Positions, user);
            return Err(Refusal::TooManyGroups);
        }
        Ok(vnode::Commit { kafka: Some(Box::new(changes)), reset_epoch, ..new_commit(ctx, key, Vec::new()) })
    }

    /// Checks that a share group may get its first row on a topic whose vnode this node leads.
    pub(crate) fn admit_share_group(
        &mut self,
        ctx: &mut Context,
        user: &Arc<str>,
        key: &GroupKey,
    ) -> Result<(), Reason> {
        if self.members.coordinator.has_members(key) {
            return Err(Reason::GroupActive);
        }
        self.commits.admit_group(ctx, user, key)
    }

    /// Measures the next idle groups. Their Kafka coordinators are asked afterwards, so that the answers are fresh.
    pub(super) fn expire_offsets(&mut self, deps: &mut Deps<'_>) {
        let idle = self.expiry.step(deps.ctx);
        self.measure_idle_groups(deps, idle);
    }

    pub(super) fn on_backlog_checked(&mut self, deps: &mut Deps<'_>, group: &GroupName, is_caught_up: bool) {
        let cleared = self.expiry.on_backlog_checked(deps.ctx, group, is_caught_up);
        self.measure_idle_groups(deps, cleared);
    }

    fn measure_idle_groups(&mut self, deps: &mut Deps<'_>, keys: Vec<GroupKey>) {
        for key in keys {
            self.measure_lag(deps, key, LagRequester::Expiry).expect("only queries are limited");
        }
    }

    pub(super) fn on_kafka_group(
        &mut self,
        ctx: &mut Context,
        key: GroupKey,
        query: KafkaQuery,
        result: CallResult,
    ) {
        let reply = match result {
            Ok((_, Message::KafkaGroupReply(reply))) => Some(reply),
            _ => None,
        };
        let has_native_members = self.members.coordinator.has_members(&key);
        let empty_since = reply.as_ref().and_then(empty_since).filter(|_| !has_native_members);
        let kafka: KafkaAnswer = match reply {
            Some(KafkaGroupReply::NoSuchGroup) => Ok(None),
            Some(KafkaGroupReply::Group(group) | KafkaGroupReply::EmptyGroup { group, .. }) => {
                Codec::from_bytes(group)
                    .map(|group| Some(with_ranges(&ctx.meta, key.topic, group)))
                    .map_err(|_| Reason::Unavailable)
            }
            Some(KafkaGroupReply::NotCoordinator { .. }) | None => Err(Reason::Unavailable),
        };
        let is_mixed = has_native_members && matches!(&kafka, Ok(Some(group)) if !group.members.is_empty());
        self.lags.on_kafka_group(&key, &kafka, is_mixed);
        // Without an answer, the forecasts that rest on the last one stand.
        let is_answered = kafka.is_ok();
        if is_answered {
            self.lags.set_empty_since(ctx, &key, empty_since);
        }
        match query {
            KafkaQuery::Owners => {}
            KafkaQuery::Guard => self.members.guard.on_answer(ctx, &key, &kafka),
            KafkaQuery::Describe(id) => {
                ctx.reply(
                    id,
                    kafka.map_or_else(Reply::Failed, |group| Reply::Ok(Payload::KafkaGroup(group))),
                );
            }
            KafkaQuery::Operation(id) => self.ask_native_coordinator(ctx, id, kafka),
            KafkaQuery::Explain { job, mut report } => {
                report.assessment.decide_state(is_mixed);
                if is_answered {
                    forecast_expiry(ctx, &key, empty_since, &mut report.assessment.progress);
                }
                ctx.rt.complete_job(job, GroupEvidence::Ok((report, kafka)));
            }
            KafkaQuery::Progress { job, mut progress } => {
                if is_answered {
                    forecast_expiry(ctx, &key, empty_since, &mut progress);
                }
                ctx.rt.complete_job(job, Measured::Progress(progress));
            }
            KafkaQuery::Expiry { lag } => {
                let is_abandoned = kafka == Ok(None) && !has_native_members;
                self.expiry.on_answer(ctx, &key, is_abandoned, lag);
            }
        }
    }
}

/// Since when the group has had no Kafka members. `None` if it has some, or if the reply does not tell.
fn empty_since(reply: &KafkaGroupReply) -> Option<WallTime> {
    match reply {
        KafkaGroupReply::EmptyGroup { since, .. } => Some(*since),
        // Only the time of its last commit is left to count from.
        KafkaGroupReply::NoSuchGroup => Some(WallTime(0)),
        KafkaGroupReply::Group(_) | KafkaGroupReply::NotCoordinator { .. } => None,
    }
}

/// Asks the group's Kafka coordinator about its members on the key's topic.
pub(crate) fn query_kafka_group(ctx: &mut Context, key: GroupKey, query: KafkaQuery) {
    let topic = ctx.meta.resolve(key.topic).ok().map(|topic| topic.name.clone());
    let group = key.group.clone();
    let tag = GroupsCall::Kafka(Box::new((key, query)));
    // A cluster without Kafka clients must not depend on a second vnode.
    let Some(topic) = topic.filter(|_| ctx.meta.serves_kafka()) else {
        let reply = (ctx.rt.config.node, Message::KafkaGroupReply(KafkaGroupReply::NoSuchGroup));
        return ctx.rt.complete(Completion::Call(Box::new((tag.into(), Ok(reply)))));
    };
    let vnode = ctx.meta.vnode_for_name(&group.coordinator_topic());
    ctx.call_leader(Target::Group(vnode), Message::KafkaGroup { group, topic }, Retry::Idempotent, tag);
}

/// Fills in the members' ranges, which the Kafka coordinator need not know.
fn with_ranges(meta: &Catalog, topic: TopicId, mut group: Box<KafkaGroup>) -> Box<KafkaGroup> {
    for member in &mut group.members {
        let chains = member.partitions.iter().filter_map(|it| meta.resolve(topic).ok()?.chain(*it));
        member.ranges = chains.map(|chain| chain.leaf().seq.0).collect();
    }
    group
}

/// Lists Kafka members beside the native ones.
pub(super) fn add_members(info: &mut GroupInfo, kafka: KafkaGroup) {
    if info.members.is_empty() {
        info.generation = kafka.generation;
    }
    let mut clients = std::mem::take(&mut info.clients);
    clients.resize(info.members.len(), MemberClient::default());
    let mut all: Vec<_> = info.members.drain(..).zip(clients).collect();
    all.extend(kafka.members.into_iter().map(|it| {
        let member = MemberInfo { name: it.id.into(), ranges: it.ranges.len() as u32, idle_ms: it.idle_ms };
        (member, MemberClient { user: it.user, address: it.host, ..MemberClient::default() })
    }));
    all.shared_sort_by(|a, b| a.0.name.cmp(&b.0.name));
    (info.members, info.clients) = all.into_iter().unzip();
}

/// Whether the commit adds metadata beyond its topic's share of the positions' budget.
fn lacks_room(ctx: &Context, key: &GroupKey, changes: &OffsetChanges) -> bool {
    let growth = changes.offsets.iter().filter_map(|(partition, new)| {
        let new = Some(new.as_ref()?.metadata.len()).filter(|bytes| *bytes > SMALL_METADATA_BYTES)?;
        let old =
            ctx.meta.resolve(key.topic).ok()?.vnode().committed_offset(key.topic, &key.group, *partition);
        new.checked_sub(old.map_or(0, |old| old.metadata.len()))
    });
    let growth: usize = growth.sum();
    growth > 0
        && ctx.positions.position_load(&ctx.meta, key).is_some_and(|(_, bytes)| {
            // The load counts the topic's own bytes twice.
            bytes as usize + 2 * growth > ctx.rt.config.position_bytes_max
        })
}
