//! Ranges that were written under a wrong clock recover when the clock does.

use wire::request::Subject;
use wire::scan::TimeBound;

use super::idempotence::Producer;
use super::*;
use crate::cluster_clock::{ClockStatus, ClusterClock};

const MONTH_MS: i64 = 30 * 86_400_000;

fn confirmed() -> ClockStatus {
    ClockStatus { is_confirmed: true, was_confirmed: true, ..ClockStatus::default() }
}

fn jump(broker: &mut TestBroker, ms: i64) {
    broker.wall.0 = broker.wall.0.saturating_add_signed(ms);
    broker.step(Event::Clock(confirmed()));
    broker.run_to_idle();
}

fn store(broker: &mut TestBroker, value: &str) {
    assert_eq!(broker.call(produce_keyed("t", &[("key", value)])), produced(1));
}

fn read_from(broker: &mut TestBroker, at_ms: u64) -> Vec<String> {
    let reply = broker.call(wire::Request::SeekTime { topic: name("t"), at_ms });
    let Reply::Ok(Payload::Cursor(cursor)) = reply else { panic!("{reply:?}") };
    broker.fetch_page(Fetch { cursor: Some(cursor), ..fetch("t") }).values
}

fn explain(broker: &mut TestBroker, subject: Subject) -> String {
    format!("{:?}", broker.call(wire::Request::Explain(subject)))
}

#[test]
fn new_records_get_right_times_after_a_correction() {
    for (error, segment_bytes) in [(MONTH_MS, 1), (MONTH_MS, 1 << 20), (600_000, 150)] {
        for (restarts, splits) in [(false, false), (true, false), (false, true), (true, true)] {
            let broker = &mut TestBroker::with(|config| config.segment_bytes = segment_bytes);
            assert_eq!(broker.call(create("t")), Reply::DONE);
            let start = broker.wall.0;
            store(broker, "old");
            jump(broker, error);
            store(broker, "future");
            if splits {
                assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
            }
            for (step, value) in [(1000 - error, "a"), (1000, "b"), (1000, "c")] {
                if restarts && value != "c" {
                    broker.restart();
                }
                jump(broker, step);
                store(broker, value);
            }
            let case = format!("{error} {segment_bytes} {restarts} {splits}");
            assert_eq!(read_from(broker, start), ["old", "future", "a", "b", "c"], "{case}");
            assert_eq!(read_from(broker, start + 500), ["future", "a", "b", "c"], "{case}");
            assert_eq!(read_from(broker, start + 1500), ["b", "c"], "{case}");
            assert_eq!(read_from(broker, start + 3000), ["c"], "{case}");
            assert!(
                explain(broker, Subject::Range { topic: name("t"), range: 0 }).contains("future_segments")
            );
        }
    }
}

#[test]
fn slow_clock_hides_no_record_from_a_seek() {
    let broker = &mut TestBroker::with_topic();
    let start = broker.wall.0;
    store(broker, "right");
    jump(broker, -MONTH_MS);
    store(broker, "slow");
    assert_eq!(read_from(broker, start), ["right", "slow"]);
    jump(broker, MONTH_MS);
    assert_eq!(read_from(broker, start), ["right", "slow"]);
}

/// A single node whose time comes from a [`ClusterClock`], as in the server.
struct Clocked {
    broker: TestBroker,
    clock: ClusterClock,
    now: types::Instant,
    true_ms: u64,
}

impl Clocked {
    fn new(segment_bytes: u64) -> Self {
        let mut broker = TestBroker::with(|config| config.segment_bytes = segment_bytes);
        assert_eq!(broker.call(create("t")), Reply::DONE);
        Self { true_ms: broker.wall.0, broker, clock: ClusterClock::default(), now: types::Instant(0) }
    }

    /// Runs for four minutes with a clock that is `error_ms` ahead, stores `value`, and returns the true time.
    fn store(&mut self, error_ms: i64, value: &str) -> u64 {
        for _ in 0..2 {
            (self.now, self.true_ms) = (self.now.plus(Duration::from_secs(120)), self.true_ms + 120_000);
            self.clock.set_peers([]);
            let wall = types::WallTime(self.true_ms.saturating_add_signed(error_ms));
            self.broker.wall = self.clock.read(self.now, wall).time;
            if let Some(status) = self.clock.take_status() {
                self.broker.step(Event::Clock(status));
            }
            self.broker.run_to_idle();
        }
        store(&mut self.broker, value);
        self.true_ms
    }

    fn restart_clock(&mut self) {
        self.clock = ClusterClock::new(self.clock.history().clone());
    }
}

#[test]
fn seek_finds_records_that_were_dated_behind() {
    for (restarts, segment_bytes) in [(false, 1), (true, 1), (false, 1 << 20), (true, 1 << 20)] {
        let mut node = Clocked::new(segment_bytes);
        let values = ["right", "slow", "still slow", "corrected"];
        let times = [(0, 0), (1, -MONTH_MS), (2, -MONTH_MS), (3, 0)].map(|(index, error_ms)| {
            if restarts {
                node.restart_clock();
                node.clock.set_downtime(node.now, 0);
            }
            node.store(error_ms, values[index])
        });
        for (index, time) in times.into_iter().enumerate() {
            assert_eq!(read_from(&mut node.broker, time), values[index..], "{restarts} {segment_bytes}");
        }
    }
}

#[test]
fn seek_passes_no_record_after_reboots_with_wrong_clocks() {
    for first_error_ms in [0, MONTH_MS] {
        let mut node = Clocked::new(1);
        let first = node.store(first_error_ms, "first");
        node.restart_clock();
        let slow = node.store(-MONTH_MS, "slow");
        node.restart_clock();
        // Only a return to the highest time so far shows a correction without a measurement.
        if first_error_ms > 0 {
            node.clock.set_downtime(node.now, 0);
        }
        node.store(0, "right");
        assert_eq!(read_from(&mut node.broker, first), ["first", "slow", "right"]);
        assert!(read_from(&mut node.broker, slow).concat().ends_with("slowright"));
    }
}

