//! Tests clusters of real processes: bootstrap, joining, crashes, restarts and rejected peers.

use std::path::Path;
use std::time::Duration;

use client::{RaftMemberState, Record};
use tokio::runtime::Runtime;

use crate::explain::wait_told;
use crate::process::consume::read_all;
use crate::process::node::{
    Node, create_topic, runtime, start_cluster, three_nodes, wait_converged, wait_for_topic, wait_ready,
};
use crate::process::{Broker, wait_for};

#[test]
fn three_node_cluster_survives_a_crash_and_rejoin() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    let [a, b, c] = &nodes;
    let runtime = runtime();
    create_topic(b, "first", &runtime);
    for node in [a, b, c] {
        wait_for_topic(node, "first", &runtime);
    }
    // Kill each node in turn, leader or not.
    for index in 0..3 {
        brokers[index].take().unwrap().kill();
        let others: Vec<&Node> = (0..3).filter(|other| *other != index).map(|other| &nodes[other]).collect();
        let topic = format!("without-{}", nodes[index].name);
        create_topic(others[0], &topic, &runtime);
        wait_for_topic(others[1], &topic, &runtime);
        for node in &others {
            wait_reported_unreachable(node, &nodes[index], &runtime);
        }
        brokers[index] = Some(nodes[index].start());
        wait_for_topic(&nodes[index], &topic, &runtime);
        wait_converged(&[a, b, c]);
    }
    for broker in brokers.into_iter().flatten() {
        assert!(broker.stop().success());
    }
    // Restart the entire cluster in reverse order.
    let restarted: Vec<Broker> = nodes.iter().rev().map(Node::spawn).collect();
    wait_ready(&[a, b, c]);
    assert_eq!(a.topics(&runtime), ["first", "without-a", "without-b", "without-c"]);
    drop(restarted);
}

/// Waits until `node` reports `killed` as the only unreachable member of the cluster Raft group.
fn wait_reported_unreachable(node: &Node, killed: &Node, runtime: &Runtime) {
    wait_for(&format!("{} to report {} as unreachable", node.name, killed.name), || {
        let status = node.status(runtime);
        let listed = status.nodes.iter().find(|listed| listed.name == killed.name.as_bytes()).unwrap();
        let unreachable =
            status.group.members.iter().filter(|member| member.state == RaftMemberState::Unreachable);
        status.group.reported_by.is_some() && unreachable.map(|member| member.node).eq([listed.node])
    });
}

/// Produces one record through `node`, retrying until it is acknowledged.
fn write(node: &Node, topic: &str, value: &str, runtime: &Runtime) {
    wait_for(&format!("{} to acknowledge {value}", node.name), || {
        runtime.block_on(async {
            let Some(client) = node.try_admin(Duration::from_secs(12)).await else { return false };
            let value = value.to_owned().into();
            let record = Record { key: None, value, timestamp: 0, headers: Vec::new() };
            client.produce(topic, &[record]).await.is_ok()
        })
    });
}

/// Consumes through `node` and returns all values, which must include `last`.
fn read_until(node: &Node, topic: &str, last: &str, runtime: &Runtime) -> Vec<String> {
    let client = runtime.block_on(node.admin());
    let records = runtime.block_on(read_all(&client, topic));
    let seen: Vec<_> =
        records.iter().map(|record| String::from_utf8(record.value.to_vec()).unwrap()).collect();
    assert!(seen.iter().any(|value| value == last), "{} lacks {last}: {seen:?}", node.name);
    seen
}

