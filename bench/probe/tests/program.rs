//! Runs the binary without a broker. The benchmarks themselves are too slow for a test.

use std::process::Command;

#[test]
fn a_failed_benchmark_removes_its_data_directories() -> std::io::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut probe = Command::new(env!("CARGO_BIN_EXE_malachi-probe"));
    let output = probe.args(["./missing", "failover"]).env("TMPDIR", dir.path()).output()?;
    assert!(String::from_utf8_lossy(&output.stderr).contains("failed to start the broker"), "{output:?}");
    assert_eq!(std::fs::read_dir(&dir)?.count(), 0);
    Ok(())
}
