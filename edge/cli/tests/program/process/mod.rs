//! Runs a real broker process with its own ports and directories.

pub(crate) mod consume;
pub(crate) mod ext4;
pub(crate) mod hostile;
pub(crate) mod hosts;
pub(crate) mod node;
pub(crate) mod ports;
pub(crate) mod raw;
pub(crate) mod relay;
pub(crate) mod terminal;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use crate::shell;

/// Timeout for every wait. It allows for a dozen tests and a compiler on two cores.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// The warning that a node answered a repair with an error. Only a test that damages storage may allow it,
/// and only by this name: a broad pattern such as `" WARN "` does not cover it.
pub(crate) const TARGET_FAILED: &str = "reason=\"target_failed\"";

/// Lines of broker output printed when a test fails.
const SHOWN_LINES: usize = 60;

/// A broker's directories, ports and settings. They persist across restarts.
pub(crate) struct Fixture {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) port: u16,
    pub(crate) http_port: u16,
    /// The broker's IP address as seen from the test. IPv6 has no brackets.
    pub(crate) host: String,
    /// A wrapper command such as `ip netns exec`.
    pub(crate) command_prefix: Vec<String>,
    /// Replaces the `malachi` binary that was built with the tests.
    pub(crate) binary: Option<String>,
    /// Additional environment variables.
    pub(crate) env: Vec<(String, String)>,
}

