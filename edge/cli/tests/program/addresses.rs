//! Tests bind and advertised addresses, and clients whose addresses lead to a foreign or frozen broker.

use std::net::TcpStream;
use std::process::Output;
use std::time::Duration;

use client::{
    Batch, Client, Error, Event, Options, Payload, Producer, Request, Response, StreamConsumerBuilder,
    features,
};
use tokio::runtime::Runtime;
use wire::ApiKey;

use crate::process::consume::{next_records, read_all};
use crate::process::node::{Node, create_topic, runtime, start_cluster, three_nodes, wait_for_topic};
use crate::process::raw::{RawClient, fetch};
use crate::process::{Broker, Fixture, wait_for};
use crate::shell::{assert_ok, text};

/// Starts a cluster of one node, with the same users and topic as every other cluster here.
fn start_alone(node: &Node, runtime: &Runtime) -> Broker {
    let broker = node.start();
    create_topic(node, "t", runtime);
    broker
}

/// Starts an unrelated broker on the client port of a stopped node.
fn take_over_port(stopped: &Node, runtime: &Runtime) -> (Node, Broker) {
    let mut node = Node::new("foreign");
    node.fixture.port = stopped.fixture.port;
    let broker = start_alone(&node, runtime);
    (node, broker)
}

fn options(bootstrap: &Node, fallbacks: &[&Node]) -> Options {
    let fallback_addresses = fallbacks.iter().map(|node| node.fixture.address()).collect();
    Options { fallback_addresses, ..Options::new(bootstrap.fixture.address(), "admin", "admin123") }
}

fn cli(node: &Node, line: &str) -> Output {
    let mut command = node.fixture.command(&line.split(' ').collect::<Vec<_>>());
    command.args(["--host", "127.0.0.1", "--port", &node.fixture.port.to_string()]).output().unwrap()
}

async fn send_one(producer: &mut Producer) -> Result<(), Error> {
    let mut batch = Batch::default();
    batch.push_parts(Some(b"key"), b"value", 1);
    producer.send(batch).await?;
    producer.flush().await
}

fn stored(node: &Node, runtime: &Runtime) -> u64 {
    runtime.block_on(async { read_all(&node.admin().await, "t").await.len() as u64 })
}

