//! Reads a Kafka group's offsets, which are spread over the vnodes of its topics. A census asks each of them
//! once, so no topic is loaded. For selected partitions it also reads the group's stored row, which tells whether
//! a split has interrupted the group. If that may depend on another topic, a second census includes it.
//!
//! While a topic migrates, neither vnode accepts commits for it, so whichever has it can answer.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use metadata::vnode::{Command, TrashStep, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::{Codec, GroupName, TopicId, TopicName, VnodeId, limits};
use wire::Reason;

use super::census::{Barriers, Findings, Question, Tally};
use super::cluster_wide::Waiter;
use super::kafka::native_members::{self, Wanted};
use super::{Admin, Deps, Outcome, PENDING, ready, text};
use crate::api::action::LogEvent;
use crate::api::event::RequestId;
use crate::api::kafka::groups::Change;
use crate::api::kafka::offsets::{CommittedOffset, Fetched, Offsets, Reply, Request, Selection};
use crate::api::session::Session;
use crate::auth;
use crate::budget::Charge;
use crate::context::Context;
use crate::kafka::fetch::start_of;
use crate::kafka_groups::{Splits, group_name, splits_of};
use crate::runtime::InternalEvent;
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::Proposal;
use crate::runtime::tags::kafka_groups::GroupTopics;

/// Groups with their topics and those topics' partition counts. Monitoring tools repeat their queries.
pub(super) type LoggedRewinds = SortedSet<(GroupName, TopicName, u32)>;
const LOGGED_REWINDS_MAX: usize = 1024;
/// The proposals that one request may cause.
const HIDDEN_AT_ONCE: usize = 64;

/// Offsets are answered with one [`Row`] per topic, and groups with their names. The row of a coordinator topic
/// has the group's [`Splits`].
#[derive(Clone, Debug, Codec)]
#[repr(u8)]
pub(crate) enum OffsetsQuestion {
    Selected(GroupName, Selection) = 0,
    All(GroupName) = 1,
    /// The groups of these coordinator topics.
    Groups(Session, SortedSet<TopicName>) = 2,
    /// The topics with positions of the group. Each row says whether a Kafka client has committed there.
    Topics(GroupName) = 3,
}

#[derive(Default, Codec)]
struct Row {
    committed: Offsets,
    leader_epoch: u32,
    id: Option<TopicId>,
    /// The first retained offsets of the other partitions.
    starts: SortedMap<u32, u64>,
    /// 0 for a fixed topic.
    partition_count: u32,
    has_partial_commit: bool,
    unstable: SortedSet<u32>,
    /// From [`Vnode::offsets_to_hide`].
    trashed: SortedMap<TopicId, u64>,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    topics: Scan<TopicName>,
    groups: Scan<(GroupName, TopicId)>,
}

/// A request that waits for its census.
#[derive(Debug)]
pub(super) enum Pending {
    Fetch(Box<Fetch>),
    Groups { _slot: Charge },
}

#[derive(Debug)]
pub(super) struct Fetch {
    session: Session,
    group: GroupName,
    so_far: Fetched,
    /// `None` for all committed offsets.
    selected: Option<Selection>,
    /// Other topics of the group, which are only checked for a split.
    related: SortedSet<TopicName>,
    _slot: Charge,
}

/// A coordinator's search for the topics of a group.
#[derive(Debug)]
pub(super) struct TopicSearch {
    group: GroupName,
    user: Arc<str>,
    _slot: Charge,
}

impl TopicSearch {
    pub(super) fn finish(self, ctx: &mut Context, tally: Tally) {
        let mut found = GroupTopics { is_complete: tally.failure.is_none(), ..GroupTopics::default() };
        for (name, is_kafka) in tally.found.rows {
            let topics = if is_kafka == true.to_bytes() { &mut found.kafka } else { &mut found.native };
            topics.extend(TopicName::new(&name));
        }
        ctx.emit(InternalEvent::GroupTopicsFound(self.group, self.user, Arc::new(found)));
    }
}

