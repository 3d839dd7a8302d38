//! Requests to the coordinator of Kafka transactions, and what it reports.
//!
//! A transactional id is a [`GroupName`], because the same naming rules apply to it.

use bytes::Bytes;
pub use peer::message::transaction::IdDigest;
use types::collections::SortedSet;
use types::keyspace::KeyHash;
use types::{Codec, GroupName, Instant, ProducerEpoch, ProducerId, TopicId, TopicName, WallTime};

use super::offsets::Selection;
use super::{Access, Needs};
use crate::api::session::{Operation, Resource};

/// The internal topic that stores a transactional id. Its producer ids name the same one.
#[must_use]
pub fn coordinator_topic(id: &GroupName) -> TopicName {
    TopicName::transactions(ProducerId(KeyHash::Xxh32.of(id.as_bytes()).into()))
}

#[derive(Clone, Debug)]
pub enum Request {
    /// Checks that the session may write to the topic, or commit there as `group`. Any node answers this, with
    /// [`Reply::Topic`].
    Prepare { topic: TopicName, highest_partition: u32, group: Option<Bytes> },
    /// The ids that this node coordinates and the session may see, in pages. An empty page is the last.
    List { after: Option<GroupName> },
    /// Only the coordinator of the id answers this.
    Coordinator(GroupName, Op),
}

impl Request {
    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        let access = match self {
            Self::Prepare { topic, highest_partition, group } => {
                let access = group.as_deref().map_or(Access::Topic(Operation::Write), Access::ConsumeAs);
                return Needs {
                    partition: Some(*highest_partition),
                    stable: group.is_some(),
                    ..Needs::topic(topic, access)
                };
            }
            Self::List { .. } => Access::Session,
            Self::Coordinator(id, Op::Describe) => {
                Access::On(Operation::Describe, Resource::TransactionalId(id.as_bytes()))
            }
            Self::Coordinator(id, _) => {
                Access::On(Operation::Write, Resource::TransactionalId(id.as_bytes()))
            }
        };
        Needs { access, ..Needs::default() }
    }
}

/// Each but `Describe` is answered with [`Reply::Producer`].
#[derive(Clone, Debug)]
pub enum Op {
    /// Aborts an open transaction, and raises the epoch. A producer that names itself fences no other.
    Init {
        timeout_ms: u32,
        current: Option<Producer>,
    },
    /// The topics must have passed [`Request::Prepare`].
    AddPartitions(Producer, Vec<(TopicId, TopicName, SortedSet<u32>)>),
    AddGroup(Producer, GroupName),
    End {
        producer: Producer,
        is_commit: bool,
        /// Set in transaction version 2.
        raises_epoch: bool,
        /// When the request's connection was opened, by the node's clock.
        connected_at: Instant,
    },
    Describe,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Producer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

/// The transaction that an offset commit is part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InTransaction {
    /// The transactional id that the request names.
    pub id: IdDigest,
    pub producer: Producer,
    /// Whether the commit adds its group to the transaction, as in transaction version 2.
    pub may_add: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Failed(Error),
    Topic {
        id: TopicId,
        partitions: u32,
        /// Whether another topic may have had its name.
        is_name_reused: bool,
    },
    /// What the producer uses from now on.
    Producer(Producer),
    Described(Description, Selection),
    Listed(Vec<(GroupName, Description)>),
}

/// Why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    NotCoordinator,
    /// A retry may succeed.
    Unavailable,
    /// The previous transaction has yet to finish.
    Concurrent,
    /// The transaction is too large, or its user has too much of the coordinator's memory.
    Full,
    /// The user may not use the transactional id.
    Denied,
    InvalidId,
    InvalidTimeout,
    NotFound,
    /// The transactional id has another producer id, or has expired.
    UnknownProducer,
    Fenced,
    InvalidState,
    /// The EndTxn may be a delayed one for an earlier transaction. A retry on a new connection succeeds.
    MayBeLate,
    UnknownPartition,
    /// The topic is sealed, or is an elastic one that the transaction cannot use.
    NotWritable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Description {
    /// Kafka's name for it, such as `Ongoing`.
    pub state: &'static str,
    pub producer: Producer,
    pub timeout_ms: u32,
    /// When an unfinished transaction began, and how many milliseconds ago.
    pub started: Option<(WallTime, u64)>,
}

/// Something that happened to a transactional id, for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    TimedOut {
        timeout_ms: u32,
    },
    /// InitProducerId has aborted the open transaction.
    Fenced,
    /// The transaction was decided long ago, and this topic has yet to store that.
    Stalled {
        topic: TopicName,
    },
}

/// The transactional ids that one node coordinates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub ids: usize,
    pub open: usize,
    /// Decided, with markers still to be written.
    pub ending: usize,
    /// Transactions that have finished since startup.
    pub committed: u64,
    pub aborted: u64,
}
