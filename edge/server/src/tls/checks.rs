//! Checks a certificate that loads, at startup and before each reload: dates, key file mode and peer use.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::client::verify_server_name;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use types::certificate;
use types::collections::SharedSort;

use super::{Listener, Loaded, Settings};

const DAY_SECONDS: i64 = 24 * 3600;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    /// Needs attention soon.
    Warn,
    /// Needs attention now.
    Error,
    /// Prevents a reload, and startup in production.
    Fatal,
}

/// Returns all findings, most severe first, each naming its file.
pub(super) fn findings(settings: &Settings, loaded: &Loaded, now: SystemTime) -> Vec<(Severity, String)> {
    let mut findings = Vec::from_iter(expiry(loaded, now));
    if let Listener::Peer { host } = &settings.listener
        && !matches!(findings.first(), Some((Severity::Fatal, _)))
        && let Err(problem) = check_as_peer(loaded, host, now)
    {
        findings.push((Severity::Fatal, loaded.files.certificate.error(problem).0));
    }
    if !matches!(settings.listener, Listener::Peer { .. }) {
        findings.extend(unverifiable(loaded));
    }
    findings.extend(readable_key(&settings.key));
    findings.shared_sort_by_key(|(severity, _)| std::cmp::Reverse(*severity));
    findings
}

/// Reports a chain that is not yet valid, has expired, or expires within 30 days.
pub(super) fn expiry(loaded: &Loaded, now: SystemTime) -> Option<(Severity, String)> {
    let now = i64::try_from(unix_time(now).as_secs()).unwrap_or(i64::MAX);
    let days = loaded.not_after.saturating_sub(now).div_euclid(DAY_SECONDS);
    let (severity, problem) = match days {
        _ if now < loaded.not_before => (Severity::Fatal, "is not valid yet".to_owned()),
        ..0 => (Severity::Fatal, "has expired".to_owned()),
        0..7 => (Severity::Error, format!("expires in {days} days")),
        7..30 => (Severity::Warn, format!("expires in {days} days")),
        30.. => return None,
    };
    Some((severity, loaded.files.certificate.error(format!("the certificate {problem}")).0))
}

/// Reports a certificate that serves Kafka's clients, but not our own.
fn unverifiable(loaded: &Loaded) -> Option<(Severity, String)> {
    let error = ParsedCertificate::try_from(&loaded.chain[0]).err()?;
    let problem = format!("Malachi's own clients cannot connect: {}", certificate::explain(&error));
    Some((Severity::Warn, loaded.files.certificate.error(problem).0))
}

/// Verifies this node's certificate as the other nodes will, given that they have the same CA bundle.
fn check_as_peer(loaded: &Loaded, host: &str, now: SystemTime) -> Result<(), String> {
    loaded.verify_node(&loaded.chain, unix_time(now)).map_err(|error| {
        let general = "a node needs a certificate from the peer CA for both serverAuth and clientAuth";
        certificate::advice(&error).map_or_else(|| format!("{general}: {error}"), str::to_owned)
    })?;
    ServerName::try_from(host).map_err(|error| format!("peer address {host}: {error}"))?;
    if !covers(loaded, host) {
        return Err(format!("the certificate does not cover {host}, the host of MALACHI_PEER_ADDRESS"));
    }
    Ok(())
}

pub(super) fn covers(loaded: &Loaded, host: &str) -> bool {
    let Ok(name) = ServerName::try_from(host) else { return false };
    ParsedCertificate::try_from(&loaded.chain[0]).and_then(|leaf| verify_server_name(&leaf, &name)).is_ok()
}

fn unix_time(time: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

fn readable_key(path: &Path) -> Option<(Severity, String)> {
    let mode = std::fs::metadata(path).ok()?.permissions().mode() & 0o777;
    let detail =
        format!("{}: the key is accessible to other users (mode {mode:o}); use mode 600", path.display());
    (mode & 0o077 != 0).then_some((Severity::Warn, detail))
}
