//! A native writer, a plain Kafka producer, and a transactional one of each version. None retries a record, since a
//! retry may rightly be stored in two topics of one name.

use broker::{Produce, Reply, Request};
use kafka::batch::{self, Codec};
use kafka::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, ProduceRequest};
use types::NodeId;
use types::collections::SortedMap;
use wire::request::Routing;

use super::super::transactions::{TRANSACTION, transactional_id};
use super::model::{Partition, Visibility};
use super::{Checked, Client, FIXED_TOPIC, PARTITIONS, name_of};
use crate::cluster::client::one_record;
use crate::cluster::records::{TIMEOUT, topic_name};
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure};

const NATIVE: usize = 0;
const PLAIN: usize = 1;
const VERSION_1: usize = 2;
const VERSION_2: usize = 3;
pub(super) const WRITERS: usize = 4;

/// One epoch of a transactional producer, which has one transaction.
pub(super) struct Transactor {
    coordinator: NodeId,
    id: i64,
    epoch: i16,
    sequences: SortedMap<Partition, i32>,
    records: Vec<usize>,
}

fn kafka_produce(partition: Partition, record: usize, producer: Option<batch::Producer>) -> ProduceRequest {
    let value = record.to_string();
    let batch =
        kafka::client::batch(&[batch::Record::new(0, None, Some(value.as_bytes()))], Codec::None, producer);
    let data = PartitionProduceData::default().with_index(partition.number).with_records(Some(batch));
    let topic =
        TopicProduceData::default().with_name(name_of(partition.name)).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic])
}

impl World {
    pub(super) fn write_to_namesake(&mut self, client: usize, node: NodeId) -> Checked {
        if !self.is_unlucky(if client < VERSION_1 { 0.12 } else { 0.3 }) {
            return Ok(());
        }
        let partition = self.pick(&PARTITIONS);
        match (client, self.namesakes().transactors[client].take()) {
            (NATIVE, _) => self.write_natively(node, partition).map(drop),
            (PLAIN, _) => self.write_plainly(node, partition),
            (_, None) => self.begin_epoch(client, node),
            (_, Some(state)) if !state.records.is_empty() && self.is_unlucky(0.4) => {
                self.end_epoch(client, state)
            }
            (VERSION_1, Some(state)) => self.add_and_write(node, partition, state),
            (_, Some(state)) => self.write_in_transaction(client, node, partition, state),
        }
    }

    /// Writes records until one is acknowledged, and returns its number.
    pub(super) fn write_last_record(&mut self, partition: Partition) -> Result<usize, Violation> {
        let deadline = self.clock.now + TIMEOUT;
        loop {
            let node = self.random_serving_node().expect("the cluster has healed");
            let record = self.write_natively(node, partition)?;
            self.run_until(self.clock.now + 50_000)?;
            self.wait(|world| world.is_calling(NATIVE).then(|| "a produce has no reply".to_owned()))?;
            if self.namesakes().model.writes[record].visibility == Visibility::Required {
                return Ok(record);
            }
            ensure(self.clock.now < deadline, "LIVENESS", || format!("{partition:?} accepts no writes"))?;
        }
    }

    fn on_namesake_ack(&mut self, partition: Partition, record: usize) {
        self.observe_holder(partition.name);
        self.namesakes().model.on_ack(record);
        self.summary.records_acknowledged += 1;
    }

    fn write_natively(&mut self, node: NodeId, partition: Partition) -> Result<usize, Violation> {
        let record = self.namesakes().model.on_send(NATIVE, partition, Visibility::Allowed);
        let routing = if partition.name == FIXED_TOPIC {
            Routing::Partition(partition.number as u32)
        } else {
            Routing::Current
        };
        let produce = Produce { routing, ..one_record(&topic_name(partition.name), &record.to_string()) };
        self.call_then(NATIVE, node, Request::Produce(produce), move |world, reply| {
            let visibility = match reply {
                Reply::Failed(reason) if reason.effect() == wire::Effect::None => Visibility::Forbidden,
                Reply::Failed(_) => Visibility::Allowed,
                _ => {
                    world.on_namesake_ack(partition, record);
                    Visibility::Required
                }
            };
            world.namesakes().model.set_visibility(&[record], visibility);
            Ok(())
        })?;
        Ok(record)
    }

