//! Schedules the measurements of a run and collects their results.
//!
//! - Each measurement gets a new server on an empty directory. The file system is synced first, so no server
//!   pays for its predecessor's dirty pages.
//! - Workloads and servers are shuffled in each round to spread background noise evenly.
//! - A result counts only if its records were read back.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use hdrhistogram::Histogram;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::host::{RunningServer, Server};
use crate::load::{self, LogReader, StopCondition};
use crate::logs::{self, CreateFailure};
use crate::raw::{self, DiskBaseline};
use crate::session::Role;
use crate::tail;
use crate::workload::{LOG_RECORDS, Workload};

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Scratch directory.
    pub(crate) dir: PathBuf,
    pub(crate) rounds: usize,
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
    pub(crate) seed: u64,
    pub(crate) workloads: Vec<Workload>,
    pub(crate) servers: Vec<Server>,
}

/// Throughput and latency of one measurement.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Metrics {
    /// Records acknowledged or read per second.
    pub(crate) records_per_s: f64,
    /// Value throughput in 10^6 bytes per second.
    pub(crate) mb_per_s: f64,
    /// Send-to-acknowledgement latency, or end-to-end latency from the scheduled send time when tailing.
    /// `None` for catch-up reads.
    pub(crate) latency: Option<Latency>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Latency {
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// A server under a load, in one round.
#[derive(Clone, Debug)]
pub(crate) struct Measurement {
    pub(crate) round: usize,
    pub(crate) workload: Workload,
    pub(crate) server: Server,
    /// The metrics, or the reason the measurement is invalid.
    pub(crate) metrics: Result<Metrics, String>,
}

/// Syncs of a server under a load.
#[derive(Clone, Debug)]
pub(crate) struct SyncCount {
    pub(crate) workload: Workload,
    pub(crate) server: Server,
    /// Fsync calls per acknowledged record.
    pub(crate) per_record: Result<f64, String>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Results {
    /// The disk baseline of each round.
    pub(crate) raw: Vec<DiskBaseline>,
    pub(crate) measurements: Vec<Measurement>,
    pub(crate) sync_counts: Vec<SyncCount>,
    /// Servers that failed to create a workload's logs, with the round. These are not retried.
    pub(crate) creation_failures: BTreeMap<(Workload, Server), (usize, CreateFailure)>,
}

/// Runs the plan and reports progress after each measurement.
pub(crate) async fn run(plan: &Plan, progress: &mut dyn FnMut(&str)) -> anyhow::Result<Results> {
    let mut random = StdRng::seed_from_u64(plan.seed);
    let mut results = Results::default();
    for round in 0..plan.rounds {
        results.raw.push(measure_baseline(plan).await?);
        for (workload, servers) in order(plan, &mut random) {
            for server in servers {
                if results.creation_failures.contains_key(&(workload, server)) {
                    continue;
                }
                let begin = Instant::now();
                let counts = round == 0 && should_count_syncs(workload, server);
                let (metrics, sync_count) = run_one(plan, workload, server, counts).await;
                let failure =
                    metrics.as_ref().err().and_then(|error| error.downcast_ref::<CreateFailure>()).cloned();
                let metrics = metrics.map_err(|error| format!("{error:#}"));
                progress(&format!(
                    "{} (took {:.1?})",
                    progress_line(round, workload, server, &metrics),
                    begin.elapsed()
                ));
                if let Some(failure) = failure {
                    results.creation_failures.insert((workload, server), (round, failure));
                    continue;
                }
                if let Some(per_record) = sync_count {
                    let per_record = per_record.map_err(|error| format!("{error:#}"));
                    results.sync_counts.push(SyncCount { workload, server, per_record });
                }
                results.measurements.push(Measurement { round, workload, server, metrics });
            }
        }
    }
    Ok(results)
}

/// Shuffles the workloads of a round and the servers of each workload.
fn order(plan: &Plan, random: &mut StdRng) -> Vec<(Workload, Vec<Server>)> {
    let mut workloads = plan.workloads.clone();
    workloads.shuffle(random);
    let servers = |workload: Workload| {
        let supports_workload = |server: &Server| *server != Server::Echo || !workload.measures_reads();
        let installed = |server: &Server| server.program().is_some();
        let mut servers = plan.servers.clone();
        servers.retain(|server| supports_workload(server) && installed(server));
        servers.shuffle(random);
        servers
    };
    let servers: Vec<_> = workloads.iter().copied().map(servers).collect();
    workloads.into_iter().zip(servers).collect()
}

fn should_count_syncs(workload: Workload, server: Server) -> bool {
    !workload.measures_reads() && server != Server::Echo && server != Server::MalachiAgain
}

async fn measure_baseline(plan: &Plan) -> anyhow::Result<DiskBaseline> {
    sync_filesystem(&plan.dir).await?;
    let (dir, time) = (plan.dir.clone(), plan.measured / 2);
    Ok(tokio::task::spawn_blocking(move || raw::measure(&dir, time)).await??)
}

/// Waits until everything written before is on the disk.
async fn sync_filesystem(dir: &Path) -> anyhow::Result<()> {
    let dir = dir.to_owned();
    let synced = tokio::task::spawn_blocking(move || -> anyhow::Result<()> {
        Ok(rustix::fs::syncfs(File::open(dir)?)?)
    });
    synced.await?
}

fn progress_line(
    round: usize,
    workload: Workload,
    server: Server,
    metrics: &Result<Metrics, String>,
) -> String {
    let (round, name) = (round + 1, server.name());
    match metrics {
        Ok(Metrics { records_per_s, mb_per_s, .. }) => {
            format!("round {round} {workload} {name:<16} {records_per_s:>9.0} records/s {mb_per_s:>8.1} MB/s")
        }
        Err(error) => format!("round {round} {workload} {name:<16} {error}"),
    }
}

/// Measures one workload on one server. If `counts` is set, runs it again to count fsyncs.
async fn run_one(
    plan: &Plan,
    workload: Workload,
    server: Server,
    counts: bool,
) -> (anyhow::Result<Metrics>, Option<anyhow::Result<f64>>) {
    let started = match sync_filesystem(&plan.dir).await {
        Ok(()) => RunningServer::start(server, plan.dir.join("server")).await,
        Err(error) => Err(error),
    };
    let running = match started {
        Ok(running) => running,
        Err(error) => return (Err(error), None),
    };
    let metrics = measure(plan, workload, &running).await;
    let sync_count =
        if counts && metrics.is_ok() { Some(count_syncs(plan, workload, &running).await) } else { None };
    (metrics, sync_count)
}

async fn measure(plan: &Plan, workload: Workload, running: &RunningServer) -> anyhow::Result<Metrics> {
    let server = running.server();
    let shape = workload.shape();
    logs::create(running, shape).await?;
    let primed = load::prime(running, shape).await?;
    let until = match workload {
        Workload::Tail => {
            let tail::TailStats { latencies, elapsed } =
                tail::run(running, shape, [plan.warm_up, plan.measured]).await?;
            return Ok(Metrics {
                latency: Some(latency(&latencies)),
                ..rates(latencies.len(), elapsed, shape.record_bytes)
            });
        }
        Workload::CatchUp => StopCondition::Records(LOG_RECORDS / u64::from(shape.connections)),
        Workload::Single | Workload::Many | Workload::Batches | Workload::Large | Workload::Spread => {
            StopCondition::Time { warm_up: plan.warm_up, measured: plan.measured }
        }
    };
    let sockets = load::connect(running, shape, Role::Append).await?;
    let appended = load::append(sockets, shape, primed, until).await?;
    if server == Server::Echo {
        return Ok(append_metrics(&appended, plan.measured, shape.record_bytes));
    }
    let mut reader = LogReader::open(running, shape).await.context("reading back")?;
    let mut elapsed = reader.read(&appended, shape).await.context("reading back")?;
    if workload != Workload::CatchUp {
        return Ok(append_metrics(&appended, plan.measured, shape.record_bytes));
    }
    let mut times = 1;
    while elapsed < plan.measured && !server.has_destructive_reads() {
        elapsed += reader.read(&appended, shape).await.context("reading again")?;
        times += 1;
    }
    let records = appended.sent.iter().sum::<u64>() * times;
    Ok(Metrics { latency: None, ..rates(records, elapsed, shape.record_bytes) })
}

fn append_metrics(appended: &load::AppendStats, time: Duration, record_bytes: usize) -> Metrics {
    Metrics { latency: Some(latency(&appended.latencies)), ..rates(appended.records, time, record_bytes) }
}

fn latency(nanos: &Histogram<u64>) -> Latency {
    let at = |quantile: f64| milliseconds(nanos.value_at_quantile(quantile));
    Latency { p50_ms: at(0.5), p99_ms: at(0.99), max_ms: milliseconds(nanos.max()) }
}

// These values are small enough to be exact in an f64.
#[allow(clippy::cast_precision_loss)]
fn rates(records: u64, time: Duration, record_bytes: usize) -> Metrics {
    let records_per_s = records as f64 / time.as_secs_f64();
    Metrics { records_per_s, mb_per_s: records_per_s * record_bytes as f64 / 1e6, latency: None }
}

#[allow(clippy::cast_precision_loss)]
fn milliseconds(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}

/// Returns fsync calls per acknowledged record.
async fn count_syncs(plan: &Plan, workload: Workload, running: &RunningServer) -> anyhow::Result<f64> {
    let shape = workload.shape();
    let sockets = load::connect(running, shape, Role::Append).await?;
    let counter = running.count_syncs().await?;
    let until =
        StopCondition::Time { warm_up: Duration::ZERO, measured: plan.measured.min(Duration::from_secs(1)) };
    let appended = load::append(sockets, shape, 0, until).await?;
    let (syncs, records) = (counter.stop().await?, appended.sent.iter().sum::<u64>());
    // These values are small enough to be exact in an f64.
    #[allow(clippy::cast_precision_loss)]
    let per_record = syncs as f64 / records.max(1) as f64;
    Ok(per_record)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64) -> Plan {
        let second = Duration::from_secs(1);
        Plan {
            dir: PathBuf::new(),
            rounds: 1,
            warm_up: second,
            measured: second,
            seed,
            workloads: Workload::ALL.to_vec(),
            // The echo server is built in, so it is always available.
            servers: vec![Server::Echo],
        }
    }

    #[test]
    fn order_is_seeded_and_complete() {
        let orders = |seed| {
            let (plan, mut random) = (plan(seed), StdRng::seed_from_u64(seed));
            [(); 3].map(|()| order(&plan, &mut random))
        };
        let [first, second, third] = orders(7);
        assert_eq!(orders(7)[0], first);
        assert!(first != second || second != third, "rounds differ");
        let mut workloads: Vec<Workload> = first.iter().map(|(workload, _)| *workload).collect();
        workloads.sort_unstable();
        assert_eq!(workloads, Workload::ALL);
        for (workload, servers) in first {
            let expected = if workload.measures_reads() { vec![] } else { vec![Server::Echo] };
            assert_eq!(servers, expected, "{workload}");
        }
    }

    #[test]
    fn rates_use_the_measurement_window() {
        let metrics = rates(3_000, Duration::from_millis(1500), 1_000);
        assert_eq!((metrics.records_per_s, metrics.mb_per_s), (2_000.0, 2.0));
    }
}
