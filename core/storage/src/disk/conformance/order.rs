//! Cases for job ordering, outputs and failures.

use super::super::{Completion, Disk, ErrorKind, FileId, Output, Step};
use super::{Fixture, data, name, root_path, sub_path, write};

/// `wait` does not block when no job is outstanding.
pub fn wait_returns_none_when_idle<D: Disk>(fixture: &mut Fixture<D>) {
    assert!(fixture.disk().wait().is_none());
    fixture.assert_done(vec![Step::Close(FileId(7))]);
    assert!(fixture.disk().wait().is_none());
}

/// Many in-flight jobs of all kinds complete in submission order, as far as the contract requires.
pub fn jobs_complete_in_order<D: Disk>(fixture: &mut Fixture<D>) {
    let files: Vec<_> = (0..4).map(|at| fixture.create(&root_path(&format!("f{at}")), b"")).collect();
    let mut ids = Vec::new();
    for round in 0..400u64 {
        let file = files[usize::try_from(round % 4).expect("below 4")];
        let steps = match round % 7 {
            0 => vec![Step::SyncDir(None)],
            1 => vec![Step::Sync(file)],
            2 => vec![Step::Zero { file, at: 10_000 + round * 8, len: 8 }],
            _ => vec![write(file, round * 8, &round.to_be_bytes()), Step::Sync(file)],
        };
        ids.push(fixture.submit(steps));
    }
    for result in fixture.await_jobs(&ids) {
        assert_eq!(result, Ok(Output::Done));
    }
    for round in (0..400u64).filter(|round| round % 7 > 2) {
        let file = files[usize::try_from(round % 4).expect("below 4")];
        assert_eq!(fixture.read(file, round * 8, 8)[..], round.to_be_bytes());
    }
}

/// Pipelines create, append, rename, reopen and remove without waiting for completions. Each job must see the
/// effects of earlier ones, even in a directory that was just recreated.
pub fn only_metadata_jobs_are_bypassed<D: Disk>(fixture: &mut Fixture<D>) {
    let busy = fixture.create(&root_path("busy"), b"");
    let mut ids = Vec::new();
    let mut expected = Vec::new();
    for round in 0..60u8 {
        let dir = format!("d{}", round % 3);
        let created = fixture.next_file_id();
        let reopened = fixture.next_file_id();
        let path = sub_path(&dir, "f");
        let create = Step::Create { file: created, path: sub_path(&dir, "aside") };
        let lifecycle = [
            vec![Step::CreateDir(name(&dir)), create, Step::SyncDir(None)],
            vec![write(created, 0, &[round]), Step::Sync(created)],
            vec![Step::Close(created)],
            vec![
                Step::Rename { from: sub_path(&dir, "aside"), to: path.clone() },
                Step::SyncDir(path.dir.clone()),
            ],
            vec![
                Step::Open { file: reopened, path: path.clone() },
                write(reopened, 1, b"!"),
                Step::Sync(reopened),
            ],
            vec![Step::Remove(path), Step::RemoveDir(name(&dir)), Step::SyncDir(None)],
        ];
        for steps in lifecycle {
            ids.extend([
                fixture.submit(steps),
                fixture.submit(vec![write(busy, 0, &[round]), Step::Sync(busy)]),
            ]);
        }
        expected.push((reopened, [round, b'!']));
    }
    fixture.await_jobs(&ids).into_iter().for_each(|result| assert_eq!(result, Ok(Output::Done)));
    for (file, content) in expected {
        assert_eq!(fixture.read(file, 0, 9)[..], content);
    }
}

/// Jobs take effect in submission order, however the disk batches them.
pub fn later_writes_win<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), &[0; 64]);
    let mut model = [0u8; 64];
    let mut ids = Vec::new();
    for round in 0..200u8 {
        let at = usize::from(round) * 7 % 48;
        model[at..at + 16].fill(round);
        let at = u64::try_from(at).expect("small");
        ids.push(fixture.submit(vec![write(file, at, &[round; 16]), Step::Sync(file)]));
        if round % 50 == 49 {
            model[20..30].fill(0);
            ids.push(fixture.submit(vec![Step::Zero { file, at: 20, len: 10 }, Step::Sync(file)]));
        }
    }
    fixture.await_jobs(&ids);
    assert_eq!(fixture.read(file, 0, 100), model[..]);
}

/// Steps before the failing one took effect, steps after it did not, and other jobs are untouched.
pub fn a_failure_stops_its_job_and_no_other<D: Disk>(fixture: &mut Fixture<D>) {
    let create = |fixture: &mut Fixture<D>, text: &str| Step::Create {
        file: fixture.next_file_id(),
        path: root_path(text),
    };
    let missing = Step::Open { file: fixture.next_file_id(), path: root_path("missing") };
    let steps = vec![create(fixture, "before"), missing, create(fixture, "after")];
    let failing = fixture.submit(steps);
    let steps = vec![create(fixture, "other")];
    let other = fixture.submit(steps);
    let results = fixture.await_jobs(&[failing, other]);
    let error = results[0].clone().expect_err("a file is missing");
    assert_eq!((error.kind, error.step), (ErrorKind::NotFound, 1));
    assert!(error.detail.contains("missing"), "the path is named: {error}");
    assert_eq!(results[1], Ok(Output::Done));
    assert_eq!(fixture.names(&None), ["before", "other"]);
}

