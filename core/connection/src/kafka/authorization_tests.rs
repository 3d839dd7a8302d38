//! ACLs read back as they were written, and each request needs exactly the operations that Kafka documents.

use broker::ConnectionId;
use kafka::messages::create_acls_request::AclCreation;
use kafka::messages::delete_acls_request::DeleteAclsFilter;
use kafka::messages::*;
use kafka::{ErrorCode, batch, string};
use types::acl::{Effect, Operation, Operations, PatternType, Resource, ResourceType, Rule};
use types::collections::SortedSet;

use super::testing::Broker;

/// A message with these fields. Kafka's types cannot be written as literals.
macro_rules! new {
    ($message:ty { $($field:ident: $value:expr),* $(,)? }) => {{
        let mut message = <$message>::default();
        $(message.$field = $value;)*
        message
    }};
}

const ANY: i8 = 1;
const MATCH: i8 = 2;
const USER: &str = "nobody";
const TOPIC: Resource<'static> = Resource::Topic(b"t");
const GROUP: Resource<'static> = Resource::Group(b"g");
const ID: Resource<'static> = Resource::TransactionalId(b"x");

struct Fixture {
    broker: Broker,
    admin: ConnectionId,
    client: ConnectionId,
}

impl Fixture {
    fn new(user: &str, is_strict: bool) -> Self {
        let mut broker = Broker::with(|config| config.set("group.acl.strict", is_strict));
        let admin = broker.connect("admin");
        assert_eq!(broker.call(admin, 7, creation()).topics[0].error_code, 0);
        Self { client: broker.connect(user), admin, broker }
    }

    fn call<R: kafka::client::Request>(&mut self, version: i16, request: R) -> R::Response {
        self.broker.call(self.client, version, request)
    }

    /// Replaces all rules.
    fn set(&mut self, rules: &[Rule]) {
        self.delete(everything());
        let request = new!(CreateAclsRequest { creations: rules.iter().map(acl).collect() });
        let results = self.broker.call(self.admin, 3, request).results;
        assert!(results.iter().all(|result| result.error_code == 0), "{results:?}");
    }

    /// Returns the resource names of the deleted ACLs.
    fn delete(&mut self, filter: DeleteAclsFilter) -> Vec<String> {
        let request = new!(DeleteAclsRequest { filters: vec![filter] });
        let result = self.broker.call(self.admin, 3, request).filter_results.remove(0);
        assert_eq!(result.error_code, 0);
        result.matching_acls.iter().map(|acl| acl.resource_name.to_string()).collect()
    }

    fn list(&mut self) -> Vec<Rule> {
        let mut rules = Vec::new();
        for resource in self.broker.call(self.admin, 3, listing()).resources {
            rules.extend(resource.acls.iter().map(|acl| Rule {
                principal: acl.principal.as_str().into(),
                resource: ResourceType::from_code(resource.resource_type).unwrap(),
                name: resource.resource_name.as_str().into(),
                pattern: PatternType::from_code(resource.pattern_type).unwrap(),
                operation: Operation::from_code(acl.operation).unwrap(),
                effect: Effect::from_code(acl.permission_type).unwrap(),
                host: acl.host.as_str().into(),
                grant: None,
            }));
        }
        rules
    }

