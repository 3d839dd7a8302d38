//! Appends by partition, and the ids of idempotent Kafka producers.

use types::{ProducerId, TopicName, WallTime};
use wire::Reason;

use super::{Access, Needs};
use crate::api::session::Operation;
use crate::payload::KafkaBatch;

#[derive(Clone, Debug)]
pub enum Request {
    /// Appends each batch whole to its partition, after those of earlier requests. Pins an elastic topic.
    Append { topic: TopicName, batches: Vec<(u32, KafkaBatch)> },
    /// Allocates a producer id. The node keeps nothing until the producer appends.
    NewProducer,
}

impl Request {
    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        match self {
            Self::Append { topic, batches } => {
                let id = batches.iter().find_map(|(_, batch)| batch.transactional_id.as_deref());
                let access =
                    id.map_or(Access::Topic(Operation::Write), |id| Access::ProduceAs(id.as_bytes()));
                Needs {
                    partition: batches.iter().map(|(partition, _)| *partition).max(),
                    id: batches.first().and_then(|(_, batch)| batch.topic),
                    ..Needs::topic(topic, access)
                }
            }
            Self::NewProducer => Needs { access: Access::IdempotentWrite, ..Needs::default() },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// One result per batch, in request order.
    Appended(Vec<Result<Stored, Error>>),
    /// Positive, and below 2^62.
    Producer(ProducerId),
}

/// A batch that a quorum has fsynced. A duplicate gets the values of its original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The partition offset of the first record.
    pub base: u64,
    /// The partition's first retained offset.
    pub log_start: u64,
    /// Set if the topic's `message.timestamp.type` is `LogAppendTime`.
    pub append_time: Option<WallTime>,
}

/// Why a batch was not acknowledged. Only after `Unknown` may it be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("The topic or partition does not exist.")]
    NoSuchPartition,
    #[error("No topic has this id.")]
    NoSuchTopicId,
    /// The topic takes no Kafka writes, for the reason given.
    #[error("{0}")]
    NotWritable(&'static str),
    #[error("The batch has {bytes} bytes, but the topic's max.message.bytes is {max}.")]
    TooLarge { bytes: usize, max: usize },
    #[error("A record has {bytes} bytes, but the topic's max.decompressed.message.bytes is {max}.")]
    RecordTooLarge { bytes: usize, max: usize },
    #[error("Every record of a compacted topic needs a key.")]
    NullKey,
    #[error("The topic now accepts timestamps from {min} to {max} only.")]
    Timestamp { min: i64, max: i64 },
    #[error("The producer has written with a higher epoch.")]
    Fenced,
    #[error(
        "The sequence number is neither the producer's next one nor that of one of its last five batches."
    )]
    WrongSequence,
    #[error("The batch is not part of an open transaction that includes this partition.")]
    NotInTransaction,
    #[error("The request's transactional id does not have this producer id.")]
    UnknownProducer,
    #[error("The producer's transactional id belongs to another user.")]
    ForeignProducer,
    #[error("The batch was not stored ({}), and can be sent again.", .0.as_str())]
    Transient(Reason),
    #[error("The batch may or may not be stored ({}).", .0.as_str())]
    Unknown(Reason),
}
