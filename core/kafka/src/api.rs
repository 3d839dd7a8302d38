//! The requests that the listener serves, and their versions.
//!
//! After changing the table, run `cargo xtask kafka-schema`.

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};

use crate::EncodeError;
use crate::messages::api_versions_response::ApiVersion;
use crate::messages::{self, ApiKey};

/// One kind of request, and the versions of it that are served. Both bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Api {
    pub key: ApiKey,
    /// Kafka's name, such as `ListOffsets`.
    pub name: &'static str,
    pub min: i16,
    pub max: i16,
}

impl Api {
    /// `None` if the key is not served.
    #[must_use]
    pub fn of(key: i16) -> Option<&'static Self> {
        APIS.iter().find(|api| api.key as i16 == key)
    }
}

/// The list for an ApiVersions response.
#[must_use]
pub fn api_versions() -> Vec<ApiVersion> {
    let advertise = |api: &Api| {
        // Older librdkafka silently stops compressing unless it sees Produce 0, which it never sends.
        let min = if api.key == ApiKey::Produce { 0 } else { api.min };
        ApiVersion::default().with_api_key(api.key as i16).with_min_version(min).with_max_version(api.max)
    };
    APIS.iter().map(advertise).collect()
}

macro_rules! apis {
    ($($name:ident $min:literal..=$max:literal $request:ident $response:ident;)*) => {
        /// Every request that is served, by ascending key.
        pub const APIS: &[Api] =
            &[$(Api { key: ApiKey::$name, name: stringify!($name), min: $min, max: $max }),*];

        /// The body of a request. Fields that its version lacks have Kafka's defaults.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Request {
            $($name(messages::$request)),*
        }

        /// The body of a response.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Response {
            $($name(messages::$response)),*
        }

        impl Request {
            #[must_use]
            pub fn key(&self) -> ApiKey {
                match self {
                    $(Self::$name(_) => ApiKey::$name),*
                }
            }

            /// `body` must have passed the bounds check.
            pub(crate) fn decode(key: ApiKey, version: i16, body: &mut Bytes) -> Option<Self> {
                match key {
                    $(ApiKey::$name => Decodable::decode(body, version).ok().map(Self::$name),)*
                    _ => None,
                }
            }
        }

        impl Response {
            #[must_use]
            pub fn key(&self) -> ApiKey {
                match self {
                    $(Self::$name(_) => ApiKey::$name),*
                }
            }

            pub(crate) fn encode(&self, version: i16, out: &mut BytesMut) -> Result<(), EncodeError> {
                let result = match self {
                    $(Self::$name(body) => body.encode(out, version)),*
                };
                result.map_err(|error| EncodeError(error.to_string()))
            }

            #[cfg(test)]
            pub(crate) fn samples(nulls: bool) -> Vec<Self> {
                vec![$(Self::$name(crate::tests::Sample::sample(nulls))),*]
            }
        }

        $(impl From<messages::$response> for Response {
            fn from(body: messages::$response) -> Self {
                Self::$name(body)
            }
        })*
    };
}

