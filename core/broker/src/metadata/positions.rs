//! Committed positions, which only the members of a topic's vnode store.
//!
//! Any other node has just the answers that `groups` has fetched for its own consumers. For every other
//! consumer group the positions are unknown, which must not be mistaken for "never committed".

use std::collections::BTreeMap;

use peer::message::group::{Committed, GroupKey};
use types::cursor::SpanPosition;
use types::{Instant, NodeId, ResetEpoch, TopicId, VnodeId, WallTime};

use super::Metadata;

pub(crate) type FetchedPositions = BTreeMap<GroupKey, Answer>;

/// A member's answer. It includes every commit that was acknowledged before query `ticket` started.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) committed: Committed,
    pub(crate) ticket: u64,
    pub(crate) received_at: Instant,
}

impl Metadata {
    /// Whether the local state of the topic includes its committed positions.
    pub(crate) fn holds_positions(&self, topic: TopicId) -> bool {
        !self.state_for(topic).is_partial()
    }

    /// Empty if the group has never committed, and `None` if this node does not know.
    pub(crate) fn committed_positions(&self, key: &GroupKey) -> Option<&[SpanPosition]> {
        match self.holds_positions(key.topic) {
            true => Some(self.state_for(key.topic).positions(key.topic, &key.group)),
            false => Some(&self.fetched_positions.get(key)?.committed.positions),
        }
    }

    /// The epoch of the state that [`committed_positions`](Self::committed_positions) come from.
    pub(crate) fn committed_epoch(&self, key: &GroupKey) -> ResetEpoch {
        match self.holds_positions(key.topic) {
            true => self.state_for(key.topic).reset_epoch(key.topic),
            false => self.fetched_positions.get(key).map(|it| it.committed.reset_epoch).unwrap_or_default(),
        }
    }

    /// The epoch of the group's last reset or deletion that this node knows of.
    pub(crate) fn last_reset(&self, key: &GroupKey) -> ResetEpoch {
        self.state_for(key.topic).last_reset(key.topic, &key.group)
    }

    /// The time of the group's last commit that this node knows of.
    pub(crate) fn committed_at(&self, key: &GroupKey) -> Option<WallTime> {
        match self.holds_positions(key.topic) {
            true => self.state_for(key.topic).committed_at(key.topic, &key.group),
            false => self.fetched_positions.get(key)?.committed.at,
        }
    }

    /// The number of groups on the key's topic, and the bytes that count against a member's budget for them.
    pub(crate) fn position_load(&self, key: &GroupKey) -> Option<(u64, u64)> {
        if !self.holds_positions(key.topic) {
            let committed = &self.fetched_positions.get(key)?.committed;
            return Some((committed.topic_groups, committed.charged_bytes));
        }
        let topic = self.state_for(key.topic).expected_position_usage(key.topic);
        Some((topic.groups as u64, topic.bytes().saturating_add(self.position_bytes()) as u64))
    }

    /// Records the leader that a member has named.
    pub(crate) fn note_leader(&mut self, vnode: VnodeId, leader: NodeId) {
        if self.connected.contains(&leader) {
            self.forwarder.set_hint(vnode, Some(leader));
        }
    }
}