    fn write_plainly(&mut self, node: NodeId, partition: Partition) -> Checked {
        let record = self.namesakes().model.on_send(PLAIN, partition, Visibility::Allowed);
        self.ask(
            (Client::Namesake(PLAIN), node),
            9,
            kafka_produce(partition, record, None),
            move |world, response| {
                if response.responses[0].partition_responses[0].error_code == 0 {
                    world.on_namesake_ack(partition, record);
                    world.namesakes().model.set_visibility(&[record], Visibility::Required);
                }
                Ok(())
            },
        )
    }

    fn begin_epoch(&mut self, client: usize, node: NodeId) -> Checked {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(transactional_id(client)))
            .with_transaction_timeout_ms(4000);
        let version = if client == VERSION_2 { 5 } else { 4 };
        self.with_coordinator(
            (Client::Namesake(client), node),
            TRANSACTION,
            client,
            move |world, coordinator| {
                world.ask(
                    (Client::Namesake(client), coordinator),
                    version,
                    request,
                    move |world, response| {
                        world.namesakes().transactors[client] =
                            (response.error_code == 0).then(|| Transactor {
                                coordinator,
                                id: response.producer_id.0,
                                epoch: response.producer_epoch,
                                sequences: SortedMap::new(),
                                records: Vec::new(),
                            });
                        Ok(())
                    },
                )
            },
        )
    }

    fn add_and_write(&mut self, node: NodeId, partition: Partition, state: Transactor) -> Checked {
        if state.sequences.contains_key(&partition) {
            return self.write_in_transaction(VERSION_1, node, partition, state);
        }
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(name_of(partition.name))
            .with_partitions(vec![partition.number]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(transactional_id(VERSION_1))
            .with_v3_and_below_producer_id(state.id.into())
            .with_v3_and_below_producer_epoch(state.epoch)
            .with_v3_and_below_topics(vec![topic]);
        self.ask((Client::Namesake(VERSION_1), state.coordinator), 3, request, move |world, response| {
            if response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code != 0 {
                return Ok(());
            }
            world.write_in_transaction(VERSION_1, node, partition, state)
        })
    }

    fn write_in_transaction(
        &mut self,
        client: usize,
        node: NodeId,
        partition: Partition,
        mut state: Transactor,
    ) -> Checked {
        let record = self.namesakes().model.on_send(client, partition, Visibility::Forbidden);
        let sequence = state.sequences.entry(partition).or_default();
        let producer = batch::Producer { id: state.id, epoch: state.epoch, base_sequence: *sequence };
        *sequence += 1;
        state.records.push(record);
        let request = kafka_produce(partition, record, Some(producer))
            .with_transactional_id(Some(transactional_id(client)));
        let version = if client == VERSION_2 { 12 } else { 9 };
        self.ask((Client::Namesake(client), node), version, request, move |world, response| {
            if response.responses[0].partition_responses[0].error_code == 0 {
                world.on_namesake_ack(partition, record);
                world.namesakes().transactors[client] = Some(state);
            }
            Ok(())
        })
    }

    fn end_epoch(&mut self, client: usize, state: Transactor) -> Checked {
        let commits = !self.is_unlucky(0.2);
        if commits {
            let model = &mut self.namesakes().model;
            model.set_visibility(&state.records, Visibility::Allowed);
            model.transactions.push(state.records.clone());
        }
        let request = EndTxnRequest::default()
            .with_transactional_id(transactional_id(client))
            .with_producer_id(state.id.into())
            .with_producer_epoch(state.epoch)
            .with_committed(commits);
        let version = if client == VERSION_2 { 5 } else { 3 };
        self.ask((Client::Namesake(client), state.coordinator), version, request, move |world, response| {
            if commits && response.error_code == 0 {
                world.namesakes().model.set_visibility(&state.records, Visibility::Required);
                world.summary.transactions_committed += 1;
            }
            Ok(())
        })
    }
}
