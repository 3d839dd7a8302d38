//! DescribeProducers.

use interface::api::kafka::fetch::{ActiveProducer, Reply, Request};
use kafka::ErrorCode;
use kafka::messages::describe_producers_response::{PartitionResponse, ProducerState, TopicResponse};
use kafka::messages::{DescribeProducersRequest, DescribeProducersResponse};
use types::TopicName;
use types::collections::{SortedMap, SortedSet};

use super::{Call, code_of, code_of_reason};

pub(in crate::kafka) async fn describe_producers(
    cx: &Call,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    // Each partition is described once, so the node's producer tables bound the response.
    let mut asked: SortedMap<_, SortedSet<i32>> = SortedMap::new();
    for topic in request.topics {
        asked.entry(topic.name).or_default().extend(topic.partition_indexes);
    }
    let mut response = DescribeProducersResponse::default();
    for (name, indexes) in asked {
        let partitions = indexes.iter().map(|index| index.cast_unsigned()).collect();
        let reply = match TopicName::new(name.as_bytes()) {
            Ok(topic) => {
                cx.send(Request::DescribeProducers { topic, partitions }).await.map_err(code_of_reason)
            }
            Err(_) => Err(ErrorCode::InvalidTopicException),
        };
        let partitions = indexes.iter().enumerate().map(|(at, index)| {
            let found = match &reply {
                Ok(Reply::Producers(all)) => all[at].as_ref().map_err(|error| code_of(*error)),
                Ok(_) => Err(ErrorCode::UnknownServerError),
                Err(error) => Err(*error),
            };
            PartitionResponse::default()
                .with_partition_index(*index)
                .with_error_code(found.err().map_or(0, |error| error.code()))
                .with_active_producers(found.into_iter().flatten().map(state_of).collect())
        });
        response.topics.push(TopicResponse::default().with_name(name).with_partitions(partitions.collect()));
    }
    response
}

fn state_of(producer: &ActiveProducer) -> ProducerState {
    ProducerState::default()
        .with_producer_id(producer.id.0.cast_signed().into())
        .with_producer_epoch(producer.epoch.0.cast_signed())
        .with_last_sequence(producer.last_sequence.map_or(-1, u32::cast_signed))
        .with_last_timestamp(producer.last_append.0.cast_signed())
        .with_coordinator_epoch(if producer.id.is_transactional() { 0 } else { -1 })
        .with_current_txn_start_offset(producer.transaction_start.map_or(-1, u64::cast_signed))
}