/// A job has one completion, which carries the output of its last step.
pub fn the_output_is_that_of_the_last_step<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.next_file_id();
    let created =
        vec![Step::Create { file, path: root_path("f") }, write(file, 0, b"hello"), Step::Sync(file)];
    fixture.assert_done(created);
    assert_eq!(data(fixture.run(vec![write(file, 5, b"!"), Step::Read { file, at: 4, len: 9 }]))[..], *b"o!");
    let reopened = fixture.next_file_id();
    let opened = vec![Step::Close(file), Step::Open { file: reopened, path: root_path("f") }];
    assert_eq!(fixture.run(opened), Ok(Output::Length(6)));
    let a = Step::Read { file: reopened, at: 0, len: 1 };
    let b = Step::Read { file: reopened, at: 1, len: 2 };
    assert_eq!(data(fixture.run(vec![a, b]))[..], *b"el");
}

/// A read-only job sees every job that completed before it was submitted, fsynced or not.
pub fn reading_jobs_see_completed_jobs<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), b"");
    for round in 0..100u64 {
        fixture.assert_done(vec![write(file, round % 3 * 8, &round.to_be_bytes())]);
        assert_eq!(fixture.read(file, round % 3 * 8, 8)[..], round.to_be_bytes());
    }
}

/// Read-only jobs run concurrently with writes. Each completes once and sees either the old or the new value
/// of each byte.
pub fn reads_run_concurrently_with_writes<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), &[1; 4096]);
    let mut writers = Vec::new();
    let mut readers = Vec::new();
    for _ in 0..100 {
        writers.push(fixture.submit(vec![write(file, 0, &[2; 4096]), Step::Sync(file)]));
        let first = Step::Read { file, at: 0, len: 1 };
        readers.push(fixture.submit(vec![first, Step::List(None), Step::Read { file, at: 0, len: 5000 }]));
    }
    let mut written = Vec::new();
    for _ in 0..200 {
        let Completion { job, result, .. } = fixture.next_completion();
        if writers.contains(&job) {
            assert_eq!(result, Ok(Output::Done));
            written.push(job);
            continue;
        }
        let reader =
            readers.iter().position(|reader| *reader == job).expect("each submitted job completes once");
        readers.remove(reader);
        let content = data(result);
        assert_eq!(content.len(), 4096);
        assert!(content.iter().all(|byte| matches!(byte, 1 | 2)));
    }
    assert!(fixture.disk().wait().is_none());
    assert_eq!(written, writers, "completed out of order");
    assert!(readers.is_empty());
}

/// A job with any modifying step is ordered, including its reads.
pub fn mixed_jobs_keep_their_order<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), b"0");
    let ids: Vec<_> = (1..=50u8)
        .map(|round| fixture.submit(vec![write(file, 0, &[round]), Step::Read { file, at: 0, len: 9 }]))
        .collect();
    for (round, result) in (1..=50u8).zip(fixture.await_jobs(&ids)) {
        assert_eq!(data(result)[..], [round]);
    }
    let reopened = fixture.next_file_id();
    let steps = vec![
        Step::Close(file),
        Step::Open { file: reopened, path: root_path("f") },
        Step::Read { file: reopened, at: 0, len: 9 },
    ];
    assert_eq!(data(fixture.run(steps))[..], [50]);
}

/// Runs many in-flight jobs that each write and fsync several files, interleaved with truncations.
pub fn shared_syncs_over_several_files<D: Disk>(fixture: &mut Fixture<D>) {
    let files: Vec<_> = (0..5).map(|at| fixture.create(&root_path(&format!("f{at}")), b"")).collect();
    let mut models = vec![Vec::new(); 5];
    let mut ids = Vec::new();
    for round in 0..120u8 {
        let mut steps = Vec::new();
        let a = usize::from(round % 5);
        let b = usize::from(round / 5 % 5);
        for at in [a, b] {
            let end = u64::try_from(models[at].len()).expect("small");
            steps.push(write(files[at], end, &[round; 3]));
            models[at].extend_from_slice(&[round; 3]);
        }
        steps.extend([Step::Sync(files[a]), Step::Sync(files[b])]);
        ids.push(fixture.submit(steps));
        if round % 30 == 29 {
            models[a].truncate(10);
            ids.push(fixture.submit(vec![Step::Truncate { file: files[a], len: 10 }, Step::Sync(files[a])]));
        }
    }
    for result in fixture.await_jobs(&ids) {
        assert_eq!(result, Ok(Output::Done));
    }
    for (at, model) in models.iter().enumerate() {
        assert_eq!(fixture.read_all(&root_path(&format!("f{at}"))), model[..], "file {at}");
    }
}
