//! Maps topics to vnodes.
//!
//! Names are routed by the ring, and ids by the vnode where the topic was last seen. During a migration the
//! two vnodes' entries arrive here in any order, so both may list the topic, or neither. The node keeps the
//! last state of a topic that left its source vnode, and [`Metadata::state_for`] keeps returning it, until
//! the destination's state has caught up. Only then can the node tell whether the topic arrived or was
//! deleted.
//!
//! Invariants:
//! - Once seen, a topic stays visible until it is deleted or evicted, in whatever order updates arrive.
//! - The metadata is complete only when the vnodes' token ranges cover the ring, because a gap may hide
//!   migrating topics.

use bytes::Bytes;
use metadata::vnode::{Command, Export, Ownership, Range, Reply, Segment, Topic, Vnode};
use types::keyspace::KeyHash;
use types::ring::HASH_SLOTS;
use types::{RangeId, SegmentId, TokenRange, TopicId, TopicName, VnodeId};

use super::{DELETED_TOPICS_MAX, FIRST_VNODE, Metadata};
use crate::runtime::InternalEvent;

/// A topic that has left its source vnode and has not yet appeared at the destination.
#[derive(Debug)]
pub(super) struct InTransit {
    /// A vnode state that contains only this topic.
    state: Vnode,
    token: u32,
    /// The topic left at this ring version or later. A vnode that covers `token` at such a version is its
    /// owner.
    ring_version: u64,
}

impl Metadata {
    /// The state of the vnode that owns `topic`, or an empty state if the topic is unknown.
    pub(crate) fn state_for(&self, topic: TopicId) -> &Vnode {
        if !self.in_transit.is_empty()
            && let Some(in_transit) = self.in_transit.get(&topic)
        {
            return &in_transit.state;
        }
        self.owner_of(topic).map_or(&self.empty_vnode, |owner| self.vnode_state(owner))
    }

    /// The local state of `vnode`, or an empty state if there is none.
    pub(crate) fn vnode_state(&self, vnode: VnodeId) -> &Vnode {
        self.shards.get(&vnode).map_or(&self.empty_vnode, |shard| shard.state_machine.state())
    }

    /// The vnode that owns, or last owned, `topic`. `None` if it is unknown or in transit.
    pub(crate) fn owner_of(&self, topic: TopicId) -> Option<VnodeId> {
        self.topics.get(&topic).copied()
    }

    /// The state of every vnode and in-transit topic. A migrating topic may appear more than once.
    fn all_states(&self) -> impl Iterator<Item = (Option<VnodeId>, &Vnode)> {
        let vnodes = self.shards.iter().map(|(vnode, shard)| (Some(*vnode), shard.state_machine.state()));
        vnodes.chain(self.in_transit().map(|state| (None, state)))
    }

    /// The lowest `max` topic ids from `first` on.
    pub(crate) fn topic_ids_from(&self, first: TopicId, max: usize) -> Vec<TopicId> {
        let in_transit =
            self.in_transit().flat_map(Vnode::topics).map(|(id, _)| id).filter(|id| *id >= first);
        let mut ids: Vec<TopicId> =
            self.topics.range(first..).map(|(id, _)| *id).take(max).chain(in_transit).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.truncate(max);
        ids
    }

    /// Every topic exactly once, with the state that contains it.
    #[cfg(test)]
    pub(crate) fn all_topics(&self) -> impl Iterator<Item = (&Vnode, TopicId, &Topic)> {
        self.all_states().flat_map(move |(vnode, state)| {
            let owned = state.topics().filter(move |(topic, _)| self.owner_of(*topic) == vnode);
            owned.map(move |(topic, row)| (state, topic, row))
        })
    }

    /// Every active segment with the name of its topic.
    pub(crate) fn active_segments(&self) -> impl Iterator<Item = (SegmentId, &Segment, &TopicName)> {
        self.all_states().flat_map(move |(vnode, state)| {
            let owned = state.active_segments().filter(move |(id, _)| self.owner_of(id.range.topic) == vnode);
            owned.filter_map(|(id, segment)| Some((id, segment, &state.topic(id.range.topic)?.name)))
        })
    }

