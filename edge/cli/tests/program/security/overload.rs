//! Clients that use up the core thread or the file descriptors, or send produces that are denied.

use std::net::TcpStream;

use client::{Compression, Produce, Record, batch_codec};
use wire::request::Acl;
use wire::response::Reply;
use wire::{Reason, Request, Response};

use crate::http::client::{enable_console, with_console};
use crate::process::hostile::{create_nobody, metric};
use crate::process::node::{Node, create_topic, runtime, wait_converged};
use crate::process::raw::{RawClient, create, frame, produce, text};
use crate::process::{Fixture, wait_for};

/// A node that is paused for a second refuses the produces that waited, and its proposals may time out. That
/// happens on a loaded machine. Any error that a client would not retry fails the test.
#[track_caller]
fn has_succeeded(reply: Reply) -> bool {
    if reply.ok {
        return true;
    }
    let error = reply.decode_error().unwrap();
    assert!(matches!(error, Response::Error(reason) if reason.is_retriable()), "{error:?}");
    false
}

#[test]
fn a_busy_node_commits_with_its_peer_while_pipelined_produces_still_wait() {
    const REQUESTS: usize = 1000;
    // Each range adds to the core's work for a request. With 16, the core was as fast as the connection.
    const RANGES: u32 = 128;
    let a = Node::new("a");
    let b = Node::new("b").with_seeds(&a.seed_entry());
    let _brokers = [a.start(), b.start()];
    wait_converged(&[&a, &b]);
    let runtime = runtime();
    create_topic(&a, "t", &runtime);
    wait_for("the splits", || {
        runtime.block_on(async { a.admin().await.split_topic("t", RANGES).await.is_ok() })
    });
    let [mut busy, mut other] = [(); 2].map(|()| RawClient::logged_in(&a.fixture, "admin"));
    let record =
        |n: u32| Record { key: text(&n.to_string()), value: "v".into(), timestamp: 0, headers: vec![] };
    // A request below 4 KiB is partitioned by the core, so it costs the core more than its connection.
    let records: Vec<_> = (0..150).map(record).collect();
    let request =
        Request::ProduceBatch(batch_codec::compress(Produce::new(b"t", &records), Compression::None));
    let mut sent = 0;
    wait_for("the first produce", || {
        busy.request(1, &request);
        sent += 1;
        has_succeeded(busy.reply())
    });
    // An attempt shows nothing if the core finishes the produces before the test gets to run.
    wait_for("a Raft commit to overtake the produces", || {
        busy.send(&frame(1, &request).repeat(REQUESTS));
        sent += REQUESTS;
        wait_for("the produces to be queued", || {
            metric(&a.fixture, "malachi_requests_total{operation=\"produce_batch\"}") == sent
        });
        other.request(1, &create(&format!("after-{sent}")));
        let has_committed = has_succeeded(other.reply());
        let waiting = metric(&a.fixture, "malachi_core_requests_waiting");
        let mut stored = 0;
        for _ in 0..REQUESTS {
            stored += usize::from(has_succeeded(busy.reply()));
        }
        has_committed && waiting >= REQUESTS / 8 && stored > 0
    });
}

#[test]
fn idle_connections_on_every_port_leave_descriptors_for_storage_peers_probes_and_logins() {
    let mut a = Node::new("a");
    a.fixture = a.fixture.with("MALACHI_AUTH_TIMEOUT_MS", "600000");
    a.fixture.command_prefix = ["sh", "-c", "ulimit -n 512 && exec \"$@\"", "sh"].map(str::to_owned).to_vec();
    let api = enable_console(&mut a.fixture);
    let _broker = a.start();
    let mut admin = RawClient::logged_in(&a.fixture, "admin");
    api.login("admin", "admin123");

    let ports = [(a.fixture.port, 520), (a.fixture.http_port, 50), (api.port, 50), (a.peer_port, 50)];
    let ports = ports.into_iter().flat_map(|(port, count)| std::iter::repeat_n(port, count));
    let _idle: Vec<_> = ports.map(|port| TcpStream::connect(("127.0.0.1", port)).unwrap()).collect();

    // These arrive after the flood, and from its address.
    let mut producer = RawClient::logged_in(&a.fixture, "producer");
    assert!(a.fixture.http("/health").unwrap().starts_with("HTTP/1.1 200") && a.is_ready());
    api.login("admin", "admin123");
    admin.must(&create("t"));
    producer.must(&produce("t", &["stored in a new file"]));
    let b = Node::new("b").with_seeds(&a.seed_entry());
    let _joined = b.start();
}

#[test]
fn permission_for_one_topic_does_not_get_the_records_for_another_parsed() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let mut admin = RawClient::logged_in(&fixture, "admin");
    create_nobody(&mut admin);
    admin.must(&create("own"));
    admin.must(&create("other"));
    let acl = |topic| Acl { username: text("nobody"), operation: text("produce"), pattern: text(topic) };
    admin.must(&Request::GrantAcl(acl("own")));
    let mut client = RawClient::logged_in(&fixture, "nobody");
    let http = api.login("nobody", "nobody123");
    let value = "x".repeat(10_000);
    // Only parsing can find these malformed.
    let expect = |client: &mut RawClient, reason, status| {
        client.must(&produce("own", &[&value]));
        client.request(
            2,
            &Request::Produce(Produce { topic: text("other"), records: vec![0; 10_000].into(), count: 1 }),
        );
        client.expect_error(2, reason);
        assert_eq!(http.send("POST", "/api/v1/topics/other/records", &value).status, status);
    };
    expect(&mut client, Reason::PermissionDenied, 403);
    admin.must(&Request::GrantAcl(acl("other")));
    expect(&mut client, Reason::MalformedRequest, 400);
    client.must(&produce("other", &[&value]));
    admin.must(&Request::RevokeAcl(acl("other")));
    client.request(3, &produce("other", &[&value]));
    client.expect_error(3, Reason::PermissionDenied);
    expect(&mut client, Reason::PermissionDenied, 403);
}
