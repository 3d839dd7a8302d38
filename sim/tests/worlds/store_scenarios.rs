//! Single-store scenarios: minimal reproductions of bugs found by seeds, and the classification of every
//! truncation and bit flip (P-30).

use malachi_sim::disk::{DirEntryLoss, Faults, Layer, SimDisk};
use malachi_sim::store::harness::StoreHarness;
use storage::disk::{Name, Path};
use storage::format::meta::META_BYTES;
use storage::segment::layout;
use storage::store::{Config, DamageClass, Error, FailReason, LogEvent, Reply, Request, State};
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

fn segment(seq: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TopicId(0xa11ce), seq: RangeSeq(0) }, seq: SegmentSeq(seq) }
}

fn config() -> Config {
    Config { preallocate_bytes: (0, 0), recycled_bytes_min: 10, recycled_files_max: 2, ..Config::default() }
}

fn fresh(seed: u64) -> StoreHarness {
    StoreHarness::start(SimDisk::new(seed, Faults::none()), &config())
}

fn log_of(segment: SegmentId) -> String {
    layout::log(segment, Offset::ZERO).to_string()
}

/// A powered-off disk with one replica whose `payloads` are acknowledged and whose end is recorded.
fn disk_with_replica(payloads: &[&[u8]], sealed: bool) -> SimDisk {
    let mut store = fresh(1);
    store.create(segment(0));
    for payload in payloads {
        store.append(segment(0), payload).expect("a healthy disk");
    }
    if sealed {
        let end = Offset(payloads.len() as u64);
        let reply = store.call(Request::Seal { segment: segment(0), end, at: WallTime(9) });
        assert!(matches!(reply, Reply::Sealed(_)), "{reply:?}");
    }
    store.write_meta_files();
    let bytes = store.inspect(segment(0)).expect("a healthy disk").bytes;
    let mut disk = store.disk;
    disk.crash();
    // The seal's truncation is not fsynced.
    assert!(!sealed || disk.truncate_file(&log_of(segment(0)), bytes as usize));
    disk
}

const PAYLOADS: [&[u8]; 3] = [b"first", b"the second batch", b"3"];
/// Where each frame of `PAYLOADS` ends.
const ENDS: [usize; 4] = [0, 77, 165, 238];

#[test]
fn an_unchanged_replica_recovers_unchanged() {
    for sealed in [false, true] {
        let mut store = StoreHarness::start(disk_with_replica(&PAYLOADS, sealed), &config());
        let (payloads, error) = store.read_all(segment(0));
        assert_eq!(payloads, PAYLOADS);
        assert_eq!(error, Error::EndOfData { end: Offset(3) });
        // The unsynced index may need a rebuild. Nothing else should be logged.
        let logged = store
            .log_events
            .iter()
            .filter(|log_event| !matches!(log_event, LogEvent::IndexRebuilt { .. }))
            .count();
        assert_eq!(logged, 0, "{:?}", store.log_events);
    }
}

#[test]
fn every_bit_flip_in_a_log_is_detected_and_earlier_frames_survive() {
    for sealed in [false, true] {
        let disk = disk_with_replica(&PAYLOADS, sealed);
        for bit in 0..ENDS[3] * 8 {
            let mut disk = disk.clone();
            let path = layout::log(segment(0), Offset::ZERO);
            assert!(disk.flip_bit(&path, bit as u64 / 8, (bit % 8) as u8));
            let before = disk.bytes(&path.to_string(), Layer::Durable).map(<[u8]>::to_vec);
            let mut store = StoreHarness::start(disk, &config());
            let (payloads, error) = store.read_all(segment(0));
            let intact = ENDS.iter().filter(|end| **end > 0 && **end <= bit / 8).count();
            assert_eq!(payloads, PAYLOADS[..intact], "bit {bit}, sealed {sealed}");
            let Error::Damaged(damage) = error else { panic!("bit {bit}, sealed {sealed}: {error}") };
            assert_eq!(
                (damage.position, damage.offset),
                (ENDS[intact] as u64, Offset(intact as u64)),
                "bit {bit}"
            );
            // The replica is durably quarantined and its log is unchanged.
            let mut store = store.after_power_loss();
            assert!(matches!(store.inspect(segment(0)).unwrap().state, State::Quarantined(_)), "bit {bit}");
            assert!(matches!(store.append(segment(0), b"more"), Err(Error::Quarantined(_))), "bit {bit}");
            assert_eq!(
                store.disk.bytes(&path.to_string(), Layer::Durable).map(<[u8]>::to_vec),
                before,
                "bit {bit}"
            );
        }
    }
}

