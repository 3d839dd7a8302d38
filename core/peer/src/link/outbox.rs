//! Send queues and stream scheduling.
//!
//! Messages are split into frames only when the output buffer has space, so urgent messages can overtake
//! large ones. Control streams go first, and the others are served round-robin, one frame each.
//!
//! A stream starts a message only while its in-flight bytes are below the window. A started message is always
//! finished, so a message larger than the window cannot get stuck.

use std::collections::VecDeque;
use std::ops::Bound;

use bytes::{Buf, BufMut};
use types::collections::{SortedMap, SortedSet};
use types::{VectoredBuf, limits};

use super::frame::{self, CONTINUATION, HEADER_BYTES, MESSAGE_HEADER_BYTES};
use crate::stream::{Class, StreamId};

/// Fixed window cost per message, which bounds the number of small messages in flight.
const MESSAGE_OVERHEAD: u64 = 64;

/// The window space that a message of `bytes` bytes occupies.
pub(super) fn window_cost(bytes: usize) -> u64 {
    bytes as u64 + MESSAGE_OVERHEAD
}

/// An encoded message waiting to be framed.
#[derive(Debug)]
struct QueuedMessage {
    kind: u16,
    call: u32,
    bytes: VectoredBuf,
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<QueuedMessage>,
    /// The unsent remainder of the message in progress.
    partial: Option<VectoredBuf>,
    /// Window cost of started messages that the peer has not credited yet.
    in_flight: u64,
}

impl Queue {
    fn is_ready(&self, class: Class) -> bool {
        self.partial.is_some() || (!self.messages.is_empty() && self.in_flight < class.window())
    }
}

/// All outgoing streams.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queues: SortedMap<StreamId, Queue>,
    /// The streams with unsent bytes. Most are idle, and every poll of the link looks for a ready one.
    backlogged: SortedSet<StreamId>,
    bytes: usize,
    /// Replaces [`limits::PEER_QUEUE_BYTES_MAX`].
    pub(super) bytes_max: Option<usize>,
    /// Round-robin positions: the last control stream and the last other stream served.
    last_served: (Option<StreamId>, Option<StreamId>),
}

/// The peer returned more credit than was in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ExcessCredit;

impl Outbox {
    /// Queued bytes, including per-message overhead.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Queues a message on its stream. Returns `false` if the outbox is full.
    pub(super) fn push(&mut self, stream: StreamId, kind: u16, call: u32, bytes: VectoredBuf) -> bool {
        let size = bytes.remaining() + MESSAGE_OVERHEAD as usize;
        if self.bytes + size > self.bytes_max.unwrap_or(limits::PEER_QUEUE_BYTES_MAX) {
            return false;
        }
        self.bytes += size;
        self.backlogged.insert(stream);
        self.queues.entry(stream).or_default().messages.push_back(QueuedMessage { kind, call, bytes });
        true
    }

    /// Applies flow-control credit from the peer.
    pub(super) fn credit(&mut self, stream: StreamId, bytes: u64) -> Result<(), ExcessCredit> {
        let queue = self.queues.get_mut(&stream).ok_or(ExcessCredit)?;
        queue.in_flight = queue.in_flight.checked_sub(bytes).ok_or(ExcessCredit)?;
        Ok(())
    }

    /// Appends frames until `out` reaches `PEER_OUT_BYTES` or no stream is ready.
    pub(super) fn fill(&mut self, out: &mut VectoredBuf) {
        while !self.backlogged.is_empty() && out.remaining() < limits::PEER_OUT_BYTES {
            let Some(stream) = self.next_stream() else { return };
            self.put_frame(stream, out);
        }
    }

    fn next_stream(&mut self) -> Option<StreamId> {
        let first_non_control = StreamId::for_key(Class::Request, 0);
        if let Some(stream) = self.round_robin(self.last_served.0, |stream| stream < first_non_control) {
            self.last_served.0 = Some(stream);
            return Some(stream);
        }
        let stream = self.round_robin(self.last_served.1, |stream| stream >= first_non_control)?;
        self.last_served.1 = Some(stream);
        Some(stream)
    }

    /// The first ready candidate after `last`, wrapping around.
    fn round_robin(
        &self,
        last: Option<StreamId>,
        is_candidate: impl Fn(StreamId) -> bool,
    ) -> Option<StreamId> {
        let after = last.map_or(Bound::Unbounded, Bound::Excluded);
        let mut rotation = self.backlogged.range((after, Bound::Unbounded)).chain(&self.backlogged).copied();
        rotation.find(|stream| is_candidate(*stream) && self.queues[stream].is_ready(stream.class()))
    }

