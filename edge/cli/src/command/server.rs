//! `malachi server`: runs a broker in the foreground until it receives a shutdown signal.

use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of `server`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Configuration file (environment variables take precedence)
    #[arg(long = "config", value_name = "FILE")]
    config_file: Option<PathBuf>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    server::run(server::Options { config_file: args.config_file })
}
