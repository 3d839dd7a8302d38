//! Tests `malachi data`, and the procedure in `docs/operators/disaster-recovery.md`, on real brokers' files.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde_json::{Value, json};

use crate::process::consume::without_ids;
use crate::process::node::{Node, create_topic, runtime, start_cluster, three_nodes, wait_ready};
use crate::process::{Broker, Fixture, wait_for};
use crate::shell::text;

/// Runs a client command that must succeed.
fn online(fixture: &Fixture, command: &str) -> String {
    fixture.run(command).unwrap()
}

/// Every file below `dir`, with its modification time.
fn files(dir: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        found.extend(files(&entry.path()));
        found.extend(entry.metadata().map(|metadata| (entry.path(), metadata.modified().unwrap())));
    }
    found
}

fn paths(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    files(dir).into_keys().filter(|path| path.to_str().unwrap().ends_with(suffix)).collect()
}

/// Runs a `data` command, and checks its exit status and that it modified nothing.
#[track_caller]
fn data(fixture: &Fixture, args: &[&str], status: i32) -> Value {
    let state = || [files(&fixture.log_dir()), files(&fixture.raft_dir())];
    let before = state();
    let output =
        fixture.command(&["data"]).args(args).arg("--json").current_dir(&fixture.dir).output().unwrap();
    assert_eq!(output.status.code(), Some(status), "{output:?}");
    assert_eq!(state(), before);
    serde_json::from_slice(if output.stdout.is_empty() { &output.stderr } else { &output.stdout }).unwrap()
}

/// Returns the exported lines, and the cause and offsets of each gap.
#[track_caller]
fn export(fixture: &Fixture, topic: &str, status: i32) -> (String, Value) {
    let report = data(fixture, &["export", topic, "--output", "export"], status);
    let path = fixture.dir.path().join("export");
    let lines = fs::read_to_string(&path).unwrap();
    fs::remove_file(path).unwrap();
    let gaps = report["gaps"].as_array().unwrap().iter();
    (lines, gaps.map(|gap| json!([gap["cause"], gap["start"], gap["end"]])).collect())
}

