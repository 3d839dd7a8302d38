//! A range remembers its Kafka producers whatever becomes of their records, and keeps those of each user apart.

use ::kafka::batch::{self, Codec, NATIVE_BYTES_MAX};
use metadata::vnode::{Export, ProducerPage, Vnode};
use types::{Offset, limits};
use wire::backup;

use super::kafka_produce::offset;
use super::write_order::with_primary;
use super::*;
use crate::api::action::SealCause;
use crate::api::kafka::Exchange;
use crate::api::kafka::produce::{self as api, Error};
use crate::payload::KafkaBatch;
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::write::{WriteIo, WriteStep};

const FULL: Result<u64, Error> = Err(Error::Transient(Reason::Overloaded));
/// Longer than the interval of the pass that counts and expires producers, and the scan that it starts.
const PASS: Duration = Duration::from_secs(7);
const IDLE: Duration = Duration::from_millis(limits::PRODUCER_IDLE_MS);

/// One record, whose timestamp is decades old.
fn batch_of(id: i64, base_sequence: i32, value: &str) -> KafkaBatch {
    let records = [batch::Record::new(0, Some(b"key"), Some(value.as_bytes()))];
    let sent =
        ::kafka::client::batch(&records, Codec::None, Some(batch::Producer { id, epoch: 0, base_sequence }));
    KafkaBatch::new(batch::validate(&sent, 11, NATIVE_BYTES_MAX).unwrap())
}

fn append(batches: impl IntoIterator<Item = KafkaBatch>) -> Request {
    let batches = batches.into_iter().map(|batch| (0, batch)).collect();
    api::Request::Append { topic: types::TopicName::new(b"t").unwrap(), batches }.into()
}

fn from(producer: i64, sequence: i32) -> Request {
    append([batch_of(producer, sequence, "value")])
}

fn other_user() -> Permissions {
    Permissions { produce: true, ..Permissions::default() }
}

fn state(broker: &TestBroker) -> &Vnode {
    broker.node.ctx.meta.state_for(broker.root_range().topic)
}

fn covered_end(broker: &TestBroker) -> u64 {
    state(broker).producers_end(broker.root_range()).0
}

fn roll(broker: &mut TestBroker) {
    let range = broker.root_range();
    broker.node.writer.roll_active_segment(&mut broker.node.ctx, range, SealCause::Age);
    broker.step(Event::Timer);
    broker.run_to_idle();
}

fn with_room_for(producers: usize) -> TestBroker {
    let mut broker = TestBroker::with(|config| config.budget.kafka_producers = producers);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    broker
}

#[test]
fn new_primary_reads_only_the_records_after_the_snapshot() {
    let mut broker = TestBroker::with_topic();
    for producer in 0..8 {
        assert_eq!(offset(broker.call(from(producer, 0))), Ok(producer as u64));
        roll(&mut broker);
    }
    assert_eq!(offset(broker.call(from(0, 1))), Ok(8));
    assert_eq!(broker.node.writer.gauges().dedup.reads, 0, "a clean seal needs no scan");
    broker.restart();
    let requests = [from(0, 1), from(0, 0), from(1, 0), from(1, 1)];
    assert_eq!(requests.map(|request| offset(broker.call(request))), [8, 0, 1, 9].map(Ok));
    assert_eq!(broker.node.writer.gauges().dedup.reads, 1);
}

#[test]
fn deleted_records_go_only_once_the_snapshot_has_their_producers() {
    for is_sealed in [false, true] {
        let mut broker = TestBroker::with(|config| config.retention.interval = Duration::from_millis(100));
        assert_eq!(broker.call(create("t")), Reply::DONE);
        assert_eq!(offset(broker.call(from(1, 0))), Ok(0));
        // The range is left without a primary, and with a segment that only a scan can cover.
        broker.restart();
        let range = broker.root_range();
        broker
            .apply_command(&Command::TrimRanges { topic: range.topic, starts: vec![(range.seq, Offset(1))] });
        if is_sealed {
            broker.apply_command(&Command::SealTopic { topic: range.topic });
        }
        broker.advance(PASS);
        assert_eq!(state(&broker).segments_of(range).count(), 0, "retention has stalled");
        if !is_sealed {
            broker.restart();
            assert_eq!(offset(broker.call(from(1, 0))), Ok(0));
        }
    }
}

