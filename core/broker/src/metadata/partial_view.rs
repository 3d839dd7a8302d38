//! A non-member's side of partial views: polls a member for the changes to the topics that this node uses.
//!
//! Invariants:
//! - A vnode has a `View` exactly while its local state is partial.
//! - That state is the vnode's state at `through`, restricted to the topics that `loaded` selects. The name
//!   of each of them is in `loaded`.
//! - `through` never decreases, so a topic that is loaded again is no older than when it was evicted.

use std::collections::BTreeSet;
use std::time::Duration;

use metadata::vnode::{SnapshotError, Vnode};
use peer::Message;
use peer::message::follow::{Changes, Follow, FollowReply, TopicKey};
use raft::Entry;
use types::{Instant, NodeId, RaftIndex, TokenRange, TopicId, VnodeId};

use super::Metadata;
use super::routing::token_of;
use crate::api::event::RpcId;
use crate::runtime::tags::metadata::MetadataRpc;
use crate::runtime::{InternalEvent, Runtime};

/// An idle poll lasts this long for each view, so idle traffic does not depend on the number of vnodes.
const IDLE_WAIT_MS: u32 = 5_000;
/// How long a lagging member may hold a poll that something waits for.
const URGENT_WAIT_MS: u32 = 500;
/// Added to the wait, to give the RPC's timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) through: RaftIndex,
    pub(super) loaded: BTreeSet<TopicKey>,
    missing: BTreeSet<TopicKey>,
    /// The tokens that the vnode owns by its own state, by the ring, and after the pending ring change.
    pub(super) tokens: [Option<TokenRange>; 3],
    /// Polling has stopped, and the observer fetches the vnode's snapshot.
    pub(super) needs_snapshot: bool,
    /// The highest index that something waits for.
    pub(super) until: RaftIndex,
    poll: Option<Poll>,
    source: Option<NodeId>,
    /// Consecutive failed polls.
    failures: usize,
    retry_at: Instant,
}

#[derive(Debug)]
struct Poll {
    rpc: RpcId,
    node: NodeId,
    missing: BTreeSet<TopicKey>,
    until: RaftIndex,
    is_urgent: bool,
}

impl View {
    /// Whether the topic can be in this vnode.
    pub(super) fn may_hold(&self, key: &TopicKey) -> bool {
        let TopicKey::Name(name) = key else { return true };
        self.tokens.iter().flatten().any(|tokens| tokens.covers(token_of(name)))
    }

    /// Returns whether the key needs a poll.
    pub(super) fn add(&mut self, key: &TopicKey) -> bool {
        self.may_hold(key) && !self.loaded.contains(key) && self.missing.insert(key.clone())
    }

    /// Returns whether the view had the key. The poll in flight still selects it, and is abandoned.
    pub(super) fn remove(&mut self, key: &TopicKey) -> bool {
        let was_present = self.loaded.remove(key) | self.missing.remove(key);
        self.poll.take_if(|_| was_present);
        was_present
    }

    fn on_failure(&mut self, now: Instant, next: Option<NodeId>) {
        self.retry_at = if self.failures == 0 { now } else { now.plus(RETRY_BACKOFF) };
        (self.source, self.failures) = (next, self.failures + 1);
    }
}

impl Metadata {
    /// Whether the local state of `vnode` has only the topics that this node uses, and no positions.
    pub(crate) fn is_partial(&self, vnode: VnodeId) -> bool {
        self.views.contains_key(&vnode)
    }

    pub(crate) fn has_partial_views(&self) -> bool {
        !self.views.is_empty()
    }

