//! Builds and proposes metadata commands on behalf of the rest of the broker.
//!
//! Callers authorize the operation and handle the resulting event.

use bytes::Bytes;
use metadata::vnode::{
    Command, Commit, CreateTopic, ExpireGroup, PrepareSegment, RegisterSegment, SealSegment,
    SetSegmentReplicas, SpanPosition,
};
use types::keyspace::KeyHash;
use types::{
    FenceToken, GroupName, Keyspace, NodeId, RangeId, SegmentId, TopicId, TopicName, VnodeId, WallTime,
};

use super::redirect::Proposal;
use super::{Continuation, FIRST_VNODE, MetadataError, MetadataEvent, RegisteredSegment};
use crate::api::event::RequestId;
use crate::mutants::Mutant;
use crate::node::Context;
use crate::node::cluster_events;

/// Proposal id for membership changes. Callers poll the group's membership instead of waiting for a result.
const UNTRACKED_PROPOSAL: raft::ProposalId = raft::ProposalId((1 << 63) - 1);

impl Context {
    /// Approves the bootstrap and starts the initial Raft groups.
    pub(crate) fn bootstrap_metadata(&mut self) {
        self.meta.start_bootstrap();
        self.meta.drain_events(&mut self.out);
    }

    /// Creates the local replica of a new vnode's Raft group.
    pub(crate) fn create_raft_group(&mut self, vnode: VnodeId, initial_members: &[NodeId]) {
        self.meta.host.create_group(vnode, initial_members);
        self.meta.drain_events(&mut self.out);
    }

    /// Leaves the Raft groups of vnodes that have left the ring, and drops their state.
    pub(crate) fn dissolve_removed_vnodes(&mut self) {
        let groups = self.meta.host.groups().map(|(group, _)| group);
        let removed: Vec<VnodeId> = groups.filter(|group| self.meta.is_removed(*group)).collect();
        for group in removed {
            self.meta.host.dissolve(group);
        }
        self.meta.drop_removed_vnodes();
        self.meta.drain_events(&mut self.out);
    }

    pub(crate) fn upgrade_vnode(&mut self, vnode: VnodeId, to: crate::MachineVersion) {
        self.propose_to(vnode, &Command::Upgrade { to }, Continuation::Upgrade);
    }

    pub(crate) fn propose_ring_step(&mut self, vnode: VnodeId, command: &Command, fence: FenceToken) {
        self.propose_to(vnode, command, Continuation::RingStep { fence });
    }

    /// Transfers leadership of `group`. Does nothing if `to` is `None`.
    pub(crate) fn transfer_leadership(&mut self, group: VnodeId, to: Option<NodeId>) {
        if let Some(to) = to {
            self.meta.host.transfer(group, to);
            self.meta.drain_events(&mut self.out);
        }
    }

    /// Proposes one Raft membership change. No event reports the result.
    pub(crate) fn change_members(&mut self, group: VnodeId, change: raft::Change) {
        self.meta.host.reconfigure(group, UNTRACKED_PROPOSAL, change);
        self.meta.drain_events(&mut self.out);
    }

    pub(crate) fn propose_cluster(
        &mut self,
        command: &metadata::cluster::Command,
        continuation: cluster_events::Continuation,
    ) {
        let mutated = self.meta.mutate_fence(command);
        self.meta.propose_cluster(mutated.as_ref().unwrap_or(command), continuation);
        self.meta.drain_events(&mut self.out);
    }

    /// Proposes arbitrary bytes, which need not be a valid command, to the cluster Raft group.
    #[cfg(feature = "mutants")]
    pub(crate) fn propose_bytes(&mut self, command: &[u8]) {
        let origin = self.meta.cluster_proposals.register(cluster_events::Continuation::ExpireLockouts);
        self.meta.submit(super::CLUSTER, origin.number, origin.encode_entry(command));
        self.meta.drain_events(&mut self.out);
    }

    /// Proposes a leader-only command with the given, possibly stale, term.
    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn propose_in_term(&mut self, vnode: VnodeId, leader_term: types::Term, command: &[u8]) {
        // A number from the cluster group's range matches no vnode proposal, so the result is ignored.
        let base = self.meta.cluster_proposals.register(cluster_events::Continuation::ExpireLockouts);
        let origin = super::Origin { leader_term: Some(leader_term), ..base };
        self.meta.submit(vnode, origin.number, origin.encode_entry(command));
        self.meta.drain_events(&mut self.out);
    }

    fn propose_to(&mut self, vnode: VnodeId, command: &Command, continuation: Continuation) {
        self.meta.propose(vnode, command, continuation);
        self.meta.drain_events(&mut self.out);
    }

