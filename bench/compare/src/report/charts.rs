//! Chooses the chart's panels. The choice is fixed, so it cannot depend on who wins.

use load::chart::{Bar, Chart, Panel};

use crate::results::Metric::{
    self, MbPerSecond, MemoryMib, PauseMs, RecordsPerSecond, ServerNanosPerByte, WrittenPerByte,
};
use crate::results::{Results, Run};
use crate::workload::{Arm, Broker, Cell};

const PANELS: [(Cell, Metric); 10] = [
    (Cell::Batches, RecordsPerSecond),
    (Cell::Small, RecordsPerSecond),
    (Cell::Keys64, RecordsPerSecond),
    (Cell::Keys1000, RecordsPerSecond),
    (Cell::Full, MbPerSecond),
    (Cell::Failover, PauseMs),
    (Cell::Paced, ServerNanosPerByte),
    (Cell::Paced, WrittenPerByte),
    (Cell::Batches, ServerNanosPerByte),
    (Cell::Batches, MemoryMib),
];

pub(super) fn overview(results: &Results) -> Chart {
    let panels = PANELS.into_iter().map(|(cell, metric)| panel(results, cell, metric)).collect();
    let subtitle = format!(
        "Nodes and clients share {} cores and one disk. All but \"native\" use Kafka's Java client. Solid bars \
         acknowledge after fsync. Whiskers show the lowest and highest round.{}",
        results.machine.cores,
        if results.runs.iter().any(Run::is_short) { " † marks a shortened, provisional run." } else { "" }
    );
    Chart { title: "Malachi beside Kafka, on three nodes".into(), subtitle, columns: 2, panels }
}

fn panel(results: &Results, cell: Cell, metric: Metric) -> Panel {
    let bar = |&arm: &Arm| Bar {
        label: format!("{}{}", arm.label(), results.mark(cell)),
        value: results.figure(cell, arm, metric).map_err(String::from),
        colour: arm.is_kafka().into(),
        pale: !arm.fsyncs(),
    };
    let (name, unit) = metric.label();
    Panel {
        title: format!("{}: {name}", cell.label()),
        unit: format!("{unit}; {} is better", if metric.is_rate() { "higher" } else { "lower" }),
        bars: cell.arms().iter().filter(|arm| arm.broker() != Broker::Baseline).map(bar).collect(),
    }
}
