//! Readers of committed records, of last stable offsets and of stable group offsets. Each request may go to
//! another node.

use broker::api::request::Fetch;
use broker::test_hooks::TestHooks;
use broker::{ConnectionId, Event, Reply, Request, RequestId};
use bytes::Bytes;
use kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka::messages::fetch_response::PartitionData;
use kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka::messages::{FetchRequest, ListOffsetsRequest, OffsetFetchRequest};
use kafka::{ErrorCode, client};
use rand::RngExt;
use types::collections::SortedMap;
use types::{Compression, NodeId};

use super::super::port::FIRST_ID;
use super::super::{Checked, Client, name_of, unexpected};
use super::producer::{GROUP, group_id};
use super::{IDS, PARTITIONS, Transactions};
use crate::cluster::node::ADMIN;
use crate::cluster::records::consume::decode_records;
use crate::cluster::records::{bytes, topic_name};
use crate::cluster::world::World;
use crate::driver::ProcessId;
use crate::invariants::transactions::{History, RecordId, Seen};
use crate::invariants::{Violation, ensure};

#[derive(Default)]
pub(super) struct Reader {
    topic: usize,
    seen: Seen,
    /// For a Kafka consumer: each partition's position, and its last reported high watermark.
    partitions: SortedMap<i32, (i64, Option<i64>)>,
    /// The rest is for a native consumer.
    cursor: Option<Bytes>,
    pending: Option<(ProcessId, RequestId)>,
    reply: Option<Reply>,
}

impl Reader {
    pub(super) fn of_each_kind() -> impl Iterator<Item = Self> {
        (0..2).flat_map(|topic| {
            let partitions =
                PARTITIONS.iter().filter(|it| it.0 == topic).map(|it| (it.1, (0, None))).collect();
            [Self { topic, partitions, ..Self::default() }, Self { topic, ..Self::default() }]
        })
    }

    /// Rises whenever a Kafka consumer advances.
    pub(super) fn position_sum(&self) -> i64 {
        self.partitions.values().map(|(position, _)| position).sum()
    }

    pub(super) fn find_unstable(&self) -> Option<String> {
        let behind = self.partitions.iter().find(|(_, (position, end))| Some(*position) != *end)?;
        Some(format!("a consumer of topic {} is held at (partition, (offset, end)) {behind:?}", self.topic))
    }

    pub(super) fn find_unseen(&self, history: &History) -> Option<String> {
        history
            .find_unseen(&self.seen, self.topic)
            .map(|it| format!("the reader of {:?} lacks {it}", self.partitions))
    }
}

impl Transactions {
    pub(in super::super) fn on_native_reply(&mut self, id: RequestId, reply: Reply) {
        if let Some(reader) =
            self.readers.iter_mut().find(|it| it.pending.is_some_and(|(_, sent)| sent == id))
        {
            (reader.pending, reader.reply) = (None, Some(reply));
        }
    }
}

pub(super) fn record_id(value: &[u8]) -> Result<RecordId, Violation> {
    let numbers = std::str::from_utf8(value).ok().and_then(|text| text.split_once(' '));
    let id = numbers.and_then(|(transaction, at)| transaction.parse().ok().zip(at.parse().ok()));
    id.ok_or_else(|| Violation::new("TXN-ATOMIC", format!("no producer wrote {value:?}")))
}

impl World {
    pub(super) fn run_committed_reader(&mut self, index: usize, node: NodeId) -> Checked {
        let client = Client::Committed(index);
        let wait_ms = self.pick(&[0, 50, 400]);
        let bytes_max = self.pick(&[1, 500, 1 << 20]);
        let reader = &self.records.kafka.transactions.readers[index];
        if reader.partitions.is_empty() {
            return self.run_native_reader(index, node, wait_ms as u32);
        } else if self.requests_in_flight(client) > 0 {
            return Ok(());
        }
        let bytes_max = if self.healing { 1 << 20 } else { bytes_max };
        let mut topic = FetchTopic::default().with_topic(name_of(reader.topic));
        for (number, (offset, _)) in &reader.partitions {
            let entry = FetchPartition::default().with_partition(*number).with_fetch_offset(*offset);
            topic.partitions.push(entry.with_partition_max_bytes(bytes_max));
        }
        let mut request = FetchRequest::default().with_topics(vec![topic]).with_isolation_level(1);
        (request.max_wait_ms, request.min_bytes) = (wait_ms, 1);
        // Version 9 gets no gap markers, and its Zstandard batches are rebuilt.
        let version = self.pick(&[9, 12, 12]);
        self.ask_fetch((client, node), version, request, move |world, partitions| {
            partitions.iter().try_for_each(|data| match ErrorCode::try_from_code(data.error_code) {
                None => world.on_committed_records(index, data),
                Some(ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError) => Ok(()),
                Some(ErrorCode::CorruptMessage) => world.on_stopped_at_loss(data),
                Some(ErrorCode::OffsetOutOfRange) => world.skip_expired_records(index, data),
                Some(_) => unexpected(data),
            })
        })
    }