    /// Proposes to the vnode that owns `topic`. An unknown topic goes to the first vnode, since any vnode
    /// will refuse it.
    fn propose(&mut self, topic: TopicId, command: &Command, continuation: Continuation) {
        if self.meta.is_in_transit(topic) {
            self.meta.redirect(Proposal { continuation, deadline: None }, command.clone());
        } else {
            let vnode = self.meta.owner_of(topic).unwrap_or(FIRST_VNODE);
            self.propose_to(vnode, command, continuation);
        }
    }

    /// The topic's vnode and its current term, if this node is the leader.
    pub(crate) fn topic_leadership(&self, topic: TopicId) -> Option<(VnodeId, types::Term)> {
        self.meta.owner_of(topic).and_then(|vnode| Some((vnode, self.meta.leader_term(vnode)?)))
    }

    /// Proposes a leader-only command. Fails with `Unavailable` if this node no longer leads the topic's
    /// vnode.
    fn propose_as_leader(&mut self, topic: TopicId, command: &Command, continuation: Continuation) {
        match self.topic_leadership(topic) {
            Some((vnode, term)) => self.meta.propose_as_leader(vnode, term, command, continuation),
            None if self.config.has_mutant(Mutant::ActAfterStepDown) => {
                self.propose(topic, command, continuation)
            }
            None => self.meta.fail_proposal(continuation, MetadataError::Unavailable),
        }
        self.meta.drain_events(&mut self.out);
    }

    /// Proposes a command that no client request produces yet, and ignores the result.
    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn propose_untracked(&mut self, command: &Command) {
        let origin = self.meta.vnode_proposals.untracked_origin();
        let entry = origin.encode_entry(&command.encode());
        self.meta.host.propose(FIRST_VNODE, raft::ProposalId(origin.number), entry);
        self.meta.drain_events(&mut self.out);
    }

    pub(crate) fn create_topic(
        &mut self,
        id: RequestId,
        name: TopicName,
        topic: TopicId,
        keyspace: Keyspace,
        hash: KeyHash,
    ) {
        let command = Command::CreateTopic(CreateTopic {
            name: Bytes::copy_from_slice(name.as_str().as_bytes()),
            id: topic,
            keyspace_bits: keyspace.bits(),
            key_hash: hash.id(),
        });
        self.propose_to(self.meta.vnode_for_name(&name), &command, Continuation::CreateTopic { id, name });
    }

    pub(crate) fn restore_topic(&mut self, id: RequestId, export: metadata::vnode::Export) {
        let name = export.topic().1.name.clone();
        let command = Command::RestoreTopic(Box::new(export));
        self.propose_to(self.meta.vnode_for_name(&name), &command, Continuation::CreateTopic { id, name });
    }

    pub(crate) fn seal_topic(&mut self, id: RequestId, topic: TopicId) {
        self.propose(topic, &Command::SealTopic { topic }, Continuation::SealTopic { id, topic });
    }

    pub(crate) fn delete_topic(&mut self, id: RequestId, topic: TopicId, name: TopicName) {
        self.propose(topic, &Command::DeleteTopic { topic }, Continuation::DeleteTopic { id, topic, name });
    }

    pub(crate) fn bind_policy(&mut self, id: RequestId, topic: TopicId, policy: Option<Bytes>) {
        self.propose(topic, &Command::BindTopicPolicy { topic, policy }, Continuation::BindPolicy { id });
    }

    pub(crate) fn split_range(&mut self, id: RequestId, range: RangeId) {
        self.propose(range.topic, &Command::SplitRange { range }, Continuation::SplitRange { id, range });
    }

    pub(crate) fn merge_ranges(&mut self, id: RequestId, ranges: [RangeId; 2]) {
        let [a, b] = ranges;
        self.propose(a.topic, &Command::MergeRanges { a, b }, Continuation::MergeRanges { id, ranges });
    }

    /// Proposes an automatic split.
    pub(crate) fn split_by_load(&mut self, range: RangeId) {
        self.propose_as_leader(
            range.topic,
            &Command::SplitByLoad { range },
            Continuation::SplitByLoad { range },
        );
    }

    /// Proposes an automatic merge.
    pub(crate) fn merge_by_load(&mut self, ranges: [RangeId; 2]) {
        let [a, b] = ranges;
        self.propose_as_leader(a.topic, &Command::MergeByLoad { a, b }, Continuation::MergeByLoad { ranges });
    }

