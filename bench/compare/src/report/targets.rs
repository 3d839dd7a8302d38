//! The targets: few, and only those that a user would notice.

use load::{Stat, Table, number};

use crate::results::Metric::{
    self, DeviceReadPerByte, Interference, MbPerSecond, P99Ms, PauseMs, RecordsPerSecond, ServerNanosPerByte,
    Steadiness, WrittenPerByte,
};
use crate::results::Results;
use crate::workload::{Arm, Cell, Volume};

/// A bound on a figure: a minimum if more is better, and otherwise a maximum.
struct Target {
    cell: Cell,
    arm: Arm,
    metric: Metric,
    /// The arm whose figure divides ours.
    over: Option<Arm>,
    bound: f64,
}

impl Target {
    const fn new(cell: Cell, metric: Metric, bound: f64) -> Self {
        Self { cell, arm: Arm::Malachi, metric, over: None, bound }
    }

    const fn over_kafka(cell: Cell, metric: Metric, bound: f64) -> Self {
        Self { over: Some(Arm::Kafka), ..Self::new(cell, metric, bound) }
    }

    /// The same target for the baseline.
    fn before(&self) -> Self {
        Self { arm: self.arm.before(), over: self.over.map(Arm::before), ..*self }
    }

    fn figure(&self, results: &Results) -> Result<Stat, &'static str> {
        match self.over {
            Some(rival) => results.ratio(self.cell, [self.arm, rival], self.metric),
            None => results.figure(self.cell, self.arm, self.metric),
        }
    }

    fn label(&self) -> String {
        let (name, unit) = self.metric.label();
        let client = if self.arm.is_native() { ", native" } else { "" };
        let unit = match self.over {
            Some(Arm::Kafka) => "over Kafka's",
            Some(_) => "over the Java client's",
            None => unit,
        };
        format!("{}{client}: {name}, {unit}", self.cell.label())
    }
}

const TARGETS: [Target; 15] = [
    Target::over_kafka(Cell::Batches, RecordsPerSecond, 1.0),
    Target::over_kafka(Cell::Small, RecordsPerSecond, 1.0),
    Target::over_kafka(Cell::Keys64, RecordsPerSecond, 1.0),
    Target::over_kafka(Cell::Failover, PauseMs, 0.2),
    Target::new(Cell::FullQuarter, MbPerSecond, 0.75 * Volume::QUARTER.bytes as f64 / 1e6),
    Target::new(Cell::Paced, WrittenPerByte, 2.2),
    Target::new(Cell::PacedLarge, WrittenPerByte, 1.1),
    // A quarter of the 460 ms of version 0.5.
    Target::new(Cell::PacedQuarter, P99Ms, 115.0),
    Target::new(Cell::Lagging, DeviceReadPerByte, 0.01),
    Target::new(Cell::Backfill, Interference, 2.0),
    Target::new(Cell::BackfillQuarter, Interference, 2.0),
    Target::over_kafka(Cell::Paced, ServerNanosPerByte, 0.5),
    Target::over_kafka(Cell::Producers32, ServerNanosPerByte, 0.5),
    Target { arm: Arm::Native, ..Target::new(Cell::Keys64, Steadiness, 0.9) },
    Target { arm: Arm::Native, over: Some(Arm::Malachi), ..Target::new(Cell::Keys64, RecordsPerSecond, 1.0) },
];

pub(super) fn table(results: &Results) -> Table {
    let has_baseline = results.has_baseline();
    let mut headings = vec!["measurement", ">target", "Malachi"];
    headings.extend(has_baseline.then_some("baseline"));
    let mut table = Table::new(headings);
    for target in &TARGETS {
        let sign = if target.metric.is_rate() { "≥" } else { "≤" };
        let verdict = target.figure(results).map_or_else(String::from, |figure| {
            let is_missed = target.metric.is_worse(figure.median, target.bound);
            format!("{}: {figure}{}", if is_missed { "**missed**" } else { "met" }, results.mark(target.cell))
        });
        let mut row = vec![target.label(), format!("{sign} {}", number(target.bound)), verdict];
        if has_baseline {
            row.push(target.before().figure(results).map_or_else(String::from, |figure| figure.to_string()));
        }
        table.row(row);
    }
    table
}

/// Shows whether a rate at full speed has fallen since the baseline. Empty without one.
pub(super) fn rates_over_baseline(results: &Results) -> String {
    if !results.has_baseline() {
        return String::new();
    }
    let mut table = Table::new(["load", "arm", "rate, over the baseline's"]);
    for run in results.runs.iter().filter(|run| run.cell.shape().period == 0) {
        for arm in [Arm::Malachi, Arm::Native] {
            if let Ok(ratio) = results.ratio(run.cell, [arm, arm.before()], RecordsPerSecond) {
                table.row([run.cell.label(), arm.label(), &format!("{ratio}{}", results.mark(run.cell))]);
            }
        }
    }
    format!("*Baseline* is an older build of Malachi, which took its turns in the same run.\n\n{table}\n")
}
