//! Remembers how many partitions a topic had when a group began to read it.
//!
//! A split makes members look up their offsets again. Without one they apply `auto.offset.reset`, and `latest`
//! would skip all that they have not read yet. The broker knows neither that setting nor where a member began, so
//! OffsetFetch gives such a group the first retained offset.
//!
//! A count is stored with the assignment that used it, so it is durable before any member reads. It may be too
//! low, which redelivers records.

use std::collections::BTreeMap;

use types::{Codec, TopicName};

use super::roster::Roster;

/// Estimated memory of one topic with the longest name.
const TOPIC_BYTES: usize = 256;
/// A group that takes up a new topic forgets those that it has left, if they are more than this.
const FORMER_TOPICS_MAX: usize = 1024;

/// By topic name. A recreated topic can only lower the counts.
#[derive(Clone, Debug, Default, Codec)]
pub(crate) struct InitialPartitions(BTreeMap<TopicName, Counts>);

/// The fewest partitions in any assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
struct Counts {
    ever: u32,
    /// Since the group last had no subscriber of the topic. `None` while it has none.
    running: Option<u32>,
}

impl InitialPartitions {
    /// Whether a topic that now has `partitions` has split under the group.
    ///
    /// A group that stops without a commit starts anew, as in Kafka. One with a commit does not: that commit may
    /// have arrived after a split, and so cover only the lower half.
    pub(crate) fn has_split(&self, topic: &TopicName, partitions: u32, has_commit: bool) -> bool {
        let initial = self.0.get(topic).and_then(|it| if has_commit { Some(it.ever) } else { it.running });
        initial.is_some_and(|initial| initial < partitions)
    }

    /// Catches up with the group's subscriptions, and with the partition counts that it has `assigned`.
    pub(super) fn update(&mut self, roster: &Roster, assigned: Vec<(TopicName, u32)>) {
        let before = self.0.len();
        for (topic, count) in assigned {
            let counts = self.0.entry(topic).or_insert(Counts { ever: count, running: None });
            counts.ever = counts.ever.min(count);
            counts.running = Some(counts.running.map_or(count, |it| it.min(count)));
        }
        self.0.iter_mut().filter(|(topic, _)| !roster.has_topic(topic)).for_each(|(_, it)| it.running = None);
        if self.0.len() > before.max(roster.topics().len() + FORMER_TOPICS_MAX) {
            self.0.retain(|topic, _| roster.has_topic(topic));
        }
    }

    /// Returns whether the topic was known.
    pub(super) fn forget(&mut self, topic: &TopicName) -> bool {
        self.0.remove(topic).is_some()
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len() * TOPIC_BYTES
    }
}
