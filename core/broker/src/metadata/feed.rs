//! A member's side of partial views: answers each non-member's `Follow` with the changes to its topics.
//!
//! Each vnode has a short journal of the entries that succeeded and changed more than positions. A node that
//! is further behind gets the rows of its topics again. A reply always ends at the member's applied index.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use metadata::vnode::{Audience, Command, Vnode};
use peer::Message;
use peer::message::follow::{Changes, Follow, FollowReply, TopicKey};
use raft::Entry;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, RaftIndex, TopicId, VnodeId};

use super::catalog::Catalog;
use super::origin::Origin;
use super::raft_groups::RaftGroups;
use super::rpc_handlers::Caller;
use crate::api::action::Action;
use crate::api::event::CallId;
use crate::runtime::Runtime;

const JOURNAL_BYTES_MAX: usize = 128 * 1024;
/// Ranges and segments in one reply, which is encoded on the core thread.
const ROWS_MAX: usize = 16_384;
/// The same for producer snapshots.
const PRODUCER_BYTES_MAX: usize = 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct Feeds {
    vnodes: SortedMap<VnodeId, Feed>,
    /// Peers whose polls were dropped. One that only seemed down does not know it, and must be notified.
    dropped: SortedSet<NodeId>,
}

#[derive(Debug, Default)]
struct Feed {
    /// The journal lacks no change after this index.
    start: RaftIndex,
    journal: VecDeque<(Entry, Audience)>,
    bytes: usize,
    polls: SortedMap<NodeId, Poll>,
    /// Any topic may have changed up to this index.
    restarted_at: RaftIndex,
    /// The last entry since then that changed each stored topic.
    changed_at: SortedMap<TopicId, RaftIndex>,
}

#[derive(Debug)]
struct Poll {
    call: CallId,
    request: Follow,
    /// The loaded topics did not change between `request.after` and this index.
    checked: RaftIndex,
    deadline: Instant,
}

impl Feeds {
    /// `state` has applied the entry.
    pub(super) fn record(&mut self, vnode: VnodeId, state: &Vnode, entry: &Entry, audience: Audience) {
        if entry.data.len() > JOURNAL_BYTES_MAX || audience == Audience::Reload {
            return self.restart(vnode, entry.index);
        }
        let feed = self.vnodes.entry(vnode).or_default();
        if let Audience::Topic(topic, _) = &audience {
            if state.stored(*topic).is_some() {
                feed.changed_at.insert(*topic, entry.index);
            } else {
                feed.changed_at.remove(topic);
            }
        }
        feed.bytes += entry.data.len();
        // Copy the entry so that it does not pin a receive buffer.
        feed.journal.push_back((Entry { data: Bytes::copy_from_slice(&entry.data), ..*entry }, audience));
        while feed.bytes > JOURNAL_BYTES_MAX
            && let Some((oldest, _)) = feed.journal.pop_front()
        {
            feed.bytes -= oldest.data.len();
            feed.start = oldest.index;
        }
    }

    /// Empties the journal, because it lacks entries up to `index`.
    pub(super) fn restart(&mut self, vnode: VnodeId, index: RaftIndex) {
        let feed = self.vnodes.entry(vnode).or_default();
        (feed.start, feed.journal, feed.bytes) = (index, VecDeque::new(), 0);
        feed.restarted_at = index;
        feed.changed_at.clear();
    }

    pub(super) fn last_change(&self, vnode: VnodeId, topic: TopicId) -> RaftIndex {
        let Some(feed) = self.vnodes.get(&vnode) else { return RaftIndex::ZERO };
        feed.changed_at.get(&topic).copied().unwrap_or(feed.restarted_at)
    }

    pub(super) fn on_peer_connection(&mut self, rt: &mut Runtime, node: NodeId, is_up: bool) {
        for feed in self.vnodes.values_mut() {
            self.dropped.extend(feed.polls.remove(&node).map(|_| node));
        }
        if is_up && self.dropped.remove(&node) {
            rt.out.push(Action::Send { to: node, message: Message::FollowDropped });
        }
    }

    /// Holds a poll. Returns the reply to it if it is refused, or else to the one that it replaces.
    pub(super) fn handle_follow(
        &mut self,
        rt: &Runtime,
        meta: &Catalog,
        raft: &RaftGroups,
        (node, call): Caller,
        request: Follow,
    ) -> Option<(Caller, Message)> {
        let vnode = request.vnode;
        let refused = if can_feed(meta, raft, vnode) {
            let deadline = rt.now.plus(Duration::from_millis(request.wait_ms.into()));
            let poll = Poll { call, checked: request.after, request, deadline };
            self.vnodes.entry(vnode).or_default().polls.insert(node, poll).map(|old| old.call)
        } else {
            Some(call)
        };
        let reply = Message::FollowReply(FollowReply::NotServed { hint: raft.leader_hint(meta, vnode) });
        refused.map(|call| ((node, call), reply))
    }

    /// Forgets removed and partial vnodes, and returns those whose polls must be checked for their timeout.
    pub(super) fn tick(&mut self, meta: &Catalog) -> impl Iterator<Item = VnodeId> {
        let is_complete = |vnode: &VnodeId| meta.machines().contains_key(vnode) && !meta.is_partial(*vnode);
        self.vnodes.retain(|vnode, feed| !feed.polls.is_empty() || is_complete(vnode));
        self.vnodes.iter().filter(|(_, feed)| !feed.polls.is_empty()).map(|(vnode, _)| *vnode)
    }

