//! Diagnostic responses: segment and replica listings, and `explain` results.

use bytes::Bytes;
use types::NodeId;
use types::codec::Codec;

/// One page of a topic's segments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct SegmentPage {
    /// Sorted by range and segment number.
    pub segments: Vec<SegmentInfo>,
    /// Whether another page follows.
    pub more: bool,
}

/// A segment and the status of its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct SegmentInfo {
    /// The range number.
    pub range: u64,
    /// The segment number within the range.
    pub segment: u64,
    /// Offset of its first record.
    pub start: u64,
    /// Exclusive end offset; `None` while the segment is active.
    pub end: Option<u64>,
    /// Stored size of the records; 0 while the segment is active.
    pub bytes: u64,
    /// For an active segment, the primary comes first.
    pub replicas: Vec<ReplicaInfo>,
    pub remote: Option<RemoteInfo>,
}

/// One replica of a segment.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ReplicaInfo {
    pub node: NodeId,
    pub health: ReplicaHealth,
    /// Exclusive end offset of the durable records, as reported by the replica.
    pub end: Option<u64>,
    /// Size of the durable records.
    pub bytes: u64,
    /// Human-readable detail; may be empty.
    pub detail: Bytes,
}

/// A segment's copy in tiered storage, as it was verified after its upload.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct RemoteInfo {
    pub health: ReplicaHealth,
    /// Names the object.
    pub detail: Bytes,
}

/// The health of a segment replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub enum ReplicaHealth {
    /// The replica's node was not queried.
    NotChecked = 0,
    /// Sealed at the segment's end, with all records.
    Complete = 1,
    /// Has all records, but is not sealed yet.
    InSync = 2,
    /// Is missing records at the end.
    Lagging = 3,
    /// Is being rebuilt and cannot serve requests yet.
    Rebuilding = 4,
    /// A write failed. The replica rejects appends but is still readable.
    Stopped = 5,
    /// Permanently out of service.
    Quarantined = 6,
    /// Contains corrupt data.
    Damaged = 7,
    /// The node has no such replica.
    Missing = 8,
    /// The node is unreachable or did not respond.
    Unreachable = 9,
}

/// The diagnosis of a range, node or consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Explanation {
    /// The node whose in-memory state the diagnosis is based on.
    pub reported_by: NodeId,
    pub verdict: Verdict,
    /// A stable, machine-readable cause code.
    pub cause: Bytes,
    /// A human-readable description of the cause.
    pub text: Bytes,
    /// How long the condition has lasted, in milliseconds, if known.
    pub since_ms: Option<u64>,
    /// What will happen automatically, or what an operator can do.
    pub next: Bytes,
    /// Supporting details as name-value pairs, in display order.
    pub facts: Vec<(Bytes, Bytes)>,
    /// The segment involved, if any.
    pub segment: Option<SegmentInfo>,
}

/// The severity of a diagnosis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub enum Verdict {
    /// Making progress, or idle and able to.
    Progressing = 0,
    /// Waiting for a condition that resolves without intervention.
    Waiting = 1,
    /// Blocked until something external changes.
    Stalled = 2,
}

impl ReplicaHealth {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NotChecked => "not_checked",
            Self::Complete => "complete",
            Self::InSync => "in_sync",
            Self::Lagging => "lagging",
            Self::Rebuilding => "rebuilding",
            Self::Stopped => "stopped",
            Self::Quarantined => "quarantined",
            Self::Damaged => "damaged",
            Self::Missing => "missing",
            Self::Unreachable => "unreachable",
        }
    }

    /// Whether the replica can serve every record it should have.
    #[must_use]
    pub fn is_healthy(self) -> bool {
        matches!(self, Self::Complete | Self::InSync)
    }
}

impl Verdict {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Progressing => "progressing",
            Self::Waiting => "waiting",
            Self::Stalled => "stalled",
        }
    }
}
