//! Command-line runner for the simulator. It prints a summary of the seeds it ran, and a replay command for
//! each failure.

#![expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "the runner's output, threads and timing"
)]

mod measurements;

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use malachi_sim::harness::shrink::{FaultKind, RunScope, shrink};
use malachi_sim::harness::{Options, Report};
use malachi_sim::{WORLDS, World};

/// Simulated disks allocate and free megabytes at a time, which costs a system call each time with the libc
/// allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// With two threads, `--world all` then takes about ten minutes.
const SECONDS_PER_WORLD: u64 = 85;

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
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// Stop after this many seconds, even if seeds remain.
    #[arg(long)]
    seconds: Option<u64>,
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
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut passed = true;
    match arguments.world.as_str() {
        "consensus-idle" => measurements::idle(&arguments),
        "membership-loss" => measurements::membership_loss(&arguments),
        "scale" => passed = measurements::scale(&arguments),
        "all" => passed = run_all(arguments),
        name => {
            let world = World::named(name).inspect_err(|error| println!("{error}"));
            passed = world.is_ok_and(|world| run_seeds(world, &arguments));
        }
    }
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_all(mut arguments: Arguments) -> bool {
    arguments.seconds.get_or_insert(SECONDS_PER_WORLD);
    let failures =
        |first| WORLDS.iter().skip(first).step_by(2).filter(|it| !run_seeds(**it, &arguments)).count();
    std::thread::scope(|scope| {
        let other = scope.spawn(|| failures(1));
        failures(0) + other.join().expect("a simulator thread panicked") == 0
    })
}

/// Returns whether all seeds passed.
fn run_seeds(world @ World(name, run): World, arguments: &Arguments) -> bool {
    let mut scope = arguments.without.iter().copied().fold(RunScope::default(), RunScope::without);
    scope.until = arguments.until.map(|ms| ms.saturating_mul(1000));
    let options = Options { verbose: arguments.seed.is_some() && !arguments.shrink, scope };
    let (first, count) = arguments.seed.map_or((arguments.from, arguments.seeds), |seed| (seed, 1));
    let (started, mut total, mut runs, mut failures) = (Instant::now(), Report::default(), 0, 0);
    for seed in first..first.saturating_add(count) {
        let is_late = arguments.seconds.is_some_and(|limit| started.elapsed().as_secs() >= limit);
        if is_late || failures > 0 && !arguments.keep_going {
            break;
        }
        runs += 1;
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
    println!("{name}: {runs} seeds, {failures} failures, {:.1} s; {total}", started.elapsed().as_secs_f64());
    failures == 0
}
