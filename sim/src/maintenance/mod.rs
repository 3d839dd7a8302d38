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
mod retention;
mod workload;
mod world;

use broker::mutants::Mutant;

use self::world::World;
use crate::outcome;

pub use crate::outcome::Failure;

/// Options for a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The mutant to enable, if any.
    pub mutant: Option<Mutant>,
    /// Print every log event and fault to stderr.
    pub verbose: bool,
}

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub boots: u64,
    /// Segments that expired.
    pub expired: u64,
    /// Orphan replicas removed.
    pub orphans: u64,
    /// Offsets that readers skipped.
    pub skipped: u64,
    /// Replicas scrubbed.
    pub verified: u64,
    /// Corrupt replicas that the node detected.
    pub corruptions_detected: u64,
    /// Records read.
    pub read: u64,
    /// Virtual time in microseconds.
    pub micros: u64,
    /// Running digest of every disk step.
    pub trace: u64,
}

impl Summary {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        self.boots += other.boots;
        self.expired += other.expired;
        self.orphans += other.orphans;
        self.skipped += other.skipped;
        self.verified += other.verified;
        self.corruptions_detected += other.corruptions_detected;
        self.read += other.read;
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
            Err(Failure { world: "maintenance", scenario: None, seed, micros: world.now, violation })
        }
    }
}
