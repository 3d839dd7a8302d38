//! Gets a connection past the broker's login limits: resumes the previous session, and waits when told to.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use wire::Reason;
use wire::response::Hello;

use super::Options;
use super::socket::Socket;
use crate::Error;
use crate::backoff::Backoff;

/// The session of a password login, which only the broker at `address` knows.
#[derive(Clone)]
pub(super) struct SessionToken {
    pub(super) address: String,
    pub(super) token: Bytes,
}

impl std::fmt::Debug for SessionToken {
    /// Omits the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionToken").field("address", &self.address).finish_non_exhaustive()
    }
}

/// A failed connection attempt, with the delay that the broker asked for.
pub(super) struct LoginFailure {
    pub(super) error: Error,
    pub(super) retry_after: Option<Duration>,
}

impl From<Error> for LoginFailure {
    fn from(error: Error) -> Self {
        Self { error, retry_after: None }
    }
}

/// Connects to `options.address`. Retries a login that is refused for now, within `reconnect_timeout`.
pub(super) async fn connect(
    options: &Options,
    session: Option<SessionToken>,
) -> Result<(Socket, Hello), Error> {
    let mut token = session.filter(|session| session.address == options.address).map(|session| session.token);
    let started = Instant::now();
    let mut backoff = Backoff::new(options.seed);
    loop {
        let is_resuming = token.is_some();
        let LoginFailure { error, retry_after } = match Socket::open(options, token.take()).await {
            Ok(opened) => return Ok(opened),
            Err(failure) => failure,
        };
        match error {
            // The session has ended, but the password may still be valid.
            Error::Refused(_) | Error::RefusedUnknown(_) if is_resuming => continue,
            Error::Refused(Reason::RateLimitExceeded | Reason::Overloaded) => {}
            _ => return Err(error),
        }
        // The backoff spreads out the clients that were given the same time.
        let delay = retry_after.unwrap_or_default() + backoff.next_delay();
        if started.elapsed() + delay > options.reconnect_timeout {
            return Err(error);
        }
        (options.on_retry)(&error);
        sleep(delay).await;
    }
}
