//! Readahead across many ranges: how many reads run at once, and that replies are unaffected.

use super::*;

/// Enough keys to hit every range.
const KEYS: u64 = 300;

/// A topic of 16 ranges with two batches in each.
fn broker_with_16_ranges(configure: impl FnOnce(&mut Config)) -> TestBroker {
    let mut broker = TestBroker::new_on(OnDisk, configure);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    for range in 0..15 {
        assert!(matches!(broker.call(split(range)), Reply::Ok(Payload::Split { .. })));
    }
    for round in 0..2 {
        let records: Vec<(String, String)> =
            (0..KEYS).map(|key| (format!("k{key}"), format!("k{key} {round}"))).collect();
        let records: Vec<(&str, &str)> = records.iter().map(|(key, value)| (&**key, &**value)).collect();
        assert!(matches!(broker.call(produce_keyed("t", &records)), Reply::Ok(Payload::Stored(_))));
    }
    broker
}

fn fetch_all() -> Fetch {
    Fetch { max: 1000, ..fetch("t") }
}

/// Runs the queued reads round by round, and returns the size of each round.
fn read_in_rounds(broker: &mut TestBroker) -> Vec<usize> {
    let mut rounds = Vec::new();
    loop {
        broker.log.hold_reads = true;
        broker.run_to_idle();
        broker.log.hold_reads = false;
        let waiting = broker.log.jobs.len();
        if waiting == 0 {
            return rounds;
        }
        rounds.push(waiting);
        broker.run_jobs(waiting);
    }
}

#[test]
fn small_ranges_are_read_concurrently() {
    let mut cached = broker_with_16_ranges(|_| {});
    let mut broker = broker_with_16_ranges(|config| config.store.tail_cache_bytes = 0);
    let id = broker.send(Request::Fetch(fetch_all()));
    // The reader starts at the root range and discovers the children as it goes.
    assert_eq!(read_in_rounds(&mut broker), [1, 2, 8, 5]);
    let Some(Reply::Fetched(fetched)) = broker.reply(id) else { panic!("expected a fetch reply") };
    let page = Page::decode(fetched);
    assert_eq!(page.values.len() as u64, 2 * KEYS);
    assert_eq!(page, cached.fetch_page(fetch_all()), "same order as from the tail cache");
}

#[test]
fn readahead_grows_with_what_each_range_holds() {
    let mut broker = broker_with_16_ranges(|config| config.store.tail_cache_bytes = 0);
    let keys: Vec<String> = (0..KEYS).map(|key| format!("k{key}")).collect();
    let value = "v".repeat(250);
    let records: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), value.as_str())).collect();
    // About 50 KB for each range.
    for _ in 0..10 {
        assert_eq!(broker.call(produce_keyed("t", &records)), produced(300));
    }
    let id = broker.send(Request::Fetch(Fetch { max: 4000, format: FetchFormat::Compressed, ..fetch("t") }));
    let rounds = read_in_rounds(&mut broker);
    assert!(rounds.len() <= 8, "{rounds:?}");
    let Some(Reply::Fetched(fetched)) = broker.reply(id) else { panic!("expected a fetch reply") };
    assert_eq!(u64::from(fetched.count), 12 * KEYS);
}

#[test]
fn backlog_in_active_segments_takes_few_round_trips_to_the_disk() {
    let mut broker = broker_with_16_ranges(|config| config.store.tail_cache_bytes = 0);
    let keys: Vec<String> = (0..KEYS).map(|key| format!("k{key}")).collect();
    let value = "v".repeat(1000);
    let records: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), value.as_str())).collect();
    // About 1.2 MB for each range, so that three or four fill a page.
    for _ in 0..64 {
        assert_eq!(broker.call(produce_keyed("t", &records)), produced(300));
    }
    let mut unread = 66 * KEYS;
    let mut cursor = None;
    let mut rounds = Vec::new();
    while unread > 0 {
        let request = Fetch { max: 4000, format: FetchFormat::Compressed, cursor, ..fetch("t") };
        let id = broker.send(Request::Fetch(request));
        rounds.extend(read_in_rounds(&mut broker));
        let Some(Reply::Fetched(fetched)) = broker.reply(id) else { panic!("expected a fetch reply") };
        assert_eq!(u64::from(fetched.count), unread.min(4000));
        unread -= u64::from(fetched.count);
        cursor = Some(fetched.cursor);
    }
    // In reads of 256 KiB, the backlog takes about 80, and only the first of each range can overlap with others.
    assert!(rounds.len() <= 40, "{rounds:?}");
}

#[test]
fn no_readahead_when_one_range_fills_the_fetch() {
    let mut broker = broker_with_16_ranges(|config| config.store.tail_cache_bytes = 0);
    let id = broker.send(Request::Fetch(Fetch { max: 5, ..fetch_all() }));
    assert_eq!(read_in_rounds(&mut broker), [1]);
    let Some(Reply::Fetched(fetched)) = broker.reply(id) else { panic!("expected a fetch reply") };
    assert_eq!(fetched.count, 5);
}

#[test]
fn concurrent_fetches_share_readahead() {
    let mut broker = broker_with_16_ranges(|config| config.store.tail_cache_bytes = 0);
    let ids: Vec<RequestId> = (0..3).map(|_| broker.send(Request::Fetch(fetch_all()))).collect();
    let reads: usize = read_in_rounds(&mut broker).into_iter().sum();
    for id in ids {
        let Some(Reply::Fetched(fetched)) = broker.reply(id) else { panic!("expected a fetch reply") };
        assert_eq!(u64::from(fetched.count), 2 * KEYS);
    }
    assert!((16..40).contains(&reads), "{reads} reads");
}

