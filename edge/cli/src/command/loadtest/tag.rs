//! Builds a load test record around its [`Tag`].
//!
//! The value, key, timestamp and headers all derive from the tag, so the verifier can regenerate a record
//! instead of storing it. If the value is too short for the tag, a compact tag replaces the timestamp:
//!
//! ```text
//! time = 1:u1 run:u15 connection:u14 sequence:u34
//! ```

use bytes::{BufMut, BytesMut};
use load::Tag;
use types::codec::Writer;

use super::topics::PREPOPULATE_CONNECTION;

/// Width of the connection field in a compact tag.
const CONNECTION_MASK: u32 = (1 << 14) - 1;
const SEQUENCE_MASK: u64 = (1 << 34) - 1;

/// Parameters shared by all records of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordShape {
    /// Number of distinct keys, at least 1.
    pub(super) keys: u32,
    pub(super) value_bytes: usize,
    pub(super) headers: u8,
    /// The run's epoch in Unix milliseconds.
    pub(super) epoch_ms: u64,
}

impl RecordShape {
    /// Appends the complete record to `out` in wire encoding.
    pub(super) fn put_record(self, tag: Tag, out: &mut BytesMut) {
        let mut key = *b"key-00000000";
        let number = tag.sequence % u64::from(self.keys);
        for (position, digit) in key[4..].iter_mut().rev().enumerate() {
            *digit = b"0123456789abcdef"[(number >> (4 * position)) as usize & 15];
        }
        out.put_opt_blob(Some(&key));
        out.put_count(self.value_bytes);
        tag.put_value(self.value_bytes, out);
        let tag_in_value = self.value_bytes >= Tag::BYTES;
        out.put_u64(if tag_in_value { self.epoch_ms + tag.nanos / 1_000_000 } else { compact(tag) });
        out.put_count(self.headers.into());
        for header in 0..self.headers {
            out.put_opt_blob(Some(&[b'h', b'a' + header / 16, b'a' + header % 16]));
            out.put_opt_blob(Some(&tag.sequence.to_be_bytes()));
        }
    }

    /// Encoded size of one record.
    pub(super) fn bytes(self) -> usize {
        self.value_bytes + 33 + 21 * usize::from(self.headers)
    }
}

fn compact(tag: Tag) -> u64 {
    (u64::from(tag.run) | 1 << 15) << 48
        | u64::from(tag.connection & CONNECTION_MASK) << 34
        | tag.sequence & SEQUENCE_MASK
}

/// Decodes a compact tag from a timestamp. Returns `None` if it belongs to another run.
pub(super) fn read_compact(timestamp: u64, run: u32) -> Option<Tag> {
    let connection = (timestamp >> 34) as u32 & CONNECTION_MASK;
    let connection = if connection == CONNECTION_MASK { PREPOPULATE_CONNECTION } else { connection };
    Some(Tag { run, connection, sequence: timestamp & SEQUENCE_MASK, nanos: 0 })
        .filter(|tag| compact(*tag) == timestamp)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn tag_round_trips_through_a_record() {
        let tag = Tag { run: 7, connection: 3, sequence: 1 << 33, nanos: 99 };
        for value_bytes in [3, 60, 2 << 20] {
            let shape = RecordShape { keys: 10, value_bytes, headers: 2, epoch_ms: 5 };
            let mut out = BytesMut::new();
            shape.put_record(tag, &mut out);
            assert_eq!(out.len(), shape.bytes());
            let record = client::Record::decode(&mut types::codec::Reader::new(out.freeze())).unwrap();
            assert_eq!((record.value.len(), record.headers.len()), (value_bytes, 2));
            assert_eq!(Tag::read(&record.value), (value_bytes >= Tag::BYTES).then_some(tag));
            let compact = (value_bytes < Tag::BYTES).then_some(Tag { nanos: 0, ..tag });
            assert_eq!(read_compact(record.timestamp, 7), compact);
            assert_eq!(read_compact(record.timestamp, 8), None);
        }
    }
}
