//! The checks that follow from a node's configuration.

use std::collections::BTreeMap;
use std::str::FromStr;

use broker::OverriddenSetting;
use broker::api::kafka::Anonymous;
use types::settings::of_variable;
use views::checkup::Status::{Fail, Warn};
use views::checkup::{Check, Finding};
use views::setting::Setting;

use crate::config::{Config, kafka, report};

/// Prefixes of the settings that should be equal on all nodes, although each node uses its own value.
const COMPARED: [&str; 2] = ["MAX_FRAME_SIZE", "SEGMENT_MAX_"];
/// A live quota withdraws this finding.
pub(super) const NO_QUOTA: &str = "producers have no default quota";
/// The default limit in a container of 512 MiB.
const MEMORY_MIB_MIN: usize = 384;

/// The values that a node uses, by variable.
type Shared = BTreeMap<String, Option<String>>;

pub(super) fn shared(configured: &[Setting], overridden: &[OverriddenSetting]) -> Shared {
    let is_shared = |setting: &Setting| {
        let name = setting.name.trim_start_matches("MALACHI_");
        of_variable(name).is_some() || COMPARED.iter().any(|prefix| name.starts_with(prefix))
    };
    let settings = report::effective(configured, overridden).into_iter().filter(is_shared);
    settings.map(|setting| (setting.name, setting.value)).collect()
}

pub(super) fn check(config: &Config, descriptors: u64) -> Vec<Finding> {
    [mode(config), tls(config), anonymous(config), limits(config, descriptors)].concat()
}

/// The checks of values that can change while the node runs.
pub(super) fn check_shared(
    shared: &Shared,
    overridden: &[OverriddenSetting],
    requires_login: bool,
) -> Vec<Finding> {
    let differences = overridden.iter().filter(|setting| !(setting.is_live && setting.has_default));
    let differences = differences.flat_map(|setting| {
        let OverriddenSetting { name, variable, configured, effective, .. } = setting;
        let [own, used] = [configured, effective].map(|text| if text.is_empty() { "unset" } else { &**text });
        if setting.is_live {
            let detail = format!("MALACHI_{variable} is {own}, but a live value applies: {used}");
            let fix = format!("remove the variable, or run `malachi config unset {name}`");
            return Check::single("settings", Warn, detail, &fix);
        }
        let detail = format!("MALACHI_{variable} is {own}, but the cluster's value applies: {used}");
        Check::single("settings", Fail, detail, "start every node with the same value")
    });
    [acls(shared, requires_login), replication(shared), differences.collect()].concat()
}

fn value<T: FromStr + Default>(shared: &Shared, name: &str) -> T {
    shared.get(&format!("MALACHI_{name}")).and_then(|text| text.as_ref()?.parse().ok()).unwrap_or_default()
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
    } else {
        for port in config.kafka.ports.iter().filter(|port| !port.security.uses_tls) {
            let fix =
                format!("move its clients to TLS, then unset MALACHI_{}", kafka::tls_setting(port.listener));
            check.add(Fail, format!("MALACHI_{} is plaintext", port.setting), fix);
        }
    }
    if config.cluster.peering_enabled && config.peer_tls.is_none() {
        let fix = "set MALACHI_PEER_TLS_CERTFILE, _KEYFILE and _CACERTFILE, and unset MALACHI_PEER_TLS";
        check.add(Fail, "traffic between nodes is plaintext", fix);
    }
    let is_local = config.bind.dashboard.is_some_and(|ip| ip.is_loopback());
    if config.http.tls.is_none() && !config.http.has_tls_proxy && !is_local {
        let fix = "set MALACHI_HTTP_TLS_CERTFILE and _KEYFILE, or MALACHI_HTTP_TLS_PROXY=true if only a TLS proxy \
                   can reach them";
        check.add(Warn, "the HTTP ports take passwords in plaintext", fix);
    }
    check.or_pass("every port that other hosts can reach uses TLS")
}

/// Has no finding on a node where every client logs in.
fn anonymous(config: &Config) -> Vec<Finding> {
    // The check of the mode has failed if they are another user.
    if config.kafka.node.anonymous != Anonymous::Principal {
        return Vec::new();
    }
    let mut check = Check::new("logins");
    for port in config.kafka.ports.iter().filter(|port| port.security.admits_anonymous) {
        let detail = format!(
            "anybody who reaches MALACHI_{} may do what ACLs allow User:ANONYMOUS or User:*",
            port.setting
        );
        let fix = format!(
            "keep it behind a firewall, and review `malachi acl list ANONYMOUS`; once its clients log in, unset \
             MALACHI_{}",
            kafka::anonymous_setting(port.listener)
        );
        check.add(Warn, detail, fix);
    }
    check.or_pass("every client logs in")
}

fn acls(shared: &Shared, requires_login: bool) -> Vec<Finding> {
    let mut check = Check::new("acls");
    if !value::<bool>(shared, "ACL_STRICT") {
        let fix = "give access with `malachi acl grant`, then set MALACHI_ACL_STRICT=true";
        check.add(Fail, "the produce and consume permissions cover every topic", fix);
    }
    if !value::<bool>(shared, "GROUP_ACL_STRICT") {
        let fix = "grant each group with `malachi acl grant`, then set MALACHI_GROUP_ACL_STRICT=true";
        check.add(Warn, "a topic's consumers can move any group that no grant reserves", fix);
    }
    if !requires_login {
        let fix = "unset MALACHI_DASHBOARD_AUTH_ENABLED, and scrape with MALACHI_METRICS_TOKEN";
        check.add(Warn, "metrics and topic names need no login", fix);
    }
    check.or_pass("topics and groups need a grant")
}

fn replication(shared: &Shared) -> Vec<Finding> {
    let mut check = Check::new("replication");
    let factors =
        ["REPLICATION_FACTOR", "VNODE_REPLICATION_FACTOR"].map(|name| (name, value::<usize>(shared, name)));
    let [(_, records), (_, metadata)] = factors;
    for (name, factor) in factors {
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
    let memory_mib = config.memory.0 >> 20;
    let available_mib = crate::budget::cgroup::available_bytes() >> 20;
    if memory_mib > available_mib {
        let detail = format!(
            "the memory limit is {}, but only {} exist",
            mebibytes(memory_mib),
            mebibytes(available_mib)
        );
        check.add(Fail, detail, "lower MALACHI_MEMORY_LIMIT, or give the process more memory");
    } else if memory_mib < MEMORY_MIB_MIN {
        let fix = format!(
            "give the process 512 MiB or more, with MALACHI_MEMORY_LIMIT at least {MEMORY_MIB_MIN}MiB"
        );
        check.add(Warn, format!("the memory limit is only {}", mebibytes(memory_mib)), fix);
    }
    if config.produce_rates.default == 0 && config.connections.publish.is_none() {
        check.add(Warn, NO_QUOTA, "run `malachi quota set --default-user producer_byte_rate=RATE`");
    }
    check.or_pass(format!(
        "{}, {connections} connections, {descriptors} file descriptors",
        mebibytes(memory_mib)
    ))
}

fn mebibytes(count: usize) -> String {
    types::readable::size((count as u64).saturating_mul(1 << 20))
}
