//! The overload drill: six kinds of hostile or demanding client at once, on one broker with 512 MB.
//!
//! A well-behaved client produces and reads back in a closed loop, first alone and then among the others. With
//! a duration of zero the drill is a short functional test, which needs no cgroup and judges no speed.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use bytes::Bytes;
use types::KeySpan;
use types::cursor::{Cursor, SpanPosition};
use wire::request::Commit;
use wire::{Reason, Request};

use super::cgroup::{self, Cgroup, LIMIT_BYTES};
use super::{env_number, log};
use crate::process::Fixture;
use crate::process::hostile::{create_backlog, create_nobody, metric, partial_frames, stalled_readers};
use crate::process::raw::{RawClient, auth, create, produce, text, values};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn run() {
    let duration = Duration::from_secs(env_number("DRILL_SECONDS").unwrap_or(0));
    let is_measured = !duration.is_zero();
    let cgroup = is_measured.then(|| Cgroup::create("overload")).flatten();
    let fixture = &fixture(cgroup.as_ref());
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    assert_eq!(metric(fixture, "malachi_memory_limit_bytes"), LIMIT_BYTES / 4 * 3);
    let mut admin = RawClient::logged_in(fixture, "admin");
    admin.must(&create("orders"));
    create_nobody(&mut admin);
    let cursors = create_backlog(&mut admin, 56);
    // Logging in once keeps the hashing of these passwords out of the measurement.
    let [client, ..] = ["app", "consumer", "nobody"].map(|user| RawClient::logged_in(fixture, user));
    let mut good = GoodClient { client, cursor: None, sequence: 0 };

    let (alone, _) = good.run_until(Instant::now() + (duration / 5).clamp(SECOND / 2, 30 * SECOND));
    let end = Instant::now() + duration.max(3 * SECOND);
    let (loaded, slowest) = std::thread::scope(|scope| {
        scope.spawn(|| repeat(end, 5 * SECOND, || commit_forged_cursors(fixture, &cursors[0])));
        scope.spawn(|| repeat(end, 10 * SECOND, || stalled_readers(fixture, "consumer", &cursors[..39])));
        scope.spawn(|| {
            repeat(end, 10 * SECOND, || [0, 70_000].map(|sent| partial_frames(fixture, "nobody", sent)))
        });
        scope.spawn(|| repeat(end, 5 * SECOND, || [(); 25].map(|()| RawClient::logged_in(fixture, "app"))));
        scope.spawn(|| repeat(end, SECOND, || (1..=50).map(|host| guess(fixture, host)).collect::<Vec<_>>()));
        scope.spawn(|| repeat(end, 10 * SECOND, || be_refused(fixture, end)));
        good.run_until(end)
    });

    let peak = broker.peak_memory_mib();
    let lines = broker.output().lines().count();
    let [readers, senders] = ["reader", "sender"].map(|kind| {
        metric(fixture, &format!("malachi_slow_client_disconnects_total{{reason=\"slow_{kind}\"}}"))
    });
    assert!(peak << 20 < LIMIT_BYTES, "the broker used {peak} MiB");
    if is_measured {
        let limit = if cgroup.is_some() { "a cgroup" } else { "the setting only (cannot create a cgroup)" };
        log(&format!(
            "{duration:?} under {limit}: peak memory {peak} MiB; {alone:.0} round trips/s alone, {loaded:.0} under \
             load ({:.0}%), slowest {slowest:.0?}; cut {readers} readers and {senders} senders; {lines} log lines",
            100.0 * loaded / alone
        ));
        assert!(loaded >= alone / 2.0, "the well-behaved client lost more than half of its throughput");
    }
}

fn fixture(cgroup: Option<&Cgroup>) -> Fixture {
    let mut fixture = Fixture::new()
        .with("MALACHI_DASHBOARD_AUTH_ENABLED", "false")
        // The production defaults.
        .with("MALACHI_TCP_RECV_TIMEOUT", "30s")
        .with("MALACHI_PASSWORD_HASH", "full")
        .with("MALACHI_AUTH_RATE_LIMIT", "10");
    fixture.binary = super::binary();
    cgroup::limit(fixture, cgroup)
}

struct GoodClient {
    client: RawClient,
    cursor: Option<Bytes>,
    sequence: u64,
}

impl GoodClient {
    /// Returns the round trips per second, and the slowest one. Every hundredth has 100 KB, and the others 1 KB.
    fn run_until(&mut self, end: Instant) -> (f64, Duration) {
        let started_at = Instant::now();
        let first = self.sequence;
        let mut slowest = Duration::ZERO;
        while Instant::now() < end {
            let words = if self.sequence.is_multiple_of(100) { 10_000 } else { 100 };
            let value = format!("{:010}", self.sequence).repeat(words);
            let sent_at = Instant::now();
            self.client.must(&produce("orders", &[&value]));
            let page = self.client.read_page("orders", self.cursor.take(), 0);
            assert!(values(&page) == [value], "record {} was not read back", self.sequence);
            (self.cursor, self.sequence) = (Some(page.next_cursor), self.sequence + 1);
            slowest = slowest.max(sent_at.elapsed());
        }
        ((self.sequence - first) as f64 / started_at.elapsed().as_secs_f64(), slowest)
    }
}

/// Starts a round every `interval`, and keeps the connections that it returns open until the next one.
fn repeat<T>(end: Instant, interval: Duration, round: impl Fn() -> T) {
    while Instant::now() < end {
        let next = end.min(Instant::now() + interval);
        let _connections = round();
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
}

fn commit_forged_cursors(fixture: &Fixture, genuine: &Bytes) {
    let mut cursor = Cursor::decode(genuine).unwrap();
    let whole = cursor.positions[0];
    let part = |at: u64| SpanPosition {
        span: KeySpan::new(at * 8, at * 8 + 8).unwrap(),
        next: types::Offset(at % 2),
        ..whole
    };
    cursor.positions = (0..whole.span.size() / 8).map(part).collect();
    let cursor = Some(cursor.encode());
    let mut client = RawClient::logged_in(fixture, "consumer");
    for group in 0..60 {
        let topic = text("backlog");
        let group = text(&format!("forged-{group}"));
        client.request(2, &Request::Commit(Commit { topic, group, cursor: cursor.clone() }));
        client.expect_error(2, Reason::InvalidCursor);
    }
}

/// Sends a wrong password for the well-behaved user from the loopback address 127.0.1.`host`.
fn guess(fixture: &Fixture, host: u8) -> RawClient {
    use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    bind(&socket, &SocketAddr::from(([127, 0, 1, host], 0))).unwrap();
    connect(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, fixture.port))).unwrap();
    let mut client = RawClient(socket.into());
    client.request(1, &auth("app", &format!("wrong-{:?}", Instant::now())));
    client
}

/// Fails 500 logins from one address.
fn be_refused(fixture: &Fixture, end: Instant) {
    for _ in (0..500).take_while(|_| Instant::now() < end) {
        let RawClient(mut socket) = guess(fixture, 51);
        socket.set_read_timeout(Some(SECOND / 100)).unwrap();
        drop(socket.read(&mut [0; 64]));
    }
}
