//! The state log: its own damage undoes no fence, damage to acknowledged frames never passes for a torn write,
//! and old entries do no harm.

use std::time::Duration;

use malachi_sim::disk::{Faults, Injection, Layer, SimDisk, StepClass};
use malachi_sim::store::harness::{StoreHarness, batch};
use storage::disk::{Disk, ErrorKind, Name, Path};
use storage::format::meta::Meta;
use storage::format::state_log::{FILES, RECORD_BYTES};
use storage::segment::layout;
use storage::store::{
    Action, Config, Error, LogEvent, Reply, Request, RequestId, SegmentStore, State, Store,
};
use types::{Epoch, Instant, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

const TICK: Duration = Duration::from_millis(250);
/// The size of every frame.
const FRAME: u64 = 100;

fn segment(range: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TopicId(0xa11ce), seq: RangeSeq(range) }, seq: SegmentSeq(0) }
}

fn log(range: u64) -> String {
    layout::log(segment(range), Offset::ZERO).to_string()
}

fn create(range: u64) -> Request {
    let segment = segment(range);
    let base = Offset::ZERO;
    Request::Create { segment, base, epoch: Epoch(1), expect_full: false, rebuilding: false }
}

fn fence(range: u64) -> Request {
    Request::Fence { segment: segment(range), epoch: Epoch(2) }
}

fn seal(range: u64, end: u64) -> Request {
    Request::Seal { segment: segment(range), end: Offset(end), at: WallTime(1) }
}

fn meta_file(disk: &SimDisk, range: u64) -> Option<Meta> {
    Meta::decode(&disk.bytes(&layout::meta(segment(range)).to_string(), Layer::Durable)?.to_vec().into()).ok()
}

fn append(range: u64, offset: u64) -> Request {
    let batches = vec![batch(segment(range), Offset(offset), 1, &[7; 28])];
    Request::Append { segment: segment(range), epoch: Epoch(1), batches }
}

/// A replica's first append goes to its log file. Later ones are journaled if four replicas append at once.
fn config() -> Config {
    let preallocate_bytes = (400, 400);
    let journal_bytes = 20_000;
    Config { preallocate_bytes, journal_bytes, block_bytes: 1, state_log_bytes_min: 0, ..Config::default() }
}

fn start(disk: SimDisk) -> StoreHarness {
    StoreHarness::start(disk, &config())
}

fn with_one_frame_each(replicas: u64) -> StoreHarness {
    let mut store = start(SimDisk::new(1, Faults::none()));
    assert!(store.call_batch((0..replicas).map(create)).iter().all(|reply| *reply == Reply::Created));
    store.write_meta_files();
    store.call_batch((0..replicas).map(|range| append(range, 0)));
    store
}

fn crash_after_tick(mut store: StoreHarness) -> SimDisk {
    store.tick(TICK);
    store.disk.crash();
    store.disk
}

/// The replica's end, and whether it is quarantined.
fn recovered(store: &mut StoreHarness, range: u64) -> (u64, bool) {
    let extent = store.inspect(segment(range)).unwrap();
    (extent.end.0, matches!(extent.state, State::Quarantined(_)))
}

#[test]
fn two_fsyncs_protect_the_last_write_of_every_replica() {
    for (replicas, is_clean) in [(10_000, true), (1000, false)] {
        let store = with_one_frame_each(replicas);
        let before = store.disk.counts().syncs;
        let mut disk = if is_clean { store.stop([]) } else { crash_after_tick(store) };
        assert_eq!(disk.counts().syncs - before, 2);
        let damaged = (0..replicas).step_by(37);
        for range in damaged.clone() {
            assert!(match range % 3 {
                0 => disk.corrupt(&log(range), range % FRAME, &[1]),
                1 => disk.truncate_file(&log(range), (range % FRAME) as usize),
                _ => disk.put_file(&log(range), vec![0; 500]),
            });
        }
        let mut store = start(disk);
        damaged.for_each(|range| assert_eq!(recovered(&mut store, range), (1, true), "{range}"));
        let before = store.disk.counts().syncs;
        assert_eq!((recovered(&mut store, 1), store.disk.counts().syncs), ((1, false), before));
    }
}

