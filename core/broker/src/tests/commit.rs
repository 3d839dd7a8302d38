//! Committing positions, and where a consumer group's fetch starts.

use types::limits;

use super::*;

fn group_fetch(group: &'static str) -> Fetch {
    Fetch { group: name(group), ..fetch("t") }
}

#[test]
fn group_resumes_from_its_own_committed_position() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a", "b", "c"])), Reply::Stored(3));
    let page = broker.fetch_page(Fetch { max: 2, ..group_fetch("g") });
    assert_eq!(broker.fetch_page(Fetch { max: 2, ..group_fetch("g") }), page, "fetching commits nothing");
    assert_eq!(broker.call(commit("t", "g", &page.cursor)), Reply::Committed);
    assert_eq!(broker.fetch_page(group_fetch("g")).values, ["c"]);
    assert_eq!(broker.fetch_page(group_fetch("other")).values, ["a", "b", "c"]);
    assert_eq!(broker.fetch_page(group_fetch("")).values, ["a", "b", "c"]);
    broker.restart();
    assert_eq!(broker.fetch_page(group_fetch("g")).values, ["c"]);
    // A cursor overrides the group's position, but a member fetch ignores the cursor.
    let start = broker.fetch_page(Fetch { max: 1, ..fetch("t") }).cursor;
    assert_eq!(
        broker.fetch_page(Fetch { cursor: Some(start.clone()), ..group_fetch("g") }).values,
        ["b", "c"]
    );
    let member = Fetch { cursor: Some(start.clone()), member: name("m"), ..group_fetch("g") };
    assert_eq!(broker.fetch_page(member).values, ["c"]);
    // A commit may move the position backwards.
    assert_eq!(broker.call(commit("t", "g", &start)), Reply::Committed);
    assert_eq!(broker.fetch_page(group_fetch("g")).values, ["b", "c"]);
}

#[test]
fn invalid_commits_are_refused() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(create("other")), Reply::Created);
    let cursor = broker.fetch_page(fetch("t")).cursor;
    let foreign = broker.fetch_page(fetch("other")).cursor;
    let of_missing_topic = broker.fetch_page(fetch("unknown")).cursor;
    let commit_for = |group: Option<Bytes>| {
        Request::Commit(Commit { topic: name("t"), group, cursor: Some(cursor.clone()) })
    };
    assert_eq!(broker.call_as(NO_PERMISSIONS, commit_for(name("g"))), failed(Reason::PermissionDenied));
    assert_eq!(broker.call(commit_for(None)), failed(Reason::InvalidGroup));
    assert_eq!(broker.call(commit_for(Some(vec![b'g'; 256].into()))), failed(Reason::InvalidGroup));
    assert_eq!(broker.call(commit_for(Some(vec![b'g'; 255].into()))), Reply::Committed);
    assert_eq!(broker.call(commit_for(name(""))), Reply::Committed);
    assert_eq!(broker.call(commit("unknown", "g", &cursor)), failed(Reason::NoSuchTopic));
    assert_eq!(broker.call(commit("t", "g", &foreign)), failed(Reason::InvalidCursor));
    assert_eq!(broker.call(commit("t", "g", &Bytes::from_static(b"garbage"))), failed(Reason::InvalidCursor));
    assert_eq!(
        broker.call(commit("t", "g", &of_missing_topic)),
        Reply::Committed,
        "no positions, nothing to change"
    );
    let null = |topic| Request::Commit(Commit { topic: name(topic), group: name("g"), cursor: None });
    assert_eq!(broker.call(null("t")), Reply::Committed);
    assert_eq!(broker.call(null("unknown")), failed(Reason::NoSuchTopic));
}

#[test]
fn commits_wait_for_a_shared_fsync() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a"])), Reply::Stored(1));
    let cursor = broker.fetch_page(fetch("t")).cursor;
    let ids: Vec<_> = (0..500).map(|_| broker.send(commit("t", "g", &cursor))).collect();
    assert!(broker.replies.is_empty());
    let mut jobs = 0;
    while let Some(completion) = broker.raft.run_one() {
        jobs += 1;
        broker.step(Event::Disk(Volume::Raft, completion));
    }
    for id in ids {
        assert_eq!(broker.reply(id), Some(Reply::Committed));
    }
    assert!(jobs <= 4, "{jobs} jobs for 500 commits");
}

#[test]
fn group_limit_rejects_only_new_groups() {
    let mut broker = TestBroker::with_topic();
    let cursor = broker.fetch_page(fetch("t")).cursor;
    let commit_for = |n: usize, cursor: &Bytes| {
        let group = Some(Bytes::from(n.to_string()));
        Request::Commit(Commit { topic: name("t"), group, cursor: Some(cursor.clone()) })
    };
    let ids: Vec<_> =
        (0..limits::GROUPS_PER_TOPIC_MAX).map(|n| broker.send(commit_for(n, &cursor))).collect();
    broker.run_to_idle();
    assert_eq!(broker.replies.len(), ids.len());
    assert!(broker.replies.drain(..).all(|(_, reply)| reply == Reply::Committed));
    assert_eq!(broker.call(commit_for(usize::MAX, &cursor)), failed(Reason::TooManyGroups));
    assert_eq!(broker.call(commit_for(0, &cursor)), Reply::Committed);
}

#[test]
fn metadata_log_failure_fails_the_commit() {
    let mut broker = TestBroker::with_topic();
    let cursor = broker.fetch_page(fetch("t")).cursor;
    broker.raft.fail_writes = Some(ErrorKind::Full);
    assert_eq!(broker.call(commit("t", "g", &cursor)), failed(Reason::Timeout));
    assert_eq!(broker.call(commit("t", "g", &cursor)), failed(Reason::Unavailable));
    broker.raft.fail_writes = None;
    broker.restart();
    assert_eq!(broker.call(commit("t", "g", &cursor)), Reply::Committed);
}
