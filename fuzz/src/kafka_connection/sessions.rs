//! The seeds: sessions that use every request, in every version but SaslHandshake 0.

use bytes::Bytes;
use kafka::batch::{Codec, Producer, Record};
use kafka::messages::*;
use kafka::{Api, client, consumer, string};

use super::{FETCH_SESSION_ID, MEMBER_ID, NEW_GROUP, PRODUCER_ID, TOPIC_ID};

/// A struct literal with defaults, which the library's non-exhaustive structs do not allow.
macro_rules! new {
    ($($name:ident)::+ { $($field:ident: $value:expr),* $(,)? }) => {{
        let mut message = $($name)::+::default();
        $(message.$field = $value;)*
        message
    }};
}

/// Kafka's number for this type of resource.
const TOPIC: i8 = 2;

struct Session {
    /// Each request has the nearest version that is served.
    version: i16,
    frames: Vec<Bytes>,
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    sessions().map(|frames| frames.concat()).collect()
}

/// The requests of all sessions, without their lengths.
pub(crate) fn frames() -> Vec<Vec<u8>> {
    let frames = sessions().flatten().map(|frame| [&frame[4..8], &[0; 4], &frame[12..]].concat());
    Vec::from_iter(frames.collect::<std::collections::BTreeSet<_>>())
}

fn sessions() -> impl Iterator<Item = Vec<Bytes>> {
    /// A session, and the last version to run it in.
    type Script = (fn(&mut Session), i16);
    let scripts: [Script; 14] = [
        (records, 18),
        (fetch_session, 18),
        (classic_group, 9),
        (consumer_group, 1),
        (share_group, 2),
        (offsets, 10),
        (transactions, 6),
        (topics, 7),
        (configs, 4),
        (cluster, 5),
        (placement, 2),
        (acls, 3),
        (credentials, 0),
        (logins, 2),
    ];
    scripts.into_iter().flat_map(|(script, last)| {
        (0..=last).map(move |version| {
            let mut session = Session { version, frames: Vec::new() };
            script(&mut session);
            session.frames
        })
    })
}

impl Session {
    fn send<R: client::Request>(&mut self, request: R) {
        self.send_from(0, request);
    }

    fn send_from<R: client::Request>(&mut self, version_min: i16, request: R) {
        let api = Api::of(R::KEY).unwrap();
        let version = self.version.max(version_min).clamp(api.min, api.max);
        self.frames.push(client::request(version, self.frames.len() as i32, &request));
    }

    fn create_topic(&mut self, version_min: i16) {
        let topics = vec![new!(metadata_request::MetadataRequestTopic { name: Some(topic()) })];
        self.send_from(version_min, new!(MetadataRequest { topics: Some(topics) }));
    }

    fn commit(&mut self, version_min: i16, member: &'static str, generation: i32) {
        use offset_commit_request::*;
        let partition = new!(OffsetCommitRequestPartition { committed_metadata: Some("note".into()) });
        let topic =
            new!(OffsetCommitRequestTopic { name: topic(), topic_id: TOPIC_ID, partitions: vec![partition] });
        let commit =
            new!(OffsetCommitRequest { group_id: group(), member_id: member.into(), topics: vec![topic] });
        self.send_from(version_min, commit.with_generation_id_or_member_epoch(generation));
    }

    fn find_coordinator(&mut self) {
        self.send(match self.version {
            ..4 => new!(FindCoordinatorRequest { key: group().0 }),
            _ => new!(FindCoordinatorRequest { coordinator_keys: vec![group().0] }),
        });
    }
}

fn topic() -> TopicName {
    string("k").into()
}

fn group() -> GroupId {
    string(NEW_GROUP).into()
}

fn records(it: &mut Session) {
    use {fetch_request::*, list_offsets_request::*, produce_request::*};
    it.create_topic(0);
    it.send(new!(InitProducerIdRequest { transactional_id: None }));
    let codec = Codec::ALL[it.version as usize % Codec::ALL.len()];
    for producer in [None, Some(Producer { id: it.version.into(), epoch: 0, base_sequence: 0 })] {
        let batch = client::batch(&[Record::new(1, Some(b"k"), Some(b"v"))], codec, producer);
        let partition = new!(PartitionProduceData { records: Some(batch) });
        let topic =
            new!(TopicProduceData { name: topic(), topic_id: TOPIC_ID, partition_data: vec![partition] });
        it.send(new!(ProduceRequest { acks: -1, topic_data: vec![topic] }));
    }
    let partition = new!(ListOffsetsPartition { timestamp: i64::from(it.version % 5) - 3 });
    let asked = new!(ListOffsetsTopic { name: topic(), partitions: vec![partition] });
    it.send(new!(ListOffsetsRequest { replica_id: BrokerId(-1), topics: vec![asked] }));
    let partition = new!(FetchPartition { partition_max_bytes: 1000 });
    let asked = new!(FetchTopic { topic: topic(), topic_id: TOPIC_ID, partitions: vec![partition] });
    (0..2).for_each(|_| {
        it.send(new!(FetchRequest { max_wait_ms: 1, min_bytes: 1, topics: vec![asked.clone()] }))
    });
}

