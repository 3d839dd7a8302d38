//! Tests which jobs wait for a metadata job. The test stalls that job in its completion callback.

use std::sync::{Mutex, mpsc};
use std::time::Duration;

use storage::disk::{Completion, DiskJob, FileId, JobId, Output, Path, Step};

use super::{A, B, Options, RealDisk, path, write};

#[test]
fn appends_bypass_a_metadata_job_until_one_conflicts() {
    let root = tempfile::tempdir().expect("a temporary directory can be created");
    let (open_gate, gate) = mpsc::channel::<()>();
    let (done, completions) = mpsc::channel();
    let gate = Mutex::new(gate);
    let disk = RealDisk::open(root.path(), &Options::default(), move |completion: Completion| {
        if completion.job == JobId(1) {
            let _ = gate.lock().expect("no panic").recv_timeout(Duration::from_secs(30));
        }
        let _ = done.send(completion);
    });
    let disk = disk.expect("a temporary directory can be opened");
    let dir = path("d").name;
    let other = FileId(3);
    let jobs = [
        vec![Step::Create { file: A, path: path("a") }, Step::Create { file: other, path: path("other") }],
        vec![
            Step::CreateDir(dir.clone()),
            Step::Create { file: B, path: Path { dir: Some(dir), ..path("b") } },
        ],
        vec![write(A, 0, b"a"), Step::Sync(A)],
        vec![Step::SyncDir(None)],
        vec![Step::Close(other)],
        vec![write(A, 1, b"a"), Step::Sync(A)],
        vec![write(B, 0, b"b"), Step::Sync(B)],
        vec![write(A, 2, b"a"), Step::Sync(A)],
    ];
    disk.submit_all((0..).zip(jobs).map(|(id, steps)| DiskJob { id: JobId(id), steps }));
    let next = |_| {
        let completion = completions.recv().expect("the disk is alive");
        assert_eq!(completion.result, Ok(Output::Done));
        completion.job.0
    };
    assert_eq!([(); 4].map(next), [0, 2, 4, 5]);
    open_gate.send(()).expect("the callback is waiting");
    let rest = [(); 4].map(next);
    assert!(rest.into_iter().filter(|id| *id != 3).eq([1, 6, 7]), "{rest:?}");
}
