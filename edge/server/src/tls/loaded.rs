//! Turns the contents of a listener's files into rustls configurations.

use std::sync::Arc;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, Error, RootCertStore, ServerConfig};
use x509_parser::public_key::PublicKey;

use super::files::{Files, PemFile};
use super::{Settings, TlsError, Version};

/// Smaller RSA keys are considered breakable.
const RSA_BITS_MIN: usize = 2048;

/// A certificate chain, its key and a CA bundle. A reload replaces all of them at once.
pub(crate) struct Loaded {
    pub(crate) server: Arc<ServerConfig>,
    /// For dialing other nodes with the same certificate and CA bundle.
    pub(crate) client: Arc<ClientConfig>,
    pub(super) files: Files,
    /// Leaf first; never empty.
    pub(super) chain: Vec<CertificateDer<'static>>,
    /// The period in which the whole chain is valid, in Unix seconds.
    pub(super) not_before: i64,
    pub(super) not_after: i64,
    roots: Arc<RootCertStore>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl std::fmt::Debug for Loaded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // `files` contains the private key.
        f.debug_struct("Loaded").finish_non_exhaustive()
    }
}

impl Loaded {
    /// Fails if a file is malformed, or if the key is weak or belongs to another certificate.
    pub(super) fn new(settings: &Settings, files: Files) -> Result<Self, TlsError> {
        let provider = crate::tls::crypto_provider();
        let chain = files.certificate.certificates()?;
        let (not_before, not_after) = inspect(&chain).map_err(|problem| files.certificate.error(problem))?;
        let key = provider.key_provider.load_private_key(files.key.private_key()?);
        let key = key.map_err(|error| files.key.error(error))?;
        if key.public_key().is_some_and(|public| !certifies(&chain[0], &public)) {
            return Err(files
                .certificate
                .error(format!("does not match the key in {}", settings.key.display())));
        }
        let key = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain.clone(), key)));
        let roots = Arc::new(files.ca.as_ref().map_or(Ok(RootCertStore::empty()), PemFile::roots)?);
        let verifier = match settings.client_auth.as_ref().zip(files.ca.as_ref()) {
            None => WebPkiClientVerifier::no_client_auth(),
            Some((auth, ca)) => {
                let builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
                let builder = if auth.required { builder } else { builder.allow_unauthenticated() };
                builder.build().map_err(|error| ca.error(error))?
            }
        };
        let versions = Vec::from_iter(settings.versions.iter().map(|version| match version {
            Version::Tls12 => &TLS12,
            Version::Tls13 => &TLS13,
        }));
        let version_error = |error| TlsError(format!("TLS versions: {error}"));
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions)
            .map_err(version_error)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(key.clone());
        server.ignore_client_order = true;
        if settings.client_auth.is_some() {
            // A resumed session skips verification, so a client certificate would outlive its expiry.
            server.session_storage = Arc::new(NoServerSessionStorage {});
        }
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(version_error)?
            .with_root_certificates(roots.clone())
            .with_client_cert_resolver(key);
        let server = Arc::new(server);
        let client = Arc::new(client);
        Ok(Self { server, client, files, chain, not_before, not_after, roots, verifier })
    }

    /// Verifies that `chain` is trusted both as a TLS server and as a TLS client. This tells a node from an
    /// application whose certificate comes from the same CA.
    pub(crate) fn verify_node(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.verifier.verify_client_cert(leaf, intermediates, now)?;
        let algorithms = self.server.crypto_provider().signature_verification_algorithms.all;
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, now, algorithms)
    }
}

/// Whether `leaf` has this public key. rustls can present a certificate of X.509 version 1, but cannot tell that.
fn certifies(leaf: &CertificateDer<'_>, public_key: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(leaf).is_ok_and(|(_, leaf)| leaf.public_key().raw == public_key)
}

/// Refuses weak keys, and returns the period in which every certificate is valid.
fn inspect(chain: &[CertificateDer<'_>]) -> Result<(i64, i64), String> {
    chain.iter().try_fold((i64::MIN, i64::MAX), |(start, end), der| {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|error| error.to_string())?;
        if let Ok(PublicKey::RSA(key)) = certificate.public_key().parsed()
            && let bits @ ..RSA_BITS_MIN = key.key_size()
        {
            return Err(format!("the RSA key has {bits} bits; at least {RSA_BITS_MIN} are required"));
        }
        let validity = certificate.validity();
        Ok((start.max(validity.not_before.timestamp()), end.min(validity.not_after.timestamp())))
    })
}
