//! Lookups by topic name and id. The cache of names is validated against the metadata on every use.

use std::collections::BTreeMap;

use bytes::Bytes;
use metadata::vnode::{RangeState, Segment, TopicState, Vnode};
use types::cursor::SpanPosition;
use types::{RangeId, SegmentId, Term, TopicId, TopicName, VnodeId};
use wire::Reason;

use super::Metadata;
use crate::runtime::{InternalEvent, Runtime};

/// The topics that this node has resolved and not yet seen deleted.
#[derive(Debug, Default)]
pub(super) struct NameCache {
    ids: BTreeMap<Bytes, TopicId>,
    names: BTreeMap<TopicId, Bytes>,
}

impl NameCache {
    pub(super) fn forget(&mut self, topic: TopicId) -> Option<Bytes> {
        let name = self.names.remove(&topic)?;
        self.ids.remove(&name);
        Some(name)
    }
}

impl Metadata {
    /// Resolves a topic name. Invalid names count as unknown.
    pub(crate) fn topic(&mut self, name: &Bytes) -> Option<TopicId> {
        if let Some((id, _)) = self.cached(name) {
            return Some(id);
        }
        let (id, _) = self.topic_by_name(&TopicName::new(name).ok()?)?;
        // Copy the key so that it does not pin the receive buffer.
        let name = Bytes::copy_from_slice(name);
        self.names.names.insert(id, name.clone());
        self.names.ids.insert(name, id);
        Some(id)
    }

    fn cached(&self, name: &Bytes) -> Option<(TopicId, &Vnode)> {
        let id = *self.names.ids.get(name)?;
        let vnode = self.state_for(id);
        (vnode.topic(id)?.name.as_str().as_bytes() == name).then_some((id, vnode))
    }

    /// Resolves a topic name, and also returns the topic's active range if it has exactly one.
    pub(crate) fn topic_and_only_range(&mut self, name: &Bytes) -> Option<(TopicId, Option<RangeId>)> {
        let (id, vnode) = match self.cached(name) {
            Some(cached) => cached,
            None => self.topic(name).map(|id| (id, self.state_for(id)))?,
        };
        Some((id, vnode.only_active_range_of(id)))
    }

    /// Resolves a topic name, and also returns the cached copy of the name, which is cheap to keep.
    pub(crate) fn topic_entry(&mut self, name: &Bytes) -> Option<(Bytes, TopicId)> {
        self.topic(name)?;
        self.names.ids.get_key_value(name).map(|(name, id)| (name.clone(), *id))
    }

    pub(crate) fn topic_name(&self, topic: TopicId) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(self.state_for(topic).topic(topic)?.name.as_str().as_bytes()))
    }

    /// The topic's name for log messages, or its id if the topic is unknown.
    pub(crate) fn topic_display_name(&self, id: TopicId) -> String {
        let topic = self.state_for(id).topic(id);
        topic.map_or_else(|| id.to_string(), |topic| topic.name.as_str().to_owned())
    }

    pub(crate) fn topic_state(&self, topic: TopicId) -> Option<TopicState> {
        self.state_for(topic).topic(topic).map(|row| row.state)
    }

    /// The error for a request whose topic was closed or deleted after its name was resolved. The name may have
    /// belonged to a new topic all along, which only the read barrier of a retry can show.
    pub(crate) fn retriable_if_stale(&self, reason: Reason) -> Reason {
        match reason {
            Reason::NoSuchTopic if self.may_be_stale() => Reason::Unavailable,
            Reason::Unroutable if self.may_be_stale() => Reason::Sealed,
            _ => reason,
        }
    }

    pub(crate) fn segment(&self, id: SegmentId) -> Option<&Segment> {
        self.state_for(id.range.topic).segment(id)
    }

    /// Announces a topic that is absent from the local metadata although no deletion was observed.
    pub(crate) fn report_missing_topic(&mut self, rt: &mut Runtime, topic: TopicId) {
        rt.emit(InternalEvent::TopicDeleted { topic, name: self.names.forget(topic), segments: None });
    }

    pub(super) fn on_topic_vanished(&mut self, topic: TopicId) {
        let name = self.names.forget(topic);
        if self.ready.1 {
            self.emit(InternalEvent::TopicDeleted { topic, name, segments: None });
        }
    }

    /// Whether the cluster has any other node. Counting nodes would not work: a removed node is not
    /// registered itself, but still receives metadata from the others.
    pub(crate) fn may_be_stale(&self) -> bool {
        self.cluster().nodes().any(|(node, _)| node != self.node)
    }

    /// The topic's vnode and its current term, if this node is the leader.
    pub(crate) fn topic_leadership(&self, topic: TopicId) -> Option<(VnodeId, Term)> {
        self.owner_of(topic).and_then(|vnode| Some((vnode, self.leader_term(vnode)?)))
    }

    /// Whether the range exists and was not split, merged or sealed.
    pub(crate) fn is_range_active(&self, id: RangeId) -> bool {
        self.state_for(id.topic).range(id).is_some_and(|range| range.state == RangeState::Active)
    }

    /// Whether the range has an active segment whose primary is another node.
    pub(crate) fn has_remote_primary(&self, id: RangeId) -> bool {
        let active = self.state_for(id.topic).active_segment(id);
        active.is_some_and(|(_, entry)| entry.replicas.first() != Some(&self.node))
    }

    /// Whether every position names a known range of the topic and lies within that range's key span.
    pub(crate) fn knows_positions(&self, topic: TopicId, positions: &[SpanPosition]) -> bool {
        positions.iter().all(|at| self.state_for(topic).is_valid_position(topic, at))
    }

    /// Whether the local metadata has seen the range's creation. Its row may have been removed since.
    pub(crate) fn knows_range(&self, id: RangeId) -> bool {
        self.state_for(id.topic).topic(id.topic).is_some_and(|topic| id.seq < topic.next_range_seq)
    }

    /// Whether a broker could have issued the positions. This bounds their number by the topic's ranges.
    pub(crate) fn could_issue_positions(&self, topic: TopicId, positions: &[SpanPosition]) -> bool {
        self.knows_positions(topic, positions)
            && self.state_for(topic).are_at_range_boundaries(topic, positions)
    }
}
