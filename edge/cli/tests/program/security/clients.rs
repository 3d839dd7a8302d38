//! Finding the largest clients, on every protocol, and who may see them.

use kafka::batch::Codec;
use kafka::messages::ApiVersionsRequest;
use serde_json::{Value, json};
use wire::Request;

use super::authentication::kafka_port::{connect, with_kafka};
use super::quotas::kafka_produce;
use crate::http::client::{Http, with_console};
use crate::process::hostile::metric;
use crate::process::node::{start_cluster, three_nodes};
use crate::process::raw::{RawClient, auth, fetch, produce, text};
use crate::process::{Fixture, wait_for};

fn list(fixture: &Fixture, arguments: &str) -> Value {
    serde_json::from_str(&fixture.run(&format!("client list --json {arguments}")).unwrap()).unwrap()
}

fn call(client: &mut RawClient, request: &Request) {
    client.request(1, request);
    client.reply();
}

fn hello(id: &str) -> Request {
    Request::Hello { client: text(id), features: 0, software: "till/2.0".to_owned() }
}

#[test]
fn flooding_kafka_client_is_first_among_a_thousand_and_shows_its_throttling() {
    let (fixture, port) = with_kafka(Fixture::new().with("MALACHI_DASHBOARD_AUTH_ENABLED", "false"));
    let _broker = fixture.start();
    fixture.run("topic create t --partitions 1").unwrap();
    let mut crowd = RawClient::logged_in(&fixture, "app");
    let mut flooder = connect(port);
    let greeting = ApiVersionsRequest::default()
        .with_client_software_name(kafka::string("hose"))
        .with_client_software_version(kafka::string("1.2"));
    flooder.call_in(3, greeting).unwrap();
    let mut found = Value::Null;
    wait_for("the flooder above a thousand others", || {
        for number in 0..1000 {
            call(&mut crowd, &hello(&format!("small-{number}")));
        }
        // More than the list itself, whose reader is a client too.
        for _ in 0..5 {
            flooder.call(kafka_produce(Codec::None)).unwrap();
        }
        found = list(&fixture, "--limit 1000");
        found["more"] == true && found["items"][0]["topics"] == json!(["t"])
    });
    let first = &found["items"][0];
    assert_eq!(first["client_id"], "test");
    assert_eq!(first["software"], "hose/1.2");
    assert_eq!(first["address"], "127.0.0.1");
    assert_eq!(first["throttled"], false);
    let series = format!("malachi_user_bytes_received_total{{user={}}}", first["user"]);
    assert!(metric(&fixture, &series) > 0);

    fixture.run("quota set --for-client test producer_byte_rate=1000").unwrap();
    flooder.call(kafka_produce(Codec::None)).unwrap();
    wait_for("the throttling", || fixture.run("client list hose").unwrap().contains("throttled"));
    let throttled = list(&fixture, "throttled");
    assert_eq!(throttled["items"].as_array().unwrap().len(), 1);
    assert_eq!(throttled["items"][0]["producer_byte_rate"], 1000);
}

#[test]
fn native_producers_and_consumers_show_their_throttling() {
    let fixture = Fixture::new()
        .with("MALACHI_DASHBOARD_AUTH_ENABLED", "false")
        .with("MALACHI_LAG_STALL_MS", "10m")
        .with("MALACHI_CONSUME_BYTE_RATE", "10");
    let _broker = fixture.start();
    fixture.run("topic create t").unwrap();
    fixture.run("group create t g").unwrap();
    fixture.run("quota set --default-user producer_byte_rate=10").unwrap();
    let mut producer = RawClient::logged_in(&fixture, "producer");
    let mut consumer = RawClient::logged_in(&fixture, "consumer");
    let large = produce("t", &[&"v".repeat(10_000)]);
    call(&mut producer, &large);
    producer.request(2, &large);
    call(&mut consumer, &fetch("t", 0));
    consumer.request(2, &fetch("t", 30_000));
    wait_for("the group's diagnosis to name the quota", || {
        fixture.run("explain group t g").unwrap().contains("throttled_client\tuser \"consumer\"")
    });
    for user in ["consumer", "producer"] {
        wait_for(user, || list(&fixture, &format!("--for-user {user}"))["items"][0]["throttled"] == true);
        assert_eq!(
            list(&fixture, &format!("--for-user {user}"))["items"][0][format!("{user}_byte_rate")],
            10
        );
        assert!(metric(&fixture, &format!("malachi_user_throttled_seconds_total{{user=\"{user}\"}}")) > 0);
    }
}

