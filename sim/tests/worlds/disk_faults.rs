//! Fault injection in the simulated disk: I/O errors, full and read-only volumes, corruption and contract
//! violations.

use malachi_sim::disk::{
    Chance, ContractViolations, EntryKind, Faults, INODE_BYTES, Injection, Layer, SimDisk, StepClass,
};
use storage::disk::{ErrorKind, FileId, Output, Step};

use crate::common::{DiskHarness, name, path_in, root_path, write};

fn healthy(seed: u64) -> DiskHarness {
    DiskHarness::new(SimDisk::new(seed, Faults::none()))
}

impl DiskHarness {
    #[track_caller]
    fn assert_fails(&mut self, kind: ErrorKind, step: usize, steps: Vec<Step>) {
        let error = self.run(steps).expect_err("the job cannot succeed");
        assert_eq!((error.kind, error.step), (kind, step), "{error}");
    }

    #[track_caller]
    fn length(&self, path: &str) -> usize {
        self.disk.bytes(path, Layer::Cached).expect("the file is there").len()
    }
}

/// The scheduler may put all four jobs under the one fsync that fails.
#[test]
fn failed_sync_fails_every_job_that_shares_it() {
    let mut shared = 0;
    for seed in 0..100 {
        let mut run = healthy(seed);
        let file = run.create(&root_path("f"), b"");
        run.run_ok(vec![Step::SyncDir(None)]);
        run.disk.inject(Injection::next(StepClass::Sync, ErrorKind::Io));
        let ids: Vec<_> =
            (0..4).map(|at| run.submit(vec![write(file, at, b"x"), Step::Sync(file)])).collect();
        let mut kinds = Vec::new();
        for id in ids {
            let completion = storage::disk::Disk::wait(&mut run.disk).expect("four jobs");
            assert_eq!(completion.job, id);
            kinds.push(completion.result.expect_err("no sync succeeded").kind);
        }
        assert_eq!(kinds[0], ErrorKind::Io, "seed {seed}");
        assert!(kinds.iter().all(|kind| matches!(kind, ErrorKind::Io | ErrorKind::Poisoned)));
        shared += usize::from(kinds[3] == ErrorKind::Io);
    }
    assert!((1..100).contains(&shared), "some seeds share one sync among all four, some do not: {shared}");
}

/// A failed fsync drops the dirty pages. Neither a retry nor another handle can make them durable.
#[test]
fn failed_sync_cannot_be_retried() {
    let mut lost = 0;
    let mut kept = 0;
    let mut cache_diverged = 0;
    for seed in 0..200 {
        let mut run = healthy(seed);
        let file = run.create(&root_path("f"), b"old");
        let other = run.open(&root_path("f"));
        run.run_ok(vec![Step::Sync(file), Step::SyncDir(None), write(file, 0, b"new")]);
        run.disk.inject(Injection::next(StepClass::Sync, ErrorKind::Io));
        run.assert_fails(ErrorKind::Io, 0, vec![Step::Sync(file)]);
        run.assert_fails(ErrorKind::Poisoned, 0, vec![Step::Sync(file)]);
        run.assert_fails(ErrorKind::Poisoned, 0, vec![write(file, 0, b"NEW")]);
        run.assert_fails(ErrorKind::Io, 0, vec![Step::Sync(other)]);
        run.assert_fails(ErrorKind::Poisoned, 0, vec![Step::Sync(other)]);
        let cached = run.read(file);
        run.run_ok(vec![Step::Close(file)]);
        let file = run.open(&root_path("f"));
        let durable = run.read(file);
        assert_eq!(Some(&durable[..]), run.disk.bytes("f", Layer::Durable), "seed {seed}");
        run.run_ok(vec![Step::Sync(file)]);
        run.disk.crash();
        assert_eq!(run.disk.bytes("f", Layer::Cached), Some(&durable[..]), "seed {seed}");
        lost += usize::from(durable == "old");
        kept += usize::from(durable == "new");
        cache_diverged += usize::from(cached != durable);
    }
    assert!(lost > 0 && kept > 0 && cache_diverged > 0, "{lost} {kept} {cache_diverged}");
}

