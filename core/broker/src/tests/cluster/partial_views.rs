//! A non-member of a vnode loads, follows and evicts single topics.

use peer::Message;
use peer::message::follow::{Follow, FollowReply};

use super::*;

const IDLE: Duration = Duration::from_secs(1);

/// Returns four nodes, the vnode's leader and its non-member.
fn with_non_member() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::with_nodes(4);
    cluster.advance(Duration::from_secs(1));
    let outsider = (0..4).find(|node| cluster.nodes[*node].node.ctx.meta.is_partial(FIRST_VNODE)).unwrap();
    let rt = &mut cluster.nodes[outsider].node.ctx.rt;
    rt.config.topic_idle = IDLE;
    rt.after(IDLE, crate::runtime::tags::Timer::EvictTopics);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    (cluster, leader, outsider)
}

fn values(reply: Reply) -> Vec<String> {
    let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
    Page::decode(fetched).values
}

fn read(cluster: &mut Cluster, node: usize) -> Vec<String> {
    values(cluster.call(node, Request::Fetch(fetch("t"))))
}

#[test]
fn topic_is_loaded_on_demand_and_evicted_when_idle() {
    let (mut cluster, leader, outsider) = with_non_member();
    cluster.rpc_log.clear();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    assert!(!cluster.rpc_log.iter().any(|message| matches!(message, Message::FollowReply(_))));
    for _ in 0..2 {
        assert!(!cluster.has_topic(outsider, "t"));
        assert_eq!(cluster.call(outsider, create("t")), Reply::Failed(Reason::AlreadyExists));
        assert!(cluster.has_topic(outsider, "t"));
        cluster.advance(3 * IDLE);
    }
}

#[test]
fn member_that_is_leaving_a_small_cluster_keeps_the_topics_that_it_is_asked_for() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(CLUSTER).unwrap();
    let leaving = (leader + 1) % 3;
    regressions::drain(&mut cluster, leader, leaving);
    cluster.wait_until("it tracks requests while it is still a member", |cluster| {
        let meta = &cluster.nodes[leaving].node.ctx.meta;
        meta.tracks_interest() && meta.hosts_group(FIRST_VNODE)
    });
    assert_eq!(cluster.call(leaving, create("t")), Reply::DONE);
    cluster.wait_until("it has left", |cluster| cluster.nodes[leaving].node.ctx.meta.is_partial(FIRST_VNODE));
    assert!(cluster.has_topic(leaving, "t"));
}

#[test]
fn held_produces_keep_their_order() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    cluster.hold(|_, _, message| matches!(message, Message::FollowReply(_)));
    let held = ["a", "b"].map(|value| cluster.nodes[outsider].send(produce("t", &[value])));
    cluster.advance(Duration::from_millis(300));
    cluster.release();
    assert_eq!(cluster.call(outsider, produce("t", &["c"])), produced(1));
    assert_eq!(held.map(|id| cluster.nodes[outsider].reply(id)), [Some(produced(1)), Some(produced(1))]);
    assert_eq!(read(&mut cluster, leader), ["a", "b", "c"]);
}

#[test]
fn topic_that_cannot_be_loaded_is_unavailable_and_not_unknown() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    cluster.unobservable = Some(FIRST_VNODE);
    for request in [produce("t", &["a"]), Request::Fetch(fetch("t"))] {
        assert_eq!(cluster.call(outsider, request), Reply::Failed(Reason::Unavailable));
    }
    cluster.unobservable = None;
    assert_eq!(cluster.call(outsider, produce("u", &["a"])), Reply::Failed(Reason::NoSuchTopic));
}

#[test]
fn replica_keeps_its_topic_loaded_across_a_restart() {
    let (mut cluster, leader, outsider) = with_non_member();
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.segment_replicas = 4);
    for topic in ["t", "unused"] {
        assert_eq!(cluster.call(leader, create(topic)), Reply::DONE);
    }
    assert_eq!(cluster.call(leader, produce("t", &["a"])), produced(1));
    cluster.advance(3 * IDLE);
    assert!(cluster.has_topic(outsider, "t"));
    cluster.restart(outsider);
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[outsider].ready);
    assert!(cluster.has_topic(outsider, "t") && !cluster.has_topic(outsider, "unused"));
}

