//! Server configuration, loaded once at startup.
//!
//! `list` and `from_table` declare the settings, `setting` parses values, `sources` reads the environment and the file, and
//! `assemble` builds the final struct. No other module reads the environment, and nothing is opened or bound
//! until the whole configuration is valid.
//!
//! A value that is not understood is an error. A valid one that cannot take effect is a warning: see
//! `ineffective` and `drift`.

mod assemble;
pub(crate) mod audit;
mod broker_config;
mod budget;
mod cluster;
#[cfg(test)]
mod docs;
pub(crate) mod drift;
pub mod from_kafka;
mod from_table;
pub mod http;
mod ineffective;
pub(crate) mod join;
pub(crate) mod kafka;
mod kafka_names;
mod list;
mod maintenance;
mod monitoring;
mod node;
pub(crate) mod peer;
mod peer_tls;
mod preview;
mod probe;
pub mod public_url;
pub mod report;
mod schema_registry;
mod setting;
mod sources;
#[cfg(test)]
mod tests;
mod tls;
mod values;
mod variables;

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use broker::OrphanPolicy;

use crate::identity::{DefaultUsers, PasswordPolicy, Rate, SessionPolicy};

pub use join::differs_by_node;
use maintenance::Maintenance;
pub use preview::Preview;
pub use probe::ProbeTarget;
pub use report::{Listing, check, show};
use setting::Value;
use sources::Sources;
pub(crate) use values::Values;
pub use variables::misspelt_client_variables;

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
pub struct Config {
    pub(crate) log_format: LogFormat,
    /// The limit on repeated log lines; see `log_limit`.
    pub(crate) repeated_log_lines: u64,
    pub metrics: crate::metrics::Settings,
    /// `None` while tracing is off.
    pub(crate) traces: Option<crate::traces::Settings>,
    pub(crate) ports: Ports,
    pub bind: BindAddresses,
    pub connections: Connections,
    pub memory: crate::budget::MemoryLimit,
    pub(crate) produce_rates: broker::budget::ByteRates,
    pub(crate) consume_rates: broker::budget::ByteRates,
    /// Worker threads for connections. With 0, connections run on the core thread.
    pub(crate) connection_threads: usize,
    /// `None` serves clients in plaintext.
    pub tls: Option<crate::tls::Settings>,
    pub http: http::Http,
    pub(crate) kafka: kafka::Kafka,
    /// Peer port and peer authentication.
    pub(crate) peer: peer::Peer,
    /// `None` connects to other nodes in plaintext.
    pub(crate) peer_tls: Option<crate::peer::Tls>,
    pub(crate) audit: crate::audit::Settings,
    /// Node identity, seed nodes and replication.
    pub cluster: cluster::Cluster,
    pub(crate) storage: Storage,
    pub identity: Identity,
    /// The values of the settings that `types::settings` declares.
    pub(crate) started_with: types::settings::Settings,
    pub(crate) initial_state: drift::InitialState,
    /// Time allowed for in-flight requests after the listener closes.
    pub(crate) shutdown_grace: Duration,
    /// Every setting as it was read at startup, with secrets masked.
    pub settings: Vec<views::setting::Setting>,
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
pub struct BindAddresses {
    pub client: Option<IpAddr>,
    pub dashboard: Option<IpAddr>,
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
pub struct Connections {
    /// Time allowed from accept to the first complete frame.
    pub(crate) auth_timeout: Duration,
    /// An idle connection is closed after this.
    pub(crate) recv_timeout: Duration,
    /// A write that takes longer closes the connection.
    pub(crate) send_timeout: Duration,
    /// Maximum request body size. Responses respect it too, unless a single record is larger.
    pub frame_bytes_max: usize,
    /// Maximum size of a Kafka batch.
    pub(crate) batch_bytes_max: usize,
    /// Upper bound of the request pool.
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
    /// Bytes of entries between the snapshots of a Raft group.
    pub(crate) snapshot_bytes: u64,
    /// Size at which an active segment is sealed, bytes.
    pub(crate) segment_bytes: u64,
    /// Whether to register the next segment before the active one is full.
    pub(crate) prepares_segments: bool,
    /// Whether to adopt a log directory whose metadata is lost.
    pub(crate) adopt_orphaned_log_dir: bool,
    /// Whether appends bypass the page cache.
    pub(crate) direct_io: bool,
    /// The share of a reader thread's time for large reads while producers write.
    pub(crate) backlog_read_percent: u32,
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
pub struct Identity {
    /// Users created at startup if they do not exist.
    pub(crate) defaults: DefaultUsers,
    pub(crate) passwords: PasswordPolicy,
    pub(crate) lockout: Lockout,
    pub sessions: SessionPolicy,
    /// Whether the node runs outside production, where it may have the default users.
    pub(crate) is_development: bool,
    pub external: crate::identity::ExternalLogin,
    /// Per-address rate limit on logins; `None` is unlimited.
    pub(crate) login_rate: Option<Rate>,
    /// Per-address rate limit on failed HTTP logins; `None` is unlimited.
    pub(crate) http_login_rate: Option<Rate>,
    /// Load balancers that send the PROXY protocol to the client port.
    pub(crate) balancers: Vec<ipnet::IpNet>,
    /// Load balancers that send the PROXY protocol to the HTTP ports.
    pub http_balancers: Vec<ipnet::IpNet>,
    /// Interval between evictions of idle rate-limit buckets.
    pub(crate) sweep_interval: Duration,
    /// How long a node accepts logins without confirming its users and grants.
    pub(crate) permissions_age_max: Duration,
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
pub(crate) fn load(file: Option<&Path>, development: bool) -> Result<LoadedConfig, Vec<ConfigError>> {
    load_from(read_sources(file, development))
}

fn read_sources(file: Option<&Path>, development: bool) -> Sources {
    let mut sources = Sources::read(environment_variables(), file);
    if development {
        sources.select_development();
    }
    sources
}

/// Whether these are the problems of a production broker that was given no settings.
pub(crate) fn lacks_production_settings(problems: &[ConfigError]) -> bool {
    ["TLS_CERTFILE", "TLS_KEYFILE"].iter().all(|name| {
        problems.iter().any(|error| error.name.ends_with(name) && error.problem.starts_with("is required"))
    })
}

/// The audit settings of a configuration that [`load`] refused, so that the refusal can be audited.
pub(crate) fn audit_settings(file: Option<&Path>, development: bool) -> crate::audit::Settings {
    evaluate(&read_sources(file, development)).0.audit
}

fn load_from(sources: Sources) -> Result<LoadedConfig, Vec<ConfigError>> {
    let (config, mut values) = evaluate(&sources);
    if values.problems.is_empty() {
        ineffective::report(&mut values, &config);
        return Ok(LoadedConfig { config, warnings: values.warnings });
    }
    // A misspelt variable is often the cause of a problem.
    values.problems.splice(0..0, sources.warnings.into_iter().map(|line| ConfigError::new("warning", line)));
    Err(values.problems)
}

/// The configuration is only a placeholder if the values have problems.
fn evaluate(sources: &Sources) -> (Config, Values) {
    let mut values = Values::resolve(sources);
    values.default_to(
        "CONFIG_ENV",
        Value::Text(if cfg!(debug_assertions) { "dev" } else { "prod" }.to_owned()),
    );
    let environment = match values.text("CONFIG_ENV") {
        Some("dev" | "development") => Environment::Development,
        Some("test") => Environment::Test,
        _ => Environment::Production,
    };
    values.default_to("REQUIRE_TLS", Value::Flag(environment == Environment::Production));
    let has_password_length = values.is_set("MIN_PASSWORD_LEN");
    values.default_to("REQUIRE_STRONG_PASSWORDS", Value::Flag(has_password_length));
    from_table::default_switches(&mut values, environment);
    (assemble::config(&mut values, environment), values)
}

fn environment_variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| {
        // Convert lossily: a value that is not UTF-8 is rejected later, by the setting's own validation.
        Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
    })
}
