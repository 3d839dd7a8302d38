//! Storage policies: defining, binding, validation, permissions and effective settings.

use metadata::cluster::Policy;
use types::settings::{
    LOCAL_RETENTION_BYTES, MAX_SKEW, OFF, PREFER, READ_RETENTION_MS, REPLICAS, RETENTION_MS,
    RETENTION_RANGE_BYTES, RETENTION_TOPIC_BYTES, SPREAD_BY, Source, UNREAD_RETENTION_MS,
};

use super::*;
use crate::api::policy::TopicPolicy;

pub(super) fn define(policy_name: &'static str, policy: Policy) -> Request {
    Request::DefinePolicy { name: name(policy_name).unwrap(), policy }
}

pub(super) fn bind(topic: &'static str, policy_name: Option<&'static str>) -> Request {
    Request::Wire(wire::Request::BindTopicPolicy { topic: name(topic), name: policy_name.and_then(name) })
}

pub(super) fn changes(settings: &[(&'static str, Option<&'static str>)]) -> wire::request::SettingChanges {
    wire::request::SettingChanges(
        settings.iter().map(|(key, value)| (Bytes::from(*key), value.and_then(name))).collect(),
    )
}

pub(super) fn alter(topic: &'static str, key: &'static str, value: &'static str) -> Request {
    wire::Request::AlterTopic { topic: name(topic), settings: changes(&[(key, Some(value))]) }.into()
}

pub(super) fn create_with(
    topic: &'static str,
    ranges: u32,
    key: &'static str,
    value: &'static str,
) -> Request {
    let settings = changes(&[(key, Some(value))]);
    wire::Request::CreateTopicWith { topic: name(topic), keyspace_bits: 4, ranges, settings }.into()
}

pub(super) fn max_age(ms: u64) -> Policy {
    Policy::default().with(RETENTION_MS, ms)
}

fn delete(policy_name: &'static str, force: bool) -> Request {
    Request::Wire(wire::Request::DeletePolicy { name: name(policy_name), force })
}

fn get(broker: &mut TestBroker, topic: &'static str) -> TopicPolicy {
    match broker.call(wire::Request::GetPolicy { topic: name(topic) }) {
        Reply::Policy(policy) => *policy,
        reply => panic!("{reply:?}"),
    }
}

pub(super) fn effective<'a>(policy: &'a TopicPolicy, name: &str) -> (&'a str, Source) {
    let found = policy.settings.iter().find(|setting| setting.definition.name == name).unwrap();
    (&found.value, found.source)
}

