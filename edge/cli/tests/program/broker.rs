//! Runs each CLI command against a real broker process.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};

use crate::process::{Fixture, wait_for};
use crate::shell::interrupt;
use serde_json::Value;

fn malachi(fixture: &Fixture, args: &[&str]) -> Command {
    let mut command = crate::shell::binary();
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MALACHI_")) {
        command.env_remove(name);
    }
    command.env("MALACHI_HOST", "127.0.0.1").env("MALACHI_PORT", fixture.port.to_string());
    command
}

fn run(fixture: &Fixture, args: &[&str], input: &str) -> Output {
    let mut child = malachi(fixture, args).stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

#[track_caller]
fn run_ok(fixture: &Fixture, args: &[&str]) -> String {
    run_ok_with_input(fixture, args, "")
}

#[track_caller]
fn run_ok_with_input(fixture: &Fixture, args: &[&str], input: &str) -> String {
    let output = run(fixture, args, input);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn json(fixture: &Fixture, args: &[&str]) -> Value {
    serde_json::from_str(&run_ok(fixture, &[args, &["--json"]].concat())).unwrap()
}

#[track_caller]
fn run_err(fixture: &Fixture, args: &[&str]) -> String {
    let output = run(fixture, args, "");
    assert_eq!(output.status.code(), Some(1), "{args:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Builds one `kv` input line per number, cycling through ten keys.
fn keyed(range: std::ops::Range<u32>) -> String {
    range.map(|n| format!("k{}\t{n}\n", n % 10)).collect()
}

/// Groups the values in `consume --json` output by key, in order.
fn by_key(lines: &str) -> BTreeMap<String, Vec<u32>> {
    let mut values: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for line in lines.lines() {
        let record: Value = serde_json::from_str(line).unwrap();
        let key = record["key"].as_str().unwrap().to_owned();
        values.entry(key).or_default().push(record["value"].as_str().unwrap().parse().unwrap());
    }
    values
}

/// The expected result of [`by_key`] if every record arrives once and in order.
fn in_order(range: std::ops::Range<u32>) -> BTreeMap<String, Vec<u32>> {
    let mut values: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    range.for_each(|n| values.entry(format!("k{}", n % 10)).or_default().push(n));
    values
}

#[test]
fn topics_and_ranges() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    assert_eq!(run_ok(&fixture, &["topic", "create", "orders"]), "Topic \"orders\" created\n");
    assert!(run_err(&fixture, &["topic", "create", "no/slash"]).starts_with("Error: invalid_topic_name: "));
    run_ok_with_input(&fixture, &["produce", "orders", "--format", "kv"], &keyed(0..100));
    let listed = json(&fixture, &["topic", "list"]);
    assert_eq!((&listed[0]["topic"], &listed[0]["active_ranges"]), (&"orders".into(), &1.into()));
    assert_eq!(json(&fixture, &["topic", "list", "x"]), serde_json::json!([]));

    run_ok(&fixture, &["range", "split", "orders", "0", "--yes"]);
    run_ok_with_input(&fixture, &["produce", "orders", "--format", "kv"], &keyed(100..200));
    let split = json(&fixture, &["range", "split", "orders", "1"]);
    let left = split["left"].to_string();
    let right = split["right"].to_string();
    run_ok_with_input(&fixture, &["produce", "orders", "--format", "kv"], &keyed(200..300));
    let merged = json(&fixture, &["range", "merge", "orders", &left, &right]);
    run_ok_with_input(&fixture, &["produce", "orders", "--format", "kv"], &keyed(300..400));
    assert_eq!(by_key(&run_ok(&fixture, &["consume", "orders", "--json"])), in_order(0..400));

    let ranges = json(&fixture, &["range", "list", "orders", "--all"]);
    let ranges = ranges.as_array().unwrap();
    assert_eq!(ranges.len(), 6);
    let child = ranges.iter().find(|range| range["range"] == merged["child"]).unwrap();
    assert_eq!((&child["state"], child["parents"].as_array().unwrap().len()), (&"active".into(), 2));
    assert_eq!(ranges.iter().map(|range| range["records"].as_u64().unwrap()).sum::<u64>(), 400);
    assert!(run_err(&fixture, &["range", "split", "orders", "0", "--yes"]).starts_with("Error: sealed: "));
    assert!(run_err(&fixture, &["range", "split", "orders", "99"]).starts_with("Error: no_such_range: "));
    assert!(run_err(&fixture, &["range", "merge", "orders", "2", "2"]).starts_with("Error: not_buddies: "));

    run_ok(&fixture, &["topic", "seal", "orders", "--yes"]);
    assert_eq!(json(&fixture, &["topic", "describe", "orders"])["state"], "sealed");
    assert!(run_err(&fixture, &["produce", "orders", "--sample", "1"]).starts_with("Error: unroutable: "));
    assert_eq!(by_key(&run_ok(&fixture, &["consume", "orders", "--json"])), in_order(0..400));
    run_ok(&fixture, &["topic", "delete", "orders", "--yes"]);
    assert!(run_err(&fixture, &["topic", "describe", "orders"]).starts_with("Error: no_such_topic: "));
    run_ok(&fixture, &["topic", "create", "orders"]);
    assert_eq!(run_ok(&fixture, &["consume", "orders"]), "", "a recreated topic is empty");
}

#[test]
fn following_while_ranges_split() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    run_ok(&fixture, &["topic", "create", "t"]);
    let args = ["consume", "t", "--follow", "--group", "g", "--json"];
    let mut child = malachi(&fixture, &args).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut seen = String::new();
    for round in 0..6_u32 {
        let next = round * 50..(round + 1) * 50;
        run_ok_with_input(&fixture, &["produce", "t", "--format", "kv"], &keyed(next));
        for _ in 0..50 {
            seen.push_str(&lines.next().unwrap().unwrap());
            seen.push('\n');
        }
        let ranges = json(&fixture, &["range", "list", "t"]);
        run_ok(&fixture, &["range", "split", "t", &ranges[0]["range"].to_string(), "--yes"]);
    }
    assert_eq!(by_key(&seen), in_order(0..300));
    wait_for("everything to be committed", || json(&fixture, &["group", "describe", "t", "g"])["lag"] == 0);
    interrupt(child);
    assert_eq!(run_ok(&fixture, &["consume", "t", "--group", "g"]), "");
}

#[test]
fn groups_members_and_streams() {
    // The members must leave, and not merely expire.
    let fixture = Fixture::new().with("MALACHI_GROUP_SESSION_TIMEOUT_MS", "1h");
    let _broker = fixture.start();
    run_ok(&fixture, &["topic", "create", "t"]);
    run_ok(&fixture, &["range", "split", "t", "0", "--yes"]);
    run_ok_with_input(&fixture, &["produce", "t", "--format", "kv"], &keyed(0..200));

    run_ok(&fixture, &["group", "create", "t", "g"]);
    let mut children: Vec<Child> = ["m1", "m2"]
        .iter()
        .map(|member| {
            let args = ["subscribe", "t", "--group", "g", "--member", member, "--json", "--window", "20"];
            malachi(&fixture, &args).spawn().unwrap()
        })
        .collect();
    // A member commits only what has been read from its pipe.
    let pipes = children.iter_mut().map(|child| child.stdout.take().unwrap());
    let readers =
        Vec::from_iter(pipes.map(|pipe| std::thread::spawn(|| std::io::read_to_string(pipe).unwrap())));
    wait_for("both members", || {
        let group = json(&fixture, &["group", "describe", "t", "g"]);
        group["members"].as_array().unwrap().len() == 2 && group["lag"] == 0
    });
    run_ok_with_input(&fixture, &["produce", "t", "--format", "kv"], &keyed(200..400));
    wait_for("the rest", || json(&fixture, &["group", "describe", "t", "g"])["lag"] == 0);
    children.drain(..).for_each(|child| drop(interrupt(child)));
    let all: String = readers.into_iter().map(|reader| reader.join().unwrap()).collect();
    // During the rebalance, both members may receive records from the reassigned range.
    let mut values = by_key(&all);
    for (key, expected) in in_order(0..400) {
        let found = values.get_mut(&key).unwrap();
        found.sort_unstable();
        found.dedup();
        assert_eq!(*found, expected, "{key}");
    }
    assert_eq!(json(&fixture, &["group", "list", "t"])[0]["group"], "g");
    wait_for("the members to leave", || {
        json(&fixture, &["group", "describe", "t", "g"])["members"] == serde_json::json!([])
    });

    let consumed = run_ok(&fixture, &["consume", "t", "--group", "h", "--member", "m", "--json"]);
    assert_eq!(by_key(&consumed), in_order(0..400), "a sole member is assigned every range");
    let limited = run_ok(&fixture, &["subscribe", "t", "--group", "i", "--limit", "10", "--max", "10"]);
    assert_eq!(limited.lines().count(), 10);
    assert_eq!(json(&fixture, &["group", "describe", "t", "i"])["lag"], 390);
}

#[test]
fn reading_from_a_time() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    run_ok(&fixture, &["topic", "create", "t"]);
    run_ok_with_input(&fixture, &["produce", "t"], "early\n");
    let between = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() + 1;
    // The clock has to reach the next millisecond.
    wait_for("the clock", || {
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() > between
    });
    run_ok_with_input(&fixture, &["produce", "t"], "late\n");
    assert_eq!(run_ok(&fixture, &["consume", "t", "--since", &between.to_string()]), "late\n");
    assert_eq!(run_ok(&fixture, &["consume", "t", "--since", "1h"]), "early\nlate\n");
    assert_eq!(run_ok(&fixture, &["consume", "t", "--from-end"]), "");
}

#[test]
fn users_and_acls() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    run_ok(&fixture, &["topic", "create", "orders"]);
    run_ok(&fixture, &["topic", "create", "secrets"]);
    let created =
        run_ok_with_input(&fixture, &["user", "create", "bob", "-", "--perms", ""], "s3cret-pass-12\n");
    assert_eq!(created, "created user \"bob\" []\n");
    run_ok(&fixture, &["acl", "grant", "bob", "produce", "orders"]);
    assert_eq!(run_ok(&fixture, &["acl", "list", "bob"]), "produce\torders\n");
    let users = json(&fixture, &["user", "list"]);
    assert!(users.as_array().unwrap().iter().any(|user| user["username"] == "bob"), "{users}");

    let as_bob = |args: &[&str], password: &str| {
        malachi(&fixture, args).env("MALACHI_USER", "bob").env("MALACHI_PASS", password).output().unwrap()
    };
    assert!(as_bob(&["produce", "orders", "--sample", "1"], "s3cret-pass-12").status.success());
    let denied = as_bob(&["produce", "secrets", "--sample", "1"], "s3cret-pass-12");
    assert!(denied.stderr.starts_with(b"Error: permission_denied: "), "{denied:?}");
    assert!(!as_bob(&["user", "list"], "s3cret-pass-12").status.success());

    run_ok_with_input(&fixture, &["user", "passwd", "bob", "-"], "another-pass-1\n");
    let old = as_bob(&["produce", "orders", "--sample", "1"], "s3cret-pass-12");
    assert!(old.stderr.starts_with(b"Error: invalid_credentials: "), "{old:?}");
    assert!(as_bob(&["produce", "orders", "--sample", "1"], "another-pass-1").status.success());
    run_ok(&fixture, &["acl", "revoke", "bob", "produce", "orders"]);
    assert!(!as_bob(&["produce", "orders", "--sample", "1"], "another-pass-1").status.success());
    run_ok(&fixture, &["user", "delete", "bob"]);
    assert!(!as_bob(&["produce", "orders", "--sample", "1"], "another-pass-1").status.success());
    assert!(
        run_err(&fixture, &["user", "create", "admin", "some-pass-12345"]).contains("Error: user_exists")
    );
}

