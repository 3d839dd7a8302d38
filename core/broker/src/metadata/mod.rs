//! This node's view of the replicated metadata: it accepts proposals and emits events in log order.
//!
//! Owns the state machine of every Raft group, the local Raft replicas (`consensus`) and the pending
//! proposals. `routing` maps topics to vnodes, `redirect` retries commands that reached the wrong vnode,
//! and `apply` turns applied commands into events. Callers decide what to propose.
//!
//! Invariants:
//! - A result is reported only after its entry is durable on a quorum and applied locally.
//! - Every proposal has exactly one outcome. A failure is reported, never dropped.
//! - An empty vnode writes nothing until the node approves the bootstrap, and the cluster Raft group starts
//!   after that vnode. The node therefore never depends on state that a crash between the two could lose.
//! - Position commits that arrive while a commit entry is in flight are batched into the next entry.

mod apply;
mod cluster_age;
mod cluster_settings;
pub(crate) mod deferred;
mod error;
mod feed;
pub(crate) mod forced;
mod forwarding;
pub(crate) mod interest;
mod isolated_replica;
#[cfg(any(test, feature = "test-hooks"))]
mod leader_history;
mod lookup;
mod lost_quorum;
pub(crate) mod nodes;
mod observer;
mod origin;
mod partial_view;
pub(crate) mod placement_rules;
pub(crate) mod positions;
mod proposals;
mod read_barrier;
pub mod recovery;
mod redirect;
pub(crate) mod retention_rules;
mod routing;
mod rpc;
mod rpc_handlers;
pub mod salvage;
mod skipped_proposals;
mod snapshots;
mod startup_barrier;
mod state_machine;
mod stats;
pub(crate) mod summaries;
mod ticks;
mod version_mismatch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use consensus::{Action as HostAction, Host};
use metadata::cluster::Cluster;
use metadata::machine::Version;
use metadata::vnode::Vnode;
use peer::message::{ProposeReply, ReadIndexReply};
use raft::{Group, Role};
use storage::{disk, raft_log};
use types::{Instant, NodeId, RaftIndex, SegmentId, Term, TopicId, VnodeId};

use crate::api::action::{Action, LogEvent, StopReason};
use crate::api::config::{BootstrapMode, Config};
use crate::api::event::Volume;
use crate::runtime::tags::metadata::MetadataTimer;
use crate::runtime::{Completion, InternalEvent, Lifecycle, ProposalFailure, Runtime};
use state_machine::StateMachine;

pub use error::MetadataError;
pub(crate) use error::cluster_error_reason;
#[cfg(any(test, feature = "test-hooks"))]
pub use leader_history::LeaderDecision;
pub(crate) use routing::cover_all;
pub(crate) use stats::is_lagging;

/// Id of the cluster Raft group, which holds cluster-wide metadata. No vnode uses this id.
pub const CLUSTER: VnodeId = VnodeId(u64::MAX - 2);
/// The vnode that a new ring starts with.
pub(crate) const FIRST_VNODE: VnodeId = VnodeId(0);
/// Deleted topics tolerated in the topic-to-vnode map, on top of one per live topic, before it is pruned.
const DELETED_TOPICS_MAX: usize = 1024;

/// Local state of one vnode.
#[derive(Debug, Default)]
struct Shard {
    state_machine: StateMachine<Vnode>,
    /// Position commits queued until the in-flight commit entry completes.
    commits: VecDeque<redirect::QueuedCommit>,
    commit_in_flight: bool,
}

