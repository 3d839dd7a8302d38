//! Deleting or sealing a topic fences its primaries, and stale nodes do not mistake it for its successor.

use metadata::vnode::Life;
use peer::Message;
use wire::Request as R;
use wire::response::Verdict;

use super::admin_order::lag;
use super::explain::{as_explanation, explain_range, text};
use super::forwarding::primary;
use super::members::fetch_page;
use super::races::make_leader;
use super::regressions::SECOND;
use super::repair::node_index;
use super::*;

pub(super) fn delete() -> R {
    R::DeleteTopic { topic: name("t") }
}

fn state(cluster: &Cluster, node: usize) -> Option<Life> {
    let found = cluster.nodes[node].node.ctx.meta.topic_by_name(&TopicName::new(b"t").unwrap());
    found.map(|(_, row)| row.life)
}

/// Nodes that are all Raft members, and a record in "t". Returns the vnode's leader and the replicas.
pub(super) fn with_record(nodes: usize, replicas: usize) -> (Cluster, usize, Vec<usize>) {
    let mut cluster = Cluster::new_with(|config| {
        config.set("vnode.replication.factor", nodes);
        config.set("replication.factor", replicas);
    });
    for _ in 1..nodes {
        let node = cluster.join();
        let config = &mut cluster.nodes[node].node.ctx.rt.config;
        config.set("vnode.replication.factor", nodes);
        config.set("replication.factor", replicas);
    }
    cluster.wait_until("all nodes vote", |it| {
        [CLUSTER, FIRST_VNODE].map(|group| it.voters(group)) == [nodes; 2]
    });
    cluster.advance(SECOND);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["old"])), produced(1));
    let set: Vec<usize> = cluster.segments(0, "t")[0].1.replicas.iter().copied().map(node_index).collect();
    let leader = (0..nodes).find(|node| !set.iter().take(2).any(|it| it == node)).unwrap();
    [CLUSTER, FIRST_VNODE].into_iter().for_each(|group| make_leader(&mut cluster, group, leader));
    (cluster, leader, set)
}

fn recreate(cluster: &mut Cluster, node: usize) {
    assert_eq!(cluster.call(node, delete()), Reply::DONE);
    assert_eq!(cluster.call(node, create("t")), Reply::DONE);
}

#[track_caller]
fn assert_retriable(reply: &Reply) {
    assert!(matches!(reply, Reply::Failed(reason) if reason.is_retriable()), "{reply:?}");
}

#[test]
fn quorum_of_stale_replicas_acknowledges_nothing_after_a_deletion_or_seal() {
    for (replicas, seals) in [(3, false), (1, false), (3, true), (1, true)] {
        let (mut cluster, leader, set) = with_record(5, replicas);
        let stale: Vec<usize> = set.iter().copied().take(2).collect();
        cluster.hold(move |_, to, message| stale.contains(&to) && races::carries_entries(message));
        if seals {
            let sealed = cluster.nodes[leader].send(R::SealTopic { topic: name("t") });
            cluster.deliver_all();
            // The next leader has to start the failover.
            let next = (0..5).find(|node| *node != leader && !set.contains(node)).unwrap();
            make_leader(&mut cluster, FIRST_VNODE, next);
            assert_eq!(cluster.await_reply(leader, sealed), Reply::DONE);
        } else {
            recreate(&mut cluster, leader);
        }
        assert_eq!(state(&cluster, set[0]), Some(Life::Open));
        let request = cluster.nodes[set[0]].send(produce("t", &["new"]));
        cluster.advance(SECOND);
        cluster.release();
        assert_retriable(&cluster.await_reply(set[0], request));
        let (reply, value) = if seals { (failed(Reason::Unroutable), "old") } else { (produced(1), "new") };
        assert_eq!(cluster.call(set[0], produce("t", &["new"])), reply);
        assert_eq!(fetch_page(&mut cluster, leader, &fetch("t")).values, [value]);
    }
}

