//! What Kafka's Metadata says of the partitions' nodes, and what tools do with that.

use std::collections::BTreeSet;
use std::net::TcpStream;

use client::{Depth, ReplicaHealth, SegmentInfo};
use kafka::batch::{Codec, Record};
use kafka::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::metadata_response::MetadataResponsePartition as Partition;
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{BrokerId, CreateTopicsRequest, MetadataRequest, ProduceRequest, TopicName};
use serde_json::json;

use crate::http::client::enable_console;
use crate::process::node::{Node, runtime};
use crate::process::{Broker, wait_for};
use crate::security::authentication::kafka_port::{connect, with_kafka};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// The members of a cluster join one by one, so their broker ids count from 1.
struct Member {
    broker: Option<Broker>,
    node: Node,
    kafka_port: u16,
}

fn start_members(count: usize, mut configure: impl FnMut(usize, &mut Node)) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for (index, name) in NAMES.into_iter().enumerate().take(count) {
        let mut node = Node::new(name);
        if let Some(first) = members.first() {
            node = node.with_seeds(&first.node.seed_entry());
        }
        let (fixture, kafka_port) = with_kafka(node.fixture);
        node.fixture = fixture;
        configure(index, &mut node);
        let mut member = Member { broker: None, node, kafka_port };
        member.spawn();
        member.wait_until_open();
        members.push(member);
    }
    for member in &members {
        wait_for("all brokers", || {
            connect(member.kafka_port).call(MetadataRequest::default()).unwrap().brokers.len() == count
        });
    }
    members
}

fn set(node: &mut Node, name: &str, value: &str) {
    node.fixture.env.push((format!("MALACHI_{name}"), value.to_owned()));
}

impl Member {
    fn spawn(&mut self) {
        self.broker.insert(self.node.spawn()).allow_log(" WARN ");
    }

    fn wait_until_open(&self) {
        wait_for("the node", || {
            self.node.is_ready() && TcpStream::connect(("127.0.0.1", self.kafka_port)).is_ok()
        });
    }

    /// Sorted by number.
    fn partitions(&self, topic: &'static str) -> Vec<Partition> {
        let topic = MetadataRequestTopic::default().with_name(Some(TopicName(topic.into())));
        let mut partitions = Vec::new();
        wait_for("the topic", || {
            let request = MetadataRequest::default().with_topics(Some(vec![topic.clone()]));
            partitions = connect(self.kafka_port).call(request).unwrap().topics.remove(0).partitions;
            !partitions.is_empty()
        });
        partitions
    }

    /// Repeats the write until it is acknowledged.
    fn write(&self, partition: i32, value: &str) {
        let batch = kafka::client::batch(&[Record::new(1, None, Some(value.as_bytes()))], Codec::None, None);
        let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
        let topic =
            TopicProduceData::default().with_name(TopicName("t".into())).with_partition_data(vec![data]);
        let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
        wait_for("an acknowledgement", || {
            let response = connect(self.kafka_port).call(request.clone()).unwrap();
            response.responses[0].partition_responses[0].error_code == 0
        });
    }

    fn segments(&self, depth: Depth) -> Vec<SegmentInfo> {
        runtime().block_on(async { self.node.admin().await.segments("t", depth).await.unwrap() })
    }
}

fn is_full(partition: &Partition) -> bool {
    partition.isr_nodes.len() == partition.replica_nodes.len()
}

#[derive(Default)]
struct Producer {
    acknowledged: BTreeSet<String>,
}

impl Producer {
    const PARTITIONS: i32 = 4;

    fn write_to_all(&mut self, via: &Member) {
        for partition in 0..Self::PARTITIONS {
            let value = format!("{:0200}", self.acknowledged.len());
            via.write(partition, &value);
            self.acknowledged.insert(value);
        }
    }

    /// Waits as a restart script does, and goes on writing.
    fn write_until_isrs_are_full(&mut self, via: &Member) {
        wait_for("full ISRs", || {
            self.write_to_all(via);
            via.partitions("t").iter().all(is_full)
        });
    }
}

