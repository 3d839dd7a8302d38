//! Offset requests as bytes, against a node, and how the native protocol sees their groups.

use std::time::Duration;

use broker::{ConnectionId, Dispatch, Event, Reply, Session};
use interface::api::kafka::Exchange;
use kafka::messages::join_group_request::JoinGroupRequestProtocol;
use kafka::messages::offset_delete_request::OffsetDeleteRequestPartition;
use kafka::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopic};
use kafka::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka::messages::{
    self, DescribeGroupsRequest, JoinGroupRequest, ListGroupsRequest, OffsetFetchRequest, SyncGroupRequest,
};
use kafka::{StrBytes, string};
use types::acl::{Resource, Rule};
use wire::request::{ResetGroup, SettingChanges, Subject};
use wire::{Payload, Request as Native, Str};

use super::*;
use crate::kafka::testing::{Broker, Ticket};

const RETENTION: Duration = Duration::from_secs(10);

/// A client of a broker whose topics `t` and `u` have two partitions each.
struct Client {
    broker: Broker,
    connection: ConnectionId,
}

fn id(group: &str) -> GroupId {
    GroupId(string(group))
}

fn name(name: &str) -> Str {
    Some(name.to_owned().into())
}

fn commit_of(group: &str, topic: &str, offsets: &[(i32, i64, &str)]) -> OffsetCommitRequest {
    let partitions = offsets.iter().map(|&(partition, offset, metadata)| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(partition)
            .with_committed_offset(offset)
            .with_committed_metadata(Some(string(metadata)))
    });
    let topic = OffsetCommitRequestTopic::default().with_name(messages::TopicName(string(topic)));
    OffsetCommitRequest::default()
        .with_group_id(id(group))
        .with_topics(vec![topic.with_partitions(partitions.collect())])
}

fn fetch_of(group: &str, topic: &str) -> OffsetFetchRequest {
    let topic = OffsetFetchRequestTopic::default().with_name(messages::TopicName(string(topic)));
    OffsetFetchRequest::default()
        .with_group_id(id(group))
        .with_topics(Some(vec![topic.with_partition_indexes(vec![0, 1, 1])]))
}

fn join_of(group: &str) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default().with_name(string("range"));
    JoinGroupRequest::default()
        .with_group_id(id(group))
        .with_session_timeout_ms(20_000)
        .with_protocol_type(string("consumer"))
        .with_protocols(vec![protocol.with_metadata(consumer::subscription(&["t"]))])
}

fn copy_of(source: &str, group: &str) -> ResetGroup {
    ResetGroup {
        topic: name("t"),
        group: name(group),
        cursor: None,
        source_group: name(source),
        force: true,
        dry_run: false,
    }
}

impl Client {
    fn start() -> Self {
        Self::with(|_| {})
    }

    fn with(configure: impl FnOnce(&mut broker::Config)) -> Self {
        let mut broker = Broker::with(|config| {
            config.set_period("group.initial.rebalance.delay.ms", Duration::ZERO);
            config.set_period("kafka.group.retention.ms", RETENTION);
            configure(config);
        });
        for topic in ["t", "u"].map(name) {
            let create = Native::CreateFixedTopic {
                topic,
                partitions: 2,
                settings: SettingChanges::default(),
                dry_run: false,
                assignments: Vec::new(),
            };
            assert_eq!(broker.native(create), Reply::Ok(Payload::Empty));
        }
        Self { connection: broker.connect("admin"), broker }
    }

    fn call<R: kafka::client::Request>(&mut self, version: i16, request: R) -> R::Response {
        self.broker.call(self.connection, version, request)
    }

    fn codes(&mut self, version: i16, commit: OffsetCommitRequest) -> Vec<i16> {
        self.call(version, commit).topics[0].partitions.iter().map(|it| it.error_code).collect()
    }

    fn commit(&mut self, group: &str, topic: &str, offset: i64) -> i16 {
        self.codes(9, commit_of(group, topic, &[(0, offset, ""), (1, offset, "")]))[0]
    }

    fn offsets(&mut self, group: &str, topic: &str) -> Vec<i64> {
        let response = self.call(7, fetch_of(group, topic));
        assert_eq!(response.error_code, 0);
        response.topics[0].partitions.iter().map(|it| it.committed_offset).collect()
    }