    /// Brings a partial view to `index`, which `node` has applied. If the view selects that entry, a poll
    /// that is already at `node` gets until the next tick to deliver it.
    pub(super) fn catch_up(&mut self, vnode: VnodeId, index: RaftIndex, node: NodeId, is_selected: bool) {
        if !self.is_partial(vnode) {
            let awaited = self.interest.awaited.entry(vnode).or_default();
            *awaited = index.max(*awaited);
        }
        let Some(view) = self.views.get_mut(&vnode).filter(|view| view.through < index) else { return };
        (view.until, view.source, view.retry_at) = (view.until.max(index), Some(node), self.now);
        view.poll.take_if(|poll| poll.node != node);
        if !is_selected || view.poll.is_none() {
            self.views_to_poll.insert(vnode);
        }
    }

    /// Sends a poll, unless the one in flight will do.
    pub(super) fn poll_view(&mut self, rt: &mut Runtime, vnode: VnodeId) {
        let Some(view) = self.views.get_mut(&vnode) else { return };
        view.needs_snapshot |= view.loaded.len() + view.missing.len() > Follow::KEYS_MAX;
        let is_urgent = !view.missing.is_empty() || view.until > view.through;
        // An urgent poll is never replaced, or a stream of new topics could starve the view.
        view.poll.take_if(|poll| view.needs_snapshot || is_urgent && !poll.is_urgent);
        if view.poll.is_some()
            || view.needs_snapshot
            || view.retry_at > self.now
            || self.left_behind.is_some()
        {
            return;
        }
        let Some(node) = self.source_for(vnode) else { return };
        let view = &self.views[&vnode];
        let (missing, until) = (view.missing.clone(), view.until);
        let wait_ms = if is_urgent { URGENT_WAIT_MS } else { IDLE_WAIT_MS * self.views.len() as u32 };
        let request = Follow {
            vnode,
            after: view.through,
            until,
            loaded: view.loaded.clone(),
            missing: missing.clone(),
            is_starting: !self.is_loaded(vnode),
            wait_ms,
        };
        let timeout = Duration::from_millis(wait_ms.into()) + REPLY_TIMEOUT;
        let rpc = rt.call(node, MetadataRpc::Follow(vnode), Message::Follow(Box::new(request)), timeout);
        self.view_mut(vnode).poll = Some(Poll { rpc, node, missing, until, is_urgent });
    }

    /// The last good source, or else each assigned member in turn. The actual members can differ from those,
    /// so every fourth attempt goes to any peer.
    fn source_for(&self, vnode: VnodeId) -> Option<NodeId> {
        let View { source, failures, .. } = self.views[&vnode];
        source.filter(|node| self.is_connected(*node)).or_else(|| {
            let mut members = self.placement(vnode);
            members.retain(|node| self.is_connected(*node));
            match members.len() {
                0 => self.connected.iter().nth(failures.checked_rem(self.connected.len())?).copied(),
                _ if failures % 4 == 3 => {
                    self.connected.iter().nth(failures / 4 % self.connected.len()).copied()
                }
                count => Some(members[(failures - failures / 4) % count]),
            }
        })
    }

    pub(super) fn view_mut(&mut self, vnode: VnodeId) -> &mut View {
        self.views.get_mut(&vnode).expect("the vnode's state is partial")
    }

    pub(super) fn state_mut(&mut self, vnode: VnodeId) -> &mut Vnode {
        self.shards.entry(vnode).or_default().state_machine.state_mut()
    }

    /// The next tick repeats the polls that `node` has dropped.
    pub(crate) fn on_polls_dropped(&mut self, node: NodeId) {
        for view in self.views.values_mut() {
            view.poll.take_if(|poll| poll.node == node);
        }
    }

    pub(super) fn on_follow_reply(&mut self, vnode: VnodeId, rpc: RpcId, response: Option<Message>) {
        let Some(view) = self.views.get_mut(&vnode) else { return };
        let Some(poll) = view.poll.take_if(|poll| poll.rpc == rpc) else { return };
        self.views_to_poll.insert(vnode);
        match response {
            Some(Message::FollowReply(FollowReply::Changes(changes))) if changes.through >= view.through => {
                self.on_changes(vnode, poll, changes);
            }
            Some(Message::FollowReply(FollowReply::TooLarge)) => view.needs_snapshot = true,
            Some(Message::FollowReply(FollowReply::NotServed { hint })) => {
                // Stale hints can lead in a circle, so most attempts ignore them.
                view.on_failure(self.now, hint.filter(|hint| *hint != poll.node && view.failures % 5 == 0));
            }
            _ => view.on_failure(self.now, None),
        }
    }

