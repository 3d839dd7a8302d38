//! Reads and writes `malachi.cluster-name`, which ties a log directory to the first `MALACHI_CLUSTER_NAME` it
//! ran under. It catches a volume that is mounted into the wrong deployment.

use super::{FatalError, atomic_file};
use crate::config::Config;

const FILE: &str = "malachi.cluster-name";

/// Fails if the log directory belongs to another name. Read-only. Returns the name if it is yet to be recorded.
pub(crate) fn check(config: &Config) -> Result<Option<&str>, FatalError> {
    let Some(name) = config.cluster.cluster_name.as_deref() else { return Ok(None) };
    let path = config.storage.log_dir.join(FILE);
    let stored = atomic_file::read(&path)
        .map_err(|error| FatalError::General(format!("cannot read {}: {error}", path.display())))?;
    match stored.as_deref().map(String::from_utf8_lossy).as_deref().map(str::trim) {
        None => Ok(Some(name)),
        Some(stored) if stored == name => Ok(None),
        Some(stored) => Err(FatalError::UnsafeData(format!(
            "MALACHI_CLUSTER_NAME (or MALACHI_LOG_CLUSTER) is {name:?}, but this data belongs to cluster \
             {stored:?}; check the mounts, set the name back, or delete {} to rename the cluster",
            path.display()
        ))),
    }
}

/// Records the name if there is none yet. The caller must hold the directory's lock.
///
/// Runs after discovery, so that a node which was refused for its name can start under the right one.
pub(crate) fn record(config: &Config) -> Result<(), FatalError> {
    // A node must start on a full volume. The next startup tries again.
    if let Some(name) = check(config)?
        && let Err(error) =
            atomic_file::replace(&config.storage.log_dir, FILE, format!("{name}\n").as_bytes())
    {
        tracing::warn!(
            detail = format!("MALACHI_CLUSTER_NAME: cannot write {FILE}: {error}"),
            "configuration"
        );
    }
    Ok(())
}
