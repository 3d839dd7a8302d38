//! Rare situations in which the simulator once found a bug. They are set up directly, because any change in
//! the order of events detaches a seed from its bug.

use membership::Status;
use peer::message::primary::WatermarkRequest;
use storage::store::FailReason;
use types::Offset;
use wire::request::NodeChange;

use super::operator::change_node;
use super::repair::{gossip_status, node_index};
use super::*;
use crate::read::high_watermark::publisher::Publisher;

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// Enough names for both of two vnodes to own some.
pub(super) const TOPICS: [&str; 6] = ["t0", "t1", "t2", "t3", "t4", "t5"];

pub(super) fn drain(cluster: &mut Cluster, via: usize, node: usize) {
    let reply = cluster.call(via, change_node(node, NodeChange::Shrink, false));
    assert!(matches!(reply, Reply::Ok(_)), "{reply:?}");
}

/// Three nodes and a topic whose segments have one record each.
fn with_topic(replicas: usize) -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    for config in cluster.nodes.iter_mut().map(|broker| &mut broker.node.ctx.rt.config) {
        config.set("replication.factor", replicas);
        config.segment_bytes = 1;
    }
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster
}

/// Two vnodes, and a node that is a member of neither.
fn with_observer() -> (Cluster, usize) {
    let mut cluster = Cluster::with_nodes(3);
    cluster.reshard(2);
    let observer = cluster.join();
    cluster.wait_until("the observer is ready", |cluster| cluster.nodes[observer].ready);
    (cluster, observer)
}

#[test]
fn leftover_poll_does_not_release_a_query_of_the_next_segment() {
    let (mut cluster, _) = false_end::read_to_the_end(OnDisk, 3);
    let primary = forwarding::primary(&mut cluster, "t");
    let mut publisher = Publisher::default();
    let mut ask = |cluster: &mut Cluster, call, wait_ms| {
        let (segment, _) = cluster.segments(primary, "t").pop().unwrap();
        let request = WatermarkRequest { segment, known_end: Offset(1), wait_ms };
        let Node { ctx, writer, .. } = &mut cluster.nodes[primary].node;
        publisher.on_watermark_request(ctx, writer, id(9), CallId(call), request);
        publisher.publish_watermark(ctx, writer, segment.range);
        std::mem::take(&mut ctx.rt.out)
    };
    assert!(ask(&mut cluster, 1, 30_000).is_empty());
    let range = cluster.segments(primary, "t")[0].0.range;
    let Node { ctx, writer, .. } = &mut cluster.nodes[primary].node;
    writer.roll_active_segment(ctx, range, crate::SealCause::Age);
    assert_eq!(cluster.call(primary, produce("t", &["rolled"])), produced(1));
    cluster.nodes[primary].log.stalled = true;
    assert_eq!(cluster.call(primary, produce("t", &["on the followers only"])), produced(1));
    let answered = ask(&mut cluster, 2, 0);
    assert!(matches!(answered[..], [Action::SendResponse { call: CallId(1), .. }]), "{answered:?}");
}

#[test]
fn draining_node_that_suspects_its_peers_opens_no_segment_on_itself() {
    let mut cluster = with_topic(1);
    drain(&mut cluster, 0, 0);
    (1..3).for_each(|other| gossip_status(&mut cluster, other, Status::Suspect));
    assert_eq!(cluster.call(0, produce("t", &["a"])), failed(Reason::Unavailable));
    assert!(cluster.segments(0, "t").is_empty());
}

#[test]
fn quarantined_only_replica_is_copied_off_a_draining_node() {
    let mut cluster = with_topic(1);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    cluster.wait_until("the segment is sealed", |cluster| cluster.is_fully_replicated(0, "t", 1));
    let (segment, entry) = cluster.segments(0, "t").remove(0);
    let holder = node_index(entry.replicas[0]);
    cluster.nodes[holder].quarantine(segment, FailReason::Other);
    drain(&mut cluster, 0, holder);
    cluster
        .wait_until("it has moved", |cluster| !cluster.segments(0, "t")[0].1.replicas.contains(&id(holder)));
    assert_eq!(cluster.read_all(0, "t"), ["a"]);
}

