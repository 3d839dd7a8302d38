//! The client's error type.

use std::io;
use std::sync::Arc;

use wire::{Effect, Reason};

use crate::ClusterId;

/// A failed request. Cheap to clone, because a broken connection fails every request in flight.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The broker returned an error.
    #[error("{0}")]
    Refused(Reason),
    /// The broker returned an error that this client version does not recognize.
    #[error("{0}")]
    RefusedUnknown(String),
    /// The last attempt was refused, but an earlier attempt got no response and may have been stored.
    #[error("{0}; an earlier attempt got no response and may have been stored")]
    UnknownOutcome(Arc<Self>),
    /// The record was queued behind one that failed with this error, and was not sent.
    #[error("not sent, because an earlier record failed: {0}")]
    NotSent(Arc<Self>),
    /// The topic was deleted while it was being read. A new topic may have its name.
    #[error("the topic was deleted")]
    TopicDeleted,
    /// The consumer reached records that no longer exist, and is configured not to skip them.
    #[error("{0}")]
    RecordsLost(Loss),
    /// A commit was not confirmed, because the member lost contact with its group or the group was reset.
    #[error("lost the assignment; uncommitted records will be delivered again")]
    AssignmentLost,
    /// An I/O error occurred. The request may have reached the broker.
    #[error("{0}")]
    Network(Arc<io::Error>),
    /// The client could not connect. The request was not sent. The kind is [`io::ErrorKind::NotFound`] if the
    /// address did not resolve.
    #[error("{0}")]
    ConnectFailed(Arc<io::Error>),
    /// Either side refused a certificate, or the broker does not use TLS. The request was not sent.
    #[error("TLS: {0}")]
    Tls(Arc<io::Error>),
    /// The broker at this address lacks `hello` or a feature that this client needs. The request was not sent.
    #[error("the broker at {0} is too old for this client; upgrade it, or use a client of its release")]
    BrokerTooOld(String),
    /// The broker belongs to another cluster. The request was not sent.
    #[error("{0}")]
    WrongCluster(Arc<ClusterMismatch>),
    /// The client has only a development password, and did not send it to this broker.
    #[error("the broker does not report development mode, so it needs real credentials")]
    CredentialsRequired,
    /// The broker closed the connection without sending an error.
    #[error("the server closed the connection")]
    Closed,
    /// No response arrived within the timeout. The request may have reached the broker.
    #[error("request timed out")]
    TimedOut,
    /// The broker's response violates the wire protocol.
    #[error("invalid response from the server: {0}")]
    Protocol(String),
    /// The call or its arguments are invalid. The request was not sent.
    #[error("{0}")]
    InvalidUsage(&'static str),
    /// The request exceeds the maximum frame size and was not sent.
    #[error("request of {bytes} bytes exceeds the frame limit of {max} bytes")]
    TooLarge {
        /// Size of the request in bytes.
        bytes: usize,
        /// Maximum size in bytes, inclusive.
        max: usize,
    },
    /// A response exceeds this client's frame limit, usually because of one large record. Nothing was skipped.
    #[error(
        "response of {bytes} bytes exceeds this client's limit of {max} bytes; raise `Options::frame_bytes_max`"
    )]
    ResponseTooLarge {
        /// Size of the response in bytes.
        bytes: usize,
        /// Maximum size in bytes, inclusive.
        max: usize,
    },
}

impl Error {
    /// Reports whether the failed request may have been applied.
    #[must_use]
    pub fn effect(&self) -> Effect {
        match self {
            Self::Refused(reason) => reason.effect(),
            Self::ConnectFailed(_)
            | Self::Tls(_)
            | Self::BrokerTooOld(_)
            | Self::WrongCluster(_)
            | Self::CredentialsRequired
            | Self::InvalidUsage(_)
            | Self::TopicDeleted
            | Self::RecordsLost(_)
            | Self::NotSent(_)
            | Self::TooLarge { .. } => Effect::None,
            Self::RefusedUnknown(_)
            | Self::UnknownOutcome(_)
            | Self::Network(_)
            | Self::Closed
            | Self::TimedOut
            | Self::AssignmentLost
            | Self::ResponseTooLarge { .. }
            | Self::Protocol(_) => Effect::Unknown,
        }
    }

