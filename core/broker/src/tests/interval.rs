//! What an operator may set about group commit: the least time between flushes, and how many records may wait.

use storage::format::batch::{Batch, Flags, Header, Producer};
use storage::store::{self, Interval};
use types::{Epoch, Offset};

use super::*;
use crate::node::Owner;

const PERIOD: Duration = Duration::from_millis(5);
const MILLISECOND: Duration = Duration::from_millis(1);

/// A node that has just flushed a record of the topic `t`.
fn flushed(change: impl FnOnce(&mut Config)) -> Bench {
    let mut bench = Bench::with(|config| {
        config.store.interval = Some(Interval { period: PERIOD, records_max: 4 });
        change(config);
    });
    assert_eq!(bench.ask(create("t")), Reply::Created);
    assert_eq!(bench.ask(produce("t", &["first"])), Reply::Stored(1));
    bench
}

/// Sends what has to wait, however ready the disk is.
fn held(bench: &mut Bench, values: &[&str]) -> RequestId {
    let id = bench.send(produce("t", values));
    assert!(bench.log.jobs.is_empty());
    id
}

#[test]
fn appends_wait_for_the_end_of_the_interval_and_share_one_job() {
    let mut bench = flushed(|_| {});
    let first = held(&mut bench, &["a"]);
    bench.pass(PERIOD.saturating_sub(MILLISECOND));
    let second = held(&mut bench, &["b"]);
    assert_eq!((bench.reply(first), bench.wake_at), (None, Some(bench.now.plus(MILLISECOND))));
    bench.now = bench.now.plus(MILLISECOND);
    bench.step(Event::Timer);
    assert_eq!((bench.log.jobs.len(), bench.reply(first)), (1, None));
    bench.settle();
    assert_eq!([bench.reply(first), bench.reply(second)], [Some(Reply::Stored(1)), Some(Reply::Stored(1))]);
    held(&mut bench, &["c"]);
}

#[test]
fn an_append_after_a_pause_goes_at_once() {
    let mut bench = flushed(|_| {});
    bench.pass(PERIOD);
    assert_eq!(bench.ask(produce("t", &["a"])), Reply::Stored(1));
}

#[test]
fn enough_records_or_bytes_do_not_wait_and_are_counted_anew() {
    let mut bench = flushed(|config| config.store.flush_bytes = 1000);
    for (enough, count) in [(&["b", "c"][..], 2), (&[&"b".repeat(1000)[..]], 1)] {
        let early = held(&mut bench, &["a", "a"]);
        assert_eq!(bench.ask(produce("t", enough)), Reply::Stored(count));
        assert_eq!(bench.reply(early), Some(Reply::Stored(2)));
    }
}

#[test]
fn what_takes_several_flights_waits_once() {
    // One copy for each flight, of which two may be under way.
    let mut bench = flushed(|config| (config.store.open_copies_max, config.store.journal_bytes) = (7, 0));
    for topic in ["u", "v"] {
        assert_eq!(bench.ask(create(topic)), Reply::Created);
        bench.pass(PERIOD);
        assert_eq!(bench.ask(produce(topic, &["first"])), Reply::Stored(1));
    }
    let ids = ["t", "u", "v"].map(|topic| bench.send(produce(topic, &["a"])));
    assert!(bench.log.jobs.is_empty());
    bench.pass(PERIOD);
    assert!(ids.into_iter().all(|id| bench.reply(id) == Some(Reply::Stored(1))));
}

#[test]
fn a_removal_does_not_wait_for_the_interval() {
    let mut bench = flushed(|_| {});
    held(&mut bench, &["a"]);
    let segment = bench.node.core.store().copies().next().unwrap().0;
    bench.node.remove_copy(segment);
    bench.step(Event::Timer);
    bench.settle();
    assert_eq!(bench.node.core.copy(segment), None);
}

#[test]
fn what_fills_a_copy_under_a_later_epoch_does_not_wait() {
    for (epoch, jobs) in [(Epoch(1), 0), (Epoch(2), 1)] {
        let mut bench = flushed(|_| {});
        let segment = bench.node.core.store().copies().next().unwrap().0;
        let header = Header {
            flags: Flags::packed(types::Compression::None),
            payload_len: 1,
            record_count: 1,
            base_offset: Offset(1),
            append_time: bench.wall,
            epoch: Epoch(1),
            producer: Producer::default(),
            payload_crc: 0,
        };
        let batches = vec![Batch { header, payload: Bytes::from_static(b"x") }];
        let owner = Owner::Append { segment, from: Offset(1), end: Offset(2) };
        bench.node.core.ask(owner, store::Request::Append { segment, epoch, batches });
        bench.step(Event::Timer);
        assert_eq!(bench.log.jobs.len(), jobs);
    }
}

#[test]
fn records_beyond_the_most_that_may_wait_are_refused_until_there_is_room() {
    let mut bench = Bench::with(|config| config.records_waiting_max = Some(3));
    assert_eq!(bench.ask(create("t")), Reply::Created);
    // Alone it may be more.
    assert_eq!(bench.ask(produce("t", &["a"; 4])), Reply::Stored(4));
    for _ in 0..2 {
        let ids = [2, 2, 1].map(|count| bench.send(produce("t", &vec!["a"; count])));
        bench.settle();
        let wanted = [Reply::Stored(2), Reply::Failed(Reason::Overloaded), Reply::Stored(1)];
        assert_eq!(ids.map(|id| bench.reply(id).unwrap()), wanted);
    }
}
