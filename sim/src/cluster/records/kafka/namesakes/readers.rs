//! Readers that keep running while their name changes hands. Each request may go to another node.
//!
//! - `SKIP`: a reader gets no record of a partition before it has had all earlier ones.
//! - `NAMESAKE`: a cursor or a topic id yields only the records of its own topic.

use std::fmt;

use broker::{Fetch, Reply, Request};
use bytes::Bytes;
use kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka::messages::{FetchRequest, ListOffsetsRequest, OffsetCommitRequest, OffsetFetchRequest};
use kafka::{ErrorCode, Uuid};
use types::collections::SortedMap;
use types::cursor::Cursor;
use types::{NodeId, TopicId};
use wire::request::Commit;

use super::super::transactions::{GROUP, group_id};
use super::super::unexpected;
use super::model::{Model, Partition};
use super::{Checked, Client, FIRST_READER, name_of};
use crate::cluster::records::{bytes, calls, topic_name};
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure};

const NATIVE_GROUP: &str = "native";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A native reader with a cursor for each topic.
    Cursor,
    /// A native group, which commits each page.
    Group,
    /// A Kafka consumer with an offset for each topic id.
    KafkaById,
    /// A Kafka consumer that commits, keeps its offset by name, and resets to the end. It may skip in a later
    /// topic of that name, but no undelete without force may make it skip in the first.
    KafkaByName,
}

pub(super) struct Reader {
    kind: Kind,
    /// A native reader reads all partitions of this name.
    partition: Partition,
    cursors: SortedMap<TopicId, Bytes>,
    uncommitted: Option<Bytes>,
    /// By the topic id that the fetch names. Without an entry, the consumer that goes by name has to reset.
    offsets: SortedMap<Option<TopicId>, i64>,
    has_committed: bool,
    /// By the operator, until a topic has the name again.
    is_stopped: bool,
    deliveries: Vec<Delivery>,
}

struct Delivery {
    record: usize,
    /// The topic that the request named by id.
    asked: Option<TopicId>,
}

impl fmt::Display for Reader {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the {:?} reader of {:?}", self.kind, self.partition)
    }
}

impl Reader {
    pub(super) fn new(kind: Kind, partition: Partition) -> Self {
        Self {
            kind,
            partition,
            cursors: SortedMap::new(),
            uncommitted: None,
            offsets: SortedMap::from([(None, 0)]),
            has_committed: false,
            is_stopped: false,
            deliveries: Vec::new(),
        }
    }

    /// The broker can protect a Kafka consumer only once it has committed.
    pub(super) fn has_begun(&self) -> bool {
        self.kind != Kind::KafkaByName || self.has_committed
    }

    pub(super) fn commits_kafka_offsets(&self, name: usize) -> bool {
        self.kind == Kind::KafkaByName && self.partition.name == name
    }

    /// Whether the reader has yet to get this record, which was written after the faults.
    pub(super) fn awaits(&self, partition: Partition, record: usize) -> bool {
        let is_reading = match self.kind {
            Kind::Cursor | Kind::Group => self.partition.name == partition.name,
            Kind::KafkaById => self.partition == partition,
            Kind::KafkaByName => false,
        };
        is_reading && self.deliveries.iter().all(|delivery| delivery.record != record)
    }

    pub(super) fn check(&self, model: &Model) -> Checked {
        let first_topic = model.topics_of(self.partition.name)[0];
        let mut received = SortedMap::new();
        for Delivery { record, asked } in &self.deliveries {
            let write = &model.writes[*record];
            let describe = || format!("{self} asked for {asked:?} and got record {record}: {write:?}");
            let place = write.found.ok_or_else(|| Violation::new("INV-1", describe()))?;
            ensure(asked.is_none_or(|topic| topic == place.topic), "NAMESAKE", describe)?;
            let count = received.entry((place.topic, write.partition)).or_insert(0);
            let may_skip = self.kind == Kind::KafkaByName && place.topic != first_topic;
            ensure(may_skip || place.index <= *count, "SKIP", describe)?;
            *count = (place.index + 1).max(*count);
        }
        Ok(())
    }
}

