//! The share groups of the vnodes that this node leads: answers the calls, times locks out, and stores outcomes.
//!
//! Invariants:
//! - Locks belong to one term of one vnode's leader, and to one reset epoch of their group.
//! - A grant leaves only after a read barrier in that term. A deposed leader would otherwise deliver records whose
//!   accept its successor has confirmed.
//! - An acknowledgement is confirmed only once its outcome is committed.
//!
//! The first two do not apply to the stored locks of [`ordered`](super::ordered) groups.

use std::sync::Arc;
use std::time::Duration;

use metadata::vnode::{Command, PartitionOutcomes, StoreOutcomes, Usage};
use peer::message::group::GroupKey;
use types::collections::SortedMap;
use types::{Term, TopicId, VnodeId, limits};

use super::Job;
use super::calls::{
    Acquire, Acquired, Action, EndSession, Grant, Holder, Item, Refusal, Settle, Settlement, Verdict,
};
use super::locks::{Rules, Step, Ticket};
use super::ordered::calls::Details;
use super::ordered::delay::{Clock, Timing};
use super::ordered::{OrderedQueue, leader};
use super::queue::{Queue, View, count};
use crate::api::kafka::share_stats::ShareStats;
use crate::budget::{Account, Pool, Table};
use crate::context::Context;
use crate::metadata::positions::InFlight;
use crate::probe::probe;
use crate::runtime::VnodeResult;
use crate::runtime::tags::share_groups::ShareTimer;

/// How often a queue looks for holders whose node is down, and whether it is still needed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The same, while it has no locks.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The keys of ordered groups may take this fraction of the memory limit of groups.
const KEY_MEMORY_DIVISOR: usize = 2;
/// The unfinished offsets that a group may have even if its user's other groups have used up the user's share.
const OFFSETS_PER_GROUP_MIN: usize = 1024;
/// One part in this many of the topic's limit is for the users who are within their share.
const OTHER_USERS_DIVISOR: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Queues {
    topics: SortedMap<TopicId, TopicQueues>,
    last_ticket: Ticket,
    stats: ShareStats,
    /// Created by the first fetch of an ordered group.
    key_memory: Option<Pool>,
}

#[derive(Debug)]
struct TopicQueues {
    leadership: Leadership,
    groups: SortedMap<types::GroupName, Entry>,
    /// The unfinished offsets of `groups`, by user.
    usage: Usage,
    /// The part of those that the replicated state has.
    stored: u64,
}

pub(super) type Leadership = (VnodeId, Term);

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) queue: Queue,
    /// A group has both, because locks may be left when its config changes.
    pub(super) ordered: OrderedQueue,
    /// The last user who fetched.
    user: Arc<str>,
    /// What it counts in [`TopicQueues`]. A locked offset may count twice, which only makes the limit safer.
    stored: u64,
    locked: u64,
    /// Whether a proposal to pass expired offsets is in flight.
    is_passing_expired: bool,
    /// The group's count of redeliveries, when the keys were read.
    redeliveries: u64,
    /// The keys of the next redelivery, if only one can come next.
    pub(super) reopening: Option<Vec<types::KeySpan>>,
}

/// Outcomes whose offsets stay locked until [`commit`] ends.
#[derive(Debug)]
pub(super) struct Outcomes {
    command: StoreOutcomes,
    ticket: Ticket,
    passes_expired: bool,
}

impl Outcomes {
    /// Marks those that [`Entry::pass_expired`] has added.
    pub(super) fn of_expired(self) -> Self {
        Self { passes_expired: true, ..self }
    }
}

/// One group's queue during one change.
pub(super) struct Access<'a> {
    pub(super) entry: &'a mut Entry,
    pub(super) view: View<'a>,
    /// The new offsets that the topic's limit leaves to the user.
    pub(super) room: u64,
}

impl Access<'_> {
    /// The queue that has the look-ahead, and a view in which it sees the locks of an unordered group.
    pub(super) fn ordered(&mut self) -> (&mut OrderedQueue, View<'_>) {
        let Entry { queue, ordered, .. } = &mut *self.entry;
        (ordered, View { unordered: (!self.view.is_ordered).then_some(&*queue), ..self.view })
    }
}

