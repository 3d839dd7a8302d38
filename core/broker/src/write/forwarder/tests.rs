//! Tests the forwarder's ordering and flow control.

use bytes::Bytes;
use types::RangeSeq;

use super::*;
use crate::api::event::{ConnectionId, RequestId};
use crate::api::trace::Requester;

fn id() -> RangeId {
    RangeId { topic: TopicId(7), seq: RangeSeq(0) }
}

fn sub_batch(order: u64) -> Queued {
    let requester = Requester::Client(RequestId { connection: ConnectionId(1), number: order });
    let records = Records {
        records: Bytes::from_static(b"records"),
        encoding: types::Encoding::PLAIN,
        count: 1,
        crc: 0,
        sequence: None,
        sample: None,
        transaction: None,
        import: None,
        user: types::UserTag::NONE,
        acks: types::Acks::All,
    };
    Queued { order, deadline: Instant(order), request: PendingAppend { requester, records, receipt: None } }
}

/// A forwarder that has sent `count` sub-batches, with order keys and RPC ids starting at 1.
fn with_sent(count: u64) -> Forwarders {
    let mut forwarders = Forwarders::default();
    for number in 1..=count {
        forwarders.insert(id(), sub_batch(number));
        forwarders.stage(Instant(0), Version::RELEASE_0_6, id(), NodeId(2), RpcId(number));
        assert_eq!(forwarders.outgoing.remove(&id()).unwrap().sub_batches[0].count, 1);
    }
    forwarders
}

fn orders(queue: impl IntoIterator<Item = Queued>) -> Vec<u64> {
    queue.into_iter().map(|queued| queued.order).collect()
}

#[test]
fn requeued_sub_batches_precede_queued_ones() {
    let mut forwarders = Forwarders::default();
    let queued = forwarders.next_order();
    let requeued: Vec<u64> = forwarders.reserve_front_orders(2).collect();
    for number in [queued, requeued[0], requeued[1]] {
        forwarders.insert(id(), sub_batch(number));
    }
    assert_eq!(orders(forwarders.remove(id())), [requeued[0], requeued[1], queued]);
}

#[test]
fn refused_sub_batches_are_retried_first() {
    let mut forwarders = with_sent(3);
    forwarders.insert(id(), sub_batch(4));
    assert_eq!(forwarders.complete_next(id(), RpcId(2)), Some(1));
    let forwarder = forwarders.ranges.get_mut(&id()).unwrap();
    (forwarder.sent[1].refused, forwarder.refused) = (true, true);
    forwarder.requeue_refused(Instant(9));
    assert_eq!(forwarder.sent.len(), 3, "the other sub-batches may still be stored");
    assert_eq!(orders(forwarder.take_sent(0)), [1]);
    forwarder.sent[1].refused = true;
    forwarder.requeue_refused(Instant(9));
    assert_eq!((forwarder.sent.len(), forwarder.sent_bytes, forwarder.resume_at), (0, 0, Instant(9)));
    assert_eq!(orders(forwarders.remove(id())), [2, 3, 4]);
    assert!(forwarders.ranges.is_empty());
}

#[test]
fn overtaken_sub_batches_are_not_retried() {
    let mut forwarders = with_sent(4);
    let forwarder = forwarders.ranges.get_mut(&id()).unwrap();
    forwarder.sent.iter_mut().take(2).for_each(|sent| sent.refused = true);
    assert_eq!(orders(forwarder.mark_stored(4)), [1, 2], "the third has no outcome yet");
    assert_eq!(forwarder.last_stored, Some(4));
    assert!(orders(forwarder.mark_stored(3)).is_empty() && forwarder.last_stored == Some(4));
}

#[test]
fn sub_batch_is_not_overtaken_by_one_that_was_sent_before_it() {
    let mut forwarders = with_sent(1);
    forwarders.insert(id(), sub_batch(0));
    forwarders.stage(Instant(0), Version::RELEASE_0_6, id(), NodeId(2), RpcId(1));
    let forwarder = forwarders.ranges.get_mut(&id()).unwrap();
    forwarder.sent[1].refused = true;
    assert!(forwarder.mark_stored(1).is_empty());
}

#[test]
fn window_opens_after_first_acceptance() {
    let mut forwarders = with_sent(1);
    forwarders.insert(id(), sub_batch(2));
    assert!(!forwarders.can_send(id(), NodeId(2), 7));
    forwarders.ranges.get_mut(&id()).unwrap().last_stored = Some(1);
    assert!(forwarders.can_send(id(), NodeId(2), 7));
    assert!(!forwarders.can_send(id(), NodeId(2), limits::FORWARD_BYTES_MAX));
    assert_eq!(forwarders.complete_next(id(), RpcId(1)), Some(0));
    assert!(forwarders.loads.is_empty());
    let forwarder = forwarders.ranges.get_mut(&id()).unwrap();
    assert_eq!(orders(forwarder.take_sent(0)), [1]);
    assert_eq!(forwarders.complete_next(id(), RpcId(1)), None);
    assert!(
        forwarders.can_send(id(), NodeId(2), limits::FORWARD_BYTES_MAX + 1),
        "an oversized sub-batch may be sent alone"
    );
}

#[test]
fn queue_is_ordered_and_expires() {
    let mut forwarders = Forwarders::default();
    [5, 2, 9].into_iter().for_each(|number| forwarders.insert(id(), sub_batch(number)));
    assert_eq!(orders(forwarders.take_due(|_, at| at <= Instant(4))), [2]);
    assert_eq!(orders(forwarders.take_due(|_, at| at <= Instant(9))), [5, 9]);
    assert!(forwarders.ranges.is_empty() && forwarders.waiting.is_empty());
}
