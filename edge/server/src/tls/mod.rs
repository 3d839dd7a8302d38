//! Certificates for every listener: the client port, the HTTP ports and the peer port.
//!
//! `reload` replaces them at runtime, but only with files that pass the startup `checks` of production.
//! Established connections keep their configuration.

mod checks;
pub(crate) mod files;
mod loaded;
mod reload;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant, SystemTime};

use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

pub(crate) use checks::Severity;
use files::Files;
use loaded::Loaded;
pub use reload::survive_sighup;
pub(crate) use reload::watch;

/// Time allowed from accept to the end of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(5000);
/// Anybody can fail a handshake, so a listener warns of it at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// TLS settings of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub(crate) listener: Listener,
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Client certificate verification; `None` requests no certificate.
    pub(crate) client_auth: Option<ClientAuth>,
    pub(crate) versions: Vec<Version>,
}

impl Settings {
    /// Mutual TLS 1.3 for a node that other nodes reach at `host`.
    pub(crate) fn for_peers(host: &str, certificate: PathBuf, key: PathBuf, ca: PathBuf) -> Self {
        let listener = Listener::Peer { host: host.to_owned() };
        let client_auth = Some(ClientAuth { ca, required: true });
        Self { listener, certificate, key, client_auth, versions: vec![Version::Tls13] }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    Client,
    /// Both HTTP ports.
    Http,
    /// Inbound and outbound peer connections. The certificate must cover `host`.
    Peer {
        host: String,
    },
}

impl Listener {
    fn label(&self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Http => "http",
            Self::Peer { .. } => "peer",
        }
    }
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

impl Version {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "tlsv1.2" => Some(Self::Tls12),
            "tlsv1.3" => Some(Self::Tls13),
            _ => None,
        }
    }
}

/// A TLS file cannot be used. The message names the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TlsError(pub(crate) String);

/// A TLS acceptor with reloadable certificates.
#[derive(Debug)]
pub struct Tls {
    settings: Settings,
    current: RwLock<Arc<Loaded>>,
    warned_at: Mutex<Option<Instant>>,
}

impl Tls {
    /// Loads the certificate, key and CA bundle.
    ///
    /// # Errors
    /// Fails if a file is unreadable or malformed, or if the key does not match the certificate.
    pub(crate) fn open(settings: Settings) -> Result<Self, TlsError> {
        let loaded = Loaded::new(&settings, Files::read(&settings)?)?;
        Ok(Self { settings, current: RwLock::new(Arc::new(loaded)), warned_at: Mutex::default() })
    }

    /// What is wrong with the certificate in use, most severe first.
    pub(crate) fn findings(&self, now: SystemTime) -> Vec<(Severity, String)> {
        checks::findings(&self.settings, &self.current(), now)
    }

    /// The finding about the certificate's dates, if any. Reads no file.
    pub(crate) fn expiry(&self, now: SystemTime) -> Option<(Severity, String)> {
        checks::expiry(&self.current(), now)
    }

    pub(crate) fn covers(&self, host: &str) -> bool {
        checks::covers(&self.current(), host)
    }

    /// The configuration for a new connection.
    pub(crate) fn current(&self) -> Arc<Loaded> {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Runs the server handshake with a timeout.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let config = self.current().server.clone();
        let handshake = TlsAcceptor::from(config).accept(stream).into_fallible();
        timeout(HANDSHAKE_TIMEOUT, handshake).await?.map_err(|(error, stream)| {
            self.warn_of_certificate(&error, &stream);
            error
        })
    }

    /// The client gets only an alert, which does not say what is wrong with its certificate.
    fn warn_of_certificate(&self, error: &io::Error, stream: &TcpStream) {
        let Some(reason) = types::certificate::advice(error) else { return };
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            let client = stream.peer_addr().map(|address| address.ip().to_string()).unwrap_or_default();
            let listener = self.settings.listener.label();
            tracing::warn!(%client, listener, reason, "refused a client certificate");
        }
    }

    /// Uses `files` for new connections. On failure, the current configuration stays.
    fn replace(&self, files: Files, now: SystemTime) -> Result<(), TlsError> {
        let loaded = Loaded::new(&self.settings, files)?;
        if let Some((Severity::Fatal, problem)) = checks::findings(&self.settings, &loaded, now).first() {
            return Err(TlsError(problem.clone()));
        }
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(loaded);
        Ok(())
    }
}

/// The algorithms of all TLS connections.
pub(crate) fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
