//! The rules of one transactional id, under repeated and delayed requests.

use peer::message::transaction::Part;
use types::{ProducerEpoch, TopicId, WallTime};

use super::*;
use crate::api::kafka::transactions::Producer;
use crate::metadata::transaction_row::EPOCH_MAX;

const COMMIT: bool = true;
const ABORT: bool = false;
const V1: bool = false;
const V2: bool = true;

fn step() -> Step {
    Step { now: WallTime(5), random: u64::MAX, room: usize::MAX, has_changed: false }
}

fn add(row: &mut Row, by: Producer, partition: u32) -> Result<(), Error> {
    row.add(&mut step(), by, (TopicId(1), &TopicName::new(b"t").unwrap()), &Part::Partition(partition))
}

fn init(row: &mut Row, current: Option<Producer>) -> Result<Producer, Error> {
    row.init(&mut step(), &"u".into(), 1000, current).map(|()| row.producer)
}

/// Every request may meet a new coordinator.
fn end(row: &mut Row, by: Producer, is_commit: bool, version: bool) -> Result<Producer, Error> {
    *row = Row::from_bytes(row.to_bytes()).unwrap();
    row.end(&mut step(), by, is_commit, version).map(|()| row.producer)
}

fn open_at(epoch: ProducerEpoch) -> (Row, Producer) {
    let mut row = Row::new(&Step { random: 0, ..step() }, 77, &"u".into(), 1000, None);
    row.producer.epoch = epoch;
    let producer = row.producer;
    add(&mut row, producer, 0).unwrap();
    (row, producer)
}

#[test]
fn row_matches_its_golden_bytes() {
    let (mut row, producer) = open_at(ProducerEpoch(2));
    end(&mut row, producer, ABORT, V2).unwrap();
    let expected = concat!(
        "00000001750000000175400000000000000d0000000301400000000000000d0000000200000003e8",
        "02400000000000000d00000003000000000000000500",
        "0000000000000005000000000000000500000000000000050000000000000005",
        "000000010000000000000000000000000000000100000001740000000100000000000000000000000230",
    );
    assert_eq!(format!("{:x}", row.to_bytes()), expected);
}

#[test]
fn decision_is_final_and_the_next_transaction_waits_for_its_markers() {
    for version in [V1, V2] {
        let (mut row, first) = open_at(ProducerEpoch(0));
        let next = end(&mut row, first, COMMIT, version).unwrap();
        let number = row.number;
        assert_eq!(next.epoch.0, u32::from(version));
        assert_eq!(
            (add(&mut row, next, 0), init(&mut row, None)),
            (Err(Error::Concurrent), Err(Error::Concurrent))
        );
        for _ in 0..2 {
            assert_eq!([version, V1].map(|it| end(&mut row, first, COMMIT, it)), [Ok(next); 2]);
            assert_eq!(end(&mut row, first, ABORT, version), Err(Error::InvalidState));
            assert!(row.check_announced(next, TopicId(1), &Part::Partition(0)).is_err());
            row.finish(&mut step());
        }
        add(&mut row, next, 1).unwrap();
        assert!(row.number > number && !row.includes(TopicId(1), &Part::Partition(0)));
        assert_eq!(
            end(&mut row, first, COMMIT, version).is_err(),
            version,
            "only version 2 sees that it is late"
        );
    }
}

#[test]
fn fenced_producer_can_do_nothing() {
    let (mut row, old) = open_at(ProducerEpoch(0));
    for is_finished in [false, true] {
        assert_eq!(init(&mut row, None).is_ok(), is_finished);
        assert_eq!(
            (add(&mut row, old, 0), init(&mut row, Some(old))),
            (Err(Error::Fenced), Err(Error::Fenced))
        );
        for (outcome, version) in [(COMMIT, V1), (COMMIT, V2), (ABORT, V1), (ABORT, V2)] {
            assert_eq!(end(&mut row, old, outcome, version), Err(Error::Fenced));
        }
        if !is_finished {
            assert!(row.marker().is_some_and(|it| !it.is_commit && it.epoch > old.epoch));
            row.finish(&mut step());
        }
    }
}

#[test]
fn producer_goes_on_after_a_timeout_only_by_giving_up_its_transaction() {
    let (mut row, old) = open_at(ProducerEpoch(0));
    row.time_out(&mut step());
    row.finish(&mut step());
    assert_eq!(
        (add(&mut row, old, 0), end(&mut row, old, COMMIT, V2)),
        (Err(Error::Fenced), Err(Error::Fenced))
    );
    let new = end(&mut row, old, ABORT, V2).unwrap();
    assert_eq!(init(&mut row, Some(old)), Ok(new));
    assert_eq!(end(&mut row, new, COMMIT, V2), Err(Error::InvalidState));
    end(&mut row, new, ABORT, V2).unwrap();
    assert_eq!(add(&mut row, new, 0), Err(Error::Fenced), "a batch that was still in flight");
}

#[test]
fn last_epoch_leads_to_a_new_producer_id_with_the_same_coordinator() {
    let (mut row, old) = open_at(EPOCH_MAX);
    let new = end(&mut row, old, COMMIT, V2).unwrap();
    assert!(
        new.id != old.id && new.epoch.0 == 0 && i64::try_from(new.id.0).is_ok() && old.id.is_transactional()
    );
    assert_eq!(TopicName::transactions(new.id), TopicName::transactions(ProducerId(77)));
    assert_eq!(row.marker().map(|it| (it.producer, it.epoch.0)), Some((old.id, 32_767)));
    assert_eq!((end(&mut row, old, COMMIT, V2), add(&mut row, old, 0)), (Ok(new), Err(Error::Fenced)));
}

#[test]
fn full_transaction_can_still_end() {
    let (mut row, producer) = open_at(ProducerEpoch(0));
    let group = GroupName::new(b"g").unwrap();
    assert_eq!(row.add_group(&mut Step { room: 0, ..step() }, producer, &group), Err(Error::Full));
    assert_eq!((0..100_000).try_for_each(|it| add(&mut row, producer, it)), Err(Error::Full));
    row.end(&mut Step { room: 0, ..step() }, producer, COMMIT, V1).unwrap();
    row.finish(&mut step());
    assert_eq!(row.bytes(), ID_BYTES);
}
