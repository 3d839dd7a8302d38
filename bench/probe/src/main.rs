//! Benchmarks that run real broker processes. Each has a module and a `make` target.
//!
//! `broker` and `cluster` start the processes, `probe` samples their resource usage, `load` runs
//! `malachi loadtest`, and `disk` measures raw device baselines. Written records are read back, and a
//! benchmark fails if any are missing.

mod backup;
mod baseline;
mod broker;
mod cluster;
mod console;
mod costs;
mod disk;
mod failover;
mod groups;
mod interference;
mod load;
mod metadata;
mod paced;
mod probe;
mod python;
mod replication;
mod restart;
mod rolling_restart;
mod scale;
mod speed;

use clap::{Parser, ValueEnum};

/// The allocator that the CLI uses. The libc allocator would map fresh memory for every large fetch response.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Benchmarks real broker processes.
#[derive(Parser)]
struct Arguments {
    /// Path to the `malachi` binary under test.
    program: String,
    /// The benchmark to run.
    benchmark: Benchmark,
}

#[derive(Clone, Copy, ValueEnum)]
enum Benchmark {
    Speed,
    Costs,
    Scale,
    Restart,
    Replication,
    SlowFollower,
    Failover,
    RollingRestart,
    Groups,
    Metadata,
    Backup,
    Console,
    Python,
}

/// Reads a numeric environment variable, which is how `make` passes its variables.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[tokio::main]
async fn main() -> Result<(), client::Error> {
    let Arguments { program, benchmark } = Arguments::parse();
    match benchmark {
        Benchmark::Speed => speed::run(&program).await,
        Benchmark::Costs => costs::run(&program).await,
        Benchmark::Scale => scale::run(&program).await,
        Benchmark::Restart => restart::run(&program).await,
        Benchmark::Replication => replication::run(&program, false).await,
        Benchmark::SlowFollower => replication::run(&program, true).await,
        Benchmark::Failover => failover::run(&program).await,
        Benchmark::RollingRestart => rolling_restart::run(&program).await,
        Benchmark::Backup => backup::run(&program).await,
        Benchmark::Groups => groups::run(&program).await,
        Benchmark::Console => console::run(&program).await,
        Benchmark::Python => python::run(&program).await,
        Benchmark::Metadata => metadata::run(&program).await,
    }
}
