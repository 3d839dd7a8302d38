//! Byte-level tests of a real broker's client port: connection states, limits, timeouts and malformed input.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::process::raw::{RawClient, auth, create, fetch, frame, page, produce, text, values};
use crate::process::{Fixture, wait_for};
use bytes::{Bytes, BytesMut};
use types::limits::FETCH_WAIT_MS_MAX;
use wire::request::{ConfigScope, SettingChanges};
use wire::response::Reply;
use wire::{Reason, Request};

#[test]
fn the_first_frame_authenticates_or_the_connection_ends() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let assert_first_frame_fails = |bytes: &[u8], correlation_id, reason| {
        let mut raw = RawClient::open(&fixture);
        raw.send(bytes);
        raw.expect_error(correlation_id, reason);
        raw.expect_closed();
    };
    assert_first_frame_fails(&frame(7, &fetch("t", 0)), 7, Reason::AuthRequired);
    assert_first_frame_fails(&[0, 0, 0, 6, 0x7f, 0xff, 0, 0, 0, 9], 9, Reason::AuthRequired);
    assert_first_frame_fails(&[0, 0, 0, 2, 0, 1], 0, Reason::AuthRequired);
    assert_first_frame_fails(&[0, 0, 0, 7, 0, 0, 0, 0, 0, 1, 5], 0, Reason::AuthRequired);
    assert_first_frame_fails(&frame(3, &auth("admin", "wrong")), 3, Reason::InvalidCredentials);
    assert_first_frame_fails(&frame(3, &auth("nobody", "admin123")), 3, Reason::InvalidCredentials);
    assert_first_frame_fails(
        &frame(3, &Request::Auth { username: None, password: None }),
        3,
        Reason::InvalidCredentials,
    );
    assert_first_frame_fails(&frame(3, &Request::MtlsAuth), 3, Reason::MtlsAuthDisabled);
    assert_first_frame_fails(
        &frame(3, &Request::TokenAuth { jwt: text("a.b.c") }),
        3,
        Reason::OidcAuthDisabled,
    );
    // 64 KiB + 1 byte: the frame limit is lower before authentication.
    assert_first_frame_fails(&[0, 1, 0, 1], 0, Reason::FrameTooLarge);
}

#[test]
fn idle_connections_time_out_according_to_their_state() {
    let fixture =
        Fixture::new().with("MALACHI_AUTH_TIMEOUT_MS", "1000").with("MALACHI_TCP_RECV_TIMEOUT", "1500");
    let _broker = fixture.start();
    let started = Instant::now();
    let mut silent = RawClient::open(&fixture);
    let mut partial = RawClient::open(&fixture);
    partial.send(&[0, 0]);
    silent.expect_closed();
    partial.expect_closed();
    assert!(started.elapsed() >= Duration::from_millis(950), "{:?}", started.elapsed());
    let mut idle = RawClient::logged_in(&fixture, "admin");
    // A pending long poll does not count as idle time.
    let sent_at = Instant::now();
    idle.request(2, &fetch("t", 2500));
    assert!(idle.reply().ok);
    assert!(sent_at.elapsed() >= Duration::from_millis(2400));
    idle.expect_closed();
}

#[test]
fn malformed_input_does_not_affect_other_requests() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let mut raw = RawClient::logged_in(&fixture, "producer");
    raw.send(&[0, 0, 0, 2, 0, 1]);
    raw.expect_error(0, Reason::MalformedRequest);
    raw.send(&[0, 0, 0, 7, 0, 1, 0, 0, 0, 5, 9]);
    raw.expect_error(5, Reason::MalformedRequest);
    for api_key in [0_u8, 6, 12, 13, 17, 99] {
        raw.send(&[0, 0, 0, 6, 0, api_key, 0, 0, 0, 6]);
        raw.expect_error(6, Reason::UnknownApiKey);
    }
    raw.send(&[0, 0, 0, 6, 0, 8, 0, 0, 0, 6]);
    raw.expect_error(6, Reason::PermissionDenied);
    raw.request(7, &create("t"));
    assert!(raw.reply().ok, "the connection is still usable");
    // One byte over the limit. The broker rejects the length prefix and closes the connection.
    raw.send(&[1, 0, 0, 1]);
    raw.expect_error(0, Reason::FrameTooLarge);
    raw.expect_closed();
    let mut other = RawClient::logged_in(&fixture, "producer");
    other.request(8, &produce("t", &["a"]));
    assert!(other.reply().ok);
}

