//! What the coordinator does for committed offsets, which the vnodes of their topics store: it orders changes,
//! tells those vnodes about its members, and forgets groups that have stayed empty.
//!
//! A topic's vnode cannot tell that a coordinator has been deposed, and neither can the coordinator without
//! asking its own vnode's quorum. A change therefore lies between two read barriers:
//!
//! ```text
//! check the member ─▶ barrier ─▶ store at the topic's vnode ─▶ barrier ─▶ acknowledge
//! ```
//!
//! The first stops a member that a successor has already removed. The second shows that the successor's members
//! will see the change. One that fails only the second may still apply, but never over a later write.
//!
//! If a native consumer has committed since the last change, the vnode stores nothing and replies with the native
//! offsets. The coordinator then passes the first barrier again, and sends the change once more, with those offsets in
//! [`OffsetChanges::replaces`]. A change that was merely delayed lacks them, so it cannot undo the native commit.
//!
//! The offsets of a transaction are only held at the vnode, and a producer that gets an error aborts them. A
//! confirmation by the transaction's coordinator therefore takes the place of the first barrier.

use std::sync::Arc;

use metadata::vnode::{CommitOrder, CommittedOffset, Live, OffsetChanges, OffsetsStep, TransactionKey};
use peer::Message;
use peer::message::group::{CommitReply, GroupKey, KafkaGroupReply, OffsetCommit, Refusal};
use peer::message::transaction::{Answer, Part, Question, Write};
use types::collections::{SortedMap, SortedSet};
use types::{Codec, GroupName, ResetEpoch, TopicId, TopicName};
use wire::response::{KafkaGroup, KafkaMember};

use super::group::Group;
use super::late_commits::Senders;
use super::requests::CommitTicket;
use super::{KafkaGroups, REFUSAL_LOG_INTERVAL, access, coordinator_vnode, leadership};
use crate::api::action::LogEvent;
use crate::api::event::{ConnectionId, RequestId};
use crate::api::kafka::groups::{Cause, Change, Committer, GroupError, GroupReply};
use crate::api::kafka::offsets::Offsets;
use crate::api::kafka::transactions::{self, InTransaction};
use crate::api::session::Session;
use crate::context::Context;
use crate::deferred::{Deferred, Freshness};
use crate::groups::kafka::{expiry_interval, forecasts_expiry, has_expired};
use crate::metadata::Catalog;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::CallResult;
use crate::runtime::scan::{STEP_PAUSE, Scan};
use crate::runtime::tags::kafka_groups::{KafkaGroupsCall, KafkaGroupsTimer};
use crate::runtime::tags::{Barrier, Scope};

/// The metadata of one commit on one topic. Kafka limits a commit to a record batch of this size.
pub(crate) const COMMIT_METADATA_BYTES_MAX: usize = 1024 * 1024;
/// Each expired group is a proposal.
const EXPIRY_CHECKS_PER_STEP: usize = 16;

const NO_MEMBER: &str = "This elastic topic has split, so a transaction can commit its offsets only for a member of \
    the group. Use `subscribe`, and pass the consumer's group metadata to `sendOffsetsToTransaction`.";

#[derive(Debug)]
pub(super) struct Commits {
    last_sequence: u64,
    /// By sequence number. Bounded by the limits on barriers and on calls to leaders.
    in_flight: SortedMap<u64, InFlight>,
    /// The sequence numbers that wait for a barrier.
    confirming: Deferred<u64>,
    expiry: Scan<GroupName>,
    senders: Senders,
}

impl Default for Commits {
    fn default() -> Self {
        Self {
            last_sequence: 0,
            in_flight: SortedMap::new(),
            confirming: Deferred::new(Barrier::KafkaCommit),
            expiry: Scan::default(),
            senders: Senders::default(),
        }
    }
}

impl Commits {
    /// The client's successor may commit natively, which a second attempt would overwrite.
    pub(super) fn on_disconnect(&mut self, connection: ConnectionId) {
        for change in self.in_flight.values_mut() {
            if change.call.id.connection == connection {
                change.may_repeat = false;
            }
        }
    }
}

/// A commit or deletion that the group has accepted.
#[derive(Debug)]
struct Accepted {
    id: RequestId,
    topic: TopicId,
    partitions: u32,
    ticket: CommitTicket,
    is_from_member: bool,
    /// See [`OffsetChanges::partitions_seen`].
    partitions_seen: u32,
    /// For the coordinator of the commit's transaction.
    question: Option<Box<Question>>,
}

