//! `malachi server`: runs a broker in the foreground until it receives a shutdown signal.

use std::path::PathBuf;
use std::process::ExitCode;

/// The web console, listed by `build.rs`. Empty if it was not built.
static CONSOLE: http::EmbeddedFiles = include!(concat!(env!("OUT_DIR"), "/console.rs"));

/// Arguments of `server`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run a development broker, which needs no settings: on 127.0.0.1, without TLS, with well-known passwords
    /// and with its data in ./data
    #[arg(long)]
    dev: bool,
    /// Configuration file (environment variables take precedence)
    #[arg(long = "config", value_name = "FILE")]
    config_file: Option<PathBuf>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    let build = if cfg!(feature = "canary") { server::Build::CANARY } else { server::Build::CURRENT };
    let options = server::Options { config_file: args.config_file, development: args.dev, build };
    server::run(options, &http::Ports { console: CONSOLE })
}
