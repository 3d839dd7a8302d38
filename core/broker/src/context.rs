//! The three lowest layers, which every owner above them needs, bundled into one argument.

use std::time::Duration;

use metadata::machine::Version;
use metadata::{cluster, vnode};
use peer::Message;
use peer::message::{Heartbeat, Revocations};
use storage::store::{self, SegmentStore};
use types::{NodeId, Offset, RaftIndex, RangeId, SegmentId, TopicId, VnodeId, WallTime};

use crate::api::action::LogEvent;
use crate::api::config::Config;
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::metadata::follower::Follower;
use crate::metadata::leader_calls::{LeaderCalls, Retry, Target};
use crate::metadata::permission_expiry::PermissionExpiry;
use crate::metadata::positions::Positions;
use crate::metadata::summaries::Summaries;
use crate::metadata::{
    Barriers, Bootstrap, CLUSTER, Catalog, Dispatcher, Env, PeerService, Proposals, RaftGroups,
    StartupBarrier,
};
use crate::replica::{Attempts, Replicas, Source, Verdict, is_node_gone};
use crate::runtime::awaited::Waiter;
use crate::runtime::tags::admin::AdminTimer;
use crate::runtime::{Completion, InternalEvent, Runtime, tags};

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) rt: Runtime,
    /// Code that needs nothing else takes only this.
    pub(crate) meta: Catalog,
    pub(crate) raft: RaftGroups,
    pub(crate) proposals: Proposals,
    pub(crate) barriers: Barriers,
    pub(crate) follower: Follower,
    pub(crate) positions: Positions,
    pub(crate) summaries: Summaries,
    pub(crate) bootstrap: Bootstrap,
    calls: LeaderCalls,
    service: PeerService,
    startup: StartupBarrier,
    permission_expiry: PermissionExpiry,
    pub(crate) replicas: Replicas,
    /// The stored hashes whose passwords the driver refuses.
    pub(crate) unusable_hashes: types::collections::SortedSet<std::sync::Arc<str>>,
}

/// Shortcuts for the most common calls.
impl Context {
    pub(crate) fn new(mut config: Config, store: Box<dyn SegmentStore>) -> Self {
        config.identity.flags.extend(config.build.flags().map(|(flag, _)| flag.into()));
        Self {
            meta: Catalog::new(&config),
            raft: RaftGroups::new(&config),
            proposals: Proposals::new(&config),
            barriers: Barriers::default(),
            follower: Follower::default(),
            positions: Positions::default(),
            summaries: Summaries::default(),
            unusable_hashes: Default::default(),
            bootstrap: Bootstrap::default(),
            calls: LeaderCalls::default(),
            service: PeerService::default(),
            startup: StartupBarrier::default(),
            permission_expiry: PermissionExpiry::default(),
            replicas: Replicas::new(store, &config.budget),
            rt: Runtime::new(config),
        }
    }

    /// No later entry in the local state of `vnode`, which must be complete, has changed the topic other than in its
    /// committed positions. Members can differ in this bound.
    pub(crate) fn last_change(&self, vnode: VnodeId, topic: TopicId) -> RaftIndex {
        self.service.last_change(vnode, topic)
    }

