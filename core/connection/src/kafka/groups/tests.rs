//! Group requests as bytes, against a node.

use std::time::Duration;

use broker::ConnectionId;
use kafka::messages::join_group_request::JoinGroupRequestProtocol;
use kafka::messages::sync_group_request::SyncGroupRequestAssignment;

use super::*;
use crate::kafka::testing::Broker;

fn start() -> Broker {
    Broker::with(|config| config.set_period("group.initial.rebalance.delay.ms", Duration::ZERO))
}

fn id(group: &str) -> GroupId {
    GroupId(string(group))
}

fn join(group: &str, protocol_type: &str) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default().with_name(string("p"));
    JoinGroupRequest::default()
        .with_group_id(id(group))
        .with_session_timeout_ms(10_000)
        .with_protocol_type(string(protocol_type))
        .with_protocols(vec![protocol.with_metadata(consumer::subscription(&["t"]))])
}

fn described(broker: &mut Broker, client: ConnectionId, version: i16, group: &str) -> DescribedGroup {
    broker
        .call(client, version, DescribeGroupsRequest::default().with_groups(vec![id(group)]))
        .groups
        .remove(0)
}

fn leave(broker: &mut Broker, client: ConnectionId, version: i16, group: &str, member: &StrBytes) -> i16 {
    let mut request = LeaveGroupRequest::default().with_group_id(id(group));
    match version {
        ..3 => request.member_id = member.clone(),
        _ => request.members = vec![MemberIdentity::default().with_member_id(member.clone())],
    }
    let response = broker.call(client, version, request);
    response.members.first().map_or(response.error_code, |member| member.error_code)
}

#[test]
fn opaque_protocol_works_at_every_version() {
    let mut broker = start();
    let client = broker.connect("consumer");
    for version in 0..=9 {
        let group = &format!("grüppe {version}");
        let other = version.min(5);
        let mut joined = broker.call(client, version, join(group, "connect"));
        if version >= 4 {
            assert_eq!((joined.error_code, joined.generation_id), (ErrorCode::MemberIdRequired.code(), -1));
            joined = broker.call(client, version, join(group, "connect").with_member_id(joined.member_id));
        }
        let member = joined.member_id;
        assert_eq!((joined.error_code, joined.generation_id, &joined.leader), (0, 1, &member));
        let own = SyncGroupRequestAssignment::default()
            .with_member_id(member.clone())
            .with_assignment("tasks".into());
        let sync = SyncGroupRequest::default().with_group_id(id(group)).with_member_id(member.clone());
        assert_eq!(
            broker.call(client, other, sync.with_generation_id(1).with_assignments(vec![own])).assignment,
            "tasks"
        );
        let beat = HeartbeatRequest::default().with_group_id(id(group)).with_member_id(member.clone());
        let codes = [1, 2]
            .map(|it| broker.call(client, version.min(4), beat.clone().with_generation_id(it)).error_code);
        assert_eq!(codes, [0, ErrorCode::IllegalGeneration.code()]);

        let found = described(&mut broker, client, other, group);
        assert_eq!(
            [&*found.group_state, &found.protocol_data, &found.members[0].client_host],
            ["Stable", "p", "/192.0.2.1"]
        );
        let stable =
            broker.call(client, 5, ListGroupsRequest::default().with_states_filter(vec![string("STABLE")]));
        assert_eq!(Vec::from_iter(stable.groups.into_iter().map(|it| it.group_id)), [id(group)]);
        assert_eq!(
            broker.call(client, other, ListGroupsRequest::default()).groups.len(),
            version as usize + 1
        );
        let codes = [(); 2].map(|()| leave(&mut broker, client, other, group, &member));
        assert_eq!(codes, [0, ErrorCode::UnknownMemberId.code()]);
    }
    let missing = described(&mut broker, client, 5, "missing");
    assert_eq!((missing.error_code, &*missing.group_state), (0, "Dead"));
    assert_eq!(described(&mut broker, client, 6, "missing").error_code, ErrorCode::GroupIdNotFound.code());
}

