//! Builds `Config` from the parsed values and validates them together.
//!
//! Checks that involve several settings or the file system live here. An invalid section still yields a
//! placeholder value, so one run reports every problem.

use std::num::NonZeroU32;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use broker::OrphanPolicy;
use storage::store::Interval;

use super::{
    BindAddresses, Config, Connections, Environment, Identity, Lockout, LogFormat, Ports, Storage, Values,
};
use super::{audit, cluster, http, maintenance, monitoring, peer, peer_tls, tls};
use crate::identity::{self, Rate};

/// Default logins per address and window in development.
const DEV_LOGIN_RATE_LIMIT: u32 = 1000;

/// Builds the configuration. The result must be discarded if `values.problems` is not empty afterwards.
pub(super) fn config(values: &mut Values, environment: Environment) -> Config {
    refuse_contradictions(values);
    refuse_lost_protections(values);
    let ports = ports(values);
    let peer = peer::peer(values, environment);
    let tls = tls::tls(values, environment);
    let identity = identity(values, environment);
    let bind = bind_addresses(values, environment);
    let cluster = cluster::cluster(values, &peer, ports.tcp, bind.peer);
    let log_format =
        if values.text("LOG_FORMAT") == Some("json") { LogFormat::Json } else { LogFormat::Text };
    let memory = super::budget::memory(values);
    Config {
        settings: values.visible().map(super::report::view).collect(),
        repeated_log_lines: values.number("REPEATED_LOG_LINES"),
        log_format,
        audit: audit::audit(values, environment, log_format, &cluster.name),
        peer_tls: peer_tls::load(values, environment, &cluster.peer),
        ports,
        metrics: monitoring::metrics(values),
        traces: monitoring::traces(values),
        bind,
        connections: connections(values, memory),
        memory,
        produce_rates: super::budget::byte_rates(values, "PRODUCE_BYTE_RATE", "PRODUCE_BYTE_RATE_BY_USER"),
        consume_rates: super::budget::byte_rates(values, "CONSUME_BYTE_RATE", "CONSUME_BYTE_RATE_BY_USER"),
        connection_threads: connection_threads(values),
        http: http::http(values, environment, tls.as_ref(), &cluster),
        kafka: super::kafka::kafka(values, environment, &cluster, bind.client, tls.is_some()),
        cluster,
        tls,
        peer,
        storage: storage(values, environment),
        started_with: super::from_table::started_with(values, environment),
        initial_state: super::drift::InitialState::new(values, &identity.defaults),
        identity,
        shutdown_grace: values.millis("SHUTDOWN_GRACE_MS"),
    }
}

/// Other legacy settings are only ignored.
fn refuse_lost_protections(values: &mut Values) {
    if values.flag("DASHBOARD_REQUIRE_ADMIN") {
        let problem =
            "protects nothing, because every user with a role may read; check the roles, and remove it";
        values.refuse("DASHBOARD_REQUIRE_ADMIN", problem);
    }
    if values.is_set("DASHBOARD_PASS") {
        values.refuse(
            "DASHBOARD_PASS",
            "protects nothing, because the HTTP ports use the broker's users; remove it",
        );
    }
}

fn refuse_contradictions(values: &mut Values) {
    let [lease, deadline, retry] = ["LEASE_DURATION_MS", "LEASE_RENEW_DEADLINE_MS", "LEASE_RETRY_PERIOD_MS"]
        .map(|name| values.number(name));
    if lease <= deadline {
        values.refuse("LEASE_DURATION_MS", "must be greater than MALACHI_LEASE_RENEW_DEADLINE_MS");
    }
    if deadline <= retry {
        values.refuse("LEASE_RENEW_DEADLINE_MS", "must be greater than MALACHI_LEASE_RETRY_PERIOD_MS");
    }
    let missing = |values: &Values, name| values.text(name).is_none_or(str::is_empty);
    match values.text("CLUSTER_STRATEGY") {
        Some("kubernetes") => {
            for name in ["CLUSTER_KUBERNETES_SELECTOR", "CLUSTER_KUBERNETES_NODE_BASENAME"] {
                if missing(values, name) {
                    values.refuse(name, "is required by MALACHI_CLUSTER_STRATEGY=kubernetes");
                }
            }
        }
        Some("epmd") if values.list("SEED_NODES").is_empty() => {
            values.refuse("SEED_NODES", "is required by MALACHI_CLUSTER_STRATEGY=epmd");
        }
        Some(_) | None => {}
    }
}

