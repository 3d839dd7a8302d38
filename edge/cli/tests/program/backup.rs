//! Backups to a directory, restored into real brokers. `drill/restore.rs` covers clusters, load and S3.

mod tiered;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;

use client::{Batch, Client, Fetch, Payload, Request};
use serde_json::Value;

use crate::process::node::runtime;
use crate::process::{Fixture, wait_for};
use crate::shell::signal;

pub(crate) fn command(fixture: &Fixture, line: &str) -> Command {
    let mut command = fixture.client(&line.split(' ').collect::<Vec<_>>());
    command.env("MALACHI_USER", "admin").env("MALACHI_PASS", "admin123");
    command
}

#[track_caller]
pub(crate) fn ok(fixture: &Fixture, line: &str) -> String {
    let output = command(fixture, line).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
pub(crate) fn json(fixture: &Fixture, line: &str) -> Value {
    serde_json::from_str(&ok(fixture, &format!("{line} --json"))).unwrap()
}

#[track_caller]
pub(crate) fn refused(fixture: &Fixture, line: &str, expected: &[&str]) {
    let output = command(fixture, line).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && expected.iter().all(|text| error.contains(text)), "{line}: {error}");
}

fn small_segments() -> Fixture {
    Fixture::new().with("MALACHI_SEGMENT_MAX_BYTES", "65536")
}

/// Produces the numbered batches to `t`, each with ten keys and 10 kB.
fn produce(fixture: &Fixture, batches: std::ops::Range<u64>) {
    runtime().block_on(async {
        let client = Client::connect(&fixture.address(), "admin", "admin123").await.unwrap();
        for number in batches {
            let mut batch = Batch::default();
            (0..10).for_each(|key| batch.push_parts(Some(&[key]), &[b'x'; 1000], number));
            client.produce_batch("t", batch).await.unwrap();
        }
    });
}

/// Each key's batch numbers and append times in `t`, from the group's position. Commits nothing.
fn history(fixture: &Fixture, group: Option<&'static str>) -> BTreeMap<u8, Vec<(u64, u64)>> {
    history_of(fixture, "t", group)
}

