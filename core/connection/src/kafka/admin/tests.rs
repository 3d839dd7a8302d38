//! Metadata and administration through a connection and a real node. Codes are Kafka's numbers.

use broker::ConnectionId;
use kafka::ErrorCode::*;
use kafka::messages::create_partitions_request::CreatePartitionsTopic;
use kafka::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka::messages::create_topics_response::CreatableTopicResult;
use kafka::messages::delete_topics_request::DeleteTopicState;
use kafka::messages::describe_configs_request::DescribeConfigsResource;
use kafka::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::metadata_response::MetadataResponseTopic;
use kafka::messages::*;
use kafka::{Uuid, string};
use types::settings::{ELASTIC_ROUTING, FIXED_ROUTING, KEY_ROUTING};

use super::configs::{APPEND, BROKER, SET, SUBTRACT};
use crate::kafka::testing::Broker;

struct Client {
    broker: Broker,
    connection: ConnectionId,
}

impl Client {
    fn start(auto_create: bool) -> Self {
        let mut broker = Broker::with(|it| {
            it.set("auto.create.topics.enable", auto_create);
            it.set("num.partitions", 3);
        });
        Self { connection: broker.connect("admin"), broker }
    }

    fn login(&mut self, user: &str) -> &mut Self {
        self.connection = self.broker.connect(user);
        self
    }

    fn call<R: kafka::client::Request>(&mut self, version: i16, request: R) -> R::Response {
        self.broker.call(self.connection, version, request)
    }

    fn create(&mut self, topic: CreatableTopic) -> CreatableTopicResult {
        self.call(7, CreateTopicsRequest::default().with_topics(vec![topic])).topics.remove(0)
    }

    fn find(&mut self, name: &str, id: Uuid, creates: bool) -> MetadataResponseTopic {
        let topic = MetadataRequestTopic::default().with_name(Some(string(name).into())).with_topic_id(id);
        let request =
            MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(creates);
        self.call(12, request.with_include_topic_authorized_operations(true)).topics.remove(0)
    }

    /// In version 0, an empty list asks for all topics.
    fn list(&mut self) -> Vec<String> {
        let topics = self.call(0, MetadataRequest::default()).topics;
        topics.into_iter().map(|it| format!("{}/{}", it.name.unwrap().0, it.partitions.len())).collect()
    }

    fn delete(&mut self, name: Option<&str>, id: Uuid) -> i16 {
        let topic = DeleteTopicState::default().with_name(name.map(|it| string(it).into())).with_topic_id(id);
        self.call(6, DeleteTopicsRequest::default().with_topics(vec![topic])).responses[0].error_code
    }

    fn grow(&mut self, name: &str, count: i32) -> i16 {
        let topic = CreatePartitionsTopic::default()
            .with_name(string(name).into())
            .with_count(count)
            .with_assignments(None);
        self.call(3, CreatePartitionsRequest::default().with_topics(vec![topic])).results[0].error_code
    }

    fn alter(&mut self, name: &str, operation: i8, value: &str, dry_run: bool) -> i16 {
        let config = AlterableConfig::default().with_name(string(name)).with_value(Some(string(value)));
        let resource =
            AlterConfigsResource::default().with_resource_type(TOPIC).with_resource_name(string("t"));
        let resources = vec![resource.with_configs(vec![config.with_config_operation(operation)])];
        let request = IncrementalAlterConfigsRequest::default().with_resources(resources);
        self.call(1, request.with_validate_only(dry_run)).responses[0].error_code
    }

