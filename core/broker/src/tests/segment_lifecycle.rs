//! The segment life cycle: rolling by size, restarts and corruption.

use metadata::vnode::RegisterSegment;
use storage::store;
use types::SegmentId;

use super::*;
use crate::SealCause;

fn sealed(broker: &TestBroker) -> Vec<(u64, SealCause)> {
    let sealed = broker.log_events.iter().filter_map(|log_event| match log_event {
        LogEvent::SegmentSealed { end, cause, .. } => Some((end.0, *cause)),
        _ => None,
    });
    sealed.collect()
}

#[test]
fn full_segment_is_sealed_after_the_batch_that_filled_it() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.segment_bytes = 400);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let ids: Vec<_> = (0..10).map(|_| broker.send(produce("t", &["0123456789"; 3]))).collect();
    broker.run_to_idle();
    for id in ids {
        assert_eq!(broker.reply(id), Some(produced(3)));
    }
    // 72 + 3 * 27 bytes a batch: three of them pass 400 bytes.
    assert_eq!(sealed(&broker), [(9, SealCause::Size), (18, SealCause::Size), (27, SealCause::Size)]);
    assert_eq!(broker.fetch_page(Fetch { max: 1000, ..fetch("t") }).values.len(), 30);
}

#[test]
fn only_replica_that_missed_its_seal_is_sealed_by_repair() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let (segment, ..) = broker.node.ctx.meta.active_segments().next().unwrap();
    broker.log.stalled = true;
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    assert_eq!(sealed(&broker), [(1, SealCause::Replaced)], "the seal does not wait for the replica");
    broker.log.stalled = false;
    broker.restart();
    broker.advance(Duration::from_secs(30));
    let Some(store::Status::Present(extent)) = broker.node.ctx.replicas.local(segment) else { panic!() };
    assert_eq!((extent.state, extent.end.0), (store::State::Sealed, 1));
}

