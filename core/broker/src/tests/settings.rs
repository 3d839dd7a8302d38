//! Showing and changing settings: their sources, what a policy forbids, validation and permissions.

use metadata::cluster::Policy;
use types::settings::*;
use wire::request::ConfigScope;

use super::policies::{alter, bind, changes, define, max_age};
use super::{
    InMemory, NO_PERMISSIONS, Payload, Permissions, Reason, Reply, Request, TestBroker, create, failed, name,
};

pub(super) fn of_topic(topic: &'static str) -> ConfigScope {
    ConfigScope::Topic(name(topic))
}

pub(super) fn of_policy(policy: &'static str) -> ConfigScope {
    ConfigScope::Policy(name(policy))
}

fn configure(
    scope: ConfigScope,
    settings: &[(&'static str, Option<&'static str>)],
    dry_run: bool,
) -> Request {
    wire::Request::Configure { scope, settings: changes(settings), dry_run }.into()
}

pub(super) fn set(scope: ConfigScope, setting: &'static str, value: &'static str) -> Request {
    configure(scope, &[(setting, Some(value))], false)
}

pub(super) fn unset(scope: ConfigScope, setting: &'static str) -> Request {
    configure(scope, &[(setting, None)], false)
}

/// A setting in the reply to `describe_config`, as `VALUE SOURCE`.
pub(super) fn value_in(reply: Reply, setting: &str) -> String {
    let Reply::Ok(Payload::Policies(json)) = reply else { panic!("{reply:?}") };
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    let found = json["settings"].as_array().unwrap().iter().find(|entry| entry["name"] == setting).unwrap();
    format!("{} {}", found["value"].as_str().unwrap(), found["source"].as_str().unwrap())
}

fn value(broker: &mut TestBroker, scope: ConfigScope, setting: &str) -> String {
    value_in(broker.call(wire::Request::DescribeConfig { scope }), setting)
}

#[test]
fn each_scope_overrides_the_wider_ones_and_retention_uses_what_is_shown() {
    let broker = &mut TestBroker::new_on(InMemory, |config| config.set("retention.ms", 9));
    assert_eq!(broker.call(define("p", max_age(7))), Reply::DONE);
    for (request, shown, enforced) in [
        (create("t"), "9 environment", Some(9)),
        (set(ConfigScope::Cluster, RETENTION_MS, "8"), "8 cluster", Some(8)),
        (alter("t", CLEANUP_POLICY, "compact"), "-1 topic", None),
        (alter("t", RETENTION_MS, " 5"), "5 topic", None),
        (unset(of_topic("t"), CLEANUP_POLICY), "5 topic", Some(5)),
        (bind("t", Some("p")), "7 policy", Some(7)),
        (set(of_policy("p"), RETENTION_MS, "-1"), "-1 policy", None),
        (unset(of_policy("p"), RETENTION_MS), "5 topic", Some(5)),
        (unset(of_topic("t"), RETENTION_MS), "8 cluster", Some(8)),
        (unset(ConfigScope::Cluster, RETENTION_MS), "9 environment", Some(9)),
        (wire::Request::DeletePolicy { name: name("p"), force: true }.into(), "-1 undefined_policy", None),
    ] {
        assert_eq!(broker.call(request), Reply::DONE);
        assert_eq!(value(broker, of_topic("t"), RETENTION_MS), shown);
        let topic = broker.root_range().topic;
        assert_eq!(
            crate::metadata::retention_rules::retention_bounds(&broker.node.ctx.meta, topic).age_max,
            enforced
        );
    }
    assert_eq!(broker.call(alter("t", RETENTION_MS, "5")), failed(Reason::PolicyViolation));
}

#[test]
fn change_that_the_policy_would_defeat_is_refused_whole() {
    let one = |setting, value: &str| Policy::default().with(setting, value);
    let by_groups = one(UNREAD_RETENTION_MS, "9");
    for (policy, setting, defeated, honoured) in [
        (max_age(3_600_000), RETENTION_MS, "-1", Some("3600000")),
        (max_age(3_600_000), RETENTION_MS, "1", None),
        (one(RETENTION_MS, OFF), RETENTION_MS, "1", Some("-1")),
        (by_groups.clone(), RETENTION_MS, "5", Some("9")),
        (by_groups.clone().with(READ_RETENTION_MS, 0), RETENTION_MS, "9", None),
        (one(RETENTION_RANGE_BYTES, OFF), RETENTION_BYTES, "1", Some("-5")),
        (one(RETENTION_TOPIC_BYTES, "9"), RETENTION_TOPIC_BYTES, "10", Some("09")),
        (one(RETENTION_TOPIC_BYTES, "9"), RETENTION_BYTES, "-1", None),
        (one(RETENTION_RANGE_BYTES, "9"), RETENTION_BYTES, "9", None),
        (one(RETENTION_RANGE_BYTES, "9"), RETENTION_TOPIC_BYTES, "-1", Some("90")),
        (one(REPLICAS, "3"), REPLICAS, "1", None),
        (one(REMOTE_STORAGE, "false"), REMOTE_STORAGE, "true", Some("FALSE")),
        (one(REMOTE_STORAGE, "true"), REMOTE_STORAGE, "false", Some("true")),
        (one(REMOTE_STORAGE, "true"), REMOTE_COPY_DISABLE, "true", Some("false")),
        (one(LOCAL_RETENTION_MS, "9"), LOCAL_RETENTION_MS, "-1", Some("-2")),
        (one(LOCAL_RETENTION_BYTES, "9"), LOCAL_RETENTION_BYTES, "1", Some("9")),
        (max_age(9), CLEANUP_POLICY, "compact", Some("compact,delete")),
        (by_groups, CLEANUP_POLICY, "", Some("delete")),
        (one(RETENTION_TOPIC_BYTES, "9"), CLEANUP_POLICY, "compact", None),
    ] {
        let broker = &mut TestBroker::new_on(InMemory, |_| {});
        for request in [create("t"), define("p", policy), bind("t", Some("p"))] {
            assert_eq!(broker.call(request), Reply::DONE);
        }
        // The second setting would also turn the end of tiering into a recall, which no policy stops.
        let both = [(setting, Some(defeated)), (DELETE_ON_DISABLE, Some("true"))];
        for request in [
            configure(of_topic("t"), &both, true),
            configure(of_topic("t"), &both, false),
            alter("t", setting, defeated),
        ] {
            assert_eq!(broker.call(request), failed(Reason::PolicyViolation), "{setting}={defeated}");
        }
        assert_eq!(value(broker, of_topic("t"), DELETE_ON_DISABLE), "false default");
        assert_eq!(
            broker.call(configure(of_topic("t"), &[(setting, honoured)], false)),
            Reply::DONE,
            "{setting}"
        );

        // A value from before the binding does not stand in the way of other changes.
        for request in [
            bind("t", None),
            alter("t", setting, defeated),
            bind("t", Some("p")),
            alter("t", SEGMENT_MS, "5000"),
        ] {
            assert_eq!(broker.call(request), Reply::DONE);
        }
    }
}

