//! Tests `malachi loadtest` against a scripted broker: every scenario runs, and verification detects a faulty
//! broker.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use crate::shell::fake::{FakeBroker, ScriptAction, State};
use crate::shell::{run, text};
use serde_json::Value;
use wire::{Reason, Request};

/// Runs for one second, or longer if the machine is so busy that `is_enough` rejects the report.
pub(crate) fn run_long_enough<T>(run: impl Fn(&str) -> T, is_enough: impl Fn(&T) -> bool) -> T {
    ["1", "4"].into_iter().map(&run).find(is_enough).unwrap_or_else(|| run("16"))
}

fn loadtest(fake: &FakeBroker, args: &[&str]) -> (Option<i32>, Value) {
    loadtest_until(fake, args, |it| it["operations"] != 0 || it["errors"] != 0 || it["saturated"] == true)
}

fn loadtest_until(fake: &FakeBroker, args: &[&str], is_enough: fn(&Value) -> bool) -> (Option<i32>, Value) {
    let connections: &[&str] = if args.contains(&"--connections") { &[] } else { &["--connections", "4"] };
    let run_for = |seconds: &str| {
        let output =
            run(fake, &[&["loadtest", "--duration", seconds, "--json"], connections, args].concat(), None);
        let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        (output.status.code(), report)
    };
    run_long_enough(run_for, |(_, report)| is_enough(report))
}

/// A broker that takes a millisecond per request, so that a closed loop does not occupy two CPUs.
fn slow_broker() -> FakeBroker {
    FakeBroker::scripted(|_| {
        std::thread::sleep(Duration::from_millis(1));
        ScriptAction::Serve
    })
}

/// A broker that runs `tamper` once the load has ended, just before the first fetch.
fn tampering_broker(tamper: fn(&mut State)) -> FakeBroker {
    let state = Arc::new(OnceLock::<Arc<Mutex<State>>>::new());
    let mut pending = Some(Arc::clone(&state));
    let fake = FakeBroker::scripted(move |request| {
        if let Some(state) = pending.take_if(|_| is_fetch(request)) {
            tamper(&mut state.wait().lock().unwrap());
        }
        ScriptAction::Serve
    });
    state.get_or_init(|| Arc::clone(&fake.state));
    fake
}

fn is_fetch(request: &Request) -> bool {
    matches!(request, Request::FetchCompressed(_))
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
    for extra_args in [&[][..], &["--no-idempotence", "--checksums"], &["--record-size", "10"]] {
        let fake = slow_broker();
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
    let fake = slow_broker();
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
    let fake = tampering_broker(|state| {
        let moved = state.topics.values_mut().next().unwrap().remove(7);
        state.topics.values_mut().nth(1).unwrap().push(moved);
    });
    let (status, report) = loadtest(&fake, &["--topics", "2", "--connections", "1", "--rate", "100"]);
    assert_eq!(status, Some(1), "{report:#}");
    let verified = &report["verified"];
    assert_eq!((&verified["corrupt"], &verified["missing"]), (&1.into(), &1.into()), "{report:#}");
}

#[test]
fn an_open_loop_keeps_its_rate() {
    let fake = slow_broker();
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
        if matches!(request, Request::ProduceIdempotent(_)) && std::mem::take(&mut stalls) {
            std::thread::sleep(Duration::from_millis(1100));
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
    let fake = FakeBroker::scripted(|request| {
        if is_fetch(request) { ScriptAction::Refuse(Reason::PermissionDenied) } else { ScriptAction::Serve }
    });
    let (status, report) = loadtest(&fake, &["--rate", "100"]);
    let verified = &report["verified"];
    assert_eq!((status, &verified["ok"], &verified["aborted"]), (Some(1), &false.into(), &true.into()));
    assert_eq!(verified["missing"], verified["acknowledged"]);
}

#[test]
fn unverified_run_fails_on_connection_loss() {
    let mut served = 0;
    let fake = FakeBroker::scripted(move |request| {
        served += u32::from(matches!(request, Request::ProduceIdempotent(_)));
        if served == 3 && matches!(request, Request::ProduceIdempotent(_)) {
            ScriptAction::Close
        } else {
            ScriptAction::Serve
        }
    });
    let (status, report) = loadtest(&fake, &["--no-verify", "--rate", "100"]);
    assert_eq!(status, Some(1), "{report:#}");
    assert_eq!(report["warning"], "1 connections were lost during the run");
}

#[test]
fn invalid_flags_are_rejected() {
    let fake = slow_broker();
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
        let fake = slow_broker();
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
        Request::ProduceIdempotent(produce) => {
            count += 1;
            if count == 2 {
                ScriptAction::AckWithoutStoring(produce.batch.count)
            } else {
                ScriptAction::Serve
            }
        }
        _ => ScriptAction::Serve,
    });
    let (status, report) =
        loadtest(&lossy, &["--scenario", "fetch", "--topics", "3", "--prepopulate", "100", "--rate", "100"]);
    let verified = &report["verified"];
    assert_eq!(
        (status, &verified["missing"], &verified["found"]),
        (Some(1), &33.into(), &67.into()),
        "{report:#}"
    );
}

