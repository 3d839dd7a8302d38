//! Read-only requests that list and describe topics, ranges and consumer groups.
//!
//! Results include only what the session may access, and are paginated to bound the response size.

use std::collections::BTreeMap;

use bytes::Bytes;
use metadata::vnode::{RangeState as MetadataRangeState, Sealed, SegmentState, Topic, TopicState, Vnode};
use types::{GroupName, Offset, RangeId, RangeSeq, TopicId, TopicName, limits};
use wire::Reason;

use crate::api::action::{RangeInfo, RangeState, Reply, TopicSummary};
use crate::api::event::RequestId;
use crate::auth::{Operation, Role, Session};
use crate::groups;
use crate::node::Node;

/// A range with all its segments.
#[derive(Clone, Debug)]
pub struct RangeOutline {
    pub info: RangeInfo,
    /// Each segment's first offset, in order, and its totals unless it is active.
    pub segments: Vec<(Offset, Option<Sealed>)>,
}

impl Node {
    /// The number of vnodes on the ring, or `None` before the cluster has one.
    #[must_use]
    pub fn vnode_count(&self) -> Option<usize> {
        self.ctx.meta.cluster().topology().map(|topology| topology.ring.len())
    }

    /// A user's password hash and global permissions, as this node knows them.
    #[must_use]
    pub fn stored_user(&self, name: &str) -> Option<(std::sync::Arc<str>, crate::Permissions)> {
        self.ctx.meta.cluster().user(name).map(|user| (user.hash.shared(), user.permissions))
    }

    /// All ranges of a topic, in order, or `None` if there is no such topic. The caller checks access.
    ///
    /// # Errors
    /// `Unavailable` if this node has not loaded the topic's vnode.
    pub fn topic_outline(&self, name: &str) -> Result<Option<Vec<RangeOutline>>, Reason> {
        let Ok(name) = TopicName::new(name.as_bytes()) else { return Ok(None) };
        if !self.is_serving() || !self.ctx.meta.is_name_loaded(&name) {
            return Err(Reason::Unavailable);
        }
        let Some((topic, _)) = self.ctx.meta.topic_by_name(&name) else { return Ok(None) };
        let vnode = self.ctx.meta.state_for(topic);
        let ranges = vnode.ranges_of(topic).map(|(id, range)| {
            let segments = vnode.segments_of(id).map(|(_, segment)| match segment.state {
                SegmentState::Active => (segment.start, None),
                SegmentState::Sealed(sealed) => (segment.start, Some(sealed)),
            });
            RangeOutline { info: self.range_info(id, range), segments: segments.collect() }
        });
        Ok(Some(ranges.collect()))
    }

    /// Replies with a page of topics.
    pub(crate) fn list_topics(
        &mut self,
        id: RequestId,
        session: &Session,
        prefix: Option<&Bytes>,
        after: Option<&Bytes>,
        max: u32,
    ) {
        let prefix = prefix.map(|prefix| &prefix[..]).unwrap_or_default();
        let after = after.map(|after| &after[..]).unwrap_or_default();
        // Topic names are UTF-8, so start the scan at the valid prefix, which sorts no later than the full
        // bytes.
        let first = [prefix, after]
            .into_iter()
            .filter_map(|bytes| Some(bytes.utf8_chunks().next()?.valid()))
            .max()
            .unwrap_or_default();
        // The lowest names so far. One extra entry shows whether another page follows.
        let mut lowest = BTreeMap::new();
        for vnode_topics in self.ctx.meta.topics_from(first) {
            for (vnode, id, topic) in vnode_topics {
                let name = topic.name.as_str().as_bytes();
                if !name.starts_with(prefix) {
                    break;
                }
                if name > after && self.can_access_topic(session, name) {
                    lowest.insert((name, id), (vnode, id, topic));
                }
                if lowest.len() > page_size(max) + 1
                    && lowest.pop_last().is_some_and(|(last, _)| last == (name, id))
                {
                    break;
                }
            }
        }
        let mut topics: Vec<TopicSummary> =
            lowest.into_values().map(|(vnode, id, topic)| summary(vnode, id, topic)).collect();
        let more = topics.len() > page_size(max);
        topics.truncate(page_size(max));
        self.ctx.reply(id, Reply::Topics(topics, more));
    }

    /// Replies with a topic and a page of its ranges.
    pub(crate) fn describe_topic(
        &mut self,
        id: RequestId,
        session: &Session,
        topic: Option<&Bytes>,
        from_range: u64,
        max: u32,
    ) {
        let reply = self.topic_description(session, topic, from_range, max).unwrap_or_else(Reply::Failed);
        self.ctx.reply(id, reply);
    }

    fn topic_description(
        &mut self,
        session: &Session,
        topic: Option<&Bytes>,
        from_range: u64,
        max: u32,
    ) -> Result<Reply, Reason> {
        let topic = self.accessible_topic(session, topic)?;
        let vnode = self.ctx.meta.state_for(topic);
        let entry = vnode.topic(topic).ok_or(Reason::NoSuchTopic)?;
        let ranges = vnode.ranges_of(topic).filter(|(id, _)| id.seq >= RangeSeq(from_range));
        let mut ranges: Vec<RangeInfo> =
            ranges.take(page_size(max) + 1).map(|(id, range)| self.range_info(id, range)).collect();
        let more = ranges.len() > page_size(max);
        ranges.truncate(page_size(max));
        Ok(Reply::Topic(summary(vnode, topic, entry), ranges, more))
    }

