//! Native clients on pinned and fixed topics, and the settings that Kafka has.

use ::kafka::batch;
use types::cursor::{Cursor, SpanPosition};
use types::topic_settings::{RETENTION_MS, SEGMENT_BYTES, SEGMENT_MS, TIMESTAMP_TYPE};
use types::{Offset, RangeSeq};
use wire::Request as R;
use wire::request::ResetGroup;

use super::idempotence::Producer;
use super::policies::{alter, bind, changes, define, max_age};
use super::route_tables::{records_per_range, routes};
use super::*;
use crate::api::kafka::produce as kafka_produce;
use crate::api::request::Scan;
use crate::kafka::pins::PinState;
use crate::metadata::topic_settings::effective;
use crate::payload::KafkaBatch;

pub(super) fn create_fixed(partitions: u32) -> Request {
    R::CreateFixedTopic { topic: name("t"), partitions, settings: changes(&[]), dry_run: false }.into()
}

pub(super) fn pin(pinned: bool) -> Request {
    R::PinTopic { topic: name("t"), pinned }.into()
}

fn add(total: u32) -> Request {
    R::AddPartitions { topic: name("t"), total, dry_run: false }.into()
}

fn fixed(partitions: u32) -> TestBroker {
    let mut broker = TestBroker::new_on(InMemory, |_| {});
    assert_eq!(broker.call(create_fixed(partitions)), Reply::DONE);
    broker
}

fn append_to(broker: &mut TestBroker, partition: u32, value: &str) {
    let records = [batch::Record::new(0, None, Some(value.as_bytes()))];
    let sent = ::kafka::client::batch(&records, batch::Codec::None, None);
    let batches =
        vec![(partition, KafkaBatch::new(batch::validate(&sent, 11, batch::NATIVE_BYTES_MAX).unwrap()))];
    broker.call(kafka_produce::Request::Append { topic: types::TopicName::new(b"t").unwrap(), batches });
}

fn seek(broker: &mut TestBroker, at_ms: u64) -> Option<Bytes> {
    let Reply::Ok(Payload::Cursor(cursor)) = broker.call(R::SeekTime { topic: name("t"), at_ms }) else {
        panic!()
    };
    Some(cursor)
}

#[test]
fn native_producers_keep_to_the_partitions_of_the_creation() {
    let broker = &mut fixed(3);
    let producer = Producer::new(broker);
    let mut requests: Vec<_> = (0..8).map(|first| producer.send(first, &["keyless"])).collect();
    requests.push(producer.request(8, produce_keyed("t", &[("a", "v")])));
    let send = |broker: &mut TestBroker| {
        requests.iter().for_each(|request| assert_eq!(broker.call(request.clone()), produced(1)));
        records_per_range(broker)
    };
    let mut expected = [send(broker), vec![0, 0]].concat();
    assert_eq!(broker.call(add(5)), Reply::DONE);
    assert_eq!(send(broker), expected, "retries are recognized");

    // Kafka's Java client puts this key in partition 1 of 3.
    let plain = std::iter::repeat_n(produce("t", &["v"]), 6).chain([produce_keyed("t", &[("a", "v")])]);
    for request in plain {
        let Request::Produce(mut prepared) = request.clone() else { unreachable!() };
        prepared.prepare(&routes(broker)).unwrap();
        assert_eq!([request, Request::Produce(prepared)].map(|it| broker.call(it)), [1, 1].map(produced));
    }
    expected.iter_mut().zip([4, 6, 4]).for_each(|(count, more)| *count += more);
    assert_eq!(records_per_range(broker), expected);
}

#[test]
fn routes_end_at_the_modulus() {
    for count in [3, 1030] {
        let broker = &mut fixed(count);
        assert_eq!(broker.call(add(count + 1)), Reply::DONE);
        let Reply::Ok(Payload::Routes(routes)) = broker.call(R::Routes { topic: name("t") }) else {
            panic!()
        };
        assert_eq!(routes.hash(), types::keyspace::KeyHash::murmur2(count.into()));
    }
}

