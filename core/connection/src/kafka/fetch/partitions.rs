//! The partitions that a client is fetching, and its last result for each. A full fetch replaces them, and an
//! incremental one edits them.
//!
//! Each partition is either *due* or *idle*. The node reads the due ones. An idle one was at its end, and the client
//! has asked the same of it since, so the node reads it only if it may have changed.
//!
//! Partitions take turns, because a response may be too small for all, and only one of its batches may exceed a limit.
//! One that has got records moves to the back, and so does one that comes first and delivers nothing, so that a read
//! that hangs cannot hold the front. The order belongs to the connection, and so needs no session.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use interface::api::kafka::fetch::{IdleTopic, PartitionFetch, keys_of};
use kafka::ErrorCode;
use kafka::messages::FetchRequest;
use kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, KeySpan, RangeSeq, TopicId};

use super::encode::{self, Body};
use super::progress::{Key, Needed, Topic};

/// All partitions become due now and then, because only a due one is sent to another broker. The interval grows with
/// their number, so that the cost per second does not.
const SWEEP_INTERVAL_PER_PARTITION: Duration = Duration::from_millis(5);
const SWEEP_INTERVAL_MIN: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Estimates of memory, with the unused capacity of the maps.
const TOPIC_BYTES: usize = 1536;
const PARTITION_BYTES: usize = 320;

#[derive(Default)]
pub(super) struct Partitions {
    /// Each has a partition.
    pub(super) topics: SortedMap<Key, TopicPartitions>,
    /// The node's last change that the idle partitions are known to reflect.
    pub(super) last_change: u64,
    /// Counts the requests.
    round: u64,
    sweep_at: Instant,
    version: i16,
    isolation_level: i8,
}

#[derive(Default)]
pub(super) struct TopicPartitions {
    entries: SortedMap<i32, Entry>,
    due: SortedSet<i32>,
    /// The node shares this only during a fetch, so changing it copies nothing.
    idle: Option<Arc<IdleTopic>>,
    /// The keys of all partitions that were read since the last sweep.
    spans: SortedSet<KeySpan>,
    has_new_span: bool,
    /// The topic and the leader epoch that the idle partitions were checked against.
    identity: Option<(TopicId, i32)>,
    /// The results of the current fetch that tell the client something new.
    news: SortedMap<i32, encode::Partition>,
}

struct Entry {
    asked: Asked,
    /// `None` if the client's last result was an error, or if it has had none.
    reported: Option<Reported>,
    idle_in: Option<RangeSeq>,
    /// The last request that listed the partition.
    round: u64,
}

/// What the client last asked of a partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Asked {
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) bytes_max: i32,
    pub(super) leader_epoch: i32,
}

#[derive(PartialEq, Eq)]
struct Reported {
    bounds: Range<u64>,
    stable: u64,
}

impl Partitions {
    /// Applies a full fetch, and removes the partitions that it repeats from it.
    pub(super) fn replace(&mut self, version: i16, request: &mut FetchRequest) {
        self.list(version, &mut request.topics);
        let round = self.round;
        for topic in self.topics.values_mut() {
            let unlisted = topic.entries.values().filter(|entry| entry.round != round);
            let unlisted: Vec<i32> = unlisted.map(|entry| entry.asked.partition).collect();
            for partition in unlisted {
                topic.forget(partition);
            }
        }
        self.topics.retain(|_, topic| !topic.entries.is_empty());
    }

    /// Applies an incremental fetch.
    pub(super) fn edit(&mut self, version: i16, request: &mut FetchRequest) {
        self.list(version, &mut request.topics);
        for forgotten in &request.forgotten_topics_data {
            let key = Key::new(version, forgotten.topic.as_str(), forgotten.topic_id);
            let Some(topic) = self.topics.get_mut(&key) else { continue };
            for partition in &forgotten.partitions {
                topic.forget(*partition);
            }
            if topic.entries.is_empty() {
                self.topics.remove(&key);
            }
        }
    }

