//! Decides which topics this node keeps of the vnodes that it is not a member of.
//!
//! A name is asked of the vnodes that own, or are about to own, its token. An id does not reveal its vnode,
//! so the node asks the peer that sent it for the name, and failing that asks every vnode for the id.
//!
//! Invariants:
//! - The absence of a topic means nothing unless `has_name` or `has_id` holds.
//! - A topic is evicted only after a whole sweep interval without a request, and only if no owner uses it.
//! - Nothing is evicted while topics may be moving, because the former owner could supply older rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use peer::Message;
use peer::message::follow::{Follow, TopicKey};
use types::{NodeId, RaftIndex, TokenRange, TopicId, TopicName, VnodeId, limits};

use super::partial_view::View;
use super::routing::token_of;
use super::{CLUSTER, Metadata};
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::Timer;
use crate::runtime::tags::metadata::MetadataRpc;
use crate::runtime::{InternalEvent, Runtime};

const NAME_TIMEOUT: Duration = Duration::from_secs(1);
/// With this many wanted keys, a name is no longer added if a complete state shows that it has no topic.
pub(crate) const UNKNOWN_NAMES_MAX: usize = 16 * Follow::KEYS_MAX;

#[derive(Debug, Default)]
pub(super) struct Interest {
    /// Each key, and whether it was used since the last sweep. Includes the topics of complete states, which
    /// can become partial.
    wanted: BTreeMap<TopicKey, bool>,
    /// The names that peers gave for unknown ids since the last sweep. `None` until the peer has replied.
    names: BTreeMap<TopicId, Option<TopicName>>,
    /// Whether this node is, or could soon be, a non-member of some vnode.
    is_tracking: bool,
    /// Vnodes of which this node uses too many topics for a partial view. Reconsidered after each sweep.
    over_limit: BTreeSet<VnodeId>,
    /// The next vnode whose complete state can be made partial.
    to_restrict: Option<(VnodeId, Tokens)>,
    sweep: Scan<TopicKey>,
    /// The highest index that something waits for in each complete state. A new partial view must reach it.
    pub(super) awaited: BTreeMap<VnodeId, RaftIndex>,
}

type Tokens = [Option<TokenRange>; 3];

/// Whether a request about a topic can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Done,
    Pending,
    /// No member of the topic's vnode can be asked now.
    Unavailable,
}

impl Metadata {
    /// Whether requests must announce their topics with [`Self::load`].
    pub(crate) fn tracks_interest(&self) -> bool {
        self.interest.is_tracking
    }

    /// Starts loading the topic by the next tick, and postpones its eviction.
    pub(crate) fn want_name(&mut self, name: &TopicName) {
        self.want(TopicKey::Name(name.clone()));
    }

    /// Like [`Self::want_name`]. An unknown id costs one poll of every vnode.
    pub(crate) fn want_topic(&mut self, topic: TopicId) {
        self.want(self.name_of(topic).map_or(TopicKey::Id(topic), TopicKey::Name));
    }

    fn want(&mut self, key: TopicKey) {
        if let Some(is_used) = self.interest.wanted.get_mut(&key) {
            *is_used = true;
            return;
        }
        for (vnode, view) in &mut self.views {
            self.views_to_poll.extend(view.add(&key).then_some(*vnode));
        }
        self.interest.wanted.insert(key, true);
    }

    pub(super) fn name_of(&self, topic: TopicId) -> Option<TopicName> {
        let row = self.state_for(topic).topic(topic);
        row.map(|row| row.name.clone()).or_else(|| self.interest.names.get(&topic)?.clone())
    }

    /// Starts loading the topic of a request, which came from `peer` if that is set. May be repeated.
    pub(crate) fn load(&mut self, rt: &mut Runtime, key: &TopicKey, peer: Option<NodeId>) -> Load {
        let (name, is_loaded) = match key {
            TopicKey::Name(name) => (Some(name.clone()), self.has_name(name)),
            TopicKey::Id(topic) => (self.name_of(*topic), self.has_id(*topic)),
        };
        let is_full =
            peer.is_none() && self.interest.wanted.len() + self.interest.names.len() >= limits::TOPICS_MAX;
        let wanted = name.clone().map_or_else(|| key.clone(), TopicKey::Name);
        match (wanted, peer) {
            (key, _) if self.interest.wanted.contains_key(&key) => self.want(key),
            _ if is_full => {}
            // Made-up names can make a view complete, but must not use up the limit.
            (TopicKey::Name(name), _)
                if self.ignores_unknown_names(self.vnode_for_name(&name))
                    && is_loaded
                    && self.topic_by_name(&name).is_none() => {}
            (TopicKey::Id(_), _) if is_loaded => {}
            (TopicKey::Id(topic), Some(peer)) => {
                if self.interest.names.insert(topic, None).is_none() {
                    rt.call(peer, MetadataRpc::TopicName(topic), Message::TopicName(topic), NAME_TIMEOUT);
                }
            }
            (key, _) => self.want(key),
        }
        if is_loaded {
            return Load::Done;
        }
        self.poll_views(rt);
        let is_reachable = |vnode| {
            self.is_loaded(vnode)
                && self.placement(vnode).iter().any(|node| *node == self.node || self.is_connected(*node))
        };
        let can_load = !is_full && name.is_none_or(|name| is_reachable(self.vnode_for_name(&name)));
        if can_load { Load::Pending } else { Load::Unavailable }
    }