#[test]
fn restart_seals_the_active_segment_and_opens_a_new_one() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a", "b"])), produced(2));
    broker.restart();
    assert!(broker.ready);
    assert_eq!(sealed(&broker), [(2, SealCause::Restart)]);
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b"]);
    assert_eq!(broker.call(produce("t", &["c"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b", "c"]);
    broker.restart();
    broker.restart();
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b", "c"]);
}

#[test]
fn crash_after_any_job_loses_no_acked_record() {
    // Crash after any number of jobs, and again during recovery. Acknowledged records must survive in order,
    // exactly once.
    let mut max_acked = 0;
    for first_jobs in 0..60 {
        for second_jobs in [0, 1, 3, 6, 10, 15] {
            max_acked = max_acked.max(crash_twice_and_check(first_jobs, second_jobs));
        }
    }
    assert_eq!(max_acked, 8, "the last case crashes after every produce is acknowledged");
}

/// Returns the number of produce requests acknowledged before the first crash.
fn crash_twice_and_check(first_jobs: usize, second_jobs: usize) -> usize {
    let case = format!("{first_jobs} jobs, then {second_jobs}");
    let mut broker = TestBroker::new_on(OnDisk, |config| config.segment_bytes = 300);
    let mut sent = vec![(broker.send(create("t")), "")];
    let mut budget = broker.run_jobs(first_jobs);
    for value in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        sent.push((broker.send(produce("t", &[value, value])), value));
        budget = broker.run_jobs(budget);
    }
    let stored = |broker: &mut TestBroker, id| broker.reply(id).is_some_and(|reply| reply == produced(2));
    let acknowledged: Vec<&str> =
        sent.iter().filter(|(id, _)| stored(&mut broker, *id)).map(|(_, value)| *value).collect();
    broker.restart_and_run_jobs(second_jobs);
    broker.restart();
    assert!(broker.ready, "{case}: {:?}", broker.stop);
    let values = broker.fetch_page(Fetch { max: 1000, ..fetch("t") }).values;
    assert!(values.chunks(2).all(|pair| pair[0] == pair[1]), "{case}: batches are atomic: {values:?}");
    let firsts: Vec<&str> = values.chunks(2).map(|pair| pair[0].as_str()).collect();
    assert_eq!(firsts[..acknowledged.len()], acknowledged, "{case}");
    assert!(firsts.windows(2).all(|pair| pair[0] < pair[1]), "{case}: {firsts:?}");
    acknowledged.len()
}

#[test]
fn only_replica_that_vanishes_under_its_primary_is_a_reported_loss() {
    use crate::runtime::tags::write::{WriteIo, WriteStep};

    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a", "b"])), produced(2));
    let (segment, ..) = broker.node.ctx.meta.active_segments().next().unwrap();
    // The writer ignores the reply under this tag.
    let tag = WriteIo(segment, WriteStep::InspectUnused);
    broker.node.ctx.submit_to_store(tag, store::Request::Delete { segment });
    broker.step(Event::Timer);
    broker.run_to_idle();
    assert_eq!(broker.call(produce("t", &["c"])), failed(Reason::Storage));
    broker.run_to_idle();
    let gap = broker.log_events.iter().find_map(|log_event| match log_event {
        LogEvent::RecordsLost { end, resumes_at, .. } => Some(end.0..resumes_at.0),
        _ => None,
    });
    assert_eq!(gap, Some(0..2), "{:?}", broker.log_events);
}

#[test]
fn a_registered_segment_without_a_replica_is_no_loss() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let id = broker.send(produce("t", &["a"]));
    // The registration becomes durable, but the replica is never created.
    while let Some(completion) = broker.raft.run_one() {
        broker.step(Event::Disk(Volume::Raft, completion));
    }
    assert_eq!(broker.reply(id), None);
    broker.restart();
    assert!(broker.log_events.iter().any(|log_event| matches!(log_event, LogEvent::SegmentMissing { .. })));
    assert_eq!(broker.fetch_page(fetch("t")).values, [""; 0]);
    assert_eq!(broker.call(produce("t", &["b"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["b"]);
}

#[test]
fn range_continues_after_its_only_replica_is_corrupted() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    for value in ["a", "b", "c"] {
        assert_eq!(broker.call(produce("t", &[value])), produced(1));
    }
    // Let the replica checkpoint its durable end, so that the damage cannot look like a torn tail.
    broker.advance(Duration::from_secs(3));
    // The second batch: 72 bytes of header and 18 of payload each.
    broker.log.flip(".log", 90 + 72 + 5);
    broker.restart();
    assert!(broker.ready);
    broker.advance(Duration::from_secs(1));
    let lost = |broker: &TestBroker| {
        let lost = broker.log_events.iter().filter_map(|log_event| match log_event {
            LogEvent::RecordsLost { end, resumes_at, .. } => Some((end.0, resumes_at.0)),
            _ => None,
        });
        lost.collect::<Vec<_>>()
    };
    let [(end, resumes_at)] = lost(&broker)[..] else { panic!("{:?}", broker.log_events) };
    assert_eq!((end, resumes_at), (1, 2));
    // Readers get the intact records and skip the gap, which is logged once. The range stays writable.
    assert_eq!(broker.call(produce("t", &["d"])), produced(1));
    let page = broker.fetch_page(Fetch { max: 1, ..fetch("t") });
    assert_eq!(page.values, ["a"]);
    let skips = |broker: &TestBroker| {
        let skips = broker.log_events.iter().filter_map(|log_event| match log_event {
            LogEvent::Maintenance(crate::api::maintenance_config::LogEvent::Skipped {
                offsets,
                lost,
                ..
            }) => Some((*offsets, *lost)),
            _ => None,
        });
        skips.collect::<Vec<_>>()
    };
    for _ in 0..2 {
        let next = Fetch { cursor: Some(page.cursor.clone()), ..fetch("t") };
        assert_eq!(broker.fetch_page(next).values, ["c", "d"]);
        assert_eq!(skips(&broker), [(resumes_at - 1, resumes_at - 1)]);
    }
    broker.restart();
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "c", "d"]);
    assert_eq!(lost(&broker).len(), 1, "the loss is logged once: {:?}", broker.log_events);
    assert!(
        broker.log.dirs().iter().filter(|dir| dir.contains("-s")).count() >= 2,
        "the corrupt replica is kept"
    );
    // Other topics are unaffected.
    assert_eq!(broker.call(create("u")), Reply::DONE);
    assert_eq!(broker.call(produce("u", &["x"])), produced(1));
}

#[test]
fn reader_that_finds_corruption_before_the_seal_after_a_restart_can_retry() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.step(Event::Shutdown);
    broker.run_to_idle();
    broker.log.flip(".log", 72 + 5);
    broker.restart_and_run_jobs(0);
    while !broker.ready {
        assert_eq!(broker.run_jobs(1), 0);
    }
    broker.raft.stalled = true;
    assert_eq!(broker.call(Request::Fetch(fetch("t"))), failed(Reason::Unavailable));
    broker.raft.stalled = false;
    assert_eq!(broker.call(produce("t", &["b"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["b"]);
}

#[test]
fn corrupt_batch_is_restored_from_the_tail_cache() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    for value in ["a", "b", "c"] {
        assert_eq!(broker.call(produce("t", &[value])), produced(1));
    }
    broker.advance(Duration::from_secs(3));
    let (segment, ..) = broker.node.ctx.meta.active_segments().next().unwrap();
    broker.log.flip(".log", 90 + 72 + 5);
    // Quarantine the replica, as a failed read would.
    broker.quarantine(segment, store::FailReason::Other);
    assert_eq!(
        broker.call(produce("t", &["d"])),
        failed(Reason::Storage),
        "the produce hit the quarantined replica"
    );
    broker.run_to_idle();
    assert_eq!(broker.call(produce("t", &["e"])), produced(1));
    broker.advance(Duration::from_secs(1));
    let gap = broker.log_events.iter().find_map(|log_event| match log_event {
        LogEvent::RecordsLost { end, resumes_at, .. } => Some((end.0, resumes_at.0)),
        _ => None,
    });
    assert_eq!(gap, None);
    broker.restart();
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b", "c", "e"]);
}

/// An I/O error or a quarantine alone does not prove that records are lost.
#[test]
fn quarantined_but_intact_replica_blocks_its_range() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let (segment, ..) = broker.node.ctx.meta.active_segments().next().unwrap();
    broker.quarantine(segment, store::FailReason::Eio);
    broker.restart();
    assert!(broker.log_events.iter().any(|log_event| matches!(log_event, LogEvent::RangeStopped { .. })));
    assert!(!broker.log_events.iter().any(|log_event| matches!(log_event, LogEvent::RecordsLost { .. })));
    assert_eq!(broker.call(produce("t", &["b"])), failed(Reason::Storage));
    let page = broker.fetch_page(fetch("t"));
    assert_eq!(page.values, ["a"]);
    let next = Request::Fetch(Fetch { cursor: Some(page.cursor), wait_ms: 1000, ..fetch("t") });
    assert_eq!(broker.call(next), failed(Reason::Storage));
}

#[test]
fn replicas_without_metadata_abort_startup() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    // Try an empty Raft directory, and then the leftovers of a failed start.
    let raft = std::mem::take(&mut broker.raft);
    for start in 1..=3 {
        broker.restart();
        assert!(!broker.ready, "start {start}");
        assert_eq!(broker.stop.take(), Some(StopReason::Orphans { replicas: 1 }), "start {start}");
    }
    // An interrupted restore leaves replicas beside metadata without topics, so that starts and keeps them.
    broker.raft = TestBroker::new().raft;
    broker.restart();
    assert!(broker.ready);
    broker.raft = raft;
    broker.restart();
    assert!(broker.ready);
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a"]);
}