/// Opens a session, adds a partition, repeats an epoch, forgets the partition and closes.
fn fetch_session(it: &mut Session) {
    use fetch_request::*;
    const FIRST_VERSION: i16 = 7;
    let asked = |number: i32| {
        let partition = new!(FetchPartition { partition: number, partition_max_bytes: 1000 });
        vec![new!(FetchTopic { topic: topic(), topic_id: TOPIC_ID, partitions: vec![partition] })]
    };
    let in_epoch = |epoch: i32| new!(FetchRequest { session_id: FETCH_SESSION_ID, session_epoch: epoch });
    let forgotten = new!(ForgottenTopic { topic: topic(), topic_id: TOPIC_ID, partitions: vec![1] });
    it.create_topic(0);
    for request in [
        in_epoch(0).with_topics(asked(0)),
        in_epoch(1).with_topics(asked(1)),
        in_epoch(1),
        in_epoch(2).with_forgotten_topics_data(vec![forgotten]),
        in_epoch(-1),
    ] {
        it.send_from(FIRST_VERSION, request);
    }
}

fn transactions(it: &mut Session) {
    use {
        add_partitions_to_txn_request::*, describe_producers_request::*, produce_request::*,
        txn_offset_commit_request::*,
    };
    let id = || TransactionalId(group().0);
    let producer = ProducerId(PRODUCER_ID);
    it.create_topic(12);
    it.send(new!(InitProducerIdRequest { transactional_id: Some(id()), transaction_timeout_ms: 60_000 }));
    it.send(new!(AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: id(),
        v3_and_below_producer_id: producer,
        v3_and_below_topics: vec![new!(AddPartitionsToTxnTopic { name: topic(), partitions: vec![0] })],
    }));
    let sequence = Producer { id: PRODUCER_ID, epoch: 0, base_sequence: 0 };
    let batch = client::batch(&[Record::new(1, None, None)], Codec::None, Some(sequence));
    let partition = new!(PartitionProduceData { records: Some(batch) });
    let written = new!(TopicProduceData { name: topic(), partition_data: vec![partition] });
    it.send(new!(ProduceRequest { transactional_id: Some(id()), acks: -1, topic_data: vec![written] }));
    it.send(new!(AddOffsetsToTxnRequest {
        transactional_id: id(),
        producer_id: producer,
        group_id: group()
    }));
    let read = new!(TxnOffsetCommitRequestTopic { name: topic(), partitions: vec![Default::default()] });
    let read = read.with_topic_id(TOPIC_ID);
    it.send(new!(TxnOffsetCommitRequest { producer_id: producer, group_id: group(), topics: vec![read] }));
    let asked = new!(TopicRequest { name: topic(), partition_indexes: vec![0] });
    it.send(new!(DescribeProducersRequest { topics: vec![asked] }));
    it.send(new!(DescribeTransactionsRequest { transactional_ids: vec![id()] }));
    it.send(new!(ListTransactionsRequest { producer_id_filters: vec![producer] }));
    it.send(new!(EndTxnRequest { transactional_id: id(), producer_id: producer, committed: it.version > 2 }));
}

