//! Renders the results as a page with a chart. Every result is shown, whichever broker wins.

mod charts;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use clap::ValueEnum as _;
use load::{Table, ms, number};

use crate::results::Metric::{
    self, AddedMs, ClientNanosPerByte, Deleted, DeviceBytesPerByte, DiskMib, EndToEndP99Ms, EndToEndPauseMs,
    FsyncsPerRecord, JitPercent, MemoryMib, MinMs, P50Ms, P99Ms, PauseMs, ReadPerSecond, RecordsPerSecond,
    ServerNanosPerByte,
};
use crate::results::{Entry, Outcome, Results};
use crate::workload::{Arm, Cell};

/// A bound on Malachi's figure divided by a rival's: a minimum for a rate, and otherwise a maximum.
type Target = (Arm, Metric, f64);
const TARGETS: [Target; 5] = [
    (Arm::KafkaFsync, RecordsPerSecond, 2.0),
    (Arm::KafkaFsync, P99Ms, 1.0),
    (Arm::Kafka, RecordsPerSecond, 1.0),
    (Arm::Kafka, ServerNanosPerByte, 0.5),
    (Arm::Kafka, MemoryMib, 0.2),
];
const PAUSE_TARGET: Target = (Arm::Kafka, PauseMs, 0.2);
const NATIVE_TARGET: Target = (Arm::Malachi, EndToEndP99Ms, 1.2);
const NOT_RUN: &str = "not run";

/// Writes `performance/comparison.md` and `images/comparison.svg` under `docs`.
pub(crate) fn write(results: &Results, docs: &Path) -> anyhow::Result<()> {
    let images = docs.join("images");
    let pages = docs.join("performance");
    [&images, &pages].into_iter().try_for_each(fs::create_dir_all)?;
    fs::write(images.join("comparison.svg"), charts::overview(results).to_string())?;
    Ok(fs::write(pages.join("comparison.md"), page(results))?)
}

fn page(results: &Results) -> String {
    let page = format!(
        include_str!("report/page.txt"),
        cores = results.machine.cores,
        warnings = warnings(results),
        targets = targets(results),
        pause = verdict(results, Cell::Failover, Arm::Malachi, PAUSE_TARGET),
        native = verdict(results, Cell::Keys1000, Arm::Native, NATIVE_TARGET),
        losses = losses(results),
        main = figures(results, &Cell::MAIN),
        slow = figures(results, &Cell::SLOW),
        single = figures(results, &[Cell::Single, Cell::SingleSlow]),
        failover = figures(results, &[Cell::Failover]),
        cross_check = figures(results, &[Cell::Backlog, Cell::KafkaTools]),
        others = figures(results, &[Cell::Latency, Cell::Transactions, Cell::WideTransactions]),
        machine = results.machine,
        fsync = number(ms(results.disk[0].latency.p50)),
        disk_mib = number(results.disk[1].per_second),
        builds = builds(results),
    );
    page + include_str!("../method.md")
}

/// The figures that the page shows for a cell.
fn columns(cell: Cell) -> &'static [Metric] {
    match cell {
        Cell::Failover => &[PauseMs, EndToEndPauseMs],
        Cell::Backlog | Cell::KafkaTools => &[RecordsPerSecond, ReadPerSecond],
        Cell::Single | Cell::SingleSlow => &[MinMs, P50Ms, FsyncsPerRecord, AddedMs],
        Cell::Latency | Cell::Transactions | Cell::WideTransactions => &[P50Ms, EndToEndP99Ms, JitPercent],
        _ => &[
            RecordsPerSecond,
            P99Ms,
            EndToEndP99Ms,
            ServerNanosPerByte,
            DeviceBytesPerByte,
            MemoryMib,
            Deleted,
            JitPercent,
        ],
    }
}

fn warnings(results: &Results) -> String {
    let planned: usize = Cell::value_variants().iter().map(|cell| cell.arms().len()).sum();
    let mut text = String::new();
    if results.entries.len() < planned {
        text += &format!("**Only {} of {planned} measurements have run.**\n\n", results.entries.len());
    }
    let short = results.entries.iter().filter(|entry| entry.is_short());
    if let Some(seconds) = short.map(|entry| entry.effort.seconds).min() {
        text += &format!(
            "**† marks a provisional figure**, from a run with less time (the shortest had {seconds} s), warm-up or \
             retention than the method says.\n\n"
        );
    }
    for Entry { cell, arm, outcome, .. } in &results.entries {
        if let Err(error) = outcome {
            let error = error.replace(['\n', '`'], " ");
            text += &format!("**Failed:** {} ({}): `{error:.120}`\n\n", cell.label(), arm.label());
        }
    }
    text
}

fn targets(results: &Results) -> Table {
    let headings = TARGETS.map(|(rival, metric, bound)| {
        format!(
            "{}: {} {} {bound}",
            rival.label(),
            metric.label().0,
            if metric.is_rate() { "≥" } else { "≤" }
        )
    });
    let mut table = Table::new(["load".to_owned()].into_iter().chain(headings));
    for (cells, ours) in [(Cell::MAIN, Arm::Malachi), (Cell::SLOW, Arm::Malachi), (Cell::MAIN, Arm::Native)] {
        for cell in cells {
            let label = cell.label() + if ours == Arm::Native { ", native" } else { "" };
            table.row([label].into_iter().chain(TARGETS.map(|target| verdict(results, cell, ours, target))));
        }
    }
    table
}

