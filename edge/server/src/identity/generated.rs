//! The generated administrator password, and the file `malachi.admin-password` that holds it until it is printed.
//!
//! The file is durable before the core proposes the user, and is removed only after the password was written to
//! standard error. It includes the salted hash, by which a later process recognizes the user as its own.

use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use broker::api::kafka::scram::without_verifiers;
use broker::{Permissions, SeedUser};

use super::password::{Error, PasswordPolicy};
use crate::boot::atomic_file;

const FILE: &str = "malachi.admin-password";
const RANDOM_BYTES: usize = 24;

/// A password that is saved, but not printed yet. Its `Debug` output omits the content.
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

    /// Prints the password if the existing user's `hash` is its own, and then removes the file. Does not block.
    pub(crate) fn announce(self, hash: &str) {
        let is_in_use = without_verifiers(&self.hash) == without_verifiers(hash);
        // After a failure the file remains, so the next startup tries again.
        drop(
            std::thread::Builder::new().spawn(move || self.finish(is_in_use, crate::stderr::write_confirmed)),
        );
    }

    fn finish(self, is_in_use: bool, print: impl FnOnce(&str) -> bool) {
        let user = Self::USER;
        let path = self.path.display();
        if is_in_use && !print(&self.banner()) {
            tracing::warn!(user, %path, "administrator created; its password could not be printed");
            return;
        }
        let removed = atomic_file::remove(&self.path);
        if is_in_use {
            tracing::warn!(user, "administrator created; its password was printed once to standard error");
            if let Err(error) = removed {
                tracing::warn!(%path, %error, "cannot remove the administrator's password file");
            }
        }
    }

    /// This text must bypass the logger, which could filter it out or ship it to a log collector.
    fn banner(&self) -> String {
        let rule = "=".repeat(72);
        let user = Self::USER;
        let password = &self.password;
        format!(
            "{rule}
Created an administrator with a generated password. It is shown only
once and cannot be recovered:

username: {user}
password: {password}

To choose your own, set MALACHI_ADMIN_PASS before the first startup.
{rule}
"
        )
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
    fn password_is_kept_until_it_is_printed_or_proves_unused() {
        let dir = tempfile::tempdir().unwrap();
        let open = |generate| GeneratedPassword::open(dir.path(), generate, LIGHT);
        let first = open(true).unwrap();
        assert!(first.password.len() == 32 && LIGHT.verify(Some(&first.hash), first.password.as_bytes()));
        assert_eq!(first.path.metadata().unwrap().mode() & 0o077, 0);
        assert_eq!(open(true).unwrap().hash, first.hash, "the earlier proposal may still commit");
        open(true).unwrap().finish(true, |_| false);
        let lines = format!("\nusername: admin\npassword: {}\n", first.password);
        open(false).unwrap().finish(true, |banner| banner.contains(&lines));
        assert!(open(false).is_none());

        open(true).unwrap().finish(false, |_| panic!("another node created the user"));
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn password_that_cannot_be_saved_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        assert!(GeneratedPassword::open(&dir.path().join("missing"), true, LIGHT).is_none());
    }
}