#[test]
fn primary_that_knows_only_of_the_closure_stores_in_the_new_topic() {
    let (mut cluster, leader, set) = with_record(3, 3);
    cluster.hold(|_, _, message| matches!(message, Message::ConfirmClosedReply(_) | Message::Propose(_)));
    let deleted = cluster.nodes[leader].send(delete());
    cluster.deliver_all();
    cluster.release();
    lag(&mut cluster, set[0]);
    assert_eq!(cluster.await_reply(leader, deleted), Reply::DONE);
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    assert!(state(&cluster, set[0]).is_some_and(Life::is_deleted));
    let request = cluster.nodes[set[0]].send(produce("t", &["new"]));
    cluster.release();
    assert_eq!(cluster.await_reply(set[0], request), produced(1));
    assert_eq!(fetch_page(&mut cluster, leader, &fetch("t")).values, ["new"]);
}

#[test]
fn deletion_waits_for_a_cut_off_quorum_and_names_it() {
    let (mut cluster, leader, set) = with_record(5, 3);
    set[..2].iter().for_each(|node| cluster.isolate(*node));
    cluster.connect(set[0], set[1]);
    assert_eq!(cluster.call(set[2], delete()), failed(Reason::TopicDeleting));
    assert_eq!(cluster.call(leader, create("t")), failed(Reason::TopicDeleting));
    let report = as_explanation(cluster.call(set[2], explain_range(0)));
    assert_eq!((text(&report.cause), report.verdict), ("topic_deleting", Verdict::Stalled));
    assert!(set[..2].iter().all(|node| text(&report.text).contains(&format!("n{node}"))), "{report:?}");

    // A second replica is enough.
    (0..5).filter(|node| !set[..2].contains(node)).for_each(|node| cluster.connect(node, set[1]));

    cluster.wait_until("the topic is gone", |cluster| state(cluster, leader).is_none());
}

#[test]
fn seal_that_cannot_fence_a_primary_says_so() {
    let (mut cluster, leader, set) = with_record(3, 1);
    cluster.isolate(set[0]);
    assert_eq!(cluster.call(leader, R::SealTopic { topic: name("t") }), failed(Reason::Timeout));
    let report = as_explanation(cluster.call(leader, explain_range(0)));
    assert_eq!(text(&report.cause), "topic_not_fenced");
}

#[test]
fn node_confirms_only_the_deletion_that_it_has_applied() {
    let (mut cluster, leader, _) = with_record(3, 3);
    let topic = cluster.nodes[leader].root_range().topic;
    let confirms = |cluster: &Cluster, undeletes| {
        crate::maintenance::confirm_closed(&cluster.nodes[leader].node.ctx, topic, undeletes)
            == Message::ConfirmClosedReply(true)
    };
    assert!(!confirms(&cluster, 0));
    cluster.succeed(leader, delete());
    assert!(confirms(&cluster, 0));
    assert!(!confirms(&cluster, 1), "it would accept records again before it applies that deletion");
}

#[test]
fn deletion_is_resumed_after_an_election_a_restart_and_a_reshard() {
    for interruption in 0..3 {
        let (mut cluster, leader, _) = with_record(3, 1);
        let topics = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
        for topic in topics {
            assert_eq!(cluster.call(leader, create(topic)), Reply::DONE);
            assert_eq!(cluster.call(leader, produce(topic, &["a"])), produced(1));
        }
        cluster.hold(|_, _, message| matches!(message, Message::ConfirmClosed { .. } | Message::Replica(_)));
        for topic in topics {
            cluster.nodes[leader].send(R::DeleteTopic { topic: name(topic) });
        }
        cluster.advance(11 * SECOND);
        let remains = |cluster: &Cluster| topics.iter().any(|topic| cluster.has_topic(leader, topic));
        assert!(remains(&cluster));
        match interruption {
            0 => make_leader(&mut cluster, FIRST_VNODE, (leader + 1) % 3),
            1 => (0..3).for_each(|node| cluster.restart(node)),
            _ => cluster.reshard(4),
        }
        if interruption == 1 {
            cluster.hold = None;
        } else {
            cluster.release();
        }
        cluster.wait_until("the topics are gone", |it| it.nodes[leader].ready && !remains(it));
    }
}

