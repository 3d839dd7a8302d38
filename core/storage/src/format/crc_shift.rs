//! Combines CRC-32 values without rereading the data: `crc(a ‖ b) = shift(crc(a), |b|) ^ crc(b)`.
//!
//! Like zlib's `crc32_combine`, this multiplies by `x^(8 · |b|)` modulo the polynomial. It runs on every
//! append, so the powers are precomputed: that takes one multiplication per byte of the length, where
//! libraries take one per bit.

/// The IEEE 802.3 polynomial. Like all values in this module it is reflected: the highest bit is `x^0`.
pub(super) const POLYNOMIAL: u32 = 0xEDB8_8320;
const ONE: u32 = 1 << 31;

/// `POWERS[byte_index][digit]` is `x^(8 · digit · 256^byte_index)`.
static POWERS: [[u32; 256]; 8] = {
    let mut powers = [[ONE; 256]; 8];
    let mut step = ONE >> 8;
    let mut byte_index = 0;
    while byte_index < powers.len() {
        let mut digit = 1;
        while digit < 256 {
            powers[byte_index][digit] = multiply(powers[byte_index][digit - 1], step);
            digit += 1;
        }
        step = multiply(powers[byte_index][255], step);
        byte_index += 1;
    }
    powers
};

/// The standard bytewise CRC table: the contribution of a value's low byte after multiplying by `x^8`.
static CARRIES: [u32; 256] = {
    let mut carries = [0; 256];
    let mut byte = 0_u32;
    while byte < 256 {
        let mut carry = byte;
        let mut bit = 0;
        while bit < 8 {
            carry = carry >> 1 ^ POLYNOMIAL & (carry & 1).wrapping_neg();
            bit += 1;
        }
        carries[byte as usize] = carry;
        byte += 1;
    }
    carries
};

/// Multiplies `crc` by `x^(8 · len)` modulo the polynomial.
pub(super) fn shift(mut crc: u32, len: u64) -> u32 {
    let mut digits = len;
    let mut byte_index = 0;
    while digits > 0 {
        crc = multiply(crc, POWERS[byte_index][(digits & 0xFF) as usize]);
        (digits, byte_index) = (digits >> 8, byte_index + 1);
    }
    crc
}

/// Multiplies modulo the polynomial.
#[expect(clippy::cast_possible_truncation, reason = "the casts select the two halves")]
const fn multiply(a: u32, b: u32) -> u32 {
    // The upper half has `x^0` to `x^31`, the lower one the rest.
    let product = carryless(a, b) << 1;
    let mut excess = product as u32;
    let mut byte = 0;
    while byte < 4 {
        excess = excess >> 8 ^ CARRIES[(excess & 0xFF) as usize];
        byte += 1;
    }
    (product >> 32) as u32 ^ excess
}

/// Carry-less multiplication using integer multiplies, as in BearSSL's GHASH. Each pass takes every fourth
/// bit of both factors, so carries never reach a significant bit.
const fn carryless(a: u32, b: u32) -> u64 {
    const LANE_MASK: u64 = 0x1111_1111_1111_1111;
    let mut product = 0;
    let mut lane = 0;
    while lane < 4 {
        let mut sum = 0;
        let mut lane_a = 0;
        while lane_a < 4 {
            let lane_b = (4 + lane - lane_a) % 4;
            sum ^= (a as u64 & LANE_MASK << lane_a) * (b as u64 & LANE_MASK << lane_b);
            lane_a += 1;
        }
        product |= sum & LANE_MASK << lane;
        lane += 1;
    }
    product
}

#[cfg(test)]
mod tests {
    use crc32fast::Hasher;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn shift_matches_crc32fast_combine(crc: u32, len: u64, bits in 1..64_u32) {
            let len = len >> bits;
            let mut expected = Hasher::new_with_initial_len(crc, 1);
            expected.combine(&Hasher::new_with_initial_len(0, len));
            prop_assert_eq!(shift(crc, len), expected.finalize());
        }
    }
}
