//! Measures what one node does as the cluster and its load grow in proportion.
//!
//! Real nodes run over real peer links, with their replicas in memory. Gossip is the only traffic left out:
//! [`crate::membership::loss`] measures it.

mod cluster;
mod workload;

use broker::BootstrapMode;
use broker::test_hooks::TestHooks;
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, VnodeId};

use self::cluster::{Cluster, Process, Traffic};
use self::workload::{VALUE_BYTES, Workload};

/// How many times a node's work may grow from the smallest cluster to the largest.
pub const GROWTH_MAX: f64 = 2.0;
const VNODES_PER_NODE: u32 = 2;
const IDLE_MS: u64 = 5000;

/// The size of the cluster and its load.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub seed: u64,
    pub nodes: u32,
    pub topics_per_node: u32,
    /// Produces, fetches and commits per topic, at two a second.
    pub rounds: u32,
    pub records_per_segment: u64,
}

/// One figure, over all nodes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PerNode {
    pub mean: f64,
    pub max: f64,
}

/// What a node does per virtual second.
#[derive(Clone, Debug, PartialEq)]
pub struct Rates {
    /// Commands of any Raft group, whether applied as a member or received from one.
    pub commands: PerNode,
    pub messages: PerNode,
    pub sent_bytes: PerNode,
    /// The mean of each kind of message.
    pub kinds: SortedMap<String, f64>,
}

/// The results of one run.
#[derive(Clone, Debug, PartialEq)]
pub struct Measurements {
    pub loaded: Rates,
    /// After the load, with the clients still connected.
    pub idle: Rates,
    /// The encoded size of the cluster's and all vnodes' metadata on a node.
    pub metadata_bytes: PerNode,
    /// Virtual time from the silent death of a node until its vnodes have new leaders.
    pub failover_ms: u64,
}

impl Measurements {
    /// The figures whose mean is more than [`GROWTH_MAX`] times that of `smaller`.
    #[must_use]
    pub fn excess_over(&self, smaller: &Self) -> Vec<&'static str> {
        let figures = [
            ("commands applied", self.loaded.commands, smaller.loaded.commands),
            ("metadata held", self.metadata_bytes, smaller.metadata_bytes),
            ("messages sent", self.loaded.messages, smaller.loaded.messages),
        ];
        let excess = figures.into_iter().filter(|(_, large, small)| large.mean > GROWTH_MAX * small.mean);
        excess.map(|(name, ..)| name).collect()
    }
}

/// Forms a cluster, loads it, reads everything back, and kills the node that leads the most vnodes.
///
/// Panics if a request fails, a record is wrong or a wait times out.
#[must_use]
pub fn measure(setup: Setup) -> Measurements {
    let mut cluster = form(setup);
    let mut workload = Workload::new(&mut cluster, setup);
    // The first round waits for the consumer groups to form.
    workload.run_round(&mut cluster);
    let loaded = rates(&mut cluster, |cluster| (1..setup.rounds).for_each(|_| workload.run_round(cluster)));
    let metadata_bytes = per_node(&mut cluster, 1.0, |Process { node, .. }| {
        let vnodes = placements(node).filter_map(|(vnode, _)| node.vnode_metadata(*vnode));
        let bytes: usize = vnodes.map(|state| state.encode_snapshot().len()).sum();
        (bytes + node.cluster_metadata().encode_snapshot().len()) as u64
    });
    let idle = rates(&mut cluster, |cluster| cluster.run_until(cluster.now_ms() + IDLE_MS));
    workload.read_back(&mut cluster);
    Measurements { loaded, idle, metadata_bytes, failover_ms: kill_busiest_leader(&mut cluster) }
}

