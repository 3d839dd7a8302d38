//! The figures of a run, saved as JSON. The page and the charts are generated from these alone.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use load::Machine;
use load::baseline::Measurement;
use serde::{Deserialize, Serialize};

use crate::workload::{Arm, Cell};

pub(crate) const WARM_UP_SECONDS: u64 = 120;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) machine: Machine,
    /// Appending and fsyncing 1 KiB at a time, and 1 MiB at a time.
    pub(crate) disk: [Measurement; 2],
    /// At most one for each cell and arm.
    pub(crate) entries: Vec<Entry>,
}

impl Results {
    pub(crate) fn get(&self, cell: Cell, arm: Arm) -> Option<&Entry> {
        self.entries.iter().find(|entry| (entry.cell, entry.arm) == (cell, arm))
    }

    /// Whether a measurement has succeeded with at least this effort.
    pub(crate) fn has(&self, cell: Cell, arm: Arm, effort: Effort) -> bool {
        self.get(cell, arm).is_some_and(|entry| entry.outcome.is_ok() && entry.covers(effort))
    }

    /// Adds or replaces an entry. An interruption leaves the previous file intact.
    pub(crate) fn save(&mut self, entry: Entry, file: &Path) -> anyhow::Result<()> {
        self.entries.retain(|old| (old.cell, old.arm) != (entry.cell, entry.arm));
        self.entries.push(entry);
        self.entries.sort_by_key(|entry| (entry.cell, entry.arm));
        // One entry per line keeps diffs readable.
        let json = serde_json::to_string(self)?.replace("{\"cell\"", "\n{\"cell\"");
        let temporary = file.with_extension("tmp");
        fs::write(&temporary, json + "\n")?;
        Ok(fs::rename(temporary, file)?)
    }
}

/// One measurement.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) cell: Cell,
    pub(crate) arm: Arm,
    /// Identifies the broker's binary.
    pub(crate) build: String,
    pub(crate) finished_unix_seconds: u64,
    pub(crate) effort: Effort,
    pub(crate) outcome: Result<Outcome, String>,
}

impl Entry {
    fn covers(&self, wanted: Effort) -> bool {
        self.effort.seconds >= wanted.seconds
            && self.effort.retention >= wanted.retention
            && (self.effort.warm_up_seconds >= wanted.warm_up_seconds || !self.arm.is_kafka())
    }

    /// Whether it took less effort than the published method says.
    pub(crate) fn is_short(&self) -> bool {
        !self.covers(Effort::full(self.cell))
    }
}

/// The parts of the method that flags can shorten.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Effort {
    pub(crate) seconds: u64,
    pub(crate) warm_up_seconds: u64,
    pub(crate) retention: bool,
}

impl Effort {
    pub(crate) fn full(cell: Cell) -> Self {
        Self { seconds: cell.seconds(), warm_up_seconds: WARM_UP_SECONDS, retention: true }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) figures: BTreeMap<Metric, f64>,
    /// The records that were acknowledged in each second.
    pub(crate) rates: Vec<u64>,
}

/// "Per byte" is per byte of the acknowledged values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    RecordsPerSecond,
    ReadPerSecond,
    /// From sending a batch to its acknowledgement.
    MinMs,
    P50Ms,
    P99Ms,
    EndToEndP99Ms,
    /// The longest wait for an acknowledgement.
    PauseMs,
    EndToEndPauseMs,
    /// CPU time of all nodes together.
    ServerNanosPerByte,
    ClientNanosPerByte,
    /// The share of the servers' CPU time that JIT compilers used, which shows how warm the JVMs were.
    JitPercent,
    DeviceBytesPerByte,
    /// The peak of the nodes' mean resident memory.
    MemoryMib,
    /// Records that retention deleted, per record produced.
    Deleted,
    /// The files of all nodes, at the end.
    DiskMib,
    FsyncsPerRecord,
    /// The mean time that was added to an fsync.
    AddedMs,
}
