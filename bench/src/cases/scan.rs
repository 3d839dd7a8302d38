//! Recovery, verification and sequential reads of data in the page cache.
//!
//! The baseline reads the same file through one buffer, and checksums it where the engine does. Per-core
//! rates use the CPU time of all threads, and the others use wall-clock time.

use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::{bail, ensure};
use load::own_cpu_seconds;
use storage::segment::layout;
use storage::store::{Config, Reply, Report, Request};
use types::Offset;

use super::{Case, Context, Outcome, timed};
use crate::check;
use crate::engine::Engine;
use crate::replica::BenchReplica;
use crate::report::{Goal, Row};

/// Payload bytes of one batch: a single record of 1 KiB, and a batch of them.
pub(super) const PAYLOADS: [usize; 2] = [1024, 64 * 1024];
/// Bytes read by one call or request.
const READ_BYTES: usize = 1024 * 1024;

pub(super) fn run(context: &Context<'_>) -> anyhow::Result<Outcome> {
    let mut outcome = Outcome::default();
    for payload_bytes in PAYLOADS {
        run_size(context, payload_bytes, &mut outcome)?;
    }
    Ok(outcome)
}

/// GB/s of several rounds.
#[derive(Debug, Default)]
struct Speed {
    wall: Vec<f64>,
    core: Vec<f64>,
}

impl Speed {
    fn add(&mut self, bytes: u64, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let cpu_before = own_cpu_seconds();
        let (elapsed, ()) = timed(work)?;
        // Small enough to be exact in an f64.
        #[allow(clippy::cast_precision_loss)]
        let gigabytes = bytes as f64 / 1e9;
        self.wall.push(gigabytes / elapsed.as_secs_f64());
        self.core.push(gigabytes / (own_cpu_seconds() - cpu_before));
        Ok(())
    }
}

fn run_size(context: &Context<'_>, payload_bytes: usize, outcome: &mut Outcome) -> anyhow::Result<()> {
    let dir = context.dir.join(format!("store-{payload_bytes}"));
    let mut replicas = [BenchReplica::new(0, payload_bytes), BenchReplica::new(1, payload_bytes)];
    let frame_bytes = replicas[0].frame_bytes() as u64;
    let count = context.amount(128 * 1024 * 1024, 256 * 1024) / frame_bytes;
    let bytes = count * frame_bytes;
    let mut engine = Engine::open(&dir, Config::default())?;
    for replica in &mut replicas {
        replica.create(&mut engine, false)?;
        replica.fill_with(&mut engine, context.payloads, count, 1024)?;
    }
    let [active, sealed] = &replicas;
    sealed.seal(&mut engine)?;
    // Checkpoint first, or each recovery would rewrite and fsync the last flush.
    engine.wait_idle()?;
    engine.tick_idle()?;
    engine.wait_idle()?;
    drop(engine);

    let file = File::open(dir.join(layout::log(sealed.segment, Offset::ZERO).to_string()))?;
    let (mut raw_checksum, mut raw_read) = (Speed::default(), Speed::default());
    let (mut recover, mut verify, mut read) = (Speed::default(), Speed::default(), Speed::default());
    for _ in 0..context.rounds {
        raw_checksum.add(bytes, || read_raw(&file, bytes, true))?;
        let mut engine = Engine::open(&dir, Config::default())?;
        recover.add(bytes, || recover_replica(&mut engine, active))?;
        verify.add(bytes, || verify_replica(&mut engine, sealed, bytes))?;
        raw_read.add(bytes, || read_raw(&file, bytes, false))?;
        read.add(bytes, || read_all(&mut engine, sealed))?;
    }
    outcome.verified.push(check::read_back(&dir, context.payloads, &replicas)?);
    std::fs::remove_dir_all(&dir)?;
    let kib = payload_bytes / 1024;
    let mut row = |label: &str, ours: &[f64], raw: &[f64], goal: Option<Goal>| {
        let row = Row::new(Case::Scan, format!("{label}, batches of {kib} KiB"), "GB/s", ours)
            .with_baseline(ours, raw);
        outcome.rows.push(goal.map_or(row.clone(), |goal| row.goal(goal)));
    };
    row("recovery, per core", &recover.core, &raw_checksum.core, Some(Goal::AtLeast(2.0)));
    row("recovery, wall", &recover.wall, &raw_checksum.wall, None);
    row("verify, per core", &verify.core, &raw_checksum.core, Some(Goal::AtLeast(2.0)));
    row("verify, wall", &verify.wall, &raw_checksum.wall, None);
    row("read by 1 MiB, per core", &read.core, &raw_read.core, None);
    row("read by 1 MiB, wall", &read.wall, &raw_read.wall, Some(Goal::AtLeast(3.0)));
    Ok(())
}

fn read_raw(file: &File, bytes: u64, checksum: bool) -> anyhow::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    let (mut at, mut crc) = (0, 0);
    while at < bytes {
        let read = file.read_at(&mut buffer, at)?;
        ensure!(read > 0, "the log ends at {at}");
        if checksum {
            crc ^= crc32fast::hash(&buffer[..read]);
        }
        at += read as u64;
    }
    std::hint::black_box(crc);
    Ok(())
}

fn recover_replica(engine: &mut Engine, replica: &BenchReplica) -> anyhow::Result<()> {
    let end = Offset(replica.acknowledged);
    let reply = engine.call(Request::Inspect { segment: replica.segment })?;
    ensure!(matches!(&reply, Reply::Inspected(extent) if extent.end == end), "recovery: {reply:?}");
    Ok(())
}

fn verify_replica(engine: &mut Engine, replica: &BenchReplica, bytes: u64) -> anyhow::Result<()> {
    let expected = Report { records: replica.acknowledged, bytes, damage: None };
    let reply = engine.call(Request::Verify { segment: replica.segment })?;
    ensure!(matches!(&reply, Reply::Verified(report) if *report == expected), "verification: {reply:?}");
    Ok(())
}

fn read_all(engine: &mut Engine, replica: &BenchReplica) -> anyhow::Result<()> {
    let mut from = Offset::ZERO;
    while from < Offset(replica.acknowledged) {
        let request = Request::Read { segment: replica.segment, from, bytes_max: READ_BYTES };
        let reply = engine.call(request)?;
        let Reply::Read(batches) = reply else { bail!("read from {from}: {reply:?}") };
        from = batches.last().map_or(from, |batch| batch.header.end_offset());
    }
    Ok(())
}
