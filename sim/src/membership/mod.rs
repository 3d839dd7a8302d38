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

use self::world::World;
use crate::harness::{Options, Outcome, Simulation, summary};

summary! {
    /// Process starts.
    boots,
    /// Packets delivered.
    packets,
    /// Member status changes observed.
    changes,
    /// Members declared dead while their process was running.
    false_deaths,
    /// Times a running process raised its incarnation.
    renewals,
    /// Packets forged or replayed.
    attacks,
    /// The longest time from healing to convergence.
    heal_micros_max,
}

pub(crate) fn run(seed: u64, options: Options) -> Outcome {
    World::new(seed, options).run()
}
