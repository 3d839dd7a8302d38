//! Warns about valid settings that have no effect, given the rest of the configuration.
//!
//! `drift` does the same for settings that the cluster's stored state overrides.

use super::setting::{Effect, Value};
use super::{Config, Values, list};

const PASSWORDS: [&str; 4] = ["ADMIN_PASS", "PRODUCER_PASS", "CONSUMER_PASS", "APP_PASS"];

pub(super) fn report(values: &mut Values, config: &Config) {
    for setting in list::all() {
        if !values.is_set(setting.name) {
            continue;
        }
        match (setting.effect, setting.needs) {
            (Effect::Ignored, _) => values.warn(setting.name, &format!("has no effect. {}", setting.doc)),
            (Effect::Active, Some(needed)) => {
                let state = match &values.get(needed).value {
                    Value::Flag(false) => "false",
                    Value::Number(0) => "0",
                    Value::Unset => "not set",
                    Value::List(items) if items.is_empty() => "empty",
                    _ => continue,
                };
                warn(values, &[setting.name], &format!("MALACHI_{needed} is {state}"));
            }
            (Effect::Active, None) => {}
        }
    }
    report_tls(values, config);
    report_loopback(values, config);
    if !values.flag("OIDC_AUTH") && values.text("OIDC_CLIENT_ID").is_none() {
        let names = [
            "OIDC_ISSUER",
            "OIDC_ALGORITHM",
            "OIDC_IDENTITY_CLAIM",
            "OIDC_CACERTFILE",
            "OIDC_REFRESH_INTERVAL_MS",
        ];
        warn(values, &names, "MALACHI_OIDC_AUTH is false and MALACHI_OIDC_CLIENT_ID is not set");
    }
    if !config.cluster.peering_enabled {
        warn(values, &["PEER_BIND_ADDRESS"], "a standalone node opens no peer port");
    }
    if config.storage.flush_interval.is_none() {
        warn(values, &["GROUP_COMMIT_FLUSH_MAX_RECORDS"], "no group commit interval applies");
    }
    if values.text("RETENTION_ORPHAN_SWEEP") == Some("off") {
        let names = list::all().map(|setting| setting.name);
        let names =
            names.filter(|name| name.strip_prefix("RETENTION_ORPHAN_").is_some_and(|rest| rest != "SWEEP"));
        warn(values, &names.collect::<Vec<_>>(), "MALACHI_RETENTION_ORPHAN_SWEEP is off");
    }
    if values.flag("DISABLE_DEFAULT_USERS") {
        warn(values, &[&PASSWORDS[..], &["DEFAULT_USERS"]].concat(), "MALACHI_DISABLE_DEFAULT_USERS is true");
    } else if values.is_set("DEFAULT_USERS") {
        warn(values, &PASSWORDS, "MALACHI_DEFAULT_USERS replaces the standard users");
    }
    if values.optional_number("MIN_DOMAINS") > Some(values.number("REPLICATION_FACTOR")) {
        values.warn("MIN_DOMAINS", "cannot be met, because it exceeds MALACHI_REPLICATION_FACTOR");
    }
}

/// Development mode listens on `127.0.0.1` by default, where other hosts cannot reach the node.
fn report_loopback(values: &mut Values, config: &Config) {
    if config.bind.client.is_none() || values.is_set("BIND_ADDRESS") || values.is_set("PEER_BIND_ADDRESS") {
        return;
    }
    let is_remote = |address: &str| {
        let host = address.rsplit('@').next().and_then(|address| address.split(':').next());
        !matches!(host, Some("127.0.0.1" | "localhost"))
    };
    let problem = "names a host other than 127.0.0.1, the only address that development mode listens on; \
                   set MALACHI_BIND_ADDRESS";
    if values.text("PEER_ADDRESS").is_some_and(is_remote) {
        values.warn("PEER_ADDRESS", problem);
    } else if !values.is_set("PEER_ADDRESS") && values.list("SEED_NODES").iter().any(|seed| is_remote(seed)) {
        values.warn("SEED_NODES", problem);
    }
}

fn report_tls(values: &mut Values, config: &Config) {
    if values.is_set("ENABLE_TLS") && !values.flag("ENABLE_TLS") && config.tls.is_some() {
        values.warn("ENABLE_TLS", "has no effect, because MALACHI_REQUIRE_TLS is true");
    }
    if config.tls.is_none() {
        let names = ["TLS_CERTFILE", "TLS_KEYFILE", "TLS_FAIL_IF_NO_PEER_CERT"];
        warn(values, &names, "the client port is plaintext");
    }
    if config.tls.is_none() && config.http.tls.is_none() {
        warn(values, &["TLS_VERSIONS", "TLS_VERIFY", "TLS_CACERTFILE"], "TLS is off");
    } else if values.text("TLS_VERIFY") != Some("verify_peer") {
        warn(values, &["TLS_CACERTFILE"], "MALACHI_TLS_VERIFY is not verify_peer");
    }
    if config.http.tls.is_some() {
        warn(values, &["HTTP_TLS_PROXY"], "MALACHI_HTTP_TLS_CERTFILE is set");
    }
    if config.http.hsts.is_none() {
        warn(values, &["HSTS_MAX_AGE", "HSTS_INCLUDE_SUBDOMAINS"], "HSTS or TLS is off");
    }
}

/// Skips settings that only restate their default, as generated configurations often do.
fn warn(values: &mut Values, names: &[&str], cause: &str) {
    for name in names {
        let resolved = values.get(name);
        if values.is_set(name) && resolved.value != resolved.setting.default_value() {
            values.warn(name, &format!("has no effect, because {cause}"));
        }
    }
}
