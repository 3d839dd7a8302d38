//! Reads PEM certificates and keys.

use std::fs;
use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{Settings, TlsError};

/// Maximum size of a PEM file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The contents of a listener's files, read once, so that what is checked is also what is served.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Files {
    pub(super) certificate: PemFile,
    pub(super) key: PemFile,
    pub(super) ca: Option<PemFile>,
}

impl Files {
    pub(super) fn read(settings: &Settings) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: PemFile::read(&settings.certificate)?,
            key: PemFile::read(&settings.key)?,
            ca: settings.client_auth.as_ref().map(|auth| PemFile::read(&auth.ca)).transpose()?,
        })
    }
}

/// A file's content, and its path for errors.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct PemFile {
    path: PathBuf,
    content: Vec<u8>,
}

impl PemFile {
    fn read(path: &Path) -> Result<Self, TlsError> {
        Ok(Self { path: path.to_owned(), content: read(path)? })
    }

    /// The certificates in file order. Fails if there are none.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.content).collect();
        let chain = chain.map_err(|_| self.error("incomplete or malformed PEM"))?;
        if chain.is_empty() { Err(self.error("no certificate in PEM")) } else { Ok(chain) }
    }

    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        let problem = "no private key in PEM; it must be complete and not encrypted";
        PrivateKeyDer::from_pem_slice(&self.content).map_err(|_| self.error(problem))
    }

    pub(super) fn roots(&self) -> Result<RootCertStore, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots.add(certificate).map_err(|error| self.error(error))?;
        }
        Ok(roots)
    }

    pub(super) fn error(&self, reason: impl std::fmt::Display) -> TlsError {
        TlsError(format!("{}: {reason}", self.path.display()))
    }
}

/// Reads a CA bundle.
pub(crate) fn roots(path: &Path) -> Result<RootCertStore, TlsError> {
    PemFile::read(path)?.roots()
}

/// Reads a regular text file of 1 byte to 1 MiB.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let to_error = |reason: String| TlsError(format!("{}: {reason}", path.display()));
    let metadata = fs::metadata(path).map_err(|error| to_error(error.to_string()))?;
    if !metadata.is_file() {
        return Err(to_error("not a file".to_owned()));
    }
    match metadata.len() {
        0 => Err(to_error("empty".to_owned())),
        len if len > FILE_BYTES_MAX => Err(to_error(format!("more than {FILE_BYTES_MAX} bytes"))),
        _ => fs::File::open(path)
            .and_then(types::text::read_bytes)
            .map_err(|error| to_error(error.to_string())),
    }
}
