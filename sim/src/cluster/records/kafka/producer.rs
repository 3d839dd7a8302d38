//! An idempotent producer. After a failure it waits for its other responses, and then sends all unacknowledged
//! batches again, in order and often to another node. Sometimes it gives them up for a new epoch or id instead.

use std::collections::VecDeque;

use bytes::Bytes;
use kafka::batch::{self, Codec};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::produce_response::PartitionProduceResponse;
use kafka::messages::{InitProducerIdRequest, ProduceRequest};
use kafka::{ErrorCode, client};
use rand::RngExt;
use rand::rngs::SmallRng;
use types::NodeId;
use types::collections::SortedMap;
use types::record::Record;
use wire::Reason;

use super::{Checked, Client, FIRST_WRITE, FIXED_TOPIC, name_of, unexpected};
use crate::cluster::model::Outcome;
use crate::cluster::records::produce::sample;
use crate::cluster::world::World;
use crate::invariants::ensure;

/// Kafka's limit on the batches of a partition, from its oldest unacknowledged one.
const WINDOW: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Producer {
    topic: usize,
    /// It makes no new batch until then.
    pub(super) idle_until: u64,
    pub(super) must_retry: bool,
    /// Its topic is elastic and has split. It moves to the fixed one, or stops if there is none.
    is_refused: bool,
    has_stopped: bool,
    /// It has made a batch since the cluster healed.
    has_last_batch: bool,
    node: Option<NodeId>,
    pub(super) id_and_epoch: Option<(i64, i16)>,
    partition_count: i32,
    topic_id: kafka::Uuid,
    partitions: SortedMap<i32, Partition>,
}

#[derive(Debug, Default)]
struct Partition {
    next_sequence: i32,
    window: VecDeque<Batch>,
    /// The offset of the last batch that has left the window.
    last_offset: Option<i64>,
}

#[derive(Debug)]
struct Batch {
    request: u64,
    bytes: Bytes,
    is_sent: bool,
    /// The attempts that may have stored it.
    attempts: u32,
    offset: Option<i64>,
}

impl Producer {
    pub(super) fn new(topic: usize, rng: &mut SmallRng) -> Self {
        let idle_until = if topic == FIXED_TOPIC { 0 } else { rng.random_range(FIRST_WRITE) };
        Self { topic, idle_until, ..Self::default() }
    }

    /// The oldest unacknowledged batch of partition 0.
    pub(super) fn first_batch(&self) -> Bytes {
        self.partitions[&0].window[0].bytes.clone()
    }

    /// Starts the next epoch, with no batch outstanding.
    pub(super) fn raise_epoch(&mut self) {
        self.id_and_epoch = self.id_and_epoch.map(|(id, epoch)| (id, epoch + 1));
        self.partitions.clear();
        self.has_last_batch = false;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.has_stopped
            || self.has_last_batch && self.partitions.values().all(|partition| partition.window.is_empty())
    }
}

impl World {
    fn producer(&mut self, index: usize) -> &mut Producer {
        &mut self.kafka().producers[index]
    }

    pub(super) fn run_kafka_producer(&mut self, index: usize, any_node: NodeId) -> Checked {
        let client = Client::Producer(index);
        let is_idle = self.requests_in_flight(client) == 0;
        if is_idle && (self.producer(index).must_retry || self.is_unlucky(0.1)) {
            self.rewind_producer(index, any_node)?;
        }
        if self.producer(index).has_stopped {
            return Ok(());
        }
        let socket = (client, *self.producer(index).node.get_or_insert(any_node));
        let Producer { topic, partition_count, id_and_epoch, idle_until, .. } = *self.producer(index);
        if is_idle && (partition_count == 0 || self.is_unlucky(0.05)) {
            return self.fetch_metadata((client, any_node), topic, move |world, view| {
                world.producer(index).partition_count = view.partitions;
                world.producer(index).topic_id = view.id;
                Ok(())
            });
        }
        let Some(id_and_epoch) = id_and_epoch else {
            return if is_idle { self.init_producer_id(index, any_node) } else { Ok(()) };
        };
        for _ in 0..self.pick(&[1, 1, 2, WINDOW]) {
            let is_draining = self.records.is_draining;
            let is_due = !self.healing && idle_until <= self.clock.now;
            if is_due || is_draining && !self.producer(index).has_last_batch {
                self.add_batch(index, id_and_epoch);
            }
            if !self.producer(index).must_retry && self.requests_in_flight(client) < WINDOW {
                self.send_batches(index, socket)?;
            }
        }
        Ok(())
    }

    fn init_producer_id(&mut self, index: usize, node: NodeId) -> Checked {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        self.ask((Client::Producer(index), node), 4, request, move |world, response| {
            world.producer(index).id_and_epoch = match ErrorCode::try_from_code(response.error_code) {
                None => Some((response.producer_id.0, response.producer_epoch)),
                Some(ErrorCode::CoordinatorLoadInProgress) => None,
                Some(_) => return unexpected(&response),
            };
            Ok(())
        })
    }

