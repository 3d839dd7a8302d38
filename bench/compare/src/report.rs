//! Renders the results as a page with a chart. Every result is shown, whichever broker wins.

mod charts;
mod targets;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use load::{Stat, Table, ms, number};

use crate::results::Metric::{
    self, AddedMs, BackfillMbPerSecond, BesideP99Ms, ClientNanosPerByte, Deleted, DevicePerByte,
    DeviceReadPerByte, DiskMib, EndToEndP99Ms, EndToEndPauseMs, FsyncsPerRecord, Interference, JitPercent,
    KbPerWrite, LagSeconds, MbPerSecond, MemoryMib, MinMs, P50Ms, P99Ms, PauseMs, ReadPerSecond,
    RecordsPerSecond, ServerNanosPerByte, Steadiness, WritesPerSecond, WrittenMbPerSecond, WrittenPerByte,
};
use crate::results::{Entry, Missing, Outcome, Results};
use crate::workload::{Arm, Broker, Cell};

const NOT_RUN: &str = "not run";
const FAILED: &str = "failed";

/// Writes `performance/comparison.md` and `images/comparison.svg` under `docs`.
pub(crate) fn write(results: &Results, docs: &Path) -> anyhow::Result<()> {
    let images = docs.join("images");
    let pages = docs.join("performance");
    [&images, &pages].into_iter().try_for_each(fs::create_dir_all)?;
    fs::write(images.join("comparison.svg"), charts::overview(results).to_string())?;
    Ok(fs::write(pages.join("comparison.md"), page(results))?)
}

/// One round, on one line.
pub(crate) fn describe(cell: Cell, outcome: &Outcome) -> String {
    let figures = line(cell, |metric| outcome.figures.get(&metric).copied().map(number));
    if cell.shape().period > 0 { figures } else { format!("{figures}; each second {:?}", outcome.rates) }
}

/// All rounds of an arm, on one line.
pub(crate) fn summary(cell: Cell, entry: &Entry) -> String {
    match &entry.rounds {
        Ok(rounds) => format!("median: {}", line(cell, |metric| stat(rounds, metric).map(with_spread))),
        Err(Missing::Failed(error)) => format!("failed: {error}"),
        Err(Missing::NotMeasured(reason)) => format!("not measured: {reason}"),
    }
}

fn line(cell: Cell, figure: impl Fn(Metric) -> Option<String>) -> String {
    let mut parts = Vec::new();
    for &metric in columns(cell) {
        let (name, unit) = metric.label();
        parts.extend(figure(metric).map(|figure| format!("{name} {figure} {unit}")));
    }
    parts.join(", ")
}

fn page(results: &Results) -> String {
    use Cell::*;
    let page = format!(
        include_str!("report/page.txt"),
        cores = results.machine.cores,
        warnings = warnings(results),
        targets = targets::table(results),
        baseline = targets::rates_over_baseline(results),
        losses = losses(results),
        main = figures(results, &[Batches, Small, Keys64, Keys64Slow, Keys1000, Topics]),
        growing =
            figures(results, &[Full, FullVolume, FullQuarter, Paced, PacedQuarter, PacedLarge, Producers32]),
        lagging = figures(results, &[Lagging]),
        backfill = figures(results, &[Backfill, BackfillVolume, BackfillQuarter]),
        failover = figures(results, &[Failover]),
        cross_check = figures(results, &[Backlog, KafkaTools]),
        others = figures(results, &[Single, Latency, Transactions, WideTransactions]),
        machine = results.machine,
        fsync = number(ms(results.disk[0].latency.p50)),
        disk_mib = number(results.disk[1].per_second),
        builds = builds(results),
    );
    page + include_str!("../method.md")
}

/// The figures that the page shows for a cell.
fn columns(cell: Cell) -> &'static [Metric] {
    use Cell::*;
    match cell {
        Batches | Small | Keys64 | Keys64Slow | Keys1000 | Topics => &[
            RecordsPerSecond,
            Steadiness,
            P99Ms,
            EndToEndP99Ms,
            ServerNanosPerByte,
            WrittenPerByte,
            MemoryMib,
            Deleted,
            JitPercent,
        ],
        Full | FullVolume | FullQuarter | Paced | PacedQuarter | PacedLarge | Producers32 => &[
            MbPerSecond,
            P50Ms,
            P99Ms,
            ServerNanosPerByte,
            WritesPerSecond,
            KbPerWrite,
            WrittenMbPerSecond,
            WrittenPerByte,
            DevicePerByte,
            JitPercent,
        ],
        Lagging => &[MbPerSecond, LagSeconds, DeviceReadPerByte, P99Ms, MemoryMib],
        Backfill | BackfillVolume | BackfillQuarter => {
            &[MbPerSecond, P99Ms, BesideP99Ms, Interference, BackfillMbPerSecond, DeviceReadPerByte]
        }
        Failover => &[PauseMs, EndToEndPauseMs],
        Backlog | KafkaTools => &[RecordsPerSecond, ReadPerSecond],
        Single | Latency | Transactions | WideTransactions => {
            &[P50Ms, EndToEndP99Ms, FsyncsPerRecord, JitPercent]
        }
    }
}

