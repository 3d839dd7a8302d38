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

use self::world::World;
use crate::harness::{Options, Outcome, Simulation, summary};

summary! {
    /// Process starts.
    boots,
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
    /// Messages delivered.
    messages,
}

pub(crate) fn run(seed: u64, options: Options) -> Outcome {
    World::new(seed, options).run()
}
