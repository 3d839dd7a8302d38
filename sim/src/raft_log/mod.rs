//! Simulates the Raft log under power losses, disk faults and bit flips, with random appends, votes,
//! conflicts and snapshots across several Raft groups.
//!
//! After each restart, every group is checked against the [`model`]:
//! - No acknowledged entry, vote or term is lost, and no entry is invented, reordered or changed.
//! - Changes are atomic and take effect in order.
//! - A snapshot that the log lists can be loaded and matches what was saved.
//! - A group is reported as damaged only after a bit flip. Data that a later flush proves durable is never
//!   lost silently: it is either present or its group is reported as damaged.
//! - On a healthy disk every request gets a reply, and the log becomes idle and reclaims old files.

mod model;
mod workload;
mod world;

use self::world::World;
use crate::harness::{Options, Outcome, Simulation, summary};

summary! {
    /// Log startups, including interrupted ones.
    cycles,
    /// Replies received.
    replies,
    /// Bits flipped.
    flips,
    /// Groups found damaged.
    damaged,
}

pub(crate) fn run(seed: u64, options: Options) -> Outcome {
    World::new(seed, options).run()
}