#[test]
fn any_node_on_a_shared_thread_serves_reads_and_writes_while_one_is_down() {
    let nodes = three_nodes().map(Node::with_shared_thread);
    let mut brokers = start_cluster(&nodes);
    let [a, b, c] = &nodes;
    let runtime = runtime();
    // Several topics spread the primaries over the nodes, independently of which node gets the request.
    let topics = ["t0", "t1", "t2", "t3"];
    for topic in topics {
        create_topic(a, topic, &runtime);
        for node in [a, b, c] {
            wait_for_topic(node, topic, &runtime);
            write(node, topic, node.name, &runtime);
        }
        for node in [a, b, c] {
            assert_eq!(read_until(node, topic, "c", &runtime), ["a", "b", "c"], "{topic} on {}", node.name);
        }
    }
    // Kill each node in turn. The other two must keep serving every topic.
    for index in 0..3 {
        brokers[index].take().unwrap().kill();
        let others: Vec<&Node> = (0..3).filter(|other| *other != index).map(|other| &nodes[other]).collect();
        let value = format!("without {}", nodes[index].name);
        for topic in topics {
            write(others[0], topic, &value, &runtime);
            let seen = read_until(others[1], topic, &value, &runtime);
            assert_eq!(seen[..3], ["a", "b", "c"], "{topic}");
        }
        brokers[index] = Some(nodes[index].start());
        wait_converged(&[a, b, c]);
        for topic in topics {
            read_until(&nodes[index], topic, &value, &runtime);
        }
    }
}

/// Gives every node the same seed list, which names them all.
fn with_shared_seeds(nodes: [Node; 3]) -> [Node; 3] {
    let seeds = nodes.each_ref().map(Node::seed_entry).join(",");
    nodes.map(|node| node.with_seeds(&seeds))
}

