//! Tests requests that older clients send and ours no longer do. `streaming` covers `subscribe` and
//! `stream_ack`, `users` covers `list_users`, and `compression` covers `fetch_batches`.

use client::{Client, Fetch, Payload, Request};

use crate::process::Fixture;
use crate::process::raw::{self, text};

#[tokio::test]
async fn a_polling_member_fetches_commits_and_leaves() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let client = Client::connect(&fixture.address(), "admin", "admin123").await.unwrap();
    client.create_topic("t", 0).await.unwrap();
    let stored = client.call(raw::produce("t", &["a", "b", "c"])).await.unwrap();
    assert!(matches!(&stored, Payload::StoredAt(at) if at.count == 3), "{stored:?}");
    let topic = text("t");
    let group = text("g");
    let member = text("m");
    let leave = Request::LeaveGroup { topic: topic.clone(), group: group.clone(), member: member.clone() };
    let fetch = Request::Fetch(Fetch { topic, cursor: None, group, member, max: 2, wait_ms: 20_000 });
    let poll = async || match client.call(fetch.clone()).await {
        Ok(Payload::Page(page)) => page,
        other => panic!("{other:?}"),
    };
    assert_eq!(raw::values(&poll().await), ["a", "b"]);
    let repeated = poll().await;
    assert_eq!(raw::values(&repeated), ["a", "b"], "a member reads from the committed position");
    client.commit("t", b"g", repeated.next_cursor).await.unwrap();
    assert_eq!(raw::values(&poll().await), ["c"]);
    assert_eq!(client.describe_group("t", b"g").await.unwrap().members.len(), 1);
    client.call(leave).await.unwrap();
    assert_eq!(client.describe_group("t", b"g").await.unwrap().members.len(), 0);
}

#[tokio::test]
async fn users_are_listed_with_their_roles_in_one_response() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let client = Client::connect(&fixture.address(), "admin", "admin123").await.unwrap();
    client.set_role("app", Some("viewer")).await.unwrap();
    let Ok(Payload::UsersV2(users)) = client.call(Request::ListUsersV2).await else { panic!("no users") };
    assert!(users.iter().any(|user| (&user.username, &user.role) == (&text("app"), &text("viewer"))));
}
