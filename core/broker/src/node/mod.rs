//! The node's state and step function, which dispatches each event to the module that handles it.
//!
//! This module orders the work within a step, tracks outstanding store requests and runs the timers.
//!
//! Invariants:
//! - A step runs to completion. When the following flush returns, every reply that can be produced is in the
//!   actions.
//! - Client requests are served only after both data directories are recovered and user seeding has finished
//!   or failed.
//! - New metadata is bootstrapped only if the log directory holds no replicas.

pub(crate) mod client_requests;
pub(crate) mod cluster_events;
pub(crate) mod health;
pub(crate) mod join_check;
pub(crate) mod metadata_changes;
pub(crate) mod peer_events;
pub(crate) mod readiness;
mod unavailable_vnodes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use storage::disk::Completion;
use storage::store::{self, Store};
use types::{Instant, NodeId, RangeId, SegmentId, TopicId, WallTime};

use crate::admin::explain::Diagnostics;
use crate::api::action::{Action, Actions, LogEvent, Reply, StopReason};
use crate::api::config::Config;
use crate::api::event::{ConnectionId, Event, PeerEvent, RequestId, Volume};
use crate::api::maintenance_config;
use crate::api::stats::QuorumStats;
use crate::auth::users::Seeding;
use crate::control::Control;
use crate::groups::lag::LagTracker;
use crate::groups::{Groups, RemoteMembers};
use crate::maintenance::auto_split::AutoSplitter;
use crate::maintenance::orphan_gc::OrphanGc;
use crate::maintenance::repair::RepairManager;
use crate::maintenance::retention::Retention;
use crate::maintenance::scrub::Scrubber;
use crate::metadata::stale_wait::StaleMetadataWait;
use crate::metadata::{BarrierPurpose, Metadata, MetadataEvent};
use crate::read::fetch::PendingFetch;
use crate::read::high_watermark::{RemoteWatermarks, WatermarkSubscribers};
use crate::read::long_poll::LongPolls;
use crate::read::reader::Reads;
use crate::read::seek::Seeks;
use crate::read::skipped_records::SkipTracker;
use crate::read::stream::Streams;
use crate::replica::append_batcher::AppendBatcher;
use crate::replica::disk_health::DiskHealth;
use crate::replica::{ReplicaClient, ReplicaResponse};
use crate::runtime::liveness::Liveness;
use crate::runtime::rng::Rng;
pub(crate) use crate::runtime::store_waiter::StoreWaiter;
use crate::write::forwarder::Forwarders;
use crate::write::idempotence::DedupStats;
use crate::write::produce::Admission;
use crate::write::range_writer::RangeWriter;
use crate::write::replica_placement::AvoidedNodes;
use crate::write::replication::ReplicationChecks;

/// Interval between ticks of the segment store.
const STORE_TICK: Duration = Duration::from_millis(250);
const TIMER_DELAY_MIN: Duration = Duration::from_millis(1);
/// Maximum number of unrecognized file names logged at startup.
const UNKNOWN_NAMES_MAX: usize = 10;

