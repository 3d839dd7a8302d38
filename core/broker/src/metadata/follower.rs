//! Follows the Raft groups whose state no local replica supplies, and decides which of their topics to keep.
//!
//! A name is asked of the vnodes that own, or are about to own, its token. An id does not reveal its vnode,
//! so the node asks the peer that sent it for the name, and failing that asks every vnode for the id.
//!
//! Invariants:
//! - A vnode has a `View` here, and a `Selection` in the catalog, exactly while its local state is partial.
//! - A topic is evicted only after a whole sweep interval without a request, and only if no owner uses it.
//! - Nothing is evicted while topics may be moving, because the former owner could supply older rows.

use std::ops::Bound;
use std::time::Duration;

use metadata::vnode::{SnapshotError, Vnode};
use peer::Message;
use peer::message::follow::{Changes, Follow, FollowReply, TopicKey};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, RaftIndex, TopicId, TopicName, VnodeId, limits};

use super::CLUSTER;
use super::catalog::{Catalog, Selection};
use super::feed::{selected_by, with_namesakes};
use super::isolated_replica::Isolation;
use super::observer::{self, Observer};
use super::partial_view::{Poll, Tokens, View};
use super::raft_groups::RaftGroups;
use crate::api::event::RpcId;
use crate::runtime::Runtime;
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::Timer;
use crate::runtime::tags::metadata::MetadataRpc;

/// A complete state becomes partial in one step, which copies the topics in use. With more ranges, it stays complete.
const COPIED_RANGES_MAX: u64 = 20_000;
const NAME_TIMEOUT: Duration = Duration::from_secs(1);
/// With this many wanted keys, a name is no longer added if a complete state shows that it has no topic.
pub(crate) const UNKNOWN_NAMES_MAX: usize = 16 * Follow::KEYS_MAX;

#[derive(Debug, Default)]
pub(crate) struct Follower {
    /// Follows whole groups.
    pub(super) observer: Observer,
    isolation: Isolation,
    views: SortedMap<VnodeId, View>,
    views_to_poll: SortedSet<VnodeId>,
    /// Each key, and whether it was used since the last sweep. Includes the topics of complete states, which
    /// can become partial.
    wanted: SortedMap<TopicKey, bool>,
    /// The unknown ids whose names were asked of a peer since the last sweep.
    asked: SortedSet<TopicId>,
    /// Whether this node is, or could soon be, a non-member of some vnode.
    is_tracking: bool,
    /// Vnodes of which this node uses too many topics for a partial view. Reconsidered after each sweep.
    over_limit: SortedSet<VnodeId>,
    /// The next vnode whose complete state can be made partial.
    to_restrict: Option<(VnodeId, Tokens)>,
    sweep: Scan<TopicKey>,
    /// The highest index that something waits for in each complete state. A new partial view must reach it.
    awaited: SortedMap<VnodeId, RaftIndex>,
}

/// Whether a request about a topic can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Done,
    Pending,
    /// No member of the topic's vnode can be asked now.
    Unavailable,
}

/// Which topics are wanted.
impl Follower {
    /// Whether requests must announce their topics with [`Self::load`].
    pub(crate) fn tracks_interest(&self) -> bool {
        self.is_tracking
    }

    /// Starts loading the topic by the next tick, and postpones its eviction.
    pub(crate) fn want_name(&mut self, meta: &Catalog, name: &TopicName) {
        self.want(meta, TopicKey::Name(name.clone()));
    }

    /// Like [`Self::want_name`]. An unknown id costs one poll of every vnode.
    pub(crate) fn want_topic(&mut self, meta: &Catalog, topic: TopicId) {
        self.want(meta, meta.name_of(topic).map_or(TopicKey::Id(topic), TopicKey::Name));
    }

    fn want(&mut self, meta: &Catalog, key: TopicKey) {
        if let Some(is_used) = self.wanted.get_mut(&key) {
            *is_used = true;
            return;
        }
        for (vnode, view) in &mut self.views {
            self.views_to_poll.extend(view.add(&meta.selections()[vnode], &key).then_some(*vnode));
        }
        self.wanted.insert(key, true);
    }

