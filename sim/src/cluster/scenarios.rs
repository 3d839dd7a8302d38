//! Scripted three-node scenarios with long-lasting faults that the random schedule rarely produces.

use std::time::Duration;

use broker::test_hooks::CLUSTER_GROUP;
use broker::test_hooks::TestHooks;
use broker::{CallId, Event, PeerEvent};
use peer::Message;
use peer::message::ReadIndexReply;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use types::collections::SortedSet;
use types::{NodeId, Term};

use super::client::Op;
use super::world::{Setup, World};
use crate::disk::{EntryKind, Layer};
use crate::harness::{Failure, Options, Outcome, Report, Simulation};
use crate::invariants::{Violation, ensure};

/// Measurements taken during a partial partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct PartitionStats {
    /// Length of the partition, in microseconds.
    pub duration: u64,
    /// Time during which a leader could reach a quorum, in microseconds.
    pub available: u64,
    /// Increase of the Raft term.
    pub terms: u64,
    /// Changes acknowledged during the partition.
    pub acknowledged: u64,
}

const STEP: u64 = 100_000;

fn three_node_world(seed: u64, options: Options) -> World {
    let setup = Setup {
        vnodes: 1,
        vnode_replicas: 3,
        replace_after: Duration::from_secs(300),
        snapshot_entries: 1000,
        log_file_bytes: 256 * 1024,
        nodes_max: 3,
        batch_micros: 0,
    };
    let rng = SmallRng::seed_from_u64(seed);
    let fault_rng = SmallRng::seed_from_u64(!seed);
    let mut world = World::with_setup(seed, options, setup, rng, fault_rng, 3);
    world.is_scenario = true;
    world
}

impl World {
    /// Boots all nodes and waits for the cluster to converge.
    fn boot_and_converge(&mut self) -> Result<[NodeId; 3], Violation> {
        self.boot_all();
        self.wait(Self::convergence_blocker)?;
        let ids = self.ids();
        ids.try_into().map_err(|ids| Violation::new("SCENARIO", format!("expected three nodes: {ids:?}")))
    }

    fn cut_links(&mut self, a: NodeId, b: NodeId) {
        self.network.links.cut.insert((a, b));
        self.network.links.cut.insert((b, a));
        self.summary.partitions += 1;
    }

    /// Whether the cluster Raft group has a leader that can reach a quorum.
    fn has_leader_with_quorum(&self) -> bool {
        self.leader(CLUSTER_GROUP).is_some_and(|(id, _)| {
            let others = self.nodes.keys().filter(|other| **other != id);
            let reachable = others.filter(|other| !self.network.links.cut.contains(&(id, **other)));
            reachable.count() >= 1
        })
    }
}

/// Partitions two of three nodes from each other for two minutes, while both can reach the third.
/// `third_leads` selects whether the third node is the initial leader.
pub fn partial_partition(
    seed: u64,
    third_leads: bool,
    options: Options,
) -> Result<(PartitionStats, Report), Failure> {
    let mut world = three_node_world(seed, options);
    let mut stats = PartitionStats::default();
    world.run_script(|world| {
        let ids = world.boot_and_converge()?;
        let (leader, _) =
            world.leader(CLUSTER_GROUP).ok_or_else(|| Violation::new("SCENARIO", "no leader"))?;
        let others: Vec<NodeId> = ids.into_iter().filter(|id| *id != leader).collect();
        let (a, b) = if third_leads { (others[0], others[1]) } else { (leader, others[0]) };
        let before = world.consistency.last_term(CLUSTER_GROUP);
        let acknowledged = world.summary.acknowledged;
        let started_at = world.clock.now;
        world.cut_links(a, b);
        let mut tick = 0;
        while world.clock.now < started_at + 120_000_000 {
            let until = world.clock.now + STEP;
            world.run_until(until)?;
            stats.available += if world.has_leader_with_quorum() { STEP } else { 0 };
            tick += 1;
            if tick % 10 == 0 {
                let id = ids[(tick / 10) % 3];
                let number = world.next_number();
                world.request(id, Op::CreateUser(format!("u{number}")))?;
            }
        }
        stats.duration = world.clock.now - started_at;
        stats.terms = terms(before, world.consistency.last_term(CLUSTER_GROUP));
        stats.acknowledged = world.summary.acknowledged - acknowledged;
        world.heal()
    })?;
    Ok((stats, world.report()))
}

