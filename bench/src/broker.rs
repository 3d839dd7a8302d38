//! A single broker process under test, with its own data directory and ports.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use client::{Client, Error, Event, Options, Page, StreamConsumer};
use load::{Process, free_ports};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::retry;

pub(crate) struct Broker {
    program: String,
    dir: TempDir,
    /// Additional environment variables.
    settings: Vec<(String, String)>,
    /// The client and metrics ports.
    ports: [u16; 2],
    child: Option<Child>,
}

impl Broker {
    pub(crate) fn new(program: &str) -> Self {
        Self::on_ports(program, free_ports().expect("no port is free"))
    }

    pub(crate) fn on_ports(program: &str, ports: [u16; 2]) -> Self {
        let dir = TempDir::with_prefix("malachi-bench-").expect("failed to create the data directory");
        Self { program: program.to_owned(), dir, ports, child: None, settings: Vec::new() }
    }

    /// Adds environment variables for the next start.
    pub(crate) fn set(&mut self, settings: &[(&str, &str)]) {
        self.settings.extend(settings.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
    }

    /// Starts the broker on its existing data and waits until it accepts clients.
    pub(crate) async fn start(&mut self) -> Client {
        self.spawn();
        retry("a login", async || self.client().await).await
    }

    /// Starts the broker without waiting for it.
    pub(crate) fn spawn(&mut self) {
        let log = std::fs::File::options().create(true).append(true).open(self.dir().join("output"));
        let child = Command::new(&self.program)
            .arg("server")
            .env("MALACHI_CONFIG_ENV", "dev")
            .env("MALACHI_KAFKA_PORT", "0")
            .env("MALACHI_TCP_PORT", self.ports[0].to_string())
            .env("MALACHI_DASHBOARD_PORT", self.ports[1].to_string())
            .env("MALACHI_CONSOLE_ENABLED", "false")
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

    pub(crate) fn process(&self) -> Process {
        Process(self.child.as_ref().expect("the broker is not running").id())
    }

    pub(crate) fn options(&self) -> Options {
        Options::new(format!("127.0.0.1:{}", self.ports[0]), "admin", "admin123")
    }

    pub(crate) async fn client(&self) -> Result<Client, Error> {
        Client::connect_with(self.options()).await
    }

    /// The output of a command of the broker's own binary. This build may not decode the responses of a baseline.
    pub(crate) fn run_cli(&self, arguments: &[&str]) -> String {
        let output = Command::new(&self.program)
            .args(arguments)
            .env("MALACHI_PORT", self.port().to_string())
            .envs([("MALACHI_HOST", "127.0.0.1"), ("MALACHI_USER", "admin"), ("MALACHI_PASS", "admin123")])
            .output()
            .expect("failed to run the command");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Total busy time of the broker's core thread.
    pub(crate) fn core_seconds(&self) -> f64 {
        self.metric("malachi_core_busy_seconds_total")
    }

    /// The sum of a metric over all its labels. Panics if the broker does not export it.
    pub(crate) fn metric(&self, name: &str) -> f64 {
        let request = "GET /metrics HTTP/1.0\r\nAccept: text/plain\r\n\
                       Authorization: Basic YWRtaW46YWRtaW4xMjM=\r\n\r\n";
        let mut socket = TcpStream::connect(("127.0.0.1", self.ports[1])).expect("failed to connect");
        socket.write_all(request.as_bytes()).expect("failed to send the request");
        let text = std::io::read_to_string(socket).expect("failed to read the response");
        let series = text.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|sum, value| sum + value).unwrap_or_else(|| panic!("the metric {name} is missing"))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("the broker is not running");
        kill_process(Pid::from_child(child), signal).expect("failed to signal the broker");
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

/// Waits for the consumer's next records, and skips all other events.
pub(crate) async fn next_page(consumer: &mut StreamConsumer) -> Result<Page, Error> {
    loop {
        if let Event::Records(records) = consumer.next().await.ok_or(Error::Closed)?? {
            return Ok(records.page().clone());
        }
    }
}
