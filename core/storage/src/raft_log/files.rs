//! Tracks the log's files: the active one, the preallocated next one, and the older ones that groups still
//! need.
//!
//! Invariants:
//! - File sequences are contiguous. Files are created in order and removed oldest first, one at a time, with
//!   a directory fsync after each change.
//! - A file is zero-filled, and its directory entry is durable, before it receives its first record.
//! - The files that a group pins are determined by its durable state, not by writes in flight.

use types::VnodeId;
use types::collections::{SortedMap, SortedSet};

use crate::disk::{FileId, Step};
use crate::format::raft_log::{FileIdentity, LogPosition};

/// The file being appended to.
#[derive(Clone, Copy, Debug)]
pub(super) struct ActiveFile {
    pub(super) identity: FileIdentity,
    pub(super) file: FileId,
    /// Byte position of the next record.
    pub(super) at: u64,
}

impl ActiveFile {
    pub(super) fn position(&self) -> LogPosition {
        LogPosition { file: self.identity.sequence, at: self.at }
    }
}

/// State of the preallocated file that follows the active one.
#[derive(Clone, Copy, Debug)]
pub(super) enum NextFile {
    None,
    /// Zeroed up to `at`.
    Preallocating {
        identity: FileIdentity,
        file: FileId,
        at: u64,
    },
    Ready {
        identity: FileIdentity,
        file: FileId,
    },
    /// Preallocation failed and is retried once the active file reaches `retry_at` bytes.
    Failed {
        retry_at: u64,
    },
}

#[derive(Debug)]
pub(super) struct Files {
    /// Every log file, including the preallocated one.
    pub(super) all: SortedMap<u64, FileIdentity>,
    pub(super) current: ActiveFile,
    pub(super) next: NextFile,
    /// Consecutive preallocation failures.
    pub(super) prealloc_failures: u64,
    /// Removal of the oldest file is in progress.
    pub(super) removing: bool,
    /// The file sequence and remaining steps of a failed removal. No later file may be removed first, because
    /// that would leave a gap.
    pub(super) failed_removal: Option<(u64, Vec<Step>)>,
    pins: FilePins,
}

/// The oldest file each group needs.
#[derive(Debug, Default)]
struct FilePins {
    by_group: SortedMap<VnodeId, u64>,
    by_file: SortedMap<u64, SortedSet<VnodeId>>,
}

impl Files {
    pub(super) fn new(all: SortedMap<u64, FileIdentity>, current: ActiveFile) -> Self {
        Self {
            all,
            current,
            next: NextFile::None,
            prealloc_failures: 0,
            removing: false,
            failed_removal: None,
            pins: FilePins::default(),
        }
    }

    /// Pins the files from `oldest` onwards for `group`, replacing its previous pin. `None` releases the pin.
    pub(super) fn set_pin(&mut self, group: VnodeId, oldest: Option<u64>) {
        let pins = &mut self.pins;
        if let Some(old) = pins.by_group.remove(&group) {
            let groups = pins.by_file.get_mut(&old).expect("both maps hold the same pairs");
            groups.remove(&group);
            if groups.is_empty() {
                pins.by_file.remove(&old);
            }
        }
        if let Some(file) = oldest {
            pins.by_group.insert(group, file);
            pins.by_file.entry(file).or_default().insert(group);
        }
    }

    /// Pins the files from `oldest` onwards for `group`, in addition to those it already pins.
    pub(super) fn extend_pin(&mut self, group: VnodeId, oldest: Option<u64>) {
        let pinned = self.pins.by_group.get(&group).copied();
        if let Some(oldest) = oldest.filter(|oldest| pinned.is_none_or(|pinned| *oldest < pinned)) {
            self.set_pin(group, Some(oldest));
        }
    }

    /// Sequence of the oldest file.
    pub(super) fn oldest(&self) -> u64 {
        self.all.keys().next().copied().unwrap_or(self.current.identity.sequence)
    }

    /// Number of files from the oldest to the active one, inclusive.
    pub(super) fn used(&self) -> usize {
        self.all.range(..=self.current.identity.sequence).count()
    }

    /// The oldest file, if it is neither pinned nor active.
    pub(super) fn removable(&self) -> Option<FileIdentity> {
        let (oldest, identity) = self.all.iter().next()?;
        let oldest_needed = self.pins.by_file.keys().next().copied().unwrap_or(u64::MAX);
        (*oldest < oldest_needed && *oldest < self.current.identity.sequence).then_some(*identity)
    }

    pub(super) fn groups_pinning_oldest(&self) -> impl Iterator<Item = VnodeId> {
        let oldest = self.oldest();
        self.pins.by_file.range(..=oldest).flat_map(|(_, groups)| groups.iter().copied())
    }

    pub(super) fn next_identity(&self, seed: u64) -> FileIdentity {
        let sequence = self.current.identity.sequence + 1;
        FileIdentity { sequence, salt: salt(seed, sequence) }
    }
}

/// Derives a per-file salt from the seed with the SplitMix64 finalizer.
pub(super) fn salt(seed: u64, sequence: u64) -> u32 {
    let mut mixed = seed.wrapping_add(sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    u32::try_from(mixed >> 32).expect("the upper half fits")
}
