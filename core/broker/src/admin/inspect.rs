//! Read-only requests that list and describe topics, ranges and consumer groups.
//!
//! Results include only what the session may access, and are paginated to bound the response size.

use bytes::Bytes;
use metadata::vnode::{self, Life, Sealed, SegmentState, Topic, Vnode};
use types::collections::SortedSet;
use types::{GroupName, Offset, RangeId, RangeSeq, TopicId, TopicName};
use wire::response::{
    Attribution, GroupNames, ImportInfo, RangeInfo, RangeState, SetupExtras, TopicInfo, TopicKind,
    TopicSetup, TopicState, TopicSummary,
};
use wire::tier_status::RemoteBytes;
use wire::{Payload, Reason, Str};

use super::{Deps, Outcome, count, page, ready, resolve_topic, text};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::read::Reader;
use crate::tier::status::backup_age_ms;
use crate::write::Writer;

/// A range with all its segments.
#[derive(Clone, Debug)]
pub struct RangeOutline {
    pub info: RangeInfo,
    pub ancestor_count: usize,
    /// Each segment's first offset, in order, and its totals unless it is active.
    pub segments: Vec<(Offset, Option<Sealed>)>,
}

/// All ranges of a topic, in order, or `None` if there is no such topic. The caller checks access.
/// Fails with `Unavailable` if this node has not loaded the topic.
pub(crate) fn topic_outline(
    ctx: &mut Context,
    writer: &Writer,
    reader: &Reader,
    name: &str,
) -> Result<Option<Vec<RangeOutline>>, Reason> {
    let Ok(name) = TopicName::new(name.as_bytes()) else { return Ok(None) };
    ctx.follower.want_name(&ctx.meta, &name);
    if !ctx.rt.is_serving() || !ctx.meta.is_name_loaded(&name) {
        return Err(Reason::Unavailable);
    }
    let Some((topic, _)) = ctx.meta.topic_by_name(&name) else { return Ok(None) };
    let vnode = ctx.meta.state_for(topic);
    let ancestor_counts = vnode.ancestor_counts(topic);
    let ranges = vnode.ranges_of(topic).map(|(id, range)| {
        let segments = vnode.segments_of(id).map(|(_, segment)| match segment.state {
            SegmentState::Active => (segment.start, None),
            SegmentState::Sealed(sealed) => (segment.start, Some(sealed)),
        });
        let info = range_info(ctx, writer, reader, id, range);
        RangeOutline { info, ancestor_count: ancestor_counts[&id.seq], segments: segments.collect() }
    });
    Ok(Some(ranges.collect()))
}

/// `groups` is the count of a member of the vnode, if this node is none.
pub(super) fn describe_topic(
    deps: &mut Deps<'_>,
    topic: &Str,
    (from_range, max): (u64, u32),
    groups: Option<u32>,
) -> Outcome {
    let topic = resolve_topic(&deps.ctx.meta, topic)?;
    let vnode = deps.ctx.meta.state_for(topic);
    let entry = vnode.stored(topic).ok_or(Reason::NoSuchTopic)?;
    let ranges = vnode.ranges_of(topic).filter(|(id, _)| id.seq >= RangeSeq(from_range));
    let ranges = ranges.map(|(id, range)| range_info(deps.ctx, deps.writer, deps.reader, id, range));
    let (ranges, more) = page::take(ranges, max);
    let mut summary = summary(vnode, topic, entry);
    summary.groups = groups.unwrap_or(summary.groups);
    ready(Payload::Topic(TopicInfo { summary, ranges, more }))
}

pub(crate) fn describe_setup(ctx: &Context, topic: &Str) -> Outcome {
    let id = resolve_topic(&ctx.meta, topic)?;
    let topic = ctx.meta.stored(id).ok_or(Reason::NoSuchTopic)?;
    let attribution = |by: &vnode::Attribution| Attribution { user: by.user.clone(), at_ms: by.at.0 };
    let vnode = ctx.meta.state_for(id);
    let are_splits_held = !topic.is_fixed() && vnode.splits_held_for(id).is_some();
    ready(Payload::Setup(Box::new(TopicSetup {
        kind: kind(topic),
        extras: SetupExtras { remote: remote_bytes(ctx, vnode, id), are_splits_held },
        partitions: count(topic.partition_count()),
        pin: topic.pin.as_deref().map(attribution),
        fixed_by: topic.fixed_by.as_deref().map(attribution),
        import: import_info(ctx, topic),
        settings: topic.settings.iter().map(|(name, value)| (name.into(), value.into())).collect(),
    })))
}

