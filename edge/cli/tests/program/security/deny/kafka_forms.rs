//! Kafka's requests, by the rules that stop them.

use std::fmt::Debug;
use std::net::TcpStream;

use kafka::batch::{Codec, Record};
use kafka::messages::*;
use kafka::{APIS, Api, ErrorCode, string};
use types::acl::Operation::{Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};

use super::Denied::{self, Cluster, Group, Topic, Transaction};
use super::{ANY, Outcome};
use crate::security::authentication::kafka_port::Client;

fn rules_of(key: ApiKey) -> &'static [Denied] {
    use ApiKey as K;
    match key {
        K::Produce => &[Topic(Write)],
        K::Fetch | K::DescribeProducers => &[Topic(Read)],
        K::Metadata | K::ListOffsets | K::OffsetForLeaderEpoch | K::DescribeTopicPartitions => {
            &[Topic(Describe)]
        }
        K::CreateTopics => &[Topic(Create)],
        K::DeleteTopics | K::DeleteRecords => &[Topic(Delete)],
        K::CreatePartitions => &[Topic(Alter)],
        K::DescribeConfigs => &[Topic(DescribeConfigs), Cluster(DescribeConfigs)],
        K::AlterConfigs | K::IncrementalAlterConfigs => &[Topic(AlterConfigs), Cluster(AlterConfigs)],
        K::JoinGroup | K::SyncGroup | K::Heartbeat | K::LeaveGroup | K::ConsumerGroupHeartbeat => {
            &[Group(Read)]
        }
        K::ShareGroupHeartbeat | K::ShareFetch | K::ShareAcknowledge | K::AlterShareGroupOffsets => {
            &[Group(Read)]
        }
        K::OffsetCommit => &[Group(Read), Topic(Read)],
        K::OffsetFetch | K::DescribeShareGroupOffsets => &[Group(Describe), Topic(Describe)],
        K::FindCoordinator | K::DescribeGroups | K::ConsumerGroupDescribe | K::ShareGroupDescribe => {
            &[Group(Describe)]
        }
        K::DeleteGroups | K::OffsetDelete | K::DeleteShareGroupOffsets => &[Group(Delete)],
        K::InitProducerId | K::EndTxn => &[Transaction(Write)],
        K::AddPartitionsToTxn => &[Transaction(Write), Topic(Write)],
        K::AddOffsetsToTxn | K::TxnOffsetCommit => &[Transaction(Write), Group(Read)],
        K::DescribeTransactions => &[Transaction(Describe)],
        K::DescribeAcls
        | K::DescribeLogDirs
        | K::DescribeQuorum
        | K::DescribeUserScramCredentials
        | K::ListPartitionReassignments => &[Cluster(Describe)],
        K::CreateAcls
        | K::DeleteAcls
        | K::AlterUserScramCredentials
        | K::AlterPartitionReassignments
        | K::AlterReplicaLogDirs
        | K::ElectLeaders
        | K::UpdateFeatures
        | K::UnregisterBroker => &[Cluster(Alter)],
        K::DescribeClientQuotas | K::ListConfigResources => &[Cluster(DescribeConfigs)],
        K::AlterClientQuotas => &[Cluster(AlterConfigs)],
        // These need no permission, or a rule only shortens their list.
        K::ApiVersions | K::SaslHandshake | K::SaslAuthenticate | K::DescribeCluster => &[],
        K::ListGroups | K::ListTransactions => &[],
        _ => panic!("no rule is listed for {key:?}"),
    }
}

pub(super) fn attempt(client: &mut Client<TcpStream>, denied: Denied) -> Vec<Outcome> {
    let error = match denied {
        Topic(_) => ErrorCode::TopicAuthorizationFailed,
        Group(_) => ErrorCode::GroupAuthorizationFailed,
        Transaction(_) => ErrorCode::TransactionalIdAuthorizationFailed,
        Cluster(_) => ErrorCode::ClusterAuthorizationFailed,
    };
    let mut outcomes = Vec::new();
    for api in APIS.iter().filter(|api| rules_of(api.key).contains(&denied)) {
        let shown = send(client, api, denied);
        outcomes
            .push(Outcome { is_denied: shown.contains(&format!("error_code: {},", error.code())), shown });
    }
    outcomes
}

/// Adds an element with default values to a list of the request.
fn add<T: Default>(list: &mut Vec<T>) -> &mut T {
    list.push(T::default());
    list.last_mut().unwrap()
}

fn call<R>(client: &mut Client<TcpStream>, api: &Api, fill: impl FnOnce(&mut R)) -> String
where
    R: kafka::client::Request + Default,
    R::Response: Debug,
{
    let mut request = R::default();
    fill(&mut request);
    // This version has an error code wherever a later one does, and still names topics and a single group.
    let response = client.call_in(api.min.max(3).min(api.max), request);
    format!("{:?}", response.unwrap_or_else(|| panic!("{} closed the connection", api.name)))
}

