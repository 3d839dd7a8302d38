//! Attributes each write and fsync to the kind of file that it serves, and each written byte to a part of the write.

use storage::disk::scheduler::WriteCall;
use storage::disk::{Name, Path};
use storage::format::state_log;
use storage::segment::layout;
use types::limits::BLOCK_BYTES;

/// What a write or an fsync is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Journal,
    /// A replica's log.
    Segment,
    /// A file in the recycle directory, which is zero-filled before it becomes a replica's log.
    Preallocation,
    Index,
    /// The state log, or a replica's `copy.meta`.
    State,
    RaftLog,
    RaftSnapshot,
    /// The fsync of a directory.
    Directory,
    /// The health probe's test write.
    Probe,
    Other,
}

impl Purpose {
    /// In the order of declaration, so that a purpose is its own index.
    pub(crate) const ALL: [Self; 10] = [
        Self::Journal,
        Self::Segment,
        Self::Preallocation,
        Self::Index,
        Self::State,
        Self::RaftLog,
        Self::RaftSnapshot,
        Self::Directory,
        Self::Probe,
        Self::Other,
    ];

    pub(super) fn of_file(path: &Path) -> Self {
        let name = path.name.as_str();
        match path.dir.as_ref().map(Name::as_str) {
            None if state_log::FILES.contains(&name) => Self::State,
            None if name.ends_with(".wal") => Self::RaftLog,
            None if name.ends_with(".snap") || name.ends_with(".snap.tmp") => Self::RaftSnapshot,
            Some("journal") => Self::Journal,
            Some("recycle") => Self::Preallocation,
            Some(_) if layout::is_log(name) => Self::Segment,
            Some(_) if layout::is_index(name) => Self::Index,
            Some(_) if name == layout::META || name == layout::META_TMP => Self::State,
            None | Some(_) => Self::Other,
        }
    }

    /// The purpose's name in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Journal => "journal",
            Self::Segment => "segment",
            Self::Preallocation => "preallocation",
            Self::Index => "index",
            Self::State => "state",
            Self::RaftLog => "raft_log",
            Self::RaftSnapshot => "raft_snapshot",
            Self::Directory => "directory",
            Self::Probe => "probe",
            Self::Other => "other",
        }
    }
}

/// Written bytes, by their part in a write call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WrittenBytes {
    pub(crate) data: u64,
    /// The rewritten head of the first block, and the zeros that complete the data's last block.
    pub(crate) padding: u64,
    /// The zeros beyond the padding.
    pub(crate) zeros: u64,
}

impl WrittenBytes {
    /// Splits the first `bytes` of `call`. A short write covers less than the whole call.
    pub(super) fn of_call(call: WriteCall<'_>, bytes: u64) -> Self {
        let span = call.new_data();
        let bytes_before = |position: u64| position.saturating_sub(call.at).min(bytes);
        let data = bytes_before(span.end) - bytes_before(span.start);
        let padded = bytes_before(span.end.next_multiple_of(BLOCK_BYTES));
        Self { data, padding: padded - data, zeros: bytes - padded }
    }

    pub(super) fn total(self) -> u64 {
        self.data + self.padding + self.zeros
    }
}
