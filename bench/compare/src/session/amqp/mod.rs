//! RabbitMQ, by AMQP 0-9-1: published with confirms, read by a consumer that acknowledges half of its prefetch at once.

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
/// Class of the methods about records.
const BASIC: u16 = 60;
/// Of a record's properties, only its delivery mode is given.
const HAS_DELIVERY_MODE: u16 = 1 << 12;
const PERSISTENT: u8 = 2;
/// Of the flags of `queue.declare`.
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
    readings: u64,
    delivery: Delivery,
}

/// The record that is arriving.
#[derive(Debug, Default)]
struct Delivery {
    tag: u64,
    /// Bytes still to come, of a record that has begun.
    left: usize,
    /// What has come of one in several pieces.
    pieces: Vec<u8>,
    /// Records since the last acknowledgement.
    unsettled: u32,
}

impl Amqp {
    pub(crate) fn new(role: Role, queue: Queue) -> Self {
        Self {
            role,
            queue,
            buffers: Buffers::default(),
            is_open: false,
            outstanding: Outstanding::default(),
            readings: 0,
            delivery: Delivery::default(),
        }
    }

    fn say(&mut self, channel: u16, id: (u16, u16), arguments: impl FnOnce(&mut BytesMut)) {
        put_method(&mut self.buffers.outgoing, channel, id, arguments);
    }

    /// Takes in the frame at the front; whether there was a whole one.
    fn frame(&mut self, sink: &mut dyn Sink) -> Result<bool, Error> {
        let incoming = std::mem::take(&mut self.buffers.incoming);
        let done = match Frame::split(&incoming) {
            Ok(Some((frame, used))) => self.take_in(frame, sink).map(|()| Some(used)),
            Ok(None) => Ok(None),
            Err(error) => Err(error),
        };
        self.buffers.incoming = incoming;
        let used = done?;
        self.buffers.incoming.advance(used.unwrap_or(0));
        Ok(used.is_some())
    }

    fn take_in(&mut self, frame: Frame<'_>, sink: &mut dyn Sink) -> Result<(), Error> {
        match frame.kind {
            Kind::Method => self.method(Arguments(frame.payload), sink),
            Kind::Header => {
                let mut arguments = Arguments(frame.payload);
                let _class_and_weight = arguments.u32()?;
                self.begun(arguments.u64()?, sink)
            }
            Kind::Body => self.body(frame.payload, sink),
            Kind::Heartbeat => {
                put_frame(&mut self.buffers.outgoing, Kind::Heartbeat, 0, |_| {});
                Ok(())
            }
        }
    }

    fn method(&mut self, mut arguments: Arguments<'_>, sink: &mut dyn Sink) -> Result<(), Error> {
        match (arguments.u16()?, arguments.u16()?) {
            (10, 10) => self.say(0, (10, 11), |out| {
                put_table(out, &[("product", "compare")]);
                put_short(out, "PLAIN");
                put_long(out, b"\0guest\0guest");
                put_short(out, "en_US");
            }),
            (10, 30) => self.tuned(arguments)?,
            (10, 41) => self.say(CHANNEL, (20, 10), |out| put_short(out, "")),
            (20, 11) => self.channel_opened(),
            // The queue is made, confirms are on, the prefetch is set.
            (50 | 60, 11) | (85, 11) => self.is_open = true,
            (BASIC, 60) => self.delivered(arguments)?,
            (BASIC, 80) => {
                let (tag, multiple) = (arguments.u64()?, arguments.u8()? & 1 == 1);
                self.confirmed(tag, multiple, sink)?;
            }
            (BASIC, 120) => return Err(Error::Refused("basic.nack".to_owned())),
            // The consumer is there.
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

    fn tuned(&mut self, mut arguments: Arguments<'_>) -> Result<(), Error> {
        let (channels, frame_bytes) = (arguments.u16()?, arguments.u32()?);
        if frame_bytes != 0 && frame_bytes < FRAME_BYTES_MAX {
            return Err(Error::Protocol("frames shorter than usual"));
        }
        self.say(0, (10, 31), |out| {
            out.put_u16(channels);
            out.put_u32(FRAME_BYTES_MAX);
            out.put_u16(0);
        });
        self.say(0, (10, 40), |out| {
            put_short(out, "/");
            put_short(out, "");
            out.put_u8(0);
        });
        Ok(())
    }

    fn channel_opened(&mut self) {
        match self.role {
            Role::Make => self.make(Log::FIRST),
            Role::Append => self.say(CHANNEL, (85, 10), |out| out.put_u8(0)),
            Role::Read(prefetch) | Role::Follow(prefetch) => self.say(CHANNEL, (BASIC, 10), |out| {
                out.put_u32(0);
                out.put_u16(u16::try_from(prefetch).unwrap_or(u16::MAX));
                out.put_u8(0);
            }),
        }
    }

    /// Tags count the published records from 1; all of them is said by 0.
    fn confirmed(&mut self, tag: u64, multiple: bool, sink: &mut dyn Sink) -> Result<(), Error> {
        match (tag.checked_sub(1), multiple) {
            (Some(record), false) => {
                self.outstanding.one(record).into_iter().for_each(|batch| sink.acknowledged(batch));
            }
            (record, true) => {
                let record = record.unwrap_or_else(|| self.outstanding.sent());
                self.outstanding.through(record, |batch| sink.acknowledged(batch));
            }
            (None, false) => return Err(Error::Protocol("a confirm of nothing")),
        }
        Ok(())
    }

    fn delivered(&mut self, mut arguments: Arguments<'_>) -> Result<(), Error> {
        let _consumer = arguments.short()?;
        self.delivery.tag = arguments.u64()?;
        Ok(())
    }

    fn begun(&mut self, bytes: u64, sink: &mut dyn Sink) -> Result<(), Error> {
        let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= 2 * VALUE_BYTES_MAX);
        self.delivery.left = bytes.ok_or(Error::Protocol("a long record"))?;
        self.delivery.pieces.clear();
        if self.delivery.left == 0 {
            sink.record(b"");
            self.settle();
        }
        Ok(())
    }

    fn body(&mut self, piece: &[u8], sink: &mut dyn Sink) -> Result<(), Error> {
        let delivery = &mut self.delivery;
        if piece.is_empty() || piece.len() > delivery.left {
            return Err(Error::Protocol("a piece that belongs to no record"));
        }
        delivery.left -= piece.len();
        if delivery.left > 0 || !delivery.pieces.is_empty() {
            delivery.pieces.extend_from_slice(piece);
        }
        if delivery.left == 0 {
            let whole = if delivery.pieces.is_empty() { piece } else { &delivery.pieces };
            sink.record(whole);
            self.settle();
        }
        Ok(())
    }

    /// Returns credit by and by.
    fn settle(&mut self) {
        let (Role::Read(prefetch) | Role::Follow(prefetch)) = self.role else { return };
        self.delivery.unsettled += 1;
        if self.delivery.unsettled >= prefetch / 2 {
            self.delivery.unsettled = 0;
            let tag = self.delivery.tag;
            self.say(CHANNEL, (BASIC, 80), |out| {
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

    fn make(&mut self, log: Log) {
        self.is_open = false;
        let queue = self.queue.name();
        self.say(CHANNEL, (50, 10), |out| {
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
        if self.readings > 0 {
            let old = name(self.readings);
            self.say(CHANNEL, (BASIC, 30), |out| {
                put_short(out, &old);
                out.put_u8(1);
            });
        }
        self.readings += 1;
        let (new, queue) = (name(self.readings), self.queue);
        self.say(CHANNEL, (BASIC, 20), |out| {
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
        while self.frame(sink)? {}
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
