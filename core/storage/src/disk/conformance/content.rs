//! Cases for writing, zeroing, truncating and reading, and for closed and poisoned handles.

use bytes::Bytes;

use super::super::{Disk, ErrorKind, FileId, Output, Step};
use super::{Fixture, root_path, write};

/// A read returns the requested length unless it reaches the end of the file.
pub fn reads_are_short_only_at_the_end<D: Disk>(fixture: &mut Fixture<D>) {
    let content: Vec<u8> = (0..100_000u32).map(|at| (at % 251).to_le_bytes()[0]).collect();
    let file = fixture.create(&root_path("f"), &content);
    assert_eq!(fixture.read(file, 0, 100_000), content[..]);
    assert_eq!(fixture.read(file, 4095, 8194), content[4095..4095 + 8194]);
    assert_eq!(fixture.read(file, 99_990, 100), content[99_990..]);
    assert_eq!(fixture.read(file, 5, 0), b""[..]);
    assert_eq!(fixture.read(file, 100_000, 1), b""[..]);
    assert_eq!(fixture.read(file, 1 << 40, 10), b""[..]);
    // A length from a corrupt header must not cause a huge allocation.
    assert_eq!(fixture.read(file, 1, usize::MAX / 4), content[1..]);
}

/// `Write` overwrites in place and extends the file, zero-filling any gap.
pub fn writes_extend_and_gaps_are_zero<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), b"abc");
    fixture.assert_done(vec![write(file, 1, b"X")]);
    assert_eq!(fixture.read(file, 0, 99)[..], *b"aXc");
    fixture.assert_done(vec![write(file, 2, b"YZ")]);
    assert_eq!(fixture.read(file, 0, 99)[..], *b"aXYZ");
    fixture.assert_done(vec![write(file, 6, b"end"), Step::Sync(file)]);
    assert_eq!(fixture.read_all(&root_path("f"))[..], *b"aXYZ\0\0end");
}

/// The slices of one write are contiguous, and empty slices are ignored.
pub fn slices_are_written_back_to_back<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), b"");
    let slices = ["one", "", "two", "3", ""].map(|slice| Bytes::from_static(slice.as_bytes())).to_vec();
    let next = vec![Bytes::from_static(b"four")];
    fixture.assert_done(vec![
        Step::Write { file, at: 2, data: slices },
        Step::Write { file, at: 9, data: next },
        Step::Write { file, at: 4, data: vec![] },
        Step::Sync(file),
    ]);
    assert_eq!(fixture.read(file, 0, 99)[..], *b"\0\0onetwo3four");
}

/// Writes more slices (across several jobs) and more bytes than one system call accepts.
pub fn many_slices_and_many_bytes<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), b"");
    let mut model = Vec::new();
    let mut ids = Vec::new();
    for job in 0..3u8 {
        let at = u64::try_from(model.len()).expect("small");
        let slices: Vec<_> =
            (0..1500u16).map(|slice| Bytes::from(vec![job ^ slice.to_be_bytes()[1]; 5])).collect();
        model.extend_from_slice(&slices.concat());
        ids.push(fixture.submit(vec![Step::Write { file, at, data: slices }, Step::Sync(file)]));
    }
    let at = u64::try_from(model.len()).expect("small");
    let large: Vec<u8> = (0..5_000_000u32).map(|at| (at % 241).to_le_bytes()[0]).collect();
    model.extend_from_slice(&large);
    ids.push(fixture.submit(vec![Step::Write { file, at, data: vec![large.into()] }, Step::Sync(file)]));
    for result in fixture.await_jobs(&ids) {
        assert_eq!(result, Ok(Output::Done));
    }
    assert!(fixture.read_all(&root_path("f")) == model, "the content differs");
}

/// `Zero` writes zeros over content and past the end.
pub fn zeroing_overwrites_and_extends<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), &[9; 100]);
    fixture
        .assert_done(vec![Step::Zero { file, at: 10, len: 20 }, Step::Zero { file, at: 90, len: 3_000_000 }]);
    fixture.assert_done(vec![Step::Zero { file, at: 5, len: 0 }, Step::Sync(file)]);
    let content = fixture.read_all(&root_path("f"));
    let mut model = vec![9; 90];
    model[10..30].fill(0);
    model.resize(3_000_090, 0);
    assert!(content == model, "the content differs");
}

/// `Allocate` adds zeros and keeps the content. The file stays writable after a failure.
pub fn allocation_only_grows<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), b"012");
    let allocate = |len| Step::Allocate { file, len };
    assert!(fixture.run(vec![allocate(u64::MAX)]).is_err());
    fixture.assert_done(vec![allocate(7), write(file, 4, b"x"), allocate(2), Step::Sync(file)]);
    assert_eq!(fixture.read_all(&root_path("f"))[..], *b"012\0x\0\0");
}

/// `Truncate` sets the length. A regrown region reads as zeros, not as its previous content.
pub fn truncate_shrinks_and_grows<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), b"0123456789");
    fixture.assert_done(vec![Step::Truncate { file, len: 4 }]);
    assert_eq!(fixture.read(file, 0, 99)[..], *b"0123");
    fixture.assert_done(vec![Step::Truncate { file, len: 7 }, Step::Sync(file)]);
    assert_eq!(fixture.read_all(&root_path("f"))[..], *b"0123\0\0\0");
    fixture.assert_done(vec![Step::Truncate { file, len: 0 }, write(file, 0, b"x"), Step::Sync(file)]);
    assert_eq!(fixture.read_all(&root_path("f"))[..], *b"x");
}

