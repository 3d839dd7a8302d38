//! Fetch sessions on the Kafka port: across connections and a restart, with their setting and metrics.

use kafka::ErrorCode;
use kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka::messages::{FetchRequest, FetchResponse};

use crate::process::hostile::metric;
use crate::process::{Fixture, wait_for};
use crate::security::authentication::kafka_port;

fn open(port: u16) -> FetchResponse {
    let partition =
        |number| FetchPartition::default().with_partition(number).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(kafka::string("t").into())
        .with_partitions((0..50).map(partition).collect());
    let request = FetchRequest::default().with_session_epoch(0).with_topics(vec![topic]);
    kafka_port::connect(port).call_in(12, request).unwrap()
}

fn resume(port: u16, id: i32, epoch: i32) -> FetchResponse {
    let request = FetchRequest::default().with_session_id(id).with_session_epoch(epoch);
    kafka_port::connect(port).call_in(12, request).unwrap()
}

#[test]
fn session_lists_only_changes_until_the_broker_restarts() {
    let (fixture, port) =
        kafka_port::with_kafka(Fixture::new().with("MALACHI_DASHBOARD_AUTH_ENABLED", "false"));
    let broker = fixture.start();
    fixture.run("topic create t --partitions 50").unwrap();
    let id = open(port).session_id;
    let idle = resume(port, id, 1);
    assert_eq!((idle.error_code, idle.responses.len()), (0, 0));

    fixture.run("produce t --sample 1 --key k --partition 7").unwrap();
    let news = resume(port, id, 2).responses.remove(0).partitions;
    assert_eq!((news.len(), news[0].partition_index, news[0].high_watermark), (1, 7, 1));
    wait_for("the session to be counted", || metric(&fixture, "malachi_kafka_fetch_sessions") == 1);
    assert!(metric(&fixture, "malachi_kafka_fetch_session_bytes") > 0);

    broker.kill();
    let _broker = fixture.start();
    assert_eq!(resume(port, id, 3).error_code, ErrorCode::FetchSessionIdNotFound.code());

    fixture.run("config set max.incremental.fetch.session.cache.slots=0").unwrap();
    let full = open(port);
    assert_eq!((full.session_id, full.responses[0].partitions.len()), (0, 50));
    wait_for("the refusal to be counted", || {
        metric(&fixture, "malachi_kafka_fetch_sessions_declined_total") == 1
    });
}
