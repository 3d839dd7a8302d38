//! Property tests: reads return the appended records byte for byte, from any offset (P-25, P-26).

use proptest::prelude::*;
use types::cursor::{Cursor, SpanPosition};
use types::record::Header;
use types::{KeySpan, Offset, RangeSeq};

use super::*;

fn bytes(max_len: usize) -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..=max_len).prop_map(Bytes::from)
}

fn record() -> impl Strategy<Value = Record> {
    let header = (bytes(8), bytes(8)).prop_map(|(name, value)| Header { name, value });
    let headers = prop::collection::vec(header, 0..=3);
    (prop::option::of(bytes(16)), bytes(64), 0..2_000_000_000_000_u64, headers)
        .prop_map(|(key, value, timestamp, headers)| Record { key, value, timestamp, headers })
}

/// Up to `max_len` records, divided into produce requests.
fn requests(max_len: usize) -> impl Strategy<Value = Vec<Vec<Record>>> {
    let split = |(records, lens): (Vec<Record>, Vec<usize>)| {
        let mut left = &records[..];
        let mut lens = lens.into_iter().cycle();
        let mut requests = Vec::new();
        while !left.is_empty() {
            let (request, rest) = left.split_at(lens.next().unwrap_or(1).min(left.len()));
            requests.push(request.to_vec());
            left = rest;
        }
        requests
    };
    let lens = prop::collection::vec(1_usize..6, 1..8);
    (prop::collection::vec(record(), 1..=max_len), lens).prop_map(split)
}

fn encode<'a>(records: impl IntoIterator<Item = &'a Record>) -> Bytes {
    let mut out = BytesMut::new();
    records.into_iter().for_each(|record| record.encode(&mut out));
    out.freeze()
}

/// A broker that has stored `requests`. With `restarted`, its cache is empty.
fn stored(requests: &[Vec<Record>], segment_bytes: u64, restarted: bool) -> TestBroker {
    let mut broker = TestBroker::with(|config| config.segment_bytes = segment_bytes);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    for request in requests {
        let records = encode(request);
        let count = u32::try_from(request.len()).unwrap();
        let produce = Request::Produce(Produce::new(name("t"), records, count));
        assert_eq!(broker.call(produce), produced(count));
    }
    if restarted {
        broker.restart();
    }
    broker
}

/// Reads from `cursor` to the end. Returns the concatenated records and each page's end offset.
fn read_all(broker: &mut TestBroker, mut cursor: Option<Bytes>, max: u32) -> (Vec<u8>, Vec<u64>) {
    let mut read = Vec::new();
    let mut ends = Vec::new();
    for _ in 0..1000 {
        let reply = broker.call(Request::Fetch(Fetch { cursor, max, ..fetch("t") }));
        let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
        let decoded = Cursor::decode(&fetched.cursor).unwrap();
        assert_eq!(decoded.positions.len(), 1);
        ends.push(decoded.positions[0].next.0);
        cursor = Some(fetched.cursor);
        if fetched.count == 0 {
            return (read, ends);
        }
        fetched.slices.iter().for_each(|slice| read.extend_from_slice(&slice.batch.decompressed().unwrap()));
    }
    panic!("the read never reached the end");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    /// P-25: a read returns every synced record unchanged, with consecutive offsets.
    #[test]
    fn appended_records_are_read_back_unchanged(
        requests in requests(50),
        segment_bytes in prop_oneof![Just(200_u64), Just(1 << 20)],
        restarted in any::<bool>(),
        max in prop_oneof![Just(1_u32), Just(7), Just(1000)],
    ) {
        let mut broker = stored(&requests, segment_bytes, restarted);
        let (read, ends) = read_all(&mut broker, None, max);
        prop_assert_eq!(&read[..], &encode(requests.iter().flatten())[..]);
        let count = requests.iter().flatten().count() as u64;
        let max = u64::from(max);
        let mut expected: Vec<u64> = (1..=count.div_ceil(max)).map(|page| (page * max).min(count)).collect();
        expected.push(count);
        prop_assert_eq!(ends, expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(30))]

    /// P-26: a read from any committed offset returns exactly the remaining records, and none at the end.
    #[test]
    fn read_from_any_offset_returns_exactly_the_suffix(
        requests in requests(30),
        segment_bytes in prop_oneof![Just(200_u64), Just(1 << 20)],
        restarted in any::<bool>(),
    ) {
        let mut broker = stored(&requests, segment_bytes, restarted);
        let Reply::Fetched(page) = broker.call(Request::Fetch(fetch("t"))) else { panic!() };
        let topic = Cursor::decode(&page.cursor).unwrap().topic;
        let records: Vec<&Record> = requests.iter().flatten().collect();
        for from in 0..=records.len() {
            let span = KeySpan::new(0, 1 << 16).unwrap();
            let positions = vec![SpanPosition { range: RangeSeq(0), span, next: Offset(from as u64) }];
            let cursor = Cursor::new(topic, positions).encode();
            let (read, _) = read_all(&mut broker, Some(cursor), 1000);
            prop_assert_eq!(&read[..], &encode(records[from..].iter().copied())[..], "from {}", from);
        }
    }
}
