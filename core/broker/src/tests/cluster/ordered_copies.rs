//! Repair uses the whole cluster: the vnode's leader orders a copy, and its target pulls it from a source.

use membership::Status;
use metadata::machine::Version;
use metadata::vnode::Segment;
use peer::Message;
use peer::message::copy::{Order, Progress};
use peer::message::replica::{self, ReplicaRequest};
use types::{Epoch, Offset, SegmentId};

use super::compaction::configure;
use super::races::make_leader;
use super::repair::{gossip_status, node_index};
use super::*;
use crate::tests::policies::create_with;

const BATCH_BYTES: usize = 300_000;
const BATCHES: u64 = 8;

impl Cluster {
    /// Stops a node, and has the others report it dead.
    pub(super) fn declare_dead(&mut self, node: usize) {
        self.isolate(node);
        gossip_status(self, node, Status::Down);
    }

    fn orders(&self) -> Vec<Order> {
        let order = |message: &Message| if let Message::Copy(order) = message { Some(*order) } else { None };
        self.rpc_log.iter().filter_map(order).collect()
    }

    fn relayed_appends(&self) -> usize {
        let is_append = |message: &&Message| {
            matches!(
                message,
                Message::Replica(ReplicaRequest { request: replica::Request::Append { .. }, .. })
            )
        };
        self.rpc_log.iter().filter(is_append).count()
    }

    fn count_on(&self, via: usize, node: usize) -> usize {
        self.segments(via, "t").iter().filter(|(_, row)| row.replicas.contains(&id(node))).count()
    }
}

/// Three nodes, of which `target` has lost a segment, and gets one of its batches each second.
struct SlowCopy {
    cluster: Cluster,
    segment: (SegmentId, Segment),
    leader: usize,
    target: usize,
    third: usize,
}

impl SlowCopy {
    fn begin() -> Self {
        Self::begin_in(Cluster::with_nodes_on(OnDisk, 3))
    }

    fn begin_in(mut cluster: Cluster) -> Self {
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        for _ in 0..BATCHES {
            assert_eq!(cluster.call(0, produce("t", &[&"x".repeat(BATCH_BYTES)])), produced(1));
        }
        assert!(matches!(cluster.call(0, split(0)), Reply::Ok(_)));
        cluster.wait_until("the segment is sealed", |cluster| cluster.is_fully_replicated(0, "t", 3));
        cluster.advance(Duration::from_secs(15));
        configure(&mut cluster, |config| config.repair_bytes_per_second = BATCH_BYTES as u64);
        let leader = cluster.leader(FIRST_VNODE).unwrap();
        let target = (leader + 1) % 3;
        let segment = cluster.segments(leader, "t").remove(0);
        cluster.nodes[target].log.wipe();
        cluster.restart(target);
        cluster.rpc_log.clear();
        cluster.wait_until("the copy has begun", |cluster| {
            cluster.extent(target, segment.0).is_some_and(|extent| extent.end >= Offset(2))
        });
        Self { cluster, segment, leader, target, third: (leader + 2) % 3 }
    }

    fn copied(&self) -> u64 {
        self.cluster.extent(self.target, self.segment.0).unwrap().end.0
    }

    fn source(&self) -> usize {
        node_index(self.cluster.orders()[0].source)
    }

    fn finish(&mut self) {
        self.cluster
            .wait_until("the copy is complete", |cluster| cluster.is_complete(self.target, &self.segment));
        assert_eq!(self.cluster.read_all(self.target, "t").len() as u64, BATCHES);
    }

