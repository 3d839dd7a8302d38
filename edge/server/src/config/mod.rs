//! Server configuration, loaded once at startup.
//!
//! `list` declares the settings, `setting` parses values, `sources` reads the environment and the file, and
//! `assemble` builds the final struct. No other module reads the environment, and nothing is opened or bound
//! until the whole configuration is valid.
//!
//! A setting that is recognized but not implemented produces a warning, or an error if ignoring it would
//! weaken security or durability.

mod assemble;
pub(crate) mod cluster;
#[cfg(test)]
mod docs;
pub(crate) mod http;
mod list;
mod maintenance;
mod monitoring;
pub(crate) mod peer;
mod report;
mod setting;
mod sources;
mod tls;
mod values;

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use broker::OrphanPolicy;

use crate::identity::{DefaultUsers, PasswordPolicy, Rate, SessionPolicy};

use maintenance::Maintenance;
pub use report::{check, show};
use sources::Sources;
pub(crate) use values::Values;

/// A configuration problem, displayed as one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name}: {problem}")]
pub(crate) struct ConfigError {
    /// The setting or file at fault.
    name: String,
    /// What is wrong and which values are accepted. Never contains a secret.
    problem: String,
}

impl ConfigError {
    pub(crate) fn new(name: &str, problem: impl Into<String>) -> Self {
        Self { name: name.to_owned(), problem: problem.into() }
    }
}

/// The deployment environment, which selects several defaults and checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Environment {
    /// Requires explicit, secure settings and rejects well-known passwords.
    Production,
    /// Convenient defaults for local use.
    Development,
    /// Automated tests; behaves like `Development`.
    Test,
}

/// The configuration of one process.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) log_format: LogFormat,
    pub(crate) metrics: crate::metrics::Settings,
    /// `None` while tracing is off.
    pub(crate) traces: Option<crate::traces::Settings>,
    pub(crate) ports: Ports,
    pub(crate) bind: BindAddresses,
    pub(crate) connections: Connections,
    /// Worker threads for connections. With 0, connections run on the core thread.
    pub(crate) connection_threads: usize,
    /// `None` serves clients in plaintext.
    pub(crate) tls: Option<crate::tls::Settings>,
    pub(crate) http: http::Http,
    /// Peer port and peer authentication.
    pub(crate) peer: peer::Peer,
    /// Node identity, seed nodes and replication.
    pub(crate) cluster: cluster::Cluster,
    pub(crate) storage: Storage,
    pub(crate) identity: Identity,
    /// Time allowed for in-flight requests after the listener closes.
    pub(crate) shutdown_grace: Duration,
    /// Every setting as it was read at startup, with secrets masked.
    pub(crate) settings: Vec<views::setting::Setting>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}

/// The local address of each listener. `None` means all interfaces.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BindAddresses {
    pub(crate) client: Option<IpAddr>,
    pub(crate) dashboard: Option<IpAddr>,
    pub(crate) peer: Option<IpAddr>,
}

/// Listening ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ports {
    /// Client protocol.
    pub(crate) tcp: u16,
    /// Health and metrics.
    pub(crate) dashboard: u16,
}

/// Limits and timeouts for client connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connections {
    /// Time allowed from accept to the first complete frame.
    pub(crate) auth_timeout: Duration,
    /// An idle connection is closed after this.
    pub(crate) recv_timeout: Duration,
    /// A write that takes longer closes the connection.
    pub(crate) send_timeout: Duration,
    /// Maximum request body size. Responses respect it too.
    pub(crate) frame_bytes_max: usize,
    /// Memory budget for large request bodies being received, across all connections.
    pub(crate) receive_bytes_max: usize,
    /// Maximum connections per client address; `None` is unlimited.
    pub(crate) per_address_max: Option<usize>,
    /// Maximum connections in total; `None` is unlimited.
    pub(crate) total_max: Option<usize>,
    /// Per-user rate limit on produce requests; `None` is unlimited.
    pub(crate) publish: Option<Rate>,
}