    /// Joins for `2 * RETENTION`, with partition 1 of `t`.
    fn join(&mut self, group: &str) -> StrBytes {
        let member = self.call(3, join_of(group)).member_id;
        let own = SyncGroupRequestAssignment::default()
            .with_member_id(member.clone())
            .with_assignment(consumer::assignment(&[("t", vec![1])]));
        let sync = SyncGroupRequest::default().with_group_id(id(group)).with_member_id(member.clone());
        assert_eq!(self.call(3, sync.with_generation_id(1).with_assignments(vec![own])).error_code, 0);
        member
    }

    fn delete(&mut self, group: &str) -> i16 {
        self.call(2, DeleteGroupsRequest::default().with_groups_names(vec![id(group)])).results[0].error_code
    }

    /// Deletes the offset of partition 0. Returns the codes of the group and of the partition.
    fn delete_offset(&mut self, group: &str, topic: &str) -> (i16, Option<i16>) {
        let topic = OffsetDeleteRequestTopic::default()
            .with_name(messages::TopicName(string(topic)))
            .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
        let response =
            self.call(0, OffsetDeleteRequest::default().with_group_id(id(group)).with_topics(vec![topic]));
        (response.error_code, response.topics.first().map(|it| it.partitions[0].error_code))
    }

    fn groups(&mut self) -> Vec<String> {
        self.call(5, ListGroupsRequest::default()).groups.iter().map(|it| it.group_id.to_string()).collect()
    }
}

#[test]
fn offsets_come_back_as_sent_at_every_version() {
    let mut client = Client::start();
    let group = &"ü ".repeat(85);
    for version in 1..=9 {
        let offset = i64::MAX - i64::from(version);
        let mut commit = commit_of(group, "t", &[(1, offset, "note")]);
        commit.topics[0].partitions[0].committed_leader_epoch = if version == 7 { 5 } else { -1 };
        assert_eq!(client.codes(version.max(2), commit), [0]);
        let found = client.call(version.min(7), fetch_of(group, "t")).topics.remove(0).partitions;
        let found =
            found.iter().map(|it| (it.committed_offset, it.committed_leader_epoch, it.metadata.as_deref()));
        let epoch = if version == 7 { 0 } else { -1 };
        assert_eq!(Vec::from_iter(found), [(-1, -1, Some("")), (offset, epoch, Some("note"))]);
    }
    assert_eq!(client.offsets(group, "missing"), [-1, -1]);
    client.commit(group, "u", 1);
    client.commit("z", "u", 1);
    for version in 8..=9 {
        let groups = [group, "z", "none"]
            .map(|it| OffsetFetchRequestGroup::default().with_group_id(id(it)).with_topics(None));
        let groups = client.call(version, OffsetFetchRequest::default().with_groups(groups.into())).groups;
        let counts = groups
            .iter()
            .map(|it| (it.error_code, Vec::from_iter(it.topics.iter().map(|it| it.partitions.len()))));
        assert_eq!(Vec::from_iter(counts), [(0, vec![1, 2]), (0, vec![2]), (0, vec![])]);
    }
}

#[test]
fn any_string_names_a_group_and_a_long_one_is_charged() {
    let mut client = Client::with(|config| config.position_bytes_max = 256 * 1024);
    let longest = |number: u32| format!("{number:032767}");
    for group in ["a\n\0 *", "..", "\u{202e}é", &longest(0)] {
        assert_eq!(client.codes(9, commit_of(group, "t", &[(0, 5, "")])), [0]);
        assert_eq!(client.offsets(group, "t"), [5, -1]);
    }
    let admitted = (1..12).filter(|number| client.commit(&longest(*number), "t", 1) == 0).count();
    assert!(admitted < 9, "{admitted} more names of 32 KiB fit into 256 KiB");
}

#[test]
fn bad_partitions_fail_alone_and_metadata_is_within_the_budget() {
    let mut client = Client::with(|config| config.position_bytes_max = 16 * 1024);
    let unknown = ErrorCode::UnknownTopicOrPartition.code();
    let long = &"x".repeat(4097);
    assert_eq!([client.commit("g", "missing", 1), client.commit("g", "a/b", 1)], [unknown; 2]);
    assert!(client.groups().is_empty());
    let commit = commit_of("g", "t", &[(2, 1, long.as_str()), (-1, 1, ""), (0, 1, long), (1, 1, &long[1..])]);
    assert_eq!(client.codes(9, commit), [unknown, unknown, ErrorCode::OffsetMetadataTooLarge.code(), 0]);
    let codes =
        [0, 1].map(|partition| client.codes(9, commit_of("g", "t", &[(partition, 2, &long[1..])]))[0]);
    assert_eq!(codes, [ErrorCode::CoordinatorNotAvailable.code(), 0]);
    assert_eq!(client.offsets("g", "t"), [-1, 2]);
}

