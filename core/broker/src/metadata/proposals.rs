//! Proposes commands. Each proposal completes exactly once, with its tag, after this node has applied its
//! entry or has given up on it.

use metadata::cluster;
use metadata::machine::Version;
use metadata::vnode::{Command, Commit, Refusal};
use raft::ProposalId;
use types::{Instant, NodeId, ResetEpoch, Term, VnodeId};

use super::origin::Origin;
use super::redirect::{name_of, topic_of};
use super::{CLUSTER, FIRST_VNODE, Metadata};
use crate::api::event::RequestId;
use crate::runtime::{Completion, ProposalError, ProposalFailure, Runtime, tags};

/// Proposal id for membership changes. Callers poll the group's membership instead of waiting for a result.
const UNTRACKED_PROPOSAL: ProposalId = ProposalId((1 << 63) - 1);
/// Maximum number of position commits batched into one entry.
const COMMITS_PER_ENTRY_MAX: usize = 1024;
/// Keeps an entry of large commits at a few megabytes.
const POSITIONS_PER_ENTRY_MAX: usize = 131_072;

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

impl Metadata {
    /// Proposes to the vnode of the command's topic, and follows the topic if it migrates. An unknown topic
    /// goes to the first vnode, since any vnode will refuse it.
    pub(crate) fn propose(&mut self, rt: &mut Runtime, command: &Command, tag: impl Into<tags::Proposal>) {
        let topic = topic_of(command);
        if topic.is_some_and(|topic| self.is_in_transit(topic)) {
            self.redirect(command.clone(), tag.into(), None);
        } else {
            let vnode =
                name_of(command).map(|name| self.vnode_for_name(&name)).or_else(|| self.owner_of(topic?));
            self.submit(
                vnode.unwrap_or(FIRST_VNODE),
                None,
                &command.encode(),
                Pending::Routed(tag.into(), None),
            );
        }
        self.drain(rt);
    }

    pub(crate) fn propose_to(
        &mut self,
        rt: &mut Runtime,
        vnode: VnodeId,
        command: &Command,
        tag: impl Into<tags::Proposal>,
    ) {
        self.submit(vnode, None, &command.encode(), Pending::Pinned(tag.into()));
        self.drain(rt);
    }

    /// Proposes a command that takes effect only within this node's current term as the leader of the topic's
    /// vnode. It is not redirected, because the leader of another vnode makes its own decisions.
    pub(crate) fn propose_as_leader(
        &mut self,
        rt: &mut Runtime,
        command: &Command,
        tag: impl Into<tags::Proposal>,
    ) {
        match topic_of(command).and_then(|topic| self.topic_leadership(topic)) {
            Some((vnode, term)) => {
                self.submit(vnode, Some(term), &command.encode(), Pending::Pinned(tag.into()))
            }
            None => self.fail(tag.into(), ProposalError::Lost(ProposalFailure::NotCommitted)),
        }
        self.drain(rt);
    }

    pub(crate) fn propose_cluster(
        &mut self,
        rt: &mut Runtime,
        command: &cluster::Command,
        tag: impl Into<tags::ClusterProposal>,
    ) {
        self.submit(CLUSTER, None, &command.encode(), Pending::Cluster(tag.into()));
        self.drain(rt);
    }

    /// Proposes arbitrary bytes, optionally as the leader in a term that may be stale, and ignores the
    /// result.
    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn propose_bytes(
        &mut self,
        rt: &mut Runtime,
        group: VnodeId,
        term: Option<Term>,
        command: &[u8],
    ) {
        let pending = match group {
            CLUSTER => Pending::Cluster(tags::ClusterProposal::Ignore),
            _ => Pending::Pinned(tags::Proposal::Ignore),
        };
        self.submit(group, term, command, pending);
        self.drain(rt);
    }

    /// Queues a consumer group's commit after the earlier ones for the same topic.
    pub(crate) fn commit_positions(&mut self, rt: &mut Runtime, id: RequestId, mut commit: Commit) {
        // A forged epoch must not make an older vnode refuse the whole batch.
        if self.state_for(commit.topic).version() < Version::V3 {
            commit.reset_epoch = ResetEpoch::ZERO;
        }
        self.commit(id, commit);
        self.drain(rt);
    }

