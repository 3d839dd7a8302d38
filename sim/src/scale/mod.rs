//! Measures idle traffic and failover time in a large cluster with fault-free disks and links.
//!
//! Raft groups use the real placement, and topics are created through their logs. [`crate::membership::loss`]
//! measures failure detection separately. Member replacement, which deliberately waits minutes, is not
//! simulated. Neither is each node's metadata cache, whose size [`metadata_state`] shows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use consensus::{Action, Config, Host};
use metadata::machine::Version;
use metadata::vnode::{Command, CreateTopic, Vnode};
use placement::place::{Options, place_all};
use placement::rank::Item;
use raft::ProposalId;
use storage::disk::Disk;
use types::keyspace::KeyHash;
use types::{NodeId, RaftIndex, Ring, TopicId, VnodeId};

use crate::disk::{Faults, SimDisk};

/// The timeout of every wait, in ticks.
const TICKS_MAX: u64 = 400;
/// The broker's tick interval.
const TICK_SECONDS: f64 = 0.1;
/// Topics created per tick.
const TOPICS_PER_TICK: u64 = 10_000;
/// Members per Raft group.
const REPLICAS: usize = 3;
/// How far a node may exceed its even share of groups.
const MAX_SKEW: usize = 2;

/// The cluster size.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub nodes: u128,
    /// The number of vnodes, each with one Raft group.
    pub vnodes: u32,
    /// The total number of topics.
    pub topics: u64,
}

impl Setup {
    /// A hundred nodes, 1,024 vnodes, 100,000 topics.
    #[must_use]
    pub fn standard() -> Self {
        Self { nodes: 100, vnodes: 1024, topics: 100_000 }
    }
}

/// Results, in virtual time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Measurements {
    /// Seconds from the first start until every group had a leader.
    pub all_elected: f64,
    /// Groups that the killed node led.
    pub leaderless: usize,
    /// Seconds from the kill until half of its groups had a ready leader.
    pub half_failed_over: f64,
    /// Seconds from the kill until all groups had a ready leader.
    pub all_failed_over: f64,
    /// Groups whose leader changed although it was alive.
    pub disturbed: usize,
    /// Raft envelopes per second sent by one idle node.
    pub envelopes: f64,
    /// Bytes per second sent by one idle node.
    pub bytes: f64,
}

struct Groups {
    nodes: BTreeMap<NodeId, (Host, SimDisk)>,
    machines: BTreeMap<(NodeId, VnodeId), Vnode>,
    dead: Option<NodeId>,
    envelopes: u64,
    bytes: u64,
}

/// Starts the cluster, creates the topics, measures idle traffic, then kills the node that leads the most
/// groups.
///
/// Panics if an election times out.
#[must_use]
pub fn measure(setup: Setup) -> Measurements {
    let mut groups = Groups::new(setup);
    let ticks = groups
        .wait_until("every group has a leader", |groups| groups.leaders().len() == setup.vnodes as usize);
    let mut measurements =
        Measurements { all_elected: ticks as f64 * TICK_SECONDS, ..Measurements::default() };
    groups.create_topics(setup);
    let (envelopes, bytes) = (groups.envelopes, groups.bytes);
    groups.run_ticks(100);
    let node_seconds = 100.0 * TICK_SECONDS * setup.nodes as f64;
    measurements.envelopes = (groups.envelopes - envelopes) as f64 / node_seconds;
    measurements.bytes = (groups.bytes - bytes) as f64 / node_seconds;
    groups.kill_busiest_node(setup, &mut measurements);
    groups.check(setup);
    measurements
}

/// Builds the metadata state of all vnodes, as every node caches it.
#[must_use]
pub fn metadata_state(setup: Setup) -> BTreeMap<VnodeId, Vnode> {
    let ring = ring(setup);
    let mut states: BTreeMap<VnodeId, (u64, Vnode)> = BTreeMap::new();
    for number in 0..setup.topics {
        let (vnode, command) = topic(&ring, number);
        let (index, machine) = states.entry(vnode).or_insert_with(|| (0, Vnode::new(Version::BUILD)));
        *index += 1;
        machine.apply(RaftIndex(*index), &command);
    }
    states.into_iter().map(|(vnode, (_, machine))| (vnode, machine)).collect()
}