    fn skip_expired_records(&mut self, index: usize, data: &PartitionData) -> Checked {
        self.observe_retention();
        let Transactions { readers, history, .. } = self.transactions();
        let start = history.start((readers[index].topic, data.partition_index));
        let (position, _) = readers[index].partitions.entry(data.partition_index).or_default();
        if std::mem::replace(position, start) < start { Ok(()) } else { unexpected(data) }
    }

    fn on_committed_records(&mut self, index: usize, data: &PartitionData) -> Checked {
        let Ok(fetched) = client::fetched(data.records.as_deref().unwrap_or_default()) else {
            return unexpected(data);
        };
        self.summary.kafka_delivered += fetched.records.len() as u64;
        let Transactions { readers, history, .. } = self.transactions();
        let Reader { topic, seen, partitions, .. } = &mut readers[index];
        for record in &fetched.records {
            let id = record_id(record.value.as_deref().unwrap_or_default())?;
            history.place(id, record.offset).and_then(|()| history.on_read(seen, id))?;
        }
        history.on_stable((*topic, data.partition_index), data.last_stable_offset);
        let (position, end) = partitions.entry(data.partition_index).or_default();
        (*position, *end) = (fetched.next_offset.unwrap_or(*position), Some(data.high_watermark));
        let bounds = [fetched.next_offset.unwrap_or(0), data.last_stable_offset, data.high_watermark];
        ensure(bounds.is_sorted(), "TXN-STABLE", || format!("(position, stable, end) are {bounds:?}"))
    }

    fn run_native_reader(&mut self, index: usize, node: NodeId, wait_ms: u32) -> Checked {
        let id = RequestId { connection: ConnectionId(FIRST_ID), number: self.next_number() };
        let max = if self.healing { 1000 } else { self.pick(&[2, 100]) };
        let Transactions { readers, history, .. } = &mut self.records.kafka.transactions;
        let reader = &mut readers[index];
        if let Some(Reply::Fetched(fetched)) = reader.reply.take() {
            for slice in &fetched.slices {
                let Ok(bytes) = slice.batch.decompressed() else { return unexpected(slice) };
                for record in decode_records(Compression::None, &bytes)? {
                    history.on_read(&mut reader.seen, record_id(&record.value)?)?;
                    self.summary.records_read += 1;
                }
            }
            reader.cursor = Some(fetched.cursor).filter(|it| !it.is_empty());
        }
        let runs = |(id, boot_id)| {
            self.nodes.get(&id).is_some_and(|it| it.boot_id == boot_id && it.process.is_some())
        };
        if reader.pending.is_some_and(|(process, _)| runs(process)) {
            return Ok(());
        }
        reader.pending = Some(((node, self.nodes[&node].boot_id), id));
        let topic = Some(bytes(&topic_name(reader.topic)));
        let cursor = reader.cursor.clone();
        let (group, member, format, scan) = Default::default();
        let fetch = Fetch { topic, cursor, group, member, max, wait_ms, format, scan, stops_at_loss: false };
        let session = self.process(node).node.session(ADMIN);
        self.step(node, Event::Request { id, session, request: Request::Fetch(fetch) })
    }

    pub(super) fn list_stable_offset(&mut self, node: NodeId) -> Checked {
        let client = Client::Monitor(IDS);
        let partition = self.pick(&PARTITIONS);
        if self.requests_in_flight(client) > 0 {
            return Ok(());
        }
        let asked = ListOffsetsPartition::default().with_partition_index(partition.1).with_timestamp(-1);
        let topic = ListOffsetsTopic::default().with_name(name_of(partition.0)).with_partitions(vec![asked]);
        let request = ListOffsetsRequest::default().with_isolation_level(1).with_topics(vec![topic]);
        let before = self.history().stable(partition);
        self.ask((client, node), 7, request, move |world, response| {
            let found = &response.topics[0].partitions[0];
            world.history().on_stable(partition, found.offset);
            ensure(found.error_code != 0 || found.offset >= before, "TXN-STABLE", || {
                format!("the last stable offset of {partition:?} fell from {before} to {}", found.offset)
            })
        })
    }

    pub(super) fn fetch_stable_offsets(&mut self, any_node: NodeId) -> Checked {
        let group = self.records.rng.random_range(0..IDS);
        let client = Client::Monitor(group);
        if self.requests_in_flight(client) > 0 {
            return Ok(());
        }
        let topic =
            |at| OffsetFetchRequestTopic::default().with_name(name_of(at)).with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default().with_group_id(group_id(group)).with_require_stable(true);
        let request = request.with_topics(Some((0..2).map(topic).collect()));
        self.with_coordinator((client, any_node), GROUP, group, move |world, node| {
            let before = world.history().committed_offset(group);
            world.ask((client, node), 7, request, move |world, response| {
                let found =
                    response.topics.iter().flat_map(|it| &it.partitions).filter(|it| it.error_code == 0);
                let offsets = Vec::from_iter(found.map(|it| it.committed_offset));
                for &offset in &offsets {
                    ensure(offset >= before, "TXN-ATOMIC", || {
                        format!("group {group} is at {offset} after {before} committed")
                    })?;
                    usize::try_from(offset).map_or(Ok(()), |index| world.history().on_committed(index))?;
                }
                if let [a, b] = offsets[..] {
                    world.transactions().fetched_offsets[group] = Some(a.min(b));
                }
                Ok(())
            })
        })
    }
}
