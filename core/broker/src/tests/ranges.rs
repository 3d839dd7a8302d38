//! Splits, merges, topic seals and deletes, and their effect on pending requests.

use types::cursor::{Cursor, SpanPosition};
use wire::response::TopicInfo;

use super::*;

/// A topic with two active ranges, 1 and 2.
fn two_ranges(backend: Backend) -> TestBroker {
    let mut broker = TestBroker::with_topic_on(backend);
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    broker
}

/// Returns one key from each half of the keyspace.
pub(super) fn low_and_high_keys() -> (String, String) {
    let position = |key: &str| {
        types::Keyspace::from_bits(16).unwrap().position(types::keyspace::KeyHash::Xxh32, key.as_bytes())
    };
    let find =
        |low: bool| (0..).map(|n| format!("k{n}")).find(|key| (position(key).0 < 1 << 15) == low).unwrap();
    (find(true), find(false))
}

#[test]
fn produce_across_two_ranges_gets_one_reply() {
    let mut broker = two_ranges(InMemory);
    let (low, high) = low_and_high_keys();
    let records = [(&*low, "a"), (&*high, "b"), (&*low, "c")];
    assert_eq!(broker.call(produce_keyed("t", &records)), produced(3));
    let mut values = broker.fetch_page(fetch("t")).values;
    values.sort();
    assert_eq!(values, ["a", "b", "c"]);
    let described = broker.call(wire::Request::DescribeTopic { topic: name("t"), from_range: 0, max: 0 });
    let Reply::Ok(Payload::Topic(TopicInfo { summary, ranges, more: false })) = described else {
        panic!("{described:?}")
    };
    assert_eq!((summary.ranges, summary.active_ranges), (3, 2));
    assert_eq!(ranges.iter().map(|range| range.records).collect::<Vec<_>>(), [0, 2, 1]);
    assert_eq!(ranges[1].parents, [0]);
}

#[test]
fn produces_pending_on_a_split_go_to_the_children_in_order() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let (low, high) = low_and_high_keys();
    assert_eq!(broker.call(produce_keyed("t", &[(&low, "0")])), produced(1));
    // Send a produce, the split and another produce before either disk runs.
    let first = broker.send(produce_keyed("t", &[(&low, "1"), (&high, "1")]));
    let split_id = broker.send(split(0));
    let second = broker.send(produce_keyed("t", &[(&high, "2"), (&low, "2")]));
    broker.run_to_idle();
    assert_eq!(broker.reply(first), Some(produced(2)));
    assert_eq!(broker.reply(split_id), Some(Reply::Ok(Payload::Split { left: 1, right: 2 })));
    assert_eq!(broker.reply(second), Some(produced(2)));
    let third = broker.call(produce_keyed("t", &[(&low, "3"), (&high, "3")]));
    assert_eq!(third, produced(2));
    let page = broker.fetch_page(fetch("t"));
    let mut values = page.values;
    values[3..].sort_unstable();
    assert_eq!(values, ["0", "1", "1", "2", "2", "3", "3"]);
    assert_eq!(broker.call(split(0)), failed(Reason::Sealed));
    assert_eq!(broker.call(split(9)), failed(Reason::NoSuchRange));
    assert_eq!(broker.call(merge(1, 9)), failed(Reason::NoSuchRange));
    assert_eq!(broker.call_as(NO_PERMISSIONS, split(1)), failed(Reason::PermissionDenied));
}

#[test]
fn merge_keeps_the_order_of_requests_in_a_parents_writer_and_forwarder() {
    let (low, high) = low_and_high_keys();
    for (parent, key, other_key) in [(1, &low, &high), (2, &high, &low)] {
        let mut broker = two_ranges(OnDisk);
        broker.log.stalled = true;
        let requests = [(other_key, "other"), (key, "older"), (key, "newer")]
            .map(|(key, value)| broker.send(produce_keyed("t", &[(key, value)])));
        broker.run_to_idle();
        let Node { ctx, writer, .. } = &mut broker.node;
        let topic = ctx.meta.topic(&Bytes::from_static(b"t")).unwrap();
        writer.hold_back_newest(ctx, types::RangeId { topic, seq: types::RangeSeq(parent) });
        assert_eq!(broker.call(merge(1, 2)), Reply::Ok(Payload::Merged(3)));
        broker.log.stalled = false;
        broker.run_to_idle();
        assert!(requests.into_iter().all(|request| broker.reply(request) == Some(produced(1))));
        let mut values = broker.fetch_page(fetch("t")).values;
        values.retain(|value| value != "other");
        assert_eq!(values, ["older", "newer"]);
    }
}