#[test]
fn truncation_below_the_recorded_end_is_damage() {
    for sealed in [false, true] {
        let disk = disk_with_replica(&PAYLOADS, sealed);
        for len in 0..ENDS[3] {
            let mut disk = disk.clone();
            assert!(disk.truncate_file(&log_of(segment(0)), len));
            let mut store = StoreHarness::start(disk, &config());
            let (payloads, error) = store.read_all(segment(0));
            let intact = ENDS.iter().filter(|end| **end > 0 && **end <= len).count();
            assert_eq!(payloads, PAYLOADS[..intact], "cut at {len}, sealed {sealed}");
            let Error::Damaged(damage) = error else { panic!("cut at {len}, sealed {sealed}: {error}") };
            assert_eq!(damage.class, DamageClass::Truncated, "cut at {len}, sealed {sealed}");
        }
    }
}

#[test]
fn unproven_tail_is_dropped_as_torn_at_every_length() {
    let mut store = fresh(3);
    store.create(segment(0));
    store.append(segment(0), PAYLOADS[0]).unwrap();
    store.append(segment(0), PAYLOADS[1]).unwrap();
    store.disk.kill();
    let disk = store.disk;
    // The second frame proves the first durable, but nothing proves the second.
    for len in ENDS[1]..ENDS[2] {
        let mut disk = disk.clone();
        assert!(disk.truncate_file(&log_of(segment(0)), len));
        let mut store = StoreHarness::start(disk, &config());
        let extent = store.inspect(segment(0)).unwrap();
        assert_eq!((extent.end, extent.state), (Offset(1), State::Active), "cut at {len}");
        store.append(segment(0), b"another").unwrap();
        let (payloads, _) = store.after_power_loss().read_all(segment(0));
        assert_eq!(payloads, [PAYLOADS[0], b"another"], "cut at {len}");
    }
}

#[test]
fn every_bit_flip_in_meta_is_corrected_and_keeps_the_fence_and_the_seal() {
    let mut store = StoreHarness::start(disk_with_replica(&PAYLOADS, true), &config());
    store.call(Request::Fence { segment: segment(0), epoch: Epoch(6) });
    let mut disk = store.disk;
    let path = layout::meta(segment(0));
    disk.crash();
    let durable = |disk: &SimDisk| disk.bytes(&path.to_string(), Layer::Durable).map(<[u8]>::to_vec);
    for bit in 0..META_BYTES as u64 * 8 {
        let mut damaged = disk.clone();
        assert!(damaged.flip_bit(&path, bit / 8, (bit % 8) as u8));
        let mut store = StoreHarness::start(damaged, &config());
        let extent = store.inspect(segment(0)).unwrap();
        assert_eq!((extent.epoch, extent.state), (Epoch(6), State::Sealed), "bit {bit}");
        assert_eq!(store.read_all(segment(0)).0, PAYLOADS);
        assert!(store.log_events.contains(&LogEvent::MetaCorrected { segment: segment(0) }));
        store.idle();
        assert_eq!(durable(&store.disk), durable(&disk), "bit {bit}");
    }
}

#[test]
fn two_flipped_bits_in_meta_disable_the_replica_and_preserve_its_log() {
    let disk = disk_with_replica(&PAYLOADS, false);
    for bit in 0..META_BYTES as u64 * 8 {
        let mut disk = disk.clone();
        assert!(disk.corrupt(
            &layout::meta(segment(0)).to_string(),
            bit / 8,
            &[3_u8.rotate_left(bit as u32)]
        ));
        let log = disk.bytes(&log_of(segment(0)), Layer::Cached).map(<[u8]>::to_vec);
        let mut store = StoreHarness::start(disk, &config());
        let Err(Error::Damaged(damage)) = store.inspect(segment(0)) else {
            panic!("bit {bit} was not detected")
        };
        assert_eq!(damage.class, DamageClass::Meta);
        assert!(
            matches!(store.create(segment(0)), Reply::Failed(_)),
            "must not be treated as an empty replica, bit {bit}"
        );
        let removal = store.call(Request::Delete { segment: segment(0) });
        assert!(matches!(removal, Reply::Failed(_)), "must not be deleted without valid metadata, bit {bit}");
        assert_eq!(
            store.disk.bytes(&log_of(segment(0)), Layer::Cached).map(<[u8]>::to_vec),
            log,
            "bit {bit}"
        );
        assert!(
            store.log_events.iter().any(|log_event| matches!(log_event, LogEvent::MetaUnreadable { .. })),
            "bit {bit}"
        );
    }
}

