//! The launch command, settings and protocol driver of each server.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::Context as _;

use super::{Launch, Layout};
use crate::session::{Amqp, Echo, Malachi, Nats, Queue, Redis, Role, Session};

/// Directories searched after `PATH`: Debian's servers, and RabbitMQ without its user-switching wrapper.
const EXTRA_PATHS: [&str; 3] = ["/usr/sbin", "/usr/local/sbin", "/usr/lib/rabbitmq/bin"];
/// Contains one directory per installed RabbitMQ version.
const RABBITMQ_VERSIONS: &str = "/usr/lib/rabbitmq/lib";

static MALACHI: OnceLock<PathBuf> = OnceLock::new();

/// One side of the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Server {
    Malachi,
    /// A second run of Malachi, to measure noise.
    MalachiAgain,
    RedisAlways,
    RabbitQuorum,
    RedisEverySecond,
    RabbitStream,
    Nats,
    /// Stores nothing.
    Echo,
}

impl Server {
    pub(crate) const ALL: [Self; 8] = [
        Self::Malachi,
        Self::MalachiAgain,
        Self::RedisAlways,
        Self::RabbitQuorum,
        Self::RedisEverySecond,
        Self::RabbitStream,
        Self::Nats,
        Self::Echo,
    ];

    /// Sets the Malachi binary to measure.
    pub(crate) fn set_malachi(program: PathBuf) {
        MALACHI.get_or_init(|| program);
    }

    /// The name used in the report and by `--server`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Malachi => "malachi",
            Self::MalachiAgain => "malachi again",
            Self::RedisAlways => "redis always",
            Self::RabbitQuorum => "rabbitmq quorum",
            Self::RedisEverySecond => "redis everysec",
            Self::RabbitStream => "rabbitmq stream",
            Self::Nats => "nats jetstream",
            Self::Echo => "echo",
        }
    }

    /// Describes the settings, other than ports and directories, for the report.
    pub(crate) fn settings(self) -> &'static str {
        match self {
            Self::Malachi | Self::MalachiAgain => {
                "`MALACHI_CONFIG_ENV=dev`, per-address login and connection limits raised; one topic \
                 with one range; idempotent produce with checksums, as in the standard client"
            }
            Self::RedisAlways => {
                "`appendonly yes`, `appendfsync always`, `save \"\"`, `auto-aof-rewrite-percentage 0`; \
                 one stream, `XADD` and `XRANGE`; a batch is a pipeline of commands"
            }
            Self::RedisEverySecond => "as redis always, but with `appendfsync everysec`",
            Self::RabbitQuorum => {
                "defaults, no plugins; one durable single-member `quorum` queue, AMQP 0-9-1, persistent, \
                 publisher confirms; reads acknowledge and remove the records"
            }
            Self::RabbitStream => {
                "as the quorum queue, but of type `stream`; AMQP 0-9-1, not the stream protocol"
            }
            Self::Nats => {
                "defaults; one `file` stream, an ack per record; flow-controlled push consumer, no acks"
            }
            Self::Echo => "stores nothing and replies to each batch with one byte",
        }
    }

    /// Whether an acknowledgement means that the record was synced.
    pub(crate) fn is_durable(self) -> bool {
        match self {
            Self::Malachi | Self::MalachiAgain | Self::RedisAlways | Self::RabbitQuorum => true,
            Self::RedisEverySecond | Self::RabbitStream | Self::Nats | Self::Echo => false,
        }
    }

    /// Whether reading a record removes it.
    pub(crate) fn has_destructive_reads(self) -> bool {
        self == Self::RabbitQuorum
    }

    /// The server binary, if installed.
    pub(crate) fn program(self) -> Option<PathBuf> {
        match self {
            Self::Malachi | Self::MalachiAgain => MALACHI.get().filter(|path| path.is_file()).cloned(),
            Self::RedisAlways | Self::RedisEverySecond => find("redis-server"),
            Self::RabbitQuorum | Self::RabbitStream => {
                // The wrapper on `PATH` would switch user.
                let script = Path::new(EXTRA_PATHS[2]).join("rabbitmq-server");
                (script.is_file() && find("epmd").is_some()).then_some(script)
            }
            Self::Nats => find("nats-server"),
            Self::Echo => std::env::current_exe().ok(),
        }
    }

    /// The server version, or an empty string if it is not installed.
    pub(crate) fn version(self) -> String {
        let Some(program) = self.program() else { return String::new() };
        match self {
            Self::RabbitQuorum | Self::RabbitStream => {
                let listed = std::fs::read_dir(RABBITMQ_VERSIONS).into_iter().flatten().flatten();
                let names = listed.map(|entry| entry.file_name().to_string_lossy().into_owned());
                let versions =
                    names.filter_map(|name| Some(name.strip_prefix("rabbitmq_server-")?.to_owned()));
                versions.collect::<Vec<_>>().join(", ")
            }
            Self::Malachi | Self::MalachiAgain => {
                format!("{}, commit {}", query_version(&program, "--version"), commit())
            }
            Self::RedisAlways | Self::RedisEverySecond | Self::Nats => query_version(&program, "--version"),
            Self::Echo => String::new(),
        }
    }

    pub(super) fn session(self, role: Role, number: u64) -> Box<dyn Session> {
        match self {
            Self::Malachi | Self::MalachiAgain => Box::new(Malachi::new(role)),
            Self::RedisAlways | Self::RedisEverySecond => Box::new(Redis::new(role)),
            Self::RabbitQuorum => Box::new(Amqp::new(role, Queue::Quorum)),
            Self::RabbitStream => Box::new(Amqp::new(role, Queue::Stream)),
            Self::Nats => Box::new(Nats::new(role, number)),
            Self::Echo => Box::new(Echo::new(role)),
        }
    }

    /// The processes to start, with the server last.
    pub(super) fn launches(self, layout: &Layout) -> anyhow::Result<Vec<Launch>> {
        let program = self.program().context("not installed")?;
        let port = layout.ports[0].to_string();
        let launch = |arguments: &[&str], env| {
            let arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
            vec![Launch { program: program.clone(), arguments, env }]
        };
        Ok(match self {
            Self::Malachi | Self::MalachiAgain => launch(&["server"], malachi_env(layout)),
            Self::RedisAlways => launch(&redis_args(&port, &layout.path(""), "always"), Vec::new()),
            Self::RedisEverySecond => launch(&redis_args(&port, &layout.path(""), "everysec"), Vec::new()),
            Self::RabbitQuorum | Self::RabbitStream => rabbit(program, layout)?,
            Self::Nats => {
                launch(&["-a", "127.0.0.1", "-p", &port, "-js", "-sd", &layout.path("data")], Vec::new())
            }
            Self::Echo => launch(&["--echo", &port], Vec::new()),
        })
    }
}

