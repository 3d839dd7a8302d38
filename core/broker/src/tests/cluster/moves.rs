//! New segments follow a range's automatic assignment, and its moves cost producers nothing.

use ::placement::load::DiskUse;
use metadata::vnode::{AutoAssignment, AutoChange, Command};
use peer::Message;
use types::settings::{AUTO_LEADER_REBALANCE, REQUIRE};
use types::{RangeId, RangeSeq};
use wire::request::ConfigScope;

use super::kafka_produce::{batch_of, numbered, offset, to};
use super::repair::node_index;
use super::*;
use crate::api::action::SealCause;
use crate::api::event::VolumeSpace;
use crate::runtime::tags::Proposal;
use crate::tests::settings::set;
use crate::tests::topic_kinds::create_fixed;
use crate::write::placement::automatic;

const DELAY: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum When {
    Now,
    AtNextRoll,
}

/// A cluster whose topic `t` has all its partitions on `replicas`. Only the test changes that.
pub(super) fn assigned(nodes: usize, partitions: u32, replicas: &[usize]) -> Cluster {
    let mut cluster = Cluster::with_nodes(nodes);
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.set_balance_delay(Duration::ZERO);
    }
    cluster.use_topics(&["t"]);
    assert_eq!(cluster.call(0, create_fixed(partitions)), Reply::DONE);
    cluster.wait_until("every node has the topic", |it| (0..nodes).all(|node| it.has_topic(node, "t")));
    assign(&mut cluster, replicas, When::Now);
    cluster.advance(Duration::from_millis(500));
    cluster
}

/// Proposes the change for every partition. No time passes.
pub(super) fn assign(cluster: &mut Cluster, replicas: &[usize], when: When) {
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let topic = cluster.nodes[leader].root_range().topic;
    let replicas: Vec<NodeId> = replicas.iter().copied().map(id).collect();
    cluster.with_context(leader, |ctx| {
        let state = ctx.meta.state_for(topic);
        let change = |range: RangeId| AutoChange {
            expected: state.auto_assignment(range).cloned(),
            replicas: replicas.clone(),
            leader: replicas[0],
            is_urgent: when == When::Now,
        };
        let changes = state.ranges_of(topic).map(|(range, _)| (range.seq, change(range))).collect();
        ctx.propose(&Command::AssignAutomatically { topic, changes }, Proposal::Ignore);
    });
    cluster.nodes[leader].step(Event::Timer);
    cluster.deliver_all();
}

/// The replicas of each open segment, by partition.
fn open_segments(cluster: &Cluster) -> Vec<Vec<usize>> {
    let segments = cluster.segments(cluster.leader(FIRST_VNODE).unwrap(), "t").into_iter();
    let open = segments.filter(|(_, row)| row.is_active());
    open.map(|(_, row)| row.replicas.into_iter().map(node_index).collect()).collect()
}

/// The primary of each segment, oldest first.
fn primaries(cluster: &Cluster) -> Vec<usize> {
    let segments = cluster.segments(cluster.leader(FIRST_VNODE).unwrap(), "t");
    segments.iter().map(|(_, row)| node_index(row.replicas[0])).collect()
}

#[track_caller]
fn write(cluster: &mut Cluster, via: usize, partition: u32) {
    offset(cluster.call(via, to(partition, batch_of(None, &["x"])))).unwrap();
}

fn roll(cluster: &mut Cluster, primary: usize) {
    let range = cluster.nodes[primary].root_range();
    let node = &mut cluster.nodes[primary].node;
    node.writer.roll_active_segment(&mut node.ctx, range, SealCause::Size);
    cluster.nodes[primary].step(Event::Timer);
    cluster.advance(Duration::from_millis(200));
}

fn set_delay(cluster: &mut Cluster, delay: Duration) {
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.set_balance_delay(delay);
    }
}

fn take_down(cluster: &mut Cluster, node: usize) {
    cluster.isolate(node);
    cluster.advance(Duration::from_secs(5));
}

#[track_caller]
fn assert_nobody_is_avoided(cluster: &Cluster) {
    for node in &cluster.nodes {
        assert_eq!(eligible_nodes(&node.node.ctx).len(), cluster.nodes.len());
    }
}

