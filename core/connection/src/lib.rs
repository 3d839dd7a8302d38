//! The broker's side of a client connection, as a state machine without I/O.
//!
//! ```text
//! Handshake ──(login accepted)──▶ Connection:   bytes in ──▶ events for the node
//!                                               bytes out ◀── replies and pushes
//! ```
//!
//! The driver (the server or the simulator) moves the bytes, keeps the timeouts, verifies credentials and
//! runs the slow work that [`Step`] hands it. Its [`Host`] supplies budgets and receives metrics.
//!
//! [`kafka`](mod@crate::kafka) is the same for clients of the Kafka protocol.

mod arrivals;
mod handshake;
mod hello;
mod host;
mod in_flight;
pub mod kafka;
#[cfg(test)]
#[allow(dead_code, reason = "the broker's tests use more of it")]
#[path = "../../broker/src/tests/disk.rs"]
mod memory_disk;
mod parse;
mod serving;
mod streams;
#[cfg(test)]
mod tests;

pub use handshake::{Credential, Handshake, LoginStep};
pub use host::{Host, Unlimited};
pub use in_flight::IN_FLIGHT_MAX;
pub use parse::{JobResult, ORDINARY_REQUEST_BYTES_MAX, ParseJob, Produced};
pub use serving::{ClientEvent, Connection, Exit, Step};

/// Minimum size of the read buffer.
pub const READ_BYTES_MIN: usize = 16 * 1024;

/// What all connections of a node have in common.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub frame_bytes_max: usize,
    /// The largest Kafka batch that the node has memory for, both as sent and uncompressed.
    pub batch_bytes_max: usize,
    /// Sent in `hello`, so that clients can detect a broker of another cluster.
    pub cluster_id: types::ControlPlaneId,
    /// Sent in an early `hello`, so that clients know whether to try a default password.
    pub is_development: bool,
}

impl Settings {
    /// The frame limit of the requests that carry Kafka batches: a Produce, an import and a restore.
    fn batch_frame_bytes_max(&self) -> usize {
        self.frame_bytes_max.max(self.batch_bytes_max + types::limits::BATCH_ENVELOPE_BYTES)
    }
}
