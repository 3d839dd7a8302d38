//! Tests connection handling and the non-idempotent producer over real sockets.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use crate::fake::{CLOSED_PORT, FakeBroker, ScriptAction};
use bytes::Bytes;
use client::{Batch, Client, Effect, Error, Fetch, Options, Progress, Reason, Record};
use wire::{Request, features};

fn record(value: &str) -> Record {
    Record { key: None, value: Bytes::copy_from_slice(value.as_bytes()), timestamp: 1, headers: Vec::new() }
}

fn batch(value: &str) -> Batch {
    [&record(value)].into_iter().collect()
}

/// Connects without idempotence, so that only requests that stored nothing are retried.
async fn connect(fake: &FakeBroker) -> Client {
    let options = Options { idempotent: false, ..Options::new(&fake.address, "user", "password") };
    Client::connect_with(options).await.unwrap()
}

fn value_of(request: &Request) -> Option<String> {
    let Request::ProduceBatch(produce) = request else { return None };
    let record = Record::decode(&mut types::codec::Reader::new(produce.records.clone())).unwrap();
    Some(String::from_utf8(record.value.to_vec()).unwrap())
}

#[tokio::test]
async fn produce_fetch_and_commit_round_trip() {
    let fake = FakeBroker::start();
    let client = connect(&fake).await;
    client.create_topic("t", 0).await.unwrap();
    assert!(matches!(client.create_topic("t", 0).await, Err(Error::Refused(Reason::AlreadyExists))));
    assert_eq!(client.produce("t", &[record("a"), record("b"), record("c")]).await.unwrap(), 3);

    let fetch = Fetch { topic: Some("t".into()), group: Some("g".into()), max: 2, ..Fetch::default() };
    let page = client.fetch(fetch.clone()).await.unwrap();
    assert_eq!(page.decode_records().unwrap(), [record("a"), record("b")]);
    client.commit("t", b"g", page.next_cursor).await.unwrap();
    let page = client.fetch(fetch).await.unwrap();
    assert_eq!(page.decode_records().unwrap(), [record("c")]);
}

#[tokio::test]
async fn wrong_password_and_closed_port_give_distinct_errors() {
    let fake = FakeBroker::start();
    let refused = Client::connect(&fake.address, "user", "wrong").await;
    assert!(matches!(refused, Err(Error::Refused(Reason::InvalidCredentials))));

    let error = Client::connect(&format!("127.0.0.1:{CLOSED_PORT}"), "user", "password").await.unwrap_err();
    assert!(error.is_network() && error.effect() == Effect::None);
    assert!(error.to_string().contains("refused"), "{error}");
}

#[tokio::test]
async fn broker_before_release_0_2_is_refused() {
    for (hello_refusal, missing_features, cluster_id) in [
        (Some(Reason::UnknownApiKey), 0, None),
        (None, features::READER_NOTICES, None),
        // A pinned cluster id is checked with a `hello` before the login.
        (Some(Reason::AuthRequired), 0, Some(client::ClusterId(1))),
    ] {
        let fake = FakeBroker::start();
        fake.with(|state| (state.hello_refusal, state.missing_features) = (hello_refusal, missing_features));
        let options = Options { cluster_id, ..Options::new(&fake.address, "user", "password") };
        let error = Client::connect_with(options).await.unwrap_err();
        assert!(matches!(&error, Error::BrokerTooOld(address) if *address == fake.address), "{error}");
        assert_eq!(fake.with(|state| state.logins), usize::from(cluster_id.is_none()));
    }
}

#[tokio::test]
async fn request_to_an_unresponsive_broker_times_out() {
    let fake = FakeBroker::scripted(|_| ScriptAction::Ignore).topic("t");
    let mut options = Options::new(&fake.address, "user", "password");
    options.request_timeout = Duration::from_millis(50);
    let client = Client::connect_with(options).await.unwrap();
    let error = client.produce("t", &[record("a")]).await.unwrap_err();
    assert!(matches!(error, Error::TimedOut) && error.effect() == Effect::Unknown);
}

#[tokio::test]
async fn a_pipelined_producer_keeps_the_order_and_counts() {
    let fake = FakeBroker::start().topic("t");
    let mut producer = connect(&fake).await.producer("t", 8);
    let values: Vec<String> = (0..500).map(|n| n.to_string()).collect();
    for value in &values {
        producer.send(batch(value)).await.unwrap();
    }
    producer.flush().await.unwrap();
    let expected = Progress { stored: 500, stored_prefix: 500, ..Progress::default() };
    assert_eq!(producer.progress(), expected);
    assert_eq!(fake.values("t"), values);
}

#[tokio::test]
async fn overloaded_request_is_retried() {
    let mut refusals = 2;
    let fake = FakeBroker::scripted(move |request| {
        if value_of(request).as_deref() == Some("1") && refusals > 0 {
            refusals -= 1;
            return ScriptAction::Refuse(Reason::Overloaded);
        }
        ScriptAction::Serve
    })
    .topic("t");
    let mut producer = connect(&fake).await.producer("t", 1);
    let retries = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&retries);
    producer.on_retry(move |error| {
        assert_eq!(error.reason(), Some(Reason::Overloaded));
        counter.fetch_add(1, Ordering::Relaxed);
    });
    for value in ["0", "1", "2", "3"] {
        producer.send(batch(value)).await.unwrap();
    }
    producer.flush().await.unwrap();
    assert_eq!(retries.load(Ordering::Relaxed), 2);
    assert_eq!(fake.values("t"), ["0", "1", "2", "3"]);
    let expected = Progress { stored: 4, stored_prefix: 4, ..Progress::default() };
    assert_eq!(producer.progress(), expected);
}