    fn ignores_unknown_names(&self, vnode: VnodeId) -> bool {
        self.interest.over_limit.contains(&vnode)
            || !self.is_partial(vnode) && self.interest.wanted.len() >= UNKNOWN_NAMES_MAX
    }

    #[cfg(test)]
    pub(crate) fn wanted_count(&self) -> usize {
        self.interest.wanted.len()
    }

    pub(super) fn poll_views(&mut self, rt: &mut Runtime) {
        std::mem::take(&mut self.views_to_poll).into_iter().for_each(|vnode| self.poll_view(rt, vnode));
    }

    pub(super) fn on_topic_name(&mut self, topic: TopicId, response: Option<Message>) {
        match response {
            Some(Message::TopicNameReply(name @ Some(_))) => self.interest.names.insert(topic, name),
            _ => self.interest.names.remove(&topic),
        };
        self.want_topic(topic);
        self.announce_next_step();
    }

    /// Whether the local state of `vnode` would list a topic with this name.
    pub(super) fn selects_name(&self, vnode: VnodeId, name: &TopicName) -> bool {
        self.views.get(&vnode).is_none_or(|view| view.loaded.contains(&TopicKey::Name(name.clone())))
    }

    /// Whether partial views hide no topic with this name.
    pub(super) fn has_name(&self, name: &TopicName) -> bool {
        if self.views.is_empty() {
            return true;
        }
        let vnode = self.vnode_for_name(name);
        self.covers(vnode, token_of(name)) && self.selects_name(vnode, name)
            || self.topic_by_name(name).is_some()
    }

    /// Whether partial views hide no topic with this id.
    pub(super) fn has_id(&self, topic: TopicId) -> bool {
        self.views.is_empty()
            || self.owner_of(topic).is_some()
            || self.name_of(topic).is_some_and(|name| self.has_name(&name) && !self.may_hide(&name))
            || self.has_tombstone(topic)
            || self.views.values().all(|view| view.loaded.contains(&TopicKey::Id(topic)))
                && self.covers_ring()
    }

    /// Whether the topic was looked up by its name in a partial view, which brings no earlier tombstones.
    pub(crate) fn may_lack_tombstone(&self, topic: TopicId) -> bool {
        self.name_of(topic).is_some_and(|name| self.is_partial(self.vnode_for_name(&name)))
    }

    /// Whether a view owns the name but has not loaded it. A stale ring can still route the name elsewhere.
    fn may_hide(&self, name: &TopicName) -> bool {
        self.views.keys().any(|vnode| self.covers(*vnode, token_of(name)) && !self.selects_name(*vnode, name))
    }

    /// Decides which vnodes are partial, and which names each is asked for. Called on every tick.
    pub(super) fn update_views(&mut self, rt: &mut Runtime) {
        let Some(topology) = self.cluster().topology() else { return };
        let current: BTreeMap<_, _> = topology.ring.token_ranges().collect();
        let next: BTreeMap<_, _> = topology.ring_after().token_ranges().collect();
        self.interest.to_restrict = None;
        for vnode in self.all_vnodes() {
            let tokens =
                [self.token_range_of(vnode), current.get(&vnode).copied(), next.get(&vnode).copied()];
            // The lease holder copies topics from its local state. A node's byte limit weighs all segments.
            let needs_all =
                tokens[1] != tokens[2] && self.leads(CLUSTER) || rt.config.retention.node_bytes_max.is_some();
            if let Some(view) = self.views.get_mut(&vnode) {
                view.needs_snapshot |= needs_all;
                if std::mem::replace(&mut view.tokens, tokens) != tokens {
                    for key in self.interest.wanted.keys() {
                        view.add(key);
                    }
                }
                self.views_to_poll.insert(vnode);
            } else if !needs_all && self.may_restrict(vnode) {
                if self.vnode_state(vnode).topic_count() == 0 {
                    self.restrict(rt, vnode, tokens);
                } else if rt.is_serving() && self.is_loaded(vnode) {
                    self.interest.to_restrict = Some((vnode, tokens));
                }
            }
        }
        if self.interest.to_restrict.is_some() && self.is_ring_settled() {
            rt.timers.set(Timer::RestrictVnode, rt.now);
        }
        self.interest.is_tracking = !self.views.is_empty()
            || self.interest.to_restrict.is_some()
            || current.keys().any(|vnode| !self.placement(*vnode).contains(&self.node))
            || self.cluster().nodes().count() > rt.config.vnode_replicas;
        if (self.interest.is_tracking || !self.interest.wanted.is_empty())
            && rt.timers.deadline(Timer::EvictTopics).is_none()
        {
            rt.after(rt.config.topic_idle, Timer::EvictTopics);
        }
    }

    fn may_restrict(&self, vnode: VnodeId) -> bool {
        !self.hosts_group(vnode)
            && !self.is_catching_up(vnode)
            && !self.placement(vnode).contains(&self.node)
            && !self.interest.over_limit.contains(&vnode)
    }