    /// Segments of the included vnodes in (vnode, id) order, starting after `after`. A migrating topic's
    /// segments may appear twice.
    pub(crate) fn segments_after(
        &self,
        after: Option<(VnodeId, SegmentId)>,
        include: impl Fn(VnodeId) -> bool,
    ) -> impl Iterator<Item = ((VnodeId, SegmentId), &Segment)> {
        self.rows_after(after, include, Vnode::segments_after)
    }

    /// The ranges of the vnodes that this node leads, in (vnode, id) order.
    pub(crate) fn led_ranges_after(
        &self,
        after: Option<(VnodeId, RangeId)>,
    ) -> impl Iterator<Item = ((VnodeId, RangeId), &Range)> {
        self.rows_after(after, |vnode| self.is_ready_leader(vnode), Vnode::ranges_after)
    }

    /// Chains one table of the included vnodes, for a resumable scan.
    pub(crate) fn rows_after<'a, K, T, I: Iterator<Item = (K, T)>>(
        &'a self,
        mut after: Option<(VnodeId, K)>,
        include: impl Fn(VnodeId) -> bool,
        rows: impl Fn(&'a Vnode, Option<K>) -> I,
    ) -> impl Iterator<Item = ((VnodeId, K), T)> {
        let shards = self.shards.range(after.as_ref().map_or(VnodeId(0), |(vnode, _)| *vnode)..);
        shards.filter(move |(vnode, _)| include(**vnode)).flat_map(move |(vnode, shard)| {
            let after = after.take().filter(|(at, _)| at == vnode).map(|(_, key)| key);
            rows(shard.state_machine.state(), after).map(|(key, row)| ((*vnode, key), row))
        })
    }

    /// One single-topic state for each topic in transit.
    pub(super) fn in_transit(&self) -> impl Iterator<Item = &Vnode> {
        self.in_transit.values().map(|in_transit| &in_transit.state)
    }

    /// Estimated memory of all committed positions, in bytes.
    pub(crate) fn position_bytes(&self) -> usize {
        self.all_states().map(|(_, state)| state.position_usage().bytes()).sum()
    }

    pub(crate) fn topic_by_name(&self, name: &TopicName) -> Option<(TopicId, &Topic)> {
        let at_owner = self.vnode_state(self.vnode_for_name(name)).topic_by_name(name);
        let anywhere = || self.vnodes().find_map(|vnode| vnode.topic_by_name(name));
        let in_transit = || self.in_transit().find_map(|state| state.topic_by_name(name));
        at_owner.or_else(anywhere).or_else(in_transit)
    }

    /// The vnode responsible for `name`. During a ring change, this is the new owner once it has taken over
    /// the token.
    pub(crate) fn vnode_for_name(&self, name: &TopicName) -> VnodeId {
        let Some(topology) = self.cluster().topology() else { return FIRST_VNODE };
        let token = token_of(name);
        let current = topology.ring.route(token).unwrap_or(FIRST_VNODE);
        if topology.pending.is_none() || self.covers(current, token) {
            return current;
        }
        let next = topology.ring_after().route(token).unwrap_or(current);
        if self.covers(next, token) { next } else { current }
    }

    /// Whether `vnode` covers `name` and local lookups of that name read its state.
    pub(crate) fn is_authoritative_for(&self, vnode: VnodeId, name: &TopicName) -> bool {
        let is_owner = self.topic_by_name(name).is_none_or(|(topic, _)| self.owner_of(topic) == Some(vnode));
        self.covers(vnode, token_of(name)) && self.selects_name(vnode, name) && is_owner
    }

    /// Whether `vnode` has been assigned `token`.
    pub(super) fn covers(&self, vnode: VnodeId, token: u32) -> bool {
        self.token_range_of(vnode).is_some_and(|token_range| token_range.covers(token))
    }