fn requests(node: &Node, operation: &str) -> u64 {
    node.metric(&format!(r#"malachi_requests_total{{operation="{operation}"}}"#)).unwrap_or(0)
}

/// Creates the topic with one record. Returns a node that is not its primary, and the primary's advertised
/// address.
fn remote_primary<'a>(nodes: &'a [Node; 3], runtime: &Runtime) -> (&'a Node, String) {
    create_topic(&nodes[0], "t", runtime);
    nodes.iter().for_each(|node| wait_for_topic(node, "t", runtime));
    assert_ok(&cli(&nodes[0], "produce t --sample 1 --no-direct-routing"));
    let mut found = None;
    wait_for("a route to the primary", || {
        found = nodes.iter().find_map(|node| {
            let request = Request::Routes { topic: Some("t".into()) };
            let response = runtime.block_on(async { node.admin().await.call(request).await });
            let Ok(Payload::Routes(routes)) = response else { return None };
            Some((node, text(routes.brokers.first()?)))
        });
        found.is_some()
    });
    found.unwrap()
}

#[test]
fn records_avoid_an_advertised_address_that_leads_to_another_cluster() {
    let runtime = runtime();
    let foreign = Node::new("foreign");
    let _foreign = start_alone(&foreign, &runtime);
    let address = foreign.fixture.address();
    let nodes = three_nodes()
        .map(|node| Node { fixture: node.fixture.with("MALACHI_ADVERTISED_ADDRESS", &address), ..node });
    let _brokers = start_cluster(&nodes);
    let before = requests(&foreign, "hello");
    let (bootstrap, advertised) = remote_primary(&nodes, &runtime);
    assert_eq!(advertised, address);

    assert_ok(&cli(bootstrap, "produce t --sample 50 --batch-bytes 1 --in-flight 1 --no-direct-routing"));
    assert_eq!(requests(&foreign, "hello"), before);

    let mut producer = runtime.block_on(bootstrap.admin()).producer("t", 1);
    wait_for("the client to try the direct route", || {
        runtime.block_on(send_one(&mut producer)).unwrap();
        requests(&foreign, "hello") > before
    });
    (0..300).for_each(|_| runtime.block_on(send_one(&mut producer)).unwrap());
    assert_eq!(stored(&foreign, &runtime), 0);
    wait_for("all records", || stored(bootstrap, &runtime) == 51 + producer.progress().stored);
}

#[test]
fn producers_leave_an_address_that_another_cluster_takes_over() {
    let runtime = runtime();
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    let (survivor, advertised) = remote_primary(&nodes, &runtime);
    let index = nodes.iter().position(|node| node.fixture.address() == advertised).unwrap();
    let primary = &nodes[index];
    let mut direct = runtime.block_on(survivor.admin()).producer("t", 1);
    let before = requests(primary, "produce_routed");
    wait_for("the direct route", || {
        runtime.block_on(send_one(&mut direct)).unwrap();
        requests(primary, "produce_routed") > before
    });
    let with_fallback = runtime.block_on(Client::connect_with(options(primary, &[survivor]))).unwrap();

    brokers[index].take().unwrap().kill();
    let (foreign, _foreign) = take_over_port(primary, &runtime);
    runtime.block_on(send_one(&mut direct)).unwrap();
    runtime.block_on(send_one(&mut with_fallback.producer("t", 1))).unwrap();
    assert_eq!(stored(&foreign, &runtime), 0);
    wait_for("all records", || stored(survivor, &runtime) == 2 + direct.progress().stored);
}

#[test]
fn foreign_broker_at_the_bootstrap_address_is_an_error_on_every_connection() {
    let runtime = runtime();
    let own = Node::new("own");
    let other = Node::new("other");
    let broker = start_alone(&own, &runtime);
    let _other = start_alone(&other, &runtime);
    let client = runtime.block_on(Client::connect_with(options(&own, &[&other]))).unwrap();
    let builder = client.stream_consumer("t");
    let first_error =
        async |builder: StreamConsumerBuilder| next_records(&mut builder.open().await.unwrap()).await.err();
    let mut consumer = runtime.block_on(builder.clone().open()).unwrap();
    assert!(matches!(runtime.block_on(consumer.next()), Some(Ok(Event::CaughtUp))));
    let id = client.cluster_id().to_string();
    assert!(own.cluster_id().unwrap().contains(&id));
    let status = cli(&own, &format!("cluster status --cluster-id {id}"));
    assert!(text(&status.stdout).contains(&format!("cluster_id\t{id}")), "{status:?}");

    // A foreign fallback is skipped, and the outage stays retriable.
    broker.kill();
    let error = runtime.block_on(first_error(builder.clone().reconnect_timeout(Duration::ZERO))).unwrap();
    assert!(matches!(error, Error::ConnectFailed(_)), "{error}");

    let (foreign, _foreign) = take_over_port(&own, &runtime);
    assert_ok(&cli(&foreign, "produce t --sample 1"));
    let found = runtime.block_on(foreign.admin()).cluster_id();
    let message = format!("{} belongs to cluster {found}, expected {id}", own.fixture.address());
    let errors = runtime.block_on(async {
        [
            send_one(&mut client.producer("t", 1)).await.err(),
            client.topics("").await.err(),
            next_records(&mut consumer).await.err(),
            first_error(builder.clone()).await,
            first_error(builder.clone().group("g")).await,
        ]
    });
    assert_eq!(errors.map(|error| error.unwrap().to_string()), [message.as_str(); 5]);
    let refused = cli(&foreign, &format!("produce t --sample 1 --cluster-id {id}"));
    let report = text(&refused.stderr);
    assert_eq!(refused.status.code(), Some(1));
    assert!(report.starts_with("Error: wrong_cluster: ") && report.contains(&message), "{report}");
    assert_eq!((stored(&foreign, &runtime), stored(&other, &runtime)), (1, 0));
}

#[test]
fn only_clients_that_ask_get_the_cluster_id_and_keepalives() {
    let runtime = runtime();
    let node = Node::new("a");
    let _broker = start_alone(&node, &runtime);
    for features in [0, features::CLUSTER_ID | features::KEEPALIVE] {
        let mut raw = RawClient::logged_in(&node.fixture, "admin");
        raw.request(2, &Request::Hello { client: None, features, software: String::new() });
        let Ok(Response::Ok(Payload::Hello(hello))) = raw.reply().decode(ApiKey::Hello) else {
            panic!("expected a hello response")
        };
        assert_eq!(hello.cluster_id.is_some(), features != 0);
        raw.request(3, &fetch("t", if features == 0 { 1500 } else { 30_000 }));
        let reply = raw.reply();
        assert_eq!((reply.ok, reply.correlation_id), (true, if features == 0 { 3 } else { 0 }));
    }
    // A long poll on a healthy broker outlasts the silence that the client tolerates.
    let client = runtime.block_on(Client::connect_with(options(&node, &[&node]))).unwrap();
    runtime.block_on(client.call(fetch("t", 7000))).unwrap();
}

#[test]
fn clients_leave_a_frozen_broker_without_waiting_for_a_timeout() {
    let runtime = runtime();
    let nodes = three_nodes();
    let brokers = start_cluster(&nodes);
    let (survivor, advertised) = remote_primary(&nodes, &runtime);
    let frozen = nodes.iter().position(|node| node.fixture.address() == advertised).unwrap();
    let hour = Duration::from_secs(3600);
    let options = Options { connect_timeout: hour, request_timeout: hour, ..options(&nodes[frozen], &[]) };
    wait_for("the broker to list the others", || {
        runtime.block_on(nodes[frozen].admin()).server_info().brokers.len() == 2
    });
    let scenario = async {
        let client = Client::connect_with(options.clone()).await.unwrap();
        let mut producer = client.producer("t", 1);
        let mut consumer = client.stream_consumer("t").open().await.unwrap();
        let mut member = client.stream_consumer("t").group("g").open().await.unwrap();
        assert_eq!(next_records(&mut consumer).await.unwrap().len(), 1);
        next_records(&mut member).await.unwrap();

        brokers[frozen].as_ref().unwrap().signal("-STOP");
        let (sent, page, push, connected) = tokio::join!(
            send_one(&mut producer),
            next_records(&mut consumer),
            next_records(&mut member),
            Client::connect_with(Options { fallback_addresses: vec![survivor.fixture.address()], ..options })
        );
        sent.and(push).and(connected).unwrap();
        assert_eq!(page.unwrap().len(), 1);
        // A new consumer inherits the addresses that its client discovered.
        assert_eq!(read_all(&client, "t").await.len(), 2);
    };
    runtime.block_on(async { tokio::time::timeout(Duration::from_secs(60), scenario).await }).unwrap();
}

#[test]
fn ports_listen_only_on_their_bind_address() {
    let Node { fixture, peer_port, .. } = Node::new("a");
    let fixture =
        fixture.with("MALACHI_BIND_ADDRESS", "127.0.0.2").with("MALACHI_DASHBOARD_BIND_ADDRESS", "127.0.0.1");
    let _broker = fixture.start();
    let hosts = ["127.0.0.1", "127.0.0.2"];
    let listens = |port: u16| hosts.map(|host| TcpStream::connect((host, port)).is_ok());
    assert_eq!([fixture.port, fixture.http_port].map(listens), [[false, true], [true, false]]);
    assert!(TcpStream::connect((hosts[0], peer_port)).is_err());
    assert_eq!(hosts.map(|host| std::net::UdpSocket::bind((host, peer_port)).is_err()), [false, true]);

    for (name, value, expected) in [
        ("MALACHI_BIND_ADDRESS", "203.0.113.77", "on bind address 203.0.113.77"),
        ("MALACHI_PEER_BIND_ADDRESS", "127.0.0.1:1", "is not an IP address"),
        ("MALACHI_ADVERTISED_ADDRESS", "0.0.0.0", "that clients can connect to"),
    ] {
        let (code, line) = Fixture::new().with(name, value).start_expecting_failure();
        assert!(code == Some(1) && line.contains(expected), "{line}");
    }
}
