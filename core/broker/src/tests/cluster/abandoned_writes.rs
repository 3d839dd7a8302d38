//! A batch without a sequence number is not stored after its client has given it up and written on.
//!
//! Most tests also run the case that must still be stored, which shows that the story reaches the log.

use peer::Message;

use super::kafka_produce::{batch_of, to};
use super::write_order::with_primary;
use super::*;
use crate::arrival::Arrival;

/// The connection of all the harness's requests.
const CLIENT: ConnectionId = ConnectionId(1);
const SECOND: Duration = Duration::from_secs(1);
const IN_ORDER: [&str; 4] = ["first", "v1", "v2", "v3"];
const WITH_LATE_COPY: [&str; 5] = ["first", "v1", "v2", "v3", "v1"];

#[derive(Clone, Copy, Debug)]
enum Protocol {
    Native,
    Kafka,
}

impl Protocol {
    fn request(self, value: &str, arrival: Option<Arrival>) -> Request {
        match self {
            Self::Native => {
                let Request::Produce(request) = produce("t", &[value]) else { unreachable!() };
                Request::Produce(Produce { arrival, ..request })
            }
            Self::Kafka => {
                let mut batch = batch_of(None, &[value]);
                batch.arrival = arrival;
                to(0, batch)
            }
        }
    }
}

fn arriving_at(broker: &TestBroker) -> Option<Arrival> {
    Some(Arrival { earliest: Some(broker.now), ..Arrival::default() })
}

/// Sends a native request that has just arrived.
fn send(broker: &mut TestBroker, value: &str) -> RequestId {
    broker.send(Protocol::Native.request(value, arriving_at(broker)))
}

fn call(broker: &mut TestBroker, value: &str) -> Reply {
    broker.call(Protocol::Native.request(value, arriving_at(broker)))
}

/// The client's retry and its later records.
fn write_on(cluster: &mut Cluster, node: usize) {
    for value in ["v1", "v2", "v3"] {
        assert_eq!(cluster.call(node, produce("t", &[value])), produced(1));
    }
}

fn values(cluster: &mut Cluster, node: usize) -> Vec<String> {
    cluster.advance(2 * SECOND);
    let Reply::Fetched(fetched) = cluster.call(node, Request::Fetch(fetch("t"))) else { panic!("no page") };
    Page::decode(fetched).values
}

#[test]
fn request_that_lay_unread_during_a_pause_is_refused() {
    for protocol in [Protocol::Native, Protocol::Kafka] {
        for (distance_to_primary, expects_response) in [(0, true), (1, true), (1, false)] {
            let (mut cluster, primary) = with_primary();
            let node = (primary + distance_to_primary) % 3;
            let other = (primary + 2) % 3;
            cluster.isolate(node);
            cluster.deliver_all();
            let wake_at = cluster.nodes[node].wake_at.take();
            let unread =
                protocol.request("v1", arriving_at(&cluster.nodes[node]).filter(|_| expects_response));
            write_on(&mut cluster, other);
            cluster.advance(15 * SECOND);
            cluster.nodes[node].wake_at = wake_at;
            cluster.reconnect(node);
            cluster.advance(2 * SECOND);
            cluster.call(node, unread);
            let expected = if expects_response { &IN_ORDER[..] } else { &WITH_LATE_COPY };
            assert_eq!(values(&mut cluster, other), expected, "{protocol:?}, {distance_to_primary}");
        }
    }
}

#[test]
fn node_that_was_cut_off_carries_a_batch_only_for_a_client_that_is_still_there() {
    for distance_to_primary in [0, 1] {
        for has_closed in [true, false] {
            let (mut cluster, primary) = with_primary();
            let node = (primary + distance_to_primary) % 3;
            let other = (primary + 2) % 3;
            cluster.isolate(node);
            cluster.deliver_all();
            let held = send(&mut cluster.nodes[node], "v1");
            if has_closed {
                cluster.nodes[node].step(Event::ClientClosed(CLIENT));
            }
            write_on(&mut cluster, other);
            cluster.reconnect(node);
            let reply = cluster.await_reply(node, held);
            let expected = if has_closed { &IN_ORDER[..] } else { &WITH_LATE_COPY };
            assert_eq!(values(&mut cluster, other), expected, "{distance_to_primary}: {reply:?}");
        }
    }
}

