//! Readers that go through the whole topic again and again, through any node, while its segments are replaced.

use broker::{Fetch, FetchFormat, Reply, Request};
use bytes::Bytes;
use kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka::messages::fetch_response::PartitionData;
use kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka::messages::{FetchRequest, ListOffsetsRequest};
use kafka::{ErrorCode, client};
use types::collections::SortedSet;
use types::record::Record;
use types::{Compression, NodeId};
use wire::Reason;
use wire::response::Run;

use super::super::{Checked, Client, name_of, unexpected};
use super::{Compaction, WRITERS};
use crate::cluster::records::consume::{decode_records, may_be_cut_short};
use crate::cluster::records::{bytes, topic_name};
use crate::cluster::world::World;
use crate::invariants::compaction::Place;
use crate::invariants::{Violation, ensure};

/// The special timestamp of ListOffsets.
const EARLIEST: i64 = -2;

#[derive(Debug, Default)]
pub(super) struct Reader {
    cursor: Option<Bytes>,
    sent_at: u64,
    /// A Kafka reader takes one partition after the other.
    partition: i32,
    offset: Option<i64>,
    /// The records that were committed when the pass began, and that it has not delivered.
    unread: SortedSet<u64>,
    seen: SortedSet<u64>,
    /// The pass began after compaction had finished.
    is_last_pass: bool,
    pub(super) is_finished: bool,
}

impl World {
    fn key_reader(&mut self, client: usize) -> &mut Reader {
        &mut self.compaction().readers[client - WRITERS]
    }

    pub(super) fn read_keys(&mut self, client: usize, node: NodeId) -> Checked {
        if self.key_reader(client).is_finished || self.records.is_draining && !self.compaction().is_done {
            return Ok(());
        } else if client % 2 == 1 {
            return self.read_partition(client, node);
        }
        let fetch = Fetch {
            topic: Some(bytes(&topic_name(0))),
            cursor: self.key_reader(client).cursor.clone(),
            group: None,
            member: None,
            max: self.pick(&[1, 2, 7, 40, 1000]),
            wait_ms: 0,
            format: FetchFormat::Compressed,
            scan: None,
            stops_at_loss: false,
        };
        self.key_reader(client).sent_at = self.clock.now;
        self.send_native(client, node, Request::Fetch(fetch))
    }

    pub(super) fn on_keys_read(&mut self, client: usize, reply: &Reply) -> Checked {
        let fetched = match reply {
            Reply::Fetched(fetched) => fetched,
            // A read falls back to the location while the replicas are unreachable.
            Reply::Failed(
                Reason::Unavailable | Reason::Storage | Reason::Overloaded | Reason::ObjectStoreUnavailable,
            ) => {
                self.summary.reads_failed += 1;
                return Ok(());
            }
            _ => return unexpected(reply),
        };
        let is_honest = (fetched.lost == 0 || self.reports_torn_gap(&topic_name(0), fetched))
            && (fetched.notices.expired == 0 || self.compaction().has_retention);
        ensure(is_honest, "COMPACT-READ", || format!("a fetch has reported loss: {fetched:?}"))?;
        let mut ids = fetched.runs().into_iter().flat_map(Run::ids);
        for slice in &fetched.slices {
            let plain =
                slice.batch.decompressed().map_err(|error| Violation::new("CODEC", error.to_string()))?;
            for (record, id) in decode_records(Compression::None, &plain)?.iter().zip(&mut ids) {
                self.deliver_key(client, record, Some((id.range, id.offset)))?;
                self.summary.records_read += 1;
            }
        }
        let now = self.clock.now;
        let reader = self.key_reader(client);
        let is_cut_short = may_be_cut_short(reader.cursor.as_ref(), &fetched.cursor, now - reader.sent_at);
        reader.cursor = fetched.topic_id.map(|_| fetched.cursor.clone());
        let is_end = fetched.count == 0 && fetched.notices.expired == 0 && fetched.lost == 0;
        if is_end && !is_cut_short { self.end_pass(client) } else { Ok(()) }
    }

    fn read_partition(&mut self, client: usize, node: NodeId) -> Checked {
        let Reader { partition, offset, .. } = *self.key_reader(client);
        let Some(offset) = offset else { return self.find_partition_start(client, node, partition) };
        let asked = FetchPartition::default().with_partition(partition).with_fetch_offset(offset);
        let asked = asked.with_partition_max_bytes(self.pick(&[1, 700, 1 << 20, 1 << 20]));
        let topic = FetchTopic::default().with_topic(name_of(0)).with_partitions(vec![asked]);
        // The old version gets no gap markers, and so no confirmed end either.
        let version = self.pick(&[4, 12, 12, 12]);
        let request = FetchRequest::default().with_topics(vec![topic]);
        self.ask((Client::Compaction(client), node), version, request, move |world, response| {
            let data = &response.responses[0].partitions[0];
            match ErrorCode::try_from_code(data.error_code) {
                None if version == 12 && data.high_watermark == offset => {
                    world.key_reader(client).partition += 1
                }
                None => return world.on_partition_read(client, offset, data),
                Some(ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError) => return Ok(()),
                Some(ErrorCode::CorruptMessage) => return world.on_stopped_at_loss(data),
                Some(ErrorCode::OffsetOutOfRange) if world.compaction().has_retention => {}
                Some(_) => return unexpected(data),
            }
            world.key_reader(client).offset = None;
            Ok(())
        })
    }