#[test]
fn limit_of_metadata_counts_characters() {
    let mut client = Client::with(|_| {});
    let longest = "\u{20ac}".repeat(4096);
    let too_long = format!("{longest}x");
    let commit = commit_of("g", "t", &[(0, 1, too_long.as_str()), (1, 1, longest.as_str())]);
    assert_eq!(client.codes(9, commit), [ErrorCode::OffsetMetadataTooLarge.code(), 0]);
    assert_eq!(client.offsets("g", "t"), [-1, 1]);
}

#[test]
fn only_its_current_members_change_an_active_groups_offsets() {
    let mut client = Client::start();
    assert_eq!([client.commit("g", "t", 0), client.commit("g", "u", 0)], [0, 0]);
    let member = client.join("g");
    let codes = [1, 2].map(|generation| {
        let commit = commit_of("g", "t", &[(1, generation.into(), "")]).with_member_id(member.clone());
        client.codes(9, commit.with_generation_id_or_member_epoch(generation))[0]
    });
    assert_eq!(codes, [0, ErrorCode::IllegalGeneration.code()]);
    assert_eq!(client.commit("g", "t", 9), ErrorCode::UnknownMemberId.code());
    assert_eq!(client.delete("g"), ErrorCode::NonEmptyGroup.code());
    assert_eq!(client.delete_offset("g", "t"), (0, Some(ErrorCode::GroupSubscribedToTopic.code())));
    assert_eq!(client.delete_offset("g", "u"), (0, Some(0)));
    client.commit("other", "t", 0);
    let delete = Native::DeleteGroup { topic: name("t"), group: name("g"), force: true };
    let Reply::Ok(Payload::Layout(layout)) =
        client.broker.native(Native::DescribeLayout { topic: name("t") })
    else {
        panic!("no layout")
    };
    let record = types::RecordId { topic: layout.topic, range: types::RangeSeq(0), offset: types::Offset(0) };
    let skip = Native::SkipRecord { topic: name("t"), group: name("g"), id: name(&record.to_string()) };
    for request in [delete, Native::ResetGroup(copy_of("other", "g")), skip] {
        assert_eq!(client.broker.native(request), Reply::Failed(Reason::GroupActive));
    }
    assert_eq!([client.offsets("g", "t"), client.offsets("g", "u")], [[0, 1], [-1, 0]]);
}

#[test]
fn deletion_covers_all_topics_and_groups_with_only_offsets_and_frees_the_name() {
    let mut client = Client::start();
    let not_found = ErrorCode::GroupIdNotFound.code();
    assert_eq!([client.commit("a b", "t", 0), client.commit("a b", "u", 0)], [0, 0]);
    client.broker.native(Native::CreateGroup(copy_of("a b", "native")));
    assert_eq!(client.groups(), ["a b", "native"]);
    let described = client.call(5, DescribeGroupsRequest::default().with_groups(vec![id("native")]));
    assert_eq!((&*described.groups[0].group_state, client.offsets("native", "t")), ("Empty", vec![0, 0]));
    assert_eq!(["a b", "native", "a b"].map(|group| client.delete(group)), [0, 0, not_found]);
    assert_eq!((client.groups(), client.delete_offset("a b", "t")), (vec![], (not_found, None)));
    assert_eq!(client.commit("a b", "t", 3), 0);
    assert_eq!([client.offsets("a b", "t"), client.offsets("a b", "u")], [[3, 3], [-1, -1]]);
}

