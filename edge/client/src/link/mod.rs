//! The client side of one connection, as a sans-I/O state machine.
//!
//! [`Link`] tracks correlation ids, in-flight requests, open push streams and the send and receive buffers.
//! The caller performs the I/O and enforces timeouts.
//!
//! Invariants:
//! - Every ticket passed to [`Link::send`] or [`Link::subscribe`] is returned exactly once: by
//!   [`Link::receive`] with its response or the end of its stream, or by [`Link::abandon`].
//! - A protocol error is permanent. No frame after an invalid one is decoded.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use wire::request::{StreamAck, Subscribe};
use wire::response::Reply;
use wire::{ApiKey, Page, Payload, Request, Response, frame};

use crate::Error;

/// Protocol state of one client connection. `T` is the ticket: a caller-defined value returned with each
/// response.
#[derive(Debug)]
pub struct Link<T> {
    frame_bytes_max: usize,
    last_id: u32,
    in_flight: BTreeMap<u32, PendingRequest<T>>,
    stream: Option<Stream<T>>,
    /// Ids of the streams opened with [`Link::open_stream`].
    multiplexed_streams: BTreeSet<u32>,
    outgoing: BytesMut,
    incoming: BytesMut,
    sent: u64,
    broken: Option<Error>,
    accepts_keepalives: bool,
    throttle_notice: Option<u64>,
}

#[derive(Debug)]
struct PendingRequest<T> {
    api_key: ApiKey,
    ticket: T,
    /// Send order. Unlike correlation ids, it does not wrap.
    order: u64,
}

#[derive(Debug)]
struct Stream<T> {
    id: u32,
    ticket: T,
    order: u64,
}

/// A message decoded from the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received<T> {
    /// The response to a request, with that request's ticket.
    Response(T, Response),
    /// One or more records from the stream opened with [`Link::subscribe`].
    Push(Page),
    /// The broker refused or terminated the stream; the response is always an error. The two cases cannot
    /// always be distinguished, and the broker disconnects after terminating a stream, so discard the
    /// connection.
    StreamEnded(T, Response),
    /// The acknowledgement with this correlation id was refused and returned no credit. The stream continues.
    /// Id 0 means that the broker could not attribute the error to a request.
    AckRefused(u32, Response),
    /// A message for the stream with this id from [`Link::open_stream`]: the open confirmation, a push or the
    /// final error.
    StreamResponse(u32, Response),
}

impl<T> Link<T> {
    /// Creates the state for a new connection that accepts frames of up to `frame_bytes_max` bytes.
    #[must_use]
    pub fn new(frame_bytes_max: usize) -> Self {
        Self {
            frame_bytes_max,
            last_id: 0,
            in_flight: BTreeMap::new(),
            stream: None,
            multiplexed_streams: BTreeSet::new(),
            outgoing: BytesMut::new(),
            incoming: BytesMut::new(),
            sent: 0,
            broken: None,
            accepts_keepalives: false,
            throttle_notice: None,
        }
    }

    /// Encodes a request into the send buffer. The caller must bound the requests in flight, because ids are
    /// 32 bits wide.
    ///
    /// Panics on `subscribe`, `open_stream` and `stream_ack`. They do not have exactly one response, so they
    /// have their own methods.
    pub fn send(&mut self, request: &Request, ticket: T) {
        let api_key = request.api_key();
        assert!(!is_stream_api(api_key), "stream requests must use subscribe, open_stream or ack");
        let id = self.next_id();
        request.encode(id, &mut self.outgoing);
        self.sent += 1;
        self.in_flight.insert(id, PendingRequest { api_key, ticket, order: self.sent });
    }

    /// Opens a push stream that takes over the connection. Until the stream ends and the ticket is returned,
    /// the broker accepts only [`ack`](Self::ack). Panics if such a stream is already open.
    ///
    /// Our consumers use [`open_stream`](Self::open_stream). The simulator uses this to check that the broker
    /// still serves older clients.
    pub fn subscribe(&mut self, subscribe: &Subscribe, ticket: T) {
        assert!(self.stream.is_none(), "connection is already subscribed");
        let id = self.next_id();
        Request::Subscribe(subscribe.clone()).encode(id, &mut self.outgoing);
        self.sent += 1;
        self.stream = Some(Stream { id, ticket, order: self.sent });
    }

    /// Opens a multiplexed push stream and returns its stream id.
    pub fn open_stream(&mut self, subscribe: Subscribe) -> u32 {
        let id = self.next_id();
        Request::OpenStream(subscribe).encode(id, &mut self.outgoing);
        self.multiplexed_streams.insert(id);
        id
    }

