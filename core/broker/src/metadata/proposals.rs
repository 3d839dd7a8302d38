//! Proposes commands. One whose topic is migrating waits until the new owner accepts writes.
//!
//! Invariants:
//! - Each proposal completes exactly once, with its tag. A failure is reported, never dropped.
//! - A result is reported only after its entry is durable on a quorum and applied locally.
//! - A redirected command is eventually applied, or fails with `Migrating` at its deadline.
//! - A topic's position commits are proposed in arrival order, including those that arrive while others are
//!   redirected. Those that arrive while a commit entry is in flight are batched into the next entry.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use metadata::cluster;
use metadata::vnode::{Command, Commit, Footprint, Refusal, Reply, SpanPosition};
use peer::Message;
use peer::message::ProposeReply;
use raft::{ProposalId, Role};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, RaftIndex, Term, VnodeId, limits};

use super::admission::Admission;
use super::barriers::Barriers;
use super::catalog::Catalog;
use super::follower::Follower;
use super::forwarding::{ProposalForwarder, ProposalKey};
use super::leader_calls::LeaderCalls;
use super::origin::Origin;
use super::raft_groups::{Env, incarnation_of};
use super::redirect::{
    is_in_transit, is_misrouted, misrouted_command, owner_of, writable_vnode_for_command,
    writable_vnode_for_topic,
};
use super::skipped_proposals::{Outcome, infer_result};
use super::summaries::Summaries;
use super::{CLUSTER, FIRST_VNODE};
use crate::api::config::Config;
use crate::api::event::RequestId;
use crate::runtime::{CallError, CallResult, Completion, ProposalError, ProposalFailure, Runtime, tags};

/// Maximum number of position commits batched into one entry.
const COMMITS_PER_ENTRY_MAX: usize = 1024;
/// Keeps an entry of large commits at a few megabytes.
const POSITIONS_PER_ENTRY_MAX: usize = 131_072;
/// How long a request waits for a migrating topic. A migration normally takes a few round trips.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(10);
const TIMED_OUT: ProposalError<Refusal> = ProposalError::Refused(Refusal::Migrating);

#[derive(Debug)]
pub(crate) struct Proposals {
    node: NodeId,
    /// Tells this process's proposals from those of the node's earlier processes.
    incarnation: u64,
    next_proposal: u64,
    pending: SortedMap<ProposalKey, Pending>,
    forwarder: ProposalForwarder,
    redirects: Redirects,
    admission: Admission,
    /// Position commits for the next commit entry of each vnode.
    commits: SortedMap<VnodeId, VecDeque<QueuedCommit>>,
    /// The vnodes with a commit entry in flight.
    committing: SortedSet<VnodeId>,
}

/// A proposal that waits for its outcome. A deadline is set once a topic migration has redirected it.
#[derive(Debug)]
pub(super) enum Pending {
    Cluster(tags::ClusterProposal),
    /// A command for one particular vnode.
    Pinned(tags::Proposal),
    /// A command that follows its topic.
    Routed(tags::Proposal, Option<Instant>),
    Commits(Vec<(RequestId, Option<Instant>)>),
}

/// One request's position commit, with its deadline if it has been redirected.
type QueuedCommit = (RequestId, Commit, Option<Instant>);

/// Commands waiting for a migration to finish. Bounded by the number of in-flight requests and ranges.
#[derive(Debug, Default)]
struct Redirects {
    commands: VecDeque<Redirect>,
    commits: VecDeque<(RequestId, Commit, Instant)>,
}

#[derive(Debug)]
struct Redirect {
    command: Command,
    tag: tags::Proposal,
    deadline: Instant,
}