    /// Starts loading the topic of a request, which came from `peer` if that is set. May be repeated.
    pub(crate) fn load(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        raft: &RaftGroups,
        key: &TopicKey,
        peer: Option<NodeId>,
    ) -> Load {
        let (name, is_loaded) = match key {
            TopicKey::Name(name) => (Some(name.clone()), meta.has_name(name)),
            TopicKey::Id(topic) => (meta.name_of(*topic), meta.has_id(*topic)),
        };
        let is_full = peer.is_none() && self.wanted.len() + self.asked.len() >= limits::TOPICS_MAX;
        let wanted = name.clone().map_or_else(|| key.clone(), TopicKey::Name);
        match (wanted, peer) {
            (key, _) if self.wanted.contains_key(&key) => self.want(meta, key),
            _ if is_full => {}
            // Made-up names can make a view complete, but must not use up the limit.
            (TopicKey::Name(name), _)
                if self.ignores_unknown_names(meta, meta.vnode_for_name(&name))
                    && is_loaded
                    && meta.topic_by_name(&name).is_none() => {}
            (TopicKey::Id(_), _) if is_loaded => {}
            (TopicKey::Id(topic), Some(peer)) => {
                if self.asked.insert(topic) {
                    rt.call(peer, MetadataRpc::TopicName(topic), Message::TopicName(topic), NAME_TIMEOUT);
                }
            }
            (key, _) => self.want(meta, key),
        }
        if is_loaded {
            return Load::Done;
        }
        self.poll_views(rt, meta, raft);
        let is_reachable = |vnode| {
            meta.is_loaded(vnode) && meta.placement(vnode).iter().any(|node| raft.reaches_vote_of(*node))
        };
        let can_load = !is_full && name.is_none_or(|name| is_reachable(meta.vnode_for_name(&name)));
        if can_load { Load::Pending } else { Load::Unavailable }
    }

    fn ignores_unknown_names(&self, meta: &Catalog, vnode: VnodeId) -> bool {
        self.over_limit.contains(&vnode) || !meta.is_partial(vnode) && self.wanted.len() >= UNKNOWN_NAMES_MAX
    }

    #[cfg(test)]
    pub(crate) fn wanted_count(&self) -> usize {
        self.wanted.len()
    }

    pub(super) fn on_topic_name(
        &mut self,
        rt: &mut Runtime,
        meta: &mut Catalog,
        topic: TopicId,
        response: Option<Message>,
    ) {
        if let Some(Message::TopicNameReply(Some(name))) = response {
            self.asked.insert(topic);
            meta.peer_names_mut().insert(topic, name);
        } else {
            self.asked.remove(&topic);
            meta.peer_names_mut().remove(&topic);
        }
        self.want_topic(meta, topic);
        rt.announce_metadata_step();
    }

    /// Adds the names of the topics that arrived by their id or because of a local replica. Only a name
    /// follows its topic to another vnode.
    pub(super) fn select_by_name(&mut self, meta: &mut Catalog, vnode: VnodeId, added: &[TopicId]) {
        let ids = meta.selections()[&vnode].loaded.range(TopicKey::Id(TopicId(0))..);
        let ids = ids.filter_map(|key| if let TopicKey::Id(id) = key { Some(id) } else { None });
        let rows = ids.chain(added).filter_map(|topic| meta.vnode_state(vnode).stored(*topic));
        for name in rows.map(|row| row.name.clone()).collect::<Vec<_>>() {
            if selection_mut(meta, vnode).loaded.insert(TopicKey::Name(name.clone())) {
                self.want_name(meta, &name);
            }
        }
    }