#[derive(Debug)]
struct InFlight {
    call: Accepted,
    /// The group's coordinator topic, and the epoch in which it accepted the change.
    coordinator: TopicName,
    epoch: u64,
    group: GroupName,
    user: Arc<str>,
    body: CommitBody,
    /// Whether the vnode has stored it, so that only the second barrier is left.
    is_stored: bool,
    /// Whether it may be sent a second time, to replace native offsets.
    may_repeat: bool,
}

/// What [`OffsetCommit::changes`] encodes.
#[derive(Debug, Codec)]
struct CommitBody {
    changes: OffsetChanges,
    reset_epoch: ResetEpoch,
}

impl InFlight {
    fn message(&self) -> Message {
        assert!(!self.is_stored, "a stored change is not sent again");
        assert_eq!(
            self.body.changes.transaction.is_some(),
            self.call.question.is_some(),
            "a transaction's offsets are only held, and only after its coordinator has confirmed it"
        );
        Message::OffsetCommit(Box::new(OffsetCommit {
            key: GroupKey { topic: self.call.topic, group: self.group.clone() },
            user: self.user.clone(),
            is_from_member: self.call.is_from_member,
            changes: self.body.to_bytes(),
        }))
    }
}

impl KafkaGroups {
    pub(super) fn commit_offsets(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        (group, by): (&GroupName, &Committer),
        (name, offsets): (&TopicName, Offsets),
    ) -> Result<(), GroupError> {
        if let Some(transaction) = by.transaction
            && !self.commits.senders.admit(transaction, id.connection)
        {
            return Err(GroupError::Transaction(transactions::Error::MayBeLate));
        }
        self.check_name(ctx, id.connection, session, group, by, name)?;
        let (topic, partitions) = resolve(&ctx.meta, name, offsets.keys().next())?;
        if offsets.values().map(|offset| offset.metadata.len()).sum::<usize>() > COMMIT_METADATA_BYTES_MAX {
            return Err(GroupError::CommitTooLarge);
        }
        let is_from_member = by.generation >= 0;
        if by.transaction.is_some() && !is_from_member {
            self.check_never_split(ctx, session, name)?;
        }
        let ticket = self.begin_commit(ctx, session, group, by, name)?;
        if by.transaction.is_some() && is_from_member && self.evict_if_split(ctx, group, name) {
            self.end_commit(ctx, &ticket);
            return Err(GroupError::UnknownMember);
        }
        let partitions_seen = match by.transaction {
            None => self.groups[group].splits.fewest_partitions(name),
            Some(_) => partitions,
        };
        let question = by.transaction.map(|InTransaction { id, producer, may_add }| {
            let write = Some(Write { epoch: producer.epoch, user: session.user.clone(), may_add, id });
            let name = name.clone();
            let part = Part::Offsets(group.clone());
            Box::new(Question { producer: producer.id, topic, name, part, write, overdue: None })
        });
        let call = Accepted { id, topic, partitions, ticket, is_from_member, partitions_seen, question };
        self.send_changes(
            ctx,
            session,
            group,
            call,
            offsets.into_iter().map(|(at, offset)| (at, Some(offset))),
        );
        Ok(())
    }

    /// Nothing shows whether a consumer that is no member has read across a split, or can make it read again.
    fn check_never_split(
        &mut self,
        ctx: &mut Context,
        session: &Session,
        name: &TopicName,
    ) -> Result<(), GroupError> {
        if !ctx.meta.resolve_for_kafka(name).is_ok_and(|topic| topic.has_split_beyond(0)) {
            return Ok(());
        }
        if self.may_log_refusal(ctx) {
            let topic = name.to_string();
            ctx.log(LogEvent::ElasticTopicRefused {
                topic,
                user: session.user.to_string(),
                reason: NO_MEMBER,
            });
        }
        Err(GroupError::Transaction(transactions::Error::NotWritable))
    }

    fn may_log_refusal(&mut self, ctx: &Context) -> bool {
        let is_due = self.stale_logged_at.is_none_or(|at| ctx.rt.now.since(at) >= REFUSAL_LOG_INTERVAL);
        if is_due {
            self.stale_logged_at = Some(ctx.rt.now);
        }
        is_due
    }

    /// Removes the members that may have read a pinned topic before its last split, and returns whether it did.
    ///
    /// Their transactions have processed records of the new partition, but would commit no offset for it. A removed
    /// member must abort, and reads on from the committed offsets.
    fn evict_if_split(&mut self, ctx: &mut Context, group: &GroupName, name: &TopicName) -> bool {
        let Ok(topic) = ctx.meta.resolve_for_kafka(name) else { return false };
        if topic.is_fixed() || topic.can_split() {
            return false;
        }
        let id = topic.id();
        let splits = &mut self.groups.get_mut(group).expect("a commit keeps its group").splits;
        let has_split = splits.fence(name, topic.partition_count() as u32);
        if has_split {
            self.update(ctx, group, |machine, step| {
                step.store();
                machine.evict_readers(step, name, id, Cause::PartitionsChanged);
            });
        }
        has_split
    }