#[test]
fn a_directory_without_identity_is_reported_and_left_alone() {
    let mut disk = SimDisk::new(5, Faults::none());
    let dir = segment(4).to_string();
    disk.put_dir(&dir);
    disk.put_file(&format!("{dir}/00000000000000000000.log"), b"a backup somebody made".to_vec());
    let mut store = StoreHarness::start(disk, &config());
    assert_eq!(store.foreign, std::slice::from_ref(&dir));
    assert!(matches!(store.create(segment(4)), Reply::Failed(Error::Exists)));
    assert!(matches!(store.call(Request::Delete { segment: segment(4) }), Reply::Deleted));
    let left = store.disk.bytes(&format!("{dir}/00000000000000000000.log"), Layer::Cached);
    assert_eq!(left, Some(&b"a backup somebody made"[..]));
}

#[test]
fn meta_of_another_segment_makes_the_directory_foreign() {
    let mut disk = disk_with_replica(&PAYLOADS, false);
    let meta = disk.bytes(&layout::meta(segment(0)).to_string(), Layer::Cached).unwrap().to_vec();
    disk.put_dir(segment(7).as_dir());
    disk.put_file(&layout::meta(segment(7)).to_string(), meta);
    let store = StoreHarness::start(disk, &config());
    assert_eq!(store.foreign, [segment(7).as_dir()]);
}

#[test]
fn a_fence_outlives_power_loss() {
    let mut store = fresh(8);
    store.create(segment(0));
    store.append(segment(0), b"one").unwrap();
    let reply = store.call(Request::Fence { segment: segment(0), epoch: Epoch(5) });
    assert!(matches!(reply, Reply::Fenced(extent) if extent.end == Offset(1)), "{reply:?}");
    let mut store = store.after_power_loss();
    assert_eq!(store.append(segment(0), b"late"), Err(Error::Fenced { epoch: Epoch(5) }));
}

/// Regression: a process was killed after renaming `copy.meta` into place but before the directory fsync. The
/// next process trusted the entry, and a later power loss removed the replica.
#[test]
fn startup_syncs_dir_entries_left_by_a_killed_process() {
    for seed in 0..200 {
        let mut store = fresh(seed);
        store.send(Request::Create {
            segment: segment(0),
            base: Offset::ZERO,
            epoch: Epoch(1),
            expect_full: false,
            // This makes the creation write `copy.meta`.
            rebuilding: true,
        });
        let mut store = store.after_kill();
        if store.inspect(segment(0)).is_err() {
            continue;
        }
        store.append(segment(0), b"acknowledged").unwrap();
        let (payloads, _) = store.after_power_loss().read_all(segment(0));
        assert_eq!(payloads, [&b"acknowledged"[..]], "seed {seed}");
    }
}

/// Regression (seed 5002784): recovery recreated the log of a partly created replica, and the directory fsync
/// failed. The next request found the file and assumed that it was durable.
#[test]
fn recreated_log_is_unusable_until_its_dir_entry_is_durable() {
    for seed in 0..50 {
        let mut store = fresh(seed);
        let before = store.disk.clone();
        store.create(segment(0));
        store.write_meta_files();
        store.disk.crash();
        let mut disk = store.disk;
        disk.remove_all(&log_of(segment(0)));
        for path in storage::format::state_log::FILES {
            assert!(disk.put_file(path, before.bytes(path, Layer::Durable).unwrap().into()));
        }
        let mut store = StoreHarness::start(disk, &config());
        store.disk.inject(malachi_sim::disk::Injection {
            class: malachi_sim::disk::StepClass::SyncDir,
            path: None,
            skip: 0,
            times: 1,
            kind: storage::disk::ErrorKind::Io,
        });
        assert!(matches!(store.inspect(segment(0)), Err(Error::Storage(_))), "seed {seed}");
        // A failed directory fsync poisons the directory until the process restarts.
        assert!(matches!(store.inspect(segment(0)), Err(Error::Storage(_))), "seed {seed}");
        let mut store = store.after_kill();
        store.inspect(segment(0)).expect("the next process can fsync the directory");
        store.append(segment(0), b"acknowledged").expect("a healthy disk");
        let (payloads, _) = store.after_power_loss().read_all(segment(0));
        assert_eq!(payloads, [&b"acknowledged"[..]], "seed {seed}");
    }
}