    /// Returns the broker's error code, if it sent one that this client version recognizes.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Refused(reason) => Some(*reason),
            Self::UnknownOutcome(last) | Self::NotSent(last) => last.reason(),
            _ => None,
        }
    }

    /// Returns `true` for connect failures, I/O errors and closed connections.
    #[must_use]
    pub fn is_network(&self) -> bool {
        match self {
            Self::Network(_) | Self::ConnectFailed(_) | Self::Closed => true,
            Self::UnknownOutcome(last) | Self::NotSent(last) => last.is_network(),
            _ => false,
        }
    }

    /// Returns `true` for network errors, timeouts, and a broker that shuts down or cannot confirm its
    /// users. An idempotent request may then be retried on a new connection.
    #[must_use]
    pub fn is_connection_lost(&self) -> bool {
        match self {
            Self::Network(_) | Self::ConnectFailed(_) | Self::Closed | Self::TimedOut => true,
            Self::Refused(reason) => matches!(reason, Reason::ServerShutdown | Reason::StalePermissions),
            Self::UnknownOutcome(last) | Self::NotSent(last) => last.is_connection_lost(),
            _ => false,
        }
    }

    /// Returns the address of the broker whose connection failed, if it is known not to be the bootstrap
    /// connection.
    #[must_use]
    pub fn broker(&self) -> Option<&str> {
        match self {
            Self::Network(io) | Self::ConnectFailed(io) => {
                Some(&io.get_ref()?.downcast_ref::<AtBroker>()?.address)
            }
            Self::UnknownOutcome(last) | Self::NotSent(last) => last.broker(),
            _ => None,
        }
    }

    /// This error as an I/O error that names its broker.
    #[cfg(feature = "tcp")]
    pub(crate) fn at_broker(self, address: &str) -> Arc<io::Error> {
        let kind = if let Self::Network(io) = &self { io.kind() } else { io::ErrorKind::Other };
        Arc::new(io::Error::new(kind, AtBroker { address: address.to_owned(), cause: self }))
    }

    /// Whether another broker or a later attempt may succeed. The certificates of clients and brokers are not
    /// replaced at the same moment, and a broker that starts while the token provider is down has no keys.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.is_connection_lost()
            || matches!(
                self,
                Self::Tls(_)
                    | Self::Refused(
                        Reason::OidcMisconfigured | Reason::MemberNameTaken | Reason::ObjectStoreUnavailable
                    )
            )
            || self.reason().is_some_and(|reason| is_outage(reason) || is_connection_limit(reason))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{cause} (broker {address})")]
struct AtBroker {
    address: String,
    cause: Error,
}

/// Whether brokers return `reason` during a failover, or while they cannot reach the rest of the cluster.
pub(crate) fn is_outage(reason: Reason) -> bool {
    matches!(reason, Reason::Unavailable | Reason::NoQuorum | Reason::StalePermissions | Reason::Timeout)
}

/// Whether `reason` refuses a connection because of other clients, so that reconnecting later can succeed.
fn is_connection_limit(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::RateLimitExceeded | Reason::ConnectionLimitExceeded | Reason::GlobalLimitExceeded
    )
}

/// Records that a consumer had not read, and that no longer exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// What removed the records.
    pub cause: LossCause,
    /// Their number, if it is known. In a range that was split since, it includes other members' keys.
    pub count: Option<u64>,
}

/// The cause of a [`Loss`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossCause {
    /// Retention deleted the records. Without a count, they are tombstones that may have outlived
    /// `delete.retention.ms`, so keys that the consumer has read may be deleted.
    Retention,
    /// No replica has the records intact.
    Damage,
}

impl std::fmt::Display for Loss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let cause = match self.cause {
            LossCause::Retention => "removed by retention",
            LossCause::Damage => "lost (damaged or missing on every replica)",
        };
        match self.count {
            Some(1) => write!(f, "1 unread record was {cause}"),
            Some(count) => write!(f, "{count} unread records were {cause}"),
            None if self.cause == LossCause::Retention => f.write_str(
                "compaction may have removed unread tombstones (delete.retention.ms), so keys that were read earlier \
                 may be deleted; rebuild any copy of them from the beginning",
            ),
            None => write!(f, "an unknown number of unread records were {cause}"),
        }
    }
}

/// The details of [`Error::WrongCluster`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterMismatch {
    /// The `host:port` that the client connected to.
    pub address: String,
    /// The cluster id that was pinned, or learned on the first connection.
    pub expected: ClusterId,
    /// The broker's cluster id.
    pub found: ClusterId,
}

impl std::fmt::Display for ClusterMismatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { address, expected, found } = self;
        write!(f, "{address} belongs to cluster {found}, expected {expected}")
    }
}
