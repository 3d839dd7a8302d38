//! Simulates gossip membership on a faulty and hostile network.
//!
//! Each seed runs 3 to 50 nodes that discover each other through a few seed nodes. Packets are dropped,
//! duplicated, reordered, delayed, forged and replayed, and links are cut in one or both directions. Nodes
//! pause, crash, leave, and return with a new address or a skewed clock. Then all faults heal, and the live
//! nodes must converge within a time limit.
//!
//! - [`checker`] verifies that an incarnation never decreases (C-9), exceeds the persisted ceiling or is
//!   reused after a restart. The world also checks that forged and replayed packets have no effect, that no
//!   node is mistaken for a duplicate, and that memory stays bounded.
//! - [`loss`] is a separate measurement with only packet loss: false positives, detection latency and
//!   bandwidth.
//!
//! Sockets are not simulated. The `membership` crate's own tests cover two nodes that share an id.

mod attacker;
mod checker;
mod fault_schedule;
mod heal;
pub mod loss;
mod network;
mod node;
mod world;

use membership::mutants::Mutant;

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
    /// Packets delivered.
    pub packets: u64,
    /// Member status changes observed.
    pub changes: u64,
    /// Members declared dead while their process was running.
    pub false_deaths: u64,
    /// Times a running process raised its incarnation.
    pub renewals: u64,
    /// Packets forged or replayed.
    pub attacks: u64,
    /// The longest time from healing to convergence.
    pub heal_micros: u64,
    /// Virtual time, microseconds.
    pub micros: u64,
    /// Running digest of everything that happened.
    pub trace: u64,
}

impl Summary {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        self.boots += other.boots;
        self.packets += other.packets;
        self.changes += other.changes;
        self.false_deaths += other.false_deaths;
        self.renewals += other.renewals;
        self.attacks += other.attacks;
        self.heal_micros = self.heal_micros.max(other.heal_micros);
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
            Err(Failure { world: "membership", scenario: None, seed, micros: world.now, violation })
        }
    }
}
