//! The layout of a topic, from which a client plans a scan.
//!
//! The HTTP API or the client plans the scan and filters the records, so that none of this runs in the core.

use std::ops::Range;

use bytes::Bytes;
use metadata::vnode::Live;
use types::{Offset, RangeSeq};
use wire::scan::{Layout, RangeLayout};

use crate::api::event::RequestId;
use crate::context::Context;
use crate::metadata::absent_reason;

/// Replies with the layout of a topic.
pub(crate) fn describe_layout(ctx: &mut Context, id: RequestId, topic: Option<&Bytes>) {
    let name = topic.cloned().unwrap_or_default();
    let layout = ctx.meta.resolve(&name).map(layout).map_err(absent_reason);
    ctx.reply(id, layout.map(|layout| wire::Payload::Layout(Box::new(layout))));
}

fn layout(topic: Live<'_>) -> Layout {
    let ranges = topic.ranges().map(|(id, range)| {
        let layout = RangeLayout {
            span: range.span,
            parents: range.parents.clone(),
            children: topic.children_of(id.seq).to_vec(),
            end: range.sealed_end,
            is_open: topic.has_active_segment(id.seq),
            holes: holes(topic, id.seq, range.sealed_end),
        };
        (id.seq, layout)
    });
    Layout {
        topic: topic.id(),
        keyspace: topic.keyspace,
        hash: topic.key_hash,
        ranges: ranges.collect(),
        has_unrouted_keys: topic.is_fixed(),
    }
}

fn holes(topic: Live<'_>, range: RangeSeq, sealed_end: Offset) -> Vec<Range<Offset>> {
    let stored = topic.segments_of(range).filter_map(|(_, segment)| Some(segment.start..segment.end()?));
    let start = topic.start_of(range);
    let mut previous_end = Offset::ZERO;
    stored
        .chain(std::iter::once(sealed_end..sealed_end))
        .map(|stored| stored.start.max(start)..stored.end.max(start))
        .map(|stored| std::mem::replace(&mut previous_end, stored.end)..stored.start)
        .filter(|hole| !hole.is_empty())
        .collect()
}