#[test]
fn empty_seeds_wait_for_an_absent_seed_and_join_its_cluster() {
    let runtime = runtime();
    let [a, b, c] = ["a", "b", "c"].map(Node::new);
    let alone = c.start();
    create_topic(&c, "orders", &runtime);
    write(&c, "orders", "before", &runtime);
    assert!(alone.stop().success());
    let cluster_id = c.cluster_id().unwrap();

    let [a, b, c] = with_shared_seeds([a, b, c]);
    let empty = [a.spawn(), b.spawn()];
    for (node, broker) in [&a, &b].into_iter().zip(&empty) {
        wait_for("c to be logged as the only absent seed", || {
            assert_eq!(node.cluster_id(), None, "{} did not wait for c", node.name);
            broker.output().contains(r#"absent="c@127.0.0.1""#)
        });
        assert!(!node.is_ready());
    }
    let mut late = c.spawn();
    // It registered as `c`, without the host of its seed entry.
    late.allow_log("MALACHI_NODE_NAME is ignored");
    wait_ready(&[&a, &b, &c]);
    wait_converged(&[&a, &b, &c]);
    write(&a, "orders", "after", &runtime);
    for node in [&a, &b, &c] {
        assert_eq!(node.cluster_id().unwrap(), cluster_id);
        assert_eq!(read_until(node, "orders", "after", &runtime)[..2], ["before", "after"]);
    }
}

#[test]
fn operator_can_bootstrap_without_an_absent_seed() {
    let [a, b, c] = with_shared_seeds(["a", "b", "c"].map(Node::new));
    let a = Node { fixture: a.fixture.with("MALACHI_BOOTSTRAP_WITH_MAJORITY", "true"), ..a };
    let _majority = [a.spawn(), b.spawn()];
    wait_ready(&[&a, &b]);
    let _late = c.start();
    wait_converged(&[&a, &b, &c]);
}

#[test]
fn first_seed_bootstraps_and_rejoins_after_disk_loss() {
    let [a, b, c] = with_shared_seeds(["a", "b", "c"].map(Node::new));
    let first = a.spawn();
    wait_for("the first seed to start discovery", || first.output().contains("discovering the cluster"));
    assert!(!a.is_ready() && a.cluster_id().is_none());
    let third = c.spawn();
    let second = b.spawn();
    wait_ready(&[&a, &b, &c]);
    wait_converged(&[&a, &b, &c]);
    first.kill();
    std::fs::remove_dir_all(a.fixture.log_dir()).unwrap();
    std::fs::remove_dir_all(a.fixture.raft_dir()).unwrap();
    let mut restarted = a.spawn();
    // The other nodes keep dialling the previous node id at this address.
    restarted.allow_log("another_node");
    wait_for("the first to join", || a.cluster_id().is_some());
    assert_eq!(a.cluster_id(), b.cluster_id());
    drop((restarted, second, third));
}

#[test]
fn wrong_secret_is_rejected_and_logged_on_both_sides() {
    let a = Node::new("a");
    let mut first = a.start();
    first.allow_log("peer connection refused");
    let b = Node::new("b").with_seeds(&a.seed_entry());
    let b = Node { fixture: b.fixture.with("MALACHI_CLUSTER_SECRET", "another secret, long enough"), ..b };
    let second = b.spawn();
    wait_for("both sides to log the rejection", || {
        [&first, &second].iter().all(|broker| broker.output().contains("wrong_secret"))
    });
    assert_eq!((b.cluster_id(), a.metric("malachi_nodes")), (None, Some(1)));
    assert!(second.stop().success() && first.stop().success());
}

#[test]
fn node_of_another_cluster_is_rejected_and_both_keep_serving() {
    let a = Node::new("a");
    let b = Node::new("b");
    let mut first = a.start();
    let second = b.start();
    first.allow_log("peer connection refused");
    assert!(second.stop().success());
    let b = b.with_seeds(&a.seed_entry());
    let mut second = b.start();
    let message = "a listed address belongs to another cluster";
    second.allow_log(message);
    wait_for("an error that names the address", || {
        let parts = [" ERROR ", message, &format!("127.0.0.1:{}", a.peer_port)];
        second.output().lines().any(|line| parts.iter().all(|part| line.contains(part)))
    });
    wait_for("both sides to log the rejection", || {
        [&first, &second].iter().all(|broker| broker.output().contains("another_control_plane"))
    });
    let foreign = format!("another cluster answers at 127.0.0.1:{}", a.peer_port);
    wait_told(&b.fixture, "explain node b", &["stalled", &foreign]);
    wait_told(&b.fixture, "cluster status", &[&foreign]);
    first.wait_for_output("gained raft leadership");
    assert!(a.is_ready() && b.is_ready());
    assert_eq!((a.metric("malachi_nodes"), b.metric("malachi_nodes")), (Some(1), Some(1)));
}

#[test]
fn cloned_data_directory_is_refused() {
    let a = Node::new("a");
    let b = Node::new("b").with_seeds(&a.seed_entry());
    let mut first = a.start();
    first.allow_log("peer connection refused");
    // Clone b's data directory while b is stopped.
    let cloned = Node::new("b").with_seeds(&a.seed_entry());
    let earlier = b.start();
    wait_converged(&[&a, &b]);
    assert!(earlier.stop().success());
    copy_dir(b.fixture.dir.path(), cloned.fixture.dir.path());
    let second = b.start();
    let mut third = cloned.spawn();
    assert_eq!(third.wait().code(), Some(78));
    let output = third.output();
    let line = output.lines().last().unwrap();
    assert!(line.starts_with("REFUSING TO START (exit 78): ") && line.contains("cloned"), "{line}");
    let runtime = runtime();
    create_topic(&b, "still-there", &runtime);
    wait_for_topic(&a, "still-there", &runtime);
    drop((first, second));
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[test]
fn first_node_that_lost_its_disks_creates_no_second_cluster() {
    let waiting =
        |node: Node, wait| Node { fixture: node.fixture.with("MALACHI_BOOTSTRAP_WAIT_MS", wait), ..node };
    let [a, b, _] = three_nodes();
    let a = waiting(a, "1");
    let first = a.start();
    let mut second = b.start();
    second.allow_log(" WARN ");
    first.kill();
    [a.fixture.log_dir(), a.fixture.raft_dir()].iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    let a = waiting(a, "1m");
    let mut empty = a.spawn();
    let message = "an existing cluster expects one of its nodes";
    [" WARN ", message].into_iter().for_each(|pattern| empty.allow_log(pattern));
    empty.wait_for_output(message);
    assert!(!a.is_ready() && a.cluster_id().is_none());
}