impl Admin {
    pub(super) fn find_group_topics(&mut self, deps: &mut Deps<'_>, group: &GroupName, user: &Arc<str>) {
        let group = group.clone();
        let user = user.clone();
        let Some(slot) = self.group_queries.account(&user).try_take_slot() else {
            return deps.ctx.emit(InternalEvent::GroupTopicsFound(group, user, Arc::default()));
        };
        let question = Question::Offsets(OffsetsQuestion::Topics(group.clone()));
        let waiter = Waiter::GroupTopics(Box::new(TopicSearch { group, user, _slot: slot }));
        self.census.start(deps.ctx, waiter, question, Barriers::All, None);
        self.drain_census(deps);
    }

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
        match request {
            Request::NativeMembers(groups) => {
                let wanted = groups.map_or_else(|| Wanted::Groups(led_coordinators(ctx)), Wanted::Members);
                let session = session.clone();
                let outcome = self.serve(id, move |job| async move {
                    let _slot = slot;
                    native_members::find(&job, session, wanted).await
                });
                return super::finish(ctx, id, outcome);
            }
            Request::Groups => {
                let led = led_coordinators(ctx);
                let vnodes = led.is_empty().then(Vec::new);
                let question = Question::Offsets(OffsetsQuestion::Groups(session.clone(), led));
                let waiter = Waiter::Offsets(id, Box::new(Pending::Groups { _slot: slot }));
                self.census.start(ctx, waiter, question, Barriers::All, vnodes);
            }
            Request::Fetch { group, topics: mut selected } => {
                let mut so_far = Fetched::default();
                if let Some(topics) = &mut selected {
                    so_far.hidden.extend(topics.keys().filter(|it| !is_visible(ctx, session, it)).cloned());
                    topics.retain(|name, _| !so_far.hidden.contains(name));
                }
                let session = session.clone();
                let related = SortedSet::new();
                self.ask_for_offsets(
                    ctx,
                    id,
                    Fetch { session, group, so_far, selected, related, _slot: slot },
                );
            }
        }
        self.drain_census(deps);
    }

    fn ask_for_offsets(&mut self, ctx: &mut Context, id: RequestId, fetch: Fetch) {
        let group = fetch.group.clone();
        let (vnodes, question) = match fetch.topics() {
            Some(topics) => {
                let vnodes = SortedSet::from_iter(topics.keys().map(|name| ctx.meta.vnode_for_name(name)));
                (Some(Vec::from_iter(vnodes)), OffsetsQuestion::Selected(group, topics))
            }
            None => (None, OffsetsQuestion::All(group)),
        };
        let waiter = Waiter::Offsets(id, Box::new(Pending::Fetch(Box::new(fetch))));
        self.census.start(ctx, waiter, Question::Offsets(question), Barriers::All, vnodes);
    }

    pub(super) fn resume_offsets(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        pending: Pending,
        tally: Tally,
    ) -> Outcome {
        let Pending::Fetch(mut fetch) = pending else {
            let groups = tally.found.names.iter().flat_map(|name| group_name(name));
            return ready(Reply::Groups(groups.collect()));
        };
        let (splits, rows) = fetch.decode(tally)?;
        let has_split = splits
            .known_counts()
            .any(|(topic, known)| rows.get(topic).is_some_and(|row| row.partition_count > known));
        let replays =
            |name: &TopicName, row: &Row| has_split || row.has_partial_commit || splits.has_interrupted(name);
        let unasked = splits.known_counts().map(|(topic, _)| topic).filter(|it| !rows.contains_key(*it));
        let unasked = Vec::from_iter(unasked.cloned());
        if !unasked.is_empty() && rows.iter().any(|(name, row)| !row.starts.is_empty() && !replays(name, row))
        {
            // The group is changing its subscriptions.
            if !fetch.related.is_empty() {
                return Err(Reason::Unavailable);
            }
            fetch.related.extend(unasked);
            self.ask_for_offsets(ctx, id, *fetch);
            return PENDING;
        }
        let Fetch { session, group, mut so_far, selected, related, .. } = *fetch;
        hide_offsets(ctx, &group, &rows)?;
        for (name, mut row) in rows.into_iter().filter(|(name, _)| !related.contains(name)) {
            if !is_visible(ctx, &session, &name) {
                so_far.hidden.insert(name);
                continue;
            }
            if selected.is_some() && !row.starts.is_empty() && replays(&name, &row) {
                self.log_replay(ctx, &group, &name, row.partition_count);
                let starts = row.starts.iter().map(|(at, it)| (*at, CommittedOffset::new(it.cast_signed())));
                row.committed.extend(starts);
                so_far.replays.insert(name.clone(), row.starts);
            }
            if !row.unstable.is_empty() {
                so_far.unstable.insert(name.clone(), row.unstable);
            }
            so_far.leader_epochs.insert(name.clone(), row.leader_epoch);
            so_far.ids.extend(row.id.map(|id| (name.clone(), id)));
            so_far.topics.insert(name, row.committed);
        }
        ready(Reply::Fetched(so_far))
    }

    fn log_replay(&mut self, ctx: &mut Context, group: &GroupName, topic: &TopicName, partitions: u32) {
        if self.logged_rewinds.len() == LOGGED_REWINDS_MAX {
            self.logged_rewinds.clear();
        }
        if self.logged_rewinds.insert((group.clone(), topic.clone(), partitions)) {
            let change = Box::new(Change::Rewound { topic: topic.clone() });
            ctx.log(LogEvent::KafkaGroup { group: group.clone(), change });
        }
    }
}

