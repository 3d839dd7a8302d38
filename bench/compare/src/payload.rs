//! Self-verifying record values.
//!
//! ```text
//! value = connection:u32 sequence:u64 filler
//! ```
//!
//! The filler is a slice of a random pool, at an offset derived from the header. Values are therefore
//! incompressible, cost one copy to generate, and can be verified without being stored.

use std::sync::LazyLock;

use bytes::{BufMut, BytesMut};

/// Bytes in front of the filler.
pub(crate) const HEADER_BYTES: usize = 12;
const POOL_BYTES: usize = 1024 * 1024;
/// Longest value.
pub(crate) const VALUE_BYTES_MAX: usize = 128 * 1024;

static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut state = 0x6d61_6c61_6368_6921_u64;
    let mut pool = Vec::with_capacity(POOL_BYTES);
    while pool.len() < POOL_BYTES {
        state = splitmix64(state);
        pool.extend_from_slice(&state.to_le_bytes());
    }
    pool
});

/// Consecutive records of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Records {
    pub(crate) connection: u32,
    /// Sequence number of the first record. Each connection starts at 0.
    pub(crate) first: u64,
    pub(crate) count: u32,
    /// Size of each value, greater than [`HEADER_BYTES`].
    pub(crate) bytes: usize,
}

impl Records {
    /// Appends the value of record `index` to `out`.
    pub(crate) fn put(&self, index: u32, out: &mut BytesMut) {
        let sequence = self.first + u64::from(index);
        out.put_u32(self.connection);
        out.put_u64(sequence);
        out.extend_from_slice(filler(self.connection, sequence, self.bytes));
    }
}

/// Returns a value's connection and sequence number, or `None` if its length or content is wrong.
pub(crate) fn check(value: &[u8], bytes: usize) -> Option<(u32, u64)> {
    let (connection, rest) = value.split_first_chunk()?;
    let (sequence, rest) = rest.split_first_chunk()?;
    let (connection, sequence) = (u32::from_be_bytes(*connection), u64::from_be_bytes(*sequence));
    (value.len() == bytes && rest == filler(connection, sequence, bytes)).then_some((connection, sequence))
}

fn filler(connection: u32, sequence: u64, bytes: usize) -> &'static [u8] {
    let len = bytes.clamp(HEADER_BYTES, VALUE_BYTES_MAX) - HEADER_BYTES;
    let at = splitmix64(u64::from(connection) << 40 ^ sequence) % (POOL_BYTES - VALUE_BYTES_MAX) as u64;
    let at = usize::try_from(at).expect("the offset fits in usize");
    &POOL[at..at + len]
}

/// The splitmix64 finalizer.
fn splitmix64(state: u64) -> u64 {
    let state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let state = (state ^ (state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let state = (state ^ (state >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    state ^ (state >> 31)
}

/// Checks that every written record is read back exactly once.
#[derive(Debug)]
pub(crate) struct Verifier {
    bytes: usize,
    /// Records written, by connection.
    sent: Vec<u64>,
    seen: Vec<Vec<u64>>,
    /// Records seen for the first time.
    pub(crate) found: u64,
    corrupt: u64,
    duplicates: u64,
}

impl Verifier {
    /// Expects `sent[i]` records of `bytes` bytes from connection `i`.
    pub(crate) fn new(sent: &[u64], bytes: usize) -> Self {
        let words =
            |count: &u64| vec![0; usize::try_from(count / 64 + 1).expect("the bitmap fits in memory")];
        let seen = sent.iter().map(words).collect();
        Self { bytes, sent: sent.to_vec(), seen, found: 0, corrupt: 0, duplicates: 0 }
    }

    /// Checks a value. Returns its sequence number unless it is corrupt or a duplicate.
    pub(crate) fn observe(&mut self, value: &[u8]) -> Option<u64> {
        let id = check(value, self.bytes);
        let known = id.filter(|(connection, sequence)| {
            self.sent.get(*connection as usize).is_some_and(|sent| sequence < sent)
        });
        let Some((connection, sequence)) = known else {
            self.corrupt += 1;
            return None;
        };
        let word = usize::try_from(sequence / 64).expect("the bitmap fits in memory");
        let bit = 1 << (sequence % 64);
        let word = &mut self.seen[connection as usize][word];
        if *word & bit != 0 {
            self.duplicates += 1;
            return None;
        }
        *word |= bit;
        self.found += 1;
        Some(sequence)
    }

    /// Total records written.
    pub(crate) fn expected(&self) -> u64 {
        self.sent.iter().sum()
    }

    /// Total values received, including corrupt ones and duplicates.
    pub(crate) fn received(&self) -> u64 {
        self.found + self.corrupt + self.duplicates
    }

    /// Summarizes the verification errors, if any.
    pub(crate) fn mismatch(&self) -> Option<String> {
        let missing = self.expected() - self.found;
        let wrong = missing + self.corrupt + self.duplicates;
        let (corrupt, duplicates) = (self.corrupt, self.duplicates);
        (wrong > 0).then(|| format!("{missing} missing, {corrupt} corrupt, {duplicates} duplicated"))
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
    fn value_identifies_record_and_detects_corruption() {
        let mut encoded = value(3, 1 << 40);
        assert_eq!((encoded.len(), check(&encoded, 100)), (100, Some((3, 1 << 40))));
        assert_ne!(encoded[HEADER_BYTES..], value(3, (1 << 40) + 1)[HEADER_BYTES..]);
        assert_eq!(check(&encoded[..99], 100), None);
        assert_eq!(check(&encoded[..99], 99), Some((3, 1 << 40)), "valid at the shorter length");
        for at in [3, 11, 12, 99] {
            encoded[at] ^= 1;
            assert_eq!(check(&encoded, 100), None, "byte {at}");
            encoded[at] ^= 1;
        }
        for len in 0..HEADER_BYTES {
            assert_eq!(check(&encoded[..len], len), None, "too short for a header");
        }
    }

    #[test]
    fn each_record_is_expected_once() {
        let mut verifier = Verifier::new(&[2, 100], 100);
        assert_eq!(
            (verifier.expected(), verifier.mismatch().unwrap()),
            (102, "102 missing, 0 corrupt, 0 duplicated".into())
        );
        let ids = (0..2).map(|at| (0, at)).chain((0..100).map(|at| (1, at)));
        ids.for_each(|(connection, at)| assert_eq!(verifier.observe(&value(connection, at)), Some(at)));
        assert_eq!((verifier.found, verifier.mismatch()), (102, None));
        verifier.observe(&value(1, 64));
        verifier.observe(&value(1, 100));
        verifier.observe(&value(2, 0));
        verifier.observe(b"short");
        assert_eq!(verifier.mismatch().unwrap(), "0 missing, 3 corrupt, 1 duplicated");
        assert_eq!(verifier.received(), 106);
    }
}