impl Proposals {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            node: config.node,
            incarnation: incarnation_of(config),
            next_proposal: 0,
            pending: SortedMap::new(),
            forwarder: ProposalForwarder::default(),
            redirects: Redirects::default(),
            admission: Admission::default(),
            commits: SortedMap::new(),
            committing: SortedSet::new(),
        }
    }

    /// Proposes to the vnode of the command's topic, and follows the topic if it migrates. An unknown topic
    /// goes to the first vnode, since any vnode will refuse it.
    pub(crate) fn propose(
        &mut self,
        env: &mut Env<'_>,
        summaries: &Summaries,
        command: &Command,
        tag: impl Into<tags::Proposal>,
    ) {
        let scope = command.scope();
        if scope.routed_topic().is_some_and(|topic| is_in_transit(env.meta, topic)) {
            self.redirect(env.rt, command.clone(), tag.into(), None);
        } else {
            let vnode = owner_of(env.meta, &scope);
            let vnode = vnode.unwrap_or(FIRST_VNODE);
            let entry = self.encode_next(env, summaries, vnode, command);
            self.submit(env, vnode, None, &entry, Pending::Routed(tag.into(), None));
        }
        env.rt.wake_metadata();
    }

    pub(crate) fn propose_to(
        &mut self,
        env: &mut Env<'_>,
        vnode: VnodeId,
        command: &Command,
        tag: impl Into<tags::Proposal>,
    ) {
        self.submit(env, vnode, None, &command.encode(), Pending::Pinned(tag.into()));
        env.rt.wake_metadata();
    }

    /// Proposes a command that takes effect only within this node's current term as the leader of the topic's
    /// vnode. It is not redirected, because the leader of another vnode makes its own decisions.
    pub(crate) fn propose_as_leader(
        &mut self,
        env: &mut Env<'_>,
        summaries: &Summaries,
        command: &Command,
        tag: impl Into<tags::Proposal>,
    ) {
        let vnode = owner_of(env.meta, &command.scope());
        match vnode.and_then(|vnode| Some((vnode, env.raft.leader_term(vnode)?))) {
            Some((vnode, term)) => {
                let entry = self.encode_next(env, summaries, vnode, command);
                self.submit(env, vnode, Some(term), &entry, Pending::Pinned(tag.into()))
            }
            None => fail(env.rt, tag.into(), ProposalError::Lost(ProposalFailure::NotCommitted)),
        }
        env.rt.wake_metadata();
    }

    pub(crate) fn propose_cluster(
        &mut self,
        env: &mut Env<'_>,
        command: &cluster::Command,
        tag: impl Into<tags::ClusterProposal>,
    ) {
        self.submit(env, CLUSTER, None, &command.encode(), Pending::Cluster(tag.into()));
        env.rt.wake_metadata();
    }

    /// Proposes arbitrary bytes, optionally as the leader in a term that may be stale, and ignores the
    /// result.
    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn propose_bytes(
        &mut self,
        env: &mut Env<'_>,
        group: VnodeId,
        term: Option<Term>,
        command: &[u8],
    ) {
        let pending = match group {
            CLUSTER => Pending::Cluster(tags::ClusterProposal::Ignore),
            _ => Pending::Pinned(tags::Proposal::Ignore),
        };
        self.submit(env, group, term, command, pending);
        env.rt.wake_metadata();
    }

    /// The topics and ranges that this node's proposals in flight will add.
    pub(crate) fn expected_growth(&self) -> Footprint {
        self.admission.expected(|key| self.pending.contains_key(key))
    }

    /// Encodes the command of the next proposal, with its ceiling if it needs one.
    fn encode_next(
        &mut self,
        env: &Env<'_>,
        summaries: &Summaries,
        vnode: VnodeId,
        command: &Command,
    ) -> Bytes {
        let is_in_flight = |key: &ProposalKey| self.pending.contains_key(key);
        self.admission.encode(env, summaries, (vnode, self.next_proposal), command, is_in_flight)
    }

    fn submit(
        &mut self,
        env: &mut Env<'_>,
        group: VnodeId,
        leader_term: Option<Term>,
        command: &[u8],
        pending: Pending,
    ) {
        let number = self.next_proposal;
        self.next_proposal += 1;
        self.pending.insert((group, number), pending);
        let origin = Origin { node: self.node, incarnation: self.incarnation, number, leader_term };
        self.append_or_forward(env, group, number, origin.encode_entry(command));
    }

    /// Proposes to the local replica, or queues the proposal for forwarding to the leader.
    fn append_or_forward(&mut self, env: &mut Env<'_>, group: VnodeId, number: u64, entry: Bytes) {
        if env.raft.only_votes() {
            return self.on_proposal_lost(env.rt, (group, number), ProposalFailure::NotCommitted);
        }
        let handles_locally = |group: &raft::Group| {
            matches!(group.role(), Role::Leader | Role::Stopped) && !group.is_transferring_leadership()
        };
        let alone = env.raft.connected_peers().is_empty() && env.raft.host.has_replica(group);
        if alone || env.raft.group(group).is_some_and(handles_locally) {
            return env.raft.host.propose(group, ProposalId(number), entry);
        }
        if entry.len() > limits::RAFT_COMMAND_BYTES_MAX {
            return self.on_proposal_lost(env.rt, (group, number), ProposalFailure::NotCommitted);
        }
        self.forwarder.enqueue((group, number), entry);
    }

    pub(super) fn send_forwarded(&mut self, env: &mut Env<'_>, calls: &mut LeaderCalls) {
        self.forwarder.send_queued(env, calls);
    }

    /// Handles the outcome of the call for a forwarded proposal.
    pub(super) fn on_propose_reply(
        &mut self,
        env: &mut Env<'_>,
        follower: &mut Follower,
        key @ (group, _): ProposalKey,
        result: CallResult,
    ) {
        let failure = match result {
            Ok((node, Message::ProposeReply(ProposeReply::Applied { index, reply }))) => {
                self.forwarder.on_committed(key, index, reply);
                return self.await_entry(env, follower, key, index, node);
            }
            Err(CallError::NoLeader) if env.meta.is_removed(group) => {
                return self.redirect_from_removed_vnode(env.rt, key);
            }
            Ok((_, Message::ProposeReply(ProposeReply::Refused(_))))
            | Err(CallError::NoLeader | CallError::Overloaded) => ProposalFailure::NotCommitted,
            Ok(_) | Err(CallError::Unknown) => ProposalFailure::Unknown,
        };
        self.on_proposal_lost(env.rt, key, failure);
    }

    fn await_entry(
        &mut self,
        env: &mut Env<'_>,
        follower: &mut Follower,
        key @ (group, _): ProposalKey,
        index: RaftIndex,
        node: NodeId,
    ) {
        if node != self.node {
            // The proposal completes only when its entry is applied locally. The observed peer may be
            // lagging, so poll the leader.
            if env.meta.is_partial(group) {
                self.on_applied_elsewhere(env, follower, key, index, node);
            } else if env.raft.is_observed(env.meta, group) && env.raft.applied_index(env.meta, group) < index
            {
                follower.observer.switch_source(group, node);
                // The state may become partial before the entry arrives.
                follower.catch_up(env.rt, env.meta, group, index, node, false);
            }
            self.resolve_skipped_proposals(env.rt, env.meta, group);
        }
    }

    /// Handles the leader's report that it applied a proposal to a vnode whose local state is partial.
    fn on_applied_elsewhere(
        &mut self,
        env: &mut Env<'_>,
        follower: &mut Follower,
        key: ProposalKey,
        index: RaftIndex,
        leader: NodeId,
    ) {
        match (self.forwarder.outcome(key), self.pending.get(&key)) {
            // Accepted commits change nothing in the view, so they need not wait for it.
            (Some(Outcome::PositionsCommitted(refusals)), Some(Pending::Commits(ids)))
                if refusals.len() == ids.len() && refusals.iter().all(Option::is_none) =>
            {
                self.forwarder.take(key);
                let pending = self.pending.remove(&key).expect("matched above");
                let reply = Reply::PositionsCommitted(vec![Ok(()); refusals.len()]);
                self.complete(env.rt, env.meta, key.0, pending, &Bytes::new(), reply);
            }
            (outcome, _) => follower.catch_up(env.rt, env.meta, key.0, index, leader, outcome.is_none()),
        }
    }

    /// Called after installing a snapshot, and when a leader reports the index of a forwarded proposal.
    pub(super) fn resolve_skipped_proposals(&mut self, rt: &mut Runtime, meta: &Catalog, group: VnodeId) {
        for (key, entry) in self.forwarder.committed_through(group, meta.last_command(group)) {
            let inferred = (group != CLUSTER)
                .then(|| infer_result(meta.vnode_state(group), self.forwarder.outcome(key), &entry))
                .flatten();
            match inferred.and_then(|inferred| Some((self.pending.remove(&key)?, inferred))) {
                Some((proposal, (command, reply))) => {
                    self.forwarder.take(key);
                    self.complete(rt, meta, group, proposal, &command, reply);
                }
                None => self.on_proposal_lost(rt, key, ProposalFailure::Unknown),
            }
        }
    }

    /// Whether this process proposed the entry.
    pub(super) fn is_own(&self, origin: Origin) -> bool {
        origin.node == self.node && origin.incarnation == self.incarnation
    }

    /// Takes the proposal that an applied entry came from, if this process made it and still waits for it.
    pub(super) fn take_pending(&mut self, group: VnodeId, origin: Option<Origin>) -> Option<Pending> {
        let origin = origin.filter(|origin| self.is_own(*origin))?;
        self.forwarder.take((group, origin.number));
        self.pending.remove(&(group, origin.number))
    }

    /// Completes a local proposal to a vnode, or redirects it if it reached the wrong one.
    pub(super) fn complete(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        vnode: VnodeId,
        pending: Pending,
        command: &Bytes,
        reply: Reply,
    ) {
        match (pending, reply) {
            (Pending::Commits(ids), Reply::PositionsCommitted(results)) => {
                self.on_commits_applied(rt, meta, vnode, ids, command, results);
            }
            (Pending::Commits(ids), Reply::Refused(refusal)) => {
                self.fail_commits(rt, vnode, ids, ProposalError::Refused(refusal));
            }
            (Pending::Routed(tag, deadline), Reply::Refused(refusal)) => {
                match misrouted_command(meta, vnode, command, refusal) {
                    Some(command) => self.redirect(rt, command, tag, deadline),
                    None => fail(rt, tag, ProposalError::Refused(refusal)),
                }
            }
            (Pending::Pinned(tag), Reply::Refused(refusal)) => fail(rt, tag, ProposalError::Refused(refusal)),
            (Pending::Pinned(tag) | Pending::Routed(tag, _), reply) => {
                rt.report_metadata(Completion::Proposal(tag, Ok(reply)));
            }
            (pending, reply) => unreachable!("unexpected reply to {pending:?}: {reply:?}"),
        }
    }

    pub(super) fn on_proposal_lost(
        &mut self,
        rt: &mut Runtime,
        key: (VnodeId, u64),
        failure: ProposalFailure,
    ) {
        self.forwarder.take(key);
        match self.pending.remove(&key) {
            Some(Pending::Cluster(tag)) => {
                rt.report_metadata(Completion::ClusterProposal(tag, Err(ProposalError::Lost(failure))));
            }
            Some(Pending::Pinned(tag) | Pending::Routed(tag, _)) => {
                fail(rt, tag, ProposalError::Lost(failure))
            }
            Some(Pending::Commits(ids)) => self.fail_commits(rt, key.0, ids, ProposalError::Lost(failure)),
            None => {}
        }
    }

    pub(super) fn needs_ticks(&self) -> bool {
        !(self.forwarder.is_empty()
            && self.redirects.commands.is_empty()
            && self.redirects.commits.is_empty())
    }

    /// Times out overdue proposals, and retries redirected ones.
    pub(super) fn tick(
        &mut self,
        env: &mut Env<'_>,
        calls: &mut LeaderCalls,
        barriers: &mut Barriers,
        summaries: &Summaries,
    ) {
        for (key, error) in self.forwarder.overdue(env.rt.now, calls) {
            barriers.probe_quorum(env.rt, env.meta, env.raft, key.0);
            self.on_proposal_lost(env.rt, key, error);
        }
        for key in self.forwarder.stranded(|group| env.meta.is_removed(group) && !env.raft.hosts_group(group))
        {
            self.on_proposal_lost(env.rt, key, ProposalFailure::Unknown);
        }
        self.retry_redirects(env, summaries);
    }
}

