//! Scripted replication scenarios that the random schedule rarely produces. Most use three nodes and three
//! replicas, one of which is missing data.

use std::time::Duration;

use broker::test_hooks::{CLUSTER_GROUP, TestHooks};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use storage::segment::layout;
use types::{NodeId, SegmentId};

use super::consume::Reader;
use super::idempotent::IdempotentProducers;
use super::model::Model;
use super::produce::Producer;
use super::recreation::Step;
use super::targeted_faults::TargetedFaults;
use super::{Records, durable_image};
use crate::cluster::client::Op;
use crate::cluster::world::{Setup, SimEvent, World};
use crate::disk::{Chance, Layer};
use crate::harness::{Options, Outcome, Simulation};
use crate::invariants::{Violation, ensure};

const STEP: u64 = 20_000;
/// Number of requests written before a follower starts to lag.
const INITIAL_REQUESTS: usize = 4;
/// Size of a batch header in bytes.
const HEADER: u64 = storage::format::batch::HEADER_BYTES as u64;

/// Three nodes, one topic, one client.
pub(super) fn three_node_world(seed: u64, options: Options) -> World {
    let setup = Setup {
        vnodes: 1,
        vnode_replicas: 3,
        snapshot_entries: 1000,
        log_file_bytes: 256 * 1024,
        nodes_max: 3,
        batch_micros: 0,
        replace_after: Duration::from_secs(300),
    };
    let rng = SmallRng::seed_from_u64(seed);
    let mut world = World::with_setup(seed, options, setup, rng, SmallRng::seed_from_u64(!seed), 3);
    world.is_scenario = true;
    let mut records = Records::new(seed);
    let settings = records.settings.as_mut().expect("Records::new sets the settings");
    (settings.replication_factor, settings.segment_bytes, settings.segment_age, settings.audit_one_in) =
        (3, 1 << 20, None, 1);
    let mut rng = SmallRng::seed_from_u64(seed);
    records.topics.truncate(1);
    records.readers.clear();
    records.producers = vec![Producer::new(0, 1, &mut rng)];
    records.model = Model::default();
    // Scenarios count requests, so the client must not retry.
    records.idempotent = IdempotentProducers::default();
    records.targeted = TargetedFaults::default();
    world.records = records;
    world
}

impl World {
    /// Advances time until `condition` holds, for at most 30 s.
    pub(super) fn wait_until(
        &mut self,
        description: &str,
        condition: impl Fn(&mut Self) -> bool,
    ) -> Result<(), Violation> {
        let deadline = self.clock.now + 30_000_000;
        while !condition(self) {
            ensure(self.clock.now < deadline, "SCENARIO", || {
                format!("timed out waiting for {description}: {}", self.describe())
            })?;
            let until = self.clock.now + STEP;
            self.run_until(until)?;
        }
        Ok(())
    }

    /// Sends `requests` produce requests sequentially and requires each to be acknowledged.
    pub(super) fn produce_acked(&mut self, via: NodeId, requests: usize) -> Result<(), Violation> {
        for _ in 0..requests {
            let before = self.summary.records_acknowledged;
            self.produce_on(via, 0)?;
            self.wait_until("a reply", |world| world.records.producers[0].is_idle())?;
            let last = self.records.producers[0].last_reply.clone();
            let is_acked = self.summary.records_acknowledged > before;
            ensure(is_acked, "SCENARIO", || format!("produce failed: {last}"))?;
        }
        Ok(())
    }

    /// Boots the cluster and writes to a new topic. Returns its active segment and replica nodes, primary
    /// first.
    pub(super) fn setup_segment(&mut self) -> Result<(SegmentId, [NodeId; 3]), Violation> {
        self.boot_all();
        self.wait(Self::convergence_blocker)?;
        let first = self.ids()[0];
        self.request(first, Op::Create("r0".to_owned()))?;
        self.wait_until("the topic", |world| world.latest_state_of("r0").is_some())?;
        self.wait_until("the topic to reach every node", |world| world.convergence_blocker().is_none())?;
        self.produce_acked(first, INITIAL_REQUESTS)?;
        // The last request may have filled a small segment.
        if self.latest_state_of("r0").is_some_and(|state| state.active_segments().next().is_none()) {
            self.produce_acked(first, 1)?;
        }
        let active = self.latest_state_of("r0").and_then(|active| {
            let (segment, listed) = active.segments().find(|(_, listed)| listed.is_active())?;
            Some((segment, listed.replicas.clone().try_into().ok()?))
        });
        active.ok_or_else(|| Violation::new("SCENARIO", "expected an active segment with three replicas"))
    }
}

