//! Client TLS: certificate loading, server verification and the handshake.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::Error;

/// TLS certificate settings. The default trusts the system's root CAs and presents no client certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// PEM file of trusted CA certificates, used instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// PEM files of the client's certificate chain and private key, for mutual TLS.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Skips server certificate verification. Traffic is then protected only against passive eavesdropping.
    pub insecure: bool,
}

/// An invalid TLS configuration. The message names the offending file, if there is one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsConfigError(String);

/// A loaded TLS configuration. Cheap to clone.
#[derive(Clone)]
pub struct Tls(Arc<ClientConfig>);

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

impl Tls {
    /// Loads the certificates and the key.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or malformed, if the key does not match the certificate, or if no CA
    /// certificates are available.
    pub fn open(files: &TlsFiles) -> Result<Self, TlsConfigError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsConfigError(format!("TLS versions: {error}")))?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier(files, provider)?);
        let config = match &files.identity {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = load_certificates(certificate)?;
                let private_key = PrivateKeyDer::from_pem_file(key);
                let private_key = private_key.map_err(|error| file_error(key, &error))?;
                builder
                    .with_client_auth_cert(chain, private_key)
                    .map_err(|error| file_error(certificate, &error))?
            }
        };
        Ok(Self(Arc::new(config)))
    }

    /// Performs the handshake, using the host of `address` (`host:port`) as the server name.
    ///
    /// # Errors
    ///
    /// Fails if the host is no valid server name, or if the connection or the handshake fails.
    pub async fn connect(&self, address: &str, stream: TcpStream) -> Result<TlsStream<TcpStream>, Error> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host);
        let name = name.map_err(|_| Error::InvalidUsage("the host is not a valid TLS server name"))?;
        TlsConnector::from(Arc::clone(&self.0)).connect(name, stream).await.map_err(|error| {
            let is_tls_error = error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
            let error = Arc::new(error);
            if is_tls_error { Error::Tls(error) } else { Error::ConnectFailed(error) }
        })
    }
}

fn verifier(
    files: &TlsFiles,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsConfigError> {
    if files.insecure {
        return Ok(Arc::new(InsecureVerifier(provider)));
    }
    let roots = match &files.ca_file {
        Some(path) => load_roots(path)?,
        None => system_roots()?,
    };
    let built = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
    Ok(built.map_err(|error| TlsConfigError(format!("CA certificates: {error}")))?)
}

fn load_roots(path: &Path) -> Result<RootCertStore, TlsConfigError> {
    let mut roots = RootCertStore::empty();
    for certificate in load_certificates(path)? {
        roots.add(certificate).map_err(|error| file_error(path, &error))?;
    }
    Ok(roots)
}

fn system_roots() -> Result<RootCertStore, TlsConfigError> {
    let mut roots = RootCertStore::empty();
    // System trust stores often include unparsable certificates. Skip them.
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(TlsConfigError("no system CA certificates found; specify a CA file".to_owned()));
    }
    Ok(roots)
}

/// Loads a PEM file that must contain at least one certificate.
fn load_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsConfigError> {
    let chain = CertificateDer::pem_file_iter(path).map_err(|error| file_error(path, &error))?;
    let chain: Vec<_> = chain.collect::<Result<_, _>>().map_err(|error| file_error(path, &error))?;
    if chain.is_empty() { Err(file_error(path, &"no PEM certificate found")) } else { Ok(chain) }
}

fn file_error(path: &Path, cause: &dyn std::fmt::Display) -> TlsConfigError {
    TlsConfigError(format!("{}: {cause}", path.display()))
}

/// Accepts any certificate, but still verifies that the server holds its private key.
#[derive(Debug)]
struct InsecureVerifier(Arc<CryptoProvider>);

impl ServerCertVerifier for InsecureVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
