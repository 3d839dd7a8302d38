//! Kafka producers without idempotence that follow a partition's leader as librdkafka does.
//!
//! When a leader moves, each pipelines batches to the old one, and asks any node for Metadata in between. The batches
//! after that response go to the broker that it names, whatever is still in flight. The record model checks the order.

use bytes::Bytes;
use kafka::batch::{self, Codec};
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{MetadataRequest, ProduceRequest};
use kafka::{ErrorCode, client};
use rand::RngExt;
use types::NodeId;
use types::collections::SortedSet;
use types::record::Record;
use wire::Reason;

use super::super::{Client, name_of, unexpected};
use super::watch::Partition;
use super::{Checked, state};
use crate::cluster::model::Outcome;
use crate::cluster::records::produce::sample;
use crate::cluster::world::{SimEvent, World};

/// With two, one still writes to the old leader when the other has switched.
const PRODUCERS: usize = 2;
const BATCHES_PER_RUN: usize = 10;
const SWITCHES_MAX: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct Switching([Producer; PRODUCERS]);

#[derive(Debug, Default)]
struct Producer {
    run: Option<Run>,
    in_flight: SortedSet<u64>,
}

/// The batches that a producer sends around one move.
#[derive(Clone, Copy, Debug)]
struct Run {
    partition: Partition,
    node: NodeId,
    batches_left: usize,
    /// It asks for Metadata when this many are left.
    refreshes_at: usize,
    pause: u64,
}

impl Switching {
    pub(super) fn find_busy(&self) -> Option<String> {
        let busy = self.0.iter().find(|producer| producer.run.is_some() || !producer.in_flight.is_empty());
        busy.map(|producer| format!("{producer:?} still has batches to send or in flight"))
    }
}

impl World {
    fn switching(&mut self, index: usize) -> &mut Producer {
        &mut self.balance().switching.0[index]
    }

    /// Takes a partition that `node` has led until now.
    pub(super) fn start_switches(&mut self, partition: Partition, node: NodeId) {
        let balance = state(self);
        let is_wanted =
            balance.is_calm() && !balance.load.is_steady && balance.switching.find_busy().is_none();
        if !is_wanted || self.summary.broker_switches >= SWITCHES_MAX {
            return;
        }
        for index in 0..PRODUCERS {
            let refreshes_at = self.records.rng.random_range(3..BATCHES_PER_RUN);
            let pause = self.pick(&[500, 2000, 6000, 20_000]);
            let run = Run { partition, node, batches_left: BATCHES_PER_RUN, refreshes_at, pause };
            self.switching(index).run = Some(run);
            self.clock.schedule_in(1, SimEvent::SwitchingProducer(index));
        }
    }

    fn accepts_kafka_clients(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node) && self.is_kafka_port_open(node)
    }

    pub(in crate::cluster) fn run_switching_producer(&mut self, index: usize) -> Checked {
        let run = self.switching(index).run.take().expect("a run has one event at a time");
        if run.batches_left == 0 || !self.accepts_kafka_clients(run.node) {
            return Ok(());
        }
        self.switching(index).run = Some(Run { batches_left: run.batches_left - 1, ..run });
        self.clock.schedule_in(run.pause, SimEvent::SwitchingProducer(index));
        if run.batches_left == run.refreshes_at {
            self.refresh_leader(index, run.partition)?;
        }
        self.send_unsequenced_batch(index, run)
    }

    fn refresh_leader(&mut self, index: usize, partition: Partition) -> Checked {
        let Some(any_node) = self.random_serving_node().filter(|node| self.accepts_kafka_clients(*node))
        else {
            return Ok(());
        };
        let topics = vec![MetadataRequestTopic::default().with_name(Some(name_of(partition.topic)))];
        let request = MetadataRequest::default().with_topics(Some(topics));
        self.ask((Client::Switching(index), any_node), 12, request, move |world, response| {
            if let Some(described) = response.topics[0].partitions.get(partition.number as usize) {
                world.switch_to_broker(index, partition, described.leader_id.0);
            }
            Ok(())
        })
    }

    fn switch_to_broker(&mut self, index: usize, partition: Partition, broker: i32) {
        let is_leader = |node: &NodeId| {
            self.newest_cluster().and_then(|cluster| cluster.broker_id(*node)) == Some(broker)
        };
        let leader = self.ids().into_iter().find(is_leader).filter(|node| self.accepts_kafka_clients(*node));
        let Some(node) = leader else { return };
        let producer = self.switching(index);
        let is_pipelining = !producer.in_flight.is_empty();
        let Some(run) = producer.run.as_mut().filter(|run| run.partition == partition && run.node != node)
        else {
            return;
        };
        run.node = node;
        self.summary.broker_switches += u64::from(is_pipelining);
        self.clock.log(|| format!("balance: producer {index} switches to node {node} for {partition:?}"));
    }

    fn send_unsequenced_batch(&mut self, index: usize, Run { partition, node, .. }: Run) -> Checked {
        let request = self.next_number();
        let key = Bytes::from(format!("s{index}-{}-{}", partition.topic, partition.number));
        let record = sample(&mut self.records.rng, (request, 0), Some(key));
        let record = Record { headers: Vec::new(), ..record };
        let converted =
            batch::Record::new(record.timestamp.cast_signed(), record.key.as_deref(), Some(&record.value));
        let data = PartitionProduceData::default()
            .with_index(partition.number.cast_signed())
            .with_records(Some(client::batch(&[converted], Codec::None, None)));
        let topic =
            TopicProduceData::default().with_name(name_of(partition.topic)).with_partition_data(vec![data]);
        self.records.model.send(request, partition.topic, vec![record], false, true);
        self.switching(index).in_flight.insert(request);
        let produce = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
        self.ask((Client::Switching(index), node), 9, produce, move |world, response| {
            world.switching(index).in_flight.remove(&request);
            let result = &response.responses[0].partition_responses[0];
            match ErrorCode::try_from_code(result.error_code) {
                None => world.settle_produce(request, Outcome::Acked, None),
                // A connection that has twice seen another leader, 10 s apart, may be sent there. That is no failure.
                Some(ErrorCode::NotLeaderOrFollower) => {
                    world.records.model.record_outcome(request, Outcome::Refused, Some(Reason::Overloaded))
                }
                Some(ErrorCode::NotEnoughReplicas) => {
                    world.settle_produce(request, Outcome::Refused, Some(Reason::Unavailable))
                }
                Some(_) => unexpected(result),
            }
        })
    }
}