/// One broker node. Drive it with [`step`](Self::step) and [`flush`](Self::flush).
#[derive(Debug)]
pub struct Node {
    pub(crate) ctx: Context,
    /// Cache of topic ids by name.
    pub(crate) topics: BTreeMap<Bytes, TopicId>,
    pub(crate) topic_reserve: crate::budget::Reserve<types::TopicName>,
    pub(crate) ranges: BTreeMap<RangeId, RangeWriter>,
    pub(crate) admission: Admission,
    /// Writes being forwarded to the primaries on other nodes.
    pub(crate) forwarders: Forwarders,
    pub(crate) reads: Reads,
    /// High watermarks of segments whose primary is another node.
    pub(crate) watermarks: RemoteWatermarks,
    /// Peers waiting for the high watermark of a local segment to advance.
    pub(crate) watermark_subscribers: WatermarkSubscribers,
    pub(crate) long_polls: LongPolls<PendingFetch>,
    pub(crate) streams: Streams,
    pub(crate) groups: Groups,
    /// Local consumer group members whose coordinator is another node.
    pub(crate) remote_members: RemoteMembers,
    pub(crate) seeks: Seeks,
    pub(crate) lags: LagTracker,
    pub(crate) dedup_stats: DedupStats,
    pub(crate) quorum_stats: QuorumStats,
    /// Requests waiting for the local metadata to catch up.
    pub(crate) stale_wait: StaleMetadataWait,
    /// Per-topic round-robin position for records without a key.
    pub(crate) keyless_rotation: BTreeMap<TopicId, u64>,
    /// Rotates the range that each read starts with.
    pub(crate) read_rotation: usize,
    /// Ranges waiting for an ancestor's segment to be sealed.
    pub(crate) blocked: BTreeSet<RangeId>,
    /// Ranges with an active segment left by a previous process, for which sealing has not started.
    pub(crate) stale: BTreeSet<RangeId>,
    /// Ranges for which this node is the primary of a segment with followers.
    pub(crate) replicated: BTreeSet<RangeId>,
    pub(crate) replication_checks: ReplicationChecks,
    /// Number of segments left by a previous process that are being sealed.
    pub(crate) recovery_seals: usize,
    /// When to next check for segments that reached their age limit.
    pub(crate) age_tick_at: Instant,
    /// When to next expire idle producers.
    pub(crate) producers_tick_at: Instant,
    /// Garbage collection of replicas that are not in the metadata.
    pub(crate) orphans: OrphanGc,
    pub(crate) retention: Retention,
    pub(crate) skips: SkipTracker,
    pub(crate) scrub: Scrubber,
    pub(crate) repair: RepairManager,
    /// Automatic splitting and merging of ranges by load.
    pub(crate) auto_split: AutoSplitter,
    /// Diagnostic requests in progress.
    pub(crate) explains: Diagnostics,
    /// Seals to retry, ordered by deadline.
    pub(crate) seal_retries: BTreeSet<(Instant, RangeId)>,
    /// `None` until the cluster metadata is recovered.
    pub(crate) seeding: Option<Seeding>,
    pub(crate) control: Control,
    pub(crate) health: health::HealthMonitor,
    /// When to next remove expired lockouts.
    pub(crate) lockout_sweep_at: Instant,
    phase: Phase,
}

/// The node's lifecycle phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// `replicas` is set once the store has started.
    Recovering {
        replicas: Option<usize>,
        metadata: bool,
    },
    Serving,
    /// The metadata upgraded to a version that this build does not support. See `version_mismatch`.
    Suspended,
    Stopped,
}

/// State shared by all of the node's modules: clocks, randomness, the store, the metadata and the action
/// list.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) now: Instant,
    pub(crate) wall: WallTime,
    pub(crate) clock: Option<crate::cluster_clock::ClockStatus>,
    pub(crate) rng: Rng,
    pub(crate) meta: Metadata,
    /// Which peers are reachable.
    pub(crate) liveness: Liveness,
    /// Outgoing and incoming replica RPCs.
    pub(crate) replica_client: ReplicaClient,
    /// Appends to send at the end of the event batch.
    pub(crate) append_batcher: AppendBatcher,
    pub(crate) avoided_nodes: AvoidedNodes,
    /// No segment is opened on this node before this instant, because the volume was recently full.
    pub(crate) disk_full_until: Instant,
    store: Store,
    store_actions: Vec<store::Action>,
    store_waiters: BTreeMap<store::RequestId, StoreWaiter>,
    next_request_id: u64,
    store_tick_at: Instant,
    pub(crate) disk_health: DiskHealth,
    wake_at: Option<Instant>,
    pub(crate) out: Actions,
    pub(crate) trace_events: Option<Vec<crate::TraceEvent>>,
}

