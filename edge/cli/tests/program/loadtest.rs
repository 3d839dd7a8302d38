//! Tests `malachi loadtest` against a scripted broker: every scenario runs, and verification detects a faulty
//! broker.

use crate::shell::fake::{FakeBroker, ScriptAction};
use crate::shell::{run, text};
use serde_json::Value;
use wire::{Reason, Request};

fn loadtest(fake: &FakeBroker, args: &[&str]) -> (Option<i32>, Value) {
    let connections: &[&str] = if args.contains(&"--connections") { &[] } else { &["--connections", "4"] };
    let args = [&["loadtest", "--duration", "1", "--json"], connections, args].concat();
    let output = run(fake, &args, None);
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    (output.status.code(), report)
}

#[track_caller]
fn assert_succeeded(status: Option<i32>, report: &Value) {
    assert_eq!(status, Some(0), "{report:#}");
    assert_eq!(report["errors"], 0, "{report:#}");
    assert!(report["operations"].as_u64().unwrap() > 0, "{report:#}");
    assert!(report["records"].as_u64() >= report["operations"].as_u64(), "{report:#}");
}

#[track_caller]
fn assert_verified(report: &Value) {
    let verified = &report["verified"];
    assert_eq!((&verified["ok"], &verified["missing"]), (&true.into(), &0.into()), "{report:#}");
    assert!(verified["found"].as_u64() >= verified["acknowledged"].as_u64(), "{report:#}");
}

#[test]
fn appends_are_counted_and_read_back() {
    for extra_args in [&[][..], &["--checksums"], &["--record-size", "10"]] {
        let fake = FakeBroker::start();
        let args = [&["--batch", "7", "--keys", "5", "--warmup", "1"], extra_args].concat();
        let (status, report) = loadtest(&fake, &args);
        assert_succeeded(status, &report);
        assert_verified(&report);
        assert_eq!((&report["scenario"], &report["mode"]), (&"produce".into(), &"closed-loop".into()));
        assert_eq!(report["target_rate_per_s"], Value::Null);
        let latency = &report["latency_ms"];
        assert!(latency["min"].as_f64() <= latency["p50"].as_f64(), "{report:#}");
        assert!(latency["p50"].as_f64() <= latency["p99"].as_f64(), "{report:#}");
        // Each connection's last request counts towards latency but not throughput.
        assert!(
            latency["samples"].as_u64() <= report["operations"].as_u64().map(|count| count + 4),
            "{report:#}"
        );
    }
}

#[test]
fn pipelined_requests_are_spread_over_all_topics() {
    let fake = FakeBroker::start();
    let args = ["--topic", "many", "--topics", "3", "--in-flight", "8", "--batch", "5", "--connections", "2"];
    let (status, report) = loadtest(&fake, &args);
    assert_succeeded(status, &report);
    assert_verified(&report);
    assert_eq!(
        (&report["topic"], &report["topics"], &report["in_flight"]),
        (&"many-0".into(), &3.into(), &8.into())
    );
    let state = fake.state.lock().unwrap();
    let mut stored: Vec<usize> = state.topics.values().map(Vec::len).collect();
    stored.sort_unstable();
    assert_eq!(stored.len(), 3);
    // With round-robin, topics differ by at most the records in flight.
    assert!(stored[2] - stored[0] <= 2 * 8 * 5, "{stored:?}");
}

#[test]
fn record_in_the_wrong_topic_is_detected() {
    let fake = FakeBroker::start();
    let state = std::sync::Arc::clone(&fake.state);
    let tamperer = std::thread::spawn(move || {
        loop {
            let mut state = state.lock().unwrap();
            if state.topics.len() < 2 || state.topics.values().any(|records| records.len() < 20) {
                continue;
            }
            let moved = state.topics.values_mut().next().unwrap().remove(7);
            state.topics.values_mut().nth(1).unwrap().push(moved);
            return;
        }
    });
    let (status, report) = loadtest(&fake, &["--topics", "2", "--connections", "1"]);
    tamperer.join().unwrap();
    assert_eq!(status, Some(1), "{report:#}");
    let verified = &report["verified"];
    assert_eq!((&verified["corrupt"], &verified["missing"]), (&1.into(), &1.into()), "{report:#}");
}