/// Everything but the traffic of the write path, so that a node that gets none of it has stale metadata.
pub(super) fn is_metadata(message: &Message) -> bool {
    !matches!(
        message,
        Message::Append(_) | Message::AppendReply(_) | Message::Replica(_) | Message::ReplicaReply(_)
    )
}

/// The leader of the vnode, and then the two other nodes.
fn roles(cluster: &Cluster) -> [usize; 3] {
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

#[test]
fn segments_use_the_listed_nodes_at_the_factor_of_their_topic() {
    let mut cluster = assigned(5, 1, &[3, 1, 4]);
    for _ in 0..4 {
        write(&mut cluster, 0, 0);
        assert_eq!(open_segments(&cluster), [[3, 1, 4]]);
        roll(&mut cluster, 3);
    }
    assign(&mut cluster, &[2, 0, 4, 1], When::Now);
    write(&mut cluster, 0, 0);
    assert_eq!(open_segments(&cluster), [[2, 0, 4]]);

    assign(&mut cluster, &[1], When::Now);
    cluster.wait_until("the segment is sealed", |it| open_segments(it).is_empty());
    write(&mut cluster, 0, 0);
    let filled = open_segments(&cluster);
    assert_eq!((filled[0][0], filled[0].len()), (1, 3));
}

#[test]
fn pipelined_batches_keep_their_order_through_moves() {
    for is_idempotent in [false, true] {
        let mut cluster = assigned(4, 1, &[0, 1, 2]);
        let mut values = Vec::new();
        // Node 1 is in turn the new leader, the old one and a third node.
        for leader in [1, 2, 3, 0, 1, 0] {
            let mut requests = Vec::new();
            for step in 0..8 {
                if step == 2 {
                    assign(&mut cluster, &[leader, (leader + 1) % 4, (leader + 2) % 4], When::Now);
                }
                for _ in 0..2 {
                    let value = values.len().to_string();
                    let sequence = is_idempotent.then_some(i32::try_from(values.len()).unwrap());
                    requests.push(cluster.nodes[1].send(to(0, batch_of(sequence, &[&value]))));
                    values.push(value);
                }
                cluster.advance(Duration::from_millis(20));
            }
            for request in requests {
                offset(cluster.await_reply(1, request)).unwrap();
            }
        }
        assert_eq!(primaries(&cluster), [0, 1, 2, 3, 0, 1, 0]);
        assert_eq!(cluster.read_all(1, "t"), values);
        assert_nobody_is_avoided(&cluster);
    }
}

#[test]
fn writes_that_wait_for_the_seal_reach_the_new_leader_without_a_timer() {
    for via in 0..3 {
        let mut cluster = assigned(3, 1, &[0, 1, 2]);
        assert_eq!(offset(cluster.call(via, numbered(0, &["a"]))), Ok(0));
        cluster.hold(|_, to, message| to == 0 && matches!(message, Message::ReplicaReply(_)));
        let draining = cluster.nodes[0].send(produce("t", &["b"]));
        assign(&mut cluster, &[1, 2, 0], When::Now);
        cluster.wait_until("the move starts", |it| it.nodes[0].node.gauges().open_segments == 0);
        // The first is a retry, which the new leader must recognize.
        let batches = [numbered(0, &["a"]), numbered(1, &["c"]), numbered(2, &["d"])];
        let queued = batches.map(|batch| cluster.nodes[via].send(batch));
        cluster.deliver_all();
        cluster.release();
        // The test's clock moves in steps of 20 ms, and a backoff would take three of them.
        cluster.deliver_all();
        cluster.advance(Duration::from_millis(40));
        assert_eq!(cluster.nodes[0].reply(draining), Some(produced(1)));
        let offsets = queued.map(|request| cluster.nodes[via].reply(request).map(offset));
        assert_eq!(offsets, [0, 2, 3].map(|base| Some(Ok(base))), "via {via}");
        assert_eq!(primaries(&cluster), [0, 1]);
    }
}

#[test]
fn sender_waits_for_a_new_leader_that_has_yet_to_see_the_seal() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    let [old, new, third] = roles(&cluster);
    assign(&mut cluster, &[old, new, third], When::Now);
    write(&mut cluster, third, 0);
    cluster.advance(Duration::from_millis(200));
    cluster.hold(move |_, to, message| to == new && is_metadata(message));
    assign(&mut cluster, &[new, third, old], When::Now);
    cluster.wait_until("the segment is sealed", |it| open_segments(it).is_empty());
    let request = cluster.nodes[old].send(produce("t", &["b"]));
    cluster.advance(Duration::from_millis(300));
    assert_nobody_is_avoided(&cluster);
    cluster.release();
    assert_eq!(cluster.await_reply(old, request), produced(1));
    assert_eq!(primaries(&cluster), [old, new]);
}

