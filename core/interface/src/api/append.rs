//! The result of an append, whichever protocol asked for it.

pub use peer::message::primary::{StoredBatch, TransactionRefusal};
use wire::Reason;

/// Records that a quorum has fsynced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    pub count: u32,
    /// One batch for each range that the records reached. A duplicate gets the batch of its original, which
    /// may be in an ancestor of that range.
    pub batches: Vec<StoredBatch>,
}

/// Why an append was not acknowledged, and what it may have left in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    pub cause: Cause,
    pub outcome: Outcome,
}

/// What a failed append did. It says nothing about a producer's earlier attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No record was stored, and none will be.
    NotStored,
    /// Some or all of the records may be stored, now or later.
    Unknown,
}

/// Why records were not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    NoSuchTopic,
    /// No active range covers a record's key.
    Unroutable,
    /// Too many requests are in flight.
    Overloaded,
    /// A table has no room for this producer or transaction. Those that it has are still served.
    TableFull,
    /// The replica or its disk failed.
    Storage,
    /// The metadata could not be written.
    Unavailable,
    /// There are too few failure domains to place a new segment.
    InsufficientDomains,
    /// The topic's metadata is migrating to another vnode.
    Migrating,
    /// The primary did not reply.
    Timeout,
    /// A quorum did not acknowledge in time.
    NoQuorum,
    /// Fewer replicas than `min.insync.replicas` respond.
    NotEnoughReplicas,
    /// The records were appended, but fewer replicas than that are known to have them.
    NotEnoughReplicasAfterAppend,
    /// A sub-batch exceeds the peer message size limit.
    TooLarge,
    /// The request is too old to check for duplicates.
    ProducerForgotten,
    /// The request's first-send time is later than both the primary's clock (given here in milliseconds) and
    /// everything in the range, so the producer's time base is ahead.
    ClockAhead(u64),
    /// A newer incarnation of the producer has fenced this one.
    Fenced,
    /// The preceding request has not been stored.
    OutOfOrder,
    /// A Kafka batch is neither its producer's next one nor a recent one.
    WrongSequence,
    Transaction(TransactionRefusal),
}

impl Cause {
    /// The outcome for the one sub-batch that failed with this cause.
    pub fn outcome(self) -> Outcome {
        match self {
            Self::Storage | Self::Timeout | Self::NoQuorum | Self::NotEnoughReplicasAfterAppend => {
                Outcome::Unknown
            }
            Self::NoSuchTopic
            | Self::Unroutable
            | Self::Overloaded
            | Self::TableFull
            | Self::Unavailable
            | Self::InsufficientDomains
            | Self::NotEnoughReplicas
            | Self::Migrating
            | Self::TooLarge
            | Self::ProducerForgotten
            | Self::ClockAhead(_)
            | Self::Fenced
            | Self::Transaction(_)
            | Self::OutOfOrder
            | Self::WrongSequence => Outcome::NotStored,
        }
    }

    /// The name of the cause in traces and in the native protocol.
    #[must_use]
    pub fn reason(self) -> Reason {
        match self {
            Self::NoSuchTopic => Reason::NoSuchTopic,
            Self::Unroutable => Reason::Unroutable,
            Self::Overloaded | Self::TableFull => Reason::Overloaded,
            Self::Storage => Reason::Storage,
            Self::Unavailable | Self::Transaction(TransactionRefusal::Unavailable) => Reason::Unavailable,
            Self::InsufficientDomains => Reason::InsufficientDomains,
            Self::Migrating => Reason::Migrating,
            Self::Timeout => Reason::Timeout,
            Self::NoQuorum => Reason::NoQuorum,
            Self::NotEnoughReplicas | Self::NotEnoughReplicasAfterAppend => Reason::NotEnoughReplicas,
            Self::TooLarge => Reason::FrameTooLarge,
            // The producer reacts by requesting a new id and time base.
            Self::ProducerForgotten | Self::ClockAhead(_) => Reason::ProducerForgotten,
            Self::Fenced | Self::Transaction(_) => Reason::ProducerFenced,
            Self::OutOfOrder | Self::WrongSequence => Reason::OutOfOrder,
        }
    }
}

impl From<Cause> for Failure {
    fn from(cause: Cause) -> Self {
        Self { cause, outcome: cause.outcome() }
    }
}
