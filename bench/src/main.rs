//! Benchmarks that run real broker processes. Each has a module.
//!
//! `broker` and `cluster` start the processes, `probe` reports their resource usage, and `loadtest` runs
//! `malachi loadtest`. Written records are read back, and a benchmark fails if any are missing.

mod acls;
mod broker;
mod cluster;
mod compaction;
mod costs;
mod failover;
mod interference;
mod loadtest;
mod probe;
mod producers;
mod ranges;
mod restart;
mod scale;
mod speed;
mod tier;

use std::fmt::Debug;
use std::time::{Duration, Instant};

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
    Ranges,
    Restart,
    Failover,
    Producers,
    Compaction,
    Tier,
    Acls,
}

/// Reads a numeric environment variable, which is how `make` passes its variables.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Repeats `attempt` every 10 ms until it succeeds. Panics with its last error after five minutes.
async fn retry<T, E: Debug>(goal: &str, mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + Duration::from_secs(300);
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "timed out waiting for {goal}: {error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::main]
async fn main() -> Result<(), client::Error> {
    let Arguments { program, benchmark } = Arguments::parse();
    match benchmark {
        Benchmark::Speed => speed::run(&program).await,
        Benchmark::Compaction => compaction::run(&program).await,
        Benchmark::Tier => tier::run(&program).await,
        Benchmark::Acls => acls::run(&program).await,
        Benchmark::Costs => costs::run(&program).await,
        Benchmark::Scale => scale::run(&program).await,
        Benchmark::Ranges => ranges::run(&program).await,
        Benchmark::Restart => restart::run(&program).await,
        Benchmark::Failover => failover::run(&program).await,
        Benchmark::Producers => producers::run(&program).await,
    }
}
