//! Builds [`ExternalLogin`] from the `MTLS_*` and `OIDC_*` settings.
//!
//! A missing issuer or key does not stop the start: it refuses every token, and passwords keep working.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use axum::http::Uri;
use hyper_rustls::ConfigBuilderExt;
use jsonwebtoken::Algorithm;
use rustls::{ClientConfig, RootCertStore};
use wire::Reason;

use super::certificate::{NameField, Naming, Policy};
use super::jwt::{KeySource, TokenVerifier};
use super::key::Key;
use super::provider::{Location, Provider};
use super::subject::Rules;
use super::{ExternalLogin, SignOn};
use crate::config::{Environment, Values};
use crate::tls::files;

/// A setting and what is wrong with it.
pub(super) type Problem = (&'static str, String);

impl ExternalLogin {
    /// Reads the key and CA files, but does not contact the provider.
    pub(crate) fn configure(values: &mut Values, environment: Environment) -> Self {
        let algorithms = algorithms(values);
        if values.text("OIDC_PUBLIC_KEY_FILE").and(values.text("OIDC_JWKS_URL")).is_some() {
            values.refuse("OIDC_JWKS_URL", "conflicts with MALACHI_OIDC_PUBLIC_KEY_FILE");
        }
        let sign_on =
            SignOn::configure(values, environment, &algorithms).unwrap_or_else(|(name, problem)| {
                values.refuse(name, &problem);
                None
            });
        let (tokens, token_problem) =
            match values.flag("OIDC_AUTH").then(|| verifier(values, environment, algorithms)) {
                None => (Err(Reason::OidcAuthDisabled), None),
                Some(Ok(verifier)) => (Ok(Arc::new(verifier)), None),
                Some(Err((name, problem))) => {
                    values.warn(name, &format!("{problem}; every token login will fail"));
                    (Err(Reason::OidcMisconfigured), Some(format!("MALACHI_{name} {problem}")))
                }
            };
        Self {
            certificates: naming(values).map(Arc::new),
            tokens,
            token_problem,
            sign_on: sign_on.map(Arc::new),
        }
    }
}

fn naming(values: &mut Values) -> Result<Naming, Reason> {
    const RULES: &str = "MTLS_PRINCIPAL_MAPPING_RULES";
    if !values.flag("MTLS_AUTH") {
        return Err(Reason::MtlsAuthDisabled);
    }
    if values.text("TLS_VERIFY") != Some("verify_peer") {
        values.warn("MTLS_AUTH", "has no effect without MALACHI_TLS_VERIFY=verify_peer");
        return Err(Reason::MtlsAuthUnavailable);
    }
    let policy = match values.text("MTLS_POLICY") {
        _ if !values.is_set("MTLS_POLICY") && !values.is_set(RULES) => Policy::Default,
        Some("by_port") => Policy::ByPort,
        Some("cn") => Policy::Field(NameField::CommonName),
        Some("san:uri") => Policy::Field(NameField::Uri),
        Some("san:dns") => Policy::Field(NameField::Dns),
        Some("san:email") => Policy::Field(NameField::Email),
        _ => Policy::Field(NameField::Subject),
    };
    if values.is_set(RULES) && policy != Policy::Field(NameField::Subject) {
        values.refuse(RULES, "needs MALACHI_MTLS_POLICY=subject");
    }
    let rules = match Rules::parse(values.text(RULES).unwrap_or("DEFAULT")) {
        Ok(rules) => rules,
        Err(problem) => {
            values.refuse(RULES, &problem);
            Rules::NONE
        }
    };
    Ok(Naming { policy, rules, local_users: values.list("MTLS_LOCAL_USERS").to_vec() })
}

fn algorithms(values: &mut Values) -> Vec<Algorithm> {
    let parse = |name: &String| match name.to_ascii_uppercase().as_str() {
        "RS256" => Some(Algorithm::RS256),
        "ES256" => Some(Algorithm::ES256),
        _ => None,
    };
    let algorithms =
        values.list("OIDC_ALGORITHM").iter().map(parse).collect::<Option<Vec<_>>>().unwrap_or_default();
    if algorithms.is_empty() {
        values.refuse("OIDC_ALGORITHM", "must be RS256, ES256 or both");
    }
    algorithms
}

fn verifier(
    values: &Values,
    environment: Environment,
    algorithms: Vec<Algorithm>,
) -> Result<TokenVerifier, Problem> {
    let required = |name| values.text(name).map(str::to_owned).ok_or((name, "is required".to_owned()));
    let issuer = required("OIDC_ISSUER")?;
    let audience = required("OIDC_AUDIENCE")?;
    let keys = match values.text("OIDC_PUBLIC_KEY_FILE") {
        Some(path) => {
            KeySource::File(key_file(path, &algorithms).map_err(|problem| ("OIDC_PUBLIC_KEY_FILE", problem))?)
        }
        None => KeySource::Provider(Arc::new(provider(
            values,
            environment,
            &issuer,
            values.text("OIDC_JWKS_URL"),
        )?)),
    };
    Ok(TokenVerifier { keys, algorithms, issuer, audience, identity_claim: required("OIDC_IDENTITY_CLAIM")? })
}

fn key_file(path: &str, algorithms: &[Algorithm]) -> Result<Key, String> {
    let text = files::read(Path::new(path)).map_err(|error| format!("cannot be read: {error}"))?;
    let key =
        Key::from_pem(&text).ok_or("is not a PEM public key of type P-256, or RSA with 2048 to 8192 bits")?;
    if !algorithms.contains(&key.algorithm) {
        return Err(format!("needs MALACHI_OIDC_ALGORITHM={:?}", key.algorithm));
    }
    Ok(key)
}

pub(super) fn provider(
    values: &Values,
    environment: Environment,
    issuer: &str,
    key_set: Option<&str>,
) -> Result<Provider, Problem> {
    let (name, url, location) = match key_set {
        Some(url) => ("OIDC_JWKS_URL", url, Location::KeySet(url.to_owned())),
        None => ("OIDC_ISSUER", issuer, Location::Issuer(issuer.to_owned())),
    };
    if !is_safe_url(url, environment) {
        return Err((name, "must be an https URL, because the keys are fetched from it".to_owned()));
    }
    let tls = ClientConfig::builder_with_provider(crate::tls::crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions");
    let tls = match values.text("OIDC_CACERTFILE") {
        Some(path) => files::roots(Path::new(path))
            .map(|roots| tls.with_root_certificates(roots))
            .map_err(|error| format!("cannot be used: {error}")),
        None => match tls.clone().with_native_roots() {
            Err(_) if url.starts_with("http:") => Ok(tls.with_root_certificates(RootCertStore::empty())),
            result => result.map_err(|_| "is required, because the system has no CA certificates".to_owned()),
        },
    };
    let tls = tls.map_err(|problem| ("OIDC_CACERTFILE", problem))?.with_no_client_auth();
    Ok(Provider::new(location, tls, values.millis("OIDC_REFRESH_INTERVAL_MS")))
}

/// Anyone who can change the keys in transit can log in as anybody, so production needs TLS or loopback.
pub(super) fn is_safe_url(url: &str, environment: Environment) -> bool {
    let Ok(url) = url.parse::<Uri>() else { return false };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match url.scheme_str() {
        Some("https") => true,
        Some("http") => is_loopback || environment != Environment::Production,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn production_fetches_keys_only_over_tls_or_loopback() {
        let loopback = ["localhost:80", "127.0.0.1", "[::1]:80/"];
        for host in loopback.into_iter().chain(["idp.test/realm", "localhost@idp.test", "127.0.0.1.test"]) {
            let plain = format!("http://{host}");
            let tls = format!("https://{host}");
            assert_eq!(is_safe_url(&plain, Environment::Production), loopback.contains(&host), "{host}");
            assert!(is_safe_url(&plain, Environment::Development), "{host}");
            assert!(is_safe_url(&tls, Environment::Production), "{host}");
            assert!(!is_safe_url(host, Environment::Development), "{host}");
        }
    }
}