#[test]
fn added_partition_starts_at_its_first_offset_for_a_group_that_had_offsets() {
    let mut client = Client::start();
    client.broker.native(Native::CreateTopic { topic: name("v"), keyspace_bits: 0 });
    for group in ["commits", "deletes"] {
        assert_eq!(client.codes(9, commit_of(group, "v", &[(0, 0, "")])), [0]);
    }
    let grow = Native::AddPartitions { topic: name("v"), total: 2, dry_run: false, assignments: Vec::new() };
    assert_eq!(client.broker.native(grow), Reply::DONE);
    client.broker.produce_native("v", 0..32);
    assert_eq!(client.codes(9, commit_of("later", "v", &[(0, 0, "")])), [0]);
    let groups = ["commits", "deletes", "later"];
    assert_eq!(groups.map(|group| client.offsets(group, "v")[1]), [0, 0, -1]);
    let listed = client.call(7, fetch_of("commits", "v").with_topics(None));
    assert_eq!(listed.topics[0].partitions.len(), 1, "a mark is no commit");

    assert_eq!(client.codes(9, commit_of("commits", "v", &[(1, 1, "")])), [0]);
    let topic = OffsetDeleteRequestTopic::default()
        .with_name(messages::TopicName(string("v")))
        .with_partitions(vec![OffsetDeleteRequestPartition::default().with_partition_index(1)]);
    client.call(0, OffsetDeleteRequest::default().with_group_id(id("deletes")).with_topics(vec![topic]));
    assert_eq!(groups.map(|group| client.offsets(group, "v")[1]), [1, -1, -1]);
}

const KEPT: [i64; 2] = [0, 0];
const DELETED: [i64; 2] = [-1, -1];

/// A DeleteGroups that the node has begun to serve.
struct Deletion {
    group: String,
    connection: ConnectionId,
    ticket: Ticket<DeleteGroupsRequest>,
    /// For other requests. A login would let the deletion run to its end.
    session: Session,
}

/// Calls `interfere` once for each step of a deletion, each time with a new group that has offsets on both topics.
fn at_each_step_of_a_deletion(mut interfere: impl FnMut(&mut Client, Deletion)) {
    let mut client = Client::with(|config| {
        config.set_period("kafka.group.retention.ms", Duration::from_secs(86_400));
    });
    for steps in 0.. {
        let group = format!("g{steps}");
        assert_eq!([client.commit(&group, "t", 0), client.commit(&group, "u", 0)], [0, 0]);
        let connection = client.broker.connect("admin");
        let session = client.broker.session("admin");
        let request = DeleteGroupsRequest::default().with_groups_names(vec![id(&group)]);
        let ticket = client.broker.write(connection, 2, request);
        for _ in 0..steps {
            client.broker.advance_one_step();
        }
        if let Some(response) = client.broker.try_receive(&ticket) {
            return assert_eq!(response.results[0].error_code, 0);
        }
        interfere(&mut client, Deletion { group, connection, ticket, session });
    }
}

fn first_offsets(client: &mut Client, group: &str) -> [i64; 2] {
    ["t", "u"].map(|topic| client.offsets(group, topic)[0])
}

#[test]
fn join_during_a_deletion_finds_all_offsets_or_none() {
    at_each_step_of_a_deletion(|client, Deletion { group, ticket, .. }| {
        let joined = client.call(3, join_of(&group)).error_code;
        let deleted = client.broker.receive(&ticket).results[0].error_code;
        if deleted == ErrorCode::NonEmptyGroup.code() {
            assert_eq!((joined, first_offsets(client, &group)), (0, KEPT), "{group}");
            return;
        }
        assert_eq!((deleted, first_offsets(client, &group)), (0, DELETED), "{group}");
        if joined != 0 {
            assert_eq!(joined, ErrorCode::CoordinatorNotAvailable.code());
            client.join(&group);
        }
    });
}

#[test]
fn retry_finishes_an_interrupted_deletion_before_a_consumer_joins() {
    at_each_step_of_a_deletion(|client, Deletion { group, connection, session, .. }| {
        client.broker.disconnect(connection);
        if client.call(3, join_of(&group)).error_code != 0 {
            assert_eq!(client.commit(&group, "t", 0), ErrorCode::CoordinatorNotAvailable.code());
            assert_eq!((client.delete(&group), first_offsets(client, &group)), (0, DELETED), "{group}");
        } else if first_offsets(client, &group) != KEPT {
            // Only a finished deletion forgets the group's topics.
            let describe = GroupRequest { group: group.clone().into(), op: GroupOp::Describe };
            let request = Request::Group(describe).into();
            let reply = client.broker.ask(|id| Event::Request { id, session, request });
            let Some(GroupReply::Described { description }) = Request::reply(reply) else { panic!() };
            assert!(!description.used_topics.contains("u"), "{group}");
            assert_eq!(first_offsets(client, &group), DELETED, "{group}");
        }
    });
}

