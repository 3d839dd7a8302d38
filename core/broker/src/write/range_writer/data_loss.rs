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
use storage::store::{self, Reply, Report};
use types::{Offset, RangeId, SegmentId, limits};

use super::{Env, Error, RangeWriter, SealStep, WriterState};
use crate::api::action::LogEvent;
use crate::api::config::Config;
use crate::context::Context;
use crate::replica::is_data_corruption;
use crate::runtime::InternalEvent;
use crate::runtime::tags::write::{WriteIo, WriteStep};

impl RangeWriter {
    /// Verifies the range's only replica, which is out of service, to find out whether records are corrupt.
    pub(super) fn check_for_data_loss(&mut self, env: &mut Env<'_>) {
        assert!(self.replica_set.is_none(), "failover seals a replicated segment");
        let sealer = self.state.expect_sealing();
        sealer.step = SealStep::Verifying;
        let segment = sealer.segment;
        env.ctx.submit_to_store(WriteIo(segment, WriteStep::VerifyLoss), store::Request::Verify { segment });
    }

    /// Seals the segment with a gap, or stops the range until an operator intervenes.
    pub(super) fn on_loss_verified(&mut self, env: &mut Env<'_>, segment: SegmentId, reply: Reply) {
        let Some(sealer) = self.sealer() else { return };
        if sealer.segment != segment || !matches!(sealer.step, SealStep::Verifying) {
            return;
        }
        let detail = match reply {
            Reply::Verified(Report { damage: Some(damage), .. }) if !is_data_corruption(damage) => {
                format!("out of service, {}", store::Error::Damaged(damage))
            }
            // A missing replica existed and was deleted manually.
            Reply::Verified(Report { damage: Some(_), .. }) | Reply::Failed(store::Error::NoSuchSegment) => {
                return self.seal_with_loss(env, segment);
            }
            // The log is intact, but the journal or `copy.meta` that knew its end is lost.
            Reply::Verified(_) if has_lost_its_end(env.ctx, segment) => {
                return self.seal_with_loss(env, segment);
            }
            Reply::Failed(error) => error.to_string(),
            _ => "out of service, but verification found no corruption".to_owned(),
        };
        self.state = WriterState::Stopped;
        env.ctx.log(LogEvent::RangeStopped { range: self.id, detail });
        self.on_seal_stuck(env, Error::Storage);
    }

    /// Seals the segment at its replica's end, and reserves any further offsets that it may have held.
    fn seal_with_loss(&mut self, env: &mut Env<'_>, segment: SegmentId) {
        let sealer = self.state.expect_sealing();
        let (end, bytes, last_append) = match env.ctx.replicas.local(segment) {
            Some(store::Status::Present(extent)) => (extent.end, extent.bytes, extent.last_append),
            _ => (sealer.base, 0, None),
        };
        self.appended_at = self.appended_at.max(last_append.unwrap_or_default());
        // The process that opened the segment knows what it acknowledged. After a restart, only the segment's
        // capacity bounds a lost tail. A retry reuses the first result, because `committed_end` has since
        // been set to the replica's end.
        let lost = match (sealer.lost, sealer.committed_end) {
            (Some(lost), _) => lost,
            (None, Some(committed)) => committed.0.saturating_sub(end.0),
            (None, None) if env.ctx.replicas.store().knows_end(segment) => 0,
            (None, None) => replica_records_max(&env.ctx.rt.config),
        };
        sealer.lost = Some(lost);
        self.propose_seal(env, end, bytes);
    }
}

fn has_lost_its_end(ctx: &Context, segment: SegmentId) -> bool {
    let Some(store::Status::Present(extent)) = ctx.replicas.local(segment) else { return false };
    extent.state == store::State::Quarantined(store::FailReason::Other)
        && !ctx.replicas.store().knows_end(segment)
}

/// An upper bound on the number of records in a replica.
pub(crate) fn replica_records_max(config: &Config) -> u64 {
    // The last batch can overshoot the size limit by up to one request, or one converted Kafka batch.
    let last_batch = config.frame_bytes_max.max(kafka::batch::NATIVE_BYTES_MAX) / limits::RECORD_BYTES_MIN;
    records_max(config.segment_bytes) + last_batch as u64
}

/// Logs the gap if the metadata shows that `segment` was sealed with lost offsets.
pub(crate) fn log_data_loss(ctx: &mut Context, segment: SegmentId) {
    let Some(entry) = ctx.meta.segment(segment).filter(|entry| !entry.is_active()) else { return };
    if entry.replicas.len() == 1 && ctx.replicas.is_quarantined(segment) {
        // With no other replica to ask, repair logs each corrupt batch as lost.
        ctx.rt.emit(InternalEvent::VerificationFailed(segment));
    }
    if let Some((end, resumes_at)) = entry.end().zip(entry.next_start()).filter(|(end, next)| next > end) {
        ctx.log(LogEvent::RecordsLost { segment, end, resumes_at });
    }
}

/// Offsets between segments, which the metadata records as lost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gaps {
    /// Offsets that are known to have held records.
    pub(crate) records: u64,
    /// Offsets reserved after a segment whose end is unknown. Few or none of them held records.
    pub(crate) reserved: u64,
    /// Reserved offsets that have since proved to be no loss.
    pub(crate) unused: u64,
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
                _ if vnode.is_loss_withdrawn(range, gap.start) => gaps.unused += overlap,
                limits::RESERVED_OFFSETS_MIN.. => gaps.reserved += overlap,
                _ => gaps.records += overlap,
            }
        }
        gaps
    }

    pub(crate) fn offsets(self) -> u64 {
        self.records + self.reserved + self.unused
    }
}

/// The record count at which a segment is full: its size divided by the smallest native record.
pub(crate) fn records_max(segment_bytes: u64) -> u64 {
    segment_bytes.max(limits::SEGMENT_BYTES_DEFAULT) / limits::RECORD_BYTES_MIN as u64
}
