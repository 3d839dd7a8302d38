//! The `maintenance` world: retention, orphan collection and scrubbing on one node that may crash at any
//! point.
//!
//! Requests go directly to the node, because the client protocol is not under test. [`checker`] validates
//! every disk job and metadata change against the deletion rules. Meanwhile policies change, the wall clock
//! steps, disks fail and power is lost. After a few boots the faults stop. All expired data must then be
//! deleted, all corruption detected, and nothing else missing.
//!
//! - Each topic has one reader. It may skip only unavailable offsets, and each skip is counted once.
//! - Not covered: range splits (the `broker` world) and replicas on other nodes.

mod checker;
mod reactions;
mod retention;
mod workload;
mod world;

use self::world::World;
use crate::harness::{Options, Outcome, Simulation, summary};

summary! {
    boots,
    /// Segments that expired.
    expired,
    /// Orphan replicas removed.
    orphans,
    /// Offsets that readers skipped.
    skipped,
    /// Replicas scrubbed.
    verified,
    /// Corrupt replicas that the node detected.
    corruptions_detected,
    /// Records read.
    read,
}

pub(crate) fn run(seed: u64, options: Options) -> Outcome {
    World::new(seed, options).run()
}
