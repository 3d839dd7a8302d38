//! Tests that readers learn of damage to the last write of a replica, however many replicas there are.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Output;

use storage::format::state_log::{Contents, FILES, MetaFile};

use crate::process::{Fixture, wait_for};
use crate::shell::{assert_ok, text};

fn run(fixture: &Fixture, command: &str) -> Output {
    fixture.cli(command).output().unwrap()
}

/// Waits until every replica's `copy.meta` has what the state log has.
pub(crate) fn wait_for_meta_files(fixture: &Fixture) {
    wait_for("copy.meta to be written", || {
        let log = Contents::read(&FILES.map(|name| fs::read(fixture.log_dir().join(name)).unwrap().into()));
        log.health.is_complete() && log.entries.values().all(|entry| entry.meta_file == MetaFile::Current)
    });
}

fn fill(fixture: &Fixture, ranges: usize) {
    assert_ok(&run(fixture, &format!("topic create t --ranges {ranges}")));
    let lines: Vec<_> = (0..ranges * 10).map(|n| format!("k{n}\trecord-{n}")).collect();
    fs::write(fixture.dir.path().join("input"), lines.join("\n")).unwrap();
    assert_ok(&run(fixture, "produce t --file input --format kv --compression none"));
}

/// The id and the replica directory of the last range.
fn last_replica(fixture: &Fixture) -> (u64, String) {
    let dirs = fs::read_dir(fixture.log_dir()).unwrap().flatten();
    let replicas = dirs.filter(|dir| dir.path().join(format!("{:020}.log", 0)).exists());
    let names = replicas.map(|dir| dir.file_name().into_string().unwrap());
    names.map(|name| (name.split('-').nth(1).unwrap()[1..].parse().unwrap(), name)).max().unwrap()
}

fn assert_loss_is_reported(fixture: &Fixture, range: u64, explanation: &str) {
    let verified = run(fixture, "data verify");
    assert_eq!(verified.status.code(), Some(1), "{verified:?}");
    let mut broker = fixture.start();
    broker.allow_log("malachi_server::log_events");
    let consumed = run(fixture, "consume t --fail-on-loss");
    let error = text(&consumed.stderr);
    assert!(!consumed.status.success() && error.contains("records_lost"), "{error}");
    wait_for("the loss to be explained", || {
        text(&run(fixture, &format!("explain range t {range}")).stdout).contains(explanation)
    });
}

#[test]
fn flipped_bit_after_a_clean_stop_of_1024_ranges_is_reported() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    fill(&fixture, 1024);
    assert!(broker.stop().success());
    let (range, name) = last_replica(&fixture);
    let path = fixture.log_dir().join(name).join(format!("{:020}.log", 0));
    // A replica's first write is never journaled, so nothing can repair it.
    let at = memchr::memmem::find(&fs::read(&path).unwrap(), b"record-").unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"s", at as u64).unwrap();
    assert_loss_is_reported(&fixture, range, "no intact replica");
}

#[test]
fn removed_replica_is_reported() {
    let fixture = Fixture::new();
    let mut broker = fixture.start();
    broker.allow_log("cannot write the state log");
    fill(&fixture, 1);
    // The broker recreates a state log that is removed under it.
    let files = ["a", "b"].map(|file| fixture.log_dir().join(format!("malachi.state-{file}")));
    files.iter().for_each(|path| fs::remove_file(path).unwrap());
    wait_for("the state log to be rewritten", || {
        assert_ok(&run(&fixture, "produce t --file input"));
        files.iter().all(|path| fs::metadata(path).is_ok_and(|file| file.len() > 0))
    });
    broker.kill();
    let (range, name) = last_replica(&fixture);
    fs::remove_dir_all(fixture.log_dir().join(name)).unwrap();
    assert_loss_is_reported(&fixture, range, "lost");
}

#[test]
fn replicas_without_copy_meta_are_read_offline_and_survive_the_loss_of_the_log() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    fill(&fixture, 256);
    broker.kill();
    let mut dirs = fs::read_dir(fixture.log_dir()).unwrap().flatten().map(|dir| dir.path());
    assert!(dirs.any(|dir| dir.join(format!("{:020}.log", 0)).exists() && !dir.join("copy.meta").exists()));
    assert_ok(&run(&fixture, "data verify"));
    for file in ["a", "b"] {
        fs::remove_file(fixture.log_dir().join(format!("malachi.state-{file}"))).unwrap();
    }
    let mut broker = fixture.start();
    broker.allow_log("malachi_server");
    assert_ok(&run(&fixture, "produce t --file input --format kv"));
    assert_eq!(text(&run(&fixture, "consume t").stdout).matches("record-").count(), 2 * 2560);
}
