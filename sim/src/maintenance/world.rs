//! The clock, disks and process of the `maintenance` world. All of the node's actions pass through the
//! checker.

use std::time::Duration;

use broker::api::maintenance_config::LogEvent as MaintenanceEvent;
use broker::test_hooks::TestHooks;
use broker::{
    Action, Actions, ConnectionId, Event, LogEvent, Node, Permissions, Reply, Request, RequestId, SeedUser,
    Volume,
};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use storage::disk::Disk;
use storage::segment::layout;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, SegmentId, VnodeId, WallTime};

use super::Summary;
use super::checker::{Checker, limits_of};
use super::retention::read_by_all;
use super::workload::Readers;
use crate::disk::{Chance, DirEntryLoss, EntryKind, Faults, Injection, Layer, SimDisk, StepClass};
use crate::harness::{Clock, Options, Report, Simulation};
use crate::invariants::{Violation, ensure};

/// The user that sends all requests.
const USER: &str = "admin";
/// The one vnode.
const VNODE: VnodeId = VnodeId(0);
/// Step limit for detecting livelock.
const STEPS_MAX: u64 = 400_000;
/// Wall-clock time at the start of a run, in Unix milliseconds.
const WALL_MS: u64 = 1_700_000_000_000;

pub(super) struct World {
    pub(super) clock: Clock,
    pub(super) rng: SmallRng,
    /// Wall-clock skew in milliseconds.
    pub(super) skew_ms: i64,
    pub(super) disks: [SimDisk; 2],
    pub(super) config: broker::Config,
    node: Option<Node>,
    clock_offset: u64,
    pub(super) ready: bool,
    stopped: bool,
    wake_at: Option<u64>,
    /// Applied indexes of the vnode and the cluster Raft group at the last check.
    applied: (u64, u64),
    request_count: u64,
    replies: SortedMap<RequestId, Reply>,
    pub(super) checker: Checker,
    pub(super) readers: Readers,
    /// Offsets that the node reported as skipped since the last fetch was sent.
    pub(super) reported_skips: u64,
    /// Faults were injected during this boot.
    pub(super) faulty: bool,
    steps: u64,
    pub(super) summary: Summary,
}

impl Simulation for World {
    fn simulate(&mut self) -> Result<(), Violation> {
        self.run_fault_phase()?;
        self.heal()
    }

    fn report(&self) -> Report {
        self.clock.report(self.summary.counters(), &self.disks)
    }
}

