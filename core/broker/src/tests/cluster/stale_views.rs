//! A node whose metadata or watermark is behind neither skips records nor reports a false end.

use peer::Message;
use types::Offset;
use types::cursor::Cursor;

use super::false_end::read_to_the_end;
use super::forwarding::primary;
use super::members::{commit_cursor, coordinator, fetch_page};
use super::races::{carries_entries, moved_topic, with_observer};
use super::regressions::{SECOND, TOPICS, drain};
use super::remote_positions::{OUTSIDER, cluster_with_outsider};
use super::repair::node_index;
use super::*;

#[test]
fn barrier_on_a_topics_former_vnode_does_not_confirm_its_end() {
    let (mut cluster, stale) = with_observer();
    cluster.keep_complete_views(stale);
    cluster.use_topics(&TOPICS);
    cluster.observes_only_first_vnode = Some(stale);
    cluster.hold(move |_, to, message| to == stale && carries_entries(message));
    cluster.reshard(2);
    let topic = moved_topic(&cluster);
    (0..3).for_each(|node| avoid(&mut cluster.nodes[node].node.ctx, id(stale)));
    assert_eq!(cluster.call(0, produce(topic, &["a"])), produced(1));
    let request = cluster.nodes[stale].send(Request::Fetch(fetch(topic)));
    cluster.deliver_all();
    assert_eq!(cluster.nodes[stale].reply(request), None);
    // The node learns that the topic has left, but nothing from its new vnode.
    cluster.held.retain(|(_, action)| matches!(action, Action::SendResponse { .. }));
    cluster.release();
    cluster.hold(move |_, to, it| to == stale && matches!(it, Message::Raft(_) | Message::RaftBulk(_)));
    assert_eq!(cluster.await_reply(stale, request), failed(Reason::Unavailable));
}

/// Of the two replicas that the reader knows, one is corrupt and the other has moved.
#[test]
fn records_are_not_skipped_because_of_an_outdated_replica_set() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    cluster.nodes.iter_mut().for_each(|broker| broker.node.ctx.rt.config.set("replication.factor", 2));
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    assert!(matches!(cluster.call(0, split(0)), Reply::Ok(_)));
    cluster.wait_until("the segment is sealed", |cluster| cluster.is_fully_replicated(0, "t", 2));
    cluster.advance(15 * SECOND);
    let (segment, entry) = cluster.segments(0, "t").remove(0);
    let [corrupt, leaving] = [0, 1].map(|at| node_index(entry.replicas[at]));
    let stale = cluster.join();
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[stale].ready);
    cluster.keep_complete_views(stale);
    // Expired permissions would refuse the fetches with the same error.
    cluster.nodes[stale].node.ctx.rt.config.permissions_age_max = 300 * SECOND;
    // Keeps the new replica off the stale node.
    drain(&mut cluster, corrupt, stale);
    cluster.advance(SECOND);
    cluster.hold(move |_, to, message| to == stale && carries_entries(message));
    drain(&mut cluster, corrupt, leaving);
    cluster.wait_until("the replica has moved", |cluster| cluster.extent(leaving, segment).is_none());
    assert_eq!(cluster.segments(stale, "t")[0].1.replicas, entry.replicas);
    // Keeps repair from rebuilding it.
    cluster.hold(move |from, to, message| {
        to == stale && carries_entries(message) || from != stale && matches!(message, Message::Replica(_))
    });
    cluster.nodes[corrupt].log.flip(&format!("{segment}/00000000000000000000.log"), 80);
    // A barrier that has failed confirms nothing for the next fetch.
    for _ in 0..2 {
        let reply = cluster.call(stale, Request::Fetch(fetch("t")));
        assert_eq!(reply, failed(Reason::Unavailable));
        let is_skip = |event: &LogEvent| {
            matches!(event, LogEvent::Maintenance(crate::api::maintenance_config::LogEvent::Skipped { .. }))
        };
        assert!(!cluster.nodes[stale].log_events.iter().any(is_skip));
    }
    cluster.release();
    assert_eq!(fetch_page(&mut cluster, stale, &fetch("t")).values, ["a"]);
}

#[test]
fn late_poll_reply_does_not_lower_a_fresh_watermark() {
    let (mut cluster, at_end) = read_to_the_end(InMemory, 3);
    cluster.advance(15 * SECOND);
    let primary = primary(&mut cluster, "t");
    let leader = coordinator(&cluster);
    let node = (0..3).find(|node| ![primary, leader].contains(node)).unwrap();
    // The second fetch leaves a watermark poll behind.
    for wait_ms in [0, 100] {
        assert!(fetch_page(&mut cluster, node, &Fetch { wait_ms, ..at_end.clone() }).values.is_empty());
    }
    cluster.hold(|_, _, message| matches!(message, Message::WatermarkReply(_)));
    assert_eq!(cluster.call(primary, produce("t", &["a"])), produced(1));
    let (from, late) = cluster.held.pop().unwrap();
    // A cursor from the primary would be ahead of the cached watermark, and cause an early query.
    cluster.hold = None;
    let cursor = Some(fetch_page(&mut cluster, node, &at_end).cursor);
    assert_eq!(cluster.call(primary, produce("t", &["b"])), produced(1));
    // The late reply arrives after the expired fetch's query is answered, and before its final pass.
    cluster.hold(|_, _, message| matches!(message, Message::ReadIndexReply(_)));
    let request = cluster.nodes[node].send(Request::Fetch(Fetch { cursor, wait_ms: 100, ..at_end }));
    cluster.advance(SECOND / 5);
    cluster.route(from, late);
    cluster.deliver_all();
    cluster.release();
    cluster.deliver_all();
    let reply = cluster.nodes[node].reply(request);
    assert!(matches!(reply, Some(Reply::Fetched(Fetched { count: 1, .. }))), "{reply:?}");
}

