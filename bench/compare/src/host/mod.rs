//! Starts and cleans up server processes.
//!
//! Each node has its own directory, loopback ports and process group, so killing it kills its children and
//! nothing else.

mod removal;
mod servers;
mod syncs;

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use load::Process;
use rustix::process::{Pid, Signal, kill_process_group};

pub(crate) use servers::Programs;
use syncs::SyncCounter;

use crate::workload::Arm;

pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(180);
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The nodes of one cluster. Dropping it kills them and removes their data.
pub(crate) struct Deployment {
    pub(crate) launched: Instant,
    dir: PathBuf,
    /// Each node's ports. The first is for clients.
    ports: Vec<[u16; 3]>,
    /// One for each node.
    groups: Vec<ProcessGroup>,
}

impl Deployment {
    /// Starts the nodes on empty directories and waits until they listen.
    pub(crate) async fn start(programs: &Programs, arm: Arm, nodes: usize, dir: PathBuf) -> Result<Self> {
        let ports = (0..nodes).map(|_| Ok([port()?, port()?, port()?])).collect::<Result<_>>()?;
        let mut this = Self { launched: Instant::now(), dir, ports, groups: Vec::new() };
        let mut commands = Vec::new();
        for node in 0..nodes {
            commands.push(programs.server(arm, &this.ports, node, &this.dir.join(node.to_string()))?);
        }
        let log = this.dir.join("output");
        let output = File::create(&log)?;
        this.launched = Instant::now();
        for mut command in commands {
            command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
            this.groups.push(ProcessGroup::spawn(&mut command)?);
        }
        for (ports, group) in this.ports.iter().zip(&mut this.groups) {
            while TcpStream::connect((Ipv4Addr::LOCALHOST, ports[0])).is_err() {
                if group.0.try_wait()?.is_some() || this.launched.elapsed() > START_TIMEOUT {
                    crate::progress(&std::fs::read_to_string(log)?);
                    bail!("the server did not start");
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        Ok(this)
    }

    pub(crate) fn addresses(&self) -> String {
        self.ports.iter().map(|ports| format!("127.0.0.1:{}", ports[0])).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn processes(&self) -> impl Iterator<Item = Process> {
        self.groups.iter().map(ProcessGroup::process)
    }

    /// Whether Kafka, which deletes in the background, still has a directory for a topic with this prefix.
    pub(crate) fn holds(&self, prefix: &str) -> bool {
        let dirs = (0..self.ports.len()).flat_map(|node| self.dir.join(format!("{node}/data")).read_dir());
        dirs.flatten().flatten().any(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
    }

    pub(crate) fn kill(&self, node: usize) {
        self.groups[node].kill();
    }

    pub(crate) async fn count_syncs(&self) -> Result<SyncCounter> {
        let ids: Vec<String> = self.processes().map(|process| process.0.to_string()).collect();
        SyncCounter::start(&ids.join(","), self.dir.join("syncs")).await
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        self.groups.clear();
        removal::remove(&self.dir);
    }
}

/// The CPU time of a JVM's compiler threads, or 0 for any other process.
pub(crate) fn jit_seconds(process: Process) -> f64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", process.0)).into_iter().flatten().flatten();
    let ticks = threads.filter_map(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
        let fields = stat.split_once("CompilerThre) ")?.1.split(' ');
        Some(fields.skip(11).take(2).flat_map(str::parse::<u64>).sum::<u64>())
    });
    ticks.sum::<u64>() as f64 / 100.0
}

/// A free port below the ephemeral range, where no outgoing connection takes it while a JVM starts.
fn port() -> Result<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let mut candidates = (0..1000).map(|_| 11_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 4096);
    candidates.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()).context("no port is free")
}

/// A process and its children, killed on drop.
pub(crate) struct ProcessGroup(pub(crate) Child);

impl ProcessGroup {
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        Ok(Self(command.process_group(0).spawn().context("not installed")?))
    }

    pub(crate) fn process(&self) -> Process {
        Process(self.0.id())
    }

    fn kill(&self) {
        // It may have exited already.
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.kill();
        drop(self.0.wait());
    }
}
