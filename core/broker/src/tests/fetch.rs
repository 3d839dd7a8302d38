//! Fetch replies and long polling.

use super::*;

fn fetch_from(topic: &'static str, cursor: &Bytes) -> Fetch {
    Fetch { cursor: Some(cursor.clone()), ..fetch(topic) }
}

fn long_poll(request: Fetch, wait_ms: u32) -> Request {
    Request::Fetch(Fetch { wait_ms, ..request })
}

#[test]
fn pagination_spans_batches_and_segments() {
    // A segment holds about three batches.
    let mut broker = TestBroker::with(|config| config.segment_bytes = 300);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let values: Vec<String> = (0..60).map(|n| format!("value-{n}")).collect();
    for batch in values.chunks(3) {
        let batch: Vec<&str> = batch.iter().map(String::as_str).collect();
        assert_eq!(broker.call(produce("t", &batch)), Reply::Ok(Payload::Stored(3)));
    }
    for max in [1, 2, 3, 7, 1000] {
        let mut read = Vec::new();
        let mut page = broker.fetch_page(Fetch { max, ..fetch("t") });
        while !page.values.is_empty() {
            assert!(page.values.len() <= max as usize);
            read.append(&mut page.values);
            page = broker.fetch_page(Fetch { max, ..fetch_from("t", &page.cursor) });
        }
        assert_eq!(read, values, "max {max}");
    }
}

#[test]
fn page_size_defaults_to_100_records() {
    let mut broker = TestBroker::with_topic();
    let values: Vec<String> = (0..250).map(|n| n.to_string()).collect();
    let borrowed: Vec<&str> = values.iter().map(String::as_str).collect();
    assert_eq!(broker.call(produce("t", &borrowed)), Reply::Ok(Payload::Stored(250)));
    let page = broker.fetch_page(fetch("t"));
    assert_eq!(page.values, values[..100]);
    let page = broker.fetch_page(Fetch { max: u32::MAX, ..fetch_from("t", &page.cursor) });
    assert_eq!(page.values, values[100..]);
}

#[test]
fn only_fetch_compressed_without_a_group_exceeds_1000_records() {
    let mut broker = TestBroker::with_topic();
    (0..5).for_each(|_| assert_eq!(broker.call(produce("t", &["a"; 900])), produced(900)));
    let old = FetchFormat::Records;
    let new = FetchFormat::Compressed;
    let counts = [(old, None), (new, name("g")), (new, None)].map(|(format, group)| {
        broker.fetch_page(Fetch { max: u32::MAX, format, group, ..fetch("t") }).values.len()
    });
    assert_eq!(counts, [1000, 1000, 4000]);
}

#[test]
fn page_without_a_group_grows_with_the_ranges() {
    let mut broker = TestBroker::with_topic();
    for range in 0..255 {
        assert!(matches!(broker.call(split(range)), Reply::Ok(_)));
    }
    let large = Fetch { max: u32::MAX, format: FetchFormat::Compressed, ..fetch("t") };
    let end = broker.fetch_page(large.clone()).cursor;
    for _ in 0..5 {
        assert_eq!(broker.call(produce_keyed("t", &[("k", "a"); 900])), produced(900));
    }
    assert_eq!(broker.fetch_page(Fetch { cursor: Some(end), ..large }).values.len(), 256 * 16);
}

/// Eight ranges get a record each before every page, and a page has room for four.
#[test]
fn ranges_take_turns_whatever_other_consumers_read() {
    let keyspace = types::Keyspace::from_bits(16).unwrap();
    let eighth = |key: &str| keyspace.position(types::keyspace::KeyHash::Xxh32, key.as_bytes()).0 >> 13;
    let key_in = |range| (0..1000).map(|n| format!("k{n}")).find(|key| eighth(key) == range).unwrap();
    let keys: Vec<String> = (0..8).map(key_in).collect();
    let records: Vec<(&str, &str)> = keys.iter().map(|key| (&**key, &**key)).collect();
    let mut broker = TestBroker::with_topic();
    (0..7).for_each(|range| assert!(matches!(broker.call(split(range)), Reply::Ok(_))));
    let mut cursor = broker.fetch_page(fetch("t")).cursor;
    assert_eq!(broker.call(commit("t", "g", &cursor)), Reply::DONE);
    assert_eq!(broker.call(produce_keyed("t", &records)), produced(8));
    let stream = broker.subscribe(Membership { member: None, ..member("g", "") }, 100, 4);
    let mut fetched = Vec::new();
    let mut pushed = Vec::new();
    for _ in 0..4 {
        let page = broker.fetch_page(Fetch { max: 4, ..fetch_from("t", &cursor) });
        cursor = page.cursor;
        fetched.extend(page.values);
        pushed.extend(broker.take_push().unwrap().values);
        assert_eq!(broker.call(produce_keyed("t", &records)), produced(8));
        broker.complete_push(stream);
    }
    for mut turns in [fetched, pushed] {
        turns.dedup();
        assert!(keys.iter().all(|key| turns[..8].contains(key)), "{turns:?}");
    }
}

