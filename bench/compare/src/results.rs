//! The figures of a run, saved as JSON. The page and the charts are generated from these alone.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use load::Machine;
use load::baseline::Measurement;
use serde::{Deserialize, Serialize};

use crate::workload::{Arm, Cell};

/// Raise it when a saved figure would mean something else.
pub(crate) const FORMAT: u64 = 2;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) format: u64,
    pub(crate) machine: Machine,
    /// Appending and fsyncing 1 KiB at a time, and 1 MiB at a time.
    pub(crate) disk: [Measurement; 2],
    /// At most one for each cell.
    pub(crate) runs: Vec<Run>,
}

impl Results {
    pub(crate) fn read(file: &Path) -> Result<Self> {
        let json = fs::read_to_string(file).with_context(|| file.display().to_string())?;
        Self::decode(&json).with_context(|| file.display().to_string())
    }

    pub(crate) fn decode(json: &str) -> Result<Self> {
        let value: serde_json::Value = serde_json::from_str(json)?;
        ensure!(value["format"] == FORMAT, "measured with another method: delete it, or choose other --docs");
        Ok(serde_json::from_value(value)?)
    }

    pub(crate) fn run(&self, cell: Cell) -> Option<&Run> {
        self.runs.iter().find(|run| run.cell == cell)
    }

    /// Replaces all arms of the cell, so that no ratio spans two runs.
    pub(crate) fn insert(&mut self, run: Run) {
        self.runs.retain(|old| old.cell != run.cell);
        self.runs.push(run);
        self.runs.sort_by_key(|run| run.cell);
    }

    /// An interruption leaves the previous file intact.
    pub(crate) fn save(&self, file: &Path) -> Result<()> {
        // One entry per line keeps diffs readable.
        let json = serde_json::to_string(self)?
            .replace("{\"cell\"", "\n{\"cell\"")
            .replace("{\"arm\"", "\n{\"arm\"");
        let temporary = file.with_extension("tmp");
        fs::write(&temporary, json + "\n")?;
        Ok(fs::rename(temporary, file)?)
    }
}

/// One cell, measured by arms that took turns.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) cell: Cell,
    /// The commit of the working directory.
    pub(crate) checkout: String,
    pub(crate) started_unix_seconds: u64,
    pub(crate) effort: Effort,
    /// `None` if Kafka was not warmed up.
    pub(crate) warm_up: Option<WarmUp>,
    pub(crate) entries: Vec<Entry>,
}

impl Run {
    pub(crate) fn entry(&self, arm: Arm) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.arm == arm)
    }

    /// Whether this run has measured the same arms and builds as `wanted` would, with at least its effort.
    pub(crate) fn covers(&self, wanted: &Self) -> bool {
        let has = |wanted: &Entry| {
            self.entry(wanted.arm).is_some_and(|entry| entry.rounds.is_ok() && entry.build == wanted.build)
        };
        self.has_effort(wanted.effort) && wanted.entries.iter().all(has)
    }

    /// Whether it took less effort than the published method says.
    pub(crate) fn is_short(&self) -> bool {
        !self.has_effort(Effort::FULL)
    }

    fn has_effort(&self, wanted: Effort) -> bool {
        let is_enough = |entry: &Entry| {
            self.effort.seconds(self.cell, entry.arm) >= wanted.seconds(self.cell, entry.arm)
                && (self.effort.warm_up_rounds_max >= wanted.warm_up_rounds_max || !entry.arm.is_kafka())
        };
        self.effort.rounds >= wanted.rounds && self.entries.iter().all(is_enough)
    }
}

/// Kafka's unmeasured rounds of one load.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WarmUp {
    pub(crate) rounds: u64,
    /// Whether the last two agreed.
    pub(crate) has_settled: bool,
}

/// One arm of a run.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) arm: Arm,
    /// Identifies the broker's binary.
    pub(crate) build: String,
    pub(crate) rounds: Result<Vec<Outcome>, Missing>,
}

/// Why an arm has no figures.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Missing {
    Failed(String),
    /// The machine cannot throttle a node.
    NotMeasured(String),
}

/// The parts of the method that flags can shorten.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Effort {
    /// Of every measurement, instead of the cell's own length.
    pub(crate) seconds: Option<u64>,
    pub(crate) rounds: u64,
    pub(crate) warm_up_rounds_max: u64,
}

impl Effort {
    pub(crate) const FULL: Self = Self { seconds: None, rounds: 3, warm_up_rounds_max: 10 };

    pub(crate) fn seconds(self, cell: Cell, arm: Arm) -> u64 {
        self.seconds.unwrap_or(cell.seconds(arm))
    }
}

/// One round of one arm.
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
    /// Of values.
    MbPerSecond,
    ReadPerSecond,
    /// The rate in the last third of a measurement, over that in the first.
    Steadiness,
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
    /// The mean of the nodes. It comes from their control groups, or for Kafka from the device.
    WrittenPerByte,
    WritesPerSecond,
    WrittenMbPerSecond,
    KbPerWrite,
    /// What the device wrote for any process from the ramp to a final sync, divided by the number of nodes.
    DevicePerByte,
    /// What all nodes read from the device, per byte that the lagging or backfilling consumer received.
    DeviceReadPerByte,
    /// The mean age of a record at its delivery.
    LagSeconds,
    /// The produce p99 during a backfill, and that over the p99 before it.
    BesideP99Ms,
    Interference,
    BackfillMbPerSecond,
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