/// All metadata known to this node.
#[derive(Debug)]
pub(crate) struct Metadata {
    node: NodeId,
    /// Tells this process's proposals from those of the node's earlier processes.
    incarnation: u64,
    defaults: placement_rules::Defaults,
    names: lookup::NameCache,
    pub(crate) fetched_positions: positions::FetchedPositions,
    host: Host,
    /// The highest machine version that this build applies.
    supported: Version,
    /// The lowest machine version of a cluster that this build serves.
    version_min: Version,
    /// When the node learned that the cluster is below that version.
    unfinalized_since: Option<Instant>,
    /// The first higher version that a group was seen to run at.
    left_behind: Option<Version>,
    cluster: StateMachine<Cluster>,
    cluster_age: cluster_age::ClusterAge,
    shards: BTreeMap<VnodeId, Shard>,
    /// The vnode that owns each topic. May still contain deleted topics, so lookups check the vnode.
    topics: BTreeMap<TopicId, VnodeId>,
    /// Topics that have left their source vnode and have not yet appeared at the destination.
    in_transit: BTreeMap<TopicId, routing::InTransit>,
    summaries: summaries::Summaries,
    redirects: redirect::Redirects,
    /// Returned by lookups for a topic that no vnode has.
    empty_vnode: Vnode,
    pending: BTreeMap<forwarding::ProposalKey, proposals::Pending>,
    next_proposal: u64,
    /// The vnodes that may have queued position commits.
    committing: BTreeSet<VnodeId>,
    /// Whether this node bootstraps a new cluster when it has no Raft groups.
    bootstraps: bool,
    bootstrap: BootstrapState,
    /// Empty groups created by this node, which do not start until the bootstrap is approved.
    deferred_groups: BTreeSet<VnodeId>,
    forwarder: forwarding::ProposalForwarder,
    observer: observer::Observer,
    /// The vnodes whose local state is partial.
    views: BTreeMap<VnodeId, partial_view::View>,
    views_to_poll: BTreeSet<VnodeId>,
    interest: interest::Interest,
    feeds: feed::Feeds,
    inbound: rpc_handlers::InboundRpcs,
    /// RPC replies waiting to be sent.
    replies: Vec<(rpc_handlers::Caller, peer::Message)>,
    /// Groups with newly applied entries whose observers have not been woken. Waking waits until the state
    /// machine has caught up with the Raft replica, or a snapshot could claim entries that it lacks.
    advanced_groups: BTreeSet<VnodeId>,
    announces_next_step: bool,
    /// Groups whose local role changed. A group stays here while this node is its leader but is not yet
    /// ready.
    role_changes: BTreeSet<VnodeId>,
    /// Connected peers.
    connected: BTreeSet<NodeId>,
    /// Set when the node list or ring may have changed, until `ClusterChanged` is emitted.
    cluster_changed: bool,
    cluster_settings: cluster_settings::ClusterSettings,
    now: Instant,
    /// Ticks left of the current fast election.
    extra_ticks: u8,
    /// Members that lost their data, to be removed once the host's actions are drained.
    lost_members: Vec<(VnodeId, NodeId)>,
    /// Local replicas whose loss has not been reported yet.
    lost_replicas: Vec<VnodeId>,
    isolation: isolated_replica::Isolation,
    startup_barrier: startup_barrier::StartupBarrier,
    read_barriers: read_barrier::ReadBarriers,
    /// Vnodes that failed their last quorum probe.
    without_quorum: BTreeSet<VnodeId>,
    #[cfg(any(test, feature = "test-hooks"))]
    leader_decisions: Vec<LeaderDecision>,
    /// Commands applied in any Raft group, as a member or not.
    #[cfg(any(test, feature = "test-hooks"))]
    applied_count: u64,
    /// Whether recovery has been reported for (the cluster metadata, the vnodes).
    ready: (bool, bool),
    /// Events and results in log order, until `drain` hands them to the runtime.
    completions: Vec<Completion>,
}

/// Startup state of this node's initial Raft groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BootstrapState {
    /// The Raft log is still being read.
    Loading,
    /// No group has committed anything. The node must approve before they start.
    AwaitingApproval,
    /// The groups are starting or running.
    Started,
}

