//! TLS settings for the client port and the HTTP ports.
//!
//! Client TLS is on by default in production and opt-in elsewhere. Certificate problems that are errors in
//! production are warnings in development, provided the certificate is usable at all.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use super::{Environment, Values};
use crate::tls::{ClientAuth, Listener, Settings, Severity, Tls, Version};

const OBSOLETE_VERSIONS: [&str; 4] = ["tlsv1.1", "tlsv1", "sslv3", "sslv2"];

/// Returns the TLS settings, or `None` for plaintext.
pub(super) fn tls(values: &mut Values, environment: Environment) -> Option<Settings> {
    let production = environment == Environment::Production;
    let required = values.flag("REQUIRE_TLS");
    let enabled = values.flag("ENABLE_TLS");
    if production && enabled && !required {
        values.refuse("ENABLE_TLS", "contradicts MALACHI_REQUIRE_TLS=false, which makes the client port plaintext; remove one of them");
        return None;
    }
    if !required && !enabled {
        return None;
    }
    let versions = versions(values, production);
    let client_auth = client_auth(values);
    let [certificate, key] = ["TLS_CERTFILE", "TLS_KEYFILE"].map(|name| path(values, name));
    for (name, path) in [("TLS_CERTFILE", &certificate), ("TLS_KEYFILE", &key)] {
        if path.is_none() {
            values
                .refuse(name, "is required when TLS is on; set MALACHI_REQUIRE_TLS=false to serve plaintext");
        }
    }
    let settings = Settings {
        listener: Listener::Client,
        certificate: certificate?,
        key: key?,
        client_auth: client_auth?,
        versions: versions?,
    };
    open(values, "TLS_CERTFILE", settings.clone(), production);
    Some(settings)
}

/// Returns the TLS settings of both HTTP ports, or `None` for plain HTTP. `client` has the client port's.
pub(super) fn http_tls(
    values: &mut Values,
    environment: Environment,
    client: Option<&Settings>,
) -> Option<Settings> {
    let production = environment == Environment::Production;
    let [certificate, key] = ["HTTP_TLS_CERTFILE", "HTTP_TLS_KEYFILE"].map(|name| path(values, name));
    match (&certificate, &key) {
        (Some(_), None) => values.refuse("HTTP_TLS_CERTFILE", "needs MALACHI_HTTP_TLS_KEYFILE"),
        (None, Some(_)) => values.refuse("HTTP_TLS_KEYFILE", "needs MALACHI_HTTP_TLS_CERTFILE"),
        (Some(_), Some(_)) | (None, None) => {}
    }
    let has_login = values.flag("MTLS_AUTH") && values.text("TLS_VERIFY") == Some("verify_peer");
    let ca = path(values, "TLS_CACERTFILE").filter(|_| has_login);
    // Never required, because most browsers have no certificate.
    let client_auth = ca.map(|ca| ClientAuth { ca, required: false });
    if certificate.is_none() && values.flag("REQUIRE_TLS") && !values.flag("HTTP_TLS_PROXY") {
        return Some(Settings { listener: Listener::Http, client_auth, ..client?.clone() });
    }
    let settings = Settings {
        listener: Listener::Http,
        certificate: certificate?,
        key: key?,
        client_auth,
        versions: versions(values, production)?,
    };
    open(values, "HTTP_TLS_CERTFILE", settings.clone(), production);
    Some(settings)
}

/// Loads and checks the certificate, and reports its problems under the setting `name`.
pub(super) fn open(
    values: &mut Values,
    name: &str,
    settings: Settings,
    production: bool,
) -> Option<Arc<Tls>> {
    let tls = Tls::open(settings)
        .inspect_err(|error| values.refuse(name, &format!("cannot be used: {error}")))
        .ok()?;
    for (severity, detail) in tls.findings(SystemTime::now()) {
        if production && severity == Severity::Fatal {
            values.refuse(name, &format!("cannot be used: {detail}"));
        } else {
            values.warnings.push(format!("TLS: {detail}"));
        }
    }
    Some(Arc::new(tls))
}

fn versions(values: &mut Values, production: bool) -> Option<Vec<Version>> {
    let mut versions = Vec::new();
    for item in values.list("TLS_VERSIONS").to_vec() {
        match Version::parse(&item) {
            Some(version) => versions.push(version),
            None if OBSOLETE_VERSIONS.contains(&item.to_ascii_lowercase().as_str()) && !production => {
                values.warnings.push(format!("MALACHI_TLS_VERSIONS: {item} is not supported"));
            }
            _ => {
                let problem = format!("contains {item:?}; the supported versions are tlsv1.3 and tlsv1.2");
                values.refuse("TLS_VERSIONS", &problem);
                return None;
            }
        }
    }
    if versions.is_empty() {
        values.refuse("TLS_VERSIONS", "contains no supported version; use tlsv1.3 or tlsv1.2");
        return None;
    }
    Some(versions)
}

/// Returns `None` if the settings are invalid, and `Some(None)` if client certificates are not requested.
#[expect(clippy::option_option, reason = "three cases: invalid, disabled, enabled")]
fn client_auth(values: &mut Values) -> Option<Option<ClientAuth>> {
    let required = values.flag("TLS_FAIL_IF_NO_PEER_CERT");
    if values.text("TLS_VERIFY") != Some("verify_peer") {
        if required {
            values.refuse("TLS_FAIL_IF_NO_PEER_CERT", "needs MALACHI_TLS_VERIFY=verify_peer");
            return None;
        }
        return Some(None);
    }
    let Some(ca) = path(values, "TLS_CACERTFILE") else {
        values.refuse("TLS_VERIFY", "needs MALACHI_TLS_CACERTFILE");
        return None;
    };
    Some(Some(ClientAuth { ca, required }))
}

pub(super) fn path(values: &Values, name: &str) -> Option<PathBuf> {
    values.text(name).filter(|path| !path.is_empty()).map(PathBuf::from)
}