/// Position commits.
impl Proposals {
    /// Queues a consumer group's commit after the earlier ones for the same topic.
    pub(crate) fn commit_positions(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        id: RequestId,
        commit: Commit,
    ) {
        let has_earlier = self.redirects.commits.iter().any(|(_, other, _)| other.topic == commit.topic);
        if has_earlier || is_in_transit(meta, commit.topic) {
            self.redirect_commit(rt, id, commit, None);
        } else {
            self.queue_commit(meta, (id, commit, None));
        }
        rt.wake_metadata();
    }

    fn queue_commit(&mut self, meta: &Catalog, waiting: QueuedCommit) {
        let vnode = meta.owner_of(waiting.1.topic).unwrap_or(FIRST_VNODE);
        self.commits.entry(vnode).or_default().push_back(waiting);
    }

    /// Proposes one batch of queued position commits. Returns `false` if no batch is ready.
    pub(super) fn propose_commits(&mut self, env: &mut Env<'_>) -> bool {
        self.commits.retain(|_, queue| !queue.is_empty());
        let ready = self.commits.iter_mut().find(|(vnode, _)| !self.committing.contains(vnode));
        let Some((&vnode, queue)) = ready else { return false };
        self.committing.insert(vnode);
        let mut positions = 0;
        let fitting = queue.iter().take(COMMITS_PER_ENTRY_MAX).take_while(|(_, commit, _)| {
            positions += commit.positions.len() + commit.group.len() / size_of::<SpanPosition>();
            positions +=
                commit.kafka.as_ref().map_or(0, |changes| changes.bytes() / size_of::<SpanPosition>());
            positions <= POSITIONS_PER_ENTRY_MAX
        });
        let count = fitting.count().max(1);
        let (ids, commits): (_, Vec<Commit>) =
            queue.drain(..count).map(|(id, commit, deadline)| ((id, deadline), commit)).unzip();
        let command = Command::CommitPositions { commits };
        self.submit(env, vnode, None, &command.encode(), Pending::Commits(ids));
        true
    }