    /// Commits a cursor and returns credit to the broker. The broker responds only on failure, using the
    /// returned correlation id.
    pub fn ack(&mut self, ack: &StreamAck) -> u32 {
        let id = self.next_id();
        Request::StreamAck(ack.clone()).encode(id, &mut self.outgoing);
        id
    }

    /// Ids start at 1 and wrap to 1. Id 0 is reserved for unsolicited broker errors.
    fn next_id(&mut self) -> u32 {
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(1);
            let is_stream_id = self.stream.as_ref().is_some_and(|stream| stream.id == self.last_id);
            if !is_stream_id
                && !self.multiplexed_streams.contains(&self.last_id)
                && !self.in_flight.contains_key(&self.last_id)
            {
                return self.last_id;
            }
        }
    }

    /// Returns the send buffer. Advance it past the bytes written to the socket.
    pub fn outgoing(&mut self) -> &mut BytesMut {
        &mut self.outgoing
    }

    /// Returns the receive buffer. Append the bytes read from the socket.
    pub fn incoming(&mut self) -> &mut BytesMut {
        &mut self.incoming
    }

    /// Returns how many more bytes the partially received frame needs, or 0 if there is none.
    #[must_use]
    pub fn missing_bytes(&self) -> usize {
        frame::missing_bytes(&self.incoming).unwrap_or(0)
    }

    /// Borrows the send buffer and the receive buffer together, in that order.
    pub fn buffers(&mut self) -> (&mut BytesMut, &mut BytesMut) {
        (&mut self.outgoing, &mut self.incoming)
    }

    /// Returns the number of requests awaiting a response, not counting open streams.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns whether a request is in flight or a stream is open.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !self.in_flight.is_empty() || self.stream.is_some() || !self.multiplexed_streams.is_empty()
    }

    /// Skips keepalive frames from now on. Call this after negotiating [`wire::features::KEEPALIVE`].
    pub fn accept_keepalives(&mut self) {
        self.accepts_keepalives = true;
    }

    /// The user's quota in bytes per second, if the broker has said since the last call that it holds a request.
    pub fn take_throttle_notice(&mut self) -> Option<u64> {
        self.throttle_notice.take()
    }

    /// Decodes the next message from the receive buffer. Returns `None` if more bytes are needed.
    ///
    /// After an error the connection is unusable; call [`abandon`](Self::abandon).
    pub fn receive(&mut self) -> Result<Option<Received<T>>, Error> {
        if let Some(error) = &self.broken {
            return Err(error.clone());
        }
        self.decode_next().inspect_err(|error| self.broken = Some(error.clone()))
    }

    fn decode_next(&mut self) -> Result<Option<Received<T>>, Error> {
        let reply = loop {
            let body = frame::take(&mut self.incoming, self.frame_bytes_max).map_err(oversized)?;
            let Some(body) = body else { return Ok(None) };
            let reply = Reply::split(body).map_err(|e| protocol_error(&e))?;
            if !(self.accepts_keepalives && reply.ok && reply.correlation_id == 0) {
                break reply;
            }
            if let Some(quota) = reply.payload.first_chunk() {
                self.throttle_notice = Some(u64::from_be_bytes(*quota));
            }
        };
        if let Some(pending) = self.in_flight.remove(&reply.correlation_id) {
            return self.on_response(pending, reply).map(Some);
        }
        let id = reply.correlation_id;
        if self.multiplexed_streams.contains(&id) {
            if !reply.ok {
                self.multiplexed_streams.remove(&id);
            }
            let response = reply.decode(ApiKey::OpenStream).map_err(|e| protocol_error(&e))?;
            return Ok(Some(Received::StreamResponse(id, response)));
        }
        match self.stream.take() {
            None => Err(unsolicited_reply_error(reply)),
            Some(stream) if stream.id == reply.correlation_id => {
                self.on_stream_reply(stream, reply).map(Some)
            }
            Some(stream) => {
                self.stream = Some(stream);
                decode_ack_error(reply).map(Some)
            }
        }
    }

    fn on_response(&mut self, pending: PendingRequest<T>, reply: Reply) -> Result<Received<T>, Error> {
        match reply.decode(pending.api_key) {
            Ok(response) => Ok(Received::Response(pending.ticket, response)),
            Err(error) => {
                // Keep the ticket so that `abandon` returns it.
                let id = self.next_id();
                self.in_flight.insert(id, pending);
                Err(protocol_error(&error))
            }
        }
    }

    fn on_stream_reply(&mut self, stream: Stream<T>, reply: Reply) -> Result<Received<T>, Error> {
        match reply.decode(ApiKey::Subscribe) {
            Ok(Response::Ok(Payload::Page(page))) if page.count > 0 => {
                self.stream = Some(stream);
                Ok(Received::Push(page))
            }
            Ok(end @ (Response::Error(_) | Response::UnknownError(_))) => {
                Ok(Received::StreamEnded(stream.ticket, end))
            }
            Ok(Response::Ok(_)) => {
                self.stream = Some(stream);
                Err(Error::Protocol("empty push".to_owned()))
            }
            Err(error) => {
                self.stream = Some(stream);
                Err(protocol_error(&error))
            }
        }
    }

    /// Discards the buffers and returns the tickets of all pending requests and of the open stream, in send
    /// order.
    pub fn abandon(&mut self) -> Vec<T> {
        self.outgoing.clear();
        self.incoming.clear();
        self.multiplexed_streams.clear();
        let pending = std::mem::take(&mut self.in_flight).into_values();
        let mut tickets: Vec<_> = pending.map(|pending| (pending.order, pending.ticket)).collect();
        tickets.extend(self.stream.take().map(|stream| (stream.order, stream.ticket)));
        tickets.sort_unstable_by_key(|(order, _)| *order);
        tickets.into_iter().map(|(_, ticket)| ticket).collect()
    }
}