#[test]
fn abandoned_deletion_leaves_the_group_listed_until_a_repeat_finishes_it() {
    let mut unfinished = 0;
    at_each_step_of_a_deletion(|client, Deletion { group, connection, .. }| {
        let is_listed = |client: &mut Client| {
            let listed = client.call(4, ListGroupsRequest::default());
            listed.groups.iter().any(|it| it.group_id == id(&group))
        };
        client.broker.disconnect(connection);
        // As if the request had ended between its topics.
        client.broker.native(Native::DeleteGroup { topic: name("t"), group: name(&group), force: false });
        client.broker.advance(Duration::from_secs(50));
        if first_offsets(client, &group) != DELETED {
            unfinished += 1;
            assert_eq!(first_offsets(client, &group), [-1, 0], "{group}");
            assert!(is_listed(client), "{group}");
        }
        if is_listed(client) {
            assert_eq!(client.delete(&group), 0, "{group}");
        }
        assert_eq!((is_listed(client), first_offsets(client, &group)), (false, DELETED), "{group}");
    });
    assert!(unfinished > 3);
}

#[test]
fn deletion_that_its_retry_has_overtaken_leaves_the_next_group_alone() {
    let mut overtaken = 0;
    at_each_step_of_a_deletion(|client, Deletion { group, connection, ticket, .. }| {
        client.broker.paused = Some(connection);
        let has_begun = client.commit(&group, "t", 0) == ErrorCode::CoordinatorNotAvailable.code();
        if has_begun {
            assert_eq!(client.delete(&group), 0, "{group}");
            assert_eq!([client.commit(&group, "t", 7), client.commit(&group, "u", 7)], [0, 0]);
        }
        client.broker.paused = None;
        client.broker.receive(&ticket);
        if has_begun {
            overtaken += 1;
            assert_eq!(first_offsets(client, &group), [7, 7], "{group}");
            let described = client.call(5, DescribeGroupsRequest::default().with_groups(vec![id(&group)]));
            assert_eq!(&*described.groups[0].group_state, "Empty", "{group}");
            assert_eq!(client.commit(&group, "t", 8), 0, "{group}");
        }
    });
    assert!(overtaken > 3);
}

#[test]
fn deletion_that_a_native_consumer_stops_is_refused_only_if_it_has_deleted_nothing() {
    for member in [name("m"), None] {
        let mut refusals = 0;
        at_each_step_of_a_deletion(|client, Deletion { group, ticket, session, .. }| {
            let fetch = Native::Fetch(wire::request::Fetch {
                topic: name("u"),
                cursor: None,
                group: name(&group),
                member: member.clone(),
                max: 1,
                wait_ms: 0,
            });
            let Ok(Dispatch::Core(request)) = Dispatch::from_wire(fetch) else { panic!("it needs a driver") };
            client.broker.ask(|id| Event::Request { id, session, request });
            let deleted = client.broker.receive(&ticket).results[0].error_code;
            if deleted == ErrorCode::NonEmptyGroup.code() {
                refusals += 1;
                assert_eq!(first_offsets(client, &group), KEPT, "{group}");
                assert_eq!(client.call(3, join_of(&group)).error_code, 0);
            } else if deleted == 0 {
                assert_eq!(first_offsets(client, &group), DELETED, "{group}");
            } else {
                let retriable = ErrorCode::CoordinatorNotAvailable.code();
                assert_eq!([deleted, client.delete(&group)], [retriable; 2], "{group}");
            }
        });
        assert!(refusals > 0);
    }
}

#[test]
fn deletion_that_is_denied_on_one_topic_deletes_nothing() {
    let mut client = Client::start();
    assert_eq!([client.commit("g", "t", 0), client.commit("g", "u", 0)], [0, 0]);
    for (operation, pattern) in [("group", "g"), ("consume", "t"), ("produce", "u")] {
        let grant = wire::request::Acl {
            username: name("nobody"),
            operation: name(operation),
            pattern: name(pattern),
        };
        assert_eq!(client.broker.native(Native::GrantAcl(grant)), Reply::DONE);
    }
    for resumes_that_of_another_user in [false, true] {
        if resumes_that_of_another_user {
            let request = Request::Group(GroupRequest { group: "g".into(), op: GroupOp::BeginDelete }).into();
            let session = client.broker.session("admin");
            let reply = client.broker.ask(|id| broker::Event::Request { id, session, request });
            assert!(matches!(Request::reply(reply), Some(GroupReply::Described { .. })));
        }
        let admin = std::mem::replace(&mut client.connection, client.broker.connect("nobody"));
        assert_eq!(client.delete("g"), ErrorCode::GroupAuthorizationFailed.code());
        client.connection = admin;
        assert_eq!(first_offsets(&mut client, "g"), KEPT);
    }
}