fn ring(setup: Setup) -> Ring {
    Ring::initial(setup.vnodes).expect("a ring has a vnode")
}

/// Returns the vnode and the create command for topic `number`.
fn topic(ring: &Ring, number: u64) -> (VnodeId, Bytes) {
    let name = Bytes::from(format!("department-{}.events-{number}", number % 97));
    let vnode = ring.route(KeyHash::Xxh32.of(&name)).expect("the ring covers everything");
    let id = TopicId((u128::from(number) << 64) | 1);
    let create = CreateTopic { name, id, keyspace_bits: 16, key_hash: KeyHash::Xxh32.id() };
    (vnode, Command::CreateTopic(create).encode())
}

impl Groups {
    fn new(setup: Setup) -> Self {
        let ids: Vec<NodeId> = (1..=setup.nodes).map(|number| NodeId(number << 64 | number)).collect();
        let node = |(seed, id): (u64, &NodeId)| {
            let host = Host::new(Config::new(*id, seed));
            (*id, (host, SimDisk::new(seed, Faults::none())))
        };
        let mut groups = Self {
            nodes: (1..).zip(&ids).map(node).collect(),
            machines: BTreeMap::new(),
            dead: None,
            envelopes: 0,
            bytes: 0,
        };
        groups.nodes.values_mut().for_each(|(host, _)| host.start());
        groups.run_to_idle();
        let items: Vec<Item> = (0..setup.vnodes).map(|vnode| Item::Vnode(VnodeId(vnode.into()))).collect();
        let placed = place_all(&items, &ids, REPLICAS, Options::default(), Some(MAX_SKEW));
        for (item, founders) in placed.expect("there are nodes") {
            let Item::Vnode(vnode) = item else { continue };
            for founder in &founders {
                let (host, _) = groups.nodes.get_mut(founder).expect("placement returns known nodes");
                host.create_group(vnode, &founders);
            }
        }
        groups.run_to_idle();
        groups
    }

    /// The ready leader of each group.
    fn leaders(&self) -> BTreeMap<VnodeId, NodeId> {
        let mut leaders = BTreeMap::new();
        for (node, (host, _)) in &self.nodes {
            let led = host.groups().filter(|(_, group)| group.is_ready()).map(|(vnode, _)| (vnode, *node));
            leaders.extend(led);
        }
        leaders
    }

    fn create_topics(&mut self, setup: Setup) {
        let ring = ring(setup);
        let leaders = self.leaders();
        for number in 0..setup.topics {
            let (vnode, command) = topic(&ring, number);
            let (host, _) = self.nodes.get_mut(&leaders[&vnode]).expect("the leader is running");
            host.propose(vnode, ProposalId(number), command);
            if (number + 1) % TOPICS_PER_TICK == 0 {
                self.run_ticks(1);
            }
        }
        // Followers learn the commit index from the next heartbeat.
        self.run_ticks(5);
        self.check(setup);
    }

    /// Checks that every live member has all of its group's topics.
    fn check(&self, setup: Setup) {
        let leaders = self.leaders();
        let topics: usize =
            leaders.iter().map(|(vnode, node)| self.machines[&(*node, *vnode)].topic_count()).sum();
        assert_eq!(topics as u64, setup.topics, "every topic is on one group");
        for ((node, vnode), machine) in self.machines.iter().filter(|((node, _), _)| Some(*node) != self.dead)
        {
            let leader = &self.machines[&(leaders[vnode], *vnode)];
            assert_eq!(machine.state_hash(), leader.state_hash(), "{vnode} on {node}");
        }
    }

