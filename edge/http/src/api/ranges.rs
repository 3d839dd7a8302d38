//! A topic's ranges and their segments.

use axum::http::StatusCode;
use serde::Deserialize;
use types::Keyspace;
use types::limits::LIST_ITEMS_MAX;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::explain::Explanation;
use views::segment::Segment;
use views::topic::{Range, RangeSplit, RangesMerged};
use views::{Page, Source, wire_name};
use wire::request::Depth;
use wire::response::{RangeInfo, RangeState};
use wire::{Payload, Reason, Request};

use super::params::{Paging, TopicPath};
use super::source::{ask, node_names};
use super::{AnyCaller, ApiError, Caller, Json, Path, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(list_ranges))
        .routes(routes!(split_range))
        .routes(routes!(merge_ranges))
        .routes(routes!(explain_range))
        .routes(routes!(list_segments))
        .routes(routes!(verify_segment))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RangeFilter {
    /// Include the ranges that have been split or merged.
    #[serde(default)]
    all: bool,
}

/// List a topic's ranges
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/ranges", tag = "ranges",
    params(TopicPath, RangeFilter, Paging),
    responses((status = 200, description = "Ranges, sorted by id", body = Page<Range>)),
)]
async fn list_ranges(
    AnyCaller(mut caller): AnyCaller,
    Path(TopicPath { topic }): Path<TopicPath>,
    Query(filter): Query<RangeFilter>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Range>>, ApiError> {
    let from = paging.start(|after| after.parse::<u64>().ok()?.checked_add(1))?;
    let is_listed = |range: &RangeInfo| filter.all || range.state != RangeState::Replaced;
    let (ranges, more) = find_ranges(&mut caller, &topic, from, paging.limit()? as usize, is_listed).await?;
    let ranges = Range::gather(&mut caller, &topic, &ranges).await;
    Ok(Json(Page::new(ranges, more, |last| last.range.to_string())))
}

/// Returns the first `limit` matching ranges from `from_range` on, and whether more may follow.
async fn find_ranges(
    caller: &mut Caller,
    topic: &str,
    mut from_range: u64,
    limit: usize,
    matches: impl Fn(&RangeInfo) -> bool,
) -> Result<(Vec<RangeInfo>, bool), ApiError> {
    let mut found = Vec::new();
    loop {
        let request = Request::DescribeTopic { topic: wire_name(topic), from_range, max: LIST_ITEMS_MAX };
        let page = ask!(caller, request, Topic)?;
        from_range = page.ranges.last().map_or(u64::MAX, |last| last.range + 1);
        found.extend(page.ranges.into_iter().filter(&matches));
        if found.len() >= limit || !page.more {
            let more = page.more || found.len() > limit;
            found.truncate(limit);
            return Ok((found, more));
        }
    }
}

/// Give either `range` or `key`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SplitRange {
    /// Id of the range to split.
    range: Option<u64>,
    /// Split the range that owns this key. Repeat the request to isolate a hot key.
    key: Option<String>,
    /// Split even if the topic is pinned. A reader that stores its own offsets then rereads the moved keys.
    #[serde(default)]
    force: bool,
}

/// Split a range into two halves
///
/// Existing records are not moved.
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/ranges/split", tag = "ranges",
    params(TopicPath),
    request_body = SplitRange,
    responses((status = 200, description = "The new ranges", body = RangeSplit)),
)]
async fn split_range(
    mut caller: Caller,
    Path(TopicPath { topic }): Path<TopicPath>,
    Json(body): Json<SplitRange>,
) -> Result<Json<RangeSplit>, ApiError> {
    let range = match (body.range, body.key) {
        (Some(range), None) => range,
        (None, Some(key)) => range_of(&mut caller, &topic, &key).await?,
        _ => return Err(ApiError::invalid("give either range or key")),
    };
    let name = wire_name(&topic);
    let request = if body.force {
        Request::ForceSplitRange { topic: name, range }
    } else {
        Request::SplitRange { topic: name, range }
    };
    match caller.request(request).await? {
        Payload::Split { left, right } => Ok(Json(RangeSplit { topic, range, left, right })),
        _ => Err(ApiError::unexpected_reply()),
    }
}

async fn range_of(caller: &mut Caller, topic: &str, key: &str) -> Result<u64, ApiError> {
    let routes = ask!(caller, Request::Routes { topic: wire_name(topic) }, Routes)?;
    let layout = Keyspace::from_bits(routes.keyspace_bits).zip(routes.hash());
    let (keyspace, hash) = layout.ok_or_else(ApiError::unexpected_reply)?;
    let position = u64::from(keyspace.position(hash, key.as_bytes()).0);
    let owns = |range: &RangeInfo| {
        range.state != RangeState::Replaced && (range.key_start..range.key_end).contains(&position)
    };
    let (owners, _) = find_ranges(caller, topic, 0, 1, owns).await?;
    Ok(owners.first().ok_or(Reason::Migrating)?.range)
}