/// `Close` invalidates a handle and ignores one that is not open.
pub fn closing_never_fails<D: Disk>(fixture: &mut Fixture<D>) {
    let file = fixture.create(&root_path("f"), b"kept");
    fixture.assert_done(vec![Step::Close(FileId(999)), Step::Close(file), Step::Close(file)]);
    fixture.assert_fails(ErrorKind::NotOpen, 0, vec![Step::Read { file, at: 0, len: 1 }]);
    fixture.assert_fails(ErrorKind::NotOpen, 0, vec![write(file, 0, b"x")]);
    assert_eq!(fixture.read_all(&root_path("f"))[..], *b"kept");
}

/// Every file operation requires an open handle, and the error identifies the failed step.
pub fn unopened_handles_fail<D: Disk>(fixture: &mut Fixture<D>) {
    let file = FileId(999);
    let good = fixture.create(&root_path("f"), b"");
    for step in [
        write(file, 0, b"x"),
        Step::Zero { file, at: 0, len: 1 },
        Step::Sync(file),
        Step::Truncate { file, len: 1 },
        Step::Read { file, at: 0, len: 1 },
    ] {
        fixture.assert_fails(ErrorKind::NotOpen, 0, vec![step.clone()]);
        fixture.assert_fails(
            ErrorKind::NotOpen,
            2,
            vec![write(good, 0, b"a"), Step::Sync(good), step.clone()],
        );
        fixture.assert_fails(ErrorKind::NotOpen, 1, vec![Step::List(None), step]);
    }
    assert_eq!(fixture.read(good, 0, 9)[..], *b"a");
}

/// Steps at positions beyond any file size limit. They fail on every disk without fault injection.
fn out_of_range_steps(file: FileId) -> [Step; 4] {
    let last = u64::MAX - 8;
    [
        write(file, last, b"far"),
        Step::Zero { file, at: last, len: 3 },
        Step::Truncate { file, len: last },
        Step::Write { file, at: u64::MAX, data: vec![Bytes::from_static(b"past the end of numbers")] },
    ]
}

/// After a failure, a handle accepts only `Read` and `Close`. Reopening the file makes it writable again.
pub fn failed_file_is_poisoned<D: Disk>(fixture: &mut Fixture<D>) {
    for at in 0..out_of_range_steps(FileId(0)).len() {
        let path = root_path(&format!("f{at}"));
        let file = fixture.create(&path, b"content");
        fixture.assert_done(vec![Step::Sync(file)]);
        fixture.assert_fails(
            ErrorKind::Other,
            1,
            vec![write(file, 0, b"C"), out_of_range_steps(file)[at].clone(), write(file, 1, b"x")],
        );
        for step in [
            write(file, 0, b"x"),
            Step::Zero { file, at: 0, len: 1 },
            Step::Allocate { file, len: 1 },
            Step::Truncate { file, len: 1 },
            Step::Sync(file),
        ] {
            fixture.assert_fails(ErrorKind::Poisoned, 0, vec![step.clone()]);
            fixture.assert_fails(ErrorKind::Poisoned, 0, vec![step, Step::Sync(file)]);
        }
        assert_eq!(fixture.read(file, 1, 99)[..], *b"ontent");
        fixture.assert_done(vec![Step::Close(file)]);
        fixture.assert_fails(ErrorKind::NotOpen, 0, vec![Step::Sync(file)]);
        let (file, length) = fixture.open(&path);
        assert_eq!(length, 7);
        fixture.assert_done(vec![write(file, 0, b"again!!"), Step::Sync(file)]);
        assert_eq!(fixture.read_all(&path)[..], *b"again!!");
    }
}

/// When jobs share an fsync, those before a failure succeed, later ones on the same file fail, and other
/// files are unaffected.
pub fn failure_in_group_commit_is_isolated<D: Disk>(fixture: &mut Fixture<D>) {
    for at in 0..2 {
        let bad = fixture.create(&root_path(&format!("bad{at}")), b"");
        let good = fixture.create(&root_path(&format!("good{at}")), b"");
        let ids = [
            fixture.submit(vec![write(bad, 0, b"a"), Step::Sync(bad)]),
            fixture.submit(vec![write(good, 0, b"b"), Step::Sync(good)]),
            fixture.submit(vec![write(good, 1, b"c"), out_of_range_steps(bad)[at].clone(), Step::Sync(good)]),
            fixture.submit(vec![write(good, 2, b"d"), Step::Sync(good), Step::Sync(bad)]),
            fixture.submit(vec![write(bad, 1, b"e"), Step::Sync(bad)]),
            fixture.submit(vec![Step::Sync(bad)]),
            fixture.submit(vec![write(good, 3, b"f"), Step::Sync(good)]),
        ];
        let results = fixture
            .await_jobs(&ids)
            .into_iter()
            .map(|result| result.map_err(|error| (error.kind, error.step)));
        let done = Ok(Output::Done);
        let expected = [
            done.clone(),
            done.clone(),
            Err((ErrorKind::Other, 1)),
            Err((ErrorKind::Poisoned, 2)),
            Err((ErrorKind::Poisoned, 0)),
            Err((ErrorKind::Poisoned, 0)),
            done,
        ];
        assert_eq!(results.collect::<Vec<_>>(), expected);
        assert_eq!(fixture.read(bad, 0, 9)[..], *b"a");
        assert_eq!(fixture.read(good, 0, 9)[..], *b"bcdf");
    }
}
