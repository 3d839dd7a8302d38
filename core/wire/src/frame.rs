//! Length-prefixed framing. Oversized frames are rejected before their body is buffered.
//!
//! ```text
//! frame = length:u32 body:[length bytes]        length counts the body alone
//! ```
//!
//! These functions work on the socket's read buffer and do no I/O. A large body is split off as a shared
//! slice without copying. A small body is copied, because a shared slice pins the whole buffer: a cached
//! 100-byte record would hold all of it, and every read would allocate a new one.

use bytes::{Buf, Bytes, BytesMut};

/// Bytes of the length prefix.
pub const PREFIX_BYTES: usize = 4;
/// Largest body that is copied.
const COPIED_BYTES_MAX: usize = 2 * 1024;

/// A frame declared a body larger than the limit. The rest of the connection is unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("frame of {length} bytes exceeds the limit of {limit}")]
pub struct TooLarge {
    /// Declared body length, in bytes.
    pub length: usize,
    /// Maximum body length in bytes, inclusive.
    pub limit: usize,
}

/// Removes the first complete frame from `buffer` and returns its body.
///
/// Returns `None` and leaves the buffer unchanged if more bytes are needed. `limit` is inclusive and is
/// checked as soon as the prefix has arrived.
pub fn take(buffer: &mut BytesMut, limit: usize) -> Result<Option<Bytes>, TooLarge> {
    let Some(length) = declared_length(buffer) else { return Ok(None) };
    if length > limit {
        return Err(TooLarge { length, limit });
    }
    if buffer.len() - PREFIX_BYTES < length {
        return Ok(None);
    }
    buffer.advance(PREFIX_BYTES);
    if length > COPIED_BYTES_MAX {
        return Ok(Some(buffer.split_to(length).freeze()));
    }
    let body = Bytes::copy_from_slice(&buffer[..length]);
    buffer.advance(length);
    Ok(Some(body))
}

/// Returns how many more bytes [`take`] needs for the first frame, or `None` if the prefix is incomplete. The
/// value comes from the peer, so callers must bound what they reserve for it.
#[must_use]
pub fn missing_bytes(buffer: &[u8]) -> Option<usize> {
    declared_length(buffer).map(|length| (PREFIX_BYTES + length).saturating_sub(buffer.len()))
}

fn declared_length(buffer: &[u8]) -> Option<usize> {
    buffer.first_chunk::<PREFIX_BYTES>().map(|prefix| u32::from_be_bytes(*prefix) as usize)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn limit_is_inclusive_and_checked_on_the_prefix() {
        let mut at_limit = BytesMut::from(&[0, 0, 0, 3, 1, 2, 3][..]);
        assert_eq!(take(&mut at_limit, 3), Ok(Some(Bytes::from_static(&[1, 2, 3]))));
        let mut above = BytesMut::from(&[0, 0, 0, 4][..]);
        assert_eq!(take(&mut above, 3), Err(TooLarge { length: 4, limit: 3 }));
        // Golden vector G27.
        let mut above = BytesMut::from(&[1, 0, 0, 1][..]);
        assert!(take(&mut above, 16 * 1024 * 1024).is_err());
    }

    #[test]
    fn small_body_does_not_pin_the_read_buffer() {
        let framed = |length: u32| {
            let mut frame = length.to_be_bytes().to_vec();
            frame.resize(PREFIX_BYTES + length as usize, 7);
            frame
        };
        for (length, reused) in [(COPIED_BYTES_MAX, true), (COPIED_BYTES_MAX + 1, false)] {
            let frame = framed(u32::try_from(length).unwrap());
            let mut buffer = BytesMut::from(&frame[..]);
            let body = take(&mut buffer, 1 << 20).unwrap().unwrap();
            assert_eq!(body.len(), length);
            assert_eq!(buffer.try_reclaim(length), reused);
        }
    }

    #[test]
    fn an_empty_body_is_a_frame() {
        let mut buffer = BytesMut::from(&[0, 0, 0, 0, 0][..]);
        assert_eq!(take(&mut buffer, 10), Ok(Some(Bytes::new())));
        assert_eq!(take(&mut buffer, 10), Ok(None));
        assert_eq!(buffer.len(), 1);
    }

    #[test]
    fn missing_bytes_requires_a_complete_prefix() {
        assert_eq!(missing_bytes(&[0, 0, 0]), None);
        assert_eq!(missing_bytes(&[0, 0, 0, 5]), Some(5));
        assert_eq!(missing_bytes(&[0, 0, 0, 2, 9, 9, 9]), Some(0));
    }

    proptest! {
        #[test]
        fn frames_are_reassembled_from_arbitrary_chunks(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..8),
            chunk_sizes in prop::collection::vec(1_usize..30, 1..60),
        ) {
            let mut sent = Vec::new();
            for body in &bodies {
                sent.extend_from_slice(&u32::try_from(body.len()).unwrap().to_be_bytes());
                sent.extend_from_slice(body);
            }
            let mut buffer = BytesMut::new();
            let mut received = Vec::new();
            let mut rest = &sent[..];
            for chunk_size in chunk_sizes.iter().cycle() {
                let (chunk, tail) = rest.split_at((*chunk_size).min(rest.len()));
                buffer.extend_from_slice(chunk);
                rest = tail;
                while let Some(body) = take(&mut buffer, 40).unwrap() {
                    received.push(body.to_vec());
                }
                if rest.is_empty() {
                    break;
                }
            }
            prop_assert_eq!(received, bodies);
            prop_assert!(buffer.is_empty());
        }
    }
}
