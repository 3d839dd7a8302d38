//! Tests that every write and fsync is counted under its purpose.

use storage::format::state_log;
use storage::segment::layout;
use types::limits::{BLOCK_BYTES, DIRECT_BUFFER_BYTES};
use types::{Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};

use super::super::counters::Writes;
use super::super::purpose::{Purpose, WrittenBytes};
use super::*;

const SEGMENT: SegmentId =
    SegmentId { range: RangeId { topic: TopicId(1), seq: RangeSeq(0) }, seq: SegmentSeq(0) };

fn path_in(dir: &str, name: &str) -> Path {
    Path { dir: Some(path(dir).name), ..path(name) }
}

#[test]
fn purposes_add_up_to_what_the_files_hold() {
    let files = [
        (Purpose::Journal, path_in("journal", "a")),
        (Purpose::Segment, layout::log(SEGMENT, Offset(0))),
        (Purpose::Preallocation, path_in("recycle", "a")),
        (Purpose::Index, layout::index(SEGMENT, Offset(0))),
        (Purpose::State, layout::meta_tmp(SEGMENT)),
        (Purpose::State, path(state_log::FILES[0])),
        (Purpose::RaftLog, path("00000000000000000001-0000abcd.wal")),
        (Purpose::RaftSnapshot, path("00000000000000000001-00000000000000000002.snap.tmp")),
        (Purpose::Other, path("unknown")),
    ];
    let mut fixture = Fixture::new();
    for dir in [path("journal").name, path("recycle").name, layout::dir(SEGMENT)] {
        assert_eq!(fixture.run(vec![vec![Step::CreateDir(dir), Step::SyncDir(None)]]), [DONE]);
    }
    let mut expected = [Writes::default(); Purpose::ALL.len()];
    expected[Purpose::Directory as usize].syncs = 3;
    let mut held_bytes = 0;
    for (number, (purpose, path)) in (1..).zip(files) {
        let file = FileId(number);
        let steps = vec![
            Step::Create { file, path },
            write(file, 0, &vec![7; number as usize]),
            Step::Zero { file, at: number, len: 2 * BLOCK_BYTES },
            Step::Sync(file),
        ];
        assert_eq!(fixture.run(vec![steps]), [DONE]);
        held_bytes += fixture.content(file).len() as u64;
        let writes = &mut expected[purpose as usize];
        writes.bytes.data += number;
        writes.bytes.padding += BLOCK_BYTES - number;
        writes.bytes.zeros += BLOCK_BYTES + number;
        // A job that creates its file is no flush, so its write and its zeros are not coalesced.
        writes.calls += 2;
        writes.syncs += 1;
    }
    let counters = fixture.counters();
    for purpose in Purpose::ALL {
        assert_eq!(counters.writes(purpose), expected[purpose as usize], "{purpose:?}");
    }
    let all = Purpose::ALL.map(|purpose| counters.writes(purpose));
    assert_eq!(all.iter().map(|writes| writes.bytes.total()).sum::<u64>(), held_bytes);
    assert_eq!(counters.written_bytes, held_bytes);
    assert_eq!(all.iter().map(|writes| writes.syncs).sum::<u64>(), counters.syncs);
}

#[test]
fn rewritten_head_is_padding_also_if_a_write_takes_several_calls() {
    let mut fixture = Fixture::with_direct_io(true);
    fixture.create(A);
    let data = DIRECT_BUFFER_BYTES as u64;
    let zeros = 2 * data;
    let steps = vec![
        write(A, 100, &vec![7; DIRECT_BUFFER_BYTES]),
        Step::Zero { file: A, at: 100 + data, len: BLOCK_BYTES - 100 + zeros },
        Step::Sync(A),
    ];
    assert_eq!(fixture.run(vec![steps]), [DONE]);
    let counters = fixture.counters();
    let writes = counters.writes(Purpose::Other);
    // A file system without direct I/O takes the write in one call, and without the head.
    let head = if writes.calls > 1 { 100 } else { 0 };
    assert_eq!(writes.bytes, WrittenBytes { data, padding: head + BLOCK_BYTES - 100, zeros });
    assert_eq!(writes.bytes.total(), counters.written_bytes);
}
