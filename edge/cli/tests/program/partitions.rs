//! Tests a real three-node cluster under full, partial and one-way network partitions.

use std::time::{Duration, Instant};

use crate::process::hosts::{Addressing, Hosts};
use crate::process::node::{Node, create_topic, runtime, wait_converged, wait_for_topic};
use crate::process::{Broker, wait_for};
use tokio::runtime::Runtime;

/// Timeout for requests that are expected to fail.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// How long availability is measured during a partition.
const OBSERVATION_TIME: Duration = Duration::from_secs(8);
/// A slower request counts as downtime. On a busy machine, the threshold rises to three times the slowest
/// baseline request.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);
/// How long latency is sampled before the partition.
const BASELINE_TIME: Duration = Duration::from_secs(3);

struct Cluster {
    brokers: [Option<Broker>; 3],
    nodes: [Node; 3],
    runtime: Runtime,
    hosts: Hosts,
}

impl Cluster {
    fn start(addressing: Addressing) -> Self {
        let hosts = Hosts::new(&["a", "b", "c"]);
        let a = hosts.node(0, addressing);
        let seeds = a.seed_entry();
        let nodes =
            [a, hosts.node(1, addressing).with_seeds(&seeds), hosts.node(2, addressing).with_seeds(&seeds)];
        let brokers = [&nodes[0], &nodes[1], &nodes[2]].map(|node| {
            let mut broker = node.start();
            // Logged for a partitioned host.
            broker.allow_log("peer connection refused");
            Some(broker)
        });
        let cluster = Self { brokers, nodes, runtime: runtime(), hosts };
        wait_converged(&cluster.all());
        cluster
    }

    fn all(&self) -> [&Node; 3] {
        [&self.nodes[0], &self.nodes[1], &self.nodes[2]]
    }

    /// The leader of the only vnode.
    fn vnode_leader(&self) -> usize {
        let mut leader = None;
        wait_for("the vnode to have a leader", || {
            leader = self.all().iter().position(|node| node.leads_vnode(&self.runtime));
            leader.is_some()
        });
        leader.unwrap()
    }

    fn term(&self) -> u64 {
        self.all().map(|node| node.status(&self.runtime).term).into_iter().max().unwrap()
    }

    fn create(&self, index: usize, topic: &str) {
        create_topic(&self.nodes[index], topic, &self.runtime);
    }

    fn wait_for_topic_everywhere(&self, topic: &str) {
        for node in self.all() {
            wait_for_topic(node, topic, &self.runtime);
        }
    }

    /// Whether the node acknowledges creating the topic.
    fn try_create(&self, index: usize, topic: &str) -> bool {
        self.runtime.block_on(async {
            let Some(admin) = self.nodes[index].try_admin(REQUEST_TIMEOUT).await else { return false };
            admin.create_topic(topic, 0).await.is_ok()
        })
    }

    fn knows_a_leader(&self, index: usize) -> bool {
        self.runtime.block_on(async {
            let Some(admin) = self.nodes[index].try_admin(REQUEST_TIMEOUT).await else { return false };
            admin.cluster().await.is_ok_and(|status| status.leader.is_some())
        })
    }

    /// Creates topics round-robin on `nodes` for `OBSERVATION_TIME`. Returns the fraction of time without
    /// stalls, a description of each stall and the created topics.
    fn measure_availability(
        &self,
        nodes: &[usize],
        name: &str,
        threshold: Duration,
    ) -> (f64, String, Vec<String>) {
        let (began, mut stalled, mut created) = (Instant::now(), Duration::ZERO, Vec::new());
        let mut stalls = String::new();
        while began.elapsed() < OBSERVATION_TIME {
            let topic = format!("{name}-{}", created.len());
            let (node, sent_at) = (&self.nodes[nodes[created.len() % nodes.len()]], Instant::now());
            let since = began.elapsed();
            create_topic(node, &topic, &self.runtime);
            let took = sent_at.elapsed();
            if took > threshold {
                stalled += took;
                stalls += &format!(" {} after {since:.1?} for {took:.2?}", node.name);
            }
            created.push(topic);
        }
        (1.0 - stalled.as_secs_f64() / began.elapsed().as_secs_f64(), stalls, created)
    }

    /// The slowest topic creation without faults.
    fn baseline_latency(&self, nodes: &[usize], name: &str) -> Duration {
        let (began, mut slowest) = (Instant::now(), Duration::ZERO);
        for number in 0.. {
            if began.elapsed() > BASELINE_TIME {
                break;
            }
            let sent_at = Instant::now();
            self.create(nodes[number % nodes.len()], &format!("{name}-before-{number}"));
            slowest = slowest.max(sent_at.elapsed());
        }
        slowest
    }

