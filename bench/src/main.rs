//! `malachi-bench`: measures the storage engine on this machine and verifies what it wrote.
//!
//! Exits with 0 on success, 1 on a verification or I/O failure, and 2 on a usage error. A missed goal does
//! not affect the exit status, because the machine may be busy.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use bench::step::Cost;
use bench::{Case, Plan};
use clap::Parser;

/// The same allocator as the broker.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Benchmark the storage engine against raw system calls and verify everything written.
#[derive(Debug, Parser)]
#[command(name = "malachi-bench", version)]
struct Cli {
    /// Directory to run in. Temporary files are removed afterwards.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Run a short smoke test. Its results are not meaningful.
    #[arg(long)]
    quick: bool,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
    /// Number of rounds per measurement.
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// Run only this case. May be repeated.
    #[arg(long = "case", value_parser = parse_case)]
    cases: Vec<Case>,
    /// Measure the core thread's time per produce request instead of storage.
    #[arg(long, conflicts_with_all = ["cases", "json", "rounds"])]
    core: bool,
    /// Compare the core thread's longest step with a thousand segments and with this many.
    #[arg(long, value_name = "SEGMENTS", conflicts_with_all = ["cases", "json", "rounds", "core"])]
    longest_step: Option<u64>,
}

fn parse_case(text: &str) -> Result<Case, String> {
    Case::ALL.into_iter().find(|case| case.name() == text).ok_or_else(|| {
        let names = Case::ALL.map(Case::name).join(", ");
        format!("expected one of {names}")
    })
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match run(&cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log(&format!("Error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> anyhow::Result<()> {
    if let Some(segments) = cli.longest_step {
        return bench::longest_step::compare(&cli.dir, segments, cli.quick, &mut io::stdout());
    }
    if cli.core {
        let Cost { core, checksum } = bench::step::measure(&cli.dir, if cli.quick { 3 } else { 1000 })?;
        let ratio = core / checksum;
        let line = format!(
            "core: {core:.2} µs per request of 100 records, {ratio:.2} times the cost of their \
             checksum; all records verified"
        );
        return Ok(writeln!(io::stdout(), "{line}")?);
    }
    let cases = if cli.cases.is_empty() { Case::ALL.to_vec() } else { cli.cases.clone() };
    let rounds = if cli.quick { cli.rounds.min(2) } else { cli.rounds };
    let plan = Plan { dir: cli.dir.clone(), quick: cli.quick, rounds, cases };
    let report = bench::run(&plan, &mut |case| log(&format!("measuring {case}")))?;
    let mut out = io::stdout().lock();
    if cli.json {
        serde_json::to_writer_pretty(&mut out, &report)?;
        writeln!(out)?;
    } else {
        write!(out, "{report}")?;
    }
    Ok(())
}

/// Prints a line to stderr, ignoring write errors.
fn log(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}
