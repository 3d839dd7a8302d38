//! `malachi loadtest` as a shell sees it, against a scripted broker: each scenario runs, counts, and finds what a
//! broker did wrong.

use crate::shell::fake::{Fake, Verdict};
use crate::shell::{run, text};
use serde_json::Value;
use wire::{Reason, Request};

fn loadtest(fake: &Fake, args: &[&str]) -> (Option<i32>, Value) {
    let connections: &[&str] = if args.contains(&"--connections") { &[] } else { &["--connections", "4"] };
    let args = [&["loadtest", "--duration", "1", "--json"], connections, args].concat();
    let output = run(fake, &args, None);
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    (output.status.code(), report)
}

#[track_caller]
fn assert_good(status: Option<i32>, report: &Value) {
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
    for more in [&[][..], &["--checksums"], &["--record-size", "10"]] {
        let fake = Fake::start();
        let args = [&["--batch", "7", "--keys", "5", "--warmup", "1"], more].concat();
        let (status, report) = loadtest(&fake, &args);
        assert_good(status, &report);
        assert_verified(&report);
        assert_eq!((&report["scenario"], &report["mode"]), (&"produce".into(), &"closed-loop".into()));
        assert_eq!(report["target_rate_per_s"], Value::Null);
        let latency = &report["latency_ms"];
        assert!(latency["min"].as_f64() <= latency["p50"].as_f64(), "{report:#}");
        assert!(latency["p50"].as_f64() <= latency["p99"].as_f64(), "{report:#}");
        // The last request of each connection is timed, and not counted.
        assert!(
            latency["samples"].as_u64() <= report["operations"].as_u64().map(|count| count + 4),
            "{report:#}"
        );
    }
}

#[test]
fn requests_go_to_all_topics_and_several_are_under_way() {
    let fake = Fake::start();
    let args = ["--topic", "many", "--topics", "3", "--in-flight", "8", "--batch", "5", "--connections", "2"];
    let (status, report) = loadtest(&fake, &args);
    assert_good(status, &report);
    assert_verified(&report);
    assert_eq!(
        (&report["topic"], &report["topics"], &report["in_flight"]),
        (&"many-0".into(), &3.into(), &8.into())
    );
    let state = fake.state.lock().unwrap();
    let mut stored: Vec<usize> = state.topics.values().map(Vec::len).collect();
    stored.sort_unstable();
    assert_eq!(stored.len(), 3);
    // In turn: no topic is more than what is under way ahead of another.
    assert!(stored[2] - stored[0] <= 2 * 8 * 5, "{stored:?}");
}

