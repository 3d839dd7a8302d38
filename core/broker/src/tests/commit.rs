//! Committing positions, and where a consumer group's fetch starts.

use types::limits;

use super::*;

fn group_fetch(group: &'static str) -> Fetch {
    Fetch { group: name(group), ..fetch("t") }
}

#[test]
fn group_resumes_from_its_own_committed_position() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a", "b", "c"])), produced(3));
    let page = broker.fetch_page(Fetch { max: 2, ..group_fetch("g") });
    assert_eq!(broker.fetch_page(Fetch { max: 2, ..group_fetch("g") }), page, "fetching commits nothing");
    assert_eq!(broker.call(commit("t", "g", &page.cursor)), Reply::DONE);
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
    assert_eq!(broker.call(commit("t", "g", &start)), Reply::DONE);
    assert_eq!(broker.fetch_page(group_fetch("g")).values, ["b", "c"]);
}

#[test]
fn invalid_commits_are_refused() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(create("other")), Reply::DONE);
    let cursor = broker.fetch_page(fetch("t")).cursor;
    let foreign = broker.fetch_page(fetch("other")).cursor;
    let of_missing_topic = broker.fetch_page(fetch("unknown")).cursor;
    let commit_for = |group: Option<Bytes>| {
        Request::Wire(wire::Request::Commit(Commit { topic: name("t"), group, cursor: Some(cursor.clone()) }))
    };
    assert_eq!(broker.call_as(NO_PERMISSIONS, commit_for(name("g"))), failed(Reason::PermissionDenied));
    assert_eq!(broker.call(commit_for(None)), failed(Reason::InvalidGroup));
    assert_eq!(broker.call(commit_for(Some(vec![b'g'; 256].into()))), failed(Reason::InvalidGroup));
    assert_eq!(broker.call(commit_for(Some(vec![b'g'; 255].into()))), Reply::DONE);
    assert_eq!(broker.call(commit_for(name(""))), Reply::DONE);
    assert_eq!(broker.call(commit("unknown", "g", &cursor)), failed(Reason::NoSuchTopic));
    assert_eq!(broker.call(commit("t", "g", &foreign)), failed(Reason::InvalidCursor));
    assert_eq!(broker.call(commit("t", "g", &Bytes::from_static(b"garbage"))), failed(Reason::InvalidCursor));
    assert_eq!(
        broker.call(commit("t", "g", &of_missing_topic)),
        Reply::DONE,
        "no positions, nothing to change"
    );
    let null = |topic| {
        Request::Wire(wire::Request::Commit(Commit { topic: name(topic), group: name("g"), cursor: None }))
    };
    assert_eq!(broker.call(null("t")), Reply::DONE);
    assert_eq!(broker.call(null("unknown")), failed(Reason::NoSuchTopic));
}

#[test]
fn commits_wait_for_a_shared_fsync() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let cursor = broker.fetch_page(fetch("t")).cursor;
    let ids: Vec<_> = (0..500).map(|_| broker.send(commit("t", "g", &cursor))).collect();
    assert!(broker.replies.is_empty());
    let mut jobs = 0;
    while let Some(completion) = broker.raft.run_one() {
        jobs += 1;
        broker.step(Event::Disk(Volume::Raft, completion));
    }
    for id in ids {
        assert_eq!(broker.reply(id), Some(Reply::DONE));
    }
    assert!(jobs <= 4, "{jobs} jobs for 500 commits");
}

#[test]
fn group_limit_rejects_only_new_groups() {
    let mut broker = TestBroker::with_topic();
    let cursor = broker.fetch_page(fetch("t")).cursor;
    let commit_for = |n: usize, cursor: &Bytes| {
        let group = Some(Bytes::from(n.to_string()));
        Request::Wire(wire::Request::Commit(Commit { topic: name("t"), group, cursor: Some(cursor.clone()) }))
    };
    let ids: Vec<_> =
        (0..limits::GROUPS_PER_TOPIC_MAX).map(|n| broker.send(commit_for(n, &cursor))).collect();
    broker.run_to_idle();
    assert_eq!(broker.replies.len(), ids.len());
    assert!(broker.replies.drain(..).all(|(_, reply)| reply == Reply::DONE));
    assert_eq!(broker.call(commit_for(usize::MAX, &cursor)), failed(Reason::TooManyGroups));
    assert_eq!(broker.call(commit_for(0, &cursor)), Reply::DONE);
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
    assert_eq!(broker.call(commit("t", "g", &cursor)), Reply::DONE);
}

