//! One deny rule stops the native, Kafka and HTTP forms of an operation.
//!
//! Each protocol's own list of requests drives the test, so a new request fails it until a table here says which rule
//! stops that request, or that none does.

mod http_forms;
mod kafka_forms;
mod native_forms;

use std::net::TcpStream;

use kafka::messages::create_acls_request::AclCreation;
use kafka::messages::delete_acls_request::DeleteAclsFilter;
use kafka::messages::{CreateAclsRequest, DeleteAclsRequest};
use types::acl::Operation::{
    self, All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};

use super::authentication::kafka_port::{Client, connect, with_kafka};
use crate::http::client::{Http, with_console};
use crate::process::raw::RawClient;
use crate::process::{Broker, Fixture};
use Denied::{Cluster, Group, Topic, Transaction};

/// An operation on the topic `t`, the group `g`, the transactional id `x` or the cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Denied {
    Topic(Operation),
    Group(Operation),
    Transaction(Operation),
    Cluster(Operation),
}

/// Where the requests are allowed, the first ones delete the topic, so that the others have little to change.
const RULES: [Denied; 17] = [
    Topic(Delete),
    Topic(Read),
    Topic(Write),
    Topic(Alter),
    Topic(Describe),
    Topic(DescribeConfigs),
    Topic(AlterConfigs),
    Group(Read),
    Group(Describe),
    Group(Delete),
    Transaction(Write),
    Transaction(Describe),
    Cluster(Describe),
    Cluster(Alter),
    Cluster(DescribeConfigs),
    Cluster(AlterConfigs),
    Topic(Create),
];
const HERE: &str = "127.0.0.1";
// Kafka's numbers.
const ANY: i8 = 1;
const DENY: i8 = 2;
const LITERAL: i8 = 3;

/// What one form of an operation got.
#[derive(Debug)]
struct Outcome {
    is_denied: bool,
    shown: String,
}

/// The clients are those of `app`, who has the `admin` role and may use every topic, `g` and `x`.
struct Scene {
    native: RawClient,
    kafka: Client<TcpStream>,
    http: Http,
    admin: Client<TcpStream>,
    broker: Broker,
    fixture: Fixture,
}