fn classic_group(it: &mut Session) {
    use {join_group_request::*, leave_group_request::*, sync_group_request::*};
    // A static member's id starts with this, and must be as long as `MEMBER_ID`.
    let instance = (it.version >= 8).then(|| string("host"));
    let protocol =
        new!(JoinGroupRequestProtocol { name: "range".into(), metadata: consumer::subscription(&["k"]) });
    let join = new!(JoinGroupRequest {
        group_id: group(),
        group_instance_id: instance.clone(),
        session_timeout_ms: 6000,
        rebalance_timeout_ms: 1000,
        protocol_type: "consumer".into(),
        protocols: vec![protocol],
    });
    it.create_topic(0);
    it.find_coordinator();
    it.send(join.clone());
    it.send(join.with_member_id(MEMBER_ID.into()));
    let partitions = consumer::assignment(&[("k", vec![0])]);
    let assignment = new!(SyncGroupRequestAssignment { member_id: MEMBER_ID.into(), assignment: partitions });
    let sync = new!(SyncGroupRequest { group_id: group(), generation_id: 1, member_id: MEMBER_ID.into() });
    let sync = sync.with_protocol_type(Some("consumer".into())).with_protocol_name(Some("range".into()));
    it.send(sync.with_assignments(vec![assignment]));
    it.send(new!(HeartbeatRequest { group_id: group(), generation_id: 1, member_id: MEMBER_ID.into() }));
    it.commit(0, MEMBER_ID, 1);
    it.send(new!(DescribeGroupsRequest { groups: vec![group()] }));
    let member = new!(MemberIdentity { member_id: MEMBER_ID.into(), group_instance_id: instance });
    it.send(match it.version {
        ..3 => new!(LeaveGroupRequest { group_id: group(), member_id: member.member_id }),
        _ => new!(LeaveGroupRequest { group_id: group(), members: vec![member] }),
    });
}

fn consumer_group(it: &mut Session) {
    use consumer_group_heartbeat_request::*;
    let heartbeat = |member: &'static str, epoch| {
        new!(ConsumerGroupHeartbeatRequest {
            group_id: group(),
            member_id: member.into(),
            member_epoch: epoch
        })
    };
    it.create_topic(12);
    it.find_coordinator();
    for member in ["a", "b"] {
        let join = heartbeat(member, 0).with_rebalance_timeout_ms(1000).with_topic_partitions(Some(vec![]));
        it.send(match (it.version, member) {
            (1, "b") => join.with_subscribed_topic_regex(Some("(k|t{1,2})[a-z]*".into())),
            (1, _) => {
                join.with_subscribed_topic_names(Some(vec![topic()])).with_instance_id(Some("i".into()))
            }
            _ => join
                .with_subscribed_topic_names(Some(vec![topic()]))
                .with_server_assignor(Some("range".into())),
        });
    }
    let owned = new!(TopicPartitions { topic_id: TOPIC_ID, partitions: vec![0] });
    it.send(heartbeat("a", 1).with_topic_partitions(Some(vec![owned])));
    it.commit(9, "a", 2);
    it.send(new!(ConsumerGroupDescribeRequest { group_ids: vec![group()] }));
    it.send(
        heartbeat("a", -1 - i32::from(it.version)).with_instance_id((it.version > 0).then(|| "i".into())),
    );
}

fn share_group(it: &mut Session) {
    use {
        alter_share_group_offsets_request::*, delete_share_group_offsets_request::*,
        describe_share_group_offsets_request::*,
    };
    let heartbeat = |epoch| {
        new!(ShareGroupHeartbeatRequest { group_id: group(), member_id: "a".into(), member_epoch: epoch })
    };
    it.create_topic(12);
    it.find_coordinator();
    let moved = new!(AlterShareGroupOffsetsRequestTopic {
        topic_name: topic(),
        partitions: vec![Default::default()]
    });
    it.send(new!(AlterShareGroupOffsetsRequest { group_id: group(), topics: vec![moved] }));
    it.send(heartbeat(0).with_subscribed_topic_names(Some(vec![topic()])));
    it.send(heartbeat(2));
    share_session(it);
    it.send(new!(ShareGroupDescribeRequest { group_ids: vec![group()] }));
    let all = new!(DescribeShareGroupOffsetsRequestGroup { group_id: group(), topics: None });
    it.send(new!(DescribeShareGroupOffsetsRequest { groups: vec![all] }));
    it.send(heartbeat(-1));
    let deleted = new!(DeleteShareGroupOffsetsRequestTopic { topic_name: topic() });
    it.send(new!(DeleteShareGroupOffsetsRequest { group_id: group(), topics: vec![deleted] }));
    it.send(new!(DeleteGroupsRequest { groups_names: vec![group()] }));
}

/// Opens a share session, accepts the first record, and closes.
fn share_session(it: &mut Session) {
    use {share_acknowledge_request::*, share_fetch_request::FetchTopic};
    let asked = new!(FetchTopic { topic_id: TOPIC_ID, partitions: vec![Default::default()] });
    it.send(new!(ShareFetchRequest {
        group_id: Some(group()),
        member_id: Some("a".into()),
        max_wait_ms: 1,
        max_records: 10,
        topics: vec![asked],
    }));
    let accepted = new!(AcknowledgementBatch { acknowledge_types: vec![1] });
    let partition = new!(AcknowledgePartition { acknowledgement_batches: vec![accepted] });
    let acknowledged = new!(AcknowledgeTopic { topic_id: TOPIC_ID, partitions: vec![partition] });
    let request = new!(ShareAcknowledgeRequest { group_id: Some(group()), member_id: Some("a".into()) });
    it.send(request.clone().with_share_session_epoch(1).with_topics(vec![acknowledged]));
    it.send(request.with_share_session_epoch(-1));
}