#[test]
fn metadata_survives_its_snapshots() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let cursor = broker.fetch_page(fetch("t")).cursor;
    // Write about 60 kB of entries per round, enough to compact the log.
    let group = |n: usize| Some(Bytes::from(format!("{n:0>200}")));
    for round in 0..100 {
        for n in 0..250 {
            let group = group(round * 250 + n);
            broker.send(wire::Request::Commit(Commit {
                topic: name("t"),
                group,
                cursor: Some(cursor.clone()),
            }));
        }
        broker.run_to_idle();
    }
    assert!(broker.replies.iter().all(|(_, reply)| *reply == Reply::DONE));
    assert!(broker.raft.has_file(".snap"), "the log was compacted");
    broker.restart();
    assert!(broker.ready, "{:?}", broker.stop);
    for n in [0, 24_999] {
        let page = broker.fetch_page(Fetch { group: group(n), ..fetch("t") });
        assert_eq!(page.values, [""; 0], "group {n} is at the end");
    }
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a"]);
}

#[test]
fn requests_are_refused_until_recovery_completes() {
    let config = Config::new(NodeId(1), 7);
    let mut node = Node::new(config);
    let mut actions = Actions::new();
    let id = RequestId { connection: ConnectionId(1), number: 1 };
    let session = Session::new("u".into(), 0);
    node.step(Instant(1), Event::Start, &mut actions);
    actions.clear();
    node.step(Instant(1), Event::Request { id, session, request: Request::Fetch(fetch("t")) }, &mut actions);
    node.flush(&mut actions);
    let reply = actions.into_iter().find_map(|action| match action {
        Action::Reply { reply, .. } => Some(reply),
        _ => None,
    });
    assert_eq!(reply, Some(failed(Reason::Unavailable)));
}

