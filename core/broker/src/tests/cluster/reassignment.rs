//! Explicit assignments, reassignments and elections.

use metadata::cluster::Policy;
use types::settings::{
    FOLLOWER_THROTTLED_RATE, FOLLOWER_THROTTLED_REPLICAS, LEADER_THROTTLED_RATE, LEADER_THROTTLED_REPLICAS,
    MIN_INSYNC_REPLICAS, REPLICAS, REQUIRE,
};
use wire::request::{ConfigScope, NodeChange};

use super::explain::{as_explanation, explain_range, text};
use super::moves::is_metadata;
use super::operator::{as_changed, change_node};
use super::placement::RackedCluster;
use super::repair::node_index;
use super::*;
use crate::api::kafka::admin::{Reply as Answer, Request as Ask};
use crate::api::kafka::assignments::{Change, Obstacle};
use crate::api::kafka::{Exchange, Listener, admin};
use crate::tests::policies::alter;
use crate::tests::settings::set;

const TWO_REPAIR_PASSES: Duration = Duration::from_secs(11);

fn ids(nodes: &[usize]) -> Vec<NodeId> {
    nodes.iter().copied().map(id).collect()
}

fn topic() -> TopicName {
    TopicName::new(b"t").unwrap()
}

/// A topic `t` with one partition. Without `replicas`, it has no assignment.
fn assigned(nodes: usize, replicas: &[usize], records: usize) -> Cluster {
    assigned_in(Cluster::with_nodes(nodes), replicas, records)
}

fn assigned_in(mut cluster: Cluster, replicas: &[usize], records: usize) -> Cluster {
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.segment_bytes = 150;
    }
    cluster.use_topics(&["t"]);
    let assignments = Vec::from_iter((!replicas.is_empty()).then(|| ids(replicas)));
    let settings = Default::default();
    let create = wire::Request::CreateFixedTopic {
        topic: name("t"),
        partitions: 1,
        settings,
        dry_run: false,
        assignments,
    };
    assert_eq!(cluster.call(0, create), Reply::DONE);
    for _ in 0..records {
        assert_eq!(cluster.call(0, produce("t", &["x"])), produced(1));
    }
    cluster
}

#[track_caller]
fn ask(cluster: &mut Cluster, request: Ask) -> Answer {
    let reply = cluster.call(0, request);
    Ask::reply(reply.clone()).unwrap_or_else(|| panic!("{reply:?}"))
}

fn place(cluster: &mut Cluster, change: Change) -> Option<Obstacle> {
    let Answer::Obstacles(obstacles) = ask(cluster, Ask::Place(topic(), [(0, change)].into())) else {
        panic!()
    };
    obstacles.get(&0).copied()
}

pub(super) fn reassign(cluster: &mut Cluster, target: &[usize]) -> Option<Obstacle> {
    let reported = ids(&described(cluster).all);
    place(cluster, Change::Reassign { target: ids(target), reported })
}

/// Reassigns the first partitions of the topic, which are on the nodes `old`, in one request.
pub(super) fn reassign_all(cluster: &mut Cluster, old: &[[usize; 3]], new: &[[usize; 3]]) {
    let changes =
        old.iter().zip(new).map(|(old, new)| Change::Reassign { target: ids(new), reported: ids(old) });
    let answer = ask(cluster, Ask::Place(topic(), (0..).zip(changes).collect()));
    assert!(matches!(answer, Answer::Obstacles(obstacles) if obstacles.is_empty()));
}

/// Asks for a preferred election in the first partitions of the topic.
pub(super) fn elect_all(cluster: &mut Cluster, partitions: u32) {
    let changes = (0..partitions).map(|partition| (partition, Change::ElectPreferred));
    ask(cluster, Ask::Place(topic(), changes.collect()));
}

/// What Metadata says, in the nodes' indexes.
struct Described {
    leader: Option<usize>,
    all: Vec<usize>,
    in_sync: Vec<usize>,
}

