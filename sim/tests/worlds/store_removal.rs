//! Deleting many replicas at once, as when a topic is deleted.

use malachi_sim::disk::{Faults, Injection, Layer, SimDisk, StepClass};
use malachi_sim::store::harness::StoreHarness;
use storage::disk::ErrorKind;
use storage::segment::layout;
use storage::store::{Config, Error, Reply, Request, Status};
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};

const CHUNK: usize = 3000;
/// A replica that keeps receiving appends during the deletions.
const LIVE: SegmentId = segment(1000);

const fn segment(seq: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TopicId(0xde1), seq: RangeSeq(0) }, seq: SegmentSeq(seq) }
}

/// Creates one replica per element of `batches`, with that many 1,000-byte batches, and starts deleting them
/// all.
fn store_with_deletions(seed: u64, batches: &[usize], recycled_files_max: usize) -> StoreHarness {
    let config = Config {
        removal_chunk_bytes: CHUNK as u64,
        recycled_files_max,
        recycled_bytes_min: 1,
        preallocate_bytes: (0, 0),
        block_bytes: 1,
        ..Config::default()
    };
    // Model a device that serializes the jobs of all threads.
    let mut store = StoreHarness::start(SimDisk::new(seed, Faults::none()).in_order(), &config);
    store.create(LIVE);
    for (seq, count) in (0..).zip(batches) {
        store.create(segment(seq));
        (0..*count).for_each(|_| assert!(store.append(segment(seq), &[7; 1000]).is_ok()));
    }
    for seq in 0..batches.len() as u64 {
        store.send(Request::Delete { segment: segment(seq) });
    }
    store
}

fn log_bytes(store: &StoreHarness, replicas: u64) -> usize {
    let path = |seq| layout::log(segment(seq), Offset::ZERO).to_string();
    (0..replicas).filter_map(|seq| store.disk.bytes(&path(seq), Layer::Cached)).map(<[u8]>::len).sum()
}

fn durable_end(store: &StoreHarness) -> Offset {
    let Some(Status::Present(extent)) = store.status(LIVE) else { panic!("the live replica exists") };
    extent.end
}

/// Appends `bytes` repeatedly until the deleted logs are gone. Returns the bytes freed during each append.
fn freed_during_appends(store: &mut StoreHarness, replicas: u64, bytes: usize) -> Vec<usize> {
    let mut freed = Vec::new();
    while let before @ 1.. = log_bytes(store, replicas) {
        let end = durable_end(store);
        store.send(store.append_request(LIVE, &vec![1; bytes]));
        while durable_end(store) == end {
            assert!(store.step(), "the append completes");
        }
        freed.push(before - log_bytes(store, replicas));
    }
    freed
}

#[test]
fn append_waits_for_at_most_one_removal_chunk() {
    let mut store = store_with_deletions(1, &[10, 1, 1, 1, 1, 0, 20, 2, 10, 1], 0);
    let freed = freed_during_appends(&mut store, 10, 10);
    assert!(freed.iter().all(|bytes| *bytes <= CHUNK), "{freed:?}");
    store.call_batch([]);
    assert_eq!((store.gauges().replicas, store.disk.open_files()), (1, 3), "its log and the state log");
}

#[test]
fn space_is_freed_faster_than_appends_use_it() {
    let mut store = store_with_deletions(2, &[200], 0);
    let appends = freed_during_appends(&mut store, 1, 4 * CHUNK).len();
    assert!(appends * 4 * CHUNK < 200_000, "{appends}");
}

#[test]
fn recycled_logs_are_bounded_and_expire() {
    let kept = |store: &StoreHarness| {
        let names = store.disk.list(Layer::Cached).into_keys().filter(|name| name.starts_with("recycle/"));
        (names.count(), store.gauges().recycled_files)
    };
    let mut store = store_with_deletions(3, &[7; 20], 5);
    let config = Config::default();
    store.call_batch([]);
    store.tick(config.recycled_ttl / 2);
    assert_eq!(kept(&store), (5, 5));
    store.tick(config.recycled_ttl / 2);
    assert_eq!(kept(&store), (config.prealloc_files_max, config.prealloc_files_max));
    assert_eq!(store.disk.open_files(), 3, "one log and the state log");
}

#[test]
fn deletion_is_atomic_under_power_loss() {
    for steps in 0.. {
        let mut store = store_with_deletions(steps, &[10, 10], 0);
        let is_finished = !(0..steps).all(|_| store.step());
        let mut store = store.after_power_loss();
        for segment in [segment(0), segment(1)] {
            match store.status(segment) {
                None => {}
                Some(Status::Present(_)) if !is_finished => assert_eq!(store.read_all(segment).0.len(), 10),
                Some(other) => panic!("{other:?} after {steps} jobs"),
            }
        }
        if is_finished {
            return assert_eq!(log_bytes(&store, 2), 0);
        }
    }
}

/// Fails each of the create's directory fsyncs in turn.
#[test]
fn create_on_a_full_volume_leaves_no_missing_replica() {
    for (seed, skip) in (0..100).zip((0..2).cycle()) {
        let config = Config::default();
        let mut store = StoreHarness::start(SimDisk::new(seed, Faults::none()), &config);
        store.disk.inject(Injection { skip, ..Injection::next(StepClass::SyncDir, ErrorKind::Full) });
        assert!(matches!(store.create(LIVE), Reply::Failed(_)));
        store.call_batch([]);
        let fence = Request::Fence { segment: LIVE, epoch: Epoch(2) };
        let reply = store.after_power_loss().call(fence);
        assert!(matches!(reply, Reply::Failed(Error::NoSuchSegment)), "seed {seed}: {reply:?}");
    }
}

#[test]
fn full_volume_drops_recycled_files() {
    for removes in [true, false] {
        let mut store = store_with_deletions(4, &[3; 4], 5);
        store.append(LIVE, &[1; 1000]).expect("a healthy disk");
        assert_eq!(store.gauges().recycled_files, 4);
        store.disk.faults_mut().capacity_bytes = Some(0);
        if removes {
            store.call(Request::Delete { segment: LIVE });
        } else {
            store.create(segment(9));
        }
        assert!(!store.disk.list(Layer::Cached).into_keys().any(|name| name.starts_with("recycle/")));
    }
}
