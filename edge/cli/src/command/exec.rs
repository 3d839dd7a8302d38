//! `--exec`: runs a command for each record. Unlike a pipe's reader, it acknowledges the record, by its exit status.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::Context;
use client::Records;

use crate::failure::{self, Code};
use crate::print;

/// Runs `command` on a single record, and fails unless it exits with status 0.
///
/// This blocks, as printing does. If a signal could cancel it, the stop would commit an unfinished record.
pub(super) fn run(command: &str, record: &Records, input: &[u8]) -> anyhow::Result<()> {
    let topic = record.topic();
    let id = record.page().ids().next().map(|id| id.to_string()).unwrap_or_default();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).env("RECORD_TOPIC", topic).env("RECORD_ID", &id).stdin(Stdio::piped());
    let mut child = shell.spawn().context("cannot start /bin/sh for --exec")?;
    let written = child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input));
    let status = child.wait()?;
    // A command need not read its input.
    print::ignore_broken_pipe(written)?;
    if status.success() {
        return Ok(());
    }
    let cause = format!("the command failed on record {id} of topic {topic} ({status}).");
    Err(failure::error(Code::HANDLER_FAILED, cause))
}