#[test]
fn append_acknowledged_during_the_shutdown_is_checkpointed() {
    let mut disk = with_one_frame_each(1).stop([append(0, 1)]);
    assert!(disk.corrupt(&log(0), FRAME + 80, &[1]));
    assert_eq!(recovered(&mut start(disk), 0), (2, true));
}

#[test]
fn store_that_is_never_idle_checkpoints_with_its_next_flush() {
    let mut store = with_one_frame_each(2);
    store.send(append(1, 1));
    assert_eq!(store.send_tick(TICK), 0, "an fsync of its own would delay the next append");
    store.call(append(1, 2));
    assert!(store.disk.corrupt(&log(0), 80, &[1]));
    assert_eq!(recovered(&mut store.after_power_loss(), 0), (1, true));
}

#[test]
fn damage_to_the_last_journal_write_is_reported_and_spares_other_replicas() {
    let mut store = with_one_frame_each(4);
    // The first round creates the journal.
    (1..3).for_each(|offset| drop(store.call_batch((0..4).map(|range| append(range, offset)))));
    assert_eq!(store.gauges().journal_replicas, 4);
    let stopped = store.stop([]);
    // The second record's header, and its payload.
    for at in [10, 170] {
        let mut disk = stopped.clone();
        assert!(disk.corrupt("journal/a.log", 1024 + 80 + FRAME + at, &[1]));
        let mut store = start(disk);
        (0..4).for_each(|range| assert_eq!(recovered(&mut store, range), (3, range == 1), "{range}"));
    }
    let mut disk = stopped;
    disk.remove_all("journal");
    assert_eq!(recovered(&mut start(disk), 0), (3, true));
}

#[test]
fn dropping_a_write_without_a_checkpoint_is_logged() {
    for at in 0..FRAME {
        let mut store = with_one_frame_each(1);
        assert!(store.disk.corrupt(&log(0), at, &[1]));
        let mut store = store.after_power_loss();
        assert_eq!(recovered(&mut store, 0), (0, false));
        assert!(matches!(store.log_events[..], [LogEvent::TornTail { position: 0, .. }]), "byte {at}");
        assert_eq!(torn_end(&mut store.after_power_loss(), 0), Some(FRAME), "byte {at}");
    }
}

fn torn_end(store: &mut StoreHarness, range: u64) -> Option<u64> {
    assert!(!recovered(store, range).1);
    store.store.torn_end(segment(range))
}

/// Replica 0 has three frames, of which the last two are torn.
fn with_torn_log() -> SimDisk {
    let mut store = with_one_frame_each(1);
    store.call_batch([append(0, 1), append(0, 2)]);
    store.disk.crash();
    assert!(store.disk.corrupt(&log(0), FRAME + 80, &[1]));
    store.disk
}

/// The third frame of four replicas is only in the journal, whose first record is damaged at byte `at`.
fn with_torn_journal(at: u64) -> SimDisk {
    let mut store = with_one_frame_each(4);
    (1..3).for_each(|offset| drop(store.call_batch((0..4).map(|range| append(range, offset)))));
    store.disk.crash();
    assert!(store.disk.corrupt("journal/a.log", 1024 + at, &[1]));
    store.disk
}

#[test]
fn torn_end_of_a_journal_record_outlives_the_journal() {
    for at in 0..80 + FRAME {
        let mut store = start(with_torn_journal(at)).after_power_loss();
        (0..4).for_each(|range| assert_eq!(torn_end(&mut store, range), Some(3 * FRAME), "byte {at}"));
    }
}

/// Starts a store and opens replica 0, but stops after `steps` disk steps. Returns whether that was too few.
fn interrupt_recovery(disk: &mut SimDisk, config: &Config, steps: usize) -> bool {
    let mut store = Store::new(config.clone());
    let mut out = Vec::new();
    store.start(&mut out);
    (0..steps).all(|_| {
        while let Some(completion) = disk.pop_completion() {
            store.complete(Instant(0), completion, &mut out);
        }
        if out.iter().any(|action| matches!(action, Action::Started { .. })) {
            store.request(Instant(0), RequestId(0), Request::Inspect { segment: segment(0) }, &mut out);
        }
        store.flush(Instant(0), &mut out);
        for action in out.drain(..) {
            if let Action::Disk(job) = action {
                disk.submit(job);
            }
        }
        disk.step().is_some() || disk.outstanding() > 0
    })
}

