//! Finds or issues a node's certificate without writing it, so that `cluster init` can check everything first.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use rcgen::KeyPair;

use super::authority::{Authority, Subject};
use super::{CA, DAYS_DEFAULT, NewFile, Store, new_key};

/// What a node needs for TLS, as PEM text.
pub(crate) struct Credentials {
    pub(crate) ca: String,
    pub(crate) certificate: String,
    pub(crate) key: String,
}

impl Store {
    pub(crate) fn at(dir: PathBuf) -> Self {
        Self { dir, days: DAYS_DEFAULT }
    }

    pub(crate) fn new_authority(&self) -> anyhow::Result<[NewFile; 2]> {
        let key = new_key()?;
        Ok(self.pair(CA, Authority::self_sign(&key)?, &key))
    }

    /// `pending` has the files that are not written yet. A certificate that must be issued is added to them.
    pub(crate) fn credentials(
        &self,
        name: &str,
        subject: &Subject,
        pending: &mut Vec<NewFile>,
    ) -> anyhow::Result<Credentials> {
        let ca = read(&self.certificate(CA), pending)?;
        let path = self.certificate(name);
        if !path.exists() {
            let ca_key = read(&self.key(CA), pending)
                .with_context(|| format!("{} is missing, and cannot be issued", path.display()))?;
            let authority = Authority::open(&ca, KeyPair::from_pem(&ca_key)?)?;
            let key = new_key()?;
            pending.extend(self.pair(name, authority.issue(subject, &key, self.days)?, &key));
        }
        let certificate = read(&path, pending)?;
        // Both are copied to files that are handed around.
        let has_key = ca.contains("PRIVATE KEY") || certificate.contains("PRIVATE KEY");
        anyhow::ensure!(
            !has_key,
            "{CA}.pem or {name}.pem contains a private key; keep it in a file of its own"
        );
        Ok(Credentials { ca, certificate, key: read(&self.key(name), pending)? })
    }
}

fn read(path: &Path, pending: &[NewFile]) -> anyhow::Result<String> {
    match pending.iter().find(|file| file.path == path) {
        Some(file) => Ok(file.content.clone()),
        None => fs::File::open(path)
            .and_then(types::text::read)
            .with_context(|| format!("cannot read {}", path.display())),
    }
}
