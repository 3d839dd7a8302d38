//! Makes the counters of a real broker move, and reads them as text, as JSON and as history.

use serde_json::{Value, json};
use wire::Request;

use super::client::{Http, with_console};
use crate::policies::malachi;
use crate::process::raw::{self, RawClient};
use crate::process::{Fixture, wait_for, wait_until, write};

pub(super) fn open_fixture() -> Fixture {
    Fixture::new().with("MALACHI_DASHBOARD_AUTH_ENABLED", "false")
}

#[track_caller]
pub(super) fn call(client: &mut RawClient, request: &Request) {
    client.request(1, request);
    let reply = client.reply();
    assert!(reply.ok, "{reply:?}");
}

/// Creates a topic and produces each value in a request of its own.
pub(super) fn fill(fixture: &Fixture, topic: &str, values: &[&str]) -> RawClient {
    let mut client = RawClient::logged_in(fixture, "admin");
    call(&mut client, &raw::create(topic));
    values.iter().for_each(|value| call(&mut client, &raw::produce(topic, &[value])));
    client
}

/// The values of the series whose name, after `malachi_`, and labels start with `prefix`.
pub(super) fn values(fixture: &Fixture, prefix: &str) -> Vec<f64> {
    let text = fixture.http("/metrics").unwrap();
    let prefix = format!("malachi_{prefix}");
    let lines = text.lines().filter(|line| line.starts_with(&prefix));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
}

/// Waits until one scrape has every line of `expected`, after `malachi_`.
#[track_caller]
fn expect_series(fixture: &Fixture, expected: &str) {
    let mut missing = None;
    let mut text = String::new();
    wait_until(|| {
        text = fixture.http("/metrics").unwrap();
        missing = expected.lines().map(str::trim).find(|line| !text.contains(&format!("\nmalachi_{line}\n")));
        missing.is_none()
    });
    if let Some(line) = missing {
        let name = line.split(['{', ' ']).next().unwrap();
        panic!(
            "expected {line} in {:#?}",
            text.lines().filter(|line| line.contains(name)).collect::<Vec<_>>()
        );
    }
}

fn json_metrics(fixture: &Fixture) -> Value {
    Http::dashboard(fixture).get("/metrics").ok()
}

#[test]
fn an_idle_broker_exports_zeros_and_the_flush_bounds() {
    let fixture = open_fixture();
    let _broker = fixture.start();
    expect_series(&fixture, "storage_flush_duration_seconds_count 0\nactive_lockouts 0");
    for (name, labels) in [
        ("rate_limit_blocked_total", 4),
        ("dashboard_auth_total", 3),
        ("tls_handshakes_total", 2),
        ("auth_attempts_total", 2),
        ("replication_commits_total", 2),
        ("produce_refused_total", 2),
        ("storage_failures_total", 4),
        ("storage_integrity_failures_total", 6),
        ("storage_scrub_segments_total", 4),
        ("retention_expire_failures_total", 3),
        ("topic_", 0),
        ("domain_violations", 0),
    ] {
        assert_eq!(values(&fixture, name), vec![0.0; labels], "{name}");
    }
    let text = fixture.http("/metrics").unwrap();
    for name in ["storage_flush", "retention_sweep"] {
        let prefix = format!("malachi_{name}_duration_seconds_bucket{{le=\"");
        let bounds: Vec<_> =
            text.lines().filter_map(|line| line.strip_prefix(&prefix)?.split('"').next()).collect();
        assert_eq!([0, 4, 84, 85].map(|k| bounds[k]), ["0.000008", "0.000016", "16.777216", "+Inf"]);
    }
    let created = || values(&fixture, "storage_flush_duration_seconds_created")[0];
    let first = created();
    assert!(first > 1.6e9 && first == created(), "{first}");
}

