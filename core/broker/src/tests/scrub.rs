//! The scrub verifies sealed replicas in turn and records its findings.

use types::SegmentId;

use super::*;
use crate::api::maintenance_config::{LogEvent as MaintenanceEvent, ScrubResult};

const MINUTE: Duration = Duration::from_secs(60);

/// A broker with `segments` single-record segments.
fn new_broker(backend: Backend, segments: usize, configure: impl FnOnce(&mut Config)) -> TestBroker {
    let mut broker = TestBroker::new_on(backend, |config| {
        config.segment_bytes = 1;
        configure(config);
    });
    assert_eq!(broker.call(create("t")), Reply::DONE);
    for _ in 0..segments {
        assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    }
    broker
}

impl TestBroker {
    /// The scrub results, in order.
    fn verified(&self) -> Vec<(SegmentId, ScrubResult)> {
        let verified = |log_event: &LogEvent| match log_event {
            LogEvent::Maintenance(MaintenanceEvent::Scrubbed { segment, result }) => {
                Some((*segment, *result))
            }
            _ => None,
        };
        self.log_events.iter().filter_map(verified).collect()
    }

    fn damaged(&self) -> usize {
        let damaged = |log_event: &&LogEvent| {
            matches!(
                log_event,
                LogEvent::Maintenance(MaintenanceEvent::ReplicaDamaged { only_replica: true, .. })
            )
        };
        self.log_events.iter().filter(damaged).count()
    }
}

#[test]
fn sealed_replicas_are_scrubbed_round_robin() {
    let mut broker = new_broker(InMemory, 3, |_| {});
    broker.advance(6 * MINUTE);
    let verified = broker.verified();
    let seqs: Vec<u64> = verified.iter().map(|(segment, _)| segment.seq.0).collect();
    assert_eq!(seqs, [0, 1, 2, 0, 1, 2]);
    assert!(verified.iter().all(|(_, result)| *result == ScrubResult::Verified));
}

#[test]
fn scrub_is_rate_limited_and_can_be_disabled() {
    let mut slow = new_broker(InMemory, 8, |config| {
        config.scrub.replicas_per_pass = 100;
        config.scrub.bytes_per_second = 1;
    });
    slow.advance(3 * MINUTE);
    let count = slow.verified().len();
    assert!((1..=3).contains(&count), "{count} replicas of about 100 bytes in two minutes");
    let mut off = new_broker(InMemory, 3, |config| config.scrub.interval = None);
    off.advance(60 * MINUTE);
    assert_eq!(off.verified(), []);
}

#[test]
fn damage_is_counted_each_pass_logged_once_and_kept() {
    let mut broker = new_broker(OnDisk, 2, |_| {});
    broker.log.flip(".log", 20);
    broker.advance(5 * MINUTE);
    let results: Vec<ScrubResult> = broker.verified().into_iter().map(|(_, result)| result).collect();
    use ScrubResult::{Unrepairable, Verified};
    assert_eq!(results, [Unrepairable, Verified, Unrepairable, Verified, Unrepairable]);
    assert_eq!((broker.damaged(), broker.node.maintenance.scrubber().damaged().count()), (1, 1));
    assert_eq!(broker.stored_replicas(), 2);
}

/// A leftover finding would take a rebuilt replica out of service.
#[test]
fn finding_is_dropped_with_its_replica() {
    let mut broker = new_broker(OnDisk, 1, |_| {});
    broker.log.flip(".log", 20);
    broker.advance(MINUTE);
    let segment = broker.node.maintenance.scrubber().damaged().next().unwrap();
    broker
        .node
        .ctx
        .submit_to_store(MaintenanceIo::Quarantine(segment), storage::store::Request::Delete { segment });
    broker.step(Event::Timer);
    broker.run_to_idle();
    assert_eq!(broker.node.maintenance.scrubber().damaged().next(), None);
}

/// Intact checksums are not enough: whole records may be missing at the end.
#[test]
fn replica_size_must_match_the_metadata() {
    let mut broker = new_broker(InMemory, 2, |_| {});
    let (segment, _) = broker.node.ctx.replicas.store().replicas().next().unwrap();
    let report = |records, bytes| Ok(storage::store::Report { records, bytes, damage: None });
    let segment_meta = broker.node.ctx.meta.state_for(segment.range.topic).segment(segment).unwrap();
    let bytes = segment_meta.sealed_bytes();
    let scrubber = broker.node.maintenance.scrubber_mut();
    let ctx = &mut broker.node.ctx;
    for (records, bytes) in [(0, 0), (1, bytes - 1), (2, bytes)] {
        scrubber.on_verified(ctx, segment, report(records, bytes));
        assert!(scrubber.damaged().eq([segment]), "{records} records in {bytes}");
    }
    scrubber.on_verified(ctx, segment, report(1, bytes));
    assert_eq!(scrubber.damaged().next(), None);
    let actions = std::mem::take(&mut broker.node.ctx.rt.out);
    broker.perform(actions);
    let results: Vec<ScrubResult> = broker.verified().into_iter().map(|(_, result)| result).collect();
    use ScrubResult::{Repaired, Unrepairable};
    assert_eq!(results, [Unrepairable, Unrepairable, Unrepairable, Repaired]);
    assert_eq!(broker.damaged(), 1);
}

#[test]
fn failed_read_triggers_an_immediate_scrub() {
    let mut broker = new_broker(OnDisk, 3, |config| {
        config.scrub.interval = None;
        config.store.tail_cache_bytes = 0;
    });
    broker.log.fail_reads = Some(ErrorKind::Io);
    assert_eq!(broker.call(Request::Fetch(fetch("t"))), failed(Reason::Storage));
    broker.log.fail_reads = None;
    broker.advance(MINUTE);
    let verified = broker.verified();
    assert_eq!(verified.len(), 1, "{verified:?}");
    assert_eq!(verified[0].0.seq.0, 0);
}