/// One follower lags and the other loses its replica directory while stopped. The primary loses power, either
/// before that follower restarts or during its rebuild. No acknowledged record may be lost once the primary
/// returns.
pub fn lagging_and_deleted_replicas(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.run_script(|world| {
        let (_, [primary, deleted]) = world.setup_lagging_and_deleted()?;
        if seed.is_multiple_of(2) {
            world.stop_process(primary, true);
            world.boot(deleted)?;
        } else {
            world.boot(deleted)?;
            world.wait_until("the connection", |world| {
                let process = world.nodes[&primary].process.as_ref();
                process.is_some_and(|process| process.connections.contains_key(&deleted))
            })?;
            let delay = world.fault_rng.random_range(0..30_000);
            let until = world.clock.now + delay;
            world.run_until(until)?;
            world.stop_process(primary, true);
        }
        world.heal_network();
        let until = world.clock.now + 15_000_000;
        world.run_until(until)?;
        world.clock.schedule_in(1, SimEvent::Boot(primary));
        world.heal()
    })
}

/// One follower lags, the other's replica is corrupted at an offset the first has not reached, and the
/// primary loses power. The corrupt replica is quarantined, and its readable prefix must not determine the
/// segment's end.
pub fn lagging_and_corrupt_replicas(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.run_script(|world| {
        // A truncated log ends at its idle checkpoint, which is then also the lagging follower's end.
        let is_truncated = seed.is_multiple_of(3);
        let idle_us = if is_truncated { 3_000_000 } else { 0 };
        let (segment, [primary, corrupt]) = world.setup_lagging_follower(idle_us)?;
        world.stop_process(corrupt, true);
        let prefix = format!("{}/", layout::dir(segment).as_str());
        let image = durable_image::replica(&world.nodes[&corrupt], segment)?;
        let disk = &mut world.node(corrupt).disks[0];
        let leading_batches = image.iter().flat_map(|image| &image.batches).take(INITIAL_REQUESTS + 2);
        let at: u64 = leading_batches.map(|batch| batch.payload.len() as u64 + HEADER).sum();
        for (path, _) in disk.list(Layer::Durable) {
            if path.strip_prefix(&prefix).is_some_and(layout::is_log) {
                // Recovery finds the true end behind a flipped bit, but not in the other two cases.
                if is_truncated {
                    disk.truncate_file(&path, HEADER as usize);
                } else if seed % 3 == 1 {
                    disk.corrupt(&path, at - 8, &[4]);
                } else {
                    disk.remove_all(&path);
                }
            }
        }
        world.records.damaged.insert((corrupt, segment));
        world.boot(corrupt)?;
        world.wait_until("the node with the corrupt replica", |world| {
            world.nodes[&corrupt].process.as_ref().is_some_and(|process| process.ready)
        })?;
        world.stop_process(primary, true);
        world.heal_network();
        let until = world.clock.now + 15_000_000;
        world.run_until(until)?;
        world.clock.schedule_in(1, SimEvent::Boot(primary));
        world.heal()
    })
}

/// One follower misses the last write. The other's copy is damaged before its checkpoint and dropped as torn, and
/// the primary loses power. If the primary returns within the failover's wait, nothing is lost. Otherwise
/// readers are notified.
pub fn lagging_and_torn_replicas(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    if let Some(settings) = &mut world.records.settings {
        // The journal would restore the damaged write.
        (settings.split_rate, settings.journal_bytes) = (None, 0);
    }
    world.run_script(|world| {
        let (segment, [primary, torn, lagging]) = world.setup_segment()?;
        // No checkpoint of an earlier write is pending after this.
        world.run_until(world.clock.now + 3_000_000)?;
        let earlier = world.summary.records_acknowledged as usize;
        world.network.links.cut.extend([(primary, lagging), (lagging, primary)]);
        world.produce_acked(primary, 1)?;
        [primary, torn].into_iter().for_each(|id| world.stop_process(id, true));
        let image = durable_image::replica(&world.nodes[&torn], segment)?.expect("it has acknowledged");
        let last = image.batches.last().expect("it has acknowledged");
        let at = image.extent.bytes - world.fault_rng.random_range(1..=last.header.frame_len());
        world.node(torn).disks[0].flip_bit(&layout::log(segment, image.extent.base), at, 0);
        world.records.damaged.insert((torn, segment));
        let returns_in_time = seed.is_multiple_of(2);
        if !returns_in_time {
            world.mark_dropped(segment, image.record_ids[earlier..].iter().copied().collect());
        }
        world.heal_network();
        // The second start no longer finds the tail in the log.
        world.boot(torn)?;
        world.run_until(world.clock.now + 15_000_000)?;
        world.stop_process(torn, true);
        world.boot(torn)?;
        // The restarted node may get its vnode back after a minute, and then begins the failover's wait anew.
        world.run_until(world.clock.now + if returns_in_time { 30_000_000 } else { 160_000_000 })?;
        world.boot(primary)?;
        world.records.readers.push(Reader::pinned_to(0, lagging));
        world.heal()?;
        let has_gap = world.has_torn_gap("r0");
        ensure(has_gap != returns_in_time, "DAMAGE", || format!("whether {segment} has a gap: {has_gap}"))
    })
}

