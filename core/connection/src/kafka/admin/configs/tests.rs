//! The configs of brokers, loggers and groups, through a connection and a real node.

use std::time::Duration;

use kafka::ErrorCode::{
    ClusterAuthorizationFailed, GroupAuthorizationFailed, GroupMaxSizeReached, InvalidConfig, InvalidRequest,
    InvalidTransactionTimeout, TopicDeletionDisabled, UnknownMemberId, UnsupportedVersion,
};
use kafka::messages::describe_configs_request::DescribeConfigsResource;
use kafka::messages::describe_configs_response::DescribeConfigsResult;
use kafka::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::{
    AlterConfigsRequest, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, DeleteTopicsRequest,
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, InitProducerIdRequest,
    ListConfigResourcesRequest, MetadataRequest, alter_configs_request,
};
use kafka::string;
use types::settings::{LEADER_THROTTLED_RATE, LEADER_THROTTLED_REPLICAS, MESSAGE_BYTES};

use super::{APPEND, BROKER, BROKER_LOGGER, DELETE, GROUP, SET, TOPIC};
use crate::kafka::testing::Broker;

#[derive(Clone, Copy)]
struct Resource {
    kind: i8,
    name: &'static str,
}

const CLUSTER: Resource = Resource { kind: BROKER, name: "" };
const NODE: Resource = Resource { kind: BROKER, name: "1" };
const LOGGER: Resource = Resource { kind: BROKER_LOGGER, name: "1" };
const TOPIC_T: Resource = Resource { kind: TOPIC, name: "t" };
const GROUP_G: Resource = Resource { kind: GROUP, name: "g" };

struct Client {
    broker: Broker,
    user: &'static str,
}

impl Client {
    /// Creates the topic `t` through live defaults.
    fn start() -> Self {
        let broker = Broker::with(|config| config.set(MESSAGE_BYTES, 400));
        let mut client = Self { broker, user: "admin" };
        client.set(CLUSTER, "auto.create.topics.enable=true num.partitions=2");
        let topic = MetadataRequestTopic::default().with_name(Some(string("t").into()));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        client.call(12, request.clone().with_allow_auto_topic_creation(true));
        assert_eq!(client.call(12, request).topics[0].partitions.len(), 2);
        client
    }

    fn call<R: kafka::client::Request>(&mut self, version: i16, request: R) -> R::Response {
        let connection = self.broker.connect(self.user);
        self.broker.call(connection, version, request)
    }

    /// Sets each `NAME=VALUE`, and deletes each bare name. Returns the error's code and message.
    fn alter(&mut self, resource: Resource, edits: &str, dry_run: bool) -> (i16, String) {
        let mut altered = AlterConfigsResource::default()
            .with_resource_type(resource.kind)
            .with_resource_name(string(resource.name));
        for edit in edits.split(' ') {
            let (name, value) = edit.split_once('=').unwrap_or((edit, ""));
            let config = AlterableConfig::default().with_name(string(name)).with_value(Some(string(value)));
            altered.configs.push(config.with_config_operation(if name == edit { DELETE } else { SET }));
        }
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![altered]);
        let result = self.call(1, request.with_validate_only(dry_run)).responses.remove(0);
        (result.error_code, result.error_message.unwrap_or_default().to_string())
    }

    fn set(&mut self, resource: Resource, edits: &str) {
        assert_eq!(self.alter(resource, edits, false), (0, String::new()), "{edits}");
    }

    fn describe(&mut self, resource: Resource) -> DescribeConfigsResult {
        let named = DescribeConfigsResource::default()
            .with_resource_type(resource.kind)
            .with_resource_name(string(resource.name));
        let request = DescribeConfigsRequest::default().with_resources(vec![named]);
        self.call(4, request.with_include_synonyms(true).with_include_documentation(true)).results.remove(0)
    }

    /// The config and then its synonyms, each as `SOURCE:VALUE`.
    fn shown(&mut self, resource: Resource, name: &str) -> String {
        let mut shown = Vec::new();
        for config in
            self.describe(resource).configs.into_iter().filter(|config| config.name.as_str() == name)
        {
            shown.push(format!("{}:{}", config.config_source, config.value.unwrap()));
            shown.extend(
                config.synonyms.into_iter().map(|other| format!("{}:{}", other.source, other.value.unwrap())),
            );
        }
        shown.join(" ")
    }

    fn heartbeat(&mut self, member: &str, epoch: i32) -> ConsumerGroupHeartbeatResponse {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(string("g").into())
            .with_member_id(string(member))
            .with_member_epoch(epoch)
            .with_rebalance_timeout_ms(60_000)
            .with_topic_partitions((epoch == 0).then(Vec::new))
            .with_subscribed_topic_names(Some(vec![string("t").into()]));
        self.call(1, request)
    }

    fn resources(&mut self) -> Vec<String> {
        let listed = self.call(1, ListConfigResourcesRequest::default()).config_resources;
        listed
            .iter()
            .map(|resource| format!("{}:{}", resource.resource_type, resource.resource_name))
            .collect()
    }
}

