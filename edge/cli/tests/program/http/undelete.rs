//! An undelete after a Kafka consumer has found no offsets.

use kafka::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka::messages::{OffsetCommitRequest, OffsetFetchRequest};

use super::client::with_console;
use crate::backup::{json, ok, refused};
use crate::process::{Fixture, wait_for};
use crate::security::authentication::kafka_port::{connect, with_kafka};

fn commit(port: u16, offset: i64) {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(kafka::string("t").into())
        .with_partitions(vec![OffsetCommitRequestPartition::default().with_committed_offset(offset)]);
    let request =
        OffsetCommitRequest::default().with_group_id(kafka::string("g").into()).with_topics(vec![topic]);
    wait_for("the commit", || {
        let response = connect(port).call(request.clone()).unwrap();
        response.topics[0].partitions[0].error_code == 0
    });
}

fn stable_offset(port: u16) -> i64 {
    let topic = OffsetFetchRequestTopic::default().with_name(kafka::string("t").into());
    let request = OffsetFetchRequest::default()
        .with_group_id(kafka::string("g").into())
        .with_topics(Some(vec![topic.with_partition_indexes(vec![0])]))
        .with_require_stable(true);
    let response = connect(port).call_in(7, request).unwrap();
    assert_eq!(response.error_code, 0);
    let partition = &response.topics[0].partitions[0];
    assert_eq!(partition.error_code, 0);
    partition.committed_offset
}

#[test]
fn undelete_needs_force_once_a_kafka_group_found_no_offsets() {
    let (fixture, anonymous) = with_console(Fixture::new());
    let (fixture, port) = with_kafka(fixture);
    let mut broker = fixture.start();
    let warning = r#"before an undelete group="g" topic="t""#;
    broker.allow_log(warning);
    let admin = anonymous.login("admin", "admin123");
    ok(&fixture, "topic create t --partitions 1");
    ok(&fixture, "produce t --sample 3");
    commit(port, 2);

    for forces_over_http in [false, true] {
        ok(&fixture, "topic delete t -y");
        assert_eq!(stable_offset(port), -1);

        let id = json(&fixture, "topic trash")[0]["id"].as_str().unwrap().to_owned();
        let forced = format!("topic undelete t --id {id} --force");
        refused(&fixture, "topic undelete t", &["consumers_may_skip", &forced]);
        let path = format!("/api/v1/trash/t/{id}/undelete");
        assert_eq!(admin.send("POST", &path, "").error(), "409 errors.topic.consumers_may_skip");

        if forces_over_http {
            admin.send("POST", &format!("{path}?force=true"), "").ok();
        } else {
            ok(&fixture, &forced);
        }
        assert_eq!(stable_offset(port), 2);
    }
    wait_for("the warning", || broker.output().contains(warning));
}
