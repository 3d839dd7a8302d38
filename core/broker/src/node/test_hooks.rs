//! Lets the simulator's checkers inspect a node, and its workloads inject proposals. The server has none of
//! this.

use metadata::cluster::{Cluster, Command};
use metadata::vnode::{self, SetSegmentReplicas, Vnode};
use raft::Group;
use types::{FenceToken, Instant, NodeId, SegmentId, Term, TopicId, VnodeId};

use crate::api::action::Actions;
use crate::api::session::Session;
use crate::groups;
use crate::metadata::{CLUSTER, Origin};
use crate::node::Node;
use crate::runtime::tags::Proposal;

/// Each member's ranges, with their widths.
type Shares =
    types::collections::SortedMap<types::MemberName, types::collections::SortedMap<types::RangeSeq, u64>>;

/// The id of the cluster Raft group.
pub const CLUSTER_GROUP: VnodeId = CLUSTER;

pub use crate::metadata::LeaderDecision;

pub trait TestHooks {
    /// This node's view of the cluster metadata.
    fn cluster_metadata(&self) -> &Cluster;
    /// This node's view of a vnode's metadata.
    fn vnode_metadata(&self, vnode: VnodeId) -> Option<&Vnode>;
    /// The requested cuts that this node coordinates, plus those of which it keeps a part.
    fn requested_cuts(&self) -> usize;
    /// Whether this node acts on its state of a vnode.
    fn has_loaded(&self, vnode: VnodeId) -> bool;
    /// Whether this node would conclude that a topic of `vnode` does not exist, by its id or its name.
    fn denies_topic(&self, vnode: VnodeId, id: TopicId, name: &types::TopicName) -> bool;
    /// This node's replica of a Raft group.
    fn raft_replica(&self, group: VnodeId) -> Option<&Group>;
    /// Whether this node has, or is creating, a replica of a Raft group.
    fn has_group(&self, group: VnodeId) -> bool;
    /// The lease's fence token, if this node believes that it holds the lease.
    fn held_fence(&self, now: Instant) -> Option<FenceToken>;
    fn is_connected(&self, node: NodeId) -> bool;
    /// Whether this node takes `node` to be down, and so ends its record locks.
    fn counts_as_dead(&self, node: NodeId) -> bool;
    /// What the running store knows of a local replica.
    fn replica_status(&self, segment: SegmentId) -> Option<storage::store::Status>;
    /// When the store will flush appends that are waiting for the flush interval.
    fn next_flush(&self) -> Option<Instant>;
    /// A session for the user's current revision.
    fn session(&self, user: &str) -> Session;
    /// How many commands this node has applied since the last call, as a member or not.
    fn take_applied_count(&mut self) -> u64;
    /// The leader-only commands that this node has applied since the last call.
    fn take_leader_decisions(&mut self) -> Vec<LeaderDecision>;
    /// The generation of a consumer group that this node coordinates, and each member's ranges.
    fn group_assignment(&self, topic: TopicId, group: types::GroupName) -> (u64, Shares);
    /// Whether a range of the consumer group waits for its previous owner.
    fn is_handing_over(&self, topic: TopicId, group: types::GroupName) -> bool;
    /// What `explain balance` says, if this node leads the cluster Raft group. Nothing is left to do once its cause is
    /// `balanced` or `limited`.
    fn explain_balance(&self) -> Option<wire::response::Explanation>;
    /// Replicas queued for removal.
    fn removals(&self) -> impl Iterator<Item = SegmentId>;
    /// Expired segments with a deletion proposal in flight.
    fn expiring(&self) -> impl Iterator<Item = SegmentId>;
    /// Local replicas that failed a scrub.
    fn damaged(&self) -> impl Iterator<Item = SegmentId>;
    /// Counts unreferenced local replicas, including those being removed, with a full scan.
    fn count_orphan_replicas(&self) -> usize;
    /// Whether the running job has verified this replica, and may therefore remove others.
    fn has_verified_replica(&self, segment: SegmentId, node: NodeId) -> bool;
    /// The replica set changes that this node has in its Raft log of `group`, and has not applied yet.
    fn unapplied_replica_sets(&self, group: VnodeId) -> Vec<SetSegmentReplicas>;
    /// Proposes a command to the cluster Raft group and ignores the result.
    fn propose(&mut self, command: &Command, actions: &mut Actions);
    /// Proposes arbitrary bytes to the cluster Raft group and ignores the result.
    fn propose_entry(&mut self, command: &[u8], actions: &mut Actions);
    /// Proposes to a vnode as its leader in `term` and ignores the result.
    fn propose_as_leader(&mut self, vnode: VnodeId, term: Term, command: &[u8], actions: &mut Actions);
    /// Binds or unbinds a topic's policy and ignores the result.
    fn bind_policy(&mut self, topic: TopicId, policy: Option<&[u8]>, actions: &mut Actions);
}

impl TestHooks for Node {
    fn cluster_metadata(&self) -> &Cluster {
        self.ctx.meta.cluster()
    }

