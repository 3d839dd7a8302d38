//! Restores from, into and in place of a cluster's own location.

use super::{Fixture, edit, files, fs, history, history_of, json, moment, ok, produce, refused, wait_for};
use crate::process::Broker;

/// Uploads, evicts and folds at once. Rounds run only on request.
fn start() -> (Broker, Fixture) {
    let fixture = Fixture::new()
        .with("MALACHI_SEGMENT_MAX_BYTES", "25000")
        .with("MALACHI_TIER_SCAN_INTERVAL_MS", "100")
        .with("MALACHI_TIER_SWEEP_INTERVAL_MS", "100")
        .with("MALACHI_TIER_SMALL_SEGMENT_BYTES", "0")
        .with("MALACHI_TIER_PRODUCER_STATE_AGE_MS", "0")
        .with("MALACHI_TIER_LOCAL_MAX_AGE_MS", "1")
        .with("MALACHI_ERASURE_REWRITE_MS", "3600000")
        .with("MALACHI_TIER_FOLD_ROWS", "2");
    (fixture.start(), fixture)
}

/// A kill can fall between the commit of an eviction and the deletion of its files, which are then orphans.
fn restart(fixture: &Fixture) -> Broker {
    let mut broker = fixture.start();
    broker.allow_log("found orphaned segment replicas");
    broker
}

fn enable(fixture: &Fixture) -> String {
    let dir = fixture.dir.path().join("location").display().to_string();
    fs::create_dir(&dir).unwrap();
    ok(fixture, &format!("tier enable {dir}"));
    dir
}

fn fill(source: &Fixture) {
    for line in ["topic create t", "produce t --sample 3", "topic delete t --yes", "topic create t"] {
        ok(source, line);
    }
    produce(source, 0..25);
    ok(source, "consume t --group g --limit 123");
}

fn rows(fixture: &Fixture) -> usize {
    ok(fixture, "segment ls t").lines().count()
}

/// Returns the location, whose last backup has folded rows.
fn fold(source: &Fixture) -> String {
    let unfolded = rows(source);
    let dir = enable(source);
    wait_for("folding", || {
        ok(source, "tier backup");
        rows(source) + 4 <= unfolded
    });
    ok(source, "tier backup");
    dir
}

#[track_caller]
fn assert_same(target: &Fixture, source: &Fixture) {
    for group in [None, Some("g")] {
        assert_eq!(history(target, group), history(source, group));
    }
}

#[test]
fn remote_and_folded_segments_are_backed_up_and_restored_beside_their_owner() {
    let ((_first, source), (_second, target)) = &(start(), start());
    fill(source);
    let [early, late] = ["early", "late"].map(|name| source.dir.path().join(name).display().to_string());
    ok(source, &format!("backup create {early}"));
    let unfolded = rows(source);
    let dir = fold(source);
    refused(target, &format!("backup create {dir}"), &["backup_location", "tier backup"]);
    assert_eq!(json(source, &format!("backup create {early}"))["new_records"], 0);
    assert_eq!(json(source, &format!("backup create {late}"))["new_records"], 250);
    assert_eq!(json(target, &format!("backup verify {dir}"))["records"], 253);

    let restore = format!("restore {dir} --backup {}", json(source, "tier status")["last_backup"]["round"]);
    for topics in [2, 0] {
        assert_eq!(json(target, &restore)["restored"]["topics"], topics);
    }
    assert_same(target, source);
    assert_eq!(rows(target), unfolded);
    ok(target, "topic delete t --purge --yes");
    ok(target, "topic undelete t");
    assert_eq!(ok(target, "consume t").lines().count(), 3);
    ok(target, "topic delete t --purge --yes");

    let own = enable(target);
    ok(target, &format!("restore {late}"));
    assert_eq!(json(target, "tier status")["local_bytes"], 0);
    assert!(ok(target, "segment ls t").contains("-2018.0"), "no sweep may delete the uploads for seven days");
    fs::remove_dir_all(late).unwrap();
    assert_same(target, source);
    ok(target, "topic delete t --yes");
    ok(target, "tier backup");
    ok(target, &format!("restore {own} --topic t --as copy"));
    assert_eq!(history_of(target, "copy", Some("g")), history(source, Some("g")));
    assert_eq!(json(source, "tier status")["state"], "owner");
    wait_for("the exception to erasure", || {
        ok(target, "tier backup");
        ok(target, "tier status").contains("what a restore")
    });
}

