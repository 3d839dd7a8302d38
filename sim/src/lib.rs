//! The deterministic simulator, which drives the production core with simulated disks, networks and clocks.

pub mod bootstrap;
pub mod broker;
mod client_port;
pub mod cluster;
pub mod consensus;
pub mod disk;
pub mod harness;
pub mod invariants;
pub mod maintenance;
pub mod membership;
pub mod raft;
pub mod raft_log;
pub mod scale;
pub mod store;
mod worlds;

pub use worlds::{SCENARIOS, WORLDS, World};

/// The build that a seed's nodes start on. The first half of each thousand stays at machine version 1, like a
/// cluster whose upgrade is not finalized.
fn build_for_seed(seed: u64) -> ::broker::Build {
    if seed % 1000 < 500 { ::broker::Build::FIRST } else { ::broker::Build::CURRENT }
}