fn malachi_env(layout: &Layout) -> Vec<(&'static str, String)> {
    vec![
        ("MALACHI_CONFIG_ENV", "dev".to_owned()),
        ("MALACHI_TCP_PORT", layout.ports[0].to_string()),
        ("MALACHI_CONSOLE_ENABLED", "false".to_owned()),
        ("MALACHI_DASHBOARD_PORT", layout.ports[1].to_string()),
        ("MALACHI_LOG_DATA_DIR", layout.path("log")),
        ("MALACHI_RA_DATA_DIR", layout.path("raft")),
        ("MALACHI_MAX_CONN_PER_IP", "5000".to_owned()),
        ("MALACHI_AUTH_RATE_LIMIT", "100000".to_owned()),
    ]
}

fn redis_args<'a>(port: &'a str, dir: &'a str, syncs: &'a str) -> [&'a str; 14] {
    [
        "--bind",
        "127.0.0.1",
        "--port",
        port,
        "--dir",
        dir,
        "--save",
        "",
        "--appendonly",
        "yes",
        "--auto-aof-rewrite-percentage",
        "0",
        "--appendfsync",
        syncs,
    ]
}

/// Starts a private `epmd` before RabbitMQ, which would otherwise leave an `epmd` daemon running.
fn rabbit(program: PathBuf, layout: &Layout) -> anyhow::Result<Vec<Launch>> {
    let [port, epmd_port, dist_port] = layout.ports;
    std::fs::write(layout.path("rabbitmq.conf"), format!("listeners.tcp.1 = 127.0.0.1:{port}\n"))?;
    std::fs::write(layout.path("plugins"), "[].\n")?;
    let epmd = Launch {
        program: find("epmd").context("not installed")?,
        arguments: ["-port", &epmd_port.to_string(), "-address", "127.0.0.1"].map(str::to_owned).to_vec(),
        env: Vec::new(),
    };
    let env = vec![
        ("HOME", layout.path("")),
        ("LANG", "C.UTF-8".to_owned()),
        ("ERL_EPMD_PORT", epmd_port.to_string()),
        ("ERL_EPMD_ADDRESS", "127.0.0.1".to_owned()),
        ("RABBITMQ_NODENAME", "compare@localhost".to_owned()),
        ("RABBITMQ_DIST_PORT", dist_port.to_string()),
        ("RABBITMQ_CONF_ENV_FILE", "/dev/null".to_owned()),
        ("RABBITMQ_CONFIG_FILE", layout.path("rabbitmq")),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", layout.path("plugins")),
        ("RABBITMQ_MNESIA_BASE", layout.path("mnesia")),
        ("RABBITMQ_LOG_BASE", layout.path("log")),
        // Makes the script exec the server instead of running it as a child.
        ("RABBITMQ_ALLOW_INPUT", "1".to_owned()),
    ];
    Ok(vec![epmd, Launch { program, arguments: vec!["-noinput".to_owned()], env }])
}

/// Searches `PATH` and [`EXTRA_PATHS`] for a program.
pub(super) fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let search_path = std::env::split_paths(&path);
    search_path.chain(EXTRA_PATHS.map(PathBuf::from)).map(|dir| dir.join(name)).find(|path| path.is_file())
}

/// Runs a program and parses the version from its output.
fn query_version(program: &Path, argument: &str) -> String {
    let output = Command::new(program).arg(argument).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    parse_version(&text).to_owned()
}

/// Returns the first dotted number, without any non-digit prefix.
fn parse_version(text: &str) -> &str {
    let words = text.split([' ', '\n', '=']);
    let words = words.map(|word| word.trim_start_matches(|byte: char| !byte.is_ascii_digit()));
    words.into_iter().find(|word| word.contains('.')).unwrap_or_default()
}

/// The current git commit, or "unknown".
fn commit() -> String {
    let output = Command::new("git").args(["describe", "--always", "--dirty"]).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.ok().filter(|text| !text.is_empty()).unwrap_or_else(|| "unknown".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_parsed_from_output() {
        assert_eq!(parse_version("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0"), "7.0.15");
        assert_eq!(parse_version("nats-server: v2.9.10\n"), "2.9.10");
        assert_eq!(parse_version("malachi 0.1.0\n"), "0.1.0");
        assert_eq!(parse_version("nothing\n"), "");
    }

    #[test]
    fn server_names_are_unique() {
        let mut names = Server::ALL.map(Server::name).to_vec();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Server::ALL.len());
    }
}
