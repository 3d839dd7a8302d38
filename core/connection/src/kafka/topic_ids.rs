//! Translates the topic ids of writes and commits to the names by which a node loads topics.
//!
//! A remembered name may have passed to another topic. The node request therefore carries the id too.

use std::time::Duration;

use interface::api::kafka::admin::{Reply, Request};
use kafka::Uuid;
use types::collections::SortedMap;
use types::{Instant, TopicId, TopicName};
use wire::Reason;

use super::Call;

/// Beyond this many topics, a connection asks again for some.
const REMEMBERED_MAX: usize = 4096;
/// The node limits the ids of one search. An OffsetFetch with more would fail at every retry.
const IDS_AT_ONCE: usize = 512;
/// How long a failed search is not repeated. Each one delays the other topics of its request.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(1);

/// What the node has said of an id.
#[derive(Clone)]
pub(super) struct Answer {
    name: Result<TopicName, Reason>,
    at: Instant,
}

/// Errors other than `NoSuchTopic` and `PermissionDenied` are transient.
pub(super) type Names = SortedMap<Uuid, Result<TopicName, Reason>>;

/// Has an entry for each id. Waits only if one is new to the connection.
pub(super) async fn resolve(cx: &Call, ids: Vec<Uuid>) -> Names {
    resolve_for(cx, ids, false).await
}

/// Like [`resolve`], and lets the node know meanwhile that batches are waiting.
pub(super) async fn resolve_for_batches(cx: &Call, ids: Vec<Uuid>) -> Names {
    resolve_for(cx, ids, true).await
}

async fn resolve_for(cx: &Call, ids: Vec<Uuid>, has_batches: bool) -> Names {
    let mut names = Names::new();
    let mut new = Vec::new();
    for uuid in ids {
        let id = TopicId(uuid.as_u128());
        let known = cx.state(|state| state.topic_names.get(&id).cloned());
        let known = known.filter(|answer| answer.name.is_ok() || cx.now().since(answer.at) < FAILURE_AGE_MAX);
        // Java sends the nil id for a topic that has left its metadata.
        if known.is_none() && !uuid.is_nil() && !names.contains_key(&uuid) {
            new.push(id);
        }
        names.insert(uuid, known.map_or(Err(Reason::NoSuchTopic), |answer| answer.name));
    }
    for part in new.chunks(IDS_AT_ONCE) {
        look_up(cx, part, has_batches, &mut names).await;
    }
    names
}

async fn look_up(cx: &Call, ids: &[TopicId], has_batches: bool, names: &mut Names) {
    let found = match cx.send(Request::TopicNames { ids: ids.to_vec(), has_batches }).await {
        Ok(Reply::TopicNames(found)) => found,
        _ => vec![Err(Reason::Unavailable); ids.len()],
    };
    for (id, name) in ids.iter().copied().zip(found) {
        let name = name.and_then(|name| TopicName::new(&name).map_err(|_| Reason::NoSuchTopic));
        if name != Err(Reason::PermissionDenied) {
            remember(cx, id, Answer { name: name.clone(), at: cx.now() });
        }
        names.insert(Uuid::from_u128(id.0), name);
    }
}

fn remember(cx: &Call, id: TopicId, answer: Answer) {
    cx.state(|state| {
        if state.topic_names.len() >= REMEMBERED_MAX {
            state.topic_names.pop_first();
        }
        state.topic_names.insert(id, answer);
    });
}

/// Call when the name may no longer have this id.
pub(super) fn forget(cx: &Call, id: Uuid) {
    cx.state(|state| state.topic_names.remove(&TopicId(id.as_u128())));
}

#[cfg(test)]
mod tests {
    use kafka::batch::{Codec, Record};
    use kafka::messages::create_topics_request::CreatableTopic;
    use kafka::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
    use kafka::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
    use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
    use kafka::messages::{
        CreateTopicsRequest, DeleteTopicsRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
    };
    use kafka::{ErrorCode, Uuid, client, string};