    /// Gives the target an order from the third node, and returns its answer.
    fn deliver(&mut self, order: Order) -> Progress {
        let call = CallId(u64::MAX);
        self.cluster.hold(|_, _, message| matches!(message, Message::CopyReply(_)));
        let request = PeerEvent::Request { call, message: Message::Copy(order) };
        self.cluster.in_flight.push_back((self.target, id(self.third), request));
        let is_answer =
            |action: &Action| matches!(action, Action::SendResponse { call: to, .. } if *to == call);
        self.cluster.wait_until("it is answered", |cluster| cluster.held.iter().any(|(_, it)| is_answer(it)));
        let at = self.cluster.held.iter().position(|(_, action)| is_answer(action)).unwrap();
        match self.cluster.held.remove(at) {
            (_, Action::SendResponse { message: Message::CopyReply(progress), .. }) => progress,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn records_go_straight_from_the_source_to_the_target() {
    let mut copy = SlowCopy::begin();
    copy.finish();
    assert!(!copy.cluster.orders().is_empty());
    assert_eq!(copy.cluster.relayed_appends(), 0);
}

#[test]
fn leader_copies_by_itself_until_the_cluster_is_finalized() {
    let pin = |config: &mut Config| config.machine_version_pin = Some(Version::SHARE_GROUPS);
    let mut cluster = Cluster::new_on(OnDisk, pin);
    cluster.join_with(pin);
    cluster.join_with(pin);
    cluster.wait_until("all nodes vote", |cluster| cluster.voters(FIRST_VNODE) == 3);
    let mut copy = SlowCopy::begin_in(cluster);
    copy.finish();
    assert_eq!(copy.cluster.orders(), []);
    assert_eq!(copy.cluster.relayed_appends() as u64, BATCHES);
}

#[test]
fn copy_stops_when_its_leader_falls_silent() {
    let mut copy = SlowCopy::begin();
    copy.cluster.hold(|_, _, message| matches!(message, Message::Copy(_)));
    copy.cluster.advance(Duration::from_secs(1));
    let copied = copy.copied();
    copy.cluster.advance(Duration::from_secs(10));
    assert!(copy.copied() == copied && copied < BATCHES);
    copy.cluster.release();
    copy.finish();
}

#[test]
fn deposed_leader_orders_nothing_more_and_its_successor_finishes() {
    let mut copy = SlowCopy::begin();
    let leader = copy.leader;
    make_leader(&mut copy.cluster, FIRST_VNODE, copy.third);
    // The leadership must not return. The former leader can still reach the target.
    copy.cluster.disconnect(leader, copy.third);
    copy.cluster.hold(move |from, _, message| from == leader && matches!(message, Message::Copy(_)));
    assert!(copy.copied() < BATCHES);
    copy.finish();
    assert!(copy.cluster.held.is_empty());
    assert_eq!(copy.cluster.nodes[leader].node.maintenance.repair().repairing(), 0);
}

#[test]
fn stale_order_changes_no_fenced_sealed_or_deleted_replica() {
    let mut copy = SlowCopy::begin();
    let order = copy.cluster.orders()[0];
    let segment = order.segment;
    copy.cluster.hold(|_, _, message| matches!(message, Message::Copy(_)));
    copy.cluster.advance(Duration::from_secs(3));
    let renewal = std::mem::take(&mut copy.cluster.held);
    let copied = copy.copied();
    let fenced = Order { from: Offset(copied), epoch: Epoch(order.epoch.0 - 1), ..order };
    assert_eq!(copy.deliver(fenced).next, None);
    assert_eq!(copy.copied(), copied);
    copy.cluster.held = renewal;
    copy.cluster.release();
    copy.finish();

    let complete = copy.cluster.extent(copy.target, segment);
    copy.deliver(order);
    assert_eq!(copy.cluster.extent(copy.target, segment), complete);

    copy.cluster.advance(Duration::from_secs(3));
    let target = copy.target;
    copy.cluster.nodes[target].log.wipe();
    copy.cluster.hold(move |_, to, message| to == target && matches!(message, Message::Replica(_)));
    copy.cluster.restart(target);
    copy.cluster.wait_until("the target serves", |cluster| cluster.nodes[target].ready);
    assert_eq!(copy.deliver(order).next, None);
    assert_eq!(copy.cluster.extent(target, segment), None);
}

#[test]
fn copy_survives_the_death_of_its_source() {
    let mut copy = SlowCopy::begin();
    let source = copy.source();
    copy.cluster.declare_dead(source);
    copy.finish();
}

#[test]
fn copy_does_not_wait_for_the_limit_of_a_dead_source() {
    let mut copy = SlowCopy::begin();
    let source = copy.source();
    copy.cluster.nodes[source].node.ctx.rt.config.repair_bytes_per_second = 1;
    if source == copy.leader {
        make_leader(&mut copy.cluster, FIRST_VNODE, copy.third);
    }
    copy.cluster.advance(Duration::from_secs(3));
    assert!(copy.copied() < BATCHES);
    copy.cluster.declare_dead(source);
    copy.finish();
}

#[test]
fn copy_survives_a_restart_of_its_target() {
    let mut copy = SlowCopy::begin();
    copy.cluster.restart(copy.target);
    copy.finish();
    assert_eq!(copy.cluster.relayed_appends(), 0);
}

#[test]
fn leader_carries_the_records_where_the_target_cannot_reach_the_source() {
    let mut copy = SlowCopy::begin();
    let source = copy.source();
    if source == copy.leader {
        make_leader(&mut copy.cluster, FIRST_VNODE, copy.third);
    }
    copy.cluster.disconnect(source, copy.target);
    copy.finish();
    assert!(copy.cluster.relayed_appends() > 0);
}

/// `count` small segments on three nodes, and a fourth node that has none.
fn with_spare(count: usize) -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    configure(&mut cluster, |config| config.segment_bytes = 1);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    for _ in 0..count {
        assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    }
    cluster.join();
    configure(&mut cluster, |config| {
        config.set_balance_delay(Duration::ZERO);
        config.replace_after = Duration::from_secs(1);
    });
    cluster.advance(Duration::from_secs(15));
    cluster
}

#[test]
fn limit_holds_at_either_end() {
    for limits_sources in [true, false] {
        let mut cluster = with_spare(150);
        let leader = cluster.leader(FIRST_VNODE).unwrap();
        let dead = (leader + 1) % 3;
        let segment_bytes = cluster.segments(leader, "t")[0].1.sealed_bytes();
        let limited = if limits_sources { vec![leader, (leader + 2) % 3] } else { vec![3] };
        for node in &limited {
            cluster.nodes[*node].node.ctx.rt.config.repair_bytes_per_second = segment_bytes;
        }
        cluster.declare_dead(dead);
        cluster.wait_until("repair begins", |cluster| cluster.count_on(leader, 3) > 0);
        cluster.advance(Duration::from_secs(40));
        // The reads that begin together are paid for afterwards.
        let allowed = 40 * limited.len();
        let copied = cluster.count_on(leader, 3);
        assert!((allowed - 16..=allowed + 32).contains(&copied), "{copied} with limits on {limited:?}");
    }
}

#[test]
fn lost_node_of_twelve_is_rebuilt_at_a_third_of_all_limits_or_more() {
    let mut cluster = Cluster::with_nodes(12);
    configure(&mut cluster, |config| {
        config.segment_bytes = 1;
        config.set_balance_delay(Duration::ZERO);
        config.replace_after = Duration::from_secs(1);
    });
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let create = wire::Request::CreateTopicWith {
        topic: name("t"),
        keyspace_bits: 8,
        ranges: 32,
        settings: Default::default(),
    };
    assert_eq!(cluster.call(leader, create), Reply::DONE);
    let keys: Vec<String> = (0..240).map(|key| format!("k{key}")).collect();
    let records: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), "v")).collect();
    for _ in 0..50 {
        assert_eq!(cluster.call(leader, produce_keyed("t", &records)), produced(240));
    }
    cluster.wait_until("all is replicated", |cluster| cluster.is_fully_replicated(leader, "t", 3));
    let others = (0..12).filter(|node| *node != leader);
    let dead = others.max_by_key(|node| cluster.count_on(leader, *node)).unwrap();
    let segments = cluster.segments(leader, "t");
    let lost = segments.iter().filter(|(_, row)| row.replicas.contains(&id(dead)));
    let lost_bytes: u64 = lost.map(|(_, row)| row.sealed_bytes()).sum();
    let count = cluster.count_on(leader, dead);
    assert!(count >= 300, "the copies that begin together must not matter");
    // One node alone would take 220 s, and all eleven 20 s.
    configure(&mut cluster, |config| config.repair_bytes_per_second = lost_bytes / 220);
    cluster.declare_dead(dead);
    cluster.wait_until("repair begins", |cluster| cluster.count_on(leader, dead) < count);
    let began_at = cluster.nodes[leader].now;
    cluster.wait_until("a minute suffices", |cluster| cluster.count_on(leader, dead) == 0);
    let elapsed = cluster.nodes[leader].now.since(began_at);
    // Each node may have begun 16 reads that it has not paid for yet.
    let paid = Duration::from_secs(20) * (count - 11 * 16) as u32 / count as u32;
    assert!(elapsed >= paid, "the limits hold: {elapsed:?}");
    assert!(cluster.is_fully_replicated(leader, "t", 3));
}