impl Fetch {
    /// What the census asks for, unless that is every topic of the group.
    fn topics(&self) -> Option<Selection> {
        let mut topics = self.selected.clone()?;
        if !topics.is_empty() {
            let others = self.related.iter().cloned().chain([self.group.coordinator_topic()]);
            topics.extend(others.map(|name| (name, SortedSet::new())));
        }
        Some(topics)
    }

    fn decode(&self, tally: Tally) -> Result<(Splits, SortedMap<TopicName, Row>), Reason> {
        let mut rows = tally.complete()?.rows;
        // A topic has left the vnode that was asked. Reporting no offsets would make the consumer reset them.
        if self.topics().is_some_and(|topics| rows.len() < topics.len()) {
            return Err(Reason::Migrating);
        }
        let splits = rows.remove(&text(self.group.coordinator_topic().as_str())).map(Splits::from_bytes);
        let rows =
            rows.into_iter().map(|(name, row)| TopicName::new(&name).ok().zip(Row::from_bytes(row).ok()));
        let splits = splits.transpose().map_err(|_| Reason::Unavailable)?.unwrap_or_default();
        Ok((splits, rows.collect::<Option<_>>().ok_or(Reason::Unavailable)?))
    }
}

impl Progress {
    /// The part of `Question::step` for offsets.
    pub(super) fn step(
        &mut self,
        ctx: &Context,
        (vnode, state): (VnodeId, &Vnode),
        question: &OffsetsQuestion,
        budget: &mut usize,
        found: &mut Findings,
    ) -> bool {
        // A stranger who took the group's name meanwhile would keep its consumers out after an undelete.
        let includes_trash = matches!(question, OffsetsQuestion::Topics(_));
        let groups = |first, last: Option<_>| {
            let keys = state.groups_by_name(last.map_or(first, Bound::Excluded));
            keys.filter_map(|key| Some((key.clone(), state.stored(key.1)?)))
                .filter(move |(_, topic)| includes_trash || !topic.is_trashed())
        };
        match question {
            OffsetsQuestion::Selected(group, topics) => {
                let rest = |last: Option<TopicName>| {
                    let rest =
                        topics.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
                    rest.map(|(name, partitions)| (name.clone(), partitions))
                };
                self.topics.step(budget, rest, |name, partitions| {
                    let row = match state.topic_by_name(&name) {
                        None if !ctx.meta.is_authoritative_for(vnode, &name) => return Visit::Cost(1),
                        _ if name.is_internal() => {
                            let stored = state.coordinator(&name).and_then(|(_, rows)| rows.group(group));
                            stored.map(splits_of).unwrap_or_default().to_bytes()
                        }
                        live => {
                            let row =
                                live.map(|(topic, _)| row(state, topic, group, partitions.iter().copied()));
                            let mut row = row.unwrap_or_default();
                            if !partitions.is_empty() {
                                row.trashed.extend(state.offsets_to_hide(&name, group).take(HIDDEN_AT_ONCE));
                            }
                            row.to_bytes()
                        }
                    };
                    found.rows.insert(text(name.as_str()), row);
                    Visit::Cost(1 + partitions.len())
                })
            }
            OffsetsQuestion::All(group) | OffsetsQuestion::Topics(group) => {
                let rest = |last| groups(Bound::Included((group.clone(), TopicId(0))), last);
                self.groups.step(budget, rest, |(name, id), topic| {
                    if name != *group {
                        return Visit::Finish;
                    } else if matches!(question, OffsetsQuestion::Topics(_)) {
                        let key = text(topic.name.as_str());
                        let is_kafka = state.has_kafka_commit(id, group);
                        // Topics that have had the same name share a row.
                        if is_kafka || !found.rows.contains_key(&key) {
                            found.rows.insert(key, is_kafka.to_bytes());
                        }
                        return Visit::Cost(1);
                    }
                    let partitions = topic.partitions().map(|partition| partition.number);
                    found
                        .rows
                        .insert(text(topic.name.as_str()), row(state, id, group, partitions).to_bytes());
                    Visit::Cost(topic.partition_count())
                })
            }
            OffsetsQuestion::Groups(session, coordinators) => {
                let rest = |last| groups(Bound::Unbounded, last);
                self.groups.step(budget, rest, |(group, _), topic| {
                    if coordinators.contains(&group.coordinator_topic())
                        && (auth::lists_group(ctx, session, group.as_bytes())
                            || is_visible(ctx, session, &topic.name)
                                && auth::can_describe_group(ctx, session, group.as_bytes()))
                    {
                        found.names.insert(Bytes::copy_from_slice(group.as_bytes()));
                    }
                    Visit::Cost(1)
                })
            }
        }
    }
}

