//! Ten thousand copies on one node: descriptors and memory stay bounded whatever is asked of all of them at once.

use std::time::Duration;

use malachi_sim::disk::{Faults, Side, SimDisk};
use malachi_sim::store::single::Single;
use storage::disk::Disk;
use storage::format::batch::{Batch, Flags, Header, Producer, Seed};
use storage::segment::layout;
use storage::store::{Config, Reply, Request};
use types::limits::OPEN_COPIES_DEFAULT;
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

const COPIES: u64 = 10_000;
/// Files that are open beside the logs of copies: the journal's two, and those that come and go with a job.
const OTHERS: usize = 16;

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

/// Asks the same of every copy at one time; gives the answers, and how many files were open at most.
fn all(store: &mut Single, request: impl Fn(u64) -> Request) -> (Vec<Reply>, usize) {
    store.most_open = 0;
    let replies = store.burst((0..COPIES).map(request));
    (replies, store.most_open)
}

#[test]
fn ten_thousand_copies_never_need_more_files_than_allowed() {
    // Without a journal every append needs the file of its copy.
    for journal_bytes in [0, Config::default().journal_bytes] {
        let config = Config { journal_bytes, ..Config::default() };
        let bound = OPEN_COPIES_DEFAULT + 2 * OPEN_COPIES_DEFAULT / 4 + OTHERS;
        let mut store = Single::start(SimDisk::new(1, Faults::none()), &config);
        let create = |range| Request::Create {
            segment: segment(range),
            base: Offset::ZERO,
            epoch: Epoch(1),
            expect_full: false,
            rebuilding: false,
        };
        let (replies, open) = all(&mut store, create);
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Created)));
        assert!(open <= bound, "{open} files open while copies are made");
        for base in 0..2 {
            let (replies, open) = all(&mut store, |range| append(range, base, b"a small record"));
            assert!(replies.iter().all(|reply| matches!(reply, Reply::Appended { .. })));
            assert!(open <= bound, "{open} files open while all are appended to");
        }
        let mut store = store.after_kill();
        let (replies, open) = all(&mut store, |range| Request::Read {
            segment: segment(range),
            from: Offset::ZERO,
            bytes_max: 1000,
        });
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Read(batches) if batches.len() == 2)));
        assert!(open <= bound, "{open} files open while all are read");
        let (replies, open) = all(&mut store, |range| Request::Seal {
            segment: segment(range),
            end: Offset(2),
            at: WallTime(1),
        });
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Sealed(_))));
        assert!(open <= bound, "{open} files open while all are sealed");
        assert!(store.gauges().open_files <= OPEN_COPIES_DEFAULT);
    }
}

#[test]
fn what_waits_is_synced_in_pieces_and_all_of_it() {
    let config = Config { flush_bytes: 2000, journal_bytes: 0, ..Config::default() };
    let mut store = Single::start(SimDisk::new(1, Faults::none()), &config);
    store.create(segment(0));
    let before = store.disk.counts().syncs;
    let replies = store.burst((0..40).map(|base| append(0, base, &[7; 1000])));
    assert!(replies.iter().all(|reply| matches!(reply, Reply::Appended { .. })));
    // Two frames in a flush, and two flushes may share a sync.
    assert!((10..=20).contains(&(store.disk.counts().syncs - before)));
    assert_eq!(store.after_power_loss().read_all(segment(0)).0.len(), 40);
}

#[test]
fn what_comes_for_a_file_joins_the_flight_that_waits_for_it() {
    let config = Config { join_bytes: 3000, journal_bytes: 0, ..Config::default() };
    let mut store = Single::start(SimDisk::new(1, Faults::none()), &config);
    (0..2).for_each(|range| drop(store.create(segment(range))));
    let mut jobs = |range, base| store.send(append(range, base, &[7; 1000]));
    assert_eq!([jobs(0, 0), jobs(0, 1)], [1, 1], "one flight for the disk, and one that waits");
    assert_eq!(jobs(1, 0), 0, "another file would be another sync");
    assert_eq!([jobs(0, 2), jobs(0, 3), jobs(0, 4)], [1, 1, 0], "until it is full");
    store.idle();
    let mut store = store.after_power_loss();
    assert_eq!([0, 1].map(|range| store.read_all(segment(range)).0.len()), [5, 1]);
}

#[test]
fn small_appends_that_share_a_large_sync_are_not_written_twice() {
    let (preallocate_bytes, preallocate_below_bytes) = ((4000, 4000), 2000);
    let config = Config { preallocate_bytes, preallocate_below_bytes, block_bytes: 1, ..Config::default() };
    let mut store = Single::start(SimDisk::new(1, Faults::none()), &config);
    store.create(segment(0));
    let before = store.disk.counts().write_bytes;
    assert!((0..40).all(|base| store.send(append(0, base, &[7; 1000])) == 1));
    store.burst([]);
    // Zeros follow the first, and the last once the disk rests.
    let written = store.disk.counts().write_bytes - before;
    assert!((40_000..52_000).contains(&written), "{written}");
}

/// A store with so many copies, each of which has just been appended to.
fn appended_to(copies: u64) -> Single {
    let config = Config { journal_bytes: 0, preallocate_bytes: (0, 0), ..Config::default() };
    let mut store = Single::start(SimDisk::new(1, Faults::none()), &config);
    for range in 0..copies {
        store.create(segment(range));
        store.append(segment(range), b"one").expect("a healthy disk");
    }
    store
}

#[test]
fn on_a_slow_device_the_ends_that_are_left_are_recorded_together() {
    for (first_took, next) in [(Duration::ZERO, 4), (Duration::from_millis(250), 28)] {
        let mut store = appended_to(40);
        assert_eq!([store.send_tick(Duration::from_secs(2)), store.send_tick(first_took)], [4, 0]);
        assert!((0..4).all(|_| store.step()));
        assert_eq!(std::iter::from_fn(|| store.disk.wait()).count(), next);
    }
}

#[test]
fn copies_that_rest_record_their_ends_a_few_at_a_time() {
    let mut store = appended_to(40);
    let before = store.disk.counts().write_bytes;
    assert_eq!(store.send_tick(Duration::from_secs(2)), 4, "an append would wait for no more");
    store.burst([]);
    let recorded = |store: &Single| (store.disk.counts().write_bytes - before) / 104;
    assert_eq!(recorded(&store), 32, "the others of a tick follow");
    store.idle();
    assert_eq!(recorded(&store), 40);
}

#[test]
fn every_copy_has_its_turn_to_record_its_end_however_slow_the_device_is() {
    let config = Config { journal_bytes: 0, preallocate_bytes: (0, 0), ..Config::default() };
    let mut store = Single::start(SimDisk::new(1, Faults::none()), &config);
    (0..60).for_each(|range| drop(store.create(segment(range))));
    let meta = |store: &Single, range| {
        store.disk.bytes(&layout::meta(segment(range)).to_string(), Side::View).map(<[u8]>::to_vec)
    };
    let made: Vec<_> = (0..60).map(|range| meta(&store, range)).collect();
    // More come to rest with each tick than it takes.
    for base in 0..2 {
        store.burst((0..60).map(|range| append(range, base, b"one")));
        assert_eq!(store.send_tick(Duration::from_secs(2)), 4);
        // The next tick is there before these are done.
        assert_eq!(store.send_tick(Duration::from_millis(250)), 0);
        store.burst([]);
    }
    assert!((0..60).zip(made).all(|(range, made)| meta(&store, range) != made));
}
