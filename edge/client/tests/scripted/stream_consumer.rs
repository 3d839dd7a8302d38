//! A stream consumer's positions, heartbeats and retries. The process tests run it against real brokers.

use std::ops::Range;
use std::time::Duration;

use client::{
    Client, Error, Event, Options, Reason, Record, Request, Start, StreamConsumer, StreamConsumerBuilder,
};

use crate::fake::{FakeBroker, ScriptAction};

/// A consumer of a topic that holds the numbers below `count`.
async fn reader(fake: &FakeBroker, count: usize) -> StreamConsumerBuilder {
    let options =
        Options { reconnect_timeout: Duration::ZERO, ..Options::new(&fake.address, "user", "password") };
    let client = Client::connect_with(options).await.unwrap();
    let record =
        |n: usize| Record { key: None, value: n.to_string().into(), timestamp: 0, headers: Vec::new() };
    client.produce("t", &Vec::from_iter((0..count).map(record))).await.unwrap();
    client.stream_consumer("t")
}

/// A member of a topic with one record.
async fn member(fake: &FakeBroker) -> StreamConsumerBuilder {
    reader(fake, 1).await.group("g")
}

/// A broker that applies `action` to those of the matching requests whose number, from 0, is in `numbers`.
fn failing(matches: fn(&Request) -> bool, numbers: Range<u32>, action: fn() -> ScriptAction) -> FakeBroker {
    let mut seen = 0..;
    let script = move |request: &Request| match matches(request) && numbers.contains(&seen.next().unwrap()) {
        true => action(),
        false => ScriptAction::Serve,
    };
    FakeBroker::scripted(script).topic("t")
}

/// A broker that refuses the first three requests that match.
fn refusing(matches: fn(&Request) -> bool) -> FakeBroker {
    failing(matches, 0..3, || ScriptAction::Refuse(Reason::Unavailable))
}

fn is_fetch(request: &Request) -> bool {
    matches!(request, Request::FetchCompressed(_))
}

fn is_open(request: &Request) -> bool {
    matches!(request, Request::OpenStream(_))
}

fn is_ack(request: &Request) -> bool {
    matches!(request, Request::AckStream { .. })
}

/// Returns the numbers that the consumer reads until it has caught up.
async fn read(consumer: &mut StreamConsumer) -> Result<Vec<usize>, Error> {
    let number = |record: Record| str::from_utf8(&record.value).unwrap().parse::<usize>().unwrap();
    let mut numbers = Vec::new();
    loop {
        let next = tokio::time::timeout(Duration::from_secs(30), consumer.next()).await.expect("stalled");
        match next.transpose()? {
            Some(Event::Records(records)) => numbers.extend(records.iter().map(number)),
            Some(Event::CaughtUp) | None => return Ok(numbers),
            Some(_) => {}
        }
    }
}

async fn read_all(builder: StreamConsumerBuilder) -> Result<Vec<usize>, Error> {
    read(&mut builder.open().await?).await
}

#[tokio::test]
async fn a_consumer_without_a_group_starts_where_it_is_told() {
    let fake = FakeBroker::start().topic("t");
    let builder = reader(&fake, 10).await.max(3);
    let mut first = builder.clone().open().await.unwrap();
    let Some(Ok(Event::Records(records))) = first.next().await else { panic!("no records") };
    assert_eq!(read(&mut first).await.unwrap(), Vec::from_iter(3..10));
    let saved = Start::Cursor(records.cursor());
    for (start, from) in [(Start::Beginning, 0), (saved, 3), (Start::Time(7), 7), (Start::End, 10)] {
        assert_eq!(read_all(builder.clone().start(start)).await.unwrap(), Vec::from_iter(from..10));
    }
    assert!(matches!(first.commit().await, Err(Error::InvalidUsage(_))));
    assert!(matches!(builder.member("m").open().await, Err(Error::InvalidUsage(_))));
}

#[tokio::test]
async fn the_next_member_has_another_name_and_repeats_only_uncommitted_records() {
    let fake = FakeBroker::start().topic("t");
    let builder = reader(&fake, 6).await.group("g").max(2);
    let mut first = builder.clone().open().await.unwrap();
    for _ in 0..2 {
        assert!(matches!(first.next().await, Some(Ok(Event::Records(_)))));
    }
    let name = first.member().cloned();
    first.close().await.unwrap();
    let mut second = builder.open().await.unwrap();
    assert_ne!(second.member(), name.as_ref());
    assert_eq!(read(&mut second).await.unwrap(), [2, 3, 4, 5]);
}

#[tokio::test]
async fn failed_fetches_cause_no_gaps_or_duplicates() {
    for action in [
        || ScriptAction::Close,
        || ScriptAction::Refuse(Reason::NotOwner),
        || ScriptAction::Refuse(Reason::Migrating),
        || ScriptAction::Refuse(Reason::Overloaded),
    ] {
        let fake = failing(is_fetch, 2..4, action);
        assert_eq!(read_all(reader(&fake, 12).await.max(2)).await.unwrap(), Vec::from_iter(0..12));
    }
}

#[tokio::test]
async fn a_member_repeats_uncommitted_records_after_a_reconnect() {
    for action in [|| ScriptAction::Close, || ScriptAction::CloseWithError(Reason::ServerShutdown)] {
        let fake = failing(is_ack, 2..3, action);
        let mut seen = read_all(reader(&fake, 40).await.group("g").window(4).max(2)).await.unwrap();
        assert!(seen.len() > 40 && seen.windows(2).all(|two| two[1] <= two[0] + 1), "{seen:?}");
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen, Vec::from_iter(0..40));
    }
}

