//! Orphan collection removes replicas that no topic lists, and nothing else.

use super::*;
use crate::OrphanPolicy;

fn delete(topic: &'static str) -> Request {
    Request::Wire(wire::Request::DeleteTopic { topic: name(topic) })
}

impl TestBroker {
    /// The number of replica directories.
    fn replica_dirs(&self) -> usize {
        self.log.dirs().into_iter().filter(|name| *name != "recycle").count()
    }

    fn orphan_reports(&self) -> Vec<(usize, bool)> {
        let found = |log_event: &LogEvent| match log_event {
            LogEvent::OrphansFound { replicas, removing, .. } => Some((*replicas, *removing)),
            _ => None,
        };
        self.log_events.iter().filter_map(found).collect()
    }
}

/// Deletes topic `t` and crashes before its replica is removed. Topic `u` remains.
fn broker_with_orphan(configure: impl FnOnce(&mut Config)) -> TestBroker {
    let mut broker = TestBroker::new_on(OnDisk, |config| {
        config.set("trash.retention.ms", 0);
        config.orphan_sweep.passes_min = 1;
        config.orphan_sweep.min_age = Duration::ZERO;
        configure(config);
    });
    for topic in ["t", "u"] {
        assert_eq!(broker.call(create(topic)), Reply::DONE);
        assert_eq!(broker.call(produce(topic, &["a"])), produced(1));
    }
    let deleted = broker.send(delete("t"));
    broker.run_raft_disk();
    assert_eq!(broker.reply(deleted), Some(Reply::DONE));
    assert_eq!(broker.replica_dirs(), 2);
    broker.log_events.clear();
    broker.restart();
    assert!(broker.ready);
    broker
}

#[test]
fn orphan_of_an_interrupted_delete_is_removed_at_startup() {
    let mut broker = broker_with_orphan(|_| {});
    assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![(1, true)], 1));
    assert_eq!(broker.node.gauges().orphan_replicas, 0);
    assert_eq!(broker.fetch_page(fetch("u")).values, ["a"]);
    broker.log_events.clear();
    broker.restart();
    assert_eq!(broker.orphan_reports(), []);
    assert_eq!(broker.fetch_page(fetch("u")).values, ["a"]);
}

#[test]
fn report_and_off_modes_keep_orphans() {
    let broker = broker_with_orphan(|config| config.orphans = OrphanPolicy::Report);
    assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![(1, false)], 2));
    assert_eq!(broker.node.gauges().orphan_replicas, 1);
    let broker = broker_with_orphan(|config| config.orphans = OrphanPolicy::Off);
    assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![], 2));
}

#[test]
fn known_mode_keeps_replicas_of_unknown_topics() {
    let mut broker = broker_with_orphan(|config| config.orphans = OrphanPolicy::Known);
    assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![(1, true)], 1));
    let older = broker.raft.clone();
    assert_eq!(broker.call(create("later")), Reply::DONE);
    assert_eq!(broker.call(produce("later", &["a"])), produced(1));
    let newer = std::mem::replace(&mut broker.raft, older);
    broker.log_events.clear();
    broker.restart();
    broker.advance(Duration::from_secs(3600));
    assert!(broker.ready);
    assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![(1, false)], 2));
    broker.raft = newer;
    broker.restart();
    assert_eq!(broker.fetch_page(fetch("later")).values, ["a"]);
}

#[test]
fn orphan_of_an_expired_segment_is_removed() {
    let mut broker = TestBroker::new_on(OnDisk, |config| {
        config.segment_bytes = 1;
        config.orphans = OrphanPolicy::Known;
        config.set("retention.range.bytes", 1);
    });
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let before = broker.log.clone();
    broker.advance(Duration::from_secs(600));
    assert_eq!(broker.replica_dirs(), 0);
    broker.log = before;
    broker.restart();
    assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![(1, true)], 1));
    broker.advance(Duration::from_secs(3600));
    assert_eq!(broker.replica_dirs(), 0);
}