impl Queues {
    pub(super) fn stats(&self) -> ShareStats {
        let entries = self.topics.values().flat_map(|topic| topic.groups.values());
        ShareStats {
            locked: entries.map(|entry| entry.locked + entry.ordered.counts().locked).sum(),
            ..self.stats
        }
    }

    /// The account that pays for the keys that the user's ordered groups have read.
    pub(super) fn key_memory(&mut self, ctx: &Context, user: &str) -> Account {
        let capacity = ctx.rt.config.position_bytes_max / KEY_MEMORY_DIVISOR;
        self.key_memory.get_or_insert_with(|| Pool::new(capacity)).account(user)
    }

    /// The user's other group that has read the most keys, and their number. Visits all open queues.
    pub(super) fn largest_lookahead(&self, user: &str, except: &GroupKey) -> Option<(GroupKey, u64)> {
        let all = self
            .topics
            .iter()
            .flat_map(|(id, topic)| topic.groups.iter().map(move |(group, it)| (*id, group, it)));
        let others = all
            .filter(|(id, group, it)| *it.user == *user && (*id != except.topic || **group != except.group));
        let (topic, group, entry) = others.max_by_key(|(.., entry)| entry.ordered.counts().keys)?;
        Some((GroupKey { topic, group: group.clone() }, entry.ordered.counts().keys))
    }

    /// Whether the group's queue is open, and has stored locks or keys.
    pub(super) fn is_ordered(&self, key: &GroupKey) -> bool {
        let entry = self.topics.get(&key.topic).and_then(|topic| topic.groups.get(&key.group));
        entry.is_some_and(|entry| entry.ordered.is_active())
    }