fn warnings(results: &Results) -> String {
    let mut text = String::new();
    let planned = Cell::defaults();
    let done = planned.iter().filter(|&&cell| results.run(cell).is_some()).count();
    if done < planned.len() {
        text += &format!("**Only {done} of {} loads have run.**\n\n", planned.len());
    }
    if results.runs.iter().any(|run| run.is_short()) {
        text += "**† marks a provisional figure**, from a run with less time, warm-up or rounds than the method says.\n\n";
    }
    for run in &results.runs {
        let load = run.cell.label();
        if let Some(warm_up) = run.warm_up.filter(|warm_up| !warm_up.has_settled) {
            text += &format!(
                "**Kafka may not have been warm:** {load}: of {} warm-up rounds, no two in a row agreed.\n\n",
                warm_up.rounds
            );
        }
        for entry in &run.entries {
            let (heading, reason) = match &entry.rounds {
                Ok(_) => continue,
                Err(Missing::Failed(error)) => ("Failed", error),
                Err(Missing::NotMeasured(reason)) => ("Not measured", reason),
            };
            let reason = reason.replace(['\n', '`'], " ");
            text += &format!("**{heading}:** {load} ({}): `{reason:.120}`\n\n", entry.arm.label());
        }
    }
    text
}

/// Whether one of Kafka's arms has a better figure than `ours`, or delivered one where `ours` failed.
fn is_lost(results: &Results, cell: Cell, ours: Arm, metric: Metric) -> bool {
    let mut rivals =
        [Arm::Kafka, Arm::KafkaFsync].into_iter().flat_map(|arm| results.figure(cell, arm, metric));
    let is_better = |theirs: Stat| match results.figure(cell, ours, metric) {
        Ok(figure) => metric.is_worse(figure.median, theirs.median),
        Err(reason) => reason == FAILED,
    };
    let is_prescribed = metric == MbPerSecond && cell.shape().period > 0;
    ours.broker() == Broker::Malachi && metric.ranks() && !is_prescribed && rivals.any(is_better)
}

fn losses(results: &Results) -> String {
    let mut list = String::new();
    for cell in results.runs.iter().map(|run| run.cell) {
        let lost = columns(cell)
            .iter()
            .filter(|&&metric| cell.arms().iter().any(|&arm| is_lost(results, cell, arm, metric)));
        let names: Vec<&str> = lost.map(|metric| metric.label().0).collect();
        if !names.is_empty() {
            list += &format!("- {}: {}\n", cell.label(), names.join(", "));
        }
    }
    if list.is_empty() { "None among the measurements that have run.\n".into() } else { list }
}

/// One table for cells that have the same columns.
fn figures(results: &Results, cells: &[Cell]) -> String {
    let runs: Vec<_> = cells.iter().filter_map(|&cell| results.run(cell)).collect();
    if runs.is_empty() {
        return "Not run.\n".into();
    }
    let metrics = columns(cells[0]);
    let mut headings = vec!["load".to_owned(), "arm".to_owned()];
    headings
        .extend(metrics.iter().map(|metric| metric.label()).map(|(name, unit)| format!(">{name}, {unit}")));
    let mut table = Table::new(headings);
    for run in runs {
        let cell = run.cell;
        for (index, &Entry { arm, .. }) in run.entries.iter().enumerate() {
            let load = if index == 0 { cell.label() } else { "" };
            let mut row = vec![load.to_owned(), format!("{}{}", arm.label(), results.mark(cell))];
            row.extend(metrics.iter().map(|&metric| match results.figure(cell, arm, metric) {
                _ if metric == JitPercent && !arm.is_kafka() => String::new(),
                Ok(figure) if is_lost(results, cell, arm, metric) => format!("**{}**", with_spread(figure)),
                Ok(figure) => with_spread(figure),
                Err(reason) => reason.into(),
            }));
            table.row(row);
        }
    }
    table.to_string()
}

/// The median, and half the distance from the lowest round to the highest.
fn with_spread(stat: Stat) -> String {
    let percent = (50.0 * (stat.max - stat.min) / stat.median).round();
    let is_shown = percent.is_finite() && percent > 0.0;
    if is_shown { format!("{} ±{percent}%", number(stat.median)) } else { number(stat.median) }
}