    /// The request passes with the needed rules. It fails for a resource if only the other operations are allowed
    /// there, or if the needed one is denied.
    #[track_caller]
    fn assert_needs(&mut self, needed: &[(Operation, Resource<'_>)], send: impl Fn(&mut Self) -> i16) {
        let allow =
            |&(operation, resource): &(Operation, Resource<'_>)| Rule::allow(USER, operation, resource);
        let enough = Vec::from_iter(needed.iter().map(allow));
        for &(operation, resource) in needed {
            let others = Operation::ALL.map(|other| Rule::allow(USER, other, resource));
            let mut lacking = [&enough[..], &others[..]].concat();
            lacking.retain(|rule| rule.resource != resource.kind() || !rule.operations().contains(operation));
            let denied = [&enough[..], &[Rule::deny("*", operation, resource)][..]].concat();
            for rules in [lacking, denied] {
                self.set(&rules);
                assert_eq!(
                    send(self),
                    denial(resource),
                    "{operation} on {resource}, with {} rules",
                    rules.len()
                );
            }
        }
        self.set(&enough);
        let code = send(self);
        assert!(![TOPIC, GROUP, ID, Resource::Cluster].map(denial).contains(&code), "{code} with {needed:?}");
    }

    fn produce(&mut self, producer: Option<batch::Producer>) -> i16 {
        let records = [batch::Record::new(1, None, Some(b"v"))];
        let records = kafka::client::batch(&records, batch::Codec::None, producer);
        let partitions = vec![new!(produce_request::PartitionProduceData { records: Some(records) })];
        let topics =
            vec![new!(produce_request::TopicProduceData { name: topic(), partition_data: partitions })];
        let request =
            new!(ProduceRequest { acks: -1, topic_data: topics, transactional_id: producer.map(|_| id()) });
        self.call(12, request).responses[0].partition_responses[0].error_code
    }

    fn commit(&mut self) -> i16 {
        let partitions = vec![Default::default()];
        let topics = vec![new!(offset_commit_request::OffsetCommitRequestTopic {
            name: topic(),
            partitions: partitions
        })];
        self.call(8, new!(OffsetCommitRequest { group_id: group(), topics: topics })).topics[0].partitions[0]
            .error_code
    }

    fn delete_topic(&mut self) -> i16 {
        self.call(5, new!(DeleteTopicsRequest { topic_names: vec![topic()] })).responses[0].error_code
    }
}

fn denial(resource: Resource<'_>) -> i16 {
    let error = match resource {
        Resource::Topic(_) => ErrorCode::TopicAuthorizationFailed,
        Resource::Group(_) => ErrorCode::GroupAuthorizationFailed,
        Resource::TransactionalId(_) => ErrorCode::TransactionalIdAuthorizationFailed,
        Resource::Cluster => ErrorCode::ClusterAuthorizationFailed,
    };
    error.code()
}

fn topic() -> TopicName {
    string("t").into()
}

fn group() -> GroupId {
    string("g").into()
}

fn id() -> TransactionalId {
    string("x").into()
}

fn prefixed(rule: Rule) -> Rule {
    Rule { pattern: PatternType::Prefixed, ..rule }
}

fn creation() -> CreateTopicsRequest {
    let created = new!(create_topics_request::CreatableTopic {
        name: topic(),
        num_partitions: 1,
        replication_factor: -1
    });
    new!(CreateTopicsRequest { topics: vec![created] })
}

fn acl(rule: &Rule) -> AclCreation {
    AclCreation::default()
        .with_principal(string(&*rule.principal))
        .with_resource_type(rule.resource.code())
        .with_resource_name(string(&*rule.name))
        .with_resource_pattern_type(rule.pattern.code())
        .with_operation(rule.operation.code())
        .with_permission_type(rule.effect.code())
        .with_host(string(&*rule.host))
}

fn everything() -> DeleteAclsFilter {
    new!(DeleteAclsFilter {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY
    })
}

fn listing() -> DescribeAclsRequest {
    new!(DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY
    })
}

#[test]
fn every_kind_of_acl_reads_back_and_is_deleted_as_written() {
    let mut rules = SortedSet::new();
    for resource in ResourceType::ALL {
        for operation in Operation::ALL {
            let rule = Rule { resource, ..Rule::allow("*", operation, Resource::Cluster) };
            rules.insert(prefixed(Rule {
                effect: Effect::Deny,
                host: "0:0:0:0:0:0:0:1".into(),
                ..rule.clone()
            }));
            rules.insert(Rule {
                principal: "Group:CN=a b, O=é".into(),
                host: "some.name".into(),
                ..rule.clone()
            });
            rules.insert(rule);
        }
    }
    for name in ["*", "t*", "not a topic"] {
        let rule = Rule::allow("unborn", Operation::All, Resource::Topic(name.as_bytes()));
        rules.extend([prefixed(rule.clone()), rule]);
    }
    let mut fixture = Fixture::new(USER, false);
    fixture.set(&Vec::from_iter(rules.iter().cloned()));
    assert_eq!(SortedSet::from_iter(fixture.list()), rules);
    fixture.delete(everything().with_operation(Operation::All.code()));
    rules.retain(|rule| rule.operation != Operation::All);
    assert_eq!(SortedSet::from_iter(fixture.list()), rules);
}

#[test]
fn filters_select_by_pattern_type() {
    let read = |name: &str| Rule::allow(USER, Operation::Read, Resource::Topic(name.as_bytes()));
    let rules =
        [read("*"), read("a"), read("ab"), prefixed(read("a")), prefixed(read("ab")), prefixed(read("abc"))];
    let mut fixture = Fixture::new(USER, false);
    let literal = PatternType::Literal.code();
    for (pattern, expected) in [(MATCH, "* a ab ab"), (ANY, "ab ab"), (literal, "ab")] {
        fixture.set(&rules);
        let filter =
            everything().with_resource_name_filter(Some(string("ab"))).with_pattern_type_filter(pattern);
        assert!(fixture.delete(filter.clone().with_principal_filter(Some(string("User:*")))).is_empty());
        assert_eq!(fixture.delete(filter).join(" "), expected);
    }
}

#[test]
fn invalid_acl_is_refused_alone() {
    let mut fixture = Fixture::new("admin", false);
    let rule = Rule::allow(USER, Operation::Read, TOPIC);
    let creations = vec![
        acl(&rule),
        acl(&rule).with_resource_name(string("")),
        acl(&rule).with_resource_type(ResourceType::Cluster.code()),
        acl(&rule).with_principal(string(USER)),
        acl(&rule).with_resource_pattern_type(MATCH),
        acl(&rule).with_operation(ANY),
    ];
    let results = fixture.call(3, new!(CreateAclsRequest { creations: creations })).results;
    assert_eq!(Vec::from_iter(results.iter().map(|result| result.error_code)), [0, 42, 42, 42, 42, 42]);
    assert_eq!(fixture.list(), [rule]);
}

#[test]
fn rule_that_two_grants_share_is_one_acl() {
    let mut fixture = Fixture::new(USER, false);
    for grant in ["produce", "manage"] {
        let [username, operation, pattern] = [USER, grant, "t"].map(|text| Some(bytes::Bytes::from(text)));
        fixture.broker.native(wire::Request::GrantAcl(wire::request::Acl { username, operation, pattern }));
    }
    assert_eq!(fixture.list().len(), 6);
    assert_eq!(fixture.delete(everything().with_operation(Operation::Create.code())), ["t"]);
    assert_eq!(fixture.call(7, creation()).topics[0].error_code, denial(TOPIC));
}

#[test]
fn deny_rule_beats_a_global_permission_at_its_host_but_never_an_administrator() {
    let from =
        |host: &str| Rule { host: host.into(), ..Rule::deny("*", Operation::All, Resource::Topic(b"*")) };
    let mut fixture = Fixture::new("producer", false);
    for (host, code, listed) in
        [("192.0.2.2", 0, 1), ("192.0.2.1", denial(TOPIC), 0), ("192.0.2.0/24", denial(TOPIC), 0)]
    {
        fixture.set(&[from(host)]);
        assert_eq!(fixture.produce(None), code, "{host}");
        assert_eq!(fixture.call(12, new!(MetadataRequest { topics: None })).topics.len(), listed, "{host}");
    }
    fixture.client = fixture.admin;
    assert_eq!(fixture.produce(None), 0);
}

#[test]
fn group_stays_open_until_a_rule_names_the_user_or_gives_it_to_another() {
    let mut fixture = Fixture::new("consumer", false);
    for (rule, is_open) in [
        (Rule::deny("other", Operation::Read, GROUP), true),
        (Rule::allow("other", Operation::Describe, GROUP), true),
        (Rule::allow("other", Operation::All, Resource::Group(b"*")), true),
        (Rule::allow("other", Operation::All, GROUP), false),
        (Rule::allow("consumer", Operation::Describe, GROUP), false),
        (Rule::deny("consumer", Operation::Read, Resource::Group(b"*")), false),
    ] {
        fixture.set(std::slice::from_ref(&rule));
        assert_eq!(fixture.commit(), if is_open { 0 } else { denial(GROUP) }, "{rule}");
    }
}

#[test]
fn consumer_of_all_other_topics_cannot_take_the_empty_group_of_a_denied_one() {
    let mut fixture = Fixture::new("admin", false);
    assert_eq!(fixture.commit(), 0);
    fixture.set(&[Rule::deny("consumer", Operation::Read, TOPIC)]);
    fixture.client = fixture.broker.connect("consumer");
    let join = new!(JoinGroupRequest { group_id: group(), session_timeout_ms: 10_000 });
    assert_eq!(fixture.call(5, join).error_code, denial(GROUP));
}

#[test]
fn topic_requests_need_their_operation_whether_the_topic_exists_or_not() {
    let mut fixture = Fixture::new(USER, true);
    // The first round deletes the topic.
    for _ in 0..2 {
        fixture.assert_needs(&[(Operation::Write, TOPIC)], |fixture| fixture.produce(None));
        fixture.assert_needs(&[(Operation::Describe, TOPIC)], |fixture| {
            let topics = vec![new!(metadata_request::MetadataRequestTopic { name: Some(topic()) })];
            fixture.call(12, new!(MetadataRequest { topics: Some(topics) })).topics[0].error_code
        });
        fixture.assert_needs(&[(Operation::Read, TOPIC)], |fixture| {
            let topics = vec![new!(fetch_request::FetchTopic {
                topic: topic(),
                partitions: vec![Default::default()]
            })];
            fixture.client = fixture.broker.connect(USER);
            fixture.call(12, new!(FetchRequest { topics: topics })).responses[0].partitions[0].error_code
        });
        fixture.assert_needs(&[(Operation::Alter, TOPIC)], |fixture| {
            let topics = vec![new!(create_partitions_request::CreatePartitionsTopic {
                name: topic(),
                count: 2,
                assignments: None
            })];
            fixture.call(3, new!(CreatePartitionsRequest { topics: topics })).results[0].error_code
        });
        fixture.assert_needs(&[(Operation::DescribeConfigs, TOPIC)], |fixture| {
            let resources = vec![new!(describe_configs_request::DescribeConfigsResource {
                resource_type: 2,
                resource_name: topic().0
            })];
            fixture.call(4, new!(DescribeConfigsRequest { resources: resources })).results[0].error_code
        });
        fixture.assert_needs(&[(Operation::AlterConfigs, TOPIC)], |fixture| {
            let resources = vec![new!(alter_configs_request::AlterConfigsResource {
                resource_type: 2,
                resource_name: topic().0
            })];
            fixture.call(2, new!(AlterConfigsRequest { resources: resources })).responses[0].error_code
        });
        fixture.assert_needs(&[(Operation::Delete, TOPIC)], |fixture| {
            let topics = vec![new!(delete_records_request::DeleteRecordsTopic {
                name: topic(),
                partitions: vec![Default::default()]
            })];
            fixture.call(2, new!(DeleteRecordsRequest { topics: topics })).topics[0].partitions[0].error_code
        });
        fixture.delete_topic();
    }
    fixture.set(&[]);
    assert_eq!(fixture.delete_topic(), denial(TOPIC));
    fixture.set(&[Rule::allow(USER, Operation::Describe, TOPIC)]);
    assert_eq!(fixture.delete_topic(), ErrorCode::UnknownTopicOrPartition.code());
}

#[test]
fn hidden_topic_cannot_be_deleted() {
    let mut fixture = Fixture::new(USER, true);
    let allow = Rule::allow(USER, Operation::All, TOPIC);
    fixture.set(&[allow.clone(), Rule::deny(USER, Operation::Describe, TOPIC)]);
    assert_eq!(fixture.delete_topic(), denial(TOPIC));
    fixture.set(&[allow]);
    assert_eq!(fixture.delete_topic(), 0);
}

#[test]
fn create_on_the_topic_or_the_cluster_allows_any_config_but_shows_none() {
    let mut fixture = Fixture::new(USER, true);
    let mut request = creation();
    let config = new!(create_topics_request::CreatableTopicConfig {
        name: string("cleanup.policy"),
        value: Some(string("compact"))
    });
    request.topics[0].configs.push(config);
    fixture.assert_needs(&[(Operation::Create, TOPIC)], |fixture| {
        fixture.call(7, creation()).topics[0].error_code
    });
    for resource in [TOPIC, Resource::Cluster] {
        fixture.assert_needs(&[(Operation::Delete, TOPIC)], Fixture::delete_topic);
        fixture.set(&[Rule::allow(USER, Operation::Create, resource)]);
        let created = fixture.call(7, request.clone()).topics.remove(0);
        assert_eq!([created.error_code, created.topic_config_error_code], [0, denial(TOPIC)], "{created:?}");
        assert_eq!(created.num_partitions, -1);
    }
}

#[test]
fn group_requests_need_their_operations() {
    let mut fixture = Fixture::new(USER, true);
    fixture.assert_needs(&[(Operation::Read, GROUP), (Operation::Read, TOPIC)], Fixture::commit);
    fixture.assert_needs(&[(Operation::Read, GROUP)], |fixture| {
        fixture.call(4, new!(HeartbeatRequest { group_id: group() })).error_code
    });
    let describe = new!(DescribeGroupsRequest { groups: vec![group()], include_authorized_operations: true });
    fixture.assert_needs(&[(Operation::Describe, GROUP)], |fixture| {
        fixture.call(6, describe.clone()).groups[0].error_code
    });
    let operations = fixture.call(6, describe.clone()).groups[0].authorized_operations;
    assert_eq!(Operations(operations), Operations::of(&[Operation::Describe]));
    fixture.assert_needs(&[(Operation::Delete, GROUP), (Operation::Read, TOPIC)], |fixture| {
        let partitions =
            vec![new!(offset_delete_request::OffsetDeleteRequestPartition { partition_index: 1 })];
        let topics = vec![new!(offset_delete_request::OffsetDeleteRequestTopic {
            name: topic(),
            partitions: partitions
        })];
        let response = fixture.call(0, new!(OffsetDeleteRequest { group_id: group(), topics: topics }));
        response.topics.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
    });
    fixture.assert_needs(&[(Operation::Delete, GROUP)], |fixture| {
        fixture.call(2, new!(DeleteGroupsRequest { groups_names: vec![group()] })).results[0].error_code
    });
    fixture.client = fixture.admin;
    assert_eq!(fixture.call(6, describe).groups[0].error_code, ErrorCode::GroupIdNotFound.code());
}

#[test]
fn share_group_requests_need_their_operations() {
    use {
        alter_share_group_offsets_request::*, delete_share_group_offsets_request::*,
        describe_share_group_offsets_request::*,
    };
    let mut fixture = Fixture::new(USER, true);
    let beat = new!(ShareGroupHeartbeatRequest { group_id: group(), member_id: string("m") });
    let join = beat.clone().with_subscribed_topic_names(Some(vec![topic()]));
    let describes = [(Operation::Describe, GROUP), (Operation::Describe, TOPIC)];
    fixture.assert_needs(&[(Operation::Read, GROUP), (Operation::Describe, TOPIC)], |fixture| {
        fixture.call(1, join.clone()).error_code
    });
    // Without `Read` on the topic, the member cannot create the group's row there.
    let joined = fixture.call(1, join);
    assert!(joined.assignment.unwrap().topic_partitions.is_empty());
    assert_eq!(
        fixture.call(1, beat.clone().with_member_epoch(joined.member_epoch)).error_code,
        denial(TOPIC)
    );
    fixture.assert_needs(&describes, |fixture| {
        fixture.call(1, new!(ShareGroupDescribeRequest { group_ids: vec![group()] })).groups[0].error_code
    });
    assert_eq!(fixture.broker.call(fixture.admin, 1, beat.with_member_epoch(-1)).error_code, 0);

    fixture.assert_needs(&[(Operation::Read, GROUP), (Operation::Read, TOPIC)], |fixture| {
        let partitions = vec![Default::default()];
        let topics =
            vec![new!(AlterShareGroupOffsetsRequestTopic { topic_name: topic(), partitions: partitions })];
        let response =
            fixture.call(0, new!(AlterShareGroupOffsetsRequest { group_id: group(), topics: topics }));
        response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
    });
    fixture.assert_needs(&describes, |fixture| {
        let topics =
            vec![new!(DescribeShareGroupOffsetsRequestTopic { topic_name: topic(), partitions: vec![0] })];
        let groups =
            vec![new!(DescribeShareGroupOffsetsRequestGroup { group_id: group(), topics: Some(topics) })];
        let described =
            fixture.call(1, new!(DescribeShareGroupOffsetsRequest { groups: groups })).groups.remove(0);
        described.topics.first().map_or(described.error_code, |topic| topic.partitions[0].error_code)
    });
    fixture.assert_needs(&[(Operation::Delete, GROUP), (Operation::Read, TOPIC)], |fixture| {
        let topics = vec![new!(DeleteShareGroupOffsetsRequestTopic { topic_name: topic() })];
        let response =
            fixture.call(0, new!(DeleteShareGroupOffsetsRequest { group_id: group(), topics: topics }));
        response.responses.first().map_or(response.error_code, |topic| topic.error_code)
    });
}

#[test]
fn open_share_group_that_an_admin_has_prepared_admits_the_consumers_of_its_topic() {
    use alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic;
    let mut fixture = Fixture::new(USER, false);
    let partitions = vec![Default::default()];
    let topics =
        vec![new!(AlterShareGroupOffsetsRequestTopic { topic_name: topic(), partitions: partitions })];
    let alteration = new!(AlterShareGroupOffsetsRequest { group_id: group(), topics: topics });
    assert_eq!(fixture.broker.call(fixture.admin, 0, alteration).responses[0].partitions[0].error_code, 0);

    let beat = new!(ShareGroupHeartbeatRequest { group_id: group(), member_id: string("m") });
    let join = beat.with_subscribed_topic_names(Some(vec![topic()]));
    fixture.set(&[Rule::allow(USER, Operation::Read, Resource::Topic(b"other"))]);
    assert_eq!(fixture.call(1, join.clone()).error_code, denial(GROUP));
    fixture.set(&[Rule::allow(USER, Operation::Read, TOPIC)]);
    assert_eq!(fixture.call(1, join).error_code, 0);
}

#[test]
fn transactional_requests_need_the_id_too() {
    let mut fixture = Fixture::new(USER, true);
    let init = new!(InitProducerIdRequest { transactional_id: Some(id()), transaction_timeout_ms: 60_000 });
    let write = (Operation::Write, ID);
    fixture.assert_needs(&[write], |fixture| fixture.call(5, init.clone()).error_code);
    let InitProducerIdResponse { producer_id, producer_epoch, .. } = fixture.call(5, init);
    fixture.assert_needs(&[write, (Operation::Write, TOPIC)], |fixture| {
        fixture.produce(Some(batch::Producer { id: producer_id.0, epoch: producer_epoch, base_sequence: 0 }))
    });
    fixture.assert_needs(&[write, (Operation::Read, GROUP)], |fixture| {
        fixture.call(3, new!(AddOffsetsToTxnRequest { transactional_id: id(), group_id: group() })).error_code
    });
    fixture.assert_needs(&[write, (Operation::Read, GROUP), (Operation::Read, TOPIC)], |fixture| {
        let topics = vec![new!(txn_offset_commit_request::TxnOffsetCommitRequestTopic {
            name: topic(),
            partitions: vec![Default::default()]
        })];
        let request = new!(TxnOffsetCommitRequest {
            transactional_id: id(),
            group_id: group(),
            producer_id: producer_id,
            producer_epoch: producer_epoch,
            topics: topics
        });
        fixture.call(5, request).topics[0].partitions[0].error_code
    });
}

#[test]
fn cluster_requests_need_their_operation() {
    let mut fixture = Fixture::new(USER, true);
    let describe = [(Operation::Describe, Resource::Cluster)];
    let alter = [(Operation::Alter, Resource::Cluster)];
    fixture.assert_needs(&describe, |fixture| fixture.call(3, listing()).error_code);
    fixture.assert_needs(&describe, |fixture| fixture.call(4, DescribeLogDirsRequest::default()).error_code);
    fixture.assert_needs(&describe, |fixture| {
        fixture.call(0, DescribeUserScramCredentialsRequest::default()).error_code
    });
    fixture.assert_needs(&alter, |fixture| {
        fixture.call(3, new!(DeleteAclsRequest { filters: vec![everything()] })).filter_results[0].error_code
    });
    fixture.assert_needs(&alter, |fixture| {
        let creations = vec![acl(&Rule::allow(USER, Operation::Read, TOPIC))];
        fixture.call(3, new!(CreateAclsRequest { creations: creations })).results[0].error_code
    });
    let cluster =
        fixture.call(1, new!(DescribeClusterRequest { include_cluster_authorized_operations: true }));
    assert_eq!(
        cluster.cluster_authorized_operations,
        Operations::of(&[Operation::Alter, Operation::Describe]).0
    );
}

#[test]
fn producer_id_needs_a_topic_that_no_deny_rule_covers() {
    let mut fixture = Fixture::new(USER, true);
    let init = |fixture: &mut Fixture| {
        fixture.call(5, new!(InitProducerIdRequest { transactional_id: None })).error_code
    };
    fixture.assert_needs(&[(Operation::IdempotentWrite, Resource::Cluster)], init);
    let allow = Rule::allow(USER, Operation::Write, TOPIC);
    let deny = Rule::deny(USER, Operation::Write, TOPIC);
    fixture.set(&[prefixed(allow.clone()), deny.clone()]);
    assert_eq!(init(&mut fixture), 0);
    fixture.set(&[allow, prefixed(deny)]);
    assert_eq!(init(&mut fixture), denial(Resource::Cluster));
}

#[test]
fn cluster_action_shows_where_an_epoch_ends_unless_the_topic_is_denied() {
    let end_of_epoch = |fixture: &mut Fixture| {
        let topics = vec![new!(offset_for_leader_epoch_request::OffsetForLeaderTopic {
            topic: topic(),
            partitions: vec![Default::default()]
        })];
        fixture.call(4, new!(OffsetForLeaderEpochRequest { topics: topics })).topics[0].partitions[0]
            .error_code
    };
    let mut fixture = Fixture::new(USER, false);
    assert_eq!(end_of_epoch(&mut fixture), denial(TOPIC));
    let allow = || Rule::allow(USER, Operation::ClusterAction, Resource::Cluster);
    fixture.set(&[allow()]);
    assert_eq!(end_of_epoch(&mut fixture), 0);
    fixture.set(&[allow(), Rule::deny(USER, Operation::Describe, TOPIC)]);
    assert_eq!(end_of_epoch(&mut fixture), denial(TOPIC));
}

#[test]
fn change_of_too_many_acls_is_refused_whole() {
    const NAME_BYTES: usize = 30_000;
    let count = types::limits::ACL_CHANGE_BYTES_MAX / NAME_BYTES + 1;
    let long = |index: usize| {
        let name = format!("{index:0NAME_BYTES$}");
        acl(&Rule::allow(USER, Operation::Read, Resource::Group(name.as_bytes())))
    };
    let mut fixture = Fixture::new("admin", false);
    let invalid = ErrorCode::InvalidRequest.code();
    for (indexes, code, stored) in [(0..count, invalid, 0), (0..9, 0, 9), (9..count, 0, count)] {
        let request = new!(CreateAclsRequest { creations: indexes.map(long).collect() });
        assert_eq!(fixture.call(3, request).results[0].error_code, code);
        assert_eq!(fixture.list().len(), stored);
    }
    let deleted = fixture.call(3, new!(DeleteAclsRequest { filters: vec![everything()] }));
    assert_eq!(deleted.filter_results[0].error_code, invalid);
    let short = vec![acl(&Rule::allow(USER, Operation::Read, TOPIC)); 10_001];
    assert_eq!(fixture.call(3, new!(CreateAclsRequest { creations: short })).results[0].error_code, invalid);
    assert_eq!(fixture.list().len(), count);
}
