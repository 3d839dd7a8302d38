//! Where a running group began to read the partitions in which it has not committed.
//!
//! librdkafka commits nothing in a partition until it has had a record there. When a rebalance or a split makes its
//! members look up their offsets again, they continue at these starts, so that `latest` neither skips records nor gets
//! older ones. `admin::group_starts` finds them. A start only ever falls.
//!
//! When a topic loses its last subscriber, the starts of `latest` become offsets if the group has others there. A group
//! without any begins anew, because it may never commit, or may return with `earliest`.

use std::time::Duration;

use metadata::vnode::{Command, Live};
use types::codec::{self, Codec, Reader, Writer};
use types::collections::SortedMap;
use types::quota::Client;
use types::{GroupName, Instant, TopicId, TopicName};

use super::KafkaGroups;
use super::group::Group;
use super::roster::Roster;
use crate::api::event::ConnectionId;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::start_watches::{Asker, Lookup, Partition, Start};
use crate::runtime::tags::kafka_groups::KafkaGroupsProposal;
use crate::runtime::{ProposalError, VnodeResult};

/// Of one group. They are stored again with each change of its header.
const STARTS_MAX: usize = 4096;
/// Estimated memory of one start, and of a topic with the longest name.
const START_BYTES: usize = 80;
const TOPIC_BYTES: usize = 512;
/// An OffsetFetch later than this after the group's last change is the application's own query, which no reset follows.
const LOOKUP_DELAY_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default)]
pub(super) struct Starts {
    topics: SortedMap<TopicName, TopicStarts>,
    /// When this node last saw the group without subscriptions. What was looked up before belongs to an earlier run.
    vacant_at: Option<Instant>,
}

#[derive(Clone, Debug, Codec)]
struct TopicStarts {
    id: TopicId,
    partitions: SortedMap<u32, (Start, Asker)>,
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
        Ok(if reader.remaining() == 0 {
            Self::default()
        } else {
            Self { topics: reader.read()?, vacant_at: None }
        })
    }
}

impl TopicStarts {
    /// The starts that cover the keys of a partition, which may have been in another one then.
    fn covering(&self, topic: Live<'_>, partition: u32) -> impl Iterator<Item = &(Start, Asker)> {
        let span = topic.chain(partition).filter(|_| !topic.is_fixed()).map(|chain| chain.span());
        let first = if span.is_some() { 0 } else { partition };
        let candidates = self.partitions.range(first..=partition).map(|(_, found)| found);
        candidates.filter(move |(start, _)| span.is_none_or(|span| start.span.covers(span)))
    }

    /// `None` if no partition needs an offset.
    fn to_command(&self, meta: &Catalog, group: &GroupName) -> Option<Command> {
        let topic = meta.resolve(self.id).ok()?;
        let partitions = topic.partition_count() as u32;
        let offsets = SortedMap::from_iter((0..partitions).filter_map(|partition| {
            let start = lowest(self.covering(topic, partition)).filter(|start| start.is_from_end)?;
            Some((partition, start.offset))
        }));
        (!offsets.is_empty()).then(|| Command::CommitStarts {
            topic: self.id,
            group: group.clone(),
            partitions,
            offsets,
        })
    }
}

fn lowest<'a>(found: impl Iterator<Item = &'a (Start, Asker)>) -> Option<Start> {
    found.map(|(start, _)| *start).min_by_key(|start| start.offset)
}

impl Starts {
    /// Gives up the topics that have no subscriber. Starts that may become offsets stay until that is decided.
    pub(super) fn follow_subscriptions(&mut self, ctx: &mut Context, group: &GroupName, roster: &Roster) {
        if roster.topics().len() == 0 {
            self.vacant_at = Some(ctx.rt.now);
        }
        self.topics.retain(|name, starts| {
            if roster.has_topic(name) {
                return true;
            }
            let Some(command) = starts.to_command(&ctx.meta, group) else { return false };
            ctx.propose(
                &command,
                KafkaGroupsProposal::CommitStarts { group: group.clone(), topic: name.clone() },
            );
            true
        });
    }

