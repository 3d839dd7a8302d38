//! The order of parts in an outlet, and how many it sends.

use bytes::Bytes;

use super::*;
use crate::event::{ConnectionId, RequestId};

fn id() -> RangeId {
    RangeId { topic: TopicId(7), seq: RangeSeq(0) }
}

fn part(number: u64) -> Queued {
    let asker = Asker::Client(RequestId { connection: ConnectionId(1), number });
    let records = Records {
        records: Bytes::from_static(b"records"),
        compression: types::Compression::None,
        count: 1,
        crc: 0,
        stamp: None,
    };
    Queued { number, until: Instant(number), request: Waiting { asker, records } }
}

/// An outlet that has sent so many parts, the first of them numbered 1 and asked as 1.
fn sent(count: u64) -> Outlets {
    let mut outlets = Outlets::default();
    for number in 1..=count {
        outlets.insert(id(), part(number));
        outlets.gather(id(), NodeId(2), AskId(number)).unwrap();
        assert_eq!(outlets.gathered.remove(&id()).unwrap().parts[0].count, 1);
    }
    outlets
}

fn numbers(queue: impl IntoIterator<Item = Queued>) -> Vec<u64> {
    queue.into_iter().map(|queued| queued.number).collect()
}

/// Seed 30240 of the world `loss`.
#[test]
fn what_comes_back_from_a_range_goes_before_what_was_held_for_it() {
    let mut outlets = Outlets::default();
    let held = outlets.number();
    let back: Vec<u64> = outlets.numbers_in_front(2).collect();
    for number in [held, back[0], back[1]] {
        outlets.insert(id(), part(number));
    }
    assert_eq!(numbers(outlets.remove(id())), [back[0], back[1], held]);
}

#[test]
fn what_was_refused_goes_first_once_all_have_an_outcome() {
    let mut outlets = sent(3);
    outlets.insert(id(), part(4));
    assert_eq!(outlets.answered(AskId(2)), Some((id(), 1)));
    let outlet = outlets.ranges.get_mut(&id()).unwrap();
    (outlet.sent[1].refused, outlet.refused) = (true, true);
    outlet.take_back(Instant(9));
    assert_eq!(outlet.sent.len(), 3, "others may yet be stored");
    assert_eq!(numbers(outlet.take_sent(0)), [1]);
    outlet.sent[1].refused = true;
    outlet.take_back(Instant(9));
    assert_eq!((outlet.sent.len(), outlet.sent_bytes, outlet.resume_at), (0, 0, Instant(9)));
    assert_eq!(numbers(outlets.remove(id())), [2, 3, 4]);
    assert!(outlets.is_empty());
}

#[test]
fn what_lies_before_something_stored_is_given_up() {
    let mut outlets = sent(4);
    let outlet = outlets.ranges.get_mut(&id()).unwrap();
    outlet.sent.iter_mut().take(2).for_each(|sent| sent.refused = true);
    assert_eq!(numbers(outlet.stored_up_to(4)), [1, 2], "the third has no outcome yet");
    assert_eq!(outlet.stored, Some(4));
    assert!(numbers(outlet.stored_up_to(3)).is_empty() && outlet.stored == Some(4));
}

#[test]
fn the_window_opens_with_the_first_that_is_taken() {
    let mut outlets = sent(1);
    outlets.insert(id(), part(2));
    assert!(!outlets.has_room(id(), NodeId(2), 7));
    outlets.ranges.get_mut(&id()).unwrap().stored = Some(1);
    assert!(outlets.has_room(id(), NodeId(2), 7));
    assert!(!outlets.has_room(id(), NodeId(2), limits::OUTLET_BYTES_MAX));
    assert_eq!(outlets.answered(AskId(1)), Some((id(), 0)));
    assert_eq!(outlets.answered(AskId(1)), None);
    assert!(outlets.loads.is_empty());
    let outlet = outlets.ranges.get_mut(&id()).unwrap();
    assert_eq!(numbers(outlet.take_sent(0)), [1]);
    assert!(outlets.has_room(id(), NodeId(2), limits::OUTLET_BYTES_MAX + 1), "alone anything may go");
}

#[test]
fn parts_wait_in_the_order_of_their_acceptance_and_not_for_ever() {
    let mut outlets = Outlets::default();
    [5, 2, 9].into_iter().for_each(|number| outlets.insert(id(), part(number)));
    assert_eq!(numbers(outlets.take_due(Instant(4))), [2]);
    assert_eq!(numbers(outlets.take_due(Instant(9))), [5, 9]);
    assert!(outlets.is_empty() && outlets.next_look().is_none());
}
