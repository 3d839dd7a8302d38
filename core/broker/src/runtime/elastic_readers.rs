//! This node's Kafka connections that fetch elastic topics. `admin::ungrouped_readers` compares them with the members
//! of Kafka's groups.

use std::time::Duration;

use types::collections::{SortedMap, SortedSet};
use types::quota::Client;
use types::{Codec, Instant, TopicId};

use crate::api::event::ConnectionId;

/// Entries of each table. A reader that does not fit is new again at its next fetch.
const READERS_MAX: usize = 256 * 1024;
/// A connection that has not fetched a topic for this long has stopped reading it.
const SILENCE_MAX: Duration = Duration::from_secs(600);
/// Longer than a consumer's fetch waits for records by default.
pub(crate) const OBSERVATION_PERIOD: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct ElasticReaders {
    readers: SortedMap<(ConnectionId, TopicId), Reader>,
    /// The clients that have begun to fetch a topic, until a member or a hold accounts for them. They outlast their
    /// connections.
    unmatched: SortedSet<(TopicId, Client)>,
    is_matching: bool,
}

#[derive(Debug)]
struct Reader {
    client: Client,
    fetched_at: Instant,
    /// `None` if it has come since the topic's last observation began.
    observed_until: Option<Instant>,
    /// Those that it fetched during that observation.
    partitions: SortedSet<u32>,
}

/// What one node has seen of a topic's readers during [`OBSERVATION_PERIOD`].
#[derive(Debug, Default, Codec)]
pub(crate) struct Observation {
    pub(crate) clients: SortedMap<Client, Readers>,
    /// Whether a reader has come that `clients` does not describe, or that no member accounts for yet.
    pub(crate) has_newcomer: bool,
}

/// Counts the connections, or the members, of one client on one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct Readers {
    pub(crate) total: u32,
    pub(crate) by_partition: SortedMap<u32, u32>,
}

impl Readers {
    pub(crate) fn add(&mut self, partitions: impl Iterator<Item = u32>) {
        self.total += 1;
        for partition in partitions {
            *self.by_partition.entry(partition).or_default() += 1;
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.total = self.total.saturating_add(other.total);
        for (partition, count) in &other.by_partition {
            let sum = self.by_partition.entry(*partition).or_default();
            *sum = sum.saturating_add(*count);
        }
    }

    /// Whether some partition has more readers here than in `other`.
    pub(crate) fn outnumber(&self, other: &Self) -> bool {
        self.by_partition.iter().any(|(partition, count)| Some(count) > other.by_partition.get(partition))
    }
}

impl ElasticReaders {
    pub(crate) fn on_fetch(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        client: Client,
        topic: TopicId,
        partitions: impl Iterator<Item = u32>,
    ) {
        if let Some(reader) = self.readers.get_mut(&(connection, topic)).filter(|it| it.client == client) {
            reader.fetched_at = now;
            if reader.observed_until.is_some_and(|until| now <= until) {
                reader.partitions.extend(partitions);
            }
        } else if self.unmatched.len() < READERS_MAX {
            self.unmatched.insert((topic, client.clone()));
            if self.readers.len() < READERS_MAX {
                let reader =
                    Reader { client, fetched_at: now, observed_until: None, partitions: SortedSet::new() };
                self.readers.insert((connection, topic), reader);
            }
        }
    }

    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        let of_connection = self.readers.range((connection, TopicId(0))..=(connection, TopicId(u128::MAX)));
        for key in Vec::from_iter(of_connection.map(|(key, _)| *key)) {
            self.readers.remove(&key);
        }
    }

    /// Returns whether the caller must start the job that calls [`Self::keep_unmatched`] until none is left.
    pub(crate) fn begin_matching(&mut self) -> bool {
        let is_due = !self.is_matching && !self.unmatched.is_empty();
        self.is_matching |= is_due;
        is_due
    }

    /// Drops the unmatched readers that `keep` rejects, and returns the others, sorted by topic.
    pub(crate) fn keep_unmatched(
        &mut self,
        keep: impl FnMut(&(TopicId, Client)) -> bool,
    ) -> Vec<(TopicId, Client)> {
        self.unmatched.retain(keep);
        self.is_matching = !self.unmatched.is_empty();
        self.unmatched.iter().cloned().collect()
    }

    pub(crate) fn on_matched(&mut self, topic: TopicId, client: Client) {
        self.unmatched.remove(&(topic, client));
    }

    /// Returns whether the topic has a reader, without which the observation is complete at once.
    pub(crate) fn begin_observation(&mut self, now: Instant, topic: TopicId) -> bool {
        self.readers.retain(|_, reader| now.since(reader.fetched_at) < SILENCE_MAX);
        let mut has_reader = false;
        for (_, reader) in self.readers.iter_mut().filter(|((_, id), _)| *id == topic) {
            reader.observed_until = Some(now.plus(OBSERVATION_PERIOD));
            reader.partitions.clear();
            has_reader = true;
        }
        has_reader
    }

    pub(crate) fn observation(&self, topic: TopicId) -> Observation {
        let has_newcomer = self.unmatched.iter().any(|(id, _)| *id == topic);
        let mut observation = Observation { clients: SortedMap::new(), has_newcomer };
        for (_, reader) in self.readers.iter().filter(|((_, id), _)| *id == topic) {
            if reader.observed_until.is_some() {
                observation
                    .clients
                    .entry(reader.client.clone())
                    .or_default()
                    .add(reader.partitions.iter().copied());
            } else {
                observation.has_newcomer = true;
            }
        }
        observation
    }
}