#[test]
fn load_is_measured_and_read_back() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let dir = fixture.dir.path().to_str().unwrap().to_owned();
    for extra_args in [
        &["--scenario", "produce", "--baseline-dir", &dir][..],
        &["--scenario", "produce", "--batch", "10", "--no-idempotence"],
        &["--scenario", "mixed", "--prepopulate", "1000"],
        &["--scenario", "fetch", "--prepopulate", "1000"],
        &["--scenario", "stream", "--prepopulate", "1000"],
        &["--scenario", "tail", "--rate", "100"],
    ] {
        let run_for = |seconds: &str| {
            let args = ["loadtest", "--duration", seconds, "--connections", "4", "--max-errors", "0"];
            json(&fixture, &[&args[..], extra_args].concat())
        };
        let report = crate::loadtest::run_long_enough(run_for, |report| report["operations"] != 0);
        assert!(report["operations"].as_u64().unwrap() > 0, "{report:#}");
        assert_eq!(report["errors"], 0, "{report:#}");
        assert_eq!(report["verified"]["ok"], true, "{report:#}");
    }
}

#[test]
fn load_goes_to_many_topics_and_ranges() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let args = ["loadtest", "--duration", "1", "--connections", "4", "--topics", "3", "--ranges", "3"];
    let mut loadtest =
        malachi(&fixture, &[&args[..], &["--in-flight", "16", "--json", "--user", "admin"]].concat());
    let output = loadtest.env("MALACHI_PASS", "admin123").output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&report["errors"], &report["verified"]["ok"]), (&0.into(), &true.into()), "{report:#}");
}

