//! Writes a drill's results to `target/tmp`.

use std::fmt::Write;
use std::process::Command;
use std::time::Duration;

use super::DrillConfig;
use super::load::Outcome;
use super::replicas::Totals;
use super::rig::SETTINGS;

/// One injected fault and its impact.
#[derive(Debug)]
pub(crate) struct FaultRecord {
    /// Time from the start of the drill to recovery.
    pub(crate) at: Duration,
    pub(crate) description: String,
    pub(crate) duration: Duration,
    /// The longest gap between acknowledgements on any topic.
    pub(crate) pause: Duration,
    /// Time from the end of the fault to recovery.
    pub(crate) recovery_time: Duration,
}

/// Results of the final verification.
#[derive(Debug)]
pub(crate) struct FinalCheck {
    pub(crate) outcome: Outcome,
    /// Time from the end of the workload until all replicas were in sync.
    pub(crate) convergence_time: Duration,
    pub(crate) records: u64,
    pub(crate) duplicates: u64,
    pub(crate) totals: Totals,
    /// The number of Raft groups whose states were compared.
    pub(crate) raft_groups: usize,
}

/// Replaces the drill's previous results.
pub(crate) fn write(name: &str, config: DrillConfig, faults: &[FaultRecord], final_check: &FinalCheck) {
    let section = section(name, config, faults, final_check);
    let record = format!("{}/drill-{}.md", env!("CARGO_TARGET_TMPDIR"), name.to_lowercase());
    std::fs::write(&record, &section).unwrap();
    super::log(&format!("all {} Raft groups agree; the result is in {record}", final_check.raft_groups));
}

fn section(name: &str, config: DrillConfig, faults: &[FaultRecord], final_check: &FinalCheck) -> String {
    let FinalCheck { outcome, convergence_time, records, duplicates, totals, raft_groups } = final_check;
    let acked: u64 = outcome.writers.iter().map(|writer| writer.acked()).sum();
    let settings = SETTINGS.map(|(name, value)| format!("`{name}={value}`")).join(", ");
    let mut out = format!("## {name}\n\nCommit {}, seed {}, {settings}.\n\n", commit(), config.seed);
    out.push_str(
        "| time (s) | fault | duration (s) | longest write pause (s) | recovery (s) \
         |\n|---:|---|---:|---:|---:|\n",
    );
    for FaultRecord { at, description, duration, pause, recovery_time } in faults {
        let [at, duration, pause, recovery_time] =
            [at, duration, pause, recovery_time].map(Duration::as_secs_f64);
        writeln!(out, "| {at:.0} | {description} | {duration:.1} | {pause:.2} | {recovery_time:.1} |")
            .unwrap();
    }
    writeln!(
        out,
        "\n{acked} records were acknowledged, and all were read back from all three nodes. {records} are \
         stored, including {duplicates} duplicates from retries after unknown outcomes ({} records were \
         resent). Readers completed {} full topic scans, {} of them \
         while a fault was held.\n\nAll replicas were in sync {:.1} s after the \
         load ended: {} segments ({} sealed), {:.1} MiB and {} records on each node, byte-identical. All \
         {raft_groups} Raft groups had equal states at equal applied indexes.\n",
        outcome.resent,
        outcome.full_scans,
        outcome.fault_scans,
        convergence_time.as_secs_f64(),
        totals.segments,
        totals.sealed,
        totals.bytes as f64 / f64::from(1 << 20),
        totals.records,
    )
    .unwrap();
    out.push_str("Client errors:\n\n| client: error | count |\n|---|---:|\n");
    for (description, count) in &outcome.errors {
        writeln!(out, "| {description} | {count} |").unwrap();
    }
    out
}

pub(super) fn commit() -> String {
    let output = Command::new("git").args(["describe", "--always", "--dirty"]).output();
    output.map_or_else(
        |_| "unknown".to_owned(),
        |output| String::from_utf8_lossy(&output.stdout).trim().to_owned(),
    )
}
