//! Stories about many copies that are removed at one time, as when a topic is deleted.

use malachi_sim::disk::{Class, Faults, Injection, Side, SimDisk};
use malachi_sim::store::single::Single;
use storage::disk::ErrorKind;
use storage::segment::layout;
use storage::store::{Config, Error, Reply, Request, Status};
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};

const PIECE: usize = 3000;
/// It stays, and takes appends meanwhile.
const LIVE: SegmentId = segment(1000);

const fn segment(seq: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TopicId(0xde1), seq: RangeSeq(0) }, seq: SegmentSeq(seq) }
}

/// A store with copies of so many batches of 1,000 bytes each, all of which it has just been told to remove.
fn removing(seed: u64, batches: &[usize], recycled_files_max: usize) -> Single {
    let config = Config {
        removal_piece_bytes: PIECE as u64,
        recycled_files_max,
        recycled_bytes_min: 1,
        preallocate_bytes: (0, 0),
        block_bytes: 1,
        ..Config::default()
    };
    // As a device has it that does one thing at a time, whichever thread asks.
    let mut store = Single::start(SimDisk::new(seed, Faults::none()).in_order(), &config);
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

fn log_bytes(store: &Single, copies: u64) -> usize {
    let path = |seq| layout::log(segment(seq), Offset::ZERO).to_string();
    (0..copies).filter_map(|seq| store.disk.bytes(&path(seq), Side::View)).map(<[u8]>::len).sum()
}

fn durable_end(store: &Single) -> Offset {
    let Some(Status::Here(extent)) = store.status(LIVE) else { panic!("it stays") };
    extent.end
}

/// Appends so many bytes again and again until the logs are gone; what they gave back while each append waited.
fn freed_during_appends(store: &mut Single, copies: u64, bytes: usize) -> Vec<usize> {
    let mut freed = Vec::new();
    while let before @ 1.. = log_bytes(store, copies) {
        let end = durable_end(store);
        store.send(store.append_request(LIVE, &vec![1; bytes]));
        while durable_end(store) == end {
            assert!(store.step(), "it is answered");
        }
        freed.push(before - log_bytes(store, copies));
    }
    freed
}

#[test]
fn an_append_waits_for_one_piece_however_much_is_removed() {
    let mut store = removing(1, &[10, 1, 1, 1, 1, 0, 20, 2, 10, 1], 0);
    let freed = freed_during_appends(&mut store, 10, 10);
    assert!(freed.iter().all(|bytes| *bytes <= PIECE), "{freed:?}");
    store.burst([]);
    assert_eq!((store.gauges().copies, store.disk.open_files()), (1, 1));
}

#[test]
fn space_comes_back_faster_than_appends_take_it() {
    let mut store = removing(2, &[200], 0);
    let appends = freed_during_appends(&mut store, 1, 4 * PIECE).len();
    assert!(appends * 4 * PIECE < 200_000, "{appends}");
}

#[test]
fn no_more_logs_are_kept_for_reuse_than_is_set_and_not_for_ever() {
    let kept = |store: &Single| {
        let names = store.disk.list(Side::View).into_keys().filter(|name| name.starts_with("recycle/"));
        (names.count(), store.gauges().recycled_files)
    };
    let (mut store, config) = (removing(3, &[7; 20], 5), Config::default());
    store.burst([]);
    store.tick(config.recycled_for / 2);
    assert_eq!(kept(&store), (5, 5));
    store.tick(config.recycled_for / 2);
    assert_eq!(kept(&store), (config.spare_files_max, config.spare_files_max));
    assert_eq!(store.disk.open_files(), 1);
}

#[test]
fn whenever_the_power_goes_a_copy_is_whole_or_gone() {
    for steps in 0.. {
        let mut store = removing(steps, &[10, 10], 0);
        let is_over = !(0..steps).all(|_| store.step());
        let mut store = store.after_power_loss();
        for segment in [segment(0), segment(1)] {
            match store.status(segment) {
                None => {}
                Some(Status::Here(_)) if !is_over => assert_eq!(store.read_all(segment).0.len(), 10),
                Some(other) => panic!("{other:?} after {steps} jobs"),
            }
        }
        if is_over {
            return assert_eq!(log_bytes(&store, 2), 0);
        }
    }
}

/// Each of its syncs of a directory in turn, the last of which is the mark's.
#[test]
fn a_creation_that_finds_the_volume_full_never_leaves_its_mark_alone() {
    for (seed, skip) in (0..100).zip((0..4).cycle()) {
        let mut store = Single::start(SimDisk::new(seed, Faults::none()), &Config::default());
        store.disk.inject(Injection { skip, ..Injection::next(Class::SyncDir, ErrorKind::Full) });
        assert!(matches!(store.create(LIVE), Reply::Failed(_)));
        store.burst([]);
        let fence = Request::Fence { segment: LIVE, epoch: Epoch(2) };
        let reply = store.after_power_loss().call(fence);
        assert!(matches!(reply, Reply::Failed(Error::NoSuchSegment)), "seed {seed}: {reply:?}");
    }
}

#[test]
fn nothing_is_kept_for_reuse_once_a_removal_or_a_creation_has_found_the_volume_full() {
    for removes in [true, false] {
        let mut store = removing(4, &[3; 4], 5);
        store.append(LIVE, &[1; 1000]).expect("a healthy disk");
        assert_eq!(store.gauges().recycled_files, 4);
        store.disk.faults_mut().capacity_bytes = Some(0);
        if removes {
            store.call(Request::Delete { segment: LIVE });
        } else {
            store.create(segment(9));
        }
        assert!(!store.disk.list(Side::View).into_keys().any(|name| name.starts_with("recycle/")));
    }
}
