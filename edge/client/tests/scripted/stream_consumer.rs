//! A stream consumer's heartbeats and retries. The CLI's process tests run it against real brokers.

use std::time::Duration;

use client::{Client, Error, Event, Options, Reason, Record, Request, StreamConsumerBuilder};

use crate::fake::{FakeBroker, ScriptAction};

/// A member of a topic with one record.
async fn member(fake: &FakeBroker) -> StreamConsumerBuilder {
    let options =
        Options { reconnect_timeout: Duration::ZERO, ..Options::new(&fake.address, "user", "password") };
    let client = Client::connect_with(options).await.unwrap();
    let record = Record { key: None, value: "v".into(), timestamp: 0, headers: Vec::new() };
    client.produce("t", &[record]).await.unwrap();
    client.stream_consumer("t").group("g")
}

/// A broker that refuses the first three requests that match.
fn refusing(matches: fn(&Request) -> bool) -> FakeBroker {
    let mut refusals = 0..3;
    let script = move |request: &Request| match matches(request) && refusals.next().is_some() {
        true => ScriptAction::Refuse(Reason::Unavailable),
        false => ScriptAction::Serve,
    };
    FakeBroker::scripted(script).topic("t")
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
    let fake = refusing(|request| matches!(request, Request::OpenStream(_)));
    let builder = member(&fake).await;
    let mut consumer = builder.clone().follow(false).open().await.unwrap();
    assert!(matches!(consumer.next().await, Some(Err(Error::Refused(Reason::Unavailable)))));
    let mut consumer = builder.open().await.unwrap();
    for kind in ["reconnecting", "reconnected", "records", "caught_up"] {
        assert_eq!(consumer.next().await.unwrap().unwrap().kind(), kind);
    }
}