    /// Proposes one batch of queued position commits. Returns `false` if no batch is ready.
    pub(super) fn propose_commits(&mut self) -> bool {
        self.committing.retain(|vnode| self.shards.get(vnode).is_some_and(|shard| !shard.commits.is_empty()));
        let ready = self.committing.iter().find(|vnode| !self.shards[vnode].commit_in_flight);
        let Some(&vnode) = ready else { return false };
        let shard = self.shards.entry(vnode).or_default();
        shard.commit_in_flight = true;
        let mut positions = 0;
        let fitting = shard.commits.iter().take(COMMITS_PER_ENTRY_MAX).take_while(|(_, commit, _)| {
            positions += commit.positions.len();
            positions <= POSITIONS_PER_ENTRY_MAX
        });
        let count = fitting.count().max(1);
        let (ids, commits): (_, Vec<Commit>) =
            shard.commits.drain(..count).map(|(id, commit, deadline)| ((id, deadline), commit)).unzip();
        let command = match commits.iter().any(|commit| commit.reset_epoch > ResetEpoch::ZERO) {
            true => Command::CommitWithEpochs { commits },
            false => Command::CommitPositions { commits },
        };
        self.submit(vnode, None, &command.encode(), Pending::Commits(ids));
        true
    }

    pub(super) fn submit(
        &mut self,
        group: VnodeId,
        leader_term: Option<Term>,
        command: &[u8],
        pending: Pending,
    ) {
        let number = self.next_proposal;
        self.next_proposal += 1;
        self.pending.insert((group, number), pending);
        let origin = Origin { node: self.node, incarnation: self.incarnation, number, leader_term };
        self.append_or_forward(group, number, origin.encode_entry(command));
    }

    /// Takes the proposal that an applied entry came from, if this process made it and still waits for it.
    pub(super) fn take_pending(&mut self, group: VnodeId, origin: Option<Origin>) -> Option<Pending> {
        let origin =
            origin.filter(|origin| (origin.node, origin.incarnation) == (self.node, self.incarnation))?;
        self.forwarder.take((group, origin.number));
        self.pending.remove(&(group, origin.number))
    }

    pub(super) fn on_proposal_lost(&mut self, key: (VnodeId, u64), failure: ProposalFailure) {
        self.forwarder.take(key);
        match self.pending.remove(&key) {
            Some(Pending::Cluster(tag)) => {
                self.completions.push(Completion::ClusterProposal(tag, Err(ProposalError::Lost(failure))));
            }
            Some(Pending::Pinned(tag) | Pending::Routed(tag, _)) => {
                self.fail(tag, ProposalError::Lost(failure))
            }
            Some(Pending::Commits(ids)) => self.fail_commits(key.0, ids, ProposalError::Lost(failure)),
            None => {}
        }
    }

    pub(super) fn fail(&mut self, tag: tags::Proposal, error: ProposalError<Refusal>) {
        self.completions.push(Completion::Proposal(tag, Err(error)));
    }

    /// Fails a batch of commits and those queued behind it, which would fail too.
    pub(super) fn fail_commits(
        &mut self,
        vnode: VnodeId,
        ids: Vec<(RequestId, Option<Instant>)>,
        error: ProposalError<Refusal>,
    ) {
        self.completions.extend(ids.into_iter().map(|(id, _)| Completion::Commit(id, Err(error))));
        let shard = self.shards.entry(vnode).or_default();
        shard.commit_in_flight = false;
        let unsent = Err(ProposalError::Lost(ProposalFailure::NotCommitted));
        self.completions.extend(shard.commits.drain(..).map(|(id, ..)| Completion::Commit(id, unsent)));
    }

    /// Creates the local replica of a new vnode's Raft group.
    pub(crate) fn create_raft_group(&mut self, rt: &mut Runtime, vnode: VnodeId, initial_members: &[NodeId]) {
        self.host.create_group(vnode, initial_members);
        self.drain(rt);
    }

    /// Leaves the Raft groups of vnodes that have left the ring, and drops their state.
    pub(crate) fn dissolve_removed_vnodes(&mut self, rt: &mut Runtime) {
        let groups = self.host.groups().map(|(group, _)| group);
        for group in groups.filter(|group| self.is_removed(*group)).collect::<Vec<_>>() {
            self.host.dissolve(group);
        }
        self.drop_removed_vnodes();
        self.drain(rt);
    }

    /// Does nothing if `to` is `None`.
    pub(crate) fn transfer_leadership(&mut self, rt: &mut Runtime, group: VnodeId, to: Option<NodeId>) {
        if let Some(to) = to {
            self.host.transfer(group, to);
            self.drain(rt);
        }
    }

    /// Proposes one Raft membership change. Nothing reports the result.
    pub(crate) fn change_members(&mut self, rt: &mut Runtime, group: VnodeId, change: raft::Change) {
        self.host.reconfigure(group, UNTRACKED_PROPOSAL, change);
        self.drain(rt);
    }
}