    /// The token range assigned to `vnode`. A vnode that never got an assignment covers everything if it is
    /// alone on the ring.
    pub(crate) fn token_range_of(&self, vnode: VnodeId) -> Option<TokenRange> {
        match self.vnode_state(vnode).ownership() {
            Ownership::Tokens(token_range) => Some(token_range),
            Ownership::Nothing => None,
            Ownership::All => {
                let ring = &self.cluster().topology()?.ring;
                ring.token_range(vnode).ok().filter(|_| ring.len() == 1)
            }
        }
    }

    /// Whether the local vnode states cover the ring, so that no migrating topic can be hidden. Check this
    /// before treating an unlisted topic as deleted.
    pub(crate) fn covers_ring(&self) -> bool {
        self.is_covered(|_| true)
    }

    /// Whether the local states of the included vnodes cover the whole ring.
    pub(super) fn is_covered(&self, include: impl Fn(VnodeId) -> bool) -> bool {
        let token_ranges = self.all_vnodes().into_iter().filter(|vnode| include(*vnode));
        let token_ranges: Vec<TokenRange> =
            token_ranges.filter_map(|vnode| self.token_range_of(vnode)).collect();
        cover_all(&token_ranges)
    }

    /// Updates the topic-to-vnode map after `vnode` applied a command.
    pub(super) fn update_routes(&mut self, vnode: VnodeId, command: &Bytes, reply: &Reply) {
        match reply {
            // A vnode that is still loading may replay the creation of a topic that has since moved.
            Reply::TopicCreated { root } => self.on_topic_seen(root.topic, vnode),
            Reply::TopicInserted => {
                if let Some(Command::InsertTopic { export, .. }) = Command::read(command) {
                    self.on_topic_seen(export.topic().0, vnode);
                }
            }
            Reply::TopicExtracted(Some(export)) => {
                let ring_version = self.vnode_state(vnode).ring_version();
                self.on_topic_migrated_out(vnode, export, ring_version, self.is_partial(vnode));
            }
            // The migration was aborted, so topics that seemed in transit are still at the source.
            Reply::MigrationEnded => {
                for topic in self.in_transit.keys().copied().collect::<Vec<_>>() {
                    self.on_topic_seen(topic, vnode);
                }
            }
            Reply::OwnershipSet => {
                self.index_topics(vnode);
                self.prune_in_transit();
            }
            Reply::TopicDeleted { .. } => {
                let live_topics: usize = self.vnodes().map(Vnode::topic_count).sum();
                if self.topics.len() > 2 * live_topics + DELETED_TOPICS_MAX {
                    let mut topics = std::mem::take(&mut self.topics);
                    topics.retain(|topic, owner| self.vnode_state(*owner).topic(*topic).is_some());
                    self.topics = topics;
                }
            }
            _ => {}
        }
    }

    /// Whether some vnode has a tombstone for the topic. A deletion is final, so stale metadata can answer.
    pub(crate) fn has_tombstone(&self, topic: TopicId) -> bool {
        self.vnodes().any(|vnode| vnode.has_deleted(topic))
    }

    /// Adds all topics of `vnode` to the topic-to-vnode map.
    pub(super) fn index_topics(&mut self, vnode: VnodeId) {
        let topics: Vec<TopicId> = self.vnode_state(vnode).topic_ids().collect();
        for topic in topics {
            // Only a topic that has moved needs the slower comparison of its two states.
            if self.in_transit.contains_key(&topic) || *self.topics.entry(topic).or_insert(vnode) != vnode {
                self.on_topic_seen(topic, vnode);
            }
        }
    }