#[test]
fn requests_of_one_connection_take_effect_in_order() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let mut raw = RawClient::logged_in(&fixture, "admin");
    // Pipeline dependent requests in one write.
    let mut all = BytesMut::new();
    create("t").encode(1, &mut all);
    for id in 2..102 {
        produce("t", &[&id.to_string()]).encode(id, &mut all);
    }
    fetch("t", 0).encode(102, &mut all);
    produce("unknown", &["x"]).encode(103, &mut all);
    raw.send(&all);
    for id in 1..102 {
        let reply = raw.reply();
        assert_eq!((reply.correlation_id, reply.ok), (id, true));
    }
    assert_eq!(values(&page(raw.reply())), (2..102).map(|id| id.to_string()).collect::<Vec<_>>());
    raw.expect_error(103, Reason::NoSuchTopic);
}

#[test]
fn half_closed_client_still_gets_responses() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let mut raw = RawClient::logged_in(&fixture, "admin");
    let mut all = BytesMut::new();
    create("t").encode(1, &mut all);
    produce("t", &["a"]).encode(2, &mut all);
    fetch("unknown", FETCH_WAIT_MS_MAX).encode(3, &mut all);
    let started = Instant::now();
    raw.send(&all);
    raw.0.shutdown(std::net::Shutdown::Write).unwrap();
    let mut ids = Vec::new();
    let mut rest = Vec::new();
    raw.0.read_to_end(&mut rest).unwrap();
    let mut rest = Bytes::from(rest);
    while !rest.is_empty() {
        let body = wire::frame::take(&mut BytesMut::from(&rest[..]), 1 << 20).unwrap().unwrap();
        rest = rest.slice(4 + body.len()..);
        ids.push(Reply::split(body).unwrap().correlation_id);
    }
    assert!(started.elapsed().as_millis() < FETCH_WAIT_MS_MAX.into(), "the long poll outlived the client");
    // The long poll may be answered or dropped, depending on when the broker sees EOF.
    assert!(ids.starts_with(&[1, 2]), "{ids:?}");
}

#[test]
fn long_poll_blocks_only_its_own_connection() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let mut waiting = RawClient::logged_in(&fixture, "admin");
    waiting.request(1, &create("t"));
    assert!(waiting.reply().ok);
    waiting.request(2, &fetch("t", 20_000));
    waiting.request(3, &create("u"));
    let mut other = RawClient::logged_in(&fixture, "admin");
    other.request(4, &produce("u", &["x"]));
    other.expect_error(4, Reason::NoSuchTopic);
    other.request(5, &produce("t", &["a"]));
    assert!(other.reply().ok);
    let polled = waiting.reply();
    assert_eq!(polled.correlation_id, 2);
    assert_eq!(page(polled).count, 1);
    assert_eq!(waiting.reply().correlation_id, 3);
}

#[test]
fn connections_are_limited_by_address_first() {
    let fixture = Fixture::new().with("MALACHI_MAX_CONN_PER_IP", "2").with("MALACHI_MAX_TOTAL_CONN", "2");
    let _broker = fixture.start();
    let first = RawClient::logged_in(&fixture, "admin");
    let _second = RawClient::logged_in(&fixture, "admin");
    let mut third = RawClient::open(&fixture);
    third.expect_error(0, Reason::ConnectionLimitExceeded);
    third.expect_closed();
    drop(first);
    wait_for("a free connection slot", || {
        let mut raw = RawClient::open(&fixture);
        raw.request(1, &auth("admin", "admin123"));
        raw.reply().ok
    });
    let fixture = Fixture::new().with("MALACHI_MAX_TOTAL_CONN", "1");
    let _broker = fixture.start();
    let _first = RawClient::logged_in(&fixture, "admin");
    RawClient::open(&fixture).expect_error(0, Reason::GlobalLimitExceeded);
}

#[test]
fn limit_per_address_changes_while_the_node_runs() {
    let fixture = Fixture::new().with("MALACHI_KAFKA_BROKER_CONFIG", "max.connections.per.ip=50");
    let _broker = fixture.start();
    let mut admin = RawClient::logged_in(&fixture, "admin");
    let mut set_limit = |value: Option<&'static str>| {
        let settings = SettingChanges(vec![("max.connections.per.ip".into(), value.map(Bytes::from))]);
        admin.request(2, &Request::Configure { scope: ConfigScope::Cluster, settings, dry_run: false });
        assert!(admin.reply().ok);
    };
    set_limit(Some("1"));
    RawClient::open(&fixture).expect_error(0, Reason::ConnectionLimitExceeded);
    set_limit(None);
    let shown = fixture.run("config get max.connections.per.ip").unwrap();
    assert_eq!(shown, "max.connections.per.ip\t50\tenvironment\n");
}

