//! Segment and Raft log storage on top of the small [`disk::Disk`] trait.
//!
//! Each component is a state machine that emits disk jobs and consumes their completions. Nothing here blocks
//! or knows about quorums or topics.

pub mod disk;
pub mod format;
pub mod raft_log;
mod recovery;
pub mod salvage;
pub mod segment;
pub mod store;
