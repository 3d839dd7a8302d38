//! Nodes that stay connected while their storage fails or hangs, or their core is stuck.

use wire::request::Subject;

use super::*;

const TOPICS: [&str; 8] = ["t0", "t1", "t2", "t3", "t4", "t5", "t6", "t7"];

fn loaded(backend: Backend) -> Cluster {
    let mut cluster = Cluster::with_nodes_on(backend, 3);
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
    }
    assert_writable(&mut cluster, 0);
    cluster
}

fn assert_writable(cluster: &mut Cluster, via: usize) {
    let deadline = cluster.nodes[via].now.plus(Duration::from_secs(1));
    for topic in TOPICS {
        assert_eq!(cluster.call(via, produce(topic, &["a"])), produced(1), "{topic}");
    }
    assert!(cluster.nodes[via].now <= deadline);
}

fn assert_explained(cluster: &mut Cluster, via: usize, node: usize, cause: &str, text: &str) {
    let reply = cluster.call(via, wire::Request::Explain(Subject::Node { node: id(node) }));
    let Reply::Ok(Payload::Explanation(report)) = reply else { panic!("{reply:?}") };
    assert!(report.cause == cause && String::from_utf8_lossy(&report.text).contains(text), "{report:?}");
}

#[test]
fn sick_node_loses_its_work_and_returns_when_it_can() {
    type Fault = fn(&mut TestBroker, bool);
    let faults: [(Fault, u64, &str); 4] = [
        (|node, on| node.raft.fail_writes = on.then_some(ErrorKind::Io), 4, "the Raft log in raft stopped"),
        (|node, on| node.raft.stalled = on, 14, "raft is unusable (hung)"),
        (|node, on| node.log.stalled = on, 14, "log is unusable (hung)"),
        (|node, on| node.step(Event::VolumeTested(Volume::Log, on.then(|| "gone".to_owned()))), 2, "gone"),
    ];
    for (fault, seconds, text) in faults {
        for sick in 0..3 {
            let mut cluster = loaded(OnDisk);
            let via = (sick + 1) % 3;
            fault(&mut cluster.nodes[sick], true);
            cluster.nodes[via].send(create("metadata-write"));
            cluster.nodes[via].send(produce("t0", &["b"]));
            cluster.advance(Duration::from_secs(seconds));
            assert_writable(&mut cluster, via);
            assert_explained(&mut cluster, via, sick, "withdrawn", text);
            let ctx = &cluster.nodes[via].node.ctx;
            assert!(ctx.rt.liveness.is_dead(id(sick)) && !eligible_nodes(ctx).contains(&id(sick)));

            fault(&mut cluster.nodes[sick], false);
            cluster.isolate(sick);
            cluster.reconnect(sick);
            cluster.advance(Duration::from_secs(5));
            assert_writable(&mut cluster, via);
            if cluster.nodes[sick].node.has_raft_log_failed() {
                assert_explained(&mut cluster, via, sick, "withdrawn", text);
                cluster.restart(sick);
                cluster.advance(Duration::from_secs(5));
            }
            assert!(cluster.nodes[via].node.ctx.rt.liveness.is_usable(id(sick)), "{text}");
            assert_writable(&mut cluster, sick);
        }
    }
}

/// Stops all traffic of `node` without closing its connections.
fn mute(cluster: &mut Cluster, node: usize) {
    cluster.links.retain(|(one, other)| *one != node && *other != node);
}

#[test]
fn silent_core_is_excluded_even_if_it_reconnects() {
    let mut cluster = loaded(InMemory);
    let stuck = forwarding::primary(&mut cluster, "t0");
    let links = cluster.links.clone();
    let via = (stuck + 1) % 3;
    mute(&mut cluster, stuck);
    cluster.advance(Duration::from_secs(8));
    assert!(cluster.nodes[via].node.ctx.rt.liveness.is_up(id(stuck)), "a slow node keeps its work");
    cluster.nodes[via].step(Event::Peer(id(stuck), PeerEvent::Down));
    cluster.nodes[via].step(Event::Peer(id(stuck), PeerEvent::Up));
    cluster.advance(Duration::from_secs(5));
    assert_writable(&mut cluster, via);
    assert_explained(&mut cluster, via, stuck, "unresponsive", "has sent nothing");
    cluster.links = links;
    cluster.advance(Duration::from_secs(5));
    assert_writable(&mut cluster, stuck);
}

#[test]
fn silence_during_a_local_pause_is_no_fault() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.nodes[0].now = cluster.nodes[0].now.plus(Duration::from_secs(60));
    cluster.nodes[0].step(Event::Timer);
    assert!(cluster.nodes[0].node.ctx.rt.liveness.is_up(id(1)));
}

#[test]
fn nobody_withdraws_when_most_nodes_are_sick() {
    let mut cluster = loaded(InMemory);
    for node in &mut cluster.nodes[..2] {
        node.step(Event::VolumeTested(Volume::Raft, Some("failed".to_owned())));
    }
    for _ in 0..30 {
        cluster.advance(Duration::from_millis(100));
        assert!(!cluster.nodes.iter().any(|node| node.node.is_withdrawn()));
    }
    assert_writable(&mut cluster, 0);
    assert_explained(&mut cluster, 2, 0, "directory_unusable", "failed");
}