fn described(cluster: &mut Cluster) -> Described {
    let Answer::Cluster(mut view) = ask(cluster, Ask::Cluster(Listener::Main)) else { panic!() };
    let Answer::Placement(found) = ask(cluster, Ask::Placement { topic: topic(), to_change: false }) else {
        panic!()
    };
    let broker = |id| (id, admin::Broker { id, host: String::new(), port: 0, rack: None });
    view.brokers = view.nodes.values().filter(|node| node.is_up).map(|node| broker(node.id)).collect();
    let replicas = view.replicas(&found, &found.partitions[0]);
    let index = |broker: i32| node_index(view.node_of(broker).unwrap());
    Described {
        leader: replicas.leader.map(index),
        all: replicas.all.into_iter().map(index).collect(),
        in_sync: replicas.in_sync.into_iter().map(index).collect(),
    }
}

pub(super) fn is_listed(cluster: &Cluster) -> bool {
    let range = cluster.nodes[0].root_range();
    cluster.nodes[0].node.ctx.meta.state_for(range.topic).is_reassigning(range)
}

/// Whether each segment lists exactly these nodes, and is on their disks alone.
fn is_only_on(cluster: &Cluster, nodes: &[usize]) -> bool {
    cluster.segments(0, "t").iter().all(|(segment, row)| {
        (0..cluster.nodes.len()).all(|node| {
            [row.replicas.contains(&id(node)), cluster.extent(node, *segment).is_some()]
                == [nodes.contains(&node); 2]
        })
    })
}

#[track_caller]
fn finish(cluster: &mut Cluster, nodes: &[usize]) {
    cluster.wait_until("the reassignment ends", |cluster| !is_listed(cluster));
    assert!(is_only_on(cluster, nodes), "{nodes:?}: {:?}", cluster.segments(0, "t"));
    assert_eq!(described(cluster).all, nodes);
}

#[test]
fn reassignment_moves_every_segment_also_to_another_factor() {
    for initial in [&[][..], &[2, 1]] {
        let mut cluster = assigned(4, initial, 7);
        assert!(initial.is_empty() || is_only_on(&cluster, initial));
        for target in [&[3][..], &[1, 0, 2], &[2, 3]] {
            assert_eq!(reassign(&mut cluster, target), None);
            assert_eq!(
                ask(&mut cluster, Ask::Unsettled { to_change: false }),
                Answer::Unsettled(["t".into()].into())
            );
            assert_eq!(cluster.call(0, produce("t", &["x"])), produced(1));
            finish(&mut cluster, target);
        }
        assert_eq!(cluster.read_all(0, "t"), ["x"; 10]);
        assert_eq!(cluster.call(0, alter("t", REPLICAS, "2")), Reply::DONE);
        assert_eq!(cluster.call(0, alter("t", REPLICAS, "3")), failed(Reason::TopicAssigned));
    }
}

#[test]
fn reassignment_to_an_absent_node_gives_up_nothing_and_a_cancellation_returns_to_the_start() {
    let mut cluster = assigned(4, &[1, 0], 7);
    cluster.isolate(3);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(reassign(&mut cluster, &[3]), None);
    assert_eq!(reassign(&mut cluster, &[2, 3]), None);
    cluster.advance(TWO_REPAIR_PASSES);
    assert!(is_only_on(&cluster, &[0, 1, 2]), "{:?}", cluster.segments(0, "t"));
    assert_eq!(described(&mut cluster).all, [2, 3, 1, 0]);
    assert_eq!(described(&mut cluster).in_sync, [2, 1, 0]);
    assert_eq!(text(&as_explanation(cluster.call(0, explain_range(0))).cause), "reassignment_blocked");
    assert_eq!(place(&mut cluster, Change::Cancel), None);
    finish(&mut cluster, &[1, 0]);
    assert_eq!(place(&mut cluster, Change::Cancel), Some(Obstacle::NoReassignment));
}

#[test]
fn list_of_reassignments_fails_without_a_vnode() {
    let mut cluster = assigned(3, &[1], 1);
    cluster.isolate(0);
    cluster.advance(Duration::from_secs(3));
    let reply = cluster.call(0, Ask::Unsettled { to_change: false });
    assert!(matches!(reply, Reply::Failed(_)), "{reply:?}");
}

/// To one byte a second.
fn throttle(cluster: &mut Cluster) {
    assert_eq!(cluster.call(0, alter("t", FOLLOWER_THROTTLED_REPLICAS, "*")), Reply::DONE);
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, FOLLOWER_THROTTLED_RATE, "1")), Reply::DONE);
}

