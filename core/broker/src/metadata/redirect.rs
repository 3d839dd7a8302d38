//! Redirects commands that reached the wrong vnode during a topic migration.
//!
//! A command waits until the topic's new owner accepts writes and is then proposed there. A refused command
//! changed nothing, so retrying it is safe. Commands with an unknown outcome are never redirected.
//!
//! Invariants:
//! - Every command is eventually applied, or fails with `Migrating` at its deadline.
//! - A topic's position commits are proposed in arrival order, including those that arrive while others are
//!   waiting.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use metadata::vnode::{Command, Commit, Ownership, Refusal, Vnode};
use types::{Instant, TopicId, TopicName, VnodeId};

use super::forwarding::ProposalKey;
use super::origin::Origin;
use super::proposals::Pending;
use super::routing::token_of;
use super::{FIRST_VNODE, Metadata};
use crate::api::event::RequestId;
use crate::runtime::{Completion, ProposalError, ProposalFailure, tags};

/// How long a request waits for a migrating topic. A migration normally takes a few round trips.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(10);
const TIMED_OUT: ProposalError<Refusal> = ProposalError::Refused(Refusal::Migrating);

#[derive(Debug)]
struct Redirect {
    command: Command,
    tag: tags::Proposal,
    deadline: Instant,
}

/// One request's position commit, with its deadline if it has been redirected.
pub(super) type QueuedCommit = (RequestId, Commit, Option<Instant>);

/// Commands waiting for a migration to finish. Bounded by the number of in-flight requests and ranges.
#[derive(Debug, Default)]
pub(super) struct Redirects {
    commands: VecDeque<Redirect>,
    commits: VecDeque<(RequestId, Commit, Instant)>,
}

impl Redirects {
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.commits.is_empty()
    }
}

impl Metadata {
    /// Returns the decoded command if `group` refused it because another vnode owns, or will own, its topic.
    pub(super) fn misrouted_command(
        &self,
        group: VnodeId,
        command: &Bytes,
        refusal: Refusal,
    ) -> Option<Command> {
        let command = Command::read(command)?;
        self.is_misrouted(group, topic_of(&command), refusal).then_some(command)
    }

    /// A "no such topic" refusal also counts, if the topic is known to have migrated away from `group`.
    fn is_misrouted(&self, group: VnodeId, topic: Option<TopicId>, refusal: Refusal) -> bool {
        if matches!(refusal, Refusal::NotOwner | Refusal::Migrating) {
            return true;
        }
        let is_unknown =
            matches!(refusal, Refusal::NoSuchTopic | Refusal::NoSuchRange | Refusal::NoSuchSegment);
        let is_known = |topic: TopicId| self.state_for(topic).topic(topic).is_some();
        is_unknown && topic.is_some_and(|topic| is_known(topic) && self.owner_of(topic) != Some(group))
    }

    /// Whether the topic exists but is currently in no vnode's local state.
    pub(super) fn is_in_transit(&self, topic: TopicId) -> bool {
        self.owner_of(topic).is_none() && self.state_for(topic).topic(topic).is_some()
    }

    /// Queues a command until its topic's vnode accepts writes.
    pub(super) fn redirect(&mut self, command: Command, tag: tags::Proposal, deadline: Option<Instant>) {
        let deadline = deadline.unwrap_or(self.now.plus(MIGRATION_TIMEOUT));
        self.redirects.commands.push_back(Redirect { command, tag, deadline });
    }

    /// Handles an unsent proposal whose vnode has left the ring. A single-topic command is redirected to the
    /// topic's new owner. Leader-only commands fail, as do position commits, which later commits may have
    /// overtaken.
    pub(super) fn redirect_from_removed_vnode(&mut self, key: ProposalKey) {
        let entry = self.forwarder.take(key).and_then(|entry| Origin::decode_entry(&entry).ok());
        match (self.pending.remove(&key), entry.and_then(|(_, bytes)| Command::read(&bytes))) {
            (Some(Pending::Routed(tag, deadline)), Some(command)) => self.redirect(command, tag, deadline),
            (pending, _) => {
                self.pending.extend(pending.map(|pending| (key, pending)));
                self.on_proposal_lost(key, ProposalFailure::NotCommitted);
            }
        }
    }

    /// Queues a position commit until its topic's vnode accepts writes.
    pub(super) fn redirect_commit(&mut self, id: RequestId, commit: Commit, deadline: Option<Instant>) {
        let deadline = deadline.unwrap_or(self.now.plus(MIGRATION_TIMEOUT));
        self.redirects.commits.push_back((id, commit, deadline));
    }

    /// Queues a position commit after any earlier ones for the same topic.
    pub(super) fn commit(&mut self, id: RequestId, commit: Commit) {
        let has_earlier = self.redirects.commits.iter().any(|(_, other, _)| other.topic == commit.topic);
        if has_earlier || self.is_in_transit(commit.topic) {
            return self.redirect_commit(id, commit, None);
        }
        self.queue_commit((id, commit, None));
    }

    fn queue_commit(&mut self, waiting: QueuedCommit) {
        let vnode = self.owner_of(waiting.1.topic).unwrap_or(FIRST_VNODE);
        self.shards.entry(vnode).or_default().commits.push_back(waiting);
        self.committing.insert(vnode);
    }

