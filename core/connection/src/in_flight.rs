//! Tracks a connection's in-flight requests and what to do with each reply.
//!
//! Produce requests overlap only with each other. Request numbers are never reused.

use std::collections::VecDeque;

use bytes::Bytes;
use interface::budget::Charge;
use interface::{FetchFormat, NewPassword, Request};
use types::Instant;
use wire::{ApiKey, Reason};

use crate::Produced;

/// Maximum in-flight produce requests per connection.
pub const IN_FLIGHT_MAX: usize = 1024;
/// In-flight produce bytes per connection at which no further request starts. A single request may exceed it.
pub(crate) const IN_FLIGHT_BYTES_MAX: usize = 32 * 1024 * 1024;

/// An in-flight request.
pub(crate) struct Slot<C> {
    pub(crate) correlation_id: u32,
    pub(crate) operation: ApiKey,
    pub(crate) received_at: Instant,
    /// Decompressed size of the request's records.
    pub(crate) bytes: usize,
    /// Counts the request against its user's share of the request pool.
    pub(crate) memory: Charge,
    /// Set for a produce request.
    pub(crate) produced: Option<Produced>,
    pub(crate) format: FetchFormat,
    /// `None` sends the reply to the client.
    pub(crate) continuation: Option<Box<Continuation>>,
    /// The change to audit when the reply arrives.
    pub(crate) change: Option<C>,
}

impl<C> Slot<C> {
    pub(crate) fn new(correlation_id: u32, operation: ApiKey, received_at: Instant, memory: Charge) -> Self {
        Self {
            correlation_id,
            operation,
            received_at,
            bytes: 0,
            memory,
            produced: None,
            format: FetchFormat::Records,
            continuation: None,
            change: None,
        }
    }

    pub(crate) fn then(self, continuation: Continuation) -> Self {
        Self { continuation: Some(Box::new(continuation)), ..self }
    }
}

/// The next step of a request that takes several.
pub(crate) enum Continuation {
    /// The reply says whether the user may produce. If so, parse the frame.
    Parse,
    /// The reply is an admin check. If it passed, respond with this error.
    Refuse(Reason),
    /// The reply is an admin check. If it passed, hash the password.
    HashPassword(NewPassword, Bytes),
    /// The password is being hashed. Submit the change to the node when that is done.
    ApplyPassword(NewPassword),
}

/// The in-flight requests, oldest first.
pub(crate) struct InFlightRequests<C> {
    /// `None` marks a request that completed out of order.
    slots: VecDeque<Option<Slot<C>>>,
    /// Request number of the first slot.
    first: u64,
    count: usize,
    bytes: usize,
    /// Whether the in-flight request must run alone.
    is_exclusive: bool,
    /// Whether the in-flight request is a fetch, which may long-poll.
    is_polling: bool,
    /// Whether the in-flight request may open a stream.
    is_opening_stream: bool,
}

