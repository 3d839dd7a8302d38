//! A topic's partitions, with the numbers and offsets that Kafka clients see.

use types::NodeId;
use types::codec::Codec;

use crate::response::TopicKind;

/// One page of a topic's partitions.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct PartitionPage {
    pub kind: TopicKind,
    /// The number of partitions on all pages.
    pub total: u32,
    /// Sorted by number.
    pub partitions: Vec<PartitionInfo>,
    /// Whether another page follows.
    pub more: bool,
}

/// A partition's offsets, and its brokers as Kafka's Metadata reports them.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct PartitionInfo {
    pub partition: u32,
    /// The first retained offset.
    pub start: u64,
    /// The high watermark, exclusive. `None` if it could not be confirmed.
    pub end: Option<u64>,
    /// The last stable offset: where the oldest open transaction starts, or else `end`. `None` if it is unknown.
    pub stable_end: Option<u64>,
    /// A broker id. `None` while the partition waits for replicas that are all down.
    pub leader: Option<u32>,
    pub replicas: Vec<PartitionBroker>,
}

/// A broker that stores a partition's newest segment, or is expected to store the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct PartitionBroker {
    pub broker: u32,
    pub node: NodeId,
    pub is_in_sync: bool,
}