#[test]
fn throttle_does_not_delay_the_repair_of_a_last_replica() {
    let mut cluster = assigned(4, &[1, 3], 7);
    throttle(&mut cluster);
    cluster.isolate(3);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(reassign(&mut cluster, &[1, 2]), None);
    cluster.wait_until("the reassignment ends", |cluster| !is_listed(cluster));
    assert!(cluster.is_fully_replicated(0, "t", 2), "{:?}", cluster.segments(0, "t"));
}

#[test]
fn throttled_node_delays_no_other() {
    let mut cluster = assigned(3, &[0], 4);
    let broker = cluster.nodes[0].node.ctx.meta.cluster().broker_id(id(1)).unwrap();
    let list: &'static str = format!("0:{broker}").leak();
    for (replicas, rate) in [
        (LEADER_THROTTLED_REPLICAS, LEADER_THROTTLED_RATE),
        (FOLLOWER_THROTTLED_REPLICAS, FOLLOWER_THROTTLED_RATE),
    ] {
        assert_eq!(cluster.call(0, alter("t", replicas, list)), Reply::DONE);
        assert_eq!(cluster.call(0, set(ConfigScope::Cluster, rate, "1")), Reply::DONE);
    }
    assert_eq!(reassign(&mut cluster, &[0, 1, 2]), None);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(described(&mut cluster).in_sync, [0, 2]);
}

#[test]
fn throttle_holds_a_reassignment_until_its_rate_is_raised() {
    let mut cluster = assigned(3, &[1], 60);
    throttle(&mut cluster);
    assert_eq!(reassign(&mut cluster, &[2]), None);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(text(&as_explanation(cluster.call(0, explain_range(0))).cause), "reassigning");
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, FOLLOWER_THROTTLED_RATE, "100000")), Reply::DONE);
    finish(&mut cluster, &[2]);
}

#[test]
fn leader_changes_by_election_or_failure_and_not_with_the_order() {
    let mut cluster = assigned(3, &[1, 2, 0], 0);
    assert_eq!(place(&mut cluster, Change::ElectPreferred), Some(Obstacle::ElectionNotNeeded));
    assert_eq!(reassign(&mut cluster, &[2, 0, 1]), None);
    assert!(!is_listed(&cluster));
    assert_eq!(described(&mut cluster).leader, Some(1));
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    assert_eq!(place(&mut cluster, Change::ElectPreferred), None);
    assert_eq!(described(&mut cluster).leader, Some(2));
    cluster.wait_until("the old primary seals", |cluster| !cluster.segments(0, "t")[0].1.is_active());
    assert_eq!(cluster.call(1, produce("t", &["b"])), produced(1));
    assert_eq!(Vec::from_iter(cluster.segments(0, "t").iter().map(|(_, row)| row.replicas[0])), ids(&[1, 2]));

    cluster.isolate(2);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(place(&mut cluster, Change::ElectPreferred), Some(Obstacle::PreferredUnavailable));
    cluster.reconnect(2);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(described(&mut cluster).leader, Some(0));
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.set_balance_delay(Duration::from_secs(1));
    }
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(described(&mut cluster).leader, Some(2));
}

#[test]
fn drain_rewrites_an_assignment_and_hard_rules_refuse_one() {
    let mut cluster = assigned(4, &[3, 1, 0], 4);
    as_changed(cluster.call(0, change_node(3, NodeChange::Drain, false)));
    cluster.wait_until("the segments have moved", |cluster| is_only_on(cluster, &[0, 1, 2]));
    assert_eq!(described(&mut cluster).all, [2, 1, 0]);
    assert_eq!(reassign(&mut cluster, &[3]), Some(Obstacle::Invalid));
    for policy in [Policy::default().with(REPLICAS, 3), Policy::default().with(REQUIRE, "gpu")] {
        assert_eq!(cluster.call(0, Request::DefinePolicy { name: "p".into(), policy }), Reply::DONE);
        assert_eq!(
            cluster.call(0, wire::Request::BindTopicPolicy { topic: name("t"), name: name("p") }),
            Reply::DONE
        );
        assert_eq!(reassign(&mut cluster, &[0]), Some(Obstacle::Invalid));
    }
}

