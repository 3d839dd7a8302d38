//! A single broker process under test, with its own data directory and ports.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use client::{Client, Error};
use load::{Process, free_ports};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::retry;

pub(crate) struct Broker {
    program: String,
    dir: TempDir,
    /// Additional environment variables.
    settings: Vec<(&'static str, String)>,
    /// The client, metrics and console ports.
    ports: [u16; 3],
    child: Option<Child>,
}

impl Broker {
    pub(crate) fn new(program: &str) -> Self {
        Self::on_ports(program, free_ports().expect("no port is free"))
    }

    pub(crate) fn on_ports(program: &str, ports: [u16; 3]) -> Self {
        let dir = TempDir::with_prefix("malachi-probe-").expect("failed to create the data directory");
        Self { program: program.to_owned(), dir, ports, child: None, settings: Vec::new() }
    }

    /// Adds environment variables for the next start.
    pub(crate) fn set(&mut self, settings: &[(&'static str, &str)]) {
        self.settings.extend(settings.iter().map(|&(name, value)| (name, value.to_owned())));
    }

    /// Starts the broker on its existing data and waits until it accepts clients.
    pub(crate) async fn start(&mut self) -> Client {
        self.spawn();
        retry("a login", async || self.client().await).await
    }

    /// Starts the broker without waiting for it.
    pub(crate) fn spawn(&mut self) {
        self.spawn_with(&mut Command::new(&self.program));
    }

    /// Like `spawn`, with a delay added to every fsync.
    pub(crate) fn spawn_slowed(&mut self, delay_ms: u64) {
        let mut strace = Command::new("strace");
        // `-D` keeps the broker a direct child, and the seccomp filter intercepts only fsyncs.
        strace.args("-D -f -q --seccomp-bpf -o /dev/null -e trace=fsync,fdatasync -e".split(' '));
        strace.arg(format!("inject=fsync,fdatasync:delay_enter={delay_ms}ms")).arg(&self.program);
        self.spawn_with(&mut strace);
    }

    fn spawn_with(&mut self, command: &mut Command) {
        let log = std::fs::File::options().create(true).append(true).open(self.dir().join("output"));
        let child = command
            .arg("server")
            .env("MALACHI_CONFIG_ENV", "dev")
            .env("MALACHI_TCP_PORT", self.ports[0].to_string())
            .env("MALACHI_DASHBOARD_PORT", self.ports[1].to_string())
            .env("MALACHI_CONSOLE_PORT", self.ports[2].to_string())
            .env("MALACHI_LOG_DATA_DIR", self.dir().join("log"))
            .env("MALACHI_RA_DATA_DIR", self.dir().join("raft"))
            .env("MALACHI_MAX_CONN_PER_IP", "5000")
            .env("MALACHI_AUTH_RATE_LIMIT", "100000")
            .envs(self.settings.iter().cloned())
            .stdin(Stdio::null())
            .stderr(log.expect("failed to open the broker's log file"))
            .spawn();
        self.child = Some(child.expect("failed to start the broker"));
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn port(&self) -> u16 {
        self.ports[0]
    }

    pub(crate) fn console_port(&self) -> u16 {
        self.ports[2]
    }

    pub(crate) fn process(&self) -> Process {
        Process(self.child.as_ref().expect("the broker is not running").id())
    }

    pub(crate) async fn client(&self) -> Result<Client, Error> {
        Client::connect(&format!("127.0.0.1:{}", self.ports[0]), "admin", "admin123").await
    }

    /// Total busy time of the broker's core thread.
    pub(crate) fn core_seconds(&self) -> f64 {
        let request = "GET /metrics HTTP/1.0\r\nAccept: text/plain\r\n\
                       Authorization: Basic YWRtaW46YWRtaW4xMjM=\r\n\r\n";
        let text = http(self.ports[1], request);
        let seconds =
            text.lines().find_map(|line| line.strip_prefix("malachi_core_busy_seconds_total ")?.parse().ok());
        seconds.expect("the core busy time metric is missing")
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("the broker is not running");
        kill_process(Pid::from_child(child), signal).expect("failed to signal the broker");
    }

    /// Stops the broker with SIGTERM and waits for it to exit.
    pub(crate) async fn stop(&mut self) {
        self.signal(Signal::TERM);
        let mut status = || self.child.as_mut()?.try_wait().expect("failed to wait for the broker");
        retry("the broker to exit", async || status().ok_or("still running")).await;
        self.child = None;
    }

    /// Kills the broker with SIGKILL.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().and_then(|()| child.wait()).expect("failed to kill the broker");
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Sends an HTTP/1.0 request and returns the response's body. Panics on any status but 200.
pub(crate) fn http(port: u16, request: &str) -> String {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("failed to connect");
    socket.write_all(request.as_bytes()).expect("failed to send the request");
    let text = std::io::read_to_string(socket).expect("failed to read the response");
    let (head, body) = text.split_once("\r\n\r\n").expect("the response is incomplete");
    assert_eq!(head.split(' ').nth(1), Some("200"), "{:?}: {body}", request.lines().next());
    body.to_owned()
}