#[test]
fn deletion_stores_a_fence_on_a_topic_whose_first_commit_may_be_in_flight() {
    check_fence_after_commits_to(0);
    check_fence_after_commits_to(128);
}

fn check_fence_after_commits_to(other_topics: usize) {
    let mut client = Client::start();
    for number in 0..other_topics {
        let topic = format!("other{number}");
        client.broker.native(Native::CreateTopic { topic: name(&topic), keyspace_bits: 0 });
        assert_eq!(client.commit("g", &topic, 1), 0);
    }
    // The row is gone, as if the commit had not arrived yet.
    client.commit("g", "t", 1);
    client.broker.native(Native::DeleteGroup { topic: name("t"), group: name("g"), force: false });
    let export = || Native::Backup(wire::backup::Request::Export { topic: "t".into() });
    let before = client.broker.native(export());
    assert_eq!(client.broker.native(export()), before);
    // This user may delete the group, but sees none of its topics.
    let rules = vec![Rule::allow("nobody", Operation::Delete, Resource::Group(b"g"))];
    assert_eq!(client.broker.native(Native::AddRules { rules }), Reply::DONE);
    client.connection = client.broker.connect("nobody");
    assert_eq!(client.delete("g"), 0);
    assert_ne!(client.broker.native(export()), before);
}

#[test]
fn offsets_need_access_to_the_topic_and_deletions_need_a_grant() {
    let [topic, group] =
        [ErrorCode::TopicAuthorizationFailed, ErrorCode::GroupAuthorizationFailed].map(|it| it.code());
    let mut client = Client::start();
    client.connection = client.broker.connect("consumer");
    assert_eq!(
        [client.commit("g", "t", 1), client.delete("g"), client.delete_offset("g", "t").0],
        [0, group, group]
    );
    client.connection = client.broker.connect("nobody");
    assert_eq!(client.commit("g", "t", 2), topic);
    let found = &client.call(7, fetch_of("g", "t")).topics[0].partitions[0];
    assert_eq!((found.error_code, found.committed_offset), (topic, -1));
    assert!(client.call(7, fetch_of("g", "t").with_topics(None)).topics.is_empty());

    let mut client = Client::with(|config| config.set("group.acl.strict", true));
    client.commit("g", "t", 1);
    client.connection = client.broker.connect("consumer");
    assert_eq!([client.commit("g", "t", 2), client.call(7, fetch_of("g", "t")).error_code], [group; 2]);
    assert!(client.groups().is_empty());
}

#[test]
fn unknown_offsets_are_an_error_of_the_group_and_of_every_partition() {
    let mut client = Client::start();
    let loading = ErrorCode::CoordinatorLoadInProgress.code();
    client.commit("g", "t", 1);
    client.broker.failure = Some(Reason::Unavailable);
    let response = client.call(7, fetch_of("g", "t"));
    let partitions = &response.topics[0].partitions;
    assert_eq!([response.error_code, partitions[0].error_code, partitions[1].error_code], [loading; 3]);
    let patient = client.broker.send(client.connection, 7, fetch_of("g", "t"));
    client.broker.failure = None;
    assert_eq!(client.broker.receive(&patient).topics[0].partitions[0].committed_offset, 1);
}

#[test]
fn offsets_expire_after_the_last_member_and_the_last_commit_unless_they_are_native() {
    let mut client = Client::start();
    let groups = ["idle", "committing", "joined", "native"];
    groups[..3].iter().for_each(|group| assert_eq!(client.commit(group, "t", 0), 0));
    client.broker.native(Native::CreateGroup(copy_of("idle", "native")));
    client.join("joined");
    for expected in [[0, 0, 0, 0], [-1, 0, 0, 0], [-1, 0, 0, 0], [-1, 0, -1, 0]] {
        client.broker.advance(RETENTION * 9 / 10);
        assert_eq!(groups.map(|group| client.offsets(group, "t")[0]), expected);
        client.commit("committing", "t", 0);
    }
    assert_eq!(client.groups(), ["committing", "native"]);
}