    /// Answers the polls on `vnode` that need not wait any longer.
    pub(super) fn wake(
        &mut self,
        rt: &Runtime,
        meta: &Catalog,
        raft: &RaftGroups,
        vnode: VnodeId,
        replies: &mut Vec<(Caller, Message)>,
    ) {
        let Some(feed) = self.vnodes.get_mut(&vnode) else { return };
        let mut polls = std::mem::take(&mut feed.polls);
        let applied = can_feed(meta, raft, vnode).then(|| raft.applied_index(meta, vnode));
        let feed = &self.vnodes[&vnode];
        let state = meta.vnode_state(vnode);
        polls.retain(|node, poll| {
            let is_expired = poll.deadline <= rt.now;
            let reply = match applied {
                Some(applied) if applied >= poll.checked => {
                    if !is_expired && !feed.has_news(poll, applied) {
                        poll.checked = applied;
                        return true;
                    }
                    feed.reply(state, *node, poll, applied)
                }
                Some(_) if !is_expired => return true,
                _ => FollowReply::NotServed { hint: raft.leader_hint(meta, vnode) },
            };
            replies.push(((*node, poll.call), Message::FollowReply(reply)));
            false
        });
        self.vnodes.entry(vnode).or_default().polls = polls;
    }
}

fn can_feed(meta: &Catalog, raft: &RaftGroups, vnode: VnodeId) -> bool {
    raft.group(vnode).is_some_and(|group| group.role() != raft::Role::Stopped)
        && meta.machines().contains_key(&vnode)
        && !meta.is_partial(vnode)
        && meta.left_behind().is_none()
}

impl Feed {
    fn has_news(&self, poll: &Poll, applied: RaftIndex) -> bool {
        let Follow { after, until, missing, .. } = &poll.request;
        !missing.is_empty()
            || (after < until && *until <= applied)
            || poll.checked < self.start
            || self.entries_for(poll).next().is_some()
    }

    fn entries_for(&self, poll: &Poll) -> impl Iterator<Item = &(Entry, Audience)> {
        let first = self.journal.partition_point(|(entry, _)| entry.index <= poll.checked);
        self.journal.range(first..).filter(|(_, audience)| match audience {
            Audience::All | Audience::Reload => true,
            Audience::Topic(id, name) => selects(&poll.request.loaded, *id, name),
        })
    }

    fn reply(&self, state: &Vnode, node: NodeId, poll: &Poll, through: RaftIndex) -> FollowReply {
        let request = &poll.request;
        let is_reset = poll.checked < self.start;
        let ids_of = |key: &TopicKey| selected_by(state, key);
        let mut topics: SortedSet<TopicId> = request.missing.iter().flat_map(ids_of).collect();
        let mut entries = Vec::new();
        if request.is_starting {
            // Each topic has a range, so a list that is cut short still exceeds the limit below.
            topics.extend(state.topics_on(node, ROWS_MAX + request.loaded.len() + 1));
        }
        // A topic that was asked for by its id may have appeared since.
        topics.extend(
            request
                .loaded
                .range(TopicKey::Id(TopicId(0))..)
                .flat_map(ids_of)
                .filter(|id| state.stored(*id).is_some()),
        );
        topics = with_namesakes(state, topics);
        if !is_reset {
            topics.retain(|id| state.stored(*id).is_none_or(|row| !selects(&request.loaded, *id, &row.name)));
            for (entry, audience) in self.entries_for(poll) {
                entries.push((entry.index, entry.term, entry.data.clone()));
                topics.extend(taker_of_used_name(state, entry, audience));
            }
        } else if !request.loaded.is_empty() {
            topics.extend(request.loaded.iter().flat_map(ids_of).chain(state.deleted_after(poll.checked)));
        }
        let ranges = topics.iter().flat_map(|topic| state.ranges_of(*topic));
        if ranges
            .flat_map(|(range, _)| state.segments_of(range).map(drop).chain([()]))
            .nth(ROWS_MAX)
            .is_some()
        {
            return FollowReply::TooLarge;
        }
        let ranges = topics.iter().flat_map(|topic| state.ranges_of(*topic));
        if ranges.map(|(_, range)| range.producer_rows().byte_size()).sum::<usize>() > PRODUCER_BYTES_MAX {
            return FollowReply::TooLarge;
        }
        let rows = state.restricted_to(topics).encode_snapshot();
        FollowReply::Changes(Changes { through, entries, is_reset, rows })
    }
}

/// A view cannot compute the name epoch of such a topic, and so needs its rows besides the entry.
fn taker_of_used_name(state: &Vnode, entry: &Entry, audience: &Audience) -> Option<TopicId> {
    let Audience::Topic(topic, _) = audience else { return None };
    if state.stored(*topic)?.name_epoch == 0 {
        return None;
    }
    let (_, command) = Origin::decode_entry(&entry.data).ok()?;
    Command::read(&command)?.name_taker()
}

/// A name selects the trashed topics that had it too, because an undelete must find their rows.
pub(super) fn selected_by(state: &Vnode, key: &TopicKey) -> Vec<TopicId> {
    match key {
        TopicKey::Name(name) => state.topics_named(name).map(|(id, _)| id).collect(),
        TopicKey::Id(id) => vec![*id],
    }
}

/// A view goes on to select each of its topics by name, and so needs all that have or had that name.
pub(super) fn with_namesakes(state: &Vnode, mut topics: SortedSet<TopicId>) -> SortedSet<TopicId> {
    let names: SortedSet<_> = topics.iter().filter_map(|id| state.stored(*id)).map(|row| &row.name).collect();
    topics.extend(names.into_iter().flat_map(|name| state.topics_named(name)).map(|(id, _)| id));
    topics
}

fn selects(keys: &SortedSet<TopicKey>, id: TopicId, name: &types::TopicName) -> bool {
    keys.contains(&TopicKey::Name(name.clone())) || keys.contains(&TopicKey::Id(id))
}
