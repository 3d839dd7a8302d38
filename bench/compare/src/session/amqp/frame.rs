//! AMQP 0-9-1 as bytes: frames, and the few methods that are needed.
//!
//! ```text
//! frame  = type:u8 channel:u16 size:u32 payload CE
//! method = class:u16 method:u16 arguments
//! header = class:u16 weight:u16 body size:u64 flags:u16 properties
//! ```

use bytes::{BufMut, BytesMut};

use super::super::Error;

pub(super) const PROTOCOL_HEADER: &[u8] = b"AMQP\0\0\x09\x01";
/// Maximum frame size in either direction, including 8 bytes of framing.
pub(super) const FRAME_BYTES_MAX: u32 = 128 * 1024;
/// Bytes of a frame besides its payload.
pub(super) const FRAME_BYTES: usize = 8;
const END: u8 = 0xCE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Method,
    Header,
    Body,
    Heartbeat,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Method,
            2 => Self::Header,
            3 => Self::Body,
            8 => Self::Heartbeat,
            _ => return None,
        })
    }

    fn byte(self) -> u8 {
        match self {
            Self::Method => 1,
            Self::Header => 2,
            Self::Body => 3,
            Self::Heartbeat => 8,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    pub(super) kind: Kind,
    pub(super) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Parses one frame and returns it with its length, or `None` if more bytes are needed.
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, Error> {
        let Some(([kind, _, _, size @ ..], _)) = bytes.split_first_chunk::<7>() else { return Ok(None) };
        let kind = Kind::from_byte(*kind).ok_or(Error::Protocol("an unknown kind of frame"))?;
        let size = u32::from_be_bytes(*size);
        if size > FRAME_BYTES_MAX {
            return Err(Error::Protocol("frame too large"));
        }
        let end = 7 + size as usize;
        match bytes.get(end) {
            None => Ok(None),
            Some(&END) => Ok(Some((Self { kind, payload: &bytes[7..end] }, end + 1))),
            Some(_) => Err(Error::Protocol("missing frame terminator")),
        }
    }
}

/// Appends a frame to `out`. `payload` writes its content.
pub(super) fn put_frame(out: &mut BytesMut, kind: Kind, channel: u16, payload: impl FnOnce(&mut BytesMut)) {
    out.put_u8(kind.byte());
    out.put_u16(channel);
    let at = out.len();
    out.put_u32(0);
    payload(out);
    let size = u32::try_from(out.len() - at - 4).expect("the frame size fits in u32");
    out[at..at + 4].copy_from_slice(&size.to_be_bytes());
    out.put_u8(END);
}

/// Puts a method frame.
pub(super) fn put_method(
    out: &mut BytesMut,
    channel: u16,
    id: (u16, u16),
    arguments: impl FnOnce(&mut BytesMut),
) {
    put_frame(out, Kind::Method, channel, |out| {
        out.put_u16(id.0);
        out.put_u16(id.1);
        arguments(out);
    });
}

/// Appends a short string of at most 255 bytes.
pub(super) fn put_short(out: &mut BytesMut, text: &str) {
    out.put_u8(u8::try_from(text.len()).expect("a short name"));
    out.extend_from_slice(text.as_bytes());
}

pub(super) fn put_long(out: &mut BytesMut, text: &[u8]) {
    out.put_u32(u32::try_from(text.len()).expect("a short text"));
    out.extend_from_slice(text);
}

/// A table of strings.
pub(super) fn put_table(out: &mut BytesMut, fields: &[(&str, &str)]) {
    let at = out.len();
    out.put_u32(0);
    for (name, value) in fields {
        put_short(out, name);
        out.put_u8(b'S');
        put_long(out, value.as_bytes());
    }
    let size = u32::try_from(out.len() - at - 4).expect("a short table");
    out[at..at + 4].copy_from_slice(&size.to_be_bytes());
}

/// The arguments of a method that arrived, read from the front.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arguments<'a>(pub(super) &'a [u8]);

impl<'a> Arguments<'a> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (head, rest) = self.0.split_first_chunk().ok_or(Error::Protocol("truncated arguments"))?;
        self.0 = rest;
        Ok(*head)
    }

    pub(super) fn u8(&mut self) -> Result<u8, Error> {
        self.take().map(u8::from_be_bytes)
    }

    pub(super) fn u16(&mut self) -> Result<u16, Error> {
        self.take().map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, Error> {
        self.take().map(u32::from_be_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64, Error> {
        self.take().map(u64::from_be_bytes)
    }

    pub(super) fn short(&mut self) -> Result<&'a [u8], Error> {
        let len = usize::from(self.u8()?);
        let (head, rest) = self.0.split_at_checked(len).ok_or(Error::Protocol("truncated arguments"))?;
        self.0 = rest;
        Ok(head)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn frames_round_trip_and_corruption_is_detected() {
        let mut out = BytesMut::new();
        put_method(&mut out, 1, (60, 40), |out| {
            put_short(out, "log");
            put_table(out, &[("x-queue-type", "stream")]);
            put_long(out, b"long");
        });
        let golden = b"\x01\0\x01\0\0\0\x2c\0\x3c\0\x28\x03log\0\0\0\x18\x0cx-queue-typeS\0\0\0\x06stream\0\0\0\x04long\xce";
        assert_eq!(out[..], golden[..]);
        let (frame, used) = Frame::parse(&out).unwrap().unwrap();
        assert_eq!((frame.kind, used), (Kind::Method, out.len()));
        let mut arguments = Arguments(frame.payload);
        assert_eq!((arguments.u16().unwrap(), arguments.u16().unwrap()), (60, 40));
        assert_eq!((arguments.short().unwrap(), arguments.u32().unwrap()), (&b"log"[..], 24));
        assert!((0..out.len()).all(|len| Frame::parse(&out[..len]).unwrap().is_none()));
        let last = out.len() - 1;
        out[last] = 0;
        assert!(Frame::parse(&out).is_err());
        assert!(Frame::parse(b"\x01\0\x01\xff\xff\xff\xff").is_err(), "too long");
        assert!(Frame::parse(b"\x04\0\x01\0\0\0\0\xce").is_err(), "an unknown kind");
        assert!(Arguments(b"\x05four").short().is_err());
    }

    proptest! {
        #[test]
        fn malformed_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = Frame::parse(&bytes);
            let mut arguments = Arguments(&bytes);
            while arguments.short().is_ok() {}
            prop_assert!(arguments.0.len() < 256);
        }
    }
}
