//! The cost of idle sealed replicas: memory, file descriptors and startup time.
//!
//! The files are written directly and synced together, because creating each through the store takes several
//! fsyncs. The startup baseline opens and reads each `copy.meta`.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use load::Process;
use load::baseline::sync_file_system;
use storage::format::batch::Nonce;
use storage::format::index::{self, Entry};
use storage::format::meta::Meta;
use storage::segment::layout;
use storage::store::Config;
use types::{Offset, WallTime};

use super::{Case, Context, Outcome, active, timed};
use crate::check;
use crate::engine::Engine;
use crate::payload::Payloads;
use crate::replica::{BenchReplica, EPOCH};
use crate::report::{Goal, Row};

/// Payload size of each replica's single batch.
pub(super) const PAYLOAD_BYTES: usize = 200;
/// The store is documented to need a few hundred bytes per sealed replica.
const BYTES_PER_REPLICA_MAX: f64 = 1024.0;
/// The disk layer caches a fixed number of directory handles. Sealed replicas hold no descriptors.
const DESCRIPTORS_MAX: f64 = 64.0;

pub(super) fn run(context: &Context<'_>) -> anyhow::Result<Outcome> {
    let count = context.amount(10_000, 20);
    let dir = context.dir.join("store");
    fs::create_dir(&dir)?;
    let mut replicas: Vec<_> = (0..count).map(|number| BenchReplica::new(number, PAYLOAD_BYTES)).collect();
    for replica in &mut replicas {
        write_replica_files(&dir, replica, context.payloads, Some(WallTime(1)))?;
    }
    sync_file_system(&dir)?;

    // Open an empty store first, to exclude the fixed cost of a store.
    let before = Process::current().descriptors();
    let empty = Engine::open(&context.dir.join("empty"), Config::default())?;
    // The directory and its lock.
    let base_descriptors = Process::current().descriptors() - before;
    drop(empty);
    let (mut raw, mut ours, mut bytes, mut open, mut syncs) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new(), 0);
    let mut active_outcome = Outcome::default();
    for round in 0..context.rounds.min(3) {
        let (elapsed, ()) = timed(|| replicas.iter().try_for_each(|replica| read_meta(&dir, replica)))?;
        raw.push(elapsed.as_secs_f64());
        let (resident, opened) =
            (Process::current().resident_bytes() as f64, Process::current().descriptors());
        let (elapsed, mut engine) = timed(|| Engine::open(&dir, Config::default()))?;
        engine.wait_idle()?;
        ensure!(
            engine.replicas() == replicas.len(),
            "found {} of {} replicas",
            engine.replicas(),
            replicas.len()
        );
        ours.push(elapsed.as_secs_f64());
        open.push(to_f64((Process::current().descriptors() - opened).saturating_sub(base_descriptors)));
        // Memory freed by a round is used again by the next, which would then seem to cost nothing.
        if round == 0 {
            bytes.push(
                (Process::current().resident_bytes() as f64 - resident).max(0.0) / to_f64(replicas.len()),
            );
            active_outcome = active::run(context)?;
        }
        syncs += engine.counters().syncs;
    }
    let mut verified = vec![check::read_back(&dir, context.payloads, &replicas)?];
    verified.extend(active_outcome.verified);
    let rounds = ours.len() as u64;
    let mut rows = vec![
        Row::new(Case::Idle, format!("memory per replica, {count} sealed"), "bytes", &bytes)
            .goal(Goal::AtMost(BYTES_PER_REPLICA_MAX)),
        Row::new(Case::Idle, format!("descriptors held for {count} sealed"), "open", &open)
            .goal(Goal::AtMost(DESCRIPTORS_MAX)),
        Row::new(Case::Idle, format!("start with {count} sealed"), "s", &ours)
            .with_baseline(&ours, &raw)
            .syncs(syncs, rounds * count),
    ];
    rows.extend(active_outcome.rows);
    Ok(Outcome { rows, verified })
}

pub(super) fn to_f64(count: usize) -> f64 {
    // Small enough to be exact in an f64.
    #[allow(clippy::cast_precision_loss)]
    let value = count as f64;
    value
}

/// Writes the files of a replica that has one batch.
pub(super) fn write_replica_files(
    dir: &Path,
    replica: &mut BenchReplica,
    payloads: &Payloads,
    sealed_at: Option<WallTime>,
) -> anyhow::Result<()> {
    let segment = replica.segment;
    let mut meta = Meta::new(segment, Offset::ZERO, Nonce(replica.writer + 1), EPOCH);
    let identity = replica.identity(meta.nonce);
    let batch = replica.batch(payloads, 0);
    let mut log = batch.header.encode(identity, 0).to_vec();
    log.extend_from_slice(&batch.payload);
    let entry = Entry { offset: Offset::ZERO, time: batch.header.append_time, position: 0 };
    meta.durable_position = log.len() as u64;
    meta.durable_end = batch.header.end_offset();
    meta.sealed_at = sealed_at;
    let at = |path: storage::disk::Path| dir.join(path.to_string());
    fs::create_dir(dir.join(layout::dir(segment).as_str()))?;
    fs::write(at(layout::meta(segment)), meta.encode())?;
    fs::write(at(layout::log(segment, Offset::ZERO)), log)?;
    fs::write(at(layout::index(segment, Offset::ZERO)), index::encode(identity.seed, &[entry]))?;
    (replica.submitted, replica.acknowledged) = (1, 1);
    Ok(())
}

fn read_meta(dir: &Path, replica: &BenchReplica) -> anyhow::Result<()> {
    let path = dir.join(layout::meta(replica.segment).to_string());
    ensure!(!fs::read(path)?.is_empty(), "an empty file");
    Ok(())
}
