//! Renders the results as a page with charts. Every result is shown, whichever system wins.

mod charts;
mod series;

use std::fs;
use std::path::Path;

use clap::ValueEnum;
use load::{Table, ms, number};

use self::series::{Series, nodes_label};
use crate::results::{Metric, Results};
use crate::workload::{Arm, Cell, System};

const CONCURRENT: &[Cell] = &[Cell::Small, Cell::Batches, Cell::Topics];
const DURABLE_RIVALS: &[Arm] = &[Arm::KafkaFsync, Arm::NatsFsync];
/// Bounds on Malachi's figure divided by a rival's: a minimum for throughput, and otherwise a maximum.
type Target = (&'static [Arm], &'static [Cell], Metric, f64);
const TARGETS: [Target; 6] = [
    (DURABLE_RIVALS, CONCURRENT, Metric::RecordsPerSecond, 2.0),
    (DURABLE_RIVALS, &[Cell::Small, Cell::Batches, Cell::Topics, Cell::Latency], Metric::P99Ms, 1.0),
    (&[Arm::Kafka], &[Cell::Small, Cell::Topics], Metric::RecordsPerSecond, 1.0),
    (&[Arm::Kafka], &[Cell::Batches], Metric::RecordsPerSecond, 0.8),
    (&[Arm::Kafka], &[Cell::Lifecycle], Metric::MemoryMib, 0.2),
    (&[Arm::Kafka], &[Cell::Lifecycle], Metric::PauseMs, 0.2),
];
const KAFKA_CLIENT_TARGETS: [Target; 3] = [
    (&[Arm::KafkaFsync], CONCURRENT, Metric::RecordsPerSecond, 1.5),
    (&[Arm::Kafka], &[Cell::CatchUp], Metric::RecordsPerSecond, 0.9),
    (&[Arm::KafkaFsync], &[Cell::Transactions, Cell::WideTransactions], Metric::TransactionsPerSecond, 1.0),
];

/// Writes `performance/comparison.md` and `images/comparison*.svg` under `docs`.
pub(crate) fn write(results: &Results, docs: &Path) -> anyhow::Result<()> {
    let (images, pages) = (docs.join("images"), docs.join("performance"));
    [&images, &pages].into_iter().try_for_each(fs::create_dir_all)?;
    fs::write(images.join("comparison.svg"), charts::overview(results).to_string())?;
    let mut links = String::new();
    for (name, chart) in charts::details(results).iter().filter(|(_, chart)| !chart.panels.is_empty()) {
        fs::write(images.join(format!("comparison-{name}.svg")), chart.to_string())?;
        links += &format!("![{}](../images/comparison-{name}.svg)\n\n", chart.title);
    }
    let (rounds, disk) = (results.rounds(), results.disk);
    let mut versions = Table::new(["system", "versions"]);
    results.versions.iter().for_each(|(system, version)| versions.row([system, version]));
    let mut verdicts = targets(results, Arm::Malachi, &TARGETS).to_string();
    if results.entries.iter().any(|entry| entry.arm == Arm::MalachiKafka) {
        let table = targets(results, Arm::MalachiKafka, &KAFKA_CLIENT_TARGETS);
        verdicts += &format!("\nWith Kafka's client on both brokers (*Malachi, Java*):\n\n{table}");
    }
    let page = format!(
        include_str!("report/page.txt"),
        cores = results.machine.cores,
        warning =
            if rounds < 3 { "**With fewer than three rounds, these figures mean little.**\n\n" } else { "" },
        charts = links,
        targets = verdicts,
        losses = losses(results),
        figures = Cell::value_variants().iter().map(|&cell| figures(results, cell)).collect::<String>(),
        machine = results.machine,
        fsync_p50 = number(ms(disk[0].latency.p50)),
        fsync_p99 = number(ms(disk[0].latency.p99)),
        disk_mib = number(disk[1].per_second),
        rounds = rounds,
        seconds = results.seconds,
        warm_up = results.jvm_warm_up_seconds,
        versions = versions,
    );
    Ok(fs::write(pages.join("comparison.md"), page + include_str!("../method.md"))?)
}

