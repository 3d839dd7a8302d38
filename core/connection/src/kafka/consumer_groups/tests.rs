use std::time::Duration;

use kafka::messages::create_topics_request::CreatableTopic;
use kafka::messages::join_group_request::JoinGroupRequestProtocol;
use kafka::messages::leave_group_request::MemberIdentity;
use kafka::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka::messages::{CreateTopicsRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest};

use super::*;
use crate::kafka::testing::Broker;

fn call<R: kafka::client::Request>(broker: &mut Broker, user: &str, version: i16, request: R) -> R::Response {
    let connection = broker.connect(user);
    broker.call(connection, version, request)
}

fn create(broker: &mut Broker, name: &str) -> Uuid {
    let topic = CreatableTopic::default()
        .with_name(string(name).into())
        .with_num_partitions(2)
        .with_replication_factor(1);
    call(broker, "admin", 7, CreateTopicsRequest::default().with_topics(vec![topic])).topics[0].topic_id
}

fn beat(epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(string("g").into())
        .with_member_id(string("m"))
        .with_member_epoch(epoch)
}

fn join() -> ConsumerGroupHeartbeatRequest {
    beat(JOINING)
        .with_rebalance_timeout_ms(60_000)
        .with_topic_partitions(Some(vec![]))
        .with_subscribed_topic_names(Some(vec![string("t").into()]))
}

fn join_by(pattern: &str) -> ConsumerGroupHeartbeatRequest {
    join().with_subscribed_topic_names(None).with_subscribed_topic_regex(Some(string(pattern)))
}

fn topics(response: &ConsumerGroupHeartbeatResponse) -> SortedSet<Uuid> {
    response.assignment.as_ref().unwrap().topic_partitions.iter().map(|it| it.topic_id).collect()
}

fn description(broker: &mut Broker, user: &str) -> described::DescribedGroup {
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![string("g").into()]);
    call(broker, user, 1, request).groups.remove(0)
}

#[test]
fn first_reply_assigns_partitions_and_strangers_stay_out() {
    let broker = &mut Broker::start();
    let topic = create(broker, "t");
    let joined = call(broker, "consumer", 0, join().with_member_id(string("")));
    assert_eq!((topics(&joined), joined.member_epoch), ([topic].into(), 1));
    assert_eq!(joined.heartbeat_interval_ms, 5000, "librdkafka's timeout for a heartbeat");
    let group = description(broker, "consumer");
    let id = joined.member_id.unwrap();
    assert_eq!((&*group.group_state, &*group.assignor_name), ("Stable", "uniform"));
    assert!(!id.is_empty() && group.members[0].member_id == id);
    assert_eq!(group.members[0].assignment.topic_partitions[0].partitions, [0, 1]);

    let denied = ErrorCode::GroupAuthorizationFailed.code();
    assert_eq!(description(broker, "nobody").error_code, denied);
    assert_eq!(call(broker, "nobody", 1, beat(-1).with_member_id(id.clone())).error_code, denied);
    let members = vec![MemberIdentity::default().with_member_id(id)];
    let remove = LeaveGroupRequest::default().with_group_id(string("g").into()).with_members(members);
    assert_eq!(call(broker, "nobody", 5, remove.clone()).error_code, denied);
    assert_eq!(call(broker, "admin", 5, remove).members[0].error_code, 0);
    assert_eq!(&*description(broker, "admin").group_state, "Empty");
}

#[test]
fn refused_heartbeats_create_no_group() {
    let broker = &mut Broker::start();
    for (user, request, error) in [
        ("admin", join().with_member_id(string("")), ErrorCode::InvalidRequest),
        ("admin", join().with_topic_partitions(None), ErrorCode::InvalidRequest),
        ("admin", join().with_subscribed_topic_names(None), ErrorCode::InvalidRequest),
        ("admin", beat(RESTARTING), ErrorCode::InvalidRequest),
        ("admin", beat(3), ErrorCode::UnknownMemberId),
        ("admin", join().with_server_assignor(Some(string("sticky"))), ErrorCode::UnsupportedAssignor),
        ("admin", join_by("["), ErrorCode::InvalidRegularExpression),
        ("producer", join(), ErrorCode::TopicAuthorizationFailed),
    ] {
        assert_eq!(call(broker, user, 1, request.clone()).error_code, error.code(), "{request:?}");
    }
    assert_eq!(description(broker, "admin").error_code, ErrorCode::GroupIdNotFound.code());
}