fn hold_appends(cluster: &mut Cluster) {
    cluster.hold(|_, _, message| matches!(message, Message::Append(_)));
}

/// Delivers the held messages, and holds the appends that follow them.
fn release_once(cluster: &mut Cluster) {
    cluster.release();
    hold_appends(cluster);
    cluster.deliver_all();
}

/// A primary of release 0.5 could refuse the first RPC, and store the second.
#[test]
fn new_leader_gets_one_rpc_until_it_has_stored_something() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    write(&mut cluster, 2, 0);
    cluster.hold(|_, _, message| matches!(message, Message::AppendReply(_)));
    let mut requests = vec![cluster.nodes[2].send(produce("t", &["a"]))];
    cluster.deliver_all();
    assign(&mut cluster, &[1, 2, 0], When::Now);
    cluster.wait_until("the segment is sealed", |it| open_segments(it).is_empty());
    cluster.advance(Duration::from_millis(200));
    requests.push(cluster.nodes[2].send(produce("t", &["b"])));
    release_once(&mut cluster);
    requests.push(cluster.nodes[2].send(produce("t", &["c"])));
    cluster.deliver_all();
    assert_eq!(cluster.held.len(), 1, "what the old leader has stored says nothing about the new one");
    cluster.release();
    for request in requests {
        assert_eq!(cluster.await_reply(2, request), produced(1));
    }
    assert_eq!(cluster.read_all(2, "t"), ["x", "a", "b", "c"]);
}

/// A Kafka producer without idempotence would send the first batch again, and so reorder the two.
#[test]
fn batch_does_not_overtake_one_that_was_refused_while_its_range_was_away() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    write(&mut cluster, 2, 0);
    hold_appends(&mut cluster);
    let mut requests = vec![cluster.nodes[2].send(to(0, batch_of(None, &["opens the window"])))];
    cluster.deliver_all();
    requests.push(cluster.nodes[2].send(to(0, batch_of(None, &["a"]))));
    release_once(&mut cluster);
    requests.push(cluster.nodes[2].send(to(0, batch_of(None, &["b"]))));
    cluster.deliver_all();
    assert_eq!(cluster.held.len(), 2, "both are in flight");
    let second = cluster.held.remove(1);

    assign(&mut cluster, &[1, 2, 0], When::Now);
    cluster.wait_until("the segment is sealed", |it| open_segments(it).is_empty());
    release_once(&mut cluster);
    assign(&mut cluster, &[0, 1, 2], When::Now);
    cluster.advance(Duration::from_millis(200));
    cluster.held.push(second);
    cluster.release();
    let offsets = Vec::from_iter(requests.into_iter().map(|request| offset(cluster.await_reply(2, request))));
    assert_eq!(offsets, [Ok(1), Ok(2), Ok(3)]);
    assert_eq!(cluster.read_all(2, "t"), ["x", "opens the window", "a", "b"]);
}

#[test]
fn new_leader_that_never_sees_the_seal_stops_no_write() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    let [old, new, third] = roles(&cluster);
    assign(&mut cluster, &[old, new, third], When::Now);
    write(&mut cluster, third, 0);
    cluster.advance(Duration::from_millis(200));
    cluster.hold(move |_, to, message| to == new && is_metadata(message));
    assign(&mut cluster, &[new, third, old], When::Now);
    cluster.wait_until("the segment is sealed", |it| open_segments(it).is_empty());
    write(&mut cluster, old, 0);
}

#[test]
fn segment_that_a_stale_sender_opens_on_the_old_leader_moves_again() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    let [old, new, stale] = roles(&cluster);
    assign(&mut cluster, &[old, new, stale], When::Now);
    write(&mut cluster, stale, 0);
    roll(&mut cluster, old);
    cluster.hold(move |_, to, message| to == stale && is_metadata(message));
    assign(&mut cluster, &[new, stale, old], When::Now);
    write(&mut cluster, stale, 0);
    cluster.release();
    cluster.wait_until("the old leader gives way", |it| open_segments(it).is_empty());
    write(&mut cluster, stale, 0);
    assert_eq!(primaries(&cluster), [old, old, new]);
}