fn in_zones(zones: &[&'static str], replicas: &[usize]) -> Cluster {
    let racked = RackedCluster::new(zones, |config| config.set("replication.factor", 3));
    assigned_in(racked.cluster, replicas, 1)
}

#[track_caller]
fn drain_and_rewrite(cluster: &mut Cluster, node: usize) -> Vec<usize> {
    as_changed(cluster.call(0, change_node(node, NodeChange::Drain, false)));
    cluster.advance(TWO_REPAIR_PASSES);
    described(cluster).all
}

#[test]
fn drain_keeps_the_zones_of_an_assignment_while_a_node_allows_it() {
    let mut cluster = in_zones(&["a", "b", "c", "a", "b", "c"], &[3, 4, 5]);
    assert_eq!(drain_and_rewrite(&mut cluster, 5), [3, 4, 2]);
    assert_eq!(drain_and_rewrite(&mut cluster, 4), [3, 1, 2]);
    assert_eq!(drain_and_rewrite(&mut cluster, 3), [0, 1, 2]);
}

#[test]
fn only_successor_replaces_the_draining_node_of_its_own_zone() {
    let mut cluster = in_zones(&["a", "b", "c", "c"], &[0, 1, 2]);
    cluster.isolate(3);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(drain_and_rewrite(&mut cluster, 1), [0, 1, 2]);
    assert_eq!(drain_and_rewrite(&mut cluster, 2), [0, 1, 2]);
    cluster.reconnect(3);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(described(&mut cluster).all, [0, 1, 3]);
}

#[test]
fn assignment_regains_its_factor_when_a_removed_node_is_replaced() {
    let mut cluster = assigned(3, &[2, 1, 0], 4);
    cluster.isolate(2);
    cluster.advance(Duration::from_secs(3));
    as_changed(cluster.call(0, change_node(2, NodeChange::ForceRemove, false)));
    cluster.advance(TWO_REPAIR_PASSES);
    cluster.join();
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(described(&mut cluster).all, [1, 0, 3]);
    assert!(cluster.is_fully_replicated(0, "t", 3), "{:?}", cluster.segments(0, "t"));
}

/// Writes a record through node 0, and returns the nodes that have it once it is acknowledged.
#[track_caller]
fn holders_of_next_record(cluster: &mut Cluster) -> Vec<usize> {
    assert_eq!(cluster.call(0, produce("t", &["x"])), produced(1));
    let (segment, row) = cluster.segments(0, "t").pop().unwrap();
    let has_records =
        |node: &usize| cluster.extent(*node, segment).is_some_and(|extent| extent.end > row.start);
    (0..cluster.nodes.len()).filter(has_records).collect()
}

fn sorted_in_sync(cluster: &mut Cluster) -> Vec<usize> {
    let mut in_sync = described(cluster).in_sync;
    in_sync.sort_unstable();
    in_sync
}

fn narrowest_segment(cluster: &Cluster) -> usize {
    cluster.segments(0, "t").iter().map(|(_, row)| row.replicas.len()).min().unwrap()
}

#[test]
fn factor_stays_while_a_target_is_down_also_if_the_reassignment_is_replaced() {
    for initial in [&[][..], &[0, 1, 2]] {
        let mut cluster = assigned(4, initial, 7);
        assert_eq!(cluster.call(0, alter("t", MIN_INSYNC_REPLICAS, "2")), Reply::DONE);
        cluster.isolate(3);
        cluster.advance(Duration::from_secs(3));
        for target in [&[3][..], &[1, 3], &[3]] {
            assert_eq!(reassign(&mut cluster, target), None);
            cluster.advance(TWO_REPAIR_PASSES);
            for _ in 0..4 {
                assert_eq!(holders_of_next_record(&mut cluster), [0, 1, 2], "{initial:?} to {target:?}");
            }
            assert!(is_listed(&cluster));
        }
        cluster.reconnect(3);
        finish(&mut cluster, &[3]);
        assert_eq!(holders_of_next_record(&mut cluster), [3]);
    }
}

#[test]
fn min_insync_replicas_stays_until_the_factor_falls() {
    let mut cluster = assigned(3, &[0, 1, 2], 7);
    assert_eq!(cluster.call(0, alter("t", MIN_INSYNC_REPLICAS, "3")), Reply::DONE);
    cluster.isolate(2);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(reassign(&mut cluster, &[0, 2]), None);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(cluster.call(0, produce("t", &["x"])), failed(Reason::NotEnoughReplicas));

    // A node that is being removed need not return.
    assert_eq!(reassign(&mut cluster, &[0, 1]), None);
    cluster.wait_until("the reassignment ends", |cluster| !is_listed(cluster));
    assert_eq!(holders_of_next_record(&mut cluster), [0, 1]);
}

#[test]
fn no_segment_shrinks_before_a_slow_target_has_them_all() {
    let mut cluster = assigned(4, &[0, 1, 2], 60);
    throttle(&mut cluster);
    assert_eq!(reassign(&mut cluster, &[3]), None);
    cluster.advance(TWO_REPAIR_PASSES);
    for _ in 0..8 {
        assert_eq!(holders_of_next_record(&mut cluster), [0, 1, 3]);
    }
    assert_eq!(sorted_in_sync(&mut cluster), [0, 1, 3]);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(narrowest_segment(&cluster), 3);
    assert_eq!(place(&mut cluster, Change::Cancel), None);
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, FOLLOWER_THROTTLED_RATE, "100000")), Reply::DONE);
    finish(&mut cluster, &[0, 1, 2]);
}

