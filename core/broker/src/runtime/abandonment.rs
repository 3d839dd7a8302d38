//! Decides whether a batch without a sequence number may still be stored.
//!
//! A client that gave up on a request has sent it again, and then its later ones. Storing the first attempt after
//! those would put an old value last. Each such batch therefore has a [`Receipt`], which the write path presents
//! wherever the batch has waited.
//!
//! - Only a batch that has no offsets is refused, so it is certainly not stored.
//! - A batch that has no receipt is never refused: one with a sequence number, with `acks=0`, or of the broker's own.
//! - A primary may refuse a forwarded batch freely. Its sender knows the client, and decides whether to try again.
//!
//! A batch is refused if:
//!
//! - It reached the machine before the end of a *pause*, which is a long gap between two steps of the node.
//! - It has waited too long when it is about to go to a primary, or to ask for a segment. That includes the wait for
//!   the login and for the connection's earlier requests, except long polls.
//! - Its client has closed, and the batch has waited for a moment, or its range has lost its primary.
//! - A peer forwarded it, and that peer's connection has ended.
//! - It follows a refused batch of the same connection and range, and would overtake the retry. The checksum identifies
//!   that retry. A client may also rebuild or drop the batch, so this rule soon expires.
//!
//! A batch that has offsets is decided by its segment's quorum or seal. If the seal leaves it out, it is checked again.
//! One that waits for its own node's new segment has no time limit: the registration succeeds only if no other segment
//! came between, so a retry can only be behind it.
//!
//! The forwarding node can be paused after its last check. So its request carries the time by which it must reach the
//! peer connection. When that connection times out, the node resets the socket, or its kernel would deliver the batch
//! once the network heals.

use std::time::Duration;

use peer::message::primary::SubBatch;
use types::collections::SortedMap;
use types::{Instant, NodeId, RangeId};

use crate::api::event::ConnectionId;
use crate::api::stats::AbandonedStats;
use crate::arrival::{Arrival, CLOSED_WAIT_MAX, PAUSE_THRESHOLD, READ_DELAY_MAX, earliest_arrival};
use crate::probe::probe;

/// How long a batch may look for a primary. An ordinary failover is well within it.
pub(crate) const ROUTING_TIME_MAX: Duration = Duration::from_secs(5);
/// How long after a refusal a batch can arrive that its client sent before it saw the refusal.
const PIPELINE_TIME: Duration = READ_DELAY_MAX;
/// By then, the batches that were held behind a refused one are too old to need its entry.
const REFUSAL_RETENTION: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Abandonment {
    /// When the node's latest pause ended.
    resumed_at: Option<Instant>,
    /// The connections that have sent such a batch, until their clients close them.
    clients: SortedMap<ConnectionId, Client>,
    /// The current connection of each peer that has forwarded a batch over it.
    links: SortedMap<NodeId, LinkNumber>,
    last_link: LinkNumber,
    stats: AbandonedStats,
}

/// Who sent a batch, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Receipt {
    sender: Sender,
    /// The batch reached this machine no earlier.
    earliest: Instant,
    /// When the node got it.
    received_at: Instant,
    /// When it began to wait, which may have been in its connection.
    waiting_since: Instant,
}

/// What is about to happen to a batch. Each stage has the conditions of the one before it, and one more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// It gets offsets in the segment that it was queued for. A retry can only be behind it, however long that took.
    Storing,
    /// It goes to a primary or asks for a new segment, where a retry may have been first.
    Routing,
    /// The same, after the range has lost or changed its primary.
    Rerouting,
}

/// The batch that a receipt is presented for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject {
    pub(crate) range: RangeId,
    /// The checksum of its records, by which its retry is recognized.
    pub(crate) crc: u32,
}

#[derive(Clone, Copy, Debug)]
enum Sender {
    Client(ConnectionId),
    Peer(NodeId, LinkNumber),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LinkNumber(u64);

#[derive(Debug, Default)]
struct Client {
    refusals: SortedMap<RangeId, Refusal>,
    last_refused_at: Instant,
}

/// A refused batch, which those that are pipelined behind it must not overtake.
#[derive(Debug)]
struct Refusal {
    crc: u32,
    at: Instant,
    /// The batches that the node gets before this time are refused too. The retry brings it forward.
    until: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Paused,
    Expired,
    Closed,
}

impl Abandonment {
    /// Takes the times of two consecutive steps. Returns the gap between them if that is a pause.
    pub(crate) fn on_step(&mut self, before: Instant, now: Instant) -> Option<Duration> {
        let gap = now.since(before);
        if gap <= PAUSE_THRESHOLD {
            return None;
        }
        self.resumed_at = Some(now);
        Some(gap)
    }

    /// Call as soon as the node gets the request, because it may wait before it reaches the write path.
    pub(crate) fn on_arrival(&mut self, now: Instant, connection: ConnectionId, arrival: &mut Arrival) {
        arrival.received_at = now;
        if arrival.is_closed {
            self.on_closed(connection);
        } else {
            self.clients.entry(connection).or_default();
        }
    }

