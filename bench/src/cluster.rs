//! A three-process cluster under test, with one vnode and its own data directories and ports.

use std::time::{Duration, Instant};

use client::{Client, Error, Record};
use rustix::process::Signal;

use crate::broker::Broker;

pub(crate) const NODES: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Cluster {
    pub(crate) nodes: [Broker; NODES],
}

impl Cluster {
    pub(crate) fn new(program: &str) -> Self {
        let ports: [u16; 3 * NODES] = load::free_ports().expect("no port is free");
        let (ports, _) = ports.as_chunks::<3>();
        let list = [0, 1, 2].map(|node| format!("n{node}@127.0.0.1:{}", ports[node][2])).join(",");
        let nodes = std::array::from_fn(|node| {
            let [own @ .., peer] = ports[node];
            let mut broker = Broker::on_ports(program, own);
            broker.set(&[
                ("MALACHI_NODE_NAME", &format!("n{node}")),
                ("MALACHI_LOG_NODES", &list),
                ("MALACHI_LOG_VNODES", "1"),
                ("MALACHI_CLUSTER_SECRET", "secret of the benchmark cluster"),
                ("MALACHI_PEER_PORT", &peer.to_string()),
                ("MALACHI_PEER_ADDRESS", &format!("127.0.0.1:{peer}")),
            ]);
            broker
        });
        Self { nodes }
    }

    /// Starts all nodes on their existing data and waits until the cluster is healthy.
    pub(crate) async fn start(&mut self) {
        self.start_all();
        self.wait_until_healthy().await;
    }

    /// Waits until every node can accept metadata changes.
    pub(crate) async fn wait_until_healthy(&self) {
        let started = Instant::now();
        while !self.is_healthy().await {
            assert!(started.elapsed() < START_TIMEOUT, "the cluster did not become healthy");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Whether every Raft group has all its members, and every node knows all the leaders.
    async fn is_healthy(&self) -> bool {
        for node in 0..NODES {
            let Ok(client) = self.client(node).await else { return false };
            let Ok(status) = client.cluster().await else { return false };
            let Ok(ring) = client.ring().await else { return false };
            let voters = status.group.members.iter().filter(|member| member.voter).count();
            let has_members = ring.vnodes.iter().all(|vnode| vnode.members.len() == NODES);
            if status.leaderless > 0 || voters < NODES || ring.vnodes.is_empty() || !has_members {
                return false;
            }
        }
        true
    }

    /// The node that leads the first vnode's group.
    pub(crate) async fn leader(&self) -> usize {
        let started = Instant::now();
        loop {
            for node in 0..NODES {
                let Ok(client) = self.client(node).await else { continue };
                let (Ok(status), Ok(ring)) = (client.cluster().await, client.ring().await) else { continue };
                if ring.vnodes.first().and_then(|vnode| vnode.leader) == Some(status.responder) {
                    return node;
                }
            }
            assert!(started.elapsed() < START_TIMEOUT, "no leader was elected");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Creates a topic with an open, fully replicated segment and returns its replica nodes, primary first.
    pub(crate) async fn create_replicated_topic(&self, name: &str) -> Vec<usize> {
        let client = self.client(0).await.expect("failed to connect");
        let record = Record { key: None, value: vec![0; 100].into(), timestamp: 0, headers: Vec::new() };
        let started = Instant::now();
        loop {
            drop(client.create_topic(name, 0).await);
            let stored = client.produce(name, std::slice::from_ref(&record)).await;
            let replicas = self.active_replicas(name);
            if stored.is_ok() && replicas.len() == NODES {
                return replicas;
            }
            assert!(started.elapsed() < START_TIMEOUT, "no segment has three replicas: {stored:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The nodes of the active segment of a topic's first range, primary first. Empty if that is not known.
    pub(crate) fn active_replicas(&self, topic: &str) -> Vec<usize> {
        let facts = self.nodes[0].run_cli(&["explain", "range", topic, "0"]);
        let names = facts.lines().find_map(|line| line.strip_prefix("replicas\t")).unwrap_or_default();
        names.split(", ").filter_map(|name| name.strip_prefix('n')?.split('@').next()?.parse().ok()).collect()
    }

    pub(crate) async fn client(&self, node: usize) -> Result<Client, Error> {
        self.nodes[node].client().await
    }

    /// CPU time used by each process so far.
    pub(crate) fn cpu_seconds(&self) -> [f64; NODES] {
        self.nodes.each_ref().map(|node| node.process().cpu_seconds())
    }

    /// Starts all nodes without waiting for them.
    pub(crate) fn start_all(&mut self) {
        self.nodes.iter_mut().for_each(Broker::spawn);
    }

    /// Kills all nodes at once, so that none reacts to the death of another.
    pub(crate) fn kill(&mut self) {
        self.nodes.iter().for_each(|node| node.signal(Signal::KILL));
        self.nodes.iter_mut().for_each(Broker::kill);
    }
}