impl Scene {
    fn new() -> Self {
        let (fixture, api) = with_console(super::audit::fixture().with("MALACHI_NODE_NAME", "n1"));
        let (fixture, port) = with_kafka(fixture.with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
        let broker = fixture.start();
        for line in [
            "topic create t",
            "group create t g --to-start",
            "user role app admin",
            "acl grant app group g",
            "acl grant app transaction x",
        ] {
            crate::backup::ok(&fixture, line);
        }
        let mut kafka = connect(port);
        kafka.offer("PLAIN", "\0app\0app123".to_owned()).unwrap();
        let native = RawClient::logged_in(&fixture, "app");
        Self { native, kafka, http: api.login("app", "app123"), admin: connect(port), broker, fixture }
    }

    fn deny(&mut self, denied: Denied, host: &'static str) {
        let (kind, name, operation) = match denied {
            Topic(operation) => (2, "t", operation),
            Group(operation) => (3, "g", operation),
            Cluster(operation) => (4, "kafka-cluster", operation),
            Transaction(operation) => (5, "x", operation),
        };
        let rule = AclCreation::default()
            .with_resource_type(kind)
            .with_resource_name(name.into())
            .with_resource_pattern_type(LITERAL)
            .with_principal("User:app".into())
            .with_host(host.into())
            .with_operation(operation.code())
            .with_permission_type(DENY);
        let response = self.admin.call(CreateAclsRequest::default().with_creations(vec![rule])).unwrap();
        assert_eq!(response.results[0].error_code, 0, "{response:?}");
    }

    fn remove_deny_rule(&mut self) {
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(DENY);
        let response = self.admin.call(DeleteAclsRequest::default().with_filters(vec![filter])).unwrap();
        assert_eq!(response.filter_results[0].matching_acls.len(), 1, "{response:?}");
    }

    /// Sends every request that this rule should stop.
    fn attempt(&mut self, denied: Denied) -> Vec<Outcome> {
        let mut outcomes = native_forms::attempt(&mut self.native, denied);
        outcomes.extend(kafka_forms::attempt(&mut self.kafka, denied));
        outcomes.extend(http_forms::attempt(&self.http, denied));
        outcomes
    }
}

#[test]
fn one_deny_rule_stops_every_form_of_its_operation() {
    let mut scene = Scene::new();
    // Once they are allowed, the requests name a deleted topic and an invalid location.
    for warning in ["offsets in a deleted topic", "an earlier topic of this name", "absent://"] {
        scene.broker.allow_log(warning);
    }
    let mut faults = Vec::new();
    for rule in RULES {
        scene.deny(rule, HERE);
        for outcome in scene.attempt(rule).iter().filter(|outcome| !outcome.is_denied) {
            faults.push(format!("passed a rule that denies {rule:?}: {}", outcome.shown));
        }
        scene.remove_deny_rule();
    }
    // So the rule was the cause, and every protocol knows the client's address.
    for rule in [Topic(All), Group(All), Transaction(All), Cluster(All)] {
        scene.deny(rule, "192.0.2.7");
    }
    for rule in RULES {
        for outcome in scene.attempt(rule).iter().filter(|outcome| outcome.is_denied) {
            faults.push(format!("denied without a rule: {}", outcome.shown));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn deny_rule_hides_names_from_a_role_in_every_list() {
    let mut scene = Scene::new();
    crate::backup::ok(&scene.fixture, "topic delete t --yes");
    crate::backup::ok(&scene.fixture, "topic create t");
    crate::backup::ok(&scene.fixture, "group create t g --to-start");
    let counts = |scene: &Scene| {
        ["topics", "topics?sort=size", "trash", "groups", "groups?sort=lag", "consumer-groups"]
            .map(|list| scene.http.get(&format!("/api/v1/{list}")).ok()["items"].as_array().unwrap().len())
    };
    assert_eq!(counts(&scene), [1; 6]);
    assert_eq!(scene.http.get("/api/v1/consumer-groups/g").status, 200);
    scene.deny(Group(Describe), "*");
    assert_eq!(counts(&scene), [1, 1, 1, 0, 0, 0]);
    assert_eq!(scene.http.get("/api/v1/consumer-groups/g").status, 404);
    scene.remove_deny_rule();
    scene.deny(Topic(Describe), "*");
    assert_eq!(counts(&scene), [0; 6]);

    let dashboard = Http::dashboard(&scene.fixture).login("app", "app123");
    assert_eq!(dashboard.get("/metrics").status, 200);
    scene.deny(Cluster(Describe), "*");
    for path in ["/metrics", "/rate_limits", "/state_hashes"] {
        assert_eq!(dashboard.get(path).status, 403, "{path}");
    }
}

#[test]
fn deny_rule_hides_names_from_a_role_in_the_metrics() {
    let mut scene = Scene::new();
    crate::backup::ok(&scene.fixture, "topic delete t --yes");
    crate::backup::ok(&scene.fixture, "topic create t");
    crate::backup::ok(&scene.fixture, "group create t g --to-start");
    let dashboard = Http::dashboard(&scene.fixture).login("app", "app123");
    let shown = || {
        let forms = [
            dashboard.with("Accept", "text/plain").get("/metrics").body,
            dashboard.get("/metrics").ok().to_string(),
        ];
        forms.map(|form| [r#""t""#, r#""g""#].map(|name| form.contains(name)))
    };
    crate::process::wait_for("the metrics to name the group", || shown() == [[true; 2]; 2]);
    scene.deny(Group(Describe), "*");
    assert_eq!(shown(), [[true, false]; 2]);
    scene.remove_deny_rule();
    scene.deny(Topic(Describe), "*");
    assert_eq!(shown(), [[false; 2]; 2]);
    let event = dashboard.events("/stream").next().unwrap();
    assert!(event.data["topics"].as_array().unwrap().iter().all(|topic| topic["name"] != "t"));
}

#[test]
fn denied_description_is_audited_on_every_protocol() {
    let mut scene = Scene::new();
    scene.attempt(Group(Describe));
    scene.deny(Topic(All), "*");
    scene.attempt(Topic(DescribeConfigs));
    scene.attempt(Topic(Write));
    scene.broker.terminate();
    assert!(scene.broker.wait().success());
    let events = super::audit::events(&scene.fixture, "access_denied");
    for event in &events {
        assert!(event["actor"]["username"] == "app" && event["actor"]["ip"] == HERE, "{event}");
        assert_eq!(event["metadata"]["target"], "topic t", "{event}");
    }
    let count = |action: &str| events.iter().filter(|event| event["action"] == action).count();
    // The HTTP API sends the native request.
    let actions = ["describe_config", "kafka:DescribeConfigs", "produce", "kafka:Produce", "describe_group"];
    assert_eq!(actions.map(count), [2, 1, 0, 0, 0], "{events:#?}");
}
