//! What `read` waits for, who waits for `read`, and the outcomes that they get.

use metadata::vnode::Absent;
use types::{KeySpan, Offset, RangeId, RangeSeq, SegmentId};

use crate::api::event::RequestId;

/// Who called the reader. A tag has one read, wait, end check or search at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReadTag {
    Native(NativeRead),
    Groups(GroupsRead),
    Kafka(RequestId, KafkaRead),
    /// The scan for a range's ledger.
    Ledger(RangeId),
    /// The wait of the share fetches in the line with this number.
    Share(u64),
}

/// Each has the index of a partition or topic in its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KafkaRead {
    Partition(usize),
    /// A topic's end check.
    End(usize),
    /// A topic's wait for new records.
    Wait(usize),
}

/// The next deadline of a Kafka fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FetchTimer(pub(crate) RequestId);

/// The proposal of a Kafka DeleteRecords, or of the start of a replay.
#[derive(Debug)]
pub(crate) struct LookupProposal(pub(crate) RequestId);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NativeRead {
    Fetch(RequestId),
    Seek(RequestId),
    /// A seek's search for these keys in one range.
    Search(RequestId, RangeSeq, KeySpan),
    Partitions(RequestId),
    /// The search for the end of the partition with this index in its page, in this range.
    PartitionEnd(RequestId, usize, RangeSeq),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum GroupsRead {
    Fetch(RequestId),
    Stream(RequestId),
    Commit(RequestId),
    /// The search for the records that a group reads next in one range.
    Next(RequestId, RangeSeq),
    /// The lag measurement with this number.
    Lag(u64, RangeId),
}

/// What comes back with a [`ReadTag`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadOutcome {
    /// A disk, a peer or a task has answered. The caller repeats its `read`.
    Readable,
    /// The caller has left the queue for memory and quota, and repeats its `read`.
    Admitted,
    /// Ends a `wait`: there may be something new.
    Woken(Wake),
    /// Ends a `wait` at its deadline.
    TimedOut,
    /// Ends a `wait`: this node can no longer tell whether there is something new.
    CutOff,
    /// The result of `confirm_end`.
    Confirmed(Result<(), ReadError>),
    /// The result of `search`.
    Searched(Result<TimeOffset, ReadError>),
    /// The result of `refresh_end`.
    Refreshed(Refresh),
}

/// One wake-up. `Reader::woken_keys` says what to read again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wake {
    pub(crate) keys: Option<KeySpan>,
    pub(crate) number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadError {
    /// A primary, a replica or the vnode is unreachable for now.
    Unavailable,
    Overloaded,
    /// No replica could read the records.
    Storage,
    /// The records are being downloaded. Only a caller that `skips_downloads` gets this.
    Downloading,
    ObjectStoreUnavailable,
    /// The records are in an object that is missing or corrupt.
    ObjectUnreadable,
    /// The offset is beyond the committed end, by metadata and a high watermark that are newer than the read.
    BeyondEnd,
}

/// Where a time lies in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeOffset {
    /// All records before this offset are older. It may be the end of a range that can still grow.
    At(Offset),
    /// All records are older, and the range was split or merged and ends here for good.
    After(Offset),
    /// The range's row was removed.
    Removed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refresh {
    /// The primary has answered, or the active segment has changed.
    Answered,
    /// If the end is still unknown, the next attempt needs a backoff.
    Inconclusive,
    /// The segment's only replica is local and has failed.
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReadTimer {
    /// Expires unused readahead.
    Caches,
    LongPoll(ReadTag),
    /// Fails a search that waits for the local primary's fsync.
    Search(ReadTag),
    /// Repeats a search whose primary has disputed the active segment.
    RetrySearch(ReadTag),
    /// Checks that the node is not cut off from the topics that reads wait on.
    IdleCheck,
    /// Checks the reads that wait for memory or for their quota.
    Admit,
    /// Wakes the reads of unavailable ranges.
    RetryRanges,
    /// Wakes the reads that wait for the location. A timer per range would cost time quadratic in their number.
    Download(types::TopicId),
    /// Answers the peers' expired watermark polls.
    PeerPolls,
}

/// A watermark request, with the last freshness ticket issued before it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRpc {
    pub(crate) segment: SegmentId,
    pub(crate) ticket: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadIo {
    /// Opens a local replica, whose end the caller needs.
    Open(ReadTag),
    Read {
        segment: SegmentId,
        from: Offset,
    },
    Search(ReadTag, SegmentId),
    /// A read that found `Downloading` is worth repeating.
    Downloaded(RangeId),
}

/// A topic that vanishes during a read has not ended. The client's retry finds out what has become of it.
impl From<Absent> for ReadError {
    fn from(_: Absent) -> Self {
        Self::Unavailable
    }
}
