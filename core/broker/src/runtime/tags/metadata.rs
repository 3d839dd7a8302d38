//! What `metadata` waits for.

use types::{RaftIndex, TopicId, VnodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MetadataTimer {
    /// The Raft tick, which also retries and times out requests.
    Tick,
    /// An extra tick for leaderless groups.
    FastElection,
    MembershipProbe,
    /// Retries calls to leaders.
    Calls,
    StartBarrier(super::Barrier, VnodeId),
    BarrierTimeout(super::Barrier),
    /// Lets the Raft log record how much of it is durable.
    MarkDurable,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum MetadataRpc {
    /// An observer's poll for the entries from this index on.
    Observe(VnodeId, RaftIndex),
    /// A partial view's poll.
    Follow(VnodeId),
    TopicName(TopicId),
    /// One attempt of a call to a leader.
    Call(super::CallNumber),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum MetadataCall {
    /// A forwarded proposal, with its number.
    Propose(VnodeId, u64),
    /// The read index for read barriers.
    ReadIndex(VnodeId, raft::ReadId),
    /// The read index for the startup barrier.
    StartupIndex(VnodeId),
}
