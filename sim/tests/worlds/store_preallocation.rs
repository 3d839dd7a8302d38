//! Preallocation: the pool of preallocated files, and zero-filling ahead of a growing log.

use std::time::Duration;

use malachi_sim::disk::{Faults, Injection, Layer, SimDisk, StepClass};
use malachi_sim::store::harness::StoreHarness;
use storage::disk::ErrorKind;
use storage::segment::layout;
use storage::store::{Config, Reply, Request};
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

const TICK: Duration = Duration::from_millis(250);
/// Longer than the store's backoff after a failure.
const LONG: Duration = Duration::from_secs(40);

fn segment(seq: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TopicId(0xa11ce), seq: RangeSeq(0) }, seq: SegmentSeq(seq) }
}

fn config() -> Config {
    Config {
        prealloc_files_max: 2,
        prealloc_file_bytes: 10_000,
        prealloc_chunk_bytes: 3000,
        preallocate_bytes: (2000, 4000),
        preallocate_below_bytes: 500,
        // Disable padding so that lengths are exact.
        block_bytes: 1,
        ..Config::default()
    }
}

fn fresh(seed: u64) -> StoreHarness {
    StoreHarness::start(SimDisk::new(seed, Faults::none()), &config())
}

fn create(store: &mut StoreHarness, seq: u64, expect_full: bool) {
    let create = Request::Create {
        segment: segment(seq),
        base: Offset::ZERO,
        epoch: Epoch(1),
        expect_full,
        rebuilding: false,
    };
    let reply = store.call(create);
    assert!(matches!(reply, Reply::Created), "{reply:?}");
}

fn log_len(store: &StoreHarness, seq: u64) -> usize {
    let path = layout::log(segment(seq), Offset::ZERO).to_string();
    store.disk.bytes(&path, Layer::Cached).map_or(0, <[u8]>::len)
}

/// Frames of 472 bytes, each with its own flush.
fn append_small(store: &mut StoreHarness, count: usize) {
    for _ in 0..count {
        store.append(segment(0), &[1; 400]).expect("a healthy disk");
    }
}

fn recycle_dir_files(store: &StoreHarness) -> usize {
    store.disk.list(Layer::Cached).into_keys().filter(|name| name.starts_with("recycle/")).count()
}

#[test]
fn busy_range_gets_a_preallocated_file() {
    let mut store = fresh(1);
    create(&mut store, 0, false);
    store.tick(TICK);
    store.append(segment(0), &[0; 400]).expect("a healthy disk");
    store.tick(TICK);
    assert_eq!(recycle_dir_files(&store), 0, "nothing is expected to fill");
    create(&mut store, 1, true);
    assert_eq!(log_len(&store, 1), 0, "no preallocated file is ready yet");
    store.tick(TICK);
    store.tick(TICK);
    assert_eq!((store.gauges().preallocated_files, recycle_dir_files(&store)), (2, 2));
    create(&mut store, 2, true);
    assert_eq!((log_len(&store, 2), store.gauges().preallocated_files), (10_000, 1));
    for byte in 0..18 {
        store.append(segment(2), &[byte; 400]).expect("a healthy disk");
    }
    assert_eq!(log_len(&store, 2), 10_000, "no append has made it longer");
    let mut store = store.after_power_loss();
    assert_eq!(store.read_all(segment(2)).0.len(), 18);
    let reply = store.call(Request::Seal { segment: segment(2), end: Offset(18), at: WallTime(1) });
    assert!(matches!(reply, Reply::Sealed(extent) if extent.bytes == 18 * 472), "{reply:?}");
    assert_eq!(log_len(&store, 2), 18 * 472);
}

#[test]
fn filling_replica_triggers_preallocation() {
    let mut store = fresh(7);
    create(&mut store, 0, false);
    for _ in 0..6 {
        store.append(segment(0), &[0; 400]).expect("a healthy disk");
    }
    store.tick(TICK);
    store.tick(TICK);
    create(&mut store, 1, true);
    assert_eq!(log_len(&store, 1), 10_000);
}

#[test]
fn preallocated_files_are_removed_on_restart() {
    for power_loss in [false, true] {
        let mut store = fresh(2);
        create(&mut store, 1, true);
        store.tick(TICK);
        assert_eq!(recycle_dir_files(&store), 2);
        let store = if power_loss { store.after_power_loss() } else { store.after_kill() };
        assert_eq!((recycle_dir_files(&store), store.gauges().preallocated_files), (0, 0));
    }
}

