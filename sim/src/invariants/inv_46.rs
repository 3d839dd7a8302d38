//! INV-46: the metadata of a topic is on at least one vnode at all times.
//!
//! Checked when a vnode is first seen without the topic. It must already be on another, because migration
//! removes it from the source only after seeing it on the target. Topics with a delete request are exempt.

use types::VnodeId;

use super::{Violation, ensure};

/// Checks that a topic removed from `source` exists on another vnode.
pub fn check(topic: &str, source: VnodeId, is_elsewhere: bool) -> Result<(), Violation> {
    ensure(is_elsewhere, "INV-46", || format!("vnode {source} dropped {topic}, but no other vnode has it"))
}
