//! The inputs of a node: client requests, peer messages, disk completions and timers.

use storage::disk::Completion;
use types::{Incarnation, NodeId, WallTime};

use crate::api::request::{Login, Request};
use crate::api::session::Session;

/// Identifies a client connection. Never reused within a process, and higher for one that has logged in later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Identifies a client request. Sorts by connection first, so one connection's requests are adjacent in a
/// map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    pub connection: ConnectionId,
    /// Assigned by the server and unique per connection, unlike the client's correlation id.
    pub number: u64,
}

/// One of the node's data directories. Each has its own disk queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Volume {
    /// Segment replicas.
    Log,
    /// The Raft log and its snapshots.
    Raft,
}

/// An input to `Node::step`.
#[derive(Clone, Debug)]
pub enum Event {
    /// Starts recovery. Must be the first event and occur exactly once.
    Start,
    /// The current wall-clock time, used to timestamp the events that follow. May go backwards.
    WallClock(WallTime),
    /// How reliable that time is from now on. Until the first one, ages are taken at face value.
    Clock(crate::cluster_clock::ClockStatus),
    /// A client request. Gets exactly one [`Action::Reply`](crate::Action::Reply), unless the client is
    /// [`Disconnected`](Event::Disconnected) first.
    Request {
        /// Echoed in the reply.
        id: RequestId,
        session: Session,
        request: Request,
    },
    /// One step of a login. Gets one [`Action::Reply`](crate::Action::Reply).
    Login {
        /// Echoed in the reply.
        id: RequestId,
        login: Login,
    },
    /// A stream's previous push was written to the socket, so the next one may be sent.
    Pushed {
        /// The request that opened the stream.
        stream: RequestId,
    },
    /// A Kafka connection's first Produce cannot start yet, because it is incomplete or has to wait.
    ProducePending { connection: ConnectionId, user: types::UserTag },
    /// The node has got all the batches that reached this machine over the connection before that time. Answers
    /// [`Action::FlushInput`](crate::Action::FlushInput).
    InputFlushed { connection: ConnectionId, before: types::Instant },
    /// A client has closed its side of the connection. Its pending requests still get their replies.
    ClientClosed(ConnectionId),
    /// A client connection closed. Its pending requests and streams are dropped without a reply.
    Disconnected(ConnectionId),
    /// A disk finished a job.
    Disk(Volume, Completion),
    /// The output of an [`Action::Compute`](crate::Action::Compute).
    Computed(super::task::TaskOutput),
    /// The result of an [`Action::Object`](crate::Action::Object).
    Object { id: u64, result: Result<archive::Reply, archive::StoreError> },
    /// The result of the driver's test writes changed: a text that names the directory and its fault, or
    /// `None` if it works again.
    VolumeTested(Volume, Option<String>),
    /// How long the driver's test writes currently take, indexed by [`Volume`].
    FsyncsTimed([std::time::Duration; 2]),
    /// The size or the free space of a volume changed.
    VolumeMeasured(Volume, VolumeSpace),
    /// The bytes that the tail cache may hold from now on. Memory pressure lowers them.
    TailCacheResized(usize),
    /// A node of another cluster answered at this listed peer address. Repeats with every attempt to connect.
    ForeignCluster(String),
    /// The network path to this peer address failed its test. Repeats with every attempt to connect.
    BadPath(String),
    /// Whether the connection of the next [`PeerEvent::Up`] runs through a third node. For diagnostics only.
    PeerRelayed(NodeId, bool),
    /// A message from a peer, or a change in its status.
    Peer(NodeId, PeerEvent),
    /// Starts a graceful shutdown that gives the node's work away. Keep serving clients until it results in one
    /// [`Action::HandoffComplete`](crate::Action::HandoffComplete), within the configured grace period.
    Shutdown,
    /// The timer set by [`Action::WakeAt`](crate::Action::WakeAt) fired. Spurious timer events are harmless.
    Timer,
}

/// An event concerning an authenticated peer.
#[derive(Clone, Debug)]
pub enum PeerEvent {
    /// A connection was established. RPCs sent over an earlier connection will get no response.
    Up,
    /// The connection closed, failing all outstanding RPCs.
    Down,
    /// A one-way message.
    Message(peer::Message),
    /// An incoming RPC. Gets one [`Action::SendResponse`](crate::Action::SendResponse).
    Request {
        /// Echoed in the response.
        call: CallId,
        message: peer::Message,
    },
    /// The response to an [`Action::SendRequest`](crate::Action::SendRequest).
    Response { rpc: RpcId, message: peer::Message },
    /// An RPC will get no response. The peer may or may not have executed it.
    RpcFailed { rpc: RpcId },
    /// A report from the failure detector, which is slower than `Down` but independent of connections.
    StatusChanged {
        /// The incarnation of the peer that the report refers to.
        incarnation: Incarnation,
        status: membership::Status,
    },
}

/// Identifies an incoming RPC. Assigned by the server and never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

/// Identifies an outgoing RPC. Never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RpcId(pub u64);

/// The size of the file system that holds a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeSpace {
    pub total_bytes: u64,
    /// Excludes the blocks that are reserved for root.
    pub free_bytes: u64,
    /// The last free bytes of the volume, into which the driver lets no segment grow.
    pub headroom_bytes: u64,
}

impl VolumeSpace {
    /// Whether only the headroom is left. A file system that reports no size never counts as full.
    #[must_use]
    pub fn is_full(self) -> bool {
        self.total_bytes > 0 && self.free_bytes <= self.headroom_bytes
    }
}

/// All request ids of a connection.
pub fn requests_of(connection: ConnectionId) -> std::ops::RangeInclusive<RequestId> {
    RequestId { connection, number: 0 }..=RequestId { connection, number: u64::MAX }
}