apis! {
    Produce 3..=13 ProduceRequest ProduceResponse;
    Fetch 4..=18 FetchRequest FetchResponse;
    ListOffsets 1..=11 ListOffsetsRequest ListOffsetsResponse;
    Metadata 0..=13 MetadataRequest MetadataResponse;
    OffsetCommit 2..=10 OffsetCommitRequest OffsetCommitResponse;
    OffsetFetch 1..=10 OffsetFetchRequest OffsetFetchResponse;
    FindCoordinator 0..=6 FindCoordinatorRequest FindCoordinatorResponse;
    JoinGroup 0..=9 JoinGroupRequest JoinGroupResponse;
    Heartbeat 0..=4 HeartbeatRequest HeartbeatResponse;
    LeaveGroup 0..=5 LeaveGroupRequest LeaveGroupResponse;
    SyncGroup 0..=5 SyncGroupRequest SyncGroupResponse;
    DescribeGroups 0..=6 DescribeGroupsRequest DescribeGroupsResponse;
    ListGroups 0..=5 ListGroupsRequest ListGroupsResponse;
    SaslHandshake 0..=1 SaslHandshakeRequest SaslHandshakeResponse;
    ApiVersions 0..=5 ApiVersionsRequest ApiVersionsResponse;
    CreateTopics 2..=7 CreateTopicsRequest CreateTopicsResponse;
    DeleteTopics 1..=6 DeleteTopicsRequest DeleteTopicsResponse;
    DeleteRecords 0..=2 DeleteRecordsRequest DeleteRecordsResponse;
    InitProducerId 0..=5 InitProducerIdRequest InitProducerIdResponse;
    OffsetForLeaderEpoch 2..=4 OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse;
    AddPartitionsToTxn 0..=3 AddPartitionsToTxnRequest AddPartitionsToTxnResponse;
    AddOffsetsToTxn 0..=4 AddOffsetsToTxnRequest AddOffsetsToTxnResponse;
    EndTxn 0..=5 EndTxnRequest EndTxnResponse;
    TxnOffsetCommit 0..=6 TxnOffsetCommitRequest TxnOffsetCommitResponse;
    DescribeAcls 1..=3 DescribeAclsRequest DescribeAclsResponse;
    CreateAcls 1..=3 CreateAclsRequest CreateAclsResponse;
    DeleteAcls 1..=3 DeleteAclsRequest DeleteAclsResponse;
    DescribeConfigs 1..=4 DescribeConfigsRequest DescribeConfigsResponse;
    AlterConfigs 0..=2 AlterConfigsRequest AlterConfigsResponse;
    AlterReplicaLogDirs 1..=2 AlterReplicaLogDirsRequest AlterReplicaLogDirsResponse;
    DescribeLogDirs 1..=5 DescribeLogDirsRequest DescribeLogDirsResponse;
    SaslAuthenticate 0..=2 SaslAuthenticateRequest SaslAuthenticateResponse;
    CreatePartitions 0..=3 CreatePartitionsRequest CreatePartitionsResponse;
    DeleteGroups 0..=3 DeleteGroupsRequest DeleteGroupsResponse;
    ElectLeaders 0..=2 ElectLeadersRequest ElectLeadersResponse;
    IncrementalAlterConfigs 0..=1 IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse;
    AlterPartitionReassignments 0..=1 AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse;
    ListPartitionReassignments 0..=0 ListPartitionReassignmentsRequest ListPartitionReassignmentsResponse;
    OffsetDelete 0..=0 OffsetDeleteRequest OffsetDeleteResponse;
    DescribeClientQuotas 0..=1 DescribeClientQuotasRequest DescribeClientQuotasResponse;
    AlterClientQuotas 0..=1 AlterClientQuotasRequest AlterClientQuotasResponse;
    DescribeUserScramCredentials 0..=0
        DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse;
    AlterUserScramCredentials 0..=0 AlterUserScramCredentialsRequest AlterUserScramCredentialsResponse;
    DescribeQuorum 0..=2 DescribeQuorumRequest DescribeQuorumResponse;
    UpdateFeatures 0..=2 UpdateFeaturesRequest UpdateFeaturesResponse;
    DescribeCluster 0..=2 DescribeClusterRequest DescribeClusterResponse;
    DescribeProducers 0..=0 DescribeProducersRequest DescribeProducersResponse;
    UnregisterBroker 0..=0 UnregisterBrokerRequest UnregisterBrokerResponse;
    DescribeTransactions 0..=0 DescribeTransactionsRequest DescribeTransactionsResponse;
    ListTransactions 0..=2 ListTransactionsRequest ListTransactionsResponse;
    ConsumerGroupHeartbeat 0..=1 ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse;
    ConsumerGroupDescribe 0..=1 ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse;
    ListConfigResources 0..=1 ListConfigResourcesRequest ListConfigResourcesResponse;
    DescribeTopicPartitions 0..=0 DescribeTopicPartitionsRequest DescribeTopicPartitionsResponse;
    ShareGroupHeartbeat 1..=1 ShareGroupHeartbeatRequest ShareGroupHeartbeatResponse;
    ShareGroupDescribe 1..=1 ShareGroupDescribeRequest ShareGroupDescribeResponse;
    ShareFetch 1..=2 ShareFetchRequest ShareFetchResponse;
    ShareAcknowledge 1..=2 ShareAcknowledgeRequest ShareAcknowledgeResponse;
    DescribeShareGroupOffsets 0..=1 DescribeShareGroupOffsetsRequest DescribeShareGroupOffsetsResponse;
    AlterShareGroupOffsets 0..=0 AlterShareGroupOffsetsRequest AlterShareGroupOffsetsResponse;
    DeleteShareGroupOffsets 0..=0 DeleteShareGroupOffsetsRequest DeleteShareGroupOffsetsResponse;
}