fn records(numbers: Range<u64>) -> String {
    let headers = r#""headers_base64":[["/w==","AP8="]]"#;
    let line = |n| format!(r#"{{"key":"k{}","value":"record-{n:04}","timestamp":{n},{headers}}}"#, n % 50);
    numbers.map(|n| line(n) + "\n").collect()
}

fn produce(fixture: &Fixture, lines: &str, codec: &str) {
    fs::write(fixture.dir.path().join("input"), lines).unwrap();
    online(fixture, &format!("produce orders --file input --format json --compression {codec}"));
}

/// Groups lines by key, and keeps each key's order.
fn by_key(lines: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = lines.lines().collect();
    lines.sort_by_key(|line| line.split(',').next());
    lines
}

fn flip(path: &Path, marker: &[u8]) {
    let mut bytes = fs::read(path).unwrap();
    let at = memchr::memmem::find(&bytes, marker).unwrap();
    // A broker corrects a single bit by itself.
    bytes[at] ^= 3;
    fs::write(path, bytes).unwrap();
}

fn topic_id(fixture: &Fixture) -> String {
    data(fixture, &["inspect"], 0)["topics"][0]["id"].as_str().unwrap().to_owned()
}

/// Checks the files that the Kafka scenario `transactions` leaves, with their metadata and without.
pub(crate) fn check_transactions(fixture: &Fixture) {
    let plan = data(fixture, &["recover", "--dry-run"], 0).to_string();
    assert!(plan.contains("transactional id x ("), "{plan}");
    let (lines, gaps) = export(fixture, "t", 1);
    let values = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["value"].take());
    assert_eq!(Vec::from_iter(values), ["0", "1", "4", "6"]);
    assert_eq!(gaps, json!([["open_transaction", 9, 10]]));
    fs::remove_dir_all(fixture.raft_dir()).unwrap();
    // Only the metadata says that a topic has partitions.
    let without_place = |lines: String, offset| {
        lines.replace(&format!(r#""partition":0,"offset":"{offset}","partition_count":1,"#), "")
    };
    let lines = [0, 1, 7, 10].into_iter().fold(lines, without_place);
    assert_eq!(export(fixture, &topic_id(fixture), 1), (lines, gaps));
}

#[test]
fn records_outlive_the_raft_log_and_load_into_a_new_broker() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    online(&fixture, "topic create sacrificed");
    online(&fixture, "topic create orders");
    produce(&fixture, &records(0..200), "zstd");
    // Range numbers pass 9, where the order of directory names differs from theirs.
    for round in 0..4 {
        let range = 3 * round;
        let first = 200 + 400 * round;
        online(&fixture, &format!("range split orders {range} --yes"));
        produce(&fixture, &records(first..first + 200), "none");
        online(&fixture, &format!("range merge orders {} {}", range + 1, range + 2));
        produce(&fixture, &records(first + 200..first + 400), "lz4");
    }
    let refused = fixture.command(&["data", "verify"]).output().unwrap();
    assert!(!refused.status.success() && text(&refused.stderr).contains("stop the broker"), "{refused:?}");
    broker.kill();
    assert_eq!(data(&fixture, &["verify"], 0)["records"], 1800);
    assert_eq!(data(&fixture, &["inspect"], 0)["records"], 1800);
    for (output, code) in [("log/export", "invalid_usage"), ("input", "local_error")] {
        assert_eq!(data(&fixture, &["export", "orders", "-o", output], 1)["error"]["code"], code);
    }

    flip(&paths(&fixture.raft_dir(), ".wal")[0], b"sacrificed");
    assert_eq!(fixture.start_expecting_failure().0, Some(78));
    let report = data(&fixture, &["verify"], 1);
    assert!(report["problems"][0].as_str().unwrap().contains("is corrupt at byte"), "{report}");
    assert_eq!(report["topics"][0]["in_metadata"], true);
    let (lines, _) = export(&fixture, "orders", 0);
    assert_eq!(by_key(&lines), by_key(&records(0..1800)));

    fs::remove_dir_all(fixture.raft_dir()).unwrap();
    assert_eq!(export(&fixture, &topic_id(&fixture), 0).0, lines);
    paths(&fixture.log_dir(), "copy.meta").iter().for_each(|path| flip(path, b"MLCM"));
    assert_eq!(export(&fixture, &topic_id(&fixture), 0).0, lines);

    let target = Fixture::new();
    let _broker = target.start();
    online(&target, "topic create orders");
    produce(&target, &lines, "none");
    assert_eq!(without_ids(&online(&target, "consume orders --json")), lines);
}

#[test]
fn export_continues_after_damage_and_reports_each_gap() {
    let fixture = Fixture::new();
    // Each restart begins a segment.
    for segment in 0..3 {
        let broker = fixture.start();
        if segment == 0 {
            online(&fixture, "topic create orders");
        }
        for batch in 3 * segment..3 * segment + 3 {
            produce(&fixture, &records(10 * batch..10 * batch + 10), "none");
        }
        broker.kill();
    }
    let logs = paths(&fixture.log_dir(), "0.log");
    let log = |base: &str| logs.iter().find(|path| path.to_str().unwrap().ends_with(base)).unwrap();
    fs::remove_dir_all(log("30.log").parent().unwrap()).unwrap();
    flip(log("60.log"), b"record-0075");
    let intact = records(0..30) + &records(60..70) + &records(80..90);
    let gaps = json!([["missing", 30, 60], ["damaged", 70, 80]]);
    assert_eq!(export(&fixture, "orders", 1), (intact.clone(), gaps));
    assert_eq!(data(&fixture, &["verify"], 1)["records"], 50);

    fs::remove_dir_all(fixture.raft_dir()).unwrap();
    let (lines, gaps) = export(&fixture, &topic_id(&fixture), 1);
    assert_eq!((lines, &gaps[0]), (intact, &json!(["not_local", 30, 60])));
}

#[test]
fn records_that_only_the_journal_has_are_exported() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    online(&fixture, "topic create orders");
    for range in 0..7 {
        online(&fixture, &format!("range split orders {range} --yes"));
    }
    let journal = fixture.log_dir().join("journal");
    let mut count = 0;
    let mut journaled = None;
    wait_for("a journaled batch", || {
        produce(&fixture, &records(count..count + 50), "none");
        count += 50;
        let bytes = fs::read(journal.join("a.log")).unwrap_or_default();
        journaled = memchr::memmem::find(&bytes, b"record-").map(|at| bytes[at..at + 11].to_vec());
        journaled.is_some()
    });
    broker.kill();
    // Undo the write-back, if there was one, as a power loss would.
    for log in paths(&fixture.log_dir(), "0.log") {
        let bytes = fs::read(&log).unwrap();
        if let Some(at) = memchr::memmem::find(&bytes, journaled.as_ref().unwrap()) {
            fs::write(log, &bytes[..at]).unwrap();
        }
    }
    assert_eq!(by_key(&export(&fixture, "orders", 0).0), by_key(&records(0..count)));
    fs::remove_dir_all(journal).unwrap();
    assert!(data(&fixture, &["inspect"], 0)["records"].as_u64().unwrap() < count);
}