#[test]
fn old_nodes_are_in_sync_only_in_place_of_new_ones_that_store_the_newest_records() {
    let mut cluster = assigned(5, &[0, 1, 2], 60);
    throttle(&mut cluster);
    assert_eq!(reassign(&mut cluster, &[0, 3, 4]), None);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(holders_of_next_record(&mut cluster), [0, 3, 4]);
    assert_eq!(sorted_in_sync(&mut cluster), [0, 1, 2]);
    cluster.isolate(4);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(sorted_in_sync(&mut cluster), [0, 1]);
}

/// As `testCancellationWithAddingReplicaInIsr` of Kafka's `ReassignPartitionsCommandTest` expects.
#[test]
fn all_old_nodes_stay_in_sync_while_one_of_the_new_ones_catches_up() {
    let mut cluster = assigned(5, &[0, 1, 2], 7);
    let broker = cluster.nodes[0].node.ctx.meta.cluster().broker_id(id(4)).unwrap();
    let list: &'static str = format!("0:{broker}").leak();
    assert_eq!(cluster.call(0, alter("t", FOLLOWER_THROTTLED_REPLICAS, list)), Reply::DONE);
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, FOLLOWER_THROTTLED_RATE, "1")), Reply::DONE);
    assert_eq!(reassign(&mut cluster, &[0, 3, 4]), None);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(holders_of_next_record(&mut cluster), [0, 3, 4]);
    assert_eq!(sorted_in_sync(&mut cluster), [0, 1, 2, 3]);
}

#[test]
fn stand_ins_keep_the_old_factor_if_the_target_fails_in_the_last_step() {
    let mut cluster = assigned(4, &[0, 1, 2], 0);
    assert_eq!(reassign(&mut cluster, &[3]), None);
    let range = cluster.nodes[0].root_range();
    cluster.wait_until("the factor falls", |cluster| {
        crate::metadata::placement_rules::replication_factor(&cluster.nodes[0].node.ctx.meta, range) == 1
    });
    cluster.isolate(3);
    cluster.advance(TWO_REPAIR_PASSES);
    assert!(is_listed(&cluster));
    assert_eq!(holders_of_next_record(&mut cluster), [0, 1, 2]);
    assert_eq!(place(&mut cluster, Change::Cancel), None);
    cluster.advance(TWO_REPAIR_PASSES);
    finish(&mut cluster, &[0, 1, 2]);
}

#[test]
fn drain_during_a_reassignment_keeps_the_old_factor() {
    let mut cluster = assigned(5, &[0, 1, 2], 7);
    cluster.isolate(4);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(reassign(&mut cluster, &[4]), None);
    as_changed(cluster.call(0, change_node(2, NodeChange::Drain, false)));
    cluster.wait_until("the segments have moved", |cluster| is_only_on(cluster, &[0, 1, 3]));
    assert_eq!(holders_of_next_record(&mut cluster), [0, 1, 3]);
}

