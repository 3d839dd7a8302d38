//! A non-member of a vnode loads, follows and evicts single topics.

use peer::Message;
use peer::message::follow::{Follow, FollowReply, TopicKey};
use peer::message::replica::{self, ReplicaRequest};
use peer::message::{Observe, ObserveReply};
use types::{RaftIndex, SegmentId, SegmentSeq};
use wire::response::RingStep;

use super::operator::{as_resharding, reshard};
use super::*;
use crate::metadata::follower::{Load, UNKNOWN_NAMES_MAX};

const IDLE: Duration = Duration::from_secs(1);

/// Returns four nodes, the vnode's leader and its non-member.
pub(super) fn with_non_member() -> (Cluster, usize, usize) {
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

pub(super) fn read(cluster: &mut Cluster, node: usize) -> Vec<String> {
    values(cluster.call(node, Request::Fetch(fetch("t"))))
}

/// Returns the response that `node` gives to a peer without hearing from any other node.
fn ask(node: &mut TestBroker, from: usize, message: Message) -> Message {
    node.step(Event::Peer(id(from), PeerEvent::Request { call: CallId(0), message }));
    node.run_to_idle();
    let is_response = |action: &mut Action| matches!(action, Action::SendResponse { call: CallId(0), .. });
    let response = node.outgoing.extract_if(.., is_response).next();
    let Some(Action::SendResponse { message, .. }) = response else { panic!("the request is held") };
    message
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
fn topic_that_is_evicted_during_its_description_is_not_reported_missing() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    cluster.hold(|_, _, message| matches!(message, Message::Job { .. }));
    let describe = wire::Request::DescribeTopic { topic: name("t"), from_range: 0, max: 10 };
    let request = cluster.nodes[outsider].send(Request::Wire(describe));
    cluster.wait_until("it is loaded", |cluster| cluster.has_topic(outsider, "t"));
    cluster.wait_until("it is evicted", |cluster| !cluster.has_topic(outsider, "t"));
    cluster.release();
    cluster.advance(IDLE);
    assert_eq!(cluster.nodes[outsider].reply(request), Some(Reply::Failed(Reason::Unavailable)));
}

#[test]
fn member_that_is_leaving_a_small_cluster_keeps_the_topics_that_it_is_asked_for() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(CLUSTER).unwrap();
    let leaving = (leader + 1) % 3;
    // Otherwise it may be told to drop its replica at once.
    cluster.hold(move |_, to, message| to == leaving && matches!(message, Message::Raft(_)));
    regressions::drain(&mut cluster, leader, leaving);
    cluster.wait_until("it tracks requests while it is still a member", |cluster| {
        cluster.nodes[leaving].node.ctx.follower.tracks_interest()
            && cluster.nodes[leaving].node.ctx.raft.hosts_group(FIRST_VNODE)
    });
    assert_eq!(cluster.call(leaving, create("t")), Reply::DONE);
    cluster.release();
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
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.set("replication.factor", 4));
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
    cluster.disable_trash();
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
        let ctx = &mut cluster.nodes[outsider].node.ctx;
        ctx.follower.want_name(&ctx.meta, &TopicName::new(number.to_string().as_bytes()).unwrap());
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
    cluster.disable_trash();
    assert_eq!(cluster.call(leader, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    cluster.release();
    cluster.deliver_all();
    assert_eq!(id_on(&mut cluster, outsider), id_on(&mut cluster, leader));
    assert!(cluster.nodes[outsider].node.ctx.meta.has_tombstone(old));
}

#[test]
fn observer_is_not_sent_a_cached_snapshot_that_it_would_reject() {
    let (mut cluster, leader, outsider) = with_non_member();
    let snapshot_index = |cluster: &mut Cluster, from, resumed| {
        let request = Observe { vnode: FIRST_VNODE, from, snapshot_progress: Some((resumed, 0)), wait_ms: 0 };
        match ask(&mut cluster.nodes[leader], outsider, Message::Observe(request)) {
            Message::ObserveReply(ObserveReply::SnapshotChunk { index, .. }) => index,
            reply => panic!("{reply:?}"),
        }
    };
    let cached = snapshot_index(&mut cluster, RaftIndex(1), RaftIndex::ZERO);
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    assert_eq!(snapshot_index(&mut cluster, cached, cached), cached);
    assert!(snapshot_index(&mut cluster, cached.next(), cached) > cached);
}

#[test]
fn stale_ring_does_not_hide_a_topic_of_the_new_owner() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.reshard(2);
    let outsider = cluster.join();
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[outsider].ready);
    let leader = cluster.leader(CLUSTER).unwrap();
    let plan = as_resharding(cluster.call(leader, reshard(1, true)));
    let [RingStep::Merge { vnode: donor, into }] = plan.steps[..] else { panic!("{plan:?}") };
    let meta = &cluster.nodes[outsider].node.ctx.meta;
    let names = ["a", "b", "c", "d", "e", "f"].map(|it| (it, TopicName::new(it.as_bytes()).unwrap()));
    let (topic, name) = names.into_iter().find(|(_, name)| meta.vnode_for_name(name) == donor).unwrap();
    cluster.use_topics(&[topic]);

    // The node sees the recipient take over the name, but neither the new ring nor the donor's part.
    cluster.hold(move |from, _, message| match message {
        Message::Observe(_) => from == outsider,
        Message::Follow(follow) => from == outsider && (follow.vnode == donor || !follow.missing.is_empty()),
        _ => false,
    });
    // The polls that are already at a member expire.
    cluster.advance(Duration::from_secs(11));
    as_resharding(cluster.call(leader, reshard(1, false)));
    cluster.wait_until("the donor is gone", |cluster| cluster.nodes[leader].node.ctx.meta.is_removed(donor));
    assert_eq!(cluster.call(leader, create(topic)), Reply::DONE);
    let created = cluster.nodes[leader].node.ctx.meta.topic(&topic.into()).unwrap();
    cluster.with_context(outsider, |ctx| {
        assert_eq!(
            ctx.follower.load(&mut ctx.rt, &ctx.meta, &ctx.raft, &TopicKey::Id(created), Some(id(leader))),
            Load::Pending
        );
    });
    cluster.deliver_all();
    assert!(cluster.nodes[outsider].node.ctx.meta.is_authoritative_for(donor, &name));
    assert!(!cluster.nodes[outsider].node.denies_topic(into, created, &name));
    cluster.release();
    cluster.wait_until("the topic is loaded", |cluster| cluster.has_topic(outsider, topic));
}

