//! Wrong wall clocks on real processes, injected with libfaketime.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::explain::wait_told;
use crate::http::client::enable_console;
use crate::http::records::{RECORDS, read as read_pages, records};
use crate::policies::malachi;
use crate::process::node::{Node, runtime, start_cluster, three_nodes, wait_converged};
use crate::process::{wait_for, write};

const SKEW_WARNING: &str = "wall clock is skewed";
const HOLD_WARNING: &str = "retention by age is held";
const STEP_WARNING: &str = "time moved ahead";
const HELD: &str = "malachi_retention_held";
const EXPIRED: &str = r#"malachi_retention_segments_expired_total{topic="t"}"#;

/// Gives the node an adjustable wall clock, a week of retention and one segment per batch.
fn with_fake_clock(node: Node) -> Node {
    let file = node.fixture.dir.path().join("clock");
    write(&file, "+0d");
    let fixture = node
        .fixture
        // The dynamic loader expands `$LIB`.
        .with("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1")
        .with("FAKETIME_TIMESTAMP_FILE", file.to_str().unwrap())
        .with("FAKETIME_NO_CACHE", "1")
        .with("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        .with("MALACHI_RETENTION_MAX_AGE_MS", "604800000")
        .with("MALACHI_RETENTION_INTERVAL_MS", "100")
        .with("MALACHI_SEGMENT_MAX_BYTES", "1");
    Node { fixture, ..node }
}

fn write_clock(node: &Node, days: i32) {
    let dir = node.fixture.dir.path();
    write(&dir.join("clock.new"), &format!("{days:+}d"));
    std::fs::rename(dir.join("clock.new"), dir.join("clock")).unwrap();
}

/// Sets the node's clock `days` ahead, and waits until its metrics report that skew.
fn set_clock(node: &Node, days: i32) {
    write_clock(node, days);
    wait_for("the skew metric", || {
        let text = node.fixture.http("/metrics").unwrap();
        let skew = text.lines().find_map(|line| line.strip_prefix("malachi_clock_skew_seconds ")).unwrap();
        (skew.parse::<f64>().unwrap() / 86_400.0 - f64::from(days)).abs() < 0.5
    });
}

fn run(node: &Node, args: &[&str]) -> String {
    malachi(&node.fixture, "admin", args).unwrap()
}

fn produce(node: &Node, value: &str) {
    let file = node.fixture.dir.path().join("input");
    write(&file, value);
    run(node, &["produce", "t", "--file", file.to_str().unwrap()]);
}

fn wait_for_saved_time(node: &Node) {
    wait_for("the time to be saved", || node.fixture.log_dir().join("malachi.clock-steps").exists());
}

fn total(nodes: &[Node], metric: &str) -> u64 {
    // A node exports a topic's series only once it knows the topic.
    nodes.iter().filter_map(|node| node.metric(metric)).sum()
}

fn assert_sweeps_expire_nothing(nodes: &[Node]) {
    let sweeps = || total(nodes, "malachi_retention_sweep_duration_seconds_count");
    let before = sweeps();
    wait_for("three sweeps", || sweeps() >= before + 3);
    assert_eq!(total(nodes, EXPIRED), 0);
}

/// Checks that the topic holds `values`, that all were stamped today, and that retention still works.
fn assert_unharmed(nodes: &[Node], values: &str) {
    let node = &nodes[0];
    let day_ms = 86_400_000;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    let from = |time: u128| run(node, &["consume", "t", "--since", &time.to_string()]);
    assert_eq!(from(now - day_ms), values);
    assert_eq!(from(now + day_ms), "");
    run(node, &["policy", "define", "short", "--max-age-ms", "0"]);
    run(node, &["policy", "bind", "t", "short", "--yes"]);
    wait_for("every segment to expire", || total(nodes, EXPIRED) >= values.lines().count() as u64);
}

#[test]
#[ignore = "needs faketime"]
fn single_node_holds_retention_while_its_clock_is_wrong() {
    let nodes = [with_fake_clock(Node::new("a"))];
    let node = &nodes[0];
    let mut broker = node.start();
    broker.allow_log(SKEW_WARNING);
    broker.allow_log(HOLD_WARNING);
    broker.allow_log(STEP_WARNING);
    run(node, &["topic", "create", "t"]);
    for (days, value) in [(-30, "behind"), (0, "right"), (30, "ahead"), (0, "corrected")] {
        set_clock(node, days);
        wait_for("the hold metric", || node.metric(HELD) == Some((days != 0).into()));
        produce(node, value);
        if days > 0 {
            wait_told(&node.fixture, "explain range t 0", &["the wall clock of", "held: "]);
        }
        assert_sweeps_expire_nothing(&nodes);
    }
    assert!(broker.output().contains(SKEW_WARNING));
    assert_unharmed(&nodes, "behind\nright\nahead\ncorrected\n");
    // A killed process would leave libfaketime's shared memory behind.
    broker.stop();
}

#[test]
#[ignore = "needs faketime"]
fn records_stamped_by_a_slow_boot_clock_survive_restarts() {
    let nodes = [with_fake_clock(Node::new("a"))];
    let node = &nodes[0];
    write_clock(node, -30);
    let mut broker = node.start();
    broker.allow_log(SKEW_WARNING);
    broker.allow_log(HOLD_WARNING);
    run(node, &["topic", "create", "t"]);
    produce(node, "slow");
    write_clock(node, 0);
    wait_for_saved_time(node);
    produce(node, "corrected");
    for _ in 0..2 {
        broker.stop();
        broker = node.start();
        // The log still has the lines of the first process.
        broker.allow_log(SKEW_WARNING);
        broker.allow_log(HOLD_WARNING);
        broker.allow_log(STEP_WARNING);
        assert_sweeps_expire_nothing(&nodes);
        assert_eq!(run(node, &["consume", "t"]), "slow\ncorrected\n");
    }
    run(node, &["policy", "define", "short", "--max-age-ms", "0"]);
    run(node, &["policy", "bind", "t", "short", "--yes"]);
    wait_for("retention to work again", || total(&nodes, EXPIRED) >= 2);
    broker.stop();
}

#[test]
#[ignore = "needs faketime"]
fn single_node_that_starts_ahead_keeps_its_records_and_recovers() {
    let nodes = [with_fake_clock(Node::new("a"))];
    let node = &nodes[0];
    let broker = node.start();
    run(node, &["topic", "create", "t"]);
    produce(node, "fresh");
    // This waits for the seal of the first segment.
    produce(node, "fresher");
    wait_for_saved_time(node);
    broker.stop();

    write_clock(node, 30);
    let mut broker = node.start();
    broker.allow_log(STEP_WARNING);
    wait_for("the warning", || broker.output().contains(STEP_WARNING));
    produce(node, "ahead");
    assert_sweeps_expire_nothing(&nodes);
    wait_told(&node.fixture, "explain range t 0", &["due to a clock jump"]);

    write_clock(node, 0);
    wait_told(&node.fixture, "explain range t 0", &["they age from"]);
    produce(node, "corrected");
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    // A producer's estimate of the time, which can raise an append time, may be slightly ahead.
    let mut from = String::new();
    wait_for("a seek to the present to find nothing", || {
        from = now().to_string();
        run(node, &["consume", "t", "--since", &from]).is_empty()
    });
    produce(node, "new");
    assert_eq!(run(node, &["consume", "t", "--since", &from]), "new\n");
    assert_sweeps_expire_nothing(&nodes);
    run(node, &["policy", "define", "short", "--max-age-ms", "0"]);
    run(node, &["policy", "bind", "t", "short", "--yes"]);
    wait_for("every segment to expire", || total(&nodes, EXPIRED) >= 5);
    broker.stop();
}

#[test]
#[ignore = "needs faketime"]
fn majority_outvotes_one_wrong_clock() {
    let nodes = three_nodes().map(with_fake_clock);
    let runtime = runtime();
    let mut brokers = start_cluster(&nodes);
    brokers.iter_mut().flatten().for_each(|broker| broker.allow_log(SKEW_WARNING));
    wait_for("a confirmed time", || total(&nodes, HELD) == 0);
    run(&nodes[0], &["topic", "create", "t"]);
    produce(&nodes[0], "fresh");
    // Each node takes a turn, which covers both the vnode leader and the primary. The errors differ, so that
    // the last sample of the previous turn cannot form a majority with the next.
    for ((node, broker), days) in nodes.iter().zip(brokers.iter().flatten()).zip([30, 40, 50]) {
        set_clock(node, days);
        produce(node, node.name);
        assert_sweeps_expire_nothing(&nodes);
        assert!(broker.output().contains(SKEW_WARNING));
        set_clock(node, 0);
    }

    // A node that starts with a wrong clock sees no jump, and depends on its peers alone.
    let leader = nodes.iter().position(|node| node.leads_vnode(&runtime)).unwrap_or(0);
    set_clock(&nodes[leader], 60);
    // Failovers log warnings of their own.
    brokers.iter_mut().flatten().for_each(|broker| broker.allow_log(" WARN "));
    brokers[leader].take().unwrap().stop();
    brokers[leader].insert(nodes[leader].start()).allow_log(" WARN ");
    produce(&nodes[leader], "restarted");
    wait_converged(&nodes.each_ref());
    assert_sweeps_expire_nothing(&nodes);
    assert_unharmed(&nodes, "fresh\na\nb\nc\nrestarted\n");
    for broker in brokers.into_iter().flatten() {
        broker.stop();
    }
}

#[test]
#[ignore = "needs faketime"]
fn seek_allows_for_a_clock_that_was_always_slow() {
    let node = with_fake_clock(Node::new("a"));
    write_clock(&node, -2);
    let broker = node.start();
    run(&node, &["topic", "create", "t"]);
    produce(&node, "new");
    assert_eq!(run(&node, &["consume", "t", "--since", "1h"]), "new\n");
    assert_eq!(run(&node, &["consume", "t", "--since", "1h", "--last", "1"]), "new\n");
    assert_eq!(run(&node, &["consume", "t", "--since", "+1h"]), "");
    broker.stop();
}

#[test]
#[ignore = "needs faketime"]
fn clock_step_does_not_end_a_period_early() {
    let node = with_fake_clock(Node::new("a"));
    write_clock(&node, -2);
    let mut broker = node.start();
    broker.allow_log(SKEW_WARNING);
    broker.allow_log(HOLD_WARNING);
    run(&node, &["topic", "create", "t"]);
    produce(&node, "old");
    write_clock(&node, 0);
    wait_for("the hold metric", || node.metric(HELD) == Some(1));
    assert_eq!(run(&node, &["consume", "t", "--until", "1h"]), "old\n");
    assert_eq!(run(&node, &["consume", "t", "--until", "72h"]), "");
    broker.stop();
}

#[test]
#[ignore = "needs faketime"]
fn clock_step_hides_nothing_from_a_newest_first_read() {
    let mut node = with_fake_clock(Node::new("a"));
    let console = enable_console(&mut node.fixture);
    // After a start with a slow clock, the node accepts the return to its predecessor's time at once.
    let broker = node.start();
    wait_for_saved_time(&node);
    broker.stop();
    write_clock(&node, -2);
    let mut broker = node.start();
    broker.allow_log(SKEW_WARNING);
    broker.allow_log(HOLD_WARNING);
    broker.allow_log(STEP_WARNING);
    run(&node, &["topic", "create", "t"]);
    run(&node, &["range", "split", "t", "0", "--yes"]);
    let in_both_ranges: Value =
        (0..20).map(|key| json!({ "key": format!("k{key}"), "value": "old" })).collect();
    console.login("admin", "admin123").post(RECORDS, json!({ "records": in_both_ranges })).ok();
    produce(&node, "last");
    write_clock(&node, 0);
    wait_for("the step", || broker.output().contains(STEP_WARNING));

    let api = console.login("admin", "admin123");
    let read = |query: &str| -> Vec<Value> { records(&read_pages(&api, query)).cloned().collect() };
    let last = read("contains=last").remove(0);
    let from = format!("from={}", last["append_time"]);
    assert_eq!(read(&from).len(), 21, "a start goes back by the step");
    assert_eq!(read(&format!("order=newest&{from}")).len(), 20);
    assert_eq!(read(&format!("order=newest&from_id={}", last["id"].as_str().unwrap())).len(), 20);
    broker.stop();
}