/// Names the rule's resource, and leaves the other fields at their defaults. Returns the response as text.
fn send(client: &mut Client<TcpStream>, api: &Api, denied: Denied) -> String {
    let topic = TopicName(string("t"));
    let group = GroupId(string("g"));
    let id = TransactionalId(string("x"));
    let (config_type, config_name) = if matches!(denied, Topic(_)) { (2, "t") } else { (4, "") };
    match api.key {
        ApiKey::Produce => call(client, api, |request: &mut ProduceRequest| {
            request.acks = -1;
            let entry = add(&mut request.topic_data);
            entry.name = topic;
            let batch = kafka::client::batch(&[Record::new(1, None, Some(b"v"))], Codec::None, None);
            add(&mut entry.partition_data).records = Some(batch);
        }),
        ApiKey::Fetch => call(client, api, |request: &mut FetchRequest| {
            let entry = add(&mut request.topics);
            entry.topic = topic;
            add(&mut entry.partitions);
        }),
        ApiKey::DescribeProducers => call(client, api, |request: &mut DescribeProducersRequest| {
            let entry = add(&mut request.topics);
            entry.name = topic;
            add(&mut entry.partition_indexes);
        }),
        ApiKey::Metadata => call(client, api, |request: &mut MetadataRequest| {
            add(request.topics.get_or_insert_default()).name = Some(topic);
        }),
        ApiKey::ListOffsets => call(client, api, |request: &mut ListOffsetsRequest| {
            let entry = add(&mut request.topics);
            entry.name = topic;
            add(&mut entry.partitions);
        }),
        ApiKey::OffsetForLeaderEpoch => call(client, api, |request: &mut OffsetForLeaderEpochRequest| {
            let entry = add(&mut request.topics);
            entry.topic = topic;
            add(&mut entry.partitions);
        }),
        ApiKey::DescribeTopicPartitions => {
            call(client, api, |request: &mut DescribeTopicPartitionsRequest| {
                add(&mut request.topics).name = topic;
            })
        }
        ApiKey::CreateTopics => call(client, api, |request: &mut CreateTopicsRequest| {
            add(&mut request.topics).name = topic;
        }),
        ApiKey::DeleteTopics => {
            call(client, api, |request: &mut DeleteTopicsRequest| request.topic_names.push(topic))
        }
        ApiKey::DeleteRecords => call(client, api, |request: &mut DeleteRecordsRequest| {
            let entry = add(&mut request.topics);
            entry.name = topic;
            add(&mut entry.partitions);
        }),
        ApiKey::CreatePartitions => call(client, api, |request: &mut CreatePartitionsRequest| {
            add(&mut request.topics).name = topic;
        }),
        ApiKey::DescribeConfigs => call(client, api, |request: &mut DescribeConfigsRequest| {
            let resource = add(&mut request.resources);
            resource.resource_type = config_type;
            resource.resource_name = string(config_name);
        }),
        ApiKey::AlterConfigs => call(client, api, |request: &mut AlterConfigsRequest| {
            let resource = add(&mut request.resources);
            resource.resource_type = config_type;
            resource.resource_name = string(config_name);
        }),
        ApiKey::IncrementalAlterConfigs => {
            call(client, api, |request: &mut IncrementalAlterConfigsRequest| {
                let resource = add(&mut request.resources);
                resource.resource_type = config_type;
                resource.resource_name = string(config_name);
            })
        }
        ApiKey::JoinGroup => call(client, api, |request: &mut JoinGroupRequest| request.group_id = group),
        ApiKey::SyncGroup => call(client, api, |request: &mut SyncGroupRequest| request.group_id = group),
        ApiKey::Heartbeat => call(client, api, |request: &mut HeartbeatRequest| request.group_id = group),
        ApiKey::LeaveGroup => call(client, api, |request: &mut LeaveGroupRequest| {
            request.group_id = group;
            add(&mut request.members);
        }),
        ApiKey::ConsumerGroupHeartbeat => {
            call(client, api, |request: &mut ConsumerGroupHeartbeatRequest| request.group_id = group)
        }
        ApiKey::OffsetCommit => call(client, api, |request: &mut OffsetCommitRequest| {
            request.group_id = group;
            let entry = add(&mut request.topics);
            entry.name = topic;
            add(&mut entry.partitions);
        }),
        ApiKey::OffsetFetch => call(client, api, |request: &mut OffsetFetchRequest| {
            request.group_id = group;
            let entry = add(request.topics.get_or_insert_default());
            entry.name = topic;
            add(&mut entry.partition_indexes);
        }),
        ApiKey::FindCoordinator => {
            call(client, api, |request: &mut FindCoordinatorRequest| request.key = group.0)
        }
        ApiKey::DescribeGroups => {
            call(client, api, |request: &mut DescribeGroupsRequest| request.groups.push(group))
        }
        ApiKey::ConsumerGroupDescribe => {
            call(client, api, |request: &mut ConsumerGroupDescribeRequest| request.group_ids.push(group))
        }
        ApiKey::ShareGroupHeartbeat => {
            call(client, api, |request: &mut ShareGroupHeartbeatRequest| request.group_id = group)
        }
        ApiKey::ShareGroupDescribe => {
            call(client, api, |request: &mut ShareGroupDescribeRequest| request.group_ids.push(group))
        }
        ApiKey::ShareFetch => call(client, api, |request: &mut ShareFetchRequest| {
            request.group_id = Some(group);
            request.member_id = Some(string("m"));
        }),
        ApiKey::ShareAcknowledge => call(client, api, |request: &mut ShareAcknowledgeRequest| {
            request.group_id = Some(group);
            request.member_id = Some(string("m"));
            request.share_session_epoch = 1;
        }),
        ApiKey::DescribeShareGroupOffsets => {
            call(client, api, |request: &mut DescribeShareGroupOffsetsRequest| {
                let asked = add(&mut request.groups);
                asked.group_id = group;
                let entry = add(asked.topics.get_or_insert_default());
                entry.topic_name = topic;
                add(&mut entry.partitions);
            })
        }
        ApiKey::AlterShareGroupOffsets => {
            call(client, api, |request: &mut AlterShareGroupOffsetsRequest| request.group_id = group)
        }
        ApiKey::DeleteShareGroupOffsets => {
            call(client, api, |request: &mut DeleteShareGroupOffsetsRequest| request.group_id = group)
        }
        ApiKey::DeleteGroups => {
            call(client, api, |request: &mut DeleteGroupsRequest| request.groups_names.push(group))
        }
        ApiKey::OffsetDelete => call(client, api, |request: &mut OffsetDeleteRequest| {
            request.group_id = group;
            let entry = add(&mut request.topics);
            entry.name = topic;
            add(&mut entry.partitions);
        }),
        ApiKey::InitProducerId => {
            call(client, api, |request: &mut InitProducerIdRequest| request.transactional_id = Some(id))
        }
        ApiKey::EndTxn => call(client, api, |request: &mut EndTxnRequest| request.transactional_id = id),
        ApiKey::AddPartitionsToTxn => call(client, api, |request: &mut AddPartitionsToTxnRequest| {
            request.v3_and_below_transactional_id = id;
            let entry = add(&mut request.v3_and_below_topics);
            entry.name = topic;
            add(&mut entry.partitions);
        }),
        ApiKey::AddOffsetsToTxn => call(client, api, |request: &mut AddOffsetsToTxnRequest| {
            request.transactional_id = id;
            request.group_id = group;
        }),
        ApiKey::TxnOffsetCommit => call(client, api, |request: &mut TxnOffsetCommitRequest| {
            request.transactional_id = id;
            request.group_id = group;
            let entry = add(&mut request.topics);
            entry.name = topic;
            add(&mut entry.partitions);
        }),
        ApiKey::DescribeTransactions => {
            call(client, api, |request: &mut DescribeTransactionsRequest| request.transactional_ids.push(id))
        }
        ApiKey::CreateAcls => call(client, api, |request: &mut CreateAclsRequest| {
            add(&mut request.creations);
        }),
        ApiKey::DeleteAcls => call(client, api, |request: &mut DeleteAclsRequest| {
            add(&mut request.filters);
        }),
        ApiKey::AlterUserScramCredentials => {
            call(client, api, |request: &mut AlterUserScramCredentialsRequest| {
                add(&mut request.deletions);
            })
        }
        ApiKey::AlterReplicaLogDirs => call(client, api, |request: &mut AlterReplicaLogDirsRequest| {
            let entry = add(&mut add(&mut request.dirs).topics);
            entry.name = topic;
            add(&mut entry.partitions);
        }),
        ApiKey::UnregisterBroker => {
            call(client, api, |request: &mut UnregisterBrokerRequest| request.broker_id = BrokerId(99))
        }
        ApiKey::AlterClientQuotas => call(client, api, |request: &mut AlterClientQuotasRequest| {
            add(&mut request.entries);
        }),
        ApiKey::DescribeAcls => call(client, api, |request: &mut DescribeAclsRequest| {
            request.resource_type_filter = ANY;
            request.pattern_type_filter = ANY;
            request.operation = ANY;
            request.permission_type = ANY;
        }),
        ApiKey::DescribeLogDirs => call(client, api, |_: &mut DescribeLogDirsRequest| {}),
        ApiKey::DescribeQuorum => call(client, api, |_: &mut DescribeQuorumRequest| {}),
        ApiKey::DescribeUserScramCredentials => {
            call(client, api, |_: &mut DescribeUserScramCredentialsRequest| {})
        }
        ApiKey::ListPartitionReassignments => {
            call(client, api, |_: &mut ListPartitionReassignmentsRequest| {})
        }
        ApiKey::AlterPartitionReassignments => {
            call(client, api, |_: &mut AlterPartitionReassignmentsRequest| {})
        }
        ApiKey::ElectLeaders => call(client, api, |_: &mut ElectLeadersRequest| {}),
        ApiKey::UpdateFeatures => call(client, api, |_: &mut UpdateFeaturesRequest| {}),
        ApiKey::DescribeClientQuotas => call(client, api, |_: &mut DescribeClientQuotasRequest| {}),
        ApiKey::ListConfigResources => call(client, api, |_: &mut ListConfigResourcesRequest| {}),
        key => panic!("no request is listed for {key:?}"),
    }
}
