//! Fixed topics, elastic ones that become fixed, and the settings that Kafka has.

use ::kafka::batch;
use types::cursor::{Cursor, SpanPosition};
use types::settings::{RETENTION_MS, SEGMENT_BYTES, SEGMENT_MS};
use types::{Offset, RangeSeq};
use wire::Request as R;
use wire::request::ResetGroup;

use super::policies::{alter, changes};
use super::*;
use crate::api::kafka::produce as kafka_produce;
use crate::api::request::Scan;
use crate::payload::KafkaBatch;

pub(super) fn create_fixed(partitions: u32) -> Request {
    R::CreateFixedTopic {
        topic: name("t"),
        partitions,
        settings: changes(&[]),
        dry_run: false,
        assignments: Vec::new(),
    }
    .into()
}

pub(super) fn pin(pinned: bool) -> Request {
    R::PinTopic { topic: name("t"), pinned }.into()
}

fn add(total: u32) -> Request {
    R::AddPartitions { topic: name("t"), total, dry_run: false, assignments: Vec::new() }.into()
}

fn fixed(partitions: u32) -> TestBroker {
    let mut broker = TestBroker::new_on(InMemory, |_| {});
    assert_eq!(broker.call(create_fixed(partitions)), Reply::DONE);
    broker
}

#[test]
fn native_timestamp_far_ahead_is_refused_where_kafka_applications_read() {
    const HOUR_MS: u64 = 3_600_000;
    let write = |broker: &mut TestBroker, ahead_ms: u64| {
        let mut records = BytesMut::new();
        for timestamp in [0, broker.wall.0 + ahead_ms, broker.wall.0] {
            Record { key: None, value: "v".into(), timestamp, headers: Vec::new() }.encode(&mut records);
        }
        broker.call(Request::Produce(Produce::new(name("t"), records.freeze(), 3)))
    };
    let mut broker = fixed(2);
    assert_eq!(write(&mut broker, HOUR_MS), produced(3));
    assert_eq!(write(&mut broker, 2 * HOUR_MS), failed(Reason::InvalidTimestamp));
    // The machine has slept, and the cluster time has yet to follow its clock.
    let skew_ms = 8 * HOUR_MS.cast_signed();
    broker.step(Event::Clock(crate::cluster_clock::ClockStatus { skew_ms, ..Default::default() }));
    assert_eq!(write(&mut broker, 8 * HOUR_MS), produced(3));

    let mut elastic = TestBroker::new_on(InMemory, |_| {});
    assert_eq!(elastic.call(create("t")), Reply::DONE);
    assert_eq!(write(&mut elastic, 2 * HOUR_MS), produced(3));
    assert_eq!(elastic.call(pin(true)), Reply::DONE);
    assert_eq!(write(&mut elastic, 2 * HOUR_MS), failed(Reason::InvalidTimestamp));
}

fn append_to(broker: &mut TestBroker, partition: u32, value: &str) -> Reply {
    let records = [batch::Record::new(0, None, Some(value.as_bytes()))];
    let sent = ::kafka::client::batch(&records, batch::Codec::None, None);
    let batches =
        vec![(partition, KafkaBatch::new(batch::validate(&sent, 11, batch::NATIVE_BYTES_MAX).unwrap()))];
    broker.call(kafka_produce::Request::Append { topic: types::TopicName::new(b"t").unwrap(), batches })
}

fn seek(broker: &mut TestBroker, at_ms: u64) -> Option<Bytes> {
    let Reply::Ok(Payload::Cursor(cursor)) = broker.call(R::SeekTime { topic: name("t"), at_ms }) else {
        panic!()
    };
    Some(cursor)
}