/// Starts the nodes, and waits until they have spread the vnodes among themselves.
fn form(setup: Setup) -> Cluster {
    let mut cluster = Cluster::new();
    for _ in 0..setup.nodes {
        cluster.add_node(|config| {
            config.bootstrap = BootstrapMode::Create { vnodes: setup.nodes * VNODES_PER_NODE };
            config.initial_nodes = Some(setup.nodes as usize);
            config.set("vnode.max.skew", 1);
            config.set("vnode.replication.factor", 3);
            config.segment_bytes = setup.records_per_segment * VALUE_BYTES as u64;
        });
        // Nodes whose timers fire together would share more messages than real ones.
        cluster.run_until(cluster.now_ms() + 37);
    }
    cluster
        .wait_until("every node is ready", |cluster| cluster.processes().all(|(_, process)| process.ready));
    cluster.wait_until("the vnodes are spread", |cluster| {
        cluster.processes().all(|(id, Process { node, .. })| {
            let is_in_place = |(vnode, members): (&VnodeId, &Vec<NodeId>)| match node.raft_replica(*vnode) {
                Some(group) => {
                    members.contains(&id)
                        && group.members().voters().count() == 3
                        && group.is_ready() == (members[0] == id)
                }
                None => !members.contains(&id),
            };
            let hosted = placements(node).filter(|(_, members)| members.contains(&id)).count();
            hosted <= 3 * VNODES_PER_NODE as usize + 1 && placements(node).all(is_in_place)
        })
    });
    cluster.run_until(cluster.now_ms() + IDLE_MS);
    cluster
}

fn placements(node: &broker::Node) -> impl Iterator<Item = (&VnodeId, &Vec<NodeId>)> {
    node.cluster_metadata().topology().into_iter().flat_map(|topology| &topology.placements)
}

fn rates(cluster: &mut Cluster, run: impl FnOnce(&mut Cluster)) -> Rates {
    for process in cluster.processes_mut() {
        process.node.take_applied_count();
        process.state = Traffic::default();
    }
    let start_ms = cluster.now_ms();
    run(cluster);
    let seconds = (cluster.now_ms() - start_ms) as f64 / 1000.0;
    let mut kinds = SortedMap::<String, f64>::new();
    let nodes = cluster.processes().count() as f64;
    for (kind, count) in cluster.processes().flat_map(|(_, process)| &process.state.messages) {
        *kinds.entry(kind.clone()).or_default() += *count as f64 / seconds / nodes;
    }
    Rates {
        commands: per_node(cluster, seconds, |process| process.node.take_applied_count()),
        messages: per_node(cluster, seconds, |process| process.state.messages.values().sum()),
        sent_bytes: per_node(cluster, seconds, |process| process.state.sent_bytes),
        kinds,
    }
}

fn per_node(cluster: &mut Cluster, divisor: f64, figure: impl Fn(&mut Process) -> u64) -> PerNode {
    let all: Vec<f64> = cluster.processes_mut().map(|process| figure(process) as f64 / divisor).collect();
    PerNode { mean: all.iter().sum::<f64>() / all.len() as f64, max: all.into_iter().fold(0.0, f64::max) }
}

/// Returns the milliseconds until every vnode has a leader again. No other leader may change.
fn kill_busiest_leader(cluster: &mut Cluster) -> u64 {
    let before = leaders(cluster);
    let start_ms = cluster.now_ms();
    let led_by = |node: &NodeId| before.iter().filter(|(_, leader)| leader == node).count();
    let victim = cluster.processes().map(|(id, _)| id).max_by_key(led_by).expect("there are nodes");
    cluster.kill(victim);
    cluster.wait_until("every vnode has a leader again", |cluster| leaders(cluster).len() == before.len());
    assert_eq!(before.difference(&leaders(cluster)).count(), led_by(&victim), "a live leader was replaced");
    cluster.now_ms() - start_ms
}

fn leaders(cluster: &Cluster) -> SortedSet<(VnodeId, NodeId)> {
    let mut leaders = SortedSet::new();
    for (id, Process { node, .. }) in cluster.processes() {
        let led = placements(node)
            .filter(|(vnode, _)| node.raft_replica(**vnode).is_some_and(raft::Group::is_ready));
        leaders.extend(led.map(|(vnode, _)| (*vnode, id)));
    }
    leaders
}
