//! Requests that their connection has partitioned, perhaps with a stale route table.

use super::ranges::low_and_high_keys;
use super::*;
use crate::payload::Routes;

pub(super) fn routes(broker: &mut TestBroker) -> Routes {
    match broker.call(Request::CheckProduce { topic: name("t"), is_kafka: false }) {
        Reply::Routes(routes) => routes,
        reply => panic!("{reply:?}"),
    }
}

fn partitioned(routes: &Routes) -> Produce {
    let (low, high) = low_and_high_keys();
    let Request::Produce(mut produce) = produce_keyed("t", &[(&high, "a"), (&low, "b"), (&high, "c")]) else {
        unreachable!()
    };
    produce.prepare(routes).unwrap();
    assert!(produce.partitioned.is_some());
    produce
}

pub(super) fn records_per_range(broker: &mut TestBroker) -> Vec<u64> {
    match broker.call(wire::Request::DescribeTopic { topic: name("t"), from_range: 0, max: 0 }) {
        Reply::Ok(Payload::Topic(info)) => info.ranges.iter().map(|range| range.records).collect(),
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn stale_table_is_replaced_once_and_its_requests_are_partitioned_again() {
    let mut broker = TestBroker::with_topic_on(InMemory);
    let stale = routes(&mut broker);
    let request = Request::Produce(partitioned(&stale));
    broker.call(split(0));
    assert_eq!(broker.call(request.clone()), produced(3));
    let fresh = routes(&mut broker);
    assert_eq!(broker.call(request), produced(3));
    // The node must not need the original records of a request that was partitioned correctly.
    let current = Produce { records: Bytes::new(), ..partitioned(&fresh) };
    assert_eq!(broker.call(Request::Produce(current)), produced(3));
    assert!(stale.is_withdrawn() && !fresh.is_withdrawn());
    assert_eq!(records_per_range(&mut broker), [0, 3, 6]);
}

#[test]
fn request_that_was_split_before_a_merge_keeps_its_order() {
    let mut broker = TestBroker::with_topic_on(InMemory);
    broker.call(split(0));
    let request = partitioned(&routes(&mut broker));
    broker.call(merge(1, 2));
    assert_eq!(broker.call(Request::Produce(request)), produced(3));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a", "b", "c"]);
}

#[test]
fn table_of_another_topic_does_not_redirect_records() {
    let mut broker = TestBroker::with_topic_on(InMemory);
    assert_eq!(broker.call(create("u")), Reply::DONE);
    let request = Produce { topic: name("u"), ..partitioned(&routes(&mut broker)) };
    assert_eq!(broker.call(Request::Produce(request)), produced(3));
    assert_eq!(broker.fetch_page(fetch("u")).values, ["a", "b", "c"]);
}

#[test]
fn table_overrides_neither_permissions_nor_the_topic_state() {
    let mut broker = TestBroker::with_topic_on(InMemory);
    let old = routes(&mut broker);
    let request = Request::Produce(partitioned(&old));
    assert_eq!(broker.call_as(NO_PERMISSIONS, request.clone()), failed(Reason::PermissionDenied));
    assert_eq!(broker.call(wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    assert!(old.is_withdrawn());
    assert_eq!(broker.call(request.clone()), failed(Reason::NoSuchTopic));
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(request), produced(3));
    let request = Request::Produce(partitioned(&routes(&mut broker)));
    assert_eq!(broker.call(wire::Request::SealTopic { topic: name("t") }), Reply::DONE);
    assert_eq!(broker.call(request), broker.call(produce("t", &["refused"])));
    assert_eq!(records_per_range(&mut broker), [3]);
}
