//! INV-51: memory use is bounded by configuration, regardless of client load.

use super::{Violation, ensure};

/// Checks the number of long polls pending on an idle node.
pub fn long_polls(count: usize, max: usize) -> Result<(), Violation> {
    ensure(count <= max, "INV-51", || format!("{count} long polls are pending, limit {max}"))
}

/// Checks the number of outstanding disk jobs, which may be a few per in-flight request.
pub fn jobs(count: usize, max: usize) -> Result<(), Violation> {
    ensure(count <= max, "INV-51", || format!("{count} disk jobs are outstanding, expected at most {max}"))
}

/// Checks that a resource is released once all requests are answered and all clients have disconnected.
pub fn no_leak(resource: &str, leaked: bool) -> Result<(), Violation> {
    ensure(!leaked, "INV-51", || format!("the node still holds {resource} with no client connected"))
}

/// Checks that a stream's unacknowledged records fit its window.
pub fn credit(stream: impl std::fmt::Display, in_flight: u32, window: u32) -> Result<(), Violation> {
    ensure(in_flight <= window, "INV-51", || {
        format!("{stream}: {in_flight} records in flight exceed the window of {window}")
    })
}

/// Checks that a stream's previous push was written before the next.
pub fn one_push(stream: impl std::fmt::Display, pushing: bool) -> Result<(), Violation> {
    ensure(!pushing, "INV-51", || format!("{stream}: a push was sent before the previous one was written"))
}