fn history_of(
    fixture: &Fixture,
    topic: &'static str,
    group: Option<&'static str>,
) -> BTreeMap<u8, Vec<(u64, u64)>> {
    runtime().block_on(async {
        let client = Client::connect(&fixture.address(), "admin", "admin123").await.unwrap();
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        let mut cursor = None;
        loop {
            let topic = Some(topic.into());
            let group = group.map(Into::into);
            let fetch = Fetch { topic, cursor, group, member: None, max: 1000, wait_ms: 0 };
            let Payload::CompressedBatches(page) =
                client.call(Request::FetchCompressed(fetch)).await.unwrap()
            else {
                panic!("no page")
            };
            if page.batches.is_empty() {
                return keys;
            }
            for batch in page.batches {
                for record in batch.decode_records().unwrap() {
                    keys.entry(record.key.unwrap()[0])
                        .or_default()
                        .push((record.timestamp, batch.append_time));
                }
            }
            cursor = Some(page.next_cursor);
        }
    })
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn a_restore_keeps_order_times_positions_and_access() {
    let source = small_segments();
    let target = Fixture::new();
    let _brokers = (source.start(), target.start());
    let dir = source.dir.path().join("backup").display().to_string();
    for line in [
        "topic create t",
        "topic create empty",
        "policy define p --max-bytes 1000000000",
        "policy bind t p",
        "user create ann a-long-enough-secret",
        "acl grant ann consume t",
        "acl grant nobody-yet group reserved",
        "acl add deny * all --topic secret* --from 10.0.0.1",
    ] {
        ok(&source, line);
    }
    produce(&source, 0..10);
    ok(&source, "range split t 0 --yes");
    produce(&source, 10..15);
    ok(&source, "consume t --group slow --limit 123");
    let early = history(&source, None);
    let slow = history(&source, Some("slow"));
    let time = early.values().flatten().map(|(_, time)| *time).max().unwrap();
    wait_for("the clock to advance", || UNIX_EPOCH.elapsed().unwrap().as_millis() > u128::from(time) + 100);
    assert_eq!(json(&source, &format!("backup create {dir} --dry-run"))["new_records"], 150);
    assert!(!Path::new(&dir).exists());
    ok(&source, &format!("backup create {dir}"));
    produce(&source, 15..20);
    ok(&source, "range merge t 1 2");
    produce(&source, 20..22);
    ok(&source, "consume t --group fast");
    let second = json(&source, &format!("backup create {dir}"));
    assert_eq!(second["new_records"], 70);
    assert_eq!(json(&source, &format!("backup list {dir}"))[1], second["backup"]);

    refused(&source, &format!("restore {dir}"), &["restore_refused"]);
    ok(&target, &format!("restore {dir} --dry-run"));
    assert!(target_is_untouched(&target));
    ok(&target, &format!("restore {dir}"));
    assert_eq!(json(&target, &format!("restore {dir}"))["restored"]["topics"], 0);
    for group in [None, Some("slow"), Some("fast")] {
        assert_eq!(history(&target, group), history(&source, group));
    }
    for line in ["user list", "acl list ann", "acl list", "policy list", "range list empty"] {
        assert_eq!(ok(&target, line), ok(&source, line));
    }
    runtime().block_on(async {
        let ann = Client::connect(&target.address(), "ann", "a-long-enough-secret").await.unwrap();
        let hashes = ann.call(wire::Request::Backup(wire::backup::Request::PasswordHashes)).await;
        assert_eq!(hashes.unwrap_err().reason(), Some(wire::Reason::PermissionDenied));
    });

    // The second round cannot reuse the first round's topic id.
    let id = second["backup"]["id"].as_str().unwrap();
    for _ in 0..2 {
        ok(&target, "topic delete t --yes");
        ok(&target, &format!("restore {dir} --backup {id} --topic t --to-time {time}"));
        assert_eq!((&history(&target, None), &history(&target, Some("slow"))), (&early, &slow));
        produce(&target, 99..100);
        assert_eq!(history(&target, Some("fast")).values().flatten().count(), 10);
    }
}

#[test]
fn a_restore_keeps_the_kind_partitions_and_settings_that_the_command_line_set() {
    let source = Fixture::new();
    let target = Fixture::new();
    let _brokers = (source.start(), target.start());
    let dir = source.dir.path().join("backup").display().to_string();
    ok(&source, "topic create t --partitions 3 --set cleanup.policy=compact --set flush.ms=1");
    ok(&source, "topic alter t --partitions 5 --retention 1d --set flush.ms=default --yes");
    // The restored segments are sealed, so compaction could otherwise run before they are compared.
    ok(&source, "topic alter t --set min.compaction.lag.ms=3600000");
    ok(&source, "topic create p");
    ok(&source, "topic alter p --ranges 2 --pin --yes");
    // A restore drops this.
    ok(&source, "topic accept-loss p --round 1 --yes");
    refused(&source, "range split p 1", &["topic_pinned", "--force"]);
    ok(&source, "range split p 1 --force --yes");
    produce(&source, 0..2);
    refused(&source, "topic alter t --set cleanup.policy=delete --set retention.ms=1", &["20 records"]);
    ok(&source, &format!("backup create {dir}"));
    ok(&target, &format!("restore {dir}"));
    assert_eq!(history(&target, None), history(&source, None));
    assert_eq!(ok(&target, "consume t --key \x07").lines().count(), 2);
    let setup = |topic| {
        let view = json(&target, &format!("topic describe {topic}"));
        format!("{} {} {} {}", view["kind"], view["partitions"], view["pin"]["user"], view["settings"])
    };
    assert_eq!(
        setup("t"),
        r#""fixed" 5 null {"cleanup.policy":"compact","min.compaction.lag.ms":"3600000","retention.ms":"86400000"}"#
    );
    assert_eq!(setup("p"), r#""elastic" 3 "admin" {}"#);
    ok(&target, "topic alter p --unpin");
    assert_eq!(setup("p"), r#""elastic" 3 null {}"#);
}

#[test]
fn a_topic_restored_under_another_name_is_independent_of_the_original() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    let dir = fixture.dir.path().join("backup").display().to_string();
    for line in ["topic create t --retention 9d", "policy define p --max-bytes 1000000000", "policy bind t p"]
    {
        ok(fixture, line);
    }
    produce(fixture, 0..2);
    ok(fixture, "range split t 0 --yes");
    produce(fixture, 2..4);
    ok(fixture, "consume t --group g --limit 23");
    ok(fixture, &format!("backup create {dir}"));
    let state = |topic: &'static str| {
        let settings = json(fixture, &format!("policy get {topic}"))["settings"].take();
        ([None, Some("g")].map(|group| history_of(fixture, topic, group)), settings)
    };
    let backed_up = state("t");
    produce(fixture, 4..5);
    ok(fixture, "consume t --group g --limit 5");
    let current = state("t");

    let restore = |name: &str| format!("restore {dir} --topic t --as {name}");
    ok(fixture, "topic create taken");
    refused(fixture, &format!("restore {dir} --as copy"), &["exactly one --topic"]);
    for (name, error) in [("t", "restore_refused"), ("taken", "restore_refused"), ("@kafka-1", "1 to 249")] {
        refused(fixture, &restore(name), &[error]);
    }
    for (name, topics) in [("copy", 1), ("second", 1), ("copy", 0)] {
        assert_eq!(json(fixture, &restore(name))["restored"]["topics"], topics);
        assert_eq!(state(name), backed_up);
    }
    ok(fixture, "produce copy --sample 1");
    assert_eq!(ok(fixture, "consume copy --group g").lines().count(), 18);
    ok(fixture, "topic delete copy --yes");
    assert_eq!(state("t"), current);
    ok(fixture, "topic delete t --yes");
    assert_eq!(state("second"), backed_up);
}

#[test]
fn a_topic_deleted_between_backups_is_reported_and_can_be_restored() {
    let source = Fixture::new();
    let target = Fixture::new();
    let _brokers = (source.start(), target.start());
    let dir = source.dir.path().join("backup").display().to_string();
    ok(&source, "topic create t");
    ok(&source, "topic create other");
    produce(&source, 0..3);
    ok(&source, &format!("backup create {dir}"));
    let time = humantime::format_rfc3339_millis(std::time::SystemTime::now());
    ok(&source, "topic delete t --yes");
    ok(&source, &format!("backup create {dir}"));
    ok(&target, &format!("backup create {dir}"));
    let plan = |flags: &str| json(&target, &format!("restore {dir} --dry-run{flags}"))["restored"].take();
    for topics in ["", " --topic t"] {
        let flags = format!(" --to-time {time}{topics}");
        refused(&target, &format!("restore {dir}{flags}"), &["topic t was deleted", "`--backup 1` has 30"]);
        assert_eq!(plan(&format!("{flags} --allow-gaps"))["records"], 30);
    }
    assert_eq!(plan("")["topics"], 1, "the backup of the empty target is passed over");
}

/// A time between everything before and after the call.
fn moment() -> String {
    let now = || UNIX_EPOCH.elapsed().unwrap().as_millis();
    let time = now() + 50;
    wait_for("the clock to advance", || now() > time + 50);
    time.to_string()
}

#[test]
fn a_point_in_time_passes_off_no_later_namesake_or_group_position() {
    let source = Fixture::new();
    let target = Fixture::new();
    let _brokers = (source.start(), target.start());
    let dir = source.dir.path().join("backup").display().to_string();
    for line in
        ["topic create t", "topic create in", "produce in --sample 5", "consume in --group g --limit 2"]
    {
        ok(&source, line);
    }
    produce(&source, 0..1);
    ok(&source, &format!("backup create {dir}"));
    let restore = format!("restore {dir} --to-time {}", moment());
    for line in ["consume in --group g", "topic delete t --purge --yes", "topic create t"] {
        ok(&source, line);
    }
    ok(&source, &format!("backup create {dir}"));
    for flags in ["", " --topic t", " --backup 2"] {
        refused(&target, &format!("{restore}{flags}"), &["restore_time_unavailable", "topic t was deleted"]);
    }
    ok(&target, &format!("{restore} --allow-gaps"));
    assert_eq!(ok(&target, "consume t").lines().count(), 10);
    assert_eq!(ok(&target, "consume in --group g").lines().count(), 3);
}

#[test]
fn the_range_limit_is_checked_before_anything_is_copied() {
    // That allows 32,768 ranges.
    let fixture = Fixture::new().with("MALACHI_MEMORY_LIMIT", "128MiB");
    let mut broker = fixture.start();
    broker.allow_log(" WARN ");
    let dir = fixture.dir.path().join("backup").display().to_string();
    ok(&fixture, "topic create t --partitions 1024");
    ok(&fixture, &format!("backup create {dir}"));
    for number in 1..32 {
        ok(&fixture, &format!("topic create t{number} --partitions 1024"));
    }
    let restore = format!("restore {dir} --topic t --as copy --dry-run");
    refused(&fixture, &restore, &["restore_refused", "1024 ranges"]);
}

#[test]
fn a_failed_or_killed_restore_leaves_no_settings_policies_or_users() {
    let source = small_segments();
    let target = Fixture::new();
    let mut brokers = (source.start(), target.start());
    brokers.1.allow_log(" WARN ");
    let dir = source.dir.path().join("backup").display().to_string();
    for line in [
        "config set retention.ms=777777777 replication.factor=1 --yes",
        "policy define p",
        "user create ann a-long-enough-secret",
        "topic create t",
    ] {
        ok(&source, line);
    }
    produce(&source, 0..200);
    ok(&source, &format!("backup create {dir}"));
    let state = || ["config get", "policy list", "user list"].map(|line| ok(&target, line));
    let before = state();
    let take_name = || {
        assert_eq!(state(), before, "a kill would leave this behind");
        ok(&target, "topic create t");
    };
    let error = interrupt(&target, &format!("restore {dir}"), "restoring", take_name, "-CONT");
    assert!(error.contains("was created during the restore"), "{error}");
    assert_eq!(state(), before);
}

#[test]
fn malformed_s3_variables_are_named() {
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", "key\n"),
        ("AWS_ENDPOINT_URL", "http://localhost:1 "),
        ("AWS_REGION", "eu west"),
    ] {
        let output = command(&Fixture::new(), "backup list s3://bucket").env(name, value).output().unwrap();
        assert!(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(name));
    }
}

