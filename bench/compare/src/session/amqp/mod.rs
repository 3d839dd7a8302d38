//! RabbitMQ driver over AMQP 0-9-1. It uses publisher confirms, and the consumer acknowledges half its
//! prefetch window at a time.

mod frame;

use bytes::{Buf, BufMut, BytesMut};

use self::frame::{
    Arguments, FRAME_BYTES, FRAME_BYTES_MAX, Frame, Kind, PROTOCOL_HEADER, put_frame, put_long, put_method,
    put_short, put_table,
};
use super::outstanding::Outstanding;
use super::{Buffers, Error, Role, Session, Sink};
use crate::logs::Log;
use crate::payload::{Records, VALUE_BYTES_MAX};

/// The one channel of each connection.
const CHANNEL: u16 = 1;
/// The `basic` class id.
const BASIC: u16 = 60;
/// Property flag for delivery mode, the only property sent.
const HAS_DELIVERY_MODE: u16 = 1 << 12;
const PERSISTENT: u8 = 2;
/// A `queue.declare` flag.
const DURABLE: u8 = 2;

/// Kind of the queue that is the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Queue {
    Quorum,
    Stream,
}

impl Queue {
    fn name(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }
}

/// A connection to RabbitMQ.
#[derive(Debug)]
pub(crate) struct Amqp {
    role: Role,
    queue: Queue,
    buffers: Buffers,
    is_open: bool,
    outstanding: Outstanding,
    /// Times the log was read, which also names the consumer.
    read_passes: u64,
    delivery: Delivery,
}

/// The record that is arriving.
#[derive(Debug, Default)]
struct Delivery {
    tag: u64,
    /// Body bytes not yet received.
    remaining: usize,
    /// Reassembly buffer for a multi-frame body.
    fragments: Vec<u8>,
    /// Records since the last acknowledgement.
    unacked: u32,
}

impl Amqp {
    pub(crate) fn new(role: Role, queue: Queue) -> Self {
        Self {
            role,
            queue,
            buffers: Buffers::default(),
            is_open: false,
            outstanding: Outstanding::default(),
            read_passes: 0,
            delivery: Delivery::default(),
        }
    }

    fn send(&mut self, channel: u16, id: (u16, u16), arguments: impl FnOnce(&mut BytesMut)) {
        put_method(&mut self.buffers.outgoing, channel, id, arguments);
    }

    /// Processes the next frame. Returns `false` if it is incomplete.
    fn process_next(&mut self, sink: &mut dyn Sink) -> Result<bool, Error> {
        let incoming = std::mem::take(&mut self.buffers.incoming);
        let done = match Frame::parse(&incoming) {
            Ok(Some((frame, used))) => self.on_frame(frame, sink).map(|()| Some(used)),
            Ok(None) => Ok(None),
            Err(error) => Err(error),
        };
        self.buffers.incoming = incoming;
        let used = done?;
        self.buffers.incoming.advance(used.unwrap_or(0));
        Ok(used.is_some())
    }

    fn on_frame(&mut self, frame: Frame<'_>, sink: &mut dyn Sink) -> Result<(), Error> {
        match frame.kind {
            Kind::Method => self.on_method(Arguments(frame.payload), sink),
            Kind::Header => {
                let mut arguments = Arguments(frame.payload);
                let _class_and_weight = arguments.u32()?;
                self.on_content_header(arguments.u64()?, sink)
            }
            Kind::Body => self.on_body(frame.payload, sink),
            Kind::Heartbeat => {
                put_frame(&mut self.buffers.outgoing, Kind::Heartbeat, 0, |_| {});
                Ok(())
            }
        }
    }

    fn on_method(&mut self, mut arguments: Arguments<'_>, sink: &mut dyn Sink) -> Result<(), Error> {
        match (arguments.u16()?, arguments.u16()?) {
            (10, 10) => self.send(0, (10, 11), |out| {
                put_table(out, &[("product", "compare")]);
                put_short(out, "PLAIN");
                put_long(out, b"\0guest\0guest");
                put_short(out, "en_US");
            }),
            (10, 30) => self.on_tune(arguments)?,
            (10, 41) => self.send(CHANNEL, (20, 10), |out| put_short(out, "")),
            (20, 11) => self.on_channel_open(),
            // `queue.declare-ok`, `basic.qos-ok` or `confirm.select-ok`.
            (50 | 60, 11) | (85, 11) => self.is_open = true,
            (BASIC, 60) => self.on_deliver(arguments)?,
            (BASIC, 80) => {
                let (tag, multiple) = (arguments.u64()?, arguments.u8()? & 1 == 1);
                self.on_confirm(tag, multiple, sink)?;
            }
            (BASIC, 120) => return Err(Error::Refused("basic.nack".to_owned())),
            // `basic.consume-ok`.
            (BASIC, 21) => {}
            (10, 50) | (20, 40) => {
                let code = arguments.u16()?;
                let text = String::from_utf8_lossy(arguments.short()?).into_owned();
                return Err(Error::Refused(format!("{code} {text}")));
            }
            _ => return Err(Error::Protocol("an unexpected method")),
        }
        Ok(())
    }

    fn on_tune(&mut self, mut arguments: Arguments<'_>) -> Result<(), Error> {
        let (channels, frame_bytes) = (arguments.u16()?, arguments.u32()?);
        if frame_bytes != 0 && frame_bytes < FRAME_BYTES_MAX {
            return Err(Error::Protocol("the server's frame limit is too small"));
        }
        self.send(0, (10, 31), |out| {
            out.put_u16(channels);
            out.put_u32(FRAME_BYTES_MAX);
            out.put_u16(0);
        });
        self.send(0, (10, 40), |out| {
            put_short(out, "/");
            put_short(out, "");
            out.put_u8(0);
        });
        Ok(())
    }

