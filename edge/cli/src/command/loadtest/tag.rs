//! Self-describing load test records, and the ledger that tracks each record's outcome.
//!
//! ```text
//! value = run:u32 connection:u32 sequence:u64 nanos:u64 filler
//! ```
//!
//! The filler, key, timestamp and headers all derive from this tag, so the verifier can regenerate a record
//! instead of storing it. If the value is too short for the tag, a compact tag replaces the record's
//! timestamp:
//!
//! ```text
//! time = 1:u1 run:u15 connection:u14 sequence:u34
//! ```

use std::sync::LazyLock;

use bytes::{BufMut, BytesMut};
use types::codec::Writer;

use super::topics::PREPOPULATE_CONNECTION;

/// Encoded size of a tag.
pub(super) const BYTES: usize = 4 + 4 + 8 + 8;
/// Width of the connection field in a compact tag.
const CONNECTION_MASK: u32 = (1 << 14) - 1;
const SEQUENCE_MASK: u64 = (1 << 34) - 1;

/// The identity and send time embedded in a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordTag {
    pub(super) run: u32,
    pub(super) connection: u32,
    /// Per-connection record number, starting at 0.
    pub(super) sequence: u64,
    /// Scheduled send time, relative to the run's epoch.
    pub(super) nanos: u64,
}

impl RecordTag {
    /// Appends the complete record to `out` in wire encoding.
    pub(super) fn put_record(&self, shape: RecordShape, out: &mut BytesMut) {
        let mut key = *b"key-00000000";
        let number = self.sequence % u64::from(shape.keys);
        for (position, digit) in key[4..].iter_mut().rev().enumerate() {
            *digit = b"0123456789abcdef"[(number >> (4 * position)) as usize & 15];
        }
        out.put_opt_blob(Some(&key));
        out.put_count(shape.value_bytes);
        let mut remaining = shape.value_bytes;
        if remaining >= BYTES {
            out.put_u32(self.run);
            out.put_u32(self.connection);
            out.put_u64(self.sequence);
            out.put_u64(self.nanos);
            remaining -= BYTES;
        }
        let mut offset = mix(self.sequence ^ u64::from(self.connection) << 40) as usize % FILLER.len();
        while remaining > 0 {
            let piece = remaining.min(FILLER.len() - offset);
            out.extend_from_slice(&FILLER[offset..offset + piece]);
            (offset, remaining) = (0, remaining - piece);
        }
        let tag_in_value = shape.value_bytes >= BYTES;
        out.put_u64(if tag_in_value { shape.epoch_ms + self.nanos / 1_000_000 } else { self.compact() });
        out.put_count(shape.headers.into());
        for header in 0..shape.headers {
            out.put_opt_blob(Some(&[b'h', b'a' + header / 16, b'a' + header % 16]));
            out.put_opt_blob(Some(&self.sequence.to_be_bytes()));
        }
    }

    fn compact(&self) -> u64 {
        (u64::from(self.run) | 1 << 15) << 48
            | u64::from(self.connection & CONNECTION_MASK) << 34
            | self.sequence & SEQUENCE_MASK
    }

    /// Decodes a compact tag from a timestamp. Returns `None` if it belongs to another run.
    pub(super) fn read_compact(timestamp: u64, run: u32) -> Option<Self> {
        let connection = (timestamp >> 34) as u32 & CONNECTION_MASK;
        let connection = if connection == CONNECTION_MASK { PREPOPULATE_CONNECTION } else { connection };
        Some(Self { run, connection, sequence: timestamp & SEQUENCE_MASK, nanos: 0 })
            .filter(|tag| tag.compact() == timestamp)
    }

    /// Decodes the tag at the start of a value. Returns `None` if the value is too short.
    pub(super) fn read(value: &[u8]) -> Option<Self> {
        let head: &[u8; BYTES] = value.first_chunk()?;
        let number = |offset: usize| {
            let bytes: [u8; 8] = head[offset..offset + 8].try_into().expect("the slice is 8 bytes long");
            u64::from_be_bytes(bytes)
        };
        let (run, connection) = head[..8].split_at(4);
        let read_u32 =
            |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().expect("the slice is 4 bytes long"));
        Some(Self {
            run: read_u32(run),
            connection: read_u32(connection),
            sequence: number(8),
            nanos: number(16),
        })
    }
}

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
    /// Encoded size of one record.
    pub(super) fn bytes(self) -> usize {
        self.value_bytes + 33 + 21 * usize::from(self.headers)
    }
}