    fn range_info(&self, id: RangeId, range: &metadata::vnode::Range) -> RangeInfo {
        let vnode = self.ctx.meta.state_for(id.topic);
        let first = vnode.segments_of(id).next().map(|(_, segment)| segment.start);
        let segments = vnode.segments_of(id);
        let (count, bytes) = segments.fold((0_u32, 0), |(count, bytes), (_, segment)| {
            (count.saturating_add(1), bytes + segment.sealed_bytes())
        });
        RangeInfo {
            range: id.seq.0,
            state: match range.state {
                MetadataRangeState::Active => RangeState::Active,
                MetadataRangeState::Sealed => RangeState::Sealed,
                MetadataRangeState::Replaced => RangeState::Replaced,
            },
            key_start: range.span.start(),
            key_end: range.span.end(),
            parents: range.parents.iter().map(|seq| seq.0).collect(),
            segments: count,
            records: first.map_or(0, |first| self.readable_end(id).max(first).since(first)),
            bytes,
        }
    }

    /// Replies with a page of the consumer groups that have committed positions.
    pub(crate) fn list_groups(
        &mut self,
        id: RequestId,
        session: &Session,
        topic: Option<&Bytes>,
        after: Option<&Bytes>,
        max: u32,
    ) {
        let reply = self.accessible_topic(session, topic).map(|topic| {
            let groups = self.ctx.meta.state_for(topic).groups_of(topic);
            let is_after = |group: &&GroupName| after.is_none_or(|after| group.as_bytes() > &after[..]);
            let visible =
                groups.filter(is_after).filter(|group| self.can_describe_group(session, group.as_bytes()));
            let names = visible.map(|group| Bytes::copy_from_slice(group.as_bytes()));
            let mut names: Vec<Bytes> = names.take(page_size(max) + 1).collect();
            let more = names.len() > page_size(max);
            names.truncate(page_size(max));
            Reply::Groups(names, more)
        });
        self.ctx.reply(id, reply.unwrap_or_else(Reply::Failed));
    }

    /// Replies with a consumer group's members and lag.
    pub(crate) fn describe_group(
        &mut self,
        id: RequestId,
        session: &Session,
        topic: Option<&Bytes>,
        group: Option<&Bytes>,
    ) {
        let reply = match self.describable_group(session, topic, group) {
            Err(reason) => Reply::Failed(reason),
            Ok(key) if self.is_coordinator(&key) => self.group_reply(&key, self.group_info(&key)),
            // Only the coordinator knows the members.
            Ok(key) if self.query_group_members(id, &key) => return,
            Ok(_) => Reply::Failed(Reason::NotOwner),
        };
        self.ctx.reply(id, reply);
    }

    /// Resolves a consumer group if the session may see both it and its topic.
    pub(crate) fn describable_group(
        &mut self,
        session: &Session,
        topic: Option<&Bytes>,
        group: Option<&Bytes>,
    ) -> Result<groups::GroupKey, Reason> {
        let topic = self.accessible_topic(session, topic)?;
        let group = group.and_then(|group| GroupName::new(group).ok()).ok_or(Reason::InvalidGroup)?;
        if !self.can_describe_group(session, group.as_bytes()) {
            return Err(Reason::PermissionDenied);
        }
        Ok(groups::GroupKey { topic, group })
    }

    /// Resolves a topic name if the session may produce to it or consume from it.
    fn accessible_topic(&mut self, session: &Session, topic: Option<&Bytes>) -> Result<TopicId, Reason> {
        let name = topic.map(|topic| &topic[..]).unwrap_or_default();
        if !self.can_access_topic(session, name) {
            return Err(Reason::PermissionDenied);
        }
        topic.and_then(|name| self.topic(name)).ok_or(Reason::NoSuchTopic)
    }

    /// Whether the session may read the topic's metadata.
    pub(crate) fn can_access_topic(&self, session: &Session, name: &[u8]) -> bool {
        self.is_authorized(session, Operation::Consume, name)
            || self.is_authorized(session, Operation::Produce, name)
            || self.has_role(session, Role::Viewer)
    }
}

pub(crate) fn page_size(max: u32) -> usize {
    let max = if max == 0 { limits::LIST_ITEMS_DEFAULT } else { max.min(limits::LIST_ITEMS_MAX) };
    max as usize
}

fn summary(vnode: &Vnode, id: TopicId, topic: &Topic) -> TopicSummary {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let (mut ranges, mut segments, mut bytes) = (0, 0, 0);
    for (range, _) in vnode.ranges_of(id) {
        ranges += 1;
        for (_, segment) in vnode.segments_of(range) {
            segments += 1;
            bytes += segment.sealed_bytes();
        }
    }
    TopicSummary {
        name: Bytes::copy_from_slice(topic.name.as_str().as_bytes()),
        sealed: topic.state == TopicState::Sealed,
        keyspace_bits: topic.keyspace.bits(),
        ranges: count(ranges),
        active_ranges: count(vnode.active_ranges_of(id).count()),
        segments: count(segments),
        bytes,
        groups: count(vnode.groups_of(id).count()),
    }
}
