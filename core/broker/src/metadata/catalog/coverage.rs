//! How much of the metadata this node has. The absence of a topic means nothing unless its vnode has passed
//! the startup barrier, and no partial view hides it.

use metadata::machine::Version;
use peer::message::follow::TopicKey;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::ring::HASH_SLOTS;
use types::{RaftIndex, TokenRange, TopicId, TopicName, VnodeId};

use super::{Catalog, token_of};
use crate::metadata::CLUSTER;

/// The Raft groups that have passed the startup barrier.
#[derive(Debug)]
pub(crate) enum Loaded {
    Nothing,
    Cluster,
    /// The cluster Raft group and these vnodes, with their token ranges when they were reported as loaded.
    Vnodes(SortedMap<VnodeId, Option<TokenRange>>),
    Everything,
}

/// A partial state is the vnode's state at `through`, restricted to the topics that `loaded` selects. The
/// name of each of them is in `loaded`.
#[derive(Debug)]
pub(crate) struct Selection {
    /// Never decreases, so a topic that is loaded again is no older than when it was evicted.
    pub(crate) through: RaftIndex,
    pub(crate) loaded: SortedSet<TopicKey>,
}

/// What a read barrier on one vnode has shown about a topic's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// Local lookups of the name are up to date.
    Covered,
    /// The name is moving to another vnode, or has moved. A barrier on `next` may cover it.
    Moving { next: VnodeId },
    /// A partial view has not loaded the name.
    Hidden,
}

impl Catalog {
    pub(in crate::metadata) fn loaded(&self) -> &Loaded {
        &self.loaded
    }

    /// Whether the cluster metadata has passed the startup barrier.
    pub(crate) fn is_cluster_recovered(&self) -> bool {
        !matches!(self.loaded, Loaded::Nothing)
    }

    /// Whether the node has stopped waiting for its vnodes, so that owners may depend on them.
    pub(in crate::metadata) fn is_recovered(&self) -> bool {
        matches!(self.loaded, Loaded::Vnodes(_) | Loaded::Everything)
    }

    /// Whether every vnode has passed the barrier. Partial views may still hide topics.
    pub(crate) fn is_fully_loaded(&self) -> bool {
        matches!(self.loaded, Loaded::Everything)
    }

    pub(crate) fn is_loaded(&self, vnode: VnodeId) -> bool {
        self.is_fully_loaded()
            || matches!(&self.loaded, Loaded::Vnodes(loaded) if loaded.contains_key(&vnode))
    }

    /// The vnodes of the ring that have not passed the barrier.
    pub(crate) fn unloaded_vnodes(&self) -> impl Iterator<Item = VnodeId> {
        self.ring_vnodes().into_iter().filter(|vnode| !self.is_loaded(*vnode))
    }

    /// Whether a loaded vnode answers for `name`, which need not exist.
    pub(crate) fn is_name_loaded(&self, name: &TopicName) -> bool {
        let Loaded::Vnodes(loaded) = &self.loaded else { return self.is_recovered() && self.has_name(name) };
        let vnode = self.vnode_for_name(name);
        let tokens = loaded.get(&vnode).copied().flatten();
        tokens.is_some_and(|tokens| tokens.covers(token_of(name))) && self.is_authoritative_for(vnode, name)
    }

    /// Whether `topic` certainly belongs to no unloaded vnode, and no partial view hides it.
    pub(crate) fn is_topic_loaded(&self, topic: TopicId) -> bool {
        self.is_fully_loaded() && self.has_id(topic)
            || self.owner_of(topic).is_some_and(|vnode| self.is_loaded(vnode))
                && self.stored(topic).is_some_and(|row| self.is_name_loaded(&row.name))
    }

    /// Whether `vnode` covers `name` and local lookups of that name read its state.
    pub(crate) fn is_authoritative_for(&self, vnode: VnodeId, name: &TopicName) -> bool {
        let is_owner = self.topic_by_name(name).is_none_or(|(topic, _)| self.owner_of(topic) == Some(vnode));
        self.covers(vnode, token_of(name)) && self.selects_name(vnode, name) && is_owner
    }

    /// Call it when a read barrier on `vnode` has passed.
    ///
    /// A vnode that has a topic knows all about it, even if it does not own the name: a moving topic is frozen until
    /// only one vnode has it.
    pub(crate) fn barrier_coverage(&self, vnode: VnodeId, name: &TopicName) -> Coverage {
        let topic = self.topic_by_name(name).map(|(topic, _)| topic);
        let holder = topic.and_then(|topic| self.owner_of(topic));
        if self.is_authoritative_for(vnode, name) || holder == Some(vnode) {
            Coverage::Covered
        } else if topic.is_some() || !self.covers(vnode, token_of(name)) {
            Coverage::Moving { next: holder.unwrap_or_else(|| self.vnode_for_name(name)) }
        } else {
            Coverage::Hidden
        }
    }

    /// Whether the local vnode states cover the ring, so that no migrating topic can be hidden. Check this
    /// before treating an unlisted topic as deleted.
    pub(crate) fn covers_ring(&self) -> bool {
        self.is_covered(|_| true)
    }

    /// Whether the local states of the included vnodes cover the whole ring.
    pub(in crate::metadata) fn is_covered(&self, include: impl Fn(VnodeId) -> bool) -> bool {
        let token_ranges = self.all_vnodes().into_iter().filter(|vnode| include(*vnode));
        let token_ranges: Vec<TokenRange> =
            token_ranges.filter_map(|vnode| self.token_range_of(vnode)).collect();
        cover_all(&token_ranges)
    }

