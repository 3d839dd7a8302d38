//! An impatient producer's connection and requests, in both protocols.

use client::link::Received;
use kafka::ErrorCode;
use kafka::batch::{self, Codec};
use kafka::messages::ProduceRequest;
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use types::NodeId;
use types::record::Record;
use wire::request::Produce;
use wire::{Effect, Reason, Request, Response};

use super::super::{Checked, Client, name_of, unexpected};
use super::{Answer, Protocol};
use crate::cluster::records::{sockets, topic_name};
use crate::cluster::world::World;

impl World {
    /// The node to which the producer has an intact connection.
    pub(super) fn impatient_connection(&mut self, index: usize) -> Option<NodeId> {
        let producer = self.impatient().producers[index];
        let node = producer.node?;
        let is_connected = match producer.protocol {
            Protocol::Kafka => self.socket_id(Client::Impatient(index), node).is_some(),
            Protocol::Native => {
                let client = sockets::Client::Impatient(index);
                self.records.sockets.drop_broken(client);
                self.records.sockets.nodes_of(client).contains(&node)
            }
        };
        is_connected.then_some(node)
    }

    pub(super) fn close_impatient_connection(&mut self, index: usize) {
        let producer = &mut self.impatient().producers[index];
        let Some(node) = producer.node.take() else { return };
        match producer.protocol {
            Protocol::Kafka => self.close_kafka_socket(Client::Impatient(index), node),
            Protocol::Native => self.close_socket((sockets::Client::Impatient(index), node)),
        }
    }

    pub(super) fn send_impatient_request(
        &mut self,
        index: usize,
        node: NodeId,
        topic: usize,
        record: &Record,
    ) -> Checked {
        if self.impatient().producers[index].protocol == Protocol::Native {
            let produce = Produce::new(topic_name(topic).as_bytes(), std::slice::from_ref(record));
            let socket = (sockets::Client::Impatient(index), node);
            self.with_link(socket, |link| link.send(&Request::Produce(produce), 0));
            return Ok(());
        }
        let record =
            batch::Record::new(record.timestamp.cast_signed(), record.key.as_deref(), Some(&record.value));
        let batch = kafka::client::batch(&[record], Codec::None, None);
        let data = PartitionProduceData::default().with_index(0).with_records(Some(batch));
        let topic = TopicProduceData::default().with_name(name_of(topic)).with_partition_data(vec![data]);
        let request =
            ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![topic]);
        self.ask((Client::Impatient(index), node), 9, request, move |world, response| {
            let result = &response.responses[0].partition_responses[0];
            let answer = match ErrorCode::try_from_code(result.error_code) {
                None => Answer::Stored,
                // The model needs some reason that promises no effect.
                Some(ErrorCode::NotEnoughReplicas | ErrorCode::NotLeaderOrFollower) => {
                    Answer::Refused(Reason::Overloaded)
                }
                Some(error) if error.is_retriable() => Answer::Unknown,
                // The operator has sealed the topic, or made it elastic.
                Some(ErrorCode::InvalidTopicException) => Answer::Unknown,
                Some(_) => return unexpected(result),
            };
            world.on_impatient_answer(index, answer)
        })
    }

    pub(in super::super) fn on_impatient_disconnect(&mut self, index: usize) {
        self.on_impatient_answer(index, Answer::Unknown).expect("an unknown outcome violates no invariant");
    }

    /// Takes a native producer's response, if it has arrived.
    pub(in crate::cluster::records) fn receive_impatiently(&mut self, index: usize) -> Checked {
        let Some(request) = self.impatient().producers[index].in_flight else { return Ok(()) };
        let client = sockets::Client::Impatient(index);
        let answer = match self.receive((client, request.node)) {
            Ok(Some(Received::Response(_, response))) => match response {
                Response::Ok(_) => Answer::Stored,
                Response::Error(Reason::InternalError) => return unexpected(&response),
                Response::Error(reason) if reason.effect() == Effect::None => Answer::Refused(reason),
                _ => Answer::Unknown,
            },
            Ok(_) => return Ok(()),
            Err(error) => {
                sockets::check_error(client, &error)?;
                Answer::Unknown
            }
        };
        self.on_impatient_answer(index, answer)
    }
}
