//! Adds, starts and stops the nodes of a cluster, and groups their events into batches.

use broker::{Actions, BootstrapMode, Config, Event, LockoutRules, NodeIdentity, Permissions, SeedUser};
use rand::RngExt;
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, Instant, NodeId, RaftIndex, VnodeId};

use super::consistency::GroupStatus;
use super::failure_detector::{PeerView, first_incarnation};
use super::records::durable_image::ReplicaCache;
use super::world::World;
use crate::disk::Faults;
use crate::driver;
use crate::invariants::{Violation, control};

/// The user that sends all requests.
pub(super) const ADMIN: &str = "admin";

pub(super) type Node = driver::Machine<NodeState, ProcessState>;
pub(super) type Process = driver::Process<ProcessState>;

/// What the world keeps about a running process.
#[derive(Default)]
pub(super) struct ProcessState {
    pub(super) started_at: u64,
    /// The process hit an error that only a restart clears.
    pub(super) needs_restart: bool,
    /// A graceful shutdown is in progress.
    pub(super) is_leaving: bool,
    pub(super) immediate_wakeups: crate::invariants::resources::ImmediateWakeups,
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
}

/// What the world keeps about a node across its processes.
pub(super) struct NodeState {
    pub(super) name: String,
    /// The node's current incarnation in the failure detector.
    pub(super) incarnation: Incarnation,
    pub(super) replica_cache: ReplicaCache,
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
        let state = NodeState {
            name: format!("n{number}"),
            incarnation: Incarnation::ZERO,
            replica_cache: ReplicaCache::default(),
            bootstraps: ids.is_empty(),
            seeds,
        };
        let node = Node::new(seed, self.seed, &Faults::none(), state);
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

    fn config(&mut self, id: NodeId, boot_id: u64) -> Config {
        let setup = self.setup;
        let seed: u128 = self.fault_rng.random();
        let node = &self.nodes[&id];
        let formation = if node.state.bootstraps {
            BootstrapMode::Create { vnodes: setup.vnodes }
        } else {
            BootstrapMode::Join
        };
        let permissions = Permissions { admin: true, produce: true, consume: true };
        let mut config = crate::node_config::base(id, seed);
        config.identity = NodeIdentity {
            name: node.state.name.as_str().into(),
            peer: format!("{}:4043", node.state.name).into(),
            client: Some(format!("{}:4040", node.state.name).into()),
            attributes: control::attributes(id, boot_id),
            flags: self.upgrade.on_boot(id),
            incarnation: first_incarnation(boot_id),
        };
        config.build = self.build_of(id);
        config.format = self.upgrade.format_of(id);
        config.bootstrap = formation;
        if !self.has_automatic_vnode_size() {
            config.set("vnode.replication.factor", setup.vnode_replicas);
        }
        // In these seeds the ring grows by itself, as it does by default.
        if !self.is_scenario && self.seed % 7 == 6 {
            config.set_balance_delay(std::time::Duration::from_secs(1));
            config.automatic_vnodes_max = setup.nodes_max;
        }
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
        let boot_id = node.boot_id + 1;
        let config = self.config(id, boot_id);
        let clock_offset = self.fault_rng.random_range(0..1 << 40);
        let state = ProcessState {
            started_at: self.clock.now,
            acked_at_start: self.consistency.acknowledged(),
            ..ProcessState::default()
        };
        self.node(id).boot(broker::Node::new(config), clock_offset, state);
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
        driver::process(self, id)
    }

    /// Ends a node's process with a power loss or a kill.
    pub(super) fn stop_process(&mut self, id: NodeId, power_loss: bool) {
        self.save_unapplied_replica_sets(id);
        if self.node(id).crash(power_loss).is_none() {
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
        let needs_restart = self.process(id).state.needs_restart;
        if needs_restart || self.fault_rng.random_bool(0.5) {
            let power_loss = self.fault_rng.random_bool(0.7);
            self.stop_process(id, power_loss);
        }
        self.clear_disk_faults(id);
        self.boot(id)
    }

    pub(super) fn clear_disk_faults(&mut self, id: NodeId) {
        self.node(id).clear_disk_faults();
    }

    /// Reads a node's monotonic clock.
    pub(super) fn clock(&self, id: NodeId) -> Instant {
        let now = self.clock.now;
        self.nodes[&id].process.as_ref().map_or(Instant(now), |process| process.instant(now))
    }

    /// Feeds one event to a node and performs the resulting actions. A paused node gets it when it resumes.
    pub(super) fn step(&mut self, id: NodeId, event: Event) -> Result<(), Violation> {
        driver::deliver(self, id, event)
    }

    /// Calls `operation` on a node that is not paused, possibly ends the event batch, and performs the resulting actions.
    pub(super) fn drive_node(
        &mut self,
        id: NodeId,
        operation: impl FnOnce(&mut broker::Node, Instant, &mut Actions),
    ) -> Result<(), Violation> {
        let Some(mut actions) = driver::feed(self, id, operation) else { return Ok(()) };
        if !self.process(id).is_batching {
            if self.setup.batch_micros == 0 || self.batch_rng.random_bool(0.4) {
                self.process(id).node.flush(&mut actions);
            } else {
                self.process(id).is_batching = true;
                let delay = self.batch_rng.random_range(1..=self.setup.batch_micros);
                driver::flush_in(self, id, delay);
            }
        }
        driver::perform_all(self, id, actions)
    }
}

fn node_id(number: u64) -> NodeId {
    NodeId(u128::from(number) << 64 | u128::from(number))
}