/// Regression (seed 477): fencing a damaged replica recorded the shorter end, so the damage looked like the
/// end of the data.
#[test]
fn a_fence_on_a_damaged_replica_keeps_the_evidence() {
    // Corrupt the last frame, which only `copy.meta` proves durable.
    let mut disk = disk_with_replica(&PAYLOADS, false);
    disk.flip_bit(&layout::log(segment(0), Offset::ZERO), ENDS[2] as u64 + 3, 0);
    let mut store = StoreHarness::start(disk, &config());
    store.call(Request::Fence { segment: segment(0), epoch: Epoch(2) });
    store.idle();
    let (payloads, error) = store.after_power_loss().read_all(segment(0));
    assert_eq!(payloads, PAYLOADS[..2]);
    assert!(matches!(error, Error::Damaged(_)), "{error}");
}

/// Regression (seed 206321): a quarantined replica is read-only, so recovery does not fsync its cached tail.
/// A fence still recorded that tail as durable, and its later loss looked like corruption.
#[test]
fn quarantined_replica_never_records_an_unsynced_tail() {
    for seed in 0..200 {
        let mut store = fresh(seed);
        store.create(segment(0));
        store.append(segment(0), b"acknowledged").unwrap();
        // Kill between the write and the fsync, so the frame may exist only in the page cache.
        let in_flight = store.append_request(segment(0), b"in the cache");
        store.send(in_flight);
        let mut store = store.after_kill();
        store.call(Request::Quarantine { segment: segment(0), reason: FailReason::Eio });
        store.call(Request::Fence { segment: segment(0), epoch: Epoch(3) });
        let mut store = store.after_power_loss();
        let (payloads, error) = store.read_all(segment(0));
        assert_eq!(payloads[0], b"acknowledged"[..], "seed {seed}");
        // The replica reports that it is quarantined, since its end is unknown. It must not report damage.
        assert!(matches!(error, Error::Quarantined(_)), "seed {seed}: {error}");
    }
}

/// Regression (seed 7060): on a full volume the recycle directory could not be created, and the deletion
/// mistook the failed rename for an already deleted file.
#[test]
fn delete_succeeds_on_a_full_volume() {
    let mut store = fresh(9);
    store.create(segment(0));
    store.append(segment(0), &[7; 500]).unwrap();
    store.disk.faults_mut().capacity_bytes = Some(0);
    let reply = store.call(Request::Delete { segment: segment(0) });
    assert!(matches!(reply, Reply::Deleted), "{reply:?}");
    assert_eq!(store.disk.bytes(&log_of(segment(0)), Layer::Cached), None);
    let mut store = store.after_power_loss();
    assert_eq!(store.inspect(segment(0)), Err(Error::NoSuchSegment));
}

/// Regression (seed 4417): a crash during a rename left one file with two names, and two replicas wrote to
/// it.
#[test]
fn recycled_files_of_an_earlier_boot_are_not_reused() {
    let mut disk = disk_with_replica(&PAYLOADS, false);
    disk.put_dir("recycle");
    disk.put_file("recycle/00000000000000000001.log", vec![0xAA; 1000]);
    let mut store = StoreHarness::start(disk, &config());
    let create = Request::Create {
        segment: segment(1),
        base: Offset::ZERO,
        epoch: Epoch(1),
        expect_full: true,
        rebuilding: false,
    };
    assert!(matches!(store.call(create), Reply::Created));
    assert_eq!(store.disk.bytes("recycle/00000000000000000001.log", Layer::Cached), None);
    assert_eq!(store.disk.bytes(&log_of(segment(1)), Layer::Cached).map(<[u8]>::len), Some(0));
}

