//! Tests push subscriptions.

use std::time::Duration;

use crate::fake::{FakeBroker, ScriptAction};
use bytes::Bytes;
use client::{Client, Error, Options, Reason, Record, Subscription};
use wire::Request;

fn record(value: impl ToString) -> Record {
    Record { key: None, value: value.to_string().into(), timestamp: 1, headers: Vec::new() }
}

async fn connect(fake: &FakeBroker) -> Client {
    Client::connect(&fake.address, "user", "password").await.unwrap()
}

async fn populate(fake: &FakeBroker, range: std::ops::Range<usize>) -> Client {
    let client = connect(fake).await;
    let records: Vec<Record> = range.map(record).collect();
    client.produce("t", &records).await.unwrap();
    client
}

async fn next(subscription: &mut Subscription) -> Vec<Bytes> {
    let page = tokio::time::timeout(Duration::from_secs(10), subscription.next()).await;
    let page = page.expect("records arrive before the timeout").unwrap();
    assert!(page.count > 0);
    page.decode_records().unwrap().into_iter().map(|record| record.value).collect()
}

async fn take(subscription: &mut Subscription, count: usize) -> Vec<Bytes> {
    let mut all = Vec::new();
    while all.len() < count {
        all.extend(next(subscription).await);
    }
    all
}

fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