#[test]
fn bound_policy_determines_the_effective_settings() {
    let mut broker = TestBroker::with(|config| {
        config.set("retention.range.bytes", 7);
        config.set("placement.spread.by", "zone");
    });
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let plain = get(&mut broker, "t");
    assert_eq!((plain.name.as_deref(), plain.is_defined), (None, false));
    assert_eq!(effective(&plain, RETENTION_MS), ("-1", Source::Default));
    assert_eq!(effective(&plain, RETENTION_RANGE_BYTES), ("7", Source::Environment));
    assert_eq!(effective(&plain, SPREAD_BY), ("zone", Source::Environment));

    assert_eq!(broker.call(bind("t", Some("p"))), failed(Reason::NoSuchPolicy));
    assert_eq!(broker.call(bind("t", Some(""))), failed(Reason::NoSuchPolicy));
    assert_eq!(broker.call(bind("u", None)), failed(Reason::NoSuchTopic));
    let policy =
        Policy::default().with(RETENTION_MS, 5).with(RETENTION_RANGE_BYTES, OFF).with(SPREAD_BY, "rack");
    assert_eq!(broker.call(define("p", policy.clone())), Reply::DONE);
    assert_eq!(broker.call(bind("t", Some("p"))), Reply::DONE);
    broker.restart();
    let bound = get(&mut broker, "t");
    assert_eq!((bound.name.as_deref(), bound.is_defined), (Some("p"), true));
    assert_eq!(effective(&bound, RETENTION_MS), ("5", Source::Policy));
    assert_eq!(effective(&bound, RETENTION_RANGE_BYTES), ("-1", Source::Policy));
    assert_eq!(effective(&bound, UNREAD_RETENTION_MS), ("-1", Source::Default));
    assert_eq!(effective(&bound, SPREAD_BY), ("rack", Source::Policy));
    assert_eq!(
        broker.call(wire::Request::ListPolicies),
        Reply::Policies(vec![crate::ListedPolicy {
            name: "p".to_owned(),
            policy,
            warnings: vec![r#"no node has the attribute "rack", so replicas are not spread"#.to_owned()]
        }])
    );

    assert_eq!(broker.call(delete("q", true)), failed(Reason::NoSuchPolicy));
    assert_eq!(broker.call(delete("p", false)), failed(Reason::PolicyInUse));
    assert_eq!(broker.call(delete("p", true)), Reply::DONE);
    broker.advance(Duration::from_secs(900));
    let cluster = broker.node.ctx.meta.cluster();
    assert_eq!(metadata::cluster::Cluster::decode_snapshot(cluster.encode_snapshot()).as_ref(), Ok(cluster));
    let unresolved = get(&mut broker, "t");
    assert_eq!(effective(&unresolved, RETENTION_MS), ("-1", Source::UndefinedPolicy));
    assert_eq!(
        effective(&unresolved, RETENTION_RANGE_BYTES),
        ("-1", Source::UndefinedPolicy),
        "nor do the defaults apply"
    );
    assert_eq!(broker.call(wire::Request::ListPolicies), Reply::Policies(Vec::new()));
    assert_eq!(broker.call(bind("t", Some("p"))), failed(Reason::NoSuchPolicy));
    assert_eq!(broker.call(bind("t", None)), Reply::DONE);
    assert_eq!(effective(&get(&mut broker, "t"), RETENTION_RANGE_BYTES), ("7", Source::Environment));
    assert_eq!(broker.call(define("p", Policy::default())), Reply::DONE);
    assert_eq!(broker.call(delete("p", false)), Reply::DONE, "no topic is bound to it");
    assert!(broker.node.ctx.meta.cluster().policy("p").is_some());
    broker.advance(Duration::from_secs(900));
    assert_eq!(broker.node.ctx.meta.cluster().policy("p"), None, "the unused definition is purged");
}

#[test]
fn invalid_or_unauthorized_requests_propose_nothing() {
    let mut broker = TestBroker::with_topic();
    let before = broker.node.ctx.meta.cluster().applied();
    let zero_read_age = Policy::default().with(READ_RETENTION_MS, 0);
    let bad_attribute = Policy::default().with(SPREAD_BY, "a=b");
    for request in [define("p", zero_read_age), define("p", bad_attribute), define("", Policy::default())] {
        assert_eq!(broker.call(request), failed(Reason::InvalidPolicy));
    }
    for request in [
        define("p", Policy::default()),
        delete("p", true),
        bind("t", None),
        Request::Wire(wire::Request::GetPolicy { topic: name("t") }),
        Request::Wire(wire::Request::ListPolicies),
    ] {
        assert_eq!(broker.call_as(NO_PERMISSIONS, request), failed(Reason::PermissionDenied));
    }
    assert_eq!(broker.node.ctx.meta.cluster().applied(), before);
    assert_eq!(broker.call(wire::Request::ListPolicies), Reply::Policies(Vec::new()));
}

#[test]
fn bind_that_races_a_delete_keeps_the_policy_in_effect() {
    let mut broker = TestBroker::with_topic();
    let policy = Policy::default()
        .with(PREFER, "!spot")
        .with(MAX_SKEW, 2)
        .with(LOCAL_RETENTION_BYTES, 1)
        .with(RETENTION_TOPIC_BYTES, 5);
    assert_eq!(broker.call(define("p", policy)), Reply::DONE);
    let requests = [broker.send(delete("p", false)), broker.send(bind("t", Some("p")))];
    broker.run_to_idle();
    assert_eq!(requests.map(|id| broker.reply(id)), [Some(Reply::DONE), Some(Reply::DONE)]);
    broker.restart();
    broker.advance(Duration::from_secs(900));
    assert_eq!(effective(&get(&mut broker, "t"), RETENTION_TOPIC_BYTES), ("5", Source::Policy));
    let cluster = broker.node.ctx.meta.cluster();
    assert_eq!(metadata::cluster::Cluster::decode_snapshot(cluster.encode_snapshot()).as_ref(), Ok(cluster));
    assert_eq!(broker.call(delete("p", true)), Reply::DONE);
    assert_eq!(effective(&get(&mut broker, "t"), RETENTION_TOPIC_BYTES), ("-1", Source::UndefinedPolicy));
}

#[test]
fn topic_is_created_with_all_its_settings_or_not_at_all() {
    let mut broker = TestBroker::new();
    for (ranges, key, value) in [
        (0, REPLICAS, "1"),
        (17, REPLICAS, "1"),
        (1, REPLICAS, "-1"),
        (1, REPLICAS, "17"),
        (1, RETENTION_MS, "1d"),
        (1, "typo", "1"),
    ] {
        assert_eq!(broker.call(create_with("t", ranges, key, value)), failed(Reason::InvalidTopicSetting));
    }
    let producer = Permissions { produce: true, ..NO_PERMISSIONS };
    for request in [create_with("t", 1, RETENTION_MS, "1"), alter("t", RETENTION_MS, "1")] {
        assert_eq!(broker.call_as(producer, request), failed(Reason::PermissionDenied));
    }
    assert_eq!(broker.call(create_with("t", 5, RETENTION_MS, "90")), Reply::DONE);
    assert_eq!(broker.call(create_with("t", 1, RETENTION_MS, "1")), failed(Reason::AlreadyExists));
    broker.restart();
    assert_eq!(effective(&get(&mut broker, "t"), RETENTION_MS), ("90", Source::Topic));
    let (state, topic, _) = broker.node.ctx.meta.all_topics().next().unwrap();
    assert_eq!(state.leaf_count_of(topic), 5);
    assert_eq!(metadata::vnode::Vnode::decode_snapshot(state.encode_snapshot()).as_ref(), Ok(state));
}

#[test]
fn concurrent_changes_are_merged_and_a_policy_overrides_only_its_fields() {
    let mut broker = TestBroker::with_topic();
    let requests = [RETENTION_MS, RETENTION_TOPIC_BYTES].map(|key| broker.send(alter("t", key, "7")));
    broker.run_to_idle();
    assert_eq!(requests.map(|id| broker.reply(id)), [Some(Reply::DONE), Some(Reply::DONE)]);
    assert_eq!(broker.call(define("p", max_age(5))), Reply::DONE);
    assert_eq!(broker.call(bind("t", Some("p"))), Reply::DONE);
    let bound = get(&mut broker, "t");
    assert_eq!(effective(&bound, RETENTION_MS), ("5", Source::Policy));
    assert_eq!(effective(&bound, RETENTION_TOPIC_BYTES), ("7", Source::Topic));
    assert_eq!(
        bound.overridden,
        [r#"the policy "p" overrides the topic's own retention.ms until you unbind it"#]
    );
    assert_eq!(broker.call(bind("t", None)), Reply::DONE);
    assert_eq!(broker.call(bind("t", None)), Reply::DONE);
    assert_eq!(effective(&get(&mut broker, "t"), RETENTION_MS), ("7", Source::Topic));
}
