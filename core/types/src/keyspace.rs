//! Key hashing and keyspace spans, which determine the range that owns a key across splits and merges.
//!
//! The key hash is **xxHash32 with seed 0 over the raw key bytes** ([`KeyHash::Xxh32`], identifier 1). It
//! must never change, because both routing and the filtering of an ancestor range's records depend on it. A
//! fixed topic uses the partitioner of Kafka's Java client instead ([`KeyHash::Murmur2`], identifier 2).

use std::fmt;
use std::num::NonZeroU16;

use xxhash_rust::xxh32::xxh32;

use crate::codec::{self, Codec, Reader, Writer};

/// The hash function that partitions a topic's keys. It changes only when a fixed topic grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyHash {
    /// xxHash32, seed 0.
    Xxh32,
    /// `(murmur2(key) & 0x7fffffff) % partitions`, which is the partition that Kafka's Java client chooses.
    Murmur2 {
        /// The topic's current count, or the one that an idempotent request was first sent with.
        partitions: NonZeroU16,
    },
}

impl KeyHash {
    /// The identifier of [`Self::Murmur2`].
    pub const MURMUR2_ID: u8 = 2;

    /// The hash of a fixed topic. `None` unless it can have that many partitions.
    #[must_use]
    pub fn murmur2(partitions: u64) -> Option<Self> {
        let count = u16::try_from(partitions).ok().filter(|_| partitions <= Keyspace::FIXED.size())?;
        NonZeroU16::new(count).map(|partitions| Self::Murmur2 { partitions })
    }

    /// The partition count that a producer routes by. It is 1 for [`Self::Xxh32`], because only a topic with one
    /// range can change to the other hash, and that range becomes partition 0.
    #[must_use]
    pub fn partitions(self) -> u32 {
        match self {
            Self::Xxh32 => 1,
            Self::Murmur2 { partitions } => partitions.get().into(),
        }
    }

    /// The stored identifier.
    #[must_use]
    pub fn id(self) -> u8 {
        match self {
            Self::Xxh32 => 1,
            Self::Murmur2 { .. } => Self::MURMUR2_ID,
        }
    }

    /// Returns the hash with this identifier, or `None` if it is unknown or needs a partition count.
    #[must_use]
    pub fn from_id(id: u8) -> Option<Self> {
        (id == 1).then_some(Self::Xxh32)
    }

    /// The 32-bit hash of `bytes`.
    #[must_use]
    pub fn of(self, bytes: &[u8]) -> u32 {
        match self {
            Self::Xxh32 => xxh32(bytes, 0),
            Self::Murmur2 { partitions } => (murmur2(bytes) & 0x7fff_ffff) % u32::from(partitions.get()),
        }
    }
}

impl Codec for KeyHash {
    const BYTES_MIN: usize = u8::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        self.id().encode_to(out);
        if let Self::Murmur2 { partitions } = self {
            partitions.get().encode_to(out);
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let hash = match reader.u8()? {
            Self::MURMUR2_ID => Self::murmur2(reader.u16()?.into()),
            id => Self::from_id(id),
        };
        hash.ok_or(codec::Error::Invalid("KeyHash"))
    }
}

/// Austin Appleby's 32-bit MurmurHash2, with Kafka's seed.
fn murmur2(bytes: &[u8]) -> u32 {
    let mix = |value: u32| value.wrapping_mul(0x5bd1_e995);
    let (words, tail) = bytes.as_chunks();
    let mut hash = 0x9747_b28c ^ bytes.len() as u32;
    for word in words.iter().map(|word| mix(u32::from_le_bytes(*word))) {
        hash = mix(hash) ^ mix(word ^ (word >> 24));
    }
    if !tail.is_empty() {
        hash = mix(hash ^ tail.iter().rev().fold(0, |word, byte| (word << 8) | u32::from(*byte)));
    }
    hash = mix(hash ^ (hash >> 13));
    hash ^ (hash >> 15)
}