#[test]
fn each_source_overrides_the_next_and_reads_back() {
    let mut client = Client::start();
    client.set(CLUSTER, "message.max.bytes=300");
    client.set(NODE, "message.max.bytes=200");
    client.set(TOPIC_T, "max.message.bytes=100");
    client.set(LOGGER, "root=DEBUG");
    assert_eq!(client.alter(NODE, "message.max.bytes=1", true).0, 0);
    assert_eq!(client.shown(TOPIC_T, MESSAGE_BYTES), "1:100 1:100 2:200 3:300 4:400 5:1048588");
    assert_eq!(client.shown(NODE, "message.max.bytes"), "2:200 2:200 3:300 4:400 5:1048588");
    assert_eq!(client.shown(CLUSTER, "message.max.bytes"), "3:300 3:300");

    let resets = [TOPIC_T, NODE, CLUSTER].map(|Resource { kind, name }| {
        alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(string(name))
    });
    client.call(2, AlterConfigsRequest::default().with_resources(resets.to_vec()));
    assert_eq!(client.shown(TOPIC_T, MESSAGE_BYTES), "4:400 4:400 5:1048588");
    assert_eq!(client.shown(LOGGER, "root"), "6:DEBUG");
    assert_eq!(client.shown(CLUSTER, "num.partitions"), "3:2 3:2");
}

#[test]
fn values_read_back_as_java_prints_them() {
    let mut client = Client::start();
    for (name, written, read) in [
        ("retention.ms", "+07", "7"),
        ("preallocate", "FALSE", "false"),
        ("cleanup.policy", "compact,\tdelete", "compact,delete"),
        ("min.cleanable.dirty.ratio", "1", "1.0"),
        ("min.cleanable.dirty.ratio", ".0010", "0.001"),
        ("min.cleanable.dirty.ratio", "0.0001", "1.0E-4"),
    ] {
        client.set(TOPIC_T, &format!("{name}={written}"));
        let shown = client.shown(TOPIC_T, name);
        assert!(shown.starts_with(&format!("1:{read} 1:{read} ")), "{shown}");
    }
}

#[test]
fn refusal_has_the_code_of_kafka_and_changes_nothing() {
    let mut client = Client::start();
    for (resource, edits, code, words) in [
        (CLUSTER, "num.partitions=5 message.max.bytes=x", InvalidRequest, "message.max.bytes: Not a number"),
        (CLUSTER, "num.partitions=5 ssl.keystore.location=x", InvalidRequest, "Cannot update"),
        (CLUSTER, "group.coordinator.rebalance.protocols=consumer", InvalidRequest, "cannot be turned off"),
        (CLUSTER, "log.cleanup.policy=compact", InvalidRequest, "each topic"),
        (CLUSTER, "group.max.session.timeout.ms=5", InvalidRequest, "group.min.session.timeout.ms"),
        (CLUSTER, "log.retention.ms=9223372036854775808", InvalidRequest, "type LONG"),
        (NODE, "log.retention.ms=1", InvalidRequest, "--entity-default"),
        (Resource { name: "2", ..NODE }, "num.io.threads=1", InvalidRequest, "Unexpected broker id"),
        (LOGGER, "root=LOUD", InvalidConfig, "TRACE"),
        (LOGGER, "root=WARN kafka.log=WARN", InvalidConfig, "does not exist"),
        (LOGGER, "root", InvalidRequest, "not allowed"),
        (GROUP_G, "consumer.session.timeout.ms=5", InvalidConfig, "equal to group.consumer.min.session"),
        (GROUP_G, "streams.num.standby.replicas=1", InvalidConfig, "Unknown group config name"),
        (GROUP_G, "share.delivery.count.limit=1", InvalidConfig, "at least 2"),
        (GROUP_G, "share.session.timeout.ms=5", InvalidConfig, "equal to group.share.min.session"),
        (GROUP_G, "share.auto.offset.reset=by_duration:1h", InvalidConfig, "by_duration:PT1H"),
        (GROUP_G, "errors.deadletterqueue.topic.name=__dead", InvalidConfig, "must not start with '__'"),
        (GROUP_G, "malachi.dead.letter.user=admin", InvalidConfig, "Unknown group config name"),
        (TOPIC_T, "flush.ms=1 flush.ms", InvalidRequest, "duplicate config keys"),
        (TOPIC_T, "min.compaction.lag.ms=2 max.compaction.lag.ms=1", InvalidConfig, "min.compaction.lag.ms"),
    ] {
        let before = client.describe(resource);
        for dry_run in [true, false] {
            let (found, message) = client.alter(resource, edits, dry_run);
            assert!(found == code.code() && message.contains(words), "{edits}: {found} {message}");
        }
        assert_eq!(client.describe(resource), before, "{edits}");
    }
}

