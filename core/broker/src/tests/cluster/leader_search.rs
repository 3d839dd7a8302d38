//! How many peers a node asks until it finds a leader. That must not depend on the size of the cluster.

use peer::Message;
use types::VnodeId;

use super::kafka_groups::ask;
use super::*;
use crate::api::kafka::admin::Request as Ask;
use crate::api::kafka::groups::{self, GroupReply};
use crate::api::kafka::{Exchange, Listener};

const NODES: usize = 20;

fn large_cluster() -> Cluster {
    let mut cluster = Cluster::with_configured_nodes(InMemory, 3, with_kafka_port);
    while cluster.nodes.len() < NODES {
        cluster.join_with(with_kafka_port);
    }
    cluster.wait_until("every node is ready", |cluster| cluster.nodes.iter().all(|node| node.ready));
    cluster.wait_until("there are five voters", |cluster| cluster.voters(CLUSTER) == 5);
    cluster.advance(Duration::from_secs(2));
    cluster
}

fn with_kafka_port(config: &mut Config) {
    config.kafka.address = Some(format!("{}:9092", config.identity.name).into());
}

fn outsiders(cluster: &Cluster, group: VnodeId) -> Vec<usize> {
    (0..NODES).filter(|node| !cluster.nodes[*node].node.ctx.raft.hosts_group(group)).collect()
}

/// The requests for a read index of `group` since the log was cleared.
fn attempts(cluster: &Cluster, group: VnodeId) -> usize {
    let is_attempt = |message: &&Message| matches!(message, Message::ReadIndex { vnode } if *vnode == group);
    cluster.rpc_log.iter().filter(is_attempt).count()
}

/// Makes a node remember a leader that is no member, as if the vnode had moved away from that.
fn mislead(cluster: &mut Cluster, node: usize, former: usize) {
    cluster.nodes[node].node.ctx.raft.note_leader(FIRST_VNODE, id(former));
    cluster.rpc_log.clear();
}

fn find_coordinator() -> Request {
    groups::Request::FindCoordinator { group: "g".into(), listener: Listener::Main }.into()
}

#[test]
fn former_leader_costs_one_more_round_trip_and_no_pause() {
    let mut cluster = large_cluster();
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    let outsiders = outsiders(&cluster, FIRST_VNODE);
    let former = outsiders[0];
    let needs_barrier = Ask::Topic(TopicName::new(b"t").unwrap());
    for (node, request) in [(outsiders[1], needs_barrier.into()), (outsiders[2], find_coordinator())] {
        for other in &outsiders {
            // These would otherwise know the leader from their start.
            mislead(&mut cluster, *other, if *other == former { node } else { former });
        }
        let request = cluster.nodes[node].send(request);
        cluster.deliver_all();
        let reply = cluster.nodes[node].reply(request).expect("the lookup waits for no timer");
        assert!(!matches!(reply, Reply::Failed(_)), "{reply:?}");
        assert!((2..=3).contains(&attempts(&cluster, FIRST_VNODE)), "{:?}", cluster.rpc_log);
    }
}

#[test]
fn search_during_an_election_stays_with_the_members() {
    let mut cluster = large_cluster();
    let old = cluster.leader(FIRST_VNODE).unwrap();
    let node = outsiders(&cluster, FIRST_VNODE)[0];
    cluster.hold(|_, _, message| matches!(message, Message::Raft(_)));
    cluster.isolate(old);
    cluster.deliver_all();
    let request = cluster.nodes[node].send(find_coordinator());
    cluster.advance(Duration::from_millis(600));
    assert_eq!(cluster.nodes[node].reply(request), None, "the request outlasts the election");
    cluster.release();
    cluster.wait_until("another node leads", |cluster| {
        (0..NODES).any(|at| at != old && cluster.nodes[at].node.ctx.raft.is_ready_leader(FIRST_VNODE))
    });
    cluster.rpc_log.clear();
    let reply = groups::Request::reply(cluster.await_reply(node, request));
    assert!(matches!(reply, Some(GroupReply::Coordinator(_))), "{reply:?}");
    assert!(attempts(&cluster, FIRST_VNODE) <= 3);
    assert!(matches!(ask(&mut cluster, node, find_coordinator()), GroupReply::Coordinator(_)));
}

#[test]
fn every_node_learns_the_new_leader_of_the_cluster_raft_group_without_asking() {
    let mut cluster = large_cluster();
    let old = cluster.leader(CLUSTER).unwrap();
    let outsiders = outsiders(&cluster, CLUSTER);
    cluster.hold(|_, _, message| matches!(message, Message::ReadIndex { .. } | Message::Propose(_)));
    cluster.isolate(old);
    let successor = |cluster: &Cluster| {
        (0..NODES).find(|at| *at != old && cluster.nodes[*at].node.ctx.raft.is_ready_leader(CLUSTER))
    };
    cluster.wait_until("another node leads", |cluster| successor(cluster).is_some());
    for node in outsiders {
        assert_eq!(cluster.nodes[node].node.ctx.raft.leader(CLUSTER), successor(&cluster).map(id));
    }
}