#[test]
fn retry_is_recognized_after_thousands_of_other_producers() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(offset(broker.call(from(0, 0))), Ok(0));
    for first in (1..=4200).step_by(100) {
        let batches = (first..first + 100).map(|producer| batch_of(producer, 0, "value"));
        assert_eq!(offset(broker.call(append(batches))), Ok(first as u64));
    }
    assert_eq!(offset(broker.call(from(0, 0))), Ok(0), "in the table");
    broker.restart();
    assert_eq!(offset(broker.call(from(0, 0))), Ok(0), "in the tail");
    broker.advance(PASS);
    assert_eq!(covered_end(&broker), 4201);
    broker.restart();
    assert_eq!(offset(broker.call(from(0, 0))), Ok(0), "in the snapshot");
}

#[test]
fn full_table_refuses_only_the_new_producers_of_its_largest_user() {
    for rolls in [false, true] {
        let mut broker = with_room_for(16);
        for producer in 0..14 {
            assert_eq!(offset(broker.call(from(producer, 0))), Ok(producer as u64));
        }
        assert_eq!(offset(broker.call(from(14, 0))), FULL);
        if rolls {
            roll(&mut broker);
            broker.restart();
            broker.advance(Duration::from_millis(100));
            assert_eq!(offset(broker.call(from(14, 0))), FULL, "just after a restart");
        }
        broker.wall.0 += limits::PRODUCER_IDLE_MS - 1000;
        broker.advance(IDLE);
        assert_eq!(offset(broker.call(from(14, 0))), FULL);
        assert_eq!(offset(broker.call(from(0, 0))), Ok(0));
        assert_eq!(offset(broker.call(from(0, 1))), Ok(14));
        assert_eq!(offset(broker.call_as(other_user(), from(99, 0))), Ok(15));

        broker.wall.0 += 60_000;
        broker.advance(2 * PASS);
        assert_eq!(offset(broker.call(from(14, 0))), Ok(16), "the idle producers have made room");
        assert_eq!(offset(broker.call(from(0, 1))), Ok(14));
        assert!(broker.node.writer.gauges().dedup.forgotten_early >= 13);
    }
}

#[test]
fn clock_step_makes_no_producer_idle() {
    for rolls in [false, true] {
        let mut broker = with_room_for(16);
        for producer in 0..14 {
            assert_eq!(offset(broker.call(from(producer, 0))), Ok(producer as u64));
        }
        if rolls {
            roll(&mut broker);
        }
        for (hours, restarts) in [(3, false), (48, true)] {
            broker.wall.0 += hours * 3_600_000;
            if restarts {
                broker.restart();
            }
            broker.advance(3 * PASS);
            assert_eq!(offset(broker.call(from(0, 0))), Ok(0), "{hours} hours, rolled: {rolls}");
        }
    }
}

#[test]
fn snapshot_remembers_a_producer_for_a_day() {
    let mut broker = with_room_for(16);
    assert_eq!(offset(broker.call(from(1, 0))), Ok(0));
    roll(&mut broker);
    broker.advance(IDLE);
    for (hours, expected) in [(23, 0), (2, 1)] {
        broker.wall.0 += hours * 3_600_000;
        broker.advance(PASS);
        assert_eq!(offset(broker.call(from(1, 0))), Ok(expected));
    }
}

#[test]
fn producer_is_not_forgotten_inside_its_transaction() {
    let mut cluster = Cluster::new_with(|config| config.set("producer.id.expiration.ms", 1000));
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let client = transactions::Client::new(&mut cluster, "x");
    client.write(&mut cluster, "t", 0, "once");
    for _place in ["table", "snapshot"] {
        cluster.nodes[0].wall.0 += 2000;
        cluster.advance(2 * PASS);
        client.write(&mut cluster, "t", 0, "once");
        roll(&mut cluster.nodes[0]);
    }
    client.end(&mut cluster, true).unwrap();
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.read_all(0, "t"), ["once"]);
}

#[test]
fn another_user_cannot_take_the_next_sequence_of_a_producer() {
    let (mut cluster, primary) = with_primary();
    let node = (primary + 1) % 3;
    for sequence in 0..3 {
        let base = 1 + 2 * sequence as u64;
        assert_eq!(offset(cluster.call_as(node, other_user(), from(7, sequence))), Ok(base));
        if sequence == 1 {
            cluster.restart(primary);
        } else if sequence == 2 {
            let current = repair::node_index(cluster.segments(node, "t").pop().unwrap().1.replicas[0]);
            cluster.restart(current);
            cluster.wait_until("the snapshot has all batches", |cluster| {
                covered_end(&cluster.nodes[node]) == base + 1
            });
        }
        cluster.wait_until("the nodes serve", |cluster| cluster.nodes.iter().all(|node| node.ready));
        for _attempt in 0..2 {
            assert_eq!(offset(cluster.call(node, from(7, sequence))), Ok(base + 1), "sequence {sequence}");
        }
        assert_eq!(offset(cluster.call_as(node, other_user(), from(7, sequence))), Ok(base));
    }
}

