//! Chooses the chart's panels. The choice is fixed, so it cannot depend on who wins.

use load::Stat;
use load::chart::{Bar, Chart, Panel};

use super::parts;
use crate::results::Metric::{self, MemoryMib, PauseMs, RecordsPerSecond, ServerNanosPerByte};
use crate::results::{Entry, Results};
use crate::workload::{Arm, Cell};

pub(super) fn overview(results: &Results) -> Chart {
    let rates = Cell::MAIN.map(|cell| (cell, RecordsPerSecond));
    let others = [(Cell::Failover, PauseMs), (Cell::Batches, ServerNanosPerByte), (Cell::Batches, MemoryMib)];
    let panels = rates.into_iter().chain(others).map(|(cell, metric)| panel(results, cell, metric)).collect();
    let subtitle = format!(
        "Nodes and clients share {} cores and one disk. All but \"native\" use Kafka's Java client. Solid bars \
         acknowledge after fsync. Whiskers show the slowest and fastest part of the run.{}",
        results.machine.cores,
        if results.entries.iter().any(Entry::is_short) {
            " † marks a shortened, provisional run."
        } else {
            ""
        }
    );
    Chart { title: "Malachi beside Kafka, on three nodes".into(), subtitle, columns: 2, panels }
}

fn panel(results: &Results, cell: Cell, metric: Metric) -> Panel {
    let bar = |&arm: &Arm| {
        let rates = results.outcome(cell, arm).into_iter().filter(|_| metric.is_rate()).flat_map(parts);
        let stat = |figure| Stat { median: figure, ..rates.chain([figure]).collect() };
        Bar {
            label: format!("{}{}", arm.label(), results.mark(cell, &[arm])),
            value: results.figure(cell, arm, metric).map(stat).map_err(String::from),
            colour: arm.is_kafka().into(),
            pale: !arm.fsyncs(),
        }
    };
    let (name, unit) = metric.label();
    Panel {
        title: format!("{}: {name}", cell.label()),
        unit: format!("{unit}; {} is better", if metric.is_rate() { "higher" } else { "lower" }),
        bars: cell.arms().iter().map(bar).collect(),
    }
}
