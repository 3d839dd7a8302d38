//! Metadata lookups: topic name to id, range to primary, and offset to segment.
//!
//! The only state is a cache of topic ids, which is validated against the metadata on every use.

use std::collections::BTreeSet;

use bytes::Bytes;
use metadata::vnode::{SegmentState, Topic};
use placement::rank::{Item, rank};
use types::cursor::SpanPosition;
use types::{NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, TopicName, WallTime};

use crate::mutants::Mutant;
use crate::node::Node;
use crate::read::reader::Location;
use crate::write::range_writer::{RangeWriter, WriterState};

/// Why a record cannot be routed to a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RouteError {
    #[error("no such topic")]
    NoSuchTopic,
    /// The topic no longer accepts writes.
    #[error("no active range")]
    NoActiveRange,
    /// The sub-batch's range was merged into one that may also receive other records of the same request.
    #[error("the range was merged")]
    Merged,
}

/// The node that accepts writes for a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrimaryLocation {
    /// This node.
    Local,
    /// Another node, which may be unreachable.
    Remote(NodeId),
    /// No node accepts writes until a pending seal completes elsewhere.
    Unavailable,
}

impl Node {
    /// The primary of an active range's current segment or, if it has none, the node that should open the
    /// next one.
    pub(crate) fn primary_of(&self, id: RangeId) -> PrimaryLocation {
        let known = self.ranges.get(&id);
        if known.is_some_and(RangeWriter::is_writing) {
            return PrimaryLocation::Local;
        }
        if known.is_some_and(RangeWriter::is_awaiting_failover) {
            return PrimaryLocation::Unavailable;
        }
        let local = self.ctx.config.node;
        let vnode = self.ctx.meta.state_for(id.topic);
        let active = vnode.active_segment(id).and_then(|(_, entry)| entry.replicas.first().copied());
        let primary = active.unwrap_or_else(|| self.preferred_primary(id));
        if primary != local {
            return PrimaryLocation::Remote(primary);
        }
        // Wait if another node still has to seal an ancestor's segment.
        let is_blocked = active.is_none()
            && vnode.open_ancestors_of(id).into_iter().any(|ancestor| self.has_remote_primary(ancestor));
        if is_blocked { PrimaryLocation::Unavailable } else { PrimaryLocation::Local }
    }

    /// The node that should open a range's next segment. Nodes with the same view of the cluster agree on it.
    pub(crate) fn preferred_primary(&self, id: RangeId) -> NodeId {
        let local = self.ctx.config.node;
        let item = Item::Segment(SegmentId { range: id, seq: SegmentSeq(0) });
        rank(item, &self.ctx.primary_candidates(id.topic)).first().copied().unwrap_or(local)
    }

    /// Resolves a topic name. Invalid names count as unknown.
    pub(crate) fn topic(&mut self, name: &Bytes) -> Option<TopicId> {
        if let Some(&id) = self.topics.get(name) {
            if is_named(self.ctx.meta.state_for(id).topic(id), name) {
                return Some(id);
            }
            self.topics.remove(name);
        }
        let (id, _) = self.ctx.meta.topic_by_name(&TopicName::new(name).ok()?)?;
        // Copy the key so that it does not pin the receive buffer.
        self.topics.insert(Bytes::copy_from_slice(name), id);
        Some(id)
    }

    /// Resolves a topic name, and also returns the topic's active range if it has exactly one.
    pub(crate) fn topic_and_only_range(&mut self, name: &Bytes) -> Option<(TopicId, Option<RangeId>)> {
        let cached = self.topics.get(name).map(|id| (*id, self.ctx.meta.state_for(*id)));
        let (id, vnode) = match cached.filter(|(id, vnode)| is_named(vnode.topic(*id), name)) {
            Some(cached) => cached,
            None => self.topic(name).map(|id| (id, self.ctx.meta.state_for(id)))?,
        };
        Some((id, vnode.only_active_range_of(id)))
    }

    /// Resolves a topic name, and also returns the cached copy of the name, which is cheap to keep.
    pub(crate) fn topic_entry(&mut self, name: &Bytes) -> Option<(Bytes, TopicId)> {
        self.topic(name)?;
        self.topics.get_key_value(name).map(|(name, id)| (name.clone(), *id))
    }

    /// Creates the write state for a range if it does not exist yet.
    pub(crate) fn ensure_range(&mut self, id: RangeId) {
        if self.ranges.contains_key(&id) {
            return;
        }
        let Some(name) = self.topic_name(id.topic) else { return };
        let appended_at = self.append_time_floor(id);
        self.ranges.insert(id, RangeWriter::new(name, WriterState::Idle, appended_at));
    }

    /// A lower bound for the append times of a range whose ancestors are sealed.
    ///
    /// Seeking by time requires that a child's records are not older than its parents'. The search stops at
    /// ancestors that have records, because the same rule already holds for them.
    pub(crate) fn ancestor_time_floor(&self, id: RangeId) -> WallTime {
        let vnode = self.ctx.meta.state_for(id.topic);
        let (mut time, mut seen, mut next) = (WallTime(0), BTreeSet::new(), vec![id.seq]);
        while let Some(range) = next.pop().and_then(|seq| vnode.range(RangeId { topic: id.topic, seq })) {
            for seq in &range.parents {
                let parent = RangeId { topic: id.topic, seq: *seq };
                if seen.insert(*seq) {
                    time = time.max(self.append_time_floor(parent));
                    let has_records =
                        vnode.segments_of(parent).any(|(_, segment)| segment.end() > Some(segment.start));
                    next.extend((!has_records).then_some(*seq));
                }
            }
        }
        time
    }