    /// Refuses offsets that may have been reached in an earlier topic of this name.
    fn check_name(
        &mut self,
        ctx: &mut Context,
        connection: ConnectionId,
        session: &Session,
        group: &GroupName,
        by: &Committer,
        name: &TopicName,
    ) -> Result<(), GroupError> {
        let readers = &mut ctx.rt.kafka_readers;
        let Ok(topic) = ctx.meta.resolve_for_kafka(name) else {
            // A consumer that has reconnected since its topic was deleted fetches nothing, but may still commit.
            readers.record(connection, &session.user, name, None);
            return Err(if by.topic_id.is_some() {
                GroupError::UnknownTopicId
            } else {
                GroupError::UnknownPartition
            });
        };
        if by.topic_id.is_some_and(|meant| meant != topic.id()) {
            return Err(GroupError::UnknownTopicId);
        }
        // The next scan removes the members that have read the earlier topic.
        let is_outdated =
            |group: &Group| group.is_subscribed(name) && group.splits.knows_other_topic(name, topic.id());
        if self.group(group).is_some_and(is_outdated) {
            return Err(GroupError::Unavailable);
        }
        if by.generation >= 0 {
            return Ok(());
        }
        let is_ambiguous = by.transaction.is_some() && by.leader_epoch.is_none() && topic.name_epoch > 0;
        let is_unverified = is_ambiguous && !readers.knows_name(connection, name);
        let is_stale = match by.leader_epoch {
            Some(epoch) => epoch < topic.name_epoch,
            // Once is enough, because an application that aborts goes back to its committed offsets.
            None => is_ambiguous && readers.knows_other_topic(connection, name, topic.id()),
        };
        if by.transaction.is_some() {
            readers.record(connection, &session.user, name, Some(topic.id()));
        }
        // A full table does not remember the name, and every commit would be logged.
        if is_unverified && readers.knows_name(connection, name) {
            let change = Box::new(Change::UnverifiedCommit { topic: name.clone() });
            ctx.log(LogEvent::KafkaGroup { group: group.clone(), change });
        }
        if !is_stale {
            return Ok(());
        }
        if self.may_log_refusal(ctx) {
            let change = Box::new(Change::StaleCommit { topic: name.clone() });
            ctx.log(LogEvent::KafkaGroup { group: group.clone(), change });
        }
        Err(GroupError::UnknownMember)
    }

    pub(super) fn delete_offsets(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        group: &GroupName,
        (name, deleted): (&TopicName, SortedSet<u32>),
    ) -> Result<(), GroupError> {
        if !access::may_delete(ctx, session, group) {
            return Err(GroupError::Denied);
        }
        let (topic, partitions) = resolve(&ctx.meta, name, deleted.first().or(Some(&0)))?;
        if self.group(group).is_some_and(|group| group.may_be_subscribed(name)) {
            return Err(GroupError::Subscribed);
        }
        let call = Accepted {
            id,
            topic,
            partitions,
            ticket: self.begin_offset_deletion(group),
            is_from_member: false,
            partitions_seen: 0,
            question: None,
        };
        self.send_changes(ctx, session, group, call, deleted.into_iter().map(|at| (at, None)));
        Ok(())
    }

    fn send_changes(
        &mut self,
        ctx: &mut Context,
        session: &Session,
        group: &GroupName,
        call: Accepted,
        offsets: impl Iterator<Item = (u32, Option<CommittedOffset>)>,
    ) {
        self.commits.last_sequence += 1;
        let sequence = self.commits.last_sequence;
        let coordinator_epoch =
            self.epoch(group).expect("requests wait until their coordinator topic is open");
        let offsets = offsets.filter(|(partition, _)| *partition < call.partitions).collect();
        let changes = OffsetChanges {
            order: CommitOrder { coordinator_epoch, sequence },
            offsets,
            replaces: None,
            partitions_seen: call.partitions_seen,
            transaction: None,
        };
        // Without the topic, this is the oldest epoch, which overrides no reset.
        let reset_epoch = ctx.meta.resolve(call.topic).map(Live::reset_epoch).unwrap_or_default();
        let change = InFlight {
            coordinator: group.coordinator_topic(),
            epoch: coordinator_epoch,
            group: group.clone(),
            user: session.user.clone(),
            body: CommitBody { changes, reset_epoch },
            call,
            is_stored: false,
            may_repeat: true,
        };
        let question = change.call.question.clone();
        self.commits.in_flight.insert(sequence, change);
        let Some(question) = question else { return self.confirm_leadership(ctx, sequence) };
        let target = Target::Coordinator(question.producer);
        ctx.call_leader(
            target,
            Message::Transaction(question),
            Retry::Idempotent,
            KafkaGroupsCall::Confirm(sequence),
        );
    }

