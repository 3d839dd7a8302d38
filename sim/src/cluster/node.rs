//! A simulated node: its two disks and its current process.

use broker::api::maintenance_config::LogEvent as MaintenanceLogEvent;
use broker::{
    Action, Actions, BootstrapMode, Config, Event, LockoutRules, LogEvent, NodeIdentity, Permissions,
    SeedUser, StopReason, Volume,
};
use connection::ClientEvent;
use rand::Rng;
use storage::disk::{Completion, Disk};
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, Instant, NodeId, RaftIndex, VnodeId, WallTime};

use super::consistency::GroupStatus;
use super::failure_detector::{PeerView, first_incarnation};
use super::peer_link::{PeerLinks, round_trip};
use super::records::durable_image::ReplicaCache;
use super::world::{SimEvent, World};
use crate::disk::{Faults, SimDisk};
use crate::invariants::{Violation, control, deletion, delivery, ensure, resources};

/// Wall-clock time at the start of a run, in Unix milliseconds.
pub(super) const WALL_MS: u64 = 1_700_000_000_000;
/// The user that sends all requests.
pub(super) const ADMIN: &str = "admin";

/// A running process.
pub(super) struct Process {
    pub(super) node: broker::Node,
    /// Offset of the node's monotonic clock from virtual time, chosen at random on each boot.
    pub(super) clock_offset: u64,
    pub(super) started_at: u64,
    pub(super) ready: bool,
    /// The process hit an error that only a restart clears.
    pub(super) needs_restart: bool,
    /// A graceful shutdown is in progress.
    pub(super) is_leaving: bool,
    wake_at: Option<u64>,
    /// Consecutive minimum-length timers; see [`resources::no_busy_loop`].
    immediate_wakeups: u32,
    busy: [bool; 2],
    /// The peers that the node wants connections to.
    pub(super) peers: SortedSet<NodeId>,
    /// Number of the current connection to each peer, as this process sees it.
    pub(super) connections: SortedMap<NodeId, u64>,
    pub(super) links: PeerLinks,
    /// The failure detector's last report on each peer.
    pub(super) peer_views: SortedMap<NodeId, PeerView>,
    /// The last reported measurement of each volume, while its capacity is limited.
    pub(super) reported_space: [Option<broker::VolumeSpace>; 2],
    /// The last observed applied index of each Raft group.
    pub(super) last_applied: SortedMap<VnodeId, RaftIndex>,
    /// Each Raft group's status when it was last checked.
    pub(super) checked: SortedMap<VnodeId, GroupStatus>,
    pub(super) led_groups: SortedSet<VnodeId>,
    /// Each Raft group's highest acknowledged index when this process started.
    pub(super) acked_at_start: SortedMap<VnodeId, RaftIndex>,
    /// The vnodes without which the process became ready, and which it has not loaded since.
    pub(super) unloaded: Vec<VnodeId>,
    /// An event batch is open, and its buffered work has not been flushed.
    batching: bool,
}

/// A node. Its disks outlive its processes.
pub(super) struct Node {
    pub(super) name: String,
    /// Incremented on each boot, so events for earlier processes can be dropped.
    pub(super) boot_id: u64,
    /// The node's current incarnation in the failure detector.
    pub(super) incarnation: Incarnation,
    pub(super) disks: [SimDisk; 2],
    pub(super) replica_cache: ReplicaCache,
    pub(super) process: Option<Process>,
    /// Virtual time until which the process is paused.
    pub(super) paused_until: u64,
    /// Virtual time until which each disk does nothing.
    pub(super) hung_until: [u64; 2],
    /// Wall-clock skew in milliseconds.
    pub(super) skew_ms: i64,
    pub(super) bootstraps: bool,
    /// The seed nodes used to join the cluster.
    pub(super) seeds: Vec<NodeId>,
}

impl World {
    /// Adds a node with empty disks. The first node bootstraps the cluster and later ones join it.
    pub(super) fn add_node(&mut self) -> NodeId {
        let number = self.next_number();
        let id = node_id(number);
        let ids = self.ids();
        let seeds = if ids.is_empty() {
            Vec::new()
        } else {
            // Any one reachable seed node is enough.
            let mut seeds = vec![ids[self.rng.random_range(0..ids.len())], ids[0]];
            seeds.dedup();
            seeds
        };
        let seed = self.seed.rotate_left(11) ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let node = Node {
            name: format!("n{number}"),
            boot_id: 0,
            incarnation: Incarnation::ZERO,
            disks: [seed, !seed]
                .map(|disk_seed| SimDisk::new(disk_seed, Faults::none()).with_ordering_for_seed(self.seed)),
            replica_cache: ReplicaCache::default(),
            process: None,
            paused_until: 0,
            hung_until: [0; 2],
            skew_ms: 0,
            bootstraps: ids.is_empty(),
            seeds,
        };
        self.clock.log(|| format!("node {id} added"));
        self.nodes.insert(id, node);
        self.summary.nodes += 1;
        id
    }