/// A segment is sealed empty while its primary is partitioned. Its other replicas are deleted, and their
/// fences with them. When the primary returns with a pending write, the followers must not let it recreate
/// the segment.
pub fn stale_primary_of_empty_segment(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    if let Some(settings) = &mut world.records.settings {
        // Only a prepared segment becomes active before it has a record. Any other is opened by a write.
        (settings.segment_bytes, settings.prepares_segments, settings.split_rate) = (4000, true, None);
    }
    world.run_script(|world| {
        let (_, [primary, ..]) = world.setup_segment()?;
        let mut stored = INITIAL_REQUESTS;
        let empty = loop {
            let state = world.latest_state_of("r0");
            let open = state.and_then(|state| state.segments().find(|(_, listed)| listed.is_active()));
            let empty = open.filter(|(_, listed)| {
                listed.start.0 > 0 && listed.start.0 == world.summary.records_acknowledged
            });
            if let Some((segment, _)) = empty.filter(|(_, listed)| listed.replicas[0] == primary) {
                break segment;
            }
            ensure(stored < 60, "SCENARIO", || "no segment is ever empty".to_owned())?;
            world.produce_acked(primary, 1)?;
            stored += 1;
        };
        for other in world.ids().into_iter().filter(|other| *other != primary) {
            world.network.links.cut.extend([(primary, other), (other, primary)]);
        }
        world.summary.partitions += 1;
        world.wait_until("the removal of the empty segment", |world| {
            world.latest_state_of("r0").is_some_and(|state| state.segment(empty).is_none())
        })?;
        let until = world.clock.now + 1_000_000 + world.fault_rng.random_range(0..2_000_000);
        world.run_until(until)?;
        world.produce_on(primary, 0)?;
        let until = world.clock.now + world.fault_rng.random_range(0..500_000);
        world.run_until(until)?;
        world.heal_network();
        world.heal()
    })
}

/// Deletes a topic whose primary does not learn of it in time. The seed chooses why.
pub fn stale_primary_of_deleted_topic(seed: u64, options: Options) -> Outcome {
    match seed % 4 {
        0 => recreate_on_five_nodes(seed, false, options),
        1 => recreate_on_five_nodes(seed, true, options),
        _ => paused_primary_of_deleted_topic(seed, options),
    }
}

/// Deletes and recreates a topic through a Raft follower, and produces through every node at once. Either the
/// primary and one of its followers are cut off, or the vnode leader's disk is slow.
fn recreate_on_five_nodes(seed: u64, is_cut_off: bool, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    (world.setup.nodes_max, world.setup.vnode_replicas) = (5, if is_cut_off { 5 } else { 3 });
    world.add_node();
    world.add_node();
    world.run_script(|world| {
        let (_, [first, ..]) = world.setup_segment()?;
        world.request(first, Op::Recreate(Step::Create))?;
        for _ in 0..if is_cut_off { 1 } else { 10 } {
            world
                .wait_until("a segment", |it| it.clients.is_idle() && !it.recreated_segments().is_empty())?;
            let stale = world.recreated_segments()[0].1[..2].to_vec();
            let vnode = types::VnodeId(0);
            let (leader, _) = world.leader(vnode).ok_or_else(|| Violation::new("SCENARIO", "no leader"))?;
            let mut others = world.ids();
            if is_cut_off {
                others.retain(|id| !stale.contains(id));
                for (a, b) in stale.iter().flat_map(|a| others.iter().map(move |b| (*a, *b))) {
                    world.network.links.cut.extend([(a, b), (b, a)]);
                }
                world.run_until(world.clock.now + 6_000_000)?;
            } else {
                let faults = world.node(leader).disks[1].faults_mut();
                (faults.slow, faults.slow_max) = (Chance::one_in(1), Duration::from_millis(40));
            }
            others.retain(|id| *id != leader && world.process(*id).node.has_group(vnode));
            world.request(others[0], Op::Recreate(Step::Delete))?;
            while !world.clients.is_idle() {
                world.run_until(world.clock.now + 200)?;
            }
            if !world.clients.recreation.exists {
                world.request(others[0], Op::Recreate(Step::Create))?;
            }
            world.run_until(world.clock.now + 1_000_000)?;
            // The balancer may have moved the range, which then has no open segment.
            if !is_cut_off && world.recreated_segments().is_empty() {
                world.produce_to_recreated()?;
            }
        }
        let is_waiting = world.unfinished_deletion().is_some();
        ensure(is_waiting == is_cut_off, "SCENARIO", || format!("the deletion is waiting: {is_waiting}"))?;
        world.heal()
    })
}

