//! Misbehaving consumers: how the broker handles and explains each case. The table is in
//! `docs/developers/consumer-groups.md`.

use wire::request::{ResetGroup, Subject};

use super::*;

/// A topic with six single-record batches.
fn broker_with_six_records() -> TestBroker {
    let mut broker = TestBroker::with_topic();
    for value in ["0", "1", "2", "3", "4", "5"] {
        assert_eq!(broker.call(produce("t", &[value])), produced(1));
    }
    broker
}

fn as_member(member_id: &'static str) -> Fetch {
    Fetch { group: name("g"), member: name(member_id), ..fetch("t") }
}

impl TestBroker {
    fn group_cause(&mut self) -> String {
        let subject = Subject::Group { topic: name("t"), group: name("g") };
        let reply = self.call(wire::Request::Explain(subject));
        let Reply::Ok(Payload::Explanation(explanation)) = reply else { panic!("{reply:?}") };
        String::from_utf8_lossy(&explanation.cause).into_owned()
    }

    fn lag(&mut self) -> u64 {
        let describe = Request::Wire(wire::Request::DescribeGroup { topic: name("t"), group: name("g") });
        let Reply::Ok(Payload::Group(info)) = self.call(describe) else { panic!("no group") };
        info.lag
    }

    fn reset_group(&mut self, reset: ResetGroup) -> Reply {
        self.call(wire::Request::ResetGroup(reset))
    }

    fn cursor_at(&mut self, at_ms: u64) -> Bytes {
        let reply = self.call(wire::Request::SeekTime { topic: name("t"), at_ms });
        let Reply::Ok(Payload::Cursor(cursor)) = reply else { panic!("{reply:?}") };
        cursor
    }
}

fn reset_to(cursor: Option<Bytes>, source_group: Option<Bytes>) -> ResetGroup {
    ResetGroup { topic: name("t"), group: name("g"), cursor, source_group, force: false, dry_run: false }
}

#[test]
fn a_stream_that_never_acknowledges_gets_its_window_and_no_more() {
    let mut broker = broker_with_six_records();
    let stream = broker.send(Request::Subscribe(subscription(member("g", "m"), 2, 2)));
    broker.run_to_idle();
    assert_eq!(broker.pushes.len(), 1);
    broker.step(Event::Pushed { stream });
    broker.advance(Duration::from_secs(300));
    assert_eq!(broker.pushes.len(), 1, "nothing is queued for it");
    assert_eq!((broker.group_cause().as_str(), broker.lag()), ("no_credit", 6));
    // After the stream closes, another member starts from the committed position.
    broker.step(Event::Disconnected(stream.connection));
    assert_eq!(broker.fetch_page(as_member("other")).values, ["0", "1", "2", "3", "4", "5"]);
}

#[test]
fn member_that_never_commits_gets_the_same_records_again() {
    let mut broker = broker_with_six_records();
    let first = broker.fetch_page(as_member("m"));
    assert_eq!(broker.group_cause(), "measuring");
    for _ in 0..3 {
        broker.advance(Duration::from_secs(10));
        assert_eq!(broker.fetch_page(as_member("m")), first);
    }
    assert_eq!((broker.group_cause().as_str(), broker.lag()), ("not_committing", 6));
}

#[test]
fn an_acknowledgement_without_reading_counts_as_read() {
    let mut broker = broker_with_six_records();
    let stream = broker.send(Request::Subscribe(subscription(member("g", "m"), 2, 2)));
    broker.run_to_idle();
    broker.step(Event::Pushed { stream });
    let end = broker.cursor_at(u64::MAX);
    let membership = member("g", "m");
    // Acknowledge more than was pushed. This empties the window and moves the group to the end.
    let ack = stream_ack(membership, Some(end), 1000);
    let id = RequestId { connection: stream.connection, number: u64::MAX };
    let session = broker.session(&user_with(Permissions { admin: true, ..Permissions::default() }));
    broker.step(Event::Request { id, session, request: ack });
    broker.run_to_idle();
    assert_eq!(broker.lag(), 0);
    assert_eq!(broker.group_cause(), "caught_up");
}

#[test]
fn silent_member_loses_its_assignment_after_the_session_timeout() {
    let mut broker = broker_with_six_records();
    broker.fetch_page(as_member("m"));
    assert_eq!(broker.group_cause(), "measuring");
    broker.advance(Duration::from_secs(29));
    assert_eq!(broker.group_cause(), "members_idle");
    broker.advance(Duration::from_secs(12));
    assert_eq!(broker.node.gauges().groups, (0, 0));
    assert_eq!(
        broker.fetch_page(as_member("other")).values.len(),
        6,
        "reassigned after the session timeout and one expiry check"
    );
}

#[test]
fn committing_an_older_cursor_rewinds_the_group() {
    let mut broker = broker_with_six_records();
    let beginning = broker.fetch_page(Fetch { group: name("g"), max: 2, ..fetch("t") });
    let later = broker.fetch_page(Fetch { cursor: Some(beginning.cursor.clone()), ..fetch("t") });
    assert_eq!(broker.call(commit("t", "g", &later.cursor)), Reply::DONE);
    assert_eq!(broker.lag(), 0);
    assert_eq!(broker.call(commit("t", "g", &beginning.cursor)), Reply::DONE);
    assert_eq!(broker.lag(), 4);
    assert_eq!(broker.fetch_page(Fetch { group: name("g"), ..fetch("t") }).values, ["2", "3", "4", "5"]);
}

