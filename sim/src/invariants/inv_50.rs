//! INV-50: once a restarted node has announced its new incarnation, no node sees attributes from an earlier
//! one.
//!
//! This control plane rule also covers capabilities, which share the announcement. Each boot has attributes
//! that identify it, and odd boots have an extra one, which exposes leftovers. On every node, the attributes
//! stored for an incarnation must match that boot.

use std::collections::BTreeMap;
use std::sync::Arc;

use types::NodeId;

use super::{Violation, ensure};

/// The attribute that stays the same across boots.
pub const RACK: &str = "rack";

/// Returns the node's value for [`RACK`].
#[must_use]
pub fn rack(node: NodeId) -> u128 {
    node.0 % 3
}

/// Returns the attributes that a node announces in a given boot.
#[must_use]
pub fn attributes(node: NodeId, boot_id: u64) -> BTreeMap<Arc<str>, Arc<str>> {
    let pairs = [("life", boot_id.to_string()), (RACK, rack(node).to_string())];
    let mut attributes = BTreeMap::from(pairs.map(|(key, value)| (Arc::from(key), Arc::from(value))));
    if boot_id % 2 == 1 {
        attributes.insert(Arc::from("odd"), Arc::from("yes"));
    }
    attributes
}

/// Checks the attributes recorded in the metadata for a boot.
pub fn check(node: NodeId, boot_id: u64, recorded: &BTreeMap<Arc<str>, Arc<str>>) -> Result<(), Violation> {
    ensure(*recorded == attributes(node, boot_id), "INV-50", || {
        format!("node {node} has attributes {recorded:?} recorded for boot {boot_id}")
    })
}
