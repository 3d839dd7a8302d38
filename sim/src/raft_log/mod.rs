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

use rand::Rng;
use storage::raft_log::Mutants;

use world::World;

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The mutants to enable.
    pub mutants: Mutants,
    /// Whether to flip bits on disk.
    pub bit_flips: bool,
    /// Print every reply and log event to standard error, and include the disk trace in a failure.
    pub verbose: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { mutants: Mutants::default(), bit_flips: true, verbose: false }
    }
}

/// Statistics of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Log startups, including interrupted ones.
    pub cycles: u64,
    /// Replies received.
    pub replies: u64,
    /// Bits flipped.
    pub flips: u64,
    /// Groups found damaged.
    pub damaged: u64,
    /// Running digest of everything the disk did.
    pub digest: u64,
    pub(crate) violation: Option<String>,
}

/// A run that violated an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Replays the run exactly.
    pub seed: u64,
    pub violation: String,
    /// The disk trace, in verbose mode.
    pub trace: Vec<String>,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for line in &self.trace {
            writeln!(f, "{line}")?;
        }
        write!(f, "raft log: seed {} violates an invariant: {}", self.seed, self.violation)
    }
}

/// Runs one seed.
pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = World::new(seed, options);
    let mut rng = world::workload_rng(seed);
    let boots = rng.random_range(2..12);
    let outcome = (0..boots).try_for_each(|_| world.run_boot(&mut rng));
    match outcome.and_then(|()| world.heal(&mut rng)) {
        Ok(()) => {
            let digest = world.digest();
            Ok(Summary { digest, ..world.summary })
        }
        Err(violation) => Err(Failure { seed, violation, trace: world.trace() }),
    }
}
