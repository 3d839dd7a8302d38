//! `malachi loadtest`: benchmarks a broker and verifies that every acknowledged record was stored.
//!
//! A run has these phases: hardware baseline, topic creation, prepopulation, warm-up, measurement and
//! verification.
//!
//! In a closed loop, each connection waits for a response before it sends the next request. In an open loop,
//! requests follow a fixed schedule, so a stall shows in the latency of every request it delays.

mod baseline;
mod connection;
mod report;
mod stats;
mod stream;
mod tag;
mod topics;
mod verify;
mod worker;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use anyhow::Context;
use client::{Client, Options, Payload, Request};
use load::{Latencies, Ledger, Tag, pacer};
use tokio::task::JoinSet;

use self::report::Report;
use self::stats::Tally;
use self::tag::RecordShape;
use self::worker::Worker;
use self::workload::Workload;
use super::consent::Consent;
use crate::connect::{self, ConnectArgs};
use crate::failure;
use crate::{print, units};

/// A year.
const SECONDS_MAX: u64 = 365 * 86_400;

/// The workload to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Scenario {
    /// Produce records
    Produce,
    /// Fetch the topic repeatedly from the beginning
    Fetch,
    /// Stream the topic repeatedly from the beginning
    Stream,
    /// Half of the connections produce and half fetch
    Mixed,
    /// Half of the connections produce and half subscribe; measures end-to-end latency
    Tail,
}

/// Arguments of `loadtest`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Workload to run
    #[arg(long, value_enum, default_value_t = Scenario::Produce)]
    scenario: Scenario,
    /// Total requests per second (open loop); 0 sends as fast as the broker responds (closed loop)
    #[arg(long, default_value_t = 0)]
    rate: u64,
    /// With --rate: stop sending once this many requests are overdue or in flight
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    max_inflight: u32,
    /// Number of connections
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    connections: u32,
    /// Load generator threads (default: half of the CPUs)
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// Measurement time: seconds, or a duration such as 5m
    #[arg(long, default_value = "10s", value_parser = |text: &str| parse_seconds(text, 1))]
    duration: u64,
    /// Warm-up time, excluded from the results: seconds, or a duration such as 1m
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = |text: &str| parse_seconds(text, 0))]
    warmup: u64,
    /// Without --rate: requests in flight per connection
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    in_flight: u32,
    /// Topic name, created if missing (default: a new topic)
    #[arg(long)]
    topic: Option<String>,
    /// Number of topics; with more than one, each name gets a numeric suffix
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    topics: u32,
    /// Split each topic until it has at least this many ranges
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    ranges: u32,
    /// Records per produce request
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    batch: u32,
    /// Record value size: bytes, or a size such as 1KiB
    #[arg(long, value_name = "SIZE", default_value_t = 128, value_parser = parse_record_size)]
    record_size: usize,
    /// Number of distinct keys
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Headers per record
    #[arg(long, default_value_t = 0)]
    headers: u8,
    /// Batch compression on the wire and on disk: none, lz4 or zstd
    #[arg(long, default_value = "none", value_parser = connect::parse_compression)]
    compression: client::Compression,
    /// Maximum records per fetch or push
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=i64::from(types::limits::FETCH_RECORDS_MAX)))]
    max: u32,
    /// Maximum unacknowledged records per stream
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    window: u32,
    /// Records to write before the run (default: 10000 for fetch, stream and mixed, otherwise 0)
    #[arg(long)]
    prepopulate: Option<u64>,
    /// Ignored; accepted for compatibility, because every latency is recorded
    #[arg(long, hide = true)]
    samples: Option<u32>,
    /// Produce without sequence numbers, like a non-idempotent producer
    #[arg(long)]
    no_idempotence: bool,
    /// Ignored; accepted for compatibility, because all records are checksummed
    #[arg(long, hide = true)]
    checksums: bool,
    /// Skip reading back and verifying the acknowledged records
    #[arg(long)]
    no_verify: bool,
    /// First measure raw disk, memory and loopback performance; use a directory on the broker's data volume
    #[arg(long, value_name = "DIR")]
    baseline_dir: Option<PathBuf>,
    /// Exit with status 1 if more than this many requests fail
    #[arg(long)]
    max_errors: Option<u64>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn parse_seconds(text: &str, min: u64) -> Result<u64, String> {
    let seconds = views::quantity::duration(text, Duration::from_secs(1));
    seconds
        .filter(|seconds| (min..=SECONDS_MAX).contains(seconds))
        .ok_or_else(|| format!("expected whole seconds from {min}s to 365d"))
}

fn parse_record_size(text: &str) -> Result<usize, String> {
    units::parse_size(text).map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
}