#[test]
fn transaction_spans_a_move() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    let client = transactions::Client::new(&mut cluster, "spanning");
    client.write(&mut cluster, "t", 0, "a");
    assign(&mut cluster, &[1, 2, 0], When::Now);
    cluster.wait_until("the segment is sealed", |it| open_segments(it).is_empty());
    client.write(&mut cluster, "t", 1, "b");
    client.end(&mut cluster, true).unwrap();
    cluster.advance(Duration::from_secs(1));
    assert_eq!(primaries(&cluster), [0, 1]);
    assert_eq!(cluster.read_all(2, "t"), ["a", "b"]);
}

#[test]
fn quiet_ranges_move_by_paced_seals_and_the_busiest_goes_first() {
    let mut cluster = assigned(3, 40, &[0, 1, 2]);
    for partition in (0..40).chain([39; 5]) {
        write(&mut cluster, 0, partition);
    }
    let busiest = RangeId { seq: RangeSeq(39), ..cluster.nodes[0].root_range() };
    assign(&mut cluster, &[1, 2, 0], When::Now);
    cluster.advance(Duration::from_millis(20));
    assert!((1..40).contains(&open_segments(&cluster).len()));
    assert!(cluster.nodes[0].node.writer.open_end(busiest).is_none());
    cluster.advance(Duration::from_millis(200));
    assert!(open_segments(&cluster).is_empty());
    assert_eq!(primaries(&cluster), [0; 40]);
}

#[test]
fn change_that_is_not_urgent_waits_for_the_roll_and_discards_the_prepared_segment() {
    let mut cluster = assigned(4, 1, &[0, 1, 2]);
    let config = &mut cluster.nodes[0].node.ctx.rt.config;
    config.segment_bytes = 2_000;
    config.prepare_segments = true;
    let range = cluster.nodes[0].root_range();
    while cluster.nodes[0].node.ctx.meta.state_for(range.topic).prepared_segment(range).is_none() {
        write(&mut cluster, 0, 0);
    }
    assign(&mut cluster, &[0, 1, 3], When::AtNextRoll);
    cluster.advance(Duration::from_secs(15));
    assert_eq!(open_segments(&cluster), [[0, 1, 2]]);
    // The second write waits for the roll that the first one causes.
    cluster.nodes[0].send(produce("t", &[&"x".repeat(2_000)]));
    write(&mut cluster, 0, 0);
    let segments = cluster.segments(0, "t");
    assert_eq!(segments.len(), 2);
    assert_eq!(segments[1].1.replicas, [0, 1, 3].map(id));
}

#[test]
fn follower_takes_its_place_back_only_once_it_has_stopped_flapping() {
    let mut cluster = assigned(4, 1, &[0, 1, 3]);
    take_down(&mut cluster, 3);
    write(&mut cluster, 0, 0);
    set_delay(&mut cluster, DELAY);
    for _ in 0..4 {
        cluster.reconnect(3);
        cluster.advance(DELAY / 2);
        cluster.isolate(3);
        cluster.advance(DELAY / 4);
    }
    assert_eq!(open_segments(&cluster), [[0, 1, 2]]);
    cluster.reconnect(3);
    cluster.wait_until("the segment is sealed", |it| open_segments(it).is_empty());
    write(&mut cluster, 0, 0);
    assert_eq!(open_segments(&cluster), [[0, 1, 3]]);
}

#[test]
fn leader_of_a_quiet_range_returns_only_while_returns_are_on() {
    let mut cluster = assigned(4, 1, &[3, 1, 2]);
    set_delay(&mut cluster, DELAY);
    // The stand-in leads because of what the sender knows, so the vnode's leader stores nothing.
    avoid(&mut cluster.nodes[1].node.ctx, id(3));
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, AUTO_LEADER_REBALANCE, "false")), Reply::DONE);
    write(&mut cluster, 1, 0);
    cluster.advance(3 * DELAY);
    assert_eq!(open_segments(&cluster), [[1, 2, 0]]);
    assert_eq!(cluster.call(0, set(ConfigScope::Cluster, AUTO_LEADER_REBALANCE, "true")), Reply::DONE);
    cluster.wait_until("the stand-in gives way", |it| open_segments(it).is_empty());
    write(&mut cluster, 0, 0);
    assert_eq!(primaries(&cluster), [1, 3]);
}