/// A running broker. Dropping it kills the process and fails the test on unexpected warnings or errors.
pub(crate) struct Broker {
    child: Child,
    log: PathBuf,
    /// Substrings of WARN and ERROR lines that do not fail the test.
    allowed_logs: Vec<&'static str>,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let [port, http_port] = ports::allocate();
        Self {
            dir: tempfile::tempdir().unwrap(),
            port,
            http_port,
            host: "127.0.0.1".to_owned(),
            command_prefix: Vec::new(),
            binary: None,
            env: Vec::new(),
        }
    }

    pub(crate) fn with(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs client connections on the core thread, as a server with one or two CPUs does.
    pub(crate) fn with_shared_thread(self) -> Self {
        self.with("MALACHI_CONNECTION_THREADS", "0")
    }

    pub(crate) fn log_dir(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    pub(crate) fn raft_dir(&self) -> PathBuf {
        self.dir.path().join("raft")
    }

    /// The file to which every run of the broker appends its log.
    pub(crate) fn output_path(&self) -> PathBuf {
        self.dir.path().join(format!("output-{}", std::process::id()))
    }

    pub(crate) fn address(&self) -> String {
        let host = &self.host;
        if host.contains(':') { format!("[{host}]:{}", self.port) } else { format!("{host}:{}", self.port) }
    }

    fn server_command(&self) -> Command {
        self.command(&["server"])
    }

    /// Builds a `malachi` command with this fixture's settings in its environment.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let binary = self.binary.as_deref().unwrap_or(env!("CARGO_BIN_EXE_malachi"));
        let mut words = self.command_prefix.iter().map(String::as_str).chain([binary]);
        let mut command = Command::new(words.next().unwrap());
        command.args(words).args(arguments).stdin(Stdio::null());
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MALACHI_")) {
            command.env_remove(name);
        }
        if self.env.iter().any(|(name, value)| name == "MALACHI_CONFIG_ENV" && value == "prod") {
            // The default is a system directory.
            command.env("MALACHI_AUDIT_LOG_FILE", self.dir.path().join("audit.log"));
        }
        command
            .env_remove("RUST_LOG")
            // Never read the developer's connection profiles.
            .env("XDG_CONFIG_HOME", self.dir.path())
            .env("MALACHI_CONFIG_ENV", "test")
            // Tests log in far more often than the default limit allows.
            .env("MALACHI_AUTH_RATE_LIMIT", "100000")
            // The threading mode of a server with many CPUs, however many this machine has.
            .env("MALACHI_CONNECTION_THREADS", "2")
            // A connection stays open while its test waits for something else.
            .env("MALACHI_TCP_RECV_TIMEOUT", "10m")
            .env("MALACHI_TCP_PORT", self.port.to_string())
            .env("MALACHI_DASHBOARD_PORT", self.http_port.to_string())
            // Tests that need the console give it a free port.
            .env("MALACHI_CONSOLE_ENABLED", "false")
            .env("MALACHI_LOG_DATA_DIR", self.log_dir())
            .env("MALACHI_RA_DATA_DIR", self.raft_dir())
            .envs(self.env.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Builds a `malachi` command that connects to this broker.
    pub(crate) fn client(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(arguments);
        command.env("MALACHI_HOST", &self.host).env("MALACHI_PORT", self.port.to_string());
        command
    }

    /// Like [`Self::client`], for the words of `line` and in this fixture's directory.
    pub(crate) fn cli(&self, line: &str) -> Command {
        let mut command = self.client(&line.split_whitespace().collect::<Vec<_>>());
        command.current_dir(&self.dir);
        command
    }

    /// Runs [`Self::cli`]. Returns its stdout if it succeeds, and else its stderr.
    pub(crate) fn run(&self, line: &str) -> Result<String, String> {
        shell::outcome(&mut self.cli(line))
    }

    /// Flips one bit in the record that contains `marker`, directly on disk, in every local replica.
    pub(crate) fn corrupt_record(&self, marker: &[u8]) {
        let dirs = std::fs::read_dir(self.log_dir()).unwrap().flatten();
        let files = dirs.filter_map(|dir| std::fs::read_dir(dir.path()).ok()).flatten().flatten();
        let mut corrupted = 0;
        for path in files
            .map(|file| file.path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        {
            let bytes = std::fs::read(&path).unwrap();
            if let Some(position) = bytes.windows(marker.len()).position(|window| window == marker) {
                let file = std::fs::File::options().write(true).open(path).unwrap();
                file.write_all_at(&[bytes[position] ^ 1], position as u64).unwrap();
                corrupted += 1;
            }
        }
        assert!(corrupted > 0, "no replica contains the marker");
    }

    /// Starts a broker and waits until it is ready.
    pub(crate) fn start(&self) -> Broker {
        let mut broker = self.spawn();
        wait_for("the broker to be ready", || {
            if let Some(status) = broker.child.try_wait().unwrap() {
                panic!("the broker exited with {status}:\n{}", broker.output());
            }
            self.http("/ready").is_some_and(|response| response.starts_with("HTTP/1.1 200"))
        });
        broker
    }

    /// Starts a broker without waiting for readiness.
    pub(crate) fn spawn(&self) -> Broker {
        Broker::spawn(self.server_command(), self.output_path())
    }

    /// Starts a broker whose output goes to `stderr` and is not checked. Does not wait for readiness.
    pub(crate) fn spawn_with_stderr(&self, stderr: impl Into<Stdio>) -> Broker {
        let child = self.server_command().stdout(Stdio::null()).stderr(stderr).spawn().unwrap();
        Broker { child, log: PathBuf::new(), allowed_logs: Vec::new() }
    }

    /// Runs a broker that must fail to start. Returns its exit status and last line of stderr.
    pub(crate) fn start_expecting_failure(&self) -> (Option<i32>, String) {
        let output = self.server_command().output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        (output.status.code(), text.lines().last().unwrap_or_default().to_owned())
    }

    /// Sends a GET to the HTTP port and returns the raw response.
    pub(crate) fn http(&self, path: &str) -> Option<String> {
        self.http_with(path, "")
    }

    /// Sends a GET with extra headers, each terminated by CRLF. `/metrics` responds with Prometheus text.
    pub(crate) fn http_with(&self, path: &str, headers: &str) -> Option<String> {
        let mut stream = TcpStream::connect((self.host.as_str(), self.http_port)).ok()?;
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let headers = format!("Accept: text/plain\r\n{headers}");
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Connection: close\r\n\r\n")
            .ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        Some(response)
    }
}

impl Broker {
    /// Runs `server`, and appends its output to `log`.
    pub(crate) fn spawn(mut server: Command, log: PathBuf) -> Self {
        let file = std::fs::File::options().create(true).append(true).open(&log).unwrap();
        let child = server.stdout(Stdio::null()).stderr(file).spawn().unwrap();
        Self { child, log, allowed_logs: Vec::new() }
    }

    pub(crate) fn allow_log(&mut self, pattern: &'static str) {
        self.allowed_logs.push(pattern);
    }

    pub(crate) fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Returns the output once it contains `text`. The broker writes its log asynchronously.
    #[track_caller]
    pub(crate) fn wait_for_output(&self, text: &str) -> String {
        wait_for(&format!("{text} to be logged"), || self.output().contains(text));
        self.output()
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(crate) fn stop(mut self) -> ExitStatus {
        self.terminate();
        self.wait()
    }

    pub(crate) fn terminate(&self) {
        self.signal("-TERM");
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, signal: &str) {
        shell::signal(&self.child, signal);
    }

    pub(crate) fn has_exited(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    pub(crate) fn wait(&mut self) -> ExitStatus {
        let mut status = None;
        wait_for("the broker to exit", || {
            status = self.child.try_wait().unwrap();
            status.is_some()
        });
        status.unwrap()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
        let output = self.output();
        if std::thread::panicking() {
            // Omit the audit lines, since every status poll logs a login.
            let lines: Vec<&str> = output.lines().filter(|line| !line.contains(" audit: ")).collect();
            let from = lines.len().saturating_sub(SHOWN_LINES);
            let log = self.log.display();
            let last = lines[from..].join("\n");
            drop(writeln!(std::io::stderr(), "last lines of {log}:\n{last}"));
            return;
        }
        let is_problem =
            |line: &&str| line.contains(" WARN ") || line.contains(" ERROR ") || line.contains("panicked");
        let is_allowed = |line: &str| {
            if line.contains(TARGET_FAILED) {
                return self.allowed_logs.contains(&TARGET_FAILED);
            }
            self.allowed_logs.iter().any(|pattern| line.contains(pattern))
        };
        let unexpected: Vec<&str> =
            output.lines().filter(|line| !is_allowed(line)).filter(is_problem).collect();
        assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));
    }
}

/// Polls until `condition` holds. Panics after `DEADLINE`.
#[track_caller]
pub(crate) fn wait_for(description: &str, condition: impl FnMut() -> bool) {
    assert!(wait_until(condition), "timed out waiting for {description}");
}

/// Polls until `condition` holds. Returns `false` after `DEADLINE`.
pub(crate) fn wait_until(mut condition: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !condition() {
        let waited = began.elapsed();
        if waited >= DEADLINE {
            return false;
        }
        // Many conditions start a process or render all metrics, so a long wait polls less often.
        std::thread::park_timeout((waited / 8).clamp(Duration::from_millis(5), Duration::from_millis(250)));
    }
    true
}

pub(crate) fn write(path: &Path, content: &str) {
    std::fs::write(path, content).unwrap();
}

/// The start of a TLS client's configuration.
pub(crate) fn tls_client() -> rustls::ConfigBuilder<rustls::ClientConfig, rustls::WantsVerifier> {
    let provider = std::sync::Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap()
}
