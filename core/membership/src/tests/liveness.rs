//! Failure detection: status transitions and their timing.

use std::time::Duration;

use types::NodeId;

use super::harness::{Cluster, address, config};
use crate::{Action, Digest, Event, Status};

#[test]
fn nodes_discover_each_other_through_one_seed() {
    let cluster = Cluster::with_nodes(5);
    let view = cluster.view("a4:1", 2).unwrap();
    assert_eq!((&*view.name, view.address.as_str(), view.incarnation.0), ("node-2", "a2:1", 10));
    assert_eq!(view.digest, Some(Digest::default()));
    let ids: Vec<u128> = cluster.processes[&address("a4:1")].members().map(|view| view.node.0).collect();
    assert_eq!(ids, [1, 2, 3, 5], "sorted by id, excluding the local node");
}

#[test]
fn seed_is_retried_and_becomes_a_member_only_on_reply() {
    let mut cluster = Cluster::new();
    cluster.start(config(1, "a1:1", 10), &["a1:1", "a2:1"]);
    cluster.run(Duration::from_secs(30));
    assert_eq!(cluster.processes[&address("a1:1")].members().count(), 0);
    cluster.start(config(2, "a2:1", 10), &[]);
    let elapsed_ms = cluster.run_until(5, |cluster| cluster.status("a1:1", 2) == Some(Status::Alive));
    assert!(elapsed_ms <= 1100, "{elapsed_ms} ms");
    assert_eq!(cluster.status("a2:1", 1), Some(Status::Alive));
}

#[test]
fn dead_member_goes_from_suspect_to_down_in_bounded_time() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.kill("a3:1");
    // Each survivor probes it every second period. Allow for the probe, the suspicion timeout and gossip.
    cluster.run_until(4, |cluster| cluster.status("a1:1", 3) == Some(Status::Suspect));
    let elapsed_ms = cluster.run_until(4, |cluster| cluster.status("a1:1", 3) == Some(Status::Down));
    assert!(elapsed_ms > 2500, "the suspicion timeout must elapse: {elapsed_ms} ms");
    cluster.run_until(1, |cluster| cluster.status("a2:1", 3) == Some(Status::Down));
    assert!(cluster.saw_status("a2:1", 3, Status::Suspect));
}

#[test]
fn gossiped_suspicion_times_out_locally() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.kill("a3:1");
    cluster.run_until(5, |cluster| {
        cluster.status("a1:1", 3) == Some(Status::Suspect)
            && cluster.status("a2:1", 3) == Some(Status::Suspect)
    });
    // Both suspect it. Isolate them so that each must time out independently.
    cluster.isolated.extend([address("a1:1"), address("a2:1")]);
    cluster.run(Duration::from_millis(3200));
    assert_eq!(cluster.status("a1:1", 3), Some(Status::Down));
    assert_eq!(cluster.status("a2:1", 3), Some(Status::Down));
    let declared = |observer| cluster.processes[&address(observer)].counters().declared_dead;
    assert!(declared("a1:1") >= 1 && declared("a2:1") >= 1);
}

#[test]
fn brief_partition_is_refuted() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.isolated.insert(address("a3:1"));
    cluster.run_until(5, |cluster| cluster.status("a1:1", 3) == Some(Status::Suspect));
    cluster.isolated.clear();
    let elapsed_ms = cluster.run_until(2, |cluster| cluster.status("a1:1", 3) == Some(Status::Alive));
    assert!(elapsed_ms < 1000, "a suspect is probed frequently: {elapsed_ms} ms");
    cluster.run(Duration::from_secs(5));
    assert!(!cluster.saw_status("a1:1", 3, Status::Down) && !cluster.saw_status("a2:1", 3, Status::Down));
    assert_eq!(cluster.view("a1:1", 3).unwrap().incarnation.0, 10, "a refutation keeps the incarnation");
}

#[test]
fn paused_node_does_not_declare_peers_dead() {
    let mut cluster = Cluster::with_nodes(4);
    cluster.paused.insert(address("a4:1"));
    cluster.run(Duration::from_secs(20));
    for observer in ["a1:1", "a2:1", "a3:1"] {
        assert_eq!(cluster.status(observer, 4), Some(Status::Down));
    }
    cluster.paused.clear();
    cluster.run(Duration::from_secs(10));
    for member in [1, 2, 3] {
        assert!(!cluster.saw_status("a4:1", member, Status::Down), "{member}");
        assert_eq!(cluster.status(&format!("a{member}:1"), 4), Some(Status::Alive));
    }
}

#[test]
fn cluster_reconverges_after_a_partition() {
    let mut cluster = Cluster::with_nodes(4);
    // Isolate every node.
    cluster.isolated.extend(["a1:1", "a2:1", "a3:1", "a4:1"].map(address));
    cluster.run(Duration::from_secs(40));
    assert_eq!(cluster.status("a2:1", 3), Some(Status::Down));
    cluster.isolated.clear();
    cluster.run_until(20, |cluster| {
        let all = cluster.processes.values();
        all.flat_map(crate::Membership::members).filter(|view| view.status == Status::Alive).count() == 12
    });
}

#[test]
fn graceful_leave_skips_suspicion() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.feed(&address("a2:1"), Event::Leave);
    let elapsed_ms = cluster.run_until(2, |cluster| {
        cluster.status("a1:1", 2) == Some(Status::Down) && cluster.status("a3:1", 2) == Some(Status::Down)
    });
    assert!(elapsed_ms < 500, "{elapsed_ms} ms");
    assert_eq!(cluster.feed(&address("a2:1"), Event::Timer), [], "a node that left is inert");
}

#[test]
fn digest_reaches_every_member() {
    let mut cluster = Cluster::with_nodes(5);
    let digest = Digest { ring_version: 3, attributes: 1, capabilities: 2, led_count: 4, led: 9 };
    cluster.feed(&address("a5:1"), Event::SetDigest(digest));
    let has_digest =
        |cluster: &Cluster, observer: &str| cluster.view(observer, 5).unwrap().digest == Some(digest);
    cluster.run_until(10, |cluster| {
        ["a1:1", "a2:1", "a3:1", "a4:1"].iter().all(|observer| has_digest(cluster, observer))
    });
    assert_eq!(cluster.view("a1:1", 5).unwrap().incarnation.0, 10, "a digest change keeps the incarnation");
}

#[test]
fn dead_members_are_forgotten_after_a_day_or_sooner_if_removed() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.kill("a3:1");
    cluster.kill("a2:1");
    cluster.run_until(20, |cluster| {
        [2, 3].iter().all(|member| cluster.status("a1:1", *member) == Some(Status::Down))
    });
    cluster.feed(&address("a1:1"), Event::Forget(NodeId(2)));
    cluster.run(Duration::from_secs(55));
    assert_eq!(cluster.status("a1:1", 2), Some(Status::Down), "stale gossip may still circulate");
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.status("a1:1", 2), None);
    cluster.run(Duration::from_secs(24 * 60 * 60 - 200));
    assert_eq!(cluster.status("a1:1", 3), Some(Status::Down));
    cluster.run(Duration::from_secs(200));
    assert_eq!(cluster.status("a1:1", 3), None);
    assert!(cluster.actions("a1:1").contains(&Action::Forgotten(NodeId(3))));
    assert_eq!(cluster.processes[&address("a1:1")].table_sizes().members, 0);
}