#[test]
fn failed_readahead_is_retried() {
    let mut broker = broker_with_16_ranges(|config| config.store.tail_cache_bytes = 0);
    let id = broker.send(Request::Fetch(fetch_all()));
    broker.log.hold_reads = true;
    broker.run_to_idle();
    broker.log.hold_reads = false;
    // The first read succeeds. The second round, including its readahead, fails.
    broker.run_jobs(1);
    broker.log.fail_reads = Some(ErrorKind::Io);
    broker.run_to_idle();
    broker.log.fail_reads = None;
    let Some(Reply::Fetched(fetched)) = broker.reply(id) else { panic!("one range was read") };
    let first = Page::decode(fetched);
    let second = broker.fetch_page(Fetch { cursor: Some(first.cursor), ..fetch_all() });
    assert!(!first.values.is_empty() && !second.values.is_empty());
    let mut values: Vec<String> = first.values.into_iter().chain(second.values).collect();
    values.sort_unstable();
    values.dedup();
    assert_eq!(values.len() as u64, 2 * KEYS);
}

/// Reads up to `max` records from the start. Returns them with the number of disk reads.
fn read_from_start(broker: &mut TestBroker, max: u32) -> (Vec<String>, usize) {
    let id = broker.send(Request::Fetch(Fetch { max, ..fetch("t") }));
    let reads = read_in_rounds(broker).into_iter().sum();
    let Some(Reply::Fetched(fetched)) = broker.reply(id) else { panic!("expected a fetch reply") };
    (Page::decode(fetched).values, reads)
}

#[test]
fn readers_that_follow_each_other_share_their_reads_within_limits() {
    let mut broker = TestBroker::new_on(OnDisk, |config| {
        config.store.tail_cache_bytes = 0;
        config.budget.read_cache_bytes = 500_000;
    });
    assert_eq!(broker.call(create("t")), Reply::DONE);
    // One read takes two of these batches, and the cache two reads.
    let values = ["a", "b", "c", "d", "e", "f"].map(|letter| letter.repeat(100_000));
    for value in &values {
        assert_eq!(broker.call(produce("t", &[value.as_str()])), produced(1));
    }
    let cached_reads = |broker: &TestBroker| broker.node.gauges().reads.cached_bytes / 200_000;
    for (max, disk_reads, cached) in [(2, 1, 0), (4, 2, 2), (4, 0, 2)] {
        let (read, reads) = read_from_start(&mut broker, max);
        assert!(read == values[..max as usize]);
        assert_eq!((reads, cached_reads(&broker)), (disk_reads, cached));
    }

    // A deletion holds for cached records too, and the next reader starts in the middle of a read.
    let topic = types::TopicName::new(b"t").unwrap();
    broker.call(crate::api::kafka::fetch::Request::DeleteRecords { topic, partitions: vec![(0, Some(1))] });
    let (read, reads) = read_from_start(&mut broker, 5);
    assert!(read == values[1..]);
    assert_eq!((reads, cached_reads(&broker)), (1, 2));
    broker.advance(Duration::from_secs(6));
    assert_eq!(cached_reads(&broker), 0);
}

#[test]
fn a_lone_reader_with_small_pages_is_not_taken_for_two() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    for _ in 0..6 {
        assert_eq!(broker.call(produce("t", &[&"x".repeat(100_000)])), produced(1));
    }
    let mut cursor = None;
    for _ in 0..6 {
        cursor = Some(broker.fetch_page(Fetch { max: 1, cursor, ..fetch("t") }).cursor);
    }
    assert_eq!(broker.node.gauges().reads.cached_bytes, 0);
}

/// Restarts a broker that has records in 256 ranges, and stops the disks as soon as it serves.
fn restarted_with_stale_segments() -> TestBroker {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    for range in 0..255 {
        assert!(matches!(broker.call(split(range)), Reply::Ok(Payload::Split { .. })));
    }
    let keys: Vec<String> = (0..900).map(|key| format!("k{key}")).collect();
    let records: Vec<(&str, &str)> = keys.iter().map(|key| (&**key, &**key)).collect();
    assert_eq!(broker.call(produce_keyed("t", &records)), produced(900));
    broker.restart_and_run_jobs(0);
    while !broker.ready {
        assert_eq!(broker.run_jobs(1), 0, "startup is stuck");
    }
    broker
}

fn unsealed_count(broker: &TestBroker) -> usize {
    broker.node.ctx.meta.active_segments().count()
}

#[test]
fn reader_does_not_wait_for_the_seals_after_a_restart() {
    let mut broker = restarted_with_stale_segments();
    broker.raft.stalled = true;
    let page = broker.fetch_page(fetch_all());
    assert_eq!(page.values.len(), 900);
    assert!(unsealed_count(&broker) > 100);
    broker.raft.stalled = false;
    let keys: Vec<String> = (0..10).map(|key| format!("k{key}")).collect();
    let records: Vec<(&str, &str)> = keys.iter().map(|key| (&**key, "new")).collect();
    assert_eq!(broker.call(produce_keyed("t", &records)), produced(10));
    assert_eq!(broker.fetch_page(Fetch { cursor: Some(page.cursor), ..fetch_all() }).values, ["new"; 10]);
    broker.advance(Duration::from_secs(2));
    assert!(unsealed_count(&broker) <= 10);
}

#[test]
fn end_of_the_topic_is_found_before_its_segments_are_sealed() {
    let mut broker = restarted_with_stale_segments();
    let reply = broker.call(wire::Request::SeekTime { topic: name("t"), at_ms: u64::MAX });
    let Reply::Ok(Payload::Cursor(cursor)) = reply else { panic!("{reply:?}") };
    assert_eq!(broker.fetch_page(Fetch { cursor: Some(cursor), ..fetch_all() }).values.len(), 0);
}
