//! Tests the admin API for topics, ranges, consumer groups and users.

use crate::fake::{FakeBroker, ScriptAction};
use bytes::Buf;
use client::{Client, Error, RangeState, Reason, TopicState};
use wire::response::TopicSummaries;
use wire::{Payload, Request};

async fn connect(fake: &FakeBroker) -> Client {
    Client::connect(&fake.address, "user", "password").await.unwrap()
}

#[tokio::test]
async fn listings_follow_pagination() {
    let fake = FakeBroker::start();
    fake.with(|state| {
        for n in 0..2500 {
            state.topics.insert(format!("t{n:04}").into(), Vec::new());
            state.positions.insert(("t0000".into(), format!("g{n:04}").into()), 0);
        }
        state.topics.insert("other".into(), Vec::new());
    });
    let client = connect(&fake).await;
    let topics = client.topics("t").await.unwrap();
    assert_eq!(topics.len(), 2500);
    assert!(topics.is_sorted_by(|a, b| a.name < b.name));
    assert_eq!(client.topics("").await.unwrap().len(), 2501);
    assert_eq!(client.topics("nothing").await.unwrap(), []);
    assert_eq!(client.groups("t0000").await.unwrap().len(), 2500);
    let page = client.list_topics("t", Some(b"t2490"), 0).await.unwrap();
    assert_eq!((page.topics.len(), page.more), (9, false));
}

#[tokio::test]
async fn stalled_pagination_is_an_error() {
    let mut out = wire::VectoredBuf::new();
    let empty_page = TopicSummaries { topics: Vec::new(), more: true };
    // Correlation ids 1 and 2 are used by `auth` and `hello`.
    wire::Response::Ok(Payload::Topics(empty_page)).encode(3, &mut out);
    let bytes = out.copy_to_bytes(out.remaining());
    let fake = FakeBroker::scripted(move |request| match request {
        Request::ListTopics { .. } => ScriptAction::Raw(bytes.to_vec()),
        _ => ScriptAction::Serve,
    });
    assert!(matches!(connect(&fake).await.topics("").await, Err(Error::Protocol(_))));
}

#[tokio::test]
async fn topic_and_range_lifecycle() {
    let fake = FakeBroker::start();
    let client = connect(&fake).await;
    client.create_topic("t", 0).await.unwrap();
    assert_eq!(client.split_range("t", 0).await.unwrap(), (1, 2));
    assert_eq!(client.split_range("t", 1).await.unwrap(), (3, 4));
    assert!(matches!(client.split_range("t", 0).await, Err(Error::Refused(Reason::NoSuchRange))));
    assert!(matches!(client.merge_ranges("t", 4, 3).await, Err(Error::Refused(Reason::NotBuddies))));
    assert_eq!(client.merge_ranges("t", 3, 4).await.unwrap(), 5);
    let (summary, ranges) = client.topic("t").await.unwrap();
    assert_eq!((summary.state, summary.ranges, summary.active_ranges), (TopicState::Active, 6, 2));
    assert_eq!(ranges[5].parents, [3, 4]);
    assert_eq!(ranges[0].state, RangeState::Replaced);
    let page = client.describe_topic("t", 4, 1).await.unwrap();
    assert_eq!((page.ranges[0].range, page.more), (4, true));
    client.seal_topic("t").await.unwrap();
    assert_eq!(client.topic("t").await.unwrap().0.state, TopicState::Sealed);
    client.delete_topic("t").await.unwrap();
    assert!(matches!(client.topic("t").await, Err(Error::Refused(Reason::NoSuchTopic))));
}

#[tokio::test]
async fn groups_are_described() {
    let fake = FakeBroker::start().topic("t");
    fake.with(|state| state.positions.insert(("t".into(), "g".into()), 0));
    let client = connect(&fake).await;
    let group = client.describe_group("t", b"g").await.unwrap();
    assert_eq!((group.lag, group.lag_exact, group.members.len()), (0, true, 1));
    client
        .produce("t", &[client::Record { key: None, value: "v".into(), timestamp: 0, headers: Vec::new() }])
        .await
        .unwrap();
    assert_eq!(client.describe_group("t", b"unknown").await.unwrap().lag, 1);
    let lag = client.group_lag("t", b"unknown").await.unwrap();
    assert_eq!((lag.records, lag.exact, lag.oldest_ms, lag.more), (1, true, Some(1500), false));
    assert_eq!(lag.ranges.iter().map(|range| range.range).collect::<Vec<_>>(), [0, 1], "both pages");
}

#[tokio::test]
async fn user_and_acl_lifecycle() {
    let fake = FakeBroker::start();
    let client = connect(&fake).await;
    client.create_user("alice", "s3cret-pass-12", &["produce", "consume"]).await.unwrap();
    let duplicate = client.create_user("alice", "s3cret-pass-12", &[]).await;
    assert!(matches!(duplicate, Err(Error::Refused(Reason::UserExists))));
    client.change_password("alice", "another-pass-1").await.unwrap();
    client.set_role("alice", Some("viewer")).await.unwrap();
    assert_eq!(client.users().await.unwrap()[0].permissions.len(), 2);
    assert_eq!(client.users().await.unwrap()[0].role.as_deref(), Some(&b"viewer"[..]));
    client.grant_acl("alice", "produce", "orders.*").await.unwrap();
    let invalid = client.grant_acl("alice", "read", "orders.*").await;
    assert!(matches!(invalid, Err(Error::Refused(Reason::InvalidOperation))));
    assert_eq!(client.list_acls("alice").await.unwrap()[0].pattern.as_deref(), Some(&b"orders.*"[..]));
    client.revoke_acl("alice", "produce", "orders.*").await.unwrap();
    assert_eq!(client.list_acls("alice").await.unwrap(), []);
    client.delete_user("alice").await.unwrap();
    assert_eq!(client.users().await.unwrap(), []);
}

#[tokio::test]
async fn call_rejects_stream_requests() {
    let fake = FakeBroker::start();
    let client = connect(&fake).await;
    let ack = wire::request::StreamAck { topic: None, group: None, member: None, cursor: None, count: 0 };
    assert!(matches!(client.call(Request::StreamAck(ack)).await, Err(Error::InvalidUsage(_))));
}
