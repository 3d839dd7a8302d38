//! Errors returned by metadata proposals.

use metadata::cluster;
use metadata::vnode::Refusal;
use wire::Reason;

use crate::runtime::{ProposalError, ProposalFailure};

/// Why a metadata proposal failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    #[error("the topic already exists")]
    AlreadyExists,
    #[error("the topic is being deleted")]
    Deleting,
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
    #[error("the consumer group was reset")]
    GroupReset,
    #[error("the commit would replace native offsets")]
    NativeOffsets,
    #[error("the consumer group has commits of its own")]
    GroupHasCommits,
    /// A share group has the name of an ordinary group, or the reverse.
    #[error("the name belongs to another kind of group")]
    WrongGroupKind,
    #[error("the vnode has not reached the machine version of the command")]
    UpgradePending,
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
            Refusal::Deleting => Self::Deleting,
            Refusal::InvalidTopicName => Self::InvalidTopicName,
            Refusal::NoSuchTopic | Refusal::NoSuchSegment => Self::NoSuchTopic,
            Refusal::NoSuchRange => Self::NoSuchRange,
            Refusal::CannotSplit => Self::CannotSplit,
            Refusal::NotBuddies => Self::NotBuddies,
            Refusal::TooManyRanges | Refusal::RangeLimit => Self::TooManyRanges,
            Refusal::Sealed => Self::Sealed,
            Refusal::NativeOffsets => Self::NativeOffsets,
            Refusal::GroupHasCommits => Self::GroupHasCommits,
            Refusal::WrongGroupKind => Self::WrongGroupKind,
            Refusal::GroupReset => Self::GroupReset,
            Refusal::TooManyGroups => Self::TooManyGroups,
            Refusal::NotOwner | Refusal::Migrating => Self::Migrating,
            Refusal::TooManyTopics | Refusal::UnsupportedVersion | Refusal::StaleTerm => Self::Unavailable,
            // The proposer's metadata was stale. The client's retry gets the specific error.
            Refusal::NotPinned => Self::Unavailable,
            Refusal::UnknownCommand => Self::UpgradePending,
            _ => Self::Refused,
        }
    }
}

impl From<ProposalError<Refusal>> for MetadataError {
    fn from(error: ProposalError<Refusal>) -> Self {
        match error {
            ProposalError::Refused(refusal) => refusal.into(),
            ProposalError::Lost(ProposalFailure::NotCommitted) => Self::Unavailable,
            ProposalError::Lost(ProposalFailure::Unknown) => Self::Unknown,
        }
    }
}

pub(crate) fn cluster_error_reason(error: ProposalError<cluster::Refusal>) -> Reason {
    match error {
        ProposalError::Refused(refusal) => refusal_reason(refusal),
        ProposalError::Lost(ProposalFailure::NotCommitted) => Reason::Unavailable,
        ProposalError::Lost(ProposalFailure::Unknown) => Reason::Timeout,
    }
}

/// Maps a refusal to its wire reason.
fn refusal_reason(refusal: cluster::Refusal) -> Reason {
    use cluster::Refusal;
    match refusal {
        Refusal::InvalidUserName => Reason::InvalidUsername,
        Refusal::UserExists | Refusal::SignOnAccount => Reason::UserExists,
        Refusal::DerivedVerifier => Reason::Unsupported,
        Refusal::LastAdministrator => Reason::LastAdministrator,
        Refusal::NoSuchUser => Reason::UserNotFound,
        Refusal::InvalidPattern | Refusal::TooManyGrants => Reason::InvalidAcl,
        // The operator has to delete some first.
        Refusal::TooManyUsers | Refusal::TooManyPolicies => Reason::Overloaded,
        Refusal::UnsupportedVersion => Reason::Unavailable,
        Refusal::UnknownCommand => Reason::UpgradePending,
        Refusal::InvalidPolicy => Reason::InvalidPolicy,
        Refusal::InvalidSettings => Reason::InvalidSetting,
        Refusal::InvalidFlag => Reason::InvalidFlag,
        Refusal::FlagUnsupported | Refusal::CapabilitiesChanged => Reason::FlagUnsupported,
        Refusal::NoSuchPolicy => Reason::NoSuchPolicy,
        Refusal::InvalidCommand | Refusal::AlreadyApplied | Refusal::InvalidAddress => Reason::InternalError,
        Refusal::NodeRemoved | Refusal::NoSuchNode => Reason::NoSuchNode,
        Refusal::LastNode => Reason::LastNode,
        Refusal::NotDrained => Reason::NodeNotDrained,
        // The node list changed again during the retry.
        Refusal::StaleRevision => Reason::Unavailable,
        // The others apply only to commands that clients cannot send.
        _ => Reason::InternalError,
    }
}
