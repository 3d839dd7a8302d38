//! Tests of fsync sharing and I/O failures. `/dev/full` fails writes, `/dev/null` fails fsyncs, and a sealed
//! memfd fails writes past its end.

mod accounting;
mod direct;
mod links;
mod metadata_io;

use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Instant;

use bytes::Bytes;
use rustix::fs::{MemfdFlags, Mode, OFlags, SealFlags};
use storage::disk::scheduler::Batch;
use storage::disk::{Completion, DiskJob, ErrorKind, FileId, JobId, Name, Output, Path, Step};
use tempfile::TempDir;

use super::file::OpenFile;
use super::volume::{Shared, Volume};
use super::writer::Writer;
use super::{Options, RealDisk, Snapshot, root};

fn path(name: &str) -> Path {
    Path { dir: None, name: Name::new(name).expect("the name is valid") }
}

fn write(file: FileId, at: u64, content: &[u8]) -> Step {
    Step::Write { file, at, data: vec![Bytes::copy_from_slice(content)] }
}

fn device(path: &str) -> OwnedFd {
    rustix::fs::open(path, OFlags::RDWR, Mode::empty()).expect("the device exists")
}

/// The largest unit in which the kernel copies a write. Each unit succeeds or fails as a whole.
const CHUNK: usize = 2 << 20;

/// A file of two chunks that cannot grow.
fn sealed_file() -> OwnedFd {
    let fd = rustix::fs::memfd_create("page", MemfdFlags::ALLOW_SEALING).expect("memfd is supported");
    rustix::fs::ftruncate(&fd, 2 * CHUNK as u64).expect("the memfd can be resized");
    rustix::fs::fcntl_add_seals(&fd, SealFlags::GROW).expect("sealing was allowed");
    fd
}

/// A job's result, with an error reduced to its kind and step index.
type Outcome = Result<Output, (ErrorKind, usize)>;

const DONE: Outcome = Ok(Output::Done);

/// A volume driven synchronously, without threads.
struct Fixture {
    writer: Writer,
    root: TempDir,
}

impl Fixture {
    fn new() -> Self {
        Self::with_direct_io(false)
    }

    fn with_direct_io(direct: bool) -> Self {
        let root = tempfile::tempdir().expect("a temporary directory can be created");
        let opened = root::open(root.path()).expect("the directory can be opened");
        let volume = Volume::new(Arc::new(Shared::new(opened, direct, 1 << 20)), 0);
        Self { writer: Writer { volume, sync_pool: Arc::default() }, root }
    }

    fn counters(&self) -> Snapshot {
        self.writer.volume.shared.counters.snapshot()
    }

    fn register(&self, file: FileId, fd: OwnedFd) {
        self.writer.volume.register(file, OpenFile::new(fd, path(&format!("f{}", file.0)), false));
    }

    fn create(&mut self, file: FileId) {
        let outcome = self.run(vec![vec![Step::Create { file, path: path(&format!("f{}", file.0)) }]]);
        assert_eq!(outcome, [DONE]);
    }

    /// Runs `jobs` as if they were all queued at once.
    fn run(&mut self, jobs: Vec<Vec<Step>>) -> Vec<Outcome> {
        let numbered = (0..).zip(jobs).map(|(id, steps)| DiskJob { id: JobId(id), steps });
        let mut queued: VecDeque<_> = numbered.collect();
        let done = Mutex::new(Vec::new());
        while !queued.is_empty() {
            let complete = |completion: Completion| done.lock().expect("no panic").push(completion);
            let count = queued.len();
            self.writer.run(Batch::take(&mut queued, count), &complete);
        }
        let done = done.into_inner().expect("no panic");
        assert!(done.iter().map(|completion| completion.job.0).eq(0..done.len() as u64), "out of order");
        done.into_iter().map(|done| done.result.map_err(|error| (error.kind, error.step))).collect()
    }

    fn content(&mut self, file: FileId) -> Bytes {
        match self.run(vec![vec![Step::Read { file, at: 0, len: 1 << 30 }]]).remove(0) {
            Ok(Output::Data(data)) => data,
            other => panic!("unexpected read result: {other:?}"),
        }
    }
}

