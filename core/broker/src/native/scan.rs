//! The layout of a topic, from which a client plans a scan.
//!
//! The HTTP API or the client plans the scan and filters the records, so that none of this runs in the core.

use std::ops::Range;

use bytes::Bytes;
use metadata::vnode::Vnode;
use types::{Offset, RangeId, TopicId};
use wire::Reason;
use wire::scan::{Layout, RangeLayout};

use crate::api::event::RequestId;
use crate::api::session::{Operation, Session};
use crate::auth;
use crate::context::Context;

/// Replies with the layout of a topic that the session may consume.
pub(crate) fn describe_layout(ctx: &mut Context, id: RequestId, session: &Session, topic: Option<&Bytes>) {
    let name = topic.cloned().unwrap_or_default();
    if !auth::is_authorized(ctx, session, Operation::Consume, &name) {
        return ctx.reply(id, Err(Reason::PermissionDenied));
    }
    let layout = ctx.meta.topic(&name).and_then(|topic| layout(ctx.meta.state_for(topic), topic));
    ctx.reply(id, layout.map(|layout| wire::Payload::Layout(Box::new(layout))).ok_or(Reason::NoSuchTopic));
}

fn layout(vnode: &Vnode, topic: TopicId) -> Option<Layout> {
    let entry = vnode.stored(topic)?;
    let ranges = vnode.ranges_of(topic).map(|(id, range)| {
        let layout = RangeLayout {
            span: range.span,
            parents: range.parents.clone(),
            children: vnode.children_of(id).to_vec(),
            end: range.sealed_end,
            is_open: vnode.active_segment(id).is_some(),
            holes: holes(vnode, id, range.sealed_end),
        };
        (id.seq, layout)
    });
    Some(Layout {
        topic,
        keyspace: entry.keyspace,
        hash: entry.key_hash,
        ranges: ranges.collect(),
        has_unrouted_keys: entry.has_unrouted_keys(),
    })
}

fn holes(vnode: &Vnode, range: RangeId, sealed_end: Offset) -> Vec<Range<Offset>> {
    let stored = vnode.segments_of(range).filter_map(|(_, segment)| Some(segment.start..segment.end()?));
    let (start, mut previous_end) = (vnode.start_of(range), Offset::ZERO);
    stored
        .chain(std::iter::once(sealed_end..sealed_end))
        .map(|stored| stored.start.max(start)..stored.end.max(start))
        .map(|stored| std::mem::replace(&mut previous_end, stored.end)..stored.start)
        .filter(|hole| !hole.is_empty())
        .collect()
}
