//! Many replicas on one node: open files and memory stay bounded when all of them get requests at once.

use std::time::Duration;

use malachi_sim::disk::{Faults, Layer, SimDisk};
use malachi_sim::store::harness::StoreHarness;
use storage::disk::Disk;
use storage::format::batch::{Batch, Flags, Header, Producer, Seed};
use storage::format::state_log;
use storage::segment::layout;
use storage::store::{Config, Reply, Request};
use types::collections::SortedSet;
use types::limits::{BLOCK_BYTES, OPEN_REPLICAS_DEFAULT};
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

const REPLICAS: u64 = 10_000;
/// Open files other than replica logs: the journal, the state log, and short-lived ones.
const OTHER_FILES: usize = 16;

fn segment(range: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TopicId(0xa11ce), seq: RangeSeq(range) }, seq: SegmentSeq(0) }
}

fn append(range: u64, base: u64, payload: &'static [u8]) -> Request {
    let segment = segment(range);
    let header = Header {
        flags: Flags::default(),
        payload_len: u32::try_from(payload.len()).expect("a short text"),
        record_count: 1,
        base_offset: Offset(base),
        append_time: WallTime(1000),
        epoch: Epoch(1),
        producer: Producer::default(),
        payload_crc: Seed::of(segment).crc(payload),
    };
    let batch = Batch { header, payload: payload.into() };
    Request::Append { segment, epoch: Epoch(1), batches: vec![batch] }
}

/// Sends one request per replica in a single batch. Returns the replies and the peak number of open files.
fn call_all(store: &mut StoreHarness, request: impl Fn(u64) -> Request) -> (Vec<Reply>, usize) {
    store.peak_open_files = 0;
    let replies = store.call_batch((0..REPLICAS).map(request));
    (replies, store.peak_open_files)
}

#[test]
fn ten_thousand_replicas_stay_within_the_open_file_limit() {
    // Without a journal, every append opens its replica's log.
    for journal_bytes in [0, Config::default().journal_bytes] {
        let config = Config { journal_bytes, ..Config::default() };
        let bound = OPEN_REPLICAS_DEFAULT + 2 * OPEN_REPLICAS_DEFAULT / 4 + OTHER_FILES;
        let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
        let create = |range| Request::Create {
            segment: segment(range),
            base: Offset::ZERO,
            epoch: Epoch(1),
            expect_full: false,
            rebuilding: false,
        };
        let (replies, open) = call_all(&mut store, create);
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Created)));
        assert!(open <= bound, "{open} files open while replicas are created");
        for base in 0..2 {
            let (replies, open) = call_all(&mut store, |range| append(range, base, b"a small record"));
            assert!(replies.iter().all(|reply| matches!(reply, Reply::Appended { .. })));
            assert!(open <= bound, "{open} files open while all are appended to");
        }
        let mut store = store.after_kill();
        let snapshot_bytes = file_len(&store, state_log::FILES[0]);
        let entry_bytes = (1 + REPLICAS) * state_log::RECORD_BYTES as u64;
        assert!(snapshot_bytes <= entry_bytes + (4 << 20), "appends wait for {snapshot_bytes} bytes");
        let (replies, open) = call_all(&mut store, |range| Request::Read {
            segment: segment(range),
            from: Offset::ZERO,
            bytes_max: 1000,
        });
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Read(batches) if batches.len() == 2)));
        assert!(open <= bound, "{open} files open while all are read");
        let (replies, open) = call_all(&mut store, |range| Request::Seal {
            segment: segment(range),
            end: Offset(2),
            at: WallTime(1),
        });
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Sealed(_))));
        assert!(open <= bound, "{open} files open while all are sealed");
        assert!(store.gauges().open_files <= OPEN_REPLICAS_DEFAULT);
    }
}