fn terms(before: Term, after: Term) -> u64 {
    after.0.saturating_sub(before.0)
}

/// Isolates the leader for a minute. It must acknowledge no writes and confirm no read barriers, and the
/// other two nodes must continue without it.
pub fn isolated_leader(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.run_script(|world| {
        let ids = world.boot_and_converge()?;
        let (leader, _) =
            world.leader(CLUSTER_GROUP).ok_or_else(|| Violation::new("SCENARIO", "no leader"))?;
        let others: Vec<NodeId> = ids.into_iter().filter(|id| *id != leader).collect();
        others.iter().for_each(|other| world.cut_links(leader, *other));
        let started_at = world.clock.now;
        let mut number = 0;
        while world.clock.now < started_at + 60_000_000 {
            let until = world.clock.now + 500_000;
            world.run_until(until)?;
            number += 1;
            let acknowledged = world.summary.acknowledged;
            let name = format!("lonely{number}");
            world.request(leader, Op::CreateUser(name.clone()))?;
            // Inject a ReadIndex request from a peer that the leader may still consider connected.
            let message = Message::ReadIndex { vnode: CLUSTER_GROUP };
            let call = CallId(u64::MAX - number);
            world.step(leader, Event::Peer(others[0], PeerEvent::Request { call, message }))?;
            let until = world.clock.now + 100_000;
            world.run_until(until)?;
            ensure(world.summary.acknowledged == acknowledged, "ISOLATION", || {
                format!("isolated leader {leader} acknowledged a write")
            })?;
        }
        let ready = world
            .unmatched_replies
            .iter()
            .find(|(_, message)| matches!(message, Message::ReadIndexReply(ReadIndexReply::Ready(_))));
        ensure(ready.is_none(), "ISOLATION", || {
            format!("isolated leader {leader} confirmed a read: {ready:?}")
        })?;
        let acknowledged = world.summary.acknowledged;
        world.request(others[0], Op::CreateUser("after".to_owned()))?;
        let until = world.clock.now + 10_000_000;
        world.run_until(until)?;
        ensure(world.summary.acknowledged > acknowledged, "LIVENESS", || {
            format!("the majority accepts no changes: {}", world.describe())
        })?;
        world.heal()
    })
}

/// All nodes lose power and restart one at a time. One node alone must not become ready, but two must.
pub fn full_power_loss(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.run_script(|world| {
        let mut ids = world.boot_and_converge()?;
        for number in 0..20 {
            world.request(ids[0], Op::Create(format!("t{number}")))?;
        }
        let until = world.clock.now + 300_000;
        world.run_until(until)?;
        ids.iter().for_each(|id| world.stop_process(*id, true));
        ids.rotate_left(usize::try_from(seed % 3).unwrap_or(0));
        let until = world.clock.now + 5_000_000;
        world.run_until(until)?;
        world.boot(ids[0])?;
        let until = world.clock.now + 30_000_000;
        world.run_until(until)?;
        ensure(!world.process(ids[0]).ready, "READY", || {
            format!("node {} is ready without a quorum", ids[0])
        })?;
        world.boot(ids[1])?;
        let deadline = world.clock.now + 20_000_000;
        while !(world.process(ids[0]).ready && world.process(ids[1]).ready) {
            ensure(world.clock.now < deadline, "LIVENESS", || {
                format!("a majority is running but not ready: {}", world.describe())
            })?;
            let until = world.clock.now + STEP;
            world.run_until(until)?;
        }
        world.boot(ids[2])?;
        world.heal()
    })
}

