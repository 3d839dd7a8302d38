//! What a node writes to its data directories, by purpose.

use prometheus::IntCounterVec;

use super::Registrar;
use crate::disk::Snapshot;
use crate::disk::purpose::Purpose;

#[derive(Debug)]
pub(super) struct DiskWriteSeries {
    bytes: IntCounterVec,
    calls: IntCounterVec,
    syncs: IntCounterVec,
}

impl DiskWriteSeries {
    pub(super) fn new(registrar: &Registrar<'_>) -> Self {
        let labels = ["purpose", "volume"];
        Self {
            bytes: registrar.counters(
                "malachi_disk_written_bytes_total",
                "Bytes written to disk. The `part` is `data`, `padding` (a rewritten head or zeros that \
                 complete a block) or `zeros` (zero-fill beyond that)",
                &["part", "purpose", "volume"],
            ),
            calls: registrar.counters("malachi_disk_write_calls_total", "Write system calls", &labels),
            syncs: registrar.counters("malachi_disk_syncs_total", "File and directory fsyncs", &labels),
        }
    }

    /// The caller must exclude concurrent updates.
    pub(super) fn update(&self, volume: &str, snapshot: &Snapshot) {
        for purpose in Purpose::ALL {
            let writes = snapshot.writes(purpose);
            let bytes = writes.bytes;
            for (part, value) in [("data", bytes.data), ("padding", bytes.padding), ("zeros", bytes.zeros)] {
                raise(&self.bytes, &[part, purpose.label(), volume], value);
            }
            raise(&self.calls, &[purpose.label(), volume], writes.calls);
            raise(&self.syncs, &[purpose.label(), volume], writes.syncs);
        }
    }
}

fn raise(counters: &IntCounterVec, labels: &[&str], value: u64) {
    let counter = counters.with_label_values(labels);
    counter.inc_by(value.saturating_sub(counter.get()));
}