#[test]
fn recycled_file_exposes_no_old_frames() {
    let mut store = fresh(10);
    for round in 0..3u8 {
        let create = Request::Create {
            segment: segment(0),
            base: Offset::ZERO,
            epoch: Epoch(1),
            expect_full: true,
            rebuilding: false,
        };
        assert!(matches!(store.call(create), Reply::Created));
        // Use the same sizes each round, so that old frames line up with new frame boundaries.
        for _ in 0..=round {
            store.append(segment(0), &[round; 100]).unwrap();
        }
        store = store.after_power_loss();
        let (payloads, _) = store.read_all(segment(0));
        assert_eq!(payloads, vec![vec![round; 100]; usize::from(round) + 1]);
        if round < 2 {
            assert!(matches!(store.call(Request::Delete { segment: segment(0) }), Reply::Deleted));
        }
    }
}

#[test]
fn failed_sync_quarantines_the_replica_and_keeps_acked_records() {
    let mut store = fresh(11);
    store.create(segment(0));
    store.create(segment(1));
    store.append(segment(0), b"kept").unwrap();
    let path = Path { dir: Name::new(segment(0).as_dir()), name: layout::log(segment(0), Offset::ZERO).name };
    store.disk.inject(malachi_sim::disk::Injection {
        class: malachi_sim::disk::StepClass::Sync,
        path: Some(path),
        skip: 0,
        times: 1,
        kind: storage::disk::ErrorKind::Io,
    });
    assert!(matches!(store.append(segment(0), b"lost"), Err(Error::Storage(_))));
    assert!(matches!(store.append(segment(0), b"never retried"), Err(Error::Quarantined(FailReason::Eio))));
    store.append(segment(1), b"undisturbed").unwrap();
    let reply = store.call(Request::Seal { segment: segment(0), end: Offset(1), at: WallTime(1) });
    assert!(matches!(reply, Reply::Sealed(_)), "{reply:?}");
    let (payloads, error) = store.after_power_loss().read_all(segment(0));
    assert_eq!(payloads, [&b"kept"[..]]);
    assert_eq!(error, Error::EndOfData { end: Offset(1) });
}

#[test]
fn reordered_dir_changes_lose_no_data() {
    for dir_entry_loss in [DirEntryLoss::Independent, DirEntryLoss::Prefix] {
        for seed in 0..100 {
            let mut store = StoreHarness::start(
                SimDisk::new(seed, Faults { dir_entry_loss, ..Faults::none() }),
                &config(),
            );
            store.create(segment(0));
            store.append(segment(0), b"one").unwrap();
            store.send(Request::Fence { segment: segment(0), epoch: Epoch(9) });
            let mut store = store.after_power_loss();
            let (payloads, _) = store.read_all(segment(0));
            assert_eq!(payloads, [&b"one"[..]], "seed {seed}");
        }
    }
}

/// The directory's name.
trait AsDir {
    fn as_dir(&self) -> &'static str;
}

impl AsDir for SegmentId {
    fn as_dir(&self) -> &'static str {
        Box::leak(self.to_string().into_boxed_str())
    }
}

#[test]
fn missing_log_is_damage_for_verify_and_read() {
    let mut disk = disk_with_replica(&PAYLOADS, true);
    disk.remove_all(&log_of(segment(0)));
    let mut store = StoreHarness::start(disk, &config());
    let verified = store.call(Request::Verify { segment: segment(0) });
    assert!(matches!(verified, Reply::Failed(Error::Damaged(_))), "{verified:?}");
    let (_, error) = store.read_all(segment(0));
    assert!(matches!(error, Error::Damaged(damage) if damage.class == DamageClass::Truncated), "{error:?}");
}

#[test]
fn verify_rewrites_corrupt_or_missing_meta() {
    for is_missing in [false, true] {
        let mut store = StoreHarness::start(disk_with_replica(&PAYLOADS, true), &config());
        let meta = layout::meta(segment(0));
        if is_missing {
            store.disk.remove_all(&meta.to_string());
        } else {
            assert!(store.disk.flip_bit(&meta, 50, 0));
        }
        for _ in 0..2 {
            let reply = store.call(Request::Verify { segment: segment(0) });
            assert!(matches!(reply, Reply::Verified(report) if report.damage.is_none()), "{reply:?}");
        }
        let logged =
            store.log_events.iter().filter(|log_event| matches!(log_event, LogEvent::MetaRewritten { .. }));
        assert_eq!(logged.count(), 1);
        assert_eq!(store.after_power_loss().read_all(segment(0)).0, PAYLOADS);
    }
}
