//! The benchmark cases and their runner.

mod active;
mod append;
mod group;
mod many;
mod scan;
mod sealed;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use load::Machine;
use serde::Serialize;

use crate::check::Verified;
use crate::payload::Payloads;
use crate::report::{Report, Row};

/// A selectable benchmark case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Case {
    /// The cost of idle replicas. Runs first, because memory freed by other cases would hide it.
    Idle,
    /// One durable append at a time.
    Append,
    /// Group commit: one appender compared with many concurrent ones.
    Group,
    /// Many segments compared with one.
    Many,
    /// Recovery, verification and reading of cached data.
    Scan,
}

impl Case {
    /// Every case, in the order they run.
    pub const ALL: [Self; 5] = [Self::Idle, Self::Append, Self::Group, Self::Many, Self::Scan];

    /// The name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Append => "append",
            Self::Group => "group",
            Self::Many => "many",
            Self::Scan => "scan",
        }
    }
}

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The working directory, created if missing. Existing contents are left alone.
    pub dir: PathBuf,
    /// Runs a smoke test, whose results are not meaningful.
    pub quick: bool,
    /// Rounds of each measurement.
    pub rounds: usize,
    pub cases: Vec<Case>,
}

#[derive(Debug)]
struct Context<'a> {
    dir: PathBuf,
    payloads: &'a Payloads,
    rounds: usize,
    quick: bool,
}

impl Context<'_> {
    /// Picks the workload size for a full or a quick run.
    fn amount(&self, full: u64, quick: u64) -> u64 {
        if self.quick { quick } else { full }
    }
}

#[derive(Debug, Default)]
struct Outcome {
    rows: Vec<Row>,
    verified: Vec<Verified>,
}

/// Runs the plan, calling `on_case` with each case's name as it starts.
///
/// # Errors
///
/// Fails on an I/O error, or if acknowledged data is not read back unchanged.
pub fn run(plan: &Plan, on_case: &mut dyn FnMut(&str)) -> anyhow::Result<Report> {
    std::fs::create_dir_all(&plan.dir).with_context(|| format!("creating {}", plan.dir.display()))?;
    let machine = Machine::detect(&plan.dir);
    let mut lengths = vec![group::PAYLOAD_BYTES, many::PAYLOAD_BYTES, sealed::PAYLOAD_BYTES];
    lengths.extend(append::PAYLOADS);
    lengths.extend(scan::PAYLOADS);
    let payloads = Payloads::new(&lengths);
    let mut report = Report {
        machine,
        quick: plan.quick,
        rounds: plan.rounds,
        rows: Vec::new(),
        verified_batches: 0,
        verified_bytes: 0,
    };
    for case in Case::ALL.into_iter().filter(|case| plan.cases.contains(case)) {
        on_case(case.name());
        let scratch = Scratch::new(&plan.dir, case.name())?;
        let context = Context {
            dir: scratch.dir.clone(),
            payloads: &payloads,
            rounds: plan.rounds.max(1),
            quick: plan.quick,
        };
        let outcome = match case {
            Case::Idle => sealed::run(&context),
            Case::Append => append::run(&context),
            Case::Group => group::run(&context),
            Case::Many => many::run(&context),
            Case::Scan => scan::run(&context),
        };
        let outcome = outcome.with_context(|| format!("case {}", case.name()))?;
        report.rows.extend(outcome.rows);
        report.verified_batches += outcome.verified.iter().map(|verified| verified.batches).sum::<u64>();
        report.verified_bytes += outcome.verified.iter().map(|verified| verified.bytes).sum::<u64>();
    }
    Ok(report)
}

/// A temporary directory that is removed on drop.
#[derive(Debug)]
pub(crate) struct Scratch {
    pub(crate) dir: PathBuf,
}

impl Scratch {
    pub(crate) fn new(parent: &Path, case: &str) -> anyhow::Result<Self> {
        let dir = parent.join(format!("malachi-bench-{case}-{}", std::process::id()));
        // Fails if the directory exists, so that unrelated files are never measured or deleted.
        std::fs::create_dir(&dir).with_context(|| format!("creating {}", dir.display()))?;
        Ok(Self { dir })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A failed cleanup does not invalidate the results.
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// Runs `work` and returns its duration and result.
fn timed<T>(work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(Duration, T)> {
    let started = Instant::now();
    let result = work()?;
    Ok((started.elapsed(), result))
}

/// Operations per second.
fn rate(operations: u64, elapsed: Duration) -> f64 {
    // Small enough to be exact in an f64.
    #[allow(clippy::cast_precision_loss)]
    let operations = operations as f64;
    operations / elapsed.as_secs_f64()
}