/// Divides the cursor's first position into `parts` spans with alternating offsets.
fn divided(cursor: &Bytes, parts: u64) -> types::cursor::Cursor {
    let mut cursor = types::cursor::Cursor::decode(cursor).unwrap();
    let whole = cursor.positions[0];
    let size = whole.span.size() / parts;
    let part = |index: u64| types::cursor::SpanPosition {
        span: types::KeySpan::new(index * size, (index + 1) * size).unwrap(),
        next: types::Offset(index % 2),
        ..whole
    };
    cursor.positions = (0..parts).map(part).collect();
    cursor
}

#[test]
fn positions_finer_than_the_ranges_are_refused() {
    let mut broker = TestBroker::with_topic();
    let start = broker.fetch_page(fetch("t")).cursor;
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let mut one_piece = divided(&start, 16);
    one_piece.positions.truncate(1);
    for forged in [divided(&start, 2).encode(), divided(&start, 16).encode(), one_piece.encode()] {
        assert_eq!(broker.call(commit("t", "g", &forged)), failed(Reason::InvalidCursor));
        let read = Request::Fetch(Fetch { cursor: Some(forged), ..fetch("t") });
        assert_eq!(broker.call(read), failed(Reason::InvalidCursor));
    }
    for next in [2, 1 << 62] {
        let mut ahead = divided(&start, 1);
        ahead.positions[0].next = types::Offset(next);
        assert_eq!(broker.call(commit("t", "g", &ahead.encode())), failed(Reason::InvalidCursor));
    }
    // Two members could have reached these positions while the topic had two ranges.
    broker.call(split(0));
    broker.call(merge(1, 2));
    broker.restart();
    assert_eq!(broker.call(commit("t", "g", &divided(&start, 2).encode())), Reply::DONE);
    assert_eq!(broker.call(commit("t", "g", &divided(&start, 4).encode())), failed(Reason::InvalidCursor));
}

#[test]
fn inventing_group_names_leaves_room_for_other_users_and_topics() {
    const BUDGET: usize = 128 * 1024;
    let mut broker = TestBroker::with(|config| config.position_bytes_max = BUDGET);
    assert_eq!((broker.call(create("t")), broker.call(create("other"))), (Reply::DONE, Reply::DONE));
    let cursor = broker.fetch_page(fetch("t")).cursor;
    let other = broker.fetch_page(fetch("other")).cursor;
    let consumer = Permissions { consume: true, ..NO_PERMISSIONS };
    let mut invent = |number: usize| {
        let group = Some(format!("g{number}").into());
        broker.call_as(
            consumer,
            Request::Wire(wire::Request::Commit(Commit {
                topic: name("t"),
                group,
                cursor: Some(cursor.clone()),
            })),
        )
    };
    let created = (0..1000).filter(|number| invent(*number) == Reply::DONE).count();
    assert!((100..200).contains(&created), "{created}");
    assert_eq!(invent(1000), failed(Reason::TooManyGroups));
    assert_eq!(invent(0), Reply::DONE, "an existing group keeps working");
    assert!(broker.node.ctx.meta.position_bytes() < BUDGET / 2);
    assert_eq!(broker.call(commit("t", "another-team", &cursor)), Reply::DONE);
    assert_eq!(broker.call_as(consumer, commit("other", "g", &other)), Reply::DONE);
}

#[test]
fn full_positions_refuse_new_groups_and_leave_the_trash() {
    let mut broker = TestBroker::new_on(InMemory, |config| {
        config.position_bytes_max = 32 * 1024;
        config.set_period("trash.retention.ms", Duration::from_secs(3600));
    });
    for topic in ["deleted", "t"] {
        assert_eq!(broker.call(create(topic)), Reply::DONE);
        let cursor = broker.fetch_page(fetch(topic)).cursor;
        assert_eq!(broker.call(commit(topic, "g", &cursor)), Reply::DONE);
    }
    assert_eq!(broker.call(wire::Request::DeleteTopic { topic: name("deleted") }), Reply::DONE);
    let cursor = broker.fetch_page(fetch("t")).cursor;
    for number in 0..100 {
        let group = Some(format!("g{number}").into());
        broker.call(wire::Request::Commit(Commit { topic: name("t"), group, cursor: Some(cursor.clone()) }));
    }
    broker.advance(Duration::from_secs(3));

    assert!(broker.node.gauges().table_refusals[crate::budget::Table::Positions as usize] > 1);
    let lines = broker.log_events.iter().filter(|event| matches!(event, LogEvent::TableFull { .. }));
    assert_eq!(lines.count(), 1);
    let undelete = wire::Request::UndeleteTopic { topic: name("deleted"), id: None, force: false };
    assert_eq!(broker.call(undelete), Reply::DONE);
}