#[test]
fn configs_of_brokers_and_groups_need_a_permission() {
    let mut client = Client::start();
    client.user = "producer";
    for resource in [CLUSTER, NODE, LOGGER] {
        assert_eq!(client.alter(resource, "root=WARN", false).0, ClusterAuthorizationFailed.code());
        assert_eq!(client.describe(resource).error_code, ClusterAuthorizationFailed.code());
    }
    assert_eq!(
        client.alter(GROUP_G, "consumer.session.timeout.ms=50000", false).0,
        GroupAuthorizationFailed.code()
    );
    assert!(client.resources().is_empty());
}

#[test]
fn throttles_are_listed_only_while_they_are_set() {
    let mut client = Client::start();
    let replicas = Vec::from_iter((0..3000).map(|partition| format!("{partition}:1"))).join(",");
    client.set(TOPIC_T, &format!("{LEADER_THROTTLED_REPLICAS}={replicas}"));
    client.set(NODE, &format!("{LEADER_THROTTLED_RATE}=123"));
    assert!(client.shown(NODE, LEADER_THROTTLED_RATE).starts_with("2:123"));
    client.set(NODE, LEADER_THROTTLED_RATE);
    assert_eq!(client.shown(NODE, LEADER_THROTTLED_RATE), "");
}

#[test]
fn simultaneous_appends_to_one_list_all_count() {
    let mut client = Client::start();
    let items = ["7:1", "8:1", "9:1"];
    let connections = items.map(|_| client.broker.connect("admin"));
    let mut tickets = Vec::new();
    for (connection, item) in connections.into_iter().zip(items) {
        let edit = AlterableConfig::default()
            .with_name(string(LEADER_THROTTLED_REPLICAS))
            .with_config_operation(APPEND)
            .with_value(Some(string(item)));
        let topic = AlterConfigsResource::default().with_resource_type(TOPIC).with_resource_name(string("t"));
        let request =
            IncrementalAlterConfigsRequest::default().with_resources(vec![topic.with_configs(vec![edit])]);
        tickets.push(client.broker.write(connection, 1, request));
    }
    for ticket in &tickets {
        assert_eq!(client.broker.receive(ticket).responses[0].error_code, 0);
    }
    let shown = client.shown(TOPIC_T, LEADER_THROTTLED_REPLICAS);
    assert!(items.into_iter().all(|item| shown.contains(item)), "{shown}");
}

#[test]
fn group_follows_its_own_timeouts_and_the_size_limit() {
    let mut client = Client::start();
    client.set(CLUSTER, "group.consumer.max.size=1 group.consumer.min.session.timeout.ms=1000");
    client.set(GROUP_G, "consumer.session.timeout.ms=9000 consumer.heartbeat.interval.ms=6000");
    assert_eq!(client.shown(GROUP_G, "consumer.session.timeout.ms"), "8:9000 8:9000 5:45000");
    assert_eq!(client.resources(), ["32:g", "8:1", "4:1", "2:t"]);
    let joined = client.heartbeat("a", 0);
    assert_eq!(joined.heartbeat_interval_ms, 6000, "{joined:?}");
    assert_eq!(client.heartbeat("b", 0).error_code, GroupMaxSizeReached.code());
    client.broker.advance(Duration::from_secs(10));
    assert_eq!(client.heartbeat("b", 0).error_code, 0);
    assert_eq!(client.heartbeat("a", joined.member_epoch).error_code, UnknownMemberId.code());
    client.set(GROUP_G, "consumer.session.timeout.ms consumer.heartbeat.interval.ms");
    assert_eq!(client.resources(), ["8:1", "4:1", "2:t"]);
}

