//! Retention: sealed segments expire oldest first, and readers skip what has expired.

use metadata::cluster::Policy;
use types::GroupName;
use types::collections::SortedSet;
use types::settings::{
    CLEANUP_POLICY, OFF, READ_RETENTION_MS, RETENTION_BYTES, RETENTION_MS, RETENTION_RANGE_BYTES,
    RETENTION_TOPIC_BYTES, UNREAD_RETENTION_MS,
};

use super::*;
use crate::api::maintenance_config::{LogEvent as MaintenanceEvent, SkipOrigin};
use crate::cluster_clock::{ClockStatus, History, Step};

const MINUTE: Duration = Duration::from_secs(60);

/// A broker that puts every record in its own segment.
pub(super) fn new_broker(backend: Backend, configure: impl FnOnce(&mut Config)) -> TestBroker {
    let mut broker = TestBroker::new_on(backend, |config| {
        config.segment_bytes = 1;
        config.scrub.interval = None;
        configure(config);
    });
    assert_eq!(broker.call(create("t")), Reply::DONE);
    broker
}

impl TestBroker {
    /// The number of replica directories, excluding the recycle directory.
    pub(super) fn stored_replicas(&self) -> usize {
        self.log.dirs().iter().filter(|dir| dir.contains("-s")).count()
    }

    /// Produces `count` single-record batches.
    fn produce_records(&mut self, count: usize) {
        for number in 0..count {
            let value: &'static str = ["a", "b", "c", "d", "e", "f", "g", "h"][number % 8];
            assert_eq!(self.call(produce("t", &[value])), produced(1));
        }
    }

    /// Advances both the wall clock and the monotonic clock.
    pub(super) fn age(&mut self, time: Duration) {
        self.wall.0 += u64::try_from(time.as_millis()).unwrap();
        self.advance(time);
    }

    fn maintenance_events(&self) -> impl Iterator<Item = &MaintenanceEvent> {
        self.log_events.iter().filter_map(|log_event| match log_event {
            LogEvent::Maintenance(log_event) => Some(log_event),
            _ => None,
        })
    }

    fn expired(&self) -> usize {
        self.maintenance_events()
            .filter(|log_event| matches!(log_event, MaintenanceEvent::SegmentExpired { .. }))
            .count()
    }

    fn swept(&self) -> usize {
        self.maintenance_events()
            .filter(|log_event| matches!(log_event, MaintenanceEvent::RetentionSwept { .. }))
            .count()
    }

    /// Each logged skip: offset count, group, origin, and whether the count is exact for that reader.
    pub(super) fn skips(&self) -> Vec<(u64, Option<String>, SkipOrigin, bool)> {
        let skip = |log_event: &MaintenanceEvent| match log_event {
            MaintenanceEvent::Skipped { offsets, group, origin, exact, .. } => {
                Some((*offsets, group.clone(), *origin, *exact))
            }
            _ => None,
        };
        self.maintenance_events().filter_map(skip).collect()
    }

    fn segment_count(&self) -> usize {
        self.node
            .ctx
            .meta
            .all_topics()
            .map(|(vnode, id, _)| {
                vnode.ranges_of(id).map(|(range, _)| vnode.segments_of(range).count()).sum::<usize>()
            })
            .sum()
    }

    fn bind(&mut self, policy: Option<&'static str>) {
        let topic = self.node.ctx.meta.topic(&Bytes::from_static(b"t")).unwrap();
        self.apply_command(&Command::BindTopicPolicy { topic, policy: policy.map(Bytes::from) });
    }

    fn define(&mut self, name: &'static str, policy: Policy) {
        let command = metadata::cluster::Command::DefinePolicy { name: Bytes::from(name), policy };
        self.node.ctx.propose_cluster(&command, crate::runtime::tags::ClusterProposal::Ignore);
        let actions = std::mem::take(&mut self.node.ctx.rt.out);
        self.perform(actions);
        self.run_to_idle();
    }
}

#[test]
fn old_segments_and_their_replicas_are_deleted() {
    let mut broker = new_broker(OnDisk, |config| config.set("retention.ms", 300_000));
    broker.produce_records(3);
    broker.age(4 * MINUTE);
    broker.produce_records(2);
    assert_eq!((broker.expired(), broker.segment_count()), (0, 5), "no segment is old enough");
    broker.age(2 * MINUTE);
    assert_eq!((broker.expired(), broker.segment_count(), broker.stored_replicas()), (3, 2, 2));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b"]);
    broker.age(60 * MINUTE);
    assert_eq!((broker.expired(), broker.segment_count(), broker.stored_replicas()), (5, 0, 0));
    assert_eq!(broker.fetch_page(fetch("t")).values, [""; 0]);
    assert!(broker.swept() >= 60, "sweeps continue with nothing to expire");
}