impl Args {
    /// Defaults to half of the CPUs, leaving the rest for a broker on the same host.
    pub(crate) fn threads(&self) -> usize {
        let half = || std::thread::available_parallelism().map_or(1, |count| count.get().div_ceil(2));
        self.threads.map_or_else(half, usize::from)
    }

    /// Whether connection `n` produces.
    fn is_producer(&self, n: u32) -> bool {
        match self.scenario {
            Scenario::Produce => true,
            Scenario::Fetch | Scenario::Stream => false,
            Scenario::Mixed | Scenario::Tail => n.is_multiple_of(2),
        }
    }

    /// Whether connection `n` receives a push stream.
    fn is_subscriber(&self, n: u32) -> bool {
        match self.scenario {
            Scenario::Produce | Scenario::Fetch | Scenario::Mixed => false,
            Scenario::Stream => true,
            Scenario::Tail => n % 2 == 1,
        }
    }

    fn prepopulate(&self) -> u64 {
        self.prepopulate.unwrap_or(match self.scenario {
            Scenario::Produce | Scenario::Tail => 0,
            Scenario::Fetch | Scenario::Stream | Scenario::Mixed => 10_000,
        })
    }

    /// Value bytes per produce request, which is also the baseline's block size.
    fn block_bytes(&self) -> usize {
        self.record_size.saturating_mul(self.batch as usize).max(1)
    }
}

/// State shared by all connections of a run.
struct Run {
    args: Args,
    options: Options,
    /// Never empty.
    topics: Vec<String>,
    /// Distinguishes this run's records from others in the topic.
    id: u32,
    /// The origin of the send times embedded in records.
    epoch: Instant,
    shape: RecordShape,
    /// Total requests in flight. Tracked only with `--rate`.
    in_flight: AtomicUsize,
    saturated: AtomicBool,
    latencies: Latencies,
}

impl Run {
    /// Whether latency is measured from request to response, as opposed to end to end.
    fn measures_response_latency(&self) -> bool {
        self.args.scenario != Scenario::Tail
    }

    /// The topic for the request that starts at sequence number `first`. Each connection uses the topics
    /// round-robin.
    fn topic_index(&self, connection: u32, first: u64) -> usize {
        let turn = match connection {
            topics::PREPOPULATE_CONNECTION => first,
            // A corrupt record can carry any sequence number.
            _ => u64::from(connection).wrapping_add(first / u64::from(self.args.batch)),
        };
        (turn % self.topics.len() as u64) as usize
    }

    fn topic_of(&self, connection: u32, first: u64) -> &str {
        &self.topics[self.topic_index(connection, first)]
    }

    /// The one topic that a consuming connection reads.
    fn read_topic_index(&self, connection: u32) -> usize {
        let reader = match self.args.scenario {
            Scenario::Produce | Scenario::Fetch | Scenario::Stream => connection,
            Scenario::Mixed | Scenario::Tail => connection / 2,
        };
        reader as usize % self.topics.len()
    }

    fn read_topic(&self, connection: u32) -> &str {
        &self.topics[self.read_topic_index(connection)]
    }

    /// The number of prepopulated records in the topic that `connection` reads.
    fn prepopulated_count(&self, connection: u32) -> u64 {
        topics::records_for_topic(
            self.args.prepopulate(),
            self.read_topic_index(connection),
            self.topics.len(),
        )
    }
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if args.scenario == Scenario::Tail && args.record_size < Tag::BYTES {
        anyhow::bail!(failure::usage(format!(
            "--scenario tail needs a --record-size of {} or more",
            Tag::BYTES
        )));
    }
    anyhow::ensure!(
        !matches!(args.scenario, Scenario::Tail | Scenario::Mixed) || args.connections > 1,
        failure::usage("this --scenario requires at least 2 --connections: one producer and one consumer")
    );
    anyhow::ensure!(
        args.scenario != Scenario::Tail || args.connections / 2 >= args.topics,
        failure::usage(
            "--scenario tail requires 2 --connections for each of the --topics, so that every topic has a \
         subscriber"
        )
    );
    anyhow::ensure!(
        args.rate == 0 || args.in_flight == 1,
        failure::usage("--in-flight cannot be used with --rate; use --max-inflight to bound an open loop")
    );
    anyhow::ensure!(
        args.scenario != Scenario::Stream || args.rate == 0,
        failure::usage("--rate cannot be used with --scenario stream, which sends no requests")
    );
    anyhow::ensure!(
        args.block_bytes() <= types::limits::FRAME_BYTES_MAX,
        failure::usage(format!(
            "--batch times --record-size exceeds the maximum request size of {} bytes",
            types::limits::FRAME_BYTES_MAX
        ))
    );
    let mut progress = print::Progress::start(!args.json);
    let baseline = match args.baseline_dir.clone() {
        None => None,
        Some(dir) => {
            progress.show_status(&"measuring the hardware baseline");
            let block_bytes = args.block_bytes();
            let connections = args.connections;
            let measure = move || baseline::measure(&dir, block_bytes, connections);
            Some(
                tokio::task::spawn_blocking(measure)
                    .await?
                    .context("cannot measure the hardware baseline")?,
            )
        }
    };
    progress.finish();
    // Splitting ranges requires admin permission.
    let login = if args.ranges > 1 { connect::ADMIN } else { connect::APP };
    let mut options = Options { compression: args.compression, ..args.connect.options(login)? };
    let client = args.connect.open_with(&mut options).await?;
    let run = prepare(args, options, &client).await?;
    progress.show_status(&"prepopulating");
    let prepopulated = topics::prepopulate(&run, &client).await?;
    let run = Arc::new(run);