    /// Runs `work` on the group's queue, which it opens if necessary. `work` adds the outcomes that it wants stored.
    pub(super) fn update<T>(
        &mut self,
        ctx: &mut Context,
        key: &GroupKey,
        user: Option<&Arc<str>>,
        work: impl FnOnce(Access<'_>, &Context, &mut Vec<PartitionOutcomes>) -> T,
    ) -> Result<(T, Option<Outcomes>), Refusal> {
        let leadership = check(ctx, key)?;
        let live = ctx.meta.resolve(key.topic).map_err(|_| Refusal::NoTopic)?;
        if self.topics.get(&key.topic).is_some_and(|topic| topic.leadership != leadership) {
            self.topics.remove(&key.topic);
        }
        let topic = self.topics.entry(key.topic).or_insert_with(|| TopicQueues::new(leadership));
        let oldest_epoch = ctx.meta.oldest_valid_epoch(key);
        if topic.groups.get(&key.group).is_some_and(|entry| entry.queue.reset_epoch < oldest_epoch) {
            probe!("share: a reset ends the locks of a group");
            topic.remove(&key.group);
        }
        // The entry's own charge is taken out meanwhile, because its user and its size may change.
        let mut entry = topic
            .remove(&key.group)
            .unwrap_or_else(|| Entry::new(live.reset_epoch(), ctx.rt.random() as u32));
        if let Some(user) = user {
            entry.user = user.clone();
        }
        let redeliveries = live.share_redeliveries(&key.group);
        if entry.redeliveries != redeliveries {
            let keys = entry.reopening.take().filter(|_| redeliveries == entry.redeliveries + 1);
            entry.redeliveries = redeliveries;
            entry.ordered.read_keys_again(keys.as_deref());
        }
        entry.stored = live.share_unfinished(&key.group);
        let room = topic.room(&entry, live.share_unfinished_total());

        self.last_ticket.0 += 1;
        let ticket = self.last_ticket;
        let config = ctx.meta.share_config(&key.group);
        let rules = Rules {
            lock_duration: config.lock_duration,
            delivery_limit: config.delivery_limit,
            backoff: config.backoff,
            keeps_failed: config.keeps_failed(),
        };
        let step = Step { now: ctx.rt.now, reached: Clock::of(ctx).reached(), rules, ticket };
        let view = View {
            topic: live,
            group: &key.group,
            step,
            locks_max: config.locks_max,
            is_ordered: config.is_ordered,
            unordered: None,
        };
        entry.ordered.follow(Timing::of(ctx, key.topic, &config));
        let mut partitions = Vec::new();
        let result = work(Access { entry: &mut entry, view, room }, ctx, &mut partitions);

        let reset_epoch = entry.queue.reset_epoch;
        entry.locked = entry.queue.locked();
        entry.ordered.recount(view);
        topic.insert(key.group.clone(), entry);
        let check_at = ctx.rt.now.plus(CHECK_INTERVAL.min(config.lock_duration));
        ctx.rt.timers.set_earliest(ShareTimer::Locks(key.clone()), check_at);
        partitions.retain(|outcomes| !outcomes.runs.is_empty());
        let command = StoreOutcomes {
            topic: key.topic,
            group: key.group.clone(),
            reset_epoch,
            at: ctx.rt.wall,
            partitions,
        };
        let outcomes = Outcomes { command, ticket, passes_expired: false };
        Ok((result, Some(outcomes).filter(|it| !it.command.partitions.is_empty())))
    }

    fn acquire(
        &mut self,
        ctx: &mut Context,
        request: &Acquire,
    ) -> Result<(Acquired, Option<Outcomes>), Refusal> {
        let user = &request.holder.user;
        let (acquisition, outcomes) = self.update(ctx, &request.key, Some(user), |access, _, outcomes| {
            // The serving node's config is behind.
            if access.view.is_ordered {
                return Err(Refusal::Unavailable);
            }
            let mut acquisition = access.entry.queue.acquire(access.view, request, access.room);
            access.entry.pass_expired(&mut acquisition.expired, outcomes);
            Ok(acquisition)
        })?;
        let acquisition = acquisition?;
        if acquisition.lacks_room {
            ctx.rt.refuse_entry(Table::RecordLocks, user);
        }
        Ok((acquisition.acquired, outcomes.map(Outcomes::of_expired)))
    }

    fn settle(&mut self, ctx: &mut Context, request: &Settle) -> (Vec<Verdict>, Option<Outcomes>) {
        let settled = self.update(ctx, &request.key, None, |access, _, outcomes| {
            let mut verdicts = Vec::new();
            for settlement in &request.partitions {
                let result = access.entry.queue.settle(access.view, &request.holder, settlement);
                verdicts.push(if result.is_ok() { Verdict::Done } else { Verdict::NotHeld });
                outcomes.extend(result.ok());
            }
            verdicts
        });
        settled.unwrap_or_else(|refusal| (vec![Verdict::Refused(refusal); request.partitions.len()], None))
    }

    /// Ends the locks that have timed out or whose node is down, and drops a queue that is not needed.
    pub(super) fn on_timer(&mut self, ctx: &mut Context, key: &GroupKey) -> Option<Outcomes> {
        let swept = self.update(ctx, key, None, |Access { entry, view, room }, ctx, outcomes| {
            let has_ended = |held: &super::locks::Held| {
                held.until <= ctx.rt.now || ctx.rt.liveness.is_dead(held.holder.node)
            };
            *outcomes = entry.queue.release(view, has_ended);
            let has_locks = entry.queue.locked() > 0 || entry.is_passing_expired || entry.ordered.is_active();
            let mut in_flight = entry.queue.in_flight();
            entry.ordered.add_in_flight(view, &mut in_flight);
            entry.ordered.add_obstacles(view, ctx.rt.config.lag.stall_after, &mut in_flight);
            in_flight.is_topic_full = room == 0;
            Sweep {
                next_timeout: entry.queue.next_timeout(),
                has_locks,
                has_runs: entry.stored > 0,
                in_flight,
            }
        });
        ctx.positions.in_flight.remove(key);
        let timer = ShareTimer::Locks(key.clone());
        let Ok((sweep, outcomes)) = swept else {
            self.remove(key);
            return None;
        };
        if sweep.has_locks || sweep.has_runs {
            ctx.positions.in_flight.insert(key.clone(), sweep.in_flight);
        }
        if let Some(at) = sweep.next_timeout {
            ctx.rt.timers.set_earliest(timer, at);
        } else if !sweep.has_locks && sweep.has_runs {
            // It stays, because a new queue would start the backoffs of its runs again.
            ctx.rt.after(IDLE_CHECK_INTERVAL, timer);
        } else if !sweep.has_locks {
            ctx.rt.timers.cancel(timer);
            self.remove(key);
        }
        let runs = outcomes.iter().flat_map(|it| &it.command.partitions).flat_map(|it| &it.runs);
        self.count_timed_out(runs.map(|run| run.end - run.start).sum());
        outcomes
    }

    pub(super) fn remove(&mut self, key: &GroupKey) {
        let Some(topic) = self.topics.get_mut(&key.topic) else { return };
        topic.remove(&key.group);
        if topic.groups.is_empty() {
            self.topics.remove(&key.topic);
        }
    }

    /// Tickets are never reused, so this changes nothing in a queue that was opened since.
    fn on_proposal_ended(&mut self, ctx: &Context, outcomes: &Outcomes) {
        let Some(topic) = self.topics.get_mut(&outcomes.command.topic) else { return };
        let group = &outcomes.command.group;
        let Some(mut entry) = topic.remove(group) else { return };
        for partition in &outcomes.command.partitions {
            entry.queue.on_proposal_ended(partition.partition, outcomes.ticket, ctx.rt.now);
        }
        entry.is_passing_expired &= !outcomes.passes_expired;
        entry.locked = entry.queue.locked();
        if let Ok(live) = ctx.meta.resolve(outcomes.command.topic) {
            entry.stored = live.share_unfinished(group);
        }
        topic.insert(group.clone(), entry);
    }

    pub(super) fn count_granted(&mut self, grants: &[Grant]) {
        let repeated: Vec<Grant> = grants.iter().copied().filter(|it| it.stretch.deliveries > 1).collect();
        self.stats.acquired += count(grants);
        self.stats.redelivered += count(&repeated);
    }

    pub(super) fn count_timed_out(&mut self, offsets: u64) {
        self.stats.timed_out += offsets;
    }

    pub(super) fn count_settled(&mut self, request: &Settle, verdicts: &[Verdict]) {
        for (settlement, verdict) in request.partitions.iter().zip(verdicts) {
            if *verdict == Verdict::Done {
                self.count_acknowledged(&settlement.items);
            }
        }
    }

    fn count_acknowledged(&mut self, items: &[Item]) {
        for item in items {
            let counter = match item.action {
                Action::Accept => &mut self.stats.accepted,
                Action::Release => &mut self.stats.released,
                Action::Reject => &mut self.stats.rejected,
                Action::Renew => &mut self.stats.renewed,
                Action::Gap | Action::Return | Action::Hole => continue,
            };
            *counter = counter.saturating_add(item.end - item.start);
        }
    }
}

struct Sweep {
    next_timeout: Option<types::Instant>,
    has_locks: bool,
    has_runs: bool,
    in_flight: InFlight,
}

impl Entry {
    fn new(reset_epoch: types::ResetEpoch, random: u32) -> Self {
        Self {
            queue: Queue::new(reset_epoch, random),
            ordered: OrderedQueue::default(),
            user: Arc::default(),
            stored: 0,
            locked: 0,
            is_passing_expired: false,
            redeliveries: 0,
            reopening: None,
        }
    }

