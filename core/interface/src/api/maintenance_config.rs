//! Settings and log events for background maintenance: retention, orphan GC, scrubbing, auto split and lag
//! metrics.

use std::time::Duration;

pub use placement::plan::Reason as MoveReason;
use types::{NodeId, Offset, RangeId, SegmentId, limits};

/// How a node enforces retention. The limits are settings of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionConfig {
    /// Time between sweeps.
    pub interval: Duration,
    /// Number of reader skips remembered to avoid double counting, for groups and for other readers each. At
    /// least 1.
    pub skips_max: usize,
    /// Minimum time between log messages about one reader's skips.
    pub skip_log_interval: Duration,
}

/// Limits on the log compaction of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactionConfig {
    /// Time between searches for work.
    pub interval: Duration,
    /// Passes that run at once. At least 1.
    pub passes_max: usize,
    /// Size of each pass's key map. More keys take more passes.
    pub map_bytes_max: usize,
    /// From this many aborted transactions on, passes remove them from a topic, whether it is compacted or not.
    pub aborts_max: usize,
    /// Limit on the rate at which all passes together decode records. At least 1.
    pub bytes_per_second: u64,
}

impl Default for CompactionConfig {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(5),
            aborts_max: types::limits::ABORTS_PER_TOPIC_MAX / 2,
            passes_max: 1,
            map_bytes_max: 128 * 1024 * 1024,
            bytes_per_second: 64 * 1024 * 1024,
        }
    }
}

/// Timing and safety limits for deleting orphaned replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrphanSweepConfig {
    /// Time between passes.
    pub interval: Duration,
    /// How long this process must have seen a replica as an orphan before deleting it.
    pub min_age: Duration,
    /// Consecutive passes that must find a replica orphaned before it is deleted. At least 1.
    pub passes_min: u32,
    /// Maximum number of deletions per pass. At least 1.
    pub removals_max: usize,
    /// Maximum number of orphans tracked, oldest first. At least 1.
    pub tracked_max: usize,
}

/// Settings for the background verification of sealed replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubConfig {
    /// Time between passes. With `None`, a replica is verified only on demand, such as after a failed read.
    pub interval: Option<Duration>,
    /// At least 1.
    pub replicas_per_pass: usize,
    /// Average read rate limit. At least 1.
    pub bytes_per_second: u64,
}

/// Thresholds for splitting and merging ranges automatically.
///
/// Two sibling ranges are merged when together they stay below a quarter of the split thresholds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AutoSplitConfig {
    pub enabled: bool,
    /// Time between load reports from primaries.
    pub report_interval: Duration,
    /// Time between evaluations of the reported load.
    pub interval: Duration,
    /// Record rate above which a range is split. At least 1.
    pub records_per_second: u64,
    /// Byte rate above which a range is split.
    pub bytes_per_second: u64,
    /// Size above which a range is split. At least 1.
    pub stored_bytes: u64,
    /// How long a threshold must be exceeded before a split.
    pub split_after: Duration,
    /// How long two ranges must be quiet before a merge. Manually split ranges are never merged
    /// automatically.
    pub merge_after: Duration,
    /// Auto split stops at this many active ranges in a topic.
    pub ranges_per_topic: usize,
    /// Auto split stops at this many active ranges in the cluster.
    pub ranges_in_cluster: usize,
}

/// Settings for consumer lag metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LagConfig {
    /// Time between measurements.
    pub interval: Duration,
    /// Number of most-lagging groups reported by name. The rest are aggregated.
    pub groups_max: usize,
    /// How long a range may have unread records and no commit before its group is stalled.
    pub stall_after: Duration,
}

/// Why a range that exceeds a threshold is not split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SplitLimit {
    /// Most of the load is on one key or on adjacent keys, which a split would not separate.
    OneKey,
    /// The range covers a single hash slot.
    SingleSlot,
    /// The topic has reached `ranges_per_topic`.
    Topic,
    /// The cluster has reached `ranges_in_cluster`.
    Cluster,
    /// The topic keeps so many ranges that the remaining ones are reserved for manual splits.
    History,
    /// An operator has pinned the topic.
    Pinned,
    /// A Kafka consumer has read the topic without a group.
    UngroupedReader,
    /// It is not known yet whether all of the topic's Kafka consumers are members of groups.
    UnverifiedReader,
    /// The topic has fixed partitions.
    Fixed,
}

impl SplitLimit {
    pub const ALL: [Self; 9] = [
        Self::OneKey,
        Self::SingleSlot,
        Self::Topic,
        Self::Cluster,
        Self::History,
        Self::Pinned,
        Self::UngroupedReader,
        Self::UnverifiedReader,
        Self::Fixed,
    ];

    /// A stable identifier for scripts and metric labels.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::OneKey => "one_key",
            Self::SingleSlot => "single_slot",
            Self::Topic => "topic_full",
            Self::Cluster => "cluster_full",
            Self::History => "topic_history",
            Self::Pinned => "pinned",
            Self::UngroupedReader => "ungrouped_reader",
            Self::UnverifiedReader => "unverified_reader",
            Self::Fixed => "fixed",
        }
    }
}

/// Why the deletion of an expired segment failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryRefusal {
    /// The topic is migrating to another vnode, or its vnode has no leader.
    Migrating,
    /// Anything else.
    Other,
}