#[tokio::test]
async fn reordering_caused_by_pipelining_is_counted() {
    let mut refused = false;
    let fake = FakeBroker::scripted(move |request| {
        if value_of(request).as_deref() == Some("1") && !refused {
            refused = true;
            return ScriptAction::Refuse(Reason::Overloaded);
        }
        ScriptAction::Serve
    })
    .topic("t");
    let mut producer = connect(&fake).await.producer("t", 4);
    for value in ["0", "1", "2", "3"] {
        producer.send(batch(value)).await.unwrap();
    }
    producer.flush().await.unwrap();
    assert_eq!(fake.values("t"), ["0", "2", "3", "1"]);
    let expected = Progress { stored: 4, stored_prefix: 4, reordered: 2, ..Progress::default() };
    assert_eq!(producer.progress(), expected);
}

#[tokio::test]
async fn progress_is_exact_after_a_failure() {
    let fake = FakeBroker::scripted(|request| match value_of(request).as_deref() {
        Some("1") => ScriptAction::Refuse(Reason::NoQuorum),
        Some("3") => ScriptAction::Refuse(Reason::PermissionDenied),
        Some(_) | None => ScriptAction::Serve,
    })
    .topic("t");
    let mut producer = connect(&fake).await.producer("t", 4);
    for value in ["0", "1", "2", "3"] {
        producer.send(batch(value)).await.unwrap();
    }
    assert!(matches!(producer.flush().await, Err(Error::Refused(Reason::NoQuorum))));
    let expected = Progress { stored: 2, stored_prefix: 1, unknown: 1, refused: 1, reordered: 1 };
    assert_eq!(producer.progress(), expected);
    assert!(producer.send(batch("4")).await.is_err(), "nothing is sent after a failure");
    assert_eq!(fake.values("t"), ["0", "2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_overtakes_a_lost_request_on_a_new_connection() {
    let fake = FakeBroker::scripted(|request| match value_of(request).as_deref() {
        Some("1") => ScriptAction::Close,
        Some(_) | None => ScriptAction::Serve,
    })
    .topic("t");
    let mut producer = connect(&fake).await.producer("t", 64);
    let mut failed = false;
    for n in 0..200 {
        failed |= producer.send(batch(&n.to_string())).await.is_err();
        // Let the connection task detect the disconnect between two requests.
        tokio::task::yield_now().await;
    }
    failed |= producer.flush().await.is_err();
    assert!(failed);
    assert_eq!(fake.values("t"), ["0"]);
    let progress = producer.progress();
    // The first response races with the disconnect.
    assert!(progress.stored <= 1 && progress.stored_prefix == progress.stored, "{progress:?}");
}

#[tokio::test]
async fn connection_error_fails_all_in_flight_requests() {
    let fake = FakeBroker::scripted(|_| ScriptAction::CloseWithError(Reason::ServerShutdown)).topic("t");
    let client = connect(&fake).await;
    let a = [record("a")];
    let b = [record("b")];
    let (first, second) = tokio::join!(client.produce("t", &a), client.produce("t", &b));
    for result in [first, second] {
        assert!(matches!(result, Err(Error::Refused(Reason::ServerShutdown))), "{result:?}");
    }
}

#[tokio::test]
async fn a_lost_connection_is_replaced_for_the_next_request() {
    let mut first = true;
    let fake = FakeBroker::scripted(move |_| {
        if std::mem::take(&mut first) { ScriptAction::ServeAndClose } else { ScriptAction::Serve }
    })
    .topic("t");
    let client = connect(&fake).await;
    let lost = client.produce("t", &[record("a")]).await.unwrap_err();
    assert!(lost.is_network() && lost.effect() == Effect::Unknown, "{lost}");
    assert_eq!(client.produce("t", &[record("b")]).await.unwrap(), 1);
    assert_eq!(fake.values("t"), ["a", "b"]);
    assert_eq!(fake.state.lock().unwrap().logins, 2);
}

#[tokio::test]
async fn client_reconnects_after_a_protocol_error() {
    let mut first = true;
    let fake = FakeBroker::scripted(move |_| {
        if std::mem::take(&mut first) { ScriptAction::Raw(vec![0, 0, 0, 1, 9]) } else { ScriptAction::Serve }
    })
    .topic("t");
    let client = connect(&fake).await;
    assert!(matches!(client.produce("t", &[record("a")]).await, Err(Error::Protocol(_))));
    assert_eq!(client.produce("t", &[record("b")]).await.unwrap(), 1);
}

#[tokio::test]
async fn requests_in_flight_are_bounded() {
    let (arrived, arrivals) = mpsc::channel();
    let fake = FakeBroker::scripted(move |_| {
        arrived.send(()).unwrap();
        ScriptAction::Ignore
    })
    .topic("t");
    let mut options = Options::new(&fake.address, "user", "password");
    options.in_flight_max = 3;
    let client = Client::connect_with(options).await.unwrap();
    for n in 0..20 {
        let client = client.clone();
        tokio::spawn(async move { client.produce("t", &[record(&n.to_string())]).await });
    }
    let count = tokio::task::spawn_blocking(move || {
        let mut count = 0;
        // Three requests arrive. A short wait confirms that no fourth follows.
        while arrivals.recv_timeout(Duration::from_millis(if count < 3 { 5000 } else { 100 })).is_ok() {
            count += 1;
        }
        count
    });
    assert_eq!(count.await.unwrap(), 3);
}