    fn find_partition_start(&mut self, client: usize, node: NodeId, partition: i32) -> Checked {
        let asked = ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(EARLIEST);
        let topic = ListOffsetsTopic::default().with_name(name_of(0)).with_partitions(vec![asked]);
        let request = ListOffsetsRequest::default().with_topics(vec![topic]).with_replica_id((-1).into());
        self.ask((Client::Compaction(client), node), 7, request, move |world, response| {
            let found = &response.topics[0].partitions[0];
            match ErrorCode::try_from_code(found.error_code) {
                None => world.key_reader(client).offset = Some(found.offset),
                Some(ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError) => {}
                Some(ErrorCode::UnknownTopicOrPartition) => return world.end_pass(client),
                Some(_) => return unexpected(found),
            }
            Ok(())
        })
    }

    fn on_partition_read(&mut self, client: usize, from: i64, data: &PartitionData) -> Checked {
        // This also refuses a batch without records.
        let fetched = client::fetched(data.records.as_deref().unwrap_or_default());
        let client::Fetched { records, next_offset } =
            fetched.map_err(|error| Violation::new("CODEC", error.to_string()))?;
        let after_records = records.last().map(|record| record.offset + 1);
        ensure(after_records.is_none_or(|end| end > from), "COMPACT-READ", || {
            format!("all of {records:?} precede offset {from}")
        })?;
        for client::FetchedRecord { offset, timestamp, key, value } in records {
            let timestamp = timestamp as u64;
            let is_tombstone = value.is_none();
            self.kafka().offsets.place((0, data.partition_index), offset, (timestamp, 0))?;
            let record = Record { key, value: value.unwrap_or_default(), timestamp, headers: Vec::new() };
            self.deliver_key(client, &if is_tombstone { record.into_tombstone() } else { record }, None)?;
            self.summary.kafka_delivered += 1;
        }
        // Some clients go on after the last record, and others after its batch.
        let next = self.pick(&[after_records.or(next_offset), next_offset]);
        self.key_reader(client).offset = next.or(Some(from));
        Ok(())
    }

    fn deliver_key(&mut self, client: usize, record: &Record, place: Option<Place>) -> Checked {
        let Compaction { log, readers, .. } = self.compaction();
        let reader = &mut readers[client - WRITERS];
        let id = record.timestamp;
        log.observe(record, place)?;
        reader.unread.remove(&id);
        // A key that moves to a new partition takes its history along.
        ensure(reader.seen.insert(id) || place.is_none(), "COMPACT-READ", || format!("{id} is read twice"))?;
        ensure(!reader.is_last_pass || !log.removed.contains_key(&id), "COMPACT-DELETED", || {
            format!("reader {client} gets the removed {record:?}")
        })
    }

    /// A node's state is checked only after its actions, but one step can both apply an expiry and reply.
    fn observe_latest_expiries(&mut self) -> Checked {
        let mut compaction = self.kafka().compaction.take().expect("this is the compaction world");
        let states = self.latest_vnode_states().into_iter();
        let expired: Result<u64, _> = states.map(|state| compaction.observe(state, self.clock.now)).sum();
        self.kafka().compaction = Some(compaction);
        self.summary.records_dropped += expired?;
        Ok(())
    }

    fn end_pass(&mut self, client: usize) -> Checked {
        self.summary.full_reads += 1;
        let Compaction { log, readers, .. } = self.compaction();
        if readers[client - WRITERS].unread.iter().any(|id| !log.removed.contains_key(id)) {
            self.observe_latest_expiries()?;
        }
        let Compaction { log, readers, is_done, .. } = self.compaction();
        let reader = &mut readers[client - WRITERS];
        let is_kept = |id: &u64| !log.removed.contains_key(id);
        let missed = reader.unread.iter().copied().find(is_kept);
        let unread = log.committed.iter().copied().filter(is_kept).collect();
        *reader =
            Reader { unread, is_last_pass: *is_done, is_finished: reader.is_last_pass, ..Reader::default() };
        ensure(missed.is_none(), "COMPACT-READ", || format!("reader {client} has missed record {missed:?}"))
    }
}