    /// Completes each commit of an applied batch, and redirects those that reached the wrong vnode.
    fn on_commits_applied(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        group: VnodeId,
        waiting: Vec<(RequestId, Option<Instant>)>,
        command: &Bytes,
        results: Vec<Result<(), Refusal>>,
    ) {
        let refused = results.iter().any(Result::is_err);
        let decoded = if refused { Command::read(command) } else { None };
        let commits =
            if let Some(Command::CommitPositions { commits }) = decoded { commits } else { Vec::new() };
        let mut commits = commits.into_iter();
        for ((id, deadline), result) in waiting.into_iter().zip(results) {
            match (result, commits.next()) {
                (Err(refusal), Some(commit)) if is_misrouted(meta, group, Some(commit.topic), refusal) => {
                    self.redirect_commit(rt, id, commit, deadline);
                }
                (result, _) => {
                    rt.report_metadata(Completion::Commit(id, result.map_err(ProposalError::Refused)))
                }
            }
        }
        self.committing.remove(&group);
    }

    /// Fails a batch of commits and those queued behind it, which would fail too.
    fn fail_commits(
        &mut self,
        rt: &mut Runtime,
        vnode: VnodeId,
        ids: Vec<(RequestId, Option<Instant>)>,
        error: ProposalError<Refusal>,
    ) {
        ids.into_iter().for_each(|(id, _)| rt.report_metadata(Completion::Commit(id, Err(error))));
        self.committing.remove(&vnode);
        let unsent = Err(ProposalError::Lost(ProposalFailure::NotCommitted));
        for (id, ..) in self.commits.remove(&vnode).unwrap_or_default() {
            rt.report_metadata(Completion::Commit(id, unsent));
        }
    }
}

