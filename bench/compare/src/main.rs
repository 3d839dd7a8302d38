//! `malachi-compare`: benchmarks Malachi and other brokers under the same workloads and writes a report.
//!
//! Exit status: 0 on success, 1 for an invalid measurement or a system error, 2 for invalid flags. A server
//! that is not installed, cannot create a workload's logs, or outperforms Malachi is reported as such and
//! does not fail the run.

mod host;
mod load;
mod logs;
mod payload;
mod plan;
mod raw;
mod report;
mod session;
mod socket;
mod tail;
mod workload;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bench::Machine;
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use crate::host::Server;
use crate::plan::{Plan, Results};
use crate::report::Report;
use crate::workload::Workload;

/// Benchmarks Malachi and other brokers under the same workloads and writes a report.
#[derive(Debug, Parser)]
#[command(name = "malachi-compare", version)]
struct Cli {
    /// Path to the Malachi binary
    #[arg(long, default_value = "target/release/malachi")]
    malachi: PathBuf,
    /// Directory on the disk under test; temporary files are removed afterwards
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Report file (default: standard output)
    #[arg(long)]
    output: Option<PathBuf>,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds to measure each workload on each server
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Warm-up before each measurement, in milliseconds
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(0..=60_000))]
    warm_up_ms: u64,
    /// Seed for shuffling the run order
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only these workloads
    #[arg(long = "cell", value_parser = parse_workload)]
    workloads: Vec<Workload>,
    /// Only these servers
    #[arg(long = "server", value_parser = parse_server)]
    servers: Vec<Server>,
    /// Run the echo server on this port
    #[arg(long, hide = true)]
    echo: Option<u16>,
}

fn parse_workload(text: &str) -> Result<Workload, String> {
    let names = Workload::ALL.map(Workload::name).join(", ");
    Workload::ALL.into_iter().find(|workload| workload.name() == text).ok_or(format!("one of {names}"))
}

fn parse_server(text: &str) -> Result<Server, String> {
    let names = Server::ALL.map(Server::name).join(", ");
    Server::ALL.into_iter().find(|server| server.name() == text).ok_or(format!("one of {names}"))
}

#[tokio::main]
async fn main() -> ExitCode {
    let cli = Cli::parse();
    // Dropping the `run` future on a signal also kills the servers.
    let result = tokio::select! {
        result = run(&cli) => result,
        signal = interrupted() => Err(signal),
    };
    match result {
        Ok(status) => status,
        Err(error) => {
            print_progress(&format!("Error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Resolves on SIGINT or SIGTERM.
async fn interrupted() -> anyhow::Error {
    let (Ok(mut interrupt), Ok(mut terminate)) =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return anyhow::anyhow!("cannot install signal handlers");
    };
    tokio::select! {
        _ = interrupt.recv() => anyhow::anyhow!("interrupted"),
        _ = terminate.recv() => anyhow::anyhow!("terminated"),
    }
}

async fn run(cli: &Cli) -> anyhow::Result<ExitCode> {
    if let Some(port) = cli.echo {
        session::serve_echo(port).await?;
        return Ok(ExitCode::SUCCESS);
    }
    Server::set_malachi(cli.malachi.clone());
    let begin = Instant::now();
    let machine = Machine::detect(&cli.dir);
    let dir = Scratch::new(&cli.dir)?;
    let all = |chosen: &[Server]| if chosen.is_empty() { Server::ALL.to_vec() } else { chosen.to_vec() };
    let plan = Plan {
        dir: dir.0.clone(),
        rounds: cli.rounds as usize,
        warm_up: Duration::from_millis(cli.warm_up_ms),
        measured: Duration::from_secs(cli.seconds),
        seed: cli.seed,
        workloads: if cli.workloads.is_empty() { Workload::ALL.to_vec() } else { cli.workloads.clone() },
        servers: all(&cli.servers),
    };
    let results = plan::run(&plan, &mut print_progress).await?;
    let version =
        |server: &Server| (*server, if *server == Server::Echo { "-".into() } else { server.version() });
    let report = Report {
        machine: &machine,
        results: &results,
        rounds: plan.rounds,
        seconds: [plan.measured.as_secs_f64(), plan.warm_up.as_secs_f64()],
        seed: plan.seed,
        workloads: &plan.workloads,
        servers: &plan.servers.iter().map(version).collect::<Vec<_>>(),
        minutes: begin.elapsed().as_secs_f64() / 60.0,
    };
    let text = report.markdown();
    match &cli.output {
        Some(path) => std::fs::write(path, text).with_context(|| path.display().to_string())?,
        None => io::stdout().lock().write_all(text.as_bytes())?,
    }
    Ok(status(&results))
}

fn status(results: &Results) -> ExitCode {
    let invalid = results.measurements.iter().filter(|entry| entry.metrics.is_err()).count();
    let uncounted = results.sync_counts.iter().filter(|entry| entry.per_record.is_err()).count();
    if invalid + uncounted == 0 {
        return ExitCode::SUCCESS;
    }
    print_progress(&format!("{invalid} measurements are invalid, {uncounted} fsync counts failed"));
    ExitCode::FAILURE
}

/// A temporary directory for this run, removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn new(parent: &std::path::Path) -> anyhow::Result<Self> {
        let parent = parent.canonicalize().with_context(|| parent.display().to_string())?;
        let dir = parent.join(format!("compare-{}", std::process::id()));
        std::fs::create_dir(&dir).with_context(|| dir.display().to_string())?;
        Ok(Self(dir))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

/// Prints a line to standard error, ignoring write errors.
fn print_progress(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}
