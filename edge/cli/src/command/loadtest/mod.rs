//! `malachi loadtest`: puts load on a broker, measures it, and checks that what was acknowledged is there.
//!
//! Owns what a run is and in which order its parts happen: baseline, topic, records in advance, warm-up,
//! measurement, reading back. Closed loop means that each connection sends, waits and sends again; open loop
//! that requests leave at their time whatever happened to the ones before, so that a stall shows in every
//! request it delayed.

mod baseline;
mod mark;
mod pacer;
mod report;
mod stats;
mod stream;
mod topics;
mod verify;
mod wire;
mod work;
mod worker;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use anyhow::Context;
use client::{Client, Options, Payload, Request};
use tokio::task::JoinSet;

use self::mark::{Marks, Shape};
use self::report::Report;
use self::stats::{Latencies, Tally};
use self::work::Work;
use self::worker::Worker;
use crate::connect::{self, Connect};
use crate::print;

/// A year.
const SECONDS_MAX: u64 = 365 * 86_400;

/// What a run does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Scenario {
    /// Append
    Produce,
    /// Read from the beginning, over and over
    Fetch,
    /// Have everything pushed, over and over
    Stream,
    /// Even connections append, odd ones read
    Mixed,
    /// Even connections append, odd ones have it pushed: latency is from the append's time to the arrival
    Tail,
}

/// What load, and how it is judged.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What a run does
    #[arg(long, value_enum, default_value_t = Scenario::Produce)]
    scenario: Scenario,
    /// Requests a second, over all connections; 0 lets each connection go as fast as it can
    #[arg(long, default_value_t = 0)]
    rate: u64,
    /// With --rate: requests that are due and not answered at which sending stops
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    max_inflight: u32,
    /// Connections
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    connections: u32,
    /// Threads that make the load; half as many as there are processors unless given
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// Seconds measured
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    duration: u64,
    /// Seconds of load before that
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=SECONDS_MAX))]
    warmup: u64,
    /// Without --rate: requests that each connection has under way
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    in_flight: u32,
    /// Topic, made when it does not exist; a new one unless named
    #[arg(long)]
    topic: Option<String>,
    /// Topics; above 1, each has the topic's name and a number
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    topics: u32,
    /// Ranges of each topic at the least: they are split until there are so many
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    ranges: u32,
    /// Records in one produce request
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    batch: u32,
    /// Bytes of a record's value
    #[arg(long, default_value_t = 128)]
    record_size: usize,
    /// Different keys
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Headers of each record
    #[arg(long, default_value_t = 0)]
    headers: u8,
    /// How batches are packed, and stored: none, lz4 or zstd
    #[arg(long, default_value = "none", value_parser = connect::compression)]
    compression: client::Compression,
    /// Records in one fetch or push
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=i64::from(types::limits::FETCH_RECORDS_MAX)))]
    max: u32,
    /// Records that may be on their way in a stream
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    window: u32,
    /// Records written in advance; 10000 for fetch, stream and mixed unless given, else none
    #[arg(long)]
    prepopulate: Option<u64>,
    /// Taken and not needed: every latency counts
    #[arg(long, hide = true)]
    samples: Option<u32>,
    /// Send requests without stamps, as clients that do not repeat themselves do
    #[arg(long)]
    no_idempotence: bool,
    /// Use the operations that carry checksums
    #[arg(long)]
    checksums: bool,
    /// Do not read back what was acknowledged
    #[arg(long)]
    no_verify: bool,
    /// Before the load, measure this directory's disk with blocks as large as a request, and the loopback;
    /// name the volume of the broker's data
    #[arg(long, value_name = "DIR")]
    baseline_dir: Option<PathBuf>,
    /// Fail when more requests than this failed
    #[arg(long)]
    max_errors: Option<u64>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

impl Args {
    /// The other half of the processors is left to a broker that may run beside it.
    pub(crate) fn threads(&self) -> usize {
        let half = || std::thread::available_parallelism().map_or(1, |count| count.get().div_ceil(2));
        self.threads.map_or_else(half, usize::from)
    }

    /// Whether connection number `n` appends.
    fn appends(&self, n: u32) -> bool {
        match self.scenario {
            Scenario::Produce => true,
            Scenario::Fetch | Scenario::Stream => false,
            Scenario::Mixed | Scenario::Tail => n.is_multiple_of(2),
        }
    }

    /// Whether connection number `n` has records pushed.
    fn streams(&self, n: u32) -> bool {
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

    /// Bytes of one produce request's values, as blocks of the baseline.
    fn block_bytes(&self) -> usize {
        self.record_size.saturating_mul(self.batch as usize).max(1)
    }
}

/// What all connections of a run share.
struct Run {
    args: Args,
    options: Options,
    /// One or more.
    topics: Vec<String>,
    /// Tells this run's records from others in the topic.
    id: u32,
    /// From which marks in records count time.
    epoch: Instant,
    shape: Shape,
    /// Requests under way, with `--rate`.
    in_flight: AtomicUsize,
    saturated: AtomicBool,
    latencies: Latencies,
}

impl Run {
    /// Whether latency is that of answers, and not that of records on their way to a reader.
    fn times_answers(&self) -> bool {
        self.args.scenario != Scenario::Tail
    }

    /// Number of the topic that a connection's request goes to which begins with that record: it takes them in turn.
    fn topic_number(&self, connection: u32, first: u64) -> usize {
        let turn = match connection {
            topics::IN_ADVANCE => first,
            _ => u64::from(connection) + first / u64::from(self.args.batch),
        };
        (turn % self.topics.len() as u64) as usize
    }

    fn topic_of(&self, connection: u32, first: u64) -> &str {
        &self.topics[self.topic_number(connection, first)]
    }

