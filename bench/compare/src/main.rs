//! `malachi-compare`: runs the same loads on Malachi, Kafka and NATS, and writes the comparison page.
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

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{PathBuf, absolute};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Parser, ValueEnum as _};
use tokio::signal::unix::{SignalKind, signal};

use crate::host::Programs;
use crate::plan::Plan;
use crate::results::Results;
use crate::workload::{Arm, Cell};

/// Runs the same loads on Malachi, Kafka and NATS, and writes the comparison page.
#[derive(Debug, Parser)]
#[command(name = "malachi-compare", version)]
struct Cli {
    /// The Malachi binary
    #[arg(long, default_value = "target/dist/malachi")]
    malachi: PathBuf,
    /// The directory that bench/compare/install filled
    #[arg(long, default_value = "target/compare")]
    tools: PathBuf,
    /// A directory on the disk under test, with 20 GB free
    #[arg(long, default_value = "target")]
    dir: PathBuf,
    /// Where to write the results, the page and the charts
    #[arg(long, default_value = "docs")]
    docs: PathBuf,
    /// Measurements of each cell on each arm
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// The length of a measurement
    #[arg(long, default_value_t = 1.5)]
    seconds: f64,
    /// Load on Kafka before its first measurement, multiplied by the number of nodes
    #[arg(long, default_value_t = 60.0)]
    jvm_warm_up_seconds: f64,
    /// Seed for the order of measurements
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// What to measure
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Cell::value_variants().to_vec())]
    cells: Vec<Cell>,
    /// What to compare
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Arm::value_variants().to_vec())]
    arms: Vec<Arm>,
    /// Cluster sizes: 1, 3 or both
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3])]
    nodes: Vec<usize>,
    /// Keep the saved results that this run does not measure again
    #[arg(long)]
    keep: bool,
    /// Only write the page and the charts, from the saved results
    #[arg(long)]
    render: bool,
    /// Act as Malachi's driver
    #[arg(long, hide = true)]
    driver: bool,
}

impl Cli {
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
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    // Dropping the future kills the servers and removes their data.
    tokio::select! {
        result = run(&cli) => result,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
    }
}

async fn run(cli: &Cli) -> Result<()> {
    ensure!(cli.nodes.iter().all(|nodes| [1, 3].contains(nodes)), "--nodes takes 1 and 3");
    ensure!((0.01..=60.0).contains(&cli.seconds), "--seconds takes 0.01 to 60");
    std::fs::create_dir_all(cli.docs.join("performance"))?;
    let scratch = tempfile::TempDir::with_prefix_in("compare-", absolute(&cli.dir)?)?;
    let (dir, Cli { seconds, jvm_warm_up_seconds, .. }) = (scratch.path(), cli);
    let results = if cli.keep {
        let saved = cli.saved()?;
        let same = (&saved.seconds, &saved.jvm_warm_up_seconds) == (seconds, jvm_warm_up_seconds);
        ensure!(same, "--keep needs the durations of the saved run");
        saved
    } else {
        let fsync = |bytes| load::baseline::fsync(dir, bytes, Duration::from_secs_f64(*seconds));
        Results {
            machine: load::Machine::detect(dir),
            disk: [fsync(1 << 10)?, fsync(1 << 20)?],
            versions: BTreeMap::new(),
            seconds: *seconds,
            jvm_warm_up_seconds: *jvm_warm_up_seconds,
            entries: Vec::new(),
        }
    };
    let programs = Programs { malachi: absolute(&cli.malachi)?, tools: absolute(&cli.tools)? };
    let mut plan = Plan { cli, dir, programs, results, drivers: BTreeMap::new(), started: Instant::now() };
    for &nodes in &cli.nodes {
        plan.run(nodes).await?;
    }
    report::write(&plan.results, &cli.docs)?;
    let failed = plan.results.entries.iter().filter(|entry| entry.figures.is_err()).count();
    ensure!(failed == 0, "{failed} measurements failed");
    Ok(())
}

fn progress(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