/// The connection remembers only the last page, which is always that of the other consumer.
#[test]
fn ranges_take_turns_for_two_consumers_that_alternate() {
    let mut broker = TestBroker::with_topic();
    assert!(matches!(broker.call(split(0)), Reply::Ok(_)));
    assert_eq!(broker.call(create("u")), Reply::DONE);
    let keyspace = types::Keyspace::from_bits(16).unwrap();
    let half = |key: &str| keyspace.position(types::keyspace::KeyHash::Xxh32, key.as_bytes()).0 >> 15;
    let keys = [0, 1].map(|range| (0..1000).map(|n| format!("k{n}")).find(|key| half(key) == range).unwrap());
    for key in &keys {
        assert_eq!(broker.call(produce_keyed("t", &[(key.as_str(), key.as_str()); 20])), produced(20));
    }
    let mut cursor = None;
    let mut values = Vec::new();
    for _ in 0..20 {
        let page = broker.fetch_page(Fetch { max: 1, cursor, ..fetch("t") });
        cursor = Some(page.cursor);
        values.extend(page.values);
        broker.fetch_page(fetch("u"));
    }
    // The first page begins in the parent range.
    assert!(keys.iter().all(|key| values[1..].contains(key)), "{values:?}");
}

#[test]
fn a_response_stays_below_the_frame_limit_but_never_empty() {
    let mut broker = TestBroker::with(|config| config.frame_bytes_max = 1300);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let small = "s".repeat(300);
    let large = "l".repeat(1000);
    assert_eq!(
        broker.call(produce("t", &[&small, &small, &small, &large, &small])),
        Reply::Ok(Payload::Stored(5))
    );
    let mut lengths = Vec::new();
    let mut page = broker.fetch_page(fetch("t"));
    while !page.values.is_empty() {
        lengths.push(page.values.iter().map(String::len).collect::<Vec<_>>());
        page = broker.fetch_page(fetch_from("t", &page.cursor));
    }
    assert_eq!(lengths, [vec![300, 300], vec![300], vec![1000], vec![300]]);
}

#[test]
fn permissions_and_cursors_are_checked() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(create("other")), Reply::DONE);
    let producer = Permissions { produce: true, ..NO_PERMISSIONS };
    let request = || Request::Fetch(fetch("t"));
    assert_eq!(broker.call_as(producer, request()), failed(Reason::PermissionDenied));
    let foreign = broker.fetch_page(fetch("other")).cursor;
    for cursor in [foreign.clone(), Bytes::new(), Bytes::from_static(b"c1"), Bytes::from(vec![b'A'; 100_000])]
    {
        assert_eq!(broker.call(Request::Fetch(fetch_from("t", &cursor))), failed(Reason::InvalidCursor));
    }
    let garbage = fetch_from("unknown", &Bytes::from_static(b"garbage"));
    assert_eq!(broker.call(Request::Fetch(garbage)), failed(Reason::InvalidCursor));
    // A member fetch uses the group's position and ignores the cursor.
    let member = Fetch { group: name("g"), member: name("m"), ..fetch_from("t", &foreign) };
    assert_eq!(broker.fetch_page(member).values, [""; 0]);
    // Without a group there is no member.
    let without_group = Fetch { member: name("m"), ..fetch_from("t", &foreign) };
    assert_eq!(broker.call(Request::Fetch(without_group)), failed(Reason::InvalidCursor));
}

#[test]
fn an_unknown_topic_reads_as_empty_and_its_cursor_starts_the_later_topic() {
    let mut broker = TestBroker::new();
    let page = broker.fetch_page(fetch("t"));
    assert_eq!(page.values, [""; 0]);
    assert_eq!(broker.fetch_page(fetch_from("t", &page.cursor)), page);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &["a"])), Reply::Ok(Payload::Stored(1)));
    assert_eq!(broker.fetch_page(fetch_from("t", &page.cursor)).values, ["a"]);
}

