//! Starts and cleans up server processes.
//!
//! Each node has its own directory, loopback ports and process group, so killing it kills its children and
//! nothing else.

mod block;
mod fsyncs;
mod metrics;
mod removal;
mod servers;

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use load::Process;
use rustix::process::{Pid, Signal, kill_process_group, setpriority_pgrp};

pub(crate) use block::{ControlGroup, Io, device_io};
use fsyncs::Fsyncs;
pub(crate) use metrics::Metrics;
pub(crate) use servers::{Programs, checkout};

use crate::workload::{Broker, Cell, NODES, Volume};

pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(180);
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Ports {
    pub(crate) kafka: u16,
    pub(crate) native: u16,
    peer: u16,
    metrics: u16,
}

/// The nodes of one cluster. Dropping it kills them and removes their data and control groups.
pub(crate) struct Deployment {
    pub(crate) dir: PathBuf,
    pub(crate) fsyncs: Fsyncs,
    broker: Broker,
    ports: Vec<Ports>,
    groups: Vec<ProcessGroup>,
    /// One for each node, or none.
    control_groups: Vec<ControlGroup>,
}

impl Deployment {
    /// Chooses ports, and creates an empty directory under `parent`.
    pub(crate) fn new(broker: Broker, parent: &Path) -> Result<Self> {
        let ports = (0..NODES)
            .map(|_| Ok(Ports { kafka: port()?, native: port()?, peer: port()?, metrics: port()? }));
        let ports = ports.collect::<Result<_>>()?;
        let dir = parent.join(format!("{broker:?}"));
        std::fs::create_dir_all(&dir)?;
        Ok(Self {
            dir,
            fsyncs: Fsyncs::new()?,
            broker,
            ports,
            groups: Vec::new(),
            control_groups: Vec::new(),
        })
    }

    /// Call it before `start`.
    pub(crate) fn create_control_groups(&mut self) -> Result<()> {
        self.control_groups = (0..NODES).map(|_| ControlGroup::create(&self.dir)).collect::<Result<_>>()?;
        Ok(())
    }

    /// Starts the nodes with the settings for `cell`, and waits until they listen.
    pub(crate) async fn start(&mut self, programs: &Programs, cell: Cell) -> Result<()> {
        let output = File::create(self.dir.join("output"))?;
        let launched = Instant::now();
        for node in 0..NODES {
            let mut command =
                programs.server(self.broker, &self.ports, node, &self.dir.join(node.to_string()))?;
            command.envs(cell.memory_limit().map(|limit| ("MALACHI_MEMORY_LIMIT", limit)));
            self.fsyncs.preload(&programs.tools, &mut command);
            command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
            let group = ProcessGroup::spawn(&mut command)?;
            if let Some(control_group) = self.control_groups.get(node) {
                control_group.add(group.0.id())?;
            }
            self.groups.push(group);
        }
        for node in 0..NODES {
            while TcpStream::connect((Ipv4Addr::LOCALHOST, self.ports[node].kafka)).is_err() {
                if self.groups[node].0.try_wait()?.is_some() || launched.elapsed() > START_TIMEOUT {
                    self.print_log();
                    bail!("the server did not start");
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Gives each node a volume of its own, or lifts the limits.
    pub(crate) fn throttle(&self, volume: Option<Volume>) -> Result<()> {
        self.control_groups.iter().try_for_each(|group| group.throttle(volume))
    }

    /// Each node's block I/O so far. Empty without control groups.
    pub(crate) fn io(&self) -> Result<Vec<Io>> {
        self.control_groups.iter().map(ControlGroup::io).collect()
    }

    /// Of the first node, which must be Malachi.
    pub(crate) fn metrics(&self) -> Result<Metrics> {
        Metrics::fetch(self.ports[0].metrics)
    }

    /// Prints the end of the nodes' output.
    pub(crate) fn print_log(&self) {
        let log = std::fs::read_to_string(self.dir.join("output")).unwrap_or_default();
        log.lines().skip(log.lines().count().saturating_sub(20)).for_each(crate::progress);
    }

    pub(crate) fn addresses(&self, port: fn(&Ports) -> u16) -> String {
        self.ports.iter().map(|ports| format!("127.0.0.1:{}", port(ports))).collect::<Vec<_>>().join(",")
    }

    /// Comma separated, as a profiler takes them.
    pub(crate) fn process_ids(&self) -> String {
        self.groups.iter().map(|group| group.0.id().to_string()).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn sum(&self, figure: fn(Process) -> f64) -> f64 {
        self.groups.iter().map(ProcessGroup::process).map(figure).sum()
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        allocated_bytes(&self.dir)
    }

    /// Whether Kafka, which deletes in the background, still has a directory for a topic with this prefix.
    pub(crate) fn holds(&self, prefix: &str) -> bool {
        let dirs = (0..self.ports.len()).flat_map(|node| self.dir.join(format!("{node}/data")).read_dir());
        dirs.flatten().flatten().any(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
    }

    pub(crate) fn kill(&self, node: usize) {
        self.groups[node].kill();
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        // A killed node ends only after its queued requests.
        drop(self.throttle(None));
        self.groups.clear();
        self.control_groups.clear();
        removal::remove(&self.dir);
    }
}

/// Ignores the files that are deleted meanwhile.
fn allocated_bytes(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|entry| allocated_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.blocks() * 512),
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
    // Keeps concurrent runs apart.
    let first = 11_000 + (std::process::id() % 200) as u16 * 100;
    let mut candidates = (0..1000).map(|_| first + NEXT.fetch_add(1, Ordering::Relaxed) % 1000);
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

    pub(crate) fn lower_priority(&self) -> Result<()> {
        Ok(setpriority_pgrp(Some(Pid::from_child(&self.0)), 19)?)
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
