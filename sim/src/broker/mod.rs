//! The `broker` world: checks that a single node keeps its client-visible guarantees through any crash.
//!
//! Clients use the real client connection and codec, over byte streams that are fragmented at random. A
//! simulated server connection passes their requests to the real node. Both volumes are simulated and lose
//! power together. After a few boots the faults stop, and all acknowledged data must be readable.
//!
//! - [`model`] is the oracle. It observes requests and replies at the node, where they are totally ordered,
//!   so the set of legal replies is exact. Clients then check that they receive each reply once and
//!   unchanged.
//! - [`audit`] describes every topic after each boot and after each topic or range change.
//! - In a boot without faults, a request may fail only through the client's own error. In some boots the only
//!   fault is one segment that cannot be sealed, and only requests that need its range may fail.
//! - Not covered: passwords and connection limits (tested in the server), and corruption (the `store` world).

mod audit;
mod checker;
mod client;
mod crash_points;
mod failure;
mod fault_schedule;
mod heal;
mod log_events;
mod logins;
mod model;
mod network;
mod process;
mod server_conn;
mod translate;
mod workload;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use broker::mutants::Mutant;

pub use crash_points::CrashPoints;
pub use failure::Failure;

use self::world::World;
use crate::invariants::Violation;

/// Options for a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The mutant to enable, if any.
    pub mutant: Option<Mutant>,
    /// Print every request, reply, log event and fault to stderr.
    pub verbose: bool,
}

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub boots: u64,
    /// Replies sent by the node.
    pub replies: u64,
    /// Records acknowledged.
    pub acknowledged: u64,
    /// Records delivered and compared.
    pub delivered: u64,
    /// Position commits acknowledged.
    pub commits: u64,
    /// Splits and merges.
    pub range_changes: u64,
    /// Produce requests stored while another range of the topic could not seal its segment.
    pub unblocked_produces: u64,
    /// Orphan replicas found at startup.
    pub orphans: u64,
    /// Crashes, by the operation they interrupted.
    pub crash_points: CrashPoints,
    /// Virtual time in microseconds.
    pub micros: u64,
    /// Running digest of every disk step and reply.
    pub trace: u64,
}

impl Summary {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        self.boots += other.boots;
        self.replies += other.replies;
        self.acknowledged += other.acknowledged;
        self.delivered += other.delivered;
        self.commits += other.commits;
        self.range_changes += other.range_changes;
        self.unblocked_produces += other.unblocked_produces;
        self.orphans += other.orphans;
        self.crash_points.add(other.crash_points);
        self.micros += other.micros;
        self.trace = self.trace.rotate_left(1) ^ other.trace;
    }
}

/// Runs one seed.
pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = World::new(seed, options);
    // A failed assertion in the code under test fails only this seed.
    let outcome = catch_unwind(AssertUnwindSafe(|| world.run_fault_phase().and_then(|()| world.heal())));
    match outcome {
        Ok(Ok(())) => Ok(world.summary()),
        Ok(Err(violation)) => Err(world.failure(seed, violation)),
        Err(_) => Err(world.failure(seed, Violation::new("PANIC", "an assertion failed, see above"))),
    }
}
