//! The order of a run, and the lifetime of its processes. Results are saved after every cell.
//!
//! A cell's arms take turns, so a change in the machine's speed affects them alike.
//!
//! Kafka's cluster and the Java drivers stay up between cells, so that their JVMs stay warm. Clusters are not
//! suspended while idle: their timeouts would expire, and they would hold elections on waking.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};

use crate::driver::Driver;
use crate::host::{self, ControlGroup, Deployment, Programs};
use crate::measure::Trial;
use crate::results::{Entry, Metric, Missing, Outcome, Results, Run, WarmUp};
use crate::workload::{Arm, Broker, Cell};
use crate::{Cli, progress, report};

/// How far two consecutive rounds of a warm JVM may differ. CPU time is noisier, but it is all that changes
/// under a paced load.
const AGREEMENT: [(Metric, f64); 2] = [(Metric::RecordsPerSecond, 0.05), (Metric::ServerNanosPerByte, 0.1)];
/// Two rounds can also agree because the JIT compilers were equally busy in both.
const JIT_PERCENT_MAX: f64 = 15.0;
/// Added to the ramp of a new Java driver.
const DRIVER_WARM_UP_SECONDS: u64 = 10;

pub(crate) struct Plan<'a> {
    cli: &'a Cli,
    dir: &'a Path,
    programs: Programs,
    /// Why this machine cannot give each node a control group.
    no_control_groups: Option<String>,
    java: Option<Driver>,
    /// Reads the old records of a backfill.
    reader: Option<Driver>,
    clusters: BTreeMap<Broker, Cluster>,
    started: Instant,
}

struct Cluster {
    servers: Deployment,
    /// Whether the current cell's topics exist.
    has_topics: bool,
    /// Counts the sets of topics, so that a name is never used twice.
    generation: u64,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(cli: &'a Cli, dir: &'a Path, programs: Programs) -> Self {
        Self {
            cli,
            dir,
            programs,
            no_control_groups: ControlGroup::create(dir).err().map(|error| format!("{error:#}")),
            java: None,
            reader: None,
            clusters: BTreeMap::new(),
            started: Instant::now(),
        }
    }

    pub(crate) async fn run(&mut self, mut results: Results) -> Result<()> {
        let cli = self.cli;
        let mut builds = BTreeMap::new();
        let mut failed = 0;
        for &cell in &cli.cells {
            let mut entries = Vec::new();
            for arm in cli.arms_of(cell) {
                let build = builds.entry(arm.broker()).or_insert_with(|| self.programs.build(arm.broker()));
                entries.push(Entry { arm, build: build.clone(), rounds: Ok(Vec::new()) });
            }
            let mut run = Run {
                cell,
                checkout: host::checkout(),
                started_unix_seconds: UNIX_EPOCH.elapsed()?.as_secs(),
                effort: cli.effort(),
                warm_up: None,
                entries,
            };
            if run.entries.is_empty() {
                continue;
            }
            if !cli.again && results.run(cell).is_some_and(|saved| saved.covers(&run)) {
                self.log(&format!("{}: saved already; --again repeats it", cell.label()));
                continue;
            }
            Box::pin(self.measure(&mut run)).await;
            for entry in &run.entries {
                self.log(&format!(
                    "{} | {} | {}",
                    cell.label(),
                    entry.arm.label(),
                    report::summary(cell, entry)
                ));
                failed += usize::from(matches!(entry.rounds, Err(Missing::Failed(_))));
            }
            results.insert(run);
            results.save(&cli.results_file())?;
            report::write(&results, &cli.docs)?;
        }
        ensure!(failed == 0, "{failed} measurements failed");
        Ok(())
    }

    /// Fills in the run's entries. An arm that fails sits out the remaining rounds.
    async fn measure(&mut self, run: &mut Run) {
        let cell = run.cell;
        if let (Some(reason), Some(_)) = (&self.no_control_groups, cell.volume()) {
            for entry in &mut run.entries {
                entry.rounds = Err(Missing::NotMeasured(reason.clone()));
            }
            return;
        }
        // Kafka's pause in a failover is a timeout, and each round needs a new cluster.
        if let Some(entry) =
            run.entries.iter_mut().find(|entry| entry.arm.is_kafka() && cell != Cell::Failover)
        {
            match Box::pin(self.warm_up(cell, entry.arm)).await {
                Ok(warm_up) => run.warm_up = Some(warm_up),
                Err(error) => entry.rounds = Err(Missing::Failed(format!("{error:#}"))),
            }
        }
        for round in 1..=run.effort.rounds {
            for entry in &mut run.entries {
                let Ok(rounds) = &mut entry.rounds else { continue };
                match Box::pin(self.round(cell, entry.arm, &format!("round {round}"))).await {
                    Ok(outcome) => rounds.push(outcome),
                    Err(error) => entry.rounds = Err(Missing::Failed(format!("{error:#}"))),
                }
            }
        }
        for (broker, cluster) in std::mem::take(&mut self.clusters) {
            self.release(cell, broker, cluster).await;
        }
    }

    /// Repeats the load until two consecutive rounds agree.
    async fn warm_up(&mut self, cell: Cell, arm: Arm) -> Result<WarmUp> {
        let rounds_max = self.cli.effort().warm_up_rounds_max;
        let mut previous = None;
        for rounds in 1..=rounds_max {
            let outcome = self.round(cell, arm, &format!("warm-up {rounds}")).await?;
            if previous.is_some_and(|previous| agree(&previous, &outcome)) {
                return Ok(WarmUp { rounds, has_settled: true });
            }
            previous = Some(outcome);
        }
        Ok(WarmUp { rounds: rounds_max, has_settled: false })
    }

