//! What a record of a run says about itself, and what became of each.
//!
//! ```text
//! value = run:u32 connection:u32 sequence:u64 nanos:u64 filler
//! ```
//!
//! Filler, key, time and headers follow from that, so a record can be compared without having been kept. Where
//! the value is too short for a mark, a shorter one stands in the place of the record's time:
//!
//! ```text
//! time = 1:u1 run:u15 connection:u14 sequence:u34
//! ```

use std::sync::LazyLock;

use bytes::{BufMut, BytesMut};
use types::codec::Writer;

use super::topics::IN_ADVANCE;

/// Bytes of a mark.
pub(super) const BYTES: usize = 4 + 4 + 8 + 8;
/// What a short mark has room for.
const CONNECTIONS: u32 = (1 << 14) - 1;
const SEQUENCES: u64 = (1 << 34) - 1;

/// What a record says about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) run: u32,
    pub(super) connection: u32,
    /// Counts the records of the connection, from 0.
    pub(super) sequence: u64,
    /// Since the run's epoch, when it was to be sent.
    pub(super) nanos: u64,
}

impl Mark {
    /// Puts the whole record behind `out`, in wire encoding.
    pub(super) fn put_record(&self, shape: Shape, out: &mut BytesMut) {
        let mut key = *b"key-00000000";
        let number = self.sequence % u64::from(shape.keys);
        for (place, digit) in key[4..].iter_mut().rev().enumerate() {
            *digit = b"0123456789abcdef"[(number >> (4 * place)) as usize & 15];
        }
        out.put_opt_blob(Some(&key));
        out.put_count(shape.value_bytes);
        let mut left = shape.value_bytes;
        if left >= BYTES {
            out.put_u32(self.run);
            out.put_u32(self.connection);
            out.put_u64(self.sequence);
            out.put_u64(self.nanos);
            left -= BYTES;
        }
        let mut at = mixed(self.sequence ^ u64::from(self.connection) << 40) as usize % TEXT.len();
        while left > 0 {
            let piece = left.min(TEXT.len() - at);
            out.extend_from_slice(&TEXT[at..at + piece]);
            (at, left) = (0, left - piece);
        }
        let is_marked = shape.value_bytes >= BYTES;
        out.put_u64(if is_marked { shape.epoch_ms + self.nanos / 1_000_000 } else { self.short() });
        out.put_count(shape.headers.into());
        for header in 0..shape.headers {
            out.put_opt_blob(Some(&[b'h', b'a' + header / 16, b'a' + header % 16]));
            out.put_opt_blob(Some(&self.sequence.to_be_bytes()));
        }
    }

    fn short(&self) -> u64 {
        (u64::from(self.run) | 1 << 15) << 48
            | u64::from(self.connection & CONNECTIONS) << 34
            | self.sequence & SEQUENCES
    }

    /// The mark in a record's time, if it is one of that run.
    pub(super) fn read_short(time: u64, run: u32) -> Option<Self> {
        let connection = (time >> 34) as u32 & CONNECTIONS;
        let connection = if connection == CONNECTIONS { IN_ADVANCE } else { connection };
        Some(Self { run, connection, sequence: time & SEQUENCES, nanos: 0 })
            .filter(|mark| mark.short() == time)
    }

    /// The mark of a value; `None` when it is too short for one.
    pub(super) fn read(value: &[u8]) -> Option<Self> {
        let head: &[u8; BYTES] = value.first_chunk()?;
        let number = |at: usize| {
            let bytes: [u8; 8] = head[at..at + 8].try_into().expect("it is 8 bytes long");
            u64::from_be_bytes(bytes)
        };
        let (run, connection) = head[..8].split_at(4);
        let half = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().expect("it is 4 bytes long"));
        Some(Self { run: half(run), connection: half(connection), sequence: number(8), nanos: number(16) })
    }
}

/// What is the same in all records of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    /// Different keys; at least 1.
    pub(super) keys: u32,
    pub(super) value_bytes: usize,
    pub(super) headers: u8,
    /// The run's epoch, milliseconds since 1970.
    pub(super) epoch_ms: u64,
}

impl Shape {
    /// Bytes of a record in wire encoding.
    pub(super) fn bytes(self) -> usize {
        self.value_bytes + 33 + 21 * usize::from(self.headers)
    }
}

