//! Hands each timer, RPC and action of the Raft host to the owner that handles it. It has no state of its own.

use std::time::Duration;

use consensus::Action as HostAction;
use peer::Message;
use peer::message::{ProposeRefusal, ProposeReply, RaftGroupMessage, ReadIndexReply};
use raft::{Group, ProposalId, ReadId, SnapshotMark};
use storage::disk;
use types::{NodeId, RaftIndex, VnodeId};

use super::apply::Applier;
use super::barriers::Barriers;
use super::bootstrap::Bootstrap;
use super::catalog::Catalog;
use super::follower::Follower;
use super::leader_calls::LeaderCalls;
use super::peer_service::PeerService;
use super::proposals::Proposals;
use super::raft_groups::{RaftGroups, env_of};
use super::snapshots::{decode_snapshot, take_snapshot};
use super::startup_barrier::StartupBarrier;
use super::version_mismatch::on_restore_failed;
use super::{CLUSTER, group_name};
use crate::api::action::{Action, LogEvent, StopReason};
use crate::api::event::{CallId, RpcId, Volume};
use crate::api::task::Output;
use crate::runtime::tags::metadata::{MetadataCall, MetadataRpc, MetadataTimer};
use crate::runtime::{CallError, CallResult, InternalEvent, Lifecycle, ProposalFailure, Runtime};

const TICK: Duration = Duration::from_millis(100);
/// How often leaderless replicas ask whether they were removed while this node was unreachable.
const MEMBERSHIP_PROBE_INTERVAL: Duration = Duration::from_secs(3);
const MARK_DURABLE_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Dispatcher<'a> {
    pub(crate) rt: &'a mut Runtime,
    pub(crate) meta: &'a mut Catalog,
    pub(crate) raft: &'a mut RaftGroups,
    pub(crate) calls: &'a mut LeaderCalls,
    pub(crate) proposals: &'a mut Proposals,
    pub(crate) barriers: &'a mut Barriers,
    pub(crate) follower: &'a mut Follower,
    pub(crate) service: &'a mut PeerService,
    pub(crate) bootstrap: &'a mut Bootstrap,
    pub(crate) startup: &'a mut StartupBarrier,
    pub(crate) summaries: &'a super::summaries::Summaries,
}