fn targets(results: &Results, ours: Arm, targets: &[Target]) -> Table {
    let sizes = results.cluster_sizes();
    let headings = ["against", "load", "figure", "target"].map(String::from).into_iter();
    let mut table = Table::new(headings.chain(sizes.iter().copied().map(nodes_label)));
    for &(rivals, cells, metric, bound) in targets {
        let target = format!("{} {bound}", if metric.higher_is_better() { "≥" } else { "≤" });
        for (&rival, &cell) in rivals.iter().flat_map(|rival| cells.iter().map(move |cell| (rival, cell))) {
            let verdict = |&nodes: &usize| match results.series(cell, nodes).ratio([ours, rival], metric) {
                Ok(ratio) if metric.is_worse(ratio.median, bound) => format!("**missed**: {ratio}"),
                Ok(ratio) => format!("met: {ratio}"),
                Err(reason) => reason,
            };
            let labels = [rival.label(), cell.label(), metric.label(), &target].map(String::from);
            table.row(labels.into_iter().chain(sizes.iter().map(verdict)));
        }
    }
    table
}

/// Every figure in which a rival is better, by any margin, or which only Malachi failed to deliver.
fn losses(results: &Results) -> Table {
    let mut table =
        Table::new(["load", ">nodes", "figure", "to systems with fsync", "to systems without", ">noise"]);
    for series in Cell::value_variants().iter().flat_map(|&cell| results.all_series(cell)) {
        for metric in series.metrics().into_iter().filter(|metric| metric.ranks(series.cell)) {
            let loss = |arm: Arm| {
                series.stat(arm, metric).ok()?;
                let margin = match series.ratio([series.cell.ours(), arm], metric) {
                    Ok(ratio) => metric.is_worse(ratio.median, 1.0).then(|| number(ratio.median))?,
                    Err(reason) => format!("({reason})"),
                };
                Some(format!("{} {margin}", arm.system().name()))
            };
            let [durable, relaxed] = [true, false].map(|fsyncs| {
                let is_listed = |arm: &Arm| arm.system() != System::Malachi && arm.fsyncs() == fsyncs;
                series.arms().into_iter().filter(is_listed).filter_map(loss).collect::<Vec<_>>().join(", ")
            });
            if !(durable.is_empty() && relaxed.is_empty()) {
                let (nodes, noise) = (series.nodes.to_string(), ratio(&series, Arm::MalachiAgain, metric));
                table.row([series.cell.label(), &nodes, metric.label(), &durable, &relaxed, &noise]);
            }
        }
    }
    table
}

/// One cell's section, with a table for each cluster size. Empty if the cell did not run.
fn figures(results: &Results, cell: Cell) -> String {
    let mut tables = String::new();
    for series in results.all_series(cell) {
        let metrics = series.metrics();
        let main = metrics.iter().copied().find(|metric| metric.ranks(cell) && cell != Cell::Lifecycle);
        let mut headings = vec![nodes_label(series.nodes)];
        headings.extend(metrics.iter().map(|metric| format!(">{}", metric.label())));
        headings.extend(main.map(|metric| format!(">ratio of {}", metric.label())));
        let (mut table, mut failures) = (Table::new(headings), String::new());
        for arm in series.arms() {
            let mut row = vec![arm.label().to_owned()];
            row.extend(metrics.iter().map(|&metric| match series.stat(arm, metric) {
                Ok(stat) if metric.ranks(cell) && metric != Metric::ServerMicros => stat.to_string(),
                Ok(stat) => number(stat.median),
                Err(_) if metric == Metric::JitPercent => String::new(),
                Err(reason) => reason,
            }));
            row.extend(main.filter(|_| arm != cell.ours()).map(|metric| ratio(&series, arm, metric)));
            table.row(row);
            if let Some((round, error)) = series.failure(arm) {
                let error = error.replace(['\n', '`'], " ");
                failures += &format!("{}: round {} failed with `{error}`.\n\n", arm.label(), round + 1);
            }
        }
        tables += &format!("{table}\n{failures}");
    }
    let help = cell.to_possible_value().and_then(|value| value.get_help().cloned()).unwrap_or_default();
    if tables.is_empty() { tables } else { format!("### {}\n\n{help}.\n\n{tables}", cell.label()) }
}

fn ratio(series: &Series<'_>, arm: Arm, metric: Metric) -> String {
    series.ratio([series.cell.ours(), arm], metric).map(|ratio| ratio.to_string()).unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
