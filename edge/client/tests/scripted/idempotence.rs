//! Tests that the idempotent producer retries without creating duplicates.

use std::time::Duration;

use crate::fake::{FakeBroker, ScriptAction};
use client::{Batch, Client, Effect, Error, Event, Options, Producer, Reason, Record, Request};
use wire::ApiKey;

fn record(value: &str) -> Record {
    Record { key: None, value: value.to_owned().into(), timestamp: 1, headers: Vec::new() }
}

fn batch(values: &[&str]) -> Batch {
    values.iter().map(|value| record(value)).collect::<Vec<_>>().iter().collect()
}

async fn connect(fake: &FakeBroker) -> Client {
    Client::connect_with(Options::new(&fake.address, "app", "app123")).await.unwrap()
}

/// Starts a broker that applies `action` to the n-th idempotent produce and serves all other requests.
fn on_nth(n: usize, action: impl Fn() -> ScriptAction + Send + 'static) -> FakeBroker {
    let mut seen = 0;
    let script = move |request: &Request| {
        let Request::ProduceIdempotent(_) = request else { return ScriptAction::Serve };
        seen += 1;
        if seen == n { action() } else { ScriptAction::Serve }
    };
    FakeBroker::scripted(script).topic("t")
}

#[tokio::test]
async fn retry_after_connection_loss_is_stored_once() {
    for action in [|| ScriptAction::ServeAndClose, || ScriptAction::Close] {
        let fake = on_nth(2, action);
        let mut producer = connect(&fake).await.producer("t", 1);
        for value in ["a", "b", "c"] {
            producer.send(batch(&[value])).await.unwrap();
        }
        producer.flush().await.unwrap();
        assert_eq!(fake.values("t"), ["a", "b", "c"]);
        assert_eq!(producer.progress().stored_prefix, 3);
        let first_sequences: Vec<u32> =
            fake.with(|state| state.sequences.iter().map(|sequence| sequence.first).collect());
        assert_eq!(first_sequences, [0, 1, 1, 2], "the retry reuses the sequence number");
        let (mut first, retry) = fake.with(|state| (state.sequences[1], state.sequences[2]));
        assert!(!first.is_retry);
        first.is_retry = true;
        assert_eq!(first, retry, "the retry reuses the timestamp");
        assert_eq!(fake.with(|state| state.producers), 1);
    }
}

#[tokio::test]
async fn in_flight_batches_are_retried_in_order() {
    let fake = on_nth(3, || ScriptAction::ServeAndClose);
    let mut producer = connect(&fake).await.producer("t", 8);
    let values: Vec<String> = (0..20).map(|n| format!("v{n:02}")).collect();
    for value in &values {
        producer.send(batch(&[value])).await.unwrap();
    }
    producer.flush().await.unwrap();
    assert_eq!(fake.values("t"), values);
    assert_eq!((producer.progress().stored, producer.progress().stored_prefix), (20, 20));
    assert!(
        fake.with(|state| state.sequences.iter().any(|sequence| sequence.after.is_some())),
        "not pipelined"
    );
}

#[tokio::test]
async fn unknown_outcome_is_retried() {
    for reason in [Reason::Timeout, Reason::NoQuorum, Reason::Storage, Reason::Unavailable, Reason::Sealed] {
        let fake = on_nth(1, move || ScriptAction::Refuse(reason));
        let mut producer = connect(&fake).await.producer("t", 1);
        producer.send(batch(&["a", "b"])).await.unwrap();
        producer.flush().await.unwrap();
        assert_eq!(fake.values("t"), ["a", "b"], "{reason}");
    }
}

#[tokio::test]
async fn producer_fails_over_to_a_fallback_address() {
    let failing = FakeBroker::scripted(|request| match request {
        Request::ProduceIdempotent(_) => ScriptAction::Close,
        _ => ScriptAction::Serve,
    });
    let failing = failing.topic("t");
    let other = FakeBroker::start().topic("t");
    let options = Options {
        fallback_addresses: vec![other.address.clone()],
        ..Options::new(&failing.address, "app", "app123")
    };
    let client = Client::connect_with(options).await.unwrap();
    let mut producer = client.producer("t", 1);
    producer.send(batch(&["a"])).await.unwrap();
    producer.flush().await.unwrap();
    assert_eq!(other.values("t"), ["a"]);
    let mut sent = failing.with(|state| state.sequences[0]);
    sent.is_retry = true;
    assert_eq!(other.with(|state| state.sequences[0]), sent);
}

