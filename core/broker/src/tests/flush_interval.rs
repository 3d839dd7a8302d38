//! Group commit settings: the minimum flush interval and the limit on waiting records.

use storage::format::batch::{Batch, Flags, Header, Producer};
use storage::store::{self, Interval};
use types::{Epoch, Offset};

use super::*;
use crate::runtime::tags::write::{WriteIo, WriteStep};

const PERIOD: Duration = Duration::from_millis(5);
const MILLISECOND: Duration = Duration::from_millis(1);

/// A node that has just flushed a record of the topic `t`.
fn just_flushed(configure: impl FnOnce(&mut Config)) -> TestBroker {
    let mut broker = TestBroker::new_on(OnDisk, |config| {
        config.store.interval = Some(Interval { period: PERIOD, records_max: 4 });
        configure(config);
    });
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &["first"])), produced(1));
    broker
}

/// Sends a produce and asserts that its flush is delayed although the disk is idle.
fn send_delayed(broker: &mut TestBroker, values: &[&str]) -> RequestId {
    let id = broker.send(produce("t", values));
    assert!(broker.log.jobs.is_empty());
    id
}

#[test]
fn appends_wait_for_the_end_of_the_interval_and_share_one_job() {
    let mut broker = just_flushed(|_| {});
    let first = send_delayed(&mut broker, &["a"]);
    broker.advance(PERIOD.saturating_sub(MILLISECOND));
    let second = send_delayed(&mut broker, &["b"]);
    assert_eq!((broker.reply(first), broker.wake_at), (None, Some(broker.now.plus(MILLISECOND))));
    broker.now = broker.now.plus(MILLISECOND);
    broker.step(Event::Timer);
    assert_eq!((broker.log.jobs.len(), broker.reply(first)), (1, None));
    broker.run_to_idle();
    assert_eq!([broker.reply(first), broker.reply(second)], [Some(produced(1)), Some(produced(1))]);
    send_delayed(&mut broker, &["c"]);
}

#[test]
fn append_after_an_idle_interval_flushes_immediately() {
    let mut broker = just_flushed(|_| {});
    broker.advance(PERIOD);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
}

#[test]
fn record_or_byte_threshold_flushes_early_and_resets() {
    let mut broker = just_flushed(|config| config.store.flush_bytes = 1000);
    for (enough, count) in [(&["b", "c"][..], 2), (&[&"b".repeat(1000)[..]], 1)] {
        let early = send_delayed(&mut broker, &["a", "a"]);
        assert_eq!(broker.call(produce("t", enough)), produced(count));
        assert_eq!(broker.reply(early), Some(produced(2)));
    }
}

#[test]
fn backlog_of_several_flushes_waits_only_one_interval() {
    // With these settings each flush covers one replica, and two flushes may be in flight.
    let mut broker =
        just_flushed(|config| (config.store.open_replicas_max, config.store.journal_bytes) = (7, 0));
    for topic in ["u", "v"] {
        assert_eq!(broker.call(create(topic)), Reply::DONE);
        broker.advance(PERIOD);
        assert_eq!(broker.call(produce(topic, &["first"])), produced(1));
    }
    let ids = ["t", "u", "v"].map(|topic| broker.send(produce(topic, &["a"])));
    assert!(broker.log.jobs.is_empty());
    broker.advance(PERIOD);
    assert!(ids.into_iter().all(|id| broker.reply(id) == Some(produced(1))));
}

#[test]
fn a_removal_does_not_wait_for_the_interval() {
    let mut broker = just_flushed(|_| {});
    send_delayed(&mut broker, &["a"]);
    let segment = broker.node.ctx.replicas.store().replicas().next().unwrap().0;
    broker.node.ctx.emit(crate::runtime::InternalEvent::ReplicaUnused(segment));
    broker.step(Event::Timer);
    broker.run_to_idle();
    assert_eq!(broker.node.ctx.replicas.local(segment), None);
}

#[test]
fn backfill_at_a_later_epoch_skips_the_interval() {
    for (epoch, jobs) in [(Epoch(1), 0), (Epoch(2), 1)] {
        let mut broker = just_flushed(|_| {});
        let segment = broker.node.ctx.replicas.store().replicas().next().unwrap().0;
        let header = Header {
            flags: Flags::default(),
            payload_len: 1,
            record_count: 1,
            base_offset: Offset(1),
            append_time: broker.wall,
            epoch: Epoch(1),
            producer: Producer::default(),
            payload_crc: 0,
        };
        let batches = vec![Batch { header, payload: Bytes::from_static(b"x") }];
        let waiter = WriteIo(segment, WriteStep::Append { from: Offset(1), end: Offset(2) });
        broker.node.ctx.submit_to_store(waiter, store::Request::Append { segment, epoch, batches });
        broker.step(Event::Timer);
        assert_eq!(broker.log.jobs.len(), jobs);
    }
}

#[test]
fn produce_over_the_waiting_record_limit_is_refused() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.records_in_flight_max = Some(3));
    assert_eq!(broker.call(create("t")), Reply::DONE);
    // A request may exceed the limit if nothing else is waiting.
    assert_eq!(broker.call(produce("t", &["a"; 4])), produced(4));
    for _ in 0..2 {
        let ids = [2, 2, 1].map(|count| broker.send(produce("t", &vec!["a"; count])));
        broker.run_to_idle();
        let expected = [produced(2), Reply::Failed(Reason::Overloaded), produced(1)];
        assert_eq!(ids.map(|id| broker.reply(id).unwrap()), expected);
    }
}
