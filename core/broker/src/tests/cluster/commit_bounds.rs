//! No request stores or reads from a position beyond the committed end, and no stale node refuses a valid one.

use peer::Message;
use types::cursor::{Cursor, SpanPosition};
use wire::request::{ResetGroup, Subject};

use super::forwarding::primary;
use super::members::fetch_page;
use super::*;

/// Three records, the cursor after them, their primary, and a node that is neither primary nor leader.
fn start() -> (Cluster, Bytes, usize, usize) {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a", "b", "c"])), produced(3));
    let primary = primary(&mut cluster, "t");
    let other = (0..3).find(|node| *node != primary && Some(*node) != cluster.leader(FIRST_VNODE)).unwrap();
    let end = fetch_page(&mut cluster, primary, &fetch("t")).cursor;
    (cluster, end, primary, other)
}

fn at(cursor: &Bytes, next: u64) -> Bytes {
    let mut cursor = Cursor::decode(cursor).unwrap();
    cursor.positions[0].next = types::Offset(next);
    cursor.encode()
}

fn reset(group: &'static str, cursor: Option<Bytes>) -> ResetGroup {
    ResetGroup {
        topic: name("t"),
        group: name(group),
        cursor,
        source_group: None,
        force: true,
        dry_run: false,
    }
}

fn unread(cluster: &mut Cluster, node: usize) -> Vec<String> {
    fetch_page(cluster, node, &Fetch { group: name("g"), ..fetch("t") }).values
}

/// Opens a stream, and returns a function that makes its acknowledgements.
fn open(cluster: &mut Cluster, node: usize, member: wire::Str) -> impl Fn(Bytes) -> Request + use<> {
    let consumer = Membership { topic: name("t"), group: name("g"), member };
    let request = Request::OpenStream(subscription(consumer, 1, 1));
    let stream = cluster.nodes[node].send(request).number;
    cluster.advance(Duration::from_secs(2));
    move |cursor| Request::AckStream { stream, cursor: Some(cursor), count: 0, held_ms: 0 }
}

#[test]
fn every_request_on_every_node_refuses_a_position_beyond_the_end() {
    let (mut cluster, end, primary, _) = start();
    let of_member = Fetch { group: name("g"), member: name("m0"), ..fetch("t") };
    let of_member = fetch_page(&mut cluster, 0, &of_member).cursor;
    let acks = [(0, "m0"), (1, "m1"), (2, "m2")].map(|(node, member)| open(&mut cluster, node, name(member)));
    for state in ["active", "sealed", "retired"] {
        match state {
            "sealed" => cluster.restart(primary),
            "retired" => assert!(matches!(cluster.call(0, split(0)), Reply::Ok(_))),
            _ => {}
        }
        cluster.advance(Duration::from_secs(3));
        for (node, ack) in acks.iter().enumerate() {
            for next in [4, 1_000_000, u64::MAX] {
                let to = |group| reset(group, Some(at(&end, next)));
                let requests = [
                    commit("t", "g", &at(&end, next)),
                    commit("t", "g", &at(&of_member, next)),
                    wire::Request::ResetGroup(to("g")).into(),
                    wire::Request::ResetGroup(ResetGroup { dry_run: true, ..to("g") }).into(),
                    wire::Request::CreateGroup(to("new")).into(),
                ];
                let ack = (state == "active").then(|| ack(at(&of_member, next)));
                for request in requests.into_iter().chain(ack) {
                    let case = format!("{state}, node {node}, offset {next}: {request:?}");
                    assert_eq!(cluster.call(node, request), failed(Reason::InvalidCursor), "{case}");
                }
            }
            assert_eq!(cluster.call(node, commit("t", "other", &end)), Reply::DONE);
        }
    }
    assert_eq!(unread(&mut cluster, 0), ["a", "b", "c"]);
}

#[test]
fn only_a_commit_ahead_of_the_cached_watermark_asks_the_primary() {
    let (mut cluster, end, primary, other) = start();
    fetch_page(&mut cluster, other, &fetch("t"));
    assert_eq!(cluster.call(primary, produce("t", &["d"])), produced(1));
    for (next, queries) in [(3, 0), (4, 1)] {
        cluster.rpc_log.clear();
        assert_eq!(cluster.call(other, commit("t", "g", &at(&end, next))), Reply::DONE);
        let is_query =
            |it: &&Message| matches!(it, Message::Watermark(_) | Message::ReadIndex { vnode: FIRST_VNODE });
        assert_eq!(cluster.rpc_log.iter().filter(is_query).count(), queries);
    }
}

