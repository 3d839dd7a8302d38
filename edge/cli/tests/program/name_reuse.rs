//! No command gives a name other records while a Kafka consumer has an offset under it.

use std::net::TcpStream;

use kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka::messages::{FetchRequest, OffsetCommitRequest};

use crate::process::{Fixture, wait_for};
use crate::security::authentication::kafka_port;

/// A consumer of `t` that has no group.
fn start_reader(port: u16) -> kafka_port::Client<TcpStream> {
    let topic = FetchTopic::default()
        .with_topic(kafka::string("t").into())
        .with_partitions(vec![FetchPartition::default()]);
    let mut reader = kafka_port::connect(port);
    let response = reader.call(FetchRequest::default().with_topics(vec![topic])).unwrap();
    assert_eq!(response.responses[0].partitions[0].error_code, 0);
    reader
}

#[track_caller]
fn assert_refused(fixture: &Fixture, command: &str) {
    let report = fixture.run(command).expect_err(command);
    assert!(report.contains("consumers_may_skip") && report.contains("earlier topic named"), "{report}");
}

#[test]
fn restore_and_import_wait_for_the_readers_of_an_earlier_topic() {
    let (fixture, port) = kafka_port::with_kafka(Fixture::new());
    let (source, source_port) = kafka_port::with_kafka(Fixture::new());
    let _brokers = [fixture.start(), source.start()];
    source.run("topic create t --partitions 1").unwrap();
    fixture.run("topic create t --partitions 1").unwrap();
    fixture.run("backup create backups").unwrap();

    let reader = start_reader(port);
    fixture.run("topic delete t --yes").unwrap();
    let import = format!("import kafka 127.0.0.1:{source_port}");
    for command in ["restore backups --topic t", "restore backups", "restore backups --dry-run", &import] {
        assert_refused(&fixture, command);
    }
    for command in ["restore backups --topic t", &import] {
        fixture.run(&format!("{command} --force")).unwrap();
        fixture.run("topic delete t --purge --yes").unwrap();
    }
    assert_refused(&fixture, "restore backups --topic t");
    drop(reader);
    wait_for("the broker to see the reader go", || fixture.run("restore backups --topic t").is_ok());

    // A consumer that comes from a lost cluster finds nothing to fetch, but commits its position.
    let topic = OffsetCommitRequestTopic::default()
        .with_name(kafka::string("lost").into())
        .with_partitions(vec![OffsetCommitRequestPartition::default().with_committed_offset(200)]);
    let commit =
        OffsetCommitRequest::default().with_group_id(kafka::string("g").into()).with_topics(vec![topic]);
    let mut consumer = kafka_port::connect(port);
    consumer.call(commit).unwrap();
    assert_refused(&fixture, "restore backups --topic t --as lost");
}