    /// Replaces all configs of `t` by this one.
    fn replace(&mut self, name: &str, value: &str, dry_run: bool) -> i16 {
        let config = alter_configs_request::AlterableConfig::default()
            .with_name(string(name))
            .with_value(Some(string(value)));
        let resource = alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(string("t"));
        let request =
            AlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])]);
        self.call(2, request.with_validate_only(dry_run)).responses[0].error_code
    }

    /// The settings of `t` as the native protocol shows them.
    fn native_settings(&mut self) -> String {
        let scope = wire::request::ConfigScope::Topic(Some("t".into()));
        match self.broker.native(wire::Request::DescribeConfig { scope }) {
            broker::Reply::Ok(wire::Payload::Policies(json)) => String::from_utf8(json.into()).unwrap(),
            reply => panic!("{reply:?}"),
        }
    }

    fn bind(&mut self, json: &'static str) {
        let define = wire::Request::DefinePolicy { name: Some("p".into()), json: json.into() };
        let bind = wire::Request::BindTopicPolicy { topic: Some("t".into()), name: Some("p".into()) };
        for request in [define, bind] {
            assert_eq!(self.broker.native(request), broker::Reply::DONE);
        }
    }

    fn describe(&mut self, kind: i8, name: &str) -> Vec<DescribeConfigsResourceResult> {
        let resource =
            DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(string(name));
        let result =
            self.call(4, DescribeConfigsRequest::default().with_resources(vec![resource])).results.remove(0);
        assert_eq!(result.error_code, 0);
        result.configs
    }

    fn configs(&mut self, kind: i8, name: &str, source: i8) -> Vec<String> {
        let configs = self.describe(kind, name).into_iter().filter(|it| it.config_source == source);
        configs.map(|it| format!("{}={}", it.name, it.value.unwrap())).collect()
    }

    fn grant(&mut self, operation: &'static str, pattern: &'static str) {
        let [username, operation, pattern] = ["nobody", operation, pattern].map(|text| Some(text.into()));
        let acl = wire::request::Acl { username, operation, pattern };
        assert_eq!(self.broker.native(wire::Request::GrantAcl(acl)), broker::Reply::DONE);
    }
}

const TOPIC: i8 = 2;
const NO_ID: Uuid = Uuid::nil();

fn topic(name: &str) -> CreatableTopic {
    CreatableTopic::default()
        .with_name(string(name).into())
        .with_num_partitions(-1)
        .with_replication_factor(-1)
}

fn configured(name: &str, value: &str) -> CreatableTopic {
    topic("t").with_configs(vec![
        CreatableTopicConfig::default().with_name(string(name)).with_value(Some(string(value))),
    ])
}

#[test]
fn invalid_or_only_validated_creation_stores_nothing() {
    let mut client = Client::start(false);
    let assigned = |partition, broker| {
        let assignment = CreatableReplicaAssignment::default().with_partition_index(partition);
        topic("t").with_assignments(vec![assignment.with_broker_ids(vec![BrokerId(broker)])])
    };
    for (topic, code) in [
        (topic("a b"), InvalidTopicException),
        (topic("t").with_num_partitions(0), InvalidPartitions),
        (topic("t").with_num_partitions(-2), InvalidPartitions),
        (topic("t").with_replication_factor(0), InvalidReplicationFactor),
        (topic("t").with_replication_factor(3), InvalidReplicationFactor),
        (topic("t").with_replication_factor(17), InvalidReplicationFactor),
        (configured("replication.factor", "1"), InvalidConfig),
        (assigned(0, 1).with_num_partitions(1), InvalidRequest),
        (assigned(1, 1), InvalidReplicaAssignment),
        (assigned(0, 2), InvalidReplicaAssignment),
        (configured("no.such", "1"), InvalidConfig),
        (configured("retention.ms", "soon"), InvalidConfig),
    ] {
        assert_eq!(client.create(topic.clone()).error_code, code.code(), "{topic:?}");
        let rehearsal = CreateTopicsRequest::default().with_topics(vec![topic]).with_validate_only(true);
        assert_eq!(client.call(5, rehearsal).topics[0].error_code, code.code());
    }
    let request = CreateTopicsRequest::default().with_topics(vec![topic("a"), assigned(0, 1), topic("a")]);
    let results = client.call(5, request.with_validate_only(true)).topics;
    assert_eq!(Vec::from_iter(results.iter().map(|it| it.error_code)), [InvalidRequest.code(), 0]);
    assert!(client.list().is_empty());
}

