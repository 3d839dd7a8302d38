//! Deterministic Raft tests. The harness supplies storage, network and clock, one event at a time.

#![allow(clippy::unwrap_used)]

mod durability;
mod fast_election;
mod harness;
mod hostile;
mod reconfigure;
mod replication;
mod single_node;
mod snapshots;
