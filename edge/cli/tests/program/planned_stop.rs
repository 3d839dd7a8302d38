//! A node that is stopped gives its work away first, and closes its ports last.

use std::net::TcpStream;

use kafka::ErrorCode;
use kafka::batch::{Codec, Record};
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{
    FindCoordinatorRequest, GroupId, HeartbeatRequest, MetadataRequest, ProduceRequest, TopicName,
};

use crate::process::node::{Node, start_cluster, three_nodes};
use crate::process::wait_for;
use crate::security::authentication::kafka_port::{Client, connect, with_kafka};

type Connection = Client<TcpStream>;

const CLOSED: &str = "the port has closed before the client was sent elsewhere";

/// The port of each partition's leader. Empty until the node knows all of them.
fn leaders(client: &mut Connection) -> Vec<u16> {
    let topic = MetadataRequestTopic::default().with_name(Some(TopicName("t".into())));
    let response = client.call(MetadataRequest::default().with_topics(Some(vec![topic]))).expect(CLOSED);
    let port_of = |id| Some(response.brokers.iter().find(|broker| broker.node_id == id)?.port as u16);
    let ports: Option<Vec<u16>> =
        response.topics[0].partitions.iter().map(|it| port_of(it.leader_id)).collect();
    ports.unwrap_or_default()
}

fn coordinator(client: &mut Connection) -> Option<u16> {
    let response = client.call(FindCoordinatorRequest::default().with_key("g".into())).expect(CLOSED);
    (response.error_code == 0).then_some(response.port as u16)
}

/// Returns the offset, or the error code.
fn produce(client: &mut Connection, partition: usize) -> Result<i64, i16> {
    let batch = kafka::client::batch(&[Record::new(1, None, Some(&b"v"[..]))], Codec::None, None);
    let data = PartitionProduceData::default().with_index(partition as i32).with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(TopicName("t".into())).with_partition_data(vec![data]);
    let request =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![topic]);
    let response = client.call(request).expect(CLOSED);
    let result = &response.responses[0].partition_responses[0];
    if result.error_code == 0 { Ok(result.base_offset) } else { Err(result.error_code) }
}

fn heartbeat(client: &mut Connection) -> i16 {
    let request = HeartbeatRequest::default().with_group_id(GroupId("g".into())).with_member_id("m".into());
    client.call(request).expect(CLOSED).error_code
}

#[test]
fn clients_are_sent_to_the_new_leader_and_coordinator_before_the_port_closes() {
    let mut ports = Vec::new();
    let nodes = three_nodes().map(|node| {
        let (fixture, port) = with_kafka(node.fixture);
        ports.push(port);
        let fixture =
            fixture.with("MALACHI_KAFKA_ANONYMOUS_USER", "admin").with("MALACHI_SHUTDOWN_GRACE_MS", "60s");
        Node { fixture, ..node }
    });
    let mut brokers = start_cluster(&nodes);
    crate::backup::ok(&nodes[0].fixture, "topic create t --partitions 6");
    let mut found = None;
    wait_for("a partition that the coordinator leads", || {
        let mut client = connect(ports[0]);
        let leaders = leaders(&mut client);
        found = coordinator(&mut client)
            .and_then(|port| Some((port, leaders.iter().position(|it| *it == port)?)));
        found.is_some()
    });
    let (port, partition) = found.unwrap();
    let mut producer = connect(port);
    let mut member = connect(port);
    let mut last = 0;
    wait_for("the first record", || produce(&mut producer, partition).map(|offset| last = offset).is_ok());
    heartbeat(&mut member);

    let mut broker = brokers[ports.iter().position(|it| *it == port).unwrap()].take().unwrap();
    broker.terminate();
    wait_for("the redirect", || match produce(&mut producer, partition) {
        Ok(offset) => {
            assert_eq!(offset, last + 1);
            last = offset;
            false
        }
        Err(code) => {
            assert_eq!(code, ErrorCode::NotLeaderOrFollower.code());
            true
        }
    });
    let new_leaders = leaders(&mut producer);
    assert!(new_leaders.len() == 6 && !new_leaders.contains(&port), "{new_leaders:?}");
    assert_ne!(coordinator(&mut producer), Some(port));
    assert_eq!(heartbeat(&mut member), ErrorCode::NotCoordinator.code());
    assert_eq!(produce(&mut connect(new_leaders[partition]), partition), Ok(last + 1));
    assert!(broker.wait().success());
}
