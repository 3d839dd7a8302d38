//! Kafka consumers with `client.rack`, in a cluster of three zones whose peer connections pass through relays.

use std::net::TcpStream;

use kafka::ErrorCode;
use kafka::batch::{Codec, Record};
use kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{FetchRequest, MetadataRequest, ProduceRequest, TopicName};
use tokio::runtime::Runtime;

use crate::process::node::{Node, runtime, wait_converged};
use crate::process::relay::Relay;
use crate::process::{Broker, wait_for};
use crate::security::authentication::kafka_port::{Client, connect, with_kafka};

const ZONES: [&str; 3] = ["a", "b", "c"];
const VALUE_BYTES: usize = 64 * 1024;

struct Member {
    _broker: Broker,
    node: Node,
    zone: &'static str,
    relay: Relay,
    kafka_port: u16,
}

/// Has a topic `t` with one partition. The members join one by one, so their broker ids count from 1.
struct Cluster {
    members: Vec<Member>,
    runtime: Runtime,
}

impl Cluster {
    fn start() -> Self {
        let mut cluster = Self { members: Vec::new(), runtime: runtime() };
        for zone in ZONES {
            cluster.add(zone, zone);
        }
        wait_converged(&cluster.members.iter().map(|member| &member.node).collect::<Vec<_>>());
        cluster.members[0].node.fixture.run("topic create t --partitions 1").unwrap();
        cluster.wait_for_full_isrs();
        cluster
    }

    /// Until a new node has audited its replicas, a partition with records on it has a short ISR. A consumer in the
    /// zone of the follower that is left out reads from the leader.
    fn wait_for_full_isrs(&self) {
        self.members[0].node.fixture.run("topic create probe --partitions 1").unwrap();
        self.produce_to("probe");
        for member in &self.members {
            wait_for("a full ISR", || {
                let topic = MetadataRequestTopic::default().with_name(Some(TopicName("probe".into())));
                let request = MetadataRequest::default().with_topics(Some(vec![topic]));
                let response = connect(member.kafka_port).call(request).unwrap();
                response.topics[0].partitions.iter().any(|partition| partition.isr_nodes.len() == ZONES.len())
            });
        }
    }

    fn add(&mut self, name: &'static str, zone: &'static str) {
        let mut node = Node::new(name);
        if let Some(first) = self.members.first() {
            node = node.with_seeds(&format!("{}@127.0.0.1:{}", first.node.name, first.relay.port));
        }
        let relay = self.runtime.block_on(Relay::start(format!("127.0.0.1:{}", node.peer_port)));
        let (fixture, kafka_port) = with_kafka(node.fixture);
        node.fixture = fixture
            .with("MALACHI_PEER_ADDRESS", &format!("127.0.0.1:{}", relay.port))
            .with("MALACHI_NODE_ATTRIBUTES", &format!("zone={zone}"))
            .with("MALACHI_SPREAD_BY", "zone")
            .with("MALACHI_SEGMENT_MAX_BYTES", "2MiB")
            .with("MALACHI_KAFKA_ANONYMOUS_USER", "admin");
        let mut broker = node.start();
        broker.allow_log(" WARN ");
        wait_for("the Kafka port", || TcpStream::connect(("127.0.0.1", kafka_port)).is_ok());
        self.members.push(Member { _broker: broker, node, zone, relay, kafka_port });
    }

    fn leader(&self) -> usize {
        let topic = MetadataRequestTopic::default().with_name(Some(TopicName("t".into())));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let response = connect(self.members[0].kafka_port).call(request).unwrap();
        index_of(response.topics[0].partitions[0].leader_id.0)
    }

    /// Stores a record, and returns the offset after it.
    fn produce(&self) -> i64 {
        self.produce_to("t")
    }

    fn produce_to(&self, name: &'static str) -> i64 {
        let value = vec![7; VALUE_BYTES];
        let batch = kafka::client::batch(&[Record::new(1, None, Some(&value[..]))], Codec::None, None);
        let mut topic = TopicProduceData::default().with_name(TopicName(name.into()));
        topic.partition_data.push(PartitionProduceData::default().with_records(Some(batch)));
        let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
        let response = connect(self.members[self.leader()].kafka_port).call(request).unwrap();
        let stored = &response.responses[0].partition_responses[0];
        assert_eq!(stored.error_code, 0);
        stored.base_offset + 1
    }