impl Node {
    /// Creates a node. Recovery begins with [`Event::Start`].
    #[must_use]
    pub fn new(config: Config) -> Self {
        let long_polls = LongPolls::new(config.long_polls_max);
        let (control, admission) = (Control::new(&config), Admission::new(config.records_in_flight_max));
        Self {
            reads: Reads::new(&config.budget, config.group_session_timeout),
            ctx: Context::new(config),
            topics: BTreeMap::new(),
            topic_reserve: crate::budget::Reserve::default(),
            ranges: BTreeMap::new(),
            admission,
            forwarders: Forwarders::default(),
            watermarks: RemoteWatermarks::default(),
            watermark_subscribers: WatermarkSubscribers::default(),
            long_polls,
            streams: Streams::default(),
            groups: Groups::default(),
            remote_members: RemoteMembers::default(),
            seeks: Seeks::new(),
            lags: LagTracker::default(),
            dedup_stats: DedupStats::default(),
            quorum_stats: QuorumStats::default(),
            stale_wait: StaleMetadataWait::default(),
            keyless_rotation: BTreeMap::new(),
            read_rotation: 0,
            blocked: BTreeSet::new(),
            stale: BTreeSet::new(),
            replicated: BTreeSet::new(),
            replication_checks: ReplicationChecks::default(),
            recovery_seals: 0,
            age_tick_at: Instant(0),
            producers_tick_at: Instant(0),
            orphans: OrphanGc::default(),
            retention: Retention::default(),
            skips: SkipTracker::default(),
            scrub: Scrubber::default(),
            repair: RepairManager::default(),
            auto_split: AutoSplitter::default(),
            explains: Diagnostics::default(),
            seal_retries: BTreeSet::new(),
            seeding: None,
            control,
            health: health::HealthMonitor::default(),
            lockout_sweep_at: Instant(0),
            phase: Phase::Recovering { replicas: None, metadata: false },
        }
    }

