//! Helpers for running child processes.

use std::process::{Command, ExitStatus, Stdio};

pub(crate) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Reads an environment variable, which is how `make` passes its variables. Empty counts as unset.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Builds a command from whitespace-separated arguments.
pub(crate) fn command(program: &str, arguments: &str) -> Command {
    let mut command = Command::new(program);
    command.args(arguments.split_whitespace());
    command
}

pub(crate) fn cargo(arguments: &str) -> Command {
    let mut cargo = command(&variable("CARGO").unwrap_or_else(|| "cargo".to_owned()), arguments);
    // `cargo run` set these for xtask itself. Some build scripts watch them, so passing them on would cause
    // rebuilds when alternating between `make` and plain `cargo`.
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    cargo
}

/// Runs a command and fails unless it succeeds.
pub(crate) fn run(command: &mut Command) -> Result {
    eprintln!("$ {}", describe(command));
    let status = command.status().map_err(|error| format!("`{}`: {error}", describe(command)))?;
    check_status(command, status)
}

/// Runs a command and returns its standard output.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| format!("`{}`: {error}", describe(command)))?;
    check_status(command, output.status)?;
    Ok(String::from_utf8(output.stdout)?)
}

pub(crate) fn check_status(command: &Command, status: ExitStatus) -> Result {
    if status.success() { Ok(()) } else { Err(format!("`{}` failed ({status})", describe(command)).into()) }
}

fn describe(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Extracts a path field from a line of cargo's JSON output. Escape sequences are not supported.
pub(crate) fn json_path<'a>(json: &'a str, key: &str) -> Option<&'a str> {
    json.split_once(&format!("\"{key}\":\""))?.1.split('"').next()
}
