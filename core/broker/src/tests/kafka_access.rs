//! What the grants of a monitoring user allow, and what they do not.

use super::kafka_fetch::{at, kafka_fetch, list, results};
use super::*;
use crate::api::kafka::fetch::Target;
use crate::api::kafka::groups::{self, Committer, GroupOp, GroupReply, GroupRequest};
use crate::api::kafka::{Exchange, offsets};

const MONITOR: Permissions = Permissions { admin: false, produce: false, consume: false };

fn grant(broker: &mut TestBroker, user: String, operation: &'static str, pattern: &'static str) {
    let acl = wire::request::Acl {
        username: Some(user.into()),
        operation: name(operation),
        pattern: name(pattern),
    };
    assert_eq!(broker.call(wire::Request::GrantAcl(acl)), Reply::DONE);
}

fn is_denied(broker: &mut TestBroker, request: impl Into<Request>) -> bool {
    broker.call_as(MONITOR, request.into()) == failed(Reason::PermissionDenied)
}

#[test]
fn describing_a_topic_shows_neither_records_nor_settings() {
    let broker = &mut TestBroker::with_topic();
    let setup = || wire::Request::DescribeSetup { topic: name("t") };
    grant(broker, user_with(MONITOR), "create", "t");
    assert!(is_denied(broker, list(Target::End)));
    assert!(is_denied(broker, wire::Request::Routes { topic: name("t") }));
    grant(broker, user_with(MONITOR), "describe", "t");
    assert!(!is_denied(broker, list(Target::End)) && is_denied(broker, setup()));
    grant(broker, user_with(MONITOR), "describe_configs", "t");
    assert!(!is_denied(broker, setup()));
    assert!(is_denied(broker, produce("t", &["a"])) && is_denied(broker, Request::Fetch(fetch("t"))));
    let read = kafka_fetch(&[at(broker, 0)], 0);
    assert!(results(broker.call_as(MONITOR, read.into()))[0].is_err());
}

#[test]
fn describing_a_group_allows_no_part_in_it() {
    let broker = &mut TestBroker::with_topic();
    let of_group = |op| groups::Request::Group(GroupRequest { group: "g".into(), op });
    let commit = of_group(GroupOp::Commit {
        by: Committer {
            member: "".into(),
            instance: None,
            generation: -1,
            knows_member_epochs: false,
            leader_epoch: None,
            topic_id: None,
            transaction: None,
        },
        topic: types::TopicName::new(b"t").unwrap(),
        offsets: [(0, offsets::CommittedOffset { offset: 0, ..offsets::CommittedOffset::none() })].into(),
    });
    let positions = || offsets::Request::Fetch { group: types::GroupName::new(b"g").unwrap(), topics: None };
    broker.call(commit.clone());
    grant(broker, "owner".to_owned(), "group", "g");
    assert!(is_denied(broker, of_group(GroupOp::Describe)) && is_denied(broker, positions()));

    grant(broker, user_with(MONITOR), "describe_group", "g");
    let mut ask = |it: groups::Request| groups::Request::reply(broker.call_as(MONITOR, it.into())).unwrap();
    assert!(matches!(ask(of_group(GroupOp::Describe)), GroupReply::Described { .. }));
    assert!(matches!(ask(groups::Request::List { after: None }), GroupReply::Listed(it) if it.len() == 1));
    assert!(!is_denied(broker, positions()));
    grant(broker, user_with(MONITOR), "consume", "t");
    for change in [commit, of_group(GroupOp::Leave(Vec::new())), of_group(GroupOp::Delete)] {
        assert!(is_denied(broker, change));
    }
}

#[test]
fn transaction_grant_reserves_its_ids_and_no_group_grant_opens_them() {
    use crate::api::kafka::transactions::{self as api, Op};
    let broker = &mut TestBroker::with_topic();
    let [init, describe] = [Op::Init { timeout_ms: 1000, current: None }, Op::Describe]
        .map(|op| api::Request::Coordinator(types::GroupName::new(b"x1").unwrap(), op));
    let succeeds = |broker: &mut TestBroker, request: &api::Request| {
        let reply = api::Request::reply(broker.call_as(MONITOR, request.clone().into()));
        matches!(reply, Some(api::Reply::Producer(_) | api::Reply::Described(..)))
    };
    grant(broker, "owner".to_owned(), "transaction", "x*");
    for (operation, expected) in [
        ("produce", [false, false]),
        ("group", [false, false]),
        ("describe_transaction", [false, true]),
        ("transaction", [true, true]),
    ] {
        grant(broker, user_with(MONITOR), operation, "*");
        assert_eq!([&init, &describe].map(|it| succeeds(broker, it)), expected, "{operation}");
        broker.call(init.clone());
    }
}

#[test]
fn finding_a_transaction_coordinator_needs_a_grant_on_the_id() {
    for (operation, is_allowed) in [("group", false), ("describe_transaction", true), ("transaction", true)] {
        let broker = &mut TestBroker::with_topic();
        grant(broker, "owner".to_owned(), "group", "x*");
        grant(broker, "owner".to_owned(), "transaction", "x*");
        grant(broker, user_with(MONITOR), operation, "x*");
        let id = "x1".into();
        let listener = Default::default();
        let find = groups::Request::FindTransactionCoordinator { id, listener };
        assert_eq!(is_denied(broker, find), !is_allowed, "{operation}");
    }
}