    pub(super) fn on_confirmed(&mut self, ctx: &mut Context, sequence: u64, result: CallResult) {
        let change = self.commits.in_flight.get_mut(&sequence).expect("a change ends once");
        let Question { producer, name, .. } = *change.call.question.clone().expect("it was asked");
        let answer = if let Ok((_, Message::TransactionReply(answer))) = result {
            answer
        } else {
            Answer::Unavailable
        };
        let error = match answer {
            Answer::Open { number, .. } => {
                let hold = OffsetsStep::Hold(change.user.clone());
                change.body.changes.transaction = Some((TransactionKey { producer, number }, hold));
                let target = Target::Topic(change.call.topic);
                let tag = KafkaGroupsCall::Commit(sequence);
                ctx.call_leader(target, change.message(), Retry::IfNotExecuted, tag);
                let group = change.group.clone();
                if Some(change.epoch) == self.epoch(&group) {
                    self.accept_commit(ctx, &group, &name);
                }
                return;
            }
            Answer::NotIncluded => transactions::Error::InvalidState,
            Answer::Fenced => transactions::Error::Fenced,
            Answer::UnknownProducer => transactions::Error::UnknownProducer,
            Answer::Denied => transactions::Error::Denied,
            _ => transactions::Error::Unavailable,
        };
        self.finish_change(ctx, sequence, Some(GroupError::Transaction(error)));
    }

    fn confirm_leadership(&mut self, ctx: &mut Context, sequence: u64) {
        let change = &self.commits.in_flight[&sequence];
        let needs = Freshness::Vnode(ctx.meta.vnode_for_name(&change.coordinator));
        if !self.commits.confirming.defer(ctx, change.call.id, needs, sequence) {
            self.finish_change(ctx, sequence, Some(GroupError::Unavailable));
        }
    }

    pub(crate) fn on_commit_barrier(&mut self, ctx: &mut Context, scope: Scope, confirmed: bool) {
        for (_, sequence, is_fresh) in self.commits.confirming.on_barrier(ctx, scope, confirmed) {
            let change = self.commits.in_flight.get(&sequence).expect("a change ends once");
            let still_coordinates = self.topics.get(&change.coordinator).is_some_and(|topic| {
                topic.epoch == Some(change.epoch) && topic.is_current(ctx, &change.coordinator)
            });
            if !is_fresh || !still_coordinates {
                self.finish_change(ctx, sequence, Some(GroupError::NotCoordinator));
            } else if !change.is_stored {
                let commit = change.message();
                let tag = KafkaGroupsCall::Commit(sequence);
                ctx.call_leader(Target::Topic(change.call.topic), commit, Retry::IfNotExecuted, tag);
            } else {
                self.finish_change(ctx, sequence, None);
            }
        }
    }

    pub(super) fn on_offsets_changed(&mut self, ctx: &mut Context, sequence: u64, result: CallResult) {
        let Ok((_, Message::OffsetCommitReply(reply))) = result else {
            return self.finish_change(ctx, sequence, Some(GroupError::Unavailable));
        };
        let change = self.commits.in_flight.get_mut(&sequence).expect("a change ends once");
        let is_commit = !change.body.changes.is_deletion();
        let error = match reply {
            CommitReply::Stored { .. } => {
                change.is_stored = true;
                return self.confirm_leadership(ctx, sequence);
            }
            CommitReply::NativeOffsets(mut native) if change.may_repeat => {
                native.retain(|partition, _| change.body.changes.offsets.contains_key(partition));
                assert!(change.body.changes.replaces.is_none(), "a change is repeated at most once");
                change.body.changes.replaces = Some(native);
                change.may_repeat = false;
                return self.confirm_leadership(ctx, sequence);
            }
            CommitReply::Refused(Refusal::NoSuchTopic) => GroupError::UnknownPartition,
            CommitReply::Refused(Refusal::TooManyGroups) => GroupError::Unavailable,
            CommitReply::Refused(Refusal::ShareGroup) => GroupError::WrongKind,
            CommitReply::Refused(Refusal::GroupActive) if is_commit => GroupError::UnknownMember,
            CommitReply::Refused(Refusal::GroupActive) => GroupError::Subscribed,
            // This includes a stale order or reset epoch. The client finds the coordinator again, and retries.
            _ => GroupError::Unavailable,
        };
        self.finish_change(ctx, sequence, Some(error));
    }

