//! The coordinator of Kafka groups.
//!
//! A group's name hashes to a *coordinator topic*, and the leader of that topic's vnode coordinates it. Each
//! group is a pure machine of one protocol. This owner runs it, stores its rows and sends its replies.
//!
//! Invariants:
//! - A node serves a group only in the Raft term in which it raised the topic's *coordinator epoch*.
//! - No member learns of a generation or an assignment before it is stored, so the next coordinator goes on
//!   from there without a rebalance. Heartbeats store nothing.
//! - Nor does it learn of one before the commits that were accepted earlier have ended. A partition's next
//!   owner would otherwise start from an older offset.
//! - A commit is acknowledged only if it was stored before any other node began to coordinate the group.

mod access;
mod claims;
mod classic;
mod consumer;
mod deletion;
mod find;
mod group;
mod late_commits;
pub(crate) mod leadership;
mod machine;
mod migration;
mod offsets;
mod requests;
mod roster;
mod share;
mod splits;
mod starts;
mod subscribers;
mod watches;

use std::ops::Bound;
use std::time::Duration;

use metadata::vnode::{Refusal, Usage};
use types::collections::SortedMap;
use types::{GroupName, Instant, Rng, TopicName, VnodeId, limits};

use crate::api::action::LogEvent;
use crate::api::event::RequestId;
use crate::api::kafka::group_config::GroupConfig;
use crate::api::kafka::groups::{Cause, Change, GroupError, GroupReply, GroupState, Stats};
use crate::api::session::Session;
use crate::budget::Table;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::tags::kafka_groups::{KafkaGroupsCall, KafkaGroupsProposal, KafkaGroupsTimer};
use crate::runtime::{CallResult, InternalEvent, ProposalError, VnodeResult};
pub(crate) use access::group_name;
use group::Group;
pub(crate) use group::{is_share_group, splits_of};
use leadership::{Coordinated, TopicOwner};
use machine::{Effects, Machine, Step};
pub(crate) use offsets::COMMIT_METADATA_BYTES_MAX;
pub(crate) use share::stored_assignment;
pub(crate) use splits::Splits;
pub(crate) use subscribers::Subscribers;

/// Clients retry, so each kind of refusal is logged only this often.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct KafkaGroups {
    /// The coordinator topics that this node has opened or is opening.
    topics: SortedMap<TopicName, Coordinated>,
    /// The groups of the open ones.
    groups: SortedMap<GroupName, Group>,
    watches: watches::Watches,
    finder: find::Finder,
    denials: requests::Denials,
    claims: claims::Claims,
    commits: offsets::Commits,
    usage: Usage,
    stats: Stats,
    full_logged_at: Option<Instant>,
    stale_logged_at: Option<Instant>,
}

/// The vnode whose leader coordinates `group`.
pub(crate) fn coordinator_vnode(meta: &Catalog, group: &GroupName) -> VnodeId {
    meta.vnode_for_name(&group.coordinator_topic())
}

