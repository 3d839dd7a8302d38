//! What small appends to many replicas cost in bytes and fsyncs, and their moves between journal and log.

use std::time::Duration;

use malachi_sim::disk::{Faults, Injection, Layer, SimDisk, StepClass};
use malachi_sim::store::harness::{StoreHarness, batch};
use storage::disk::ErrorKind;
use storage::segment::layout;
use storage::store::{Config, Error, Reply, Request};
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};

const REPLICAS: u64 = 64;
const JOURNAL_BYTES: u64 = 1 << 20;

fn segment(range: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TopicId(1), seq: RangeSeq(range) }, seq: SegmentSeq(0) }
}

fn append(range: u64, offset: u64, bytes: usize) -> Request {
    let batches = vec![batch(segment(range), Offset(offset), 1, &vec![7; bytes])];
    Request::Append { segment: segment(range), epoch: Epoch(1), batches }
}

fn many_replicas() -> StoreHarness {
    let config =
        Config { journal_bytes: JOURNAL_BYTES, journal_growth_max: 4, block_bytes: 64, ..Config::default() };
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
    (0..REPLICAS).for_each(|range| drop(store.create(segment(range))));
    store
}

fn append_to_all(store: &mut StoreHarness, offsets: std::ops::Range<u64>) {
    for offset in offsets {
        let replies = store.call_batch((0..REPLICAS).map(|range| append(range, offset, 4000)));
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Appended { .. })), "{replies:?}");
    }
}

fn journal_len(store: &StoreHarness) -> u64 {
    store.disk.bytes("journal/b.log", Layer::Cached).expect("the journal exists").len() as u64
}

#[test]
fn journaled_bytes_are_written_twice_at_most() {
    let mut store = many_replicas();
    append_to_all(&mut store, 0..100);
    store.idle();
    let counts = store.disk.counts();
    let appends = 100 * REPLICAS;
    assert!(counts.write_bytes - 2 * JOURNAL_BYTES < 2 * appends * (72 + 4000), "{counts:?}");
    assert!(counts.syncs < appends / 5, "{counts:?}");
    assert_eq!(journal_len(&store), 4 * JOURNAL_BYTES);
    append_to_all(&mut store, 100..110);
    store.disk.faults_mut().capacity_bytes = Some(0);
    let mut store = store.after_power_loss();
    assert!((0..REPLICAS).all(|range| store.read_all(segment(range)).0.len() == 110));
}

#[test]
fn full_volume_stops_neither_the_journal_nor_its_write_backs() {
    let mut store = many_replicas();
    // The fifth append extends each log by enough for the rest.
    append_to_all(&mut store, 0..5);
    store.disk.faults_mut().capacity_bytes = Some(0);
    append_to_all(&mut store, 5..18);
    assert_eq!((journal_len(&store), store.gauges().journal_usable), (JOURNAL_BYTES, true));
    store.idle();
    store.idle();
    assert_eq!(store.gauges().buffered_bytes, 0);
}

#[test]
fn journaled_logs_get_no_zeros_even_if_most_flushes_have_one_replica() {
    let config = Config {
        journal_bytes: JOURNAL_BYTES,
        prealloc_file_bytes: 1 << 20,
        block_bytes: 64,
        ..Config::default()
    };
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
    for range in 0..8 {
        store.create(segment(range));
    }
    for round in 0..50 {
        store.call_batch((0..8).map(|range| append(range, 4 * round, 4000)));
        for offset in 1..4 {
            for range in 0..8 {
                store.call(append(range, 4 * round + offset, 4000));
            }
        }
        store.tick(Duration::from_millis(250));
    }
    let written = store.disk.counts().write_bytes - 2 * JOURNAL_BYTES;
    let appended = 200 * 8 * (72 + 4000);
    assert!(written < appended * 21 / 10, "{written} bytes for {appended}");
}