    fn rewind_producer(&mut self, index: usize, node: NodeId) -> Checked {
        let gives_up = self.is_unlucky(0.1);
        let keeps_id = self.is_unlucky(0.5);
        let producer = self.producer(index);
        (producer.node, producer.must_retry) = (Some(node), false);
        for batch in producer.partitions.values_mut().flat_map(|partition| &mut partition.window) {
            batch.is_sent = batch.offset.is_some();
        }
        let is_refused = producer.is_refused;
        if gives_up || is_refused {
            producer.id_and_epoch =
                producer.id_and_epoch.filter(|_| keeps_id).map(|(id, epoch)| (id, epoch + 1));
            producer.has_last_batch = false;
            let batches = std::mem::take(&mut producer.partitions).into_values().flat_map(|it| it.window);
            for batch in batches.filter(|batch| batch.offset.is_none()) {
                let outcome = if batch.attempts == 0 { Outcome::Refused } else { Outcome::Unknown };
                // The model needs some reason that promises no effect.
                self.settle_produce(batch.request, outcome, Some(Reason::Overloaded))?;
            }
        }
        if is_refused {
            let has_stopped = self.records.topics.len() <= FIXED_TOPIC;
            *self.producer(index) = Producer { topic: FIXED_TOPIC, has_stopped, ..Producer::default() };
        }
        Ok(())
    }

    pub(super) fn add_batch(&mut self, index: usize, (id, epoch): (i64, i16)) {
        let request = self.next_number();
        let codec = self.pick(&[Codec::None, Codec::Snappy, Codec::Zstd]);
        let rng = &mut self.records.rng;
        let kafka = &mut self.records.kafka;
        let producer = &mut kafka.producers[index];
        // Favouring one partition fills its window.
        let number = if rng.random() { 0 } else { rng.random_range(0..producer.partition_count) };
        let partition = producer.partitions.entry(number).or_default();
        if partition.window.len() == WINDOW {
            return;
        }
        let scope = format!("{}-{number}", producer.topic);
        let records = Vec::from_iter((0..rng.random_range(1..4)).map(|at| {
            let key = rng.random_bool(0.85).then(|| format!("p{index}-{scope}-{}", rng.random_range(0..3)));
            let record = sample(rng, (request, at), key.map(Bytes::from));
            Record { headers: Vec::new(), ..record }
        }));
        let converted = Vec::from_iter(
            records
                .iter()
                .map(|it| batch::Record::new(it.timestamp as i64, it.key.as_deref(), Some(&it.value))),
        );
        let sequence = batch::Producer { id, epoch, base_sequence: partition.next_sequence };
        let bytes = client::batch(&converted, codec, Some(sequence));
        self.clock.log(|| format!("Kafka batch {request} for partition {number} has {sequence:?}"));
        partition.next_sequence += records.len() as i32;
        partition.window.push_back(Batch { request, bytes, is_sent: false, attempts: 0, offset: None });
        producer.has_last_batch = self.records.is_draining;
        self.records.model.send(request, producer.topic, records, true, true);
    }

    /// Sends the next batch of each partition in one request.
    pub(super) fn send_batches(&mut self, index: usize, socket: (Client, NodeId)) -> Checked {
        let producer = self.producer(index);
        let mut topic = TopicProduceData::default().with_name(name_of(producer.topic));
        topic.topic_id = producer.topic_id;
        let version = if index.is_multiple_of(2) || topic.topic_id.is_nil() { 9 } else { 13 };
        let mut sent = Vec::new();
        for (number, partition) in &mut producer.partitions {
            let Some(batch) = partition.window.iter_mut().find(|batch| !batch.is_sent) else { continue };
            (batch.is_sent, batch.attempts) = (true, batch.attempts + 1);
            let data = PartitionProduceData::default().with_index(*number);
            topic.partition_data.push(data.with_records(Some(batch.bytes.clone())));
            sent.push(batch.request);
        }
        if sent.is_empty() {
            return Ok(());
        }
        let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
        self.ask(socket, version, request, move |world, response| {
            let mut results = sent.into_iter().zip(&response.responses[0].partition_responses);
            results.try_for_each(|(request, result)| world.on_batch_result(index, request, result))
        })
    }

    fn on_batch_result(&mut self, index: usize, request: u64, result: &PartitionProduceResponse) -> Checked {
        let producer = self.producer(index);
        let partition = producer.partitions.entry(result.index).or_default();
        let Some(batch) = partition.window.iter_mut().find(|batch| batch.request == request) else {
            return unexpected(result);
        };
        if let Some(error) = ErrorCode::try_from_code(result.error_code) {
            match error {
                ErrorCode::RequestTimedOut => {}
                ErrorCode::NotEnoughReplicas | ErrorCode::NotLeaderOrFollower => batch.attempts -= 1,
                ErrorCode::InvalidTopicException if producer.topic != FIXED_TOPIC => {
                    producer.is_refused = true
                }
                _ => return unexpected(&(request, result)),
            }
            producer.must_retry = true;
            return Ok(());
        }
        batch.offset = Some(result.base_offset);
        let topic = producer.topic;
        let is_retry = batch.attempts > 1;
        while let Some(&Batch { request, offset: Some(offset), .. }) = partition.window.front() {
            ensure(partition.last_offset.replace(offset) < Some(offset), "INV-10", || {
                format!("Kafka batch {request} is stored before its predecessor")
            })?;
            partition.window.pop_front();
        }
        self.summary.kafka_batches += 1;
        self.summary.kafka_retries += u64::from(is_retry);
        for at in 0..self.records.model.count(request) as u32 {
            self.kafka().offsets.place(
                (topic, result.index),
                result.base_offset + i64::from(at),
                (request, at),
            )?;
        }
        self.settle_produce(request, Outcome::Acked, None)?;
        self.records.returned.clear();
        self.audit_acknowledged(request, is_retry)
    }
}
