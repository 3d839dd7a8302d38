//! The health that the list of topics reports, and the counts from which `cluster health` must conclude the same.

use metadata::cluster::Policy;
use types::Codec;
use types::settings::REQUIRE;
use wire::request::NodeChange;
use wire::response::{TopicHealth, TopicHealthStatus as Status};

use super::operator::{as_changed, change_node};
use super::placement::RackedCluster;
use super::repair::{node_index, with_sealed_segment};
use super::*;
use crate::api::overview::{self, Listing, Subject, TopicRow};
use crate::tests::policies::{bind, define};

/// Of the first topic.
fn health(cluster: &mut Cluster, node: usize) -> Option<TopicHealth> {
    let request = overview::Request::List(Listing::all(Subject::Topics));
    let reply = cluster.call(node, Request::Overview(Box::new(request)));
    let Reply::Overview(report) = reply else { panic!("{reply:?}") };
    TopicRow::from_bytes(report.rows.values().next().unwrap().clone()).unwrap().health
}

/// What the leader of the first vnode tells `cluster health`.
fn count(cluster: &mut Cluster, fact: &str) -> usize {
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.node_fact(leader, leader, fact).map_or(0, |count| count.parse().unwrap())
}

#[track_caller]
fn await_status(cluster: &mut Cluster, node: usize, status: Status) -> TopicHealth {
    for _ in 0..100 {
        if let Some(health) = health(cluster, node).filter(|health| health.status == status) {
            return health;
        }
        cluster.advance(Duration::from_millis(200));
    }
    panic!("still {:?}", health(cluster, node));
}

#[test]
fn a_sealed_segment_counts_until_its_replica_is_back_however_small_the_steps() {
    let mut cluster = with_sealed_segment(InMemory, 3, 3);
    assert_eq!(await_status(&mut cluster, 0, Status::Healthy).replication_factor, 3);
    cluster.isolate(2);
    // The parent has the sealed segment, and its two children are assigned to the node.
    let degraded = await_status(&mut cluster, 0, Status::UnderReplicated);
    assert_eq!((degraded.under_replicated_ranges, degraded.offline_ranges), (3, 0));
    cluster.nodes[0].node.ctx.rt.config.scan_batch_max = 1;
    assert_eq!(health(&mut cluster, 0), Some(degraded));
    assert_eq!(count(&mut cluster, "segments_incomplete"), 1);
    cluster.reconnect(2);
    await_status(&mut cluster, 0, Status::Healthy);
    assert_eq!(count(&mut cluster, "segments_incomplete"), 0);
}

#[test]
fn replicas_that_a_hard_rule_forbids_are_not_missed() {
    let mut cluster = RackedCluster::new(&["a", "b", "c"], |_| {}).cluster;
    assert_eq!(cluster.call(0, define("p", Policy::default().with(REQUIRE, "rack in (a,b)"))), Reply::DONE);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, bind("t", Some("p"))), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    assert_eq!(await_status(&mut cluster, 0, Status::Healthy).replication_factor, 2);
    assert_eq!(count(&mut cluster, "segments_incomplete"), 0);
}

#[test]
fn a_draining_node_is_awaited_until_the_operator_does_without_it() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    as_changed(cluster.call(0, change_node(2, NodeChange::Drain, false)));
    cluster.isolate(2);
    cluster.advance(Duration::from_secs(15));
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    cluster.reconnect(2);
    assert_eq!(await_status(&mut cluster, 0, Status::UnderReplicated).replication_factor, 3);
    cluster.advance(Duration::from_secs(70));
    assert_eq!(await_status(&mut cluster, 0, Status::Healthy).replication_factor, 3);
    assert!(cluster.segments(0, "t").iter().all(|(_, segment)| segment.replicas.len() == 3));
    as_changed(cluster.call(0, change_node(2, NodeChange::Shrink, false)));
    cluster.advance(Duration::from_secs(15));
    assert_eq!(await_status(&mut cluster, 0, Status::Healthy).replication_factor, 2);
    assert_eq!(count(&mut cluster, "segments_incomplete"), 0);
}

#[test]
fn a_range_without_a_reachable_replica_is_offline() {
    let mut cluster = Cluster::with_configured_nodes(InMemory, 3, |config| {
        config.set(types::settings::REPLICAS, "1");
    });
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    assert_eq!(await_status(&mut cluster, 0, Status::Healthy).replication_factor, 1);
    let holder = node_index(cluster.segments(0, "t")[0].1.replicas[0]);
    cluster.isolate(holder);
    let offline = await_status(&mut cluster, (holder + 1) % 3, Status::Offline);
    assert_eq!((offline.under_replicated_ranges, offline.offline_ranges), (0, 1));
}

#[test]
fn a_segment_that_a_forced_removal_lost_is_reported_but_not_awaited() {
    let mut cluster = Cluster::with_configured_nodes(InMemory, 3, |config| {
        config.set(types::settings::REPLICAS, "1");
    });
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    let split = cluster.call(0, wire::Request::SplitRange { topic: name("t"), range: 0 });
    assert!(matches!(split, Reply::Ok(_)), "{split:?}");
    cluster.wait_until("the seal", |cluster| !cluster.segments(0, "t")[0].1.is_active());
    let holder = node_index(cluster.segments(0, "t")[0].1.replicas[0]);
    let other = (holder + 1) % 3;
    cluster.isolate(holder);
    cluster.advance(Duration::from_secs(15));
    as_changed(cluster.call(other, change_node(holder, NodeChange::ForceRemove, false)));
    cluster.advance(Duration::from_secs(15));
    await_status(&mut cluster, other, Status::Offline);
    assert_eq!(count(&mut cluster, "segments_incomplete"), 0);
    assert_eq!(count(&mut cluster, "segments_lost"), 1);
}

#[test]
fn rows_keep_the_format_of_release_0_5_until_the_upgrade_is_finalized() {
    let mut cluster = Cluster::with_configured_nodes(InMemory, 3, pin_to_release_0_5);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(health(&mut cluster, 0), None);
}
