//! The `broker` world: checks that a single node keeps its client-visible guarantees through any crash.
//!
//! Clients use the real client connection and codec, over byte streams that are fragmented at random. The
//! real server connection passes their requests to the real node. Both volumes are simulated and lose
//! power together. After a few boots the faults stop, and all acknowledged data must be readable.
//!
//! - [`model`] is the oracle. It observes requests and replies at the node, where they are totally ordered,
//!   so the set of legal replies is exact. Clients then check that they receive each reply once and
//!   unchanged.
//! - [`audit`] describes every topic after each boot and after each topic or range change.
//! - In a boot without faults, a request may fail only through the client's own error. In some boots the only
//!   fault is one replica that cannot be sealed, which must fail no produce.
//! - Not covered: passwords and connection limits (tested in the server), and corruption (the `store` world).

mod action_order;
mod audit;
mod checker;
mod client;
mod crash_points;
mod fault_schedule;
mod heal;
mod log_events;
mod logins;
mod model;
mod network;
mod process;
mod server;
mod workload;
mod world;

use self::world::World;
use crate::harness::{Options, Outcome, Simulation, summary};

summary! {
    boots,
    /// Replies sent by the node.
    replies,
    /// Records acknowledged.
    acknowledged,
    /// Records delivered and compared.
    delivered,
    /// Position commits acknowledged.
    commits,
    /// Splits and merges.
    range_changes,
    /// Produce requests stored while a replica of the topic could not be sealed.
    unblocked_produces,
    /// Orphan replicas found at startup.
    orphans,
    /// A topic was being created, or was new and had no acknowledged records.
    crashes_in_topic_creation,
    /// A segment was being sealed for reaching its size or age limit.
    crashes_in_roll,
    /// A split or merge was committed, but one of its children had no segment yet.
    crashes_in_split,
    /// The subset of `crashes_in_split` in which the parent's segment was still active.
    crashes_in_handover,
}

pub(crate) fn run(seed: u64, options: Options) -> Outcome {
    World::new(seed, options).run()
}
