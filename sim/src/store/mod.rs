//! Simulates the segment store under random operations, disk faults and repeated crashes.
//!
//! Each seed runs a few replicas on one volume through many restarts. Every reply is checked against a
//! [`model`] built only from requests and replies, and all data is read back after each crash. The invariants
//! are in [`crate::invariants`].
//!
//! The model allows only these deviations:
//! - An unacknowledged append may or may not survive, but must not leave a gap.
//! - A replica with an injected fault may fail requests. So may any replica while the volume is full or
//!   failing.
//! - A bit flip may go undetected only in frames with no later evidence of durability: the last flush of a
//!   replica that crashed within a second of it (see `storage::recovery`). The model identifies those frames
//!   from the replies alone.

mod audit;
mod failure;
mod faults;
pub mod harness;
mod model;
mod workload;
mod world;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use storage::mutants::Mutant;

pub use failure::Failure;

use self::world::World;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The mutant to enable.
    pub mutant: Option<Mutant>,
    /// Print every operation, reply and fault to standard error.
    pub verbose: bool,
}

/// Statistics of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Crash-recover cycles.
    pub cycles: u64,
    /// Replies received.
    pub replies: u64,
    /// Batches read back and compared.
    pub batches_checked: u64,
    /// Bits flipped.
    pub flips: u64,
    /// Running digest of every disk step and every reply.
    pub trace: u64,
}

/// Runs one seed.
pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = World::new(seed, options);
    let mut rng = SmallRng::seed_from_u64(seed.rotate_left(17) ^ 0x776f_726b);
    let boots = rng.random_range(3..16);
    let outcome = (0..boots).try_for_each(|_| world.run_boot(&mut rng));
    match outcome.and_then(|()| world.heal(&mut rng)) {
        Ok(()) => Ok(world.summary()),
        Err(violation) => Err(world.failure(seed, violation)),
    }
}
