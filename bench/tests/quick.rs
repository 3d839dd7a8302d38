//! Smoke tests: the benchmark must run, verify its data and clean up. Timings are never asserted.

#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
fn a_quick_run_measures_every_case_and_reads_everything_back() {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_malachi-bench"))
        .args(["--quick", "--json", "--dir"])
        .arg(dir.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    for case in ["idle", "append", "group", "many", "scan"] {
        let rows = report["rows"].as_array().unwrap().iter().filter(|row| row["case"] == case).count();
        assert!(rows > 0, "no row of {case}");
    }
    // idle: 20 sealed, and 20 active with 2 batches each. append: 3 sizes, 2 rounds, 3 file kinds, 3 flushes.
    // group: 2 rounds of 3 and 192. many: 6 replicas with 1 + 4 + 2 + 2 appends, 4 times 6 to the single
    // segment, and 2 during idle checkpoints. scan: two files per size.
    let scanned = 2 * (262_144 / 1096 + 262_144 / 65_608);
    let appended = 20 + 20 * 2 + 3 * 2 * 3 * 3 + 2 * (3 + 3 * 64) + 6 * 9 + 4 * 6 + 2;
    assert_eq!(report["verified_batches"], scanned + appended);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "temporary files remain");
}

#[test]
fn core_benchmark_runs_and_verifies() {
    let dir = tempfile::tempdir().unwrap();
    let cost = bench::step::measure(dir.path(), 3).unwrap();
    assert!(cost.core > 0.0 && cost.checksum > 0.0, "{cost:?}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "temporary files remain");
}

#[test]
fn unknown_case_is_a_usage_error() {
    let output =
        Command::new(env!("CARGO_BIN_EXE_malachi-bench")).args(["--case", "nonsense"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("idle, append, group, many, scan"));
}
