//! Sealed segments move until the settled nodes fill equal fractions of their disks.

use ::placement::load::DiskUse;

use super::compaction::configure;
use super::repair::gossip_status;
use super::*;
use crate::api::event::VolumeSpace;
use crate::api::repair_log::{RepairLogEvent, SegmentMoveReason};

const SEGMENTS: usize = 60;

fn balance_soon(config: &mut Config) {
    config.segment_bytes = 1;
    config.replace_after = Duration::from_secs(1);
    config.set_balance_delay(Duration::from_secs(3));
}

/// Four nodes that share the sealed segments of one range evenly.
fn balanced() -> Cluster {
    let mut cluster = Cluster::with_nodes(4);
    configure(&mut cluster, balance_soon);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    for _ in 0..SEGMENTS {
        assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    }
    cluster.wait_until("the nodes are even", |cluster| (0..4).all(|node| stored(cluster, node) >= 41));
    cluster.advance(Duration::from_secs(10));
    cluster
}

fn stored(cluster: &Cluster, node: usize) -> usize {
    let Some(leader) = cluster.leader(FIRST_VNODE) else { return 0 };
    cluster.segments(leader, "t").iter().filter(|(_, row)| row.replicas.contains(&id(node))).count()
}

/// The reasons for which sealed segments have moved since the last call.
fn take_reasons(cluster: &mut Cluster) -> Vec<SegmentMoveReason> {
    let mut reasons = Vec::new();
    for event in cluster.nodes.iter_mut().flat_map(|node| std::mem::take(&mut node.log_events)) {
        if let LogEvent::Repair(RepairLogEvent::Moved { reason, .. }) = event
            && !reasons.contains(&reason)
        {
            reasons.push(reason);
        }
    }
    reasons
}

/// A follower of the vnode's leader.
fn bystander(cluster: &Cluster) -> usize {
    (cluster.leader(FIRST_VNODE).unwrap() + 1) % 4
}

/// Runs for `seconds`, while each node's disk has the given other data and capacity, in segments.
fn run_with_disks(cluster: &mut Cluster, seconds: usize, disk: impl Fn(usize) -> DiskUse) {
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let segment_bytes = cluster.segments(leader, "t")[0].1.sealed_bytes();
    for _ in 0..seconds * 10 {
        for node in 0..cluster.nodes.len() {
            let stored_bytes = stored(cluster, node) as u64 * segment_bytes;
            let used_bytes = disk(node).used_bytes * segment_bytes + stored_bytes;
            let capacity_bytes = disk(node).capacity_bytes * segment_bytes;
            let free_bytes = capacity_bytes - used_bytes;
            let volume = VolumeSpace { total_bytes: capacity_bytes, free_bytes, headroom_bytes: 0 };
            cluster.nodes[node].node.ctx.rt.space.log_volume = Some(volume);
            for peer in &mut cluster.nodes {
                let load = peer.node.ctx.rt.loads.nodes.entry(id(node)).or_default();
                load.disk = Some(DiskUse { used_bytes, capacity_bytes, stored_bytes });
            }
        }
        cluster.advance(Duration::from_millis(100));
    }
}

#[test]
fn new_node_gets_its_share_although_a_dead_one_is_listed() {
    let mut cluster = balanced();
    let dead = bystander(&cluster);
    take_reasons(&mut cluster);
    cluster.declare_dead(dead);
    cluster.wait_until("the dead node is rebuilt", |cluster| stored(cluster, dead) == 0);
    assert_eq!(take_reasons(&mut cluster), [SegmentMoveReason::LostNode]);
    let new = cluster.join_with(balance_soon);
    cluster.isolate(dead);
    cluster.wait_until("the new node has its share", |cluster| stored(cluster, new) >= 41);
    assert_eq!(take_reasons(&mut cluster), [SegmentMoveReason::Disk]);
}

#[test]
fn flapping_node_gets_nothing_and_stops_nothing() {
    let mut cluster = balanced();
    let flapping = cluster.join_with(balance_soon);
    let new = cluster.join_with(balance_soon);
    for _ in 0..15 {
        cluster.isolate(flapping);
        cluster.advance(Duration::from_millis(500));
        cluster.reconnect(flapping);
        gossip_status(&mut cluster, flapping, membership::Status::Alive);
        cluster.advance(Duration::from_secs(2));
    }
    assert_eq!(stored(&cluster, flapping), 0);
    assert!(stored(&cluster, new) >= 32, "{}", stored(&cluster, new));
}

#[test]
fn smaller_disk_gets_an_equal_fraction() {
    let mut cluster = balanced();
    let small = bystander(&cluster);
    let disk = |node| DiskUse {
        used_bytes: 0,
        capacity_bytes: if node == small { 100 } else { 300 },
        stored_bytes: 0,
    };
    run_with_disks(&mut cluster, 30, disk);
    assert!((18..=20).contains(&stored(&cluster, small)), "{}", stored(&cluster, small));
    let placed = cluster.segments(0, "t");
    run_with_disks(&mut cluster, 20, disk);
    assert_eq!(cluster.segments(0, "t"), placed, "nothing moves back");
    assert_eq!(cluster.read_all(small, "t").len(), SEGMENTS);
}

#[test]
fn nearly_full_node_is_the_last_resort_of_a_repair() {
    let mut cluster = balanced();
    let dead = bystander(&cluster);
    let full = cluster.join_with(balance_soon);
    configure(&mut cluster, |config| config.set_balance_delay(Duration::ZERO));
    let disk = |node| DiskUse {
        used_bytes: if node == full { 950 } else { 0 },
        capacity_bytes: 1000,
        stored_bytes: 0,
    };
    run_with_disks(&mut cluster, 15, disk);
    cluster.declare_dead(dead);
    run_with_disks(&mut cluster, 20, disk);
    assert_eq!([stored(&cluster, dead), stored(&cluster, full)], [0, 0]);
}

#[test]
fn balance_delay_of_zero_moves_nothing() {
    let mut cluster = balanced();
    let new = cluster.join_with(balance_soon);
    configure(&mut cluster, |config| config.set_balance_delay(Duration::ZERO));
    cluster.advance(Duration::from_secs(30));
    assert_eq!(stored(&cluster, new), 0);
}