#[test]
fn commit_of_a_reassigned_range_is_ignored() {
    let mut broker = broker_with_six_records();
    let everything = broker.fetch_page(as_member("m"));
    assert_eq!(everything.values.len(), 6);
    // The member expires. Another one takes over its range and commits two records.
    broker.advance(Duration::from_secs(41));
    let other_page = broker.fetch_page(Fetch { max: 2, ..as_member("other") });
    assert_eq!(other_page.values, ["0", "1"]);
    assert_eq!(broker.call(commit("t", "g", &other_page.cursor)), Reply::DONE);
    assert_eq!(
        broker.call(commit("t", "g", &everything.cursor)),
        Reply::DONE,
        "the stale commit succeeds but has no effect"
    );
    assert_eq!((broker.lag(), broker.group_cause().as_str()), (4, "measuring"));
    assert_eq!(broker.fetch_page(as_member("other")).values, ["2", "3", "4", "5"]);
}

#[test]
fn commit_after_a_split_and_merge_keeps_its_position() {
    let mut broker = broker_with_six_records();
    let page = broker.fetch_page(Fetch { max: 4, ..as_member("m") });
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    assert_eq!(broker.call(merge(1, 2)), Reply::Ok(Payload::Merged(3)));
    assert_eq!(broker.call(commit("t", "g", &page.cursor)), Reply::DONE);
    assert_eq!((broker.lag(), broker.group_cause().as_str()), (2, "measuring"));
    assert_eq!(broker.fetch_page(as_member("m")).values, ["4", "5"]);
}

/// The reply to a reset in a topic with one range.
fn moved(lag_before: u64, lag_after: u64) -> Reply {
    let skipped = lag_before.saturating_sub(lag_after);
    let repeated = lag_after.saturating_sub(lag_before);
    let effect = Some(wire::response::ResetEffect { skipped, repeated, is_exact: true });
    Reply::Ok(Payload::GroupReset { lag_before, lag_after, effect })
}

#[test]
fn group_resets_to_start_end_or_another_group() {
    let mut broker = broker_with_six_records();
    let start = broker.cursor_at(0);
    let end = broker.cursor_at(u64::MAX);
    assert_eq!(broker.reset_group(reset_to(Some(end.clone()), None)), failed(Reason::NoSuchGroup));
    let create = || Request::Wire(wire::Request::CreateGroup(reset_to(Some(start.clone()), None)));
    assert_eq!(broker.call(create()), moved(6, 6));
    assert_eq!(broker.call(create()), failed(Reason::AlreadyExists));
    let dry = ResetGroup { dry_run: true, ..reset_to(Some(end.clone()), None) };
    assert_eq!(broker.reset_group(dry), moved(6, 0));
    assert_eq!(broker.lag(), 6, "nothing has changed");
    assert_eq!(broker.reset_group(reset_to(Some(end), None)), moved(6, 0));
    assert_eq!((broker.lag(), broker.group_cause()), (0, "caught_up".to_owned()));
    let two = broker.fetch_page(Fetch { group: name("like"), max: 2, ..fetch("t") });
    assert_eq!(broker.call(commit("t", "like", &two.cursor)), Reply::DONE);
    assert_eq!(broker.reset_group(reset_to(None, name("like"))), moved(0, 4));
    assert_eq!(broker.fetch_page(Fetch { group: name("g"), ..fetch("t") }).values, ["2", "3", "4", "5"]);
    assert_eq!(broker.reset_group(reset_to(Some(start), None)), moved(4, 6));
    assert_eq!(broker.reset_group(reset_to(None, name("nobody"))), failed(Reason::NoSuchGroup));
    assert_eq!(broker.reset_group(reset_to(None, None)), failed(Reason::InvalidCursor));
}

#[test]
fn active_group_is_reset_only_by_force_and_never_deleted() {
    let mut broker = broker_with_six_records();
    let page = broker.fetch_page(as_member("m"));
    let end = broker.cursor_at(u64::MAX);
    assert_eq!(
        broker.reset_group(reset_to(Some(page.cursor), None)),
        failed(Reason::InvalidCursor),
        "issued to a member"
    );
    assert_eq!(broker.reset_group(reset_to(Some(end.clone()), None)), failed(Reason::GroupActive));
    let delete =
        || Request::Wire(wire::Request::DeleteGroup { topic: name("t"), group: name("g"), force: false });
    assert_eq!(broker.call(delete()), failed(Reason::GroupActive));

    let forced = ResetGroup { force: true, ..reset_to(Some(end), None) };
    assert_eq!(broker.reset_group(forced), moved(6, 0));
    assert_eq!(
        broker.fetch_page(as_member("m")).values,
        [""; 0],
        "the member resumes from the reset position"
    );
    assert_eq!(broker.call(leave("m")), Reply::DONE);
    assert_eq!(broker.call(delete()), Reply::DONE);
    assert_eq!(broker.call(delete()), failed(Reason::NoSuchGroup));
    assert_eq!(broker.group_cause(), "unknown_group");
    assert_eq!(broker.call_as(NO_PERMISSIONS, delete()), failed(Reason::PermissionDenied));
}
