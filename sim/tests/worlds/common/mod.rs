//! Shared test helpers: a synchronous harness for the simulated disk, and seed runners.

#![allow(dead_code, unreachable_pub)] // each test binary uses its own part

use bytes::Bytes;
use malachi_sim::disk::{Layer, SimDisk};
use storage::disk::{Disk, DiskJob, Error, FileId, JobId, Name, Output, Path, Step};

/// A simulated disk with counters for job and file ids.
pub struct DiskHarness {
    pub disk: SimDisk,
    jobs: u64,
    files: u64,
}

impl DiskHarness {
    pub fn new(disk: SimDisk) -> Self {
        Self { disk, jobs: 0, files: 100 }
    }

    pub fn submit(&mut self, steps: Vec<Step>) -> JobId {
        self.jobs += 1;
        self.disk.submit(DiskJob { id: JobId(self.jobs), steps });
        JobId(self.jobs)
    }

    pub fn run(&mut self, steps: Vec<Step>) -> Result<Output, Error> {
        let id = self.submit(steps);
        let completion = self.disk.wait().expect("a job is outstanding");
        assert_eq!(completion.job, id);
        completion.result
    }

    #[track_caller]
    pub fn run_ok(&mut self, steps: Vec<Step>) {
        assert_eq!(self.run(steps), Ok(Output::Done));
    }

    pub fn next_file_id(&mut self) -> FileId {
        self.files += 1;
        FileId(self.files)
    }

    #[track_caller]
    pub fn create(&mut self, path: &Path, content: &[u8]) -> FileId {
        let file = self.next_file_id();
        self.run_ok(vec![Step::Create { file, path: path.clone() }, write(file, 0, content)]);
        file
    }

    #[track_caller]
    pub fn open(&mut self, path: &Path) -> FileId {
        let file = self.next_file_id();
        let opened = self.run(vec![Step::Open { file, path: path.clone() }]);
        assert!(matches!(opened, Ok(Output::Length(_))), "{opened:?}");
        file
    }

    #[track_caller]
    pub fn read(&mut self, file: FileId) -> Bytes {
        match self.run(vec![Step::Read { file, at: 0, len: 1 << 20 }]) {
            Ok(Output::Data(data)) => data,
            other => panic!("unexpected read result: {other:?}"),
        }
    }

    /// Lists all paths, separated by spaces.
    pub fn names(&self) -> String {
        self.disk.list(Layer::Cached).into_keys().collect::<Vec<_>>().join(" ")
    }
}

pub fn name(text: &str) -> Name {
    Name::new(text).expect("test file names are valid")
}

pub fn root_path(text: &str) -> Path {
    Path { dir: None, name: name(text) }
}

pub fn path_in(dir: &str, text: &str) -> Path {
    Path { dir: Some(name(dir)), name: name(text) }
}

pub fn write(file: FileId, at: u64, content: &[u8]) -> Step {
    Step::Write { file, at, data: vec![Bytes::copy_from_slice(content)] }
}
