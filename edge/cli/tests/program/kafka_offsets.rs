//! A Kafka group with `auto.offset.reset=latest` skips wherever it finds no offset.

use std::net::TcpStream;

use kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka::messages::join_group_request::JoinGroupRequestProtocol;
use kafka::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka::messages::{
    ApiVersionsRequest, DeleteRecordsRequest, GroupId, JoinGroupRequest, OffsetCommitRequest,
    OffsetFetchRequest, SyncGroupRequest, TopicName,
};

use crate::backup::{json, ok};
use crate::process::hostile::metric;
use crate::process::{Fixture, wait_for};
use crate::security::authentication::kafka_port::{Client, connect, with_kafka};

/// Commits offset 0 in partition 0 of `t`.
pub(crate) fn commit(client: &mut Client<TcpStream>, group: &'static str) {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName("t".into()))
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let request =
        OffsetCommitRequest::default().with_group_id(GroupId(group.into())).with_topics(vec![topic]);
    wait_for("the commit", || {
        client.call_in(8, request.clone()).unwrap().topics[0].partitions[0].error_code == 0
    });
}

pub(crate) fn offset(client: &mut Client<TcpStream>, group: &'static str, partition: i32) -> i64 {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(TopicName("t".into()))
        .with_partition_indexes(vec![partition]);
    let request =
        OffsetFetchRequest::default().with_group_id(GroupId(group.into())).with_topics(Some(vec![topic]));
    let mut found = None;
    wait_for("the offset", || {
        let response = client.call_in(7, request.clone()).unwrap();
        found = (response.error_code == 0).then(|| response.topics[0].partitions[0].committed_offset);
        found.is_some()
    });
    found.unwrap()
}

#[test]
fn group_with_offsets_starts_an_added_partition_at_its_beginning_even_after_a_restart() {
    let (fixture, port) = with_kafka(Fixture::new().with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
    let broker = fixture.start();
    ok(&fixture, "topic create t --partitions 1");
    commit(&mut connect(port), "before");
    ok(&fixture, "topic alter t --partitions 2 --yes");
    commit(&mut connect(port), "after");
    broker.kill();
    let _broker = fixture.start();
    let mut client = connect(port);
    assert_eq!(offset(&mut client, "before", 1), 0);
    assert_eq!(offset(&mut client, "after", 1), -1);
}

#[test]
fn expired_offset_becomes_the_first_retained_one_for_sarama_and_kafkajs() {
    let fixture = Fixture::new()
        .with("MALACHI_KAFKA_ANONYMOUS_USER", "admin")
        .with("MALACHI_KAFKA_GROUP_INITIAL_DELAY_MS", "0");
    let (fixture, port) = with_kafka(fixture);
    let _broker = fixture.start();
    ok(&fixture, "topic create t --partitions 1");
    ok(&fixture, "produce t --sample 9");
    let mut client = connect(port);
    commit(&mut client, "g");
    let below = DeleteRecordsPartition::default().with_offset(6);
    let topic = DeleteRecordsTopic::default().with_name(TopicName("t".into())).with_partitions(vec![below]);
    let deleted = client.call_in(2, DeleteRecordsRequest::default().with_topics(vec![topic])).unwrap();
    assert_eq!(deleted.topics[0].partitions[0].low_watermark, 6);

    let mut sarama = connect(port);
    let hello = ApiVersionsRequest::default()
        .with_client_software_name("sarama".into())
        .with_client_software_version("1".into());
    assert_eq!(sarama.call_in(3, hello).unwrap().error_code, 0);
    assert_eq!((offset(&mut sarama, "g", 0), offset(&mut client, "g", 0)), (6, 0));

    let group = GroupId("g".into());
    let protocol = JoinGroupRequestProtocol::default()
        .with_name("range".into())
        .with_metadata(kafka::consumer::subscription(&["t"]));
    let join = JoinGroupRequest::default()
        .with_group_id(group.clone())
        .with_session_timeout_ms(300_000)
        .with_rebalance_timeout_ms(300_000)
        .with_protocol_type("consumer".into())
        .with_protocols(vec![protocol]);
    let joined = client.call_in(3, join).unwrap();
    let sync = SyncGroupRequest::default()
        .with_group_id(group.clone())
        .with_member_id(joined.member_id.clone())
        .with_generation_id(joined.generation_id);
    assert_eq!(client.call_in(3, sync).unwrap().error_code, 0);
    let end = OffsetCommitRequestPartition::default().with_committed_offset(-1);
    let topic =
        OffsetCommitRequestTopic::default().with_name(TopicName("t".into())).with_partitions(vec![end]);
    let jump = OffsetCommitRequest::default()
        .with_group_id(group)
        .with_member_id(joined.member_id)
        .with_generation_id_or_member_epoch(joined.generation_id)
        .with_topics(vec![topic]);
    for expected in [6, -1] {
        assert_eq!(client.call_in(8, jump.clone()).unwrap().topics[0].partitions[0].error_code, 0);
        assert_eq!(offset(&mut client, "g", 0), expected, "only a jump from an expired offset is shortened");
    }
}

#[test]
fn lagging_group_expires_only_under_a_chosen_retention_with_a_forecast_and_a_warning() {
    const WEEK_MS: u64 = 7 * 24 * 3_600_000;
    let (fixture, port) = with_kafka(Fixture::new().with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
    let broker = fixture.start();
    ok(&fixture, "topic create t --partitions 1 --retention 30d");
    ok(&fixture, "produce t --sample 3");
    commit(&mut connect(port), "g");
    let group = json(&fixture, "group describe t g");
    assert_ne!(group["headroom_cause"], "offsets_expiry", "{group}");

    broker.kill();
    let fixture = fixture.with("MALACHI_KAFKA_GROUP_RETENTION_MS", &WEEK_MS.to_string());
    let broker = fixture.start();
    let mut group = serde_json::Value::Null;
    wait_for("the forecast", || {
        group = json(&fixture, "group describe t g");
        group["headroom_cause"] == "offsets_expiry"
    });
    for shown in [&group, &group["ranges"][0]] {
        assert!(shown["retention_headroom_ms"].as_u64().unwrap() <= WEEK_MS, "{group}");
        assert_eq!(shown["headroom_cause"], "offsets_expiry", "{group}");
    }

    broker.kill();
    let fixture = fixture
        .with("MALACHI_KAFKA_GROUP_RETENTION_MS", "500")
        .with("MALACHI_DASHBOARD_AUTH_ENABLED", "false");
    let mut broker = fixture.start();
    broker.allow_log("offsets of a lagging Kafka group have expired");
    broker.wait_for_output("offsets of a lagging Kafka group have expired");
    wait_for("the counter", || metric(&fixture, "malachi_group_expired_with_lag_total") == 1);
}
