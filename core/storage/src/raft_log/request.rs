//! The Raft log's configuration, requests, replies and errors.

use bytes::Bytes;
use types::{NodeId, RaftIndex, Term, VnodeId};

use crate::disk::{self, DiskJob};
use crate::store::RequestId;

/// Raft log configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Preallocated size of each log file. The log rolls when the next flush does not fit.
    pub file_bytes: u64,
    /// Number of log files above which idle groups are rewritten so that the oldest file can be deleted. At
    /// least 2.
    pub files_max: usize,
    /// Maximum live state rewritten per flush. At least one group is rewritten regardless of size, so the
    /// caller should keep groups small by taking snapshots (see [`GroupView::bytes`]).
    pub compact_bytes_max: usize,
    /// Seeds the salts of new log files. Must be freshly generated for each process.
    pub seed: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self { file_bytes: 16 * 1024 * 1024, files_max: 4, compact_bytes_max: 1024 * 1024, seed: 0 }
    }
}

/// A Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Position in the Raft log, starting at 1.
    pub index: RaftIndex,
    /// Term of the leader that appended it.
    pub term: Term,
    pub data: Bytes,
}

/// The Raft state that a member must preserve across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Latest term seen; never decreases.
    pub term: Term,
    /// The vote in `term`. Once cast, it cannot change within the term.
    pub voted_for: Option<NodeId>,
    /// Highest known commit index. A value below the stored one is ignored.
    pub commit: RaftIndex,
}

/// A snapshot's last included index and term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMark {
    /// The last entry it covers; 0 when there is no snapshot.
    pub index: RaftIndex,
    /// That entry's term.
    pub term: Term,
}

/// An atomic change to one group. The fields are applied in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Append {
    /// Drops the entries at and after this index, which must be above the commit index.
    pub truncate_from: Option<RaftIndex>,
    /// Contiguous entries. They may overlap uncommitted entries, in which case the log is first truncated at
    /// the overlap.
    pub entries: Vec<Entry>,
    /// Replaces the stored hard state.
    pub hard_state: Option<HardState>,
}

/// The reply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The change is durable.
    Appended,
    /// The snapshot is durable and recorded, and the entries it covers are compacted.
    SnapshotSaved,
    /// The group's snapshot.
    Snapshot {
        mark: SnapshotMark,
        /// The payload that was saved.
        data: Bytes,
    },
    /// The group's removal is durable.
    Forgotten,
    /// The request was refused or failed.
    Failed(Error),
}

/// Why a request failed. After [`Error::Storage`], the change may or may not survive a restart. All other
/// errors leave the group unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Recovery has not completed.
    #[error("the log is not open")]
    NotStarted,
    /// The change is inconsistent with the stored state, which indicates a caller bug.
    #[error("invalid change: {0}")]
    InvalidChange(&'static str),
    /// The group's data is corrupt. Only `forget` is accepted.
    #[error("the group's log is damaged")]
    Damaged,
    /// The group is not known here.
    #[error("no such group")]
    NoSuchGroup,
    /// The group has no snapshot.
    #[error("no snapshot")]
    NoSnapshot,
    /// The group has a snapshot at or past this one, or another is being saved.
    #[error("an equal or newer snapshot is stored, or another is being saved")]
    Stale,
    /// A disk operation failed. The log stops writing after a failed log write, log fsync or directory fsync.
    #[error("disk: {0}")]
    Storage(disk::Error),
}

/// What the driver must do for the log.
#[derive(Clone, Debug)]
pub enum Action {
    /// Run a job and pass its completion to [`super::RaftLog::complete`].
    Disk(DiskJob),
    /// Deliver the reply to a request.
    Reply(RequestId, Reply),
    /// The log is open and accepts requests. [`super::RaftLog::groups`] lists the recovered groups.
    Started {
        /// Unrecognised directory entries, which are left untouched.
        foreign: Vec<String>,
    },
    /// The log could not be opened. No durable state was affected.
    StartFailed(StartError),
    /// Log an event for the operator.
    LogEvent(LogEvent),
}

/// Why a log cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// A disk operation failed.
    #[error("disk: {0}")]
    Disk(#[from] disk::Error),
    /// The log has this newer format version.
    #[error("raft log version {0} is newer than this build supports")]
    NewerVersion(u8),
    /// Snapshots exist but the log files were removed, so votes and entries are lost.
    #[error("the directory contains raft snapshots but no raft log")]
    LogMissing,
    /// Two log files have the same sequence number.
    #[error("two raft log files have the sequence number {0}")]
    DuplicateSequence(u64),
}

/// State changes that should be logged for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// Recovery dropped a tail that was never acknowledged.
    TornTail {
        /// Log file.
        file: u64,
        /// Where the log ends now.
        position: u64,
    },
    /// Bytes that were once durable do not decode.
    Damage {
        /// Log file.
        file: u64,
        /// Where the damage begins.
        position: u64,
        /// Number of lost records, if known.
        records: Option<u64>,
    },
    /// A group may have lost acknowledged state. Its data is kept until it is forgotten.
    GroupDamaged { group: VnodeId, detail: String },
    /// One flipped bit at this byte position of a group's snapshot file was corrected.
    SnapshotCorrected { group: VnodeId, position: u64 },
    /// Lost records may have belonged to groups with no other record in this log, so an unlisted group may be
    /// damaged rather than new.
    UnlistedGroupsPossible,
    /// The log failed and accepts no changes until it is reopened.
    Failed { detail: String },
    /// The next file could not be preallocated. The active file grows until a retry succeeds.
    PreallocationFailed { detail: String },
    /// An obsolete file could not be removed. A log file is retried on each `write_mark`, a snapshot at the
    /// next startup.
    RemovalFailed { detail: String },
}

/// Point-in-time metrics of the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Groups, including damaged ones.
    pub groups: usize,
    /// Groups that may have lost acknowledged state.
    pub groups_damaged: usize,
    /// Bytes of entries after the snapshots, which are all in memory.
    pub entry_bytes: usize,
    /// Changes queued behind the in-flight flush.
    pub waiting: usize,
    /// Log files from the oldest retained to the active one.
    pub files: usize,
    /// 1 if the next file is preallocated and ready, otherwise 0.
    pub preallocated_files: usize,
    /// Snapshot files.
    pub snapshots: usize,
    /// A write failed, and the log accepts no changes until it is reopened.
    pub failed: bool,
}

/// Whether a group's stored state can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// All acknowledged state is present.
    Intact,
    /// Acknowledged state may be missing. The member must leave its Raft group and rejoin as a new member.
    Damaged,
}

/// A group's current state, including changes that are not yet durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupView {
    /// Whether the other fields can be trusted.
    pub status: Status,
    pub hard_state: HardState,
    /// All zero if there is no snapshot.
    pub snapshot: SnapshotMark,
    /// The last entry, or the snapshot if no entry follows it.
    pub last: SnapshotMark,
    /// Memory used by the entries after the snapshot. The caller should snapshot before this grows large.
    pub bytes: usize,
}