fn assert_torn_end_survives_every_crash(config: &Config, prepare: impl Fn(&mut SimDisk)) {
    let mut corrupt = with_torn_journal(170);
    assert!(corrupt.corrupt(&log(0), 80, &[1]));
    for (mut torn, is_corrupt) in [(with_torn_log(), false), (with_torn_journal(170), false), (corrupt, true)]
    {
        prepare(&mut torn);
        for stop in [SimDisk::crash, SimDisk::kill] {
            let is_finished = (0..2000).any(|steps| {
                let mut disk = torn.clone();
                let is_interrupted = interrupt_recovery(&mut disk, config, steps);
                stop(&mut disk);
                for _ in 0..2 {
                    let mut store = StoreHarness::start(disk, config);
                    assert_eq!(recovered(&mut store, 0).1, is_corrupt, "step {steps}");
                    assert_eq!(store.store.torn_end(segment(0)), Some(3 * FRAME), "step {steps}");
                    disk = store.disk;
                    disk.crash();
                }
                !is_interrupted
            });
            assert!(is_finished);
        }
    }
}

#[test]
fn torn_end_survives_a_crash_at_every_step_of_recovery() {
    assert_torn_end_survives_every_crash(&config(), |_| {});
}

#[test]
fn torn_end_survives_every_crash_on_a_full_volume() {
    assert_torn_end_survives_every_crash(&config(), |disk| disk.faults_mut().capacity_bytes = Some(0));
}

#[test]
fn torn_tail_is_kept_until_its_end_can_be_recorded() {
    for mut disk in [with_torn_log(), with_torn_journal(170)] {
        FILES.iter().for_each(|path| disk.remove_all(path));
        disk.faults_mut().capacity_bytes = Some(0);
        let mut store = start(disk);
        let reply = store.call(Request::Inspect { segment: segment(0) });
        assert!(matches!(reply, Reply::Failed(Error::Storage(_))), "{reply:?}");
        let mut store = store.after_power_loss();
        store.disk.faults_mut().capacity_bytes = None;
        assert_eq!(torn_end(&mut store, 0), Some(3 * FRAME));
    }
}

#[test]
fn torn_end_in_the_state_log_keeps_the_checkpoint() {
    let mut store = with_one_frame_each(1);
    store.tick(TICK);
    store.call(append(0, 1));
    assert!(store.disk.corrupt(&log(0), FRAME + 80, &[1]));
    store.disk.faults_mut().capacity_bytes = Some(0);
    let mut store = store.after_power_loss();
    assert_eq!(torn_end(&mut store, 0), Some(2 * FRAME));
    assert!(store.disk.corrupt(&log(0), 80, &[1]));
    assert_eq!(recovered(&mut store.after_power_loss(), 0), (1, true));
}

#[test]
fn corrupt_log_has_a_torn_end_only_if_its_last_write_is_damaged_too() {
    for is_torn in [true, false] {
        let mut store = with_one_frame_each(1);
        (1..3).for_each(|offset| drop(store.call(append(0, offset))));
        store.disk.crash();
        assert!(store.disk.corrupt(&log(0), 80, &[1]));
        assert!(!is_torn || store.disk.corrupt(&log(0), 2 * FRAME + 80, &[1]));
        let mut store = start(store.disk);
        assert!(recovered(&mut store, 0).1);
        assert_eq!(store.store.torn_end(segment(0)), is_torn.then_some(3 * FRAME));
        assert_eq!(store.log_events.iter().any(|it| matches!(it, LogEvent::TornTail { .. })), is_torn);
    }
}

#[test]
fn torn_end_lasts_until_the_replica_has_caught_up_or_is_sealed() {
    for last in [append(0, 2), seal(0, 2)] {
        let mut store = start(with_torn_log());
        assert_eq!(store.call(append(0, 1)), Reply::Appended { end: Offset(2) });
        let mut store = store.after_power_loss();
        assert_eq!(torn_end(&mut store, 0), Some(3 * FRAME));
        store.call(last);
        assert_eq!(torn_end(&mut store, 0), None);
        assert_eq!(torn_end(&mut store.after_power_loss(), 0), None);
    }
}