    /// Partitions `pair` using `cut`. Checks that the node outside the pair stays available, that the term
    /// barely increases, and that all nodes converge after the partition heals.
    fn assert_available_during(&self, pair: [usize; 2], name: &str, cut: impl FnOnce(&Hosts)) {
        let (before, leader) = (self.term(), self.vnode_leader());
        // Leadership can move before the cut. Only the third node reaches the leader wherever it is.
        let serving: Vec<usize> = (0..3).filter(|index| !pair.contains(index)).collect();
        let threshold = STALL_THRESHOLD.max(3 * self.baseline_latency(&serving, name));
        cut(&self.hosts);
        let (availability, stalls, created) = self.measure_availability(&serving, name, threshold);
        let leaders = (self.nodes[leader].name, self.nodes[self.vnode_leader()].name);
        let term_increase = self.term() - before;
        assert!(
            availability >= 0.95,
            "{name}: availability {availability:.3}; stalls:{stalls}; leaders {leaders:?}, term \
             increased by {term_increase}"
        );
        wait_for("both nodes to detect the partition", || {
            pair.into_iter().all(|index| self.nodes[index].metric("malachi_peers_up") == Some(1))
        });
        let topic = format!("{name}-after");
        self.create(serving[0], &topic);
        self.hosts.heal(pair[0], pair[1]);
        self.wait_reconnected(pair[0]);
        wait_converged(&self.all());
        self.wait_for_topic_everywhere(&topic);
        for node in self.all() {
            let topics = node.topics(&self.runtime);
            assert!(
                created.iter().all(|topic| topics.contains(topic)),
                "{} lacks some of {created:?}",
                node.name
            );
        }
        // Pre-vote keeps a node that cannot reach the leader from deposing it.
        let term_increase = self.term() - before;
        assert!(term_increase <= 3, "the term grew by {term_increase}");
    }

    /// Waits until every node is connected to both of its peers.
    fn wait_reconnected(&self, index: usize) {
        wait_for("the host to reconnect", || {
            let all_up = |node: &Node| node.metric("malachi_peers_up") == Some(2);
            all_up(&self.nodes[index]) && self.all().into_iter().all(all_up)
        });
    }
}

fn others(index: usize) -> [usize; 2] {
    [(index + 1) % 3, (index + 2) % 3]
}

#[test]
#[ignore = "needs netns"]
fn isolated_leader_commits_nothing_and_catches_up() {
    let mut cluster = Cluster::start(Addressing::Ipv4);
    cluster.create(0, "before");
    cluster.wait_for_topic_everywhere("before");
    for round in 0..2 {
        let old = cluster.vnode_leader();
        let [one, other] = others(old);
        if round == 0 {
            // Drop packets silently.
            cluster.hosts.partition(old, one);
            cluster.hosts.partition(old, other);
        } else {
            cluster.hosts.set_link_up(old, false);
        }
        // The old leader must acknowledge no write, either before or after it steps down.
        let lost = format!("lost-{round}");
        assert!(!cluster.try_create(old, &lost), "a node without a quorum acknowledged a write");
        wait_for("the old leader to step down", || !cluster.knows_a_leader(old));
        assert!(!cluster.try_create(old, &format!("never-{round}")));
        let created = format!("without-{round}");
        cluster.create(one, &created);
        wait_for_topic(&cluster.nodes[other], &created, &cluster.runtime);
        assert!(!cluster.nodes[old].topics(&cluster.runtime).contains(&created));
        if round == 0 {
            cluster.hosts.heal(old, one);
            cluster.hosts.heal(old, other);
        } else {
            cluster.hosts.set_link_up(old, true);
        }
        cluster.wait_reconnected(old);
        cluster.wait_for_topic_everywhere(&created);
        wait_converged(&cluster.all());
        // All nodes must agree on the outcome of the unacknowledged writes.
        cluster.create(old, &format!("after-{round}"));
        cluster.wait_for_topic_everywhere(&format!("after-{round}"));
        let topic_lists = cluster.all().map(|node| node.topics(&cluster.runtime));
        assert!(topic_lists[0] == topic_lists[1] && topic_lists[1] == topic_lists[2], "{topic_lists:?}");
    }
    // A killed node catches up after it restarts.
    let killed = cluster.vnode_leader();
    cluster.brokers[killed].take().unwrap().kill();
    let [one, other] = others(killed);
    cluster.create(one, "killed");
    wait_for_topic(&cluster.nodes[other], "killed", &cluster.runtime);
    cluster.brokers[killed] = Some(cluster.nodes[killed].start());
    cluster.wait_for_topic_everywhere("killed");
    wait_converged(&cluster.all());
}

#[test]
#[ignore = "needs netns"]
fn cluster_stays_available_during_a_partial_partition() {
    let cluster = Cluster::start(Addressing::Ipv6);
    // First partition the leader from a follower, then the two followers from each other.
    let leader = cluster.vnode_leader();
    let pair = [leader, others(leader)[0]];
    cluster.assert_available_during(pair, "leader", |hosts| hosts.partition(pair[0], pair[1]));
    let pair = others(cluster.vnode_leader());
    cluster.assert_available_during(pair, "others", |hosts| hosts.partition(pair[0], pair[1]));
}

#[test]
#[ignore = "needs netns"]
fn cluster_stays_available_during_a_one_way_partition() {
    let cluster = Cluster::start(Addressing::Ipv4);
    // First drop packets from the leader to a follower, then from a follower to the leader.
    let leader = cluster.vnode_leader();
    let pair = [leader, others(leader)[0]];
    cluster.assert_available_during(pair, "outbound", |hosts| hosts.partition_one_way(pair[0], pair[1]));
    let leader = cluster.vnode_leader();
    let pair = [leader, others(leader)[1]];
    cluster.assert_available_during(pair, "inbound", |hosts| hosts.partition_one_way(pair[1], pair[0]));
}

#[test]
#[ignore = "needs netns"]
fn peers_resolve_a_changed_address_by_name() {
    let cluster = Cluster::start(Addressing::Name);
    let moved = others(cluster.vnode_leader())[0];
    cluster.create(0, "before");
    cluster.hosts.change_address(moved);
    // The old connections used the previous IP address, so any traffic now proves that the new one works.
    cluster.create(moved, "after");
    cluster.wait_for_topic_everywhere("after");
    cluster.wait_reconnected(moved);
    wait_converged(&cluster.all());
}
