//! What the records hold: who wrote them, and bytes that follow from that.
//!
//! ```text
//! value = connection:u32 sequence:u64 filler
//! ```
//!
//! The filler is cut from a pool of random bytes at a place that follows from the mark, so that every byte of a value
//! can be compared without having been kept, nothing compresses, and making one costs one copy.

use std::sync::LazyLock;

use bytes::{BufMut, BytesMut};

/// Bytes in front of the filler.
pub(crate) const MARK_BYTES: usize = 12;
const POOL_BYTES: usize = 1024 * 1024;
/// Longest value.
pub(crate) const VALUE_BYTES_MAX: usize = 128 * 1024;

static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut state = 0x6d61_6c61_6368_6921_u64;
    let mut pool = Vec::with_capacity(POOL_BYTES);
    while pool.len() < POOL_BYTES {
        state = mixed(state);
        pool.extend_from_slice(&state.to_le_bytes());
    }
    pool
});

/// Consecutive records of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Records {
    pub(crate) connection: u32,
    /// Sequence of the first; they count from 0 on each connection.
    pub(crate) first: u64,
    pub(crate) count: u32,
    /// Bytes of each value, more than [`MARK_BYTES`].
    pub(crate) bytes: usize,
}

impl Records {
    /// Puts the value of record number `index` of these behind `out`.
    pub(crate) fn put(&self, index: u32, out: &mut BytesMut) {
        let sequence = self.first + u64::from(index);
        out.put_u32(self.connection);
        out.put_u64(sequence);
        out.extend_from_slice(filler(self.connection, sequence, self.bytes));
    }
}

/// Connection and sequence of a value of `bytes` bytes; `None` when any byte is another than was written.
pub(crate) fn check(value: &[u8], bytes: usize) -> Option<(u32, u64)> {
    let (connection, rest) = value.split_first_chunk()?;
    let (sequence, rest) = rest.split_first_chunk()?;
    let (connection, sequence) = (u32::from_be_bytes(*connection), u64::from_be_bytes(*sequence));
    (value.len() == bytes && rest == filler(connection, sequence, bytes)).then_some((connection, sequence))
}

fn filler(connection: u32, sequence: u64, bytes: usize) -> &'static [u8] {
    let len = bytes.clamp(MARK_BYTES, VALUE_BYTES_MAX) - MARK_BYTES;
    let at = mixed(u64::from(connection) << 40 ^ sequence) % (POOL_BYTES - VALUE_BYTES_MAX) as u64;
    let at = usize::try_from(at).expect("it is a place in memory");
    &POOL[at..at + len]
}

/// The finisher of splitmix64: neighbours come out far apart.
fn mixed(state: u64) -> u64 {
    let state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let state = (state ^ (state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let state = (state ^ (state >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    state ^ (state >> 31)
}

/// What was read back: each record that was written is to be there once.
#[derive(Debug)]
pub(crate) struct Ledger {
    bytes: usize,
    /// Records written, by connection.
    sent: Vec<u64>,
    seen: Vec<Vec<u64>>,
    /// Records seen for the first time.
    pub(crate) found: u64,
    damaged: u64,
    repeated: u64,
}

impl Ledger {
    /// For so many records of `bytes` bytes of each connection.
    pub(crate) fn new(sent: &[u64], bytes: usize) -> Self {
        let words = |count: &u64| vec![0; usize::try_from(count / 64 + 1).expect("as many fit memory")];
        let seen = sent.iter().map(words).collect();
        Self { bytes, sent: sent.to_vec(), seen, found: 0, damaged: 0, repeated: 0 }
    }

    /// Takes a value in; gives its sequence when it is whole and new.
    pub(crate) fn see(&mut self, value: &[u8]) -> Option<u64> {
        let mark = check(value, self.bytes);
        let known = mark.filter(|(connection, sequence)| {
            self.sent.get(*connection as usize).is_some_and(|sent| sequence < sent)
        });
        let Some((connection, sequence)) = known else {
            self.damaged += 1;
            return None;
        };
        let word = usize::try_from(sequence / 64).expect("as many fit memory");
        let bit = 1 << (sequence % 64);
        let word = &mut self.seen[connection as usize][word];
        if *word & bit != 0 {
            self.repeated += 1;
            return None;
        }
        *word |= bit;
        self.found += 1;
        Some(sequence)
    }

    /// All that were written.
    pub(crate) fn wanted(&self) -> u64 {
        self.sent.iter().sum()
    }

    /// Values taken in, whatever they were.
    pub(crate) fn taken(&self) -> u64 {
        self.found + self.damaged + self.repeated
    }

    /// What is wrong, when anything is.
    pub(crate) fn complaint(&self) -> Option<String> {
        let missing = self.wanted() - self.found;
        let wrong = missing + self.damaged + self.repeated;
        let (damaged, repeated) = (self.damaged, self.repeated);
        (wrong > 0).then(|| format!("{missing} missing, {damaged} damaged, {repeated} repeated"))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn value(connection: u32, first: u64) -> BytesMut {
        let mut out = BytesMut::new();
        Records { connection, first, count: 1, bytes: 100 }.put(0, &mut out);
        out
    }

    #[test]
    fn a_value_says_what_it_is_and_shows_damage() {
        let mut one = value(3, 1 << 40);
        assert_eq!((one.len(), check(&one, 100)), (100, Some((3, 1 << 40))));
        assert_ne!(one[MARK_BYTES..], value(3, (1 << 40) + 1)[MARK_BYTES..]);
        assert_eq!(check(&one[..99], 100), None);
        assert_eq!(check(&one[..99], 99), Some((3, 1 << 40)), "a shorter one, whole");
        for at in [3, 11, 12, 99] {
            one[at] ^= 1;
            assert_eq!(check(&one, 100), None, "byte {at}");
            one[at] ^= 1;
        }
        for len in 0..MARK_BYTES {
            assert_eq!(check(&one[..len], len), None, "no room for a mark");
        }
    }

    #[test]
    fn each_record_is_wanted_once() {
        let mut ledger = Ledger::new(&[2, 100], 100);
        assert_eq!(
            (ledger.wanted(), ledger.complaint().unwrap()),
            (102, "102 missing, 0 damaged, 0 repeated".into())
        );
        let marks = (0..2).map(|at| (0, at)).chain((0..100).map(|at| (1, at)));
        marks.for_each(|(connection, at)| assert_eq!(ledger.see(&value(connection, at)), Some(at)));
        assert_eq!((ledger.found, ledger.complaint()), (102, None));
        ledger.see(&value(1, 64));
        ledger.see(&value(1, 100));
        ledger.see(&value(2, 0));
        ledger.see(b"short");
        assert_eq!(ledger.complaint().unwrap(), "0 missing, 3 damaged, 1 repeated");
        assert_eq!(ledger.taken(), 106);
    }
}