impl Metadata {
    pub(crate) fn new(config: &Config) -> Self {
        // The seed differs in every process, so this value does too.
        let incarnation = (config.seed >> 64) as u64 ^ config.seed as u64;
        let host = consensus::Config {
            snapshot_bytes: config.snapshot_bytes,
            snapshot_entries: config.snapshot_entries,
            log: config.raft_log.clone(),
            ..consensus::Config::new(config.node, incarnation)
        };
        Self {
            node: config.node,
            incarnation,
            defaults: config.into(),
            names: lookup::NameCache::default(),
            fetched_positions: positions::FetchedPositions::new(),
            host: Host::new(host),
            supported: config.build.version(),
            version_min: config.build.version_min,
            unfinalized_since: None,
            left_behind: None,
            cluster: StateMachine::default(),
            cluster_age: cluster_age::ClusterAge::default(),
            shards: BTreeMap::new(),
            topics: BTreeMap::new(),
            in_transit: BTreeMap::new(),
            summaries: BTreeMap::new(),
            redirects: redirect::Redirects::default(),
            empty_vnode: Vnode::default(),
            pending: BTreeMap::new(),
            next_proposal: 0,
            committing: BTreeSet::new(),
            bootstraps: matches!(config.bootstrap, BootstrapMode::Create { .. }),
            bootstrap: BootstrapState::Loading,
            deferred_groups: BTreeSet::new(),
            forwarder: forwarding::ProposalForwarder::default(),
            observer: observer::Observer::default(),
            views: BTreeMap::new(),
            views_to_poll: BTreeSet::new(),
            interest: interest::Interest::default(),
            feeds: feed::Feeds::default(),
            inbound: rpc_handlers::InboundRpcs::default(),
            replies: Vec::new(),
            advanced_groups: BTreeSet::new(),
            announces_next_step: false,
            role_changes: BTreeSet::new(),
            connected: BTreeSet::new(),
            cluster_changed: false,
            cluster_settings: config.into(),
            now: Instant(0),
            extra_ticks: 0,
            lost_members: Vec::new(),
            lost_replicas: Vec::new(),
            isolation: isolated_replica::Isolation::default(),
            startup_barrier: startup_barrier::StartupBarrier::default(),
            read_barriers: read_barrier::ReadBarriers::default(),
            without_quorum: BTreeSet::new(),
            #[cfg(any(test, feature = "test-hooks"))]
            leader_decisions: Vec::new(),
            #[cfg(any(test, feature = "test-hooks"))]
            applied_count: 0,
            ready: (false, false),
            completions: Vec::new(),
        }
    }

    /// The state of every vnode. A migrating topic may appear in two of them, or in none.
    pub(crate) fn vnodes(&self) -> impl Iterator<Item = &Vnode> {
        self.shards.values().map(|shard| shard.state_machine.state())
    }

    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn vnode(&self, vnode: VnodeId) -> Option<&Vnode> {
        self.shards.get(&vnode).map(|shard| shard.state_machine.state())
    }

    /// Whether the segment is registered or prepared.
    pub(crate) fn contains_segment(&self, segment: SegmentId) -> bool {
        self.state_for(segment.range.topic).references_segment(segment)
    }

    /// The cluster metadata, as of the last locally applied entry.
    pub(crate) fn cluster(&self) -> &Cluster {
        self.cluster.state()
    }

    pub(crate) fn has_log_failed(&self) -> bool {
        self.host.has_failed()
    }

    pub(crate) fn log_gauges(&self) -> raft_log::Gauges {
        self.host.gauges()
    }

    /// Whether the initial groups are waiting for the node to approve the bootstrap.
    pub(crate) fn awaits_bootstrap(&self) -> bool {
        self.bootstrap == BootstrapState::AwaitingApproval
    }

    pub(crate) fn start(&mut self, rt: &mut Runtime) {
        rt.timers.set(MetadataTimer::MarkDurable, rt.now);
        self.host.start();
        self.drain(rt);
    }

    pub(crate) fn on_disk_completion(&mut self, rt: &mut Runtime, completion: disk::Completion) {
        self.host.complete(completion);
        self.drain(rt);
    }

