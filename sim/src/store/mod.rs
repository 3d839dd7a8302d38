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
//!   replica that crashed within a second of it (see `storage::recovery`), or whose checkpoint was in two
//!   damaged state log files. The model identifies those frames from the replies alone.
//! - A corrupt journal record loses those of its frames that had not reached the log file. Only reads of
//!   exactly those frames may fail.

mod audit;
mod faults;
pub mod harness;
mod model;
mod state_log;
mod workload;
mod world;

use self::world::World;
use crate::harness::{Options, Outcome, Simulation, summary};

summary! {
    /// Crash-recover cycles.
    cycles,
    /// Replies received.
    replies,
    /// Batches read back and compared.
    batches_checked,
    /// Bits flipped.
    flips,
    /// Fences that were only in the state log when both of its files were damaged.
    fences_at_risk,
    /// Seals that such damage erased.
    seals_lost,
}

pub(crate) fn run(seed: u64, options: Options) -> Outcome {
    World::new(seed, options).run()
}
