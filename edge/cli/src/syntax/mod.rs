//! The shape of the command line: its help, and the other ways to write a command.
//!
//! Clap's definition has one spelling of each command, which the help, the completions and the reference list.
//! [`respell`] rewrites the other spellings into it before parsing.

#[cfg(all(test, feature = "server"))]
mod documented;
pub(crate) mod help;
mod hints;
mod respell;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Arg, ArgMatches, Command};

use crate::{environment, print};

/// Parses the arguments of this process. Otherwise prints the help or the mistake, and returns the exit status.
pub(crate) fn parse() -> Result<ArgMatches, ExitCode> {
    matches_of(std::env::args_os().skip(1).collect()).map_err(|error| report(&error))
}

/// `arguments` are those after the program's name.
fn matches_of(arguments: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let root = help::command();
    let arguments = respell::respell(&root, arguments)?;
    root.try_get_matches_from(std::iter::once("malachi".into()).chain(arguments))
}

/// Prints what clap has to say, which includes the help, and returns the exit status.
pub(crate) fn report(error: &clap::Error) -> ExitCode {
    // A failure to print cannot be reported anywhere.
    let _ = error.print();
    if let Some(variable) = environment::variable_at_fault(help::command(), error) {
        print::note(&format_args!("The value comes from the environment variable {variable}."));
    }
    if let Some(hint) = hints::hint(error) {
        print::note(&hint);
    }
    ExitCode::from(u8::from(error.use_stderr()))
}

/// Whether all commands that connect share this option. Only those have a heading.
pub(crate) fn is_connection_option(option: &Arg) -> bool {
    option.get_help_heading().is_some()
}

fn connects(command: &Command) -> bool {
    command.get_arguments().any(is_connection_option)
}
