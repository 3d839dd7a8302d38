//! The store's requests, replies, errors and actions.

pub use types::replica::{Damage, DamageClass, Extent, FailReason, State};
use types::{Epoch, Offset, SegmentId, WallTime};

use crate::disk::{self, DiskJob};
use crate::format::batch::Batch;

/// Chosen by the caller and echoed in the request's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// An operation on one segment replica.
///
/// Requests on the same replica take effect in submission order. Each gets exactly one [`Reply`].
#[derive(Clone, Debug)]
pub enum Request {
    /// Creates an empty replica that starts at `base`. Send this only after the segment's registration has
    /// committed.
    Create {
        segment: SegmentId,
        /// Offset of the segment's first record.
        base: Offset,
        /// Epoch given by the registration; appends below it are refused.
        epoch: Epoch,
        /// The replica is expected to fill up, because its range just filled a segment. It gets a recycled or
        /// preallocated file if one is available.
        expect_full: bool,
        /// The replica replaces one that may have acknowledged more data. It cannot serve as a source, and
        /// its replies do not count, until [`Request::Rebuilt`] or a seal. The flag is persisted.
        ///
        /// With this flag, an existing replica whose `copy.meta` is unreadable is overwritten.
        rebuilding: bool,
    },
    /// Appends batches at exactly the replica's end, accepting all or none. Replies with [`Reply::Appended`]
    /// after the fsync that covers the last batch. If that fails, some batches may still be durable.
    Append {
        segment: SegmentId,
        /// The sender's epoch.
        epoch: Epoch,
        /// One or more contiguous batches. The first `base_offset` must equal the replica's end.
        /// A rebuilding replica on disk also accepts a [`Batch::gap`].
        batches: Vec<Batch>,
    },
    /// Reads durable batches, starting with the one that contains `from`. Intact data after a corrupt region
    /// is still readable. An offset inside the region fails with [`Error::Damaged`], which gives the offset
    /// to resume at. At its end, a quarantined replica replies [`Error::EndOfData`] only if it acknowledged
    /// nothing beyond it.
    Read {
        segment: SegmentId,
        /// First offset to read: `base <= from < end`.
        from: Offset,
        /// Stop before the batch that would exceed this size. At least one batch is returned.
        bytes_max: usize,
    },
    /// Finds the offset of the first batch appended at or after `at`.
    SeekTime { segment: SegmentId, at: WallTime },
    /// Durably rejects all future appends with a lower epoch, and reports the replica's end. Fails with
    /// [`Error::Damaged`] if the replica was created here but is missing, and with [`Error::NoSuchSegment`]
    /// if it never existed.
    Fence {
        segment: SegmentId,
        /// The new epoch; a lower one than recorded is refused.
        epoch: Epoch,
    },
    /// Permanently closes the replica at `end`, dropping any later data.
    Seal {
        segment: SegmentId,
        /// Exclusive. Must be a batch boundary at or below the replica's durable end.
        end: Offset,
        /// The seal time, recorded for information.
        at: WallTime,
    },
    /// Durably clears the `rebuilding` flag, because the replica now holds everything that was ever
    /// acknowledged. Has no effect on a replica that is not rebuilding.
    Rebuilt { segment: SegmentId },
    /// Durably takes the replica out of service.
    Quarantine { segment: SegmentId, reason: FailReason },
    /// Durably overwrites a corrupt region of a quarantined replica, and replies with [`Reply::Inspected`].
    /// Only the replica's own node sends this.
    Patch {
        segment: SegmentId,
        /// The [`Damage::position`] that a read reported.
        position: u64,
        /// Contiguous batches from that damage's `offset`, up to its `resume_at` at most.
        batches: Vec<Batch>,
    },
    /// Checks every frame of the replica without modifying the log.
    Verify { segment: SegmentId },
    /// Deletes the replica. Also succeeds if there is none.
    Delete { segment: SegmentId },
    /// Reports the replica's extent, first running recovery if it has not been opened since startup.
    Inspect { segment: SegmentId },
}

impl Request {
    #[must_use]
    pub fn segment(&self) -> SegmentId {
        match self {
            Self::Create { segment, .. }
            | Self::Append { segment, .. }
            | Self::Read { segment, .. }
            | Self::SeekTime { segment, .. }
            | Self::Fence { segment, .. }
            | Self::Seal { segment, .. }
            | Self::Rebuilt { segment }
            | Self::Quarantine { segment, .. }
            | Self::Patch { segment, .. }
            | Self::Verify { segment }
            | Self::Delete { segment }
            | Self::Inspect { segment } => *segment,
        }
    }

    /// Whether the request can change the replica's data or what it accepts, so that its order relative to
    /// appends matters.
    #[must_use]
    pub fn is_mutating(&self) -> bool {
        match self {
            Self::Create { .. }
            | Self::Append { .. }
            | Self::Fence { .. }
            | Self::Seal { .. }
            | Self::Rebuilt { .. }
            | Self::Quarantine { .. }
            | Self::Patch { .. }
            | Self::Delete { .. } => true,
            Self::Read { .. } | Self::SeekTime { .. } | Self::Verify { .. } | Self::Inspect { .. } => false,
        }
    }
}