fn ports(values: &mut Values) -> Ports {
    let port = |name| u16::try_from(values.number(name)).expect("a port has 16 bits");
    let ports = Ports { tcp: port("TCP_PORT"), dashboard: port("DASHBOARD_PORT") };
    if ports.tcp == ports.dashboard {
        let name = if values.is_set("DASHBOARD_PORT") { "DASHBOARD_PORT" } else { "TCP_PORT" };
        values.refuse(name, "is used for both the client port and the HTTP port");
    }
    ports
}

fn bind_addresses(values: &mut Values, environment: Environment) -> BindAddresses {
    let mut parse = |name: &str| {
        let text = values.text(name).map(str::trim).filter(|text| !text.is_empty())?;
        let ip = text.trim_matches(['[', ']']).parse::<std::net::IpAddr>().ok();
        if ip.is_none() {
            values.refuse(name, "is not an IP address; give no host name or port");
        }
        ip
    };
    // The development passwords are public, so other hosts get no access unless the operator asks for it.
    let default = (environment != Environment::Production).then_some(std::net::Ipv4Addr::LOCALHOST.into());
    let client = parse("BIND_ADDRESS").or(default);
    BindAddresses {
        client,
        dashboard: parse("DASHBOARD_BIND_ADDRESS").or(client),
        peer: parse("PEER_BIND_ADDRESS").or(client),
    }
}

fn connection_threads(values: &Values) -> usize {
    if let Some(count) = values.optional_number("CONNECTION_THREADS") {
        return usize::try_from(count).unwrap_or(usize::MAX);
    }
    crate::budget::Cpus::available().connection_threads()
}

fn connections(values: &Values, memory: crate::budget::MemoryLimit) -> Connections {
    let limited = values.flag("CONNECTION_LIMIT_ENABLED");
    let count = |name| limited.then(|| values.count(name));
    Connections {
        auth_timeout: values.millis("AUTH_TIMEOUT_MS"),
        recv_timeout: values.millis("IDLE_TIMEOUT_MS"),
        send_timeout: values.millis("SEND_TIMEOUT_MS"),
        frame_bytes_max: values.count("MAX_FRAME_SIZE"),
        batch_bytes_max: memory.batch_bytes(),
        receive_bytes_max: values.count("RECEIVE_MAX_BYTES"),
        per_address_max: count("MAX_CONN_PER_IP"),
        total_max: count("MAX_TOTAL_CONN").map(|max| max.min(memory.connections())),
        publish: rate(values, "PUBLISH"),
    }
}

fn rate(values: &Values, action: &str) -> Option<Rate> {
    Some(configured_rate(values, action)).filter(|rate| values.flag("RATE_LIMIT_ENABLED") && rate.limit > 0)
}

pub(super) fn configured_rate(values: &Values, action: &str) -> Rate {
    let limit = u32::try_from(values.number(&format!("{action}_RATE_LIMIT"))).unwrap_or(u32::MAX);
    let window = values.millis(&format!("{action}_RATE_WINDOW_MS"));
    Rate { limit, window }
}