    /// Whether the local states show every ring change as finished.
    fn is_ring_settled(&self) -> bool {
        let agrees = |(vnode, tokens)| !self.is_loaded(vnode) || self.token_range_of(vnode) == Some(tokens);
        let topology = self.cluster().topology().filter(|topology| topology.pending.is_none());
        self.in_transit.is_empty()
            && topology.is_some_and(|topology| topology.ring.token_ranges().all(agrees))
    }

    /// Makes one complete state partial, for example after this node has left the vnode's Raft group.
    pub(crate) fn restrict_next_vnode(&mut self, rt: &mut Runtime, is_in_use: impl Fn(TopicId) -> bool) {
        let Some((vnode, tokens)) = self.interest.to_restrict.take() else { return };
        if self.may_restrict(vnode) && self.is_ring_settled() && !self.is_removed(vnode) {
            let used = self.vnode_state(vnode).topics().filter(|(topic, _)| is_in_use(*topic));
            let names: Vec<_> = used.map(|(_, row)| row.name.clone()).take(Follow::KEYS_MAX).collect();
            names.iter().for_each(|name| self.want_name(name));
            self.restrict(rt, vnode, tokens);
            self.drain(rt);
        }
    }

    fn restrict(&mut self, rt: &mut Runtime, vnode: VnodeId, tokens: Tokens) {
        let (state, mut view) = (self.vnode_state(vnode), View::default());
        (view.through, view.tokens) = (self.applied_index(vnode), tokens);
        let keys = self.interest.wanted.keys().filter(|key| view.may_hold(key));
        view.loaded = keys.take(Follow::KEYS_MAX).cloned().collect();
        // The margin keeps a vnode near the limit from switching back and forth.
        if view.loaded.len() > Follow::KEYS_MAX / 4 * 3 {
            self.interest.over_limit.insert(vnode);
            return;
        }
        let partial = state.restricted_to(view.loaded.iter().filter_map(|key| match key {
            TopicKey::Name(name) => state.topic_by_name(name).map(|(topic, _)| topic),
            TopicKey::Id(topic) => Some(*topic),
        }));
        let complete = std::mem::replace(self.state_mut(vnode), partial);
        view.until = self.interest.awaited.remove(&vnode).unwrap_or_default();
        self.views.insert(vnode, view);
        self.views_to_poll.insert(vnode);
        self.observer.remove(vnode);
        self.feeds.restart(vnode, complete.applied());
        self.select_by_name(vnode, &[]);
        for topic in complete.topic_ids() {
            if self.vnode_state(vnode).topic(topic).is_none() {
                self.on_evicted(vnode, topic);
            }
        }
        if complete.topic_count() > 0 {
            rt.discard(complete);
        }
    }

    /// Runs one step of the sweep that evicts idle topics.
    pub(crate) fn evict_idle_topics(&mut self, rt: &mut Runtime, is_in_use: impl Fn(TopicId) -> bool) {
        if !rt.is_serving() || !self.is_ring_settled() {
            return;
        }
        let Interest { wanted, sweep, names, over_limit, .. } = &mut self.interest;
        let (mut budget, mut idle) = (rt.config.scan_batch_max, Vec::new());
        let keys =
            wanted.range_mut((sweep.last().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let keys_after = |_| keys.map(|(key, is_used)| (key.clone(), is_used));
        let is_finished = sweep.step(&mut budget, keys_after, |key, is_used| {
            idle.extend((!std::mem::take(is_used)).then_some(key));
            Visit::Cost(1)
        });
        if is_finished {
            names.clear();
            over_limit.clear();
        } else {
            rt.after(STEP_PAUSE, Timer::EvictTopics);
        }
        for key in idle {
            let topic = match &key {
                TopicKey::Name(name) => self.topic_by_name(name).map(|(topic, _)| topic),
                // A known topic is kept by its name.
                TopicKey::Id(topic) => Some(*topic).filter(|topic| self.owner_of(*topic).is_none()),
            };
            if !topic.is_some_and(&is_in_use) {
                self.evict(&key);
            }
        }
        self.drain(rt);
    }

    fn evict(&mut self, key: &TopicKey) {
        self.interest.wanted.remove(key);
        let vnodes = self.views.iter_mut().filter_map(|(vnode, view)| view.remove(key).then_some(*vnode));
        for vnode in vnodes.collect::<Vec<_>>() {
            self.views_to_poll.insert(vnode);
            if let TopicKey::Name(name) = key
                && let Some((topic, _)) = self.vnode_state(vnode).topic_by_name(name)
            {
                // A view that still selected the id would claim that the topic does not exist.
                self.evict(&TopicKey::Id(topic));
                self.state_mut(vnode).evict(topic);
                self.on_evicted(vnode, topic);
            }
        }
    }

    fn on_evicted(&mut self, vnode: VnodeId, topic: TopicId) {
        if self.owner_of(topic) == Some(vnode) {
            self.topics.remove(&topic);
            self.names.forget(topic);
            self.emit(InternalEvent::TopicEvicted(topic));
        }
    }
}
