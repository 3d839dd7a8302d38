//! Reads a Kafka group's offsets, which are spread over the vnodes of its topics. A census asks each of them
//! once, so no topic is loaded. For selected partitions it also reads the group's stored row, which tells whether
//! a split has interrupted the group. If that may depend on another topic, a second census includes it.
//! A selected partition that was added while the group had offsets gets its first retained offset too.
//!
//! A running group without an offset continues where it began, as far as its coordinator knows that from `group_starts`.
//!
//! While a topic migrates, neither vnode accepts commits for it, so whichever has it can answer.

use std::ops::Bound;
use std::sync::Arc;

use futures_util::future::join_all;
use metadata::machine::Version;
use metadata::vnode::{Command, Topic, TrashStep, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::{Codec, GroupName, TopicId, TopicName, VnodeId, limits};
use wire::Reason;

use super::census::{Barriers, Merge, Question};
use super::group_starts::Beginner;
use super::kafka::native_members::{self, Wanted};
use super::share_offsets::questions::{FoundAndKind, OffsetsAndKind};
use super::{Admin, Deps, Outcome, finish, ready};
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
use crate::metadata::Catalog;
use crate::runtime::InternalEvent;
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::start_watches::Partition;
use crate::runtime::tags::Proposal;
use crate::runtime::tags::kafka_groups::GroupTopics;

/// Groups with their topics and those topics' partition counts. Monitoring tools repeat their queries.
pub(super) type LoggedRewinds = SortedSet<(GroupName, TopicName, u32)>;
const LOGGED_REWINDS_MAX: usize = 1024;
/// The proposals that one request may cause.
const HIDDEN_AT_ONCE: usize = 64;

#[derive(Debug, Codec)]
pub(crate) struct OffsetsOf {
    pub(super) group: GroupName,
    /// `None` for all topics with positions of the group.
    topics: Option<Selection>,
}

/// The topics with positions of a group, each with whether a Kafka client has written them.
#[derive(Debug, Codec)]
pub(crate) struct TopicsOf {
    pub(super) group: GroupName,
}

/// The groups of these coordinator topics.
#[derive(Debug, Codec)]
pub(crate) struct GroupsOf {
    session: Session,
    coordinators: SortedSet<TopicName>,
}

#[derive(Default, Codec)]
pub(crate) struct Found {
    rows: SortedMap<TopicName, Row>,
    /// By coordinator topic.
    splits: SortedMap<TopicName, Splits>,
}

impl Found {
    pub(super) fn topic_ids(&self) -> impl Iterator<Item = TopicId> {
        self.rows.values().filter_map(|row| row.id)
    }
}

impl Merge for Found {
    fn merge(&mut self, other: Self) {
        self.rows.extend(other.rows);
        self.splits.extend(other.splits);
    }
}

#[derive(Default, Codec)]
struct Row {
    committed: Offsets,
    leader_epoch: u32,
    id: Option<TopicId>,
    /// The first retained offsets of the other partitions. A marked partition is in both tables, which keeps the
    /// encoding that release 0.5 reads.
    starts: SortedMap<u32, u64>,
    /// 0 for a fixed topic.
    partition_count: u32,
    has_partial_commit: bool,
    unstable: SortedSet<u32>,
    /// From [`Vnode::offsets_to_hide`].
    trashed: SortedMap<TopicId, u64>,
}

impl Row {
    fn uncommitted(&self) -> impl Iterator<Item = Partition> {
        self.starts.keys().filter_map(|&number| Some(Partition { topic: self.id?, number }))
    }

    /// Takes the marked partitions out of both tables, and returns their first retained offsets.
    fn take_marked(&mut self) -> SortedMap<u32, u64> {
        let mut marked = SortedMap::new();
        for (partition, start) in std::mem::take(&mut self.starts) {
            let table =
                if self.committed.remove(&partition).is_some() { &mut marked } else { &mut self.starts };
            table.insert(partition, start);
        }
        marked
    }
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    topics: Scan<TopicName>,
    groups: Scan<(GroupName, TopicId)>,
}

#[derive(Debug)]
struct Fetch {
    session: Session,
    group: GroupName,
    so_far: Fetched,
    /// `None` for all committed offsets.
    selected: Option<Selection>,
    /// Other topics of the group, which are only checked for a split.
    related: SortedSet<TopicName>,
    /// Whether the group's watches have been read for this request.
    has_looked: bool,
    _slot: Charge,
}

impl Admin {
    pub(super) fn find_group_topics(&mut self, deps: &mut Deps<'_>, group: &GroupName, user: &Arc<str>) {
        let group = group.clone();
        let user = user.clone();
        let Ok(slot) = self.take_job_slot(&user) else {
            return deps.ctx.emit(InternalEvent::GroupTopicsFound(group, user, Arc::default()));
        };
        self.jobs.spawn(move |job| async move {
            let answers = job.ask_vnodes(TopicsOf { group: group.clone() }, Barriers::All, None).await;
            drop(slot);
            let mut found = GroupTopics { is_complete: answers.failure.is_none(), ..GroupTopics::default() };
            for (name, is_kafka) in answers.found {
                let topics = if is_kafka { &mut found.kafka } else { &mut found.native };
                topics.extend([name]);
            }
            job.with(move |ctx| ctx.emit(InternalEvent::GroupTopicsFound(group, user, Arc::new(found))))
                .await;
        });
    }

    pub(crate) fn on_offsets_request(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) {
        let ctx = &mut *deps.ctx;
        let Ok(slot) = self.take_job_slot(&session.user) else {
            return ctx.reply(id, Err(Reason::Overloaded));
        };
        let outcome = match request {
            Request::NativeMembers(groups) => {
                let wanted = groups.map_or_else(|| Wanted::Groups(led_coordinators(ctx)), Wanted::Members);
                let session = session.clone();
                self.serve(id, move |job| async move {
                    let _slot = slot;
                    native_members::find(&job, session, wanted).await
                })
            }
            Request::Groups => {
                let led = led_coordinators(ctx);
                let vnodes = led.is_empty().then(Vec::new);
                let question = GroupsOf { session: session.clone(), coordinators: led };
                self.after_census(id, question, Barriers::All, vnodes, move |_, _, answers| {
                    drop(slot);
                    ready(Reply::Groups(
                        answers.complete()?.iter().flat_map(|name| group_name(name.as_bytes())).collect(),
                    ))
                })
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
                    &ctx.meta,
                    id,
                    Box::new(Fetch {
                        session,
                        group,
                        so_far,
                        selected,
                        related,
                        has_looked: false,
                        _slot: slot,
                    }),
                )
            }
        };
        finish(ctx, id, outcome);
    }

    fn ask_for_offsets(&mut self, meta: &Catalog, id: RequestId, mut fetch: Box<Fetch>) -> Outcome {
        let topics = fetch.topics();
        let vnodes = topics.as_ref().map(|topics| {
            Vec::from_iter(SortedSet::from_iter(topics.keys().map(|name| meta.vnode_for_name(name))))
        });
        let question = OffsetsOf { group: fetch.group.clone(), topics };
        if meta.has_share_groups() {
            let question = OffsetsAndKind { offsets: question };
            return self.after_census(id, question, Barriers::All, vnodes, move |admin, deps, answers| {
                let FoundAndKind { found, is_share } = answers.complete()?;
                if is_share && fetch.selected.is_some() {
                    return ready(Reply::Fetched(Fetched { is_share, ..Fetched::default() }));
                }
                fetch.so_far.is_share = is_share;
                admin.resume_offsets(deps, id, fetch, found)
            });
        }
        self.after_census(id, question, Barriers::All, vnodes, move |admin, deps, answers| {
            admin.resume_offsets(deps, id, fetch, answers.complete()?)
        })
    }

    fn resume_offsets(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        mut fetch: Box<Fetch>,
        found: Found,
    ) -> Outcome {
        let ctx = &mut *deps.ctx;
        let Found { rows, mut splits } = found;
        // A topic has left the vnode that was asked. Reporting no offsets would make the consumer reset them.
        if fetch.topics().is_some_and(|topics| rows.len() + splits.len() < topics.len()) {
            return Err(Reason::Migrating);
        }
        let splits = splits.remove(&fetch.group.coordinator_topic()).unwrap_or_default();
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
            return self.ask_for_offsets(&ctx.meta, id, fetch);
        }
        let uncommitted = rows.values().filter(|_| !fetch.has_looked && fetch.selected.is_some());
        let watches =
            self.start_watches.of_group(&fetch.group, &uncommitted.flat_map(Row::uncommitted).collect());
        if !watches.is_empty() {
            fetch.has_looked = true;
            return self.serve_admitted(id, move |job| async move {
                join_all(watches.iter().map(|watch| watch.look(&job))).await;
                job.with_env(move |env| env.admin.ask_for_offsets(&env.deps.ctx.meta, id, fetch)).await
            });
        }
        let Fetch { session, group, mut so_far, selected, related, .. } = *fetch;
        hide_offsets(ctx, &group, &rows)?;
        let running = deps.kafka_groups.group(&group).filter(|_| selected.is_some());
        let client = session.client();
        let has_uncommitted = rows.values().any(|row| !row.starts.is_empty());
        let asking =
            running.filter(|_| has_uncommitted).map(|it| it.asking(&client, id.connection, ctx.rt.now));
        let mut without_offset = Vec::new();
        for (name, mut row) in rows.into_iter().filter(|(name, _)| !related.contains(name)) {
            if !is_visible(ctx, &session, &name) {
                so_far.hidden.insert(name);
                continue;
            }
            let mut starts = row.take_marked();
            let is_replay = replays(&name, &row);
            if selected.is_some() && !row.starts.is_empty() {
                for (partition, retained) in std::mem::take(&mut row.starts) {
                    let topic = row.id.and_then(|id| ctx.meta.resolve(id).ok());
                    let began =
                        asking.as_ref().zip(topic).and_then(|(it, topic)| it.start_in(topic, partition));
                    if is_replay {
                        if began.is_none() {
                            self.log_replay(ctx, &group, &name, row.partition_count);
                        }
                        starts.insert(partition, began.map_or(retained, |began| began.offset.max(retained)));
                    } else if let Some(began) = began.filter(|began| began.is_from_end) {
                        row.committed.insert(partition, CommittedOffset::new(began.offset.cast_signed()));
                    } else {
                        row.starts.insert(partition, retained);
                    }
                }
            }
            if running.is_some_and(|it| it.is_subscribed(&name)) {
                without_offset.extend(row.uncommitted());
            }
            if selected.is_some() && !starts.is_empty() {
                for (partition, start) in &starts {
                    row.committed.insert(*partition, CommittedOffset::new(start.cast_signed()));
                }
                so_far.replays.insert(name.clone(), starts);
            }
            if !row.unstable.is_empty() {
                so_far.unstable.insert(name.clone(), row.unstable);
            }
            so_far.leader_epochs.insert(name.clone(), row.leader_epoch);
            so_far.ids.extend(row.id.map(|id| (name.clone(), id)));
            so_far.topics.insert(name, row.committed);
        }
        if let Some(lookup) = asking.and_then(|it| it.lookup())
            && !without_offset.is_empty()
            && ctx.meta.cluster().version() >= Version::RELEASE_0_7
        {
            return self.watch_starts(
                id,
                Beginner { group, client, lookup, partitions: without_offset },
                so_far,
            );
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
}

impl Question for OffsetsOf {
    const KIND: u8 = 40;
    type Answer = Found;
    type Progress = Progress;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let group = &self.group;
        let Some(topics) = &self.topics else {
            let rest = |last| groups_after(state, Some(group.clone()), last);
            return progress.groups.step(budget, rest, |(name, id), topic| {
                if name != *group {
                    return Visit::Finish;
                }
                if !topic.is_trashed() {
                    let partitions = topic.partitions().map(|partition| partition.number);
                    found.rows.insert(topic.name.clone(), row(state, id, group, partitions));
                }
                Visit::Cost(topic.partition_count())
            });
        };
        let rest = |last: Option<TopicName>| {
            let rest = topics.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
            rest.map(|(name, partitions)| (name.clone(), partitions))
        };
        progress.topics.step(budget, rest, |name, partitions| {
            let live = state.topic_by_name(&name).map(|(topic, _)| topic);
            if live.is_none() && !ctx.meta.is_authoritative_for(vnode, &name) {
                return Visit::Cost(1);
            }
            if name.is_internal() {
                let stored = state.coordinator(&name).and_then(|(_, rows)| rows.group(group));
                let splits = stored.map(splits_of).unwrap_or_default();
                found.splits.insert(name, splits);
            } else {
                let mut row = live
                    .map(|topic| row(state, topic, group, partitions.iter().copied()))
                    .unwrap_or_default();
                if !partitions.is_empty() {
                    row.trashed.extend(state.offsets_to_hide(&name, group).take(HIDDEN_AT_ONCE));
                }
                found.rows.insert(name, row);
            }
            Visit::Cost(1 + partitions.len())
        })
    }
}

