//! Corrects one damaged byte from the CRC-32 that covers it.
//!
//! A CRC is linear: the *syndrome*, which is the stored checksum XOR the computed one, depends only on the
//! error and on its distance from the end. Larger damage imitates a flipped bit with a probability of 2^-29
//! per byte of data, so a broker corrects only single bits in short data. Only the offline tools do more.

use super::crc_shift::POLYNOMIAL;

/// Longer data is corrected only for single bits, which larger damage imitates 32 times less often.
const WHOLE_BYTE_BYTES_MAX: usize = 64 * 1024;

/// Corrects the one byte of `data` that explains `syndrome`, and returns its position.
pub(super) fn correct_payload(data: &mut [u8], mut syndrome: u32) -> Option<usize> {
    if syndrome == 0 {
        return None;
    }
    let mut errors = Vec::new();
    for at in (0..data.len()).rev() {
        syndrome = rewind(syndrome, 1);
        errors.extend(u8::try_from(syndrome).map(|error| (at, error)));
    }
    if errors.len() > 1 || data.len() > WHOLE_BYTE_BYTES_MAX {
        errors.retain(|(_, error)| error.is_power_of_two());
    }
    let [(at, error)] = errors[..] else { return None };
    data[at] ^= error;
    Some(at)
}

/// Does the same for a header that ends in its own checksum. `crc` computes that from the other bytes.
pub(super) fn correct_header(header: &mut [u8], crc: impl Fn(&[u8]) -> u32) -> Option<usize> {
    let (fields, stored) = header.split_last_chunk_mut::<4>()?;
    let computed = crc(fields);
    let differing: Vec<usize> = (0..4).filter(|at| stored[*at] != computed.to_be_bytes()[*at]).collect();
    if let [at] = differing[..] {
        *stored = computed.to_be_bytes();
        return Some(fields.len() + at);
    }
    correct_payload(fields, computed ^ u32::from_be_bytes(*stored))
}

/// Returns the position and the right value of the byte in which `correct` finds exactly one flipped bit.
pub(super) fn locate_bit(
    data: &[u8],
    correct: impl FnOnce(&mut [u8]) -> Option<usize>,
) -> Option<(usize, u8)> {
    let mut corrected = data.to_vec();
    let at = correct(&mut corrected)?;
    (data[at] ^ corrected[at]).is_power_of_two().then_some((at, corrected[at]))
}

/// Runs the CRC backwards over `bytes` bytes. The result is the little-endian error there that explains it.
pub(super) fn rewind(mut syndrome: u32, bytes: usize) -> u32 {
    for _ in 0..8 * bytes {
        syndrome = if syndrome >> 31 == 1 { (syndrome ^ POLYNOMIAL) << 1 | 1 } else { syndrome << 1 };
    }
    syndrome
}
