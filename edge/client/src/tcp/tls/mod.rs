//! Client TLS: certificate loading, server verification and the handshake.

mod any_host;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, InconsistentKeys, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use types::certificate;

use self::any_host::AnyHost;
use crate::Error;

/// The system's trust store is too large to read for every connection.
const SYSTEM_ROOTS_SECONDS: u64 = 10;

/// TLS certificate settings. The default trusts the system's root CAs and presents no client certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// PEM file of trusted CA certificates, used instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// Trusted CA certificates as PEM text, besides those of `ca_file` and instead of the system's.
    pub ca_pem: Option<String>,
    /// PEM files of the client's certificate chain and private key, for mutual TLS.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Skips server certificate verification. Traffic is then protected only against passive eavesdropping.
    pub insecure: bool,
    /// Accepts a certificate for another host. Anybody who has one from a trusted CA can then pose as the server.
    pub any_host: bool,
}

/// An invalid TLS configuration. The message names the offending file, if there is one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsConfigError(String);

/// A TLS configuration that follows its files. Cheap to clone.
///
/// Every new connection reads the files again. While they are unusable, for example between the replacement of
/// a certificate and of its key, the previous contents stay in use.
#[derive(Clone)]
pub struct Tls {
    files: Arc<TlsFiles>,
    loaded: Arc<Mutex<Loaded>>,
}

struct Loaded {
    config: Arc<ClientConfig>,
    /// Identifies the contents that `config` was built from.
    fingerprint: Option<u64>,
    /// Why the last reload failed.
    problem: Option<TlsConfigError>,
}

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
        let fingerprint = files.fingerprint().ok();
        let loaded = Loaded { config: files.load()?, fingerprint, problem: None };
        // The process may change its working directory.
        let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
        let files = TlsFiles {
            ca_file: files.ca_file.as_ref().map(absolute),
            identity: files.identity.as_ref().map(|(chain, key)| (absolute(chain), absolute(key))),
            ..files.clone()
        };
        Ok(Self { files: Arc::new(files), loaded: Arc::new(Mutex::new(loaded)) })
    }

    fn loaded(&self) -> MutexGuard<'_, Loaded> {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks. Unchanged files keep their configuration, and with it the sessions that TLS can resume.
    fn reload(&self) -> Result<(), TlsConfigError> {
        let fingerprint = Some(self.files.fingerprint()?);
        if self.loaded().fingerprint != fingerprint {
            let config = self.files.load()?;
            *self.loaded() = Loaded { config, fingerprint, problem: None };
        }
        Ok(())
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
        let tls = self.clone();
        let reloaded = tokio::task::spawn_blocking(move || tls.reload()).await;
        self.loaded().problem = reloaded.ok().and_then(Result::err);
        let connector = TlsConnector::from(Arc::clone(&self.loaded().config));
        let connected = connector.connect(name, stream).await;
        connected.map_err(|error| self.explain(address, Error::ConnectFailed(Arc::new(error))))
    }

    /// Turns an I/O error that TLS caused into an [`Error::Tls`]. With TLS 1.3, the refusal of a client
    /// certificate arrives only after the handshake.
    pub(super) fn explain(&self, address: &str, error: Error) -> Error {
        use rustls::AlertDescription as Alert;
        let (Error::ConnectFailed(io) | Error::Network(io)) = &error else { return error };
        let Some(cause) = io.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>()) else {
            return error;
        };
        let meaning = match cause {
            rustls::Error::AlertReceived(Alert::CertificateRequired) => "a client certificate is required: ",
            rustls::Error::AlertReceived(
                Alert::UnknownCA
                | Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::UnsupportedCertificate
                | Alert::DecryptError,
            ) => "the client certificate was refused: ",
            _ => "",
        };
        let cause = match self.own_certificate_advice() {
            Some(advice) if !meaning.is_empty() => advice.to_owned(),
            _ => certificate::explain(cause),
        };
        let stale =
            self.loaded().problem.as_ref().map(|it| format!("; cannot reload {it}")).unwrap_or_default();
        Error::Tls(Arc::new(io::Error::new(io.kind(), format!("{meaning}{cause} (broker {address}){stale}"))))
    }

    fn own_certificate_advice(&self) -> Option<&'static str> {
        let identity = self.loaded().config.client_auth_cert_resolver.resolve(&[], &[])?;
        certificate::advice(&identity.keys_match().err()?)
    }
}

impl TlsFiles {
    fn load(&self) -> Result<Arc<ClientConfig>, TlsConfigError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsConfigError(format!("TLS versions: {error}")))?;
        let mut verifier = verifier(self, provider)?;
        if self.any_host {
            verifier = Arc::new(AnyHost(verifier));
        }
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let Some((certificate, key)) = &self.identity else {
            return Ok(Arc::new(builder.with_no_client_auth()));
        };
        let chain = load_certificates(certificate)?;
        let private_key =
            PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|error| file_error(key, &error))?;
        let signer = builder.crypto_provider().key_provider.load_private_key(private_key);
        let identity = CertifiedKey::new(chain, signer.map_err(|error| file_error(key, &error))?);
        check_keys_match(&identity).map_err(|error| file_error(certificate, &error))?;
        Ok(Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))))
    }

    /// Changes whenever [`load`](Self::load) may give another result.
    fn fingerprint(&self) -> Result<u64, TlsConfigError> {
        let mut hasher = DefaultHasher::new();
        if self.ca_file.is_none() && self.ca_pem.is_none() && !self.insecure {
            (UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / SYSTEM_ROOTS_SECONDS).hash(&mut hasher);
        }
        for path in self.ca_file.iter().chain(self.identity.iter().flat_map(|(chain, key)| [chain, key])) {
            // A pipe can be read only once, and opening it again could block.
            if path.metadata().is_ok_and(|file| !file.is_file()) {
                return Err(file_error(path, &"not a regular file"));
            }
            read(path)?.hash(&mut hasher);
        }
        Ok(hasher.finish())
    }
}

/// rustls can present a certificate of X.509 version 1, which Kafka accepts, but parses one only as a CA's.
fn check_keys_match(identity: &CertifiedKey) -> Result<(), rustls::Error> {
    let mut parsed = RootCertStore::empty();
    parsed.add(identity.end_entity_cert()?.clone())?;
    // This lacks the header of the outer sequence.
    let certified = &parsed.roots[0].subject_public_key_info;
    let is_same = identity.key.public_key().is_none_or(|public| public.ends_with(certified));
    if is_same { Ok(()) } else { Err(InconsistentKeys::KeyMismatch.into()) }
}

fn verifier(
    files: &TlsFiles,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsConfigError> {
    if files.insecure {
        return Ok(Arc::new(InsecureVerifier(provider)));
    }
    let mut roots = match &files.ca_file {
        Some(path) => load_roots(path)?,
        None if files.ca_pem.is_some() => RootCertStore::empty(),
        None => system_roots()?,
    };
    let invalid = |cause: &dyn std::fmt::Display| TlsConfigError(format!("CA certificates: {cause}"));
    for certificate in CertificateDer::pem_slice_iter(files.ca_pem.as_deref().unwrap_or_default().as_bytes())
    {
        roots.add(certificate.map_err(|error| invalid(&error))?).map_err(|error| invalid(&error))?;
    }
    let built = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
    Ok(built.map_err(|error| invalid(&error))?)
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
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    let chain = chain.map_err(|error| file_error(path, &error))?;
    if chain.is_empty() { Err(file_error(path, &"no PEM certificate found")) } else { Ok(chain) }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsConfigError> {
    std::fs::File::open(path).and_then(types::text::read_bytes).map_err(|error| file_error(path, &error))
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
