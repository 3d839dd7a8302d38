//! Which of Kafka's consumers keep an elastic topic from splitting by itself.

use super::kafka_groups::{ask, coordinator, request, start_group};
use super::kafka_splits::{cluster_with_kafka_ports, consume};
use super::*;
use crate::api::kafka::groups::{GroupOp, Identity};
use crate::tests::ranges::low_and_high_keys;

fn cluster() -> Cluster {
    let mut cluster = cluster_with_kafka_ports(|config| {
        config.auto_split.records_per_second = 3;
        config.auto_split.split_after = Duration::from_secs(5);
    });
    cluster.succeed(0, create("t"));
    cluster
}

/// Overloads `t` for 40 s, in which `readers` fetch, each with its node and connection. Returns its partitions.
fn load(cluster: &mut Cluster, member: Option<&Identity>, readers: &[(usize, u64)]) -> usize {
    let (low, high) = low_and_high_keys();
    for _ in 0..40 {
        let records = [(&*low, "v"), (&*high, "v"), (&*low, "v"), (&*high, "v")];
        assert_eq!(cluster.call(0, produce_keyed("t", &records)), produced(4));
        if let Some(member) = member {
            let heartbeat = GroupOp::Heartbeat { member: member.clone(), generation: 1 };
            ask(cluster, coordinator(cluster, "g"), request("g", heartbeat));
        }
        for (node, connection) in readers {
            consume(cluster, *node, *connection, "t", 0);
        }
        cluster.advance(Duration::from_secs(1));
    }
    let meta = &cluster.nodes[0].node.ctx.meta;
    meta.topic_by_name(&TopicName::new(b"t").unwrap()).unwrap().1.partition_count()
}

/// Whether each split that `doctor` reports has a known reader.
fn held_splits(cluster: &Cluster) -> Vec<bool> {
    cluster.nodes.iter().flat_map(|it| it.node.held_splits()).map(|it| it.reader.is_some()).collect()
}

#[test]
fn one_read_on_any_node_holds_splits_across_restarts_until_the_topic_is_unpinned() {
    let cluster = &mut cluster();
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    consume(cluster, (leader + 1) % 3, 7, "t", 0);
    cluster.advance(Duration::from_secs(1));
    for node in 0..3 {
        cluster.restart(node);
        cluster.wait_until("all are ready", |cluster| cluster.nodes.iter().all(|it| it.ready));
    }
    cluster.advance(Duration::from_secs(5));
    assert_eq!(load(cluster, None, &[]), 1);
    assert_eq!(held_splits(cluster), [true]);

    cluster.succeed(0, wire::Request::PinTopic { topic: name("t"), pinned: false });
    assert_eq!(load(cluster, None, &[(1, 8)]), 2, "the owner has decided for the next reader too");
    assert!(held_splits(cluster).is_empty());
}

#[test]
fn member_holds_no_split_but_a_second_consumer_with_its_client_id_does() {
    type Readers = &'static [(usize, u64)];
    let cases: [(Readers, usize, &[bool]); 3] =
        [(&[(1, 7)], 2, &[]), (&[(1, 7), (1, 8)], 1, &[true]), (&[(1, 7), (2, 8)], 1, &[false])];
    for (readers, partitions, held) in cases {
        let cluster = &mut cluster();
        let member = start_group(cluster, "g");
        assert_eq!(load(cluster, Some(&member), readers), partitions, "{readers:?}");
        assert_eq!(held_splits(cluster), held, "{readers:?}");
    }
}

#[test]
fn silent_coordinator_postpones_the_split_and_leaves_no_hold() {
    let cluster = &mut cluster();
    let member = start_group(cluster, "g");
    let reader = (coordinator(cluster, "g") + 1) % 3;
    let kind = <crate::admin::ungrouped_readers::FindSubscribers as crate::jobs::calls::Call>::KIND;
    cluster
        .hold(move |_, _, message| matches!(message, peer::Message::Job { kind: sent, .. } if *sent == kind));
    assert_eq!(load(cluster, Some(&member), &[(reader, 7)]), 1);
    cluster.release();
    assert_eq!(load(cluster, Some(&member), &[(reader, 7)]), 2);
}