/// `None` unless every round has the figure.
fn stat(rounds: &[Outcome], metric: Metric) -> Option<Stat> {
    rounds.iter().map(|round| round.figures.get(&metric).copied()).collect()
}

fn builds(results: &Results) -> String {
    let mut loads = BTreeMap::<String, BTreeSet<Cell>>::new();
    for run in &results.runs {
        for entry in run.entries.iter().filter(|entry| entry.rounds.is_ok()) {
            let build = match entry.arm.broker() {
                Broker::Kafka => entry.build.clone(),
                Broker::Baseline => format!("Baseline: {}", entry.build),
                Broker::Malachi => format!("{}, checkout `{}`", entry.build, run.checkout),
            };
            loads.entry(build).or_default().insert(run.cell);
        }
    }
    loads.iter().map(|(build, cells)| format!("- {build}: {} of the loads.\n", cells.len())).collect()
}

impl Results {
    fn rounds(&self, cell: Cell, arm: Arm) -> Result<&[Outcome], &'static str> {
        match &self.run(cell).and_then(|run| run.entry(arm)).ok_or(NOT_RUN)?.rounds {
            Ok(rounds) => Ok(rounds),
            Err(Missing::Failed(_)) => Err(FAILED),
            Err(Missing::NotMeasured(_)) => Err("not measured"),
        }
    }

    fn figure(&self, cell: Cell, arm: Arm, metric: Metric) -> Result<Stat, &'static str> {
        stat(self.rounds(cell, arm)?, metric).ok_or(NOT_RUN)
    }

    /// Divides within each round, where the machine's speed differs least.
    fn ratio(&self, cell: Cell, [ours, theirs]: [Arm; 2], metric: Metric) -> Result<Stat, &'static str> {
        let pairs = self.rounds(cell, ours)?.iter().zip(self.rounds(cell, theirs)?);
        let ratios =
            pairs.map(|(ours, theirs)| Some(ours.figures.get(&metric)? / theirs.figures.get(&metric)?));
        ratios.collect::<Option<Stat>>().ok_or(NOT_RUN)
    }

    fn has_baseline(&self) -> bool {
        self.runs.iter().flat_map(|run| &run.entries).any(|entry| entry.arm.broker() == Broker::Baseline)
    }

    /// The mark of a figure from a shortened run.
    fn mark(&self, cell: Cell) -> &'static str {
        if self.run(cell).is_some_and(|run| run.is_short()) { "†" } else { "" }
    }
}

impl Metric {
    /// Whether more is better.
    fn is_rate(self) -> bool {
        matches!(self, RecordsPerSecond | MbPerSecond | ReadPerSecond | BackfillMbPerSecond | Steadiness)
    }

    fn is_worse(self, value: f64, than: f64) -> bool {
        if self.is_rate() { value < than } else { value > than }
    }

    /// Whether the figure can be won or lost. The others explain another figure, or show that the run was fair.
    fn ranks(self) -> bool {
        let explains = matches!(self, Steadiness | KbPerWrite | WrittenMbPerSecond);
        !explains && !matches!(self, Deleted | JitPercent | FsyncsPerRecord | AddedMs | LagSeconds)
    }

    /// The name and the unit.
    fn label(self) -> (&'static str, &'static str) {
        match self {
            RecordsPerSecond => ("rate", "records/s"),
            MbPerSecond => ("rate", "MB/s"),
            ReadPerSecond => ("reading", "records/s"),
            Steadiness => ("steadiness", "ratio"),
            MinMs => ("minimum", "ms"),
            P50Ms => ("p50", "ms"),
            P99Ms => ("p99", "ms"),
            EndToEndP99Ms => ("end-to-end", "ms"),
            PauseMs => ("pause", "ms"),
            EndToEndPauseMs => ("consumers' pause", "ms"),
            ServerNanosPerByte => ("CPU", "ns/B"),
            ClientNanosPerByte => ("client CPU", "ns/B"),
            JitPercent => ("JIT", "%"),
            WrittenPerByte => ("written", "B/B"),
            WritesPerSecond => ("writes", "requests/s"),
            WrittenMbPerSecond => ("bandwidth", "MB/s"),
            KbPerWrite => ("size", "KB/request"),
            DevicePerByte => ("device", "B/B"),
            DeviceReadPerByte => ("read from disk", "B/B"),
            LagSeconds => ("lag", "s"),
            BesideP99Ms => ("p99 beside the reader", "ms"),
            Interference => ("rise of p99", "ratio"),
            BackfillMbPerSecond => ("reader", "MB/s"),
            MemoryMib => ("memory", "MiB"),
            Deleted => ("deleted", "ratio"),
            DiskMib => ("disk", "MiB"),
            FsyncsPerRecord => ("fsyncs", "per record"),
            AddedMs => ("added", "ms/fsync"),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