#[test]
fn settings_are_checked_and_shown() {
    let fixture = Fixture::new();
    assert_eq!(run_ok(&fixture, &["config", "check"]), "the configuration is valid\n");
    let shown = json(&fixture, &["config", "show"]);
    assert!(shown.to_string().contains("MALACHI_TCP_PORT"), "{shown}");
    let invalid = malachi(&fixture, &["config", "check"]).env("MALACHI_TCP_PORT", "many").output().unwrap();
    assert_eq!(invalid.status.code(), Some(1), "{invalid:?}");
    let file = fixture.dir.path().join("malachi.toml");
    crate::process::write(&file, "no_such_key = 1\n");
    let invalid =
        malachi(&fixture, &["config", "check", "--config", file.to_str().unwrap()]).output().unwrap();
    assert_eq!(invalid.status.code(), Some(1), "{invalid:?}");
}

#[test]
fn frame_sized_record_round_trips_through_every_consumer() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    run_ok(&fixture, &["topic", "create", "t"]);
    // Subtract the envelope, sequence header, routing, topic, flags, checksum and count, then the overhead of a record
    // without key or headers.
    let value = "x".repeat(16 * 1024 * 1024 - (6 + 32 + 6 + 6 + 1 + 4 + 4) - 17);
    run_ok_with_input(&fixture, &["produce", "t"], &format!("{value}\n"));
    let line = format!("{value}\n");
    assert!(run_ok(&fixture, &["consume", "t"]) == line, "read");
    assert!(run_ok(&fixture, &["consume", "t", "--group", "g", "--member", "m"]) == line, "as a member");
    assert!(run_ok(&fixture, &["subscribe", "t", "--limit", "1"]) == line, "pushed");
    let longer = run(&fixture, &["produce", "t"], &format!("{value}x\n"));
    assert_eq!(longer.status.code(), Some(1));
    let stderr = String::from_utf8(longer.stderr).unwrap();
    assert!(
        stderr.starts_with(
            "Error: invalid_input: line 1: the record exceeds the frame limit of 16777216 bytes"
        ),
        "{stderr}"
    );
    assert_eq!(json(&fixture, &["range", "list", "t"])[0]["records"], 1);
}

#[test]
fn split_by_key_splits_the_owning_range() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    run_ok(&fixture, &["topic", "create", "t"]);
    for _ in 0..5 {
        run_ok_with_input(&fixture, &["produce", "t", "--format", "kv"], &keyed(0..1));
        let split = json(&fixture, &["range", "split", "t", "--key", "k0", "--yes"]);
        let ranges = json(&fixture, &["range", "list", "t", "--all"]);
        let parent = ranges.as_array().unwrap().iter().find(|range| range["range"] == split["range"]);
        assert_eq!(parent.unwrap()["records"], 1);
    }
}
