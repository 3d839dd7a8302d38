//! Records go straight to the brokers that take them, and arrive whatever becomes of those.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::fake::{Fake, Verdict};
use bytes::Bytes;
use client::{Batch, Client, Options, Producer, Record, Request, features};
use wire::ApiKey;
use wire::response::{Route, Routes};

const FEATURES: u64 = features::BATCHES | features::ONCE | features::ROUTES;

fn record(key: &str, value: usize) -> Record {
    let (key, value) = (Some(key.to_owned().into()), value.to_string().into());
    Record { key, value, timestamp: 1, headers: Vec::new() }
}

fn batch(key: &str, value: usize) -> Batch {
    [&record(key, value)].into_iter().collect()
}

/// A broker that says where records go: up to each key position, of 16, by the broker of that address.
fn front(routes: &[(u64, Option<&str>)]) -> Fake {
    let fake = Fake::start().topic("t").features(FEATURES);
    say(&fake, routes);
    fake
}

fn say(fake: &Fake, routes: &[(u64, Option<&str>)]) {
    let mut told = Routes { keyspace_bits: 4, key_hash: 1, ..Routes::default() };
    for (key_end, address) in routes {
        let broker = address.map(|address| {
            told.brokers.push(address.to_owned().into());
            u16::try_from(told.brokers.len() - 1).unwrap()
        });
        told.routes.push(Route { key_end: *key_end, broker });
    }
    fake.with(|state| state.routes = Some(told));
}

fn other() -> Fake {
    Fake::start().topic("t").features(FEATURES)
}

async fn connect(fake: &Fake) -> Client {
    Client::connect_with(Options::new(&fake.address, "app", "app123")).await.unwrap()
}