#[test]
fn clock_jump_does_not_age_segments() {
    let mut broker = new_broker(InMemory, |config| config.set("retention.ms", 300_000));
    broker.produce_records(3);
    let step_ms = 30 * 86_400_000;
    broker.step(Event::Clock(ClockStatus::default()));
    broker.wall.0 += step_ms;
    broker.age(2 * MINUTE);
    let history = History { steps: vec![Step { to: broker.wall, by_ms: step_ms }], ..History::default() };
    broker.step(Event::Clock(ClockStatus {
        is_confirmed: true,
        was_confirmed: true,
        history,
        ..ClockStatus::default()
    }));
    broker.age(2 * MINUTE);
    assert_eq!(broker.expired(), 0);
    broker.age(2 * MINUTE);
    assert_eq!(broker.expired(), 3, "the segments expire at their true age");
}

#[test]
fn clock_hold_stops_age_limits_but_not_size_limits() {
    for (bytes_max, expired) in [(None, 0), (Some(0), 3)] {
        let mut broker = new_broker(InMemory, |config| {
            config.set("retention.ms", 0);
            config.set_limit("retention.range.bytes", bytes_max);
        });
        broker.step(Event::Clock(ClockStatus::default()));
        broker.produce_records(3);
        broker.age(3 * MINUTE);
        assert_eq!(broker.expired(), expired);
    }
}

#[test]
fn active_segment_never_expires() {
    let mut broker = TestBroker::with(|config| config.set("retention.ms", 0));
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    broker.age(60 * MINUTE);
    assert_eq!((broker.expired(), broker.fetch_page(fetch("t")).values), (0, vec!["a".to_owned()]));
}

/// Segments that every group has consumed expire early. A stalled group keeps its records only up to the
/// unread age limit.
#[test]
fn consumed_segments_expire_before_unread_ones() {
    let mut broker = new_broker(InMemory, |config| config.set("retention.ms", 300_000));
    let policy = Policy::default().with(READ_RETENTION_MS, 0).with(UNREAD_RETENTION_MS, 900_000);
    assert_eq!(broker.call(policies::define("read", policy)), Reply::DONE);
    assert_eq!(broker.call(policies::bind("t", Some("read"))), Reply::DONE);
    broker.produce_records(4);
    broker.age(6 * MINUTE);
    assert_eq!(broker.expired(), 0, "unread segments have a longer limit");
    let two = broker.fetch_page(Fetch { max: 2, ..fetch("t") }).cursor;
    let three = broker.fetch_page(Fetch { max: 3, ..fetch("t") }).cursor;
    assert_eq!(broker.call(commit("t", "fast", &three)), Reply::DONE);
    assert_eq!(broker.call(commit("t", "slow", &two)), Reply::DONE);
    broker.age(2 * MINUTE);
    assert_eq!((broker.expired(), broker.segment_count()), (2, 2), "both groups have consumed two segments");
    let slow = Fetch { group: name("slow"), ..fetch("t") };
    assert_eq!(broker.fetch_page(slow).values, ["c", "d"]);
    assert_eq!(broker.call(commit("t", "slow", &three)), Reply::DONE);
    broker.age(2 * MINUTE);
    assert_eq!((broker.expired(), broker.segment_count()), (3, 1));
    broker.age(7 * MINUTE);
    assert_eq!((broker.expired(), broker.segment_count()), (4, 0), "the unread age limit applies");
}

#[test]
fn size_limit_expires_the_oldest_segments() {
    let mut broker = new_broker(InMemory, |_| {});
    broker.produce_records(6);
    broker.age(2 * MINUTE);
    assert_eq!(broker.expired(), 0, "without a bound nothing expires");
    let segment_bytes = broker.node.ctx.meta.all_topics().next().map(|(vnode, id, _)| {
        let (range, _) = vnode.ranges_of(id).next().unwrap();
        vnode.segments_of(range).next().unwrap().1.sealed_bytes()
    });
    broker.define("small", Policy::default().with(RETENTION_RANGE_BYTES, 2 * segment_bytes.unwrap()));
    broker.bind(Some("small"));
    broker.age(2 * MINUTE);
    assert_eq!(
        (broker.expired(), broker.fetch_page(fetch("t")).values.len()),
        (4, 2),
        "exactly what fits stays"
    );
    broker.define("small", Policy::default().with(RETENTION_RANGE_BYTES, 0));
    broker.age(2 * MINUTE);
    assert_eq!((broker.expired(), broker.segment_count()), (6, 0), "zero is a bound");
}

