//! Turns the metadata that a request declares into the read barrier that it needs on this node, if any.

use types::GroupName;

use crate::api::needs::Metadata;
use crate::api::request::Request;
use crate::context::Context;
use crate::deferred::Freshness;
use crate::groups::{self, GroupKey};

/// The request fails if this barrier does.
pub(super) fn required<'a>(ctx: &Context, request: &'a Request) -> Option<Freshness<'a>> {
    let needs = request.needs();
    barrier(ctx, needs.fresh, needs.topic.name())
}

/// The request runs even if this barrier fails.
pub(super) fn reported<'a>(ctx: &Context, request: &'a Request) -> Option<Freshness<'a>> {
    let needs = request.needs();
    barrier(ctx, needs.reported, needs.topic.name())
}

fn barrier<'a>(ctx: &Context, metadata: Metadata<'_>, topic: &'a [u8]) -> Option<Freshness<'a>> {
    let meta = &ctx.meta;
    let of_topic = Freshness::Topic(Some(topic));
    let id = || meta.topic_and_only_range(topic).map(|(id, _)| id);
    match metadata {
        Metadata::Nothing => None,
        Metadata::Cluster => Some(Freshness::Cluster),
        Metadata::UnknownUser(user) => {
            meta.cluster().user(str::from_utf8(user).ok()?).is_none().then_some(Freshness::Cluster)
        }
        Metadata::Topic => Some(of_topic),
        Metadata::ClusterAndTopic => Some(Freshness::ClusterAndTopic(Some(topic))),
        Metadata::KnownTopic => id().and(Some(of_topic)),
        Metadata::FixedTopic => meta.resolve(id()?).ok()?.is_fixed().then_some(of_topic),
        Metadata::UnknownGroup(group) => {
            let key = GroupKey { topic: id()?, group: GroupName::new(group).ok()? };
            (!groups::has_positions(ctx, &key)).then_some(of_topic)
        }
        Metadata::SegmentCopies(segment) if meta.cluster().tier().location().is_some() => {
            Some(meta.owner_of(segment.range.topic).map_or(Freshness::Everything, Freshness::Vnode))
        }
        Metadata::UnknownSegment(segment) | Metadata::SegmentCopies(segment) => {
            (!meta.contains_segment(segment)).then_some(Freshness::Everything)
        }
        Metadata::CompleteVnodes => Some(Freshness::CompleteVnodes),
    }
}
