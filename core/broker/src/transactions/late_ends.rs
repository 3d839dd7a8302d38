//! Keeps a delayed EndTxn from deciding its producer's next transaction.
//!
//! Below version 5, the request does not say which transaction it ends. But a copy that its client has given up is on a
//! connection that was opened before the next transaction began, and that the client has not used since. A refused
//! request loses its connection, and a live client's retry on a new one passes.
//!
//! Nothing here is stored or sent to a peer, and all times are of this process.

use types::Instant;

use crate::api::event::ConnectionId;

/// The connections on which such a request may decide one open transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deciders {
    /// The newest one that has added partitions or a group. An older one may have been given up with both an addition
    /// and an EndTxn in flight.
    adder: Option<ConnectionId>,
    /// Any other must have been opened after this.
    since: Instant,
}

impl Deciders {
    /// For a transaction that begins now, or that this node takes over without knowing its connections.
    pub(super) fn new(now: Instant) -> Self {
        Self { adder: None, since: now }
    }

    /// Call for each AddPartitionsToTxn or AddOffsetsToTxn that succeeds.
    pub(super) fn on_added(&mut self, connection: ConnectionId, is_repetition: bool, now: Instant) {
        self.adder = self.adder.max(Some(connection));
        // Otherwise a client that repeats both requests, on two connections, could be refused for ever.
        if !is_repetition {
            self.since = now;
        }
    }

    pub(super) fn has_adder(&self) -> bool {
        self.adder.is_some()
    }

    pub(super) fn includes(&self, connection: ConnectionId, opened_at: Instant) -> bool {
        self.adder == Some(connection) || opened_at > self.since
    }
}