/// The reply to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The replica exists durably and is empty.
    Created,
    /// Everything below `end` is durable on this replica.
    Appended {
        /// The exclusive end offset.
        end: Offset,
    },
    /// One or more complete batches, in order. The first contains the requested offset.
    Read(Vec<Batch>),
    /// The first offset appended at or after the requested time, or the replica's end if there is none.
    OffsetForTime(Offset),
    /// The fence is durable; nothing below its epoch will be appended again.
    Fenced(Extent),
    /// The seal is durable.
    Sealed(Extent),
    /// The `rebuilding` flag is durably cleared.
    Rebuilt(Extent),
    /// The replica is out of service.
    Quarantined,
    Verified(Report),
    /// The replica no longer exists.
    Deleted,
    Inspected(Extent),
    /// The request was refused or failed.
    Failed(Error),
}

/// A replica's lifecycle status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Creation is in progress and may still fail.
    Creating,
    /// The replica exists. If it is unsealed and has not been opened since startup, the extent's end is only
    /// the last checkpoint.
    Present(Extent),
    /// Reading `copy.meta` failed and will be retried.
    MetaPending,
    /// `copy.meta` is corrupt or of a newer format. The replica is left untouched and all requests fail.
    Unreadable,
    /// Deletion is in progress or has failed. Another `Delete` resumes it.
    Deleting,
}

/// The result of a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// Records in intact frames before the first damage.
    pub records: u64,
    /// Bytes of those frames.
    pub bytes: u64,
    /// The first damage, if any.
    pub damage: Option<Damage>,
}

/// Why a request failed. After [`Error::Storage`] from an append or a seal, the outcome is unknown because
/// the data may have reached the disk. All other errors leave the replica unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("no replica of this segment")]
    NoSuchSegment,
    #[error("the replica already exists")]
    Exists,
    #[error("sealed at {end}")]
    Sealed {
        /// The exclusive end offset.
        end: Offset,
    },
    /// The sender's epoch is stale.
    #[error("fenced by epoch {epoch}")]
    Fenced {
        /// The replica's current epoch.
        epoch: Epoch,
    },
    /// The batch does not start at the replica's end.
    #[error("out of sync: the replica ends at {end}")]
    OutOfSync {
        /// Where an append must start.
        end: Offset,
    },
    /// The offset is below the replica's base.
    #[error("below the replica's base offset {base}")]
    OutOfRange {
        /// First offset held.
        base: Offset,
    },
    /// The offset is at or past the replica's durable end.
    #[error("past the replica's end offset {end}")]
    EndOfData {
        /// The exclusive end offset.
        end: Offset,
    },
    /// The seal offset is not a batch boundary of this replica, or is past its durable end.
    #[error("cannot seal at that offset: the replica ends at {end}")]
    CannotSeal {
        /// Exclusive durable end.
        end: Offset,
    },
    /// The requested data is corrupt.
    #[error("damaged at position {}: {:?}", .0.position, .0.class)]
    Damaged(Damage),
    /// The replica is stopped or quarantined.
    #[error("out of service: {0:?}")]
    Quarantined(FailReason),
    /// A disk operation for this request failed.
    #[error("disk: {0}")]
    Storage(disk::Error),
    /// The store is still starting, or the replica's queue is full.
    #[error("overloaded")]
    Overloaded,
}

/// What the driver must do for the store.
#[derive(Clone, Debug)]
pub enum Action {
    /// Run a job and pass its completion to `Store::complete`.
    Disk(DiskJob),
    /// Deliver the reply to a request.
    Reply(RequestId, Reply),
    /// Startup is complete and the store accepts requests.
    Started {
        /// Number of replicas found.
        replicas: usize,
        /// Directories without a matching `copy.meta`, which are left untouched.
        foreign: Vec<String>,
    },
    /// The directory could not be read.
    StartFailed(disk::Error),
    /// Log an event for the operator.
    LogEvent(LogEvent),
}

/// State changes that should be logged for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// One state log file was corrupt or missing. It is rewritten from the other, and nothing is lost.
    StateLogDegraded,
    /// Both state log files are corrupt or missing. Unsealed replicas are fenced in case they were before, and
    /// corruption in a replica's last flush may go unnoticed.
    StateLogLost,
    /// A write to the state log failed. Failed retries are not logged.
    StateLogFailed { detail: String },
    /// Recovery dropped an invalid tail that nothing shows to have been durable.
    TornTail {
        segment: SegmentId,
        /// Where the log ends now.
        position: u64,
        /// Bytes dropped.
        bytes: u64,
    },
    /// A write failed. The replica rejects appends until the next startup or, after `ENOSPC`, the next fence.
    Stopped { segment: SegmentId, reason: FailReason, detail: String },
    /// A replica could not be opened. The next request retries.
    OpenFailed { segment: SegmentId, reason: FailReason, detail: String },
    /// A replica was taken out of service.
    Quarantined { segment: SegmentId, reason: FailReason, detail: String },
    /// A replica's `copy.meta` is corrupt, is of a newer format, or could not be read. The replica is out of
    /// service and its data is left untouched. Only a failed read is retried.
    MetaUnreadable { segment: SegmentId, detail: String },
    /// A retried `copy.meta` read succeeded, and the replica is back in service.
    MetaRecovered { segment: SegmentId },
    /// Verification found `copy.meta` corrupt or missing and rewrote it from memory. No record was affected.
    MetaRewritten { segment: SegmentId },
    /// One flipped bit in `copy.meta` was corrected. No record was affected.
    MetaCorrected { segment: SegmentId },
    /// Startup removed directories left by interrupted creations or deletions. Those replicas were either
    /// never acknowledged or already being deleted.
    LeftoversRemoved { directories: usize },
    /// Deleted records stay in the journal or a reused log until the next startup.
    ErasureFailed { detail: String },
    /// An index file was not usable and is rebuilt from the log.
    IndexRebuilt { segment: SegmentId },
}
