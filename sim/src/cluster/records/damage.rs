//! Injects faults into data volumes, and damages individual replicas while their node is stopped.
//!
//! Damage stays within the fault tolerance of INV-3: an active segment keeps a seal quorum of intact
//! replicas, and a sealed segment keeps one complete replica. A damaged replica is exempt from audits until
//! it is seen repaired.

use broker::test_hooks::TestHooks;
use metadata::vnode::{Segment, SetSegmentReplicas};
use rand::RngExt;
use storage::disk::ErrorKind;
use storage::format::state_log;
use storage::segment::layout;
use storage::store::{Extent, State, Status};
use types::quorum::seal_count;
use types::{NodeId, Offset, SegmentId};

use super::audit::DiskImages;
use crate::cluster::world::{SimEvent, World};
use crate::disk::{Chance, EntryKind, Injection, Layer, StepClass};
use crate::harness::shrink::FaultKind;
use crate::invariants::Violation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplicaDamage {
    /// Deletes the replica's directory.
    Remove,
    /// Flips a bit in any file of the replica.
    CorruptAnyFile,
    /// Flips a bit in the log file.
    CorruptLog,
    /// Truncates the log file.
    Truncate,
}

impl World {
    /// Injects a random data volume fault or damages a replica.
    pub(super) fn inject_data_fault(&mut self) -> Result<(), Violation> {
        let ids: Vec<NodeId> =
            self.nodes.iter().filter(|(_, node)| node.process.is_some()).map(|(id, _)| *id).collect();
        if ids.is_empty() || self.options.scope.excludes(FaultKind::Damage) {
            return Ok(());
        }
        let id = ids[self.records.rng.random_range(0..ids.len())];
        if self.records.rng.random_bool(0.5) {
            let kind = self.records.rng.random_range(0..6);
            self.break_data_disk(id, kind);
            // Volumes of the same size tend to fill up together.
            for other in ids.into_iter().filter(|other| kind == 0 && *other != id) {
                if self.records.rng.random_bool(0.5) {
                    self.break_data_disk(other, kind);
                }
            }
            return Ok(());
        }
        if self.records.rng.random_bool(0.2) {
            self.damage_state_log(id);
            return Ok(());
        }
        if self.records.loss.destroys_segments {
            self.destroy_random_segment()
        } else {
            self.damage_random_replica(id)
        }
    }

    /// Makes a data volume temporarily full or slow, or makes it fail until a scheduled restart.
    fn break_data_disk(&mut self, id: NodeId, kind: i32) {
        let boot_id = self.nodes[&id].boot_id;
        let rng = &mut self.records.rng;
        let free_bytes = rng.random_range(0..6000);
        let skip = rng.random_range(0..20);
        let classes = [
            StepClass::Write,
            StepClass::Sync,
            StepClass::SyncDir,
            StepClass::Namespace,
            StepClass::Open,
            StepClass::Read,
        ];
        let class = classes[rng.random_range(0..classes.len())];
        let slow = std::time::Duration::from_millis([60, 400, 2000][rng.random_range(0..3)]);
        let delay = rng.random_range(500_000..10_000_000);
        self.clock.log(|| format!("the data volume of node {id} fails: {kind} {class:?} {slow:?}"));
        let is_transient = matches!(kind, 0 | 3 | 4) && self.process(id).ready;
        if !is_transient {
            self.operator.faulty.insert(id, boot_id);
        }
        let disk = &mut self.node(id).disks[0];
        match kind {
            0 => disk.faults_mut().capacity_bytes = Some(disk.listed_bytes() + free_bytes),
            1 => disk.faults_mut().write_error = Chance::one_in(40),
            2 => disk.faults_mut().read_error = Chance::one_in(20),
            3 | 4 => {
                disk.faults_mut().slow = Chance::one_in(3);
                disk.faults_mut().slow_max = slow;
            }
            _ => disk.inject(Injection { skip, ..Injection::next(class, ErrorKind::Io) }),
        }
        self.clock.schedule_in(
            delay,
            if is_transient {
                SimEvent::ClearDiskFaults((id, boot_id))
            } else {
                SimEvent::Restart((id, boot_id))
            },
        );
    }

    /// Cuts a node's power and damages its state log. No replica may be lost, so both files are damaged only
    /// if `copy.meta` describes every replica, although it may lack fences and seals.
    fn damage_state_log(&mut self, id: NodeId) {
        self.stop_process(id, true);
        self.clear_disk_faults(id);
        let has_damage = self.records.damaged.iter().any(|(node, _)| *node == id);
        let rng = &mut self.records.rng;
        let node = self.nodes.get_mut(&id).expect("the node was running");
        let disk = &mut node.disks[0];
        let names = disk.list(Layer::Durable);
        let mut segments = names.keys().filter_map(|name| layout::parse_dir(name));
        let is_described = segments.all(|segment| names.contains_key(&layout::meta(segment).to_string()));
        let [a, b] = state_log::FILES.map(|path| disk.bytes(path, Layer::Durable));
        let paths = match rng.random_range(0..4) {
            file @ 0..=1 if a == b => &state_log::FILES[file..=file],
            _ if is_described && !has_damage => &state_log::FILES[..],
            _ => &[],
        };
        let damage = disk.damage_alike(paths, 4000, rng);
        self.clock.log(|| format!("node {id}: {damage}"));
        self.clock.schedule_in(rng.random_range(0..3_000_000), SimEvent::Boot(id));
    }

