//! A consumer, with one request in flight. It sometimes restarts, or stalls for longer than its session and then
//! carries on as if it still had its partitions.

use broker::test_hooks::TestHooks;
use kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka::messages::fetch_response::PartitionData;
use kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka::messages::list_offsets_response::ListOffsetsPartitionResponse;
use kafka::messages::{FetchRequest, ListOffsetsRequest};
use kafka::{ErrorCode, client};
use rand::RngExt;
use rand::rngs::SmallRng;
use types::NodeId;
use types::collections::SortedMap;

use super::member::Member;
use super::port::CLIENT_ID;
use super::{Checked, Client, FIXED_TOPIC, View, name_of, unexpected};
use crate::cluster::records::model::{Progress, parse_record_id, record_label};
use crate::cluster::records::{Records, topic_name};
use crate::cluster::world::World;
use crate::invariants::kafka::Commits;
use crate::invariants::{Violation, control, ensure};

/// The special timestamps of ListOffsets.
pub(super) const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The client id of the ListOffsets that are no resets. The members here start at offset 0 without one, so under
/// their id the broker would take such a check for the place where they began.
const INSPECTOR: &str = "inspector";
const GAP_MARKER_VERSION: i16 = 11;
const RACK_VERSION: i16 = 11;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Protocol {
    /// The consumer reads all partitions, and each from its start.
    #[default]
    None,
    Classic,
    /// KIP-848.
    Consumer,
}

/// The consumers that read a topic together.
#[derive(Default)]
pub(super) struct Group {
    pub(super) progress: Progress,
    pub(super) commits: Commits,
    /// The fewest partitions that a classic leader has assigned in each generation.
    pub(super) assigned: SortedMap<i32, i32>,
}

#[derive(Debug, Default)]
pub(super) struct Consumer {
    /// The [`Group`] that tracks its topic, and the number in its `group.id`.
    pub(super) group: usize,
    pub(super) group_name: usize,
    pub(super) topic: usize,
    pub(super) protocol: Protocol,
    /// Each of its processes uses the other group protocol than the one before.
    pub(super) alternates: bool,
    pub(super) member: Member,
    pub(super) view: View,
    /// The next offset of each assigned partition, once it is known.
    pub(super) positions: SortedMap<i32, Option<i64>>,
    pub(super) node: Option<NodeId>,
    /// `auto.offset.reset=latest`. Only scenarios use it, because any rebalance may then skip records.
    pub(super) resets_to_end: bool,
    /// It keeps its membership and looks up its positions, but neither fetches nor commits.
    pub(super) is_paused: bool,
    /// `client.rack`. It follows a referral with all its partitions.
    rack: Option<u128>,
    fetch_version: i16,
    /// The limit of each partition in its last fetch.
    partition_bytes_max: i32,
    stalled_until: u64,
}

impl Consumer {
    pub(super) fn new(group: usize, topic: usize, protocol: Protocol, rng: &mut SmallRng) -> Self {
        let fetch_version = [4, 11, 12, 18][rng.random_range(0..4)];
        Self { group, group_name: group, topic, protocol, fetch_version, ..Self::default() }
    }

    pub(super) fn set_rack(&mut self, rack: u128) {
        self.rack = Some(rack);
        self.fetch_version = self.fetch_version.max(RACK_VERSION);
    }

    pub(super) fn on_disconnect(&mut self) {
        (self.node, self.member.coordinator) = (None, None);
    }

    pub(super) fn offsets(&self) -> SortedMap<i32, i64> {
        self.positions.iter().filter_map(|(partition, offset)| Some((*partition, (*offset)?))).collect()
    }
}

impl World {
    /// Whether a member must find new partitions itself. The coordinator only starts a rebalance for a split, and
    /// the operator can make any topic fixed.
    fn needs_metadata_refresh(&self, topic: usize, view: View) -> bool {
        if topic == FIXED_TOPIC {
            return true;
        }
        if !self.healing {
            return false;
        }
        let name = topic_name(topic);
        let mut rows = self.latest_state_of(&name).into_iter().flat_map(|state| state.topics());
        rows.any(|(_, row)| {
            row.name.as_str() == name && row.is_fixed() && row.partition_count() as i32 > view.partitions
        })
    }

    pub(super) fn consumer(&mut self, index: usize) -> &mut Consumer {
        &mut self.kafka().consumers[index]
    }

