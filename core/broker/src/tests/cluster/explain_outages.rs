//! What operators and producers see when quorums, links, nodes or disk space are missing.

use membership::Status;
use storage::disk::ErrorKind;
use wire::response::{Explanation, Verdict};

use super::explain::{as_explanation, explain_group, explain_node, explain_range, text, with_record};
use super::repair::{gossip_status, node_index};
use super::*;
use crate::api::event::VolumeSpace;

/// Asserts that `via` answers promptly with `cause`.
#[track_caller]
fn expect(cluster: &mut Cluster, via: usize, request: Request, cause: &str) -> Explanation {
    let started = cluster.nodes[via].now;
    let explanation = as_explanation(cluster.call(via, request));
    assert_eq!(text(&explanation.cause), cause, "via {via}: {explanation:?}");
    assert!(cluster.nodes[via].now.since(started) < Duration::from_secs(2));
    explanation
}

fn fact<'a>(explanation: &'a Explanation, name: &str) -> Option<&'a str> {
    explanation.facts.iter().find(|(key, _)| key == name).map(|(_, value)| text(value))
}

/// One of the four nodes is not a voter.
#[test]
fn cut_off_node_says_that_its_view_is_stale() {
    for node in 0..4 {
        let (mut cluster, _) = with_record(InMemory, 4);
        let other = (node + 1) % 4;
        cluster.isolate(node);
        cluster.advance(Duration::from_secs(6));
        for request in [explain_node(node), explain_node(other), explain_range(0), explain_group("g")] {
            let explanation = expect(&mut cluster, node, request, "cut_off");
            assert_eq!(explanation.verdict, Verdict::Stalled);
            assert!(fact(&explanation, "view").unwrap().starts_with("stale"));
        }
        assert_eq!(cluster.call(node, explain_range(1)), failed(Reason::Unavailable));
        let majority = expect(&mut cluster, other, explain_node(other), "alive");
        assert!(text(&majority.text).ends_with(&format!("does not reach n{node}")));
        assert_eq!(fact(&majority, "view"), None);
        cluster.reconnect(node);
        cluster.advance(Duration::from_secs(6));
        assert_eq!(fact(&expect(&mut cluster, node, explain_node(node), "alive"), "view"), None);
    }
}

#[test]
fn vnode_without_a_quorum_stalls_its_topics_and_nodes_that_have_no_other() {
    let (mut cluster, _) = with_record(InMemory, 5);
    cluster.wait_until("there are five voters", |cluster| cluster.voters(CLUSTER) == 5);
    let members = cluster.nodes[0].node.ctx.meta.placement(FIRST_VNODE).to_vec();
    let down = [node_index(members[0]), node_index(members[1])];
    down.iter().for_each(|node| cluster.isolate(*node));
    cluster.advance(Duration::from_secs(6));
    for via in (0..5).filter(|node| !down.contains(node)) {
        for request in [explain_range(0), explain_group("g")] {
            let explanation = expect(&mut cluster, via, request, "no_metadata_leader");
            assert_eq!((explanation.verdict, fact(&explanation, "view")), (Verdict::Stalled, None));
            assert!(
                down.iter().all(|node| text(&explanation.text).contains(&format!("n{node} (unreachable)")))
            );
        }
        let node = expect(&mut cluster, via, explain_node(via), "no_vnode");
        assert!(fact(&node, "no_quorum").unwrap().ends_with("vnode 0"));
    }
}

#[test]
fn broken_link_is_neither_a_healthy_peer_nor_a_lost_quorum() {
    for (one, other) in [(0, 1), (1, 2), (2, 0)] {
        let (mut cluster, _) = with_record(InMemory, 3);
        (0..3).for_each(|node| gossip_status(&mut cluster, node, Status::Alive));
        cluster.disconnect(one, other);
        cluster.advance(Duration::from_secs(6));
        for (via, peer) in [(one, other), (other, one)] {
            assert_eq!(fact(&expect(&mut cluster, via, explain_node(peer), "link_down"), "view"), None);
            let range = as_explanation(cluster.call(via, explain_range(0)));
            assert!(
                range.verdict != Verdict::Stalled && range.cause != "primary_not_responding",
                "{range:?}"
            );
        }
    }
}

#[test]
fn frozen_peer_is_not_called_healthy() {
    let (mut cluster, _) = with_record(InMemory, 3);
    let node = &mut cluster.nodes[0];
    let request = node.send(explain_node(1));
    let Some(Action::SendRequest { rpc, .. }) = node.outgoing.pop() else { panic!("expected a forward") };
    node.step(Event::Peer(id(1), PeerEvent::RpcFailed { rpc }));
    assert_eq!(as_explanation(node.reply(request).unwrap()).cause, "not_responding");
}

#[test]
fn dead_node_is_explained_by_what_can_replace_it() {
    let (mut cluster, _) = with_record(InMemory, 3);
    cluster.isolate(2);
    gossip_status(&mut cluster, 2, Status::Down);
    cluster.advance(Duration::from_secs(6));
    assert!(text(&expect(&mut cluster, 0, explain_node(2), "dead").next).contains("too few nodes"));

    cluster.nodes[0].step(Event::ForeignCluster("n2:4043".to_owned()));
    for (node, cause) in [(0, "foreign_cluster"), (1, "alive"), (2, "foreign_cluster")] {
        expect(&mut cluster, 0, explain_node(node), cause);
    }
    cluster.advance(Duration::from_secs(31));
    expect(&mut cluster, 0, explain_node(2), "dead");
}

