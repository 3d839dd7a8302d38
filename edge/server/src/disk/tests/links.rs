//! Tests of writes to files that another program has removed, renamed or replaced.

#![allow(clippy::unwrap_used)]

use std::fs;

use storage::format::batch::Nonce;
use storage::format::journal::{FileHeader, Header, JournalPosition};
use storage::segment::layout;
use types::{Offset, SegmentId};

use super::*;

const JOURNAL: FileId = FileId(100);
const GONE: Outcome = Err((ErrorKind::NotFound, 0));

fn segment(file: FileId) -> SegmentId {
    layout::parse_dir(&format!("{:032x}-r0-s{}", 7, file.0)).unwrap()
}

fn log(file: FileId) -> Path {
    layout::log(segment(file), Offset(0))
}

/// Creates a journal and the replicas `A` and `B`. None has been written to, so the next write is checked.
fn store() -> Fixture {
    let mut fixture = Fixture::new();
    let journal = Path { dir: Name::new("journal"), ..path("a.log") };
    for (file, path) in [(A, log(A)), (B, log(B)), (JOURNAL, journal)] {
        let steps = vec![Step::CreateDir(path.dir.clone().unwrap()), Step::Create { file, path }];
        assert_eq!(fixture.run(vec![steps]), [DONE]);
    }
    for file in [A, B] {
        let from = layout::meta_tmp(segment(file));
        let to = layout::meta(segment(file));
        fs::write(fixture.root.path().join(from.to_string()), "").unwrap();
        assert_eq!(fixture.run(vec![vec![Step::Rename { from, to }]]), [DONE]);
    }
    fixture
}

fn append(file: FileId) -> Vec<Step> {
    vec![write(file, 0, b"frame"), Step::Sync(file)]
}

fn record_header(file: FileId, payload: &Bytes) -> Bytes {
    let header = Header {
        payload_len: payload.len().try_into().unwrap(),
        segment: segment(file),
        nonce: Nonce(1),
        position: 0,
        durable_before: JournalPosition::default(),
    };
    header.encode(FileHeader { sequence: 1, salt: 1, previous_end: 0 }, 0, std::slice::from_ref(payload))
}

/// Journals one record for each of `files`. The payloads imitate a record header for `A`.
fn journal(files: &[FileId]) -> Vec<Step> {
    let payload = record_header(A, &Bytes::from_static(b"frame"));
    let data = files.iter().flat_map(|file| [record_header(*file, &payload), payload.clone()]).collect();
    vec![Step::Write { file: JOURNAL, at: 0, data }, Step::Sync(JOURNAL)]
}

fn replace(file: &std::path::Path) -> std::io::Result<()> {
    fs::copy(file, file.with_extension("new"))?;
    fs::rename(file.with_extension("new"), file)
}

#[test]
fn lost_log_fails_only_its_own_appends_direct_or_journaled() {
    let faults: [fn(&std::path::Path) -> std::io::Result<()>; 6] = [
        replace,
        |log| fs::remove_file(log),
        |log| fs::rename(log, log.with_extension("old")),
        |log| fs::remove_file(log.with_file_name(layout::META)),
        |log| fs::remove_dir_all(log.parent().unwrap()),
        |log| fs::rename(log.parent().unwrap(), log.parent().unwrap().with_extension("old")),
    ];
    for (index, fault) in faults.into_iter().enumerate() {
        let mut fixture = store();
        fault(&fixture.root.path().join(log(A).to_string())).unwrap();
        let jobs = vec![append(A), append(B), vec![Step::Close(A)], journal(&[B]), journal(&[B, A])];
        assert_eq!(fixture.run(jobs), [GONE, DONE, DONE, DONE, GONE], "fault {index}");
    }
}

#[test]
fn lost_journal_fails_and_the_logs_still_work() {
    let mut fixture = store();
    fs::remove_dir_all(fixture.root.path().join("journal")).unwrap();
    assert_eq!(fixture.run(vec![journal(&[A]), append(A)]), [GONE, DONE]);
}

#[test]
fn log_replaced_while_closed_is_rejected_until_the_broker_replaces_it() {
    let mut fixture = store();
    assert_eq!(fixture.run(vec![append(A), vec![Step::Close(A)]]), [DONE, DONE]);
    replace(&fixture.root.path().join(log(A).to_string())).unwrap();
    let reopen = |file| vec![[vec![Step::Open { file, path: log(A) }], append(file)].concat()];
    assert_eq!(fixture.run(reopen(FileId(3))), [Err((ErrorKind::NotFound, 1))]);
    assert_eq!(fixture.run(vec![vec![Step::Rename { from: log(B), to: log(A) }], append(B)]), [DONE, DONE]);
    assert_eq!(fixture.run(reopen(FileId(4))), [DONE]);
}
