//! The order of a run, for one cluster size. Results are saved after every measurement.
//!
//! Deployments stay up between cells, so that JVMs stay warm. They are not suspended while idle: their
//! timeouts would expire, and they would hold elections on waking.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::time::Instant;

use anyhow::Result;
use load::{number, shuffled};

use crate::driver::Driver;
use crate::host::{Deployment, Programs};
use crate::measure::{Contender, Trial};
use crate::results::{Entry, Figures, Metric, Results};
use crate::workload::{Arm, Cell, System};
use crate::{Cli, progress};

/// The cells that alternate between the running deployments in every round.
const INTERLEAVED: [Cell; 7] = [
    Cell::Single,
    Cell::Small,
    Cell::Batches,
    Cell::Latency,
    Cell::CatchUp,
    Cell::Transactions,
    Cell::WideTransactions,
];
/// The JVM's warm-up, with each load's share of the time. Requests make code hot, and bytes do not.
/// Transactions take extra time. A run leaves out the kind of load that it does not measure.
const WARM_UP: [(Cell, f64); 6] = [
    (Cell::WideTransactions, 0.15),
    (Cell::Transactions, 0.25),
    (Cell::Batches, 0.05),
    (Cell::Latency, 0.1),
    (Cell::Small, 0.45),
    (Cell::Single, 0.4),
];

pub(crate) struct Plan<'a> {
    pub(crate) cli: &'a Cli,
    pub(crate) dir: &'a Path,
    pub(crate) programs: Programs,
    pub(crate) results: Results,
    pub(crate) drivers: BTreeMap<System, Driver>,
    pub(crate) started: Instant,
}

