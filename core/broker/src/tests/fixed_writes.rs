//! Native writes to fixed topics, before and after they grow.

use wire::request::Routing;

use super::idempotence::Producer;
use super::route_tables::{records_per_range, routes};
use super::topic_kinds::create_fixed;
use super::*;
use crate::payload::Routes;

pub(super) fn grow(total: u32) -> Request {
    wire::Request::AddPartitions { topic: name("t"), total, dry_run: false, assignments: Vec::new() }.into()
}

pub(super) fn routed(request: Request, routing: Routing) -> Request {
    let Request::Produce(produce) = request else { unreachable!() };
    Request::Produce(Produce { routing, ..produce })
}

fn broker_with(create: Request) -> TestBroker {
    let mut broker = TestBroker::new_on(InMemory, |_| {});
    assert_eq!(broker.call(create), Reply::DONE);
    broker
}

/// Sends a request three times: divided by a stale table, by the current one and by the node.
fn send_each_way(broker: &mut TestBroker, stale: &Routes, request: &Request, expected: &Reply) {
    for table in [Some(stale.clone()), None, Some(Routes::default())] {
        let Request::Produce(mut produce) = request.clone() else { unreachable!() };
        produce.prepare(&table.unwrap_or_else(|| routes(broker))).unwrap();
        assert_eq!(&broker.call(Request::Produce(produce)), expected);
    }
}

#[test]
fn keys_are_hashed_over_the_current_count() {
    let broker = &mut broker_with(create_fixed(1));
    let stale = routes(broker);
    assert_eq!(broker.call(grow(3)), Reply::DONE);
    // Kafka's Java client puts this key in partition 1 of 3.
    send_each_way(broker, &stale, &produce_keyed("t", &[("a", "v")]), &produced(1));
    assert_eq!(records_per_range(broker), [0, 3, 0]);
    for _ in 0..3 {
        assert_eq!(broker.call(produce("t", &["keyless"])), produced(1));
    }
    assert_eq!(records_per_range(broker), [1, 4, 1]);
}

#[test]
fn retry_is_divided_by_the_count_of_its_first_attempt() {
    for (create, count) in [(create_fixed(3), 3), (create("t"), 1)] {
        let broker = &mut broker_with(create);
        let producer = Producer::new(broker);
        let mut requests = Vec::new();
        for number in 0..8 {
            let keyed = produce_keyed("t", &[(&format!("a{number}"), "v"), (&format!("b{number}"), "v")]);
            requests.push(routed(producer.request(4 * number, keyed), Routing::Count(count)));
            requests.push(routed(producer.send(4 * number + 2, &["no", "key"]), Routing::Count(count)));
        }
        for request in &requests {
            assert_eq!(broker.call(request.clone()), produced(2));
        }
        let mut expected = records_per_range(broker);
        expected.resize(5, 0);
        let stale = routes(broker);
        assert_eq!(broker.call(grow(5)), Reply::DONE);
        for request in &requests {
            send_each_way(broker, &stale, request, &produced(2));
        }
        assert_eq!(records_per_range(broker), expected);
    }
}

#[test]
fn named_partition_gets_every_key() {
    let broker = &mut broker_with(create_fixed(2));
    let stale = routes(broker);
    assert_eq!(broker.call(grow(3)), Reply::DONE);
    let request = |routing| routed(produce_keyed("t", &[("a", "v"), ("abc", "v")]), routing);
    send_each_way(broker, &stale, &request(Routing::Partition(2)), &produced(2));
    for routing in [Routing::Partition(3), Routing::Partition(u32::MAX), Routing::Count(4), Routing::Unstated]
    {
        send_each_way(broker, &stale, &request(routing), &failed(Reason::NoSuchPartition));
    }
    assert_eq!(records_per_range(broker), [0, 0, 6]);

    let elastic = &mut broker_with(create("t"));
    assert_eq!(elastic.call(request(Routing::Unstated)), produced(2));
    assert_eq!(elastic.call(request(Routing::Partition(0))), failed(Reason::NoSuchPartition));
}