/// A previous process's proposal commits late, leaving an active segment that this node owns but never
/// opened.
#[test]
fn segment_registered_by_an_earlier_process_is_sealed() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.restart();
    broker.run_to_idle();
    let (segment, start) = {
        let vnode = broker.node.ctx.meta.vnodes().next().unwrap();
        let (topic, _) = vnode.topics().next().unwrap();
        let (id, range) = vnode.ranges_of(topic).next().unwrap();
        (SegmentId { range: id, seq: range.next_segment_seq }, range.sealed_end)
    };
    let replicas = vec![broker.config.node];
    broker.apply_command(&Command::RegisterSegment(RegisterSegment {
        segment,
        start,
        replicas,
        opened_at: broker.wall,
    }));
    broker.run_to_idle();
    assert_eq!(broker.call(produce("t", &["b"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b"]);
}

#[test]
fn only_a_range_with_large_segments_gets_preallocated_files() {
    for (value_bytes, is_preallocated) in [(100, false), (10_000, true)] {
        let mut broker = TestBroker::new_on(OnDisk, |config| {
            (config.segment_bytes, config.prepare_segments) = (1, false);
            config.store.prealloc_file_bytes = 64 * 1024;
        });
        assert_eq!(broker.call(create("t")), Reply::DONE);
        for _ in 0..3 {
            assert_eq!(broker.call(produce("t", &[&"v".repeat(value_bytes)])), produced(1));
            broker.advance(Duration::from_secs(2));
        }
        assert_eq!(broker.node.gauges().store.preallocated_files > 0, is_preallocated);
    }
}

#[test]
fn range_whose_segments_have_all_expired_gets_no_preallocated_files() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.store.prealloc_file_bytes = 64 * 1024);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.restart();
    let segment = SegmentId { range: broker.root_range(), seq: types::SegmentSeq(0) };
    broker.apply_command(&Command::DeleteSegment { segment });
    assert!(broker.node.ctx.meta.segment(segment).is_none());
    assert_eq!(broker.call(produce("t", &["b"])), produced(1));
    broker.advance(Duration::from_secs(2));
    assert_eq!(broker.node.gauges().store.preallocated_files, 0);
}

/// A prepared second segment is created before the first one's size is in the metadata.
#[test]
fn small_segment_limit_needs_no_preallocated_files() {
    let mut broker = TestBroker::new_on(OnDisk, |config| {
        (config.segment_bytes, config.prepare_segments) = (4000, true);
        config.store.prealloc_file_bytes = 256 * 1024;
    });
    assert_eq!(broker.call(create("t")), Reply::DONE);
    for _ in 0..50 {
        assert_eq!(broker.call(produce("t", &[&"v".repeat(100)])), produced(1));
    }
    broker.advance(Duration::from_secs(2));
    assert_eq!(broker.node.gauges().store.preallocated_files, 0);
}