#[test]
fn failed_write_may_apply_any_prefix() {
    let mut lengths = types::collections::SortedSet::new();
    for seed in 0..100 {
        let mut run = healthy(seed);
        let file = run.create(&root_path("f"), b"");
        run.disk.inject(Injection::next(StepClass::Write, ErrorKind::Io));
        run.assert_fails(ErrorKind::Io, 0, vec![write(file, 0, b"abcd"), Step::Sync(file)]);
        run.assert_fails(ErrorKind::Poisoned, 0, vec![Step::Sync(file)]);
        lengths.insert(run.length("f"));
        assert!(b"abcd".starts_with(&run.read(file)), "reading stays possible");
    }
    assert_eq!(lengths.into_iter().collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
}

#[test]
fn a_failed_read_poisons_nothing() {
    let mut run = healthy(1);
    let file = run.create(&root_path("f"), b"abc");
    run.disk
        .inject(Injection { path: Some(root_path("f")), ..Injection::next(StepClass::Read, ErrorKind::Io) });
    run.assert_fails(ErrorKind::Io, 0, vec![Step::Read { file, at: 0, len: 3 }]);
    assert_eq!(run.read(file), "abc");
    run.run_ok(vec![write(file, 0, b"A"), Step::Sync(file)]);
}

#[test]
fn injection_fires_only_on_the_matching_step() {
    let mut run = healthy(1);
    let a = run.create(&root_path("a"), b"");
    let b = run.create(&root_path("b"), b"");
    let injection = Injection {
        path: Some(root_path("b")),
        skip: 1,
        ..Injection::next(StepClass::Sync, ErrorKind::Full)
    };
    run.disk.inject(injection);
    run.run_ok(vec![Step::Sync(a), Step::Sync(b), Step::Sync(a)]);
    run.assert_fails(ErrorKind::Full, 1, vec![Step::Sync(a), Step::Sync(b)]);
    let b = run.open(&root_path("b"));
    run.run_ok(vec![Step::Sync(b)]);
    run.disk.inject(Injection { times: u32::MAX, ..Injection::next(StepClass::SyncDir, ErrorKind::Io) });
    run.assert_fails(ErrorKind::Io, 0, vec![Step::SyncDir(None)]);
    run.disk.clear_injections();
    run.assert_fails(ErrorKind::Poisoned, 0, vec![Step::SyncDir(None)]);
    run.disk.kill();
    run.run_ok(vec![Step::SyncDir(None)]);
}

/// A write to a nearly full volume stores what fits and then fails.
#[test]
fn full_volume_recovers_after_a_removal() {
    let mut run = healthy(1);
    run.disk.faults_mut().capacity_bytes = Some(3 * INODE_BYTES + 1000);
    let a = run.create(&root_path("a"), &[1; 600]);
    let b = run.create(&root_path("b"), b"");
    run.run_ok(vec![Step::Sync(a), Step::Sync(b), Step::SyncDir(None)]);
    run.assert_fails(ErrorKind::Full, 0, vec![write(b, 0, &[2; 500]), Step::Sync(b)]);
    assert_eq!(run.length("b"), 400, "what fits is written");
    run.run_ok(vec![write(a, 0, &[3; 600]), Step::Sync(a)]);
    run.assert_fails(ErrorKind::Poisoned, 0, vec![Step::Sync(b)]);
    run.assert_fails(ErrorKind::Full, 0, vec![Step::Create { file: FileId(900), path: root_path("c") }]);
    run.assert_fails(ErrorKind::Full, 0, vec![Step::CreateDir(name("d"))]);
    run.run_ok(vec![Step::Close(a), Step::Remove(root_path("a")), Step::SyncDir(None), Step::Close(b)]);
    let b = run.open(&root_path("b"));
    run.run_ok(vec![write(b, 0, &[2; 500]), Step::Sync(b)]);
    assert_eq!(run.length("b"), 500);
}

#[test]
fn a_read_only_volume_can_be_read() {
    let mut run = healthy(1);
    let file = run.create(&root_path("f"), b"abc");
    run.run_ok(vec![Step::Sync(file), Step::SyncDir(None)]);
    run.disk.set_read_only(true);
    run.assert_fails(ErrorKind::ReadOnly, 0, vec![write(file, 0, b"x")]);
    run.assert_fails(ErrorKind::Poisoned, 0, vec![Step::Sync(file)]);
    for step in [
        Step::CreateDir(name("d")),
        Step::Create { file: FileId(900), path: root_path("g") },
        Step::Rename { from: root_path("f"), to: root_path("g") },
        Step::Remove(root_path("f")),
    ] {
        run.assert_fails(ErrorKind::ReadOnly, 0, vec![step]);
    }
    let file = run.open(&root_path("f"));
    assert_eq!(run.read(file), "abc");
    run.disk.set_read_only(false);
    run.run_ok(vec![write(file, 0, b"x"), Step::Sync(file)]);
}

#[test]
fn random_faults_hit_only_their_step_class() {
    let often = Chance::one_in(4);
    let steps = |file| {
        [
            (StepClass::Read, Step::Read { file, at: 0, len: 3 }),
            (StepClass::Write, write(file, 0, b"x")),
            (StepClass::Write, Step::Truncate { file, len: 2 }),
            (StepClass::Sync, Step::Sync(file)),
            (StepClass::Namespace, Step::CreateDir(name("d"))),
            (StepClass::List, Step::List(None)),
        ]
    };
    for class in [StepClass::Read, StepClass::Write, StepClass::Sync, StepClass::Namespace] {
        let mut failures = 0;
        for seed in 0..100 {
            for (step_class, step) in steps(FileId(101)) {
                let mut run = healthy(seed);
                run.create(&root_path("f"), b"abc");
                let faults = run.disk.faults_mut();
                match class {
                    StepClass::Read => faults.read_error = often,
                    StepClass::Write => faults.write_error = often,
                    StepClass::Sync => faults.sync_error = often,
                    StepClass::SyncDir | StepClass::Open | StepClass::Namespace | StepClass::List => {
                        faults.namespace_error = often
                    }
                }
                let failed = run.run(vec![step]).is_err();
                let expected =
                    step_class == class || (step_class, class) == (StepClass::List, StepClass::Namespace);
                assert!(!failed || expected, "{step_class:?} failed due to a {class:?} fault");
                failures += usize::from(failed);
            }
        }
        assert!(failures > 5, "{class:?} failed {failures} times");
    }
}

#[test]
fn out_of_band_damage_is_exact_and_durable() {
    let mut run = healthy(1);
    run.run_ok(vec![Step::CreateDir(name("d")), Step::SyncDir(None)]);
    let file = run.create(&path_in("d", "f"), &[0; 100]);
    run.run_ok(vec![Step::Sync(file), Step::SyncDir(Some(name("d")))]);
    assert!(run.disk.flip_bit(&path_in("d", "f"), 7, 3));
    assert!(!run.disk.flip_bit(&path_in("d", "f"), 100, 0), "past the end");
    assert!(!run.disk.flip_bit(&root_path("f"), 0, 0), "no such file");
    assert_eq!(run.read(file)[7], 8);
    let flip = run.disk.flip_random_durable(|path| path.ends_with("/f")).expect("one file has bytes");
    assert_eq!(flip.path, "d/f");
    assert_eq!(run.disk.flip_random_durable(|path| path == "g"), None);
    assert!(run.disk.truncate_file("d/f", 50));
    assert!(run.disk.put_file("d/Foreign Name", b"?".to_vec()));
    assert!(!run.disk.put_file("missing/f", Vec::new()));
    run.disk.put_dir("lost+found");
    run.disk.crash();
    assert_eq!(run.length("d/f"), 50);
    assert_eq!(run.names(), "d d/Foreign Name d/f lost+found");
    run.disk.remove_all("d");
    assert_eq!(
        run.disk.list(Layer::Durable).into_iter().collect::<Vec<_>>(),
        [("lost+found".into(), EntryKind::Dir)]
    );
    run.disk.wipe();
    assert_eq!(run.names(), "");
    run.create(&root_path("f"), b"works");
}

#[test]
fn newer_write_overwrites_corruption() {
    let mut run = healthy(1);
    let file = run.create(&root_path("f"), b"old");
    run.run_ok(vec![Step::Sync(file), Step::SyncDir(None), write(file, 0, b"new")]);
    assert!(run.disk.flip_bit(&root_path("f"), 1, 0));
    assert_eq!(run.read(file), "new");
    run.run_ok(vec![Step::Sync(file)]);
    assert_eq!(run.disk.bytes("f", Layer::Durable), Some(&b"new"[..]));
}

/// The violations must really break the contract, or they could not test the checkers.
#[test]
fn contract_violations_lose_synced_data() {
    let loses_data = |violations: ContractViolations| {
        (0..50).any(|seed| {
            let mut run = healthy(seed);
            *run.disk.contract_violations_mut() = violations;
            let file = run.create(&root_path("f"), b"synced");
            run.run_ok(vec![Step::Sync(file), Step::SyncDir(None)]);
            run.disk.crash();
            run.disk.bytes("f", Layer::Cached) != Some(&b"synced"[..])
        })
    };
    assert!(!loses_data(ContractViolations::default()));
    assert!(loses_data(ContractViolations { ignore_sync: true, ..ContractViolations::default() }));
    assert!(loses_data(ContractViolations { ignore_sync_dir: true, ..ContractViolations::default() }));
}

/// On Linux, a file reopened after a failed fsync may still show data that is not on disk.
#[test]
fn stale_reopen_reads_cached_data() {
    let diverged = (0..50).any(|seed| {
        let mut run = healthy(seed);
        run.disk.contract_violations_mut().stale_reopen = true;
        let file = run.create(&root_path("f"), b"new");
        run.run_ok(vec![Step::SyncDir(None)]);
        run.disk.inject(Injection::next(StepClass::Sync, ErrorKind::Io));
        run.assert_fails(ErrorKind::Io, 0, vec![Step::Sync(file)]);
        let file = run.open(&root_path("f"));
        assert_eq!(run.run(vec![Step::Sync(file)]), Ok(Output::Done));
        Some(&run.read(file)[..]) != run.disk.bytes("f", Layer::Durable)
    });
    assert!(diverged);
}

#[test]
fn counters_track_operations() {
    let mut run = healthy(1);
    let file = run.create(&root_path("f"), b"abc");
    run.run_ok(vec![Step::Zero { file, at: 3, len: 7 }, Step::Sync(file), Step::SyncDir(None)]);
    run.read(file);
    run.disk.crash();
    let counts = run.disk.counts();
    assert_eq!((counts.writes, counts.write_bytes), (2, 10));
    assert_eq!((counts.syncs, counts.dir_syncs, counts.reads), (1, 1, 1));
    assert_eq!((counts.crashes, counts.kills, counts.failures), (1, 0, 0));
}