#[test]
fn failed_preallocation_is_retried_after_a_backoff() {
    let mut store = fresh(3);
    create(&mut store, 1, true);
    store.disk.faults_mut().capacity_bytes = Some(4000);
    store.tick(TICK);
    store.tick(TICK);
    assert_eq!(
        (recycle_dir_files(&store), store.gauges().preallocated_files),
        (0, 0),
        "no partial file remains"
    );
    store.disk.faults_mut().capacity_bytes = None;
    store.tick(TICK);
    assert_eq!(store.gauges().preallocated_files, 0, "too early");
    store.tick(LONG);
    assert_eq!(store.gauges().preallocated_files, 2);
    create(&mut store, 2, true);
    assert_eq!(log_len(&store, 2), 10_000);
}

#[test]
fn growing_log_is_extended_in_advance() {
    let mut store = fresh(4);
    create(&mut store, 0, false);
    append_small(&mut store, 3);
    store.tick(TICK);
    assert_eq!(log_len(&store, 0), 2472, "there is enough for now");
    append_small(&mut store, 1);
    assert_eq!(log_len(&store, 0), 2472);
    store.tick(TICK);
    assert_eq!(log_len(&store, 0), 4472);
    let mut store = store.after_power_loss();
    assert_eq!(store.read_all(segment(0)).0.len(), 4);
}

#[test]
fn large_flushes_get_no_zeros_until_small_ones_prevail() {
    let mut store = fresh(8);
    create(&mut store, 0, false);
    for count in 1..=6 {
        store.append(segment(0), &[1; 700]).expect("a healthy disk");
        store.tick(TICK);
        assert_eq!((log_len(&store, 0), recycle_dir_files(&store)), (count * 772, 0));
    }
    append_small(&mut store, 3);
    store.tick(TICK);
    assert_eq!(store.gauges().preallocated_files, 2);
}

/// Aligned writes can go to the device with direct I/O.
#[test]
fn flush_is_zero_padded_to_a_block_boundary() {
    let config = Config { block_bytes: 512, preallocate_bytes: (0, 0), ..config() };
    let mut store = StoreHarness::start(SimDisk::new(7, Faults::none()), &config);
    create(&mut store, 0, false);
    for len in [1024, 2048, 2560] {
        store.append(segment(0), &[1; 700]).expect("a healthy disk");
        assert_eq!(log_len(&store, 0), len);
    }
    assert_eq!(store.after_power_loss().read_all(segment(0)).0.len(), 3);
}

/// A failure to write zeros loses no data, so the replica keeps accepting appends.
#[test]
fn failed_preallocation_does_not_fail_the_log() {
    for class in [StepClass::Write, StepClass::Sync] {
        let mut store = fresh(5);
        create(&mut store, 0, false);
        append_small(&mut store, 4);
        let path = Some(layout::log(segment(0), Offset::ZERO));
        store.disk.inject(Injection { class, path, skip: 0, times: 1, kind: ErrorKind::Io });
        store.tick(TICK);
        store.append(segment(0), &[2; 700]).expect("the replica is still writable");
        let mut store = store.after_power_loss();
        assert_eq!(store.read_all(segment(0)).0.len(), 5, "{class:?}");
    }
}

#[test]
fn gauges_reflect_the_store_state() {
    let mut store = fresh(6);
    for seq in 0..5 {
        create(&mut store, seq, true);
        store.append(segment(seq), &[7; 100]).expect("a healthy disk");
    }
    let end = Offset(1);
    store.call(Request::Seal { segment: segment(0), end, at: WallTime(1) });
    store.call(Request::Quarantine { segment: segment(1), reason: storage::store::FailReason::Other });
    store.tick(TICK);
    let gauges = store.gauges();
    assert_eq!((gauges.replicas, gauges.active, gauges.quarantined, gauges.stopped), (5, 3, 1, 0));
    assert_eq!((gauges.open_files, gauges.dirty, gauges.queued, gauges.pending_appends), (5, 0, 0, 0));
    assert_eq!((gauges.tail_cache_bytes, gauges.buffered_bytes, gauges.reads), (5 * (100 + 256), 0, 0));
    assert_eq!((gauges.preallocated_files, gauges.recycled_files), (2, 0));
    assert!(gauges.journal_usable && gauges.journal_replicas == 0);
}