/// Data directories and segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Storage {
    /// Directory for segment replicas.
    pub(crate) log_dir: PathBuf,
    /// Directory for the Raft log.
    pub(crate) raft_dir: PathBuf,
    /// Size at which an active segment is sealed, bytes.
    pub(crate) segment_bytes: u64,
    /// Whether to register the next segment before the active one is full.
    pub(crate) prepares_segments: bool,
    /// Whether to adopt a log directory whose metadata is lost.
    pub(crate) adopt_orphaned_log_dir: bool,
    /// Whether to move sealed replicas to nodes that store less.
    pub(crate) balance_replicas: bool,
    /// Whether appends bypass the page cache.
    pub(crate) direct_io: bool,
    /// Minimum time between flushes, if any.
    pub(crate) flush_interval: Option<storage::store::Interval>,
    /// Unacknowledged records above which produce requests are rejected; `None` is unlimited.
    pub(crate) in_flight_records_max: Option<u64>,
    /// Age at which an active segment is sealed.
    pub(crate) segment_age: Duration,
    /// How to handle replicas that the metadata does not reference.
    pub(crate) orphans: OrphanPolicy,
    /// Background maintenance tasks.
    pub(crate) maintenance: Maintenance,
}

/// Users, passwords and sessions.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    /// Users created at startup if they do not exist.
    pub(crate) defaults: DefaultUsers,
    pub(crate) passwords: PasswordPolicy,
    pub(crate) lockout: Lockout,
    pub(crate) sessions: SessionPolicy,
    /// Per-address rate limit on logins; `None` is unlimited.
    pub(crate) login_rate: Option<Rate>,
    /// Per-address rate limit on failed HTTP logins; `None` is unlimited.
    pub(crate) http_login_rate: Option<Rate>,
    /// Interval between evictions of idle rate-limit buckets.
    pub(crate) sweep_interval: Duration,
    /// Whether topic access requires an ACL grant, ignoring global permissions.
    pub(crate) acl_strict: bool,
}

/// Account lockout after failed logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lockout {
    /// Failed logins before the first lockout.
    pub(crate) attempts_max: NonZeroU32,
    /// Duration of the first lockout.
    pub(crate) base: Duration,
    /// Whether repeated lockouts last longer.
    pub(crate) progressive: bool,
}

/// A valid configuration and its warnings.
#[derive(Clone, Debug)]
pub(crate) struct LoadedConfig {
    pub(crate) config: Config,
    /// One line each.
    pub(crate) warnings: Vec<String>,
}

/// Loads the configuration from the environment and the file. The environment takes precedence.
pub(crate) fn load(file: Option<&Path>) -> Result<LoadedConfig, Vec<ConfigError>> {
    load_from(Sources::read(environment_variables(), file))
}

fn load_from(sources: Sources) -> Result<LoadedConfig, Vec<ConfigError>> {
    let (mut values, environment) = resolve(sources);
    let config = assemble::config(&mut values, environment);
    if values.problems.is_empty() {
        Ok(LoadedConfig { config, warnings: values.warnings })
    } else {
        Err(values.problems)
    }
}

fn resolve(sources: Sources) -> (Values, Environment) {
    let environment = environment(&sources);
    (Values::resolve(sources, environment == Environment::Production), environment)
}

fn environment(sources: &Sources) -> Environment {
    let build_default =
        if cfg!(debug_assertions) { Environment::Development } else { Environment::Production };
    match sources.get("CONFIG_ENV") {
        Some(("prod", _)) => Environment::Production,
        Some(("dev", _)) => Environment::Development,
        Some(("test", _)) => Environment::Test,
        Some(_) | None => build_default,
    }
}

fn environment_variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| {
        // Convert lossily: a value that is not UTF-8 is rejected later, by the setting's own validation.
        Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn garbage_in_any_setting_never_panics() {
        for setting in list::SECTIONS.iter().flat_map(|section| section.settings) {
            for text in ["", "x", "-1", "0", " 2", "99999999999999999999999"] {
                let pairs = [("MALACHI_CONFIG_ENV".to_owned(), "dev"), (setting.variable(), text)];
                let pairs = pairs.into_iter().map(|(name, text)| (name, text.to_owned()));
                let problems = load_from(Sources::read(pairs, None)).err();
                assert!(problems.is_none_or(|problems| !problems.is_empty()), "{}", setting.variable());
            }
        }
    }
}
