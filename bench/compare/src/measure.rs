//! One cell on one deployment. Every load is read back before its figures count.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use load::{Process, Summary};
use tokio::time::{sleep, timeout};

use crate::driver::{Driver, Job, UNLIMITED};
use crate::host::{Deployment, RETRY_INTERVAL, START_TIMEOUT, jit_seconds};
use crate::results::{Figures, Metric};
use crate::workload::{Arm, Cell, System};

/// Unmeasured load at the start of a measurement.
const RAMP_MICROS: u64 = 500_000;
const TOPICS_RAMP_MICROS: u64 = 4_000_000;
/// Kafka's rate on new replicated topics keeps rising for about this long, even in a warm JVM.
const REPLICATED_TOPICS_RAMP_MICROS: u64 = 30_000_000;
const BACKLOG_RECORDS: usize = 256_000;
/// Idle time before memory is measured.
const REST: Duration = Duration::from_secs(2);
const KILL_AFTER: Duration = Duration::from_secs(1);

/// An arm and its cluster. Kafka's two arms share one, and so are equally warm.
#[derive(Clone)]
pub(crate) struct Contender {
    pub(crate) arm: Arm,
    pub(crate) tunings: BTreeMap<Cell, &'static str>,
    pub(crate) servers: Rc<Deployment>,
}

pub(crate) struct Trial<'a> {
    pub(crate) arm: Arm,
    pub(crate) tunings: &'a BTreeMap<Cell, &'static str>,
    pub(crate) servers: &'a Rc<Deployment>,
    pub(crate) driver: &'a mut Driver,
    pub(crate) dir: &'a Path,
    /// The length of a measurement.
    pub(crate) micros: u64,
}

struct Produced {
    records: f64,
    samples: Vec<u64>,
    costs: Figures,
}

