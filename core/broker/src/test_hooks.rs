//! Hooks that let the simulator inspect a node and inject proposals.
//!
//! They are compiled only together with the mutants, and change nothing that a request could not change.

use metadata::cluster::{Cluster, Command};
use metadata::vnode::Vnode;
use raft::Group;
use types::{FenceToken, Instant, NodeId, SegmentId, Term, TopicId, VnodeId};

use crate::api::action::Actions;
use crate::auth::Session;
use crate::metadata::CLUSTER;
use crate::node::Node;
use crate::node::cluster_events::Continuation;

/// The id of the cluster Raft group.
pub const CLUSTER_GROUP: VnodeId = CLUSTER;

pub use crate::metadata::LeaderDecision;

impl Node {
    /// This node's view of the cluster metadata.
    #[must_use]
    pub fn cluster_metadata(&self) -> &Cluster {
        self.ctx.meta.cluster()
    }

    /// This node's view of a vnode's metadata.
    #[must_use]
    pub fn vnode_metadata(&self, vnode: VnodeId) -> Option<&Vnode> {
        self.ctx.meta.vnode(vnode)
    }

    /// Whether this node acts on its state of a vnode.
    #[must_use]
    pub fn has_loaded(&self, vnode: VnodeId) -> bool {
        self.ctx.meta.is_loaded(vnode)
    }

    /// This node's replica of a Raft group.
    #[must_use]
    pub fn raft_replica(&self, group: VnodeId) -> Option<&Group> {
        self.ctx.meta.group(group)
    }

    /// Whether this node has, or is creating, a replica of a Raft group.
    #[must_use]
    pub fn has_group(&self, group: VnodeId) -> bool {
        self.ctx.meta.hosts_group(group)
    }

    /// The lease's fence token, if this node believes that it holds the lease.
    #[must_use]
    pub fn held_fence(&self, now: Instant) -> Option<FenceToken> {
        self.control.fence(now)
    }

    #[must_use]
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.ctx.meta.is_connected(node)
    }

    /// When the store will flush appends that are waiting for the flush interval.
    #[must_use]
    pub fn next_flush(&self) -> Option<Instant> {
        self.ctx.store().next_flush()
    }

    /// The generation of a consumer group that this node coordinates, and each member's ranges.
    #[must_use]
    pub fn group_assignment(
        &self,
        topic: TopicId,
        group: types::GroupName,
    ) -> (u64, Vec<(types::MemberName, Vec<types::RangeSeq>)>) {
        let key = crate::groups::GroupKey { topic, group };
        let members = self.member_statuses(&key).into_iter().map(|member| (member.name, member.ranges));
        (self.group_info(&key).generation, members.collect())
    }

    /// Whether a range of the consumer group waits for its previous owner.
    #[must_use]
    pub fn is_handing_over(&self, topic: TopicId, group: types::GroupName) -> bool {
        !self.groups.awaited_members(&crate::groups::GroupKey { topic, group }).is_empty()
    }

    /// Replicas queued for removal.
    pub fn removals(&self) -> impl Iterator<Item = SegmentId> {
        self.orphans.waiting()
    }

    /// A session for the user's current revision.
    #[must_use]
    pub fn session(&self, user: &str) -> Session {
        let revision = self.ctx.meta.cluster().user(user).map_or(0, |user| user.revision.0);
        Session { user: user.into(), revision, uses_role: false }
    }

    /// Proposes arbitrary bytes to the cluster Raft group and ignores the result.
    pub fn propose_entry(&mut self, command: &[u8], actions: &mut Actions) {
        std::mem::swap(&mut self.ctx.out, actions);
        self.ctx.propose_bytes(command);
        std::mem::swap(&mut self.ctx.out, actions);
    }

    /// The leader-only commands that this node has applied since the last call.
    pub fn take_leader_decisions(&mut self) -> Vec<LeaderDecision> {
        self.ctx.meta.take_leader_decisions()
    }

    /// Proposes to a vnode as its leader in `term` and ignores the result.
    pub fn propose_as_leader(&mut self, vnode: VnodeId, term: Term, command: &[u8], actions: &mut Actions) {
        std::mem::swap(&mut self.ctx.out, actions);
        self.ctx.propose_in_term(vnode, term, command);
        std::mem::swap(&mut self.ctx.out, actions);
    }

    /// Binds or unbinds a topic's policy and ignores the result.
    pub fn bind_policy(&mut self, topic: TopicId, policy: Option<&[u8]>, actions: &mut Actions) {
        std::mem::swap(&mut self.ctx.out, actions);
        let policy = policy.map(bytes::Bytes::copy_from_slice);
        self.ctx.propose_untracked(&metadata::vnode::Command::BindTopicPolicy { topic, policy });
        std::mem::swap(&mut self.ctx.out, actions);
    }

    /// Expired segments with a deletion proposal in flight.
    pub fn expiring(&self) -> impl Iterator<Item = SegmentId> {
        self.retention.expiring()
    }

    /// Local replicas that failed a scrub.
    pub fn damaged(&self) -> impl Iterator<Item = SegmentId> {
        self.scrub.damaged().map(|(segment, _)| segment)
    }

    /// Proposes a command to the cluster Raft group and ignores the result.
    pub fn propose(&mut self, command: &Command, actions: &mut Actions) {
        std::mem::swap(&mut self.ctx.out, actions);
        self.ctx.propose_cluster(command, Continuation::ExpireLockouts);
        std::mem::swap(&mut self.ctx.out, actions);
    }
}
