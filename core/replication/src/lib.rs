//! The replication protocol for a single segment.
//!
//! - [`primary`] tracks follower progress and computes the committed offset.
//! - [`sealing`] seals a segment whose primary has failed.
//! - [`repair`] restores a missing, incomplete or corrupt replica of a sealed segment.
//!
//! These state machines do no I/O and never see metadata or record bytes. They take offsets and sizes as
//! input and return the requests that the caller must send.

pub mod follower;
mod lag_index;
pub mod primary;
pub mod quorum;
pub mod repair;
pub mod sealing;
pub mod source;
pub mod status;