    let mut workloads: Vec<Workload> = (0..run.args.connections).map(|n| Workload::new(&run, n)).collect();
    let idempotent = !run.args.no_idempotence;
    for workload in workloads.iter_mut().filter(|workload| idempotent && workload.is_producer()) {
        let response = client.call(Request::NewProducer { topic: Some(run.topics[0].clone().into()) }).await;
        if let Payload::Producer { id, now_ms, partitions } = response? {
            workload.set_producer_id(id, now_ms, partitions);
        }
    }
    let mut workers = Vec::with_capacity(workloads.len());
    for workload in workloads {
        workers.push(Worker::connect(&run, workload).await?);
    }
    if run.args.warmup > 0 {
        progress.show_status(&"warming up");
        workers = run_phase(&run, workers, Duration::from_secs(run.args.warmup), &mut progress).await?.0;
        run.latencies.clear();
        run.saturated.store(false, std::sync::atomic::Ordering::Relaxed);
    }
    progress.show_status(&"measuring");
    let (workers, tally) =
        run_phase(&run, workers, Duration::from_secs(run.args.duration), &mut progress).await?;
    let mut ledgers: Vec<Ledger> =
        workers.into_iter().filter_map(|worker| worker.workload.into_ledger()).collect();
    ledgers.extend(Some(prepopulated).filter(|prepopulated| prepopulated.sent > 0));
    let verification = if run.args.no_verify || ledgers.is_empty() {
        None
    } else {
        progress.show_status(&"verifying");
        Some(verify::read_back(&run, &client, ledgers).await)
    };
    progress.finish();
    let report = Report { run: &run, tally, verification, baseline };
    report.print()?;
    report.check()?;
    Ok(ExitCode::SUCCESS)
}

async fn prepare(args: Args, options: Options, client: &Client) -> anyhow::Result<Run> {
    let topics = topics::names(&args);
    topics::confirm_splits(&args, client, &topics).await?;
    topics::create(&args, client, &topics).await?;
    Ok(Run {
        latencies: Latencies::new(),
        shape: RecordShape {
            keys: args.keys,
            value_bytes: args.record_size,
            headers: args.headers,
            epoch_ms: crate::input::batcher::now(),
        },
        id: u32::try_from(options.seed >> 32).unwrap_or_default(),
        args,
        options,
        topics,
        epoch: Instant::now(),
        in_flight: AtomicUsize::new(0),
        saturated: AtomicBool::new(false),
    })
}

/// Runs all workers for `duration` and sums their counts.
async fn run_phase(
    run: &Arc<Run>,
    workers: Vec<Worker>,
    duration: Duration,
    progress: &mut print::Progress,
) -> anyhow::Result<(Vec<Worker>, Tally)> {
    let start = Instant::now();
    let deadline = start + duration;
    let senders = workers.iter().filter(|worker| !worker.workload.is_subscriber()).count();
    let paced = pacer::schedules(run.args.rate, senders, start);
    let mut tasks = JoinSet::new();
    let mut schedules = paced.iter().cloned();
    for worker in workers {
        let schedule = if worker.workload.is_subscriber() { None } else { schedules.next() };
        tasks.spawn(worker.run(Arc::clone(run), schedule, deadline));
    }
    // Spawned, so that the pacer runs on the same worker threads as the connections.
    let mut pacer = JoinSet::new();
    pacer.spawn(pacer::pace(paced, deadline));
    let mut workers = Vec::new();
    let mut tally = Tally::default();
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    while !tasks.is_empty() {
        tokio::select! {
            _ = seconds.tick() => progress.set(start.elapsed().as_secs(), duration.as_secs()),
            Some(paced) = pacer.join_next() => paced?.context("the --rate timer failed")?,
            Some(done) = tasks.join_next() => {
                let (worker, worker_tally) = done?;
                workers.push(worker);
                tally.add(worker_tally);
            }
        }
    }
    progress.finish();
    workers.sort_by_key(|worker| worker.workload.connection());
    Ok((workers, tally))
}
