//! Stories about one store, each a few lines: the bugs that seeds have found, told without the seed, and the
//! classification of every cut and every flipped bit (P-30).

use malachi_sim::disk::{Faults, NameLoss, Side, SimDisk};
use malachi_sim::store::single::Single;
use storage::disk::{Name, Path};
use storage::format::meta::META_BYTES;
use storage::planted::Bug;
use storage::segment::layout;
use storage::store::{Config, DamageClass, Error, FailReason, Notice, Reply, Request, State};
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

fn segment(seq: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TopicId(0xa11ce), seq: RangeSeq(0) }, seq: SegmentSeq(seq) }
}

fn config() -> Config {
    Config { preallocate_bytes: (0, 0), recycled_bytes_min: 10, recycled_files_max: 2, ..Config::default() }
}

fn fresh(seed: u64) -> Single {
    Single::start(SimDisk::new(seed, Faults::none()), &config())
}

fn log_of(segment: SegmentId) -> String {
    layout::log(segment, Offset::ZERO).to_string()
}

/// A copy with these payloads acknowledged, its end recorded, on a disk at rest.
fn at_rest(payloads: &[&[u8]], sealed: bool) -> SimDisk {
    let mut store = fresh(1);
    store.create(segment(0));
    for payload in payloads {
        store.append(segment(0), payload).expect("a healthy disk");
    }
    if sealed {
        let end = Offset(payloads.len() as u64);
        let reply = store.call(Request::Seal { segment: segment(0), end, at: WallTime(9) });
        assert!(matches!(reply, Reply::Sealed(_)), "{reply:?}");
    } else {
        store.idle();
    }
    let mut disk = store.disk;
    disk.crash();
    disk
}

const PAYLOADS: [&[u8]; 3] = [b"first", b"the second batch", b"3"];
/// Where each frame of `PAYLOADS` ends.
const ENDS: [usize; 4] = [0, 77, 165, 238];

#[test]
fn an_unchanged_copy_recovers_unchanged() {
    for sealed in [false, true] {
        let mut store = Single::start(at_rest(&PAYLOADS, sealed), &config());
        let (payloads, error) = store.read_all(segment(0));
        assert_eq!(payloads, PAYLOADS);
        assert_eq!(error, Error::EndOfData { end: Offset(3) });
        // The index was not synced and may be gone; nothing else is worth telling.
        let told =
            store.notices.iter().filter(|notice| !matches!(notice, Notice::IndexRebuilt { .. })).count();
        assert_eq!(told, 0, "{:?}", store.notices);
    }
}

#[test]
fn every_flipped_bit_of_a_log_is_rot_and_everything_before_it_is_kept() {
    for sealed in [false, true] {
        let disk = at_rest(&PAYLOADS, sealed);
        for bit in 0..ENDS[3] * 8 {
            let mut disk = disk.clone();
            let path = layout::log(segment(0), Offset::ZERO);
            assert!(disk.flip_bit(&path, bit as u64 / 8, (bit % 8) as u8));
            let before = disk.bytes(&path.to_string(), Side::Platter).map(<[u8]>::to_vec);
            let mut store = Single::start(disk, &config());
            let (payloads, error) = store.read_all(segment(0));
            let intact = ENDS.iter().filter(|end| **end > 0 && **end <= bit / 8).count();
            assert_eq!(payloads, PAYLOADS[..intact], "bit {bit}, sealed {sealed}");
            let Error::Damaged(damage) = error else { panic!("bit {bit}, sealed {sealed}: {error}") };
            assert_eq!(
                (damage.position, damage.offset),
                (ENDS[intact] as u64, Offset(intact as u64)),
                "bit {bit}"
            );
            // Out of service, durably, and with every byte as it was.
            let mut store = store.after_power_loss();
            assert!(matches!(store.inspect(segment(0)).unwrap().state, State::Latched(_)), "bit {bit}");
            assert!(matches!(store.append(segment(0), b"more"), Err(Error::Latched(_))), "bit {bit}");
            assert_eq!(
                store.disk.bytes(&path.to_string(), Side::Platter).map(<[u8]>::to_vec),
                before,
                "bit {bit}"
            );
        }
    }
}

