//! Each world under a fixed set of seeds, its stories, and the bugs it has to find.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

mod broker;
mod cluster;
mod cluster_groups;
mod cluster_loss;
mod cluster_moments;
mod cluster_records;
mod common;
mod consensus;
mod disk_conformance;
mod disk_faults;
mod disk_power_loss;
mod forming;
mod membership;
mod raft;
mod raft_log;
mod store;
mod store_journal;
mod store_many;
mod store_removal;
mod store_scenarios;
mod store_spares;
mod upkeep;

/// As in the simulator's own program, and for its reason.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
