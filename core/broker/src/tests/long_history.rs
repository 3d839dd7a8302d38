//! Requests on a topic that was split and merged back many times. The number of paths through its history is
//! exponential.

use wire::request::Subject;

use super::idempotence::Producer;
use super::lag::lag_request;
use super::*;

/// Splits a range into `2^levels`.
fn split_up(broker: &mut TestBroker, root: u64, levels: u32) -> Vec<u64> {
    let mut halves = |range| match broker.call(split(range)) {
        Reply::Ok(Payload::Split { left, right }) => [left, right],
        reply => panic!("{reply:?}"),
    };
    (0..levels).fold(vec![root], |ranges, _| ranges.into_iter().flat_map(&mut halves).collect())
}

/// Merges the result of `split_up` into one range.
fn merge_back(broker: &mut TestBroker, leaves: &[u64]) -> u64 {
    let last = leaves[0] + 2 * (leaves.len() as u64 - 1);
    for low in (leaves[0]..last).step_by(2) {
        assert!(matches!(broker.call(merge(low, low + 1)), Reply::Ok(_)));
    }
    last
}

fn cycle(broker: &mut TestBroker, root: u64, levels: u32) -> u64 {
    let leaves = split_up(broker, root, levels);
    merge_back(broker, &leaves)
}

fn lag(broker: &mut TestBroker) -> u64 {
    let Reply::Ok(Payload::GroupLag(lag)) = broker.call(lag_request("g")) else { panic!("no group") };
    lag.records
}

