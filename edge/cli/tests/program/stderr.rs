//! Tests that a broker serves and exits normally whatever happens to its standard error.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use crate::process::node::{Node, wait_ready};
use crate::process::raw::{self, RawClient};
use crate::process::{Fixture, wait_for};

const DROPPED: &str = "malachi_log_lines_dropped_total";

fn assert_serves(node: &Node) {
    wait_ready(&[node]);
    let mut client = RawClient::logged_in(&node.fixture, "admin");
    for request in [raw::create("t"), raw::produce("t", &["value"])] {
        client.request(1, &request);
        assert!(client.reply().ok);
    }
}

/// Returns both ends of a stream whose buffer is full, so that the next write blocks.
fn blocked_stream() -> (UnixStream, OwnedFd) {
    let (reader, mut writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write_all(&[b'\n'; 1024]).is_ok() {}
    writer.set_nonblocking(false).unwrap();
    (reader, writer.into())
}

#[test]
fn closed_pipe_and_full_volume_only_drop_lines() {
    let (_, closed) = std::io::pipe().unwrap();
    let full = File::options().write(true).open("/dev/full").unwrap();
    for stderr in [Stdio::from(closed), Stdio::from(full)] {
        let mut node = Node::new("a");
        node.fixture = node.fixture.with("RUST_LOG", "info,invalid=directive");
        let broker = node.fixture.spawn_with_stderr(stderr);
        assert_serves(&node);
        wait_for("dropped lines to be counted", || node.metric(DROPPED) > Some(0));
        assert!(broker.stop().success());
    }
}

#[test]
fn log_file_at_the_size_limit_only_drops_lines() {
    let mut node = Node::new("a");
    node.fixture.command_prefix =
        ["sh", "-c", "ulimit -f 4194304 && exec \"$@\"", "sh"].map(str::to_owned).to_vec();
    let log = File::options().create(true).append(true).open(node.fixture.dir.path().join("sparse")).unwrap();
    log.set_len(1 << 32).unwrap();
    let broker = node.fixture.spawn_with_stderr(log);
    assert_serves(&node);
    wait_for("dropped lines to be counted", || node.metric(DROPPED) > Some(0));
    assert!(broker.stop().success());
}

#[test]
fn unread_output_blocks_neither_service_nor_exit() {
    let (_reader, writer) = blocked_stream();
    let node = Node::new("a");
    let broker = node.fixture.spawn_with_stderr(writer.try_clone().unwrap());
    assert_serves(&node);
    assert!(broker.stop().success());

    let invalid = Fixture::new().with("MALACHI_LOG_FORMAT", "invalid");
    assert_eq!(invalid.spawn_with_stderr(writer).wait().code(), Some(1));
}

#[test]
fn queued_and_final_lines_reach_a_reader_that_resumes() {
    let (mut reader, writer) = blocked_stream();
    let node = Node::new("a");
    let broker = node.fixture.spawn_with_stderr(writer);
    assert_serves(&node);
    assert_eq!(node.metric(DROPPED), Some(0));
    let log = std::thread::spawn(move || {
        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        log
    });
    assert!(broker.stop().success());
    let log = log.join().unwrap();
    assert!(
        ["starting", " audit: ", "shutting down"].iter().all(|text| log.contains(text)),
        "{}",
        log.trim()
    );
}
