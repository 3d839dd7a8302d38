//! Runs the `malachi` binary against a scripted broker.

#[path = "../../../../client/tests/scripted/fake/mod.rs"]
pub(crate) mod fake;

use std::io::Write;
use std::process::{Child, Command, Output, Stdio};

use fake::FakeBroker;

/// The `malachi` binary, out of reach of the developer's connection profiles.
pub(crate) fn binary() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_malachi"));
    command.env("XDG_CONFIG_HOME", env!("CARGO_TARGET_TMPDIR")).env_remove("MALACHI_PROFILE");
    command
}

pub(crate) fn malachi(fake: &FakeBroker, args: &[&str]) -> Command {
    let mut command = binary();
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    for name in ["MALACHI_USER", "MALACHI_PASS", "MALACHI_TOPIC"] {
        command.env_remove(name);
    }
    command.env("MALACHI_HOST", "127.0.0.1").env("MALACHI_PORT", fake.port.to_string());
    command
}

pub(crate) fn run(fake: &FakeBroker, args: &[&str], input: Option<&[u8]>) -> Output {
    let mut command = malachi(fake, args);
    let Some(input) = input else { return command.output().unwrap() };
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    let writer = std::thread::spawn(move || {
        // The command may stop reading early. The test checks its output instead.
        let _ = stdin.write_all(&input);
    });
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap();
    output
}

/// Runs a command that must succeed, and returns its stdout.
#[track_caller]
pub(crate) fn run_ok(fake: &FakeBroker, args: &[&str]) -> String {
    let output = run(fake, args, None);
    assert_ok(&output);
    text(&output.stdout)
}

/// Runs a command that must exit with status 1, and returns its stderr.
#[track_caller]
pub(crate) fn run_err(fake: &FakeBroker, args: &[&str]) -> String {
    let output = run(fake, args, None);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    text(&output.stderr)
}

/// Runs a command. Returns its stdout if it succeeds, and else its stderr.
#[cfg(feature = "server")]
pub(crate) fn outcome(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Sends a signal such as `-TERM`.
pub(crate) fn signal(child: &Child, signal: &str) {
    assert!(Command::new("kill").args([signal, &child.id().to_string()]).status().unwrap().success());
}

/// Sends SIGINT, on which the command must exit successfully.
#[track_caller]
pub(crate) fn interrupt(child: Child) -> Output {
    signal(&child, "-INT");
    let output = child.wait_with_output().unwrap();
    assert_ok(&output);
    output
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[track_caller]
pub(crate) fn assert_ok(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}