    /// Updates routing after a snapshot replaced the state `before` of `vnode`.
    pub(super) fn on_snapshot_installed(&mut self, vnode: VnodeId, before: &Vnode) {
        self.end_view_if_complete(vnode);
        self.feeds.restart(vnode, self.vnode_state(vnode).applied());
        self.index_topics(vnode);
        let current = self.vnode_state(vnode);
        let missing = before
            .topic_ids()
            .filter(|topic| current.topic(*topic).is_none() && self.owner_of(*topic) == Some(vnode));
        let (deleted, migrated): (Vec<_>, Vec<_>) =
            missing.partition(|topic| before.topic(*topic).is_some_and(|row| current.owns(&row.name)));
        deleted.into_iter().for_each(|topic| self.on_topic_vanished(topic));
        self.on_topics_migrated_out(vnode, before, &migrated);
        self.prune_in_transit();
        if self.ready.1 {
            self.emit(InternalEvent::SnapshotInstalled(vnode));
        }
    }

    /// Records `vnode` as the owner of `topic`, unless a more recent state of the topic is known.
    pub(super) fn on_topic_seen(&mut self, topic: TopicId, vnode: VnodeId) {
        let Some(name) = self.vnode_state(vnode).topic(topic).map(|row| row.name.clone()) else { return };
        if self
            .in_transit
            .get(&topic)
            .is_some_and(|known| !is_at_least_as_recent(self.vnode_state(vnode), &known.state, topic))
        {
            return;
        }
        let current_owner =
            self.owner_of(topic).filter(|owner| self.vnode_state(*owner).topic(topic).is_some());
        let stays = current_owner.is_some_and(|current_owner| {
            current_owner == vnode || !self.is_newer_owner(vnode, current_owner, token_of(&name))
        });
        let was_in_transit = self.in_transit.remove(&topic).is_some();
        if stays && !was_in_transit {
            return;
        }
        let before = self.topics.insert(topic, vnode);
        if self.ready.1 && (was_in_transit || before.is_some_and(|before| before != vnode)) {
            self.emit(InternalEvent::TopicMigrated(topic));
        }
    }

    /// Of two vnodes that both list a topic at `token`, whether `candidate` is the more recent owner.
    fn is_newer_owner(&self, candidate: VnodeId, other: VnodeId, token: u32) -> bool {
        let rank = |vnode| (self.covers(vnode, token), self.vnode_state(vnode).ring_version());
        rank(candidate) > rank(other)
    }

    /// Handles topics that `vnode` had in state `before` and no longer has. They left at a later ring version
    /// than the one under which it owned them.
    fn on_topics_migrated_out(&mut self, vnode: VnodeId, before: &Vnode, topics: &[TopicId]) {
        for export in topics.iter().filter_map(|topic| before.export(*topic)) {
            let was_owner = before.owns(&export.topic().1.name);
            let ring_version = before.ring_version() + u64::from(was_owner);
            self.on_topic_migrated_out(vnode, &export, ring_version, before.is_partial());
        }
    }

    /// Handles a topic that left `vnode` at `ring_version` or later.
    fn on_topic_migrated_out(
        &mut self,
        vnode: VnodeId,
        export: &Export,
        ring_version: u64,
        is_partial: bool,
    ) {
        let (topic, row) = export.topic();
        if self.owner_of(topic) != Some(vnode) {
            return;
        }
        // The destination may be a partial view.
        self.want_name(&row.name);
        let (token, state) = (token_of(&row.name), export.clone().into_vnode());
        // Otherwise its groups would seem never to have committed.
        let state = if is_partial { state.restricted_to([topic]) } else { state };
        let has_topic = |other: &VnodeId| is_at_least_as_recent(self.vnode_state(*other), &state, topic);
        if let Some(other) = self.shards.keys().copied().find(has_topic) {
            return self.on_topic_seen(topic, other);
        }
        self.topics.remove(&topic);
        let in_transit = InTransit { state, token, ring_version };
        // Check now: the destination may already be so far ahead that no further entry will trigger the
        // check.
        if self.was_deleted(topic, &in_transit, &self.all_vnodes()) {
            return self.on_topic_vanished(topic);
        }
        self.in_transit.insert(topic, in_transit);
    }

