//! `malachi-compare`: runs the same loads on Malachi and Kafka, and writes the comparison page.
//!
//! Exit status: 0 on success, 1 if a measurement failed, 2 for invalid flags. A failed measurement does not
//! stop the others, and the page shows it. Losing to another broker is not a failure.

mod driver;
mod host;
mod measure;
mod plan;
mod report;
mod results;
mod workload;

use std::io::{self, Write as _};
use std::path::{PathBuf, absolute};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::{Parser, ValueEnum as _};
use tokio::signal::unix::{SignalKind, signal};

use crate::host::Programs;
use crate::plan::Plan;
use crate::results::{Effort, FORMAT, Results};
use crate::workload::{Arm, Broker, Cell};

/// Runs the same loads on Malachi and Kafka, and writes the comparison page.
#[derive(Debug, Parser)]
#[command(name = "malachi-compare", version)]
struct Cli {
    /// The Malachi binary
    #[arg(long, default_value = "target/dist/malachi")]
    malachi: PathBuf,
    /// An older Malachi binary, for the arms "baseline" and "native-baseline"
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// An older build of this program, whose Rust client the arm "native-baseline" then uses
    #[arg(long, requires = "baseline")]
    baseline_driver: Option<PathBuf>,
    /// The directory that bench/compare/install filled
    #[arg(long, default_value = "target/compare")]
    tools: PathBuf,
    /// A directory on the disk under test, with 40 GB free
    #[arg(long, default_value = "target")]
    dir: PathBuf,
    /// Where to write the results, the page and the chart
    #[arg(long, default_value = "docs")]
    docs: PathBuf,
    /// The length of every measurement [default: 3 to 45, depending on the cell]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=200))]
    seconds: Option<u64>,
    /// How often each arm measures a cell. The arms take turns
    #[arg(long, default_value_t = Effort::FULL.rounds, value_parser = clap::value_parser!(u64).range(1..=20))]
    rounds: u64,
    /// The most unmeasured rounds that Kafka gets on each cell, if no two in a row agree
    #[arg(long, default_value_t = Effort::FULL.warm_up_rounds_max, value_parser = clap::value_parser!(u64).range(..=20))]
    warm_up_rounds: u64,
    /// What to measure, in this order
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Cell::defaults())]
    cells: Vec<Cell>,
    /// What to compare
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Arm::value_variants().to_vec())]
    arms: Vec<Arm>,
    /// Print how the first Malachi node's disk, store and volume metrics change during each measurement
    #[arg(long)]
    metrics: bool,
    /// Also repeat the selected cells that are saved already for the same binaries
    #[arg(long)]
    again: bool,
    /// Only write the page and the chart, from the saved results
    #[arg(long)]
    render: bool,
    /// Act as Malachi's driver
    #[arg(long, hide = true)]
    driver: bool,
}

impl Cli {
    fn effort(&self) -> Effort {
        Effort { seconds: self.seconds, rounds: self.rounds, warm_up_rounds_max: self.warm_up_rounds }
    }

    fn arms_of(&self, cell: Cell) -> Vec<Arm> {
        let has_binary = |arm: &Arm| arm.broker() != Broker::Baseline || self.baseline.is_some();
        cell.arms().iter().copied().filter(|arm| self.arms.contains(arm)).filter(has_binary).collect()
    }

    fn results_file(&self) -> PathBuf {
        self.docs.join("performance/comparison.json")
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let cli = Cli::parse();
    if cli.driver {
        return driver::malachi::serve().await;
    }
    if cli.render {
        return report::write(&Results::read(&cli.results_file())?, &cli.docs);
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Dropping the future kills the servers and removes their data and control groups.
    tokio::select! {
        result = run(&cli) => result,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
    }
}

async fn run(cli: &Cli) -> Result<()> {
    std::fs::create_dir_all(cli.docs.join("performance"))?;
    let scratch = tempfile::TempDir::with_prefix_in("compare-", absolute(&cli.dir)?)?;
    let dir = scratch.path();
    let file = cli.results_file();
    let machine = load::Machine::detect(dir);
    let results = if file.exists() {
        let saved = Results::read(&file)?;
        let same = (saved.machine.cores, &saved.machine.processor) == (machine.cores, &machine.processor);
        ensure!(same, "{} is from another machine: delete it, or choose other --docs", file.display());
        saved
    } else {
        let fsync = |bytes| load::baseline::fsync(dir, bytes, Duration::from_millis(300));
        Results { format: FORMAT, machine, disk: [fsync(1 << 10)?, fsync(1 << 20)?], runs: Vec::new() }
    };
    let programs = Programs {
        malachi: absolute(&cli.malachi)?,
        baseline: cli.baseline.as_ref().map(absolute).transpose()?,
        baseline_driver: cli.baseline_driver.as_ref().map(absolute).transpose()?,
        tools: absolute(&cli.tools)?,
    };
    Plan::new(cli, dir, programs).run(results).await
}

fn progress(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
