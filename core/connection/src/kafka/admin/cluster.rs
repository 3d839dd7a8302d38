//! The requests that describe the cluster or one of its nodes.

use interface::api::kafka::admin::Request;
use kafka::messages::describe_cluster_response::DescribeClusterBroker;
use kafka::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka::messages::{
    BrokerId, DescribeClientQuotasRequest, DescribeClientQuotasResponse, DescribeClusterRequest,
    DescribeClusterResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};
use kafka::{ErrorCode, StrBytes};
use types::TopicName;
use types::collections::{SortedMap, SortedSet};
use wire::Reason;

use super::{Call, Failure, ask, status};

const BROKER_ENDPOINT: i8 = 1;
const CONTROLLER_ENDPOINT: i8 = 2;

pub(in crate::kafka) fn cluster_id(cx: &Call) -> StrBytes {
    kafka::string(cx.settings.cluster_id.to_string())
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

/// Partitions are never reassigned: each new segment is placed by itself.
pub(in crate::kafka) async fn list_partition_reassignments(
    _: &Call,
    _: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    ListPartitionReassignmentsResponse::default().with_error_message(None)
}

/// No quota belongs to a single user or client id. `kafka-configs` asks before it shows SCRAM credentials.
pub(in crate::kafka) async fn describe_client_quotas(
    _: &Call,
    _: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    DescribeClientQuotasResponse::default().with_error_message(None).with_entries(Some(Vec::new()))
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
