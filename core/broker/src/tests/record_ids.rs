//! Record ids: in acknowledgements and pages, and as the start of a read.

use types::{Offset, RangeSeq, RecordId};

use super::idempotence::Producer;
use super::ranges::low_and_high_keys;
use super::*;

fn acknowledged(broker: &mut TestBroker, request: Request) -> Vec<RecordId> {
    let Request::Produce(produce) = request else { unreachable!() };
    let records = produce.records.clone();
    let reply = broker.call(Request::Produce(Produce { wants_ids: true, ..produce }));
    let Reply::Ok(Payload::StoredAt(stored)) = reply else { panic!("{reply:?}") };
    stored.ids(&records).unwrap()
}

fn read(reply: Reply) -> Result<Vec<(RecordId, String)>, Reason> {
    match reply {
        Reply::Fetched(fetched) => Ok(fetched
            .runs()
            .into_iter()
            .flat_map(|run| run.ids())
            .zip(Page::decode(fetched).values)
            .collect()),
        Reply::Failed(reason) => Err(reason),
        reply => panic!("{reply:?}"),
    }
}

fn fetch_record(id: RecordId) -> Request {
    wire::Request::FetchRecord { topic: name("t"), id: id.to_string().into() }.into()
}

fn seek_record(id: RecordId) -> Request {
    wire::Request::SeekRecord { topic: name("t"), id: id.to_string().into(), is_end: false }.into()
}

#[test]
fn a_record_has_one_id_through_retries_splits_and_merges() {
    let (low, high) = low_and_high_keys();
    let mut broker = TestBroker::with_topic();
    let producer = Producer::new(&mut broker);
    let request = |first, [a, b, c]: [&str; 3]| {
        producer.request(first, produce_keyed("t", &[(&low, a), (&high, b), (&low, c)]))
    };
    let requests = || [request(0, ["a", "b", "c"]), request(3, ["d", "e", "f"]), request(6, ["g", "h", "i"])];
    let retry = |broker: &mut TestBroker, count| -> Vec<_> {
        requests().into_iter().take(count).flat_map(|request| acknowledged(broker, request)).collect()
    };
    let in_root = retry(&mut broker, 1);
    broker.call(split(0));
    let in_children = retry(&mut broker, 2);
    // Only one range gets its part of the third request before the merge.
    acknowledged(&mut broker, producer.request(6, produce_keyed("t", &[(&low, "g"), (&low, "i")])));
    broker.call(merge(1, 2));
    let ids = retry(&mut broker, 3);
    assert!(in_children.starts_with(&in_root) && ids.starts_with(&in_children), "{ids:?}");
    assert_eq!(retry(&mut broker, 3), ids);
    broker.restart();
    assert_eq!(retry(&mut broker, 3), ids);

    let mut all = read(broker.call(Request::Fetch(fetch("t")))).unwrap();
    all.sort_by(|a, b| a.1.cmp(&b.1));
    assert_eq!(all, Vec::from_iter(ids.into_iter().zip(('a'..='i').map(String::from))));
    for (id, value) in all {
        assert_eq!(read(broker.call(fetch_record(id))), Ok(vec![(id, value)]));
    }
}

#[test]
fn a_reader_of_some_keys_of_a_parent_gets_the_same_ids() {
    let (low, high) = low_and_high_keys();
    let mut broker = TestBroker::with_topic();
    let records = [(&*low, "a"), (&*high, "b"), (&*high, "c"), (&*low, "d"), (&*high, "e")];
    let ids = acknowledged(&mut broker, produce_keyed("t", &records));
    broker.call(split(0));
    let (low, high) = types::KeySpan::new(0, 1 << 16).unwrap().split().unwrap();
    let at = |span, next| types::cursor::SpanPosition { range: RangeSeq(0), span, next: Offset(next) };
    let cursor = Some(types::cursor::Cursor::new(ids[0].topic, vec![at(low, 5), at(high, 0)]).encode());
    let expected = [1, 2, 4].map(|at| (ids[at], records[at].1.to_owned()));
    assert_eq!(read(broker.call(Request::Fetch(Fetch { cursor, ..fetch("t") }))).unwrap(), expected);
}

#[test]
fn a_seek_is_exact_in_the_records_range_and_by_time_in_the_others() {
    let (low, high) = low_and_high_keys();
    let mut broker = TestBroker::with_topic();
    broker.call(split(0));
    broker.call(produce_keyed("t", &[(&low, "old"), (&high, "old")]));
    broker.wall.0 += 10;
    let ids = acknowledged(&mut broker, produce_keyed("t", &[(&low, "before"), (&low, "a"), (&high, "b")]));
    broker.call(merge(1, 2));
    broker.call(produce_keyed("t", &[(&low, "c")]));
    let Reply::Ok(Payload::Cursor(cursor)) = broker.call(seek_record(ids[1])) else { panic!() };
    let mut values = broker.fetch_page(Fetch { cursor: Some(cursor), ..fetch("t") }).values;
    values.sort();
    assert_eq!(values, ["a", "b", "c"]);
}

#[test]
fn ids_without_a_record_are_refused_with_the_cause() {
    let mut broker = TestBroker::with_topic();
    let id = acknowledged(&mut broker, produce("t", &["a"]))[0];
    let refuses = |broker: &mut TestBroker, id, reason| {
        assert_eq!(
            [broker.call(fetch_record(id)), broker.call(seek_record(id))],
            [failed(reason), failed(reason)]
        );
    };
    // The end of an open range, and then of one whose children have records.
    for _ in 0..2 {
        refuses(&mut broker, RecordId { offset: Offset(1), ..id }, Reason::NoSuchRecord);
        refuses(&mut broker, RecordId { offset: Offset(9), ..id }, Reason::NoSuchRecord);
        refuses(&mut broker, RecordId { range: RangeSeq(9), ..id }, Reason::NoSuchRecord);
        broker.call(split(0));
        broker.call(produce("t", &["b"]));
    }
    for request in [fetch_record(id), seek_record(id)] {
        let producer = Permissions { produce: true, ..NO_PERMISSIONS };
        assert_eq!(broker.call_as(producer, request), failed(Reason::PermissionDenied));
    }
    broker.call(wire::Request::DeleteTopic { topic: name("t") });
    refuses(&mut broker, id, Reason::NoSuchTopic);
    broker.call(create("t"));
    broker.call(produce("t", &["a"]));
    refuses(&mut broker, id, Reason::InvalidRecordId);
}

#[test]
fn an_offset_in_a_split_topic_finds_only_the_records_of_its_partition() {
    let (low, high) = low_and_high_keys();
    let mut broker = TestBroker::with_topic();
    broker.call(produce_keyed("t", &[(&low, "a"), (&high, "b")]));
    broker.call(split(0));
    broker.call(produce_keyed("t", &[(&high, "c")]));
    for (partition, offset, expected) in [
        (0, 0, Ok("a")),
        (0, 1, Err(Reason::RecordExpired)),
        (0, 2, Err(Reason::NoSuchRecord)),
        (1, 0, Err(Reason::RecordExpired)),
        (1, 1, Ok("b")),
        (1, 2, Ok("c")),
        (1, u64::MAX, Err(Reason::NoSuchRecord)),
        (2, 0, Err(Reason::NoSuchPartition)),
    ] {
        let found = read(broker.call(wire::Request::FetchOffset { topic: name("t"), partition, offset }));
        assert_eq!(
            found.map(|records| records[0].1.clone()),
            expected.map(String::from),
            "{partition}:{offset}"
        );
    }
}
