//! Command-line runner for the simulator. It prints a summary of the seeds it ran, and a replay command for
//! each failure.

#![expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "the runner's output, threads and timing"
)]

mod measurements;

use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use clap::Parser;
use malachi_sim::harness::shrink::{FaultKind, RunScope, shrink};
use malachi_sim::harness::{Options, Report};
use malachi_sim::{SCENARIOS, WORLDS, World};

/// Simulated disks allocate and free megabytes at a time, which costs a system call each time with the libc
/// allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long `--world all` takes unless `--seconds` is given.
const SECONDS_FOR_ALL: u64 = 600;
/// The distance between the seeds of `--world all`. Consecutive seeds of the fault sweep differ by one step of
/// one scenario, so a short run of them would see little. This stride is coprime with the sweep's length.
const STRIDE: usize = 101;

/// An endless loop within one step passes no virtual time, so only a real clock can detect it.
const SEED_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs the deterministic simulator.
#[derive(Clone, Debug, Parser)]
struct Arguments {
    /// A world or scenario; `all`; or a measurement: `consensus-idle`, `membership-loss` or `scale`.
    #[arg(long, default_value = "all")]
    world: String,
    /// Replay a single seed and print every event.
    #[arg(long)]
    seed: Option<u64>,
    /// First seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of seeds to run in each world. Default: 1000, or no limit with `--seconds` or `--world all`.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// Stop after this many seconds, even if seeds remain. With `--world all`, the worlds share the time.
    #[arg(long)]
    seconds: Option<u64>,
    /// Ignore the time limit until a world has run this many seeds. `--world all` exempts the scenarios.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    min_seeds: u64,
    /// The size of the `scale` world's cluster.
    #[arg(long, default_value_t = 300)]
    nodes: u32,
    /// Continue with the next seed after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Cluster worlds: end the fault phase after this many virtual milliseconds.
    #[arg(long)]
    until: Option<u64>,
    /// Cluster worlds: comma-separated fault kinds to disable.
    #[arg(long, value_delimiter = ',')]
    without: Vec<FaultKind>,
    /// Cluster worlds: shrink a failing seed to a smaller run that violates the same invariant.
    #[arg(long)]
    shrink: bool,
    /// Print how often each code probe was reached.
    #[arg(long)]
    probes: bool,
    /// Print the code probes, and fail if one was never reached.
    #[arg(long)]
    require_probes: bool,
}

impl Arguments {
    fn seeds(&self) -> u64 {
        self.seeds.unwrap_or(1000)
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut passed = true;
    match arguments.world.as_str() {
        "consensus-idle" => measurements::idle(&arguments),
        "membership-loss" => measurements::membership_loss(&arguments),
        "scale" => passed = measurements::scale(&arguments),
        "all" => passed = run_all(&arguments),
        name => {
            let world = World::named(name).inspect_err(|error| println!("{error}"));
            let time = arguments.seconds.map(Duration::from_secs);
            let plan = Plan { time, seeds_min: arguments.min_seeds, stride: 1 };
            passed = world.is_ok_and(|world| run_seeds(world, &arguments, plan).failures == 0);
        }
    }
    if arguments.probes || arguments.require_probes {
        passed &= print_probes() || !arguments.require_probes;
    }
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// A world's part of the time of `--world all`. The worlds with rare code probes and slow seeds get the most.
fn share(world: World) -> u32 {
    match world.0 {
        "records" | "groups" | "pipelines" | "growth" | "reads" | "kafka" | "transactions" | "namesakes"
        | "backups" | "operator" | "queues" | "balance" | "tiering" => 25,
        "cluster" | "loss" | "histories" | "broker" | "fault-sweep" | "compaction" => 12,
        _ if is_scenario(world) => 1,
        _ => 5,
    }
}

fn is_scenario(world: World) -> bool {
    SCENARIOS.iter().any(|scenario| scenario.0 == world.0)
}

/// Runs every world and scenario, on all processors. Returns whether all seeds passed.
fn run_all(arguments: &Arguments) -> bool {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let worlds: Vec<World> = WORLDS.iter().chain(SCENARIOS).copied().collect();
    let per_share = Duration::from_secs(arguments.seconds.unwrap_or(SECONDS_FOR_ALL)).mul_f64(threads as f64)
        / worlds.iter().copied().map(share).sum();
    // Longest first, so that the threads finish together.
    let mut queue = worlds;
    queue.sort_by_key(|world| std::cmp::Reverse(share(*world)));
    let next = AtomicUsize::new(0);
    let plan = |world| Plan {
        time: Some(per_share * share(world)),
        seeds_min: if is_scenario(world) { 1 } else { arguments.min_seeds },
        stride: STRIDE,
    };
    let worker = || {
        let worlds = std::iter::from_fn(|| queue.get(next.fetch_add(1, Ordering::Relaxed)));
        worlds.map(|world| run_seeds(*world, arguments, plan(*world))).collect::<Vec<_>>()
    };
    let mut tallies: Vec<Tally> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a simulator thread panicked")).collect()
    });
    tallies.sort_by_key(|tally| tally.name);
    print_table(&tallies);
    let runs: u64 = tallies.iter().map(|tally| tally.runs).sum();
    let failures: u64 = tallies.iter().map(|tally| tally.failures).sum();
    let probes = broker::probe::counts();
    println!(
        "summary: {runs} seeds from {} in {} worlds and scenarios, {failures} failed; {} of {} probes reached",
        arguments.from,
        tallies.len(),
        probes.iter().filter(|(_, count)| *count > 0).count(),
        probes.len()
    );
    failures == 0
}

