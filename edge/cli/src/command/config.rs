//! `malachi config`: validates and shows the broker configuration without starting a broker.

use std::path::PathBuf;
use std::process::ExitCode;

/// Subcommands of `config`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Validate the configuration as at startup and print all problems
    Check(File),
    /// Print every setting with its value and source
    Show(Show),
}

/// The configuration file flag.
#[derive(Debug, clap::Args)]
pub(crate) struct File {
    /// Configuration file (environment variables take precedence)
    #[arg(long = "config", value_name = "FILE")]
    config_file: Option<PathBuf>,
}

/// Arguments of `config show`.
#[derive(Debug, clap::Args)]
pub(crate) struct Show {
    #[command(flatten)]
    file: File,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let mut out = std::io::stdout().lock();
    let result = match command {
        Command::Check(file) => server::config::check(file.config_file.as_deref(), &mut out),
        Command::Show(show) => server::config::show(show.file.config_file.as_deref(), show.json, &mut out),
    };
    match result {
        // Readers such as `head` close the pipe early.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(ExitCode::SUCCESS),
        other => Ok(other?),
    }
}