    async fn round(&mut self, cell: Cell, arm: Arm, name: &str) -> Result<Outcome> {
        let outcome = Box::pin(self.trial(cell, arm)).await;
        let text = match &outcome {
            Ok(outcome) => report::describe(cell, outcome),
            Err(error) => format!("failed: {error:#}"),
        };
        self.log(&format!("{} | {} | {name}: {text}", cell.label(), arm.label()));
        outcome
    }

    /// A failure drops the cluster and the drivers, which may still be under load.
    async fn trial(&mut self, cell: Cell, arm: Arm) -> Result<Outcome> {
        let broker = arm.broker();
        let mut cluster = match self.clusters.remove(&broker) {
            Some(cluster) => cluster,
            None => self.start(cell, broker).await?,
        };
        let seconds = self.cli.effort().seconds(cell, arm);
        let mut ramp = cell.ramp_seconds(seconds);
        let mut java = match self.java.take() {
            Some(java) => java,
            None => {
                ramp += seconds.min(DRIVER_WARM_UP_SECONDS);
                Driver::start(&mut self.programs.java_driver()).await?
            }
        };
        let mut reader = self.reader.take();
        if cell.is_backfill() && reader.is_none() {
            let driver = Driver::start(&mut self.programs.java_driver()).await?;
            // It stands for another machine, so it must not delay the producers by taking their CPU time.
            driver.group.lower_priority()?;
            reader = Some(driver);
        }
        let trial = Trial {
            cell,
            arm,
            seconds,
            ramp,
            prefix: cluster.prefix(),
            prints_metrics: self.cli.metrics && !arm.is_kafka() && cell != Cell::Failover,
            programs: &self.programs,
            servers: &cluster.servers,
        };
        if !cluster.has_topics {
            trial.create_topics(&mut java).await.inspect_err(|_| cluster.servers.print_log())?;
        }
        let outcome =
            trial.run(&mut java, reader.as_mut()).await.inspect_err(|_| cluster.servers.print_log())?;
        cluster.has_topics = true;
        self.java = Some(java);
        self.reader = reader;
        if cell.reuses_topics() {
            self.clusters.insert(broker, cluster);
        } else {
            self.release(cell, broker, cluster).await;
        }
        Ok(outcome)
    }

    async fn start(&self, cell: Cell, broker: Broker) -> Result<Cluster> {
        let mut servers = Deployment::new(broker, self.dir)?;
        if self.no_control_groups.is_none() {
            servers.create_control_groups()?;
        }
        servers.start(&self.programs, cell).await?;
        Ok(Cluster { servers, has_topics: false, generation: 0 })
    }

    /// Keeps Kafka's cluster without its topics, if it is intact. Stops any other.
    async fn release(&mut self, cell: Cell, broker: Broker, mut cluster: Cluster) {
        if broker != Broker::Kafka || (cell == Cell::Failover && cluster.has_topics) {
            return;
        }
        if cluster.has_topics {
            if let Err(error) = self.delete_topics(cell, &cluster).await {
                self.log(&format!("Kafka will restart, because it did not delete its topics: {error:#}"));
                return;
            }
            cluster.has_topics = false;
            cluster.generation += 1;
        }
        self.clusters.insert(broker, cluster);
    }

    async fn delete_topics(&mut self, cell: Cell, cluster: &Cluster) -> Result<()> {
        let mut java = match self.java.take() {
            Some(java) => java,
            None => Driver::start(&mut self.programs.java_driver()).await?,
        };
        let trial = Trial {
            cell,
            arm: Arm::Kafka,
            seconds: 0,
            ramp: 0,
            prefix: cluster.prefix(),
            prints_metrics: false,
            programs: &self.programs,
            servers: &cluster.servers,
        };
        trial.delete_topics(&mut java).await?;
        self.java = Some(java);
        Ok(())
    }

    fn log(&self, text: &str) {
        progress(&format!("{:4} s  {text}", self.started.elapsed().as_secs()));
    }
}

impl Cluster {
    fn prefix(&self) -> String {
        format!("t{}-", self.generation)
    }
}

fn agree(first: &Outcome, second: &Outcome) -> bool {
    if second.figures.get(&Metric::JitPercent).is_some_and(|&percent| percent > JIT_PERCENT_MAX) {
        return false;
    }
    AGREEMENT.iter().all(|(metric, tolerance)| {
        match (first.figures.get(metric), second.figures.get(metric)) {
            (Some(first), Some(second)) => (second / first - 1.0).abs() <= *tolerance,
            _ => true,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jvm_is_warm_once_both_its_rate_and_its_cpu_time_repeat() {
        let round = |rate, cpu| Outcome {
            figures: [(Metric::RecordsPerSecond, rate), (Metric::ServerNanosPerByte, cpu)].into(),
            rates: Vec::new(),
        };
        let first = round(100.0, 50.0);
        assert!(agree(&first, &round(104.0, 46.0)));
        assert!(!agree(&first, &round(110.0, 50.0)));
        assert!(!agree(&first, &round(100.0, 40.0)));
        let mut compiling = round(100.0, 50.0);
        compiling.figures.insert(Metric::JitPercent, 28.0);
        assert!(!agree(&first, &compiling));
    }
}
