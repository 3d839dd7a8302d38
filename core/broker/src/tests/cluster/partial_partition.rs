//! Partial partitions: two nodes are disconnected, but both reach the third.

use types::{Offset, RangeId, RangeSeq};

use super::*;

/// The longest acceptable reply latency during the partition.
const REPLY_DEADLINE: Duration = Duration::from_secs(5);
const TOPICS: [&str; 12] = ["t0", "t1", "t2", "t3", "t4", "t5", "t6", "t7", "t8", "t9", "t10", "t11"];

/// The end offset of a topic's first segment and the primary of its active one, as `node` sees them.
fn range_state(cluster: &Cluster, node: usize, topic: &str) -> (Option<Offset>, Option<NodeId>) {
    let meta = &cluster.nodes[node].node.ctx.meta;
    let (id, _) = meta.topic_by_name(&TopicName::new(topic.as_bytes()).unwrap()).unwrap();
    let range = RangeId { topic: id, seq: RangeSeq(0) };
    let end = meta.state_for(id).segments_of(range).next().and_then(|(_, segment)| segment.end());
    let active = meta.state_for(id).active_segment(range);
    (end, active.and_then(|(_, segment_meta)| segment_meta.replicas.first().copied()))
}

/// Creates topics and returns the vnode leader, another node, and the topics that node is primary for.
fn pick_non_leader_primary(cluster: &mut Cluster) -> (usize, usize, Vec<&'static str>) {
    // Wait for leadership to stabilize.
    cluster.advance(Duration::from_secs(5));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let mut by_primary = SortedMap::<usize, Vec<&'static str>>::new();
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
        assert_eq!(cluster.call(0, produce(topic, &["a"])), produced(1));
        by_primary.entry(forwarding::primary(cluster, topic)).or_default().push(topic);
    }
    let (primary, topics) = by_primary
        .into_iter()
        .filter(|(node, _)| *node != leader)
        .max_by_key(|(_, topics)| topics.len())
        .unwrap();
    (leader, primary, topics)
}

#[test]
fn primary_cut_from_the_leader_learns_of_the_seal_via_a_third_node() {
    let mut cluster = Cluster::with_nodes(3);
    let (leader, primary, topics) = pick_non_leader_primary(&mut cluster);
    let third = 3 - primary - leader;
    cluster.disconnect(primary, leader);
    // The leader seals the segments, and other nodes become primary.
    cluster.advance(Duration::from_millis(100));
    for topic in &topics {
        assert_eq!(cluster.call(leader, produce(topic, &["b"])), produced(1));
    }
    // Produces for topics that moved to the leader must fail fast, so that the client can try another node.
    let by_leader =
        topics.iter().copied().find(|topic| range_state(&cluster, third, topic).1 == Some(id(leader)));
    let by_third = |cluster: &Cluster, topic: &str| range_state(cluster, third, topic).1 == Some(id(third));
    let topics: Vec<_> = topics.into_iter().filter(|topic| by_third(&cluster, topic)).collect();
    assert!(!topics.is_empty() && range_state(&cluster, primary, topics[0]).0.is_none());
    for topic in topics {
        let started_at = cluster.nodes[primary].now;
        // The old primary's replica accepts the append, but the third node's refuses it.
        assert_eq!(cluster.call(primary, produce(topic, &["c"])), produced(1));
        assert!(cluster.nodes[primary].now.since(started_at) < REPLY_DEADLINE, "{topic}");
        assert_eq!(cluster.call(third, produce(topic, &["d"])), produced(1));
        assert_eq!(range_state(&cluster, primary, topic), range_state(&cluster, third, topic));
        let Reply::Fetched(fetched) = cluster.call(third, Request::Fetch(fetch(topic))) else { panic!() };
        assert_eq!(Page::decode(fetched).values, ["a", "b", "c", "d"]);
    }
    assert!(cluster.nodes[primary].node.ctx.follower.is_isolated_from(FIRST_VNODE));
    let started_at = cluster.nodes[primary].now;
    let by_leader = by_leader.expect("some topic moved to the leader");
    assert_eq!(cluster.call(primary, produce(by_leader, &["c"])), Reply::Failed(Reason::Unavailable));
    assert!(cluster.nodes[primary].now.since(started_at) < REPLY_DEADLINE);
    cluster.connect(primary, leader);
    cluster.wait_until("its Raft replica reaches the leader again", |cluster| {
        !cluster.nodes[primary].node.ctx.follower.is_isolated_from(FIRST_VNODE)
            && cluster.nodes[primary].node.ctx.raft.group(FIRST_VNODE).unwrap().leader() == Some(id(leader))
    });
    assert_eq!(cluster.call(primary, create("after")), Reply::DONE);
    cluster.wait_until("every node has the topic", |cluster| {
        (0..3).all(|node| cluster.has_topic(node, "after"))
    });
    for topic in TOPICS {
        assert_eq!(cluster.call(primary, produce(topic, &["e"])), produced(1));
    }
}

#[test]
fn writes_resume_quickly_after_losing_the_leader_and_primary() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.advance(Duration::from_secs(5));
    let failed_node = cluster.leader(FIRST_VNODE).unwrap();
    let mut owned = Vec::new();
    for topic in TOPICS {
        assert_eq!(cluster.call(failed_node, create(topic)), Reply::DONE);
        assert_eq!(cluster.call(failed_node, produce(topic, &["a"])), produced(1));
        owned.extend((forwarding::primary(&mut cluster, topic) == failed_node).then_some(topic));
    }
    assert!(!owned.is_empty());
    let term = cluster.nodes[failed_node].node.ctx.raft.group(FIRST_VNODE).unwrap().term();
    cluster.isolate(failed_node);
    cluster.deliver_all();
    let started_at = cluster.nodes[(failed_node + 1) % 3].now;
    for (at, topic) in owned.into_iter().enumerate() {
        let entry_node = (failed_node + 1 + at % 2) % 3;
        assert_eq!(cluster.call(entry_node, produce(topic, &["b"])), produced(1));
    }
    let entry_node = (failed_node + 1) % 3;
    // Allow for an election, 200 ms of delay, sealing the segments and opening new ones.
    assert!(cluster.nodes[entry_node].now.since(started_at) < Duration::from_millis(800));
    let new_leader = cluster.leader(FIRST_VNODE).filter(|leader| *leader != failed_node);
    let others = cluster.nodes.iter().enumerate().filter(|(node, _)| *node != failed_node);
    let terms: SortedSet<_> =
        others.map(|(_, node)| node.node.ctx.raft.group(FIRST_VNODE).unwrap().term()).collect();
    assert!(new_leader.is_some() || terms.into_iter().all(|current| current.0 == term.0 + 1));
}