    /// A node's rack follows from its id, so this passes over the ids of other racks.
    pub(super) fn add_node_in_rack(&mut self, rack: u128) -> NodeId {
        while control::rack(node_id(self.last_number + 1)) != rack {
            self.next_number();
        }
        self.add_node()
    }

    fn config(&mut self, id: NodeId) -> Config {
        let setup = self.setup;
        let seed: u128 = self.fault_rng.random();
        let node = &self.nodes[&id];
        let formation = if node.bootstraps {
            BootstrapMode::Create { vnodes: setup.vnodes }
        } else {
            BootstrapMode::Join
        };
        let permissions = Permissions { admin: true, produce: true, consume: true };
        let mut config = Config::new(id, seed);
        config.identity = NodeIdentity {
            name: node.name.as_str().into(),
            peer: format!("{}:4043", node.name).into(),
            client: Some(format!("{}:4040", node.name).into()),
            attributes: control::attributes(id, node.boot_id),
            flags: self.upgrade.on_boot(id),
            incarnation: first_incarnation(node.boot_id),
        };
        config.build = self.build_of(id);
        config.format = self.upgrade.format_of(id);
        config.bootstrap = formation;
        config.vnode_replicas = setup.vnode_replicas;
        config.topic_idle = std::time::Duration::from_secs([1, 3, 60][(seed % 3) as usize]);
        config.replace_after = setup.replace_after;
        config.snapshot_entries = setup.snapshot_entries;
        config.seed_users = vec![SeedUser { name: ADMIN.into(), hash: "$test$".into(), permissions }];
        // Never lock accounts: the model uses the failure counter to check exactly-once application.
        let attempts_max = std::num::NonZeroU32::MAX;
        config.lockout = LockoutRules {
            attempts_max,
            duration_ms: 1,
            progressive: false,
            retention_ms: 1_000_000_000_000,
        };
        config.store.block_bytes = crate::disk::block_bytes(seed as u64);
        config.store.preallocate_bytes = (0, 0);
        config.store.state_log_bytes_min = 0;
        config.store.journal_bytes = 100_000;
        config.store.prealloc_file_bytes = 3000;
        config.store.seed = seed as u64;
        config.raft_log.seed = (seed >> 64) as u64;
        config.raft_log.file_bytes = setup.log_file_bytes;
        self.records.configure(&mut config);
        self.configure_tiering(&mut config);
        config
    }