#[test]
fn probe_for_a_stray_replica_does_not_load_its_topic() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    let segment = SegmentId { range: cluster.nodes[leader].root_range(), seq: SegmentSeq(0) };
    let probe = Message::Replica(ReplicaRequest { segment, bulk: false, request: replica::Request::Inspect });
    let with_topic = ask(&mut cluster.nodes[leader], outsider, probe.clone());
    assert_eq!(ask(&mut cluster.nodes[outsider], leader, probe), with_topic);
    cluster.advance(IDLE / 2);
    assert!(!cluster.has_topic(outsider, "t"));
}

/// A view does not receive the refused `create`, so it must ask for that index or wait out an idle poll.
fn assert_refused_once_partial(cluster: &mut Cluster, node: usize, create: RequestId) {
    cluster.deliver_all();
    assert!(!cluster.nodes[node].node.ctx.meta.is_partial(FIRST_VNODE));
    assert_eq!(cluster.nodes[node].reply(create), None);
    cluster.nodes[node].node.ctx.rt.config.set_limit("retention.node.bytes", None);
    cluster.advance(IDLE / 2);
    assert_eq!(cluster.nodes[node].reply(create), Some(failed(Reason::AlreadyExists)));
}

#[test]
fn new_view_reaches_the_index_that_the_complete_state_waited_for() {
    let (mut cluster, _, outsider) = with_non_member();
    cluster.keep_complete_views(outsider);
    assert_eq!(cluster.call(outsider, create("t")), Reply::DONE);
    cluster.hold(|_, _, message| matches!(message, Message::ObserveReply(_)));
    let request = cluster.nodes[outsider].send(create("t"));
    assert_refused_once_partial(&mut cluster, outsider, request);
}