/// The blocks of all replicas' files, and one for each of their directories, as on ext4.
fn replica_disk_bytes(store: &StoreHarness) -> u64 {
    let mut total = 0;
    for (segment, _) in store.store.replicas() {
        total += BLOCK_BYTES;
        for file in
            [layout::log(segment, Offset::ZERO), layout::index(segment, Offset::ZERO), layout::meta(segment)]
        {
            total += file_len(store, &file.to_string()).next_multiple_of(BLOCK_BYTES);
        }
    }
    total
}

fn file_len(store: &StoreHarness, path: &str) -> u64 {
    store.disk.bytes(path, Layer::Cached).map_or(0, |bytes| bytes.len() as u64)
}

#[test]
fn replica_with_one_record_takes_five_blocks() {
    // A single replica is zero-filled ahead. Several would use the journal next, and are only allocated.
    for (replicas, payload) in [(1, &b"a record"[..]), (1, &[7; 2048]), (8, b"a record"), (8, &[7; 2048])] {
        let assert_small = |store: &mut StoreHarness, when: &str| {
            store.write_meta_files();
            let bytes = replica_disk_bytes(store) / replicas;
            assert!(bytes <= 5 * BLOCK_BYTES, "each of {replicas} replicas takes {bytes} bytes {when}");
        };
        let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &Config::default());
        (0..replicas).for_each(|range| drop(store.create(segment(range))));
        store.call_batch((0..replicas).map(|range| append(range, 0, payload)));
        store.tick(Duration::from_millis(250));
        assert_small(&mut store, "when idle");
        let mut store = store.after_power_loss();
        assert!((0..replicas).all(|range| store.read_all(segment(range)).0 == [payload]));
        assert_small(&mut store, "after a restart");
        store.call_batch((0..replicas).map(|range| Request::Seal {
            segment: segment(range),
            end: Offset(1),
            at: WallTime(1),
        }));
        assert_small(&mut store, "when sealed");
    }
}

/// A flush that extends its file costs about two fsyncs, and cannot share the journal's.
#[test]
fn busy_log_is_extended_six_times_in_its_first_900_kb() {
    for replicas in [1, 4] {
        let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &Config::default());
        (0..replicas).for_each(|range| drop(store.create(segment(range))));
        let log = layout::log(segment(0), Offset::ZERO).to_string();
        let mut lengths = SortedSet::new();
        for base in 0..900 {
            store.call_batch((0..replicas).map(|range| append(range, base, &[7; 928])));
            lengths.insert(file_len(&store, &log));
        }
        assert!(lengths.len() <= 6, "{lengths:?}");
    }
}

#[test]
fn backlog_is_flushed_in_bounded_chunks() {
    let config = Config { flush_bytes: 2000, journal_bytes: 0, ..Config::default() };
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
    store.create(segment(0));
    let before = store.disk.counts().syncs;
    let replies = store.call_batch((0..40).map(|base| append(0, base, &[7; 1000])));
    assert!(replies.iter().all(|reply| matches!(reply, Reply::Appended { .. })));
    // Two frames in a flush, and two flushes may share a sync.
    assert!((10..=20).contains(&(store.disk.counts().syncs - before)));
    assert_eq!(store.after_power_loss().read_all(segment(0)).0.len(), 40);
}

#[test]
fn appends_join_a_queued_flush_of_the_same_file() {
    let config = Config { join_bytes: 3000, journal_bytes: 0, ..Config::default() };
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
    (0..2).for_each(|range| drop(store.create(segment(range))));
    let mut jobs = |range, base| store.send(append(range, base, &[7; 1000]));
    assert_eq!([jobs(0, 0), jobs(0, 1)], [1, 1], "one flush in flight and one queued");
    assert_eq!(jobs(1, 0), 0, "another file would need another fsync");
    assert_eq!([jobs(0, 2), jobs(0, 3), jobs(0, 4)], [1, 1, 0], "appends join until the flush is full");
    store.idle();
    let mut store = store.after_power_loss();
    assert_eq!([0, 1].map(|range| store.read_all(segment(range)).0.len()), [5, 1]);
}

