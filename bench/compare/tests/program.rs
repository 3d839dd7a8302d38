//! End-to-end tests of the binary against its built-in echo server.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::{Command, Output};

fn compare(dir: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_malachi-compare"));
    command.arg("--dir").arg(dir).arg("--malachi").arg(dir.join("none")).args(arguments);
    command.output().unwrap()
}

#[test]
fn run_writes_report_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let document = dir.path().join("document.md");
    let arguments =
        ["--rounds", "1", "--seconds", "1", "--warm-up-ms", "0", "--cell", "P2", "--server", "echo"];
    let arguments =
        [&arguments[..], &["--server", "malachi", "--output", document.to_str().unwrap()]].concat();
    let output = compare(dir.path(), &arguments);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = std::fs::read_to_string(&document).unwrap();
    let row = text.lines().rfind(|line| line.starts_with("| echo |")).unwrap();
    let records: String = row.split('|').nth(2).unwrap().chars().filter(char::is_ascii_digit).collect();
    assert!(records.parse::<u64>().unwrap() > 0, "{row}");
    assert!(text.contains("| malachi | not installed |"), "{text}");
    let left: Vec<_> =
        std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["document.md"]);
}

#[test]
fn invalid_flag_lists_valid_values() {
    let dir = tempfile::tempdir().unwrap();
    let output = compare(dir.path(), &["--server", "carrier pigeon"]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code() == Some(2) && stderr.contains("nats jetstream"), "{stderr}");
}
