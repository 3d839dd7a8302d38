//! Replies to `produce` and `create_topic`.

use types::limits;

use super::*;
use crate::SealCause;

#[test]
fn produce_is_acked_only_after_fsync() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let id = broker.send(produce("t", &["a", "b"]));
    assert_eq!(broker.reply(id), None);
    broker.run_to_idle();
    assert_eq!(broker.reply(id), Some(produced(2)));
    let id = broker.send(produce("t", &["c"]));
    assert_eq!(broker.reply(id), None, "an open segment also waits for the fsync");
    broker.run_to_idle();
    assert_eq!(broker.reply(id), Some(produced(1)));
}

#[test]
fn requests_keep_their_order_while_a_segment_opens() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let ids: Vec<_> = ["a", "b", "c"].map(|value| broker.send(produce("t", &[value]))).into();
    broker.run_to_idle();
    for id in ids {
        assert_eq!(broker.reply(id), Some(produced(1)));
    }
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b", "c"]);
}

#[test]
fn nothing_is_created_by_producing() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("unknown", &["a"])), failed(Reason::NoSuchTopic));
    assert_eq!(broker.call(produce("unknown", &[])), failed(Reason::NoSuchTopic));
    assert_eq!(broker.call(produce("no/name", &["a"])), failed(Reason::NoSuchTopic));
    let mut nameless = produce("t", &["a"]);
    let Request::Produce(request) = &mut nameless else { unreachable!() };
    request.topic = None;
    assert_eq!(broker.call(nameless), failed(Reason::NoSuchTopic));
    assert_eq!(broker.call(produce("t", &[])), produced(0));
    assert!(!broker.log.has_file(".log"), "no record, no segment");
}

#[test]
fn permissions_are_checked_first() {
    let mut broker = TestBroker::with_topic();
    let consumer = Permissions { consume: true, ..NO_PERMISSIONS };
    for permissions in [NO_PERMISSIONS, consumer] {
        assert_eq!(broker.call_as(permissions, produce("unknown", &["a"])), failed(Reason::PermissionDenied));
        assert_eq!(broker.call_as(permissions, create("no/name")), failed(Reason::PermissionDenied));
    }
    let producer = Permissions { produce: true, ..NO_PERMISSIONS };
    assert_eq!(broker.call_as(producer, produce("t", &["a"])), produced(1));
}

#[test]
fn topics_have_valid_names_and_exist_once() {
    let mut broker = TestBroker::new();
    assert_eq!(broker.call(create("no/name")), failed(Reason::InvalidTopicName));
    assert_eq!(
        broker.call(wire::Request::CreateTopic { topic: None, keyspace_bits: 16 }),
        failed(Reason::InvalidTopicName)
    );
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(create("t")), failed(Reason::AlreadyExists));
    // Any keyspace width is accepted, because existing clients send arbitrary values.
    let odd = |topic, keyspace_bits| {
        Request::Wire(wire::Request::CreateTopic { topic: name(topic), keyspace_bits })
    };
    assert_eq!(broker.call(odd("zero", 0)), Reply::DONE);
    assert_eq!(broker.call(odd("huge", 255)), Reply::DONE);
}

#[test]
fn sealed_topic_is_read_only() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let topic = broker.node.ctx.meta.topic(&Bytes::from_static(b"t")).unwrap();
    broker.apply_command(&Command::SealTopic { topic });
    assert_eq!(broker.call(produce("t", &["b"])), failed(Reason::Unroutable));
    assert_eq!(broker.call(produce("t", &[])), produced(0));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a"]);
}

#[test]
fn produce_over_the_in_flight_limit_is_refused() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["first"])), produced(1));
    let ids: Vec<_> =
        (0..limits::PRODUCES_IN_FLIGHT_MAX).map(|_| broker.send(produce("t", &["x"]))).collect();
    let extra = broker.send(produce("t", &["one too many"]));
    assert_eq!(broker.reply(extra), Some(failed(Reason::Overloaded)));
    broker.run_to_idle();
    assert_eq!(broker.replies.len(), ids.len());
    assert!(broker.replies.iter().all(|(_, reply)| *reply == produced(1)));
    broker.replies.clear();
    assert_eq!(broker.call(produce("t", &["y"])), produced(1));
}

#[test]
fn full_disk_fails_produces_then_rolls_to_a_new_segment() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.log.fail_writes = Some(ErrorKind::Full);
    let ids: Vec<_> = ["b", "c"].map(|value| broker.send(produce("t", &[value]))).into();
    broker.run_to_idle();
    for id in ids {
        assert_eq!(broker.reply(id), Some(failed(Reason::StorageFull)));
    }
    assert_eq!(broker.call(produce("t", &["d"])), failed(Reason::StorageFull));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a"], "what was acknowledged is readable meanwhile");
    broker.log.fail_writes = None;
    broker.advance(Duration::from_secs(2));
    assert_eq!(broker.call(produce("t", &["e"])), produced(1));
    let values = broker.fetch_page(fetch("t")).values;
    assert!(values.first().unwrap() == "a" && values.last().unwrap() == "e", "{values:?}");
    let is_failure_seal =
        |log_event: &LogEvent| matches!(log_event, LogEvent::SegmentSealed { cause: SealCause::Failure, .. });
    assert_eq!(
        broker.log_events.iter().filter(|log_event| is_failure_seal(log_event)).count(),
        1,
        "{:?}",
        broker.log_events
    );
    broker.restart();
    assert_eq!(broker.fetch_page(fetch("t")).values, values);
}

