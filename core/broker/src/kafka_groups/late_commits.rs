//! Keeps a delayed TxnOffsetCommit out of its producer's next transaction, where it could make a group skip records.
//!
//! Below version 5, the request does not say which transaction it belongs to. But a client that gives one up goes on
//! over a newer connection. So once that connection has sent offsets, the producer's older ones may send no more. A
//! refused request loses its connection, and a live client's retry on a new one passes.

use types::collections::SortedMap;

use crate::api::event::ConnectionId;
use crate::api::kafka::transactions::{InTransaction, Producer};

/// Limit on the transactional ids. One that is evicted is unprotected until it sends offsets again.
const IDS_MAX: usize = 65_536;

/// The newest connection on which each transactional id has sent offsets to this node, by the id's digest.
#[derive(Debug, Default)]
pub(super) struct Senders(SortedMap<u128, Sender>);

#[derive(Debug)]
struct Sender {
    producer: Producer,
    connection: ConnectionId,
}

impl Senders {
    /// Notes the request, unless it may be a delayed one. Its user must be allowed to write with that id.
    pub(super) fn admit(&mut self, transaction: InTransaction, connection: ConnectionId) -> bool {
        let InTransaction { id, producer, may_add } = transaction;
        // From version 5 on, each transaction has an epoch of its own, which fences a delayed request.
        if may_add {
            return true;
        }
        match self.0.get(&id.0) {
            Some(newest) if newest.producer == producer && newest.connection > connection => return false,
            None if self.0.len() >= IDS_MAX => self.evict_beside(id.0),
            Some(_) | None => {}
        }
        self.0.insert(id.0, Sender { producer, connection });
        true
    }

    /// Digests are uniform, so this evicts a random id.
    fn evict_beside(&mut self, digest: u128) {
        let neighbour = self.0.range(digest..).chain(self.0.range(..digest)).next();
        if let Some((&evicted, _)) = neighbour {
            self.0.remove(&evicted);
        }
    }
}
