//! Makes smaller LZ4 blocks than `lz4_flex`, which has no levels, by trying several earlier positions for each match.
//!
//! ```text
//! block    = (sequence distance:u16 [more match length])* sequence
//! sequence = lengths:u8 [more literal length] literals
//! ```

use bytes::BufMut;

const MATCH_BYTES_MIN: usize = 4;
/// The format requires that a block ends with this many literals, and that no match starts close to its end.
const LAST_LITERALS: usize = 5;
const MATCH_MARGIN: usize = 12;
/// A length from this on continues in further bytes.
const SHORT_LENGTH_END: usize = 15;
const HASH_BITS: u32 = 13;
const NONE: u16 = u16::MAX;

/// Compresses less than 64 KiB. Each level tries four more positions.
pub(crate) fn compress(block: &[u8], level: i32) -> Vec<u8> {
    let earlier = link_equal_hashes(block);
    let mut out = Vec::with_capacity(block.len());
    let mut literals_from = 0;
    let mut at = 0;
    while at + MATCH_MARGIN < block.len() {
        let wanted = &block[at..block.len() - LAST_LITERALS];
        let mut length = 0;
        let mut distance = 0;
        let mut candidate = earlier[at];
        for _ in 0..4 * level {
            if candidate == NONE || length == wanted.len() {
                break;
            }
            let from = usize::from(candidate);
            candidate = earlier[from];
            if block[from + length] != wanted[length] {
                continue;
            }
            let common = block[from..].iter().zip(wanted).take_while(|(old, new)| old == new).count();
            if common > length {
                length = common;
                distance = at - from;
            }
        }
        if length < MATCH_BYTES_MIN {
            at += 1;
            continue;
        }
        put_sequence(&mut out, &block[literals_from..at], length - MATCH_BYTES_MIN);
        out.put_u16_le(distance as u16);
        put_rest_of_length(&mut out, length - MATCH_BYTES_MIN);
        at += length;
        literals_from = at;
    }
    put_sequence(&mut out, &block[literals_from..], 0);
    out
}

/// For each position, the latest earlier one whose next four bytes have the same hash.
fn link_equal_hashes(block: &[u8]) -> Vec<u16> {
    assert!(block.len() < usize::from(NONE), "a distance has 16 bits");
    let mut latest = vec![NONE; 1 << HASH_BITS];
    let mut earlier = Vec::with_capacity(block.len());
    for (at, word) in block.windows(MATCH_BYTES_MIN).enumerate() {
        let word = u32::from_le_bytes(word.try_into().expect("a window has four bytes"));
        let hash = word.wrapping_mul(0x9e37_79b1) >> (u32::BITS - HASH_BITS);
        earlier.push(std::mem::replace(&mut latest[hash as usize], at as u16));
    }
    earlier
}

fn put_sequence(out: &mut Vec<u8>, literals: &[u8], match_length: usize) {
    out.put_u8(((literals.len().min(SHORT_LENGTH_END) << 4) | match_length.min(SHORT_LENGTH_END)) as u8);
    put_rest_of_length(out, literals.len());
    out.put_slice(literals);
}

fn put_rest_of_length(out: &mut Vec<u8>, length: usize) {
    if let Some(rest) = length.checked_sub(SHORT_LENGTH_END) {
        out.put_bytes(u8::MAX, rest / 255);
        out.put_u8((rest % 255) as u8);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn blocks_decompress_to_their_input(
            runs in prop::collection::vec((0..4_u8, prop_oneof![9 => 1..4_usize, 1 => 1..600_usize]), 1..30),
            noise in prop::collection::vec(any::<u8>(), 0..300),
            level in 1..=17_i32,
        ) {
            let mut block = noise;
            block.extend(runs.into_iter().flat_map(|(byte, count)| vec![byte; count]));
            let compressed = super::compress(&block, level);
            prop_assert_eq!(lz4_flex::block::decompress(&compressed, block.len()).ok(), Some(block));
        }
    }
}
