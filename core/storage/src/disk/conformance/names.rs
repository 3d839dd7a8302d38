//! Cases for creating, opening, renaming, removing, listing and fsyncing directory entries.

use super::super::{Disk, Entry, ErrorKind, Step};
use super::{Fixture, name, root_path, sub_path, write};

/// `Create` and `CreateDir` never replace an existing entry.
pub fn create_rejects_existing_names<D: Disk>(fixture: &mut Fixture<D>) {
    fixture.assert_done(vec![Step::CreateDir(name("d"))]);
    fixture.create(&root_path("f"), b"kept");
    fixture.create(&sub_path("d", "f"), b"");
    let create = |fixture: &mut Fixture<D>, path| vec![Step::Create { file: fixture.next_file_id(), path }];
    for (path, kind) in [
        (root_path("f"), ErrorKind::Exists),
        (root_path("d"), ErrorKind::Exists),
        (sub_path("d", "f"), ErrorKind::Exists),
        (sub_path("missing", "f"), ErrorKind::NotFound),
        (sub_path("f", "f"), ErrorKind::Other),
    ] {
        let steps = create(fixture, path);
        fixture.assert_fails(kind, 0, steps);
    }
    fixture.assert_fails(ErrorKind::Exists, 0, vec![Step::CreateDir(name("d"))]);
    fixture.assert_fails(ErrorKind::Exists, 0, vec![Step::CreateDir(name("f"))]);
    assert_eq!(fixture.read_all(&root_path("f"))[..], *b"kept");
}

/// `Open` succeeds only on existing regular files.
pub fn open_requires_a_file<D: Disk>(fixture: &mut Fixture<D>) {
    fixture.assert_done(vec![Step::CreateDir(name("d"))]);
    fixture.create(&root_path("f"), b"12345");
    assert_eq!(fixture.open(&root_path("f")).1, 5);
    let open = |fixture: &mut Fixture<D>, path| vec![Step::Open { file: fixture.next_file_id(), path }];
    for (path, kind) in [
        (root_path("missing"), ErrorKind::NotFound),
        (sub_path("d", "f"), ErrorKind::NotFound),
        (sub_path("missing", "f"), ErrorKind::NotFound),
        (sub_path("f", "f"), ErrorKind::Other),
        (root_path("d"), ErrorKind::Other),
    ] {
        let steps = open(fixture, path);
        fixture.assert_fails(kind, 0, steps);
    }
}

/// `RemoveDir` removes empty directories only.
pub fn remove_dir_requires_an_empty_directory<D: Disk>(fixture: &mut Fixture<D>) {
    fixture.assert_done(vec![Step::CreateDir(name("d"))]);
    fixture.create(&sub_path("d", "f"), b"");
    fixture.create(&root_path("f"), b"");
    fixture.assert_fails(ErrorKind::NotEmpty, 0, vec![Step::RemoveDir(name("d"))]);
    fixture.assert_fails(ErrorKind::NotFound, 0, vec![Step::RemoveDir(name("missing"))]);
    fixture.assert_fails(ErrorKind::Other, 0, vec![Step::RemoveDir(name("f"))]);
    fixture.assert_done(vec![
        Step::Remove(sub_path("d", "f")),
        Step::RemoveDir(name("d")),
        Step::SyncDir(None),
    ]);
    assert_eq!(fixture.names(&None), ["f"]);
    fixture.assert_done(vec![Step::CreateDir(name("d"))]);
    assert_eq!(fixture.names(&Some(name("d"))), [""; 0]);
}

/// `Remove` removes files only.
pub fn remove_requires_a_file<D: Disk>(fixture: &mut Fixture<D>) {
    fixture.assert_done(vec![Step::CreateDir(name("d"))]);
    fixture.create(&root_path("f"), b"");
    fixture.assert_fails(ErrorKind::NotFound, 0, vec![Step::Remove(root_path("missing"))]);
    fixture.assert_fails(ErrorKind::NotFound, 0, vec![Step::Remove(sub_path("missing", "f"))]);
    fixture.assert_fails(ErrorKind::Other, 0, vec![Step::Remove(root_path("d"))]);
    fixture.assert_done(vec![Step::Remove(root_path("f"))]);
    fixture.assert_fails(ErrorKind::NotFound, 0, vec![Step::Remove(root_path("f"))]);
    assert_eq!(fixture.names(&None), ["d"]);
}

/// `Rename` replaces the target. Open handles keep referring to their original files.
pub fn renaming_replaces_and_keeps_ids<D: Disk>(fixture: &mut Fixture<D>) {
    let old = fixture.create(&root_path("meta"), b"old");
    let new = fixture.create(&root_path("meta.new"), b"new");
    fixture.assert_done(vec![
        Step::Sync(new),
        Step::Rename { from: root_path("meta.new"), to: root_path("meta") },
        Step::SyncDir(None),
    ]);
    assert_eq!(fixture.names(&None), ["meta"]);
    fixture.assert_done(vec![write(new, 3, b"er"), Step::Sync(new)]);
    assert_eq!(fixture.read_all(&root_path("meta"))[..], *b"newer");
    assert_eq!(fixture.read(new, 0, 9)[..], *b"newer");
    assert_eq!(fixture.read(old, 0, 9)[..], *b"old", "the replaced file stays readable through its handle");
    fixture.assert_done(vec![Step::Rename { from: root_path("meta"), to: root_path("meta") }]);
    assert_eq!(fixture.read_all(&root_path("meta"))[..], *b"newer", "a file renamed to itself stays");
}

