//! The order of a run, and the lifetime of its processes. Results are saved after every measurement.
//!
//! Kafka's cluster and the Java driver stay up between cells, so that their JVMs stay warm. Kafka is not
//! suspended while idle: its timeouts would expire, and it would hold elections on waking.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};
use load::number;

use crate::driver::Driver;
use crate::host::{Deployment, Programs};
use crate::measure::Trial;
use crate::results::{Effort, Entry, Outcome, Results};
use crate::workload::{Arm, Cell};
use crate::{Cli, progress, report};

/// Requests make code hot, and bytes do not. Repeating a load recompiles what the others deoptimized.
const WARM_UP: [Cell; 4] = [Cell::Small, Cell::Keys64, Cell::Single, Cell::Small];

pub(crate) struct Plan<'a> {
    cli: &'a Cli,
    dir: &'a Path,
    programs: Programs,
    /// The driver and the cluster each come with the cells that they have run.
    java: Option<(Driver, BTreeSet<Cell>)>,
    kafka: Option<(Deployment, BTreeSet<Cell>)>,
    kafka_build: String,
    started: Instant,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(cli: &'a Cli, dir: &'a Path, programs: Programs) -> Self {
        Self {
            cli,
            dir,
            programs,
            java: None,
            kafka: None,
            kafka_build: String::new(),
            started: Instant::now(),
        }
    }

    pub(crate) async fn run(&mut self, mut results: Results) -> Result<()> {
        let cli = self.cli;
        let malachi_build = self.programs.malachi_build();
        let mut failed = 0;
        for &cell in &cli.cells {
            let effort = cli.effort(cell);
            for &arm in cli.arms.iter().filter(|arm| cell.arms().contains(arm)) {
                if !cli.again && results.has(cell, arm, effort) {
                    self.log(&format!("{cell:?}, {arm:?}: saved already; --again repeats it"));
                    continue;
                }
                let outcome =
                    Box::pin(self.measure(cell, arm, effort)).await.map_err(|error| format!("{error:#}"));
                let text = outcome.as_ref().map_or_else(|error| format!("failed: {error}"), describe);
                self.log(&format!("{cell:?}, {arm:?}: {text}"));
                failed += usize::from(outcome.is_err());
                let build = if arm.is_kafka() { &self.kafka_build } else { &malachi_build }.clone();
                let finished_unix_seconds = UNIX_EPOCH.elapsed()?.as_secs();
                results.save(
                    Entry { cell, arm, build, finished_unix_seconds, effort, outcome },
                    &cli.results_file(),
                )?;
                report::write(&results, &cli.docs)?;
            }
        }
        ensure!(failed == 0, "{failed} measurements failed");
        Ok(())
    }

    /// A failure drops the cluster and the drivers, which may still be under load.
    async fn measure(&mut self, cell: Cell, arm: Arm, effort: Effort) -> Result<Outcome> {
        let (servers, mut seen) = match self.kafka.take_if(|_| arm.is_kafka()) {
            Some(kafka) => kafka,
            None => (Deployment::start(&self.programs, arm, self.dir).await?, BTreeSet::new()),
        };
        let (mut java, mut driven) = match self.java.take() {
            Some(java) => java,
            None => (Driver::start(&mut self.programs.java_driver()).await?, BTreeSet::new()),
        };
        self.kafka_build.clone_from(&java.version);
        let seconds = if arm.is_kafka() { effort.warm_up_seconds / WARM_UP.len() as u64 } else { 0 };
        if seen.is_empty() && seconds > 0 {
            for cell in WARM_UP {
                let effort = Effort { seconds, ..effort };
                let trial = Trial { cell, arm: Arm::Kafka, effort, ramp: 0, servers: &servers };
                self.log(&format!("warm-up, {cell:?}: {}", describe(&trial.run(&mut java).await?)));
            }
        }
        let is_wide = cell.shape().all_partitions() >= 1000;
        let mut ramp = effort.seconds.min(20).div_ceil(if is_wide { 1 } else { 2 });
        // These loads run code that the warm-up leaves cold.
        if seen.insert(cell) && (is_wide || cell.is_transactional()) {
            ramp += seconds;
        }
        // Unless Kafka's arms have warmed the client up for this load, Malachi's must.
        if arm != Arm::Native && driven.insert(cell) && arm == Arm::Malachi {
            ramp += effort.seconds.min(20);
        }
        // These have no ramp, so an unmeasured pass takes its place.
        if matches!(cell, Cell::Backlog | Cell::KafkaTools) {
            let effort = Effort { seconds: effort.seconds.div_ceil(3), ..effort };
            Trial { cell, arm, effort, ramp, servers: &servers }.run(&mut java).await?;
        }
        let outcome = Trial { cell, arm, effort, ramp, servers: &servers }.run(&mut java).await;
        let outcome = outcome.inspect_err(|_| servers.print_log())?;
        self.java = Some((java, driven));
        if arm.is_kafka() && cell != Cell::Failover {
            self.kafka = Some((servers, seen));
        }
        Ok(outcome)
    }

    fn log(&self, text: &str) {
        progress(&format!("{:4} s  {text}", self.started.elapsed().as_secs()));
    }
}

fn describe(outcome: &Outcome) -> String {
    let figures = outcome.figures.iter().map(|(metric, value)| format!("{metric:?} {}  ", number(*value)));
    format!("{}each second {:?}", figures.collect::<String>(), outcome.rates)
}