impl Question for TopicsOf {
    const KIND: u8 = 41;
    type Answer = SortedMap<TopicName, bool>;
    type Progress = Scan<(GroupName, TopicId)>;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        // The trash counts: a stranger who took the group's name would keep its consumers out after an undelete.
        let rest = |last| groups_after(state, Some(self.group.clone()), last);
        progress.step(budget, rest, |(group, id), topic| {
            if group != self.group {
                return Visit::Finish;
            }
            let is_kafka = state.has_kafka_commit(id, &group) || state.is_share_group(id, &group);
            // Topics that have had the same name share a row.
            *found.entry(topic.name.clone()).or_default() |= is_kafka;
            Visit::Cost(1)
        })
    }
}

impl Question for GroupsOf {
    const KIND: u8 = 42;
    const READS_CLUSTER_STATE: bool = true;
    type Answer = SortedSet<GroupName>;
    type Progress = Scan<(GroupName, TopicId)>;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let session = &self.session;
        let rest = |last| groups_after(state, None, last);
        progress.step(budget, rest, |(group, _), topic| {
            if !topic.is_trashed()
                && self.coordinators.contains(&group.coordinator_topic())
                && (auth::lists_group(ctx, session, group.as_bytes())
                    || is_visible(ctx, session, &topic.name)
                        && auth::can_describe_group(ctx, session, group.as_bytes()))
            {
                found.insert(group);
            }
            Visit::Cost(1)
        })
    }
}

/// Each group with each of its topics, trashed or not: after `last`, or from `first` on at the start of a scan.
pub(crate) fn groups_after(
    state: &Vnode,
    first: Option<GroupName>,
    last: Option<(GroupName, TopicId)>,
) -> impl Iterator<Item = ((GroupName, TopicId), &Topic)> {
    let first = first.map_or(Bound::Unbounded, |group| Bound::Included((group, TopicId(0))));
    let keys = state.groups_by_name(last.map_or(first, Bound::Excluded));
    keys.filter_map(move |key| Some((key.clone(), state.stored(key.1)?)))
}

pub(super) fn led_coordinators(ctx: &Context) -> SortedSet<TopicName> {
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
            if state.is_marked(topic, group, partition) {
                row.committed.insert(partition, CommittedOffset::none());
            }
        }
    }
    row
}

pub(super) fn is_visible(ctx: &Context, session: &Session, topic: &TopicName) -> bool {
    auth::can_access_topic(ctx, session, topic.as_str().as_bytes())
}
