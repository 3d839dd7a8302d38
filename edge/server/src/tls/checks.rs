//! Startup checks on the TLS files: usability, validity period, key strength and key file permissions.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::public_key::PublicKey;

use super::{Settings, TlsError, files, server_config};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Smaller RSA keys are considered breakable.
const RSA_BITS_MIN: usize = 2048;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    /// Needs attention soon.
    Warn,
    /// Needs attention now.
    Error,
    /// Prevents startup in production.
    Fatal,
}

/// Returns all findings, most severe first, each naming its file. Returns [`TlsError`] if the files cannot be
/// used at all.
pub(crate) fn check(settings: &Settings, now: SystemTime) -> Result<Vec<(Severity, String)>, TlsError> {
    server_config(settings)?;
    let mut findings = Vec::new();
    findings.extend(expiry(&settings.certificate, now));
    findings.extend(weak_key(&settings.certificate));
    findings.extend(readable_key(&settings.key));
    findings.sort_by_key(|(severity, _)| std::cmp::Reverse(*severity));
    Ok(findings)
}

/// Reports a certificate that is not yet valid, has expired, or expires within 30 days.
pub(super) fn expiry(path: &Path, now: SystemTime) -> Option<(Severity, String)> {
    let chain = files::certificates(path).ok()?;
    let (_, certificate) = X509Certificate::from_der(chain.first()?).ok()?;
    let file = path.display();
    let validity = certificate.validity();
    let seconds = i64::try_from(now.duration_since(UNIX_EPOCH).ok()?.as_secs()).ok()?;
    if seconds < validity.not_before.timestamp() {
        return Some((Severity::Fatal, format!("{file}: the certificate is not valid yet")));
    }
    let remaining = validity.not_after.timestamp() - seconds;
    if remaining < 0 {
        return Some((Severity::Fatal, format!("{file}: the certificate has expired")));
    }
    let remaining = Duration::from_secs(remaining.unsigned_abs());
    let days = remaining.as_secs() / DAY.as_secs();
    let detail = format!("{file}: the certificate expires in {days} days");
    if remaining <= 7 * DAY {
        Some((Severity::Error, detail))
    } else if remaining <= 30 * DAY {
        Some((Severity::Warn, detail))
    } else {
        None
    }
}

fn weak_key(path: &Path) -> Option<(Severity, String)> {
    let chain = files::certificates(path).ok()?;
    let (_, certificate) = X509Certificate::from_der(chain.first()?).ok()?;
    let PublicKey::RSA(key) = certificate.public_key().parsed().ok()? else { return None };
    let bits = key.key_size();
    let detail =
        format!("{}: the RSA key has {bits} bits; at least {RSA_BITS_MIN} are required", path.display());
    (bits < RSA_BITS_MIN).then_some((Severity::Fatal, detail))
}

fn readable_key(path: &Path) -> Option<(Severity, String)> {
    let mode = std::fs::metadata(path).ok()?.permissions().mode() & 0o777;
    let detail =
        format!("{}: the key is accessible to other users (mode {mode:o}); use mode 600", path.display());
    (mode & 0o077 != 0).then_some((Severity::Warn, detail))
}
