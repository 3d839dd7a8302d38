//! Clients that hold the broker's memory, for the tests of resource limits and the overload drill.

use std::io::Write;

use bytes::Bytes;
use types::limits::FRAME_BYTES_DEFAULT;
use wire::Request;
use wire::request::Fetch;
use wire::response::Page;

use super::Fixture;
use super::raw::{RawClient, create, frame, page, produce, text};

impl RawClient {
    /// Sends a request that must succeed.
    #[track_caller]
    pub(crate) fn must(&mut self, request: &Request) -> wire::response::Reply {
        self.request(1, request);
        let reply = self.reply();
        assert!(reply.ok, "{reply:?}");
        reply
    }

    #[track_caller]
    pub(crate) fn read_page(&mut self, topic: &str, cursor: Option<Bytes>, max: u32) -> Page {
        page(self.must(&fetch_at(topic, cursor, max)))
    }

    /// Sends as much of `bytes` as the socket takes without blocking.
    pub(crate) fn offer(mut self, bytes: &[u8]) -> Self {
        self.0.set_nonblocking(true).unwrap();
        drop(self.0.write_all(bytes));
        self
    }
}

fn fetch_at(topic: &str, cursor: Option<Bytes>, max: u32) -> Request {
    Request::Fetch(Fetch { topic: text(topic), cursor, max, ..Fetch::default() })
}

/// Creates the user `nobody`, who has no permissions.
pub(crate) fn create_nobody(admin: &mut RawClient) {
    admin.must(&Request::CreateUser {
        username: text("nobody"),
        password: text("nobody123"),
        permissions: vec![],
    });
}

/// Creates the topic `backlog` with `count` records of 1 MB, and returns the cursor after each.
pub(crate) fn create_backlog(admin: &mut RawClient, count: usize) -> Vec<Bytes> {
    admin.must(&create("backlog"));
    let request = produce("backlog", &[&"x".repeat(1_000_000)]);
    let mut cursors = Vec::new();
    for _ in 0..count {
        admin.must(&request);
        cursors.push(admin.read_page("backlog", cursors.last().cloned(), 1).next_cursor);
    }
    cursors
}

/// Opens a connection per cursor, which pipelines more fetches than socket buffers can take and never reads.
pub(crate) fn stalled_readers(fixture: &Fixture, user: &str, cursors: &[Bytes]) -> Vec<RawClient> {
    let fetches = |cursor: &Bytes| frame(2, &fetch_at("backlog", Some(cursor.clone()), 1000)).repeat(64);
    cursors.iter().map(|cursor| RawClient::logged_in(fixture, user).offer(&fetches(cursor))).collect()
}

/// Opens 40 connections that each announce the largest frame and send only `body_bytes` of it.
pub(crate) fn partial_frames(fixture: &Fixture, user: &str, body_bytes: usize) -> Vec<RawClient> {
    let bytes = [&(FRAME_BYTES_DEFAULT as u32).to_be_bytes()[..], &vec![0; body_bytes]].concat();
    let open = |_| {
        let mut client = RawClient::logged_in(fixture, user);
        client.send(&bytes);
        client
    };
    (0..40).map(open).collect()
}

/// The value of one series. The dashboard must not require a login.
pub(crate) fn metric(fixture: &Fixture, series: &str) -> usize {
    let mut value = None;
    super::wait_for(series, || {
        let text = fixture.http("/metrics").unwrap_or_default();
        value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
        value.is_some()
    });
    value.unwrap()
}

impl super::Broker {
    /// The highest resident memory of the process so far.
    pub(crate) fn peak_memory_mib(&self) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmHWM:")).expect("the broker has exited");
        line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() / 1024
    }
}