#[test]
fn native_requests_show_kafka_members_and_offsets_beyond_the_end() {
    let mut client = Client::start();
    client.commit("g", "t", i64::MAX);
    let member = client.join("g");
    let topic = || name("t");
    let group = || name("g");
    client.broker.advance(Duration::from_secs(1));
    let requests = [
        Native::DescribeGroup { topic: topic(), group: group() },
        Native::DescribeKafkaGroup { topic: topic(), group: group() },
        Native::Explain(Subject::Group { topic: topic(), group: group() }),
    ];
    let replies = requests.map(|request| client.broker.native(request));
    let [
        Reply::Ok(Payload::Group(info)),
        Reply::Ok(Payload::KafkaGroup(Some(kafka))),
        Reply::Ok(Payload::Explanation(why)),
    ] = &replies
    else {
        panic!("{replies:?}")
    };
    let listed = &info.members[0];
    assert_eq!((&listed.name[..], listed.ranges, listed.idle_ms, info.lag), (member.as_bytes(), 1, 1000, 0));
    assert_eq!([&kafka.state, &kafka.assignor, &kafka.members[0].host], ["Stable", "range", "192.0.2.1"]);
    assert_eq!(kafka.members[0].partitions, [1]);
    assert_eq!(why.cause, "position_beyond_end");
}

#[test]
fn group_with_native_members_is_a_stable_group_of_consumers() {
    let mut client = Client::start();
    client.commit("committed", "t", 0);
    for group in ["committed", "new"] {
        let topic = name("t");
        let member = name("m");
        let fetch =
            wire::request::Fetch { topic, cursor: None, group: name(group), member, max: 1, wait_ms: 1000 };
        client.broker.native(Native::Fetch(fetch));
        let found =
            client.call(5, DescribeGroupsRequest::default().with_groups(vec![id(group)])).groups.remove(0);
        assert_eq!(
            [&*found.group_state, &found.protocol_type, &found.members[0].member_id],
            ["Stable", "consumer", "m"]
        );
        assert_eq!(found.members[0].member_assignment, consumer::assignment(&[("t", vec![0, 1])]));
    }
    let stable = ListGroupsRequest::default().with_states_filter(vec![string("Stable")]);
    assert_eq!(client.call(5, stable).groups.len(), 2);
}

#[test]
fn offset_from_an_earlier_topic_of_the_name_is_not_committed() {
    let Client { mut broker, connection } = Client::start();
    assert_eq!(broker.native(Native::PurgeTopic { topic: name("t"), id: None, force: false }), Reply::DONE);
    assert_eq!(broker.native(Native::CreateTopic { topic: name("t"), keyspace_bits: 0 }), Reply::DONE);
    let commit_in = |broker: &mut Broker, epoch: i32, offset: i64| {
        let mut request = commit_of("g", "t", &[(0, offset, "")]);
        request.topics[0].partitions[0].committed_leader_epoch = epoch;
        ErrorCode::try_from_code(broker.call(connection, 8, request).topics[0].partitions[0].error_code)
    };
    assert_eq!(commit_in(&mut broker, 0, 5), None, "an unknown client may always send epoch 0");
    let hello = messages::ApiVersionsRequest::default()
        .with_client_software_name(string("apache-kafka-java"))
        .with_client_software_version(string("3.9.0"));
    assert_eq!(broker.call(connection, 3, hello).error_code, 0);
    for (epoch, offset) in [(0, 0), (-1, 6), (1, 7)] {
        assert_eq!(commit_in(&mut broker, epoch, offset), None, "offset {offset} in epoch {epoch}");
    }
    assert_eq!(commit_in(&mut broker, 0, 200), Some(ErrorCode::UnknownMemberId));
    let found = broker.call(connection, 7, fetch_of("g", "t")).topics.remove(0).partitions.remove(0);
    assert_eq!((found.committed_offset, found.committed_leader_epoch), (7, 1));
}

#[test]
fn consumer_with_an_unreadable_subscription_keeps_all_offsets() {
    let mut client = Client::start();
    client.commit("g", "t", 0);
    let join = JoinGroupRequest::default()
        .with_group_id(id("g"))
        .with_session_timeout_ms(20_000)
        .with_protocol_type(string("consumer"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(string("range"))]);
    assert_eq!(client.call(3, join).error_code, 0);
    assert_eq!(client.delete_offset("g", "t"), (0, Some(ErrorCode::GroupSubscribedToTopic.code())));
}