#[test]
fn batch_is_carried_for_a_few_seconds_at_most() {
    for (seconds, expected) in [(3, produced(1)), (7, failed(Reason::Unavailable))] {
        let (mut cluster, primary) = with_primary();
        let node = (primary + 1) % 3;
        cluster.hold(|_, _, message| matches!(message, Message::Append(_)));
        // The second waits in the forwarder until the first has an outcome.
        send(&mut cluster.nodes[node], "sent");
        let queued = send(&mut cluster.nodes[node], "queued");
        cluster.advance(seconds * SECOND);
        cluster.release();
        assert_eq!(cluster.await_reply(node, queued), expected);
    }
}

#[test]
fn paused_primary_leaves_a_forwarded_batch_to_the_node_that_knows_its_client() {
    for (has_closed, expected) in [(true, failed(Reason::Unavailable)), (false, produced(1))] {
        let (mut cluster, primary) = with_primary();
        let node = (primary + 1) % 3;
        let forwarded = send(&mut cluster.nodes[node], "v1");
        if has_closed {
            cluster.nodes[node].step(Event::Disconnected(CLIENT));
        }
        cluster.nodes[primary].now = cluster.nodes[primary].now.plus(2 * SECOND);
        assert_eq!(cluster.await_reply(node, forwarded), expected);
    }
}

#[test]
fn forwarded_batch_must_leave_the_node_before_a_pause_could_have_passed() {
    let (mut cluster, primary) = with_primary();
    let node = &mut cluster.nodes[(primary + 1) % 3];
    node.outgoing.clear();
    send(node, "v1");
    let forward = node.outgoing.iter().find_map(|action| match action {
        Action::SendRequest { message: Message::Append(_), send_by, .. } => Some(*send_by),
        _ => None,
    });
    assert_eq!(forward, Some(Some(node.now.plus(SECOND))));
}

#[test]
fn batch_that_waits_for_its_segment_during_a_pause_is_refused() {
    for (gap, expected) in [(SECOND / 2, produced(1)), (2 * SECOND, failed(Reason::Unavailable))] {
        let mut broker = TestBroker::with_topic();
        let waiting = send(&mut broker, "v1");
        broker.now = broker.now.plus(gap);
        broker.run_to_idle();
        assert_eq!(broker.reply(waiting), Some(expected));
    }
}

#[test]
fn client_that_closes_right_after_its_request_is_served() {
    let (mut cluster, primary) = with_primary();
    for node in [primary, (primary + 1) % 3] {
        let ids = ["a", "b", "c"].map(|value| send(&mut cluster.nodes[node], value));
        cluster.nodes[node].step(Event::ClientClosed(CLIENT));
        assert_eq!(ids.map(|id| cluster.await_reply(node, id)), [1, 1, 1].map(produced));
    }
}

#[test]
fn batches_behind_a_refused_one_fail_until_its_retry_or_for_a_moment() {
    for is_retried in [true, false] {
        let mut broker = TestBroker::with_topic();
        let unread = Protocol::Native.request("v1", arriving_at(&broker));
        broker.now = broker.now.plus(2 * SECOND);
        assert_eq!(broker.call(unread), failed(Reason::Unavailable));
        assert_eq!(call(&mut broker, "v2"), failed(Reason::Unavailable));
        if is_retried {
            assert_eq!(call(&mut broker, "v1"), produced(1));
        } else {
            broker.advance(SECOND);
        }
        assert_eq!(call(&mut broker, "v2"), produced(1));
        let stats = broker.node.gauges().abandoned;
        assert_eq!((stats.paused, stats.pipelined), (1, 1));
    }
}

#[test]
fn node_that_is_paused_again_and_again_stores_what_arrives_in_between() {
    let mut broker = TestBroker::with_topic();
    for value in ["a", "b", "c"] {
        let unread = Protocol::Native.request(value, arriving_at(&broker));
        broker.now = broker.now.plus(2 * SECOND);
        assert_eq!(broker.call(unread), failed(Reason::Unavailable));
        assert_eq!(call(&mut broker, value), produced(1));
    }
}
