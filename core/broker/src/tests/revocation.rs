//! Reads and commits that were in progress when their permission, their assignment or their group ended.

use types::Generation;
use types::cursor::Cursor;
use wire::request::{Acl, ResetGroup};

use super::*;
use crate::api::request::NewPassword;

const CONSUMER: Permissions = Permissions { consume: true, ..NO_PERMISSIONS };

/// A topic with one record, which must be read from the disk.
fn with_cold_record() -> TestBroker {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.restart();
    broker
}

/// Sends a request of [`CONSUMER`], and reserves its group for another user before any disk read.
fn revoke_during(broker: &mut TestBroker, request: Request) -> RequestId {
    let id = broker.send_as(CONSUMER, request);
    assert!(matches!(broker.reply(id), None | Some(Reply::Subscribed)) && broker.pushes.is_empty());
    let acl = Acl { username: name("ann"), operation: name("group"), pattern: name("g") };
    let grant = broker.send(wire::Request::GrantAcl(acl));
    broker.run_raft_disk();
    assert_eq!(broker.reply(grant), Some(Reply::DONE));
    broker.run_to_idle();
    id
}

#[test]
fn fetch_fails_if_it_loses_its_permission_while_it_reads_or_waits() {
    for member in [None, name("m")] {
        for mut broker in [with_cold_record(), TestBroker::with_topic()] {
            let request = Fetch { group: name("g"), member: member.clone(), wait_ms: 9000, ..fetch("t") };
            let id = revoke_during(&mut broker, Request::Fetch(request));
            assert_eq!(broker.reply(id), Some(failed(Reason::PermissionDenied)));
            assert_eq!(broker.node.gauges().groups, (0, 0));
        }
    }
}

#[test]
fn stream_ends_if_it_loses_its_permission_while_it_reads_or_waits() {
    for mut broker in [with_cold_record(), TestBroker::with_topic()] {
        let request = subscription(member("g", "m"), 0, 0);
        let id = revoke_during(&mut broker, Request::OpenStream(request));
        assert_eq!(broker.ended_streams, [(id, Reason::PermissionDenied)]);
        assert!(broker.pushes.is_empty());
    }
}

fn as_member() -> Fetch {
    Fetch { group: name("g"), member: name("m"), ..fetch("t") }
}

#[test]
fn commit_does_not_follow_a_reset_into_the_log() {
    let mut broker = with_cold_record();
    let seek = wire::Request::SeekTime { topic: name("t"), at_ms: 0 };
    let Reply::Ok(Payload::Cursor(start)) = broker.call(seek) else { panic!("no cursor") };
    let page = broker.fetch_page(as_member());
    let topic = name("t");
    let group = name("g");
    let cursor = Some(start);
    let reset = ResetGroup { topic, group, cursor, source_group: None, force: true, dry_run: false };
    let reset = broker.send(wire::Request::ResetGroup(reset));
    assert_eq!(broker.reply(reset), None);
    assert_eq!(broker.call(commit("t", "g", &page.cursor)), Reply::DONE);
    assert!(matches!(broker.reply(reset), Some(Reply::Ok(_))));
    assert_eq!(broker.call(commit("t", "g", &page.cursor)), Reply::DONE);
    assert_eq!(broker.fetch_page(as_member()).values, ["a"]);
}

#[test]
fn late_commit_does_not_bring_a_deleted_group_back() {
    let mut broker = with_cold_record();
    let page = broker.fetch_page(as_member());
    let delete = wire::Request::DeleteGroup { topic: name("t"), group: name("g"), force: false };
    let late = commit("t", "g", &page.cursor);
    for request in [late.clone(), leave("m"), delete.into(), late] {
        assert_eq!(broker.call(request), Reply::DONE);
    }
    assert_eq!(broker.fetch_page(as_member()).values, ["a"]);
}

/// A topic that returns to its vnode brings cursors of the other vnode, whose term may be higher.
#[test]
fn cursor_of_a_higher_generation_commits_nothing() {
    let mut broker = with_cold_record();
    let mut cursor = Cursor::decode(&broker.fetch_page(as_member()).cursor).unwrap();
    let issued = cursor.member.as_mut().unwrap();
    issued.generation = Generation(issued.generation.0 + (1 << 32));
    assert_eq!(broker.call(commit("t", "g", &cursor.encode())), Reply::DONE);
    assert_eq!(broker.fetch_page(as_member()).values, ["a"]);
}

/// A new password only asks the driver to close the user's connections, which takes time.
#[test]
fn stream_of_a_revoked_session_gets_no_more_records() {
    let mut broker = TestBroker::with_topic();
    let request = subscription(member("g", "m"), 0, 0);
    let id = broker.send_as(CONSUMER, Request::OpenStream(request));
    let change = NewPassword::Change { username: user_with(CONSUMER).into() };
    assert_eq!(broker.call(Request::SetPassword { change, hash: "$new$".into() }), Reply::DONE);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    assert!(broker.pushes.is_empty());
    assert_eq!(broker.ended_streams, [(id, Reason::PermissionDenied)]);
}
