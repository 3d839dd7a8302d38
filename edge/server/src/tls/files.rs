//! Reads PEM certificates and keys.

use std::fs;
use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;

/// Maximum size of a PEM file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A certificate chain and its private key.
pub(crate) struct CertifiedKey {
    /// Leaf certificate first.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

impl CertifiedKey {
    pub(crate) fn read(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let chain = certificates(certificate)?;
        let to_error = |error| TlsError(format!("{}: no private key in PEM: {error}", key.display()));
        let key = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(to_error)?;
        Ok(Self { chain, key })
    }
}

/// Reads the certificates in a PEM file. Fails if there are none.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let to_error = |reason: &str| TlsError(format!("{}: {reason}", path.display()));
    let content = read(path)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&content).collect();
    let chain = chain.map_err(|error| to_error(&error.to_string()))?;
    if chain.is_empty() { Err(to_error("no certificate in PEM")) } else { Ok(chain) }
}

/// Reads a CA bundle.
pub(crate) fn roots(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|error| TlsError(format!("{}: {error}", path.display())))?;
    }
    Ok(roots)
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let to_error = |reason: String| TlsError(format!("{}: {reason}", path.display()));
    let metadata = fs::metadata(path).map_err(|error| to_error(error.to_string()))?;
    if !metadata.is_file() {
        return Err(to_error("not a file".to_owned()));
    }
    match metadata.len() {
        0 => Err(to_error("empty".to_owned())),
        len if len > FILE_BYTES_MAX => Err(to_error(format!("more than {FILE_BYTES_MAX} bytes"))),
        _ => fs::read(path).map_err(|error| to_error(error.to_string())),
    }
}
