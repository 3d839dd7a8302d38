//! The requests that Kafka passes on to its controllers. The cluster Raft group stands in for their quorum.

use interface::api::kafka::admin::{Cluster, Quorum, Request};
use interface::api::session::{Operation, Resource};
use kafka::messages::describe_quorum_response::{Listener, Node, PartitionData, ReplicaState, TopicData};
use kafka::messages::update_features_request::FeatureUpdateKey;
use kafka::messages::update_features_response::UpdatableFeatureResult;
use kafka::messages::{
    BrokerId, DescribeQuorumRequest, DescribeQuorumResponse, UnregisterBrokerRequest,
    UnregisterBrokerResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use kafka::{ErrorCode, string};
use wire::Reason;

use super::{Call, Failure, ask, cluster_failure, ensure, status};
use crate::kafka::api_versions::features;

const METADATA_TOPIC: &str = "__cluster_metadata";

pub(in crate::kafka) async fn describe_quorum(
    cx: &Call,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    quorum_response(cx, request).await.unwrap_or_else(|reason| {
        let Failure { code, message } = cluster_failure(reason);
        DescribeQuorumResponse::default().with_error_code(code.code()).with_error_message(Some(message))
    })
}

async fn quorum_response(
    cx: &Call,
    request: DescribeQuorumRequest,
) -> Result<DescribeQuorumResponse, Reason> {
    let quorum = ask!(cx, Request::Quorum, Quorum)?;
    let cluster = ask!(cx, Request::Cluster(cx.listener), Cluster)?;
    let is_known = matches!(&request.topics[..], [topic] if topic.topic_name.as_str() == METADATA_TOPIC
        && matches!(&topic.partitions[..], [partition] if partition.partition_index == 0));
    let mut response = DescribeQuorumResponse::default();
    let answer = match quorum {
        _ if !is_known => PartitionData::default().with_error_code(ErrorCode::UnknownTopicOrPartition.code()),
        None => PartitionData::default()
            .with_error_code(ErrorCode::NotLeaderOrFollower.code())
            .with_error_message(Some(string("This node reaches no leader of the cluster Raft group.")))
            .with_leader_id(BrokerId(-1)),
        Some(quorum) => {
            response.nodes = voter_addresses(&cluster, &quorum);
            describe_log(&quorum)
        }
    };
    for topic in request.topics {
        let partitions =
            topic.partitions.iter().map(|asked| answer.clone().with_partition_index(asked.partition_index));
        response.topics.push(
            TopicData::default().with_partitions(partitions.collect()).with_topic_name(topic.topic_name),
        );
    }
    Ok(response)
}

/// Raft counts entries from 1, so the last index is Kafka's end offset.
fn describe_log(quorum: &Quorum) -> PartitionData {
    let mut log = PartitionData::default()
        .with_leader_id(BrokerId(quorum.leader))
        .with_leader_epoch(quorum.term.try_into().unwrap_or(i32::MAX))
        .with_high_watermark(quorum.commit.cast_signed());
    for member in &quorum.members {
        let state = ReplicaState::default()
            .with_replica_id(BrokerId(member.id))
            .with_log_end_offset(member.match_index.min(quorum.commit).cast_signed())
            .with_last_fetch_timestamp(member.heard_at.map_or(-1, |at| at.0.cast_signed()))
            .with_last_caught_up_timestamp(member.caught_up_at.map_or(-1, |at| at.0.cast_signed()));
        if member.is_voter {
            log.current_voters.push(state);
        } else {
            log.observers.push(state);
        }
    }
    log
}

fn voter_addresses(cluster: &Cluster, quorum: &Quorum) -> Vec<Node> {
    let mut nodes = Vec::new();
    for voter in quorum.members.iter().filter(|member| member.is_voter) {
        let addresses = cluster.brokers.values().chain(&cluster.down).filter(|broker| broker.id == voter.id);
        let listeners = addresses.map(|broker| {
            Listener::default()
                .with_name(string("BROKER"))
                .with_host(string(&broker.host))
                .with_port(broker.port)
        });
        nodes.push(Node::default().with_node_id(BrokerId(voter.id)).with_listeners(listeners.collect()));
    }
    nodes
}

/// Only `malachi upgrade finalize` changes a level, so only a request that repeats them succeeds.
pub(in crate::kafka) async fn update_features(
    cx: &Call,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let permission = cx.authorize(Operation::Alter, Resource::Cluster).await.map_err(cluster_failure);
    let result = permission
        .and_then(|()| request.feature_updates.iter().try_for_each(|update| check_level(cx, update)));
    let (code, message) = status(&result);
    let updates = request.feature_updates.into_iter().filter(|_| result.is_ok());
    let results = updates.map(|update| {
        UpdatableFeatureResult::default().with_feature(update.feature).with_error_message(None)
    });
    UpdateFeaturesResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_results(results.collect())
}

fn check_level(cx: &Call, update: &FeatureUpdateKey) -> Result<(), Failure> {
    let name = update.feature.as_str();
    let wanted = update.max_version_level;
    let level = features(cx).iter().find(|feature| feature.name == name).map_or(0, |feature| feature.level);
    let message =
        format!("Invalid update version {wanted} for feature {name}. Its level is fixed at {level}.");
    ensure(wanted == level, ErrorCode::InvalidUpdateVersion, &message)
}

/// Never removes a node. That is final here, whereas an unregistered Kafka broker can come back.
pub(in crate::kafka) async fn unregister_broker(
    cx: &Call,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let id = request.broker_id.0;
    let Failure { code, message } = match is_registered(cx, id).await {
        Ok(true) => Failure::new(ErrorCode::InvalidRequest, "Remove a node with `malachi cluster remove`."),
        Ok(false) => Failure::new(
            ErrorCode::BrokerIdNotRegistered,
            &format!("Broker ID {id} is not currently registered"),
        ),
        Err(reason) => cluster_failure(reason),
    };
    UnregisterBrokerResponse::default().with_error_code(code.code()).with_error_message(Some(message))
}

async fn is_registered(cx: &Call, id: i32) -> Result<bool, Reason> {
    cx.authorize(Operation::Alter, Resource::Cluster).await?;
    Ok(ask!(cx, Request::Cluster(cx.listener), Cluster)?.has_broker(id))
}

#[cfg(test)]
mod tests {
    use kafka::messages::describe_quorum_request as asked;

    use super::*;
    use crate::kafka::testing::Broker;

    #[test]
    fn quorum_is_the_cluster_raft_group() {
        let mut broker = Broker::start();
        let mut describe = |user: &str, topic: &str| {
            let connection = broker.connect(user);
            let topic = asked::TopicData::default()
                .with_topic_name(string(topic).into())
                .with_partitions(vec![asked::PartitionData::default()]);
            broker.call(connection, 2, DescribeQuorumRequest::default().with_topics(vec![topic]))
        };
        assert_eq!(
            describe("nobody", METADATA_TOPIC).error_code,
            ErrorCode::ClusterAuthorizationFailed.code()
        );
        assert_eq!(
            describe("admin", "t").topics[0].partitions[0].error_code,
            ErrorCode::UnknownTopicOrPartition.code()
        );
        let response = describe("admin", METADATA_TOPIC);
        let log = &response.topics[0].partitions[0];
        let voter = &log.current_voters[0];
        assert_eq!((voter.replica_id, voter.log_end_offset), (log.leader_id, log.high_watermark));
        assert!(log.high_watermark > 0 && voter.last_caught_up_timestamp > 0, "{log:?}");
        assert_eq!(response.nodes[0].listeners[0].port, 9092);
    }

    #[test]
    fn features_and_brokers_stay_as_they_are() {
        let mut broker = Broker::start();
        let [admin, nobody] = ["admin", "nobody"].map(|user| broker.connect(user));
        let denied = ErrorCode::ClusterAuthorizationFailed.code();
        for (user, level, code) in
            [(admin, 1, 0), (admin, 0, ErrorCode::InvalidUpdateVersion.code()), (nobody, 1, denied)]
        {
            let update = FeatureUpdateKey::default()
                .with_feature(string("group.version"))
                .with_max_version_level(level);
            let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
            assert_eq!(broker.call(user, 2, request).error_code, code);
        }
        let share =
            FeatureUpdateKey::default().with_feature(string("share.version")).with_max_version_level(2);
        let request = UpdateFeaturesRequest::default().with_feature_updates(vec![share]);
        assert_eq!(broker.call(admin, 2, request).error_code, 0);
        for (user, id, code) in [
            (admin, 1, ErrorCode::InvalidRequest.code()),
            (admin, 9, ErrorCode::BrokerIdNotRegistered.code()),
            (nobody, 9, denied),
        ] {
            let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(id));
            assert_eq!(broker.call(user, 0, request).error_code, code);
        }
    }
}
