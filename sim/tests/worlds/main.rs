//! Runs each world with a fixed set of seeds, along with its scenarios.

#![allow(clippy::unwrap_used)]

mod common;
mod disk_conformance;
mod disk_faults;
mod disk_power_loss;
mod disk_scheduler;
mod scenarios;
mod seeds;
mod store_cache;
mod store_conformance;
mod store_erasure;
mod store_journal;
mod store_many_replicas;
mod store_preallocation;
mod store_removal;
mod store_scenarios;
mod store_state_log;
mod store_write_back;

/// Simulated disks allocate heavily, so use the same allocator as the simulator binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