#[test]
fn only_the_start_of_a_period_goes_back_by_a_step() {
    for segment_bytes in [1, 1 << 20] {
        let mut node = Clocked::new(segment_bytes);
        let at_ms = node.store(0, "before") + 1000;
        node.store(0, "after");
        node.store(60_000, "stepped");
        assert_eq!(read_from(&mut node.broker, at_ms), ["before", "after", "stepped"]);
        assert_eq!(read_from(&mut node.broker, TimeBound::End.encode(at_ms)), ["after", "stepped"]);
    }
}

#[test]
fn seek_allows_for_a_suspend_but_not_for_downtime() {
    let mut node = Clocked::new(1 << 20);
    node.store(0, "old");
    node.true_ms += MONTH_MS as u64;
    node.restart_clock();
    let restarted = node.store(0, "restarted");
    assert_eq!(read_from(&mut node.broker, restarted - 3_600_000), ["restarted"]);
    node.true_ms += MONTH_MS as u64;
    let resumed = node.store(0, "resumed");
    // The node accepts the jump after an hour.
    for _ in 0..20 {
        assert_eq!(read_from(&mut node.broker, resumed)[0], "resumed");
        node.store(0, "later");
    }
}

#[test]
fn future_segments_expire_at_their_true_age() {
    // A later segment dates them across restarts. Without one, they age on the monotonic clock.
    for restarts in [false, true] {
        let broker = &mut TestBroker::with(|config| {
            config.segment_bytes = 1;
            config.set("retention.ms", 600_000);
        });
        assert_eq!(broker.call(create("t")), Reply::DONE);
        jump(broker, MONTH_MS);
        store(broker, "future");
        jump(broker, -MONTH_MS);
        if restarts {
            store(broker, "new");
        }
        for is_expired in [false, false, true] {
            if restarts {
                broker.restart();
                jump(broker, 0);
            }
            broker.wall.0 += 270_000;
            broker.advance(Duration::from_secs(270));
            let first = broker.fetch_page(fetch("t")).values.into_iter().next();
            assert_eq!(first.as_deref(), (!is_expired).then_some("future"), "{restarts}");
        }
    }
}

#[test]
fn retries_across_a_correction_are_stored_once() {
    for (error, restarts) in [(MONTH_MS, false), (MONTH_MS, true), (90_000, false), (90_000, true)] {
        let broker = &mut TestBroker::with_topic_on(OnDisk);
        let right = Producer::new(broker);
        jump(broker, error);
        let wrong = Producer::new(broker);
        assert_eq!(broker.call(right.send(0, &["a"])), produced(1));
        assert_eq!(broker.call(wrong.send(0, &["b"])), produced(1));
        if restarts {
            broker.restart();
        }
        jump(broker, 1000 - error);
        assert_eq!(broker.call(wrong.send(1, &["ahead"])), failed(Reason::ProducerForgotten));
        // The smaller error now looks plausible, and only the log shows that the request is stored.
        jump(broker, 60_000);
        let expected = if error == MONTH_MS { failed(Reason::ProducerForgotten) } else { produced(1) };
        assert_eq!(broker.call(wrong.send(0, &["b"])), expected);
        assert_eq!(broker.call(right.send(0, &["a"])), produced(1));
        let new = Producer::new(broker);
        assert_eq!(broker.call(new.send(0, &["c"])), produced(1));
        assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b", "c"]);
    }
}

#[test]
fn retry_across_a_correction_is_new_only_if_the_whole_history_lacks_it() {
    for (is_readable, restarts) in [(true, false), (true, true), (false, false), (false, true)] {
        let broker = &mut TestBroker::with_topic_on(OnDisk);
        jump(broker, 90_000);
        let wrong = Producer::new(broker);
        assert_eq!(broker.call(wrong.send(0, &["a"])), produced(1));
        jump(broker, -89_000);
        if !is_readable {
            let range = broker.root_range();
            let (segment, _) = broker.node.ctx.meta.state_for(range.topic).segments_of(range).next().unwrap();
            broker.apply_command(&Command::DeleteSegment { segment });
        }
        store(broker, "b");
        // The clock has nearly caught up, so a new primary sees no time in the future.
        jump(broker, 70_000);
        if restarts {
            broker.restart();
            jump(broker, 0);
        }
        let expected = if is_readable { produced(1) } else { failed(Reason::ProducerForgotten) };
        assert_eq!(broker.call(wrong.retry(0, &["a"])), expected);
        assert_eq!(broker.call(wrong.retry(1, &["c"])), expected);
        assert_eq!(broker.call(wrong.send(2, &["d"])), produced(1));
        let values = broker.fetch_page(fetch("t")).values.concat();
        assert_eq!(values, if is_readable { "abcd" } else { "bd" });
    }
}

#[test]
fn explain_tells_of_skew_and_held_retention() {
    let broker = &mut TestBroker::with_topic();
    let node = broker.config.node;
    for (skew_ms, is_confirmed) in [(-9000, true), (-9000, false), (0, false), (0, true)] {
        broker.step(Event::Clock(ClockStatus { skew_ms, is_confirmed, ..confirmed() }));
        assert_eq!(explain(broker, Subject::Node { node }).contains("clock_skewed"), skew_ms != 0);
        let text = explain(broker, Subject::Range { topic: name("t"), range: 0 });
        assert_eq!((text.contains("9 s behind"), text.contains("held: ")), (skew_ms != 0, !is_confirmed));
    }
}