/// Files can move between the data directory and its subdirectories.
pub fn renaming_between_directories<D: Disk>(fixture: &mut Fixture<D>) {
    fixture.assert_done(vec![Step::CreateDir(name("d")), Step::CreateDir(name("e"))]);
    let file = fixture.create(&root_path("f"), b"moved");
    fixture.create(&sub_path("e", "g"), b"replaced");
    fixture.assert_done(vec![Step::Rename { from: root_path("f"), to: sub_path("d", "f") }]);
    fixture.assert_done(vec![Step::Rename { from: sub_path("d", "f"), to: sub_path("e", "g") }]);
    fixture.assert_done(vec![
        Step::SyncDir(None),
        Step::SyncDir(Some(name("d"))),
        Step::SyncDir(Some(name("e"))),
    ]);
    assert_eq!(fixture.names(&None), ["d", "e"]);
    assert_eq!(fixture.names(&Some(name("d"))), [""; 0]);
    assert_eq!(fixture.read_all(&sub_path("e", "g"))[..], *b"moved");
    assert_eq!(fixture.read(file, 0, 9)[..], *b"moved");
}

/// `Rename` requires an existing source and a valid target.
pub fn rename_rejects_invalid_paths<D: Disk>(fixture: &mut Fixture<D>) {
    fixture.assert_done(vec![Step::CreateDir(name("d"))]);
    fixture.create(&root_path("f"), b"kept");
    for (from, to, kind) in [
        (root_path("missing"), root_path("f"), ErrorKind::NotFound),
        (sub_path("missing", "f"), root_path("f"), ErrorKind::NotFound),
        (root_path("f"), sub_path("missing", "f"), ErrorKind::NotFound),
        (root_path("f"), root_path("d"), ErrorKind::Other),
        (root_path("f"), sub_path("f", "f"), ErrorKind::Other),
    ] {
        fixture.assert_fails(kind, 0, vec![Step::Rename { from, to }]);
    }
    assert_eq!(fixture.read_all(&root_path("f"))[..], *b"kept");
    assert_eq!(fixture.names(&None), ["d", "f"]);
}

/// `List` returns every entry once, with its kind.
pub fn listing_shows_names_and_kinds<D: Disk>(fixture: &mut Fixture<D>) {
    let long = "x".repeat(255);
    fixture.assert_done(vec![Step::CreateDir(name("dir")), Step::CreateDir(name("other"))]);
    for path in [root_path("file"), sub_path("dir", "a.b-c"), sub_path("dir", &long), sub_path("dir", "0")] {
        fixture.create(&path, b"");
    }
    let entry = |name: &str, is_dir| Entry { name: name.to_owned(), is_dir };
    assert_eq!(fixture.list(&None), [entry("dir", true), entry("file", false), entry("other", true)]);
    let dir = [entry("0", false), entry("a.b-c", false), entry(&long, false)];
    assert_eq!(fixture.list(&Some(name("dir"))), dir);
    assert_eq!(fixture.list(&Some(name("other"))), []);
    fixture.assert_fails(ErrorKind::NotFound, 0, vec![Step::List(Some(name("missing")))]);
    fixture.assert_fails(ErrorKind::Other, 0, vec![Step::List(Some(name("file")))]);
}

/// `SyncDir` requires a directory, and works on one that was removed and recreated.
pub fn syncing_directories<D: Disk>(fixture: &mut Fixture<D>) {
    let dir = || Some(name("d"));
    fixture.assert_done(vec![Step::CreateDir(name("d")), Step::SyncDir(dir()), Step::SyncDir(None)]);
    fixture.create(&sub_path("d", "f"), b"");
    fixture.assert_done(vec![Step::SyncDir(dir())]);
    fixture.assert_done(vec![Step::Remove(sub_path("d", "f")), Step::RemoveDir(name("d"))]);
    fixture.assert_fails(ErrorKind::NotFound, 1, vec![Step::SyncDir(None), Step::SyncDir(dir())]);
    fixture.create(&root_path("d"), b"");
    fixture.assert_fails(ErrorKind::Other, 0, vec![Step::SyncDir(dir())]);
    fixture.assert_done(vec![
        Step::Remove(root_path("d")),
        Step::CreateDir(name("d")),
        Step::SyncDir(dir()),
        Step::SyncDir(None),
    ]);
}

/// A restarted process finds all fsynced entries and data. Old handles are invalid.
pub fn reopening_finds_what_was_synced<D: Disk>(fixture: &mut Fixture<D>) {
    fixture.assert_done(vec![Step::CreateDir(name("d")), Step::SyncDir(None)]);
    let file = fixture.create(&sub_path("d", "log"), b"synced");
    let other = fixture.create(&sub_path("d", "meta.new"), b"small");
    fixture.assert_done(vec![Step::Sync(file), Step::Sync(other)]);
    fixture.assert_done(vec![Step::Rename { from: sub_path("d", "meta.new"), to: sub_path("d", "meta") }]);
    fixture.assert_done(vec![Step::SyncDir(Some(name("d")))]);
    fixture.reopen();
    fixture.assert_fails(ErrorKind::NotOpen, 0, vec![Step::Sync(file)]);
    assert_eq!(fixture.names(&Some(name("d"))), ["log", "meta"]);
    assert_eq!(fixture.read_all(&sub_path("d", "log"))[..], *b"synced");
    assert_eq!(fixture.read_all(&sub_path("d", "meta"))[..], *b"small");
    let (file, _) = fixture.open(&sub_path("d", "log"));
    fixture.assert_done(vec![write(file, 6, b" twice"), Step::Sync(file)]);
    fixture.reopen();
    assert_eq!(fixture.read_all(&sub_path("d", "log"))[..], *b"synced twice");
}