#[test]
fn an_open_loop_keeps_its_rate() {
    let fake = FakeBroker::start();
    let (status, report) = loadtest(&fake, &["--rate", "400"]);
    assert_succeeded(status, &report);
    assert_verified(&report);
    let operations = report["operations"].as_u64().unwrap();
    assert!((380..=401).contains(&operations), "{report:#}");
    assert_eq!((&report["mode"], &report["saturated"]), (&"open-loop".into(), &false.into()));
    assert_eq!(report["latency_ms"]["coordinated_omission_corrected"], true);
}

#[test]
fn open_loop_stops_at_max_inflight() {
    // The broker stalls for longer than the run.
    let mut stalls = true;
    let fake = FakeBroker::scripted(move |request| {
        if matches!(request, Request::Produce(_)) && std::mem::take(&mut stalls) {
            std::thread::sleep(std::time::Duration::from_millis(1100));
        }
        ScriptAction::Serve
    });
    let (_, report) = loadtest(&fake, &["--rate", "400", "--max-inflight", "20", "--connections", "1"]);
    assert!(report["saturated"] == true && report["operations"].as_u64() <= Some(20), "{report:#}");
    assert!(report["warning"].as_str().unwrap().contains("--max-inflight"), "{report:#}");
    assert_verified(&report);
}

#[test]
fn aborted_verification_fails_the_run_but_still_reports() {
    let fake = FakeBroker::scripted(|request| match request {
        Request::Fetch(_) | Request::FetchBatches(_) | Request::FetchCompressed(_) => {
            ScriptAction::Refuse(Reason::PermissionDenied)
        }
        _ => ScriptAction::Serve,
    });
    let (status, report) = loadtest(&fake, &[]);
    let verified = &report["verified"];
    assert_eq!((status, &verified["ok"], &verified["aborted"]), (Some(1), &false.into(), &true.into()));
    assert_eq!(verified["missing"], verified["acknowledged"]);
}

#[test]
fn unverified_run_fails_on_connection_loss() {
    let mut served = 0;
    let fake = FakeBroker::scripted(move |request| {
        served += u32::from(matches!(request, Request::Produce(_)));
        if served == 3 && matches!(request, Request::Produce(_)) {
            ScriptAction::Close
        } else {
            ScriptAction::Serve
        }
    });
    let (status, report) = loadtest(&fake, &["--no-verify"]);
    assert_eq!(status, Some(1), "{report:#}");
    assert_eq!(report["warning"], "1 connections were lost during the run");
}

#[test]
fn invalid_flags_are_rejected() {
    let fake = FakeBroker::start();
    for (flag, value) in [("--record-size", "18446744073709551615"), ("--max-inflight", "0")] {
        let output = run(&fake, &["loadtest", flag, value], None);
        assert!(!output.status.success() && text(&output.stderr).contains(flag), "{output:?}");
    }
    let output = run(&fake, &["loadtest", "--scenario", "tail", "--connections", "2", "--topics", "2"], None);
    assert!(!output.status.success() && text(&output.stderr).contains("--topics"), "{output:?}");
}

#[test]
fn fetch_stream_and_mixed_scenarios_run() {
    for scenario in ["fetch", "stream", "mixed"] {
        let fake = FakeBroker::start();
        let (status, report) = loadtest(&fake, &["--scenario", scenario, "--prepopulate", "2000"]);
        assert_succeeded(status, &report);
        let bytes = report["bytes"].as_u64().unwrap();
        assert_eq!(bytes, report["records"].as_u64().unwrap() * 128, "{report:#}");
        assert_eq!(report["latency_ms"].is_null(), scenario == "stream", "{report:#}");
        assert_verified(&report);
        assert!(report["verified"]["found"].as_u64() >= Some(2000), "{report:#}");
    }
}

#[test]
fn prepopulated_records_are_verified() {
    let mut count = 0;
    let lossy = FakeBroker::scripted(move |request| match request {
        Request::Produce(produce) => {
            count += 1;
            if count == 2 { ScriptAction::AckWithoutStoring(produce.count) } else { ScriptAction::Serve }
        }
        _ => ScriptAction::Serve,
    });
    let (status, report) =
        loadtest(&lossy, &["--scenario", "fetch", "--topics", "3", "--prepopulate", "100"]);
    let verified = &report["verified"];
    assert_eq!(
        (status, &verified["missing"], &verified["found"]),
        (Some(1), &33.into(), &67.into()),
        "{report:#}"
    );
}

