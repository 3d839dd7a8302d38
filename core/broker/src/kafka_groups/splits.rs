//! Remembers what has interrupted a running group: a split, or another topic under a subscribed name.
//!
//! A split makes members look up their offsets again, in all their topics. Without one they apply
//! `auto.offset.reset`, and `latest` would skip all that they have not read yet. So OffsetFetch gives such a group
//! the offset at which it began (`starts`), or the first retained one if that is unknown: a *replay*.
//!
//! Clients keep their positions by name. When a name passes to another topic, by whatever means, the members that have
//! its partitions are therefore removed. They drop those positions, cannot commit them, and look up their offsets too.
//!
//! This state is stored with the assignment that changed it, so it is durable before any member reads. A topic
//! is forgotten with its last subscriber, because a group that stops without a commit starts again.

use types::collections::{SortedMap, SortedSet};
use types::{Codec, TopicId, TopicName};

use super::roster::Roster;
use super::watches::Watches;

/// Estimated memory of one entry with the longest name.
const TOPIC_BYTES: usize = 256;

#[derive(Clone, Debug, Default, Codec)]
pub(crate) struct Splits {
    /// The subscribed topics that are not known to be fixed. A recreated topic can lower the counts.
    assigned: SortedMap<TopicName, Counts>,
    /// The topics that had a subscriber when any topic split.
    interrupted: SortedSet<TopicName>,
    /// The last topic that had each subscribed name. The roster's estimate covers their memory.
    ids: SortedMap<TopicName, TopicId>,
    /// Names whose readers were removed for another topic or a split. They move to `interrupted` once one is back.
    replaced: SortedSet<TopicName>,
}

/// A subscribed name that means a topic for the first time, or another one than before.
#[derive(Debug)]
pub(super) struct NewTopic {
    pub(super) name: TopicName,
    pub(super) former: Option<TopicId>,
}

/// Partition counts. One that is too low only redelivers records.
#[derive(Clone, Copy, Debug, Codec)]
struct Counts {
    fewest: u32,
    /// What `interrupted` accounts for.
    last: u32,
    /// No running member has read the topic while it had fewer.
    fenced: u32,
}

/// The members share a topic as if it had this many partitions.
#[derive(Debug)]
pub(super) struct Assigned {
    pub(super) topic: TopicName,
    pub(super) partitions: u32,
    /// The count that the coordinator knows. An assignor may leave partitions out.
    pub(super) existing: u32,
    /// Otherwise the coordinator has not loaded the topic, which may be fixed.
    pub(super) is_elastic: bool,
}

impl Splits {
    pub(crate) fn has_interrupted(&self, topic: &TopicName) -> bool {
        self.interrupted.contains(topic) || self.replaced.contains(topic)
    }

    /// Whether members may still have positions in an earlier topic than `id`.
    pub(super) fn knows_other_topic(&self, name: &TopicName, id: TopicId) -> bool {
        self.ids.get(name).is_some_and(|known| *known != id)
    }

    /// Notes the topics of new subscriptions. One that was replaced under an earlier coordinator is left to the
    /// next scan, because a member must not be removed in the middle of its request.
    pub(super) fn on_subscribed(&mut self, roster: &Roster, watches: &mut Watches) {
        self.ids.retain(|name, _| roster.has_topic(name));
        for name in roster.topics() {
            let Some(shape) = watches.get(name) else { continue };
            let known = *self.ids.entry(name.clone()).or_insert(shape.id);
            if known != shape.id {
                watches.mark_changed(name);
            }
        }
    }

    /// Catches up with the topics that have the subscribed names.
    pub(super) fn follow_names(&mut self, roster: &Roster, watches: &Watches) -> Vec<NewTopic> {
        let mut new = Vec::new();
        for name in roster.topics() {
            let Some(shape) = watches.get(name) else { continue };
            let former = self.ids.insert(name.clone(), shape.id);
            if former == Some(shape.id) {
                continue;
            }
            if former.is_some() {
                self.replaced.insert(name.clone());
            }
            new.push(NewTopic { name: name.clone(), former });
        }
        new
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

    /// Returns whether members may have read `topic` with fewer partitions. The caller must then remove them.
    pub(super) fn fence(&mut self, topic: &TopicName, partitions: u32) -> bool {
        let Some(counts) = self.assigned.get_mut(topic).filter(|counts| counts.fenced < partitions) else {
            return false;
        };
        counts.fenced = partitions;
        self.replaced.extend(self.ids.keys().cloned());
        true
    }

    /// Catches up with the group's subscriptions and assignments.
    pub(super) fn update(&mut self, roster: &Roster, assigned: Vec<Assigned>) {
        let mut has_split = false;
        for Assigned { topic, partitions, existing, is_elastic } in assigned {
            let counts = self.assigned.entry(topic).or_insert(Counts {
                fewest: partitions,
                last: partitions,
                fenced: existing,
            });
            counts.fenced = counts.fenced.min(existing);
            counts.fewest = counts.fewest.min(partitions);
            if is_elastic || partitions < counts.last {
                has_split |= partitions > std::mem::replace(&mut counts.last, partitions);
            }
        }
        if has_split {
            self.interrupted.extend(roster.topics().cloned());
        }
        self.interrupted.extend(self.replaced.iter().cloned());
        self.replaced.retain(|topic| !roster.has_topic(topic));
        self.ids.retain(|topic, _| roster.has_topic(topic));
        self.assigned.retain(|topic, _| roster.has_topic(topic));
        self.interrupted.retain(|topic| roster.has_topic(topic));
    }

    pub(super) fn bytes(&self) -> usize {
        (self.assigned.len() + self.interrupted.len() + self.replaced.len()) * TOPIC_BYTES
    }
}
