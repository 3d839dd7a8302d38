//! Replacing dead Raft members, and lease failover.

use membership::Status;
use types::VnodeId;

use super::repair::gossip_status;
use super::*;

const BOTH: [VnodeId; 2] = [CLUSTER, FIRST_VNODE];

/// A cluster of `count` nodes that replaces a dead node after `replace_after`.
fn cluster_with_timeout(count: usize, replace_after: Duration) -> Cluster {
    let mut cluster = Cluster::with_nodes(count);
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.replace_after = replace_after;
    }
    cluster
}

/// The members of a Raft group, according to its leader.
fn members(cluster: &Cluster, group: VnodeId) -> SortedSet<NodeId> {
    let leader = cluster.nodes.iter().map(|node| &node.node.ctx.raft).find(|raft| raft.leads(group));
    let group = leader.and_then(|raft| raft.group(group));
    group.map_or_else(SortedSet::new, |group| group.members().iter().map(|(member, _)| member.node).collect())
}

/// A member of both groups that leads neither.
fn follower(cluster: &Cluster) -> usize {
    let is_member = |node: &usize| BOTH.iter().all(|group| members(cluster, *group).contains(&id(*node)));
    let leads = |node: &usize| BOTH.iter().any(|group| cluster.leader(*group) == Some(*node));
    (0..cluster.nodes.len()).find(|node| is_member(node) && !leads(node)).unwrap()
}

#[test]
fn dead_member_is_replaced_after_a_timeout() {
    let mut cluster = cluster_with_timeout(5, Duration::from_secs(20));
    cluster.wait_until("there are five voters", |cluster| cluster.voters(CLUSTER) == 5);
    let dead = cluster.leader(FIRST_VNODE).unwrap();
    cluster.isolate(dead);
    cluster.wait_until("another node leads", |cluster| {
        cluster.leader(FIRST_VNODE).is_some_and(|leader| leader != dead)
    });
    gossip_status(&mut cluster, dead, Status::Suspect);
    cluster.advance(Duration::from_secs(35));
    let is_member = |cluster: &Cluster, group| {
        let others = cluster.nodes.iter().enumerate().filter(|(node, _)| *node != dead);
        let led = others.filter(|(_, node)| node.node.ctx.raft.leads(group));
        led.flat_map(|(_, node)| node.node.ctx.raft.group(group).unwrap().members().iter())
            .any(|(member, _)| member.node == id(dead))
    };
    assert!(is_member(&cluster, FIRST_VNODE) && is_member(&cluster, CLUSTER), "suspect is not dead");
    gossip_status(&mut cluster, dead, Status::Down);
    cluster.advance(Duration::from_secs(15));
    assert!(is_member(&cluster, FIRST_VNODE), "it may come back");
    cluster.wait_until("it is replaced", |cluster| !is_member(cluster, FIRST_VNODE));
    assert_eq!(cluster.voters(FIRST_VNODE), 3);
    assert!(is_member(&cluster, CLUSTER), "the cluster Raft group has no spare node");
    cluster.reconnect(dead);
    gossip_status(&mut cluster, dead, Status::Alive);
    cluster.wait_until("it has no replica any more", |cluster| {
        cluster.nodes[dead].node.ctx.raft.group(FIRST_VNODE).is_none()
    });
    let other = (dead + 1) % 5;
    assert_eq!(cluster.call(other, create("t")), Reply::DONE);
    cluster.use_topics(&["t"]);
    cluster.wait_until("it observes the vnode", |cluster| cluster.has_topic(dead, "t"));
    assert_eq!(cluster.call(dead, create("u")), Reply::DONE);
}