    /// For `node` and `control`. The catalog can change during any call to it.
    pub(crate) fn dispatcher(&mut self) -> Dispatcher<'_> {
        let Self {
            rt,
            meta,
            raft,
            calls,
            proposals,
            barriers,
            follower,
            service,
            bootstrap,
            startup,
            summaries,
            ..
        } = self;
        Dispatcher {
            rt,
            meta,
            raft,
            calls,
            proposals,
            barriers,
            follower,
            service,
            bootstrap,
            startup,
            summaries,
        }
    }

    /// First runs the metadata work that the previous handler has queued.
    pub(crate) fn next_completion(&mut self) -> Option<Completion> {
        while self.rt.has_metadata_work() {
            self.dispatcher().drain();
        }
        self.rt.next_completion()
    }

    fn proposing(&mut self) -> (Env<'_>, &mut Proposals) {
        (Env { rt: &mut self.rt, meta: &self.meta, raft: &mut self.raft }, &mut self.proposals)
    }

    pub(crate) fn reply(&mut self, id: RequestId, reply: impl Into<Reply>) {
        self.rt.reply(id, reply);
    }

    pub(crate) fn log(&mut self, event: LogEvent) {
        self.rt.log(event);
    }

    pub(crate) fn emit(&mut self, event: InternalEvent) {
        self.rt.emit(event);
    }

    /// Sends `request` to the target's leader, which may be this node. `tag` comes back once, with the outcome.
    pub(crate) fn call_leader(
        &mut self,
        target: Target,
        request: Message,
        retry: Retry,
        tag: impl Into<tags::Call>,
    ) {
        let mut env = Env { rt: &mut self.rt, meta: &self.meta, raft: &mut self.raft };
        self.calls.start(&mut env, target, request, retry, tag.into());
    }

    pub(crate) fn propose(&mut self, command: &vnode::Command, tag: impl Into<tags::Proposal>) {
        let mut env = Env { rt: &mut self.rt, meta: &self.meta, raft: &mut self.raft };
        self.proposals.propose(&mut env, &self.summaries, command, tag);
    }

    pub(crate) fn propose_to(
        &mut self,
        vnode: VnodeId,
        command: &vnode::Command,
        tag: impl Into<tags::Proposal>,
    ) {
        let (mut env, proposals) = self.proposing();
        proposals.propose_to(&mut env, vnode, command, tag);
    }

    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn propose_bytes(&mut self, group: VnodeId, term: Option<types::Term>, command: &[u8]) {
        let (mut env, proposals) = self.proposing();
        proposals.propose_bytes(&mut env, group, term, command);
    }

    pub(crate) fn propose_as_leader(&mut self, command: &vnode::Command, tag: impl Into<tags::Proposal>) {
        let mut env = Env { rt: &mut self.rt, meta: &self.meta, raft: &mut self.raft };
        self.proposals.propose_as_leader(&mut env, &self.summaries, command, tag);
    }

    pub(crate) fn propose_cluster(
        &mut self,
        command: &cluster::Command,
        tag: impl Into<tags::ClusterProposal>,
    ) {
        let (mut env, proposals) = self.proposing();
        proposals.propose_cluster(&mut env, command, tag);
    }

    pub(crate) fn request_replica(
        &mut self,
        source: impl Into<Source>,
        tag: impl Into<tags::Io>,
        request: store::Request,
    ) {
        self.replicas.request(&mut self.rt, &self.meta, source.into(), tag.into(), request);
    }

    pub(crate) fn on_download(&mut self, number: u64, result: archive::Result<archive::Reply>) {
        self.replicas.remote.on_object(&mut self.rt, &self.meta, &mut self.barriers, number, result);
    }

    pub(crate) fn submit_to_store(&mut self, tag: impl Into<tags::Io>, request: store::Request) {
        self.replicas.submit(&mut self.rt, tag.into(), request);
    }

    /// Has the failover of the range's active segment, or those of its ancestors, go ahead of the idle ranges.
    pub(crate) fn await_failover(&mut self, range: RangeId, waiter: Waiter) {
        if self.meta.cluster().version() < Version::RELEASE_0_6 {
            return;
        }
        let vnode = self.meta.state_for(range.topic);
        let unsealed =
            if vnode.active_segment(range).is_some() { vec![range] } else { vnode.open_ancestors_of(range) };
        for (segment, _) in unsealed.into_iter().filter_map(|range| vnode.active_segment(range)) {
            if self.rt.awaited_failovers.add(self.rt.now, segment, waiter) {
                self.rt.timers.set_earliest(AdminTimer::AwaitedFailovers, self.rt.now);
            }
        }
    }

    pub(crate) fn next_source(&self, segment: SegmentId, from: Offset, tried: &[Source]) -> Option<Source> {
        self.replicas.next_source(&self.rt, &self.meta, segment, from, tried)
    }

    /// Where a read begins. If the segment has no source, the local store reports it missing.
    pub(crate) fn first_source(&self, segment: SegmentId, from: Offset) -> Source {
        self.next_source(segment, from, &[]).unwrap_or(Source::Node(self.rt.config.node))
    }

    pub(crate) fn verdict(&self, attempts: &Attempts) -> Verdict {
        attempts.verdict(&self.replicas, &self.rt, &self.meta)
    }

    /// Whether the node has been removed from the cluster and will not answer again.
    pub(crate) fn is_node_gone(&self, node: NodeId) -> bool {
        is_node_gone(&self.rt, &self.meta, node)
    }

    pub(crate) fn are_replicas_removed(&self, segment: &vnode::Segment) -> bool {
        segment.remote.is_none() && segment.replicas.iter().all(|node| self.is_node_gone(*node))
    }

    pub(crate) fn serves_topic(&self, topic: TopicId) -> bool {
        self.rt.is_serving() && self.meta.is_topic_loaded(topic)
    }

    /// Whether this node and those that it is connected to are at most half of the cluster.
    pub(crate) fn is_in_minority(&self) -> bool {
        let peers = self.meta.cluster().nodes().filter(|(id, _)| *id != self.rt.config.node).count();
        2 * (self.raft.connected_peers().len() + self.raft.voting_only_peers().len()) < peers
    }

    /// Whether open sessions may no longer rely on the local users and grants.
    pub(crate) fn have_permissions_expired(&self) -> bool {
        self.permission_expiry.has_passed(&self.rt, &self.raft, &self.barriers)
    }

    pub(crate) fn tick_permission_expiry<'a>(
        &mut self,
        peers: impl Iterator<Item = (NodeId, &'a Heartbeat)>,
    ) -> Revocations {
        let mut env = Env { rt: &mut self.rt, meta: &self.meta, raft: &mut self.raft };
        self.permission_expiry.tick(&mut env, &mut self.barriers, peers)
    }

    /// Whether `period`, which is a setting of the cluster, has certainly passed since `at`. The time for which this
    /// node has been cut off does not count, because the others may have lengthened it.
    pub(crate) fn has_period_passed(&self, at: WallTime, period: Duration) -> bool {
        let age = self.barriers.cluster_metadata_age(self.rt.now);
        // A follower that returns hears of the leader before it has caught up with the lease's renewals.
        let has_caught_up = self.raft.leads(CLUSTER) || age < self.rt.config.lease.duration();
        let unconfirmed = if self.raft.has_cluster_leader() && has_caught_up { Duration::ZERO } else { age };
        unconfirmed < self.rt.config.permissions_age_max
            && self.rt.confirmed_age_ms(at).map(Duration::from_millis)
                >= Some(period.saturating_add(unconfirmed))
    }
}
