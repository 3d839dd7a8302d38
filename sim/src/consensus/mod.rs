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

use consensus::mutants::Mutant;

use self::world::World;
use crate::outcome;

pub use crate::outcome::Failure;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The mutant to enable.
    pub mutant: Option<Mutant>,
    /// Print everything that happens to standard error.
    pub verbose: bool,
}

/// Statistics of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Process starts.
    pub boots: u64,
    /// Raft groups created.
    pub groups: u64,
    /// Groups exempt from liveness checks, because too many voters may have lost their files.
    pub quorum_at_risk: u64,
    /// Leaders elected.
    pub elections: u64,
    /// Proposals acknowledged.
    pub acknowledged: u64,
    /// Proposals with an unknown outcome.
    pub unknown: u64,
    /// Reads completed.
    pub reads: u64,
    /// Membership changes.
    pub changes: u64,
    /// Snapshots installed from a leader.
    pub installed: u64,
    /// Replicas that left their group and were deleted.
    pub left: u64,
    /// Replicas found damaged.
    pub lost: u64,
    /// Nodes replaced by a new node with an empty disk.
    pub wiped: u64,
    /// Bits flipped.
    pub flips: u64,
    /// Raft envelopes delivered.
    pub envelopes: u64,
    /// Virtual time, microseconds.
    pub micros: u64,
    /// Running digest of everything that happened.
    pub trace: u64,
}

impl Summary {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        self.boots += other.boots;
        self.groups += other.groups;
        self.quorum_at_risk += other.quorum_at_risk;
        self.elections += other.elections;
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.reads += other.reads;
        self.changes += other.changes;
        self.installed += other.installed;
        self.left += other.left;
        self.lost += other.lost;
        self.wiped += other.wiped;
        self.flips += other.flips;
        self.envelopes += other.envelopes;
        self.micros += other.micros;
        self.trace = self.trace.rotate_left(1) ^ other.trace;
    }
}

/// Runs one seed.
pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = World::new(seed, options);
    match outcome::catch_panic(&mut world, |world| world.run_fault_phase().and_then(|()| world.heal())) {
        Ok(()) => Ok(world.summary()),
        Err(violation) => {
            Err(Failure { world: "consensus", scenario: None, seed, micros: world.now, violation })
        }
    }
}