    fn on_changes(&mut self, vnode: VnodeId, poll: Poll, changes: Changes) {
        let (Changes { through, entries, is_reset, rows }, now) = (changes, self.now);
        let rows = match Vnode::decode_snapshot_up_to(self.supported, rows) {
            Ok(rows) if (self.vnode_state(vnode).applied()..=through).contains(&rows.applied()) => rows,
            Err(SnapshotError::UnsupportedVersion(version)) => {
                self.state_mut(vnode).halt(version);
                return self.report_unsupported_version(vnode, Some(version));
            }
            _ => return self.view_mut(vnode).on_failure(now, None),
        };
        for (index, term, data) in entries {
            self.apply_observed(vnode, Entry { index, term, data });
        }
        let state = self.state_mut(vnode);
        let added: Vec<TopicId> =
            rows.topics().map(|(topic, _)| topic).filter(|topic| state.topic(*topic).is_none()).collect();
        let before = is_reset.then(|| {
            let tombstones = state.restricted_to(state.deleted_after(RaftIndex::ZERO));
            std::mem::replace(state, tombstones)
        });
        state.merge(&rows);

        let view = self.view_mut(vnode);
        view.through = through;
        view.missing.retain(|key| !poll.missing.contains(key));
        view.loaded.extend(poll.missing);
        if through < poll.until {
            view.on_failure(now, None);
        } else {
            (view.source, view.failures) = (Some(poll.node), 0);
        }
        self.select_by_name(vnode, &added);
        if let Some(before) = before {
            self.on_snapshot_installed(vnode, &before);
        }
        for topic in added {
            self.on_topic_seen(topic, vnode);
            self.announce_loaded(vnode, topic);
        }
        self.prune_in_transit();
        self.resolve_skipped_proposals(vnode);
        self.announce_next_step();
    }

    /// Adds the names of the topics that arrived by their id or because of a local replica. Only a name
    /// follows its topic to another vnode.
    pub(super) fn select_by_name(&mut self, vnode: VnodeId, added: &[TopicId]) {
        let ids = self.views[&vnode].loaded.range(TopicKey::Id(TopicId(0))..);
        let ids = ids.filter_map(|key| if let TopicKey::Id(id) = key { Some(id) } else { None });
        let rows = ids.chain(added).filter_map(|topic| self.vnode_state(vnode).topic(*topic));
        for name in rows.map(|row| row.name.clone()).collect::<Vec<_>>() {
            if self.view_mut(vnode).loaded.insert(TopicKey::Name(name.clone())) {
                self.want_name(&name);
            }
        }
    }

    fn announce_loaded(&mut self, vnode: VnodeId, topic: TopicId) {
        if self.is_loaded(vnode) {
            self.emit(InternalEvent::TopicLoaded(topic));
        }
    }

    /// Drops the view once a snapshot or the local replica has replaced the partial state.
    pub(super) fn end_view_if_complete(&mut self, vnode: VnodeId) {
        if !self.is_partial(vnode) || self.vnode_state(vnode).is_partial() {
            return;
        }
        // The state may become partial again before it reaches the awaited index.
        self.interest.awaited.extend(self.views.remove(&vnode).map(|view| (vnode, view.until)));
        self.feeds.restart(vnode, self.vnode_state(vnode).applied());
        let topics = self.vnode_state(vnode).topic_ids();
        let added: Vec<TopicId> = topics.filter(|topic| self.owner_of(*topic) != Some(vnode)).collect();
        self.index_topics(vnode);
        added.into_iter().for_each(|topic| self.announce_loaded(vnode, topic));
        self.prune_in_transit();
        self.announce_next_step();
    }
}
