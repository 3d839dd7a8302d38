//! The operations of the native protocol, by the rules that stop them.

use bytes::Bytes;
use types::acl::Operation::{Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};
use types::cursor::{Cursor, SpanPosition};
use types::{
    Codec, Keyspace, NodeId, Offset, ProducerEpoch, ProducerId, ProducerSequence, RangeSeq, TopicId, WallTime,
};
use wire::request::{ConfigScope, Produce, ProduceBatch, ProduceIdempotent, Routing, Subject};
use wire::scan::FetchSpan;
use wire::{ApiKey, Reason, Request, Response};

use super::Denied::{self, Cluster, Group, Topic, Transaction};
use super::Outcome;
use crate::process::raw::{RawClient, text};

const STOPPED: &[(Denied, &str)] = &[
    (Topic(Create), "create_topic create_topic_with create_fixed_topic undelete_topic"),
    (Topic(Delete), "delete_topic force_delete_topic purge_topic accept_loss accept_gaps"),
    (Topic(Write), "produce produce_batch produce_partition produce_idempotent produce_after produce_routed"),
    (Topic(Write), "new_producer"),
    (Topic(Read), "fetch fetch_batches fetch_compressed fetch_span fetch_record seek_time seek_record"),
    (Topic(Read), "describe_layout subscribe open_stream commit create_group reset_group skip_record"),
    (Topic(Read), "fetch_offset reset_partition redeliver"),
    (Topic(Alter), "auto_assign"),
    (
        Topic(Alter),
        "seal_topic split_range force_split_range merge_ranges add_partitions pin_topic make_elastic",
    ),
    (
        Topic(Describe),
        "describe_topic routes list_groups list_segments explain describe_group list_partitions",
    ),
    (Topic(Describe), "delete_topic force_delete_topic purge_topic list_gaps"),
    (Topic(DescribeConfigs), "describe_setup describe_config get_policy preview_retention"),
    (Topic(AlterConfigs), "alter_topic configure bind_topic_policy accept_loss accept_gaps"),
    (Group(Read), "fetch subscribe open_stream commit leave_group"),
    (Group(Read), "create_group reset_group reset_partition skip_record evict_member redeliver"),
    (Group(Describe), "describe_group describe_kafka_group group_lag group_progress next_records explain"),
    (Group(Describe), "describe_share_group"),
    (Topic(Describe), "list_group_states list_transactions describe_withheld"),
    (Transaction(Write), "abort_transaction"),
    (Group(Delete), "delete_group"),
    (Cluster(Describe), "cluster_status describe_ring list_flags upgrade_status tier_status explain"),
    (Cluster(Describe), "list_users list_users_v2 list_users_page describe_users list_acls list_rules"),
    (Cluster(Describe), "check_access node_loads"),
    (Cluster(Alter), "change_node reshard rebalance enable_flag finalize_upgrade tier"),
    (Cluster(Alter), "create_user create_user_with_role import_user delete_user change_password unlock_user"),
    (Cluster(Alter), "set_role set_permissions grant_acl revoke_acl add_rules remove_rules"),
    (Cluster(DescribeConfigs), "describe_config list_policies preview_policy preview_configure list_quotas"),
    (Cluster(AlterConfigs), "configure define_policy delete_policy set_quota"),
];
const NOT_STOPPED: &[&str] = &[
    // These need no permission.
    "auth mtls_auth token_auth resume_session hello change_own_password cluster_time node_names",
    // A rule ends the stream itself.
    "stream_ack ack_stream rewind_stream close_stream",
    // A rule shortens the list.
    "list_clients",
    "list_topics measure_topics list_trash",
    // These need the `admin` permission, which beats every rule.
    "backup import import_append",
];

fn names(list: &str, key: ApiKey) -> bool {
    list.split(' ').any(|name| name == key.name())
}

#[test]
fn every_operation_is_listed() {
    for key in ApiKey::ALL {
        let is_stopped = STOPPED.iter().any(|(_, list)| names(list, key));
        assert_ne!(is_stopped, NOT_STOPPED.iter().any(|list| names(list, key)), "{key:?}");
    }
}

