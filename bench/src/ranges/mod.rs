//! Measures what many ranges cost, compared with few: `make bench NAME=ranges`.
//!
//! Each load gets new brokers. `BASELINE` names another `malachi` binary, whose brokers then get each load
//! right afterwards, from the same clients. `ONLY` selects one of `LOADS`. `SCALE` divides the range counts of
//! `restart` and `failover`.

mod recovery;
mod throughput;

use client::Error;
use load::{Machine, Ratios};

use crate::broker::Broker;
use crate::probe::print_line;
use crate::{retry, setting};

const LOADS: [&str; 5] = ["loadtest", "producer", "core", "restart", "failover"];

/// A label and its figure, then the name and value of what it is divided by.
struct Row(String, f64, &'static str, f64);

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let [only, baseline] = ["ONLY", "BASELINE"].map(|name| std::env::var(name).unwrap_or_default());
    assert!(only.is_empty() || LOADS.contains(&only.as_str()), "ONLY must be one of {LOADS:?}");
    print_line(&Machine::detect(&std::env::temp_dir()));
    let mut table = Ratios::default();
    for _ in 0..setting("ROUNDS", 3) {
        for load in LOADS.into_iter().filter(|load| only.is_empty() || only == *load) {
            let rows = measure(load, program, program).await?;
            for Row(label, figure, name, reference) in &rows {
                table.add(label, *figure, name, *reference);
            }
            if baseline.is_empty() {
                continue;
            }
            let baseline_rows = measure(load, &baseline, program).await?;
            for (Row(label, figure, name, reference), Row(_, ours, ..)) in baseline_rows.into_iter().zip(rows)
            {
                table.add(&format!("baseline: {label}"), figure, name, reference);
                // Totals of a timed run depend on its speed, so only their ratios can be compared.
                if name != throughput::PRODUCED {
                    table.add(&label, ours, "the baseline binary", figure);
                }
            }
        }
    }
    print_line(&table);
    Ok(())
}

async fn measure(load: &str, server: &str, loadtest: &str) -> Result<Vec<Row>, Error> {
    match load {
        "loadtest" => throughput::mixed_batches(server, loadtest).await,
        "producer" => throughput::producer(server).await,
        "core" => throughput::core_time(server, loadtest).await,
        "restart" => recovery::restart(server).await,
        _ => recovery::failover(server).await,
    }
}

/// Waits until the broker has written all journaled records to their logs.
async fn wait_for_write_back(broker: &Broker) {
    let is_done = async || match broker.metric("malachi_store_buffered_bytes") {
        0.0 => Ok(()),
        bytes => Err(bytes),
    };
    retry("the journal's write-back", is_done).await;
}