    pub(crate) fn on_closed(&mut self, connection: ConnectionId) {
        self.clients.remove(&connection);
    }

    /// The receipt for the sub-batches that `node` has just forwarded. A peer does not say when it sent them.
    pub(crate) fn on_forwarded(&mut self, now: Instant, node: NodeId) -> Receipt {
        let link = *self.links.entry(node).or_insert_with(|| {
            self.last_link.0 += 1;
            self.last_link
        });
        Receipt {
            sender: Sender::Peer(node, link),
            earliest: earliest_arrival(now),
            received_at: now,
            waiting_since: now,
        }
    }

    /// The peer has told its clients that the outcome of their batches is unknown.
    pub(crate) fn on_link_ended(&mut self, node: NodeId) {
        self.links.remove(&node);
    }

    /// Whether the batch must fail now. If so, that is counted, and the batches behind it will fail too.
    pub(crate) fn refuses(&mut self, now: Instant, receipt: Receipt, batch: Subject, stage: Stage) -> bool {
        let cause = self.cause_to_refuse(now, receipt, stage);
        let client = match receipt.sender {
            Sender::Client(connection) => self.clients.get_mut(&connection),
            Sender::Peer(..) => None,
        };
        let Some(cause) = cause else {
            let is_behind = client.is_some_and(|client| client.is_behind_refusal(receipt, batch));
            probe!("write: a batch is pipelined behind an abandoned one", is_behind);
            self.stats.pipelined += u64::from(is_behind);
            return is_behind;
        };
        probe!("write: a batch may have been abandoned");
        if let Some(client) = client {
            client.on_refusal(now, batch, cause);
        }
        match cause {
            Cause::Paused => self.stats.paused += 1,
            Cause::Expired => self.stats.expired += 1,
            Cause::Closed => self.stats.closed += 1,
        }
        true
    }

    fn cause_to_refuse(&self, now: Instant, receipt: Receipt, stage: Stage) -> Option<Cause> {
        if self.resumed_at.is_some_and(|resumed_at| receipt.earliest < resumed_at) {
            return Some(Cause::Paused);
        }
        let waited = now.since(receipt.waiting_since);
        let is_gone = match receipt.sender {
            Sender::Client(connection) => {
                (stage == Stage::Rerouting || waited > CLOSED_WAIT_MAX)
                    && !self.clients.contains_key(&connection)
            }
            Sender::Peer(node, link) => self.links.get(&node) != Some(&link),
        };
        if is_gone {
            return Some(Cause::Closed);
        }
        (stage >= Stage::Routing && waited > ROUTING_TIME_MAX).then_some(Cause::Expired)
    }

    pub(crate) fn stats(&self) -> AbandonedStats {
        self.stats
    }
}

impl Receipt {
    /// `arrival` has passed [`Abandonment::on_arrival`].
    pub(crate) fn of_client(connection: ConnectionId, arrival: Arrival) -> Self {
        let Arrival { earliest, waited, received_at, .. } = arrival;
        Self {
            sender: Sender::Client(connection),
            earliest: earliest.unwrap_or(received_at),
            received_at,
            waiting_since: Instant(received_at.0.saturating_sub(waited.as_micros() as u64)),
        }
    }

    /// The receipt for one sub-batch of a peer's request, unless a late copy of that would be recognized.
    pub(crate) fn for_forwarded(self, sub_batch: &SubBatch) -> Option<Self> {
        let is_recognized =
            sub_batch.sequence.is_some() || sub_batch.transaction.is_some() || sub_batch.import.is_some();
        (!is_recognized).then_some(self)
    }

    pub(crate) fn received_at(self) -> Instant {
        self.received_at
    }
}

impl Client {
    fn on_refusal(&mut self, now: Instant, batch: Subject, cause: Cause) {
        if now.since(self.last_refused_at) > REFUSAL_RETENTION {
            self.refusals.clear();
        }
        self.last_refused_at = now;
        // Only a pause leaves a client's later batches unread, or unsent because its socket is full.
        let until = if cause == Cause::Paused { now.plus(PIPELINE_TIME) } else { now };
        // The client retries its oldest batch first.
        let oldest = self.refusals.get(&batch.range).filter(|earlier| now < earlier.until);
        let refusal = match oldest {
            Some(oldest) => Refusal { until: until.max(oldest.until), ..*oldest },
            None => Refusal { crc: batch.crc, at: now, until },
        };
        self.refusals.insert(batch.range, refusal);
    }

    fn is_behind_refusal(&mut self, receipt: Receipt, batch: Subject) -> bool {
        let Some(refusal) = self.refusals.get_mut(&batch.range) else { return false };
        let is_retry = batch.crc == refusal.crc && receipt.received_at >= refusal.at;
        if is_retry {
            refusal.until = refusal.until.min(receipt.received_at);
        }
        receipt.received_at < refusal.until
    }
}
