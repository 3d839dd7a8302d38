//! The cursor: an opaque token that records a consumer's position in one topic.
//!
//! This module defines the token's content and canonical encoding. The broker interprets it: it knows which
//! ranges exist and how span positions map across splits and merges.
//!
//! ```text
//! token     = URL-safe base64 without padding of
//! body      = version:u8 topic:u128 member positions CRC-32 of all preceding bytes:u32
//! member    = 00 | 01 length:varint name [is_member:u8 reset_epoch:u64] generation:varint
//! positions = count:varint position*
//! position  = head:u8 [start / size:varint] range:zigzag-varint next:varint
//! head      = log2 of the span's size, plus 0x40 when `start` is present
//! ```
//!
//! A topic may have ten thousand ranges, so positions are delta-encoded. `start` is omitted when it equals
//! the end of the previous span (0 for the first), and `range` is relative to the previous position's range.
//!
//! A reset epoch other than 0 counts as part of the name. No member's name has the bytes 00 or 01.
//! Without a member, the name is empty and the generation 0.
//!
//! Invariants:
//! - A cursor has exactly one encoding, and nothing else decodes.
//! - Positions are sorted by span start and never overlap.
//! - A token is printable ASCII (existing clients treat it as text) of at most [`limits::CURSOR_BYTES_MAX`]
//!   bytes. Longer tokens are rejected before parsing.
//!
//! The checksum detects corruption, not forgery: a client can seek anywhere in a topic it may read. The
//! embedded [`TopicId`] confines the cursor to that topic.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{self, Codec, Reader, Writer};
use crate::{Generation, KeySpan, MemberName, Offset, RangeSeq, ResetEpoch, TopicId, limits};

const VERSION: u8 = 2;
const CRC_BYTES: usize = 4;
const EPOCH_BYTES: usize = 1 + 8;
/// Set in a position's head byte when an explicit start follows.
const HAS_START: u8 = 0x40;
/// Smallest encoded position: one byte per field and no start.
const POSITION_BYTES_MIN: usize = 3;
/// Largest encoded position: the head, a 32-bit varint and two 64-bit varints.
const POSITION_BYTES_MAX: usize = 1 + 5 + 10 + 10;
/// Maximum size of everything except the positions, including the member's name, name length and generation.
const FIXED_BYTES_MAX: usize =
    1 + 16 + (1 + 2 + limits::GROUP_NAME_BYTES_MAX + EPOCH_BYTES + 10) + 3 + CRC_BYTES;

/// Maximum token bytes per span position. Responses reserve this much for each one.
pub const POSITION_TOKEN_BYTES_MAX: usize = (POSITION_BYTES_MAX * 4).div_ceil(3);
/// Maximum size of a token with a member and no positions, in bytes.
pub const FIXED_TOKEN_BYTES_MAX: usize = (FIXED_BYTES_MAX * 4).div_ceil(3);

const _: () = assert!(
    (FIXED_BYTES_MAX + limits::CURSOR_POSITIONS_MAX * POSITION_BYTES_MAX).div_ceil(3) * 4
        <= limits::CURSOR_BYTES_MAX,
    "the largest encodable cursor must be decodable"
);

/// A consumer's complete position in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// Identifies the topic, so that a topic recreated under the same name rejects old cursors.
    pub topic: TopicId,
    /// The consumer group member that the cursor was issued to, if any.
    pub member: Option<CursorMember>,
    /// Sorted by span start, non-overlapping, at most [`limits::CURSOR_POSITIONS_MAX`]. Any part of the
    /// keyspace that is not covered is read from the beginning.
    pub positions: Vec<SpanPosition>,
    /// The topic's epoch when the consumer chose where to start. A group that was reset since then refuses
    /// the cursor.
    pub reset_epoch: ResetEpoch,
}

/// The group member a cursor was issued to, and its assignment generation at the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorMember {
    pub member: MemberName,
    /// A commit under a stale generation does not affect ranges that have been reassigned.
    pub generation: Generation,
}

