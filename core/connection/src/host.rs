//! What a connection shares with the others of its process: budgets, password rules, metrics and the audit
//! log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use interface::budget::Charge;
use interface::{Fetched, NewPassword, Reply, Request};
use types::Instant;
use wire::ApiKey;

use crate::Produced;

/// Answers a connection's questions and observes its requests. No method may block. The defaults limit
/// nothing and record nothing.
pub trait Host {
    /// Describes a change for the audit log, until its outcome is known.
    type Change;

    /// Hands over the memory that was reserved for the frame that is now complete.
    fn finish_frame(&mut self) -> Charge {
        Charge::default()
    }

    /// Whether a request with `bytes` of records may start, in which case `memory` pays for it. After
    /// `false`, each step asks again. `is_alone` says that the connection has nothing in flight.
    fn may_start(&mut self, _: &Request, _bytes: usize, _memory: &mut Charge, _is_alone: bool) -> bool {
        true
    }

    /// The request that [`may_start`](Self::may_start) has held up will not start. The next must pay for itself.
    fn cancel_start(&mut self) {}

    /// Whether an invalid produce of `bytes` has been counted against the quota, so that it may be answered. After
    /// `false`, each step asks again.
    fn may_refuse_produce(&mut self, _bytes: usize) -> bool {
        true
    }

    /// Counts a produce request against the user's request rate.
    fn is_rate_limited(&mut self, _user: &Arc<str>, _received_at: Instant) -> bool {
        false
    }

    fn allows_password(&self, _username: &[u8], _password: &[u8]) -> bool {
        true
    }

    /// Returns a client-supplied password hash, if logins can be verified against it.
    fn importable_hash<'a>(&self, hash: &'a [u8]) -> Option<&'a str> {
        std::str::from_utf8(hash).ok()
    }

    /// The client's IP address, which descriptions of consumer groups show.
    fn address(&self) -> Option<std::net::IpAddr> {
        None
    }

    /// The client addresses of the other nodes.
    fn other_brokers(&self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Returns `None` if the request is not audited.
    fn describe_request(&self, _: &Request) -> Option<Self::Change> {
        None
    }

    fn describe_password(&self, _: &NewPassword) -> Option<Self::Change> {
        None
    }

    fn audit(&mut self, _: &Self::Change, _user: &str, _: ApiKey, _: &Reply) {}

    fn on_hello(&mut self, _client_id: &Arc<str>, _software: &str) {}

    fn on_request(&mut self, _: ApiKey) {}

    /// Also reports the errors with which the connection answers by itself.
    fn on_reply(&mut self, _: ApiKey, _: &Reply, _elapsed: Duration, _: Option<&Produced>) {}

    /// A request of about this size was denied, and its response has not been written yet.
    fn on_denied(&mut self, _bytes: usize) {}

    fn on_push(&mut self, _: &Fetched) {}

    /// A stream has opened, or the last one has ended.
    fn on_streaming(&mut self, _is_streaming: bool) {}
}

/// A host with only the defaults.
#[derive(Debug)]
pub struct Unlimited;

impl Host for Unlimited {
    type Change = ();
}