#[test]
fn node_that_missed_a_segment_accepts_a_commit_in_it() {
    let (mut cluster, _, primary, other) = start();
    assert_eq!(cluster.call(other, create("u")), Reply::DONE);
    cluster.isolate(other);
    cluster.deliver_all();
    assert_eq!(cluster.call(primary, produce("u", &["a"])), produced(1));
    let end = fetch_page(&mut cluster, primary, &fetch("u")).cursor;
    assert_eq!(cluster.call(other, commit("u", "g", &end)), failed(Reason::Unavailable));
    cluster.reconnect_without_catching_up(other);
    assert_eq!(cluster.call(other, commit("u", "g", &end)), Reply::DONE);
}

#[test]
fn commit_outlasts_a_failover() {
    let (mut cluster, end, primary, other) = start();
    cluster.isolate(primary);
    assert_eq!(cluster.call(other, commit("t", "g", &end)), Reply::DONE);
}

#[test]
fn silent_primary_blocks_only_positions_that_move() {
    let (mut cluster, end, primary, other) = start();
    assert_eq!(cluster.call(primary, commit("t", "g", &at(&end, 2))), Reply::DONE);
    cluster.hold(|_, _, message| matches!(message, Message::Watermark(_)));
    assert_eq!(cluster.call(other, commit("t", "g", &end)), failed(Reason::Unavailable));
    assert_eq!(cluster.call(other, commit("t", "g", &at(&end, 2))), Reply::DONE);
}

#[test]
fn acknowledgement_does_not_overtake_one_that_is_being_checked() {
    let (mut cluster, end, primary, other) = start();
    let ack = open(&mut cluster, other, None);
    assert_eq!(cluster.call(primary, produce("t", &["d"])), produced(1));
    let ids = [4, 2].map(|next| cluster.nodes[other].send(ack(at(&end, next))));
    cluster.deliver_all();
    assert_eq!(ids.map(|id| cluster.nodes[other].reply(id)), [Some(Reply::Acked), Some(Reply::Acked)]);
    assert_eq!(unread(&mut cluster, other), ["c", "d"]);
}

#[test]
fn held_commit_ends_with_its_connection() {
    let (mut cluster, end, _, other) = start();
    let held = cluster.nodes[other].send(commit("t", "g", &end));
    cluster.nodes[other].step(Event::Disconnected(held.connection));
    assert_eq!(cluster.nodes[other].reply(held), Some(failed(Reason::Unavailable)));
    cluster.advance(Duration::from_secs(1));
    assert_eq!(unread(&mut cluster, other), ["a", "b", "c"]);
}

#[test]
fn stored_position_beyond_the_end_is_explained_and_not_copied() {
    let (mut cluster, end, _, other) = start();
    let Cursor { topic, positions, .. } = Cursor::decode(&at(&end, 4)).unwrap();
    let stored = metadata::vnode::Commit::new(topic, "g".into(), positions, cluster.nodes[0].wall);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.nodes[leader].apply_command(&Command::CommitPositions { commits: vec![stored] });
    cluster.advance(Duration::from_secs(1));
    let cause = |cluster: &mut Cluster| {
        let subject = Subject::Group { topic: name("t"), group: name("g") };
        let reply = cluster.call(other, wire::Request::Explain(subject));
        let Reply::Ok(Payload::Explanation(explanation)) = reply else { panic!("{reply:?}") };
        explanation.cause
    };
    assert_eq!(cause(&mut cluster), "position_beyond_end");
    let _ack = open(&mut cluster, other, name("m"));
    assert!(matches!(cluster.nodes[other].ended_streams[..], [(_, Reason::PositionBeyondEnd)]));
    let copy = ResetGroup { source_group: name("g"), ..reset("new", None) };
    assert_eq!(cluster.call(other, wire::Request::CreateGroup(copy)), failed(Reason::InvalidCursor));
    assert!(matches!(cluster.call(other, wire::Request::ResetGroup(reset("g", Some(end)))), Reply::Ok(_)));
    assert_eq!(cause(&mut cluster), "caught_up");
}

#[test]
fn single_node_checks_commits_before_it_has_sealed_its_stale_segment() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a", "b"])), produced(2));
    let end = broker.fetch_page(fetch("t")).cursor;
    broker.restart_and_run_jobs(0);
    while !broker.ready {
        assert_eq!(broker.run_jobs(1), 0);
    }
    let valid = broker.send(commit("t", "g", &end));
    let beyond = broker.send(commit("t", "h", &at(&end, 3)));
    broker.run_to_idle();
    assert_eq!(broker.reply(valid), Some(Reply::DONE));
    broker.advance(Duration::from_secs(1));
    assert_eq!(broker.reply(beyond), Some(failed(Reason::InvalidCursor)));
}

