//! A single broker process under test, with its own data directory and ports.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use client::{Client, Error};

const START_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Broker {
    program: String,
    pub(crate) dir: PathBuf,
    /// Additional environment variables.
    pub(crate) settings: Vec<(&'static str, &'static str)>,
    ports: [u16; 3],
    child: Option<Child>,
}

impl Broker {
    pub(crate) fn new(program: &str) -> Self {
        let ports = [0; 3].map(|_| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
            // Keep the listener open until all ports are chosen, so that they differ.
            (listener.local_addr().expect("the listener is bound").port(), listener)
        });
        let ports = ports.map(|(port, _)| port);
        let dir = std::env::temp_dir().join(format!("malachi-scale-{}", std::process::id()));
        Self { program: program.to_owned(), dir, ports, child: None, settings: Vec::new() }
    }

    /// Starts the broker on its existing data and waits until it accepts clients.
    pub(crate) async fn start(&mut self) -> Client {
        std::fs::create_dir_all(&self.dir).expect("failed to create the data directory");
        let log = std::fs::File::options().create(true).append(true).open(self.dir.join("output"));
        let child = Command::new(&self.program)
            .arg("server")
            .env("MALACHI_CONFIG_ENV", "dev")
            .env("MALACHI_TCP_PORT", self.ports[0].to_string())
            .env("MALACHI_DASHBOARD_PORT", self.ports[1].to_string())
            .env("MALACHI_CONSOLE_PORT", self.ports[2].to_string())
            .env("MALACHI_LOG_DATA_DIR", self.dir.join("log"))
            .env("MALACHI_RA_DATA_DIR", self.dir.join("raft"))
            .env("MALACHI_MAX_CONN_PER_IP", "5000")
            .env("MALACHI_AUTH_RATE_LIMIT", "100000")
            .envs(self.settings.iter().copied())
            .stdin(Stdio::null())
            .stderr(log.expect("failed to open the broker's log file"))
            .spawn();
        self.child = Some(child.expect("failed to start the broker"));
        let started = Instant::now();
        loop {
            match self.client().await {
                Ok(client) => return client,
                Err(error) => {
                    assert!(started.elapsed() < START_TIMEOUT, "the broker did not start serving: {error}")
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) fn port(&self) -> u16 {
        self.ports[0]
    }

    pub(crate) fn console_port(&self) -> u16 {
        self.ports[2]
    }

    pub(crate) fn pid(&self) -> String {
        self.child.as_ref().map(|child| child.id().to_string()).unwrap_or_default()
    }

    pub(crate) async fn client(&self) -> Result<Client, Error> {
        Client::connect(&format!("127.0.0.1:{}", self.ports[0]), "admin", "admin123").await
    }

    /// Total busy time of the broker's core thread.
    pub(crate) fn core_seconds(&self) -> f64 {
        let mut socket = TcpStream::connect(("127.0.0.1", self.ports[1]))
            .expect("failed to connect to the metrics endpoint");
        let mut text = String::new();
        let request = "GET /metrics HTTP/1.0\r\nAccept: text/plain\r\nAuthorization: Basic YWRtaW46YWRtaW4xMjM=\r\n\r\n";
        socket
            .write_all(request.as_bytes())
            .and_then(|()| socket.read_to_string(&mut text))
            .expect("failed to fetch the metrics");
        let seconds =
            text.lines().find_map(|line| line.strip_prefix("malachi_core_busy_seconds_total ")?.parse().ok());
        seconds.expect("the core busy time metric is missing")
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
        if let Some(mut child) = self.child.take() {
            drop(child.kill().and_then(|()| child.wait()));
        }
        drop(std::fs::remove_dir_all(&self.dir));
    }
}