#[test]
fn a_long_poll_wakes_on_a_record_and_not_before_it_is_durable() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let id = broker.send(long_poll(fetch("t"), 5000));
    broker.run_to_idle();
    assert_eq!(broker.reply(id), None);
    let stored = broker.send(produce("t", &["a"]));
    assert_eq!(broker.reply(id), None);
    broker.run_to_idle();
    assert_eq!(broker.reply(stored), Some(Reply::Ok(Payload::Stored(1))));
    let Some(Reply::Fetched(fetched)) = broker.reply(id) else {
        panic!("the long poll should have completed")
    };
    assert_eq!(Page::decode(fetched).values, ["a"]);
}

#[test]
fn long_poll_times_out_with_a_cursor() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a"])), Reply::Ok(Payload::Stored(1)));
    let cursor = broker.fetch_page(fetch("t")).cursor;
    let id = broker.send(long_poll(fetch_from("t", &cursor), 5000));
    broker.advance(Duration::from_millis(4999));
    assert_eq!(broker.reply(id), None);
    broker.advance(Duration::from_millis(1));
    let Some(Reply::Fetched(fetched)) = broker.reply(id) else {
        panic!("the long poll should have timed out")
    };
    assert_eq!(Page::decode(fetched), Page { values: Vec::new(), cursor });
    // The wait is clamped to the maximum.
    let id = broker.send(long_poll(fetch("unknown"), u32::MAX));
    broker.advance(Duration::from_millis(30_000));
    assert!(matches!(broker.reply(id), Some(Reply::Fetched(_))));
}

#[test]
fn a_consumer_may_wait_for_its_topic() {
    let mut broker = TestBroker::new_on(OnDisk, |_| {});
    let id = broker.send(long_poll(fetch("t"), 5000));
    let never = broker.send(long_poll(fetch("no/name"), 5000));
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.reply(id), None, "the topic exists but is empty, so the fetch keeps waiting");
    assert_eq!(broker.call(produce("t", &["a"])), Reply::Ok(Payload::Stored(1)));
    let Some(Reply::Fetched(fetched)) = broker.reply(id) else {
        panic!("the long poll should have completed")
    };
    assert_eq!(Page::decode(fetched).values, ["a"]);
    assert_eq!(broker.reply(never), None);
    broker.advance(Duration::from_secs(5));
    assert!(matches!(broker.reply(never), Some(Reply::Fetched(_))));
}

#[test]
fn closing_the_connection_cancels_its_long_poll() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    let id = broker.send(long_poll(fetch("t"), 5000));
    broker.step(Event::Disconnected(id.connection));
    assert_eq!(broker.call(produce("t", &["a"])), Reply::Ok(Payload::Stored(1)));
    broker.advance(Duration::from_secs(10));
    assert_eq!(broker.reply(id), None);
}

#[test]
fn long_poll_over_the_limit_returns_immediately() {
    let mut broker = TestBroker::new_on(OnDisk, |config| config.long_polls_max = 1);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    let first = broker.send(long_poll(fetch("t"), 5000));
    let second = broker.send(long_poll(fetch("t"), 5000));
    let third = broker.send(long_poll(fetch("unknown"), 5000));
    assert_eq!(broker.reply(first), None);
    assert!(matches!(broker.reply(second), Some(Reply::Fetched(_))));
    assert!(matches!(broker.reply(third), Some(Reply::Fetched(_))));
}

#[test]
fn fetches_of_the_same_offset_share_one_read() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), Reply::Ok(Payload::Stored(1)));
    // The restart empties the cache, so every read needs a disk job.
    broker.restart();
    let ids: Vec<_> = (0..50).map(|_| broker.send(Request::Fetch(fetch("t")))).collect();
    let mut jobs = 0;
    while let Some(completion) = broker.log.run_one() {
        jobs += 1;
        broker.step(Event::Disk(Volume::Log, completion));
    }
    assert!(jobs < 10, "{jobs} jobs for {} readers", ids.len());
    for id in ids {
        assert!(matches!(broker.reply(id), Some(Reply::Fetched(Fetched { count: 1, .. }))));
    }
}

