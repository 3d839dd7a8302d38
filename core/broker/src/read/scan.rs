//! What it takes to browse a topic: its layout, and fetches that read only a part of it.
//!
//! The HTTP API or the client plans the scan and filters the records, so that none of this runs in the core.

use std::ops::Range;

use bytes::Bytes;
use metadata::vnode::Vnode;
use types::{KeySpan, Offset, RangeId, TopicId};
use wire::Reason;
pub use wire::scan::{Layout, RangeLayout};

use crate::api::action::Reply;
use crate::api::event::RequestId;
use crate::auth::{Operation, Session};
use crate::node::Node;

/// Narrows a [`Fetch`](crate::Fetch).
#[derive(Clone, Copy, Debug, Default)]
pub struct Scan {
    /// Reads only the ranges that cover this span, which must lie within one position of the cursor. The
    /// reply has all their records, including those of other spans.
    pub span: Option<KeySpan>,
    /// Stops before this offset of the range that `span` is positioned in.
    pub until: Option<Offset>,
}

impl Scan {
    /// Maximum records per reply.
    pub const RECORDS_MAX: u32 = 4096;
    /// Maximum uncompressed bytes per reply, unless its only record is larger.
    pub const BYTES_MAX: usize = 4 * 1024 * 1024;
}

impl Node {
    /// Replies with the layout of a topic that the session may consume.
    pub(crate) fn describe_layout(&mut self, id: RequestId, session: &Session, topic: Option<&Bytes>) {
        let name = topic.cloned().unwrap_or_default();
        if !self.is_authorized(session, Operation::Consume, &name) {
            return self.ctx.reply(id, Reply::Failed(Reason::PermissionDenied));
        }
        let layout = self.topic(&name).and_then(|topic| layout(self.ctx.meta.state_for(topic), topic));
        self.ctx.reply(id, layout.map_or(Reply::Failed(Reason::NoSuchTopic), Reply::Layout));
    }
}

fn layout(vnode: &Vnode, topic: TopicId) -> Option<Layout> {
    let entry = vnode.topic(topic)?;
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
    Some(Layout { topic, keyspace: entry.keyspace, hash: entry.key_hash, ranges: ranges.collect() })
}

fn holes(vnode: &Vnode, range: RangeId, sealed_end: Offset) -> Vec<Range<Offset>> {
    let stored = vnode.segments_of(range).filter_map(|(_, segment)| Some(segment.start..segment.end()?));
    let mut previous_end = Offset::ZERO;
    stored
        .chain(std::iter::once(sealed_end..sealed_end))
        .map(|stored| std::mem::replace(&mut previous_end, stored.end)..stored.start)
        .filter(|hole| !hole.is_empty())
        .collect()
}