#[test]
fn a_shutdown_is_announced() {
    let fixture = Fixture::new();
    let mut broker = fixture.start();
    let mut idle = RawClient::logged_in(&fixture, "admin");
    let mut polling = RawClient::logged_in(&fixture, "admin");
    polling.request(2, &fetch("t", 20_000));
    // This round trip ensures that the broker has received the long poll.
    let mut other = RawClient::logged_in(&fixture, "admin");
    other.request(3, &create("u"));
    assert!(other.reply().ok);
    broker.terminate();
    idle.expect_error(0, Reason::ServerShutdown);
    idle.expect_closed();
    polling.expect_error(0, Reason::ServerShutdown);
    polling.expect_closed();
    drop(other);
    assert!(broker.wait().success());
    assert!(TcpStream::connect(("127.0.0.1", fixture.port)).is_err());
}

#[test]
fn health_and_ready_respond_and_unknown_paths_return_404() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let health = fixture.http("/health").unwrap();
    assert!(health.starts_with("HTTP/1.1 200") && health.ends_with(r#"{"status":"ok"}"#), "{health}");
    let ready = fixture.http("/ready").unwrap();
    assert!(ready.contains("no-store") && ready.ends_with(r#"{"status":"ready"}"#), "{ready}");
    let other = fixture.http("/nothing").unwrap();
    assert!(
        other.starts_with("HTTP/1.1 404") && other.ends_with(r#"{"s":"err","reason":"not_found"}"#),
        "{other}"
    );
}

/// A client that holds incomplete HTTP requests open must not block health checks from others.
#[test]
fn http_connections_are_limited_per_address() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let partial_request = || {
        let mut stream = TcpStream::connect(("127.0.0.1", fixture.http_port)).unwrap();
        // The broker may have closed the connection already.
        drop(stream.write_all(b"GET /ready HT"));
        stream
    };
    let is_closed = |stream: &mut TcpStream| match stream.read(&mut [0; 1]) {
        Ok(read) => read == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    };
    // The header timeout closes them all after 5 s, so a slow machine may need another round.
    wait_for("exactly one of 129 connections to be closed", || {
        let mut held: Vec<TcpStream> = (0..129).map(|_| partial_request()).collect();
        held.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
        fixture.http("/ready").is_none_or(|response| response.is_empty())
            && held.iter_mut().map(is_closed).filter(|is_closed| *is_closed).count() == 1
    });
    wait_for("the connection slots to be released", || {
        fixture.http("/ready").is_some_and(|response| response.starts_with("HTTP/1.1 200"))
    });
}

/// Slow senders of large frames stay within the memory budget, and none of them starves.
#[test]
fn receive_budget_applies_backpressure_to_large_frames() {
    send_large_frames_slowly(Fixture::new());
}

#[test]
fn backpressure_does_not_block_a_shared_thread() {
    send_large_frames_slowly(Fixture::new().with_shared_thread());
}

fn send_large_frames_slowly(fixture: Fixture) {
    let fixture = fixture
        .with("MALACHI_MAX_FRAME_SIZE", "1048576")
        .with("MALACHI_RECEIVE_MAX_BYTES", "4400000")
        .with("MALACHI_DASHBOARD_AUTH_ENABLED", "false");
    let _broker = fixture.start();
    let mut raw = RawClient::logged_in(&fixture, "admin");
    raw.request(1, &create("t"));
    assert!(raw.reply().ok);
    let value = "x".repeat(1_000_000);
    let mut senders: Vec<RawClient> = (0..6).map(|_| RawClient::logged_in(&fixture, "producer")).collect();
    let mut frame = BytesMut::new();
    produce("t", &[&value]).encode(7, &mut frame);
    let (half, rest) = frame.split_at(frame.len() / 2);
    senders.iter_mut().for_each(|sender| sender.send(half));
    let gauge = |name: &str| {
        let text = fixture.http("/metrics").unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name} ")).map(str::to_owned));
        line.unwrap().parse::<u64>().unwrap()
    };
    wait_for("two to be received and four to wait", || gauge("malachi_receive_waiting") == 4);
    assert!(gauge("malachi_receive_bytes") <= 2_200_000);
    // Small frames bypass the receive budget.
    raw.request(2, &produce("t", &["small"]));
    assert!(raw.reply().ok);
    for sender in &mut senders {
        sender.send(rest);
    }
    for sender in &mut senders {
        assert!(sender.reply().ok);
    }
    wait_for("the receive budget to be released", || gauge("malachi_receive_bytes") == 0);
}
