//! Packed batches and streams that share a connection, against a real broker.

use crate::process::Place;
use crate::process::raw::{self, Raw, text};
use client::{Client, Compression, Fetch, Options, Produce, ProduceBatch, Record, packing};
use types::limits::STREAMS_PER_CONNECTION_MAX;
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

fn all(topic: &str, max: u32) -> Fetch {
    Fetch { topic: text(topic), max, ..Fetch::default() }
}

async fn connect(place: &Place, compression: Compression) -> Client {
    Client::connect_with(Options { compression, ..Options::new(place.address(), "admin", "admin123") })
        .await
        .unwrap()
}

async fn stored(client: &Client, topic: &str) -> BatchPage {
    let Ok(Payload::Packed(page)) = client.call(Request::FetchPacked(all(topic, 100))).await else {
        panic!("no page")
    };
    page
}

#[tokio::test]
async fn a_packed_batch_is_stored_as_it_was_sent_and_everybody_reads_it() {
    let (place, sent) = (Place::new(), records(100));
    for compression in [Compression::Lz4, Compression::Zstd] {
        let (broker, topic) = (place.start(), compression.name());
        let client = connect(&place, compression).await;
        client.create_topic(topic, 0).await.unwrap();
        client.produce(topic, &sent).await.unwrap();
        broker.kill();
        let _broker = place.start();
        let client = connect(&place, Compression::None).await;
        let packed = packing::pack(Produce::of(b"", &sent), compression).records;
        assert!(packed.len() < 3000);
        assert_eq!(stored(&client, topic).await.batches[0].records, packed);
        let plain = |count: usize| Produce::of(b"", &sent[..count]).records;
        assert_eq!(client.fetch(all(topic, 100)).await.unwrap().records.concat(), plain(100));
        assert_eq!(client.fetch_batches(all(topic, 100)).await.unwrap().batches[0].records, plain(100));
        assert_eq!(client.read(all(topic, 100)).await.unwrap().records.concat(), plain(100));
        assert_eq!(client.read(all(topic, 7)).await.unwrap().records.concat(), plain(7));
        let mut old = Raw::logged_in(&place, "admin");
        old.request(2, &raw::subscribe(topic, "old", 100));
        assert_eq!(raw::page(old.reply()).records.concat(), plain(100));
    }
}

#[tokio::test]
async fn one_over_two_ranges_is_divided_and_packed_again() {
    let place = Place::new();
    let _broker = place.start();
    let client = connect(&place, Compression::Zstd).await;
    client.create_topic("t", 0).await.unwrap();
    client.split_range("t", 0).await.unwrap();
    client.produce("t", &records(100)).await.unwrap();
    let page = stored(&client, "t").await;
    assert_eq!(
        page.batches.iter().map(|batch| batch.compression).collect::<Vec<_>>(),
        [Compression::Zstd; 2]
    );
    let mut read = packing::unpack(page, usize::MAX).unwrap().decode_records().unwrap();
    read.sort_by_key(|record| record.key.clone());
    assert_eq!(read, records(100));
}

#[tokio::test]
async fn what_does_not_unpack_to_what_it_says_or_to_more_than_a_frame_is_refused() {
    let place = Place::new().with("MALACHI_MAX_FRAME_SIZE", "65536");
    let _broker = place.start();
    let client = connect(&place, Compression::None).await;
    client.create_topic("t", 0).await.unwrap();
    let packed = |count| packing::pack(Produce::of(b"t", &records(count)), Compression::Lz4);
    for (batch, reason) in [
        (ProduceBatch { count: 11, ..packed(10) }, Reason::MalformedRequest),
        (ProduceBatch { flags: 2, ..packed(10) }, Reason::MalformedRequest),
        (ProduceBatch { flags: 3, ..packed(10) }, Reason::Unsupported),
        (packed(300), Reason::MalformedRequest),
    ] {
        assert_eq!(client.call(Request::ProduceBatch(batch)).await.unwrap_err().reason(), Some(reason));
    }
    assert_eq!(stored(&client, "t").await.count(), 0);
}