    /// Stops a node, damages one expendable replica and schedules a restart.
    fn damage_random_replica(&mut self, id: NodeId) -> Result<(), Violation> {
        let disks = self.disk_images()?;
        let kinds = [ReplicaDamage::Remove, ReplicaDamage::CorruptAnyFile, ReplicaDamage::Truncate];
        let mut candidates = Vec::new();
        for topic in &self.records.topics {
            let Some(state) = self.latest_state_of(topic) else { continue };
            for (segment, listed) in state.segments().filter(|(_, listed)| listed.replicas.contains(&id)) {
                let is_on_disk = disks.get(&id).is_some_and(|disk| disk.contains_key(&segment));
                // A drain may already have proposed to drop the other replica, which makes this the only one.
                if listed.replicas.len() == 2 && self.was_recently_verified(id, segment) {
                    continue;
                }
                for damage in kinds {
                    // Only its replicas know where an active segment ends, so a damaged tail could go
                    // undetected.
                    let is_unsafe = listed.is_active() && damage != ReplicaDamage::Remove;
                    // A freshly booted node may still list a replica that has left the set.
                    let is_current = self.records.history.replicas_of(segment) == listed.replicas;
                    if is_on_disk
                        && is_current
                        && !is_unsafe
                        && self.survives_replica_loss(id, segment, listed, &disks)
                    {
                        candidates.push((segment, damage));
                    }
                }
            }
        }
        if candidates.is_empty() {
            return Ok(());
        }
        let (segment, damage) = candidates[self.records.rng.random_range(0..candidates.len())];
        let mut processes = self.nodes.values().filter_map(|node| node.process.as_ref());
        if self.was_recently_verified(id, segment)
            || self.logged_removal_relies_on(id, segment)
            || processes.any(|process| process.node.has_verified_replica(segment, id))
        {
            self.records.damaged_after_verify.insert((id, segment));
        }
        let power_loss = self.records.rng.random_bool(0.5);
        self.stop_process(id, power_loss);
        self.damage(id, segment, damage);
        Ok(())
    }

    /// Whether a repair may still rely on having verified this replica. Its proposal can commit after the
    /// repair has timed out.
    pub(super) fn was_recently_verified(&self, id: NodeId, segment: SegmentId) -> bool {
        self.records.verified_at.get(&(id, segment)).is_some_and(|at| self.clock.now < at + 5_000_000)
    }

    /// Whether a Raft log already holds a change that keeps this replica and drops another. Nobody can withdraw
    /// it, and it may commit whenever the vnode has a quorum again. A deposed leader's counts too, although it cannot.
    fn logged_removal_relies_on(&self, id: NodeId, segment: SegmentId) -> bool {
        let current = self.records.history.replicas_of(segment);
        let mut changes = self.nodes.keys().flat_map(|node| self.unapplied_replica_sets(*node));
        changes.any(|change| {
            change.segment == segment
                && change.expected == current
                && change.replicas.contains(&id)
                && current.iter().any(|node| !change.replicas.contains(node))
        })
    }

    /// The replica set changes that a node has logged but not applied, whether or not it is running.
    fn unapplied_replica_sets(&self, id: NodeId) -> Vec<SetSegmentReplicas> {
        let process = self.nodes.get(&id).and_then(|node| node.process.as_ref());
        let mut changes = Vec::new();
        if let Some(process) = process {
            for group in self.groups_of(id) {
                changes.extend(process.node.unapplied_replica_sets(group));
            }
        }
        // A process that is not ready may not have loaded its logs.
        if process.is_none_or(|process| !process.ready)
            && let Some(at_stop) = self.records.unapplied_at_stop.get(&id)
        {
            changes.extend_from_slice(at_stop);
        }
        changes
    }

    /// Saves the unapplied replica set changes of a node that is about to stop.
    pub(in crate::cluster) fn save_unapplied_replica_sets(&mut self, id: NodeId) {
        let changes = self.unapplied_replica_sets(id);
        self.records.unapplied_at_stop.insert(id, changes);
    }

    /// Extends the window of `was_recently_verified` after a crash, because the node's repair proposals may
    /// stay uncommitted until a new leader is elected.
    pub(in crate::cluster) fn extend_verify_window(&mut self, id: NodeId) {
        let verified = self
            .records
            .verified_at
            .keys()
            .filter(|(node, segment)| *node == id && self.was_recently_verified(id, *segment));
        let verified: Vec<SegmentId> = verified.map(|(_, segment)| *segment).collect();
        let now = self.clock.now;
        for ((_, segment), at) in &mut self.records.verified_at {
            if verified.contains(segment) && (*at..*at + 5_000_000).contains(&now) {
                *at = now + 10_000_000;
            }
        }
    }

