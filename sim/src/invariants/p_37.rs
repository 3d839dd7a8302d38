//! P-37 and its liveness counterpart: a replica that the metadata lists is never removed, and unlisted
//! replicas are removed once faults stop.
//!
//! INV-1 and INV-3 cover the first half, because reads would miss a removed replica. A single node knows
//! every topic, so its own metadata is authoritative.

use super::{Violation, ensure};

/// Checks that a healed node has no orphan replicas.
pub fn no_orphans(orphans: usize) -> Result<(), Violation> {
    ensure(orphans == 0, "P-37", || format!("{orphans} orphan replicas remain"))
}

/// Checks that a healed node has exactly one directory per known replica.
pub fn no_stray_directories(directories: usize, replicas: usize) -> Result<(), Violation> {
    ensure(directories == replicas, "P-37", || {
        format!("{directories} replica directories exist, but the node knows of {replicas}")
    })
}