/// The result of scrubbing one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScrubResult {
    /// The replica is intact.
    Verified,
    /// The replica was corrupt earlier and is now intact.
    Repaired,
    /// The replica is corrupt, and the segment has other replicas.
    Damaged,
    /// The segment's only replica is corrupt. It is kept.
    Unrepairable,
    /// The replica could not be checked this time.
    Skipped,
}

/// Where a reader that skipped records started from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipOrigin {
    /// A saved position. The consumer fell behind and missed records.
    Cursor,
    /// The start of the topic. The consumer simply begins at the oldest retained record.
    Start,
}

/// A maintenance event that the driver logs for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// Retention deleted a sealed segment.
    SegmentExpired {
        topic: String,
        segment: SegmentId,
        /// Total size of the stored frames.
        bytes: u64,
        /// Replicas on unreachable nodes, which delete them when they return.
        unreachable_replicas: usize,
    },
    /// Deleting an expired segment failed. The next sweep retries it.
    ExpiryRefused { segment: SegmentId, reason: ExpiryRefusal, detail: String },
    /// The sweep was skipped because its read barrier failed.
    RetentionSkipped,
    /// A sweep over all locally led vnodes finished.
    RetentionSwept { elapsed: Duration },
    /// A topic is bound to an undefined policy, so only the fallback age limit applies.
    PolicyUnresolved {
        topic: String,
        policy: String,
        /// Whether this is the first consecutive sweep to find the problem.
        first: bool,
    },
    /// A compaction pass is complete.
    Compacted { topic: String, range: RangeId, freed_bytes: u64 },
    /// A compaction pass was incomplete. It is repeated after a backoff.
    CompactionStalled { topic: String, range: RangeId, detail: String },
    /// A sealed replica was scrubbed.
    Scrubbed { segment: SegmentId, result: ScrubResult },
    /// A sealed replica is corrupt or does not match the metadata. Logged once per finding.
    ReplicaDamaged {
        segment: SegmentId,
        detail: String,
        /// The segment has no other replica.
        only_replica: bool,
    },
    /// The orphan sweep could not confirm its candidates and deleted nothing.
    OrphanSweepSkipped { detail: &'static str },
    /// An orphaned replica was deleted.
    OrphanRemoved { segment: SegmentId },
    /// A range was split automatically because of its load or size.
    RangeSplit {
        topic: String,
        range: RangeId,
        /// The last reported rate, if still known.
        records_per_second: Option<u64>,
    },
    /// Two small, quiet ranges were merged automatically.
    RangesMerged { topic: String, ranges: [RangeId; 2] },
    /// The cluster has changed a range's automatic assignment. The preferred leader is the first of `replicas`.
    RangeMoved {
        range: RangeId,
        reason: MoveReason,
        old_replicas: Vec<NodeId>,
        replicas: Vec<NodeId>,
        leader: NodeId,
    },
    /// A range exceeds a threshold but cannot be split. Logged when the condition starts.
    RangeLimited { topic: String, range: RangeId, limit: SplitLimit },
    /// The metadata refused an automatic split or merge. The range will be evaluated again.
    AutoSplitRefused {
        /// For a merge, the lower of the two ranges.
        range: RangeId,
        detail: String,
    },
    /// A reader skipped records that are no longer stored.
    Skipped {
        topic: String,
        /// The reader's consumer group, if any.
        group: Option<String>,
        /// The user of a Kafka client that skipped lost records.
        user: Option<String>,
        range: RangeId,
        /// The offset at which the reader continues.
        to: Offset,
        /// Number of skipped offsets not counted before.
        offsets: u64,
        /// How many of them were lost to corruption. The rest expired.
        lost: u64,
        /// Whether the reader also passed a gap of unknown size, which neither count includes.
        lost_unknown: bool,
        origin: SkipOrigin,
        /// False if the reader covers only part of the range, which makes `offsets` an upper bound.
        exact: bool,
        /// Messages suppressed for this reader since the last one. `None` if this event should be counted but
        /// not logged.
        suppressed: Option<u64>,
    },
}

impl Default for RetentionConfig {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(60),
            skips_max: 10_000,
            skip_log_interval: Duration::from_secs(600),
        }
    }
}

impl Default for LagConfig {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(15),
            groups_max: limits::LAG_GROUPS_NAMED_DEFAULT,
            stall_after: Duration::from_secs(25),
        }
    }
}

impl Default for AutoSplitConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            report_interval: Duration::from_secs(5),
            interval: Duration::from_secs(10),
            records_per_second: 50_000,
            bytes_per_second: 32 * 1024 * 1024,
            stored_bytes: 64 * 1024 * 1024 * 1024,
            split_after: Duration::from_secs(60),
            merge_after: Duration::from_secs(900),
            ranges_per_topic: 64,
            ranges_in_cluster: 10_000,
        }
    }
}

impl Default for OrphanSweepConfig {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(300),
            min_age: Duration::from_secs(600),
            passes_min: 2,
            removals_max: 50,
            tracked_max: 10_000,
        }
    }
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self {
            interval: Some(Duration::from_secs(60)),
            replicas_per_pass: 1,
            bytes_per_second: 32 * 1024 * 1024,
        }
    }
}
