//! Sequential durable appends to one segment, compared with the raw disk.
//!
//! The baseline overwrites a prewritten file and fsyncs. The engine is measured on a new file, which has to
//! grow, and on a preallocated and a recycled file, which do not.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use load::baseline::RawFile;
use storage::segment::layout;
use storage::store::Config;
use types::{Offset, limits};

use super::{Case, Context, Outcome, rate, timed};
use crate::check;
use crate::engine::Engine;
use crate::replica::BenchReplica;
use crate::report::{Goal, Row};

/// Payload bytes of one flush.
pub(super) const PAYLOADS: [usize; 3] = [4 * 1024, 64 * 1024, 1024 * 1024];
/// Flushes of one round.
const FLUSHES: [u64; 3] = [200, 100, 30];
/// The required fraction of raw throughput.
const GOAL: Goal = Goal::RatioAtLeast(0.9);

pub(super) fn run(context: &Context<'_>) -> anyhow::Result<Outcome> {
    let mut outcome = Outcome::default();
    for (payload_bytes, flushes) in PAYLOADS.into_iter().zip(FLUSHES) {
        run_size(context, payload_bytes, context.amount(flushes, 3), &mut outcome)?;
    }
    Ok(outcome)
}

/// The kind of log file that a replica gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileKind {
    New,
    Preallocated,
    Recycled,
}

impl FileKind {
    const ALL: [Self; 3] = [Self::New, Self::Preallocated, Self::Recycled];

    fn name(self) -> &'static str {
        match self {
            Self::New => "new file",
            Self::Preallocated => "preallocated file",
            Self::Recycled => "recycled file",
        }
    }
}

/// The results for one file kind across all rounds.
#[derive(Debug)]
struct Series {
    kind: FileKind,
    rates: Vec<f64>,
    syncs: u64,
    replicas: Vec<BenchReplica>,
}

fn run_size(
    context: &Context<'_>,
    payload_bytes: usize,
    flushes: u64,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let rounds = context.rounds as u64;
    let frame_bytes = BenchReplica::new(0, payload_bytes).frame_bytes() as u64;
    let dirs = ["fresh", "recycled"].map(|label| context.dir.join(format!("append-{payload_bytes}-{label}")));
    // Recycle files of any size, because quick runs make small ones. Make them larger than the data, or the
    // store would zero-fill ahead of the writes.
    let capacity_frames = flushes + 2 * limits::PREALLOCATE_BYTES.1 / frame_bytes + 1;
    let (recycled_bytes_min, prealloc_file_bytes) = (1, capacity_frames * frame_bytes);
    let preallocating =
        Config { recycled_files_max: 0, prealloc_files_max: 1, prealloc_file_bytes, ..Config::default() };
    let recycling = Config {
        recycled_files_max: context.rounds,
        recycled_bytes_min,
        prealloc_files_max: 0,
        ..Config::default()
    };
    let mut engines = [Engine::open(&dirs[0], preallocating)?, Engine::open(&dirs[1], recycling)?];
    for number in 0..rounds {
        let mut filled = BenchReplica::new(1_000_000 + number, payload_bytes);
        filled.create(&mut engines[1], false)?;
        filled.fill(&mut engines[1], context.payloads, capacity_frames)?;
        filled.delete(&mut engines[1])?;
    }
    let mut raw_file = RawFile::new(&context.dir, flushes * frame_bytes)?;
    let mut raw = Vec::new();
    let mut all_series =
        FileKind::ALL.map(|kind| Series { kind, rates: Vec::new(), syncs: 0, replicas: Vec::new() });
    // The first replica created with `expect_full` makes the store start preallocating files.
    BenchReplica::new(2_000_000, payload_bytes).create(&mut engines[0], true)?;
    for round in 0..rounds {
        let replica = BenchReplica::new(round, payload_bytes);
        let frames: Vec<_> = (0..flushes).map(|index| replica.frame(context.payloads, index)).collect();
        let (elapsed, ()) = timed(|| {
            for frame in &frames {
                raw_file.store(frame)?;
            }
            Ok(())
        })?;
        raw.push(rate(flushes, elapsed));
        for series in &mut all_series {
            let engine_index = usize::from(series.kind == FileKind::Recycled);
            series.measure(
                context,
                &mut engines[engine_index],
                &dirs[engine_index],
                round,
                payload_bytes,
                flushes,
            )?;
        }
    }
    drop(raw_file);
    drop(engines);
    for (engine_index, dir) in dirs.iter().enumerate() {
        let uses_engine = |series: &&Series| usize::from(series.kind == FileKind::Recycled) == engine_index;
        let mut replicas: Vec<_> =
            all_series.iter().filter(uses_engine).flat_map(|series| series.replicas.clone()).collect();
        if engine_index == 0 {
            replicas.push(BenchReplica::new(2_000_000, payload_bytes));
        }
        outcome.verified.push(check::read_back(dir, context.payloads, &replicas)?);
        fs::remove_dir_all(dir)?;
    }
    let kib = payload_bytes / 1024;
    for series in &all_series {
        let row =
            Row::new(Case::Append, format!("{kib} KiB, {}", series.kind.name()), "appends/s", &series.rates);
        let row = row.with_baseline(&series.rates, &raw).goal(GOAL).syncs(series.syncs, rounds * flushes);
        outcome.rows.push(row);
    }
    Ok(())
}

impl Series {
    /// Measures one round on a new replica with this kind of file.
    fn measure(
        &mut self,
        context: &Context<'_>,
        engine: &mut Engine,
        dir: &Path,
        round: u64,
        payload_bytes: usize,
        flushes: u64,
    ) -> anyhow::Result<()> {
        let expect_full = self.kind != FileKind::New;
        if self.kind == FileKind::Preallocated {
            engine.tick_until(|gauges| gauges.preallocated_files > 0)?;
        }
        let number = 3 * round + FileKind::ALL.iter().position(|kind| *kind == self.kind).unwrap_or(0) as u64;
        let mut replica = BenchReplica::new(number, payload_bytes);
        replica.create(engine, expect_full)?;
        engine.wait_idle()?;
        let log = dir.join(layout::log(replica.segment, Offset::ZERO).to_string());
        let (before, len) = (engine.counters().syncs, fs::metadata(&log)?.len());
        let (elapsed, ()) = timed(|| replica.fill_with(engine, context.payloads, flushes, 1))?;
        self.rates.push(rate(flushes, elapsed));
        self.syncs += engine.counters().syncs - before;
        let grown = fs::metadata(&log)?.len() > len;
        ensure!(grown != expect_full, "only a new file should grow during the measurement");
        self.replicas.push(replica);
        Ok(())
    }
}