#[test]
fn one_node_of_a_lost_cluster_exports_and_can_borrow_a_replica() {
    let nodes = three_nodes()
        .map(|node| Node { fixture: node.fixture.with("MALACHI_LOG_REPLICATION_FACTOR", "3"), ..node });
    let mut brokers = start_cluster(&nodes);
    online(&nodes[0].fixture, "topic create orders");
    produce(&nodes[0].fixture, &records(0..10), "none");
    for broker in brokers.iter_mut().flatten() {
        broker.signal("-STOP");
    }
    drop(brokers);
    // Only a majority is sure to have the records.
    let fixtures = nodes.iter().map(|node| &node.fixture);
    let holders: Vec<_> =
        fixtures.filter(|fixture| data(fixture, &["inspect"], 0)["records"] == 10).collect();
    let id = topic_id(holders[0]);
    assert_eq!(export(holders[0], &id, 0).0, records(0..10));

    let [own, other] = [0, 1].map(|n| holders[n].log_dir().join(format!("{id}-r0-s0")));
    fs::remove_dir_all(&own).unwrap();
    assert_eq!(export(holders[0], &id, 1).1[0][0], "missing");
    fs::rename(other, own).unwrap();
    assert_eq!(export(holders[0], &id, 0).0, records(0..10));
}

fn force_recovery(fixture: &Fixture) -> Value {
    serde_json::from_str(&online(fixture, "data recover --force --json --yes")).unwrap()
}

/// Starts a broker that may log the loss that the test causes.
fn spawn_tolerant(fixture: &Fixture) -> Broker {
    let mut broker = fixture.spawn();
    broker.allow_log(" WARN ");
    broker.allow_log(" ERROR ");
    broker
}

