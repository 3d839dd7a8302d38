//! What `replica` waits for.

use storage::store;
use types::{NodeId, SegmentId};

use crate::api::event::CallId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReplicaTimer {
    StoreTick,
    /// Appends have waited for the flush interval.
    Flush,
    /// A read has waited long enough for the local replica.
    HeldReads,
}

/// A request to a remote replica.
#[derive(Debug)]
pub(crate) struct ReplicaRpc {
    pub(crate) segment: SegmentId,
    pub(crate) tag: super::Io,
    /// A bulk read, kept to be resent at normal priority if its response is too large.
    pub(crate) retry: Option<Box<store::Request>>,
}

/// A peer's request to a local replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaIo {
    pub(crate) node: NodeId,
    pub(crate) call: CallId,
    pub(crate) segment: SegmentId,
    /// Whether the response has low priority.
    pub(crate) bulk: bool,
    /// What counts against the peer's in-flight limit.
    pub(crate) bytes: usize,
}