    /// An in-transit topic was deleted if the vnode that now covers its token does not list it.
    fn was_deleted(&self, topic: TopicId, in_transit: &InTransit, vnodes: &[VnodeId]) -> bool {
        vnodes.iter().any(|vnode| {
            self.covers(*vnode, in_transit.token)
                && in_transit.state.topics().all(|(_, row)| self.selects_name(*vnode, &row.name))
                && self.vnode_state(*vnode).topic(topic).is_none()
                && self.vnode_state(*vnode).ring_version() >= in_transit.ring_version
        })
    }

    /// Drops in-transit topics that turn out to have been deleted.
    pub(super) fn prune_in_transit(&mut self) {
        if self.in_transit.is_empty() {
            return;
        }
        let vnodes = self.all_vnodes();
        let deleted: Vec<TopicId> = self
            .in_transit
            .iter()
            .filter(|(topic, in_transit)| self.was_deleted(**topic, in_transit, &vnodes))
            .map(|(topic, _)| *topic)
            .collect();
        for topic in deleted {
            self.in_transit.remove(&topic);
            self.on_topic_vanished(topic);
        }
    }

    /// Drops the state of vnodes that have left the ring.
    pub(super) fn drop_removed_vnodes(&mut self) {
        let removed: Vec<VnodeId> =
            self.shards.keys().copied().filter(|vnode| self.is_removed(*vnode)).collect();
        for vnode in removed {
            if self.host.has_replica(vnode) {
                continue;
            }
            self.views.remove(&vnode);
            let Some(shard) = self.shards.remove(&vnode) else { continue };
            let before = shard.state_machine.state();
            let entry: Vec<TopicId> = before.topics().map(|(topic, _)| topic).collect();
            self.on_topics_migrated_out(vnode, before, &entry);
            for (id, commit, deadline) in shard.commits {
                self.redirect_commit(id, commit, deadline);
            }
        }
        self.prune_in_transit();
    }

    /// Whether `vnode` has left the ring. This is permanent, because ids are never reused.
    pub(crate) fn is_removed(&self, vnode: VnodeId) -> bool {
        let Some(topology) = self.cluster().topology() else { return false };
        let is_joining = topology.joining_vnode().is_some_and(|(joining, _)| joining == vnode);
        vnode < topology.next_vnode && !is_joining && !topology.placements.contains_key(&vnode)
    }

    /// The vnodes on the ring, plus the joining vnode if there is one.
    pub(crate) fn all_vnodes(&self) -> Vec<VnodeId> {
        let Some(topology) = self.cluster().topology() else { return Vec::new() };
        topology.placements.keys().copied().chain(topology.joining_vnode().map(|(vnode, _)| vnode)).collect()
    }
}

/// Hashes a topic name to its ring token.
pub(super) fn token_of(name: &TopicName) -> u32 {
    KeyHash::Xxh32.of(name.as_str().as_bytes())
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
    intervals.sort_unstable();
    let reached = intervals
        .iter()
        .try_fold(0, |reached, (first, end)| if *first <= reached { Some(reached.max(*end)) } else { None });
    reached == Some(HASH_SLOTS)
}

/// Whether `state` has every range and segment of `topic` that `known` has. Prevents the stale state of a
/// former owner from rolling the topic back.
fn is_at_least_as_recent(state: &Vnode, known: &Vnode, topic: TopicId) -> bool {
    if state.topic(topic).map(|row| row.state) < known.topic(topic).map(|row| row.state) {
        return false;
    }
    let removed = |vnode: &Vnode| vnode.topic(topic).map_or(0, Topic::removed_ranges);
    removed(state) >= removed(known)
        && known.ranges_of(topic).all(|(id, known)| {
            state.is_range_removed(id)
                || state.range(id).is_some_and(|range| {
                    range.next_segment_seq >= known.next_segment_seq && range.sealed_end >= known.sealed_end
                })
        })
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