fn identity(values: &mut Values, environment: Environment) -> Identity {
    Identity {
        passwords: identity::password_policy(values, environment),
        defaults: identity::defaults(values, environment),
        lockout: Lockout {
            attempts_max: attempts(values.number("MAX_AUTH_ATTEMPTS")),
            base: values.millis("LOCKOUT_DURATION_MS"),
            progressive: values.flag("PROGRESSIVE_LOCKOUT"),
        },
        sessions: identity::session_policy(values),
        is_development: environment != Environment::Production,
        external: identity::ExternalLogin::configure(values, environment),
        login_rate: login_rate(values, environment),
        http_login_rate: rate(values, "DASHBOARD_AUTH"),
        balancers: values.networks("PROXY_PROTOCOL_RANGES"),
        http_balancers: values.networks("HTTP_PROXY_PROTOCOL_RANGES"),
        sweep_interval: values.millis("RATE_LIMIT_CLEANUP_INTERVAL"),
        permissions_age_max: values.millis("PERMISSIONS_MAX_AGE_MS"),
    }
}

fn attempts(number: u64) -> NonZeroU32 {
    u32::try_from(number).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MAX)
}

/// The development default is higher because all local clients share one address.
pub(super) fn login_rate(values: &Values, environment: Environment) -> Option<Rate> {
    let rate = rate(values, "AUTH");
    if environment == Environment::Development && !values.is_set("AUTH_RATE_LIMIT") {
        return rate.map(|rate| Rate { limit: DEV_LOGIN_RATE_LIMIT, ..rate });
    }
    rate
}

fn storage(values: &mut Values, environment: Environment) -> Storage {
    let log_dir = directory(values, environment, "LOG_DATA_DIR");
    let raft_dir = directory(values, environment, "RAFT_DATA_DIR");
    if log_dir.starts_with(&raft_dir) || raft_dir.starts_with(&log_dir) {
        let name = if values.is_set("RAFT_DATA_DIR") { "RAFT_DATA_DIR" } else { "LOG_DATA_DIR" };
        values.refuse(name, "is invalid: the two data directories must not contain one another");
    }
    Storage {
        log_dir,
        raft_dir,
        snapshot_bytes: values.number("RAFT_SNAPSHOT_BYTES"),
        segment_bytes: values.number("SEGMENT_MAX_BYTES"),
        prepares_segments: values.flag("SEGMENT_PREPARE"),
        adopt_orphaned_log_dir: values.flag("ADOPT_ORPHANED_LOG_DIR"),
        direct_io: values.flag("DIRECT_IO"),
        backlog_read_percent: values.number("BACKLOG_READ_PERCENT") as u32,
        flush_interval: interval(values),
        in_flight_records_max: values.optional_number("GROUP_COMMIT_MAX_INFLIGHT"),
        segment_age: values.millis("SEGMENT_MAX_AGE_MS"),
        orphans: match values.text("RETENTION_ORPHAN_SWEEP") {
            Some("report") => OrphanPolicy::Report,
            Some("off") => OrphanPolicy::Off,
            Some("delete") => OrphanPolicy::Delete,
            Some(_) | None => OrphanPolicy::Known,
        },
        maintenance: maintenance::maintenance(values),
    }
}

/// Picks the first group commit interval that is set and not switched off, and warns about the other.
fn interval(values: &mut Values) -> Option<Interval> {
    let is_replicated = values.number("REPLICATION_FACTOR") > 1;
    let is_off_for_replicas =
        is_replicated && cluster::peering_enabled(values) && !values.flag("REPLICATION_GROUP_COMMIT");
    let mut period = None;
    for (switch, is_overruled, cause) in [
        ("REPLICATION_GROUP_COMMIT", !is_replicated, "MALACHI_REPLICATION_FACTOR is 1"),
        ("GROUP_COMMIT", is_off_for_replicas, "MALACHI_REPLICATION_GROUP_COMMIT is false"),
    ] {
        let name = format!("{switch}_INTERVAL_MS");
        let Some(millis) = values.optional_number(&name) else { continue };
        if !values.flag(switch) {
            values.warn(&name, &format!("has no effect, because MALACHI_{switch} is false"));
        } else if is_overruled {
            values.warn(&name, &format!("has no effect, because {cause}"));
        } else if period.is_some() {
            values.warn(
                &name,
                "has no effect, because MALACHI_REPLICATION_GROUP_COMMIT_INTERVAL_MS overrides it",
            );
        } else {
            period = Some(Duration::from_millis(millis));
        }
    }
    Some(Interval { period: period?, records_max: values.number("GROUP_COMMIT_FLUSH_MAX_RECORDS") })
}

