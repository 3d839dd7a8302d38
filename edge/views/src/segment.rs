//! Segments and the health of their replicas.

use serde::Serialize;
use utoipa::ToSchema;
use wire::response::{ReplicaInfo, SegmentInfo};

use crate::cluster::NodeNames;
use crate::lossy;

wire_enum! {
    /// `complete` (sealed) and `in_sync` (not sealed yet) are the healthy states.
    ReplicaHealth: NotChecked, Complete, InSync, Lagging, Rebuilding, Stopped, Quarantined, Damaged, Missing,
    Unreachable
}

/// Only an active segment accepts appends.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SegmentState {
    Active,
    Sealed,
}

/// Consecutive records of one range; the unit of replication.
#[derive(Debug, Serialize, ToSchema)]
pub struct Segment {
    pub range: u64,
    /// The segment's number within the range.
    pub segment: u64,
    pub state: SegmentState,
    /// Offset of the first record.
    pub start: u64,
    /// Exclusive end offset; null while the segment is active.
    #[schema(required)]
    pub end: Option<u64>,
    /// Stored size; 0 while the segment is active.
    pub bytes: u64,
    /// An active segment's primary comes first.
    pub replicas: Vec<Replica>,
    /// The copy in tiered storage, as verified at its upload. A segment that has one needs no replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<Replica>,
}

/// One node's replica of a segment.
#[derive(Debug, Serialize, ToSchema)]
pub struct Replica {
    /// The node's id. Empty for the copy in tiered storage.
    pub node: String,
    /// The node's name.
    pub name: String,
    pub health: ReplicaHealth,
    /// False also if the replica was not checked.
    pub healthy: bool,
    /// Exclusive end offset of the fsynced records; null if the replica did not report it.
    #[schema(required)]
    pub end: Option<u64>,
    /// Size of the fsynced records.
    pub bytes: u64,
    /// May be empty.
    #[schema(example = "the node is unreachable")]
    pub detail: String,
}

impl Segment {
    pub fn new(segment: &SegmentInfo, names: &NodeNames) -> Self {
        let replica = |replica: &ReplicaInfo| Replica {
            node: replica.node.to_string(),
            name: names.name_of(replica.node),
            health: replica.health.into(),
            healthy: replica.health.is_healthy(),
            end: replica.end,
            bytes: replica.bytes,
            detail: lossy(&replica.detail),
        };
        Self {
            range: segment.range,
            segment: segment.segment,
            state: if segment.end.is_some() { SegmentState::Sealed } else { SegmentState::Active },
            start: segment.start,
            end: segment.end,
            bytes: segment.bytes,
            replicas: segment.replicas.iter().map(replica).collect(),
            remote: segment.remote.as_ref().map(|remote| Replica {
                node: String::new(),
                name: "(remote)".to_owned(),
                health: remote.health.into(),
                healthy: remote.health.is_healthy(),
                end: segment.end,
                bytes: segment.bytes,
                detail: lossy(&remote.detail),
            }),
        }
    }
}