#[test]
fn refused_or_only_validated_change_proposes_nothing() {
    let broker = &mut TestBroker::with_topic();
    assert_eq!(broker.call(define("p", max_age(7))), Reply::DONE);
    let before = broker.node.ctx.meta.cluster().applied();
    let cluster = |settings| configure(ConfigScope::Cluster, settings, false);
    for (request, reason) in [
        (cluster(&[(RETENTION_MS, Some("1")), ("typo", None)]), Reason::InvalidSetting),
        (cluster(&[(RETENTION_MS, Some("1")), (RETENTION_MS, None)]), Reason::InvalidSetting),
        (cluster(&[(REPLICAS, Some("2")), (MIN_DOMAINS, Some("3"))]), Reason::InvalidSetting),
        (cluster(&[(MIN_DOMAINS, Some("5"))]), Reason::InvalidSetting),
        (cluster(&[("group.session.timeout.ms", Some("3600000"))]), Reason::InvalidSetting),
        (cluster(&[(LOCAL_RETENTION_MS, Some("-3"))]), Reason::InvalidSetting),
        (
            cluster(&[(RETENTION_BYTES, Some("2")), (RETENTION_RANGE_BYTES, Some("1"))]),
            Reason::InvalidSetting,
        ),
        (cluster(&[(CLEANUP_POLICY, Some("compact"))]), Reason::InvalidSetting),
        (cluster(&[("tier.backup.interval.ms", Some("0"))]), Reason::InvalidSetting),
        (set(of_policy("p"), READ_RETENTION_MS, "1"), Reason::InvalidPolicy),
        (set(of_policy("p"), SEGMENT_MS, "1000"), Reason::InvalidPolicy),
        (set(of_policy("q"), RETENTION_MS, "1"), Reason::NoSuchPolicy),
        (set(of_topic("t"), "acl.strict", "true"), Reason::InvalidTopicSetting),
        (set(of_topic("t"), TIMESTAMP_TYPE, "AppendTime"), Reason::InvalidTopicSetting),
        (set(of_topic("u"), RETENTION_MS, "1"), Reason::NoSuchTopic),
    ] {
        assert_eq!(broker.call(request), failed(reason));
    }
    let producer = Permissions { produce: true, ..NO_PERMISSIONS };
    for scope in [ConfigScope::Cluster, of_policy("p"), of_topic("t")] {
        assert_eq!(broker.call(configure(scope.clone(), &[(RETENTION_MS, Some("1"))], true)), Reply::DONE);
        assert_eq!(
            broker.call_as(producer, set(scope.clone(), RETENTION_MS, "1")),
            failed(Reason::PermissionDenied)
        );
        let is_own = scope == of_topic("t");
        let described = broker.call_as(producer, wire::Request::DescribeConfig { scope }.into());
        assert_eq!(described != failed(Reason::PermissionDenied), is_own, "{described:?}");
    }
    assert_eq!(broker.node.ctx.meta.cluster().applied(), before);
    assert_eq!(value(broker, of_topic("t"), RETENTION_MS), "-1 default");
}

#[test]
fn live_value_acts_at_once_and_outlasts_a_restart() {
    let broker = &mut TestBroker::with_topic();
    let producer = Permissions { produce: true, ..NO_PERMISSIONS };
    assert_eq!(broker.call(set(ConfigScope::Cluster, "acl.strict", "TRUE")), Reply::DONE);
    assert_eq!(broker.call_as(producer, super::produce("t", &["a"])), failed(Reason::PermissionDenied));
    broker.restart();
    assert_eq!(broker.call_as(producer, super::produce("t", &["a"])), failed(Reason::PermissionDenied));
    let cluster = broker.node.ctx.meta.cluster();
    assert_eq!(metadata::cluster::Cluster::decode_snapshot(cluster.encode_snapshot()).as_ref(), Ok(cluster));
    assert_eq!(broker.call(unset(ConfigScope::Cluster, "acl.strict")), Reply::DONE);
    assert_eq!(broker.call_as(producer, super::produce("t", &["a"])), super::produced(1));
}