const A: FileId = FileId(1);
const B: FileId = FileId(2);

#[test]
fn queued_appends_share_one_write_and_one_fsync() {
    let mut fixture = Fixture::new();
    fixture.create(A);
    fixture.create(B);
    let before = fixture.counters();
    let mut jobs: Vec<_> = (0..50).map(|at| vec![write(A, at * 3, b"abc"), Step::Sync(A)]).collect();
    jobs.insert(20, vec![write(B, 0, b"b"), write(B, 1, b"b"), Step::Sync(B)]);
    jobs.insert(21, vec![Step::Zero { file: B, at: 2, len: 5 }, Step::Sync(B)]);
    assert!(fixture.run(jobs).iter().all(|outcome| *outcome == DONE));
    let after = fixture.counters();
    assert_eq!((after.flushes - before.flushes, after.flushed_jobs - before.flushed_jobs), (1, 52));
    assert_eq!((after.write_calls - before.write_calls, after.syncs - before.syncs), (2, 2));
    assert_eq!(after.written_bytes - before.written_bytes, 150 + 2 + 5);
    assert_eq!(fixture.content(A), "abc".repeat(50));
    assert_eq!(fixture.content(B), "bb\0\0\0\0\0");
}

#[test]
fn only_durable_data_flushes_are_timed() {
    let mut fixture = Fixture::new();
    fixture.create(A);
    fixture.register(B, device("/dev/full"));
    for (steps, timed) in [
        (vec![write(A, 0, b"a")], 0),
        (vec![Step::Zero { file: A, at: 1, len: 5 }, Step::Sync(A)], 0),
        (vec![write(B, 0, b"b"), Step::Sync(B)], 0),
        (vec![write(A, 1, b"a"), Step::Sync(A)], 1),
    ] {
        fixture.run(vec![steps]);
        assert_eq!(fixture.counters().flush_durations.get_sample_count(), timed);
    }
}

#[test]
fn completion_of_a_write_says_how_long_the_disk_had_it() {
    let root = tempfile::tempdir().expect("a temporary directory can be created");
    let (sender, completions) = mpsc::channel();
    let on_complete = move |completion: Completion| {
        sender.send((completion.took, Instant::now())).expect("the test is waiting");
    };
    let disk =
        RealDisk::open(root.path(), &Options::default(), on_complete).expect("the directory can be opened");
    let steps = vec![Step::Create { file: A, path: path("a") }, write(A, 0, b"a"), Step::Sync(A)];
    let submitted_at = Instant::now();
    disk.submit(DiskJob { id: JobId(1), steps });
    let (took, completed_at) = completions.recv().expect("the job completes");
    assert!(took.is_some_and(|took| took <= completed_at - submitted_at), "{took:?}");
}

#[test]
fn full_device_fails_only_its_own_jobs() {
    let mut fixture = Fixture::new();
    fixture.register(A, device("/dev/full"));
    fixture.create(B);
    let outcomes = fixture.run(vec![
        vec![write(B, 0, b"b"), Step::Sync(B)],
        vec![write(A, 0, b"a"), Step::Sync(A)],
        vec![write(A, 1, b"a"), Step::Sync(A)],
        vec![write(B, 1, b"b"), write(A, 2, b"a"), Step::Sync(B)],
        vec![Step::Zero { file: A, at: 0, len: 1 }, Step::Sync(A)],
        vec![write(B, 2, b"b"), Step::Sync(B)],
    ]);
    let poisoned = |step| Err((ErrorKind::Poisoned, step));
    let expected = [DONE, Err((ErrorKind::Full, 0)), poisoned(0), poisoned(1), poisoned(0), DONE];
    assert_eq!(outcomes, expected);
    assert_eq!(fixture.content(B), "bbb");
}

/// When a coalesced write fails midway, the jobs whose bytes were written still succeed.
#[test]
fn partial_buffered_write_fails_only_the_unwritten_jobs() {
    check_partial_write(false);
}

#[test]
fn partial_direct_write_fails_only_the_unwritten_jobs() {
    check_partial_write(true);
}