#[test]
fn frames_of_an_earlier_replica_or_another_segment_are_not_a_torn_tail() {
    let mut store = with_one_frame_each(2);
    let old = [0, 1].map(|range| store.disk.bytes(&log(range), Layer::Durable).unwrap().to_vec());
    assert_eq!(store.call(Request::Delete { segment: segment(0) }), Reply::Deleted);
    assert_eq!(store.call(create(0)), Reply::Created);
    let stopped = store.stop([]);
    for bytes in old {
        let mut disk = stopped.clone();
        assert!(disk.put_file(&log(0), bytes));
        assert_eq!(torn_end(&mut start(disk), 0), None);
    }
}

#[test]
fn torn_journal_record_does_not_count_if_the_log_has_its_frames() {
    let mut store = with_one_frame_each(4);
    (1..3).for_each(|offset| drop(store.call_batch((0..4).map(|range| append(range, offset)))));
    // This is too large for the journal, so its flush writes the journaled frame back.
    store.append(segment(0), &[7; 40_000]).expect("a healthy disk");
    assert!(store.disk.corrupt("journal/a.log", 1024 + 170, &[1]));
    let mut store = store.after_power_loss();
    assert_eq!([0, 1].map(|range| torn_end(&mut store, range)), [None, Some(3 * FRAME)]);
}

#[test]
fn missing_files_are_reported_once_and_one_is_enough() {
    let stopped = with_one_frame_each(2).stop([]);
    for removed in [&FILES[..1], &FILES[1..], &FILES[..]] {
        let mut disk = stopped.clone();
        let has_one = removed.len() == 1;
        removed.iter().for_each(|path| disk.remove_all(path));
        assert!(disk.corrupt(&log(0), 80, &[1]));
        let store = start(disk);
        assert_eq!(
            store.log_events,
            [if has_one { LogEvent::StateLogDegraded } else { LogEvent::StateLogLost }]
        );
        let mut store = store.after_power_loss();
        assert_eq!(store.log_events, []);
        assert_eq!((recovered(&mut store, 0).1, recovered(&mut store, 1)), (has_one, (1, false)));
    }
}

#[test]
fn failing_repair_never_touches_the_intact_file() {
    for [removed, intact] in [FILES, [FILES[1], FILES[0]]] {
        let mut disk = with_one_frame_each(2).stop([]);
        disk.remove_all(removed);
        let before = disk.bytes(intact, Layer::Cached).unwrap().to_vec();
        disk.inject(Injection {
            skip: 1,
            times: u32::MAX,
            ..Injection::next(StepClass::Write, ErrorKind::Io)
        });
        let mut store = start(disk);
        store.idle();
        assert!(store.gauges().state_log_failing);
        assert_eq!(store.disk.bytes(intact, Layer::Cached).unwrap(), before);
    }
}

#[test]
fn replica_removed_or_emptied_is_missing_until_it_is_deleted() {
    let mut disk = crash_after_tick(with_one_frame_each(2));
    disk.remove_all(layout::dir(segment(0)).as_str());
    disk.remove_all(&layout::meta(segment(1)).to_string());
    disk.remove_all(&log(1));
    let mut store = start(crash_after_tick(start(disk)));
    for segment in [0, 1].map(segment) {
        let reply = store.call(Request::Fence { segment, epoch: Epoch(2) });
        assert!(matches!(reply, Reply::Failed(Error::Damaged(_))), "{reply:?}");
        assert_eq!(store.call(Request::Delete { segment }), Reply::Deleted);
    }
    assert_eq!(start(crash_after_tick(store)).store.missing_replicas().count(), 0);
}