/// Source of filler bytes. Few field names with many values compress about as well as log lines.
static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let field = |n: u64| format!("\"field_{}\":{},", n % 23, (n >> 8) % 10_000).into_bytes();
    (0..).map(mix).flat_map(field).take(512 * 1024).collect()
});

fn mix(number: u64) -> u64 {
    let number = number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (number ^ number >> 29).wrapping_mul(0xBF58_476D_1CE4_E5B9) >> 24
}

/// Bitmaps of which of one connection's records were acknowledged and which were read back.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    pub(super) connection: u32,
    /// Records sent.
    pub(super) sent: u64,
    /// Records acknowledged.
    pub(super) acknowledged: u64,
    acknowledged_bits: Vec<u64>,
    seen_bits: Vec<u64>,
}

impl Ledger {
    pub(super) fn new(connection: u32) -> Self {
        Self { connection, ..Self::default() }
    }

    /// Reserves `count` sequence numbers and returns the first.
    pub(super) fn reserve(&mut self, count: u32) -> u64 {
        let first = self.sent;
        self.sent += u64::from(count);
        first
    }

    /// Marks `count` records starting at `first` as acknowledged.
    pub(super) fn acknowledge(&mut self, first: u64, count: u32) {
        self.acknowledged += u64::from(count);
        for sequence in first..first + u64::from(count) {
            set(&mut self.acknowledged_bits, sequence);
        }
    }

    /// Marks a record as read back. Returns `false` for a duplicate.
    pub(super) fn mark_seen(&mut self, sequence: u64) -> bool {
        set(&mut self.seen_bits, sequence)
    }

    pub(super) fn is_acknowledged(&self, sequence: u64) -> bool {
        is_set(&self.acknowledged_bits, sequence)
    }

    /// Counts the records that were acknowledged but not read back.
    pub(super) fn missing(&self) -> u64 {
        let seen = |word: usize| self.seen_bits.get(word).copied().unwrap_or(0);
        let words = self.acknowledged_bits.iter().enumerate();
        words.map(|(word, bits)| u64::from((bits & !seen(word)).count_ones())).sum()
    }
}

/// Sets a bit. Returns `true` if it was previously clear.
fn set(bits: &mut Vec<u64>, offset: u64) -> bool {
    let (word, bit) = word_and_mask(offset);
    if bits.len() <= word {
        bits.resize(word + 1, 0);
    }
    let previous = bits[word] & bit;
    bits[word] |= bit;
    previous == 0
}

fn is_set(bits: &[u64], offset: u64) -> bool {
    let (word, bit) = word_and_mask(offset);
    bits.get(word).is_some_and(|bits| bits & bit != 0)
}

fn word_and_mask(offset: u64) -> (usize, u64) {
    (usize::try_from(offset / 64).expect("the bitmap fits in memory"), 1 << (offset % 64))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn tag_round_trips_through_a_record() {
        let tag = RecordTag { run: 7, connection: 3, sequence: 1 << 33, nanos: 99 };
        for value_bytes in [3, 60, 2 << 20] {
            let shape = RecordShape { keys: 10, value_bytes, headers: 2, epoch_ms: 5 };
            let mut out = BytesMut::new();
            tag.put_record(shape, &mut out);
            assert_eq!(out.len(), shape.bytes());
            let record = client::Record::decode(&mut types::codec::Reader::new(out.freeze())).unwrap();
            assert_eq!((record.value.len(), record.headers.len()), (value_bytes, 2));
            assert_eq!(RecordTag::read(&record.value), (value_bytes >= BYTES).then_some(tag));
            let compact = (value_bytes < BYTES).then_some(RecordTag { nanos: 0, ..tag });
            assert_eq!(RecordTag::read_compact(record.timestamp, 7), compact);
            assert_eq!(RecordTag::read_compact(record.timestamp, 8), None);
        }
    }

    #[test]
    fn missing_counts_acknowledged_records_not_read_back() {
        let mut ledger = Ledger::new(1);
        assert_eq!((ledger.reserve(100), ledger.reserve(100)), (0, 100));
        ledger.acknowledge(100, 100);
        assert_eq!(ledger.missing(), 100);
        assert!(ledger.mark_seen(150));
        assert!(!ledger.mark_seen(150));
        assert!(ledger.mark_seen(3), "an unacknowledged record may be stored");
        assert_eq!(
            (ledger.missing(), ledger.is_acknowledged(3), ledger.is_acknowledged(150)),
            (99, false, true)
        );
    }
}