/// Regression (simulator): they went to an unrelated range, behind later requests. If that range then refused
/// them, they failed instead of being retried.
#[test]
fn keyless_records_that_wait_for_a_split_range_go_to_its_child() {
    let mut broker = two_ranges(InMemory);
    broker.send(split(1));
    // Keyless requests take the ranges in turn, so the first waits for range 1.
    let requests = [&["a"][..], &["b", "b"], &["c"; 4]].map(|values| broker.send(produce("t", values)));
    broker.run_to_idle();
    assert_eq!(requests.map(|request| broker.reply(request)), [1, 2, 4].map(produced).map(Some));
    let described = broker.call(wire::Request::DescribeTopic { topic: name("t"), from_range: 0, max: 0 });
    let Reply::Ok(Payload::Topic(TopicInfo { ranges, .. })) = described else { panic!("{described:?}") };
    assert_eq!(ranges.iter().map(|range| range.records).collect::<Vec<_>>(), [0, 0, 2, 5, 0]);
}

#[test]
fn long_poll_follows_splits_and_merges() {
    let mut broker = TestBroker::with_topic();
    let (low, high) = low_and_high_keys();
    broker.call(produce_keyed("t", &[(&low, "0"), (&high, "0")]));
    let page = broker.fetch_page(fetch("t"));
    let long_poll =
        broker.send(Request::Fetch(Fetch { cursor: Some(page.cursor), wait_ms: 9000, ..fetch("t") }));
    broker.run_to_idle();
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    assert_eq!(broker.call(merge(2, 1)), Reply::Ok(Payload::Merged(3)));
    assert_eq!(broker.call(split(3)), Reply::Ok(Payload::Split { left: 4, right: 5 }));
    assert_eq!(broker.reply(long_poll), None);
    assert_eq!(broker.call(produce_keyed("t", &[(&high, "1")])), produced(1));
    let Some(Reply::Fetched(fetched)) = broker.reply(long_poll) else { panic!() };
    let page = Page::decode(fetched);
    assert_eq!(page.values, ["1"]);
    broker.call(produce_keyed("t", &[(&low, "2")]));
    assert_eq!(broker.fetch_page(Fetch { cursor: Some(page.cursor), ..fetch("t") }).values, ["2"]);
    assert_eq!(broker.fetch_page(fetch("t")).values.len(), 4);
}

#[test]
fn sealed_topic_is_read_only() {
    let mut broker = two_ranges(OnDisk);
    // One record per range, so that both have a segment.
    broker.call(produce("t", &["a"]));
    broker.call(produce("t", &["b"]));
    let late = broker.send(produce("t", &["b"]));
    let sealed = broker.send(wire::Request::SealTopic { topic: name("t") });
    broker.run_to_idle();
    assert_eq!(broker.reply(late), Some(produced(1)));
    assert_eq!(broker.reply(sealed), Some(Reply::DONE));
    assert_eq!(broker.call(produce("t", &["c"])), failed(Reason::Unroutable));
    assert_eq!(broker.fetch_page(fetch("t")).values.len(), 3);
    broker.restart();
    assert_eq!(broker.fetch_page(fetch("t")).values.len(), 3);
    assert_eq!(broker.call(wire::Request::SealTopic { topic: name("t") }), Reply::DONE, "repeated");
    assert_eq!(broker.call(wire::Request::SealTopic { topic: name("u") }), failed(Reason::NoSuchTopic));
}

#[test]
fn recreated_topic_shares_nothing_with_the_deleted_one() {
    let mut broker = two_ranges(OnDisk);
    broker.call(produce("t", &["old"]));
    let page = broker.fetch_page(fetch("t"));
    assert_eq!(broker.call(commit("t", "g", &page.cursor)), Reply::DONE);
    let in_flight = broker.send(produce("t", &["lost"]));
    let long_poll =
        broker.send(Request::Fetch(Fetch { cursor: Some(page.cursor.clone()), wait_ms: 9000, ..fetch("t") }));
    broker.disable_trash();
    let deleted = broker.send(wire::Request::DeleteTopic { topic: name("t") });
    broker.run_to_idle();
    assert_eq!(broker.reply(deleted), Some(Reply::DONE));
    assert!(broker.reply(in_flight).is_some(), "the produce gets a reply either way");
    assert!(broker.reply(long_poll).is_some());
    assert_eq!(broker.call(produce("t", &["x"])), failed(Reason::NoSuchTopic));
    assert_eq!(broker.node.gauges().produces_in_flight, (0, 0));
    assert_eq!((broker.node.gauges().ranges, broker.node.gauges().open_segments), (0, 0));
    assert!(!broker.log.has_file("copy.meta"), "every replica was removed");
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.fetch_page(fetch("t")).values, [""; 0]);
    let old = Fetch { cursor: Some(page.cursor), ..fetch("t") };
    assert_eq!(broker.call(Request::Fetch(old)), failed(Reason::InvalidCursor));
    broker.call(produce("t", &["new"]));
    assert_eq!(broker.fetch_page(Fetch { group: name("g"), ..fetch("t") }).values, ["new"]);
}