    pub(super) fn run_kafka_consumer(&mut self, index: usize, any_node: NodeId) -> Checked {
        let client = Client::Consumer(index);
        let roll = self.records.rng.random_range(0..200);
        let Consumer { group, topic, protocol, view, stalled_until, resets_to_end, .. } =
            *self.consumer(index);
        if self.requests_in_flight(client) > 0 || self.clock.now < stalled_until {
            return Ok(());
        }
        let is_member = protocol != Protocol::None;
        if view.partitions == 0
            || (3..15).contains(&roll) && (!is_member || self.needs_metadata_refresh(topic, view))
        {
            return self.fetch_metadata((client, any_node), topic, move |world, view| {
                let consumer = world.consumer(index);
                consumer.view = view;
                for partition in (0..view.partitions).filter(|_| !is_member) {
                    consumer.positions.entry(partition).or_insert(Some(0));
                }
                world.rejoin_if_grown(index);
                Ok(())
            });
        }
        if is_member && let Some(result) = self.coordinate(index, any_node) {
            return result;
        }
        let partition = self.records.rng.random_range(0..view.partitions);
        match roll {
            0..3 if !self.healing => {
                self.consumer(index).stalled_until = self.clock.now + self.pick(&[1_000_000, 5_000_000]);
                Ok(())
            }
            15..20 if !self.healing && !is_member => {
                self.kafka().groups[group] = Group::default();
                self.consumer(index).positions = [(partition, Some(0))].into();
                Ok(())
            }
            20..45 => {
                let probe = self.records.kafka.offsets.before_end((topic, partition), self.clock.now);
                self.list_offset(INSPECTOR, index, any_node, (partition, LATEST), move |world, found| {
                    world.summary.kafka_ends += 1;
                    world.kafka().offsets.confirm_end(probe, found.offset)
                })
            }
            // Elsewhere, the record may have left the partition. Scenarios delete the history of `latest` consumers.
            45..60 if topic == FIXED_TOPIC && !self.records.loss.is_enabled() && !resets_to_end => {
                self.search_by_time(index, any_node, partition)
            }
            _ if self.consumer(index).is_paused => Ok(()),
            _ => {
                let node = self.consumer(index).node.take().filter(|_| roll < 150).unwrap_or(any_node);
                self.fetch_partitions(index, node)
            }
        }
    }

    pub(super) fn fetch_partitions(&mut self, index: usize, node: NodeId) -> Checked {
        let limits: &[i32] = if self.healing { &[1 << 20] } else { &[1, 500, 3000, 1 << 20] };
        // A partition stays idle only while its limit stays the same.
        if !limits.contains(&self.consumer(index).partition_bytes_max) || self.is_unlucky(0.3) {
            self.consumer(index).partition_bytes_max = self.pick(limits);
        }
        let limits = (self.pick(limits).saturating_mul(2), self.consumer(index).partition_bytes_max);
        self.fetch_up_to(index, node, limits)
    }

    pub(super) fn fetch_up_to(
        &mut self,
        index: usize,
        node: NodeId,
        (bytes_max, partition_bytes_max): (i32, i32),
    ) -> Checked {
        let wait_ms = self.pick(&[0, 50, 400]);
        let bytes_min = self.pick(&[1, 1, 2000]);
        self.consumer(index).node = Some(node);
        let kafka = &self.records.kafka;
        let consumer @ &Consumer { topic, view, fetch_version, .. } = &kafka.consumers[index];
        let mut asked = FetchTopic::default();
        let mut probes = Vec::new();
        (asked.topic, asked.topic_id) = (name_of(topic), view.id);
        for (partition, offset) in consumer.offsets() {
            let entry = FetchPartition::default().with_partition(partition).with_fetch_offset(offset);
            asked.partitions.push(entry.with_partition_max_bytes(partition_bytes_max));
            probes.push((offset, kafka.offsets.before_end((topic, partition), self.clock.now)));
        }
        if probes.is_empty() {
            return Ok(());
        }
        let mut request = FetchRequest::default().with_topics(vec![asked]);
        (request.max_wait_ms, request.min_bytes, request.max_bytes) = (wait_ms, bytes_min, bytes_max);
        if let Some(rack) = consumer.rack {
            request.rack_id = kafka::string(rack.to_string());
        }
        self.ask_fetch((Client::Consumer(index), node), fetch_version, request, move |world, partitions| {
            // An earlier version also gets no batches if all that the node read was filtered out.
            let confirms_ends = fetch_version >= GAP_MARKER_VERSION
                && partitions.iter().flat_map(|data| &data.records).all(|records| records.is_empty());
            for ((offset, probe), data) in probes.into_iter().zip(partitions) {
                match ErrorCode::try_from_code(data.error_code) {
                    None if data.preferred_read_replica.0 >= 0 => world.follow_referral(index, node, data)?,
                    None if confirms_ends && data.high_watermark == offset => {
                        world.summary.kafka_ends += 1;
                        world.kafka().offsets.confirm_end(probe, offset)?;
                    }
                    None => world.on_batches(index, offset, data)?,
                    Some(ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError) => {}
                    Some(ErrorCode::CorruptMessage) => world.on_stopped_at_loss(data)?,
                    Some(ErrorCode::OffsetOutOfRange) => {
                        world.skip_expired(index, node, data.partition_index)?
                    }
                    Some(_) => unexpected(data)?,
                }
            }
            Ok(())
        })
    }