#[test]
fn a_log_cut_at_any_length_below_its_recorded_end_is_damage_and_never_the_end() {
    for sealed in [false, true] {
        let disk = at_rest(&PAYLOADS, sealed);
        for len in 0..ENDS[3] {
            let mut disk = disk.clone();
            assert!(disk.cut_file(&log_of(segment(0)), len));
            let mut store = Single::start(disk, &config());
            let (payloads, error) = store.read_all(segment(0));
            let intact = ENDS.iter().filter(|end| **end > 0 && **end <= len).count();
            assert_eq!(payloads, PAYLOADS[..intact], "cut at {len}, sealed {sealed}");
            let Error::Damaged(damage) = error else { panic!("cut at {len}, sealed {sealed}: {error}") };
            assert_eq!(damage.class, DamageClass::Short, "cut at {len}, sealed {sealed}");
        }
    }
}

#[test]
fn a_tail_nobody_testifies_for_is_torn_at_every_length_and_appends_go_on() {
    let mut store = fresh(3);
    store.create(segment(0));
    store.append(segment(0), PAYLOADS[0]).unwrap();
    store.append(segment(0), PAYLOADS[1]).unwrap();
    store.disk.kill();
    let disk = store.disk;
    // The second frame testifies for the first; for the second itself nothing does.
    for len in ENDS[1]..ENDS[2] {
        let mut disk = disk.clone();
        assert!(disk.cut_file(&log_of(segment(0)), len));
        let mut store = Single::start(disk, &config());
        let extent = store.inspect(segment(0)).unwrap();
        assert_eq!((extent.end, extent.state), (Offset(1), State::Active), "cut at {len}");
        store.append(segment(0), b"another").unwrap();
        let (payloads, _) = store.after_power_loss().read_all(segment(0));
        assert_eq!(payloads, [PAYLOADS[0], b"another"], "cut at {len}");
    }
}

#[test]
fn every_flipped_bit_of_copy_meta_takes_the_copy_out_and_leaves_its_bytes_alone() {
    let disk = at_rest(&PAYLOADS, false);
    for bit in 0..META_BYTES as u64 * 8 {
        let mut disk = disk.clone();
        assert!(disk.flip_bit(&layout::meta(segment(0)), bit / 8, (bit % 8) as u8));
        let log = disk.bytes(&log_of(segment(0)), Side::View).map(<[u8]>::to_vec);
        let mut store = Single::start(disk, &config());
        let Err(Error::Damaged(damage)) = store.inspect(segment(0)) else {
            panic!("bit {bit} was not noticed")
        };
        assert_eq!(damage.class, DamageClass::Meta);
        assert!(
            matches!(store.create(segment(0)), Reply::Failed(_)),
            "never taken for an empty copy, bit {bit}"
        );
        let removal = store.call(Request::Delete { segment: segment(0) });
        assert!(matches!(removal, Reply::Failed(_)), "never touched without an identity, bit {bit}");
        assert_eq!(store.disk.bytes(&log_of(segment(0)), Side::View).map(<[u8]>::to_vec), log, "bit {bit}");
        assert!(
            store.notices.iter().any(|notice| matches!(notice, Notice::MetaUnreadable { .. })),
            "bit {bit}"
        );
    }
}

#[test]
fn a_directory_without_identity_is_reported_and_left_alone() {
    let mut disk = SimDisk::new(5, Faults::none());
    let dir = segment(4).to_string();
    disk.plant_dir(&dir);
    disk.plant_file(&format!("{dir}/00000000000000000000.log"), b"a backup somebody made".to_vec());
    let mut store = Single::start(disk, &config());
    assert_eq!(store.foreign, std::slice::from_ref(&dir));
    assert!(matches!(store.create(segment(4)), Reply::Failed(Error::Exists)));
    assert!(matches!(store.call(Request::Delete { segment: segment(4) }), Reply::Deleted));
    let left = store.disk.bytes(&format!("{dir}/00000000000000000000.log"), Side::View);
    assert_eq!(left, Some(&b"a backup somebody made"[..]));
}

