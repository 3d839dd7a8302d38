//! Runs the binary without any server installed.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;

#[test]
fn comparison_reports_a_missing_server_keeps_other_cells_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    for selection in ["--cells single,small", "--cells small,batches --keep"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_malachi-compare"));
        command.args(format!("--dir . --seconds 0.01 --nodes 1 --arms malachi {selection}").split(' '));
        assert_eq!(command.current_dir(&dir).output().unwrap().status.code(), Some(1));
    }
    let read = |name| fs::read_to_string(dir.path().join("docs/performance").join(name)).unwrap();
    assert_eq!(read("comparison.json").matches("not installed").count(), 3);
    assert!(read("comparison.md").contains("not installed"));
    let left: Vec<_> = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["docs"]);
}