pub(super) fn attempt(client: &mut RawClient, denied: Denied) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for key in ApiKey::ALL {
        if STOPPED.iter().any(|(rule, list)| *rule == denied && names(list, key)) {
            let request = request(key, denied);
            assert_eq!(request.api_key(), key);
            client.request(7, &request);
            let error = client.reply().decode_error().ok();
            let is_denied = error == Some(Response::Error(Reason::PermissionDenied));
            outcomes.push(Outcome { is_denied, shown: format!("{request:?}: {error:?}") });
        }
    }
    outcomes
}

/// Names the rule's resource, and leaves the other fields zero or null.
fn request(key: ApiKey, denied: Denied) -> Request {
    let topic = text("t");
    let group = text("g");
    let first_fields = match (key, denied) {
        (ApiKey::ProducePartition, _) => (0_u32, topic).to_bytes(),
        (ApiKey::ProduceIdempotent, _) => return idempotent(None, Routing::Unstated),
        (ApiKey::ProduceAfter, _) => return idempotent(Some(0), Routing::Unstated),
        (ApiKey::ProduceRouted, _) => return idempotent(None, Routing::Count(1)),
        (ApiKey::FetchSpan, _) => {
            let position =
                SpanPosition { span: Keyspace::FIXED.full_span(), range: RangeSeq(0), next: Offset::ZERO };
            let cursor = Cursor::new(TopicId(1), vec![position]).encode();
            return Request::FetchSpan(FetchSpan { topic, cursor, until: None, max: 1, wait_ms: 0 });
        }
        (ApiKey::Fetch, Group(_)) => (topic, None::<Bytes>, group).to_bytes(),
        // The invalid member name keeps a stream from opening.
        (ApiKey::Subscribe | ApiKey::OpenStream, _) => (topic, group, text("\n")).to_bytes(),
        (ApiKey::Explain, Topic(_)) => Subject::Range { topic, range: 0 }.to_bytes(),
        (ApiKey::Explain, Group(_)) => Subject::Group { topic, group }.to_bytes(),
        (ApiKey::Explain, _) => Subject::Node { node: NodeId(1) }.to_bytes(),
        (ApiKey::Configure | ApiKey::DescribeConfig, Topic(_)) => ConfigScope::Topic(topic).to_bytes(),
        (ApiKey::CheckAccess, _) => {
            return Request::CheckAccess(Box::new(wire::access::Question {
                user: "absent".to_owned(),
                address: None,
                operation: types::acl::Operation::Read,
                resource_type: types::acl::ResourceType::Group,
                name: "g".to_owned(),
            }));
        }
        (ApiKey::DefinePolicy, _) => return Request::DefinePolicy { name: text("p"), json: "{}".into() },
        (ApiKey::Tier, _) => wire::tier::Request::BackUpNow.to_bytes(),
        (_, Transaction(_)) => text("x").to_bytes(),
        (_, Topic(_)) => topic.to_bytes(),
        (_, Group(_)) => (topic, group).to_bytes(),
        _ => Bytes::new(),
    };
    let padded = |zeros: usize| Bytes::from([first_fields.to_vec(), vec![0; zeros]].concat());
    let request = (0..64).find_map(|zeros| Request::decode(key, padded(zeros)).ok());
    request.unwrap_or_else(|| panic!("{key:?} needs an arm of its own"))
}

fn idempotent(after: Option<u32>, routing: Routing) -> Request {
    let record = types::record::Record { key: None, value: "v".into(), timestamp: 1, headers: Vec::new() };
    let sequence = ProducerSequence {
        after,
        producer: ProducerId(1),
        epoch: ProducerEpoch(0),
        first: 1,
        resolved_below: 0,
        first_sent_at: WallTime(1),
        is_retry: false,
    };
    let batch = ProduceBatch::from_produce(Produce::new(b"t", &[record]));
    Request::ProduceIdempotent(ProduceIdempotent { sequence, routing, batch })
}