/// A topic is deleted while its primary is paused. When the primary resumes with a new write, the followers
/// must not let it recreate their replicas.
fn paused_primary_of_deleted_topic(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.run_script(|world| {
        let (kept, nodes) = world.setup_segment()?;
        let topic = || "t0".to_owned();
        for op in [Op::Create(topic()), Op::Produce(topic())] {
            world.request(nodes[0], op)?;
            world.wait_until("a reply", |world| world.clients.is_idle())?;
        }
        let replicas = world.latest_state_of("t0").and_then(|state| {
            let (_, listed) = state.active_segments().find(|(id, _)| id.range != kept.range)?;
            <[NodeId; 3]>::try_from(listed.replicas.clone()).ok()
        });
        let [primary, follower, _] =
            replicas.ok_or_else(|| Violation::new("SCENARIO", "the topic has no replicated segment"))?;
        let resumes_at = world.clock.now + 8_000_000;
        world.node(primary).paused_until = resumes_at;
        world.disconnect_all(primary, 1000);
        world.run_until(resumes_at - 3_000_000)?;
        world.request(follower, Op::Delete(topic()))?;
        world.run_until(resumes_at)?;
        // Keeps the news of the deletion from overtaking the write.
        let leader = world.leader(types::VnodeId(0)).map(|(id, _)| id);
        world.network.links.cut.extend(leader.map(|leader| (leader, primary)));
        world.dial_from(primary);
        world.run_until(resumes_at + seed % 3 * STEP)?;
        world.clients.completed = Some(Vec::new());
        world.request(primary, Op::Produce(topic()))?;
        world.wait_until("a reply", |world| world.clients.is_idle())?;
        let replies = world.clients.completed.take().unwrap_or_default();
        ensure(matches!(replies[..], [(_, _, Some(_))]), "OUTCOME", || {
            format!("a deleted topic was written to: {replies:?}")
        })?;
        world.heal_network();
        world.heal()
    })
}

/// A node that receives no metadata updates is asked to create replicas for new topics. It is then isolated
/// for longer than orphan collection takes. It must not delete those replicas based on its stale metadata.
pub fn replica_of_unknown_topic(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.run_script(|world| {
        let (segment, _) = world.setup_segment()?;
        let group = world.groups().into_iter().find(|group| *group != CLUSTER_GROUP);
        let leader = group.and_then(|group| world.leader(group)).map(|(id, _)| id);
        let mut others = world.ids().into_iter().filter(|id| Some(*id) != leader);
        let (Some(leader), Some(isolated), Some(other)) = (leader, others.next(), others.next()) else {
            return Err(Violation::new("SCENARIO", format!("the vnode of {segment} has no leader")));
        };
        world.network.links.cut.extend([(leader, isolated), (isolated, leader), (isolated, other)]);
        // Only `other` reaches the isolated node, and it is the primary of about one topic in three.
        let topics: Vec<String> = (0..40).map(|number| format!("t{seed}-{number}")).collect();
        topics.iter().try_for_each(|topic| world.request(other, Op::Create(topic.clone())))?;
        world.wait_until("the new topics", |world| {
            let Some(process) = &world.nodes[&other].process else { return false };
            let states = world.groups().into_iter().filter_map(|group| process.node.vnode_metadata(group));
            states.map(|state| state.topics().count()).sum::<usize>() > topics.len()
        })?;
        topics.into_iter().try_for_each(|topic| world.request(other, Op::Produce(topic)))?;
        world.wait_until("a replica of an unknown topic", |world| {
            world.has_replica_of_unknown_topic(isolated)
        })?;
        world.network.links.cut.insert((other, isolated));
        world.summary.partitions += 1;
        let until = world.clock.now + 40_000_000;
        world.run_until(until)?;
        world.heal_network();
        world.heal()
    })
}