    pub(super) fn charge(&self) -> usize {
        usize::try_from(self.stored + self.locked + self.ordered.counts().charge).unwrap_or(usize::MAX)
    }

    /// Moves `expired` to `outcomes`, unless such a proposal is in flight.
    pub(super) fn pass_expired(
        &mut self,
        expired: &mut Vec<PartitionOutcomes>,
        outcomes: &mut Vec<PartitionOutcomes>,
    ) {
        if !self.is_passing_expired && !expired.is_empty() {
            probe!("share: retention overtakes a group");
            self.is_passing_expired = true;
            outcomes.append(expired);
        }
    }
}

impl TopicQueues {
    fn new(leadership: Leadership) -> Self {
        Self { leadership, groups: SortedMap::new(), usage: Usage::default(), stored: 0 }
    }

    fn insert(&mut self, group: types::GroupName, entry: Entry) {
        self.usage.replace(&entry.user, 0, entry.charge());
        self.stored += entry.stored;
        self.groups.insert(group, entry);
    }

    fn remove(&mut self, group: &types::GroupName) -> Option<Entry> {
        let entry = self.groups.remove(group)?;
        self.usage.replace(&entry.user, entry.charge(), 0);
        self.stored -= entry.stored;
        Some(entry)
    }

    /// The new offsets that `entry`, which is not among the groups, may lock. `total` is that of the replicated state.
    fn room(&self, entry: &Entry, total: u64) -> u64 {
        let without_queue = total.saturating_sub(self.stored + entry.stored) as usize;
        let limit = limits::UNFINISHED_OFFSETS_PER_TOPIC_MAX.saturating_sub(without_queue);
        let reserve = limits::UNFINISHED_OFFSETS_PER_TOPIC_MAX / OTHER_USERS_DIVISOR;
        let least = OFFSETS_PER_GROUP_MIN.min(limit.saturating_sub(self.usage.total() + reserve));
        self.usage.room(&entry.user, limit).max(least).saturating_sub(entry.charge()) as u64
    }
}

/// The term in which this node may change the group's locks.
pub(super) fn check(ctx: &Context, key: &GroupKey) -> Result<Leadership, Refusal> {
    let leadership = ctx.raft.topic_leadership(&ctx.meta, key.topic);
    let leadership = leadership.filter(|(vnode, _)| ctx.rt.is_serving() && ctx.raft.is_ready_leader(*vnode));
    let leadership = leadership.ok_or(Refusal::Unavailable)?;
    let topic = ctx.meta.resolve_for_kafka(key.topic).map_err(|_| Refusal::NoTopic)?;
    if topic.vnode().migration_of(key.topic).is_some() {
        Err(Refusal::Unavailable)
    } else if topic.is_share_group(&key.group) {
        Ok(leadership)
    } else if topic.positions(&key.group).is_empty() {
        Err(Refusal::NoGroup)
    } else {
        Err(Refusal::WrongGroupKind)
    }
}

pub(super) async fn acquire(job: &Job, request: Acquire) -> Result<Acquired, Refusal> {
    let key = request.key.clone();
    let holder = request.holder.clone();
    let locked = job.with_env(move |env| {
        let leadership = check(env.deps.ctx, &request.key)?;
        if env.deps.ctx.meta.share_config(&request.key.group).delay.is_some() {
            return Ok((leadership, leader::lock_due(env.share, env.deps.ctx, &request)?));
        }
        let (acquired, expired) = env.share.queues.acquire(env.deps.ctx, &request)?;
        if let Some(expired) = expired {
            env.share.jobs.spawn(move |job| async move { _ = commit(&job, expired).await });
        }
        Ok((leadership, acquired))
    });
    let (leadership, acquired): (Leadership, Acquired) = locked.await?;
    if acquired.grants.is_empty() {
        return Ok(acquired);
    }
    let has_passed = job.barrier(vec![leadership.0]).await;
    job.with_env(move |env| {
        let queues = &mut env.share.queues;
        if !has_passed || check(env.deps.ctx, &key) != Ok(leadership) {
            probe!("share: a grant is withdrawn after its read barrier");
            queues.settle(env.deps.ctx, &returning(key, holder, &acquired.grants));
            return Err(Refusal::Unavailable);
        }
        queues.count_granted(&acquired.grants);
        Ok(acquired)
    })
    .await
}

/// The request that gives back `grants`, which are sorted.
pub(super) fn returning(key: GroupKey, holder: Holder, grants: &[Grant]) -> Settle {
    let item =
        |grant: &Grant| Item { start: grant.stretch.start, end: grant.stretch.end, action: Action::Return };
    let settlement = |of_partition: &[Grant]| Settlement {
        partition: of_partition[0].partition,
        span: None,
        items: of_partition.iter().map(item).collect(),
    };
    Settle {
        key,
        holder,
        partitions: grants.chunk_by(|a, b| a.partition == b.partition).map(settlement).collect(),
    }
}

pub(super) async fn settle(job: &Job, request: Settle) -> Vec<Verdict> {
    let settled = job.with_env(move |env| {
        let (verdicts, outcomes) = env.share.queues.settle(env.deps.ctx, &request);
        let returned = request.partitions.iter().flat_map(|settlement| {
            let items = settlement.items.iter().filter(|item| item.action == Action::Return);
            items.map(move |item| (settlement.partition, item.start..item.end))
        });
        leader::on_unlocked(env.share, env.deps.ctx, &request.key, returned);
        (request, verdicts, outcomes)
    });
    let (request, mut verdicts, outcomes) = settled.await;
    if let Some(outcomes) = outcomes
        && !commit(job, outcomes).await
    {
        for verdict in verdicts.iter_mut().filter(|verdict| **verdict == Verdict::Done) {
            *verdict = Verdict::Unknown;
        }
    }
    job.with_env(move |env| {
        env.share.queues.count_settled(&request, &verdicts);
        verdicts
    })
    .await
}

pub(super) async fn end_session(job: &Job, EndSession { key, holder }: EndSession) {
    let released = job.with_env(move |env| {
        env.share.queues.update(env.deps.ctx, &key, None, |access, _, outcomes| {
            *outcomes = access.entry.queue.release(access.view, |held| *held.holder == holder);
        })
    });
    if let Ok(((), Some(outcomes))) = released.await {
        commit(job, outcomes).await;
    }
}

pub(super) async fn inspect(job: &Job, key: GroupKey) -> Result<Details, Refusal> {
    let topic = key.topic;
    let vnode = job.with(move |ctx| ctx.meta.owner_of(topic)).await.ok_or(Refusal::Unavailable)?;
    if !job.barrier(vec![vnode]).await {
        return Err(Refusal::Unavailable);
    }
    job.with_env(move |env| {
        let (mut details, _) =
            env.share.queues.update(env.deps.ctx, &key, None, |Access { entry, view, room }, _, _| {
                // An ordered group gets nothing until the locks from before the change of its config have ended.
                let mut details = if view.is_ordered && entry.queue.locked() == 0 {
                    entry.ordered.details(view)
                } else {
                    Details { status: entry.queue.status(view), ..Details::default() }
                };
                entry.ordered.add_delay(view, &mut details);
                details.status.is_topic_full |= room == 0;
                details.dead_total = view.topic.share_dead_total(view.group);
                details
            })?;
        details.status.dead_letter_failure = env.share.dead_letters.failure(&key);
        Ok(details)
    })
    .await
}

/// Stores the outcomes, and then unlocks their offsets. Returns whether they are known to be stored.
///
/// A dead record is stored as such even if the group seems to have no dead-letter topic, because the local configs may
/// be stale. `dead_letters` discards it after a read barrier.
pub(super) async fn commit(job: &Job, outcomes: Outcomes) -> bool {
    let is_stored = store(job, outcomes.command.clone()).await.is_ok();
    job.with_env(move |env| {
        env.share.queues.on_proposal_ended(env.deps.ctx, &outcomes);
        let StoreOutcomes { topic, group, partitions, .. } = outcomes.command;
        let offsets = partitions
            .iter()
            .flat_map(|it| it.runs.iter().map(move |run| (it.partition, run.start..run.end)));
        leader::on_unlocked(env.share, env.deps.ctx, &GroupKey { topic, group }, offsets);
    })
    .await;
    is_stored
}

/// Proposes outcomes, which take effect only within this node's current term as the leader.
pub(super) async fn store(job: &Job, outcomes: StoreOutcomes) -> VnodeResult {
    job.wait(move |env, tag| env.deps.ctx.propose_as_leader(&Command::StoreOutcomes(outcomes), tag)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_has_some_room_after_its_user_has_used_up_a_share_but_not_the_last_of_the_topic() {
        let entry = |stored| Entry { stored, ..Entry::new(types::ResetEpoch::ZERO, 0) };
        let limit = limits::UNFINISHED_OFFSETS_PER_TOPIC_MAX as u64;
        for (others, own, expected) in [(limit / 2, 0, 1024), (limit / 2, 1000, 24), (limit / 8 * 7, 0, 0)] {
            let mut topic = TopicQueues::new((VnodeId(1), Term(1)));
            topic.insert(types::GroupName::new(b"other").unwrap(), entry(others));
            assert_eq!(topic.room(&entry(own), others + own), expected);
        }
    }
}