/// A consumer's position (range and offset) for one span of the keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct SpanPosition {
    /// The range being read for this span: a current range, or an ancestor that is not fully consumed.
    pub range: RangeSeq,
    pub span: KeySpan,
    /// The first offset of `range` not yet delivered.
    pub next: Offset,
}

/// The token is not a valid cursor for this build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid cursor")]
pub struct Invalid;

impl From<codec::Error> for Invalid {
    fn from(_: codec::Error) -> Self {
        Self
    }
}

impl Cursor {
    /// A cursor without a member, which precedes every reset.
    #[must_use]
    pub fn new(topic: TopicId, positions: Vec<SpanPosition>) -> Self {
        Self { topic, member: None, positions, reset_epoch: ResetEpoch::ZERO }
    }

    /// The cursor returned while a topic does not exist: no id and no positions. The broker treats it as the
    /// beginning of the topic once it is created, so a consumer may start before the first producer.
    #[must_use]
    pub fn for_missing_topic() -> Self {
        Self::new(TopicId(0), Vec::new())
    }

    /// Whether the cursor was issued for a topic that did not exist. Real topic ids are never zero.
    #[must_use]
    pub fn is_for_missing_topic(&self) -> bool {
        *self == Self::for_missing_topic()
    }

    /// Moves the keys of `to.span` to `to`, and leaves all other keys where they are.
    pub fn set(&mut self, to: SpanPosition) {
        let start = self.positions.partition_point(|at| at.span.end() <= to.span.start());
        let end = self.positions.partition_point(|at| at.span.start() < to.span.end());
        let mut parts = vec![to];
        // If two aligned blocks overlap, one contains the other.
        if let [mut outer] = self.positions[start..end] {
            while outer.span != to.span
                && outer.span.covers(to.span)
                && let Some((low, high)) = outer.span.split()
            {
                let (inside, outside) = if low.covers(to.span) { (low, high) } else { (high, low) };
                parts.push(SpanPosition { span: outside, ..outer });
                outer.span = inside;
            }
        }
        parts.sort_unstable_by_key(|at| at.span.start());
        self.positions.splice(start..end, parts);
    }

    /// Encodes the token. Panics if [`Cursor::positions`] violates its invariants, which indicates a broker
    /// bug.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        assert!(self.positions.len() <= limits::CURSOR_POSITIONS_MAX, "too many positions for one token");
        assert!(is_sorted_and_disjoint(&self.positions), "positions are sorted and do not overlap");
        let mut body = BytesMut::with_capacity(64 + self.positions.len() * 8);
        body.put_u8(VERSION);
        body.put_u128(self.topic.0);
        let has_epoch = self.reset_epoch > ResetEpoch::ZERO;
        body.put_bool(self.member.is_some() || has_epoch);
        if self.member.is_some() || has_epoch {
            let name = self.member.as_ref().map_or(&[][..], |it| it.member.as_bytes());
            body.put_varint((name.len() + usize::from(has_epoch) * EPOCH_BYTES) as u64);
            body.extend_from_slice(name);
            if has_epoch {
                body.put_bool(self.member.is_some());
                body.put_u64(self.reset_epoch.0);
            }
            body.put_varint(self.member.as_ref().map_or(0, |it| it.generation.0));
        }
        body.put_varint(self.positions.len() as u64);
        let mut deltas = DeltaCodec::INITIAL;
        for position in &self.positions {
            deltas.encode(position, &mut body);
        }
        let crc = crc32fast::hash(&body);
        body.put_u32(crc);
        Bytes::from(URL_SAFE_NO_PAD.encode(&body))
    }

    /// Decodes a token. Never panics, allocates in proportion to the token size, and accepts only the output
    /// of [`encode`](Self::encode).
    pub fn decode(token: &[u8]) -> Result<Self, Invalid> {
        if token.len() > limits::CURSOR_BYTES_MAX {
            return Err(Invalid);
        }
        let body = Bytes::from(URL_SAFE_NO_PAD.decode(token).map_err(|_| Invalid)?);
        let crc_at = body.len().checked_sub(CRC_BYTES).ok_or(Invalid)?;
        if body[crc_at..] != crc32fast::hash(&body[..crc_at]).to_be_bytes() {
            return Err(Invalid);
        }
        let mut reader = Reader::new(body.slice(..crc_at));
        if reader.u8()? != VERSION {
            return Err(Invalid);
        }
        let topic = TopicId(reader.u128()?);
        let (member, reset_epoch) =
            if reader.bool()? { decode_member(&mut reader)? } else { Default::default() };
        let positions = decode_positions(&mut reader)?;
        reader.finish()?;
        Ok(Self { topic, member, positions, reset_epoch })
    }
}

