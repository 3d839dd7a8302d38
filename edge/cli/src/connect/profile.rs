//! The file of named connection profiles.
//!
//! It may hold passwords and tokens, so only its owner can read it, and no error quotes its lines.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::ops::Not;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use client::ClusterId;
use serde::{Deserialize, Serialize};

use super::schema_registry::SchemaRegistry;
use crate::{environment, failure};

/// The name that selects no profile.
pub(crate) const NONE: &str = "none";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// How to reach a cluster and log in. The fields are named after the flags.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Profile {
    /// `HOST:PORT`, in the order in which to try them.
    pub(crate) brokers: Vec<String>,
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) no_direct_routing: bool,
    pub(crate) cluster_id: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) token: Option<String>,
    pub(crate) token_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) tls: bool,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) cert_key: Option<PathBuf>,
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) insecure: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) schema_registry: Option<SchemaRegistry>,
}

impl std::fmt::Debug for Profile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Profile").field("brokers", &self.brokers).finish_non_exhaustive()
    }
}

impl Profile {
    pub(crate) fn uses_tls(&self) -> bool {
        self.tls || self.ca.is_some() || self.cert.is_some() || self.insecure
    }

    pub(crate) fn uses_token(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }

    pub(crate) fn lacks_password(&self) -> bool {
        self.user.is_some() && self.password.is_none()
    }

    fn has_secrets(&self) -> bool {
        let has_registry_password = self.schema_registry.as_ref().is_some_and(|it| it.password.is_some());
        self.password.is_some() || self.token.is_some() || has_registry_password
    }

    /// The brokers without their ports.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &str> {
        self.brokers.iter().filter_map(|address| Some(address.rsplit_once(':')?.0))
    }

    /// Applies the rules of the flags to a profile that may have been edited by hand.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        if self.brokers.is_empty()
            || self.brokers.iter().any(|broker| environment::parse_address(broker).is_err())
        {
            Err("brokers must be a list of HOST:PORT")
        } else if self.cert.is_some() != self.cert_key.is_some() {
            Err("cert and cert_key need each other")
        } else if self.ca.is_some() && self.insecure {
            Err("ca and insecure exclude each other")
        } else {
            Ok(())
        }
    }
}

pub(super) fn parse_cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32 && !text.starts_with('+'));
    id.map(ClusterId).ok_or("expected 32 hexadecimal digits, as printed by `malachi cluster status`")
}

/// The content of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Profiles {
    /// The profile of commands that name none.
    pub(crate) current: Option<String>,
    pub(crate) profiles: BTreeMap<String, Profile>,
}

impl Profiles {
    /// Reads the file. A missing one has no profiles.
    pub(crate) fn load() -> Result<Self, String> {
        let Some(path) = path().filter(|path| path.exists()) else { return Ok(Self::default()) };
        Self::read(&path).map_err(|problem| format!("{}: {problem}", path.display()))
    }

    fn read(path: &Path) -> anyhow::Result<Self> {
        let file = fs::metadata(path)?;
        anyhow::ensure!(
            file.is_file() && file.len() <= FILE_BYTES_MAX,
            "not a regular file of at most 1 MiB"
        );
        let text = types::text::read(File::open(path)?)?;
        let saved: Self = toml::from_str(&text).map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            // A type error quotes the value after a colon.
            let problem = error.message().split(':').next().unwrap_or_default();
            anyhow::anyhow!("line {}: {problem}", before.filter(|byte| *byte == b'\n').count() + 1)
        })?;
        let has_secrets = saved.profiles.values().any(Profile::has_secrets);
        anyhow::ensure!(
            !has_secrets || file.permissions().mode() & 0o077 == 0,
            "other users can access the secrets in this file; run `chmod 600` on it"
        );
        Ok(saved)
    }

    /// Looks up a profile. The error suggests the nearest name.
    pub(crate) fn get(&self, name: &str) -> Result<&Profile, String> {
        self.profiles.get(name).ok_or_else(|| {
            let hint = failure::did_you_mean(name, self.profiles.keys().cloned());
            format!("no such profile {name:?}.{hint} See `malachi profile list`.")
        })
    }

    /// Changes the file atomically, under a lock, and returns its path. Writes nothing if `change` fails.
    pub(crate) fn update(change: impl FnOnce(&mut Self) -> Result<(), String>) -> anyhow::Result<PathBuf> {
        let path = path().ok_or_else(|| failure::usage("set HOME or XDG_CONFIG_HOME to save profiles"))?;
        // Replace the target of a symbolic link, not the link.
        let path = path.canonicalize().unwrap_or(path);
        let failed = || format!("cannot write {}", path.display());
        let dir = path.parent().with_context(failed)?;
        DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(failed)?;
        let lock = File::open(dir).with_context(failed)?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).map_err(std::io::Error::from)?;
        let mut saved = Self::load().map_err(failure::usage)?;
        change(&mut saved).map_err(failure::usage)?;
        let text = toml::to_string(&saved).map_err(failure::usage)?;
        anyhow::ensure!(
            text.len() as u64 <= FILE_BYTES_MAX,
            failure::usage("the profiles would exceed 1 MiB")
        );
        let replace = || {
            // A temporary file has mode 0600 from the start.
            let mut file = tempfile::NamedTempFile::new_in(dir)?;
            file.write_all(text.as_bytes())?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            lock.sync_all()
        };
        replace().with_context(failed)?;
        Ok(path)
    }
}

fn path() -> Option<PathBuf> {
    let dir = |variable| std::env::var_os(variable).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    Some(dir("XDG_CONFIG_HOME").or_else(|| Some(dir("HOME")?.join(".config")))?.join("malachi/profiles.toml"))
}