#[test]
fn segments_with_the_fewest_copies_come_first() {
    let mut cluster = Cluster::with_nodes(4);
    configure(&mut cluster, |config| {
        config.segment_bytes = 1;
        config.set_balance_delay(Duration::ZERO);
        config.replace_after = Duration::from_secs(1);
    });
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let keys: Vec<String> = (0..80).map(|key| format!("k{key}")).collect();
    let records: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), "v")).collect();
    for (topic, factor) in [("t", "3"), ("u", "2")] {
        assert_eq!(
            cluster.call(leader, create_with(topic, 8, types::settings::REPLICAS, factor)),
            Reply::DONE
        );
        for _ in 0..15 {
            assert_eq!(cluster.call(leader, produce_keyed(topic, &records)), produced(80));
        }
    }
    cluster.advance(Duration::from_secs(15));
    let dead = (leader + 1) % 4;
    let left = |cluster: &Cluster, topic| {
        cluster.segments(leader, topic).iter().filter(|(_, row)| row.replicas.contains(&id(dead))).count()
    };
    let with_two_copies = left(&cluster, "t");
    assert!(with_two_copies > 40 && left(&cluster, "u") > 20);
    let segment_bytes = cluster.segments(leader, "t")[0].1.sealed_bytes();
    configure(&mut cluster, |config| config.repair_bytes_per_second = 2 * segment_bytes);
    cluster.declare_dead(dead);
    cluster.wait_until("no segment has a single copy", |cluster| left(cluster, "u") == 0);
    assert!(left(&cluster, "t") >= with_two_copies / 2);
    let repairing = cluster.nodes.iter().map(|node| node.node.maintenance.repair().sealed_work().repairing);
    assert!(repairing.sum::<usize>() >= with_two_copies / 2);
}
