//! Tests direct routing to range primaries, and the fallback when they fail.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::fake::{CLOSED_PORT, FakeBroker, ScriptAction};
use bytes::Bytes;
use client::{Batch, Client, Options, Producer, Record, Request, features};
use wire::ApiKey;
use wire::response::{Route, Routes};

fn record(key: &str, value: usize) -> Record {
    let key = Some(key.to_owned().into());
    let value = value.to_string().into();
    Record { key, value, timestamp: 1, headers: Vec::new() }
}

fn batch(key: &str, value: usize) -> Batch {
    [&record(key, value)].into_iter().collect()
}

/// Starts a broker that serves `routes`. Each entry is an exclusive end token (out of 16) and its broker's
/// address.
fn bootstrap_broker(routes: &[(u64, Option<&str>)]) -> FakeBroker {
    let fake = FakeBroker::start().topic("t");
    set_routes(&fake, routes);
    fake
}

fn set_routes(fake: &FakeBroker, routes: &[(u64, Option<&str>)]) {
    let mut response = Routes { keyspace_bits: 4, key_hash: 1, ..Routes::default() };
    for (key_end, address) in routes {
        let broker = address.map(|address| {
            response.brokers.push(address.to_owned().into());
            u16::try_from(response.brokers.len() - 1).unwrap()
        });
        response.routes.push(Route { key_end: *key_end, broker });
    }
    fake.with(|state| state.routes = Some(response));
}

fn plain_broker() -> FakeBroker {
    FakeBroker::start().topic("t")
}

async fn connect(fake: &FakeBroker) -> Client {
    Client::connect_with(Options::new(&fake.address, "app", "app123")).await.unwrap()
}

/// Sends single records numbered from `from` until `condition` holds. Returns the next number.
async fn send_until(producer: &mut Producer, from: usize, key: &str, condition: impl Fn() -> bool) -> usize {
    let deadline = Instant::now() + Duration::from_secs(20);
    let mut next = from;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for the condition");
        producer.send(batch(key, next)).await.unwrap();
        next += 1;
        tokio::task::yield_now().await;
    }
    producer.flush().await.unwrap();
    next
}

fn numbers(values: Vec<Bytes>) -> Vec<usize> {
    values.iter().map(|value| std::str::from_utf8(value).unwrap().parse().unwrap()).collect()
}

#[tokio::test]
async fn records_switch_to_the_primary_without_reordering() {
    let primary = plain_broker();
    let bootstrap = bootstrap_broker(&[(16, Some(&primary.address))]);
    let mut producer = connect(&bootstrap).await.producer("t", 8);
    let sent = send_until(&mut producer, 0, "k", || primary.values("t").len() >= 50).await;
    let first = numbers(bootstrap.values("t"));
    let rest = numbers(primary.values("t"));
    assert!(!first.is_empty(), "the producer does not wait for direct connections");
    assert_eq!([first, rest].concat(), (0..sent).collect::<Vec<_>>());
    assert_eq!(producer.progress().stored_prefix, sent as u64);
    let producer_ids: BTreeSet<u64> =
        primary.with(|state| state.sequences.iter().map(|sequence| sequence.producer.0).collect());
    assert_eq!(producer_ids.into_iter().collect::<Vec<_>>(), [1], "all brokers see the same producer id");
}

#[tokio::test]
async fn batch_is_split_by_key_across_brokers() {
    let low = plain_broker();
    let high = plain_broker();
    let bootstrap = bootstrap_broker(&[(8, Some(&low.address)), (16, Some(&high.address))]);
    let mut producer = connect(&bootstrap).await.producer("t", 4);
    let stored = || low.values("t").len() + high.values("t").len() > 0;
    let first = send_until(&mut producer, 0, "k", stored).await;
    let before = bootstrap.values("t").len();
    let records: Vec<Record> = (first..first + 100).map(|n| record(&format!("key {}", n % 20), n)).collect();
    producer.send(records.iter().collect()).await.unwrap();
    producer.flush().await.unwrap();
    let stored_at = |fake: &FakeBroker| -> Vec<usize> {
        numbers(fake.values("t")).into_iter().filter(|n| *n >= first).collect()
    };
    let at_low = stored_at(&low);
    let at_high = stored_at(&high);
    assert!(!at_low.is_empty() && !at_high.is_empty() && bootstrap.values("t").len() == before);
    assert!(at_low.is_sorted() && at_high.is_sorted());
    let keys = |numbers: &[usize]| -> BTreeSet<usize> { numbers.iter().map(|n| n % 20).collect() };
    assert!(keys(&at_low).is_disjoint(&keys(&at_high)));
    assert_eq!(at_low.len() + at_high.len(), 100);
    let progress = producer.progress();
    assert_eq!(progress.stored, progress.stored_prefix);
}

#[tokio::test]
async fn lost_request_is_retried_via_bootstrap_with_the_same_sequence() {
    let mut seen = 0;
    let failing = FakeBroker::scripted(move |request| match request {
        Request::ProduceIdempotent(_) => {
            seen += 1;
            if seen == 3 { ScriptAction::ServeAndClose } else { ScriptAction::Serve }
        }
        _ => ScriptAction::Serve,
    });
    let failing = failing.topic("t");
    let bootstrap = bootstrap_broker(&[(16, Some(&failing.address))]);
    let mut producer = connect(&bootstrap).await.producer("t", 1);
    let (lost, named) = std::sync::mpsc::channel();
    producer.on_retry(move |error| lost.send(error.broker().map(str::to_owned)).unwrap());
    let before = send_until(&mut producer, 0, "k", || failing.values("t").len() >= 2).await;
    // The third request loses its connection, which starts the broker's cooldown.
    for number in before..before + 10 {
        producer.send(batch("k", number)).await.unwrap();
    }
    producer.flush().await.unwrap();
    assert_eq!(failing.values("t").len(), 3);
    assert_eq!(named.try_recv(), Ok(Some(failing.address.clone())));
    let mut retried = failing.with(|state| state.sequences[2]);
    retried.is_retry = true;
    assert!(
        bootstrap.with(|state| state.sequences.contains(&retried)),
        "the retry reuses the sequence number"
    );
    let mut all = numbers(bootstrap.values("t"));
    all.extend(&numbers(failing.values("t"))[..2]);
    all.sort_unstable();
    assert_eq!(all, (0..before + 10).collect::<Vec<_>>());
    assert_eq!(producer.progress().stored_prefix, before as u64 + 10);
}

