//! The error codes of share requests. Clients treat the same cause differently in a fetch and in an acknowledgement.

use interface::api::kafka::fetch;
use interface::api::kafka::share::Error;
use kafka::{ErrorCode, StrBytes};
use wire::Reason;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) code: ErrorCode,
    message: Option<&'static str>,
}

impl Failure {
    pub(super) const SESSION_LIMIT: Self = Self::new(
        ErrorCode::ShareSessionLimitReached,
        "the user's share sessions fill their memory on this node",
    );

    pub(super) const LOST: Self =
        Self::new(ErrorCode::CorruptMessage, "records are lost; see `malachi topic accept-loss`");

    pub(super) const fn new(code: ErrorCode, message: &'static str) -> Self {
        Self { code, message: Some(message) }
    }

    pub(super) const fn invalid(message: &'static str) -> Self {
        Self::new(ErrorCode::InvalidRequest, message)
    }

    pub(super) fn text(self) -> Option<StrBytes> {
        self.message.map(StrBytes::from_static_str)
    }

    /// Whether a retry may succeed although the client has changed nothing.
    pub(super) fn is_transient(self) -> bool {
        matches!(
            self.code,
            ErrorCode::NotLeaderOrFollower
                | ErrorCode::KafkaStorageError
                | ErrorCode::UnknownTopicOrPartition
        )
    }

    pub(super) fn of_fetch(error: Error) -> Self {
        match error {
            // The Java consumer throws on most other transient errors.
            Error::Unavailable | Error::Unknown => ErrorCode::NotLeaderOrFollower.into(),
            Error::NoTopic => ErrorCode::UnknownTopicId.into(),
            Error::NoGroup => Self::new(
                ErrorCode::UnknownTopicOrPartition,
                "the share group has not been assigned this topic",
            ),
            Error::WrongGroupKind => Self::new(ErrorCode::GroupIdNotFound, "the group is not a share group"),
            Error::Denied => Self::new(
                ErrorCode::TopicAuthorizationFailed,
                "the user may not read this topic as this group",
            ),
            Error::NotHeld => {
                Self::new(ErrorCode::InvalidRecordState, "the member does not hold all of these records")
            }
            Error::RenewalDisabled => Self::new(
                ErrorCode::InvalidRecordState,
                "the group's share.renew.acknowledge.enable is false",
            ),
            Error::Lost => Self::LOST,
            Error::Full => Self::SESSION_LIMIT,
            Error::Unsupported => Self::new(
                ErrorCode::UnsupportedVersion,
                "share groups need the cluster's upgrade to be finalized",
            ),
        }
    }

    pub(super) fn of_acknowledgement(error: Error) -> Self {
        match error {
            // After `NOT_LEADER_OR_FOLLOWER`, clients would take their locks for lost instead of retrying.
            Error::Unavailable => ErrorCode::CoordinatorNotAvailable.into(),
            Error::Unknown => ErrorCode::RequestTimedOut.into(),
            Error::NoGroup => Self::of_fetch(Error::NotHeld),
            error => Self::of_fetch(error),
        }
    }

    /// `None` if the offsets have expired since they were locked, which the leader then finds too.
    pub(super) fn of_read(error: fetch::Error) -> Option<Self> {
        match error {
            fetch::Error::OutOfRange => None,
            fetch::Error::Storage => Some(ErrorCode::KafkaStorageError.into()),
            fetch::Error::Lost => Some(Self::LOST),
            fetch::Error::Denied => Some(Self::of_fetch(Error::Denied)),
            _ => Some(Self::of_fetch(Error::Unavailable)),
        }
    }
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// For a request that the node has refused before its handler saw it.
pub(super) fn error_of(reason: Reason) -> Error {
    if reason == Reason::PermissionDenied { Error::Denied } else { Error::Unavailable }
}
