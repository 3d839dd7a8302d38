//! Responses that list and describe topics and their ranges.

use bytes::Bytes;
use types::codec::Codec;

use crate::formats::NonNull;

/// One page of topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct TopicSummaries {
    /// Sorted by name.
    pub topics: Vec<TopicSummary>,
    /// Whether another page follows.
    pub more: bool,
}

/// A topic's state and totals.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct TopicSummary {
    #[codec(with = NonNull)]
    pub name: Bytes,
    pub state: TopicState,
    /// The topic has `2^keyspace_bits` key positions.
    pub keyspace_bits: u8,
    /// Number of ranges, including split and merged ones.
    pub ranges: u32,
    /// Number of writable ranges; 0 once the topic is sealed.
    pub active_ranges: u32,
    /// Number of stored segments.
    pub segments: u32,
    /// Total size of the sealed segments.
    pub bytes: u64,
    /// Number of consumer groups with committed positions.
    pub groups: u32,
}

/// One page of topics, with all that a list shows of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct TopicMeasures {
    /// Sorted by name.
    pub topics: Vec<TopicMeasure>,
    /// Whether another page follows.
    pub more: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct TopicMeasure {
    pub summary: TopicSummary,
    /// Total size of the active segments whose primaries have answered.
    pub active_bytes: u64,
    /// `None` unless the user may describe the topic's settings.
    pub kind: Option<TopicKind>,
    /// The same, and `None` unless the cluster has a location.
    pub remote: Option<crate::tier_status::RemoteBytes>,
    /// `None` until the upgrade to 0.6 is finalized.
    pub health: Option<TopicHealth>,
}

/// Whether a topic's ranges have all their replicas, in active and sealed segments alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct TopicHealth {
    pub status: TopicHealthStatus,
    /// That of the widest partition, capped at the number of nodes that can get a replica.
    pub replication_factor: u8,
    /// Ranges that lack a replica, and are not offline.
    pub under_replicated_ranges: u32,
    /// Ranges that accept no writes or have unreadable records, because too many replicas are down or a loss is not
    /// accepted.
    pub offline_ranges: u32,
}

/// From the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum TopicHealthStatus {
    Healthy = 0,
    /// The reporting node is cut off, the vnode has no leader, or a replica's node has only just started.
    Unknown = 1,
    UnderReplicated = 2,
    Offline = 3,
}

impl TopicHealthStatus {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unknown => "unknown",
            Self::UnderReplicated => "under_replicated",
            Self::Offline => "offline",
        }
    }
}

/// A topic and one page of its ranges.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct TopicInfo {
    pub summary: TopicSummary,
    /// Sorted by range number.
    pub ranges: Vec<RangeInfo>,
    /// Whether another page follows.
    pub more: bool,
}

/// How a topic is partitioned, and what is set on it.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct TopicSetup {
    pub kind: TopicKind,
    /// The number that Kafka clients see. It never falls.
    pub partitions: u32,
    pub pin: Option<Attribution>,
    /// Present if the topic is fixed, and was created elastic.
    pub fixed_by: Option<Attribution>,
    /// The topic's own settings and their values, sorted by name.
    pub settings: Vec<(String, String)>,
    pub import: Option<ImportInfo>,
    #[codec(trailing)]
    pub extras: SetupExtras,
}

/// The end of a [`TopicSetup`], which most topics lack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct SetupExtras {
    /// `None` unless the cluster has a location.
    pub remote: Option<crate::tier_status::RemoteBytes>,
    /// Whether the topic does not split or merge by itself, because a Kafka consumer has read it without a group.
    /// See [`HELD_SPLITS`](crate::features::HELD_SPLITS).
    #[codec(trailing)]
    pub are_splits_held: bool,
}

/// The Kafka topic from which a topic is or was imported.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ImportInfo {
    pub source: String,
    pub is_finished: bool,
    pub progress: types::mirror::Progress,
    /// The answering node's clock.
    pub now: types::WallTime,
}

/// How a topic's ranges may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum TopicKind {
    /// They split and merge.
    Elastic = 0,
    /// They can only be added.
    Fixed = 1,
}

impl TopicKind {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Elastic => "elastic",
            Self::Fixed => "fixed",
        }
    }
}

/// Who made a change, and when.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Attribution {
    pub user: String,
    /// Unix milliseconds.
    pub at_ms: u64,
}

/// A range of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct RangeInfo {
    /// The range number, unique within the topic.
    pub range: u64,
    pub state: RangeState,
    /// First key position.
    pub key_start: u64,
    /// One past the last key position.
    pub key_end: u64,
    /// The ranges it replaced, by key position: none for a topic's first range, one after a split, two after
    /// a merge.
    pub parents: Vec<u64>,
    /// Number of stored segments.
    pub segments: u32,
    /// Number of stored records.
    pub records: u64,
    /// Total size of the sealed segments.
    pub bytes: u64,
}

/// Whether a topic accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum TopicState {
    /// Accepts writes.
    Active = 0,
    /// Permanently read-only.
    Sealed = 1,
    /// Read-only, and removed once no node can write to it any more.
    Deleting = 2,
}

/// A range's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum RangeState {
    /// Accepts writes.
    Active = 0,
    /// Read-only because the topic is sealed.
    Sealed = 1,
    /// Split or merged. Consumers read its children after it.
    Replaced = 2,
}

impl TopicState {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Sealed => "sealed",
            Self::Deleting => "deleting",
        }
    }
}

impl RangeState {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Sealed => "sealed",
            Self::Replaced => "replaced",
        }
    }
}