/// `make certify` copies this table into its record.
fn print_table(tallies: &[Tally]) {
    println!("\n| world or scenario | seeds | failed | processor seconds |\n|---|---:|---:|---:|");
    for Tally { name, runs, failures, processor_seconds } in tallies {
        let seconds =
            processor_seconds.map_or_else(|| "unknown".to_owned(), |seconds| format!("{seconds:.1}"));
        println!("| {name} | {runs} | {failures} | {seconds} |");
    }
    println!();
}

/// The processor time that this thread has used, if Linux tells it.
fn thread_processor_seconds() -> Option<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/thread-self/stat").ok()?;
    // The thread's name may contain spaces. `utime` and `stime` are the 12th and 13th fields after it.
    let (_, fields) = stat.rsplit_once(") ")?;
    let ticks: Option<f64> = fields.split(' ').skip(11).take(2).map(|field| field.parse::<f64>().ok()).sum();
    Some(ticks? / TICKS_PER_SECOND)
}

/// Prints the code probes, the rarest last. Returns whether all were reached.
fn print_probes() -> bool {
    let mut probes = broker::probe::counts();
    probes.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    for (name, count) in &probes {
        println!("probe {count:9} {name}{}", if *count == 0 { " (NEVER REACHED)" } else { "" });
    }
    probes.last().is_some_and(|(_, count)| *count > 0)
}

/// Ends the process if the seed that was sent last is still running after `timeout`.
fn start_watchdog(world: &'static str, timeout: Duration) -> Sender<u64> {
    let (sender, seeds) = mpsc::channel();
    std::thread::spawn(move || {
        let mut current = 0;
        loop {
            match seeds.recv_timeout(timeout) {
                Ok(seed) => current = seed,
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    println!(
                        "HANG: no result after {timeout:?}; replay: make sim WORLD={world} SEED={current}"
                    );
                    std::process::exit(1);
                }
            }
        }
    });
    sender
}

/// How long a world runs, and which seeds.
#[derive(Clone, Copy)]
struct Plan {
    /// No seed starts later than this, once `seeds_min` have run.
    time: Option<Duration>,
    seeds_min: u64,
    /// The distance between seeds.
    stride: usize,
}

struct Tally {
    name: &'static str,
    runs: u64,
    failures: u64,
    processor_seconds: Option<f64>,
}

fn run_seeds(world: World, arguments: &Arguments, plan: Plan) -> Tally {
    let World(name, run) = world;
    let mut scope = arguments.without.iter().copied().fold(RunScope::default(), RunScope::without);
    scope.until = arguments.until.map(|ms| ms.saturating_mul(1000));
    let options =
        Options { verbose: arguments.seed.is_some() && !arguments.shrink, scope, ..Options::default() };
    let count = if plan.time.is_some() { arguments.seeds.unwrap_or(u64::MAX) } else { arguments.seeds() };
    let (first, count) = arguments.seed.map_or((arguments.from, count), |seed| (seed, 1));
    let started = Instant::now();
    let used_before = thread_processor_seconds();
    let mut total = Report::default();
    let mut runs = 0;
    let mut failures = 0;
    // Tracing and shrinking take much longer, and have a person watching.
    let heartbeat =
        start_watchdog(name, if options.verbose || arguments.shrink { Duration::MAX } else { SEED_TIMEOUT });
    for seed in (first..=u64::MAX).step_by(plan.stride) {
        let is_late = runs >= plan.seeds_min && plan.time.is_some_and(|time| started.elapsed() >= time);
        if runs == count || is_late || failures > 0 && !arguments.keep_going {
            break;
        }
        runs += 1;
        heartbeat.send(seed).expect("the watchdog outlives its sender");
        if let Err(message) = world.run(seed, options).map(|report| total.add(report)) {
            failures += 1;
            println!("{message}");
            if arguments.shrink
                && let Some((scope, failure)) = shrink(seed, options, run)
            {
                println!("shrunk to: --world {name} --seed {seed}{scope}\nfailure: {failure}");
            }
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    let rate = runs as f64 / seconds;
    println!("{name}: {runs} seeds, {failures} failures, {seconds:.1} s, {rate:.1} seeds/s; {total}");
    let processor_seconds = thread_processor_seconds().zip(used_before).map(|(after, before)| after - before);
    Tally { name, runs, failures, processor_seconds }
}
