//! Runs `malachi loadtest` and parses its report.

use std::process::{Command, Stdio};

use serde_json::Value;

/// The JSON report of one run.
pub(crate) struct Report(Value);

impl Report {
    /// The number at a JSON pointer. Panics if there is none.
    pub(crate) fn number(&self, path: &str) -> f64 {
        self.0.pointer(path).and_then(Value::as_f64).unwrap_or_else(|| panic!("no {path} in {}", self.0))
    }
}

/// Runs a load test against `port`. Panics if a request fails or an acknowledged record is missing.
pub(crate) fn run(program: &str, port: u16, seconds: u64, arguments: &str) -> Report {
    let out = Command::new(program)
        .args(["loadtest", "--json", "--max-errors", "0", "--port", &port.to_string()])
        .args(["--duration", &seconds.to_string()])
        .args(arguments.split_whitespace())
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .expect("failed to start the load test");
    let text = String::from_utf8_lossy(&out.stdout);
    assert!(out.status.success(), "the load test failed: {text}");
    Report(serde_json::from_str(&text).expect("the report is not valid JSON"))
}