impl World {
    pub(super) fn new(seed: u64, options: Options) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x7570_6b65_6570);
        let mut faults = Faults::none();
        if rng.random_bool(0.3) {
            faults.dir_entry_loss = DirEntryLoss::Prefix;
        }
        let disks = [SimDisk::new(seed, faults.clone()), SimDisk::new(!seed, faults)]
            .map(|disk| disk.with_ordering_for_seed(seed));
        Self {
            clock: Clock::new(options),
            config: config(seed, &mut rng),
            rng,
            skew_ms: 0,
            disks,
            node: None,
            clock_offset: 0,
            ready: false,
            stopped: false,
            wake_at: None,
            applied: (0, 0),
            request_count: 0,
            replies: SortedMap::new(),
            checker: Checker::default(),
            readers: Readers::default(),
            reported_skips: 0,
            faulty: false,
            steps: 0,
            summary: Summary::default(),
        }
    }

    /// Runs the workload under faults for a few boots.
    pub(super) fn run_fault_phase(&mut self) -> Result<(), Violation> {
        for _ in 0..self.rng.random_range(1..6) {
            self.start()?;
            self.inject_faults();
            for _ in 0..self.rng.random_range(0..80) {
                self.random_operation()?;
                if self.rng.random_bool(0.8) {
                    let steps = self.rng.random_range(0..60);
                    self.run_disks(steps)?;
                }
                if self.rng.random_bool(0.3) {
                    let millis = self.rng.random_range(0..4000);
                    self.advance(Duration::from_millis(millis))?;
                }
                if self.rng.random_bool(0.03) {
                    self.skew_ms = self.rng.random_range(-20_000..20_000);
                }
                if self.stopped {
                    break;
                }
            }
            self.crash();
        }
        Ok(())
    }

    /// Stops all faults, then checks that expired data is deleted, corruption is detected and nothing else is
    /// missing.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.clock.log(|| "== HEAL".to_owned());
        self.clear_faults();
        self.start()?;
        ensure(self.ready, "START", || "the node is not ready although its disks are healthy".to_owned())?;
        // After a backward clock step, segments only begin to age once the clock passes their seal times.
        self.advance(Duration::from_millis(self.checker.wall_max.saturating_sub(self.wall_ms())))?;
        // Outlast every retention age and periodic task, including a scrub of all replicas.
        let replicas = self.checker.listed.len() as u32 + 1;
        self.advance(Duration::from_secs(60) + self.config.scrub.interval.unwrap_or_default() * replicas)?;
        self.read_everything()?;
        let Some(node) = &self.node else { return Ok(()) };
        let damaged: SortedSet<SegmentId> = node.damaged().collect();
        let orphans = node.count_orphan_replicas();
        crate::invariants::deletion::no_orphans(orphans)?;
        let on_disk = self.directories();
        for (segment, listed) in &self.checker.listed {
            ensure(listed.is_active() || on_disk.contains(segment), "INV-36", || {
                format!("{segment} is listed but has no replica")
            })?;
        }
        self.check_liveness(&damaged)
    }

    /// Checks that retention and scrubbing have caught up.
    fn check_liveness(&mut self, damaged: &SortedSet<SegmentId>) -> Result<(), Violation> {
        let Some(node) = &self.node else { return Ok(()) };
        let Some(vnode) = node.vnode_metadata(VNODE) else { return Ok(()) };
        for (topic, _) in vnode.topics() {
            let Some(limits) = limits_of(&self.config, node.cluster_metadata(), vnode, topic) else {
                continue;
            };
            let consumed = read_by_all(vnode, topic);
            for (range, _) in vnode.ranges_of(topic) {
                let segments: Vec<_> = vnode.segments_of(range).map(|(_, segment)| segment.clone()).collect();
                // Allow for segments that expired since the last retention pass.
                let cutoff = self.wall_ms().saturating_sub(2 * millis(self.config.retention.interval));
                ensure(!limits.allows_expiry(&segments, consumed, cutoff), "LIVENESS", || {
                    format!("{range} exceeds {limits:?}, but retention removes nothing")
                })?;
            }
        }
        let scrubs = self.config.scrub.interval.is_some();
        for segment in self.checker.corrupt.iter().filter(|_| scrubs) {
            let sealed = self.checker.listed.get(segment).is_some_and(|listed| !listed.is_active());
            let is_detected = damaged.contains(segment) || self.checker.reported.contains(segment);
            ensure(!sealed || is_detected, "LIVENESS", || {
                format!("corruption in {segment} was not detected")
            })?;
            self.summary.corruptions_detected += u64::from(sealed);
        }
        Ok(())
    }

    fn start(&mut self) -> Result<(), Violation> {
        let mut config = self.config.clone();
        config.seed = self.rng.random();
        config.store.seed = self.rng.random();
        config.raft_log.seed = self.rng.random();
        self.clock_offset = self.rng.random_range(0..1 << 40);
        self.node = Some(Node::new(config));
        (self.ready, self.stopped, self.wake_at) = (false, false, None);
        self.clock.log(|| format!("== boot {}", self.summary.boots));
        self.step(Event::Start)?;
        self.run_until_idle()
    }

    fn crash(&mut self) {
        let power_loss = self.rng.random_bool(0.6);
        self.clock.log(|| (if power_loss { "== POWER LOSS" } else { "== KILL" }).to_owned());
        for disk in &mut self.disks {
            if power_loss {
                disk.crash();
            } else {
                disk.kill();
            }
        }
        self.node = None;
        self.replies.clear();
        self.checker.on_crash();
        self.readers.on_crash();
        self.clear_faults();
        self.summary.boots += 1;
        self.clock.now += self.rng.random_range(0..2_000_000);
        if self.rng.random_bool(0.4) {
            self.corrupt_replica();
        }
    }

    /// Silently flips a bit in a sealed replica.
    fn corrupt_replica(&mut self) {
        let sealed: SortedSet<String> = self
            .checker
            .listed
            .iter()
            .filter(|(_, segment)| !segment.is_active() && segment.sealed_bytes() > 0)
            .map(|(id, _)| id.to_string())
            .collect();
        let bytes_of: SortedMap<String, u64> = self
            .checker
            .listed
            .iter()
            .map(|(id, segment)| (id.to_string(), segment.sealed_bytes()))
            .collect();
        let names: Vec<String> = self.disks[0].list(Layer::Cached).into_keys().collect();
        let logs = names.iter().filter(|name| name.ends_with(".log"));
        let logs: Vec<&String> =
            logs.filter(|name| name.split_once('/').is_some_and(|(dir, _)| sealed.contains(dir))).collect();
        if logs.is_empty() {
            return;
        }
        let name = logs[self.rng.random_range(0..logs.len())].clone();
        let Some((dir, _)) = name.split_once('/') else { return };
        let at = self.rng.random_range(0..bytes_of[dir]);
        // A frame's replica-local trailer may hold anything, so only checked bytes count as corruption.
        if self.disks[0].corrupt(&name, at, &[1 << self.rng.random_range(0..8)])
            && let Some(segment) = layout::parse_dir(dir)
        {
            self.clock.log(|| format!("   corrupting {name} at {at}"));
            self.checker.corrupt.insert(segment);
        }
    }

    fn inject_faults(&mut self) {
        if self.rng.random_bool(0.5) {
            return;
        }
        self.faulty = true;
        let volume = self.rng.random_range(0..2);
        let chance = Chance::one_in([10, 40, 200][self.rng.random_range(0..3)]);
        match self.rng.random_range(0..6) {
            0 => self.disks[volume].faults_mut().read_error = chance,
            1 => self.disks[volume].faults_mut().write_error = chance,
            2 => self.disks[volume].faults_mut().sync_error = chance,
            3 => self.disks[volume].faults_mut().namespace_error = chance,
            4 => {
                let faults = self.disks[1].faults_mut();
                (faults.slow, faults.slow_max) = (Chance::one_in(3), Duration::from_secs(3));
            }
            _ => {
                let class =
                    [StepClass::Sync, StepClass::Namespace, StepClass::Write][self.rng.random_range(0..3)];
                let skip = self.rng.random_range(0..60);
                let kind = storage::disk::ErrorKind::Io;
                self.disks[volume].inject(Injection { class, path: None, skip, times: 5, kind });
            }
        }
    }

    fn clear_faults(&mut self) {
        self.faulty = false;
        for disk in &mut self.disks {
            disk.clear_injections();
            let dir_entry_loss = disk.faults_mut().dir_entry_loss;
            *disk.faults_mut() = Faults { dir_entry_loss, ..Faults::none() };
        }
    }

    /// The node's wall-clock time in milliseconds.
    pub(super) fn wall_ms(&self) -> u64 {
        (WALL_MS + self.clock.now / 1000).saturating_add_signed(self.skew_ms)
    }

    /// Sends a request. The reply may arrive later or never.
    pub(super) fn send(&mut self, request: Request) -> Result<RequestId, Violation> {
        self.request_count += 1;
        let id = RequestId { connection: ConnectionId(1), number: self.request_count };
        let session = self.node.as_ref().map(|node| node.session(USER));
        let Some(session) = session else { return Ok(id) };
        self.step(Event::Request { id, session, request })?;
        Ok(id)
    }

    pub(super) fn take_reply(&mut self, id: RequestId) -> Option<Reply> {
        self.replies.remove(&id)
    }

    /// Makes a metadata proposal directly on the node, bypassing the client API.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut Node, &mut Actions)) -> Result<(), Violation> {
        let mut actions = Actions::new();
        if let Some(node) = self.node.as_mut().filter(|_| self.ready) {
            change(node, &mut actions);
        }
        self.perform(actions)?;
        self.step(Event::Timer)
    }

    pub(super) fn with_vnode_state<T>(&self, read: impl FnOnce(&metadata::vnode::Vnode) -> T) -> Option<T> {
        self.node.as_ref().filter(|_| self.ready)?.vnode_metadata(VNODE).map(read)
    }

    fn step(&mut self, event: Event) -> Result<(), Violation> {
        self.steps += 1;
        ensure(self.steps < STEPS_MAX, "LIVELOCK", || "step limit exceeded".to_owned())?;
        let wall = self.wall_ms();
        self.checker.wall_max = self.checker.wall_max.max(wall);
        let Some(node) = self.node.as_mut().filter(|_| !self.stopped) else { return Ok(()) };
        let now = Instant(self.clock_offset + self.clock.now);
        let mut actions = Actions::new();
        node.step(now, Event::WallClock(WallTime(wall)), &mut actions);
        self.check_and_perform(&mut actions)?;
        let Some(node) = self.node.as_mut() else { return Ok(()) };
        node.step(now, event, &mut actions);
        self.check_and_perform(&mut actions)?;
        let Some(node) = self.node.as_mut() else { return Ok(()) };
        node.flush(&mut actions);
        self.check_and_perform(&mut actions)
    }

    /// Checks the metadata if it changed, then checks and performs the node's actions.
    fn check_and_perform(&mut self, actions: &mut Actions) -> Result<(), Violation> {
        let became_ready = actions.iter().any(|action| matches!(action, Action::Ready));
        self.ready |= became_ready;
        if let Some(node) = self.node.as_ref().filter(|_| self.ready)
            && let Some(vnode) = node.vnode_metadata(VNODE)
        {
            let config = &self.config;
            let cluster = node.cluster_metadata();
            let applied = (vnode.applied().0, cluster.applied().0);
            if became_ready || std::mem::replace(&mut self.applied, applied) != applied {
                self.checker.on_metadata_change(vnode, self.clock.now, |topic| {
                    limits_of(config, cluster, vnode, topic)
                })?;
            }
        }
        if became_ready {
            let on_disk = self.directories();
            self.checker.on_startup_scan(&on_disk, self.clock.now);
        }
        self.perform(std::mem::take(actions))
    }

    fn perform(&mut self, actions: Actions) -> Result<(), Violation> {
        let mut tasks = Vec::new();
        for action in actions {
            match action {
                Action::Disk(Volume::Log, job) => {
                    if let Some(node) = self.node.as_ref().filter(|_| self.ready) {
                        let expiring: SortedSet<SegmentId> = node.expiring().collect();
                        self.checker.check_job(&job, |segment| expiring.contains(&segment))?;
                    }
                    self.disks[0].submit(job);
                }
                Action::Disk(Volume::Raft, job) => self.disks[1].submit(job),
                Action::Reply { id, reply } => drop(self.replies.insert(id, reply)),
                Action::Compute { task, .. } => tasks.push(task),
                Action::WakeAt(at) => {
                    self.wake_at = Some(at.0.saturating_sub(self.clock_offset).max(self.clock.now))
                }
                Action::Log(log_event) => self.on_log_event(&log_event)?,
                Action::Stop(stop) => {
                    self.stopped = true;
                    self.clock.log(|| format!("   STOP {stop}"));
                    ensure(self.faulty, "START", || {
                        format!("the node stopped without an injected fault: {stop}")
                    })?;
                }
                Action::Ready | Action::SetQuotas(_) | Action::UserSeeded { .. } => {}
                other => return Err(Violation::new("REPLY", format!("unexpected action {other:?}"))),
            }
        }
        // Tasks may finish in any order.
        for task in tasks.into_iter().rev() {
            self.step(Event::Computed(task.run()))?;
        }
        Ok(())
    }

    fn on_log_event(&mut self, log_event: &LogEvent) -> Result<(), Violation> {
        self.clock.log(|| format!("   {log_event:?}"));
        match log_event {
            LogEvent::Maintenance(MaintenanceEvent::OrphanRemoved { segment }) => {
                self.summary.orphans += 1;
                self.checker.check_orphan_removal(*segment, self.clock.now, &self.config.orphan_sweep)?;
            }
            LogEvent::SegmentOpened { segment, .. } => {
                self.checker.created.insert(*segment);
            }
            LogEvent::Maintenance(MaintenanceEvent::SegmentExpired { .. }) => self.summary.expired += 1,
            LogEvent::Maintenance(MaintenanceEvent::Skipped { offsets, .. }) => {
                self.reported_skips += offsets
            }
            LogEvent::Maintenance(MaintenanceEvent::Scrubbed { .. }) => self.summary.verified += 1,
            LogEvent::Maintenance(MaintenanceEvent::ReplicaDamaged { segment, detail, .. }) => {
                let is_corrupt = self.checker.corrupt.contains(segment);
                ensure(is_corrupt || self.faulty, "INV-27", || {
                    format!("{segment} is reported damaged without an injected fault: {detail}")
                })?;
                self.checker.reported.insert(*segment);
            }
            LogEvent::Store(storage::store::LogEvent::Quarantined { segment, .. }) => {
                self.checker.reported.insert(*segment);
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn directories(&self) -> SortedSet<SegmentId> {
        let dirs =
            self.disks[0].list(Layer::Cached).into_iter().filter(|(_, entry)| *entry == EntryKind::Dir);
        dirs.filter_map(|(name, _)| layout::parse_dir(&name)).collect()
    }

    /// Runs up to `steps` disk steps, stopping early if both disks are idle.
    pub(super) fn run_disks(&mut self, steps: u32) -> Result<(), Violation> {
        for _ in 0..steps {
            let first = usize::from(self.rng.random_bool(0.5));
            let elapsed = self.disks[first].step().or_else(|| self.disks[1 - first].step());
            let Some(elapsed) = elapsed else { return Ok(()) };
            self.clock.now += u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
            self.complete()?;
        }
        Ok(())
    }

    fn complete(&mut self) -> Result<(), Violation> {
        for (volume, disk) in [Volume::Log, Volume::Raft].into_iter().zip(0..2) {
            while let Some(completion) = self.disks[disk].pop_completion() {
                self.step(Event::Disk(volume, completion))?;
            }
        }
        self.tick()
    }

    /// Fires the node's timer if it is due.
    fn tick(&mut self) -> Result<(), Violation> {
        while let Some(at) = self.wake_at.filter(|at| *at <= self.clock.now) {
            self.wake_at = None;
            self.clock.now = self.clock.now.max(at);
            self.step(Event::Timer)?;
        }
        Ok(())
    }

    /// Runs the disks until no job is outstanding.
    pub(super) fn run_until_idle(&mut self) -> Result<(), Violation> {
        while self.disks.iter().any(|disk| disk.outstanding() > 0) {
            self.run_disks(1)?;
        }
        Ok(())
    }

    /// Advances virtual time, running disk jobs and timers.
    pub(super) fn advance(&mut self, time: Duration) -> Result<(), Violation> {
        let until = self.clock.now + u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        loop {
            self.run_until_idle()?;
            match self.wake_at {
                Some(at) if at <= until && !self.stopped => {
                    self.clock.now = self.clock.now.max(at);
                    self.tick()?;
                }
                Some(_) | None => break,
            }
        }
        self.clock.now = self.clock.now.max(until);
        Ok(())
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Picks settings under which rolls, retention, orphan collection and scrubbing run constantly.
fn config(seed: u64, rng: &mut SmallRng) -> broker::Config {
    let mut config = broker::Config::new(NodeId(u128::from(seed) + 1), 0);
    config.segment_bytes = [100, 300, 1000][rng.random_range(0..3)];
    config.prepare_segments = seed % 4 == 1;
    config.segment_age = rng.random_bool(0.3).then(|| Duration::from_secs(rng.random_range(1..8)));
    config.snapshot_entries = [10, 100_000][rng.random_range(0..2)];
    config.store.tail_cache_bytes = [0, 500][rng.random_range(0..2)];
    config.store.open_replicas_max = rng.random_range(1..5);
    config.store.block_bytes = crate::disk::block_bytes(seed);
    config.store.preallocate_bytes = (0, 0);
    config.scan_batch_max = crate::disk::scan_batch_max(seed, 3);
    config.store.removal_chunk_bytes = crate::disk::removal_chunk_bytes(seed);
    config.store.recycled_files_max = rng.random_range(0..3);
    config.store.recycled_bytes_min = 100;
    (config.store.prealloc_files_max, config.store.prealloc_file_bytes, config.store.prealloc_chunk_bytes) =
        (1, 600, 1000);
    config.store.state_log_bytes_min = 0;
    config.store.journal_bytes = [0, 6000][rng.random_range(0..2)];
    config.raft_log.file_bytes = 16_384;
    config.retention.interval = Duration::from_millis([200, 1000, 4000][rng.random_range(0..3)]);
    config.retention.age_ms_max = rng.random_bool(0.4).then(|| [0, 1000, 10_000][rng.random_range(0..3)]);
    config.retention.bytes_max = rng.random_bool(0.4).then(|| [0, 300, 2000][rng.random_range(0..3)]);
    config.retention.unresolved_age_ms_max = rng.random_bool(0.3).then_some(15_000);
    config.retention.skips_max = [1, 10_000][rng.random_range(0..2)];
    config.orphan_sweep.interval = Duration::from_millis([300, 2000][rng.random_range(0..2)]);
    config.orphan_sweep.min_age = Duration::from_millis([0, 500, 5000][rng.random_range(0..3)]);
    config.orphan_sweep.passes_min = rng.random_range(1..4);
    config.orphan_sweep.removals_max = [1, 50][rng.random_range(0..2)];
    config.scrub.interval =
        rng.random_bool(0.8).then(|| Duration::from_millis([200, 1000][rng.random_range(0..2)]));
    config.scrub.replicas_per_pass = rng.random_range(1..3);
    config.scrub.bytes_per_second = [1 << 20, 2000][rng.random_range(0..2)];
    config.seed_users = vec![SeedUser {
        name: USER.into(),
        hash: "$sim$".into(),
        permissions: Permissions { admin: true, produce: true, consume: true },
    }];
    config
}
