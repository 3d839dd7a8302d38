//! Diagnostic API: segment and replica listings, and `explain`.

use std::time::Duration;

use types::NodeId;
use wire::request::{Depth, Subject};
use wire::response::{Explanation, SegmentInfo, SegmentPage};
use wire::{Payload, Request};

use super::Client;
use super::admin::{PAGE_SIZE, pagination_stalled, text};
use super::client::string;
use crate::Error;
use crate::link::unexpected_payload;

/// Extra request time for the broker to query every replica on a page.
const REPLICA_QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Extra request time for the broker to read and verify those replicas.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(300);

impl Client {
    /// Returns one page of a topic's segments, sorted by range and segment id. The start is inclusive; a
    /// `max` of 0 uses the broker's default. With [`Depth::Verify`], a page holds only a few segments,
    /// because each is read in full.
    pub async fn list_segments(
        &self,
        topic: &str,
        (from_range, from_segment): (u64, u64),
        max: u32,
        depth: Depth,
    ) -> Result<SegmentPage, Error> {
        let extra_timeout = match depth {
            Depth::Metadata => Duration::ZERO,
            Depth::Replicas | Depth::Bounds => REPLICA_QUERY_TIMEOUT,
            Depth::Verify => VERIFY_TIMEOUT,
        };
        let request = Request::ListSegments { topic: text(topic), from_range, from_segment, max, depth };
        let Payload::Segments(page) = self.call_with_extra_timeout(request, extra_timeout).await? else {
            return Err(unexpected_payload());
        };
        Ok(page)
    }

    /// Returns all segments of a topic, sorted by range and segment id.
    pub async fn segments(&self, topic: &str, depth: Depth) -> Result<Vec<SegmentInfo>, Error> {
        let mut all: Vec<SegmentInfo> = Vec::new();
        let mut from = (0, 0);
        loop {
            let page = self.list_segments(topic, from, PAGE_SIZE, depth).await?;
            let more = page.more;
            all.extend(page.segments);
            if !more {
                return Ok(all);
            }
            let last = all.last().ok_or_else(pagination_stalled)?;
            let next = (last.range, last.segment.checked_add(1).ok_or_else(pagination_stalled)?);
            if next <= from {
                return Err(pagination_stalled());
            }
            from = next;
        }
    }

    /// Diagnoses whether a range accepts writes, and if not, why.
    pub async fn explain_range(&self, topic: &str, range: u64) -> Result<Explanation, Error> {
        self.explain(Subject::Range { topic: text(topic), range }).await
    }

    /// Diagnoses a node's health.
    pub async fn explain_node(&self, node: NodeId) -> Result<Explanation, Error> {
        self.explain(Subject::Node { node }).await
    }

    /// Diagnoses whether a consumer group is making progress, as seen by the connected broker.
    pub async fn explain_group(&self, topic: &str, group: &[u8]) -> Result<Explanation, Error> {
        self.explain(Subject::Group { topic: text(topic), group: string(group) }).await
    }

    /// Reports whether the cluster is balanced, what is moving, and what cannot be improved.
    pub async fn explain_balance(&self) -> Result<Explanation, Error> {
        self.explain(Subject::Balance).await
    }

    /// Diagnoses a range, a node, a consumer group or the cluster's balance.
    pub async fn explain(&self, subject: Subject) -> Result<Explanation, Error> {
        let payload = self.call_with_extra_timeout(Request::Explain(subject), REPLICA_QUERY_TIMEOUT).await?;
        let Payload::Explanation(explanation) = payload else { return Err(unexpected_payload()) };
        Ok(*explanation)
    }
}