#[test]
fn split_resumes_after_a_crash() {
    for jobs in 0..40 {
        let mut broker = TestBroker::with_topic_on(OnDisk);
        let (low, high) = low_and_high_keys();
        assert_eq!(broker.call(produce_keyed("t", &[(&low, "0"), (&high, "0")])), produced(2));
        broker.send(split(0));
        let later = broker.send(produce_keyed("t", &[(&low, "1"), (&high, "1")]));
        broker.run_jobs(jobs);
        let stored = broker.reply(later) == Some(produced(2));
        broker.restart();
        assert_eq!(broker.call(produce_keyed("t", &[(&low, "2"), (&high, "2")])), produced(2), "{jobs}");
        let values = broker.fetch_page(fetch("t")).values;
        let count = |value: &str| values.iter().filter(|v| *v == value).count();
        assert_eq!((count("0"), count("2")), (2, 2), "{jobs}: {values:?}");
        assert!(count("1") == 2 || !stored, "{jobs}: {values:?}");
    }
}

#[test]
fn a_cursor_at_a_time_finds_the_first_record_of_every_key_at_or_after_it() {
    let mut broker = TestBroker::with_topic();
    let (low, high) = low_and_high_keys();
    let mut at = Vec::new();
    for n in 0..6 {
        broker.wall = WallTime(broker.wall.0 + 1000);
        at.push(broker.wall.0);
        let value = n.to_string();
        assert_eq!(broker.call(produce_keyed("t", &[(&low, &value), (&high, &value)])), produced(2));
        match n {
            1 => assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 })),
            3 => assert_eq!(broker.call(merge(1, 2)), Reply::Ok(Payload::Merged(3))),
            _ => {}
        }
    }
    let mut seek = |at_ms| {
        let reply = broker.call(wire::Request::SeekTime { topic: name("t"), at_ms });
        let Reply::Ok(Payload::Cursor(cursor)) = reply else { panic!("{reply:?}") };
        broker.fetch_page(Fetch { cursor: Some(cursor), ..fetch("t") }).values.len()
    };
    assert_eq!((seek(0), seek(u64::MAX)), (12, 0));
    for (n, at) in at.iter().enumerate() {
        assert_eq!(seek(*at), 12 - 2 * n, "at the time of {n}");
        assert_eq!(seek(*at + 1), 10 - 2 * n, "after it");
    }
}

#[test]
fn split_seals_a_parent_segment_learned_from_a_snapshot() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    // Act as if the segment's registration had arrived in a snapshot.
    let range = broker.root_range();
    broker.node.writer.forget_open_segment(&mut broker.node.ctx, range);
    assert_eq!(broker.call(split(0)), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    let (low, high) = low_and_high_keys();
    assert_eq!(broker.call(produce_keyed("t", &[(&low, "b"), (&high, "c")])), produced(2));
    let mut values = broker.fetch_page(fetch("t")).values;
    values[1..].sort();
    assert_eq!(values, ["a", "b", "c"]);
}

/// A rebalance can leave a consumer with one half of a merged range read, and the other still in its parent.
#[test]
fn fetch_reads_a_merged_range_for_the_side_that_enters_it_last() {
    let mut broker = two_ranges(InMemory);
    // An empty page would get a second pass after its barrier.
    assert_eq!(broker.call(produce_keyed("t", &[(&low_and_high_keys().1, "parent")])), produced(1));
    assert!(matches!(broker.call(merge(1, 2)), Reply::Ok(_)));
    assert_eq!(broker.call(produce_keyed("t", &[(&low_and_high_keys().1, "a")])), produced(1));
    let mut cursor = Cursor::decode(&broker.fetch_page(fetch("t")).cursor).unwrap();
    let end = cursor.positions[0];
    let (low, high) = end.span.split().unwrap();
    let in_parent = SpanPosition { range: types::RangeSeq(2), span: high, next: types::Offset::ZERO };
    cursor.positions = vec![SpanPosition { span: low, ..end }, in_parent];
    // Successive fetches start with different positions.
    for _ in 0..2 {
        let page = broker.fetch_page(Fetch { cursor: Some(cursor.encode()), ..fetch("t") });
        assert_eq!(page.values, ["parent", "a"]);
    }
}
