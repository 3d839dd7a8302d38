//! Multi-Raft: runs all Raft groups of one node over one shared log and one clock.
//!
//! `registry` records the node's current and former replicas, `host::persistence` connects the groups to the
//! log, and `envelope` defines the messages between nodes. Entry contents, addressing and transport belong to
//! the caller.
//!
//! Invariants:
//! - A replica starts only after the registry, which is stored in the same log, has recorded it durably. A
//!   node never reuses a replica id, whatever happens to its files.
//! - A replaced replica's data is deleted before its successor starts.
//! - A removed replica keeps responding until a leader confirms that it may delete its state.
//! - A snapshot that replaces a log is durable before any later storage request starts.

pub mod action;
pub mod envelope;
pub mod heartbeat_batch;
pub mod host;
mod registry;
#[cfg(test)]
mod tests;

pub use action::{Action, Stop};
pub use envelope::RaftEnvelope;
pub use heartbeat_batch::Heartbeat;
pub use host::{Config, Host};
