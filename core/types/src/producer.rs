//! Idempotent producer ids and sequence numbers, which let a broker distinguish a retry from a new request.
//!
//! The broker owns the deduplication state and its expiry. Its `idempotence` module explains why that state is
//! sufficient.

use std::hash::Hasher as _;

use crate::WallTime;
use crate::codec::Codec;
use crate::keyspace::{KeyHash, Keyspace, Position};

/// Identifies a producer. Ids are random so that they cannot be guessed; 0 means no producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct ProducerId(pub u64);

impl ProducerId {
    /// The id under which ranges store this native producer of `user`. No other user can find an id that gives it.
    #[must_use]
    pub fn owned_by(self, user: UserTag) -> Self {
        Self(sip_hash(user.0, &self.0.to_be_bytes()).max(1))
    }
}

/// Stands for a user's name in frames and in producer state. Each user has producer ids of their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct UserTag(pub u64);

impl UserTag {
    pub const NONE: Self = Self(0);

    /// A frame's header has either a tag or a transactional producer id, so no tag looks like one of those.
    #[must_use]
    pub fn of(name: &str) -> Self {
        Self((sip_hash(0, name.as_bytes()) % ProducerId::TRANSACTIONAL).max(1))
    }
}

/// Identifies a Kafka producer in a range. Its id alone does not, because every consumer sees that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProducerKey {
    pub id: ProducerId,
    owner: UserTag,
}

impl ProducerKey {
    /// A transactional id can pass to another user. Its coordinator checks the user of each transaction instead.
    #[must_use]
    #[inline]
    pub fn new(id: ProducerId, user: UserTag) -> Self {
        Self { id, owner: if id.is_transactional() { UserTag::NONE } else { user } }
    }
}

/// SipHash-2-4. The results are stored, and the algorithm of `DefaultHasher` may change.
#[allow(deprecated)]
fn sip_hash(key: u64, bytes: &[u8]) -> u64 {
    let mut hasher = std::hash::SipHasher::new_with_keys(key, 0);
    hasher.write(bytes);
    hasher.finish()
}

/// A producer-chosen epoch. Once a broker has seen an epoch, it rejects lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct ProducerEpoch(pub u32);

/// Identifies one request of an idempotent producer. Requests with the same producer, epoch and `first` are
/// duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSequence {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// Sequence number of the first record. Records are numbered consecutively within an epoch, across all
    /// ranges.
    pub first: u32,
    /// Every request below this sequence number has an outcome and will not be retried. At most `first`.
    pub resolved_below: u32,
    /// When the request was first sent, by the broker-supplied clock. Never later than the append time of any
    /// of its frames.
    pub first_sent_at: WallTime,
    /// Whether an earlier attempt may have been stored. After a clock was corrected, times alone cannot show that.
    pub is_retry: bool,
    /// The `first` of an earlier request that must precede this one: a range accepts this request only if it
    /// already has that one. May differ between retries. Each protocol encodes it in its own way.
    pub after: Option<u32>,
}

/// `is_retry` travels in the top bit of `first_sent_at`, so that clients without it keep working.
const RETRY_BIT: u64 = 1 << 63;

#[derive(Codec)]
struct EncodedSequence {
    producer: ProducerId,
    epoch: ProducerEpoch,
    first: u32,
    resolved_below: u32,
    time_and_retry: u64,
}

impl EncodedSequence {
    #[inline]
    fn of(sequence: &ProducerSequence) -> Self {
        let ProducerSequence { producer, epoch, first, resolved_below, first_sent_at, is_retry, .. } =
            *sequence;
        let retry = if is_retry { RETRY_BIT } else { 0 };
        Self {
            producer,
            epoch,
            first,
            resolved_below,
            time_and_retry: first_sent_at.0.min(!RETRY_BIT) | retry,
        }
    }

    #[inline]
    fn into_sequence(self) -> ProducerSequence {
        let Self { producer, epoch, first, resolved_below, time_and_retry } = self;
        let first_sent_at = WallTime(time_and_retry & !RETRY_BIT);
        let is_retry = time_and_retry & RETRY_BIT != 0;
        ProducerSequence { producer, epoch, first, resolved_below, first_sent_at, is_retry, after: None }
    }
}