fn set_log_volume_failed(node: &mut TestBroker, has_failed: bool) {
    node.step(Event::VolumeTested(Volume::Log, has_failed.then(|| "failed".to_owned())));
}

fn voters_of(cluster: &Cluster, group: types::VnodeId) -> Vec<usize> {
    let replica = cluster.nodes[cluster.leader(group).unwrap()].node.ctx.raft.group(group).unwrap();
    let votes = |node: &usize| replica.members().voters().any(|voter| voter.node == id(*node));
    (0..cluster.nodes.len()).filter(votes).collect()
}

/// Changes both Raft groups through every other node, and writes a record.
fn assert_served_without(cluster: &mut Cluster, sick: &[usize], topic: &'static str) {
    let healthy: Vec<usize> = (0..cluster.nodes.len()).filter(|node| !sick.contains(node)).collect();
    cluster.wait_until("the sick nodes have withdrawn, and others lead", |cluster| {
        let is_led = |group| cluster.leader(group).is_some_and(|leader| healthy.contains(&leader));
        sick.iter().all(|node| cluster.nodes[*node].node.is_withdrawn())
            && is_led(CLUSTER)
            && is_led(FIRST_VNODE)
    });
    // Longer than sessions outlive the cluster Raft group.
    cluster.advance(Duration::from_secs(35));
    assert_eq!(cluster.call(healthy[0], create(topic)), Reply::DONE);
    for node in healthy {
        assert_eq!(cluster.call(node, produce(topic, &["a"])), produced(1), "through {node}");
        let explanation = cluster.explain(node, super::explain::explain_node(node));
        assert_eq!(crate::tests::lag::facts(&explanation, "no_quorum"), [""; 0], "on {node}");
    }
}

#[test]
fn voters_whose_log_volumes_fail_keep_their_votes() {
    let mut cluster = Cluster::with_nodes(4);
    let leader = cluster.leader(CLUSTER).unwrap();
    let follower = voters_of(&cluster, CLUSTER).into_iter().find(|node| *node != leader).unwrap();
    let sick = [leader, follower];
    for node in sick {
        set_log_volume_failed(&mut cluster.nodes[node], true);
    }
    assert_served_without(&mut cluster, &sick, "t0");
    for node in sick {
        set_log_volume_failed(&mut cluster.nodes[node], false);
    }
    cluster.advance(Duration::from_secs(5));
    assert_served_without(&mut cluster, &[], "t1");
}

#[test]
fn withdrawn_node_does_not_take_healthy_voters_for_missing() {
    let mut cluster = Cluster::with_nodes(4);
    let voters = voters_of(&cluster, FIRST_VNODE);
    let sick = (0..4).find(|node| !voters.contains(node)).unwrap();
    set_log_volume_failed(&mut cluster.nodes[sick], true);
    cluster.wait_until("the node has withdrawn", |cluster| cluster.nodes[sick].node.is_withdrawn());
    cluster.advance(Duration::from_secs(2));
    let explanation = cluster.explain(sick, super::explain::explain_node(sick));
    assert_eq!(crate::tests::lag::facts(&explanation, "no_quorum"), [""; 0]);
}

#[test]
fn withdrawn_voter_passes_on_the_entries_that_the_healthy_one_lacks() {
    let mut cluster = Cluster::with_nodes(4);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let mut sick = voters_of(&cluster, FIRST_VNODE);
    let behind = sick.remove(sick.iter().position(|node| *node != leader).unwrap());
    cluster.isolate(behind);
    assert_eq!(cluster.call(leader, create("missed")), Reply::DONE);
    for node in &sick {
        set_log_volume_failed(&mut cluster.nodes[*node], true);
    }
    cluster.advance(Duration::from_secs(2));
    cluster.reconnect(behind);
    assert_served_without(&mut cluster, &sick, "t0");
    assert!(cluster.has_topic(behind, "missed"));
}

#[test]
fn vnode_whose_voters_have_all_withdrawn_adds_a_leader() {
    let mut cluster = Cluster::with_nodes(3);
    for _ in 0..3 {
        cluster.join();
    }
    cluster.wait_until("the cluster has grown", |cluster| cluster.voters(CLUSTER) == 5);
    cluster.advance(Duration::from_secs(5));
    let sick = voters_of(&cluster, FIRST_VNODE);
    for node in &sick {
        set_log_volume_failed(&mut cluster.nodes[*node], true);
    }
    assert_served_without(&mut cluster, &sick, "t0");
    for node in &sick {
        set_log_volume_failed(&mut cluster.nodes[*node], false);
    }
    cluster.wait_until("the vnode has its three voters again", |cluster| cluster.voters(FIRST_VNODE) == 3);
}

#[test]
fn voters_that_restart_with_hung_log_volumes_keep_their_votes() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 4);
    let sick = voters_of(&cluster, CLUSTER)[..2].to_vec();
    for node in &sick {
        cluster.restart_without_recovery(*node);
        cluster.nodes[*node].log.stalled = true;
    }
    assert_served_without(&mut cluster, &sick, "t0");
}
