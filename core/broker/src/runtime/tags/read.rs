//! What `read` waits for.

use types::{Offset, SegmentId};

use crate::api::event::RequestId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReadTimer {
    /// Expires unused readahead.
    Caches,
    LongPoll(RequestId),
    /// Fails a seek that waits for the local primary's fsync.
    Seek(RequestId),
    /// Checks that the node is not cut off from the topics that reads wait on.
    IdleCheck,
    /// Checks the reads that wait for memory or for their quota.
    Admit,
    /// Wakes the reads of unavailable ranges.
    RetryRanges,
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
    /// Opens a local replica, whose end this commit needs.
    Open(RequestId),
    Read {
        segment: SegmentId,
        from: Offset,
    },
    Seek {
        id: RequestId,
        segment: SegmentId,
    },
}