/// Sends single records with a key, numbered from `from` on, until something is so; gives the next number.
async fn send_until(producer: &mut Producer, from: usize, key: &str, is_so: impl Fn() -> bool) -> usize {
    let deadline = Instant::now() + Duration::from_secs(20);
    let mut next = from;
    while !is_so() {
        assert!(Instant::now() < deadline, "it does not come to that");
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
async fn records_go_to_whoever_takes_them_once_that_is_known_and_none_overtakes_another() {
    let primary = other();
    let front = front(&[(16, Some(&primary.address))]);
    let mut producer = connect(&front).await.producer("t", 8);
    let sent = send_until(&mut producer, 0, "k", || primary.values("t").len() >= 50).await;
    let first = numbers(front.values("t"));
    let rest = numbers(primary.values("t"));
    assert!(!first.is_empty(), "nobody waits for routes");
    assert_eq!([first, rest].concat(), (0..sent).collect::<Vec<_>>());
    assert_eq!(producer.progress().stored_in_front, sent as u64);
    let names: BTreeSet<u64> =
        primary.with(|state| state.stamps.iter().map(|stamp| stamp.producer.0).collect());
    assert_eq!(names.into_iter().collect::<Vec<_>>(), [1], "it is the same producer everywhere");
}

#[tokio::test]
async fn each_key_goes_its_own_way_and_a_batch_of_many_is_divided() {
    let (low, high) = (other(), other());
    let front = front(&[(8, Some(&low.address)), (16, Some(&high.address))]);
    let mut producer = connect(&front).await.producer("t", 4);
    let stored = || low.values("t").len() + high.values("t").len() > 0;
    send_until(&mut producer, 0, "k", stored).await;
    let before = front.values("t").len();
    let records: Vec<Record> = (1000..1100).map(|n| record(&format!("key {}", n % 20), n)).collect();
    producer.send(records.iter().collect()).await.unwrap();
    producer.flush().await.unwrap();
    let of = |fake: &Fake| -> Vec<usize> {
        numbers(fake.values("t")).into_iter().filter(|n| *n >= 1000).collect()
    };
    let (at_low, at_high) = (of(&low), of(&high));
    assert!(!at_low.is_empty() && !at_high.is_empty() && front.values("t").len() == before);
    assert!(at_low.is_sorted() && at_high.is_sorted());
    let keys = |numbers: &[usize]| -> BTreeSet<usize> { numbers.iter().map(|n| n % 20).collect() };
    assert!(keys(&at_low).is_disjoint(&keys(&at_high)));
    assert_eq!(at_low.len() + at_high.len(), 100);
    let progress = producer.progress();
    assert_eq!(progress.stored, progress.stored_in_front);
}

#[tokio::test]
async fn what_was_lost_on_the_way_is_sent_again_by_the_first_broker_with_the_same_stamp() {
    let mut seen = 0;
    let lost = Fake::scripted(move |request| match request {
        Request::ProduceOnce(_) => {
            seen += 1;
            if seen == 3 { Verdict::ServeAndClose } else { Verdict::Serve }
        }
        _ => Verdict::Serve,
    });
    let lost = lost.topic("t").features(FEATURES);
    let front = front(&[(16, Some(&lost.address))]);
    let mut producer = connect(&front).await.producer("t", 1);
    let before = send_until(&mut producer, 0, "k", || lost.values("t").len() >= 2).await;
    // The third is lost; nothing is sent there again for a while.
    for number in before..before + 10 {
        producer.send(batch("k", number)).await.unwrap();
    }
    producer.flush().await.unwrap();
    assert_eq!(lost.values("t").len(), 3);
    let again = lost.with(|state| state.stamps[2]);
    assert!(front.with(|state| state.stamps.contains(&again)), "it is known again");
    let mut all = numbers(front.values("t"));
    all.extend(&numbers(lost.values("t"))[..2]);
    all.sort_unstable();
    assert_eq!(all, (0..before + 10).collect::<Vec<_>>());
    assert_eq!(producer.progress().stored_in_front, before as u64 + 10);
}

#[tokio::test]
async fn a_broker_that_does_not_answer_is_given_up_once_its_records_go_elsewhere() {
    let mut seen = 0;
    let stuck = Fake::scripted(move |request| match request {
        Request::ProduceOnce(_) => {
            seen += 1;
            if seen > 2 { Verdict::Ignore } else { Verdict::Serve }
        }
        _ => Verdict::Serve,
    });
    let stuck = stuck.topic("t").features(FEATURES);
    let front = front(&[(16, Some(&stuck.address))]);
    // An answer would be waited for much longer than this test waits.
    let options = Options {
        request_timeout: Duration::from_secs(600),
        ..Options::new(&front.address, "app", "app123")
    };
    let mut producer = Client::connect_with(options).await.unwrap().producer("t", 4);
    let is_stuck = || stuck.with(|state| state.stamps.len()) == 6;
    let turn = async {
        while !is_stuck() {
            tokio::task::yield_now().await;
        }
        say(&front, &[(16, None)]);
    };
    let feed = async {
        let mut sent = 0;
        // The last of these waits for room, which there is none of while nothing is answered.
        while !is_stuck() || sent % 10 != 0 {
            producer.send(batch("k", sent)).await.unwrap();
            sent += 1;
            tokio::task::yield_now().await;
        }
        producer.flush().await.unwrap();
        sent
    };
    let both = async { tokio::join!(turn, feed) };
    let ((), sent) = tokio::time::timeout(Duration::from_secs(20), both).await.expect("it goes on");
    let mut all = numbers(front.values("t"));
    all.extend(numbers(stuck.values("t")));
    all.sort_unstable();
    assert_eq!(all, (0..sent).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_broker_that_cannot_be_reached_or_knows_less_is_left_out() {
    // Nobody listens where this one was.
    let gone = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let old = Fake::start().topic("t").features(features::BATCHES);
    let front = front(&[(8, Some(&gone)), (16, Some(&old.address))]);
    let client = connect(&front).await;
    let mut producer = client.producer("t", 4);
    let mut sent = send_until(&mut producer, 0, "k", || old.with(|state| state.logins > 0)).await;
    // By now it is known that neither is of use.
    say(&front, &[(16, None)]);
    sent = send_until(&mut producer, sent, "k", || {
        let asked =
            |state: &mut crate::fake::State| state.seen.iter().filter(|key| **key == ApiKey::Routes).count();
        front.with(asked) > 1
    })
    .await;
    assert_eq!(numbers(front.values("t")), (0..sent).collect::<Vec<_>>());
    assert!(old.values("t").is_empty());
}

#[tokio::test]
async fn a_stale_route_is_left_once_the_broker_says_another() {
    let (before, after) = (other(), other());
    let front = front(&[(16, Some(&before.address))]);
    let mut producer = connect(&front).await.producer("t", 4);
    let sent = send_until(&mut producer, 0, "k", || before.values("t").len() >= 5).await;
    say(&front, &[(16, Some(&after.address))]);
    let sent = send_until(&mut producer, sent, "k", || after.values("t").len() >= 5).await;
    let by_way = [&front, &before, &after].map(|fake| numbers(fake.values("t")));
    assert_eq!(by_way.concat(), (0..sent).collect::<Vec<_>>());
}

#[tokio::test]
async fn whoever_does_not_want_it_and_an_outbox_that_does() {
    let primary = other();
    let front = front(&[(16, Some(&primary.address))]);
    let options = Options { routes: false, ..Options::new(&front.address, "app", "app123") };
    let mut producer = Client::connect_with(options).await.unwrap().producer("t", 2);
    for number in 0..20 {
        producer.send(batch("k", number)).await.unwrap();
    }
    producer.flush().await.unwrap();
    assert!(front.with(|state| !state.seen.contains(&ApiKey::Routes)));
    assert_eq!(front.values("t").len(), 20);
    let outbox = connect(&front).await.outbox("t");
    let deadline = Instant::now() + Duration::from_secs(20);
    while primary.values("t").is_empty() {
        assert!(Instant::now() < deadline);
        outbox.send(record("k", 99)).await.unwrap().stored().await.unwrap();
    }
}
