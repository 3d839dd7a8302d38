//! When a batch without a sequence number reached the node, from which the node tells whether its client may have
//! given it up. See the broker's `runtime::abandonment`.

use std::time::Duration;

use types::Instant;

/// A longer gap between two steps of a node is a *pause*. A running node has a timer every 250 ms.
pub const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// How long a running node is assumed to need, at most, to read a socket that it is waiting for.
pub const READ_DELAY_MAX: Duration = Duration::from_millis(500);
/// A client may close its connection right after a request, and still means it. A batch that has waited for longer
/// than this is dropped once its client has closed.
pub const CLOSED_WAIT_MAX: Duration = Duration::from_secs(1);

/// Accompanies each batch without a sequence number whose client waits for the result. All times are on the clock
/// that the driver gives the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arrival {
    /// The request's first byte reached this machine no earlier. `None` if the driver hands on its input at once.
    pub earliest: Option<Instant>,
    /// How long the request has waited for its login and for the node's earlier answers. A wait for a quota or for
    /// memory does not count, because a client under a quota would then never get through.
    pub waited: Duration,
    /// Whether the client has already closed its side of the connection.
    pub is_closed: bool,
    /// When the node got the request. The node sets it.
    pub received_at: Instant,
}

/// When input that a waiting reader got at `read_at` can have arrived, at the earliest, unless the node was paused.
/// If it was, this is before the end of the pause.
#[must_use]
pub fn earliest_arrival(read_at: Instant) -> Instant {
    Instant(read_at.0.saturating_sub(READ_DELAY_MAX.as_micros() as u64))
}
