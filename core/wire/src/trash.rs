//! The list of deleted topics that can still be undeleted.

use bytes::Bytes;
use types::TopicId;
use types::codec::Codec;

/// One page of the trash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct TrashPage {
    /// Sorted by name and id.
    pub topics: Vec<TrashedTopic>,
    /// Whether another page follows.
    pub more: bool,
    /// How long a deleted topic is kept. 0 if deletions are final.
    pub period_ms: u64,
    /// The names of the nodes that lack the space to keep the live topic of the requested name in the trash. Empty
    /// unless the user may delete that topic.
    pub full_nodes: Vec<String>,
}

/// A deleted topic.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct TrashedTopic {
    pub name: Bytes,
    pub id: TopicId,
    /// Total size of the sealed segments.
    pub bytes: u64,
    /// Unix milliseconds.
    pub deleted_at_ms: u64,
}
