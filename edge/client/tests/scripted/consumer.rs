//! Tests the polling consumer.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::fake::{FakeBroker, ScriptAction};
use bytes::Bytes;
use client::{Client, Consumer, Error, Options, Page, Reason, Record};
use wire::{ApiKey, Request, features};

const NO_WAIT: Duration = Duration::ZERO;

fn record(value: impl ToString) -> Record {
    Record { key: None, value: value.to_string().into(), timestamp: 1, headers: Vec::new() }
}

async fn connect(fake: &FakeBroker) -> Client {
    Client::connect(&fake.address, "user", "password").await.unwrap()
}

async fn populate(fake: &FakeBroker, count: usize) -> Client {
    let client = connect(fake).await;
    let records: Vec<Record> = (0..count).map(record).collect();
    client.produce("t", &records).await.unwrap();
    client
}

fn values(page: &Page) -> Vec<Bytes> {
    page.decode_records().unwrap().into_iter().map(|record| record.value).collect()
}

/// Polls until a page is empty.
async fn drain(consumer: &mut Consumer) -> Vec<Bytes> {
    let mut all = Vec::new();
    loop {
        let page = consumer.poll().await.unwrap();
        if page.count == 0 {
            return all;
        }
        all.extend(values(&page));
    }
}

fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

#[tokio::test]
async fn consumer_without_group_follows_its_cursor() {
    let fake = FakeBroker::start().topic("t");
    let client = populate(&fake, 10).await;
    let mut consumer = client.consumer("t").max(3).wait(NO_WAIT).open().await.unwrap();
    assert_eq!(values(&consumer.poll().await.unwrap()), numbers(0..3));
    let cursor = consumer.position().unwrap().clone();
    assert_eq!(drain(&mut consumer).await, numbers(3..10));
    let mut resumed = client.consumer("t").cursor(cursor).wait(NO_WAIT).open().await.unwrap();
    assert_eq!(drain(&mut resumed).await, numbers(3..10));
    assert!(matches!(resumed.commit_cursor("c1".into()).await, Err(Error::InvalidUsage(_))));
}

#[tokio::test]
async fn group_resumes_from_committed_position() {
    let fake = FakeBroker::start().topic("t");
    let client = populate(&fake, 6).await;
    let open = || client.consumer("t").group("g").all_ranges().max(2).wait(NO_WAIT).open();
    let mut consumer = open().await.unwrap();
    assert_eq!(values(&consumer.poll().await.unwrap()), numbers(0..2));
    consumer.commit().await.unwrap();
    assert_eq!(values(&consumer.poll().await.unwrap()), numbers(2..4), "the next page without a commit");
    let mut successor = open().await.unwrap();
    assert_eq!(drain(&mut successor).await, numbers(2..6), "uncommitted records are redelivered");
    successor.commit().await.unwrap();
    successor.commit().await.unwrap();
    let commits = fake.with(|state| state.seen.iter().filter(|key| **key == ApiKey::Commit).count());
    assert_eq!(commits, 2, "a redundant commit sends no request");
}

#[tokio::test]
async fn member_reads_from_committed_position_and_leaves() {
    let fake = FakeBroker::start().topic("t");
    let client = populate(&fake, 4).await;
    let builder = || client.consumer("t").group("g").member("m1").max(2).wait(NO_WAIT);
    let mut consumer = builder().open().await.unwrap();
    assert_eq!(values(&consumer.poll().await.unwrap()), numbers(0..2));
    assert_eq!(values(&consumer.poll().await.unwrap()), numbers(0..2));
    consumer.commit().await.unwrap();
    assert_eq!(values(&consumer.poll().await.unwrap()), numbers(2..4));
    assert!(matches!(consumer.seek("c0"), Err(Error::InvalidUsage(_))));
    assert!(matches!(consumer.seek_end().await, Err(Error::InvalidUsage(_))));
    consumer.leave().await.unwrap();
    assert_eq!(fake.with(|state| state.departed_members.clone()), ["m1"]);
    assert!(matches!(builder().cursor("c0").open().await, Err(Error::InvalidUsage(_))));
    assert!(matches!(client.consumer("t").member("m1").open().await, Err(Error::InvalidUsage(_))));
}

#[tokio::test]
async fn naming_a_group_joins_it_under_a_unique_name() {
    let fake = FakeBroker::start().topic("t");
    let builder = connect(&fake).await.consumer("t").group("g");
    for _ in 0..2 {
        builder.clone().open().await.unwrap().leave().await.unwrap();
    }
    let names = fake.with(|state| state.departed_members.clone());
    assert_ne!(names[0], names[1]);
}

#[tokio::test]
async fn seek_moves_forward_and_backward() {
    let fake = FakeBroker::start().topic("t");
    let client = populate(&fake, 5).await;
    let mut consumer = client.consumer("t").group("g").all_ranges().wait(NO_WAIT).open().await.unwrap();
    consumer.seek_end().await.unwrap();
    assert_eq!(drain(&mut consumer).await, numbers(0..0));
    consumer.seek_time(3).await.unwrap();
    assert_eq!(drain(&mut consumer).await, numbers(3..5));
    consumer.seek_beginning().await.unwrap();
    assert_eq!(drain(&mut consumer).await, numbers(0..5));
    consumer.seek("c4").unwrap();
    consumer.commit().await.unwrap();
    let mut successor = client.consumer("t").group("g").all_ranges().wait(NO_WAIT).open().await.unwrap();
    assert_eq!(drain(&mut successor).await, numbers(4..5), "the position after a seek can be committed");
}