/// Redirects.
impl Proposals {
    /// Queues a command until its topic's vnode accepts writes.
    fn redirect(&mut self, rt: &Runtime, command: Command, tag: tags::Proposal, deadline: Option<Instant>) {
        let deadline = deadline.unwrap_or(rt.now.plus(MIGRATION_TIMEOUT));
        self.redirects.commands.push_back(Redirect { command, tag, deadline });
    }

    /// Queues a position commit until its topic's vnode accepts writes.
    fn redirect_commit(&mut self, rt: &Runtime, id: RequestId, commit: Commit, deadline: Option<Instant>) {
        let deadline = deadline.unwrap_or(rt.now.plus(MIGRATION_TIMEOUT));
        self.redirects.commits.push_back((id, commit, deadline));
    }

    /// Handles an unsent proposal whose vnode has left the ring. A single-topic command is redirected to the
    /// topic's new owner. Leader-only commands fail, as do position commits, which later commits may have
    /// overtaken.
    fn redirect_from_removed_vnode(&mut self, rt: &mut Runtime, key: ProposalKey) {
        let entry = self.forwarder.take(key).and_then(|entry| Origin::decode_entry(&entry).ok());
        match (self.pending.remove(&key), entry.and_then(|(_, bytes)| Command::read(&bytes))) {
            (Some(Pending::Routed(tag, deadline)), Some(command)) => {
                self.redirect(rt, command, tag, deadline)
            }
            (pending, _) => {
                self.pending.extend(pending.map(|pending| (key, pending)));
                self.on_proposal_lost(rt, key, ProposalFailure::NotCommitted);
            }
        }
    }