#[tokio::test]
async fn unresponsive_broker_is_abandoned_after_a_route_change() {
    let mut seen = 0;
    let stuck = FakeBroker::scripted(move |request| match request {
        Request::ProduceIdempotent(_) => {
            seen += 1;
            if seen > 2 { ScriptAction::Ignore } else { ScriptAction::Serve }
        }
        _ => ScriptAction::Serve,
    });
    let stuck = stuck.topic("t");
    let bootstrap = bootstrap_broker(&[(16, Some(&stuck.address))]);
    // Far longer than the test's deadline, so that a request timeout cannot make the test pass.
    let options = Options {
        request_timeout: Duration::from_secs(600),
        ..Options::new(&bootstrap.address, "app", "app123")
    };
    let mut producer = Client::connect_with(options).await.unwrap().producer("t", 4);
    let is_stuck = || stuck.with(|state| state.sequences.len()) == 6;
    let reroute = async {
        while !is_stuck() {
            tokio::task::yield_now().await;
        }
        set_routes(&bootstrap, &[(16, None)]);
    };
    let produce = async {
        let mut sent = 0;
        // The last send blocks on the in-flight limit while the broker is unresponsive.
        while !is_stuck() || sent % 10 != 0 {
            producer.send(batch("k", sent)).await.unwrap();
            sent += 1;
            tokio::task::yield_now().await;
        }
        producer.flush().await.unwrap();
        sent
    };
    let both = async { tokio::join!(reroute, produce) };
    let ((), sent) =
        tokio::time::timeout(Duration::from_secs(20), both).await.expect("the producer recovers");
    let mut all = numbers(bootstrap.values("t"));
    all.extend(numbers(stuck.values("t")));
    all.sort_unstable();
    assert_eq!(all, (0..sent).collect::<Vec<_>>());
}

#[tokio::test]
async fn unreachable_or_older_broker_is_skipped() {
    let closed_address = format!("127.0.0.1:{CLOSED_PORT}");
    let old = FakeBroker::start().topic("t");
    old.with(|state| state.missing_features = features::ORDERED_PRODUCE);
    let bootstrap = bootstrap_broker(&[(8, Some(&closed_address)), (16, Some(&old.address))]);
    let client = connect(&bootstrap).await;
    let mut producer = client.producer("t", 4);
    let mut sent = send_until(&mut producer, 0, "k", || old.with(|state| state.logins > 0)).await;
    // The client has now ruled out both brokers.
    set_routes(&bootstrap, &[(16, None)]);
    sent = send_until(&mut producer, sent, "k", || {
        let route_requests =
            |state: &mut crate::fake::State| state.seen.iter().filter(|key| **key == ApiKey::Routes).count();
        bootstrap.with(route_requests) > 1
    })
    .await;
    assert_eq!(numbers(bootstrap.values("t")), (0..sent).collect::<Vec<_>>());
    assert!(old.values("t").is_empty());
}

#[tokio::test]
async fn stale_route_is_replaced_on_refresh() {
    let before = plain_broker();
    let after = plain_broker();
    let bootstrap = bootstrap_broker(&[(16, Some(&before.address))]);
    // An idempotent producer abandons a slow former primary, and repeats its requests at the bootstrap broker.
    let options = Options { idempotent: false, ..Options::new(&bootstrap.address, "app", "app123") };
    let mut producer = Client::connect_with(options).await.unwrap().producer("t", 4);
    let sent = send_until(&mut producer, 0, "k", || before.values("t").len() >= 5).await;
    set_routes(&bootstrap, &[(16, Some(&after.address))]);
    let sent = send_until(&mut producer, sent, "k", || after.values("t").len() >= 5).await;
    let by_broker = [&bootstrap, &before, &after].map(|fake| numbers(fake.values("t")));
    assert_eq!(by_broker.concat(), (0..sent).collect::<Vec<_>>());
}

#[tokio::test]
async fn direct_routing_is_optional_and_applies_to_buffered_producers() {
    let primary = plain_broker();
    let bootstrap = bootstrap_broker(&[(16, Some(&primary.address))]);
    let options = Options { direct_routing: false, ..Options::new(&bootstrap.address, "app", "app123") };
    let mut producer = Client::connect_with(options).await.unwrap().producer("t", 2);
    for number in 0..20 {
        producer.send(batch("k", number)).await.unwrap();
    }
    producer.flush().await.unwrap();
    assert_eq!(primary.with(|state| state.logins), 0);
    assert_eq!(bootstrap.values("t").len(), 20);
    let buffered = connect(&bootstrap).await.buffered_producer("t");
    let deadline = Instant::now() + Duration::from_secs(20);
    while primary.values("t").is_empty() {
        assert!(Instant::now() < deadline);
        buffered.send(record("k", 99)).await.unwrap().stored().await.unwrap();
    }
}
