//! The figures of a run, saved as JSON. The page and the charts are generated from these alone.

use std::collections::BTreeMap;

use load::Machine;
use load::baseline::Measurement;
use serde::{Deserialize, Serialize};

use crate::workload::{Arm, Cell};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) machine: Machine,
    /// Appending and fsyncing 1 KiB at a time, and 1 MiB at a time.
    pub(crate) disk: [Measurement; 2],
    /// Server and client versions, by system.
    pub(crate) versions: BTreeMap<String, String>,
    /// The length of one measurement.
    pub(crate) seconds: f64,
    /// Kafka's warm-up lasted this long, multiplied by the number of nodes.
    pub(crate) jvm_warm_up_seconds: f64,
    pub(crate) entries: Vec<Entry>,
}

/// One measurement.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) cell: Cell,
    pub(crate) nodes: usize,
    pub(crate) arm: Arm,
    pub(crate) round: usize,
    pub(crate) figures: Result<Figures, String>,
}

pub(crate) type Figures = BTreeMap<Metric, f64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    RecordsPerSecond,
    TransactionsPerSecond,
    P50Ms,
    P99Ms,
    /// CPU time per record, of all nodes together.
    ServerMicros,
    /// CPU time per record, of the driver.
    ClientMicros,
    /// The share of both that JIT compilers used, which shows how warm the JVMs were.
    JitPercent,
    /// Of all nodes together.
    FsyncsPerRecord,
    StartMs,
    /// Resident memory per node.
    MemoryMib,
    PauseMs,
}