impl KafkaGroups {
    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        if let InternalEvent::Serving = event {
            self.expire_groups(ctx);
        }
        match event {
            InternalEvent::ClientDisconnected(connection) => {
                self.denials.0.forget(*connection);
                self.claims.forget(*connection);
                for topic in self.topics.values_mut() {
                    topic.forget(*connection);
                }
                self.commits.on_disconnect(*connection);
            }
            InternalEvent::GroupTopicsFound(group, user, found) => {
                self.on_topics_found(ctx, group, user, found)
            }
            InternalEvent::GroupStartsFound(group, lookup, found) => {
                self.on_starts_found(ctx, group, *lookup, found)
            }
            InternalEvent::Serving
            | InternalEvent::Suspended
            | InternalEvent::BecameLeader
            | InternalEvent::RoleChanged(_)
            | InternalEvent::OwnershipChanged
            | InternalEvent::ClusterChanged
            | InternalEvent::SnapshotInstalled(_) => self.follow_leadership(ctx),
            InternalEvent::RangesReplaced(_)
            | InternalEvent::TopicCreated(_)
            | InternalEvent::TopicLoaded(_) => self.watches.check_soon(ctx),
            _ => {}
        }
    }

    pub(crate) fn on_timer(&mut self, ctx: &mut Context, timer: KafkaGroupsTimer) {
        match timer {
            KafkaGroupsTimer::Group(name) => self.update(ctx, &name, Machine::on_timer),
            KafkaGroupsTimer::Deletion(name) => self.abandon_deletion(ctx, &name),
            KafkaGroupsTimer::Watch => {
                for name in self.watches.check(ctx) {
                    self.on_topics_changed(ctx, &name);
                }
            }
            KafkaGroupsTimer::Expiry => self.expire_groups(ctx),
            KafkaGroupsTimer::Reopen => self.follow_leadership(ctx),
        }
    }

    fn on_topics_changed(&mut self, ctx: &mut Context, name: &GroupName) {
        let group = self.groups.get_mut(name).expect("only loaded groups watch topics");
        let new_topics = group.splits.follow_names(group.machine.roster(), &self.watches);
        let must_store = group.exists() && !new_topics.is_empty();
        self.update(ctx, name, |machine, step| {
            if must_store {
                step.store();
            }
            for topic in new_topics {
                if let Some(former) = topic.former {
                    machine.evict_readers(step, &topic.name, former, Cause::TopicReplaced);
                }
            }
            machine.on_topics_changed(step);
        });
    }

    pub(crate) fn on_proposal(&mut self, ctx: &mut Context, tag: KafkaGroupsProposal, result: VnodeResult) {
        match tag {
            KafkaGroupsProposal::Open { topic, leadership } => {
                self.on_opened(ctx, &topic, leadership, result)
            }
            KafkaGroupsProposal::Store { group, epoch } => self.on_stored(ctx, &group, epoch, &result),
            KafkaGroupsProposal::CommitStarts { group, topic } => {
                self.on_starts_committed(ctx, &group, &topic, &result)
            }
        }
    }

    pub(crate) fn on_call(&mut self, ctx: &mut Context, tag: KafkaGroupsCall, result: CallResult) {
        match tag {
            KafkaGroupsCall::Commit(sequence) => self.on_offsets_changed(ctx, sequence, result),
            KafkaGroupsCall::Confirm(sequence) => self.on_confirmed(ctx, sequence, result),
            KafkaGroupsCall::FindLeader(vnode) => self.finder.on_call(ctx, vnode, result),
        }
    }

    pub(crate) fn stats(&self) -> Stats {
        let mut stats = Stats { bytes: self.usage.total(), ..self.stats };
        for (_, group) in self.groups_after(None) {
            let is_at_rest = matches!(group.machine.state(), GroupState::Empty | GroupState::Stable);
            stats.groups += 1;
            stats.rebalancing += usize::from(!is_at_rest);
            stats.members += group.machine.roster().len();
        }
        stats
    }

    /// The coordinator epoch, if this node coordinates the group, which need not exist.
    pub(crate) fn epoch(&self, name: &GroupName) -> Option<u64> {
        self.topics.get(&name.coordinator_topic())?.epoch
    }

    pub(crate) fn group(&self, name: &GroupName) -> Option<&Group> {
        self.groups.get(name).filter(|group| group.exists())
    }

    /// 0 unless this node coordinates the group.
    pub(crate) fn subscriber_count(&self, group: &GroupName, topic: &TopicName) -> usize {
        self.groups
            .get(group)
            .and_then(|group| group.machine.roster().subscribers().get(topic))
            .map_or(0, |count| *count)
    }

    /// The groups that this node coordinates, sorted by name, with their number of members on each topic.
    pub(crate) fn subscribers_after(
        &self,
        after: Option<&GroupName>,
    ) -> impl Iterator<Item = (GroupName, &SortedMap<TopicName, usize>)> + use<'_> {
        self.groups_after(after).map(|(name, group)| (name.clone(), group.machine.roster().subscribers()))
    }

    /// The groups that this node coordinates, sorted by name.
    fn groups_after(
        &self,
        after: Option<&GroupName>,
    ) -> impl Iterator<Item = (&GroupName, &Group)> + use<'_> {
        let bounds = (after.cloned().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.groups.range(bounds).filter(|(_, group)| group.exists())
    }

    fn may_take_part(&self, ctx: &Context, session: &Session, name: &GroupName) -> bool {
        let none = roster::Roster::default();
        access::may_take_part(
            ctx,
            session,
            name,
            self.groups.get(name).map_or(&none, |it| it.machine.roster()),
        )
    }

    /// Checks that the session may take part in the group, and adds a missing one. [`Self::update`] must
    /// follow, which drops it again unless the machine has a use for it.
    fn ensure_group(
        &mut self,
        ctx: &mut Context,
        session: &Session,
        name: &GroupName,
    ) -> Result<(), GroupError> {
        self.epoch(name).ok_or(GroupError::NotCoordinator)?;
        match self.groups.get(name) {
            _ if !self.may_take_part(ctx, session, name) => return Err(GroupError::Denied),
            Some(_) => {}
            None if !self.has_room_for_new_group(ctx, &name.coordinator_topic(), &session.user) => {
                ctx.rt.refuse_entry(Table::KafkaGroups, &session.user);
                return Err(GroupError::Unavailable);
            }
            None => drop(self.groups.insert(name.clone(), Group::new(name, session.user.clone()))),
        }
        // Otherwise a user could spend the share of the group's previous user.
        if self.groups[name].machine.is_vacant() && self.groups[name].payer != session.user {
            self.charge(name, 0);
            self.groups.get_mut(name).expect("looked up above").payer = session.user.clone();
        }
        Ok(())
    }

    /// Runs `work` on a loaded group, and carries out its effects.
    fn update<T>(
        &mut self,
        ctx: &mut Context,
        name: &GroupName,
        work: impl FnOnce(&mut Machine, &mut Step<'_>) -> T,
    ) -> T {
        let room = self.room(ctx, &self.groups[name].topic, &self.groups[name].payer);
        let group = self.groups.get_mut(name).expect("looked up above");
        let now = ctx.rt.now;
        let rng = Rng::new(ctx.rt.random() as u64);
        let config = &GroupConfig::of(ctx.rt.config.settings(), ctx.meta.group_layers(name));
        let effects = Effects::default();
        let mut step = Step { now, room, rng, config, topics: &self.watches, effects };
        let result = work(&mut group.machine, &mut step);
        group.machine.downgrade_if_due(&mut step);
        let mut effects = step.effects;
        if self.watches.follow(ctx, name, group.machine.roster_mut()) {
            group.splits.on_subscribed(group.machine.roster(), &mut self.watches);
            group.used.add(group.machine.roster().topics(), room);
            let rng = Rng::new(ctx.rt.random() as u64);
            let mut step = Step { now, room, rng, config, topics: &self.watches, effects };
            group.machine.on_topics_changed(&mut step);
            effects = step.effects;
        }

        let Effects { replies, announcements, must_store, wake_at, changes, assigned, lacks_room } = effects;
        if lacks_room {
            ctx.rt.refuse_entry(Table::KafkaGroups, &group.payer);
        }
        replies.into_iter().for_each(|(id, reply)| ctx.reply(id, reply));
        if let Some(at) = wake_at {
            ctx.rt.timers.set_earliest(KafkaGroupsTimer::Group(name.clone()), at);
        }
        if must_store {
            group.splits.update(group.machine.roster(), assigned);
            group.starts.follow_subscriptions(ctx, name, group.machine.roster());
            group.changed_at = Some(now);
            group.mark_changed(ctx.rt.wall);
        }
        if group.is_placeholder() && !group.is_held() {
            group.mark_deleted();
        }
        announcements.into_iter().for_each(|(id, reply)| group.hold(id, reply));
        changes.into_iter().for_each(|change| self.log(ctx, name, change));
        self.advance(ctx, name);
        result
    }

    /// Stores what has changed, sends the replies that need not wait any longer, and drops an unused group.
    fn advance(&mut self, ctx: &mut Context, name: &GroupName) {
        let group = self.groups.get_mut(name).expect("the caller has changed it");
        group.store(ctx, name, &self.topics[&group.topic]);
        if group.release(ctx) {
            self.update(ctx, name, Machine::on_announced);
        } else if group.is_unused() {
            self.unload(ctx, name);
        } else {
            let bytes = group::OVERHEAD_BYTES
                + name.excess_bytes()
                + group.used.bytes()
                + group.machine.roster().bytes()
                + group.splits.bytes()
                + group.starts.bytes();
            self.charge(name, bytes);
        }
    }

    fn on_stored(&mut self, ctx: &mut Context, name: &GroupName, epoch: u64, result: &VnodeResult) {
        if self.epoch(name) != Some(epoch) {
            return;
        }
        if result.is_ok() {
            self.groups.get_mut(name).expect("a group stays while it is being stored").on_stored();
            return self.advance(ctx, name);
        }
        if *result == Err(ProposalError::Refused(Refusal::CoordinatorFull)) {
            ctx.rt.refuse_entry(Table::KafkaGroups, &self.groups[name].payer);
        }
        // The rows may differ from the memory now. A new epoch starts from whatever they hold.
        self.close_and_retry(ctx, &name.coordinator_topic());
    }

    /// Forgets a group, and fails the requests that wait in it.
    fn unload(&mut self, ctx: &mut Context, name: &GroupName) {
        self.charge(name, 0);
        let group = self.groups.remove(name).expect("it was just charged");
        self.watches.forget(name, group.machine.roster());
        ctx.rt.timers.cancel(KafkaGroupsTimer::Group(name.clone()));
        ctx.rt.timers.cancel(KafkaGroupsTimer::Deletion(name.clone()));
        group.waiting().for_each(|id| fail(ctx, id, GroupError::NotCoordinator));
    }

    fn has_room_for_new_group(&self, ctx: &Context, topic: &TopicName, user: &str) -> bool {
        let in_topic = self.topics[topic].usage.room_for_new(user, limits::COORDINATOR_TOPIC_BYTES_MAX);
        in_topic.min(self.usage.room_for_new(user, ctx.rt.config.position_bytes_max)) >= group::OVERHEAD_BYTES
    }

    /// The bytes by which `user` may grow the groups of a coordinator topic.
    fn room(&self, ctx: &Context, topic: &TopicName, user: &str) -> usize {
        let in_topic = self.topics[topic].usage.room_to_grow(user, limits::COORDINATOR_TOPIC_BYTES_MAX);
        in_topic.min(self.usage.room_to_grow(user, ctx.rt.config.position_bytes_max))
    }

    fn charge(&mut self, name: &GroupName, bytes: usize) {
        let group = self.groups.get_mut(name).expect("only loaded groups are charged");
        let before = std::mem::replace(&mut group.charged, bytes);
        let topic = self.topics.get_mut(&group.topic).expect("a topic closes after its groups");
        topic.usage.replace(&group.payer, before, bytes);
        self.usage.replace(&group.payer, before, bytes);
    }

    fn log(&mut self, ctx: &mut Context, name: &GroupName, change: Change) {
        let now = ctx.rt.now;
        match change {
            Change::Rebalancing { cause, is_first: true, .. } => self.stats.rebalances[cause as usize] += 1,
            Change::Full if self.full_logged_at.is_some_and(|at| now.since(at) < REFUSAL_LOG_INTERVAL) => {
                return;
            }
            Change::Full => self.full_logged_at = Some(now),
            _ => {}
        }
        ctx.log(LogEvent::KafkaGroup { group: name.clone(), change: Box::new(change) });
    }
}

fn fail(ctx: &mut Context, id: RequestId, error: GroupError) {
    ctx.reply(id, GroupReply::Failed(error));
}
