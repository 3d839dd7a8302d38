//! Kafka records above the frame limit, and topics that compress what they are sent.

use std::io::{Read, Write};
use std::net::TcpStream;

use kafka::ErrorCode;
use kafka::batch::{Codec, Record};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{ProduceRequest, TopicName};

use crate::backup::ok;
use crate::process::Fixture;
use crate::process::node::runtime;
use crate::security::authentication::kafka_port::{Client, connect, with_kafka};

/// It accepts batches of 16 MiB.
fn small_node() -> Fixture {
    Fixture::new().with("MALACHI_MEMORY_LIMIT", "256MiB").with("MALACHI_MAX_FRAME_SIZE", "1MiB")
}

fn produce(client: &mut Client<TcpStream>, value_bytes: usize) -> Option<ErrorCode> {
    let batch = kafka::client::batch(&[Record::new(1, None, Some(&vec![0; value_bytes]))], Codec::None, None);
    let mut topic = TopicProduceData::default().with_name(TopicName("t".into()));
    topic.partition_data.push(PartitionProduceData::default().with_records(Some(batch)));
    let response = client.call(ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic])).unwrap();
    ErrorCode::try_from_code(response.responses[0].partition_responses[0].error_code)
}

fn request_of(batches: impl IntoIterator<Item = bytes::Bytes>) -> ProduceRequest {
    let partition =
        |(index, batch)| PartitionProduceData::default().with_index(index).with_records(Some(batch));
    let mut topic = TopicProduceData::default().with_name(TopicName("t".into()));
    topic.partition_data.extend((0..).zip(batches).map(partition));
    ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic])
}

#[test]
fn request_without_acks_is_stored_whole_however_large_it_is_or_becomes() {
    // The first is too large as it is sent, and the second once it is decompressed.
    for (codec, count) in [(Codec::None, 5), (Codec::Zstd, 12)] {
        let (fixture, port) = with_kafka(small_node().with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
        let _broker = fixture.start();
        let settings = "--set max.message.bytes=9000000 --set compression.type=uncompressed";
        ok(&fixture, &format!("topic create t --partitions {count} {settings}"));
        let batch = kafka::client::batch(&[Record::new(1, None, Some(&vec![0; 7_000_000]))], codec, None);
        let request = request_of(vec![batch; count]).with_acks(0);
        let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.write_all(&kafka::client::request(9, 1, &request)).unwrap();
        socket.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(socket.read(&mut [0]).unwrap_or(0), 0);
        assert_eq!(batches(&fixture).len(), count, "{codec:?}");
    }
}

#[test]
fn missing_timestamp_survives_a_copy() {
    let (fixture, port) = with_kafka(small_node().with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
    let _broker = fixture.start();
    ok(&fixture, "topic create t --partitions 1");
    ok(&fixture, "topic create copy --partitions 1");
    let batch = kafka::client::batch(&[Record::new(-1, None, Some(b"v"))], Codec::None, None);
    connect(port).call(request_of([batch])).unwrap();
    let line = ok(&fixture, "consume t --format json");
    assert!(line.contains(r#""timestamp":-1"#), "{line}");
    let path = fixture.dir.path().join("line");
    std::fs::write(&path, &line).unwrap();
    ok(&fixture, &format!("produce copy --format json --file {}", path.display()));
    let copy = ok(&fixture, "consume copy --format json");
    assert!(copy.contains(r#""timestamp":-1"#), "{copy}");
}

#[test]
fn capped_sizes_are_shown_as_they_apply() {
    let fixture = small_node();
    let _broker = fixture.start();
    ok(&fixture, "topic create t --partitions 1 --set segment.bytes=1073741824");
    ok(&fixture, "config set fetch.max.bytes=57671680");
    for (setting, cap) in [("--topic t segment.bytes", "67108864"), ("fetch.max.bytes", "16777216")] {
        let table = ok(&fixture, &format!("config get {setting}"));
        assert!(table.contains(cap) && table.contains("the node's limit"), "{table}");
    }
}

/// The batches of `t`, as a native reader receives them.
fn batches(fixture: &Fixture) -> Vec<wire::response::Batch> {
    runtime().block_on(async {
        let client = client::Client::connect(&fixture.address(), "admin", "admin123").await.unwrap();
        let mut batches = Vec::new();
        let mut cursor = None;
        loop {
            let fetch = client::Fetch {
                topic: Some("t".into()),
                cursor,
                group: None,
                member: None,
                max: 1000,
                wait_ms: 0,
            };
            let reply = client.call(client::Request::FetchCompressed(fetch)).await.unwrap();
            let client::Payload::CompressedBatches(page) = reply else { panic!("no page") };
            if page.batches.is_empty() {
                return batches;
            }
            batches.extend(page.batches);
            cursor = Some(page.next_cursor);
        }
    })
}

#[test]
fn large_record_survives_a_crash_a_restore_and_an_import() {
    let (source, port) = with_kafka(small_node().with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
    let broker = source.start();
    ok(&source, "topic create t --partitions 1 --set max.message.bytes=50000000");
    let mut client = connect(port);
    let errors = [9_000_000, 20_000_000, 1].map(|bytes| produce(&mut client, bytes));
    assert_eq!(errors, [None, Some(ErrorCode::MessageTooLarge), None]);
    broker.kill();
    let _broker = source.start();
    let dir = source.dir.path().join("backup").display().to_string();
    ok(&source, &format!("backup create {dir}"));
    for line in [format!("restore {dir}"), format!("import kafka 127.0.0.1:{port}")] {
        let target = small_node();
        let _broker = target.start();
        ok(&target, &line);
        let records = batches(&target).into_iter().flat_map(|batch| batch.decode_records().unwrap());
        assert_eq!(Vec::from_iter(records.map(|record| record.value.len())), [9_000_000, 1], "{line}");
    }
}

#[test]
fn reader_with_small_frames_is_told_which_setting_to_raise() {
    let (fixture, port) = with_kafka(small_node().with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
    let _broker = fixture.start();
    ok(&fixture, "topic create t --partitions 1 --set max.message.bytes=50000000");
    assert_eq!(produce(&mut connect(port), 2_000_000), None);
    let error = runtime().block_on(async {
        let mut options = client::Options::new(fixture.address(), "admin", "admin123");
        options.frame_bytes_max = 1 << 20;
        let client = client::Client::connect_with(options).await.unwrap();
        let fetch = client::Fetch {
            topic: Some("t".into()),
            cursor: None,
            group: None,
            member: None,
            max: 1,
            wait_ms: 0,
        };
        client.fetch(fetch).await.map(drop).unwrap_err()
    });
    assert!(error.to_string().contains("Options::frame_bytes_max"), "{error}");
}

#[test]
fn topic_compresses_native_writes() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    ok(&fixture, "topic create t --partitions 1 --set compression.type=zstd");
    runtime().block_on(async {
        let client = client::Client::connect(&fixture.address(), "admin", "admin123").await.unwrap();
        let mut batch = client::Batch::default();
        batch.push_parts(None, &[b'x'; 1000], 1);
        client.produce_batch("t", batch).await.unwrap();
    });
    assert_eq!(batches(&fixture)[0].compression, types::Compression::Zstd);
}
