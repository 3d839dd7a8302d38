//! Remembers which splits have interrupted a running group.
//!
//! A split makes members look up their offsets again, in all their topics. Without one they apply
//! `auto.offset.reset`, and `latest` would skip all that they have not read yet. The broker knows neither that
//! setting nor where a member began, so OffsetFetch gives such a group the first retained offset: a *replay*.
//!
//! This state is stored with the assignment that changed it, so it is durable before any member reads. A topic
//! is forgotten with its last subscriber, because a group that stops without a commit starts anew, as in Kafka.

use types::collections::{SortedMap, SortedSet};
use types::{Codec, TopicName};

use super::roster::Roster;

/// Estimated memory of one entry with the longest name.
const TOPIC_BYTES: usize = 256;

#[derive(Clone, Debug, Default, Codec)]
pub(crate) struct Splits {
    /// The subscribed topics that are not known to be fixed. A recreated topic can lower the counts.
    assigned: SortedMap<TopicName, Counts>,
    /// The topics that had a subscriber when any topic split.
    interrupted: SortedSet<TopicName>,
}

/// Partition counts. One that is too low only redelivers records.
#[derive(Clone, Copy, Debug, Codec)]
struct Counts {
    fewest: u32,
    /// What `interrupted` accounts for.
    last: u32,
}

/// The members share a topic as if it had this many partitions.
#[derive(Debug)]
pub(super) struct Assigned {
    pub(super) topic: TopicName,
    pub(super) partitions: u32,
    /// Otherwise the coordinator has not loaded the topic, which may be fixed.
    pub(super) is_elastic: bool,
}

impl Splits {
    pub(crate) fn has_interrupted(&self, topic: &TopicName) -> bool {
        self.interrupted.contains(topic)
    }

    /// The topics that may have split, each with the partition count that the coordinator knows. Members can
    /// notice a split before it does.
    pub(crate) fn known_counts(&self) -> impl Iterator<Item = (&TopicName, u32)> {
        self.assigned.iter().map(|(topic, counts)| (topic, counts.last))
    }

    /// The fewest partitions with which the running members have read `topic`, or 0 if that is unknown.
    pub(super) fn fewest_partitions(&self, topic: &TopicName) -> u32 {
        self.assigned.get(topic).map_or(0, |counts| counts.fewest)
    }

    /// Catches up with the group's subscriptions and assignments.
    pub(super) fn update(&mut self, roster: &Roster, assigned: Vec<Assigned>) {
        let mut has_split = false;
        for Assigned { topic, partitions, is_elastic } in assigned {
            let counts =
                self.assigned.entry(topic).or_insert(Counts { fewest: partitions, last: partitions });
            counts.fewest = counts.fewest.min(partitions);
            if is_elastic || partitions < counts.last {
                has_split |= partitions > std::mem::replace(&mut counts.last, partitions);
            }
        }
        if has_split {
            self.interrupted.extend(roster.topics().cloned());
        }
        self.assigned.retain(|topic, _| roster.has_topic(topic));
        self.interrupted.retain(|topic| roster.has_topic(topic));
    }

    pub(super) fn bytes(&self) -> usize {
        (self.assigned.len() + self.interrupted.len()) * TOPIC_BYTES
    }
}