    /// Processes one event and appends the resulting actions. Timers and batched writes wait for
    /// [`flush`](Self::flush).
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Actions) {
        std::mem::swap(&mut self.ctx.out, actions);
        self.ctx.now = now;
        self.ctx.meta.set_now(now);
        if self.phase != Phase::Stopped {
            let earlier = self.ctx.out.len();
            self.dispatch_event(event);
            self.drain_events();
            self.health.volumes.on_actions(&self.ctx.out[earlier..]);
        }
        std::mem::swap(&mut self.ctx.out, actions);
    }

    /// Submits the writes batched since the last call to the disk and to peers, then runs any due timers.
    ///
    /// The driver calls this after each batch of events, so that the appends in the batch share one fsync.
    pub fn flush(&mut self, actions: &mut Actions) {
        let earlier = actions.len();
        std::mem::swap(&mut self.ctx.out, actions);
        loop {
            self.flush_batched_writes();
            self.ctx.store.flush(self.ctx.now, &mut self.ctx.store_actions);
            let store_is_idle = self.ctx.store_actions.is_empty();
            self.drain_events();
            if !store_is_idle || self.has_batched_writes() {
                continue;
            }
            // A timer may queue more appends.
            self.on_timer();
            if !self.has_batched_writes() {
                break;
            }
        }
        self.health.volumes.on_actions(&self.ctx.out[earlier..]);
        std::mem::swap(&mut self.ctx.out, actions);
    }

    fn has_batched_writes(&self) -> bool {
        !self.ctx.append_batcher.is_empty() || self.forwarders.has_outgoing()
    }

    fn flush_batched_writes(&mut self) {
        self.flush_forwarders();
        self.ctx.flush_appends();
    }

    fn dispatch_event(&mut self, event: Event) {
        match event {
            Event::Start => self.ctx.start(),
            Event::WallClock(wall) => self.ctx.wall = wall,
            Event::Clock(status) => self.on_clock_status(status),
            Event::Request { id, session, request } => self.on_client_request(id, &session, request),
            Event::Login { id, login } => self.login(id, login),
            Event::Pushed { stream } => self.on_push_written(stream),
            Event::Disconnected(connection) => self.on_client_disconnected(connection),
            Event::Disk(volume, completion) => {
                self.health.on_disk_completed(volume, &completion);
                self.ctx.on_disk_completed(volume, completion);
            }
            Event::VolumeMeasured(volume, space) => self.explains.space[volume as usize] = Some(space),
            Event::VolumeTested(volume, problem) => self.health.volumes.on_tested(volume, problem),
            Event::PeerWithoutHeartbeats(node) => self.on_peer_without_heartbeats(node),
            Event::ForeignCluster(address) => self.on_foreign_cluster(address),
            Event::PeerRelayed(node, is_relayed) => self.on_peer_relayed(node, is_relayed),
            Event::Peer(node, event) => self.screen_peer_event(node, event),
            Event::Shutdown => {
                self.ctx.store.checkpoint_for_shutdown(&mut self.ctx.store_actions);
                self.begin_graceful_shutdown();
            }
            Event::Timer => {}
        }
    }

    fn on_client_disconnected(&mut self, connection: ConnectionId) {
        for (_, fetch) in self.long_polls.take_connection(connection) {
            self.on_long_poll_ended(&fetch);
        }
        self.reads.forget(connection);
        self.stale_wait.forget(connection);
        self.remote_members.on_connection_closed(connection);
        self.explains.on_connection_closed(connection);
        self.drop_streams_of(connection);
        self.groups.local.on_connection_closed(connection, self.ctx.now);
    }

    /// Handles output from the store, the metadata and the replica client until none is left.
    fn drain_events(&mut self) {
        while !self.ctx.store_actions.is_empty()
            || self.ctx.meta.has_events()
            || self.ctx.replica_client.has_responses()
        {
            let actions = std::mem::take(&mut self.ctx.store_actions);
            let events = self.ctx.meta.take_events();
            let replies = self.ctx.replica_client.take_responses();
            for action in actions {
                self.on_store_action(action);
            }
            if !events.is_empty() {
                self.forwarders.retry_soon(self.ctx.now);
            }
            for event in events {
                self.on_metadata_event(event);
            }
            for (node, waiter, reply) in replies {
                self.on_replica_response(node, waiter, reply);
            }
        }
    }

    fn on_store_action(&mut self, action: store::Action) {
        match action {
            store::Action::Disk(job) => self.ctx.out.push(Action::Disk(Volume::Log, job)),
            store::Action::Reply(id, reply) => {
                self.track_store_reply(id, &reply);
                if matches!(reply, store::Reply::Deleted) {
                    self.prune_scrub_findings();
                }
                if let Some(waiter) = self.ctx.store_waiters.remove(&id) {
                    self.on_store_reply(waiter, reply);
                }
            }
            store::Action::Started { replicas, foreign } => self.on_store_started(replicas, &foreign),
            store::Action::StartFailed(error) => {
                self.stop(StopReason::Unreadable { volume: Volume::Log, detail: error.to_string() });
            }
            store::Action::LogEvent(event) => {
                self.ctx.disk_health.on_log_event(&event);
                self.ctx.log(LogEvent::Store(event));
            }
        }
    }

    /// Routes a store reply to its waiter. A reply of the wrong type is a bug in the store.
    fn on_store_reply(&mut self, waiter: StoreWaiter, reply: store::Reply) {
        use store::Reply as R;
        match (waiter, reply) {
            (StoreWaiter::Append { segment, from, end }, R::Appended { .. }) => {
                self.on_append_completed(segment, from..end, Ok(()));
            }
            (StoreWaiter::Append { segment, from, end }, R::Failed(error)) => {
                self.on_append_completed(segment, from..end, Err(error));
            }
            (StoreWaiter::Create(segment), R::Created) => self.on_replica_created(segment, Ok(())),
            (StoreWaiter::Create(segment), R::Failed(error)) => self.on_replica_created(segment, Err(error)),
            (StoreWaiter::Fence(segment), R::Fenced(extent)) => self.on_replica_fenced(segment, Ok(extent)),
            (StoreWaiter::Fence(segment), R::Failed(error)) => self.on_replica_fenced(segment, Err(error)),
            (StoreWaiter::Inspect(segment), R::Inspected(extent)) => {
                self.on_replica_inspected(segment, extent)
            }
            (StoreWaiter::Inspect(segment), R::Failed(error)) => self.on_replica_fenced(segment, Err(error)),
            (StoreWaiter::Seal(segment), R::Sealed(extent)) => self.on_replica_sealed(segment, Ok(extent)),
            (StoreWaiter::Seal(segment), R::Failed(error)) => self.on_replica_sealed(segment, Err(error)),
            (StoreWaiter::VerifyLoss(segment), R::Verified(report)) => {
                self.on_loss_verified(segment, Ok(report))
            }
            (StoreWaiter::VerifyLoss(segment), R::Failed(error)) => {
                self.on_loss_verified(segment, Err(error))
            }
            (StoreWaiter::CatchUpRead { segment, follower, round }, reply) => {
                self.on_catch_up_read(segment, follower, round, reply);
            }
            (StoreWaiter::InspectUnused(segment), reply) => self.on_unused_replica_inspected(segment, &reply),
            (StoreWaiter::Peer { .. }, reply) => self.finish_replica_request(waiter, reply),
            (StoreWaiter::Delete(segment), R::Deleted) => self.on_replica_removed(segment, Ok(())),
            (StoreWaiter::Delete(segment), R::Failed(error)) => self.on_replica_removed(segment, Err(error)),
            (StoreWaiter::Scrub(segment), R::Verified(report)) => {
                self.on_scrub_completed(segment, Ok(report))
            }
            (StoreWaiter::Scrub(segment), R::Failed(error)) => self.on_scrub_completed(segment, Err(error)),
            (waiter, reply) if waiter.may_be_remote() => {
                self.on_replica_response(self.ctx.config.node, waiter, ReplicaResponse::Store(reply));
            }
            (waiter, reply) => unreachable!("unexpected store reply for {waiter:?}: {reply:?}"),
        }
    }

    fn on_metadata_event(&mut self, metadata_event: MetadataEvent) {
        match metadata_event {
            MetadataEvent::BootstrapNeeded => self.maybe_bootstrap(),
            MetadataEvent::Recovered => self.on_metadata_recovered(),
            MetadataEvent::VnodeLoaded { vnode, is_untouched } => self.on_vnode_loaded(vnode, is_untouched),
            MetadataEvent::ClusterRecovered => {
                self.seed_users();
                self.maybe_start_serving();
            }
            MetadataEvent::BecameLeader => self.repair_on_became_leader(),
            MetadataEvent::Cluster(event) => {
                self.on_cluster_event(event);
                self.maybe_start_serving();
            }
            MetadataEvent::UnsupportedVersion { group, version } => {
                self.on_unsupported_version(group, version)
            }
            MetadataEvent::ReplicaLost { group } => self.ctx.log(LogEvent::RaftReplicaLost { group }),
            MetadataEvent::Failed { detail } => self.ctx.log(LogEvent::MetadataStopped { detail }),
            MetadataEvent::Stop(reason) => self.stop(reason),
            MetadataEvent::ExternalChange { command, removed } => self.on_metadata_change(&command, removed),
            MetadataEvent::SnapshotInstalled(vnode) => self.on_snapshot_installed(vnode),
            MetadataEvent::TopicMigrated(topic) => self.on_topic_moved(topic),
            MetadataEvent::TopicVanished(topic) => self.on_topic_missing(topic),
            MetadataEvent::RingStepDone { fence, result } => self.on_ring_step_result(fence, result),
            MetadataEvent::MemberLost { group, node } => {
                self.ctx.change_members(group, raft::Change::Remove(node))
            }
            MetadataEvent::TopicCreated { id, name, result } => self.on_topic_created(id, &name, result),
            MetadataEvent::TopicSealed { id, topic, result } => self.on_topic_sealed(id, topic, result),
            MetadataEvent::TopicDeleted { id, topic, name, result } => {
                self.on_topic_deleted(id, topic, &name, result);
            }
            MetadataEvent::RangeSplit { id, range, result } => self.on_range_split(id, range, result),
            MetadataEvent::RangesMerged { id, ranges, result } => self.on_ranges_merged(id, ranges, result),
            MetadataEvent::SplitByLoad { range, result } => self.on_auto_split_result(range, result),
            MetadataEvent::MergedByLoad { ranges, result } => self.on_auto_merge_result(ranges, result),
            MetadataEvent::SegmentRegistered { range, result } => self.on_segment_registered(range, result),
            MetadataEvent::SegmentSealed { range, result } => self.on_seal_committed(range, result),
            MetadataEvent::SegmentDeleted { segment } => self.remove_replica(segment),
            MetadataEvent::SegmentExpired { segment, result } => self.on_segment_expired(segment, result),
            MetadataEvent::ReadBarrierDone { purpose, confirmed } => match purpose {
                BarrierPurpose::Retention => self.on_retention_barrier(confirmed),
                BarrierPurpose::PolicyPurge => self.on_policy_purge_barrier(confirmed),
                BarrierPurpose::OrphanGc => self.on_orphan_barrier(confirmed),
                BarrierPurpose::StaleMetadata(scope) => self.on_deferred_barrier(scope, confirmed),
                BarrierPurpose::Quorum(vnode) => self.ctx.meta.on_quorum_probe(vnode, confirmed),
                BarrierPurpose::ReplicaLookup => self.on_missing_replica_barrier(confirmed),
                BarrierPurpose::TopicEnd(vnode) => self.on_end_barrier(vnode, confirmed),
            },
            MetadataEvent::FailoverSealed { segment, result } => {
                self.on_failover_seal_result(segment, result)
            }
            MetadataEvent::ReplicasSet { segment, result } => self.on_replica_set_result(segment, result),
            MetadataEvent::Committed { id, result } => self.on_positions_committed(id, result),
            MetadataEvent::PolicyBound { id, result } => self.on_policy_bound(id, result),
            MetadataEvent::GroupDeleted { id, result } => self.on_group_deleted(id, result),
        }
    }

    fn on_store_started(&mut self, count: usize, unknown: &[String]) {
        if !unknown.is_empty() {
            let names = unknown.iter().take(UNKNOWN_NAMES_MAX).cloned().collect();
            self.ctx.log(LogEvent::UnknownFiles { count: unknown.len(), names });
        }
        if let Phase::Recovering { replicas, .. } = &mut self.phase {
            *replicas = Some(count);
            self.maybe_bootstrap();
            self.maybe_start_serving();
        }
    }

    /// Bootstraps empty metadata, unless replicas on disk show that earlier metadata was lost.
    ///
    /// The check must precede the first Raft vote, because a persisted vote would make the new directory look
    /// established.
    fn maybe_bootstrap(&mut self) {
        let Phase::Recovering { replicas: Some(replicas), .. } = self.phase else { return };
        if !self.ctx.meta.awaits_bootstrap() {
            return;
        }
        if replicas > 0 {
            return self.stop(StopReason::Orphans { replicas });
        }
        self.ctx.bootstrap_metadata();
    }

    fn on_metadata_recovered(&mut self) {
        if let Phase::Recovering { metadata, .. } = &mut self.phase {
            *metadata = true;
            self.maybe_start_serving();
        }
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.phase == Phase::Serving
    }

    fn maybe_start_serving(&mut self) {
        let Phase::Recovering { replicas: Some(_), metadata: true } = self.phase else { return };
        if !self.is_seeded() {
            return;
        }
        if let Some(reason) = self.check_stale_metadata(None) {
            return self.stop(reason);
        }
        self.mark_stale_segments();
        self.log_partial_start();
        self.phase = Phase::Serving;
        self.ctx.out.push(Action::Ready);
        self.seal_stale_segments();
    }

    pub(crate) fn suspend(&mut self) {
        self.phase = Phase::Suspended;
    }

    pub(crate) fn stop(&mut self, stop: StopReason) {
        if self.phase != Phase::Stopped {
            self.phase = Phase::Stopped;
            self.ctx.out.push(Action::Stop(stop));
        }
    }

    /// Runs the due timers for segments and their replicas.
    fn tick_segments(&mut self) {
        self.roll_aged_segments();
        self.expire_producers();
        self.tick_replication();
        self.retry_local_seals();
        self.start_replica_removals();
        self.tick_retention();
        self.tick_scrub();
        self.tick_orphan_gc();
        self.tick_repair();
        self.tick_auto_split();
    }

    /// The earliest time at which `tick_segments` has work to do.
    fn next_segment_deadline(&self) -> Option<Instant> {
        let age = self.ctx.config.segment_age.map(|_| self.age_tick_at);
        let retry = self.seal_retries.first().map(|(at, _)| *at);
        Instant::earliest([
            age,
            retry,
            self.next_replication_check(),
            self.orphans.retry_at,
            self.next_retention(),
            self.next_scrub(),
            self.next_orphan_gc(),
            self.next_repair_deadline(),
            self.next_auto_split_deadline(),
        ])
    }

    /// Runs all due timers and schedules the next wake-up.
    fn on_timer(&mut self) {
        let now = self.ctx.now;
        if self.ctx.store_tick_at <= now {
            self.ctx.tick_store();
            self.reads.tick();
            self.tick_health();
        }
        self.expire_long_polls();
        self.resume_queued_readers();
        self.tick_forwarders();
        self.tick_watermarks();
        self.evict_members();
        self.tick_consumer_groups();
        self.tick_lag();
        if self.phase != Phase::Suspended {
            self.tick_segments();
        }
        self.tick_lockouts();
        let metadata = self.ctx.meta.on_timer(&mut self.ctx.out);
        self.tick_control();
        self.maybe_start_serving();
        self.drain_events();
        let next = Instant::earliest([
            Some(self.ctx.store_tick_at),
            self.ctx.store.next_flush(),
            metadata,
            self.long_polls.next_deadline(),
            self.reads.budget.next_retry(now),
            self.watermarks.next_retry(),
            self.watermark_subscribers.next_due(),
            self.next_lag_deadline(),
            self.forwarders.next_retry(),
            self.groups.next_eviction(),
            self.next_group_deadline(),
            self.next_segment_deadline().filter(|_| self.phase != Phase::Suspended),
            self.control.next_deadline(),
        ]);
        // Move an overdue deadline into the future. Otherwise it could equal the timer that just fired and
        // never be rearmed.
        let next = next.map(|at| at.max(now.plus(TIMER_DELAY_MIN)));
        if next != self.ctx.wake_at {
            self.ctx.wake_at = next;
            self.ctx.out.extend(next.map(Action::WakeAt));
        }
    }
}

