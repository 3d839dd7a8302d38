//! The checks that follow from a node's configuration.

use std::collections::BTreeMap;

use views::checkup::Status::{Fail, Warn};
use views::checkup::{Check, Finding};

use crate::config::Config;

/// Prefixes of the settings for which a difference makes the behaviour depend on which node leads or answers.
const SHARED: [&str; 13] = [
    "ACL_STRICT",
    "GROUP_ACL_STRICT",
    "MAX_FRAME_SIZE",
    "MIN_DOMAINS",
    "NODE_DOMAINS",
    "PLACEMENT_POLICY",
    "REPLICATION_FACTOR",
    "RETENTION_MAX_",
    "SEGMENT_BALANCE",
    "SEGMENT_MAX_",
    "SPREAD_BY",
    "STOP_AT_DATA_LOSS",
    "VNODE_",
];
/// The default limit in a container of 512 MiB.
const MEMORY_MIB_MIN: usize = 384;

pub(super) fn shared(config: &Config) -> BTreeMap<String, Option<String>> {
    let is_shared =
        |name: &str| SHARED.iter().any(|prefix| name.trim_start_matches("MALACHI_").starts_with(prefix));
    let settings = config.settings.iter().filter(|setting| is_shared(&setting.name));
    settings.map(|setting| (setting.name.clone(), setting.value.clone())).collect()
}

pub(super) fn check(config: &Config, descriptors: u64) -> Vec<Finding> {
    [mode(config), tls(config), acls(config), replication(config), limits(config, descriptors)].concat()
}

fn mode(config: &Config) -> Vec<Finding> {
    let mut check = Check::new("mode");
    if config.identity.is_development {
        check.add(Fail, "development mode, which accepts weak passwords", "set MALACHI_CONFIG_ENV=prod");
    }
    if config.audit.stream.is_none() && config.audit.file.is_none() {
        check.add(Warn, "the audit log is off", "unset MALACHI_AUDIT_LOG_OUTPUT");
    }
    check.or_pass("production mode, with an audit log")
}

fn tls(config: &Config) -> Vec<Finding> {
    let mut check = Check::new("tls");
    if config.tls.is_none() {
        let fix =
            "set MALACHI_TLS_CERTFILE, MALACHI_TLS_KEYFILE and MALACHI_REQUIRE_TLS=true; see `malachi cert`";
        check.add(Fail, "the client port is plaintext", fix);
    }
    if config.cluster.peering_enabled && config.peer_tls.is_none() {
        let fix = "set MALACHI_PEER_TLS_CERTFILE, _KEYFILE and _CACERTFILE, and unset MALACHI_PEER_TLS";
        check.add(Fail, "traffic between nodes is plaintext", fix);
    }
    if config.http.tls.is_none() && !config.bind.dashboard.is_some_and(|ip| ip.is_loopback()) {
        let fix = "set MALACHI_HTTP_TLS_CERTFILE and _KEYFILE, unless only a TLS proxy can reach them";
        check.add(Warn, "the HTTP ports take passwords in plaintext", fix);
    }
    check.or_pass("every port that other hosts can reach uses TLS")
}

fn acls(config: &Config) -> Vec<Finding> {
    let mut check = Check::new("acls");
    if !config.identity.acl_strict {
        let fix = "give access with `malachi acl grant`, then set MALACHI_ACL_STRICT=true";
        check.add(Fail, "the produce and consume permissions cover every topic", fix);
    }
    if !config.identity.group_acl_strict {
        let fix = "grant each group with `malachi acl grant`, then set MALACHI_GROUP_ACL_STRICT=true";
        check.add(Warn, "a topic's consumers can move any group that no grant reserves", fix);
    }
    if !config.http.requires_login {
        let fix = "unset MALACHI_DASHBOARD_AUTH_ENABLED, and scrape with MALACHI_METRICS_TOKEN";
        check.add(Warn, "metrics and topic names need no login", fix);
    }
    check.or_pass("topics and groups need a grant")
}

fn replication(config: &Config) -> Vec<Finding> {
    let mut check = Check::new("replication");
    let (records, metadata) = (config.cluster.segment_replicas, config.cluster.vnode_replicas);
    for (name, factor) in [("REPLICATION_FACTOR", records), ("VNODE_REPLICATION_FACTOR", metadata)] {
        if factor < 3 {
            let detail = format!("with a factor of {factor}, one failure leaves no majority");
            check.add(Fail, detail, format!("set MALACHI_{name}=3"));
        }
    }
    check.or_pass(format!("configured for {records} replicas of records and {metadata} of metadata"))
}

fn limits(config: &Config, descriptors: u64) -> Vec<Finding> {
    let mut check = Check::new("limits");
    if config.connections.total_max.is_none() {
        check.add(Fail, "the connection limits are off", "unset MALACHI_CONNECTION_LIMIT_ENABLED");
    }
    if config.identity.login_rate.is_none() {
        check.add(Fail, "failed logins are not rate limited", "unset MALACHI_RATE_LIMIT_ENABLED");
    }
    let connections = config.connections.total_max.unwrap_or(config.memory.connections());
    let allowed = crate::fd_limit::SHARES.clients.connections_max(None);
    if allowed < connections {
        let detail =
            format!("{descriptors} file descriptors allow only {allowed} of {connections} connections");
        check.add(
            Warn,
            detail,
            "raise the hard limit (LimitNOFILE, --ulimit nofile), or lower MALACHI_MAX_TOTAL_CONN",
        );
    }
    let (memory_mib, available_mib) = (config.memory.0 >> 20, crate::budget::cgroup::available_bytes() >> 20);
    if memory_mib > available_mib {
        let detail = format!("the memory limit is {memory_mib} MiB, but only {available_mib} MiB exist");
        check.add(Fail, detail, "lower MALACHI_MEMORY_LIMIT, or give the process more memory");
    } else if memory_mib < MEMORY_MIB_MIN {
        let fix = format!(
            "give the process 512 MiB or more, with MALACHI_MEMORY_LIMIT at least {MEMORY_MIB_MIN}MiB"
        );
        check.add(Warn, format!("the memory limit is only {memory_mib} MiB"), fix);
    }
    if config.produce_rates.default == 0 && config.connections.publish.is_none() {
        check.add(Warn, "producers have no default quota", "set MALACHI_PRODUCE_BYTE_RATE");
    }
    check.or_pass(format!("{memory_mib} MiB, {connections} connections, {descriptors} file descriptors"))
}
