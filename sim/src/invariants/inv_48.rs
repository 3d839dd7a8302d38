//! INV-48: a command from a newer state machine version has no effect on an older version.
//!
//! For this metadata rule, the simulator repeatedly proposes a command in a format that no version supports.
//! It must take effect on no node, and INV-45 checks that the states stay equal. The startup tests cover the
//! related rule that files in a newer format are never opened.
//!
//! With mixed builds, the version rises only when every node supports it, and nothing uses it earlier.

use metadata::machine::Version;
use types::NodeId;

use super::{Violation, ensure};

/// Name prefix of the users that future-version commands would create.
pub const NAME_PREFIX: &str = "later";

/// Checks that no name comes from a future-version command.
pub fn unchanged<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), Violation> {
    let created = names.into_iter().find(|name| name.starts_with(NAME_PREFIX));
    ensure(created.is_none(), "INV-48", || format!("a future-version command created {created:?}"))
}

/// Checks, at the moment the cluster reaches `version`, the highest version of each registered node.
pub fn supported_by_all(
    version: Version,
    mut nodes: impl Iterator<Item = (NodeId, Version)>,
) -> Result<(), Violation> {
    let old = nodes.find(|(_, supported)| *supported < version);
    ensure(old.is_none(), "INV-48", || format!("the cluster rose to {version:?} and left {old:?} behind"))
}

/// Checks that `subject` does not use a version above that of the cluster Raft group.
pub fn not_ahead(subject: &str, version: Version, cluster: Version) -> Result<(), Violation> {
    ensure(version <= cluster, "INV-48", || format!("{subject} has {version:?} in a cluster at {cluster:?}"))
}
