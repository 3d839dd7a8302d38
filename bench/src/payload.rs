//! Seeded, incompressible payloads that can be regenerated for verification.

use std::collections::BTreeMap;

use bytes::Bytes;

/// Size of the pool that payloads are sliced from.
const POOL_BYTES: usize = 32 * 1024 * 1024;
/// Maximum number of distinct payloads per length.
const SLOTS_MAX: usize = 4096;

/// A pool of random bytes, with the precomputed CRC-32 of every payload.
#[derive(Debug)]
pub(crate) struct Payloads {
    pool: Bytes,
    checksums: BTreeMap<usize, Vec<u32>>,
}

impl Payloads {
    /// A pool for payloads of these lengths, at most 32 MiB each.
    pub(crate) fn new(lengths: &[usize]) -> Self {
        let pool = Bytes::from(load::random_bytes(POOL_BYTES));
        let crcs =
            |len: usize| (0..slots(len)).map(|slot| crc32fast::hash(&pool[slot * len..][..len])).collect();
        let checksums = lengths.iter().map(|len| (*len, crcs(*len))).collect();
        Self { pool, checksums }
    }

    /// A writer's payload number `index` and its CRC-32. `len` must be one of the lengths passed to `new`.
    pub(crate) fn get(&self, writer: u64, index: u64, len: usize) -> (Bytes, u32) {
        let crcs = self.checksums.get(&len).expect("the pool was made for this length");
        let mixed = writer.wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(index) % crcs.len() as u64;
        let slot = usize::try_from(mixed).expect("below the number of slots");
        (self.pool.slice(slot * len..(slot + 1) * len), crcs[slot])
    }
}

fn slots(len: usize) -> usize {
    (POOL_BYTES / len).min(SLOTS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_differ_and_checksums_match() {
        let payloads = Payloads::new(&[1024]);
        let (first, crc) = payloads.get(3, 0, 1024);
        assert_eq!(crc32fast::hash(&first), crc);
        assert_ne!(first, payloads.get(3, 1, 1024).0, "the next payload of the same writer");
        assert_ne!(first, payloads.get(4, 0, 1024).0, "the same payload of the next writer");
        assert_eq!(first, payloads.get(3, 0, 1024).0, "payloads are deterministic");
    }
}