fn led_coordinators(ctx: &Context) -> SortedSet<TopicName> {
    let all = (0..limits::COORDINATOR_TOPICS).map(TopicName::coordinator);
    all.filter(|name| ctx.raft.leads(ctx.meta.vnode_for_name(name))).collect()
}

/// Makes an undelete ask for confirmation. The group learns nothing until that is durable, and asks again.
fn hide_offsets(
    ctx: &mut Context,
    group: &GroupName,
    rows: &SortedMap<TopicName, Row>,
) -> Result<(), Reason> {
    let trashed = rows.iter().flat_map(|(name, row)| row.trashed.iter().map(move |it| (name, it)));
    let mut result = Ok(());
    for (name, (&topic, &undone)) in trashed.take(HIDDEN_AT_ONCE) {
        let command = Command::Trash { topic, step: TrashStep::HideOffsets { undone } };
        ctx.propose_to(ctx.meta.vnode_for_name(name), &command, Proposal::Ignore);
        let change = Box::new(Change::OffsetsTrashed { topic: name.clone() });
        ctx.log(LogEvent::KafkaGroup { group: group.clone(), change });
        result = Err(Reason::Unavailable);
    }
    result
}

fn row(state: &Vnode, topic: TopicId, group: &GroupName, partitions: impl Iterator<Item = u32>) -> Row {
    let splittable = state.stored(topic).filter(|it| !it.is_fixed());
    let partition_count = splittable.map_or(0, |it| it.partition_count() as u32);
    let mut row =
        Row { partition_count, has_partial_commit: state.has_partial_commit(topic, group), ..Row::default() };
    row.id = Some(topic);
    row.leader_epoch = state.stored(topic).map_or(0, |topic| topic.name_epoch);
    row.unstable = state.unstable_partitions(topic, group);
    for partition in partitions {
        if let Some(offset) = state.committed_offset(topic, group, partition) {
            row.committed.insert(partition, offset);
        } else if let Ok(live) = state.resolve(topic)
            && let Some(chain) = live.chain(partition)
        {
            row.starts.insert(partition, start_of(live, chain));
        }
    }
    row
}

fn is_visible(ctx: &Context, session: &Session, topic: &TopicName) -> bool {
    auth::can_access_topic(ctx, session, topic.as_str().as_bytes())
}