#[test]
fn new_view_reaches_the_index_that_the_previous_view_waited_for() {
    let (mut cluster, _, outsider) = with_non_member();
    assert_eq!(cluster.call(outsider, create("t")), Reply::DONE);
    cluster
        .hold(|_, _, message| matches!(message, Message::ObserveReply(ObserveReply::SnapshotChunk { .. })));
    cluster.nodes[outsider].node.ctx.rt.config.set("retention.node.bytes", 1_u64 << 60);
    cluster.wait_until("a snapshot is in flight", |cluster| !cluster.held.is_empty());
    let request = cluster.nodes[outsider].send(create("t"));
    cluster.deliver_all();
    cluster.release();
    cluster.hold(|_, _, message| matches!(message, Message::ObserveReply(_)));
    assert_refused_once_partial(&mut cluster, outsider, request);
}

/// At the limit on wanted keys, the node could load no topic of any other vnode.
#[test]
fn member_tracks_a_bounded_number_of_unknown_names() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(outsider, create("t")), Reply::DONE);
    for number in 0..UNKNOWN_NAMES_MAX {
        let name = TopicName::new(number.to_string().as_bytes()).unwrap();
        let ctx = &mut cluster.nodes[leader].node.ctx;
        ctx.follower.want_name(&ctx.meta, &name);
    }
    assert_eq!(cluster.call(leader, produce("u", &["a"])), failed(Reason::NoSuchTopic));
    assert_eq!(cluster.nodes[leader].node.ctx.follower.wanted_count(), UNKNOWN_NAMES_MAX);
    assert!(read(&mut cluster, leader).is_empty());
    assert_eq!(cluster.nodes[leader].node.ctx.follower.wanted_count(), UNKNOWN_NAMES_MAX + 1);
}

#[test]
fn user_without_access_is_denied_and_loads_nothing() {
    let (mut cluster, leader, outsider) = with_non_member();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    for topic in ["t", "missing"] {
        let requests = [
            create(topic),
            produce(topic, &["a"]),
            Request::Fetch(fetch(topic)),
            Request::Fetch(Fetch { group: name("g"), ..fetch(topic) }),
            wire::Request::NewProducer { topic: name(topic) }.into(),
            wire::Request::Routes { topic: name(topic) }.into(),
            wire::Request::DescribeLayout { topic: name(topic) }.into(),
            wire::Request::DescribeGroup { topic: name(topic), group: name("g") }.into(),
            wire::Request::DeleteTopic { topic: name(topic) }.into(),
        ];
        for request in requests {
            let shown = format!("{request:?}");
            assert_eq!(
                cluster.call_as(outsider, NO_PERMISSIONS, request),
                failed(Reason::PermissionDenied),
                "{shown}"
            );
            assert_eq!(cluster.nodes[outsider].node.ctx.follower.wanted_count(), 0, "{shown}");
        }
    }
}

/// So it goes for a vnode's new member, and for the lease holder when a split begins.
#[test]
fn produce_succeeds_if_a_snapshot_covers_its_segments_registration() {
    let (mut cluster, leader, outsider) = with_non_member();
    let create = wire::Request::CreateFixedTopic {
        topic: name("t"),
        partitions: 1,
        settings: Default::default(),
        dry_run: false,
        assignments: vec![vec![id(outsider)]],
    };
    assert_eq!(cluster.call(leader, create), Reply::DONE);
    cluster.use_topics(&["t"]);
    cluster.advance(Duration::from_secs(1));
    cluster.hold(move |_, to, message| to == outsider && matches!(message, Message::FollowReply(_)));
    let request = cluster.nodes[outsider].send(produce("t", &["a"]));
    cluster.deliver_all();
    assert_eq!(cluster.segments(leader, "t").len(), 1);
    assert_eq!(cluster.nodes[outsider].reply(request), None);
    cluster.keep_complete_views(outsider);
    assert_eq!(cluster.await_reply(outsider, request), produced(1));
}