    /// A lower bound for a range's next append time, based on the range's own history, except the future.
    pub(crate) fn append_time_floor(&self, id: RangeId) -> WallTime {
        // This may be outdated if another node has been the primary since.
        let known = self.ranges.get(&id).map(|range| range.appended_at).unwrap_or_default();
        // Check two segments, because an empty last one may have been opened after the clock went backwards.
        let last =
            self.ctx.meta.state_for(id.topic).segments_of(id).rev().take(2).map(|(_, segment)| match segment
                .state
            {
                SegmentState::Active => segment.opened_at,
                SegmentState::Sealed(sealed) => sealed.at,
            });
        let removed = self.ctx.meta.state_for(id.topic).range(id).map(|entry| entry.removed_until);
        last.chain(removed).chain([known]).filter(|at| !self.is_future(*at)).max().unwrap_or_default()
    }

    /// Exclusive end of the readable records in a range's active segment, or `None` if this node does not
    /// know it.
    pub(crate) fn high_watermark(&self, id: RangeId) -> Option<Offset> {
        let (segment, active) = self.ctx.meta.state_for(id.topic).active_segment(id)?;
        if active.replicas.first() == Some(&self.ctx.config.node) {
            return self.ranges.get(&id).and_then(RangeWriter::committed_end);
        }
        self.watermarks.end_of(segment)
    }

    /// Exclusive end of a range's readable records, as far as this node knows.
    pub(crate) fn readable_end(&self, id: RangeId) -> Offset {
        let vnode = self.ctx.meta.state_for(id.topic);
        match (vnode.active_segment(id), vnode.range(id)) {
            (Some((_, active)), _) => self.high_watermark(id).unwrap_or(active.start),
            (None, Some(range)) => range.sealed_end,
            (None, None) => Offset::ZERO,
        }
    }

    /// Whether every position names a known range of the topic and lies within that range's key span.
    pub(crate) fn knows_positions(&self, topic: TopicId, positions: &[SpanPosition]) -> bool {
        let range = |seq: RangeSeq| self.ctx.meta.state_for(topic).range(RangeId { topic, seq });
        positions
            .iter()
            .all(|position| range(position.range).is_some_and(|range| range.span.covers(position.span)))
    }

    /// Whether a broker could have issued the positions. This bounds their number by the topic's ranges.
    pub(crate) fn could_issue_positions(&self, topic: TopicId, positions: &[SpanPosition]) -> bool {
        self.knows_positions(topic, positions)
            && self.ctx.meta.state_for(topic).are_at_range_boundaries(topic, positions)
    }

    /// Whether a position is certainly beyond the end of its range. Only a single node knows the exact end.
    pub(crate) fn is_past_end(&self, topic: TopicId, positions: &[SpanPosition]) -> bool {
        /// Far more records than a range can gain while a node's metadata lags.
        const UNSEEN_RECORDS_MAX: u64 = 1 << 36;
        positions.iter().any(|position| {
            let id = RangeId { topic, seq: position.range };
            let sealed_end = self.ctx.meta.state_for(topic).range(id).map_or(0, |range| range.sealed_end.0);
            match position.next.0.saturating_sub(sealed_end) {
                0 => false,
                beyond if self.metadata_may_be_stale() => beyond > UNSEEN_RECORDS_MAX,
                _ => matches!(self.locate(id, Offset(position.next.0 - 1)), Location::End),
            }
        })
    }

    /// Finds the record at `offset`, or the next one that is still retained.
    pub(crate) fn locate(&self, range: RangeId, offset: Offset) -> Location {
        let Some((segment, entry)) = self.ctx.meta.state_for(range.topic).segment_at(range, offset) else {
            return Location::End;
        };
        let from = offset.max(entry.start);
        let skips = self.ctx.config.has_mutant(Mutant::SkipAtBoundary);
        let at_boundary = from == entry.start && from > Offset::ZERO;
        let from = if skips && at_boundary { from.plus(1) } else { from };
        let state = self.ranges.get(&range).map(|range| &range.state);
        let is_local = entry.replicas.first() == Some(&self.ctx.config.node);
        let (end, known) = match (entry.end(), state) {
            (Some(end), _) => (Some(end), true),
            (None, _) if !is_local && self.ctx.config.has_mutant(Mutant::ReadPastCommitted) => (None, false),
            // Use the high watermark that the remote primary last reported.
            (None, _) if !is_local => match self.watermarks.end_of(segment) {
                Some(end) => (Some(end), true),
                None => return Location::Unknown,
            },
            // The end of a corrupt replica's intact prefix must not look like the end of the data.
            (None, Some(WriterState::Stopped)) => (None, true),
            // The registration is applied but not yet handled, so the segment is still empty.
            (None, Some(WriterState::Registering)) => (Some(entry.start), true),
            (None, Some(_)) => {
                let end = self.ranges.get(&range).and_then(RangeWriter::committed_end);
                if end.is_none() && entry.replicas.len() > 1 {
                    // Records written by a previous process may not have reached a quorum.
                    return Location::Unknown;
                }
                (end, end.is_some())
            }
            (None, None) if entry.replicas.len() > 1 => return Location::Unknown,
            (None, None) => (None, false),
        };
        let end = self.mutate_range_end(range, end);
        if end.is_some_and(|end| from >= end) {
            Location::End
        } else {
            Location::Segment { segment, from, end, known }
        }
    }
}

fn is_named(topic: Option<&Topic>, name: &[u8]) -> bool {
    topic.is_some_and(|topic| topic.name.as_str().as_bytes() == name)
}
