//! Servers as processes of ours: made, reached, and gone without a trace.
//!
//! - Each runs on a directory and ports of its own, and both are removed with it.
//! - Each is a process group of its own, so that what it starts ends with it, and nothing else does.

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
pub(crate) use syncs::Counting;

use crate::load::Target;
use crate::session::{Role, Session};
use crate::socket::Socket;

/// Longest wait for a server to serve.
const START_MAX: Duration = Duration::from_secs(120);
/// Pause between tries to reach it.
const RETRY: Duration = Duration::from_millis(20);
/// Of a server's output, when it fails.
const SHOWN_BYTES: usize = 600;

/// Where a server lives. Of the ports the first is the clients'.
#[derive(Clone, Debug)]
struct Place {
    dir: PathBuf,
    ports: [u16; 3],
}

impl Place {
    fn new(dir: PathBuf) -> anyhow::Result<Self> {
        std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
        // Held until all are known, so that they differ.
        let listeners = [(); 3].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let mut ports = [0; 3];
        for (port, listener) in ports.iter_mut().zip(&listeners) {
            let listener = listener.as_ref().map_err(|error| anyhow::anyhow!("no port is free: {error}"))?;
            *port = listener.local_addr()?.port();
        }
        Ok(Self { dir, ports })
    }

    fn at(&self, name: &str) -> String {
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
    fn spawn(&self, output: &Path) -> anyhow::Result<Group> {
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
        Ok(Group(child))
    }
}

/// A process and what it started; ends with it.
#[derive(Debug)]
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(id) = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw) {
            // It may have ended by itself; either way it is reaped below.
            let _ = kill_process_group(id, Signal::KILL);
        }
        drop(self.0.wait());
    }
}

/// A server that serves, and the log on it.
#[derive(Debug)]
pub(crate) struct Running {
    server: Server,
    place: Place,
    /// The server last: what it needs was there before it, and ends after it.
    groups: Vec<Group>,
}

impl Running {
    /// Starts it on an empty directory, waits until it serves, and makes the log.
    pub(crate) async fn start(server: Server, dir: PathBuf) -> anyhow::Result<Self> {
        let place = Place::new(dir)?;
        let mut running = Self { server, place, groups: Vec::new() };
        let launches = server.launches(&running.place)?;
        for launch in launches {
            running.groups.push(launch.spawn(&running.output())?);
        }
        let ready = running.wait().await;
        ready.with_context(|| format!("{} does not serve: {}", server.name(), running.last_words()))?;
        Ok(running)
    }

    pub(crate) fn server(&self) -> Server {
        self.server
    }

    /// Begins to count how often it syncs.
    pub(crate) async fn count_syncs(&self) -> anyhow::Result<Counting> {
        let process = self.groups.last().context("it was started")?;
        Counting::start(process.0.id(), self.place.dir.join("syncs")).await
    }

    fn output(&self) -> PathBuf {
        self.place.dir.join("output")
    }

    async fn wait(&mut self) -> anyhow::Result<()> {
        let begin = Instant::now();
        loop {
            let error = match Socket::open(self.address(), self.session(Role::Make, 0)).await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            let ended = self.groups.last_mut().and_then(|group| group.0.try_wait().transpose());
            if let Some(status) = ended {
                bail!("it ended with {}", status?);
            }
            if begin.elapsed() > START_MAX {
                return Err(error);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// The end of what it said.
    fn last_words(&self) -> String {
        let text = std::fs::read(self.output()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text[text.len().saturating_sub(SHOWN_BYTES)..]);
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

impl Target for Running {
    fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.place.ports[0]).into()
    }

    fn session(&self, role: Role, number: u64) -> Box<dyn Session> {
        self.server.session(role, number)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        while let Some(group) = self.groups.pop() {
            drop(group);
        }
        removal::remove(&self.place.dir);
    }
}
