//! The queries behind the views that combine several responses.

use wire::clients::{List, Query};
use wire::request::{Depth, Subject};
use wire::response::{
    ClusterStatus, Explanation, GroupProgress, KafkaGroup, NodeLoadInfo, RingPage, SegmentPage, ShareGroup,
};

/// A way to query a broker: the CLI's connection, or the caller of an HTTP request.
pub trait Source: Send {
    type Error: std::fmt::Display + Send;

    /// The cluster's status with all its nodes.
    fn cluster(&mut self) -> impl Future<Output = Result<ClusterStatus, Self::Error>> + Send;

    /// The nodes whose load is known. Empty if the broker did not answer, or is too old to measure it.
    fn node_loads(&mut self) -> impl Future<Output = Vec<NodeLoadInfo>> + Send;

    /// All vnodes, sorted by token.
    fn ring(&mut self) -> impl Future<Output = Result<RingPage, Self::Error>> + Send;

    fn explain(&mut self, subject: Subject) -> impl Future<Output = Result<Explanation, Self::Error>> + Send;

    fn clients(&mut self, query: Query) -> impl Future<Output = Result<List, Self::Error>> + Send;

    /// `None` if Kafka clients do not use the group.
    fn kafka_group(
        &mut self,
        topic: &str,
        group: &[u8],
    ) -> impl Future<Output = Result<Option<KafkaGroup>, Self::Error>> + Send;

    /// `None` if the coordinator did not answer, or is too old to measure it.
    fn group_progress(
        &mut self,
        topic: &str,
        group: &[u8],
    ) -> impl Future<Output = Option<GroupProgress>> + Send;

    /// `None` if it is no share group, or if its locks could not be read.
    fn share_group(&mut self, topic: &str, group: &[u8]) -> impl Future<Output = Option<ShareGroup>> + Send;

    /// At most `max` segments, starting at the range and segment number `from`.
    fn segments(
        &mut self,
        topic: &str,
        from: (u64, u64),
        max: u32,
        depth: Depth,
    ) -> impl Future<Output = Result<SegmentPage, Self::Error>> + Send;
}
