//! Client requests as a node takes them.
//!
//! Names of topics, groups and users are still raw client bytes, and `None` stands for a null on the wire.

use std::sync::Arc;

use bytes::Bytes;
use metadata::cluster::Policy;
use types::{Compression, KeySpan, Offset, ProducerSequence};

use crate::api::kafka::import::Op;
use crate::api::session::Permissions;
use crate::arrival::Arrival;
use crate::payload::Partitioned;

/// A client request. An operation has a variant of its own only if the driver prepares it, to keep checksums,
/// hashing and parsing off the node's thread. See [`Dispatch`](super::dispatch::Dispatch).
#[derive(Clone, Debug)]
pub enum Request {
    /// An operation as the client sent it.
    Wire(wire::Request),
    /// A reshard or rebalance that the node forwards to the cluster's leader, for a client that cannot go there.
    AtLeader(wire::Request),
    Produce(Produce),
    Fetch(Fetch),
    /// Opens a push stream. On success, [`Reply::Subscribed`](crate::Reply::Subscribed) precedes the pushes.
    Subscribe(Subscribe),
    /// Opens a multiplexed push stream, which shares its connection and uses smaller pushes.
    OpenStream(Subscribe),
    /// Commits and returns credit on a multiplexed stream.
    AckStream {
        /// Number of the request that opened the stream.
        stream: u64,
        /// Positions to commit, if any.
        cursor: Option<Bytes>,
        /// Credit to return, in records.
        count: u32,
        /// How long the member has held records without finishing one.
        held_ms: u32,
    },
    /// Makes a member's stream continue after the last record that its application received.
    RewindStream {
        /// Number of the request that opened the stream.
        stream: u64,
        cursor: Option<Bytes>,
    },
    /// Closes a multiplexed stream.
    CloseStream {
        /// Number of the request that opened the stream.
        stream: u64,
    },
    /// Succeeds if the session may administer users. The driver asks before it hashes a password or reports
    /// an admin request as invalid.
    CheckAdmin,
    /// Succeeds if the session may produce to the topic, which need not exist. The driver asks before it spends
    /// time on a request's records. A writable topic yields [`Reply::Routes`](crate::Reply::Routes).
    ///
    /// It waits for the topic as a produce does. After `Unavailable` the topic's codec is unknown, so the driver
    /// refuses the produce.
    CheckProduce {
        topic: Option<Bytes>,
        /// Whether a Kafka connection asks. It has batches then, which those at other nodes must not overtake.
        is_kafka: bool,
    },
    /// Makes the checks of [`wire::Request::DeleteGroup`], and deletes nothing. Success is
    /// [`Reply::GroupChecked`](crate::Reply::GroupChecked).
    CheckDeleteGroup {
        topic: Option<Bytes>,
        group: Option<Bytes>,
    },
    /// Like [`wire::Request::DeleteGroup`], but fails with `Unavailable` if the group has changed since its check.
    DeleteCheckedGroup {
        topic: Option<Bytes>,
        group: Option<Bytes>,
        basis: Box<metadata::vnode::GroupBasis>,
    },
    SetPassword {
        change: NewPassword,
        /// PHC string.
        hash: Arc<str>,
    },
    /// Creates or replaces a storage policy.
    DefinePolicy {
        name: Bytes,
        policy: Policy,
    },
    Kafka(Box<super::kafka::Request>),
    /// Gathers figures from the whole cluster, for the HTTP API.
    Overview(Box<super::overview::Request>),
}

impl From<wire::Request> for Request {
    fn from(request: wire::Request) -> Self {
        Self::Wire(request)
    }
}

impl Request {
    /// Whether this request may be in flight together with other such requests on the same connection.
    #[must_use]
    pub fn can_pipeline(&self) -> bool {
        match self {
            Self::Wire(request) => request.api_key().is_pipelined(),
            Self::Kafka(request) => {
                matches!(&**request, super::kafka::Request::Import(it) if matches!(it.op, Op::Append(..)))
            }
            _ => matches!(self, Self::Produce(_) | Self::AckStream { .. }),
        }
    }

    /// Those of the request's batches that their client could give up without the node knowing them again.
    pub fn arrivals_mut(&mut self) -> impl Iterator<Item = &mut Arrival> {
        use super::kafka::{Request as Kafka, produce};
        let mut native = None;
        let mut kafka: &mut [_] = &mut [];
        match self {
            Self::Produce(produce) => native = produce.arrival.as_mut(),
            Self::Kafka(request) => {
                if let Kafka::Produce(produce::Request::Append { batches, .. }) = &mut **request {
                    kafka = batches.as_mut_slice();
                }
            }
            _ => {}
        }
        kafka.iter_mut().filter_map(|(_, batch)| batch.arrival.as_mut()).chain(native)
    }

    /// How to encode the records of the reply, if it has any.
    #[must_use]
    pub fn fetch_format(&self) -> FetchFormat {
        match self {
            Self::Fetch(fetch) => fetch.format,
            Self::Wire(wire::Request::FetchRecord { .. } | wire::Request::FetchOffset { .. }) => {
                FetchFormat::Compressed
            }
            _ => FetchFormat::default(),
        }
    }
}

/// Records to append, already validated and checksummed by the server.
#[derive(Clone, Debug)]
pub struct Produce {
    pub topic: Option<Bytes>,
    /// Exactly `count` wire-encoded records, compressed according to `compression`.
    pub records: Bytes,
    pub compression: Compression,
    /// Number of records; may be 0.
    pub count: u32,
    /// CRC-32 (IEEE) over `records`, with no seed.
    pub crc: u32,
    /// Set by idempotent producers. Already checked to be valid for `count` records.
    pub sequence: Option<ProducerSequence>,
    pub routing: wire::request::Routing,
    /// Set by [`prepare`](Self::prepare). Without it, the node partitions the records.
    pub partitioned: Option<Box<Partitioned>>,
    /// Whether the reply may be [`wire::Payload::StoredAt`].
    pub wants_ids: bool,
    /// Set by the driver if there is no sequence. `None` for the broker's own writes.
    pub arrival: Option<Arrival>,
}

