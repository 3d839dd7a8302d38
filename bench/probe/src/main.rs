//! Measures brokers that run as processes: one module for each measurement, and a `make` target of the same name.
//!
//! `broker` and `cluster` start them, `probe` looks at a process, `load` runs the product's own load test, `disk` says what
//! the device does alone. Whatever is written is read back, and a measurement that finds something missing fails.

mod bare;
mod beside;
mod broker;
mod cluster;
mod copies;
mod costs;
mod disk;
mod failover;
mod groups;
mod load;
mod metadata;
mod paced;
mod probe;
mod restart;
mod scale;
mod speed;

use clap::{Parser, ValueEnum};

/// As in the product's own client programs: the C library's maps the memory of each large page anew.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures brokers that run as processes.
#[derive(Parser)]
struct Arguments {
    /// The `malachi` to be measured.
    program: String,
    /// What is measured.
    what: What,
}

#[derive(Clone, Copy, ValueEnum)]
enum What {
    Speed,
    Costs,
    Scale,
    Restart,
    Copies,
    SlowFollower,
    Failover,
    Groups,
    Metadata,
}

/// A number from the environment, where `make` puts its variables.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[tokio::main]
async fn main() -> Result<(), client::Error> {
    let Arguments { program, what } = Arguments::parse();
    match what {
        What::Speed => speed::run(&program).await,
        What::Costs => costs::run(&program).await,
        What::Scale => scale::run(&program).await,
        What::Restart => restart::run(&program).await,
        What::Copies => copies::run(&program, false).await,
        What::SlowFollower => copies::run(&program, true).await,
        What::Failover => failover::run(&program).await,
        What::Groups => groups::run(&program).await,
        What::Metadata => metadata::run(&program).await,
    }
}
