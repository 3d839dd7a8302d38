//! One cell on one arm. Figures count only if the records were verified, and the conditions really applied.

use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join;
use load::{Process, Summary, device_written_bytes, ms};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::driver::{Driver, DriverArguments};
use crate::host::{Deployment, RETRY_INTERVAL, START_TIMEOUT, jit_seconds};
use crate::progress;
use crate::results::{Effort, Metric, Outcome};
use crate::workload::{Arm, Cell, NODES, Shape};

const SECOND: u64 = 1_000_000;
const MIB: f64 = (1 << 20) as f64;
/// A load stops before it fills the disk.
const FREE_BYTES_MIN: u64 = 4 << 30;
/// Well above what any load retains, so a cluster with more is not removing its expired files.
const DISK_MIB_MAX: f64 = 20_000.0;

pub(crate) struct Trial<'a> {
    pub(crate) cell: Cell,
    pub(crate) arm: Arm,
    pub(crate) effort: Effort,
    /// Seconds of load before the measurement.
    pub(crate) ramp: u64,
    pub(crate) servers: &'a Deployment,
}

impl Trial<'_> {
    /// The Java driver manages the topics of every arm.
    pub(crate) async fn run(&self, java: &mut Driver) -> Result<Outcome> {
        let job = self.job();
        java.call("create", &job).await?;
        if job.shape.segment > 0 {
            // What the fill made expire must not count as deleted under load.
            sleep(Duration::from_millis(1200)).await;
        }
        self.settle().await?;
        let outcome = match self.cell {
            Cell::Backlog => backlog(java, "backlog", &job).await?,
            Cell::KafkaTools => backlog(java, "tools", &job).await?,
            _ => self.steady_state(java, &job).await?,
        };
        // Other clusters are not used again.
        if self.arm.is_kafka() && self.cell != Cell::Failover {
            java.call("delete", &job).await?;
            let deleted = async {
                while self.servers.holds(&job.prefix) {
                    sleep(RETRY_INTERVAL).await;
                }
            };
            timeout(START_TIMEOUT, deleted).await.context("delete")?;
        }
        Ok(outcome)
    }

    fn job(&self) -> DriverArguments {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let shape = self.cell.shape();
        DriverArguments {
            addresses: self.servers.addresses(|ports| ports.kafka),
            native_addresses: self.servers.addresses(|ports| ports.native),
            prefix: format!("t{}-", NEXT.fetch_add(1, Ordering::Relaxed)),
            shape: Shape { segment: if self.effort.retention { shape.segment } else { 0 }, ..shape },
            micros: (self.ramp + self.effort.seconds) * SECOND,
            lag: if shape.batch == 1 { 10_000 } else { 50_000 },
            records: self.effort.seconds.min(10) * 192_000,
            arm: self.arm,
            transactional: self.cell.is_transactional(),
        }
    }

    /// Writes dirty pages back, and gives the servers up to 3 s to finish deleting and compiling.
    async fn settle(&self) -> Result<()> {
        load::baseline::sync_file_system(&self.servers.dir)?;
        for _ in 0..30 {
            let before = self.servers.sum(Process::cpu_seconds);
            sleep(Duration::from_millis(100)).await;
            if self.servers.sum(Process::cpu_seconds) - before < 0.025 {
                break;
            }
        }
        Ok(())
    }

    async fn steady_state(&self, java: &mut Driver, job: &DriverArguments) -> Result<Outcome> {
        let servers = self.servers;
        let shape = job.shape;
        let victim = match self.cell {
            Cell::Failover => Some(java.number("victim", job).await? as usize),
            _ => None,
        };
        let expired = java.number("expired", job).await?;
        let mut native = match self.arm {
            Arm::Native => Some(Driver::start(Command::new(std::env::current_exe()?).arg("--driver")).await?),
            _ => None,
        };
        let driver = native.as_mut().unwrap_or(&mut *java);
        let written = device_written_bytes(&servers.dir)?;
        driver.call("load", job).await?;
        servers.fsyncs.reset(self.cell.delay())?;
        let usage = self.observe(driver.group.process(), victim);
        let (acknowledgements, ([server, jit, client], resident)) = try_join(driver.reply(), usage).await?;
        let deliveries = driver.reply().await?;
        let mut rates = driver.reply().await?;
        let (fsyncs, added) = servers.fsyncs.counters()?;
        servers.fsyncs.reset(Duration::ZERO)?;

        let time = self.ramp * SECOND..job.micros;
        rates.drain(..self.ramp as usize);
        let end_to_end = latency(&deliveries, &time);
        let latency = latency(&acknowledgements, &time);
        let pauses = [(Metric::PauseMs, ms(latency.max)), (Metric::EndToEndPauseMs, ms(end_to_end.max))];
        let mut outcome = Outcome { figures: pauses.into(), rates };
        if victim.is_some() {
            return Ok(outcome);
        }
        let measured = outcome.rates.iter().sum::<u64>() as f64;
        ensure!(measured > 0.0, "no record was acknowledged in time");
        // The ramp counts for the disk's figures, because write-back cannot be assigned to a moment.
        let records = (acknowledgements.len() / 2 * shape.batch) as f64;
        let bytes = shape.bytes as f64;
        let expired = java.number("expired", job).await?.saturating_sub(expired);
        let written = device_written_bytes(&servers.dir)? - written;
        outcome.figures.extend([
            (Metric::RecordsPerSecond, measured / self.effort.seconds as f64),
            (Metric::MinMs, ms(latency.min)),
            (Metric::P50Ms, ms(latency.p50)),
            (Metric::P99Ms, ms(latency.p99)),
            (Metric::EndToEndP99Ms, ms(end_to_end.p99)),
            (Metric::ServerNanosPerByte, server * 1e9 / (measured * bytes)),
            (Metric::ClientNanosPerByte, client * 1e9 / (measured * bytes)),
            (Metric::JitPercent, (100.0 * jit / server).max(0.0)),
            (Metric::DeviceBytesPerByte, written as f64 / (records * bytes)),
            (Metric::MemoryMib, resident / MIB),
            (Metric::Deleted, expired as f64 / records),
            (Metric::DiskMib, servers.disk_bytes() as f64 / MIB),
            (Metric::FsyncsPerRecord, fsyncs as f64 / records),
            (Metric::AddedMs, added.as_secs_f64() * 1e3 / fsyncs.max(1) as f64),
        ]);
        check_retention(&outcome, shape)?;
        if self.arm.fsyncs() {
            check_fsyncs(&outcome, self.cell.delay())?;
        }
        Ok(outcome)
    }

    /// Follows a load that has just started, and kills `victim` after the ramp. Returns the CPU seconds since the
    /// ramp of the servers, their JIT compilers and the driver, and the peak of the resident bytes per node.
    async fn observe(&self, driver: Process, victim: Option<usize>) -> Result<([f64; 3], f64)> {
        let servers = self.servers;
        let start = Instant::now();
        let cpu = || [servers.sum(Process::cpu_seconds), servers.sum(jit_seconds), driver.cpu_seconds()];
        let mut before = [0.0; 3];
        let mut resident = 0.0_f64;
        for second in 0..=self.ramp + self.effort.seconds {
            sleep_until(start + Duration::from_secs(second)).await;
            if second == self.ramp {
                progress(&format!("        measuring processes {}", servers.process_ids()));
                before = cpu();
                if let Some(node) = victim {
                    servers.kill(node);
                }
            } else if second > self.ramp {
                resident = resident.max(servers.sum(|node| node.resident_bytes() as f64) / NODES as f64);
            }
            let disk = rustix::fs::statvfs(&servers.dir)?;
            ensure!(disk.f_bavail * disk.f_frsize > FREE_BYTES_MIN, "the disk is almost full");
        }
        let after = cpu();
        Ok(([0, 1, 2].map(|side| after[side] - before[side]), resident))
    }
}

