//! Reads by partition: records, offsets, and the deletion of a partition's oldest records.
//!
//! All offsets are those of partitions. Each reply lists its results in the order of its request.

use std::ops::Range;
use std::time::Duration;

use types::{KeySpan, ProducerEpoch, ProducerId, TopicId, TopicName, WallTime};

use super::{Access, Needs};
use crate::api::session::Operation;
use crate::budget::Charge;
use crate::payload::Frames;

#[derive(Clone, Debug)]
pub enum Request {
    /// Loads a topic that the session may consume, before a connection's first fetch of `partition`.
    Resolve { topic: TopicName, partition: u32 },
    /// Covers all topics of a client's request, because they share its deadline and byte limits.
    Fetch(Fetch),
    /// The results cover every record that was acknowledged before the request. With `is_committed`, a partition
    /// ends at its last stable offset.
    ListOffsets { topic: TopicName, partitions: Vec<(u32, Target)>, is_committed: bool },
    /// Only a partition's primary knows its producers.
    DescribeProducers { topic: TopicName, partitions: Vec<u32> },
    /// Deletes each partition's records below an offset, or all of them, and lists the new start offsets.
    DeleteRecords { topic: TopicName, partitions: Vec<(u32, Option<u64>)> },
    /// From each offset up to the partition's present end, the user's fetches will pass expired records instead
    /// of being out of range. Lists those ends.
    BeginReplay { topic: TopicName, partitions: Vec<(u32, u64)> },
}

impl Request {
    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        match self {
            Self::Resolve { topic, partition } => {
                Needs { partition: Some(*partition), ..Needs::topic(topic, Access::Topic(Operation::Read)) }
            }
            Self::DescribeProducers { topic, partitions } => Needs {
                partition: partitions.iter().max().copied(),
                ..Needs::topic(topic, Access::Topic(Operation::Read))
            },
            Self::Fetch(_) => Needs::default(),
            // These pass a read barrier of their own, which also shows new partitions.
            Self::ListOffsets { topic, partitions, .. } => {
                let is_for_epochs = !partitions.is_empty()
                    && partitions.iter().all(|(_, target)| matches!(target, Target::EndOfEpoch(_)));
                let access =
                    if is_for_epochs { Access::DescribeEpochs } else { Access::Topic(Operation::Describe) };
                Needs { leader: true, ..Needs::topic(topic, access) }
            }
            Self::BeginReplay { topic, .. } => {
                Needs { leader: true, ..Needs::topic(topic, Access::Topic(Operation::Read)) }
            }
            Self::DeleteRecords { topic, .. } => {
                Needs { leader: true, ..Needs::topic(topic, Access::Topic(Operation::Delete)) }
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Resolved {
        topic: TopicId,
        partition_count: usize,
        leader_epoch: u32,
    },
    Fetched(Fetched),
    Offsets {
        /// `None` if no record has such a timestamp.
        results: Vec<Result<Option<Listed>, Error>>,
        leader_epoch: u32,
    },
    Producers(Vec<Result<Vec<ActiveProducer>, Error>>),
}

/// An idempotent producer that has written to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// `None` if only its transaction is remembered.
    pub last_sequence: Option<u32>,
    pub last_append: WallTime,
    /// The first offset of its open transaction.
    pub transaction_start: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct Fetch {
    /// Those of one topic should be adjacent.
    pub partitions: Vec<PartitionFetch>,
    /// How long to wait for `bytes_min`.
    pub wait: Duration,
    pub bytes_min: usize,
    /// A reply exceeds this, or a partition's limit, only by one oversized batch.
    pub bytes_max: usize,
    /// Otherwise Zstandard batches are served uncompressed.
    pub accepts_zstd: bool,
    /// Whether it stops at the last stable offset, and leaves out aborted batches.
    pub is_committed: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct PartitionFetch {
    pub topic: TopicId,
    pub partition: u32,
    pub offset: u64,
    pub bytes_max: usize,
    /// The partition's keys at this connection's previous fetch of it.
    pub span: Option<KeySpan>,
    /// Whether that fetch ended at `offset`. Otherwise the client may have seen newer metadata than this node.
    pub continues: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    pub partitions: Vec<Result<PartitionData, Error>>,
    /// Pays for the frames and their conversion. Keep it until they are sent.
    pub memory: Charge,
    /// How far the user is ahead of their consume quota.
    pub throttle: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionData {
    /// From the first retained offset to the high watermark, which is at least `next`.
    pub bounds: Range<u64>,
    /// The last stable offset.
    pub stable: u64,
    pub span: KeySpan,
    /// All of the partition's records from the requested offset up to `next`.
    pub frames: Frames,
    pub next: u64,
}

/// The offset to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Start,
    End,
    /// Where this leader epoch ends. Any but the current one was that of another topic, and so ends at the start.
    EndOfEpoch(u32),
    /// The first record with at least this timestamp.
    Time(u64),
    /// The first record with the largest timestamp.
    MaxTimestamp,
    /// The first offset that is not only in the bucket.
    LocalStart,
    /// The offset up to which all records are in the bucket, inclusive. None if the first one is not.
    LastUploaded,
    /// The one after that.
    FirstPendingUpload,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub offset: u64,
    /// That of the record, if it was sought by time.
    pub timestamp: Option<u64>,
}

/// Why one partition has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// A retry may succeed. A deletion may have taken effect.
    Unavailable,
    /// What [`Request::Resolve`] found no longer holds on this node. Only a new one can tell why.
    Unresolved,
    /// The partition has lost keys to a new one, which the client must discover.
    Split,
    NoSuchPartition,
    Denied,
    OutOfRange,
    /// No replica can read the records.
    Storage,
    /// The topic is only compacted, or the records share a range with those of another partition.
    NotDeletable,
}
