//! Simulates many Raft groups on several nodes, each node with one shared log on a faulty disk.
//!
//! Each seed runs 3 to 5 nodes and 1 to 40 groups. Proposals, reads, leadership transfers and membership
//! changes run under partitions, message loss, power losses, full or failing disks, bit flips and node
//! replacement. Then all faults heal. Every group with an intact quorum must finish its requests, and no node
//! may keep obsolete state.
//!
//! - Each group is checked by the same checker as in the `raft` world.
//! - [`replicas`] checks that a replica id is never reused, that a replica recovers everything it promised in
//!   messages, and that it is deleted only after removal from its group.
//! - [`controller`] replaces lost members, restores the replication factor and makes isolated replicas query
//!   their peers. It learns of lost replicas directly, not through the node protocol.
//! - In most runs nodes detect disconnects, with a delay and occasional false positives ([`connectivity`]).
//! - Bit flips hit only data that a later flush proves durable, which is all that the log guarantees to
//!   detect (see the `raft-log` world). The victim therefore restarts cleanly first.

mod connectivity;
mod controller;
mod fault_schedule;
mod heal;
pub mod idle;
mod network;
mod node;
mod replicas;
mod workload;
mod world;

use self::world::World;
use crate::harness::{Options, Outcome, Simulation, summary};

summary! {
    /// Process starts.
    boots,
    /// Raft groups created.
    groups,
    /// Groups exempt from liveness checks, because too many voters may have lost their files.
    quorum_at_risk,
    /// Leaders elected.
    elections,
    /// Proposals acknowledged.
    acknowledged,
    /// Proposals with an unknown outcome.
    unknown,
    /// Reads completed.
    reads,
    /// Membership changes.
    changes,
    /// Snapshots installed from a leader.
    installed,
    /// Replicas that left their group and were deleted.
    left,
    /// Replicas found damaged.
    lost,
    /// Nodes replaced by a new node with an empty disk.
    wiped,
    /// Bits flipped.
    flips,
    /// Raft envelopes delivered.
    envelopes,
}

pub(crate) fn run(seed: u64, options: Options) -> Outcome {
    World::new(seed, options).run()
}