/// A request to read records.
#[derive(Clone, Debug)]
pub struct Fetch {
    pub topic: Option<Bytes>,
    /// The encoded cursor to resume from.
    pub cursor: Option<Bytes>,
    /// Consumer group whose committed positions are used if there is no cursor.
    pub group: Option<Bytes>,
    /// Name of the member within `group`.
    pub member: Option<Bytes>,
    /// Maximum number of records; 0 selects the default.
    pub max: u32,
    /// How long to wait for the first record.
    pub wait_ms: u32,
    pub format: FetchFormat,
    pub scan: Option<Scan>,
    /// Set if the response cannot report lost records. The read then fails with `data_loss` at the gap.
    pub stops_at_loss: bool,
}

/// How records are encoded in a fetch response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FetchFormat {
    /// A flat list of records.
    #[default]
    Records,
    /// Uncompressed batches, each with its append time and checksum.
    Batches,
    /// Batches with append time and checksum, compressed as stored.
    Compressed,
}

/// Narrows a [`Fetch`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Scan {
    /// Reads only the ranges that cover this span, which must lie within one position of the cursor. The
    /// reply has all their records, including those of other spans.
    pub span: Option<KeySpan>,
    /// Stops before this offset of the range that `span` is positioned in. Offset 0 reads nothing, and only
    /// moves the cursor out of removed ranges.
    pub until: Option<Offset>,
}

impl Scan {
    /// Maximum records per reply.
    pub const RECORDS_MAX: u32 = 4096;
    /// Maximum uncompressed bytes per reply, unless its only record is larger.
    pub const BYTES_MAX: usize = 4 * 1024 * 1024;
}

/// Identifies a consumer group member on a topic.
#[derive(Clone, Debug)]
pub struct Membership {
    pub topic: Option<Bytes>,
    pub group: Option<Bytes>,
    pub member: Option<Bytes>,
}

/// A request to open a push stream.
#[derive(Clone, Debug)]
pub struct Subscribe {
    /// The member name may be null.
    pub consumer: Membership,
    /// Maximum number of unacknowledged records; 0 selects the default.
    pub window: u32,
    /// Maximum number of records per push; 0 selects the default.
    pub max: u32,
    /// Whether the client has [`wire::features::READER_NOTICES`].
    pub notices: bool,
    /// See [`Fetch::stops_at_loss`].
    pub stops_at_loss: bool,
    pub process: Option<wire::request::Process>,
}

/// Whose password is set, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewPassword {
    Create {
        username: Bytes,
        permissions: Permissions,
    },
    CreateWithRole {
        username: Bytes,
        permissions: Permissions,
        role: Option<Bytes>,
    },
    Change {
        username: Bytes,
    },
    /// Changes the password of the session's user, who has proved the current one. Needs no permission.
    Own {
        username: Bytes,
    },
}

impl NewPassword {
    #[must_use]
    pub fn username(&self) -> &[u8] {
        let (Self::Create { username, .. }
        | Self::CreateWithRole { username, .. }
        | Self::Change { username }
        | Self::Own { username }) = self;
        username
    }
}

/// One step of a login. The node never sees passwords: the server verifies them against the stored hash.
#[derive(Clone, Debug)]
pub enum Login {
    /// Looks up the user's password hash and returns [`Reply::Credentials`](crate::Reply::Credentials).
    Credentials {
        username: Bytes,
        /// The client's address as text.
        address: Arc<str>,
    },
    /// Reports a wrong password or unknown user. The reply follows once the failure is durably recorded.
    Failed {
        username: Bytes,
        /// The client's address as text.
        address: Arc<str>,
    },
    /// Reports a verified identity. Returns [`Reply::Authenticated`](crate::Reply::Authenticated), or an
    /// error if the user no longer exists.
    Succeeded {
        username: Bytes,
        /// The client's address as text.
        address: Arc<str>,
        /// The user's revision when the credentials were looked up.
        revision: u64,
    },
    /// Reports an identity that was proved without a password, and replies like `Succeeded`. Lockouts are
    /// neither checked nor cleared, because they protect only the password.
    Proven { username: Bytes },
    /// Like `Proven`, for a client certificate. Fails with `UserNotFound` if an account that had one of its names
    /// was deleted.
    Certificate(Box<crate::api::certificate::CertificateLogin>),
    /// Like `Proven`, for [`Session::ANONYMOUS`](crate::Session::ANONYMOUS). No account can refuse it, and
    /// [`Anonymous`](crate::api::kafka::Anonymous) says whether one gives it permissions.
    Anonymous,
    /// Like `Proven`, for the token of an earlier login at this revision of the user.
    Resumed { username: Bytes, revision: u64 },
    /// Reports a single sign-on, and replies like `Succeeded` once the subject's account has its role. Fails
    /// with `UserExists` if the name is somebody else's, and with `PermissionDenied` if there is no role.
    SignedOn(Box<crate::api::session::Subject>),
    /// Takes one step towards letting this user of [`Config::seed_users`](crate::Config::seed_users) log in as
    /// configured. It creates the user, or else sets the password, or else restores the `admin` permission.
    Reinstate { username: Arc<str> },
    /// Reports all the stored hashes whose passwords the server refuses. Their users count as no administrators.
    Unusable { hashes: types::collections::SortedSet<Arc<str>> },
}
