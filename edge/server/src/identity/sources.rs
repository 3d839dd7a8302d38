//! Takes password attempts from one source in turn, and remembers how they ended.
//!
//! Taking turns makes the failure limit exact, gives each source one place in the hashing queue, and lets
//! the first of many equal logins verify the password for the others. A source is an IPv4 address or an IPv6
//! /64 network, because one host can use all of the latter.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::pool::Priority;

/// At this many sources, those without a login in progress are forgotten.
const SOURCES_MAX: usize = 32_768;
/// How long a history is kept after its last unsuccessful attempt.
const RETENTION: Duration = Duration::from_secs(10 * 60);

/// The recent attempts of one source. A success does not clear them, or one valid account would restore
/// the priority of a source that guesses the passwords of others.
#[derive(Debug, Default)]
pub(super) struct History {
    priority: Priority,
    was_overloaded: bool,
    failed_at: Option<Instant>,
}

impl History {
    pub(super) fn priority(&self) -> Priority {
        self.priority
    }

    /// When the last unsuccessful attempt ended.
    pub(super) fn failed_at(&self) -> Option<Instant> {
        self.failed_at
    }

    /// Whether a password may be looked up among the verified ones without queueing. After `overloaded`, it
    /// may not: that reply reveals a failed lookup, and would let the source guess without being counted.
    pub(super) fn may_skip_queue(&self) -> bool {
        !self.was_overloaded
    }

    /// Records whether a queued password was right, or `None` if the pool was overloaded.
    pub(super) fn record(&mut self, is_valid: Option<bool>) {
        self.was_overloaded = is_valid.is_none();
        if is_valid != Some(true) {
            self.priority.has_failed |= is_valid.is_some();
            self.priority.attempts = self.priority.attempts.saturating_add(1);
            self.failed_at = Some(Instant::now());
        }
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Source {
    network: IpAddr,
    /// Set if only the attempts with this name count.
    username: Option<Bytes>,
}

/// A login in progress, with the history of its name and source.
pub(super) struct Attempt(Arc<tokio::sync::Mutex<History>>);

impl Attempt {
    pub(super) async fn turn(&self) -> tokio::sync::MutexGuard<'_, History> {
        self.0.lock().await
    }

    pub(super) fn others_in_progress(&self) -> u32 {
        // The table has a reference too.
        Arc::strong_count(&self.0).saturating_sub(2) as u32
    }
}

/// The sources with a login in progress or a recent unsuccessful one.
#[derive(Debug, Default)]
pub(super) struct Sources(Mutex<HashMap<Source, Arc<tokio::sync::Mutex<History>>>>);

impl Sources {
    /// Waits for the earlier attempts from the source of `client`. Dropping the guard ends the turn.
    pub(super) fn turn(&self, client: IpAddr) -> impl Future<Output = OwnedMutexGuard<History>> + use<> {
        self.history(client, None).lock_owned()
    }

    /// A source's attempts with one name have a history of their own.
    pub(super) fn attempt(&self, client: IpAddr, username: Bytes) -> Attempt {
        Attempt(self.history(client, Some(username)))
    }

    fn history(&self, client: IpAddr, username: Option<Bytes>) -> Arc<tokio::sync::Mutex<History>> {
        let network = match client {
            IpAddr::V4(_) => client,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        };
        let mut sources = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if sources.len() >= SOURCES_MAX {
            sources.retain(|_, history| Arc::strong_count(history) > 1);
        }
        sources.entry(Source { network, username }).or_default().clone()
    }

    /// Forgets expired histories.
    pub(super) fn sweep(&self, now: Instant) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).retain(|_, history| {
            Arc::strong_count(history) > 1
                || history
                    .try_lock()
                    .is_ok_and(|history| history.failed_at.is_some_and(|at| at + RETENTION > now))
        });
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_network_shares_its_turn_and_its_history_until_that_expires() {
        let sources = Sources::default();
        let turn = |address: &str| sources.turn(address.parse().unwrap()).now_or_never();
        let mut first = turn("2001:db8::1").unwrap();
        sources.sweep(Instant::now());
        assert!(turn("2001:db8::2").is_none() && turn("2001:db8:0:1::1").is_some());
        first.record(None);
        assert!(!first.may_skip_queue() && !first.priority().has_failed);
        first.record(Some(false));
        first.record(Some(true));
        assert!(first.may_skip_queue());
        drop(first);
        sources.sweep(Instant::now());
        assert_eq!(turn("2001:db8::2").unwrap().priority(), Priority { has_failed: true, attempts: 2 });
        sources.sweep(Instant::now() + RETENTION);
        assert_eq!(turn("2001:db8::2").unwrap().priority(), Priority::default());
    }
}
