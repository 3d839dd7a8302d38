//! The table of requests: each one's handler, and where its response has error codes.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kafka::{EncodeError, ErrorCode, Header, Request, Response};
use wire::VectoredBuf;

use super::{
    Call, admin, api_versions, consumer_groups, credentials, fetch, groups, offsets, produce, share_fetch,
    share_groups, transactions,
};

pub(super) type Handler = BoxFuture<'static, Body>;

/// A response without its header.
pub(super) enum Body {
    Message(Box<Response>),
    /// Encoded by its handler, so that records are not copied.
    Encoded {
        parts: Vec<Bytes>,
        errors: Vec<ErrorCode>,
    },
    /// The response has no field for this error, so the connection closes instead.
    Hangup(wire::Reason),
    /// Closes the connection with [`Close::LateRequest`](super::Close::LateRequest).
    LateRequest,
}

/// Calls `$visit` with the error code of each element along a path of nested lists.
macro_rules! visit_codes {
    ($visit:ident, $it:ident, $code:ident) => { $visit($it.$code) };
    ($visit:ident, $it:ident, $list:ident $($rest:ident)+) => {
        for element in &$it.$list {
            visit_codes!($visit, element, $($rest)+);
        }
    };
}

macro_rules! requests {
    ($($name:ident => $handler:path [$($($field:ident).+),+];)*) => {
        pub(super) fn start(cx: Call, request: Request) -> Handler {
            match request {
                $(Request::$name(it) => Box::pin(async move { Body::of($handler(&cx, it).await) }),)*
                Request::Fetch(it) => Box::pin(async move { fetch::fetch(&cx, it).await }),
                Request::Metadata(it) => {
                    Box::pin(async move { admin::metadata(&cx, it).await.map_or_else(Body::Hangup, Body::of) })
                }
                Request::DescribeTopicPartitions(it) => Box::pin(async move {
                    admin::describe_topic_partitions(&cx, it).await.map_or_else(Body::Hangup, Body::of)
                }),
                Request::EndTxn(it) => {
                    Box::pin(async move { transactions::end_txn(&cx, it).await.map_or(Body::LateRequest, Body::of) })
                }
                Request::TxnOffsetCommit(it) => Box::pin(async move {
                    transactions::txn_offset_commit(&cx, it).await.map_or(Body::LateRequest, Body::of)
                }),
                Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => unreachable!("the machine answers SASL"),
            }
        }

        fn for_each_code(response: &Response, mut visit: impl FnMut(i16)) {
            match response {
                $(Response::$name(it) => { $(visit_codes!(visit, it, $($field)+);)+ })*
                Response::Fetch(it) => visit(it.error_code),
                Response::Metadata(it) => it.topics.iter().for_each(|topic| visit(topic.error_code)),
                Response::DescribeTopicPartitions(it) => { visit_codes!(visit, it, topics error_code); }
                Response::EndTxn(it) => visit(it.error_code),
                Response::TxnOffsetCommit(it) => { visit_codes!(visit, it, topics partitions error_code); }
                Response::SaslHandshake(it) => visit(it.error_code),
                Response::SaslAuthenticate(it) => visit(it.error_code),
            }
        }
    };
}