#[tokio::test]
async fn transient_errors_are_retried_and_reported_to_the_hook() {
    let mut refusals = vec![Reason::NotOwner, Reason::Migrating, Reason::Overloaded, Reason::NotOwner];
    let fake = FakeBroker::scripted(move |request| match request {
        Request::Fetch(_) => refusals.pop().map_or(ScriptAction::Serve, ScriptAction::Refuse),
        _ => ScriptAction::Serve,
    })
    .topic("t");
    let client = populate(&fake, 1).await;
    let mut consumer = client.consumer("t").group("g").member("m").wait(NO_WAIT).open().await.unwrap();
    let errors = Arc::new(Mutex::new(Vec::new()));
    let hook = Arc::clone(&errors);
    consumer.on_retry(move |error| hook.lock().unwrap().push(error.to_string()));
    assert_eq!(values(&consumer.poll().await.unwrap()), numbers(0..1));
    assert_eq!(*errors.lock().unwrap(), ["not_owner", "overloaded", "migrating", "not_owner"]);
}

#[tokio::test]
async fn permanent_errors_are_returned_immediately() {
    let fake = FakeBroker::scripted(|request| match request {
        Request::Fetch(_) => ScriptAction::Refuse(Reason::PermissionDenied),
        Request::Commit(_) => ScriptAction::Refuse(Reason::TooManyGroups),
        _ => ScriptAction::Serve,
    });
    let mut consumer = connect(&fake).await.consumer("t").group("g").wait(NO_WAIT).open().await.unwrap();
    assert!(matches!(consumer.poll().await, Err(Error::Refused(Reason::PermissionDenied))));
    let refused = consumer.commit_cursor("c0".into()).await;
    assert!(matches!(refused, Err(Error::Refused(Reason::TooManyGroups))));
}

#[tokio::test]
async fn reconnect_causes_no_gaps_or_duplicates() {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    let fake = FakeBroker::scripted(move |request| match request {
        Request::Fetch(_) | Request::Commit(_) => {
            if counter.fetch_add(1, Ordering::Relaxed) % 3 == 1 {
                ScriptAction::Close
            } else {
                ScriptAction::Serve
            }
        }
        _ => ScriptAction::Serve,
    })
    .topic("t");
    let client = populate(&fake, 12).await;
    let mut consumer = client.consumer("t").group("g").max(2).wait(NO_WAIT).open().await.unwrap();
    let mut all = Vec::new();
    while all.len() < 12 {
        all.extend(values(&consumer.poll().await.unwrap()));
        consumer.commit().await.unwrap();
    }
    assert_eq!(all, numbers(0..12));
    assert!(fake.with(|state| state.logins) > 3, "connections were lost");
}

#[tokio::test]
async fn poll_fails_after_the_reconnect_timeout() {
    let fake = FakeBroker::scripted(|request| match request {
        Request::Fetch(_) => ScriptAction::Close,
        _ => ScriptAction::Serve,
    })
    .topic("t");
    for reconnect_timeout in [Duration::ZERO, Duration::from_millis(300)] {
        let mut options = Options::new(&fake.address, "user", "password");
        options.reconnect_timeout = reconnect_timeout;
        let client = Client::connect_with(options).await.unwrap();
        let mut consumer = client.consumer("t").wait(NO_WAIT).open().await.unwrap();
        let retries = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&retries);
        consumer.on_retry(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        let error = consumer.poll().await.unwrap_err();
        assert!(error.is_network(), "{error}");
        assert_eq!(retries.load(Ordering::Relaxed) > 0, !reconnect_timeout.is_zero());
    }
}

#[tokio::test]
async fn checksums_are_verified_when_supported() {
    let fake = FakeBroker::start().topic("t").features(features::BATCHES);
    let client = populate(&fake, 3).await;
    assert_eq!(client.server_info().unwrap().server, "fake/1");
    let mut consumer = client.consumer("t").wait(NO_WAIT).open().await.unwrap();
    assert_eq!(drain(&mut consumer).await, numbers(0..3));
    let seen = fake.with(|state| std::mem::take(&mut state.seen));
    assert_eq!(seen, [ApiKey::ProduceBatch, ApiKey::FetchBatches, ApiKey::FetchBatches]);
    let fetch = client::Fetch { topic: Some("t".into()), ..client::Fetch::default() };
    assert!(client.fetch_batches(fetch).await.unwrap().batches.iter().all(|batch| batch.append_time == 7));

    fake.with(|state| state.corrupt_checksums = true);
    consumer.seek_beginning().await.unwrap();
    assert!(matches!(consumer.poll().await, Err(Error::Protocol(_))));

    let mut options = Options::new(&fake.address, "user", "password");
    options.checksums = false;
    let client = Client::connect_with(options).await.unwrap();
    client.produce("t", &[record("plain")]).await.unwrap();
    let mut consumer = client.consumer("t").wait(NO_WAIT).open().await.unwrap();
    assert_eq!(drain(&mut consumer).await.len(), 4);
}
