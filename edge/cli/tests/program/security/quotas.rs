//! Live quotas on real connections, and in backups.

use kafka::batch::{Codec, Record};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{ApiVersionsRequest, MetadataRequest, ProduceRequest};
use serde_json::json;

use super::authentication::kafka_port::{connect, with_kafka};
use crate::http::client::with_console;
use crate::process::hostile::metric;
use crate::process::raw::{RawClient, produce};
use crate::process::{Fixture, wait_for};

pub(super) fn kafka_produce(codec: Codec) -> ProduceRequest {
    let batch = kafka::client::batch(&[Record::new(1, Some(&vec![0; 100_000]), None)], codec, None);
    let mut topic = TopicProduceData::default().with_name(kafka::string("t").into());
    topic.partition_data = vec![PartitionProduceData::default().with_records(Some(batch))];
    ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic])
}

#[test]
fn live_quotas_reach_open_connections_of_both_protocols() {
    let (fixture, port) = with_kafka(Fixture::new().with("MALACHI_DASHBOARD_AUTH_ENABLED", "false"));
    let _broker = fixture.start();
    fixture.run("topic create t --partitions 1").unwrap();
    let mut native = RawClient::logged_in(&fixture, "admin");
    let mut kafka = connect(port);
    let mut pause_after = |codec| kafka.call(kafka_produce(codec)).unwrap().throttle_time_ms;
    assert_eq!(pause_after(Codec::None), 0);
    fixture.run("quota set --default-user producer_byte_rate=1000").unwrap();
    assert_eq!(pause_after(Codec::Zstd), 0, "records count as they were sent");
    assert!(pause_after(Codec::None) > 0);

    let before = metric(&fixture, "malachi_produce_throttled_total");
    native.request(1, &produce("t", &["shares the user's quota"]));
    wait_for("a throttled produce", || metric(&fixture, "malachi_produce_throttled_total") > before);
    assert!(fixture.run("quota set --for-user * producer_byte_rate=1GB").is_err());
    assert!(
        fixture.run("quota unset --for-user typo producer_byte_rate").unwrap().contains("nothing changed")
    );
    fixture.run("quota unset --default-user producer_byte_rate").unwrap();
    assert!(native.reply().ok);

    fixture.run("quota set --for-client test request_percentage=0.00001").unwrap();
    let mut kafka = connect(port);
    wait_for("a pause", || kafka.call_in(9, MetadataRequest::default()).unwrap().throttle_time_ms > 0);
    fixture.run("quota set --for-ip 127.0.0.1 connection_creation_rate=1").unwrap();
    wait_for("a refused connection", || connect(port).call(ApiVersionsRequest::default()).is_none());
}

#[test]
fn live_quotas_survive_a_restore_and_a_restart() {
    let (source, api) = with_console(Fixture::new());
    let _source = source.start();
    let api = api.login("admin", "admin123");
    let quota =
        json!({ "entity": { "user": "admin", "client-id": null }, "rates": { "producer_byte_rate": 10.0 } });
    api.send("PATCH", "/api/v1/quotas", &quota.to_string()).ok();
    assert_eq!(api.get("/api/v1/quotas").ok()["quotas"], json!([quota]));
    source.run("topic create t --partitions 1").unwrap();
    let backup = source.dir.path().join("backup").display().to_string();
    source.run(&format!("backup create {backup}")).unwrap();

    let (target, port) = with_kafka(Fixture::new());
    let broker = target.start();
    target.run(&format!("restore {backup}")).unwrap();
    broker.kill();
    let _broker = target.start();
    assert_eq!(target.run("quota list"), source.run("quota list"));
    assert!(connect(port).call(kafka_produce(Codec::None)).unwrap().throttle_time_ms > 0);
}