#[test]
fn leader_changes_no_members_right_after_a_pause() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(CLUSTER).unwrap();
    cluster.nodes.iter_mut().for_each(|node| node.now = node.now.plus(3 * SECOND));
    drain(&mut cluster, leader, (leader + 1) % 3);
    cluster.advance(SECOND * 3 / 2);
    assert_eq!(cluster.voters(CLUSTER), 3);
    cluster.wait_until("the drained node has left", |cluster| cluster.voters(CLUSTER) == 2);
}

#[test]
fn raft_group_does_not_shrink_onto_a_member_that_just_disconnected() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(CLUSTER).unwrap();
    cluster.isolate((leader + 1) % 3);
    drain(&mut cluster, leader, (leader + 2) % 3);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.voters(CLUSTER), 3);
    cluster.reconnect((leader + 1) % 3);
    cluster.wait_until("the drained node has left", |cluster| cluster.voters(CLUSTER) == 2);
}

#[test]
fn proposal_for_a_removed_vnode_follows_its_topic() {
    let (mut cluster, observer) = with_observer();
    cluster.observes_only_first_vnode = Some(observer);
    cluster.isolate(observer);
    cluster.reshard(1);
    cluster.observes_only_first_vnode = None;
    cluster.reconnect_without_catching_up(observer);
    let requests = TOPICS.map(|topic| cluster.nodes[observer].send(create(topic)));
    cluster.advance(3 * SECOND);
    assert_eq!(requests.map(|id| cluster.nodes[observer].reply(id)), TOPICS.map(|_| Some(Reply::DONE)));
}

#[test]
fn committed_proposal_does_not_await_the_entry_of_a_removed_vnode() {
    let (mut cluster, observer) = with_observer();
    cluster.use_topics(&TOPICS);
    let ring = cluster.nodes[observer].node.ctx.meta.cluster().topology().unwrap();
    cluster.unobservable = ring.placements.keys().copied().find(|vnode| *vnode != FIRST_VNODE);
    let mut requests = Vec::from(TOPICS.map(|topic| cluster.nodes[observer].send(create(topic))));
    cluster.advance(SECOND / 10);
    requests.retain(|id| cluster.nodes[observer].reply(*id).is_none());
    assert!(!requests.is_empty() && TOPICS.iter().all(|topic| cluster.has_topic(0, topic)));
    cluster.reshard(1);
    cluster.advance(SECOND);
    assert!(requests.iter().all(|id| cluster.nodes[observer].reply(*id).is_some()));
}

#[test]
fn seal_proposal_that_is_lost_in_a_leader_change_fails_no_produce() {
    for (replicas, commits_late) in [(1, false), (1, true), (3, false), (3, true)] {
        let mut cluster = Cluster::with_nodes(3);
        for node in &mut cluster.nodes {
            let config = &mut node.node.ctx.rt.config;
            config.set("replication.factor", replicas);
            config.segment_bytes = 2_000;
            config.prepare_segments = false;
        }
        cluster.advance(Duration::from_secs(2));
        let on_follower = ["a", "b", "c", "d", "e", "f"].into_iter().find_map(|topic| {
            assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
            assert_eq!(cluster.call(0, produce(topic, &["first"])), produced(1));
            let primary = super::forwarding::primary(&mut cluster, topic);
            (cluster.leader(FIRST_VNODE) != Some(primary)).then_some((topic, primary))
        });
        let (topic, primary) = on_follower.unwrap();
        cluster.hold(move |from, _, message| from == primary && matches!(message, peer::Message::Propose(_)));
        let filler = "x".repeat(2_000);
        let requests = [filler.as_str(), "last"].map(|it| cluster.nodes[primary].send(produce(topic, &[it])));
        cluster.wait_until("the primary proposes the seal", |cluster| !cluster.held.is_empty());
        cluster.answer_proposal(peer::message::ProposeReply::Unknown);
        cluster.hold = None;
        for (from, action) in cluster.held.split_off(usize::from(!commits_late)) {
            cluster.route(from, action);
        }
        cluster.advance(Duration::from_secs(2));
        let node = &mut cluster.nodes[primary];
        assert_eq!(requests.map(|request| node.reply(request)), [Some(produced(1)), Some(produced(1))]);
        assert!(!node.log_events.iter().any(|event| matches!(event, LogEvent::SegmentStuck { .. })));
        let Reply::Fetched(fetched) = cluster.call(primary, Request::Fetch(fetch(topic))) else {
            panic!("no page")
        };
        assert_eq!(Page::decode(fetched).values, ["first", &filler, "last"]);
    }
}