    fn follow_referral(&mut self, index: usize, from: NodeId, data: &PartitionData) -> Checked {
        let Some(process) = self.nodes.get(&from).and_then(|node| node.process.as_ref()) else {
            return Ok(());
        };
        // The broker may have been removed since.
        let Some(to) = process.node.cluster_metadata().node_of_broker(data.preferred_read_replica.0) else {
            return Ok(());
        };
        self.summary.kafka_referrals += 1;
        let consumer = self.consumer(index);
        consumer.node = Some(to);
        let enters_rack =
            consumer.rack == Some(control::rack(to)) && consumer.rack != Some(control::rack(from));
        if enters_rack { Ok(()) } else { unexpected(data) }
    }

    fn on_batches(&mut self, index: usize, mut next: i64, data: &PartitionData) -> Checked {
        let fetched = client::fetched(data.records.as_deref().unwrap_or_default());
        let fetched = fetched.map_err(|error| Violation::new("CODEC", error.to_string()))?;
        let Records { kafka, model, .. } = &mut self.records;
        let Consumer { group, topic, ref mut positions, .. } = kafka.consumers[index];
        for record in &fetched.records {
            let id = record.value.as_deref().and_then(parse_record_id);
            self.clock
                .log(|| format!("Kafka partition {} has {id:?} at {}", data.partition_index, record.offset));
            let sent = id.and_then(|id| model.sent(id)).filter(|sent| {
                (&sent.key, Some(&sent.value), (sent.timestamp as i64).max(-1))
                    == (&record.key, record.value.as_ref(), record.timestamp)
            });
            let never_sent = || Violation::new("INV-3", format!("{record:?} was never sent"));
            let (id, sent) = id.zip(sent.cloned()).ok_or_else(never_sent)?;
            kafka.offsets.place((topic, data.partition_index), record.offset, id)?;
            if record.offset >= next {
                next = record.offset + 1;
                model.read_for_group(topic, &mut kafka.groups[group].progress, &sent)?;
                self.summary.kafka_delivered += 1;
            }
        }
        positions.insert(data.partition_index, fetched.next_offset.max(Some(next)));
        ensure(fetched.next_offset <= Some(data.high_watermark), "KAFKA-END", || {
            format!("records lie beyond the high watermark: {data:?}")
        })
    }

    fn skip_expired(&mut self, index: usize, node: NodeId, partition: i32) -> Checked {
        let time = if self.consumer(index).resets_to_end { LATEST } else { EARLIEST };
        self.list_offset(CLIENT_ID, index, node, (partition, time), move |world, start| {
            let refused = world.consumer(index).positions.insert(partition, Some(start.offset)).flatten();
            ensure(refused < Some(start.offset), "KAFKA-END", || {
                format!("consumer {index} was notified that {refused:?} is out of range, but got {start:?}")
            })
        })
    }

    /// Searches for the highest timestamp that is known to be in a partition.
    fn search_by_time(&mut self, index: usize, node: NodeId, partition: i32) -> Checked {
        let Records { kafka, model, .. } = &self.records;
        let known = kafka.offsets.records((FIXED_TOPIC, partition));
        let highest = known.filter_map(|(offset, id)| Some((model.sent(id)?.timestamp as i64, offset))).max();
        let Some((time @ 0.., offset)) = highest else { return Ok(()) };
        self.list_offset(INSPECTOR, index, node, (partition, time), move |_, found| {
            ensure((0..=offset).contains(&found.offset) && found.timestamp >= time, "SEEK", || {
                format!("offset {offset} has the time {time}, but a search returned {found:?}")
            })
        })
    }

    pub(super) fn list_offset(
        &mut self,
        client_id: &str,
        index: usize,
        node: NodeId,
        (partition, time): (i32, i64),
        then: impl FnOnce(&mut Self, &ListOffsetsPartitionResponse) -> Checked + 'static,
    ) -> Checked {
        let asked = ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(time);
        let topic = ListOffsetsTopic::default().with_name(name_of(self.consumer(index).topic));
        let request = ListOffsetsRequest::default().with_topics(vec![topic.with_partitions(vec![asked])]);
        self.ask_as(
            client_id,
            (Client::Consumer(index), node),
            7,
            request.with_replica_id((-1).into()),
            |world, response| {
                let found = &response.topics[0].partitions[0];
                match ErrorCode::try_from_code(found.error_code) {
                    None => then(world, found),
                    Some(ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError) => Ok(()),
                    Some(ErrorCode::CorruptMessage) => world.on_stopped_at_loss(found),
                    Some(_) => unexpected(found),
                }
            },
        )
    }

    /// Describes a consumer whose group lacks a record, or that has not committed its positions, if any.
    pub(super) fn find_unconsumed(&self) -> Option<String> {
        let Records { kafka, model, .. } = &self.records;
        kafka.consumers.iter().enumerate().find_map(|(index, consumer)| {
            let seen = &kafka.groups[consumer.group].progress.seen;
            if let Some(missing) = model.required(consumer.topic).difference(seen).next() {
                return Some(format!(
                    "Kafka consumer {index} lacks {}: {consumer:?}",
                    record_label(*missing)
                ));
            }
            (consumer.protocol != Protocol::None && !consumer.member.is_settled(&consumer.offsets()))
                .then(|| format!("Kafka consumer {index} has not joined or committed: {consumer:?}"))
        })
    }
}