impl Context {
    fn new(config: Config) -> Self {
        Self {
            now: Instant(0),
            wall: WallTime(0),
            clock: None,
            rng: Rng::new(config.seed),
            meta: Metadata::new(&config),
            liveness: Liveness::new(config.node),
            replica_client: ReplicaClient::default(),
            append_batcher: AppendBatcher::default(),
            avoided_nodes: AvoidedNodes::default(),
            disk_full_until: Instant(0),
            store: Store::new(config.store.clone()),
            store_actions: Vec::new(),
            store_waiters: BTreeMap::new(),
            next_request_id: 0,
            store_tick_at: Instant(0),
            disk_health: DiskHealth::default(),
            wake_at: None,
            out: Vec::new(),
            trace_events: None,
            config,
        }
    }

    fn start(&mut self) {
        self.store.start(&mut self.store_actions);
        self.meta.start(&mut self.out);
    }

    fn on_disk_completed(&mut self, volume: Volume, completion: Completion) {
        match volume {
            Volume::Log => self.store.complete(self.now, completion, &mut self.store_actions),
            Volume::Raft => self.meta.on_disk_completion(completion, &mut self.out),
        }
    }

    /// Passes a peer event to liveness tracking and the metadata layer.
    pub(crate) fn on_peer_event(&mut self, node: NodeId, event: PeerEvent) {
        self.liveness.on_event(node, &event, self.now);
        self.meta.on_peer_event(node, event, &mut self.out);
    }

