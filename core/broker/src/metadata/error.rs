//! Errors returned by metadata proposals.

#![warn(clippy::wildcard_enum_match_arm, reason = "every metadata error needs a client reason")]

use metadata::vnode::Refusal;

use super::ProposalFailure;

/// Why a metadata proposal failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    #[error("the topic already exists")]
    AlreadyExists,
    #[error("invalid topic name")]
    InvalidTopicName,
    /// The topic or segment does not exist.
    #[error("no such topic")]
    NoSuchTopic,
    #[error("no such range")]
    NoSuchRange,
    /// The range covers a single hash slot.
    #[error("the range cannot be split")]
    CannotSplit,
    /// The ranges are not the two halves of one aligned block.
    #[error("the ranges are not the two halves of one aligned block")]
    NotBuddies,
    #[error("too many ranges")]
    TooManyRanges,
    #[error("the range is sealed")]
    Sealed,
    /// The topic has reached its consumer group limit.
    #[error("too many consumer groups")]
    TooManyGroups,
    /// Refused for a reason that our own checks should have caught.
    #[error("refused")]
    Refused,
    /// The request timed out waiting for the topic to migrate to another vnode.
    #[error("the topic is migrating to another vnode")]
    Migrating,
    /// The placement policy requires more failure domains than are available.
    #[error("too few failure domains for a new segment")]
    InsufficientDomains,
    /// The proposal was not committed and never will be.
    #[error("metadata is unavailable for writes")]
    Unavailable,
    /// The proposal may have been committed.
    #[error("the outcome is unknown")]
    Unknown,
}

impl From<Refusal> for MetadataError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::AlreadyExists => Self::AlreadyExists,
            Refusal::InvalidTopicName => Self::InvalidTopicName,
            Refusal::NoSuchTopic | Refusal::NoSuchSegment => Self::NoSuchTopic,
            Refusal::NoSuchRange => Self::NoSuchRange,
            Refusal::CannotSplit => Self::CannotSplit,
            Refusal::NotBuddies => Self::NotBuddies,
            Refusal::TooManyRanges => Self::TooManyRanges,
            Refusal::Sealed => Self::Sealed,
            Refusal::TooManyGroups => Self::TooManyGroups,
            Refusal::NotOwner | Refusal::Migrating => Self::Migrating,
            Refusal::TooManyTopics | Refusal::UnsupportedVersion | Refusal::StaleTerm => Self::Unavailable,
            Refusal::UnknownCommand
            | Refusal::InvalidCommand
            | Refusal::AlreadyApplied
            | Refusal::InvalidKeyspaceBits
            | Refusal::InvalidKeyHash
            | Refusal::DifferentTopic
            | Refusal::SegmentExists
            | Refusal::InvalidSegmentId
            | Refusal::InvalidReplicaSet
            | Refusal::StaleReplicaSet
            | Refusal::RangeHasActiveSegment
            | Refusal::OffsetMismatch
            | Refusal::AlreadySealed
            | Refusal::InvalidLength
            | Refusal::SegmentActive
            | Refusal::SegmentNotOldest
            | Refusal::InvalidGroup
            | Refusal::NoSuchGroup
            | Refusal::GroupNotIdle
            | Refusal::InvalidPolicy
            | Refusal::NotFenced
            | Refusal::TopicTooLarge
            | Refusal::StaleExport
            | Refusal::StaleRing
            | Refusal::StaleFence
            | Refusal::InvalidPosition
            | Refusal::TooManyPositions => Self::Refused,
        }
    }
}

impl From<ProposalFailure> for MetadataError {
    fn from(failure: ProposalFailure) -> Self {
        match failure {
            ProposalFailure::NotCommitted => Self::Unavailable,
            ProposalFailure::Unknown => Self::Unknown,
        }
    }
}