#[test]
fn policy_overrides_defaults_and_an_undefined_one_keeps_everything() {
    let mut broker = new_broker(InMemory, |config| config.set("retention.ms", 60_000));
    broker.define("keep", Policy::default().with(RETENTION_MS, OFF));
    broker.bind(Some("keep"));
    broker.produce_records(2);
    broker.age(10 * MINUTE);
    assert_eq!(broker.expired(), 0, "the rule is off");
    broker.bind(Some("missing"));
    broker.age(10 * MINUTE);
    assert_eq!(broker.expired(), 0, "the policy is undefined");
    let unresolved: Vec<bool> = broker
        .maintenance_events()
        .filter_map(|log_event| match log_event {
            MaintenanceEvent::PolicyUnresolved { first, .. } => Some(*first),
            _ => None,
        })
        .collect();
    assert_eq!((unresolved.len(), unresolved.iter().filter(|first| **first).count()), (10, 1));
    broker.define("missing", Policy::default());
    broker.age(2 * MINUTE);
    assert_eq!(broker.expired(), 2, "the policy inherits the defaults");
}

#[test]
fn forced_deletion_of_a_policy_stops_all_expiry() {
    let mut broker = new_broker(InMemory, |config| config.set("retention.node.bytes", 1));
    broker.define("p", Policy::default().with(RETENTION_MS, 1).with(RETENTION_RANGE_BYTES, 1));
    broker.bind(Some("p"));
    assert_eq!(broker.call(wire::Request::DeletePolicy { name: name("p"), force: true }), Reply::DONE);
    broker.produce_records(2);
    broker.age(20 * MINUTE);
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b"]);
}