impl Plan<'_> {
    pub(crate) async fn run(&mut self, nodes: usize) -> Result<()> {
        let cli = self.cli;
        let wanted = |arm: Arm, cell| cli.cells.contains(&cell) && arm.runs(cell);
        self.results
            .entries
            .retain(|old| !(old.nodes == nodes && cli.arms.contains(&old.arm) && wanted(old.arm, old.cell)));
        let mut running = Vec::new();
        for &arm in &cli.arms {
            let mut cells = cli.cells.clone();
            cells.retain(|&cell| cell != Cell::Lifecycle && wanted(arm, cell));
            if cells.is_empty() {
                continue;
            }
            match self.tuned(arm, nodes, &running).await {
                Ok(contender) => running.push(contender),
                Err(error) => {
                    for cell in cells {
                        self.record(cell, nodes, arm, 0, Err(anyhow::anyhow!("{error:#}")))?;
                    }
                }
            }
        }
        let mut seeds = cli.seed << 32..;
        let mut seed = || seeds.next().expect("the range is unbounded");
        for round in 0..cli.rounds.into() {
            for cell in shuffled(INTERLEAVED.into_iter().chain((round == 0).then_some(Cell::Fsyncs)), seed())
            {
                for contender in
                    shuffled(running.iter().filter(|contender| wanted(contender.arm, cell)), seed())
                {
                    let figures = self.measure(contender, cell, cli.seconds, 1).await;
                    self.record(cell, nodes, contender.arm, round, figures)?;
                }
            }
        }
        // A thousand idle topics would disturb the other arms, so each deployment ends with this cell.
        running.retain(|contender| wanted(contender.arm, Cell::Topics));
        if let Some(kafka) = running.iter().find(|contender| contender.arm.system() == System::Kafka) {
            self.warm_up_many_topics(kafka, nodes).await;
        }
        for contender in shuffled(running, seed()) {
            let figures = self.measure(&contender, Cell::Topics, cli.seconds, cli.rounds.into()).await;
            self.record(Cell::Topics, nodes, contender.arm, 0, figures)?;
        }
        for round in 0..cli.rounds.into() {
            for &arm in shuffled(cli.arms.iter().filter(|&&arm| wanted(arm, Cell::Lifecycle)), seed()) {
                let figures = match self.deployment(arm, nodes).await {
                    Ok(contender) => self.measure(&contender, Cell::Lifecycle, cli.seconds, 1).await,
                    Err(error) => Err(error),
                };
                self.record(Cell::Lifecycle, nodes, arm, round, figures)?;
            }
        }
        Ok(())
    }

    async fn deployment(&mut self, arm: Arm, nodes: usize) -> Result<Contender> {
        // Neither of these may count as the server's start-up time.
        self.driver(arm.client()).await?;
        load::baseline::sync_file_system(self.dir)?;
        let servers =
            Deployment::start(&self.programs, arm, nodes, self.dir.join(format!("{arm:?}"))).await?;
        Ok(Contender { arm, tunings: BTreeMap::new(), servers: Rc::new(servers) })
    }

    async fn warm_deployment(&mut self, arm: Arm, nodes: usize) -> Result<Contender> {
        let mut contender = self.deployment(arm, nodes).await?;
        self.trial(&contender, 0.0).await?.first_topic().await?;
        if arm.system() == System::Kafka {
            // Without fsync it handles more requests. Repeating the loads recompiles what a change of load
            // deoptimized.
            contender.arm = Arm::Kafka;
            for (cell, share) in WARM_UP.repeat(2) {
                if !self.cli.cells.iter().any(|it| it.is_transactional() == cell.is_transactional()) {
                    continue;
                }
                // The JVMs share the processors, so three take longer to compile.
                let seconds = self.cli.jvm_warm_up_seconds * share * nodes as f64 / 2.0;
                let figures = self.measure(&contender, cell, seconds, 1).await;
                self.log(&format!("warm-up, {cell:?}"), nodes, contender.arm, &figures);
                figures?;
            }
        }
        Ok(Contender { arm, ..contender })
    }

    /// Many partitions run code that the other loads leave cold. Several passes limit the disk space in use.
    async fn warm_up_many_topics(&mut self, kafka: &Contender, nodes: usize) {
        let contender = Contender { arm: Arm::Kafka, ..kafka.clone() };
        for _ in 0..3 {
            let seconds = self.cli.jvm_warm_up_seconds * nodes as f64 / 9.0;
            let figures = self.measure(&contender, Cell::Topics, seconds, 1).await;
            self.log("warm-up, Topics", nodes, contender.arm, &figures);
        }
    }

    async fn tuned(&mut self, arm: Arm, nodes: usize, running: &[Contender]) -> Result<Contender> {
        let shared = running.iter().find(|other| [arm, other.arm].map(Arm::system) == [System::Kafka; 2]);
        let mut contender = match shared {
            Some(other) => Contender { arm, tunings: BTreeMap::new(), servers: Rc::clone(&other.servers) },
            None => self.warm_deployment(arm, nodes).await?,
        };
        for cell in self.cli.cells.iter().map(|cell| cell.tuned_as()).collect::<BTreeSet<_>>() {
            let (metric, sign) =
                if cell == Cell::Latency { (Metric::P99Ms, -1.0) } else { (Metric::RecordsPerSecond, 1.0) };
            let mut scores = Vec::new();
            for &tuning in arm.client().tunings(cell) {
                contender.tunings.insert(cell, tuning);
                let figures = self.measure(&contender, cell, self.cli.seconds, 1).await;
                self.log(&format!("{cell:?} with tuning {tuning}"), nodes, arm, &figures);
                scores
                    .extend(figures.ok().and_then(|figures| Some((sign * figures[0].get(&metric)?, tuning))));
            }
            let best = scores.into_iter().max_by(|a, b| a.0.total_cmp(&b.0));
            contender.tunings.extend(best.map(|(_, tuning)| (cell, tuning)));
        }
        Ok(contender)
    }

    async fn driver(&mut self, system: System) -> Result<&mut Driver> {
        let driver = match self.drivers.remove(&system) {
            Some(driver) => driver,
            None => {
                let driver = Driver::start(&mut self.programs.driver(system)?).await?;
                let server = self.programs.version(system).map(|version| version + ", ").unwrap_or_default();
                self.results.versions.insert(system.name().into(), server + &driver.version);
                driver
            }
        };
        Ok(self.drivers.entry(system).or_insert(driver))
    }

    async fn trial<'a>(&'a mut self, contender: &'a Contender, seconds: f64) -> Result<Trial<'a>> {
        let (dir, micros) = (self.dir, (seconds * 1e6) as u64);
        let &Contender { arm, ref tunings, ref servers } = contender;
        Ok(Trial { arm, tunings, servers, driver: self.driver(arm.client()).await?, dir, micros })
    }

    async fn measure(
        &mut self,
        contender: &Contender,
        cell: Cell,
        seconds: f64,
        rounds: usize,
    ) -> Result<Vec<Figures>> {
        let figures = self.trial(contender, seconds).await?.run(cell, rounds).await;
        if figures.is_err() && cell != Cell::Fsyncs {
            // It may still be generating load. A missing `perf` is no reason to lose a warm JVM.
            self.drivers.remove(&contender.arm.client());
        }
        figures
    }

    fn log(&self, what: &str, nodes: usize, arm: Arm, rounds: &Result<Vec<Figures>>) {
        let show = |(metric, value): (&Metric, &f64)| format!("{metric:?} {}", number(*value));
        let text = match rounds {
            Ok(rounds) => rounds.iter().flatten().map(show).collect::<Vec<_>>().join(" "),
            Err(error) => format!("failed: {error:#}"),
        };
        progress(&format!("{:4} s  {nodes} × {arm:?}, {what}: {text}", self.started.elapsed().as_secs()));
    }

    fn record(
        &mut self,
        cell: Cell,
        nodes: usize,
        arm: Arm,
        first_round: usize,
        rounds: Result<Vec<Figures>>,
    ) -> Result<()> {
        self.log(&format!("{cell:?}"), nodes, arm, &rounds);
        let rounds = match rounds {
            Ok(rounds) => rounds.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(format!("{error:#}"))],
        };
        let entries =
            (first_round..).zip(rounds).map(|(round, figures)| Entry { cell, nodes, arm, round, figures });
        self.results.entries.extend(entries);
        // One entry per line keeps diffs readable.
        let json = serde_json::to_string(&self.results)?.replace("{\"cell\"", "\n{\"cell\"");
        Ok(std::fs::write(self.cli.results_file(), json + "\n")?)
    }
}