#[test]
fn stand_ins_are_spread_over_the_nodes_that_have_room_and_are_not_held() {
    let mut cluster = assigned(7, 1, &[0, 1, 2]);
    let topic = cluster.nodes[0].root_range().topic;
    let ctx = &mut cluster.nodes[0].node.ctx;
    avoid(ctx, id(2));
    ctx.rt.loads.held.insert(id(6));
    ctx.rt.loads.nodes.entry(id(5)).or_default().disk =
        Some(DiskUse { used_bytes: 95, capacity_bytes: 100, stored_bytes: 0 });
    let assignment = AutoAssignment::new([0, 1, 2].map(id).to_vec()).unwrap();
    let mut stand_ins = SortedSet::new();
    for seq in 0..30 {
        let range = RangeId { topic, seq: RangeSeq(seq) };
        let set = automatic::choose_replicas(ctx, range, &assignment).unwrap();
        assert_eq!(set[..2], [id(0), id(1)]);
        stand_ins.insert(node_index(set[2]));
    }
    assert_eq!(Vec::from_iter(stand_ins), [3, 4]);
}

#[test]
fn list_outranks_zones_but_a_stand_in_respects_them() {
    let mut cluster = placement::RackedCluster::new(&["a", "a", "a", "b"], |config| {
        config.set_balance_delay(Duration::ZERO);
    })
    .cluster;
    assert_eq!(cluster.call(0, create_fixed(8)), Reply::DONE);
    cluster.use_topics(&["t"]);
    let topic = cluster.nodes[0].root_range().topic;
    let assignment = AutoAssignment::new(vec![id(0), id(1)]).unwrap();
    let ctx = &mut cluster.nodes[0].node.ctx;
    for follower in [1, 3] {
        for seq in 0..8 {
            let range = RangeId { topic, seq: RangeSeq(seq) };
            let set = automatic::choose_replicas(ctx, range, &assignment);
            assert_eq!(set, Some(vec![id(0), id(follower)]));
        }
        avoid(ctx, id(1));
    }
}

#[test]
fn hard_rule_wins_over_the_list() {
    let mut cluster = placement::RackedCluster::new(&["a", "b", "c", "d"], |_| {}).cluster;
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let policy = metadata::cluster::Policy::default().with(REQUIRE, "rack in (a,d)");
    assert_eq!(cluster.call(0, Request::DefinePolicy { name: "p".into(), policy }), Reply::DONE);
    let bind = wire::Request::BindTopicPolicy { topic: name("t"), name: name("p") };
    assert_eq!(cluster.call(0, bind), Reply::DONE);
    let range = cluster.nodes[0].root_range();
    let stale = AutoAssignment::new(vec![id(0), id(1)]).unwrap();
    let set = automatic::choose_replicas(&cluster.nodes[0].node.ctx, range, &stale);
    assert_eq!(set, Some(vec![id(0), id(3)]));
}

#[test]
fn range_with_one_replica_follows_its_assignment() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    for node in &mut cluster.nodes {
        node.node.ctx.rt.config.set("replication.factor", 1);
    }
    for node in [1, 2] {
        assign(&mut cluster, &[node], When::Now);
        cluster.wait_until("no segment is open", |it| open_segments(it).is_empty());
        write(&mut cluster, 0, 0);
        assert_eq!(open_segments(&cluster), [[node]]);
    }
    assert_eq!(cluster.read_all(0, "t"), ["x", "x"]);
}

#[test]
fn full_leader_gives_way_before_a_write_fails() {
    let mut cluster = assigned(4, 1, &[0, 1, 2]);
    write(&mut cluster, 3, 0);
    let space = VolumeSpace { total_bytes: 1 << 30, free_bytes: 1 << 20, headroom_bytes: 1 << 20 };
    cluster.nodes[0].node.ctx.rt.space.log_volume = Some(space);
    cluster.wait_until("the segment is sealed", |it| open_segments(it).is_empty());
    write(&mut cluster, 3, 0);
    assert_eq!(open_segments(&cluster)[0][0], 1);
}
