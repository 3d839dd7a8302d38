//! Tests compressed batches and multiplexed streams against a real broker.

use crate::process::Fixture;
use crate::process::consume::next_records;
use crate::process::raw::{self, RawClient, text};
use client::{Client, CommitMode, Compression, Fetch, Options, Produce, ProduceBatch, Record, batch_codec};
use types::limits::STREAMS_PER_CONNECTION_MAX;
use wire::request::Subscribe;
use wire::{ApiKey, BatchPage, Payload, Reason, Request, Response};

fn records(count: usize) -> Vec<Record> {
    let record = |n| Record {
        key: text(&format!("k{n:03}")),
        value: "again ".repeat(50).into(),
        timestamp: 7,
        headers: Vec::new(),
    };
    (0..count).map(record).collect()
}

fn fetch_request(topic: &str, max: u32) -> Fetch {
    Fetch { topic: text(topic), max, ..Fetch::default() }
}

async fn connect(fixture: &Fixture, compression: Compression) -> Client {
    Client::connect_with(Options { compression, ..Options::new(fixture.address(), "admin", "admin123") })
        .await
        .unwrap()
}

async fn fetch_stored(client: &Client, topic: &str) -> BatchPage {
    let Ok(Payload::CompressedBatches(page)) =
        client.call(Request::FetchCompressed(fetch_request(topic, 100))).await
    else {
        panic!("no page")
    };
    page
}

#[tokio::test]
async fn compressed_batch_is_stored_verbatim_and_readable_by_every_api() {
    let fixture = Fixture::new();
    let sent = records(100);
    for compression in [Compression::Lz4, Compression::Zstd] {
        let broker = fixture.start();
        let topic = compression.name();
        let client = connect(&fixture, compression).await;
        client.create_topic(topic, 0).await.unwrap();
        client.produce(topic, &sent).await.unwrap();
        broker.kill();
        let _broker = fixture.start();
        let client = connect(&fixture, Compression::None).await;
        let compressed = batch_codec::compress(Produce::new(b"", &sent), compression).records;
        assert!(compressed.len() < 3000);
        assert_eq!(fetch_stored(&client, topic).await.batches[0].records, compressed);
        let plain = |count: usize| Produce::new(b"", &sent[..count]).records;
        assert_eq!(client.fetch(fetch_request(topic, 100)).await.unwrap().records.concat(), plain(100));
        assert_eq!(client.fetch(fetch_request(topic, 7)).await.unwrap().records.concat(), plain(7));
        let page = client.call(Request::Fetch(fetch_request(topic, 100))).await;
        assert!(matches!(page, Ok(Payload::Page(page)) if page.records.concat() == plain(100)));
        let page = client.call(Request::FetchBatches(fetch_request(topic, 100))).await;
        assert!(matches!(page, Ok(Payload::Batches(page)) if page.batches[0].records == plain(100)));
        let mut legacy = RawClient::logged_in(&fixture, "admin");
        legacy.request(2, &raw::subscribe(topic, "old", 100));
        assert_eq!(raw::page(legacy.reply()).records.concat(), plain(100));
    }
}

#[tokio::test]
async fn batch_spanning_two_ranges_is_split_and_recompressed() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let client = connect(&fixture, Compression::Zstd).await;
    client.create_topic("t", 0).await.unwrap();
    client.split_range("t", 0).await.unwrap();
    client.produce("t", &records(100)).await.unwrap();
    let page = fetch_stored(&client, "t").await;
    assert_eq!(
        page.batches.iter().map(|batch| batch.compression).collect::<Vec<_>>(),
        [Compression::Zstd; 2]
    );
    let mut read = batch_codec::decompress(page, usize::MAX).unwrap().decode_records().unwrap();
    read.sort_by_key(|record| record.key.clone());
    assert_eq!(read, records(100));
}

#[tokio::test]
async fn invalid_or_oversized_compressed_batch_is_rejected() {
    let fixture = Fixture::new().with("MALACHI_MAX_FRAME_SIZE", "65536");
    let _broker = fixture.start();
    let client = connect(&fixture, Compression::None).await;
    client.create_topic("t", 0).await.unwrap();
    let compressed = |count| batch_codec::compress(Produce::new(b"t", &records(count)), Compression::Lz4);
    for (batch, reason) in [
        (ProduceBatch { count: 11, ..compressed(10) }, Reason::MalformedRequest),
        (ProduceBatch { flags: 2, ..compressed(10) }, Reason::MalformedRequest),
        (ProduceBatch { flags: 3, ..compressed(10) }, Reason::Unsupported),
        (compressed(300), Reason::MalformedRequest),
    ] {
        assert_eq!(client.call(Request::ProduceBatch(batch)).await.unwrap_err().reason(), Some(reason));
    }
    assert_eq!(fetch_stored(&client, "t").await.count(), 0);
}