#[test]
fn request_for_too_many_partitions_fails_whole() {
    let mut client = Client::start(false);
    let topics = vec![topic("t"), topic("u").with_num_partitions(9998)];
    let results = client.call(7, CreateTopicsRequest::default().with_topics(topics)).topics;
    assert_eq!(Vec::from_iter(results.iter().map(|result| result.error_code)), [PolicyViolation.code(); 2]);
    assert_eq!(client.create(topic("t")).error_code, 0);
    assert_eq!(client.grow("t", 10_004), PolicyViolation.code());
    assert_eq!(client.list(), ["t/3"]);
}

#[test]
fn metadata_that_would_create_too_many_partitions_creates_none() {
    let mut client = Client::start(true);
    assert_eq!(client.create(topic("t")).error_code, 0);
    let names = (0..3334).map(|number| format!("new{number}")).chain(["t".to_owned()]);
    let topics = names.map(|name| MetadataRequestTopic::default().with_name(Some(string(name).into())));
    let request =
        MetadataRequest::default().with_topics(Some(topics.collect())).with_allow_auto_topic_creation(true);
    let mut results = client.call(12, request).topics;
    assert_eq!(results.pop().map(|existing| existing.partitions.len()), Some(3));
    assert!(results.iter().all(|result| result.error_code == PolicyViolation.code()));
    assert_eq!(client.list(), ["t/3"]);
}

#[test]
fn topic_is_created_grown_and_deleted() {
    let mut client = Client::start(false);
    let created = client.login("producer").create(topic("t").with_replication_factor(1));
    assert!(client.login("admin").configs(TOPIC, "t", 1).is_empty(), "the factor is not a config");
    assert_eq!((created.error_code, created.num_partitions, created.replication_factor), (0, 3, 1));
    assert_eq!(client.create(topic("t")).error_code, TopicAlreadyExists.code());
    assert_eq!(client.list(), ["t/3"]);
    let codes = [client.grow("t", 5), client.grow("t", 5), client.grow("u", 5)];
    assert_eq!(codes, [0, InvalidPartitions.code(), UnknownTopicOrPartition.code()]);
    assert_eq!(client.list(), ["t/5"]);
    assert!(client.call(1, MetadataRequest::default()).topics.is_empty());
    assert_eq!(client.find("", created.topic_id, false).partitions[4].isr_nodes, [BrokerId(1)]);
    assert_eq!(client.delete(Some("t"), created.topic_id), InvalidRequest.code());
    assert_eq!([0; 2].map(|_| client.delete(None, created.topic_id)), [0, UnknownTopicId.code()]);
    assert_eq!(client.delete(Some("t"), NO_ID), UnknownTopicOrPartition.code());
    assert_eq!(client.find("", created.topic_id, false).error_code, UnknownTopicId.code());
}

#[test]
fn automatic_creation_needs_the_setting_the_flag_and_the_permission() {
    let mut client = Client::start(true);
    let unknown = UnknownTopicOrPartition.code();
    assert_eq!(Client::start(false).find("t", NO_ID, true).error_code, unknown);
    assert_eq!(client.find("t", NO_ID, false).error_code, unknown);
    assert_eq!(client.find("__consumer_offsets", NO_ID, true).error_code, unknown);
    assert_eq!(client.find("a b", NO_ID, true).error_code, InvalidTopicException.code());
    assert_eq!(client.login("nobody").find("t", NO_ID, true).error_code, TopicAuthorizationFailed.code());
    assert_eq!(client.login("consumer").find("t", NO_ID, true).error_code, TopicAuthorizationFailed.code());
    assert_eq!(client.find("t", NO_ID, false).error_code, unknown);
    assert_eq!(client.login("producer").find("t", NO_ID, true).error_code, unknown);
    assert_eq!(client.find("t", NO_ID, false).partitions.len(), 3);
}