    fn peer_bytes(&self) -> usize {
        self.members.iter().map(|member| member.relay.bytes()).sum()
    }
}

fn index_of(broker_id: i32) -> usize {
    usize::try_from(broker_id - 1).unwrap()
}

/// Follows referrals, and returns to the leader after an error.
struct Consumer {
    zone: &'static str,
    member: usize,
    client: Client<TcpStream>,
    offset: i64,
    /// What it has received from members in other zones.
    foreign_bytes: usize,
}

impl Consumer {
    fn new(cluster: &Cluster, zone: &'static str) -> Self {
        let member = cluster.leader();
        Self {
            zone,
            member,
            client: connect(cluster.members[member].kafka_port),
            offset: 0,
            foreign_bytes: 0,
        }
    }

    fn move_to(&mut self, cluster: &Cluster, member: usize) {
        self.member = member;
        self.client = connect(cluster.members[member].kafka_port);
    }

    fn fetch(&mut self, cluster: &Cluster) {
        let asked =
            FetchPartition::default().with_fetch_offset(self.offset).with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().with_topic(TopicName("t".into())).with_partitions(vec![asked]);
        let request = FetchRequest::default().with_topics(vec![topic]).with_rack_id(kafka::string(self.zone));
        let response = self.client.call_in(11, request.with_min_bytes(1).with_max_wait_ms(500)).unwrap();
        let data = &response.responses[0].partitions[0];
        let batches = data.records.as_deref().unwrap_or_default();
        if cluster.members[self.member].zone != self.zone {
            self.foreign_bytes += batches.len();
        }
        for record in kafka::client::fetched(batches).unwrap().records {
            assert_eq!(record.offset, self.offset);
            self.offset += 1;
        }
        if data.error_code != 0 {
            assert_eq!(data.error_code, ErrorCode::NotLeaderOrFollower.code());
            self.move_to(cluster, cluster.leader());
        } else if data.preferred_read_replica.0 >= 0 {
            self.move_to(cluster, index_of(data.preferred_read_replica.0));
        }
    }

    fn read_to(&mut self, cluster: &Cluster, end: i64) {
        wait_for("the records", || {
            self.fetch(cluster);
            self.offset == end
        });
    }
}

#[test]
fn under_five_percent_of_consumed_bytes_cross_a_zone() {
    const RECORDS: usize = 100;
    let cluster = Cluster::start();
    let before = cluster.peer_bytes();
    let mut consumers = ZONES.map(|zone| Consumer::new(&cluster, zone));
    for _ in 0..RECORDS {
        let end = cluster.produce();
        // Each gets to read first, when its follower may not have the record yet.
        consumers.rotate_left(1);
        for consumer in &mut consumers {
            consumer.read_to(&cluster, end);
        }
    }
    let produced = RECORDS * VALUE_BYTES;
    // Replication sends each record to two other zones. All other traffic counts against the consumers.
    let between_peers =
        (cluster.peer_bytes() - before).checked_sub(2 * produced).expect("a link has no relay");
    let to_clients: usize = consumers.iter().map(|consumer| consumer.foreign_bytes).sum();
    let consumed = consumers.len() * produced;
    assert!(
        20 * (between_peers + to_clients) < consumed,
        "{between_peers} + {to_clients} of {consumed} bytes"
    );
}

#[test]
fn consumer_follows_its_partition_to_another_node_of_its_zone() {
    let mut cluster = Cluster::start();
    let end = cluster.produce();
    let old = if cluster.leader() == 1 { 2 } else { 1 };
    let zone = ZONES[old];
    let mut consumer = Consumer::new(&cluster, zone);
    consumer.read_to(&cluster, end);
    assert_eq!(consumer.member, old);

    cluster.add("new", zone);
    let drain = format!("cluster drain {} --wait", cluster.members[old].node.name);
    cluster.members[0].node.fixture.run(&drain).unwrap();
    wait_for("the consumer to move", || {
        consumer.read_to(&cluster, cluster.produce());
        cluster.members[consumer.member].node.name == "new"
    });
    assert_eq!(consumer.foreign_bytes, 0);
}