/// Damage to the files can bring old entries back.
#[test]
fn old_entries_do_not_apply_to_truncated_or_rebuilt_replicas() {
    let old = with_one_frame_each(3).stop([]);
    let mut store = StoreHarness::start(old.clone(), &Config { seed: 1, ..config() });
    store.call(Request::Seal { segment: segment(0), end: Offset::ZERO, at: WallTime(1) });
    store.call(Request::Delete { segment: segment(1) });
    store.create(segment(1));
    let mut disk = store.stop([]);
    FILES
        .iter()
        .for_each(|path| assert!(disk.put_file(path, old.bytes(path, Layer::Durable).unwrap().into())));
    let mut store = start(crash_after_tick(start(disk)));
    assert_eq!([0, 1].map(|range| recovered(&mut store, range)), [(0, false); 2]);
    assert_eq!(store.store.missing_replicas().count(), 0);
}

#[test]
fn full_volume_takes_checkpoints_in_the_space_that_the_files_have() {
    let mut store = with_one_frame_each(10);
    store.disk.faults_mut().capacity_bytes = Some(0);
    for offset in 1..4 {
        (0..10)
            .for_each(|range| assert!(matches!(store.call(append(range, offset)), Reply::Appended { .. })));
        store.tick(TICK);
        assert!(!store.gauges().state_log_failing);
    }
    assert!(store.disk.corrupt(&log(9), 3 * FRAME + 80, &[1]));
    assert_eq!(recovered(&mut store.after_power_loss(), 9), (4, true));
}

#[test]
fn failed_write_is_logged_once_and_retried() {
    let mut store = with_one_frame_each(1);
    for is_read_only in [true, true, false] {
        store.disk.set_read_only(is_read_only);
        store.idle();
        assert_eq!(store.gauges().state_log_failing, is_read_only);
    }
    assert!(matches!(store.log_events[..], [LogEvent::StateLogFailed { .. }]));
    assert!(store.disk.corrupt(&log(0), 80, &[1]));
    assert_eq!(recovered(&mut store.after_power_loss(), 0), (1, true));
}

#[test]
fn files_shrink_when_replicas_are_deleted_or_released() {
    let len = |store: &StoreHarness| store.disk.bytes(FILES[0], Layer::Durable).unwrap().len();
    let mut store = with_one_frame_each(20);
    store.tick(TICK);
    let peak = len(&store);
    store.call_batch((1..10).map(|range| Request::Delete { segment: segment(range) }));
    store.call_batch((10..20).map(segment).map(|segment| Request::Seal {
        segment,
        end: Offset(1),
        at: WallTime(1),
    }));
    store.write_meta_files();
    store.store.release_entries(&|_| true, &mut Vec::new());
    for offset in 1..200 {
        store.call(append(0, offset));
        store.tick(TICK);
        assert!(len(&store) <= peak);
    }
    assert!(len(&store) < peak / 5);
}

#[test]
fn restart_fences_and_seals_share_their_fsyncs_and_copy_meta_waits_for_the_burst() {
    let disk = crash_after_tick(with_one_frame_each(200));
    let syncs = |disk: &SimDisk| disk.counts().syncs + disk.counts().dir_syncs;
    let before = syncs(&disk);
    let mut store = start(disk);
    assert!(syncs(&store.disk) - before < 20, "the log vouches for every copy.meta");
    store.call_batch((0..200).map(fence));
    store.call_batch((0..200).map(|range| seal(range, 1)));
    // `copy.meta` would take 800. Groups are small here, because an fsync is as quick as any other call.
    assert!(syncs(&store.disk) - before < 300, "{}", syncs(&store.disk) - before);
    let before = syncs(&store.disk);
    store.call_batch((200..400).map(create));
    assert!(syncs(&store.disk) - before < 300, "one for each directory: {}", syncs(&store.disk) - before);
    let sealed = |disk: &SimDisk| (0..200).filter_map(|range| meta_file(disk, range)?.sealed_at).count();
    store.tick(TICK);
    assert_eq!(sealed(&store.disk), 4);
    // No entry may go before `copy.meta` has its seal.
    store.store.release_entries(&|_| true, &mut Vec::new());
    let mut store = start(crash_after_tick(store));
    store.write_meta_files();
    assert_eq!(sealed(&store.disk), 200);
    assert!((200..400).all(|range| meta_file(&store.disk, range).is_some()));
}