#[track_caller]
fn next_push(raw: &mut RawClient, stream: u32) -> BatchPage {
    let reply = raw.reply();
    assert_eq!(reply.correlation_id, stream);
    let Ok(Response::Ok(Payload::CompressedBatches(page))) = reply.decode(ApiKey::OpenStream) else {
        panic!("no push")
    };
    page
}

#[test]
fn multiplexed_streams_have_independent_credit_and_lifetimes() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let mut raw = RawClient::logged_in(&fixture, "admin");
    let call_ok = |raw: &mut RawClient, request: Request| {
        raw.request(2, &request);
        let reply = raw.reply();
        assert!(reply.ok && reply.correlation_id == 2, "{reply:?}");
    };
    let open = |group| match raw::subscribe("t", group, 1) {
        Request::Subscribe(subscribe) => Request::OpenStream(subscribe),
        _ => unreachable!(),
    };
    call_ok(&mut raw, raw::create("t"));
    call_ok(&mut raw, raw::produce("t", &["a", "b"]));
    for (stream, group) in [(10, "one"), (11, "other")] {
        raw.request(stream, &open(group));
        assert_eq!([0, 1].map(|_| next_push(&mut raw, stream).count()), [0, 1]);
    }
    call_ok(&mut raw, Request::AckStream { stream: 11, cursor: None, count: 1, held_ms: 0 });
    assert_eq!(next_push(&mut raw, 11).count(), 1);
    raw.request(3, &raw::subscribe("t", "old", 1));
    raw.expect_error(3, Reason::UnexpectedFrame);
    raw.request(4, &Request::CloseStream { stream: 11 });
    raw.expect_error(11, Reason::StreamClosed);
    assert!(raw.reply().ok);
    raw.request(5, &Request::AckStream { stream: 11, cursor: None, count: 1, held_ms: 0 });
    raw.expect_error(5, Reason::NoSuchStream);
    call_ok(&mut raw, Request::AckStream { stream: 10, cursor: None, count: 1, held_ms: 0 });
    assert_eq!(next_push(&mut raw, 10).count(), 1);
}

#[test]
fn a_connection_has_a_limited_number_of_streams() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let mut raw = RawClient::logged_in(&fixture, "admin");
    let topic = text("t");
    let group = text("g");
    let open =
        Request::OpenStream(Subscribe { topic, group, member: None, window: 1, max: 0, process: None });
    for stream in (2..).take(STREAMS_PER_CONNECTION_MAX) {
        raw.request(stream, &open);
        next_push(&mut raw, stream);
    }
    raw.request(1, &open);
    raw.expect_error(1, Reason::TooManyStreams);
}

#[tokio::test]
async fn a_member_survives_a_broker_restart() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    let client = connect(&fixture, Compression::Lz4).await;
    client.create_topic("t", 0).await.unwrap();
    client.produce("t", &records(3)).await.unwrap();
    let builder = client.stream_consumer("t").group("g").commit_mode(CommitMode::Manual);
    let mut member = builder.open().await.unwrap();
    assert_eq!(next_records(&mut member).await.unwrap().len(), 3);
    broker.kill();
    let _broker = fixture.start();
    assert_eq!(next_records(&mut member).await.unwrap().len(), 3, "nothing was committed");
    member.commit().await.unwrap();
    assert_eq!(connect(&fixture, Compression::None).await.describe_group("t", b"g").await.unwrap().lag, 0);
}

#[test]
fn a_load_of_compressed_batches_with_headers_is_read_back() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    for compression in ["lz4", "zstd"] {
        let line = format!(
            "loadtest --json --duration 1 --connections 2 --batch 20 --headers 2 --ranges 2 --max-errors 0 \
             --topic {compression} --compression {compression}"
        );
        let report =
            crate::policies::malachi(&fixture, "admin", &line.split(' ').collect::<Vec<_>>()).unwrap();
        let verified = &serde_json::from_str::<serde_json::Value>(&report).unwrap()["verified"];
        assert!(verified["ok"] == true, "{report}");
        assert!(verified["found"].as_u64() > Some(0), "{report}");
    }
}
