//! Log lines for tiered storage.

use broker::TierLog;

use super::names::Names;

pub(super) fn log(event: &TierLog, names: &mut Names<'_>) {
    match event {
        TierLog::StoreFailing { error } => tracing::warn!(error, "a request to the object store failed"),
        TierLog::RecallPaused => tracing::warn!("recall paused, because the disks are too full"),
        TierLog::StoreRecovered => tracing::info!("requests to the object store succeed again"),
        TierLog::Uploaded { segment, segments, bytes } => {
            tracing::debug!(topic = names.topic(segment.range), %segment, segments, bytes, "segments uploaded");
        }
        TierLog::UploadFailed { segment, error } => {
            tracing::warn!(topic = names.topic(segment.range), %segment, error, "upload failed; will retry");
        }
        TierLog::RewriteFailed { range, error } => {
            tracing::warn!(topic = names.topic(*range), %range, error, "cannot rewrite a shared upload; will retry");
        }
        TierLog::FoldFailed { range, error } => {
            tracing::warn!(topic = names.topic(*range), %range, error, "cannot write or read a segment list; will retry");
        }
        TierLog::Evicted { segment } => {
            tracing::debug!(topic = names.topic(segment.range), %segment, "uploaded segment evicted");
        }
        TierLog::Recalled { segment } => {
            tracing::debug!(topic = names.topic(segment.range), %segment, "remote segment recalled");
        }
        TierLog::Damaged { segment, error, has_replicas: true } => {
            tracing::warn!(
                topic = names.topic(segment.range), %segment, error,
                "an object is missing or corrupt; the segment still has replicas"
            );
        }
        TierLog::Damaged { segment, error, has_replicas: false } => {
            tracing::error!(
                topic = names.topic(segment.range), %segment, error,
                "an object is missing or corrupt, and the segment has no replicas; restore the object"
            );
        }
        TierLog::BackedUp { round, behind } => tracing::info!(round, behind, "backup written"),
        TierLog::BackupFailed { round, error } => tracing::warn!(round, error, "backup failed; will retry"),
        TierLog::Swept { deleted, missing } => tracing::info!(deleted, missing, "unused objects deleted"),
        TierLog::SweepFailed { error } => tracing::warn!(error, "cannot delete unused objects; will retry"),
        TierLog::Fenced { round } => {
            tracing::error!(round, "another cluster owns the location; uploads and backups have stopped");
        }
    }
}

/// The event's `kind` metric label.
pub(super) fn kind(event: &TierLog) -> &'static str {
    match event {
        TierLog::StoreFailing { .. } => "object_store_failing",
        TierLog::RecallPaused => "recall_paused",
        TierLog::StoreRecovered => "object_store_recovered",
        TierLog::Uploaded { .. } => "segments_uploaded",
        TierLog::UploadFailed { .. } => "upload_failed",
        TierLog::Evicted { .. } => "segment_evicted",
        TierLog::Recalled { .. } => "segment_recalled",
        TierLog::Damaged { .. } => "object_damaged",
        TierLog::BackedUp { .. } => "backup_written",
        TierLog::BackupFailed { .. } => "backup_failed",
        TierLog::Swept { .. } => "objects_swept",
        TierLog::SweepFailed { .. } => "object_sweep_failed",
        TierLog::Fenced { .. } => "location_fenced",
        TierLog::RewriteFailed { .. } => "upload_rewrite_failed",
        TierLog::FoldFailed { .. } => "fold_failed",
    }
}
