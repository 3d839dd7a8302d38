//! Running totals over a group's members, so that permissions, limits and topic loading need not visit them.

use std::sync::Arc;

use types::TopicName;
use types::collections::{SortedMap, SortedSet};

/// Estimated memory of a member apart from its strings, of one of its topics, and of watching a topic.
const MEMBER_BYTES: usize = 512;
const SUBSCRIPTION_BYTES: usize = 32;
const WATCH_BYTES: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Roster {
    /// The number of members of each user, and subscribed to each topic.
    users: SortedMap<Arc<str>, usize>,
    topics: SortedMap<TopicName, usize>,
    bytes: usize,
    /// The topics that have entered or left `topics` since [`Self::take_touched`].
    touched: SortedSet<TopicName>,
}

impl Roster {
    /// Adds a member whose row has `bytes`.
    pub(super) fn add<'a>(
        &mut self,
        user: &Arc<str>,
        topics: impl IntoIterator<Item = &'a TopicName>,
        bytes: usize,
    ) {
        *self.users.entry(user.clone()).or_default() += 1;
        self.bytes += MEMBER_BYTES + bytes;
        for topic in topics {
            let count = self.topics.entry(topic.clone()).or_default();
            self.touched.extend((*count == 0).then(|| topic.clone()));
            *count += 1;
            self.bytes += SUBSCRIPTION_BYTES;
        }
    }

    /// Undoes [`Self::add`], given the same arguments.
    pub(super) fn remove<'a>(
        &mut self,
        user: &Arc<str>,
        topics: impl IntoIterator<Item = &'a TopicName>,
        bytes: usize,
    ) {
        count_down(&mut self.users, user);
        self.bytes -= MEMBER_BYTES + bytes;
        for topic in topics {
            self.touched.extend(count_down(&mut self.topics, topic).then(|| topic.clone()));
            self.bytes -= SUBSCRIPTION_BYTES;
        }
    }

    /// Counts memory that has changed from `before` to `after` bytes.
    pub(super) fn resize(&mut self, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
    }

    /// What [`Self::add`] would add to [`Self::bytes`].
    pub(super) fn cost<'a>(&self, topics: impl IntoIterator<Item = &'a TopicName>, bytes: usize) -> usize {
        let of_topic = |topic| SUBSCRIPTION_BYTES + if self.has_topic(topic) { 0 } else { WATCH_BYTES };
        MEMBER_BYTES + bytes + topics.into_iter().map(of_topic).sum::<usize>()
    }

    /// The number of members.
    pub(super) fn len(&self) -> usize {
        self.users.values().sum()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.topics.len() * WATCH_BYTES
    }

    pub(super) fn users(&self) -> impl Iterator<Item = &Arc<str>> {
        self.users.keys()
    }

    pub(super) fn topics(&self) -> impl ExactSizeIterator<Item = &TopicName> {
        self.topics.keys()
    }

    /// Each topic with the number of members that subscribe to it.
    pub(super) fn subscribers(&self) -> &SortedMap<TopicName, usize> {
        &self.topics
    }

    pub(super) fn has_topic(&self, topic: &TopicName) -> bool {
        self.topics.contains_key(topic)
    }

    /// Takes the place of `former`, whose topics are still watched.
    pub(super) fn succeed(&mut self, former: &Self) {
        self.touched.extend(former.topics().chain(&former.touched).cloned());
    }

    pub(super) fn take_touched(&mut self) -> SortedSet<TopicName> {
        std::mem::take(&mut self.touched)
    }
}

/// Returns whether that removed the key.
fn count_down<K: Ord>(counts: &mut SortedMap<K, usize>, key: &K) -> bool {
    let count = counts.get_mut(key).expect("a member is removed as it was added");
    *count -= 1;
    *count == 0 && counts.remove(key).is_some()
}
