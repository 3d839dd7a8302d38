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

/// See the module.
pub(super) fn shift(crc: u32, len: u64) -> u32 {
    let digits = POWERS.iter().zip(len.to_le_bytes()).filter(|(_, digit)| *digit != 0);
    digits.fold(crc, |crc, (powers, digit)| multiply(crc, powers[usize::from(digit)]))
}

const fn multiply(a: u32, mut b: u32) -> u32 {
    let (mut product, mut bit) = (0, 32);
    while bit > 0 {
        bit -= 1;
        product ^= b & (a >> bit & 1).wrapping_neg();
        b = b >> 1 ^ POLYNOMIAL & (b & 1).wrapping_neg();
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
