//! A non-member's side of one partial view: polls a member for the changes to the topics that this node uses.
//!
//! A view is the vnode's state at one log index, without committed positions. A topic is dropped after a minute or two
//! without use, so its absence means nothing unless `is_name_loaded` or `is_topic_loaded` holds. A node observes the
//! whole vnode instead if it uses very many of its topics, or if retention has a byte limit for each node.

use std::time::Duration;

use peer::Message;
use peer::message::follow::{Follow, FollowReply, TopicKey};
use types::collections::SortedSet;
use types::{Instant, NodeId, RaftIndex, TokenRange, VnodeId};

use super::catalog::{Catalog, Selection, token_of};
use super::raft_groups::RaftGroups;
use crate::api::event::RpcId;
use crate::runtime::Runtime;
use crate::runtime::tags::metadata::MetadataRpc;

/// An idle poll lasts this long for each view, so idle traffic does not depend on the number of vnodes.
const IDLE_WAIT_MS: u32 = 5_000;
/// How long a lagging member may hold a poll that something waits for.
const URGENT_WAIT_MS: u32 = 500;
/// Added to the wait, to give the RPC's timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// The tokens that a vnode owns by its own state, by the ring, and after the pending ring change.
pub(super) type Tokens = [Option<TokenRange>; 3];

#[derive(Debug, Default)]
pub(super) struct View {
    /// Wanted keys that the catalog's selection does not have yet.
    missing: SortedSet<TopicKey>,
    pub(super) tokens: Tokens,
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
pub(super) struct Poll {
    rpc: RpcId,
    node: NodeId,
    missing: SortedSet<TopicKey>,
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
    pub(super) fn add(&mut self, selection: &Selection, key: &TopicKey) -> bool {
        self.may_hold(key) && !selection.loaded.contains(key) && self.missing.insert(key.clone())
    }

    /// Returns whether the view had the key. The poll in flight still selects it, and is abandoned.
    pub(super) fn remove(&mut self, selection: &mut Selection, key: &TopicKey) -> bool {
        let was_present = selection.loaded.remove(key) | self.missing.remove(key);
        self.poll.take_if(|_| was_present);
        was_present
    }

    /// Waits for `index`, and asks `node` for it. Returns whether a poll is already at that node.
    pub(super) fn await_index(&mut self, now: Instant, index: RaftIndex, node: NodeId) -> bool {
        (self.until, self.source, self.retry_at) = (self.until.max(index), Some(node), now);
        self.poll.take_if(|poll| poll.node != node);
        self.poll.is_some()
    }

    /// Sends a poll, unless the one in flight will do.
    pub(super) fn poll(&mut self, rt: &mut Runtime, meta: &Catalog, raft: &RaftGroups, vnode: VnodeId) {
        let selection = &meta.selections()[&vnode];
        self.needs_snapshot |= selection.loaded.len() + self.missing.len() > Follow::KEYS_MAX;
        let is_urgent = !self.missing.is_empty() || self.until > selection.through;
        // An urgent poll is never replaced, or a stream of new topics could starve the view.
        self.poll.take_if(|poll| self.needs_snapshot || is_urgent && !poll.is_urgent);
        if self.poll.is_some()
            || self.needs_snapshot
            || self.retry_at > rt.now
            || meta.left_behind().is_some()
        {
            return;
        }
        let source = self.source.filter(|node| raft.is_connected(*node));
        let Some(node) = source.or_else(|| raft.candidate(meta, vnode, self.failures)) else { return };
        let missing = self.missing.clone();
        let until = self.until;
        let wait_ms = if is_urgent { URGENT_WAIT_MS } else { IDLE_WAIT_MS * meta.selections().len() as u32 };
        let request = Follow {
            vnode,
            after: selection.through,
            until,
            loaded: selection.loaded.clone(),
            missing: missing.clone(),
            is_starting: !meta.is_loaded(vnode),
            wait_ms,
        };
        let timeout = Duration::from_millis(wait_ms.into()) + REPLY_TIMEOUT;
        let rpc = rt.call(node, MetadataRpc::Follow(vnode), Message::Follow(Box::new(request)), timeout);
        self.poll = Some(Poll { rpc, node, missing, until, is_urgent });
    }

    pub(super) fn abandon_poll_at(&mut self, node: NodeId) {
        self.poll.take_if(|poll| poll.node == node);
    }

    /// Returns `None` if the poll was abandoned.
    pub(super) fn take_poll(&mut self, rpc: RpcId) -> Option<Poll> {
        self.poll.take_if(|poll| poll.rpc == rpc)
    }

    /// Handles a response that has no usable changes.
    pub(super) fn on_refused(&mut self, now: Instant, poll: &Poll, response: Option<Message>) {
        match response {
            Some(Message::FollowReply(FollowReply::TooLarge)) => self.needs_snapshot = true,
            Some(Message::FollowReply(FollowReply::NotServed { hint })) => {
                // Stale hints can lead in a circle, so most attempts ignore them.
                self.on_failure(
                    now,
                    hint.filter(|hint| *hint != poll.node && self.failures.is_multiple_of(5)),
                );
            }
            _ => self.on_failure(now, None),
        }
    }

    /// The catalog now has the reply to `poll`, which ends at `through`.
    pub(super) fn on_applied(
        &mut self,
        now: Instant,
        selection: &mut Selection,
        poll: Poll,
        through: RaftIndex,
    ) {
        selection.through = through;
        self.missing.retain(|key| !poll.missing.contains(key));
        selection.loaded.extend(poll.missing);
        if through < poll.until {
            self.on_failure(now, None);
        } else {
            (self.source, self.failures) = (Some(poll.node), 0);
        }
    }

    fn on_failure(&mut self, now: Instant, next: Option<NodeId>) {
        self.retry_at = if self.failures == 0 { now } else { now.plus(RETRY_BACKOFF) };
        (self.source, self.failures) = (next, self.failures + 1);
    }
}
