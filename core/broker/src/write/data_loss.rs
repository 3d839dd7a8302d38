//! Handles corruption in a segment's only replica by resuming the range after every offset that may have been
//! acknowledged.
//!
//! The replica is not modified, and the records before the corruption remain readable.
//!
//! ```text
//! ├── intact ──┤╳╳╳ corrupt or unreachable ╳╳╳├── next segment
//!              end                            end + lost
//! ```
//!
//! Invariants:
//! - An offset that may have been acknowledged is never reassigned.
//! - Only records that were read back and found corrupt count as lost. An unresponsive device or a newer
//!   format may be recoverable, so the range stops and waits for an operator instead.
//! - The gap is committed to the metadata before the range resumes. Readers skip it, and the skipped offsets
//!   are counted separately from expired ones.

use storage::store::{self, Damage, DamageClass, Extent, Report};
use types::{Offset, RangeId, SegmentId, limits};

use crate::api::action::LogEvent;
use crate::node::{Node, StoreWaiter};
use crate::write::range_writer::EPOCH_FIRST;
use crate::write::sealer::SealStep;

impl Node {
    /// Verifies the range's only replica, which is out of service, to find out whether records are corrupt.
    pub(crate) fn check_for_data_loss(&mut self, id: RangeId, detail: &str) {
        let Some((sealer, _)) = self.sealer_mut(id) else { return self.stop_range(id, detail) };
        sealer.step = SealStep::Verifying;
        let segment = sealer.segment;
        self.ctx.submit_to_store(StoreWaiter::VerifyLoss(segment), store::Request::Verify { segment });
    }

    /// Seals the segment with a gap or stops the range, depending on the verification result.
    pub(crate) fn on_loss_verified(&mut self, segment: SegmentId, result: Result<Report, store::Error>) {
        let id = segment.range;
        let Some((sealer, _)) = self.sealer_mut(id) else { return };
        if sealer.segment != segment || !matches!(sealer.step, SealStep::Verifying) {
            return;
        }
        match result {
            Ok(Report { records, bytes, damage: Some(damage) }) if is_data_corruption(damage) => {
                self.seal_with_loss(id, records, bytes);
            }
            // The replica existed and was deleted manually.
            Err(store::Error::NoSuchSegment) => self.seal_with_loss(id, 0, 0),
            Ok(Report { damage: Some(damage), .. }) => {
                self.stop_range(id, &format!("out of service, {}", store::Error::Damaged(damage)));
            }
            Ok(_) => self.stop_range(id, "out of service, but verification found no corruption"),
            Err(error) => self.stop_range(id, &error.to_string()),
        }
    }

    /// Seals the segment at its intact prefix and reserves a gap for the offsets that it may have held.
    fn seal_with_loss(&mut self, id: RangeId, records: u64, bytes: u64) {
        let upper_bound = self.replica_records_max();
        let Some((sealer, _)) = self.sealer_mut(id) else { return };
        let (base, end) = (sealer.base, sealer.base.plus(records));
        // The process that opened the segment knows what it acknowledged. After a restart, only the segment's
        // capacity bounds that. A retry reuses the first result, because `committed_end` has since been set
        // to the intact end.
        let lost = match (sealer.lost, sealer.committed_end) {
            (Some(lost), _) => lost,
            (None, Some(committed)) => committed.0.saturating_sub(end.0),
            (None, None) => upper_bound,
        };
        sealer.lost = Some(lost);
        let (epoch, state, rebuilding) = (EPOCH_FIRST, store::State::Sealed, false);
        self.propose_seal(id, Extent { base, end, bytes, epoch, last_append: None, rebuilding, state });
    }

    /// An upper bound on the number of records in a replica.
    pub(crate) fn replica_records_max(&self) -> u64 {
        // The last batch can overshoot the size limit by up to one request.
        let last_batch = self.ctx.config.frame_bytes_max / limits::RECORD_BYTES_MIN;
        records_max(self.ctx.config.segment_bytes) + last_batch as u64
    }

    /// Logs the gap if the metadata shows that `segment` was sealed with lost offsets.
    pub(crate) fn log_data_loss(&mut self, segment: SegmentId) {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let Some((end, resumes_at)) = entry.and_then(|entry| Some((entry.end()?, entry.next_start()?)))
        else {
            return;
        };
        if resumes_at > end {
            self.ctx.log(LogEvent::RecordsLost { segment, end, resumes_at });
        }
    }

    /// Number of offsets in `from..to` that the metadata records as lost, as opposed to expired or present.
    pub(crate) fn lost_between(&self, range: RangeId, from: Offset, to: Offset) -> u64 {
        let vnode = self.ctx.meta.state_for(range.topic);
        // A gap lies after the end of the segment that records it.
        let segments = vnode.segments_of(range).rev();
        let overlapping =
            segments.take_while(|(_, segment)| segment.next_start().is_none_or(|end| end > from));
        let lost = overlapping.map(|(_, segment)| match (segment.end(), segment.next_start()) {
            (Some(end), Some(resumes_at)) => resumes_at.min(to).0.saturating_sub(end.max(from).0),
            (None, _) | (_, None) => 0,
        });
        lost.sum()
    }
}

/// The record count at which a segment is full: its size divided by the smallest uncompressed record.
pub(crate) fn records_max(segment_bytes: u64) -> u64 {
    segment_bytes.max(limits::SEGMENT_BYTES_DEFAULT) / limits::RECORD_BYTES_MIN as u64
}

/// Whether the record data itself is permanently corrupt.
pub(crate) fn is_data_corruption(damage: Damage) -> bool {
    match damage.class {
        DamageClass::Header | DamageClass::Payload | DamageClass::Order | DamageClass::Truncated => true,
        // A newer build can read an unsupported format, and an operator can rewrite replica metadata.
        DamageClass::Unsupported | DamageClass::Meta => false,
    }
}