#[test]
fn producers_consumers_and_operators_are_served() {
    let mut broker = TestBroker::with_topic();
    let early = Producer::new(&mut broker);
    assert_eq!(broker.call(early.send(0, &["old"])), produced(1));
    let root = (0..6).fold(0, |root, _| cycle(&mut broker, root, 6));
    broker.wall.0 += 2000;
    assert_eq!(broker.call(produce("t", &["new"])), produced(1));
    broker.restart();
    assert_eq!(broker.call(early.send(0, &["old"])), produced(1));
    split_up(&mut broker, root, 3);
    let late = Producer::new(&mut broker);
    assert_eq!(broker.call(late.send(0, &["newest"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["old", "new", "newest"]);

    let reply = broker.call(wire::Request::SeekTime { topic: name("t"), at_ms: broker.wall.0 - 1000 });
    let Reply::Ok(Payload::Cursor(cursor)) = reply else { panic!("{reply:?}") };
    assert_eq!(broker.fetch_page(Fetch { cursor: Some(cursor), ..fetch("t") }).values, ["new", "newest"]);

    let members = ["a", "b", "c"].map(|it| Fetch { group: name("g"), member: name(it), ..fetch("t") });
    members.iter().for_each(|member| drop(broker.fetch_page(member.clone())));
    let mut read = 0;
    for member in members.iter().cycle().take(9) {
        assert_eq!(lag(&mut broker), 3 - read);
        let page = broker.fetch_page(member.clone());
        assert_eq!(broker.call(commit("t", "g", &page.cursor)), Reply::DONE);
        read += page.values.len() as u64;
    }
    let reply = broker.call(wire::Request::Explain(Subject::Group { topic: name("t"), group: name("g") }));
    let Reply::Ok(Payload::Explanation(explanation)) = reply else { panic!("{reply:?}") };
    assert_eq!((read, &explanation.cause[..]), (3, &b"caught_up"[..]));
}

/// Reading an ancestor once per path would use up the recovery's budget.
#[test]
fn retry_is_recognized_behind_many_ancestors_with_records() {
    let mut broker = TestBroker::with_topic();
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["old"])), produced(1));
    let (low, high) = super::ranges::low_and_high_keys();
    let mut root = 0;
    for _ in 0..20 {
        let leaves = split_up(&mut broker, root, 1);
        assert_eq!(broker.call(produce_keyed("t", &[(&low, "l"), (&high, "h")])), produced(2));
        root = merge_back(&mut broker, &leaves);
    }
    assert_eq!(broker.call(producer.send(0, &["old"])), produced(1));
    assert_eq!(broker.call(producer.send(1, &["new"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values.len(), 42);
}

/// A broker whose records expire after an hour on the wall clock.
fn expiring_broker() -> TestBroker {
    let mut broker = TestBroker::with(|config| config.set("retention.ms", 3_600_000));
    assert_eq!(broker.call(create("t")), Reply::DONE);
    broker
}

/// Runs enough sweeps to expire segments and remove their ranges. Returns the ranges that remain.
fn sweep(broker: &mut TestBroker, hours: u64) -> Vec<u64> {
    broker.wall.0 += hours * 3_600_000;
    (0..8).for_each(|_| broker.advance(Duration::from_secs(30)));
    let reply = broker.call(wire::Request::DescribeTopic { topic: name("t"), from_range: 0, max: 1000 });
    let Reply::Ok(Payload::Topic(topic)) = reply else { panic!("{reply:?}") };
    assert_eq!(topic.summary.ranges as usize, topic.ranges.len());
    topic.ranges.iter().map(|info| info.range).collect()
}

/// The number of records that are reported as expired, and the values, sorted.
fn read(broker: &mut TestBroker, request: Fetch) -> (u64, String) {
    let reply = broker.call(Request::Fetch(Fetch { format: crate::FetchFormat::Compressed, ..request }));
    let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
    let expired = fetched.notices.expired;
    let mut values = Page::decode(fetched).values;
    values.sort();
    (expired, values.concat())
}

#[test]
fn ranges_that_never_had_records_go_without_retention() {
    let mut broker = TestBroker::with_topic();
    let producer = Producer::new(&mut broker);
    let cursor = Some(broker.fetch_page(fetch("t")).cursor);
    let root = (0..5).fold(0, |root, _| cycle(&mut broker, root, 6));
    assert_eq!(sweep(&mut broker, 0), [root]);
    assert_eq!(broker.call(producer.send(0, &["a"])), produced(1));
    cycle(&mut broker, root, 1);
    assert_eq!(sweep(&mut broker, 0), [root, root + 1, root + 2, root + 3]);
    assert_eq!(read(&mut broker, Fetch { cursor, ..fetch("t") }), (0, "a".into()));
}

#[test]
fn readers_in_removed_ranges_are_told_exactly_what_they_missed() {
    let mut broker = expiring_broker();
    let (low, high) = super::ranges::low_and_high_keys();
    assert_eq!(broker.call(produce("t", &["a", "b", "c"])), produced(3));
    let leaves = split_up(&mut broker, 0, 1);
    assert_eq!(broker.call(produce_keyed("t", &[(&low, "d"), (&high, "e")])), produced(2));
    let root = merge_back(&mut broker, &leaves);
    assert_eq!(broker.call(produce("t", &["f", "g"])), produced(2));
    let cursors = [1, 2, 3, 4, 5, 6, 7].map(|max| broker.fetch_page(Fetch { max, ..fetch("t") }).cursor);
    assert_eq!(broker.call(commit("t", "g", &cursors[6])), Reply::DONE);
    let root = cycle(&mut broker, root, 2);
    let leaves = split_up(&mut broker, root, 1);
    assert_eq!(sweep(&mut broker, 2), leaves);
    assert_eq!(broker.node.gauges().ranges, 0, "the writer forgets them too");
    assert_eq!(broker.call(produce_keyed("t", &[(&low, "x"), (&high, "y")])), produced(2));
    broker.restart();

    let of_group = || Fetch { group: name("g"), member: name("m"), ..fetch("t") };
    assert_eq!(read(&mut broker, of_group()), (0, "xy".into()), "the group was caught up");
    assert_eq!(read(&mut broker, fetch("t")), (0, "xy".into()), "a new reader has missed nothing");
    for (missed, cursor) in (0..7).rev().zip(cursors) {
        assert_eq!(broker.call(commit("t", "g", &cursor)), Reply::DONE);
        assert_eq!(lag(&mut broker), 2);
        assert_eq!(read(&mut broker, of_group()), (missed, "xy".into()));
        assert_eq!(read(&mut broker, Fetch { cursor: Some(cursor), ..fetch("t") }), (missed, "xy".into()));
    }
    for (at_ms, expected) in [(1, "xy"), (broker.wall.0 + 1, "")] {
        let reply = broker.call(wire::Request::SeekTime { topic: name("t"), at_ms });
        let Reply::Ok(Payload::Cursor(cursor)) = reply else { panic!("{reply:?}") };
        assert_eq!(read(&mut broker, Fetch { cursor: Some(cursor), ..fetch("t") }), (0, expected.into()));
    }
}

#[test]
fn expired_records_of_both_merge_parents_are_counted_before_and_after_their_removal() {
    let mut broker = expiring_broker();
    let (low, high) = super::ranges::low_and_high_keys();
    let leaves = split_up(&mut broker, 0, 1);
    let cursor = Some(broker.fetch_page(fetch("t")).cursor);
    assert_eq!(broker.call(produce_keyed("t", &[(&low, "a"), (&high, "b")])), produced(2));
    let root = merge_back(&mut broker, &leaves);
    broker.wall.0 += 2 * 3_600_000;
    for _ in 0..8 {
        broker.advance(Duration::from_secs(30));
        let (expired, values) = read(&mut broker, Fetch { cursor: cursor.clone(), ..fetch("t") });
        assert_eq!(expired + values.len() as u64, 2);
    }
    assert_eq!(sweep(&mut broker, 0), [root]);
}

#[test]
fn retry_of_a_request_in_a_removed_range_is_not_stored_again() {
    let mut broker = expiring_broker();
    let producer = Producer::new(&mut broker);
    assert_eq!(broker.call(producer.send(0, &["old"])), produced(1));
    let root = cycle(&mut broker, 0, 1);
    broker.node.ctx.rt.config.set("retention.range.bytes", 0);
    assert_eq!(sweep(&mut broker, 0), [root]);
    assert_eq!(broker.call(producer.send(0, &["old"])), failed(Reason::ProducerForgotten));
    broker.wall.0 += 1000;
    let late = Producer::new(&mut broker);
    assert_eq!(broker.call(late.send(0, &["new"])), produced(1));
}