#[test]
fn routes_end_at_the_modulus() {
    for count in [3, 1030] {
        let broker = &mut fixed(count);
        assert_eq!(broker.call(add(count + 1)), Reply::DONE);
        let Reply::Ok(Payload::Routes(routes)) = broker.call(R::Routes { topic: name("t") }) else {
            panic!()
        };
        assert_eq!(routes.hash(), types::keyspace::KeyHash::murmur2((count + 1).into()));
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
    let topic = name("t");
    let group = name("g");
    let reset = ResetGroup { topic, group, cursor: start, source_group: None, force: true, dry_run: false };
    let reply = broker.call(R::ResetGroup(reset));
    assert!(matches!(reply, Reply::Ok(Payload::GroupReset { lag_before: 1, lag_after: 2, .. })), "{reply:?}");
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
    let create = |settings, dry_run| {
        R::CreateFixedTopic { topic: name("t"), partitions: 1, settings, dry_run, assignments: Vec::new() }
            .into()
    };
    assert_eq!(broker.call_as(NO_PERMISSIONS, create_fixed(1)), failed(Reason::PermissionDenied));
    for (request, reply) in [
        (create_fixed(0), failed(Reason::InvalidPartitions)),
        (create_fixed(1025), failed(Reason::InvalidPartitions)),
        (create_fixed(1024), failed(Reason::RangeLimit)),
        (create(changes(&[(RETENTION_MS, Some("-1"))]), false), failed(Reason::PermissionDenied)),
        (create(changes(&[]), true), Reply::DONE),
        (create_fixed(2), Reply::DONE),
        (create(changes(&[]), true), failed(Reason::AlreadyExists)),
        (add(3), failed(Reason::PermissionDenied)),
        (R::MakeElastic { topic: name("t") }.into(), failed(Reason::PermissionDenied)),
        (pin(true), failed(Reason::PermissionDenied)),
        (R::ForceSplitRange { topic: name("t"), range: 0 }.into(), failed(Reason::PermissionDenied)),
    ] {
        assert_eq!(broker.call_as(producer, request), reply);
    }
    broker.node.ctx.rt.config.kafka.address = Some("localhost:9092".into());
    for (key, reason) in [
        (RETENTION_MS, Reason::AlreadyExists),
        ("replication.factor", Reason::AlreadyExists),
        ("retention.topic.bytes", Reason::PermissionDenied),
    ] {
        assert_eq!(broker.call_as(producer, create(changes(&[(key, Some("1"))]), false)), failed(reason));
    }
    assert_eq!(
        broker.call(R::AddPartitions { topic: name("t"), total: 3, dry_run: true, assignments: Vec::new() }),
        Reply::DONE
    );
    assert_eq!([add(3), add(3)].map(|it| broker.call(it)), [Reply::DONE, failed(Reason::InvalidPartitions)]);
}

fn is_fixed(broker: &TestBroker) -> bool {
    broker.node.ctx.meta.resolve(broker.root_range().topic).unwrap().is_fixed()
}

#[test]
fn only_a_valid_write_or_growth_makes_a_topic_fixed() {
    let broker = &mut TestBroker::with_topic_on(InMemory);
    assert_eq!(
        broker.call(R::AddPartitions { topic: name("t"), total: 2, dry_run: true, assignments: Vec::new() }),
        Reply::DONE
    );
    assert_eq!(broker.call(add(1)), failed(Reason::InvalidPartitions));
    assert_eq!(broker.call_as(NO_PERMISSIONS, add(2)), failed(Reason::PermissionDenied));
    append_to(broker, 1, "no such partition");
    assert!(!is_fixed(broker));
    append_to(broker, 0, "v");
    assert_eq!(broker.call(split(0)), failed(Reason::TopicFixed));
    assert_eq!(broker.call(R::MakeElastic { topic: name("t") }), Reply::DONE);
    assert!(!is_fixed(broker));
    assert_eq!(broker.call(add(2)), Reply::DONE);
    assert_eq!(broker.call(R::MakeElastic { topic: name("t") }), failed(Reason::TopicFixed));
    let causes = broker.log_events.iter().filter_map(|event| match event {
        LogEvent::TopicFixed { cause, .. } => Some(*cause),
        _ => None,
    });
    assert_eq!(Vec::from_iter(causes), ["kafka_produce", "add_partitions"]);
}

#[test]
fn cursor_from_before_the_first_growth_means_partition_0() {
    let broker = &mut TestBroker::with_topic_on(InMemory);
    broker.call(produce("t", &["read", "read"]));
    let cursor = broker.fetch_page(fetch("t")).cursor;
    assert_eq!(broker.call(commit("t", "early", &cursor)), Reply::DONE);
    assert_eq!(broker.call(add(3)), Reply::DONE);
    for partition in 0..3 {
        append_to(broker, partition, "new");
    }
    assert_eq!(broker.call(commit("t", "late", &cursor)), Reply::DONE);
    let cursor = Some(cursor);
    let reset = ResetGroup {
        topic: name("t"),
        group: name("reset"),
        cursor: cursor.clone(),
        source_group: None,
        force: true,
        dry_run: false,
    };
    assert_eq!(broker.call(commit("t", "reset", cursor.as_ref().unwrap())), Reply::DONE);
    let reply = broker.call(R::ResetGroup(reset));
    assert!(matches!(reply, Reply::Ok(Payload::GroupReset { lag_before: 3, lag_after: 3, .. })), "{reply:?}");
    assert_eq!(broker.fetch_page(Fetch { cursor, ..fetch("t") }).values, ["new"; 3]);
    for group in ["early", "late", "reset"] {
        assert_eq!(
            broker.fetch_page(Fetch { group: name(group), ..fetch("t") }).values,
            ["new"; 3],
            "{group}"
        );
    }
}

#[test]
fn waiting_readers_follow_the_first_growth() {
    for member in [None, name("m")] {
        let broker = &mut TestBroker::with_topic_on(InMemory);
        append_to(broker, 0, "old");
        let stream = broker.subscribe(Membership { topic: name("t"), group: name("g"), member }, 0, 0);
        assert_eq!(broker.take_push().unwrap().values, ["old"]);
        broker.step(Event::Pushed { stream });
        let cursor = seek(broker, u64::MAX);
        let poll = broker.send(Request::Fetch(Fetch { cursor, wait_ms: 10_000, ..fetch("t") }));
        broker.run_to_idle();
        assert_eq!(broker.call(add(3)), Reply::DONE);
        append_to(broker, 2, "new");
        assert_eq!(broker.take_push().unwrap().values, ["new"]);
        assert!(matches!(broker.reply(poll), Some(Reply::Fetched(fetched)) if fetched.count == 1));
    }
}

#[test]
fn first_growth_ends_a_search_that_follows_one_slot() {
    let broker = &mut TestBroker::with_topic_on(InMemory);
    let Reply::Ok(Payload::Layout(layout)) = broker.call(R::DescribeLayout { topic: name("t") }) else {
        panic!()
    };
    assert_eq!(layout.slot_of(b"k"), None, "our own clients follow the whole topic");
    let span = types::KeySpan::new(7, 8).unwrap();
    let cursor = Cursor::new(layout.topic, vec![SpanPosition { range: RangeSeq(0), span, next: Offset(0) }]);
    let search = |until| Fetch {
        cursor: Some(cursor.encode()),
        scan: Some(Scan { span: Some(span), until }),
        ..fetch("t")
    };
    append_to(broker, 0, "v");
    assert_eq!(broker.fetch_page(search(None)).values, ["v"]);
    assert_eq!(broker.call(add(2)), Reply::DONE);
    assert_eq!(broker.call(Request::Fetch(search(None))), failed(Reason::TopicFixed));
    assert_eq!(broker.fetch_page(search(Some(Offset(1)))).values, ["v"]);
}

#[test]
fn topic_that_has_split_refuses_kafka_writes_even_if_pinned() {
    let broker = &mut TestBroker::with_topic_on(InMemory);
    for request in [split(0), merge(1, 2), pin(true)] {
        broker.call(request);
        let reply = format!("{:?}", append_to(broker, 0, "v"));
        assert!(reply.contains("NotWritable") && reply.contains("--partitions"), "{reply}");
    }
    let is_refusal = |event: &&LogEvent| matches!(event, LogEvent::ElasticTopicRefused { .. });
    assert_eq!(broker.log_events.iter().filter(is_refusal).count(), 1);
    assert!(broker.fetch_page(fetch("t")).values.is_empty());
}

#[test]
fn segments_roll_by_the_settings_of_their_topic() {
    let broker = &mut TestBroker::new_on(InMemory, |config| {
        (config.segment_age, config.segment_bytes) = (Some(Duration::from_secs(3600)), 1 << 26);
    });
    broker.call(policies::create_with("t", 1, SEGMENT_BYTES, "1048576"));
    let range = broker.root_range();
    let value = "x".repeat(600_000);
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
