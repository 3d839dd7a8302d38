//! A three-process cluster under test, with its own data directories and ports.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use client::{Client, Error};
use rustix::process::{Pid, Signal, kill_process};

pub(crate) const NODES: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The unit of CPU time in `/proc` (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// A node's client, metrics and peer ports.
#[derive(Clone, Copy)]
struct Ports([u16; 3]);

pub(crate) struct Cluster {
    program: String,
    vnodes: String,
    dir: PathBuf,
    ports: [Ports; NODES],
    children: Vec<Child>,
}

impl Cluster {
    pub(crate) fn new(program: &str, vnodes: &str) -> Self {
        // Keep the listeners open until all ports are chosen, so that they differ.
        let listeners =
            [(); NODES].map(|()| [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port is free")));
        let port = |listener: &TcpListener| listener.local_addr().expect("the listener is bound").port();
        let ports = listeners.each_ref().map(|listeners| Ports(listeners.each_ref().map(port)));
        let dir = std::env::temp_dir().join(format!("malachi-metadata-{}", std::process::id()));
        let (program, vnodes) = (program.to_owned(), vnodes.to_owned());
        Self { program, vnodes, dir, ports, children: Vec::new() }
    }

    /// Starts all nodes on their existing data and waits until the cluster is healthy.
    pub(crate) async fn start(&mut self) {
        for node in 0..NODES {
            let child = self.spawn(node);
            self.children.push(child);
        }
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

    fn spawn(&self, node: usize) -> Child {
        self.spawn_with(node, Command::new(&self.program))
    }

    fn spawn_with(&self, node: usize, mut command: Command) -> Child {
        let entry = |node: usize| format!("n{node}@127.0.0.1:{}", self.ports[node].0[2]);
        let list = [0, 1, 2].map(entry).join(",");
        let dir = self.dir.join(node.to_string());
        std::fs::create_dir_all(&dir).expect("failed to create the data directory");
        let log = std::fs::File::options().create(true).append(true).open(dir.join("output"));
        let Ports([client, metrics, peer]) = self.ports[node];
        let child = command
            .arg("server")
            .env("MALACHI_CONFIG_ENV", "dev")
            .env("MALACHI_NODE_NAME", format!("n{node}"))
            .env("MALACHI_LOG_NODES", &list)
            .env("MALACHI_LOG_VNODES", &self.vnodes)
            .env("MALACHI_CLUSTER_SECRET", "secret of the benchmark cluster")
            .env("MALACHI_TCP_PORT", client.to_string())
            .env("MALACHI_CONSOLE_ENABLED", "false")
            .env("MALACHI_DASHBOARD_PORT", metrics.to_string())
            .env("MALACHI_PEER_PORT", peer.to_string())
            .env("MALACHI_PEER_ADDRESS", format!("127.0.0.1:{peer}"))
            .env("MALACHI_LOG_DATA_DIR", dir.join("log"))
            .env("MALACHI_RA_DATA_DIR", dir.join("raft"))
            .env("MALACHI_AUTH_RATE_LIMIT", "100000")
            .env("MALACHI_MAX_CONN_PER_IP", "5000")
            .stdin(Stdio::null())
            .stderr(log.expect("failed to open the broker's log file"))
            .spawn();
        child.expect("failed to start the broker")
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

    pub(crate) fn client_port(&self, node: usize) -> u16 {
        self.ports[node].0[0]
    }

    pub(crate) async fn client(&self, node: usize) -> Result<Client, Error> {
        Client::connect(&format!("127.0.0.1:{}", self.ports[node].0[0]), "admin", "admin123").await
    }

    /// CPU time used by each process so far, or 0 if it is unavailable.
    pub(crate) fn cpu_seconds(&self) -> Vec<f64> {
        let seconds_of = |child: &Child| {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap_or_default();
            // Skip the second field, the program name, which may contain spaces.
            let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
            let ticks = fields.iter().skip(11).take(2).filter_map(|field| field.parse::<f64>().ok());
            ticks.sum::<f64>() / TICKS_PER_SECOND
        };
        self.children.iter().map(seconds_of).collect()
    }

    /// Kills one node with SIGKILL.
    pub(crate) fn kill_one(&mut self, node: usize) {
        let child = &mut self.children[node];
        child.kill().and_then(|()| child.wait()).expect("failed to kill the broker");
    }

    /// Stops one node with SIGTERM and waits for it to exit.
    pub(crate) async fn stop_one(&mut self, node: usize) {
        let (child, started) = (&mut self.children[node], Instant::now());
        kill_process(Pid::from_child(child), Signal::TERM).expect("failed to signal the broker");
        while child.try_wait().expect("failed to wait for the broker").is_none() {
            assert!(started.elapsed() < START_TIMEOUT, "the broker did not exit");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Restarts a killed node without waiting for it.
    pub(crate) fn start_one(&mut self, node: usize) {
        self.children[node] = self.spawn(node);
    }

    /// Restarts a killed node with `delay` added to every fsync.
    pub(crate) fn start_one_slowed(&mut self, node: usize, delay: Duration) {
        let mut command = Command::new("strace");
        // `-D` keeps the node a direct child of this process, and the seccomp filter intercepts only fsyncs.
        command.args([
            "-D",
            "-f",
            "-q",
            "--seccomp-bpf",
            "-o",
            "/dev/null",
            "-e",
            "trace=fsync,fdatasync",
            "-e",
        ]);
        command.arg(format!("inject=fsync,fdatasync:delay_enter={}ms", delay.as_millis()));
        command.arg(&self.program);
        self.children[node] = self.spawn_with(node, command);
    }

    /// Restarts all nodes without waiting for them.
    pub(crate) fn start_all(&mut self) {
        self.children = (0..NODES).map(|node| self.spawn(node)).collect();
    }

    /// Kills all nodes with SIGKILL.
    pub(crate) fn kill(&mut self) {
        for child in &mut self.children {
            child.kill().expect("failed to kill the broker");
        }
        for mut child in self.children.drain(..) {
            child.wait().expect("failed to wait for the broker");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in &mut self.children {
            drop(child.kill());
            drop(child.wait());
        }
        drop(std::fs::remove_dir_all(&self.dir));
    }
}