fn check_partial_write(direct: bool) {
    let mut fixture = Fixture::with_direct_io(direct);
    fixture.register(A, sealed_file());
    let chunk = |n: u64| vec![write(A, n * CHUNK as u64, &vec![1; CHUNK]), Step::Sync(A)];
    let outcomes = fixture.run((0..4).map(chunk).collect());
    let failed = [Err((ErrorKind::Other, 0)), Err((ErrorKind::Poisoned, 0))];
    assert_eq!(outcomes, [[DONE, DONE], failed].concat());
    assert!(fixture.content(A).starts_with(&[1; 4096]), "reading stays possible");
    assert_eq!(fixture.run(vec![vec![Step::Sync(A)]]), [Err((ErrorKind::Poisoned, 0))]);
}

/// The first write is issued, and fails, only when the job's second, non-contiguous write forces it out.
#[test]
fn deferred_write_failure_is_reported_for_its_own_step() {
    let mut fixture = Fixture::new();
    fixture.register(A, device("/dev/full"));
    let outcomes = fixture.run(vec![
        vec![write(A, 0, b"a"), write(A, 100, b"b"), Step::Sync(A)],
        vec![write(A, 0, b"c"), Step::Zero { file: A, at: 0, len: 9 }, Step::Sync(A)],
    ]);
    assert_eq!(outcomes, [Err((ErrorKind::Full, 0)), Err((ErrorKind::Poisoned, 0))]);
}

#[test]
fn failed_fsync_fails_every_job_that_shared_it() {
    let mut fixture = Fixture::new();
    fixture.register(A, device("/dev/null"));
    fixture.create(B);
    let outcomes = fixture.run(vec![
        vec![write(A, 0, b"a"), Step::Sync(A)],
        vec![write(B, 0, b"b"), Step::Sync(B), Step::Sync(A)],
        vec![write(A, 1, b"a"), Step::Sync(A)],
        vec![write(B, 1, b"b"), Step::Sync(B)],
    ]);
    let failed = |step| Err((ErrorKind::Other, step));
    assert_eq!(outcomes, [failed(1), failed(2), failed(1), DONE]);
    assert_eq!(fixture.run(vec![vec![Step::Sync(A)]]), [Err((ErrorKind::Poisoned, 0))]);
}

/// Helpers fsync in parallel with the storage thread, and each job gets the result of its own file.
#[test]
fn parallel_fsyncs_report_per_file_results() {
    let mut fixture = Fixture::new();
    let ids: Vec<_> = (1..=40).map(FileId).collect();
    for (at, id) in ids.iter().enumerate() {
        if at % 7 == 3 { fixture.register(*id, device("/dev/null")) } else { fixture.create(*id) }
    }
    let sync_pool = fixture.writer.sync_pool.clone();
    let shared = fixture.writer.volume.shared.clone();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| sync_pool.run_helper(&mut Volume::new(shared.clone(), 0)));
        }
        for round in 0..20 {
            let before = shared.counters.snapshot().syncs;
            let jobs = ids.iter().map(|id| vec![write(*id, round, b"x"), Step::Sync(*id)]).collect();
            let expected = (0..ids.len()).map(|at| match (at % 7 == 3, round) {
                (true, 0) => Err((ErrorKind::Other, 1)),
                (true, _) => Err((ErrorKind::Poisoned, 0)),
                (false, _) => DONE,
            });
            assert!(fixture.run(jobs).into_iter().eq(expected), "round {round}");
            let synced = if round == 0 { 40 } else { 34 };
            assert_eq!(shared.counters.snapshot().syncs - before, synced, "round {round}");
        }
        sync_pool.stop();
    });
}

