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

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Parser, ValueEnum as _};
use tokio::signal::unix::{SignalKind, signal};

use crate::host::Programs;
use crate::plan::Plan;
use crate::results::{Effort, Results, WARM_UP_SECONDS};
use crate::workload::{Arm, Cell};

/// Runs the same loads on Malachi and Kafka, and writes the comparison page.
#[derive(Debug, Parser)]
#[command(name = "malachi-compare", version)]
struct Cli {
    /// The Malachi binary
    #[arg(long, default_value = "target/dist/malachi")]
    malachi: PathBuf,
    /// The directory that bench/compare/install filled
    #[arg(long, default_value = "target/compare")]
    tools: PathBuf,
    /// A directory on the disk under test, with 25 GB free
    #[arg(long, default_value = "target")]
    dir: PathBuf,
    /// Where to write the results, the page and the chart
    #[arg(long, default_value = "docs")]
    docs: PathBuf,
    /// The length of every measurement [default: 60 for the main loads, less for the others]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=200))]
    seconds: Option<u64>,
    /// Load on a new Kafka cluster before its first measurement
    #[arg(long, default_value_t = WARM_UP_SECONDS, value_parser = clap::value_parser!(u64).range(..=600))]
    jvm_warm_up_seconds: u64,
    /// Start with empty topics and default segment sizes, and delete nothing
    #[arg(long)]
    no_retention: bool,
    /// What to measure, in this order. "-slow" adds 2 ms to each fsync
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Cell::value_variants().to_vec())]
    cells: Vec<Cell>,
    /// What to compare
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Arm::value_variants().to_vec())]
    arms: Vec<Arm>,
    /// Also repeat the selected measurements that are saved already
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
    fn effort(&self, cell: Cell) -> Effort {
        let seconds = self.seconds.unwrap_or(cell.seconds());
        Effort { seconds, warm_up_seconds: self.jvm_warm_up_seconds, retention: !self.no_retention }
    }

    fn results_file(&self) -> PathBuf {
        self.docs.join("performance/comparison.json")
    }

    fn saved(&self) -> Result<Results> {
        let file = self.results_file();
        Ok(serde_json::from_slice(&std::fs::read(&file).with_context(|| file.display().to_string())?)?)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let cli = Cli::parse();
    if cli.driver {
        return driver::malachi::serve().await;
    }
    if cli.render {
        return report::write(&cli.saved()?, &cli.docs);
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Dropping the future kills the servers and removes their data.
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
        let saved = cli.saved()?;
        let same = (saved.machine.cores, &saved.machine.processor) == (machine.cores, &machine.processor);
        ensure!(same, "{} is from another machine: delete it, or choose other --docs", file.display());
        saved
    } else {
        let fsync = |bytes| load::baseline::fsync(dir, bytes, Duration::from_millis(300));
        Results { machine, disk: [fsync(1 << 10)?, fsync(1 << 20)?], entries: Vec::new() }
    };
    let programs = Programs { malachi: absolute(&cli.malachi)?, tools: absolute(&cli.tools)? };
    Plan::new(cli, dir, programs).run(results).await
}

fn progress(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
