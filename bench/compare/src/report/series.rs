//! Selects, summarizes and names the figures that the page and the charts show.

use std::collections::{BTreeMap, BTreeSet};

use load::Stat;

use crate::results::{Entry, Metric, Results};
use crate::workload::{Arm, Cell};

const NO_FIGURE: &str = "no figure";

/// The rounds of every arm in one cell, at one cluster size.
pub(super) struct Series<'a> {
    pub(super) cell: Cell,
    pub(super) nodes: usize,
    entries: Vec<&'a Entry>,
}

impl Series<'_> {
    pub(super) fn arms(&self) -> BTreeSet<Arm> {
        self.entries.iter().map(|entry| entry.arm).collect()
    }

    pub(super) fn metrics(&self) -> BTreeSet<Metric> {
        self.entries.iter().flat_map(|entry| &entry.figures).flat_map(BTreeMap::keys).copied().collect()
    }

    /// The first round that failed, and its error.
    pub(super) fn failure(&self, arm: Arm) -> Option<(usize, &String)> {
        self.of(arm).filter_map(|entry| Some((entry.round, entry.figures.as_ref().err()?))).min()
    }

    pub(super) fn stat(&self, arm: Arm, metric: Metric) -> Result<Stat, String> {
        Ok(self.by_round(arm, metric)?.into_values().collect())
    }

    /// The figure of `ours` divided by `arm`'s, over the rounds that both ran.
    pub(super) fn ratio(&self, [ours, arm]: [Arm; 2], metric: Metric) -> Result<Stat, String> {
        if let Some(failed) = [ours, arm].into_iter().find(|&arm| self.failure(arm).is_some()) {
            return Err(format!("{} failed", failed.system().name()));
        }
        let (ours, theirs) = (self.by_round(ours, metric)?, self.by_round(arm, metric)?);
        let ratio: Stat = ours.iter().filter_map(|(round, ours)| Some(ours / theirs.get(round)?)).collect();
        if ratio.median.is_nan() { Err(NO_FIGURE.into()) } else { Ok(ratio) }
    }

    /// Fails unless every round has the figure: leaving out the bad rounds would flatter the arm.
    fn by_round(&self, arm: Arm, metric: Metric) -> Result<BTreeMap<usize, f64>, &'static str> {
        let mut rounds = BTreeMap::new();
        for entry in self.of(arm) {
            let figures = entry.figures.as_ref().map_err(|_| "failed")?;
            rounds.insert(entry.round, *figures.get(&metric).ok_or(NO_FIGURE)?);
        }
        if rounds.is_empty() { Err("not run") } else { Ok(rounds) }
    }

    fn of(&self, arm: Arm) -> impl Iterator<Item = &Entry> {
        self.entries.iter().copied().filter(move |entry| entry.arm == arm)
    }
}

impl Results {
    pub(super) fn series(&self, cell: Cell, nodes: usize) -> Series<'_> {
        let entries = self.entries.iter().filter(|entry| entry.cell == cell && entry.nodes == nodes);
        Series { cell, nodes, entries: entries.collect() }
    }

    /// One series for each cluster size at which `cell` ran.
    pub(super) fn all_series(&self, cell: Cell) -> impl Iterator<Item = Series<'_>> {
        let all = self.cluster_sizes().into_iter().map(move |nodes| self.series(cell, nodes));
        all.filter(|series| !series.entries.is_empty())
    }

    pub(super) fn cluster_sizes(&self) -> BTreeSet<usize> {
        self.entries.iter().map(|entry| entry.nodes).collect()
    }

    pub(super) fn rounds(&self) -> usize {
        self.entries.iter().map(|entry| entry.round + 1).max().unwrap_or(0)
    }
}

impl Metric {
    pub(super) fn higher_is_better(self) -> bool {
        matches!(self, Self::RecordsPerSecond | Self::TransactionsPerSecond)
    }

    pub(super) fn is_worse(self, value: f64, than: f64) -> bool {
        if self.higher_is_better() { value < than } else { value > than }
    }

    /// Whether the figure can be won or lost. The others only show that the run was fair.
    pub(super) fn ranks(self, cell: Cell) -> bool {
        let is_fixed_rate = self == Self::RecordsPerSecond && cell == Cell::Latency;
        !is_fixed_rate && !matches!(self, Self::ClientMicros | Self::JitPercent | Self::FsyncsPerRecord)
    }

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::RecordsPerSecond => "records/s",
            Self::TransactionsPerSecond => "transactions/s",
            Self::P50Ms => "p50, ms",
            Self::P99Ms => "p99, ms",
            Self::ServerMicros => "server CPU, µs",
            Self::ClientMicros => "client CPU, µs",
            Self::JitPercent => "JIT, % of CPU",
            Self::FsyncsPerRecord => "fsyncs per record",
            Self::StartMs => "start-up, ms",
            Self::MemoryMib => "MiB per node at rest",
            Self::PauseMs => "pause after a kill, ms",
        }
    }
}

impl Arm {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Malachi => "Malachi",
            Self::MalachiAgain => "Malachi again",
            Self::KafkaFsync => "Kafka, fsync",
            Self::Kafka => "Kafka, no fsync",
            Self::MalachiKafka => "Malachi, Java",
            Self::NatsFsync => "NATS, fsync",
            Self::Nats => "NATS, no fsync",
        }
    }
}

impl Cell {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Single => "One record in flight",
            Self::Small => "Small records",
            Self::Batches => "Large batches",
            Self::Topics => "1,000 topics",
            Self::Latency => "End-to-end latency",
            Self::CatchUp => "Catch-up read",
            Self::Transactions => "Transactions, 1 partition",
            Self::WideTransactions => "Transactions, 16 partitions",
            Self::Lifecycle => "Operations",
            Self::Fsyncs => "Fsync calls",
        }
    }
}

pub(super) fn nodes_label(nodes: usize) -> String {
    format!("{nodes} node{}", if nodes == 1 { "" } else { "s" })
}