/// Mirrors the lookups at store startup, which fsync many directories in parallel.
#[test]
fn queued_lookups_share_fsyncs_and_fail_independently() {
    let mut fixture = Fixture::new();
    let dir = |number: u64| Name::new(&format!("d{number}")).expect("a name");
    let file = |number: u64| Path { dir: Some(dir(number)), name: Name::new("f").expect("a name") };
    for number in 1..=100 {
        let create = Step::Create { file: FileId(number), path: file(number) };
        let steps = vec![Step::CreateDir(dir(number)), create, write(FileId(number), 0, b"found")];
        assert_eq!(fixture.run(vec![steps, vec![Step::Close(FileId(number))]]), [DONE, DONE]);
    }
    let lookup = |number: u64| {
        let id = FileId(1000 + number);
        let open = Step::Open { file: id, path: file(number) };
        vec![
            Step::SyncDir(None),
            Step::SyncDir(Some(dir(number))),
            open,
            Step::Read { file: id, at: 0, len: 9 },
        ]
    };
    let before = fixture.counters().syncs;
    let outcomes = fixture.run((1..=101).map(lookup).collect());
    for (outcome, number) in outcomes.into_iter().zip(1..) {
        let missing = Err((ErrorKind::NotFound, 1));
        assert_eq!(outcome, if number <= 100 { Ok(Output::Data("found".into())) } else { missing });
    }
    assert_eq!(fixture.counters().syncs - before, 101, "the root and each directory");
}

/// The steps that atomically create a file in `dir`, as replica creation does.
fn create_steps(dir: &Name, file: FileId, content: &[u8]) -> Vec<Step> {
    let at = |name: &str| Path { dir: Some(dir.clone()), name: Name::new(name).expect("a name") };
    vec![
        Step::Create { file, path: at("temp") },
        write(file, 0, content),
        Step::Sync(file),
        Step::Close(file),
        Step::Rename { from: at("temp"), to: at("f") },
        Step::SyncDir(Some(dir.clone())),
        Step::SyncDir(None),
    ]
}

#[test]
fn non_conflicting_jobs_share_fsyncs_and_fail_independently() {
    let mut fixture = Fixture::new();
    let dir = |number: u64| Name::new(&format!("d{number}")).expect("a name");
    // One directory already exists.
    assert_eq!(fixture.run(vec![vec![Step::CreateDir(dir(7))]]), [DONE]);
    let create_job = |number: u64| {
        let mut steps = vec![Step::CreateDir(dir(number))];
        steps.extend(create_steps(&dir(number), FileId(number), b"made"));
        steps
    };
    let before = fixture.counters().syncs;
    let outcomes = fixture.run((1..=40).map(create_job).collect());
    for (outcome, number) in outcomes.into_iter().zip(1..) {
        assert_eq!(outcome, if number == 7 { Err((ErrorKind::Exists, 0)) } else { DONE }, "{number}");
    }
    let syncs = fixture.counters().syncs - before;
    assert_eq!(syncs, 39 + 39 + 1, "each file, each directory, and the root once");
    for number in (1..=40).filter(|number| *number != 7) {
        let path = Path { dir: Some(dir(number)), name: Name::new("f").expect("a name") };
        let id = FileId(100 + number);
        assert_eq!(fixture.run(vec![vec![Step::Open { file: id, path }]]), [Ok(Output::Length(4))]);
        assert_eq!(fixture.content(id), &b"made"[..]);
    }
}

#[test]
fn conflicting_jobs_run_in_order() {
    let mut fixture = Fixture::new();
    let dir = |number: u64| Name::new(&format!("d{number}")).expect("a name");
    let mut jobs: Vec<Vec<Step>> = (0..3).map(|number| vec![Step::CreateDir(dir(number))]).collect();
    let path = |number| Path { dir: Some(dir(number)), name: Name::new("f").expect("a name") };
    for round in 0..5 {
        for number in 0..3 {
            let content = format!("{number} {round}");
            jobs.push(create_steps(&dir(number), FileId(10 * round + number), content.as_bytes()));
            if round < 4 {
                jobs.push(vec![Step::Remove(path(number)), Step::SyncDir(Some(dir(number)))]);
            }
        }
    }
    let expected = vec![DONE; jobs.len()];
    assert_eq!(fixture.run(jobs), expected);
    for number in 0..3 {
        let id = FileId(1000 + number);
        assert_eq!(
            fixture.run(vec![vec![Step::Open { file: id, path: path(number) }]]),
            [Ok(Output::Length(3))]
        );
        assert_eq!(fixture.content(id), format!("{number} 4"));
    }
}

