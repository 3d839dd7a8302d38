//! What so many more bytes make of a CRC-32, without the bytes: `crc(a ‖ b) = shift(crc(a), |b|) ^ crc(b)`.
//!
//! The method of zlib's `crc32_combine`: a multiplication by `x^(8 · |b|)` modulo the polynomial. Ours has the powers in a
//! table, one multiplication for each byte of the length where libraries take one for each bit: it is paid for every append.

/// The polynomial of IEEE 802.3, reflected, as all values here are: the highest bit is `x^0`.
const POLYNOMIAL: u32 = 0xEDB8_8320;
const ONE: u32 = 1 << 31;

/// At `[place][digit]`: `x^(8 · digit · 256^place)`.
static POWERS: [[u32; 256]; 8] = {
    let (mut powers, mut step, mut place) = ([[ONE; 256]; 8], ONE >> 8, 0);
    while place < powers.len() {
        let mut digit = 1;
        while digit < 256 {
            powers[place][digit] = multiply(powers[place][digit - 1], step);
            digit += 1;
        }
        step = multiply(powers[place][255], step);
        place += 1;
    }
    powers
};

/// At `[byte]`: what the lowest byte of a value becomes when that is multiplied by `x^8`. The table of every bytewise CRC.
static CARRIES: [u32; 256] = {
    let (mut carries, mut byte) = ([0; 256], 0_u32);
    while byte < 256 {
        let (mut carry, mut bit) = (byte, 0);
        while bit < 8 {
            carry = carry >> 1 ^ POLYNOMIAL & (carry & 1).wrapping_neg();
            bit += 1;
        }
        carries[byte as usize] = carry;
        byte += 1;
    }
    carries
};

/// See the module.
pub(super) fn shift(mut crc: u32, len: u64) -> u32 {
    let (mut digits, mut place) = (len, 0);
    while digits > 0 {
        crc = multiply(crc, POWERS[place][(digits & 0xFF) as usize]);
        (digits, place) = (digits >> 8, place + 1);
    }
    crc
}

/// Modulo the polynomial.
#[expect(clippy::cast_possible_truncation, reason = "the two halves are wanted")]
const fn multiply(a: u32, b: u32) -> u32 {
    // The upper half has `x^0` to `x^31`, the lower one the rest.
    let product = carryless(a, b) << 1;
    let (mut excess, mut byte) = (product as u32, 0);
    while byte < 4 {
        excess = excess >> 8 ^ CARRIES[(excess & 0xFF) as usize];
        byte += 1;
    }
    (product >> 32) as u32 ^ excess
}

/// The product of two polynomials by the multiplication of integers, as in BearSSL's GHASH: of each factor every fourth bit
/// is taken at a time, so that no carry reaches a bit that counts.
const fn carryless(a: u32, b: u32) -> u64 {
    const FOURTHS: u64 = 0x1111_1111_1111_1111;
    let (mut product, mut lane) = (0, 0);
    while lane < 4 {
        let (mut sum, mut of_a) = (0, 0);
        while of_a < 4 {
            let of_b = (4 + lane - of_a) % 4;
            sum ^= (a as u64 & FOURTHS << of_a) * (b as u64 & FOURTHS << of_b);
            of_a += 1;
        }
        product |= sum & FOURTHS << lane;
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
        fn it_agrees_with_the_library(crc: u32, len: u64, bits in 1..64_u32) {
            let (len, mut expected) = (len >> bits, Hasher::new_with_initial_len(crc, 1));
            expected.combine(&Hasher::new_with_initial_len(0, len));
            prop_assert_eq!(shift(crc, len), expected.finalize());
        }
    }
}
