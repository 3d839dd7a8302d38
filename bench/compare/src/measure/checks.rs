//! Fails a measurement whose conditions did not really apply.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::host::Io;
use crate::results::{Metric, Outcome};
use crate::workload::{LAG_SECONDS, Shape, Volume};

/// Well above what any load retains, so a cluster with more is not removing its expired files.
const DISK_MIB_MAX: f64 = 20_000.0;
/// The kernel grants a throttled group its budget in slices, and may count a request that is still queued.
const THROTTLE_SLACK_SECONDS: f64 = 0.5;

pub(super) fn retention(outcome: &Outcome, shape: Shape) -> Result<()> {
    if let Some(segments) =
        (outcome.rates.iter().sum::<u64>() as usize * shape.bytes).checked_div(shape.segment)
    {
        // A very slow arm may not fill a segment. The page then shows that it deleted nothing.
        let is_due = segments > 2 + shape.all_partitions() / 4;
        ensure!(!is_due || outcome.figures[&Metric::Deleted] > 0.0, "retention deleted nothing");
        ensure!(outcome.figures[&Metric::DiskMib] < DISK_MIB_MAX, "retention did not free the disk");
    }
    Ok(())
}

/// Fails if the broker got around the preloaded library, as a static binary or `O_DSYNC` would.
pub(super) fn fsyncs(outcome: &Outcome, delay: Duration) -> Result<()> {
    ensure!(outcome.figures[&Metric::FsyncsPerRecord] > 0.0, "no fsync was intercepted");
    let fastest = outcome.figures[&Metric::MinMs];
    ensure!(fastest >= delay.as_secs_f64() * 1e3, "an acknowledgement took {fastest} ms, less than an fsync");
    Ok(())
}

pub(super) fn lag(outcome: &Outcome) -> Result<()> {
    let lag = outcome.figures[&Metric::LagSeconds];
    ensure!(lag >= 0.8 * LAG_SECONDS as f64, "the consumer was only {lag:.1} s behind");
    Ok(())
}

/// The newest of the old records are still in the tail cache.
pub(super) fn old_records_were_not_cached(outcome: &Outcome) -> Result<()> {
    let share = outcome.figures[&Metric::DeviceReadPerByte];
    ensure!(share >= 0.75, "only {share:.2} of the old bytes came from the device");
    Ok(())
}

/// A majority of the nodes writes each acknowledged byte. If their groups saw less, writes escaped the throttle.
pub(super) fn writes_were_counted(outcome: &Outcome) -> Result<()> {
    let written = outcome.figures[&Metric::WrittenPerByte];
    ensure!(written >= 0.6, "the throttle saw only {written:.2} bytes for each acknowledged byte");
    Ok(())
}

pub(super) fn throttle(node: Io, seconds: f64, volume: Volume) -> Result<()> {
    let allowed = |per_second: u64| per_second as f64 * (seconds * 1.05 + THROTTLE_SLACK_SECONDS);
    let has_held = node.reads.max(node.writes) as f64 <= allowed(volume.requests)
        && node.read_bytes.max(node.written_bytes) as f64 <= allowed(volume.bytes);
    ensure!(has_held, "the throttle did not hold: {node:?} in {seconds:.1} s");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Cell;

    fn outcome(figures: &[(Metric, f64)]) -> Outcome {
        Outcome { figures: figures.iter().copied().collect(), rates: Vec::new() }
    }

    #[test]
    fn retention_must_delete_records_and_files() {
        let passes = |(records, deleted, mib)| {
            let figures = [(Metric::Deleted, deleted), (Metric::DiskMib, mib)].into();
            retention(&Outcome { figures, rates: vec![records] }, Cell::Batches.shape()).is_ok()
        };
        let cases = [(1 << 20, 1.0, 3e3), (100, 0.0, 3e3), (1 << 20, 0.0, 3e3), (1 << 20, 1.0, 3e4)];
        assert_eq!(cases.map(passes), [true, true, false, false]);
    }

    #[test]
    fn acknowledgements_must_wait_for_the_delayed_fsync() {
        let passes = |(calls, fastest)| {
            let outcome = outcome(&[(Metric::FsyncsPerRecord, calls), (Metric::MinMs, fastest)]);
            fsyncs(&outcome, Cell::Keys64Slow.delay()).is_ok()
        };
        assert_eq!([(3.0, 2.4), (0.0, 2.4), (3.0, 0.4)].map(passes), [true, false, false]);
    }

    #[test]
    fn a_node_must_stay_within_each_limit_of_its_volume() {
        let full = Io { reads: 7500, read_bytes: 312_500_000, writes: 7500, written_bytes: 312_500_000 };
        assert!(throttle(full, 10.0, Volume::QUARTER).is_ok());
        for node in [
            Io { reads: 9000, ..full },
            Io { writes: 9000, ..full },
            Io { read_bytes: 400_000_000, ..full },
            Io { written_bytes: 400_000_000, ..full },
        ] {
            assert!(throttle(node, 10.0, Volume::QUARTER).is_err(), "{node:?}");
        }
    }

    #[test]
    fn escaped_writes_cached_records_and_a_prompt_consumer_fail() {
        assert!(writes_were_counted(&outcome(&[(Metric::WrittenPerByte, 0.1)])).is_err());
        assert!(old_records_were_not_cached(&outcome(&[(Metric::DeviceReadPerByte, 0.3)])).is_err());
        assert!(lag(&outcome(&[(Metric::LagSeconds, 1.0)])).is_err());
    }
}
