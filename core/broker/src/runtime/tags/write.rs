//! What `write` waits for.

use types::{NodeId, Offset, ProducerId, RangeId, SegmentId, TopicId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WriteTimer {
    /// Expires and retries the sub-batches that wait for a primary.
    Forward,
    CheckFollowers,
    ImprovePlacement,
    /// A follower that has disconnected counts as lagging from now on, also in the idle ranges.
    FollowerLags,
    /// Tells the next few idle ranges that this peer has connected or disconnected.
    InformIdleRanges(NodeId),
    /// Seals the next few segments that must follow their automatic assignments.
    Move,
    /// Rolls old segments and expires idle producers.
    CheckAges,
    /// A step of the pass that counts and expires Kafka producers.
    CheckKafkaProducers,
    /// Starts the queued scans for producer snapshots.
    ScanProducers,
    /// For an idle range, and for a topic whose own `segment.ms` may be shorter than the interval of `CheckAges`.
    RollByAge(RangeId),
    RetrySeal(RangeId),
    SealIfQuarantined(RangeId),
    /// Ends the wait of transactional batches and markers for the range's ledger.
    AwaitLedger(RangeId),
}

/// Asks a producer's coordinator to confirm a transactional batch. No two calls have the same `ticket`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConfirmCall {
    pub(crate) range: RangeId,
    pub(crate) producer: ProducerId,
    pub(crate) ticket: u64,
}

/// Asks the coordinator about a transaction that has long been open in a range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverdueCall(pub(crate) RangeId, pub(crate) types::transaction::OpenTransaction);

/// Adds the result of a scan to a range's ledger.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LedgerProposal(pub(crate) RangeId);

/// Adds the result of a scan to a range's producer snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotProposal(pub(crate) RangeId);

/// Asks a peer whether a producer is newer than a range's tail.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewcomerRpc(pub(crate) peer::message::primary::Newcomer);

/// A barrier before a connection's batches for a range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SwitchRpc {
    pub(crate) connection: crate::api::event::ConnectionId,
    pub(crate) range: RangeId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SwitchTimer {
    /// Answers the barriers of other nodes that need wait no longer.
    Answer,
    /// Forgets idle ranges and connections.
    Expire,
}

/// Sub-batches forwarded to this range's primary.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteRpc(pub(crate) RangeId);

#[derive(Clone, Copy, Debug)]
pub(crate) enum WriteProposal {
    Register { segment: SegmentId, base: Offset },
    Seal(SegmentId),
}

/// Makes a topic fixed for a Kafka write.
#[derive(Debug)]
pub(crate) struct MarkProposal {
    pub(crate) topic: TopicId,
}

/// Asks whether a held Kafka batch belongs to an open transaction.
#[derive(Debug)]
pub(crate) struct HeldBatchCall {
    pub(crate) request: crate::api::event::RequestId,
    pub(crate) index: u32,
}

/// A request on behalf of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WriteIo(pub(crate) SegmentId, pub(crate) WriteStep);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteStep {
    Create,
    /// The local appends of offsets `from..end`. Replies can be reordered, because an overloaded store
    /// rejects an append before earlier ones complete.
    Append {
        from: Offset,
        end: Offset,
    },
    Replicate {
        follower: usize,
        round: u32,
        bulk: bool,
    },
    /// A local read for a lagging follower.
    CatchUpRead {
        follower: usize,
        round: u32,
    },
    /// The fence of the local replica, or its inspection if it was already sealed.
    Fence,
    Seal,
    /// Verification of the only replica, which is out of service.
    VerifyLoss,
    /// Inspection of a prepared segment's replica before it is removed.
    InspectUnused,
    /// Inspection of a sealed segment's replica before a duplicate of its records is acknowledged.
    CheckQuorum,
    /// A read of earlier segments, to recover the state of native producers.
    RecoverProducers,
    /// The same for Kafka producers. No two chunks have the same `ticket`.
    RecoverKafkaProducers {
        ticket: u64,
    },
}

impl WriteStep {
    /// Combines two consecutive appends, or returns `None` if they cannot share a request.
    pub(crate) fn merge(self, next: Self) -> Option<Self> {
        match (self, next) {
            (Self::Append { from, end: middle }, Self::Append { from: next_from, end }) => {
                (next_from == middle).then_some(Self::Append { from, end })
            }
            _ => (self == next).then_some(self),
        }
    }
}