#[test]
fn a_copy_meta_of_another_segment_explains_nothing() {
    let mut disk = at_rest(&PAYLOADS, false);
    let meta = disk.bytes(&layout::meta(segment(0)).to_string(), Side::View).unwrap().to_vec();
    disk.plant_dir(segment(7).as_dir());
    disk.plant_file(&layout::meta(segment(7)).to_string(), meta);
    let store = Single::start(disk, &config());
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

/// First run of the simulator: a killed process had renamed `copy.meta` into place and not yet synced the
/// directory; the next one believed it, and lost the copy's very name at the power loss that followed.
#[test]
fn names_a_killed_process_left_in_the_cache_are_made_durable_before_they_are_believed() {
    for seed in 0..200 {
        let mut store = fresh(seed);
        store.send(Request::Create {
            segment: segment(0),
            base: Offset::ZERO,
            epoch: Epoch(1),
            expect_full: false,
            rebuilding: false,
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

/// Seed 5002784: the log of a copy whose creation was cut short was made anew, and its name could not be synced; the
/// next request found it there and believed the name.
#[test]
fn a_log_made_anew_is_not_believed_before_its_name_is_durable() {
    for seed in 0..50 {
        let mut store = fresh(seed);
        store.create(segment(0));
        store.disk.crash();
        let mut disk = store.disk;
        disk.uproot(&log_of(segment(0)));
        let mut store = Single::start(disk, &config());
        store.disk.inject(malachi_sim::disk::Injection {
            class: malachi_sim::disk::Class::SyncDir,
            path: None,
            skip: 0,
            times: 1,
            kind: storage::disk::ErrorKind::Io,
        });
        assert!(matches!(store.inspect(segment(0)), Err(Error::Storage(_))), "seed {seed}");
        // A directory whose sync failed is not believed again by the process that saw it.
        assert!(matches!(store.inspect(segment(0)), Err(Error::Storage(_))), "seed {seed}");
        let mut store = store.after_kill();
        store.inspect(segment(0)).expect("the next process can make the name durable");
        store.append(segment(0), b"acknowledged").expect("a healthy disk");
        let (payloads, _) = store.after_power_loss().read_all(segment(0));
        assert_eq!(payloads, [&b"acknowledged"[..]], "seed {seed}");
    }
}

/// Seed 477: a fence on a damaged copy recorded the shorter end, and the damage became the end of data.
#[test]
fn a_fence_on_a_damaged_copy_keeps_the_evidence() {
    assert!(matches!(fenced_on_damage(None), Error::Damaged(_)));
    // With the bug put back the story ends otherwise, so this test can fail.
    assert!(!matches!(fenced_on_damage(Some(Bug::LowerEvidence)), Error::Damaged(_)));
}

/// What a reader is told at the damage, after a fence and a power loss.
fn fenced_on_damage(bug: Option<Bug>) -> Error {
    // In the last frame, for which only `copy.meta` testifies.
    let mut disk = at_rest(&PAYLOADS, false);
    disk.flip_bit(&layout::log(segment(0), Offset::ZERO), ENDS[2] as u64 + 3, 0);
    let mut store = Single::start(disk, &Config { bug, ..config() });
    let (_, error) = store.read_all(segment(0));
    assert!(matches!(error, Error::Damaged(_)));
    store.call(Request::Fence { segment: segment(0), epoch: Epoch(2) });
    store.idle();
    let (payloads, error) = store.after_power_loss().read_all(segment(0));
    assert_eq!(payloads, PAYLOADS[..2]);
    error
}

/// Seed 206321: a latched copy is only read, so a tail that only the page cache holds is not made durable; a
/// fence recorded it as durable all the same, and its loss looked like rot.
#[test]
fn a_latched_copy_never_vouches_for_a_tail_it_did_not_sync() {
    for seed in 0..200 {
        let mut store = fresh(seed);
        store.create(segment(0));
        store.append(segment(0), b"acknowledged").unwrap();
        // Written, and killed before the sync: the page cache knows it, the platter may not.
        let in_flight = store.append_request(segment(0), b"in the cache");
        store.send(in_flight);
        let mut store = store.after_kill();
        store.call(Request::Latch { segment: segment(0), reason: FailReason::Eio });
        store.call(Request::Fence { segment: segment(0), epoch: Epoch(3) });
        let mut store = store.after_power_loss();
        let (payloads, error) = store.read_all(segment(0));
        assert_eq!(payloads[0], b"acknowledged"[..], "seed {seed}");
        // It does not know where its data ends, and says so; it does not invent damage.
        assert!(matches!(error, Error::Latched(_)), "seed {seed}: {error}");
    }
}

/// Seed 7060: on a full volume there was no directory to put the file aside in, and the removal took the failed
/// rename for "already gone".
#[test]
fn a_removal_on_a_full_volume_removes() {
    let mut store = fresh(9);
    store.create(segment(0));
    store.append(segment(0), &[7; 500]).unwrap();
    store.disk.faults_mut().capacity_bytes = Some(0);
    let reply = store.call(Request::Delete { segment: segment(0) });
    assert!(matches!(reply, Reply::Deleted), "{reply:?}");
    assert_eq!(store.disk.bytes(&log_of(segment(0)), Side::View), None);
    let mut store = store.after_power_loss();
    assert_eq!(store.inspect(segment(0)), Err(Error::NoSuchSegment));
}

/// Seed 4417: a crash inside the rename left one file under two names, and two copies wrote to it.
#[test]
fn files_put_aside_by_an_earlier_life_are_not_used_again() {
    let mut disk = at_rest(&PAYLOADS, false);
    disk.plant_dir("recycle");
    disk.plant_file("recycle/00000000000000000001.log", vec![0xAA; 1000]);
    let mut store = Single::start(disk, &config());
    let create = Request::Create {
        segment: segment(1),
        base: Offset::ZERO,
        epoch: Epoch(1),
        expect_full: true,
        rebuilding: false,
    };
    assert!(matches!(store.call(create), Reply::Created));
    assert_eq!(store.disk.bytes("recycle/00000000000000000001.log", Side::View), None);
    assert_eq!(store.disk.bytes(&log_of(segment(1)), Side::View).map(<[u8]>::len), Some(0));
}

#[test]
fn a_recycled_file_shows_nothing_of_its_former_lives() {
    let mut store = fresh(10);
    for life in 0..3u8 {
        let create = Request::Create {
            segment: segment(0),
            base: Offset::ZERO,
            epoch: Epoch(1),
            expect_full: true,
            rebuilding: false,
        };
        assert!(matches!(store.call(create), Reply::Created));
        // The same sizes each time, so that every old frame lies exactly where a new one is due.
        for _ in 0..=life {
            store.append(segment(0), &[life; 100]).unwrap();
        }
        store = store.after_power_loss();
        let (payloads, _) = store.read_all(segment(0));
        assert_eq!(payloads, vec![vec![life; 100]; usize::from(life) + 1]);
        if life < 2 {
            assert!(matches!(store.call(Request::Delete { segment: segment(0) }), Reply::Deleted));
        }
    }
}

#[test]
fn a_failed_sync_stops_the_copy_and_what_was_acknowledged_can_be_sealed_and_read() {
    let mut store = fresh(11);
    store.create(segment(0));
    store.create(segment(1));
    store.append(segment(0), b"kept").unwrap();
    let path = Path { dir: Name::new(segment(0).as_dir()), name: layout::log(segment(0), Offset::ZERO).name };
    store.disk.inject(malachi_sim::disk::Injection {
        class: malachi_sim::disk::Class::Sync,
        path: Some(path),
        skip: 0,
        times: 1,
        kind: storage::disk::ErrorKind::Io,
    });
    assert!(matches!(store.append(segment(0), b"lost"), Err(Error::Storage(_))));
    assert!(matches!(store.append(segment(0), b"never retried"), Err(Error::Latched(FailReason::Eio))));
    store.append(segment(1), b"undisturbed").unwrap();
    let reply = store.call(Request::Seal { segment: segment(0), end: Offset(1), at: WallTime(1) });
    assert!(matches!(reply, Reply::Sealed(_)), "{reply:?}");
    let (payloads, error) = store.after_power_loss().read_all(segment(0));
    assert_eq!(payloads, [&b"kept"[..]]);
    assert_eq!(error, Error::EndOfData { end: Offset(1) });
}

#[test]
fn renames_that_survive_in_order_or_not_lose_nothing() {
    for names in [NameLoss::Independent, NameLoss::Prefix] {
        for seed in 0..100 {
            let mut store = Single::start(SimDisk::new(seed, Faults { names, ..Faults::none() }), &config());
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
fn a_log_that_is_missing_is_damage_to_who_verifies_and_a_failure_to_who_reads() {
    let mut disk = at_rest(&PAYLOADS, true);
    disk.uproot(&log_of(segment(0)));
    let mut store = Single::start(disk, &config());
    let verified = store.call(Request::Verify { segment: segment(0) });
    assert!(matches!(verified, Reply::Failed(Error::Damaged(_))), "{verified:?}");
    let (_, error) = store.read_all(segment(0));
    assert!(matches!(error, Error::Storage(_)), "{error:?}");
}

#[test]
fn a_verification_writes_a_copy_meta_anew_that_rotted_or_went_while_the_node_ran() {
    for is_gone in [false, true] {
        let mut store = Single::start(at_rest(&PAYLOADS, true), &config());
        let meta = layout::meta(segment(0));
        if is_gone {
            store.disk.uproot(&meta.to_string());
        } else {
            assert!(store.disk.flip_bit(&meta, 50, 0));
        }
        for _ in 0..2 {
            let reply = store.call(Request::Verify { segment: segment(0) });
            assert!(matches!(reply, Reply::Verified(report) if report.damage.is_none()), "{reply:?}");
        }
        let told = store.notices.iter().filter(|notice| matches!(notice, Notice::MetaRewritten { .. }));
        assert_eq!(told.count(), 1);
        assert_eq!(store.after_power_loss().read_all(segment(0)).0, PAYLOADS);
    }
}
