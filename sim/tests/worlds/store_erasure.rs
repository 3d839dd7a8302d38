//! The records of a deleted replica leave the journal and recycled logs, and the erasure harms no other replica.

use std::time::Duration;

use malachi_sim::disk::{Faults, Injection, Layer, SimDisk, StepClass};
use malachi_sim::store::harness::{StoreHarness, batch};
use storage::disk::{ErrorKind, Name, Path};
use storage::segment::layout;
use storage::store::{Config, Error, LogEvent, Request};
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};

const SECRET: &[u8] = b"a value that must go";
const PERIOD: Duration = Duration::from_secs(40);
const KEPT: SegmentId = segment(0);

const fn segment(seq: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TopicId(0xe7a5e), seq: RangeSeq(0) }, seq: SegmentSeq(seq) }
}

fn files_with_secret(store: &StoreHarness) -> Vec<String> {
    let has_secret = |path: &String| {
        let bytes = store.disk.bytes(path, Layer::Cached).unwrap_or_default();
        bytes.windows(SECRET.len()).any(|window| window == SECRET)
    };
    store.disk.list(Layer::Cached).keys().filter(|path| has_secret(path)).cloned().collect()
}

/// The secret is in both journal files, in a recycled log, and in the log that `KEPT` reuses for its one record.
fn store_after_deletions(seed: u64) -> StoreHarness {
    let config = Config {
        erasure_period: PERIOD,
        preallocate_bytes: (0, 0),
        prealloc_file_bytes: 0,
        prealloc_chunk_bytes: 1500,
        block_bytes: 1,
        recycled_bytes_min: 1,
        journal_bytes: 4096,
        journal_replicas_min: 1,
        ..Config::default()
    };
    let mut store = StoreHarness::start(SimDisk::new(seed, Faults::none()), &config);
    for segment in [segment(1), segment(2)] {
        store.create(segment);
        for _ in 0..15 {
            store.append(segment, SECRET).expect("a healthy disk");
        }
        store.tick(Duration::ZERO);
        store.tick(Duration::ZERO);
        store.call(Request::Delete { segment });
    }
    store.call(Request::Create {
        segment: KEPT,
        base: Offset::ZERO,
        epoch: Epoch(1),
        expect_full: true,
        rebuilding: false,
    });
    store.append(KEPT, b"kept").expect("a healthy disk");
    let files = files_with_secret(&store);
    assert_eq!(files.len(), 4, "{files:?}");
    store
}

fn assert_intact(store: &mut StoreHarness, count: usize) {
    let (payloads, error) = store.read_all(KEPT);
    assert!(payloads.len() == count && matches!(error, Error::EndOfData { .. }), "{payloads:?} {error}");
}

#[test]
fn deleted_records_leave_a_journal_that_fills_slowly_and_is_never_idle() {
    let config = Config {
        erasure_period: PERIOD,
        journal_bytes: 1 << 20,
        // Flushes that last for a tick must not count as stalls.
        volume_window: 100 * PERIOD,
        ..Config::default()
    };
    let mut store = StoreHarness::start(SimDisk::new(1, Faults::none()), &config);
    let append = |seq, offset, payload: &[u8]| Request::Append {
        segment: segment(seq),
        epoch: Epoch(1),
        batches: vec![batch(segment(seq), Offset(offset), 1, payload)],
    };
    for seq in 0..=8 {
        store.create(segment(seq));
    }
    for offset in 0..3 {
        store.call_batch((0..=8).map(|seq| append(seq, offset, if seq == 8 { SECRET } else { b"kept" })));
    }
    store.call(Request::Delete { segment: segment(8) });
    assert!(!files_with_secret(&store).is_empty());
    for offset in 3..23 {
        // Two flushes are in flight at the tick, and every replica has something to send.
        for seq in 0..8 {
            store.send(append(seq, 2 * offset - 3, b"kept"));
        }
        for seq in 0..8 {
            store.send(append(seq, 2 * offset - 2, b"kept"));
        }
        store.send_tick(PERIOD / 20);
        store.call_batch([]);
    }
    assert_eq!(files_with_secret(&store), [""; 0]);
}

#[test]
fn deleted_records_leave_every_file_of_an_idle_or_busy_store() {
    for appends_per_tick in [0, 1, 20] {
        let mut store = store_after_deletions(1);
        for _ in 0..20 {
            for _ in 0..appends_per_tick {
                store.append(KEPT, b"kept").expect("a healthy disk");
            }
            store.tick(PERIOD / 20);
        }
        assert_eq!(files_with_secret(&store), [""; 0], "{appends_per_tick}");
        assert_intact(&mut store.after_power_loss(), 1 + 20 * appends_per_tick);
    }
}

#[test]
fn power_loss_at_any_step_loses_nothing_and_the_next_process_erases() {
    for steps in 0..60 {
        let mut store = store_after_deletions(steps);
        store.send_tick(PERIOD / 4);
        for _ in 0..steps {
            store.step();
        }
        let mut store = store.after_power_loss();
        for _ in 0..20 {
            store.tick(PERIOD / 20);
        }
        assert_eq!(files_with_secret(&store), [""; 0], "after {steps} steps");
        assert_intact(&mut store, 1);
    }
}

#[test]
fn erasure_that_fails_is_repeated_without_a_restart() {
    let journal = |name| Path { dir: Name::new("journal"), name: Name::new(name).expect("a valid name") };
    for path in [journal("a.log"), journal("b.log"), layout::log(KEPT, Offset::ZERO)] {
        for class in [StepClass::Write, StepClass::Sync] {
            let mut store = store_after_deletions(1);
            // After the write-back, only the erasure writes these files.
            (0..3).for_each(|_| store.tick(Duration::ZERO));
            // The first removal of the journal fails too.
            for (class, path) in [(class, path.clone()), (StepClass::Namespace, journal("b.log"))] {
                store.disk.inject(Injection { path: Some(path), ..Injection::next(class, ErrorKind::Io) });
            }
            (0..40).for_each(|_| store.tick(PERIOD / 20));
            store.disk.clear_injections();
            let events = &store.log_events;
            let label = format!("{class:?} of {path}: {events:?}");
            assert!(events.iter().any(|it| matches!(it, LogEvent::ErasureFailed { .. })), "{label}");
            assert_eq!(files_with_secret(&store), [""; 0], "{label}");
            assert_intact(&mut store.after_power_loss(), 1);
        }
    }
}