    /// Runs one step of the sweep that evicts idle topics.
    pub(crate) fn evict_idle_topics(
        &mut self,
        rt: &mut Runtime,
        meta: &mut Catalog,
        is_in_use: impl Fn(TopicId) -> bool,
    ) {
        if !rt.is_serving() || !is_ring_settled(meta) {
            return;
        }
        let Self { wanted, sweep, asked, over_limit, .. } = self;
        let mut budget = rt.config.scan_batch_max;
        let mut idle = Vec::new();
        let keys =
            wanted.range_mut((sweep.last().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let keys_after = |_| keys.map(|(key, is_used)| (key.clone(), is_used));
        let is_finished = sweep.step(&mut budget, keys_after, |key, is_used| {
            idle.extend((!std::mem::take(is_used)).then_some(key));
            Visit::Cost(1)
        });
        if is_finished {
            asked.clear();
            meta.peer_names_mut().clear();
            over_limit.clear();
        } else {
            rt.after(STEP_PAUSE, Timer::EvictTopics);
        }
        for key in idle {
            let is_in_use = |topic| is_in_use(topic) || is_listed(rt, meta, topic);
            let is_used = match &key {
                TopicKey::Name(name) => {
                    meta.vnodes().flat_map(|it| it.topics_named(name)).any(|(topic, _)| is_in_use(topic))
                }
                // A known topic is kept by its name.
                TopicKey::Id(topic) => meta.owner_of(*topic).is_none() && is_in_use(*topic),
            };
            if !is_used {
                self.evict(rt, meta, &key);
            }
        }
        rt.wake_metadata();
    }

    fn evict(&mut self, rt: &mut Runtime, meta: &mut Catalog, key: &TopicKey) {
        self.wanted.remove(key);
        let vnodes = self
            .views
            .iter_mut()
            .filter_map(|(vnode, view)| view.remove(selection_mut(meta, *vnode), key).then_some(*vnode));
        for vnode in vnodes.collect::<Vec<_>>() {
            self.views_to_poll.insert(vnode);
            let TopicKey::Name(_) = key else { continue };
            for topic in selected_by(meta.vnode_state(vnode), key) {
                // A view that still selected the id would claim that the topic does not exist.
                self.evict(rt, meta, &TopicKey::Id(topic));
                meta.machine_mut(vnode).state_mut().evict(topic);
                meta.on_evicted(rt, vnode, topic);
            }
        }
    }
}

/// How each group is followed.
impl Follower {
    pub(super) fn tick(&mut self, rt: &mut Runtime, meta: &mut Catalog, raft: &RaftGroups) {
        self.isolation.bypass_replicas(rt, meta, raft);
        self.isolation.check_isolation(rt, meta, raft);
        self.update_views(rt, meta, raft);
        self.update_observed_groups(meta, raft);
    }

    /// Whether the local replica of `vnode` is cut off from its leader, although some peer is reachable.
    pub(crate) fn is_isolated_from(&self, vnode: VnodeId) -> bool {
        self.isolation.is_isolated_from(vnode)
    }

    /// Observes every group that has neither an up-to-date local replica nor a partial view.
    fn update_observed_groups(&mut self, meta: &Catalog, raft: &RaftGroups) {
        if raft.connected_peers().is_empty() {
            return;
        }
        let groups = std::iter::once(CLUSTER).chain(meta.all_vnodes());
        let groups = groups.filter(|group| self.views.get(group).is_none_or(|view| view.needs_snapshot));
        let observed: Vec<VnodeId> = groups.filter(|group| raft.is_observed(meta, *group)).collect();
        self.observer.set_groups(observed.into_iter());
    }

    /// Decides which vnodes are partial, and which names each is asked for. Called on every tick.
    fn update_views(&mut self, rt: &mut Runtime, meta: &mut Catalog, raft: &RaftGroups) {
        let Some(topology) = meta.cluster().topology() else { return };
        let current: SortedMap<_, _> = topology.ring.token_ranges().collect();
        let next: SortedMap<_, _> = topology.ring_after().token_ranges().collect();
        self.to_restrict = None;
        for vnode in meta.all_vnodes() {
            let tokens =
                [meta.token_range_of(vnode), current.get(&vnode).copied(), next.get(&vnode).copied()];
            // The lease holder copies topics from its local state. A node's byte limit weighs all segments.
            let needs_all = tokens[1] != tokens[2] && raft.leads(CLUSTER)
                || rt.config.settings().node_bytes_max.is_some();
            if let Some(view) = self.views.get_mut(&vnode) {
                view.needs_snapshot |= needs_all;
                if std::mem::replace(&mut view.tokens, tokens) != tokens {
                    for key in self.wanted.keys() {
                        view.add(&meta.selections()[&vnode], key);
                    }
                }
                self.views_to_poll.insert(vnode);
            } else if !needs_all && self.may_restrict(rt, meta, raft, vnode) {
                let state = meta.vnode_state(vnode);
                if state.topic_count() + state.trash_counts().0 == 0 {
                    self.restrict(rt, meta, raft, vnode, tokens);
                } else if rt.is_serving() && meta.is_loaded(vnode) {
                    self.to_restrict = Some((vnode, tokens));
                }
            }
        }
        if self.to_restrict.is_some() && is_ring_settled(meta) {
            rt.timers.set(Timer::RestrictVnode, rt.now);
        }
        self.is_tracking = !self.views.is_empty()
            || self.to_restrict.is_some()
            || current.keys().any(|vnode| !meta.placement(*vnode).contains(&rt.config.node))
            || meta.cluster().nodes().count() > rt.config.settings().vnode_replicas;
        if (self.is_tracking || !self.wanted.is_empty()) && rt.timers.deadline(Timer::EvictTopics).is_none() {
            rt.after(rt.config.topic_idle, Timer::EvictTopics);
        }
    }

    fn may_restrict(&self, rt: &Runtime, meta: &Catalog, raft: &RaftGroups, vnode: VnodeId) -> bool {
        !raft.hosts_group(vnode)
            && !meta.is_catching_up(vnode)
            && !meta.placement(vnode).contains(&rt.config.node)
            && !self.over_limit.contains(&vnode)
    }

    /// Makes one complete state partial, for example after this node has left the vnode's Raft group.
    pub(crate) fn restrict_next_vnode(
        &mut self,
        rt: &mut Runtime,
        meta: &mut Catalog,
        raft: &RaftGroups,
        is_in_use: impl Fn(TopicId) -> bool,
    ) {
        let Some((vnode, tokens)) = self.to_restrict.take() else { return };
        if self.may_restrict(rt, meta, raft, vnode) && is_ring_settled(meta) && !meta.is_removed(vnode) {
            let is_in_use = |topic| is_in_use(topic) || is_listed(rt, meta, topic);
            let used = meta.vnode_state(vnode).all_topics().filter(|(topic, _)| is_in_use(*topic));
            let names: Vec<_> = used.map(|(_, row)| row.name.clone()).take(Follow::KEYS_MAX).collect();
            names.iter().for_each(|name| self.want_name(meta, name));
            self.restrict(rt, meta, raft, vnode, tokens);
            rt.wake_metadata();
        }
    }

    fn restrict(
        &mut self,
        rt: &mut Runtime,
        meta: &mut Catalog,
        raft: &RaftGroups,
        vnode: VnodeId,
        tokens: Tokens,
    ) {
        let state = meta.vnode_state(vnode);
        let mut view = View::default();
        view.tokens = tokens;
        let keys = self.wanted.keys().filter(|key| view.may_hold(key));
        let loaded = keys.take(Follow::KEYS_MAX).cloned().collect();
        let selection = Selection { through: raft.applied_index(meta, vnode), loaded };
        let selected = selection.loaded.iter().flat_map(|key| selected_by(state, key));
        let topics = with_namesakes(state, selected.collect());
        let ranges: u64 = topics.iter().filter_map(|id| state.stored(*id)).map(|row| row.range_count()).sum();
        // The margin keeps a vnode near the limit from switching back and forth.
        if selection.loaded.len() > Follow::KEYS_MAX / 4 * 3 || ranges > COPIED_RANGES_MAX {
            self.over_limit.insert(vnode);
            return;
        }
        let partial = state.restricted_to(topics);
        let complete = std::mem::replace(meta.machine_mut(vnode).state_mut(), partial);
        view.until = self.awaited.remove(&vnode).unwrap_or_default();
        self.views.insert(vnode, view);
        meta.selections_mut().insert(vnode, selection);
        self.views_to_poll.insert(vnode);
        self.observer.remove(vnode);
        self.select_by_name(meta, vnode, &[]);
        for topic in complete.topic_ids() {
            if meta.vnode_state(vnode).stored(topic).is_none() {
                meta.on_evicted(rt, vnode, topic);
            }
        }
        if complete.topic_count() > 0 {
            rt.discard(complete);
        }
    }

    /// Drops the view of a vnode whose state is complete again.
    pub(super) fn end_view(&mut self, meta: &mut Catalog, vnode: VnodeId) {
        meta.selections_mut().remove(&vnode);
        // The state may become partial again before it reaches the awaited index.
        self.awaited.extend(self.views.remove(&vnode).map(|view| (vnode, view.until)));
    }

    pub(super) fn on_vnode_dropped(&mut self, vnode: VnodeId) {
        self.views.remove(&vnode);
        self.awaited.remove(&vnode);
    }
}

/// Polls.
impl Follower {
    /// Brings a partial view to `index`, which `node` has applied. If the view selects that entry, a poll
    /// that is already at `node` gets until the next tick to deliver it.
    pub(super) fn catch_up(
        &mut self,
        rt: &Runtime,
        meta: &Catalog,
        vnode: VnodeId,
        index: RaftIndex,
        node: NodeId,
        is_selected: bool,
    ) {
        let Some(view) = self.views.get_mut(&vnode) else {
            let awaited = self.awaited.entry(vnode).or_default();
            *awaited = index.max(*awaited);
            return;
        };
        if meta.selections()[&vnode].through < index {
            let is_polling = view.await_index(rt.now, index, node);
            self.views_to_poll.extend((!is_selected || !is_polling).then_some(vnode));
        }
    }

    pub(super) fn send_polls(&mut self, rt: &mut Runtime, meta: &mut Catalog, raft: &RaftGroups) {
        meta.take_migrated_out().iter().for_each(|name| self.want_name(meta, name));
        self.poll_views(rt, meta, raft);
        for group in self.observer.due(rt.now) {
            let applied = raft.applied_index(meta, group);
            let is_partial = meta.is_partial(group);
            let from = if is_partial { applied.max(RaftIndex(1)) } else { applied.next() };
            let choose = |source: Option<NodeId>, failures| {
                source
                    .filter(|node| raft.is_connected(*node))
                    .or_else(|| raft.candidate(meta, group, failures))
            };
            self.observer.poll(group, from, choose, |to, mut request| {
                if is_partial {
                    // Resuming a transfer that does not exist starts a new one.
                    request.snapshot_progress.get_or_insert((RaftIndex::ZERO, 0));
                }
                let tag = MetadataRpc::Observe(group, from);
                rt.call(to, tag, Message::Observe(request), observer::RPC_TIMEOUT)
            });
        }
    }

    fn poll_views(&mut self, rt: &mut Runtime, meta: &Catalog, raft: &RaftGroups) {
        while let Some(vnode) = self.views_to_poll.pop_first() {
            if let Some(view) = self.views.get_mut(&vnode) {
                view.poll(rt, meta, raft, vnode);
            }
        }
    }

    /// The next tick repeats the polls that `node` has dropped.
    pub(crate) fn on_polls_dropped(&mut self, node: NodeId) {
        for view in self.views.values_mut() {
            view.abandon_poll_at(node);
        }
    }

    /// Returns the changes to apply, with their decoded rows. [`Self::on_changes_applied`] must follow.
    pub(super) fn on_follow_reply(
        &mut self,
        rt: &mut Runtime,
        meta: &mut Catalog,
        vnode: VnodeId,
        rpc: RpcId,
        response: Option<Message>,
    ) -> Option<(Poll, Changes, Vnode)> {
        let view = self.views.get_mut(&vnode)?;
        let poll = view.take_poll(rpc)?;
        self.views_to_poll.insert(vnode);
        let applied = meta.last_command(vnode);
        let through = meta.selections()[&vnode].through;
        match response {
            Some(Message::FollowReply(FollowReply::Changes(changes))) if changes.through >= through => {
                match Vnode::decode_snapshot_up_to(rt.config.build.version(), changes.rows.clone()) {
                    Ok(rows) if (applied..=changes.through).contains(&rows.applied()) => {
                        return Some((poll, changes, rows));
                    }
                    Err(SnapshotError::UnsupportedVersion(version)) => {
                        meta.machine_mut(vnode).state_mut().halt(version);
                        meta.report_unsupported_version(rt, vnode, Some(version));
                    }
                    _ => view.on_refused(rt.now, &poll, None),
                }
            }
            response => view.on_refused(rt.now, &poll, response),
        }
        None
    }

    pub(super) fn on_changes_applied(
        &mut self,
        rt: &Runtime,
        meta: &mut Catalog,
        vnode: VnodeId,
        poll: Poll,
        through: RaftIndex,
    ) {
        let view = self.views.get_mut(&vnode).expect("the vnode's state is partial");
        view.on_applied(rt.now, selection_mut(meta, vnode), poll, through);
    }
}

fn selection_mut(meta: &mut Catalog, vnode: VnodeId) -> &mut Selection {
    meta.selections_mut().get_mut(&vnode).expect("the vnode's state is partial")
}

/// Whether a segment of the topic lists this node. Its disk may have lost them all, which it must be able to report.
fn is_listed(rt: &Runtime, meta: &Catalog, topic: TopicId) -> bool {
    meta.state_for(topic).has_segment_on(topic, rt.config.node)
}

/// Whether the local states show every ring change as finished.
fn is_ring_settled(meta: &Catalog) -> bool {
    let agrees = |(vnode, tokens)| !meta.is_loaded(vnode) || meta.token_range_of(vnode) == Some(tokens);
    let topology = meta.cluster().topology().filter(|topology| topology.pending.is_none());
    meta.in_transit().next().is_none()
        && topology.is_some_and(|topology| topology.ring.token_ranges().all(agrees))
}
