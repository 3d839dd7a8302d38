//! Direct writes against what the same steps make of a vector.

use proptest::prelude::*;
use types::limits::{BLOCK_BYTES, DIRECT_BUFFER_BYTES, DIRECT_DESCRIPTORS_MAX};

use super::*;

/// What is done to a file next.
#[derive(Clone, Debug)]
enum Change {
    /// Slices of these lengths behind the last ones, filled up to a block and so many more, as the store does it.
    Append(Vec<usize>, u64),
    /// A plain write so far before the end, which later appends must not undo.
    Patch(u64),
    /// So much of the end goes.
    Cut(u64),
    /// It is closed and opened under another number.
    Reopen,
    /// What has gathered runs, and the file is read through the page cache.
    Look,
}

fn change() -> impl Strategy<Value = Change> {
    let len =
        prop_oneof![12 => 0..6000_usize, 3 => Just(BLOCK_BYTES as usize), 1 => Just(DIRECT_BUFFER_BYTES)];
    prop_oneof![
        8 => (prop::collection::vec(len, 1..4), 0..3_u64).prop_map(|(lens, more)| Change::Append(lens, more)),
        1 => (1..3000_u64).prop_map(Change::Patch),
        1 => (0..5000_u64).prop_map(Change::Cut),
        1 => Just(Change::Reopen),
        3 => Just(Change::Look),
    ]
}

fn append(file: FileId, at: u64, data: Vec<Bytes>, more_blocks: u64) -> Vec<Step> {
    let end = at + data.iter().map(|slice| slice.len() as u64).sum::<u64>();
    let len = end.next_multiple_of(BLOCK_BYTES) - end + more_blocks * BLOCK_BYTES;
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
    fn a_file_holds_what_plain_writes_would_have_left(changes in prop::collection::vec(change(), 1..24)) {
        let (mut bench, mut file, mut end) = (Bench::writing(true), A, 0);
        bench.create(A);
        // As in a recycled file, there is something behind the end.
        let (mut jobs, mut expected) = (vec![vec![write(A, 0, &[0xee; 30_000])]], Vec::new());
        for (change, fill) in changes.into_iter().chain([Change::Look]).zip(1_u8..) {
            match change {
                Change::Append(lens, more) => {
                    let slice = |len: &usize| (fill..=u8::MAX).cycle().take(*len).collect();
                    jobs.push(append(file, end, lens.iter().map(slice).collect(), more));
                    end += lens.iter().sum::<usize>() as u64;
                }
                Change::Patch(back) => jobs.push(vec![write(file, end.saturating_sub(back), &[fill])]),
                Change::Cut(len) => {
                    jobs.push(vec![Step::Truncate { file, len: end.saturating_sub(len) }]);
                    end -= if fill % 2 == 0 { 0 } else { len.min(end) };
                }
                Change::Reopen => {
                    jobs.push(vec![Step::Close(file)]);
                    file = FileId(file.0 + 1);
                    jobs.push(vec![Step::Open { file, path: path("f1") }]);
                }
                Change::Look => {
                    jobs.iter().flatten().for_each(|step| apply(&mut expected, step));
                    prop_assert!(bench.run(std::mem::take(&mut jobs)).iter().all(Result::is_ok));
                    prop_assert!(bench.content(file) == expected);
                }
            }
        }
    }
}

/// The flags of this process's descriptors for files below a directory.
fn descriptors(below: &std::path::Path) -> Vec<OFlags> {
    let flags = |entry: std::fs::DirEntry| {
        std::fs::read_link(entry.path()).ok().filter(|file| file.starts_with(below))?;
        let info =
            std::fs::read_to_string(format!("/proc/self/fdinfo/{}", entry.file_name().display())).ok()?;
        let octal = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        u32::from_str_radix(octal.trim(), 8).ok().map(OFlags::from_bits_retain)
    };
    std::fs::read_dir("/proc/self/fd").expect("it is Linux").flatten().filter_map(flags).collect()
}

#[test]
fn appends_that_wait_are_one_direct_write_and_few_files_keep_a_descriptor_for_it() {
    let mut bench = Bench::writing(true);
    let root = bench.root.path().canonicalize().expect("it is there");
    let direct = || descriptors(&root).iter().filter(|flags| flags.contains(OFlags::DIRECT)).count();
    let trial =
        rustix::fs::open(root.join("trial"), OFlags::CREATE | OFlags::WRONLY | OFlags::DIRECT, Mode::RWXU);
    let kept = trial.map_or(0, |_| DIRECT_DESCRIPTORS_MAX);
    let files: Vec<FileId> = (1..=2 * DIRECT_DESCRIPTORS_MAX as u64).map(FileId).collect();
    for &file in &files {
        bench.create(file);
        let before = bench.volume.shared.counters.snapshot();
        let jobs = (0..5).map(|number| append(file, number * 3, vec!["abc".into()], 0)).collect();
        assert_eq!(bench.run(jobs), vec![DONE; 5]);
        let after = bench.volume.shared.counters.snapshot();
        assert_eq!((after.write_calls - before.write_calls, after.syncs - before.syncs), (1, 1));
    }
    assert_eq!(direct(), kept);
    bench.run(files.into_iter().map(|file| vec![Step::Close(file)]).collect());
    assert_eq!(direct(), 0, "a removed file would keep its blocks");
}

#[test]
fn zeros_that_are_not_written_fail_their_job_and_those_behind_it() {
    let mut bench = Bench::writing(true);
    bench.hold(A, sealed_file());
    let blocks = 4 * PIECE as u64 / BLOCK_BYTES;
    let jobs = [(0, 0), (1, blocks), (2, 0)].map(|(at, more)| append(A, at, vec!["x".into()], more));
    assert_eq!(bench.run(jobs.into()), [DONE, Err((ErrorKind::Other, 1)), Err((ErrorKind::Poisoned, 0))]);
}
