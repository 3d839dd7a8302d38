//! Kafka reads on a node that is behind, cut off, or not the primary.

use super::false_end::read_to_the_end;
use super::races::carries_entries;
use super::regressions::SECOND;
use super::remote_reads::stored_on_one_node;
use super::*;
use crate::api::kafka::fetch::{Error, PartitionFetch, Target};
use crate::tests::kafka_fetch::{at, kafka_fetch, list, results, with_first_idle};

#[test]
fn cut_off_node_reports_neither_an_end_nor_an_offset_out_of_range() {
    for node in 0..3 {
        let (mut cluster, _) = read_to_the_end(OnDisk, 3);
        let first = at(&cluster.nodes[node], 1);
        assert_eq!(results(cluster.call(node, kafka_fetch(&[first], 0))), [Ok((0, 1, 1))]);
        cluster.isolate(node);
        cluster.in_flight.retain(|(to, ..)| *to != node);
        cluster.deliver_all();
        assert_eq!(cluster.call((node + 1) % 3, produce("t", &["new"])), produced(1));
        for offset in [1, 2] {
            let next = PartitionFetch { offset, continues: true, ..first };
            assert_eq!(results(cluster.call(node, kafka_fetch(&[next], 100))), [Err(Error::Unavailable)]);
        }
        assert_eq!(cluster.call(node, list(Target::End)), failed(Reason::Unavailable));
    }
}

#[test]
fn kafka_port_closes_only_on_a_node_that_stays_apart_from_its_peers() {
    let closes =
        |broker: &TestBroker| [4, 5].map(|it| broker.node.kafka_problem(Duration::from_secs(it)).is_some());
    assert_eq!(closes(&Cluster::with_nodes(1).nodes[0]), [false, false]);
    let mut cluster = Cluster::with_nodes(3);
    cluster.isolate(0);
    cluster.advance(Duration::from_secs(5));
    assert_eq!(closes(&cluster.nodes[0]), [false, true]);
    assert_eq!(closes(&cluster.nodes[1]), [false, false]);
}

#[test]
fn node_that_has_missed_a_split_serves_no_new_reader_until_it_knows() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let records = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|key| (key, key));
    assert_eq!(cluster.call(0, produce_keyed("t", &records)), produced(8));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let primary = forwarding::primary(&mut cluster, "t");
    let stale = (0..3).find(|node| ![leader, primary].contains(node)).unwrap();
    let request = kafka_fetch(&[at(&cluster.nodes[stale], 0)], 0);
    assert_eq!(results(cluster.call(stale, request.clone())), [Ok((8, 8, 8))]);
    cluster.hold(move |_, to, message| to == stale && carries_entries(message));
    assert!(matches!(cluster.call(leader, split(0)), Reply::Ok(_)));
    let id = cluster.nodes[stale].send(request);
    cluster.deliver_all();
    cluster.release();
    let results = results(cluster.await_reply(stale, id));
    assert!(matches!(results[..], [Ok((1..8, 8, 8))]), "{results:?}");
}

#[test]
fn node_that_has_missed_a_recreation_does_not_answer_from_the_trash() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.succeed(0, create("t"));
    assert_eq!(cluster.call(0, produce("t", &["old"])), produced(1));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let primary = forwarding::primary(&mut cluster, "t");
    let stale = (0..3).find(|node| ![leader, primary].contains(node)).unwrap();
    cluster.hold(move |_, to, message| to == stale && carries_entries(message));
    cluster.succeed(leader, super::deletion::delete());
    cluster.succeed(leader, create("t"));
    // The deleted topic has a record at the first offset, and ends before the second.
    let requests = [0, 2].map(|offset| kafka_fetch(&[at(&cluster.nodes[stale], offset)], 0));
    let ids = requests.map(|request| cluster.nodes[stale].send(request));
    cluster.deliver_all();
    cluster.release();
    for id in ids {
        assert_eq!(results(cluster.await_reply(stale, id)), [Err(Error::Unresolved)]);
    }
}

#[test]
fn every_node_wakes_its_fetch_and_knows_of_acknowledged_records() {
    for node in 0..3 {
        let (mut cluster, _) = read_to_the_end(OnDisk, 3);
        let primary = forwarding::primary(&mut cluster, "t");
        let first = at(&cluster.nodes[node], 1);
        let parked = cluster.nodes[node].send(kafka_fetch(&[first], 10_000));
        cluster.deliver_all();
        assert_eq!(cluster.call(primary, produce("t", &["wakes"])), produced(1));
        assert_eq!(results(cluster.nodes[node].reply(parked).unwrap()), [Ok((1, 2, 2))]);

        cluster.nodes[primary].log.stalled = true;
        assert_eq!(cluster.call(primary, produce("t", &["fsynced by the followers"])), produced(1));
        let ids = [2, 3]
            .map(|offset| cluster.nodes[node].send(kafka_fetch(&[PartitionFetch { offset, ..first }], 0)));
        cluster.advance(Duration::from_millis(100));
        cluster.nodes[primary].log.stalled = false;
        assert_eq!(ids.map(|id| results(cluster.await_reply(node, id))), [[Ok((1, 3, 3))], [Ok((0, 3, 3))]]);
    }
}

