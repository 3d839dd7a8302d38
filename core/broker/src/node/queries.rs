//! Queries for the driver: readiness, metrics, logs and traces.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peer::Message;
use storage::store;
use types::{NodeId, TopicId, VnodeId};
use wire::Reason;

use super::{Node, stats};
use crate::admin::{self, RangeOutline};
use crate::api::event::Volume;
use crate::api::session::{LockedUser, Operation, Permissions, Resource, Session, UserInfo};
use crate::api::stats::{Gauges, QuorumStats, StateHash, TopicStats};
use crate::api::tier::TierGauges;
use crate::api::trace::TraceEvent;
use crate::auth;
use crate::control::{self, JoinCheck, Registration, recovery};
use crate::groups::lag::GroupLags;
use crate::maintenance::HeldSplit;
use crate::metadata::CLUSTER;

/// How long a node that reaches no quorum at all keeps its Kafka clients. Longer than an election.
const CUT_OFF_TIMEOUT: Duration = Duration::from_secs(5);

impl Node {
    /// The RPC that asks the cluster Raft group's leader to confirm its quorum.
    pub const QUORUM_PROBE: Message = Message::ReadIndex { vnode: CLUSTER };

    /// This node's registration, according to its local metadata.
    pub fn registration(&self) -> Registration {
        control::registration(&self.ctx)
    }

    /// Whether the local replica of the cluster Raft group leads or hears from a leader. That implies a
    /// recent quorum, because a leader without one steps down. Always `false` on a node without a replica.
    pub fn has_cluster_leader(&self) -> bool {
        self.ctx.raft.has_cluster_leader()
    }

    /// The connected peers, with the likeliest leader of the cluster Raft group first.
    pub fn cluster_leader_candidates(&self) -> Vec<NodeId> {
        self.ctx.raft.candidates(&self.ctx.meta, CLUSTER)
    }

    /// Whether every vnode is unloaded or lacks a quorum, as this node sees it.
    pub fn has_no_usable_vnode(&self) -> bool {
        self.ctx.raft.has_no_usable_vnode(&self.ctx.meta)
    }

    /// Whether the Raft log has stopped accepting writes after a disk error.
    pub fn has_raft_log_failed(&self) -> bool {
        self.ctx.raft.has_log_failed()
    }

    /// Runs a round of `check` and adds its requests to `queries`. Returns what the node is waiting for.
    pub fn poll_join(&self, check: &mut JoinCheck, queries: &mut Vec<(NodeId, Message)>) -> Option<String> {
        check.poll(&self.ctx, queries)
    }

    /// Starts the `request`, if there is one, by the next flush. Returns its outcome once.
    pub fn poll_recovery(&mut self, request: Option<recovery::Request>) -> Option<recovery::Outcome> {
        self.recovery.poll(&mut self.ctx, request)
    }

    /// Whether this node has left its work to the others, so that its clients must move to them.
    pub fn is_withdrawn(&self) -> bool {
        self.health.is_withdrawn()
    }

    /// Whether this node takes part in its Raft groups. A withdrawn node does, if its Raft volume is healthy.
    pub fn keeps_vote(&self) -> bool {
        self.health.keeps_vote()
    }