#[test]
fn waiting_fetch_keeps_its_topic_loaded() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    let waiting = cluster.nodes[outsider].send(Request::Fetch(Fetch { wait_ms: 20_000, ..fetch("t") }));
    cluster.advance(4 * IDLE);
    assert!(cluster.has_topic(outsider, "t"));
    assert_eq!(cluster.call(leader, produce("t", &["a"])), produced(1));
    cluster.advance(IDLE);
    assert_eq!(values(cluster.nodes[outsider].reply(waiting).unwrap()), ["a"]);
}

#[test]
fn node_behind_the_journal_learns_of_a_deletion() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(outsider, create("t")), Reply::DONE);
    let topic = cluster.nodes[outsider].node.ctx.meta.topic(&"t".into()).unwrap();
    cluster.isolate(outsider);
    assert_eq!(cluster.call(leader, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    for number in 0..520 {
        assert_eq!(cluster.call(leader, create(format!("{number:0200}").leak())), Reply::DONE);
    }
    cluster.reconnect(outsider);
    cluster.wait_until("the topic is gone", |cluster| !cluster.has_topic(outsider, "t"));
    let is_reset = |it: &Message| matches!(it, Message::FollowReply(FollowReply::Changes(it)) if it.is_reset);
    assert!(
        cluster.rpc_log.iter().any(is_reset) && cluster.nodes[outsider].node.ctx.meta.has_tombstone(topic)
    );
}

#[test]
fn too_many_topics_make_the_view_complete_until_they_are_idle() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    for number in 0..=Follow::KEYS_MAX {
        cluster.nodes[outsider]
            .node
            .ctx
            .meta
            .want_name(&TopicName::new(number.to_string().as_bytes()).unwrap());
    }
    cluster.wait_until("the view is complete", |cluster| cluster.has_topic(outsider, "t"));
    cluster.wait_until("the view is partial", |cluster| !cluster.has_topic(outsider, "t"));
    assert_eq!(cluster.call(outsider, produce("t", &["a"])), produced(1));
    assert_eq!(read(&mut cluster, outsider), ["a"]);
}

#[test]
fn poll_is_repeated_if_only_the_member_saw_a_disconnect() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(outsider, create("t")), Reply::DONE);
    for event in [PeerEvent::Down, PeerEvent::Up] {
        cluster.nodes[leader].step(Event::Peer(id(outsider), event));
    }
    assert_eq!(cluster.call(leader, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    cluster.advance(IDLE / 2);
    assert!(!cluster.has_topic(outsider, "t"));
}

#[test]
fn evicted_topic_is_not_loaded_again_from_a_lagging_member() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    cluster.advance(IDLE);
    let lagging = (0..4).find(|node| ![leader, outsider].contains(node)).unwrap();
    cluster.isolate(lagging);
    assert_eq!(cluster.call(outsider, wire::Request::SealTopic { topic: name("t") }), Reply::DONE);
    cluster.wait_until("the topic is evicted", |cluster| !cluster.has_topic(outsider, "t"));
    cluster.isolate(outsider);
    cluster.connect(outsider, lagging);
    cluster.deliver_all();
    assert_eq!(cluster.call(outsider, produce("t", &["a"])), Reply::Failed(Reason::Unavailable));
    assert!(cluster.has_topic(lagging, "t") && !cluster.has_topic(outsider, "t"));
}

#[test]
fn loaded_name_follows_a_recreated_topic() {
    let (mut cluster, leader, outsider) = with_non_member();
    let id_on = |cluster: &mut Cluster, node: usize| cluster.nodes[node].node.ctx.meta.topic(&"t".into());
    assert_eq!(cluster.call(outsider, create("t")), Reply::DONE);
    let old = id_on(&mut cluster, outsider).unwrap();
    cluster.hold(|_, _, message| matches!(message, Message::FollowReply(_)));
    assert_eq!(cluster.call(leader, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    cluster.release();
    cluster.deliver_all();
    assert_eq!(id_on(&mut cluster, outsider), id_on(&mut cluster, leader));
    assert!(cluster.nodes[outsider].node.ctx.meta.has_tombstone(old));
}