#[test]
fn a_record_in_another_topic_is_found_out() {
    let fake = Fake::start();
    let state = std::sync::Arc::clone(&fake.state);
    let meddler = std::thread::spawn(move || {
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
    meddler.join().unwrap();
    assert_eq!(status, Some(1), "{report:#}");
    let verified = &report["verified"];
    assert_eq!((&verified["damaged"], &verified["missing"]), (&1.into(), &1.into()), "{report:#}");
}

#[test]
fn an_open_loop_keeps_its_rate() {
    let fake = Fake::start();
    let (status, report) = loadtest(&fake, &["--rate", "400"]);
    assert_good(status, &report);
    assert_verified(&report);
    let operations = report["operations"].as_u64().unwrap();
    assert!((380..=401).contains(&operations), "{report:#}");
    assert_eq!((&report["mode"], &report["saturated"]), (&"open-loop".into(), &false.into()));
    assert_eq!(report["latency_ms"]["coordinated_omission_corrected"], true);
}

#[test]
fn an_open_loop_stops_when_too_much_is_under_way() {
    // A broker that stands still for longer than the run.
    let mut stands = true;
    let fake = Fake::scripted(move |request| {
        if matches!(request, Request::Produce(_)) && std::mem::take(&mut stands) {
            std::thread::sleep(std::time::Duration::from_millis(1100));
        }
        Verdict::Serve
    });
    let (_, report) = loadtest(&fake, &["--rate", "400", "--max-inflight", "20", "--connections", "1"]);
    assert!(report["saturated"] == true && report["operations"].as_u64() <= Some(20), "{report:#}");
    assert!(report["warning"].as_str().unwrap().contains("--max-inflight"), "{report:#}");
    assert_verified(&report);
}

#[test]
fn a_run_that_cannot_be_read_back_is_void_and_still_reported() {
    let fake = Fake::scripted(|request| match request {
        Request::Fetch(_) | Request::FetchBatches(_) | Request::FetchPacked(_) => {
            Verdict::Refuse(Reason::PermissionDenied)
        }
        _ => Verdict::Serve,
    });
    let (status, report) = loadtest(&fake, &[]);
    let verified = &report["verified"];
    assert_eq!((status, &verified["ok"], &verified["broke_off"]), (Some(1), &false.into(), &true.into()));
    assert_eq!(verified["missing"], verified["acknowledged"]);
}

#[test]
fn a_run_that_loses_a_connection_and_proves_nothing_is_void() {
    let mut served = 0;
    let fake = Fake::scripted(move |request| {
        served += u32::from(matches!(request, Request::Produce(_)));
        if served == 3 && matches!(request, Request::Produce(_)) { Verdict::Close } else { Verdict::Serve }
    });
    let (status, report) = loadtest(&fake, &["--no-verify"]);
    assert_eq!(status, Some(1), "{report:#}");
    assert_eq!(report["warning"], "1 connections were lost during the run");
}

#[test]
fn a_load_that_cannot_be_is_refused() {
    let fake = Fake::start();
    for (flag, value) in [("--record-size", "18446744073709551615"), ("--max-inflight", "0")] {
        let output = run(&fake, &["loadtest", flag, value], None);
        assert!(!output.status.success() && text(&output.stderr).contains(flag), "{output:?}");
    }
    let output = run(&fake, &["loadtest", "--scenario", "tail", "--connections", "2", "--topics", "2"], None);
    assert!(!output.status.success() && text(&output.stderr).contains("--topics"), "{output:?}");
}

#[test]
fn reads_streams_and_mixtures_run() {
    for scenario in ["fetch", "stream", "mixed"] {
        let fake = Fake::start();
        let (status, report) = loadtest(&fake, &["--scenario", scenario, "--prepopulate", "2000"]);
        assert_good(status, &report);
        let bytes = report["bytes"].as_u64().unwrap();
        assert_eq!(bytes, report["records"].as_u64().unwrap() * 128, "{report:#}");
        assert_eq!(report["latency_ms"].is_null(), scenario == "stream", "{report:#}");
        assert_verified(&report);
        assert!(report["verified"]["found"].as_u64() >= Some(2000), "{report:#}");
    }
}

#[test]
fn what_is_written_in_advance_is_proven_too() {
    let mut count = 0;
    let loses = Fake::scripted(move |request| match request {
        Request::Produce(produce) => {
            count += 1;
            if count == 2 { Verdict::Pretend(produce.count) } else { Verdict::Serve }
        }
        _ => Verdict::Serve,
    });
    let (status, report) =
        loadtest(&loses, &["--scenario", "fetch", "--topics", "3", "--prepopulate", "100"]);
    let verified = &report["verified"];
    assert_eq!(
        (status, &verified["missing"], &verified["found"]),
        (Some(1), &33.into(), &67.into()),
        "{report:#}"
    );
}

#[test]
fn the_age_of_pushed_records_is_measured() {
    let fake = Fake::start();
    let (status, report) = loadtest(&fake, &["--scenario", "tail", "--rate", "200"]);
    assert_good(status, &report);
    assert_verified(&report);
    let samples = report["latency_ms"]["samples"].as_u64().unwrap();
    assert!((200..=404).contains(&samples), "two readers of two hundred records: {report:#}");
    let output = run(&fake, &["loadtest", "--scenario", "tail", "--record-size", "8"], None);
    assert!(text(&output.stderr).contains("--record-size of 24 or more"), "{output:?}");
}

#[test]
fn a_broker_that_loses_or_repeats_is_found_out() {
    // Acknowledges without storing, now and then.
    let mut count = 0;
    let loses = Fake::scripted(move |request| match request {
        Request::Produce(produce) => {
            count += 1;
            if count % 50 == 0 { Verdict::Pretend(produce.count) } else { Verdict::Serve }
        }
        _ => Verdict::Serve,
    });
    let (status, report) = loadtest(&loses, &["--connections", "1"]);
    assert_eq!(status, Some(1), "{report:#}");
    assert!(report["verified"]["missing"].as_u64().unwrap() > 0, "{report:#}");
    assert_eq!(report["verified"]["ok"], false);

    let repeats = Fake::scripted(|_| Verdict::Serve);
    let state = std::sync::Arc::clone(&repeats.state);
    let meddler = std::thread::spawn(move || {
        loop {
            let mut state = state.lock().unwrap();
            let Some(records) = state.topics.values_mut().next().filter(|records| records.len() > 20) else {
                continue;
            };
            let again = records[3].clone();
            records.push(again);
            // And one that comes too early.
            records.swap(10, 15);
            return;
        }
    });
    let (status, report) = loadtest(&repeats, &["--connections", "1", "--keys", "1"]);
    meddler.join().unwrap();
    assert_eq!(status, Some(1), "{report:#}");
    let verified = &report["verified"];
    assert_eq!((&verified["repeated"], &verified["missing"]), (&1.into(), &0.into()), "{report:#}");
    assert!(verified["out_of_order"].as_u64().unwrap() > 0, "{report:#}");
}

#[test]
fn errors_are_told_and_fail_only_when_asked() {
    let script = || {
        Fake::scripted(|request| match request {
            Request::Produce(_) => Verdict::Refuse(Reason::RateLimited),
            _ => Verdict::Serve,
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
fn the_machine_alone_is_measured_and_nothing_stays() {
    let fake = Fake::start();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let (status, report) = loadtest(&fake, &["--baseline-dir", path, "--batch", "3"]);
    assert_good(status, &report);
    let baseline = &report["baseline"];
    assert_eq!(baseline["block_bytes"], 3 * 128);
    assert!(baseline["disk_sync_ms"]["p50"].as_f64().unwrap() > 0.0, "{report:#}");
    assert!(baseline["loopback_per_s"].as_u64().unwrap() > 0, "{report:#}");
    assert!(baseline["memory_mb_per_s"].as_f64().unwrap() > 0.0, "{report:#}");
    let reached = &report["reached"];
    assert!(
        reached["of_disk"].as_f64().unwrap() > 0.0 && reached["median_in_syncs"].as_f64().is_some(),
        "{report:#}"
    );
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    let text_report = run(&fake, &["loadtest", "--duration", "1", "--connections", "2"], None);
    let text_report = text(&text_report.stdout);
    assert!(text_report.starts_with("produce, closed-loop\n") && text_report.contains("read back    good"));
}