pub(crate) fn import_info(ctx: &Context, topic: &Topic) -> Option<ImportInfo> {
    topic.origin.as_ref().map(|origin| ImportInfo {
        source: origin.source.clone(),
        is_finished: !topic.is_importing(),
        progress: origin.progress.clone(),
        now: ctx.rt.wall,
    })
}

pub(crate) fn remote_bytes(ctx: &Context, state: &vnode::Vnode, topic: TopicId) -> Option<RemoteBytes> {
    ctx.meta.cluster().tier().location()?;
    let totals = state.tier_totals(topic);
    let evicted = totals.remote_bytes.saturating_add(totals.pending_bytes).saturating_sub(totals.local_bytes);
    Some(RemoteBytes {
        uploaded: totals.remote_bytes,
        evicted,
        backup_age_ms: backup_age_ms(ctx, state, topic),
    })
}

pub(crate) fn kind(topic: &Topic) -> TopicKind {
    if topic.is_fixed() { TopicKind::Fixed } else { TopicKind::Elastic }
}

fn range_info(
    ctx: &Context,
    writer: &Writer,
    reader: &Reader,
    id: RangeId,
    range: &vnode::Range,
) -> RangeInfo {
    let vnode = ctx.meta.state_for(id.topic);
    let bounds = reader.bounds(ctx, writer, id);
    let (segments, bytes) = vnode.range_totals(id);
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
        segments: count(segments),
        records: vnode.used(id, bounds.start..bounds.committed),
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
    let topic = resolve_topic(&ctx.meta, topic)?;
    group_page(group_names(ctx, ctx.meta.state_for(topic), session, topic, after, max), max)
}

/// Fits a full page of native names. Kafka's can be much longer.
const GROUP_PAGE_BYTES_MAX: usize = 256 * 1024;

/// The names for a page, and one more if another page follows.
pub(super) fn group_names(
    ctx: &Context,
    vnode: &Vnode,
    session: &Session,
    topic: TopicId,
    after: &Str,
    max: u32,
) -> SortedSet<Bytes> {
    let names = vnode.groups_of(topic).map(GroupName::as_bytes);
    let names =
        names.filter(|name| Some(*name) > after.as_deref() && auth::can_describe_group(ctx, session, name));
    let mut taken = SortedSet::new();
    let mut bytes = 0;
    for name in names.take(page::size(max) + 1) {
        taken.insert(Bytes::copy_from_slice(name));
        bytes += name.len();
        if bytes > GROUP_PAGE_BYTES_MAX {
            break;
        }
    }
    taken
}

pub(super) fn group_page(names: SortedSet<Bytes>, max: u32) -> Outcome {
    let (names, more) = page::take_fitting(names.into_iter(), max, GROUP_PAGE_BYTES_MAX, Bytes::len)?;
    ready(Payload::Groups(GroupNames { names, more }))
}

pub(crate) fn summary(vnode: &Vnode, id: TopicId, topic: &Topic) -> TopicSummary {
    let (segments, bytes) = vnode.topic_totals(id);
    let is_sealed = !topic.life.accepts_appends();
    TopicSummary {
        name: text(topic.name.as_str()),
        state: match topic.life {
            Life::Following | Life::Open => TopicState::Active,
            Life::Sealed => TopicState::Sealed,
            Life::Deleting { .. } | Life::Trashed { .. } => TopicState::Deleting,
        },
        keyspace_bits: topic.keyspace.bits(),
        // Ranges are numbered from 0 and never deleted.
        ranges: u32::try_from(topic.range_count()).unwrap_or(u32::MAX),
        active_ranges: if is_sealed { 0 } else { count(vnode.leaf_count_of(id)) },
        segments: count(segments),
        bytes,
        groups: count(vnode.expected_position_usage(id).groups),
    }
}