#[test]
fn long_id_is_cut_in_the_table_only() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let id = "w".repeat(1000);
    let mut client = RawClient::logged_in(&fixture, "app");
    call(&mut client, &hello(&id));
    wait_for("the whole id", || list(&fixture, &id)["items"][0]["client_id"] == id.as_str());
    assert!(fixture.run("client list www").unwrap().len() < 400);
    assert!(fixture.run(&format!("client list {id}{id}")).unwrap_err().contains("at most 1024 bytes"));
}

#[test]
fn failed_logins_are_listed_by_address_and_blame_no_user() {
    let (fixture, api) = with_console(Fixture::new());
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    let admin = api.login("admin", "admin123");
    wait_for("a failing client of each protocol", || {
        call(&mut RawClient::open(&fixture), &auth("app", "wrong"));
        assert_ne!(api.try_login("app", "wrong").status, 200);
        let found = admin.get("/api/v1/clients?sort=errors").ok();
        let items = found["items"].as_array().unwrap();
        assert!(items.iter().all(|item| item["user"] != "app"), "{found}");
        let has_failed = |item: &&Value| item["user"] == "" && item["last_error"].is_string();
        let protocols = Vec::from_iter(items.iter().filter(has_failed).map(|item| item["protocol"].as_str()));
        protocols.contains(&Some("native")) && protocols.contains(&Some("http"))
    });
}

#[test]
fn tenants_see_only_their_own_clients_and_a_deny_rule_hides_a_topic() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let admin = api.login("admin", "admin123");
    let tenant = admin.new_user("ann", &["produce"], None);
    let viewer = admin.new_user("vera", &[], Some("viewer"));
    fixture.run("topic create payroll").unwrap();
    fixture.run("acl add deny vera describe --topic payroll").unwrap();
    let items = |api: &Http, query: &str| api.get(&format!("/api/v1/clients?{query}")).ok()["items"].clone();
    wait_for("the tenant's traffic", || {
        tenant.post("/api/v1/topics/payroll/records", json!({ "records": [{ "value": "v" }] })).ok();
        let is_measured = items(&admin, "topic=payroll")[0]["user"] == "ann";
        let own = items(&tenant, "");
        assert!(own.as_array().unwrap().iter().all(|item| item["user"] == "ann"), "{own}");
        let restricted = items(&viewer, "user=ann");
        assert!(!restricted.to_string().contains("payroll"), "{restricted}");
        is_measured && own[0]["topics"] == json!(["payroll"]) && restricted[0]["protocol"] == "http"
    });
    assert_eq!(items(&tenant, "search=admin&by_user=true"), json!([]));
    assert_eq!(tenant.get("/api/v1/clients?user=admin").status, 403);
    assert_eq!(viewer.get("/api/v1/clients?topic=payroll").status, 403);
    assert_eq!(admin.get("/api/v1/clients?sort=size").status, 400);
    fixture.run("acl add deny vera describe --cluster").unwrap();
    assert_eq!(items(&viewer, "search=ann"), json!([]));
}

#[test]
fn any_node_sums_the_clients_of_all_and_names_a_silent_one() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    let mut clients = nodes.each_ref().map(|node| RawClient::logged_in(&node.fixture, "app"));
    for (client, id) in clients.iter_mut().zip(["single", "spread", "spread"]) {
        call(client, &hello(id));
    }
    let fixture = &nodes[0].fixture;
    wait_for("one row for two nodes", || list(fixture, "spread")["items"][0]["connections"] == 2);
    assert_eq!(list(fixture, "spread")["items"][0]["software"], "till/2.0");
    wait_for("one row for the user", || {
        list(fixture, "--by-user --for-user app")["items"][0]["connections"] == 3
    });

    for broker in brokers.iter_mut().flatten() {
        broker.allow_log(" WARN ");
    }
    brokers[2].take().unwrap().kill();
    wait_for("a list without the node", || {
        let found = list(fixture, "spread");
        found["items"][0]["connections"] == 1 && found["missing"]["nodes"].as_array().unwrap().len() == 1
    });
}
