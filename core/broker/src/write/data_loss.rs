//! Handles corruption in a segment's only replica by resuming the range after every offset that may have been
//! acknowledged.
//!
//! The replica is not modified. The segment is sealed at the replica's end, and readers skip the corrupt
//! batches below it. Only if the end itself is lost does a gap of reserved offsets follow.
//!
//! ```text
//! ├── intact ──┤╳╳╳├── intact ──┤ reserved, usually none ├── next segment
//!                               end                      end + lost
//! ```
//!
//! Invariants:
//! - An offset that may have been acknowledged is never reassigned.
//! - Only records that were read back and found corrupt count as lost. An unresponsive device or a newer
//!   format may be recoverable, so the range stops and waits for an operator instead.
//! - The gap is committed to the metadata before the range resumes. Readers skip it, and the skipped offsets
//!   are counted separately from expired ones.

use std::ops::Range;

use metadata::vnode::Vnode;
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
            Ok(Report { damage: Some(damage), .. }) if is_data_corruption(damage) => {
                self.seal_with_loss(segment)
            }
            // The replica existed and was deleted manually.
            Err(store::Error::NoSuchSegment) => self.seal_with_loss(segment),
            Ok(Report { damage: Some(damage), .. }) => {
                self.stop_range(id, &format!("out of service, {}", store::Error::Damaged(damage)));
            }
            Ok(_) => self.stop_range(id, "out of service, but verification found no corruption"),
            Err(error) => self.stop_range(id, &error.to_string()),
        }
    }

    /// Seals the segment at its replica's end, and reserves any further offsets that it may have held.
    fn seal_with_loss(&mut self, segment: SegmentId) {
        let id = segment.range;
        let upper_bound = if self.ctx.store().knows_end(segment) { 0 } else { self.replica_records_max() };
        let status = self.ctx.local_replica(segment);
        let Some((sealer, appended_at)) = self.sealer_mut(id) else { return };
        let base = sealer.base;
        let (end, bytes, last_append) = match status {
            Some(store::Status::Present(extent)) => (extent.end, extent.bytes, extent.last_append),
            Some(_) | None => (base, 0, None),
        };
        *appended_at = (*appended_at).max(last_append.unwrap_or_default());
        // The process that opened the segment knows what it acknowledged. After a restart, only the segment's
        // capacity bounds a lost tail. A retry reuses the first result, because `committed_end` has since
        // been set to the replica's end.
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
        let is_quarantined = matches!(
            self.ctx.local_replica(segment),
            Some(store::Status::Present(Extent { state: store::State::Quarantined(_), .. }))
        );
        if is_quarantined && entry.is_some_and(|entry| entry.replicas.len() == 1) {
            // With no other replica to ask, this logs each corrupt batch as lost.
            self.patch_replica(segment);
        }
        if resumes_at > end {
            self.ctx.log(LogEvent::RecordsLost { segment, end, resumes_at });
        }
    }
}

/// Offsets between segments, which the metadata records as lost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gaps {
    /// Offsets that are known to have held records.
    pub(crate) records: u64,
    /// Offsets reserved after a segment whose end is unknown. Few or none of them held records.
    pub(crate) reserved: u64,
}

impl Gaps {
    pub(crate) fn between(vnode: &Vnode, range: RangeId, offsets: Range<Offset>) -> Self {
        let mut gaps = Self::default();
        // A gap lies after the end of the segment that records it.
        let all =
            vnode.segments_of(range).rev().filter_map(|(_, entry)| Some(entry.end()?..entry.next_start()?));
        for gap in all.take_while(|gap| gap.end > offsets.start) {
            let overlap = gap.end.min(offsets.end).0.saturating_sub(gap.start.max(offsets.start).0);
            match gap.end.since(gap.start) {
                limits::RESERVED_OFFSETS_MIN.. => gaps.reserved += overlap,
                _ => gaps.records += overlap,
            }
        }
        gaps
    }

    pub(crate) fn offsets(self) -> u64 {
        self.records + self.reserved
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