/// A node is down for an hour of metadata changes and must then catch up.
pub fn hour_long_outage(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.setup.snapshot_entries = 10;
    world.run_script(|world| {
        let ids = world.boot_and_converge()?;
        let offline = ids[usize::try_from(seed % 3).unwrap_or(0)];
        let online = ids.into_iter().find(|id| *id != offline).unwrap_or(offline);
        world.stop_process(offline, true);
        for number in 0..60 {
            let until = world.clock.now + 60_000_000;
            world.run_until(until)?;
            world.request(online, Op::Create(format!("t{number}")))?;
            world.request(online, Op::CreateUser(format!("u{number}")))?;
        }
        world.boot(offline)?;
        world.heal()
    })
}

/// A follower's snapshots are corrupted or deleted while it is down. Having lost its history, it must not
/// vote, and it must not remove segment replicas. It must rejoin once the third node returns.
pub fn snapshots_lost(seed: u64, delete: bool, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.setup.snapshot_entries = 10;
    world.run_script(|world| {
        let ids = world.boot_and_converge()?;
        let (leader, _) =
            world.leader(CLUSTER_GROUP).ok_or_else(|| Violation::new("SCENARIO", "no leader"))?;
        let others: Vec<NodeId> = ids.into_iter().filter(|id| *id != leader).collect();
        let victim = others[0];
        let third = others[1];
        for number in 0..30 {
            let topic = format!("t{number}");
            world.request(victim, Op::Create(topic.clone()))?;
            world.request(victim, Op::CreateUser(format!("u{number}")))?;
            let until = world.clock.now + 300_000;
            world.run_until(until)?;
            world.request(victim, Op::Produce(topic))?;
        }
        let until = world.clock.now + 3_000_000;
        world.run_until(until)?;
        let replicas = |world: &World| -> SortedSet<String> {
            let entries = world.nodes[&victim].disks[0].list(Layer::Cached).into_iter();
            entries.filter(|(_, entry)| matches!(entry, EntryKind::Dir)).map(|(name, _)| name).collect()
        };
        world.stop_process(victim, false);
        let initial = replicas(world);
        ensure(!initial.is_empty(), "SCENARIO", || format!("{victim} has no segment replicas"))?;
        let damaged = world.damage_snapshots(victim, delete);
        ensure(damaged > 0, "SCENARIO", || format!("{victim} has no snapshots"))?;
        world.stop_process(third, true);
        world.operator.faulty.insert(victim, world.nodes[&victim].boot_id + 1);
        world.boot(victim)?;
        let started_at = world.clock.now;
        while world.clock.now < started_at + 30_000_000 {
            let until = world.clock.now + STEP;
            world.run_until(until)?;
            // Give the old leader time to notice that it has lost its quorum.
            let has_leader =
                world.clock.now > started_at + 8_000_000 && world.leader(CLUSTER_GROUP).is_some();
            ensure(!has_leader, "DISCLOSURE", || {
                format!("{victim} votes without its history: {}", world.describe())
            })?;
            let remaining = replicas(world);
            ensure(initial.is_subset(&remaining), "P-37", || {
                format!("{victim} removed replicas: had {initial:?}, has {remaining:?}")
            })?;
        }
        world.boot(third)?;
        // The node must get new Raft replicas without another restart.
        world.wait(World::convergence_blocker)?;
        world.heal()
    })
}

impl World {
    /// Corrupts or deletes a node's snapshot files and returns their number.
    fn damage_snapshots(&mut self, id: NodeId, delete: bool) -> usize {
        let disk = &mut self.node(id).disks[1];
        let files = disk.list(Layer::Cached).into_iter().filter_map(|(path, entry)| match entry {
            EntryKind::File(bytes) if path.contains("snap") => Some((path, bytes)),
            EntryKind::File(_) | EntryKind::Dir => None,
        });
        let files: Vec<(String, u64)> = files.collect();
        for (path, bytes) in &files {
            if delete {
                disk.remove_all(path);
            } else {
                disk.corrupt(path, bytes - 1, &[3]);
            }
        }
        files.len()
    }
}