/// One follower lags, and the primary loses power while the other's deleted replica is only partly rebuilt.
/// The rebuilding replica must not be mistaken for one that never held more records.
pub fn lagging_and_rebuilding_replicas(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.run_script(|world| {
        let (segment, [primary, deleted]) = world.setup_lagging_and_deleted()?;
        let dir = layout::dir(segment).as_str().to_owned();
        world.boot(deleted)?;
        let deadline = world.clock.now + 20_000_000;
        while !world.has_durable_replica(deleted, segment, &dir)? {
            ensure(world.clock.now < deadline, "SCENARIO", || "the replica was never rebuilt".to_owned())?;
            let until = world.clock.now + 100;
            world.run_until(until)?;
        }
        world.stop_process(primary, true);
        world.heal_network();
        let until = world.clock.now + 15_000_000;
        world.run_until(until)?;
        world.clock.schedule_in(1, SimEvent::Boot(primary));
        world.heal()
    })
}

/// A replica of a sealed segment is deleted and its volume stays full. The segment must be counted as
/// under-replicated and then repaired on a fourth node.
pub fn repair_on_full_volume(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    if let Some(settings) = &mut world.records.settings {
        (settings.segment_bytes, settings.split_rate) = (4000, None);
    }
    world.run_script(|world| {
        let (segment, [primary, full, _]) = world.setup_segment()?;
        while world.records.history.end_of(segment).is_none() {
            world.produce_acked(primary, 1)?;
        }
        let fourth = world.add_node();
        world.boot(fourth)?;
        world.wait(World::convergence_blocker)?;
        world.wait_for(|world| world.replication_blocker(3))?;
        world.stop_process(full, false);
        world.node(full).disks[0].remove_all(layout::dir(segment).as_str());
        world.records.damaged.insert((full, segment));
        world.boot(full)?;
        world.node(full).disks[0].faults_mut().capacity_bytes = Some(0);
        let under_replicated = |world: &World| {
            let processes = world.nodes.values().filter_map(|node| node.process.as_ref());
            processes.map(|process| process.node.gauges().under_replicated_segments).sum::<usize>()
        };
        world.wait_until("the under-replication gauge", |world| under_replicated(world) > 0)?;
        world.wait_for(|world| {
            let is_moved = world.records.history.replicas_of(segment).contains(&fourth);
            Ok((!is_moved).then(|| format!("{segment} still has only two replicas")))
        })?;
        world.clear_disk_faults(full);
        world.wait_for(|world| {
            Ok((under_replicated(world) > 0)
                .then(|| "the segment still counts as under-replicated".to_owned()))
        })?;
        world.heal()
    })
}

impl World {
    /// Partitions one follower from the primary and writes more records. Returns the segment, its primary and
    /// the in-sync follower.
    fn setup_lagging_follower(&mut self, idle_us: u64) -> Result<(SegmentId, [NodeId; 2]), Violation> {
        let (segment, [primary, other, lagging]) = self.setup_segment()?;
        self.run_until(self.clock.now + idle_us)?;
        for (from, to) in [(primary, lagging), (lagging, primary)] {
            self.network.links.cut.insert((from, to));
        }
        self.produce_acked(primary, 5)?;
        Ok((segment, [primary, other]))
    }

    /// Makes one follower lag, then stops the other and deletes its replica directory.
    fn setup_lagging_and_deleted(&mut self) -> Result<(SegmentId, [NodeId; 2]), Violation> {
        let (segment, [primary, deleted]) = self.setup_lagging_follower(0)?;
        self.stop_process(deleted, true);
        self.node(deleted).disks[0].remove_all(layout::dir(segment).as_str());
        self.records.damaged.insert((deleted, segment));
        Ok((segment, [primary, deleted]))
    }

    /// Whether the node has a replica of the segment that would survive a power loss.
    fn has_durable_replica(&self, id: NodeId, segment: SegmentId, dir: &str) -> Result<bool, Violation> {
        let disk = &self.nodes[&id].disks[0];
        let has_dir = disk.list(Layer::Durable).keys().any(|path| path.starts_with(dir));
        Ok(has_dir && durable_image::replicas(&self.nodes[&id])?.contains_key(&segment))
    }
}