requests! {
    ApiVersions => api_versions::api_versions [error_code];

    Produce => produce::produce [responses.partition_responses.error_code];

    InitProducerId => transactions::init_producer_id [error_code];
    AddPartitionsToTxn => transactions::add_partitions_to_txn
        [results_by_topic_v3_and_below.results_by_partition.partition_error_code];
    AddOffsetsToTxn => transactions::add_offsets_to_txn [error_code];
    DescribeTransactions => transactions::describe_transactions [transaction_states.error_code];
    ListTransactions => transactions::list_transactions [error_code];
    DescribeProducers => fetch::describe_producers [topics.partitions.error_code];

    ListOffsets => fetch::list_offsets [topics.partitions.error_code];
    OffsetForLeaderEpoch => fetch::offset_for_leader_epoch [topics.partitions.error_code];
    DeleteRecords => fetch::delete_records [topics.partitions.error_code];

    FindCoordinator => groups::find_coordinator [error_code, coordinators.error_code];
    JoinGroup => groups::join_group [error_code];
    SyncGroup => groups::sync_group [error_code];
    Heartbeat => groups::heartbeat [error_code];
    LeaveGroup => groups::leave_group [error_code, members.error_code];
    DescribeGroups => groups::describe_groups [groups.error_code];
    ListGroups => groups::list_groups [error_code];
    ConsumerGroupHeartbeat => consumer_groups::consumer_group_heartbeat [error_code];
    ConsumerGroupDescribe => consumer_groups::consumer_group_describe [groups.error_code];

    ShareGroupHeartbeat => share_groups::share_group_heartbeat [error_code];
    ShareGroupDescribe => share_groups::share_group_describe [groups.error_code];
    ShareFetch => share_fetch::share_fetch
        [error_code, responses.partitions.error_code, responses.partitions.acknowledge_error_code];
    ShareAcknowledge => share_fetch::share_acknowledge [error_code, responses.partitions.error_code];
    DescribeShareGroupOffsets => share_groups::describe_share_group_offsets
        [groups.error_code, groups.topics.partitions.error_code];
    AlterShareGroupOffsets => share_groups::alter_share_group_offsets
        [error_code, responses.partitions.error_code];
    DeleteShareGroupOffsets => share_groups::delete_share_group_offsets [error_code, responses.error_code];

    OffsetCommit => offsets::offset_commit [topics.partitions.error_code];
    OffsetFetch => offsets::offset_fetch
        [error_code, topics.partitions.error_code, groups.error_code, groups.topics.partitions.error_code];
    OffsetDelete => offsets::offset_delete [error_code, topics.partitions.error_code];
    DeleteGroups => offsets::delete_groups [results.error_code];

    CreateTopics => admin::create_topics [topics.error_code];
    DeleteTopics => admin::delete_topics [responses.error_code];
    CreatePartitions => admin::create_partitions [results.error_code];
    DescribeConfigs => admin::describe_configs [results.error_code];
    ListConfigResources => admin::list_config_resources [error_code];
    AlterConfigs => admin::alter_configs [responses.error_code];
    IncrementalAlterConfigs => admin::incremental_alter_configs [responses.error_code];
    DescribeAcls => admin::describe_acls [error_code];
    CreateAcls => admin::create_acls [results.error_code];
    DeleteAcls => admin::delete_acls [filter_results.error_code, filter_results.matching_acls.error_code];
    DescribeQuorum => admin::describe_quorum [error_code, topics.partitions.error_code];
    UpdateFeatures => admin::update_features [error_code];
    UnregisterBroker => admin::unregister_broker [error_code];
    DescribeCluster => admin::describe_cluster [error_code];
    DescribeLogDirs => admin::describe_log_dirs [error_code, results.error_code];
    DescribeClientQuotas => admin::describe_client_quotas [error_code];
    AlterClientQuotas => admin::alter_client_quotas [entries.error_code];
    AlterReplicaLogDirs => admin::alter_replica_log_dirs [results.partitions.error_code];
    ElectLeaders => admin::elect_leaders [error_code, replica_election_results.partition_result.error_code];
    AlterPartitionReassignments => admin::alter_partition_reassignments
        [error_code, responses.partitions.error_code];
    ListPartitionReassignments => admin::list_partition_reassignments [error_code];

    DescribeUserScramCredentials => credentials::describe_user_scram_credentials
        [error_code, results.error_code];
    AlterUserScramCredentials => credentials::alter_user_scram_credentials [results.error_code];
}

impl Body {
    pub(super) fn of(response: impl Into<Response>) -> Self {
        Self::Message(Box::new(response.into()))
    }

    /// Each error of the response, once.
    pub(super) fn errors(&self) -> Vec<ErrorCode> {
        let mut found = Vec::new();
        let mut add = |code| found.extend(ErrorCode::try_from_code(code).filter(|it| !found.contains(it)));
        match self {
            Self::Message(response) => for_each_code(response, add),
            Self::Encoded { errors, .. } => errors.iter().for_each(|error| add(error.code())),
            Self::Hangup(_) | Self::LateRequest => {}
        }
        found
    }

    /// Appends the whole frame, or nothing.
    pub(super) fn encode(
        self,
        header: &Header,
        throttle: Duration,
        out: &mut VectoredBuf,
    ) -> Result<(), EncodeError> {
        match self {
            Self::Message(mut response) => {
                response.set_throttle_ms(throttle.as_millis().try_into().unwrap_or(i32::MAX));
                out.push_shared(kafka::encode(header, *response)?);
            }
            Self::Hangup(_) | Self::LateRequest => {}
            Self::Encoded { parts, .. } => {
                out.push_shared(kafka::response_prefix(header, parts.iter().map(Bytes::len).sum()));
                parts.into_iter().for_each(|part| out.push_shared(part));
            }
        }
        Ok(())
    }
}