fn decode_member(reader: &mut Reader) -> Result<(Option<CursorMember>, ResetEpoch), Invalid> {
    let len = usize::try_from(reader.varint()?).map_err(|_| Invalid)?;
    let mut name = reader.take(len)?;
    let generation = Generation(reader.varint()?);
    let mut is_member = true;
    let mut epoch = ResetEpoch::ZERO;
    if let Some(at) = len.checked_sub(EPOCH_BYTES).filter(|at| name[*at] <= 1) {
        let mut suffix = Reader::new(name.split_off(at));
        (is_member, epoch) = (suffix.bool()?, suffix.read()?);
        if epoch == ResetEpoch::ZERO || !is_member && (at, generation) != (0, Generation::ZERO) {
            return Err(Invalid);
        }
    }
    let member = MemberName::new(&name).map_err(|_| Invalid)?;
    Ok((is_member.then_some(CursorMember { member, generation }), epoch))
}

/// Delta-encoding state: the span end and range of the previous position.
struct DeltaCodec {
    end: u64,
    range: u64,
}

impl DeltaCodec {
    const INITIAL: Self = Self { end: 0, range: 0 };

    fn encode(&mut self, position: &SpanPosition, body: &mut BytesMut) {
        let span = position.span;
        let size_log2 = u8::try_from(span.size().ilog2()).expect("log2 of a u64 is below 64");
        if span.start() == self.end {
            body.put_u8(size_log2);
        } else {
            body.put_u8(size_log2 | HAS_START);
            body.put_varint(span.start() >> size_log2);
        }
        body.put_varint(zigzag(position.range.0.wrapping_sub(self.range) as i64));
        body.put_varint(position.next.0);
        (self.end, self.range) = (span.end(), position.range.0);
    }

    /// Accepts only the output of [`encode`](Self::encode), which guarantees sorted, disjoint spans.
    fn decode(&mut self, reader: &mut Reader) -> Result<SpanPosition, Invalid> {
        let head = reader.u8()?;
        let size = 1_u64.checked_shl(u32::from(head & !HAS_START)).ok_or(Invalid)?;
        let start = if head & HAS_START == 0 {
            self.end
        } else {
            let start = reader.varint()?.checked_mul(size).ok_or(Invalid)?;
            if start <= self.end {
                return Err(Invalid);
            }
            start
        };
        let span = KeySpan::new(start, start.checked_add(size).ok_or(Invalid)?).ok_or(Invalid)?;
        let range = self.range.wrapping_add(unzigzag(reader.varint()?) as u64);
        (self.end, self.range) = (span.end(), range);
        Ok(SpanPosition { range: RangeSeq(range), span, next: Offset(reader.varint()?) })
    }
}

/// Maps small signed differences to small unsigned numbers, in the order 0, -1, 1, -2, …
fn zigzag(difference: i64) -> u64 {
    ((difference << 1) ^ (difference >> 63)) as u64
}

fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