async fn backlog(java: &mut Driver, command: &str, job: &DriverArguments) -> Result<Outcome> {
    let rates = java.call(command, job).await?.into_iter().map(|rate| rate as f64);
    let figures = [Metric::RecordsPerSecond, Metric::ReadPerSecond].into_iter().zip(rates).collect();
    Ok(Outcome { figures, rates: Vec::new() })
}

fn check_retention(outcome: &Outcome, shape: Shape) -> Result<()> {
    if let Some(segments) =
        (outcome.rates.iter().sum::<u64>() as usize * shape.bytes).checked_div(shape.segment)
    {
        // A very slow arm may not fill a segment. The page then shows that it deleted nothing.
        let is_due = segments > 2 + shape.all_partitions() / 4;
        ensure!(!is_due || outcome.figures[&Metric::Deleted] > 0.0, "retention deleted nothing");
        ensure!(outcome.figures[&Metric::DiskMib] < DISK_MIB_MAX, "retention did not free the disk");
    }
    Ok(())
}

/// Fails if the broker got around the preloaded library, as a static binary or `O_DSYNC` would.
fn check_fsyncs(outcome: &Outcome, delay: Duration) -> Result<()> {
    ensure!(outcome.figures[&Metric::FsyncsPerRecord] > 0.0, "no fsync was intercepted");
    let fastest = outcome.figures[&Metric::MinMs];
    ensure!(fastest >= delay.as_secs_f64() * 1e3, "an acknowledgement took {fastest} ms, less than an fsync");
    Ok(())
}

/// Of the batches that were in flight at any moment of `time`.
fn latency(samples: &[u64], time: &Range<u64>) -> Summary {
    let overlapping = samples.chunks_exact(2).filter(|pair| pair[0] < time.end && pair[1] >= time.start);
    overlapping.map(|pair| Duration::from_micros(pair[1] - pair[0])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_across_either_end_of_the_window_counts_as_latency() {
        let samples = [0, 1, 1, 3, 3, 11].map(|second| second * SECOND);
        let time = 2 * SECOND..4 * SECOND;
        let latency = latency(&samples, &time);
        assert_eq!((latency.count, (ms(latency.max) / 1e3).round()), (2, 8.0));
    }

    #[test]
    fn retention_must_delete_records_and_files() {
        let passes = |(records, deleted, mib)| {
            let figures = [(Metric::Deleted, deleted), (Metric::DiskMib, mib)].into();
            check_retention(&Outcome { figures, rates: vec![records] }, Cell::Batches.shape()).is_ok()
        };
        let cases = [(1 << 20, 1.0, 3e3), (100, 0.0, 3e3), (1 << 20, 0.0, 3e3), (1 << 20, 1.0, 3e4)];
        assert_eq!(cases.map(passes), [true, true, false, false]);
    }

    #[test]
    fn acknowledgements_must_wait_for_the_delayed_fsync() {
        let passes = |(calls, fastest)| {
            let figures = [(Metric::FsyncsPerRecord, calls), (Metric::MinMs, fastest)].into();
            check_fsyncs(&Outcome { figures, rates: Vec::new() }, Cell::SingleSlow.delay()).is_ok()
        };
        assert_eq!([(3.0, 2.4), (0.0, 2.4), (3.0, 0.4)].map(passes), [true, false, false]);
    }
}