fn target_is_untouched(target: &Fixture) -> bool {
    ok(target, "topic list").is_empty() && ok(target, "policy list").is_empty()
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[test]
fn damage_costs_only_its_batches_and_the_next_backup_repairs_it() {
    let source = Fixture::new();
    let target = Fixture::new();
    let mut brokers = (source.start(), target.start());
    brokers.1.allow_log(" WARN ");
    let path = source.dir.path().join("backup");
    let dir = path.display();
    ok(&source, "topic create t");
    ok(&source, "policy define p");
    // Four objects of one segment, with five batches each.
    let mut objects = Vec::new();
    let mut id = Value::Null;
    for first in [0, 5, 10, 15] {
        produce(&source, first..first + 5);
        id = json(&source, &format!("backup create {dir}"))["backup"]["id"].take();
        let is_new_data = |file: &PathBuf| !objects.contains(file) && file.metadata().unwrap().len() > 50_000;
        objects.extend(files(&path.join("objects")).into_iter().find(is_new_data));
    }
    edit(&objects[0], |bytes| [5, 25_000].into_iter().for_each(|at| bytes[at] ^= 1));
    fs::remove_file(&objects[1]).unwrap();
    edit(&objects[2], |bytes| {
        let index_end = u32::from_be_bytes(*bytes.last_chunk().unwrap());
        bytes[index_end as usize - 1] ^= 1;
    });
    edit(&objects[3], |bytes| bytes.truncate(35_000));
    let names = objects.iter().map(|object| object.strip_prefix(&path).unwrap().to_str().unwrap());
    let gaps =
        ["0 to 9", "20 to 29", "50 to 99", "180 to 199"].map(|it| format!("topic t, range 0, offsets {it}"));
    let expected: Vec<_> = names.chain(gaps.iter().map(String::as_str)).collect();
    refused(&target, &format!("backup verify {dir}"), &expected);
    refused(&target, &format!("restore {dir}"), &expected);
    assert!(target_is_untouched(&target));

    let restored = json(&target, &format!("restore {dir} --allow-gaps"))["restored"].take();
    assert!(expected.iter().all(|text| restored["warnings"].to_string().contains(text)), "{restored}");
    assert_eq!(restored["records"], 110);
    let mut intact = history(&source, None);
    intact.values_mut().for_each(|it| it.retain(|(batch, _)| matches!(batch, 1 | 3 | 4 | 10..18)));
    assert_eq!(history(&target, None), intact);
    refused(&target, "consume t --fail-on-loss", &["records_lost: 90 unread records"]);
    produce(&target, 20..21);
    assert_eq!(ok(&target, "consume t").lines().count(), 120);

    for count in [4, 0] {
        assert_eq!(
            json(&source, &format!("backup create {dir}"))["replaced"].as_array().unwrap().len(),
            count
        );
    }
    ok(&target, &format!("backup verify {dir}"));
    ok(&target, "topic delete t --yes");
    ok(&target, &format!("restore {dir} --backup {}", id.as_str().unwrap()));
    assert_eq!(history(&target, None), history(&source, None));
}

#[test]
fn batches_that_the_source_has_lost_cost_no_others() {
    let fixture = Fixture::new();
    crate::corruption::write_segment(&fixture, &["victim", "second", "casualty", "fourth"]);
    ["victim", "casualty"].iter().for_each(|marker| fixture.corrupt_record(marker.as_bytes()));
    let mut broker = fixture.start();
    broker.allow_log("malachi_server::log_events");
    let dir = fixture.dir.path().join("backup").display().to_string();
    refused(&fixture, &format!("backup create {dir}"), &["offsets 0 to 0", "offsets 2 to 2"]);
    let resumed = json(&fixture, &format!("backup create {dir} --allow-gaps"));
    assert_eq!(resumed["copied_bytes"], 0, "the failed run has copied the intact batches");
    ok(&fixture, "topic delete t --yes");
    refused(&fixture, &format!("restore {dir}"), &["offsets 2 to 2"]);
    ok(&fixture, &format!("restore {dir} --allow-gaps"));
    assert_eq!(ok(&fixture, "consume t"), "second\nfourth\n");
    refused(&fixture, "consume t --fail-on-loss", &["records_lost: 2 unread records"]);
}

#[test]
fn a_damaged_manifest_has_a_copy_and_blocks_no_other_backup() {
    let source = Fixture::new();
    let _broker = source.start();
    let path = source.dir.path().join("backup");
    let dir = path.display();
    ok(&source, "topic create t");
    let ids = [0, 1].map(|batch| {
        produce(&source, batch..batch + 1);
        json(&source, &format!("backup create {dir}"))["backup"]["id"].as_str().unwrap().to_owned()
    });
    ok(&source, "topic delete t --yes");
    let copies = ["", "copies/"].map(|prefix| path.join(format!("{prefix}manifests/{:0>12}", ids[1])));
    let records =
        |flag: &str| json(&source, &format!("restore {dir} --dry-run{flag}"))["restored"]["records"].take();
    let verify = format!("backup verify {dir} --backup {}", ids[1]);
    for copy in &copies {
        edit(copy, |bytes| bytes[100] ^= 1);
        assert_eq!(records(""), 20);
        refused(&source, &verify, &["backup_damaged", "manifests/"]);
        ok(&source, &format!("backup create {dir}"));
        ok(&source, &verify);
    }
    fs::remove_file(&copies[0]).unwrap();
    assert_eq!(records(""), 20);
    edit(&copies[1], Vec::clear);
    refused(&source, &format!("restore {dir}"), &["backup_damaged", "backup 2: ", "backup 1 is readable"]);
    assert_eq!(records(" --allow-gaps"), 10);
    assert_eq!(records(&format!(" --backup {}", ids[0])), 10);
}

#[test]
fn a_restore_that_retention_would_undo_needs_a_limit_or_consent() {
    // The sweep is too rare to run during the test, and the restore looks that far ahead.
    let fixture = || Fixture::new().with("MALACHI_RETENTION_INTERVAL_MS", "3600000");
    let source = fixture();
    let target = fixture().with("MALACHI_RETENTION_MAX_NODE_BYTES", "1000");
    let _brokers = (source.start(), target.start());
    let dir = source.dir.path().join("backup").display().to_string();
    for line in [
        "topic create t --retention 30m",
        "topic create sibling --retention 30m",
        "topic create big",
        "policy define tiny --max-bytes 1 --prefer !spot",
        "policy bind big tiny",
        "produce big --sample 5",
    ] {
        ok(&source, line);
    }
    produce(&source, 0..3);
    ok(&source, &format!("backup create {dir}"));
    let losses = ["30 records of topic t by age", "5 records of topic big by size", "MAX_NODE_BYTES"];
    refused(&target, &format!("restore {dir}"), &losses);
    refused(&target, &format!("restore {dir} --retention 40m --retention-size off"), &losses[..1]);
    refused(&target, &format!("restore {dir} --retention off"), &losses[1..]);
    assert!(target_is_untouched(&target));
    ok(&target, &format!("restore {dir} --retention 1d --retention-size off"));
    let setting = |topic: &str, key: &str| {
        json(&target, &format!("policy get {topic}"))["settings"][key]["value"].take()
    };
    assert_eq!(setting("t", "retention.max_age_ms"), 86_400_000);
    assert_eq!(setting("sibling", "retention.max_age_ms"), 1_800_000);
    assert_eq!(setting("big", "retention.max_age_ms"), Value::Null);
    assert_eq!(setting("big", "retention.max_bytes"), Value::Null);
    assert_eq!(setting("big", "placement.prefer"), "!spot");
    ok(&target, "topic alter t --retention 2d");

    ok(&source, "topic delete t --yes");
    let restored = json(&source, &format!("restore {dir} --topic t --allow-expiry"));
    assert!(restored.to_string().contains(losses[0]), "{restored}");
    ok(&source, "policy bind t tiny --yes");
    ok(&source, "policy delete tiny --force");
    ok(&source, "topic delete big --yes");
    refused(
        &source,
        &format!("restore {dir} --topic big"),
        &["restore_would_expire", "30 records of topic t"],
    );
}

/// Starts a slow transfer and freezes it once `phase` has made progress. Then runs `meanwhile` and sends the signal
/// `then`. Returns the rest of its standard error.
fn interrupt(fixture: &Fixture, line: &str, phase: &str, meanwhile: impl FnOnce(), then: &str) -> String {
    let mut child = command(fixture, &format!("{line} --rate-limit 300kB"))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stderr = BufReader::new(child.stderr.take().unwrap());
    let is_under_way = |line: String| line.starts_with(phase) && !line.contains(" 0%");
    assert!(stderr.by_ref().lines().map(Result::unwrap).any(is_under_way), "{line} showed no progress");
    signal(&child, "-STOP");
    meanwhile();
    signal(&child, then);
    let rest = std::io::read_to_string(stderr).unwrap();
    child.wait().unwrap();
    rest
}

#[test]
fn interrupted_commands_leave_nothing_visible_and_can_be_repeated() {
    let source = small_segments();
    let target = Fixture::new();
    let mut brokers = (source.start(), target.start());
    brokers.1.allow_log(" WARN ");
    let dir = source.dir.path().join("backup").display().to_string();
    ok(&source, "topic create t");
    produce(&source, 0..200);
    interrupt(&source, &format!("backup create {dir}"), "copying", || {}, "-KILL");
    refused(&target, &format!("restore {dir}"), &["backup_not_found"]);
    ok(&source, &format!("backup create {dir}"));
    interrupt(&target, &format!("restore {dir}"), "restoring", || {}, "-KILL");
    assert!(target_is_untouched(&target));
    // Another name shares no replicas with the interrupted restore, and leaves them for its resumption.
    let copied = json(&target, &format!("restore {dir} --topic t --as copy"))["copied_bytes"].take();
    assert_eq!(copied, json(&target, &format!("backup list {dir}"))[0]["bytes"]);
    assert_eq!(history_of(&target, "copy", None), history(&source, None));
    ok(&target, "topic delete copy --yes");
    ok(&target, &format!("restore {dir}"));
    assert_eq!(history(&target, None), history(&source, None));
}

#[test]
fn compaction_during_a_backup_moves_its_cut() {
    let source = small_segments();
    let _broker = source.start();
    let dir = source.dir.path().join("backup").display().to_string();
    ok(&source, "topic create t");
    produce(&source, 0..400);
    let time = humantime::format_rfc3339_millis(std::time::SystemTime::now());
    let compact = || {
        produce(&source, 400..420);
        ok(&source, "topic alter t --compact --yes");
        wait_for("compaction", || history(&source, None)[&0].len() < 10);
    };
    interrupt(&source, &format!("backup create {dir}"), "copying", compact, "-CONT");
    assert!(ok(&source, "explain range t 0").contains("paused while a backup"));
    ok(&source, &format!("restore {dir} --topic t --as copy"));
    let last = |topic| Vec::from_iter(history_of(&source, topic, None).into_values().map(|mut it| it.pop()));
    assert_eq!(last("copy"), last("t"));
    let earlier = format!("restore {dir} --topic t --as earlier --to-time {time}");
    refused(&source, &earlier, &["restore_time_unavailable", "was compacted"]);
}

#[test]
fn records_that_expire_during_a_backup_fail_it() {
    expire_records_during_a_backup("");
}

#[test]
fn records_that_expire_during_a_backup_are_reported_as_an_allowed_gap() {
    expire_records_during_a_backup(" --allow-gaps");
}

fn expire_records_during_a_backup(flag: &str) {
    let source = small_segments().with("MALACHI_RETENTION_INTERVAL_MS", "1000");
    let mut broker = source.start();
    broker.allow_log(" WARN ");
    let dir = source.dir.path().join("backup").display().to_string();
    ok(&source, "topic create t");
    ok(&source, "policy define tiny --max-bytes 100000");
    produce(&source, 0..400);
    let expire = || {
        ok(&source, "policy bind t tiny --yes");
        wait_for("retention", || history(&source, None).get(&0).is_none_or(|left| left.len() < 30));
    };
    let output = interrupt(&source, &format!("backup create {dir}{flag}"), "copying", expire, "-CONT");
    assert!(output.contains("topic t, range 0, offsets"), "{output}");
    ok(&source, "topic delete t --yes");
    if flag.is_empty() {
        refused(&source, &format!("restore {dir}"), &["backup_not_found"]);
    } else {
        refused(&source, &format!("restore {dir}"), &["backup_incomplete"]);
        let restored = json(&source, &format!("restore {dir}{flag}"));
        assert_eq!(restored["restored"]["records"], ok(&source, "consume t").lines().count());
    }
}