#[test]
fn silent_primary_holds_up_no_other_partition() {
    let (mut cluster, _) = read_to_the_end(OnDisk, 3);
    let node = (forwarding::primary(&mut cluster, "t") + 1) % 3;
    assert_eq!(cluster.call(node, create("u")), Reply::DONE);
    assert_eq!(cluster.call(node, produce("u", &["a"])), produced(1));
    let silent = at(&cluster.nodes[node], 1);
    let other = PartitionFetch {
        topic: cluster.nodes[node].node.ctx.meta.topic(&"u".into()).unwrap(),
        offset: 0,
        ..silent
    };
    cluster.hold(
        move |_, _, it| matches!(it, peer::Message::Watermark(it) if it.segment.range.topic == silent.topic),
    );
    let id = cluster.nodes[node].send(kafka_fetch(&[silent, other], 10_000));
    cluster.advance(Duration::from_secs(1));
    assert_eq!(results(cluster.nodes[node].reply(id).unwrap()), [Err(Error::Unavailable), Ok((1, 1, 1))]);
}

/// Returns a node that must read `t` from a peer, and the partitions of `t` and `u`. Each has a record, and it is the
/// turn of `t`.
fn with_remote_partition() -> (Cluster, usize, [PartitionFetch; 2]) {
    let (mut cluster, primary, [node, _]) = stored_on_one_node(1);
    assert_eq!(cluster.call(primary, produce("t", &["a"])), produced(1));
    let remote = at(&cluster.nodes[node], 0);
    assert_eq!(cluster.call(node, create("u")), Reply::DONE);
    assert_eq!(cluster.call(node, produce("u", &["a"])), produced(1));
    let topic = cluster.nodes[node].node.ctx.meta.topic(&"u".into()).unwrap();
    (cluster, node, [remote, PartitionFetch { topic, turn: 1, ..remote }])
}

#[test]
fn end_of_a_partition_whose_primary_is_down_is_not_reported_beside_the_records_of_another() {
    let (mut cluster, node, [remote, other]) = with_remote_partition();
    let primary = forwarding::primary(&mut cluster, "t");
    assert_eq!(results(cluster.call(node, kafka_fetch(&[remote, other], 0))), [Ok((1, 1, 1)), Ok((1, 1, 1))]);
    cluster.hold(|_, _, message| matches!(message, peer::Message::WatermarkReply(_)));
    assert_eq!(cluster.call(primary, produce("t", &["unknown to the node"])), produced(1));
    cluster.isolate(primary);
    cluster.deliver_all();
    let at_old_end = PartitionFetch { offset: 1, continues: true, ..remote };
    let with_records = PartitionFetch { continues: true, ..other };
    let reply = cluster.call(node, kafka_fetch(&[at_old_end, with_records], 100));
    assert_eq!(results(reply), [Err(Error::Unavailable), Ok((1, 1, 1))]);
}

fn hold_reads(cluster: &mut Cluster, node: usize, topic: types::TopicId) {
    cluster.hold(move |from, _, message| {
        from == node && matches!(message, peer::Message::Replica(read) if read.segment.range.topic == topic)
    });
}

#[test]
fn partition_whose_every_read_is_slow_gets_records_in_every_third_fetch() {
    let (mut cluster, node, partitions) = with_remote_partition();
    let mut counts = Vec::new();
    for _ in 0..6 {
        hold_reads(&mut cluster, node, partitions[0].topic);
        let id = cluster.nodes[node].send(kafka_fetch(&partitions, 500));
        cluster.advance(2 * SECOND);
        cluster.release();
        cluster.deliver_all();
        let results = results(cluster.nodes[node].reply(id).expect("the wait ends with the read"));
        assert_eq!(results[1], Ok((1, 1, 1)));
        counts.push(results[0].map_or(0, |(count, ..)| count));
    }
    assert_eq!(counts, [0, 0, 1, 0, 0, 1]);
}

#[test]
fn partition_whose_read_never_ends_is_seldom_waited_for() {
    let (mut cluster, node, partitions) = with_remote_partition();
    hold_reads(&mut cluster, node, partitions[0].topic);
    let mut delayed = Vec::new();
    for round in 0..12 {
        let id = cluster.nodes[node].send(kafka_fetch(&partitions, 500));
        cluster.advance(SECOND);
        let mut reply = cluster.nodes[node].reply(id);
        if reply.is_none() {
            delayed.push(round);
            cluster.advance(5 * SECOND);
            reply = cluster.nodes[node].reply(id);
        }
        assert_eq!(results(reply.expect("the wait is bounded"))[1], Ok((1, 1, 1)));
    }
    assert_eq!(delayed, [2]);
}

#[test]
fn idle_partition_wakes_its_fetch_on_every_node() {
    for node in 0..3 {
        let (mut cluster, _) = read_to_the_end(OnDisk, 3);
        let primary = forwarding::primary(&mut cluster, "t");
        let first = kafka_fetch(&[at(&cluster.nodes[node], 1)], 1000);
        let reply = cluster.call(node, first.clone());
        let parked = cluster.nodes[node].send(with_first_idle(first, reply));
        cluster.deliver_all();
        assert_eq!(cluster.call(primary, produce("t", &["wakes"])), produced(1));
        assert_eq!(results(cluster.nodes[node].reply(parked).unwrap()), [Ok((1, 2, 2))]);
    }
}

#[test]
fn cut_off_node_does_not_vouch_for_an_idle_partition() {
    for node in 0..3 {
        let (mut cluster, _) = read_to_the_end(OnDisk, 3);
        let first = kafka_fetch(&[at(&cluster.nodes[node], 1)], 100);
        let reply = cluster.call(node, first.clone());
        cluster.isolate(node);
        cluster.in_flight.retain(|(to, ..)| *to != node);
        cluster.deliver_all();
        assert_eq!(cluster.call((node + 1) % 3, produce("t", &["new"])), produced(1));
        assert_eq!(results(cluster.call(node, with_first_idle(first, reply))), [Err(Error::Unavailable)]);
    }
}
