//! TLS on the client port and the HTTP ports.
//!
//! Certificates are loaded at startup and reloaded on SIGHUP. Established connections keep their
//! configuration. The `checks` module validates the files before startup.

mod checks;
pub(crate) mod files;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use rustls::version::{TLS12, TLS13};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

pub(crate) use checks::{Severity, check};
use files::CertifiedKey;

/// Time allowed from accept to the end of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(5000);
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// TLS settings of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    /// Client certificate verification; `None` requests no certificate.
    pub(crate) client_auth: Option<ClientAuth>,
    pub(crate) versions: Vec<Version>,
}

/// The CA bundle for client certificates, and whether a certificate is required.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientAuth {
    pub(crate) ca: PathBuf,
    pub(crate) required: bool,
}

/// A supported TLS protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    Tls12,
    Tls13,
}

/// A TLS file cannot be used. The message names the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TlsError(pub(crate) String);

/// A TLS acceptor with reloadable certificates.
#[derive(Debug)]
pub(crate) struct Tls {
    settings: Settings,
    current: RwLock<Arc<ServerConfig>>,
}

impl Tls {
    /// Loads the certificate, key and CA bundle.
    ///
    /// # Errors
    /// Fails if a file is unreadable or malformed, or if the key does not match the certificate.
    pub(crate) fn open(settings: Settings) -> Result<Self, TlsError> {
        let config = server_config(&settings)?;
        Ok(Self { settings, current: RwLock::new(Arc::new(config)) })
    }

    /// Reloads the files for new connections. On failure, the current configuration stays.
    pub(crate) fn reload(&self) -> Result<(), TlsError> {
        let config = Arc::new(server_config(&self.settings)?);
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = config;
        Ok(())
    }

    /// Runs the server handshake with a timeout.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let config = self.current.read().unwrap_or_else(PoisonError::into_inner).clone();
        timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(config).accept(stream)).await?
    }

    /// Reloads on SIGHUP, and checks daily for an expiring certificate.
    pub(crate) async fn watch(&self, mut hangup: tokio::signal::unix::Signal) {
        let mut expiry_timer = tokio::time::interval(EXPIRY_CHECK_INTERVAL);
        loop {
            tokio::select! {
                received = hangup.recv() => {
                    if received.is_none() {
                        return;
                    }
                    match self.reload() {
                        Ok(()) => tracing::info!("certificates reloaded"),
                        Err(error) => tracing::error!(reason = %error, "failed to reload certificates"),
                    }
                    self.log_expiry();
                }
                _ = expiry_timer.tick() => self.log_expiry(),
            }
        }
    }

    fn log_expiry(&self) {
        match checks::expiry(&self.settings.certificate, SystemTime::now()) {
            None => {}
            Some((Severity::Warn, detail)) => tracing::warn!(detail, "certificate expires soon"),
            Some((Severity::Error | Severity::Fatal, detail)) => {
                tracing::error!(detail, "certificate is about to expire or is not valid")
            }
        }
    }
}

fn server_config(settings: &Settings) -> Result<ServerConfig, TlsError> {
    let CertifiedKey { chain, key } = CertifiedKey::read(&settings.certificate, &settings.key)?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let versions = settings.versions.iter().map(|version| match version {
        Version::Tls12 => &TLS12,
        Version::Tls13 => &TLS13,
    });
    let versions: Vec<_> = versions.collect();
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions)
        .map_err(|error| TlsError(format!("TLS versions: {error}")))?;
    let builder = match &settings.client_auth {
        None => builder.with_no_client_auth(),
        Some(client_auth) => {
            let roots = Arc::new(files::roots(&client_auth.ca)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
            let verifier = if client_auth.required { verifier } else { verifier.allow_unauthenticated() };
            let verifier = verifier.build().map_err(|error| file_error(&client_auth.ca, &error))?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    let mut config =
        builder.with_single_cert(chain, key).map_err(|error| file_error(&settings.certificate, &error))?;
    // Prefer the server's cipher suite order.
    config.ignore_client_order = true;
    Ok(config)
}

fn file_error(path: &Path, reason: &dyn std::fmt::Display) -> TlsError {
    TlsError(format!("{}: {reason}", path.display()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