#[test]
fn restart_script_that_waits_only_for_full_isrs_never_halts_the_producer() {
    let mut members = start_members(4, |_, node| {
        set(node, "SEGMENT_MAX_BYTES", "1024");
        set(node, "FOLLOWER_LAG_MS", "1000");
        set(node, "BALANCE_DELAY_MS", "0");
    });
    wait_for("three members in each Raft group", || members[0].node.fixture.run("upgrade check a").is_ok());
    members[0].node.fixture.run(&format!("topic create t --partitions {}", Producer::PARTITIONS)).unwrap();
    let mut producer = Producer::default();
    producer.write_until_isrs_are_full(&members[0]);
    let lists = |via: &Member| Vec::from_iter(via.partitions("t").into_iter().map(|it| it.replica_nodes));
    let before = lists(&members[0]);

    for stopped in 0..members.len() {
        let via = (stopped + 2) % members.len();
        let id = BrokerId(i32::try_from(stopped + 1).unwrap());
        let is_its_own = |partition: &Partition| before[partition.partition_index as usize].contains(&id);
        let all_are_short =
            |via: &Member| !via.partitions("t").iter().any(|it| is_its_own(it) && is_full(it));
        let broker = members[stopped].broker.take().unwrap();
        if stopped % 2 == 0 {
            broker.kill();
        } else {
            assert!(broker.stop().success());
        }
        wait_for("short ISRs", || all_are_short(&members[via]));
        // Every partition rolls onto a stand-in, and so has three healthy replicas of its newest segment.
        for _ in 0..8 {
            producer.write_to_all(&members[via]);
            assert!(all_are_short(&members[via]), "{:?}", members[via].partitions("t"));
        }
        let sealed = members[via].segments(Depth::Metadata);
        let sealed = Vec::from_iter(sealed.iter().filter(|it| it.end.is_some_and(|end| end > it.start)));
        members[stopped].spawn();
        producer.write_until_isrs_are_full(&members[via]);
        for found in members[via].segments(Depth::Replicas) {
            let has_all_records = found.replicas.iter().all(|replica| {
                replica.end >= found.end && !matches!(replica.health, ReplicaHealth::Rebuilding)
            });
            let is_old = sealed.iter().any(|old| (old.range, old.segment) == (found.range, found.segment));
            assert!(!is_old || has_all_records && found.replicas.len() >= 3, "{found:?}");
        }
    }

    assert_eq!(lists(&members[0]), before);
    let stored = members[0].node.fixture.run("consume t").unwrap();
    let stored = BTreeSet::from_iter(stored.lines().map(str::to_owned));
    assert_eq!(stored, producer.acknowledged);
}

#[test]
fn first_write_goes_to_the_listed_replicas_of_nodes_with_racks() {
    const PARTITIONS: i32 = 12;
    let members = start_members(4, |index, node| {
        set(node, "NODE_ATTRIBUTES", ["rack=x", "rack=x", "rack=y", "rack=z"][index]);
        set(node, "BALANCE_DELAY_MS", "0");
    });
    members[0].node.fixture.run(&format!("topic create t --partitions {PARTITIONS}")).unwrap();
    let listed = members[1].partitions("t");
    assert!(listed.iter().all(is_full), "{listed:?}");
    for partition in 0..PARTITIONS {
        members[2].write(partition, "x");
    }
    let runtime = runtime();
    let nodes = Vec::from_iter(members.iter().map(|member| member.node.status(&runtime).responder));
    let segments = members[2].segments(Depth::Metadata);
    assert_eq!(segments.len(), listed.len());
    for (partition, segment) in listed.iter().zip(segments) {
        let expected = partition.replica_nodes.iter().map(|id| nodes[id.0 as usize - 1]);
        let used = Vec::from_iter(segment.replicas.iter().map(|replica| replica.node));
        assert_eq!(used, Vec::from_iter(expected), "{partition:?}");
        assert!(used.contains(&nodes[2]) && used.contains(&nodes[3]), "{partition:?} misses a rack");
    }
}

#[test]
fn topics_that_are_handed_back_by_the_cli_or_over_http_get_even_leaders() {
    let mut api = None;
    let members = start_members(2, |index, node| {
        set(node, "BALANCE_DELAY_MS", "1000");
        if index == 0 {
            api = Some(enable_console(&mut node.fixture));
        }
    });
    let api = api.unwrap().login("admin", "admin123");
    let first = &members[0];
    for name in ["cli", "http", "kept"] {
        let on_both = |partition| {
            CreatableReplicaAssignment::default()
                .with_partition_index(partition)
                .with_broker_ids(vec![BrokerId(1), BrokerId(2)])
        };
        let topic = CreatableTopic::default()
            .with_name(TopicName(name.into()))
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments(vec![on_both(0), on_both(1)]);
        let create = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        assert_eq!(connect(first.kafka_port).call(create).unwrap().topics[0].error_code, 0);
    }
    let leaders = |topic| BTreeSet::from_iter(first.partitions(topic).iter().map(|it| it.replica_nodes[0].0));

    first.node.fixture.run("topic alter cli --auto-assign").unwrap();
    api.send("PATCH", "/api/v1/topics/http", &json!({ "auto_assign": true }).to_string()).ok();
    for topic in ["cli", "http"] {
        wait_for("a leader on each node", || leaders(topic) == [1, 2].into());
    }
    assert_eq!(leaders("kept"), [1].into());
}