fn verdict(results: &Results, cell: Cell, ours: Arm, (rival, metric, bound): Target) -> String {
    match [ours, rival].map(|arm| results.figure(cell, arm, metric)) {
        [Ok(figure), Ok(theirs)] => {
            let word = if metric.is_worse(figure / theirs, bound) { "**missed**" } else { "met" };
            format!("{word}: {}{}", number(figure / theirs), results.mark(cell, &[ours, rival]))
        }
        [Err(reason), _] | [_, Err(reason)] => reason.into(),
    }
}

/// Whether one of Kafka's arms has a better figure than `ours`, or delivered one where `ours` failed.
fn is_lost(results: &Results, cell: Cell, ours: Arm, metric: Metric) -> bool {
    let mut rivals =
        [Arm::Kafka, Arm::KafkaFsync].into_iter().flat_map(|arm| results.figure(cell, arm, metric));
    let is_better = |theirs| match results.figure(cell, ours, metric) {
        Ok(figure) => metric.is_worse(figure, theirs),
        Err(reason) => reason != NOT_RUN,
    };
    !ours.is_kafka() && metric.ranks() && rivals.any(is_better)
}

fn losses(results: &Results) -> String {
    let mut list = String::new();
    for &cell in Cell::value_variants() {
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
    let metrics = columns(cells[0]);
    let has_trend = cells[0].shape().segment > 0;
    let mut headings = vec!["load".to_owned(), "arm".to_owned()];
    headings
        .extend(metrics.iter().map(|metric| metric.label()).map(|(name, unit)| format!(">{name}, {unit}")));
    headings.extend(has_trend.then(|| "trend".to_owned()));
    let mut table = Table::new(headings);
    let mut previous = None;
    for entry in cells.iter().flat_map(|&cell| results.entries.iter().filter(move |entry| entry.cell == cell))
    {
        let &Entry { cell, arm, .. } = entry;
        let load = if previous.replace(cell) == Some(cell) { String::new() } else { cell.label() };
        let mut row = vec![load, format!("{}{}", arm.label(), results.mark(cell, &[arm]))];
        row.extend(metrics.iter().map(|&metric| match results.figure(cell, arm, metric) {
            _ if metric == JitPercent && !arm.is_kafka() => String::new(),
            Ok(figure) if is_lost(results, cell, arm, metric) => format!("**{}**", number(figure)),
            Ok(figure) => number(figure),
            Err(reason) => reason.into(),
        }));
        row.extend(entry.outcome.iter().filter(|_| has_trend).map(trend));
        table.row(row);
    }
    if previous.is_some() { table.to_string() } else { "Not run.\n".into() }
}

/// The rate in up to ten consecutive parts of a measurement.
fn parts(outcome: &Outcome) -> impl Iterator<Item = f64> {
    let parts = outcome.rates.chunks(outcome.rates.len().div_ceil(10).max(1));
    parts.map(|part| part.iter().sum::<u64>() as f64 / part.len() as f64)
}

fn trend(outcome: &Outcome) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let peak = parts(outcome).fold(1.0, f64::max);
    parts(outcome).map(|rate| BARS[((rate / peak * 8.0).round() as usize).saturating_sub(1)]).collect()
}

fn builds(results: &Results) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    for entry in results.entries.iter().filter(|entry| entry.outcome.is_ok()) {
        *counts.entry(&entry.build).or_default() += 1;
    }
    counts.iter().map(|(build, count)| format!("- {build}: {count} of the measurements.\n")).collect()
}

impl Results {
    fn outcome(&self, cell: Cell, arm: Arm) -> Result<&Outcome, &'static str> {
        self.get(cell, arm).ok_or(NOT_RUN)?.outcome.as_ref().map_err(|_| "failed")
    }

    fn figure(&self, cell: Cell, arm: Arm, metric: Metric) -> Result<f64, &'static str> {
        self.outcome(cell, arm)?.figures.get(&metric).copied().ok_or(NOT_RUN)
    }

    /// The mark of a figure that depends on a shortened run.
    fn mark(&self, cell: Cell, arms: &[Arm]) -> &'static str {
        if arms.iter().filter_map(|&arm| self.get(cell, arm)).any(Entry::is_short) { "†" } else { "" }
    }
}

impl Metric {
    fn is_rate(self) -> bool {
        matches!(self, RecordsPerSecond | ReadPerSecond)
    }

    fn is_worse(self, value: f64, than: f64) -> bool {
        if self.is_rate() { value < than } else { value > than }
    }

    /// Whether the figure can be won or lost. The others only show that the run was fair.
    fn ranks(self) -> bool {
        !matches!(self, Deleted | JitPercent | FsyncsPerRecord | AddedMs)
    }

    /// The name and the unit.
    fn label(self) -> (&'static str, &'static str) {
        match self {
            RecordsPerSecond => ("rate", "records/s"),
            ReadPerSecond => ("reading", "records/s"),
            MinMs => ("minimum", "ms"),
            P50Ms => ("p50", "ms"),
            P99Ms => ("p99", "ms"),
            EndToEndP99Ms => ("end-to-end", "ms"),
            PauseMs => ("pause", "ms"),
            EndToEndPauseMs => ("consumers' pause", "ms"),
            ServerNanosPerByte => ("CPU", "ns/B"),
            ClientNanosPerByte => ("client CPU", "ns/B"),
            JitPercent => ("JIT", "%"),
            DeviceBytesPerByte => ("device", "B/B"),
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