    pub(crate) fn set_now(&mut self, now: Instant) {
        self.now = now;
    }

    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.connected.contains(&node)
    }

    /// Whether this node has, or is creating, a Raft replica of `group`.
    pub(crate) fn hosts_group(&self, group: VnodeId) -> bool {
        self.host.has_replica(group)
    }

    pub(crate) fn group(&self, group: VnodeId) -> Option<&Group> {
        self.host.group(group)
    }

    /// Groups that this node leads and in which it has applied all entries of earlier terms.
    pub(crate) fn led_groups(&self) -> impl Iterator<Item = VnodeId> {
        self.host.groups().filter(|(_, group)| group.is_ready()).map(|(id, _)| id)
    }

    /// Whether this node leads `group` and has applied all entries of earlier terms.
    pub(crate) fn is_ready_leader(&self, group: VnodeId) -> bool {
        self.group(group).is_some_and(Group::is_ready)
    }

    /// Starts the initial groups of a new cluster.
    pub(crate) fn bootstrap(&mut self, rt: &mut Runtime) {
        self.start_deferred_groups();
        self.host.create_group(FIRST_VNODE, &[self.node]);
        self.drain(rt);
    }

    /// Whether this is a single-node cluster, where no peer can restore lost state.
    fn is_alone(&self) -> bool {
        self.bootstraps
            && self.connected.is_empty()
            && self.cluster().nodes().count() <= 1
            && self.host.groups().all(|(_, group)| group.members().len() <= 1)
    }

    /// Stops a single node that has lost a replica. The founder of a larger cluster looks like one until its
    /// other groups are loaded.
    fn report_lost_replicas(&mut self, rt: &mut Runtime) {
        let may_find_peers = || self.bootstrap != BootstrapState::AwaitingApproval && self.host.is_loading();
        if self.lost_replicas.is_empty() || (self.is_alone() && may_find_peers()) {
            return;
        }
        // Only the cluster Raft group could show that no other node exists.
        let awaits_peers = rt.config.accepts_peers
            && self.bootstrap != BootstrapState::AwaitingApproval
            && (self.host.has_lost_replica(CLUSTER) || !self.host.has_replica(CLUSTER));
        for group in std::mem::take(&mut self.lost_replicas).into_iter().map(group_name) {
            if self.is_alone() && !awaits_peers {
                let detail = format!("the log entries or the snapshot of {group} cannot be decoded");
                return self.report(Lifecycle::Stop(StopReason::Damaged { detail }));
            }
            rt.log(LogEvent::RaftReplicaLost { group });
        }
    }

    fn emit(&mut self, event: InternalEvent) {
        self.completions.push(Completion::Event(event));
    }

    fn report(&mut self, report: Lifecycle) {
        self.completions.push(Completion::Lifecycle(report));
    }

    /// Processes the Raft host's actions until none remain. Every entry point ends with this.
    fn drain(&mut self, rt: &mut Runtime) {
        loop {
            if let Some(action) = self.host.next_action() {
                self.handle_host_action(rt, action);
            } else if !self.propose_commits() {
                break;
            }
        }
        for group in std::mem::take(&mut self.advanced_groups) {
            self.wake_observers(group);
            self.wake_feed(group);
        }
        self.flush_outbound(rt);
        if let Some(action) = self.host.next_action() {
            // A queued proposal went into the local log, because this node now leads its group.
            self.handle_host_action(rt, action);
            return self.drain(rt);
        }
        self.report_lost_replicas(rt);
        self.report_new_leadership();
        self.report_recovery();
        self.complete_read_barriers(rt);
        self.resume_ticks(rt);
        if std::mem::take(&mut self.cluster_changed) {
            self.adopt_cluster_settings(rt);
            self.emit(InternalEvent::ClusterChanged);
        }
        if std::mem::take(&mut self.announces_next_step) || !self.completions.is_empty() {
            self.emit(InternalEvent::MetadataAdvanced);
            self.completions.drain(..).for_each(|completion| rt.complete(completion));
        }
        if let Some((group, node)) = self.lost_members.pop() {
            self.change_members(rt, group, raft::Change::Remove(node));
        }
    }

    fn handle_host_action(&mut self, rt: &mut Runtime, host_action: HostAction) {
        match host_action {
            HostAction::Disk(job) => rt.out.push(Action::Disk(Volume::Raft, job)),
            HostAction::LogEvent(log_event) => rt.log(LogEvent::RaftLog(log_event)),
            HostAction::Loaded => self.on_log_loaded(),
            HostAction::ReplicaLoaded { group, state, is_blank } => {
                self.on_group_loaded(group, state, is_blank)
            }
            HostAction::Apply { group, entry, proposal } => self.apply(group, entry, proposal),
            HostAction::DecodeSnapshot { group, incarnation, state } => {
                self.decode_snapshot(rt, group, incarnation, state)
            }
            HostAction::Restore { group, state, .. } => self.restore(rt, group, state),
            HostAction::TakeSnapshot { group, order } => self.take_snapshot(rt, group, order),
            HostAction::Refused { group, id, reason } => self.on_proposal_refused(group, id, reason),
            HostAction::OutcomeUnknown { group, id } => {
                if !self.reply_to_proposer(id, ProposeReply::Unknown) {
                    self.on_proposal_lost((group, id.0), ProposalFailure::Unknown);
                }
            }
            HostAction::Failed { detail } => rt.log(LogEvent::MetadataStopped { detail }),
            HostAction::ReplicaLost { group, .. } => self.lost_replicas.push(group),
            HostAction::MemberLost { group, node } => self.lost_members.push((group, node)),
            // The host also reports the replica as lost, which is handled above.
            HostAction::Contradiction { contradiction: raft::SafetyViolation::MissingEntries, .. } => {}
            HostAction::Contradiction { group, contradiction } => {
                let detail = format!("{}: {contradiction}", group_name(group));
                rt.log(LogEvent::MetadataStopped { detail });
            }
            HostAction::Stop(stop) => self.report(Lifecycle::Stop(stop_reason(stop))),
            HostAction::ReadReady { group, id } => {
                let applied = self.host.group(group).map_or(RaftIndex::ZERO, Group::applied);
                self.complete_read_index(group, id, ReadIndexReply::Ready(applied));
            }
            HostAction::ReadRefused { group, id, reason } => {
                let reply = match reason {
                    raft::Refusal::NotLeader { leader } => ReadIndexReply::NotLeader { hint: leader },
                    _ => ReadIndexReply::Overloaded,
                };
                self.complete_read_index(group, id, reply);
            }
            HostAction::Left { group } => self.on_group_left(group),
            HostAction::RoleChanged { group, .. } => drop(self.role_changes.insert(group)),
            HostAction::MembersChanged { .. } => {}
        }
    }

    /// Called once the Raft log has been read. A bootstrapping node with nothing committed waits for
    /// approval. An earlier boot that only created its groups is treated as if it never happened.
    fn on_log_loaded(&mut self) {
        // Peers may already have announced a joining vnode, whose group could not be created until now.
        self.cluster_changed = true;
        if self.bootstraps && (self.host.is_new() || self.deferred_groups.contains(&FIRST_VNODE)) {
            self.bootstrap = BootstrapState::AwaitingApproval;
            return self.report(Lifecycle::BootstrapNeeded);
        }
        self.start_deferred_groups();
    }

    fn on_group_loaded(&mut self, group: VnodeId, state: Option<Bytes>, is_blank: bool) {
        if let Err(error) = self.load_state(group, state) {
            return self.on_restore_failed(group, error);
        }
        let is_first = is_blank && self.host.is_sole_initial_member(group);
        if self.bootstrap != BootstrapState::Started && is_first {
            self.deferred_groups.insert(group);
        } else {
            self.start_group(group);
        }
    }

    fn start_deferred_groups(&mut self) {
        self.bootstrap = BootstrapState::Started;
        for group in std::mem::take(&mut self.deferred_groups) {
            self.start_group(group);
        }
    }

    fn start_group(&mut self, group: VnodeId) {
        self.host.start_group(group);
        // The group's vnode may have left the ring in the meantime.
        self.cluster_changed = true;
        if group == FIRST_VNODE && self.host.is_sole_initial_member(FIRST_VNODE) {
            // No-op if the group exists.
            self.host.create_group(CLUSTER, &[self.node]);
        }
    }

    /// Resets the local replica's state machine to a snapshot, or to the empty state for `None`.
    fn load_state(
        &mut self,
        group: VnodeId,
        state: Option<Bytes>,
    ) -> Result<(), state_machine::RestoreError> {
        if group == CLUSTER {
            self.on_cluster_state_replaced();
            return self.cluster.restore(self.supported, state);
        }
        let state_machine = &mut self.shards.entry(group).or_default().state_machine;
        let before = state_machine.state().clone();
        state_machine.restore(self.supported, state)?;
        self.on_snapshot_installed(group, &before);
        Ok(())
    }

    fn restore(&mut self, rt: &mut Runtime, group: VnodeId, state: Bytes) {
        self.free_off_thread(rt, group);
        if let Err(error) = self.load_state(group, Some(state)) {
            self.on_restore_failed(group, error);
        }
        self.resolve_skipped_proposals(group);
        self.advanced_groups.insert(group);
    }

    fn restore_observed(&mut self, rt: &mut Runtime, group: VnodeId, index: RaftIndex, state: Bytes) {
        let result = if group == CLUSTER {
            self.on_cluster_state_replaced();
            self.cluster.restore_observed(self.supported, state)
        } else {
            let state_machine = &mut self.shards.entry(group).or_default().state_machine;
            let before = state_machine.state().clone();
            let result = state_machine.restore_observed(self.supported, state);
            self.on_snapshot_installed(group, &before);
            result
        };
        if let Err(state_machine::RestoreError::NewerVersion(version)) = result {
            self.report_unsupported_version(group, Some(version));
        } else if let Err(error) = result {
            let detail =
                format!("cannot load a peer's snapshot of {} at index {index}: {error:?}", group_name(group));
            rt.log(LogEvent::MetadataStopped { detail });
        }
        self.resolve_skipped_proposals(group);
    }

    /// Returns the local replica's last applied index and its encoded state.
    fn encode_snapshot(&self, group: VnodeId) -> Option<(RaftIndex, Bytes)> {
        match group {
            CLUSTER => self.cluster.save(),
            vnode => self.shards.get(&vnode)?.state_machine.save(),
        }
    }

    /// The last index applied to the local state of `group`, counting entries that carry no command.
    fn applied_index(&self, group: VnodeId) -> RaftIndex {
        let last_command = match group {
            CLUSTER => self.cluster().applied(),
            vnode => {
                self.shards.get(&vnode).map_or(RaftIndex::ZERO, |shard| shard.state_machine.state().applied())
            }
        };
        if let Some(view) = self.views.get(&group) {
            return view.through;
        }
        let catching_up = self.is_catching_up(group);
        let local = self.host.group(group).filter(|_| !catching_up).map_or(RaftIndex::ZERO, Group::applied);
        let observed =
            if self.is_observed(group) { self.observer.last_index(group) } else { RaftIndex::ZERO };
        last_command.max(local).max(observed)
    }

    /// The applied index of the vnode that owns `topic`.
    pub(crate) fn topic_applied_index(&self, topic: TopicId) -> RaftIndex {
        self.owner_of(topic).map_or(RaftIndex::ZERO, |owner| self.applied_index(owner))
    }

    fn is_catching_up(&self, group: VnodeId) -> bool {
        match group {
            CLUSTER => self.cluster.is_catching_up(),
            vnode => self.shards.get(&vnode).is_some_and(|shard| shard.state_machine.is_catching_up()),
        }
    }

    fn on_group_left(&mut self, group: VnodeId) {
        match group {
            CLUSTER => self.cluster.drop_replica(),
            vnode => {
                if let Some(shard) = self.shards.get_mut(&vnode) {
                    shard.state_machine.drop_replica();
                }
            }
        }
        self.release_observers(group);
        self.drop_removed_vnodes();
    }

    /// The vnodes of the current ring.
    fn ring_vnodes(&self) -> Vec<VnodeId> {
        self.cluster()
            .topology()
            .map_or_else(Vec::new, |topology| topology.placements.keys().copied().collect())
    }

    /// The nodes that the cluster metadata assigns to `group`.
    pub(crate) fn placement(&self, group: VnodeId) -> Vec<NodeId> {
        let Some(topology) = self.cluster().topology() else { return Vec::new() };
        let joining =
            topology.joining_vnode().filter(|(vnode, _)| *vnode == group).map(|(_, nodes)| nodes.to_vec());
        topology.placements.get(&group).cloned().or(joining).unwrap_or_default()
    }

    /// The current term of `group`, if this node is its leader.
    fn leader_term(&self, group: VnodeId) -> Option<Term> {
        self.host.group(group).filter(|group| group.role() == Role::Leader).map(Group::term)
    }
}

/// A Raft group's name for logs and error messages.
pub(crate) fn group_name(group: VnodeId) -> String {
    if group == CLUSTER { "the cluster Raft group".to_owned() } else { format!("vnode {group}") }
}

fn stop_reason(stop: consensus::Stop) -> StopReason {
    match stop {
        consensus::Stop::Unreadable(detail) => StopReason::Unreadable { volume: Volume::Raft, detail },
        consensus::Stop::LaterFormat(detail) => StopReason::NewerFormat { volume: Volume::Raft, detail },
        consensus::Stop::Damaged(detail) => StopReason::Damaged { detail },
    }
}