#[tokio::test]
async fn refused_credit_is_sent_again_on_the_same_stream() {
    let fake = refusing(is_ack);
    let builder = reader(&fake, 12).await.group("g").window(4).max(2);
    assert_eq!(read_all(builder).await.unwrap(), Vec::from_iter(0..12));
    assert_eq!(fake.with(|state| state.logins), 2);
}

#[tokio::test]
async fn a_permanent_error_ends_the_stream() {
    // Each broker would serve a retry.
    let refuse = || ScriptAction::Refuse(Reason::PermissionDenied);
    let end_stream = || ScriptAction::Raw(b"permission_denied".to_vec());
    for (fake, has_group) in [
        (failing(is_fetch, 0..1, refuse), false),
        (failing(is_open, 0..1, refuse), true),
        (failing(is_ack, 0..1, refuse), true),
        (failing(is_ack, 0..1, end_stream), true),
    ] {
        let builder = reader(&fake, 2).await.window(1);
        let mut consumer = if has_group { builder.group("g") } else { builder }.open().await.unwrap();
        assert!(matches!(read(&mut consumer).await, Err(Error::Refused(Reason::PermissionDenied))));
        assert!(consumer.next().await.is_none());
    }
}

#[tokio::test]
async fn an_outage_that_outlasts_the_reconnect_timeout_ends_the_stream() {
    let fake = failing(is_fetch, 0..u32::MAX, || ScriptAction::Close);
    let builder = reader(&fake, 1).await.reconnect_timeout(Duration::from_millis(300));
    let mut consumer = builder.open().await.unwrap();
    assert!(matches!(consumer.next().await, Some(Ok(Event::Reconnecting(_)))));
    assert!(read(&mut consumer).await.unwrap_err().is_network());
}

#[tokio::test]
async fn a_wrong_checksum_is_an_error() {
    let fake = FakeBroker::start().topic("t");
    fake.with(|state| state.corrupt_checksums = true);
    assert!(matches!(read_all(reader(&fake, 3).await).await, Err(Error::Protocol(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_busy_member_sends_heartbeats_commits_nothing_and_leaves_on_close() {
    let fake = FakeBroker::start().topic("t");
    let mut consumer = member(&fake).await.heartbeat(Duration::from_millis(5)).open().await.unwrap();
    assert!(matches!(consumer.next().await, Some(Ok(Event::Records(_)))));
    fake.with(|state| state.heartbeats.clear());
    fake.wait_until(|state| state.heartbeats.len() >= 10);
    let name = consumer.member().cloned().unwrap();
    consumer.close().await.unwrap();
    assert_eq!(fake.with(|state| (state.positions.len(), state.departed_members.clone())), (0, vec![name]));
}

#[tokio::test]
async fn a_refused_commit_is_repeated_on_the_same_stream() {
    let fake = refusing(|request| matches!(request, Request::AckStream { cursor: Some(_), .. }));
    let mut consumer = member(&fake).await.open().await.unwrap();
    consumer.next().await.unwrap().unwrap();
    consumer.commit().await.unwrap();
    assert_eq!(fake.with(|state| state.positions[&("t".into(), "g".into())]), 1);
}

#[tokio::test]
async fn only_a_following_consumer_outlasts_the_reconnect_timeout() {
    let fake = refusing(is_open);
    let builder = member(&fake).await;
    let mut consumer = builder.clone().follow(false).open().await.unwrap();
    assert!(matches!(consumer.next().await, Some(Err(Error::Refused(Reason::Unavailable)))));
    let mut consumer = builder.open().await.unwrap();
    for kind in ["reconnecting", "reconnected", "records", "caught_up"] {
        assert_eq!(consumer.next().await.unwrap().unwrap().kind(), kind);
    }
}

#[tokio::test]
async fn topics_share_the_limit_and_commit_only_what_was_returned() {
    let fake = FakeBroker::start().topic("t");
    drop(reader(&fake, 10).await);
    fake.with(|state| state.topics.insert("u".into(), state.topics[&b"t"[..]].clone()));
    let client = Client::connect(&fake.address, "user", "password").await.unwrap();
    let mut consumer = client.stream_consumer("t,u*,t*").group("g").limit(13).open().await.unwrap();
    let mut counts = std::collections::BTreeMap::new();
    while let Some(event) = consumer.next().await {
        if let Event::Records(records) = event.unwrap() {
            *counts.entry((records.topic().to_owned().into(), "g".into())).or_insert(0) += records.len();
        }
    }
    consumer.close().await.unwrap();
    assert_eq!(fake.with(|state| state.positions.clone()), counts);
    assert_eq!(counts.values().sum::<usize>(), 13);

    for (topics, cause) in [("t,", "invalid_topic_name"), ("*t", "prefix"), ("v*", "no_such_topic")] {
        let error = client.stream_consumer(topics).follow(false).open().await.unwrap_err();
        assert!(error.to_string().contains(cause), "{topics}: {error}");
    }
    let mut waiting = client.stream_consumer("v*").open().await.unwrap();
    assert!(matches!(waiting.next().await, Some(Ok(Event::WaitingForTopic))));
}
