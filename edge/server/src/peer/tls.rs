//! Mutual TLS between nodes. The same files serve inbound and outbound connections.
//!
//! Both sides present a certificate from a trusted CA, and the dialer also verifies the host name. Each
//! connection exports a unique channel binding, to which the proof of the cluster secret is tied.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use rustls::pki_types::ServerName;
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::connection::Transport;
use crate::tls::files::{self, CertifiedKey};

/// TLS exporter label for the channel binding.
const LABEL: &[u8] = b"EXPORTER-malachi-peer";
/// Length of the channel binding.
const BINDING_BYTES: usize = 32;

/// Paths of the PEM files for peer TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// This node's certificate chain. It must cover every name that other nodes dial.
    pub certificate: PathBuf,
    /// This node's private key.
    pub key: PathBuf,
    /// The CA certificates trusted for cluster nodes.
    pub ca: PathBuf,
}

/// A TLS file cannot be used. The message names the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

/// The server and client configurations for peer TLS.
#[derive(Clone)]
pub struct Tls {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

impl Tls {
    /// Loads the certificate, key and CA bundle.
    ///
    /// # Errors
    /// Fails if a file is unreadable or malformed, or if the key does not match the certificate.
    pub fn open(settings: &TlsFiles) -> Result<Self, TlsError> {
        let to_error =
            |error: &dyn std::fmt::Display| TlsError(format!("{}: {error}", settings.certificate.display()));
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let read = || CertifiedKey::read(&settings.certificate, &settings.key);
        let CertifiedKey { chain, key } = read().map_err(|error| TlsError(error.to_string()))?;
        let roots = files::roots(&settings.ca).map_err(|error| TlsError(error.to_string()))?;
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .map_err(|error| TlsError(format!("{}: {error}", settings.ca.display())))?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| to_error(&error))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(|error| to_error(&error))?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| to_error(&error))?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .map_err(|error| to_error(&error))?;
        Ok(Self { server: Arc::new(server), client: Arc::new(client) })
    }

    /// Whether a handshake failed on a certificate, which suggests a misconfigured node rather than a non-TLS
    /// client.
    pub(super) fn is_certificate_error(error: &io::Error) -> bool {
        use rustls::{AlertDescription as Alert, Error};
        let error = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
        error.is_some_and(|error| {
            let rejected_locally =
                matches!(error, Error::InvalidCertificate(_) | Error::NoCertificatesPresented);
            // `DecryptError` comes from a CA with the same name but a different key.
            let rejection_alerts = [
                Alert::BadCertificate,
                Alert::UnsupportedCertificate,
                Alert::CertificateExpired,
                Alert::CertificateUnknown,
                Alert::CertificateRequired,
                Alert::UnknownCA,
                Alert::DecryptError,
            ];
            rejected_locally
                || rejection_alerts.into_iter().any(|alert| *error == Error::AlertReceived(alert))
        })
    }

    pub(super) async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<(server::TlsStream<TcpStream>, Bytes)> {
        let stream = TlsAcceptor::from(Arc::clone(&self.server)).accept(stream).await?;
        let binding = stream.get_ref().1.export_keying_material([0; BINDING_BYTES], LABEL, None);
        let binding = binding.map_err(io::Error::other)?;
        Ok((stream, Bytes::copy_from_slice(&binding)))
    }

    /// Runs the client handshake. The peer's certificate must cover `host`, a DNS name or IP address.
    pub(super) async fn connect<T: Transport>(
        &self,
        host: &str,
        stream: T,
    ) -> io::Result<(client::TlsStream<T>, Bytes)> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(Arc::clone(&self.client)).connect(name, stream).await?;
        let binding = stream.get_ref().1.export_keying_material([0; BINDING_BYTES], LABEL, None);
        let binding = binding.map_err(io::Error::other)?;
        Ok((stream, Bytes::copy_from_slice(&binding)))
    }
}
