//! Why a produce fails, and how clients and forwarding peers learn of it.

use peer::message::primary::{Outcome, Refusal, UnknownOutcome};
use wire::Reason;

use crate::metadata::MetadataError;

/// Why records were not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Error {
    /// The session may not produce.
    Denied,
    NoSuchTopic,
    /// The topic is being deleted. Nothing was stored.
    Deleting,
    /// No active range covers a record's key.
    Unroutable,
    /// Too many requests are in flight. Nothing was stored.
    Overloaded,
    /// The replica or its disk failed. The outcome is unknown.
    Storage,
    /// The metadata could not be written. Nothing was stored.
    Unavailable,
    /// There are too few failure domains to place a new segment. Nothing was stored.
    InsufficientDomains,
    /// The topic's metadata is migrating to another vnode. Nothing was stored.
    Migrating,
    /// The topic was sealed during the request. Some sub-batches may be stored.
    Sealed,
    /// The primary did not reply. The outcome is unknown.
    Timeout,
    /// A quorum did not acknowledge in time. The outcome is unknown.
    NoQuorum,
    /// A sub-batch exceeds the peer message size limit. Nothing was stored.
    TooLarge,
    /// The request is too old to check for duplicates. This attempt was not stored.
    ProducerForgotten,
    /// The request's first-send time is later than both the primary's clock (given here in milliseconds) and
    /// everything in the range, so the producer's time base is ahead. This attempt was not stored.
    ClockAhead(u64),
    /// A newer incarnation of the producer has fenced this one. Nothing was stored.
    Fenced,
    /// The preceding request has not been stored. Nothing was stored.
    OutOfOrder,
    /// Some sub-batches may be stored, and the others are too old to check for duplicates.
    OutOfWindow,
}

impl Error {
    /// The error code sent to the client.
    pub(crate) fn reason(self) -> Reason {
        match self {
            Self::Denied => Reason::PermissionDenied,
            Self::NoSuchTopic => Reason::NoSuchTopic,
            Self::Deleting => Reason::TopicDeleting,
            Self::Unroutable => Reason::Unroutable,
            Self::Overloaded => Reason::Overloaded,
            Self::Storage => Reason::Storage,
            Self::Unavailable => Reason::Unavailable,
            Self::InsufficientDomains => Reason::InsufficientDomains,
            Self::Migrating => Reason::Migrating,
            Self::Sealed => Reason::Sealed,
            Self::Timeout => Reason::Timeout,
            Self::NoQuorum => Reason::NoQuorum,
            Self::TooLarge => Reason::FrameTooLarge,
            // The producer reacts by requesting a new id and time base.
            Self::ProducerForgotten | Self::ClockAhead(_) => Reason::ProducerForgotten,
            Self::Fenced => Reason::ProducerFenced,
            Self::OutOfOrder => Reason::OutOfOrder,
            Self::OutOfWindow => Reason::OutOfWindow,
        }
    }

    /// Adjusts the error for a request that may be partly stored, so that it never claims that nothing was
    /// stored.
    pub(super) fn for_partial_write(self) -> Self {
        match self {
            Self::Overloaded | Self::TooLarge => Self::Storage,
            Self::Unroutable => Self::Sealed,
            Self::OutOfOrder => Self::Unavailable,
            Self::ProducerForgotten | Self::ClockAhead(_) | Self::Fenced => Self::OutOfWindow,
            // `NoSuchTopic` stays accurate, because deleting a topic deletes any stored sub-batches.
            Self::Denied
            | Self::NoSuchTopic
            | Self::Deleting
            | Self::Storage
            | Self::Unavailable
            | Self::InsufficientDomains
            | Self::Migrating
            | Self::Sealed
            | Self::Timeout
            | Self::NoQuorum
            | Self::OutOfWindow => self,
        }
    }
}

impl From<MetadataError> for Error {
    fn from(error: MetadataError) -> Self {
        match error {
            MetadataError::NoSuchTopic => Self::NoSuchTopic,
            MetadataError::Sealed => Self::Unroutable,
            MetadataError::Migrating => Self::Migrating,
            MetadataError::InsufficientDomains => Self::InsufficientDomains,
            _ => Self::Unavailable,
        }
    }
}

/// Converts a sub-batch result for the peer that forwarded it.
pub(super) fn to_peer_outcome(result: Result<u32, Error>) -> Outcome {
    let refusal = match result {
        Ok(count) => return Outcome::Stored { count },
        Err(Error::Storage) => return Outcome::Unknown(UnknownOutcome::Storage),
        Err(Error::Timeout | Error::NoQuorum) => return Outcome::Unknown(UnknownOutcome::Timeout),
        // These errors apply only to client requests, never to a single forwarded sub-batch.
        Err(Error::Denied | Error::Sealed | Error::OutOfWindow) => {
            return Outcome::Unknown(UnknownOutcome::Storage);
        }
        Err(Error::NoSuchTopic) => Refusal::NoSuchTopic,
        Err(Error::Unroutable | Error::Deleting) => Refusal::Sealed,
        Err(Error::Overloaded) => Refusal::Overloaded,
        Err(Error::TooLarge) => Refusal::Unroutable,
        Err(Error::Unavailable | Error::Migrating) => Refusal::Unavailable,
        Err(Error::ProducerForgotten) => Refusal::ProducerForgotten,
        Err(Error::ClockAhead(now_ms)) => Refusal::ClockAhead { now_ms },
        Err(Error::Fenced) => Refusal::Fenced,
        Err(Error::OutOfOrder) => Refusal::OutOfOrder,
        Err(Error::InsufficientDomains) => Refusal::InsufficientDomains,
    };
    Outcome::NotStored(refusal)
}