crate::encode_as!(ProducerSequence => EncodedSequence, EncodedSequence::of, |encoded| {
    Some(EncodedSequence::into_sequence(encoded))
});

impl ProducerSequence {
    /// Kafka's sequence numbers wrap to 0 here.
    pub const KAFKA_END: u32 = 1 << 31;
    /// The `after` of a Kafka batch whose predecessor may be in flight on another connection.
    pub const KAFKA_UNSEEN: u32 = u32::MAX;

    /// Identifies a Kafka batch. Kafka numbers the records of each partition, allows the producer id 0, and has
    /// neither `resolved_below` nor `first_sent_at`.
    #[must_use]
    pub fn kafka(producer: ProducerId, epoch: ProducerEpoch, first: u32) -> Self {
        Self {
            producer,
            epoch,
            first,
            resolved_below: 0,
            first_sent_at: WallTime(0),
            is_retry: false,
            after: None,
        }
    }

    /// The `first` of the Kafka batch that follows this one, which has `count` records.
    #[must_use]
    pub fn kafka_next(&self, count: u32) -> u32 {
        self.first.wrapping_add(count) % Self::KAFKA_END
    }

    /// Whether this Kafka batch starts before the sequence number `other`, allowing for a wrap.
    #[must_use]
    pub fn kafka_precedes(&self, other: u32) -> bool {
        (1..Self::KAFKA_END / 2).contains(&(other.wrapping_sub(self.first) % Self::KAFKA_END))
    }

    /// Whether the fields are valid for a Kafka batch.
    #[must_use]
    pub fn is_valid_for_kafka(&self) -> bool {
        self.first < Self::KAFKA_END && self.resolved_below == 0 && self.first_sent_at == WallTime(0)
    }

    /// Whether the fields are valid for a native request of `count` records.
    #[must_use]
    pub fn is_valid_for(&self, count: u32) -> bool {
        self.producer.0 != 0
            && self.resolved_below <= self.first
            && self.first.checked_add(count).is_some()
            && self.first_sent_at > WallTime(0)
            && self.after.is_none_or(|after| after < self.first)
    }

    /// The keyspace position for the request's keyless records. It is the same on every retry and on every
    /// node.
    #[must_use]
    pub fn keyless_position(&self, keyspace: Keyspace, hash: KeyHash) -> Position {
        // The SplitMix64 finalizer spreads adjacent sequence numbers across the keyspace.
        let mut mixed = self.producer.0 ^ u64::from(self.first).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        Position(
            u32::try_from(mixed % keyspace.routed_size(hash)).expect("a keyspace has at most 2^32 positions"),
        )
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn sequence(first: u32) -> ProducerSequence {
        let producer = ProducerId(7);
        let epoch = ProducerEpoch(1);
        ProducerSequence {
            after: None,
            producer,
            epoch,
            first,
            resolved_below: 0,
            first_sent_at: WallTime(1),
            is_retry: false,
        }
    }

    #[test]
    fn invalid_sequences_are_detected() {
        assert!(sequence(5).is_valid_for(3) && sequence(u32::MAX - 3).is_valid_for(3));
        assert!(!sequence(u32::MAX - 3).is_valid_for(4));
        assert!(!ProducerSequence { producer: ProducerId(0), ..sequence(5) }.is_valid_for(1));
        assert!(!ProducerSequence { resolved_below: 6, ..sequence(5) }.is_valid_for(1));
        assert!(!ProducerSequence { first_sent_at: WallTime(0), ..sequence(5) }.is_valid_for(1));
    }

    #[test]
    fn keyless_positions_are_uniform_and_stable_across_retries() {
        let keyspace = Keyspace::from_bits(3).unwrap();
        let mut hits = [0; 8];
        for first in 0..8000 {
            let at = sequence(first).keyless_position(keyspace, KeyHash::Xxh32);
            let retry =
                ProducerSequence { resolved_below: first, first_sent_at: WallTime(9), ..sequence(first) };
            assert_eq!(retry.keyless_position(keyspace, KeyHash::Xxh32), at);
            hits[usize::try_from(at.0).unwrap()] += 1;
        }
        assert!(hits.iter().all(|hits| (800..1200).contains(hits)), "{hits:?}");
    }
}