#[test]
fn tail_measures_end_to_end_latency() {
    let fake = FakeBroker::start();
    let (status, report) = loadtest(&fake, &["--scenario", "tail", "--rate", "200"]);
    assert_succeeded(status, &report);
    assert_verified(&report);
    let samples = report["latency_ms"]["samples"].as_u64().unwrap();
    assert!((200..=404).contains(&samples), "two readers of two hundred records: {report:#}");
    let output = run(&fake, &["loadtest", "--scenario", "tail", "--record-size", "8"], None);
    assert!(text(&output.stderr).contains("--record-size of 24 or more"), "{output:?}");
}

#[test]
fn lost_duplicated_and_reordered_records_are_detected() {
    // Acknowledges every 50th request without storing it.
    let mut count = 0;
    let lossy = FakeBroker::scripted(move |request| match request {
        Request::Produce(produce) => {
            count += 1;
            if count % 50 == 0 { ScriptAction::AckWithoutStoring(produce.count) } else { ScriptAction::Serve }
        }
        _ => ScriptAction::Serve,
    });
    let (status, report) = loadtest(&lossy, &["--connections", "1"]);
    assert_eq!(status, Some(1), "{report:#}");
    assert!(report["verified"]["missing"].as_u64().unwrap() > 0, "{report:#}");
    assert_eq!(report["verified"]["ok"], false);

    let duplicating = FakeBroker::scripted(|_| ScriptAction::Serve);
    let state = std::sync::Arc::clone(&duplicating.state);
    let tamperer = std::thread::spawn(move || {
        loop {
            let mut state = state.lock().unwrap();
            let Some(records) = state.topics.values_mut().next().filter(|records| records.len() > 20) else {
                continue;
            };
            let duplicate = records[3].clone();
            records.push(duplicate);
            // Also reorder two records.
            records.swap(10, 15);
            return;
        }
    });
    let (status, report) = loadtest(&duplicating, &["--connections", "1", "--keys", "1"]);
    tamperer.join().unwrap();
    assert_eq!(status, Some(1), "{report:#}");
    let verified = &report["verified"];
    assert_eq!((&verified["duplicates"], &verified["missing"]), (&1.into(), &0.into()), "{report:#}");
    assert!(verified["out_of_order"].as_u64().unwrap() > 0, "{report:#}");
}

#[test]
fn errors_fail_the_run_only_with_max_errors() {
    let script = || {
        FakeBroker::scripted(|request| match request {
            Request::Produce(_) => ScriptAction::Refuse(Reason::RateLimited),
            _ => ScriptAction::Serve,
        })
    };
    let (status, report) = loadtest(&script(), &[]);
    assert_eq!((status, &report["operations"]), (Some(0), &0.into()), "{report:#}");
    assert!(report["errors_by_reason"]["rate_limited"].as_u64().unwrap() > 10, "{report:#}");
    assert_eq!(report["latency_ms"], Value::Null);
    assert_eq!(report["warning"], "no request succeeded");
    let (status, _) = loadtest(&script(), &["--max-errors", "10"]);
    assert_eq!(status, Some(1));
}

#[test]
fn baseline_is_measured_and_leaves_no_files() {
    let fake = FakeBroker::start();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let (status, report) = loadtest(&fake, &["--baseline-dir", path, "--batch", "3"]);
    assert_succeeded(status, &report);
    let baseline = &report["baseline"];
    assert_eq!(baseline["block_bytes"], 3 * 128);
    assert!(baseline["disk_sync_ms"]["p50"].as_f64().unwrap() > 0.0, "{report:#}");
    assert!(baseline["loopback_per_s"].as_u64().unwrap() > 0, "{report:#}");
    assert!(baseline["memory_mb_per_s"].as_f64().unwrap() > 0.0, "{report:#}");
    let utilization = &report["utilization"];
    assert!(
        utilization["disk"].as_f64().unwrap() > 0.0 && utilization["p50_fsync_ratio"].as_f64().is_some(),
        "{report:#}"
    );
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    let text_report = run(&fake, &["loadtest", "--duration", "1", "--connections", "2"], None);
    let text_report = text(&text_report.stdout);
    assert!(text_report.starts_with("produce, closed-loop\n") && text_report.contains("verification passed"));
}