    fn put_frame(&mut self, stream: StreamId, out: &mut VectoredBuf) {
        let queue = self.queues.get_mut(&stream).expect("a scheduled stream has a queue");
        let (mut rest, capacity, kind) = match queue.partial.take() {
            Some(rest) => (rest, limits::PEER_CHUNK_BYTES, CONTINUATION),
            None => {
                let message = queue.messages.pop_front().expect("a ready stream has a message");
                let total = message.bytes.remaining();
                queue.in_flight += window_cost(total);
                self.bytes -= MESSAGE_OVERHEAD as usize;
                let capacity = limits::PEER_CHUNK_BYTES - MESSAGE_HEADER_BYTES;
                let length = MESSAGE_HEADER_BYTES + total.min(capacity);
                frame::put_header(out.fields(), length, stream.number(), message.kind);
                out.fields().put_u32(u32::try_from(total).expect("messages are far below 4 GiB"));
                out.fields().put_u32(message.call);
                (message.bytes, capacity, message.kind)
            }
        };
        let chunk_len = rest.remaining().min(capacity);
        if kind == CONTINUATION {
            frame::put_header(out.fields(), chunk_len, stream.number(), CONTINUATION);
        }
        rest.move_to(out, chunk_len);
        self.bytes -= chunk_len;
        queue.partial = (!rest.is_empty()).then_some(rest);
        if queue.partial.is_none() && queue.messages.is_empty() {
            self.backlogged.remove(&stream);
        }
    }
}

const _: () = assert!(limits::PEER_CHUNK_BYTES > HEADER_BYTES + MESSAGE_HEADER_BYTES);

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::*;

    fn rope(bytes: usize) -> VectoredBuf {
        let mut rope = VectoredBuf::new();
        rope.push_shared(Bytes::from(vec![1; bytes]));
        rope
    }

    fn stream(class: Class, lane: u64) -> StreamId {
        StreamId::for_key(class, lane)
    }

    /// Fills one output buffer and returns the stream of each frame.
    fn order(outbox: &mut Outbox) -> Vec<StreamId> {
        let mut out = VectoredBuf::new();
        outbox.fill(&mut out);
        let mut bytes = BytesMut::from(&out.copy_to_bytes(out.remaining())[..]);
        let mut order = Vec::new();
        while let Some(frame) = frame::take(&mut bytes, limits::PEER_CHUNK_BYTES).unwrap() {
            order.push(StreamId::from_number(frame.stream).unwrap());
        }
        assert!(bytes.is_empty());
        order
    }

    #[test]
    fn control_goes_first_and_other_streams_round_robin() {
        let mut outbox = Outbox::default();
        let [heartbeat, request, bulk] =
            [Class::Control, Class::Request, Class::Bulk].map(|class| stream(class, 0));
        assert!(outbox.push(bulk, 0x1002, 0, rope(500_000)));
        assert_eq!(order(&mut outbox), [bulk, bulk], "framing stops when the output buffer is full");
        assert!(outbox.push(request, 0x2001, 1, rope(200_000)));
        assert!(outbox.push(heartbeat, 0x1001, 0, rope(100)));
        assert_eq!(order(&mut outbox), [heartbeat, request, bulk]);
        assert_eq!(order(&mut outbox), [request, bulk]);
    }

    #[test]
    fn full_window_blocks_a_stream_until_credited() {
        let mut outbox = Outbox::default();
        let bulk = stream(Class::Bulk, 3);
        for _ in 0..3 {
            assert!(outbox.push(bulk, 0x1002, 0, rope(limits::PEER_BULK_MESSAGE_BYTES_MAX - 1000)));
        }
        let mut frames = 0;
        loop {
            let emitted = order(&mut outbox).len();
            frames += emitted;
            if emitted == 0 {
                break;
            }
        }
        // The second message started because the first did not quite fill the window.
        assert_eq!(frames, 2 * 16);
        let message = window_cost(limits::PEER_BULK_MESSAGE_BYTES_MAX - 1000);
        assert_eq!(outbox.credit(bulk, 2 * message + 1), Err(ExcessCredit));
        assert_eq!(outbox.credit(stream(Class::Bulk, 4), 1), Err(ExcessCredit));
        outbox.credit(bulk, message).unwrap();
        assert_eq!(order(&mut outbox), [bulk, bulk]);
    }

    #[test]
    fn full_queue_rejects_messages_and_drains_to_zero() {
        let mut outbox = Outbox::default();
        let control = stream(Class::Control, 0);
        let mut count = 0;
        while outbox.push(control, 0x1001, 0, rope(limits::PEER_QUEUE_BYTES_MAX / 8)) {
            count += 1;
        }
        assert_eq!(count, 7);
        loop {
            if order(&mut outbox).is_empty() {
                break;
            }
            let in_flight = outbox.queues[&control].in_flight;
            outbox.credit(control, in_flight).unwrap();
        }
        assert_eq!(outbox.bytes(), 0);
    }
}