    fn on_channel_open(&mut self) {
        match self.role {
            Role::Create => self.create_log(Log::FIRST),
            Role::Append => self.send(CHANNEL, (85, 10), |out| out.put_u8(0)),
            Role::Read(prefetch) | Role::Follow(prefetch) => self.send(CHANNEL, (BASIC, 10), |out| {
                out.put_u32(0);
                out.put_u16(u16::try_from(prefetch).unwrap_or(u16::MAX));
                out.put_u8(0);
            }),
        }
    }

    /// Delivery tags start at 1. Tag 0 with `multiple` confirms everything.
    fn on_confirm(&mut self, tag: u64, multiple: bool, sink: &mut dyn Sink) -> Result<(), Error> {
        match (tag.checked_sub(1), multiple) {
            (Some(record), false) => {
                self.outstanding.ack(record).into_iter().for_each(|batch| sink.on_ack(batch));
            }
            (record, true) => {
                let record = record.unwrap_or_else(|| self.outstanding.sent());
                self.outstanding.ack_through(record, |batch| sink.on_ack(batch));
            }
            (None, false) => return Err(Error::Protocol("single confirm with tag 0")),
        }
        Ok(())
    }

    fn on_deliver(&mut self, mut arguments: Arguments<'_>) -> Result<(), Error> {
        let _consumer = arguments.short()?;
        self.delivery.tag = arguments.u64()?;
        Ok(())
    }

    fn on_content_header(&mut self, bytes: u64, sink: &mut dyn Sink) -> Result<(), Error> {
        let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= 2 * VALUE_BYTES_MAX);
        self.delivery.remaining = bytes.ok_or(Error::Protocol("record too large"))?;
        self.delivery.fragments.clear();
        if self.delivery.remaining == 0 {
            sink.record(b"");
            self.ack_delivery();
        }
        Ok(())
    }

    fn on_body(&mut self, fragment: &[u8], sink: &mut dyn Sink) -> Result<(), Error> {
        let delivery = &mut self.delivery;
        if fragment.is_empty() || fragment.len() > delivery.remaining {
            return Err(Error::Protocol("unexpected body frame"));
        }
        delivery.remaining -= fragment.len();
        if delivery.remaining > 0 || !delivery.fragments.is_empty() {
            delivery.fragments.extend_from_slice(fragment);
        }
        if delivery.remaining == 0 {
            let value = if delivery.fragments.is_empty() { fragment } else { &delivery.fragments };
            sink.record(value);
            self.ack_delivery();
        }
        Ok(())
    }

    /// Sends a cumulative acknowledgement after every half prefetch window.
    fn ack_delivery(&mut self) {
        let (Role::Read(prefetch) | Role::Follow(prefetch)) = self.role else { return };
        self.delivery.unacked += 1;
        if self.delivery.unacked >= prefetch / 2 {
            self.delivery.unacked = 0;
            let tag = self.delivery.tag;
            self.send(CHANNEL, (BASIC, 80), |out| {
                out.put_u64(tag);
                out.put_u8(1);
            });
        }
    }
}

impl Session for Amqp {
    fn buffers(&mut self) -> (&mut BytesMut, &mut BytesMut) {
        self.buffers.both()
    }

    fn open(&mut self) {
        self.buffers.outgoing.extend_from_slice(PROTOCOL_HEADER);
    }

    fn is_open(&self) -> bool {
        self.is_open
    }

    fn create_log(&mut self, log: Log) {
        self.is_open = false;
        let queue = self.queue.name();
        self.send(CHANNEL, (50, 10), |out| {
            out.put_u16(0);
            put_short(out, &log.to_string());
            out.put_u8(DURABLE);
            put_table(out, &[("x-queue-type", queue)]);
        });
    }

    fn append(&mut self, log: Log, records: &Records) {
        assert!(records.bytes + FRAME_BYTES <= FRAME_BYTES_MAX as usize, "a record fits one frame");
        let (out, log) = (&mut self.buffers.outgoing, log.to_string());
        for index in 0..records.count {
            put_method(out, CHANNEL, (BASIC, 40), |out| {
                out.put_u16(0);
                put_short(out, "");
                put_short(out, &log);
                out.put_u8(0);
            });
            put_frame(out, Kind::Header, CHANNEL, |out| {
                out.put_u16(BASIC);
                out.put_u16(0);
                out.put_u64(records.bytes as u64);
                out.put_u16(HAS_DELIVERY_MODE);
                out.put_u8(PERSISTENT);
            });
            put_frame(out, Kind::Body, CHANNEL, |out| records.put(index, out));
        }
        self.outstanding.send(records.count);
    }

    fn read(&mut self, log: Log) {
        let name = |number: u64| format!("reading-{number}");
        if self.read_passes > 0 {
            let old = name(self.read_passes);
            self.send(CHANNEL, (BASIC, 30), |out| {
                put_short(out, &old);
                out.put_u8(1);
            });
        }
        self.read_passes += 1;
        let (new, queue) = (name(self.read_passes), self.queue);
        self.send(CHANNEL, (BASIC, 20), |out| {
            out.put_u16(0);
            put_short(out, &log.to_string());
            put_short(out, &new);
            out.put_u8(0);
            match queue {
                Queue::Quorum => put_table(out, &[]),
                Queue::Stream => put_table(out, &[("x-stream-offset", "first")]),
            }
        });
    }

    fn receive(&mut self, sink: &mut dyn Sink) -> Result<(), Error> {
        while self.process_next(sink)? {}
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
