//! Reassembles incoming frames into messages and tracks each stream's receive window.
//!
//! Starting a message beyond the window, or sending chunks that do not match the declared length, is a
//! protocol violation.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::Reader;
use types::collections::{SortedMap, SortedSet};
use types::limits;

use super::frame::{CONTINUATION, Frame};
use super::outbox::window_cost;
use crate::message::{Category, Kind};
use crate::stream::StreamId;

/// A message of up to this many chunks is allocated once, so it is not copied as it grows. The limit keeps
/// memory proportional to the received bytes, whatever length the peer declares.
const CHUNKS_RESERVED_MAX: usize = 16;

/// A reassembled message that has not been decoded yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RawMessage {
    pub(super) kind: u16,
    pub(super) call: u32,
    /// Empty if the kind is unknown.
    pub(super) bytes: Bytes,
    pub(super) permit: WindowPermit,
}

/// The part of its stream's window that a received message occupies. Return it with
/// [`Link::release`](crate::Link::release).
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the stream stalls unless its permits are released"]
pub struct WindowPermit {
    pub(super) stream: StreamId,
    pub(super) cost: u64,
}

#[derive(Debug)]
struct Partial {
    kind: u16,
    call: u32,
    total: usize,
    received: usize,
    /// `None` if the kind is unknown, in which case the body is discarded.
    bytes: Option<BytesMut>,
}

#[derive(Debug, Default)]
struct Incoming {
    /// Window cost of messages started but not yet released.
    unreleased: u64,
    /// Window cost released but not yet credited to the peer.
    unsent_credit: u64,
    partial: Option<Partial>,
}

/// All incoming streams.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    streams: SortedMap<StreamId, Incoming>,
    /// The streams that have enough unsent credit to send it.
    credit_due: SortedSet<StreamId>,
}

impl Inbox {
    /// Processes a frame and returns the message it completes, if any. The error describes a protocol
    /// violation.
    pub(super) fn on_frame(&mut self, frame: Frame) -> Result<Option<RawMessage>, &'static str> {
        let stream = StreamId::from_number(frame.stream).ok_or("invalid stream id")?;
        let incoming = self.streams.entry(stream).or_default();
        let (mut partial, chunk) = if frame.kind == CONTINUATION {
            let partial = incoming.partial.take().ok_or("continuation frame without a message")?;
            if frame.body.is_empty() {
                return Err("empty chunk");
            }
            (partial, frame.body)
        } else {
            if incoming.partial.is_some() {
                return Err("new message before the previous one is complete");
            }
            let (partial, chunk) = start_message(stream, frame.kind, frame.body)?;
            if incoming.unreleased >= stream.class().window() {
                return Err("flow-control window exceeded");
            }
            incoming.unreleased += window_cost(partial.total);
            (partial, chunk)
        };
        partial.received += chunk.len();
        if partial.received > partial.total {
            return Err("message exceeds its declared length");
        }
        let is_complete = partial.received == partial.total;
        // Even a single frame is copied. In the tail cache, a slice would pin the whole read buffer.
        let bytes = match &mut partial.bytes {
            None => Bytes::new(),
            Some(bytes) if is_complete && bytes.is_empty() => Bytes::copy_from_slice(&chunk),
            Some(bytes) => {
                if bytes.is_empty() {
                    bytes.reserve(partial.total.min(CHUNKS_RESERVED_MAX * chunk.len()));
                }
                bytes.put(chunk);
                if is_complete { std::mem::take(bytes).freeze() } else { Bytes::new() }
            }
        };
        if !is_complete {
            incoming.partial = Some(partial);
            return Ok(None);
        }
        let permit = WindowPermit { stream, cost: window_cost(partial.total) };
        Ok(Some(RawMessage { kind: partial.kind, call: partial.call, bytes, permit }))
    }

    /// Frees the window space of a processed message.
    pub(super) fn release(&mut self, permit: &WindowPermit) {
        let incoming = self.streams.get_mut(&permit.stream).expect("a permit belongs to a known stream");
        incoming.unreleased -= permit.cost;
        incoming.unsent_credit += permit.cost;
        if incoming.unsent_credit >= permit.stream.class().window() / 4 {
            self.credit_due.insert(permit.stream);
        }
    }

    /// Takes the next credit to send. Credit is batched until it reaches a quarter of the window. This cannot
    /// deadlock, because a blocked peer has a full window outstanding.
    pub(super) fn take_credit(&mut self) -> Option<(StreamId, u64)> {
        let stream = self.credit_due.pop_first()?;
        let incoming = self.streams.get_mut(&stream).expect("credit belongs to a known stream");
        Some((stream, std::mem::take(&mut incoming.unsent_credit)))
    }

    /// Bytes buffered for incomplete messages.
    #[cfg(test)]
    pub(super) fn buffered_bytes(&self) -> usize {
        let partial = self.streams.values().filter_map(|incoming| incoming.partial.as_ref());
        partial.filter_map(|partial| partial.bytes.as_ref()).map(BytesMut::len).sum()
    }
}

/// Validates a message's first frame, and returns its reassembly state and first chunk.
fn start_message(stream: StreamId, kind: u16, body: Bytes) -> Result<(Partial, Bytes), &'static str> {
    let mut reader = Reader::new(body);
    let truncated = "truncated message header";
    let total = reader.u32().map_err(|_| truncated)? as usize;
    let call = reader.u32().map_err(|_| truncated)?;
    let chunk = reader.take(reader.remaining()).expect("taking the remaining bytes cannot fail");
    if total > stream.class().message_bytes_max() {
        return Err("message exceeds the size limit");
    }
    if chunk.is_empty() && total > 0 {
        return Err("empty chunk");
    }
    match Category::of(kind).ok_or("invalid message kind")? {
        Category::OneWay if call != 0 => return Err("one-way message with a call id"),
        Category::Request | Category::Reply if call == 0 => return Err("request or reply without a call id"),
        Category::OneWay | Category::Request | Category::Reply => {}
    }
    let bytes = Kind::from_number(kind).map(|_| BytesMut::new());
    Ok((Partial { kind, call, total, received: 0, bytes }, chunk))
}

const _: () = assert!(limits::PEER_CHUNK_BYTES <= limits::PEER_MESSAGE_BYTES_MAX);
