//! Known bugs that can be reintroduced to prove that the simulator detects them.
//!
//! Mutants can be enabled only with the `mutants` feature, which broker builds never use.

/// A deliberately injected storage bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// An append is acknowledged after its write, without an fsync.
    SkipSync,
    /// Directories are not fsynced after replacing `copy.meta` or creating a directory.
    SkipDirSync,
    /// An index entry is trusted without checking the frame it points to.
    TrustIndex,
    /// Recovery truncates the log at the first undecodable frame, regardless of what follows.
    TruncateCorruption,
    /// A restarted replica forgets its fence epoch.
    ForgetFence,
    /// A replica accepts appends with an epoch below its fence epoch.
    AppendPastFence,
    /// A recycled file's old frames decode as frames of the new replica.
    KeepNonce,
    /// A torn tail is dropped without being erased.
    KeepTornTail,
    /// Startup trusts directory entries that may exist only in the page cache (found by seed 0 of the first
    /// run).
    AdoptUnsyncedNames,
    /// Recovery ends a corrupt log at its first corrupt frame.
    StopAtDamage,
    /// A file counts as removed even though renaming it for recycling failed (seed 7060).
    ForgetFailedRename,
    /// Recycled files found at startup are reused, although a crash may have left one under two names (seed
    /// 4417).
    ReuseFoundFiles,
    /// A timestamp lookup returns the log end when an index entry points past every frame (seed 6146).
    TrustTimeIndex,
    /// Startup skips journal replay.
    SkipReplay,
    /// A journal file is reused while replicas still depend on its contents.
    ReuseJournalEarly,
    /// Corrupt bytes before journaled frames are mistaken for a torn tail (seed 2022117).
    IgnoreJournalWatermark,
}

impl Mutant {
    pub const ALL: [Self; 16] = [
        Self::SkipSync,
        Self::SkipDirSync,
        Self::TrustIndex,
        Self::TruncateCorruption,
        Self::ForgetFence,
        Self::AppendPastFence,
        Self::KeepNonce,
        Self::KeepTornTail,
        Self::AdoptUnsyncedNames,
        Self::StopAtDamage,
        Self::ForgetFailedRename,
        Self::ReuseFoundFiles,
        Self::TrustTimeIndex,
        Self::SkipReplay,
        Self::ReuseJournalEarly,
        Self::IgnoreJournalWatermark,
    ];
}
