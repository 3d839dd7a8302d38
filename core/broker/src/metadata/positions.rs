//! Committed positions, which only the members of a topic's vnode store.
//!
//! Any other node has just the answers that `groups` has fetched for its own consumers. For every other
//! consumer group the positions are unknown, which must not be mistaken for "never committed".

use peer::message::group::{Committed, GroupKey};
use types::collections::SortedMap;
use types::cursor::SpanPosition;
use types::{Instant, ResetEpoch, WallTime};

use super::catalog::Catalog;

#[derive(Debug, Default)]
pub(crate) struct Positions {
    pub(crate) fetched: SortedMap<GroupKey, Answer>,
}

/// A member's answer. It includes every commit that was acknowledged before query `ticket` started.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) committed: Committed,
    pub(crate) ticket: u64,
    pub(crate) received_at: Instant,
}

impl Positions {
    /// Empty if the group has never committed, and `None` if this node does not know or the topic is absent.
    pub(crate) fn committed<'a>(&'a self, meta: &'a Catalog, key: &GroupKey) -> Option<&'a [SpanPosition]> {
        let topic = meta.resolve(key.topic).ok()?;
        match meta.holds_positions(key.topic) {
            true => Some(topic.positions(&key.group)),
            false => Some(&self.fetched.get(key)?.committed.positions),
        }
    }

    /// The epoch of the state that [`committed`](Self::committed) positions come from.
    pub(crate) fn committed_epoch(&self, meta: &Catalog, key: &GroupKey) -> ResetEpoch {
        match meta.holds_positions(key.topic) {
            true => meta.state_for(key.topic).reset_epoch(key.topic),
            false => self.fetched.get(key).map(|it| it.committed.reset_epoch).unwrap_or_default(),
        }
    }

    /// The time of the group's last commit that this node knows of.
    pub(crate) fn committed_at(&self, meta: &Catalog, key: &GroupKey) -> Option<WallTime> {
        match meta.holds_positions(key.topic) {
            true => meta.state_for(key.topic).committed_at(key.topic, &key.group),
            false => self.fetched.get(key)?.committed.at,
        }
    }

    /// The number of groups on the key's topic, and the bytes that count against a member's budget for them.
    pub(crate) fn position_load(&self, meta: &Catalog, key: &GroupKey) -> Option<(u64, u64)> {
        if !meta.holds_positions(key.topic) {
            let committed = &self.fetched.get(key)?.committed;
            return Some((committed.topic_groups, committed.charged_bytes));
        }
        let vnode = meta.state_for(key.topic);
        let own = vnode.expected_position_usage(key.topic).bytes().max(vnode.position_bytes_of(key.topic));
        let bytes = own.saturating_add(meta.position_bytes());
        Some((vnode.group_load(key.topic) as u64, bytes as u64))
    }
}