    /// Kills the node that leads the most groups and waits for the failover.
    fn kill_busiest_node(&mut self, setup: Setup, measurements: &mut Measurements) {
        let before = self.leaders();
        let led_by = |node: &NodeId| before.values().filter(|leader| *leader == node).count();
        let victim = *self.nodes.keys().max_by_key(|node| led_by(node)).expect("there are nodes");
        measurements.leaderless = led_by(&victim);
        self.nodes.remove(&victim);
        self.dead = Some(victim);
        let mut half = None;
        let all = setup.vnodes as usize;
        let missing = measurements.leaderless;
        let mut ticks = 0;
        let total_ticks = self.wait_until("every group has a leader again", |groups| {
            ticks += 1;
            let led = groups.leaders().len();
            if led + missing / 2 >= all {
                half.get_or_insert(ticks);
            }
            led == all
        });
        measurements.half_failed_over = half.unwrap_or(total_ticks) as f64 * TICK_SECONDS;
        measurements.all_failed_over = total_ticks as f64 * TICK_SECONDS;
        let now = self.leaders();
        let survivors = before.iter().filter(|(_, leader)| **leader != victim);
        measurements.disturbed = survivors.filter(|(vnode, leader)| now.get(vnode) != Some(leader)).count();
        self.run_ticks(5);
    }

    /// Returns the number of ticks until `condition` held.
    fn wait_until(&mut self, what: &str, mut condition: impl FnMut(&Self) -> bool) -> u64 {
        for ticks in 1..=TICKS_MAX {
            self.run_ticks(1);
            if condition(self) {
                return ticks;
            }
        }
        panic!("timed out waiting until {what}");
    }

    /// Runs `count` ticks, delivering all messages after each.
    fn run_ticks(&mut self, count: u64) {
        for _ in 0..count {
            self.nodes.values_mut().for_each(|(host, _)| host.tick());
            self.run_to_idle();
        }
    }

    fn run_to_idle(&mut self) {
        let mut busy: BTreeSet<NodeId> = self.nodes.keys().copied().collect();
        while !busy.is_empty() {
            let mut outbox = Vec::new();
            for id in std::mem::take(&mut busy) {
                let Some((host, disk)) = self.nodes.get_mut(&id) else { continue };
                drain_actions(id, host, disk, &mut self.machines);
                outbox.extend(host.take_outbox().map(|(to, envelopes)| (id, to, envelopes)));
            }
            for (from, to, envelopes) in outbox {
                self.envelopes += envelopes.len() as u64;
                self.bytes += envelopes.iter().map(|(_, envelope)| 8 + envelope.len() as u64).sum::<u64>();
                let Some((host, _)) = self.nodes.get_mut(&to) else { continue };
                busy.insert(to);
                for (group, envelope) in envelopes {
                    assert!(host.receive(from, group, envelope), "every envelope is accepted");
                }
            }
        }
    }
}

/// Performs a host's actions and disk jobs until it is idle.
fn drain_actions(
    id: NodeId,
    host: &mut Host,
    disk: &mut SimDisk,
    machines: &mut BTreeMap<(NodeId, VnodeId), Vnode>,
) {
    loop {
        while let Some(action) = host.next_action() {
            match action {
                Action::Disk(job) => disk.submit(job),
                Action::ReplicaLoaded { group, .. } => {
                    machines.insert((id, group), Vnode::new(Version::BUILD));
                    host.start_group(group);
                }
                Action::Apply { group, entry, .. } => {
                    let machine = machines.get_mut(&(id, group)).expect("the replica was loaded");
                    machine.apply(entry.index, &entry.data);
                }
                Action::TakeSnapshot { group, order } => host.skip_snapshot(group, &order),
                _ => {}
            }
        }
        match disk.wait() {
            Some(completion) => host.complete(completion),
            None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_is_fast_and_leaves_other_groups_alone() {
        let setup = Setup { nodes: 9, vnodes: 40, topics: 300 };
        let measurements = measure(setup);
        assert!(measurements.leaderless > 0 && measurements.disturbed == 0, "{measurements:?}");
        // Failover takes one to two election timeouts, plus another round after a split vote.
        assert!(
            measurements.all_failed_over >= 0.9 && measurements.all_failed_over < 8.0,
            "{measurements:?}"
        );
        assert_eq!(measure(setup), measurements, "the run is deterministic");
        let states = metadata_state(setup);
        assert_eq!(states.values().map(Vnode::topic_count).sum::<usize>(), 300);
    }
}