#[tokio::test]
async fn producer_and_consumer_leave_a_broker_that_is_cut_off() {
    let cut_off = FakeBroker::scripted(|request| match request {
        Request::NewProducer { .. } => ScriptAction::Serve,
        _ => ScriptAction::Refuse(Reason::Unavailable),
    });
    let [cut_off, other] = [cut_off, FakeBroker::start()].map(|fake| fake.topic("t"));
    let options = Options {
        fallback_addresses: vec![other.address.clone()],
        ..Options::new(&cut_off.address, "app", "app123")
    };
    let client = Client::connect_with(options).await.unwrap();
    let mut consumer = client.stream_consumer("t").open().await.unwrap();
    let mut producer = client.producer("t", 1);
    producer.send(batch(&["a"])).await.unwrap();
    let read = async { while !matches!(consumer.next().await.unwrap().unwrap(), Event::Records(_)) {} };
    tokio::join!(producer.flush(), read).0.unwrap();
    assert_eq!(other.values("t"), ["a"]);
}

#[tokio::test]
async fn forgotten_producer_resends_unstored_batch_with_a_new_id() {
    let fake = on_nth(1, || ScriptAction::Refuse(Reason::ProducerForgotten));
    let mut producer = connect(&fake).await.producer("t", 1);
    producer.send(batch(&["a"])).await.unwrap();
    producer.flush().await.unwrap();
    assert_eq!(fake.values("t"), ["a"]);
    assert_eq!(fake.with(|state| state.producers), 2);
}

#[tokio::test]
async fn forgotten_producer_does_not_resend_a_possibly_stored_batch() {
    let mut attempts = 0;
    let fake = FakeBroker::scripted(move |request| {
        let Request::ProduceIdempotent(_) = request else { return ScriptAction::Serve };
        attempts += 1;
        match attempts {
            1 => ScriptAction::ServeAndClose,
            _ => ScriptAction::Refuse(Reason::ProducerForgotten),
        }
    });
    let fake = fake.topic("t");
    let mut producer = connect(&fake).await.producer("t", 1);
    producer.send(batch(&["a"])).await.unwrap();
    let error = producer.flush().await.unwrap_err();
    assert_eq!((error.reason(), error.effect()), (Some(Reason::ProducerForgotten), Effect::Unknown));
    assert!(matches!(error, Error::UnknownOutcome(_)), "{error:?}");
    assert_eq!((producer.progress().unknown, producer.progress().refused), (1, 0));
    assert_eq!(fake.with(|state| state.sequences.len()), 2);
    assert_eq!(fake.values("t"), ["a"]);
}

#[tokio::test]
async fn retries_stop_at_the_delivery_timeout() {
    let fake = FakeBroker::scripted(|request| match request {
        Request::ProduceIdempotent(_) => ScriptAction::Refuse(Reason::NoQuorum),
        _ => ScriptAction::Serve,
    });
    let fake = fake.topic("t");
    let options = Options {
        delivery_timeout: Duration::from_millis(1),
        ..Options::new(&fake.address, "app", "app123")
    };
    let mut producer = Client::connect_with(options).await.unwrap().producer("t", 1);
    producer.send(batch(&["a"])).await.unwrap();
    let error = producer.flush().await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::NoQuorum));
    assert_eq!(producer.progress().unknown, 1);
}

#[tokio::test]
async fn batch_without_room_for_its_sequence_is_refused() {
    let fake = FakeBroker::start().topic("t");
    // The fake broker's frame limit is 1 MiB.
    let largest = (1 << 20) - Producer::REQUEST_OVERHEAD_BYTES - "t".len() - record("").encoded_len();
    let mut producer = connect(&fake).await.producer("t", 1);
    for len in [largest, largest + 1] {
        producer.send(batch(&[&"x".repeat(len)])).await.unwrap();
    }
    assert!(matches!(producer.flush().await, Err(Error::TooLarge { .. })));
    assert_eq!((fake.values("t").len(), producer.progress().refused), (1, 1));
}

#[tokio::test]
async fn no_sequence_numbers_when_disabled() {
    let fake = FakeBroker::start().topic("t");
    let options = Options { idempotent: false, ..Options::new(&fake.address, "app", "app123") };
    let mut producer = Client::connect_with(options).await.unwrap().producer("t", 2);
    producer.send(batch(&["a"])).await.unwrap();
    producer.flush().await.unwrap();
    assert!(fake.with(|state| state.sequences.is_empty() && state.producers == 0));
    let buffered = connect(&fake).await.buffered_producer("t");
    buffered.send(record("b")).await.unwrap().stored().await.unwrap();
    assert!(
        fake.with(|state| state.seen.contains(&ApiKey::ProduceRouted)),
        "the buffered producer is idempotent too"
    );
}
