//! Mutual TLS between nodes. The same files serve inbound and outbound connections.
//!
//! Both sides present a certificate from a trusted CA, and the dialer also verifies the host name. Each
//! connection exports a unique channel binding, to which the proof of the cluster secret is tied.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rustls::pki_types::{ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::connection::Transport;

/// TLS exporter label for the channel binding.
const LABEL: &[u8] = b"EXPORTER-malachi-peer";
/// Length of the channel binding.
const BINDING_BYTES: usize = 32;

/// The certificate and CA bundle for peer TLS.
#[derive(Clone, Debug)]
pub struct Tls(pub(crate) Arc<crate::tls::Tls>);

impl Tls {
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
        let current = self.0.current();
        let stream = TlsAcceptor::from(Arc::clone(&current.server)).accept(stream).await?;
        // The handshake alone would accept an application's client certificate from the same CA.
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        current.verify_node(chain, UnixTime::now()).map_err(io::Error::other)?;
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
        let stream = TlsConnector::from(Arc::clone(&self.0.current().client)).connect(name, stream).await?;
        let binding = stream.get_ref().1.export_keying_material([0; BINDING_BYTES], LABEL, None);
        let binding = binding.map_err(io::Error::other)?;
        Ok((stream, Bytes::copy_from_slice(&binding)))
    }
}