#[test]
fn cursors_and_groups_cover_added_partitions() {
    let broker = &mut fixed(3);
    append_to(broker, 2, "old");
    let [start, by_time, end] = [0, 1, u64::MAX].map(|at_ms| seek(broker, at_ms));
    let page = broker.fetch_page(fetch("t"));
    assert_eq!(Some(&page.cursor), end.as_ref());
    assert_eq!(broker.call(commit("t", "g", &page.cursor)), Reply::DONE);
    assert_eq!(broker.call(add(5)), Reply::DONE);
    append_to(broker, 4, "new");
    for (cursor, count) in [(start.clone(), 2), (by_time, 2), (end, 1), (None, 1)] {
        assert_eq!(broker.fetch_page(Fetch { cursor, group: name("g"), ..fetch("t") }).values.len(), count);
    }
    let (topic, group) = (name("t"), name("g"));
    let reset = ResetGroup { topic, group, cursor: start, source_group: None, force: true, dry_run: false };
    assert_eq!(broker.call(R::ResetGroup(reset)), Payload::GroupReset { lag_before: 1, lag_after: 2 }.into());
}

#[test]
fn waiting_readers_enter_added_partitions() {
    for member in [None, name("m")] {
        let broker = &mut fixed(3);
        broker.subscribe(Membership { topic: name("t"), group: name("g"), member }, 0, 0);
        let poll = broker.send(Request::Fetch(Fetch { wait_ms: 10_000, ..fetch("t") }));
        broker.run_to_idle();
        assert_eq!(broker.call(add(5)), Reply::DONE);
        append_to(broker, 4, "new");
        assert_eq!(broker.take_push().unwrap().values, ["new"]);
        assert!(matches!(broker.reply(poll), Some(Reply::Fetched(fetched)) if fetched.count == 1));
    }
}

#[test]
fn producer_creates_a_limited_topic_and_changes_none() {
    let broker = &mut TestBroker::new_on(InMemory, |config| config.budget.topics = 100);
    let producer = Permissions { produce: true, ..NO_PERMISSIONS };
    let create =
        |settings, dry_run| R::CreateFixedTopic { topic: name("t"), partitions: 1, settings, dry_run }.into();
    assert_eq!(broker.call_as(NO_PERMISSIONS, create_fixed(1)), failed(Reason::PermissionDenied));
    for (request, reply) in [
        (create_fixed(0), failed(Reason::InvalidPartitions)),
        (create_fixed(1025), failed(Reason::InvalidPartitions)),
        (create_fixed(1024), failed(Reason::TooManyTopics)),
        (create(changes(&[(RETENTION_MS, Some("-1"))]), false), failed(Reason::PermissionDenied)),
        (create(changes(&[]), true), Reply::DONE),
        (create_fixed(2), Reply::DONE),
        (create(changes(&[]), true), failed(Reason::AlreadyExists)),
        (add(3), failed(Reason::PermissionDenied)),
        (pin(true), failed(Reason::PermissionDenied)),
        (R::ForceSplitRange { topic: name("t"), range: 0 }.into(), failed(Reason::PermissionDenied)),
    ] {
        assert_eq!(broker.call_as(producer, request), reply);
    }
    broker.node.ctx.rt.config.kafka.address = Some("localhost:9092".into());
    for (key, reason) in
        [(RETENTION_MS, Reason::AlreadyExists), ("replication.factor", Reason::PermissionDenied)]
    {
        assert_eq!(broker.call_as(producer, create(changes(&[(key, Some("1"))]), false)), failed(reason));
    }
    assert_eq!(broker.call(R::AddPartitions { topic: name("t"), total: 3, dry_run: true }), Reply::DONE);
    assert_eq!([add(3), add(3)].map(|it| broker.call(it)), [Reply::DONE, failed(Reason::InvalidPartitions)]);
}