#[test]
fn commit_fails_at_once_if_the_only_replica_is_unreadable() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a", "b"])), produced(2));
    let end = broker.fetch_page(fetch("t")).cursor;
    broker.restart_and_run_jobs(0);
    while !broker.ready {
        assert_eq!(broker.run_jobs(1), 0);
    }
    broker.log.fail_reads = Some(storage::disk::ErrorKind::Io);
    let request = broker.send(commit("t", "g", &end));
    broker.run_to_idle();
    assert_eq!(broker.reply(request), Some(failed(Reason::Unavailable)));
}

#[test]
fn fetch_beyond_the_end_fails_at_once_on_every_node() {
    let (mut cluster, end, primary, _) = start();
    for state in ["active", "sealed", "retired"] {
        match state {
            "sealed" => cluster.restart(primary),
            "retired" => assert!(matches!(cluster.call(0, split(0)), Reply::Ok(_))),
            _ => {}
        }
        cluster.advance(Duration::from_secs(3));
        for node in 0..3 {
            for (next, wait_ms) in [(4, 0), (4, 30_000), (u64::MAX, 0)] {
                let request = Fetch { cursor: Some(at(&end, next)), wait_ms, ..fetch("t") };
                let id = cluster.nodes[node].send(Request::Fetch(request));
                cluster.advance(Duration::from_millis(200));
                assert_eq!(cluster.nodes[node].reply(id), Some(failed(Reason::PositionBeyondEnd)), "{state}");
            }
        }
    }
}

#[test]
fn records_of_another_range_do_not_hide_a_position_beyond_the_end() {
    let mut cluster = members::cluster_with_four_ranges(InMemory);
    let cursor = Some(at(&fetch_page(&mut cluster, 0, &fetch("t")).cursor, 1000));
    members::produce_numbered(&mut cluster, 0, 0..40);
    // Successive fetches start with different ranges.
    for node in [0, 0, 1, 1, 2, 2] {
        let request = Request::Fetch(Fetch { cursor: cursor.clone(), ..fetch("t") });
        assert_eq!(cluster.call(node, request), failed(Reason::PositionBeyondEnd));
    }
}

#[test]
fn stale_node_serves_a_cursor_that_is_ahead_of_it() {
    let (mut cluster, end, primary, other) = start();
    fetch_page(&mut cluster, other, &fetch("t"));
    assert_eq!(cluster.call(primary, produce("t", &["d", "e"])), produced(2));
    let request = Fetch { cursor: Some(at(&end, 4)), ..fetch("t") };
    assert_eq!(fetch_page(&mut cluster, other, &request).values, ["e"]);

    assert_eq!(cluster.call(other, create("u")), Reply::DONE);
    cluster.isolate(other);
    cluster.deliver_all();
    assert_eq!(cluster.call(primary, produce("u", &["a", "b"])), produced(2));
    let cursor = Some(at(&fetch_page(&mut cluster, primary, &fetch("u")).cursor, 1));
    let request = Fetch { cursor, ..fetch("u") };
    assert_eq!(cluster.call(other, Request::Fetch(request.clone())), failed(Reason::Unavailable));
    cluster.reconnect_without_catching_up(other);
    assert_eq!(fetch_page(&mut cluster, other, &request).values, ["b"]);
}

/// Two followers are a quorum, so they apply a split that the leader has not written yet.
#[test]
fn coordinator_that_is_behind_does_not_call_a_cursor_invalid() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let other = (cluster.leader(FIRST_VNODE).unwrap() + 1) % 3;
    let of_member = Fetch { group: name("g"), member: name("m"), ..fetch("t") };
    let whole = Cursor::decode(&fetch_page(&mut cluster, other, &of_member).cursor).unwrap();
    let parent = whole.positions[0];
    let (low, _) = parent.span.split().unwrap();
    let in_parent = SpanPosition { span: low, ..parent };
    let in_child = SpanPosition { range: types::RangeSeq(1), ..in_parent };
    let commits = [in_parent, in_child]
        .map(|at| commit("t", "g", &Cursor { positions: vec![at], ..whole.clone() }.encode()));
    assert_eq!(cluster.call(other, commits[0].clone()), failed(Reason::InvalidCursor));

    cluster.stalled_disk = cluster.leader(FIRST_VNODE);
    cluster.nodes[other].send(split(0));
    cluster.wait_until("the follower knows the split", |cluster| {
        cluster.nodes[other].node.ctx.meta.knows_positions(whole.topic, &[in_child])
    });
    for request in commits.clone() {
        assert_eq!(cluster.call(other, request), failed(Reason::Unavailable));
    }
    cluster.stalled_disk = None;
    cluster.advance(Duration::from_secs(1));
    for request in commits {
        assert_eq!(cluster.call(other, request), Reply::DONE);
    }
}
