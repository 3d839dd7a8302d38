//! Runs the disk conformance suite on the production disk, plus tests of OS-specific behavior such as locks
//! and symbolic links.

use std::path::Path;

use malachi_server::disk::{ChannelDisk, Options};
use storage::disk::{Completion, Disk, DiskJob, Entry, ErrorKind, FileId, JobId, Name, Output, Step};
use tempfile::TempDir;

/// A disk in a temporary directory.
struct TestDisk {
    /// `None` only during `reopen`.
    disk: Option<ChannelDisk>,
    root: TempDir,
}

fn open(root: &Path) -> ChannelDisk {
    ChannelDisk::open(root, &Options::default()).expect("a temporary directory can be opened")
}

impl TestDisk {
    fn new() -> Self {
        let root = tempfile::tempdir().expect("a temporary directory can be created");
        Self { disk: Some(open(root.path())), root }
    }

    fn reopen(mut self) -> Self {
        // Dropped first: it holds the lock.
        drop(self.disk.take());
        self.disk = Some(open(self.root.path()));
        self
    }

    fn disk(&mut self) -> &mut ChannelDisk {
        self.disk.as_mut().expect("the disk is open except during reopen")
    }
}

impl Disk for TestDisk {
    fn submit(&mut self, job: DiskJob) {
        self.disk().submit(job);
    }

    fn wait(&mut self) -> Option<Completion> {
        self.disk().wait()
    }
}

storage::disk_conformance!(TestDisk::new(), TestDisk::reopen);

fn open_error(root: &Path) -> std::io::Error {
    ChannelDisk::open(root, &Options::default()).expect_err("opening should fail")
}

fn run(disk: &mut impl Disk, steps: Vec<Step>) -> Result<Output, ErrorKind> {
    disk.submit(DiskJob { id: JobId(1), steps });
    disk.wait().expect("one job is outstanding").result.map_err(|error| error.kind)
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

#[test]
fn directory_lock_is_exclusive() {
    let root = tempfile::tempdir().expect("a temporary directory can be created");
    let disk = open(root.path());
    let error = open_error(root.path());
    assert_eq!(error.kind(), std::io::ErrorKind::ResourceBusy);
    assert!(error.to_string().contains(&root.path().display().to_string()), "{error}");
    drop(disk);
    let mut disk = open(root.path());
    assert_eq!(
        run(&mut disk, vec![Step::List(None)]),
        Ok(Output::Entries(vec![])),
        "the lock file is not listed"
    );
}

#[test]
fn missing_directory_is_created_with_its_parents() {
    let root = tempfile::tempdir().expect("a temporary directory can be created");
    let deep = root.path().join("a/b/c");
    drop(open(&deep));
    assert!(deep.is_dir());
    drop(open(&deep));
}

#[test]
fn error_names_the_path_of_the_wrong_type() {
    let root = tempfile::tempdir().expect("a temporary directory can be created");
    let file = root.path().join("file");
    std::fs::write(&file, b"kept").expect("a file can be written");
    for wrong in [file.clone(), file.join("below")] {
        let error = open_error(&wrong);
        assert!(error.to_string().contains(&file.display().to_string()), "{error}");
    }
    std::fs::create_dir(root.path().join("odd")).expect("a directory can be created");
    std::fs::create_dir(root.path().join("odd/lock")).expect("a directory can be created");
    let error = open_error(&root.path().join("odd"));
    assert!(error.to_string().contains("odd/lock"), "{error}");
}

/// No path may escape the data directory, and only regular files may be opened.
#[test]
fn links_and_devices_are_refused() {
    use std::os::unix::fs::symlink;
    let outside = tempfile::tempdir().expect("a temporary directory can be created");
    std::fs::write(outside.path().join("secret"), b"secret").expect("a file can be written");
    let mut disk = TestDisk::new();
    let root = disk.root.path().to_owned();
    symlink(outside.path().join("secret"), root.join("link")).expect("a link can be created");
    symlink(outside.path(), root.join("dir")).expect("a link can be created");
    symlink(outside.path().join("new"), root.join("dangling")).expect("a link can be created");
    rustix::fs::mkfifoat(rustix::fs::CWD, root.join("fifo"), rustix::fs::Mode::RWXU)
        .expect("a pipe can be created");
    let path = |dir: Option<&str>, file: &str| storage::disk::Path { dir: dir.map(name), name: name(file) };
    let file = FileId(1);
    for path in [path(None, "link"), path(Some("dir"), "secret"), path(None, "dangling"), path(None, "fifo")]
    {
        assert_eq!(run(&mut disk, vec![Step::Open { file, path }]), Err(ErrorKind::Other));
    }
    let create_through_link = Step::Create { file, path: path(Some("dir"), "new") };
    assert_eq!(run(&mut disk, vec![create_through_link]), Err(ErrorKind::Other));
    let create_over_link = Step::Create { file, path: path(None, "dangling") };
    assert_eq!(run(&mut disk, vec![create_over_link]), Err(ErrorKind::Exists));
    assert_eq!(run(&mut disk, vec![Step::List(Some(name("dir")))]), Err(ErrorKind::Other));
    assert_eq!(run(&mut disk, vec![Step::SyncDir(Some(name("dir")))]), Err(ErrorKind::Other));
    assert!(!outside.path().join("new").exists());
}

#[test]
fn file_id_in_use_cannot_be_reused() {
    let mut disk = TestDisk::new();
    let create =
        |text| Step::Create { file: FileId(1), path: storage::disk::Path { dir: None, name: name(text) } };
    assert_eq!(run(&mut disk, vec![create("a")]), Ok(Output::Done));
    assert_eq!(run(&mut disk, vec![create("b")]), Err(ErrorKind::Other));
    let entries = vec![Entry { name: "a".to_owned(), is_dir: false }];
    assert_eq!(run(&mut disk, vec![Step::List(None)]), Ok(Output::Entries(entries)));
}
