//! Reads by partition: records, offsets, and the deletion of a partition's oldest records.
//!
//! All offsets are those of partitions. Each reply lists its results in the order of its request.

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use types::collections::SortedMap;
use types::quota::Client;
use types::{KeySpan, ProducerEpoch, ProducerId, RangeSeq, TopicId, TopicName, WallTime};

use super::{Access, Needs};
use crate::api::session::Operation;
use crate::budget::{Charge, Usage};
use crate::payload::Frames;

#[derive(Clone, Debug)]
pub enum Request {
    /// Loads a topic that the session may consume, before a connection's first fetch of `partition`.
    Resolve { topic: TopicName, partition: u32 },
    /// Covers all topics of a client's request, because they share its deadline and byte limits.
    Fetch(Fetch),
    /// A [`Request::Fetch`] for a consumer that keeps its own position in each partition, which a split can invalidate.
    Consume(Fetch),
    /// A fetch of which the client gets only a part. It waits for the consume quota, but does not count toward it.
    /// [`Request::Count`] must succeed before any record is sent.
    FetchUncounted(Fetch),
    /// Counts `bytes` toward the consume quota of a [`Fetched::payer`].
    Count { client: Client, bytes: usize },
    /// Uses the table of fetch sessions. A session grants no access: each fetch is authorized.
    Session(SessionRequest),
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
            Self::Fetch(_)
            | Self::Consume(_)
            | Self::FetchUncounted(_)
            | Self::Count { .. }
            | Self::Session(_) => Needs::default(),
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
    Counted {
        /// How far the client is now ahead of its consume quota.
        throttle: Duration,
    },
    Session(SessionReply),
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
    pub idle: Idle,
    /// How long to wait for `bytes_min`.
    pub wait: Duration,
    pub bytes_min: usize,
    /// A reply exceeds this, or a partition's limit, only by one oversized batch.
    pub bytes_max: usize,
    /// Otherwise Zstandard batches are served uncompressed.
    pub accepts_zstd: bool,
    /// Whether it stops at the last stable offset, and leaves out aborted batches.
    pub is_committed: bool,
    /// Otherwise it neither counts toward the consume quota nor waits for it, and no metric counts it as consumed.
    pub is_metered: bool,
    /// Whether a batch that is corrupt in every replica fails the read even before the upgrade is finalized.
    pub stops_at_corruption: bool,
}

/// Further partitions of a fetch, which earlier fetches left at their ends. The node reads those that may have changed,
/// and all of them before it replies without records. The earlier results of the others still hold.
#[derive(Clone, Debug, Default)]
pub struct Idle {
    pub topics: Vec<Arc<IdleTopic>>,
    /// [`Fetched::last_change`] of the previous fetch, which must have included all these partitions.
    pub last_change: u64,
}

#[derive(Clone, Debug)]
pub struct IdleTopic {
    pub id: TopicId,
    /// By [`PartitionData::idle_in`] and partition.
    pub partitions: SortedMap<(RangeSeq, u32), PartitionFetch>,
    /// [`keys_of`] at least these partitions. Unless it also has the fetch's other ones, any append wakes the fetch.
    pub keys: Option<Arc<[KeySpan]>>,
}

/// The keys that a fetch waits on, given the sorted spans of its partitions. `None` stands for all keys.
#[must_use]
pub fn keys_of(spans: Vec<KeySpan>) -> Option<Arc<[KeySpan]>> {
    // A span from before a split overlaps that of the new partition.
    let are_disjoint = spans.is_sorted_by(|low, high| low.end() <= high.start());
    (are_disjoint && !spans.is_empty()).then(|| spans.into())
}

/// An idle partition that has a new result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Woken {
    /// Its topic's place in [`Idle::topics`].
    pub topic_index: usize,
    pub partition: u32,
}

#[derive(Clone, Copy, Debug)]
pub struct PartitionFetch {
    pub topic: TopicId,
    pub partition: u32,
    pub offset: u64,
    /// Exclusive. The batch that reaches it is the last. A fetch does not wait once all its partitions have reached
    /// theirs, which `u64::MAX` prevents.
    pub until: u64,
    pub bytes_max: usize,
    /// The partition's keys at this connection's previous fetch of it.
    pub span: Option<KeySpan>,
    /// Whether that fetch ended at `offset`. Otherwise the client may have seen newer metadata than this node.
    pub continues: bool,
    /// Lower for a partition that has waited longer for records, and 0 if it has had none. Partitions are read in this
    /// order, and equal ones from a random start. The first that has records gets a batch of any size.
    pub turn: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The results of [`Fetch::partitions`], and then those of `woken`.
    pub partitions: Vec<Result<PartitionData, Error>>,
    pub woken: Vec<Woken>,
    /// The number of the last change that the node had seen when the fetch began.
    pub last_change: u64,
    /// Pays for the frames and their conversion. Keep it until they are sent.
    pub memory: Charge,
    /// How far the user is ahead of their consume quota.
    pub throttle: Duration,
    /// Set if a consume quota applies to the records. The connection may have another client id by now.
    pub payer: Option<Client>,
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
    /// Whether the read has passed records that are lost.
    pub has_loss: bool,
    /// Set if the partition may be [`Idle`] in the next fetch: the range at whose end it waits.
    pub idle_in: Option<RangeSeq>,
}

#[derive(Clone, Debug)]
pub enum SessionRequest {
    /// Adds a session that takes `bytes`, in place of the connection's earlier one.
    Open { state: SessionState, bytes: usize },
    /// Moves the user's session with this id to the connection, in place of its earlier one.
    Resume(i32),
    /// Removes the user's session with this id.
    Close(i32),
    /// Asks for the account that pays for what a connection keeps of its fetches outside a session.
    Account,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionReply {
    Opened {
        id: i32,
        memory: Charge,
    },
    Resumed(SessionState),
    /// An empty charge.
    Account(Charge),
    /// The user has no such session, or there is no room for it.
    Absent,
}

/// The content of a fetch session, which only connections understand.
#[derive(Clone, Debug)]
pub struct SessionState(pub Arc<dyn Any + Send + Sync>);

impl PartialEq for SessionState {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for SessionState {}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionStats {
    pub count: usize,
    /// See [`Limits::fetch_session_bytes`](crate::budget::Limits::fetch_session_bytes).
    pub memory: Usage,
    /// Sessions that the node has ended since startup, without a request of their clients.
    pub evicted: u64,
    /// Requests for a session that have found no room since startup.
    pub declined: u64,
}

/// The offset to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Start,
    End,
    /// The start if the records at this offset have been deleted, and else the end.
    EndUnlessExpired(u64),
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
    /// No replica can read the records now, or they may be lost. A retry may succeed.
    Storage,
    /// The records are lost, and no operator has accepted that.
    Lost,
    /// The topic is only compacted, or the records share a range with those of another partition.
    NotDeletable,
}