impl Dispatcher<'_> {
    pub(crate) fn start(&mut self) {
        self.rt.timers.set(MetadataTimer::MarkDurable, self.rt.now);
        self.raft.host.start();
        self.drain();
    }

    pub(crate) fn on_disk_completion(&mut self, completion: disk::Completion) {
        self.raft.host.complete(completion);
        self.drain();
    }

    pub(crate) fn on_raft_messages(
        &mut self,
        node: NodeId,
        messages: impl IntoIterator<Item = RaftGroupMessage>,
    ) {
        for RaftGroupMessage { vnode, message } in messages {
            self.raft.host.receive(node, vnode, message);
        }
        self.drain();
    }

    pub(crate) fn on_peer_connection(&mut self, node: NodeId, is_up: bool) {
        self.service.on_peer_connection(self.rt, node, is_up);
        self.raft.on_peer_connection(self.rt, node, is_up);
        if is_up {
            self.barriers.reconsider_quorums(env_of!(self), node);
        }
        self.drain();
    }

    pub(crate) fn on_request(&mut self, node: NodeId, call: CallId, message: Message) {
        self.service.on_request(env_of!(self), node, call, message);
        self.drain();
    }

    /// A response of the wrong type counts as a failed RPC.
    pub(crate) fn on_rpc(&mut self, node: NodeId, rpc: RpcId, tag: MetadataRpc, response: Option<Message>) {
        match tag {
            MetadataRpc::Call(number) => self.calls.on_rpc(env_of!(self), node, number, response),
            MetadataRpc::Observe(group, from) => {
                let reply =
                    if let Some(Message::ObserveReply(reply)) = response { Some(reply) } else { None };
                self.applier().on_observe_reply(rpc, group, from, reply);
            }
            MetadataRpc::Follow(vnode) => self.applier().on_follow_reply(vnode, rpc, response),
            MetadataRpc::TopicName(topic) => self.follower.on_topic_name(self.rt, self.meta, topic, response),
        }
        self.drain();
    }

    pub(crate) fn on_call(&mut self, tag: MetadataCall, result: CallResult) {
        match tag {
            MetadataCall::Propose(group, number) => {
                if matches!(result, Err(CallError::NoLeader)) && !self.meta.is_removed(group) {
                    self.barriers.probe_quorum(self.rt, self.meta, self.raft, group);
                }
                self.proposals.on_propose_reply(env_of!(self), self.follower, (group, number), result);
            }
            MetadataCall::ReadIndex(group, id) => {
                let answer = self.read_index_from(group, result);
                // The observed member may be cut off from the leader, and logins must not depend on it.
                if let Some((node, index)) = answer
                    && group == CLUSTER
                    && self.raft.applied_index(self.meta, group) < index
                {
                    self.follower.observer.switch_source(group, node);
                }
                self.barriers.on_read_index(group, id, answer.map(|(_, index)| index));
            }
            MetadataCall::StartupIndex(group) => {
                let index = self.read_index_from(group, result).map(|(_, index)| index);
                self.startup.on_read_index(group, index);
            }
        }
        self.drain();
    }

    /// Returns the leader and its read index, and fetches the entries up to there.
    fn read_index_from(&mut self, group: VnodeId, result: CallResult) -> Option<(NodeId, RaftIndex)> {
        // A node that was elected during its call asks its own replica on the next tick.
        let (node, response) = result.ok().filter(|(node, _)| *node != self.rt.config.node)?;
        let Message::ReadIndexReply(ReadIndexReply::Ready(index)) = response else { return None };
        self.raft.note_leader(group, node);
        self.follower.catch_up(self.rt, self.meta, group, index, node, false);
        Some((node, index))
    }

    pub(crate) fn on_computed(&mut self, output: Output) {
        match output {
            Output::Nothing
            | Output::Compaction(..)
            | Output::Batches(_)
            | Output::Job(..)
            | Output::Download(..) => return,
            Output::EncodedForObservers { vnode, snapshot } => {
                self.service.on_encoded_for_observers(env_of!(self), vnode, Some(snapshot))
            }
            Output::Observed { vnode, snapshot, state } => {
                self.applier().on_observed_snapshot(vnode, snapshot, state)
            }
            Output::Encoded { vnode, mark, image } => self.raft.host.save_image(vnode, mark, image),
            Output::Decoded { vnode, incarnation, bytes, state } => {
                self.applier().on_decoded(vnode, incarnation, bytes, state)
            }
        }
        self.drain();
    }

    pub(crate) fn on_timer(&mut self, timer: MetadataTimer) {
        match timer {
            MetadataTimer::Tick | MetadataTimer::MembershipProbe if !self.needs_ticks() => {}
            MetadataTimer::Tick => {
                self.rt.after(TICK, timer);
                self.raft.tick(self.meta);
                self.service.tick(self.rt, self.meta, self.raft);
                self.follower.tick(self.rt, self.meta, self.raft);
                self.proposals.tick(env_of!(self), self.calls, self.barriers, self.summaries);
                self.startup.report_late_vnodes(self.rt, self.meta, self.raft);
                self.startup.send_requests(env_of!(self), self.calls);
                self.barriers.tick(env_of!(self), |vnode| self.follower.is_isolated_from(vnode));
            }
            MetadataTimer::Calls => {}
            MetadataTimer::FastElection => self.raft.tick_fast_election(self.rt),
            MetadataTimer::MembershipProbe => {
                self.rt.after(MEMBERSHIP_PROBE_INTERVAL, timer);
                let peers =
                    Vec::from_iter(self.raft.connected_peers().union(self.raft.voting_only_peers()).copied());
                self.raft.host.probe_membership(&peers);
            }
            MetadataTimer::StartBarrier(tag, vnode) => self.barriers.start(self.rt, tag, [vnode]),
            MetadataTimer::BarrierTimeout(tag) => self.barriers.finish(env_of!(self), tag, false),
            MetadataTimer::MarkDurable => {
                self.rt.after(MARK_DURABLE_INTERVAL, timer);
                self.raft.host.mark_durable();
            }
        }
        self.drain();
    }

    /// A node without peers, elections or retries does not tick.
    fn needs_ticks(&self) -> bool {
        !self.raft.connected_peers().is_empty()
            || !self.raft.voting_only_peers().is_empty()
            || self.proposals.needs_ticks()
            || self.raft.host.needs_ticks()
    }

    /// Leaves the Raft groups of vnodes that have left the ring, and drops their state.
    pub(crate) fn dissolve_removed_vnodes(&mut self) {
        let groups = self.raft.host.groups().map(|(group, _)| group);
        for group in groups.filter(|group| self.meta.is_removed(*group)).collect::<Vec<_>>() {
            self.raft.host.dissolve(group);
        }
        self.applier().drop_removed_vnodes();
        self.drain();
    }

    /// See [`consensus::Host::force`].
    pub(crate) fn force(&mut self, group: VnodeId, mark: SnapshotMark, state: &[u8]) -> bool {
        // The forced group may already have moved on to other nodes.
        let is_done = self.raft.applied_index(self.meta, group) >= mark.index
            || self.raft.host.force(group, mark, state);
        if is_done {
            self.service.on_advanced(group);
        }
        self.drain();
        is_done
    }

    #[cfg(test)]
    pub(crate) fn reload_defaults(&mut self) {
        self.meta.reload_defaults(&self.rt.config);
    }

    /// Runs the work that the owners have queued, and the Raft host's actions, until none remain.
    pub(crate) fn drain(&mut self) {
        let mut lost_members = Vec::new();
        self.barriers.request_read_indexes(env_of!(self), self.calls);
        loop {
            while let Some(action) = self.raft.host.next_action() {
                self.handle_host_action(action, &mut lost_members);
            }
            if self.proposals.propose_commits(env_of!(self)) {
                continue;
            }
            self.service.wake_polls(env_of!(self));
            self.calls.poll(env_of!(self));
            self.proposals.send_forwarded(env_of!(self), self.calls);
            self.follower.send_polls(self.rt, self.meta, self.raft);
            self.raft.send_messages(self.rt);
            self.service.send_replies(self.rt);
            let Some(action) = self.raft.host.next_action() else { break };
            self.handle_host_action(action, &mut lost_members);
        }
        self.bootstrap.report_lost_replicas(self.rt, self.meta, self.raft);
        self.raft.report_new_leadership(self.rt);
        self.startup.report_recovery(self.rt, self.meta, self.raft, self.barriers);
        self.barriers.complete(env_of!(self));
        for timer in [MetadataTimer::Tick, MetadataTimer::MembershipProbe] {
            if self.rt.timers.deadline(timer).is_none() && self.needs_ticks() {
                self.rt.timers.set(timer, self.rt.now);
            }
        }
        self.meta.report_cluster_change(self.rt);
        self.rt.finish_metadata_step();
        // These wake the next step, which finishing this one would undo.
        self.barriers.observe_lease_renewal(env_of!(self));
        for (group, node) in lost_members {
            self.raft.change_members(self.rt, group, raft::Change::Remove(node));
        }
    }

    /// Collects the members that lost their data, to be removed once the host's actions are drained.
    fn handle_host_action(&mut self, host_action: HostAction, lost_members: &mut Vec<(VnodeId, NodeId)>) {
        if let HostAction::RoleChanged { group, .. }
        | HostAction::Left { group }
        | HostAction::ReplicaLost { group, .. } = host_action
        {
            self.rt.report_metadata(InternalEvent::RoleChanged(group));
        }
        match host_action {
            HostAction::Disk(job) => self.rt.out.push(Action::Disk(Volume::Raft, job)),
            HostAction::LogEvent(log_event) => self.rt.log(LogEvent::RaftLog(log_event)),
            HostAction::Loaded => self.bootstrap.on_log_loaded(self.rt, self.meta, self.raft),
            HostAction::ReplicaLoaded { group, state, is_blank } => {
                match self.applier().load_state(group, state) {
                    Ok(()) => self.bootstrap.on_group_loaded(self.rt, self.meta, self.raft, group, is_blank),
                    Err(error) => on_restore_failed(self.rt, self.meta, group, error),
                }
            }
            HostAction::Apply { group, entry, proposal } => self.applier().apply(group, entry, proposal),
            HostAction::DecodeSnapshot { group, incarnation, state } => {
                decode_snapshot(env_of!(self), group, incarnation, state)
            }
            HostAction::Restore { group, state, .. } => self.applier().restore(group, state),
            HostAction::TakeSnapshot { group, order } => take_snapshot(env_of!(self), group, order),
            HostAction::Refused { group, id, reason } => self.on_proposal_refused(group, id, reason),
            HostAction::OutcomeUnknown { group, id } => {
                if !self.service.reply_to_proposer(id, ProposeReply::Unknown) {
                    self.proposals.on_proposal_lost(self.rt, (group, id.0), ProposalFailure::Unknown);
                }
            }
            HostAction::Failed { detail } => {
                self.rt.space.has_raft_log_failed = true;
                self.rt.log(LogEvent::MetadataStopped { detail });
            }
            HostAction::ReplicaLost { group, .. } => self.bootstrap.on_replica_lost(group),
            HostAction::MemberLost { group, node } => lost_members.push((group, node)),
            // The host also reports the replica as lost, which is handled above.
            HostAction::Contradiction { contradiction: raft::SafetyViolation::MissingEntries, .. } => {}
            HostAction::Contradiction { group, contradiction } => {
                let detail = format!("{}: {contradiction}", group_name(group));
                self.rt.log(LogEvent::MetadataStopped { detail });
            }
            HostAction::Stop(stop) => self.rt.report_metadata(Lifecycle::Stop(stop_reason(stop))),
            HostAction::ReadReady { group, id } => {
                let applied = self.raft.group(group).map_or(RaftIndex::ZERO, Group::applied);
                self.complete_read_index(group, id, ReadIndexReply::Ready(applied));
            }
            HostAction::ReadRefused { group, id, reason } => {
                let reply = match reason {
                    raft::Refusal::NotLeader { leader } => ReadIndexReply::NotLeader { hint: leader },
                    _ => ReadIndexReply::Overloaded,
                };
                self.complete_read_index(group, id, reply);
            }
            HostAction::Left { group } => self.applier().on_group_left(group),
            HostAction::RoleChanged { group, .. } => self.raft.on_role_changed(group),
            // An observer that lacks this entry could not keep its sessions during a halt.
            HostAction::MembersChanged { group, .. } => self.service.on_advanced(group),
        }
    }

    /// Delivers a read index result to the peer or local barrier that requested it.
    fn complete_read_index(&mut self, group: VnodeId, id: ReadId, reply: ReadIndexReply) {
        if let Some(reply) = self.service.reply_to_reader(id, reply) {
            let index = if let ReadIndexReply::Ready(index) = reply { Some(index) } else { None };
            self.barriers.on_read_index(group, id, index);
        }
    }

    fn on_proposal_refused(&mut self, group: VnodeId, id: ProposalId, reason: raft::Refusal) {
        let reply = match reason {
            raft::Refusal::NotLeader { leader } => ProposeReply::NotLeader { hint: leader },
            raft::Refusal::TooLarge => ProposeReply::Refused(ProposeRefusal::TooLarge),
            _ => ProposeReply::Refused(ProposeRefusal::Overloaded),
        };
        if !self.service.reply_to_proposer(id, reply) {
            self.proposals.on_proposal_lost(self.rt, (group, id.0), ProposalFailure::NotCommitted);
        }
    }

    fn applier(&mut self) -> Applier<'_> {
        let Self { rt, meta, raft, proposals, follower, service, .. } = self;
        Applier { supported: rt.config.build.version(), rt, meta, raft, proposals, follower, service }
    }
}

fn stop_reason(stop: consensus::Stop) -> StopReason {
    match stop {
        consensus::Stop::Unreadable(detail) => StopReason::Unreadable { volume: Volume::Raft, detail },
        consensus::Stop::LaterFormat(detail) => StopReason::NewerFormat { volume: Volume::Raft, detail },
        consensus::Stop::Damaged(detail) => StopReason::Damaged { detail },
    }
}
