//! Before a cluster is finalized, a hash places each range, and the range returns to that primary.

use peer::Message;

use super::*;

fn newest_primary(cluster: &Cluster, node: usize) -> usize {
    repair::node_index(cluster.segments(node, "t").last().unwrap().1.replicas[0])
}

/// A range with the records `first` and `a`, its preferred primary, and the node that took over in an outage.
fn displaced() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::with_configured_nodes(InMemory, 3, pin_to_release_0_5);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["first"])), produced(1));
    let preferred = forwarding::primary(&mut cluster, "t");
    let other = (preferred + 1) % 3;
    cluster.isolate(preferred);
    cluster.advance(Duration::from_secs(5));
    assert_eq!(cluster.call(other, produce("t", &["a"])), produced(1));
    let substitute = newest_primary(&cluster, other);
    for node in &mut cluster.nodes {
        // The segment must not roll for its missing replica.
        node.node.ctx.rt.config.follower_lag_max = Duration::from_secs(3600);
        node.node.ctx.rt.config.set_balance_delay(Duration::from_secs(5));
    }
    cluster.reconnect(preferred);
    (cluster, preferred, substitute)
}

#[test]
fn busy_range_moves_once_and_keeps_its_order() {
    for via in 0..3 {
        let (mut cluster, preferred, substitute) = displaced();
        cluster.advance(Duration::from_secs(3));
        // An append in flight keeps the segment draining, so that later ones queue.
        cluster.hold(move |_, to, message| to == substitute && matches!(message, Message::ReplicaReply(_)));
        let draining = cluster.nodes[substitute].send(produce("t", &["b"]));
        cluster.wait_until("the move starts", |it| it.nodes[substitute].node.gauges().open_segments == 0);
        let queued = ["c", "d", "e"].map(|value| cluster.nodes[via].send(produce("t", &[value])));
        cluster.deliver_all();
        cluster.release();
        assert_eq!(cluster.await_reply(substitute, draining), produced(1));
        queued.into_iter().for_each(|id| assert_eq!(cluster.await_reply(via, id), produced(1)));
        assert_eq!(newest_primary(&cluster, via), preferred);
        cluster.advance(Duration::from_secs(12));
        assert_eq!(cluster.nodes[preferred].node.gauges().open_segments, 1);
        assert_eq!(cluster.read_all(via, "t"), ["first", "a", "b", "c", "d", "e"]);
    }
}

#[test]
fn late_sub_batch_takes_the_range_back_only_if_its_sender_avoids_the_preferred_primary() {
    for avoids in [false, true] {
        let (mut cluster, preferred, substitute) = displaced();
        let via = 3 - preferred - substitute;
        if avoids {
            avoid(&mut cluster.nodes[via].node.ctx, id(preferred));
        }
        cluster.hold(|_, _, message| matches!(message, Message::Append(_)));
        let request = cluster.nodes[via].send(produce("t", &["b"]));
        cluster
            .wait_until("the segment is sealed", |it| !it.segments(via, "t").last().unwrap().1.is_active());
        cluster.release();
        assert_eq!(cluster.await_reply(via, request), produced(1));
        assert_eq!(newest_primary(&cluster, via), if avoids { substitute } else { preferred });
        assert!(eligible_nodes(&cluster.nodes[via].node.ctx).contains(&id(substitute)));
    }
}

#[test]
fn fixed_partitions_spread_evenly_and_kafka_clients_know_where_before_the_first_write() {
    use crate::api::kafka::{Exchange, Listener, admin};
    let mut cluster = Cluster::with_configured_nodes(InMemory, 3, pin_to_release_0_5);
    let topic = name("t");
    let settings = Default::default();
    cluster.call(
        0,
        wire::Request::CreateFixedTopic {
            topic,
            partitions: 30,
            settings,
            dry_run: false,
            assignments: Vec::new(),
        },
    );
    let requests =
        [admin::Request::Cluster(Listener::Main), admin::Request::Topic(TopicName::new(b"t").unwrap())];
    let replies = requests.map(|request| admin::Request::reply(cluster.call(0, request)));
    let [Some(admin::Reply::Cluster(mut view)), Some(admin::Reply::Topic(found))] = replies else {
        panic!("refused")
    };
    let broker = |id| (id, admin::Broker { id, host: String::new(), port: 0, rack: None });
    view.brokers = view.nodes.values().map(|node| broker(node.id)).collect();
    let ctx = &mut cluster.nodes[0].node.ctx;
    let mut counts = [0; 3];
    let range = |partition: &admin::Partition| types::RangeId { topic: found.topic.id, seq: partition.range };
    let primaries: Vec<_> =
        found.topic.partitions.iter().map(|it| preferred_primary(ctx, range(it))).collect();
    avoid(ctx, id(1));
    for (partition, primary) in found.topic.partitions.iter().zip(primaries) {
        counts[repair::node_index(primary)] += 1;
        assert_eq!(view.replicas(&found.topic, partition).all[0], view.nodes[&primary].id);
        assert_eq!(preferred_primary(ctx, range(partition)) != primary, primary == id(1));
    }
    assert_eq!(counts, [10; 3]);

    let lone = view.local;
    for broker in view.brokers.values_mut() {
        broker.rack = Some(if broker.id == lone { "a" } else { "b" }.to_owned());
    }
    let pairs = admin::Topic { replication_factor: 2, ..(*found.topic).clone() };
    for partition in &pairs.partitions {
        assert!(view.replicas(&pairs, partition).all.contains(&lone), "each pair spans both racks");
    }
}

#[test]
fn followers_spread_evenly_over_equal_racks_as_forecast() {
    use crate::api::kafka::{Exchange, Listener, admin};
    let racks = ["a", "a", "b", "b"];
    let mut cluster = super::placement::RackedCluster::new(&racks, pin_to_release_0_5).cluster;
    assert_eq!(cluster.call(0, crate::tests::topic_kinds::create_fixed(32)), Reply::DONE);
    let mut counts = [0; 4];
    for node in 0..racks.len() {
        let requests =
            [admin::Request::Cluster(Listener::Main), admin::Request::Topic(TopicName::new(b"t").unwrap())];
        let replies = requests.map(|request| admin::Request::reply(cluster.call(node, request)));
        let [Some(admin::Reply::Cluster(mut view)), Some(admin::Reply::Topic(found))] = replies else {
            panic!("refused")
        };
        for (other, member) in &view.nodes {
            let rack = Some(racks[repair::node_index(*other)].to_owned());
            view.brokers
                .insert(member.id, admin::Broker { id: member.id, host: String::new(), port: 0, rack });
        }
        let ctx = &cluster.nodes[node].node.ctx;
        for partition in &found.topic.partitions {
            let range = types::RangeId { topic: found.topic.id, seq: partition.range };
            if preferred_primary(ctx, range) != id(node) {
                continue;
            }
            let segment = types::SegmentId { range, seq: types::SegmentSeq(0) };
            let follower = crate::write::placement::choose_replicas(ctx, segment).unwrap()[1];
            assert_eq!(view.replicas(&found.topic, partition).all, [view.local, view.nodes[&follower].id]);
            counts[repair::node_index(follower)] += 1;
        }
    }
    assert_eq!(counts, [8; 4]);
}