#[test]
fn preview_for_a_restore_matches_the_next_sweep() {
    use wire::backup::{Request as Step, Response};
    for (json, expected) in [
        ("{}", (0, 0)),
        (r#"{"retention.max_age_ms":300000}"#, (3, 0)),
        (r#"{"retention.max_age_ms":30000}"#, (5, 0)),
        (r#"{"retention.read_max_age_ms":0,"retention.unread_max_age_ms":9000000}"#, (3, 0)),
        (r#"{"retention.max_bytes":150}"#, (0, 4)),
        (r#"{"retention.max_topic_bytes":150}"#, (0, 4)),
    ] {
        let mut broker = new_broker(InMemory, |_| {});
        broker.produce_records(3);
        let cursor = broker.fetch_page(fetch("t")).cursor;
        assert_eq!(broker.call(commit("t", "g", &cursor)), Reply::DONE);
        broker.age(10 * MINUTE);
        broker.produce_records(2);
        let reply = broker.call(wire::Request::Backup(Step::Export { topic: "t".into() }));
        let Reply::Ok(Payload::Backup(Response::Export(export))) = reply else { panic!("{reply:?}") };
        let reply = broker.call(wire::Request::Backup(Step::PreviewExpiry {
            export,
            policy: name(json),
            settings: Default::default(),
        }));
        let Reply::Ok(Payload::Backup(Response::Expiry(expiry))) = reply else { panic!("{reply:?}") };
        assert_eq!((expiry.by_age, expiry.by_size), expected, "{json}");
        broker.define("p", crate::api::policy::parse(json.as_bytes()).unwrap());
        broker.bind(Some("p"));
        broker.age(2 * MINUTE);
        assert_eq!(broker.expired() as u64, expected.0 + expected.1, "{json}");
    }
}

#[test]
fn undefined_policy_has_its_own_age_limit() {
    let mut broker = new_broker(InMemory, |config| config.set("retention.undefined.policy.ms", 600_000));
    broker.bind(Some("missing"));
    broker.produce_records(2);
    broker.age(9 * MINUTE);
    assert_eq!(broker.expired(), 0);
    broker.age(3 * MINUTE);
    assert_eq!(broker.expired(), 2);
}

/// Ages follow the wall clock, so a backwards step delays expiry by the same amount.
#[test]
fn a_clock_that_steps_back_expires_nothing() {
    let mut broker = new_broker(InMemory, |config| config.set("retention.ms", 120_000));
    broker.produce_records(2);
    broker.wall.0 -= 3_600_000;
    broker.age(50 * MINUTE);
    assert_eq!(broker.expired(), 0);
    broker.age(15 * MINUTE);
    assert_eq!(broker.expired(), 2);
}

#[test]
fn failed_expiry_keeps_the_replicas_and_is_retried() {
    let mut broker = new_broker(OnDisk, |config| config.set("retention.ms", 0));
    broker.produce_records(2);
    broker.raft.fail_writes = Some(ErrorKind::Full);
    broker.age(3 * MINUTE);
    assert_eq!((broker.expired(), broker.stored_replicas()), (0, 2));
    broker.raft.fail_writes = None;
    broker.restart();
    broker.age(3 * MINUTE);
    assert_eq!(broker.stored_replicas(), 0);
}

/// Each skip is counted once, however often the fetch is repeated.
#[test]
fn expired_position_resets_to_earliest_and_is_counted_once() {
    let mut broker = new_broker(InMemory, |config| config.set("retention.ms", 120_000));
    broker.produce_records(3);
    let lagging = broker.fetch_page(Fetch { max: 1, ..fetch("t") });
    assert_eq!(broker.call(commit("t", "slow", &lagging.cursor)), Reply::DONE);
    broker.age(5 * MINUTE);
    broker.produce_records(1);
    for _ in 0..3 {
        let slow = Fetch { group: name("slow"), ..fetch("t") };
        assert_eq!(broker.fetch_page(slow).values, ["a"]);
        assert_eq!(broker.fetch_page(fetch("t")).values, ["a"]);
    }
    let slow = Some("slow".to_owned());
    assert_eq!(
        broker.skips(),
        [(2, slow.clone(), SkipOrigin::Cursor, true), (3, None, SkipOrigin::Start, true)]
    );
    // More has expired since, and only that counts.
    broker.age(5 * MINUTE);
    broker.produce_records(1);
    assert_eq!(broker.fetch_page(Fetch { group: name("slow"), ..fetch("t") }).values, ["a"]);
    assert_eq!(broker.skips()[2..], [(1, slow, SkipOrigin::Cursor, true)]);
}

/// A group must get past a split parent even when all its segments have expired.
#[test]
fn group_reaches_the_end_of_a_fully_expired_range() {
    let mut broker = new_broker(InMemory, |config| config.set("retention.ms", 120_000));
    broker.produce_records(4);
    assert!(matches!(broker.call(split(0)), Reply::Ok(Payload::Split { .. })));
    broker.age(10 * MINUTE);
    assert_eq!(broker.segment_count(), 0);
    let page = broker.fetch_page(Fetch { group: name("late"), ..fetch("t") });
    assert_eq!(page.values, [""; 0]);
    assert_eq!(broker.skips(), [(4, Some("late".to_owned()), SkipOrigin::Start, true)]);
    assert_eq!(broker.call(commit("t", "late", &page.cursor)), Reply::DONE);
    let topic = broker.node.ctx.meta.topic(&Bytes::from_static(b"t")).unwrap();
    let group = GroupName::new(b"late").unwrap();
    assert_eq!(
        broker
            .node
            .groups
            .group_info(
                &broker.node.ctx,
                &broker.node.writer,
                &broker.node.reader,
                &crate::groups::GroupKey { topic, group }
            )
            .lag,
        0
    );
    let unknown_group = GroupName::new(b"nobody").unwrap();
    assert_eq!(
        broker
            .node
            .groups
            .group_info(
                &broker.node.ctx,
                &broker.node.writer,
                &broker.node.reader,
                &crate::groups::GroupKey { topic, group: unknown_group }
            )
            .lag,
        0
    );
}

#[test]
fn requests_do_not_advance_the_retention_sweep() {
    let mut broker = new_broker(InMemory, |config| config.retention.interval = MINUTE);
    for number in 0..600 {
        let topic = Some(Bytes::from(format!("idle-{number}")));
        assert_eq!(broker.call(wire::Request::CreateTopic { topic, keyspace_bits: 0 }), Reply::DONE);
    }
    let swept = |broker: &TestBroker| {
        broker
            .maintenance_events()
            .any(|log_event| matches!(log_event, MaintenanceEvent::RetentionSwept { .. }))
    };
    broker.advance(MINUTE);
    // The clock does not advance during these requests.
    broker.produce_records(8);
    assert!(!swept(&broker), "the sweep ran on the request path");
    broker.advance(Duration::from_millis(5));
    assert!(swept(&broker));
}

#[test]
fn record_of_a_quiet_topic_goes_within_a_quarter_more_than_its_limit() {
    let mut broker = new_broker(InMemory, |config| {
        (config.segment_bytes, config.segment_age) = (1 << 20, Some(10_080 * MINUTE))
    });
    broker.produce_records(1);
    broker.define("hour", Policy::default().with(RETENTION_MS, 3_600_000));
    broker.bind(Some("hour"));
    (0..60).for_each(|_| broker.age(MINUTE));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a"]);
    (0..18).for_each(|_| broker.age(MINUTE));
    assert!(broker.fetch_page(fetch("t")).values.is_empty());
}

/// Produces a record of about 1,100 stored bytes, whose value starts with `number`.
fn produce_large(broker: &mut TestBroker, topic: &'static str, number: usize) {
    let request = produce_keyed(topic, &[(&number.to_string(), &format!("{number:<1000}"))]);
    assert_eq!(broker.call(request), produced(1));
    broker.age(Duration::from_secs(6));
}

fn retained(broker: &mut TestBroker, topic: &'static str) -> SortedSet<usize> {
    broker.fetch_page(fetch(topic)).values.iter().map(|value| value.trim().parse().unwrap()).collect()
}

#[test]
fn topic_budget_does_not_grow_with_splits() {
    let mut broker = new_broker(InMemory, |config| {
        (config.segment_bytes, config.segment_age, config.scan_batch_max) = (1 << 20, Some(600 * MINUTE), 2);
        config.set("retention.topic.bytes", 3600);
    });
    for number in 0..12 {
        produce_large(&mut broker, "t", number);
        if number < 3 {
            broker.call(split(number as u64));
        }
    }
    broker.age(2 * MINUTE);
    assert_eq!(retained(&mut broker, "t"), [9, 10, 11].into());
}

#[test]
fn node_budget_keeps_the_newest_records_and_spares_unlimited_topics() {
    let mut broker = new_broker(InMemory, |config| config.set("retention.node.bytes", 3600));
    broker.define("keep", Policy::default().with(RETENTION_RANGE_BYTES, OFF));
    broker.bind(Some("keep"));
    assert_eq!((broker.call(create("u")), broker.call(create("v"))), (Reply::DONE, Reply::DONE));
    (0..9).for_each(|number| produce_large(&mut broker, ["t", "u", "v"][number % 3], number));
    broker.age(2 * MINUTE);
    assert_eq!(
        ["t", "u", "v"].map(|topic| retained(&mut broker, topic)),
        [[0, 3, 6].into(), [7].into(), [5, 8].into()]
    );
}

#[test]
fn only_readers_with_a_position_are_told_of_expired_records() {
    let mut broker = new_broker(InMemory, |config| config.set("retention.ms", 1000));
    broker.produce_records(5);
    let cursor = broker.fetch_page(Fetch { max: 2, ..fetch("t") }).cursor;
    assert_eq!(broker.call(commit("t", "old", &cursor)), Reply::DONE);
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    broker.produce_records(4);
    broker.age(5 * MINUTE);
    for (group, expired) in [("old", 7), ("new", 0)] {
        let consumer = member(group, "m");
        let stream = broker
            .send(Request::OpenStream(crate::Subscribe { notices: true, ..subscription(consumer, 0, 0) }));
        (0..3).for_each(|_| broker.step(Event::Pushed { stream }));
        assert!(broker.pushes.last().unwrap().1.notices.at_end);
        assert_eq!(broker.pushes.drain(..).map(|(_, push)| push.notices.expired).sum::<u64>(), expired);
    }
    let poll =
        Fetch { cursor: Some(cursor), wait_ms: 9000, format: crate::FetchFormat::Compressed, ..fetch("t") };
    let Reply::Fetched(page) = broker.call(Request::Fetch(poll.clone())) else { panic!("no page") };
    assert_eq!((page.count, page.notices.expired), (0, 7));
    assert_eq!(broker.call(wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    assert_eq!(broker.call(Request::Fetch(poll)), failed(Reason::NoSuchTopic));
}

#[test]
fn burst_above_a_maximum_keeps_its_newest_records() {
    check_burst(|config| config.set("retention.topic.bytes", 40_000));
    check_burst(|config| config.set("retention.range.bytes", 40_000));
}

fn check_burst(set_limit: fn(&mut Config)) {
    let mut broker = new_broker(InMemory, |config| {
        (config.segment_bytes, config.segment_age) = (1 << 20, Some(600 * MINUTE));
        set_limit(config);
    });
    for number in 0..100 {
        assert_eq!(broker.call(produce_keyed("t", &[("k", &format!("{number:<1000}"))])), produced(1));
    }
    (0..3).for_each(|_| broker.age(MINUTE));
    let kept = retained(&mut broker, "t");
    assert!(kept.contains(&99) && (25..50).contains(&kept.len()), "{kept:?}");
}

#[test]
fn own_limit_deletes_what_its_preview_shows_and_nothing_of_another_topic() {
    use wire::request::{PreviewRetention, RetentionChange};
    for (key, value, expected) in
        [(RETENTION_MS, "300000", 3), (RETENTION_TOPIC_BYTES, "150", 4), (RETENTION_BYTES, "150", 3)]
    {
        let mut broker = new_broker(InMemory, |_| {});
        assert_eq!(broker.call(policies::alter("t", key, "90000000")), Reply::DONE);
        assert_eq!(broker.call(policies::create_with("u", 1, key, "90000000")), Reply::DONE);
        (0..3).for_each(|_| assert_eq!(broker.call(produce("u", &["u"])), produced(1)));
        broker.produce_records(3);
        broker.age(10 * MINUTE);
        broker.produce_records(2);
        let change = RetentionChange::Alter(policies::changes(&[(key, Some(value))]));
        let preview = PreviewRetention { topic: name("t"), change, active: Vec::new() };
        let reply = broker.call(wire::Request::PreviewRetention(preview));
        let Reply::Ok(Payload::Policies(json)) = reply else { panic!("{reply:?}") };
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&json).unwrap()["records"], expected);
        assert_eq!(broker.call(policies::alter("t", key, value)), Reply::DONE);
        broker.age(2 * MINUTE);
        assert_eq!((broker.expired(), broker.fetch_page(fetch("u")).values.len()), (expected, 3));
    }
}

#[test]
fn undefined_policy_suspends_the_own_limits_too() {
    let mut broker = new_broker(InMemory, |_| {});
    assert_eq!(broker.call(policies::alter("t", RETENTION_MS, "1")), Reply::DONE);
    broker.bind(Some("missing"));
    broker.produce_records(2);
    broker.age(3 * MINUTE);
    assert_eq!(broker.expired(), 0);
    broker.define("missing", Policy::default());
    broker.age(2 * MINUTE);
    assert_eq!(broker.expired(), 2);
}

#[test]
fn compact_topic_is_exempt_from_each_limit_until_it_also_deletes() {
    let check = |configure: fn(&mut Config), own: Option<&'static str>| {
        let mut broker = new_broker(InMemory, configure);
        own.into_iter().for_each(|key| assert_eq!(broker.call(policies::alter("t", key, "0")), Reply::DONE));
        broker.produce_records(3);
        for (policy, expires) in [("compact", false), ("", false), ("compact,delete", true)] {
            assert_eq!(broker.call(policies::alter("t", CLEANUP_POLICY, policy)), Reply::DONE);
            (0..3).for_each(|_| broker.age(MINUTE));
            assert_eq!(broker.expired() > 0, expires, "{policy} {own:?}");
        }
    };
    check(|config| config.set("retention.ms", 1), None);
    check(|config| config.set("retention.node.bytes", 1), None);
    [RETENTION_MS, RETENTION_BYTES, RETENTION_TOPIC_BYTES]
        .into_iter()
        .for_each(|key| check(|_| {}, Some(key)));
}

#[test]
fn retention_bytes_is_a_minimum_that_replaces_the_maxima_of_the_cluster() {
    for (minimum, kept) in [("0", 0..0), ("500", 5..6), ("2500", 3..6), ("-1", 0..6)] {
        let mut broker = new_broker(InMemory, |config| {
            config.set("retention.range.bytes", 1);
            config.set("retention.topic.bytes", 1);
        });
        assert_eq!(broker.call(policies::alter("t", RETENTION_BYTES, minimum)), Reply::DONE);
        for number in 0..6 {
            produce_large(&mut broker, "t", number);
        }
        broker.age(3 * MINUTE);
        assert_eq!(retained(&mut broker, "t"), SortedSet::from_iter(kept), "{minimum}");
    }
}
