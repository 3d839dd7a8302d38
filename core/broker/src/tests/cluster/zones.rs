//! The replica that a consumer with a rack is referred to, and where its node then reads.

use peer::Message;
use peer::message::replica;

use super::placement::RackedCluster;
use super::*;
use crate::api::kafka::admin::{ReadReplica, Reply as Answer, Request as Ask};
use crate::api::kafka::{Exchange, Listener};
use crate::tests::kafka_fetch::{at, kafka_fetch, results};

const RACKS: [&str; 6] = ["a", "b", "c", "a", "b", "c"];

/// Topic `t` has one record, and a replica in each zone.
struct Zoned {
    cluster: Cluster,
    primary: usize,
    follower: usize,
    /// In the follower's zone, but without a replica.
    neighbor: usize,
}

impl Zoned {
    fn new() -> Self {
        let racked = RackedCluster::new(&RACKS, |config| {
            config.set("replication.factor", 3);
            config.kafka.address = Some(format!("{}:9092", config.identity.name).into());
        });
        let mut cluster = racked.cluster;
        cluster.advance(Duration::from_secs(5));
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
        let primary = forwarding::primary(&mut cluster, "t");
        let second = cluster.segments(0, "t")[0].1.replicas[1];
        let follower = (0..RACKS.len()).find(|node| id(*node) == second).unwrap();
        Self { cluster, primary, follower, neighbor: (follower + 3) % RACKS.len() }
    }

    fn read_replica(&mut self, node: usize, rack: &str) -> Option<ReadReplica> {
        let topics = vec![(TopicName::new(b"t").unwrap(), vec![0])];
        let request = Ask::ReadReplicas { listener: Listener::Main, rack: rack.to_owned(), topics };
        let Some(Answer::ReadReplicas(found)) = Ask::reply(self.cluster.call(node, request)) else {
            panic!("no replicas")
        };
        found.into_values().next()
    }

    fn hold_appends_to_follower(&mut self) {
        let primary = self.primary;
        let follower = self.follower;
        self.cluster.hold(move |from, to, message| {
            from == primary && to == follower && matches!(message, Message::Replica(_))
        });
    }

    /// Commits a record that the follower does not receive, and starts to fetch it on `node`.
    fn fetch_ahead_of_follower(&mut self, node: usize, cursor: Bytes) -> RequestId {
        self.hold_appends_to_follower();
        assert_eq!(self.cluster.call(self.primary, produce("t", &["b"])), produced(1));
        self.cluster.rpc_log.clear();
        let request =
            self.cluster.nodes[node].send(Request::Fetch(Fetch { cursor: Some(cursor), ..fetch("t") }));
        self.cluster.deliver_all();
        request
    }

    /// Makes `node` serve a consumer of its zone, and returns the cursor after the first record.
    fn start_consumer(&mut self, node: usize) -> Bytes {
        self.read_replica(node, RACKS[node]);
        page_of(self.cluster.call(node, Request::Fetch(fetch("t")))).cursor
    }

    fn remote_reads(&self) -> usize {
        let is_read = |message: &&Message| match message {
            Message::Replica(sent) => matches!(sent.request, replica::Request::Read { .. }),
            _ => false,
        };
        self.cluster.rpc_log.iter().filter(is_read).count()
    }
}

#[track_caller]
fn page_of(reply: Reply) -> Page {
    let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
    Page::decode(fetched)
}

#[test]
fn only_a_node_outside_the_zone_refers_and_only_to_a_live_replica() {
    let mut zoned = Zoned::new();
    let Zoned { primary, follower, neighbor, .. } = zoned;
    let rack = RACKS[follower];
    let broker = zoned.cluster.nodes[0].node.ctx.meta.cluster().broker_id(id(follower)).unwrap();
    assert_eq!(zoned.read_replica(primary, rack), Some(ReadReplica::Other(broker)));
    assert_eq!(zoned.read_replica(follower, rack), Some(ReadReplica::Local));
    let leader = zoned.cluster.nodes[0].node.ctx.meta.cluster().broker_id(id(primary)).unwrap();
    assert_eq!(zoned.read_replica(neighbor, rack), Some(ReadReplica::AskLeader { leader }));
    assert_eq!(zoned.read_replica(primary, "unknown"), None);
    zoned.cluster.isolate(follower);
    zoned.cluster.deliver_all();
    assert_ne!(zoned.read_replica(primary, rack), Some(ReadReplica::Other(broker)));
}

#[test]
fn read_waits_for_the_follower_in_its_zone() {
    for has_replica in [true, false] {
        let mut zoned = Zoned::new();
        let node = if has_replica { zoned.follower } else { zoned.neighbor };
        let cursor = zoned.start_consumer(node);
        let request = zoned.fetch_ahead_of_follower(node, cursor);
        assert_eq!(zoned.cluster.nodes[node].reply(request), None);
        zoned.cluster.release();
        zoned.cluster.deliver_all();
        assert_eq!(page_of(zoned.cluster.nodes[node].reply(request).unwrap()).values, ["b"]);
        assert_eq!(zoned.remote_reads(), usize::from(!has_replica));
    }
}

#[test]
fn fetch_with_records_does_not_wait_for_later_ones_to_reach_the_follower() {
    let mut zoned = Zoned::new();
    let Zoned { primary, follower, .. } = zoned;
    zoned.start_consumer(follower);
    zoned.hold_appends_to_follower();
    assert_eq!(zoned.cluster.call(primary, produce("t", &["b"])), produced(1));
    let asked = at(&zoned.cluster.nodes[follower], 1);
    let request = zoned.cluster.nodes[follower].send(kafka_fetch(&[asked], 500));
    zoned.cluster.deliver_all();

    // The follower learns that `c` is committed, but receives only `b`.
    let earlier = zoned.cluster.held.len();
    assert_eq!(zoned.cluster.call(primary, produce("t", &["c"])), produced(1));
    zoned.cluster.held.truncate(earlier);
    zoned.cluster.release();
    zoned.hold_appends_to_follower();
    zoned.cluster.deliver_all();
    assert_eq!(results(zoned.cluster.nodes[follower].reply(request).unwrap()), [Ok((1, 2, 3))]);
}

#[test]
fn lagging_follower_delays_only_one_read() {
    for has_replica in [true, false] {
        let mut zoned = Zoned::new();
        let node = if has_replica { zoned.follower } else { zoned.neighbor };
        let cursor = zoned.start_consumer(node);
        let request = zoned.fetch_ahead_of_follower(node, cursor);
        zoned.cluster.advance(Duration::from_millis(300));
        let page = page_of(zoned.cluster.nodes[node].reply(request).unwrap());
        assert_eq!(page.values, ["b"]);
        let request = zoned.fetch_ahead_of_follower(node, page.cursor);
        assert_eq!(page_of(zoned.cluster.nodes[node].reply(request).unwrap()).values, ["b"]);
    }
}

#[test]
fn read_without_a_consumer_in_the_zone_does_not_wait() {
    let mut zoned = Zoned::new();
    let node = zoned.follower;
    let cursor = page_of(zoned.cluster.call(node, Request::Fetch(fetch("t")))).cursor;
    let request = zoned.fetch_ahead_of_follower(node, cursor);
    assert_eq!(page_of(zoned.cluster.nodes[node].reply(request).unwrap()).values, ["b"]);
}