#[test]
fn topic_with_one_of_kafkas_own_names_is_internal() {
    let mut client = Client::start(false);
    for (name, is_internal) in [("__consumer_offsets", true), ("__other", false)] {
        client.create(configured("retention.ms", "5000").with_name(string(name).into()));
        assert_eq!(client.find(name, NO_ID, false).is_internal, is_internal);
    }
}

#[test]
fn only_what_was_set_has_the_topic_as_its_source() {
    let mut client = Client::start(false);
    client.create(configured("retention.ms", "5000"));
    assert_eq!(client.alter("segment.ms", SET, "9000", true), 0);
    assert_eq!(client.alter("cleanup.policy", APPEND, "compact", false), 0);
    assert_eq!(client.configs(TOPIC, "t", 1), ["cleanup.policy=delete,compact", "retention.ms=5000"]);
    assert_eq!(client.alter("cleanup.policy", SUBTRACT, "delete", false), 0);
    for dry_run in [true, false] {
        assert_eq!(client.alter("retention.ms", APPEND, "1", dry_run), InvalidConfig.code());
        assert_eq!(client.alter("message.timestamp.type", SET, "AppendTime", dry_run), InvalidConfig.code());
    }
    assert_eq!(client.configs(TOPIC, "t", 1), ["cleanup.policy=compact", "retention.ms=5000"]);
    let mut reset = alter_configs_request::AlterConfigsResource::default().with_resource_type(TOPIC);
    reset.resource_name = string("t");
    client.call(2, AlterConfigsRequest::default().with_resources(vec![reset]));
    assert!(client.configs(TOPIC, "t", 1).is_empty());

    let broker = [client.configs(BROKER, "1", 4), client.configs(BROKER, "1", 5)].concat();
    for read_by_tools in [
        "message.max.bytes=1048588",
        "num.partitions=3",
        "advertised.listeners=CLIENT://localhost:9092",
        "default.replication.factor=1",
        "delete.topic.enable=true",
    ] {
        assert!(broker.iter().any(|it| it == read_by_tools), "{broker:?}");
    }
}