fn committed(fake: &FakeBroker) -> usize {
    fake.with(|state| state.positions.get(&("t".into(), "g".into())).copied().unwrap_or(0))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_arrive_in_order_and_are_committed_on_ack() {
    let fake = FakeBroker::start().topic("t");
    let client = populate(&fake, 0..25).await;
    let mut subscription = client.subscription("t", b"g").window(10).max(4).open();
    assert_eq!(next(&mut subscription).await, numbers(0..4));
    assert_eq!(committed(&fake), 0, "nothing is committed before it is acknowledged");
    assert_eq!(take(&mut subscription, 21).await, numbers(4..25));
    subscription.close().await;
    assert!(committed(&fake) < 25, "the last page was not acknowledged");

    let mut subscription = client.subscription("t", b"g").open();
    let rest = next(&mut subscription).await;
    assert_eq!(rest.last().unwrap(), "24");
    subscription.ack().await.unwrap();
    client.produce("t", &[record(25)]).await.unwrap();
    assert_eq!(next(&mut subscription).await, numbers(25..26), "new records are pushed");
    subscription.ack().await.unwrap();
    subscription.close().await;
    fake.wait_until(|state| state.positions[&("t".into(), "g".into())] == 26);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_sends_heartbeats() {
    let fake = FakeBroker::start().topic("t");
    let client = connect(&fake).await;
    let heartbeat = Duration::from_millis(5);
    let non_member = client.subscription("t", b"g").all_ranges().heartbeat(heartbeat).open();
    let member = client.subscription("t", b"g").member("m1").heartbeat(heartbeat).open();
    fake.wait_until(|state| state.heartbeats.len() >= 10);
    // On a dedicated connection, only members send heartbeats.
    assert!(fake.with(|state| state.heartbeats.iter().all(|name| name.as_deref() == Some(b"m1"))));
    non_member.close().await;
    member.close().await;
}

#[tokio::test]
async fn unacknowledged_records_are_redelivered_after_reconnect() {
    let mut acks = 0;
    let fake = FakeBroker::scripted(move |request| match request {
        Request::StreamAck(_) => {
            acks += 1;
            if acks % 3 == 0 { ScriptAction::Close } else { ScriptAction::Serve }
        }
        _ => ScriptAction::Serve,
    })
    .topic("t");
    let client = populate(&fake, 0..40).await;
    let mut subscription = client.subscription("t", b"g").window(4).max(2).open();
    let mut seen: Vec<usize> = Vec::new();
    while seen.last() != Some(&39) {
        for value in next(&mut subscription).await {
            seen.push(String::from_utf8(value.to_vec()).unwrap().parse().unwrap());
        }
    }
    let mut distinct = seen.clone();
    distinct.dedup();
    distinct.sort_unstable();
    distinct.dedup();
    assert_eq!(distinct, (0..40).collect::<Vec<_>>(), "nothing is skipped");
    assert!(seen.len() > 40, "unacknowledged records are redelivered: {seen:?}");
    assert!(seen.windows(2).all(|two| two[1] <= two[0] + 1), "delivery never skips ahead: {seen:?}");
    assert!(fake.with(|state| state.logins) > 3);
}

#[tokio::test]
async fn refused_subscription_returns_the_reason() {
    for reason in [Reason::PermissionDenied, Reason::InvalidGroup] {
        let fake = FakeBroker::scripted(move |request| match request {
            Request::Subscribe(_) => ScriptAction::Refuse(reason),
            _ => ScriptAction::Serve,
        });
        let mut subscription = connect(&fake).await.subscription("t", b"g").open();
        assert!(matches!(subscription.next().await, Err(Error::Refused(actual)) if actual == reason));
        assert!(matches!(subscription.next().await, Err(Error::Closed)));
        assert_eq!(fake.with(|state| state.seen.len()), 1, "the request is not retried");
    }
}

#[tokio::test]
async fn not_owner_is_retried_only_for_members() {
    let refuse_once = || {
        let mut refusals = 1;
        FakeBroker::scripted(move |request| match request {
            Request::Subscribe(_) if refusals > 0 => {
                refusals -= 1;
                ScriptAction::Refuse(Reason::NotOwner)
            }
            _ => ScriptAction::Serve,
        })
        .topic("t")
    };
    let fake = refuse_once();
    let client = populate(&fake, 0..1).await;
    let (errors_tx, errors_rx) = std::sync::mpsc::channel();
    let builder = client.subscription("t", b"g");
    let mut subscription = builder.open_with(move |error| errors_tx.send(error.to_string()).unwrap());
    assert_eq!(next(&mut subscription).await, numbers(0..1));
    assert_eq!(errors_rx.try_iter().collect::<Vec<_>>(), ["not_owner"]);
    let fake = refuse_once();
    let mut subscription = connect(&fake).await.subscription("t", b"g").all_ranges().open();
    assert!(matches!(subscription.next().await, Err(Error::Refused(Reason::NotOwner))));
}

#[tokio::test]
async fn credit_is_resent_after_a_transient_error() {
    let mut refusals = 2;
    let fake = FakeBroker::scripted(move |request| match request {
        Request::StreamAck(ack) if ack.count > 0 && refusals > 0 => {
            refusals -= 1;
            ScriptAction::Refuse(Reason::NotOwner)
        }
        _ => ScriptAction::Serve,
    })
    .topic("t");
    let client = populate(&fake, 0..12).await;
    // A window of two pages: without the refused credit the stream would stop.
    let mut subscription = client.subscription("t", b"g").member("m").window(4).max(2).open();
    assert_eq!(take(&mut subscription, 12).await, numbers(0..12));
    assert_eq!(fake.with(|state| state.logins), 2, "on the same connection");
}

#[tokio::test]
async fn permanent_ack_error_ends_the_subscription() {
    let fake = FakeBroker::scripted(|request| match request {
        Request::StreamAck(_) => ScriptAction::Refuse(Reason::InvalidCursor),
        _ => ScriptAction::Serve,
    })
    .topic("t");
    let client = populate(&fake, 0..2).await;
    let mut subscription = client.subscription("t", b"g").window(2).open();
    next(&mut subscription).await;
    assert!(matches!(subscription.next().await, Err(Error::Refused(Reason::InvalidCursor))));
}

#[tokio::test]
async fn terminated_stream_returns_the_reason() {
    let fake = FakeBroker::scripted(|request| match request {
        Request::StreamAck(_) => ScriptAction::Raw(b"permission_denied".to_vec()),
        _ => ScriptAction::Serve,
    })
    .topic("t");
    let client = populate(&fake, 0..2).await;
    let mut subscription = client.subscription("t", b"g").open();
    next(&mut subscription).await;
    assert!(matches!(subscription.next().await, Err(Error::Refused(Reason::PermissionDenied))));
}

#[tokio::test]
async fn broker_shutdown_is_retried_unless_reconnect_is_disabled() {
    let script = || {
        let mut first_ack = true;
        FakeBroker::scripted(move |request| match request {
            Request::StreamAck(_) if std::mem::take(&mut first_ack) => {
                ScriptAction::CloseWithError(Reason::ServerShutdown)
            }
            _ => ScriptAction::Serve,
        })
        .topic("t")
    };
    let fake = script();
    let client = populate(&fake, 0..2).await;
    let mut subscription = client.subscription("t", b"g").window(1).open();
    assert_eq!(next(&mut subscription).await, numbers(0..1));
    assert_eq!(next(&mut subscription).await, numbers(0..1), "the acknowledgement was lost");
    assert_eq!(next(&mut subscription).await, numbers(1..2));

    let fake = script();
    populate(&fake, 0..2).await;
    let mut options = Options::new(&fake.address, "user", "password");
    options.reconnect_timeout = Duration::ZERO;
    let client = Client::connect_with(options).await.unwrap();
    let mut subscription = client.subscription("t", b"g").window(1).open();
    next(&mut subscription).await;
    assert!(matches!(subscription.next().await, Err(Error::Refused(Reason::ServerShutdown))));
}