#[test]
fn pin_seals_a_merged_range_and_ends_the_search_of_one_slot() {
    let broker = &mut TestBroker::with_topic_on(InMemory);
    [split(0), merge(1, 2), produce("t", &["a"])].into_iter().for_each(|request| _ = broker.call(request));
    let slot = |broker: &mut TestBroker| match broker.call(R::DescribeLayout { topic: name("t") }) {
        Reply::Ok(Payload::Layout(layout)) => layout.slot_of(b"k"),
        reply => panic!("{reply:?}"),
    };
    let (topic, span) = (broker.root_range().topic, slot(broker).unwrap());
    let cursor =
        Some(Cursor::new(topic, vec![SpanPosition { range: RangeSeq(3), span, next: Offset(0) }]).encode());
    let search = Fetch { cursor, scan: Some(Scan { span: Some(span), until: None }), ..fetch("t") };
    broker.fetch_page(search.clone());
    assert_eq!(broker.call(pin(true)), Reply::DONE);
    let target = broker.node.ctx.meta.state_for(topic).chain(topic, 1).unwrap().write_target();
    assert_eq!(target.map(|link| link.base), Some(1));
    assert_eq!((slot(broker), broker.call(Request::Fetch(search))), (None, failed(Reason::TopicPinned)));
}

#[test]
fn refused_pin_is_logged_once_and_an_operator_overrides_it() {
    let broker = &mut TestBroker::with_topic_on(InMemory);
    let (range, session) = (broker.root_range(), broker.session(&user_with(NO_PERMISSIONS)));
    broker.apply_command(&Command::SplitByLoad { range });
    let ensure = |broker: &mut TestBroker| {
        let state = broker.node.kafka.produces.pins.ensure(&mut broker.node.ctx, range.topic, &session);
        broker.step(Event::Timer);
        broker.run_to_idle();
        state
    };
    assert_eq!(ensure(broker), PinState::Pending, "the local metadata may be stale");
    assert!(matches!(ensure(broker), PinState::Refused(text) if text.contains("topic alter --pin")));
    assert_eq!(broker.log_events.iter().filter(|it| matches!(it, LogEvent::PinRefused { .. })).count(), 1);
    assert_eq!(broker.call(pin(true)), Reply::DONE);
    assert_eq!(ensure(broker), PinState::Ready);
}

#[test]
fn segments_roll_by_the_settings_of_their_topic() {
    let broker = &mut TestBroker::new_on(InMemory, |config| {
        (config.segment_age, config.segment_bytes) = (Some(Duration::from_secs(3600)), 1 << 26);
    });
    broker.call(policies::create_with("t", 1, SEGMENT_BYTES, "1048576"));
    let (range, value) = (broker.root_range(), "x".repeat(600_000));
    let sealed =
        |broker: &TestBroker| broker.node.ctx.meta.state_for(range.topic).range(range).unwrap().sealed_end.0;
    for expected in [0, 2] {
        assert_eq!((broker.call(produce("t", &[&value])), sealed(broker)), (produced(1), expected));
    }
    broker.call(alter("t", SEGMENT_MS, "1"));
    broker.call(produce("t", &["v"]));
    for expected in [2, 3] {
        broker.advance(Duration::from_millis(600));
        assert_eq!(sealed(broker), expected, "the age is at least a second");
    }
}

#[test]
fn effective_value_comes_from_the_policy_the_topic_or_the_cluster() {
    let broker = &mut TestBroker::new_on(InMemory, |config| config.retention.age_ms_max = Some(9));
    broker.call(define("p", max_age(7)));
    for (request, expected) in [
        (create("t"), ("9", false)),
        (alter("t", "cleanup.policy", "compact"), ("-1", false)),
        (alter("t", RETENTION_MS, " 5"), ("5", true)),
        (alter("t", TIMESTAMP_TYPE, "CreateTime"), ("5", true)),
        (bind("t", Some("p")), ("7", true)),
    ] {
        assert_eq!(broker.call(request), Reply::DONE);
        let (ctx, topic) = (&broker.node.ctx, broker.root_range().topic);
        let all = effective(&ctx.rt.config, ctx.meta.cluster(), ctx.meta.stored(topic));
        let found = all.iter().find(|it| it.definition.name == RETENTION_MS).unwrap();
        assert_eq!((found.value.as_str(), found.is_own), expected);
    }
    assert_eq!(
        broker.call(alter("t", TIMESTAMP_TYPE, "LogAppendTime")),
        failed(Reason::ImmutableTopicSetting)
    );
}