#[test]
fn elected_leader_that_has_yet_to_see_the_seal_is_not_avoided() {
    let mut cluster = assigned(3, &[0, 1, 2], 1);
    let new = if cluster.leader(FIRST_VNODE) == Some(1) { 2 } else { 1 };
    assert_eq!(reassign(&mut cluster, &[new, 0, 3 - new]), None);
    assert_eq!(place(&mut cluster, Change::ElectPreferred), None);
    cluster.hold(move |_, to, message| to == new && is_metadata(message));
    cluster.wait_until("the segment is sealed", |it| {
        it.segments(0, "t").iter().all(|(_, row)| !row.is_active())
    });
    let request = cluster.nodes[0].send(produce("t", &["x"]));
    cluster.advance(Duration::from_millis(300));
    cluster.release();
    assert_eq!(cluster.await_reply(0, request), produced(1));
    let (_, newest) = cluster.segments(0, "t").pop().unwrap();
    assert_eq!((newest.replicas[0], newest.replicas.len()), (id(new), 3));
}

#[test]
fn assigned_node_that_was_away_during_its_blocked_drain_is_taken_back() {
    let mut cluster = assigned(3, &[0, 1, 2], 4);
    as_changed(cluster.call(0, change_node(2, NodeChange::Drain, false)));
    cluster.isolate(2);
    cluster.advance(TWO_REPAIR_PASSES);
    holders_of_next_record(&mut cluster);
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(holders_of_next_record(&mut cluster), [0, 1]);
    cluster.reconnect(2);
    cluster.advance(Duration::from_secs(75));
    assert_eq!(holders_of_next_record(&mut cluster), [0, 1, 2]);
}

#[test]
fn assigned_node_gets_new_segments_while_its_drain_is_blocked() {
    let mut cluster = assigned(3, &[2, 1, 0], 4);
    as_changed(cluster.call(0, change_node(2, NodeChange::Drain, false)));
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(holders_of_next_record(&mut cluster), [0, 1, 2]);
    as_changed(cluster.call(0, change_node(2, NodeChange::Shrink, false)));
    cluster.wait_until("the segments have left", |cluster| is_only_on(cluster, &[0, 1]));
    assert_eq!(holders_of_next_record(&mut cluster), [0, 1]);
}

/// Writes a record to a segment that will not fill up, and returns the nodes that have it.
fn holders_of_last_record(cluster: &mut Cluster) -> Vec<usize> {
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.segment_bytes = 1 << 20;
    }
    holders_of_next_record(cluster);
    let holders = holders_of_next_record(cluster);
    let (open, _) = cluster.segments(0, "t").pop().unwrap();
    cluster.advance(TWO_REPAIR_PASSES);
    assert!(cluster.nodes[0].node.ctx.meta.segment(open).unwrap().is_active(), "no segment rolls in vain");
    holders
}

fn no_segment_lists(cluster: &Cluster, node: usize) -> bool {
    cluster.segments(0, "t").iter().all(|(_, segment)| !segment.replicas.contains(&id(node)))
}

#[test]
fn idle_segment_leaves_a_shrunk_cluster_for_the_node_that_a_reassignment_removes() {
    let mut cluster = assigned(4, &[0, 1, 2], 4);
    assert_eq!(reassign(&mut cluster, &[0, 2, 3]), None);
    as_changed(cluster.call(0, change_node(3, NodeChange::Drain, false)));
    as_changed(cluster.call(0, change_node(2, NodeChange::Drain, false)));
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(holders_of_last_record(&mut cluster), [0, 1, 2]);

    as_changed(cluster.call(0, change_node(2, NodeChange::Shrink, false)));
    cluster.wait_until("the segments have left", |it| no_segment_lists(it, 2) && no_segment_lists(it, 3));
    assert_eq!(holders_of_last_record(&mut cluster), [0, 1]);
}

#[test]
fn idle_segment_leaves_a_draining_node_for_the_node_that_a_reassignment_removes() {
    let mut cluster = assigned(4, &[0, 1, 2], 4);
    cluster.isolate(3);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(reassign(&mut cluster, &[0, 2, 3]), None);
    as_changed(cluster.call(0, change_node(2, NodeChange::Drain, false)));
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(holders_of_last_record(&mut cluster), [0, 1, 2]);

    cluster.reconnect(3);
    cluster.advance(TWO_REPAIR_PASSES);
    cluster.wait_until("the segments have left", |it| no_segment_lists(it, 2));
    assert_eq!(holders_of_last_record(&mut cluster), [0, 1, 3]);
}
