//! A running client while brokers come, go and refuse it.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use client::{Client, Error, Event, Options, Reason, Record, Start, StreamConsumer};
use wire::Request;

use crate::fake::{FakeBroker, ScriptAction};

fn record() -> Record {
    Record { key: None, value: "v".into(), timestamp: 0, headers: Vec::new() }
}

/// Reads up to the event whose message contains `text`.
async fn until(consumer: &mut StreamConsumer, text: &str) -> Result<Event, Error> {
    loop {
        let event =
            tokio::time::timeout(Duration::from_secs(30), consumer.next()).await.expect(text).unwrap()?;
        if event.to_string().contains(text) {
            return Ok(event);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clients_move_to_a_broker_that_joined_after_they_connected() {
    let [old, new] = [(); 2].map(|()| FakeBroker::start().topic("t"));
    let options =
        Options { discovery_interval: Duration::from_millis(1), ..Options::new(&old.address, "u", "p") };
    let client = Client::connect_with(options).await.unwrap();
    let builder = client.stream_consumer("t").heartbeat(Duration::from_millis(5));
    let mut member = builder.clone().group("g").open().await.unwrap();
    until(&mut member, "caught up").await.unwrap();
    old.with(|state| (state.brokers, state.hellos) = (vec![new.address.clone().into()], 0));
    old.wait_until(|state| state.hellos >= 3);
    client.topics("").await.unwrap();
    old.with(|state| state.is_down = true);

    let mut later = builder.group("later").open().await.unwrap();
    client.buffered_producer("t").send(record()).await.unwrap().stored().await.unwrap();
    until(&mut member, "records received").await.unwrap();
    until(&mut later, "records received").await.unwrap();
}

#[tokio::test]
async fn a_dead_bootstrap_broker_does_not_hide_why_the_others_refuse() {
    let [bootstrap, other] = [(); 2].map(|()| FakeBroker::start().topic("t"));
    let (retries, retried) = mpsc::channel();
    let options = Options {
        fallback_addresses: vec![other.address.clone()],
        on_retry: Arc::new(move |error| drop(retries.send(error.clone()))),
        ..Options::new(&bootstrap.address, "u", "p")
    };
    let builder = Client::connect_with(options).await.unwrap().stream_consumer("t");
    bootstrap.with(|state| state.is_down = true);
    drop(builder.clone().start(Start::End).open().await.unwrap());
    assert!(retried.try_recv().unwrap().is_network());

    let mut consumer = builder.open().await.unwrap();
    for reason in [Reason::OidcMisconfigured, Reason::GlobalLimitExceeded, Reason::AccountLocked] {
        other.with(|state| state.login_refusal = Some(reason));
        until(&mut consumer, reason.as_str()).await.unwrap();
    }
    other.with(|state| state.login_refusal = Some(Reason::InvalidCredentials));
    assert_eq!(
        until(&mut consumer, "caught up").await.unwrap_err().reason(),
        Some(Reason::InvalidCredentials)
    );
}

#[tokio::test]
async fn only_read_only_calls_are_repeated_on_another_broker() {
    let dying = FakeBroker::scripted(|request| match request {
        Request::FetchRecord { .. } | Request::ListTopics { .. } | Request::DeleteTopic { .. } => {
            ScriptAction::Close
        }
        _ => ScriptAction::Serve,
    });
    let mut refusals = [Reason::Unavailable, Reason::RecordExpired].into_iter();
    let other = FakeBroker::scripted(move |request| match request {
        Request::FetchRecord { .. } => ScriptAction::Refuse(refusals.next().unwrap()),
        _ => ScriptAction::Serve,
    })
    .topic("t");
    let options =
        Options { fallback_addresses: vec![other.address.clone()], ..Options::new(&dying.address, "u", "p") };
    let connect = async || Client::connect_with(options.clone()).await.unwrap();
    assert_eq!(
        connect().await.fetch_record("t", "id").await.unwrap_err().reason(),
        Some(Reason::RecordExpired)
    );
    assert!(connect().await.delete_topic("t").await.unwrap_err().is_network());
    assert_eq!(connect().await.topics("").await.unwrap().len(), 1);
}

#[tokio::test]
async fn the_question_about_withheld_records_is_repeated_on_another_broker() {
    let dying = FakeBroker::scripted(|request| match request {
        Request::DescribeWithheld { .. } => ScriptAction::Close,
        _ => ScriptAction::Serve,
    });
    let other = FakeBroker::scripted(|request| match request {
        Request::DescribeWithheld { .. } => ScriptAction::Refuse(Reason::NoSuchTopic),
        _ => ScriptAction::Serve,
    });
    let options =
        Options { fallback_addresses: vec![other.address.clone()], ..Options::new(&dying.address, "u", "p") };
    let client = Client::connect_with(options).await.unwrap();
    assert_eq!(client.withheld("t").await.unwrap_err().reason(), Some(Reason::NoSuchTopic));
}

#[tokio::test]
async fn a_lasting_outage_delays_only_the_first_read_only_call() {
    let fake = FakeBroker::scripted(|request| match request {
        Request::ListTopics { .. } => ScriptAction::Refuse(Reason::NoQuorum),
        _ => ScriptAction::Serve,
    });
    let (retries, retried) = mpsc::channel();
    let options = Options {
        fallback_addresses: vec![fake.address.clone()],
        reconnect_timeout: Duration::from_millis(1),
        on_retry: Arc::new(move |error| drop(retries.send(error.clone()))),
        ..Options::new(&fake.address, "u", "p")
    };
    let client = Client::connect_with(options).await.unwrap();
    for expected in [1, 0] {
        assert_eq!(client.topics("").await.unwrap_err().reason(), Some(Reason::NoQuorum));
        assert_eq!(retried.try_iter().count(), expected);
    }
}