    /// Whether the local state of `vnode` has only the topics that this node uses, and no positions.
    pub(crate) fn is_partial(&self, vnode: VnodeId) -> bool {
        self.selections.contains_key(&vnode)
    }

    pub(crate) fn has_partial_views(&self) -> bool {
        !self.selections.is_empty()
    }

    /// Whether the local state of the topic includes its committed positions.
    pub(crate) fn holds_positions(&self, topic: TopicId) -> bool {
        !self.state_for(topic).is_partial()
    }

    pub(in crate::metadata) fn selections(&self) -> &SortedMap<VnodeId, Selection> {
        &self.selections
    }

    pub(in crate::metadata) fn name_of(&self, topic: TopicId) -> Option<TopicName> {
        let row = self.stored(topic);
        row.map(|row| row.name.clone()).or_else(|| self.peer_names.get(&topic).cloned())
    }

    /// Whether the local state of `vnode` would list a topic with this name.
    pub(super) fn selects_name(&self, vnode: VnodeId, name: &TopicName) -> bool {
        self.selections.get(&vnode).is_none_or(|view| view.loaded.contains(&TopicKey::Name(name.clone())))
    }

    /// Whether partial views hide no topic with this name.
    pub(in crate::metadata) fn has_name(&self, name: &TopicName) -> bool {
        if self.selections.is_empty() {
            return true;
        }
        let vnode = self.vnode_for_name(name);
        self.covers(vnode, token_of(name)) && self.selects_name(vnode, name)
            || self.topic_by_name(name).is_some()
    }

    /// Whether partial views hide no topic with this id.
    pub(in crate::metadata) fn has_id(&self, topic: TopicId) -> bool {
        self.selections.is_empty()
            || self.owner_of(topic).is_some()
            || self.name_of(topic).is_some_and(|name| self.has_name(&name) && !self.may_hide(&name))
            || self.has_tombstone(topic)
            || self.selections.values().all(|view| view.loaded.contains(&TopicKey::Id(topic)))
                && self.covers_ring()
    }

    /// Whether the topic was looked up by its name in a partial view, which brings no earlier tombstones.
    pub(crate) fn may_lack_tombstone(&self, topic: TopicId) -> bool {
        self.name_of(topic).is_some_and(|name| self.is_partial(self.vnode_for_name(&name)))
    }

    /// Whether a view owns the name but has not loaded it. A stale ring can still route the name elsewhere.
    fn may_hide(&self, name: &TopicName) -> bool {
        self.selections
            .keys()
            .any(|vnode| self.covers(*vnode, token_of(name)) && !self.selects_name(*vnode, name))
    }

    /// The unsupported machine version that some Raft group has moved to, if any.
    pub(crate) fn left_behind(&self) -> Option<Version> {
        self.left_behind
    }

    /// Whether the local Raft replica of `group` lags behind the state that was observed through a peer.
    pub(in crate::metadata) fn is_catching_up(&self, group: VnodeId) -> bool {
        match group {
            CLUSTER => self.cluster.is_catching_up(),
            vnode => self.vnodes.get(&vnode).is_some_and(|machine| machine.is_catching_up()),
        }
    }

    /// The last index applied to the state of `group`, counting entries that carry no command. `replica` is
    /// the applied index of the local Raft replica, if there is one.
    pub(in crate::metadata) fn applied_through(
        &self,
        group: VnodeId,
        replica: Option<RaftIndex>,
    ) -> RaftIndex {
        if let Some(selection) = self.selections.get(&group) {
            return selection.through;
        }
        let source = replica.filter(|_| !self.is_catching_up(group)).or(self.observed.get(&group).copied());
        self.last_command(group).max(source.unwrap_or_default())
    }

    pub(in crate::metadata) fn last_command(&self, group: VnodeId) -> RaftIndex {
        if group == CLUSTER { self.cluster().applied() } else { self.vnode_state(group).applied() }
    }
}

/// Whether the ranges together cover every token.
pub(crate) fn cover_all(token_ranges: &[TokenRange]) -> bool {
    // Half-open intervals, split where they wrap around the ring.
    let mut intervals: Vec<(u64, u64)> = Vec::new();
    for token_range in token_ranges {
        let first = u64::from(token_range.after.wrapping_add(1));
        let end = first + token_range.slot_count();
        intervals.push((first, end.min(HASH_SLOTS)));
        if end > HASH_SLOTS {
            intervals.push((0, end - HASH_SLOTS));
        }
    }
    intervals.shared_sort();
    let reached = intervals
        .iter()
        .try_fold(0, |reached, (first, end)| if *first <= reached { Some(reached.max(*end)) } else { None });
    reached == Some(HASH_SLOTS)
}

#[cfg(test)]
mod tests {
    use types::Ring;

    use super::*;

    #[test]
    fn ring_missing_a_token_range_has_a_gap() {
        for count in 1..9 {
            let ring = Ring::initial(count).unwrap_or_default();
            let token_ranges: Vec<TokenRange> =
                ring.token_ranges().map(|(_, token_range)| token_range).collect();
            assert!(cover_all(&token_ranges));
            for left_out in 0..token_ranges.len() {
                let mut remaining = token_ranges.clone();
                remaining.remove(left_out);
                assert!(!cover_all(&remaining), "{remaining:?}");
            }
        }
        let wrapping = TokenRange { after: 1 << 31, upto: 5 };
        let rest = TokenRange { after: 5, upto: 1 << 31 };
        assert!(cover_all(&[rest, wrapping]) && cover_all(&[wrapping, rest, rest]));
        assert!(!cover_all(&[wrapping, TokenRange { after: 6, upto: 1 << 31 }]));
    }
}
