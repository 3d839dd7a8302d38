//! Tests a real three-node cluster under full, partial and one-way network partitions.

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::process::hosts::{Addressing, Hosts};
use crate::process::node::{Node, create_topic, runtime, wait_converged, wait_for_topic};
use crate::process::raw::{self, RawClient};
use crate::process::{Broker, wait_for};
use tokio::runtime::Runtime;
use wire::Reason;

/// Timeout for requests that are expected to fail.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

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
        // The test is not on the peer network, which the nodes advertise to clients by default.
        let nodes = nodes.map(|node| {
            let address = node.fixture.address();
            // The tests cut off the leader of every topic, so the ring must keep its one vnode.
            let fixture = node.fixture.with("MALACHI_BALANCE_DELAY_MS", "0");
            Node { fixture: fixture.with("MALACHI_ADVERTISED_ADDRESS", &address), ..node }
        });
        let brokers = [&nodes[0], &nodes[1], &nodes[2]].map(|node| {
            let mut broker = node.start();
            // Which warnings a partition causes depends on timing. Errors still fail the test.
            broker.allow_log(" WARN ");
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

    /// Repeats a command that starts at the node until it succeeds, and returns its output.
    fn run(&self, index: usize, line: &str) -> String {
        let node = &self.nodes[index];
        let mut text = String::new();
        let mut command = Command::new(env!("CARGO_BIN_EXE_malachi"));
        command.args(line.split(' ')).args(["--host", &node.fixture.host]).stdin(Stdio::null());
        command.env_clear().env("MALACHI_USER", "admin").env("MALACHI_PASS", "admin123");
        wait_for(&format!("`{line}` to succeed on {}", node.name), || {
            let output = command.stderr(Stdio::inherit()).output().unwrap();
            text = String::from_utf8(output.stdout).unwrap();
            output.status.success()
        });
        text
    }

    /// Produces as a client that knows one address. A retry may store the value twice.
    fn produce(&self, index: usize, topic: &str, value: &str) {
        let mut client = RawClient::logged_in(&self.nodes[index].fixture, "admin");
        wait_for(&format!("{value} to be stored in {topic}"), || {
            client.request(1, &raw::produce(topic, &[value]));
            client.reply().ok
        });
    }

    fn wait_explained(&self, index: usize, about: usize, word: &str) {
        let line = format!("explain node {} --json --no-direct-routing", self.nodes[about].name);
        wait_for(&format!("`{line}` to say {word}"), || {
            self.run(index, &line).contains(&format!("\"{word}\""))
        });
    }

    /// Breaks a link of the vnode leader with `cut`, and requires full service through every node.
    fn assert_available_during(&self, cut: fn(&Hosts, usize, usize)) {
        self.create(0, "t");
        self.produce(0, "t", "before");
        let leader = self.vnode_leader();
        let [other, _] = others(leader);
        cut(&self.hosts, leader, other);
        wait_for("both nodes to use the relay", || {
            [leader, other].map(|index| self.nodes[index].metric("malachi_peers_relayed")) == [Some(1); 2]
        });
        for index in 0..3 {
            self.create(index, &format!("via-{index}"));
            self.produce(index, "t", &format!("via-{index}"));
        }
        for index in 0..3 {
            let output = self.run(index, "consume t --no-direct-routing");
            assert!(
                ["before", "via-0", "via-1", "via-2"].iter().all(|value| output.contains(value)),
                "{output}"
            );
            wait_for("a group member to receive records", || {
                self.produce(index, "t", "for-the-group");
                !self
                    .run(index, &format!("consume t --group g{index} --member m --no-direct-routing"))
                    .is_empty()
            });
        }
        self.wait_explained(leader, other, "alive");
        [leader, other].into_iter().for_each(|index| self.wait_explained(index, index, "relayed"));
        self.brokers[other].as_ref().unwrap().wait_for_output("reachable only through a relay");
        self.hosts.heal(leader, other);
        wait_for("the direct link to replace the relay", || {
            self.all().map(|node| node.metric("malachi_peers_relayed")) == [Some(0); 3]
        });
        self.wait_reconnected(leader);
        self.produce(other, "t", "after");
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
    Cluster::start(Addressing::Ipv6).assert_available_during(Hosts::partition);
}

#[test]
#[ignore = "needs netns"]
fn cluster_stays_available_during_a_one_way_partition() {
    Cluster::start(Addressing::Ipv4).assert_available_during(Hosts::partition_one_way);
}

#[test]
#[ignore = "needs netns"]
fn cut_off_primary_reports_no_end_and_its_clients_move() {
    let cluster = Cluster::start(Addressing::Ipv4);
    cluster.create(0, "t");
    cluster.create(0, "empty");
    cluster.wait_for_topic_everywhere("empty");
    // A segment that was placed while a node was suspected has too few replicas to fail over.
    (0..9).for_each(|pair| cluster.wait_explained(pair / 3, pair % 3, "alive"));
    cluster.produce(0, "t", "old");
    let primary = (0..3).max_by_key(|index| cluster.nodes[*index].metric("malachi_open_segments")).unwrap();
    let mut client = RawClient::logged_in(&cluster.nodes[primary].fixture, "admin");
    others(primary).into_iter().for_each(|other| cluster.hosts.partition(primary, other));
    for wait_ms in [0, 30_000] {
        client.request(1, &raw::fetch("empty", wait_ms));
        client.expect_error(1, Reason::Unavailable);
    }
    cluster.produce(others(primary)[0], "t", "new");
    cluster.wait_explained(primary, primary, "cut_off");
    let output = cluster.run(primary, "consume t");
    assert!(output.contains("old") && output.contains("new"), "{output}");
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

#[test]
#[ignore = "needs netns, nftables"]
fn links_that_drop_large_packets_are_not_used_until_they_are_repaired() {
    let cluster = Cluster::start(Addressing::Ipv4);
    let large = "x".repeat(8192);
    cluster.create(0, "t");
    (0..9).for_each(|pair| cluster.wait_explained(pair / 3, pair % 3, "alive"));
    cluster.produce(0, "t", &large);
    let primary = (0..3).max_by_key(|index| cluster.nodes[*index].metric("malachi_open_segments")).unwrap();
    let [one, other] = others(primary);
    let links = || cluster.nodes[primary].metrics(["malachi_peers_up", "malachi_peers_bad_path"]);

    cluster.hosts.drop_large_packets(&[one, other], primary);
    cluster.produce(one, "t", &large);
    wait_for("both links to be out of use", || links() == [Some(0), Some(2)]);
    cluster.produce(other, "t", &large);
    cluster.wait_explained(one, primary, "bad_path");
    cluster.brokers[one].as_ref().unwrap().wait_for_output("drops large packets");

    cluster.hosts.drop_large_packets(&[one], primary);
    wait_for("a relay to replace the bad link", || links() == [Some(2), Some(1)]);
    (0..3).for_each(|index| cluster.produce(index, "t", &large));

    cluster.hosts.drop_large_packets(&[], primary);
    wait_for("the direct link to return", || links() == [Some(2), Some(0)]);
}
