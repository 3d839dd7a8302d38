//! The record id: a short opaque string that names one record of one topic.
//!
//! ```text
//! text = base32 without padding of
//! body = range:varint offset:varint CRC-32 of the topic id (u128) and the preceding bytes:u32
//! ```
//!
//! A record never moves to another range or offset, so its id is the same for every reader, and outlasts
//! splits, merges, compaction and tiering. The text has only digits and lower-case letters, and each id has
//! exactly one. The checksum detects typos and ids of other topics, not forgery.

use std::fmt::{self, Write as _};

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{Codec, Reader, Writer};
use crate::{Offset, RangeSeq, TopicId};

/// Crockford's alphabet, which omits the letters that look like digits.
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
const BODY_BYTES_MAX: usize = 10 + 10 + 4;

/// Identifies a record. `Display` gives the text that users see, and [`parse`](Self::parse) reads it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct RecordId {
    pub topic: TopicId,
    /// The range that stores the record, which may since have been split or merged.
    pub range: RangeSeq,
    pub offset: Offset,
}

/// The text is mistyped, or belongs to another topic or to a deleted topic of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a record id of this topic")]
pub struct Invalid;

impl RecordId {
    /// Maximum length of an id's text, in bytes.
    pub const TEXT_BYTES_MAX: usize = (BODY_BYTES_MAX * 8).div_ceil(5);

    /// Reads an untrusted id of a record in `topic`. The offset of the result [is
    /// bounded](Offset::is_bounded), but the record need not exist.
    pub fn parse(text: &[u8], topic: TopicId) -> Result<Self, Invalid> {
        if text.len() > Self::TEXT_BYTES_MAX {
            return Err(Invalid);
        }
        let mut body = Vec::with_capacity(BODY_BYTES_MAX);
        let mut pending = 0_usize;
        let mut bits = 0;
        for letter in text {
            pending = (pending << 5 | ALPHABET.iter().position(|it| it == letter).ok_or(Invalid)?) & 0xfff;
            bits += 5;
            if bits >= 8 {
                bits -= 8;
                body.push((pending >> bits).to_le_bytes()[0]);
            }
        }
        let mut reader = Reader::new(Bytes::from(body));
        let mut number = || reader.varint().map_err(|_| Invalid);
        let id = Self { topic, range: RangeSeq(number()?), offset: Offset(number()?) };
        // Comparing the texts checks the checksum, the length and the padding bits at once.
        if id.offset.is_bounded() && id.to_string().as_bytes() == text { Ok(id) } else { Err(Invalid) }
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = BytesMut::with_capacity(size_of::<TopicId>() + BODY_BYTES_MAX);
        bytes.put_u128(self.topic.0);
        bytes.put_varint(self.range.0);
        bytes.put_varint(self.offset.0);
        let crc = crc32fast::hash(&bytes);
        bytes.put_u32_le(crc);
        let mut letter = |value: usize| f.write_char(char::from(ALPHABET[value & 31]));
        let mut pending = 0_usize;
        let mut bits = 0;
        for byte in &bytes[size_of::<TopicId>()..] {
            pending = (pending << 8 | usize::from(*byte)) & 0xfff;
            bits += 8;
            while bits >= 5 {
                bits -= 5;
                letter(pending >> bits)?;
            }
        }
        if bits > 0 { letter(pending << (5 - bits)) } else { Ok(()) }
    }
}

impl fmt::Debug for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self} (r{} at {})", self.range.0, self.offset)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    prop_compose! {
        fn id()(topic: u128, range: u64, offset: u64, short in 0..64_u32, shorter in 2..64_u32) -> RecordId {
            RecordId { topic: TopicId(topic), range: RangeSeq(range >> short), offset: Offset(offset >> shorter) }
        }
    }

    #[test]
    fn text_is_stable() {
        let id = RecordId { topic: TopicId(7), range: RangeSeq(3), offset: Offset(350) };
        assert_eq!(id.to_string(), "0ff04cp65jt0");
    }

    #[test]
    fn an_offset_that_could_overflow_is_refused() {
        let id = RecordId { topic: TopicId(7), range: RangeSeq(0), offset: Offset(u64::MAX) };
        assert_eq!(RecordId::parse(id.to_string().as_bytes(), id.topic), Err(Invalid));
    }

    proptest! {
        #[test]
        fn an_id_parses_only_in_its_topic(id in id(), bit in 0..128_u32) {
            let text = id.to_string();
            prop_assert_eq!(RecordId::parse(text.as_bytes(), id.topic), Ok(id));
            prop_assert_eq!(RecordId::parse(text.as_bytes(), TopicId(id.topic.0 ^ 1 << bit)), Err(Invalid));
        }

        #[test]
        fn typos_are_refused(id in id(), at: prop::sample::Index, letter in 0..32_usize) {
            let text = id.to_string().into_bytes();
            let at = at.index(text.len());
            let mut changed = text.clone();
            let mut longer = text.clone();
            let mut shorter = text.clone();
            changed[at] = ALPHABET[letter];
            longer.insert(at, ALPHABET[letter]);
            shorter.remove(at);
            for typo in [changed, longer, shorter].iter().filter(|it| **it != text) {
                prop_assert_eq!(RecordId::parse(typo, id.topic), Err(Invalid));
            }
        }
    }
}