#[test]
fn config_that_a_bound_policy_would_defeat_is_a_policy_violation() {
    let mut client = Client::start(false);
    client.create(topic("t"));
    client.bind(r#"{"retention.max_age_ms":3600000}"#);
    for dry_run in [true, false] {
        assert_eq!(client.alter("retention.ms", SET, "-1", dry_run), PolicyViolation.code());
        assert_eq!(client.replace("retention.ms", "-1", dry_run), PolicyViolation.code());
        assert_eq!(client.alter("cleanup.policy", SUBTRACT, "delete", dry_run), PolicyViolation.code());
    }
    assert!(client.configs(TOPIC, "t", 1).is_empty());
    assert_eq!(client.replace("retention.ms", "3600000", false), 0);
    assert_eq!(client.replace("retention.bytes", "5", false), 0);
}

#[test]
fn policy_violation_names_the_policy_and_only_the_defeated_setting() {
    let mut client = Client::start(false);
    client.create(topic("t"));
    client.bind(r#"{"retention.max_age_ms":3600000}"#);
    let configs = ["retention.ms", "segment.ms"]
        .map(|name| AlterableConfig::default().with_name(string(name)).with_value(Some(string("9000"))));
    let resource = AlterConfigsResource::default().with_resource_type(TOPIC).with_resource_name(string("t"));
    let resources = vec![resource.with_configs(configs.to_vec())];
    let response = client.call(1, IncrementalAlterConfigsRequest::default().with_resources(resources));
    let message = response.responses[0].error_message.as_ref().unwrap().as_str();
    assert!(message.contains("policy \"p\" would override retention.ms. "), "{message}");
}

#[test]
fn both_protocols_report_the_same_values() {
    let mut client = Client::start(false);
    client.create(topic("t"));
    client.bind(r#"{"retention.max_bytes":7,"retention.local_max_age_ms":8}"#);
    assert_eq!(client.alter("segment.ms", SET, "9000", false), 0);
    let settings = wire::request::SettingChanges(vec![("retention.ms".into(), Some("5".into()))]);
    let scope = wire::request::ConfigScope::Cluster;
    client.broker.native(wire::Request::Configure { scope, settings, dry_run: false });
    assert_eq!(client.configs(TOPIC, "t", 3), ["retention.ms=5"]);
    assert_eq!(client.configs(BROKER, "", 3), ["log.retention.ms=5"]);
    let native = client.native_settings();
    for config in client.describe(TOPIC, "t") {
        let name = format!(r#""name":"{}""#, config.name);
        let value = format!(r#""value":"{}""#, config.value.unwrap());
        assert!(
            native.split('{').any(|entry| entry.contains(&name) && entry.contains(&value)),
            "{name} {value}"
        );
    }
}

#[test]
fn listed_configs_of_a_fixed_topic_create_another() {
    let mut client = Client::start(false);
    client.create(topic("t"));
    let listed = client.describe(TOPIC, "t").into_iter();
    let configs =
        listed.map(|config| CreatableTopicConfig::default().with_name(config.name).with_value(config.value));
    let created = client.create(topic("copy").with_configs(configs.collect()));
    assert_eq!(created.error_code, 0, "{:?}", created.error_message);

    let by_name = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(string("t"))
        .with_configuration_keys(Some(vec![string(KEY_ROUTING)]));
    let response = client.call(4, DescribeConfigsRequest::default().with_resources(vec![by_name]));
    assert_eq!(response.results[0].configs[0].value.as_deref(), Some(FIXED_ROUTING));
}

#[test]
fn routing_of_an_elastic_topic_can_be_sent_back_but_not_changed() {
    let mut client = Client::start(false);
    client.broker.native(wire::Request::CreateTopic { topic: Some("t".into()), keyspace_bits: 0 });
    let listed = client.describe(TOPIC, "t");
    assert!(listed.iter().any(|config| config.name.as_str() == KEY_ROUTING && config.read_only));
    assert_eq!(client.replace(KEY_ROUTING, ELASTIC_ROUTING, false), 0);
    assert_eq!(client.replace(KEY_ROUTING, FIXED_ROUTING, false), InvalidConfig.code());
}

#[test]
fn replacing_the_configs_does_not_end_a_recall() {
    let mut client = Client::start(false);
    client.create(topic("t"));
    client.broker.native(wire::Request::Tier(wire::tier::Request::Recall { topic: Some("t".into()) }));
    assert_eq!(client.replace("retention.ms", "5", false), 0);
    assert!(client.native_settings().contains("recall"));
    assert_eq!(client.alter("remote.storage.enable", SET, "true", false), 0);
    assert!(!client.native_settings().contains("recall"));
}

#[test]
fn settings_that_only_one_side_knows_do_not_stop_mirror_maker() {
    let mut client = Client::start(false);
    client.create(configured("retention.topic.bytes", "5000000"));
    let read_only = client.describe(TOPIC, "t").into_iter().filter(|it| it.read_only);
    assert_eq!(Vec::from_iter(read_only.map(|it| it.name.to_string())), ["retention.topic.bytes"]);
    let codes =
        [super::configs::DELETE, SET].map(|it| client.alter("message.format.version", it, "3.0", false));
    assert_eq!(codes, [0, InvalidConfig.code()]);
}

#[test]
fn changing_a_topic_needs_manage_and_seeing_it_any_grant() {
    let mut client = Client::start(false);
    let denied = TopicAuthorizationFailed.code();
    let [id, ..] = ["t", "tt", "u", "uu", "vv"].map(|name| client.create(topic(name)).topic_id);
    let changes = |client: &mut Client| {
        let [validated, altered] =
            [true, false].map(|dry_run| client.alter("retention.ms", SET, "1", dry_run));
        [validated, altered, client.grow("t", 4), client.delete(None, id), client.delete(Some("tt"), NO_ID)]
    };
    assert_eq!(changes(client.login("producer")), [denied; 5]);
    assert!(client.login("nobody").list().is_empty());
    let hidden = client.find("", id, false);
    assert_eq!((hidden.error_code, hidden.name), (denied, None));

    client.grant("manage", "t*");
    client.grant("consume", "u");
    client.grant("consume", "v");
    assert_eq!(client.login("nobody").list(), ["t/3", "tt/3", "u/3"]);
    assert_eq!(client.find("u", NO_ID, false).topic_authorized_operations, 0b101_0000_1000);
    assert_eq!(client.find("v", NO_ID, false).topic_authorized_operations, 0b101_0000_1000, "it is missing");
    assert_eq!(changes(&mut client), [0; 5]);
    assert_eq!(client.delete(Some("u"), NO_ID), denied);
}

#[test]
fn log_dir_lists_the_replicas_of_all_pages() {
    let mut broker = Broker::with(|config| config.scan_batch_max = 1);
    let mut client = Client { connection: broker.connect("admin"), broker };
    client.create(topic("t").with_num_partitions(3));
    let batch = kafka::client::batch(
        &[kafka::batch::Record::new(1, None, Some(b"v"))],
        kafka::batch::Codec::None,
        None,
    );
    let partition = produce_request::PartitionProduceData::default().with_records(Some(batch));
    let mut data = produce_request::TopicProduceData::default().with_name(string("t").into());
    data.partition_data = vec![partition.clone(), partition.with_index(2)];
    client.call(9, ProduceRequest::default().with_acks(-1).with_timeout_ms(5000).with_topic_data(vec![data]));
    let dir = client.call(4, DescribeLogDirsRequest::default().with_topics(None)).results.remove(0);
    let partitions = dir.topics.iter().flat_map(|it| &it.partitions).filter(|it| it.partition_size > 0);
    assert_eq!(Vec::from_iter(partitions.map(|it| it.partition_index)), [0, 2]);
}

#[test]
fn escaping_the_default_retention_needs_manage() {
    let mut broker = Broker::with(|it| {
        it.set("retention.ms", 9);
        it.set("retention.range.bytes", 9);
    });
    let mut client = Client { connection: broker.connect("admin"), broker };
    client.grant("manage", "t");
    for (name, open, reserved) in [
        ("cleanup.policy", "compact,delete", "compact"),
        ("cleanup.policy", "delete", ""),
        ("retention.ms", "9", "10"),
        ("retention.ms", "0", "-1"),
        ("retention.bytes", "9", "10"),
        ("retention.bytes", "0", "-2"),
    ] {
        let refused = client.login("producer").create(configured(name, reserved));
        assert_eq!(refused.error_code, TopicAuthorizationFailed.code(), "{name}={reserved}");
        assert!(refused.error_message.unwrap().contains("`manage`"));
        for (user, value) in [("producer", open), ("nobody", reserved)] {
            assert_eq!(client.login(user).create(configured(name, value)).error_code, 0, "{name}={value}");
            client.login("admin").delete(Some("t"), NO_ID);
        }
    }
}

#[test]
fn node_in_a_minority_lists_the_brokers_that_it_cannot_reach() {
    use interface::api::kafka::{Exchange, admin};
    let mut broker = crate::kafka::testing::Broker::start();
    broker.edit = |reply| {
        let Some(admin::Reply::Cluster(mut cluster)) = admin::Request::reply(reply.clone()) else {
            return reply;
        };
        cluster.recently_down.push(admin::Broker { id: 9, host: "far".to_owned(), port: 1, rack: None });
        cluster.is_in_minority = true;
        admin::Reply::Cluster(cluster).into()
    };
    let client = broker.connect("producer");
    assert_eq!(broker.call(client, 12, kafka::messages::MetadataRequest::default()).brokers.len(), 2);
}