#[test]
fn groups_and_transactional_ids_have_a_coordinator() {
    let mut broker = start();
    let client = broker.connect("consumer");
    let found = broker.call(client, 0, FindCoordinatorRequest::default().with_key(string("g")));
    assert_eq!((found.error_code, &*found.host, found.port), (0, "localhost", 9092));
    let request = FindCoordinatorRequest::default()
        .with_coordinator_keys(vec![string("a\nb"), string("g".repeat(32_767))]);
    for (key_type, expected) in [(0, [0, 0]), (1, [0, 0]), (9, [ErrorCode::InvalidRequest.code(); 2])] {
        let found = broker.call(client, 4, request.clone().with_key_type(key_type)).coordinators;
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.error_code)), expected);
    }
}

#[test]
fn another_users_group_needs_its_topics_or_a_grant() {
    let mut broker = start();
    let [admin, reader, writer] = ["admin", "consumer", "producer"].map(|user| broker.connect(user));
    let denied = ErrorCode::GroupAuthorizationFailed.code();
    let admitted = ErrorCode::MemberIdRequired.code();
    for (kind, outsider) in [("consumer", writer), ("connect", reader)] {
        let member = broker.call(admin, 3, join(kind, kind)).member_id;
        assert_eq!(broker.call(outsider, 5, join(kind, kind)).error_code, denied);
        assert_eq!(leave(&mut broker, outsider, 4, kind, &member), denied);
        assert_eq!(described(&mut broker, outsider, 5, kind).error_code, denied);
    }
    assert_eq!(broker.call(writer, 4, ListGroupsRequest::default()).groups, []);
    assert_eq!(broker.call(reader, 5, join("consumer", "consumer")).error_code, admitted);

    let [username, operation, pattern] = ["producer", "group", "con*"].map(|it| Some(Bytes::from(it)));
    broker.native(wire::Request::GrantAcl(wire::request::Acl { username, operation, pattern }));
    assert_eq!(broker.call(writer, 5, join("connect", "connect")).error_code, admitted);
    assert_eq!(broker.call(reader, 5, join("consumer", "consumer")).error_code, denied);
}

#[test]
fn made_up_groups_fill_only_their_users_share_and_leave_nothing_behind() {
    let mut broker = Broker::with(|config| config.position_bytes_max = 40_000);
    let [flooder, other] = ["admin", "consumer"].map(|user| broker.connect(user));
    let codes =
        Vec::from_iter((0..20).map(|it| broker.call(flooder, 5, join(&format!("g{it}"), "x")).error_code));
    assert_eq!(
        [codes[0], codes[19]],
        [ErrorCode::MemberIdRequired.code(), ErrorCode::CoordinatorNotAvailable.code()]
    );
    assert_eq!(broker.call(other, 5, join("g", "x")).error_code, codes[0]);
    assert!(broker.node.gauges().table_refusals[broker::budget::Table::KafkaGroups as usize] > 0);
    assert_eq!(
        broker.call(flooder, 5, join("g0", "x")).error_code,
        codes[0],
        "an existing group takes members"
    );
    assert_eq!(broker.call(other, 5, join("", "x")).error_code, ErrorCode::InvalidGroupId.code());
    broker.advance(Duration::from_secs(11));
    assert_eq!(broker.node.gauges().kafka_groups.bytes, 0);
}

#[test]
fn only_a_consumer_occupies_a_group_and_strangers_do_not_list_an_empty_one() {
    let mut broker = start();
    let [admin, reader, writer] = ["admin", "consumer", "producer"].map(|user| broker.connect(user));
    let member = broker.call(admin, 3, join("empty", "consumer")).member_id;
    leave(&mut broker, admin, 4, "empty", &member);
    for group in ["empty", "new"] {
        let refused = broker.call(writer, 3, join(group, "consumer"));
        assert_eq!(refused.error_code, ErrorCode::GroupAuthorizationFailed.code());
    }
    let [username, operation, pattern] = ["producer", "consume", "u"].map(|it| Some(Bytes::from(it)));
    broker.native(wire::Request::GrantAcl(wire::request::Acl { username, operation, pattern }));
    assert_eq!(
        [reader, writer].map(|it| broker.call(it, 4, ListGroupsRequest::default()).groups.len()),
        [1, 0]
    );
    assert_eq!(broker.call(writer, 3, join("new", "consumer")).error_code, 0);
}