    fn finish_change(&mut self, ctx: &mut Context, sequence: u64, error: Option<GroupError>) {
        let change = self.commits.in_flight.remove(&sequence).expect("a change ends once");
        assert!(change.is_stored || error.is_some(), "only a stored change is acknowledged");
        let Accepted { id, topic, partitions, ticket, .. } = change.call;
        let changes = &change.body.changes;
        if error.is_none()
            && changes.transaction.is_none()
            && let Some(group) = self.groups.get_mut(&change.group)
        {
            group.starts.on_committed(&ctx.meta, topic, changes.offsets.keys());
        }
        ctx.reply(id, error.map_or(GroupReply::OffsetsChanged { partitions }, GroupReply::Failed));
        self.end_commit(ctx, &ticket);
    }

    /// Answers `Message::KafkaGroup`, without creating a coordinator topic for it.
    pub(crate) fn report(&self, ctx: &Context, name: &GroupName, topic: &TopicName) -> Message {
        let vnode = coordinator_vnode(&ctx.meta, name);
        let coordinator = name.coordinator_topic();
        let row =
            ctx.meta.vnode_state(vnode).coordinator(&coordinator).and_then(|(_, rows)| rows.group(name));
        let leads = leadership::leadership(ctx, &coordinator).is_some();
        Message::KafkaGroupReply(match self.group(name) {
            Some(group) if leads => {
                let described = describe(ctx, group, topic).to_bytes();
                match group.empty_since().filter(|_| forecasts_expiry(&ctx.meta)) {
                    Some(since) => KafkaGroupReply::EmptyGroup { group: described, since },
                    None => KafkaGroupReply::Group(described),
                }
            }
            None if leads && row.is_none() => KafkaGroupReply::NoSuchGroup,
            _ => KafkaGroupReply::NotCoordinator { hint: ctx.raft.leader_hint(&ctx.meta, vnode) },
        })
    }

    /// Deletes the groups that have been empty for the retention time. Their offsets can then expire.
    pub(super) fn expire_groups(&mut self, ctx: &mut Context) {
        let rest = |bounds| self.groups.range::<GroupName, _>(bounds).map(|(name, _)| name.clone());
        let (names, is_done) = self.commits.expiry.next_keys(EXPIRY_CHECKS_PER_STEP, rest);
        for name in names {
            let empty_since =
                self.group(&name).filter(|group| !group.is_deleting).and_then(Group::empty_since);
            if empty_since.is_some_and(|since| has_expired(ctx, since)) {
                // It fails, and the group stays, if a member is joining or its offsets are being changed.
                _ = self.delete(ctx, &name, None);
            }
        }
        ctx.rt.after(if is_done { expiry_interval(ctx) } else { STEP_PAUSE }, KafkaGroupsTimer::Expiry);
    }
}

/// The topic's id and partition count, if it has the `lowest` partition of a request.
fn resolve(meta: &Catalog, name: &TopicName, lowest: Option<&u32>) -> Result<(TopicId, u32), GroupError> {
    let topic = meta.resolve_for_kafka(name).ok().map(|topic| (topic.id(), topic.partition_count() as u32));
    topic.filter(|(_, count)| lowest.is_some_and(|lowest| lowest < count)).ok_or(GroupError::UnknownPartition)
}

fn describe(ctx: &Context, group: &Group, topic: &TopicName) -> KafkaGroup {
    let description = group.describe();
    let members =
        description.members.into_iter().filter(|_| group.is_subscribed(topic)).map(|member| KafkaMember {
            id: member.id.to_string(),
            instance_id: member.instance.as_deref().map(str::to_owned),
            client_id: member.client.id.to_string(),
            host: member.client.host.to_string(),
            user: member.client.user.to_string(),
            partitions: member
                .partitions
                .into_iter()
                .filter(|(name, _)| name == topic)
                .flat_map(|(_, partitions)| partitions)
                .collect(),
            ranges: Default::default(),
            idle_ms: member.heard_at.map_or(0, |at| ctx.rt.now.since(at).as_millis() as u64),
        });
    KafkaGroup {
        state: description.state.name().to_owned(),
        protocol: group.machine.kind().to_owned(),
        assignor: description.protocol.to_string(),
        generation: description.generation.try_into().unwrap_or(0),
        members: members.collect(),
    }
}
