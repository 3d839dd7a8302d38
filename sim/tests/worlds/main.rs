//! Runs each world with a fixed set of seeds, along with its scenarios and the mutants it must detect.

#![allow(clippy::unwrap_used)]

mod bootstrap;
mod broker;
mod cluster;
mod cluster_fault_sweep;
mod cluster_groups;
mod cluster_loss;
mod cluster_records;
mod common;
mod consensus;
mod disk_conformance;
mod disk_faults;
mod disk_power_loss;
mod maintenance;
mod membership;
mod raft;
mod raft_log;
mod store;
mod store_journal;
mod store_many_replicas;
mod store_preallocation;
mod store_removal;
mod store_scenarios;

/// Simulated disks allocate heavily, so use the same allocator as the simulator binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