    pub(super) fn on_vnode_dropped(&mut self, rt: &Runtime, vnode: VnodeId) {
        self.committing.remove(&vnode);
        for (id, commit, deadline) in self.commits.remove(&vnode).unwrap_or_default() {
            self.redirect_commit(rt, id, commit, deadline);
        }
    }

    /// Proposes the commands whose vnode is now writable, and fails those past their deadline.
    fn retry_redirects(&mut self, env: &mut Env<'_>, summaries: &Summaries) {
        for redirect in std::mem::take(&mut self.redirects.commands) {
            let Redirect { command, tag, deadline } = redirect;
            match writable_vnode_for_command(env.meta, &command) {
                Some(vnode) => {
                    let entry = self.encode_next(env, summaries, vnode, &command);
                    self.submit(env, vnode, None, &entry, Pending::Routed(tag, Some(deadline)))
                }
                None if deadline <= env.rt.now => fail(env.rt, tag, TIMED_OUT),
                None => self.redirects.commands.push_back(Redirect { command, tag, deadline }),
            }
        }
        let mut blocked_topics = Vec::new();
        for (id, commit, deadline) in std::mem::take(&mut self.redirects.commits) {
            let is_writable = !blocked_topics.contains(&commit.topic)
                && writable_vnode_for_topic(env.meta, commit.topic).is_some();
            if is_writable {
                self.queue_commit(env.meta, (id, commit, Some(deadline)));
            } else if deadline <= env.rt.now {
                env.rt.report_metadata(Completion::Commit(id, Err(TIMED_OUT)));
            } else {
                blocked_topics.push(commit.topic);
                self.redirects.commits.push_back((id, commit, deadline));
            }
        }
    }
}

fn fail(rt: &mut Runtime, tag: tags::Proposal, error: ProposalError<Refusal>) {
    rt.report_metadata(Completion::Proposal(tag, Err(error)));
}