#[test]
fn no_damage_to_both_files_lets_a_primary_append_after_a_fence_or_seal() {
    let mut store = with_one_frame_each(3);
    [fence(0), seal(1, 1), seal(2, 0), create(3), fence(3)].into_iter().for_each(|it| drop(store.call(it)));
    assert_eq!([0, 3].map(|range| meta_file(&store.disk, range).map(|meta| meta.epoch.0)), [Some(1), None]);
    store.disk.crash();
    let intact = store.disk.bytes(FILES[0], Layer::Durable).unwrap();
    for at in (0..intact.len()).step_by(RECORD_BYTES / 2) {
        let mut flipped = intact.to_vec();
        let mut zeroed = intact.to_vec();
        flipped[at] ^= 1;
        zeroed[at..].fill(0);
        for damaged in [flipped, zeroed, intact[..at].to_vec()] {
            let mut disk = store.disk.clone();
            FILES.iter().for_each(|path| assert!(disk.put_file(path, damaged.clone())));
            let store = start(disk);
            assert_eq!(store.log_events, [LogEvent::StateLogLost], "byte {at}");
            // The second startup finds a repaired log.
            let mut store = store.after_power_loss();
            for (range, end) in [(0, 1), (1, 1), (2, 0), (3, 0)] {
                let reply = store.call(append(range, end));
                assert!(
                    matches!(reply, Reply::Failed(Error::Fenced { .. } | Error::Sealed { .. })),
                    "{reply:?}"
                );
                assert_eq!(recovered(&mut store, range), (end, false));
                assert!(matches!(store.call(seal(range, end)), Reply::Sealed(_)));
            }
        }
    }
}

#[test]
fn replica_that_only_a_lost_log_described_never_passes_for_an_empty_one() {
    let mut store = with_one_frame_each(0);
    store.call_batch([create(0), append(0, 0)]);
    FILES.iter().for_each(|path| store.disk.remove_all(path));
    let mut store = store.after_power_loss().after_power_loss();
    assert!(matches!(store.call(fence(0)), Reply::Failed(Error::Damaged(_))));
    assert!(store.disk.bytes(&log(0), Layer::Durable).is_some());
}

#[test]
fn changes_fall_back_on_copy_meta_when_the_log_fails() {
    for (request, range) in [(fence(0), 0), (seal(0, 1), 0)] {
        let mut store = with_one_frame_each(1);
        let before = meta_file(&store.disk, range);
        let path = Name::new(FILES[1]).map(|name| Path { dir: None, name });
        store.disk.inject(Injection {
            path,
            times: u32::MAX,
            ..Injection::next(StepClass::Sync, ErrorKind::Io)
        });
        assert!(!matches!(store.call(request), Reply::Failed(_)));
        assert_ne!(meta_file(&store.disk, range), before);
    }
}

/// Nothing else would tell a replica that was removed by hand from one that never existed.
#[test]
fn no_creation_succeeds_without_its_entry() {
    let mut store = with_one_frame_each(1);
    let path = Name::new(FILES[1]).map(|name| Path { dir: None, name });
    store.disk.inject(Injection { path, times: u32::MAX, ..Injection::next(StepClass::Sync, ErrorKind::Io) });
    for range in [1, 2] {
        assert!(matches!(store.call(create(range)), Reply::Failed(Error::Storage(_))));
        assert!(matches!(store.call(append(range, 0)), Reply::Failed(_)));
    }
    store.disk.clear_injections();
    assert!(matches!(store.call(create(3)), Reply::Created));
    assert!(meta_file(&store.disk, 3).is_some(), "the log still counted as failing");
    store.disk.crash();
    store.disk.remove_all(layout::dir(segment(3)).as_str());
    assert!(start(store.disk).store.is_missing(segment(3)));
}

#[test]
fn replica_that_is_removed_together_with_the_state_log_is_still_missed() {
    let mut store = with_one_frame_each(1);
    store.idle();
    store.idle();
    for path in [FILES[0], FILES[1], layout::dir(segment(0)).as_str()] {
        store.disk.remove_all(path);
    }
    // The server fails writes to removed files: here the append, and then the state log's.
    store.disk.inject(Injection { times: 2, ..Injection::next(StepClass::Write, ErrorKind::NotFound) });
    assert!(matches!(store.call(append(0, 1)), Reply::Failed(_)));
    store.call_batch([]);
    assert!(store.after_power_loss().store.is_missing(segment(0)));
}
