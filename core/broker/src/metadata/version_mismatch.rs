//! Suspends the node when the metadata upgrades to a version that this build does not support.
//!
//! The node can no longer apply the Raft log, so it must not act on its metadata. It logs the event once,
//! fails all waiting requests, and stops serving, sealing, deleting replicas and taking snapshots.
//!
//! The process keeps running and acknowledged data is preserved, so a newer build can take over the same
//! directories. It withdraws like a node with a failed disk, so that the others take over its work.

use metadata::machine::Version;
use types::VnodeId;

use super::Metadata;
use super::state_machine::RestoreError;
use crate::api::action::StopReason;
use crate::api::event::Volume;
use crate::runtime::Lifecycle;

impl Metadata {
    /// The unsupported machine version that some Raft group has moved to, if any.
    pub(crate) fn left_behind(&self) -> Option<Version> {
        self.left_behind
    }

    pub(super) fn report_unsupported_version(&mut self, group: VnodeId, version: Option<Version>) {
        if let (None, Some(version)) = (self.left_behind, version) {
            self.left_behind = Some(version);
            self.report(Lifecycle::UnsupportedVersion { group, version });
        }
    }

    pub(super) fn on_restore_failed(&mut self, group: VnodeId, error: RestoreError) {
        let reason = match error {
            RestoreError::NewerVersion(version) => {
                return self.report_unsupported_version(group, Some(version));
            }
            RestoreError::NewerFormat(detail) => StopReason::NewerFormat { volume: Volume::Raft, detail },
            RestoreError::Damaged(detail) => StopReason::Damaged { detail },
        };
        self.report(Lifecycle::Stop(reason));
    }
}