fn set_full(node: &mut TestBroker, is_full: bool, has_reserve: bool) {
    node.log.at_reserve = is_full;
    node.log.fail_writes = (is_full && !has_reserve).then_some(ErrorKind::Full);
}

#[test]
fn producers_are_told_that_the_cluster_is_full_until_space_returns() {
    let value = "x".repeat(2000);
    let clusters: [(usize, &[usize]); 4] = [(1, &[0]), (3, &[0, 1, 2]), (3, &[0, 1]), (3, &[1, 2])];
    for (count, full) in clusters {
        for has_reserve in [true, false] {
            let case = format!("{full:?} of {count}, reserve: {has_reserve}");
            let (mut cluster, _) = with_record(OnDisk, count);
            assert_eq!(cluster.call(0, create("new")), Reply::DONE);
            cluster.advance(Duration::from_secs(1));
            full.iter().for_each(|node| set_full(&mut cluster.nodes[*node], true, has_reserve));
            let attempts =
                || ["t", "new"].into_iter().flat_map(|topic| (0..count).map(move |via| (topic, via)));
            for (topic, via) in attempts() {
                let started = cluster.nodes[via].now;
                let reply = cluster.call(via, produce(topic, &[&value]));
                let waited = cluster.nodes[via].now.since(started);
                assert!(
                    waited < Duration::from_secs(5),
                    "{case}: {topic} via {via}: {reply:?} after {waited:?}"
                );
                assert_eq!(reply, failed(Reason::StorageFull), "{case}");
                expect(&mut cluster, via, explain_range(0), "full");
            }
            cluster.nodes.iter_mut().for_each(|node| set_full(node, false, has_reserve));
            cluster.advance(Duration::from_secs(12));
            for (topic, via) in attempts() {
                assert_eq!(cluster.call(via, produce(topic, &[&value])), produced(1), "{case}");
            }
            cluster.advance(Duration::from_secs(1));
            assert_eq!(
                as_explanation(cluster.call(0, explain_range(0))).verdict,
                Verdict::Progressing,
                "{case}"
            );
        }
    }
}

#[test]
fn one_full_node_of_three_is_named_but_stops_nothing() {
    for node in 0..3 {
        let (mut cluster, _) = with_record(OnDisk, 3);
        set_full(&mut cluster.nodes[node], true, true);
        assert_eq!(cluster.call(0, produce("t", &[&"x".repeat(2000)])), produced(1));
        cluster.advance(Duration::from_secs(3));
        expect(&mut cluster, 0, explain_node(node), "full");
        let range = as_explanation(cluster.call(0, explain_range(0)));
        assert_eq!(range.verdict, Verdict::Progressing, "{range:?}");
        assert_eq!(fact(&range, "full").unwrap(), format!("no space on n{node}"));
    }
}

#[test]
fn full_volume_is_reported_although_no_write_has_failed() {
    let (mut cluster, _) = with_record(InMemory, 3);
    let measure = |cluster: &mut Cluster, volume, space| {
        cluster.nodes[1].step(Event::VolumeMeasured(volume, space));
        cluster.advance(Duration::from_secs(3));
        assert!(!cluster.nodes[1].node.is_withdrawn());
        assert_eq!(cluster.call(1, produce("t", &["fits"])), produced(1));
    };
    let full = VolumeSpace { total_bytes: 8000, free_bytes: 1000, headroom_bytes: 1000 };
    measure(&mut cluster, Volume::Log, full);
    for via in 0..3 {
        let node = expect(&mut cluster, via, explain_node(1), "full");
        assert_eq!(node.verdict, Verdict::Stalled);
        assert_eq!(fact(&node, "accepts_new_segments"), Some("no"));
        let other = expect(&mut cluster, via, explain_node(0), "alive");
        assert_eq!(fact(&other, "full"), Some("no space on n1"));
    }

    let no_size = VolumeSpace { total_bytes: 0, free_bytes: 0, headroom_bytes: 0 };
    for space in [VolumeSpace { free_bytes: 1001, ..full }, no_size] {
        measure(&mut cluster, Volume::Log, space);
        expect(&mut cluster, 0, explain_node(1), "alive");
        assert_eq!(fact(&expect(&mut cluster, 0, explain_node(0), "alive"), "full"), None);
    }

    measure(&mut cluster, Volume::Raft, VolumeSpace { total_bytes: 8000, ..no_size });
    let node = expect(&mut cluster, 0, explain_node(1), "full");
    assert!(text(&node.text).contains("Raft volume"), "{node:?}");
}

#[test]
fn full_raft_volume_is_reported_to_producers() {
    let mut broker = TestBroker::with_topic();
    broker.raft.fail_writes = Some(ErrorKind::Full);
    assert_eq!(broker.call(produce("t", &["a"])), failed(Reason::StorageFull));
}