impl Trial<'_> {
    /// Returns the figures of `rounds` consecutive rounds. [`Cell::Lifecycle`] needs a new deployment, and
    /// like [`Cell::Topics`] leaves it unfit for other cells.
    pub(crate) async fn run(&mut self, cell: Cell, rounds: usize) -> Result<Vec<Figures>> {
        if cell == Cell::Lifecycle {
            return Ok(vec![self.lifecycle().await?]);
        }
        let mut job = self.job(cell);
        self.driver.call("create", &job).await?;
        self.settle().await?;
        let figures = match cell {
            Cell::CatchUp => vec![self.catch_up(&mut job).await?],
            Cell::Fsyncs => vec![self.fsyncs(&mut job).await?],
            Cell::Topics if self.servers.processes().count() > 1 => {
                self.load(&mut job, REPLICATED_TOPICS_RAMP_MICROS, rounds).await?
            }
            Cell::Topics => self.load(&mut job, TOPICS_RAMP_MICROS, rounds).await?,
            _ => self.load(&mut job, RAMP_MICROS, rounds).await?,
        };
        if cell == Cell::Topics && Rc::strong_count(self.servers) == 1 {
            // Removing the whole deployment is faster.
            return Ok(figures);
        }
        self.driver.call("delete", &job).await?;
        let deleted = async {
            while self.servers.holds(&job.prefix) {
                sleep(5 * RETRY_INTERVAL).await;
            }
        };
        timeout(START_TIMEOUT, deleted).await.context("delete")?;
        self.settle().await?;
        Ok(figures)
    }

    /// Waits until a new deployment can create a topic on all its nodes.
    pub(crate) async fn first_topic(&mut self) -> Result<Job> {
        let job = Job { faults: true, ..self.job(Cell::Lifecycle) };
        self.retry("create", &job).await?;
        Ok(job)
    }

    async fn retry(&mut self, command: &str, job: &Job) -> Result<Vec<u64>> {
        loop {
            match self.driver.call(command, job).await {
                Err(_) if self.servers.launched.elapsed() < START_TIMEOUT => sleep(RETRY_INTERVAL).await,
                result => return result,
            }
        }
    }

    fn job(&self, cell: Cell) -> Job {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let shape = cell.shape();
        Job {
            addresses: self.servers.addresses(),
            prefix: format!("t{}-", NEXT.fetch_add(1, Ordering::Relaxed)),
            shape,
            micros: UNLIMITED,
            batches: UNLIMITED,
            tuning: self.tunings.get(&cell.tuned_as()).copied().unwrap_or("default").into(),
            fsync: self.arm.fsyncs(),
            transactional: cell.is_transactional(),
            faults: false,
            counts: String::new(),
        }
    }

    /// Gives the servers up to 3 s to finish deleting and compiling, then writes dirty pages back.
    async fn settle(&self) -> Result<()> {
        for _ in 0..30 {
            let [before, ..] = self.cpu_seconds();
            sleep(Duration::from_millis(100)).await;
            if self.cpu_seconds()[0] - before < 0.025 {
                break;
            }
        }
        Ok(load::baseline::sync_file_system(self.dir)?)
    }

    /// Of the servers, of the driver, and of the JIT compilers in both.
    fn cpu_seconds(&self) -> [f64; 3] {
        let driver = self.driver.group.process();
        let jvms = self.servers.processes().chain([driver]).filter(|_| self.arm.client() == System::Kafka);
        [
            self.servers.processes().map(Process::cpu_seconds).sum(),
            driver.cpu_seconds(),
            jvms.map(jit_seconds).sum(),
        ]
    }

    /// Waits for the end of a `produce` command, and notes in `job` what to read back.
    async fn finish(&mut self, job: &mut Job) -> Result<Produced> {
        let before = self.cpu_seconds();
        let counts = self.driver.reply().await?;
        let (after, records) = (self.cpu_seconds(), counts.iter().sum::<u64>() as f64);
        job.counts = counts.iter().map(|count| count.to_string() + ",").collect();
        let cost = |side: usize| (after[side] - before[side]) * 1e6 / records;
        let mut costs: Figures = [(Metric::ServerMicros, cost(0)), (Metric::ClientMicros, cost(1))].into();
        if self.arm.client() == System::Kafka {
            costs.insert(Metric::JitPercent, (100.0 * cost(2) / (cost(0) + cost(1))).max(0.0));
        }
        Ok(Produced { records, samples: self.driver.reply().await?, costs })
    }

    async fn load(&mut self, job: &mut Job, ramp: u64, rounds: usize) -> Result<Vec<Figures>> {
        let (shape, micros) = (job.shape, self.micros);
        let start = |round: usize| ramp + round as u64 * micros;
        match shape.period {
            0 => job.micros = start(rounds),
            period => job.batches = start(rounds).div_ceil(period * shape.lanes as u64),
        }
        self.driver.call("produce", job).await?;
        let Produced { samples, costs, .. } = self.finish(job).await?;
        // Otherwise the driver's consumer has verified the records already.
        if shape.period == 0 {
            self.driver.call("read", job).await?;
        }
        let unit = if job.transactional { Metric::TransactionsPerSecond } else { Metric::RecordsPerSecond };
        let windows =
            (0..rounds).map(|round| window(&samples, start(round)..start(round + 1), shape.batch, unit));
        Ok(windows.map(|figures| figures.into_iter().chain(costs.clone()).collect()).collect())
    }

    async fn catch_up(&mut self, job: &mut Job) -> Result<Figures> {
        job.batches = (BACKLOG_RECORDS / job.shape.lanes / job.shape.batch) as u64;
        self.driver.call("produce", job).await?;
        let backlog = self.finish(job).await?.records;
        self.settle().await?;
        let (mut records, mut micros) = (0.0, 0);
        while micros < self.micros {
            micros += self.driver.call("read", job).await?.first().context("no time")?;
            records += backlog;
        }
        Ok([(Metric::RecordsPerSecond, records * 1e6 / micros as f64)].into())
    }

    async fn fsyncs(&mut self, job: &mut Job) -> Result<Figures> {
        job.batches = 500;
        let counter = self.servers.count_syncs().await?;
        self.driver.call("produce", job).await?;
        let records = self.finish(job).await?.records;
        let calls = counter.stop().await?;
        self.driver.call("read", job).await?;
        Ok([(Metric::FsyncsPerRecord, calls as f64 / records)].into())
    }

    async fn lifecycle(&mut self) -> Result<Figures> {
        let mut job = self.first_topic().await?;
        let start_ms = self.servers.launched.elapsed().as_secs_f64() * 1e3;
        sleep(REST).await;
        let nodes = self.servers.processes().count();
        let resident: u64 = self.servers.processes().map(Process::resident_bytes).sum();
        let mib = resident as f64 / (nodes << 20) as f64;
        let mut figures = Figures::from([(Metric::StartMs, start_ms), (Metric::MemoryMib, mib)]);
        if nodes > 1 {
            // The load outlasts the kill, and its last record waits however long the pause is.
            job.micros = 3 * KILL_AFTER.as_micros() as u64;
            let leader = *self.driver.call("produce", &job).await?.first().context("no leader")?;
            sleep(KILL_AFTER).await;
            self.servers.kill(leader as usize);
            let samples = self.finish(&mut job).await?.samples;
            self.retry("read", &job).await?;
            let after = samples.chunks_exact(2).filter(|pair| u128::from(pair[1]) > KILL_AFTER.as_micros());
            let pause = after.map(|pair| pair[1] - pair[0]).max().context("no samples")?;
            figures.insert(Metric::PauseMs, pause as f64 / 1e3);
        }
        Ok(figures)
    }
}

/// The rate of the batches that ended during `time`, and the latency of those that started during it.
fn window(samples: &[u64], time: Range<u64>, batch: usize, unit: Metric) -> Figures {
    let ended = samples.chunks_exact(2).filter(|pair| time.contains(&pair[1])).count();
    let started = samples.chunks_exact(2).filter(|pair| time.contains(&pair[0]));
    let latency: Summary = started.map(|pair| Duration::from_micros(pair[1] - pair[0])).collect();
    let rate = (ended * batch) as f64 * 1e6 / (time.end - time.start) as f64;
    let mut figures = Figures::from([(unit, rate)]);
    if latency.count > 0 {
        figures.extend([(Metric::P50Ms, load::ms(latency.p50)), (Metric::P99Ms, load::ms(latency.p99))]);
    }
    figures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_past_the_window_counts_as_latency_but_not_as_throughput() {
        let figures = window(&[0, 900, 1000, 1500, 1500, 9500], 1000..2000, 10, Metric::RecordsPerSecond);
        assert_eq!(figures[&Metric::RecordsPerSecond], 10_000.0);
        assert_eq!(figures[&Metric::P99Ms].round(), 8.0);
    }
}