#[test]
fn a_take_over_checks_first_and_then_fences_the_owner_and_adopts_its_uploads() {
    let ((first, source), (second, target)) = &mut (start(), start());
    first.allow_log("another cluster owns");
    ["object store", "will retry"].into_iter().for_each(|line| second.allow_log(line));
    fill(source);
    ok(source, "user create ann a-long-enough-secret");
    ok(source, "acl grant ann consume t");
    ok(source, "acl add deny * all --group secret");
    let dir = fold(source);
    let take_over = format!("restore {dir} --take-over --yes");
    refused(target, &format!("{take_over} --topic t"), &["cannot be used with"]);
    refused(source, &take_over, &["already owns"]);
    ok(target, &format!("{take_over} --dry-run"));
    let copy = target.dir.path().join("copy");
    ok(source, &format!("backup create {}", copy.display()));
    let largest = files(&copy).into_iter().max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    edit(&largest, |bytes| bytes.truncate(100));
    refused(target, &format!("restore {} --take-over --yes", copy.display()), &["backup_damaged"]);
    assert_eq!(json(target, "tier status")["state"], "off");

    assert!(json(target, &take_over)["copied_bytes"].as_u64().unwrap() < 40_000);
    refused(source, "tier backup", &["another cluster owns"]);
    ok(target, "tier backup");
    assert_same(target, source);
    assert_eq!(ok(target, "acl list ann"), ok(source, "acl list ann"));
    let old = json(source, "consume t --limit 1")["id"].take();
    refused(target, &format!("consume t --from-id {}", old.as_str().unwrap()), &["invalid_record_id"]);
    fs::rename(&dir, format!("{dir}-moved")).unwrap();
    ok(target, "produce t --sample 1");
}

#[test]
fn a_point_in_time_has_the_topic_that_had_the_name_then() {
    let ((_first, source), (_second, target)) = &(start(), start());
    let dir = enable(source);
    ok(source, "topic create t");
    produce(source, 0..2);
    let original = history(source, None);
    let restore = format!("restore {dir} --to-time {}", moment());
    produce(source, 2..3);
    for line in ["topic delete t --yes", "topic create t", "produce t --sample 3", "tier backup"] {
        ok(source, line);
    }
    ok(target, &restore);
    ok(target, &format!("{restore} --topic t --as copy"));
    assert_eq!([history(target, None), history_of(target, "copy", None)], [original.clone(), original]);
    assert!(json(source, "topic describe t")["backup_age_ms"].is_u64());

    for line in ["topic create local --tier off", "produce local --sample 3"] {
        ok(source, line);
    }
    let restore = format!("restore {dir} --topic local --to-time {}", moment());
    ok(source, "tier backup");
    refused(target, &restore, &["restore_time_unavailable", "tiering off"]);

    let restore = format!("restore {dir} --topic t --as second --to-time {}", moment());
    for line in ["topic delete t --purge --yes", "topic undelete t", "tier backup"] {
        ok(source, line);
    }
    refused(target, &restore, &["restore_time_unavailable", "topic t was deleted"]);
}

#[test]
fn a_copy_of_the_directories_sweeps_nothing_that_the_original_serves() {
    let (first, original) = start();
    let dir = enable(&original);
    fill(&original);
    let records = history(&original, None);
    wait_for("the eviction", || {
        ok(&original, "tier backup");
        json(&original, "tier status")["local_bytes"] == 0
    });
    drop(first);
    // The copy runs in the original's place, so that the two need no other names or ports.
    let saved = files(original.dir.path()).into_iter().filter(|path| !path.starts_with(&dir));
    let saved = Vec::from_iter(saved.map(|path| (fs::read(&path).unwrap(), path)));
    let copy = restart(&original);
    ok(&original, "topic delete t --purge --yes");
    for _ in 0..6 {
        ok(&original, "tier backup");
    }
    drop(copy);
    for path in files(original.dir.path()).into_iter().filter(|path| !path.starts_with(&dir)) {
        fs::remove_file(path).unwrap();
    }
    for (bytes, path) in saved {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    let mut broker = restart(&original);
    broker.allow_log("another cluster owns");
    assert_eq!(history(&original, None), records);
    wait_for("the protection", || json(&original, "tier status")["protected"][0].is_u64());
}
