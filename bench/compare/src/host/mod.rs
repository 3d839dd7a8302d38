//! Starts, connects to and cleans up server processes.
//!
//! Each server has its own directory, ports and process group, so stopping it kills its children and nothing
//! else.

mod removal;
mod servers;
mod syncs;

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal, kill_process_group};

pub(crate) use servers::Server;
pub(crate) use syncs::SyncCounter;

use crate::load::Target;
use crate::session::{Role, Session};
use crate::socket::Socket;

/// How long a server may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Delay between connection attempts.
const RETRY: Duration = Duration::from_millis(20);
/// How much server output to include in a startup error.
const OUTPUT_TAIL_BYTES: usize = 600;

/// A server's directory and ports. The first port is for clients.
#[derive(Clone, Debug)]
struct Layout {
    dir: PathBuf,
    ports: [u16; 3],
}

impl Layout {
    fn new(dir: PathBuf) -> anyhow::Result<Self> {
        std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
        // Keep all listeners open so that the ports are distinct.
        let listeners = [(); 3].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let mut ports = [0; 3];
        for (port, listener) in ports.iter_mut().zip(&listeners) {
            let listener = listener.as_ref().map_err(|error| anyhow::anyhow!("no port is free: {error}"))?;
            *port = listener.local_addr()?.port();
        }
        Ok(Self { dir, ports })
    }

    fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }
}

/// How a process is started.
#[derive(Clone, Debug)]
struct Launch {
    program: PathBuf,
    arguments: Vec<String>,
    env: Vec<(&'static str, String)>,
}

impl Launch {
    fn spawn(&self, output: &Path) -> anyhow::Result<ProcessGroup> {
        let output = File::options().create(true).append(true).open(output)?;
        let child = Command::new(&self.program)
            .args(&self.arguments)
            .envs(self.env.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(0)
            .spawn()
            .with_context(|| self.program.display().to_string())?;
        Ok(ProcessGroup(child))
    }
}

/// A process and its children, killed on drop.
#[derive(Debug)]
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(id) = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw) {
            // It may have ended by itself; either way it is reaped below.
            let _ = kill_process_group(id, Signal::KILL);
        }
        drop(self.0.wait());
    }
}

#[derive(Debug)]
pub(crate) struct RunningServer {
    server: Server,
    layout: Layout,
    /// The server comes last: its dependencies start before it and stop after it.
    groups: Vec<ProcessGroup>,
}

impl RunningServer {
    /// Starts the server on an empty directory, waits until it is ready, and creates the first log.
    pub(crate) async fn start(server: Server, dir: PathBuf) -> anyhow::Result<Self> {
        let layout = Layout::new(dir)?;
        let mut running = Self { server, layout, groups: Vec::new() };
        let launches = server.launches(&running.layout)?;
        for launch in launches {
            running.groups.push(launch.spawn(&running.output())?);
        }
        let ready = running.wait().await;
        ready.with_context(|| format!("{} failed to start: {}", server.name(), running.output_tail()))?;
        Ok(running)
    }

    pub(crate) fn server(&self) -> Server {
        self.server
    }

    pub(crate) async fn count_syncs(&self) -> anyhow::Result<SyncCounter> {
        let process = self.groups.last().context("server process is missing")?;
        SyncCounter::start(process.0.id(), self.layout.dir.join("syncs")).await
    }

    fn output(&self) -> PathBuf {
        self.layout.dir.join("output")
    }

    async fn wait(&mut self) -> anyhow::Result<()> {
        let begin = Instant::now();
        loop {
            let error = match Socket::open(self.address(), self.session(Role::Create, 0)).await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            let exited = self.groups.last_mut().and_then(|group| group.0.try_wait().transpose());
            if let Some(status) = exited {
                bail!("the server exited with {}", status?);
            }
            if begin.elapsed() > START_TIMEOUT {
                return Err(error);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    fn output_tail(&self) -> String {
        let text = std::fs::read(self.output()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text[text.len().saturating_sub(OUTPUT_TAIL_BYTES)..]);
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

impl Target for RunningServer {
    fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.layout.ports[0]).into()
    }

    fn session(&self, role: Role, number: u64) -> Box<dyn Session> {
        self.server.session(role, number)
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        while let Some(group) = self.groups.pop() {
            drop(group);
        }
        removal::remove(&self.layout.dir);
    }
}