/// A hash slot in a keyspace: `0 <= position < size`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct Position(pub u32);

/// A topic's keyspace. The number of positions is a power of two from 2 to 2^32.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Keyspace {
    bits: u8,
}

impl Keyspace {
    /// Width used when the create request does not specify one.
    pub const DEFAULT_BITS: u8 = 16;
    /// The keyspace of a fixed topic, whose partition `p` has the position `p`.
    pub const FIXED: Self = Self { bits: 14 };

    /// A keyspace of `2^bits` positions; `None` unless `bits` is 1 to 32.
    #[must_use]
    pub fn from_bits(bits: u8) -> Option<Self> {
        (1..=32).contains(&bits).then_some(Self { bits })
    }

    /// Interprets a client-requested width: 0 selects the default, and values above 32 return `None`.
    #[must_use]
    pub fn requested(bits: u8) -> Option<Self> {
        Self::from_bits(if bits == 0 { Self::DEFAULT_BITS } else { bits })
    }

    /// The width: the keyspace has `2^bits` positions.
    #[must_use]
    pub fn bits(self) -> u8 {
        self.bits
    }

    /// Number of positions.
    #[must_use]
    pub fn size(self) -> u64 {
        1 << self.bits
    }

    /// The number of positions, from 0, to which native producers write. Keyless records stay below it too.
    #[must_use]
    pub fn routed_size(self, hash: KeyHash) -> u64 {
        match hash {
            KeyHash::Xxh32 => self.size(),
            KeyHash::Murmur2 { partitions } => partitions.get().into(),
        }
    }

    /// The span that covers every position.
    #[must_use]
    pub fn full_span(self) -> KeySpan {
        KeySpan { start: 0, end: self.size() }
    }

    /// Hashes a key to its position. For null keys, see [`KeySpan::stored_position`].
    #[must_use]
    pub fn position(self, hash: KeyHash, key: &[u8]) -> Position {
        let mask = u32::try_from(self.size() - 1).expect("a keyspace has at most 2^32 positions");
        Position(hash.of(key) & mask)
    }
}

/// A half-open interval `[start, end)` of a keyspace: a power-of-two block aligned to its own size.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeySpan {
    start: u64,
    end: u64,
}

impl KeySpan {
    /// Returns `None` unless the size is a power of two, `start` is aligned to it, and `end <= 2^32`.
    #[must_use]
    pub fn new(start: u64, end: u64) -> Option<Self> {
        let size = end.checked_sub(start)?;
        let aligned = size.is_power_of_two() && start.is_multiple_of(size) && end <= 1 << 32;
        aligned.then_some(Self { start, end })
    }

    /// First position.
    #[must_use]
    pub fn start(self) -> u64 {
        self.start
    }

    /// One past the last position.
    #[must_use]
    pub fn end(self) -> u64 {
        self.end
    }

    /// Number of positions, at least 1.
    #[must_use]
    pub fn size(self) -> u64 {
        self.end - self.start
    }

    #[must_use]
    pub fn contains(self, position: Position) -> bool {
        (self.start..self.end).contains(&u64::from(position.0))
    }

