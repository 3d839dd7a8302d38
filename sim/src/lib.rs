//! The deterministic simulator, which drives the production core with simulated disks, networks and clocks.

pub mod bootstrap;
pub mod broker;
mod client_port;
pub mod cluster;
pub mod consensus;
pub mod disk;
mod driver;
pub mod harness;
pub mod invariants;
pub mod maintenance;
pub mod membership;
mod node_config;
pub mod raft;
pub mod raft_log;
pub mod scale;
pub mod store;
mod worlds;

pub use worlds::{SCENARIOS, WORLDS, World};