    /// Starts a node's process.
    pub(super) fn boot(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        if node.process.is_some() {
            return Ok(());
        }
        node.boot_id += 1;
        node.paused_until = 0;
        let config = self.config(id);
        let process = Process {
            node: broker::Node::new(config),
            clock_offset: self.fault_rng.random_range(0..1 << 40),
            started_at: self.clock.now,
            ready: false,
            needs_restart: false,
            is_leaving: false,
            wake_at: None,
            immediate_wakeups: 0,
            busy: [false; 2],
            peers: SortedSet::new(),
            connections: SortedMap::new(),
            links: PeerLinks::default(),
            peer_views: SortedMap::new(),
            reported_space: [None; 2],
            last_applied: SortedMap::new(),
            checked: SortedMap::new(),
            led_groups: SortedSet::new(),
            acked_at_start: self.consistency.acknowledged(),
            unloaded: Vec::new(),
            batching: false,
        };
        self.node(id).process = Some(process);
        self.process(id).node.enable_trace_events();
        self.summary.boots += 1;
        self.clock.log(|| format!("node {id} starts"));
        self.step(id, Event::Start)?;
        // Peer messages may arrive before recovery has read the disks.
        if self.fault_rng.random_bool(0.4) {
            self.dial_from(id);
        }
        Ok(())
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    pub(super) fn process(&mut self, id: NodeId) -> &mut Process {
        self.node(id).process.as_mut().expect("the node is running")
    }

    /// Ends a node's process with a power loss or a kill.
    pub(super) fn stop_process(&mut self, id: NodeId, power_loss: bool) {
        let node = self.node(id);
        for disk in &mut node.disks {
            if power_loss {
                disk.crash();
            } else {
                disk.kill();
            }
        }
        if node.process.take().is_none() {
            return;
        }
        self.clock.log(|| format!("node {id} crashes (power loss: {power_loss})"));
        self.extend_verify_window(id);
        self.summary.power_losses += u64::from(power_loss);
        self.disconnect_all(id, if power_loss { 3_000_000 } else { 50_000 });
        self.abandon_requests(id);
    }

    /// Clears a node's disk faults. Restarts it if it needs that, and otherwise half of the time.
    pub(super) fn restart(&mut self, id: NodeId) -> Result<(), Violation> {
        let needs_restart = self.process(id).needs_restart;
        if needs_restart || self.fault_rng.random_bool(0.5) {
            let power_loss = self.fault_rng.random_bool(0.7);
            self.stop_process(id, power_loss);
        }
        self.clear_disk_faults(id);
        self.boot(id)
    }

    pub(super) fn clear_disk_faults(&mut self, id: NodeId) {
        for disk in &mut self.node(id).disks {
            disk.clear_injections();
            let dir_entry_loss = disk.faults_mut().dir_entry_loss;
            *disk.faults_mut() = Faults { dir_entry_loss, ..Faults::none() };
        }
    }

    fn wall(&self, id: NodeId) -> WallTime {
        WallTime((WALL_MS + self.clock.now / 1000).saturating_add_signed(self.nodes[&id].skew_ms))
    }

    /// Reads a node's monotonic clock.
    pub(super) fn clock(&self, id: NodeId) -> Instant {
        Instant(self.nodes[&id].process.as_ref().map_or(0, |process| process.clock_offset) + self.clock.now)
    }

    /// Feeds one event to a node and performs the resulting actions.
    pub(super) fn step(&mut self, id: NodeId, event: Event) -> Result<(), Violation> {
        let event = self.intercept_clock_event(id, event);
        self.drive_node(id, |node, now, actions| node.step(now, event, actions))
    }

    /// Calls `operation` on a node, possibly ends the event batch, and performs the resulting actions.
    pub(super) fn drive_node(
        &mut self,
        id: NodeId,
        operation: impl FnOnce(&mut broker::Node, Instant, &mut Actions),
    ) -> Result<(), Violation> {
        let (wall, clock_status) = self.read_cluster_clock(id).unwrap_or_else(|| (self.wall(id), None));
        let now = self.clock(id);
        let Some(process) = self.nodes.get_mut(&id).and_then(|node| node.process.as_mut()) else {
            return Ok(());
        };
        let mut actions = Actions::new();
        process.node.step(now, Event::WallClock(wall), &mut actions);
        if let Some(status) = clock_status {
            process.node.step(now, status, &mut actions);
        }
        operation(&mut process.node, now, &mut actions);
        if process.batching {
            return self.perform_all(id, actions);
        }
        let ends_batch = self.setup.batch_micros == 0 || self.batch_rng.random_bool(0.4);
        let process = self.process(id);
        if ends_batch {
            process.node.flush(&mut actions);
        } else {
            process.batching = true;
            let process_id = (id, self.nodes[&id].boot_id);
            let delay = self.batch_rng.random_range(1..=self.setup.batch_micros);
            self.clock.schedule_in(delay, SimEvent::Flush(process_id));
        }
        self.perform_all(id, actions)
    }

    /// Ends a node's event batch.
    pub(super) fn flush(&mut self, id: NodeId) -> Result<(), Violation> {
        let process = self.process(id);
        process.batching = false;
        let mut actions = Actions::new();
        process.node.flush(&mut actions);
        self.perform_all(id, actions)
    }

    fn perform_all(&mut self, id: NodeId, actions: Actions) -> Result<(), Violation> {
        let traces = self.process(id).node.take_trace_events();
        for action in actions {
            let returned = traces.iter().filter_map(|event| match (event, &action) {
                (broker::TraceEvent::Stored { id, batch }, Action::Reply { id: to, .. }) if id == to => {
                    Some(*batch)
                }
                _ => None,
            });
            self.records.returned = returned.collect();
            self.perform(id, action)?;
        }
        self.check_feature_flag(id)?;
        self.check_machine_versions(id)?;
        self.check_node(id)?;
        self.check_loaded_groups(id)
    }

    fn perform(&mut self, id: NodeId, action: Action) -> Result<(), Violation> {
        let process_id = (id, self.nodes[&id].boot_id);
        match action {
            Action::Reply { id, reply } if Self::is_of_kafka_client(id) => self.on_kafka_reply(id, reply),
            Action::Reply { id: request, reply } if Self::is_on_socket(request) => {
                return self.on_socket_reply(id, request, reply);
            }
            Action::Push { stream, fetched } if Self::is_on_socket(stream) => {
                self.pass_to_socket(stream, ClientEvent::Push { stream: stream.number, fetched })
            }
            Action::StreamEnded { stream, reason } if Self::is_on_socket(stream) => {
                self.pass_to_socket(stream, ClientEvent::StreamEnded { stream: stream.number, reason })
            }
            Action::Reply { id, reply } if Self::is_of_read_client(id) => {
                return self.on_read_reply(id, &reply);
            }
            Action::Push { stream, fetched } if Self::is_of_read_client(stream) => {
                return self.on_read_push(stream, &fetched);
            }
            Action::StreamEnded { stream, reason } if Self::is_of_read_client(stream) => {
                self.on_read_stream_ended(stream, reason)
            }
            Action::Reply { id: request, reply } => return self.on_reply(id, request, reply),
            Action::Disk(volume, job) => {
                let volume = usize::from(volume == Volume::Raft);
                self.node(id).disks[volume].submit(job);
                if !std::mem::replace(&mut self.process(id).busy[volume], true) {
                    self.clock.schedule_in(1, SimEvent::DiskStep(process_id, volume));
                }
            }
            Action::Compute { task, priority } => {
                // Each task has its own delay, so they finish in any order. Every tiny block or filtered segment
                // takes one, so most of those are quick, or a read would take seconds.
                let is_frequent = self.options.is_tiered || priority == broker::Priority::Read;
                let is_quick = is_frequent && self.rng.random_bool(0.9);
                let micros = 1 << self.rng.random_range(0..if is_quick { 12 } else { 19 });
                self.clock.schedule_in(micros, SimEvent::Compute(process_id, task));
            }
            Action::Object { id, request, .. } => self.send_to_store(process_id, id, request),
            Action::WakeAt(at) => {
                let at = at.0.saturating_sub(self.process(id).clock_offset).max(self.clock.now);
                // A real process of the old build would have exited when it stopped.
                if !(self.upgrade.runs_old_build(id) && self.process(id).needs_restart) {
                    resources::no_busy_loop(
                        id,
                        at - self.clock.now,
                        &mut self.process(id).immediate_wakeups,
                    )?;
                }
                self.process(id).wake_at = Some(at);
                self.clock.log(|| format!("node {id} wakes at {at}"));
                self.clock.schedule_at(at, SimEvent::Wake(process_id, at));
            }
            Action::Ready => return self.on_ready(id),
            Action::Send { to, message } => {
                let message = round_trip(&message)?;
                self.send_message(id, to, message);
            }
            Action::SendRequest { to, rpc, send_by: Some(send_by), .. } if self.clock(id) > send_by => {
                self.fail_unsent_rpc(id, to, rpc);
            }
            Action::SendRequest { to, rpc, message, timeout, .. } => {
                let message = round_trip(&message)?;
                if let peer::Message::Replica(request) = &message
                    && request.request == peer::message::replica::Request::Verify
                {
                    // The sender also verifies its own replica, which needs no message.
                    self.records
                        .verified_at
                        .extend([to, id].map(|node| ((node, request.segment), self.clock.now)));
                }
                self.send_rpc(id, to, rpc, message, timeout);
            }
            Action::SendResponse { to, call, message } => {
                let message = round_trip(&message)?;
                if let peer::Message::AppendReply(reply) = &message {
                    delivery::admits_prefix(&reply.0)?;
                }
                return self.send_rpc_reply(id, to, call, message);
            }
            Action::SetPeers(peers) => {
                self.clock.log(|| format!("node {id} requests connections to {peers:?}"));
                self.process(id).peers = peers.into_iter().map(|(peer, _)| peer).collect();
            }
            Action::Stop(stop) => {
                self.clock.log(|| format!("node {id} STOPS: {stop}"));
                // Stopping on an unknown flag is expected here. `check_feature_flag` already reports
                // registered nodes that run the old build.
                let is_outdated =
                    matches!(stop, StopReason::UnknownFlag { .. }) && self.upgrade.runs_old_build(id);
                let is_faulty = self.is_faulty(id) || is_outdated;
                ensure(is_faulty, "START", || {
                    format!("node {id} stopped without an injected fault: {stop}")
                })?;
                self.process(id).needs_restart = true;
            }
            Action::Log(LogEvent::MetadataStopped { detail }) => {
                self.clock.log(|| format!("the metadata log of node {id} stopped: {detail}"));
                let is_faulty = self.is_faulty(id);
                ensure(is_faulty, "START", || {
                    format!("the metadata log of node {id} stopped without an injected fault: {detail}")
                })?;
                self.process(id).needs_restart = true;
            }
            Action::Log(LogEvent::RaftReplicaLost { group }) => {
                self.clock.log(|| format!("node {id} has lost its replica of {group}"));
                let is_faulty = self.is_faulty(id);
                ensure(is_faulty, "START", || {
                    format!("node {id} lost its Raft replica of {group} without an injected fault")
                })?;
                self.process(id).needs_restart = true;
            }
            Action::Log(LogEvent::Maintenance(MaintenanceLogEvent::OrphanRemoved { segment })) => {
                self.clock.log(|| format!("node {id} removed its orphan replica of {segment}"));
                return deletion::unlisted(segment, self.is_listed_replica(segment, id));
            }
            Action::Log(log_event) => {
                if let LogEvent::Store(storage::store::LogEvent::Stopped { segment, .. }) = log_event {
                    self.records.write_failed.insert((id, segment));
                }
                self.records.loss.on_log_event(&log_event);
                self.count_tiering_event(&log_event);
                self.summary.auto_range_changes += u64::from(is_auto_range_change(&log_event));
                self.clock.log(|| format!("node {id} {log_event:?}"));
                if let LogEvent::SegmentOpened { segment, replicas, .. } = log_event {
                    if let Some(clocks) = &mut self.records.loss.clocks {
                        clocks.opened_at.insert(segment, self.clock.now);
                    }
                    return self.on_segment_opened(segment, replicas);
                }
            }
            Action::HandoffComplete => {
                let leaving = std::mem::take(&mut self.process(id).is_leaving);
                ensure(leaving, "REPLY", || format!("node {id} left without a shutdown request"))?;
                self.clock.log(|| format!("node {id} finished its graceful shutdown"));
                self.clock.schedule_in(1, SimEvent::FinishShutdown(process_id));
            }
            // It joined late. `check_machine_versions` reports registered nodes that are left behind.
            Action::Suspended if self.upgrade.runs_old_build(id) => self.process(id).needs_restart = true,
            Action::RaiseFormat(format) => return self.raise_format(id, format),
            Action::Suspended => {
                return Err(Violation::new("REPLY", "a node suspended service without an upgrade"));
            }
            Action::Push { stream, fetched } => return self.on_push(stream, &fetched),
            Action::StreamEnded { stream, .. } => return self.on_stream_ended(stream),
            Action::SetQuotas(_)
            | Action::LimitConnections(_)
            | Action::UserSeeded { .. }
            | Action::SessionRenewed { .. }
            | Action::SessionsRevoked { .. } => {}
        }
        Ok(())
    }

    /// Whether disk faults were injected during the node's current boot.
    fn is_faulty(&mut self, id: NodeId) -> bool {
        self.operator.faulty.get(&id) == Some(&self.nodes[&id].boot_id)
    }

    pub(super) fn disk_step(&mut self, id: NodeId, volume: usize) -> Result<(), Violation> {
        let process_id = (id, self.nodes[&id].boot_id);
        let hung_until = self.nodes[&id].hung_until[volume];
        if self.clock.now < hung_until {
            self.clock.schedule_at(hung_until, SimEvent::DiskStep(process_id, volume));
            return Ok(());
        }
        let disk = &mut self.node(id).disks[volume];
        let elapsed = disk.step();
        let mut completed = Vec::new();
        while let Some(completion) = disk.pop_completion() {
            completed.push(completion);
        }
        let micros =
            elapsed.map_or(0, |elapsed| u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)).max(1);
        for completion in completed {
            self.clock.schedule_in(micros, SimEvent::DiskDone(process_id, volume, completion));
        }
        self.process(id).busy[volume] = elapsed.is_some();
        if elapsed.is_some() {
            self.clock.schedule_in(micros, SimEvent::DiskStep(process_id, volume));
        }
        Ok(())
    }

    pub(super) fn on_disk_completion(
        &mut self,
        id: NodeId,
        volume: usize,
        completion: Completion,
    ) -> Result<(), Violation> {
        let volume = if volume == 0 { Volume::Log } else { Volume::Raft };
        self.step(id, Event::Disk(volume, completion))
    }

    pub(super) fn wake(&mut self, id: NodeId, at: u64) -> Result<(), Violation> {
        if self.process(id).wake_at == Some(at) { self.step(id, Event::Timer) } else { Ok(()) }
    }
}

fn node_id(number: u64) -> NodeId {
    NodeId(u128::from(number) << 64 | u128::from(number))
}

/// Whether the event reports a load-triggered split or merge.
fn is_auto_range_change(log_event: &LogEvent) -> bool {
    matches!(
        log_event,
        LogEvent::Maintenance(
            MaintenanceLogEvent::RangeSplit { .. } | MaintenanceLogEvent::RangesMerged { .. }
        )
    )
}