impl World {
    fn namesake_reader(&mut self, client: usize) -> &mut Reader {
        &mut self.namesakes().readers[client - FIRST_READER]
    }

    /// Follows the advice of `consumers_may_skip`, but overlooks the consumer that goes by name.
    pub(super) fn stop_readers_by_id(&mut self, name: usize) {
        for client in FIRST_READER..FIRST_READER + self.namesakes().readers.len() {
            let reader = self.namesake_reader(client);
            if reader.kind == Kind::KafkaById && reader.partition.name == name {
                reader.is_stopped = true;
                self.close_sockets_of(Client::Namesake(client));
            }
        }
    }

    pub(super) fn read_namesake(&mut self, client: usize, node: NodeId) -> Checked {
        let Reader { kind, partition, .. } = *self.namesake_reader(client);
        let topics = self.namesakes().model.topics_of(partition.name);
        if topics.is_empty() {
            return Ok(());
        }
        let holder = self.observe_holder(partition.name);
        let reader = self.namesake_reader(client);
        reader.is_stopped &= holder.is_none();
        if reader.is_stopped {
            return Ok(());
        }
        let holder = holder.filter(|_| !self.is_unlucky(0.3));
        let topic = holder.unwrap_or_else(|| self.pick(&topics));
        match kind {
            Kind::Cursor => self.fetch_natively(client, node, topic),
            Kind::Group => {
                let Some(cursor) = self.namesake_reader(client).uncommitted.take() else {
                    return self.fetch_natively(client, node, topic);
                };
                let commit = Commit {
                    topic: Some(bytes(&topic_name(partition.name))),
                    group: Some(bytes(NATIVE_GROUP)),
                    cursor: Some(cursor),
                };
                self.call_then(client, node, wire::Request::Commit(commit).into(), |_, _| Ok(()))
            }
            Kind::KafkaById => self.fetch_as_kafka(client, node, Some(topic)),
            Kind::KafkaByName if self.healing => Ok(()),
            Kind::KafkaByName => self.consume_by_name(client, node),
        }
    }

    fn on_delivery(&mut self, client: usize, asked: Option<TopicId>, value: &[u8]) -> Checked {
        let record = self.namesakes().model.identify(value)?;
        self.namesake_reader(client).deliveries.push(Delivery { record, asked });
        self.summary.records_read += 1;
        Ok(())
    }

    fn fetch_natively(&mut self, client: usize, node: NodeId, topic: TopicId) -> Checked {
        let wait_ms = self.pick(&[0, 400]);
        let max = self.pick(&[2, 100]);
        let reader = self.namesake_reader(client);
        let cursor = reader.cursors.get(&topic).cloned();
        let asked = cursor.is_some().then_some(topic);
        let group = (reader.kind == Kind::Group).then(|| bytes(NATIVE_GROUP));
        let fetch = Fetch { group, max, wait_ms, ..calls::fetch(reader.partition.name, cursor) };
        self.call_then(client, node, Request::Fetch(fetch), move |world, reply| {
            let Reply::Fetched(page) = reply else { return Ok(()) };
            for stored in calls::records_of(page)? {
                world.on_delivery(client, asked, &stored.record.value)?;
            }
            let reader = world.namesake_reader(client);
            if reader.kind == Kind::Group {
                reader.uncommitted = Some(page.cursor.clone());
            } else if let Ok(cursor) = Cursor::decode(&page.cursor) {
                reader.cursors.insert(cursor.topic, page.cursor.clone());
            }
            Ok(())
        })
    }