#[test]
fn write_backs_are_spread_over_the_generation() {
    // Logs of the same size would all outgrow their allocated space at once, and be flushed for that.
    let config =
        Config { journal_bytes: 8 << 20, preallocate_bytes: (0, 0), block_bytes: 64, ..Config::default() };
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
    for range in 0..16 {
        store.create(segment(range));
    }
    let mut largest = 0;
    for offset in 0..300 {
        let before = store.disk.counts().write_bytes;
        store.call_batch((0..16).map(|range| append(range, offset, 4000)));
        // The first flushes create the journal.
        if offset >= 10 {
            largest = largest.max(store.disk.counts().write_bytes - before);
        }
    }
    assert!((400_000..2_000_000).contains(&largest), "{largest}");
}

#[test]
fn volume_that_is_short_of_requests_gets_larger_appends_through_the_journal() {
    let config = Config { block_bytes: 64, ..Config::default() };
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
    for range in 0..=8 {
        store.create(segment(range));
    }
    let syncs_of_round = |store: &mut StoreHarness, offset| {
        store.send_tick(Duration::from_millis(20));
        let before = store.disk.counts().syncs;
        store.call_batch((0..8).map(|range| append(range, offset, 40_000)));
        store.disk.counts().syncs - before
    };
    store.call_batch((0..8).map(|range| append(range, 0, 100)));
    store.call_batch((0..8).map(|range| append(range, 1, 100)));
    assert!(syncs_of_round(&mut store, 2) >= 8);

    // One flush of a megabyte a second.
    for offset in 0..2 {
        store.send(append(8, offset, 1 << 20));
        store.send_tick(Duration::from_secs(1));
        store.call_batch([]);
    }
    assert!(store.gauges().volume_limit.is_some());
    // The first of these allocates the space that journaled frames need.
    let syncs = [3, 4, 5].map(|offset| syncs_of_round(&mut store, offset));
    assert!(syncs[2] < 4, "{syncs:?}");
    let mut store = store.after_power_loss();
    assert!((0..8).all(|range| store.read_all(segment(range)).0.len() == 6));
}

#[test]
fn late_completions_blame_the_volume_only_if_the_disk_was_slow() {
    const LATE: Duration = Duration::from_millis(40);
    let limit_after = |took| {
        let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &Config::default());
        store.create(segment(0));
        for offset in 0..100 {
            store.send(append(0, offset, 100));
            store.send_tick(LATE);
            store.complete_all_in(took);
        }
        store.gauges().volume_limit
    };
    assert_eq!(limit_after(Duration::from_millis(1)), None);
    assert!(limit_after(LATE).is_some_and(|limit| !limit.flush_spacing.is_zero()));
}

/// One replica with two records, whose next appends are journaled if they are below 3,000 bytes.
fn one_replica(seed: u64) -> StoreHarness {
    let config = Config {
        journal_bytes: 8192,
        journal_replicas_min: 1,
        journal_write_bytes_max: 3000,
        ..Config::default()
    };
    let mut store = StoreHarness::start(SimDisk::new(seed, Faults::none()), &config);
    store.create(segment(0));
    (0..2).for_each(|offset| drop(store.call(append(0, offset, 10))));
    store
}

#[test]
fn append_waits_for_the_next_generation_instead_of_bypassing_the_journal() {
    let mut store = one_replica(1);
    store.call(append(0, 2, 2500));
    assert_eq!([3, 4].map(|offset| store.send(append(0, offset, 2500))), [1, 0]);
    store.call_batch([]);
    assert_eq!(store.gauges().buffered_bytes, 3 * (72 + 2500));
}

#[test]
fn journal_repeats_frames_that_are_in_flight_to_the_log() {
    for seed in 0..20 {
        let mut store = one_replica(seed);
        (2..5).for_each(|offset| drop(store.call(append(0, offset, 2500))));
        let before = store.gauges().journal_bytes;
        let path = Some(layout::log(segment(0), Offset::ZERO));
        store.disk.inject(Injection { path, ..Injection::next(StepClass::Sync, ErrorKind::Io) });
        // The first goes with the write-back of the previous generation, which fails.
        assert_eq!([5, 6].map(|offset| store.send(append(0, offset, 100))), [1, 1]);
        store.call_batch([]);
        assert_eq!(store.gauges().journal_bytes - before, 80 + 2 * (72 + 100));
        assert_eq!(store.after_power_loss().read_all(segment(0)).1, Error::EndOfData { end: Offset(7) });
    }
}