fn directory(values: &mut Values, environment: Environment, name: &str) -> PathBuf {
    let dir = PathBuf::from(values.text(name).expect("directories have defaults"));
    if dir.starts_with("~") {
        values.refuse(name, "starts with ~, which only a shell expands");
    } else if let Some(file) = dir.ancestors().find(|path| path.exists() && !path.is_dir()) {
        values.refuse(name, &format!("cannot be a data directory: {} is not a directory", file.display()));
    }
    if environment == Environment::Production {
        if !values.is_set(name) {
            let warning = format!("MALACHI_{name} is not set; using {}", dir.display());
            values.warnings.push(warning);
        } else if dir.is_relative() {
            values.refuse(name, "is a relative path; production needs an absolute one");
        }
    }
    absolute(&dir).unwrap_or_else(|error| {
        values.refuse(name, &format!("cannot be made absolute: {error}"));
        dir
    })
}

/// Makes `dir` absolute and resolves `.` and `..` lexically, so that nesting can be detected.
fn absolute(dir: &Path) -> std::io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for part in std::path::absolute(dir)?.components() {
        match part {
            Component::ParentDir => {
                resolved.pop();
            }
            Component::CurDir => {}
            Component::Prefix(_) | Component::RootDir | Component::Normal(_) => resolved.push(part),
        }
    }
    Ok(resolved)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::sources::Sources;
    use super::super::{ConfigError, LoadedConfig, load_from};
    use super::*;

    fn load(pairs: &[(&str, &str)]) -> Result<LoadedConfig, Vec<ConfigError>> {
        let pairs = pairs.iter().map(|(name, text)| (format!("MALACHI_{name}"), (*text).to_owned()));
        let dev = [("MALACHI_CONFIG_ENV".to_owned(), "dev".to_owned())];
        load_from(Sources::read(dev.into_iter().chain(pairs), None))
    }

    /// Loads a configuration that has exactly one problem and returns its message.
    fn load_error(pairs: &[(&str, &str)]) -> String {
        let problems = load(pairs).unwrap_err();
        assert_eq!(problems.len(), 1, "{problems:?}");
        problems[0].to_string()
    }

    #[test]
    fn empty_configuration_uses_documented_defaults() {
        let LoadedConfig { config, warnings } = load(&[]).unwrap();
        assert_eq!(config.ports, Ports { tcp: 4040, dashboard: 4041 });
        assert_eq!(config.connections.auth_timeout, Duration::from_secs(10));
        assert_eq!(
            (config.connections.per_address_max, config.connections.total_max),
            (Some(1000), Some(10_000))
        );
        assert_eq!(
            (config.connections.frame_bytes_max, config.connections.publish),
            (16 * 1024 * 1024, None)
        );
        assert_eq!(config.storage.segment_bytes, 64 * 1024 * 1024);
        assert!(config.storage.log_dir.is_absolute() && config.storage.log_dir.ends_with("data/log"));
        assert_eq!(config.identity.login_rate, Some(Rate { limit: 1000, window: Duration::from_secs(60) }));
        assert!(config.http.requires_login);
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn flush_interval_applies_only_when_set() {
        let period = |pairs: &[(&str, &str)]| {
            let LoadedConfig { config, warnings } = load(pairs).unwrap();
            (config.storage.flush_interval.map(|interval| interval.period.as_millis()), warnings.len())
        };
        let plain = "GROUP_COMMIT_INTERVAL_MS";
        let replicated = "REPLICATION_GROUP_COMMIT_INTERVAL_MS";
        assert_eq!(period(&[("GROUP_COMMIT_FLUSH_MAX_RECORDS", "10")]), (None, 1));
        assert_eq!(period(&[(plain, "50")]), (Some(50), 0));
        let off = ("REPLICATION_GROUP_COMMIT", "false");
        assert_eq!(period(&[(plain, "2"), ("GROUP_COMMIT", "no")]), (None, 1));
        assert_eq!(period(&[(replicated, "7"), off]), (None, 1));
        assert_eq!(period(&[(plain, "2"), off]), (Some(2), 0), "a standalone node does not replicate");
        assert_eq!(period(&[(plain, "2"), off, ("PEER_ADDRESS", "h")]).0, None);
        assert_eq!(period(&[(plain, "2"), (replicated, "7")]), (Some(7), 1));
        assert_eq!(period(&[(plain, "2"), (replicated, "7"), ("REPLICATION_FACTOR", "1")]), (Some(2), 1));
    }

    #[test]
    fn invalid_value_error_names_setting_value_and_accepted_range() {
        for (name, text, accepted) in [
            ("TCP_PORT", "99999", "a port from 1 to 65535"),
            ("AUTH_TIMEOUT_MS", "10x", "a duration from 1ms to 365d"),
            ("MAX_FRAME_SIZE", "1023", "from 1KiB to 2147483647B"),
            ("CONNECTION_LIMIT_ENABLED", "maybe", "true or false"),
            ("SEGMENT_MAX_BYTES", "0", "a size from 1B"),
            ("RA_MACHINE_VERSION", "x", "an integer from 0"),
            ("RETENTION_ORPHAN_SWEEP", "remove", "one of delete, known, report, off"),
            ("CLUSTER_STRATEGY", "dns", "one of gossip, kubernetes, epmd, empty"),
            ("TLS_VERIFY", "yes", "verify_peer"),
        ] {
            let line = load_error(&[(name, text)]);
            let parts = [&format!("MALACHI_{name}: {text:?} from the environment is not "), accepted];
            assert!(parts.iter().all(|part| line.contains(*part)), "{line}");
        }
    }

    #[test]
    fn all_problems_are_reported_with_secrets_masked() {
        let problems =
            load(&[("TCP_PORT", "x"), ("SEED_NODES", "a@h,a@h"), ("DEFAULT_USERS", "alice:s3cret")]);
        let lines: Vec<String> = problems.unwrap_err().iter().map(ToString::to_string).collect();
        assert_eq!(lines.len(), 3, "{lines:?}");
        assert!(lines.iter().all(|line| !line.contains("s3cret")), "{lines:?}");
        assert!(lines.iter().any(|line| line.contains("MALACHI_DEFAULT_USERS: ***")), "{lines:?}");
    }

    #[test]
    fn ignored_settings_warn_and_unsupported_auth_is_refused() {
        let warnings = load(&[("LOCALE", "pt_BR"), ("GROUP_COMMIT", "true"), ("USER", "me")]);
        let warnings = warnings.unwrap().warnings;
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains("MALACHI_LOCALE"), "{warnings:?}");
        assert!(load_error(&[("OIDC_ALGORITHM", "HS256")]).contains("RS256"));
        assert!(load_error(&[("MTLS_POLICY", "san:ip")]).contains("san:uri"));
    }

    #[test]
    fn values_that_contradict_each_other_are_refused() {
        assert!(load_error(&[("DASHBOARD_PORT", "4040")]).contains("both"));
        assert!(load_error(&[("CONSOLE_PORT", "4041")]).contains("conflicts with MALACHI_DASHBOARD_PORT"));
        assert!(load_error(&[("DASHBOARD_CSP", "a\nb")]).contains("line breaks"));
        assert!(load_error(&[("METRICS_TOKEN", "short")]).contains("at least 16"));
        assert!(load_error(&[("HTTP_TLS_KEYFILE", "key.pem")]).contains("needs MALACHI_HTTP_TLS_CERTFILE"));
        assert!(load_error(&[("LEASE_RENEW_DEADLINE_MS", "15000")]).contains("LEASE_DURATION_MS"));
        assert!(load_error(&[("LEASE_RETRY_PERIOD_MS", "12000")]).contains("LEASE_RENEW_DEADLINE_MS"));
        assert!(load_error(&[("CLUSTER_STRATEGY", "epmd")]).contains("SEED_NODES"));
        let both = load(&[("CLUSTER_STRATEGY", "kubernetes")]).unwrap_err();
        assert_eq!(both.len(), 2, "{both:?}");
    }

    #[test]
    fn nested_data_directories_are_refused() {
        for (log, raft) in
            [("/d/log", "/d/log"), ("/d", "/d/raft"), ("/d/log/x/..", "/d/log/raft"), ("/a/./b", "/a")]
        {
            let line = load_error(&[("LOG_DATA_DIR", log), ("RAFT_DATA_DIR", raft)]);
            assert!(line.contains("contain one another"), "{line}");
        }
        assert!(load(&[("LOG_DATA_DIR", "/d/log"), ("RAFT_DATA_DIR", "/d/log2")]).is_ok());
    }

    #[test]
    fn production_requires_absolute_paths_and_explicit_plaintext() {
        let production = |pairs: &[(&str, &str)]| {
            let mut all = vec![("CONFIG_ENV", "prod")];
            all.extend(pairs);
            load(&all)
        };
        let problems = production(&[]).unwrap_err();
        assert!(problems.iter().any(|problem| problem.to_string().contains("MALACHI_TLS_CERTFILE")));
        assert!(problems.iter().all(|problem| problem.to_string().contains("MALACHI_REQUIRE_TLS=false")));
        let plain = ("REQUIRE_TLS", "false");
        let problems = production(&[plain, ("LOG_DATA_DIR", "data")]).unwrap_err();
        assert!(problems[0].to_string().contains("relative"), "{problems:?}");
        let loaded = production(&[plain, ("RAFT_DATA_DIR", "/d/r")]).unwrap();
        assert!(loaded.warnings.iter().any(|line| line.contains("MALACHI_LOG_DATA_DIR is not set")));
        assert!(loaded.config.identity.defaults.generate_admin);
    }

    #[test]
    fn tls_is_validated_before_startup() {
        let on = ("ENABLE_TLS", "true");
        let lines = |pairs: &[(&str, &str)]| -> Vec<String> {
            load(pairs).unwrap_err().iter().map(ToString::to_string).collect()
        };
        assert_eq!(lines(&[on]).len(), 2, "certificate and key");
        let files = [on, ("TLS_CERTFILE", "none.pem"), ("TLS_KEYFILE", "none.pem")];
        assert!(load_error(&files).contains("none.pem"));
        let with = |pair| [files[0], files[1], files[2], pair];
        assert!(load_error(&with(("TLS_VERSIONS", "tlsv1.4"))).contains("tlsv1.4"));
        assert!(load_error(&with(("TLS_VERSIONS", "tlsv1.1"))).contains("contains no supported version"));
        assert!(load_error(&with(("TLS_VERIFY", "verify_peer"))).contains("TLS_CACERTFILE"));
        assert_eq!(lines(&[("REQUIRE_TLS", "true")]), lines(&[on]));
    }

    #[test]
    fn zero_or_disabled_rate_limit_is_unlimited() {
        let publish = |pairs: &[(&str, &str)]| load(pairs).unwrap().config.connections.publish;
        assert_eq!(publish(&[("PUBLISH_RATE_LIMIT", "0")]), None);
        let limit = ("PUBLISH_RATE_LIMIT", "50");
        assert_eq!(publish(&[limit]), Some(Rate { limit: 50, window: Duration::from_secs(1) }));
        assert_eq!(publish(&[limit, ("RATE_LIMIT_ENABLED", "false")]), None);
    }
}
