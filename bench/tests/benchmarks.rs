//! Runs the binaries without any server. The benchmarks themselves are too slow for a test.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;

#[test]
fn a_failed_benchmark_removes_its_data_directories() -> std::io::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut bench = Command::new(env!("CARGO_BIN_EXE_malachi-bench"));
    let output = bench.args(["./missing", "failover"]).env("TMPDIR", dir.path()).output()?;
    assert!(String::from_utf8_lossy(&output.stderr).contains("failed to start the broker"), "{output:?}");
    assert_eq!(fs::read_dir(&dir)?.count(), 0);
    Ok(())
}

#[test]
fn comparison_reports_a_missing_server_keeps_other_cells_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    for selection in ["--cells single,small", "--cells small,batches"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_malachi-compare"));
        command.args(format!("--dir . --arms malachi {selection}").split(' '));
        assert_eq!(command.current_dir(&dir).output().unwrap().status.code(), Some(1));
    }
    let read = |name| fs::read_to_string(dir.path().join("docs/performance").join(name)).unwrap();
    assert_eq!(read("comparison.json").matches("not installed").count(), 3);
    assert!(read("comparison.md").contains("not installed"));
    let left: Vec<_> = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["docs"]);
}