    /// Number of the topic that a connection reads, which is always the same one.
    fn read_number(&self, connection: u32) -> usize {
        let reader = match self.args.scenario {
            Scenario::Produce | Scenario::Fetch | Scenario::Stream => connection,
            Scenario::Mixed | Scenario::Tail => connection / 2,
        };
        reader as usize % self.topics.len()
    }

    fn read_topic(&self, connection: u32) -> &str {
        &self.topics[self.read_number(connection)]
    }

    /// Records written in advance to the topic that a connection reads.
    fn filled_of(&self, connection: u32) -> u64 {
        topics::share(self.args.prepopulate(), self.read_number(connection), self.topics.len())
    }
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if args.scenario == Scenario::Tail && args.record_size < mark::BYTES {
        anyhow::bail!("--scenario tail needs a --record-size of {} or more", mark::BYTES);
    }
    anyhow::ensure!(
        !matches!(args.scenario, Scenario::Tail | Scenario::Mixed) || args.connections > 1,
        "this --scenario needs two --connections or more: one appends, one reads"
    );
    anyhow::ensure!(
        args.scenario != Scenario::Tail || args.connections / 2 >= args.topics,
        "--scenario tail needs two --connections for each of the --topics: records that nobody reads have no latency"
    );
    anyhow::ensure!(
        args.rate == 0 || args.in_flight == 1,
        "with a --rate requests leave at their time, whatever is under way: --max-inflight bounds that, not --in-flight"
    );
    anyhow::ensure!(
        args.scenario != Scenario::Stream || args.rate == 0,
        "--scenario stream sends no requests, and takes no --rate"
    );
    anyhow::ensure!(
        args.block_bytes() <= types::limits::FRAME_BYTES_MAX,
        "--batch times --record-size is more than any broker takes in a request: {} bytes",
        types::limits::FRAME_BYTES_MAX
    );
    let mut progress = print::Progress::start(!args.json);
    let baseline = match &args.baseline_dir {
        None => None,
        Some(dir) => {
            progress.say(&"measuring the disk and the loopback alone");
            Some(baseline::measure(dir, args.block_bytes(), args.connections).await?)
        }
    };
    // Splitting is for administrators.
    let login = if args.ranges > 1 { connect::ADMIN } else { connect::APP };
    let options = Options { compression: args.compression, ..args.connect.options(login)? };
    let client = args.connect.open_with(options.clone()).await?;
    let run = prepare(args, options, &client).await?;
    progress.say(&"writing records in advance");
    let filled = topics::fill(&run, &client).await.map_err(|error| run.args.connect.explain(error))?;
    let run = Arc::new(run);

    let mut works: Vec<Work> = (0..run.args.connections).map(|n| Work::new(&run, n)).collect();
    let stamps = !run.args.no_idempotence
        && client.server().is_some_and(|server| server.features & client::features::ONCE != 0);
    for work in works.iter_mut().filter(|work| stamps && work.appends()) {
        let asked = client.call(Request::NewProducer { topic: Some(run.topics[0].clone().into()) }).await;
        if let Payload::Producer { id, now_ms } = asked.map_err(|error| run.args.connect.explain(error))? {
            work.name(id, now_ms);
        }
    }
    let mut workers = Vec::with_capacity(works.len());
    for work in works {
        workers.push(Worker::connect(&run, work).await.map_err(|error| run.args.connect.explain(error))?);
    }
    if run.args.warmup > 0 {
        progress.say(&"warming up");
        workers = load(&run, workers, Duration::from_secs(run.args.warmup)).await?.0;
        run.latencies.clear();
        run.saturated.store(false, std::sync::atomic::Ordering::Relaxed);
    }
    progress.say(&"measuring");
    let (workers, tally) = load(&run, workers, Duration::from_secs(run.args.duration)).await?;
    let mut marks: Vec<Marks> = workers.into_iter().filter_map(|worker| worker.work.into_marks()).collect();
    marks.extend(Some(filled).filter(|filled| filled.sent > 0));
    let verified = if run.args.no_verify || marks.is_empty() {
        None
    } else {
        progress.say(&"reading back");
        Some(verify::read_back(&run, &client, marks).await)
    };
    progress.finish();
    let report = Report { run: &run, tally, verified, baseline };
    report.print()?;
    Ok(report.status())
}

async fn prepare(args: Args, options: Options, client: &Client) -> anyhow::Result<Run> {
    let topics = topics::names(&args);
    topics::make(&args, client, &topics).await.map_err(|error| args.connect.explain(error))?;
    Ok(Run {
        latencies: Latencies::new(),
        shape: Shape {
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

/// All connections at work for a time.
async fn load(run: &Arc<Run>, workers: Vec<Worker>, time: Duration) -> anyhow::Result<(Vec<Worker>, Tally)> {
    let begin = Instant::now();
    let until = begin + time;
    let beats = pacer::beats(run, &workers, begin);
    let paced = beats.iter().flatten().cloned().collect();
    let mut tasks = JoinSet::new();
    for (worker, beat) in workers.into_iter().zip(beats) {
        tasks.spawn(worker.run(Arc::clone(run), beat, until));
    }
    // A task, so that it runs where the connections do.
    let mut pacer = JoinSet::new();
    pacer.spawn(pacer::pace(paced, until));
    let (mut workers, mut tally) = (Vec::new(), Tally::default());
    while !tasks.is_empty() {
        tokio::select! {
            Some(paced) = pacer.join_next() => paced?.context("the clock of --rate failed")?,
            Some(done) = tasks.join_next() => {
                let (worker, part) = done?;
                workers.push(worker);
                tally.add(part);
            }
        }
    }
    workers.sort_by_key(|worker| worker.work.connection());
    Ok((workers, tally))
}