#[test]
fn deletion_takes_no_replica_request_however_many_ranges_there_are() {
    let (mut cluster, leader, _) = with_record(3, 3);
    (0..31).for_each(|range| drop(cluster.call(leader, split(range))));
    (0..32).for_each(|_| assert_eq!(cluster.call(leader, produce("t", &["a"])), produced(1)));
    cluster.advance(SECOND);
    let open = cluster.segments(leader, "t").into_iter().filter(|(_, row)| row.is_active());
    let mut others: SortedSet<_> = open.map(|(_, row)| row.replicas[0]).collect();
    others.remove(&id(leader));
    assert!(!others.is_empty());
    cluster.rpc_log.clear();
    let started = cluster.nodes[leader].now;
    cluster.disable_trash();
    assert_eq!(cluster.call(leader, delete()), Reply::DONE);
    assert!(cluster.nodes[leader].now.since(started) < SECOND / 5);
    let sent =
        cluster.rpc_log.iter().filter(|it| matches!(it, Message::ConfirmClosed { .. } | Message::Replica(_)));
    // A primary is asked again if it has not applied the deletion yet.
    let sent = sent.count();
    assert!((others.len()..=2 * others.len()).contains(&sent), "{sent} requests to {others:?}");
}

#[test]
fn stale_node_does_not_answer_for_the_old_topic() {
    for (case, keeps) in (0..6).flat_map(|case| [(case, false), (case, true)]) {
        let (mut cluster, leader, set) = with_record(3, 3);
        if !keeps {
            cluster.disable_trash();
        }
        let cursor = fetch_page(&mut cluster, set[1], &fetch("t")).cursor;
        lag(&mut cluster, set[1]);
        recreate(&mut cluster, leader);
        let requests = [
            Request::Fetch(fetch("t")),
            delete().into(),
            Request::Fetch(Fetch { cursor: Some(cursor.clone()), ..fetch("t") }),
            commit("t", "g", &cursor),
            split(0),
            R::SeekTime { topic: name("t"), at_ms: u64::MAX }.into(),
        ];
        let request = cluster.nodes[set[1]].send(requests[case].clone());
        cluster.deliver_all();
        cluster.release();
        match (case, cluster.await_reply(set[1], request)) {
            (0, reply) => assert!(matches!(&reply, Reply::Fetched(page) if page.count == 0), "{reply:?}"),
            (1, reply) => assert_eq!((reply, state(&cluster, leader)), (Reply::DONE, None)),
            (_, reply) => assert_retriable(&reply),
        }
    }
}

/// After a restart, a node that is no member of the vnode has neither the topic nor its tombstone.
#[test]
fn stale_primary_cannot_create_a_first_replica_after_the_deletion() {
    let mut cluster = Cluster::with_nodes(4);
    let observer = (0..4).find(|node| !cluster.nodes[*node].node.ctx.raft.hosts_group(FIRST_VNODE)).unwrap();
    let topic = ["a", "b", "c", "d", "e", "f", "g", "h"].into_iter().find(|topic| {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
        assert_eq!(cluster.call(0, produce(topic, &["old"])), produced(1));
        ![0, observer].contains(&primary(&mut cluster, topic))
    });
    let topic = topic.unwrap();
    let stale = primary(&mut cluster, topic);
    let segment = cluster.segments(0, topic)[0].0;
    lag(&mut cluster, stale);
    cluster.disable_trash();
    assert_eq!(cluster.call(0, R::DeleteTopic { topic: name(topic) }), Reply::DONE);
    cluster.advance(SECOND);
    cluster.restart(observer);
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[observer].ready);
    let base = types::Offset::ZERO;
    let epoch = crate::replica::EPOCH_FIRST;
    let create =
        storage::store::Request::Create { segment, base, epoch, expect_full: false, rebuilding: false };
    let ignored = crate::runtime::tags::maintenance::MaintenanceIo::Quarantine(segment);
    cluster.with_context(stale, |ctx| ctx.request_replica(id(observer), ignored, create));
    cluster.advance(6 * SECOND);
    assert!(cluster.nodes[observer].node.ctx.replicas.local(segment).is_none());
}
