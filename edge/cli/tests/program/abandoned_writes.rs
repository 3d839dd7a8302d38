//! A request without sequence numbers is not stored after its client has given it up and written on.

use std::io::Write;
use std::net::{Shutdown, TcpStream};

use kafka::batch::{Codec, Record};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{MetadataRequest, ProduceRequest, TopicName};
use wire::Reason;

use crate::process::hostile::metric;
use crate::process::node::{Node, start_cluster, three_nodes};
use crate::process::raw::{RawClient, produce, values};
use crate::process::{Fixture, wait_for};
use crate::security::authentication::kafka_port::{Client, connect, with_kafka};

fn kafka_produce(value: &[u8]) -> ProduceRequest {
    let batch = kafka::client::batch(&[Record::new(1, None, Some(value))], Codec::None, None);
    let mut topic = TopicProduceData::default().with_name(TopicName("t".into()));
    topic.partition_data.push(PartitionProduceData::default().with_records(Some(batch)));
    ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic])
}

/// Sends the request without waiting for its response.
fn write_kafka(client: &mut Client<TcpStream>, value: &[u8]) {
    client.0.write_all(&kafka::client::request(9, 7, &kafka_produce(value))).unwrap();
}

fn is_stored(client: &mut Client<TcpStream>, value: &[u8]) -> bool {
    let response = client.call(kafka_produce(value)).unwrap();
    response.responses[0].partition_responses[0].error_code == 0
}

/// The Kafka port of the node that leads the only partition.
fn leader_port(port: u16) -> u16 {
    let metadata = connect(port).call(MetadataRequest::default().with_topics(None)).unwrap();
    let leader = metadata.topics[0].partitions[0].leader_id;
    let broker = metadata.brokers.iter().find(|broker| broker.node_id == leader).unwrap();
    broker.port.try_into().unwrap()
}

/// Waits until the broker has dealt with all that the client sent before it closed.
fn await_close(stream: &mut TcpStream) {
    // A reset ends the wait too.
    drop(std::io::copy(stream, &mut std::io::sink()));
}

fn nodes_with_kafka_ports() -> ([Node; 3], Vec<u16>) {
    let mut ports = Vec::new();
    let nodes = three_nodes().map(|mut node| {
        let (fixture, port) = with_kafka(node.fixture.with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
        node.fixture = fixture;
        ports.push(port);
        node
    });
    (nodes, ports)
}

fn stored_values(fixture: &Fixture) -> Vec<String> {
    values(&RawClient::logged_in(fixture, "admin").read_page("t", None, 100))
}

#[test]
fn first_batch_of_a_connection_to_a_follower_is_not_overtaken_at_the_leader() {
    let (nodes, ports) = nodes_with_kafka_ports();
    let _brokers = start_cluster(&nodes);
    crate::backup::ok(&nodes[0].fixture, "topic create t --partitions 20");
    let metadata = connect(ports[0]).call(MetadataRequest::default().with_topics(None)).unwrap();
    let mut overtaken = Vec::new();
    let mut stored_pairs = 0;
    for partition in &metadata.topics[0].partitions {
        let leader = metadata.brokers.iter().find(|broker| broker.node_id == partition.leader_id).unwrap();
        let leader = u16::try_from(leader.port).unwrap();
        let follower = *ports.iter().find(|port| **port != leader).unwrap();
        let mut request = kafka_produce(b"v");
        request.topic_data[0].partition_data[0].index = partition.partition_index;
        if partition.partition_index % 2 == 0 {
            // Another producer has written at the leader.
            connect(leader).call(request.clone()).unwrap();
        }
        let mut connections = [connect(follower), connect(leader)];
        for connection in &mut connections {
            connection.0.write_all(&kafka::client::request(9, 7, &request)).unwrap();
        }
        let [first, second] = connections.map(|mut connection| {
            let response = connection.receive::<ProduceRequest>(9).unwrap();
            let result = &response.responses[0].partition_responses[0];
            (result.error_code == 0).then_some(result.base_offset)
        });
        // A node that a busy machine has paused refuses the batch.
        let Some((first, second)) = first.zip(second) else { continue };
        stored_pairs += 1;
        if first > second {
            overtaken.push(partition.partition_index);
        }
    }
    assert!(overtaken.is_empty(), "in the partitions {overtaken:?}");
    assert!(stored_pairs >= 10, "only {stored_pairs} of 20 pairs were stored");
}

#[test]
fn paused_node_does_not_store_what_lay_in_its_sockets() {
    let (nodes, ports) = nodes_with_kafka_ports();
    let mut brokers = start_cluster(&nodes).map(Option::unwrap);
    for broker in &mut brokers {
        broker.allow_log(" WARN ");
    }
    crate::backup::ok(&nodes[0].fixture, "topic create t --partitions 1");
    wait_for("the first record", || is_stored(&mut connect(ports[0]), b"first"));
    let leader_port = leader_port(ports[0]);
    let leader = ports.iter().position(|port| *port == leader_port).unwrap();
    let other = (leader + 1) % 3;
    let mut kafka = connect(leader_port);
    wait_for("a record through the leader", || is_stored(&mut kafka, b"first"));
    let mut native = RawClient::logged_in(&nodes[leader].fixture, "admin");

    brokers[leader].signal("-STOP");
    wait_for("the others to lose the leader", || nodes[other].metric("malachi_peers_up") == Some(1));
    write_kafka(&mut kafka, b"late");
    native.request(1, &produce("t", &["late"]));
    let mut unaccepted = connect(leader_port);
    write_kafka(&mut unaccepted, b"late");
    let mut moved = connect(ports[other]);
    wait_for("a write through another node", || is_stored(&mut moved, b"newer"));
    brokers[leader].signal("-CONT");

    // The clients stay connected until their responses begin, so that only the pause can explain a refusal.
    for stream in [&kafka.0, &native.0, &unaccepted.0] {
        stream.peek(&mut [0]).unwrap();
    }
    let mut resumed = connect(leader_port);
    wait_for("a write through the resumed node", || is_stored(&mut resumed, b"last"));
    let mut stored = Vec::new();
    wait_for("the last record", || {
        stored = stored_values(&nodes[other].fixture);
        stored.iter().any(|value| value == "last")
    });
    stored.dedup();
    assert_eq!(stored, ["first", "newer", "last"]);
    native.expect_error(1, Reason::Unavailable);
    let refused = nodes[leader].metric(r#"malachi_abandoned_batches_total{cause="paused"}"#);
    assert!(refused >= Some(3), "{refused:?}");
}

#[test]
fn requests_that_wait_for_a_quota_end_with_their_connection() {
    let (fixture, port) = with_kafka(Fixture::new().with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
    let fixture = fixture.with("MALACHI_DASHBOARD_AUTH_ENABLED", "false");
    let _broker = fixture.start();
    crate::backup::ok(&fixture, "topic create t --partitions 1");
    crate::backup::ok(&fixture, "quota set --default-user producer_byte_rate=1000");
    // Its debt lasts for four seconds.
    let large = "x".repeat(5000);
    let mut native = RawClient::logged_in(&fixture, "admin");
    let mut kafka = connect(port);
    assert!(is_stored(&mut kafka, large.as_bytes()));
    write_kafka(&mut kafka, b"abandoned");
    kafka.0.shutdown(Shutdown::Write).unwrap();
    native.request(1, &produce("t", &["abandoned"]));
    native.0.shutdown(Shutdown::Write).unwrap();

    await_close(&mut kafka.0);
    await_close(&mut native.0);
    assert_eq!(metric(&fixture, "malachi_records_produced_total"), 1);
    assert_eq!(stored_values(&fixture), [large]);
}