fn decode_positions(reader: &mut Reader) -> Result<Vec<SpanPosition>, Invalid> {
    let count = usize::try_from(reader.varint()?).map_err(|_| Invalid)?;
    if count > limits::CURSOR_POSITIONS_MAX || count > reader.remaining() / POSITION_BYTES_MIN {
        return Err(Invalid);
    }
    let mut positions = Vec::with_capacity(count);
    let mut deltas = DeltaCodec::INITIAL;
    for _ in 0..count {
        positions.push(deltas.decode(reader)?);
    }
    Ok(positions)
}

fn is_sorted_and_disjoint(positions: &[SpanPosition]) -> bool {
    positions.is_sorted_by(|a, b| a.span.end() <= b.span.start())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn one_range() -> Cursor {
        let span = KeySpan::new(0, 1 << 16).unwrap();
        let position = SpanPosition { range: RangeSeq(0), span, next: Offset(1_000_000) };
        Cursor {
            topic: TopicId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef),
            member: None,
            positions: vec![position],
            reset_epoch: ResetEpoch::ZERO,
        }
    }

    /// Builds a token with a valid checksum around a hand-written body.
    fn token(body: &[u8]) -> String {
        let mut body = body.to_vec();
        body.extend_from_slice(&crc32fast::hash(&body).to_be_bytes());
        URL_SAFE_NO_PAD.encode(body)
    }

    #[test]
    fn token_encoding_is_stable() {
        let token = one_range().encode();
        assert_eq!(token, "AgEjRWeJq83vASNFZ4mrze8AARAAwIQ9NAjmNA");
        assert_eq!(Cursor::decode(&token), Ok(one_range()));
    }

    #[test]
    fn reset_epoch_has_one_encoding_which_older_clients_take_for_a_member() {
        let with = |name: &[u8], epoch: u64, generation: u8| {
            let head = [1, name.len() as u8 + 9];
            let tail = [generation, 0];
            token(&[&[VERSION][..], &[0; 16], &head, name, &[0], &epoch.to_be_bytes(), &tail].concat())
        };
        let cursor = Cursor { reset_epoch: ResetEpoch(5), ..Cursor::for_missing_topic() };
        assert_eq!(cursor.encode(), with(b"", 5, 0));
        for bad in [with(b"", 0, 0), with(b"m", 5, 0), with(b"", 5, 1)] {
            assert_eq!(Cursor::decode(bad.as_bytes()), Err(Invalid));
        }
    }

    #[test]
    fn non_canonical_tokens_are_rejected() {
        let head = |rest: &[u8]| [&[VERSION][..], &[7; 16], rest].concat();
        let good = head(&[0, 1, 16, 0, 5]);
        assert!(Cursor::decode(token(&good).as_bytes()).is_ok());
        let bad: [(&str, Vec<u8>); 14] = [
            ("other version", [&[1][..], &good[1..]].concat()),
            ("trailing byte", [&good[..], &[0]].concat()),
            ("long varint", head(&[0, 1, 16, 0x80, 0, 5])),
            ("count exceeds input", head(&[0, 2, 16, 0, 5])),
            ("huge count", head(&[0, 0xff, 0xff, 0xff, 0xff, 0x0f])),
            ("span past the keyspace", head(&[0, 1, 0x40 | 32, 1, 0, 5])),
            ("follows the last span", head(&[0, 2, 32, 0, 5, 0, 0, 5])),
            ("span size of 2^63", head(&[0, 1, 63, 0, 5])),
            ("start overflows", head(&[0, 1, 0x40 | 63, 2, 0, 5])),
            ("unknown bit of the head", head(&[0, 1, 0x80 | 16, 0, 5])),
            ("redundant start", head(&[0, 1, 0x40 | 16, 0, 0, 5])),
            ("overlap", head(&[0, 2, 4, 0, 5, 0x40 | 3, 1, 1, 5])),
            ("not aligned", head(&[0, 2, 2, 0, 5, 3, 1, 5])),
            ("member flag", head(&[2, 0, 0, 0])),
        ];
        for (name, body) in bad {
            assert_eq!(Cursor::decode(token(&body).as_bytes()), Err(Invalid), "{name}");
        }
    }

    #[test]
    fn padding_whitespace_and_excess_length_are_refused() {
        let good = String::from_utf8(one_range().encode().to_vec()).unwrap();
        for bad in [format!("{good}="), format!("{good}\n"), format!(" {good}"), String::new()] {
            assert_eq!(Cursor::decode(bad.as_bytes()), Err(Invalid), "{bad:?}");
        }
        assert_eq!(Cursor::decode(&vec![b'A'; limits::CURSOR_BYTES_MAX + 1]), Err(Invalid));
    }

    #[test]
    fn missing_topic_cursor_round_trips() {
        let token = Cursor::for_missing_topic().encode();
        assert!(Cursor::decode(&token).unwrap().is_for_missing_topic());
        assert!(!one_range().is_for_missing_topic());
    }

    #[test]
    fn the_largest_cursor_fits_and_decodes() {
        // Worst case: every start is explicit and every range delta is maximal.
        let span = |i: u64| KeySpan::new((1 << 31) + 2 * i, (1 << 31) + 2 * i + 1).unwrap();
        let range = |i: u64| RangeSeq(if i.is_multiple_of(2) { 1 << 63 } else { 0 });
        let position = |i| SpanPosition { range: range(i), span: span(i), next: Offset(u64::MAX) };
        let member = MemberName::new(&[0xff; limits::GROUP_NAME_BYTES_MAX]).unwrap();
        let cursor = Cursor {
            topic: TopicId(u128::MAX),
            reset_epoch: ResetEpoch(u64::MAX),
            member: Some(CursorMember { member, generation: Generation(u64::MAX) }),
            positions: (0..limits::CURSOR_POSITIONS_MAX as u64).map(position).collect(),
        };
        let token = cursor.encode();
        assert_eq!(
            token.len(),
            (FIXED_BYTES_MAX + limits::CURSOR_POSITIONS_MAX * POSITION_BYTES_MAX)
                .saturating_mul(4)
                .div_ceil(3)
        );
        assert!(token.len() <= limits::CURSOR_BYTES_MAX);
        assert!(
            token.len() <= FIXED_TOKEN_BYTES_MAX + limits::CURSOR_POSITIONS_MAX * POSITION_TOKEN_BYTES_MAX
        );
        assert_eq!(Cursor::decode(&token), Ok(cursor));
    }

    /// A cursor over ten thousand equal ranges, each at a non-zero offset.
    fn wide() -> Cursor {
        let position = |i: u64| SpanPosition {
            range: RangeSeq(10_000 + i),
            span: KeySpan::new(i << 8, (i + 1) << 8).unwrap(),
            next: Offset(1_000 + i),
        };
        Cursor::new(TopicId(7), (0..10_000).map(position).collect())
    }

    #[test]
    fn cursor_uses_a_few_bytes_per_range() {
        let token = wide().encode();
        assert_eq!(Cursor::decode(&token), Ok(wide()));
        assert!(token.len() < 10_000 * 6, "{}", token.len());
    }

    #[test]
    fn zigzag_round_trips() {
        for (difference, encoded) in [(0, 0), (-1, 1), (1, 2), (i64::MIN, u64::MAX), (i64::MAX, u64::MAX - 1)]
        {
            assert_eq!((zigzag(difference), unzigzag(encoded)), (encoded, difference));
        }
    }

    prop_compose! {
        fn member()(
            name in prop::collection::vec(2..=u8::MAX, 0..=limits::GROUP_NAME_BYTES_MAX),
            generation in any::<u64>(),
        ) -> CursorMember {
            CursorMember { member: MemberName::new(&name).unwrap(), generation: Generation(generation) }
        }
    }

    prop_compose! {
        // Splits the keyspace at random so that any partitioning can occur, then omits some spans.
        fn positions()(
            splits in prop::collection::vec(any::<u8>(), 0..20),
            values in prop::collection::vec((any::<u64>(), any::<u64>(), any::<bool>()), 21),
            bits in 0_u32..=32,
        ) -> Vec<SpanPosition> {
            let mut spans = vec![KeySpan::new(0, 1 << bits).unwrap()];
            for split in splits {
                let at = usize::from(split) % spans.len();
                if let Some((low, high)) = spans[at].split() {
                    spans.splice(at..=at, [low, high]);
                }
            }
            let position = |(span, (range, next, keep)): (KeySpan, (u64, u64, bool))| {
                keep.then_some(SpanPosition { range: RangeSeq(range), span, next: Offset(next) })
            };
            spans.into_iter().zip(values).filter_map(position).collect()
        }
    }

    prop_compose! {
        fn cursor()(
            topic in any::<u128>(), member in prop::option::of(member()), positions in positions(), epoch in 0_u64..3,
        ) -> Cursor {
            Cursor { topic: TopicId(topic), member, positions, reset_epoch: ResetEpoch(epoch) }
        }
    }

    proptest! {
        #[test]
        fn round_trip_as_printable_text(cursor in cursor()) {
            let token = cursor.encode();
            prop_assert!(token.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_')));
            prop_assert_eq!(Cursor::decode(&token), Ok(cursor));
        }

        #[test]
        fn set_moves_exactly_the_keys_of_its_span(mut cursor in cursor(), moves in positions()) {
            let place = |positions: &[SpanPosition], key: u64| {
                let found = positions.iter().find(|at| (at.span.start()..at.span.end()).contains(&key));
                found.map(|at| (at.range, at.next))
            };
            let before = cursor.positions.clone();
            moves.iter().for_each(|to| cursor.set(*to));
            prop_assert!(is_sorted_and_disjoint(&cursor.positions));
            for at in before.iter().chain(&moves) {
                for key in [at.span.start().saturating_sub(1), at.span.start(), at.span.end() - 1, at.span.end()] {
                    prop_assert_eq!(place(&cursor.positions, key), place(&moves, key).or(place(&before, key)));
                }
            }
        }

        #[test]
        fn any_flipped_bit_is_refused(cursor in cursor(), at in any::<prop::sample::Index>(), bit in 0_u32..8) {
            let mut token = cursor.encode().to_vec();
            let at = at.index(token.len());
            token[at] ^= 1_u8 << bit;
            prop_assert_eq!(Cursor::decode(&token), Err(Invalid));
        }

        #[test]
        fn truncated_token_is_rejected(cursor in cursor(), at in any::<prop::sample::Index>()) {
            let token = cursor.encode();
            prop_assert_eq!(Cursor::decode(&token[..at.index(token.len())]), Err(Invalid));
        }

        // A valid checksum proves nothing, because any client can compute one.
        #[test]
        fn only_canonical_encodings_decode(body in prop::collection::vec(any::<u8>(), 0..80)) {
            let body = [&[VERSION][..], &[0; 16], &body].concat();
            let token = token(&body);
            if let Ok(cursor) = Cursor::decode(token.as_bytes()) {
                prop_assert_eq!(cursor.encode(), token);
            }
        }

        #[test]
        fn modified_body_with_valid_checksum_round_trips_or_is_rejected(
            cursor in cursor(), at in any::<prop::sample::Index>(), byte in any::<u8>(),
        ) {
            let mut body = URL_SAFE_NO_PAD.decode(cursor.encode()).unwrap();
            body.truncate(body.len() - CRC_BYTES);
            let at = at.index(body.len());
            body[at] = byte;
            let token = token(&body);
            if let Ok(cursor) = Cursor::decode(token.as_bytes()) {
                prop_assert_eq!(cursor.encode(), token);
            }
        }
    }
}