    /// Damages a replica on a stopped node and schedules the node's restart.
    pub(super) fn damage(&mut self, id: NodeId, segment: SegmentId, damage: ReplicaDamage) {
        self.clear_disk_faults(id);
        self.clock.log(|| format!("damaging the replica of {segment} on node {id}: {damage:?}"));
        let keep_percent = self.records.rng.random_range(0..100);
        let dir = layout::dir(segment).as_str().to_owned();
        let disk = &mut self.node(id).disks[0];
        let prefix = format!("{dir}/");
        match damage {
            ReplicaDamage::Remove => disk.remove_all(&dir),
            ReplicaDamage::CorruptAnyFile => {
                disk.flip_random_durable(|path| path.starts_with(&prefix));
            }
            ReplicaDamage::CorruptLog => {
                disk.flip_random_durable(|path| path.strip_prefix(&prefix).is_some_and(layout::is_log));
            }
            ReplicaDamage::Truncate => {
                let files = disk.list(Layer::Cached).into_iter();
                let mut logs =
                    files.filter(|(path, _)| path.strip_prefix(&prefix).is_some_and(layout::is_log));
                if let Some((path, EntryKind::File(len))) = logs.next() {
                    disk.truncate_file(&path, usize::try_from(len * keep_percent / 100).unwrap_or(0));
                }
            }
        }
        self.records.damaged.insert((id, segment));
        self.summary.damaged += 1;
        let delay = self.records.rng.random_range(0..3_000_000);
        self.clock.schedule_in(delay, SimEvent::Boot(id));
    }

    /// Whether the segment certainly survives losing its replica on node `id`.
    pub(super) fn survives_replica_loss(
        &self,
        id: NodeId,
        segment: SegmentId,
        listed: &Segment,
        disks: &DiskImages,
    ) -> bool {
        let others = listed.replicas.iter().filter(|other| **other != id);
        let intact = others.filter(|other| {
            let image = disks.get(*other).and_then(|disk| disk.get(&segment));
            let kept_end = self.end_before_failed_write(**other, segment);
            let reaches = |end| {
                image.is_some_and(|image| image.extent.end >= end) && kept_end.is_none_or(|kept| kept >= end)
            };
            // The end may be chosen but not yet committed, and this may be the only replica that reaches it.
            let own = disks.get(&id).and_then(|disk| disk.get(&segment)).map(|image| image.extent);
            let chosen_end = own.filter(|own| own.epoch > types::Epoch(1)).map(|own| own.end);
            image.is_some_and(|image| image.is_intact())
                && match listed.end() {
                    Some(end) => reaches(end),
                    None => {
                        !self.records.damaged.contains(&(**other, segment)) && chosen_end.is_none_or(reaches)
                    }
                }
        });
        match listed.end() {
            Some(_) => intact.count() >= 1,
            None => intact.count() >= seal_count(listed.replicas.len()),
        }
    }

    /// The end of a stopped replica. The failed write may have reached the disk, but the store discards it.
    fn end_before_failed_write(&self, id: NodeId, segment: SegmentId) -> Option<Offset> {
        match self.nodes.get(&id)?.process.as_ref()?.node.replica_status(segment)? {
            Status::Present(Extent { state: State::Stopped(_), end, .. }) => Some(end),
            _ => None,
        }
    }

    /// Whether the newest metadata assigns any segment to the node.
    pub(in crate::cluster) fn has_segment_replicas(&self, id: NodeId) -> bool {
        self.records.is_enabled()
            && self
                .latest_vnode_states()
                .into_iter()
                .any(|state| state.replica_sets().any(|(_, replicas)| replicas.contains(&id)))
    }

    /// Describes up to four segments assigned to a node, for failure messages.
    pub(in crate::cluster) fn describe_replicas(&self, id: NodeId) -> String {
        let state = self.latest_vnode_states();
        let descriptions = state.iter().flat_map(|state| {
            let on_node = state.replica_sets().filter(|(_, replicas)| replicas.contains(&id));
            on_node.map(|(segment, replicas)| {
                format!("{segment} {:?} on {replicas:?}", state.segment(segment).map(|listed| listed.state))
            })
        });
        descriptions.take(4).collect::<Vec<_>>().join(", ")
    }

    /// Whether every segment on the node survives losing it.
    pub(in crate::cluster) fn survives_node_loss(&self, id: NodeId) -> Result<bool, Violation> {
        if !self.records.is_enabled() {
            return Ok(true);
        }
        let disks = self.disk_images()?;
        for (other, node) in &self.nodes {
            let Some(process) = &node.process else { continue };
            let topology = process.node.cluster_metadata().topology();
            let vnodes = topology.map_or_else(Vec::new, |topology| topology.placements.keys().collect());
            for state in vnodes.into_iter().filter_map(|vnode| self.complete_state(*other, *vnode)) {
                let mut segments = state.segments().filter(|(_, listed)| listed.replicas.contains(&id));
                if segments.any(|(segment, listed)| !self.survives_replica_loss(id, segment, listed, &disks))
                {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}