#[test]
fn standalone_broker_recovers_from_a_damaged_raft_log() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    online(&fixture, "user create alice a-long-password --perms consume");
    online(&fixture, "topic create orders");
    produce(&fixture, &records(0..10), "none");
    online(&fixture, "consume orders --group billing");
    produce(&fixture, &records(10..20), "none");
    let refused = fixture.command(&["data", "recover", "--force", "--yes"]).output().unwrap();
    assert!(text(&refused.stderr).contains("stop the broker"), "{refused:?}");
    broker.kill();

    let wal = || paths(&fixture.raft_dir(), ".wal").remove(0);
    flip(&wal(), b"orders");
    let damaged_path = wal();
    let damaged = fs::read(wal()).unwrap();
    let plan = &data(&fixture, &["recover", "--dry-run"], 0)["plan"];
    assert_eq!((&plan["records"], &plan["may_lose"]), (&json!(20), &json!([])));
    let backup = fixture.raft_dir().join(force_recovery(&fixture)["backup"].as_str().unwrap());
    assert!(fs::read(backup.join(damaged_path.file_name().unwrap())).unwrap() == damaged);

    // Now a snapshot is damaged, and the next recovery stops between the two directories.
    flip(&paths(&fixture.raft_dir(), ".snap")[0], b"orders");
    assert!(fixture.start_expecting_failure().1.contains("malachi data recover --dry-run"));
    let identity = fixture.log_dir().join("malachi.cluster");
    fs::remove_file(&identity).unwrap();
    fs::create_dir(&identity).unwrap();
    assert!(!fixture.command(&["data", "recover", "--force", "--yes"]).output().unwrap().status.success());
    fs::remove_dir(identity).unwrap();
    assert!(fixture.start_expecting_failure().1.contains("was interrupted"));
    assert_eq!(force_recovery(&fixture)["resumed"], true);
    data(&fixture, &["verify"], 0);

    let broker = fixture.start();
    produce(&fixture, &records(20..30), "none");
    assert_eq!(without_ids(&online(&fixture, "consume orders --group billing --json")), records(10..30));
    assert!(online(&fixture, "user list").contains("alice"));
    online(&fixture, "topic create nameless");
    online(&fixture, "produce nameless --file input --format json");
    broker.kill();

    // Two damaged bytes lose the entry that created a topic. Its records stay exportable.
    flip(&wal(), b"nameless");
    flip(&wal(), b"ameless");
    assert!(fixture.start_expecting_failure().1.contains("malachi data recover --dry-run"));
    let report = force_recovery(&fixture);
    let risks = report["plan"]["may_lose"].to_string();
    assert!(risks.contains("of vnode 0 are lost") && risks.contains("10 record(s) can only be"), "{risks}");
    let mut broker = fixture.start();
    broker.allow_log("before-recovery-");
    assert_eq!(without_ids(&online(&fixture, "consume orders --json")), records(0..30));
    broker.kill();
    let dir = format!("--log-dir=log/{}", report["backup"].as_str().unwrap());
    assert_eq!(data(&fixture, &["inspect", &dir], 0)["records"], 10);
}

#[test]
fn survivor_becomes_a_new_cluster_that_grows_and_refuses_former_members() {
    let nodes = three_nodes();
    let [a, b, c] = &nodes;
    let brokers = nodes.each_ref().map(|node| spawn_tolerant(&node.fixture));
    wait_ready(&[a, b, c]);
    create_topic(a, "orders", &runtime());
    produce(&a.fixture, &records(0..10), "none");
    [b, c].iter().for_each(|node| drop(online(&node.fixture, "consume orders --no-direct-routing")));
    drop(brokers);

    // Only a majority is sure to have the records.
    let plan = |node: &Node| data(&node.fixture, &["recover", "--dry-run"], 0)["plan"].take();
    let survivor = [b, c].into_iter().find(|node| plan(node)["records"] == 10).unwrap();
    assert_eq!(plan(survivor)["removed_nodes"].as_array().unwrap().len(), 2);
    force_recovery(&survivor.fixture);
    let recovered = spawn_tolerant(&survivor.fixture);
    let _former = spawn_tolerant(&a.fixture);
    wait_ready(&[survivor]);
    recovered.wait_for_output("belongs to another cluster");
    wait_for("the old segment to be sealed", || {
        online(&survivor.fixture, "segment ls orders").contains("sealed")
    });
    produce(&survivor.fixture, &records(10..20), "none");
    assert!(online(&survivor.fixture, "explain range orders 0").contains("progressing"));

    let replacement = Node::new("a").with_seeds(&survivor.seed_entry());
    let _replacement = spawn_tolerant(&replacement.fixture);
    wait_ready(&[&replacement]);
    // The exit status may report the possible gap after the old active segment.
    let output = replacement.fixture.cli("consume orders --json").output().unwrap();
    assert_eq!(without_ids(&text(&output.stdout)), records(0..20), "{output:?}");
    assert!(!a.is_ready());
}
