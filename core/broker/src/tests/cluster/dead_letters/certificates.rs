//! A deny rule under either name of a certificate stops the dead letters that it has configured.

use types::acl::Resource;

use super::*;
use crate::api::certificate::Certificate;
use crate::api::request::NewPassword;

const SUBJECT: &str = "CN=alice,O=shop";
const COMMON_NAME: &str = "alice";
/// Another certificate with the same common name.
const NAMESAKE: &str = "CN=alice,O=other";

/// Everybody may do everything with the group and its topics.
fn open_fixture() -> Fixture {
    let mut fixture = Fixture::with_records(1);
    fixture.cluster.nodes[0].node.ctx.rt.config.certificates_have_two_names = true;
    fixture.add_target(create("dlq"));
    fixture.allow("*", Operation::All, ResourceType::Group, "g");
    fixture.allow("*", Operation::All, ResourceType::Topic, "*");
    let change = NewPassword::Create { username: COMMON_NAME.into(), permissions: NO_PERMISSIONS };
    fixture.succeed(Request::SetPassword { change, hash: "$hash$".into() });
    fixture
}

/// Without `other_name`, the user has logged in with a password.
fn configure_as(fixture: &mut Fixture, user: &str, other_name: Option<&str>) {
    let broker = &mut fixture.cluster.nodes[0];
    let mut session = match user {
        COMMON_NAME => broker.session(user),
        _ => Session::new(user.into(), Session::NO_ACCOUNT),
    };
    session.certificate = other_name.map(|name| Certificate { other_name: Some(name.into()) }.into());
    assert_eq!(broker.call_in_session(&session, set(of_group("g"), TARGET, "dlq")), Reply::DONE);
}

fn deny(fixture: &mut Fixture, user: &str, topic: &str) {
    let rule = Rule::deny(user, Operation::All, Resource::Topic(topic.as_bytes()));
    fixture.succeed(wire::Request::AddRules { rules: vec![rule] });
}

/// What a backup keeps of the group's user.
fn back_up(fixture: &mut Fixture) -> String {
    let reply = fixture.call(wire::Request::DescribeConfig { scope: ConfigScope::Cluster });
    let Reply::Ok(Payload::Policies(json)) = reply else { panic!("{reply:?}") };
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    json["dead_letter_users"]["g"].as_str().unwrap().to_owned()
}

fn restore(fixture: &mut Fixture, user: String) {
    fixture.succeed(unset(of_group("g"), TARGET));
    let settings = changes(&[(TARGET, Some("dlq"))]);
    let step =
        wire::backup::Request::ConfigureGroup { group: "g".into(), settings, dead_letter_user: user.into() };
    fixture.succeed(wire::Request::Backup(step));
}

/// Checks that the first record waits, and that nothing was written.
#[track_caller]
fn assert_denied_on(fixture: &mut Fixture, topic: &str) {
    fixture.reject(0..1);
    fixture.assert_waits(if topic == "t" { "may not consume" } else { "may not produce" });
    assert!(fixture.letters(0).is_empty());
}

#[test]
fn later_deny_rule_under_the_other_name_stops_dead_letters() {
    // Mapping rules have made the last name.
    for (user, other_name) in [(COMMON_NAME, SUBJECT), (SUBJECT, COMMON_NAME), ("shop", COMMON_NAME)] {
        for topic in ["t", "dlq"] {
            let mut fixture = open_fixture();
            configure_as(&mut fixture, user, Some(other_name));
            deny(&mut fixture, other_name, topic);
            assert_denied_on(&mut fixture, topic);
        }
    }
}

#[test]
fn deny_rule_for_another_subject_stops_neither_a_certificate_nor_a_password() {
    for other_name in [Some(SUBJECT), None] {
        let mut fixture = open_fixture();
        deny(&mut fixture, NAMESAKE, "t");
        configure_as(&mut fixture, COMMON_NAME, other_name);
        fixture.reject(0..1);
        fixture.await_finished(0, 0..1);
        assert_eq!(fixture.offsets(), [0]);
    }
}

#[test]
fn restore_keeps_the_other_name() {
    let mut fixture = open_fixture();
    configure_as(&mut fixture, "shop", Some(COMMON_NAME));
    let user = back_up(&mut fixture);
    restore(&mut fixture, user);
    deny(&mut fixture, COMMON_NAME, "t");
    assert_denied_on(&mut fixture, "t");
}

#[test]
fn name_alone_is_stopped_by_any_of_its_subjects_until_the_topic_is_set_again() {
    for topic in ["t", "dlq"] {
        let mut fixture = open_fixture();
        restore(&mut fixture, COMMON_NAME.to_owned());
        deny(&mut fixture, NAMESAKE, "unrelated");
        deny(&mut fixture, SUBJECT, topic);
        assert_denied_on(&mut fixture, topic);

        configure_as(&mut fixture, COMMON_NAME, None);
        fixture.await_finished(0, 0..1);
        assert_eq!(fixture.offsets(), [0]);
    }
}
