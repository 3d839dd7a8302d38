//! The replication factor, `min.insync.replicas`, drains and late replicas, as Kafka's clients and an operator see them.

use kafka::ErrorCode;
use kafka::batch::{Codec, Producer, Record};
use kafka::messages::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use kafka::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, CreateTopicsRequest, InitProducerIdRequest,
    MetadataRequest, ProduceRequest, TopicName,
};

use crate::drill::replicas::{self, Replica};
use crate::explain::wait_told;
use crate::process::node::{Node, start_cluster, three_nodes};
use crate::process::{wait_for, wait_until, write};
use crate::security::authentication::kafka_port::{connect, with_kafka};

fn create(port: u16, name: &'static str, factor: i16) -> i16 {
    let topic = CreatableTopic::default().with_name(TopicName(name.into())).with_num_partitions(1);
    let request = CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(factor)]);
    connect(port).call(request.with_timeout_ms(30_000)).unwrap().topics[0].error_code
}

fn produce(port: u16, name: &'static str, acks: i16) -> i16 {
    produce_as(None, port, name, acks)
}

fn produce_as(producer: Option<Producer>, port: u16, name: &'static str, acks: i16) -> i16 {
    let batch = kafka::client::batch(&[Record::new(1, None, None)], Codec::None, producer);
    let partition = PartitionProduceData::default().with_records(Some(batch));
    let topic =
        TopicProduceData::default().with_name(TopicName(name.into())).with_partition_data(vec![partition]);
    let response = connect(port).call(ProduceRequest::default().with_acks(acks).with_topic_data(vec![topic]));
    response.unwrap().responses[0].partition_responses[0].error_code
}

/// `None` cancels.
fn reassign(port: u16, name: &'static str, target: Option<Vec<BrokerId>>) {
    let partition = ReassignablePartition::default().with_replicas(target);
    let topic =
        ReassignableTopic::default().with_name(TopicName(name.into())).with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    let response = connect(port).call(request).unwrap();
    assert_eq!(response.responses[0].partitions[0].error_code, 0);
}

/// In the order of the topics' names.
fn factors(port: u16) -> Vec<usize> {
    let topics = connect(port).call(MetadataRequest::default().with_topics(None)).unwrap().topics;
    topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.replica_nodes.len()).collect()
}

#[test]
fn factor_and_min_insync_replicas_hold_while_a_node_is_down() {
    let [a, b, c] = three_nodes();
    let (fixture, port) = with_kafka(a.fixture);
    let nodes = [Node { fixture, ..a }, b, c];
    let fixture = &nodes[0].fixture;
    let mut brokers = start_cluster(&nodes);
    for broker in brokers.iter_mut().flatten() {
        broker.allow_log(" WARN ");
    }
    for (name, factor) in [("t1", 1), ("t2", 2), ("t3", 3)] {
        assert_eq!(create(port, name, factor), 0);
    }
    assert_eq!(factors(port), [1, 2, 3]);
    assert_eq!(create(port, "t4", 4), ErrorCode::InvalidReplicationFactor.code());
    crate::backup::ok(fixture, "config set --topic t3 min.insync.replicas=3");

    brokers[2].take().unwrap().kill();
    wait_for("a write with acks=1", || produce(port, "t3", 1) == 0);
    wait_for("a refusal of acks=all", || {
        let code = produce(port, "t3", -1);
        assert_ne!(code, 0);
        code == ErrorCode::NotEnoughReplicas.code()
    });
    assert_eq!(factors(port), [1, 2, 3]);
    // Broker 3 is the node that is down.
    reassign(port, "t3", Some(vec![BrokerId(3)]));
    wait_told(fixture, "explain range t3 0", &["reassignment"]);
    assert_eq!(produce(port, "t3", -1), ErrorCode::NotEnoughReplicas.code());
    reassign(port, "t3", None);
    crate::backup::refused(
        fixture,
        "cluster drain b --shrink",
        &["topic t3 has min.insync.replicas=3", "too_few_nodes"],
    );
    crate::backup::ok(fixture, "config set --topic t3 min.insync.replicas=2");
    wait_told(fixture, "cluster drain b --json", &["the drain waits for c"]);
    wait_told(fixture, "explain node b", &["the drain waits for c"]);
}

#[test]
fn retry_succeeds_soon_after_one_of_two_replicas_is_killed() {
    let [a, b, c] = three_nodes();
    let (fixture, port) = with_kafka(a.fixture);
    let nodes = [Node { fixture, ..a }, b, c];
    let mut brokers = start_cluster(&nodes);
    for broker in brokers.iter_mut().flatten() {
        broker.allow_log(" WARN ");
    }
    let on_a_and_c = CreatableReplicaAssignment::default().with_broker_ids(vec![BrokerId(1), BrokerId(3)]);
    let topic = CreatableTopic::default()
        .with_name(TopicName("t".into()))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(vec![on_a_and_c]);
    let create = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    assert_eq!(connect(port).call(create).unwrap().topics[0].error_code, 0);
    let issued = connect(port).call(InitProducerIdRequest::default().with_transactional_id(None)).unwrap();
    let producer = Producer { id: issued.producer_id.0, epoch: issued.producer_epoch, base_sequence: 0 };
    wait_for("the first attempt", || produce_as(Some(producer), port, "t", -1) == 0);

    brokers[2].take().unwrap().kill();
    wait_for("a write to the next segment", || produce(port, "t", -1) == 0);
    wait_for("the retry", || produce_as(Some(producer), port, "t", -1) == 0);
}

/// Idles for the minute that a failover waits for the late node.
#[test]
fn late_node_withdraws_the_loss_that_a_torn_write_suggested() {
    let nodes = three_nodes();
    let fixture = &nodes[0].fixture;
    let brokers = start_cluster(&nodes);
    write(&fixture.dir.path().join("input"), "record\n");
    fixture.run("topic create t").unwrap();
    fixture.run("produce t --file input").unwrap();
    let written_replica = |node: &Node| {
        let logs = node.fixture.log_dir();
        let dir = logs.join(replicas::names(&logs).pop_first()?);
        (Replica::read(&dir).ok()?.end.0 == 1).then_some(dir)
    };
    wait_for("three replicas", || nodes.iter().all(|node| written_replica(node).is_some()));
    // Two survivors would seal the segment.
    for broker in brokers.iter().flatten() {
        broker.signal("-STOP");
    }
    for mut broker in brokers.into_iter().flatten() {
        broker.allow_log(" WARN ");
        broker.kill();
    }
    replicas::tear_next_write(&written_replica(&nodes[0]).unwrap());
    let restart = |node: &Node| {
        let mut broker = node.spawn();
        broker.allow_log(" WARN ");
        broker.allow_log("records may be lost");
        broker
    };
    let early = [restart(&nodes[0]), restart(&nodes[1])];
    let is_sealed =
        || early.iter().any(|broker| broker.output().contains("sealing a segment after a torn write"));
    assert!((0..3).any(|_| wait_until(is_sealed)), "{}", early[0].output());
    fixture.run("produce t --file input").unwrap();
    crate::backup::refused(fixture, "consume t --fail-on-loss", &["records_lost"]);
    wait_told(fixture, "explain range t 0", &["the return of c"]);

    let _late = restart(&nodes[2]);
    wait_for("the withdrawal", || fixture.run("consume t --fail-on-loss").is_ok());
    assert_eq!(fixture.run("consume t").unwrap().lines().collect::<Vec<_>>(), ["record", "record"]);
}