#[test]
fn a_failed_read_is_never_the_end_of_the_data() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), Reply::Ok(Payload::Stored(1)));
    broker.restart();
    broker.log.fail_reads = Some(ErrorKind::Io);
    assert_eq!(broker.call(Request::Fetch(fetch("t"))), failed(Reason::Storage));
    broker.log.fail_reads = None;
    broker.advance(Duration::from_secs(2));
    assert_eq!(broker.fetch_page(fetch("t")).values, ["a"]);
}

#[test]
fn full_store_queue_is_reported_as_overloaded() {
    // Regression (simulator): this was reported as a disk failure.
    let mut broker = TestBroker::new_on(OnDisk, |config| {
        config.store.open_replicas_max = 1;
        config.store.queue_max = 1;
        config.store.tail_cache_bytes = 0;
    });
    let values = ["a", "b", "c", "d"];
    for topic in ["t", "u"] {
        assert_eq!(broker.call(create(topic)), Reply::DONE);
        for value in values {
            assert_eq!(broker.call(produce(topic, &[value])), Reply::Ok(Payload::Stored(1)));
        }
    }
    let mut cursors = vec![None];
    for _ in &values[1..] {
        let before = Fetch { cursor: cursors.last().cloned().flatten(), max: 1, ..fetch("t") };
        cursors.push(Some(broker.fetch_page(before).cursor));
    }
    broker.restart();
    // Only one replica can be open, so this closes the one that the fetches need.
    assert_eq!(broker.fetch_page(fetch("u")).values, values);
    // Each fetch is at a different offset, so they cannot share a read.
    let at = |cursor: &Option<Bytes>| Fetch { cursor: cursor.clone(), max: 1, ..fetch("t") };
    let ids: Vec<_> = cursors.iter().map(|cursor| broker.send(Request::Fetch(at(cursor)))).collect();
    broker.run_to_idle();
    let replies: Vec<_> = ids.into_iter().map(|id| broker.reply(id).unwrap()).collect();
    assert!(matches!(replies[0], Reply::Fetched(_)), "{replies:?}");
    assert!(replies.contains(&failed(Reason::Overloaded)), "{replies:?}");
    assert!(!broker.log_events.iter().any(|log_event| matches!(log_event, LogEvent::ReadFailed { .. })));
    for (cursor, value) in cursors.iter().zip(values) {
        assert_eq!(broker.fetch_page(at(cursor)).values, [value]);
    }
}

#[test]
fn fetch_continues_across_a_concurrent_seal() {
    // Sealing the old segment must not fail the fetch, whatever the timing of its reads.
    let mut served = 0;
    for jobs in 0..50 {
        let mut broker = TestBroker::new_on(OnDisk, |config| config.store.open_replicas_max = 1);
        for topic in ["t", "u"] {
            assert_eq!(broker.call(create(topic)), Reply::DONE);
            assert_eq!(broker.call(produce(topic, &["a"])), Reply::Ok(Payload::Stored(1)));
        }
        let cursor = broker.fetch_page(fetch("t")).cursor;
        broker.restart_and_run_jobs(jobs);
        let id = broker.send(Request::Fetch(fetch_from("t", &cursor)));
        let produced = broker.send(produce("t", &["b"]));
        broker.log.hold_reads = true;
        broker.run_to_idle();
        broker.log.hold_reads = false;
        broker.run_to_idle();
        if broker.reply(produced) == Some(Reply::Ok(Payload::Stored(1))) {
            served += 1;
            let reply = broker.reply(id);
            assert!(matches!(reply, Some(Reply::Fetched(_))), "after {jobs} jobs: {reply:?}");
        }
        assert!(
            !broker.log_events.iter().any(|log_event| matches!(log_event, LogEvent::ReadFailed { .. })),
            "{jobs} jobs"
        );
    }
    assert!(served > 20, "only {served} cases reached a ready node");
}

#[test]
fn full_batch_keeps_its_checksum_and_a_slice_has_none() {
    let mut broker = TestBroker::with(|_| {});
    let value = "x".repeat(10_000);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    assert_eq!(broker.call(produce("t", &[&value, &value])), Reply::Ok(Payload::Stored(2)));
    for (max, is_full_batch) in [(2, true), (1, false)] {
        let Reply::Fetched(fetched) = broker.call(Request::Fetch(Fetch { max, ..fetch("t") })) else {
            panic!("expected a fetch reply")
        };
        let slice = &fetched.slices[0];
        assert_eq!(
            slice.batch.crc,
            is_full_batch.then(|| wire::request::checksum(&slice.batch.decompressed().unwrap()))
        );
    }
}