#[track_caller]
fn pushed(raw: &mut Raw, stream: u32) -> BatchPage {
    let reply = raw.reply();
    assert_eq!(reply.correlation_id, stream);
    let Ok(Response::Ok(Payload::Packed(page))) = reply.decode(ApiKey::OpenStream) else { panic!("no push") };
    page
}

#[test]
fn streams_of_one_connection_have_their_own_credit_and_their_own_end() {
    let place = Place::new();
    let _broker = place.start();
    let mut raw = Raw::logged_in(&place, "admin");
    let done = |raw: &mut Raw, request: Request| {
        raw.request(2, &request);
        let reply = raw.reply();
        assert!(reply.ok && reply.correlation_id == 2, "{reply:?}");
    };
    let open = |group| match raw::subscribe("t", group, 1) {
        Request::Subscribe(subscribe) => Request::OpenStream(subscribe),
        _ => unreachable!(),
    };
    done(&mut raw, raw::create("t"));
    done(&mut raw, raw::produce("t", &["a", "b"]));
    for (stream, group) in [(10, "one"), (11, "other")] {
        raw.request(stream, &open(group));
        assert_eq!([0, 1].map(|_| pushed(&mut raw, stream).count()), [0, 1]);
    }
    done(&mut raw, Request::AckStream { stream: 11, cursor: None, count: 1 });
    assert_eq!(pushed(&mut raw, 11).count(), 1);
    raw.request(3, &raw::subscribe("t", "old", 1));
    raw.refused(3, Reason::UnexpectedFrame);
    raw.request(4, &Request::CloseStream { stream: 11 });
    raw.refused(11, Reason::StreamClosed);
    assert!(raw.reply().ok);
    raw.request(5, &Request::AckStream { stream: 11, cursor: None, count: 1 });
    raw.refused(5, Reason::NoSuchStream);
    done(&mut raw, Request::AckStream { stream: 10, cursor: None, count: 1 });
    assert_eq!(pushed(&mut raw, 10).count(), 1);
}

#[tokio::test]
async fn subscriptions_of_one_client_share_a_connection_and_outlive_their_broker() {
    // One for requests, one that is shared, one for the stream too many, and one that is on its way out.
    let place = Place::new().with("MALACHI_MAX_CONN_PER_IP", "4");
    let broker = place.start();
    let client = connect(&place, Compression::Lz4).await;
    client.create_topic("t", 0).await.unwrap();
    client.produce("t", &records(3)).await.unwrap();
    let groups = || (0..=STREAMS_PER_CONNECTION_MAX).map(|n| n.to_string().into_bytes());
    let mut streams: Vec<_> = groups().map(|group| client.subscription("t", &group).open()).collect();
    for stream in &mut streams {
        assert_eq!(stream.next().await.unwrap().count, 3);
    }
    broker.kill();
    let _broker = place.start();
    let client = connect(&place, Compression::None).await;
    for (mut stream, group) in streams.into_iter().zip(groups()) {
        assert_eq!(stream.next().await.unwrap().count, 3, "nothing was committed");
        stream.ack().await.unwrap();
        stream.close().await;
        assert_eq!(client.describe_group("t", &group).await.unwrap().lag, 0);
    }
}

#[test]
fn a_load_of_packed_batches_with_headers_is_read_back() {
    let place = Place::new();
    let _broker = place.start();
    for compression in ["lz4", "zstd"] {
        let line = format!(
            "loadtest --json --duration 1 --connections 2 --batch 20 --headers 2 --ranges 2 --max-errors 0 \
             --topic {compression} --compression {compression}"
        );
        let told = crate::policies::malachi(&place, "admin", &line.split(' ').collect::<Vec<_>>()).unwrap();
        let verified = &serde_json::from_str::<serde_json::Value>(&told).unwrap()["verified"];
        assert!(verified["ok"] == true, "{told}");
        assert!(verified["found"].as_u64() > Some(0), "{told}");
    }
}
