//! Tests automatic batching in the buffered producer.

use std::sync::{Arc, Mutex, mpsc};

use crate::fake::{FakeBroker, ScriptAction};
use client::{BufferOptions, Client, Effect, Error, Options, Reason, Record};
use wire::Request;

fn record(value: impl ToString) -> Record {
    Record { key: None, value: value.to_string().into(), timestamp: 1, headers: Vec::new() }
}

/// Connects without idempotence, so that only requests that stored nothing are retried.
async fn connect(fake: &FakeBroker) -> Client {
    let options = Options { idempotent: false, ..Options::new(&fake.address, "user", "password") };
    Client::connect_with(options).await.unwrap()
}

/// Starts a broker that logs the record count of each produce request.
fn counting_broker(
    action: impl Fn(usize) -> ScriptAction + Send + 'static,
) -> (FakeBroker, Arc<Mutex<Vec<u32>>>) {
    let counts = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&counts);
    let fake = FakeBroker::scripted(move |request| {
        let Request::ProduceBatch(produce) = request else { return ScriptAction::Serve };
        let nth = {
            let mut counts = shared.lock().unwrap();
            counts.push(produce.count);
            counts.len()
        };
        action(nth)
    });
    (fake.topic("t"), counts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lone_record_is_sent_immediately_and_queued_records_are_batched() {
    let (release, gate) = mpsc::channel();
    let gate = Mutex::new(gate);
    let (fake, counts) = counting_broker(move |nth| {
        if nth == 2 {
            // Hold the second request in flight until all other records are queued.
            gate.lock().unwrap().recv().unwrap();
        }
        ScriptAction::Serve
    });
    let buffered = connect(&fake).await.buffered_producer("t");
    buffered.send(record(0)).await.unwrap().stored().await.unwrap();
    assert_eq!(*counts.lock().unwrap(), [1]);
    let mut receipts = vec![buffered.send(record(1)).await.unwrap()];
    fake.wait_until(|_| counts.lock().is_ok_and(|counts| counts.len() == 2));
    for n in 2..500 {
        receipts.push(buffered.send(record(n)).await.unwrap());
    }
    release.send(()).unwrap();
    for receipt in receipts {
        receipt.stored().await.unwrap();
    }
    assert_eq!(fake.values("t"), (0..500).map(|n| n.to_string()).collect::<Vec<_>>());
    let counts = counts.lock().unwrap();
    assert_eq!(counts.iter().sum::<u32>(), 500);
    assert!(counts.len() < 10, "{counts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_batch_is_sent_while_another_is_in_flight() {
    let (fake, counts) = counting_broker(|_| ScriptAction::Ignore);
    let options = BufferOptions { batch_bytes: 100, in_flight_max: 3, partition: None };
    // Routes that arrive after the first send make the producer wait for its response, which never comes.
    let mut settings = Options::new(&fake.address, "user", "password");
    (settings.idempotent, settings.direct_routing) = (false, false);
    let buffered = Client::connect_with(settings).await.unwrap().buffered_producer_with("t", options);
    for n in 0..50 {
        buffered.send(record(n)).await.unwrap();
    }
    fake.wait_until(|_| counts.lock().is_ok_and(|counts| counts.len() == 3));
    let counts = counts.lock().unwrap();
    assert!(counts[1] > 1 && counts[1] == counts[2], "expected full batches: {counts:?}");
}

#[tokio::test]
async fn flush_waits_for_queued_records() {
    let (fake, _) = counting_broker(|_| ScriptAction::Serve);
    let buffered = connect(&fake).await.buffered_producer("t");
    for n in 0..100 {
        buffered.send(record(n)).await.unwrap();
    }
    buffered.flush().await.unwrap();
    assert_eq!(fake.values("t").len(), 100);
    buffered.flush().await.unwrap();
}

#[tokio::test]
async fn queued_records_are_sent_after_drop() {
    let (fake, _) = counting_broker(|_| ScriptAction::Serve);
    let buffered = connect(&fake).await.buffered_producer("t");
    let sends = (0..20).map(|n| buffered.send(record(n)));
    let mut receipt = None;
    for sent in sends {
        receipt = Some(sent.await.unwrap());
    }
    drop(buffered);
    receipt.unwrap().stored().await.unwrap();
    assert_eq!(fake.values("t").len(), 20);
}

#[tokio::test]
async fn transient_errors_are_retried_in_order() {
    let (fake, _) = counting_broker(|nth| match nth {
        2 => ScriptAction::Refuse(Reason::Overloaded),
        3 => ScriptAction::Refuse(Reason::Migrating),
        _ => ScriptAction::Serve,
    });
    let options = BufferOptions { in_flight_max: 1, ..BufferOptions::default() };
    let buffered = connect(&fake).await.buffered_producer_with("t", options);
    let mut receipts = Vec::new();
    for n in 0..10 {
        receipts.push(buffered.send(record(n)).await.unwrap());
        tokio::task::yield_now().await;
    }
    for receipt in receipts {
        receipt.stored().await.unwrap();
    }
    assert_eq!(fake.values("t"), (0..10).map(|n| n.to_string()).collect::<Vec<_>>());
}

#[tokio::test]
async fn permanent_failure_fails_all_later_records() {
    let (fake, _) =
        counting_broker(
            |nth| if nth == 2 { ScriptAction::Refuse(Reason::NoQuorum) } else { ScriptAction::Serve },
        );
    let buffered = connect(&fake).await.buffered_producer("t");
    buffered.send(record(0)).await.unwrap().stored().await.unwrap();
    let failed = buffered.send(record(1)).await.unwrap().stored().await.unwrap_err();
    assert!(matches!(failed, Error::Refused(Reason::NoQuorum)) && failed.effect() == Effect::Unknown);
    let later = buffered.send(record(2)).await.unwrap().stored().await;
    let later = later.unwrap_err();
    assert_eq!((later.reason(), later.effect()), (Some(Reason::NoQuorum), client::Effect::None));
    assert!(buffered.flush().await.is_err());
    assert_eq!(fake.values("t"), ["0"]);
}

#[tokio::test]
async fn oversized_record_does_not_affect_others() {
    let (fake, _) = counting_broker(|_| ScriptAction::Serve);
    let buffered = connect(&fake).await.buffered_producer("t");
    // The fake broker's frame limit is 1 MiB.
    let refused = buffered.send(record("x".repeat(1 << 20))).await;
    assert!(matches!(refused, Err(Error::TooLarge { .. })));
    buffered.send(record("x".repeat((1 << 20) - 100))).await.unwrap().stored().await.unwrap();
    assert_eq!(fake.values("t").len(), 1);
}

#[tokio::test]
async fn a_reconnect_is_reported_to_the_hook() {
    let mut is_first = true;
    let fake = FakeBroker::scripted(move |request| match request {
        client::Request::ProduceIdempotent(_) if std::mem::take(&mut is_first) => ScriptAction::ServeAndClose,
        _ => ScriptAction::Serve,
    });
    let fake = fake.topic("t");
    let client = Client::connect(&fake.address, "user", "password").await.unwrap();
    let (sender, events) = std::sync::mpsc::channel();
    let producer = client.buffered_producer_observed("t", BufferOptions::default(), move |event| {
        sender.send(event.to_string()).unwrap()
    });
    producer.send(record(0)).await.unwrap().stored().await.unwrap();
    assert_eq!(
        Vec::from_iter(events.try_iter()),
        ["reconnecting (the server closed the connection)", "recovered"]
    );
}