    /// Why the driver must close its Kafka connections and refuse new ones. Their clients would keep asking this
    /// node for metadata, however stale. `without_quorum` is the time since [`Self::has_cluster_leader`] last held
    /// or a [`Self::QUORUM_PROBE`] succeeded.
    pub fn kafka_problem(&self, without_quorum: Duration) -> Option<&'static str> {
        // A minority may have some usable vnodes, and a node without connections does not probe any.
        let is_apart = || {
            let has_peers = self.registered_peers().next().is_some();
            has_peers && (self.has_no_usable_vnode() || self.ctx.is_in_minority())
        };
        // A node that asks for another id serves under its own, because the others still send clients to it.
        if !matches!(self.registration(), Registration::Member | Registration::BrokerIdChanged { .. }) {
            Some("this node is not a member of the cluster")
        } else if self.ctx.rt.is_suspended() {
            Some("the metadata needs a newer release")
        } else if self.is_withdrawn() {
            Some("this node has withdrawn because of its storage")
        } else if without_quorum >= CUT_OFF_TIMEOUT && is_apart() {
            Some("this node is cut off from the cluster")
        } else if without_quorum >= CUT_OFF_TIMEOUT && self.ctx.have_permissions_expired() {
            Some("this node cannot confirm its users and grants")
        } else {
            None
        }
    }

    /// Whether a disk job on `volume` is stuck.
    pub fn is_volume_hung(&self, volume: Volume) -> bool {
        self.health.is_volume_hung(volume)
    }

    /// Names this node's unusable data directories and their faults.
    pub fn storage_fault(&self) -> Option<&str> {
        self.health.fault_of(self.ctx.rt.config.node)
    }

    /// The other nodes that are registered in the local metadata.
    pub fn registered_peers(&self) -> impl Iterator<Item = NodeId> {
        self.ctx.meta.cluster().nodes().map(|(id, _)| id).filter(|id| *id != self.ctx.rt.config.node)
    }

    /// Whether a live quota limits the producers that no quota names.
    #[must_use]
    pub fn has_default_produce_quota(&self) -> bool {
        let unnamed = types::quota::Client { user: "".into(), id: "".into() };
        self.ctx.meta.cluster().quotas().limit(&unnamed, types::quota::Kind::ProducedBytes).is_some()
    }

    /// The `retention.bytes` of the topics that set none.
    #[must_use]
    pub fn default_retention_bytes(&self) -> Option<u64> {
        self.ctx.meta.defaults().number(types::settings::RETENTION_BYTES)
    }

    /// The settings for which this node uses the cluster's value instead of its own.
    pub fn overridden_settings(&self) -> Vec<crate::api::settings::OverriddenSetting> {
        self.ctx.meta.settings().overridden().to_vec()
    }

    /// The number of vnodes on the ring, or `None` before the cluster has one.
    pub fn vnode_count(&self) -> Option<usize> {
        self.ctx.meta.cluster().topology().map(|topology| topology.ring.len())
    }

    /// The client addresses of the nodes that follow this one in id order, for clients to fail over to.
    /// Unreachable nodes are included, because this node may be the one that is cut off.
    pub fn other_brokers(&self) -> Vec<Bytes> {
        crate::native::routes::other_brokers(&self.ctx)
    }

    /// Whether the upgrade that brings share groups is finalized, as far as this node knows.
    #[must_use]
    pub fn has_share_groups(&self) -> bool {
        self.ctx.meta.has_share_groups()
    }

    /// All ranges of a topic, in order, or `None` if there is no such topic. The caller checks access.
    ///
    /// # Errors
    /// `Unavailable` if this node has not loaded the topic, which it then starts to do.
    pub fn topic_outline(&mut self, name: &str) -> Result<Option<Vec<RangeOutline>>, Reason> {
        admin::topic_outline(&mut self.ctx, &self.writer, &self.reader, name)
    }

    /// The password hashes of all users, as this node knows them.
    pub fn stored_hashes(&self) -> Vec<crate::api::session::StoredHash> {
        self.ctx.meta.cluster().stored_hashes().collect()
    }

    /// The lowest id of a node: a random number that all nodes know, and no client before its login.
    pub fn lowest_node_id(&self) -> types::NodeId {
        self.ctx.meta.cluster().nodes().map(|(id, _)| id).min().unwrap_or(self.ctx.rt.config.node)
    }

    /// A user's password hash and global permissions, as this node knows them.
    pub fn stored_user(&self, name: &str) -> Option<(Arc<str>, Permissions)> {
        self.ctx.meta.cluster().user(name).map(|user| (user.hash.shared(), user.permissions))
    }

    /// The session's current permissions and role, or `None` if it was revoked or its credential was replaced.
    pub fn user_info(&self, session: &Session) -> Option<UserInfo> {
        auth::user_info(&self.ctx.meta, session)
    }

    /// Whether a deny rule keeps the session from this operation, for what the driver serves itself.
    pub fn is_denied(&self, session: &Session, operation: Operation, resource: Resource<'_>) -> bool {
        auth::is_denied(&self.ctx, session, operation, resource)
    }

    /// Whether the session may read the topic, which need not exist.
    pub fn may_read(&self, session: &Session, topic: &str) -> bool {
        auth::can_consume(&self.ctx, session, topic.as_bytes(), None)
    }

    /// Whether the session may read every topic, whatever its name.
    pub fn may_read_every_topic(&self, session: &Session) -> bool {
        auth::authorize_every_topic(&self.ctx, session, Operation::Read)
    }

    /// Whether a deny rule may hide something from the session, so that it cannot share lists with other viewers.
    pub fn has_deny_rules(&self, session: &Session) -> bool {
        session.names().any(|name| self.ctx.meta.cluster().rules().has_deny_rules(name))
    }

    /// Whether the session may no longer do anything, so that its connection should close.
    pub fn is_revoked(&self, session: &Session) -> bool {
        auth::is_revoked(&self.ctx.meta, session)
    }

    /// The lockouts in force, sorted by user and address.
    pub fn locked_users(&self) -> impl Iterator<Item = LockedUser<'_>> {
        auth::locked_users(&self.ctx)
    }

    /// The number of (user, address) pairs that are locked out now.
    pub fn active_lockout_count(&self) -> usize {
        self.ctx.meta.cluster().locked_count(self.ctx.rt.wall)
    }

    /// Describes at most `max` topics in id order, starting at `first`, and returns where the next page
    /// starts. Covers only the topics in the local metadata.
    pub fn topic_stats(&self, first: TopicId, max: usize) -> (Vec<TopicStats>, Option<TopicId>) {
        stats::topic_stats(self, first, max)
    }

    /// The name, applied index, state hash and size of each Raft group that it holds in full. Equal indexes must
    /// have equal hashes on all nodes. The iterator does the hashing, so consume it off the core thread.
    pub fn state_hashes(&self) -> impl Iterator<Item = StateHash> + use<> {
        stats::state_hashes(&self.ctx.meta)
    }

    /// What the segment store has flushed and found corrupt since startup. Takes constant time.
    pub fn store_totals(&self) -> store::Totals {
        let mut totals = self.ctx.replicas.store().totals();
        totals.damaged.truncated += self.maintenance.scrubber().mismatches();
        totals
    }

    /// Keeps a sample of the driver's metrics under the current time, for any node's charts.
    pub fn record_activity(&mut self, sample: Bytes) {
        self.observations.record_activity(self.ctx.rt.wall, sample);
    }

    /// Keeps the driver's measurement of its clients, for any node's `list_clients`. Returns the previous one, so
    /// that another thread can free it.
    pub fn record_clients(&mut self, rows: Vec<wire::clients::Row>) -> Arc<Vec<wire::clients::Row>> {
        self.observations.record_clients(rows)
    }

    /// The client of each read that waits for a consume quota, which the driver cannot tell from a long poll.
    pub fn throttled_readers(&self) -> Vec<types::quota::Client> {
        self.reader.throttled_clients(&self.ctx)
    }

    /// Append outcomes since startup. Takes constant time.
    pub fn quorum_totals(&self) -> QuorumStats {
        self.writer.quorum_totals()
    }

    /// The most lagging groups coordinated by this node, as of the last sweep.
    pub fn group_lags(&self) -> Arc<GroupLags> {
        self.groups.group_lags()
    }

    /// The automatic splits that this node, as the leader of their topics' vnodes, holds back for Kafka's consumers.
    pub fn held_splits(&self) -> Vec<HeldSplit> {
        self.maintenance.held_splits(&self.ctx)
    }

    /// Up to `max` of the consumer groups that this node knows of, as (topic, group).
    pub fn group_names(&self, max: usize) -> Vec<(String, String)> {
        self.groups.group_names(&self.ctx, max)
    }

    /// Collects statistics in time linear in the number of ranges and replicas. Call it at most a few times a
    /// minute.
    pub fn gauges(&self) -> Gauges {
        stats::gauges(self)
    }

    /// What this node knows of tiered storage.
    pub fn tier_gauges(&self) -> TierGauges {
        use crate::tier::status::{of_cluster, of_node};
        let ctx = &self.ctx;
        TierGauges { cluster: of_cluster(ctx), node: of_node(ctx), stats: ctx.rt.tier_stats.clone() }
    }

    /// The topic's name in the local metadata. `None` if the topic was deleted or is not known here yet.
    pub fn lookup_topic_name(&self, id: TopicId) -> Option<&str> {
        self.ctx.meta.stored(id).map(|topic| topic.name.as_str())
    }

    /// The node's registered name. `None` if the node was removed or is not known here yet.
    pub fn lookup_node_name(&self, id: NodeId) -> Option<&str> {
        self.ctx.meta.cluster().node(id).map(|node| node.name.as_str())
    }

    /// The cluster's location, according to the local metadata.
    #[must_use]
    pub fn tier_location(&self) -> Option<&str> {
        self.ctx.meta.cluster().tier().location()
    }

    /// The user's password hash, according to the local metadata.
    pub fn lookup_password_hash(&self, user: &str) -> Option<&str> {
        self.ctx.meta.cluster().user(user).map(|user| user.hash.as_str())
    }

    /// The Raft groups that this node leads.
    pub fn led_raft_groups(&self) -> impl Iterator<Item = VnodeId> {
        self.ctx.raft.led_groups()
    }

    /// Names the first few of `groups` and counts the rest.
    pub fn raft_group_names(groups: impl Iterator<Item = VnodeId>) -> String {
        crate::diagnosis::explain::raft_group_names(groups)
    }

    /// Starts collecting trace events. The driver must then drain them before it performs any actions.
    pub fn enable_trace_events(&mut self) {
        self.ctx.rt.trace_events = Some(Vec::new());
    }

    /// The trace events since the previous call, in order.
    pub fn take_trace_events(&mut self) -> Vec<TraceEvent> {
        self.ctx.rt.trace_events.as_mut().map(std::mem::take).unwrap_or_default()
    }
}
