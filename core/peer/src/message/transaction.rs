//! What a Kafka transaction's coordinator is asked by the primaries and vnodes that store its writes.
//!
//! A producer id names its coordinator topic, so a batch in a log is enough to find the coordinator. Every reply
//! was true, and stored, at some time between the request and the reply.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use types::codec::Codec;
use types::{GroupName, NodeId, ProducerEpoch, ProducerId, TopicId, TopicName, limits};

/// Asks whether a producer's transaction includes a part of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Question {
    pub producer: ProducerId,
    pub topic: TopicId,
    pub name: TopicName,
    pub part: Part,
    /// `None` asks about what is already stored.
    pub write: Option<Write>,
    pub overdue: Option<Overdue>,
}

/// A transaction that has not ended in the part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Overdue {
    pub number: u64,
    /// Whether its marker may be among lost records. If not, a part that a finished transaction has missed is a
    /// late write or a restored copy, and does not share its commit.
    pub spans_loss: bool,
}

/// What a transaction can change in a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
#[repr(u8)]
pub enum Part {
    Partition(u32) = 0,
    /// A consumer group's offsets.
    Offsets(GroupName) = 1,
}

/// A write that waits for the coordinator's confirmation.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Write {
    pub epoch: ProducerEpoch,
    /// Consumers see producer ids, so knowing one proves nothing.
    #[codec(len = ..=limits::USER_NAME_BYTES_MAX)]
    pub user: Arc<str>,
    /// Whether it adds its part, and begins a transaction if none is open, as in transaction version 2.
    pub may_add: bool,
    /// The transactional id that the request named, and for which it was authorized.
    pub id: IdDigest,
}

/// Stands for a transactional id, which can have 32 KiB and would otherwise travel with every batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct IdDigest(pub u128);

impl IdDigest {
    #[must_use]
    pub fn of(id: &[u8]) -> Self {
        let mut start = [0; 16];
        start.copy_from_slice(&Sha256::digest(id)[..16]);
        Self(u128::from_be_bytes(start))
    }
}

/// The end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Marker {
    pub producer: ProducerId,
    /// That of the transaction's batches, or the next if ending it has raised the epoch.
    pub epoch: ProducerEpoch,
    /// Rises with each transaction of the producer. The next begins only once all markers are durable.
    pub number: u64,
    pub is_commit: bool,
}

/// The reply to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Answer {
    /// The open transaction includes the part.
    Open {
        number: u64,
        /// The transactional id.
        id: GroupName,
        /// Until the coordinator aborts it.
        remaining_ms: u32,
    } = 0,
    /// The transaction includes the part and is decided. A write never gets this.
    Ending(Marker) = 1,
    /// No unfinished transaction includes the part.
    NotIncluded = 2,
    /// The write has another epoch than the producer.
    Fenced = 3,
    /// The write's transactional id does not have its producer id.
    UnknownProducer = 4,
    /// The transactional id belongs to another user than the write.
    Denied = 5,
    /// A retry may succeed.
    Unavailable = 6,
    NotCoordinator {
        /// The coordinator, if known.
        hint: Option<NodeId>,
    } = 7,
    /// The overdue transaction has committed, and the part must end it by itself.
    Committed = 8,
}
