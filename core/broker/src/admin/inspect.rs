//! Read-only requests that list and describe topics, ranges and consumer groups.
//!
//! Results include only what the session may access, and are paginated to bound the response size.

use std::collections::BTreeMap;

use bytes::Bytes;
use metadata::vnode::{self, Sealed, SegmentState, Topic, Vnode};
use types::{GroupName, Offset, RangeId, RangeSeq, TopicId, TopicName};
use wire::response::{
    GroupNames, RangeInfo, RangeState, TopicInfo, TopicState, TopicSummaries, TopicSummary,
};
use wire::{Payload, Reason, Str};

use super::{Deps, Outcome, count, group_key, page, ready, resolve_topic, text};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::groups::GroupKey;
use crate::read::Reader;
use crate::write::Writer;

/// A range with all its segments.
#[derive(Clone, Debug)]
pub struct RangeOutline {
    pub info: RangeInfo,
    /// Each segment's first offset, in order, and its totals unless it is active.
    pub segments: Vec<(Offset, Option<Sealed>)>,
}

/// All ranges of a topic, in order, or `None` if there is no such topic. The caller checks access.
/// Fails with `Unavailable` if this node has not loaded the topic's vnode.
pub(crate) fn topic_outline(
    ctx: &Context,
    writer: &Writer,
    reader: &Reader,
    name: &str,
) -> Result<Option<Vec<RangeOutline>>, Reason> {
    let Ok(name) = TopicName::new(name.as_bytes()) else { return Ok(None) };
    if !ctx.rt.is_serving() || !ctx.meta.is_name_loaded(&name) {
        return Err(Reason::Unavailable);
    }
    let Some((topic, _)) = ctx.meta.topic_by_name(&name) else { return Ok(None) };
    let vnode = ctx.meta.state_for(topic);
    let ranges = vnode.ranges_of(topic).map(|(id, range)| {
        let segments = vnode.segments_of(id).map(|(_, segment)| match segment.state {
            SegmentState::Active => (segment.start, None),
            SegmentState::Sealed(sealed) => (segment.start, Some(sealed)),
        });
        RangeOutline { info: range_info(ctx, writer, reader, id, range), segments: segments.collect() }
    });
    Ok(Some(ranges.collect()))
}

pub(super) fn list_topics(ctx: &Context, session: &Session, prefix: &Str, after: &Str, max: u32) -> Outcome {
    let first = page::start(prefix).max(page::start(after));
    let [prefix, after] = [prefix, after].map(|name| name.as_deref().unwrap_or_default());
    // The lowest names so far. One extra entry shows whether another page follows.
    let mut lowest = BTreeMap::new();
    for vnode_topics in ctx.meta.topics_from(first) {
        for (vnode, id, topic) in vnode_topics {
            let name = topic.name.as_str().as_bytes();
            if !name.starts_with(prefix) {
                break;
            }
            if name > after && auth::can_access_topic(ctx, session, name) {
                lowest.insert((name, id), (vnode, id, topic));
            }
            if lowest.len() > page::size(max) + 1
                && lowest.pop_last().is_some_and(|(last, _)| last == (name, id))
            {
                break;
            }
        }
    }
    let (topics, more) =
        page::take(lowest.into_values().map(|(vnode, id, topic)| summary(vnode, id, topic)), max);
    ready(Payload::Topics(TopicSummaries { topics, more }))
}

pub(super) fn describe_topic(
    deps: &mut Deps<'_>,
    session: &Session,
    topic: &Str,
    from_range: u64,
    max: u32,
) -> Outcome {
    let topic = accessible_topic(deps.ctx, session, topic)?;
    let vnode = deps.ctx.meta.state_for(topic);
    let entry = vnode.topic(topic).ok_or(Reason::NoSuchTopic)?;
    let ranges = vnode.ranges_of(topic).filter(|(id, _)| id.seq >= RangeSeq(from_range));
    let ranges = ranges.map(|(id, range)| range_info(deps.ctx, deps.writer, deps.reader, id, range));
    let (ranges, more) = page::take(ranges, max);
    ready(Payload::Topic(TopicInfo { summary: summary(vnode, topic, entry), ranges, more }))
}

fn range_info(
    ctx: &Context,
    writer: &Writer,
    reader: &Reader,
    id: RangeId,
    range: &vnode::Range,
) -> RangeInfo {
    let vnode = ctx.meta.state_for(id.topic);
    let first = vnode.segments_of(id).next().map(|(_, segment)| segment.start);
    let segments = vnode.segments_of(id);
    let (count, bytes) = segments.fold((0_u32, 0), |(count, bytes), (_, segment)| {
        (count.saturating_add(1), bytes + segment.sealed_bytes())
    });
    RangeInfo {
        range: id.seq.0,
        state: match range.state {
            vnode::RangeState::Active => RangeState::Active,
            vnode::RangeState::Sealed => RangeState::Sealed,
            vnode::RangeState::Replaced => RangeState::Replaced,
        },
        key_start: range.span.start(),
        key_end: range.span.end(),
        parents: range.parents.iter().map(|seq| seq.0).collect(),
        segments: count,
        records: first.map_or(0, |first| reader.readable_end(ctx, writer, id).max(first).since(first)),
        bytes,
    }
}

/// Lists the consumer groups that have committed positions.
pub(super) fn list_groups(
    ctx: &mut Context,
    session: &Session,
    topic: &Str,
    after: &Str,
    max: u32,
) -> Outcome {
    let topic = accessible_topic(ctx, session, topic)?;
    let names = ctx.meta.state_for(topic).groups_of(topic).map(GroupName::as_bytes);
    let names =
        names.filter(|name| Some(*name) > after.as_deref() && auth::can_describe_group(ctx, session, name));
    let (names, more) = page::take(names.map(Bytes::copy_from_slice), max);
    ready(Payload::Groups(GroupNames { names, more }))
}

/// Resolves a consumer group if the session may see both it and its topic.
pub(super) fn describable_group(
    ctx: &mut Context,
    session: &Session,
    topic: &Str,
    group: &Str,
) -> Result<GroupKey, Reason> {
    let key = group_key(accessible_topic(ctx, session, topic)?, group)?;
    auth::can_describe_group(ctx, session, key.group.as_bytes())
        .then_some(key)
        .ok_or(Reason::PermissionDenied)
}

fn accessible_topic(ctx: &mut Context, session: &Session, topic: &Str) -> Result<TopicId, Reason> {
    if !auth::can_access_topic(ctx, session, topic.as_deref().unwrap_or_default()) {
        return Err(Reason::PermissionDenied);
    }
    resolve_topic(ctx, topic)
}

fn summary(vnode: &Vnode, id: TopicId, topic: &Topic) -> TopicSummary {
    let (mut ranges, mut segments, mut bytes) = (0, 0, 0);
    for (range, _) in vnode.ranges_of(id) {
        ranges += 1;
        for (_, segment) in vnode.segments_of(range) {
            segments += 1;
            bytes += segment.sealed_bytes();
        }
    }
    TopicSummary {
        name: text(topic.name.as_str()),
        state: if topic.state == vnode::TopicState::Sealed { TopicState::Sealed } else { TopicState::Active },
        keyspace_bits: topic.keyspace.bits(),
        ranges: count(ranges),
        active_ranges: count(vnode.active_ranges_of(id).count()),
        segments: count(segments),
        bytes,
        groups: count(vnode.groups_of(id).count()),
    }
}