fn offsets(it: &mut Session) {
    use {offset_delete_request::*, offset_fetch_request::*};
    it.create_topic(0);
    it.find_coordinator();
    it.commit(0, "", -1);
    let named = new!(OffsetFetchRequestTopic { name: topic(), partition_indexes: vec![0] });
    let all = new!(OffsetFetchRequestGroup { group_id: group(), topics: None });
    it.send(match it.version {
        ..8 => new!(OffsetFetchRequest { group_id: group(), topics: Some(vec![named]) }),
        _ => new!(OffsetFetchRequest { groups: vec![all] }),
    });
    it.send(ListGroupsRequest::default());
    let topic = new!(OffsetDeleteRequestTopic { name: topic(), partitions: vec![Default::default()] });
    it.send(new!(OffsetDeleteRequest { group_id: group(), topics: vec![topic] }));
    it.send(new!(DeleteGroupsRequest { groups_names: vec![group()] }));
}

fn topics(it: &mut Session) {
    use {
        create_partitions_request::*, create_topics_request::*, delete_records_request::*,
        delete_topics_request::*,
    };
    it.create_topic(0);
    let name = || TopicName("c".into());
    let config = new!(CreatableTopicConfig { name: "retention.ms".into(), value: Some("1000".into()) });
    let created = new!(CreatableTopic { name: name(), num_partitions: 2, replication_factor: 1 });
    it.send(new!(CreateTopicsRequest { topics: vec![created.with_configs(vec![config])] }));
    let grown = new!(CreatePartitionsTopic { name: name(), count: 3, assignments: None });
    it.send(new!(CreatePartitionsRequest { topics: vec![grown] }));
    let partition = new!(DeleteRecordsPartition { offset: i64::from(it.version == 0) });
    let trimmed = new!(DeleteRecordsTopic { name: topic(), partitions: vec![partition] });
    it.send(new!(DeleteRecordsRequest { topics: vec![trimmed] }));
    it.send(match it.version {
        ..6 => new!(DeleteTopicsRequest { topic_names: vec![name()] }),
        _ => new!(DeleteTopicsRequest { topics: vec![new!(DeleteTopicState { name: Some(name()) })] }),
    });
}

fn configs(it: &mut Session) {
    use {
        alter_configs_request as all, describe_configs_request::*, incremental_alter_configs_request as some,
    };
    it.create_topic(0);
    let config = new!(all::AlterableConfig { name: "segment.ms".into(), value: Some("1000".into()) });
    let resource = new!(all::AlterConfigsResource { resource_type: TOPIC, resource_name: topic().0 });
    it.send(new!(AlterConfigsRequest { resources: vec![resource.with_configs(vec![config])] }));
    let config = new!(some::AlterableConfig { name: "cleanup.policy".into(), value: Some("compact".into()) });
    let configs = vec![config.with_config_operation(it.version as i8)];
    let resource = new!(some::AlterConfigsResource { resource_type: TOPIC, resource_name: topic().0 });
    it.send(new!(IncrementalAlterConfigsRequest { resources: vec![resource.with_configs(configs)] }));
    let resources = [(TOPIC, "k"), (4, "1")].map(|(kind, name)| {
        new!(DescribeConfigsResource { resource_type: kind, resource_name: name.into() })
    });
    it.send(ListConfigResourcesRequest::default());
    it.send(new!(DescribeConfigsRequest { resources: resources.into() }));
}