/// The failure detector of a new process never reports a node that died before it started.
#[test]
fn node_that_stays_down_after_a_power_cut_is_replaced_once_the_others_have_waited_for_it() {
    const REPLACE_AFTER: Duration = Duration::from_secs(15);
    let mut cluster = Cluster::with_configured_nodes(InMemory, 4, |config| {
        config.replace_after = REPLACE_AFTER;
        config.set_balance_delay(Duration::ZERO);
        config.segment_bytes = 150;
    });
    cluster.use_topics(&["t"]);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    for _ in 0..4 {
        assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    }
    let places = |cluster: &Cluster, node: usize| {
        let Some(leader) = cluster.leader(FIRST_VNODE) else { return [true; 4] };
        let vnode = cluster.nodes[leader].node.ctx.meta.vnode_state(FIRST_VNODE);
        let is_member =
            |group| cluster.leader(group).is_none() || members(cluster, group).contains(&id(node));
        [
            is_member(CLUSTER),
            is_member(FIRST_VNODE),
            vnode.assigned_counts().any(|(assigned, _)| assigned == id(node)),
            vnode.replica_sets().any(|(_, replicas)| replicas.contains(&id(node))),
        ]
    };
    let dead = (0..4).find(|node| places(&cluster, *node) == [true; 4]).unwrap();
    let others = Vec::from_iter((0..4).filter(|node| *node != dead));
    for node in 0..4 {
        cluster.isolate(node);
    }
    cluster.deliver_all();
    for node in &others {
        let node = &mut cluster.nodes[*node];
        node.outgoing.clear();
        node.config.identity.incarnation.0 += 1;
        node.restart_and_run_jobs(0);
    }
    // The time without a quorum does not count.
    cluster.advance(2 * REPLACE_AFTER);
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        cluster.connect(others[one], others[other]);
    }
    let is_dead = |cluster: &Cluster, at: usize| cluster.nodes[at].node.counts_as_dead(id(dead));
    cluster.wait_until("the others serve", |it| others.iter().all(|node| it.nodes[*node].ready));
    assert!(!others.iter().any(|node| is_dead(&cluster, *node)));
    cluster.wait_until("one sees it as dead", |it| others.iter().any(|node| is_dead(it, *node)));
    cluster.advance(REPLACE_AFTER / 2);
    assert_eq!(places(&cluster, dead), [true; 4], "it may be a slow starter");
    cluster.wait_until("it is replaced everywhere", |it| places(it, dead) == [false; 4]);
    assert_eq!(cluster.read_all(others[0], "t"), ["a"; 4]);
}

#[test]
fn dead_member_is_kept_without_a_replacement() {
    let mut cluster = cluster_with_timeout(3, Duration::from_secs(5));
    let dead = follower(&cluster);
    cluster.isolate(dead);
    gossip_status(&mut cluster, dead, Status::Down);
    cluster.advance(Duration::from_secs(30));
    assert!(BOTH.iter().all(|group| members(&cluster, *group).contains(&id(dead))));
}

#[test]
fn node_that_answers_only_gossip_is_replaced() {
    let mut cluster = cluster_with_timeout(4, Duration::from_secs(20));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    assert_eq!(cluster.call(leader, produce("t", &["a"])), produced(1));
    let replicas = |cluster: &Cluster| cluster.segments(leader, "t")[0].1.replicas.to_vec();
    let cut_off = (0..4).find(|node| *node != leader && replicas(&cluster).contains(&id(*node))).unwrap();
    gossip_status(&mut cluster, cut_off, Status::Alive);
    cluster.isolate(cut_off);
    cluster.advance(Duration::from_secs(15));
    assert!(replicas(&cluster).contains(&id(cut_off)), "it may come back");
    cluster.wait_until("it is replaced", |cluster| !replicas(cluster).contains(&id(cut_off)));
    assert_eq!(replicas(&cluster).len(), 3);
}

#[test]
fn lease_expiry_ignores_wall_clocks() {
    for step_ms in [-3_600_000, 0, 3_600_000_i64] {
        let mut cluster = cluster_with_timeout(3, Duration::from_secs(300));
        let holder =
            |cluster: &Cluster, node: usize| cluster.nodes[node].node.ctx.meta.cluster().lease().holder;
        cluster.wait_until("all nodes agree on the lease holder", |cluster| {
            (0..3).all(|node| holder(cluster, node).is_some() && holder(cluster, node) == holder(cluster, 0))
        });
        let first = holder(&cluster, 0);
        let dead = (0..3).find(|node| Some(id(*node)) == first).unwrap();
        let other = (dead + 1) % 3;
        for node in (0..3).filter(|node| *node != dead) {
            let wall = &mut cluster.nodes[node].wall;
            *wall = WallTime(wall.0.saturating_add_signed(step_ms));
        }
        cluster.isolate(dead);
        // It may have renewed up to two seconds before.
        cluster.advance(Duration::from_secs(12));
        assert_eq!(holder(&cluster, other), first, "wall clocks {step_ms} ms off");
        cluster.advance(Duration::from_secs(8));
        let next = holder(&cluster, other);
        assert!(next.is_some() && next != first, "wall clocks {step_ms} ms off: {next:?}");
    }
}

#[test]
fn node_that_suspects_all_peers_opens_no_segment() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    for (status, reply) in [(Status::Suspect, failed(Reason::Unavailable)), (Status::Alive, produced(1))] {
        (1..3).for_each(|other| gossip_status(&mut cluster, other, status));
        assert_eq!(cluster.call(0, produce("t", &["a"])), reply);
    }
}