    fn fetch_as_kafka(&mut self, client: usize, node: NodeId, asked: Option<TopicId>) -> Checked {
        let bytes_max = self.pick(&[200, 1 << 20]);
        let reader = self.namesake_reader(client);
        let offset = reader.offsets.get(&asked).copied().unwrap_or(0);
        let partition = FetchPartition::default()
            .with_partition(reader.partition.number)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(bytes_max);
        let topic = FetchTopic::default().with_partitions(vec![partition]);
        let topic = match asked {
            Some(id) => topic.with_topic_id(Uuid::from_u128(id.0)),
            None => topic.with_topic(name_of(reader.partition.name)),
        };
        let request = FetchRequest::default()
            .with_topics(vec![topic])
            .with_isolation_level(1)
            .with_min_bytes(1)
            .with_max_wait_ms(self.pick(&[0, 400]));
        let version = if asked.is_some() { 13 } else { 12 };
        self.ask((Client::Namesake(client), node), version, request, move |world, response| {
            let data = &response.responses[0].partitions[0];
            match ErrorCode::try_from_code(data.error_code) {
                None => {}
                // The consumer would reset, although its topic has that offset.
                Some(ErrorCode::OffsetOutOfRange) if asked.is_some() => return unexpected(data),
                Some(ErrorCode::OffsetOutOfRange) => world.namesake_reader(client).offsets.clear(),
                Some(_) => return Ok(()),
            }
            let Ok(fetched) = kafka::client::fetched(data.records.as_deref().unwrap_or_default()) else {
                return unexpected(data);
            };
            for record in fetched.records.iter().filter(|record| record.offset >= offset) {
                world.on_delivery(client, asked, record.value.as_deref().unwrap_or_default())?;
            }
            if let Some(next) = fetched.next_offset {
                world.namesake_reader(client).offsets.insert(asked, next);
            }
            Ok(())
        })
    }

    fn consume_by_name(&mut self, client: usize, node: NodeId) -> Checked {
        let reader = self.namesake_reader(client);
        let Some(&offset) = reader.offsets.get(&None) else { return self.reset_to_end(client, node) };
        let socket = (Client::Namesake(client), node);
        if !reader.has_committed || self.is_unlucky(0.2) {
            self.with_coordinator(socket, GROUP, client, move |world, node| {
                world.commit_by_name(client, node, offset)
            })
        } else if self.is_unlucky(0.2) {
            self.with_coordinator(socket, GROUP, client, move |world, node| {
                world.resume_by_name(client, node)
            })
        } else {
            self.fetch_as_kafka(client, node, None)
        }
    }

    fn commit_by_name(&mut self, client: usize, node: NodeId, offset: i64) -> Checked {
        let Partition { name, number } = self.namesake_reader(client).partition;
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(number)
            .with_committed_offset(offset);
        let topic =
            OffsetCommitRequestTopic::default().with_name(name_of(name)).with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default().with_group_id(group_id(client)).with_topics(vec![topic]);
        self.ask((Client::Namesake(client), node), 8, request, move |world, response| {
            world.namesake_reader(client).has_committed |= response.topics[0].partitions[0].error_code == 0;
            Ok(())
        })
    }

    /// Returns to the committed offset, as after a rebalance.
    fn resume_by_name(&mut self, client: usize, node: NodeId) -> Checked {
        let Partition { name, number } = self.namesake_reader(client).partition;
        let topic =
            OffsetFetchRequestTopic::default().with_name(name_of(name)).with_partition_indexes(vec![number]);
        let request =
            OffsetFetchRequest::default().with_group_id(group_id(client)).with_topics(Some(vec![topic]));
        self.ask((Client::Namesake(client), node), 7, request, move |world, response| {
            let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            if response.error_code == 0
                && let Some(found) = partitions.find(|found| found.error_code == 0)
            {
                let offsets = &mut world.namesake_reader(client).offsets;
                offsets.clear();
                if found.committed_offset >= 0 {
                    offsets.insert(None, found.committed_offset);
                }
            }
            Ok(())
        })
    }

    fn reset_to_end(&mut self, client: usize, node: NodeId) -> Checked {
        let Partition { name, number } = self.namesake_reader(client).partition;
        let partition = ListOffsetsPartition::default().with_partition_index(number).with_timestamp(-1);
        let topic = ListOffsetsTopic::default().with_name(name_of(name)).with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_isolation_level(1).with_topics(vec![topic]);
        self.ask((Client::Namesake(client), node), 7, request, move |world, response| {
            let found = &response.topics[0].partitions[0];
            if found.error_code == 0 {
                world.namesake_reader(client).offsets.insert(None, found.offset);
            }
            Ok(())
        })
    }
}
