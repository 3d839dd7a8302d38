//! Where a running group began to read the partitions in which it has not committed.
//!
//! librdkafka commits nothing in a partition until it has had a record there. When a split makes its members look up
//! their offsets again, they continue at these starts, so that `latest` neither skips records nor gets older ones.
//! `admin::group_starts` finds them. A start only ever falls, and is forgotten with its topic's last subscriber.

use std::time::Duration;

use metadata::vnode::Live;
use types::codec::{self, Codec, Reader, Writer};
use types::collections::SortedMap;
use types::quota::Client;
use types::{GroupName, Instant, TopicId, TopicName};

use super::KafkaGroups;
use super::group::Group;
use super::roster::Roster;
use super::subscribers::client_of;
use crate::context::Context;
use crate::runtime::start_watches::{Partition, Start};

/// Of one group. They are stored again with each change of its header.
const STARTS_MAX: usize = 4096;
/// Estimated memory of one start, and of a topic with the longest name.
const START_BYTES: usize = 64;
const TOPIC_BYTES: usize = 512;
/// An OffsetFetch later than this after the group's last change is the application's own query, which no reset follows.
const LOOKUP_DELAY_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default)]
pub(super) struct Starts {
    topics: SortedMap<TopicName, TopicStarts>,
}

#[derive(Clone, Debug, Codec)]
struct TopicStarts {
    id: TopicId,
    partitions: SortedMap<u32, Start>,
}

/// It ends a group's header, and has no bytes while it is empty. It is empty before machine version 7.
impl Codec for Starts {
    const BYTES_MIN: usize = 0;

    fn encode_to(&self, out: &mut impl Writer) {
        if !self.topics.is_empty() {
            self.topics.encode_to(out);
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        Ok(if reader.remaining() == 0 { Self::default() } else { Self { topics: reader.read()? } })
    }
}

impl Starts {
    pub(super) fn keep_subscribed(&mut self, roster: &Roster) {
        self.topics.retain(|name, _| roster.has_topic(name));
    }

    pub(super) fn bytes(&self) -> usize {
        self.topics.len() * TOPIC_BYTES + self.count() * START_BYTES
    }

    fn count(&self) -> usize {
        self.topics.values().map(|topic| topic.partitions.len()).sum()
    }

    /// Adds the start if `may_add`, or lowers the one that is there. Returns whether anything has changed.
    fn lower(&mut self, name: &TopicName, partition: Partition, new: Start, may_add: bool) -> bool {
        let of_topic = self.topics.get_mut(name).filter(|topic| topic.id == partition.topic);
        if let Some(start) = of_topic.and_then(|topic| topic.partitions.get_mut(&partition.number)) {
            let is_lower = new.offset < start.offset;
            start.offset = start.offset.min(new.offset);
            return is_lower;
        }
        if may_add {
            let empty = || TopicStarts { id: partition.topic, partitions: SortedMap::new() };
            let topic = self.topics.entry(name.clone()).or_insert_with(empty);
            if topic.id != partition.topic {
                *topic = empty();
            }
            topic.partitions.insert(partition.number, new);
        }
        may_add
    }
}

impl Group {
    /// Where the group began to read the keys of a partition, which may have been in another one then.
    pub(crate) fn start_in(&self, topic: Live<'_>, partition: u32) -> Option<u64> {
        let starts =
            &self.starts.topics.get(&topic.name).filter(|starts| starts.id == topic.id())?.partitions;
        if topic.is_fixed() {
            return starts.get(&partition).map(|start| start.offset);
        }
        let span = topic.chain(partition)?.span();
        starts.values().filter(|start| start.span.covers(span)).map(|start| start.offset).min()
    }

    /// Whether a split could interrupt the group, and `client` may be about to apply `auto.offset.reset` as its member.
    pub(crate) fn wants_starts_of(&self, client: &Client, now: Instant) -> bool {
        self.splits.known_counts().next().is_some()
            && self.changed_at.is_some_and(|at| now.since(at) < LOOKUP_DELAY_MAX)
            && self.describe().members.iter().any(|member| client_of(member) == *client)
    }
}

impl KafkaGroups {
    pub(super) fn on_starts_found(
        &mut self,
        ctx: &mut Context,
        name: &GroupName,
        found: &[(Partition, Start)],
    ) {
        let Some(group) = self.group(name) else { return };
        let room = self.room(ctx, &group.topic, &group.payer);
        let group = self.groups.get_mut(name).expect("looked up above");
        let may_add = group.starts.count() + found.len() <= STARTS_MAX
            && found.len() * (START_BYTES + TOPIC_BYTES) <= room;
        let mut has_changed = false;
        for (partition, start) in found {
            if let Ok(topic) = ctx.meta.resolve(partition.topic)
                && group.is_subscribed(&topic.name)
            {
                has_changed |= group.starts.lower(&topic.name, *partition, *start, may_add);
            }
        }
        if has_changed {
            self.update(ctx, name, |_, step| step.store());
        }
    }
}
