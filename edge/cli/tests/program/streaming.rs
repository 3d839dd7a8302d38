//! Frame-level tests of push streams against a real broker.

use std::time::{Duration, Instant};

use crate::process::Fixture;
use crate::process::raw::{
    RawClient, auth, create, fetch, frame, page, produce, stream_ack, subscribe, text, values,
};
use bytes::BytesMut;
use wire::{Reason, Request};

/// Correlation id of the subscription, which its pushes and errors also carry.
const STREAM: u32 = 20;

fn with_topic(fixture: &Fixture) -> RawClient {
    let mut admin = RawClient::logged_in(fixture, "admin");
    admin.request(2, &create("t"));
    assert!(admin.reply().ok);
    admin
}

fn store(admin: &mut RawClient, values: &[&str]) {
    admin.request(3, &produce("t", values));
    assert!(admin.reply().ok);
}

#[test]
fn records_are_pushed_within_the_credit_window() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let mut admin = with_topic(&fixture);
    store(&mut admin, &["a", "b", "c"]);
    let mut stream = RawClient::logged_in(&fixture, "consumer");
    stream.request(STREAM, &subscribe("t", "g", 2));
    // There is no confirmation. The first frame is a push that fills the window.
    let push = stream.reply();
    assert_eq!((push.correlation_id, push.ok), (STREAM, true));
    let push = page(push);
    assert_eq!(values(&push), ["a", "b"]);
    stream.request(21, &stream_ack("t", "g", Some(push.next_cursor), 2));
    let push = page(stream.reply());
    assert_eq!(values(&push), ["c"]);
    stream.request(22, &stream_ack("t", "g", Some(push.next_cursor), 1));
    store(&mut admin, &["d"]);
    assert_eq!(values(&page(stream.reply())), ["d"], "a new record is pushed");
    drop(stream);
    // Acknowledged records are committed.
    crate::process::wait_for("the group's position to be committed", || {
        let group_fetch = Request::Fetch(wire::request::Fetch {
            topic: text("t"),
            group: text("g"),
            ..wire::request::Fetch::default()
        });
        admin.request(4, &group_fetch);
        values(&page(admin.reply())) == ["d"]
    });
}

#[test]
fn stream_accepts_only_acks_and_survives_other_frames() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let mut admin = with_topic(&fixture);
    let mut stream = RawClient::logged_in(&fixture, "consumer");
    // Frames pipelined after `subscribe` are already handled in streaming mode.
    let mut all = BytesMut::new();
    subscribe("t", "g", 0).encode(STREAM, &mut all);
    fetch("t", 0).encode(21, &mut all);
    subscribe("t", "g", 0).encode(22, &mut all);
    let leave = Request::LeaveGroup { topic: text("t"), group: text("g"), member: text("m") };
    leave.encode(23, &mut all);
    all.extend_from_slice(&[0, 0, 0, 6, 0x7f, 0xff, 0, 0, 0, 24]);
    stream.send(&all);
    for unexpected in [21, 22, 23, 24] {
        stream.expect_error(unexpected, Reason::UnexpectedFrame);
    }
    // A truncated acknowledgement and a body without an envelope both fail with correlation id 0.
    stream.send(&[0, 0, 0, 7, 0, 6, 0, 0, 0, 25, 1]);
    stream.expect_error(0, Reason::MalformedRequest);
    stream.send(&[0, 0, 0, 2, 0, 6]);
    stream.expect_error(0, Reason::MalformedRequest);
    stream.request(26, &stream_ack("t", "g", text("no cursor"), 1));
    stream.expect_error(26, Reason::InvalidCursor);
    stream.request(27, &stream_ack("t", "other", None, 1));
    stream.expect_error(27, Reason::UnexpectedFrame);
    // A heartbeat gets no response, and the stream continues.
    stream.request(28, &stream_ack("t", "g", None, 0));
    store(&mut admin, &["a"]);
    let push = stream.reply();
    assert_eq!(push.correlation_id, STREAM);
    assert_eq!(values(&page(push)), ["a"]);
    stream.send(&[0x7f, 0xff, 0xff, 0xff]);
    stream.expect_error(0, Reason::FrameTooLarge);
    stream.expect_closed();
}

#[test]
fn a_refused_subscription_leaves_the_connection_as_it_was() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let mut admin = with_topic(&fixture);
    let mut producer = RawClient::logged_in(&fixture, "producer");
    producer.request(STREAM, &subscribe("t", "g", 0));
    producer.expect_error(STREAM, Reason::PermissionDenied);
    producer.request(21, &stream_ack("t", "g", None, 0));
    producer.expect_error(21, Reason::UnknownApiKey);
    producer.request(22, &produce("t", &["a"]));
    assert!(producer.reply().ok);
    let no_group = wire::request::Subscribe {
        topic: text("t"),
        group: None,
        member: None,
        window: 0,
        max: 0,
        process: None,
    };
    admin.request(STREAM, &Request::Subscribe(no_group));
    admin.expect_error(STREAM, Reason::InvalidGroup);
    admin.request(23, &fetch("t", 0));
    assert_eq!(values(&page(admin.reply())), ["a"]);
}

#[test]
fn idle_stream_stays_open_until_shutdown() {
    let fixture = Fixture::new().with("MALACHI_TCP_RECV_TIMEOUT", "2000");
    let mut broker = fixture.start();
    let mut admin = with_topic(&fixture);
    let mut stream = RawClient::logged_in(&fixture, "consumer");
    stream.request(STREAM, &subscribe("t", "g", 0));
    let started = Instant::now();
    // Connections without a stream do hit the idle timeout.
    RawClient::logged_in(&fixture, "consumer").expect_closed();
    admin.expect_closed();
    assert!(started.elapsed() >= Duration::from_millis(1950));
    let mut admin = RawClient::logged_in(&fixture, "admin");
    store(&mut admin, &["a"]);
    assert_eq!(values(&page(stream.reply())), ["a"]);
    broker.terminate();
    stream.expect_error(0, Reason::ServerShutdown);
    stream.expect_closed();
    assert!(broker.wait().success());
}

#[test]
fn deleting_a_user_terminates_their_stream() {
    let fixture = Fixture::new();
    let mut broker = fixture.start();
    broker.allow_log("account locked");
    let mut admin = with_topic(&fixture);
    let create = |password: &str| Request::CreateUser {
        username: text("guest"),
        password: text(password),
        permissions: vec![text("consume")],
    };
    admin.request(4, &create("guest123"));
    assert!(admin.reply().ok);
    let mut stream = RawClient::logged_in(&fixture, "guest");
    stream.request(STREAM, &subscribe("t", "g", 0));
    let mut idle = RawClient::logged_in(&fixture, "guest");
    store(&mut admin, &["a"]);
    assert_eq!(values(&page(stream.reply())), ["a"]);
    admin.request(5, &Request::DeleteUser { username: text("guest") });
    assert!(admin.reply().ok);
    stream.expect_error(STREAM, Reason::PermissionDenied);
    stream.expect_closed();
    idle.expect_closed();
    let mut reconnected = RawClient::open(&fixture);
    reconnected.send(&frame(1, &auth("guest", "guest123")));
    reconnected.expect_error(1, Reason::InvalidCredentials);
}