/// What fillers are cut from: fields with few names and many values, which pack about as lines of a log do.
static TEXT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let field = |n: u64| format!("\"field_{}\":{},", n % 23, (n >> 8) % 10_000).into_bytes();
    (0..).map(mixed).flat_map(field).take(512 * 1024).collect()
});

fn mixed(number: u64) -> u64 {
    let number = number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (number ^ number >> 29).wrapping_mul(0xBF58_476D_1CE4_E5B9) >> 24
}

/// What became of the records of one connection: a bit for each.
#[derive(Clone, Debug, Default)]
pub(super) struct Marks {
    pub(super) connection: u32,
    /// Records sent.
    pub(super) sent: u64,
    /// Records acknowledged.
    pub(super) acknowledged: u64,
    acknowledged_bits: Vec<u64>,
    seen_bits: Vec<u64>,
}

impl Marks {
    pub(super) fn new(connection: u32) -> Self {
        Self { connection, ..Self::default() }
    }

    /// Gives the first of `count` new sequences.
    pub(super) fn send(&mut self, count: u32) -> u64 {
        let first = self.sent;
        self.sent += u64::from(count);
        first
    }

    /// The broker acknowledged so many from `first` on.
    pub(super) fn acknowledge(&mut self, first: u64, count: u32) {
        self.acknowledged += u64::from(count);
        for sequence in first..first + u64::from(count) {
            set(&mut self.acknowledged_bits, sequence);
        }
    }

    /// It was read back; whether that is the first time.
    pub(super) fn see(&mut self, sequence: u64) -> bool {
        set(&mut self.seen_bits, sequence)
    }

    /// Whether the broker acknowledged it.
    pub(super) fn is_acknowledged(&self, sequence: u64) -> bool {
        is_set(&self.acknowledged_bits, sequence)
    }

    /// Acknowledged and not read back.
    pub(super) fn missing(&self) -> u64 {
        let seen = |word: usize| self.seen_bits.get(word).copied().unwrap_or(0);
        let words = self.acknowledged_bits.iter().enumerate();
        words.map(|(word, bits)| u64::from((bits & !seen(word)).count_ones())).sum()
    }
}

/// Sets a bit; whether it was not set before.
fn set(bits: &mut Vec<u64>, at: u64) -> bool {
    let (word, bit) = place(at);
    if bits.len() <= word {
        bits.resize(word + 1, 0);
    }
    let was = bits[word] & bit;
    bits[word] |= bit;
    was == 0
}

fn is_set(bits: &[u64], at: u64) -> bool {
    let (word, bit) = place(at);
    bits.get(word).is_some_and(|bits| bits & bit != 0)
}

fn place(at: u64) -> (usize, u64) {
    (usize::try_from(at / 64).expect("as many records fit memory"), 1 << (at % 64))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_record_says_what_it_is() {
        let mark = Mark { run: 7, connection: 3, sequence: 1 << 33, nanos: 99 };
        for value_bytes in [3, 60, 2 << 20] {
            let shape = Shape { keys: 10, value_bytes, headers: 2, epoch_ms: 5 };
            let mut out = BytesMut::new();
            mark.put_record(shape, &mut out);
            assert_eq!(out.len(), shape.bytes());
            let record = client::Record::decode(&mut types::codec::Reader::new(out.freeze())).unwrap();
            assert_eq!((record.value.len(), record.headers.len()), (value_bytes, 2));
            assert_eq!(Mark::read(&record.value), (value_bytes >= BYTES).then_some(mark));
            let short = (value_bytes < BYTES).then_some(Mark { nanos: 0, ..mark });
            assert_eq!(Mark::read_short(record.timestamp, 7), short);
            assert_eq!(Mark::read_short(record.timestamp, 8), None);
        }
    }

    #[test]
    fn what_is_missing_is_what_was_acknowledged_and_not_seen() {
        let mut marks = Marks::new(1);
        assert_eq!((marks.send(100), marks.send(100)), (0, 100));
        marks.acknowledge(100, 100);
        assert_eq!(marks.missing(), 100);
        assert!(marks.see(150));
        assert!(!marks.see(150));
        assert!(marks.see(3), "in doubt, and there");
        assert_eq!(
            (marks.missing(), marks.is_acknowledged(3), marks.is_acknowledged(150)),
            (99, false, true)
        );
    }
}