/// Whether the broker answers this request with pushes or not at all.
pub(crate) fn is_stream_api(api_key: ApiKey) -> bool {
    matches!(api_key, ApiKey::Subscribe | ApiKey::StreamAck | ApiKey::OpenStream)
}

/// Turns an error response into an [`Error`].
#[doc(hidden)]
pub fn into_payload(response: Response) -> Result<Payload, Error> {
    match response {
        Response::Ok(payload) => Ok(payload),
        Response::Error(reason) => Err(Error::Refused(reason)),
        Response::UnknownError(token) => {
            Err(Error::RefusedUnknown(String::from_utf8_lossy(&token).into_owned()))
        }
    }
}

pub(crate) fn stored_count(payload: &Payload) -> Result<u32, Error> {
    payload.stored_count().ok_or_else(unexpected_payload)
}

/// The id of each of the `records` that `payload` acknowledges, or none if the broker did not tell them.
pub(crate) fn stored_ids(payload: &Payload, records: &[u8]) -> Vec<types::RecordId> {
    let Payload::StoredAt(stored) = payload else { return Vec::new() };
    stored.ids(records).unwrap_or_default()
}

pub(crate) fn unexpected_payload() -> Error {
    Error::Protocol("unexpected response type".to_owned())
}

pub(crate) fn protocol_error(error: &dyn std::fmt::Display) -> Error {
    Error::Protocol(error.to_string())
}

/// A length far beyond any record more likely comes from a server with another protocol.
fn oversized(error: frame::TooLarge) -> Error {
    if error.length > types::limits::REPLICA_FRAME_BYTES_MAX {
        return protocol_error(&error);
    }
    Error::ResponseTooLarge { bytes: error.length, max: error.limit }
}

/// Decodes an error that arrives on a subscribed connection under an id other than the stream's. An error
/// that closes the connection fails the link.
fn decode_ack_error<T>(reply: Reply) -> Result<Received<T>, Error> {
    let id = reply.correlation_id;
    let response = reply.decode_error().map_err(|e| protocol_error(&e))?;
    match response {
        Response::Error(reason) if reason.closes_connection() => Err(Error::Refused(reason)),
        Response::Ok(_) | Response::Error(_) | Response::UnknownError(_) => {
            Ok(Received::AckRefused(id, response))
        }
    }
}

/// Interprets a reply that matches no request: a connection-level error if its id is 0, otherwise a protocol
/// violation.
fn unsolicited_reply_error(reply: Reply) -> Error {
    if reply.correlation_id != 0 {
        return Error::Protocol("unknown correlation id".to_owned());
    }
    match reply.decode_error() {
        Ok(Response::Error(reason)) => Error::Refused(reason),
        Ok(Response::UnknownError(token)) => {
            Error::RefusedUnknown(String::from_utf8_lossy(&token).into_owned())
        }
        Ok(Response::Ok(_)) => Error::Protocol("unsolicited success response".to_owned()),
        Err(error) => Error::Protocol(error.to_string()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
