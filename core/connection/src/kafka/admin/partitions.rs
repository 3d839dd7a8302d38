//! DescribeTopicPartitions: what Metadata says of topics, in pages.

use interface::api::kafka::admin::{Cluster, Request};
use kafka::ErrorCode;
use kafka::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::metadata_response::MetadataResponsePartition;
use kafka::messages::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
use types::collections::SortedSet;
use wire::Reason;

use super::metadata::{Found, PARTITION_BYTES, describe, find_all};
use super::{CONCURRENCY, Call, ask};

/// Kafka's default for `max.request.partition.size.limit`.
const PAGE_PARTITIONS_MAX: i32 = 2000;

/// Fails if this node cannot answer. An empty response would say that there are no topics.
pub(in crate::kafka) async fn describe_topic_partitions(
    cx: &Call,
    request: DescribeTopicPartitionsRequest,
) -> Result<DescribeTopicPartitionsResponse, Reason> {
    let mut names = SortedSet::from_iter(request.topics.into_iter().map(|topic| topic.name));
    let mut start = Cursor::default();
    if let Some(cursor) = request.cursor {
        if cursor.partition_index < 0 || !(names.is_empty() || names.contains(&cursor.topic_name)) {
            let refused = DescribeTopicPartitionsResponseTopic::default()
                .with_error_code(ErrorCode::InvalidRequest.code());
            let topics = names.into_iter().map(|name| refused.clone().with_name(Some(name)));
            return Ok(DescribeTopicPartitionsResponse::default().with_topics(topics.collect()));
        }
        names.retain(|name| *name >= cursor.topic_name);
        start = start.with_topic_name(cursor.topic_name).with_partition_index(cursor.partition_index);
    }
    let mut page = Page {
        cluster: ask!(cx, Request::Cluster(cx.listener), Cluster)?,
        start,
        room: request.response_partition_limit.clamp(1, PAGE_PARTITIONS_MAX) as usize,
        response: DescribeTopicPartitionsResponse::default(),
    };
    if names.is_empty() {
        let mut all = ask!(cx, Request::AllTopics, AllTopics)?;
        all.retain(|visible| visible.topic.name.as_str() >= page.start.topic_name.as_str());
        page.fill(all.into_iter().map(Ok).collect());
    }
    let asked =
        Vec::from_iter(names.into_iter().map(|name| MetadataRequestTopic::default().with_name(Some(name))));
    for topics in asked.chunks(CONCURRENCY) {
        if page.response.next_cursor.is_none() {
            page.fill(find_all(cx, topics.to_vec(), false).await);
        }
    }
    let entries: usize = page.response.topics.iter().map(|topic| 1 + topic.partitions.len()).sum();
    cx.reserve(entries * PARTITION_BYTES).await?;
    Ok(page.response)
}

struct Page {
    cluster: Cluster,
    start: Cursor,
    /// The partitions that still fit.
    room: usize,
    response: DescribeTopicPartitionsResponse,
}

impl Page {
    /// Sets the next cursor at the first partition that does not fit.
    fn fill(&mut self, topics: Vec<Found>) {
        for found in topics {
            let topic = describe(&self.cluster, found, true);
            let name = topic.name.unwrap_or_default();
            let next = Cursor::default().with_topic_name(name.clone());
            if self.room == 0 {
                self.response.next_cursor = Some(next);
                return;
            }
            let first = if name == self.start.topic_name { self.start.partition_index as usize } else { 0 };
            let mut rest = topic.partitions.into_iter().skip(first);
            let partitions = Vec::from_iter(rest.by_ref().take(self.room).map(convert));
            self.room -= partitions.len();
            let described = DescribeTopicPartitionsResponseTopic::default()
                .with_error_code(topic.error_code)
                .with_name(Some(name))
                .with_topic_id(topic.topic_id)
                .with_is_internal(topic.is_internal)
                .with_topic_authorized_operations(topic.topic_authorized_operations)
                .with_partitions(partitions);
            self.response.topics.push(described);
            if let Some(partition) = rest.next() {
                self.response.next_cursor = Some(next.with_partition_index(partition.partition_index));
                return;
            }
        }
    }
}

/// A missing leader is no error here. Java fails on null lists.
fn convert(partition: MetadataResponsePartition) -> DescribeTopicPartitionsResponsePartition {
    DescribeTopicPartitionsResponsePartition::default()
        .with_partition_index(partition.partition_index)
        .with_leader_id(partition.leader_id)
        .with_leader_epoch(partition.leader_epoch)
        .with_replica_nodes(partition.replica_nodes)
        .with_isr_nodes(partition.isr_nodes)
        .with_offline_replicas(partition.offline_replicas)
        .with_eligible_leader_replicas(Some(Vec::new()))
        .with_last_known_elr(Some(Vec::new()))
}

#[cfg(test)]
mod tests {
    use kafka::messages::CreateTopicsRequest;
    use kafka::messages::create_topics_request::CreatableTopic;
    use kafka::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
    use kafka::string;

    use super::DescribeTopicPartitionsRequest;
    use crate::kafka::testing::Broker;

    /// Each page as its topics, with their partitions or their error.
    fn pages(broker: &mut Broker, user: &str, names: &[&str]) -> Vec<String> {
        let connection = broker.connect(user);
        let topics = names.iter().map(|name| TopicRequest::default().with_name(string(*name).into()));
        let mut request = DescribeTopicPartitionsRequest::default()
            .with_topics(topics.collect())
            .with_response_partition_limit(2);
        let mut pages = Vec::new();
        loop {
            let response = broker.call(connection, 0, request.clone());
            let mut page = String::new();
            for topic in response.topics {
                page.push_str(&topic.name.unwrap_or_default());
                page.extend(topic.partitions.iter().map(|partition| partition.partition_index.to_string()));
                page.extend((topic.error_code != 0).then(|| format!("!{}", topic.error_code)));
            }
            pages.push(page);
            let Some(next) = response.next_cursor else { return pages };
            request.cursor = Some(
                Cursor::default().with_topic_name(next.topic_name).with_partition_index(next.partition_index),
            );
        }
    }

    #[test]
    fn pages_list_each_visible_partition_once() {
        let broker = &mut Broker::start();
        let admin = broker.connect("admin");
        for (name, count) in [("a", 3), ("c", 1), ("d", 2)] {
            let topic = CreatableTopic::default()
                .with_name(string(name).into())
                .with_num_partitions(count)
                .with_replication_factor(1);
            broker.call(admin, 7, CreateTopicsRequest::default().with_topics(vec![topic]));
        }
        assert_eq!(pages(broker, "admin", &[]), ["a01", "a2c0", "d01"]);
        assert_eq!(pages(broker, "admin", &["d", "b", "a", "a"]), ["a01", "a2b!3d0", "d1"]);
        assert_eq!(pages(broker, "nobody", &[]), [""]);
        assert_eq!(pages(broker, "nobody", &["a", "b"]), ["a!29b!29"]);
    }
}
