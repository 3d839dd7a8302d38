//! A cluster node running as a real process, with helpers to query it.

use std::time::Duration;

use client::{Client, ClusterStatus, Options};
use tokio::runtime::Runtime;

use super::{Broker, DEADLINE, Fixture, ports, wait_for, wait_until};

/// The shared secret of all test clusters.
pub(crate) const SECRET: &str = "shared secret of the test cluster";
/// Logged for a peer that was killed or has not started yet.
const PEER_ABSENT: &str = "failed to connect to peer";

/// A cluster node. Peers reach it at `host` and `peer_port`.
pub(crate) struct Node {
    pub(crate) fixture: Fixture,
    pub(crate) name: &'static str,
    pub(crate) host: String,
    pub(crate) peer_port: u16,
}

impl Node {
    pub(crate) fn new(name: &'static str) -> Self {
        let [peer_port] = ports::allocate();
        let fixture = Fixture::new()
            .with("MALACHI_NODE_NAME", name)
            .with("MALACHI_PEER_PORT", &peer_port.to_string())
            .with("MALACHI_PEER_ADDRESS", &format!("127.0.0.1:{peer_port}"))
            .with("MALACHI_DASHBOARD_AUTH_ENABLED", "false")
            .with("MALACHI_BOOTSTRAP_WAIT_MS", "0")
            .with("MALACHI_CLUSTER_SECRET", SECRET);
        Self { fixture, name, host: "127.0.0.1".to_owned(), peer_port }
    }

    /// Sets the comma-separated seed list.
    pub(crate) fn with_seeds(self, seeds: &str) -> Self {
        Self { fixture: self.fixture.with("MALACHI_LOG_NODES", seeds), ..self }
    }

    /// See [`Fixture::with_shared_thread`].
    pub(crate) fn with_shared_thread(self) -> Self {
        Self { fixture: self.fixture.with_shared_thread(), ..self }
    }

    pub(crate) fn seed_entry(&self) -> String {
        format!("{}@{}:{}", self.name, self.host, self.peer_port)
    }

    /// Starts the node without waiting for readiness.
    pub(crate) fn spawn(&self) -> Broker {
        let mut broker = self.fixture.spawn();
        broker.allow_log(PEER_ABSENT);
        broker
    }

    pub(crate) fn start(&self) -> Broker {
        let mut broker = self.fixture.start();
        broker.allow_log(PEER_ABSENT);
        broker
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.fixture.http("/ready").is_some_and(|response| response.starts_with("HTTP/1.1 200"))
    }

    /// Reads the cluster identity line from the Raft directory.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        let text = std::fs::read_to_string(self.fixture.raft_dir().join("malachi.cluster")).ok()?;
        text.lines().nth(1).map(str::to_owned)
    }

    pub(crate) async fn admin(&self) -> Client {
        let options = Options::new(self.fixture.address(), "admin", "admin123");
        Client::connect_with(Options { connect_timeout: DEADLINE, ..options }).await.unwrap()
    }

    /// Connects as admin with a custom connect and request timeout. Returns `None` if the node does not
    /// accept the login.
    pub(crate) async fn try_admin(&self, timeout: Duration) -> Option<Client> {
        let mut options = Options::new(self.fixture.address(), "admin", "admin123");
        (options.connect_timeout, options.request_timeout) = (timeout, timeout);
        options.direct_routing = false;
        Client::connect_with(options).await.ok()
    }

    /// The cluster status as seen by this node.
    pub(crate) fn status(&self, runtime: &Runtime) -> ClusterStatus {
        runtime.block_on(async { self.admin().await.cluster().await.unwrap() })
    }

    /// Whether this node considers itself the leader of the first vnode.
    pub(crate) fn leads_vnode(&self, runtime: &Runtime) -> bool {
        let (status, ring) = runtime.block_on(async {
            let admin = self.admin().await;
            (admin.cluster().await.unwrap(), admin.ring().await.unwrap())
        });
        ring.vnodes.first().is_some_and(|vnode| vnode.leader == Some(status.responder))
    }

    /// Reads one metric series by its exact name.
    pub(crate) fn metric(&self, name: &str) -> Option<u64> {
        self.metrics([name])[0]
    }

    /// Reads several series from one scrape.
    pub(crate) fn metrics<const N: usize>(&self, names: [&str; N]) -> [Option<u64>; N] {
        let text = self.fixture.http("/metrics").unwrap_or_default();
        names.map(|name| {
            text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?.parse().ok()
        })
    }

    pub(crate) fn topics(&self, runtime: &Runtime) -> Vec<String> {
        let topics = runtime.block_on(async { self.admin().await.topics("").await.unwrap() });
        topics.into_iter().map(|topic| String::from_utf8(topic.name.to_vec()).unwrap()).collect()
    }
}

/// Configures three nodes, with the first as the seed of the other two.
pub(crate) fn three_nodes() -> [Node; 3] {
    let a = Node::new("a");
    let seeds = a.seed_entry();
    [a, Node::new("b").with_seeds(&seeds), Node::new("c").with_seeds(&seeds)]
}

/// Starts all nodes and waits for convergence. Tests `take` a broker from its `Option` to kill it.
pub(crate) fn start_cluster(nodes: &[Node; 3]) -> [Option<Broker>; 3] {
    let brokers = nodes.each_ref().map(|node| Some(node.start()));
    wait_converged(&nodes.each_ref());
    brokers
}

pub(crate) fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

pub(crate) fn wait_ready(nodes: &[&Node]) {
    for node in nodes {
        wait_for(&format!("{} to be ready", node.name), || node.is_ready());
    }
}

/// Waits until each Raft group has one leader and every node as a voter. The ring may have grown during a long test.
#[track_caller]
pub(crate) fn wait_converged(nodes: &[&Node]) {
    let mut problem = None;
    wait_until(|| {
        problem = convergence_problem(nodes);
        problem.is_none()
    });
    assert_eq!(problem, None);
}

/// What [`wait_converged`] waits for.
pub(crate) fn convergence_problem(nodes: &[&Node]) -> Option<String> {
    const SERIES: [&str; 4] = [
        "malachi_raft_groups",
        "malachi_raft_groups_led",
        "malachi_raft_learners",
        "malachi_raft_groups_leaderless",
    ];
    let metrics = Vec::from_iter(nodes.iter().map(|node| node.metrics(SERIES)));
    let sum = |index: usize| metrics.iter().map(|values| values[index]).sum::<Option<u64>>();
    let groups = sum(0).unwrap_or(0) / nodes.len() as u64;
    let all_members = groups >= 2 && metrics.iter().all(|values| values[0] == Some(groups));
    let is_converged = all_members && [1, 2, 3].map(sum) == [Some(groups), Some(0), Some(0)];
    (!is_converged).then(|| format!("Raft groups have not converged: {SERIES:?} are {metrics:?}"))
}

pub(crate) fn create_topic(node: &Node, topic: &str, runtime: &Runtime) {
    wait_for(&format!("{topic} to be created on {}", node.name), || {
        runtime.block_on(async {
            // A node without a quorum may not respond.
            let Some(admin) = node.try_admin(Duration::from_secs(3)).await else { return false };
            // An attempt that timed out may have succeeded.
            admin.create_topic(topic, 0).await.is_ok()
                || admin.topics(topic).await.is_ok_and(|topics| !topics.is_empty())
        })
    });
}

pub(crate) fn wait_for_topic(node: &Node, topic: &str, runtime: &Runtime) {
    wait_for(&format!("{topic} to be visible on {}", node.name), || {
        node.topics(runtime).iter().any(|name| name == topic)
    });
}
