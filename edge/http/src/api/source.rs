//! Typed queries on behalf of a [`Caller`], for the handlers and for the view types.

use types::limits::LIST_ITEMS_MAX;
use views::cluster::NodeNames;
use views::{Source, wire_name};
use wire::Request;
use wire::request::{Depth, Subject};
use wire::response::{
    ClusterStatus, Explanation, GroupProgress, KafkaGroup, NodeLoadInfo, RingPage, SegmentPage, ShareGroup,
};

use super::{ApiError, Caller};

/// Sends a wire request and unwraps the named variant of its payload. Evaluates to `Result<_, ApiError>`.
macro_rules! ask {
    ($caller:expr, $request:expr, $variant:ident) => {
        match $caller.request($request).await {
            Ok(wire::Payload::$variant(payload)) => Ok(payload),
            Ok(_) => Err(ApiError::unexpected_reply()),
            Err(error) => Err(error),
        }
    };
}
pub(super) use ask;

pub(super) async fn node_names(caller: &mut Caller) -> Result<NodeNames, ApiError> {
    Ok(NodeNames::new(ask!(caller, Request::NodeNames, NodeNames)?))
}

impl Source for Caller {
    type Error = ApiError;

    async fn cluster(&mut self) -> Result<ClusterStatus, ApiError> {
        let max = LIST_ITEMS_MAX;
        let mut status = ask!(self, Request::ClusterStatus { after: None, max }, ClusterStatus)?;
        while status.more {
            let after = status.nodes.last().map(|node| node.node);
            let page = ask!(self, Request::ClusterStatus { after, max }, ClusterStatus)?;
            status.more = page.more;
            status.nodes.extend(page.nodes);
        }
        Ok(*status)
    }

    async fn node_loads(&mut self) -> Vec<NodeLoadInfo> {
        ask!(self, Request::NodeLoads, NodeLoads).unwrap_or_default()
    }

    async fn ring(&mut self) -> Result<RingPage, ApiError> {
        let max = LIST_ITEMS_MAX;
        let mut ring = ask!(self, Request::DescribeRing { from_token: 0, max }, Ring)?;
        while ring.more {
            let from_token = ring.vnodes.last().map_or(0, |last| last.token.saturating_add(1));
            let page = ask!(self, Request::DescribeRing { from_token, max }, Ring)?;
            ring.more = page.more;
            ring.vnodes.extend(page.vnodes);
        }
        Ok(ring)
    }

    async fn explain(&mut self, subject: Subject) -> Result<Explanation, ApiError> {
        Ok(*ask!(self, Request::Explain(subject), Explanation)?)
    }

    async fn clients(&mut self, query: wire::clients::Query) -> Result<wire::clients::List, ApiError> {
        Ok(*ask!(self, Request::ListClients(Box::new(query)), Clients)?)
    }

    async fn kafka_group(&mut self, topic: &str, group: &[u8]) -> Result<Option<KafkaGroup>, ApiError> {
        let request = Request::DescribeKafkaGroup { topic: wire_name(topic), group: wire_name(group) };
        Ok(ask!(self, request, KafkaGroup)?.map(|group| *group))
    }

    async fn group_progress(&mut self, topic: &str, group: &[u8]) -> Option<GroupProgress> {
        let request = Request::GroupProgress { topic: wire_name(topic), group: wire_name(group) };
        ask!(self, request, GroupProgress).ok().map(|progress| *progress)
    }

    async fn share_group(&mut self, topic: &str, group: &[u8]) -> Option<ShareGroup> {
        let request = Request::DescribeShareGroup { topic: wire_name(topic), group: wire_name(group) };
        ask!(self, request, ShareGroup).ok().flatten().map(|group| *group)
    }

    async fn segments(
        &mut self,
        topic: &str,
        (from_range, from_segment): (u64, u64),
        max: u32,
        depth: Depth,
    ) -> Result<SegmentPage, ApiError> {
        let request = Request::ListSegments { topic: wire_name(topic), from_range, from_segment, max, depth };
        ask!(self, request, Segments)
    }
}