/// While the replica was missing, its segment was sealed as empty and dropped from the metadata.
#[test]
fn restored_replica_is_kept() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.orphans = OrphanPolicy::Known);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let without = broker.log.clone();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let with = std::mem::replace(&mut broker.log, without);
    broker.restart();
    broker.log = with;
    broker.restart();
    broker.advance(Duration::from_secs(3600));
    assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![(1, false)], 1));
}

#[test]
fn orphan_is_removed_only_after_the_grace_period() {
    let mut broker = broker_with_orphan(|config| {
        config.orphan_sweep = crate::api::maintenance_config::OrphanSweepConfig::default()
    });
    assert_eq!(
        (broker.orphan_reports(), broker.replica_dirs()),
        (vec![(1, true)], 2),
        "it was only just seen"
    );
    broker.advance(Duration::from_secs(599));
    assert_eq!(
        (broker.orphan_reports(), broker.replica_dirs()),
        (vec![(1, true)], 2),
        "seen often enough, for too short a time"
    );
    broker.advance(Duration::from_secs(2));
    assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![(1, true)], 1));
    let removed = |n: &&LogEvent| {
        matches!(n, LogEvent::Maintenance(crate::api::maintenance_config::LogEvent::OrphanRemoved { .. }))
    };
    assert_eq!(broker.log_events.iter().filter(removed).count(), 1);
    assert_eq!(broker.fetch_page(fetch("u")).values, ["a"]);
}

#[test]
fn scan_is_incremental_and_complete() {
    let mut broker =
        TestBroker::new_on(OnDisk, |config| (config.segment_bytes, config.scan_batch_max) = (1, 2));
    assert_eq!(broker.call(create("t")), Reply::DONE);
    for _ in 0..9 {
        assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    }
    broker.disable_trash();
    broker.send(delete("t"));
    broker.run_raft_disk();
    broker.restart();
    broker.advance(Duration::from_millis(3));
    assert_eq!(broker.orphan_reports(), []);
    broker.advance(Duration::from_millis(1));
    assert_eq!((broker.orphan_reports(), broker.node.gauges().orphan_replicas), (vec![(9, true)], 9));
}

#[test]
fn nothing_is_removed_without_a_read_barrier() {
    let mut broker = broker_with_orphan(|config| config.orphan_sweep.passes_min = 2);
    broker.raft.fail_writes = Some(ErrorKind::Full);
    // The Raft log fails, so read barriers can no longer complete.
    broker.send(create("v"));
    broker.run_to_idle();
    broker.advance(Duration::from_secs(3600));
    assert_eq!(broker.replica_dirs(), 2);
    let skipped = |n: &&LogEvent| {
        matches!(
            n,
            LogEvent::Maintenance(crate::api::maintenance_config::LogEvent::OrphanSweepSkipped { .. })
        )
    };
    assert_eq!(broker.log_events.iter().filter(skipped).count(), 1, "logged once");
}

#[test]
fn failed_removal_is_retried_and_logged_once() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.log.fail_removals = true;
    broker.disable_trash();
    assert_eq!(broker.call(delete("t")), Reply::DONE);
    broker.advance(Duration::from_millis(500));
    let logged = |broker: &TestBroker| {
        broker.log_events.iter().filter(|n| matches!(n, LogEvent::ReplicaDeleteFailed { .. })).count()
    };
    assert!(broker.replica_dirs() == 1 && broker.node.gauges().orphan_replicas == 1);
    assert_eq!(logged(&broker), 1);
    broker.log.fail_removals = false;
    broker.advance(Duration::from_secs(5));
    assert_eq!((broker.replica_dirs(), broker.node.gauges().orphan_replicas), (0, 0));
}

