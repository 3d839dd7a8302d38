//! `malachi loadtest`, run and read.

use std::process::{Command, Stdio};

use serde_json::Value;

/// What a run said.
pub(crate) struct Report(Value);

impl Report {
    /// The figure at a JSON pointer.
    pub(crate) fn number(&self, path: &str) -> f64 {
        self.0.pointer(path).and_then(Value::as_f64).unwrap_or_else(|| panic!("no {path} in {}", self.0))
    }
}

/// Puts load on a port for so many seconds. Panics when a request fails, or what was acknowledged is not read back.
pub(crate) fn run(program: &str, port: u16, seconds: u64, arguments: &str) -> Report {
    let out = Command::new(program)
        .args(["loadtest", "--json", "--max-errors", "0", "--port", &port.to_string()])
        .args(["--duration", &seconds.to_string()])
        .args(arguments.split_whitespace())
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .expect("the program can be started");
    let text = String::from_utf8_lossy(&out.stdout);
    assert!(out.status.success(), "the load failed: {text}");
    Report(serde_json::from_str(&text).expect("a report in JSON"))
}
