//! Checks direct writes against an in-memory model of the file.

use proptest::prelude::*;
use types::limits::{BLOCK_BYTES, DIRECT_BUFFER_BYTES, DIRECT_DESCRIPTORS_MAX};

use super::*;

/// An operation on the file.
#[derive(Clone, Debug)]
enum Op {
    /// Appends slices of these lengths, then pads to a block boundary plus this many blocks, as the store
    /// does.
    Append(Vec<usize>, u64),
    /// A buffered write this many bytes before the end. Later appends must not overwrite it.
    Patch(u64),
    /// Removes this many bytes from the end.
    Truncate(u64),
    /// Closes the file and reopens it under a new id.
    Reopen,
    /// Runs the queued jobs and reads the file back through the page cache.
    Verify,
}

fn op() -> impl Strategy<Value = Op> {
    let len =
        prop_oneof![12 => 0..6000_usize, 3 => Just(BLOCK_BYTES as usize), 1 => Just(DIRECT_BUFFER_BYTES)];
    prop_oneof![
        8 => (prop::collection::vec(len, 1..4), 0..3_u64).prop_map(|(lens, extra_blocks)| Op::Append(lens, extra_blocks)),
        1 => (1..3000_u64).prop_map(Op::Patch),
        1 => (0..5000_u64).prop_map(Op::Truncate),
        1 => Just(Op::Reopen),
        3 => Just(Op::Verify),
    ]
}

fn append(file: FileId, at: u64, data: Vec<Bytes>, extra_blocks: u64) -> Vec<Step> {
    let end = at + data.iter().map(|slice| slice.len() as u64).sum::<u64>();
    let len = end.next_multiple_of(BLOCK_BYTES) - end + extra_blocks * BLOCK_BYTES;
    vec![Step::Write { file, at, data }, Step::Zero { file, at: end, len }, Step::Sync(file)]
}