#[test]
fn retry_fails_while_the_tail_is_unreadable() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(offset(broker.call(from(1, 0))), Ok(0));
    broker.restart();
    let (segment, _) = state(&broker).segments_of(broker.root_range()).next().unwrap();
    broker.log.hold_reads = true;
    let retry = broker.send(from(1, 0));
    broker.run_to_idle();
    let tag = WriteIo(segment, WriteStep::RecoverKafkaProducers { ticket: 1 });
    broker.node.writer.on_replica(
        &mut broker.node.ctx,
        broker.config.node.into(),
        tag,
        ReplicaResponse::NoReply,
    );
    broker.step(Event::Timer);
    assert_eq!(broker.reply(retry).map(offset), Some(Err(Error::Transient(Reason::Unavailable))));
    broker.log.hold_reads = false;
    assert_eq!(offset(broker.call(from(1, 0))), Ok(0));
}

/// Another broker, which has restored the first `segments`, and their producers in pages of `page_bytes`.
fn restored(original: &mut TestBroker, export: &Export, segments: usize, page_bytes: usize) -> TestBroker {
    let topic = original.root_range().topic;
    let rows = export.segments().take(segments).map(|(id, row)| (id, row.clone())).collect();
    let export = Export::decode(export.encode_restored(topic, None, &rows)).unwrap();
    let mut broker = TestBroker::with(|config| config.orphans = crate::OrphanPolicy::Known);
    let node = broker.config.node;
    for (segment, row) in export.segments() {
        let reply = original.call(wire::Request::Backup(backup::Request::Read { segment, from: row.start }));
        let Reply::Ok(Payload::Backup(backup::Response::Frames(frames))) = reply else { panic!("{reply:?}") };
        for write in [
            backup::Write::Open { base: row.start },
            backup::Write::Append { source: topic, frames },
            backup::Write::Seal { end: row.end().unwrap(), at: row.sealed_at().unwrap() },
        ] {
            let reply = broker.call(wire::Request::Backup(backup::Request::Stage { segment, node, write }));
            assert!(matches!(reply, Reply::Ok(_)), "{reply:?}");
        }
    }
    let publish = wire::Request::Backup(backup::Request::Publish {
        topic: "t".into(),
        export: export.clone().without_producers().encode(),
        pages: export.producer_pages(page_bytes).count() as u32,
    });
    for (index, page) in (0..).zip(export.producer_pages(page_bytes)) {
        assert_eq!(broker.call(publish.clone()), Reply::Failed(Reason::Unavailable), "a page is missing");
        assert_eq!(broker.call(stage(topic, index, &page)), Reply::DONE);
    }
    assert_eq!(broker.call(publish), Reply::DONE);
    broker
}

fn stage(topic_id: types::TopicId, index: u32, page: &ProducerPage) -> wire::Request {
    let page = types::Codec::to_bytes(page);
    wire::Request::Backup(backup::Request::StageProducers { topic: "t".into(), topic_id, index, page })
}

#[test]
fn pages_that_are_read_after_the_cut_add_no_later_batch() {
    let mut original = TestBroker::with_topic();
    let topic = original.root_range().topic;
    assert_eq!(offset(original.call(from(1, 0))), Ok(0));
    roll(&mut original);
    let mut export = state(&original).export(topic).unwrap().without_producers();
    assert_eq!(offset(original.call(from(1, 1))), Ok(1));
    assert_eq!(offset(original.call(from(2, 0))), Ok(2));
    roll(&mut original);
    let page = state(&original).producer_page(topic, None, 1000);
    export.add_producers(&page).unwrap();
    assert!(export.add_producers(&page).is_err(), "its keys do not ascend");
    let mut broker = restored(&mut original, &export, 1, 1000);
    let next = state(&broker).sealed_end_of(broker.root_range()).unwrap().0;
    let offsets = [from(2, 0), from(1, 0), from(1, 1)].map(|request| offset(broker.call(request)));
    assert_eq!(offsets, [next, 0, next + 1].map(Ok));
}

#[test]
fn staged_pages_outlast_a_snapshot_and_give_way_to_a_later_restore() {
    let mut broker = TestBroker::with(|config| config.orphans = crate::OrphanPolicy::Known);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let page = ProducerPage::default();
    for topic in [7, 8] {
        assert_eq!(broker.call(stage(types::TopicId(topic), 0, &page)), Reply::DONE);
    }
    assert_eq!(&Vnode::decode_snapshot(state(&broker).encode_snapshot()).unwrap(), state(&broker));
    assert_eq!(broker.call(stage(types::TopicId(7), 1, &page)), Reply::Failed(Reason::Unavailable));
    assert_eq!(broker.call(stage(types::TopicId(8), 1, &page)), Reply::DONE);
}