#[test]
fn small_appends_that_share_a_large_sync_are_not_written_twice() {
    let preallocate_bytes = (4000, 4000);
    let preallocate_below_bytes = 2000;
    let config = Config { preallocate_bytes, preallocate_below_bytes, block_bytes: 1, ..Config::default() };
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
    store.create(segment(0));
    let before = store.disk.counts().write_bytes;
    assert!((0..40).all(|base| store.send(append(0, base, &[7; 1000])) == 1));
    store.call_batch([]);
    // Zeros are preallocated after the first append, and after the last once the disk is idle.
    let written = store.disk.counts().write_bytes - before;
    assert!((40_000..52_000).contains(&written), "{written}");
}

/// Jobs per checkpoint: one removes any temporary file, and one replaces `copy.meta`.
const JOBS: usize = 2;

/// A store with `replicas` replicas, each just appended to.
fn store_with_appends(replicas: u64) -> StoreHarness {
    let config = Config { journal_bytes: 0, preallocate_bytes: (0, 0), ..Config::default() };
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
    (0..replicas).for_each(|range| drop(store.create(segment(range))));
    store.write_meta_files();
    for range in 0..replicas {
        store.append(segment(range), b"one").expect("a healthy disk");
    }
    // This writes the state log.
    store.tick(Duration::from_millis(250));
    store
}

#[test]
fn slow_device_batches_the_remaining_idle_checkpoints() {
    for (first_took, next) in [(Duration::ZERO, 4), (Duration::from_millis(250), 28)] {
        let mut store = store_with_appends(40);
        assert_eq!([store.send_tick(Duration::from_secs(2)), store.send_tick(first_took)], [4 * JOBS, 0]);
        assert!((0..4 * JOBS).all(|_| store.step()));
        assert_eq!(std::iter::from_fn(|| store.disk.wait()).count(), next * JOBS);
    }
}

#[test]
fn idle_checkpoints_are_rate_limited() {
    let mut store = store_with_appends(40);
    let before = store.disk.counts().write_bytes;
    assert_eq!(
        store.send_tick(Duration::from_secs(2)),
        4 * JOBS,
        "an append waits for at most four checkpoints"
    );
    store.call_batch([]);
    let recorded = |store: &StoreHarness| (store.disk.counts().write_bytes - before) / 104;
    assert_eq!(recorded(&store), 32, "the rest of the tick's quota follows");
    store.idle();
    assert_eq!(recorded(&store), 40);
}

#[test]
fn idle_checkpoints_are_fair_on_a_slow_device() {
    let config = Config { journal_bytes: 0, preallocate_bytes: (0, 0), ..Config::default() };
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
    (0..60).for_each(|range| drop(store.create(segment(range))));
    store.write_meta_files();
    let meta = |store: &StoreHarness, range| {
        store.disk.bytes(&layout::meta(segment(range)).to_string(), Layer::Cached).map(<[u8]>::to_vec)
    };
    let initial: Vec<_> = (0..60).map(|range| meta(&store, range)).collect();
    // More replicas become idle per tick than one tick can checkpoint.
    for base in 0..2 {
        store.call_batch((0..60).map(|range| append(range, base, b"one")));
        assert_eq!(store.send_tick(Duration::from_secs(2)), 1 + 4 * JOBS, "the state log and four replicas");
        // The next tick arrives before these checkpoints finish.
        assert_eq!(store.send_tick(Duration::from_millis(250)), 0);
        store.call_batch([]);
    }
    assert!((0..60).zip(initial).all(|(range, initial)| meta(&store, range) != initial));
}

/// Producers wait for all of these.
#[test]
fn roll_takes_six_fsyncs() {
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &Config::default());
    store.create(segment(0));
    let end = store.append(segment(0), b"a record").expect("a healthy disk");
    let before = store.disk.counts();
    let reply = store.call(Request::Seal { segment: segment(0), end, at: WallTime(1) });
    assert!(matches!((reply, store.create(segment(1))), (Reply::Sealed(_), Reply::Created)));
    let after = store.disk.counts();
    assert_eq!((after.syncs - before.syncs, after.dir_syncs - before.dir_syncs), (4, 2));
}