    fn list(&mut self, version: i16, topics: &mut [FetchTopic]) {
        self.round += 1;
        let round = self.round;
        for listed in topics.iter_mut().filter(|listed| !listed.partitions.is_empty()) {
            let topic = self.topics.entry(Key::of(version, listed)).or_default();
            listed.partitions.retain(|partition| topic.list(partition, round));
        }
    }

    /// Sweeps if it is time to, or if this request could get other results than the one before.
    pub(super) fn sweep_if_due(&mut self, now: Instant, version: i16, isolation_level: i8) {
        let is_alike = version == self.version && isolation_level == self.isolation_level;
        if !is_alike || now >= self.sweep_at {
            let interval = SWEEP_INTERVAL_PER_PARTITION * u32::try_from(self.count()).unwrap_or(u32::MAX);
            self.sweep_at = now.plus(interval.clamp(SWEEP_INTERVAL_MIN, SWEEP_INTERVAL_MAX));
            self.version = version;
            self.isolation_level = isolation_level;
            self.sweep();
        }
    }

    /// Makes all partitions due.
    pub(super) fn sweep(&mut self) {
        for topic in self.topics.values_mut() {
            topic.sweep();
        }
    }

    /// What must be resolved of each topic, in their order.
    pub(super) fn needed(&self) -> Vec<Needed<'_>> {
        let mut needed = Vec::with_capacity(self.topics.len());
        for (key, topic) in &self.topics {
            let highest = topic.entries.last_key_value().map_or(0, |(partition, _)| *partition);
            needed.push(Needed {
                key,
                highest: u32::try_from(highest).unwrap_or(0),
                leader_epoch: topic.due().map(|asked| asked.leader_epoch).max().unwrap_or(-1),
            });
        }
        needed
    }

    pub(super) fn count(&self) -> usize {
        self.topics.values().map(|topic| topic.entries.len()).sum()
    }

    /// An estimate of the memory that this takes between fetches.
    pub(super) fn bytes(&self) -> usize {
        let mut bytes = 0;
        for (key, topic) in &self.topics {
            bytes += TOPIC_BYTES + key.name().len() + topic.entries.len() * PARTITION_BYTES;
        }
        bytes
    }

    /// Encodes every partition of the request that was passed to [`Self::replace`].
    pub(super) fn put_all(&mut self, body: &mut Body, request: &FetchRequest) {
        body.start_topics(request.topics.len());
        for listed in &request.topics {
            let key = Key::of(self.version, listed);
            body.start_topic(&key, listed.partitions.len());
            if let Some(topic) = self.topics.get_mut(&key) {
                for asked in &listed.partitions {
                    body.put_partition(asked.partition, topic.take_result(asked.partition));
                }
            }
            body.end_struct();
        }
    }

    /// Encodes the partitions that have records, an error or other offsets than the client knows.
    pub(super) fn put_news(&mut self, body: &mut Body) {
        body.start_topics(self.topics.values().filter(|topic| !topic.news.is_empty()).count());
        for (key, topic) in self.topics.iter_mut().filter(|(_, topic)| !topic.news.is_empty()) {
            body.start_topic(key, topic.news.len());
            for (partition, result) in std::mem::take(&mut topic.news) {
                body.put_partition(partition, result);
            }
            body.end_struct();
        }
    }
}

impl TopicPartitions {
    pub(super) fn due(&self) -> impl Iterator<Item = Asked> {
        self.due.iter().map(|partition| self.entries[partition].asked)
    }

    pub(super) fn asked(&self, partition: i32) -> Asked {
        self.entries[&partition].asked
    }

    /// Sweeps unless the topic is still what it was. `known` is what the connection knows under its key.
    pub(super) fn check_identity(&mut self, known: Option<&Topic>) {
        let identity = known.and_then(Topic::identity);
        if identity != self.identity {
            self.identity = identity;
            self.sweep();
        }
    }