    /// Completes each commit of an applied batch, and redirects those that reached the wrong vnode.
    pub(super) fn on_commits_applied(
        &mut self,
        group: VnodeId,
        waiting: Vec<(RequestId, Option<Instant>)>,
        command: &Bytes,
        results: Vec<Result<(), Refusal>>,
    ) {
        let refused = results.iter().any(Result::is_err);
        let decoded = if refused { Command::read(command) } else { None };
        let commits =
            if let Some(Command::CommitPositions { commits } | Command::CommitWithEpochs { commits }) =
                decoded
            {
                commits
            } else {
                Vec::new()
            };
        let mut commits = commits.into_iter();
        for ((id, deadline), result) in waiting.into_iter().zip(results) {
            match (result, commits.next()) {
                (Err(refusal), Some(commit)) if self.is_misrouted(group, Some(commit.topic), refusal) => {
                    self.redirect_commit(id, commit, deadline);
                }
                (result, _) => {
                    self.completions.push(Completion::Commit(id, result.map_err(ProposalError::Refused)))
                }
            }
        }
        self.shards.entry(group).or_default().commit_in_flight = false;
    }

    /// Proposes the commands whose vnode is now writable, and fails those past their deadline.
    pub(super) fn retry_redirects(&mut self) {
        for redirect in std::mem::take(&mut self.redirects.commands) {
            let Redirect { command, tag, deadline } = redirect;
            match self.writable_vnode_for_command(&command) {
                Some(vnode) => {
                    self.submit(vnode, None, &command.encode(), Pending::Routed(tag, Some(deadline)))
                }
                None if deadline <= self.now => self.fail(tag, TIMED_OUT),
                None => self.redirects.commands.push_back(Redirect { command, tag, deadline }),
            }
        }
        let mut blocked_topics = Vec::new();
        for (id, commit, deadline) in std::mem::take(&mut self.redirects.commits) {
            let is_writable = !blocked_topics.contains(&commit.topic)
                && self.writable_vnode_for_topic(commit.topic).is_some();
            if is_writable {
                self.queue_commit((id, commit, Some(deadline)));
            } else if deadline <= self.now {
                self.completions.push(Completion::Commit(id, Err(TIMED_OUT)));
            } else {
                blocked_topics.push(commit.topic);
                self.redirects.commits.push_back((id, commit, deadline));
            }
        }
    }

    /// The vnode that accepts `command` according to the local metadata, or `None` during a migration.
    fn writable_vnode_for_command(&self, command: &Command) -> Option<VnodeId> {
        match name_of(command) {
            Some(name) => Some(self.vnode_for_name(&name)).filter(|owner| self.accepts_name(*owner, &name)),
            None => self.writable_vnode_for_topic(topic_of(command)?),
        }
    }

    /// The vnode that accepts commands for `topic`. An unknown topic maps to the first vnode, since any vnode
    /// will refuse it.
    fn writable_vnode_for_topic(&self, topic: TopicId) -> Option<VnodeId> {
        let state = self.state_for(topic);
        let Some(row) = state.topic(topic) else { return Some(FIRST_VNODE) };
        let owner = self.owner_of(topic)?;
        (self.accepts_name(owner, &row.name) && state.migration_of(topic).is_none()).then_some(owner)
    }

    fn accepts_name(&self, vnode: VnodeId, name: &TopicName) -> bool {
        let state: &Vnode = self.vnode_state(vnode);
        state.ownership() == Ownership::All || self.covers(vnode, token_of(name))
    }
}

/// The id of the one topic that `command` targets, if it has one.
pub(super) fn topic_of(command: &Command) -> Option<TopicId> {
    match command {
        Command::SealTopic { topic }
        | Command::BeginDeletion { topic }
        | Command::DeleteTopic { topic }
        | Command::RemoveRanges { topic, .. }
        | Command::AlterTopic { topic, .. }
        | Command::BindTopicPolicy { topic, .. } => Some(*topic),
        Command::SplitRange { range }
        | Command::MergeRanges { a: range, .. }
        | Command::SplitByLoad { range }
        | Command::MergeByLoad { a: range, .. } => Some(range.topic),
        Command::RegisterSegment(register) => Some(register.segment.range.topic),
        Command::PrepareSegment(prepare) => Some(prepare.segment.range.topic),
        Command::SealSegment(seal) => Some(seal.segment.range.topic),
        Command::SetSegmentReplicas(set) => Some(set.segment.range.topic),
        Command::DeleteSegment { segment } | Command::ExpireSegment { segment, .. } => {
            Some(segment.range.topic)
        }
        Command::ResetGroup(to) => Some(to.topic),
        Command::ExpireGroup(expire) => Some(expire.topic),
        Command::CreateTopic(_)
        | Command::CreateTopicWith { .. }
        | Command::PoliciesChanged
        | Command::CommitPositions { .. }
        | Command::CommitWithEpochs { .. }
        | Command::BeginMigration(_)
        | Command::EndMigration(_)
        | Command::ExtractTopic(_)
        | Command::RestoreTopic(_)
        | Command::InsertTopic { .. }
        | Command::SetOwnership(_)
        | Command::Upgrade { .. } => None,
    }
}

/// The name of the topic that `command` creates, if any.
pub(super) fn name_of(command: &Command) -> Option<TopicName> {
    match command {
        Command::CreateTopic(create) | Command::CreateTopicWith { create, .. } => {
            TopicName::new(&create.name).ok()
        }
        Command::RestoreTopic(export) => Some(export.topic().1.name.clone()),
        _ => None,
    }
}