#[test]
fn tail_measures_end_to_end_latency() {
    let fake = slow_broker();
    // Records that are sent before a reader has joined, or that arrive after the end, are not measured.
    let (status, report) = loadtest_until(&fake, &["--scenario", "tail", "--rate", "200"], |report| {
        report["latency_ms"]["samples"].as_u64() >= report["operations"].as_u64()
    });
    assert_succeeded(status, &report);
    assert_verified(&report);
    let samples = report["latency_ms"]["samples"].as_u64().unwrap() / report["duration_s"].as_u64().unwrap();
    assert!((200..=404).contains(&samples), "two readers of two hundred records a second: {report:#}");
    let output = run(&fake, &["loadtest", "--scenario", "tail", "--record-size", "8"], None);
    assert!(text(&output.stderr).contains("--record-size of 24 or more"), "{output:?}");
}

#[test]
fn lost_duplicated_and_reordered_records_are_detected() {
    // Acknowledges every 50th request without storing it.
    let mut count = 0;
    let lossy = FakeBroker::scripted(move |request| match request {
        Request::ProduceIdempotent(produce) => {
            count += 1;
            if count % 50 == 0 {
                ScriptAction::AckWithoutStoring(produce.batch.count)
            } else {
                ScriptAction::Serve
            }
        }
        _ => ScriptAction::Serve,
    });
    let (status, report) = loadtest(&lossy, &["--connections", "1", "--rate", "100"]);
    assert_eq!(status, Some(1), "{report:#}");
    assert!(report["verified"]["missing"].as_u64().unwrap() > 0, "{report:#}");
    assert_eq!(report["verified"]["ok"], false);

    let duplicating = tampering_broker(|state| {
        let records = state.topics.values_mut().next().unwrap();
        records.push(records[3].clone());
        // Also reorder two records.
        records.swap(10, 15);
    });
    let (status, report) = loadtest(&duplicating, &["--connections", "1", "--keys", "1", "--rate", "100"]);
    assert_eq!(status, Some(1), "{report:#}");
    let verified = &report["verified"];
    assert_eq!((&verified["duplicates"], &verified["missing"]), (&1.into(), &0.into()), "{report:#}");
    assert!(verified["out_of_order"].as_u64().unwrap() > 0, "{report:#}");
}

#[test]
fn errors_fail_the_run_only_with_max_errors() {
    let script = || {
        FakeBroker::scripted(|request| match request {
            Request::ProduceIdempotent(_) => ScriptAction::Refuse(Reason::RateLimited),
            _ => ScriptAction::Serve,
        })
    };
    let many_errors = |report: &Value| report["errors"].as_u64() > Some(10);
    let (status, report) = loadtest_until(&script(), &[], many_errors);
    assert_eq!((status, &report["operations"]), (Some(0), &0.into()), "{report:#}");
    assert!(report["errors_by_reason"]["rate_limited"].as_u64().unwrap() > 10, "{report:#}");
    assert_eq!(report["latency_ms"], Value::Null);
    assert_eq!(report["warning"], "no request succeeded");
    let (status, _) = loadtest_until(&script(), &["--max-errors", "10"], many_errors);
    assert_eq!(status, Some(1));
}

#[test]
fn baseline_is_measured_and_leaves_no_files() {
    let fake = slow_broker();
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
    let text_report =
        run(&fake, &["loadtest", "--duration", "1", "--connections", "2", "--prepopulate", "1"], None);
    let text_report = text(&text_report.stdout);
    assert!(text_report.starts_with("produce, closed-loop\n") && text_report.contains("verification passed"));
}
