//! How a node tells the cluster about its build.
//!
//! The facts travel among the node's supported feature flags, as `build.KEY.VALUE`. Every release stores
//! those verbatim, so they replicate at any machine version, and a node that is rolled back replaces them.

use bytes::Bytes;
use metadata::cluster::Node as NodeEntry;
use types::collections::SortedSet;
use wire::response::NodeBuild;

use crate::api::config::Config;

/// Starts the names that are not real flags, and so cannot be enabled.
pub(crate) const PREFIX: &str = "build.";

/// The flags that the node registers.
pub(super) fn flags(config: &Config) -> SortedSet<String> {
    let build = config.build;
    let facts = [
        format!("{PREFIX}release.{}", build.release),
        format!("{PREFIX}version.{}", build.version().0),
        format!("{PREFIX}reads.{}", build.format()),
        format!("{PREFIX}format.{}", config.format),
    ];
    let pin = config.machine_version_pin.map(|pin| format!("{PREFIX}pin.{}", pin.0));
    config.identity.flags.iter().map(ToString::to_string).chain(facts).chain(pin).collect()
}

/// Reads back what [`flags`] registered. The numbers are 0 until a joining node has registered.
pub(crate) fn build_of(node: &NodeEntry, alive: bool) -> NodeBuild {
    let text =
        |key: &str| node.flags.iter().find_map(|flag| flag.as_str().strip_prefix(PREFIX)?.strip_prefix(key));
    let number = |key: &str| text(key)?.parse::<u16>().ok();
    NodeBuild {
        name: Bytes::copy_from_slice(node.name.as_str().as_bytes()),
        alive,
        release: Bytes::copy_from_slice(text("release.").unwrap_or("unknown").as_bytes()),
        machine_version_max: number("version.").unwrap_or(0),
        pin: number("pin."),
        format: number("format.").unwrap_or(0),
        format_max: number("reads.").unwrap_or(0),
    }
}