    /// Whether this span contains every position of `other`.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self.start <= other.start && other.end <= self.end
    }

    /// The positions that both spans have. If two spans overlap, one contains the other.
    #[must_use]
    pub fn intersection(self, other: Self) -> Option<Self> {
        if self.covers(other) { Some(other) } else { other.covers(self).then_some(self) }
    }

    /// The two halves, lower first; `None` for a single position.
    #[must_use]
    pub fn split(self) -> Option<(Self, Self)> {
        if self.size() < 2 {
            return None;
        }
        let middle = self.start + self.size() / 2;
        Some((Self { start: self.start, end: middle }, Self { start: middle, end: self.end }))
    }

    /// The span of which this is one half, or `None` if this span covers all `2^32` positions.
    #[must_use]
    pub fn parent(self) -> Option<Self> {
        let start = self.start & !self.size();
        Self::new(start, start + 2 * self.size())
    }

    /// Whether the spans are the two halves of one aligned block. The relation is symmetric and irreflexive.
    #[must_use]
    pub fn is_buddy_of(self, other: Self) -> bool {
        self.size() == other.size() && self.start ^ self.size() == other.start
    }

    /// The block two buddies form; `None` when they are not buddies.
    #[must_use]
    pub fn merge(self, other: Self) -> Option<Self> {
        self.is_buddy_of(other)
            .then(|| Self { start: self.start.min(other.start), end: self.end.max(other.end) })
    }

    /// The position of a record that is stored at `offset` of the range with this span. All inputs are
    /// persistent, so after a split exactly one descendant range owns the record.
    ///
    /// In an elastic topic, a key has its [`Keyspace::position`]. A fixed topic's partition has only one position.
    #[must_use]
    pub fn stored_position(self, hash: KeyHash, key: Option<&[u8]>, offset: crate::Offset) -> Position {
        let slot = u64::from(hash.of(key.unwrap_or(&offset.0.to_be_bytes()))) & (self.size() - 1);
        Position(u32::try_from(self.start + slot).expect("a position is below 2^32"))
    }
}

impl fmt::Debug for KeySpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}, {})", self.start, self.end)
    }
}

