//! Chooses the charts' panels. The choice is fixed, so it cannot depend on who wins.

use load::chart::{Bar, Chart, Panel};

use super::series::{Series, nodes_label};
use crate::results::Metric::{self, MemoryMib, P50Ms, P99Ms, PauseMs, RecordsPerSecond, StartMs};
use crate::results::Results;
use crate::workload::Cell::{self, Batches, CatchUp, Latency, Lifecycle, Single, Small, Topics};
use crate::workload::{Arm, System};

/// The README's chart: every load on the largest cluster.
pub(super) fn overview(results: &Results) -> Chart {
    let nodes = results.cluster_sizes().pop_last().unwrap_or(1);
    let throughput = [Single, Small, Batches, Topics].map(|cell| (cell, RecordsPerSecond));
    let others =
        [(Latency, P99Ms), (CatchUp, RecordsPerSecond), (Lifecycle, PauseMs), (Lifecycle, MemoryMib)];
    let panels = throughput.into_iter().chain(others).filter_map(|(cell, metric)| {
        let mut panel = panel(&results.series(cell, nodes), metric)?;
        panel.bars.retain(|bar| bar.label != Arm::MalachiAgain.label());
        Some(panel)
    });
    chart(results, &format!("Malachi beside Kafka and NATS, {}", nodes_label(nodes)), panels.collect())
}

/// The page's charts by name, with the cluster sizes side by side.
pub(super) fn details(results: &Results) -> [(&'static str, Chart); 3] {
    let at_each_size = |&(cell, metric): &(Cell, Metric)| {
        results.all_series(cell).filter_map(move |series| {
            let panel = panel(&series, metric)?;
            Some(Panel { title: format!("{}, {}", panel.title, nodes_label(series.nodes)), ..panel })
        })
    };
    let of =
        |title, rows: &[(Cell, Metric)]| chart(results, title, rows.iter().flat_map(at_each_size).collect());
    let throughput = [Single, Small, Batches, Topics, CatchUp].map(|cell| (cell, RecordsPerSecond));
    [
        ("throughput", of("Throughput", &throughput)),
        ("latency", of("Latency", &[(Latency, P50Ms), (Latency, P99Ms), (Small, P99Ms)])),
        ("operations", of("Operations", &[StartMs, MemoryMib, PauseMs].map(|metric| (Lifecycle, metric)))),
    ]
}

fn chart(results: &Results, title: &str, panels: Vec<Panel>) -> Chart {
    let subtitle = format!(
        "Nodes and clients share {} cores and one disk. Solid bars acknowledge after fsync, and faded bars \
         before it. Bars show the median, whiskers the best and worst round. Each panel has its own scale.",
        results.machine.cores
    );
    Chart { title: title.into(), subtitle, columns: 2, panels }
}

/// `None` if no arm has the figure.
fn panel(series: &Series<'_>, metric: Metric) -> Option<Panel> {
    let bar = |arm: Arm| {
        let colour = match arm.system() {
            System::Malachi => 0,
            System::Kafka => 1,
            System::Nats => 2,
        };
        Bar { label: arm.label().into(), value: series.stat(arm, metric), colour, pale: !arm.fsyncs() }
    };
    let (title, unit) = match metric {
        StartMs => ("Start-up time", "ms"),
        MemoryMib => ("Memory at rest", "MiB per node"),
        PauseMs => ("Pause after a killed leader", "ms"),
        _ if series.cell == Small => ("Single small records on 64 connections", metric.label()),
        _ => (series.cell.label(), metric.label()),
    };
    let unit = format!("{unit}; {} is better", if metric.higher_is_better() { "higher" } else { "lower" });
    let bars = series.arms().into_iter().map(bar).collect();
    series.metrics().contains(&metric).then(|| Panel { title: title.into(), unit, bars })
}