/// Grows and shrinks the ring while the leader of the cluster Raft group repeatedly loses power, each time at
/// a different point of the change (P-34).
pub fn interrupted_reshard(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.run_script(|world| {
        let ids = world.boot_and_converge()?;
        for number in 0..12 {
            world.request(ids[number % 3], Op::Create(format!("t{number}")))?;
        }
        for (phase, to) in (0..).zip([3_u32, 1, 2]) {
            for round in 0..6 {
                let Some((leader, _)) = world.leader(CLUSTER_GROUP) else {
                    let until = world.clock.now + STEP;
                    world.run_until(until)?;
                    continue;
                };
                world.request(leader, Op::Reshard(to))?;
                let delay = (seed * 7_919 + phase * 30_011 + round * 15_013) % 90_000;
                let until = world.clock.now + 1_000 + delay;
                world.run_until(until)?;
                world.stop_process(leader, true);
                let until = world.clock.now + 3_000_000;
                world.run_until(until)?;
                world.boot(leader)?;
                let until = world.clock.now + 2_000_000;
                world.run_until(until)?;
            }
            world.reshard_until_done(to)?;
        }
        world.heal()
    })
}

/// Commits positions continuously through all nodes while the ring gains and loses a vnode. Every commit that
/// a topic's old vnode accepts must reach its new one.
pub fn commits_during_reshard(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.run_script(|world| {
        let ids = world.boot_and_converge()?;
        for number in 0..6 {
            world.request(ids[number % 3], Op::Create(format!("t{number}")))?;
        }
        // Force an election so that the lease holder and the vnode leader differ, which delays the fence.
        let cluster_leader = |world: &World| world.leader(CLUSTER_GROUP).map(|(id, _)| id);
        let first = cluster_leader(world).unwrap_or(ids[0]);
        world.stop_process(first, true);
        let until = world.clock.now + 3_000_000;
        world.run_until(until)?;
        world.boot(first)?;
        world.wait(World::convergence_blocker)?;
        let until = world.clock.now + 3_000_000;
        world.run_until(until)?;
        for to in [2, 1] {
            let until = world.clock.now + 1_000_000;
            world.run_until(until)?;
            let Some((leader, _)) = world.leader(CLUSTER_GROUP) else { continue };
            world.request(leader, Op::Reshard(to))?;
            for turn in 0..600 {
                let number = world.next_number();
                let topic = format!("t{}", turn % 6);
                world.request(ids[turn % 3], Op::Seek(topic, format!("g{number}")))?;
                let until = world.clock.now + 300 + (seed * 131) % 200;
                world.run_until(until)?;
            }
            world.reshard_until_done(to)?;
        }
        world.heal()
    })
}

impl World {
    /// Repeats the reshard request until the ring has `vnodes` vnodes.
    fn reshard_until_done(&mut self, vnodes: u32) -> Result<(), Violation> {
        let deadline = self.clock.now + 120_000_000;
        loop {
            ensure(self.clock.now < deadline, "LIVENESS", || {
                format!("the ring did not reach {vnodes} vnodes: {}", self.describe())
            })?;
            if let Some((leader, _)) = self.leader(CLUSTER_GROUP) {
                let state = self.process(leader).node.cluster_metadata();
                let is_done = state.topology().is_some_and(|topology| {
                    topology.pending.is_none() && topology.ring.len() == vnodes as usize
                });
                if is_done {
                    return Ok(());
                }
                self.request(leader, Op::Reshard(vnodes))?;
            }
            let until = self.clock.now + 5 * STEP;
            self.run_until(until)?;
        }
    }
}