    /// An elastic topic keeps its starts, which also cover the partitions that have been split off.
    pub(super) fn on_committed<'a>(
        &mut self,
        meta: &Catalog,
        topic: TopicId,
        partitions: impl Iterator<Item = &'a u32>,
    ) {
        if !self.topics.is_empty()
            && let Ok(topic) = meta.resolve(topic)
            && let Some(starts) = self.topics.get_mut(&topic.name).filter(|_| topic.is_fixed())
        {
            partitions.for_each(|partition| _ = starts.partitions.remove(partition));
            if starts.partitions.is_empty() {
                self.topics.remove(&topic.name);
            }
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.topics.len() * TOPIC_BYTES + self.count() * START_BYTES
    }

    fn count(&self) -> usize {
        self.topics.values().map(|topic| topic.partitions.len()).sum()
    }

    /// Adds the start if `may_add`, or lowers the one that is there. Returns whether anything has changed.
    fn lower(&mut self, name: &TopicName, partition: Partition, new: (Start, Asker), may_add: bool) -> bool {
        let of_topic = self.topics.get_mut(name).filter(|topic| topic.id == partition.topic);
        if let Some((start, _)) = of_topic.and_then(|topic| topic.partitions.get_mut(&partition.number)) {
            let before = *start;
            start.offset = start.offset.min(new.0.offset);
            start.is_from_end |= new.0.is_from_end;
            return *start != before;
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

/// An OffsetFetch for partitions in which a running group has no offset.
pub(crate) struct Asking<'a> {
    starts: &'a Starts,
    lookup: Lookup,
    may_reset: bool,
}

impl Asking<'_> {
    /// Where the group began to read a partition. A member that asks again without a rebalance may not have begun,
    /// so what was seen after its first question may be another consumer's start.
    pub(crate) fn start_in(&self, topic: Live<'_>, partition: u32) -> Option<Start> {
        let starts = self.starts.topics.get(&topic.name).filter(|starts| starts.id == topic.id())?;
        lowest(starts.covering(topic, partition).filter(|(_, asker)| *asker != self.lookup.by))
    }

    /// `None` unless the client may be about to apply `auto.offset.reset` as a member.
    pub(crate) fn lookup(&self) -> Option<Lookup> {
        self.may_reset.then_some(self.lookup)
    }
}

impl Group {
    pub(crate) fn asking(&self, client: &Client, connection: ConnectionId, now: Instant) -> Asking<'_> {
        let (generation, is_member) = self.machine.generation_and_membership(client);
        let by = Asker { connection: connection.0, generation: generation.cast_unsigned() };
        let may_reset = is_member && self.changed_at.is_some_and(|at| now.since(at) < LOOKUP_DELAY_MAX);
        Asking { starts: &self.starts, lookup: Lookup { by, at: now }, may_reset }
    }
}

impl KafkaGroups {
    pub(super) fn on_starts_found(
        &mut self,
        ctx: &mut Context,
        name: &GroupName,
        lookup: Lookup,
        found: &[(Partition, Start)],
    ) {
        let Some(group) = self.group(name).filter(|group| group.starts.vacant_at < Some(lookup.at)) else {
            return;
        };
        let room = self.room(ctx, &group.topic, &group.payer);
        let group = self.groups.get_mut(name).expect("looked up above");
        let may_add = group.starts.count() + found.len() <= STARTS_MAX
            && found.len() * (START_BYTES + TOPIC_BYTES) <= room;
        let mut has_changed = false;
        for (partition, start) in found {
            if let Ok(topic) = ctx.meta.resolve(partition.topic)
                && group.is_subscribed(&topic.name)
            {
                has_changed |= group.starts.lower(&topic.name, *partition, (*start, lookup.by), may_add);
            }
        }
        if has_changed {
            self.update(ctx, name, |_, step| step.store());
        }
    }

    /// Without an answer, the starts stay for the group's next members.
    pub(super) fn on_starts_committed(
        &mut self,
        ctx: &mut Context,
        name: &GroupName,
        topic: &TopicName,
        result: &VnodeResult,
    ) {
        let is_decided = !matches!(result, Err(ProposalError::Lost(_)));
        if let Some(group) =
            self.groups.get_mut(name).filter(|group| is_decided && !group.is_subscribed(topic))
            && group.starts.topics.remove(topic).is_some()
        {
            group.mark_changed(ctx.rt.wall);
            self.advance(ctx, name);
        }
    }
}