impl<C> InFlightRequests<C> {
    /// Creates an empty set whose first request number is `first`.
    pub(crate) fn starting_at(first: u64) -> Self {
        Self {
            slots: VecDeque::new(),
            first,
            count: 0,
            bytes: 0,
            is_exclusive: false,
            is_polling: false,
            is_opening_stream: false,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn is_polling(&self) -> bool {
        self.is_polling
    }

    /// Whether a request that must run alone is in flight, and is no long poll.
    pub(crate) fn is_blocking(&self) -> bool {
        self.is_exclusive && !self.is_polling
    }

    /// Whether decoding must pause, because an open stream changes the meaning of the next frame.
    pub(crate) fn is_opening_stream(&self) -> bool {
        self.is_opening_stream
    }

    pub(crate) fn can_start(&self, request: &Request) -> bool {
        self.is_empty() || (request.can_pipeline() && self.can_pipeline())
    }

    /// Whether one more pipelined request may start.
    pub(crate) fn can_pipeline(&self) -> bool {
        !self.is_exclusive
            && self.count < IN_FLIGHT_MAX
            && self.slots.len() < 2 * IN_FLIGHT_MAX
            && self.bytes < IN_FLIGHT_BYTES_MAX
    }

    /// Records a request as in flight and returns its number.
    pub(crate) fn start(&mut self, slot: Slot<C>, request: &Request) -> u64 {
        self.is_polling = matches!(request, Request::Fetch(_));
        self.is_opening_stream = matches!(request, Request::Subscribe(_) | Request::OpenStream(_));
        self.start_internal(slot, request.can_pipeline())
    }

    /// Records a step that the client did not send, such as hashing, and returns its number.
    pub(crate) fn start_internal(&mut self, slot: Slot<C>, overlaps: bool) -> u64 {
        let number = self.first + self.slots.len() as u64;
        self.count += 1;
        self.bytes += slot.bytes;
        self.is_exclusive = !overlaps;
        self.slots.push_back(Some(slot));
        number
    }

    /// Removes a request. Returns `None` if it is not in flight.
    pub(crate) fn finish(&mut self, number: u64) -> Option<Slot<C>> {
        let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
        let slot = self.slots.get_mut(index)?.take()?;
        self.count -= 1;
        self.bytes -= slot.bytes;
        self.is_exclusive = false;
        self.is_polling = false;
        self.is_opening_stream = false;
        while let Some(None) = self.slots.front() {
            self.slots.pop_front();
            self.first += 1;
        }
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use broker::{Fetch, Produce};

    use super::*;

    fn produce() -> Request {
        Request::Produce(Produce {
            compression: types::Compression::None,
            topic: None,
            records: Bytes::new(),
            count: 0,
            crc: 0,
            sequence: None,
            routing: wire::request::Routing::Current,
            partitioned: None,
            wants_ids: false,
            arrival: None,
        })
    }

    fn fetch() -> Request {
        let format = FetchFormat::Records;
        Request::Fetch(Fetch {
            topic: None,
            cursor: None,
            group: None,
            member: None,
            max: 0,
            wait_ms: 0,
            format,
            scan: None,
            stops_at_loss: false,
        })
    }

    fn slot(correlation_id: u32) -> Slot<()> {
        sized(correlation_id, 1)
    }

    fn sized(correlation_id: u32, bytes: usize) -> Slot<()> {
        Slot { bytes, ..Slot::new(correlation_id, ApiKey::Produce, Instant(0), Charge::default()) }
    }

    #[test]
    fn only_produce_requests_are_pipelined() {
        let mut in_flight = InFlightRequests::starting_at(7);
        assert!(in_flight.can_start(&fetch()));
        let first = in_flight.start(slot(1), &produce());
        let second = in_flight.start(slot(2), &produce());
        assert_eq!((first, second), (7, 8));
        assert!(in_flight.can_start(&produce()) && !in_flight.can_start(&fetch()));
        assert_eq!(in_flight.finish(second).unwrap().correlation_id, 2);
        assert_eq!(in_flight.finish(first).unwrap().correlation_id, 1);
        assert!(in_flight.finish(first).is_none(), "the request already finished");
        let poll = in_flight.start(slot(3), &fetch());
        assert_eq!(poll, 9);
        assert!(in_flight.is_polling() && !in_flight.can_start(&produce()));
        in_flight.finish(poll).unwrap();
        assert!(in_flight.is_empty() && !in_flight.is_polling());
        in_flight.start_internal(slot(4), false);
        assert!(!in_flight.can_start(&produce()));
    }

    #[test]
    fn count_and_bytes_are_bounded_but_one_oversized_request_is_allowed() {
        let mut in_flight = InFlightRequests::starting_at(0);
        in_flight.start(sized(1, IN_FLIGHT_BYTES_MAX + 1), &produce());
        assert!(!in_flight.can_start(&produce()));
        in_flight.finish(0).unwrap();
        for id in 0..u32::try_from(IN_FLIGHT_MAX).unwrap() {
            assert!(in_flight.can_start(&produce()));
            in_flight.start(slot(id), &produce());
        }
        assert!(!in_flight.can_start(&produce()));
    }
}