    /// The idle partitions, for the node.
    pub(super) fn share_idle(&mut self) -> Option<Arc<IdleTopic>> {
        let idle = self.idle.as_mut().filter(|idle| !idle.partitions.is_empty())?;
        if std::mem::take(&mut self.has_new_span) {
            Arc::make_mut(idle).keys = keys_of(self.spans.iter().copied().collect());
        }
        Some(Arc::clone(idle))
    }

    /// Takes a partition's result in the current fetch, and leaves it due.
    pub(super) fn report(&mut self, partition: i32, result: encode::Partition) {
        self.make_due(partition);
        let Some(entry) = self.entries.get_mut(&partition) else { return };
        let before = entry.reported.take();
        if let Ok((bounds, stable, records)) = &result {
            entry.reported = Some(Reported { bounds: bounds.clone(), stable: *stable });
            if records.is_empty() && entry.reported == before {
                return;
            }
        }
        self.news.insert(partition, result);
    }

    /// Call with the keys of each partition that the node has read, before [`Self::make_idle`].
    pub(super) fn note_span(&mut self, span: KeySpan) {
        self.has_new_span |= self.spans.insert(span);
    }

    /// Follows [`Self::report`]. The node will run `next` once `range` has changed.
    pub(super) fn make_idle(&mut self, range: RangeSeq, next: PartitionFetch) {
        let partition = next.partition.cast_signed();
        let Some(entry) = self.entries.get_mut(&partition) else { return };
        assert!(entry.idle_in.is_none(), "only a due partition becomes idle");
        entry.idle_in = Some(range);
        self.due.remove(&partition);
        let empty = || Arc::new(IdleTopic { id: next.topic, partitions: SortedMap::new(), keys: None });
        Arc::make_mut(self.idle.get_or_insert_with(empty)).partitions.insert((range, next.partition), next);
    }

    /// Gives `error` to every partition that has no result in the current fetch.
    pub(super) fn fail_remaining(&mut self, error: ErrorCode) {
        self.sweep();
        for (partition, entry) in &mut self.entries {
            entry.reported = None;
            self.news.entry(*partition).or_insert(Err(error.into()));
        }
    }

    /// Returns `false` if this request has already listed the partition.
    fn list(&mut self, listed: &FetchPartition, round: u64) -> bool {
        let partition = listed.partition;
        let asked = Asked {
            partition,
            offset: listed.fetch_offset,
            bytes_max: listed.partition_max_bytes,
            leader_epoch: listed.current_leader_epoch,
        };
        let Some(entry) = self.entries.get_mut(&partition) else {
            self.entries.insert(partition, Entry { asked, reported: None, idle_in: None, round });
            self.due.insert(partition);
            return true;
        };
        if entry.round == round {
            return false;
        }
        entry.round = round;
        if entry.asked != asked {
            entry.asked = asked;
            self.make_due(partition);
        }
        true
    }

    fn forget(&mut self, partition: i32) {
        self.make_due(partition);
        self.due.remove(&partition);
        self.entries.remove(&partition);
    }

    fn make_due(&mut self, partition: i32) {
        let Some(entry) = self.entries.get_mut(&partition) else { return };
        let Some(range) = entry.idle_in.take() else { return };
        let idle = self.idle.as_mut().expect("an idle partition is in the idle set");
        Arc::make_mut(idle).partitions.remove(&(range, partition.cast_unsigned()));
        self.due.insert(partition);
    }

    fn sweep(&mut self) {
        self.idle = None;
        self.spans.clear();
        self.due = self.entries.keys().copied().collect();
        for entry in self.entries.values_mut() {
            entry.idle_in = None;
        }
    }

    fn take_result(&mut self, partition: i32) -> encode::Partition {
        if let Some(result) = self.news.remove(&partition) {
            return result;
        }
        let reported = self.entries[&partition].reported.as_ref().ok_or(ErrorCode::NotLeaderOrFollower)?;
        Ok((reported.bounds.clone(), reported.stable, Vec::new()))
    }
}