#[test]
fn share_group_inherits_from_the_cluster_and_hides_the_user_of_its_dead_letters() {
    let mut client = Client::start();
    client.set(CLUSTER, "group.share.delivery.count.limit=7 group.share.max.delivery.count.limit=9");
    assert_eq!(client.shown(GROUP_G, "share.delivery.count.limit"), "3:7 3:7 5:5");
    assert_eq!(client.alter(GROUP_G, "share.delivery.count.limit=10", false).0, InvalidConfig.code());
    client.set(GROUP_G, "errors.deadletterqueue.topic.name=dead");
    assert_eq!(client.shown(GROUP_G, "errors.deadletterqueue.topic.name"), "8:dead 8:dead");
    assert_eq!(client.shown(GROUP_G, types::settings::DEAD_LETTER_USER), "");
    client.set(GROUP_G, "errors.deadletterqueue.topic.name");
    assert_eq!(client.resources(), ["8:1", "4:1", "2:t"]);
}

#[test]
fn configs_of_share_groups_wait_for_the_upgrade_to_be_finalized() {
    let broker = Broker::with(|config| config.machine_version_pin = Some(config.build.version_min));
    let mut client = Client { broker, user: "admin" };
    for (resource, edits) in
        [(GROUP_G, "share.auto.offset.reset=earliest"), (CLUSTER, "group.share.delivery.count.limit=7")]
    {
        for dry_run in [true, false] {
            let (code, message) = client.alter(resource, edits, dry_run);
            assert!(code == InvalidConfig.code() && message.contains("upgrade"), "{edits}: {code} {message}");
        }
    }
    client.set(GROUP_G, "share.auto.offset.reset consumer.session.timeout.ms=50000");
}

#[test]
fn cluster_can_turn_the_consumer_protocol_off_and_on() {
    let mut client = Client::start();
    client.set(CLUSTER, "group.coordinator.rebalance.protocols=classic");
    assert_eq!(client.heartbeat("a", 0).error_code, UnsupportedVersion.code());
    let malformed = ConsumerGroupHeartbeatRequest::default();
    assert_eq!(client.call(1, malformed).error_code, UnsupportedVersion.code());
    client.set(CLUSTER, "group.coordinator.rebalance.protocols");
    assert_eq!(client.heartbeat("a", 0).error_code, 0);
}

#[test]
fn cluster_can_forbid_deletions_and_long_transactions() {
    let mut client = Client::start();
    client.set(CLUSTER, "delete.topic.enable=false transaction.max.timeout.ms=1000");
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![string("t").into()]);
    assert_eq!(client.call(2, delete.clone()).responses[0].error_code, InvalidRequest.code());
    assert_eq!(client.call(5, delete).responses[0].error_code, TopicDeletionDisabled.code());
    let init = InitProducerIdRequest::default().with_transactional_id(Some(string("x").into()));
    assert_eq!(
        client.call(4, init.with_transaction_timeout_ms(1001)).error_code,
        InvalidTransactionTimeout.code()
    );
}

#[test]
fn documentation_marks_exactly_the_configs_without_effect() {
    for config in Client::start().describe(TOPIC_T).configs {
        let has_effect = types::settings::definition(&config.name).unwrap().has_effect;
        assert_eq!(
            config.documentation.unwrap().starts_with("Has no effect"),
            !has_effect,
            "{}",
            config.name
        );
    }
}

#[test]
fn only_a_topic_can_have_a_retention_of_zero() {
    let mut client = Client::start();
    assert_eq!(client.alter(CLUSTER, "log.retention.ms=0", false).0, InvalidRequest.code());
    client.set(TOPIC_T, "retention.ms=0");
}

#[test]
fn repeated_cleanup_policy_reads_back_once() {
    let mut client = Client::start();
    client.set(TOPIC_T, "cleanup.policy=delete,delete");
    assert!(client.shown(TOPIC_T, "cleanup.policy").starts_with("1:delete "));
}

#[test]
fn configs_of_groups_never_exceed_their_table() {
    let mut client = Client::start();
    let config = AlterableConfig::default()
        .with_name(string("consumer.session.timeout.ms"))
        .with_value(Some(string("50000")));
    let group = AlterConfigsResource::default().with_resource_type(GROUP).with_configs(vec![config]);
    // 17 such names fit in 512 KiB.
    let groups = (10..29)
        .map(|number: u8| group.clone().with_resource_name(string(number.to_string().repeat(15_000))));
    let results =
        client.call(1, IncrementalAlterConfigsRequest::default().with_resources(groups.collect())).responses;
    let refusals = results.iter().map(|result| result.error_code).filter(|code| *code != 0);
    assert_eq!(Vec::from_iter(refusals), [kafka::ErrorCode::PolicyViolation.code(); 2]);
    client.set(GROUP_G, "consumer.session.timeout.ms=50000");
}
