//! The memory and file descriptors used by idle active replicas, after one small append to each.
//!
//! The initial files are written directly and synced together, because creating each through the store takes
//! several fsyncs. This runs while the sealed replicas are still loaded, so that their freed memory cannot
//! hide any cost.

use std::fs;

use anyhow::ensure;
use load::Process;
use load::baseline::sync_file_system;
use storage::store::Config;

use super::sealed::{to_f64, write_replica_files};
use super::{Case, Context, Outcome, many};
use crate::check;
use crate::engine::Engine;
use crate::replica::BenchReplica;
use crate::report::{Goal, Row};

/// Payload bytes of each batch.
pub(super) const PAYLOAD_BYTES: usize = 200;
/// The memory goal per replica, including its batch in the tail cache.
const BYTES_PER_REPLICA_MAX: f64 = 4096.0;

pub(super) fn run(context: &Context<'_>) -> anyhow::Result<Outcome> {
    let count = context.amount(2_000, 20);
    let dir = context.dir.join("active");
    fs::create_dir(&dir)?;
    let mut replicas: Vec<_> = (0..count).map(|number| BenchReplica::new(number, PAYLOAD_BYTES)).collect();
    for replica in &mut replicas {
        write_replica_files(&dir, replica, context.payloads, None)?;
    }
    sync_file_system(&dir)?;
    let start = (Process::current().resident_bytes() as f64, Process::current().descriptors());
    let mut engine = Engine::open(&dir, Config::default())?;
    engine.wait_idle()?;
    let after_open = Process::current().resident_bytes() as f64;
    many::append_to_each(context, &mut engine, &mut replicas, 64)?;
    engine.wait_idle()?;
    let after_append = Process::current().resident_bytes() as f64;
    // Tick until every replica has checkpointed its end and released its append state.
    for _ in 0..count {
        engine.tick_idle()?;
        engine.wait_idle()?;
    }
    let after_idle = Process::current().resident_bytes() as f64;
    let gauges = engine.gauges();
    ensure!(gauges.active == replicas.len(), "{gauges:?}");
    let open = to_f64(Process::current().descriptors().saturating_sub(start.1));
    let bytes = |resident: f64| [(resident - start.0).max(0.0) / to_f64(replicas.len())];
    let row = |label: &str, unit, value: &[f64]| {
        Row::new(Case::Idle, format!("{label} {count} active"), unit, value)
    };
    let rows = vec![
        row("memory per replica,", "bytes", &bytes(after_open)),
        row("memory per replica after one append,", "bytes", &bytes(after_append)),
        row("memory per replica once idle,", "bytes", &bytes(after_idle))
            .goal(Goal::AtMost(BYTES_PER_REPLICA_MAX)),
        row("log files open for", "open", &[to_f64(gauges.open_files)])
            .goal(Goal::AtMost(to_f64(types::limits::OPEN_REPLICAS_DEFAULT))),
        row("descriptors held for", "open", &[open]),
    ];
    drop(engine);
    let verified = vec![check::read_back(&dir, context.payloads, &replicas)?];
    Ok(Outcome { rows, verified })
}
