//! `malachi-compare`: puts the broker and others of its kind under the same loads, and writes what came of it.
//!
//! Exit statuses: 0 measured; 1 a cell is void, or the machine failed; 2 wrong flags. A server that is not installed
//! leaves its cells empty, one that does not make the logs of a cell is said not to, and one that is faster than malachi
//! is a figure like any other.

mod cell;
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

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bench::Machine;
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use crate::cell::Cell;
use crate::host::Server;
use crate::plan::{Found, Plan};
use crate::report::Report;

/// Puts malachi and others of its kind under the same loads, and writes what came of it.
#[derive(Debug, Parser)]
#[command(name = "malachi-compare", version)]
struct Cli {
    /// Malachi's program
    #[arg(long, default_value = "target/release/malachi")]
    malachi: PathBuf,
    /// Directory on the disk that is measured; what is made there is removed again
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// The document; on standard output unless given
    #[arg(long)]
    output: Option<PathBuf>,
    /// Rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds measured of each cell
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Milliseconds of load before that
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(0..=60_000))]
    warm_up_ms: u64,
    /// Seed of the order
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Only these loads
    #[arg(long = "cell", value_parser = parse_cell)]
    cells: Vec<Cell>,
    /// Only these servers
    #[arg(long = "server", value_parser = parse_server)]
    servers: Vec<Server>,
    /// Be the server that stores nothing, on this port
    #[arg(long, hide = true)]
    echo: Option<u16>,
}

fn parse_cell(text: &str) -> Result<Cell, String> {
    let names = Cell::ALL.map(Cell::name).join(", ");
    Cell::ALL.into_iter().find(|cell| cell.name() == text).ok_or(format!("one of {names}"))
}

fn parse_server(text: &str) -> Result<Server, String> {
    let names = Server::ALL.map(Server::name).join(", ");
    Server::ALL.into_iter().find(|server| server.name() == text).ok_or(format!("one of {names}"))
}

#[tokio::main]
async fn main() -> ExitCode {
    let cli = Cli::parse();
    // Whatever ends the run, the servers end with it.
    let ended = tokio::select! {
        ended = run(&cli) => ended,
        signal = interrupted() => Err(signal),
    };
    match ended {
        Ok(status) => status,
        Err(error) => {
            note(&format!("Error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Comes back when somebody wants the run to end.
async fn interrupted() -> anyhow::Error {
    let (Ok(mut interrupt), Ok(mut terminate)) =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return anyhow::anyhow!("signals cannot be received");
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
    let machine = Machine::look(&cli.dir);
    let dir = Scratch::new(&cli.dir)?;
    let all = |chosen: &[Server]| if chosen.is_empty() { Server::ALL.to_vec() } else { chosen.to_vec() };
    let plan = Plan {
        dir: dir.0.clone(),
        rounds: cli.rounds as usize,
        warm_up: Duration::from_millis(cli.warm_up_ms),
        measured: Duration::from_secs(cli.seconds),
        seed: cli.seed,
        cells: if cli.cells.is_empty() { Cell::ALL.to_vec() } else { cli.cells.clone() },
        servers: all(&cli.servers),
    };
    let found = plan::run(&plan, &mut note).await?;
    let version =
        |server: &Server| (*server, if *server == Server::Echo { "-".into() } else { server.version() });
    let report = Report {
        machine: &machine,
        found: &found,
        rounds: plan.rounds,
        seconds: [plan.measured.as_secs_f64(), plan.warm_up.as_secs_f64()],
        seed: plan.seed,
        cells: &plan.cells,
        servers: &plan.servers.iter().map(version).collect::<Vec<_>>(),
        minutes: begin.elapsed().as_secs_f64() / 60.0,
    };
    let text = report.markdown();
    match &cli.output {
        Some(path) => std::fs::write(path, text).with_context(|| path.display().to_string())?,
        None => io::stdout().lock().write_all(text.as_bytes())?,
    }
    Ok(status(&found))
}

fn status(found: &Found) -> ExitCode {
    let void = found.measured.iter().filter(|one| one.figures.is_err()).count();
    let uncounted = found.counted.iter().filter(|one| one.per_record.is_err()).count();
    if void + uncounted == 0 {
        return ExitCode::SUCCESS;
    }
    note(&format!("{void} measurements are void, {uncounted} counts of syncs failed"));
    ExitCode::FAILURE
}

/// A directory of this run's own.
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

/// A line on standard error; a failure to say it is nothing more to say.
fn note(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}