/// An operator restored an old Raft directory. Records that it does not list were still acknowledged.
#[test]
fn stale_metadata_aborts_startup_and_removes_nothing() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let older = broker.raft.clone();
    assert_eq!(broker.call(create("later")), Reply::DONE);
    for topic in ["t", "later"] {
        assert_eq!(broker.call(produce(topic, &["a"])), produced(1));
    }
    let newer = std::mem::replace(&mut broker.raft, older);
    for _ in 0..2 {
        broker.restart();
        assert!(!broker.ready);
        let stop = broker.stop.take();
        assert!(matches!(stop, Some(StopReason::StaleMetadata { replicas: 1, .. })), "{stop:?}");
        assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![], 2));
    }
    broker.raft = newer;
    broker.restart();
    for topic in ["t", "later"] {
        assert_eq!(broker.fetch_page(fetch(topic)).values, ["a"]);
    }
}

/// Two segments with records, and metadata that knows the second only as prepared.
fn restore_stale_metadata(idle_time: Duration) -> TestBroker {
    let mut broker = TestBroker::new_on(OnDisk, |config| {
        (config.segment_bytes, config.prepare_segments, config.orphans) = (1000, true, OrphanPolicy::Known);
    });
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &[&"a".repeat(800)])), produced(1));
    let older = broker.raft.clone();
    for value in ["b".repeat(400), "c".to_owned()] {
        assert_eq!(broker.call(produce("t", &[&value])), produced(1));
    }
    broker.advance(idle_time);
    broker.raft = older;
    broker.restart();
    broker
}

#[test]
fn records_in_a_prepared_segment_reveal_stale_metadata() {
    let broker = restore_stale_metadata(Duration::from_secs(5));
    assert!(matches!(broker.stop, Some(StopReason::StaleMetadata { replicas: 1, .. })), "{:?}", broker.stop);
    assert_eq!(broker.replica_dirs(), 2);
}

#[test]
fn prepared_segment_with_uncheckpointed_records_is_logged_and_kept() {
    let mut broker = restore_stale_metadata(Duration::ZERO);
    broker.advance(Duration::from_secs(3600));
    assert!(
        broker.log_events.iter().any(|log_event| matches!(log_event, LogEvent::ReplicaDeleteFailed { .. }))
    );
    assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![(1, false)], 2));
}

#[test]
fn replica_with_corrupt_meta_is_kept() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    // The background writes `copy.meta`.
    broker.advance(Duration::from_secs(1));
    let deleted = broker.send(delete("t"));
    broker.run_raft_disk();
    assert_eq!(broker.reply(deleted), Some(Reply::DONE));
    broker.log.content_mut("copy.meta")[9] ^= 3;
    broker.restart();
    broker.advance(Duration::from_secs(5));
    assert!(broker.ready);
    assert_eq!((broker.orphan_reports(), broker.replica_dirs()), (vec![], 1));
}

/// Deleting a large topic must not flood the store.
#[test]
fn a_large_topic_is_removed_a_few_replicas_at_a_time() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.segment_bytes = 1);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    for _ in 0..200 {
        assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    }
    let replicas = broker.replica_dirs();
    assert!(replicas >= 200);
    broker.disable_trash();
    let deleted = broker.send(delete("t"));
    broker.run_raft_disk();
    assert_eq!(broker.reply(deleted), Some(Reply::DONE));
    assert!(broker.log.jobs.len() <= 64, "{} jobs at once", broker.log.jobs.len());
    broker.run_to_idle();
    assert_eq!(broker.replica_dirs(), 0);
}

#[test]
fn deletion_that_is_known_only_from_a_snapshot_removes_the_replicas() {
    let mut broker =
        broker_with_orphan(|config| (config.orphans, config.snapshot_entries) = (OrphanPolicy::Off, 4));
    let cursor = broker.fetch_page(fetch("u")).cursor;
    (0..50).for_each(|_| assert_eq!(broker.call(commit("u", "g", &cursor)), Reply::DONE));
    broker.config.orphans = OrphanPolicy::Known;
    let topics: Vec<_> =
        broker.node.ctx.replicas.store().replicas().map(|(segment, _)| segment.range.topic).collect();
    broker.restart();
    assert!(
        topics.iter().any(|topic| broker.node.ctx.meta.owner_of(*topic).is_none()),
        "the log was compacted"
    );
    assert_eq!(broker.replica_dirs(), 1);
}