    use crate::kafka::testing::Broker;

    fn recreate(broker: &mut Broker) -> Uuid {
        let admin = broker.connect("admin");
        broker.call(
            admin,
            5,
            DeleteTopicsRequest::default().with_topic_names(vec![string("t").into()]).with_timeout_ms(5000),
        );
        let topic = CreatableTopic::default()
            .with_name(string("t").into())
            .with_num_partitions(1)
            .with_replication_factor(1);
        broker.call(admin, 7, CreateTopicsRequest::default().with_topics(vec![topic])).topics[0].topic_id
    }

    #[test]
    fn batch_reaches_only_the_topic_with_its_id() {
        let broker = &mut Broker::start();
        let producer = broker.connect("producer");
        let produce = |broker: &mut Broker, id: Uuid| {
            let batch = client::batch(&[Record::new(1, None, Some(b"v"))], Codec::None, None);
            let data = PartitionProduceData::default().with_records(Some(batch));
            let topic = TopicProduceData::default().with_topic_id(id).with_partition_data(vec![data]);
            let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
            let response = broker.call(producer, 13, request).responses.remove(0);
            assert_eq!(response.topic_id, id);
            ErrorCode::try_from_code(response.partition_responses[0].error_code)
        };
        let old = recreate(broker);
        assert_eq!(produce(broker, old), None);
        let new = recreate(broker);
        for id in [old, old, Uuid::nil()] {
            assert_eq!(produce(broker, id), Some(ErrorCode::UnknownTopicId));
        }
        assert_eq!(produce(broker, new), None);
    }

    #[test]
    fn each_of_many_unknown_ids_gets_its_answer() {
        let broker = &mut Broker::start();
        let consumer = broker.connect("consumer");
        let topics =
            (1..=1100).map(|id| OffsetFetchRequestTopics::default().with_topic_id(Uuid::from_u128(id)));
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(string("g").into())
            .with_topics(Some(topics.collect()));
        let response = broker.call(consumer, 10, OffsetFetchRequest::default().with_groups(vec![group]));
        assert_eq!((response.groups[0].error_code, response.groups[0].topics.len()), (0, 1100));
    }

    #[test]
    fn offsets_belong_to_the_topic_with_their_id() {
        let broker = &mut Broker::start();
        let consumer = broker.connect("consumer");
        let commit = |broker: &mut Broker, id: Uuid| {
            let partition = OffsetCommitRequestPartition::default().with_committed_offset(7);
            let topic =
                OffsetCommitRequestTopic::default().with_topic_id(id).with_partitions(vec![partition]);
            let request =
                OffsetCommitRequest::default().with_group_id(string("g").into()).with_topics(vec![topic]);
            broker.call(consumer, 10, request).topics[0].partitions[0].error_code
        };
        let fetch = |broker: &mut Broker, id: Option<Uuid>| {
            let topics = id.map(|id| {
                vec![OffsetFetchRequestTopics::default().with_topic_id(id).with_partition_indexes(vec![0])]
            });
            let group =
                OffsetFetchRequestGroup::default().with_group_id(string("g").into()).with_topics(topics);
            let response = broker.call(consumer, 10, OffsetFetchRequest::default().with_groups(vec![group]));
            let topic = &response.groups[0].topics[0];
            (topic.topic_id, topic.partitions[0].committed_offset, topic.partitions[0].error_code)
        };
        let old = recreate(broker);
        assert_eq!(commit(broker, old), 0);
        assert_eq!([fetch(broker, None), fetch(broker, Some(old))], [(old, 7, 0); 2]);
        let new = recreate(broker);
        let unknown = ErrorCode::UnknownTopicId.code();
        assert_eq!(commit(broker, old), unknown);
        assert_eq!(fetch(broker, Some(old)), (old, -1, unknown));
        assert_eq!(fetch(broker, Some(new)), (new, -1, 0));
    }
}