#[test]
fn restored_topic_recognizes_exactly_the_batches_within_its_cut() {
    let mut original = TestBroker::with_topic();
    let requests = [from(1, 0), from(2, 0), from(3, 0), from(1, 1)];
    for request in &requests {
        assert!(offset(original.call(request.clone())).is_ok());
        roll(&mut original);
    }
    let export = state(&original).export(original.root_range().topic).unwrap();
    for (segments, page_bytes) in [(4, 1000), (3, 1000), (4, 100), (3, 100), (4, 0)] {
        for wait in [Duration::ZERO, PASS] {
            let mut broker = restored(&mut original, &export, segments, page_bytes);
            broker.advance(wait);
            let case = format!("{segments} segments, pages of {page_bytes} bytes, after {wait:?}");
            let jump = state(&broker).jump_at(broker.root_range(), types::Offset(segments as u64)).unwrap();
            assert_eq!(offset(broker.call(from(9, 0))), Ok(jump.end.0), "{case}");
            let last = if segments == 4 { 3 } else { jump.end.0 + 1 };
            let offsets = requests.clone().map(|request| offset(broker.call(request)));
            assert_eq!(offsets, [0, 1, 2, last].map(Ok), "{case}");
        }
    }
}

#[test]
fn scans_keep_to_the_repair_rate() {
    let mut broker = TestBroker::with(|config| config.repair_bytes_per_second = 20_000);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let large = "x".repeat(300_000);
    for sequence in 0..3 {
        assert!(offset(broker.call(append([batch_of(1, sequence, &large)]))).is_ok());
    }
    broker.restart();
    broker.advance(PASS);
    assert_eq!(covered_end(&broker), 0);
    assert_eq!(offset(broker.call(append([batch_of(1, 0, &large)]))), Ok(0), "a retry does not wait");
    broker.advance(10 * PASS);
    assert_eq!(covered_end(&broker), 3);
}

fn new_producer(cluster: &mut Cluster, node: usize) -> i64 {
    match api::Request::reply(cluster.call(node, Request::from(api::Request::NewProducer))) {
        Some(api::Reply::Producer(producer)) => producer.0.cast_signed(),
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn unreachable_tail_refuses_only_the_producers_that_are_older() {
    let (mut cluster, _) = with_primary();
    let settings = wire::request::SettingChanges([(types::settings::REPLICAS.into(), name("1"))].into());
    let create = wire::Request::CreateFixedTopic {
        topic: name("one"),
        partitions: 1,
        settings,
        dry_run: false,
        assignments: Vec::new(),
    };
    assert_eq!(cluster.call(0, create), Reply::DONE);
    let first_batch = |producer| {
        let topic = types::TopicName::new(b"one").unwrap();
        Request::from(api::Request::Append { topic, batches: vec![(0, batch_of(producer, 0, "value"))] })
    };
    let older = [0, 1, 2].map(|node| new_producer(&mut cluster, node));
    assert_eq!(older.map(|producer| offset(cluster.call(0, first_batch(producer)))), [0, 1, 2].map(Ok));

    // The only replica seals its segment, and fails again before the scan.
    let holder = repair::node_index(cluster.segments(0, "one")[0].1.replicas[0]);
    let others = [(holder + 1) % 3, (holder + 2) % 3];
    let entry = others[0];
    for group in [CLUSTER, FIRST_VNODE] {
        races::make_leader(&mut cluster, group, entry);
    }
    cluster.restart(holder);
    cluster.wait_until("the segment is sealed", |cluster| !cluster.segments(entry, "one")[0].1.is_active());
    cluster.isolate(holder);
    cluster.advance(PASS);

    for (issuer, expected) in others.into_iter().zip(3..) {
        let request = first_batch(new_producer(&mut cluster, issuer));
        // The read can fail before the issuer has answered.
        cluster.call(entry, request.clone());
        assert_eq!(offset(cluster.call(entry, request)), Ok(expected), "issued by {issuer}");
    }
    for producer in older.repeat(2) {
        assert_eq!(
            offset(cluster.call(entry, first_batch(producer))),
            Err(Error::Transient(Reason::Unavailable))
        );
    }
    cluster.reconnect(holder);
    cluster.advance(PASS);
    assert_eq!(older.map(|producer| offset(cluster.call(entry, first_batch(producer)))), [0, 1, 2].map(Ok));
}
