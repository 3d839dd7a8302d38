//! The generated administrator password, which ends up alone in the private file `admin.password`.
//!
//! Every node of a new cluster generates one, and only one of them is used. So a node first saves its own with the
//! salted hash, in `malachi.admin-password`. That file is durable before the core proposes the user, and lets a later
//! process recognize the user as its own.

use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use broker::api::kafka::scram::without_verifiers;
use broker::{Permissions, SeedUser};

use super::password::{Error, PasswordPolicy};
use crate::boot::atomic_file;

const FILE: &str = "malachi.admin-password";
/// The operator reads this one, and deletes it.
const OPERATOR_FILE: &str = "admin.password";
const RANDOM_BYTES: usize = 24;

/// A password that is saved, but not known to be in use. Its `Debug` output omits the content.
pub(crate) struct GeneratedPassword {
    password: String,
    hash: String,
    path: PathBuf,
}

impl std::fmt::Debug for GeneratedPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GeneratedPassword")
    }
}

impl GeneratedPassword {
    pub(crate) const USER: &str = "admin";

    /// Returns the password that an earlier process left in `dir`, or else saves a new one if `generate` is set.
    pub(super) fn open(dir: &Path, generate: bool, policy: PasswordPolicy) -> Option<Self> {
        let path = dir.join(FILE);
        let opened = match atomic_file::read(&path) {
            Ok(Some(bytes)) => Self::parse(&bytes, &path).ok_or_else(|| io::ErrorKind::InvalidData.into()),
            Ok(None) if generate => Self::create(dir, policy),
            Ok(None) => return None,
            Err(error) => Err(error),
        };
        // Not fatal: the user usually exists already, and a node must start on a full volume.
        let warn = |error: &io::Error| {
            tracing::warn!(path = %path.display(), %error, "cannot generate an administrator password");
        };
        opened.inspect_err(warn).ok()
    }

    fn create(dir: &Path, policy: PasswordPolicy) -> io::Result<Self> {
        let mut bytes = [0; RANDOM_BYTES];
        getrandom::fill(&mut bytes).map_err(|_| io::Error::other(Error::NoRandomness))?;
        let password = URL_SAFE_NO_PAD.encode(bytes);
        let hash = policy.hash(password.as_bytes()).map_err(io::Error::other)?;
        atomic_file::replace_private(dir, FILE, format!("password: {password}\nhash: {hash}\n").as_bytes())?;
        Ok(Self { password, hash, path: dir.join(FILE) })
    }

    fn parse(bytes: &[u8], path: &Path) -> Option<Self> {
        let fields = str::from_utf8(bytes).ok()?.strip_prefix("password: ")?.strip_suffix('\n')?;
        let (password, hash) = fields.split_once("\nhash: ")?;
        Some(Self { password: password.to_owned(), hash: hash.to_owned(), path: path.to_owned() })
    }

    pub(super) fn seed_user(&self) -> SeedUser {
        let permissions = Permissions { admin: true, ..Permissions::default() };
        SeedUser { name: Self::USER.into(), hash: self.hash.as_str().into(), permissions }
    }

    /// Hands the password to the operator if the existing user's `hash` is its own, and else forgets it. Does not block.
    pub(crate) fn announce(self, hash: &str) {
        let is_in_use = without_verifiers(&self.hash) == without_verifiers(hash);
        // After a failure the file remains, so the next startup tries again.
        drop(std::thread::Builder::new().spawn(move || self.finish(is_in_use)));
    }

    fn finish(self, is_in_use: bool) {
        if is_in_use {
            let dir = self.path.parent().expect("the file is in a directory");
            let saved =
                atomic_file::replace_private(dir, OPERATOR_FILE, format!("{}\n", self.password).as_bytes());
            let path = if saved.is_ok() { dir.join(OPERATOR_FILE) } else { self.path.clone() };
            tracing::warn!(
                user = Self::USER,
                path = %path.display(),
                "administrator created; move its generated password from this file to a safe place"
            );
            if saved.is_err() {
                return;
            }
        }
        drop(atomic_file::remove(&self.path));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::super::password::Cost;
    use super::*;

    const LIGHT: PasswordPolicy =
        PasswordPolicy { cost: Cost::Light, require_strong: false, chars_min: 12, scram: false };

    #[test]
    fn password_is_kept_until_it_is_handed_over_or_proves_unused() {
        let dir = tempfile::tempdir().unwrap();
        let open = |generate| GeneratedPassword::open(dir.path(), generate, LIGHT);
        let first = open(true).unwrap();
        assert!(first.password.len() == 32 && LIGHT.verify(Some(&first.hash), first.password.as_bytes()));
        assert_eq!(first.path.metadata().unwrap().mode() & 0o077, 0);
        assert_eq!(open(true).unwrap().hash, first.hash, "the earlier proposal may still commit");
        open(false).unwrap().finish(true);
        assert!(open(false).is_none());
        let handed_over = dir.path().join(OPERATOR_FILE);
        assert_eq!(std::fs::read_to_string(&handed_over).unwrap().trim_end(), first.password);
        assert_eq!(handed_over.metadata().unwrap().mode() & 0o077, 0);

        // The next start generates another, which proves unused.
        open(true).unwrap().finish(false);
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
        assert_eq!(std::fs::read_to_string(&handed_over).unwrap().trim_end(), first.password);
    }

    #[test]
    fn password_that_cannot_be_saved_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        assert!(GeneratedPassword::open(&dir.path().join("missing"), true, LIGHT).is_none());
    }
}