    fn vnode_metadata(&self, vnode: VnodeId) -> Option<&Vnode> {
        self.ctx.meta.vnode(vnode)
    }

    fn requested_cuts(&self) -> usize {
        self.tier.state.requested_cuts.count() + self.tier.state.cut_parts.count()
    }

    fn has_loaded(&self, vnode: VnodeId) -> bool {
        self.ctx.meta.is_loaded(vnode)
    }

    fn denies_topic(&self, vnode: VnodeId, id: TopicId, name: &types::TopicName) -> bool {
        let meta = &self.ctx.meta;
        meta.is_topic_loaded(id) && meta.stored(id).is_none()
            || meta.vnode_for_name(name) == vnode
                && meta.is_name_loaded(name)
                && meta.topic_by_name(name).is_none()
    }

    fn raft_replica(&self, group: VnodeId) -> Option<&Group> {
        self.ctx.raft.group(group)
    }

    fn has_group(&self, group: VnodeId) -> bool {
        self.ctx.raft.hosts_group(group)
    }

    fn held_fence(&self, now: Instant) -> Option<FenceToken> {
        self.control.fence(now)
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.ctx.raft.is_connected(node)
    }

    fn counts_as_dead(&self, node: NodeId) -> bool {
        self.ctx.rt.liveness.is_dead(node)
    }

    fn replica_status(&self, segment: SegmentId) -> Option<storage::store::Status> {
        self.ctx.replicas.local(segment)
    }

    fn next_flush(&self) -> Option<Instant> {
        self.ctx.replicas.store().next_flush()
    }

    fn session(&self, user: &str) -> Session {
        let revision = self.ctx.meta.cluster().user(user).map_or(0, |user| user.revision.0);
        Session::new(user.into(), revision)
    }

    fn take_applied_count(&mut self) -> u64 {
        std::mem::take(&mut self.ctx.raft.history.applied_count)
    }

    fn take_leader_decisions(&mut self) -> Vec<LeaderDecision> {
        std::mem::take(&mut self.ctx.raft.history.leader_decisions)
    }

    fn group_assignment(&self, topic: TopicId, group: types::GroupName) -> (u64, Shares) {
        let key = groups::GroupKey { topic, group };
        (self.groups.coordinator().generation(&key).0, self.groups.coordinator().widths(&key))
    }

    fn is_handing_over(&self, topic: TopicId, group: types::GroupName) -> bool {
        !self.groups.coordinator().awaited_members(&groups::GroupKey { topic, group }).is_empty()
    }

    fn explain_balance(&self) -> Option<wire::response::Explanation> {
        let explain =
            || crate::diagnosis::explain::balance::explain(&self.ctx, &self.balancer, &self.control, None);
        self.ctx.raft.leads(CLUSTER).then(explain)
    }

    fn removals(&self) -> impl Iterator<Item = SegmentId> {
        self.maintenance.orphans().waiting()
    }

    fn expiring(&self) -> impl Iterator<Item = SegmentId> {
        self.maintenance.retention().expiring()
    }

    fn damaged(&self) -> impl Iterator<Item = SegmentId> {
        self.maintenance.scrubber().damaged()
    }

    fn count_orphan_replicas(&self) -> usize {
        let is_referenced = |segment: SegmentId| self.ctx.meta.contains_segment(segment);
        self.ctx.replicas.store().replicas().filter(|(segment, _)| !is_referenced(*segment)).count()
    }

    fn has_verified_replica(&self, segment: SegmentId, node: NodeId) -> bool {
        self.maintenance.repair().has_verified_replica(segment, node)
    }

    fn unapplied_replica_sets(&self, group: VnodeId) -> Vec<SetSegmentReplicas> {
        // The cluster Raft group numbers its commands differently.
        let Some(replica) = self.raft_replica(group).filter(|_| group != CLUSTER) else { return Vec::new() };
        let changes = replica.unapplied_commands().filter_map(|entry| {
            let (_, command) = Origin::decode_entry(&entry).ok()?;
            match vnode::Command::read(&command)? {
                vnode::Command::SetSegmentReplicas(change) => Some(change),
                _ => None,
            }
        });
        changes.collect()
    }

    fn propose(&mut self, command: &Command, actions: &mut Actions) {
        self.propose_entry(&command.encode(), actions);
    }

    fn propose_entry(&mut self, command: &[u8], actions: &mut Actions) {
        self.run(actions, |Node { ctx, .. }| ctx.propose_bytes(CLUSTER, None, command));
    }

    fn propose_as_leader(&mut self, vnode: VnodeId, term: Term, command: &[u8], actions: &mut Actions) {
        self.run(actions, |Node { ctx, .. }| ctx.propose_bytes(vnode, Some(term), command));
    }

    fn bind_policy(&mut self, topic: TopicId, policy: Option<&[u8]>, actions: &mut Actions) {
        let policy = policy.map(bytes::Bytes::copy_from_slice);
        let command = metadata::vnode::Command::BindTopicPolicy { topic, policy };
        self.run(actions, |node| node.ctx.propose(&command, Proposal::Ignore));
    }
}