#[test]
fn traffic_is_counted_per_topic_over_both_protocols_and_appears_in_the_history() {
    let (fixture, api) = with_console(open_fixture());
    let _broker = fixture.start();
    fill(&fixture, "b", &["12345", "678"]);
    fill(&fixture, "a", &[]);
    let input = fixture.dir.path().join("input");
    write(&input, &"x".repeat(5000));
    malachi(&fixture, "admin", &["produce", "a", "--compression", "lz4", "--file", input.to_str().unwrap()])
        .unwrap();
    assert_eq!(api.get("/api/v1/metrics/history").status, 401);
    let api = api.login("admin", "admin123");
    api.post("/api/v1/topics/b/records", json!({ "records": [{ "key": "key", "value": "90" }] })).ok();
    malachi(&fixture, "admin", &["consume", "b", "--group", "g"]).unwrap();
    expect_series(
        &fixture,
        r#"records_produced_total 4
        bytes_produced_total 5010
        storage_flushed_records_total 4
        storage_flush_duration_seconds_count 4
        topic_records_produced_total{topic="b"} 3
        topic_bytes_produced_total{topic="a"} 5000
        topic_records_consumed_total{topic="a"} 0
        topic_records_consumed_total{topic="b"} 3
        topic_segments{topic="b"} 1
        topic_consumer_groups{topic="b"} 1
        disk_failures_total{volume="log"} 0
        disk_failures_total{volume="raft"} 0"#,
    );
    let snapshot = json_metrics(&fixture);
    assert_eq!(snapshot["system"]["operations"]["replication_ok"], 4);
    let expected = json!({
        "name": "b", "state": "active", "keyspace_size": 65536, "policy": null, "range_count": 1,
        "active_range_count": 1, "segment_count": 1, "active_segment_count": 1, "total_bytes": 0,
        "groups": ["g"], "domain_violations": 0,
    });
    assert_eq!(snapshot["topics"][1], expected);
    wait_for("every figure to appear in the history", || {
        let history = api.get("/api/v1/metrics/history").ok();
        let points = history["points"].as_array().unwrap();
        let has_moved = |key: &String| points.iter().any(|point| point[key].as_f64() > Some(0.0));
        points.first().is_some_and(|point| point.as_object().unwrap().keys().all(has_moved))
    });
    api.delete("/api/v1/topics/a").ok();
    wait_for("the topic's series to go", || !fixture.http("/metrics").unwrap().contains(r#"topic="a""#));
}

#[test]
fn json_lists_every_topic_while_the_series_are_capped() {
    let fixture = open_fixture()
        .with("MALACHI_METRICS_MAX_TOPICS", "1")
        .with("MALACHI_LOG_ATTRIBUTES", "rack=r1")
        .with("MALACHI_LOG_SPREAD_BY", "rack")
        .with("MALACHI_LOG_MIN_DOMAINS", "2");
    let mut broker = fixture.start();
    broker.allow_log("MALACHI_LOG_MIN_DOMAINS");
    let mut client = fill(&fixture, "written", &["x"]);
    // More than the core lists in one page.
    (0..260).for_each(|n| call(&mut client, &raw::create(&format!("t{n}"))));
    expect_series(
        &fixture,
        r#"topic_ranges{topic="(other)"} 260
        domain_violations{topic="written"} 1"#,
    );
    assert_eq!(json_metrics(&fixture)["topics"][260]["name"], "written");
}

#[test]
fn retention_names_topics_and_groups_up_to_the_cap() {
    let fixture = open_fixture()
        .with("MALACHI_SEGMENT_MAX_BYTES", "1")
        .with("MALACHI_RETENTION_MAX_BYTES", "0")
        .with("MALACHI_RETENTION_INTERVAL_MS", "100")
        .with("MALACHI_RETENTION_METRICS_MAX_GROUPS", "1");
    let mut broker = fixture.start();
    broker.allow_log("skipped");
    fill(&fixture, "t", &["1", "2"]);
    expect_series(&fixture, r#"retention_segments_expired_total{topic="t"} 2"#);
    for group in [&["--group", "a/b"][..], &["--group", "second"], &["--group", "third"], &[]] {
        malachi(&fixture, "admin", &[&["consume", "t"], group].concat()).unwrap();
    }
    expect_series(
        &fixture,
        r#"retention_skips_total{group="a/b",origin="start",reader="group",span="exact",topic="t"} 1
        retention_skips_total{group="",origin="start",reader="none",span="exact",topic="t"} 1
        retention_offsets_skipped_total{group="",origin="start",reader="other",span="exact",topic="t"} 4
        storage_flushed_records_total 2
        storage_flush_duration_seconds_count 2
        disk_failures_total{volume="log"} 0"#,
    );
    assert_eq!(
        values(&fixture, "retention_bytes_expired_total"),
        values(&fixture, "storage_flushed_bytes_total")
    );
}

#[test]
fn alerted_counters_start_at_zero_and_go_with_their_group() {
    let fixture = open_fixture().with("MALACHI_RETENTION_METRICS_MAX_GROUPS", "1");
    let _broker = fixture.start();
    fill(&fixture, "t", &["1"]);
    for group in ["a", "b"] {
        malachi(&fixture, "admin", &["consume", "t", "--group", group]).unwrap();
    }
    expect_series(
        &fixture,
        r#"retention_skips_total{group="a",origin="cursor",reader="group",span="exact",topic="t"} 0
        log_events_total{kind="records_lost"} 0"#,
    );
    assert_eq!(values(&fixture, "retention_skips_total"), [0.0; 2]);
    malachi(&fixture, "admin", &["topic", "delete", "t", "--yes"]).unwrap();
    wait_for("the series to go", || values(&fixture, "retention_skips_total").is_empty());
}

#[test]
fn damage_is_counted_once_whether_a_restart_or_a_read_finds_it() {
    let fixture = open_fixture().with("MALACHI_SCRUB_ENABLED", "false");
    let broker = fixture.start();
    fill(&fixture, "sealed", &["found-by-a-read", "intact"]);
    broker.kill();
    let mut broker = fixture.start();
    broker.allow_log("torn");
    let mut client = fill(&fixture, "active", &["found-by-a-restart", "intact"]);
    call(&mut client, &raw::produce("sealed", &["opens the next segment"]));
    expect_series(&fixture, "storage_flushed_records_total 3");
    assert_eq!(values(&fixture, "storage_integrity_failures_total"), [0.0; 6]);
    assert_eq!(values(&fixture, "disk_failures_total"), [0.0; 2]);
    drop(client);
    assert!(broker.stop().success());
    fixture.corrupt_record(b"found-by-a-read");
    fixture.corrupt_record(b"found-by-a-restart");
    let mut broker = fixture.start();
    broker.allow_log("malachi_server::log_events");
    expect_series(&fixture, r#"storage_integrity_failures_total{reason="bad_crc"} 1"#);
    for topic in ["sealed", "active", "sealed"] {
        let error = malachi(&fixture, "admin", &["consume", topic]).unwrap_err();
        assert!(error.contains(topic), "{error}");
    }
    expect_series(&fixture, r#"storage_integrity_failures_total{reason="bad_crc"} 2"#);
}

#[test]
fn refusals_and_lockouts_are_counted() {
    let fixture = open_fixture()
        .with("MALACHI_MAX_AUTH_ATTEMPTS", "1")
        .with("MALACHI_PUBLISH_RATE_LIMIT", "1")
        .with("MALACHI_PUBLISH_RATE_WINDOW_MS", "3600000");
    let mut broker = fixture.start();
    broker.allow_log("account locked");
    let mut client = fill(&fixture, "t", &["allowed"]);
    client.request(1, &raw::produce("t", &["refused"]));
    client.expect_error(1, wire::Reason::RateLimited);
    for _ in 0..2 {
        let mut client = RawClient::open(&fixture);
        client.request(1, &raw::auth("producer", "wrong"));
        assert!(!client.reply().ok);
    }
    expect_series(
        &fixture,
        r#"produce_refused_total{reason="rate_limited"} 1
        rate_limit_blocked_total{action="publish"} 1
        bytes_produced_total 7
        failed_auth_total 1
        lockout_blocked_total 1
        active_lockouts 1"#,
    );
    let security = &json_metrics(&fixture)["system"]["security"];
    for key in ["failed_auth_attempts", "account_lockouts", "lockout_blocks", "active_lockouts"] {
        assert_eq!(security[key], 1, "{key}");
    }
}