/// The node would refuse the acknowledgement of its own cursor.
#[test]
fn stream_does_not_start_at_positions_in_ranges_that_its_node_has_not_seen() {
    let mut cluster = cluster_with_outsider();
    cluster.hold(|_, _, message| matches!(message, Message::Positions(_)));
    let consumer = Membership { member: None, ..member("g", "") };
    let request = subscription(consumer, 0, 0);
    let stream = cluster.nodes[OUTSIDER].send(Request::OpenStream(request));
    cluster.wait_until("the node asks for the positions", |cluster| !cluster.held.is_empty());
    let (from, query) = cluster.held.remove(0);
    cluster.hold(|_, to, message| to == OUTSIDER && matches!(message, Message::FollowReply(_)));
    assert!(matches!(cluster.call(0, split(3)), Reply::Ok(_)));
    cluster.advance(SECOND / 5);
    let end = fetch_page(&mut cluster, 0, &Fetch { max: 1000, ..fetch("t") }).cursor;
    let mut cursor = Cursor::decode(&end).unwrap();
    assert_eq!(cursor.positions.len(), 5);
    cursor.positions.iter_mut().for_each(|position| position.next = Offset::ZERO);
    commit_cursor(&mut cluster, 0, &cursor.encode());
    cluster.route(from, query);
    cluster.advance(SECOND / 2);
    if cluster.nodes[OUTSIDER].pushes.is_empty() {
        cluster.release();
        cluster.advance(SECOND / 2);
    }
    let Fetched { cursor, count, .. } = cluster.nodes[OUTSIDER].pushes.remove(0).1;
    let ack = Request::AckStream { stream: stream.number, cursor: Some(cursor), count, held_ms: 0 };
    assert_eq!(cluster.call(OUTSIDER, ack), Reply::Acked);
}

/// A coordinator resigns once its topic has moved to another vnode, and its streams go on under the new one.
#[test]
fn former_coordinator_does_not_start_a_stream_at_positions_that_it_fetched_earlier() {
    let mut cluster = Cluster::with_nodes(5);
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
        assert_eq!(cluster.call(0, produce(topic, &["a"])), produced(1));
    }
    cluster.advance(15 * SECOND);
    let former = cluster.leader(FIRST_VNODE).unwrap();
    let broker = &mut cluster.nodes[former];
    let streams = TOPICS.map(|topic| {
        ["owner", "next"].map(|it| {
            let consumer = Membership { topic: name(topic), ..member("g", it) };
            broker.send(Request::OpenStream(subscription(consumer, 0, 0)))
        })
    });
    cluster.advance(SECOND);
    // Until a topic has moved to a vnode of which the node is no member.
    for count in 2..=16 {
        cluster.reshard(count);
        cluster.advance(SECOND / 2);
        let mut vnodes = cluster.nodes[former].node.ctx.meta.vnodes();
        if vnodes.any(|vnode| vnode.is_partial() && vnode.topics().next().is_some()) {
            break;
        }
    }
    let meta = &mut cluster.nodes[former].node.ctx.meta;
    let is_remote = |topic: &str| {
        meta.topic_by_name(&TopicName::new(topic.as_bytes()).unwrap())
            .is_some_and(|(id, _)| !meta.holds_positions(id))
    };
    let (topic, [owner, next]) = TOPICS.into_iter().zip(streams).find(|(topic, _)| is_remote(topic)).unwrap();
    let page = fetch_page(&mut cluster, former, &Fetch { group: name("g"), ..fetch(topic) });
    assert_eq!(cluster.call((former + 1) % 5, commit(topic, "g", &page.cursor)), Reply::DONE);
    assert_eq!(cluster.call(former, Request::CloseStream { stream: owner.number }), Reply::DONE);
    cluster.advance(SECOND);
    let broker = &cluster.nodes[former];
    assert!(broker.pushes.iter().all(|(stream, _)| *stream != next), "the record is committed");
    assert_eq!(cluster.call(former, produce(topic, &["b"])), produced(1));
    cluster.wait_until("the stream gets only the new record", |cluster| {
        cluster.nodes[former].pushes.iter().any(|(stream, page)| *stream == next && page.count == 1)
    });
}