/// Only a read of its replica finds the end of a segment that a previous process has left.
#[test]
fn long_poll_parks_at_the_end_of_a_segment_that_is_not_sealed_yet() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let cursor = Some(broker.fetch_page(fetch("t")).cursor);
    let range = broker.root_range();
    broker.node.writer.forget_open_segment(&mut broker.node.ctx, range);
    broker.send(Request::Fetch(Fetch { cursor, wait_ms: 9000, ..fetch("t") }));
    broker.run_jobs(100);
    assert_eq!(broker.node.gauges().pending_fetches, 1);
}

/// The HTTP API takes a scan's empty page for the end.
#[test]
fn filter_limit_ends_a_fetch_but_not_a_scan() {
    use types::cursor::{Cursor, SpanPosition};

    let mut broker = TestBroker::with_topic();
    broker.node.ctx.rt.config.filtered_bytes_max = 0;
    let keyspace = types::Keyspace::from_bits(16).unwrap();
    let (low, high) = keyspace.full_span().split().unwrap();
    let position = |key: &str| keyspace.position(types::keyspace::KeyHash::Xxh32, key.as_bytes());
    for (span, value) in [(high, "read"), (low, "unread")] {
        let key = (0..100).map(|key| format!("k{key}")).find(|key| span.contains(position(key))).unwrap();
        assert_eq!(broker.call(produce_keyed("t", &[(key.as_str(), value)])), produced(1));
    }
    let mut cursor = Cursor::decode(&broker.fetch_page(fetch("t")).cursor).unwrap();
    assert!(matches!(broker.call(split(0)), Reply::Ok(_)));
    let end = SpanPosition { span: high, ..cursor.positions[0] };
    cursor.positions = vec![SpanPosition { span: low, next: types::Offset::ZERO, ..end }, end];
    let request = fetch_from("t", &cursor.encode());
    // The scan goes first, because the node remembers what the fetch has passed.
    let scan = Fetch { scan: Some(crate::Scan::default()), ..request.clone() };
    assert_eq!(broker.fetch_page(scan).values, ["unread"]);
    let page = broker.fetch_page(request);
    assert!(page.values.is_empty(), "{page:?}");
    assert_eq!(broker.fetch_page(fetch_from("t", &page.cursor)).values, ["unread"]);
}

#[test]
fn a_task_indexes_the_keys_of_each_filtered_batch_once() {
    use types::cursor::{Cursor, SpanPosition};

    let mut broker = TestBroker::with_topic();
    let keyspace = types::Keyspace::from_bits(16).unwrap();
    let (low, high) = keyspace.full_span().split().unwrap();
    let position = |key: &str| keyspace.position(types::keyspace::KeyHash::Xxh32, key.as_bytes());
    let key_in = |span: types::KeySpan| {
        (0..100).map(|key| format!("k{key}")).find(|key| span.contains(position(key))).unwrap()
    };
    let own = key_in(low);
    let other = key_in(high);
    for [first, second] in [["a", "b"], ["c", "d"]] {
        let records = [(own.as_str(), first), (other.as_str(), "x"), (own.as_str(), second)];
        assert_eq!(broker.call(produce_keyed("t", &records)), produced(3));
    }
    let mut cursor = Cursor::decode(&broker.fetch_page(fetch("t")).cursor).unwrap();
    assert!(matches!(broker.call(split(0)), Reply::Ok(_)));
    let end = SpanPosition { span: high, ..cursor.positions[0] };
    cursor.positions = vec![SpanPosition { span: low, next: types::Offset::ZERO, ..end }, end];

    broker.holds_tasks = true;
    let mut token = cursor.encode();
    for (value, tasks) in [("a", 1), ("b", 0), ("c", 1), ("d", 0)] {
        let id = broker.send(Request::Fetch(Fetch { max: 1, ..fetch_from("t", &token) }));
        broker.run_to_idle();
        assert_eq!(broker.tasks.len(), tasks, "{value}");
        broker.run_held_tasks();
        let Some(Reply::Fetched(fetched)) = broker.reply(id) else { panic!("no page has {value}") };
        let page = Page::decode(fetched);
        assert_eq!(page.values, [value]);
        token = page.cursor;
    }
}