fn cluster(it: &mut Session) {
    use offset_for_leader_epoch_request::*;
    it.create_topic(0);
    it.send(new!(ApiVersionsRequest {
        client_software_name: "a".into(),
        client_software_version: "1".into()
    }));
    let log = new!(describe_quorum_request::TopicData { partitions: vec![Default::default()] });
    let log = log.with_topic_name(string("__cluster_metadata").into());
    it.send(new!(DescribeQuorumRequest { topics: vec![log] }));
    let cursor = new!(describe_topic_partitions_request::Cursor { topic_name: topic() });
    it.send(new!(DescribeTopicPartitionsRequest { cursor: Some(cursor), response_partition_limit: 1 }));
    it.send(new!(UpdateFeaturesRequest { feature_updates: vec![Default::default()] }));
    it.send(UnregisterBrokerRequest::default());
    it.send(DescribeClusterRequest::default());
    it.send(new!(DescribeLogDirsRequest { topics: None }));
    it.send(ListPartitionReassignmentsRequest::default());
    let entity = vec![new!(alter_client_quotas_request::EntityData {
        entity_type: string("user"),
        entity_name: Some(string("other"))
    })];
    let ops =
        vec![new!(alter_client_quotas_request::OpData { key: string("producer_byte_rate"), value: 1e9 })];
    let quota = alter_client_quotas_request::EntryData::default().with_entity(entity).with_ops(ops);
    it.send(new!(AlterClientQuotasRequest { entries: vec![quota] }));
    it.send(DescribeClientQuotasRequest::default());
    let topic = new!(OffsetForLeaderTopic { topic: topic(), partitions: vec![Default::default()] });
    it.send(new!(OffsetForLeaderEpochRequest { topics: vec![topic] }));
}

fn placement(it: &mut Session) {
    use {alter_partition_reassignments_request::*, alter_replica_log_dirs_request::*};
    it.create_topic(0);
    let partition = new!(ReassignablePartition { replicas: Some(vec![BrokerId(1)]) });
    let reassigned = new!(ReassignableTopic { name: topic(), partitions: vec![partition] });
    it.send(new!(AlterPartitionReassignmentsRequest { topics: vec![reassigned] }));
    let elected = new!(elect_leaders_request::TopicPartitions { topic: topic(), partitions: vec![0] });
    it.send(new!(ElectLeadersRequest { topic_partitions: Some(vec![elected]) }));
    let moved = new!(AlterReplicaLogDirTopic { name: topic(), partitions: vec![0] });
    let dir = new!(AlterReplicaLogDir { path: "/log".into(), topics: vec![moved] });
    it.send(new!(AlterReplicaLogDirsRequest { dirs: vec![dir] }));
}

/// The user may write to a topic. In the filters, 1 and null match anything.
fn acls(it: &mut Session) {
    let acl = new!(create_acls_request::AclCreation {
        resource_type: TOPIC,
        resource_name: topic().0,
        principal: "User:ann".into(),
        host: "*".into(),
        operation: 4,
        permission_type: 3,
    });
    it.send(new!(CreateAclsRequest { creations: vec![acl] }));
    macro_rules! filter {
        ($($name:ident)::+) => {
            new!($($name)::+ { resource_type_filter: 1, operation: 1, permission_type: 1, host_filter: None })
                .with_resource_name_filter(Some(topic().0))
                .with_principal_filter(None)
        };
    }
    it.send(filter!(DescribeAclsRequest));
    it.send(new!(DeleteAclsRequest { filters: vec![filter!(delete_acls_request::DeleteAclsFilter)] }));
}

fn logins(it: &mut Session) {
    let (mechanism, messages): (_, &[&'static str]) = match it.version {
        0 => ("SCRAM-SHA-256", &["n,,n=bob,r=1", "c=biws,r=1,p=AA=="]),
        _ => ("PLAIN", &["\0ann\0ann-secret"]),
    };
    it.send_from(1, new!(SaslHandshakeRequest { mechanism: mechanism.into() }));
    messages.iter().for_each(|text| it.send(new!(SaslAuthenticateRequest { auth_bytes: (*text).into() })));
    if it.version > 0 {
        [topics, offsets][it.version as usize - 1](it);
    }
}

fn credentials(it: &mut Session) {
    use alter_user_scram_credentials_request::*;
    let upsertion = new!(ScramCredentialUpsertion {
        name: "bob".into(),
        mechanism: 1,
        iterations: 4096,
        salt: "salt".into(),
        salted_password: vec![1; 32].into(),
    });
    let deletion = new!(ScramCredentialDeletion { name: "bod".into(), mechanism: 1 });
    it.send(new!(AlterUserScramCredentialsRequest {
        upsertions: vec![upsertion],
        deletions: vec![deletion]
    }));
    it.send(DescribeUserScramCredentialsRequest::default());
}

#[test]
fn every_request_has_a_seed() {
    let frames = frames();
    for api in kafka::APIS {
        let start = [api.key as i16, api.max].map(i16::to_be_bytes).concat();
        assert!(frames.iter().any(|frame| frame.starts_with(&start)), "{api:?}");
    }
}