fn apply(content: &mut Vec<u8>, step: &Step) {
    let mut put = |at: u64, bytes: &[u8]| {
        let at = at as usize..at as usize + bytes.len();
        if !bytes.is_empty() {
            content.resize(content.len().max(at.end), 0);
            content[at].copy_from_slice(bytes);
        }
    };
    if let Step::Write { at, data, .. } = step {
        put(*at, &data.concat());
    } else if let Step::Zero { at, len, .. } = step {
        put(*at, &vec![0; *len as usize]);
    } else if let Step::Truncate { len, .. } = step {
        content.resize(*len as usize, 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn direct_writes_match_the_model(ops in prop::collection::vec(op(), 1..24)) {
        let mut fixture = Fixture::with_direct_io(true);
        let mut file = A;
        let mut end = 0;
        fixture.create(A);
        // Start with stale bytes past the logical end, as in a recycled file.
        let mut jobs = vec![vec![write(A, 0, &[0xee; 30_000])]];
        let mut expected = Vec::new();
        for (op, fill) in ops.into_iter().chain([Op::Verify]).zip(1_u8..) {
            match op {
                Op::Append(lens, extra_blocks) => {
                    let slice = |len: &usize| (fill..=u8::MAX).cycle().take(*len).collect();
                    jobs.push(append(file, end, lens.iter().map(slice).collect(), extra_blocks));
                    end += lens.iter().sum::<usize>() as u64;
                }
                Op::Patch(back) => jobs.push(vec![write(file, end.saturating_sub(back), &[fill])]),
                Op::Truncate(len) => {
                    jobs.push(vec![Step::Truncate { file, len: end.saturating_sub(len) }]);
                    end -= if fill % 2 == 0 { 0 } else { len.min(end) };
                }
                Op::Reopen => {
                    jobs.push(vec![Step::Close(file)]);
                    file = FileId(file.0 + 1);
                    jobs.push(vec![Step::Open { file, path: path("f1") }]);
                }
                Op::Verify => {
                    jobs.iter().flatten().for_each(|step| apply(&mut expected, step));
                    prop_assert!(fixture.run(std::mem::take(&mut jobs)).iter().all(Result::is_ok));
                    prop_assert!(fixture.content(file) == expected);
                }
            }
        }
    }
}

/// Returns the flags of this process's open descriptors for files under `dir`.
fn descriptors(dir: &std::path::Path) -> Vec<OFlags> {
    let flags = |entry: std::fs::DirEntry| {
        std::fs::read_link(entry.path()).ok().filter(|file| file.starts_with(dir))?;
        let info =
            std::fs::read_to_string(format!("/proc/self/fdinfo/{}", entry.file_name().display())).ok()?;
        let octal = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        u32::from_str_radix(octal.trim(), 8).ok().map(OFlags::from_bits_retain)
    };
    std::fs::read_dir("/proc/self/fd").expect("procfs is mounted").flatten().filter_map(flags).collect()
}

#[test]
fn queued_appends_share_one_direct_write_and_fd_cache_is_bounded() {
    let mut fixture = Fixture::with_direct_io(true);
    let root = fixture.root.path().canonicalize().expect("the directory exists");
    let direct = || descriptors(&root).iter().filter(|flags| flags.contains(OFlags::DIRECT)).count();
    let probe =
        rustix::fs::open(root.join("trial"), OFlags::CREATE | OFlags::WRONLY | OFlags::DIRECT, Mode::RWXU);
    let expected_fds = probe.map_or(0, |_| DIRECT_DESCRIPTORS_MAX);
    let files: Vec<FileId> = (1..=2 * DIRECT_DESCRIPTORS_MAX as u64).map(FileId).collect();
    for &file in &files {
        fixture.create(file);
        let before = fixture.counters();
        let jobs = (0..5).map(|number| append(file, number * 3, vec!["abc".into()], 0)).collect();
        assert_eq!(fixture.run(jobs), vec![DONE; 5]);
        let after = fixture.counters();
        assert_eq!((after.write_calls - before.write_calls, after.syncs - before.syncs), (1, 1));
    }
    assert_eq!(direct(), expected_fds);
    fixture.run(files.into_iter().map(|file| vec![Step::Close(file)]).collect());
    assert_eq!(direct(), 0, "a leaked descriptor would pin a deleted file's blocks");
}

#[test]
fn failed_zero_fill_fails_its_job_and_later_jobs() {
    let mut fixture = Fixture::with_direct_io(true);
    fixture.register(A, sealed_file());
    let blocks = 4 * CHUNK as u64 / BLOCK_BYTES;
    let jobs =
        [(0, 0), (1, blocks), (2, 0)].map(|(at, extra_blocks)| append(A, at, vec!["x".into()], extra_blocks));
    assert_eq!(fixture.run(jobs.into()), [DONE, Err((ErrorKind::Other, 1)), Err((ErrorKind::Poisoned, 0))]);
}

#[test]
fn direct_reads_return_exactly_their_bytes_also_before_an_fsync() {
    let mut fixture = Fixture::with_direct_io(true);
    fixture.create(A);
    let content = Bytes::from_iter((0..700_001_u32).map(|index| (index % 251) as u8));
    assert_eq!(fixture.run(vec![vec![write(A, 0, &content)]]), [DONE]);
    let shared = &fixture.writer.volume.shared;
    let file = shared.file(A).expect("the file is open");
    let read = |at: usize, len| crate::disk::direct::read(&file, at as u64, len, &shared.read_buffers);
    let is_supported =
        rustix::fs::open(fixture.root.path().join("f1"), OFlags::DIRECT, Mode::empty()).is_ok();
    for (at, len) in [(0, 4096), (1, 300_000), (4095, 300_000), (400_001, 300_000), (0, 700_001)] {
        assert!(read(at, len) == is_supported.then(|| content.slice(at..at + len)), "{len} bytes at {at}");
    }
    assert!(read(400_002, 300_000).is_none(), "the rest of the buffer has an earlier read's bytes");
}