crate::encode_as!(Keyspace => u8, |keyspace| keyspace.bits, Self::from_bits);
crate::encode_as!(KeySpan => (u64, u64), |span| (span.start, span.end), |(start, end)| Self::new(start, end));

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Offset;

    /// Published xxHash32 test vectors for seed 0. A build that hashed differently would hide records from
    /// consumers.
    #[test]
    fn the_key_hash_is_frozen() {
        let vectors: [(&[u8], u32); 6] = [
            (b"", 0x02cc_5d05),
            (b"a", 0x550d_7456),
            (b"abc", 0x32d1_53ff),
            (b"Nobody inspects the spammish repetition", 0xe229_3b2f),
            (b"user-42", 0x6181_9a7e),
            (&[0; 8], 0xdeb3_9513),
        ];
        for (bytes, hash) in vectors {
            assert_eq!(KeyHash::Xxh32.of(bytes), hash, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn fixed_topics_hash_like_kafka_clients() {
        let vectors: [(&[u8], u32); 6] = [
            (b"", 0x106e_08d9),
            (b"a", 0xa2d0_b27c),
            (b"21", 0xc5f2_f8ec),
            (b"abc", 0x1c94_221b),
            (b"four", 0x11dc_003e),
            (b"a-longer-key-42", 0x73a9_855e),
        ];
        let hash = KeyHash::murmur2(1000).unwrap();
        for (key, expected) in vectors {
            assert_eq!(murmur2(key), expected);
            assert_eq!(Keyspace::FIXED.position(hash, key), Position(expected % (1 << 31) % 1000));
        }
        assert_eq!(KeyHash::from_bytes(hash.to_bytes()), Ok(hash));
        assert_eq!([0, 16_385, 65_537].map(KeyHash::murmur2), [None; 3]);
    }

    #[test]
    fn unknown_hash_ids_are_rejected() {
        assert_eq!(KeyHash::from_id(KeyHash::Xxh32.id()), Some(KeyHash::Xxh32));
        for id in (0..=u8::MAX).filter(|id| *id != 1) {
            assert_eq!(KeyHash::from_id(id), None);
        }
    }

    #[test]
    fn widths_are_1_to_32_and_0_selects_the_default() {
        assert_eq!(Keyspace::from_bits(0), None);
        assert_eq!(Keyspace::from_bits(33), None);
        assert_eq!(Keyspace::requested(33), None);
        assert_eq!(Keyspace::requested(0), Keyspace::from_bits(Keyspace::DEFAULT_BITS));
        assert_eq!(Keyspace::from_bits(32).unwrap().size(), 1 << 32);
    }

    #[test]
    fn only_aligned_blocks_are_spans() {
        for (start, end) in [(0, 0), (1, 0), (0, 3), (1, 3), (2, 6), (0, 1 << 33), (1 << 32, (1 << 32) + 1)] {
            assert_eq!(KeySpan::new(start, end), None, "[{start}, {end})");
        }
        assert!(KeySpan::new(2, 4).is_some() && KeySpan::new(0, 1 << 32).is_some());
    }

    #[test]
    fn a_single_position_does_not_split() {
        assert_eq!(KeySpan::new(5, 6).unwrap().split(), None);
    }

    fn keyspace() -> impl Strategy<Value = Keyspace> {
        (1_u8..=32).prop_map(|bits| Keyspace::from_bits(bits).unwrap())
    }

    fn span() -> impl Strategy<Value = KeySpan> {
        (0_u32..=32).prop_flat_map(|size_log2| {
            (0_u64..1 << (32 - size_log2))
                .prop_map(move |at| KeySpan::new(at << size_log2, (at + 1) << size_log2).unwrap())
        })
    }

    proptest! {
        #[test]
        fn halves_partition_the_span_and_merge_back(span in span(), at in any::<u64>()) {
            prop_assume!(span.size() > 1);
            let (low, high) = span.split().unwrap();
            prop_assert_eq!((low.start(), low.end(), high.end()), (span.start(), high.start(), span.end()));
            prop_assert!(low.is_buddy_of(high) && high.is_buddy_of(low));
            prop_assert_eq!(low.merge(high), Some(span));
            prop_assert_eq!(high.merge(low), Some(span));
            let position = Position(u32::try_from(span.start() + at % span.size()).unwrap());
            prop_assert!(span.contains(position));
            prop_assert!(low.contains(position) != high.contains(position));
        }

        // Neighbours of equal size are buddies only when their union is itself an aligned block.
        #[test]
        fn blocks_merge_exactly_when_their_union_is_a_block(a in span(), b in span()) {
            let union = KeySpan::new(a.start().min(b.start()), a.end().max(b.end()));
            let halves = union.and_then(KeySpan::split);
            let are_halves = halves == Some((a, b)) || halves == Some((b, a));
            prop_assert_eq!(a.is_buddy_of(b), are_halves);
            prop_assert_eq!(a.is_buddy_of(b), b.is_buddy_of(a));
            prop_assert_eq!(a.merge(b), are_halves.then(|| union.unwrap()));
        }

        #[test]
        fn every_span_except_the_root_has_a_distinct_buddy(span in span()) {
            prop_assert!(!span.is_buddy_of(span));
            let buddy = KeySpan::new(span.start() ^ span.size(), (span.start() ^ span.size()) + span.size());
            prop_assert_eq!(buddy.is_some_and(|buddy| span.is_buddy_of(buddy)), span.size() < 1 << 32);
        }

        #[test]
        fn spans_are_nested_or_disjoint(a in span(), b in span()) {
            let disjoint = a.end() <= b.start() || b.end() <= a.start();
            prop_assert!(disjoint || a.covers(b) || b.covers(a));
        }

        #[test]
        fn every_key_has_one_position_in_the_keyspace(keyspace in keyspace(), key in any::<Vec<u8>>()) {
            let position = keyspace.position(KeyHash::Xxh32, &key);
            prop_assert!(keyspace.full_span().contains(position));
            prop_assert_eq!(u64::from(position.0), u64::from(xxh32(&key, 0)) % keyspace.size());
        }

        // A keyless record's position is inside its range, so exactly one child owns it after each split.
        #[test]
        fn a_keyless_record_has_one_owner_at_every_level(span in span(), offset in any::<u64>()) {
            let position = span.stored_position(KeyHash::Xxh32, None, Offset(offset));
            let mut owner = span;
            while let Some((low, high)) = owner.split() {
                prop_assert!(low.contains(position) != high.contains(position));
                owner = if low.contains(position) { low } else { high };
            }
            prop_assert!(owner.contains(position));
        }
    }
}
