//! The state of tiered storage, as the operation `tier_status` reports it.

use types::codec::Codec;

/// Without a location, only the fields up to `backup_interval_ms` are filled in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Status {
    pub location: Option<String>,
    pub state: TierState,
    /// The round that is running or comes next.
    pub next_round: u64,
    pub backup_interval_ms: u64,
    pub last_backup: Option<Backup>,
    /// Why the latest round failed, if it did.
    pub backup_error: Option<String>,
    /// The previous owners' last manifests.
    pub pinned: Vec<u64>,
    /// The last manifests of fenced clusters. A fenced cluster lists only its own.
    pub protected: Vec<u64>,
    /// Whether the operator has accepted that the store denies deletions.
    pub without_delete: bool,
    pub sweep_age_ms: Option<u64>,
    pub sweep_error: Option<String>,
    /// Objects that a kept manifest reaches, and that the last sweep did not find.
    pub missing_objects: u64,
    /// How long the location holds deleted records at most, unless something prevents their deletion.
    pub erasure_ms: u64,
    /// How much longer the sweep spares the uploads that are named with a future round, as those of a restore are.
    pub spared_ms: u64,
    /// The objects with records of several segments that the backups could not rewrite in time.
    pub overdue_packs: u64,
    /// No backup expires until the nodes agree on the time.
    pub is_clock_in_doubt: bool,
    /// By name. `None` if the node did not answer.
    pub nodes: Vec<(String, Option<NodeStatus>)>,
    /// The vnodes that no answering node leads, and that the totals therefore lack.
    pub uncounted_vnodes: u32,
}

/// What the cluster may do in its location.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub enum TierState {
    #[default]
    Off = 0,
    /// The only state in which it does more than read.
    Owner = 1,
    Fenced = 2,
    TakingOver = 3,
    Disabling = 4,
}

impl TierState {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Owner => "owner",
            Self::Fenced => "fenced",
            Self::TakingOver => "taking_over",
            Self::Disabling => "disabling",
        }
    }
}

/// A manifest that the cluster has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct Backup {
    pub round: u64,
    /// Since its round began.
    pub age_ms: u64,
    /// The backup age of the topic that is furthest behind.
    pub oldest_topic_age_ms: u64,
    /// The topics and vnodes whose recent records it lacks.
    pub behind: u32,
    /// The manifests that it keeps, itself included.
    pub kept: u32,
}

/// One node's use of the location. Its totals are those of the vnodes that it leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct NodeStatus {
    pub led_vnodes: u32,
    /// Sealed segments, however many replicas they have. One that is in both tiers counts in both.
    pub local_bytes: u64,
    pub remote_bytes: u64,
    /// The uploads that are due.
    pub backlog_bytes: u64,
    /// The live topics whose new records are not backed up.
    pub untiered_topics: u64,
    /// The ranges with a shared upload that could not be rewritten without its deleted segments.
    pub unerased_ranges: u64,
    pub trash_topics: u64,
    pub trash_bytes: u64,
    pub error: Option<String>,
    /// When the log volume is full at its recent growth.
    pub full_in_ms: Option<u64>,
    /// This and the following count since startup.
    pub puts: u64,
    pub gets: u64,
    pub lists: u64,
    pub deletes: u64,
    pub failed: u64,
    /// How often a read or the scrub found an object missing or corrupt.
    pub damaged: u64,
}

/// How much of a topic is in the location.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct RemoteBytes {
    pub uploaded: u64,
    /// The part that has no replicas.
    pub evicted: u64,
    /// The last backup has all records that are older. `None` if the topic has no backups.
    pub backup_age_ms: Option<u64>,
}
