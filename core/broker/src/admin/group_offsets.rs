//! Reads a Kafka group's offsets, which are spread over the vnodes of its topics. A census asks each of them
//! once, so no topic is loaded.
//!
//! While a topic migrates, neither vnode accepts commits for it, so whichever has it can answer.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use metadata::vnode::Vnode;
use types::{Codec, GroupName, TopicId, TopicName, VnodeId, limits};
use wire::Reason;

use super::census::{Barriers, Findings, Question, Tally};
use super::cluster_wide::Waiter;
use super::kafka::native_members::Wanted;
use super::{Admin, Deps, Outcome, ready, text};
use crate::api::event::RequestId;
use crate::api::kafka::offsets::{Fetched, Offsets, Reply, Request, Selection};
use crate::api::session::{Operation, Session};
use crate::auth;
use crate::budget::Charge;
use crate::context::Context;
use crate::kafka_groups::group_name;
use crate::runtime::scan::{Scan, Visit};

/// Offsets are answered with one row per topic, and groups with their names.
#[derive(Clone, Debug, Codec)]
#[repr(u8)]
pub(crate) enum OffsetsQuestion {
    Selected(GroupName, Selection) = 0,
    All(GroupName) = 1,
    /// The groups of these coordinator topics.
    Groups(Session, BTreeSet<TopicName>) = 2,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    topics: Scan<TopicName>,
    groups: Scan<(GroupName, TopicId)>,
}

/// A request that waits for its census.
#[derive(Debug)]
pub(super) enum Pending {
    Fetch { session: Session, so_far: Fetched, selected: usize, _slot: Charge },
    Groups { _slot: Charge },
}

impl Admin {
    pub(crate) fn on_offsets_request(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) {
        let ctx = &mut *deps.ctx;
        let Some(slot) = self.group_queries.account(&session.user).try_take_slot() else {
            return ctx.reply(id, Err(Reason::Overloaded));
        };
        let (pending, question, vnodes) = match request {
            Request::CheckAccess(_) => return ctx.reply(id, Reply::Permitted),
            Request::NativeMembers(groups) => {
                let wanted = groups.map_or_else(|| Wanted::Groups(led_coordinators(ctx)), Wanted::Members);
                return self.native_members.start(ctx, id, session, &wanted, slot);
            }
            Request::Groups => {
                let led = led_coordinators(ctx);
                let vnodes = led.is_empty().then(Vec::new);
                (Pending::Groups { _slot: slot }, OffsetsQuestion::Groups(session.clone(), led), vnodes)
            }
            Request::Fetch { group, topics } => {
                let may_delete = auth::is_authorized(ctx, session, Operation::Group, group.as_bytes());
                let mut so_far = Fetched { may_delete, ..Fetched::default() };
                let (selected, vnodes, question) = match topics {
                    Some(mut topics) => {
                        so_far
                            .hidden
                            .extend(topics.keys().filter(|it| !is_visible(ctx, session, it)).cloned());
                        topics.retain(|name, _| !so_far.hidden.contains(name));
                        let vnodes =
                            BTreeSet::from_iter(topics.keys().map(|name| ctx.meta.vnode_for_name(name)));
                        (topics.len(), Some(Vec::from_iter(vnodes)), OffsetsQuestion::Selected(group, topics))
                    }
                    None => (0, None, OffsetsQuestion::All(group)),
                };
                (Pending::Fetch { session: session.clone(), so_far, selected, _slot: slot }, question, vnodes)
            }
        };
        self.census.start(
            ctx,
            Waiter::Offsets(id, Box::new(pending)),
            Question::Offsets(question),
            Barriers::All,
            vnodes,
        );
        self.drain_census(deps);
    }
}

impl Pending {
    pub(super) fn resume(self, ctx: &Context, tally: Tally) -> Outcome {
        let Self::Fetch { session, mut so_far, selected, .. } = self else {
            return ready(Reply::Groups(
                tally.found.names.iter().flat_map(|name| group_name(name)).collect(),
            ));
        };
        let rows = tally.complete()?.rows;
        // A topic has left the vnode that was asked. Reporting no offsets would make the consumer reset them.
        if rows.len() < selected {
            return Err(Reason::Migrating);
        }
        for (name, offsets) in rows {
            let name = TopicName::new(&name).map_err(|_| Reason::Unavailable)?;
            if is_visible(ctx, &session, &name) {
                so_far.topics.insert(name, Offsets::from_bytes(offsets).map_err(|_| Reason::Unavailable)?);
            } else {
                so_far.hidden.insert(name);
            }
        }
        ready(Reply::Fetched(so_far))
    }
}

impl OffsetsQuestion {
    /// Adds part of the answer of `vnode` to `found`. Returns whether that was the last part.
    pub(super) fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Progress,
        budget: &mut usize,
        found: &mut Findings,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let groups = |first, last: Option<_>| {
            let keys = state.groups_by_name(last.map_or(first, Bound::Excluded));
            keys.filter_map(|key| Some((key.clone(), state.topic(key.1)?)))
        };
        match self {
            Self::Selected(group, topics) => {
                let rest = |last: Option<TopicName>| {
                    let rest =
                        topics.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
                    rest.map(|(name, partitions)| (name.clone(), partitions))
                };
                progress.topics.step(budget, rest, |name, partitions| {
                    let row = match state.topic_by_name(&name) {
                        Some((topic, _)) => row(state, topic, group, partitions.iter().copied()),
                        None if ctx.meta.is_authoritative_for(vnode, &name) => Offsets::new().to_bytes(),
                        None => return Visit::Cost(1),
                    };
                    found.rows.insert(text(name.as_str()), row);
                    Visit::Cost(1 + partitions.len())
                })
            }
            Self::All(group) => {
                let rest = |last| groups(Bound::Included((group.clone(), TopicId(0))), last);
                progress.groups.step(budget, rest, |(name, id), topic| {
                    if name != *group {
                        return Visit::Finish;
                    }
                    let partitions = topic.partitions().map(|partition| partition.number);
                    found.rows.insert(text(topic.name.as_str()), row(state, id, group, partitions));
                    Visit::Cost(topic.partition_count())
                })
            }
            Self::Groups(session, coordinators) => {
                let rest = |last| groups(Bound::Unbounded, last);
                progress.groups.step(budget, rest, |(group, _), topic| {
                    if coordinators.contains(&group.coordinator_topic())
                        && is_visible(ctx, session, &topic.name)
                        && auth::can_describe_group(ctx, session, group.as_bytes())
                    {
                        found.names.insert(Bytes::copy_from_slice(group.as_bytes()));
                    }
                    Visit::Cost(1)
                })
            }
        }
    }
}

fn led_coordinators(ctx: &Context) -> BTreeSet<TopicName> {
    let all = (0..limits::COORDINATOR_TOPICS).map(TopicName::coordinator);
    all.filter(|name| ctx.raft.leads(ctx.meta.vnode_for_name(name))).collect()
}

fn row(state: &Vnode, topic: TopicId, group: &GroupName, partitions: impl Iterator<Item = u32>) -> Bytes {
    let offsets = partitions.filter_map(|it| Some((it, state.committed_offset(topic, group, it)?)));
    Offsets::from_iter(offsets).to_bytes()
}

fn is_visible(ctx: &Context, session: &Session, topic: &TopicName) -> bool {
    auth::can_access_topic(ctx, session, topic.as_str().as_bytes())
}