    /// Registers the next segment of a range, with this node as its primary.
    pub(crate) fn register_segment(&mut self, id: RangeId) {
        // Peers neither read nor repair from a removed node, so records stored only there would be
        // unreachable.
        if self.meta.cluster().is_node_removed(self.config.node) {
            let result = Err(MetadataError::Unavailable);
            return self.meta.events.push(MetadataEvent::SegmentRegistered { range: id, result });
        }
        let Some(range) = self.meta.state_for(id.topic).range(id) else {
            return self.meta.events.push(MetadataEvent::SegmentRegistered {
                range: id,
                result: Err(MetadataError::NoSuchTopic),
            });
        };
        let registered = RegisteredSegment {
            segment: SegmentId { range: id, seq: range.next_segment_seq },
            base: range.sealed_end,
        };
        let Some(replicas) = self.choose_replicas(registered.segment) else {
            let result = Err(MetadataError::InsufficientDomains);
            return self.meta.events.push(MetadataEvent::SegmentRegistered { range: id, result });
        };
        if replicas.len() < self.replicas_min(self.replication_factor(id.topic)) {
            let result = Err(MetadataError::Unavailable);
            return self.meta.events.push(MetadataEvent::SegmentRegistered { range: id, result });
        }
        let command = Command::RegisterSegment(RegisterSegment {
            segment: registered.segment,
            start: registered.base,
            replicas,
            opened_at: self.wall,
        });
        self.propose(id.topic, &command, Continuation::Register { range: id, registered });
    }

    /// Registers the successor of a range's active segment ahead of time.
    pub(crate) fn prepare_segment(&mut self, prepare: PrepareSegment) {
        let topic = prepare.segment.range.topic;
        self.propose(topic, &Command::PrepareSegment(prepare), Continuation::Prepare);
    }

    pub(crate) fn seal_segment(&mut self, range: RangeId, seal: SealSegment) {
        self.propose(range.topic, &Command::SealSegment(seal), Continuation::Seal { range });
    }

    /// Proposes the seal of a segment that its primary could not seal cleanly.
    pub(crate) fn propose_failover_seal(&mut self, seal: SealSegment) {
        let segment = seal.segment;
        let (topic, command, continuation) =
            (segment.range.topic, Command::SealSegment(seal), Continuation::FailoverSeal { segment });
        // A primary may always seal its own segment. Any other node must be the vnode leader.
        let row = self.meta.state_for(topic).segment(segment);
        match row.and_then(|row| row.replicas.first()) {
            Some(primary) if *primary == self.config.node => self.propose(topic, &command, continuation),
            Some(_) | None => self.propose_as_leader(topic, &command, continuation),
        }
    }

    /// Changes the replica set of a sealed segment.
    pub(crate) fn set_replicas(&mut self, set: SetSegmentReplicas) {
        let segment = set.segment;
        self.propose_as_leader(
            segment.range.topic,
            &Command::SetSegmentReplicas(set),
            Continuation::SetReplicas { segment },
        );
    }

    /// Deletes an empty segment from the metadata.
    pub(crate) fn delete_segment(&mut self, segment: SegmentId) {
        self.propose(
            segment.range.topic,
            &Command::DeleteSegment { segment },
            Continuation::Delete { segment },
        );
    }

    /// Deletes the oldest sealed segment of a range from the metadata.
    pub(crate) fn expire_segment(&mut self, segment: SegmentId) {
        self.propose_as_leader(
            segment.range.topic,
            &Command::DeleteSegment { segment },
            Continuation::Expire { segment },
        );
    }

    pub(crate) fn commit_positions(
        &mut self,
        id: RequestId,
        group: &GroupName,
        topic: TopicId,
        positions: Vec<SpanPosition>,
    ) {
        let group = Bytes::copy_from_slice(group.as_bytes());
        let commit = Commit { topic, group, positions, at: self.wall };
        self.meta.commit(id, commit);
        self.meta.drain_events(&mut self.out);
    }

    /// Deletes a consumer group, however recently it committed.
    pub(crate) fn delete_group(&mut self, id: RequestId, topic: TopicId, group: &GroupName) {
        let group = Bytes::copy_from_slice(group.as_bytes());
        let expire = ExpireGroup { topic, group, idle_since: WallTime(u64::MAX) };
        self.propose(topic, &Command::ExpireGroup(expire), Continuation::DeleteGroup { id });
    }

    /// A consumer group's committed positions on `topic`. Empty if it has never committed.
    pub(crate) fn committed_positions(&self, group: &GroupName, topic: TopicId) -> Vec<SpanPosition> {
        self.meta.state_for(topic).positions(topic, group).to_vec()
    }
}