#[test]
fn truncations_share_fsyncs_and_stay_ordered_with_writes() {
    let mut fixture = Fixture::new();
    let a = FileId(1);
    let b = FileId(2);
    fixture.create(a);
    fixture.create(b);
    let before = fixture.counters().syncs;
    let outcomes = fixture.run(vec![
        vec![write(a, 0, b"abcdef"), Step::Sync(a)],
        vec![Step::Truncate { file: a, len: 2 }, Step::Sync(a)],
        vec![Step::Truncate { file: b, len: 3 }, Step::Sync(b)],
        vec![write(a, 2, b"x"), Step::Sync(a)],
    ]);
    assert_eq!(outcomes, [DONE, DONE, DONE, DONE]);
    assert_eq!(fixture.counters().syncs - before, 2, "one for each file");
    assert_eq!((fixture.content(a), fixture.content(b)), (Bytes::from("abx"), Bytes::from("\0\0\0")));
}

/// The first completion callback blocks, so the jobs submitted meanwhile share one fsync.
#[test]
fn jobs_are_batched_while_the_disk_is_busy() {
    let root = tempfile::tempdir().expect("a temporary directory can be created");
    let (open_gate, gate) = mpsc::channel::<()>();
    let (done, completions) = mpsc::channel();
    let gate = Mutex::new(gate);
    let disk = RealDisk::open(root.path(), &Options::default(), move |completion: Completion| {
        if completion.job == JobId(0) {
            let _ = gate.lock().expect("no panic").recv();
        }
        let _ = done.send(completion);
    });
    let disk = disk.expect("a temporary directory can be opened");
    disk.submit(DiskJob { id: JobId(0), steps: vec![Step::Create { file: A, path: path("f") }] });
    for id in 1..=100 {
        disk.submit(DiskJob { id: JobId(id), steps: vec![write(A, id, b"x"), Step::Sync(A)] });
    }
    open_gate.send(()).expect("the callback is waiting");
    for id in 0..=100 {
        let completion = completions.recv().expect("the disk is alive");
        assert_eq!((completion.job, completion.result), (JobId(id), Ok(Output::Done)));
    }
    let counters = disk.counters();
    assert_eq!((counters.flushes, counters.write_calls, counters.syncs), (1, 1, 1));
}

#[test]
fn free_space_is_known_before_the_first_probe() {
    let root = tempfile::tempdir().expect("a temporary directory can be created");
    let disk = RealDisk::open(root.path(), &Options::default(), |_: Completion| {});
    let mut disk = disk.expect("a temporary directory can be opened");
    disk.monitor().expect("the threads start");
    assert!(disk.health().space().is_some_and(|space| space.total_bytes > 0));
}

#[test]
fn drop_completes_all_submitted_jobs() {
    let root = tempfile::tempdir().expect("a temporary directory can be created");
    let (done, completions) = mpsc::channel();
    let disk = RealDisk::open(
        root.path(),
        &Options { readers: 1, ..Options::default() },
        move |completion: Completion| {
            let _ = done.send(completion.job);
        },
    );
    let disk = disk.expect("a temporary directory can be opened");
    disk.submit(DiskJob { id: JobId(0), steps: vec![Step::Create { file: A, path: path("f") }] });
    for id in 1..=200 {
        let steps =
            if id % 2 == 0 { vec![Step::List(None)] } else { vec![write(A, id, b"x"), Step::Sync(A)] };
        disk.submit(DiskJob { id: JobId(id), steps });
    }
    drop(disk);
    let mut completed: Vec<_> = completions.iter().map(|job| job.0).collect();
    completed.sort_unstable();
    assert!(completed.into_iter().eq(0..=200));
}

#[test]
fn externally_removed_directory_can_be_recreated() {
    let mut fixture = Fixture::new();
    let dir = path("d").name;
    for number in 1..3 {
        let inside = Path { dir: Some(dir.clone()), ..path("f") };
        let steps = vec![Step::CreateDir(dir.clone()), Step::Create { file: FileId(number), path: inside }];
        assert_eq!(fixture.run(vec![steps]), [DONE]);
        std::fs::remove_dir_all(fixture.root.path().join("d")).expect("the directory exists");
    }
}