#[test]
fn failed_replica_create_is_reported_and_retried() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    broker.log.fail_writes = Some(ErrorKind::Full);
    assert_eq!(broker.call(produce("t", &["a"])), failed(Reason::StorageFull));
    assert_eq!(broker.call(produce("t", &["b"])), failed(Reason::StorageFull));
    assert_eq!(broker.fetch_page(fetch("t")).values, [""; 0]);
    broker.log.fail_writes = None;
    broker.advance(Duration::from_secs(2));
    assert_eq!(broker.call(produce("t", &["c"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["c"]);
}

#[test]
fn metadata_failure_blocks_only_new_segments() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(create("new")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.raft.fail_writes = Some(ErrorKind::Io);
    let reply = broker.call(create("other"));
    assert_eq!(reply, failed(Reason::Timeout), "the entry may have reached the disk");
    assert_eq!(broker.call(create("third")), failed(Reason::Unavailable));
    assert_eq!(broker.call(produce("new", &["a"])), failed(Reason::Unavailable));
    assert_eq!(broker.call(produce("t", &["b"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b"]);
    assert!(broker.log_events.iter().any(|log_event| matches!(log_event, LogEvent::MetadataStopped { .. })));
}

#[test]
fn append_time_is_monotonic() {
    let mut broker = TestBroker::with_topic();
    let times = |broker: &mut TestBroker| broker.node.writer.appended_at(broker.root_range());
    assert_eq!(broker.call(produce("t", &["opens the segment"])), produced(1));
    // Only the replica records this time.
    broker.wall.0 += 1000;
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let before = times(&mut broker);
    broker.wall = WallTime(broker.wall.0 - 60_000);
    assert_eq!(broker.call(produce("t", &["b"])), produced(1));
    assert_eq!(times(&mut broker), before);
    broker.restart();
    assert_eq!(broker.call(produce("t", &["c"])), produced(1));
    assert!(times(&mut broker) >= before);
}

#[test]
fn append_time_is_monotonic_across_an_empty_segment_and_an_empty_range() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let root = broker.root_range();
    let latest = broker.wall;
    broker.wall.0 -= 60_000;
    broker.restart();
    // The next segment is registered by the slow clock, and gets no record before the crash.
    broker.log.stalled = true;
    broker.send(produce("t", &["lost"]));
    broker.run_to_idle();
    let elsewhere = crate::write::Writer::new(&broker.config);
    assert_eq!(elsewhere.append_time_floor(&broker.node.ctx, root), latest, "the metadata alone shows it");
    broker.log.stalled = false;
    broker.restart();
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    assert_eq!(broker.call(merge(1, 2)), Reply::Ok(Payload::Merged(3)));
    assert_eq!(broker.call(produce("t", &["b"])), produced(1));
    assert_eq!(broker.node.writer.appended_at(types::RangeId { seq: types::RangeSeq(3), ..root }), latest);
}

#[test]
fn overload_refusal_is_not_attributed_to_an_earlier_append() {
    // Regression (simulator): the refusal of the newest append arrives before the replies to older ones.
    let first = ["1", "2", "3", "4"];
    let mut refused = 0;
    for jobs in 0..40 {
        let mut broker = TestBroker::new_on(OnDisk, |config| {
            config.segment_bytes = 200;
            config.store.tail_cache_bytes = 0;
            config.store.open_replicas_max = 1;
            config.store.queue_max = 2;
        });
        assert_eq!(broker.call(create("t")), Reply::DONE);
        for value in first {
            assert_eq!(broker.call(produce("t", &[value])), produced(1));
        }
        // Reading the first segment closes the active one, which the next produces reopen.
        broker.send(Request::Fetch(fetch("t")));
        broker.run_jobs(jobs);
        let values = ["a", "b", "c", "d"];
        let ids: Vec<_> = values.iter().map(|value| broker.send(produce("t", &[value]))).collect();
        broker.run_to_idle();
        let replies: Vec<_> = ids.into_iter().map(|id| broker.reply(id).unwrap()).collect();
        refused += replies.iter().filter(|reply| **reply == failed(Reason::Overloaded)).count();
        let stored = values.iter().zip(&replies).filter(|(_, reply)| **reply == produced(1));
        let expected: Vec<&str> = first.into_iter().chain(stored.map(|(value, _)| *value)).collect();
        assert_eq!(broker.fetch_page(fetch("t")).values, expected, "after {jobs} jobs: {replies:?}");
        broker.restart();
        assert_eq!(broker.fetch_page(fetch("t")).values, expected, "after {jobs} jobs: {replies:?}");
        assert_eq!(broker.call(produce("t", &["last"])), produced(1));
    }
    assert!(refused > 0, "no case overloaded the store");
}

/// Regression (groups world, seed 33010109): such a segment was opened with a single replica, and its records
/// were lost.
#[test]
fn segment_missing_from_the_metadata_is_never_opened() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let request_id = broker.send(produce("t", &["a"]));
    let range = broker.root_range();
    let segment = types::SegmentId { range, seq: types::SegmentSeq(0) };
    assert!(!broker.node.ctx.meta.contains_segment(segment), "the registration is in flight");
    broker.report_registered(segment);
    assert_eq!(broker.node.ctx.replicas.local(segment), None);
    assert_eq!(broker.reply(request_id), Some(Reply::Failed(Reason::Unavailable)));
}