#[test]
fn pattern_finds_the_topics_that_the_user_may_consume() {
    let broker = &mut Broker::start();
    let [first, _] = ["t1", "not1"].map(|name| create(broker, name));
    assert_eq!(topics(&call(broker, "consumer", 1, join_by("t."))), [first].into());
    let second = create(broker, "t2");
    broker.advance(Duration::from_secs(5));
    assert_eq!(topics(&call(broker, "consumer", 1, beat(1))), [first, second].into());

    call(broker, "consumer", 1, join_by("t.").with_member_id(string("n")));
    let third = create(broker, "t3");
    broker.advance(Duration::from_secs(5));
    call(broker, "consumer", 1, beat(2).with_subscribed_topic_regex(Some(string("t."))));
    for member in description(broker, "admin").members {
        assert!(member.target_assignment.topic_partitions.iter().any(|it| it.topic_id == third));
    }
    assert!(topics(&call(broker, "consumer", 1, join_by(""))).is_empty());
    let [username, operation, pattern] = ["nobody", "group", "h"].map(|it| Some(bytes::Bytes::from(it)));
    broker.native(wire::Request::GrantAcl(wire::request::Acl { username, operation, pattern }));
    assert!(topics(&call(broker, "nobody", 1, join_by("t.").with_group_id(string("h").into()))).is_empty());
}

#[test]
fn named_topics_are_assigned_before_those_of_a_pattern() {
    let broker = &mut Broker::start();
    let [named, matching] = ["t", "u1"].map(|name| create(broker, name));
    let both = |pattern: &str| join().with_subscribed_topic_regex(Some(string(pattern)));
    assert_eq!(call(broker, "consumer", 1, both("[")).error_code, ErrorCode::InvalidRegularExpression.code());
    assert_eq!(topics(&call(broker, "consumer", 1, both(r"[\w-.]\pN+"))), [named].into());
    broker.advance(Duration::from_secs(5));
    assert_eq!(topics(&call(broker, "consumer", 1, beat(1))), [named, matching].into());
}

#[test]
fn group_changes_its_protocol_unless_its_assignor_sends_more_than_partitions() {
    let some = &b"\0\0\0\x01x"[..];
    for (assignor, user_data) in [("range", &[0_u8; 4][..]), ("cooperative-sticky", some), ("stream", some)] {
        let broker = &mut Broker::start();
        create(broker, "t");
        let protocol = JoinGroupRequestProtocol::default().with_name(string(assignor));
        let classic = JoinGroupRequest::default()
            .with_group_id(string("g").into())
            .with_session_timeout_ms(10_000)
            .with_protocol_type(string("consumer"))
            .with_protocols(vec![protocol.with_metadata(kafka::consumer::subscription(&["t"]))]);
        let id = call(broker, "admin", 0, classic.clone()).member_id;
        let all = kafka::consumer::assignment(&[("t", vec![0, 1])]);
        let own = SyncGroupRequestAssignment::default()
            .with_member_id(id.clone())
            .with_assignment([&all[..all.len() - 4], user_data].concat().into());
        let sync = SyncGroupRequest::default().with_group_id(string("g").into()).with_member_id(id.clone());
        call(broker, "admin", 3, sync.clone().with_generation_id(1).with_assignments(vec![own]));

        let joined = call(broker, "admin", 1, join());
        if assignor == "stream" {
            assert_eq!(joined.error_code, ErrorCode::GroupIdNotFound.code());
            assert!(joined.error_message.unwrap().contains("custom assignor"));
            continue;
        }
        assert!(topics(&joined).is_empty());
        let members = description(broker, "admin").members;
        assert_eq!([members[0].member_type, members[1].member_type], [CONSUMER_MEMBER, CLASSIC_MEMBER]);
        assert_eq!(call(broker, "admin", 0, classic.clone().with_member_id(id.clone())).generation_id, 2);
        let kept = call(broker, "admin", 3, sync.with_generation_id(2)).assignment;
        assert_eq!(kept, kafka::consumer::assignment(&[("t", vec![0])]));
        assert_eq!(topics(&call(broker, "admin", 1, beat(2))).len(), 1);

        call(broker, "admin", 1, beat(-1));
        let rejoined = call(broker, "admin", 0, classic.with_member_id(id.clone()));
        assert_eq!((rejoined.generation_id, rejoined.leader), (3, id));
    }
}

#[test]
fn description_needs_the_group_and_its_topics() {
    let broker = &mut Broker::start();
    create(broker, "t");
    call(broker, "consumer", 1, join());
    for (operation, error) in
        [("describe_group", ErrorCode::TopicAuthorizationFailed.code()), ("describe", 0)]
    {
        let [username, operation, pattern] =
            ["nobody", operation, "*"].map(|it| Some(bytes::Bytes::from(it)));
        broker.native(wire::Request::GrantAcl(wire::request::Acl { username, operation, pattern }));
        assert_eq!(description(broker, "nobody").error_code, error);
    }
}

#[test]
fn librdkafka_repeats_an_incomplete_join() {
    let broker = &mut Broker::start();
    for (software, error) in
        [("librdkafka", ErrorCode::CoordinatorNotAvailable), ("other", ErrorCode::InvalidRequest)]
    {
        let connection = broker.connect("admin");
        let hello = messages::ApiVersionsRequest::default().with_client_software_name(string(software));
        broker.call(connection, 3, hello.with_client_software_version(string("2")));
        let incomplete = join().with_rebalance_timeout_ms(-1).with_topic_partitions(None);
        assert_eq!(broker.call(connection, 1, incomplete).error_code, error.code());
    }
}
