//! Simulates one Raft group under node, disk and network faults.
//!
//! Each seed runs one, three or five founding members plus spare nodes. Proposals, reads, leadership
//! transfers and membership changes run under partitions, message loss, power losses and slow or failing
//! disks. Then all faults heal, and the group must finish every request.
//!
//! - [`checker`] tracks committed entries and client outcomes. It checks election safety, state machine
//!   safety, leader completeness, equal state at equal index and linearizable reads. A proposal has one
//!   outcome: a refused one is never applied and an acknowledged one is never lost.
//! - [`store`] models only the storage contract: changes become durable atomically and in order, and a power
//!   loss keeps any prefix of those in flight. It rejects what the real log rejects.
//! - [`persist_before_send`] checks every outgoing message against the sender's durable state.
//!
//! The `consensus` world covers the on-disk format, multiple groups and replica creation.

pub(crate) mod checker;
mod fault_schedule;
mod heal;
pub(crate) mod links;
mod member;
mod network;
mod persist_before_send;
pub(crate) mod state_machine;
mod store;
mod workload;
mod world;

use raft::mutants::Mutant;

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
    /// Messages delivered.
    pub messages: u64,
    /// Virtual time, microseconds.
    pub micros: u64,
    /// Running digest of everything that happened.
    pub trace: u64,
}

impl Summary {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        self.boots += other.boots;
        self.elections += other.elections;
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.reads += other.reads;
        self.changes += other.changes;
        self.installed += other.installed;
        self.messages += other.messages;
        self.micros += other.micros;
        self.trace = self.trace.rotate_left(1) ^ other.trace;
    }
}

/// Runs one seed.
pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = World::new(seed, options);
    match outcome::catch_panic(&mut world, |world| world.run_fault_phase().and_then(|()| world.heal())) {
        Ok(()) => Ok(world.summary()),
        Err(violation) => Err(Failure { world: "raft", scenario: None, seed, micros: world.now, violation }),
    }
}
