//! The requests that describe the cluster or one of its nodes.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use interface::api::kafka::admin::Request;
use kafka::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka::messages::describe_cluster_response::DescribeClusterBroker;
use kafka::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka::messages::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, BrokerId, DescribeClusterRequest,
    DescribeClusterResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
};
use kafka::{ErrorCode, StrBytes};
use types::TopicName;
use types::collections::{SortedMap, SortedSet};
use wire::Reason;

use super::{Call, Failure, ask, status};

const BROKER_ENDPOINT: i8 = 1;
const CONTROLLER_ENDPOINT: i8 = 2;

/// In Kafka's notation, which Java's `Uuid.fromString` demands.
pub(in crate::kafka) fn cluster_id(cx: &Call) -> StrBytes {
    kafka::string(URL_SAFE_NO_PAD.encode(cx.settings.cluster_id.0.to_be_bytes()))
}

pub(in crate::kafka) async fn describe_cluster(
    cx: &Call,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let cluster = match request.endpoint_type {
        BROKER_ENDPOINT => ask!(cx, Request::Cluster(cx.listener), Cluster).map_err(Failure::from),
        CONTROLLER_ENDPOINT => Err(Failure::new(
            ErrorCode::MismatchedEndpointType,
            "There are no controllers; use bootstrap.servers.",
        )),
        _ => Err(Failure::new(ErrorCode::UnsupportedEndpointType, "The endpoint type is unknown.")),
    };
    let mut response = DescribeClusterResponse::default().with_cluster_id(cluster_id(cx));
    (response.error_code, response.error_message) = status(&cluster);
    let Ok(cluster) = cluster else { return response };
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = cluster.allowed;
    }
    let fenced = cluster.down.iter().filter(|_| request.include_fenced_brokers);
    let brokers = cluster.brokers.values().chain(fenced).cloned().map(|broker| {
        DescribeClusterBroker::default()
            .with_is_fenced(!cluster.brokers.contains_key(&broker.id))
            .with_broker_id(BrokerId(broker.id))
            .with_host(kafka::string(broker.host))
            .with_port(broker.port.into())
            .with_rack(broker.rack.map(kafka::string))
    });
    response.with_controller_id(BrokerId(cluster.local)).with_brokers(brokers.collect())
}

pub(in crate::kafka) async fn describe_log_dirs(
    cx: &Call,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let failed = |_| DescribeLogDirsResult::default().with_error_code(ErrorCode::KafkaStorageError.code());
    let response = DescribeLogDirsResponse::default();
    match log_dir(cx, request).await {
        // Before version 3, clients take an empty list for that error.
        Err(Reason::PermissionDenied) if cx.version < 3 => response,
        Err(Reason::PermissionDenied) => {
            response.with_error_code(ErrorCode::ClusterAuthorizationFailed.code())
        }
        result => response.with_results(vec![result.unwrap_or_else(failed)]),
    }
}

async fn log_dir(cx: &Call, request: DescribeLogDirsRequest) -> Result<DescribeLogDirsResult, Reason> {
    let mut wanted = SortedSet::new();
    // A huge name would be compared once for each of its partitions.
    for topic in request.topics.iter().flatten().filter(|it| TopicName::new(it.topic.as_bytes()).is_ok()) {
        wanted.extend(topic.partitions.iter().map(|number| (topic.topic.as_str(), number.cast_unsigned())));
    }
    let mut sizes = SortedMap::<TopicName, SortedMap<u32, u64>>::new();
    let mut after = None;
    let (path, space) = loop {
        let page = ask!(cx, Request::LogDir { after }, LogDir)?;
        for (topic, number, bytes) in page.replicas {
            if request.topics.is_none() || wanted.contains(&(topic.as_str(), number)) {
                *sizes.entry(topic).or_default().entry(number).or_default() += bytes;
            }
        }
        after = page.next;
        if after.is_none() {
            break (page.path, page.space);
        }
    };
    let cluster = ask!(cx, Request::Cluster(cx.listener), Cluster)?;
    let is_draining = cluster.nodes.values().any(|node| node.id == cluster.local && node.is_draining);
    // Tools expect every replica that Metadata reports, even if it stores nothing yet. An error here would
    // pass for a failed disk.
    for visible in ask!(cx, Request::AllTopics, AllTopics).unwrap_or_default() {
        let topic = &visible.topic;
        for (number, partition) in (0..).zip(&topic.partitions) {
            let is_wanted = request.topics.is_none() || wanted.contains(&(topic.name.as_str(), number));
            if is_wanted && cluster.replicas(topic, partition).all.contains(&cluster.local) {
                sizes.entry(topic.name.clone()).or_default().entry(number).or_default();
            }
        }
    }
    let partition = |(number, bytes): (u32, u64)| {
        DescribeLogDirsPartition::default()
            .with_partition_index(number.cast_signed())
            .with_partition_size(bytes.cast_signed())
    };
    let topics = sizes.into_iter().map(|(name, partitions)| {
        DescribeLogDirsTopic::default()
            .with_name(kafka::string(name.as_str()).into())
            .with_partitions(partitions.into_iter().map(partition).collect())
    });
    Ok(DescribeLogDirsResult::default()
        .with_is_cordoned(is_draining)
        .with_log_dir(kafka::string(path))
        .with_topics(topics.collect())
        .with_total_bytes(space.map_or(-1, |space| space.total_bytes.cast_signed()))
        .with_usable_bytes(space.map_or(-1, |space| space.free_bytes.cast_signed())))
}

/// A node has one log directory, so the only valid move is to where the replica is.
pub(in crate::kafka) async fn alter_replica_log_dirs(
    cx: &Call,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let local = match cx.send(Request::MayPlace).await {
        Ok(_) => log_dir(cx, DescribeLogDirsRequest::default().with_topics(None)).await,
        Err(reason) => Err(reason),
    };
    let mut stored = SortedMap::<&str, SortedSet<i32>>::new();
    for topic in local.iter().flat_map(|dir| &dir.topics) {
        stored.insert(
            topic.name.as_str(),
            topic.partitions.iter().map(|partition| partition.partition_index).collect(),
        );
    }
    let mut response = AlterReplicaLogDirsResponse::default();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let numbers = stored.get(&topic.name.as_str());
            let mut result = AlterReplicaLogDirTopicResult::default().with_topic_name(topic.name.clone());
            for number in &topic.partitions {
                let code = match &local {
                    Err(Reason::PermissionDenied) => ErrorCode::ClusterAuthorizationFailed.code(),
                    Err(_) => ErrorCode::KafkaStorageError.code(),
                    Ok(local) if local.log_dir != dir.path => ErrorCode::LogDirNotFound.code(),
                    Ok(_) if numbers.is_some_and(|numbers| numbers.contains(number)) => 0,
                    Ok(_) => ErrorCode::ReplicaNotAvailable.code(),
                };
                let partition = AlterReplicaLogDirPartitionResult::default().with_partition_index(*number);
                result.partitions.push(partition.with_error_code(code));
            }
            response.results.push(result);
        }
    }
    response
}