    fn tick_store(&mut self) {
        self.store_tick_at = self.now.plus(STORE_TICK);
        self.store.tick(self.now, &mut self.store_actions);
        let is_sealed = |id: SegmentId| {
            self.meta.state_for(id.range.topic).segment(id).is_some_and(|segment| !segment.is_active())
        };
        self.store.release_markers(is_sealed, &mut self.store_actions);
        self.meta.mark_log_durable(&mut self.out);
    }

    /// Submits a request to the local store. The reply is routed to `waiter`.
    pub(crate) fn submit_to_store(&mut self, waiter: StoreWaiter, request: store::Request) {
        if !self.append_batcher.is_empty() && request.is_mutating() {
            self.flush_appends_to(self.config.node, request.segment());
        }
        let id = store::RequestId(self.next_request_id);
        self.next_request_id += 1;
        self.store_waiters.insert(id, waiter);
        self.disk_health.on_request(self.now, id, &request);
        self.store.request(self.now, id, request, &mut self.store_actions);
    }

    /// Read-only access to the store. Requests go through `submit_to_store`.
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Status of this node's replica of `segment`, if it has one.
    pub(crate) fn local_replica(&self, segment: SegmentId) -> Option<store::Status> {
        self.store.status(segment)
    }

    pub(crate) fn reply(&mut self, id: RequestId, reply: Reply) {
        self.out.push(Action::Reply { id, reply });
    }

    pub(crate) fn log(&mut self, log_event: LogEvent) {
        self.out.push(Action::Log(log_event));
    }

    pub(crate) fn log_maintenance(&mut self, event: maintenance_config::LogEvent) {
        self.log(LogEvent::Maintenance(event));
    }
}