/// The ids of two adjacent ranges that could result from one split.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct MergeRanges {
    a: u64,
    b: u64,
}

/// Merge two ranges
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/ranges/merge", tag = "ranges",
    params(TopicPath),
    request_body = MergeRanges,
    responses((status = 200, description = "The new range", body = RangesMerged)),
)]
async fn merge_ranges(
    mut caller: Caller,
    Path(TopicPath { topic }): Path<TopicPath>,
    Json(MergeRanges { a, b }): Json<MergeRanges>,
) -> Result<Json<RangesMerged>, ApiError> {
    let child = ask!(caller, Request::MergeRanges { topic: wire_name(&topic), a, b }, Merged)?;
    Ok(Json(RangesMerged { topic, a, b, child }))
}

/// Explain whether a range accepts writes
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/ranges/{range}/explain", tag = "ranges",
    params(TopicPath, ("range" = u64, Path)),
    responses((status = 200, description = "The diagnosis", body = Explanation)),
)]
async fn explain_range(
    AnyCaller(mut caller): AnyCaller,
    Path((topic, range)): Path<(String, u64)>,
) -> Result<Json<Explanation>, ApiError> {
    let names = node_names(&mut caller).await?;
    let explanation = views::explain::explain_range(&mut caller, &topic, range, &names).await?;
    Ok(Json(Explanation::new(&explanation, &names)))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SegmentFilter {
    /// List only the segments of this range.
    range: Option<u64>,
    /// Do not query the replicas. Their health is then `not_checked`.
    #[serde(default)]
    metadata_only: bool,
}

/// List a topic's segments and the health of each replica
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/segments", tag = "ranges",
    params(TopicPath, SegmentFilter, Paging),
    responses((status = 200, description = "Segments, sorted by range and number", body = Page<Segment>)),
)]
async fn list_segments(
    AnyCaller(mut caller): AnyCaller,
    Path(TopicPath { topic }): Path<TopicPath>,
    Query(filter): Query<SegmentFilter>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Segment>>, ApiError> {
    let mut max = paging.limit()?;
    let mut from = paging.start(|after| {
        let (range, segment) = after.split_once('/')?;
        Some((range.parse::<u64>().ok()?, segment.parse::<u64>().ok()?.checked_add(1)?))
    })?;
    if let Some(from_range) = filter.range {
        let page =
            ask!(caller, Request::DescribeTopic { topic: wire_name(&topic), from_range, max: 1 }, Topic)?;
        let range = page.ranges.first().filter(|info| info.range == from_range).ok_or(Reason::NoSuchRange)?;
        // One segment of the next range shows that this one is complete.
        (from, max) = (from.max((from_range, 0)), max.min(range.segments.saturating_add(1)));
    }
    let depth = if filter.metadata_only { Depth::Metadata } else { Depth::Replicas };
    let page = caller.segments(&topic, from, max, depth).await?;
    let names = node_names(&mut caller).await?;
    let listed = page.segments.iter().filter(|info| filter.range.is_none_or(|range| range == info.range));
    let items: Vec<Segment> = listed.map(|info| Segment::new(info, &names)).collect();
    let more = page.more && items.len() == page.segments.len();
    Ok(Json(Page::new(items, more, |last| format!("{}/{}", last.range, last.segment))))
}

/// Verify a segment
///
/// Reads every replica in full. A damaged replica is quarantined and rebuilt if the segment has another.
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/ranges/{range}/segments/{segment}/verify", tag = "ranges",
    params(TopicPath, ("range" = u64, Path), ("segment" = u64, Path)),
    responses((status = 200, description = "The health of each replica", body = Segment)),
)]
async fn verify_segment(
    mut caller: Caller,
    Path((topic, range, segment)): Path<(String, u64, u64)>,
) -> Result<Json<Segment>, ApiError> {
    let names = node_names(&mut caller).await?;
    // A listing starts at the next segment if this one does not exist, and that one must not be read.
    one_segment(&mut caller, &topic, (range, segment), Depth::Metadata).await?;
    let verified = one_segment(&mut caller, &topic, (range, segment), Depth::Verify).await?;
    Ok(Json(Segment::new(&verified, &names)))
}

async fn one_segment(
    caller: &mut Caller,
    topic: &str,
    id: (u64, u64),
    depth: Depth,
) -> Result<wire::response::SegmentInfo, ApiError> {
    let found = caller.segments(topic, id, 1, depth).await?.segments.pop();
    found.filter(|info| (info.range, info.segment) == id).ok_or_else(|| {
        let message = format!("the topic has no segment {}/{}", id.0, id.1);
        ApiError::new(StatusCode::NOT_FOUND, "topic", "no_such_segment", message)
    })
}
