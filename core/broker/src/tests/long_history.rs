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
    let ((low, high), mut root) = (super::ranges::low_and_high_keys(), 0);
    for _ in 0..20 {
        let leaves = split_up(&mut broker, root, 1);
        assert_eq!(broker.call(produce_keyed("t", &[(&low, "l"), (&high, "h")])), produced(2));
        root = merge_back(&mut broker, &leaves);
    }
    assert_eq!(broker.call(producer.send(0, &["old"])), produced(1));
    assert_eq!(broker.call(producer.send(1, &["new"])), produced(1));
    assert_eq!(broker.fetch_page(fetch("t")).values.len(), 42);
}
